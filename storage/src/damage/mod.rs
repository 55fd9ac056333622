//! Damaged ranges: the log knows these offsets and their leader epochs, but their bytes are wrong, unreadable or missing.
//!
//! ```text
//!   a read, a rebuild or the scrub finds bad bytes ──► [walk] to the next intact batch ([resync]) ──► a range
//!  range ──► the bytes are intact again: the range is removed
//!        ──► [repair]: another copy has the batches ──┐
//!        ──► [loss]: an operator gives them up ───────┴──► [rewrite]: a new file replaces the segment
//! ```
//!
//! A [`DamagedRange`] lies in one segment. Callers see adjacent ranges as one. Invariants:
//! * The ranges are sorted and disjoint. Each lies in a listed segment, between two batch boundaries. Every checkpoint
//!   asserts this ([`Damage::is_sound`]).
//! * A segment with a damaged range is closed, except during recovery.
//! * State that was built around a damaged range is never saved, and is built again when the range changes.
//! * Compaction leaves a log with a damaged range alone.
//!
//! State that was in memory or in an index before the damage stays in use. Until a damaged range is gone, state that
//! was built around it behaves as follows:
//! * A producer may skip as many sequences as the range can hide. A retry of a damaged batch is not recognized.
//! * The idempotency keys of the range are unknown.
//! * An open transaction may begin in the range, so the last stable offset stays before it. Committed reads and lookups
//!   from there on fail. If the range may hold a marker, they fail from the oldest transaction that is open before it.
//! * The leader writes no marker for a producer whose transaction may be hidden in the range.
//! * A lookup by time fails if the record found directly follows the range, or if only the range can have that time. If
//!   timestamps are out of order, it may miss an earlier match in the range.
//! * A search for delivery times across the range fails, so that no queue skips a delayed record.
//!
//! Retention and truncation remove damaged ranges like records.

mod gaps;
mod loss;
mod repair;
mod resync;
mod rewrite;
mod source_decisions;
mod unlisted;
mod walk;

pub use loss::AcceptedLoss;
pub(crate) use loss::replaces_lost_records;
pub use repair::RangeRepair;
pub(crate) use rewrite::keep_copies;
pub(crate) use walk::{LogSnapshot, SegmentPart};

use crate::log::{LogState, LogStatus, PartitionLog};
use crate::segment::Segment;
use crate::shared::StoreState;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use strandline_record::{BatchHeader, Offset, TopicPartition};

/// Maximum number of damaged ranges in a segment. Beyond it the closest two are merged, with the intact batches between
/// them.
const RANGES_MAX: usize = 256;

/// The position in a segment where one batch ends and the next begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Boundary {
    pub offset: Offset,
    pub position: u64,
}

impl Boundary {
    pub fn start_of(segment: &Segment) -> Self {
        Boundary { offset: segment.base, position: 0 }
    }

    pub fn end_of(segment: &Segment) -> Self {
        Boundary { offset: segment.end, position: segment.bytes }
    }

    /// The end of the batch that begins here.
    pub fn after(self, header: &BatchHeader) -> Self {
        Boundary { offset: header.next_offset(), position: self.position + header.size_in_bytes() as u64 }
    }

    /// Whether both offsets and bytes lie between this boundary and `later`.
    fn precedes(self, later: Boundary) -> bool {
        self.offset < later.offset && self.position < later.position
    }

    /// Whether this boundary lies strictly between two others.
    fn is_between(self, earlier: Boundary, later: Boundary) -> bool {
        earlier.precedes(self) && self.precedes(later)
    }

    /// Whether whole batches, or none, can lie between this boundary and `later`.
    fn leads_to(self, later: Boundary) -> bool {
        self == later || self.precedes(later)
    }
}

impl From<(u64, Offset)> for Boundary {
    fn from((position, offset): (u64, Offset)) -> Self {
        Boundary { offset, position }
    }
}

/// Damaged batches of one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DamagedRange {
    /// Number of the segment.
    pub number: u64,
    pub from: Boundary,
    pub to: Boundary,
    /// `false`: the damaged bytes show that no transaction ended here.
    pub may_hold_marker: bool,
}

impl DamagedRange {
    /// A damaged range that covers a whole segment.
    fn covering(segment: &Segment) -> Self {
        let from = Boundary::start_of(segment);
        let to = Boundary::end_of(segment);
        DamagedRange { number: segment.number, from, to, may_hold_marker: true }
    }

    pub fn offsets(&self) -> Range<Offset> {
        self.from.offset..self.to.offset
    }

    fn bytes(&self) -> u64 {
        self.to.position - self.from.position
    }

    /// Whether this range has one byte instead of its original bytes. An earlier range may [hold them](gaps).
    fn is_placeholder(&self) -> bool {
        self.bytes() == 1
    }

