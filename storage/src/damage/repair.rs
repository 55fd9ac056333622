//! Repair of damaged ranges with the batches of another copy. Offset and leader epoch identify a record, so batches
//! with this log's epochs are the ones that it has lost.
//!
//! Replicas compact independently. That does no harm until one of them removes a tombstone or a marker:
//!
//! ```text
//!   local   k=1  (damaged)                  local   (damaged)   ·
//!   source   ·       ·     k was deleted    source     k=1    k deleted
//! ```
//!
//! In both cases a copy of the damaged range alone would revive `k`. It is safe if one of these holds:
//! * The damaged bytes of the range show that the source's batches are the lost ones.
//! * Neither log has removed a tombstone or marker in or after the range.
//! * Each replica has compacted as far as the other has removed them, and the copy leaves no transaction without a marker.
//!   A batch whose own marker is gone then has only superseded records, so any later marker of its producer will do.
//!
//! This log's removals do not matter if the source sends only markers and fillers.
//!
//! Otherwise the repair copies a *prefix* of the log from that one source: all segments up to the last such removal.
//!
//! The batches are collected in a file, and their checksums, offsets and leader epochs are checked. Usually only the
//! damaged range crosses the network, and each source may supply a part of it. A copy from the log start swaps all its
//! segments at once, and needs one source without damage in that part. If every replica needs such a copy, the damaged
//! ranges stay, and their loss cannot be accepted.

use super::loss::{filler_like, replaces_lost_records};
use super::resync::{is_same_batch, read_remains};
use super::rewrite::Rewrite;
use super::source_decisions::SourceDecisions;
use super::{Boundary, DamagedRange, SegmentPart, joined, lacks_records};
use crate::disk::OpenMode;
use crate::error::{ReadError, RepairError};
use crate::file_numbers;
use crate::log::{LogStatus, PartitionLog, open_segment, segment_path};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use strandline_record::{
    BatchError, BatchHeader, BatchIter, BatchLimits, Marker, Offset, ProducerId, TransactionOutcome,
    validate_batch,
};

/// Maximum number of separate runs of batches that one repair accepts for the damaged ranges of a segment.
const RUNS_MAX: usize = 4096;
/// Bytes that are read from the tail cache at once.
const CACHED_BYTES: usize = 1 << 20;

/// A summary of the batches that the source has sent for one damaged range.
#[derive(Debug, Default)]
struct ReceivedBatches {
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
    accepts_loss: bool,
    /// Offsets that the source has given up.
    lost: Vec<Range<Offset>>,
    decisions: SourceDecisions,
    pub(super) is_compacted: bool,
    compacted_to: Offset,
    /// The lowest [`PartitionLog::compacted_to`] that the source has reported.
    source_compacted_to: Option<Offset>,
    /// By the first offsets of the damaged ranges.
    received: BTreeMap<Offset, ReceivedBatches>,
    /// Set while a prefix is copied: the safe patches of the damaged ranges, in case the source cannot send the whole
    /// prefix.
    fallback: Option<Rewrite>,
}

impl PartitionLog {
    /// Begins to repair the first segment with a damaged range at or after `from`; `None` if there is none.
    ///
    /// With `accepts_loss`, records that the source has [given up](Self::accept_loss) are given up here too. Set it
    /// only after no source had them.
    pub fn begin_repair(
        self: &Arc<Self>,
        from: Offset,
        accepts_loss: bool,
    ) -> Result<Option<RangeRepair>, RepairError> {
        let state = self.lock_for_repair()?;
        let next = from.max(state.start);
        let Some(range) = state.damage.after(next).first() else { return Ok(None) };
        let Some(segment) = state.segment_of(range.from.offset) else { return Ok(None) };
        Ok(Some(RangeRepair {
            rewrite: Rewrite::new(self, state.snapshot(self.topic_partition()), vec![segment]),
            next,
            end: segment.end,
            accepts_loss,
            lost: Vec::new(),
            is_compacted: state.may_be_compacted(),
            compacted_to: state.compacted_to,
            decisions: SourceDecisions::default(),
            source_compacted_to: None,
            received: BTreeMap::new(),
            fallback: None,
        }))
    }

