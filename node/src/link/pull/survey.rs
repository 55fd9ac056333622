//! The offsets of both logs with which a join begins.

use super::partition::{Step, failure_of};
use super::session::Key;
use crate::error::ServeError;
use crate::link::remote::{CALL_TIMEOUT, EARLIEST, LATEST, RemoteError, Session};
use crate::partition::{Partition, ReadUpTo};
use futures::{StreamExt, stream};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest, ListOffsetsResponse, MetadataRequest};
use std::collections::BTreeMap;
use strandline_core::link::pull::Survey;
use strandline_kafka::requests::topic_name;
use strandline_record::{BatchHeader, BatchIter, LeaderEpoch, Offset};

/// Number of batches with records that a join compares. One is too few: after a loss, a producer's repeated batch may get
/// its old offsets by chance.
pub const TAIL_BATCHES: usize = 8;
/// A tail of large batches ends after this many bytes, and at least two batches.
const TAIL_BYTES_MAX: usize = 1 << 20;
/// Most batches of a tail, with fillers and markers.
const TAIL_READS_MAX: usize = 64;
/// Enough for all fillers with which a log may begin.
const HEAD_BYTES: usize = 256 << 10;
/// Number of local logs that are read at the same time.
const READS_AT_ONCE: usize = 4;

/// The offsets that a remote leader has listed. -1: no record is as late as the timestamp.
pub(super) struct Listing(BTreeMap<Key, Result<Offset, RemoteError>>);

/// The last batches of a log.
#[derive(Clone, Copy, Debug)]
pub struct Tail {
    pub first: Offset,
    pub bytes: usize,
    /// No batch from this offset on has committed records.
    pub records_end: Offset,
    /// The latest timestamp in the last batch with such records.
    pub newest_ms: Option<i64>,
}

/// Begins the join of each copy, or fails it. An error concerns the whole connection.
pub(super) async fn begin_joins(session: &Session, steps: &[Step]) -> Result<(), RemoteError> {
    // Read first: whatever this log has now, the other one had before it is asked.
    let reads: Vec<_> = steps.iter().map(own_side).collect();
    let own: Vec<_> = stream::iter(reads).buffered(READS_AT_ONCE).collect().await;
    let starts = list(session, steps.iter().map(|step| (step, EARLIEST)).collect()).await?;
    let ends = list(session, steps.iter().map(|step| (step, LATEST)).collect()).await?;
    let is_young = |own: &Result<(Survey, Option<i64>), ServeError>| own.as_ref().ok()?.1;
    let young = steps.iter().zip(&own).filter_map(|(step, own)| Some((step, is_young(own)?))).collect();
    let firsts = list(session, young).await?;
    for (step, own) in steps.iter().zip(own) {
        let (own, since_ms) = match own {
            Ok(own) => own,
            Err(error) => {
                step.wait(error);
                continue;
            }
        };
        let both = || {
            let remote_start = starts.bound(step)?;
            let remote_end = ends.bound(step)?;
            let first = if since_ms.is_some() { firsts.get(step)? } else { Offset::ZERO };
            // Without a record that is late enough, the copy begins at the end.
            let since = own.since.min(if first < Offset::ZERO { remote_end } else { first });
            Ok::<_, RemoteError>(Survey { remote_start, remote_end, since, ..own })
        };
        match both() {
            Ok(survey) => drop(step.report(|pull| pull.surveyed(survey))),
            Err(error) => step.fail(failure_of(&error)),
        }
    }
    Ok(())
}

/// Returns this side's offsets, and the time from which to copy if the log has yet to be started at that time. In that
/// case `since` is the offset of its first record: a time never removes records that were copied.
async fn own_side(step: &Step) -> Result<(Survey, Option<i64>), ServeError> {
    let partition = &step.copy.partition;
    let epoch = step.copy.epoch;
    let ends = partition.copy_ends()?;
    let start = ends.log_start;
    let end = ends.log_end;
    let Tail { first: tail, records_end, .. } = tail(partition, epoch, start..end, TAIL_BATCHES).await?;
    let since_ms = step.copy.linked.since_ms.filter(|_| start == Offset::ZERO);
    let since = match since_ms {
        Some(_) => first_record(partition, epoch).await?.unwrap_or(Offset(i64::MAX)),
        None => Offset::ZERO,
    };
    let since_ms = since_ms.filter(|_| since > Offset::ZERO).map(|ms| ms.max(0));
    Ok((Survey { start, end, tail, records_end, remote_start: start, remote_end: end, since }, since_ms))
}

