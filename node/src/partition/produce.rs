//! Produce requests: appending batches, and answering when they are durable.
//!
//! One [`ProduceCall`] gathers the results of all batches of a request, so that a request costs one wake-up,
//! however many partitions it names.

use super::leading::Waiting;
use super::{CatchUp, DeferredActions, Enlistment, Partition, RoleState};
use crate::error::ServeError;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use strandline_core::partition::ProduceRefusal;
use strandline_limits::aside;
use strandline_record::{BatchHeader, Compression, LeaderEpoch, Offset, SchemaIdJudge};
use strandline_storage::lock::Mutex;
use strandline_storage::{AppendError, AppendOutcome, CheckedBatches, DuplicateRecord};

pub use strandline_record::Acks;

/// Decompressed bytes of a batch, and of a request, that are checked on a worker of the runtime.
const QUICK_BATCH_BYTES: usize = 4 << 20;
const QUICK_REQUEST_BYTES: usize = 16 << 20;
/// Decompressed bytes of a request after which its further compressed batches must be sent again.
const REQUEST_BYTES_MAX: usize = 256 << 20;
/// The same as a time off the workers, because tiny records and headers take far longer than their bytes.
const REQUEST_MS_MAX: u64 = 750;

/// An acknowledged batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Produced {
    pub base_offset: Offset,
    /// Set if the topic stamps records when they are appended.
    pub log_append_time_ms: Option<i64>,
    pub log_start: Offset,
    /// The batch had been appended before; `base_offset` is that of the first copy.
    pub duplicate: bool,
    /// Records that were not appended, because the log already has a record with their idempotency key
    /// (`dedup.key`).
    pub repeats: Vec<DuplicateRecord>,
}

pub type ProduceResult = Result<Produced, ServeError>;

/// State that the batches of one produce request share.
#[derive(Debug, Default)]
pub struct ProduceScope {
    catch_up: CatchUp,
    /// Without it, transactional batches are refused.
    pub transaction: Option<Enlistment>,
    is_dead_letter: bool,
    was_accepted: bool,
    decompressed_bytes: usize,
    costly_since_ms: Option<u64>,
}

impl ProduceScope {
    /// A scope in which schema ids are not checked: a wrong id may be the reason why a record is dead.
    pub fn for_dead_letters() -> Self {
        ProduceScope { is_dead_letter: true, ..ProduceScope::for_accepted_records() }
    }

    /// A scope without limits of timestamps and sizes, for records that a cluster has accepted earlier.
    pub fn for_accepted_records() -> Self {
        ProduceScope { was_accepted: true, ..ProduceScope::default() }
    }
}

/// A batch on its way into the log.
struct Offered<'a> {
    checked: Result<CheckedBatches, AppendError>,
    bytes: &'a Bytes,
    transaction: Option<&'a Enlistment>,
}

impl Partition {
    /// Appends one batch and reports the result through `completion`, now or when the batch is durable.
    /// It waits only for a schema id that this node does not know, and for compression. Until it returns, the caller
    /// must not begin a later batch of the same connection.
    pub async fn produce(
        &self,
        batch: Bytes,
        acks: Acks,
        leader_epoch: Option<LeaderEpoch>,
        deadline_ms: u64,
        scope: &mut ProduceScope,
        completion: Completion,
    ) {
        // Checked before locking, so that a large batch delays neither followers nor consumers.
        let (checked, doubt) = self.check_new_batch(&batch, acks, leader_epoch, scope).await;
        let checked = match checked {
            // Boxed, so that the usual request does not carry this future.
            Ok(checked) if self.has_intake_rules.load(Ordering::Relaxed) => {
                Box::pin(self.apply_intake_rules(checked, !scope.was_accepted)).await
            }
            checked => checked,
        };
        self.event(|state, deferred| {
            let (in_order, checked) = match self.pass_fence(state, &batch, leader_epoch) {
                Ok(duplicate) => (state.keep_order(&batch, false), duplicate.map_or(checked, Err)),
                Err(refusal) => (Err(refusal), checked),
            };
            let offered = Offered { checked, bytes: &batch, transaction: scope.transaction.as_ref() };
            let append = |()| self.append(state, offered, acks, leader_epoch, deferred);
            let appended = match (in_order.and_then(append), doubt) {
                // The log reports refused ids only after it has checked the producer's sequence.
                (Err(ServeError::InvalidRecords(_)), Some(doubt)) => {
                    state.keep_order(&batch, true).and(Err(doubt))
                }
                (appended, _) => appended,
            };
            match appended {
                Err(error) => deferred.done.push((completion, Err(error))),
                Ok((produced, end)) => match &mut state.role {
                    RoleState::Leader(leading) if !leading.core.is_acknowledged(acks, end) => {
                        leading.wait(acks, Waiting { end, produced, deadline_ms, completion });
                    }
                    _ => deferred.done.push((completion, Ok(produced))),
                },
            }
        });
    }

