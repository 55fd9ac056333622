//! Produce requests on gRPC without copying their batches. tonic collects a message in one buffer before it
//! is sent and after it was received. For a message that consists almost entirely of record bytes, these
//! copies cost as much as everything else on its way. Here the batches stay where they are:
//! [`encode_in_pieces`] puts them between the few bytes of protobuf around them, and [`RequestDecoder`]
//! slices them out of the DATA frames in which they arrived.
//!
//! The bytes on the wire are ordinary gRPC, a `ProduceRequest` after its five-byte prefix:
//!
//! ```text
//!  offset size
//!       0    1  compressed flag: 0, requests are never compressed (their batches may be)
//!       1    4  length of the message, big-endian
//!       5       the message: protobuf, cut anywhere into DATA frames
//! ```
//!
//! Invariants: the decoder holds no more than the largest message and one DATA frame. A message is decoded
//! when all of it has arrived. The result does not depend on how the message was cut into frames.

use crate::codec::{check_fields, not_a_message};
use crate::v1::{ProducePartition, ProduceRequest};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{self, WireType};
use std::collections::VecDeque;
use tonic::Status;

/// HTTP path of the Produce stream.
pub const PATH: &str = "/strandline.v1.Strandline/Produce";

/// Maximum size of a message that a broker accepts, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Maximum size of a batch in bytes. It fits into its own request, with room for the other fields.
pub const BATCH_BYTES_MAX: usize = MESSAGE_BYTES_MAX - 1024;

const PREFIX: usize = 5;
/// Field numbers in the .proto file.
const PARTITIONS: u32 = 4;
const BATCHES: u32 = 4;

/// Encodes a request with its prefix as a sequence of pieces. Each batch is a separate piece and is not
/// copied.
pub fn encode_in_pieces(request: ProduceRequest) -> VecDeque<Bytes> {
    let batches: Vec<Bytes> = request.partitions.iter().map(|p| p.batches.clone()).collect();
    let mut head = request;
    let partitions: Vec<ProducePartition> = std::mem::take(&mut head.partitions)
        .into_iter()
        .map(|partition| ProducePartition { batches: Bytes::new(), ..partition })
        .collect();
    let field =
        |tag: u32, size: usize| encoding::key_len(tag) + encoding::encoded_len_varint(size as u64) + size;
    // Protobuf leaves out empty fields.
    let batch_field = |batch: &Bytes| if batch.is_empty() { 0 } else { field(BATCHES, batch.len()) };
    let sizes: Vec<usize> =
        partitions.iter().zip(&batches).map(|(p, batch)| p.encoded_len() + batch_field(batch)).collect();
    let total = head.encoded_len() + sizes.iter().map(|size| field(PARTITIONS, *size)).sum::<usize>();

    let mut pieces = VecDeque::with_capacity(2 * batches.len() + 1);
    let mut out = BytesMut::with_capacity(PREFIX + head.encoded_len() + 64 * batches.len());
    out.put_u8(0);
    out.put_u32(u32::try_from(total).expect("a request stays below 4 GiB"));
    head.encode_raw(&mut out);
    for ((partition, size), batch) in partitions.iter().zip(sizes).zip(batches) {
        encoding::encode_key(PARTITIONS, WireType::LengthDelimited, &mut out);
        encoding::encode_varint(size as u64, &mut out);
        partition.encode_raw(&mut out);
        if !batch.is_empty() {
            encoding::encode_key(BATCHES, WireType::LengthDelimited, &mut out);
            encoding::encode_varint(batch.len() as u64, &mut out);
            pieces.push_back(out.split().freeze());
            pieces.push_back(batch);
        }
    }
    if !out.is_empty() {
        pieces.push_back(out.freeze());
    }
    pieces
}

/// The former name of [`encode_in_pieces`].
#[deprecated(note = "renamed to `encode_in_pieces`")]
pub fn pieces(request: ProduceRequest) -> VecDeque<Bytes> {
    encode_in_pieces(request)
}

