//! Requests and responses as bytes. Responses are untrusted: memory use is limited by the bytes that
//! have arrived and by a number of fields, whatever lengths they declare.

use crate::RequestError;
use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use kafka_protocol::messages::{ApiKey, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::buf::{ByteBuf, NotEnoughBytesError};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use std::ops::Range;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Largest accepted response. Kafka accepts requests, and so batches, of up to 100 MiB by default.
const RESPONSE_BYTES_MAX: u32 = 128 << 20;
/// Factor by which a frame's buffer grows, up to the declared length. A large one copies few bytes twice.
const GROWTH: usize = 16;
/// Initial capacity of a frame's buffer. Small messages need no second allocation.
const INITIAL_BYTES: usize = 512;
/// Lengths up to this value are harmless, even if the response is too short for them.
const HARMLESS_LENGTH: usize = 1 << 16;
/// Most fields in a response, and so the most elements for which the decoder reserves room. Each byte of a varint counts
/// as a field. The metadata of a partition with three replicas has 14.
const FIELDS_MAX: usize = 1 << 22;
/// Position of the bits in a varint's fourth byte, of which the lowest is the last one below [`FIELDS_MAX`].
const FOURTH_BYTE: u32 = 21;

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
    let body = |frame: &mut BytesMut| request.encode(frame, version).map_err(|error| error.to_string());
    framed(correlation, (Q::KEY, version, Q::header_version(version)), client_id, &body)
}

/// Like [`encode`], for the body of a request in version 0.
pub(crate) fn encode_v0(
    correlation: i32,
    key: ApiKey,
    client_id: &StrBytes,
    body: &[u8],
) -> Result<Bytes, RequestError> {
    framed(correlation, (key as i16, 0, 1), client_id, &|frame| {
        frame.put_slice(body);
        Ok(())
    })
}

fn framed(
    correlation: i32,
    (key, version, header_version): (i16, i16, i16),
    client_id: &StrBytes,
    body: &dyn Fn(&mut BytesMut) -> Result<(), String>,
) -> Result<Bytes, RequestError> {
    let header = RequestHeader::default()
        .with_request_api_key(key)
        .with_request_api_version(version)
        .with_correlation_id(correlation)
        .with_client_id(Some(client_id.clone()));
    let mut frame = BytesMut::with_capacity(INITIAL_BYTES);
    frame.put_i32(0);
    header.encode(&mut frame, header_version).map_err(|error| RequestError::NotSent(error.to_string()))?;
    body(&mut frame).map_err(RequestError::NotSent)?;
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
    while bytes.len() < length {
        let missing = length - bytes.len();
        if bytes.len() == bytes.capacity() {
            bytes.reserve_exact(missing.min(bytes.len() * GROWTH));
        }
        io.read_buf(&mut (&mut bytes).limit(missing)).await.ok().filter(|read| *read > 0)?;
    }
    Some(Bytes::from(bytes))
}

/// Decodes a frame from [`read`] into its correlation id and the response.
///
/// # Errors
/// [`RequestError::Malformed`], even if bytes are left over.
pub fn decode<Q: Request>(version: i16, frame: Bytes) -> Result<(i32, Q::Response), RequestError> {
    let malformed =
        |what: String| RequestError::Malformed(format!("key {} version {version}: {what}", Q::KEY));
    let failed = |input: &BoundedInput, error: String| match input.is_spent() {
        true => malformed(format!("more than {FIELDS_MAX} fields")),
        false => malformed(error),
    };
    // A header has no array.
    let mut input = BoundedInput::new(frame, i32::MAX);
    let header = ResponseHeader::decode(&mut input, Q::Response::header_version(version));
    let header = header.map_err(|error| failed(&input, error.to_string()))?;
    let body = input.bytes;
    let pass = |input: &mut BoundedInput| {
        let response = Q::Response::decode(input, version);
        let response = response.map_err(|error| failed(input, error.to_string()))?;
        match input.bytes.len() {
            0 => Ok(response),
            left => Err(failed(input, format!("{left} bytes left over"))),
        }
    };
    let mut input = BoundedInput::new(body.clone(), body.len().clamp(HARMLESS_LENGTH, FIELDS_MAX) as i32);
    let mut response = pass(&mut input)?;
    if input.has_clamped {
        drop(response);
        response = pass(&mut BoundedInput::new(body, i32::MAX))?;
    }
    Ok((header.correlation_id, response))
}

/// Input that hides large lengths from `kafka-protocol`, which reserves room for as many elements as an array
/// declares, and that ends after [`FIELDS_MAX`] fields. Records may be longer than any array, so the hidden part of a
/// length is added again if the decoder next takes that many bytes.
///
/// A varint is always a length or a tag. It is refused if it exceeds the input, and else lowered below [`FIELDS_MAX`].
/// A 32-bit integer may also be a value, and is clamped to a number of elements that cannot be read: decoding then
/// fails if it was the length of an array, and otherwise must be repeated to get the true value.
struct BoundedInput {
    bytes: Bytes,
    varint_max: u64,
    integer_max: i32,
    has_clamped: bool,
    /// The incomplete varint that was read last, and the position of its next bits.
    varint: (u64, u32),
    /// The amount by which the last field was lowered.
    hidden: usize,
    fields: usize,
}

