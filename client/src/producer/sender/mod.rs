//! The producer's background task. Each round of its loop takes due batches out of the accumulator, fails
//! those that are too old, sends what may be sent ([`transmit`]), and then sleeps until a response, a signal
//! or a deadline arrives.
//!
//! There is one long-lived Produce stream for each broker ([`crate::stream`]), on which the batches of a
//! partition travel in order. When a stream ends, the outcome of every batch in flight on it is unknown. The
//! batch windows send those batches again with the same sequence numbers, to whichever broker leads the
//! partition by then.

mod identity;
mod last_delivery;
mod refresh;
mod transaction;
mod transmit;

use super::Acks;
use super::accumulator::{PendingBatch, Slot};
use super::delivery::{BatchDelivery, BatchReceipt};
use super::exchange::{Produce, ended_unacknowledged, expired, too_large};
use super::shared::SharedState;
use super::transaction::TransactionState;
use super::window::{Identity, Verdict, Window};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::stream::{self, BrokerStream};
use crate::types::TopicId;
use bytes::Bytes;
use identity::ProducerIdentity;
use refresh::MetadataRefresh;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;
use strandline_record::{ProducerEpoch, ProducerId, ProducerStamp, restamp_producer};
use strandline_wire::produce::BATCH_BYTES_MAX;
use tokio::time::{Instant, Sleep};

/// Interval between searches for batches that are older than the delivery time-out.
const EXPIRY_PERIOD: Duration = Duration::from_millis(100);
/// Maximum number of events that one round handles before it sends again.
const EVENTS_MAX: usize = 64;

#[derive(Clone, Debug)]
pub(super) struct SenderOptions {
    pub(super) acks: Acks,
    pub(super) idempotent: bool,
    pub(super) max_in_flight: usize,
    pub(super) max_request_bytes: usize,
    pub(super) delivery_timeout: Duration,
    /// Set for a transactional producer.
    pub(super) transaction: Option<Arc<TransactionState>>,
}

/// An encoded batch.
#[derive(Debug)]
pub(super) struct Batch {
    number: u64,
    records: u32,
    bytes: Bytes,
    /// Producer identity and base sequence that `bytes` carry.
    stamp: Option<(Identity, i32)>,
    delivery: Arc<BatchDelivery>,
    deadline: Instant,
    /// Bytes of `buffer_bytes` that it occupies.
    weight: usize,
}

/// The batches of one partition that are being sent, and when to send again.
struct PartitionQueue {
    topic: Arc<str>,
    partition: i32,
    /// The topic that the last batch was sent to.
    topic_id: Option<TopicId>,
    window: Window<Batch>,
    retry_at: Option<Instant>,
    backoff: Backoff,
    last_error: Option<Error>,
}

type Event = stream::Event<Produce>;

pub(super) struct Sender {
    client: Client,
    shared: Arc<SharedState>,
    options: SenderOptions,
    /// Indexed by slot.
    queues: Vec<PartitionQueue>,
    /// Slots whose window holds batches or awaits a new identity.
    active: BTreeSet<Slot>,
    /// Produce streams by broker id.
    streams: BTreeMap<u64, BrokerStream<Produce>>,
    identity: ProducerIdentity,
    refresh: MetadataRefresh,
    metadata: tokio::sync::watch::Receiver<u64>,
    next_expiry: Instant,
    next_request: u64,
    /// Created when the task runs, because a timer belongs to a runtime.
    sleep: Option<Pin<Box<Sleep>>>,
    /// This task took over from one whose runtime has ended ([`last_delivery`]).
    is_last: bool,
    /// Batches with a result that their handles do not have yet.
    ended: Vec<(Batch, Result<BatchReceipt>)>,
    /// An empty list of events, kept for its capacity.
    reusable: Vec<Event>,
}

