//! Work queues: many workers share the records of a topic, and each record is acknowledged by itself.
//!
//! [`Client::queue`] is for workers. [`Client::receive`] and [`Client::acknowledge`] keep no state, for
//! programs that pass records on. Both use share groups, as Kafka's share consumers do. Backoff, order per
//! key and dead letters are [settings of the group](crate::Admin::alter_group_configs).
//!
//! A record is delivered at least once: it comes again if its lock expires or its partition gets a new
//! leader.

mod acknowledge;
mod job;
mod receipt;
mod receiver;
mod request;
mod source;

pub use crate::admin::queues::{
    DeadJobs, GroupConfig, JobAction, QueueDescription, QueueHold, QueueJob, QueueListing, QueueMember,
    QueuePartition, QueueStatus,
};
pub use acknowledge::Outcome;
pub use job::Job;
pub use receipt::Receipt;
pub(crate) use source::stub;

use crate::client::Client;
use crate::error::{Error, Reason, Result};
use crate::types::{ConsumerRecord, bounded};
use futures::future::BoxFuture;
use futures::{FutureExt, Stream};
use parking_lot::Mutex;
use receiver::Receiver;
use source::Source;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

impl Client {
    /// Opens `topic` as a work queue of the share group `group`. A new group begins with the oldest record
    /// and skips aborted transactions, unless it has settings that say otherwise.
    ///
    /// # Errors
    /// * `UNKNOWN_TOPIC_OR_PARTITION`: the topic does not exist.
    /// * `INCONSISTENT_GROUP_PROTOCOL`: `group` is a consumer group.
    /// * [`Reason::Unsupported`]: the cluster needs an upgrade.
    pub async fn queue(&self, topic: &str, group: &str) -> Result<Queue> {
        // Creates the group, and fixes where it begins.
        match self.receive(topic, group, ReceiveOptions::default().max_records(0)).await {
            Err(error) if error.reason() != Some(Reason::QueueFull) => Err(error),
            _ => Ok(Queue::new(Source::new(self, topic, group))),
        }
    }

    /// Locks some records of a [queue](Self::queue) and returns them, or none if none became available in
    /// time. They come from one broker, so others may have more. Nothing renews the locks: pass the receipts
    /// to [`acknowledge`](Self::acknowledge) before they expire.
    ///
    /// If the future is dropped, the records that it has locked are given back.
    ///
    /// # Errors
    /// Those of [`queue`](Self::queue), and:
    /// * [`Reason::QueueFull`]: nothing is available, because a partition has too
    ///   many unfinished records.
    /// * The last error, if no leader responds within the client's operation timeout.
    pub async fn receive(
        &self,
        topic: &str,
        group: &str,
        options: ReceiveOptions,
    ) -> Result<Vec<LockedRecord>> {
        Receiver::new(Source::new(self, topic, group)).receive(options, Some(options.max_wait)).await
    }

    /// Stores the outcomes of deliveries, and returns a result for each in the same order. Any client can use
    /// a receipt. An accept or a renewal counts even after the lock has expired, unless another worker holds
    /// the record. Accepting twice succeeds.
    ///
    /// # Errors
    /// * [`Reason::StaleReceipt`]: the delivery has ended, or the group was reset.
    /// * [`Reason::InvalidReceipt`]: the receipt is of another topic or group.
    /// * The last error, if the leader does not respond within the client's operation timeout.
    pub async fn acknowledge(
        &self,
        topic: &str,
        group: &str,
        outcomes: Vec<(Receipt, Outcome)>,
    ) -> Vec<Result<()>> {
        Source::new(self, topic, group).acknowledge(outcomes).await
    }
}

/// One worker's end of a work queue. Created by [`Client::queue`].
///
/// It locks records only while it is asked for them, so a slow worker holds no other work back. To work on
/// several jobs at once, move them into tasks, or open a queue in each task.
///
/// ```no_run
/// # async fn send(_: &strandline_client::ConsumerRecord) -> std::io::Result<()> { Ok(()) }
/// # async fn run(client: strandline_client::Client) -> strandline_client::Result<()> {
/// let mut queue = client.queue("mail", "senders").await?;
/// while let Some(job) = queue.next().await? {
///     let acknowledged = match send(job.record()).await {
///         Ok(()) => job.accept().await,
///         Err(error) if error.kind() == std::io::ErrorKind::TimedOut => job.release().await,
///         Err(error) => job.reject(&error.to_string()).await,
///     };
///     if let Err(error) = acknowledged {
///         eprintln!("the job may run again: {error}");
///     }
/// }
/// # Ok(()) }
/// ```
///
/// A queue is also a [stream] of jobs, which ends after [`close`](Self::close). Each job is locked only when the stream is
/// asked for it, so `for_each_concurrent(n, …)` holds at most `n` jobs. On a `Box<Queue>`, `next` is the stream's
/// method if `StreamExt` is in scope; `(*queue).next()` calls [`Queue::next`].
///
/// [stream]: https://docs.rs/futures/0.3/futures/stream/trait.Stream.html
pub struct Queue {
    /// `None` once it is closed.
    open: Option<OpenQueue>,
    /// The call of the stream that is in progress. The mutex is never locked, and only keeps the queue `Sync`.
    receiving: Mutex<Option<BoxFuture<'static, Result<Vec<Job>>>>>,
}

