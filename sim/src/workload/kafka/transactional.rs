//! A transactional producer for either version of Kafka's transaction protocol, with one request in flight.
//!
//! | | Before KIP-890 | Version 2 |
//! |---|---|---|
//! | A partition joins the transaction | with AddPartitionsToTxn | with its first batch |
//! | A group joins | with AddOffsetsToTxn | with TxnOffsetCommit |
//! | The epoch rises | on request (KIP-360) | with each EndTxn |
//!
//! An older client's batches and offsets name no transaction, so a late one would count in the next. Like Java's
//! producer, this one therefore asks for a new epoch after such a request got no response.

use super::batch::{ProducerIdentity, SendResult};
use super::cluster::{Cluster, is_retriable};
use super::committed::cluster_of;
use super::encode::{RecordContent, encode_transactional};
use super::offsets::Coordinator;
use crate::history::transactions::{COPIERS, Transaction, TransactionStep};
use crate::history::{Attempt, Outcome, Tp};
use crate::workload::transactions::script::{LateRequest, Script, ScriptResult, TransactionEnd, Write};
use crate::workload::transactions::session_history::{SessionHistory, TransactionHistory};
use crate::workload::transactions::{ClientSettings, ProducerKind};
use kafka_protocol::error::ResponseError::{
    ConcurrentTransactions, InvalidProducerEpoch, InvalidProducerIdMapping, InvalidTxnState, ProducerFenced,
    TransactionAbortable,
};
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, ProduceRequest,
    ProducerId, TransactionalId, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::Request;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use strandline_kafka::requests::{self, produced, text, topic_name};
use strandline_kafka::{Connection, RequestError};
use tokio::time::{Instant, sleep};

/// Deadline of one request. A node waits up to five seconds for markers.
const DEADLINE: Duration = Duration::from_secs(6);
/// Time that a leader may wait for replicas.
const PRODUCE_TIMEOUT_MS: i32 = 4_000;
/// Time after which a request is not repeated any more.
const PATIENCE: Duration = Duration::from_secs(8);
const RETRY: Duration = Duration::from_millis(100);
/// A batch that is less late than this arrives before the producer goes on.
const BEFORE_NEXT_EPOCH: Duration = Duration::from_millis(100);
const NO_IDENTITY: ProducerIdentity = ProducerIdentity { id: -1, epoch: -1 };

/// The versions of the requests that differ between the two versions of the protocol.
#[derive(Clone, Copy, Debug)]
struct Versions {
    init: i16,
    produce: i16,
    offset_commit: i16,
    end: i16,
}

/// The first copy of an EndTxn, with the connection on which it is stuck.
struct LateEnd {
    transaction: Transaction,
    connection: Rc<Connection>,
    request: EndTxnRequest,
}

/// An encoded batch.
struct EncodedBatch {
    tp: Tp,
    attempts: Vec<Attempt>,
    request: ProduceRequest,
}

pub struct TransactionalProducer {
    history: SessionHistory,
    cluster: Rc<Cluster>,
    coordinator: Coordinator,
    group: Coordinator,
    id: TransactionalId,
    timeout: Duration,
    is_older: bool,
    versions: Versions,
    identity: ProducerIdentity,
    sequences: BTreeMap<Tp, i32>,
    /// A batch or offsets of this epoch may still arrive, or a sequence number was left out.
    needs_epoch: bool,
    late_end: Option<LateEnd>,
}