/// Bytes that were received and are not decoded yet.
#[derive(Clone, Debug, Default)]
struct ReceiveBuffer {
    frames: VecDeque<Bytes>,
    len: usize,
}

impl ReceiveBuffer {
    fn push(&mut self, frame: Bytes) {
        self.len += frame.len();
        if !frame.is_empty() {
            self.frames.push_back(frame);
        }
    }
}

impl Buf for ReceiveBuffer {
    fn remaining(&self) -> usize {
        self.len
    }

    fn chunk(&self) -> &[u8] {
        self.frames.front().map_or(&[], |frame| frame)
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.len, "no more than there is");
        self.len -= count;
        while count > 0 {
            let first = self.frames.front_mut().expect("as many bytes as were counted");
            if first.len() > count {
                first.advance(count);
                return;
            }
            count -= first.len();
            self.frames.pop_front();
        }
    }

    /// Returns a slice without copying if one frame holds all of it.
    fn copy_to_bytes(&mut self, count: usize) -> Bytes {
        assert!(count <= self.len, "no more than there is");
        match self.frames.front_mut() {
            Some(first) if first.len() > count => {
                self.len -= count;
                first.split_to(count)
            }
            Some(first) if first.len() == count => {
                self.len -= count;
                self.frames.pop_front().expect("it was just looked at")
            }
            _ => {
                let mut joined = BytesMut::with_capacity(count);
                joined.put(self.take(count));
                joined.freeze()
            }
        }
    }
}

/// Decodes requests from the DATA frames of a Produce stream.
#[derive(Debug)]
pub struct RequestDecoder {
    /// Maximum size of a message.
    limit: usize,
    received: ReceiveBuffer,
    /// Length of the message that is being received.
    message: Option<usize>,
}

impl RequestDecoder {
    /// Creates a decoder that refuses messages of more than `limit` bytes.
    pub fn new(limit: usize) -> Self {
        RequestDecoder { limit, received: ReceiveBuffer::default(), message: None }
    }

    /// Adds the next DATA frame. Call this only when [`take`](Self::take) has returned `None`.
    pub fn push(&mut self, frame: Bytes) {
        self.received.push(frame);
    }

    /// Whether all received bytes are decoded, so that the stream may end here.
    pub fn is_between_requests(&self) -> bool {
        self.message.is_none() && !self.received.has_remaining()
    }

    /// The former name of [`is_between_requests`](Self::is_between_requests).
    #[deprecated(note = "renamed to `is_between_requests`")]
    pub fn is_between(&self) -> bool {
        self.is_between_requests()
    }

    /// Returns the next request if all of it has arrived.
    ///
    /// # Errors
    /// Returns `OUT_OF_RANGE` for a message above the limit or with about a million partitions, `UNIMPLEMENTED`
    /// for a compressed one, and `INVALID_ARGUMENT` if the bytes are not a request.
    pub fn take(&mut self) -> Result<Option<ProduceRequest>, Status> {
        let length = match self.message {
            Some(length) => length,
            None => {
                if self.received.remaining() < PREFIX {
                    return Ok(None);
                }
                if self.received.get_u8() != 0 {
                    return Err(Status::unimplemented("compressed messages are not taken"));
                }
                let length = self.received.get_u32() as usize;
                if length > self.limit {
                    let limit = self.limit;
                    let what = format!("a message of {length} bytes, at most {limit} are taken");
                    return Err(Status::out_of_range(what));
                }
                *self.message.insert(length)
            }
        };
        if self.received.remaining() < length {
            return Ok(None);
        }
        self.message = None;
        check_fields(length, || self.received.clone().take(length))?;
        ProduceRequest::decode((&mut self.received).take(length)).map(Some).map_err(not_a_message)
    }
}

/// The former name of [`RequestDecoder`].
#[deprecated(note = "renamed to `RequestDecoder`")]
pub type Requests = RequestDecoder;

#[cfg(test)]
mod tests;
