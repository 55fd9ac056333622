//! Repair of damaged logs. A damaged replica takes no role until the metadata records the damage; then its
//! log is truncated and fetched again.

use super::{DeferredActions, IdleReason, Partition, ROLE_RETRY_MS, RoleState, State};
use strandline_core::partition::{Damage, damage_reported};
use strandline_metadata::{Command, Image};
use strandline_record::{LeaderEpoch, Offset};

/// Pause before a damage report that had no effect is sent again.
const REPORT_RETRY_MS: u64 = 1_000;

impl Partition {
    /// Checks whether a read, the scrub or recovery has marked the log as damaged, and reports it.
    pub fn check_for_damage(&self) {
        let now_ms = self.context.now_ms();
        let mut deferred = DeferredActions::default();
        {
            let mut state = self.state.lock();
            let image = self.context.image();
            self.note_damage(&mut state, Some(&image));
            if state.damage.is_some() && !matches!(state.role, RoleState::Idle(_)) {
                // From detection until the report is committed, the replica neither leads nor fetches.
                self.end_role(&mut state, IdleReason::Damaged, &mut deferred);
            }
            if let Some(agreed) = image.partition(self.tp) {
                self.report_damage(&mut state, agreed, now_ms, &mut deferred);
            }
        }
        self.carry_out(deferred);
    }

    pub(super) fn note_damage(&self, state: &mut State, image: Option<&Image>) {
        if state.damage.is_none() && self.log.damaged().is_some() {
            let found_in = image.and_then(|image| image.partition(self.tp)).map(|agreed| agreed.leader_epoch);
            state.damage = Some(Damage { found_in });
            self.context.meters.partitions.damage_found.inc();
            state.reported_at_ms = None;
        }
        // The damage was older than this process, and the bytes are intact after all. Damage that ended a role of this
        // process is reported in any case: only a new leader epoch gives the partition a leader again.
        if state.damage.is_some_and(|damage| damage.found_in.is_none()) && self.log.damaged().is_none() {
            state.damage = None;
            state.retry_role_at_ms = Some(self.context.now_ms());
        }
    }

    /// Marks the log as damaged if it holds records of a later leader epoch than the one that this replica
    /// takes part in. Such records are impossible without bit rot: their writer had an image with that epoch,
    /// and the image here is newer, because it contains this process's registration. The epoch in a batch
    /// header is not covered by the checksum, and batches that recovery accepts from a segment beyond the
    /// checkpoint (`flush=interval`, `flush=os`) are not compared with anything else.
    pub(super) fn check_leader_epochs(&self, state: &mut State, image: &Image, epoch: LeaderEpoch) {
        if state.damage.is_some() {
            return;
        }
        if let Some(from) = self.log.epoch_start_above(epoch) {
            tracing::error!(partition = %self.tp, topic = %self.topic, %from, agreed = %epoch,
                "the log has records of a leader epoch that has not begun, so it is damaged");
            self.log.mark_damaged(from);
            self.note_damage(state, Some(image));
        }
    }

    /// Reports the damage until the metadata records it. Not until it is repaired: each applied report begins a
    /// leader epoch, and without another replica to fetch from, reports would go on forever.
    pub(super) fn report_damage(
        &self,
        state: &mut State,
        agreed: &strandline_metadata::Partition,
        now_ms: u64,
        deferred: &mut DeferredActions,
    ) {
        let (Some(damage), Some(epoch)) = (state.damage, self.context.broker_epoch()) else { return };
        // Meanwhile the bytes may have been found intact.
        let from = self.log.damaged().unwrap_or_else(|| self.log.log_end());
        if damage_reported(self.context.id, epoch, damage, agreed) {
            return;
        }
        if state.reported_at_ms.is_some_and(|at| now_ms.saturating_sub(at) < REPORT_RETRY_MS) {
            return;
        }
        state.reported_at_ms = Some(now_ms);
        tracing::warn!(partition = %self.tp, topic = %self.topic, %from, "this replica is damaged; reporting it");
        deferred.propose = Some(Command::ReplicaDamaged { id: self.context.id, epoch, tp: self.tp, from });
    }

    /// Truncates the log at the damage, once the report is committed and the partition has a leader. What is found
    /// intact by then stays. A follower empties a compacted log instead: beyond the damage there may have been tombstones
    /// that the other replicas have removed since.
    pub(super) fn repair(&self, state: &mut State, follows: bool) {
        let empties =
            follows && state.settings.log.compaction.is_some() && self.log.examine_damage().is_some();
        let repaired = match empties {
            true => self.log.reset_to(Offset::ZERO).map(|()| Offset::ZERO),
            false if follows => self.log.repair(),
            false => self.log.repair_as_leader(),
        };
        match repaired {
            Ok(end) => {
                tracing::info!(partition = %self.tp, %end, "removed damaged records; fetching them again");
                self.context.meters.partitions.damage_repaired.inc();
                state.damage = None;
                state.reported_at_ms = None;
                state.truncations += 1;
                state.high_watermark = state.high_watermark.min(end).max(self.log.log_start());
            }
            Err(error) => {
                tracing::error!(partition = %self.tp, %error, "cannot truncate the damaged log");
                state.retry_role_at_ms = Some(self.context.now_ms() + ROLE_RETRY_MS);
            }
        }
    }
}
