//! A transactional Kafka producer whose requests a test sends one by one, and a reader of committed records. Both use
//! topic `t` and group `g`.

use super::Node;
use super::wire::Wire;
use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::*;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_kafka::requests::{fetch, produce, text, topic_name};
use strandline_metadata::transactions::TransactionFlow;
use strandline_record::{BatchBuilder, BatchIter, DecodeLimits, ProducerEpoch, ProducerStamp, decode_batch};
use tokio::time::Instant;

/// The timestamp of the transactional records. Those of [`super::wire::batch`] are older.
pub const TIMESTAMP_MS: i64 = 5_000;
pub const FLOWS: [TransactionFlow; 2] = [TransactionFlow::Explicit, TransactionFlow::Implicit];

pub fn init_request(name: &str) -> InitProducerIdRequest {
    InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(text(name))))
        .with_transaction_timeout_ms(300_000)
}

/// Methods that return an `i16` return the error code.
pub struct Transactional {
    pub wire: Wire,
    pub name: TransactionalId,
    pub id: ProducerId,
    pub epoch: i16,
    pub flow: TransactionFlow,
    sequences: BTreeMap<i32, i32>,
}

impl Transactional {
    pub async fn new(node: &Node, name: &str, flow: TransactionFlow) -> Self {
        Self::on(Wire::introduced(node).await, &init_request(name), flow).await
    }

    pub async fn on(mut wire: Wire, request: &InitProducerIdRequest, flow: TransactionFlow) -> Self {
        let mut init = wire.ask(4, request).await;
        // The node had not heard of the id's last producer yet.
        if init.error_code == ResponseError::NotCoordinator.code() {
            init = wire.ask(4, request).await;
        }
        assert_eq!(init.error_code, 0);
        let name = request.transactional_id.clone().unwrap();
        Transactional {
            wire,
            name,
            id: init.producer_id,
            epoch: init.producer_epoch,
            flow,
            sequences: BTreeMap::new(),
        }
    }

    fn version(&self, explicit: i16, implicit: i16) -> i16 {
        if self.flow == TransactionFlow::Explicit { explicit } else { implicit }
    }

    pub fn add_request(&self, topics: &[(&str, i32)]) -> AddPartitionsToTxnRequest {
        let topics = topics.iter().map(|(name, partition)| {
            AddPartitionsToTxnTopic::default().with_name(topic_name(name)).with_partitions(vec![*partition])
        });
        AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.name.clone())
            .with_v3_and_below_producer_id(self.id)
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(topics.collect())
    }

    pub async fn add(&mut self, version: i16, topics: &[(&str, i32)]) -> Vec<i16> {
        let added = self.wire.ask(version, &self.add_request(topics)).await.results_by_topic_v3_and_below;
        added.iter().map(|topic| topic.results_by_partition[0].partition_error_code).collect()
    }

    /// A request with the next batch of a partition.
    pub fn produce_request(&self, partition: i32, value: &str) -> ProduceRequest {
        self.produce_request_at(partition, self.sequences.get(&partition).copied().unwrap_or(0), value)
    }

    /// A request with a batch of any sequence.
    pub fn produce_request_at(&self, partition: i32, base_sequence: i32, value: &str) -> ProduceRequest {
        let id = strandline_record::ProducerId(self.id.0);
        let epoch = ProducerEpoch(self.epoch);
        let mut builder = BatchBuilder::default();
        builder.set_producer(Some(ProducerStamp { id, epoch, base_sequence }));
        builder.set_transactional(true).append(TIMESTAMP_MS, None, Some(value.as_bytes()), &[]);
        produce("t", partition, -1, builder.build()).with_transactional_id(Some(self.name.clone()))
    }

    /// Writes one record in the open transaction, or in a new one. The partition's leader is the producer's node.
    pub async fn write(&mut self, partition: i32, value: &str) {
        self.write_at(None, partition, value).await;
    }

    /// Like [`Transactional::write`], for a leader with a connection of its own.
    pub async fn write_at(&mut self, leader: Option<&mut Wire>, partition: i32, value: &str) {
        if self.flow == TransactionFlow::Explicit {
            assert_eq!(self.add(3, &[("t", partition)]).await, [0]);
        }
        let version = self.version(9, 12);
        let request = self.produce_request(partition, value);
        let produced = leader.unwrap_or(&mut self.wire).produce_until_taken(version, &request).await;
        assert_eq!(produced.error_code, 0, "{produced:?}");
        *self.sequences.entry(partition).or_default() += 1;
    }

    pub async fn add_group(&mut self, version: i16) -> i16 {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.name.clone())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_group_id(GroupId(text("g")));
        self.wire.ask(version, &request).await.error_code
    }

    /// A request that commits an offset of partition 0, without a member.
    pub fn offset_request(&self, offset: i64) -> TxnOffsetCommitRequest {
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name("t"))
            .with_partitions(vec![partition]);
        TxnOffsetCommitRequest::default()
            .with_transactional_id(self.name.clone())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_group_id(GroupId(text("g")))
            .with_topics(vec![topic])
    }

    /// Adds offsets to the open transaction, or to a new one. The group's coordinator is the producer's node.
    pub async fn commit_offsets(&mut self, request: &TxnOffsetCommitRequest) -> i16 {
        if self.flow == TransactionFlow::Explicit {
            assert_eq!(self.add_group(3).await, 0);
        }
        self.wire.ask(self.version(3, 5), request).await.topics[0].partitions[0].error_code
    }

    pub fn end_request(&self, committed: bool) -> EndTxnRequest {
        EndTxnRequest::default()
            .with_transactional_id(self.name.clone())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_committed(committed)
    }

    pub async fn try_end(&mut self, committed: bool) -> i16 {
        let ended = self.wire.ask(self.version(3, 5), &self.end_request(committed)).await;
        if ended.error_code == 0 && self.flow == TransactionFlow::Implicit {
            (self.id, self.epoch) = (ended.producer_id, ended.producer_epoch);
            self.sequences.clear();
        }
        ended.error_code
    }

    pub async fn end(&mut self, committed: bool) {
        assert_eq!(self.try_end(committed).await, 0);
    }
}

/// Returns the committed values of a partition, once its stable end is `end`.
pub async fn committed_values(wire: &mut Wire, partition: i32, end: i64) -> Vec<String> {
    let until = Instant::now() + Duration::from_secs(30);
    let read = loop {
        let mut response = wire.ask(11, &fetch("t", partition, 0).with_isolation_level(1)).await;
        let read = response.responses.remove(0).partitions.remove(0);
        if (read.error_code, read.last_stable_offset) == (0, end) {
            break read;
        }
        assert!(Instant::now() < until, "the stable end is not {end}: {read:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    let mut aborted = read.aborted_transactions.unwrap_or_default();
    let mut values = Vec::new();
    for batch in BatchIter::new(read.records.as_deref().unwrap_or_default()) {
        let (header, bytes) = batch.unwrap();
        let producer = header.producer().map(|stamp| stamp.id.0);
        let has_begun = |it: &fetch_response::AbortedTransaction| {
            Some(it.producer_id.0) == producer && it.first_offset <= header.base_offset().get()
        };
        if header.is_control() {
            aborted.retain(|it| !has_begun(it));
        } else if !aborted.iter().any(has_begun) {
            let decoded =
                decode_batch(Bytes::copy_from_slice(bytes), DecodeLimits { max_decompressed_bytes: 1 << 20 })
                    .unwrap();
            values.extend(
                decoded
                    .iter()
                    .map(|record| String::from_utf8_lossy(&record.unwrap().value.unwrap()).into_owned()),
            );
        }
    }
    values
}
