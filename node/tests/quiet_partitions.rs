//! Partitions without traffic get no ticks, and those with little traffic need few messages. Neither may hide a fault.

use crate::common::wire::{Wire, batch};
use crate::common::{Node, client, cluster};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::BrokerId;
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use parking_lot::Mutex;
use prost::Message;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline_kafka::requests::{create_topic, produce, produced};
use strandline_node::config::HostPort;
use strandline_node::inspect::{Inspect, PartitionOffsets};
use strandline_record::Offset;
use strandline_storage::disk::sim::{SimFault, SimOp};
use strandline_storage::disk::{DiskCondition, PendingOperation};
use strandline_testbed::{block_on, elapsed, net, run_for};
use strandline_wire::peer::{ReplicaFetch, ReplicaFetchPartition};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

const SECOND: Duration = Duration::from_secs(1);
const LAG_MAX: Duration = Duration::from_secs(8);
const ALL: i16 = -1;
const LEADER: i16 = 1;

/// What followers have sent about partitions, with the follower's id.
type Fetches = Arc<Mutex<Vec<(u64, ReplicaFetchPartition)>>>;

/// Three nodes with one partition, which node 1 leads.
struct ThreeNodes {
    views: Vec<Arc<OnceLock<Inspect>>>,
    nodes: Vec<Node>,
    wire: Wire,
    fetches: Fetches,
}

/// Forwards a connection to a peer listener, and notes the requests of a replication stream.
async fn relay(near: DuplexStream, to: String, fetches: Fetches) -> io::Result<()> {
    let (mut requests, mut responses) = tokio::io::split(near);
    let (mut from_node, mut to_node) = tokio::io::split(net::connect(&to)?);
    let forward = async {
        let mut preface = [0; 8];
        requests.read_exact(&mut preface).await?;
        to_node.write_all(&preface).await?;
        if !preface.starts_with(b"SLREPL") {
            return tokio::io::copy(&mut requests, &mut to_node).await;
        }
        loop {
            let lengths = requests.read_u64().await?;
            let mut head = vec![0; (lengths >> 32) as usize];
            requests.read_exact(&mut head).await?;
            let fetch = ReplicaFetch::decode(&head[..]).unwrap();
            fetches.lock().extend(fetch.partitions.into_iter().map(|partition| (fetch.broker_id, partition)));
            to_node.write_all(&[&lengths.to_be_bytes()[..], &head].concat()).await?;
        }
    };
    tokio::select! {
        biased;
        ended = forward => ended.map(drop),
        ended = tokio::io::copy(&mut from_node, &mut responses) => ended.map(drop),
    }
}

impl ThreeNodes {
    /// Returns when the partition has one record, and rests on all nodes.
    fn start(configs: &[(&str, &str)]) -> ThreeNodes {
        let mut nodes = cluster(3, 31);
        let fetches = Fetches::default();
        let hidden = HostPort::new("127.2.0.1".to_owned(), 7071);
        let public = std::mem::replace(&mut nodes[0].config.listen_peer, hidden.clone());
        let mut listener = net::listen(&public.to_string()).unwrap();
        let noted = fetches.clone();
        nodes[0].config.advertise_peer = Some(public);
        strandline_testbed::spawn(async move {
            loop {
                strandline_testbed::spawn(relay(listener.accept().await, hidden.to_string(), noted.clone()));
            }
        });
        for node in &mut nodes {
            // Only the leader may give up a follower.
            node.config.broker_session_timeout = 60 * SECOND;
            node.config.replica_lag_time_max = LAG_MAX;
        }
        let views = nodes.iter_mut().map(Node::start_observed).collect();
        let wire = block_on(async {
            client(&nodes[0], 3).await;
            let mut wire = Wire::introduced(&nodes[0]).await;
            let mut request = create_topic("t", -1, -1, configs);
            let replicas =
                CreatableReplicaAssignment::default().with_broker_ids([1, 2, 3].map(BrokerId).into());
            request.topics[0].assignments = vec![replicas];
            assert_eq!(wire.ask(7, &request).await.topics[0].error_code, 0);
            assert_eq!(
                wire.produce_until_taken(9, &produce("t", 0, ALL, batch(&["first"]))).await.error_code,
                0
            );
            wire
        });
        let three_nodes = ThreeNodes { views, nodes, wire, fetches };
        three_nodes.expect_rest();
        three_nodes.fetches.lock().clear();
        three_nodes
    }

    fn view(&self, id: usize) -> &Inspect {
        self.views[id - 1].get().expect("the node has started")
    }

    fn offsets(&self, id: usize) -> PartitionOffsets {
        self.view(id).partitions().remove(0)
    }

    fn expect_rest(&self) {
        run_for(SECOND);
        assert_eq!([1, 2, 3].map(|id| self.view(id).active_partitions()), [0; 3]);
    }

    /// Writes one record and returns the error code.
    fn write(&mut self, acks: i16, timeout: Duration) -> i16 {
        let request = produce("t", 0, acks, batch(&["value"])).with_timeout_ms(timeout.as_millis() as i32);
        produced(&block_on(self.wire.ask(9, &request))).expect("an answer for the partition").error_code
    }

