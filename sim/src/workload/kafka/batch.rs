//! A producer's batch and the possible results of sending it. Pure.

use super::cluster::is_retriable;
use super::encode::{RecordContent, WrongField, encode};
use crate::history::Attempt;
use bytes::Bytes;
use kafka_protocol::error::ResponseError::{
    DuplicateSequenceNumber, InvalidProducerEpoch, NotEnoughReplicas, OutOfOrderSequenceNumber,
    UnknownProducerId,
};
use strandline_record::Compression;
use tokio::time::Instant;

/// Producer id and epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerIdentity {
    pub id: i64,
    pub epoch: i16,
}

/// One record.
#[derive(Clone, Debug)]
pub struct Entry {
    pub attempt: Attempt,
    pub timestamp_ms: i64,
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    pub deadline: Instant,
}

#[derive(Debug)]
pub struct Batch {
    pub entries: Vec<Entry>,
    /// For idempotent producers: the identity, and the sequence number of the first record.
    pub stamp: Option<(ProducerIdentity, i32)>,
    /// An earlier attempt to send the batch may have appended it.
    pub may_be_appended: bool,
}

impl Batch {
    pub fn new(entries: Vec<Entry>, stamp: Option<(ProducerIdentity, i32)>) -> Batch {
        Batch { entries, stamp, may_be_appended: false }
    }

    pub fn bytes(&self, compression: Compression) -> Bytes {
        self.bytes_with(compression, None)
    }

    /// The encoded batch, optionally with one wrong field.
    pub fn bytes_with(&self, compression: Compression, wrong_field: Option<WrongField>) -> Bytes {
        let records = self.entries.iter().map(|entry| RecordContent {
            timestamp_ms: entry.timestamp_ms,
            key: &entry.key,
            value: &entry.value,
        });
        let records: Vec<RecordContent<'_>> = records.collect();
        encode(&records, self.stamp, compression, wrong_field)
    }

    /// Whether the delivery timeout of its first record has passed.
    pub fn is_due(&self, now: Instant) -> bool {
        self.entries.first().is_some_and(|first| first.deadline <= now)
    }
}

/// Result of one attempt to send a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendResult {
    /// Appended, at this base offset if the broker still knows it.
    Appended(Option<i64>),
    /// Not appended by this attempt; may be retried.
    NotAppended,
    /// Appended or not, or still to be appended; may be retried.
    MaybeAppended,
    /// Not appended, because the broker lacks an earlier batch.
    OutOfOrder,
    /// Refused for good, with this error code.
    Rejected(i16),
}

impl SendResult {
    pub fn of(code: i16, base_offset: i64) -> SendResult {
        let is = |error: kafka_protocol::error::ResponseError| error.code() == code;
        if code == 0 {
            SendResult::Appended(Some(base_offset))
        } else if is(DuplicateSequenceNumber) {
            SendResult::Appended(None)
        } else if is(OutOfOrderSequenceNumber) || is(UnknownProducerId) || is(InvalidProducerEpoch) {
            SendResult::OutOfOrder
        } else if is(NotEnoughReplicas) {
            // This code means that too few replicas were in sync before the append. Afterwards the broker
            // uses another one.
            SendResult::NotAppended
        } else if is_retriable(code) {
            SendResult::MaybeAppended
        } else {
            SendResult::Rejected(code)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_certain_outcomes_are_reported_as_such() {
        assert_eq!(SendResult::of(0, 7), SendResult::Appended(Some(7)));
        assert_eq!(
            SendResult::of(46, -1),
            SendResult::Appended(None),
            "the batch was appended at an offset that is no longer known"
        );
        assert_eq!([45, 59, 47].map(|code| SendResult::of(code, -1)), [SendResult::OutOfOrder; 3]);
        assert_eq!(SendResult::of(19, -1), SendResult::NotAppended);
        // A leader that was replaced while it waited for replicas, or that was too slow, has appended the
        // batch.
        assert_eq!([6, 7, 20, 56, 3].map(|code| SendResult::of(code, -1)), [SendResult::MaybeAppended; 5]);
        assert_eq!(SendResult::of(10, -1), SendResult::Rejected(10));
    }

    #[test]
    fn a_retried_batch_has_the_same_bytes() {
        let entry = |attempt| Entry {
            attempt: Attempt(attempt),
            timestamp_ms: 5,
            key: b"k".to_vec(),
            value: b"v".to_vec(),
            deadline: Instant::now(),
        };
        let batch = Batch::new(vec![entry(1), entry(2)], Some((ProducerIdentity { id: 3, epoch: 1 }, 9)));
        assert_eq!(batch.bytes(Compression::Lz4), batch.bytes(Compression::Lz4));
        let header = strandline_record::BatchHeader::parse(&batch.bytes(Compression::None)).unwrap();
        let stamp = header.producer().unwrap();
        assert_eq!((stamp.id.0, stamp.epoch.0, stamp.base_sequence, header.count()), (3, 1, 9, 2));
    }
}
