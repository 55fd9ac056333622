//! An operator's order to give up the offsets that have no copy. Any node carries it out:
//!
//! 1. Every replica reads its ranges again, makes a round of its repair, and names what is lost. All must respond.
//! 2. One after the other, the leader first, makes another round and turns what is still lost into a gap. The later
//!    ones copy that gap in their round, as they would by themselves if the order were interrupted.

use super::sources::addressed;
use super::{DamagedRange, RangeState, Repairer, describe};
use crate::context::Context;
use crate::error::ServeError;
use crate::partition::broker::Broker;
use futures::future::try_join_all;
use std::ops::Range;
use std::time::Duration;
use strandline_metadata::version::RANGE_REPAIR_SINCE;
use strandline_metadata::{Image, Rejection};
use strandline_record::{BrokerId, Offset, TopicPartition};
use strandline_storage::ReadError;
use strandline_wire::peer::{LostOffsets, RepairRangesReply, RepairRangesRequest};
use strandline_wire::v1::{AcceptLossResponse, AcceptedGap};
use tonic::Status;

/// Time for a replica to say what is lost, and to give it up, which rewrites segments.
const SURVEY_DEADLINE: Duration = Duration::from_secs(8);
const GIVE_UP_DEADLINE: Duration = Duration::from_secs(120);
/// Time for a replica's metadata to become as new as the order.
const IMAGE_DEADLINE: Duration = Duration::from_secs(2);
/// Bytes that are read back in one step.
const READ_BYTES: usize = 1 << 20;

/// Gives up the lost offsets of a partition on all replicas. This node's metadata must be as new as the order.
pub async fn accept_loss(
    context: &Context,
    tp: TopicPartition,
    dry_run: bool,
) -> Result<AcceptLossResponse, ServeError> {
    let image = &*context.image();
    if image.metadata_version < RANGE_REPAIR_SINCE {
        let why = "this needs metadata version 12; run `strandline cluster upgrade` when all nodes run this release";
        return Err(refused(why.to_owned()));
    }
    let agreed = image.partition(tp).ok_or(ServeError::UnknownPartition)?;
    if agreed.replicas.iter().all(|id| image.broker_state(*id).is_fenced()) {
        let topic = &image.topics.get(&tp.topic).ok_or(ServeError::UnknownPartition)?.name;
        let number = tp.partition;
        return Err(refused(format!(
            "no replica of {topic}-{number} is running; nothing was given up. Start one with its data. Only if all are \
             lost for good, give up all records of the partition with `strandline topic elect-leader {topic}:{number} \
             --unclean`"
        )));
    }
    let mut replicas = agreed.replicas.clone();
    replicas.sort_by_key(|id| Some(*id) != agreed.leader);
    let surveys: Vec<_> = replicas.iter().map(|id| survey(context, image, *id, tp)).collect();
    let replies = try_join_all(surveys).await?;
    let mut lost = merged(replies.iter().flat_map(|reply| reply.lost.clone()).collect());
    if lost.is_empty()
        && let Some(why) = replies.into_iter().find_map(|reply| reply.undecided)
    {
        return Err(refused(format!("nothing was given up, because a repair is under way: {why}")));
    }
    let mut given_up = Vec::new();
    let mut aborted = Vec::new();
    if !dry_run && !lost.is_empty() {
        for id in replicas {
            let reply = ask(context, image, id, tp, lost.clone()).await.map_err(|why| {
                ServeError::LossUnconfirmed(format!("node {id} has not confirmed the gap ({why})"))
            })?;
            given_up.extend(reply.given_up);
            aborted.extend(reply.aborted);
        }
        lost = merged(given_up);
    }
    aborted.sort_unstable();
    aborted.dedup();
    let ranges = lost.into_iter().map(|LostOffsets { from, to }| AcceptedGap { from, to }).collect();
    Ok(AcceptLossResponse { error: None, ranges, aborted })
}

/// Asks a replica which of its offsets are lost.
async fn survey(
    context: &Context,
    image: &Image,
    id: BrokerId,
    tp: TopicPartition,
) -> Result<RepairRangesReply, ServeError> {
    ask(context, image, id, tp, Vec::new()).await.map_err(|why| {
        refused(format!(
            "node {id} may have a good copy, and has not responded ({why}); nothing was given up. Start it with \
             its data. Only if its disk is lost, run `strandline cluster replace-node {id}` and try again"
        ))
    })
}

fn refused(why: String) -> ServeError {
    ServeError::Rejected(Rejection::Invalid(why))
}

fn to_wire(offsets: &Range<Offset>) -> LostOffsets {
    LostOffsets { from: offsets.start.0, to: offsets.end.0 }
}

fn merged(mut ranges: Vec<LostOffsets>) -> Vec<LostOffsets> {
    ranges.sort_by_key(|range| range.from);
    ranges.dedup_by(|next, last| {
        let joins = next.from <= last.to;
        if joins {
            last.to = last.to.max(next.to);
        }
        joins
    });
    ranges
}

