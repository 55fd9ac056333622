//! Writes in the Kafka protocol: Produce requests.

use super::{AWAITED_MAX, Frames, Partition};
use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, ProduceResponse, ResponseHeader};
use kafka_protocol::protocol::{Decodable, HeaderVersion};
use std::collections::VecDeque;

/// A request begins with its API key, version and correlation id.
const REQUEST_START_BYTES: usize = 8;
/// Enough for a response about tens of thousands of partitions.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub struct Writes {
    requests: Frames<4, 0, 4>,
    responses: Frames<4, 0, 4>,
    /// Correlation ids and versions.
    awaited: VecDeque<([u8; 4], i16)>,
}

impl Writes {
    pub fn requests(&mut self, bytes: &[u8], watch: bool) {
        self.requests.push(bytes, if watch { REQUEST_START_BYTES } else { 0 }, |_, start| {
            if let &[k0, k1, v0, v1, c0, c1, c2, c3] = start
                && i16::from_be_bytes([k0, k1]) == ApiKey::Produce as i16
            {
                self.awaited.truncate(AWAITED_MAX - 1);
                self.awaited.push_front(([c0, c1, c2, c3], i16::from_be_bytes([v0, v1])));
            }
        });
    }

    pub fn responses(&mut self, bytes: &[u8], wanted: Option<&Partition>) -> bool {
        let mut acknowledged = false;
        let keep = if self.awaited.is_empty() { 0 } else { RESPONSE_BYTES_MAX };
        self.responses.push(bytes, keep, |_, response| {
            let at = self.awaited.iter().position(|(id, _)| response.starts_with(id));
            if let Some((_, version)) = at.and_then(|at| self.awaited.remove(at)) {
                acknowledged |= is_stored(Bytes::copy_from_slice(response), version, wanted);
            }
        });
        acknowledged
    }
}

fn is_stored(mut response: Bytes, version: i16, wanted: Option<&Partition>) -> bool {
    ResponseHeader::decode(&mut response, ProduceResponse::header_version(version)).is_ok()
        && ProduceResponse::decode(&mut response, version).is_ok_and(|response| {
            let topics = response.responses.iter().filter(|topic| {
                wanted.is_none_or(|wanted| {
                    topic.name.as_str() == wanted.topic || topic.topic_id == wanted.topic_id.0
                })
            });
            let mut results = topics.flat_map(|topic| &topic.partition_responses);
            results.any(|result| {
                result.error_code == 0 && wanted.is_none_or(|wanted| wanted.partition == result.index)
            })
        })
}
