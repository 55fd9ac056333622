//! The scrub, which slowly reads all segments and the files beside them to find damage.
//!
//! It opens each file by its name, as the next start would. A file that the store has open may have been deleted or replaced;
//! its batches are then written to a new one.
//!
//! It reads active segments too, and continues behind a damaged range. It rebuilds bad indexes, and removes bad `.keys`
//! and `.due` files of closed segments. It reads a leader's active segment, and the last page of a follower's, through
//! the page cache, which may hide damage on the device for a while.
//!
//! `node/src/run/paced.rs` sets the pace, and saves the position.

use crate::damage::{Boundary, LogSnapshot, SegmentPart};
use crate::dedup::end_of_intact_keys;
use crate::disk::{DiskFile, OpenMode};
use crate::due::end_of_intact_times;
use crate::index;
use crate::log::{PartitionLog, StorageFault, index_path, read_fault, segment_path};
use crate::page_cache::release_range;
use crate::segment::{Segment, due_name, keys_name, log_dir};
use crate::store::Store;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use strandline_record::{Offset, TopicPartition};

/// Opening the files of a log takes about as long as checking this many bytes.
const OPEN_BYTES: u64 = 16 << 10;
/// Logs that one call may open, however small its budget.
const OPENS_MIN: u64 = 16;
const PAGE_BYTES: u64 = 4096;

/// A damaged range that the scrub has found and noted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamageReport {
    pub tp: TopicPartition,
    /// Offset of the first batch that is not intact.
    pub from: Offset,
    /// Exclusive end of the range.
    pub to: Offset,
}

/// Position of the scrub between two calls of [`Store::scrub`].
#[derive(Clone, Copy, Debug, Default)]
pub struct ScrubCursor {
    log: Option<TopicPartition>,
    /// The next offset to check in that log.
    offset: Offset,
    /// Number of the file with that offset, and its position there. The index may only know one far before it.
    file_position: Option<(u64, u64)>,
    /// End of that log when the scrub reached it. A busy log must not keep the scrub from the others.
    until: Option<Offset>,
    last_bytes: u64,
}

impl ScrubCursor {
    /// A cursor that continues at a saved [`position`](Self::position). Any values will do.
    pub fn at(tp: TopicPartition, offset: Offset) -> Self {
        ScrubCursor { log: Some(tp), offset, ..ScrubCursor::default() }
    }

    /// The log and the offset that are checked next; `None` between two rounds.
    pub fn position(&self) -> Option<(TopicPartition, Offset)> {
        self.log.map(|tp| (tp, self.offset))
    }

    /// Whether the next call begins a round over all logs.
    pub fn is_at_start(&self) -> bool {
        self.log.is_none()
    }

    /// Bytes that the last call has read.
    pub fn last_bytes(&self) -> u64 {
        self.last_bytes
    }
}

impl Store {
    /// Continues the scrub: checks at least one batch, and about `budget_bytes`, or less in small logs.
    /// Starts again at the first log after the last one. Returns the damaged ranges that are new.
    pub fn scrub(&self, cursor: &mut ScrubCursor, budget_bytes: u64) -> Vec<DamageReport> {
        let first_log = |from: Bound<TopicPartition>| {
            let logs = self.shared().logs.lock();
            logs.open.range((from, Bound::Unbounded)).next().map(|(tp, log)| (*tp, log.clone()))
        };
        let mut found = Vec::new();
        cursor.last_bytes = 0;
        let mut opens_left = (budget_bytes / OPEN_BYTES).max(OPENS_MIN);
        let mut has_opened = false;
        let mut next = first_log(cursor.log.map_or(Bound::Unbounded, Bound::Included));
        while let Some((tp, log)) = &next {
            if cursor.log.replace(*tp) != Some(*tp) {
                (cursor.offset, cursor.file_position, cursor.until) = (Offset::ZERO, None, None);
            }
            if cursor.last_bytes >= budget_bytes.max(1) || opens_left == 0 {
                return found;
            }
            let known = log.damaged_ranges();
            let has_more = log.scrub(cursor, budget_bytes);
            let new = log.damaged_ranges().into_iter().filter(|range| !known.contains(range));
            found.extend(new.map(|range| DamageReport { tp: *tp, from: range.start, to: range.end }));
            has_opened |= has_more;
            if !has_more {
                opens_left -= u64::from(std::mem::take(&mut has_opened));
                next = first_log(Bound::Excluded(*tp));
            }
        }
        cursor.log = None;
        found
    }
}

impl PartitionLog {
    /// Checks batches of one segment. `false`: this round has finished the log.
    fn scrub(self: &Arc<Self>, cursor: &mut ScrubCursor, budget: u64) -> bool {
        let state = self.lock();
        if cursor.offset < state.start {
            (cursor.offset, cursor.file_position) = (state.start, None);
        }
        let is_due = cursor.offset < *cursor.until.get_or_insert(state.end) && state.usable().is_ok();
        let Some(segment) = state.segment_of(cursor.offset).filter(|_| is_due) else { return false };
        let has_position = cursor.offset == segment.base
            || cursor.file_position.is_some_and(|(number, _)| number == segment.number);
        let snapshot = state.partial_snapshot(
            self.topic_partition(),
            [segment].into(),
            !segment.closed && !has_position,
        );
        drop(state);
        match self.scrub_segment(&snapshot, &segment, cursor, budget) {
            Ok(()) if cursor.offset == segment.end => self.scrub_caches(&segment, cursor),
            Ok(()) => {}
            Err(fault) => {
                if let StorageFault::Unreadable(from, error) = fault {
                    self.note_unreadable(&mut self.lock(), from, &error);
                }
                // The rest of the segment is read in the next round.
                (cursor.offset, cursor.file_position) = (segment.end, None);
            }
        }
        true
    }

