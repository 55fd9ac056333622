//! Encoding of Fetch responses, versions 4 to 18. It is written by hand because `kafka-protocol` copies the
//! record batches into the response; here the records of each partition are a separate piece after the bytes
//! that precede them.
//!
//! ```text
//! throttle time, error (7+), session (7+)
//! topics:      name (to 12) or id (13+)
//!   partitions: number, error, high watermark, last stable offset, log start (5+), aborted transactions,
//!               preferred replica (11+), records
//!               tagged (12+): 0 diverging epoch, 1 current leader
//! tagged (16+): 0 addresses of the leaders named above; for a mirror (12+): the mark of the registry
//! ```
//!
//! Records are never null, but empty: librdkafka rejects null.

use super::{Code, Node};
use crate::context::meters::records_in;
use crate::front::kafka::encoded_response::{EncodedResponse, Piece};
use crate::front::kafka::fetch_set::{SentOffsets, TopicKey};
use crate::link::catalog::tags::STATE_TAG;
use bytes::{BufMut, Bytes, BytesMut};
use strandline_record::AbortedTransaction;
use strandline_storage::PinnedBatches;

const FLEXIBLE: i16 = 12;
const SESSIONS: i16 = 7;
const LOG_START: i16 = 5;
const PREFERRED_REPLICA: i16 = 11;
const NODE_ENDPOINTS: i16 = 16;

/// Response for one partition.
#[derive(Debug)]
pub struct PartitionResponse {
    pub number: i32,
    pub code: Code,
    pub high_watermark: i64,
    pub stable_end: i64,
    pub log_start: i64,
    /// The aborted transactions in `records`, for a client that reads only committed ones.
    pub aborted: Vec<AbortedTransaction>,
    /// Epoch and end offset after which the client's log diverges (KIP-320).
    pub diverging: Option<(i32, i64)>,
    /// The current leader and its epoch, if it is another broker (KIP-951).
    pub leader: Option<(i32, i32)>,
    /// The broker to read from instead (KIP-392), or -1.
    pub preferred_replica: i32,
    pub records: Records,
    /// Sent in place of `records` if there are none: a batch at the last offset that was skipped.
    pub skipped: Bytes,
}

impl PartitionResponse {
    pub fn error(number: i32, code: Code) -> Self {
        PartitionResponse {
            number,
            code,
            high_watermark: -1,
            stable_end: -1,
            log_start: -1,
            aborted: Vec::new(),
            diverging: None,
            leader: None,
            preferred_replica: -1,
            records: Records::default(),
            skipped: Bytes::new(),
        }
    }

    /// The offsets that a fetch session compares with those of its last response.
    pub fn offsets(&self) -> SentOffsets {
        SentOffsets {
            high_watermark: self.high_watermark,
            stable_end: self.stable_end,
            log_start: self.log_start,
        }
    }
}

/// The batches of one partition.
#[derive(Debug)]
pub enum Records {
    Memory(Bytes),
    Pinned(PinnedBatches),
}

impl Default for Records {
    fn default() -> Self {
        Records::Memory(Bytes::new())
    }
}