    /// Whether this range ends before `later` begins. Ranges of one segment must have batches between them.
    fn precedes(&self, later: &DamagedRange) -> bool {
        if self.number == later.number {
            self.to.precedes(later.from)
        } else {
            self.to.offset <= later.from.offset
        }
    }

    fn lies_in(&self, segment: &Segment) -> bool {
        self.number == segment.number
            && Boundary::start_of(segment).leads_to(self.from)
            && self.from.precedes(self.to)
            && self.to.leads_to(Boundary::end_of(segment))
    }
}

/// The damaged ranges of a log, and the bounds that repairs need. Stored in the checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Damage {
    pub ranges: Vec<DamagedRange>,
    /// End of the newest accepted loss.
    pub lost_to: Offset,
    /// No tombstone or marker at or above this offset was removed, here or on a replica from which this one has copied.
    pub purged_to: Offset,
}

impl Damage {
    /// The damaged ranges that end after `offset`.
    pub fn after(&self, offset: Offset) -> &[DamagedRange] {
        &self.ranges[self.ranges.partition_point(|range| range.to.offset <= offset)..]
    }

    /// The damaged ranges of a segment.
    pub fn of(&self, segment: &Segment) -> &[DamagedRange] {
        let later = self.after(segment.base);
        &later[..later.partition_point(|range| range.from.offset < segment.end)]
    }

    /// Adds a damaged range, and merges it with the ranges that it touches.
    fn add(&mut self, mut new: DamagedRange) {
        for old in std::mem::take(&mut self.ranges) {
            if old.number != new.number || old.precedes(&new) || new.precedes(&old) {
                self.ranges.push(old);
            } else {
                new.from = new.from.min(old.from);
                new.to = new.to.max(old.to);
                new.may_hold_marker |= old.may_hold_marker;
            }
        }
        let at = self.ranges.partition_point(|range| range.from.offset < new.from.offset);
        self.ranges.insert(at, new);
        self.limit_ranges_of(new.number);
    }

    /// Merges the two closest damaged ranges of a segment that has more than [`RANGES_MAX`].
    fn limit_ranges_of(&mut self, number: u64) {
        let ranges = &mut self.ranges;
        let first = ranges.iter().take_while(|range| range.number != number).count();
        let count = ranges[first..].iter().take_while(|range| range.number == number).count();
        if count <= RANGES_MAX {
            return;
        }
        let closest = (first + 1..first + count)
            .min_by_key(|&at| ranges[at].from.position.abs_diff(ranges[at - 1].to.position))
            .expect("the segment has several damaged ranges");
        let to = ranges.remove(closest).to;
        ranges[closest - 1] = DamagedRange { to, may_hold_marker: true, ..ranges[closest - 1] };
    }

    /// Records a batch that another replica may have compacted or given up.
    pub fn appended(&mut self, header: &BatchHeader) {
        if replaces_lost_records(header) {
            self.lost_to = self.lost_to.max(header.next_offset());
        } else if lacks_records(header) {
            self.purged_to = self.purged_to.max(header.next_offset());
        }
    }

    /// Adjusts to a truncation. A damaged range that is cut keeps its bytes, since the position of `end` in it is
    /// unknown.
    pub fn cut(&mut self, end: Offset) {
        self.ranges.retain(|range| range.from.offset < end);
        if let Some(last) = self.ranges.last_mut() {
            last.to.offset = last.to.offset.min(end);
        }
        self.lost_to = self.lost_to.min(end);
        self.purged_to = self.purged_to.min(end);
    }

    /// Whether the ranges are in order and lie in these segments.
    pub fn is_sound<'a>(&self, segments: impl Iterator<Item = &'a Segment>) -> bool {
        if self.ranges.is_empty() {
            return true;
        }
        if !self.ranges.windows(2).all(|pair| pair[0].precedes(&pair[1])) {
            return false;
        }
        let mut in_segments = 0;
        for segment in segments {
            in_segments += self.of(segment).iter().filter(|range| range.lies_in(segment)).count();
        }
        in_segments == self.ranges.len()
    }
}

/// Whether some offsets of a batch have no record.
fn lacks_records(header: &BatchHeader) -> bool {
    header.count() <= header.last_offset_delta()
}

/// Joins sorted ranges that touch.
fn joined(ranges: impl Iterator<Item = Range<Offset>>) -> Vec<Range<Offset>> {
    let mut joined: Vec<Range<Offset>> = Vec::new();
    for range in ranges {
        match joined.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => joined.push(range),
        }
    }
    joined
}

impl PartitionLog {
    /// The offsets whose bytes are known to be damaged, in order. All other records can be read, and appends continue.
    pub fn damaged_ranges(&self) -> Vec<Range<Offset>> {
        self.lock().damaged_ranges()
    }

