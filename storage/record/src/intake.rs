//! The rules of a topic for new batches: `compression.type` and the limits of timestamps and sizes. A leader applies
//! them to batches that [`crate::check_records`] has accepted. Copies of a log are never subject to them.

use crate::batch::{CODEC_MASK, at};
use crate::check::check_batch;
use crate::{
    BatchHeader, Compression, HEADER_BYTES, INVALID_RECORDS_MAX, InvalidRecord, LENGTH_PREFIX_BYTES,
    NO_TIMESTAMP, RecordRules, RecordsError, TimestampType, crc32c,
};
use bytes::{Bytes, BytesMut};

/// Largest size of records that get another codec. Readers accept any ratio of compression up to this size.
const RECODED_BYTES_MAX: usize = 16 << 20;
/// Largest size of records for levels above [`MODEST_LEVEL`], with which zstd needs many times their size in memory.
const ANY_LEVEL_BYTES_MAX: usize = 2 << 20;
const MODEST_LEVEL: i32 = 9;

/// A topic's rules for new batches. By default they are stored as they were sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IntakeRules {
    /// The codec of stored batches (`compression.type`).
    pub codec: Option<Compression>,
    /// The level of that codec, unless it has its default.
    pub level: Option<i32>,
    /// `message.timestamp.before.max.ms`.
    pub before_max_ms: Option<i64>,
    /// `message.timestamp.after.max.ms`.
    pub after_max_ms: Option<i64>,
    /// `max.decompressed.message.bytes`.
    pub record_bytes_max: Option<usize>,
}

impl IntakeRules {
    /// Whether a batch with this header needs another codec.
    pub fn recodes(&self, header: &BatchHeader) -> bool {
        self.codec.is_some_and(|codec| codec != header.compression())
    }

    /// Returns one whole batch with the topic's codec. The bytes of its records do not change. Returns `None` if the
    /// batch stays as it is: it has that codec, its records exceed 16 MiB, or it would exceed `max_bytes`.
    pub fn recode(&self, batch: &Bytes, max_bytes: usize) -> Option<Bytes> {
        let header = BatchHeader::parse(batch).ok().filter(|header| self.recodes(header))?;
        let codec = self.codec.filter(|codec| codec.is_available())?;
        let records =
            header.compression().decompress(&batch.slice(HEADER_BYTES..), RECODED_BYTES_MAX).ok()?;
        let highest = if records.len() > ANY_LEVEL_BYTES_MAX { MODEST_LEVEL } else { i32::MAX };
        let mut out = BytesMut::from(&batch[..HEADER_BYTES]);
        codec.compress(self.level.map(|level| level.min(highest)), &records, &mut out);
        if out.len() > max_bytes {
            return None;
        }
        let length = i32::try_from(out.len() - LENGTH_PREFIX_BYTES).ok()?;
        let attributes = (header.attributes() & !CODEC_MASK) | i16::from(codec.id());
        out[at::LENGTH..at::LEADER_EPOCH].copy_from_slice(&length.to_be_bytes());
        out[at::ATTRIBUTES..at::LAST_OFFSET_DELTA].copy_from_slice(&attributes.to_be_bytes());
        let crc = crc32c(&out[at::ATTRIBUTES..]);
        out[at::CRC..at::ATTRIBUTES].copy_from_slice(&crc.to_be_bytes());
        Some(out.freeze())
    }

    /// Returns the records of one whole batch whose timestamps are too far from `wall_ms`: in order, at most
    /// [`INVALID_RECORDS_MAX`]. As in Kafka, a record without a timestamp passes.
    pub fn mistimed(&self, batch: &Bytes, wall_ms: i64) -> Result<Vec<InvalidRecord>, RecordsError> {
        let mut refused = Vec::new();
        if self.before_max_ms.is_none() && self.after_max_ms.is_none() {
            return Ok(refused);
        }
        let header = BatchHeader::parse(batch).map_err(RecordsError::Unreadable)?;
        // The first check of the batch has bounded its size.
        let rules = RecordRules { max_decompressed_bytes: i32::MAX as usize, keys_required: false };
        check_batch::<false>(batch, rules, |index, delta, _| {
            let timestamp_ms = match header.timestamp_type() {
                TimestampType::CreateTime => header.base_timestamp().wrapping_add(delta),
                TimestampType::LogAppendTime => header.max_timestamp(),
            };
            let (side, limit) = match timestamp_ms < wall_ms {
                true => ("before", self.before_max_ms),
                false => ("after", self.after_max_ms),
            };
            let distance_ms = timestamp_ms.abs_diff(wall_ms);
            if let Some(max_ms) = limit.filter(|max_ms| distance_ms > max_ms.unsigned_abs())
                && timestamp_ms != NO_TIMESTAMP
                && refused.len() < INVALID_RECORDS_MAX
            {
                let reason = format!(
                    "has the timestamp {timestamp_ms}, {distance_ms} ms {side} the broker's time, but the topic \
                     allows {max_ms} ms; check the producer's clock, or raise message.timestamp.{side}.max.ms"
                );
                refused.push(InvalidRecord { index, reason: reason.into() });
            }
        })?;
        Ok(refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BatchBuilder;

    fn batch(codec: Compression, timestamps: &[i64]) -> Bytes {
        let mut builder = BatchBuilder::new(codec);
        for timestamp_ms in timestamps {
            builder.append(*timestamp_ms, Some(b"key"), Some(&[7; 500]), &[]);
        }
        builder.build()
    }

    #[test]
    fn a_recoded_batch_equals_one_that_was_built_with_the_codec() {
        for (from, to) in Compression::ALL.into_iter().flat_map(|from| Compression::ALL.map(|to| (from, to)))
        {
            let rules = IntakeRules { codec: Some(to), ..IntakeRules::default() };
            let sent = batch(from, &[5, 9, 7]);
            let wanted = batch(to, &[5, 9, 7]);
            assert_eq!(rules.recode(&sent, wanted.len() - 1), None, "{from} to {to}");
            assert_eq!(rules.recode(&sent, wanted.len()), (from != to).then_some(wanted), "{from} to {to}");
        }
    }

    #[test]
    fn each_record_outside_the_limits_is_named() {
        let rules = IntakeRules { before_max_ms: Some(10), after_max_ms: Some(0), ..IntakeRules::default() };
        for codec in Compression::ALL {
            let sent = batch(codec, &[90, 89, 100, 101, NO_TIMESTAMP, i64::MIN, i64::MAX]);
            let refused = rules.mistimed(&sent, 100).unwrap();
            assert_eq!(refused.iter().map(|record| record.index).collect::<Vec<_>>(), [1, 3, 5, 6]);
        }
    }
}
