//! Recognizes writes of records, and the responses that acknowledge them, in the bytes of a client's connection.
//!
//! A refusal does not count: the point of a dropped response is that the write is stored. Bytes that are not the
//! expected protocol are ignored, with bounded memory.

mod grpc;
mod http;
mod kafka;

use crate::commands::dev::addresses::Port;
use serde::Serialize;
use strandline_client::TopicId;

/// Maximum writes of a connection whose responses are awaited. Those with `acks=0` never get one.
const AWAITED_MAX: usize = 1024;

/// A partition. Responses name its topic by name or by id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Partition {
    pub topic: String,
    #[serde(skip)]
    pub topic_id: TopicId,
    pub partition: i32,
}

/// The state of one connection.
pub enum Writes {
    Kafka(kafka::Writes),
    Grpc(grpc::Writes),
    Http(http::Writes),
    None,
}

impl Writes {
    pub fn at(port: Port) -> Writes {
        match port {
            Port::Kafka => Writes::Kafka(kafka::Writes::default()),
            Port::Grpc => Writes::Grpc(grpc::Writes::default()),
            Port::Http => Writes::Http(http::Writes::default()),
            Port::Peer => Writes::None,
        }
    }

    /// Takes the next bytes of the client. If `watch` is set, the responses to writes in them are awaited.
    pub fn requests(&mut self, bytes: &[u8], watch: bool) {
        match self {
            Writes::Kafka(writes) => writes.requests(bytes, watch),
            Writes::Grpc(writes) => writes.requests(bytes, watch),
            Writes::Http(writes) => writes.requests(bytes, watch),
            Writes::None => {}
        }
    }

    /// Takes the next bytes of the node, and returns whether they complete the acknowledgement of an awaited write,
    /// to the `wanted` partition or to any.
    pub fn responses(&mut self, bytes: &[u8], wanted: Option<&Partition>) -> bool {
        match self {
            Writes::Kafka(writes) => writes.responses(bytes, wanted),
            Writes::Grpc(writes) => writes.responses(bytes, wanted),
            Writes::Http(writes) => writes.responses(bytes, wanted),
            Writes::None => false,
        }
    }
}

/// Splits a stream into frames. Each has a header of `HEADER` bytes, whose bytes `FROM..TO` are the length of its
/// body, big-endian.
#[derive(Debug, Default)]
struct Frames<const HEADER: usize, const FROM: usize, const TO: usize> {
    /// The header of the current frame, and the start of its body.
    kept: Vec<u8>,
    /// Bytes of the body that are still to be kept, and that are still to come.
    to_keep: usize,
    to_come: usize,
}

impl<const HEADER: usize, const FROM: usize, const TO: usize> Frames<HEADER, FROM, TO> {
    /// Calls `complete` with the header and the start of the body of each frame that ends in `bytes`. Of the bodies
    /// that begin there, `keep` bytes are kept.
    fn push(&mut self, mut bytes: &[u8], keep: usize, mut complete: impl FnMut(&[u8], &[u8])) {
        while !bytes.is_empty() {
            if self.kept.len() < HEADER {
                let (header, rest) = bytes.split_at(bytes.len().min(HEADER - self.kept.len()));
                self.kept.extend_from_slice(header);
                bytes = rest;
                if self.kept.len() < HEADER {
                    return;
                }
                self.to_come =
                    self.kept[FROM..TO].iter().fold(0, |length, byte| (length << 8) | usize::from(*byte));
                self.to_keep = keep;
            }
            let (body, rest) = bytes.split_at(bytes.len().min(self.to_come));
            let kept = body.len().min(self.to_keep);
            self.kept.extend_from_slice(&body[..kept]);
            (self.to_keep, self.to_come, bytes) = (self.to_keep - kept, self.to_come - body.len(), rest);
            if self.to_come == 0 {
                let frame = std::mem::take(&mut self.kept);
                complete(&frame[..HEADER], &frame[HEADER..]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn frames_are_found_however_the_bytes_are_split() {
        let stream = [&[9, 0, 3][..], b"abc", &[8, 0, 0], &[7, 1, 0], &[b'x'; 256]].concat();
        for size in 1..stream.len() {
            let mut frames = Frames::<3, 1, 3>::default();
            let mut found = Vec::new();
            for chunk in stream.chunks(size) {
                frames.push(chunk, 2, |header, body| found.push((header[0], body.to_vec())));
            }
            assert_eq!(found, [(9, b"ab".to_vec()), (8, Vec::new()), (7, b"xx".to_vec())], "{size}");
        }
    }

    proptest! {
        #[test]
        fn other_bytes_are_no_acknowledgement(chunks in prop::collection::vec(prop::collection::vec(0..6_u8, 0..80), 0..20)) {
            for port in Port::ALL {
                let mut writes = Writes::at(port);
                for chunk in &chunks {
                    writes.requests(chunk, true);
                    prop_assert!(!writes.responses(chunk, None));
                }
            }
        }
    }
}
