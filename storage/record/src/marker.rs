//! Transaction markers (KIP-98), and the other terms that logs, nodes and readers of transactions share.
//!
//! A marker is a transactional control batch with one record, big-endian:
//!
//! ```text
//!   key    i16 version 0, i16 type: 0 abort, 1 commit
//!   value  i16 version 0, u32 transaction number
//! ```
//!
//! Kafka stores its coordinator's epoch where the number is; no client reads that field.

use crate::{
    BatchBuilder, BatchHeader, Compression, DecodeLimits, NO_SEQUENCE, Offset, ProducerEpoch, ProducerId,
    ProducerStamp, decode_batch,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Largest control batch that is read as a marker. Those that [`Marker::to_batch`] builds have 78 bytes.
pub const MARKER_BYTES_MAX: usize = 256;

const ABORT: i16 = 0;
const COMMIT: i16 = 1;

/// The way a transaction ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TransactionOutcome {
    /// Its records are valid.
    Committed,
    /// Readers of committed records skip its records.
    Aborted,
}

/// Number of a transaction among those of its producer id. Numbers wrap, so they have no total order: compare them
/// with [`TransactionNumber::is_after`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TransactionNumber(pub u32);

impl TransactionNumber {
    /// The number of the following transaction; 0 follows `u32::MAX`.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.wrapping_add(1))
    }

    /// Whether this number is later than `other`, by less than 2³¹ (RFC 1982).
    pub const fn is_after(self, other: Self) -> bool {
        self.0.wrapping_sub(other.0).cast_signed() > 0
    }
}

impl fmt::Display for TransactionNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The records that a reader sees (`isolation.level`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Isolation {
    /// All records below the high watermark, including those of open and aborted transactions.
    Uncommitted,
    /// The records below the last stable offset, without those of aborted transactions.
    Committed,
}

/// An aborted transaction in one log. The transactional batches of `producer` from `first_offset` up to
/// `marker_offset` belong to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortedTransaction {
    /// The producer that wrote it.
    pub producer: ProducerId,
    /// Offset of its first record; may be below the log start.
    pub first_offset: Offset,
    /// Offset of the marker that aborted it.
    pub marker_offset: Offset,
}

/// The end of one transaction in one log. It takes one offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The producer whose transaction ends.
    pub producer: ProducerId,
    /// The producer's epoch from here on. An epoch above that of the transaction's batches fences them.
    pub epoch: ProducerEpoch,
    /// The way the transaction ended.
    pub outcome: TransactionOutcome,
    /// The transaction that ends.
    pub number: TransactionNumber,
}

impl Marker {
    /// Builds the control batch, at offset 0. `timestamp_ms` is ms since the Unix epoch.
    pub fn to_batch(&self, timestamp_ms: i64) -> Bytes {
        let kind = match self.outcome {
            TransactionOutcome::Committed => COMMIT,
            TransactionOutcome::Aborted => ABORT,
        };
        let mut key = [0; 4];
        let mut value = [0; 6];
        key[2..].copy_from_slice(&kind.to_be_bytes());
        value[2..].copy_from_slice(&self.number.0.to_be_bytes());
        let stamp = ProducerStamp { id: self.producer, epoch: self.epoch, base_sequence: NO_SEQUENCE };
        let mut builder = BatchBuilder::with_capacity(Compression::None, 32);
        builder.set_producer(Some(stamp)).set_transactional(true).set_control(true);
        builder.append(timestamp_ms, Some(&key), Some(&value), &[]);
        builder.build()
    }

    /// Reads the marker in the batch at the start of `bytes`. `None` if that is not a whole, intact marker.
    pub fn from_batch(bytes: &[u8]) -> Option<Marker> {
        let header = BatchHeader::parse(bytes).ok().filter(BatchHeader::is_control)?;
        let stamp = header.producer()?;
        let batch = bytes.get(..header.size_in_bytes()).filter(|batch| batch.len() <= MARKER_BYTES_MAX)?;
        let limits = DecodeLimits { max_decompressed_bytes: MARKER_BYTES_MAX };
        let record = decode_batch(Bytes::copy_from_slice(batch), limits).ok()?.iter().next()?.ok()?;
        // Later versions of key and value may only add fields.
        let outcome = match i16::from_be_bytes(*record.key?.get(2..)?.first_chunk()?) {
            COMMIT => TransactionOutcome::Committed,
            ABORT => TransactionOutcome::Aborted,
            _ => return None,
        };
        let number = TransactionNumber(u32::from_be_bytes(*record.value?.get(2..)?.first_chunk()?));
        Some(Marker { producer: stamp.id, epoch: stamp.epoch, outcome, number })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchLimits, HEADER_BYTES, validate_batch};

    fn marker(outcome: TransactionOutcome) -> Marker {
        let number = TransactionNumber(0x8102_0304);
        Marker { producer: ProducerId(7), epoch: ProducerEpoch(3), outcome, number }
    }

    #[test]
    fn a_marker_has_the_layout_of_kafka_and_is_read_back() {
        for (outcome, kind) in [(TransactionOutcome::Aborted, 0), (TransactionOutcome::Committed, 1)] {
            let batch = marker(outcome).to_batch(1_000);
            let record = [32, 0, 0, 0, 8, 0, 0, 0, kind, 12, 0, 0, 0x81, 2, 3, 4, 0];
            assert_eq!(batch[HEADER_BYTES..], record);
            let header = validate_batch(&batch, BatchLimits::log(MARKER_BYTES_MAX)).unwrap();
            assert!(header.is_control() && header.is_transactional() && header.last_sequence().is_none());
            assert_eq!(Marker::from_batch(&batch), Some(marker(outcome)));
            assert!(validate_batch(&batch, BatchLimits::producer(MARKER_BYTES_MAX)).is_err());
        }
    }

    #[test]
    fn a_cut_or_changed_batch_is_no_marker() {
        let batch = marker(TransactionOutcome::Aborted).to_batch(1_000);
        for at in 0..batch.len() {
            assert_eq!(Marker::from_batch(&batch[..at]), None);
        }
        for at in crate::batch::at::MAGIC..batch.len() {
            let mut changed = batch.to_vec();
            changed[at] ^= 1;
            assert_eq!(Marker::from_batch(&changed), None);
        }
    }

    #[test]
    fn numbers_are_compared_across_the_wrap() {
        let last = TransactionNumber(u32::MAX);
        assert_eq!(last.next(), TransactionNumber(0));
        assert!(last.next().is_after(last) && !last.is_after(last.next()) && !last.is_after(last));
    }
}
