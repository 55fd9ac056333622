//! Produce requests: appending batches, and responding when they are durable.
//!
//! One [`ProduceCall`] gathers the results of all batches of a request, so that a request costs one wake-up,
//! however many partitions it names.

use super::admission::{BatchCheck, IncomingBatch, ProduceScope, Verdict, producer_of};
use super::fence::FenceCheck;
use super::leading::PendingProduce;
use super::producer_limit::owner_of;
use super::transactions::repetition;
use super::{DeferredActions, Partition, RoleState, State};
use crate::context::unanswered::UnansweredPermit;
use crate::error::ServeError;
use bytes::Bytes;
use std::sync::Arc;
use strandline_core::partition::ProduceRefusal;
use strandline_record::{HEADER_BYTES, IntakeRules, LeaderEpoch, Offset, ProducerStamp};
use strandline_storage::lock::Mutex;
use strandline_storage::{
    AppendError, AppendOutcome, CheckedBatches, DuplicateRecord, PartitionLog, ProducerLookup,
};

pub use strandline_record::Acks;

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

/// A batch that is in the log, and may not be durable yet.
pub(super) struct AppendedBatch {
    pub response: Produced,
    /// The log end offset that must be durable before the response is sent.
    pub end: Offset,
}

/// The leader epoch and log start with which a batch is appended.
#[derive(Clone, Copy)]
struct AppendTarget {
    epoch: LeaderEpoch,
    /// The log start that clients see.
    log_start: Offset,
}

/// The sender of a batch.
#[derive(Clone, Copy)]
struct Sender<'a> {
    scope: &'a ProduceScope,
    /// Set if it is an idempotent producer of which the log has no batch.
    new_producer: Option<ProducerStamp>,
}

impl Partition {
    /// Appends one batch and reports the result through `completion`, now or when the batch is durable.
    /// It waits only for a schema id that this node does not know, and for compression. Until it returns, the caller
    /// must not begin a later batch of the same connection. If the append fails, it also returns the error.
    pub async fn produce(
        &self,
        batch: Bytes,
        acks: Acks,
        leader_epoch: Option<LeaderEpoch>,
        deadline_ms: u64,
        scope: &mut ProduceScope,
        completion: Completion,
    ) -> Option<ServeError> {
        let head = batch[..batch.len().min(HEADER_BYTES)].to_vec();
        let incoming = IncomingBatch { head: &head, batch_bytes: batch.len(), acks, leader_epoch };
        // Checked before locking, so that a large batch delays neither followers nor consumers.
        let verdict = BatchCheck::new(self, &batch, incoming).run(scope).await;
        if scope.gives_up_buffer {
            // The log copies a batch unless it gets the last reference.
            drop(batch);
        }
        self.event(|state, deferred| match self.append_and_note(state, incoming, verdict, scope, deferred) {
            Ok(appended) => {
                state.respond_when_durable(appended, acks, deadline_ms, completion, deferred);
                None
            }
            Err(error) => {
                deferred.done.push((completion, Err(error.clone())));
                Some(error)
            }
        })
    }

    /// Like [`Partition::append`], and notes what the log cannot know about an idempotent producer: the batches that
    /// were refused before its first append, and its owner.
    fn append_and_note(
        &self,
        state: &mut State,
        incoming: IncomingBatch<'_>,
        verdict: Verdict,
        scope: &ProduceScope,
        deferred: &mut DeferredActions,
    ) -> Result<AppendedBatch, ServeError> {
        let mut sender = Sender { scope, new_producer: None };
        let Some((stamp, lookup)) = self.look_up_producer(state, incoming) else {
            return self.append(state, incoming, verdict, sender, deferred);
        };
        if lookup.takes_any_sequence {
            sender.new_producer = Some(stamp);
        }
        let appended = self.append(state, incoming, verdict, sender, deferred);
        if lookup.takes_any_sequence {
            match appended {
                Ok(_) => state.first_batches.appended(stamp),
                Err(_) => state.first_batches.refused(stamp),
            }
        }
        if appended.is_ok()
            && !lookup.has_owner
            && let Some(client) = &scope.client
        {
            self.log.set_producer_owner(stamp.id, owner_of(client));
        }
        appended
    }

