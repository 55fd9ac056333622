//! Operations that remove records: truncation, reset, raising the log start; and marking and cutting a
//! lost end.
//!
//! They change no file: a segment that is cut keeps its bytes and is closed, the log continues in a new file,
//! and files that are no longer needed are removed after the next checkpoint.

use super::{LogState, LogStatus, PartitionLog, StorageFault};
use crate::damage::{Boundary, SegmentPart, keep_copies};
use crate::error::{LogError, RepairError};
use crate::file_numbers;
use crate::journal::Op;
use crate::segment::Segment;
use crate::shared::StoreState;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline_record::{Offset, TopicPartition};

impl PartitionLog {
    /// Truncates the log to `end`, or to the start of the batch that holds `end`. Does nothing if `end` is at
    /// or beyond the log end. If `end` is below the log start, the log is reset to `end`. Returns the new log
    /// end.
    pub fn truncate_to(self: &Arc<Self>, end: Offset) -> Result<Offset, LogError> {
        let mut state = self.lock();
        state.usable()?;
        if end >= state.end {
            return Ok(state.end);
        }
        if end < state.start {
            return Ok(self.reset_locked(&mut state, end));
        }
        let end = match state.cut(&self.shared, self.tp, end) {
            Ok(end) => end,
            Err(fault) => return Err(self.log_error(&mut state, fault)),
        };
        let op = Op::Truncate { end, next_number: state.next_number };
        self.journal(&mut state, op);
        drop(state);
        self.shared.journal.wake();
        Ok(end)
    }

    /// Removes all records: the log is empty and starts and ends at `start`. This also clears damage, since
    /// no damaged record is left.
    pub fn reset_to(self: &Arc<Self>, start: Offset) -> Result<(), LogError> {
        let mut state = self.lock();
        match state.usable() {
            Ok(()) | Err(LogError::Damaged { .. }) => {}
            Err(error) => return Err(error),
        }
        self.reset_locked(&mut state, start);
        Ok(())
    }

    fn reset_locked(self: &Arc<Self>, state: &mut LogState, start: Offset) -> Offset {
        state.reset(&self.shared, self.tp, start);
        let op = Op::Reset { start, next_number: state.next_number };
        self.journal(state, op);
        self.shared.journal.wake();
        start
    }

    /// Raises the log start to `to`, after which earlier records cannot be read (DeleteRecords, or as the
    /// leader says). Does nothing if the log start is already there or above. If `to` is beyond the log end,
    /// the log is reset to it.
    pub fn advance_log_start(self: &Arc<Self>, to: Offset) -> Result<(), LogError> {
        let mut state = self.lock();
        state.usable()?;
        if to <= state.start {
            return Ok(());
        }
        if to > state.end {
            self.reset_locked(&mut state, to);
            return Ok(());
        }
        self.raise_start(&mut state, to);
        Ok(())
    }

    /// Raises the log start. The caller holds the lock; `to` is above the log start and at most the log end.
    pub(crate) fn raise_start(self: &Arc<Self>, state: &mut LogState, to: Offset) {
        state.advance_start(&self.shared, self.tp, to);
        let op = Op::AdvanceStart { start: to, next_number: state.next_number };
        self.journal(state, op);
        self.shared.journal.wake();
    }

    /// Marks the log as damaged from `from` on for a reason that its bytes do not show. The mark is durable
    /// soon after, and stays until the repair.
    pub fn mark_damaged(self: &Arc<Self>, from: Offset) {
        self.note_damage(&mut self.lock(), from);
    }

    pub(crate) fn note_damage(self: &Arc<Self>, state: &mut LogState, from: Offset) {
        if state.status == LogStatus::Deleted || state.lost_end_mark.is_some_and(|known| known <= from) {
            return;
        }
        tracing::error!(log = %self.tp, %from, "the log is damaged: it cannot be read or written until it is repaired");
        let from = from.max(state.start).min(state.end);
        state.lost_end_mark = Some(from);
        self.update_suspects(state);
        state.cache.clear(&self.shared.cache);
        self.journal(state, Op::Damage { from });
        self.shared.journal.wake();
    }

    /// Truncates the log at the mark of a lost end and removes the mark. The segments that lose batches are kept in
    /// `orphaned/`. Call it only after the controller's image shows that the damage was reported. Returns the new log end.
    pub fn truncate_lost_end(self: &Arc<Self>) -> Result<Offset, LogError> {
        if let Some(from) = self.lost_end_mark() {
            self.keep_segments(from).map_err(|error| LogError::Failed(error.to_string()))?;
        }
        self.truncate_at_mark()
    }

