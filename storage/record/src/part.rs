//! Decodes some records of a batch that is too large to hold. The batch is read as a stream, up to the end of the part.

use crate::batch::at;
use crate::input::{RecordInput, Stream};
use crate::{BatchError, BatchHeader, DecodeLimits, DecodedBatch, HEADER_BYTES, Offset, varint};
use bytes::{BufMut, Bytes, BytesMut};
use std::io::BufRead;

/// Most bytes of a record's length, attributes, timestamp and offset.
const RECORD_HEAD_BYTES: usize = 32;

/// Returns the records of a verified batch from the offset `from` on that fit into `bytes`. The header of the result
/// ends where the next part begins.
///
/// A first record that does not fit is returned alone, if `admit` allows its size.
///
/// # Errors
/// [`BatchError::DecompressedTooLarge`] if `admit` refuses; any other if the batch is malformed.
pub fn decode_part(
    batch: &[u8],
    from: Offset,
    bytes: usize,
    limits: DecodeLimits,
    admit: &mut dyn FnMut(usize) -> bool,
) -> Result<DecodedBatch, BatchError> {
    let header = BatchHeader::parse(batch)?;
    let needed = header.size_in_bytes();
    let codec = header.compression();
    let payload =
        batch.get(HEADER_BYTES..needed).ok_or(BatchError::Truncated { needed, available: batch.len() })?;
    let (reader, limit) = codec.decompress_stream(payload, limits.max_decompressed_bytes)?;
    let mut stream = Stream { reader, codec, limit, taken: 0, error: None };
    let mut records = BytesMut::new();
    let mut count = 0i32;
    let mut previous = -1;
    let mut last_delta = header.last_offset_delta();
    for index in 0..header.count().max(0) as usize {
        let malformed = |error: Option<BatchError>| {
            error.unwrap_or(BatchError::InvalidRecord { index, reason: "it is cut or out of order" })
        };
        let head = Head::read(&mut stream).filter(|head| head.delta > previous && head.delta <= last_delta);
        let Head { timestamp, delta, rest } = head.ok_or_else(|| malformed(stream.error.take()))?;
        previous = delta;
        if header.base_offset().plus(i64::from(delta)) < from {
            stream.skip(rest).ok_or_else(|| malformed(stream.error.take()))?;
            continue;
        }
        if records.len() + rest > bytes {
            if count > 0 {
                last_delta = delta - 1;
                break;
            }
            if rest > limit || !admit(rest) {
                return Err(BatchError::DecompressedTooLarge { limit });
            }
        }
        records.reserve(RECORD_HEAD_BYTES + rest);
        let length = 1 + varint::size(timestamp) + varint::size(i64::from(delta)) + rest;
        varint::put(&mut records, length as i64);
        records.put_u8(0);
        varint::put(&mut records, timestamp);
        varint::put(&mut records, i64::from(delta));
        stream.copy(rest, &mut records).ok_or_else(|| malformed(stream.error.take()))?;
        count += 1;
    }
    let mut head = batch[..HEADER_BYTES].to_vec();
    head[at::LAST_OFFSET_DELTA..][..4].copy_from_slice(&last_delta.to_be_bytes());
    head[at::COUNT..][..4].copy_from_slice(&count.to_be_bytes());
    Ok(DecodedBatch { header: BatchHeader::parse(&head)?, records: records.freeze() })
}

/// The fields of a record before its key.
struct Head {
    timestamp: i64,
    delta: i32,
    /// Bytes of the other fields.
    rest: usize,
}

impl Head {
    fn read(stream: &mut Stream<impl BufRead>) -> Option<Head> {
        let length = usize::try_from(i32::try_from(stream.number()?).ok()?).ok()?;
        let end = stream.taken.checked_add(length)?;
        stream.skip(1)?; // attributes
        let timestamp = stream.number()?;
        let delta = i32::try_from(stream.number()?).ok()?;
        Some(Head { timestamp, delta, rest: end.checked_sub(stream.taken)? })
    }
}

impl DecodedBatch {
    /// Keeps `guard` until this batch and all keys, values and headers from it are dropped.
    #[must_use]
    pub fn guarded_by(self, guard: impl Send + 'static) -> DecodedBatch {
        struct GuardedRecords<G> {
            records: Bytes,
            _guard: G,
        }
        impl<G> AsRef<[u8]> for GuardedRecords<G> {
            fn as_ref(&self) -> &[u8] {
                &self.records
            }
        }
        let records = Bytes::from_owner(GuardedRecords { records: self.records, _guard: guard });
        DecodedBatch { header: self.header, records }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, Compression, RecordHeader, decode_batch};

    const LIMITS: DecodeLimits = DecodeLimits { max_decompressed_bytes: 1 << 20 };

    #[test]
    fn the_parts_of_a_batch_have_its_records_and_only_a_large_record_must_be_admitted() {
        for codec in Compression::ALL {
            let mut builder = BatchBuilder::new(codec);
            builder.set_base_offset(Offset(70));
            for n in 0..100 {
                let value = vec![n as u8; if n == 40 { 100_000 } else { 3 * n as usize }];
                builder.append(1000 - 7 * n, None, Some(&value[..]), &[RecordHeader::new("h", None)]);
            }
            let batch = builder.build();
            let mut records = Vec::new();
            let mut from = Offset(0);
            let mut admitted = 0;
            while from < Offset(170) {
                let mut admit = |_| {
                    admitted += 1;
                    true
                };
                let part = decode_part(&batch, from, 1000, LIMITS, &mut admit).unwrap();
                assert!(part.records_bytes() <= 1000 + RECORD_HEAD_BYTES || part.header().count() == 1);
                records.extend(part.records().unwrap());
                from = part.header().next_offset();
            }
            assert!(decode_part(&batch, Offset(110), 1000, LIMITS, &mut |_| false).is_err());
            assert_eq!((records, admitted), (decode_batch(batch, LIMITS).unwrap().records().unwrap(), 1));
        }
    }
}
