//! Writes over gRPC: messages of the Produce stream, in the DATA frames of HTTP/2 (RFC 9113).
//!
//! Headers are compressed with state, so a stream's method is not known here. A write is a message that has a record
//! batch where a `ProduceRequest` has one.

use super::{AWAITED_MAX, Frames, Partition};
use std::collections::{BTreeMap, VecDeque};

/// Length of the connection preface of a client.
const PREFACE_BYTES: usize = 24;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const END_STREAM: u8 = 1;
const PADDED: u8 = 8;
/// Larger frames and messages are not recognized.
const BYTES_MAX: usize = 16 << 20;
const STREAMS_MAX: usize = 1024;
/// Numbers of fields in strandline.proto.
const REQUEST_ID: u64 = 1;
const REQUEST_PARTITIONS: u64 = 4;
const PARTITION_BATCHES: u64 = 4;
const RESPONSE_PARTITIONS: u64 = 2;
const RESULT_TOPIC_ID: u64 = 1;
const RESULT_PARTITION: u64 = 2;
const RESULT_ERROR: u64 = 3;
const ERROR_CODE: u64 = 1;

/// The messages of one direction.
#[derive(Debug, Default)]
struct Messages {
    frames: Frames<9, 0, 3>,
    streams: BTreeMap<u32, Frames<5, 1, 5>>,
}

impl Messages {
    /// Calls `complete` with stream and content of each message that ends in `bytes`. The content is empty unless
    /// `keep` was set when the message began.
    fn push(&mut self, bytes: &[u8], keep: bool, mut complete: impl FnMut(u32, &[u8])) {
        self.frames.push(bytes, BYTES_MAX, |header, payload| {
            let &[_, _, _, kind, flags, s0, s1, s2, s3] = header else { return };
            let stream = u32::from_be_bytes([s0 & 0x7f, s1, s2, s3]);
            if kind == DATA {
                let data = match payload.split_first() {
                    Some((padding, rest)) if flags & PADDED != 0 => {
                        &rest[..rest.len().saturating_sub(usize::from(*padding))]
                    }
                    _ => payload,
                };
                let keep = if keep { BYTES_MAX } else { 0 };
                self.streams
                    .entry(stream)
                    .or_default()
                    .push(data, keep, |_, message| complete(stream, message));
            }
            if kind == RST_STREAM || ([DATA, HEADERS].contains(&kind) && flags & END_STREAM != 0) {
                self.streams.remove(&stream);
            }
            // Streams that the other side has reset leave an entry. Those between two messages need none.
            if self.streams.len() > STREAMS_MAX {
                self.streams.retain(|_, messages| !messages.kept.is_empty());
            }
            if self.streams.len() > STREAMS_MAX {
                self.streams.pop_last();
            }
        });
    }
}

#[derive(Debug, Default)]
pub struct Writes {
    preface_seen: usize,
    requests: Messages,
    responses: Messages,
    /// Streams and request ids.
    awaited: VecDeque<(u32, u64)>,
}

impl Writes {
    pub fn requests(&mut self, bytes: &[u8], watch: bool) {
        let preface = bytes.len().min(PREFACE_BYTES - self.preface_seen);
        self.preface_seen += preface;
        self.requests.push(&bytes[preface..], watch, |stream, message| {
            let partitions = field(message, REQUEST_PARTITIONS);
            if partitions.flat_map(|partition| field(partition, PARTITION_BATCHES)).any(is_record_batch) {
                self.awaited.truncate(AWAITED_MAX - 1);
                self.awaited.push_front((stream, number(message, REQUEST_ID)));
            }
        });
    }

    pub fn responses(&mut self, bytes: &[u8], wanted: Option<&Partition>) -> bool {
        let mut acknowledged = false;
        self.responses.push(bytes, !self.awaited.is_empty(), |stream, message| {
            let id = (stream, number(message, REQUEST_ID));
            if let Some(at) = self.awaited.iter().position(|awaited| *awaited == id) {
                self.awaited.remove(at);
                let is_stored =
                    |result: &[u8]| field(result, RESULT_ERROR).all(|error| number(error, ERROR_CODE) == 0);
                let is_wanted = |result: &[u8]| {
                    wanted.is_none_or(|wanted| {
                        field(result, RESULT_TOPIC_ID).any(|id| id == wanted.topic_id.0.as_bytes().as_slice())
                            && number(result, RESULT_PARTITION) == wanted.partition as u64
                    })
                };
                acknowledged |=
                    field(message, RESPONSE_PARTITIONS).any(|result| is_stored(result) && is_wanted(result));
            }
        });
        acknowledged
    }
}

/// Whether the bytes have the length field and the magic byte of a RecordBatch v2.
fn is_record_batch(bytes: &[u8]) -> bool {
    bytes.get(16) == Some(&2)
        && u32::try_from(bytes.len() - 12).is_ok_and(|length| bytes[8..12] == length.to_be_bytes())
}

/// Returns the bytes of each value of a field in a Protocol Buffers message. Ends at the first field that is neither a
/// varint nor has a length; the messages of Produce have no others.
fn field(mut message: &[u8], wanted: u64) -> impl Iterator<Item = &[u8]> {
    let fields = std::iter::from_fn(move || {
        let (tag, rest) = varint(message)?;
        let (first, after) = varint(rest)?;
        let (value, rest) = match tag & 7 {
            0 => rest.split_at(rest.len() - after.len()),
            2 => after.split_at_checked(usize::try_from(first).ok()?)?,
            _ => return None,
        };
        message = rest;
        Some((tag >> 3, value))
    });
    fields.filter(move |(number, _)| *number == wanted).map(|(_, value)| value)
}

/// Returns the value of a varint field, which is 0 if it is absent.
fn number(message: &[u8], wanted: u64) -> u64 {
    field(message, wanted).next().and_then(varint).map_or(0, |(value, _)| value)
}

/// Returns a varint and the bytes after it.
fn varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (digits, rest) = bytes.split_at(1 + bytes.iter().take(10).position(|byte| byte & 0x80 == 0)?);
    Some((digits.iter().rev().fold(0, |value, byte| (value << 7) | u64::from(byte & 0x7f)), rest))
}
