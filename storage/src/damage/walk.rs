//! Reading a segment batch by batch, around the holes that are known and those that turn up. Takes no lock.

use super::resync::Search;
use super::{Boundary, Damage, Hole};
use crate::disk::{DiskFile, is_device_error};
use crate::epochs::EpochCache;
use crate::index::{self, SparseIndex};
use crate::log::{Inner, StorageFault, TransactionBounds, index_path, open_segment, read_fault};
use crate::segment::{Scanner, Segment};
use crate::shared::Shared;
use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use strandline_record::{BatchHeader, Offset, TopicPartition};

/// Intact bytes that are read after a suspect batch. A read may report damage a batch too early.
const EXAMINED_BYTES: u64 = 1 << 20;

/// A log at one moment, for work without its lock. [`Inner::note_findings`] takes over the holes that the work finds.
#[derive(Debug)]
pub(crate) struct View {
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
    found: RefCell<Damage>,
}

impl Inner {
    pub fn view(&self, tp: TopicPartition) -> View {
        self.partial_view(tp, self.segments.clone(), true)
    }

    /// A view that serves only for walks over `segments`. Without the active segment's index, they use its file.
    pub fn partial_view(&self, tp: TopicPartition, segments: VecDeque<Segment>, with_index: bool) -> View {
        View {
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
            active_index: self
                .loaded
                .as_ref()
                .filter(|_| with_index)
                .map(|loaded| Arc::new(loaded.index.clone())),
            found: RefCell::default(),
        }
    }
}

impl View {
    pub fn segment_of(&self, offset: Offset) -> Option<Segment> {
        self.segments.get(self.segments.partition_point(|segment| segment.end <= offset)).copied()
    }

    pub fn take_found(&self) -> Vec<Hole> {
        self.found.take().holes
    }

    /// Whether a batch has the log's leader epoch, which is outside its checksum. Epochs below the log start are no longer
    /// known.
    pub(super) fn has_epoch_of(&self, header: &BatchHeader) -> bool {
        header.next_offset() <= self.start
            || self.epochs.at(header.base_offset().max(self.start)) == Some(header.leader_epoch())
    }

    pub fn walk<'a>(&'a self, shared: &'a Shared, segment: Segment) -> Walk<'a> {
        let holes = self.damage.of(&segment);
        let file = OnceCell::new();
        let index = OnceCell::new();
        Walk { shared, view: self, segment, holes, gives_up: false, file, index }
    }
}

/// A part of a segment.
pub(crate) enum Piece<'a> {
    Batch(&'a BatchHeader, &'a [u8]),
    Hole(Hole),
}

/// A reader of one segment.
pub(crate) struct Walk<'a> {
    shared: &'a Shared,
    view: &'a View,
    segment: Segment,
    /// These parts are not read.
    holes: &'a [Hole],
    /// Bytes that the device does not return count as damaged.
    gives_up: bool,
    /// `None`: it is missing.
    file: OnceCell<Option<Arc<dyn DiskFile>>>,
    index: OnceCell<Option<Arc<SparseIndex>>>,
}

