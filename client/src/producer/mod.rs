//! The producer: records go in, batches go out, results come back.
//!
//! `send` encodes a record into the open batch of its partition ([`accumulator`]) and returns a handle for
//! the result ([`delivery`]). One background task ([`sender`]) takes due batches, numbers them ([`window`]),
//! combines those for the same broker into one request, and settles them as responses arrive. A failure stays in
//! [`open_results`] until the program has learned it.

mod accumulator;
mod call;
mod delivery;
mod exchange;
mod memory;
mod open_results;
mod partitioner;
mod send;
mod sender;
mod shared;
mod sink;
mod transaction;
mod window;

use crate::client::Client;
use crate::connection::current_runtime;
#[cfg(any(doc, test))]
use crate::error::ErrorKind;
use crate::error::{Error, Result};
use crate::metadata::TopicDescription;
use crate::types::{Delivery, Record, bounded};
use accumulator::{Accumulator, Limits};
pub use delivery::DeliveryHandle;
pub use send::TrySendError;
use sender::{Sender, SenderOptions};
pub use shared::ProducerStatistics;
use shared::SharedState;
pub use sink::ProducerSink;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
pub use strandline_record::Compression;
use strandline_wire::produce::MESSAGE_BYTES_MAX;
use transaction::TransactionalId;
pub use transaction::{Transaction, TransactionOutcome};

/// Size from which a batch is sent without lingering, unless the application sets another one.
const DEFAULT_BATCH_BYTES: usize = 64 << 10;
/// Size up to which such a batch grows under load, and its largest share of `buffer_bytes`: several must be on their way.
const GROWN_BATCH_BYTES: usize = 512 << 10;
const GROWN_BATCH_SHARE: usize = 16;
/// Largest size of a request. It leaves room for the fields around the batches in the largest message that a broker
/// accepts.
const REQUEST_BYTES_MAX: usize = MESSAGE_BYTES_MAX - (4 << 20);

/// The replicas that must have a record before it counts as written.
// Not `strandline_record::Acks`, which has the same variants, because parsing this one returns the SDK's
// `Error`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Acks {
    /// All in-sync replicas, on disk. The record survives as long as one of them does.
    #[default]
    All,
    /// The leader alone, on disk. The record is lost if the leader fails before the others have it.
    Leader,
    /// None. A record counts as written when it is sent, so it may be lost without notice. `flush` and `close` wait
    /// until the broker has received it, or its connection has failed.
    None,
}

impl std::str::FromStr for Acks {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        match name {
            "all" | "-1" => Ok(Acks::All),
            "leader" | "1" => Ok(Acks::Leader),
            "none" | "0" => Ok(Acks::None),
            _ => Err(Error::invalid(format!("unknown acks {name:?}: use all, leader or none"))),
        }
    }
}

impl Client {
    /// Returns the options for a new [`Producer`].
    pub fn producer(&self) -> ProducerBuilder {
        ProducerBuilder::new(self.clone())
    }
}

/// Options for a new [`Producer`]. Created by [`Client::producer`].
#[derive(Clone, Debug)]
#[must_use]
pub struct ProducerBuilder {
    client: Client,
    acks: Acks,
    idempotent: Option<bool>,
    linger: Duration,
    batch_bytes: Option<usize>,
    buffer_bytes: usize,
    max_request_bytes: usize,
    max_in_flight: usize,
    compression: Compression,
    compression_level: Option<i32>,
    delivery_timeout: Duration,
    auto_create_topics: bool,
    transactional_id: Option<String>,
    transaction_timeout: Duration,
}

impl ProducerBuilder {
    fn new(client: Client) -> Self {
        ProducerBuilder {
            client,
            acks: Acks::All,
            idempotent: None,
            linger: Duration::from_millis(5),
            batch_bytes: None,
            buffer_bytes: 32 << 20,
            max_request_bytes: 1 << 20,
            max_in_flight: window::MAX_IDEMPOTENT_IN_FLIGHT,
            compression: Compression::None,
            compression_level: None,
            delivery_timeout: Duration::from_secs(120),
            auto_create_topics: false,
            transactional_id: None,
            transaction_timeout: Duration::from_secs(60),
        }
    }

    /// Sets when a record counts as written. Default: [`Acks::All`].
    pub fn acks(mut self, acks: Acks) -> Self {
        self.acks = acks;
        self
    }

    /// Turns idempotence on or off (KIP-98). With it, batches are numbered, so that retries neither duplicate
    /// records nor change their order. It requires [`Acks::All`] and is on by default then. Without it, a
    /// batch whose outcome is unknown is not retried, and retried batches may change their order.
    pub fn idempotent(mut self, idempotent: bool) -> Self {
        self.idempotent = Some(idempotent);
        self
    }

