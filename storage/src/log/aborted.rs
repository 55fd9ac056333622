//! Finds the aborted transactions that a reader of committed records must skip.
//!
//! The list of the active segment is in memory. The list of a closed segment comes from a cache, from its index file,
//! or from its batches, and no lock is held while a file is read.

use super::read::{ATTEMPTS, kept_changing};
use super::state::{build_append_state, index_path};
use super::{LogState, PartitionLog, PinnedBatches, ReadBatches};
use crate::error::ReadError;
use crate::lock::MutexGuard;
use crate::segment::Segment;
use crate::transactions::{SegmentTransactions, SkippedRange};
use crate::{file_numbers, index};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use strandline_record::{AbortedTransaction, BatchIter, Offset};

/// Batches, and the aborted transactions that overlap them.
pub type BatchesAndAborted = (ReadBatches, Vec<AbortedTransaction>);

/// The sources that a search may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SearchScope {
    Memory,
    Disk,
}

/// The state of a log's bytes at one moment.
#[derive(Clone, Copy, Debug)]
struct Revision {
    truncations: u64,
    repairs: u64,
    /// See [`LogState::next_replacement`].
    next_replacement: u64,
}

impl PartitionLog {
    /// Returns the aborted transactions with a record or their marker in `range`, in the order of their markers. It may
    /// also list some whose records were removed. The list is complete for a range below the last stable offset. Takes
    /// no lock for a log without transactions.
    ///
    /// Compaction removes aborted records together with their entries. So the result may not fit batches that were read
    /// before: [`read_with_aborted`](Self::read_with_aborted) returns both.
    ///
    /// # Errors
    /// [`ReadError::OutOfRange`] if the segment in which the range begins was deleted. [`ReadError::DamagedRange`] if
    /// the outcome of a transaction may be in a damaged range; it then begins with that transaction.
    pub fn aborted(self: &Arc<Self>, range: Range<Offset>) -> Result<Vec<AbortedTransaction>, ReadError> {
        self.find_aborted(range, SearchScope::Disk)?.ok_or_else(kept_changing)
    }

    /// Returns what [`aborted`](Self::aborted) would, if that needs no file; `None` otherwise. Never waits for the disk.
    pub fn aborted_cached(
        self: &Arc<Self>,
        range: Range<Offset>,
    ) -> Result<Option<Vec<AbortedTransaction>>, ReadError> {
        self.find_aborted(range, SearchScope::Memory)
    }

    /// Calls `read`, which reads this log up to its last stable offset, and adds the aborted transactions of the
    /// batches that it returns. Calls it again if truncation or compaction came between the two.
    pub fn read_with_aborted(
        self: &Arc<Self>,
        mut read: impl FnMut() -> Result<ReadBatches, ReadError>,
    ) -> Result<BatchesAndAborted, ReadError> {
        for _ in 0..ATTEMPTS {
            if let Some(found) = self.read_once(|| read().map(Some), SearchScope::Disk)? {
                return Ok(found);
            }
        }
        Err(kept_changing())
    }

    /// Like [`read_with_aborted`](Self::read_with_aborted), for a `read` that never waits for the disk. `None`: the
    /// batches or their transactions are not in memory.
    pub fn read_cached_with_aborted(
        self: &Arc<Self>,
        read: impl FnOnce() -> Result<Option<ReadBatches>, ReadError>,
    ) -> Result<Option<BatchesAndAborted>, ReadError> {
        self.read_once(read, SearchScope::Memory)
    }

    /// Like [`read_with_aborted`](Self::read_with_aborted), for [`read_pinned`](Self::read_pinned). Returns `None` if
    /// the caller must make an ordinary read instead.
    pub fn read_pinned_with_aborted(
        self: &Arc<Self>,
        read: impl FnOnce() -> Option<PinnedBatches>,
    ) -> Option<(PinnedBatches, Vec<AbortedTransaction>)> {
        let before = self.lock().revision();
        let batches = read()?;
        let aborted = self.aborted(batches.offsets.clone()).ok()?;
        if self.lock().has_changed(before, &batches.offsets) {
            return None;
        }
        Some((batches, aborted))
    }

    /// `None`: the scope excludes data that is needed, or the log has changed.
    fn read_once(
        self: &Arc<Self>,
        read: impl FnOnce() -> Result<Option<ReadBatches>, ReadError>,
        scope: SearchScope,
    ) -> Result<Option<BatchesAndAborted>, ReadError> {
        let before = self.has_transactions().then(|| self.lock().revision());
        let Some(mut batches) = read()? else { return Ok(None) };
        if batches.bytes.is_empty() || !self.has_transactions() {
            return Ok(Some((batches, Vec::new())));
        }
        let Some(before) = before else { return Ok(None) };
        let range = batches.base_offset..batches.next_offset;
        let mut aborted = self.find_aborted(range.clone(), scope);
        if let Err(ReadError::DamagedRange { from, .. }) = aborted
            && range.start < from
        {
            // The batches before the first transaction with an unknown outcome are served.
            let known =
                BatchIter::new(&batches.bytes).flatten().take_while(|(it, _)| it.next_offset() <= from);
            let size = known.map(|(_, batch)| batch.len()).sum();
            batches.bytes.truncate(size);
            batches.next_offset = from;
            aborted = self.find_aborted(range.start..from, scope);
        }
        if self.lock().has_changed(before, &range) {
            return Ok(None);
        }
        Ok(aborted?.map(|aborted| (batches, aborted)))
    }

