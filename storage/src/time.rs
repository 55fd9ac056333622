//! Times of appends, by which records, idempotency keys and superseded records age.
//!
//! The wall clock of a node may be wrong when it starts: it may have no battery, and be set seconds later. So a
//! store does not date anything before its node knows the time ([`Store::set_time`]). Until then an append has the
//! time [`TIME_UNKNOWN`], which is beyond all others, and nothing has an age. Once the time is known, these appends
//! are dated to the present, but not before the newest append that the log had at the start.
//!
//! A known time may be in the future because the clocks were ahead then, or because they are behind now. Times from
//! this process are dated to the present, so that a clock that was ahead does not stop compaction; when the clocks are
//! set forward, they move along. Times from before the start stay as they are: if the clocks are behind for hours after
//! a power failure, old records must not seem to be from that time once the clocks are set. So a record may count as
//! younger than it is, not as older.

use crate::log::{LogRecord, LogState, PartitionLog};
use crate::shared::StoreState;
use crate::store::Store;
use std::sync::atomic::Ordering;
use strandline_record::Offset;

pub use strandline_record::TIME_UNKNOWN;

/// Returns how long ago something happened. While either time is unknown, it happened just now.
pub fn age_ms(wall_ms: i64, at_ms: i64) -> i64 {
    if wall_ms == TIME_UNKNOWN { 0 } else { wall_ms.saturating_sub(at_ms).max(0) }
}

/// The times that a log had before this process dated anything.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RestoredTimes {
    /// A segment that ends after this offset is dated by this process: it was appended to or replayed, or had no time.
    pub end: Offset,
    /// The newest of the times; 0 if there was none.
    newest_ms: i64,
}

impl RestoredTimes {
    pub fn of(record: &LogRecord) -> Self {
        let undated = record.segments.iter().find(|segment| segment.newest_append_ms == TIME_UNKNOWN);
        let times =
            record.segments.iter().flat_map(|segment| [segment.first_append_ms, segment.newest_append_ms]);
        RestoredTimes {
            end: undated.map_or(record.end, |segment| segment.base),
            newest_ms: times.filter(|at_ms| *at_ms != TIME_UNKNOWN).max().unwrap_or(0),
        }
    }
}

impl Store {
    /// Tells the store the time, ms since the Unix epoch, or `None` while this node's clock may be wrong. Call it
    /// about every second. Other calls pass the wall clock as it is; it counts only while the time is known.
    pub fn set_time(&self, wall_ms: Option<i64>) {
        let shared = self.shared();
        let knew = shared.time_known.swap(wall_ms.is_some(), Ordering::AcqRel);
        let Some(wall_ms) = wall_ms.filter(|_| !knew) else { return };
        shared.all_logs().iter().for_each(|log| log.date_from_future(wall_ms));
        // Unknown until now if the directory is that of a version which knew only the times of appends.
        let from_ms = self.newest_append_ms().unwrap_or(0).max(wall_ms).saturating_add(1);
        let count_from_ms = &shared.timestamps_count_from_ms;
        let _ = count_from_ms.compare_exchange(TIME_UNKNOWN, from_ms, Ordering::AcqRel, Ordering::Acquire);
    }

    /// Tells the store that the clocks, by which it has dated appends until now, were just set forward by `by_ms`. Nothing
    /// that was appended since the start becomes older by that. The time is unknown until the next
    /// [`set_time`](Self::set_time).
    pub fn clocks_set_forward(&self, by_ms: i64) {
        let shared = self.shared();
        shared.time_known.store(false, Ordering::Release);
        shared.all_logs().iter().for_each(|log| log.lock().move_times(by_ms));
    }

    /// The newest time of an append in this directory, which is in the past; 0 if no append has a time. `None`:
    /// there are no records.
    pub fn newest_append_ms(&self) -> Option<i64> {
        let newest = |log: &std::sync::Arc<PartitionLog>| {
            let state = log.lock();
            state.newest_append_ms().or((!state.segments.is_empty()).then_some(0))
        };
        self.shared().all_logs().iter().filter_map(newest).max()
    }
}

impl StoreState {
    /// Returns `wall_ms` if the time is known, and otherwise [`TIME_UNKNOWN`].
    pub fn time(&self, wall_ms: i64) -> i64 {
        if self.time_known.load(Ordering::Acquire) { wall_ms } else { TIME_UNKNOWN }
    }
}

impl PartitionLog {
    /// Returns the time that this log's undated appends get if they are dated at `wall_ms`, ms since the Unix epoch.
    pub fn time_for_undated_ms(&self, wall_ms: i64) -> i64 {
        self.lock().time_for_undated_ms(wall_ms)
    }

    fn date_from_future(&self, wall_ms: i64) {
        self.lock().date_from_future(wall_ms);
    }
}

impl LogState {
    /// Sets two kinds of times to the present: unknown times, and times of this process that are in the future.
    pub fn date_from_future(&mut self, wall_ms: i64) {
        let latest_ms = self.time_for_undated_ms(wall_ms);
        for segment in &mut self.segments {
            segment.newest_append_ms = segment.newest_append_ms.min(latest_ms);
            // If this one is too early, the segment is only closed and compacted sooner.
            segment.first_append_ms = segment.first_append_ms.min(wall_ms);
        }
        self.dedup.date_from_future(wall_ms);
        if let Some(append_state) = &mut self.append_state {
            append_state.producers.date_from_future(wall_ms);
        }
    }

    fn time_for_undated_ms(&self, wall_ms: i64) -> i64 {
        wall_ms.max(self.restored.newest_ms)
    }

    /// Moves the times of this process forward.
    fn move_times(&mut self, by_ms: i64) {
        for segment in self.segments.iter_mut().filter(|segment| segment.end > self.restored.end) {
            segment.newest_append_ms = segment.newest_append_ms.saturating_add(by_ms);
        }
        self.dedup.move_times(by_ms);
    }

    /// The newest known time of an append.
    pub fn newest_append_ms(&self) -> Option<i64> {
        let times = self.segments.iter().map(|segment| segment.newest_append_ms);
        times.filter(|at_ms| *at_ms != TIME_UNKNOWN).max()
    }
}