impl BoundedInput {
    fn new(bytes: Bytes, integer_max: i32) -> BoundedInput {
        let varint_max = bytes.len().clamp(HARMLESS_LENGTH, RESPONSE_BYTES_MAX as usize) as u64;
        BoundedInput {
            bytes,
            varint_max,
            integer_max,
            has_clamped: false,
            varint: (0, 0),
            hidden: 0,
            fields: 0,
        }
    }

    fn is_spent(&self) -> bool {
        self.fields >= FIELDS_MAX
    }

    fn count_field(&mut self) {
        self.fields += 1;
        self.hidden = 0;
    }

    fn try_array<const N: usize>(&mut self) -> Result<[u8; N], TryGetError> {
        let mut array = [0; N];
        self.try_copy_to_slice(&mut array).map(|()| array)
    }
}

impl Buf for BoundedInput {
    fn remaining(&self) -> usize {
        self.chunk().len()
    }

    fn chunk(&self) -> &[u8] {
        if self.is_spent() { &[] } else { self.bytes.chunk() }
    }

    fn advance(&mut self, count: usize) {
        self.count_field();
        self.bytes.advance(count);
    }

    /// The decoder calls this only for varints and booleans.
    fn try_get_u8(&mut self) -> Result<u8, TryGetError> {
        let [byte] = self.try_array::<1>()?;
        let (low_bits, shift) = self.varint;
        let value = low_bits + (u64::from(byte & 0x7f) << shift);
        self.varint = if byte < 0x80 { (0, 0) } else { (value, (shift + 7).min(35)) };
        if value > self.varint_max {
            return Err(TryGetError { requested: value as usize, available: self.remaining() });
        }
        self.hidden = ((value >> FOURTH_BYTE).saturating_sub(1) << FOURTH_BYTE) as usize;
        Ok(if shift == FOURTH_BYTE && self.hidden > 0 { (byte & 0x80) | 1 } else { byte })
    }

    fn try_get_i32(&mut self) -> Result<i32, TryGetError> {
        let value = i32::from_be_bytes(self.try_array()?);
        let shown = value.min(self.integer_max);
        self.has_clamped |= shown < value;
        self.hidden = (value - shown) as usize;
        Ok(shown)
    }
}

impl ByteBuf for BoundedInput {
    fn peek_bytes(&mut self, range: Range<usize>) -> Bytes {
        self.bytes.peek_bytes(range)
    }

    fn get_bytes(&mut self, size: usize) -> Bytes {
        self.count_field();
        self.bytes.get_bytes(size)
    }

    fn try_get_bytes(&mut self, size: usize) -> Result<Bytes, NotEnoughBytesError> {
        let size = size.saturating_add(self.hidden);
        if size > self.remaining() { Err(NotEnoughBytesError) } else { Ok(self.get_bytes(size)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::framed;
    use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
    use kafka_protocol::messages::{FetchRequest, FetchResponse, SaslHandshakeRequest};

    #[test]
    fn the_decoder_sees_no_length_above_the_limit_of_fields() {
        let input = |length: [u8; 4]| {
            BoundedInput::new([&length[..], &vec![0; 16 << 20]].concat().into(), FIELDS_MAX as i32)
        };
        assert_eq!(input([0, 0xff, 0xff, 0xff]).try_get_i32().ok(), Some(FIELDS_MAX as i32));
        let mut varint = input([0xff, 0xff, 0xff, 0x07]);
        assert_eq!([(); 4].map(|()| varint.try_get_u8().unwrap()), [0xff, 0xff, 0xff, 0x01]);
    }

    #[test]
    fn a_response_with_millions_of_elements_is_an_error() {
        // Correlation id, error code, and an array of empty strings.
        let frame = [&[0; 6][..], &(FIELDS_MAX as i32).to_be_bytes(), &vec![0; 2 * FIELDS_MAX]].concat();
        let error = decode::<SaslHandshakeRequest>(1, frame.into()).unwrap_err();
        assert!(error.to_string().contains("fields"), "{error}");
    }

    #[test]
    fn records_may_be_longer_than_any_array() {
        let data = |bytes| PartitionData::default().with_records(Some(vec![7_u8; bytes].into()));
        let partitions = vec![data(FIELDS_MAX - 1), data(2 * FIELDS_MAX + 5), data(3)];
        let topic = FetchableTopicResponse::default().with_partitions(partitions);
        let response = FetchResponse::default().with_session_id(i32::MAX).with_responses(vec![topic]);
        for version in [11, 12] {
            let frame = Bytes::from(framed(i32::MAX, version, response.clone())).slice(4..);
            assert!(decode::<FetchRequest>(version, frame).unwrap() == (i32::MAX, response.clone()));
        }
    }
}
