//! The aborted transactions of one segment, and the search for those that overlap a range of offsets.
//!
//! A transaction is listed with the segment that holds its marker. A search begins at the segment of the range, and
//! continues until no transaction that began before the end of the range is still open.

use crate::error::ReadError;
use crate::index::CachedIndex;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use strandline_record::{AbortedTransaction, Offset};

/// Aborted transactions at which a segment is closed. Keeps its list at about 2 MiB.
const ABORTED_MAX: usize = 65_536;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    transaction: AbortedTransaction,
    /// Every transaction that began below this offset ends with this marker or an earlier one.
    ended_to: Offset,
}

/// Aborted transactions in the order of their markers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortedIndex {
    entries: Vec<Entry>,
}

impl AbortedIndex {
    pub(super) fn push(&mut self, transaction: AbortedTransaction, ended_to: Offset) {
        self.entries.push(Entry { transaction, ended_to });
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether the next batch should begin a new segment.
    pub fn is_full(&self) -> bool {
        self.entries.len() >= ABORTED_MAX
    }

    /// Adds the transactions that overlap `range` to `found`. Returns whether later markers can add no more.
    pub fn collect(&self, range: &Range<Offset>, found: &mut Vec<AbortedTransaction>) -> bool {
        let before = self.entries.partition_point(|entry| entry.transaction.marker_offset < range.start);
        self.entries[before..].iter().any(|entry| {
            if entry.transaction.first_offset < range.end {
                found.push(entry.transaction);
            }
            entry.ended_to >= range.end
        })
    }
}

/// A damaged range around which the state of transactions was built.
#[derive(Clone, Debug)]
pub struct SkippedRange {
    pub offsets: Range<Offset>,
    /// First offset of the oldest transaction whose marker may be in the damaged range.
    pub open_from: Option<Offset>,
}

impl SkippedRange {
    /// Checks that the outcome of no record in `range` may be in one of the damaged ranges.
    pub fn check(skipped: &[SkippedRange], range: &Range<Offset>) -> Result<(), ReadError> {
        skipped.iter().try_for_each(|damaged| match damaged.open_from {
            Some(from) if from < range.end && range.start < damaged.offsets.start => {
                Err(ReadError::DamagedRange { from, to: damaged.offsets.end })
            }
            _ => Ok(()),
        })
    }
}

/// The transactions of a closed segment, as far as readers need them.
#[derive(Debug)]
pub struct SegmentTransactions {
    pub(super) aborted: AbortedIndex,
    /// End offset of the segment. A truncation lowers it, and this list is then outdated.
    pub end: Offset,
    /// Every transaction that began below this offset ends in this segment or an earlier one.
    pub(super) ended_to: Offset,
    pub skipped: Vec<SkippedRange>,
}

impl SegmentTransactions {
    /// Adds the aborted transactions that overlap `range` to `found`. Returns whether later segments can add no more.
    pub fn collect(&self, range: &Range<Offset>, found: &mut Vec<AbortedTransaction>) -> bool {
        self.aborted.collect(range, found) || self.ended_to >= range.end
    }
}

impl CachedIndex for SegmentTransactions {
    const CACHE_BYTES: usize = 16 << 20;

    /// An empty list counts too, which bounds the number of lists in the cache.
    fn bytes(&self) -> usize {
        self.aborted.entries.len() * size_of::<Entry>() + 4096
    }
}
