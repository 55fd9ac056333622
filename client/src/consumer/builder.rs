//! Options of a consumer.

use super::Consumer;
use super::listener::RebalanceListener;
use super::options::{Assignor, Options};
use super::progress::AutoOffsetReset;
use crate::client::Client;
use crate::connection::current_runtime;
use crate::error::{Error, Result};
use crate::isolation::Isolation;
use crate::types::bounded;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

impl Client {
    /// Returns the options for a new [`Consumer`].
    pub fn consumer(&self) -> ConsumerBuilder {
        ConsumerBuilder::new(self.clone())
    }
}

/// Options for a new [`Consumer`]. Created by [`Client::consumer`].
#[must_use]
pub struct ConsumerBuilder {
    client: Client,
    reset: AutoOffsetReset,
    auto_commit: bool,
    auto_commit_interval: Duration,
    options: Options,
}

impl fmt::Debug for ConsumerBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConsumerBuilder").field("group", &self.options.group).finish_non_exhaustive()
    }
}

impl ConsumerBuilder {
    fn new(client: Client) -> Self {
        ConsumerBuilder {
            client,
            reset: AutoOffsetReset::default(),
            auto_commit: true,
            auto_commit_interval: Duration::from_secs(5),
            options: Options {
                group: None,
                instance_id: None,
                auto_commit: None,
                acknowledge_records: false,
                session_timeout: Duration::from_secs(10),
                heartbeat_interval: Duration::from_secs(3),
                max_poll_interval: Duration::from_secs(300),
                fetch_max_wait: Duration::from_millis(500),
                fetch_min_bytes: 1,
                fetch_max_bytes: 4 << 20,
                partition_fetch_bytes: 1 << 20,
                prefetch_bytes: 16 << 20,
                assignors: vec![Assignor::CooperativeSticky],
                listener: None,
            },
        }
    }

    /// Sets the consumer group. Its committed offsets are the starting positions. The consumer becomes a
    /// member of the group when it calls [`subscribe`](super::ConsumerHandle::subscribe). Without a group,
    /// only [`assign`](super::ConsumerHandle::assign) is possible.
    pub fn group(mut self, group: impl Into<String>) -> Self {
        self.options.group = Some(group.into());
        self
    }

    /// Makes the consumer a static member of the group (KIP-345). If it restarts within the session time-out,
    /// it gets its partitions back without a rebalance. Each member needs its own id.
    pub fn group_instance_id(mut self, id: impl Into<String>) -> Self {
        self.options.instance_id = Some(id.into());
        self
    }

    /// Sets where to start if there is no committed offset, or if the position is no longer in the log.
    /// Default: [`AutoOffsetReset::Latest`].
    ///
    /// A group notices a new partition within 5 seconds, and reads it from its beginning even with `Latest`. If the
    /// partition was added while a group with `Latest` was stopped, the group starts by timestamp, one minute
    /// before its oldest commit in that topic. For example, after a commit at 12:00 it starts at the first record
    /// with a timestamp of 11:59 or later, and can skip imported records with old timestamps. A group with
    /// `Earliest` skips none.
    pub fn auto_offset_reset(mut self, reset: AutoOffsetReset) -> Self {
        self.reset = reset;
        self
    }

    /// Sets which records of transactions the consumer reads. Default: that of the
    /// [client](Client::with_isolation), which is [`Isolation::Committed`] unless it was changed.
    pub fn isolation(mut self, isolation: Isolation) -> Self {
        self.client.isolation = isolation;
        self
    }

    /// Turns automatic commits on or off. They commit the offsets of processed records at an interval, before
    /// partitions are revoked, and when the consumer closes. Default: on. Without a group this has no effect.
    /// After [`assign`](super::ConsumerHandle::assign), unchanged offsets are committed again every hour and
    /// when the consumer closes, so that they do not expire.
    pub fn auto_commit(mut self, on: bool) -> Self {
        self.auto_commit = on;
        self
    }

    /// Sets the interval between automatic commits. Default: 5 s.
    pub fn auto_commit_interval(mut self, interval: Duration) -> Self {
        self.auto_commit_interval = bounded(interval);
        self
    }

