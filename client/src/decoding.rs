//! Limits for the memory of decoded batches. A compressed batch of 100 kB may hold 100 MB of records.

use crate::client::Client;
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::types::{DECODE_LIMITS, TopicPartition};
use bytes::Bytes;
use std::sync::Arc;
use strandline_record::{
    BatchError, BatchLimits, Compression, DecodeLimits, DecodedBatch, decode_batch, validate_batch,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Memory that a header of two bytes takes when it is decoded and shown.
const HEADER_BYTES: usize = 256;

/// The limits of a program that reads for others, such as a gateway.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct ReadLimits {
    /// Most bytes that one batch may grow to. A larger one is [`ErrorKind::RecordTooLarge`].
    pub batch_bytes: usize,
    /// A read ends with the batch that brings it to so many decompressed bytes.
    pub read_bytes: usize,
    /// A consumer needs a permit to keep a batch of more than `read_bytes` between its polls.
    pub large_batches: Arc<Semaphore>,
}

impl Client {
    /// Returns a copy whose reads, consumers and queues have these limits.
    #[doc(hidden)]
    #[must_use]
    pub fn with_read_limits(&self, limits: ReadLimits) -> Client {
        Client { decoding: Decoding(Some(limits)), ..self.clone() }
    }
}

/// Decodes the batches of one client.
#[derive(Clone, Debug, Default)]
pub(crate) struct Decoding(Option<ReadLimits>);

impl Decoding {
    pub(crate) fn decode(&self, batch: Bytes) -> std::result::Result<DecodedBatch, BatchError> {
        let Some(limits) = &self.0 else { return decode_batch(batch, DECODE_LIMITS) };
        let limit = limits.batch_bytes.max(batch.len());
        let decoded = decode_batch(batch, DecodeLimits { max_decompressed_bytes: limit })?;
        let most = limit / HEADER_BYTES;
        if decoded.records_bytes() / 2 > most && decoded.scan().any(|record| record.header_count() > most) {
            return Err(BatchError::DecompressedTooLarge { limit });
        }
        Ok(decoded)
    }

    /// Bytes that one read may build beyond those that it has fetched.
    pub(crate) fn room(&self) -> usize {
        self.0.as_ref().map_or(usize::MAX, |limits| limits.read_bytes)
    }

    /// Whether large batches are decoded. If not, the caller repeats a refused read with higher limits.
    pub(crate) fn takes_large_batches(&self) -> bool {
        self.0.as_ref().is_none_or(|limits| limits.batch_bytes > limits.read_bytes)
    }

    /// Lets a consumer keep a batch.
    pub(crate) fn keep(&self, batch: &DecodedBatch) -> Result<Option<OwnedSemaphorePermit>> {
        let limits = self.0.as_ref().filter(|limits| decompressed_bytes(batch) > limits.read_bytes);
        limits.map(|limits| limits.large_batches.clone().try_acquire_owned()).transpose().map_err(|_| {
            let message = "other consumers hold the memory for large batches; poll again";
            Error::new(ErrorKind::Broker(ErrorCode::Throttled), message)
        })
    }

    /// Returns the error for a batch that is intact, so that the application must not be advised to skip it.
    pub(crate) fn refusal(&self, tp: &TopicPartition, offset: i64, error: &BatchError) -> Option<Error> {
        let kind = match error {
            BatchError::CodecUnavailable { .. } => ErrorKind::Invalid,
            BatchError::DecompressedTooLarge { .. } if self.0.is_some() => ErrorKind::RecordTooLarge,
            // The limit also bounds the window of zstd.
            BatchError::Decompression { reason, .. }
                if self.0.is_some() && reason.contains("too much memory") =>
            {
                ErrorKind::RecordTooLarge
            }
            _ => return None,
        };
        Some(Error::new(kind, format!("cannot read {tp} at offset {offset}: {error}")))
    }
}

/// Verifies the checksum of a batch whose header says that it is skipped.
pub(crate) fn verify(batch: &[u8]) -> std::result::Result<(), BatchError> {
    validate_batch(batch, BatchLimits::log(usize::MAX)).map(drop)
}

/// Memory of a batch besides the fetched bytes.
pub(crate) fn decompressed_bytes(batch: &DecodedBatch) -> usize {
    if batch.header().compression() == Compression::None { 0 } else { batch.records_bytes() }
}
