//! Transactions at the leader of a partition: the batches that it takes, and its markers after failures.

use crate::common::transactional::{Transactional, init_request};
use crate::common::wire::{Wire, built};
use crate::common::{Node, client, cluster, on_one_node, steady_cluster};
use kafka_protocol::error::ResponseError::{self, *};
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use kafka_protocol::messages::*;
use std::time::Duration;
use strandline_kafka::requests::{create_topic, fetch, metadata_of, produce, produced, topic_name};
use strandline_metadata::transactions::TransactionFlow::{Explicit, Implicit};
use strandline_record::TransactionOutcome::{self, Aborted, Committed};
use strandline_record::{BatchBuilder, BatchIter, Compression, Marker, ProducerEpoch, ProducerStamp};
use strandline_storage::disk::sim::{SimFault, SimOp};
use strandline_testbed::block_on;
use strandline_wire::v1;
use tokio::time::Instant;

const DEADLINE: Duration = Duration::from_secs(60);
/// Versions of Produce in the two flows.
const EXPLICIT: i16 = 9;
const IMPLICIT: i16 = 12;
/// A batch of records in a list of a log's batches.
const DATA: Option<TransactionOutcome> = None;

fn request(producer: &Transactional, sequence: i32) -> ProduceRequest {
    producer.produce_request_at(0, sequence, "value")
}