/// Sends a request to a coordinator until it is accepted or refused for good. Also returns whether an earlier copy may
/// have had an effect, or may still have one.
async fn ask<Q: Request>(
    coordinator: &Coordinator,
    version: i16,
    request: &Q,
    code_of: impl Fn(&Q::Response) -> i16,
) -> (Result<Q::Response, Option<i16>>, bool) {
    let until = Instant::now() + PATIENCE;
    let mut is_in_doubt = false;
    while Instant::now() < until {
        match coordinator
            .call(version, request, DEADLINE)
            .await
            .map(|response| (code_of(&response), response))
        {
            Ok((0, response)) => return (Ok(response), is_in_doubt),
            Ok((code, _)) if code == ConcurrentTransactions.code() => {}
            Ok((code, _)) if !is_retriable(code) => return (Err(Some(code)), is_in_doubt),
            Ok((code, _)) => {
                coordinator.has_moved(code);
                is_in_doubt = true;
            }
            Err(RequestError::NotSent(_)) => {}
            Err(_) => is_in_doubt = true,
        }
        sleep(RETRY).await;
    }
    (Err(None), is_in_doubt)
}

fn failure(request: &str, code: Option<i16>) -> String {
    code.map_or_else(|| format!("{request} was given up"), |code| format!("code {code} to {request}"))
}

/// The first error code, or 0.
fn first_error(mut codes: impl Iterator<Item = i16>) -> i16 {
    codes.find(|code| *code != 0).unwrap_or(0)
}

impl EncodedBatch {
    /// Sends the batch once. `None` if it got no response.
    async fn send(&self, history: &SessionHistory, cluster: &Cluster, version: i16) -> Option<SendResult> {
        let Some(connection) = cluster.leader_connection(&self.tp).await else {
            return Some(SendResult::NotAppended);
        };
        let response = connection.call(version, &self.request, DEADLINE).await.ok()?;
        let partition_response = produced(&response)?;
        cluster.learn_leader(
            &self.tp,
            partition_response.current_leader.leader_id.0,
            partition_response.current_leader.leader_epoch,
        );
        let result = SendResult::of(partition_response.error_code, partition_response.base_offset);
        if let SendResult::Appended(Some(base)) = result {
            for (offset, attempt) in (base..).zip(&self.attempts) {
                history.step(TransactionStep::Written { attempt: *attempt, offset });
            }
        }
        Some(result)
    }
}

impl TransactionalProducer {
    /// Takes over a transactional id. `None` if the cluster does not hand it out now.
    pub(crate) async fn start(
        history: &SessionHistory,
        producer_kind: ProducerKind,
        id: &str,
        client_settings: &ClientSettings,
    ) -> Option<Self> {
        let cluster = cluster_of(history, &client_settings.kafka);
        let is_older = producer_kind == ProducerKind::Older;
        let mut producer = TransactionalProducer {
            history: history.clone(),
            coordinator: Coordinator::of_transactions(&cluster, id),
            group: Coordinator::new(&cluster, COPIERS),
            cluster,
            id: TransactionalId(text(id)),
            timeout: client_settings.timeout,
            is_older,
            versions: match is_older {
                true => Versions { init: 4, produce: 9, offset_commit: 3, end: 3 },
                false => Versions { init: 5, produce: 12, offset_commit: 5, end: 5 },
            },
            identity: NO_IDENTITY,
            sequences: BTreeMap::new(),
            needs_epoch: false,
            late_end: None,
        };
        producer.init().await.then_some(producer)
    }

