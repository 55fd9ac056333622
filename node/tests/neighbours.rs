//! Writes beside a client whose topic is stuck, or who outruns the disk. All times are simulated.

use crate::common::wire::{Wire, batch};
use crate::common::{Node, client, cluster, sdk};
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use kafka_protocol::messages::{self, ProduceRequest};
use std::time::Duration;
use strandline_client::BottleneckOwner;
use strandline_kafka::frame;
use strandline_kafka::requests::{create_topic, produce, produced, text};
use strandline_limits::Limit;
use strandline_testbed::{block_on, elapsed, run_for};
use tokio::io::AsyncWriteExt;

const SECOND: Duration = Duration::from_secs(1);
const MIB: usize = 1 << 20;
const SMALL: usize = 100;
const LARGE: usize = 100_000;

/// Three nodes with 1 MiB of room in each journal.
struct SharedCluster {
    nodes: Vec<Node>,
}

impl SharedCluster {
    /// Starts the nodes, and creates topics with one partition on these replicas.
    fn start(topics: &[(&str, &[i32])]) -> SharedCluster {
        let mut nodes = cluster(3, 115);
        for node in &mut nodes {
            node.config.message_max_bytes = MIB as _;
            node.config.produce_inflight_max_bytes = MIB as u64;
        }
        nodes.iter_mut().for_each(Node::start);
        block_on(client(&nodes[0], 3));
        for (name, replicas) in topics {
            let minimum = replicas.len().to_string();
            let mut request = create_topic(name, -1, -1, &[("min.insync.replicas", &minimum)]);
            let ids = replicas.iter().copied().map(messages::BrokerId).collect();
            request.topics[0].assignments = vec![CreatableReplicaAssignment::default().with_broker_ids(ids)];
            let response = block_on(async { Wire::introduced(&nodes[0]).await.ask(7, &request).await });
            assert_eq!(response.topics[0].error_code, 0);
        }
        run_for(SECOND);
        SharedCluster { nodes }
    }

    fn node(&self, id: usize) -> &Node {
        &self.nodes[id - 1]
    }

    /// Sends a request so many times as the client `neighbour`, in the background, and reads no response.
    fn flood(&self, id: usize, request: &ProduceRequest, times: usize) {
        let frame = frame::encode(1, 9, &text("neighbour"), request).unwrap();
        block_on(async {
            let mut wire = Wire::introduced(self.node(id)).await;
            tokio::spawn(async move {
                for _ in 0..times {
                    wire.stream.write_all(&frame).await.unwrap();
                }
                std::future::pending::<()>().await;
            });
        });
    }

    /// Sends a request on a new connection, and returns its error code and its time.
    fn ask(&self, id: usize, request: &ProduceRequest) -> (i16, Duration) {
        let began = elapsed();
        let response = block_on(async { Wire::introduced(self.node(id)).await.ask(9, request).await });
        (produced(&response).unwrap().error_code, elapsed() - began)
    }

    fn assert_write_within(&self, id: usize, topic: &str, bytes: usize, limit: Duration) {
        let (code, took) = self.ask(id, &write(topic, -1, bytes));
        assert!(code == 0 && took < limit, "{bytes} bytes to {topic}: code {code} after {took:?}");
    }

    /// The owners of a limit that the node reports for a topic.
    fn owners(&self, id: usize, limit: Limit, topic: &str) -> Vec<BottleneckOwner> {
        let report = block_on(async { sdk(&self.node(id).grpc()).admin().topic_bottlenecks(topic).await });
        let of_topic = report.unwrap().bottlenecks.into_iter().filter(|it| it.topic.is_some());
        of_topic.filter(|it| it.limit == limit.name()).map(|it| it.owner).collect()
    }

    fn log_end(&self, id: usize, topic: &str) -> i64 {
        let request = write(topic, 1, SMALL);
        let response = block_on(async { Wire::introduced(self.node(id)).await.ask(9, &request).await });
        produced(&response).unwrap().base_offset
    }

    /// Lets the client `neighbour` keep a node's journal full for 40 s, with requests of this size to `logs`.
    fn outrun_disk(&self, id: usize, bytes: usize) {
        self.node(id).pace().set(SECOND, SECOND);
        for _ in 0..4 {
            self.flood(id, &write("logs", 0, bytes), 10 * MIB / bytes);
        }
        run_for(3 * SECOND);
    }
}

fn write(topic: &str, acks: i16, bytes: usize) -> ProduceRequest {
    produce(topic, 0, acks, batch(&[&"x".repeat(bytes)])).with_timeout_ms(60_000)
}