/// Walks back from the end of `offsets` until it has passed `batches` batches with records that are not aborted.
pub async fn tail(
    partition: &Partition,
    epoch: LeaderEpoch,
    offsets: std::ops::Range<Offset>,
    batches: usize,
) -> Result<Tail, ServeError> {
    let mut tail = Tail { first: offsets.end, records_end: offsets.end, bytes: 0, newest_ms: None };
    let mut found = 0;
    for _ in 0..TAIL_READS_MAX {
        if tail.first <= offsets.start || found >= batches || found >= 2 && tail.bytes >= TAIL_BYTES_MAX {
            break;
        }
        let last = tail.first.plus(-1);
        let read = partition.read_for_copy(epoch, last, 1, ReadUpTo::LogEnd).await?;
        let Ok(header) = BatchHeader::parse(&read.batches) else { break };
        tail.first = header.base_offset().clamp(offsets.start, last);
        tail.bytes += header.size_in_bytes();
        if has_records(&header) && read.aborted.is_empty() {
            found += 1;
            tail.newest_ms = tail.newest_ms.or(Some(header.max_timestamp()));
        } else if found == 0 {
            tail.records_end = tail.first;
        }
    }
    Ok(tail)
}

/// Returns the offset at which the fillers end in a log that starts at 0; `None` if it has nothing else.
pub async fn first_record(partition: &Partition, epoch: LeaderEpoch) -> Result<Option<Offset>, ServeError> {
    let read = partition.read_for_copy(epoch, Offset::ZERO, HEAD_BYTES, ReadUpTo::LogEnd).await?;
    let first = BatchIter::new(&read.batches).flatten().find(|(header, _)| has_records(header));
    let beyond = Some(read.next_offset).filter(|next| *next < read.ends.log_end);
    Ok(first.map(|(header, _)| header.base_offset()).or(beyond))
}

fn has_records(header: &BatchHeader) -> bool {
    header.count() > 0 && !header.is_control()
}

/// The leader epoch that a request for this step names, so that a later leader refuses it; -1 for none.
pub(super) fn fence(session: &Session, step: &Step) -> i32 {
    // Before version 9 of Metadata, brokers may announce outdated epochs for good (KAFKA-9212).
    let is_reliable = session.version::<MetadataRequest>(9..=i16::MAX).is_ok();
    step.source.leader_epoch.filter(|_| is_reliable).unwrap_or(-1)
}

/// Asks the broker of a connection for one offset of each step's partition.
pub(super) async fn list(session: &Session, asked: Vec<(&Step, i64)>) -> Result<Listing, RemoteError> {
    if asked.is_empty() {
        return Ok(Listing(BTreeMap::new()));
    }
    let request = list_request(session, &asked);
    let response =
        session.call(session.version::<ListOffsetsRequest>(2..=7)?, &request, CALL_TIMEOUT).await?;
    Ok(Listing::from(response))
}

/// Builds the request for steps in the order of their partitions. Unlike `Remote::list_offsets`, it is bound to the leader
/// epoch and the connection with which the copy fetches.
pub(super) fn list_request(session: &Session, asked: &[(&Step, i64)]) -> ListOffsetsRequest {
    let topics = asked.chunk_by(|a, b| a.0.copy.partition.topic() == b.0.copy.partition.topic()).map(|run| {
        let partitions = run.iter().map(|(step, timestamp)| {
            ListOffsetsPartition::default()
                .with_partition_index(step.copy.key().1)
                .with_current_leader_epoch(fence(session, step))
                .with_timestamp(*timestamp)
        });
        let name = topic_name(run[0].0.copy.partition.topic());
        ListOffsetsTopic::default().with_name(name).with_partitions(partitions.collect())
    });
    ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(topics.collect())
}

impl From<ListOffsetsResponse> for Listing {
    fn from(response: ListOffsetsResponse) -> Self {
        let mut listed = BTreeMap::new();
        for topic in response.topics {
            let name = std::sync::Arc::<str>::from(topic.name.as_str());
            listed.extend(topic.partitions.iter().map(|it| {
                let offset = RemoteError::check(it.error_code).map(|()| Offset(it.offset));
                ((name.clone(), it.partition_index), offset)
            }));
        }
        Listing(listed)
    }
}

impl Listing {
    fn get(&self, step: &Step) -> Result<Offset, RemoteError> {
        self.0.get(&step.copy.key()).cloned().unwrap_or_else(unavailable)
    }

    /// The response to a question for the start or the end of a log.
    pub fn bound(&self, step: &Step) -> Result<Offset, RemoteError> {
        self.get(step).and_then(|offset| if offset < Offset::ZERO { unavailable() } else { Ok(offset) })
    }
}

fn unavailable() -> Result<Offset, RemoteError> {
    Err(RemoteError::Code(ResponseError::OffsetNotAvailable))
}
