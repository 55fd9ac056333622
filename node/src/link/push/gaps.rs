//! Offsets without a committed record: markers, aborted records and repeated idempotency keys. A producer cannot skip
//! an offset, so each of them gets an abort marker in the remote log, which no consumer shows.
//!
//! Markers are not idempotent, and one too many takes the offset of a record for good. There are two ways to get them:
//!
//! * *Directly*, with WriteTxnMarkers. Nobody repeats such a request. After any doubt, the copy waits for late requests
//!   and continues only when the remote log end, replicated or not, is the expected offset. A leader sends markers only
//!   within [`LEASE`] of a confirmation of its epoch, and its successor waits longer than that.
//! * By an *empty transaction*, where that request is missing or denied. Each partition has a transactional id, and
//!   taking it over ends whatever an earlier leader has begun. Kafka's coordinator may write a marker twice when a broker
//!   fails, which the copy can only detect.
//!
//! The direct way is tried first, and needs ClusterAction on the remote cluster. Redpanda offers neither way, so the
//! partition stops there.

use super::copier::Assignment;
use super::outbox::{NO_RESPONSE, PartitionRequest};
use super::{Failure, LEASE, ReverseReplication};
use crate::link::remote::{LATEST, Remote, RemoteError, Target};
use kafka_protocol::error::ResponseError::{
    ConcurrentTransactions, InvalidRequest, TransactionCoordinatorFenced, UnsupportedVersion,
};
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{
    self, AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, ListOffsetsRequest,
    TransactionalId,
};
use std::time::Duration;
use strandline_kafka::remote::{Markers, is_redpanda};
use strandline_kafka::requests::{text, topic_name};
use strandline_record::Offset;
use tokio::time::{Instant, sleep, sleep_until};

/// Most markers of one partition in a request.
const MARKERS_MAX: i64 = 500;
/// Added to the link's producer id for direct markers, so that they leave its sequence numbers alone. No broker allots
/// ids this high.
const MARKER_PRODUCER: i64 = 1 << 62;
/// Coordinator epochs that each leader epoch has for its attempts.
const ATTEMPTS_PER_EPOCH: i32 = 256;
/// Time that a new leader allows for the last request of its predecessor to arrive.
const IN_TRANSIT: Duration = Duration::from_secs(1);
/// Time after which the coordinator aborts an empty transaction whose leader has died.
const TRANSACTION_TIMEOUT_MS: i32 = 30_000;
/// Longest wait for a coordinator to complete a transaction.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(10);
/// Shortest and longest pause between two questions whether it has.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(200);

/// The result of [`GapFiller::fill`].
#[derive(Clone, Copy, Debug)]
pub(super) struct FillOutcome {
    /// The number of markers that were ordered.
    pub count: i64,
    /// Whether they are known to be in the remote log. Otherwise a survey must follow.
    pub is_certain: bool,
}

const NOTHING: FillOutcome = FillOutcome { count: 0, is_certain: false };

/// The writer of one partition's markers.
#[derive(Debug)]
pub(super) struct GapFiller {
    method: Method,
    /// Whether the remote log is known to end where the copy expects it.
    is_end_known: bool,
    /// Until this time, an earlier request for markers may still arrive.
    doubt_until: Instant,
    /// Raises the coordinator epoch, so that a request that is later still gets refused.
    attempt: i32,
}

#[derive(Clone, Copy, Debug)]
enum Method {
    /// Direct markers, of which none has been seen yet. The first was acknowledged for this offset.
    Untried(Option<Offset>),
    Direct,
    /// With producer id and epoch while this task holds the transactional id and has no transaction under way.
    Transactions(Option<(messages::ProducerId, i16)>),
}

impl GapFiller {
    pub fn new() -> Self {
        let doubt_until = Instant::now() + LEASE + IN_TRANSIT;
        GapFiller { method: Method::Untried(None), is_end_known: false, doubt_until, attempt: 0 }
    }

    /// Records that the remote log may have more than its high watermark shows.
    pub fn doubt(&mut self) {
        self.is_end_known = false;
    }

