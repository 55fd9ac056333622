//! Share groups at the leaders of their partitions. A *queue* is one group in one partition.
//!
//! ```text
//!   fetch ───────┐           ┌─▶ reader ─▶ batches ─▶ the partition's log
//!                ├─▶ queue ──┼─▶ saves ─▶ Raft
//!   acknowledge ─┘           └─▶ letters ─▶ the leader of the dead-letter topic
//! ```
//!
//! Invariants
//! - A leader epoch and a reset have one [`Queue`], which stays in the map even if it has ended. Its memory
//!   may be ahead of this node's image, so a second one would deliver finished records again. If the leader
//!   stays, the queue of the next epoch takes that memory over.
//! - Every progress in a partition that this node leads has a queue, so that it is cut after an unclean
//!   election and gets its letters. A link's copy is the exception: its progress belongs to the link until a
//!   worker asks for it.
//!
//! Lock order: the map of queues, a queue's state, the list of saves.

mod acknowledge;
mod batches;
pub mod dead_jobs;
pub mod dead_letters;
mod explain;
mod fetch;
mod forward;
mod operator;
mod other_partitions;
mod queue;
mod reader;
mod saves;
pub mod scan;
mod start_offset;
pub mod status;
mod types;

pub use acknowledge::PendingAcknowledgements;
pub use types::*;

use crate::context::Context;
use crate::error::ServeError;
use crate::partition::broker::Broker;
use parking_lot::Mutex;
use queue::{Queue, epoch_before};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use strandline_core::clock::TOLERANCE_MS;
use strandline_core::share::{Now, QueueStatus};
use strandline_metadata::share::{LASTING_QUEUES_SINCE, ShareCursor, ShareSave, ShareStart};
use strandline_metadata::{Delta, Image};
use strandline_record::{Isolation, PartitionId, TopicPartition};
use tokio::sync::Notify;

/// Shortest interval between comparisons of the queues with the image, and the pause after one that was
/// incomplete.
const FOLLOW_PAUSE: Duration = Duration::from_millis(20);
const FOLLOW_RETRY: Duration = Duration::from_millis(100);

/// Longest time for which a node that stops waits for the acknowledgements of members, and then for saves.
const WIND_DOWN: Duration = Duration::from_secs(1);

/// Longest time for which the cache keeps a batch. A node with few jobs would otherwise fill it with finished ones
/// for hours, which looks like a leak.
const BATCH_LIFETIME: Duration = Duration::from_secs(60);

type Queues = BTreeMap<(TopicPartition, Arc<str>), Arc<Queue>>;

/// The queues of the partitions that this node leads.
pub struct Shares {
    broker: Arc<Broker>,
    common: Arc<CommonState>,
    queues: Mutex<Queues>,
    known_letters: dead_jobs::KnownDeadLetters,
    image_changed: Notify,
    /// Numbers the fetches.
    tickets: AtomicU64,
    backlogs: other_partitions::Backlogs,
}

/// The parts that all queues use.
struct CommonState {
    context: Arc<Context>,
    batches: batches::BatchCache,
    saves: saves::Saves,
    /// The newest time in the metadata that a clock with a wrong start cannot have written.
    proven_ms: AtomicI64,
    is_winding_down: AtomicBool,
}

impl CommonState {
    fn now(&self) -> Now {
        let clock = &self.context.clock;
        let known_ms = clock.delivery_ms(self.proven_ms.load(Ordering::Relaxed));
        let wall_ms = known_ms.unwrap_or_else(|| clock.wall_ms());
        let is_confirmed = known_ms.is_some();
        let jump = if is_confirmed { None } else { clock.recent_jump() };
        Now { monotonic_ms: clock.now_ms(), wall_ms, is_confirmed, jump }
    }

    /// Whether the cluster has reached [`LASTING_QUEUES_SINCE`].
    fn is_lasting(&self) -> bool {
        self.context.image().metadata_version >= LASTING_QUEUES_SINCE
    }

    /// Whether this node hands out no records now.
    fn is_paused(&self) -> bool {
        self.saves.is_stalled() || self.is_winding_down.load(Ordering::Relaxed)
    }

    /// Takes the proven time from the saves of all queues. The time of revision 1 is not proven.
    fn find_proven_time(&self, image: &Image) {
        let latest_ms = self.context.clock.wall_ms().saturating_add(TOLERANCE_MS);
        let saved =
            image.progress.iter().filter_map(|(_, _, it)| (it.revision > 1).then_some(it.saved_at_ms));
        let newest_ms = saved.chain([image.formed_at_ms]).filter(|time_ms| *time_ms <= latest_ms).max();
        self.proven_ms.fetch_max(newest_ms.unwrap_or(0), Ordering::Relaxed);
    }

    /// The error that sends a client to the partition's next queue.
    fn not_leader(&self, tp: TopicPartition) -> ServeError {
        self.context.image().partition(tp).map_or(ServeError::UnknownPartition, |agreed| {
            ServeError::NotLeader { leader: agreed.leader, epoch: agreed.leader_epoch }
        })
    }
}

