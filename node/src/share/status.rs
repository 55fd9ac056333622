//! The status of queues in the whole cluster. Only a partition's leader knows its locks and its end.

use super::Shares;
use crate::partition::broker::Broker;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_core::share::QueueStatus;
use strandline_metadata::Image;
use strandline_metadata::share::ShareProgress;
use strandline_record::{BrokerId, Offset, PartitionId, TopicId, TopicPartition};
use strandline_wire::peer::{LedQueue, QueuesReply, QueuesRequest};
use strandline_wire::v1;
use tonic::Status;
use uuid::Uuid;

const DEADLINE: Duration = Duration::from_secs(2);

/// Asks the leaders of the groups' partitions. The result lacks those whose leader does not answer in time.
pub async fn ask(
    broker: &Broker,
    shares: &Shares,
    image: &Image,
    groups: &BTreeSet<&str>,
) -> BTreeMap<(String, TopicPartition), v1::QueueStatus> {
    let mut leaders = BTreeSet::new();
    for group in groups {
        leaders.extend(image.progress.of_group(group).filter_map(|(tp, _)| image.partition(tp)?.leader));
    }
    let groups = groups.iter().map(ToString::to_string).collect();
    let request = QueuesRequest { groups, metadata_index: image.index };
    let asked = leaders.into_iter().map(|id| ask_leader(broker, shares, image, id, request.clone()));
    let replies = futures::future::join_all(asked).await;
    let entry = |led: LedQueue| {
        let tp = named(&led.topic_id, led.partition)?;
        Some(((led.group, tp), v1::QueueStatus::decode(led.status).ok()?))
    };
    replies.into_iter().flatten().flat_map(|reply| reply.queues).filter_map(entry).collect()
}

async fn ask_leader(
    broker: &Broker,
    shares: &Shares,
    image: &Image,
    id: BrokerId,
    request: QueuesRequest,
) -> Option<QueuesReply> {
    if id == broker.context().id {
        return answer(broker, shares, request).await.ok();
    }
    let mut leader = broker.context().peers.client(&image.broker(id)?.endpoints.peer).ok()?;
    Some(tokio::time::timeout(DEADLINE, leader.queues(request)).await.ok()?.ok()?.into_inner())
}

/// Answers for the partitions that this node leads.
pub async fn answer(broker: &Broker, shares: &Shares, request: QueuesRequest) -> Result<QueuesReply, Status> {
    let context = broker.context();
    let image = context.metadata.image_at(request.metadata_index, DEADLINE).await;
    let image = image.map_err(|error| Status::unavailable(error.to_string()))?;
    let mut loaded: BTreeMap<_, _> =
        shares.status().into_iter().map(|(group, tp, status)| ((group, tp), status)).collect();
    let mut queues = Vec::new();
    for group in &request.groups {
        for (tp, progress) in image.progress.of_group(group) {
            let leads = image.partition(tp).is_some_and(|agreed| agreed.leader == Some(context.id));
            let Some(partition) = broker.partition(tp).filter(|_| leads) else { continue };
            let status = loaded.remove(&(group.as_str().into(), tp)).unwrap_or_else(|| {
                let offsets = partition.offsets();
                estimate(progress, offsets.log_start, offsets.high_watermark)
            });
            queues.push(LedQueue {
                group: group.clone(),
                topic_id: tp.topic.0.as_bytes().to_vec().into(),
                partition: tp.partition.0,
                status: wire(status).encode_to_vec().into(),
            });
        }
    }
    Ok(QueuesReply { queues })
}

/// The status of a progress that the leader has not loaded: just after a reset, or in the copy of a link. It
/// lacks the delayed records that the cursor has passed.
fn estimate(progress: &ShareProgress, log_start: Offset, end: Offset) -> QueueStatus {
    let lag = progress.open_count() + (end.0 - progress.cursor.next.max(log_start).0).max(0) as u64;
    QueueStatus { available: lag, lag, ..QueueStatus::default() }
}

fn wire(status: QueueStatus) -> v1::QueueStatus {
    v1::QueueStatus {
        available: status.available,
        locked: status.locked,
        backoff: status.backoff,
        delayed: status.delayed,
        dead: status.dead,
        lag: status.lag,
        oldest_age_ms: status.oldest_age_ms,
        blocking_offset: status.blocking_offset.map(|offset| offset.0),
        letters_problem: status.letters_error,
    }
}

/// Reads the partition that a peer's message names.
pub(super) fn named(topic_id: &[u8], partition: i32) -> Option<TopicPartition> {
    Some(TopicPartition {
        topic: TopicId(Uuid::from_slice(topic_id).ok()?),
        partition: PartitionId(partition),
    })
}
