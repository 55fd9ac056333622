//! Decisions of the leader of a tiered partition: how far retention deletes, and whether a log may lead.

use std::ops::Range;
use strandline_metadata::tier::RemoteLog;
use strandline_record::{Extent, LeaderEpoch, Offset};

/// The limits of retention, for the local log or for both tiers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Largest age; `None`: unlimited.
    pub ms: Option<i64>,
    /// The oldest extent is deleted while the others hold at least this much; `None`: unlimited.
    pub bytes: Option<u64>,
    /// The wall clock; `None` while it may be wrong, and then nothing expires by age.
    pub wall_ms: Option<i64>,
}

impl Retention {
    /// Returns the end of the expired extents that lie below `bound`; `None` if the first one stays.
    /// `extents` are the oldest records of a log of `total_bytes`, in their order.
    pub fn expired(&self, extents: &[Extent], mut total_bytes: u64, bound: Offset) -> Option<Offset> {
        let has_expired = |extent: &&Extent| {
            total_bytes = total_bytes.saturating_sub(extent.bytes);
            let age_ms = self.wall_ms.map(|wall_ms| wall_ms.saturating_sub(extent.age_time_ms));
            let is_old = age_ms.zip(self.ms).is_some_and(|(age_ms, max)| age_ms > max);
            extent.end <= bound && (is_old || self.bytes.is_some_and(|max| total_bytes >= max))
        };
        extents.iter().take_while(has_expired).last().map(|extent| extent.end)
    }

    /// Returns the time from which uploaded records age. A timestamp that was in the future at the upload
    /// counts once it has passed, because the uploader's clock may have been behind.
    pub fn age_time_ms(&self, uploaded_age_time_ms: i64, max_timestamp_ms: i64) -> i64 {
        let has_passed = self.wall_ms.is_some_and(|wall_ms| max_timestamp_ms <= wall_ms);
        if has_passed { uploaded_age_time_ms.max(max_timestamp_ms) } else { uploaded_age_time_ms }
    }
}

/// Checks that a local log continues the remote one. If it does not, it must begin again at the remote end
/// before it leads, and the result is the offset from which the bucket lacks its records; that may be its
/// end.
///
/// `epochs` are the leader epochs of the records at `local`, each with its first offset.
pub fn conflict(
    remote: &RemoteLog,
    local: Range<Offset>,
    epochs: &[(LeaderEpoch, Offset)],
) -> Option<Offset> {
    // It shares no offset with the bucket, but has missed the rewind or the unclean election behind a run.
    let is_older = epochs.first().zip(remote.epochs.last()).is_some_and(|(own, last)| own.0 < last.0);
    if is_older && local.start >= remote.end() {
        return Some(local.start);
    }
    let differs = |offset: Offset| {
        let own = epochs.iter().rev().find(|(_, start)| *start <= offset);
        remote.epoch_at(offset) != own.map(|(epoch, _)| *epoch)
    };
    let shared = local.start.max(remote.log_start)..local.end.min(remote.end());
    // Two logs with the same epoch at an offset are equal below it (KIP-101).
    if shared.is_empty() || !differs(shared.end.plus(-1)) {
        return (local.end < remote.end()).then_some(local.end);
    }
    let starts = epochs.iter().chain(remote.epochs.iter()).map(|(_, start)| shared.start.max(*start));
    Some(starts.filter(|start| shared.contains(start) && differs(*start)).min().unwrap_or(shared.start))
}