    /// Reads about `max_bytes`, and at least the batch that holds `from`, for the repair of another replica. It also serves a
    /// log that has [lost its end](Self::lost_end_mark), below the mark. Empty at the end.
    pub fn read_for_repair(self: &Arc<Self>, from: Offset, max_bytes: usize) -> Result<Bytes, ReadError> {
        let state = self.lock();
        let tp = self.topic_partition();
        let mark = match state.lost_end_mark {
            Some(mark) if state.status == LogStatus::Open => mark,
            _ => {
                drop(state);
                return Ok(self.read(from, max_bytes, true, Offset(i64::MAX))?.bytes);
            }
        };
        let snapshot = state.snapshot(tp);
        drop(state);
        if from < snapshot.start {
            return Err(ReadError::OutOfRange { log_start: snapshot.start, log_end: mark });
        }
        let Some(segment) = snapshot.segment_of(from) else { return Ok(Bytes::new()) };
        let walk = snapshot.walk(&self.shared, segment);
        let mut bytes = Vec::new();
        let walked = walk.run(walk.before(from), |part| match part {
            SegmentPart::Damaged(range) if range.to.offset <= from => ControlFlow::Continue(()),
            SegmentPart::Batch(header, _) if header.next_offset() <= from => ControlFlow::Continue(()),
            SegmentPart::Batch(header, batch)
                if header.next_offset() <= mark
                    && (bytes.is_empty() || bytes.len() + batch.len() <= max_bytes) =>
            {
                bytes.extend_from_slice(batch);
                ControlFlow::Continue(())
            }
            _ => ControlFlow::Break(()),
        });
        let mut state = self.lock();
        state.note_findings(&self.shared, tp, &snapshot);
        if bytes.is_empty() {
            if let Err(fault) = walked {
                return Err(self.read_error(&mut state, fault));
            }
            state.check_intact(from)?;
        }
        Ok(bytes.into())
    }

    /// Repairs the segment that holds `offset` from the file that has its name now. An operator may have put a good
    /// copy in the place of the file that the store has open.
    pub(crate) fn repair_from_named_file(self: &Arc<Self>, offset: Offset) -> Result<(), RepairError> {
        let shared = &self.shared;
        let tp = self.topic_partition();
        let state = self.lock_for_repair()?;
        let Some(segment) = state.segment_of(offset) else { return Ok(()) };
        if state.damage.of(&segment).is_empty() {
            return Ok(());
        }
        let snapshot = state.snapshot(tp);
        let mut rewrite = Rewrite::new(self, state.snapshot(tp), vec![segment]);
        drop(state);
        let file = shared.disk.open_without_spares(&segment_path(shared, tp, &segment), OpenMode::Read).ok();
        let walk = snapshot.walk(shared, segment).through_damaged_ranges().in_file(file);
        for range in snapshot.damage.of(&segment) {
            walk.between::<RepairError>(range.from, range.to, |part| {
                if let SegmentPart::Batch(_, batch) = part {
                    rewrite.patch(range, batch)?;
                }
                Ok(ControlFlow::Continue(()))
            })?;
        }
        if !rewrite.patches.is_empty() {
            rewrite.install(false)?;
        }
        Ok(())
    }

