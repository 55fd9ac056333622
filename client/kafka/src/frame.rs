//! Requests and responses as bytes. Responses are untrusted: memory use is proportional to the bytes that
//! have arrived, not to the lengths that they declare.

use crate::RequestError;
use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use kafka_protocol::messages::{RequestHeader, ResponseHeader};
use kafka_protocol::protocol::buf::ByteBuf;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use std::ops::Range;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Largest accepted response.
const RESPONSE_BYTES_MAX: u32 = 64 << 20;
/// Initial capacity of a frame's buffer. Small messages need no second allocation.
const INITIAL_BYTES: usize = 512;
/// Lengths up to this value are harmless, even if the response is too short for them.
const HARMLESS_LENGTH: usize = 1 << 16;

/// Encodes a request with its length prefix.
///
/// # Errors
/// [`RequestError::NotSent`] if the request has a field that this version lacks, or is too large.
pub fn encode<Q: Request>(
    correlation: i32,
    version: i16,
    client_id: &StrBytes,
    request: &Q,
) -> Result<Bytes, RequestError> {
    let header = RequestHeader::default()
        .with_request_api_key(Q::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation)
        .with_client_id(Some(client_id.clone()));
    let mut frame = BytesMut::with_capacity(INITIAL_BYTES);
    frame.put_i32(0);
    header
        .encode(&mut frame, Q::header_version(version))
        .and_then(|()| request.encode(&mut frame, version))
        .map_err(|error| RequestError::NotSent(error.to_string()))?;
    let length = i32::try_from(frame.len() - 4)
        .map_err(|_| RequestError::NotSent("the request is larger than 2 GiB".to_owned()))?;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(frame.freeze())
}

/// Reads one response without its length prefix. Returns `None` if the stream ends or the response is too
/// large. The caller sets the deadline.
pub async fn read(io: &mut (impl AsyncRead + Unpin)) -> Option<Bytes> {
    let length = io.read_u32().await.ok().filter(|length| *length <= RESPONSE_BYTES_MAX)? as usize;
    let mut bytes = Vec::with_capacity(length.min(INITIAL_BYTES));
    let read = io.take(length as u64).read_to_end(&mut bytes).await.ok()?;
    (read == length).then(|| Bytes::from(bytes))
}

/// Decodes a frame from [`read`] into its correlation id and the response.
///
/// # Errors
/// [`RequestError::Malformed`], even if bytes are left over.
pub fn decode<Q: Request>(version: i16, mut frame: Bytes) -> Result<(i32, Q::Response), RequestError> {
    let malformed =
        |what: String| RequestError::Malformed(format!("key {} version {version}: {what}", Q::KEY));
    let header = ResponseHeader::decode(&mut frame, Q::Response::header_version(version))
        .map_err(|error| malformed(error.to_string()))?;
    let pass = |input: &mut Bounded| {
        let response = Q::Response::decode(input, version).map_err(|error| malformed(error.to_string()))?;
        match input.remaining() {
            0 => Ok(response),
            left => Err(malformed(format!("{left} bytes left over"))),
        }
    };
    let limit = i32::try_from(frame.len().max(HARMLESS_LENGTH)).unwrap_or(i32::MAX);
    let mut input = Bounded::new(frame.clone(), limit);
    let mut response = pass(&mut input)?;
    if input.has_clamped {
        response = pass(&mut Bounded::new(frame, i32::MAX))?;
    }
    Ok((header.correlation_id, response))
}

/// Input that hides lengths above a limit from `kafka-protocol`, which reserves room for as many elements as an
/// array declares. The limit is at least the size of the frame, so such a length is always invalid.
///
/// A varint is always a length or a tag, and is refused. A 32-bit integer may be a length or a value, and is
/// clamped: decoding then fails if it was a length, and otherwise must be repeated to get the true value.
struct Bounded {
    bytes: Bytes,
    limit: i32,
    has_clamped: bool,
    /// The incomplete varint that was read last, and the position of its next bits.
    varint: (u64, u32),
}

impl Bounded {
    fn new(bytes: Bytes, limit: i32) -> Bounded {
        Bounded { bytes, limit, has_clamped: false, varint: (0, 0) }
    }
}

impl Buf for Bounded {
    fn remaining(&self) -> usize {
        self.bytes.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.chunk()
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }

    /// The decoder calls this only for varints and booleans.
    fn try_get_u8(&mut self) -> Result<u8, TryGetError> {
        let (byte, (low_bits, shift)) = (self.bytes.try_get_u8()?, self.varint);
        let value = low_bits + (u64::from(byte & 0x7f) << shift);
        self.varint = if byte < 0x80 { (0, 0) } else { (value, (shift + 7).min(35)) };
        if value > self.limit as u64 {
            return Err(TryGetError { requested: value as usize, available: self.remaining() });
        }
        Ok(byte)
    }

    fn try_get_i32(&mut self) -> Result<i32, TryGetError> {
        let value = self.bytes.try_get_i32()?;
        self.has_clamped |= value > self.limit;
        Ok(value.min(self.limit))
    }
}

impl ByteBuf for Bounded {
    fn peek_bytes(&mut self, range: Range<usize>) -> Bytes {
        self.bytes.peek_bytes(range)
    }

    fn get_bytes(&mut self, size: usize) -> Bytes {
        self.bytes.get_bytes(size)
    }
}
