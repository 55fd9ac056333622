//! The body of the responses that carry records.
//!
//! tonic would copy each response into a buffer, and keep that buffer for as long as the stream lives. Here the batches
//! stay where they were read, between the few bytes of protobuf around them, and hold their part of the budget until
//! they are written.

use bytes::{BufMut, Bytes, BytesMut};
use futures::{StreamExt, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use parking_lot::Mutex;
use prost::Message;
use prost::encoding::{self, WireType};
use std::sync::Arc;
use strandline_limits::InFlight;
use strandline_wire::v1;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{self, HeaderMap};

/// Field numbers in the .proto file.
const PARTITIONS: u32 = 2;
const BATCHES: u32 = 6;
/// Smaller batches are copied, which costs less than a frame of their own.
const COPIED_BYTES_MAX: usize = 16 << 10;
/// Size at which batches are cut. The end of each piece shows that the client still reads.
const PIECE_BYTES: usize = 256 << 10;

/// A response with its memory, or the error that ends the stream.
pub type Outgoing = Result<(v1::FetchResponse, Option<InFlight>), Status>;

/// The stream that tonic gets in place of the responses.
pub type Placeholder<T = v1::FetchResponse> = stream::Empty<Result<T, Status>>;

#[derive(Clone)]
struct OwnBody(Arc<Mutex<Option<Body>>>);

/// Returns the result for tonic. It carries the real body to [`put_in_place`].
pub fn respond(responses: mpsc::Receiver<Outgoing>) -> tonic::Response<Placeholder> {
    let frames = stream::unfold(Some(responses), async |responses| {
        let mut responses = responses?;
        let status = match responses.recv().await {
            Some(Ok((response, memory))) => {
                let frames = encode(response).into_iter().map(|piece| Ok(data(piece, memory.as_ref())));
                return Some((frames.collect::<Vec<Result<_, Status>>>(), Some(responses)));
            }
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        Some((vec![trailers(&status)], None))
    });
    carry(Body::new(StreamBody::new(frames.flat_map(stream::iter))))
}

/// Like [`respond`] for a stream with one response, which is copied. The stream ends when `end` completes.
pub fn respond_once<T: Message>(
    response: T,
    memory: Option<InFlight>,
    end: impl Future<Output = ()> + Send + 'static,
) -> tonic::Response<Placeholder<T>> {
    let length = response.encoded_len();
    let mut encoded = BytesMut::with_capacity(5 + length);
    encoded.put_u8(0);
    encoded.put_u32(u32::try_from(length).expect("responses are bounded"));
    response.encode_raw(&mut encoded);
    let encoded = encoded.freeze();
    let pieces = encoded.chunks(PIECE_BYTES).map(|piece| encoded.slice_ref(piece));
    let frames: Vec<_> = pieces.map(|piece| Ok(data(piece, memory.as_ref()))).collect();
    let end = stream::once(end).map(|()| trailers(&Status::ok("")));
    carry(Body::new(StreamBody::new(stream::iter(frames).chain(end))))
}

fn data(piece: Bytes, memory: Option<&InFlight>) -> Frame<Bytes> {
    Frame::data(match memory {
        Some(memory) => memory.attach(piece),
        None => piece,
    })
}

fn trailers(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
}

fn carry<T>(body: Body) -> tonic::Response<Placeholder<T>> {
    let mut response = tonic::Response::new(stream::empty());
    response.extensions_mut().insert(OwnBody(Arc::new(Mutex::new(Some(body)))));
    response
}

/// Replaces the body of a response that [`respond`] has made. Other responses pass unchanged.
pub fn put_in_place(mut response: http::Response<Body>) -> http::Response<Body> {
    if let Some(body) = response.extensions_mut().remove::<OwnBody>().and_then(|body| body.0.lock().take()) {
        *response.body_mut() = body;
    }
    response
}

/// Encodes a response with the prefix of a gRPC message.
fn encode(mut response: v1::FetchResponse) -> Vec<Bytes> {
    let length = u32::try_from(response.encoded_len()).expect("responses are bounded");
    let partitions = std::mem::take(&mut response.partitions);
    let mut pieces = Vec::new();
    let mut open = BytesMut::with_capacity(16 + 64 * partitions.len());
    open.put_u8(0);
    open.put_u32(length);
    response.encode_raw(&mut open);
    for mut partition in partitions {
        encoding::encode_key(PARTITIONS, WireType::LengthDelimited, &mut open);
        encoding::encode_varint(partition.encoded_len() as u64, &mut open);
        if partition.batches.len() <= COPIED_BYTES_MAX {
            partition.encode_raw(&mut open);
            continue;
        }
        let mut batches = std::mem::take(&mut partition.batches);
        partition.encode_raw(&mut open);
        encoding::encode_key(BATCHES, WireType::LengthDelimited, &mut open);
        encoding::encode_varint(batches.len() as u64, &mut open);
        pieces.push(open.split().freeze());
        while !batches.is_empty() {
            pieces.push(batches.split_to(batches.len().min(PIECE_BYTES)));
        }
    }
    if !open.is_empty() {
        pieces.push(open.freeze());
    }
    pieces
}
