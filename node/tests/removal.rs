//! Nodes that are missing: replicas of topics that are created meanwhile, and the removal of a node that is itself asked
//! to carry it out.

use crate::common;
use crate::common::linked::eventually;
use crate::common::{channel, client, cluster};
use ::strandline_client::NodeState;
use futures::TryStreamExt;
use std::collections::BTreeSet;
use std::time::Duration;
use strandline_testbed::{block_on, run_for};
use strandline_wire::v1::strandline_client::StrandlineClient;
use strandline_wire::v1::*;
use tokio::time::Instant;
use tonic::transport::Channel;

type Client = StrandlineClient<Channel>;

#[test]
fn a_node_that_removes_itself_responds_after_it_has_left_raft() {
    let mut nodes = cluster(4, 20_261_220);
    nodes.iter_mut().for_each(common::Node::start);
    block_on(async {
        let mut other = client(&nodes[0], 4).await;
        let mut itself = client(&nodes[3], 4).await;
        let mut steps = itself.remove_node(RemoveNodeRequest { id: 4 }).await.unwrap().into_inner();
        let mut last = None;
        while let Some(step) = steps.message().await.unwrap() {
            last = Some(step);
        }
        let last = last.expect("it says how it goes");
        assert!(last.done && last.error.is_none(), "{last:?}");
        let status = other.cluster_status(ClusterStatusRequest {}).await.unwrap().into_inner();
        assert!(!status.voters.contains(&4) && !status.learners.contains(&4), "{status:?}");
        assert_eq!(status.brokers.len(), 3, "{status:?}");
    });
}

#[test]
fn removed_nodes_leave_no_tasks_behind() {
    let mut lasting = cluster(1, 20_270_103).remove(0);
    lasting.start();
    let mut admin = block_on(client(&lasting, 1));
    let others = cluster(5, 20_270_104);
    // A bounded cache has a channel for each address, so all nodes use the same one.
    let address = others[0].config.listen_peer.clone();
    let mut tasks = Vec::new();
    for (id, mut node) in (1..).zip(others).skip(1) {
        node.config.form_cluster = None;
        node.config.join = vec![lasting.config.listen_peer.clone()];
        node.config.listen_peer = address.clone();
        node.start();
        block_on(async {
            client(&lasting, 2).await;
            assert_eq!(create(&mut admin, &format!("topic-{id}"), 2).await.error, None);
            tokio::time::sleep(Duration::from_secs(1)).await;
            let mut steps = admin.remove_node(RemoveNodeRequest { id }).await.unwrap().into_inner();
            while let Some(step) = steps.message().await.unwrap() {
                assert_eq!(step.error, None);
            }
        });
        node.stop();
        run_for(Duration::from_secs(10));
        tasks.push(lasting.count_tasks());
    }
    assert!(tasks[3] < tasks[0] + 3, "each removal has left a task: {tasks:?}");
}

#[test]
fn a_replaced_node_counts_for_nothing_and_is_removed_at_once() {
    let mut nodes = cluster(5, 20_270_105);
    for node in &mut nodes {
        node.config.replica_replace_after = Duration::from_secs(2);
        node.start();
    }
    block_on(async {
        assert_eq!(create(&mut client(&nodes[0], 5).await, "t", 3).await.error, None);
        let admin = common::sdk(&nodes[0].grpc()).admin();
        for id in [5, 4] {
            nodes[id - 1].kill();
            eventually(async || match admin.describe_nodes().await.map(|nodes| nodes[id - 1].state) {
                Ok(Some(NodeState::Replaced)) => Ok(()),
                other => Err(other),
            })
            .await;
        }
        let refusal = admin.set_replication("t", 4, true).await.unwrap_err();
        assert!(refusal.to_string().contains("the cluster has 3"), "{refusal}");
        let refusal = create(&mut client(&nodes[0], 3).await, "more", 4).await.error.unwrap();
        assert!(refusal.message.contains("the cluster has 3"), "{refusal:?}");

        let partition = ::strandline_client::TopicPartition::new("t", 0);
        let refusal = admin.reassign(&partition, vec![4, 1]).await.unwrap_err();
        assert!(refusal.to_string().contains("node 4 has been down"), "{refusal}");

        let began = Instant::now();
        assert_eq!(admin.replace_node(4, None, false).await.unwrap(), []);
        for id in [4, 5] {
            let steps: Vec<_> = admin.remove_node(id).await.unwrap().try_collect().await.unwrap();
            assert!(steps.last().unwrap().done);
        }
        assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
        assert_eq!(admin.cluster_status().await.unwrap().brokers.len(), 3);
    });
}

