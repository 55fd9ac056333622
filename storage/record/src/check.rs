//! Checks the records of a producer's batch against its header, as Kafka's `LogValidator` does, before a
//! leader appends it.
//!
//! The checksum only proves that the bytes are those that the client sent. A batch whose header promises
//! other records than it holds would be acknowledged and then be unreadable for every consumer.
//!
//! Keys and values are skipped, except for their schema ids where a topic checks those. Compressed records are
//! decompressed at once up to [`WHOLE_BYTES_MAX`], and as a stream beyond it, so that memory stays bounded
//! whatever the batch claims.

use crate::input::{InMemory, RecordInput, Stream};
use crate::schema_ids::{PartSchema, SchemaIdCheck, guid_of_header, id_of_payload};
use crate::{
    BatchError, BatchHeader, Compression, DecodeLimits, HEADER_BYTES, NO_TIMESTAMP, RecordPart,
    SchemaIdPolicy, TimestampType, decode_verified_batch,
};
use bytes::Bytes;
use std::borrow::Cow;
use std::cell::RefCell;
use std::fmt;

/// Largest decompressed size that is held in memory as a whole.
const WHOLE_BYTES_MAX: usize = 4 << 20;
/// Largest number of invalid records named in one response.
pub const INVALID_RECORDS_MAX: usize = 1000;

/// Requirements for the records of a batch beyond being well formed.
#[derive(Clone, Copy, Debug)]
pub struct RecordRules {
    /// Largest size of the records after decompression, in bytes.
    pub max_decompressed_bytes: usize,
    /// Every record needs a key (`cleanup.policy=compact`).
    pub keys_required: bool,
}

/// A summary of the records of a batch that passed the check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordSummary {
    /// Largest timestamp of the records, ms since the Unix epoch; [`NO_TIMESTAMP`] if no record has one.
    pub max_timestamp: i64,
    pub sizes: RecordSizes,
}

/// Sizes of a batch's records after decompression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordSizes {
    /// Bytes of all records.
    pub total: usize,
    /// The bytes of the largest record, and its index.
    pub largest: (usize, usize),
    /// The most headers of a record, and its index.
    pub most_headers: (usize, usize),
}

/// A record that makes its batch unacceptable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidRecord {
    /// Position in the batch, from 0.
    pub index: usize,
    /// Continues "record 3 …".
    pub reason: Cow<'static, str>,
}

/// The reason why a producer's records are refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordsError {
    /// The records could not be read at all, for example because their compression is damaged.
    Unreadable(BatchError),
    /// These records are not acceptable: at least one, in order, at most [`INVALID_RECORDS_MAX`].
    Invalid(Vec<InvalidRecord>),
}

impl InvalidRecord {
    /// One sentence about the invalid records of a batch.
    pub fn describe(records: &[InvalidRecord]) -> String {
        let Some(first) = records.first() else { return "the batch has an invalid record".to_owned() };
        let others = match records.len() - 1 {
            0 => String::new(),
            others if records.len() == INVALID_RECORDS_MAX => {
                format!("; at least {others} more records are invalid")
            }
            others => format!("; {others} more records are invalid"),
        };
        format!("record {} {}{others}", first.index, first.reason)
    }
}

impl fmt::Display for RecordsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecordsError::Unreadable(error) => error.fmt(f),
            RecordsError::Invalid(records) => f.write_str(&InvalidRecord::describe(records)),
        }
    }
}

impl std::error::Error for RecordsError {}

