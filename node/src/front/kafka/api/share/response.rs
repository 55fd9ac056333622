//! Encoding of the responses to the requests in [`super::request`]. Unlike `kafka-protocol`, it copies no records.
//!
//! ```text
//! ShareFetch, and without the fields in brackets ShareAcknowledge
//!   throttle time, status, duration of locks (ShareAcknowledge: 2+)
//!   topics: id; partitions: number, [status of the fetch], status of the acknowledgements, leader,
//!                           [records], [acquired: first offset, last offset, delivery count]
//!   addresses of the leaders
//! ```

use super::Status;
use super::request::RENEWALS;
use crate::front::kafka::api::Node;
use crate::front::kafka::api::fetch_response::{Pieces, varint};
use crate::front::kafka::call::Call;
use crate::front::kafka::encoded_response::EncodedResponse;
use crate::share::Delivery;
use bytes::BufMut;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_limits::Reservation;
use strandline_record::{LeaderEpoch, TopicPartition};

/// Response for one partition.
#[derive(Default)]
pub struct PartitionResponse {
    pub fetched: Status,
    pub acknowledged: Status,
    /// The leader, if it is another broker.
    pub leader: Option<(Node, LeaderEpoch)>,
    pub delivery: Delivery,
}

/// The response to ShareFetch or ShareAcknowledge.
#[derive(Default)]
pub struct SessionResponse {
    pub status: Status,
    pub lock: Duration,
    pub partitions: BTreeMap<TopicPartition, PartitionResponse>,
    pub memory: Option<Reservation>,
}

impl SessionResponse {
    pub fn encode(self, call: &Call, is_fetch: bool) -> EncodedResponse {
        if is_fetch {
            let codes = self.partitions.values().map(|partition| partition.fetched.0);
            call.connection.referrals.note_codes(codes);
        }
        let mut out = Pieces::flexible(call);
        out.status(&self.status);
        if is_fetch || call.version >= RENEWALS {
            out.open.put_i32(i32::try_from(self.lock.as_millis()).unwrap_or(i32::MAX));
        }
        let partitions: Vec<_> = self.partitions.iter().collect();
        let topics: Vec<_> = partitions.chunk_by(|(a, _), (b, _)| a.topic == b.topic).collect();
        out.structures(topics, |out, topic| {
            out.open.put_slice(topic[0].0.topic.0.as_bytes());
            out.structures(topic, |out, (tp, partition)| {
                out.open.put_i32(tp.partition.0);
                partition.encode(out, is_fetch);
            });
        });
        let leaders = self.partitions.values().filter_map(|partition| partition.leader.as_ref());
        let leaders: BTreeMap<i32, &Node> = leaders.map(|(node, _)| (node.id.0, node)).collect();
        out.structures(leaders, |out, (id, node)| {
            out.open.put_i32(id);
            out.text(Some(&node.host));
            out.open.put_i32(node.port);
            out.text(node.rack.as_deref());
        });
        out.no_tags();
        out.finish().holding(self.memory.and_then(Reservation::send))
    }
}

impl PartitionResponse {
    fn encode(&self, out: &mut Pieces, is_fetch: bool) {
        if is_fetch {
            out.status(&self.fetched);
        }
        out.status(&self.acknowledged);
        let (leader, epoch) = self.leader.as_ref().map_or((-1, -1), |(node, epoch)| (node.id.0, epoch.0));
        out.open.put_i32(leader);
        out.open.put_i32(epoch);
        out.no_tags();
        if is_fetch {
            out.length(self.delivery.batches.len());
            out.records(&self.delivery.batches);
            out.structures(&self.delivery.acquired, |out, acquired| {
                out.open.put_i64(acquired.first.0);
                out.open.put_i64(acquired.last.0);
                out.open.put_i16(i16::try_from(acquired.receipt.deliveries).unwrap_or(i16::MAX));
            });
        }
    }
}

/// The fields of flexible versions.
impl Pieces {
    /// Begins a response with its header and a throttle time of 0.
    pub(super) fn flexible(call: &Call) -> Self {
        let mut out = Pieces::begin(call.correlation());
        out.no_tags();
        out.open.put_i32(0);
        out
    }

    pub(super) fn structures<T>(
        &mut self,
        elements: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        mut fields: impl FnMut(&mut Self, T),
    ) {
        let elements = elements.into_iter();
        self.length(elements.len());
        for element in elements {
            fields(self, element);
            self.no_tags();
        }
    }

    pub(super) fn status(&mut self, (code, message): &Status) {
        self.open.put_i16(*code);
        self.text(message.as_deref());
    }

    pub(super) fn text(&mut self, text: Option<&str>) {
        let Some(text) = text else { return self.open.put_u8(0) };
        self.length(text.len());
        self.open.put_slice(text.as_bytes());
    }

    pub(super) fn no_tags(&mut self) {
        self.open.put_u8(0);
    }

    fn length(&mut self, length: usize) {
        varint(&mut self.open, length as u32 + 1);
    }
}
