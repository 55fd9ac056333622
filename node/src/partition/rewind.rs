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
//! The work is a [`LogCut`], so the replica has no role meanwhile.
//!
//! Meanwhile the status counts spare records as behind, and gives no seconds. While the log there ends below the
//! rewind's offset, the difference counts as behind too, and a switch waits. Spare records are deleted without a
//! comparison with those that come back, also if the cut was too high. The list of lost records may name too many:
//! spare ones that are back, if the leader changed before the topic opened, or if another rewind or an unclean election
//! came before they were deleted; and aborted ones whose marker was cut. It names the upper part of a divided batch
//! twice.

use super::cut::LogCut;
use super::{DeferredActions, Partition, ROLE_RETRY_MS, RoleState, State};
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use strandline_core::partition::{PendingRewind, RewoundTopic};
use strandline_metadata::links::Rewind;
use strandline_metadata::{Command, Image};
use strandline_record::{LeaderEpoch, Offset};

/// The partition's side: only these methods see its state.
impl Partition {
    /// Takes the rewind from a new image, and deletes the spare records that the log has again.
    pub(super) fn apply_rewind(&self, state: &mut State, image: &Image, unclean_epoch: LeaderEpoch) {
        let has_spare_back = state.rewind.apply(image.links.rewind(self.tp), unclean_epoch);
        if has_spare_back && let Some(partition) = self.this.upgrade() {
            crate::env::spawn(async move { drop_spare(&partition, unclean_epoch, None).await });
        }
    }

    /// Leads in `epoch`, at once or after the cut that the image asks for.
    pub(super) fn lead_or_rewind(&self, state: &mut State, image: &Image, epoch: LeaderEpoch, now_ms: u64) {
        if self.begin_aligning(state, epoch) {
            return;
        }
        let pulls = state.link.pulls();
        let topic = RewoundTopic { pulls, is_compacted: state.settings.log.compaction.is_some() };
        if let Some(rewind) = state.rewind.pending()
            && let Some(work) =
                PendingRewind::due(rewind, epoch, topic, self.hold_log(), self.log.has_transactions())
        {
            let Some(cut) = LogCut::begin(self, &mut state.cut) else { return };
            crate::env::spawn(Rewinder { cut }.carry_out(work));
            return;
        }
        let log_end = self.log.log_end();
        if let Some(rewind) = state.rewind.out_of_reach(pulls, log_end) {
            let Some(cut) = LogCut::begin(self, &mut state.cut) else { return };
            let copied = state.replica.high_watermark().min(log_end);
            let next = Rewind { leader_epoch: epoch, offset: log_end };
            crate::env::spawn(Rewinder { cut }.give_up_spare(rewind, copied, next));
            return;
        }
        self.begin_leading(state, image, now_ms);
    }

    /// Lets the metadata forget the rewind once no replica would cut its log for it any more.
    pub(super) fn end_rewind_if_due(&self, state: &mut State, now_ms: u64, deferred: &mut DeferredActions) {
        if !matches!(state.role, RoleState::Idle) {
            state.cut.clear_problem(&self.context, self.tp);
        }
        let RoleState::Leader(leading) = &state.role else { return };
        let Some(Rewind { leader_epoch, .. }) = state.rewind.agreed() else { return };
        if deferred.propose.is_some() {
            return;
        }
        let first_after_cut = self.log.epoch_start_above(LeaderEpoch(leader_epoch.get() - 1));
        if state.rewind.take_due_end(first_after_cut, leading.core.high_watermark(), now_ms) {
            deferred.propose = Some(Command::EndRewind { tp: self.tp, leader_epoch });
        }
    }
}

/// The task of a replica that has work to do for a rewind before it leads.
struct Rewinder {
    cut: LogCut,
}

impl Rewinder {
    async fn carry_out(self, work: PendingRewind) {
        let result = self.cut_log(work).await;
        self.cut.finish_rewind(work.rewind(), result);
    }

    async fn cut_log(&self, mut work: PendingRewind) -> Result<(), ServeError> {
        let partition = self.cut.partition();
        let Rewind { leader_epoch, offset } = work.rewind();
        if partition.log.log_end() > offset {
            let kept = partition.on_reader(move |log| log.keep_lost(offset, leader_epoch)).await;
            kept.map_err(|error| partition.read_error(error))?;
        }
        loop {
            let open =
                partition.on_reader(|log| log.prepare_append().and_then(|()| log.open_transactions())).await;
            let open = open.map_err(|error| partition.read_error(error))?;
            let oldest_open = open.first().map(|open| open.first_offset);
            let Some(wanted) = work.next_cut(partition.log.log_end(), oldest_open) else { return Ok(()) };
            // The objects below the remote end know the outcome of their transactions. An empty log has no open one.
            let remote_end = partition.remote_end();
            let empties = wanted < remote_end;
            let to = wanted.max(remote_end);
            let kept = partition.on_reader(move |log| log.keep_spare(to, offset, leader_epoch)).await;
            kept.map_err(|error| partition.read_error(error))?;
            self.truncate(to, empties)?;
        }
    }

    fn truncate(&self, to: Offset, empties: bool) -> Result<(), ServeError> {
        let partition = self.cut.partition();
        let from = partition.log.log_end();
        self.cut.change_log(|log| {
            if empties || to <= log.log_start() { log.reset_to(to) } else { log.truncate_to(to).map(drop) }
        })?;
        tracing::warn!(topic = %partition.topic, partition = partition.tp.partition.get(), %from,
            to = %partition.log.log_end(),
            "cut the log to agree with the other cluster; `strandline migrate lost` prints the records that it lacks");
        Ok(())
    }

    /// Proposes `next`, a rewind to the log end, because the topic has opened before the log was copied up to `rewind`
    /// again. The spare records below `copied` are back in the log.
    async fn give_up_spare(self, rewind: Rewind, copied: Offset, next: Rewind) {
        let partition = self.cut.partition();
        drop_spare(partition, rewind.leader_epoch, Some(copied)).await;
        let Rewind { leader_epoch, offset } = next;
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
        let image = partition.context.image();
        let has_changed =
            image.partition(partition.tp).is_none_or(|agreed| agreed.leader_epoch != leader_epoch);
        self.cut.finish_unchanged(if has_changed { 0 } else { ROLE_RETRY_MS });
    }
}

async fn drop_spare(partition: &Partition, epoch: LeaderEpoch, copied: Option<Offset>) {
    if let Err(error) = partition.on_reader(move |log| log.drop_spare(epoch, copied)).await {
        tracing::warn!(partition = %partition.tp, %error, "cannot delete records in orphaned/ that were copied again");
    }
}