impl Records {
    /// Size in bytes.
    pub fn len(&self) -> usize {
        match self {
            Records::Memory(bytes) => bytes.len(),
            Records::Pinned(pinned) => pinned.size_in_bytes(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of records.
    pub fn count(&self) -> u64 {
        match self {
            Records::Memory(bytes) => records_in(bytes),
            Records::Pinned(pinned) => {
                pinned.headers.iter().map(|header| u64::try_from(header.count()).unwrap_or(0)).sum()
            }
        }
    }
}

/// The fields of a response besides its partitions.
pub struct FetchResponseFields<'a> {
    pub version: i16,
    pub correlation: i32,
    pub throttle_ms: i32,
    pub code: Code,
    pub session: i32,
    /// Whether the client reads only committed records. It then gets a list of aborted transactions.
    pub read_committed: bool,
    /// Leaders that the partitions name.
    pub endpoints: &'a [Node],
    /// For a mirror, which copies new schemas before it takes the records.
    pub registry_mark: Option<[u8; 16]>,
}

impl FetchResponseFields<'_> {
    /// Encodes the response. Consecutive partitions of the same topic are written together.
    pub fn encode(&self, mut partitions: Vec<(TopicKey, PartitionResponse)>) -> EncodedResponse {
        let mut out = Pieces::begin(self.correlation);
        let flexible = self.version >= FLEXIBLE;
        if flexible {
            out.open.put_u8(0);
        }
        out.open.put_i32(self.throttle_ms);
        if self.version >= SESSIONS {
            out.open.put_i16(self.code);
            out.open.put_i32(self.session);
        }
        let topics: Vec<_> = partitions.chunk_by_mut(|(a, _), (b, _)| a == b).collect();
        self.count(&mut out.open, topics.len());
        for topic in topics {
            match &topic[0].0 {
                TopicKey::Name(name) => self.text(&mut out.open, name),
                TopicKey::Id(id) => out.open.put_slice(id.as_bytes()),
            }
            self.count(&mut out.open, topic.len());
            for (_, partition) in topic {
                self.partition(&mut out, partition);
            }
            if flexible {
                out.open.put_u8(0);
            }
        }
        if flexible {
            self.last_tags(&mut out.open);
        }
        out.finish()
    }

    fn partition(&self, out: &mut Pieces, partition: &mut PartitionResponse) {
        let open = &mut out.open;
        open.put_i32(partition.number);
        open.put_i16(partition.code);
        open.put_i64(partition.high_watermark);
        open.put_i64(partition.stable_end);
        if self.version >= LOG_START {
            open.put_i64(partition.log_start);
        }
        match (self.read_committed, self.version >= FLEXIBLE) {
            (true, _) => self.aborted(open, &partition.aborted),
            (false, true) => open.put_u8(0),
            (false, false) => open.put_i32(-1),
        }
        if self.version >= PREFERRED_REPLICA {
            open.put_i32(partition.preferred_replica);
        }
        let records = if partition.records.is_empty() {
            Records::Memory(partition.skipped.clone())
        } else {
            std::mem::take(&mut partition.records)
        };
        match self.version >= FLEXIBLE {
            true => varint(open, records.len() as u32 + 1),
            false => open.put_i32(records.len() as i32),
        }
        match records {
            Records::Memory(bytes) => out.records(&bytes),
            Records::Pinned(pinned) => out.pinned(pinned),
        }
        if self.version >= FLEXIBLE {
            tags(&mut out.open, partition, self.version >= NODE_ENDPOINTS);
        }
    }

    fn aborted(&self, out: &mut BytesMut, aborted: &[AbortedTransaction]) {
        self.count(out, aborted.len());
        for transaction in aborted {
            out.put_i64(transaction.producer.get());
            out.put_i64(transaction.first_offset.get());
            if self.version >= FLEXIBLE {
                out.put_u8(0);
            }
        }
    }

    fn last_tags(&self, out: &mut BytesMut) {
        let has_endpoints = self.version >= NODE_ENDPOINTS && !self.endpoints.is_empty();
        out.put_u8(u8::from(has_endpoints) + u8::from(self.registry_mark.is_some()));
        if has_endpoints {
            self.endpoints(out);
        }
        if let Some(mark) = &self.registry_mark {
            tagged(out, STATE_TAG.cast_unsigned(), mark);
        }
    }

    fn endpoints(&self, out: &mut BytesMut) {
        let mut field = BytesMut::new();
        self.count(&mut field, self.endpoints.len());
        for Node { id, host, port, rack } in self.endpoints {
            field.put_i32(id.0);
            self.text(&mut field, host);
            field.put_i32(*port);
            match rack {
                Some(rack) => self.text(&mut field, rack),
                None => field.put_u8(0),
            }
            field.put_u8(0);
        }
        tagged(out, 0, &field);
    }

    fn count(&self, out: &mut BytesMut, count: usize) {
        match self.version >= FLEXIBLE {
            true => varint(out, count as u32 + 1),
            false => out.put_i32(count as i32),
        }
    }

    fn text(&self, out: &mut BytesMut, text: &str) {
        match self.version >= FLEXIBLE {
            true => varint(out, text.len() as u32 + 1),
            false => out.put_i16(text.len() as i16),
        }
        out.put_slice(text.as_bytes());
    }
}

/// Writes the tagged fields of a partition. Like Kafka, it names a leader only if the response can also
/// contain its address: a client may connect at once (kafka-python does, and fails if it does not know the
/// broker).
fn tags(out: &mut BytesMut, partition: &PartitionResponse, names_leaders: bool) {
    let mut fields = Vec::new();
    if let Some((epoch, end)) = partition.diverging {
        let mut field = BytesMut::new();
        field.put_i32(epoch);
        field.put_i64(end);
        field.put_u8(0);
        fields.push((0, field));
    }
    if let Some((leader, epoch)) = partition.leader.filter(|_| names_leaders) {
        let mut field = BytesMut::new();
        field.put_i32(leader);
        field.put_i32(epoch);
        field.put_u8(0);
        fields.push((1, field));
    }
    varint(out, fields.len() as u32);
    for (number, field) in fields {
        tagged(out, number, &field);
    }
}

fn tagged(out: &mut BytesMut, number: u32, field: &[u8]) {
    varint(out, number);
    varint(out, field.len() as u32);
    out.put_slice(field);
}

pub(super) fn varint(out: &mut BytesMut, mut value: u32) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// Finished pieces, and the piece that is being written.
pub(super) struct Pieces {
    pub open: BytesMut,
    first: Option<BytesMut>,
    others: Vec<Piece>,
}

impl Pieces {
    /// Begins a response with its correlation id.
    pub fn begin(correlation: i32) -> Self {
        let mut open = EncodedResponse::begin();
        open.put_i32(correlation);
        Pieces { open, first: None, others: Vec::new() }
    }

