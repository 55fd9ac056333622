//! One replica in one process: which role it takes, and the state that passes from one role to the next.
//!
//! The caller owns the log and the [`Leader`] or [`Follower`] of the current role. It gets them here and hands
//! them back when the role ends.
//!
//! Invariants:
//! * a leadership that has ended is not resumed in the same leader epoch;
//! * a role begins only on a log without known damage and without records of a later leader epoch;
//! * a damaged log is repaired only when the image shows the report and a leader.

use super::role::{Damage, IdleReason, Role, damage_reported, desired_role};
use super::{Follower, FollowerStart, Leader, LeaderConfig, LeaderStart};
use strandline_metadata::{Image, Partition};
use strandline_record::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicPartition};

/// Pause before a damage report that had no effect is sent again.
const REPORT_RETRY_MS: u64 = 1_000;

/// One replica in one process. See the module's documentation.
#[derive(Debug)]
pub struct Replica {
    me: BrokerId,
    tp: TopicPartition,
    /// `None` while the replica neither leads nor follows.
    role: Option<Role>,
    /// The newest leader epoch in which this process stopped leading. It never leads in that epoch again: the
    /// second leader state would not know the proposals of the first.
    led_until: Option<LeaderEpoch>,
    damage: Option<Damage>,
    reported_at_ms: Option<u64>,
    /// High watermark at the end of the last role.
    high_watermark: Offset,
    /// The leader epoch in which `high_watermark` was learnt; 0: in none yet.
    high_watermark_epoch: LeaderEpoch,
    /// High watermark from before the restart. A leader begins with it if this process has learnt none. It is above
    /// the log end if the disk has lost records.
    saved_high_watermark: Option<(Offset, LeaderEpoch)>,
    truncations: u64,
    /// Number of the last fetch request. The numbers grow across roles.
    last_request: u64,
}

/// Work for the caller after [`Replica::image`].
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleChange {
    /// The replica keeps leading or following. Pass the image on to the leader.
    Keep,
    /// End the current role, if there is one, and take this one ([`Replica::lead`], [`Replica::follow`]).
    Take(Role),
    /// Mark the log as damaged from this offset on, then ask again.
    MarkDamaged { from: Offset },
    /// End the current role and truncate the log at the damage. If that succeeds, call [`Replica::lost_end_truncated`]
    /// and ask again.
    TruncateLostEnd { follows: bool },
}

/// Result of [`Replica::note_damage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageChange {
    /// The current role must end.
    Found,
    /// The replica may take a role again.
    Gone,
}

/// Offsets of the log when a role begins.
#[derive(Clone, Copy, Debug)]
pub struct LogState {
    pub start: Offset,
    pub end: Offset,
    pub flushed: Offset,
    /// Leader epoch of the last record; `None` if the log is empty.
    pub last_epoch: Option<LeaderEpoch>,
}

impl Replica {
    /// A replica whose log has just been opened. `is_damaged` is the result of the log's recovery.
    pub fn new(
        me: BrokerId,
        tp: TopicPartition,
        log_start: Offset,
        saved_high_watermark: Option<(Offset, LeaderEpoch)>,
        is_damaged: bool,
    ) -> Self {
        Replica {
            me,
            tp,
            role: None,
            led_until: None,
            damage: is_damaged.then_some(Damage { found_in: None }),
            reported_at_ms: None,
            high_watermark: log_start,
            high_watermark_epoch: LeaderEpoch(0),
            saved_high_watermark,
            truncations: 0,
            last_request: 0,
        }
    }

    // ---- roles ----

    /// Decides the role under `image`. `registered` is the broker epoch of this process, `None` before it has
    /// one. `start_above` returns the offset of the log's first record with a leader epoch above the given one.
    pub fn image(
        &mut self,
        image: &Image,
        registered: Option<BrokerEpoch>,
        start_above: impl FnOnce(LeaderEpoch) -> Option<Offset>,
    ) -> RoleChange {
        let role = desired_role(self.me, registered, image, self.tp, self.damage);
        let epoch = match role {
            Role::Idle(_) => return RoleChange::Take(role),
            // The image is older than the event that ended this leadership.
            Role::Leader { epoch } if self.led_until.is_some_and(|until| epoch <= until) => {
                return RoleChange::Take(Role::Idle(IdleReason::NoLeader));
            }
            Role::Leader { epoch } | Role::Follower { epoch, .. } => epoch,
        };
        if self.damage.is_some() {
            return RoleChange::TruncateLostEnd { follows: matches!(role, Role::Follower { .. }) };
        }
        // Records of a later epoch are impossible without bit rot: their writer had an image with that epoch, and
        // the image here is newer, because it contains this process's registration. The epoch in a batch header
        // is not covered by the checksum, and batches that recovery accepts from a segment beyond the checkpoint
        // (`flush=interval`, `flush=os`) are not compared with anything else.
        if let Some(from) = start_above(epoch) {
            self.note_damage(true, image);
            return RoleChange::MarkDamaged { from };
        }
        if self.role == Some(role) { RoleChange::Keep } else { RoleChange::Take(role) }
    }

