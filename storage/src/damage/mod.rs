//! Damaged ranges: the log knows these offsets and their leader epochs, but their bytes are wrong, unreadable or missing.
//!
//! ```text
//!   a read, a rebuild or the scrub finds bad bytes ──► [walk] to the next intact batch ([resync]) ──► a hole
//!   hole ──► the bytes are intact again: the hole is removed
//!        ──► [repair]: another copy has the batches ──┐
//!        ──► [loss]: an operator gives them up ───────┴──► [rewrite]: a new file replaces the segment
//! ```
//!
//! A *hole* is the part of a damaged range that lies in one segment. Invariants:
//! * Holes are sorted and disjoint. Each lies in a listed segment, between two batch boundaries. Every checkpoint
//!   asserts this ([`Damage::is_sound`]).
//! * A segment with a hole is closed, except during recovery.
//! * State that was built around a hole is never saved, and is built again when the hole changes.
//! * Compaction leaves a log with a hole alone.
//!
//! State that was in memory or in an index before the damage stays in use. Until a hole is gone, state that was built
//! around it behaves as follows:
//! * A producer may skip as many sequences as the hole can hide. A retry of a damaged batch is not recognized.
//! * The idempotency keys of the hole are unknown.
//! * An open transaction may begin in the hole, so the last stable offset stays before it. Committed reads and lookups
//!   from there on fail. If the hole may hold a marker, they fail from the oldest transaction that is open before it.
//! * A lookup by time fails if the record found directly follows the hole, or if only the hole can have that time. If
//!   timestamps are out of order, it may miss an earlier match in the hole.
//! * A search for delivery times across the hole fails, so that no queue skips a delayed record.
//!
//! Retention and truncation remove holes like records.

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
pub(crate) use walk::{Piece, View};

use crate::log::{Health, Inner, PartitionLog};
use crate::segment::Segment;
use crate::shared::Shared;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use strandline_record::{BatchHeader, Offset, TopicPartition};

/// Maximum number of holes in a segment. Beyond it the closest two are merged, with the intact batches between them.
const HOLES_MAX: usize = 256;

/// The place in a segment where one batch ends and the next begins.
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
pub(crate) struct Hole {
    /// Number of the segment.
    pub number: u64,
    pub from: Boundary,
    pub to: Boundary,
    /// `false`: the damaged bytes show that no transaction ended here.
    pub may_hold_marker: bool,
}

impl Hole {
    /// A hole that covers a whole segment.
    fn covering(segment: &Segment) -> Self {
        let from = Boundary::start_of(segment);
        let to = Boundary::end_of(segment);
        Hole { number: segment.number, from, to, may_hold_marker: true }
    }

    pub fn offsets(&self) -> Range<Offset> {
        self.from.offset..self.to.offset
    }

    fn bytes(&self) -> u64 {
        self.to.position - self.from.position
    }

    /// Whether this hole ends before `later` begins. Holes of one segment must have batches between them.
    fn precedes(&self, later: &Hole) -> bool {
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

/// The holes of a log, and the bounds that repairs need. Stored in the checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Damage {
    pub holes: Vec<Hole>,
    /// End of the newest accepted loss.
    pub lost_to: Offset,
    /// No tombstone or marker at or above this offset was removed, here or on a replica from which this one has copied.
    pub purged_to: Offset,
}

impl Damage {
    /// The holes that end after `offset`.
    pub fn after(&self, offset: Offset) -> &[Hole] {
        &self.holes[self.holes.partition_point(|hole| hole.to.offset <= offset)..]
    }

    /// The holes of a segment.
    pub fn of(&self, segment: &Segment) -> &[Hole] {
        let later = self.after(segment.base);
        &later[..later.partition_point(|hole| hole.from.offset < segment.end)]
    }

    /// Adds a hole, and merges it with the holes that it touches.
    fn add(&mut self, mut new: Hole) {
        for old in std::mem::take(&mut self.holes) {
            if old.number != new.number || old.precedes(&new) || new.precedes(&old) {
                self.holes.push(old);
            } else {
                new.from = new.from.min(old.from);
                new.to = new.to.max(old.to);
                new.may_hold_marker |= old.may_hold_marker;
            }
        }
        let at = self.holes.partition_point(|hole| hole.from.offset < new.from.offset);
        self.holes.insert(at, new);
        self.limit_holes_of(new.number);
    }

    /// Merges the two closest holes of a segment that has more than [`HOLES_MAX`].
    fn limit_holes_of(&mut self, number: u64) {
        let holes = &mut self.holes;
        let first = holes.iter().take_while(|hole| hole.number != number).count();
        let count = holes[first..].iter().take_while(|hole| hole.number == number).count();
        if count <= HOLES_MAX {
            return;
        }
        let closest = (first + 1..first + count)
            .min_by_key(|&at| holes[at].from.position.abs_diff(holes[at - 1].to.position))
            .expect("the segment has several holes");
        let to = holes.remove(closest).to;
        holes[closest - 1] = Hole { to, may_hold_marker: true, ..holes[closest - 1] };
    }

