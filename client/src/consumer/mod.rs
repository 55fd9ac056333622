//! The consumer. It reads partitions that it is assigned directly, or subscribes to topics as a member of a
//! group.
//!
//! ```text
//!  user ── next ──► cursor (decodes one chunk) ◄── positions ◄── fetcher ◄── brokers
//!                       │ asks for more                 ▲
//!                       └── the gate ◄── group member ──┘ assigns, revokes, commits
//! ```
//!
//! The background task in [`fetcher`] reads ahead; those in [`group`], [`heartbeat`] and [`commits`] keep the
//! membership. Before partitions are revoked, the gate closes: no more records are handed out, and the
//! rebalance waits until the application asks for the next record. Every record handed out before counts as
//! processed then. Their offsets are committed, and only after that are the partitions released
//! ([`membership`]).

mod builder;
mod commits;
mod cursor;
mod fetcher;
mod gate;
mod group;
mod group_state;
mod handle;
mod heartbeat;
mod join;
mod listener;
mod losses;
mod membership;
mod open_records;
mod options;
mod partition_stream;
mod positions;
mod progress;
mod reader;
mod shared;
mod subscription;
mod transactions;

use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::inner::Task;
use crate::pacer::Pacer;
use crate::types::{ConsumerRecord, OffsetAndMetadata, TopicPartition};
pub use builder::ConsumerBuilder;
use futures::{FutureExt, Stream};
use gate::Gate;
pub use handle::{ConsumerHandle, ConsumerStatistics};
pub use listener::RebalanceListener;
pub use losses::LostProgress;
pub use options::Assignor;
use options::Options;
pub use partition_stream::PartitionStream;
use positions::Positions;
pub use progress::{AutoOffsetReset, Lag};
use reader::Reader;
use shared::{LeaveReason, SharedState};
use std::collections::BTreeMap;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::coop;
pub(crate) use transactions::GroupOffsets;

/// Reads records. A consumer is a [stream] of them; [`recv`](Self::recv) returns one record and
/// [`poll`](Self::poll) several. Created by [`ConsumerBuilder::build`].
///
/// [stream]: https://docs.rs/futures/0.3/futures/stream/trait.Stream.html
///
/// A consumer dereferences to its [`ConsumerHandle`], which has the methods for subscriptions, positions and
/// commits.
///
/// Asking for the next record marks all earlier ones as processed. Automatic commits cover only processed
/// records, and a rebalance takes partitions away only while the application waits for a record. Fetches,
/// lookups and commits are retried in the background; an error that the stream returns needs a decision by
/// the application, and its text names the options.
///
/// A consumer that is behind requests first the partitions for which it has fetched the fewest bytes, so that all
/// of them advance. If the application has kept its thread for 5 ms, the next call for records lets the runtime's
/// other tasks run.
///
/// ```no_run
/// use futures::StreamExt;
/// use strandline_client::{AutoOffsetReset, Client};
/// # async fn run() -> strandline_client::Result<()> {
/// let client = Client::builder().bootstrap("127.0.0.1:7070").connect().await?;
/// let mut consumer =
///     client.consumer().group("billing").auto_offset_reset(AutoOffsetReset::Earliest).build()?;
/// consumer.subscribe(["orders"])?;
/// while let Some(record) = consumer.next().await {
///     let record = record?;
///     println!("{}-{} {}: {:?}", record.topic, record.partition, record.offset, record.value);
/// }
/// # Ok(()) }
/// ```
pub struct Consumer {
    handle: ConsumerHandle,
    reader: Reader,
    pacer: Pacer,
    /// The last call found no record, and `State::waiting` has its waker.
    pending: bool,
    tasks: Vec<Task>,
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.handle.fmt(f)
    }
}

impl std::ops::Deref for Consumer {
    type Target = ConsumerHandle;

    fn deref(&self) -> &ConsumerHandle {
        &self.handle
    }
}

impl Consumer {
    fn start(client: Client, options: Options, reset: AutoOffsetReset, runtime: Handle) -> Consumer {
        let positions = Positions::new(reset).acknowledged_singly(options.acknowledge_records);
        let shared = SharedState::new(client, options, positions);
        let mut tasks = vec![Task::spawn(guard(shared.clone(), fetcher::Fetcher::new(shared.clone()).run()))];
        if shared.options.group.is_some() {
            tasks.push(Task::spawn(guard(shared.clone(), commits::commit_periodically(shared.clone()))));
            tasks.push(Task::spawn(guard(shared.clone(), group::run(shared.clone()))));
            tasks.push(Task::spawn(guard(shared.clone(), heartbeat::heartbeat(shared.clone()))));
            tasks.push(Task::spawn(guard(shared.clone(), subscription::watch(shared.clone()))));
        }
        Consumer {
            handle: ConsumerHandle {
                leave_on_drop: Some(heartbeat::LeaveOnDrop::new(shared.clone(), runtime)),
                shared,
            },
            reader: Reader::default(),
            pacer: Pacer::default(),
            pending: false,
            tasks,
        }
    }

