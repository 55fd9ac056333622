//! Giving up damaged records of which no copy exists. Fillers take their offsets.
//!
//! A lost marker would join its transaction to the producer's next one, or leave it open for ever. So the first lost offsets
//! get new markers, which every reader, replica and bucket understands. For a transaction that is open before the range:
//!
//! | Evidence | Marker |
//! |---|---|
//! | the damaged bytes are recognizable as data batches | none |
//! | the segment's index was written before the damage | the one that was lost, if any |
//! | the next segment's index shows that it was still open | none |
//! | the producer's next marker has the next number | none |
//! | none | abort |
//!
//! If there are more such aborts than lost offsets, the batches of those transactions become fillers instead. A replica
//! that copies a loss [follows its source](super::source_decisions).
//!
//! The old file is copied to `orphaned/`. A range that may hold a marker is not given up while an earlier range
//! remains, which may hide the start of its transaction.
//!
//! The intact batches inside the range are given up too. If one held a tombstone that compaction had not applied yet,
//! the key's older value is valid again.

use super::rewrite::Rewrite;
use super::source_decisions::{SourceDecision, SourceDecisions};
use super::{Boundary, DamagedRange, LogSnapshot, SegmentPart, joined};
use crate::checkpoint::{self, Kind};
use crate::error::RepairError;
use crate::log::{AppendState, PartitionLog, StorageFault, build_append_state};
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
pub(super) fn fillers(snapshot: &LogSnapshot, mut offsets: Range<Offset>) -> impl Iterator<Item = Vec<u8>> {
    std::iter::from_fn(move || {
        if offsets.is_empty() {
            return None;
        }
        let base = offsets.start;
        let epoch = snapshot.epochs.at(base.max(snapshot.start)).unwrap_or_default();
        let widest = Offset(base.get().saturating_add(i32::MAX.into())).min(offsets.end);
        offsets.start = snapshot.epochs.start_above(epoch).map_or(widest, |next| next.min(widest));
        let mut filler = filler_batch(base, offsets.start.plus(-1), epoch).to_vec();
        write_max_timestamp(&mut filler, FILLER_TIMESTAMP);
        Some(filler)
    })
}

/// Returns the marker that replaces a lost one. A number that is too low only makes the leader write a marker again.
fn replacement_marker(before: &Producers, producer: ProducerId, outcome: TransactionOutcome) -> Marker {
    let epoch = before.epoch_of(producer).unwrap_or_default();
    let (number, _) = before.transactions.of(producer).last_ended.unwrap_or_default();
    Marker { producer, epoch, outcome, number }
}

/// The transactions that must end in a lost range.
#[derive(Default)]
struct TransactionEndings {
    /// Aborts first.
    markers: Vec<Marker>,
    /// See [`AcceptedLoss::aborted`].
    unknown: Vec<(ProducerId, Offset)>,
    /// Producer and first offset of the transactions whose batches become fillers.
    removed: Vec<(ProducerId, Offset)>,
}

impl PartitionLog {
    /// Gives up the records in `offsets` that are still damaged when they are read once more. Readers then skip them
    /// like compacted records. The change is durable when this returns.
    ///
    /// # Errors
    /// [`RepairError::Failed`] if they may hold the marker of a transaction that an earlier damaged range hides.
    pub fn accept_loss(self: &Arc<Self>, offsets: Range<Offset>) -> Result<AcceptedLoss, RepairError> {
        self.accept_loss_like(offsets, &SourceDecisions::default())
    }

    /// Checks that no later repair can bring back batches whose marker was in `offsets`. They would join their producer's
    /// next transaction.
    fn check_order_of_loss(&self, offsets: &Range<Offset>) -> Result<(), RepairError> {
        let state = self.lock_for_repair()?;
        let mut ranges =
            state.damage.after(offsets.start).iter().take_while(|it| it.from.offset < offsets.end);
        if !ranges.any(|range| range.may_hold_marker) {
            return Ok(());
        }
        for range in state.damaged_ranges() {
            let earlier = range.start..range.end.min(offsets.start);
            if !earlier.is_empty() && state.transactions.begin_below(earlier.end) {
                return Err(RepairError::Failed(format!(
                    "offsets {} to {} must be repaired or given up first, because a transaction may begin there",
                    earlier.start,
                    earlier.end.plus(-1)
                )));
            }
        }
        Ok(())
    }

