//! Reads a segment batch by batch, skipping known damaged ranges and measuring new ones. Takes no lock.

use super::resync::{BoundarySearch, header_with_base, read_remains};
use super::{Boundary, Damage, DamagedRange};
use crate::disk::{DiskFile, is_device_error};
use crate::epochs::EpochCache;
use crate::index::{self, SparseIndex};
use crate::log::{LogState, StorageFault, TransactionBounds, index_path, open_segment, read_fault};
use crate::segment::{Scanner, Segment};
use crate::shared::StoreState;
use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use strandline_record::{BatchHeader, HEADER_BYTES, Offset, TopicPartition};

/// Intact bytes that are read after a suspect batch. A read may report damage a batch too early.
const EXAMINED_BYTES: u64 = 1 << 20;

/// A snapshot of a log, for reading without its lock. [`LogState::note_findings`] adds the newly found damaged ranges
/// to the log.
#[derive(Debug)]
pub(crate) struct LogSnapshot {
    pub tp: TopicPartition,
    pub segments: VecDeque<Segment>,
    pub epochs: EpochCache,
    pub start: Offset,
    pub end: Offset,
    pub truncations: u64,
    pub repairs: u64,
    pub damage: Damage,
    pub transactions: TransactionBounds,
    pub index_interval_bytes: u32,
    pub max_message_bytes: usize,
    active_index: Option<Arc<SparseIndex>>,
    /// The damaged ranges that walks over this snapshot have found.
    found: RefCell<Damage>,
}

impl LogState {
    pub fn snapshot(&self, tp: TopicPartition) -> LogSnapshot {
        self.partial_snapshot(tp, self.segments.clone(), true)
    }

    /// A snapshot that serves only for walks over `segments`. Without the active segment's index, they use its file.
    pub fn partial_snapshot(
        &self,
        tp: TopicPartition,
        segments: VecDeque<Segment>,
        with_index: bool,
    ) -> LogSnapshot {
        let active_index = match &self.append_state {
            Some(append_state) if with_index => Some(Arc::new(append_state.index.clone())),
            _ => None,
        };
        LogSnapshot {
            tp,
            segments,
            epochs: self.epochs.clone(),
            start: self.start,
            end: self.end,
            truncations: self.truncations,
            repairs: self.repairs,
            damage: self.damage.clone(),
            transactions: self.transactions,
            index_interval_bytes: self.config.index_interval_bytes,
            max_message_bytes: self.config.max_message_bytes,
            active_index,
            found: RefCell::default(),
        }
    }
}

impl LogSnapshot {
    /// Returns the segment that holds `offset`.
    pub fn segment_of(&self, offset: Offset) -> Option<Segment> {
        let at = self.segments.partition_point(|segment| segment.end <= offset);
        self.segments.get(at).copied().filter(|segment| segment.base <= offset)
    }

    pub fn take_found(&self) -> Vec<DamagedRange> {
        self.found.take().ranges
    }

    /// Whether a batch has the log's leader epoch, which is outside its checksum. Epochs below the log start are no longer
    /// known.
    pub(super) fn has_epoch_of(&self, header: &BatchHeader) -> bool {
        header.next_offset() <= self.start
            || self.epochs.at(header.base_offset().max(self.start)) == Some(header.leader_epoch())
    }

    pub fn walk<'a>(&'a self, shared: &'a StoreState, segment: Segment) -> SegmentWalk<'a> {
        SegmentWalk {
            shared,
            snapshot: self,
            segment,
            ranges: self.damage.of(&segment),
            unreadable_is_damage: false,
            file: OnceCell::new(),
            index: OnceCell::new(),
        }
    }

    /// Reads the batch that holds `suspect` and some after it, to find their damaged ranges.
    pub fn examine(
        &self,
        shared: &StoreState,
        suspect: Offset,
        unreadable_is_damage: bool,
    ) -> Result<(), StorageFault> {
        let Some(segment) = self.segment_of(suspect) else { return Ok(()) };
        let walk = self.walk(shared, segment).with_unreadable_as_damage(unreadable_is_damage);
        let from = walk.before(suspect);
        walk.bypass_cache(from, 2 * EXAMINED_BYTES);
        let mut read = 0;
        walk.run(from, |part| {
            if let SegmentPart::Batch(header, bytes) = part
                && header.base_offset() > suspect
            {
                read += bytes.len() as u64;
            }
            if read < EXAMINED_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(())
    }
}

/// A part of a segment, as a [`SegmentWalk`] yields it.
pub(crate) enum SegmentPart<'a> {
    Batch(&'a BatchHeader, &'a [u8]),
    Damaged(DamagedRange),
}

/// A reader of one segment.
pub(crate) struct SegmentWalk<'a> {
    shared: &'a StoreState,
    snapshot: &'a LogSnapshot,
    segment: Segment,
    /// The known damaged ranges, which are skipped without reading them.
    ranges: &'a [DamagedRange],
    /// Bytes that the device does not return count as damaged.
    unreadable_is_damage: bool,
    /// Opened at the first use. `None`: the file is missing.
    file: OnceCell<Option<Arc<dyn DiskFile>>>,
    index: OnceCell<Option<Arc<SparseIndex>>>,
}