impl std::fmt::Debug for Shares {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Shares")
    }
}

impl Shares {
    pub fn new(broker: Arc<Broker>) -> Arc<Self> {
        let context = broker.context().clone();
        Arc::new(Shares {
            broker,
            common: Arc::new(CommonState {
                context,
                batches: Default::default(),
                saves: Default::default(),
                proven_ms: AtomicI64::new(0),
                is_winding_down: AtomicBool::new(false),
            }),
            queues: Mutex::default(),
            known_letters: Default::default(),
            image_changed: Notify::new(),
            tickets: AtomicU64::new(0),
            backlogs: Default::default(),
        })
    }

    /// Starts, saves and ends queues until the node stops.
    pub async fn run(self: Arc<Self>) {
        let work = futures::future::join3(self.save(), self.follow(), self.expire_batches());
        self.common.context.unless_stopping(work).await;
        self.queues.lock().values().for_each(|queue| queue.end());
    }

    /// Prepares a planned stop, within a part of `limit`: hands out no more records, and saves all locks. Short
    /// jobs of members get time to end, because Kafka's clients acknowledge only at the node that delivered.
    ///
    /// Returns the time for which the node should still respond after it has given up its partitions. A member whose
    /// last fetch here fails would give up its session, and the acknowledgements of its running jobs.
    pub async fn wind_down(&self, limit: Duration) -> Duration {
        self.common.is_winding_down.store(true, Ordering::Relaxed);
        let queues = self.running();
        let limit = WIND_DOWN.min(limit / 4);
        let end = tokio::time::Instant::now() + limit;
        let is_busy = || queues.iter().any(|queue| queue.inspect(|core| core.has_busy_members()));
        while is_busy() && tokio::time::Instant::now() < end {
            tokio::time::sleep(FOLLOW_PAUSE).await;
        }
        let saves: Vec<_> = queues.iter().map(|queue| queue.save_all_locks()).collect();
        _ = tokio::time::timeout(limit, futures::future::join_all(saves)).await;
        if is_busy() { limit } else { Duration::ZERO }
    }

    /// Handles a change of the metadata that the partitions have applied.
    pub fn apply(&self, image: &Image, delta: &Delta) {
        for queue in self.queues.lock().values() {
            if delta.full || delta.group_configs.contains(&queue.group) || delta.groups.contains(&queue.group)
            {
                queue.follow_members();
                queue.wake();
            }
        }
        if !(image.share_groups.is_empty() && self.queues.lock().is_empty()) {
            self.image_changed.notify_one();
        }
    }

    /// Describes the queues that this node has in its present image.
    pub fn status(&self) -> Vec<(Arc<str>, TopicPartition, QueueStatus)> {
        self.open_all();
        self.running()
            .iter()
            .map(|queue| (queue.group.clone(), queue.partition.tp(), queue.status()))
            .collect()
    }

    fn running(&self) -> Vec<Arc<Queue>> {
        self.queues.lock().values().filter(|queue| !queue.has_ended()).cloned().collect()
    }

    async fn follow(&self) {
        loop {
            self.image_changed.notified().await;
            let mut is_complete = self.open_all();
            let image = self.common.context.image();
            for (id, group) in &image.share_groups {
                let names: BTreeSet<_> = group.members.values().flat_map(|member| &member.topics).collect();
                let mut partitions = Vec::new();
                for topic in names.into_iter().filter_map(|name| image.topic_by_name(name)) {
                    let all = (0..topic.partitions)
                        .map(|n| TopicPartition { topic: topic.id, partition: PartitionId(n) });
                    partitions.extend(all.filter(|tp| self.leads(&image, *tp)));
                }
                is_complete &= self.begin(id, &partitions).await.is_empty();
            }
            tokio::time::sleep(if is_complete { FOLLOW_PAUSE } else { FOLLOW_RETRY }).await;
            if !is_complete {
                self.image_changed.notify_one();
            }
        }
    }

    async fn expire_batches(&self) {
        loop {
            tokio::time::sleep(BATCH_LIFETIME).await;
            self.common.batches.clear_whole_batches();
        }
    }

    fn leads(&self, image: &Image, tp: TopicPartition) -> bool {
        image.partition(tp).is_some_and(|agreed| agreed.leader == Some(self.common.context.id))
    }

    /// Ends the queues that the image no longer has, and starts the missing ones. Returns whether all could
    /// start.
    fn open_all(&self) -> bool {
        let image = {
            let mut queues = self.queues.lock();
            // Taken under the lock, so that no queue is newer than it.
            let image = self.common.context.image();
            queues.retain(|_, queue| {
                let is_current = queue.is_in(&image);
                if !is_current {
                    queue.end();
                }
                is_current || queue.is_continued_in(&image)
            });
            if queues.is_empty() {
                self.common.batches.clear();
            }
            image
        };
        self.common.find_proven_time(&image);
        self.backlogs.forget_deleted(&image);
        let led = image.progress.iter().filter(|(_, tp, _)| self.leads(&image, *tp));
        let own = led.filter(|(_, tp, _)| image.check_writable(tp.topic).is_ok());
        own.filter(|(group, tp, _)| self.open(group, *tp).is_err()).count() == 0
    }