    /// Fills some of the `count` offsets from `position` on, at which the remote log ends.
    pub async fn fill(
        &mut self,
        replication: &ReverseReplication,
        of: &Assignment,
        position: Offset,
        count: i64,
    ) -> Result<FillOutcome, Failure> {
        let remote = replication.remote()?;
        if let Method::Transactions(held) = self.method {
            return self.fill_by_transaction(replication, &remote, of, position, held).await;
        }
        match self.fill_directly(replication, &remote, of, position, count).await {
            Ok(filled) => filled,
            Err(error) if is_unavailable(&error) => {
                self.method = Method::Transactions(None);
                Ok(NOTHING)
            }
            // Nothing was sent.
            Err(error @ RemoteError::Unreachable { .. }) => Err(error.into()),
            Err(error) => {
                // A predecessor may have used up more than its share of the numbers.
                let step = match error {
                    RemoteError::Code(TransactionCoordinatorFenced) => self.attempt.max(ATTEMPTS_PER_EPOCH),
                    _ => 1,
                };
                (self.attempt, self.doubt_until) =
                    (self.attempt.saturating_add(step), Instant::now() + LEASE);
                Err(Failure::Waiting(format!("the marker for offset {position} is not confirmed: {error}")))
            }
        }
    }

    async fn fill_directly(
        &mut self,
        replication: &ReverseReplication,
        remote: &Remote,
        of: &Assignment,
        position: Offset,
        count: i64,
    ) -> Result<Result<FillOutcome, Failure>, RemoteError> {
        if !std::mem::replace(&mut self.is_end_known, false) {
            sleep_until(self.doubt_until).await;
            if log_end(remote, of).await? != position {
                return Ok(Err(Failure::Waiting(
                    "the other cluster is replicating its newest records".to_owned(),
                )));
            }
        }
        let count = match self.method {
            Method::Untried(Some(tried)) if tried == position => {
                return Err(RemoteError::Code(InvalidRequest));
            }
            Method::Untried(None) => 1,
            _ => {
                self.method = Method::Direct;
                count.min(MARKERS_MAX)
            }
        };
        let until = match replication.lease(of.tp, of.epoch).await {
            Ok(until) => until,
            Err(error) => return Ok(Err(error.into())),
        };
        let markers = Markers {
            count: count as usize,
            producer: of.producer.id.0 | MARKER_PRODUCER,
            coordinator_epoch: of.epoch.0.saturating_mul(ATTEMPTS_PER_EPOCH).saturating_add(self.attempt),
        };
        replication
            .outbox
            .ask(remote, of.remote_partition(), PartitionRequest::Mark { markers, until })
            .await?;
        self.is_end_known = true;
        if let Method::Untried(tried) = &mut self.method {
            *tried = Some(position);
        }
        // A broker gives one result for all markers of a partition.
        Ok(Ok(FillOutcome { count, is_certain: count == 1 && matches!(self.method, Method::Direct) }))
    }

    async fn fill_by_transaction(
        &mut self,
        replication: &ReverseReplication,
        remote: &Remote,
        of: &Assignment,
        position: Offset,
        held: Option<(messages::ProducerId, i16)>,
    ) -> Result<FillOutcome, Failure> {
        // Redpanda begins a transaction with a hidden batch that has an offset, so an empty one takes two.
        if replication
            .links
            .context
            .image()
            .links
            .get(&replication.name)
            .is_some_and(|link| is_redpanda(&link.cluster_id))
        {
            return Err(Failure::Stopped(format!(
                "offset {position} has no record, and Redpanda cannot leave out a single offset; the partition has \
                 no reverse replication from there on, so move its groups here"
            )));
        }
        let id = format!("strandline-link-{}-{}-{}", replication.name, of.topic, of.tp.partition.0);
        // After a failure the id is taken over again, which fences a late request and completes the transaction.
        self.method = Method::Transactions(None);
        let done = match held {
            None => take_over(remote, &id).await.map(|producer| (producer, NOTHING)),
            Some(producer) => {
                let aborted = async {
                    abort_empty(remote, &id, producer, of).await?;
                    poll(|| async {
                        Ok(replication
                            .outbox
                            .ask(remote, of.remote_partition(), PartitionRequest::End)
                            .await?
                            > position)
                    })
                    .await
                };
                aborted.await.map(|()| (producer, FillOutcome { count: 1, is_certain: true }))
            }
        };
        let error = match done {
            Ok((producer, filled)) => {
                self.method = Method::Transactions(Some(producer));
                return Ok(filled);
            }
            Err(error) => error,
        };
        remote.forget(Target::Transaction(&id));
        if !is_unavailable(&error) {
            return Err(Failure::Waiting(format!(
                "the marker for offset {position} is not confirmed: {error}"
            )));
        }
        if held.is_none() {
            self.method = Method::Untried(None);
        }
        Err(Failure::Stopped(format!(
            "offset {position} has no record and needs a transaction marker there, but {error}; give the link's user \
             ClusterAction on the cluster, or Write on the transactional ids that begin with 'strandline-link-'"
        )))
    }
}