    /// Asks for a new epoch, under the present identity if there is one. Returns whether it got one.
    async fn init(&mut self) -> bool {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(self.id.clone()))
            .with_transaction_timeout_ms(self.timeout.as_millis() as i32)
            .with_producer_id(ProducerId(self.identity.id))
            .with_producer_epoch(self.identity.epoch);
        match ask(&self.coordinator, self.versions.init, &request, |response| response.error_code).await.0 {
            Ok(response) => {
                self.take_identity(response.producer_id, response.producer_epoch);
                true
            }
            Err(code) => {
                self.history.note(failure("InitProducerId", code));
                false
            }
        }
    }

    fn take_identity(&mut self, id: ProducerId, epoch: i16) {
        (self.identity, self.needs_epoch) = (ProducerIdentity { id: id.0, epoch }, false);
        self.sequences.clear();
    }

    /// Carries out a script. It aborts the transaction if a request fails.
    pub(crate) async fn run(
        &mut self,
        script: &Script,
        before_end: impl Future<Output = ()>,
    ) -> ScriptResult {
        let history = self.history.clone();
        let steps = history.begin();
        let transaction = steps.transaction;
        let filled = self.fill(&steps, script).await;
        let is_whole = matches!(filled, Ok(None));
        let held_back = filled.inspect_err(|why| history.note(why)).ok().flatten();
        self.needs_epoch |= !is_whole;
        before_end.await;
        if script.ending == TransactionEnd::Abandon {
            steps.abandon();
            return ScriptResult::Closed;
        }
        let commit = is_whole && script.ending == TransactionEnd::Commit;
        let is_late = script.late == Some(LateRequest::End);
        let has_ended =
            steps.end(commit, self.end(transaction, commit, is_late)).await == Outcome::Acknowledged(());
        if let (Some(batch), Some(LateRequest::Batch(delay))) = (held_back, script.late) {
            let cluster = self.cluster.clone();
            let version = self.versions.produce;
            let sending = tokio::task::spawn_local(async move {
                sleep(delay).await;
                history.step(TransactionStep::Late { transaction });
                batch.send(&history, &cluster, version).await;
            });
            if delay < BEFORE_NEXT_EPOCH {
                sending.await.expect("it neither panics nor is aborted");
            }
        }
        if (!has_ended || self.needs_epoch) && !self.init().await {
            return ScriptResult::Closed;
        }
        if has_ended && commit { ScriptResult::Committed } else { ScriptResult::NotCommitted }
    }

    /// Sends the records and offsets of a script. Returns the batch that the script holds back, if any.
    async fn fill(
        &mut self,
        steps: &TransactionHistory<'_>,
        script: &Script,
    ) -> Result<Option<EncodedBatch>, String> {
        let mut added = BTreeSet::new();
        for (number, write) in script.writes.iter().enumerate() {
            if self.is_older && added.insert(&write.tp) {
                self.add_partition(&write.tp).await?;
            }
            let batch = self.prepare(steps, write);
            if number + 1 == script.writes.len() && matches!(script.late, Some(LateRequest::Batch(_))) {
                return Ok(Some(batch));
            }
            self.produce(&batch).await?;
            if let Some(LateEnd { transaction, connection, request }) = self.late_end.take() {
                self.history.step(TransactionStep::Late { transaction });
                // A client that has given up a connection does not see the response.
                drop(connection.call(self.versions.end, &request, DEADLINE).await);
            }
            sleep(write.pause).await;
        }
        if !script.offsets.is_empty() {
            steps.offsets(&script.offsets);
            self.add_offsets(&script.offsets).await?;
        }
        Ok(None)
    }

    async fn add_partition(&self, tp: &Tp) -> Result<(), String> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic_name(&tp.topic))
            .with_partitions(vec![tp.partition]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.id.clone())
            .with_v3_and_below_producer_id(ProducerId(self.identity.id))
            .with_v3_and_below_producer_epoch(self.identity.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let (response, _) = ask(&self.coordinator, 3, &request, |response| {
            let partitions =
                response.results_by_topic_v3_and_below.iter().flat_map(|topic| &topic.results_by_partition);
            first_error(partitions.map(|partition| partition.partition_error_code))
        })
        .await;
        response.map(drop).map_err(|code| failure("AddPartitionsToTxn", code))
    }

    fn prepare(&mut self, steps: &TransactionHistory<'_>, write: &Write) -> EncodedBatch {
        let world = &self.history.world;
        let tp = write.tp.clone();
        let timestamp_ms = world.clock.read_ms(world.recorder.now_us());
        let records: Vec<_> = write.items.iter().map(|item| steps.write(&tp, *item)).collect();
        let fields: Vec<_> =
            records.iter().map(|(_, key, value)| RecordContent { timestamp_ms, key, value }).collect();
        let sequence = self.sequences.entry(tp.clone()).or_default();
        let bytes = encode_transactional(&fields, self.identity, *sequence);
        *sequence += records.len() as i32;
        let request = requests::produce(&tp.topic, tp.partition, -1, bytes)
            .with_transactional_id(Some(self.id.clone()))
            .with_timeout_ms(PRODUCE_TIMEOUT_MS);
        EncodedBatch { tp, attempts: records.iter().map(|(attempt, ..)| *attempt).collect(), request }
    }

    async fn produce(&mut self, batch: &EncodedBatch) -> Result<(), String> {
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            match batch.send(&self.history, &self.cluster, self.versions.produce).await {
                Some(SendResult::Appended(_)) => return Ok(()),
                Some(SendResult::NotAppended | SendResult::MaybeAppended) => {}
                Some(refusal) => return Err(format!("{} refuses a batch: {refusal:?}", batch.tp)),
                None => self.needs_epoch = true,
            }
            self.cluster.refresh_soon();
            sleep(RETRY).await;
        }
        Err(failure("Produce", None))
    }

    async fn add_offsets(&mut self, offsets: &BTreeMap<Tp, i64>) -> Result<(), String> {
        let producer = ProducerId(self.identity.id);
        let epoch = self.identity.epoch;
        if self.is_older {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(self.id.clone())
                .with_producer_id(producer)
                .with_producer_epoch(epoch)
                .with_group_id(self.group.group_id());
            let (response, _) = ask(&self.coordinator, 3, &request, |response| response.error_code).await;
            response.map_err(|code| failure("AddOffsetsToTxn", code))?;
        }
        let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (tp, offset) in offsets {
            let partition = TxnOffsetCommitRequestPartition::default().with_partition_index(tp.partition);
            topics.entry(&tp.topic).or_default().push(partition.with_committed_offset(*offset));
        }
        let topics = topics.into_iter().map(|(name, partitions)| {
            TxnOffsetCommitRequestTopic::default().with_name(topic_name(name)).with_partitions(partitions)
        });
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.id.clone())
            .with_group_id(self.group.group_id())
            .with_producer_id(producer)
            .with_producer_epoch(epoch)
            .with_topics(topics.collect());
        let (response, is_in_doubt) = ask(&self.group, self.versions.offset_commit, &request, |response| {
            first_error(response.topics.iter().flat_map(|topic| &topic.partitions).map(|one| one.error_code))
        })
        .await;
        self.needs_epoch |= is_in_doubt;
        response.map(drop).map_err(|code| failure("TxnOffsetCommit", code))
    }

    /// `is_late`: the first copy of the request stays on the present connection, until the next transaction.
    async fn end(&mut self, transaction: Transaction, commit: bool, is_late: bool) -> Outcome<()> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(ProducerId(self.identity.id))
            .with_producer_epoch(self.identity.epoch)
            .with_committed(commit);
        if is_late && let Some(connection) = self.coordinator.give_up_connection().await {
            self.late_end = Some(LateEnd { transaction, connection, request: request.clone() });
        }
        let refusals = [
            ProducerFenced,
            InvalidProducerEpoch,
            InvalidProducerIdMapping,
            InvalidTxnState,
            TransactionAbortable,
        ];
        match ask(&self.coordinator, self.versions.end, &request, |response| response.error_code).await {
            (Ok(response), _) => {
                if !self.is_older {
                    self.take_identity(response.producer_id, response.producer_epoch);
                }
                Outcome::Acknowledged(())
            }
            (Err(Some(code)), false) if refusals.iter().any(|refusal| refusal.code() == code) => {
                Outcome::Failed(failure("EndTxn", Some(code)))
            }
            (Err(code), _) => Outcome::Unknown(failure("EndTxn", code)),
        }
    }
}
