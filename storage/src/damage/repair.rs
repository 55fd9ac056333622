//! Repair of holes with the batches of another copy. Offset and leader epoch identify a record, so batches with this log's
//! epochs are the ones that it has lost.
//!
//! Replicas compact independently. That does no harm until one of them removes a tombstone or a marker:
//!
//! ```text
//!   here    k=1   (hole)                 here    (hole)   ·
//!   source   ·      ·   k was deleted    source   k=1    k deleted
//! ```
//!
//! In both cases a copy of the hole alone would revive `k`. It is safe if one of these holds:
//! * The damaged bytes of the hole show that the source's batches are the lost ones.
//! * Neither log has removed a tombstone or marker in or after the hole.
//! * Each replica has compacted as far as the other has removed them, and the copy leaves no transaction without a marker.
//!   A batch whose own marker is gone then has only superseded records, so any later marker of its producer will do.
//!
//! This log's removals do not matter if the source sends only markers and fillers.
//!
//! Otherwise the repair copies a *prefix* of the log from that one source: all segments up to the last such removal.
//!
//! The batches are collected in a file, and their checksums, offsets and leader epochs are checked. Usually only the
//! hole crosses the network, and each source may supply a part of it. A copy from the log start swaps all its segments
//! at once, and needs one source without damage in that part. If every replica needs such a copy, the holes stay, and
//! their loss cannot be accepted.

use super::loss::{filler_like, replaces_lost_records};
use super::resync::{is_same_batch, read_remains};
use super::rewrite::Rewrite;
use super::source_decisions::SourceDecisions;
use super::{Boundary, Hole, Piece, joined, lacks_records};
use crate::disk::OpenMode;
use crate::error::{ReadError, RepairError};
use crate::log::{Health, PartitionLog, open_segment, segment_path};
use crate::numbers;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use strandline_record::{
    BatchError, BatchHeader, BatchIter, BatchLimits, Marker, Offset, ProducerId, TransactionOutcome,
    validate_batch,
};

/// Maximum number of separate runs of batches that one repair accepts for the holes of a segment.
const RUNS_MAX: usize = 4096;
/// Bytes that are read from the tail cache at once.
const CACHED_BYTES: usize = 1 << 20;

/// A summary of the batches that the source has sent for one hole.
#[derive(Debug, Default)]
struct Received {
    /// Some batch may differ from the lost batch.
    is_unproven: bool,
    /// Some batch is neither a marker nor a filler.
    has_data: bool,
    /// Some batch is a filler, perhaps in the place of a marker.
    has_filler: bool,
    /// For each transactional producer, whether its last batch is a marker.
    has_ended: BTreeMap<ProducerId, bool>,
}

/// A repair of the damaged ranges of one segment from one source. The log does not change before
/// [`finish`](Self::finish).
#[derive(Debug)]
pub struct RangeRepair {
    rewrite: Rewrite,
    /// The offsets below it were received or skipped.
    next: Offset,
    /// End of the damaged segment.
    end: Offset,
    /// See [`PartitionLog::begin_repair`].
    takes_loss: bool,
    /// Offsets that the source has given up.
    lost: Vec<Range<Offset>>,
    decisions: SourceDecisions,
    pub(super) is_compacted: bool,
    compacted_to: Offset,
    /// The lowest [`PartitionLog::compacted_to`] that the source has reported.
    source_compacted_to: Option<Offset>,
    /// By the first offsets of the holes.
    received: BTreeMap<Offset, Received>,
    /// Set while a prefix is copied: the safe patches of the holes, in case the source cannot send the whole prefix.
    fallback: Option<Rewrite>,
}

