//! The places that may have a copy of damaged records: other replicas, and the bucket of a tiered topic.

use crate::context::Context;
use crate::partition::Partition;
use bytes::Bytes;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use strandline_bucket::{Bucket, BucketError, Entry, PartitionDir, StoredObject};
use strandline_metadata::Image;
use strandline_metadata::tier::Run;
use strandline_record::{
    BatchHeader, BatchIter, BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition,
};
use strandline_storage::{PartitionLog, ReadError};
use strandline_wire::peer::read_range_reply::Outcome;
use strandline_wire::peer::{ReadRangeReply, ReadRangeRequest};
use tokio::time::timeout;
use tonic::Status;
use uuid::Uuid;

/// Size of one piece, unless a batch is larger.
const PIECE_BYTES: usize = 1 << 20;
/// Time for one piece.
const PEER_DEADLINE: Duration = Duration::from_secs(5);
const BUCKET_DEADLINE: Duration = Duration::from_secs(30);

/// One source during one round.
pub(super) struct Source {
    /// `None`: the bucket.
    pub node: Option<BrokerId>,
    /// Whether the node runs a release without the call.
    pub is_old: bool,
    /// The reason why its batches have not repaired the log.
    pub unusable: Option<String>,
    /// The failure after which this round does not ask it again.
    silence: Option<String>,
}

/// A source's response about the first of some offsets.
pub(super) enum RangeResponse {
    Has {
        batches: Bytes,
        purged_to: Offset,
        compacted_to: Offset,
    },
    /// `until` is above the first offset.
    Lacks {
        until: Offset,
        why: Outcome,
    },
    /// It may have a copy.
    Silent(String),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.node {
            Some(id) => write!(f, "node {id}"),
            None => f.write_str("the bucket"),
        }
    }
}

impl Source {
    /// Returns the sources of a partition. Those that are likely to respond come first.
    pub fn all(partition: &Partition, image: &Image, agreed: &strandline_metadata::Partition) -> Vec<Source> {
        let others = agreed.replicas.iter().filter(|id| **id != partition.context.id);
        let mut nodes: Vec<Option<BrokerId>> = others.map(|id| Some(*id)).collect();
        if image.remote_log(partition.tp).is_some() {
            nodes.push(None);
        }
        nodes.sort_by_key(|node| {
            let is_down = node.is_some_and(|id| image.broker(id).is_none_or(|broker| broker.fenced));
            (is_down, node.is_none_or(|id| !agreed.isr.contains(&id)))
        });
        nodes.into_iter().map(|node| Source { node, is_old: false, unusable: None, silence: None }).collect()
    }

    pub fn responds(&self) -> bool {
        self.silence.is_none()
    }

    /// Asks for one piece from the start of `offsets` on.
    pub async fn read(&mut self, partition: &Partition, offsets: Range<Offset>) -> RangeResponse {
        if let Some(why) = &self.silence {
            return RangeResponse::Silent(why.clone());
        }
        let Some(epoch) = partition.log.epoch_at(offsets.start) else {
            return RangeResponse::Silent("the log has changed during the repair".to_owned());
        };
        let read = match self.node {
            Some(id) => timeout(PEER_DEADLINE, Box::pin(self.read_peer(partition, id, offsets, epoch))).await,
            None => timeout(BUCKET_DEADLINE, Box::pin(read_bucket(partition, offsets, epoch))).await,
        };
        let failure = match read {
            Ok(Ok(response)) => return response,
            Ok(Err(failure)) => failure,
            Err(_) => "no response in time".to_owned(),
        };
        let why = format!("waiting for {self}, which may have a copy: {failure}");
        self.silence = Some(why.clone());
        RangeResponse::Silent(why)
    }

    async fn read_peer(
        &mut self,
        partition: &Partition,
        id: BrokerId,
        offsets: Range<Offset>,
        epoch: LeaderEpoch,
    ) -> Result<RangeResponse, String> {
        let context = &partition.context;
        let image = partition.context.image();
        let broker = image.broker(id).ok_or("it is not registered")?;
        let request = ReadRangeRequest {
            broker_id: id.0,
            topic_id: partition.wire_topic_id.clone(),
            partition: partition.tp.partition.0,
            from: offsets.start.0,
            to: offsets.end.0,
            leader_epoch: epoch.0,
        };
        let call = async { context.peers.client(id, &broker.endpoints.peer)?.read_range(request).await };
        let reply = match call.await {
            Ok(reply) => reply.into_inner(),
            Err(status) if status.code() == tonic::Code::Unimplemented => {
                self.is_old = true;
                return Err("it runs an older release".to_owned());
            }
            Err(status) => return Err(status.message().to_owned()),
        };
        let until = Offset(reply.lacks_until);
        match Outcome::try_from(reply.outcome) {
            Ok(Outcome::Data) if !reply.batches.is_empty() => Ok(RangeResponse::Has {
                batches: reply.batches,
                purged_to: Offset(reply.purged_to),
                compacted_to: Offset(reply.compacted_to),
            }),
            Ok(why) if why != Outcome::Data && until > offsets.start => {
                // The image describes an earlier process of that node, whose log may have been longer.
                let why = if reply.broker_epoch == broker.epoch.0 { why } else { Outcome::Damaged };
                Ok(RangeResponse::Lacks { until, why })
            }
            _ => Err("its response is not valid".to_owned()),
        }
    }
}