    /// Whether the producers or the idempotency keys in memory were read around a damaged range. A duplicate of its
    /// records is then not recognized. [`prepare_append`](Self::prepare_append) reads the producers.
    pub fn has_incomplete_state(&self) -> bool {
        let state = self.lock();
        state.append_state.as_ref().is_some_and(|append_state| !append_state.skipped.is_empty())
            || state.dedup.has_skipped()
    }

    /// The offset below which compaction may have removed tombstones or markers. A replica that repairs its log from this
    /// one needs it ([`RangeRepair::push`]); ask for it after reading the batches.
    pub fn purged_to(&self) -> Offset {
        self.lock().purged_to()
    }
}

impl LogState {
    pub fn damaged_ranges(&self) -> Vec<Range<Offset>> {
        joined(self.damage.after(self.start).iter().map(|it| it.from.offset.max(self.start)..it.to.offset))
    }

    fn may_be_compacted(&self) -> bool {
        self.config.compaction.is_some() || self.compacted_to > Offset::ZERO
    }

    fn purged_to(&self) -> Offset {
        if self.may_be_compacted() { self.damage.purged_to } else { Offset::ZERO }
    }

    /// Notes that a part of a listed segment may be damaged, for recovery. Both ends are boundaries of batches.
    /// [`LogState::settle_damage`] must follow.
    pub fn note_damaged_range(&mut self, number: u64, offsets: Range<Offset>, bytes: Range<u64>) {
        let from = (bytes.start, offsets.start).into();
        let to = (bytes.end, offsets.end).into();
        self.add_damaged_range(DamagedRange { number, from, to, may_hold_marker: true });
    }

    /// Returns whether the range is new. A range in a segment that the log has dropped meanwhile is ignored.
    fn add_damaged_range(&mut self, range: DamagedRange) -> bool {
        let Some(segment) = self.segment_of(range.from.offset) else { return false };
        if !range.lies_in(&segment) {
            return false;
        }
        let is_new = !self.damage.of(&segment).iter().any(|old| old.from <= range.from && range.to <= old.to);
        if is_new {
            self.damage.add(range);
        }
        is_new
    }

    /// Records the damaged ranges that walks over `snapshot` have found. Returns whether one is new.
    pub fn note_findings(&mut self, shared: &StoreState, tp: TopicPartition, snapshot: &LogSnapshot) -> bool {
        let found = snapshot.take_found();
        if self.truncations != snapshot.truncations || self.status != LogStatus::Open {
            return false;
        }
        let mut added = Vec::new();
        for range in found {
            if self.add_damaged_range(range) {
                added.push(range);
            }
        }
        let (Some(first), Some(last)) = (added.first(), added.last()) else { return false };
        tracing::error!(log = %tp, from = %first.from.offset, to = %last.to.offset, places = added.len(),
            "records are damaged on this disk: they cannot be read here until they are repaired");
        self.close_if_damaged(shared, tp);
        // The ranges are read again at once, while the tail cache may still have their batches.
        self.recheck_at_ms = 0;
        shared.suspects.lock().insert(tp);
        shared.request_checkpoint();
        self.check_invariants();
        true
    }

    pub fn close_if_damaged(&mut self, shared: &StoreState, tp: TopicPartition) {
        if self.active().is_some_and(|active| !self.damage.of(active).is_empty()) {
            self.close_active(shared, tp);
        }
    }

    /// Replaces a damaged range by the parts of it that are still damaged. Returns whether that is a change.
    pub fn narrow(
        &mut self,
        shared: &StoreState,
        tp: TopicPartition,
        range: DamagedRange,
        left: Vec<DamagedRange>,
    ) -> bool {
        let is_unchanged = left.len() == 1 && left[0].offsets() == range.offsets();
        if is_unchanged || !self.damage.ranges.contains(&range) {
            return false;
        }
        self.damage.ranges.retain(|known| *known != range);
        for part in left {
            self.damage.add(part);
        }
        shared.indexes.forget((tp, range.number));
        self.forget_incomplete_state(shared, tp, range.from.offset);
        shared.request_checkpoint();
        true
    }

    /// Drops the state that was built around damaged ranges, after ranges at or above `from` have shrunk or were
    /// removed.
    pub fn forget_incomplete_state(&mut self, shared: &StoreState, tp: TopicPartition, from: Offset) {
        self.repairs += 1;
        if self.append_state.as_ref().is_some_and(|append_state| !append_state.skipped.is_empty()) {
            self.append_state = None;
        }
        for key in self.segments.iter().map(|segment| (tp, segment.number)) {
            if shared.aborted.get(key).is_some_and(|listed| !listed.skipped.is_empty()) {
                shared.aborted.forget(key);
            }
        }
        self.dedup.read_skipped_again();
        self.check_times_from(from);
    }
}
