//! Transactions at the leader of a partition: the rules of [`strandline_core::partition::transactions`] connected to
//! the log and to the metadata.
//!
//! ```text
//!   produce request ─► enlist ─► batches ─► log ◄─ markers ◄─ image shows an outcome
//!                        │                   │
//!                 AddToTransaction     high watermark ─► confirm ─► MarkersWritten
//! ```
//!
//! Invariant: every decision is made under the partition's lock, with the node's newest image, and only while that image
//! has the leader epoch of the role. Decisions therefore never go back to an older image, also across leaders.

mod batches;
mod confirm;
mod enlist;
mod markers;
mod state;

pub(super) use batches::repetition;
pub use confirm::Confirmations;
pub use enlist::Enlistment;
pub(super) use state::LeaderTransactions;
pub use strandline_metadata::transactions::TransactionFlow;

use super::leading::{Leadership, PendingProduce};
use super::{Acks, Completion, DeferredActions, Partition, ProduceCall, Produced, RoleState, State};
use crate::error::ServeError;
use std::sync::Arc;
use strandline_core::partition::transactions::LoggedProducer;
use strandline_metadata::Image;
use strandline_record::{ProducerEpoch, ProducerId};
use strandline_storage::{ProducerTransaction, ReadError};
use tokio::sync::oneshot;

/// Longest time for which [`Partition::abort_locally`] waits for the high watermark.
const ABORT_DEADLINE_MS: u64 = 10_000;

/// The partition's side: only these methods see its state.
impl Partition {
    pub(super) fn transaction_writer<'a>(
        &'a self,
        state: &'a mut State,
        deferred: &'a mut DeferredActions,
    ) -> TransactionWriter<'a> {
        TransactionWriter { partition: self, leader: Leadership::new(self, state, deferred) }
    }

    /// Reacts to a change of the partition's closing transactions.
    pub fn closing_changed(&self) {
        self.event(|state, deferred| self.look_for_outcomes(state, self.context.now_ms(), deferred));
    }

    /// Writes the markers that the image asks for. Ticks try again if that is not possible now.
    pub(super) fn look_for_outcomes(&self, state: &mut State, now_ms: u64, deferred: &mut DeferredActions) {
        let RoleState::Leader(leading) = &mut state.role else { return };
        leading.transactions.expect_outcomes();
        self.end_due_transactions(state, now_ms, deferred);
    }

    /// Writes the markers that are missing, and sweeps if that is due.
    pub(super) fn end_due_transactions(
        &self,
        state: &mut State,
        now_ms: u64,
        deferred: &mut DeferredActions,
    ) {
        let RoleState::Leader(leading) = &state.role else { return };
        let Some(pass) = leading.transactions.due_pass(self.log.has_transactions(), now_ms) else { return };
        // Another task loads the log's producers; the callers serve all partitions and must not wait for the disk.
        if self.log.is_ready_to_append() {
            self.transaction_writer(state, deferred).make_pass(pass, now_ms);
        }
    }

    /// Ends a transaction that is open in this log and not in the metadata, as the next sweep would, and waits until
    /// its marker is below the high watermark. The marker aborts unless the metadata shows a commit.
    ///
    /// Succeeds if the producer has no open transaction here. Fails with [`ServeError::ConcurrentTransactions`] if the
    /// transaction is open in the metadata, where it must be aborted for all of its partitions.
    pub async fn abort_locally(&self, producer: ProducerId, epoch: ProducerEpoch) -> Result<(), ServeError> {
        self.prepare_append().await;
        let (sender, receiver) = oneshot::channel();
        let call = ProduceCall::new(1, Box::new(move |mut results| drop(sender.send(results.pop()))));
        let completion = call.completion(0);
        self.event(|state, deferred| {
            let ended = self.transaction_writer(state, deferred).end_unless_agreed(producer, epoch);
            match ended {
                Ok(()) => self.wait_for_log_end(state, completion, deferred),
                Err(error) => deferred.done.push((completion, Err(error))),
            }
        });
        match receiver.await {
            Ok(Some(result)) => result.map(drop),
            Ok(None) | Err(_) => Err(ServeError::Deposed),
        }
    }

    /// Responds through `completion` when the high watermark has reached the present log end.
    fn wait_for_log_end(&self, state: &mut State, completion: Completion, deferred: &mut DeferredActions) {
        let leading = match self.leading_mut(state) {
            Ok(leading) => leading,
            Err(error) => return deferred.done.push((completion, Err(error))),
        };
        let end = self.log.log_end();
        let produced = Produced {
            base_offset: end,
            log_append_time_ms: None,
            log_start: leading.core.log_start(),
            duplicate: false,
            repeats: Vec::new(),
        };
        let deadline_ms = self.context.now_ms() + ABORT_DEADLINE_MS;
        leading.wait(Acks::All, PendingProduce::new(end, produced, deadline_ms, completion));
        leading.take_acknowledged(&mut deferred.done);
    }

    /// Whether the partition may be added to a transaction. One that refuses batches for lack of replicas could not
    /// confirm the marker either, and one that is cut off would wait for Raft in vain.
    fn takes_transactions(&self) -> bool {
        if self.has_dedup_key() || self.is_cut_off() {
            return false;
        }
        let state = self.state.view();
        let RoleState::Leader(leading) = &state.role else { return false };
        leading.core.check_produce(Acks::All).is_ok()
    }
}

/// Admits transactional batches and writes markers, during one event of the partition.
pub(super) struct TransactionWriter<'a> {
    partition: &'a Partition,
    leader: Leadership<'a>,
}

impl TransactionWriter<'_> {
    /// Returns the newest image, if this node leads in the leader epoch that the image shows.
    fn image(&mut self) -> Result<Arc<Image>, ServeError> {
        let epoch = self.leader.epoch()?;
        let context = &self.partition.context;
        let image = context.image();
        let agreed = image.partition(self.partition.tp).ok_or(ServeError::UnknownPartition)?;
        if agreed.leader_epoch != epoch {
            let leader = agreed.leader.filter(|leader| *leader != context.id);
            return Err(ServeError::NotLeader { leader, epoch: agreed.leader_epoch });
        }
        Ok(image)
    }

    /// Returns the log's knowledge of a producer.
    fn logged(&self, producer: ProducerId) -> Result<Option<LoggedProducer>, ServeError> {
        logged_producer(self.partition.log.producer_transaction(producer))
    }

    /// Like [`logged`](Self::logged), but fails while a damaged range may hide a later transaction of the producer.
    fn latest_logged(&self, producer: ProducerId) -> Result<Option<LoggedProducer>, ServeError> {
        logged_producer(self.partition.log.latest_producer_transaction(producer))
    }
}

fn logged_producer(
    found: Result<Option<ProducerTransaction>, ReadError>,
) -> Result<Option<LoggedProducer>, ServeError> {
    match found {
        Ok(Some(ProducerTransaction { epoch, open, last_ended })) => {
            Ok(Some(LoggedProducer { epoch, open, last_ended }))
        }
        Ok(None) => Ok(None),
        // `read_error` would take the partition's lock. The next tick notices damage.
        Err(error) => Err(ServeError::Storage(error.to_string())),
    }
}
