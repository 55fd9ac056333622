//! Decoding of ShareFetch, ShareAcknowledge and DescribeShareGroupOffsets.
//!
//! ```text
//! group, member, session epoch
//! ShareFetch only: wait, minimum and maximum bytes, maximum records, batch size, acquire mode (2+)
//! whether it renews (2+)
//! topics: id; partitions: number; acknowledgements: first and last offset, one type or one for each offset
//! ShareFetch only: forgotten topics: id, numbers
//! ```

use crate::front::kafka::call::Decode;
use crate::front::kafka::shape::{FieldReader, ShapeError};
use bytes::{Buf, Bytes};
use kafka_protocol::messages;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_record::{PartitionId, TopicId, TopicPartition};
use uuid::Uuid;

/// From this version on, locks can be renewed (KIP-1222).
pub(super) const RENEWALS: i16 = 2;
/// A value of `share.acquire.mode` (KIP-1206).
const RECORD_LIMIT: u8 = 1;

/// ShareFetch, or ShareAcknowledge, which has the first five fields.
#[derive(Debug, Default)]
pub struct SessionRequest {
    pub group: Arc<str>,
    pub member: Arc<str>,
    pub epoch: i32,
    pub is_renewal: bool,
    pub partitions: BTreeMap<TopicPartition, Vec<AcknowledgementBatch>>,
    pub is_fetch: bool,
    pub forgotten: Vec<TopicPartition>,
    pub wait: Duration,
    pub max_bytes: usize,
    pub max_records: usize,
    /// Whether the client may ask one node at a time: with `record_limit`, or in version 1 as librdkafka does.
    pub takes_turns: bool,
}

/// Decisions about consecutive offsets, as the client sent them.
#[derive(Debug)]
pub struct AcknowledgementBatch {
    pub first: i64,
    pub last: i64,
    pub types: Vec<u8>,
}

pub struct ShareFetchRequest(pub SessionRequest);
pub struct ShareAcknowledgeRequest(pub SessionRequest);
pub struct DescribeShareGroupOffsetsRequest(pub messages::DescribeShareGroupOffsetsRequest);

impl Decode for ShareFetchRequest {
    fn from_body(body: &mut Bytes, version: i16) -> Result<Self, String> {
        decode(body, version, true).map(Self).map_err(|error| error.to_string())
    }
}

impl Decode for ShareAcknowledgeRequest {
    fn from_body(body: &mut Bytes, version: i16) -> Result<Self, String> {
        decode(body, version, false).map(Self).map_err(|error| error.to_string())
    }
}

impl Decode for DescribeShareGroupOffsetsRequest {
    /// Version 1 changes only the response.
    fn from_body(body: &mut Bytes, _: i16) -> Result<Self, String> {
        Decode::from_body(body, 0).map(Self)
    }
}

fn decode(body: &mut Bytes, version: i16, is_fetch: bool) -> Result<SessionRequest, ShapeError> {
    let mut input = FieldReader::flexible(body);
    let group = input.text()?.into();
    let member = input.text()?.into();
    let epoch = input.int32()?;
    let mut request = SessionRequest { group, member, epoch, is_fetch, ..SessionRequest::default() };
    if is_fetch {
        let mut limit = || input.int32().map(|limit| usize::try_from(limit).unwrap_or(0));
        // A fetch ends with its first records and never exceeds its maximum, which suits both acquire modes.
        let wait_ms = limit()?;
        let _min_bytes = limit()?;
        let max_bytes = limit()?;
        let max_records = limit()?;
        let _batch_size = limit()?;
        let takes_turns = version < RENEWALS || input.fixed()? == [RECORD_LIMIT];
        let wait = Duration::from_millis(wait_ms as u64);
        request = SessionRequest { wait, max_bytes, max_records, takes_turns, ..request };
    }
    request.is_renewal = version >= RENEWALS && input.fixed()? != [0];
    for_each_partition(&mut input, &mut |input, tp| {
        let batches = request.partitions.entry(tp).or_default();
        for _ in 0..input.count()? {
            let first = i64::from_be_bytes(input.fixed()?);
            let last = i64::from_be_bytes(input.fixed()?);
            batches.push(AcknowledgementBatch { first, last, types: input.bytes()?.to_vec() });
            input.tags(&[])?;
        }
        input.tags(&[])
    })?;
    if is_fetch {
        for_each_partition(&mut input, &mut |_, tp| {
            request.forgotten.push(tp);
            Ok(())
        })?;
    }
    input.tags(&[])?;
    let read = body.len() - input.rest.len();
    body.advance(read);
    Ok(request)
}

/// Reads an array of topics. `rest` reads the fields after each partition's number.
fn for_each_partition(
    input: &mut FieldReader<'_>,
    rest: &mut impl FnMut(&mut FieldReader<'_>, TopicPartition) -> Result<(), ShapeError>,
) -> Result<(), ShapeError> {
    for _ in 0..input.count()? {
        let topic = TopicId(Uuid::from_bytes(input.fixed()?));
        for _ in 0..input.count()? {
            let partition = PartitionId(input.int32()?);
            rest(input, TopicPartition { topic, partition })?;
        }
        input.tags(&[])?;
    }
    Ok(())
}
