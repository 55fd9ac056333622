//! Limits for the memory of decoded batches. A compressed batch of 100 kB may hold 100 MB of records.
//!
//! With limits, a large batch is decoded one part at a time. A record that exceeds a part takes shared memory, which
//! returns when the last slice of the record is dropped.

use crate::client::Client;
use crate::error::{Error, ErrorCode, ErrorKind, Reason};
use crate::types::{DECODE_LIMITS, TopicPartition};
use bytes::Bytes;
use std::sync::Arc;
use strandline_record::{
    BatchError, BatchLimits, Compression, DecodeLimits, DecodedBatch, Offset, decode_batch, decode_part,
    validate_batch,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Memory that a header takes when it is decoded and shown, and that each byte of its name adds.
const HEADER_BYTES: usize = 256;
const NAME_FACTOR: usize = 16;
/// The shared memory is counted in units of this many bytes.
const UNIT: usize = 1 << 10;
/// Shared memory for each large batch that is decompressed at the same time. A window of zstd can take half of it.
const DECODER_BYTES: usize = 256 << 20;

/// The limits of a program that reads for others, such as a gateway. Clones share them.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct ReadLimits {
    /// Size of a part. A read ends with the batch that brings it to so many decompressed bytes.
    part_bytes: usize,
    memory_bytes: usize,
    memory: Arc<Semaphore>,
    decoders: Arc<Semaphore>,
    /// How many times a large record counts.
    copies: usize,
    run_long: fn(&mut dyn FnMut()),
}

impl ReadLimits {
    /// Large records share `memory_bytes`. `run_long` calls its argument, which may compute for a second.
    pub fn new(memory_bytes: usize, run_long: fn(&mut dyn FnMut())) -> Self {
        ReadLimits {
            part_bytes: (memory_bytes / 128).clamp(512 << 10, 16 << 20),
            memory_bytes,
            memory: Arc::new(Semaphore::new(memory_bytes.div_ceil(UNIT))),
            decoders: Arc::new(Semaphore::new((memory_bytes / DECODER_BYTES).clamp(1, 4))),
            copies: 1,
            run_long,
        }
    }

    /// Returns the limits for a reader that copies each record once.
    #[must_use]
    pub fn with_copy(self) -> Self {
        ReadLimits { copies: 2, ..self }
    }

    fn decode(&self, batch: Bytes, from: Offset, is_first: bool) -> Result<DecodedBatch, DecodeError> {
        let small = DecodeLimits { max_decompressed_bytes: self.part_bytes.max(batch.len()) };
        let (decoded, held) = match decode_batch(batch.clone(), small) {
            Ok(decoded) if self.header_bytes(&decoded).is_none() => return Ok(decoded),
            // The limit also bounds the window of zstd, which reports that as damage.
            Ok(_) | Err(BatchError::DecompressedTooLarge { .. } | BatchError::Decompression { .. }) => {
                let _turn = self.decoders.try_acquire().ok().filter(|_| is_first).ok_or(DecodeError::Busy)?;
                let mut part = Err(DecodeError::Busy);
                (self.run_long)(&mut || part = self.part(&batch, from, self.part_bytes));
                part?
            }
            Err(error) => return Err(DecodeError::Batch(error)),
        };
        let held_bytes = held.as_ref().map_or(0, |held| held.num_permits() * UNIT);
        let for_headers =
            self.header_bytes(&decoded).map(|bytes| self.take(bytes, held_bytes)).transpose()?;
        Ok(if held.is_some() || for_headers.is_some() {
            decoded.guarded_by((held, for_headers))
        } else {
            decoded
        })
    }

    fn part(
        &self,
        batch: &[u8],
        from: Offset,
        size: usize,
    ) -> Result<(DecodedBatch, Option<OwnedSemaphorePermit>), DecodeError> {
        let mut held = Ok(None);
        let part = decode_part(batch, from, size, DECODE_LIMITS, &mut |bytes| {
            held = self.take(bytes * self.copies, 0).map(Some);
            held.is_ok()
        });
        let held = held?;
        let part = part.map_err(DecodeError::Batch)?;
        // A record with many headers must be alone in its part, or an idle consumer would keep its memory.
        if part.header().count() > 1 && self.header_bytes(&part).is_some() {
            return self.part(batch, from, size / HEADER_BYTES);
        }
        Ok((part, held))
    }