async fn create(client: &mut Client, name: &str, replication_factor: i32) -> CreateTopicResponse {
    let request =
        CreateTopicRequest { name: name.to_owned(), partitions: 4, replication_factor, ..Default::default() };
    client.create_topic(request).await.unwrap().into_inner()
}

async fn partitions(client: &mut Client, name: &str, allow_auto_create: bool) -> Vec<PartitionInfo> {
    let request = MetadataRequest { topics: vec![name.to_owned()], allow_auto_create, ..Default::default() };
    client.metadata(request).await.unwrap().into_inner().topics.remove(0).partitions
}

/// Regression test: such topics had two replicas forever, and refused writes at the next restart of a node; and a
/// request for three was refused.
#[test]
fn a_topic_that_is_created_while_a_node_is_away_has_a_replica_on_it() {
    let mut nodes = cluster(3, 20_261_223);
    for node in &mut nodes {
        node.config.auto_create_topics_enable = true;
        node.start();
    }
    block_on(client(&nodes[0], 3));
    nodes[2].stop();
    block_on(async {
        let mut client = client(&nodes[0], 2).await;
        for (name, replicas) in [("default", -1), ("explicit", 3)] {
            let created = create(&mut client, name, replicas).await;
            assert!(created.error.is_none() && created.replication_factor == 3, "{created:?}");
        }
        for (name, first_use) in [("default", false), ("explicit", false), ("automatic", true)] {
            for partition in partitions(&mut client, name, first_use).await {
                let replicas: BTreeSet<u64> = partition.replicas.iter().copied().collect();
                assert_eq!((replicas, partition.replicas[2]), ([1, 2, 3].into(), 3), "{name}: {partition:?}");
                assert!(partition.leader.is_some(), "{partition:?}");
            }
        }
        let refused = create(&mut client, "more", 4).await.error.unwrap();
        assert_eq!(refused.code(), ErrorCode::InvalidReplicationFactor);
        assert!(refused.message.contains("the cluster has 3"), "{refused:?}");
    });
    nodes[2].start();
    block_on(async {
        let mut client = client(&nodes[0], 3).await;
        let until = Instant::now() + Duration::from_secs(30);
        while partitions(&mut client, "default", false).await.iter().any(|partition| partition.isr.len() < 3)
        {
            assert!(Instant::now() < until, "node 3 did not get in sync");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    nodes.iter_mut().for_each(common::Node::stop);
}

/// Regression test: the first topic of a new cluster had one replica.
#[test]
fn a_topic_from_the_first_moment_of_a_cluster_has_all_its_replicas() {
    let mut nodes = cluster(3, 20_261_224);
    nodes.iter_mut().for_each(common::Node::start);
    block_on(async {
        let until = Instant::now() + Duration::from_secs(30);
        let mut early = loop {
            assert!(Instant::now() < until, "the cluster did not form");
            let mut client = StrandlineClient::new(channel(&nodes[0].grpc()));
            let request = CreateTopicRequest { name: "early".to_owned(), ..Default::default() };
            if client.create_topic(request).await.is_ok_and(|made| made.into_inner().error.is_none()) {
                break client;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        };
        while partitions(&mut early, "early", false).await[0].isr.len() < 3 {
            assert!(Instant::now() < until, "the topic has too few replicas");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    nodes.iter_mut().for_each(common::Node::stop);
}
