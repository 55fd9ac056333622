//! Logs that have lost their end. Such a replica takes no role until the metadata records the damage; then its log is
//! truncated and fetched again. [`super::repair`] repairs damage in front of the end.
//!
//! Only a follower may empty its log instead, because it can fetch all records again.

use super::cut::LogCut;
use super::{DeferredActions, Partition, ROLE_RETRY_MS, RoleState, State, tombstones};
use crate::error::ServeError;
use std::path::PathBuf;
use std::time::Duration;
use strandline_core::partition::{DamageChange, Leader};
use strandline_metadata::{Command, Image};
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::RepairError;

/// Interval between checks whether a log that began again has caught up.
const CATCH_UP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A log's lost end, and what the cut there depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LostEnd {
    from: Offset,
    /// The log is compacted, and will be continued from another replica.
    may_miss_tombstones: bool,
}

/// The cut at a lost end, once `orphaned/` has the records that it removes.
#[derive(Clone, Copy, Debug)]
pub(super) struct PreparedCut {
    end: LostEnd,
    /// The log must begin again.
    empties: bool,
}

impl Partition {
    /// Checks whether a read, the scrub or recovery has marked the log as damaged, and reports it.
    pub fn check_for_damage(&self) {
        let now_ms = self.context.now_ms();
        self.event(|state, deferred| {
            let image = self.context.image();
            self.repair_new_ranges(state);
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
        match state.replica.note_damage(self.log.lost_end_mark().is_some(), image) {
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
        let from = self.log.lost_end_mark().unwrap_or_else(|| self.log.log_end());
        tracing::warn!(partition = %self.tp, topic = %self.topic, %from, "this replica is damaged; reporting it");
        deferred.propose = Some(Command::ReplicaDamaged { id: self.context.id, epoch, tp: self.tp, from });
    }

    /// Truncates the log at the damage and returns whether that is done. Records that it cuts are copied to `orphaned/`
    /// first. A follower empties a compacted log instead, if [`tombstones`] says so.
    pub(super) fn truncate_lost_end(&self, state: &mut State, follows: bool) -> bool {
        let tp = self.tp;
        assert!(state.replica.is_damaged(), "{tp}: a log without a lost end is truncated");
        assert!(matches!(state.role, RoleState::Idle), "{tp}: a lost end is truncated under a role");
        assert!(!state.cut.is_running(), "{tp}: a lost end is truncated while a task cuts the log");
        let mut empties = false;
        if let Some(from) = self.log.lost_end_mark() {
            let may_miss_tombstones = follows && state.settings.log.compaction.is_some();
            let end = LostEnd { from, may_miss_tombstones };
            if let Some(prepared) = state.prepared_cut
                && prepared.end == end
            {
                empties = prepared.empties;
            } else if may_miss_tombstones || from < self.log.log_end() {
                self.begin_preparing_cut(state, end);
                return false;
            }
        }
        let truncated = if empties {
            assert!(follows, "{tp}: a replica empties its log before it leads");
            self.log.reset_to(Offset::ZERO).map(|()| Offset::ZERO)
        } else {
            self.log.truncate_at_mark()
        };
        match truncated {
            Ok(end) => {
                tracing::info!(partition = %self.tp, %end, "removed damaged records; fetching them again");
                self.context.meters.partitions.damage_repaired.inc();
                state.prepared_cut = None;
                state.replica.lost_end_truncated(self.log.log_start(), end);
                true
            }
            Err(error) => {
                tracing::error!(partition = %self.tp, %error, "cannot truncate the damaged log");
                state.retry_role_at_ms = Some(self.context.now_ms() + ROLE_RETRY_MS);
                false
            }
        }
    }

    /// Runs [`prepare_cut`] in the background. The image is applied again afterwards.
    fn begin_preparing_cut(&self, state: &mut State, end: LostEnd) {
        let Some(cut) = LogCut::begin(self, &mut state.cut) else { return };
        let (high_watermark, _) = state.known_high_watermark();
        crate::env::spawn(prepare_cut(cut, end, high_watermark));
    }

    /// Copies the segments from `from` on to `orphaned/`. If the cut `empties` the log, it makes a second copy of all
    /// segments, and returns its directory.
    async fn keep_cut_records(&self, from: Offset, empties: bool) -> Result<Option<PathBuf>, ServeError> {
        let kept = self.on_disk(move |log| {
            log.keep_segments(from)?;
            let start = log.log_start();
            if empties && start < from { log.keep_segments(start) } else { Ok(None) }
        });
        let kept = kept.await;
        let in_sync = self.context.image().partition(self.tp).map_or(0, |it| it.isr.len());
        match kept {
            // Otherwise a log that takes half of its disk would never be in sync again.
            Err(RepairError::StorageFull) if in_sync >= 2 => {
                tracing::warn!(partition = %self.tp, %from, in_sync,
                    "no room for a copy of the records that are cut; other replicas are in sync");
                Ok(None)
            }
            kept => kept.map_err(|error| ServeError::Storage(error.to_string())),
        }
    }

    /// Deletes the copy of a log that began again, when the replica is in sync and has no damage. The copy stays if the
    /// partition begins another history than that of `unclean_epoch`.
    async fn delete_when_whole(&self, dir: PathBuf, unclean_epoch: Option<LeaderEpoch>) {
        loop {
            tokio::time::sleep(CATCH_UP_CHECK_INTERVAL).await;
            let image = self.context.image();
            let Some(agreed) = image.partition(self.tp) else { return };
            if Some(agreed.unclean_epoch) != unclean_epoch || self.state.view().stopped {
                return;
            }
            let is_intact = self.log.lost_end_mark().is_none() && self.log.damaged_ranges().is_empty();
            if is_intact && agreed.isr.contains(&self.context.id) {
                break;
            }
        }
        match self.on_disk(move |log| log.delete_kept_segments(&dir)).await {
            Ok(()) => {
                tracing::info!(partition = %self.tp, "the log is whole again; deleted its copy in orphaned/")
            }
            Err(error) => {
                tracing::warn!(partition = %self.tp, %error, "cannot delete the log's copy in orphaned/")
            }
        }
    }
}

/// Decides whether the log must begin again, and copies the records that the cut will remove to `orphaned/`.
async fn prepare_cut(cut: LogCut, end: LostEnd, high_watermark: Offset) {
    let partition = cut.partition().clone();
    let unclean_epoch = partition.context.image().partition(partition.tp).map(|it| it.unclean_epoch);
    let mut empties = false;
    let mut leader_has_visible_records = false;
    if end.may_miss_tombstones {
        let Some(comparison) = tombstones::compare(&partition, end.from).await else {
            return cut.finish_unchanged(ROLE_RETRY_MS);
        };
        empties = !comparison.may_continue;
        leader_has_visible_records =
            comparison.common_end > Offset::ZERO && comparison.common_end >= high_watermark.min(end.from);
    }
    let whole_copy = match partition.keep_cut_records(end.from, empties).await {
        Ok(whole_copy) => whole_copy,
        Err(error) => {
            partition.event(|state, _| state.prepared_cut = None);
            return cut.finish(end.from, Err(error));
        }
    };
    partition.event(|state, _| state.prepared_cut = Some(PreparedCut { end, empties }));
    cut.finish(end.from, Ok(()));
    if leader_has_visible_records && let Some(dir) = whole_copy {
        partition.context.unless_stopping(partition.delete_when_whole(dir, unclean_epoch)).await;
    }
}
