//! Compares the records of two logs. Batch boundaries, codecs, producers and leader epochs may differ.

use super::committed::{CommittedBatches, records_of};
use crate::batch::at;
use crate::{BatchHeader, Offset, Record};
use bytes::Bytes;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::fmt;

/// Differences that [`compare_records`] accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ComparisonRules {
    /// A record that only one side has is passed over, because compaction may have removed it from the other.
    pub compacted: bool,
    /// Timestamps are not compared, because each side has stamped the records itself (`LogAppendTime`).
    pub ignores_timestamps: bool,
}

/// Result of [`compare_records`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// The first offset that both sides cover.
    pub start: Offset,
    /// The end of the offsets that both sides cover; at least `start`. The next comparison begins here.
    pub end: Offset,
    /// Number of equal records before the difference. If it is 0, the absence of a difference proves little.
    pub equal: u64,
    /// Offset of the last of the equal records.
    pub last_equal: Option<Offset>,
    /// Number of records before the difference that only one side has.
    pub passed_over: u64,
    /// The difference with the lowest offset.
    pub difference: Option<Difference>,
}

/// An offset at which two logs differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The offset of the record.
    pub offset: Offset,
    /// The first of its parts that differs.
    pub kind: DifferenceKind,
}

/// The way in which two logs differ at an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DifferenceKind {
    /// Only this cluster has a record.
    OnlyHere,
    /// Only the other cluster has a record.
    OnlyThere,
    /// The keys differ.
    Key,
    /// The values differ.
    Value,
    /// The headers differ, or their order does.
    Headers,
    /// Only the timestamps differ.
    Timestamp,
}

impl fmt::Display for DifferenceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DifferenceKind::OnlyHere => "only this cluster has a record",
            DifferenceKind::OnlyThere => "only the other cluster has a record",
            DifferenceKind::Key => "the keys differ",
            DifferenceKind::Value => "the values differ",
            DifferenceKind::Headers => "the headers differ",
            DifferenceKind::Timestamp => "the timestamps differ",
        })
    }
}

/// Compares offsets, timestamps, keys, values and headers of the records at the offsets that both sides cover. Batches
/// with equal bytes are not decompressed.
pub fn compare_records(
    here: &CommittedBatches,
    there: &CommittedBatches,
    rules: ComparisonRules,
) -> Comparison {
    let start = here.start().max(there.start());
    let end = here.end().min(there.end()).max(start);
    let identical = identical_batches(here, there);
    let bases: BTreeSet<Offset> = identical.iter().map(BatchHeader::base_offset).collect();
    let others = |side: &CommittedBatches| {
        let wanted = |header: &BatchHeader| {
            header.next_offset() > start
                && header.base_offset() < end
                && !bases.contains(&header.base_offset())
        };
        let batches: Vec<Bytes> =
            side.batches().filter(|(it, _)| wanted(it)).map(|(_, batch)| batch).collect();
        batches
            .into_iter()
            .flat_map(records_of)
            .filter(move |it| (start..end).contains(&it.offset))
            .peekable()
    };
    let mut ours = others(here);
    let mut theirs = others(there);
    let mut found = Comparison { start, end, equal: 0, last_equal: None, passed_over: 0, difference: None };
    while found.difference.is_none() {
        let order = match (ours.peek(), theirs.peek()) {
            (None, None) => break,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(ours), Some(theirs)) => ours.offset.cmp(&theirs.offset),
        };
        let (offset, kind) = match (ours.next_if(|_| order.is_le()), theirs.next_if(|_| order.is_ge())) {
            (Some(ours), Some(theirs)) => (ours.offset, differing_part(&ours, &theirs, rules)),
            _ if rules.compacted => {
                found.passed_over += 1;
                continue;
            }
            (Some(ours), None) => (ours.offset, Some(DifferenceKind::OnlyHere)),
            (None, Some(theirs)) => (theirs.offset, Some(DifferenceKind::OnlyThere)),
            (None, None) => break,
        };
        match kind {
            Some(kind) => found.difference = Some(Difference { offset, kind }),
            None => (found.equal, found.last_equal) = (found.equal + 1, Some(offset)),
        }
    }
    let limit = found.difference.map_or(end, |difference| difference.offset);
    for header in identical.iter().take_while(|header| header.base_offset() < limit) {
        found.equal += u64::from(header.count().unsigned_abs());
        found.last_equal = found.last_equal.max(Some(header.last_offset()));
    }
    found
}

/// Returns the batches that have a record at each of their offsets, and the same bytes on both sides.
fn identical_batches(here: &CommittedBatches, there: &CommittedBatches) -> Vec<BatchHeader> {
    let mut theirs = there.batches().peekable();
    let is_identical = |(header, batch): &(BatchHeader, Bytes)| {
        while theirs.next_if(|(other, _)| other.base_offset() < header.base_offset()).is_some() {}
        header.count() > header.last_offset_delta()
            && theirs.peek().is_some_and(|(other, bytes)| {
                other.base_offset() == header.base_offset() && bytes[at::CRC..] == batch[at::CRC..]
            })
    };
    here.batches().filter(is_identical).map(|(header, _)| header).collect()
}

fn differing_part(ours: &Record, theirs: &Record, rules: ComparisonRules) -> Option<DifferenceKind> {
    let parts = [
        (ours.key != theirs.key, DifferenceKind::Key),
        (ours.value != theirs.value, DifferenceKind::Value),
        (ours.headers != theirs.headers, DifferenceKind::Headers),
        (ours.timestamp_ms != theirs.timestamp_ms && !rules.ignores_timestamps, DifferenceKind::Timestamp),
    ];
    parts.into_iter().find_map(|(differs, kind)| differs.then_some(kind))
}