#[derive(Clone)]
struct OpenQueue {
    source: Arc<Source>,
    receiver: Arc<tokio::sync::Mutex<Receiver>>,
}

impl OpenQueue {
    async fn receive(self, max: usize) -> Result<Vec<Job>> {
        let options = ReceiveOptions::default().max_records(max);
        let records = self.receiver.lock().await.receive(options, None).await?;
        Ok(records.into_iter().map(|locked| Job::new(self.source.clone(), locked)).collect())
    }
}

impl Queue {
    fn new(source: Arc<Source>) -> Queue {
        let receiver = Arc::new(tokio::sync::Mutex::new(Receiver::new(source.clone())));
        Queue { open: Some(OpenQueue { source, receiver }), receiving: Mutex::new(None) }
    }

    /// Waits for the next job. Returns `None` after [`close`](Self::close).
    ///
    /// This is cancellation safe. A record that arrives after a cancellation waits 250 ms for the next call,
    /// and is then given back without counting as a delivery.
    ///
    /// # Errors
    /// Only those that a retry does not mend, such as a deleted topic or a missing permission. While brokers
    /// are unreachable or a partition is full, it keeps trying and logs warnings. After
    /// [`ErrorKind::Corrupt`](crate::ErrorKind::Corrupt), call it again: the records were released.
    pub async fn next(&mut self) -> Result<Option<Job>> {
        Ok(self.next_batch(1).await?.pop())
    }

    /// Like [`next`](Self::next), and takes up to `max` jobs in one round trip. It waits only for the first
    /// one. The result is empty after [`close`](Self::close).
    pub async fn next_batch(&mut self, max: usize) -> Result<Vec<Job>> {
        if max == 0 {
            return Err(Error::invalid("a batch of jobs needs a maximum of at least 1"));
        }
        *self.receiving.get_mut() = None;
        let Some(open) = self.open.clone() else { return Ok(Vec::new()) };
        open.receive(max).await
    }

    /// Stops receiving, and waits until all jobs of this queue are acknowledged or, if they were dropped,
    /// released. It waits for at most the client's request timeout. If a program ends without this, such
    /// records may stay locked until their locks expire.
    pub async fn close(&mut self) {
        *self.receiving.get_mut() = None;
        let Some(OpenQueue { source, receiver }) = self.open.take() else { return };
        // This withdraws the requests, whose tasks would be waited for.
        drop(receiver);
        source.finish_tasks().await;
    }
}

impl Stream for Queue {
    type Item = Result<Job>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Job>>> {
        let this = self.get_mut();
        let Some(open) = &this.open else { return Poll::Ready(None) };
        let receiving = this.receiving.get_mut();
        let jobs = ready!(receiving.get_or_insert_with(|| Box::pin(open.clone().receive(1))).poll_unpin(cx));
        *receiving = None;
        Poll::Ready(jobs.map(|mut jobs| jobs.pop()).transpose())
    }
}

impl fmt::Debug for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.open.as_ref().map(|open| (&open.source.topic, &open.source.group));
        f.debug_tuple("Queue").field(&names).finish()
    }
}

/// Limits for [`Client::receive`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct ReceiveOptions {
    max_records: usize,
    max_bytes: u32,
    max_wait: Duration,
    lock: Option<Duration>,
}

impl Default for ReceiveOptions {
    fn default() -> Self {
        ReceiveOptions { max_records: 1, max_bytes: 1 << 20, max_wait: Duration::ZERO, lock: None }
    }
}

impl ReceiveOptions {
    /// Sets the maximum number of records. With 0, the call only waits until one is available. Default: 1.
    pub fn max_records(self, max_records: usize) -> Self {
        ReceiveOptions { max_records, ..self }
    }

    /// Sets the approximate maximum number of bytes. A single batch may exceed it. Default: 1 MiB.
    pub fn max_bytes(self, max_bytes: u32) -> Self {
        ReceiveOptions { max_bytes, ..self }
    }

    /// Sets the maximum wait for the first record. Default: zero.
    pub fn max_wait(self, max_wait: Duration) -> Self {
        ReceiveOptions { max_wait: bounded(max_wait), ..self }
    }

    /// Sets the duration of the locks, from 1 s to 12 h. Default: the group's
    /// `share.record.lock.duration.ms`.
    pub fn lock(self, lock: Duration) -> Self {
        ReceiveOptions { lock: Some(lock), ..self }
    }
}

/// A record that [`Client::receive`] has locked.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockedRecord {
    /// The record.
    pub record: ConsumerRecord,
    /// Identifies this delivery in [`Client::acknowledge`].
    pub receipt: Receipt,
    /// Number of deliveries including this one. Those that a change of leader has ended are not counted.
    pub deliveries: u32,
    /// Time from the delivery until the lock expires.
    pub lock: Duration,
}