    /// Looks up the idempotent producer of a batch, if this replica leads.
    fn look_up_producer(
        &self,
        state: &State,
        incoming: IncomingBatch<'_>,
    ) -> Option<(ProducerStamp, ProducerLookup)> {
        let RoleState::Leader(_) = state.role else { return None };
        let stamp = producer_of(incoming.head)?;
        Some((stamp, self.log.look_up_producer(stamp)?))
    }

    /// Decides about a batch under the lock, and appends it unless the log has it already.
    fn append(
        &self,
        state: &mut State,
        incoming: IncomingBatch<'_>,
        verdict: Verdict,
        sender: Sender<'_>,
        deferred: &mut DeferredActions,
    ) -> Result<AppendedBatch, ServeError> {
        let fence = self.pass_fence(state, incoming.head, incoming.leader_epoch)?;
        let target = self.check_takes_batch(state, incoming)?;
        if let FenceCheck::Repeated(first_copy) = fence {
            return Ok(first_copy.respond_again(target.log_start));
        }
        match verdict {
            Verdict::Checked(batches) => self.write(state, incoming, batches, sender, target, deferred),
            Verdict::Doubtful(batches, retry) => {
                // The log reports refused ids only after it has checked the producer's sequence.
                match self.write(state, incoming, batches, sender, target, deferred) {
                    Err(ServeError::InvalidRecords(_)) => Err(retry),
                    written => written,
                }
            }
            Verdict::Postponed(retry) => Err(retry),
            Verdict::Refused(error) => Err(self.append_error(error)),
        }
    }

    /// Checks that this replica leads, and that its replicas and its disk allow an append.
    fn check_takes_batch(
        &self,
        state: &State,
        incoming: IncomingBatch<'_>,
    ) -> Result<AppendTarget, ServeError> {
        let leading = self.leading(state, incoming.leader_epoch)?;
        if self.is_cut_off() {
            return Err(ServeError::CutOff);
        }
        match leading.core.check_produce(incoming.acks) {
            Ok(()) => {}
            // Disks fill together, and followers with a full one leave the ISR: the disk is the cause to name.
            Err(ProduceRefusal::NotEnoughReplicas { .. }) if self.context.store.is_full() => {
                return Err(ServeError::StorageFull);
            }
            Err(refusal) => return Err(refused(refusal)),
        }
        let epoch = leading.core.epoch();
        let local_start = leading.core.log_start();
        let log_start = state.log_start(local_start);
        self.check_room_for_backlog(state)?;
        self.check_duplicates_are_known(&state.repair, incoming.head)?;
        Ok(AppendTarget { epoch, log_start })
    }

    /// Hands checked batches to the log, after the markers that must precede them.
    fn write(
        &self,
        state: &mut State,
        incoming: IncomingBatch<'_>,
        batches: CheckedBatches,
        sender: Sender<'_>,
        target: AppendTarget,
        deferred: &mut DeferredActions,
    ) -> Result<AppendedBatch, ServeError> {
        if let Some(stamp) = batches.transactional() {
            let transaction = sender.scope.transaction.as_ref();
            let admitted = self.transaction_writer(state, deferred).admit_to_transaction(stamp, transaction);
            if let Err(refusal) = admitted {
                let first_copy =
                    repetition(&self.log, incoming.head, transaction, &refusal).ok_or(refusal)?;
                return Ok(first_copy.respond_again(target.log_start));
            }
        }
        self.admit_new_producer(state, sender)?;
        let wall_ms = self.context.clock.wall_ms();
        let outcome = match self.log.append_as_leader(batches, target.epoch, wall_ms) {
            Ok(outcome) => outcome,
            Err(AppendError::Duplicate { base_offset, last_offset, log_append_time }) => {
                let first_copy = FirstCopy { base_offset, last_offset, log_append_time };
                return Ok(first_copy.respond_again(target.log_start));
            }
            Err(error) => return Err(self.append_error(error)),
        };
        let end = outcome.last_offset.plus(1);
        // If `dedup.key` has skipped every record, the response only waits until the first copies are durable.
        if outcome.written {
            let records = (end.0 - outcome.base_offset.0) as u64;
            let new_records = records.saturating_sub(outcome.repeats.len() as u64);
            self.meters.produced.add(new_records, incoming.batch_bytes);
            self.log_grew(state, end, deferred);
        }
        Ok(AppendedBatch { response: produced(outcome, target.log_start), end })
    }

