//! The pause after the process of a leader is killed, with the default settings.

use crate::common::wire::{Wire, batch};
use crate::common::{Node, client, cluster};
use kafka_protocol::messages::BrokerId;
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use std::time::Duration;
use strandline_kafka::requests::{create_topic, metadata_of, produce, produced};
use strandline_testbed::{block_on, elapsed, run_for};

const SECOND: Duration = Duration::from_secs(1);
/// Time in which a client notices a closed connection.
const REACTION: Duration = Duration::from_millis(2);

/// Three nodes, in the order of the replicas of their one partition.
fn three_nodes(seed: u64, first_leads_metadata: bool) -> Vec<Node> {
    let mut nodes = cluster(3, seed);
    let views: Vec<_> = nodes.iter_mut().map(Node::start_observed).collect();
    block_on(client(&nodes[0], 3));
    let controller = views[0].get().unwrap().raft().leader.unwrap() as usize - 1;
    nodes.rotate_left(controller);
    if !first_leads_metadata {
        nodes.rotate_left(1);
    }
    let replicas = nodes.iter().map(wire_id).collect();
    let mut request = create_topic("t", -1, -1, &[]);
    request.topics[0].assignments = vec![CreatableReplicaAssignment::default().with_broker_ids(replicas)];
    block_on(async { Wire::introduced(&nodes[0]).await.ask(7, &request).await });
    run_for(SECOND);
    assert_eq!(write(&nodes[0]), 0);
    nodes
}

fn wire_id(node: &Node) -> BrokerId {
    BrokerId(node.config.node_id.0 as i32)
}

/// Writes one record with `acks=all`, and returns the error code.
fn write(node: &Node) -> i16 {
    let request = produce("t", 0, -1, batch(&["value"]));
    let response = block_on(async { Wire::introduced(node).await.ask(9, &request).await });
    produced(&response).unwrap().error_code
}

/// The leader that a node names to Kafka clients.
fn named_leader(node: &Node) -> BrokerId {
    let response = block_on(async { Wire::introduced(node).await.ask(9, &metadata_of("t")).await });
    response.topics[0].partitions[0].leader_id
}

#[test]
fn a_write_after_a_kill_waits_for_no_timer_of_the_controller() {
    for seed in 0..3 {
        for first_leads_metadata in [true, false] {
            let mut nodes = three_nodes(seed, first_leads_metadata);
            nodes[0].kill();
            let began = elapsed();
            while write(&nodes[1]) != 0 {
                assert!(elapsed() - began < 10 * SECOND, "no successor leads");
                run_for(REACTION);
            }
            let pause = elapsed() - began;
            assert!(pause < Duration::from_millis(120), "{pause:?} with seed {seed}, {first_leads_metadata}");
        }
    }
}

#[test]
fn a_client_that_asks_right_after_a_kill_learns_of_the_successor() {
    for first_leads_metadata in [true, false] {
        for asked in [1, 2] {
            let mut nodes = three_nodes(7, first_leads_metadata);
            nodes[0].kill();
            run_for(REACTION);
            assert_eq!(named_leader(&nodes[asked]), wire_id(&nodes[1]), "{first_leads_metadata}, {asked}");
        }
    }
}

#[test]
fn a_killed_node_stays_listed_for_a_moment_and_only_for_clients_that_may_have_used_it() {
    let mut nodes = three_nodes(7, true);
    let count_brokers = |wire: &mut Wire, topic| block_on(wire.ask(9, &metadata_of(topic))).brokers.len();
    let mut earlier = block_on(Wire::introduced(&nodes[1]));
    nodes[0].kill();
    run_for(SECOND);
    assert_eq!(count_brokers(&mut earlier, "t"), 3);
    assert_eq!(count_brokers(&mut earlier, "invalid name"), 2);
    let mut later = block_on(Wire::introduced(&nodes[1]));
    assert_eq!(count_brokers(&mut later, "t"), 2);
    run_for(2 * SECOND);
    assert_eq!(count_brokers(&mut earlier, "t"), 2);
}

#[test]
fn a_client_waits_only_briefly_and_once_for_a_successor_that_cannot_be_elected() {
    let mut nodes = three_nodes(7, true);
    nodes[..2].iter_mut().for_each(Node::kill);
    run_for(REACTION);
    let began = elapsed();
    for _ in 0..10 {
        assert_eq!(named_leader(&nodes[2]), wire_id(&nodes[0]));
    }
    assert!(elapsed() - began < SECOND, "{:?}", elapsed() - began);
}