    /// `None`: the scope excludes data that is needed, or the log has changed.
    fn find_aborted(
        self: &Arc<Self>,
        mut range: Range<Offset>,
        scope: SearchScope,
    ) -> Result<Option<Vec<AbortedTransaction>>, ReadError> {
        let mut found = Vec::new();
        if !self.has_transactions() || range.is_empty() {
            return Ok(Some(found));
        }
        let asked = range.clone();
        let mut truncations = None;
        let mut retries = 0;
        // The start of the range moves to the next segment in each round, and may pass its end.
        while retries < ATTEMPTS {
            let state = self.lock();
            // The first segment may begin below the log start, and so may a batch that was read from it.
            let first = state.segments.front().map_or(state.start, |first| first.base);
            state.check_readable(if range.start < first { range.start } else { state.start })?;
            if *truncations.get_or_insert(state.truncations) != state.truncations {
                break;
            }
            let transactions_from = state.transactions.first.filter(|first| *first < range.end);
            let Some(segment) = transactions_from.and_then(|from| state.segment_of(range.start.max(from)))
            else {
                return Ok(Some(found));
            };
            if let (false, Some(append_state)) = (segment.closed, &state.append_state) {
                SkippedRange::check(&append_state.skipped, &asked)?;
                append_state.producers.transactions.aborted().collect(&range, &mut found);
                return Ok(Some(found));
            }
            let cached = self.shared.aborted.get((self.tp, segment.number));
            let listed = match cached.filter(|listed| segment.closed && listed.end == segment.end) {
                Some(listed) => Some(listed),
                None if scope == SearchScope::Memory => break,
                None if segment.closed => self.read_transactions(state, &segment)?,
                None => {
                    drop(state);
                    self.load_unlocked()?;
                    None
                }
            };
            listed.iter().try_for_each(|listed| SkippedRange::check(&listed.skipped, &asked))?;
            match listed {
                Some(listed) if listed.collect(&range, &mut found) => return Ok(Some(found)),
                Some(_) => range.start = segment.end,
                None => retries += 1,
            }
        }
        Ok(None)
    }

    /// Reads the transactions of a closed segment into the cache, after releasing the lock. `None`: a file that they
    /// depend on was truncated or removed meanwhile.
    fn read_transactions(
        self: &Arc<Self>,
        state: MutexGuard<'_, LogState>,
        segment: &Segment,
    ) -> Result<Option<Arc<SegmentTransactions>>, ReadError> {
        let shared = &self.shared;
        let tp = self.tp;
        let upto = state.segments.iter().take_while(|earlier| earlier.end <= segment.end);
        let segments: VecDeque<Segment> = upto.copied().collect();
        let snapshot = state.snapshot(tp);
        drop(state);
        let stored = index::read(&*shared.disk, &index_path(shared, tp, segment), segment);
        let built = match stored.filter(|file| file.end == segment.end).and_then(|file| file.producers) {
            Some(producers) => Ok((producers, Vec::new())),
            None => {
                build_append_state(shared, &snapshot, &segments).map(|built| (built.producers, built.skipped))
            }
        };
        let mut state = self.lock();
        state.note_findings(shared, tp, &snapshot);
        let has_same_files = state.segments.iter().take(segments.len()).eq(&segments);
        let is_whole = built.as_ref().is_ok_and(|(_, skipped)| skipped.is_empty());
        if (state.truncations, state.repairs) != (snapshot.truncations, snapshot.repairs)
            || !is_whole && !has_same_files
        {
            return Ok(None);
        }
        let (producers, skipped) = built.map_err(|fault| self.read_error(&mut state, fault))?;
        let listed = Arc::new(producers.transactions.of_segment(segment.end, skipped));
        shared.aborted.put((tp, segment.number), listed.clone());
        Ok(Some(listed))
    }
}

impl LogState {
    fn revision(&self) -> Revision {
        Revision {
            truncations: self.truncations,
            repairs: self.repairs,
            next_replacement: self.next_replacement,
        }
    }

    /// Whether the batches of `range` may have changed since `before`.
    fn has_changed(&self, before: Revision, range: &Range<Offset>) -> bool {
        let first = self.segments.partition_point(|segment| segment.end <= range.start);
        let mut overlapping = self.segments.iter().skip(first).take_while(|segment| segment.base < range.end);
        self.truncations != before.truncations
            || self.repairs != before.repairs
            || overlapping
                .any(|new| file_numbers::is_compacted(new.number) && new.number >= before.next_replacement)
    }
}