    /// Checks a batch, off the runtime's workers if it or its request decompresses to much. The second value replaces
    /// a refusal of records that a retry may not get.
    async fn check_new_batch(
        &self,
        batch: &Bytes,
        acks: Acks,
        leader_epoch: Option<LeaderEpoch>,
        scope: &mut ProduceScope,
    ) -> (Result<CheckedBatches, AppendError>, Option<ServeError>) {
        let is_compressed =
            BatchHeader::parse(batch).is_ok_and(|header| header.compression() != Compression::None);
        if is_compressed && scope.decompressed_bytes >= REQUEST_BYTES_MAX {
            let why = format!(
                "the request decompresses to more than {REQUEST_BYTES_MAX} bytes; send this batch again"
            );
            return (Err(AppendError::InvalidRecords(Vec::new())), Some(ServeError::ClusterNotReady(why)));
        }
        // A busy node must not drop records that their producer would not send again.
        if is_compressed && scope.decompressed_bytes > QUICK_REQUEST_BYTES && !matches!(acks, Acks::None) {
            let now_ms = self.context.now_ms();
            if now_ms > *scope.costly_since_ms.get_or_insert(now_ms) + REQUEST_MS_MAX {
                let why = "the request takes too long to decompress; send this batch again".to_owned();
                return (
                    Err(AppendError::InvalidRecords(Vec::new())),
                    Some(ServeError::ClusterNotReady(why)),
                );
            }
        }
        let mut effort = Some(QUICK_BATCH_BYTES);
        loop {
            if is_compressed && (effort.is_none() || scope.decompressed_bytes > QUICK_REQUEST_BYTES) {
                aside::begin().await;
                scope.costly_since_ms.get_or_insert(self.context.now_ms());
            }
            let (mut checked, doubt) =
                if self.checks_schema_ids.load(Ordering::Relaxed) && !scope.is_dead_letter {
                    self.check_with_schema_ids(batch, leader_epoch, &mut scope.catch_up, effort).await
                } else {
                    (self.check_batch(batch, None, effort), None)
                };
            if is_compressed {
                let most = effort.unwrap_or(REQUEST_BYTES_MAX);
                scope.decompressed_bytes += checked.as_ref().map_or(most, CheckedBatches::records_bytes);
            }
            match &mut checked {
                Err(AppendError::Unchecked) => {
                    effort = None;
                    continue;
                }
                Ok(checked) if !scope.was_accepted => checked.limit_headers(),
                _ => {}
            }
            return (checked, doubt);
        }
    }

    pub(super) fn check_batch(
        &self,
        batch: &Bytes,
        judge: Option<&mut dyn SchemaIdJudge>,
        effort_bytes: Option<usize>,
    ) -> Result<CheckedBatches, AppendError> {
        // Two batches could need two answers: the first a duplicate, the second missing.
        if BatchHeader::parse(batch).is_ok_and(|header| header.size_in_bytes() < batch.len()) {
            return Err(AppendError::Invalid(
                "a produce request may carry only one batch per partition".to_owned(),
            ));
        }
        self.log.check_batches_with(batch, judge, effort_bytes)
    }

