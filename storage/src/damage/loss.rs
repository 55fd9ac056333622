//! Giving up damaged records of which no copy exists. Fillers take their offsets.
//!
//! A lost marker would join its transaction to the producer's next one, or leave it open for ever. So the first lost offsets
//! get new markers, which every reader, replica and bucket understands. For a transaction that is open before the range:
//!
//! | Evidence | Marker |
//! |---|---|
//! | the remains are those of batches of records | none |
//! | the segment's index was written before the damage | the one that was lost, if any |
//! | the next segment's index shows that it was still open | none |
//! | the producer's next marker has the next number | none |
//! | none | abort |
//!
//! If there are more such aborts than lost offsets, the batches of those transactions become fillers instead. A replica
//! that copies a loss [follows its source](super::precedent).
//!
//! The old file is copied to `orphaned/`. A range that may hold a marker is not given up while an earlier range
//! remains, which may hide the start of its transaction.
//!
//! The intact batches inside the range are given up too. If one held a tombstone that compaction had not applied yet,
//! the key's older value is valid again.

use super::precedent::{Precedents, Treatment};
use super::rewrite::Rewrite;
use super::{Boundary, Hole, Piece, View, joined};
use crate::checkpoint::{self, Kind};
use crate::error::RepairError;
use crate::index;
use crate::log::{AppendState, PartitionLog, StorageFault, build_loaded, index_path};
use crate::producers::Producers;
use crate::segment::Segment;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::path::PathBuf;
use std::sync::Arc;
use strandline_record::TransactionOutcome::{self, Aborted, Committed};
use strandline_record::{
    BatchHeader, Marker, Offset, ProducerId, filler_batch, write_base_offset, write_leader_epoch,
    write_max_timestamp,
};

/// Timestamps that tell the fillers and markers of a loss from others. Clients receive markers, so theirs is a valid one.
const FILLER_TIMESTAMP: i64 = -2;
const MARKER_TIMESTAMP: i64 = 1;
/// Segments that are searched for the markers after a range, beginning with its own.
const SEARCHED_SEGMENTS: usize = 2;

/// Result of [`PartitionLog::accept_loss`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AcceptedLoss {
    /// The offsets that were given up.
    pub lost: Vec<Range<Offset>>,
    /// Producer and first offset of the transactions whose outcome was lost. Their records before the range count as aborted.
    pub aborted: Vec<(ProducerId, Offset)>,
    /// Directories with copies of the old files.
    pub kept_in: Vec<PathBuf>,
}

/// Whether a batch stands for records that were given up.
pub(crate) fn replaces_lost_records(header: &BatchHeader) -> bool {
    header.is_filler() && header.max_timestamp() == FILLER_TIMESTAMP
        || header.is_control() && header.max_timestamp() == MARKER_TIMESTAMP
}

/// Returns a part of a filler.
pub(super) fn filler_like(filler: &BatchHeader, offsets: Range<Offset>) -> Vec<u8> {
    let mut part = filler_batch(offsets.start, offsets.end.plus(-1), filler.leader_epoch()).to_vec();
    write_max_timestamp(&mut part, filler.max_timestamp());
    part
}

/// Returns the fillers for lost offsets: one for each leader epoch.
pub(super) fn fillers(view: &View, mut offsets: Range<Offset>) -> impl Iterator<Item = Vec<u8>> {
    std::iter::from_fn(move || {
        let base = Some(offsets.start).filter(|base| *base < offsets.end)?;
        let epoch = view.epochs.at(base.max(view.start)).unwrap_or_default();
        let widest = Offset(base.get().saturating_add(i32::MAX.into())).min(offsets.end);
        offsets.start = view.epochs.start_above(epoch).map_or(widest, |next| next.min(widest));
        let mut filler = filler_batch(base, offsets.start.plus(-1), epoch).to_vec();
        write_max_timestamp(&mut filler, FILLER_TIMESTAMP);
        Some(filler)
    })
}

/// The transactions that must end in a lost range.
#[derive(Default)]
struct Endings {
    /// Aborts first.
    markers: Vec<Marker>,
    /// See [`AcceptedLoss::aborted`].
    unknown: Vec<(ProducerId, Offset)>,
    /// Those whose batches become fillers.
    removed: Vec<(ProducerId, Offset)>,
}

impl PartitionLog {
    /// Gives up the records in `offsets` that are still damaged when they are read once more. Readers then pass them like
    /// compacted ones. The change is durable when this returns.
    ///
    /// # Errors
    /// [`RepairError::Failed`] if they may hold the marker of a transaction that an earlier damaged range hides.
    pub fn accept_loss(self: &Arc<Self>, offsets: Range<Offset>) -> Result<AcceptedLoss, RepairError> {
        self.accept_loss_like(offsets, &Precedents::default())
    }

