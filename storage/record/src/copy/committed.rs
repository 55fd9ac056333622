//! Committed records in contiguous batches, and the writer that builds them.

use super::LIMITS;
use crate::batch::{TRANSACTIONAL, at, write_crc, write_producer_fields};
use crate::{
    BatchError, BatchHeader, LeaderEpoch, Offset, Record, SharedBatchIter, decode_verified_batch,
    filler_batch,
};
use bytes::Bytes;

/// Largest distance between the first and the last batch of [`CommittedBatches`]. It bounds the fillers that an absurd
/// offset causes to about 2000.
pub const GAP_MAX: i64 = 1 << 42;
/// Largest number of offsets of one filler.
const FILLER_SPAN_MAX: i64 = i32::MAX as i64;

/// The committed records of a range of offsets.
///
/// Invariants: the batches have format 2 and cover every offset of the range; each is intact, and all of its records
/// can be read; none is transactional or has a producer. Their leader epochs mean nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedBatches {
    bytes: Bytes,
    start: Offset,
    end: Offset,
    records: u64,
}

impl CommittedBatches {
    /// Fillers for the offsets from `start` up to `end`, for example those below the other side's log start. Covers
    /// nothing if `end` is not above `start`.
    ///
    /// # Errors
    /// [`BatchError::GapTooLarge`] for more than [`GAP_MAX`] offsets.
    pub fn gap(start: Offset, end: Offset) -> Result<Self, BatchError> {
        let mut writer = Writer::new(start, 0);
        writer.pass(end)?;
        Ok(writer.finish())
    }

    /// The first offset that is covered.
    pub fn start(&self) -> Offset {
        self.start
    }

    /// The offset up to which the batches cover, exclusive. The next fetch begins here.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Whether no offset is covered.
    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Number of records.
    pub fn count(&self) -> u64 {
        self.records
    }

    /// All batches, fillers included.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Like [`bytes`](Self::bytes), for a caller that changes them: they are not shared unless `self` was cloned.
    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }

    /// Iterates over the batches, fillers included.
    pub fn batches(&self) -> impl Iterator<Item = (BatchHeader, Bytes)> + use<> {
        SharedBatchIter::new(self.bytes.clone()).flatten()
    }

    /// Iterates over the records. Decompresses one batch at a time.
    pub fn records(&self) -> impl Iterator<Item = Record> + use<> {
        self.batches().flat_map(|(_, batch)| records_of(batch))
    }
}

/// Iterates over the records of a batch that has been checked.
pub(super) fn records_of(batch: Bytes) -> impl Iterator<Item = Record> {
    decode_verified_batch(batch, LIMITS).into_iter().flatten().flatten()
}

/// Builder of [`CommittedBatches`]. Neighbouring offsets without records share a filler.
#[derive(Debug)]
pub(super) struct Writer {
    bytes: Vec<u8>,
    start: Offset,
    /// End of the batches in `bytes`.
    written: Offset,
    /// The offsets from `written` up to here have no records.
    end: Offset,
    records: u64,
}

impl Writer {
    pub fn new(start: Offset, capacity: usize) -> Self {
        let start = start.max(Offset::ZERO);
        Writer { bytes: Vec::with_capacity(capacity), start, written: start, end: start, records: 0 }
    }

    /// The first offset that is not covered yet.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Checks that the batches may cover the offsets up to `end`.
    pub fn check_gap(&self, end: Offset) -> Result<(), BatchError> {
        match end.get().saturating_sub(self.start.get()) > GAP_MAX {
            true => Err(BatchError::GapTooLarge { from: self.end.get(), to: end.get() }),
            false => Ok(()),
        }
    }

    /// Notes that there are no further records below `end`.
    pub fn pass(&mut self, end: Offset) -> Result<(), BatchError> {
        self.check_gap(end)?;
        self.end = self.end.max(end);
        Ok(())
    }

    /// Adds a checked batch that begins at or after [`end`](Self::end), without its producer. `max_timestamp` is that of
    /// its records.
    pub fn push(&mut self, header: &BatchHeader, batch: &[u8], max_timestamp: i64) -> Result<(), BatchError> {
        assert!(header.base_offset() >= self.end, "batches are added in the order of their offsets");
        self.pass(header.base_offset())?;
        self.fill();
        let begin = self.bytes.len();
        self.bytes.extend_from_slice(batch);
        let copy = &mut self.bytes[begin..];
        let attributes = header.attributes() & !TRANSACTIONAL;
        copy[at::ATTRIBUTES..at::LAST_OFFSET_DELTA].copy_from_slice(&attributes.to_be_bytes());
        copy[at::MAX_TIMESTAMP..at::PRODUCER_ID].copy_from_slice(&max_timestamp.to_be_bytes());
        write_producer_fields(copy, None);
        if copy[at::ATTRIBUTES..at::COUNT] != batch[at::ATTRIBUTES..at::COUNT] {
            write_crc(copy);
        }
        self.records += u64::from(header.count().unsigned_abs());
        (self.written, self.end) = (header.next_offset(), header.next_offset());
        Ok(())
    }

    fn fill(&mut self) {
        while self.written < self.end {
            let next = self.written.plus(FILLER_SPAN_MAX.min(self.end.get() - self.written.get()));
            self.bytes.extend_from_slice(&filler_batch(self.written, next.plus(-1), LeaderEpoch(0)));
            self.written = next;
        }
    }

    pub fn finish(mut self) -> CommittedBatches {
        self.fill();
        // A log's cache keeps these bytes, and counts only their length.
        self.bytes.shrink_to_fit();
        CommittedBatches { bytes: self.bytes.into(), start: self.start, end: self.end, records: self.records }
    }
}
