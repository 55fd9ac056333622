//! Turns the bytes of a fetch response into committed batches, by the rules of a consumer with `read_committed`
//! (KIP-98).

use super::committed::{CommittedBatches, Writer, records_of};
use super::legacy::{self, Rewriter};
use super::{COPIED_BATCH_BYTES_MAX, COPIED_RECORDS_BYTES_MAX, LIMITS};
use crate::batch::at;
use crate::{
    AbortedTransaction, BatchBuilder, BatchError, BatchHeader, BatchLimits, DecodeLimits,
    LENGTH_PREFIX_BYTES, MARKER_BYTES_MAX, Offset, ProducerId, RecordsError, check_stored_records,
    decode_verified_batch, validate_batch,
};
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BTreeMap;

const UNBOUNDED: Offset = Offset(i64::MAX);

/// The response for one partition to a fetch with `read_committed`.
#[derive(Clone, Copy, Debug)]
pub struct FetchedBatches<'a> {
    /// Batches of format 2 and messages of formats 0 and 1. The first may begin before `from`, the last may be cut off.
    pub bytes: &'a Bytes,
    /// The offset that was asked for.
    pub from: Offset,
    /// Batches that end beyond this offset are left for a later fetch: the response's last stable offset, if it has one.
    pub upto: Option<Offset>,
    /// Producer and first offset of the aborted transactions that the response lists, in any order.
    pub aborted: &'a [(ProducerId, Offset)],
    /// An unreadable batch that holds one of these offsets becomes a filler. A readable one is always copied.
    pub skips: &'a [Offset],
}

/// Result of [`FetchedBatches::committed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conversion {
    /// The records from the wanted offset on. They end with the last whole batch of the response, so a response without one
    /// covers nothing, whatever its last stable offset says: a broker may send nothing because of a limit.
    pub batches: CommittedBatches,
    /// The batch before which the conversion stopped. `batches` is valid in that case too.
    pub unreadable: Option<UnreadableBatch>,
}

/// A batch that is damaged or too large.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the batch at offset {offset} cannot be read: {error}")]
pub struct UnreadableBatch {
    /// The offset that [`FetchedBatches::skips`] needs to pass the batch.
    pub offset: Offset,
    /// The fault of the batch.
    pub error: BatchError,
}

impl FetchedBatches<'_> {
    /// Checks all batches and their records, and returns the committed ones. Never panics, whatever the bytes are.
    pub fn committed(&self) -> Conversion {
        let aborted = self.aborted.iter().map(|&(producer, first_offset)| AbortedTransaction {
            producer,
            first_offset,
            marker_offset: UNBOUNDED,
        });
        let upto = self.upto.filter(|upto| *upto >= Offset::ZERO).unwrap_or(UNBOUNDED);
        Converter::new(self.from, upto, aborted.collect(), self.bytes.len()).run(self.bytes, self.skips)
    }
}

/// Like [`FetchedBatches::committed`], for batches of this node's own log and the aborted transactions that the log lists
/// for them. Records of an open transaction count as committed.
pub fn committed_in_log(bytes: &Bytes, from: Offset, aborted: &[AbortedTransaction]) -> Conversion {
    Converter::new(from, UNBOUNDED, aborted.to_vec(), bytes.len()).run(bytes, &[])
}

/// The part of a log that all formats frame alike: an offset, a length, and the format at the same place.
pub(crate) struct Entry {
    /// The first offset of a batch; the last one of a compressed message.
    pub offset: Offset,
    /// With offset and length. An error if the length is impossible; nothing follows then.
    pub bytes: Result<Bytes, BatchError>,
}

impl Entry {
    /// Takes the next entry off `rest`. `None` if it is cut off.
    pub fn take(rest: &mut Bytes) -> Option<Entry> {
        let offset = Offset(i64::from_be_bytes(*rest.first_chunk()?));
        let length = i32::from_be_bytes(*rest.get(at::LENGTH..)?.first_chunk()?);
        if length < legacy::MESSAGE_BYTES_MIN {
            rest.clear();
            return Some(Entry { offset, bytes: Err(BatchError::InvalidLength { length }) });
        }
        let size = LENGTH_PREFIX_BYTES + length as usize;
        (size <= rest.len()).then(|| Entry { offset, bytes: Ok(rest.split_to(size)) })
    }
}

struct Converter {
    out: Writer,
    legacy: Rewriter,
    aborted: AbortedProducers,
    upto: Offset,
}

impl Converter {
    fn new(from: Offset, upto: Offset, mut aborted: Vec<AbortedTransaction>, capacity: usize) -> Self {
        aborted.sort_unstable_by_key(|transaction| Reverse(transaction.first_offset));
        let aborted = AbortedProducers { ahead: aborted, inside: BTreeMap::new() };
        Converter { out: Writer::new(from, capacity), legacy: Rewriter::default(), aborted, upto }
    }

    fn run(mut self, bytes: &Bytes, skips: &[Offset]) -> Conversion {
        let unreadable = self.convert(bytes.clone(), skips).err();
        self.legacy.flush(&mut self.out);
        Conversion { batches: self.out.finish(), unreadable }
    }