impl Walk<'_> {
    /// Lets bytes that the device does not return count as damaged, because the failure has lasted.
    pub fn giving_up(self, gives_up: bool) -> Self {
        Walk { gives_up, ..self }
    }

    /// Reads the known holes too.
    pub fn through_holes(self) -> Self {
        Walk { holes: &[], gives_up: true, ..self }
    }

    /// Reads this file instead of the one that the store has open.
    pub fn in_file(self, file: Option<Arc<dyn DiskFile>>) -> Self {
        Walk { file: OnceCell::from(file), ..self }
    }

    pub(super) fn file(&self, at: Offset) -> Result<Option<&dyn DiskFile>, StorageFault> {
        if self.file.get().is_none() {
            let file = self.unless_damaged(open_segment(self.shared, self.view.tp, &self.segment), at)?;
            self.file.get_or_init(|| file);
        }
        Ok(self.file.get().and_then(Option::as_deref))
    }

    /// `None`: the error means damage.
    fn unless_damaged<T>(&self, read: io::Result<T>, at: Offset) -> Result<Option<T>, StorageFault> {
        match read.map_err(|error| read_fault(self.shared, error, at)) {
            Err(StorageFault::Damaged(_)) => Ok(None),
            Err(StorageFault::Unreadable(_, error)) if self.gives_up && is_device_error(&error) => Ok(None),
            read => read.map(Some),
        }
    }

    /// The index of the segment or of its beginning, if there is one.
    pub fn index(&self) -> Option<&SparseIndex> {
        let shared = self.shared;
        let tp = self.view.tp;
        let segment = &self.segment;
        let in_memory = || match segment.closed {
            true => shared.indexes.get((tp, segment.number)),
            false => self.view.active_index.clone().filter(|_| self.view.segments.back() == Some(segment)),
        };
        let in_file = || index::read(&*shared.disk, &index_path(shared, tp, segment), segment);
        self.index.get_or_init(|| in_memory().or_else(|| Some(Arc::new(in_file()?.index)))).as_deref()
    }

    /// Returns a boundary at or before the batch that holds `offset`.
    pub fn before(&self, offset: Offset) -> Boundary {
        let index = (offset > self.segment.base).then(|| self.index()).flatten();
        index.map_or(Boundary::start_of(&self.segment), |index| index.before_offset(offset).into())
    }

    /// Passes the pieces from `from` on to `visit`, until it breaks. Returns the end of the last one.
    pub fn run(
        &self,
        from: Boundary,
        mut visit: impl FnMut(Piece<'_>) -> ControlFlow<()>,
    ) -> Result<Boundary, StorageFault> {
        self.between(from, Boundary::end_of(&self.segment), |piece| Ok(visit(piece)))
    }

    pub(super) fn between<E: From<StorageFault>>(
        &self,
        mut at: Boundary,
        end: Boundary,
        mut visit: impl FnMut(Piece<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<Boundary, E> {
        while at.precedes(end) {
            let known = self.holes.iter().find(|hole| hole.to.offset > at.offset);
            let limit = known.map_or(end, |hole| hole.from.min(end));
            let hole = match known.filter(|_| !at.precedes(limit)) {
                Some(known) => Hole { from: at, ..*known },
                None if self.intact(&mut at, limit, &mut visit)?.is_break() => break,
                None if at == limit => continue,
                None => self.measure(at, limit)?,
            };
            at = hole.to;
            if visit(Piece::Hole(hole))?.is_break() {
                break;
            }
        }
        Ok(at)
    }

    /// Visits batches up to `limit`, or up to the first one that is not intact.
    fn intact<E: From<StorageFault>>(
        &self,
        at: &mut Boundary,
        limit: Boundary,
        visit: &mut impl FnMut(Piece<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<ControlFlow<()>, E> {
        let Some(file) = self.file(at.offset)? else { return Ok(ControlFlow::Continue(())) };
        let mut scanner = Scanner::new(file, at.position, limit.position, at.offset, true);
        while let Some(Some(Ok((position, header)))) = self.unless_damaged(scanner.next_batch(), at.offset)?
            && self.view.has_epoch_of(&header)
            && at.after(&header).leads_to(limit)
        {
            *at = at.after(&header);
            if visit(Piece::Batch(&header, scanner.batch_bytes(position, header.size_in_bytes())))?.is_break()
            {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Finds the end of the damage that begins at `from`, and notes the hole.
    fn measure(&self, from: Boundary, limit: Boundary) -> Result<Hole, StorageFault> {
        let mut hole = Hole { number: self.segment.number, from, to: limit, may_hold_marker: true };
        if let Some(file) = self.file(from.offset)?
            && self.unless_damaged(file.len(), from.offset)?.is_some_and(|len| len > from.position)
        {
            let indexed = self.index().and_then(|index| index.after_offset(from.offset)).map(Boundary::from);
            hole.to = indexed.filter(|next| from.precedes(*next) && next.precedes(limit)).unwrap_or(limit);
            let narrowed = Search { file, view: self.view, hole }.narrow();
            hole = self.unless_damaged(narrowed, from.offset)?.unwrap_or(hole);
        }
        self.view.found.borrow_mut().add(hole);
        Ok(hole)
    }

    /// Reads the batch that holds `suspect` and some after it, to find their holes.
    pub fn examine(&self, suspect: Offset) -> Result<(), StorageFault> {
        let from = self.before(suspect);
        let mut read = 0;
        self.bypass_cache(from, 2 * EXAMINED_BYTES);
        let walked = self.run(from, |piece| {
            if let Piece::Batch(header, bytes) = piece
                && header.base_offset() > suspect
            {
                read += bytes.len() as u64;
            }
            if read < EXAMINED_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        walked.map(drop)
    }

    /// Reads a known hole again, and returns the parts of it that are still damaged.
    pub fn examine_hole(self, hole: Hole) -> Vec<Hole> {
        let walk = self.through_holes();
        walk.bypass_cache(hole.from, hole.bytes());
        let walked = walk.between::<StorageFault>(hole.from, hole.to, |_| Ok(ControlFlow::Continue(())));
        let left = walk.view.take_found();
        if walked.is_ok() { left } else { vec![hole] }
    }

    /// Makes the next read go to the device.
    fn bypass_cache(&self, from: Boundary, bytes: u64) {
        if let Ok(Some(file)) = self.file(from.offset) {
            file.advise_dont_need(from.position, bytes);
        }
    }
}
