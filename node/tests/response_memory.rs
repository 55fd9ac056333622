//! `fetch.inflight.max.bytes`, and the limits for clients that are silent or read slowly.

use crate::common::wire::{Wire, batch};
use crate::common::{Node, channel, channel_with, client, cluster, fetch_from};
use futures::future::join_all;
use kafka_protocol::messages::{ApiVersionsRequest, FetchRequest, FetchResponse};
use std::time::Duration;
use strandline_kafka::requests::{fetch, metadata_of, produce};
use strandline_record::BatchIter;
use strandline_testbed::{block_on, net};
use strandline_wire::v1;
use strandline_wire::v1::operations_client::OperationsClient;
use strandline_wire::v1::strandline_client::StrandlineClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;

const MIB: usize = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);
/// More than a connection of the testbed buffers, so that a response stays in the node until its client reads.
const LARGE: usize = 5 * MIB / 4;

/// Starts a node whose Kafka and SDK consumers have `budget` bytes.
fn node_with(budget: usize, change: fn(&mut Node)) -> Node {
    let mut node = cluster(1, 31).remove(0);
    node.config.fetch_inflight_max_bytes = budget.div_ceil(3) as u64 * 4;
    node.config.journal_file_bytes = 16 << 20;
    node.config.tail_cache_bytes = 64 << 10;
    change(&mut node);
    node.start();
    node
}

/// Creates a topic with `count` batches of one record in its only partition.
async fn fill(node: &Node, topic: &str, count: usize, bytes: usize) -> Wire {
    let mut wire = Wire::introduced(node).await;
    wire.create_topic(topic, 1, &[("max.message.bytes", "4194304")]).await;
    let request = produce(topic, 0, -1, batch(&[&"x".repeat(bytes)]));
    for _ in 0..count {
        assert_eq!(wire.produce_until_taken(9, &request).await.error_code, 0);
    }
    wire
}

fn fetch_all(topic: &str, offset: i64) -> FetchRequest {
    let mut request = fetch(topic, 0, offset).with_max_bytes(50 << 20);
    request.topics[0].partitions[0].partition_max_bytes = 50 << 20;
    request
}

fn offsets_in(batches: &[u8]) -> Vec<i64> {
    BatchIter::new(batches).map(|batch| batch.unwrap().0.base_offset().get()).collect()
}

fn offsets(response: &FetchResponse) -> Vec<i64> {
    offsets_in(response.responses[0].partitions[0].records.as_ref().unwrap())
}

async fn figure(node: &Node, name: &str) -> usize {
    let mut operations = OperationsClient::new(channel(&node.grpc()));
    let mut nodes = operations
        .describe_nodes(v1::DescribeNodesRequest { figures: true, shortfalls: false })
        .await
        .unwrap()
        .into_inner()
        .nodes;
    let report = nodes.remove(0).report.unwrap();
    report.figures[&format!("strandline_fetch_{name}")].value as usize
}

/// Opens connections that ask for a topic from its start, and read nothing yet.
async fn stalled(node: &Node, topic: &str, count: usize) -> Vec<Wire> {
    let mut wires = Vec::new();
    for _ in 0..count {
        let mut wire = Wire::introduced(node).await;
        wire.send(11, &fetch_all(topic, 0)).await;
        wires.push(wire);
    }
    sleep(SECOND).await;
    wires
}

/// Reads a response in pieces of 20 kB a second. Returns `false` if the connection ends.
async fn read_slowly(wire: &mut Wire) -> bool {
    let Ok(length) = wire.stream.read_u32().await else { return false };
    for piece in vec![0; length as usize].chunks_mut(20_000) {
        if wire.stream.read_exact(piece).await.is_err() {
            return false;
        }
        sleep(SECOND).await;
    }
    true
}