    /// Like [`accept_loss`](Self::accept_loss), following the decisions of the replica that has accepted it first.
    pub(super) fn accept_loss_like(
        self: &Arc<Self>,
        offsets: Range<Offset>,
        decisions: &SourceDecisions,
    ) -> Result<AcceptedLoss, RepairError> {
        self.recheck_damaged_ranges();
        self.check_order_of_loss(&offsets)?;
        let mut accepted = AcceptedLoss::default();
        let mut from = offsets.start;
        loop {
            let snapshot = self.lock_for_repair()?.snapshot(self.topic_partition());
            from = from.max(snapshot.start);
            let Some(first) = snapshot.damage.after(from).first().copied() else { break };
            if first.from.offset.max(from) >= offsets.end {
                break;
            }
            let Some(segment) = snapshot.segment_of(first.from.offset) else { break };
            let ranges = snapshot.damage.of(&segment).to_vec();
            let mut rewrite = Rewrite::new(self, snapshot, vec![segment]);
            for range in ranges {
                let lost = range.from.offset.max(from)..range.to.offset.min(offsets.end);
                if !lost.is_empty() {
                    let aborted = rewrite.give_up(segment, &range, lost.clone(), decisions)?;
                    accepted.aborted.extend(aborted);
                    accepted.lost.push(lost);
                }
            }
            let kept_in = rewrite.install(true)?;
            accepted.kept_in.extend(kept_in);
            from = segment.end;
        }
        accepted.lost = joined(accepted.lost.into_iter());
        accepted.aborted.sort_unstable();
        accepted.aborted.dedup();
        if !accepted.lost.is_empty() {
            tracing::error!(log = %self.topic_partition(), lost = ?accepted.lost, aborted = ?accepted.aborted,
                "damaged records were given up");
        }
        let outcome = self.check_sync(checkpoint::run(&self.shared, Kind::Running))?;
        if outcome == checkpoint::Outcome::DiskFull {
            return Err(RepairError::StorageFull);
        }
        // The store may have stopped, or the log may have been deleted, during the checkpoint.
        drop(self.lock_for_repair()?);
        Ok(accepted)
    }
}

impl Rewrite {
    /// Plans markers and fillers for a part of a damaged range. Returns the transactions whose outcome is unknown.
    fn give_up(
        &mut self,
        segment: Segment,
        range: &DamagedRange,
        lost: Range<Offset>,
        decisions: &SourceDecisions,
    ) -> Result<Vec<(ProducerId, Offset)>, RepairError> {
        let TransactionEndings { mut markers, unknown, mut removed } =
            self.endings(segment, range, &lost, decisions)?;
        let room = usize::try_from(lost.end.get() - lost.start.get()).unwrap_or(usize::MAX);
        if unknown.len() > room {
            markers.clear();
            removed.extend(&unknown);
        }
        if !removed.is_empty() {
            self.removed.extend(removed.iter().map(|(producer, first)| (*producer, *first..lost.start)));
            let from = removed.iter().map(|(_, first)| *first).fold(self.segments[0].base, Offset::min);
            let affected = self.snapshot.segments.iter().filter(|it| it.end > from && it.end <= segment.end);
            self.segments = affected.copied().collect();
            self.changes_history = true;
        }
        let mut next = lost.start;
        // If the offsets do not suffice for a commit marker, the lost marker was in another damaged range.
        for marker in markers.iter().take(room) {
            let mut batch = marker.to_batch(MARKER_TIMESTAMP).to_vec();
            write_base_offset(&mut batch, next);
            write_leader_epoch(&mut batch, self.snapshot.epochs.at(next).unwrap_or_default());
            self.patch(range, &batch)?;
            next = next.plus(1);
        }
        for filler in fillers(&self.snapshot, next..lost.end).collect::<Vec<_>>() {
            self.patch(range, &filler)?;
        }
        Ok(unknown)
    }

