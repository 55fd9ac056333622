//! Transactions at the leader of a partition: the batches that it takes, and its markers after failures.
#![allow(clippy::disallowed_methods, reason = "tests use sockets and wait")]

use crate::common::wire::{Wire, built};
use crate::common::{Node, client, cluster, on_one_node, runtime};
use kafka_protocol::error::ResponseError::{self, *};
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use kafka_protocol::messages::*;
use std::time::{Duration, Instant};
use strandline_kafka::requests::{create_topic, fetch, produce, produced, text, topic_name};
use strandline_record::TransactionOutcome::{self, Aborted, Committed};
use strandline_record::{BatchBuilder, BatchIter, Compression, Marker, ProducerEpoch, ProducerStamp};
use strandline_storage::disk::sim::{SimFault, SimOp};

const DEADLINE: Duration = Duration::from_secs(60);
/// Versions of Produce in the two flows.
const EXPLICIT: i16 = 9;
const IMPLICIT: i16 = 12;
/// A batch of records in a list of a log's batches.
const DATA: Option<TransactionOutcome> = None;

/// A transactional producer of partition 0 of topic `t`.
#[derive(Clone)]
struct Producer {
    name: TransactionalId,
    id: ProducerId,
    epoch: i16,
}

impl Producer {
    async fn new(wire: &mut Wire, name: &str, timeout_ms: i32) -> Producer {
        let name = TransactionalId(text(name));
        let request = InitProducerIdRequest::default().with_transactional_id(Some(name.clone()));
        let init = wire.ask(4, &request.with_transaction_timeout_ms(timeout_ms)).await;
        assert_eq!(init.error_code, 0);
        Producer { name, id: init.producer_id, epoch: init.producer_epoch }
    }

    fn request(&self, base_sequence: i32) -> ProduceRequest {
        let (id, epoch) = (strandline_record::ProducerId(self.id.0), ProducerEpoch(self.epoch));
        let mut builder = BatchBuilder::default();
        builder.set_producer(Some(ProducerStamp { id, epoch, base_sequence }));
        builder.set_transactional(true).append(1_000, None, Some(b"value"), &[]);
        produce("t", 0, -1, builder.build()).with_transactional_id(Some(self.name.clone()))
    }

    async fn add_partition(&self, wire: &mut Wire) {
        let topic = AddPartitionsToTxnTopic::default().with_name(topic_name("t")).with_partitions(vec![0]);
        let add = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.name.clone())
            .with_v3_and_below_producer_id(self.id)
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let added = wire.ask(3, &add).await;
        assert_eq!(added.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code, 0);
    }

    /// Ends the transaction in the flow of this version of Produce. Repeats the request while Raft has no leader.
    async fn end(&mut self, wire: &mut Wire, flow: i16, outcome: TransactionOutcome) {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.name.clone())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_committed(outcome == Committed);
        let until = Instant::now() + DEADLINE;
        loop {
            let ended = wire.ask(if flow == IMPLICIT { 5 } else { 3 }, &request).await;
            let Some(error) = ResponseError::try_from_code(ended.error_code) else {
                self.epoch = if flow == IMPLICIT { ended.producer_epoch } else { self.epoch };
                return;
            };
            assert!(error.is_retriable() && Instant::now() < until, "{error:?}");
        }
    }
}

/// Returns the base offset.
async fn send(wire: &mut Wire, version: i16, request: &ProduceRequest) -> Result<i64, ResponseError> {
    let answer = wire.produce_until_taken(version, request).await;
    ResponseError::try_from_code(answer.error_code).map_or(Ok(answer.base_offset), Err)
}