    /// Sets how long a batch that is not full waits for more records. Default: 5 ms. With zero, a batch is
    /// sent at once; records still share a batch while [`max_in_flight`](Self::max_in_flight) batches of
    /// their partition are in flight.
    pub fn linger(mut self, linger: Duration) -> Self {
        self.linger = bounded(linger);
        self
    }

    /// Sets the size at which a batch is full, in bytes before compression. The topic's `max.message.bytes`
    /// applies if it is smaller.
    ///
    /// By default the size follows the load: a batch is sent at 64 KiB, and grows up to 512 KiB while it cannot
    /// leave or half of [`buffer_bytes`](Self::buffer_bytes) is in use. Larger batches cost less for each record
    /// (checksum, index entry, acknowledgement).
    pub fn batch_bytes(mut self, bytes: usize) -> Self {
        self.batch_bytes = Some(bytes);
        self
    }

    /// Sets the memory for records that are not acknowledged yet, in bytes. [`Producer::send`] waits while it
    /// is full. Default: 32 MiB.
    pub fn buffer_bytes(mut self, bytes: usize) -> Self {
        self.buffer_bytes = bytes;
        self
    }

    /// Sets the approximate size of a request, in bytes. Batches for the same broker are combined up to this
    /// size. Default: 1 MiB. Maximum: 60 MiB; a larger value counts as that.
    pub fn max_request_bytes(mut self, bytes: usize) -> Self {
        self.max_request_bytes = bytes;
        self
    }

    /// Sets how many batches of one partition may be in flight at once. Default: 5, which is also the maximum
    /// for an idempotent producer.
    pub fn max_in_flight(mut self, batches: usize) -> Self {
        self.max_in_flight = batches;
        self
    }

    /// Sets the compression codec for batches. Default: none.
    pub fn compression(mut self, compression: Compression) -> Self {
        self.compression = compression;
        self
    }

    /// Sets the compression level. Its meaning depends on the codec, which has its own default.
    pub fn compression_level(mut self, level: i32) -> Self {
        self.compression_level = Some(level);
        self
    }

    /// Sets how long a record may take from the start of `send` to its acknowledgement, including retries. Default:
    /// 120 s. After that the record fails with [`ErrorKind::TimedOut`] if it is certainly not in the log, and with
    /// [`ErrorKind::Indeterminate`] if it may be. The records of a batch expire together with its first one.
    pub fn delivery_timeout(mut self, timeout: Duration) -> Self {
        self.delivery_timeout = bounded(timeout);
        self
    }

    /// Lets the broker create missing topics with its default settings. This also requires
    /// `auto.create.topics.enable` on the broker. Default: off.
    pub fn auto_create_topics(mut self, allow: bool) -> Self {
        self.auto_create_topics = allow;
        self
    }

    /// Makes the producer write in [transactions](Producer::begin), and only in those. The id names one instance of
    /// the application and stays the same when it restarts. A new producer takes the id over as soon as it is built:
    /// it fences the producer that had it, and aborts its open transaction.
    pub fn transactional_id(mut self, id: impl Into<String>) -> Self {
        self.transactional_id = Some(id.into());
        self
    }

    /// Sets the time after which the cluster aborts an open transaction, counted from its first record. A producer
    /// that dies holds up consumers for this long, unless another one takes over its id. Default: 60 s. The
    /// maximum is the nodes' `transaction.max.timeout.ms`.
    pub fn transaction_timeout(mut self, timeout: Duration) -> Self {
        self.transaction_timeout = bounded(timeout);
        self
    }