    /// Checks that no later repair can bring back batches whose marker was in `offsets`. They would join their producer's
    /// next transaction.
    fn check_order_of_loss(&self, offsets: &Range<Offset>) -> Result<(), RepairError> {
        let inner = self.lock_for_repair()?;
        let mut holes =
            inner.damage.after(offsets.start).iter().take_while(|it| it.from.offset < offsets.end);
        let may_hold_marker = holes.any(|hole| hole.may_hold_marker);
        let mut earlier = inner.damaged_ranges().into_iter().map(|it| it.start..it.end.min(offsets.start));
        match earlier.find(|it| !it.is_empty() && inner.transactions.begin_below(it.end)) {
            Some(range) if may_hold_marker => Err(RepairError::Failed(format!(
                "offsets {} to {} must be repaired or given up first, because a transaction may begin there",
                range.start,
                range.end.plus(-1)
            ))),
            _ => Ok(()),
        }
    }

    pub(super) fn accept_loss_like(
        self: &Arc<Self>,
        offsets: Range<Offset>,
        precedents: &Precedents,
    ) -> Result<AcceptedLoss, RepairError> {
        self.examine_holes();
        self.check_order_of_loss(&offsets)?;
        let mut accepted = AcceptedLoss::default();
        let mut from = offsets.start;
        loop {
            let view = self.lock_for_repair()?.view(self.topic_partition());
            from = from.max(view.start);
            let hole = view.damage.after(from).first().filter(|it| it.from.offset.max(from) < offsets.end);
            let Some(segment) = hole.and_then(|hole| view.segment_of(hole.from.offset)) else { break };
            let holes = view.damage.of(&segment).to_vec();
            let mut rewrite = Rewrite::new(self, view, vec![segment]);
            for hole in holes {
                let lost = hole.from.offset.max(from)..hole.to.offset.min(offsets.end);
                if !lost.is_empty() {
                    accepted.aborted.extend(rewrite.give_up(segment, &hole, lost.clone(), precedents)?);
                    accepted.lost.push(lost);
                }
            }
            accepted.kept_in.extend(rewrite.install(true)?);
            from = segment.end;
        }
        accepted.lost = joined(accepted.lost.into_iter());
        accepted.aborted.sort_unstable();
        accepted.aborted.dedup();
        if !accepted.lost.is_empty() {
            tracing::error!(log = %self.topic_partition(), lost = ?accepted.lost, aborted = ?accepted.aborted,
                "damaged records were given up");
        }
        match checkpoint::run(&self.shared, Kind::Running).map_err(|error| self.sync_failed(error))? {
            true => self.lock_for_repair().map(|_| accepted),
            false => Err(RepairError::StorageFull),
        }
    }
}

impl Rewrite {
    /// Plans markers and fillers for a part of a hole. Returns the transactions whose outcome is unknown.
    fn give_up(
        &mut self,
        segment: Segment,
        hole: &Hole,
        lost: Range<Offset>,
        precedents: &Precedents,
    ) -> Result<Vec<(ProducerId, Offset)>, RepairError> {
        let Endings { mut markers, unknown, mut removed } = self.endings(segment, hole, &lost, precedents)?;
        let room = usize::try_from(lost.end.get() - lost.start.get()).unwrap_or(usize::MAX);
        if unknown.len() > room {
            markers.clear();
            removed.extend(&unknown);
        }
        if !removed.is_empty() {
            self.removed.extend(removed.iter().map(|(producer, first)| (*producer, *first..lost.start)));
            let from = removed.iter().map(|(_, first)| *first).fold(self.segments[0].base, Offset::min);
            let affected = self.view.segments.iter().filter(|it| it.end > from && it.end <= segment.end);
            (self.segments, self.changes_history) = (affected.copied().collect(), true);
        }
        let mut next = lost.start;
        // A commit without room was in another hole.
        for marker in markers.iter().take(room) {
            let mut batch = marker.to_batch(MARKER_TIMESTAMP).to_vec();
            write_base_offset(&mut batch, next);
            write_leader_epoch(&mut batch, self.view.epochs.at(next).unwrap_or_default());
            self.patch(hole, &batch)?;
            next = next.plus(1);
        }
        for filler in fillers(&self.view, next..lost.end).collect::<Vec<_>>() {
            self.patch(hole, &filler)?;
        }
        Ok(unknown)
    }

