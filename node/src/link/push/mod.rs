//! Reverse replication: after the cutover, each leader copies its partition to the Kafka cluster with Produce.
//! `strandline_core::link::push` decides what to send.
//!
//! * `copier`: the task of one partition
//! * `gaps`: offsets without a record
//! * `outbox`: joins the requests of all partitions for a broker
//! * `maintenance`: the work of one node for the whole link: the producer id, new topics and partitions
//! * `fence`: the access rule that denies writes on the remote cluster
//! * `strays`: records that others wrote to the remote cluster

mod copier;
mod fence;
mod gaps;
mod maintenance;
mod outbox;
pub mod strays;

pub use fence::fenced;

use super::control::partitions_of;
use super::remote::{EARLIEST, Isolation, Remote, RemoteError};
use super::tracker::Counters;
use super::{Links, pass_on_panic};
use crate::context::throttle::Throttle;
use crate::error::ServeError;
use bytes::Bytes;
use copier::{Assignment, Copier};
use futures::FutureExt;
use kafka_protocol::error::ResponseError;
use outbox::Outbox;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::Image;
use strandline_metadata::links::LinkedTopic;
use strandline_record::{CommittedBatches, FetchedBatches, LeaderEpoch, Offset, ProducerId, TopicPartition};
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until};

/// Memory for the records that one link's partitions on this node have read and not yet delivered.
const MEMORY_BYTES_MAX: usize = 64 << 20;
/// Most bytes of one read, on either side. A larger batch is read whole.
const READ_BYTES_MAX: usize = 1 << 20;
/// Time after a confirmation of the leadership in which a marker may be sent.
const LEASE: Duration = Duration::from_secs(2);
/// Age at which that confirmation is renewed.
const LEASE_RENEWAL: Duration = Duration::from_millis(500);
/// Time without progress after which retention and compaction no longer wait. Otherwise an old cluster that was
/// switched off without `migrate finish` would fill the local disks.
const HOLD_MAX_MS: u64 = 24 * 3_600_000;

/// The state that a link's partitions on this node share.
struct ReverseReplication {
    links: Arc<Links>,
    name: Arc<str>,
    outbox: Outbox,
    memory: Semaphore,
    rate: Throttle,
    counters: Arc<Counters>,
    /// A time at which this node's image was the newest.
    image_confirmed: tokio::sync::Mutex<Option<Instant>>,
}

/// The reason why a partition has made no progress.
#[derive(Debug)]
enum Failure {
    /// It passes by itself.
    Waiting(String),
    /// It needs an operator.
    Stopped(String),
    /// The logs differ.
    Diverged(String),
}

/// Runs the reverse replication of one link on this node.
pub(super) async fn run(links: Arc<Links>, name: Arc<str>) {
    let (outbox, dispatcher) = Outbox::new(links.clone(), name.clone());
    let replication = Arc::new(ReverseReplication {
        counters: links.tracker.counters(&name),
        links,
        name,
        outbox,
        memory: Semaphore::new(MEMORY_BYTES_MAX),
        rate: Throttle::new(0),
        image_confirmed: tokio::sync::Mutex::new(None),
    });
    tokio::join!(
        supervise(&replication),
        dispatcher.run(),
        maintenance::run(&replication.links, &replication.name)
    );
}

/// Keeps one task for each partition that this node copies back.
async fn supervise(replication: &Arc<ReverseReplication>) {
    let mut changes = replication.links.changes();
    let mut tasks = JoinSet::new();
    let mut running: BTreeMap<TopicPartition, (Assignment, AbortHandle)> = BTreeMap::new();
    // While no partition can be copied: the time at which retention and compaction stop waiting.
    let mut hold_until: Option<Instant> = None;
    loop {
        let image = replication.links.context.image();
        let now = Instant::now();
        hold_until =
            replication.rests(&image).then(|| hold_until.unwrap_or(now + Duration::from_millis(HOLD_MAX_MS)));
        let is_given_up = hold_until.is_some_and(|until| until <= now);
        let assigned = replication.assign(&image, is_given_up);
        drop(image);
        running.retain(|tp, (assignment, task)| {
            let stays = assigned.get(tp) == Some(assignment);
            if !stays {
                task.abort();
            }
            stays
        });
        for (tp, assignment) in assigned {
            let start = || {
                (assignment.clone(), tasks.spawn(Copier::new(replication.clone(), assignment).run().boxed()))
            };
            running.entry(tp).or_insert_with(start);
        }
        loop {
            tokio::select! {
                biased;
                Some(ended) = tasks.join_next() => pass_on_panic(ended),
                _ = changes.changed() => break,
                () = sleep_until(hold_until.unwrap_or(now)), if hold_until.is_some() && !is_given_up => break,
            }
        }
    }
}

impl ReverseReplication {
    /// Whether topics have reverse replication, but the link is paused or has no producer id.
    fn rests(&self, image: &Image) -> bool {
        image.links.get(&self.name).is_some_and(|link| link.paused || link.producer.is_none())
            && image.links.topics_of(&self.name).any(|(id, _)| image.links.pushes(id))
    }

