//! Decides whether bytes that could not be read are damaged, and removes damaged ranges whose bytes are intact again.
//!
//! ```text
//!   a read finds wrong bytes ─────────────────────────────────────────────────────► damaged range
//!   a read fails ──retried every second─┬─► wrong bytes, or it fails for 10 s ────► damaged range
//!                                       └─► it succeeds: the failure is forgotten
//!   damaged range ──read again at a start, every minute and before it is given up──► its intact batches leave it
//! ```
//!
//! Only errors of the device become damage. A lack of memory or descriptors says nothing about the bytes.
//!
//! The mark of a lost end says that records may be missing after it ([`LogState::ends_whole`]). No read can disprove
//! that. A start turns a mark in front of the end into damaged ranges, and moves it to the end if the log has lost that
//! as well.
//!
//! A read that fails changes nothing, and the next one may succeed, so it never stops a node. Before the kernel writes
//! a part of a page that is not in memory, it reads the page. If that fails, `write` returns the same error as for a
//! failed write, and reading the page tells which it was.

use super::{LogState, LogStatus, PartitionLog, StorageFault};
use crate::disk::is_device_error;
use crate::shared::StoreState;
use crate::store::Store;
use std::io;
use std::sync::Arc;
use strandline_record::{Offset, TopicPartition};

/// Time for which reads of some bytes must fail until they count as damaged, in ms. A connection to a disk that was
/// interrupted comes back within seconds.
const DAMAGED_AFTER_MS: i64 = 10_000;
/// Longest time between two failed reads that counts towards [`DAMAGED_AFTER_MS`], in ms. The device may have worked
/// while the process was paused, or while its start waited for other nodes.
const GAP_MAX_MS: i64 = 2_000;
/// Interval between two reads of a damaged range, in ms.
const RECHECK_INTERVAL_MS: i64 = 60_000;

/// A failed read that is repeated until it succeeds or proves damage.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailedRead {
    from: Offset,
    /// Uptime of the process at the last failed read, in ms.
    read_at_ms: i64,
    /// Time for which all reads have failed with an error of the device, in ms.
    failed_ms: i64,
}

impl LogState {
    /// Ends the recovery of a log: reads its damaged ranges again, and turns a mark in front of its end into damaged
    /// ranges. Returns whether the mark has changed.
    pub(crate) fn settle_damage(&mut self, shared: &StoreState, tp: TopicPartition) -> bool {
        if !self.damage.ranges.is_empty() {
            let snapshot = self.snapshot(tp);
            for segment in &snapshot.segments {
                for range in snapshot.damage.of(segment) {
                    let left = snapshot.walk(shared, *segment).recheck_range(*range);
                    self.narrow(shared, tp, *range, left);
                }
            }
            self.close_if_damaged(shared, tp);
        }
        assert!(
            self.active().is_none_or(|active| self.damage.of(active).is_empty()),
            "a segment with a damaged range is closed after recovery"
        );
        let Some(mark) = self.lost_end_mark else { return false };
        if mark >= self.end {
            return false;
        }
        if self.locate(shared, tp, mark, true).is_err() {
            return false;
        }
        self.lost_end_mark = if self.ends_whole { None } else { Some(self.end) };
        true
    }

    /// Like [`PartitionLog::locate`], under the lock.
    pub(super) fn locate(
        &mut self,
        shared: &StoreState,
        tp: TopicPartition,
        suspect: Offset,
        unreadable_is_damage: bool,
    ) -> Result<bool, StorageFault> {
        let snapshot = self.snapshot(tp);
        let examined = snapshot.examine(shared, suspect, unreadable_is_damage);
        let has_new_range = self.note_findings(shared, tp, &snapshot);
        if !has_new_range {
            examined?;
        }
        Ok(has_new_range)
    }
}

impl PartitionLog {
    /// Reads the batches around a suspect offset, and notes their damaged ranges. Returns whether a range is new.
    pub(crate) fn locate(&self, suspect: Offset, unreadable_is_damage: bool) -> Result<bool, StorageFault> {
        let snapshot = self.lock().snapshot(self.tp);
        let examined = snapshot.examine(&self.shared, suspect, unreadable_is_damage);
        let has_new_range = self.lock().note_findings(&self.shared, self.tp, &snapshot);
        if !has_new_range {
            examined?;
        }
        Ok(has_new_range)
    }

    /// Notes that the bytes from `from` on could not be read. They are read again soon.
    pub(crate) fn note_unreadable(&self, state: &mut LogState, from: Offset, error: &io::Error) {
        if state.failed_read.is_none() {
            tracing::warn!(log = %self.topic_partition(), %from, %error, "a part of the log cannot be read now");
            state.failed_read = Some(FailedRead { from, read_at_ms: self.shared.uptime_ms(), failed_ms: 0 });
            self.update_suspects(state);
        }
    }