impl Sender {
    pub(super) fn new(client: Client, shared: Arc<SharedState>, options: SenderOptions) -> Self {
        let now = Instant::now();
        let mut metadata = client.inner.metadata_version();
        metadata.mark_unchanged();
        Sender {
            identity: ProducerIdentity::new(client.inner.options.retry),
            refresh: MetadataRefresh::new(&client.inner, now),
            metadata,
            queues: Vec::new(),
            active: BTreeSet::new(),
            streams: BTreeMap::new(),
            next_expiry: now + EXPIRY_PERIOD,
            next_request: 0,
            sleep: None,
            is_last: false,
            ended: Vec::new(),
            reusable: Vec::new(),
            client,
            shared,
            options,
        }
    }

    pub(super) async fn run(mut self) {
        self.sleep = Some(Box::pin(tokio::time::sleep(Duration::ZERO)));
        loop {
            let now = Instant::now();
            self.follow_metadata();
            self.take_due_batches(now);
            self.expire(now);
            self.recover(now);
            // Before sending, so that an abort writes no more batches, and after it, because sending can fail some.
            self.discard_failed_transaction();
            self.transmit(now);
            self.discard_failed_transaction();
            self.report();
            self.shared.memory.revoke_expired_grants(now);
            self.shared.open_results.lock().log(now);
            if self.shared.closing.load(Ordering::Acquire) && self.shared.accumulator.lock().is_idle() {
                // Dropping `self` wakes the callers of `flush`.
                return;
            }
            if self.shared.abandoned.load(Ordering::Acquire) {
                return;
            }
            let deadline = self.next_deadline(now);
            self.sleep.as_mut().expect("made above").as_mut().reset(deadline);
            let mut events = std::mem::take(&mut self.reusable);
            std::future::poll_fn(|cx| self.poll_events(cx, &mut events)).await;
            for event in events.drain(..) {
                self.handle(event);
            }
            self.reusable = events;
        }
    }

    /// Ready as soon as there is anything to do.
    fn poll_events(&mut self, cx: &mut Context<'_>, events: &mut Vec<Event>) -> Poll<()> {
        let mut woken = false;
        self.shared.sender.register(cx.waker());
        woken |= self.shared.signalled.swap(false, Ordering::AcqRel);
        woken |= self.sleep.as_mut().is_some_and(|sleep| sleep.as_mut().poll(cx).is_ready());
        let now = Instant::now();
        for stream in self.streams.values_mut() {
            woken |= stream.poll(cx, now, events, EVENTS_MAX);
        }
        woken |= self.identity.poll(cx, &self.client.inner, now);
        woken |= self.refresh.poll(cx, &self.client.inner, now);
        if woken { Poll::Ready(()) } else { Poll::Pending }
    }

    fn next_deadline(&self, now: Instant) -> Instant {
        // This round has already handled every deadline up to `now`; a queue that is still not sent waits for
        // an event.
        let queues = self.active.iter().filter_map(|slot| self.queues[*slot].retry_at).filter(|at| *at > now);
        let streams = self.streams.values().filter_map(BrokerStream::deadline);
        let (linger, idle) = {
            let accumulator = self.shared.accumulator.lock();
            (accumulator.next_deadline(), accumulator.is_idle())
        };
        let expiry = (!idle).then_some(self.next_expiry);
        let identity = self.identity.retry_after(now);
        let log = self.shared.open_results.lock().log_deadline();
        queues
            .chain(streams)
            .chain(linger)
            .chain(expiry)
            .chain(identity)
            .chain(log)
            .chain(self.shared.memory.next_deadline(now))
            .fold(self.refresh.next_deadline(now), Instant::min)
    }

    fn follow_metadata(&mut self) {
        if !self.metadata.has_changed().unwrap_or(false) {
            return;
        }
        self.metadata.mark_unchanged();
        let mut accumulator = self.shared.accumulator.lock();
        let names: Vec<_> = accumulator.topics().cloned().collect();
        let metadata = self.client.inner.metadata.lock();
        for name in &names {
            match metadata.topic(name) {
                Some(topic) => accumulator.put_topic(&topic, metadata.max_message_bytes(topic.id)),
                None => accumulator.forget_topic(name),
            }
        }
    }

