//! Encodes record batches (format version 2) as Kafka's clients do. It shares no code with the broker's
//! encoder, so that a mistake there is not repeated here. Any one field can be made wrong before the checksum
//! is computed.

use super::batch::ProducerIdentity;
use bytes::Bytes;
use std::io::Write;
use strandline_record::Compression;

/// Header bytes that the length field does not count: base offset and length.
const BEFORE_LENGTH: usize = 12;
/// Start of the bytes that the checksum covers.
const CHECKED_FROM: usize = 21;

/// One record.
#[derive(Clone, Debug)]
pub struct RecordContent<'a> {
    pub timestamp_ms: i64,
    pub key: &'a [u8],
    pub value: &'a [u8],
}

/// One wrong field. The number is added to the correct value, wrapping on overflow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WrongField {
    Header(HeaderField, i64),
    /// Field of the record at this index.
    Record(usize, RecordField, i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderField {
    Length,
    Attributes,
    LastOffsetDelta,
    BaseTimestamp,
    MaxTimestamp,
    BaseSequence,
    Count,
    /// Last offset delta and count together, so that they stay consistent with each other.
    Records,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordField {
    Length,
    Timestamp,
    Offset,
    KeyLength,
    ValueLength,
    Headers,
}

/// Encodes a whole batch with a correct checksum. `stamp`: producer, and the sequence number of the first
/// record.
pub fn encode(
    records: &[RecordContent<'_>],
    stamp: Option<(ProducerIdentity, i32)>,
    compression: Compression,
    wrong_field: Option<WrongField>,
) -> Bytes {
    let added = |field: HeaderField| match wrong_field {
        Some(WrongField::Header(wrong, by)) if wrong == field => by,
        _ => 0,
    };
    let base_timestamp = records.first().map_or(-1, |first| first.timestamp_ms);
    let max_timestamp = records.iter().map(|record| record.timestamp_ms).max().unwrap_or(-1);
    let mut body = Vec::new();
    for (index, record) in records.iter().enumerate() {
        let wrong_field = match wrong_field {
            Some(WrongField::Record(at, field, by)) if at == index => Some((field, by)),
            _ => None,
        };
        put_record(&mut body, index, record, base_timestamp, wrong_field);
    }
    let body = compress(compression, body);
    let (identity, sequence) = stamp.unwrap_or((ProducerIdentity { id: -1, epoch: -1 }, -1));
    let count = (records.len() as i64).wrapping_add(added(HeaderField::Records));
    let length = (61 - BEFORE_LENGTH + body.len()) as i64;

    let mut batch = Vec::with_capacity(61 + body.len());
    batch.extend(0i64.to_be_bytes());
    batch.extend((length.wrapping_add(added(HeaderField::Length)) as i32).to_be_bytes());
    batch.extend((-1i32).to_be_bytes()); // Leader epoch.
    batch.push(2);
    batch.extend([0; 4]); // Checksum.
    batch.extend(
        (i16::from(compression.id()).wrapping_add(added(HeaderField::Attributes) as i16)).to_be_bytes(),
    );
    batch.extend(
        (count.wrapping_sub(1).wrapping_add(added(HeaderField::LastOffsetDelta)) as i32).to_be_bytes(),
    );
    batch.extend(base_timestamp.wrapping_add(added(HeaderField::BaseTimestamp)).to_be_bytes());
    batch.extend(max_timestamp.wrapping_add(added(HeaderField::MaxTimestamp)).to_be_bytes());
    batch.extend(identity.id.to_be_bytes());
    batch.extend(identity.epoch.to_be_bytes());
    batch.extend((i64::from(sequence).wrapping_add(added(HeaderField::BaseSequence)) as i32).to_be_bytes());
    batch.extend((count.wrapping_add(added(HeaderField::Count)) as i32).to_be_bytes());
    batch.extend(body);
    let sum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &batch[CHECKED_FROM..]) as u32;
    batch[17..21].copy_from_slice(&sum.to_be_bytes());
    batch.into()
}

/// Encodes an uncompressed batch of a transaction, whose first record has this sequence number.
pub fn encode_transactional(
    records: &[RecordContent<'_>],
    identity: ProducerIdentity,
    sequence: i32,
) -> Bytes {
    const TRANSACTIONAL: i64 = 1 << 4;
    let attribute = WrongField::Header(HeaderField::Attributes, TRANSACTIONAL);
    encode(records, Some((identity, sequence)), Compression::None, Some(attribute))
}

fn put_record(
    into: &mut Vec<u8>,
    index: usize,
    record: &RecordContent<'_>,
    base_timestamp: i64,
    wrong_field: Option<(RecordField, i64)>,
) {
    let written_value = |field: RecordField, truth: i64| match wrong_field {
        Some((wrong, by)) if wrong == field => truth.wrapping_add(by),
        _ => truth,
    };
    let mut fields = vec![0]; // Attributes, of which there are none.
    put_varint(&mut fields, written_value(RecordField::Timestamp, record.timestamp_ms - base_timestamp));
    put_varint(&mut fields, written_value(RecordField::Offset, index as i64));
    put_varint(&mut fields, written_value(RecordField::KeyLength, record.key.len() as i64));
    fields.extend(record.key);
    put_varint(&mut fields, written_value(RecordField::ValueLength, record.value.len() as i64));
    fields.extend(record.value);
    put_varint(&mut fields, written_value(RecordField::Headers, 0));
    put_varint(into, written_value(RecordField::Length, fields.len() as i64));
    into.extend(fields);
}

/// A zigzag variable-length integer.
fn put_varint(into: &mut Vec<u8>, value: i64) {
    let mut rest = (value << 1 ^ value >> 63) as u64;
    while rest >= 0x80 {
        into.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    into.push(rest as u8);
}

/// Compresses as streams, in the frames that Kafka's clients write. Zstandard frames then do not contain the
/// decompressed size.
fn compress(compression: Compression, records: Vec<u8>) -> Vec<u8> {
    let compressed = match compression {
        Compression::None => Ok(records),
        Compression::Lz4 => {
            let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
            encoder.write_all(&records).and_then(|()| encoder.finish().map_err(Into::into))
        }
        Compression::Zstd => zstd::stream::encode_all(&records[..], 1),
        Compression::Gzip | Compression::Snappy => {
            unreachable!("no plan of this client's uses {compression}")
        }
    };
    compressed.expect("memory takes every write")
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::{BatchLimits, DecodeLimits, ProducerId, decode_batch, validate_batch};

    const CODECS: [Compression; 3] = [Compression::None, Compression::Lz4, Compression::Zstd];

    fn records() -> [RecordContent<'static>; 3] {
        let record = |timestamp_ms, value| RecordContent { timestamp_ms, key: b"key", value };
        [record(50, b"one"), record(40, b"another"), record(60, b"")]
    }

    #[test]
    fn the_broker_decodes_encoded_batches() {
        for codec in CODECS {
            let bytes = encode(&records(), Some((ProducerIdentity { id: 7, epoch: 2 }, 11)), codec, None);
            let header = validate_batch(&bytes, BatchLimits::producer(1 << 20)).unwrap();
            let stamp = header.producer().unwrap();
            assert_eq!((stamp.id, stamp.epoch.0, stamp.base_sequence), (ProducerId(7), 2, 11));
            assert_eq!((header.count(), header.max_timestamp(), header.compression()), (3, 60, codec));
            let decoded = decode_batch(bytes, DecodeLimits { max_decompressed_bytes: 1 << 20 }).unwrap();
            let read: Vec<_> = decoded.records().unwrap();
            let read: Vec<_> = read
                .iter()
                .map(|read| (read.offset.0, read.timestamp_ms, read.key.as_deref(), read.value.as_deref()))
                .collect();
            let key = Some(&b"key"[..]);
            let expected =
                [(0, 50, key, Some(&b"one"[..])), (1, 40, key, Some(b"another")), (2, 60, key, Some(b""))];
            assert_eq!(read, expected);
        }
    }

    #[test]
    fn a_wrong_field_changes_only_itself_and_the_checksum_stays_valid() {
        let honest = encode(&records(), None, Compression::None, None);
        let wrong_fields = [
            WrongField::Header(HeaderField::Records, 1),
            WrongField::Header(HeaderField::MaxTimestamp, 9),
            WrongField::Record(1, RecordField::Offset, 1),
            WrongField::Record(2, RecordField::Headers, 1),
        ];
        for wrong_field in wrong_fields {
            let wrong = encode(&records(), None, Compression::None, Some(wrong_field));
            let differ = honest.iter().zip(&wrong).enumerate().filter(|(_, (a, b))| a != b);
            let changed: Vec<usize> = differ.map(|(at, _)| at).filter(|at| !(17..21).contains(at)).collect();
            assert!(!changed.is_empty() && honest.len() == wrong.len(), "{wrong_field:?}: {changed:?}");
            let sum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &wrong[CHECKED_FROM..]) as u32;
            assert_eq!(wrong[17..21], sum.to_be_bytes(), "{wrong_field:?}");
        }
    }
}