    /// Notes that the bytes at `from` seem wrong, for a caller that cannot wait for [`locate`](Self::locate). Returns the
    /// reason for its error.
    pub(crate) fn note_suspect(&self, state: &mut LogState, from: Offset) -> String {
        let error = io::Error::other(format!("the batch at offset {from} is not intact"));
        self.note_unreadable(state, from, &error);
        error.to_string()
    }

    /// Lists this log in [`Store::suspect_logs`] if it has a failed read, a damaged range or a lost end, and removes it
    /// otherwise.
    pub(crate) fn update_suspects(&self, state: &LogState) {
        if state.status != LogStatus::Open {
            return; // A later log may have its name.
        }
        let mut suspects = self.shared.suspects.lock();
        if state.failed_read.is_some() || state.lost_end_mark.is_some() || !state.damage.ranges.is_empty() {
            suspects.insert(self.tp);
        } else {
            suspects.remove(&self.tp);
        }
    }

    fn retry_failed_read(&self) {
        let Some(FailedRead { from, read_at_ms, failed_ms }) = self.lock().failed_read else { return };
        let now_ms = self.shared.uptime_ms();
        let failed_ms = failed_ms + (now_ms - read_at_ms).min(GAP_MAX_MS);
        let failed_read = match self.locate(from, failed_ms >= DAMAGED_AFTER_MS) {
            Ok(true) => None,
            Ok(false) => {
                tracing::info!(log = %self.tp, %from, "the log can be read again");
                None
            }
            Err(StorageFault::Unreadable(from, error)) if is_device_error(&error) => {
                Some(FailedRead { from, read_at_ms: now_ms, failed_ms })
            }
            Err(_) => Some(FailedRead { from, read_at_ms: now_ms, failed_ms: 0 }),
        };
        self.lock().failed_read = failed_read;
    }

    /// Reads the damaged ranges again, and removes the parts that need no other copy.
    pub fn recheck_damaged_ranges(self: &Arc<Self>) {
        let shared = &self.shared;
        let tp = self.tp;
        let unlisted = std::mem::take(&mut self.lock().unlisted);
        for file in unlisted {
            self.dispose_of_unlisted(file);
        }
        let (snapshot, is_compacted) = {
            let mut state = self.lock();
            if state.damage.ranges.is_empty() || state.status != LogStatus::Open {
                return;
            }
            state.recheck_at_ms = shared.uptime_ms() + RECHECK_INTERVAL_MS;
            (state.snapshot(tp), state.config.compaction.is_some())
        };
        for segment in &snapshot.segments {
            for range in snapshot.damage.of(segment) {
                let left = snapshot.walk(shared, *segment).recheck_range(*range);
                if self.lock().narrow(shared, tp, *range, left) {
                    tracing::warn!(log = %tp, offsets = ?range.offsets(), "records that counted as damaged are intact");
                }
                // Deleted records are never repaired, but compaction waits for every damaged range.
                let is_deleted =
                    range.to.offset <= snapshot.start && self.lock().damage.ranges.contains(range);
                let repaired = if is_deleted && is_compacted {
                    self.rewrite_segment(range.from.offset)
                } else {
                    self.repair_from_cache(range)
                };
                if let Err(error) = repaired {
                    tracing::warn!(log = %tp, %error, "cannot write a damaged segment again");
                }
            }
            if !snapshot.damage.of(segment).is_empty()
                && let Err(error) = self.repair_from_named_file(segment.base)
            {
                tracing::warn!(log = %tp, %error, "cannot repair a segment from the file with its name");
            }
        }
    }
}

impl Store {
    /// The logs that have a damaged range, a lost end or a failed read. A log that has recovered may be listed
    /// until the next [`Store::recheck_suspect_logs`]. Visits no log.
    pub fn suspect_logs(&self) -> Vec<TopicPartition> {
        self.shared().suspects.lock().iter().copied().collect()
    }

    /// Repeats the failed reads, reads the damaged ranges again, and returns the logs whose damaged ranges have
    /// changed. Call it about every second, where it may wait for the disk.
    pub fn recheck_suspect_logs(&self) -> Vec<TopicPartition> {
        let shared = self.shared();
        if shared.is_stopped() || shared.is_failed() {
            return Vec::new();
        }
        let mut changed = Vec::new();
        for tp in self.suspect_logs() {
            let Some(log) = shared.get(tp) else { continue };
            let before = log.damaged_ranges();
            log.retry_failed_read();
            if shared.uptime_ms() >= log.lock().recheck_at_ms {
                log.recheck_damaged_ranges();
            }
            log.update_suspects(&log.lock());
            if log.damaged_ranges() != before {
                changed.push(tp);
            }
        }
        changed
    }
}
