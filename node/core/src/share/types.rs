//! The inputs and results of a [`SharePartition`](super::SharePartition).

use crate::clock::ClockJump;
use std::ops::Range;
use std::sync::Arc;
use strandline_metadata::share::{OpenState, ShareCursor};
use strandline_record::{BrokerId, LeaderEpoch, Offset};

/// The settings of a group, as they apply to one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Deliveries after which a record is dead.
    pub delivery_limit: u16,
    /// Most records that are locked at a time.
    pub locks_max: usize,
    /// Most unfinished records behind the cursors.
    pub open_max: usize,
    /// Pause after the first delivery; each further one doubles it.
    pub backoff_ms: u64,
    pub backoff_max_ms: u64,
    /// Whether a record waits for the earlier ones of its key.
    pub is_ordered: bool,
    /// Whether a dead record stays open until it is written to the dead-letter topic.
    pub has_letters: bool,
}

impl Rules {
    /// Whether a record has failed in half of its deliveries before this one. Such a *suspect* may kill its
    /// worker, or may only have been delivered with one that does, so suspects are kept apart.
    pub fn is_suspect(&self, delivery: u16) -> bool {
        delivery > self.delivery_limit.div_ceil(2)
    }
}

/// The time of an event.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Locks expire by this clock.
    pub monotonic_ms: u64,
    /// Milliseconds since 1970.
    pub wall_ms: i64,
    /// Whether the cluster confirms `wall_ms`.
    pub is_confirmed: bool,
    /// The jump of the clocks because of which `wall_ms` is not confirmed.
    pub jump: Option<ClockJump>,
}

impl Now {
    /// Returns the latest time that has certainly passed: after a jump, by the old clocks and by the new ones.
    pub(super) fn passed_ms(self) -> Option<i64> {
        if self.is_confirmed {
            return Some(self.wall_ms);
        }
        Some(self.jump?.without_ms?.min(self.wall_ms))
    }

    pub(super) fn has_passed(self, time_ms: i64) -> bool {
        self.passed_ms().is_some_and(|passed_ms| time_ms <= passed_ms)
    }
}

/// The properties of a record that only the log has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordFacts {
    /// Hash of the key. Needed only with [`Rules::is_ordered`].
    pub key: Option<u64>,
    pub timestamp_ms: i64,
    /// The time of the header `deliver-at`, if the topic honours it.
    pub deliver_at_ms: Option<i64>,
}

/// The permission for one worker to acknowledge some records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// A member of Kafka's protocol, or `None` for the holder of a receipt.
    pub member: Option<Arc<str>>,
    /// Identifies the fetch that took the lock.
    pub serial: u64,
    /// Time until it expires, from its start or renewal.
    pub duration_ms: u64,
    /// The leader that delivered the records, if that is known.
    pub origin: Option<(BrokerId, LeaderEpoch)>,
}

/// A worker's decision about a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The record is finished.
    Accept,
    /// The record is delivered again after `delay_ms`, or else after the group's backoff.
    Release { delay_ms: Option<u64> },
    /// The record is dead.
    Reject { reason: Arc<str> },
    /// The lock begins again.
    Renew,
    /// The application never got the record, so the delivery does not count.
    Return,
}

/// Identifies one delivery of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    pub offset: Offset,
    /// Raft index of the last reset of the group's progress.
    pub reset: u64,
    /// Epoch of the leader that delivered the record.
    pub leader_epoch: LeaderEpoch,
    /// Epoch of the leader that appended it. After an unclean election, the offset may have another record.
    pub record_epoch: LeaderEpoch,
    /// [`Lock::serial`].
    pub serial: u64,
    /// Number of this delivery, from 1.
    pub deliveries: u16,
}

/// Reason why an acknowledgement changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StaleAcknowledgement {
    #[error("its lock has ended, and the record is delivered again; renew locks, or choose a longer one")]
    LockEnded,
    #[error("its lock has ended, and another worker holds the record; renew locks, or choose a longer one")]
    HeldByOther,
    #[error("the record is finished already")]
    Finished,
    #[error("the record is dead, and goes to the dead-letter topic")]
    Dead,
    #[error("the group's progress was reset after the delivery")]
    Reset,
    #[error("the log has lost the record in an unclean election")]
    Lost,
}

/// The changes of progress since the previous save.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The revision that they follow.
    pub revision: u64,
    pub cursor: ShareCursor,
    /// Ascending ranges with their new state; `None` if no record of the range is open.
    pub ranges: Vec<(Range<Offset>, Option<OpenState>)>,
}

/// Numbers of records since this leader began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueCounters {
    pub delivered: u64,
    pub accepted: u64,
    pub released: u64,
    /// Locks that ran out.
    pub expired: u64,
    /// Records that were rejected or had their last delivery, with or without a dead-letter topic.
    pub died: u64,
    /// Unfinished offsets that retention, compaction or DeleteRecords removed.
    pub removed: u64,
}

/// The records of one group in one partition, as its leader sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueStatus {
    /// Records that wait for a worker or for their key. Includes all offsets that the leader has not read
    /// yet.
    pub available: u64,
    pub locked: u64,
    pub backoff: u64,
    pub delayed: u64,
    /// Dead records that are not written to the dead-letter topic yet.
    pub dead: u64,
    /// The sum of the five numbers above.
    pub lag: u64,
    /// Age of the first open record, from its timestamp or its due time.
    pub oldest_age_ms: Option<u64>,
    /// The first open record, while the open list is full and no record is available.
    pub blocking_offset: Option<Offset>,
    /// The error of the last attempt to write dead letters, while they wait.
    pub letters_error: Option<String>,
    pub counters: QueueCounters,
}