    /// Copies the segments with records from `from` on durably to `orphaned/`: the slow half of
    /// [`truncate_lost_end`](Self::truncate_lost_end). Returns the new directory, if there was something to copy.
    pub fn keep_segments(&self, from: Offset) -> Result<Option<PathBuf>, RepairError> {
        let kept: Vec<Segment> = self.lock().segments.iter().filter(|it| it.end > from).copied().collect();
        if kept.is_empty() { Ok(None) } else { keep_copies(self, &kept) }
    }

    /// Deletes a directory that [`keep_segments`](Self::keep_segments) has returned.
    pub fn delete_kept_segments(&self, dir: &Path) -> Result<(), RepairError> {
        Ok(self.shared.disk.remove_dir_all(dir)?)
    }

    /// Like [`truncate_lost_end`](Self::truncate_lost_end), after [`keep_segments`](Self::keep_segments) has kept the
    /// batches behind the mark.
    pub fn truncate_at_mark(self: &Arc<Self>) -> Result<Offset, LogError> {
        let mut state = self.lock();
        match state.usable() {
            Ok(()) => return Ok(state.end),
            Err(LogError::Damaged { .. }) => {}
            Err(error) => return Err(error),
        }
        let from = state.lost_end_mark.expect("it is damaged");
        let end = match state.truncate_lost_end_at(&self.shared, self.tp, from) {
            Ok(end) => end,
            Err(fault) => return Err(self.log_error(&mut state, fault)),
        };
        let op = Op::Repair { end, next_number: state.next_number };
        self.journal(&mut state, op);
        drop(state);
        self.shared.journal.wake();
        Ok(end)
    }

    fn log_error(self: &Arc<Self>, state: &mut LogState, fault: StorageFault) -> LogError {
        match fault {
            StorageFault::Damaged(from) => LogError::Failed(self.note_suspect(state, from)),
            StorageFault::Unreadable(from, error) => {
                self.note_unreadable(state, from, &error);
                LogError::Failed(error.to_string())
            }
            StorageFault::Full => LogError::Failed("the disk is full".to_owned()),
            StorageFault::Io(error) => {
                let reason = error.to_string();
                self.shared.write_failed(self.tp, error);
                LogError::Failed(reason)
            }
        }
    }
}

impl LogState {
    /// Truncates the log to `end`, or to the start of the batch that holds it; `start ≤ end < log end`.
    pub(crate) fn cut(
        &mut self,
        shared: &StoreState,
        tp: TopicPartition,
        end: Offset,
    ) -> Result<Offset, StorageFault> {
        assert!(self.start <= end && end < self.end, "a cut is in the log");
        // Everything that can fail comes first; the changes after it cannot.
        let at = self.segments.partition_point(|segment| segment.end <= end);
        let segment = self.segments[at];
        let kept = if end > segment.base.max(self.start) {
            self.find_cut(shared, tp, &segment, end)?
        } else {
            Segment { bytes: 0, end: segment.base, max_timestamp: -1, ..segment }
        };
        Ok(self.cut_found(shared, tp, at, kept))
    }

