//! Finds the old bytes of the *gaps*: the parts of damaged ranges that no patch of a [`Rewrite`] covers. They may hold
//! the last good copy of a batch, behind a destroyed header.
//!
//! Where the old bytes give no [evidence](super::resync), a patch is assumed to have the size of the batches that it
//! replaces. So the end of one gap shows where the next one begins. If that end is unknown, the gap keeps all remaining
//! bytes, and the later gaps become [placeholders](DamagedRange::is_placeholder). They get their bytes back in the
//! rewrite that finds the end:
//!
//! ```text
//!   offsets          0       1       2
//!   at first       [ bytes of 0, 1 and 2 ]                 the header of 0 is destroyed
//!   1 is fetched   [ bytes of 0, 1 and 2 ]   1   [ ]       the place of 1 and 2 is unknown
//!   0 is fetched     0       1       2                     2 was intact
//! ```
//!
//! Known limitations:
//! * A placeholder does not get its bytes back if new damage touches it, or lies between it and those bytes. Nor
//!   does it if the destroyed header is below the log start, since no repair fetches that batch.
//! * Next to a destroyed header, a patch of another size loses the intact batches of the gap behind that header.
//!   Compaction and a partly accepted loss cause such patches.
//! * Behind a destroyed header, a wrong length or a patch of another size may lead to a batch inside a record. It is
//!   accepted if it has the expected base offset, the log's epoch and a correct checksum.

use super::rewrite::Rewrite;
use super::walk::SegmentWalk;
use super::{Boundary, DamagedRange, SegmentPart};
use crate::log::StorageFault;
use crate::segment::Segment;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use strandline_record::Offset;

/// The positions of the gaps in the old file, by their first offsets.
#[derive(Default)]
pub(super) struct GapPlaces(BTreeMap<Offset, Range<u64>>);

impl GapPlaces {
    /// Returns the gap of `range` with these offsets. It has no bytes if its place is unknown.
    pub fn gap(&self, range: DamagedRange, offsets: Range<Offset>) -> DamagedRange {
        let bytes = self.0.get(&offsets.start).cloned().unwrap_or_default();
        let from = Boundary { offset: offsets.start, position: bytes.start };
        let to = Boundary { offset: offsets.end, position: bytes.end };
        DamagedRange { from, to, ..range }
    }
}

struct Gap {
    offsets: Range<Offset>,
    /// Size of the patches and intact batches between the previous gap and this one.
    bytes_before: u64,
}

impl Rewrite {
    /// Locates the gaps of the known damaged ranges of a segment.
    pub(super) fn locate_gaps(&self, old: &Segment) -> Result<GapPlaces, StorageFault> {
        let walk = self.snapshot.walk(&self.log.shared, *old).through_damaged_ranges();
        let mut places = GapPlaces::default();
        // A range may hold the bytes of the placeholders after it.
        for ranges in self.snapshot.damage.of(old).chunk_by(|_, next| next.is_placeholder()) {
            if ranges.iter().all(|range| range.to.offset <= self.snapshot.start) {
                continue;
            }
            // The offset at which these bytes end is not recorded, so use one that no batch can reach.
            let limit = Boundary { offset: old.end.plus(1), position: ranges[0].to.position };
            let (gaps, bytes_after) = self.gaps_of(ranges);
            // Only a range without placeholders is assumed to end with its last patch.
            let last_patch_bytes = if ranges.len() == 1 { bytes_after } else { 0 };
            let search = GapSearch { walk: &walk, limit };
            search.locate(&gaps, ranges[0].from, last_patch_bytes, &mut places)?;
        }
        Ok(places)
    }

    /// Returns the gaps of these ranges, and the size of what follows the last gap in them.
    fn gaps_of(&self, ranges: &[DamagedRange]) -> (Vec<Gap>, u64) {
        let mut gaps = Vec::new();
        let mut bytes = 0;
        let mut previous_end = ranges[0].from.position;
        for range in ranges {
            bytes += range.from.position - previous_end;
            previous_end = range.to.position;
            let patches = self.patches_of(range).iter();
            let patches = patches.map(|patch| (patch.from.offset..patch.to.offset, patch.bytes()));
            let empty_patch_at_end = (range.to.offset..range.to.offset, 0);
            let mut patched_to = range.from.offset;
            for (offsets, size) in patches.chain([empty_patch_at_end]) {
                if patched_to < offsets.start {
                    gaps.push(Gap { offsets: patched_to..offsets.start, bytes_before: bytes });
                    bytes = 0;
                }
                bytes += size;
                patched_to = offsets.end;
            }
        }
        (gaps, bytes)
    }
}

/// A search in the old bytes of one damaged range, which end at `limit`.
struct GapSearch<'a> {
    walk: &'a SegmentWalk<'a>,
    limit: Boundary,
}

impl GapSearch<'_> {
    /// Adds the places of the gaps that follow `known`, up to the first one whose end is unknown.
    fn locate(
        &self,
        gaps: &[Gap],
        mut known: Boundary,
        last_patch_bytes: u64,
        places: &mut GapPlaces,
    ) -> Result<(), StorageFault> {
        for (at, gap) in gaps.iter().enumerate() {
            let start = self.start_of(gap, known)?;
            let next = gaps.get(at + 1);
            let Some(end) = self.end_of(gap, start, next)? else {
                let replaced = if next.is_none() { last_patch_bytes } else { 0 };
                places.0.insert(start.offset, start.position..self.limit.position.saturating_sub(replaced));
                break;
            };
            places.0.insert(start.offset, start.position..end.position);
            known = end;
        }
        Ok(())
    }

    /// Returns the start of a gap. `previous`: the end of the gap before it, or the start of the bytes.
    fn start_of(&self, gap: &Gap, previous: Boundary) -> Result<Boundary, StorageFault> {
        let offset = gap.offsets.start;
        let proven = self.last_boundary(previous, offset)?;
        if proven.offset == offset {
            return Ok(proven);
        }
        Ok(Boundary { offset, position: previous.position + gap.bytes_before })
    }

    /// Returns the end of a gap, if there is evidence for it.
    fn end_of(
        &self,
        gap: &Gap,
        start: Boundary,
        next: Option<&Gap>,
    ) -> Result<Option<Boundary>, StorageFault> {
        let offset = gap.offsets.end;
        let proven = self.last_boundary(start, offset)?;
        if proven.offset == offset {
            return Ok(Some(proven));
        }
        // The header after the gap may be destroyed. Then the base offset of the next gap must confirm the headers.
        let Some(next) = next else { return Ok(None) };
        let Some(position) = self.walk.follow_headers(proven, offset)? else { return Ok(None) };
        let next_start = Boundary { offset: next.offsets.start, position: position + next.bytes_before };
        let is_confirmed = next_start.precedes(self.limit) && self.walk.has_base_offset(next_start)?;
        Ok(is_confirmed.then_some(Boundary { offset, position }))
    }

    /// Returns the last boundary at or below `offset` that a walk from `start` finds.
    fn last_boundary(&self, start: Boundary, offset: Offset) -> Result<Boundary, StorageFault> {
        let mut last = start;
        if start.offset == offset {
            return Ok(last);
        }
        self.walk.between::<StorageFault>(start, self.limit, |part| {
            let end = match part {
                SegmentPart::Batch(header, _) => last.after(header),
                SegmentPart::Damaged(range) => range.to,
            };
            if end.offset <= offset {
                last = end;
            }
            Ok(if end.offset < offset { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(last)
    }
}