/// Whether the other cluster has refused a request because it lacks it, or the link's user lacks the permission.
fn is_unavailable(error: &RemoteError) -> bool {
    error.is_denied()
        || matches!(
            error,
            RemoteError::Unsupported(_) | RemoteError::Code(InvalidRequest | UnsupportedVersion)
        )
}

/// The leader's log end offset, which it tells a caller that names a replica.
async fn log_end(remote: &Remote, of: &Assignment) -> Result<Offset, RemoteError> {
    let (topic, partition) = of.remote_partition();
    let asked = ListOffsetsPartition::default().with_partition_index(partition).with_timestamp(LATEST);
    let asked = ListOffsetsTopic::default().with_name(topic_name(topic)).with_partitions(vec![asked]);
    let request =
        ListOffsetsRequest::default().with_replica_id(messages::BrokerId(0)).with_topics(vec![asked]);
    let response = remote.call(Target::Leader(topic, partition), 2..=7, &request).await?;
    let listed = response.topics.first().and_then(|topic| topic.partitions.first()).ok_or(NO_RESPONSE)?;
    RemoteError::check(listed.error_code).map(|()| Offset(listed.offset))
}

/// Takes a transactional id. The coordinator responds once all of its markers are written.
async fn take_over(remote: &Remote, id: &str) -> Result<(messages::ProducerId, i16), RemoteError> {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(text(id))))
        .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS);
    let response = remote.call(Target::Transaction(id), 0..=4, &request).await?;
    RemoteError::check(response.error_code).map(|()| (response.producer_id, response.producer_epoch))
}

/// Adds the partition to a transaction and aborts it, in the versions before KIP-890, which keep the epoch.
async fn abort_empty(
    remote: &Remote,
    id: &str,
    (producer, epoch): (messages::ProducerId, i16),
    of: &Assignment,
) -> Result<(), RemoteError> {
    let (topic, partition) = of.remote_partition();
    let target = Target::Transaction(id);
    let topic =
        AddPartitionsToTxnTopic::default().with_name(topic_name(topic)).with_partitions(vec![partition]);
    let add = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(TransactionalId(text(id)))
        .with_v3_and_below_producer_id(producer)
        .with_v3_and_below_producer_epoch(epoch)
        .with_v3_and_below_topics(vec![topic]);
    poll(|| async {
        let response = remote.call(target, 0..=3, &add).await?;
        let result =
            response.results_by_topic_v3_and_below.first().and_then(|it| it.results_by_partition.first());
        match RemoteError::check(result.ok_or(NO_RESPONSE)?.partition_error_code) {
            Err(RemoteError::Code(ConcurrentTransactions)) => Ok(false),
            added => added.map(|()| true),
        }
    })
    .await?;
    let end = EndTxnRequest::default()
        .with_transactional_id(TransactionalId(text(id)))
        .with_producer_id(producer)
        .with_producer_epoch(epoch)
        .with_committed(false);
    RemoteError::check(remote.call(target, 0..=3, &end).await?.error_code)
}

/// Asks until the response is yes, for at most [`COMPLETION_TIMEOUT`].
async fn poll<F: Future<Output = Result<bool, RemoteError>>>(ask: impl Fn() -> F) -> Result<(), RemoteError> {
    let deadline = Instant::now() + COMPLETION_TIMEOUT;
    let mut pause = POLL_MIN;
    while !ask().await? {
        if Instant::now() >= deadline {
            return Err(NO_RESPONSE);
        }
        sleep(pause).await;
        pause = (pause * 2).min(POLL_MAX);
    }
    Ok(())
}
