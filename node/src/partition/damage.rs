//! Logs that have lost their end. Such a replica takes no role until the metadata records the damage; then its
//! log is truncated and fetched again. [`super::repair`] mends damage in front of the end.

use super::cut::LogCut;
use super::{DeferredActions, Partition, ROLE_RETRY_MS, RoleState, State};
use crate::error::ServeError;
use strandline_core::partition::{DamageChange, Leader};
use strandline_metadata::{Command, Image};
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::RepairError;

impl Partition {
    /// Checks whether a read, the scrub or recovery has marked the log as damaged, and reports it.
    pub fn check_for_damage(&self) {
        let now_ms = self.context.now_ms();
        self.event(|state, deferred| {
            let image = self.context.image();
            self.tend_ranges(state);
            self.note_damage(state, &image);
            if state.replica.is_damaged() {
                // From detection until the report is committed, the replica neither leads nor fetches.
                self.end_role(state, deferred);
            }
            if let Some(agreed) = image.partition(self.tp) {
                self.report_damage(state, agreed, now_ms, deferred);
            }
        });
    }

    /// Treats the log as having lost its end at `from`, if `decide` agrees, and returns whether it did. `decide` gets
    /// the newest image, and the leader state if this replica leads. It runs under the lock, so that the high watermark
    /// cannot pass `from` any more.
    pub(super) fn lose_end_if(
        &self,
        from: Offset,
        decide: impl FnOnce(&Image, Option<&Leader>) -> bool,
    ) -> bool {
        self.event(|state, deferred| {
            let image = self.context.image();
            let leader = match &state.role {
                RoleState::Leader(leading) => Some(&leading.core),
                RoleState::Follower(_) | RoleState::Idle => None,
            };
            if !decide(&image, leader) {
                deferred.skips_tick = true;
                return false;
            }
            self.log.mark_damaged(from);
            self.note_damage(state, &image);
            if state.replica.is_damaged() {
                self.end_role(state, deferred);
            }
            true
        })
    }

    pub(super) fn note_damage(&self, state: &mut State, image: &Image) {
        match state.replica.note_damage(self.log.damaged().is_some(), image) {
            Some(DamageChange::Found) => self.context.meters.partitions.damage_found.inc(),
            Some(DamageChange::Gone) => state.retry_role_at_ms = Some(self.context.now_ms()),
            None => {}
        }
    }

    /// Marks the log as damaged where it has records of a later leader epoch than `agreed`.
    pub(super) fn mark_damaged(&self, from: Offset, agreed: LeaderEpoch) {
        tracing::error!(partition = %self.tp, topic = %self.topic, %from, %agreed,
            "the log has records of a leader epoch that has not begun, so it is damaged");
        self.log.mark_damaged(from);
        self.context.meters.partitions.damage_found.inc();
    }

    /// Reports the damage until the metadata records it.
    pub(super) fn report_damage(
        &self,
        state: &mut State,
        agreed: &strandline_metadata::Partition,
        now_ms: u64,
        deferred: &mut DeferredActions,
    ) {
        let Some(epoch) = self.context.broker_epoch() else { return };
        if !state.replica.take_due_report(epoch, agreed, now_ms) {
            return;
        }
        // Meanwhile the bytes may have been found intact.
        let from = self.log.damaged().unwrap_or_else(|| self.log.log_end());
        tracing::warn!(partition = %self.tp, topic = %self.topic, %from, "this replica is damaged; reporting it");
        deferred.propose = Some(Command::ReplicaDamaged { id: self.context.id, epoch, tp: self.tp, from });
    }

    /// Truncates the log at the damage and returns whether that is done. Records that it cuts are copied to `orphaned/`
    /// first. A follower empties a compacted log instead: beyond the damage there may have been tombstones that the
    /// other replicas have removed since.
    pub(super) fn repair(&self, state: &mut State, follows: bool) -> bool {
        let empties = follows && state.settings.log.compaction.is_some() && self.log.damaged().is_some();
        let cut = self.log.damaged().map(|from| if empties { self.log.log_start() } else { from });
        if let Some(from) = cut.filter(|from| *from < self.log.log_end())
            && state.kept_from.is_none_or(|kept| kept > from)
        {
            self.keep_before_repair(state, from);
            return false;
        }
        let repaired = match empties {
            true => self.log.reset_to(Offset::ZERO).map(|()| Offset::ZERO),
            false => self.log.cut_damage(),
        };
        match repaired {
            Ok(end) => {
                tracing::info!(partition = %self.tp, %end, "removed damaged records; fetching them again");
                self.context.meters.partitions.damage_repaired.inc();
                state.kept_from = None;
                state.replica.repaired(self.log.log_start(), end);
                true
            }
            Err(error) => {
                tracing::error!(partition = %self.tp, %error, "cannot truncate the damaged log");
                state.retry_role_at_ms = Some(self.context.now_ms() + ROLE_RETRY_MS);
                false
            }
        }
    }

    /// Copies the segments from `from` on in the background. The image is applied again afterwards.
    fn keep_before_repair(&self, state: &mut State, from: Offset) {
        let Some(cut) = LogCut::begin(self, &mut state.cut) else { return };
        crate::env::spawn(async move {
            let partition = cut.partition();
            let kept = partition.on_disk(move |log| log.keep_segments(from)).await;
            let in_sync = partition.context.image().partition(partition.tp).map_or(0, |it| it.isr.len());
            let kept = match kept {
                // Otherwise a log that takes half of its disk would never be in sync again.
                Err(RepairError::StorageFull) if in_sync >= 2 => {
                    tracing::warn!(partition = %partition.tp, %from, in_sync,
                        "no room for a copy of the records that are cut; other replicas are in sync");
                    Ok(())
                }
                kept => kept.map_err(|error| ServeError::Storage(error.to_string())),
            };
            partition.state.lock().kept_from = kept.is_ok().then_some(from);
            cut.finish(from, kept);
        });
    }
}
