//! Messages of formats 0 and 1, which Kafka wrote before 0.11 and still serves from old segments. They are rewritten as
//! batches of format 2.
//!
//! Layout, big-endian (<https://kafka.apache.org/documentation/#messageset>):
//!
//! ```text
//!  offset      i64
//!  length      i32   bytes that follow this field
//!  CRC-32      u32   IEEE, over everything after it
//!  magic       i8    0 or 1
//!  attributes  i8    bits 0-2 codec; in format 1, bit 3 timestamp type
//!  timestamp   i64   only in format 1
//!  key, value        each an i32 length, -1 if absent, and the bytes
//! ```
//!
//! With a codec the message is a *wrapper*: its value is a compressed run of messages, and its offset is that of the last
//! of them. Their own offsets are absolute in format 0, and relative in format 1 (KIP-31).

use super::committed::Writer;
use super::convert::Entry;
use super::{COPIED_BATCH_BYTES_MAX, COPIED_RECORDS_BYTES_MAX};
use crate::batch::{CODEC_MASK, LOG_APPEND_TIME, at};
use crate::{
    BatchBuilder, BatchError, BatchHeader, Compression, LENGTH_PREFIX_BYTES, NO_TIMESTAMP, Offset, Record,
    stamp_log_append_time,
};
use bytes::{Buf, Bytes};

/// Smallest value of the length field in any format: a message of format 0 without key and value.
pub(super) const MESSAGE_BYTES_MIN: i32 = 14;
/// Largest message. It leaves room for a batch's header, and for a codec that makes the message larger.
const MESSAGE_BYTES_MAX: usize = COPIED_BATCH_BYTES_MAX - (1 << 20);
/// Size of the uncompressed records from which a new batch begins.
const BATCH_BYTES: usize = 256 << 10;

/// One message.
struct Message {
    magic: u8,
    codec: Compression,
    /// The broker has set the timestamp.
    has_append_time: bool,
    record: Record,
}

fn malformed(reason: &'static str) -> BatchError {
    BatchError::InvalidRecord { index: 0, reason }
}

impl Message {
    /// Checks and reads an [`Entry`].
    fn parse(offset: Offset, entry: &Bytes) -> Result<Message, BatchError> {
        if entry.len() > MESSAGE_BYTES_MAX {
            return Err(BatchError::TooLarge { size: entry.len(), max: MESSAGE_BYTES_MAX });
        }
        let mut fields = entry.slice(LENGTH_PREFIX_BYTES..);
        let stored = fields.get_u32();
        let computed = legacy_crc(&entry[at::MAGIC..]);
        if stored != computed {
            return Err(BatchError::BadChecksum { stored, computed });
        }
        let magic = fields.get_u8();
        let attributes = i16::from(fields.get_u8());
        if magic > 1 {
            return Err(BatchError::UnsupportedMagic { magic: magic.cast_signed() });
        }
        let codec = Compression::from_id((attributes & CODEC_MASK) as u8)
            .filter(|codec| *codec != Compression::Zstd)
            .ok_or(BatchError::InvalidAttributes { attributes, reason: "unknown compression codec" })?;
        if !(0..i64::MAX).contains(&offset.get()) {
            return Err(BatchError::InvalidOffsets { base_offset: offset.get(), last_offset_delta: 0 });
        }
        // The smallest entry has these eight bytes.
        let timestamp_ms = if magic == 1 { fields.get_i64() } else { NO_TIMESTAMP };
        let key = take_bytes(&mut fields).ok_or(malformed("the key is cut"))?;
        let value = take_bytes(&mut fields).ok_or(malformed("the value is cut"))?;
        if !fields.is_empty() {
            return Err(malformed("it has more bytes than fields"));
        }
        let record = Record { offset, timestamp_ms, key, value, headers: Vec::new() };
        Ok(Message { magic, codec, has_append_time: magic == 1 && attributes & LOG_APPEND_TIME != 0, record })
    }

    /// Decompresses the value of a wrapper.
    fn unwrap_value(&self) -> Result<Bytes, BatchError> {
        let value = self.record.value.as_ref().ok_or(malformed("a compressed message has no value"))?;
        match self.codec {
            Compression::Lz4 if self.magic == 0 => {
                self.codec.decompress(&with_lz4_header_checksum(value), COPIED_RECORDS_BYTES_MAX)
            }
            codec => codec.decompress(value, COPIED_RECORDS_BYTES_MAX),
        }
    }
}

/// Takes a length-prefixed field: `Some(None)` if it is absent, `None` if it is malformed.
fn take_bytes(fields: &mut Bytes) -> Option<Option<Bytes>> {
    match usize::try_from(fields.try_get_i32().ok()?) {
        Ok(length) => (length <= fields.len()).then(|| Some(fields.split_to(length))),
        Err(_) => Some(None),
    }
}

/// Iterates over the messages in a wrapper, with their own offsets.
fn wrapped(mut rest: Bytes) -> impl Iterator<Item = Result<Record, BatchError>> {
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let Some(Entry { offset, bytes }) = Entry::take(&mut rest) else {
            rest.clear();
            return Some(Err(malformed("a compressed message is cut")));
        };
        Some(bytes.and_then(|bytes| Message::parse(offset, &bytes)).and_then(|message| match message.codec {
            Compression::None => Ok(message.record),
            _ => Err(malformed("a compressed message contains another one")),
        }))
    })
}

/// Collects messages into batches. Uncompressed messages share batches; a wrapper's keep their codec.
#[derive(Default)]
pub(super) struct Rewriter {
    open: Option<OpenBatch>,
}

struct OpenBatch {
    builder: BatchBuilder,
    base: Offset,
    end: Offset,
    kind: BatchKind,
}