fn is_neighbour(owner: &BottleneckOwner) -> bool {
    matches!(owner, BottleneckOwner::Client { client_id: Some(id), .. } if id == "neighbour")
}

#[test]
fn a_topic_that_waits_for_a_frozen_follower_delays_no_other() {
    for bytes in [LARGE, 50_000] {
        let shared = SharedCluster::start(&[("backfill", &[1, 2]), ("orders", &[1])]);
        shared.node(2).hang(60 * SECOND);
        shared.flood(1, &write("backfill", -1, bytes), 50);
        run_for(6 * SECOND);
        shared.assert_write_within(1, "orders", SMALL, SECOND / 10);
        shared.assert_write_within(1, "orders", LARGE, SECOND / 10);
        assert_eq!(shared.owners(1, Limit::Followers, "backfill"), [BottleneckOwner::Node(2)]);
        assert_eq!(shared.owners(1, Limit::Followers, "orders"), []);
    }
}

#[test]
fn the_frozen_follower_is_named_and_not_the_one_that_keeps_up() {
    let shared = SharedCluster::start(&[("backfill", &[1, 2, 3])]);
    shared.node(2).hang(60 * SECOND);
    shared.flood(1, &write("backfill", -1, SMALL), 5);
    run_for(45 * SECOND);
    assert_eq!(shared.owners(1, Limit::Followers, "backfill"), [BottleneckOwner::Node(2)]);
}

#[test]
fn a_client_with_many_pending_batches_is_refused_and_others_are_not() {
    let shared = SharedCluster::start(&[("backfill", &[1, 2]), ("orders", &[1])]);
    shared.node(2).hang(60 * SECOND);
    let mut request = write("backfill", -1, 1);
    let partitions = &mut request.topic_data[0].partition_data;
    *partitions = vec![partitions[0].clone(); 500];
    shared.flood(1, &request, 20);
    run_for(SECOND);
    let owners = shared.owners(1, Limit::UnansweredBatches, "backfill");
    assert!(matches!(&owners[..], [owner] if is_neighbour(owner)), "{owners:?}");
    shared.assert_write_within(1, "orders", SMALL, SECOND / 10);
}

#[test]
fn writes_of_every_size_proceed_beside_a_client_that_outruns_the_disk() {
    for flood_bytes in [7_000, 200_000] {
        let shared = SharedCluster::start(&[("logs", &[1]), ("orders", &[1])]);
        shared.outrun_disk(1, flood_bytes);
        for bytes in [SMALL, LARGE, 900_000] {
            shared.assert_write_within(1, "orders", bytes, 10 * SECOND);
        }
        let owners = shared.owners(1, Limit::Journal, "orders");
        assert!(owners.iter().any(is_neighbour), "{owners:?}");
    }
}

#[test]
fn a_follower_replicates_while_a_client_outruns_its_disk() {
    let shared = SharedCluster::start(&[("logs", &[2]), ("orders", &[1, 2])]);
    shared.outrun_disk(2, 7_000);
    for bytes in [SMALL, LARGE, SMALL] {
        shared.assert_write_within(1, "orders", bytes, 10 * SECOND);
    }
}

#[test]
fn a_request_that_loses_its_client_while_it_waits_for_room_is_not_appended() {
    let shared = SharedCluster::start(&[("logs", &[1]), ("orders", &[1])]);
    shared.outrun_disk(1, 200_000);
    block_on(async { Wire::introduced(shared.node(1)).await.send(9, &write("orders", -1, 900_000)).await });
    run_for(SECOND / 100);
    shared.node(1).pace().heal();
    run_for(10 * SECOND);
    assert_eq!(shared.log_end(1, "orders"), 0);
}

#[test]
fn the_timeout_of_a_request_begins_when_it_has_room() {
    let shared = SharedCluster::start(&[("logs", &[1]), ("orders", &[1])]);
    shared.outrun_disk(1, 200_000);
    let timeout = 3 * SECOND;
    let (code, took) =
        shared.ask(1, &write("orders", -1, 900_000).with_timeout_ms(timeout.as_millis() as i32));
    assert!(code == 0 && took > timeout, "code {code} after {took:?}");
}

#[test]
fn a_request_without_acknowledgement_outlasts_its_timeout_and_its_client() {
    let shared = SharedCluster::start(&[("logs", &[1]), ("orders", &[1])]);
    shared.outrun_disk(1, 200_000);
    let request = write("orders", 0, 900_000).with_timeout_ms(10);
    block_on(async { Wire::introduced(shared.node(1)).await.send(9, &request).await });
    run_for(SECOND);
    shared.node(1).pace().heal();
    run_for(10 * SECOND);
    assert_eq!(shared.log_end(1, "orders"), 1);
}