    /// Returns the partitions that this node copies back, and applies the link's rate. Lets retention and compaction
    /// run in stopped topics, and with `is_given_up` in all.
    fn assign(&self, image: &Image, is_given_up: bool) -> BTreeMap<TopicPartition, Assignment> {
        let mut assigned = BTreeMap::new();
        let Some(link) = image.links.get(&self.name) else { return assigned };
        let nodes = image.brokers.values().filter(|broker| !broker.fenced).count().max(1);
        self.rate.limit(link.rate.map_or(0, |rate| rate.div_ceil(nodes as u64)));
        for (id, linked) in image.links.topics_of(&self.name).filter(|(id, _)| image.links.pushes(*id)) {
            let Some(topic) = image.topics.get(&id) else { continue };
            for tp in partitions_of(image, id) {
                let led = image.partition(tp).filter(|agreed| agreed.leader == Some(self.links.context.id));
                let Some(epoch) = led.map(|agreed| agreed.leader_epoch) else { continue };
                if linked.is_stopped() || is_given_up {
                    // A refusal means that the epoch has not begun locally yet; a change follows then.
                    let _ =
                        self.links.broker.partition(tp).map(|partition| partition.release_below(epoch, None));
                } else if let Some(producer) = link.producer.filter(|_| !link.paused) {
                    let topic = topic.name.clone();
                    let state = linked.state;
                    let opened_at = opened_at(linked, tp);
                    assigned.insert(tp, Assignment { tp, topic, epoch, state, opened_at, producer });
                }
            }
        }
        assigned
    }

    fn remote(&self) -> Result<Arc<Remote>, RemoteError> {
        remote_of(&self.links, &self.name)
    }

    /// Confirms with the metadata's leader that `epoch` is the partition's newest. Returns the time until which no later
    /// leader writes a marker.
    async fn lease(&self, tp: TopicPartition, epoch: LeaderEpoch) -> Result<Instant, ServeError> {
        let mut confirmed = self.image_confirmed.lock().await;
        let at = match confirmed.filter(|at| at.elapsed() < LEASE_RENEWAL) {
            Some(at) => at,
            None => {
                let asked = Instant::now();
                self.links.context.metadata.linearize().await?;
                *confirmed.insert(asked)
            }
        };
        match self.links.context.image().partition(tp).is_some_and(|agreed| agreed.leader_epoch == epoch) {
            true => Ok(at + LEASE),
            false => Err(ServeError::Deposed),
        }
    }
}

/// The client of the link with this name, with its present settings.
fn remote_of(links: &Links, name: &str) -> Result<Arc<Remote>, RemoteError> {
    let link = links.context.image().links.get(name).cloned();
    link.map(|link| links.remotes.get(&link))
        .ok_or_else(|| RemoteError::unreachable(name, "the link has ended"))
}

/// The offset from which a partition's records were written locally.
fn opened_at(linked: &LinkedTopic, tp: TopicPartition) -> Offset {
    linked.opened_at.get(tp.partition.0 as usize).copied().unwrap_or(Offset::ZERO)
}

/// Reads a remote partition from `from` on. Returns the bytes of the response and their committed records, which cover
/// no offset at the end of the log and at an open transaction.
async fn fetch(
    links: &Links,
    remote: &Remote,
    (topic, partition): (&str, i32),
    from: Offset,
) -> Result<(Bytes, CommittedBatches), RemoteError> {
    let data = remote.fetch(topic, partition, from.0, READ_BYTES_MAX as i32, Isolation::Committed).await?;
    let bytes = data.records.unwrap_or_default();
    let aborted = data.aborted_transactions.unwrap_or_default().into_iter();
    let aborted: Vec<_> =
        aborted.map(|one| (ProducerId(one.producer_id.0), Offset(one.first_offset))).collect();
    let fetched = bytes.clone();
    let upto = Some(Offset(data.last_stable_offset));
    let convert =
        move || FetchedBatches { bytes: &fetched, from, upto, aborted: &aborted, skips: &[] }.committed();
    let conversion = compute(links, bytes.len(), convert).await.ok();
    match conversion.filter(|it| it.unreadable.is_none() || !it.batches.is_empty()) {
        Some(conversion) => Ok((bytes, conversion.batches)),
        None => Err(RemoteError::Code(ResponseError::CorruptMessage)),
    }
}

/// The log start offset of a remote partition.
async fn log_start(remote: &Remote, remote_partition: (&str, i32)) -> Result<Offset, RemoteError> {
    let listed = remote.list_offsets(&[remote_partition], EARLIEST, Isolation::Uncommitted).await.pop();
    Ok(Offset(listed.unwrap_or(Err(outbox::NO_RESPONSE))?.offset))
}

/// Runs work on records of this size, on another thread unless they are few.
async fn compute<T: Send + 'static>(
    links: &Links,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ServeError> {
    /// Most bytes that are worked on by the calling task.
    const INLINE_BYTES_MAX: usize = 8 << 10;
    if bytes <= INLINE_BYTES_MAX {
        return Ok(work());
    }
    links
        .context
        .reads
        .run(work)
        .await
        .ok_or_else(|| ServeError::Storage("the records cannot be read".to_owned()))
}

impl From<ServeError> for Failure {
    fn from(error: ServeError) -> Self {
        Failure::Waiting(error.to_string())
    }
}

impl From<RemoteError> for Failure {
    fn from(error: RemoteError) -> Self {
        use ResponseError::*;
        let remedy = match error {
            RemoteError::Code(TopicAuthorizationFailed | ClusterAuthorizationFailed) => {
                "; the link's user needs Write on the topic, before Kafka 2.8 also IdempotentWrite on the cluster, and \
                 with --fence it must be a super user"
            }
            RemoteError::Code(InvalidTimestamp) => "; raise the topic's limits for timestamps there",
            RemoteError::Code(MessageTooLarge | RecordListTooLarge) => {
                "; raise the topic's max.message.bytes there"
            }
            RemoteError::Code(UnsupportedForMessageFormat) => {
                "; set the topic's message.format.version there to 0.11 or later"
            }
            RemoteError::Code(ThrottlingQuotaExceeded | UnknownServerError) => {
                return Failure::Waiting(error.to_string());
            }
            _ if error.is_transient() => return Failure::Waiting(error.to_string()),
            _ => "",
        };
        Failure::Stopped(format!("records cannot be copied back: {error}{remedy}"))
    }
}