/// Reads past the cache of readers, which does not tell a missing object from an outage.
async fn read_bucket(
    partition: &Partition,
    offsets: Range<Offset>,
    epoch: LeaderEpoch,
) -> Result<RangeResponse, String> {
    let remote = &partition.context.remote;
    let image = partition.context.image();
    let from = offsets.start;
    let Some(log) = image.remote_log(partition.tp) else { return Ok(missing(offsets.end)) };
    let Some(run) = log.runs.iter().find(|run| run.end > from) else { return Ok(missing(offsets.end)) };
    let run_start = run.name.base.max(log.log_start);
    if run_start > from {
        return Ok(missing(run_start));
    }
    if log.epoch_at(from) != Some(epoch) {
        return Ok(missing(offsets.end));
    }
    let dir = remote.dir(&image, partition.tp, log.tier);
    let response = read_run(&**remote.bucket()?, dir, run, from).await.map_err(|error| error.to_string())?;
    // A wrong or unmounted bucket lacks everything.
    remote.verify_id(&image).await?;
    Ok(response)
}

async fn read_run(
    bucket: &dyn Bucket,
    dir: PartitionDir,
    run: &Run,
    from: Offset,
) -> Result<RangeResponse, BucketError> {
    let mut objects = Vec::new();
    for listed in bucket.list(&dir.run(run.name)).await? {
        if let Some(Entry::Object(of, name)) = dir.parse(&listed.path)
            && of == run.name
            && name.end > from
        {
            objects.push((name, listed.bytes));
        }
    }
    let Some((name, size)) = objects.into_iter().min_by_key(|(name, _)| name.base) else {
        return Ok(missing(run.end));
    };
    if name.base > from {
        return Ok(missing(name.base.min(run.end)));
    }
    let object = StoredObject { bucket, path: dir.object(run.name, &name), name, bytes: size };
    let blocks = object.header().await?.map(|header| header.blocks).unwrap_or_default();
    let Some(block) = blocks.iter().find(|block| block.end > from) else {
        return Ok(missing(name.end.min(run.end)));
    };
    let Ok(bytes) = object.block(block).await? else { return Ok(missing(block.end.min(run.end))) };
    let first = size_while(&bytes, |batch| batch.next_offset() <= from);
    Ok(RangeResponse::Has {
        batches: bytes.slice(first..),
        purged_to: Offset::ZERO,
        compacted_to: Offset::ZERO,
    })
}

fn missing(until: Offset) -> RangeResponse {
    RangeResponse::Lacks { until, why: Outcome::Damaged }
}

/// Returns the partition of a request, if this is the node that is meant.
#[allow(clippy::result_large_err, reason = "the error type of tonic")]
pub(super) fn addressed(
    context: &Context,
    id: u64,
    topic: &[u8],
    partition: i32,
) -> Result<TopicPartition, Status> {
    if id != context.id.0 {
        return Err(Status::unavailable(format!("node {} responds at its address", context.id)));
    }
    let topic = Uuid::from_slice(topic).map_err(|_| Status::invalid_argument("invalid topic id"))?;
    Ok(TopicPartition { topic: TopicId(topic), partition: PartitionId(partition) })
}

/// Responds to another replica from this node's log, whatever its role.
pub async fn read_range(context: &Context, request: ReadRangeRequest) -> Result<ReadRangeReply, Status> {
    let tp = addressed(context, request.broker_id, &request.topic_id, request.partition)?;
    let log = context.store.get(tp).ok_or_else(|| Status::unavailable("it has not opened the log"))?;
    let offsets = Offset(request.from)..Offset(request.to);
    let epoch = LeaderEpoch(request.leader_epoch);
    let read = context.reads.run(move || read_log(&log, offsets, epoch)).await;
    let read = read.ok_or_else(|| Status::unavailable("the read was cancelled"))?;
    let reply = read.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(ReadRangeReply { broker_epoch: context.broker_epoch().map_or(0, |epoch| epoch.0), ..reply })
}

fn read_log(
    log: &Arc<PartitionLog>,
    offsets: Range<Offset>,
    epoch: LeaderEpoch,
) -> Result<ReadRangeReply, ReadError> {
    let from = offsets.start;
    let end = log.log_end();
    let own_epoch = log.epoch_at(from);
    let start = log.log_start();
    if from < start {
        return Ok(lacks(Outcome::BelowLogStart, start));
    }
    // Logs with different epochs at an offset differ in all later ones too (KIP-101).
    if from >= end || own_epoch != Some(epoch) {
        let why = if log.lost_end_mark().is_some() { Outcome::Damaged } else { Outcome::NotReceived };
        return Ok(lacks(why, offsets.end));
    }
    // Before the read, and `purged_to` after it, so that both hold for the batches.
    let compacted_to = log.compacted_to().0;
    match log.read_for_repair(from, PIECE_BYTES) {
        // The log has lost its end before this offset.
        Ok(read) if read.is_empty() => Ok(lacks(Outcome::Damaged, offsets.end)),
        Ok(read) => {
            let upto = log.epoch_start_above(epoch).unwrap_or(end).min(offsets.end);
            let batches = read.slice(..size_while(&read, |batch| batch.base_offset() < upto));
            Ok(ReadRangeReply { batches, purged_to: log.purged_to().0, compacted_to, ..Default::default() })
        }
        Err(ReadError::DamagedRange { to, .. }) => Ok(lacks(Outcome::Damaged, to)),
        Err(error) => Err(error),
    }
}

fn lacks(why: Outcome, until: Offset) -> ReadRangeReply {
    ReadRangeReply { outcome: why as i32, lacks_until: until.0, ..Default::default() }
}

/// Returns the size of the first batches that meet a condition.
fn size_while(batches: &[u8], takes: impl Fn(&BatchHeader) -> bool) -> usize {
    let headers = BatchIter::new(batches).flatten().map(|(header, _)| header);
    headers.take_while(takes).map(|header| header.size_in_bytes()).sum()
}
