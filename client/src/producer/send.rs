//! The ways to add a record to a batch. The usual case neither waits nor allocates.

use super::accumulator::AppendResult;
use super::memory::Reservation;
use super::{DeliveryHandle, Producer};
use crate::deadline;
use crate::error::{Error, ErrorKind, Result};
use crate::metadata::TopicDescription;
use crate::record_ref::RecordRef;
use crate::resolve::TopicRequirements;
#[cfg(feature = "opentelemetry")]
use crate::telemetry::TracedSend;
use crate::types::{MAX_DECOMPRESSED_BYTES, Record};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of [`Lookups`].
const LOOKUPS_MAX: usize = 1024;

/// Age at which the error of a lookup no longer refuses a record.
const LOOKUP_ERROR_AGE_MAX: Duration = Duration::from_secs(5);

/// The lookups that `try_send` has started, by topic and partition, with the time and error of those that failed.
pub(super) type Lookups = BTreeMap<(String, Option<i32>), Option<(Instant, Error)>>;

/// A record that [`Producer::try_send`] did not accept, and the reason.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct TrySendError {
    error: Error,
    record: Box<Record>,
}

impl TrySendError {
    /// Returns the reason. Its kind is [`ErrorKind::WouldBlock`] if [`Producer::send`] would have waited.
    pub fn error(&self) -> &Error {
        &self.error
    }

    /// Returns the record, which was not written.
    pub fn into_record(self) -> Record {
        *self.record
    }

    /// Returns the reason, and drops the record. Use it as in `try_send(record).map_err(TrySendError::into_error)?`, or
    /// call [`Producer::try_send_ref`], which returns an [`Error`].
    // `Error` must get no `From` implementation. With one, `?` in closures and async blocks needs type annotations, and
    // existing programs stop compiling.
    pub fn into_error(self) -> Error {
        self.error
    }
}

/// The outcome of an attempt to append without waiting.
enum Attempt {
    Appended(DeliveryHandle),
    BufferFull,
    NeedsLookup,
}

impl Producer {
    /// Adds a record to a batch and returns a handle for its result. Waits only while the buffer is full or
    /// the topic is being looked up. Records of one partition are written in the order in which their calls
    /// returned.
    ///
    /// # Errors
    /// An error means that the record was not written.
    ///
    /// * [`ErrorKind::RecordTooLarge`]: the record does not fit into the buffer, or is larger than consumers
    ///   accept. If it exceeds the limit of the protocol or of the topic, the handle returns the error
    ///   instead.
    /// * [`ErrorKind::TimedOut`]: the buffer stayed full for the delivery time-out.
    /// * [`ErrorKind::Invalid`]: the topic has no such partition, or the producer has a transactional id.
    /// * [`ErrorKind::Closed`]: the producer was closed.
    /// * The errors of [`topic`](Self::topic). Here they are retried for the delivery time-out.
    pub async fn send(&self, record: Record) -> Result<DeliveryHandle> {
        self.check_not_transactional()?;
        self.append(RecordRef::from(&record)).await
    }