impl PartitionLog {
    /// Begins to repair the first segment with a damaged range at or after `from`; `None` if there is none.
    ///
    /// With `takes_loss`, records that the source has [given up](Self::accept_loss) are given up here too. Set it only after
    /// no source had them.
    pub fn begin_repair(
        self: &Arc<Self>,
        from: Offset,
        takes_loss: bool,
    ) -> Result<Option<RangeRepair>, RepairError> {
        let inner = self.lock_for_repair()?;
        let next = from.max(inner.start);
        let Some(hole) = inner.damage.after(next).first() else { return Ok(None) };
        let Some(segment) = inner.segment_of(hole.from.offset) else { return Ok(None) };
        Ok(Some(RangeRepair {
            rewrite: Rewrite::new(self, inner.view(self.topic_partition()), vec![segment]),
            next,
            end: segment.end,
            takes_loss,
            lost: Vec::new(),
            is_compacted: inner.may_be_compacted(),
            compacted_to: inner.compacted_to,
            decisions: SourceDecisions::default(),
            source_compacted_to: None,
            received: BTreeMap::new(),
            fallback: None,
        }))
    }

    /// Reads about `max_bytes`, and at least the batch that holds `from`, for the repair of another replica. It also serves a
    /// log that has [lost its end](Self::damaged), below the mark. Empty at the end.
    pub fn read_for_repair(self: &Arc<Self>, from: Offset, max_bytes: usize) -> Result<Bytes, ReadError> {
        let inner = self.lock();
        let tp = self.topic_partition();
        let mark = match inner.damaged {
            Some(mark) if inner.health == Health::Good => mark,
            _ => {
                drop(inner);
                return Ok(self.read(from, max_bytes, true, Offset(i64::MAX))?.bytes);
            }
        };
        let view = inner.view(tp);
        drop(inner);
        if from < view.start {
            return Err(ReadError::OutOfRange { log_start: view.start, log_end: mark });
        }
        let Some(segment) = view.segment_of(from) else { return Ok(Bytes::new()) };
        let walk = view.walk(&self.shared, segment);
        let mut bytes = Vec::new();
        let walked = walk.run(walk.before(from), |piece| match piece {
            Piece::Hole(hole) if hole.to.offset <= from => ControlFlow::Continue(()),
            Piece::Batch(header, _) if header.next_offset() <= from => ControlFlow::Continue(()),
            Piece::Batch(header, batch)
                if header.next_offset() <= mark
                    && (bytes.is_empty() || bytes.len() + batch.len() <= max_bytes) =>
            {
                bytes.extend_from_slice(batch);
                ControlFlow::Continue(())
            }
            _ => ControlFlow::Break(()),
        });
        let mut inner = self.lock();
        inner.note_findings(&self.shared, tp, &view);
        if bytes.is_empty() {
            if let Err(fault) = walked {
                return Err(self.read_error(&mut inner, fault));
            }
            inner.check_intact(from)?;
        }
        Ok(bytes.into())
    }

    /// Repairs the segment that holds `offset` from the file that has its name now. An operator may have put a good
    /// copy in the place of the file that the store has open.
    pub(crate) fn repair_from_named_file(self: &Arc<Self>, offset: Offset) -> Result<(), RepairError> {
        let shared = &self.shared;
        let tp = self.topic_partition();
        let inner = self.lock_for_repair()?;
        let Some(segment) = inner.segment_of(offset) else { return Ok(()) };
        if inner.damage.of(&segment).is_empty() {
            return Ok(());
        }
        let view = inner.view(tp);
        let mut rewrite = Rewrite::new(self, inner.view(tp), vec![segment]);
        drop(inner);
        let file = shared.disk.open_without_spares(&segment_path(shared, tp, &segment), OpenMode::Read).ok();
        let walk = view.walk(shared, segment).through_holes().in_file(file);
        for hole in view.damage.of(&segment) {
            walk.between::<RepairError>(hole.from, hole.to, |piece| {
                if let Piece::Batch(_, batch) = piece {
                    rewrite.patch(hole, batch)?;
                }
                Ok(ControlFlow::Continue(()))
            })?;
        }
        if !rewrite.patches.is_empty() {
            rewrite.install(false)?;
        }
        Ok(())
    }

    /// Repairs a hole whose batches the tail cache still has.
    pub(crate) fn repair_from_cache(self: &Arc<Self>, hole: &Hole) -> Result<(), RepairError> {
        let Some(first) = self.lock().cache.start() else { return Ok(()) };
        if first >= hole.to.offset {
            return Ok(());
        }
        let Some(mut repair) = self.begin_repair(hole.from.offset.max(first), false)? else { return Ok(()) };
        while let Some(wanted) = repair.wanted()
            && let Ok(Some(read)) = self.read_cached(wanted.start, CACHED_BYTES, true, Offset(i64::MAX))
        {
            repair.push(&read.bytes, Offset::ZERO)?;
        }
        repair.finish()?;
        Ok(())
    }
}