    /// Appends a batch. Returns the answer and the log end offset that must be durable before it is sent.
    fn append(
        &self,
        state: &mut super::State,
        Offered { mut checked, bytes, transaction }: Offered<'_>,
        acks: Acks,
        leader_epoch: Option<LeaderEpoch>,
        deferred: &mut DeferredActions,
    ) -> Result<(Produced, Offset), ServeError> {
        let leading = self.leading(state, leader_epoch)?;
        if self.is_cut_off() {
            return Err(ServeError::CutOff);
        }
        leading.core.check_produce(acks).map_err(|refusal| match refused(refusal) {
            // Disks fill together, and followers with a full one leave the ISR: the disk is the cause to name.
            ServeError::NotEnoughReplicas { .. } if self.context.store.is_full() => ServeError::StorageFull,
            error => error,
        })?;
        let epoch = leading.core.epoch();
        let local_start = leading.core.log_start();
        let log_start = state.log_start(local_start);
        self.check_room_for_backlog(state)?;
        self.check_duplicates_are_known(state, bytes)?;
        if let Some(stamp) = checked.as_ref().ok().and_then(CheckedBatches::transactional)
            && let Err(refusal) = self.admit_to_transaction(state, stamp, transaction, deferred)
        {
            checked = Err(self.repetition(bytes, transaction, &refusal).ok_or(refusal)?);
        }
        let now_ms = self.context.clock.wall_ms();
        match checked.and_then(|checked| self.log.append_as_leader(checked, epoch, now_ms)) {
            // Every record was a duplicate: the answer waits until the first copies are durable.
            Ok(appended) if !appended.written => {
                let end = appended.last_offset.plus(1);
                Ok((Produced { duplicate: true, ..produced(appended, log_start) }, end))
            }
            Ok(appended) => {
                let records = appended.last_offset.0 - appended.base_offset.0 + 1;
                // Records skipped because of their `dedup.key` do not count as produced.
                let new = (records as u64).saturating_sub(appended.repeats.len() as u64);
                self.meters.produced.add(new, bytes.len());
                let end = appended.last_offset.plus(1);
                self.log_grew(state, end, deferred);
                Ok((produced(appended, log_start), end))
            }
            // The answer waits until the first copy is durable, like the answer to the first request.
            Err(AppendError::Duplicate { base_offset, last_offset, log_append_time }) => {
                let produced = Produced {
                    base_offset,
                    log_append_time_ms: log_append_time,
                    log_start,
                    duplicate: true,
                    repeats: Vec::new(),
                };
                Ok((produced, last_offset.plus(1)))
            }
            Err(error) => Err(self.append_error(error)),
        }
    }

    pub(super) fn append_error(&self, error: AppendError) -> ServeError {
        match error {
            AppendError::TooLarge { size, max } => ServeError::RecordTooLarge { size, max },
            AppendError::Corrupt(error) => ServeError::CorruptRecord(error.to_string()),
            AppendError::Invalid(why) => ServeError::InvalidRecord(why),
            AppendError::InvalidRecords(records) => ServeError::InvalidRecords(records),
            AppendError::InvalidTimes(records) => ServeError::InvalidTimestamp(records),
            error @ AppendError::OutOfOrderSequence { .. } => {
                ServeError::OutOfOrderSequence(error.to_string())
            }
            AppendError::Duplicate { .. } => unreachable!("answered by its caller"),
            error @ AppendError::ProducerFenced { .. } => ServeError::ProducerFenced(error.to_string()),
            error @ AppendError::TransactionOpen { .. } => ServeError::NotInTransaction(error.to_string()),
            AppendError::TransactionWithDedup => ServeError::TransactionWithDedup,
            error @ AppendError::TooManyProducers { .. } => {
                self.context.meters.refused_producers.inc();
                ServeError::Storage(error.to_string())
            }
            AppendError::StorageFull => ServeError::StorageFull,
            AppendError::KeysNotRead => ServeError::KeysNotRead,
            AppendError::Damaged { from } => ServeError::Damaged(from),
            // The bytes may still be complete in the file; after a restart, a log without a journal accepts
            // them.
            error @ AppendError::Failed(_) => ServeError::WriteFailed(error.to_string()),
            error => ServeError::Storage(error.to_string()),
        }
    }
}