    /// Returns the queue of a group that has progress in a partition, and starts it if necessary.
    fn open(&self, group: &Arc<str>, tp: TopicPartition) -> Result<Arc<Queue>, ServeError> {
        let partition = self.broker.partition_or_error(tp)?;
        let epoch = partition.leader_epoch()?;
        let mut queues = self.queues.lock();
        let image = self.common.context.image();
        let key = (tp, group.clone());
        if self.common.context.stopping.is_cancelled() {
            return Err(ServeError::ShuttingDown);
        }
        match queues.get(&key).filter(|queue| queue.is_in(&image)) {
            Some(queue) if !queue.has_ended() => return Ok(queue.clone()),
            None if image.partition(tp).is_some_and(|agreed| agreed.leader_epoch == epoch) => {}
            _ => return Err(self.common.not_leader(tp)),
        }
        let progress = image.share_progress(group, tp).ok_or_else(|| {
            let topic = partition.topic();
            let number = tp.partition;
            ServeError::InvalidRecordState(format!(
                "group {group} has no progress in {topic}/{number}; it was deleted"
            ))
        })?;
        if queues.is_empty() {
            // Before a save replaces it.
            self.common.find_proven_time(&image);
        }
        let queue = Queue::new(self.common.clone(), group.clone(), partition, epoch, &image, progress)?;
        if let Some(previous) = queues.insert(key, queue.clone()) {
            previous.end();
            if previous.is_continued_in(&image) {
                queue.take_over(&previous);
            }
        }
        let task = crate::env::spawn(queue.clone().run(self.broker.clone()));
        let env = self.common.context.env.clone();
        crate::env::spawn(async move {
            if task.await.is_err_and(|error| error.is_panic()) {
                env.die("queue", &std::io::Error::other("the task panicked"));
            }
        });
        Ok(queue)
    }

    /// Saves a group's first progress in those partitions that have none. Returns the partitions that still
    /// lack it.
    async fn begin(
        &self,
        group: &Arc<str>,
        partitions: &[TopicPartition],
    ) -> BTreeMap<TopicPartition, ServeError> {
        let context = &self.common.context;
        let is_missing = |tp: TopicPartition| context.image().share_progress(group, tp).is_none();
        let mut saves = Vec::new();
        let mut errors = BTreeMap::new();
        if !partitions.iter().any(|tp| is_missing(*tp)) {
            return errors;
        }
        // The group's settings may have just been changed through another node.
        let mut outcome = context.metadata.linearize().await;
        for &tp in partitions {
            if outcome.is_ok() && is_missing(tp) {
                match Box::pin(self.first_save(group, tp)).await {
                    Ok(save) => saves.push(save),
                    Err(error) => _ = errors.insert(tp, error),
                }
            }
        }
        if !saves.is_empty() {
            outcome = match saves::propose(context, saves, context.clock.wall_ms()).await {
                Ok(_) => context.metadata.linearize().await,
                Err(error) => Err(ServeError::ClusterNotReady(error.to_string())),
            };
        }
        for &tp in partitions.iter().filter(|tp| is_missing(**tp)) {
            errors
                .entry(tp)
                .or_insert_with(|| outcome.clone().err().unwrap_or_else(|| self.common.not_leader(tp)));
        }
        errors
    }

    /// Finds the offset at which a group begins, by its `share.auto.offset.reset`.
    async fn first_save(&self, group: &Arc<str>, tp: TopicPartition) -> Result<ShareSave, ServeError> {
        let partition = self.broker.partition_or_error(tp)?;
        let context = &self.common.context;
        let settings = context.image().share_settings(group);
        let isolation = if settings.read_committed { Isolation::Committed } else { Isolation::Uncommitted };
        let bound = if settings.start == ShareStart::Earliest { -2 } else { -1 };
        // The end is taken first, so that the search by time covers all records before it.
        let (mut offset, _, leader_epoch) = partition.list_offset(bound, None, isolation).await?;
        if let ShareStart::ByDuration(age_ms) = settings.start {
            let since_ms = context.clock.wall_ms().saturating_sub(age_ms).max(0);
            offset = partition.list_offset(since_ms, Some(leader_epoch), isolation).await?.0.or(offset);
        }
        let offset = offset.ok_or(ServeError::OffsetNotAvailable)?;
        let next_epoch = Some(epoch_before(&partition, offset, leader_epoch));
        let cursor = ShareCursor { next_epoch, ..ShareCursor::at(offset) };
        Ok(ShareSave {
            group: group.clone(),
            partition: tp,
            leader_epoch,
            expected: None,
            cursor,
            changes: Vec::new(),
        })
    }
}