    /// Builds the state of the producers at the start of a damaged range.
    pub(super) fn state_before(
        &self,
        segment: Segment,
        range: &DamagedRange,
    ) -> Result<AppendState, StorageFault> {
        let prefix = Segment { bytes: range.from.position, end: range.from.offset, closed: false, ..segment };
        let earlier =
            self.snapshot.segments.iter().take_while(|earlier| earlier.base < segment.base).copied();
        build_append_state(&self.log.shared, &self.snapshot, &earlier.chain([prefix]).collect())
    }

    /// Decides how the transactions that are open before `lost` end: see the table in the module's head.
    fn endings(
        &self,
        segment: Segment,
        range: &DamagedRange,
        lost: &Range<Offset>,
        decisions: &SourceDecisions,
    ) -> Result<TransactionEndings, StorageFault> {
        let mut endings = TransactionEndings::default();
        let may_end_any = range.may_hold_marker || !decisions.is_empty();
        if !may_end_any || !self.snapshot.transactions.begin_below(lost.start) {
            return Ok(endings);
        }
        let before = self.state_before(segment, range)?.producers;
        let next_markers = self.markers_after(range, &before)?;
        // The state after the lost range, from an index that was written before the damage.
        let after = match self.read_index(&segment) {
            Some(file) if file.end >= lost.end => file.producers,
            _ => None,
        };
        let mut aborted = Vec::new();
        if let Some(after) = &after {
            after.transactions.aborted().collect(&(lost.start..lost.start), &mut aborted);
            for transaction in aborted.iter().filter(|it| it.marker_offset < lost.end) {
                endings.markers.push(replacement_marker(&before, transaction.producer, Aborted));
            }
        }
        let in_next_segment = match self.snapshot.segment_of(segment.end) {
            Some(next) => self.read_index(&next).and_then(|file| file.producers),
            None => None,
        };
        for (first, producer) in before.transactions.open() {
            match decisions.of(&before, producer) {
                Some(SourceDecision::Kept) => continue,
                Some(SourceDecision::Removed) => {
                    endings.markers.retain(|marker| marker.producer != producer);
                    endings.removed.push((producer, first));
                    continue;
                }
                None => {}
            }
            let stays_open = in_next_segment
                .as_ref()
                .is_some_and(|later| later.transactions.of(producer).open == Some(first));
            if stays_open || !range.may_hold_marker {
                continue;
            }
            let next_marker = next_markers.get(&producer);
            if let Some(after) = &after {
                let is_committed = aborted.iter().all(|it| it.producer != producer)
                    && after.transactions.of(producer).open.is_none_or(|open| open >= lost.start);
                // A later commit in this segment may be the transaction's own, and serves as well.
                let ends_later =
                    next_marker.is_some_and(|(marker, at)| marker.outcome == Committed && *at < segment.end);
                if is_committed && !ends_later {
                    endings.markers.push(replacement_marker(&before, producer, Committed));
                }
                continue;
            }
            if let Some((marker, _)) = next_marker
                && let Some((last_number, _)) = before.transactions.of(producer).last_ended
                && marker.number == last_number.next()
            {
                // No marker of this producer is missing.
                continue;
            }
            endings.markers.push(replacement_marker(&before, producer, Aborted));
            endings.unknown.push((producer, first));
        }
        Ok(endings)
    }

    /// Returns the first marker after a damaged range, and its offset, for the producers whose transactions are open
    /// before it.
    fn markers_after(
        &self,
        range: &DamagedRange,
        before: &Producers,
    ) -> Result<BTreeMap<ProducerId, (Marker, Offset)>, StorageFault> {
        let open = before.transactions.open().count();
        let mut found = BTreeMap::new();
        let mut is_done = open == 0;
        for segment in
            self.snapshot.segments.iter().filter(|it| it.end >= range.to.offset).take(SEARCHED_SEGMENTS)
        {
            let from = if segment.number == range.number { range.to } else { Boundary::start_of(segment) };
            self.snapshot.walk(&self.log.shared, *segment).run(from, |part| {
                if is_done {
                    return ControlFlow::Break(());
                }
                match part {
                    SegmentPart::Damaged(later) => is_done = later.may_hold_marker,
                    SegmentPart::Batch(header, batch) => {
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