async fn ask(
    context: &Context,
    image: &Image,
    id: BrokerId,
    tp: TopicPartition,
    give_up: Vec<LostOffsets>,
) -> Result<RepairRangesReply, String> {
    let broker = image.broker(id).ok_or("it is not registered")?;
    let deadline = if give_up.is_empty() { SURVEY_DEADLINE } else { GIVE_UP_DEADLINE };
    let request = RepairRangesRequest {
        broker_id: id.0,
        topic_id: tp.topic.0.as_bytes().to_vec().into(),
        partition: tp.partition.0,
        metadata_index: image.index,
        give_up,
    };
    let call = async { context.peers.client(id, &broker.endpoints.peer)?.repair_ranges(request).await };
    let reply = tokio::time::timeout(deadline, call).await.map_err(|_| "no response in time")?;
    reply.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
}

/// Carries out this replica's part of [`accept_loss`].
pub async fn repair_ranges(
    broker: &Broker,
    request: RepairRangesRequest,
) -> Result<RepairRangesReply, Status> {
    let context = broker.context();
    let tp = addressed(context, request.broker_id, &request.topic_id, request.partition)?;
    let image = context.metadata.image_at(request.metadata_index, IMAGE_DEADLINE).await;
    image.map_err(|error| Status::unavailable(error.to_string()))?;
    let partition = broker.partition(tp).ok_or_else(|| Status::unavailable("it has not opened the log"))?;
    let deadline =
        if request.give_up.is_empty() { SURVEY_DEADLINE - IMAGE_DEADLINE } else { GIVE_UP_DEADLINE };
    let settle = async {
        let repairer = Repairer::acquire(&partition).await;
        repairer.settle(&request.give_up).await
    };
    match tokio::time::timeout(deadline, Box::pin(settle)).await {
        Ok(settled) => settled.map_err(Status::unavailable),
        // A long copy must not look like a node that is down.
        Err(_) if request.give_up.is_empty() => {
            let undecided = Some(format!("node {} is still fetching records; try again", context.id));
            Ok(RepairRangesReply { undecided, ..Default::default() })
        }
        Err(_) => Err(Status::deadline_exceeded("it has not finished in time")),
    }
}

impl Repairer<'_> {
    /// Makes a round, names what is lost, and gives up those of the lost offsets that are in `give_up`.
    async fn settle(&self, give_up: &[LostOffsets]) -> Result<RepairRangesReply, String> {
        let partition = self.partition;
        let examined = partition.on_disk(|log| {
            log.recheck_damaged_ranges();
            Ok(())
        });
        examined.await.map_err(|error| error.to_string())?;
        let mut reply = RepairRangesReply::default();
        for range in self.round().await {
            let DamagedRange { offsets, state: RangeState::Lost } = range else {
                reply.undecided = Some(describe(partition, &range));
                continue;
            };
            reply.lost.push(to_wire(&offsets));
            for ordered in give_up {
                let both = offsets.start.max(Offset(ordered.from))..offsets.end.min(Offset(ordered.to));
                if both.is_empty() {
                    continue;
                }
                let loss =
                    partition.on_disk(move |log| log.accept_loss(both)).await.map_err(|it| it.to_string())?;
                tracing::warn!(topic = %partition.topic, partition = partition.tp.partition.get(), offsets = ?loss.lost,
                    aborted = ?loss.aborted, kept_in = ?loss.kept_in, "an operator has accepted the loss of records");
                reply.given_up.extend(loss.lost.iter().map(to_wire));
                reply.aborted.extend(loss.aborted.iter().map(|(_, first)| first.0));
            }
        }
        self.settle_remote(give_up, &mut reply).await?;
        partition.announce_repair();
        for offsets in give_up {
            self.read_back(offsets).await.map_err(|error| partition.read_error(error).to_string())?;
        }
        Ok(reply)
    }

    /// The leader's part for the offsets that only the bucket had.
    async fn settle_remote(
        &self,
        give_up: &[LostOffsets],
        reply: &mut RepairRangesReply,
    ) -> Result<(), String> {
        let partition = self.partition;
        let ordered: Vec<_> = give_up.iter().map(|it| Offset(it.from)..Offset(it.to)).collect();
        if let Err(why) = partition.check_bucket().await {
            let why = format!("waiting for the bucket, which may have a copy: {why}");
            if ordered.iter().any(|offsets| partition.is_remote(offsets.start)) {
                return Err(why);
            }
            reply.undecided.get_or_insert(why);
            return Ok(());
        }
        if let Some(status) = partition.tier_status() {
            reply.lost.extend(status.lost().iter().map(to_wire));
        }
        if !ordered.is_empty() {
            let given_up = Box::pin(partition.give_up_remote(&ordered)).await?;
            reply.given_up.extend(given_up.iter().map(to_wire));
        }
        Ok(())
    }

    /// Reads those of the offsets that this log includes.
    async fn read_back(&self, offsets: &LostOffsets) -> Result<(), ReadError> {
        let partition = self.partition;
        let mut next = partition.log.log_start().max(Offset(offsets.from));
        let end = partition.log.log_end();
        while next < end.min(Offset(offsets.to)) {
            let read = partition.on_reader(move |log| log.read(next, READ_BYTES, true, end)).await?;
            if read.next_offset <= next {
                return Err(ReadError::Failed(format!("there is no batch at offset {next}")));
            }
            next = read.next_offset;
        }
        Ok(())
    }
}