    /// Returns a handle for use from other tasks.
    pub fn handle(&self) -> ConsumerHandle {
        self.handle.clone()
    }

    /// Waits for the next record. Returns `None` once the consumer is closed, or after an error that ended
    /// the stream. The future can be dropped without losing a record.
    pub async fn recv(&mut self) -> Option<Result<ConsumerRecord>> {
        let call = PollGuard(self);
        std::future::poll_fn(|cx| call.0.poll_one(cx)).await
    }

    /// Returns up to `max` records. Waits up to `timeout` for the first one and then adds those that are
    /// available at once; the result is empty after a time-out. The next call marks all of them as processed.
    /// If a [`RebalanceListener`] is running at the timeout, the call waits for it.
    ///
    /// # Errors
    /// Returns the errors of the stream. Records that precede an error are returned first.
    pub async fn poll(&mut self, max: usize, timeout: Duration) -> Result<Vec<ConsumerRecord>> {
        let mut records = Vec::new();
        // Before the timeout begins, which may be zero.
        self.reader.consume();
        std::future::poll_fn(|cx| self.pacer.poll(cx)).await;
        let first = {
            let call = PollGuard(self);
            let first =
                tokio::time::timeout(timeout, std::future::poll_fn(|cx| call.0.poll_unpaced(cx))).await;
            if first.is_err() {
                call.0.pending = true;
                call.0.handle.shared.await_listener().await;
            }
            first
        };
        match first {
            Err(_) => return Ok(records),
            // After its error a stream ends for good. Returning an empty list at once would make a loop
            // around this call spin, so the error is returned again.
            Ok(None) => return self.handle.shared.state.lock().ended.clone().map_or(Ok(records), Err),
            Ok(Some(record)) => records.push(record?),
        }
        let shared = &self.handle.shared;
        // The fetcher may add chunks as fast as they are taken.
        let bytes_max = self.reader.bytes_taken.saturating_add(shared.options.prefetch_bytes as u64);
        while records.len() < max {
            if let Some(record) = self.reader.next_buffered(shared) {
                records.push(record);
            } else if self.reader.bytes_taken >= bytes_max
                || !self.reader.refill(shared, &mut shared.state.lock(), None)
            {
                break;
            }
        }
        Ok(records)
    }

