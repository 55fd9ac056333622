//! Keeps the pipeline from reading a copy of its topics as complete while a restore or a link still fills them.
//!
//! A copy fills each topic at its own pace. A store [notices](crate::staleness) rules that arrive after their events, but
//! it cannot tell that events are still missing.
//!
//! | Module | Holds back |
//! |---|---|
//! | [`restore`] | the whole pipeline, until a restore has ended |
//! | [`first_pass`] | a new store, until a link has copied the records that existed before |
//! | [`order`] | single batches, until a link has copied the rules and the ledger that belong to them |

pub(crate) mod first_pass;
pub(crate) mod order;
pub(crate) mod restore;

use std::time::Duration;

/// Interval between looks at a copy that is awaited.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Largest difference between the clocks of writers that is allowed for.
pub(crate) const MAX_SKEW_MS: i64 = 3_600_000;

/// The remedy for a link that makes no progress.
pub(crate) const LINK_REMEDY: &str = "`strandline mirror status` shows its progress; if the primary is lost, \
                                      `strandline mirror promote` continues with the records that are here";

/// Whether a record below a saved offset is one that existed when the offset was saved, at `saved_ms`.
///
/// A topic with another id is either a copy, with the same offsets and timestamps, or was created again. Only the
/// timestamp tells these apart.
pub(crate) fn existed_at(saved_ms: i64, has_same_topic_id: bool, timestamp_ms: i64) -> bool {
    has_same_topic_id || timestamp_ms <= saved_ms
}
