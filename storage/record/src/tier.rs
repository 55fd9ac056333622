//! The terms of tiered storage that the log, the metadata and the bucket share.

use crate::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};

/// Time of an append whose time is not known, and the present time while that is not known. It is beyond all others,
/// so nothing expires by it.
pub const TIME_UNKNOWN: i64 = i64::MAX;

/// One period during which a topic is tiered: the Raft index at which it began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TierId(pub u64);

/// Names a run: a directory of consecutive objects that one leader wrote. Later runs sort after earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RunName {
    /// Epoch of the leader that uploaded the run. Its records may be of earlier epochs.
    pub epoch: LeaderEpoch,
    /// Grows with each run that the leader begins, so that no name is used twice.
    pub number: u64,
    /// First offset of the run's first object.
    pub base: Offset,
}

/// Consecutive records that retention deletes together: a segment, an object or a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Exclusive end offset.
    pub end: Offset,
    /// Size on the disk or in the bucket.
    pub bytes: u64,
    /// The time from which their age counts, ms since the Unix epoch.
    pub age_time_ms: i64,
}
