//! Lookups by timestamp: the first record at or after a time, and the record with the largest timestamp.

use super::read::{ATTEMPTS, kept_changing};
use super::{PartitionLog, ReadBatches};
use crate::error::ReadError;
use crate::index::SparseIndex;
use crate::segment::Segment;
use bytes::Bytes;
use std::sync::Arc;
use strandline_record::{BatchHeader, DecodeLimits, Offset, SharedBatchIter, visit_timestamps};

/// Decompressed size up to which a batch is searched for the record with a timestamp; for larger ones the
/// batch itself is returned.
const DECOMPRESSED_MAX: usize = 256 << 20;

impl PartitionLog {
    /// Returns offset and timestamp of the first record whose timestamp is at least `timestamp_ms`. The
    /// caller must hide results above the high watermark.
    ///
    /// Fails with [`ReadError::DamagedRange`] if the time falls into a damaged range: the record directly follows one, or a
    /// segment has such a timestamp and none of its intact batches does.
    pub fn offset_for_timestamp(
        self: &Arc<Self>,
        timestamp_ms: i64,
    ) -> Result<Option<(Offset, i64)>, ReadError> {
        let found = self.first_intact_at(timestamp_ms)?;
        let state = self.lock();
        let offset = found.map_or(state.end, |(offset, _)| offset);
        for range in state.damage.after(state.start).iter().take_while(|range| range.to.offset <= offset) {
            let segment = state.segment_of(range.from.offset).filter(|it| it.max_timestamp >= timestamp_ms);
            if segment.is_some_and(|segment| segment.end <= offset || range.to.offset == offset) {
                state.check_intact(range.to.offset.plus(-1))?;
            }
        }
        Ok(found)
    }

    /// Reads the next batches from `from` on that are not damaged.
    fn read_intact(self: &Arc<Self>, mut from: Offset, upto: Offset) -> Result<ReadBatches, ReadError> {
        loop {
            match self.read(from, 1 << 20, true, upto) {
                Err(ReadError::DamagedRange { to, .. }) => from = to,
                read => return read,
            }
        }
    }

    fn first_intact_at(self: &Arc<Self>, timestamp_ms: i64) -> Result<Option<(Offset, i64)>, ReadError> {
        let Some(mut from) = self.before_timestamp(timestamp_ms)? else { return Ok(None) };
        let log_start = self.log_start();
        from = from.max(log_start);
        loop {
            let read = self.read_intact(from, self.log_end())?;
            if read.bytes.is_empty() {
                return Ok(None);
            }
            for (header, batch) in SharedBatchIter::new(read.bytes).flatten() {
                if header.max_timestamp() >= timestamp_ms
                    && let Some(found) = first_at_least(header, batch, timestamp_ms, log_start)
                {
                    return Ok(Some(found));
                }
            }
            from = read.next_offset;
        }
    }

    /// Returns the base offset of a batch at or before the first one whose timestamp is at least `timestamp`.
    fn before_timestamp(self: &Arc<Self>, timestamp: i64) -> Result<Option<Offset>, ReadError> {
        let reaches = |segment: &&Segment| segment.max_timestamp >= timestamp;
        let before = |index: &SparseIndex| index.before_timestamp(timestamp);
        for _ in 0..ATTEMPTS {
            let chosen = self.choose(|state| state.segments.iter().find(reaches).copied(), before)?;
            let Some(chosen) = chosen else { return Ok(None) };
            match self.begin(&chosen, before) {
                Ok((_, offset)) => return Ok(Some(offset)),
                Err(fault) => self.classify_fault(&chosen, fault)?,
            }
        }
        Err(kept_changing())
    }