    /// The most memory for the headers of one record, if that exceeds a part.
    fn header_bytes(&self, batch: &DecodedBatch) -> Option<usize> {
        if batch.records_bytes() / 2 * HEADER_BYTES <= self.part_bytes {
            return None;
        }
        let sizes = batch.scan().map(|record| match record.header_count().saturating_mul(HEADER_BYTES) {
            bytes if bytes == 0 || bytes > self.memory_bytes => bytes,
            bytes => bytes + record.header_name_bytes() * NAME_FACTOR,
        });
        sizes.max().filter(|bytes| *bytes > self.part_bytes)
    }

    /// Takes shared memory for a record that already has `held` bytes of it.
    fn take(&self, bytes: usize, held: usize) -> Result<OwnedSemaphorePermit, DecodeError> {
        let needed = bytes.saturating_add(held);
        let limit = self.memory_bytes;
        let units = u32::try_from(bytes.div_ceil(UNIT)).ok().filter(|_| needed <= limit);
        let units = units.ok_or(DecodeError::TooLarge { needed, limit })?;
        self.memory.clone().try_acquire_many_owned(units).map_err(|_| DecodeError::Busy)
    }
}

impl Client {
    /// Returns a copy whose reads, consumers and queues have these limits.
    #[doc(hidden)]
    #[must_use]
    pub fn with_read_limits(&self, limits: ReadLimits) -> Client {
        Client { decoding: Decoding(Some(limits)), ..self.clone() }
    }
}

/// The reason why a batch was not decoded.
pub(crate) enum DecodeError {
    Batch(BatchError),
    /// A later read can decode it.
    Busy,
    /// A record needs more than all of the shared memory.
    TooLarge {
        needed: usize,
        limit: usize,
    },
}

impl DecodeError {
    pub(crate) fn into_error(self, tp: &TopicPartition, offset: i64) -> Error {
        let error = match self {
            DecodeError::Batch(error) => return crate::read::damaged(tp, offset, &error),
            DecodeError::Busy => {
                let why = "other reads hold the memory for large batches";
                Error::new(ErrorKind::Broker(ErrorCode::Throttled), why).with_reason(Reason::ReadMemoryInUse)
            }
            DecodeError::TooLarge { needed, limit } => {
                let why = format!("a record needs {needed} bytes of memory, and the limit is {limit}");
                Error::new(ErrorKind::RecordTooLarge, why)
            }
        };
        error.context(format!("cannot read {tp} at offset {offset}"))
    }
}

/// Decodes the batches of one client.
#[derive(Clone, Debug, Default)]
pub(crate) struct Decoding(Option<ReadLimits>);

impl Decoding {
    /// Returns the batch, or its part that begins at `from`; the header tells where that ends. A large batch is decoded
    /// only for the first record of a read.
    pub(crate) fn decode(
        &self,
        batch: Bytes,
        from: i64,
        is_first: bool,
    ) -> Result<DecodedBatch, DecodeError> {
        match &self.0 {
            Some(limits) => limits.decode(batch, Offset(from), is_first),
            None => decode_batch(batch, DECODE_LIMITS).map_err(DecodeError::Batch),
        }
    }

    /// Bytes that one read may build beyond those that it has fetched.
    pub(crate) fn room(&self) -> usize {
        self.0.as_ref().map_or(usize::MAX, |limits| limits.part_bytes)
    }
}

/// Verifies the checksum of a batch whose header says that it is skipped.
pub(crate) fn verify(batch: &[u8]) -> Result<(), BatchError> {
    validate_batch(batch, BatchLimits::log(usize::MAX)).map(drop)
}

/// Memory of a batch besides the fetched bytes.
pub(crate) fn decompressed_bytes(batch: &DecodedBatch) -> usize {
    if batch.header().compression() == Compression::None { 0 } else { batch.records_bytes() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::{BatchBuilder, RecordHeader};

    #[test]
    fn only_the_record_with_many_headers_holds_shared_memory() {
        let mut builder = BatchBuilder::new(Compression::None);
        for headers in [0, 0, 10_000, 0] {
            builder.append(0, None, None, &vec![RecordHeader::new("h", None); headers]);
        }
        let batch = builder.build();
        let limits = ReadLimits::new(8 << 20, |work| work());
        let free = limits.memory.available_permits();
        let parts = [0, 2, 3].map(|from| {
            let part = limits.decode(batch.clone(), Offset(from), true).ok().unwrap();
            (part.header().next_offset().get(), limits.memory.available_permits() < free)
        });
        assert_eq!(parts, [(2, false), (3, true), (4, false)]);
    }
}