impl RangeRepair {
    /// The offsets that are needed next; `None` when it is time to [`finish`](Self::finish). In a compacted log they may go
    /// back to the log start once. After a loss they go back to single batches of open transactions.
    pub fn wanted(&self) -> Option<Range<Offset>> {
        match self.decisions.wanted() {
            Some(offset) => Some(offset..offset.plus(1)),
            None => self.next_hole().map(|hole| hole.from.offset.max(self.next)..hole.to.offset),
        }
    }

    /// End of the damaged segment. Later ranges need another repair.
    pub fn end(&self) -> Offset {
        self.end
    }

    fn copies_prefix(&self) -> bool {
        self.fallback.is_some()
    }

    /// The next hole for which batches are wanted.
    fn next_hole(&self) -> Option<Hole> {
        let Rewrite { view, segments, patches, .. } = &self.rewrite;
        let has_room = self.copies_prefix() || patches.len() + self.lost.len() < RUNS_MAX;
        let end = segments.last()?.end;
        let hole = *view.damage.after(self.next).first()?;
        if has_room && hole.from.offset < end { Some(hole) } else { None }
    }

    /// Notes that the source lacks the wanted offsets below `offset`. May read the log.
    pub fn skip_to(&mut self, offset: Offset) {
        if self.decisions.wanted().is_some() {
            self.decisions.skip_to(offset);
        } else if self.copies_prefix() && offset > self.next {
            self.rewrite.patches.clear();
            self.next = Offset(i64::MAX);
        } else {
            self.next = self.next.max(offset);
        }
        self.widen_if_needed();
    }

    /// Notes the source's [`PartitionLog::compacted_to`] from before it read the next batches. Without it, more of a
    /// compacted log may be wanted.
    pub fn source_compacted_to(&mut self, offset: Offset) {
        self.source_compacted_to = Some(self.source_compacted_to.map_or(offset, |known| known.min(offset)));
    }

    /// Adds whole batches of the source, of which one holds the first wanted offset. Unwanted batches are ignored.
    /// `purged_to` is the source's [`PartitionLog::purged_to`].
    ///
    /// # Errors
    /// [`RepairError::Rejected`] if they are not intact, or not this log's. Earlier batches are kept.
    pub fn push(&mut self, batches: &[u8], purged_to: Offset) -> Result<(), RepairError> {
        let Some(wanted) = self.wanted() else { return Ok(()) };
        let asks_for_decisions = self.decisions.wanted().is_some();
        for batch in BatchIter::new(batches) {
            let (header, batch) = batch.map_err(corrupt)?;
            if asks_for_decisions {
                validate_batch(batch, BatchLimits::log(usize::MAX)).map_err(corrupt)?;
                self.decisions.add_batch(&header);
                continue;
            }
            // A filler may cover several holes.
            while let Some(hole) = self.next_hole()
                && hole.from.offset.max(self.next) < header.next_offset()
            {
                validate_batch(batch, BatchLimits::log(usize::MAX)).map_err(corrupt)?;
                if lacks_records(&header) && !replaces_lost_records(&header) {
                    self.rewrite.purged_to = self.rewrite.purged_to.max(purged_to.min(header.next_offset()));
                }
                self.add_batch(&hole, &header, batch)?;
            }
        }
        if self.wanted().as_ref() == Some(&wanted) {
            return Err(RepairError::Rejected(format!("no batch holds offset {}", wanted.start)));
        }
        self.widen_if_needed();
        Ok(())
    }

    /// Lowers this log's `purged_to` to where the source has compacted, if no record is missing between the two. After an
    /// upgrade the bound is the log end, and damaged replicas would each wait for the whole log of another.
    fn lower_purged_to(&mut self) {
        let from = self.source_cleaned_to();
        let to = self.rewrite.view.damage.purged_to;
        if from < to && self.has_all_records(from, to) {
            self.rewrite.view.damage.purged_to = from;
        }
    }

