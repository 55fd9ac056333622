//! Carries out `RewindPartition`: a replica that is about to lead cuts the records that the other cluster does not have.
//!
//! ```text
//!   image: lead ──► idle ──► copy the records to orphaned/, sync ──► truncate ──► lead ──► EndRewind
//! ```
//!
//! A cut may go below the rewind's offset. Those records are kept as *spare* ones, and the rewind ends only when they
//! are copied again. If the topic opens before that, its leader first proposes another rewind, to its log end: that
//! takes groups back to it, and makes the remaining spare records lost ones.
//!
//! The replica has no role meanwhile, whatever the image says, so only this task changes its log. After a failure or a
//! restart the work begins again, and finds what is left of it.

use super::{DeferredActions, Partition, ROLE_RETRY_MS, RoleState, State};
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use std::sync::Arc;
use strandline_core::partition::{Rewinding, RewoundTopic};
use strandline_metadata::links::Rewind;
use strandline_metadata::{Command, Image};
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::{LogError, PartitionLog};

/// Pause before `EndRewind` is proposed again.
const END_RETRY_MS: u64 = 5_000;

/// A replica's progress with the rewind of its partition.
#[derive(Debug, Default)]
pub(super) struct RewindState {
    /// The rewind in the applied image.
    pub agreed: Option<Rewind>,
    /// A task is cutting the log.
    pub is_running: bool,
    /// The newest rewind that this process has carried out.
    done: Option<LeaderEpoch>,
    /// The last attempt failed, and is listed as a problem.
    has_failed: bool,
    /// Earliest time for proposing `EndRewind`.
    end_at_ms: u64,
}

impl Partition {
    /// Leads in `epoch`, at once or after the cut that the image asks for.
    pub(super) fn lead_or_rewind(&self, state: &mut State, image: &Image, epoch: LeaderEpoch, now_ms: u64) {
        if self.begin_aligning(state, epoch) {
            return;
        }
        let pending = state.rewind.agreed.filter(|rewind| Some(rewind.leader_epoch) != state.rewind.done);
        let topic =
            RewoundTopic { pulls: state.link.pulls(), is_compacted: state.settings.log.compaction.is_some() };
        let due = |rewind| Rewinding::due(rewind, epoch, topic, self.hold_log(), self.log.has_transactions());
        let Some(work) = pending.and_then(due) else {
            return match state.rewind.agreed.filter(|it| !topic.pulls && self.log.log_end() < it.offset) {
                Some(rewind) => self.give_up_spare(state, rewind, epoch),
                None => self.begin_leading(state, image, now_ms),
            };
        };
        let Some(partition) = self.this.upgrade() else { return };
        state.rewind.is_running = true;
        crate::env::spawn(async move {
            let result = partition.cut_log(work).await;
            partition.finish_cut(work.rewind().offset, Some(work.rewind().leader_epoch), result);
        });
    }

    /// Proposes a rewind to the log end, because the topic has opened before the log was copied up to `rewind` again.
    fn give_up_spare(&self, state: &mut State, rewind: Rewind, leader_epoch: LeaderEpoch) {
        let Some(partition) = self.this.upgrade() else { return };
        let offset = self.log.log_end();
        let copied = state.replica.high_watermark().min(offset);
        state.rewind.is_running = true;
        crate::env::spawn(async move {
            partition.drop_spare(rewind.leader_epoch, Some(copied)).await;
            let command = Command::RewindPartition { tp: partition.tp, leader_epoch, offset };
            let proposed = partition.context.metadata.propose(command, PROPOSE_DEADLINE).await;
            let topic = &partition.topic;
            let number = partition.tp.partition.get();
            match &proposed {
                Ok(_) => tracing::warn!(%topic, partition = number, from = %offset, until = %rewind.offset,
                    "the topic has opened before cut records were copied again; `strandline migrate lost` prints them"),
                Err(error) => {
                    tracing::debug!(%topic, partition = number, %error, "cannot take groups back to the log end yet")
                }
            }
            // After a success, this node's image may have yet to show it.
            let now_ms = partition.context.now_ms();
            let has_changed = partition
                .context
                .image()
                .partition(partition.tp)
                .is_none_or(|it| it.leader_epoch != leader_epoch);
            {
                let mut state = partition.state.lock();
                state.rewind.is_running = false;
                state.retry_role_at_ms = Some(if has_changed { now_ms } else { now_ms + ROLE_RETRY_MS });
            }
            partition.retry_role_if_due(now_ms);
            partition.schedule_tick();
        });
    }

    /// Takes the rewind from a new image. One that has ended with no new history since has all its spare records back.
    pub(super) fn apply_rewind(&self, state: &mut State, image: &Image, unclean_epoch: LeaderEpoch) {
        let before = std::mem::replace(&mut state.rewind.agreed, image.links.rewind(self.tp));
        if before.is_some_and(|it| it.leader_epoch == unclean_epoch)
            && state.rewind.agreed.is_none()
            && let Some(partition) = self.this.upgrade()
        {
            crate::env::spawn(async move { partition.drop_spare(unclean_epoch, None).await });
        }
    }

