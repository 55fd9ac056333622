//! Finds the old bytes of the *gaps*: the parts of damaged ranges that no patch of a [`Rewrite`] covers. They may hold
//! the last good copy of a batch, behind a destroyed header.
//!
//! A patch is assumed to have the size of the batches that it replaces. So the end of one gap shows where the next one
//! begins. If the end is unknown, the gap keeps all remaining bytes, and the later gaps become
//! [placeholders](DamagedRange::is_placeholder). They get their bytes back in the rewrite that finds that end:
//!
//! ```text
//!   offsets          0       1       2
//!   at first       [ bytes of 0, 1 and 2 ]                 the header of 0 is destroyed
//!   1 is fetched   [ bytes of 0, 1 and 2 ]   1   [ ]       the place of 1 and 2 is unknown
//!   0 is fetched     0       1       2                     2 was intact
//! ```

use super::rewrite::Rewrite;
use super::walk::SegmentWalk;
use super::{Boundary, DamagedRange, SegmentPart};
use crate::log::StorageFault;
use crate::segment::Segment;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use strandline_record::Offset;

/// The positions of the gaps in the old file, by their first offsets. A gap whose place is unknown is missing.
pub(super) type GapPlaces = BTreeMap<Offset, Range<u64>>;

struct Gap {
    offsets: Range<Offset>,
    /// Size of the patches and intact batches between this gap and the next.
    bytes_after: u64,
}

impl Rewrite {
    /// Locates the gaps of the known damaged ranges of a segment.
    pub(super) fn locate_gaps(&self, old: &Segment) -> Result<GapPlaces, StorageFault> {
        let walk = self.snapshot.walk(&self.log.shared, *old).through_damaged_ranges();
        let mut places = GapPlaces::new();
        // A range and the placeholders after it share its bytes.
        for ranges in self.snapshot.damage.of(old).chunk_by(|_, next| next.is_placeholder()) {
            let mut position = ranges[0].from.position;
            // The offset at which these bytes end is not recorded.
            let limit = Boundary { offset: old.end.plus(1), position: ranges[0].to.position };
            let gaps = self.gaps_of(ranges);
            for (at, gap) in gaps.iter().enumerate() {
                let next = gaps.get(at + 1);
                let Some(end) = end_of_gap(&walk, gap, position, next, limit)? else {
                    let is_last = next.is_none() && ranges.len() == 1;
                    let replaced = if is_last { gap.bytes_after } else { 0 };
                    places.insert(gap.offsets.start, position..limit.position.saturating_sub(replaced));
                    break;
                };
                places.insert(gap.offsets.start, position..end);
                position = end + gap.bytes_after;
            }
        }
        Ok(places)
    }

    /// Lists the gaps of these ranges, after an empty one at their start. The list ends at a patch for a loss, whose
    /// size says nothing about the lost batches.
    fn gaps_of(&self, ranges: &[DamagedRange]) -> Vec<Gap> {
        let mut gaps = Vec::new();
        let mut last = Gap { offsets: ranges[0].from.offset..ranges[0].from.offset, bytes_after: 0 };
        let mut begin_gap = |last: &mut Gap, offsets: Range<Offset>| {
            if !offsets.is_empty() {
                gaps.push(std::mem::replace(last, Gap { offsets, bytes_after: 0 }));
            }
        };
        let mut previous_end = ranges[0].from.position;
        'ranges: for range in ranges {
            last.bytes_after += range.from.position - previous_end;
            previous_end = range.to.position;
            let mut patched_to = range.from.offset;
            for patch in self.patches_of(range) {
                begin_gap(&mut last, patched_to..patch.from.offset);
                if patch.has_loss {
                    break 'ranges;
                }
                last.bytes_after += patch.bytes();
                patched_to = patch.to.offset;
            }
            begin_gap(&mut last, patched_to..range.to.offset);
        }
        gaps.push(last);
        gaps
    }
}

/// Returns the position at which a gap that begins at `position` ends, if there is evidence for it.
fn end_of_gap(
    walk: &SegmentWalk<'_>,
    gap: &Gap,
    position: u64,
    next: Option<&Gap>,
    limit: Boundary,
) -> Result<Option<u64>, StorageFault> {
    let start = Boundary { offset: gap.offsets.start, position };
    let proven = last_boundary(walk, start, gap.offsets.end, limit)?;
    if proven.offset == gap.offsets.end {
        return Ok(Some(proven.position));
    }
    // The header after the gap may be destroyed. The base offset of the next gap can confirm a guess in its place.
    let Some(next) = next else { return Ok(None) };
    let Some(guess) = walk.follow_headers(proven, gap.offsets.end)? else { return Ok(None) };
    let next_start = Boundary { offset: next.offsets.start, position: guess + gap.bytes_after };
    let is_confirmed = next_start.precedes(limit) && walk.has_base_offset(next_start)?;
    Ok(is_confirmed.then_some(guess))
}

/// Returns the last boundary at or below `offset` that a walk from `start` finds.
fn last_boundary(
    walk: &SegmentWalk<'_>,
    start: Boundary,
    offset: Offset,
    limit: Boundary,
) -> Result<Boundary, StorageFault> {
    let mut last = start;
    if start.offset == offset {
        return Ok(last);
    }
    walk.between::<StorageFault>(start, limit, |part| {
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
