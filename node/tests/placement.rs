//! The placement of new topics.

use crate::common::tiered::on_tiered_cluster_with;
use crate::common::{Node, client, steady_cluster};
use futures::future::join_all;
use std::time::Duration;
use strandline_client::{NewTopic, TopicPartition};
use strandline_testbed::block_on;
use strandline_wire::v1::{CreateTopicRequest, MetadataRequest};

#[test]
fn topics_that_are_created_at_the_same_time_have_different_leaders() {
    let mut nodes = steady_cluster(3, 20_270_102);
    nodes.iter_mut().for_each(Node::start);
    block_on(async {
        let mut client = client(&nodes[0], 3).await;
        let topics: Vec<String> = (0..12).map(|number| format!("topic-{number}")).collect();
        // The first two leave one node emptier than the others.
        for names in [&topics[..1], &topics[1..2], &topics[2..]] {
            let creations = names.iter().map(|name| {
                let mut client = client.clone();
                let request = CreateTopicRequest { name: name.clone(), partitions: 1, ..Default::default() };
                async move { client.create_topic(request).await.unwrap().into_inner() }
            });
            for created in join_all(creations).await {
                assert_eq!(created.error, None);
            }
        }
        let request = MetadataRequest { topics, ..Default::default() };
        let mut leads = [0; 3];
        for topic in client.metadata(request).await.unwrap().into_inner().topics {
            leads[topic.partitions[0].replicas[0] as usize - 1] += 1;
        }
        assert_eq!(leads, [4, 4, 4]);
    });
}

#[test]
fn a_chosen_leader_outlasts_the_move_that_it_meets() {
    on_tiered_cluster_with(
        3,
        |node| node.config.replica_copy_bytes_per_second = 100,
        async |side, _| {
            let admin = side.sdk().admin();
            let tp = TopicPartition::new("t", 0);
            let describe = async || admin.describe_topic("t").await.unwrap().partitions.remove(0);
            let topic = NewTopic::new("t").partitions(1).replication_factor(2);
            admin.create_topic(topic.config("retention.ms", "-1")).await.unwrap();
            side.fill("t", 0, 200).await;
            let chosen = describe().await.replicas[1];
            let new = 6 - describe().await.replicas.iter().sum::<u64>();
            admin.reassign(&tp, vec![new, chosen]).await.unwrap();
            admin.move_leadership(&tp, Some(chosen)).await.unwrap();
            assert_eq!(describe().await.reassignment, [chosen, new]);

            let unlimited = [("replica.copy.bytes.per.second".to_owned(), "0".to_owned())];
            admin.alter_node_settings(None, unlimited, None).await.unwrap();
            tokio::time::sleep(Duration::from_secs(30)).await;
            let now = describe().await;
            assert_eq!((now.leader, now.replicas), (Some(chosen), vec![chosen, new]));
            assert_eq!(admin.replication(&["t"]).await.unwrap()["t"].pinned, [0]);
        },
    );
}