    /// Begins to lead in the epoch of `image`.
    pub fn lead(&mut self, image: &Image, config: LeaderConfig, log: LogState, now_ms: u64) -> Leader {
        let (high_watermark, high_watermark_epoch) = self.known_high_watermark();
        let leader = Leader::new(LeaderStart {
            me: self.me,
            tp: self.tp,
            image,
            config,
            log_start: log.start,
            log_end: log.end,
            flushed: log.flushed,
            high_watermark: high_watermark.min(log.end),
            high_watermark_epoch,
            truncations: self.truncations,
            now_ms,
        });
        self.role = Some(Role::Leader { epoch: leader.epoch() });
        leader
    }

    pub fn stop_leading(&mut self, leader: &Leader) {
        self.role = None;
        self.led_until = self.led_until.max(Some(leader.epoch()));
        self.high_watermark = leader.high_watermark();
        self.high_watermark_epoch = leader.epoch();
    }

    /// The state in which this replica would begin to follow `leader`, the leader of `agreed`. The caller
    /// handles [`FollowerStart::must_restart_at_zero`] and passes it to [`Replica::follow`].
    pub fn follower_start(
        &self,
        leader: BrokerId,
        agreed: &Partition,
        broker_epoch: BrokerEpoch,
        log: LogState,
    ) -> FollowerStart {
        FollowerStart {
            tp: self.tp,
            leader,
            epoch: agreed.leader_epoch,
            broker_epoch,
            unclean_epoch: agreed.unclean_epoch,
            is_member: agreed.isr.contains(&self.me) || agreed.elr.contains(&self.me),
            log_start: log.start,
            log_end: log.end,
            last_epoch: log.last_epoch,
            flushed: log.flushed,
            high_watermark: self.high_watermark.clamp(log.start, log.end),
            high_watermark_epoch: self.high_watermark_epoch,
            truncations: self.truncations,
            last_number: self.last_request,
        }
    }

    pub fn follow(&mut self, start: FollowerStart) -> Follower {
        self.role = Some(Role::Follower { leader: start.leader, epoch: start.epoch });
        Follower::new(start)
    }

    pub fn stop_following(&mut self, follower: &Follower) {
        self.role = None;
        self.high_watermark = follower.high_watermark();
        self.high_watermark_epoch = follower.high_watermark_epoch();
        self.truncations = follower.truncations();
        self.last_request = follower.last_number();
    }

    /// The high watermark at the end of the last role, or the log start before the first.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// The high watermark with which this replica begins to lead, and the epoch in which it was learnt.
    pub fn known_high_watermark(&self) -> (Offset, LeaderEpoch) {
        let saved = self.saved_high_watermark.filter(|_| self.high_watermark_epoch == LeaderEpoch(0));
        saved.unwrap_or((self.high_watermark, self.high_watermark_epoch))
    }

    /// Number of truncations of the log, without those of a follower that has not stopped yet.
    pub fn truncations(&self) -> u64 {
        self.truncations
    }

    // ---- damage ----

    pub fn is_damaged(&self) -> bool {
        self.damage.is_some()
    }

    /// Notes whether the log is marked as damaged now.
    pub fn note_damage(&mut self, is_marked: bool, image: &Image) -> Option<DamageChange> {
        match self.damage {
            None if is_marked => {
                let found_in = image.partition(self.tp).map(|agreed| agreed.leader_epoch);
                self.damage = Some(Damage { found_in });
                self.reported_at_ms = None;
                Some(DamageChange::Found)
            }
            // The damage was older than this process, and the bytes are intact after all. Damage that ended a role
            // of this process is reported in any case: only a new leader epoch gives the partition a leader again.
            Some(Damage { found_in: None }) if !is_marked => {
                self.damage = None;
                Some(DamageChange::Gone)
            }
            _ => None,
        }
    }

    /// Whether there is damage that `agreed` does not record yet. Reports end then, not with the repair: each
    /// applied report begins a leader epoch, and without another replica to fetch from, they would continue
    /// forever.
    pub fn has_unreported_damage(&self, registered: BrokerEpoch, agreed: &Partition) -> bool {
        self.damage.is_some_and(|damage| !damage_reported(self.me, registered, damage, agreed))
    }

    /// Whether the caller must propose `ReplicaDamaged` now. If so, the next report is due after a pause.
    pub fn take_due_report(&mut self, registered: BrokerEpoch, agreed: &Partition, now_ms: u64) -> bool {
        let is_due = self.has_unreported_damage(registered, agreed)
            && self.reported_at_ms.is_none_or(|at| now_ms.saturating_sub(at) >= REPORT_RETRY_MS);
        if is_due {
            self.reported_at_ms = Some(now_ms);
        }
        is_due
    }

    /// The log has been truncated to these offsets, and has no damage left.
    pub fn lost_end_truncated(&mut self, log_start: Offset, log_end: Offset) {
        self.damage = None;
        self.truncated(log_start, log_end);
    }

    /// The log has been truncated to these offsets while the replica had no role.
    pub fn truncated(&mut self, log_start: Offset, log_end: Offset) {
        self.truncations += 1;
        self.high_watermark = self.high_watermark.min(log_end).max(log_start);
    }

    /// Visible records from `offset` on are given up, and the next role may cut them.
    pub fn lower_high_watermark(&mut self, offset: Offset) {
        self.high_watermark = self.high_watermark.min(offset);
        self.saved_high_watermark =
            self.saved_high_watermark.map(|(saved, epoch)| (saved.min(offset), epoch));
    }
}
