//! The status of queues in the whole cluster. Only a partition's leader knows its locks and its end.

use super::dead_jobs::{self, DeadJobCounter};
use super::queue::Queue;
use super::reader::Reader;
use super::{Shares, explain};
use crate::partition::broker::Broker;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_core::share::QueueStatus;
use strandline_metadata::Image;
use strandline_metadata::share::{OpenState, ShareProgress};
use strandline_record::{BrokerId, Offset, PartitionId, TopicId, TopicPartition};
use strandline_wire::peer::{LedQueue, QueuesReply, QueuesRequest};
use strandline_wire::v1;
use tokio::time::Instant;
use tonic::Status;
use uuid::Uuid;

const DEADLINE: Duration = Duration::from_secs(2);
/// Most records that are listed for a partition, and for all partitions of a leader.
const LISTED_MAX: usize = 10;
const ALL_LISTED_MAX: usize = 1_000;
/// The longest backlog that is read for an exact count, and the time for all such reads of a request.
const SURVEYED_MAX: u64 = 1_000;
const SURVEY_TIME: Duration = Duration::from_millis(200);

/// The figures of some groups, as far as their leaders have reported them.
pub struct ReportedQueues {
    pub partitions: BTreeMap<(String, TopicPartition), v1::QueueStatus>,
    pub dead_jobs: BTreeMap<String, v1::DeadJobs>,
}

/// Asks the leaders of the groups' partitions. The result lacks those whose leader does not respond in time.
pub async fn ask(broker: &Broker, shares: &Shares, image: &Image, groups: &BTreeSet<&str>) -> ReportedQueues {
    let mut leaders = BTreeSet::new();
    for group in groups {
        leaders.extend(dead_jobs::leaders(image, group).into_iter().flatten());
    }
    let names = groups.iter().map(ToString::to_string).collect();
    let request = QueuesRequest { groups: names, metadata_index: image.index };
    let mut asked = Vec::new();
    for id in &leaders {
        asked.push(ask_leader(broker, shares, image, *id, request.clone()));
    }
    let replies = futures::future::join_all(asked).await;
    let replies: BTreeMap<BrokerId, QueuesReply> =
        leaders.into_iter().zip(replies).filter_map(|(id, reply)| Some((id, reply?))).collect();
    let mut dead_jobs = BTreeMap::new();
    for group in groups {
        if let Some(sum) = sum_dead_jobs(image, group, &replies) {
            dead_jobs.insert((*group).to_owned(), sum);
        }
    }
    let entry = |led: LedQueue| {
        let tp = named(&led.topic_id, led.partition)?;
        Some(((led.group, tp), v1::QueueStatus::decode(led.status).ok()?))
    };
    let partitions = replies.into_values().flat_map(|reply| reply.queues).filter_map(entry).collect();
    ReportedQueues { partitions, dead_jobs }
}

/// Returns `None` if a leader has not counted, because a partial sum would hide dead jobs.
fn sum_dead_jobs(
    image: &Image,
    group: &str,
    replies: &BTreeMap<BrokerId, QueuesReply>,
) -> Option<v1::DeadJobs> {
    let topic = image.share_settings(group).dead_letter_topic.map(|name| name.to_string());
    let mut sum = v1::DeadJobs { topic, ..Default::default() };
    for leader in dead_jobs::leaders(image, group) {
        let led = replies.get(&leader?)?.dead_jobs.get(group)?;
        sum.count = sum.count.saturating_add(led.count);
        sum.letters = sum.letters.saturating_add(led.letters);
        sum.is_upper_bound |= led.is_upper_bound;
    }
    Some(sum)
}

async fn ask_leader(
    broker: &Broker,
    shares: &Shares,
    image: &Image,
    id: BrokerId,
    request: QueuesRequest,
) -> Option<QueuesReply> {
    if id == broker.context().id {
        return respond(broker, shares, request).await.ok();
    }
    let mut leader = broker.context().peers.client(id, &image.broker(id)?.endpoints.peer).ok()?;
    Some(tokio::time::timeout(DEADLINE, leader.queues(request)).await.ok()?.ok()?.into_inner())
}

