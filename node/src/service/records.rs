//! Operations on the records of partitions: fetch, offsets, deletion, and the ids of producers.
//!
//! Produce and fetch check the same few topics thousands of times a second, so each front remembers these
//! decisions until the rules change: for a Kafka connection by name, for a gRPC stream by id.

use super::{Caller, Service, TopicRef};
use crate::access::Resource;
use crate::error::ServeError;
use crate::partition::{FetchWaiter, Partition};
use crate::remote::{LOAD_WAIT, Load};
use futures::future::select_all;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::AclOperation::{self, IdempotentWrite, Write};
use strandline_record::{Isolation, LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition};
use tokio::time::Instant;

/// Partitions of one request that are searched at the same time, if searches may wait for a bucket.
const REMOTE_LOOKUPS_AT_ONCE: usize = 16;

impl Service {
    /// Number of partitions of one request whose offsets are looked up at the same time.
    pub fn lookups_at_once(&self) -> usize {
        if self.context().image().tiers.logs.is_empty() { 1 } else { REMOTE_LOOKUPS_AT_ONCE }
    }
}

/// The wait of one fetch request: watch the partitions, read them, and repeat until [`FetchWait::is_over`].
pub struct FetchWait<'a> {
    service: &'a Service,
    waiter: Arc<FetchWaiter>,
    deadline: Instant,
    timed_out: bool,
    /// The loads from the bucket that the last read has missed.
    loads: Vec<Load>,
    /// The deadline of a response that is empty because of such loads.
    load_deadline: Option<Instant>,
    is_extended: bool,
}

impl<'a> FetchWait<'a> {
    /// A fetch of more partitions is searched for repeated ones, because each mention may read the disk.
    pub const UNCOUNTED_PARTITIONS: usize = 20_000;
    /// Longest wait, whatever the request asks for.
    pub const MAX_WAIT: Duration = Duration::from_secs(60);

    pub fn new(service: &'a Service, max_wait: Duration) -> Self {
        Self::with_waiter(service, Instant::now(), max_wait, FetchWaiter::new())
    }

    /// Continues the wait of a caller that registers `waiter` itself, in place of [`FetchWait::watch`].
    pub fn with_waiter(
        service: &'a Service,
        began: Instant,
        max_wait: Duration,
        waiter: Arc<FetchWaiter>,
    ) -> Self {
        let deadline = service.context().clock.shared_deadline_after(began, max_wait.min(Self::MAX_WAIT));
        FetchWait {
            service,
            waiter,
            deadline,
            timed_out: false,
            loads: Vec::new(),
            load_deadline: None,
            is_extended: false,
        }
    }

    /// Watches the partitions. Call this before each read, so that records that arrive in between are not missed.
    pub fn watch(&self, partitions: impl Iterator<Item = TopicPartition>) {
        if !self.timed_out {
            for partition in partitions.filter_map(|tp| self.service.broker.partition(tp)) {
                partition.wake_on_change(&self.waiter);
            }
        }
    }

    /// Takes the loads that the last read has missed. Returns whether the response must wait for them, even
    /// beyond its time, because it `is_empty`: a client may take an empty one for the end of the log.
    pub fn missed(&mut self, loads: Vec<Load>, is_empty: bool) -> bool {
        (self.is_extended, self.loads) = (is_empty && !loads.is_empty(), loads);
        if self.is_extended && self.load_deadline.is_none() {
            self.load_deadline = Some(self.deadline.max(Instant::now() + LOAD_WAIT));
            self.timed_out = false;
        }
        self.is_extended
    }

    /// Whether the result of the last read must be sent as it is.
    pub fn is_over(&self) -> bool {
        self.timed_out || self.service.context().stopping.is_cancelled()
    }

    /// Whether the last wait ended without a change of the partitions.
    pub fn has_timed_out(&self) -> bool {
        self.timed_out
    }