    /// Creates the producer and starts its background task on the current Tokio runtime.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Invalid`] if an option is unusable, if options contradict each other, or outside
    /// of a Tokio runtime.
    pub fn build(self) -> Result<Producer> {
        let idempotent = self.idempotent.unwrap_or(self.acks == Acks::All);
        if idempotent && self.acks != Acks::All {
            return Err(Error::invalid("idempotent(true) needs acks(Acks::All)"));
        }
        if self.max_in_flight == 0 || idempotent && self.max_in_flight > window::MAX_IDEMPOTENT_IN_FLIGHT {
            return Err(Error::invalid("max_in_flight must be 1 to 5; above 5 only with idempotent(false)"));
        }
        let (batch_bytes, batch_bytes_max) = match self.batch_bytes {
            Some(bytes) => (bytes, bytes),
            None => {
                let grown = self.buffer_bytes / GROWN_BATCH_SHARE;
                (DEFAULT_BATCH_BYTES, grown.clamp(DEFAULT_BATCH_BYTES, GROWN_BATCH_BYTES))
            }
        };
        if batch_bytes == 0 || self.max_request_bytes == 0 {
            return Err(Error::invalid("batch_bytes and max_request_bytes must be more than zero"));
        }
        if self.buffer_bytes < batch_bytes || self.buffer_bytes > u32::MAX as usize {
            return Err(Error::invalid("buffer_bytes must be at least batch_bytes, and below 4 GiB"));
        }
        if self.delivery_timeout <= self.linger {
            return Err(Error::invalid("delivery_timeout must be longer than linger"));
        }
        if self.transactional_id.is_some() && !idempotent {
            return Err(Error::invalid("transactional_id needs acks(Acks::All) and idempotence"));
        }
        if self.transactional_id.as_deref() == Some("") || self.transaction_timeout.as_millis() == 0 {
            return Err(Error::invalid(
                "transactional_id must not be empty, and transaction_timeout not zero",
            ));
        }
        if !self.compression.is_available() {
            return Err(Error::invalid(format!(
                "compression with {0} needs the Cargo feature `{0}` of strandline-client",
                self.compression
            )));
        }
        let runtime = current_runtime()?;
        let inner = &self.client.inner;
        let limits = Limits {
            batch_bytes,
            batch_bytes_max,
            busy_bytes: self.buffer_bytes / 2,
            linger: self.linger,
            max_open: (self.delivery_timeout / 10).min(Duration::from_secs(1)),
            compression: self.compression,
            compression_level: self.compression_level,
        };
        let shared = SharedState::new(Accumulator::new(limits, inner.fork_rng()), self.buffer_bytes);
        let transactional = self.transactional_id.map(|id| {
            let client = self.client.clone();
            let shared = shared.clone();
            let runtime = runtime.clone();
            TransactionalId::start(
                id,
                client,
                shared,
                runtime,
                self.transaction_timeout,
                self.delivery_timeout,
            )
        });
        let options = SenderOptions {
            transaction: transactional.as_ref().map(|id| id.state.clone()),
            acks: self.acks,
            idempotent,
            max_in_flight: self.max_in_flight,
            max_request_bytes: self.max_request_bytes.min(REQUEST_BYTES_MAX),
            delivery_timeout: self.delivery_timeout,
        };
        runtime.spawn(Sender::new(self.client.clone(), shared.clone(), options).run());
        Ok(Producer {
            inner: Arc::new(Handle {
                client: self.client,
                shared,
                buffer_bytes: self.buffer_bytes,
                delivery_timeout: self.delivery_timeout,
                lookups: Default::default(),
                runtime,
                auto_create_topics: self.auto_create_topics,
                transactional,
            }),
        })
    }
}

/// Writes records to topics. Created by [`ProducerBuilder::build`].
///
/// A producer is cheap to clone. Clones share the buffer and the batches, and so the order of records.
/// Batches are retried in the background until the [delivery time-out](ProducerBuilder::delivery_timeout).
///
/// ```no_run
/// use strandline_client::{Client, Record};
/// # async fn run() -> strandline_client::Result<()> {
/// let client = Client::builder().bootstrap("127.0.0.1:7070").connect().await?;
/// let producer = client.producer().build()?;
///
/// // One at a time …
/// let delivery = producer.send_and_wait(Record::to("orders").key("c-7").value("first")).await?;
/// println!("partition {} offset {:?}", delivery.partition, delivery.offset);
///
/// // … or many at once: `send` only waits while the buffer is full.
/// let mut handles = Vec::new();
/// for n in 0..1000 {
///     handles.push(producer.send(Record::to("orders").value(format!("record {n}"))).await?);
/// }
/// for handle in handles {
///     if let Err(error) = handle.await {
///         eprintln!("{error} (may be in the log: {})", error.may_have_happened());
///     }
/// }
/// producer.close().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Producer {
    inner: Arc<Handle>,
}

struct Handle {
    client: Client,
    shared: Arc<SharedState>,
    buffer_bytes: usize,
    delivery_timeout: Duration,
    lookups: parking_lot::Mutex<send::Lookups>,
    runtime: tokio::runtime::Handle,
    auto_create_topics: bool,
    transactional: Option<Arc<TransactionalId>>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        // The background task delivers the remaining records and then ends.
        self.shared.closing.store(true, Ordering::Release);
        self.shared.signal();
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer").field("client", &self.inner.client).finish_non_exhaustive()
    }
}