    /// Whether each offset from `from` up to `to` has its record, in the log or in a patch.
    fn has_all_records(&self, from: Offset, to: Offset) -> bool {
        let Rewrite { log, view, .. } = &self.rewrite;
        if view.damage.after(from).iter().any(|hole| hole.from.offset < to && !self.is_filled(hole, from)) {
            return false;
        }
        for segment in view.segments.iter().filter(|it| it.end > from && it.base < to) {
            let walk = view.walk(&log.shared, *segment);
            let mut is_whole = true;
            let walked = walk.run(walk.before(from), |piece| {
                let (end, is_complete) = match piece {
                    Piece::Batch(header, _) => (header.next_offset(), !lacks_records(header)),
                    Piece::Hole(hole) => (hole.to.offset, self.is_filled(&hole, from)),
                };
                is_whole = is_complete || end <= from;
                if is_whole && end < to { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            if walked.is_err() || !is_whole {
                return false;
            }
        }
        true
    }

    /// Whether one patch covers a hole that begins at or above `from`, and above all tombstones that the source has
    /// removed.
    fn is_filled(&self, hole: &Hole, from: Offset) -> bool {
        let [patch] = self.rewrite.patches_of(hole) else { return false };
        hole.from.offset >= from.max(self.rewrite.purged_to)
            && hole.offsets() == (patch.from.offset..patch.to.offset)
    }

    /// Checks that a batch continues the patches of a hole, with this log's leader epoch. Returns its offsets in the
    /// hole; only a filler may have others.
    fn check_fit(&self, hole: &Hole, header: &BatchHeader) -> Result<Range<Offset>, RepairError> {
        let base = header.base_offset();
        let end = header.next_offset();
        let wanted = hole.from.offset.max(self.next);
        let free_from = self.rewrite.patches_of(hole).last().map_or(hole.from.offset, |last| last.to.offset);
        let part = base.max(free_from)..end.min(hole.to.offset);
        if base > wanted || !header.is_filler() && part != (base..end) {
            return Err(RepairError::Rejected(format!(
                "the batch from offset {base} to {end} does not fit between offsets {wanted} and {}",
                hole.to.offset
            )));
        }
        let view = &self.rewrite.view;
        let epoch = header.leader_epoch();
        if [part.start.max(view.start), part.end.plus(-1)].iter().any(|at| view.epochs.at(*at) != Some(epoch))
        {
            let reason = format!("the batch at offset {base} has leader epoch {epoch}, unlike this log");
            return Err(RepairError::Rejected(reason));
        }
        Ok(part)
    }

    /// Adds an intact batch that ends after the first wanted offset of `hole`.
    fn add_batch(&mut self, hole: &Hole, header: &BatchHeader, batch: &[u8]) -> Result<(), RepairError> {
        let part = self.check_fit(hole, header)?;
        assert!(self.next < part.end, "each batch advances the repair");
        let wanted = hole.from.offset.max(self.next);
        let view = &self.rewrite.view;
        let is_loss = replaces_lost_records(header);
        // A prefix includes the losses that this log has accepted before.
        let is_new_loss = is_loss && !(self.copies_prefix() && part.end <= view.damage.lost_to);
        if is_new_loss && !self.takes_loss {
            self.next = if self.copies_prefix() { Offset(i64::MAX) } else { part.end };
            return Ok(());
        }
        if is_new_loss && header.is_filler() && !self.copies_prefix() && view.transactions.begin_below(wanted)
        {
            let before = self.rewrite.state_before(self.rewrite.segments[0], hole)?;
            self.decisions.ask_about(&before.producers, view.start);
        }
        if is_new_loss {
            // This log's index may know another outcome.
            self.rewrite.changes_history |=
                Marker::from_batch(batch).is_some_and(|marker| marker.outcome == TransactionOutcome::Aborted);
            self.lost.push(wanted..part.end);
            self.lost = joined(self.lost.drain(..));
        }
        if !header.is_filler() {
            self.patch(hole, header, batch)?;
        } else if !is_loss || self.copies_prefix() {
            self.patch(hole, header, &filler_like(header, part.clone()))?;
        }
        self.next = part.end;
        Ok(())
    }

    fn patch(&mut self, hole: &Hole, header: &BatchHeader, batch: &[u8]) -> Result<(), RepairError> {
        if !self.copies_prefix() {
            let mut received = self.received.remove(&hole.from.offset).unwrap_or_default();
            let may_differ = self.is_compacted || self.rewrite.purged_to > Offset::ZERO;
            if may_differ && !received.is_unproven {
                received.is_unproven = !self.is_lost_batch(hole, header, batch);
            }
            received.has_data |= !header.is_filler() && !header.is_control();
            received.has_filler |= header.is_filler();
            if header.is_transactional()
                && let Some(stamp) = header.producer()
            {
                received.has_ended.insert(stamp.id, header.is_control());
            }
            self.received.insert(hole.from.offset, received);
        }
        self.rewrite.patch(hole, batch)
    }

    /// Whether the next batch for a hole is known to have the records of the lost one. Equal sizes do not prove that.
    fn is_lost_batch(&self, hole: &Hole, header: &BatchHeader, batch: &[u8]) -> bool {
        let Rewrite { log, view, segments, .. } = &self.rewrite;
        if !numbers::is_compacted(hole.number) && view.damage.purged_to <= hole.from.offset {
            return !lacks_records(header);
        }
        // Only an unbroken run from the start of the hole has a known position.
        let position = match self.rewrite.patches_of(hole) {
            [] if header.base_offset() <= hole.from.offset => hole.from.position,
            [run] if run.to.offset == header.base_offset() => hole.from.position + run.bytes(),
            _ => return false,
        };
        let Ok(file) = open_segment(&log.shared, view.tp, &segments[0]) else { return false };
        let Ok(remains) = read_remains(&*file, position, batch.len() as u64) else { return false };
        is_same_batch(&remains, batch)
    }

    /// The holes whose patches may not be the lost batches, because compaction has changed either.
    fn differing_holes(&self) -> impl Iterator<Item = &Hole> {
        let holes = self.rewrite.view.damage.holes.iter();
        holes.filter(|hole| {
            self.received.get(&hole.from.offset).is_some_and(|it| it.is_unproven)
                && !self.rewrite.patches_of(hole).is_empty()
        })
    }

    /// The offset up to which the source has no record that is aborted, or that a tombstone deletes.
    fn source_cleaned_to(&self) -> Offset {
        self.source_compacted_to.unwrap_or_default()
    }

    /// Whether the patches of a differing hole revive no record, and leave no transaction open for ever.
    fn is_safe(&self, hole: &Hole) -> bool {
        let Rewrite { view, purged_to, segments, .. } = &self.rewrite;
        let received = &self.received[&hole.from.offset];
        let from = hole.from.offset.max(view.start);
        let purged_here = if received.has_data { view.damage.purged_to } else { Offset::ZERO };
        let purged_at_source = hole.to.offset.min(*purged_to);
        if purged_here > from.max(self.source_cleaned_to()) || purged_at_source > from.max(self.compacted_to)
        {
            return false;
        }
        let mut open = BTreeSet::new();
        if purged_here > from {
            open.extend(received.has_ended.keys().copied());
        }
        if purged_at_source > from && received.has_filler && view.transactions.begin_below(purged_at_source) {
            let is_unbroken = matches!(self.rewrite.patches_of(hole), [run] if run.from.offset <= from);
            let Ok(before) = self.rewrite.state_before(segments[0], hole) else { return false };
            if !is_unbroken || !before.skipped.is_empty() {
                return false;
            }
            open.extend(before.producers.transactions.open().map(|(_, producer)| producer));
        }
        open.retain(|producer| received.has_ended.get(producer) != Some(&true));
        self.has_markers_after(hole, open)
    }

    /// Whether each of these producers has an intact marker after a hole.
    fn has_markers_after(&self, hole: &Hole, mut producers: BTreeSet<ProducerId>) -> bool {
        if producers.is_empty() {
            return true;
        }
        let Rewrite { log, view, .. } = &self.rewrite;
        for segment in view.segments.iter().filter(|it| it.end > hole.to.offset) {
            let from = if segment.number == hole.number { hole.to } else { Boundary::start_of(segment) };
            let walked = view.walk(&log.shared, *segment).run(from, |piece| {
                if let Piece::Batch(_, batch) = piece
                    && let Some(marker) = Marker::from_batch(batch)
                {
                    producers.remove(&marker.producer);
                }
                if producers.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
            if walked.is_ok() && producers.is_empty() {
                return true;
            }
        }
        false
    }

    /// Drops the patches that could revive a record. Returns whether there were any.
    fn drop_unsafe_patches(&mut self) -> bool {
        if self.differing_holes().next().is_some() {
            self.lower_purged_to();
        }
        let mut holes = Vec::new();
        for hole in self.differing_holes() {
            if !self.is_safe(hole) {
                holes.push(hole.offsets());
            }
        }
        self.rewrite.patches.retain(|patch| !holes.iter().any(|hole| hole.contains(&patch.from.offset)));
        !holes.is_empty()
    }

    /// Starts again at the log start, if the batches for a hole cannot be used alone.
    fn widen_if_needed(&mut self) {
        if self.copies_prefix() || self.wanted().is_some() {
            return;
        }
        let had_unsafe_patches = self.drop_unsafe_patches();
        if !had_unsafe_patches {
            return;
        }
        let log = self.rewrite.log.clone();
        let tp = self.rewrite.view.tp;
        let Ok(mut inner) = log.lock_for_repair() else { return };
        let end = inner.damage.purged_to.max(self.end);
        if inner.active().is_some_and(|active| active.base < end) {
            inner.close_active(&log.shared, tp);
        }
        let mut view = inner.view(tp);
        let segments: Vec<_> = view.segments.iter().take_while(|it| it.base < end).copied().collect();
        view.damage.holes = segments.iter().map(Hole::covering).collect();
        self.next = view.start;
        let prefix = Rewrite::new(&log, view, segments);
        self.fallback = Some(std::mem::replace(&mut self.rewrite, prefix));
        self.lost.clear();
    }

    /// Puts the received batches into the log, and returns the number of offsets that are no longer damaged. Copies the intact
    /// batches of the segment, so it takes time. It requests a checkpoint, which lists the new segment.
    pub fn finish(mut self) -> Result<u64, RepairError> {
        if self.decisions.wanted().is_some() {
            return Ok(0);
        }
        let received_to = self.rewrite.patches.last().map(|last| last.to.offset);
        let is_short = received_to != self.rewrite.segments.last().map(|last| last.end);
        if is_short && let Some(fallback) = self.fallback.take() {
            tracing::warn!(log = %fallback.view.tp, "the source has compacted damaged records differently, and cannot send its log from the start");
            self.rewrite = fallback;
            self.lost.clear();
        }
        if !self.copies_prefix() {
            self.drop_unsafe_patches();
        }
        let log = self.rewrite.log.clone();
        let before = log.damaged_ranges();
        if !self.rewrite.patches.is_empty() {
            let differs = self.copies_prefix() || self.differing_holes().next().is_some();
            self.rewrite.changes_history |= differs;
            self.rewrite.compacted_to = self.source_cleaned_to();
            self.rewrite.install(!self.lost.is_empty())?;
        }
        if !self.copies_prefix() {
            for lost in &self.lost {
                log.accept_loss_like(lost.clone(), &self.decisions)?;
            }
        }
        Ok(count_repaired(&before, &log.damaged_ranges()))
    }
}

fn corrupt(error: BatchError) -> RepairError {
    RepairError::Rejected(error.to_string())
}

/// Counts the offsets that are in the damaged ranges `before` a repair, and not in those `after` it.
fn count_repaired(before: &[Range<Offset>], after: &[Range<Offset>]) -> u64 {
    let mut count: i64 = 0;
    for old in before {
        count += old.end.get() - old.start.get();
        for left in after {
            count -= overlap(old, left);
        }
    }
    count.unsigned_abs()
}

/// The number of offsets that are in both ranges.
fn overlap(a: &Range<Offset>, b: &Range<Offset>) -> i64 {
    (a.end.min(b.end).get() - a.start.max(b.start).get()).max(0)
}
