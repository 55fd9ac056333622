//! Decides whether bytes that could not be read are damaged, and removes holes whose bytes are intact again.
//!
//! ```text
//!   a read finds wrong bytes ──────────────────────────────────────────────────────────────────► hole
//!   a read fails ──► doubt ──read again every second──► wrong bytes, or it fails for LASTING ──► hole
//!                                                   └──► good: forgotten
//!   hole ──read again at a start, every minute and before it is given up──► its intact batches leave it
//! ```
//!
//! Only errors of the device become damage. A lack of memory or descriptors says nothing about the bytes.
//!
//! A mark at the log end says that records may be missing after it ([`Inner::ends_whole`]). No read can disprove that.
//! A start turns a mark in front of the end into holes, and moves it to the end if the log has lost that as well.
//!
//! A read that fails changes nothing, and the next one may succeed, so it never stops a node. Before the kernel writes
//! a part of a page that is not in memory, it reads the page. If that fails, `write` returns the same error as for a
//! failed write, and reading the page tells which it was.

use super::{Health, Inner, PartitionLog, StorageFault};
use crate::disk::is_device_error;
use crate::shared::Shared;
use crate::store::Store;
use std::io;
use std::sync::Arc;
use strandline_record::{Offset, TopicPartition};

/// Time for which reads of some bytes must fail until they count as damaged, in ms. A connection to a disk that was
/// interrupted comes back within seconds.
const LASTING_MS: i64 = 10_000;
/// Longest time between two failed reads that counts towards [`LASTING_MS`], in ms. The device may have worked while the
/// process was paused, or while its start waited for other nodes.
const GAP_MAX_MS: i64 = 2_000;
/// Interval between two reads of a hole, in ms.
const HOLES_EVERY_MS: i64 = 60_000;

/// A failed read that is repeated until it succeeds or proves damage.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Doubt {
    from: Offset,
    /// Uptime of the process at the last failed read, in ms.
    read_at_ms: i64,
    /// Time for which all reads have failed with an error of the device, in ms.
    failed_ms: i64,
}

impl Inner {
    /// Ends the recovery of a log: reads its holes again, and turns a mark in front of its end into holes. Returns whether
    /// the mark has changed.
    pub(crate) fn settle_damage(&mut self, shared: &Shared, tp: TopicPartition) -> bool {
        if !self.damage.holes.is_empty() {
            let view = self.view(tp);
            for segment in &view.segments {
                for hole in view.damage.of(segment) {
                    let left = view.walk(shared, *segment).examine_hole(*hole);
                    self.narrow(shared, tp, *hole, left);
                }
            }
            self.close_if_damaged(shared, tp);
        }
        assert!(
            self.active().is_none_or(|active| self.damage.of(active).is_empty()),
            "a segment with a hole is closed after recovery"
        );
        let Some(mark) = self.damaged else { return false };
        if mark >= self.end {
            return false;
        }
        if self.locate(shared, tp, mark, true).is_err() {
            return false;
        }
        self.damaged = if self.ends_whole { None } else { Some(self.end) };
        true
    }

    /// Like [`PartitionLog::locate`], under the lock.
    pub(super) fn locate(
        &mut self,
        shared: &Shared,
        tp: TopicPartition,
        suspect: Offset,
        unreadable_is_damage: bool,
    ) -> Result<bool, StorageFault> {
        let view = self.view(tp);
        let examined = view.examine(shared, suspect, unreadable_is_damage);
        let has_new_hole = self.note_findings(shared, tp, &view);
        if !has_new_hole {
            examined?;
        }
        Ok(has_new_hole)
    }
}

impl PartitionLog {
    /// Reads the batches around a suspect offset, and notes their holes. Returns whether a hole is new.
    pub(crate) fn locate(&self, suspect: Offset, unreadable_is_damage: bool) -> Result<bool, StorageFault> {
        let view = self.lock().view(self.tp);
        let examined = view.examine(&self.shared, suspect, unreadable_is_damage);
        let has_new_hole = self.lock().note_findings(&self.shared, self.tp, &view);
        if !has_new_hole {
            examined?;
        }
        Ok(has_new_hole)
    }

    /// Notes that the bytes from `from` on could not be read. They are read again soon.
    pub(crate) fn note_unreadable(&self, inner: &mut Inner, from: Offset, error: &io::Error) {
        if inner.doubt.is_none() {
            tracing::warn!(log = %self.topic_partition(), %from, %error, "a part of the log cannot be read now");
            inner.doubt = Some(Doubt { from, read_at_ms: self.shared.uptime_ms(), failed_ms: 0 });
            self.update_suspects(inner);
        }
    }