    fn convert(&mut self, mut rest: Bytes, skips: &[Offset]) -> Result<(), UnreadableBatch> {
        // Offset and end of a skipped entry, if it is the last one so far. Otherwise the entry after it tells its end.
        let mut skipped: Option<(Offset, Offset)> = None;
        while let Some(Entry { offset, bytes }) = Entry::take(&mut rest) {
            if offset >= self.upto {
                break;
            }
            // The skipped batch may have been an abort marker, so the producer's later records may be committed. The list
            // of the next response tells.
            if let Some((_, end)) = skipped.as_mut().filter(|_| self.aborted.is_any_open_at(offset)) {
                if is_intact(&bytes) {
                    *end = offset.max(*end);
                }
                break;
            }
            let converted = bytes.clone().and_then(|bytes| self.entry(offset, &bytes));
            let error = match converted {
                Ok(true) => {
                    skipped = None;
                    continue;
                }
                Ok(false) => break,
                Err(error) => error,
            };
            let header = bytes.as_ref().ok().and_then(|bytes| BatchHeader::parse(bytes).ok());
            let last = header.map_or(offset, |header| header.last_offset());
            if !skips.iter().any(|skip| (offset..=last).contains(skip)) {
                return Err(UnreadableBatch { offset, error });
            }
            self.legacy.flush(&mut self.out);
            // Without a valid checksum the last offset may be wrong. The copy then advances by one offset a fetch, until
            // the broker sends the next batch.
            let last = if is_intact(&bytes) { last } else { offset.max(self.out.end()) };
            skipped = Some((offset, Offset(last.get().saturating_add(1)).min(self.upto)));
        }
        let Some((offset, end)) = skipped else { return Ok(()) };
        self.out.pass(end).map_err(|error| UnreadableBatch { offset, error })
    }

    /// Returns `false` if the entry is left for a later fetch.
    fn entry(&mut self, offset: Offset, bytes: &Bytes) -> Result<bool, BatchError> {
        if bytes[at::MAGIC] < 2 {
            return self.legacy.add(offset, bytes, &mut self.out).map(|()| true);
        }
        self.legacy.flush(&mut self.out);
        let header = validate_batch(bytes, BatchLimits::log(COPIED_BATCH_BYTES_MAX))?;
        if header.next_offset() > self.upto {
            return Ok(false);
        }
        let is_aborted = self.aborted.contains(&header, bytes);
        let from = self.out.end();
        if is_aborted || header.is_control() || header.count() == 0 || header.next_offset() <= from {
            return self.out.pass(header.next_offset()).map(|()| true);
        }
        let summary = check_stored_records(bytes, COPIED_RECORDS_BYTES_MAX).map_err(batch_error)?;
        if header.base_offset() >= from {
            return self.out.push(&header, bytes, summary.max_timestamp).map(|()| true);
        }
        let mut builder = BatchBuilder::rewrite_from(&header, from);
        records_of(bytes.clone())
            .filter(|record| record.offset >= from)
            .for_each(|it| builder.append_record(&it));
        if builder.is_empty() {
            return self.out.pass(header.next_offset()).map(|()| true);
        }
        let rest = builder.build();
        // Compressed anew, the records may exceed a limit that they did not exceed before.
        let header = validate_batch(&rest, BatchLimits::log(COPIED_BATCH_BYTES_MAX))?;
        decode_verified_batch(rest.clone(), LIMITS)?;
        self.out.push(&header, &rest, header.max_timestamp()).map(|()| true)
    }
}

/// Whether an entry is a batch of format 2 with a valid checksum, of any size.
fn is_intact(entry: &Result<Bytes, BatchError>) -> bool {
    entry.as_ref().is_ok_and(|bytes| validate_batch(bytes, BatchLimits::log(usize::MAX)).is_ok())
}

fn batch_error(error: RecordsError) -> BatchError {
    match error {
        RecordsError::Unreadable(error) => error,
        RecordsError::Invalid(records) => BatchError::InvalidRecord {
            index: records.first().map_or(0, |record| record.index),
            reason: "it does not agree with its length or with the batch's header",
        },
    }
}

/// Follows which producers are inside an aborted transaction, batch by batch.
struct AbortedProducers {
    /// The transactions that have not begun yet, the next one last.
    ahead: Vec<AbortedTransaction>,
    /// With the offset of the marker, if that is known.
    inside: BTreeMap<ProducerId, Offset>,
}

impl AbortedProducers {
    /// Whether a listed transaction begins below `offset`, and its marker has not been seen.
    fn is_any_open_at(&self, offset: Offset) -> bool {
        !self.inside.is_empty() || self.ahead.last().is_some_and(|next| next.first_offset < offset)
    }

    /// Whether the next batch belongs to an aborted transaction.
    fn contains(&mut self, header: &BatchHeader, batch: &Bytes) -> bool {
        while let Some(begun) = self.ahead.pop_if(|next| next.first_offset <= header.last_offset()) {
            self.inside.insert(begun.producer, begun.marker_offset);
        }
        let is_inside = |id: &ProducerId| self.inside.get(id).is_some_and(|end| header.base_offset() <= *end);
        let Some(producer) = header.producer().map(|stamp| stamp.id).filter(is_inside) else { return false };
        if header.is_control() && is_abort_marker(batch) {
            self.inside.remove(&producer);
        }
        header.is_transactional()
    }
}

/// Reads only the key of a control record, as consumers do. Brokers differ in the value, and have other types of them.
fn is_abort_marker(batch: &Bytes) -> bool {
    let limits = DecodeLimits { max_decompressed_bytes: MARKER_BYTES_MAX };
    let record =
        decode_verified_batch(batch.clone(), limits).ok().and_then(|decoded| decoded.iter().next()?.ok());
    record.and_then(|record| record.key).is_some_and(|key| key.get(2..4) == Some(&[0, 0]))
}
