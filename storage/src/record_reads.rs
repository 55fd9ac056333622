//! Reading only batches with records. Compaction and idempotency keys leave batches without any, which replicas
//! and backups need. Many Kafka clients move on only when a response contains a record, and would ask for the
//! same offset forever.
//!
//! Kafka sends such batches so rarely that clients are not prepared: kafkajs and kafka-go repeat their fetch, and
//! librdkafka doubles its fetch size until it reports an error. So the read skips them, across segments, until a batch
//! with records follows.
//!
//! If no record follows up to the high watermark, or the last stable offset, the fetch waits as at the log end. Its
//! response then has one control batch at the last skipped offset (`node/src/front/kafka/api/fetch.rs`).

use crate::error::ReadError;
use crate::log::{PartitionLog, ReadBatches};
use bytes::{Bytes, BytesMut};
use std::sync::Arc;
use strandline_record::{BatchHeader, BatchIter, DecodeLimits, HEADER_BYTES, Offset, decode_verified_batch};

/// Decompressed size up to which a batch is searched for records at or after the requested offset.
const DECOMPRESSED_MAX: usize = 64 << 20;
/// Size of the reads that look for the end of a gap, however little the client has asked for.
const SEARCH_BYTES: usize = 256 << 10;

/// Offsets without records, up to the end of a batch. A log remembers the newest gap that a read has found: some
/// clients stay before a gap until a record follows, and each of their fetches would read all of it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Gap {
    from: Offset,
    end: Offset,
    /// The log's count of truncations. After another one, the offsets may have records.
    truncations: u64,
}

impl PartitionLog {
    /// Like [`read`](Self::read), but returns only batches with records at or after `from`, and continues with the
    /// next segment until it finds one. So the batches need not be consecutive, and the first one may begin after
    /// `from`. If there is none that fits, `bytes` is empty and `next_offset` is the end of the batches that were
    /// left out.
    pub fn read_records(
        self: &Arc<Self>,
        from: Offset,
        max_bytes: usize,
        min_one_batch: bool,
        upto: Offset,
    ) -> Result<ReadBatches, ReadError> {
        let truncations = self.truncations();
        let mut at = from;
        loop {
            at = self.end_of_known_gap(at, upto);
            let read = self.read(at, max_bytes, min_one_batch, upto)?;
            if read.bytes.is_empty() {
                return Ok(ReadBatches { bytes: Bytes::new(), base_offset: from, next_offset: at });
            }
            let read = read.only_records(from);
            if !read.bytes.is_empty() {
                return Ok(read);
            }
            at = self.find_end_of_gap(read.next_offset, upto)?;
            self.remember(Gap { from, end: at, truncations });
        }
    }

    /// Returns what [`read_records`](Self::read_records) would, if that needs no file; `None` otherwise.
    pub fn read_cached_records(
        &self,
        from: Offset,
        max_bytes: usize,
        min_one_batch: bool,
        upto: Offset,
    ) -> Result<Option<ReadBatches>, ReadError> {
        let at = self.end_of_known_gap(from, upto);
        let Some(read) = self.read_cached(at, max_bytes, min_one_batch, upto)? else { return Ok(None) };
        let is_at_end = read.bytes.is_empty();
        let read = read.only_records(from);
        // Batches with records may follow in a file.
        Ok((is_at_end || !read.bytes.is_empty()).then_some(read))
    }

    /// Returns the end of the batches without records that begin at `from`, the end of a batch.
    fn find_end_of_gap(self: &Arc<Self>, from: Offset, upto: Offset) -> Result<Offset, ReadError> {
        let mut at = from;
        loop {
            at = self.end_of_known_gap(at, upto);
            // A larger batch has records.
            let read = self.read(at, SEARCH_BYTES, false, upto)?;
            let empty = BatchIter::new(&read.bytes).flatten().take_while(|(header, _)| header.count() == 0);
            let Some((last, _)) = empty.last() else { return Ok(at) };
            at = last.next_offset();
            if at < read.next_offset {
                return Ok(at);
            }
        }
    }

    /// Skips offsets from `from` on that are known to have no record, without opening a file: the remembered gap, and
    /// segments that hold a single batch without records. A pass of compaction may leave many of those in a row.
    fn end_of_known_gap(&self, from: Offset, upto: Offset) -> Offset {
        let state = self.lock();
        if from < state.start {
            // Records were deleted, and the read must say so.
            return from;
        }
        let gap = state.cache.gap;
        let is_in_gap = gap.truncations == state.truncations && (gap.from..gap.end).contains(&from);
        let from = if is_in_gap && gap.end <= upto { gap.end } else { from };
        let first = state.segments.partition_point(|segment| segment.end <= from);
        let run = state.segments.iter().skip(first);
        let run = run.take_while(|segment| segment.bytes == HEADER_BYTES as u64 && segment.end <= upto);
        run.last().map_or(from, |segment| segment.end)
    }

    /// Keeps a gap, unless a later one is known. Gaps that touch become one.
    fn remember(&self, found: Gap) {
        let mut state = self.lock();
        let known = state.cache.gap;
        if found.truncations != state.truncations {
            return;
        }
        if known.truncations != found.truncations || known.end < found.from {
            state.cache.gap = found;
        } else if known.from <= found.end {
            state.cache.gap =
                Gap { from: known.from.min(found.from), end: known.end.max(found.end), ..found };
        }
    }
}

impl ReadBatches {
    /// Leaves out batches without records at or after `from`.
    pub fn only_records(self, from: Offset) -> ReadBatches {
        let mut kept = Vec::new();
        let mut base_offset = None;
        let mut at = 0;
        for (header, batch) in BatchIter::new(&self.bytes).flatten() {
            let begin = at;
            at += batch.len();
            if !has_records(&header, || self.bytes.slice(begin..at), from) {
                continue;
            }
            base_offset.get_or_insert(header.base_offset());
            match kept.last_mut() {
                Some((_, end)) if *end == begin => *end = at,
                _ => kept.push((begin, at)),
            }
        }
        let bytes = match kept[..] {
            [] => Bytes::new(),
            [(begin, end)] => self.bytes.slice(begin..end),
            _ => {
                let mut joined = BytesMut::with_capacity(kept.iter().map(|(begin, end)| end - begin).sum());
                kept.iter().for_each(|(begin, end)| joined.extend_from_slice(&self.bytes[*begin..*end]));
                joined.freeze()
            }
        };
        ReadBatches { bytes, base_offset: base_offset.unwrap_or(from), next_offset: self.next_offset }
    }
}

/// Whether the batch has a record at or after `from`. Returns `None` for a batch that must be decoded, because it begins
/// before `from` and has lost records.
pub(crate) fn has_records_by_header(header: &BatchHeader, from: Offset) -> Option<bool> {
    if header.count() == 0 || header.next_offset() <= from {
        return Some(false);
    }
    if header.base_offset() >= from || header.count() > header.last_offset_delta() {
        return Some(true);
    }
    None
}

/// Whether the batch has a record at or after `from`.
fn has_records(header: &BatchHeader, batch: impl FnOnce() -> Bytes, from: Offset) -> bool {
    if let Some(has_records) = has_records_by_header(header, from) {
        return has_records;
    }
    let limits = DecodeLimits { max_decompressed_bytes: DECOMPRESSED_MAX };
    // A client gets a batch that cannot be decoded here, and reports it.
    decode_verified_batch(batch(), limits)
        .map_or(true, |decoded| decoded.iter().any(|record| record.map_or(true, |r| r.offset >= from)))
}