thread_local! {
    // For records that are decompressed to be checked: warm memory is several times as fast as new memory.
    static DECOMPRESSED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Reads through the records of `batch`, one whole batch that [`crate::validate_batch`] accepted from a
/// producer, and checks that there are exactly as many as the header says, with consecutive offsets and
/// lengths that fit.
pub fn check_records(batch: &Bytes, rules: RecordRules) -> Result<RecordSummary, RecordsError> {
    check_batch::<false>(batch, rules, |_, _, _| {})
}

/// Like [`check_records`], for a batch from a log. Compaction may have removed some of its records, and they need no
/// keys, because a topic may have been compacted only later. The sizes of a batch with gaps are not measured.
pub fn check_stored_records(
    batch: &Bytes,
    max_decompressed_bytes: usize,
) -> Result<RecordSummary, RecordsError> {
    let header = BatchHeader::parse(batch).map_err(RecordsError::Unreadable)?;
    if header.count() > header.last_offset_delta() {
        return check_records(batch, RecordRules { max_decompressed_bytes, keys_required: false });
    }
    decode_verified_batch(batch.clone(), DecodeLimits { max_decompressed_bytes })
        .and_then(|decoded| {
            decoded.iter().try_fold(NO_TIMESTAMP, |max, record| Ok(max.max(record?.timestamp_ms)))
        })
        .map(|max_timestamp| RecordSummary { max_timestamp, sizes: RecordSizes::default() })
        .map_err(RecordsError::Unreadable)
}

/// Like [`check_records`], and in the same pass lets `policy` validate the schema ids. Also returns the records
/// with a missing or refused id: in order, at most [`INVALID_RECORDS_MAX`]. They are no error here, because the
/// batch may be a retry of one that was accepted.
pub fn check_records_and_schema_ids(
    batch: &Bytes,
    rules: RecordRules,
    policy: &mut dyn SchemaIdPolicy,
) -> Result<(RecordSummary, Vec<InvalidRecord>), RecordsError> {
    let mut ids = SchemaIdCheck::new(policy);
    let summary = check_batch::<true>(batch, rules, |index, _, schemas| ids.record(index, schemas))?;
    Ok((summary, ids.refused))
}

/// `see` gets each record's index and timestamp delta, and with `IDS` its schema ids. That is a constant, so that other
/// topics do not pay for them.
pub(crate) fn check_batch<const IDS: bool>(
    batch: &Bytes,
    rules: RecordRules,
    see: impl FnMut(usize, i64, &[PartSchema; 2]),
) -> Result<RecordSummary, RecordsError> {
    let header = BatchHeader::parse(batch).map_err(RecordsError::Unreadable)?;
    let size = header.size_in_bytes();
    if batch.len() < size {
        let error = BatchError::Truncated { needed: size, available: batch.len() };
        return Err(RecordsError::Unreadable(error));
    }
    let payload = &batch[HEADER_BYTES..size];
    let codec = header.compression();
    let limit = rules.max_decompressed_bytes;
    if codec == Compression::None {
        if payload.len() > limit {
            return Err(RecordsError::Unreadable(BatchError::DecompressedTooLarge { limit }));
        }
        return check::<IDS>(&mut InMemory { rest: payload }, &header, rules, see);
    }
    DECOMPRESSED.with_borrow_mut(|records| {
        records.clear();
        match codec.decompress_into(payload, records, limit.min(WHOLE_BYTES_MAX)) {
            Ok(()) => check::<IDS>(&mut InMemory { rest: records }, &header, rules, see),
            Err(BatchError::DecompressedTooLarge { .. }) if limit > WHOLE_BYTES_MAX => {
                let (reader, limit) =
                    codec.decompress_stream(payload, limit).map_err(RecordsError::Unreadable)?;
                let mut stream = Stream { reader, codec, limit, taken: 0, error: None };
                let checked = check::<IDS>(&mut stream, &header, rules, see);
                stream.error.map_or(checked, |error| Err(RecordsError::Unreadable(error)))
            }
            Err(error) => Err(RecordsError::Unreadable(error)),
        }
    })
}

fn check<const IDS: bool>(
    records: &mut impl RecordInput,
    header: &BatchHeader,
    rules: RecordRules,
    mut see: impl FnMut(usize, i64, &[PartSchema; 2]),
) -> Result<RecordSummary, RecordsError> {
    let mut invalid = Vec::new();
    let mut max_timestamp = NO_TIMESTAMP;
    let mut malformed = None;
    let mut sizes = RecordSizes::default();
    for index in 0..header.count() {
        let mut schemas = [PartSchema::default(); 2];
        match check_record::<IDS>(records, index, &mut schemas) {
            Ok(record) => {
                see(index as usize, record.timestamp_delta, &schemas);
                sizes.total += record.bytes;
                if record.bytes > sizes.largest.0 {
                    sizes.largest = (record.bytes, index as usize);
                }
                if record.headers > sizes.most_headers.0 {
                    sizes.most_headers = (record.headers, index as usize);
                }
                max_timestamp =
                    max_timestamp.max(header.base_timestamp().wrapping_add(record.timestamp_delta));
                if rules.keys_required && !record.has_key && invalid.len() < INVALID_RECORDS_MAX {
                    let reason = "has no key, which a topic with cleanup.policy=compact needs".into();
                    invalid.push(InvalidRecord { index: index as usize, reason });
                }
            }
            Err(reason) => {
                malformed = Some(InvalidRecord { index: index as usize, reason: reason.into() });
                break;
            }
        }
    }
    if malformed.is_none() && !records.is_at_end() {
        let reason = "exceeds the record count in the header".into();
        malformed = Some(InvalidRecord { index: header.count() as usize, reason });
    }
    if let Some(malformed) = malformed {
        invalid.truncate(INVALID_RECORDS_MAX - 1);
        invalid.push(malformed);
    }
    if !invalid.is_empty() {
        return Err(RecordsError::Invalid(invalid));
    }
    if header.timestamp_type() == TimestampType::LogAppendTime {
        max_timestamp = header.max_timestamp();
    }
    Ok(RecordSummary { max_timestamp, sizes })
}

struct CheckedRecord {
    timestamp_delta: i64,
    has_key: bool,
    bytes: usize,
    headers: usize,
}

/// Reads one record, and with `IDS` fills `schemas` by [`RecordPart`]. The final comparison also catches fields
/// that extend beyond the record's end.
#[inline]
fn check_record<const IDS: bool>(
    records: &mut impl RecordInput,
    index: i32,
    schemas: &mut [PartSchema; 2],
) -> Result<CheckedRecord, &'static str> {
    let length = records.number().ok_or("is missing or its length is cut")?;
    let length = usize::try_from(length).ok().filter(|length| *length <= i32::MAX as usize);
    let bytes = length.ok_or("has an impossible length")?;
    let end = records.taken() + bytes;
    records.skip(1).ok_or("is empty")?; // attributes
    let timestamp_delta = records.number().ok_or("has no whole timestamp")?;
    if records.number().ok_or("has no whole offset")? != i64::from(index) {
        return Err("has an offset that is not the next one");
    }
    let [key, value] = schemas;
    let has_key = skip_part::<IDS>(records, key).ok_or("has a key that exceeds the record")?;
    skip_part::<IDS>(records, value).ok_or("has a value that exceeds the record")?;
    let headers = records.number().ok_or("has no whole count of headers")?;
    if headers != 0 {
        let left = end.saturating_sub(records.taken()) as u64;
        if headers < 0 || headers as u64 > left {
            return Err("has an impossible count of headers");
        }
        for _ in 0..headers {
            let name = records.look_at_bytes(|name| if IDS { RecordPart::of_header(name) } else { None });
            let name = name.ok_or("has a header name that exceeds the record")?;
            let value = match name.ok_or("has a header without a name")? {
                Some(part) => {
                    records.look_at_bytes(guid_of_header).map(|guid| schemas[part as usize].header = guid)
                }
                None => records.skip_bytes().map(drop),
            };
            value.ok_or("has a header value that exceeds the record")?;
        }
    }
    if records.taken() != end {
        return Err("does not have its declared length");
    }
    Ok(CheckedRecord { timestamp_delta, has_key, bytes, headers: headers as usize })
}