    /// Checks that the log has room for a new producer, and that its batch overtakes no earlier one.
    fn admit_new_producer(&self, state: &State, sender: Sender<'_>) -> Result<(), ServeError> {
        let Some(stamp) = sender.new_producer else { return Ok(()) };
        if let Some(client) = &sender.scope.client {
            let room = self.log.check_room_for_producer(stamp.id, &owner_of(client));
            room.map_err(|error| self.append_error(error))?;
        }
        let first_new_id = self.context.new_producers.first_id(self.context.now_ms());
        let new_ids = first_new_id..self.context.image().next_producer_id;
        let is_doubted =
            sender.scope.may_overtake || state.first_batches.cannot_be_forgotten(stamp.id, new_ids);
        state.first_batches.check(stamp, is_doubted)
    }

    /// Returns the topic's rules for new batches, and `max.message.bytes`. Locks the state.
    pub(super) fn intake_rules(&self) -> (IntakeRules, usize) {
        let state = self.state.view();
        (state.settings.intake, state.settings.log.max_message_bytes)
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
            error @ AppendError::TooManyProducers { .. } => self.refuse_producer(&error),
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

impl State {
    /// Responds at once if the batch is as durable as `acks` asks for. Otherwise the leader keeps it waiting.
    pub(super) fn respond_when_durable(
        &mut self,
        appended: AppendedBatch,
        acks: Acks,
        deadline_ms: u64,
        completion: Completion,
        deferred: &mut DeferredActions,
    ) {
        let AppendedBatch { response, end } = appended;
        if let RoleState::Leader(leading) = &mut self.role
            && !leading.core.is_acknowledged(acks, end)
        {
            leading.wait(acks, PendingProduce::new(end, response, deadline_ms, completion));
        } else {
            deferred.done.push((completion, Ok(response)));
        }
    }
}

/// The place in the log of a batch that its producer has sent again.
#[derive(Clone, Copy, Debug)]
pub(super) struct FirstCopy {
    base_offset: Offset,
    last_offset: Offset,
    log_append_time: Option<i64>,
}

impl FirstCopy {
    /// Looks for a batch among the last ones of its producer.
    pub fn find(log: &Arc<PartitionLog>, batch: &[u8]) -> Option<Self> {
        match log.duplicate_of(batch)? {
            AppendError::Duplicate { base_offset, last_offset, log_append_time } => {
                Some(FirstCopy { base_offset, last_offset, log_append_time })
            }
            _ => None,
        }
    }

    pub fn last_offset(self) -> Offset {
        self.last_offset
    }

    /// The response waits until the first copy is durable, like the response to the first request.
    fn respond_again(self, log_start: Offset) -> AppendedBatch {
        let response = Produced {
            base_offset: self.base_offset,
            log_append_time_ms: self.log_append_time,
            log_start,
            duplicate: true,
            repeats: Vec::new(),
        };
        AppendedBatch { response, end: self.last_offset.plus(1) }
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
        duplicate: !appended.written,
        repeats: appended.repeats,
    }
}

type OnDone = Box<dyn FnOnce(Vec<ProduceResult>) + Send>;

/// Collects one result for each batch of a request, in any order, and calls back when it has all of them.
pub struct ProduceCall {
    state: Mutex<CallState>,
}

struct CallState {
    results: Vec<Option<ProduceResult>>,
    missing: usize,
    done: Option<OnDone>,
    unanswered: Option<UnansweredPermit>,
}

impl ProduceCall {
    /// `done` is called exactly once, on the thread that reports the last of `batches` (> 0) results.
    pub fn new(batches: usize, done: OnDone) -> Arc<Self> {
        assert!(batches > 0, "a request without batches is answered by its front");
        let state =
            CallState { results: vec![None; batches], missing: batches, done: Some(done), unanswered: None };
        Arc::new(ProduceCall { state: Mutex::new(state) })
    }

    /// The number of batches of the request. Call it before any has its result.
    pub fn batches(&self) -> usize {
        self.state.lock().missing
    }

    /// Keeps the batches counted until all have their results.
    pub fn count_as(&self, unanswered: UnansweredPermit) {
        self.state.lock().unanswered = Some(unanswered);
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
            state.unanswered = None;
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
    fn a_request_completes_when_all_batches_have_results_in_request_order() {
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