    /// Like [`send`](Self::send), for a [`RecordRef`] or a `&Record`. The caller keeps the data, also if the call fails
    /// or is cancelled.
    ///
    /// # Errors
    /// Returns the errors of [`send`](Self::send).
    pub fn send_ref<'a>(
        &'a self,
        record: impl Into<RecordRef<'a>>,
    ) -> impl Future<Output = Result<DeliveryHandle>> + Send {
        let record = record.into();
        async move {
            self.check_not_transactional()?;
            self.append(record).await
        }
    }

    /// Like [`send`](Self::send), but never waits, so it also works outside of async code.
    ///
    /// # Errors
    /// The error holds the record. Its kind is [`ErrorKind::WouldBlock`] while the buffer is full or the topic is being
    /// looked up. The first record of a topic starts that lookup, unless [`topic`](Self::topic) was awaited before. If
    /// the lookup fails, the next call returns its error, or starts a new lookup if the error is over 5 seconds old.
    /// The other errors are those of `send`.
    pub fn try_send(&self, record: Record) -> Result<DeliveryHandle, TrySendError> {
        self.try_send_ref(&record).map_err(|error| TrySendError { error, record: Box::new(record) })
    }

    /// Like [`try_send`](Self::try_send), for a [`RecordRef`] or a `&Record`.
    ///
    /// # Errors
    /// Fails when `try_send` does.
    pub fn try_send_ref<'a>(&self, record: impl Into<RecordRef<'a>>) -> Result<DeliveryHandle> {
        self.check_not_transactional()?;
        let record = record.into();
        #[cfg(feature = "opentelemetry")]
        if let Some(traced) = self.trace(&record) {
            let added = self.try_append(record.headers(traced.headers()));
            traced.finish(&self.inner.client.inner, &added);
            return added;
        }
        self.try_append(record)
    }

    /// Adds all records without waiting, so that the records of one partition are in one batch. A broker stores or
    /// refuses a batch as a whole, so the records that it has refused can be sent again without changing their order.
    /// Other records may share the batch. Records of different partitions still have separate outcomes; a
    /// [transaction](Self::begin) gives them one.
    ///
    /// Returns a handle for each record. Returns `None` and adds no record if one batch could not hold all of them, or
    /// if [`try_send`](Self::try_send) would refuse one. It starts no lookup, so await [`topic`](Self::topic) first.
    #[must_use = "no record was added if this is None"]
    pub fn try_send_together(&self, records: &[Record]) -> Option<Vec<DeliveryHandle>> {
        self.check_not_transactional().ok()?;
        let records: Vec<RecordRef<'_>> = records.iter().map(RecordRef::from).collect();
        for run in records.chunk_by(|one, next| one.topic == next.topic) {
            let is_known = self.inner.shared.accumulator.lock().knows(run[0].topic);
            if !is_known {
                let topic = self.inner.client.inner.cached(run[0].topic, self.requirements(&run[0]))?;
                self.put_topic(&topic);
            }
        }
        #[cfg(feature = "opentelemetry")]
        return self.append_together_traced(records);
        #[cfg(not(feature = "opentelemetry"))]
        self.append_together(&records)
    }

    #[cfg(feature = "opentelemetry")]
    fn append_together_traced(&self, records: Vec<RecordRef<'_>>) -> Option<Vec<DeliveryHandle>> {
        // Records that are sent in another way must not get two spans.
        if !self.inner.shared.accumulator.lock().fits_together(&records) {
            return None;
        }
        let traces: Vec<Option<TracedSend>> = records.iter().map(|record| self.trace(record)).collect();
        let mut with_context = Vec::with_capacity(records.len());
        for (record, traced) in records.into_iter().zip(&traces) {
            with_context.push(match traced {
                Some(traced) => record.headers(traced.headers()),
                None => record,
            });
        }
        let handles = self.append_together(&with_context)?;
        for (traced, handle) in traces.into_iter().zip(&handles) {
            if let Some(traced) = traced {
                traced.keep_open(&self.inner.client.inner, handle);
            }
        }
        Some(handles)
    }

    fn append_together(&self, records: &[RecordRef<'_>]) -> Option<Vec<DeliveryHandle>> {
        let shared = &self.inner.shared;
        let weight: usize = records.iter().map(RecordRef::weight).sum();
        if weight > MAX_DECOMPRESSED_BYTES {
            return None;
        }
        let memory = shared.memory.try_reserve(weight)?;
        let wall_ms = self.inner.client.now_ms();
        let mut accumulator = shared.accumulator.lock();
        if shared.closing.load(Ordering::Acquire) || !accumulator.fits_together(records) {
            return None;
        }
        let (handles, wake) = accumulator.append_together(records, wall_ms, Instant::now());
        drop(accumulator);
        memory.keep();
        if wake {
            shared.signal();
        }
        Some(handles)
    }

    #[cfg(feature = "opentelemetry")]
    fn trace(&self, record: &RecordRef<'_>) -> Option<TracedSend> {
        TracedSend::start(&self.inner.client.inner.options.client_id, record)
    }

    fn try_append(&self, record: RecordRef<'_>) -> Result<DeliveryHandle> {
        loop {
            match self.attempt(&record)? {
                Attempt::Appended(handle) => return Ok(handle),
                Attempt::BufferFull => return Err(self.make_room()),
                Attempt::NeedsLookup => self.look_up_in_background(&record)?,
            }
        }
    }

    fn check_not_transactional(&self) -> Result<()> {
        if self.inner.transactional.is_some() {
            return Err(Error::invalid(
                "a producer with a transactional id writes only in transactions; call begin, and send there",
            ));
        }
        Ok(())
    }

    pub(super) async fn append(&self, record: RecordRef<'_>) -> Result<DeliveryHandle> {
        // A loop that only sends must yield now and then: on a runtime with one thread, the task that sends the
        // batches needs that thread, too.
        tokio::task::coop::consume_budget().await;
        #[cfg(feature = "opentelemetry")]
        if let Some(traced) = self.trace(&record) {
            let record = record.headers(traced.headers());
            let added = match self.attempt(&record) {
                Ok(Attempt::Appended(handle)) => Ok(handle),
                Ok(Attempt::BufferFull | Attempt::NeedsLookup) => self.wait_and_append(record).await,
                Err(error) => Err(error),
            };
            traced.finish(&self.inner.client.inner, &added);
            return added;
        }
        if let Attempt::Appended(handle) = self.attempt(&record)? {
            return Ok(handle);
        }
        self.wait_and_append(record).await
    }

    fn attempt(&self, record: &RecordRef<'_>) -> Result<Attempt> {
        let shared = &self.inner.shared;
        let buffer_bytes = self.inner.buffer_bytes;
        let weight = record.weight();
        // Consumers refuse batches that decompress to more, however small the compressed batch is.
        let most = buffer_bytes.min(MAX_DECOMPRESSED_BYTES);
        if weight > most {
            let what = if most < buffer_bytes { "the most that consumers take" } else { "buffer_bytes" };
            return Err(Error::new(
                ErrorKind::RecordTooLarge,
                format!("the record needs {weight} bytes, {what} is {most}"),
            ));
        }
        if shared.closing.load(Ordering::Acquire) {
            return Err(Error::closed("producer"));
        }
        let Some(memory) = shared.memory.try_reserve(weight) else {
            return Ok(Attempt::BufferFull);
        };
        let Some(handle) = self.encode(record, None)? else { return Ok(Attempt::NeedsLookup) };
        memory.keep();
        Ok(Attempt::Appended(handle))
    }

    /// Encodes a record into its batch. Returns `None` if the producer does not know its topic or partition.
    fn encode(
        &self,
        record: &RecordRef<'_>,
        waiting_since: Option<Instant>,
    ) -> Result<Option<DeliveryHandle>> {
        let shared = &self.inner.shared;
        let timestamp_ms = record.timestamp_ms.unwrap_or_else(|| self.inner.client.now_ms());
        let appended = {
            let mut accumulator = shared.accumulator.lock();
            if shared.closing.load(Ordering::Acquire) {
                return Err(Error::closed("producer"));
            }
            accumulator.append(record, timestamp_ms, waiting_since, Instant::now)
        };
        let AppendResult::Done { handle, wake } = appended else { return Ok(None) };
        if wake {
            shared.signal();
        }
        Ok(Some(handle))
    }

    /// Waits for memory and for the topic. The time counts against the record's delivery timeout.
    fn wait_and_append<'a>(&'a self, record: RecordRef<'a>) -> BoxFuture<'a, Result<DeliveryHandle>> {
        Box::pin(async move {
            let start = Instant::now();
            let end = start + self.inner.delivery_timeout;
            loop {
                let memory = self.reserve(record.weight(), end).await?;
                if let Some(handle) = self.encode(&record, Some(start))? {
                    memory.keep();
                    return Ok(handle);
                }
                // The caller may stop polling during the lookup.
                drop(memory);
                let lookup = self.inner.client.inner.resolve(record.topic, self.requirements(&record));
                let topic = deadline::instead(end, lookup).await?;
                self.put_topic(&topic);
            }
        })
    }

    async fn reserve(&self, bytes: usize, end: Instant) -> Result<Reservation<'_>> {
        let shared = &self.inner.shared;
        if let Some(memory) = shared.memory.try_reserve(bytes) {
            return Ok(memory);
        }
        match tokio::time::timeout_at(end, shared.memory.reserve(bytes, || shared.signal())).await {
            Ok(memory) => memory.ok_or_else(|| Error::closed("producer")),
            Err(_) => Err(Error::timed_out(format!(
                "the producer's buffer of {} bytes stayed full for {:?}: the cluster acknowledges too slowly, or not \
                 at all",
                self.inner.buffer_bytes, self.inner.delivery_timeout
            ))),
        }
    }

    /// Lets the batches of a full buffer leave without lingering. Returns the error for the record that did not fit.
    fn make_room(&self) -> Error {
        self.inner.shared.accumulator.lock().flush();
        self.inner.shared.signal();
        Error::new(ErrorKind::WouldBlock, "the producer's buffer is full; send the record again later")
    }

    /// Takes the record's topic from the client's cache, or else starts its lookup and returns an error.
    fn look_up_in_background(&self, record: &RecordRef<'_>) -> Result<()> {
        let inner = self.inner.client.inner.clone();
        let requirements = self.requirements(record);
        if let Some(topic) = inner.cached(record.topic, requirements) {
            self.put_topic(&topic);
            return Ok(());
        }
        let key = (record.topic.to_owned(), record.partition);
        let mut lookups = self.inner.lookups.lock();
        let mut earlier = String::new();
        if let Some((failed_at, error)) = lookups.get(&key).cloned().flatten() {
            lookups.remove(&key);
            if failed_at.elapsed() <= LOOKUP_ERROR_AGE_MAX {
                return Err(error);
            }
            earlier = format!(" (an earlier lookup failed: {error})");
        }
        if lookups.len() >= LOOKUPS_MAX {
            lookups.retain(|_, error| error.is_none());
        }
        if lookups.len() < LOOKUPS_MAX && lookups.insert(key.clone(), None).is_none() {
            let producer = Arc::downgrade(&self.inner);
            self.inner.runtime.spawn(async move {
                let found = inner.resolve(&key.0, requirements).await;
                let Some(producer) = producer.upgrade().map(|inner| Producer { inner }) else { return };
                match found.map(|topic| producer.put_topic(&topic)) {
                    Ok(()) => producer.inner.lookups.lock().remove(&key),
                    Err(error) => producer.inner.lookups.lock().insert(key, Some((Instant::now(), error))),
                };
            });
        }
        let message =
            format!("topic {} is being looked up{earlier}; send the record again later", record.topic);
        Err(Error::new(ErrorKind::WouldBlock, message))
    }

    fn requirements(&self, record: &RecordRef<'_>) -> TopicRequirements {
        TopicRequirements {
            partition: record.partition,
            create: self.inner.auto_create_topics,
            current: false,
        }
    }

    pub(super) fn put_topic(&self, topic: &TopicDescription) {
        let max_message_bytes = self.inner.client.inner.metadata.lock().max_message_bytes(topic.id);
        self.inner.shared.accumulator.lock().put_topic(topic, max_message_bytes);
    }
}