/// Skips a key or value, and with `IDS` notes its schema id. `false`: it is null.
#[inline]
fn skip_part<const IDS: bool>(records: &mut impl RecordInput, schema: &mut PartSchema) -> Option<bool> {
    if !IDS {
        return records.skip_bytes();
    }
    schema.payload = records.look_at_bytes(id_of_payload)?;
    Some(schema.payload.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{at, write_crc};
    use crate::{
        BatchBuilder, BatchLimits, Compression, DecodeLimits, RecordHeader, decode_batch, validate_batch,
    };
    use proptest::prelude::*;

    const RULES: RecordRules = RecordRules { max_decompressed_bytes: 64 << 20, keys_required: false };

    fn batch(codec: Compression, records: usize, value_bytes: usize) -> Bytes {
        let mut builder = BatchBuilder::new(codec);
        let headers =
            [RecordHeader::new("name", None), RecordHeader::new("", Some(Bytes::from_static(b"x")))];
        for n in 0..records {
            builder.append(n as i64 * 10, Some(b"key"), Some(&vec![n as u8; value_bytes]), &headers[..n % 3]);
        }
        builder.build()
    }

    /// Overwrites a field of the header and corrects the checksum, as a faulty client would send it.
    fn with_field(batch: &Bytes, at: usize, value: &[u8]) -> Bytes {
        let mut bytes = batch.to_vec();
        bytes[at..at + value.len()].copy_from_slice(value);
        write_crc(&mut bytes);
        Bytes::from(bytes)
    }

    fn with_count(batch: &Bytes, count: i32) -> Bytes {
        let batch = with_field(batch, at::COUNT, &count.to_be_bytes());
        with_field(&batch, at::LAST_OFFSET_DELTA, &(count - 1).to_be_bytes())
    }

    fn first_invalid(result: Result<RecordSummary, RecordsError>) -> usize {
        match result {
            Err(RecordsError::Invalid(records)) => records[0].index,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_record_count_that_does_not_match_the_records_is_refused_for_every_codec() {
        for codec in Compression::ALL {
            let honest = batch(codec, 5, 20);
            assert_eq!(check_records(&honest, RULES).map(|summary| summary.max_timestamp), Ok(40), "{codec}");
            for (count, culprit) in [(4, 4), (6, 5), (i32::MAX, 5)] {
                let lying = with_count(&honest, count);
                validate_batch(&lying, BatchLimits::producer(1 << 20))
                    .expect("the header agrees with itself");
                assert_eq!(first_invalid(check_records(&lying, RULES)), culprit, "{codec}, {count}");
            }
        }
    }

    #[test]
    fn a_batch_without_records_that_claims_two_billion_is_refused() {
        let one = batch(Compression::None, 1, 1);
        let mut bytes = one[..HEADER_BYTES].to_vec();
        let length = (HEADER_BYTES - crate::LENGTH_PREFIX_BYTES) as i32;
        bytes[at::LENGTH..at::LENGTH + 4].copy_from_slice(&length.to_be_bytes());
        let lying = with_count(&Bytes::from(bytes), i32::MAX);
        validate_batch(&lying, BatchLimits::producer(1 << 20)).expect("the header agrees with itself");
        assert_eq!(first_invalid(check_records(&lying, RULES)), 0);
    }

    #[test]
    fn the_largest_timestamp_is_that_of_the_records_whatever_the_header_says() {
        let forged = with_field(&batch(Compression::Zstd, 3, 5), at::MAX_TIMESTAMP, &i64::MAX.to_be_bytes());
        assert_eq!(check_records(&forged, RULES).map(|summary| summary.max_timestamp), Ok(20));
    }

    #[test]
    fn every_record_without_a_key_is_named() {
        let mut builder = BatchBuilder::new(Compression::Lz4);
        for n in 0..6 {
            builder.append(1, (n % 2 == 0).then_some(b"key"), None, &[]);
        }
        let batch = builder.build();
        assert!(check_records(&batch, RULES).is_ok());
        let error = check_records(&batch, RecordRules { keys_required: true, ..RULES }).unwrap_err();
        let RecordsError::Invalid(records) = &error else { panic!("{error:?}") };
        assert_eq!(records.iter().map(|record| record.index).collect::<Vec<_>>(), [1, 3, 5]);
        let message = error.to_string();
        assert!(
            message.starts_with("record 1 has no key") && message.ends_with("2 more records are invalid"),
            "{message}"
        );
    }

    #[test]
    fn a_large_batch_is_read_as_a_stream_and_its_limit_holds() {
        for codec in Compression::ALL {
            let large = batch(codec, 40, 200 << 10);
            assert!(check_records(&large, RULES).is_ok(), "{codec}");
            assert_eq!(first_invalid(check_records(&with_count(&large, 41), RULES)), 40, "{codec}");
            let limited = check_records(&large, RecordRules { max_decompressed_bytes: 6 << 20, ..RULES });
            let too_large =
                matches!(limited, Err(RecordsError::Unreadable(BatchError::DecompressedTooLarge { .. })));
            assert!(too_large, "{codec}: {limited:?}");
        }
    }

    proptest! {
        /// Changes one random byte of a batch: if the check still accepts it, consumers can read all of it.
        #[test]
        fn consumers_can_read_every_accepted_batch(
            codec in 0..5u8, records in 1..8usize, place in any::<prop::sample::Index>(), value: u8,
        ) {
            let honest = batch(Compression::from_id(codec).unwrap(), records, 30);
            let body = at::ATTRIBUTES..honest.len();
            let changed = with_field(&honest, body.start + place.index(body.len()), &[value]);
            if validate_batch(&changed, BatchLimits::producer(1 << 20)).is_ok()
                && let Ok(summary) = check_records(&changed, RULES)
            {
                let decoded = decode_batch(changed, DecodeLimits { max_decompressed_bytes: 64 << 20 }).unwrap();
                let read = decoded.records().unwrap();
                prop_assert_eq!(read.len() as i32, decoded.header().last_offset_delta() + 1);
                prop_assert_eq!(read.iter().map(|record| record.timestamp_ms).max().unwrap().max(NO_TIMESTAMP), summary.max_timestamp);
            }
        }
    }
}