/// The error for a produce request that the leader state refuses.
pub(super) fn refused(refusal: ProduceRefusal) -> ServeError {
    match refusal {
        ProduceRefusal::NotEnoughReplicas { isr, min_insync } => {
            ServeError::NotEnoughReplicas { isr, min_isr: min_insync }
        }
        ProduceRefusal::Deposed(epoch) => ServeError::NotLeader { leader: None, epoch },
    }
}

fn produced(appended: AppendOutcome, log_start: Offset) -> Produced {
    let records = appended.last_offset.0 - appended.base_offset.0 + 1;
    let base_offset = match appended.repeats.first() {
        // Every record was a duplicate. Kafka's response has room for one offset: that of the first copy.
        Some(first) if appended.repeats.len() as i64 == records => first.first,
        _ => appended.base_offset,
    };
    Produced {
        base_offset,
        log_append_time_ms: appended.log_append_time,
        log_start,
        duplicate: false,
        repeats: appended.repeats,
    }
}

type OnDone = Box<dyn FnOnce(Vec<ProduceResult>) + Send>;

/// Collects one result for each batch of a request, in any order, and calls back when it has all of them.
pub struct ProduceCall {
    state: Mutex<State>,
}

struct State {
    results: Vec<Option<ProduceResult>>,
    missing: usize,
    done: Option<OnDone>,
}

impl ProduceCall {
    /// `done` is called exactly once, on the thread that reports the last of `batches` (> 0) results.
    pub fn new(batches: usize, done: OnDone) -> Arc<Self> {
        assert!(batches > 0, "a request without batches is answered by its front");
        let state = State { results: vec![None; batches], missing: batches, done: Some(done) };
        Arc::new(ProduceCall { state: Mutex::new(state) })
    }

    /// Returns the handle with which batch `slot` reports its result.
    pub fn completion(self: &Arc<Self>, slot: usize) -> Completion {
        Completion { call: Some(self.clone()), slot }
    }

    fn complete(&self, slot: usize, result: ProduceResult) {
        let mut state = self.state.lock();
        let previous = state.results[slot].replace(result);
        assert!(previous.is_none(), "a batch is answered once");
        state.missing -= 1;
        if state.missing == 0 {
            let results = std::mem::take(&mut state.results).into_iter().flatten().collect();
            let done = state.done.take();
            drop(state);
            if let Some(done) = done {
                done(results);
            }
        }
    }
}

/// Reports the result of one batch. If it is dropped without a result (the node stops), the outcome is
/// unknown.
pub struct Completion {
    call: Option<Arc<ProduceCall>>,
    slot: usize,
}

impl Completion {
    pub fn complete(mut self, result: ProduceResult) {
        if let Some(call) = self.call.take() {
            call.complete(self.slot, result);
        }
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        if let Some(call) = self.call.take() {
            call.complete(self.slot, Err(ServeError::Deposed));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn a_request_is_answered_when_all_batches_have_results_in_request_order() {
        let (tx, rx) = mpsc::channel();
        let call = ProduceCall::new(2, Box::new(move |results| tx.send(results).unwrap()));
        let produced = |at| Produced {
            base_offset: Offset(at),
            log_append_time_ms: None,
            log_start: Offset(0),
            duplicate: false,
            repeats: Vec::new(),
        };
        let first = call.completion(0);
        let second = call.completion(1);
        second.complete(Ok(produced(7)));
        assert!(rx.try_recv().is_err());
        first.complete(Ok(produced(3)));
        assert_eq!(rx.try_recv().unwrap(), vec![Ok(produced(3)), Ok(produced(7))]);
    }

    #[test]
    fn a_dropped_completion_reports_an_unknown_outcome() {
        let (tx, rx) = mpsc::channel();
        let call = ProduceCall::new(1, Box::new(move |results| tx.send(results).unwrap()));
        drop(call.completion(0));
        assert_eq!(rx.try_recv().unwrap(), vec![Err(ServeError::Deposed)]);
    }
}