    /// Moves the cursor past the checked batches.
    fn scrub_segment(
        self: &Arc<Self>,
        snapshot: &LogSnapshot,
        segment: &Segment,
        cursor: &mut ScrubCursor,
        budget: u64,
    ) -> Result<(), StorageFault> {
        let shared = &self.shared;
        let tp = snapshot.tp;
        let from = cursor.offset;
        let opened = shared.disk.open_without_spares(&segment_path(shared, tp, segment), OpenMode::Read);
        let file = match opened.map_err(|error| read_fault(shared, error, from)) {
            Err(StorageFault::Damaged(_)) => None,
            opened => Some(opened?),
        };
        let walk = snapshot.walk(shared, *segment).in_file(file.clone());
        let begin = match cursor.file_position {
            // The bytes of a segment never change, and no other file of the partition gets its number.
            Some((number, position)) if number == segment.number => Boundary { offset: from, position },
            _ => walk.before(from),
        };
        let walked = walk.run(begin, |part| {
            let SegmentPart::Batch(header, batch) = part else { return ControlFlow::Continue(()) };
            cursor.last_bytes += batch.len() as u64;
            match cursor.last_bytes < budget || header.next_offset() <= from {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        });
        let found = snapshot.take_found();
        for range in &found {
            self.confirm(segment, range.from.offset)?;
        }
        // Without the index the walk may have skipped too much. The damage has closed the segment, which has one now.
        if !found.is_empty() && !segment.closed && self.lock().segment_of(from).is_some_and(|it| it.closed) {
            return Ok(());
        }
        let end = Some(walked?).filter(|end| end.offset > from).unwrap_or(Boundary::end_of(segment));
        // Consumers read the active segment of a leader from the page cache.
        if let Some(file) = file.filter(|_| segment.closed || !self.lock().led) {
            // The next append would have to read an incomplete page from the disk again.
            let kept = if segment.closed { 0 } else { end.position % PAGE_BYTES };
            release_range(&*file, begin.position..end.position - kept);
        }
        (cursor.offset, cursor.file_position) = (end.offset, Some((segment.number, end.position)));
        Ok(())
    }

    /// Notes damage that the file with a segment's name has at `offset`, unless the store still has an intact one open.
    fn confirm(self: &Arc<Self>, segment: &Segment, offset: Offset) -> Result<(), StorageFault> {
        let is_unnoted = || {
            let state = self.lock();
            state.segment_of(offset).is_some_and(|listed| listed.number == segment.number)
                && state.damage.after(offset).first().is_none_or(|range| offset < range.from.offset)
        };
        if is_unnoted() {
            self.locate(offset, false)?;
        }
        if is_unnoted() {
            let tp = self.topic_partition();
            tracing::error!(log = %tp, base = %segment.base, "the file of a segment was deleted or replaced; writing it again");
            if let Err(error) = self.rewrite_segment(offset) {
                tracing::error!(log = %tp, %error, "cannot write the segment again");
            }
        }
        Ok(())
    }

    /// Writes a bad index again, and removes bad files of keys and delivery times.
    fn scrub_caches(self: &Arc<Self>, segment: &Segment, cursor: &mut ScrubCursor) {
        let shared = &self.shared;
        let tp = self.topic_partition();
        let path = index_path(shared, tp, segment);
        let has_index = index::read(&*shared.disk, &path, segment).is_some();
        if !segment.closed {
            // The other files are still being written.
            if !has_index && shared.disk.exists(&path).unwrap_or(false) && self.prepare_append().is_ok() {
                let mut state = self.lock();
                if state.usable().is_ok() {
                    state.indexed = 0;
                    state.save_index(shared, tp);
                }
            }
            return;
        }
        if !has_index && self.lock().damage.ranges.is_empty() {
            shared.forget_indexes((tp, segment.number));
            // Both note the damage that they meet. The first also stores the transactions.
            let _ = self.aborted(segment.base..segment.end);
            let _ = self.index_of(segment);
            cursor.last_bytes += segment.bytes;
        }
        self.remove_if_bad(&keys_name(segment.base, segment.number), end_of_intact_keys, cursor);
        if self.remove_if_bad(&due_name(segment.base, segment.number), end_of_intact_times, cursor) {
            self.lock().check_times_from(segment.base);
        }
    }

    /// Removes a file unless it consists of intact chunks. Returns whether it did.
    fn remove_if_bad(
        &self,
        name: &str,
        end_of_chunk: fn(&dyn DiskFile, u64) -> Option<u64>,
        cursor: &mut ScrubCursor,
    ) -> bool {
        let path = log_dir(&self.shared.root, self.topic_partition()).join(name);
        let Ok(file) = self.shared.disk.open_without_spares(&path, OpenMode::Read) else { return false };
        let Ok(len) = file.len() else { return false };
        let intact = std::iter::successors(Some(0), |at| end_of_chunk(&*file, *at)).last().unwrap_or(0);
        cursor.last_bytes += intact;
        intact < len && self.shared.disk.remove_file(&path).is_ok()
    }
}