/// Responds for the partitions that this node leads.
pub async fn respond(
    broker: &Broker,
    shares: &Shares,
    request: QueuesRequest,
) -> Result<QueuesReply, Status> {
    let context = broker.context();
    let image = context.metadata.image_at(request.metadata_index, DEADLINE).await;
    let image = image.map_err(|error| Status::unavailable(error.to_string()))?;
    shares.open_all();
    let mut queues = Vec::new();
    let deadline = Instant::now() + SURVEY_TIME;
    let mut to_list = if request.groups.len() == 1 { ALL_LISTED_MAX } else { 0 };
    for group in &request.groups {
        let partitions: Vec<_> = image.progress.of_group(group).collect();
        for (tp, progress) in partitions {
            let leads = image.partition(tp).is_some_and(|agreed| agreed.leader == Some(context.id));
            let Some(partition) = broker.partition(tp).filter(|_| leads) else { continue };
            let loaded = shares.queues.lock().get(&(tp, group.as_str().into())).cloned();
            let status = if let Some(queue) = loaded.filter(|queue| !queue.has_ended()) {
                describe(&queue, to_list.min(LISTED_MAX), deadline).await
            } else {
                let offsets = partition.offsets();
                estimate(progress, offsets.log_start, offsets.high_watermark, context.clock.wall_ms())
            };
            to_list -= status.jobs.len();
            queues.push(LedQueue {
                group: group.clone(),
                topic_id: tp.topic.0.as_bytes().to_vec().into(),
                partition: tp.partition.0,
                status: status.encode_to_vec().into(),
            });
        }
    }
    let mut reply = QueuesReply { queues, ..Default::default() };
    let counter = DeadJobCounter::new(shares, &image);
    for group in request.groups {
        if let Some(dead) = counter.count(&group).await {
            reply.dead_jobs.insert(group, dead);
        }
    }
    Ok(reply)
}

/// Describes a queue with at most `jobs` records. Until `deadline`, it reads a short backlog to leave out the
/// offsets that transactions have used up.
async fn describe(queue: &Queue, jobs: usize, deadline: Instant) -> v1::QueueStatus {
    let mut status = queue.status();
    let next = queue.inspect(|core| core.next_offset());
    if queue.has_transactions.load(Ordering::Relaxed)
        && status.available <= SURVEYED_MAX
        && Instant::now() < deadline
    {
        let count = Box::pin(async { Reader::beside(queue).await?.count_hidden(next).await });
        let hidden = tokio::time::timeout_at(deadline, count)
            .await
            .unwrap_or(Ok(0))
            .unwrap_or(0)
            .min(status.available);
        (status.available, status.lag) = (status.available - hidden, status.lag - hidden);
    }
    let now = queue.common.now();
    let jobs = queue.inspect(|core| core.jobs(jobs, now)).into_iter().map(explain::wire_job).collect();
    v1::QueueStatus { holds: explain::holds(queue, status.available), jobs, ..wire(status) }
}

/// The status of a progress that the leader has not loaded: just after a reset, or in the copy of a link. It
/// lacks the delayed records that the cursor has passed.
fn estimate(progress: &ShareProgress, log_start: Offset, end: Offset, wall_ms: i64) -> v1::QueueStatus {
    let unread = (end.0 - progress.cursor.next.max(log_start).0).max(0) as u64;
    let mut status =
        v1::QueueStatus { available: unread, lag: unread, is_estimate: true, ..Default::default() };
    for (range, state) in progress.open().filter(|(_, state)| **state != OpenState::FINISHED_EARLY) {
        let count = range.end.0.abs_diff(range.start.0);
        status.lag += count;
        *match state {
            OpenState { dead: Some(_), .. } => &mut status.dead,
            OpenState { lock: Some(_), .. } => &mut status.locked,
            _ if state.not_before_ms > Some(wall_ms) => &mut status.backoff,
            _ => &mut status.available,
        } += count;
    }
    status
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
        missed: status.counters.removed,
        ..Default::default()
    }
}

/// Reads the partition that a peer's message names.
pub(super) fn named(topic_id: &[u8], partition: i32) -> Option<TopicPartition> {
    Some(TopicPartition {
        topic: TopicId(Uuid::from_slice(topic_id).ok()?),
        partition: PartitionId(partition),
    })
}