    /// Repairs a damaged range whose batches the tail cache still has.
    pub(crate) fn repair_from_cache(self: &Arc<Self>, range: &DamagedRange) -> Result<(), RepairError> {
        let Some(first) = self.lock().cache.start() else { return Ok(()) };
        if first >= range.to.offset {
            return Ok(());
        }
        let Some(mut repair) = self.begin_repair(range.from.offset.max(first), false)? else { return Ok(()) };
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
            None => self.next_range().map(|range| range.from.offset.max(self.next)..range.to.offset),
        }
    }

    /// End of the damaged segment. Later ranges need another repair.
    pub fn end(&self) -> Offset {
        self.end
    }

    fn copies_prefix(&self) -> bool {
        self.fallback.is_some()
    }

    /// The next damaged range for which batches are wanted.
    fn next_range(&self) -> Option<DamagedRange> {
        let Rewrite { snapshot, segments, patches, .. } = &self.rewrite;
        let has_room = self.copies_prefix() || patches.len() + self.lost.len() < RUNS_MAX;
        let end = segments.last()?.end;
        let range = *snapshot.damage.after(self.next).first()?;
        if has_room && range.from.offset < end { Some(range) } else { None }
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
            // A filler may cover several damaged ranges.
            while let Some(range) = self.next_range()
                && range.from.offset.max(self.next) < header.next_offset()
            {
                validate_batch(batch, BatchLimits::log(usize::MAX)).map_err(corrupt)?;
                if lacks_records(&header) && !replaces_lost_records(&header) {
                    self.rewrite.purged_to = self.rewrite.purged_to.max(purged_to.min(header.next_offset()));
                }
                self.add_batch(&range, &header, batch)?;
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
        let to = self.rewrite.snapshot.damage.purged_to;
        if from < to && self.has_all_records(from, to) {
            self.rewrite.snapshot.damage.purged_to = from;
        }
    }

    /// Whether each offset from `from` up to `to` has its record, in the log or in a patch.
    fn has_all_records(&self, from: Offset, to: Offset) -> bool {
        let Rewrite { log, snapshot, .. } = &self.rewrite;
        if snapshot
            .damage
            .after(from)
            .iter()
            .any(|range| range.from.offset < to && !self.is_filled(range, from))
        {
            return false;
        }
        for segment in snapshot.segments.iter().filter(|it| it.end > from && it.base < to) {
            let walk = snapshot.walk(&log.shared, *segment);
            let mut is_whole = true;
            let walked = walk.run(walk.before(from), |part| {
                let (end, is_complete) = match part {
                    SegmentPart::Batch(header, _) => (header.next_offset(), !lacks_records(header)),
                    SegmentPart::Damaged(range) => (range.to.offset, self.is_filled(&range, from)),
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

    /// Whether one patch covers a damaged range that begins at or above `from`, and above all tombstones that the
    /// source has removed.
    fn is_filled(&self, range: &DamagedRange, from: Offset) -> bool {
        let [patch] = self.rewrite.patches_of(range) else { return false };
        range.from.offset >= from.max(self.rewrite.purged_to)
            && range.offsets() == (patch.from.offset..patch.to.offset)
    }

    /// Checks that a batch continues the patches of a damaged range, with this log's leader epoch. Returns its offsets
    /// in the range; only a filler may have others.
    fn check_fit(&self, range: &DamagedRange, header: &BatchHeader) -> Result<Range<Offset>, RepairError> {
        let base = header.base_offset();
        let end = header.next_offset();
        let wanted = range.from.offset.max(self.next);
        let free_from =
            self.rewrite.patches_of(range).last().map_or(range.from.offset, |last| last.to.offset);
        let part = base.max(free_from)..end.min(range.to.offset);
        if base > wanted || !header.is_filler() && part != (base..end) {
            return Err(RepairError::Rejected(format!(
                "the batch from offset {base} to {end} does not fit between offsets {wanted} and {}",
                range.to.offset
            )));
        }
        let snapshot = &self.rewrite.snapshot;
        let epoch = header.leader_epoch();
        if [part.start.max(snapshot.start), part.end.plus(-1)]
            .iter()
            .any(|at| snapshot.epochs.at(*at) != Some(epoch))
        {
            let reason = format!("the batch at offset {base} has leader epoch {epoch}, unlike this log");
            return Err(RepairError::Rejected(reason));
        }
        Ok(part)
    }

    /// Adds an intact batch that ends after the first wanted offset of `range`.
    fn add_batch(
        &mut self,
        range: &DamagedRange,
        header: &BatchHeader,
        batch: &[u8],
    ) -> Result<(), RepairError> {
        let part = self.check_fit(range, header)?;
        assert!(self.next < part.end, "each batch advances the repair");
        let wanted = range.from.offset.max(self.next);
        let snapshot = &self.rewrite.snapshot;
        let is_loss = replaces_lost_records(header);
        // A prefix includes the losses that this log has accepted before.
        let is_new_loss = is_loss && !(self.copies_prefix() && part.end <= snapshot.damage.lost_to);
        if is_new_loss && !self.accepts_loss {
            self.next = if self.copies_prefix() { Offset(i64::MAX) } else { part.end };
            return Ok(());
        }
        if is_new_loss
            && header.is_filler()
            && !self.copies_prefix()
            && snapshot.transactions.begin_below(wanted)
        {
            let before = self.rewrite.state_before(self.rewrite.segments[0], range)?;
            self.decisions.ask_about(&before.producers, snapshot.start);
        }
        if is_new_loss {
            // This log's index may know another outcome.
            self.rewrite.changes_history |=
                Marker::from_batch(batch).is_some_and(|marker| marker.outcome == TransactionOutcome::Aborted);
            self.lost.push(wanted..part.end);
            self.lost = joined(self.lost.drain(..));
        }
        if !header.is_filler() {
            self.patch(range, header, batch)?;
        } else if !is_loss || self.copies_prefix() {
            self.patch(range, header, &filler_like(header, part.clone()))?;
        }
        self.next = part.end;
        Ok(())
    }

    fn patch(&mut self, range: &DamagedRange, header: &BatchHeader, batch: &[u8]) -> Result<(), RepairError> {
        if !self.copies_prefix() {
            let mut received = self.received.remove(&range.from.offset).unwrap_or_default();
            let may_differ = self.is_compacted || self.rewrite.purged_to > Offset::ZERO;
            if may_differ && !received.is_unproven {
                received.is_unproven = !self.is_lost_batch(range, header, batch);
            }
            received.has_data |= !header.is_filler() && !header.is_control();
            received.has_filler |= header.is_filler();
            if header.is_transactional()
                && let Some(stamp) = header.producer()
            {
                received.has_ended.insert(stamp.id, header.is_control());
            }
            self.received.insert(range.from.offset, received);
        }
        self.rewrite.patch(range, batch)
    }

    /// Whether the next batch for a damaged range is known to have the records of the lost one. Equal sizes do not
    /// prove that.
    fn is_lost_batch(&self, range: &DamagedRange, header: &BatchHeader, batch: &[u8]) -> bool {
        let Rewrite { log, snapshot, segments, .. } = &self.rewrite;
        if !file_numbers::is_compacted(range.number) && snapshot.damage.purged_to <= range.from.offset {
            return !lacks_records(header);
        }
        // Only an unbroken run from the start of the range has a known position.
        let position = match self.rewrite.patches_of(range) {
            [] if header.base_offset() <= range.from.offset => range.from.position,
            [run] if run.to.offset == header.base_offset() => range.from.position + run.bytes(),
            _ => return false,
        };
        let Ok(file) = open_segment(&log.shared, snapshot.tp, &segments[0]) else { return false };
        let Ok(remains) = read_remains(&*file, position, batch.len() as u64) else { return false };
        is_same_batch(&remains, batch)
    }

    /// The damaged ranges whose patches may not be the lost batches, because compaction has changed either.
    fn differing_ranges(&self) -> impl Iterator<Item = &DamagedRange> {
        let ranges = self.rewrite.snapshot.damage.ranges.iter();
        ranges.filter(|range| {
            self.received.get(&range.from.offset).is_some_and(|it| it.is_unproven)
                && !self.rewrite.patches_of(range).is_empty()
        })
    }

    /// The offset up to which the source has no record that is aborted, or that a tombstone deletes.
    fn source_cleaned_to(&self) -> Offset {
        self.source_compacted_to.unwrap_or_default()
    }

    /// Whether the patches of a differing range revive no record, and leave no transaction open for ever.
    fn is_safe(&self, range: &DamagedRange) -> bool {
        let Rewrite { snapshot, purged_to, segments, .. } = &self.rewrite;
        let received = &self.received[&range.from.offset];
        let from = range.from.offset.max(snapshot.start);
        let purged_here = if received.has_data { snapshot.damage.purged_to } else { Offset::ZERO };
        let purged_at_source = range.to.offset.min(*purged_to);
        if purged_here > from.max(self.source_cleaned_to()) || purged_at_source > from.max(self.compacted_to)
        {
            return false;
        }
        let mut open = BTreeSet::new();
        if purged_here > from {
            open.extend(received.has_ended.keys().copied());
        }
        if purged_at_source > from
            && received.has_filler
            && snapshot.transactions.begin_below(purged_at_source)
        {
            let is_unbroken = matches!(self.rewrite.patches_of(range), [run] if run.from.offset <= from);
            let Ok(before) = self.rewrite.state_before(segments[0], range) else { return false };
            if !is_unbroken || !before.skipped.is_empty() {
                return false;
            }
            open.extend(before.producers.transactions.open().map(|(_, producer)| producer));
        }
        open.retain(|producer| received.has_ended.get(producer) != Some(&true));
        self.has_markers_after(range, open)
    }

    /// Whether each of these producers has an intact marker after a damaged range.
    fn has_markers_after(&self, range: &DamagedRange, mut producers: BTreeSet<ProducerId>) -> bool {
        if producers.is_empty() {
            return true;
        }
        let Rewrite { log, snapshot, .. } = &self.rewrite;
        for segment in snapshot.segments.iter().filter(|it| it.end > range.to.offset) {
            let from = if segment.number == range.number { range.to } else { Boundary::start_of(segment) };
            let walked = snapshot.walk(&log.shared, *segment).run(from, |part| {
                if let SegmentPart::Batch(_, batch) = part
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
        if self.differing_ranges().next().is_some() {
            self.lower_purged_to();
        }
        let mut ranges = Vec::new();
        for range in self.differing_ranges() {
            if !self.is_safe(range) {
                ranges.push(range.offsets());
            }
        }
        self.rewrite.patches.retain(|patch| !ranges.iter().any(|range| range.contains(&patch.from.offset)));
        !ranges.is_empty()
    }

    /// Starts again at the log start, if the batches for a damaged range cannot be used alone.
    fn widen_if_needed(&mut self) {
        if self.copies_prefix() || self.wanted().is_some() {
            return;
        }
        let had_unsafe_patches = self.drop_unsafe_patches();
        if !had_unsafe_patches {
            return;
        }
        let log = self.rewrite.log.clone();
        let tp = self.rewrite.snapshot.tp;
        let Ok(mut state) = log.lock_for_repair() else { return };
        let end = state.damage.purged_to.max(self.end);
        if state.active().is_some_and(|active| active.base < end) {
            state.close_active(&log.shared, tp);
        }
        let mut snapshot = state.snapshot(tp);
        let segments: Vec<_> = snapshot.segments.iter().take_while(|it| it.base < end).copied().collect();
        snapshot.damage.ranges = segments.iter().map(DamagedRange::covering).collect();
        self.next = snapshot.start;
        let prefix = Rewrite::new(&log, snapshot, segments);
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
            tracing::warn!(log = %fallback.snapshot.tp, "the source has compacted damaged records differently, and cannot send its log from the start");
            self.rewrite = fallback;
            self.lost.clear();
        }
        if !self.copies_prefix() {
            self.drop_unsafe_patches();
        }
        let log = self.rewrite.log.clone();
        let before = log.damaged_ranges();
        if !self.rewrite.patches.is_empty() {
            let differs = self.copies_prefix() || self.differing_ranges().next().is_some();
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