/// Properties that all records of a batch share.
#[derive(Clone, Copy, PartialEq, Eq)]
struct BatchKind {
    codec: Compression,
    append_time: Option<i64>,
}

impl Rewriter {
    /// Adds the records of one entry that `out` does not cover yet. After an error it has added none.
    pub fn add(&mut self, offset: Offset, entry: &Bytes, out: &mut Writer) -> Result<(), BatchError> {
        let message = Message::parse(offset, entry)?;
        let append_time = message.has_append_time.then_some(message.record.timestamp_ms);
        let kind = BatchKind { codec: message.codec, append_time };
        if message.codec == Compression::None {
            out.check_gap(offset)?;
            self.push(&message.record, kind, out);
            return Ok(());
        }
        let messages = message.unwrap_value()?;
        // Two passes over the messages need less memory than one that keeps all of them.
        let mut last = None;
        for record in wrapped(messages.clone()) {
            let offset = Some(record?.offset);
            if std::mem::replace(&mut last, offset) >= offset {
                return Err(malformed("the offset is out of order"));
            }
        }
        let last = last.ok_or(malformed("a compressed message is empty"))?;
        let base = match offset.get() - last.get() {
            _ if message.magic == 0 => 0,
            base @ 0.. => base,
            _ => return Err(malformed("a compressed message has an offset below those in it")),
        };
        out.check_gap(last.plus(base))?;
        for mut record in wrapped(messages).flatten() {
            record.offset = record.offset.plus(base);
            self.push(&record, kind, out);
        }
        self.flush(out);
        Ok(())
    }

    fn push(&mut self, record: &Record, kind: BatchKind, out: &mut Writer) {
        if record.offset < self.open.as_ref().map_or(out.end(), |open| open.end) {
            return;
        }
        let value_bytes =
            record.value.as_ref().map_or(0, Bytes::len) + record.key.as_ref().map_or(0, Bytes::len);
        let fits = |open: &OpenBatch| {
            open.kind == kind
                && open.builder.estimated_bytes() + value_bytes <= BATCH_BYTES
                && record.offset.get() - open.base.get() < i64::from(i32::MAX)
        };
        if !self.open.as_ref().is_some_and(fits) {
            self.flush(out);
        }
        let open = self.open.get_or_insert_with(|| {
            let mut builder = BatchBuilder::new(kind.codec);
            builder.set_base_offset(record.offset);
            OpenBatch { builder, base: record.offset, end: record.offset, kind }
        });
        open.builder.append_record(record);
        open.end = record.offset.plus(1);
    }

    /// Hands the open batch to `out`.
    pub fn flush(&mut self, out: &mut Writer) {
        let Some(OpenBatch { builder, kind, .. }) = self.open.take() else { return };
        let mut batch = Vec::from(builder.build());
        if let Some(timestamp_ms) = kind.append_time {
            stamp_log_append_time(&mut batch, timestamp_ms);
        }
        let header = BatchHeader::parse(&batch).expect("the offsets of its messages were checked");
        out.push(&header, &batch, header.max_timestamp()).expect("the gap before its messages was checked");
    }
}

/// The checksum of a message: CRC-32 (IEEE).
pub(crate) fn legacy_crc(bytes: &[u8]) -> u32 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, bytes) as u32
}

/// Corrects the checksum of an LZ4 frame's descriptor. In format 0, Kafka computed it over the frame's magic number too
/// (KIP-57). The message's own checksum has covered these bytes.
fn with_lz4_header_checksum(frame: &Bytes) -> Bytes {
    const DESCRIPTOR_AT: usize = 4;
    const HAS_CONTENT_SIZE: u8 = 1 << 3;
    let mut frame = frame.to_vec();
    let has_content_size = frame.get(DESCRIPTOR_AT).is_some_and(|flags| flags & HAS_CONTENT_SIZE != 0);
    let checksum_at = DESCRIPTOR_AT + if has_content_size { 10 } else { 2 };
    if checksum_at < frame.len() {
        frame[checksum_at] = (xxh32_short(&frame[DESCRIPTOR_AT..checksum_at]) >> 8) as u8;
    }
    frame.into()
}

/// XXH32 with seed 0, for fewer than 16 bytes (<https://github.com/Cyan4973/xxHash/blob/dev/doc/xxhash_spec.md>).
fn xxh32_short(bytes: &[u8]) -> u32 {
    const PRIMES: [u32; 5] = [0x9e37_79b1, 0x85eb_ca77, 0xc2b2_ae3d, 0x27d4_eb2f, 0x1656_67b1];
    let mut hash = PRIMES[4].wrapping_add(bytes.len() as u32);
    let mut rest = bytes;
    while let Some((word, tail)) = rest.split_first_chunk() {
        hash = hash.wrapping_add(u32::from_le_bytes(*word).wrapping_mul(PRIMES[2]));
        (hash, rest) = (hash.rotate_left(17).wrapping_mul(PRIMES[3]), tail);
    }
    for byte in rest {
        hash = hash
            .wrapping_add(u32::from(*byte).wrapping_mul(PRIMES[4]))
            .rotate_left(11)
            .wrapping_mul(PRIMES[0]);
    }
    hash = (hash ^ hash >> 15).wrapping_mul(PRIMES[1]);
    hash = (hash ^ hash >> 13).wrapping_mul(PRIMES[2]);
    hash ^ hash >> 16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_of_an_lz4_descriptor_is_that_of_a_correct_encoder() {
        for content_size in [None, Some(0)] {
            let info = lz4_flex::frame::FrameInfo::new().content_size(content_size);
            let frame = Bytes::from(
                lz4_flex::frame::FrameEncoder::with_frame_info(info, Vec::new()).finish().unwrap(),
            );
            assert!(frame.len() > 7);
            assert_eq!(with_lz4_header_checksum(&frame), frame);
        }
    }
}