    /// Marks everything handed out before as processed, and returns the next record.
    fn poll_one(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<ConsumerRecord>>> {
        if self.pacer.poll(cx).is_pending() {
            self.reader.consume();
            return Poll::Pending;
        }
        self.poll_unpaced(cx)
    }

    fn poll_unpaced(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<ConsumerRecord>>> {
        self.reader.consume();
        self.handle.shared.polls.fetch_add(1, Ordering::Relaxed);
        // Buffered records must not keep the task from yielding: on a runtime with one thread, heartbeats and
        // commits need that thread, too.
        let budget = ready!(coop::poll_proceed(cx));
        let response = loop {
            if let Some(record) = self.reader.next_buffered(&self.handle.shared) {
                break Some(Ok(record));
            }
            // The position may have passed markers or aborted records. Commits must follow it now, because the next
            // record may never come.
            self.reader.consume();
            match self.look(cx) {
                Availability::Error(error) => break Some(Err(error)),
                Availability::Closed => break None,
                Availability::Records => {}
                Availability::Wait => return Poll::Pending,
            }
        };
        budget.made_progress();
        Poll::Ready(response)
    }

    /// Reads the shared state: whether there is something to hand out, and whether it may be handed out.
    fn look(&mut self, cx: &mut Context<'_>) -> Availability {
        let shared = &self.handle.shared;
        let mut state = shared.state.lock();
        self.pending = false;
        state.waiting = None;
        if self.reader.refill(shared, &mut state, None) {
            state.idle = false;
            return Availability::Records;
        }
        if state.gate == Gate::Open || state.ended.is_some() {
            if state.closed {
                return Availability::Closed;
            }
            if let Some(error) = state.positions.take_error() {
                state.idle = false;
                drop(state);
                // Partition streams have waited for this.
                shared.change(|_| ());
                return Availability::Error(error);
            }
            if let Some(error) = state.ended.clone() {
                let reported = std::mem::replace(&mut state.end_reported, true);
                return if reported { Availability::Closed } else { Availability::Error(error) };
            }
        }
        self.pending = true;
        state.idle = true;
        state.waiting = Some(cx.waker().clone());
        if state.pass_gate() {
            drop(state);
            shared.changed.notify_waiters();
        }
        Availability::Wait
    }

    /// Notes that the application no longer waits for a record.
    fn leave_poll(&mut self) {
        if self.pending {
            self.pending = false;
            self.handle.shared.state.lock().waiting = None;
        }
    }

    /// Ends the subscription or the assignment, and keeps the consumer for a later `subscribe` or `assign`. Like
    /// [`close`](Self::close), this commits the records handed out (if commits are automatic), calls the listener and
    /// leaves the group. If the future is dropped, that continues in the background.
    ///
    /// # Errors
    /// Returns the errors of [`close`](Self::close). The subscription has ended nevertheless.
    pub async fn unsubscribe(&mut self) -> Result<()> {
        self.leave_poll();
        self.reader.consume();
        let shared = &self.handle.shared;
        if shared.options.group.is_none() {
            shared.change(|state| shared.forget_subscription(state));
        }
        group::close(shared, LeaveReason::Unsubscribe).await
    }

    /// Closes the consumer: commits the offsets of all records handed out (if commits are automatic),
    /// releases its partitions, leaves the group (unless it is a static member) and stops the background
    /// tasks.
    ///
    /// A consumer that is dropped instead commits nothing, and leaves its group in the background once its
    /// [handles](Self::handle) are dropped, too. If the program or its runtime ends before that, the consumer
    /// stays a member until its session times out.
    ///
    /// # Errors
    /// The consumer is closed in all these cases:
    ///
    /// * The error of the last commit. If the group is forming a new generation, that commit waits for it.
    /// * [`ErrorKind::Rebalanced`] or the error of a commit in the background: an earlier automatic commit or
    ///   [`commit_async`](ConsumerHandle::commit_async) was lost, and the group still lacks its records.
    /// * [`ErrorKind::Unacknowledged`]: a seek has left a record behind that is not acknowledged.
    pub async fn close(mut self) -> Result<()> {
        self.leave_poll();
        self.reader.consume();
        self.end().await
    }

    /// Like [`close`](Self::close), for an application that did not process all records of the last call.
    /// `processed` holds the next offset to read for each partition. Of the records returned by the last
    /// call, only those before these offsets count as processed and are committed; in a partition without an
    /// entry, none.
    pub async fn close_processed(
        mut self,
        processed: &BTreeMap<TopicPartition, OffsetAndMetadata>,
    ) -> Result<()> {
        self.leave_poll();
        {
            let mut state = self.handle.shared.state.lock();
            processed.iter().for_each(|(tp, next)| state.positions.consume_to(tp, next));
        }
        self.end().await
    }

    /// Like [`close`](Self::close), but takes no longer than `limit`.
    ///
    /// # Errors
    /// In addition to the errors of [`close`](Self::close), returns [`ErrorKind::Indeterminate`] if `limit`
    /// was reached. The last commit may be missing then, and the group may count this member until its
    /// session times out.
    pub async fn close_within(self, limit: Duration) -> Result<()> {
        tokio::time::timeout(limit, self.close()).await.unwrap_or_else(|_| {
            Err(Error::indeterminate(format!(
                "the consumer did not finish closing within {limit:?}; its last commit may be missing"
            )))
        })
    }

    async fn end(mut self) -> Result<()> {
        let shared = self.handle.shared.clone();
        let result = group::close(&shared, LeaveReason::Close).await;
        shared.change(|state| state.closed = true);
        self.tasks.clear();
        result
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        let was_closed = self.handle.shared.change(|state| std::mem::replace(&mut state.closed, true));
        if let Some(leave_on_drop) = &self.handle.leave_on_drop {
            leave_on_drop.is_abandoned.store(!was_closed, Ordering::Relaxed);
        }
    }
}

enum Availability {
    Records,
    Error(Error),
    Closed,
    Wait,
}

/// Calls [`Consumer::leave_poll`] when the future of a call is dropped.
struct PollGuard<'a>(&'a mut Consumer);

impl Drop for PollGuard<'_> {
    fn drop(&mut self) {
        self.0.leave_poll();
    }
}

/// Runs a background task. A panic, which a rebalance listener can cause, must not leave the application
/// waiting forever: the consumer leaves its group, and its stream ends with the reason.
async fn guard(shared: Arc<SharedState>, task: impl Future<Output = ()>) {
    let Err(panic) = AssertUnwindSafe(task).catch_unwind().await else { return };
    let why = panic.downcast_ref::<&str>().map(|why| (*why).to_owned());
    let why = why.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default();
    let message =
        format!("the consumer ended because its background task or rebalance listener panicked: {why}");
    let error = Error::new(ErrorKind::Closed, message);
    tracing::error!(%error);
    shared.end(error.clone());
    heartbeat::leave(&shared, "its background task panicked").await;
    shared.group.give_up(&error);
    shared.group.closed.send_replace(Some(Err(error)));
}

impl Stream for Consumer {
    type Item = Result<ConsumerRecord>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_one(cx)
    }
}

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