/// Returns the base offset.
async fn send(wire: &mut Wire, version: i16, request: &ProduceRequest) -> Result<i64, ResponseError> {
    let response = wire.produce_until_taken(version, request).await;
    ResponseError::try_from_code(response.error_code).map_or(Ok(response.base_offset), Err)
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

/// Commits, also while Raft elects a leader.
async fn commit(producer: &mut Transactional) {
    let until = Instant::now() + DEADLINE;
    while let Some(error) = ResponseError::try_from_code(producer.try_end(true).await) {
        assert!(error.is_retriable() && Instant::now() < until, "{error:?}");
    }
}

/// Waits until the markers of id `a` are confirmed, as its next producer does.
async fn await_confirmations(node: &Node) {
    Transactional::new(node, "a", Implicit).await;
}

fn three_nodes(seed: u64) -> Vec<Node> {
    let mut nodes = steady_cluster(3, seed);
    nodes.iter_mut().for_each(Node::start);
    nodes
}

#[test]
fn an_older_clients_batch_needs_its_own_open_transaction() {
    on_one_node(async |node| {
        let wire = &mut alone(node, &[]).await;
        let mut producer = Transactional::new(node, "a", Explicit).await;
        let other = Transactional::new(node, "b", Explicit).await;
        let first = request(&producer, 0);
        assert_eq!(send(wire, EXPLICIT, &first).await, Err(InvalidTxnState), "the partition was not added");
        assert_eq!(producer.add(3, &[("t", 0)]).await, [0]);
        for (name, error) in [(None, InvalidTxnState), (Some(other.name), InvalidProducerIdMapping)] {
            assert_eq!(send(wire, EXPLICIT, &first.clone().with_transactional_id(name)).await, Err(error));
        }
        producer.write(0, "value").await;
        let plain = built(Compression::None, Some((producer.id.0, producer.epoch, 1)), &["plain"]);
        assert_eq!(send(wire, EXPLICIT, &produce("t", 0, -1, plain)).await, Err(InvalidTxnState));

        producer.end(true).await;
        assert_eq!(send(wire, EXPLICIT, &first).await, Ok(0), "a retry gets the answer of its first copy");
        assert_eq!(send(wire, EXPLICIT, &request(&producer, 1)).await, Err(InvalidTxnState));

        producer.write(0, "value").await;
        Transactional::new(node, "a", Explicit).await;
        assert_eq!(send(wire, EXPLICIT, &request(&producer, 2)).await, Err(InvalidProducerEpoch));
        expect_log(wire, &[DATA, Some(Committed), DATA, Some(Aborted)]).await;
    });
}

#[test]
fn batches_that_add_their_partition_stay_in_order_and_a_late_one_opens_nothing() {
    let nodes = three_nodes(381);
    block_on(async {
        let wire = &mut with_topic(&nodes, 3, &[]).await;
        let mut producer = Transactional::new(&nodes[1], "a", Implicit).await;
        assert_eq!(send(wire, IMPLICIT, &request(&producer, 1)).await, Err(OutOfOrderSequenceNumber));
        let late = request(&producer, 3);
        let mut log = Vec::new();
        for outcome in [Committed, Aborted].repeat(10) {
            for sequence in 0..3 {
                wire.send(IMPLICIT, &request(&producer, sequence)).await;
            }
            for offset in log.len()..log.len() + 3 {
                let (_, response) = wire.receive::<ProduceRequest>(IMPLICIT).await;
                let result = produced(&response).unwrap();
                assert_eq!((result.error_code, result.base_offset), (0, offset as i64));
            }
            log.extend([DATA; 3]);
            producer.end(outcome == Committed).await;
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
        let mut producer = Transactional::new(node, "a", Implicit).await;
        assert_eq!(send(wire, IMPLICIT, &request(&producer, 0)).await, Err(PolicyViolation));
        producer.end(false).await;
        await_confirmations(node).await;
        expect_log(wire, &[]).await;
    });
}

#[test]
fn a_transaction_is_aborted_after_its_timeout_and_its_idle_id_expires() {
    let mut nodes = cluster(1, 382);
    nodes[0].config.transactional_id_expiration = Duration::from_secs(2);
    nodes[0].start();
    block_on(async {
        let wire = &mut alone(&nodes[0], &[]).await;
        let init = init_request("a").with_transaction_timeout_ms(4_000);
        let mut producer = Transactional::on(Wire::introduced(&nodes[0]).await, &init, Implicit).await;
        let began = Instant::now();
        producer.write(0, "value").await;
        expect_log(wire, &[DATA, Some(Aborted)]).await;
        assert!(began.elapsed() >= Duration::from_secs(4));
        loop {
            match send(wire, IMPLICIT, &request(&producer, 1)).await {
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
        let mut producer = Transactional::new(node, "a", Implicit).await;
        producer.write(0, "value").await;
        let fault = SimFault::enospc(SimOp::Write).on("logs/").always();
        let hits = fault.hits();
        let until = Instant::now() + DEADLINE;
        node.disk.inject(fault);
        producer.end(true).await;
        while hits.count() < 2 {
            assert!(Instant::now() < until, "the marker was not tried twice");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        node.disk.clear_faults();
        expect_log(wire, &[DATA, Some(Committed)]).await;
    });
}

#[test]
fn a_transactional_batch_over_grpc_waits_for_all_replicas_whatever_its_request_says() {
    let mut nodes = three_nodes(385);
    let wire = &mut block_on(with_topic(&nodes, 2, &[("min.insync.replicas", "2")]));
    let mut producer = block_on(Transactional::new(&nodes[0], "a", Implicit));
    block_on(producer.write(0, "value"));
    let mut grpc = block_on(client(&nodes[0], 3));
    nodes[1].kill();
    block_on(async {
        let topic_id = wire.ask(12, &metadata_of("t")).await.topics[0].topic_id.as_bytes().to_vec().into();
        let batches = request(&producer, 1).topic_data[0].partition_data[0].records.clone().unwrap();
        let request = v1::ProduceRequest {
            acks: v1::Acks::Leader as i32,
            timeout_ms: 500,
            partitions: vec![v1::ProducePartition { topic_id, partition: 0, leader_epoch: -1, batches }],
            transactional_id: "a".to_owned(),
            ..Default::default()
        };
        let mut responses = grpc.produce(tokio_stream::once(request)).await.unwrap().into_inner();
        let response = responses.message().await.unwrap().unwrap();
        assert!(response.partitions[0].error.is_some(), "only the leader has the batch");
    });
}

#[test]
fn the_next_leader_writes_and_confirms_the_marker() {
    let mut nodes = three_nodes(383);
    let wire = &mut block_on(with_topic(&nodes, 2, &[("min.insync.replicas", "1")]));
    let mut producer = block_on(Transactional::new(&nodes[2], "a", Implicit));
    block_on(producer.write_at(Some(wire), 0, "value"));
    nodes[0].kill();
    block_on(async {
        commit(&mut producer).await;
        expect_log(&mut Wire::introduced(&nodes[1]).await, &[DATA, Some(Committed)]).await;
        await_confirmations(&nodes[1]).await;
    });
}

#[test]
fn the_sweep_restores_a_commit_that_an_unclean_election_has_lost() {
    let mut nodes = three_nodes(384);
    let configs = [("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")];
    let wire = &mut block_on(with_topic(&nodes, 2, &configs));
    let mut producer = block_on(Transactional::new(&nodes[0], "a", Implicit));
    block_on(producer.write(0, "value"));
    nodes[1].stop();
    block_on(async {
        commit(&mut producer).await;
        expect_log(wire, &[DATA, Some(Committed)]).await;
        // From here on, the metadata asks no leader for the marker.
        await_confirmations(&nodes[0]).await;
    });
    nodes[0].kill();
    nodes[1].start();
    // A connection that kept asking the node before its election would be closed.
    strandline_testbed::run_for(Duration::from_secs(10));
    block_on(async { expect_log(&mut Wire::introduced(&nodes[1]).await, &[DATA, Some(Committed)]).await });
}

#[test]
fn a_batch_that_lacks_replicas_opens_no_transaction() {
    let mut nodes = steady_cluster(3, 61);
    nodes.iter_mut().for_each(|node| node.start());
    let mut wire = block_on(with_topic(&nodes, 3, &[("min.insync.replicas", "3")]));
    nodes[2].stop();
    block_on(async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        let producer = Transactional::new(&nodes[0], "p", Implicit).await;
        let response = wire.ask(IMPLICIT, &request(&producer, 0)).await;
        assert_eq!(produced(&response).unwrap().error_code, NotEnoughReplicas.code());
        let describe = DescribeTransactionsRequest::default().with_transactional_ids(vec![producer.name]);
        assert_eq!(&*wire.ask(0, &describe).await.transaction_states[0].transaction_state, "Empty");
    });
}

#[test]
fn the_producer_of_an_open_transaction_is_described_among_many() {
    const OTHERS: i64 = 10_000;
    on_one_node(async |node| {
        let mut wire = with_topic(std::slice::from_ref(node), 1, &[("flush", "os")]).await;
        Transactional::new(node, "p", Implicit).await.write(0, "open").await;
        for first in (0..OTHERS).step_by(20) {
            for id in (first..first + 20).map(|n| strandline_record::ProducerId(1_000_000 + n)) {
                let mut builder = BatchBuilder::default();
                builder.set_producer(Some(ProducerStamp { id, epoch: ProducerEpoch(0), base_sequence: 0 }));
                builder.append(0, None, None, &[]);
                wire.send(EXPLICIT, &produce("t", 0, -1, builder.build())).await;
            }
            for _ in 0..20 {
                assert_eq!(
                    produced(&wire.receive::<ProduceRequest>(EXPLICIT).await.1).unwrap().error_code,
                    0
                );
            }
        }
        let topic = describe_producers_request::TopicRequest::default()
            .with_name(topic_name("t"))
            .with_partition_indexes(vec![0]);
        let described = wire.ask(0, &DescribeProducersRequest::default().with_topics(vec![topic])).await;
        assert_eq!(described.topics[0].partitions[0].active_producers.len() as i64, OTHERS + 1);
    });
}