    /// Waits for a change or the deadline. One last read may follow the deadline. Drop the records of the previous
    /// read first, because they hold memory that others may wait for.
    pub async fn changed(&mut self) {
        let deadline = self.load_deadline.filter(|_| self.is_extended).unwrap_or(self.deadline);
        let ends: Vec<_> = self.loads.iter().map(|load| Box::pin(load.ended())).collect();
        self.timed_out = tokio::select! {
            biased;
            woken = tokio::time::timeout_at(deadline, self.waiter.woken()) => woken.is_err(),
            _ = async { select_all(ends).await }, if !self.loads.is_empty() => false,
        };
    }

    /// Like [`FetchWait::changed`], but the deadline passes when `cut_short` completes. An empty response still waits
    /// up to [`LOAD_WAIT`] for its loads.
    pub async fn changed_or_cut_short(&mut self, cut_short: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = cut_short => {}
            () = self.changed() => return,
        }
        let now = Instant::now();
        self.deadline = self.deadline.min(now);
        self.load_deadline = self.load_deadline.map(|deadline| deadline.min(now + LOAD_WAIT));
        self.changed().await;
    }
}

/// The result of an offset lookup.
pub struct ListedOffset {
    /// `None` if there is no record at or after the timestamp.
    pub offset: Option<Offset>,
    pub timestamp_ms: i64,
    /// The current leader epoch, which gRPC reports.
    pub leader_epoch: LeaderEpoch,
    /// The partition, from which Kafka reports the epoch of the record instead.
    pub partition: Arc<Partition>,
}

/// This node's replicas of a topic on which the client has a permission. The permission is checked once for all
/// partitions of a request, because a check may write an audit line and copy a name of any length.
#[derive(Clone, Copy)]
pub struct Replicas<'a> {
    service: &'a Service,
    topic: TopicId,
}

impl Replicas<'_> {
    pub fn get(self, number: i32) -> Result<Arc<Partition>, ServeError> {
        self.service
            .broker
            .partition_or_error(TopicPartition { topic: self.topic, partition: PartitionId(number) })
    }

    /// Finds the offset of a timestamp. Needs `Describe`.
    pub async fn list_offset(
        self,
        number: i32,
        timestamp_ms: i64,
        epoch: Option<LeaderEpoch>,
        isolation: Isolation,
    ) -> Result<ListedOffset, ServeError> {
        let partition = self.get(number)?;
        let (offset, timestamp_ms, leader_epoch) =
            partition.list_offset(timestamp_ms, epoch, isolation).await?;
        Ok(ListedOffset { offset, timestamp_ms, leader_epoch, partition })
    }

    /// Deletes the records below an offset (-1: the high watermark), and returns the new log start offset. Needs
    /// `Delete`.
    pub async fn delete_records(self, number: i32, before: i64) -> Result<Offset, ServeError> {
        self.get(number)?.delete_records((before != -1).then_some(Offset(before))).await
    }
}

impl Caller {
    /// Checks a permission on a topic, and returns this node's replicas of it.
    pub fn replicas(&self, operation: AclOperation, topic: TopicRef<'_>) -> Result<Replicas<'_>, ServeError> {
        let topic = self.topic(&self.context().image(), operation, topic)?.id;
        Ok(Replicas { service: &self.service, topic })
    }

    /// Returns id and epoch for an idempotent producer. A producer whose state was lost gets the next epoch under
    /// its id, and after the last epoch a new id (KIP-360).
    pub async fn init_producer_id(&self, id: i64, epoch: i32) -> Result<(i64, i16), ServeError> {
        // As in Kafka since 2.8 (KIP-679), the permission to write to some topic is enough.
        if !self.context().access.allows_any_topic(self.identity(), Write) {
            self.may(IdempotentWrite, Resource::Cluster)?;
        }
        match i16::try_from(epoch) {
            Ok(epoch) if id >= 0 && (0..i16::MAX - 1).contains(&epoch) => Ok((id, epoch + 1)),
            _ => Ok((self.service.controller.allocate_producer_ids(1).await?, 0)),
        }
    }
}