    /// Makes a record count as processed when the application calls
    /// [`acknowledge`](super::ConsumerHandle::acknowledge) with it, instead of when it asks for the next
    /// record. This is for applications that process several records at once: no commit, automatic or not,
    /// goes past a record that is not acknowledged. Default: off.
    ///
    /// A rebalance does not wait for unacknowledged records. The next owner of the partition reads them
    /// again, unless a [`RebalanceListener`] waits for them. If the partition returns to this consumer, they still hold
    /// back its commits, unless the group has committed past them, the listener seeks past them in
    /// [`on_assigned`](RebalanceListener::on_assigned), or the log no longer has them.
    ///
    /// ```no_run
    /// use futures::StreamExt;
    /// # async fn process(_: &strandline_client::ConsumerRecord) {}
    /// # async fn run(client: strandline_client::Client) -> strandline_client::Result<()> {
    /// let consumer = client.consumer().group("billing").acknowledge_records(true).build()?;
    /// consumer.subscribe(["orders"])?;
    /// let handle = consumer.handle();
    /// let mut work = consumer
    ///     .map(|record| {
    ///         let handle = handle.clone();
    ///         async move {
    ///             let record = record?;
    ///             process(&record).await;
    ///             handle.acknowledge(&record);
    ///             strandline_client::Result::Ok(())
    ///         }
    ///     })
    ///     .buffer_unordered(16);
    /// while let Some(done) = work.next().await {
    ///     done?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn acknowledge_records(mut self, on: bool) -> Self {
        self.options.acknowledge_records = on;
        self
    }

    /// Sets how long the group keeps a member from which no heartbeat arrives. Default: 10 s.
    ///
    /// A member whose heartbeats get no response for this long stops returning records, calls the listener's
    /// `on_lost`, and joins again. The group then reads its uncommitted records again.
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.options.session_timeout = bounded(timeout);
        self
    }

    /// Sets the interval between heartbeats, at most a third of the session time-out. Default: 3 s.
    pub fn heartbeat_interval(mut self, interval: Duration) -> Self {
        self.options.heartbeat_interval = bounded(interval);
        self
    }

    /// Sets how long the application may take between two calls for records. A consumer that exceeds this
    /// leaves the group, so that rebalances do not wait for it. It joins again at the next call, and
    /// [`take_lost_progress`](super::ConsumerHandle::take_lost_progress) returns the records that will be read again. If
    /// the same records miss their automatic commit three times in a row, that call for records returns a retriable
    /// [`ErrorKind::Rebalanced`](crate::ErrorKind::Rebalanced). Default: 5 min.
    pub fn max_poll_interval(mut self, interval: Duration) -> Self {
        self.options.max_poll_interval = bounded(interval);
        self
    }

    /// Sets how long a broker may wait for [`fetch_min_bytes`](Self::fetch_min_bytes) before it responds to a
    /// fetch. Must be below the client's [`request_timeout`](crate::ClientBuilder::request_timeout). Default:
    /// 500 ms.
    pub fn fetch_max_wait(mut self, wait: Duration) -> Self {
        self.options.fetch_max_wait = bounded(wait);
        self
    }

    /// Sets how many bytes a broker collects before it responds to a fetch. Default: 1, which means as soon as
    /// there is a record.
    pub fn fetch_min_bytes(mut self, bytes: u32) -> Self {
        self.options.fetch_min_bytes = bytes;
        self
    }

    /// Sets the maximum size of the response to a fetch, in bytes. A single batch may exceed it. Default: 4
    /// MiB.
    pub fn fetch_max_bytes(mut self, bytes: u32) -> Self {
        self.options.fetch_max_bytes = bytes;
        self
    }

    /// Sets how many bytes of one partition a response may contain. A single batch may exceed it. Default: 1
    /// MiB.
    pub fn partition_fetch_bytes(mut self, bytes: u32) -> Self {
        self.options.partition_fetch_bytes = bytes;
        self
    }

    /// Sets how many bytes of fetched records may wait for the application before the consumer stops
    /// fetching. Default: 16 MiB. Responses to earlier fetches can exceed it by up to four times
    /// `fetch_max_bytes` for each broker.
    pub fn prefetch_bytes(mut self, bytes: usize) -> Self {
        self.options.prefetch_bytes = bytes;
        self
    }

    /// Sets the assignors that this member supports, in order of preference. All members of a group need one
    /// in common. If any of them is eager, rebalances are eager: every member releases all its partitions
    /// first. Default: [`Assignor::CooperativeSticky`].
    pub fn assignors(mut self, assignors: impl IntoIterator<Item = Assignor>) -> Self {
        self.options.assignors = assignors.into_iter().collect();
        self
    }

    /// Sets a listener that is called when partitions are assigned to this member or taken from it.
    pub fn rebalance_listener(mut self, listener: impl RebalanceListener) -> Self {
        self.options.listener = Some(Arc::new(listener));
        self
    }

    /// Creates the consumer and starts its background tasks on the current Tokio runtime. It reads nothing
    /// before [`subscribe`](super::ConsumerHandle::subscribe) or [`assign`](super::ConsumerHandle::assign) is
    /// called.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if an option is unusable, if options
    /// contradict each other, or outside of a Tokio runtime.
    pub fn build(mut self) -> Result<Consumer> {
        let options = &mut self.options;
        let invalid = |message: &str| Err(Error::invalid(message));
        if options.group.as_deref() == Some("") {
            return invalid("the group's name is empty");
        }
        if options.instance_id.is_some() && options.group.is_none() {
            return invalid("group_instance_id needs a group");
        }
        if options.instance_id.as_deref() == Some("") {
            return invalid("group_instance_id is empty");
        }
        if options.heartbeat_interval.is_zero() || options.session_timeout < options.heartbeat_interval * 3 {
            return invalid(
                "heartbeat_interval must be more than zero and at most a third of session_timeout",
            );
        }
        if options.max_poll_interval.is_zero() || self.auto_commit_interval.is_zero() {
            return invalid("max_poll_interval and auto_commit_interval must be more than zero");
        }
        if options.fetch_max_bytes == 0 || options.partition_fetch_bytes == 0 || options.prefetch_bytes == 0 {
            return invalid(
                "fetch_max_bytes, partition_fetch_bytes and prefetch_bytes must be more than zero",
            );
        }
        if options.fetch_max_wait >= self.client.inner.options.request_timeout {
            return invalid("fetch_max_wait must be below the client's request_timeout");
        }
        if options.assignors.is_empty() {
            return invalid("assignors is empty");
        }
        let runtime = current_runtime()?;
        options.auto_commit =
            (self.auto_commit && options.group.is_some()).then_some(self.auto_commit_interval);
        Ok(Consumer::start(self.client, self.options, self.reset, runtime))
    }
}