    /// Takes due batches out of the accumulator, encodes them and puts them into their windows.
    fn take_due_batches(&mut self, now: Instant) {
        let is_transactional = self.options.transaction.is_some();
        if self.options.idempotent && !is_transactional && self.identity.current().is_none() {
            if let Some(error) = self.identity.take_refusal() {
                self.fail_unsent(&error, now);
            }
            self.request_identity(now);
            self.shared.accumulator.lock().close_due(now, false);
            return;
        }
        let mut taken: Vec<(Slot, PendingBatch)> = Vec::new();
        {
            let mut accumulator = self.shared.accumulator.lock();
            let all = self.shared.memory.is_short() || self.shared.closing.load(Ordering::Acquire);
            accumulator.close_due(now, all);
            while self.queues.len() < accumulator.slots() {
                let (topic, partition) = accumulator.name(self.queues.len());
                self.queues.push(PartitionQueue {
                    topic,
                    partition,
                    topic_id: None,
                    window: Window::new(self.options.max_in_flight, self.options.idempotent),
                    retry_at: None,
                    backoff: Backoff::new(self.client.inner.options.retry),
                    last_error: None,
                });
            }
            for slot in accumulator.ready() {
                for _ in 0..self.queues[slot].window.room() {
                    match accumulator.take(slot) {
                        Some(pending) => taken.push((slot, pending)),
                        None => break,
                    }
                }
            }
        }
        self.adopt_transaction();
        for (slot, mut pending) in taken {
            pending.builder.set_transactional(is_transactional);
            let count = pending.builder.count();
            let mut encoded = None;
            if pending.builder.estimated_bytes() > BATCH_BYTES_MAX / 2 {
                // Only the compressed size tells whether the batch can be sent. If it were too large, the
                // broker would end the stream, and do so again at each retry.
                let bytes = std::mem::take(&mut pending.builder).build();
                if bytes.len() > BATCH_BYTES_MAX {
                    let queue = &self.queues[slot];
                    let error = too_large(bytes.len());
                    let error = error.context(format_args!("produce to {}-{}", queue.topic, queue.partition));
                    self.fail_pending(pending, error);
                    continue;
                }
                encoded = Some(bytes);
            }
            let batch = Batch {
                number: pending.number,
                records: count as u32,
                bytes: Bytes::new(),
                stamp: None,
                delivery: pending.delivery,
                deadline: pending.since + self.options.delivery_timeout,
                weight: pending.weight,
            };
            let window = &mut self.queues[slot].window;
            let identity = self.identity.current().filter(|_| self.options.idempotent);
            let stamp = window.push(batch, count, identity);
            let bytes = match encoded {
                Some(bytes) => restamp_producer(bytes, stamp.map(producer_stamp)),
                None => {
                    // Encoded with the stamp in place, so that the checksum is computed only once.
                    let mut builder = pending.builder;
                    builder.set_producer(stamp.map(producer_stamp));
                    builder.build()
                }
            };
            let batch = window.last_mut().expect("just pushed");
            (batch.bytes, batch.stamp) = (bytes, stamp);
            self.active.insert(slot);
        }
    }

    fn request_identity(&mut self, now: Instant) {
        if self.identity.current().is_none() && self.shared.accumulator.lock().is_idle() {
            return;
        }
        let inner = &self.client.inner;
        // Records may expire before the operation time-out. The request must fail before they do, so that
        // their error can name the reason.
        let timeout = inner.options.operation_timeout.min(self.options.delivery_timeout / 2);
        self.identity.request(inner, timeout, now);
    }

    /// Fails batches that are older than the delivery time-out.
    fn expire(&mut self, now: Instant) {
        if now < self.next_expiry {
            return;
        }
        self.next_expiry = now + EXPIRY_PERIOD;
        let timeout = self.options.delivery_timeout;
        for &slot in &self.active {
            let queue = &mut self.queues[slot];
            for (batch, verdict) in queue.window.expire(|batch| batch.deadline <= now) {
                let error = expired(timeout, verdict, queue.last_error.clone());
                self.ended.push((batch, Err(error)));
            }
        }
        let mut unsent = Vec::new();
        {
            let mut accumulator = self.shared.accumulator.lock();
            for slot in accumulator.ready() {
                while let Some(limit) = now.checked_sub(timeout)
                    && let Some(pending) = accumulator.take_begun_before(slot, limit)
                {
                    unsent.push((slot, pending));
                }
            }
        }
        for (slot, pending) in unsent {
            let last = self.queues.get(slot).and_then(|queue| queue.last_error.clone());
            let last = last.or_else(|| self.identity.last_error().cloned());
            let error = expired(timeout, Verdict::Failed, last);
            self.fail_pending(pending, error);
        }
    }