#[test]
fn many_readers_stay_within_the_budget_and_get_every_batch() {
    const BATCHES: i64 = 6;
    let node = node_with(8 * MIB, |_| {});
    block_on(async {
        fill(&node, "t", BATCHES as usize, LARGE).await;
        let wires = stalled(&node, "t", 20).await;
        let held = figure(&node, "in_flight_bytes").await;
        assert!((6 * MIB..=8 * MIB).contains(&held), "{held}");
        assert!(figure(&node, "memory_waiting_requests").await >= 14);
        join_all(wires.into_iter().map(async |mut wire| {
            let mut read = offsets(&wire.receive::<FetchRequest>(11).await.1);
            while read.len() < BATCHES as usize {
                let more = offsets(&wire.ask(11, &fetch_all("t", read.len() as i64)).await);
                assert!(!more.is_empty(), "a lack of memory must not look like the end of the log");
                read.extend(more);
            }
            assert_eq!(read, Vec::from_iter(0..BATCHES));
        }))
        .await;
        assert_eq!(figure(&node, "in_flight_bytes").await, 0);
        assert!(figure(&node, "memory_waits_total").await >= 14);
    });
}

/// Regression test: a node wrote the responses of 800 readers in a row, sent no heartbeat, and was fenced.
/// Writing takes no simulated time, so this checks that readers wait for their turn although each connection
/// takes its whole response at once.
#[test]
fn the_budget_bounds_the_large_responses_that_are_written_in_a_row() {
    let node = node_with(2 * MIB, |node| node.config.tail_cache_bytes = 16 << 20);
    block_on(async {
        for (topic, bytes, takes_turns) in [("small", 100_000, false), ("large", 200_000, true)] {
            fill(&node, topic, 1, bytes).await;
            let mut wires = join_all((0..40).map(|_| Wire::introduced(&node))).await;
            for wire in &mut wires {
                wire.send(11, &fetch_all(topic, 0)).await;
            }
            for wire in &mut wires {
                assert_eq!(offsets(&wire.receive::<FetchRequest>(11).await.1), [0]);
            }
            let waits = figure(&node, "memory_waits_total").await;
            assert_eq!(waits > 0, takes_turns, "{topic}: {waits} waits");
        }
    });
}

#[test]
fn responses_get_fewer_batches_while_others_hold_memory_and_do_not_wait_for_min_bytes() {
    let node = node_with(12 * MIB, |_| {});
    block_on(async {
        let mut wire = fill(&node, "t", 30, 100_000).await;
        let request = fetch_all("t", 0).with_min_bytes(2 << 20).with_max_wait_ms(20_000);
        assert_eq!(offsets(&wire.ask(11, &request).await).len(), 30);
        assert_eq!(figure(&node, "shortened_total").await, 0);

        let others = stalled(&node, "t", 2).await;
        let began = Instant::now();
        let got = offsets(&wire.ask(11, &request).await).len();
        assert!((1..20).contains(&got) && began.elapsed() < SECOND, "{got} after {:?}", began.elapsed());
        assert!(figure(&node, "shortened_total").await > 0);

        drop(others);
        sleep(SECOND).await;
        assert_eq!(offsets(&wire.ask(11, &request).await).len(), 30);
    });
}

#[test]
fn a_batch_that_is_larger_than_the_budget_reaches_every_reader() {
    let node = node_with(MIB, |_| {});
    block_on(async {
        fill(&node, "t", 2, 3 * MIB).await;
        let wires = stalled(&node, "t", 4).await;
        assert!(figure(&node, "in_flight_bytes").await < 4 * MIB, "one at a time");
        join_all(wires.into_iter().map(async |mut wire| {
            assert_eq!(offsets(&wire.receive::<FetchRequest>(11).await.1), [0]);
        }))
        .await;
    });
}

#[test]
fn slow_readers_stay_connected_and_delay_neither_readers_at_the_log_end_nor_fast_ones() {
    let node = node_with(4 * MIB, |_| {});
    block_on(async {
        let mut fast = fill(&node, "t", 2, LARGE).await;
        assert_eq!(offsets(&fast.ask(11, &fetch_all("t", 0)).await), [0]);
        fill(&node, "news", 1, 100).await;
        let slow = stalled(&node, "t", 5).await;
        let others = async {
            sleep(7 * SECOND).await;
            assert_eq!(figure(&node, "memory_waiting_requests").await, 2);
            let mut at_end = Wire::introduced(&node).await;
            let began = Instant::now();
            assert_eq!(offsets(&at_end.ask(11, &fetch_all("news", 0)).await), [0]);
            assert_eq!(offsets(&fast.ask(11, &fetch_all("t", 1)).await), [1]);
            assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
        };
        let slow = join_all(slow.into_iter().map(async |mut wire| read_slowly(&mut wire).await));
        assert_eq!(tokio::join!(slow, others).0, [true; 5]);
    });
}