    /// Records a batch that another replica may have compacted or given up.
    pub fn appended(&mut self, header: &BatchHeader) {
        if replaces_lost_records(header) {
            self.lost_to = self.lost_to.max(header.next_offset());
        } else if lacks_records(header) {
            self.purged_to = self.purged_to.max(header.next_offset());
        }
    }

    /// Adjusts to a truncation. A hole that is cut keeps its bytes, since the position of `end` in it is unknown.
    pub fn cut(&mut self, end: Offset) {
        self.holes.retain(|hole| hole.from.offset < end);
        if let Some(last) = self.holes.last_mut() {
            last.to.offset = last.to.offset.min(end);
        }
        self.lost_to = self.lost_to.min(end);
        self.purged_to = self.purged_to.min(end);
    }

    /// Whether the holes are in order and lie in these segments.
    pub fn is_sound<'a>(&self, segments: impl Iterator<Item = &'a Segment>) -> bool {
        if self.holes.is_empty() {
            return true;
        }
        if !self.holes.windows(2).all(|pair| pair[0].precedes(&pair[1])) {
            return false;
        }
        let mut in_segments = 0;
        for segment in segments {
            in_segments += self.of(segment).iter().filter(|hole| hole.lies_in(segment)).count();
        }
        in_segments == self.holes.len()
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
        let inner = self.lock();
        inner.loaded.as_ref().is_some_and(|loaded| !loaded.skipped.is_empty()) || inner.dedup.has_skipped()
    }

    /// The offset below which compaction may have removed tombstones or markers. A replica that repairs its log from this
    /// one needs it ([`RangeRepair::push`]); ask for it after reading the batches.
    pub fn purged_to(&self) -> Offset {
        self.lock().purged_to()
    }
}

impl Inner {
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
    /// [`Inner::settle_damage`] must follow.
    pub fn note_damaged_range(&mut self, number: u64, offsets: Range<Offset>, bytes: Range<u64>) {
        let from = (bytes.start, offsets.start).into();
        let to = (bytes.end, offsets.end).into();
        self.add_hole(Hole { number, from, to, may_hold_marker: true });
    }

    /// Returns whether the hole is new. A hole in a segment that the log has dropped meanwhile is ignored.
    fn add_hole(&mut self, hole: Hole) -> bool {
        let Some(segment) = self.segment_of(hole.from.offset) else { return false };
        if !hole.lies_in(&segment) {
            return false;
        }
        let is_new = !self.damage.of(&segment).iter().any(|old| old.from <= hole.from && hole.to <= old.to);
        if is_new {
            self.damage.add(hole);
        }
        is_new
    }

    /// Records the holes that walks over `view` have found. Returns whether one is new.
    pub fn note_findings(&mut self, shared: &Shared, tp: TopicPartition, view: &View) -> bool {
        let found = view.take_found();
        if self.truncations != view.truncations || self.health != Health::Good {
            return false;
        }
        let mut added = Vec::new();
        for hole in found {
            if self.add_hole(hole) {
                added.push(hole);
            }
        }
        let (Some(first), Some(last)) = (added.first(), added.last()) else { return false };
        tracing::error!(log = %tp, from = %first.from.offset, to = %last.to.offset, places = added.len(),
            "records are damaged on this disk: they cannot be read here until they are repaired");
        self.close_if_damaged(shared, tp);
        // The holes are examined at once, while the tail cache may still have their batches.
        self.examine_at_ms = 0;
        shared.suspects.lock().insert(tp);
        shared.request_checkpoint();
        self.check_invariants();
        true
    }

    pub fn close_if_damaged(&mut self, shared: &Shared, tp: TopicPartition) {
        if self.active().is_some_and(|active| !self.damage.of(active).is_empty()) {
            self.close_active(shared, tp);
        }
    }

    /// Replaces a hole by the parts of it that are still damaged. Returns whether that is a change.
    pub fn narrow(&mut self, shared: &Shared, tp: TopicPartition, hole: Hole, left: Vec<Hole>) -> bool {
        let is_unchanged = left.len() == 1 && left[0].offsets() == hole.offsets();
        if is_unchanged || !self.damage.holes.contains(&hole) {
            return false;
        }
        self.damage.holes.retain(|known| *known != hole);
        for part in left {
            self.damage.add(part);
        }
        shared.indexes.forget((tp, hole.number));
        self.forget_incomplete_state(shared, tp, hole.from.offset);
        shared.request_checkpoint();
        true
    }

    /// Drops the state that was built around holes, after holes at or above `from` have shrunk or were removed.
    pub fn forget_incomplete_state(&mut self, shared: &Shared, tp: TopicPartition, from: Offset) {
        self.repairs += 1;
        if self.loaded.as_ref().is_some_and(|loaded| !loaded.skipped.is_empty()) {
            self.loaded = None;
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