    /// Returns the time until the leader has this many replicas in sync.
    fn time_until_in_sync(&self, count: usize) -> Duration {
        let began = elapsed();
        while self.offsets(1).maximal_isr.len() != count {
            assert!(elapsed() - began < 30 * SECOND, "{:?}", self.offsets(1));
            run_for(Duration::from_millis(10));
        }
        elapsed() - began
    }
}

fn expect_high_watermark_everywhere(flush: &str) {
    let mut three_nodes = ThreeNodes::start(&[("flush", flush)]);
    assert_eq!(three_nodes.write(ALL, SECOND), 0);
    three_nodes.expect_rest();
    assert_eq!([1, 2, 3].map(|id| three_nodes.offsets(id).high_watermark), [Offset(2); 3]);
    let flushed = three_nodes.fetches.lock().iter().filter(|(_, fetch)| fetch.flushed_end == 2).count();
    assert_eq!(flushed, 2, "compaction waits for the flushed ends of both followers");
}

#[test]
fn followers_learn_the_high_watermark_before_the_partition_rests() {
    expect_high_watermark_everywhere("ack");
}

#[test]
fn followers_of_a_log_without_flush_notifications_acknowledge_before_it_rests() {
    expect_high_watermark_everywhere("os");
}

#[test]
fn a_high_watermark_that_moves_after_a_long_rest_is_saved() {
    let mut three_nodes = ThreeNodes::start(&[]);
    run_for(20 * SECOND);
    assert_eq!(three_nodes.write(ALL, SECOND), 0);
    run_for(7 * SECOND);
    for node in &three_nodes.nodes {
        let file = node.disk.read_durable(Path::new("/data/high-watermarks")).unwrap();
        assert_eq!(file[40..48], 2i64.to_le_bytes(), "the offset of the first entry");
    }
}

#[test]
fn a_follower_that_hangs_leaves_the_isr_in_time_although_no_request_waits() {
    let mut three_nodes = ThreeNodes::start(&[]);
    three_nodes.nodes[2].hang(2 * LAG_MAX);
    assert_eq!(three_nodes.write(LEADER, SECOND), 0);
    let took = three_nodes.time_until_in_sync(2);
    assert!(LAG_MAX - SECOND < took && took < LAG_MAX + SECOND, "{took:?}");
    three_nodes.time_until_in_sync(3);
    three_nodes.expect_rest();
}

#[test]
fn a_request_ends_at_its_deadline_although_all_members_are_caught_up() {
    let mut three_nodes = ThreeNodes::start(&[("min.insync.replicas", "3")]);
    three_nodes.nodes[2].hang(3 * LAG_MAX);
    let began = elapsed();
    let timeout = LAG_MAX + 3 * SECOND;
    assert_eq!(three_nodes.write(ALL, timeout), ResponseError::RequestTimedOut.code());
    assert!(elapsed() - began < timeout + SECOND);
    assert_eq!(three_nodes.offsets(1).maximal_isr.len(), 2);
}

#[test]
fn a_resting_follower_reports_a_stalled_disk_and_returns_after_it() {
    let three_nodes = ThreeNodes::start(&[]);
    let path = Path::new("/data/journal").into();
    let lasted = 5 * SECOND;
    let longest = Some(PendingOperation { operation: "fdatasync", path, weight: lasted, lasted });
    three_nodes.nodes[2].disk.set_condition(Some(DiskCondition { longest, read_failure: None }));
    assert!(three_nodes.time_until_in_sync(2) < 2 * SECOND);
    three_nodes.nodes[2].disk.set_condition(None);
    three_nodes.time_until_in_sync(3);
    three_nodes.expect_rest();
}

#[test]
fn a_follower_of_a_quiet_partition_sends_one_message_for_each_record() {
    const RECORDS: usize = 50;
    let mut three_nodes = ThreeNodes::start(&[]);
    for _ in 0..RECORDS {
        assert_eq!(three_nodes.write(ALL, SECOND), 0);
        run_for(Duration::from_millis(37));
    }
    // A tick may come between an append and its flush.
    let messages = three_nodes.fetches.lock().len();
    assert!((2 * RECORDS..=2 * RECORDS + RECORDS / 5).contains(&messages), "{messages}");
}

#[test]
fn a_follower_whose_flush_does_not_end_asks_for_more_and_acknowledges_nothing() {
    let mut three_nodes = ThreeNodes::start(&[]);
    three_nodes.nodes[2].disk.inject(SimFault::enospc(SimOp::Write).on(".journal").always());
    assert_eq!(three_nodes.write(LEADER, SECOND), 0);
    run_for(Duration::from_millis(150));
    let sent = three_nodes.fetches.lock().clone();
    let of_third = sent.iter().filter(|(id, _)| *id == 3).map(|(_, it)| (it.next_offset, it.flushed_end));
    assert_eq!(of_third.collect::<Vec<_>>(), [(2, 1)]);
    assert_eq!(three_nodes.offsets(1).high_watermark, Offset(1));
    three_nodes.nodes[2].disk.clear_faults();
    three_nodes.expect_rest();
    assert_eq!(three_nodes.offsets(1).high_watermark, Offset(2));
}
