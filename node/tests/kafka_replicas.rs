//! Replicas as Kafka clients and tools use them: reading from a nearby one, moving them, choosing the leader.

use crate::common;
use crate::common::cluster;
use crate::common::wire::{Wire, batch};
use bytes::Bytes;
use kafka_protocol::error::ResponseError::*;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::*;
use std::time::Duration;
use strandline_client::TopicPartition;
use strandline_kafka::requests::{fetch, metadata_of, produce, text, topic_name};
use strandline_record::BatchHeader;
use strandline_testbed::block_on;
use tokio::time::Instant;

const DEADLINE: Duration = Duration::from_secs(60);

async fn partition(wire: &mut Wire) -> MetadataResponsePartition {
    wire.ask(12, &metadata_of("t")).await.topics[0].partitions[0].clone()
}

/// Repeats the request until the partition meets the condition.
async fn until(wire: &mut Wire, is_so: impl Fn(&MetadataResponsePartition) -> bool) {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let found = partition(wire).await;
        if is_so(&found) {
            return;
        }
        assert!(Instant::now() < deadline, "it stays {found:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn kafkas_tools_can_move_replicas_and_choose_leaders() {
    let mut nodes = cluster(3, 8);
    nodes.iter_mut().for_each(|node| node.start());
    block_on(async {
        common::client(&nodes[0], 3).await;
        let mut wire = Wire::introduced(&nodes[0]).await;
        assert_eq!(wire.create_topic("t", 1, &[]).await, 0);
        until(&mut wire, |found| found.isr_nodes.len() == 3).await;
        let before = partition(&mut wire).await.replica_nodes;

        let move_to = |replicas: Option<Vec<BrokerId>>| {
            let of = ReassignablePartition::default().with_replicas(replicas);
            let of = ReassignableTopic::default().with_name(topic_name("t")).with_partitions(vec![of]);
            AlterPartitionReassignmentsRequest::default().with_timeout_ms(10_000).with_topics(vec![of])
        };
        let idle = wire.ask(0, &move_to(None)).await.responses[0].partitions[0].error_code;
        assert_eq!(idle, NoReassignmentInProgress.code(), "there is nothing to call off");
        let strict = move_to(Some(vec![before[2]])).with_allow_replication_factor_change(false);
        let refused = wire.ask(1, &strict).await.responses[0].partitions[0].error_code;
        assert_eq!(refused, InvalidReplicationFactor.code());
        let nobody = move_to(Some(vec![BrokerId(99)]));
        assert_ne!(wire.ask(0, &nobody).await.responses[0].partitions[0].error_code, 0);

        // The current leader is not among the two remaining replicas.
        let after = vec![before[2], before[1]];
        let moved = wire.ask(0, &move_to(Some(after.clone()))).await.responses[0].partitions[0].clone();
        assert_eq!(moved.error_code, 0, "{moved:?}");
        until(&mut wire, |found| found.replica_nodes == after && after.contains(&found.leader_id)).await;
        let ongoing = ListPartitionReassignmentsRequest::default().with_topics(None);
        assert!(wire.ask(0, &ongoing).await.topics.is_empty());

        let elect = |partition| {
            let of = TopicPartitions::default().with_topic(topic_name("t")).with_partitions(vec![partition]);
            ElectLeadersRequest::default().with_topic_partitions(Some(vec![of])).with_timeout_ms(10_000)
        };
        // The preferred replica may lead already, or may still have to catch up.
        let deadline = Instant::now() + DEADLINE;
        loop {
            let elected =
                wire.ask(2, &elect(0)).await.replica_election_results[0].partition_result[0].clone();
            if elected.error_code == ElectionNotNeeded.code() {
                break;
            }
            assert!(matches!(elected.error_code, 0 | 80), "{elected:?}");
            assert!(Instant::now() < deadline, "{elected:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(partition(&mut wire).await.leader_id, after[0]);
        let unknown = wire.ask(2, &elect(7)).await.replica_election_results[0].partition_result[0].error_code;
        assert_eq!(unknown, UnknownTopicOrPartition.code());
    });
}

#[test]
fn an_election_of_the_preferred_leader_passes_over_a_node_without_a_kafka_listener() {
    let mut nodes = cluster(3, 9);
    nodes[2].config.listen_kafka = None;
    nodes.iter_mut().for_each(|node| node.start());
    block_on(async {
        common::client(&nodes[0], 3).await;
        let mut wire = Wire::introduced(&nodes[0]).await;
        assert_eq!(wire.create_topic("t", 1, &[]).await, 0);
        until(&mut wire, |found| found.isr_nodes.len() == 3).await;
        let reachable = partition(&mut wire).await.leader_id;
        let admin = common::sdk(&nodes[0].grpc()).admin();
        let tp = TopicPartition::new("t", 0);
        admin.move_leadership(&tp, Some(3)).await.unwrap();

        let of = TopicPartitions::default().with_topic(topic_name("t")).with_partitions(vec![0]);
        let elect = ElectLeadersRequest::default().with_topic_partitions(Some(vec![of]));
        for expected in [0, ElectionNotNeeded.code()] {
            let response = wire.ask(2, &elect).await;
            assert_eq!(response.replica_election_results[0].partition_result[0].error_code, expected);
            assert_eq!(partition(&mut wire).await.leader_id, reachable);
        }

        admin.elect_leader(&tp, false).await.unwrap();
        tokio::time::sleep(DEADLINE).await;
        let after = partition(&mut wire).await;
        assert_eq!((after.replica_nodes[0], after.leader_id), (BrokerId(3), reachable));
    });
}

#[test]
fn a_consumer_is_referred_to_a_follower_in_its_rack_and_reads_from_it() {
    let mut nodes = cluster(3, 5);
    for (node, rack) in nodes.iter_mut().zip(["a", "b", "c"]) {
        node.config.broker_rack = Some(rack.to_owned());
        node.start();
    }
    block_on(async {
        common::client(&nodes[0], 3).await;
        let mut any = Wire::introduced(&nodes[0]).await;
        assert_eq!(any.create_topic("t", 1, &[]).await, 0);
        let partition = any.ask(12, &metadata_of("t")).await.topics[0].partitions[0].clone();
        assert_eq!(partition.replica_nodes.len(), 3);
        let leader = partition.leader_id.0 as usize - 1;
        let follower = (leader + 1) % 3;
        let rack = text(["a", "b", "c"][follower]);
        let mut leading = Wire::introduced(&nodes[leader]).await;
        let mut following = Wire::introduced(&nodes[follower]).await;
        leading.produce_until_taken(9, &produce("t", 0, -1, batch(&["a", "b"]))).await;

        let near = |offset| fetch("t", 0, offset).with_rack_id(rack.clone()).with_max_wait_ms(20_000);
        let until = Instant::now() + DEADLINE;
        // The leader names the follower once it is in sync.
        let named = loop {
            let response = leading.ask(11, &near(0)).await.responses[0].partitions[0].clone();
            if response.preferred_read_replica.0 >= 0 {
                break response;
            }
            assert!(Instant::now() < until, "no replica in the rack was named: {response:?}");
        };
        assert_eq!(named.preferred_read_replica.0 as usize, follower + 1);
        assert_eq!((named.error_code, named.records), (0, Some(Bytes::new())));
        // A consumer that comes back with the same offset may have found it deleted there.
        let again = leading.ask(11, &near(0)).await.responses[0].partitions[0].clone();
        assert!(again.preferred_read_replica.0 < 0 && !again.records.unwrap().is_empty());
        let own = fetch("t", 0, 0).with_rack_id(text(["a", "b", "c"][leader]));
        let read = leading.ask(11, &own).await.responses[0].partitions[0].clone();
        assert!(read.preferred_read_replica.0 < 0 && !read.records.unwrap().is_empty());

        let mut records = Bytes::new();
        while records.is_empty() {
            let read = following.ask(11, &near(0)).await.responses[0].partitions[0].clone();
            assert!(matches!(read.error_code, 0 | 78), "{read:?}");
            records = read.records.unwrap();
            assert!(Instant::now() < until, "the follower shows nothing");
        }
        assert_eq!(BatchHeader::parse(&records).unwrap().next_offset().get(), 2);
        // Kafka's tools ask every replica for its producers.
        let of = TopicRequest::default().with_name(topic_name("t")).with_partition_indexes(vec![0]);
        let producers = following.ask(0, &DescribeProducersRequest::default().with_topics(vec![of])).await;
        assert_eq!(producers.topics[0].partitions[0].error_code, 0);
        // A waiting fetch on the follower returns when the leader's high watermark passes new records.
        following.send(11, &near(2)).await;
        leading.produce_until_taken(9, &produce("t", 0, -1, batch(&["c"]))).await;
        let (_, polled) = following.receive::<FetchRequest>(11).await;
        assert!(!polled.responses[0].partitions[0].records.clone().unwrap().is_empty());
        // A follower cannot tell whether an offset is out of range, and serves only clients that name its rack.
        let beyond = following.ask(11, &near(99)).await.responses[0].partitions[0].error_code;
        assert_eq!(beyond, OffsetNotAvailable.code());
        let elsewhere = following.ask(11, &fetch("t", 0, 0)).await.responses[0].partitions[0].error_code;
        assert_eq!(elsewhere, NotLeaderOrFollower.code());
    });
}