impl SegmentWalk<'_> {
    /// Sets whether bytes that the device does not return count as damaged. Callers set this once reads have failed for
    /// long enough.
    pub fn with_unreadable_as_damage(self, unreadable_is_damage: bool) -> Self {
        SegmentWalk { unreadable_is_damage, ..self }
    }

    /// Reads the known damaged ranges too.
    pub fn through_damaged_ranges(self) -> Self {
        SegmentWalk { ranges: &[], unreadable_is_damage: true, ..self }
    }

    /// Reads this file instead of the one that the store has open.
    pub fn in_file(self, file: Option<Arc<dyn DiskFile>>) -> Self {
        SegmentWalk { file: OnceCell::from(file), ..self }
    }

    pub(super) fn file(&self, at: Offset) -> Result<Option<&dyn DiskFile>, StorageFault> {
        if self.file.get().is_none() {
            let file = self.unless_damaged(open_segment(self.shared, self.snapshot.tp, &self.segment), at)?;
            self.file.get_or_init(|| file);
        }
        Ok(self.file.get().and_then(Option::as_deref))
    }

    /// Classifies the result of a read at offset `at`. `None`: its error means damage.
    fn unless_damaged<T>(&self, read: io::Result<T>, at: Offset) -> Result<Option<T>, StorageFault> {
        let error = match read {
            Ok(value) => return Ok(Some(value)),
            Err(error) => error,
        };
        match read_fault(self.shared, error, at) {
            StorageFault::Damaged(_) => Ok(None),
            StorageFault::Unreadable(_, error) if self.unreadable_is_damage && is_device_error(&error) => {
                Ok(None)
            }
            fault => Err(fault),
        }
    }

    /// The index of the segment or of its beginning, if there is one.
    pub fn index(&self) -> Option<&SparseIndex> {
        self.index.get_or_init(|| self.load_index()).as_deref()
    }

    fn load_index(&self) -> Option<Arc<SparseIndex>> {
        let tp = self.snapshot.tp;
        let segment = &self.segment;
        let in_memory = if segment.closed {
            self.shared.indexes.get((tp, segment.number))
        } else if self.snapshot.segments.back() == Some(segment) {
            self.snapshot.active_index.clone()
        } else {
            None
        };
        if in_memory.is_some() {
            return in_memory;
        }
        let file = index::read(&*self.shared.disk, &index_path(self.shared, tp, segment), segment)?;
        Some(Arc::new(file.index))
    }

    /// Returns a boundary at or before the batch that holds `offset`.
    pub fn before(&self, offset: Offset) -> Boundary {
        if offset > self.segment.base
            && let Some(index) = self.index()
        {
            return Boundary::from(index.before_offset(offset));
        }
        Boundary::start_of(&self.segment)
    }

    /// Passes the parts from `from` on to `visit`, until it breaks. Returns the end of the last visited part.
    pub fn run(
        &self,
        from: Boundary,
        mut visit: impl FnMut(SegmentPart<'_>) -> ControlFlow<()>,
    ) -> Result<Boundary, StorageFault> {
        self.between(from, Boundary::end_of(&self.segment), |part| Ok(visit(part)))
    }

    /// Like [`run`](Self::run), up to `end`, with a `visit` that may fail.
    pub(super) fn between<E: From<StorageFault>>(
        &self,
        mut at: Boundary,
        end: Boundary,
        mut visit: impl FnMut(SegmentPart<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<Boundary, E> {
        while at.precedes(end) {
            let next_range = self.ranges.iter().find(|range| range.to.offset > at.offset);
            let limit = next_range.map_or(end, |range| range.from.min(end));
            let range = if let Some(known) = next_range
                && !at.precedes(limit)
            {
                // The walk has reached a known damaged range.
                DamagedRange { from: at, ..*known }
            } else {
                if self.visit_intact_batches(&mut at, limit, &mut visit)?.is_break() {
                    break;
                }
                if at == limit {
                    continue;
                }
                self.measure_damage(at, limit)?
            };
            assert!(at.offset < range.to.offset, "each damaged range advances the walk");
            at = range.to;
            if visit(SegmentPart::Damaged(range))?.is_break() {
                break;
            }
        }
        Ok(at)
    }

    /// Visits batches, and moves `at` past them, up to `limit` or the first damaged batch.
    fn visit_intact_batches<E: From<StorageFault>>(
        &self,
        at: &mut Boundary,
        limit: Boundary,
        visit: &mut impl FnMut(SegmentPart<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<ControlFlow<()>, E> {
        let Some(file) = self.file(at.offset)? else { return Ok(ControlFlow::Continue(())) };
        let mut scanner = Scanner::new(file, at.position, limit.position, at.offset, true);
        while let Some(Ok((position, header))) =
            self.unless_damaged(scanner.next_batch(), at.offset)?.flatten()
        {
            let batch_end = at.after(&header);
            if !self.snapshot.has_epoch_of(&header) || !batch_end.leads_to(limit) {
                break;
            }
            *at = batch_end;
            let batch = scanner.batch_bytes(position, header.size_in_bytes());
            if visit(SegmentPart::Batch(&header, batch))?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Finds the end of the damage that begins at `from`, and records the range in the snapshot.
    fn measure_damage(&self, from: Boundary, limit: Boundary) -> Result<DamagedRange, StorageFault> {
        let mut range = DamagedRange { number: self.segment.number, from, to: limit, may_hold_marker: true };
        if let Some(file) = self.file(from.offset)?
            && let Some(len) = self.unless_damaged(file.len(), from.offset)?
            && len > from.position
        {
            if let Some(index) = self.index()
                && let Some(indexed) = index.after_offset(from.offset).map(Boundary::from)
                && indexed.is_between(from, limit)
            {
                range.to = indexed;
            }
            let search = BoundarySearch { file, snapshot: self.snapshot, range };
            if let Some(narrowed) = self.unless_damaged(search.narrow(), from.offset)? {
                range = narrowed;
            }
        }
        assert!(from.precedes(range.to), "a damaged range has offsets and bytes");
        assert!(range.to.leads_to(limit), "a new damaged range ends before the next known one");
        self.snapshot.found.borrow_mut().add(range);
        Ok(range)
    }

    /// Returns the position at which the lengths and counts in the headers from `at` on reach `offset`. These headers
    /// may be damaged, so it is only a guess.
    pub(super) fn follow_headers(
        &self,
        mut at: Boundary,
        offset: Offset,
    ) -> Result<Option<u64>, StorageFault> {
        while at.offset < offset {
            let bytes = self.header_bytes(at)?;
            let Some(header) = header_with_base(&bytes, at.offset) else { return Ok(None) };
            at = at.after(&header);
        }
        Ok((at.offset == offset).then_some(at.position))
    }

    /// Whether the bytes at this boundary's position begin with its offset.
    pub(super) fn has_base_offset(&self, at: Boundary) -> Result<bool, StorageFault> {
        Ok(self.header_bytes(at)?.starts_with(&at.offset.get().to_be_bytes()))
    }

    /// Reads as many bytes as a header has, or none if they are unreadable.
    fn header_bytes(&self, at: Boundary) -> Result<Vec<u8>, StorageFault> {
        let Some(file) = self.file(at.offset)? else { return Ok(Vec::new()) };
        let read = read_remains(file, at.position, HEADER_BYTES as u64);
        Ok(self.unless_damaged(read, at.offset)?.unwrap_or_default())
    }

    /// Reads a known damaged range again, and returns the parts of it that are still damaged.
    pub fn recheck_range(self, range: DamagedRange) -> Vec<DamagedRange> {
        let walk = self.through_damaged_ranges();
        walk.bypass_cache(range.from, range.bytes());
        let walked = walk.between::<StorageFault>(range.from, range.to, |_| Ok(ControlFlow::Continue(())));
        let still_damaged = walk.snapshot.take_found();
        if walked.is_ok() { still_damaged } else { vec![range] }
    }

    /// Makes the next read go to the device.
    fn bypass_cache(&self, from: Boundary, bytes: u64) {
        if let Ok(Some(file)) = self.file(from.offset) {
            file.advise_dont_need(from.position, bytes);
        }
    }
}
