//! The judge's gRPC client. It calls any method without the SDK, which caches metadata and retries.

use super::caller::Observation;
use super::kafka::batch;
use crate::common::GUARD;
use bytes::{Buf, BufMut, Bytes};
use futures::channel::mpsc::{self, UnboundedSender};
use serde_json::Value;
use std::collections::BTreeMap;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder, Streaming};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The first bytes of an `Error` with the code ACCESS_DENIED and a message.
const ACCESS_DENIED: [u8; 3] = [0x08, 45, 0x12];

pub struct Grpc {
    client: tonic::client::Grpc<Channel>,
    /// The id of the topic `t`.
    topic_id: [u8; 16],
    /// Streams by their method. They stay open while roles change.
    streams: BTreeMap<String, OpenCall>,
}

struct OpenCall {
    requests: UnboundedSender<Bytes>,
    responses: Streaming<Bytes>,
}

impl Grpc {
    pub fn new(address: &str, topic_id: [u8; 16]) -> Grpc {
        let channel = Channel::from_shared(format!("http://{address}")).expect("an address").connect_lazy();
        Grpc { client: tonic::client::Grpc::new(channel), topic_id, streams: BTreeMap::new() }
    }

    /// Closes the streams, each of which keeps the credentials with which it began.
    pub fn close_streams(&mut self) {
        self.streams.clear();
    }

    pub async fn send(
        &mut self,
        authorization: &str,
        method: &str,
        is_stream: bool,
        body: &Value,
    ) -> Observation {
        let message = Bytes::from(self.encode(body));
        let response = tokio::time::timeout(GUARD, self.exchange(authorization, method, is_stream, message));
        match response.await.expect("a response in time") {
            Ok(response) => {
                let is_denied = response.windows(ACCESS_DENIED.len()).any(|bytes| bytes == ACCESS_DENIED);
                Observation::new(!is_denied, "Ok".to_owned(), &String::from_utf8_lossy(&response))
            }
            Err(status) => {
                let is_denied = matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated);
                Observation::new(!is_denied, format!("{:?}", status.code()), status.message())
            }
        }
    }

    async fn exchange(
        &mut self,
        authorization: &str,
        method: &str,
        is_stream: bool,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let mut call = if let Some(call) = self.streams.remove(method) {
            // If the node has closed the stream, the next response says why.
            let _ = call.requests.unbounded_send(message);
            call
        } else {
            let (requests, queued) = mpsc::unbounded();
            requests.unbounded_send(message).expect("the receiver exists");
            if !is_stream {
                requests.close_channel();
            }
            let mut request = tonic::Request::new(queued);
            request.metadata_mut().insert("authorization", authorization.parse().expect("it is ASCII"));
            let path = format!("/strandline.v1.{method}").parse().expect("a path");
            self.client.ready().await.expect("the node listens");
            let responses = self.client.streaming(request, path, RawCodec).await?.into_inner();
            OpenCall { requests, responses }
        };
        let response = call.responses.message().await?;
        let response = response.ok_or_else(|| Status::aborted("the stream has ended"))?;
        if is_stream {
            self.streams.insert(method.to_owned(), call);
        }
        Ok(response)
    }

    /// Encodes an object whose keys are `NAME=NUMBER` as a protobuf message.
    fn encode(&self, message: &Value) -> Vec<u8> {
        let mut encoded = Vec::new();
        for (key, value) in message.as_object().expect("a message") {
            let number: u64 = key.split_once('=').and_then(|(_, number)| number.parse().ok()).expect(key);
            if let Some(integer) = value.as_i64() {
                put_varint(&mut encoded, number << 3);
                put_varint(&mut encoded, integer as u64);
                continue;
            }
            let bytes = match value.as_str() {
                Some("$t") => self.topic_id.to_vec(),
                Some("$batch") => batch(&["x"]).to_vec(),
                Some(text) => text.as_bytes().to_vec(),
                None => self.encode(value),
            };
            put_varint(&mut encoded, (number << 3) | 2);
            put_varint(&mut encoded, bytes.len() as u64);
            encoded.extend(bytes);
        }
        encoded
    }
}

fn put_varint(encoded: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        encoded.push((value as u8) | 0x80);
        value >>= 7;
    }
    encoded.push(value as u8);
}

/// Passes encoded messages through.
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = RawCodec;
    type Decoder = RawCodec;

    fn encoder(&mut self) -> RawCodec {
        RawCodec
    }

    fn decoder(&mut self) -> RawCodec {
        RawCodec
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, target: &mut EncodeBuf<'_>) -> Result<(), Status> {
        target.put_slice(&message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(source.copy_to_bytes(source.remaining())))
    }
}