    /// Returns offset and timestamp of the first record with the largest timestamp below `end` (KIP-734).
    pub fn max_timestamp(self: &Arc<Self>, end: Offset) -> Result<Option<(Offset, i64)>, ReadError> {
        let (first, others, splits_segment) = {
            let state = self.lock();
            let mut whole = state.segments.iter().filter(|segment| segment.end <= end);
            let first = whole.next().map(|segment| (segment.end, segment.max_timestamp));
            let others = whole.map(|segment| segment.max_timestamp).max().unwrap_or(-1);
            (first, others, state.segments.iter().any(|segment| segment.base < end && end < segment.end))
        };
        let of_last = if splits_segment { self.largest_in_segment_below(end)? } else { -1 };
        let (first_end, of_first, others) = match first {
            Some((first_end, of_first)) => (first_end, of_first, others.max(of_last)),
            None => (end, of_last, -1),
        };
        let find = |largest: i64| match largest {
            ..0 => Ok(None),
            _ => self.offset_for_timestamp(largest).map(|found| found.filter(|(offset, _)| *offset < end)),
        };
        let found = find(others.max(of_first))?;
        if found.is_some() || of_first < 0 {
            return Ok(found);
        }
        // The record with that timestamp was deleted: the first segment's maximum includes records below the
        // log start.
        find(self.largest_between(Offset::ZERO, first_end)?.max(others))
    }

    /// Returns the largest timestamp below `end` in the segment that holds `end`; -1 if there is none. It may
    /// be that of a deleted record. Reads only from the last index entry before `end` on.
    fn largest_in_segment_below(self: &Arc<Self>, end: Offset) -> Result<i64, ReadError> {
        let holds = |segment: &&Segment| (segment.base..segment.end).contains(&end);
        let before = |index: &SparseIndex| index.before_offset_with_timestamp(end);
        for _ in 0..ATTEMPTS {
            let chosen = self.choose(|state| state.segments.iter().find(holds).copied(), before)?;
            let Some(chosen) = chosen else { return Ok(-1) };
            match self.begin(&chosen, before) {
                Ok((_, from, indexed)) => return Ok(self.largest_between(from, end)?.max(indexed)),
                Err(fault) => self.classify_fault(&chosen, fault)?,
            }
        }
        Err(kept_changing())
    }

    /// Returns the largest timestamp of the log's records from the batch at `from` to `end`; -1 if there are none.
    fn largest_between(self: &Arc<Self>, from: Offset, end: Offset) -> Result<i64, ReadError> {
        let log_start = self.log_start();
        let mut from = from.max(log_start);
        let mut largest = -1;
        while from < end {
            let read = self.read_intact(from, end)?;
            if read.bytes.is_empty() {
                break;
            }
            for (header, batch) in SharedBatchIter::new(read.bytes).flatten() {
                let of_batch = match header.base_offset() < log_start {
                    true => largest_from(header, batch, log_start),
                    false => header.max_timestamp(),
                };
                largest = largest.max(of_batch);
            }
            from = read.next_offset;
        }
        Ok(largest)
    }
}

/// Returns the first record of a batch at or after `log_start` whose timestamp is at least `timestamp`.
pub fn first_at_least(
    header: BatchHeader,
    batch: Bytes,
    timestamp: i64,
    log_start: Offset,
) -> Option<(Offset, i64)> {
    let limits = DecodeLimits { max_decompressed_bytes: DECOMPRESSED_MAX };
    let mut found = None;
    let visited = visit_timestamps(&batch, limits, &mut |offset, time| {
        found = (time >= timestamp && offset >= log_start).then_some((offset, time));
        found.is_none()
    });
    // If the producer wrote a batch that cannot be decoded, its header is the best estimate available.
    visited.map_or(Some((header.base_offset().max(log_start), header.max_timestamp())), |()| found)
}

/// Returns the largest timestamp of a batch's records at or after `log_start`; -1 if there are none.
pub fn largest_from(header: BatchHeader, batch: Bytes, log_start: Offset) -> i64 {
    let limits = DecodeLimits { max_decompressed_bytes: DECOMPRESSED_MAX };
    let mut largest = None;
    let visited = visit_timestamps(&batch, limits, &mut |offset, time| {
        largest = largest.max((offset >= log_start).then_some(time));
        true
    });
    visited.map_or(header.max_timestamp(), |()| largest.unwrap_or(-1))
}