    /// Notes that the bytes at `from` seem wrong, for a caller that cannot wait for [`locate`](Self::locate). Returns the
    /// reason for its error.
    pub(crate) fn note_suspect(&self, inner: &mut Inner, from: Offset) -> String {
        let error = io::Error::other(format!("the batch at offset {from} is not intact"));
        self.note_unreadable(inner, from, &error);
        error.to_string()
    }

    /// Lists this log in [`Store::suspect_logs`] if it has a doubt, a hole or a mark, and removes it otherwise.
    pub(crate) fn update_suspects(&self, inner: &Inner) {
        if inner.health != Health::Good {
            return; // A later log may have its name.
        }
        let mut suspects = self.shared.suspects.lock();
        if inner.doubt.is_some() || inner.damaged.is_some() || !inner.damage.holes.is_empty() {
            suspects.insert(self.tp);
        } else {
            suspects.remove(&self.tp);
        }
    }

    fn examine_doubt(&self) {
        let Some(Doubt { from, read_at_ms, failed_ms }) = self.lock().doubt else { return };
        let now_ms = self.shared.uptime_ms();
        let failed_ms = failed_ms + (now_ms - read_at_ms).min(GAP_MAX_MS);
        let doubt = match self.locate(from, failed_ms >= LASTING_MS) {
            Ok(true) => None,
            Ok(false) => {
                tracing::info!(log = %self.tp, %from, "the log can be read again");
                None
            }
            Err(StorageFault::Unreadable(from, error)) if is_device_error(&error) => {
                Some(Doubt { from, read_at_ms: now_ms, failed_ms })
            }
            Err(_) => Some(Doubt { from, read_at_ms: now_ms, failed_ms: 0 }),
        };
        self.lock().doubt = doubt;
    }

    /// Reads the damaged ranges again, and removes the parts that need no other copy.
    pub fn examine_holes(self: &Arc<Self>) {
        let shared = &self.shared;
        let tp = self.tp;
        let unlisted = std::mem::take(&mut self.lock().unlisted);
        for file in unlisted {
            self.dispose_of_unlisted(file);
        }
        let (view, is_compacted) = {
            let mut inner = self.lock();
            if inner.damage.holes.is_empty() || inner.health != Health::Good {
                return;
            }
            inner.examine_at_ms = shared.uptime_ms() + HOLES_EVERY_MS;
            (inner.view(tp), inner.config.compaction.is_some())
        };
        for segment in &view.segments {
            for hole in view.damage.of(segment) {
                let left = view.walk(shared, *segment).examine_hole(*hole);
                if self.lock().narrow(shared, tp, *hole, left) {
                    tracing::warn!(log = %tp, offsets = ?hole.offsets(), "records that counted as damaged are intact");
                }
                // Deleted records are never repaired, but compaction waits for every hole.
                let is_deleted = hole.to.offset <= view.start && self.lock().damage.holes.contains(hole);
                let repaired = if is_deleted && is_compacted {
                    self.rewrite_segment(hole.from.offset)
                } else {
                    self.repair_from_cache(hole)
                };
                if let Err(error) = repaired {
                    tracing::warn!(log = %tp, %error, "cannot write a damaged segment again");
                }
            }
            if !view.damage.of(segment).is_empty()
                && let Err(error) = self.repair_from_named_file(segment.base)
            {
                tracing::warn!(log = %tp, %error, "cannot repair a segment from the file with its name");
            }
        }
    }
}

impl Store {
    /// The logs that have a damaged range, a lost end or a failed read. A log that has recovered may be listed
    /// until the next [`Store::examine_doubts`]. Visits no log.
    pub fn suspect_logs(&self) -> Vec<TopicPartition> {
        self.shared().suspects.lock().iter().copied().collect()
    }

    /// Repeats the failed reads, reads the damaged ranges again, and returns the logs whose damaged ranges have
    /// changed. Call it about every second, where it may wait for the disk.
    pub fn examine_doubts(&self) -> Vec<TopicPartition> {
        let shared = self.shared();
        if shared.is_stopped() || shared.is_failed() {
            return Vec::new();
        }
        let mut changed = Vec::new();
        for tp in self.suspect_logs() {
            let Some(log) = shared.get(tp) else { continue };
            let before = log.damaged_ranges();
            log.examine_doubt();
            if shared.uptime_ms() >= log.lock().examine_at_ms {
                log.examine_holes();
            }
            log.update_suspects(&log.lock());
            if log.damaged_ranges() != before {
                changed.push(tp);
            }
        }
        changed
    }
}