impl Producer {
    /// Returns the description of a topic. The producer looks it up if it does not know it yet. A missing
    /// topic is created if both [`ProducerBuilder::auto_create_topics`] and the broker allow that.
    ///
    /// # Errors
    /// Returns `UNKNOWN_TOPIC_OR_PARTITION` if the topic does not exist, and the last error if no broker
    /// responds within the client's operation time-out.
    pub async fn topic(&self, name: &str) -> Result<Arc<TopicDescription>> {
        let topic = self.inner.client.inner.topic(name, self.inner.auto_create_topics).await?;
        self.put_topic(&topic);
        Ok(topic)
    }

    /// Returns the counters of this producer and its clones.
    pub fn statistics(&self) -> ProducerStatistics {
        let shared = &self.inner.shared;
        let buffered_bytes = self.inner.buffer_bytes - shared.memory.free_bytes();
        ProducerStatistics { buffered_bytes, ..*shared.statistics.lock() }
    }

    /// Sends a record and waits until it is acknowledged, as [`ProducerBuilder::acks`] defines it.
    ///
    /// # Errors
    /// Returns the errors of [`send`](Self::send) and of the [`DeliveryHandle`]. [`Error::may_have_happened`]
    /// tells whether the record may be in the log.
    pub async fn send_and_wait(&self, record: Record) -> Result<Delivery> {
        self.send(record).await?.await
    }

    /// Sends all open batches and waits until every record sent before is settled. The results are in the
    /// records' handles. If you drop them, call [`flush_checked`](Self::flush_checked) instead.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Closed`] if the producer's background task has ended.
    pub async fn flush(&self) -> Result<()> {
        self.inner.shared.flush().await
    }

    /// Like [`flush`](Self::flush), and fails if a record has failed whose handle was dropped unread, before or after the
    /// failure, or whose [`sink`](Self::sink) has not returned the failure. Call this before you commit the offsets of
    /// the records that you have passed on. A handle that you still have reports its own failure, so read or drop it
    /// first. In a transaction, [`Transaction::commit`] reports the failures.
    ///
    /// # Errors
    /// Returns the first error of such records since the last call on any clone of this producer, with their number.
    /// Tasks that each need the results of their own records use handles or a sink. A cancelled call leaves the failures
    /// to the next one.
    pub async fn flush_checked(&self) -> Result<()> {
        self.flush().await?;
        self.inner.shared.open_results.lock().check_new()
    }

    /// Stops accepting records, waits until all earlier ones are settled, and ends the background task. This
    /// closes all clones. It also waits for the abort of a [`Transaction`] that was dropped.
    ///
    /// A producer that is dropped instead delivers its remaining records in the background. If its runtime
    /// ends before that, as at the end of `main`, the program waits for up to 5 seconds. It then reports how
    /// many records were not acknowledged, to `tracing` or, without a subscriber, to standard error. With a
    /// custom [`connector`](crate::ClientBuilder::connector) the program does not wait, and only reports.
    ///
    /// # Errors
    /// If records have failed whose handles were dropped unread, or whose sinks have not returned the failure, returns
    /// the error of the first one, with their number. A handle that you still have reports its own failure.
    /// Returns [`ErrorKind::Closed`] if the background task has ended already.
    pub async fn close(self) -> Result<()> {
        let stop = StopAccepting(&self.inner.shared);
        self.inner.shared.wait_for_background_sends().await;
        drop(stop);
        if let Some(transactional) = &self.inner.transactional {
            transactional.finish().await;
        }
        self.flush().await?;
        self.inner.shared.open_results.lock().check_all()
    }

    /// Like [`close`](Self::close), but gives up the records that are not settled within `limit`. Their
    /// handles tell what is known of each.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Indeterminate`] if records were given up, and otherwise the errors of `close`.
    pub async fn close_within(self, limit: Duration) -> Result<()> {
        let shared = self.inner.shared.clone();
        if let Ok(closed) = tokio::time::timeout(limit, self.close()).await {
            return closed;
        }
        shared.abandoned.store(true, Ordering::Release);
        shared.signal();
        loop {
            let ended = shared.settled.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if shared.ended.load(Ordering::Acquire) {
                break;
            }
            ended.await;
        }
        Err(Error::indeterminate(format!(
            "the producer was closed before all its records were acknowledged, which took longer than {limit:?}; \
             their handles show the result of each"
        )))
    }
}

/// Closes a producer when it is dropped, so that a cancelled `close` does so too.
struct StopAccepting<'a>(&'a SharedState);

impl Drop for StopAccepting<'_> {
    fn drop(&mut self) {
        self.0.stop_accepting();
    }
}

#[cfg(test)]
mod tests;