#[test]
fn readers_that_stop_are_disconnected_only_when_others_wait_for_their_memory() {
    let node = node_with(MIB, |_| {});
    block_on(async {
        fill(&node, "t", 2, LARGE).await;
        let mut paused = stalled(&node, "t", 1).await.remove(0);
        sleep(60 * SECOND).await;
        assert_eq!(offsets(&paused.receive::<FetchRequest>(11).await.1), [0]);

        let mut stopped = stalled(&node, "t", 1).await.remove(0);
        let mut next = Wire::introduced(&node).await;
        let began = Instant::now();
        assert_eq!(offsets(&next.ask(11, &fetch_all("t", 0)).await), [0]);
        assert!((3 * SECOND..6 * SECOND).contains(&began.elapsed()), "{:?}", began.elapsed());
        assert!(stopped.frame().await.is_none());
    });
}

#[test]
fn grpc_streams_share_the_budget_and_are_disconnected_if_they_stop_while_others_wait() {
    let node = node_with(MIB, |_| {});
    block_on(async {
        let mut wire = fill(&node, "t", 2, LARGE).await;
        let topic_id: bytes::Bytes =
            wire.ask(12, &metadata_of("t")).await.topics[0].topic_id.as_bytes().to_vec().into();
        let request =
            v1::FetchRequest { partitions: vec![fetch_from(&topic_id, 0, 1)], ..Default::default() };
        let small_window = channel_with(&node.grpc(), |endpoint| endpoint.initial_stream_window_size(65_535));
        let (requests, stream) = tokio::sync::mpsc::channel(1);
        let responses = StrandlineClient::new(small_window).fetch(ReceiverStream::new(stream)).await;
        let mut responses = responses.unwrap().into_inner();

        requests.send(request.clone()).await.unwrap();
        sleep(60 * SECOND).await;
        assert!(figure(&node, "in_flight_bytes").await > LARGE);
        assert_eq!(offsets_in(&responses.message().await.unwrap().unwrap().partitions[0].batches), [1]);
        assert_eq!(figure(&node, "in_flight_bytes").await, 0);

        requests.send(request).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(offsets(&wire.ask(11, &fetch_all("t", 0)).await), [0]);
        assert!(responses.message().await.is_err());
    });
}

#[test]
fn connections_max_idle_ms_applies_to_first_requests_and_to_responses() {
    let node = node_with(64 * MIB, |node| node.config.connections_max_idle = 50 * SECOND);
    block_on(async {
        fill(&node, "t", 3, LARGE).await;
        let mut early = Wire::connect(&node).await;
        let mut silent = Wire::connect(&node).await;
        let mut early_grpc = net::connect(&node.grpc()).unwrap();
        let mut silent_grpc = net::connect(&node.grpc()).unwrap();
        let mut readers = stalled(&node, "t", 2).await;
        let mut slow = readers.remove(0);
        let mut stopped = readers.remove(0);
        let first_requests = async {
            sleep(40 * SECOND).await;
            early.ask(0, &ApiVersionsRequest::default()).await;
            early_grpc.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("still open");
        };
        // It takes longer than the limit until the last bytes have left the node.
        let slowly = async {
            let length = slow.stream.read_u32().await.unwrap() as usize;
            let mut response = vec![0; length];
            let (most, rest) = response.split_at_mut(length - MIB);
            for piece in most.chunks_mut(20_000) {
                slow.stream.read_exact(piece).await.unwrap();
                sleep(SECOND).await;
            }
            slow.stream.read_exact(rest).await.unwrap();
            slow.ask(0, &ApiVersionsRequest::default()).await;
        };
        tokio::join!(first_requests, slowly);
        assert!(silent.frame().await.is_none() && stopped.frame().await.is_none());
        assert!(silent_grpc.write_all(b"PRI").await.is_err());
    });
}

#[test]
fn silent_connections_make_room_when_connections_run_out() {
    let node = node_with(64 * MIB, |node| node.config.max_connections = 3);
    block_on(async {
        client(&node, 1).await;
        let mut used = Wire::introduced(&node).await;
        let mut silent = Wire::connect(&node).await;
        sleep(60 * SECOND).await;
        let _last = Wire::introduced(&node).await;
        assert!(silent.frame().await.is_none());
        Wire::introduced(&node).await;
        used.ask(0, &ApiVersionsRequest::default()).await;
    });
}