    /// Returns a segment without the batch that holds `end` and all later batches. A damaged range that holds `end`
    /// stays up to there, because its records may be acknowledged.
    fn find_cut(
        &mut self,
        shared: &StoreState,
        tp: TopicPartition,
        segment: &Segment,
        end: Offset,
    ) -> Result<Segment, StorageFault> {
        let snapshot = self.snapshot(tp);
        let walk = snapshot.walk(shared, *segment);
        // From an entry before `end`, so that the walk finds a damaged range that holds `end`.
        let indexed = walk.index().map(|index| index.before_offset_with_timestamp(end.plus(-1)));
        let (bytes, offset, max_timestamp) = indexed.unwrap_or((0, segment.base, -1));
        let mut kept = Segment { bytes, end: offset, max_timestamp, ..*segment };
        let walked = walk.run(Boundary::end_of(&kept), |part| {
            match part {
                SegmentPart::Batch(header, _) if header.next_offset() > end => return ControlFlow::Break(()),
                SegmentPart::Batch(header, batch) => {
                    kept.bytes += batch.len() as u64;
                    kept.end = header.next_offset();
                    kept.max_timestamp = kept.max_timestamp.max(header.max_timestamp());
                }
                SegmentPart::Damaged(range) => {
                    kept.bytes = range.to.position;
                    kept.end = range.to.offset.min(end);
                }
            }
            if kept.end < end { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        self.note_findings(shared, tp, &snapshot);
        walked?;
        if let Some(range) = self.damage.of(segment).iter().rfind(|range| range.from.offset < kept.end) {
            kept.bytes = kept.bytes.max(range.to.position);
            kept.max_timestamp = segment.max_timestamp;
        }
        assert!(kept.end <= end, "a truncation keeps no offset at or above the new end");
        Ok(kept)
    }

    fn cut_found(&mut self, shared: &StoreState, tp: TopicPartition, at: usize, mut kept: Segment) -> Offset {
        // If the log starts inside the batch that is removed, the log is now empty.
        let end = kept.end.max(self.start);
        let keep = kept.bytes > 0 && kept.end > self.start;
        while self.segments.len() > at + usize::from(keep) {
            self.drop_segment_at(shared, tp, self.segments.len() - 1);
        }
        if keep {
            kept.closed = true;
            shared.forget_indexes((tp, kept.number));
            self.segments[at] = kept;
        }
        self.end = end;
        self.lower_end(shared, end);
        end
    }

    /// Adjusts all other state to a new, smaller log end.
    fn lower_end(&mut self, shared: &StoreState, end: Offset) {
        self.epochs.truncate(end);
        self.append_state = None;
        self.dedup.cut(end);
        self.cache.truncate(&shared.cache, end);
        self.truncations += 1;
        self.held = None;
        self.flushed = self.flushed.min(end);
        self.hold = self.hold.map(|hold| hold.min(end));
        self.lost_end_mark = self.lost_end_mark.map(|from| from.min(end));
        self.damage.cut(end);
        self.compacted_to = self.compacted_to.min(end);
        self.restored.end = self.restored.end.min(end);
        self.check_times_from(end);
        self.transactions.first = self.transactions.first.filter(|first| *first < end);
        self.transactions.decided_to = self.transactions.decided_to.min(end);
    }

    pub(crate) fn reset(&mut self, shared: &StoreState, tp: TopicPartition, start: Offset) {
        while !self.segments.is_empty() {
            self.drop_segment_at(shared, tp, self.segments.len() - 1);
        }
        // Leaves a gap in the file numbers. Without the journal, recovery adopts files with consecutive
        // numbers; if the journal entry of this reset is lost, it must not continue from the old files into
        // the new ones.
        self.next_number = file_numbers::after(self.next_number);
        self.start = start;
        self.end = start;
        self.cache.clear(&shared.cache);
        self.lower_end(shared, start);
        self.transactions.first = None;
        self.epochs.clear();
        self.dedup.clear();
        // The reset is not on disk yet, so a power loss may bring the old log back. Until the reset's journal
        // entry is durable, nothing counts as flushed: the old log may also have had other records below
        // `start`.
        self.flushed = if self.journaled { Offset::ZERO } else { start };
        self.hold = self.hold.map(|_| start);
        self.clear_lost_end_mark();
    }

    pub(crate) fn advance_start(&mut self, shared: &StoreState, tp: TopicPartition, to: Offset) {
        assert!(self.start < to && to <= self.end, "the log start stays in the log");
        self.cache.drop_below(&shared.cache, to);
        let loses_damaged_range = self.damage.after(self.start).len() > self.damage.after(to).len();
        self.start = to;
        if self.segments.back().is_some_and(|last| last.end <= to) {
            self.close_active(shared, tp);
        }
        while self.segments.front().is_some_and(|segment| segment.end <= to) {
            self.drop_segment_at(shared, tp, 0);
        }
        if loses_damaged_range {
            self.forget_incomplete_state(shared, tp, to);
        }
        self.epochs.advance_start(to);
        // The flushed end stays where it is, possibly below the log start: neither the records in between nor
        // this change need to be on disk.
        self.retention_bound = self.retention_bound.max(to);
    }

    /// Truncates at `from`, and removes the mark.
    pub(crate) fn truncate_lost_end_at(
        &mut self,
        shared: &StoreState,
        tp: TopicPartition,
        from: Offset,
    ) -> Result<Offset, StorageFault> {
        let from = from.max(self.start);
        let end = if from < self.end {
            self.cut(shared, tp, from)?
        } else {
            // Records may be missing after the log end. The log keeps what it has, as a shorter one.
            self.close_active(shared, tp);
            self.lower_end(shared, self.end);
            self.end
        };
        self.clear_lost_end_mark();
        Ok(end)
    }

    /// Removes the mark of damage. The present log end is accepted as complete.
    pub(crate) fn clear_lost_end_mark(&mut self) {
        self.lost_end_mark = None;
        self.failed_read = None;
        self.ends_whole = true;
    }
}