    pub fn records(&mut self, records: &Bytes) {
        if records.is_empty() {
            return;
        }
        self.close();
        self.others.push(Piece::Memory(records.clone()));
    }

    fn pinned(&mut self, batches: PinnedBatches) {
        self.close();
        self.others.extend(batches.pieces.into_iter().map(Piece::Pinned));
    }

    fn close(&mut self) {
        let closed = std::mem::take(&mut self.open);
        match self.first {
            None => self.first = Some(closed),
            Some(_) => self.others.push(Piece::Memory(closed.freeze())),
        }
    }

    pub fn finish(mut self) -> EncodedResponse {
        self.close();
        EncodedResponse::new(self.first.expect("closed above"), self.others)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kafka_protocol::messages::{BrokerId, FetchResponse, ResponseHeader};
    use kafka_protocol::protocol::{Decodable, HeaderVersion, StrBytes};
    use strandline_record::{Offset, ProducerId};
    use uuid::Uuid;

    fn bytes_of(response: EncodedResponse) -> Bytes {
        let mut bytes =
            Bytes::from(response.pieces().filter_map(Piece::in_memory).collect::<Vec<_>>().concat());
        let length = bytes.split_to(4);
        assert_eq!(u32::from_be_bytes(length[..].try_into().unwrap()) as usize, bytes.len());
        bytes
    }

    #[test]
    fn the_library_decodes_every_version_correctly() {
        let id = Uuid::from_u128(7);
        let records = Bytes::from(vec![5; 300]);
        let full = || PartitionResponse {
            high_watermark: 12,
            stable_end: 10,
            log_start: 3,
            aborted: vec![
                AbortedTransaction {
                    producer: ProducerId(8),
                    first_offset: Offset(4),
                    marker_offset: Offset(6)
                };
                2
            ],
            preferred_replica: 2,
            records: Records::Memory(records.clone()),
            ..PartitionResponse::error(1, 0)
        };
        let moved = || PartitionResponse {
            leader: Some((9, 4)),
            diverging: Some((3, 11)),
            ..PartitionResponse::error(2, 6)
        };
        let endpoints =
            [Node { id: BrokerId(9), host: StrBytes::from_static_str("there"), port: 9094, rack: None }];
        for version in 4..=18 {
            let topic = || if version >= 13 { TopicKey::Id(id) } else { TopicKey::Name("t".into()) };
            let partitions = vec![(topic(), full()), (topic(), moved())];
            let response = FetchResponseFields {
                version,
                correlation: 77,
                throttle_ms: 5,
                code: 0,
                session: 6,
                read_committed: version % 2 == 0,
                endpoints: &endpoints,
                registry_mark: (version % 3 == 0).then_some([7; 16]),
            };
            let mut bytes = bytes_of(response.encode(partitions));
            let header = ResponseHeader::decode(&mut bytes, FetchResponse::header_version(version)).unwrap();
            let read = FetchResponse::decode(&mut bytes, version).unwrap();
            assert!(bytes.is_empty(), "version {version} leaves {} bytes", bytes.len());
            assert_eq!((header.correlation_id, read.throttle_time_ms), (77, 5));
            assert_eq!(read.session_id, if version >= 7 { 6 } else { 0 });
            assert_eq!((read.responses.len(), read.responses[0].partitions.len()), (1, 2));
            let topic = &read.responses[0];
            match version >= 13 {
                true => assert_eq!(topic.topic_id, id),
                false => assert_eq!(&**topic.topic, "t"),
            }
            let first = &topic.partitions[0];
            let second = &topic.partitions[1];
            assert_eq!((first.partition_index, first.error_code, first.high_watermark), (1, 0, 12));
            assert_eq!(first.last_stable_offset, 10);
            assert_eq!(first.log_start_offset, if version >= 5 { 3 } else { -1 });
            assert_eq!(first.records.as_ref(), Some(&records));
            let aborted = first.aborted_transactions.as_ref();
            let aborted =
                aborted.map(|all| all.iter().map(|it| (it.producer_id.0, it.first_offset)).collect());
            assert_eq!(aborted, (version % 2 == 0).then(|| vec![(8, 4); 2]), "version {version}");
            assert_eq!(first.preferred_read_replica.0, if version >= 11 { 2 } else { -1 });
            assert_eq!((second.error_code, second.records.as_ref()), (6, Some(&Bytes::new())));
            if version >= 12 {
                assert_eq!((second.diverging_epoch.epoch, second.diverging_epoch.end_offset), (3, 11));
            }
            let leader = (second.current_leader.leader_id.0, second.current_leader.leader_epoch);
            assert_eq!(leader, if version >= 16 { (9, 4) } else { (-1, -1) });
            if version >= 16 {
                assert_eq!((&*read.node_endpoints[0].host, read.node_endpoints[0].port), ("there", 9094));
            }
        }
    }
}