    async fn drop_spare(&self, epoch: LeaderEpoch, copied: Option<Offset>) {
        if let Err(error) = self.on_reader(move |log| log.drop_spare(epoch, copied)).await {
            tracing::warn!(partition = %self.tp, %error, "cannot delete records in orphaned/ that were copied again");
        }
    }

    async fn cut_log(&self, mut work: Rewinding) -> Result<(), ServeError> {
        let Rewind { leader_epoch, offset } = work.rewind();
        if self.log.log_end() > offset {
            let kept = self.on_reader(move |log| log.keep_lost(offset, leader_epoch)).await;
            kept.map_err(|error| self.read_error(error))?;
        }
        loop {
            let open =
                self.on_reader(|log| log.prepare_append().and_then(|()| log.open_transactions())).await;
            let oldest_open =
                open.map_err(|error| self.read_error(error))?.first().map(|open| open.first_offset);
            let Some(to) = work.next_cut(self.log.log_end(), oldest_open) else { return Ok(()) };
            // The objects below the remote end know the outcome of their transactions. An empty log has no open one.
            let remote_end = self.state.lock().remote.as_ref().map_or(Offset::ZERO, |remote| remote.end());
            let (to, empties) = (to.max(remote_end), to < remote_end);
            let kept = self.on_reader(move |log| log.keep_spare(to, offset, leader_epoch)).await;
            kept.map_err(|error| self.read_error(error))?;
            self.truncate_idle(to, empties)?;
        }
    }

    /// Truncates or resets the log of a replica without a role.
    pub(super) fn change_idle_log(
        &self,
        change: impl FnOnce(&Arc<PartitionLog>) -> Result<(), LogError>,
    ) -> Result<(), ServeError> {
        let mut state = self.state.lock();
        if state.stopped {
            return Err(ServeError::ShuttingDown);
        }
        change(&self.log).map_err(|error| ServeError::Storage(error.to_string()))?;
        state.replica.truncated(self.log.log_start(), self.log.log_end());
        state.replica.lower_high_watermark(self.log.log_end());
        Ok(())
    }

    fn truncate_idle(&self, to: Offset, empties: bool) -> Result<(), ServeError> {
        let from = self.log.log_end();
        self.change_idle_log(|log| {
            if empties || to <= log.log_start() { log.reset_to(to) } else { log.truncate_to(to).map(drop) }
        })?;
        tracing::warn!(topic = %self.topic, partition = self.tp.partition.get(), %from, to = %self.log.log_end(),
            "cut the log to agree with the other cluster; `strandline migrate lost` prints the records that it lacks");
        Ok(())
    }

    /// Takes a role again after a cut at `offset`. `completes` is the rewind that its success has carried out.
    pub(super) fn finish_cut(
        &self,
        offset: Offset,
        completes: Option<LeaderEpoch>,
        result: Result<(), ServeError>,
    ) {
        let now_ms = self.context.now_ms();
        {
            let mut state = self.state.lock();
            state.rewind.is_running = false;
            match result {
                Ok(()) => {
                    state.rewind.done = completes.or(state.rewind.done);
                    state.retry_role_at_ms = Some(now_ms);
                    self.clear_rewind_problem(&mut state);
                }
                Err(_) if state.stopped => {}
                Err(error) => {
                    let topic = &self.topic;
                    let partition = self.tp.partition;
                    let text = format!(
                        "cannot cut topic {topic}, partition {partition} at offset {offset} and keep the cut records in \
                         orphaned/: {error}; the partition is unavailable until that succeeds"
                    );
                    self.context.problems.set(&self.rewind_problem(), text);
                    (state.rewind.has_failed, state.retry_role_at_ms) = (true, Some(now_ms + ROLE_RETRY_MS));
                }
            }
        }
        self.retry_role_if_due(now_ms);
        self.schedule_tick();
    }

    /// Takes back the report of a failed attempt.
    pub(super) fn clear_rewind_problem(&self, state: &mut State) {
        if std::mem::take(&mut state.rewind.has_failed) {
            self.context.problems.clear(&self.rewind_problem());
        }
    }

    fn rewind_problem(&self) -> String {
        format!("rewind:{}", self.tp)
    }

    /// Lets the metadata forget the rewind once a record after the cut is acknowledged. Every replica that may be elected
    /// has that record, so none of them would cut. The records up to the rewind's offset must be acknowledged too.
    pub(super) fn end_rewind_if_due(&self, state: &mut State, now_ms: u64, deferred: &mut DeferredActions) {
        if !matches!(state.role, RoleState::Idle) {
            self.clear_rewind_problem(state);
        }
        let (Some(Rewind { leader_epoch, offset }), RoleState::Leader(leading)) =
            (state.rewind.agreed, &state.role)
        else {
            return;
        };
        let first = self.log.epoch_start_above(LeaderEpoch(leader_epoch.get() - 1));
        let high_watermark = leading.core.high_watermark();
        let is_acknowledged = first.is_some_and(|first| first < high_watermark) && offset <= high_watermark;
        if is_acknowledged && now_ms >= state.rewind.end_at_ms && deferred.propose.is_none() {
            state.rewind.end_at_ms = now_ms + END_RETRY_MS;
            deferred.propose = Some(Command::EndRewind { tp: self.tp, leader_epoch });
        }
    }
}