/// Waits until the leader's log has exactly these batches and markers, all below the stable end.
async fn expect_log(wire: &mut Wire, expected: &[Option<TransactionOutcome>]) {
    let until = Instant::now() + DEADLINE;
    loop {
        let mut response = wire.ask(11, &fetch("t", 0, 0).with_isolation_level(1)).await;
        let read = response.responses.remove(0).partitions.remove(0);
        let batches = BatchIter::new(read.records.as_deref().unwrap_or_default());
        let log: Vec<_> = batches.map(|batch| Some(Marker::from_batch(batch.unwrap().1)?.outcome)).collect();
        if log == expected && read.high_watermark == expected.len() as i64 {
            return;
        }
        assert!(Instant::now() < until, "{log:?} up to {}, error {}", read.high_watermark, read.error_code);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Creates topic `t` on the first `replicas` of these nodes, and returns a connection to its leader, the first one.
async fn with_topic(nodes: &[Node], replicas: i32, configs: &[(&str, &str)]) -> Wire {
    client(&nodes[0], nodes.len()).await;
    let mut wire = Wire::introduced(&nodes[0]).await;
    let mut request = create_topic("t", -1, -1, configs);
    let replicas =
        CreatableReplicaAssignment::default().with_broker_ids((1..=replicas).map(BrokerId).collect());
    request.topics[0].assignments = vec![replicas];
    assert_eq!(wire.ask(7, &request).await.topics[0].error_code, 0);
    expect_log(&mut wire, &[]).await;
    wire
}

async fn alone(node: &Node, configs: &[(&str, &str)]) -> Wire {
    with_topic(std::slice::from_ref(node), 1, configs).await
}

fn three_nodes(seed: u64) -> Vec<Node> {
    let mut nodes = cluster(3, seed);
    nodes.iter_mut().for_each(Node::start);
    nodes
}

#[test]
fn an_older_clients_batch_needs_its_own_open_transaction() {
    on_one_node(async |node| {
        let wire = &mut alone(node, &[]).await;
        let mut producer = Producer::new(wire, "a", 60_000).await;
        let other = Producer::new(wire, "b", 60_000).await;
        let first = producer.request(0);
        assert_eq!(send(wire, EXPLICIT, &first).await, Err(InvalidTxnState), "the partition was not added");
        producer.add_partition(wire).await;
        for (name, error) in [(None, InvalidTxnState), (Some(other.name), InvalidProducerIdMapping)] {
            assert_eq!(send(wire, EXPLICIT, &first.clone().with_transactional_id(name)).await, Err(error));
        }
        assert_eq!(send(wire, EXPLICIT, &first).await, Ok(0));
        let plain = built(Compression::None, Some((producer.id.0, producer.epoch, 1)), &["plain"]);
        assert_eq!(send(wire, EXPLICIT, &produce("t", 0, -1, plain)).await, Err(InvalidTxnState));

        producer.end(wire, EXPLICIT, Committed).await;
        assert_eq!(send(wire, EXPLICIT, &first).await, Ok(0), "a retry gets the answer of its first copy");
        assert_eq!(send(wire, EXPLICIT, &producer.request(1)).await, Err(InvalidTxnState));

        producer.add_partition(wire).await;
        assert_eq!(send(wire, EXPLICIT, &producer.request(1)).await, Ok(2));
        Producer::new(wire, "a", 60_000).await;
        assert_eq!(send(wire, EXPLICIT, &producer.request(2)).await, Err(InvalidProducerEpoch));
        expect_log(wire, &[DATA, Some(Committed), DATA, Some(Aborted)]).await;
    });
}

#[test]
fn batches_that_add_their_partition_stay_in_order_and_a_late_one_opens_nothing() {
    let nodes = three_nodes(381);
    runtime().block_on(async {
        let wire = &mut with_topic(&nodes, 3, &[]).await;
        let coordinator = &mut Wire::introduced(&nodes[1]).await;
        let mut producer = Producer::new(coordinator, "a", 60_000).await;
        assert_eq!(send(wire, IMPLICIT, &producer.request(1)).await, Err(OutOfOrderSequenceNumber));
        let (late, mut log) = (producer.request(3), Vec::new());
        for outcome in [Committed, Aborted].repeat(10) {
            for sequence in 0..3 {
                wire.send(IMPLICIT, &producer.request(sequence)).await;
            }
            for _ in 0..3 {
                let (_, response) = wire.receive::<ProduceRequest>(IMPLICIT).await;
                let answer = produced(&response).unwrap();
                assert_eq!((answer.error_code, answer.base_offset), (0, log.len() as i64));
                log.push(DATA);
            }
            producer.end(coordinator, IMPLICIT, outcome).await;
            log.push(Some(outcome));
        }
        assert_eq!(send(wire, IMPLICIT, &late).await, Err(InvalidProducerEpoch));
        expect_log(wire, &log).await;
    });
}

#[test]
fn a_topic_with_idempotency_keys_joins_no_transaction() {
    on_one_node(async |node| {
        let wire = &mut alone(node, &[("dedup.key", "key")]).await;
        let mut producer = Producer::new(wire, "a", 60_000).await;
        assert_eq!(send(wire, IMPLICIT, &producer.request(0)).await, Err(PolicyViolation));
        producer.end(wire, IMPLICIT, Aborted).await;
        Producer::new(wire, "a", 60_000).await;
        expect_log(wire, &[]).await;
    });
}

#[test]
fn a_transaction_is_aborted_after_its_timeout_and_its_idle_id_expires() {
    let mut nodes = cluster(1, 382);
    nodes[0].config.transactional_id_expiration = Duration::from_secs(1);
    nodes[0].start();
    runtime().block_on(async {
        let wire = &mut alone(&nodes[0], &[]).await;
        let producer = Producer::new(wire, "a", 3_000).await;
        let began = Instant::now();
        assert_eq!(send(wire, IMPLICIT, &producer.request(0)).await, Ok(0));
        expect_log(wire, &[DATA, Some(Aborted)]).await;
        assert!(began.elapsed() >= Duration::from_secs(3));
        loop {
            match send(wire, IMPLICIT, &producer.request(1)).await {
                Err(InvalidProducerIdMapping) => break,
                refused => assert_eq!(refused, Err(InvalidProducerEpoch)),
            }
            assert!(began.elapsed() < DEADLINE, "the id has not expired");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
}

#[test]
fn a_marker_that_found_no_room_is_written_later() {
    on_one_node(async |node| {
        let wire = &mut alone(node, &[]).await;
        let mut producer = Producer::new(wire, "a", 60_000).await;
        assert_eq!(send(wire, IMPLICIT, &producer.request(0)).await, Ok(0));
        let fault = SimFault::enospc(SimOp::Write).on("logs/").always();
        let (hits, until) = (fault.hits(), Instant::now() + DEADLINE);
        node.disk.inject(fault);
        producer.end(wire, IMPLICIT, Committed).await;
        while hits.count() < 2 {
            assert!(Instant::now() < until, "the marker was not tried twice");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        node.disk.clear_faults();
        expect_log(wire, &[DATA, Some(Committed)]).await;
    });
}

#[test]
fn the_next_leader_writes_and_confirms_the_marker() {
    let (mut nodes, runtime) = (three_nodes(383), runtime());
    let mut producer = runtime.block_on(async {
        let wire = &mut with_topic(&nodes, 2, &[("min.insync.replicas", "1")]).await;
        let producer = Producer::new(wire, "a", 60_000).await;
        assert_eq!(send(wire, IMPLICIT, &producer.request(0)).await, Ok(0));
        producer
    });
    nodes[0].kill();
    runtime.block_on(async {
        let wire = &mut Wire::introduced(&nodes[1]).await;
        producer.end(wire, IMPLICIT, Committed).await;
        expect_log(wire, &[DATA, Some(Committed)]).await;
        // This waits for the confirmation.
        Producer::new(wire, "a", 60_000).await;
    });
}

#[test]
fn the_sweep_restores_a_commit_that_an_unclean_election_has_lost() {
    let (mut nodes, runtime) = (three_nodes(384), runtime());
    let configs = [("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")];
    let wire = &mut runtime.block_on(with_topic(&nodes, 2, &configs));
    let mut producer = runtime.block_on(Producer::new(wire, "a", 60_000));
    assert_eq!(runtime.block_on(send(wire, IMPLICIT, &producer.request(0))), Ok(0));
    nodes[1].stop();
    runtime.block_on(async {
        producer.end(wire, IMPLICIT, Committed).await;
        expect_log(wire, &[DATA, Some(Committed)]).await;
        // After the confirmation, the metadata asks no leader for the marker.
        Producer::new(wire, "a", 60_000).await;
    });
    nodes[0].kill();
    nodes[1].start();
    runtime.block_on(async {
        expect_log(&mut Wire::introduced(&nodes[1]).await, &[DATA, Some(Committed)]).await
    });
}