    /// Gives a new identity to each window whose sequence has a gap, once none of its batches is outstanding.
    fn recover(&mut self, now: Instant) {
        if self.options.transaction.is_some() {
            // A new epoch would split the transaction, so it fails instead.
            return;
        }
        let mut needs_identity = false;
        for &slot in &self.active {
            let queue = &mut self.queues[slot];
            let Some(old) = queue.window.awaits_recovery() else { continue };
            match self.identity.current() {
                Some(identity) if identity != old => {
                    tracing::info!(topic = %queue.topic, partition = queue.partition, ?old, ?identity, "producer epoch bumped after a gap");
                    for (batch, verdict) in queue.window.recover(identity) {
                        let error = ended_unacknowledged(verdict, queue.last_error.clone());
                        self.ended.push((batch, Err(error)));
                    }
                }
                _ => needs_identity = true,
            }
        }
        if needs_identity {
            self.request_identity(now);
        }
    }

    /// Delivers results to the records' handles and releases the memory of their batches.
    fn report(&mut self) {
        self.active.retain(|slot| {
            let window = &self.queues[*slot].window;
            !window.is_empty() || window.awaits_recovery().is_some()
        });
        if self.ended.is_empty() {
            return;
        }
        let mut settled = Vec::with_capacity(self.ended.len());
        let mut weight = 0;
        for (batch, result) in self.ended.drain(..) {
            // The commit reports the failures of a transaction.
            if let (Err(error), None) = (&result, &self.options.transaction) {
                batch.delivery.list_failure(&self.shared, error);
            }
            let mut statistics = self.shared.statistics.lock();
            if result.is_ok() {
                statistics.records_acknowledged += u64::from(batch.records);
                statistics.batches_acknowledged += 1;
                statistics.bytes_acknowledged += batch.bytes.len() as u64;
            } else {
                statistics.records_failed += u64::from(batch.records);
            }
            drop(statistics);
            batch.delivery.settle(result);
            settled.push((batch.number, batch.weight));
            weight += batch.weight;
        }
        // Callers of `flush` check the accumulator, possibly on other threads, so the handles must have their
        // results before this.
        let mut accumulator = self.shared.accumulator.lock();
        settled.into_iter().for_each(|(number, weight)| accumulator.settled(number, weight));
        drop(accumulator);
        self.shared.memory.release(weight);
        self.shared.settled.notify_waiters();
    }

    /// Fails all batches that are not in a window yet.
    fn fail_unsent(&mut self, error: &Error, now: Instant) {
        let mut unsent = Vec::new();
        let mut accumulator = self.shared.accumulator.lock();
        accumulator.close_due(now, true);
        for slot in accumulator.ready() {
            let (topic, partition) = accumulator.name(slot);
            while let Some(pending) = accumulator.take(slot) {
                unsent.push((pending, error.clone().context(format_args!("produce to {topic}-{partition}"))));
            }
        }
        drop(accumulator);
        unsent.into_iter().for_each(|(pending, error)| self.fail_pending(pending, error));
    }

    /// Fails a batch that was never sent.
    fn fail_pending(&mut self, pending: PendingBatch, error: Error) {
        let batch = Batch {
            number: pending.number,
            records: pending.builder.count() as u32,
            bytes: Bytes::new(),
            stamp: None,
            delivery: pending.delivery,
            deadline: pending.begun,
            weight: pending.weight,
        };
        self.ended.push((batch, Err(error)));
    }
}

fn producer_stamp((identity, base_sequence): (Identity, i32)) -> ProducerStamp {
    ProducerStamp { id: ProducerId(identity.id), epoch: ProducerEpoch(identity.epoch), base_sequence }
}