    /// Builds the state of the producers at the start of a hole.
    pub(super) fn state_before(&self, segment: Segment, hole: &Hole) -> Result<AppendState, StorageFault> {
        let prefix = Segment { bytes: hole.from.position, end: hole.from.offset, closed: false, ..segment };
        let earlier = self.view.segments.iter().take_while(|earlier| earlier.base < segment.base).copied();
        build_loaded(&self.log.shared, &self.view, &earlier.chain([prefix]).collect())
    }

    fn endings(
        &self,
        segment: Segment,
        hole: &Hole,
        lost: &Range<Offset>,
        precedents: &Precedents,
    ) -> Result<Endings, StorageFault> {
        let shared = &self.log.shared;
        let view = &self.view;
        let mut endings = Endings::default();
        if !hole.may_hold_marker && precedents.is_empty() || !view.transactions.begin_below(lost.start) {
            return Ok(endings);
        }
        let before = self.state_before(segment, hole)?.producers;
        let next_markers = self.markers_after(hole, &before)?;
        let stored = index::read(&*shared.disk, &index_path(shared, view.tp, &segment), &segment);
        let after = stored.filter(|file| file.end >= lost.end).and_then(|file| file.producers);
        // A number that is too low only makes the leader write a marker again.
        let last_number = |producer| before.transactions.of(producer).last_ended.unwrap_or_default().0;
        let marker = |producer, outcome: TransactionOutcome| {
            let epoch = before.epoch_of(producer).unwrap_or_default();
            Marker { producer, epoch, outcome, number: last_number(producer) }
        };
        let mut aborted = Vec::new();
        if let Some(after) = &after {
            after.transactions.aborted().collect(&(lost.start..lost.start), &mut aborted);
            let ended_here = aborted.iter().filter(|it| it.marker_offset < lost.end);
            endings.markers.extend(ended_here.map(|it| marker(it.producer, Aborted)));
        }
        let later = view.segment_of(segment.end).and_then(|next| {
            index::read(&*shared.disk, &index_path(shared, view.tp, &next), &next)?.producers
        });
        for (first, producer) in before.transactions.open() {
            let precedent = precedents.of(&before, producer);
            if precedent == Some(Treatment::Removed) {
                endings.markers.retain(|marker| marker.producer != producer);
                endings.removed.push((producer, first));
            }
            let stays_open =
                later.as_ref().is_some_and(|later| later.transactions.of(producer).open == Some(first));
            if precedent.is_some() || stays_open || !hole.may_hold_marker {
                continue;
            }
            let next = next_markers.get(&producer);
            if let Some(after) = &after {
                let is_committed = aborted.iter().all(|it| it.producer != producer)
                    && after.transactions.of(producer).open.is_none_or(|open| open >= lost.start);
                // A later commit in this segment may be the transaction's own, and serves as well.
                let ends_later =
                    next.is_some_and(|(next, at)| next.outcome == Committed && *at < segment.end);
                if is_committed && !ends_later {
                    endings.markers.push(marker(producer, Committed));
                }
            } else if next
                .zip(before.transactions.of(producer).last_ended)
                .is_none_or(|((next, _), (last, _))| next.number != last.next())
            {
                endings.markers.push(marker(producer, Aborted));
                endings.unknown.push((producer, first));
            }
        }
        Ok(endings)
    }

    /// Returns the first marker after a hole, and its offset, for the producers whose transactions are open before it.
    fn markers_after(
        &self,
        hole: &Hole,
        before: &Producers,
    ) -> Result<BTreeMap<ProducerId, (Marker, Offset)>, StorageFault> {
        let open = before.transactions.open().count();
        let mut found = BTreeMap::new();
        let mut is_done = open == 0;
        for segment in self.view.segments.iter().filter(|it| it.end >= hole.to.offset).take(SEARCHED_SEGMENTS)
        {
            let from = if segment.number == hole.number { hole.to } else { Boundary::start_of(segment) };
            self.view.walk(&self.log.shared, *segment).run(from, |piece| {
                match piece {
                    _ if is_done => return ControlFlow::Break(()),
                    Piece::Hole(later) => is_done = later.may_hold_marker,
                    Piece::Batch(header, batch) => {
                        if let Some(marker) = Marker::from_batch(batch)
                            && before.transactions.of(marker.producer).open.is_some()
                        {
                            found.entry(marker.producer).or_insert((marker, header.base_offset()));
                            is_done = found.len() == open;
                        }
                    }
                }
                ControlFlow::Continue(())
            })?;
        }
        Ok(found)
    }
}
