//! Offsets of a replica, for inspection and for the controller.

use super::{Partition, RoleState, State};
use crate::error::ServeError;
use bytes::Bytes;
use strandline_core::controller::{LogEnd, LogEndReport};
use strandline_record::{BrokerId, FlushMode, LeaderEpoch, Offset, TopicPartition};

/// Epochs that a report names besides the last one. Older ones are below the saved high watermark.
const EARLIER_EPOCHS: usize = 8;

/// Role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaRole {
    Idle,
    Leader { epoch: LeaderEpoch },
    Follower { leader: BrokerId, epoch: LeaderEpoch },
}

/// Role and offsets of one replica. `log_start ≤ high_watermark ≤ log_end` and `flushed_end ≤ log_end` hold
/// in each role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionOffsets {
    pub tp: TopicPartition,
    pub role: ReplicaRole,
    /// First offset that clients can read, here or in the bucket.
    pub log_start: Offset,
    /// First offset on this replica's disk.
    pub local_start: Offset,
    /// Next offset to be written.
    pub log_end: Offset,
    /// Records below are durable on this replica, as far as the topic's flush mode promises.
    pub flushed_end: Offset,
    /// Records below are visible to consumers, as far as this replica knows.
    pub high_watermark: Offset,
    /// On the leader: the committed in-sync replicas and those of a pending change. Empty otherwise.
    pub maximal_isr: Vec<BrokerId>,
    /// Whether the log is marked as damaged from some offset on.
    pub damaged: bool,
    /// Offsets that this replica cannot read until they are repaired.
    pub damaged_ranges: Vec<std::ops::Range<Offset>>,
}

impl Partition {
    pub fn offsets(&self) -> PartitionOffsets {
        let state = self.state.view();
        let (role, high_watermark, maximal_isr) = match &state.role {
            RoleState::Idle => (ReplicaRole::Idle, state.replica.high_watermark(), Vec::new()),
            RoleState::Leader(leading) => (
                ReplicaRole::Leader { epoch: leading.core.epoch() },
                leading.core.high_watermark(),
                leading.core.maximal_isr().into_iter().collect(),
            ),
            RoleState::Follower(following) => (
                ReplicaRole::Follower { leader: following.leader, epoch: following.core.epoch() },
                following.core.high_watermark(),
                Vec::new(),
            ),
        };
        let local_start = self.log.log_start();
        PartitionOffsets {
            tp: self.tp,
            role,
            // The agreed start may be ahead of a replica that lags.
            log_start: state.log_start(local_start).min(high_watermark.max(local_start)),
            local_start,
            log_end: self.log.log_end(),
            flushed_end: self.log.flushed_end(),
            high_watermark,
            maximal_isr,
            damaged: self.log.lost_end_mark().is_some(),
            damaged_ranges: self.log.damaged_ranges(),
        }
    }

    /// Describes this log, up to a lost end, for an election. The caller adds what concerns the process. `None` while
    /// a leader or a power loss may still change the log.
    pub fn final_end(&self) -> Option<LogEndReport> {
        let state = self.state.view();
        let image = self.context.image();
        let agreed = image.partition(self.tp).filter(|agreed| agreed.leader.is_none())?;
        if state.stopped || state.cut.is_running() || !matches!(state.role, RoleState::Idle) {
            return None;
        }
        // A replica that has fetched its lost tail again may lead with it only once that is durable.
        if state.settings.log.flush == FlushMode::Ack && self.log.flushed_end() < self.log.log_end() {
            return None;
        }
        // An epoch that has not begun is a flipped bit, with which this log would win any comparison.
        let lost =
            self.log.lost_end_mark().into_iter().chain(self.log.epoch_start_above(agreed.leader_epoch)).min();
        let end = lost.unwrap_or_else(|| self.log.log_end());
        let last_epoch = (end > self.log.log_start()).then(|| self.log.epoch_at(end.plus(-1))).flatten();
        // A log that was emptied by deletion still knows the epoch of its last record.
        let last_epoch = last_epoch.or_else(|| self.log.last_epoch().filter(|_| lost.is_none()));
        let before = |later: &LogEnd| {
            let (epoch, end) = self.log.end_of_epoch(LeaderEpoch(later.last_epoch?.0 - 1))?;
            Some(LogEnd { last_epoch: Some(epoch), end })
        };
        let log = LogEnd { last_epoch, end };
        Some(LogEndReport {
            leader_epoch: agreed.leader_epoch,
            log,
            earlier: std::iter::successors(before(&log), before).take(EARLIER_EPOCHS).collect(),
            has_lost_end: lost.is_some(),
            high_watermark: state.known_high_watermark(),
            ..LogEndReport::default()
        })
    }

    /// Reads local batches from `from` on, whether visible or not.
    pub fn read_own_log(&self, from: Offset, max_bytes: usize) -> Result<Bytes, ServeError> {
        let end = self.log.log_end();
        let from = from.max(self.log.log_start());
        let read = self.log.read(from, max_bytes, true, end);
        read.map(|batches| batches.bytes).map_err(|error| ServeError::Storage(error.to_string()))
    }

    /// Returns the bytes on this node's disk, and the number of records between high watermark and log end.
    pub fn size_and_lag(&self) -> (u64, i64) {
        let offsets = self.offsets();
        (self.log.size_bytes(), (offsets.log_end.0 - offsets.high_watermark.0).max(0))
    }
}

impl State {
    /// The high watermark that this replica knows, also from before its restart, and the epoch in which it learnt it.
    pub(super) fn known_high_watermark(&self) -> (Offset, LeaderEpoch) {
        match &self.role {
            RoleState::Leader(leading) => (leading.core.high_watermark(), leading.core.epoch()),
            RoleState::Follower(following) if following.core.high_watermark_epoch() > LeaderEpoch(0) => {
                (following.core.high_watermark(), following.core.high_watermark_epoch())
            }
            RoleState::Follower(_) | RoleState::Idle => self.replica.known_high_watermark(),
        }
    }
}
