//! Sends payments as they come due, and counts their results.
//!
//! ```text
//!  every 5 ms: Pacer::take ─► Producer::send ─► handles ─► per partition, in order ─► acknowledged, failed, unknown
//!                              └ waits while the buffer is full: the rest is behind       and latency
//! ```
//!
//! A partition without a leader delays only its own payments, because results are awaited separately for each
//! partition.

use super::pace::Pacer;
use super::payment::Payments;
use super::recent::{Rate, RecentDurations};
use super::{DemoContext, TOPIC, Written, topics};
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Compression, Delivery, DeliveryHandle, Error, Producer, Record, Result};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior};

const TICK: Duration = Duration::from_millis(5);
/// Number of payments sent at a time.
const CHUNK: u64 = 100;
/// Number of such chunks whose results are awaited. The producer's buffer limits their content.
const QUEUED_CHUNKS: usize = 256;
const BUFFER_BYTES: usize = 16 << 20;
const LINGER: Duration = Duration::from_millis(5);
/// Longer than an election. If the cluster has no majority, the demonstration should report errors.
const DELIVERY: Duration = Duration::from_secs(30);
/// Timeout for outstanding results when the demonstration stops.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
const AFTER_ERROR: Duration = Duration::from_millis(500);
const SECOND: Duration = Duration::from_secs(1);

/// Results of the payments so far.
#[derive(Debug, Default)]
pub(super) struct WriteStats {
    acknowledged: u64,
    failed: u64,
    unknown: u64,
    /// Accepted by the producer, without a result yet.
    on_the_way: u64,
    behind: u64,
    shed: u64,
    rate: Rate,
    times: RecentDurations,
    last_error: Option<String>,
}

impl WriteStats {
    pub(super) fn figures(&self) -> Written {
        Written {
            achieved_per_minute: self.rate.per(Duration::from_secs(60)),
            acknowledged: self.acknowledged,
            failed: self.failed,
            unknown: self.unknown,
            behind: self.behind,
            shed: self.shed,
            latency_ms: self.times.percentiles(),
            last_error: self.last_error.clone(),
        }
    }

    /// Begins a new second of the rates.
    fn next_second(&mut self, now: Duration) {
        self.times.next_second();
        self.rate.note(now, self.acknowledged);
    }

    fn finished(&mut self, result: &Result<Delivery>, took: Duration) {
        self.on_the_way -= 1;
        match result {
            Ok(_) => {
                self.acknowledged += 1;
                self.times.record(took);
            }
            Err(error) => {
                if error.may_have_happened() {
                    self.unknown += 1;
                } else {
                    self.failed += 1;
                }
                self.last_error = Some(error.message().to_owned());
            }
        }
    }

    /// Counts outstanding payments as unknown, because their results are no longer awaited.
    fn abandon(&mut self) {
        self.unknown += std::mem::take(&mut self.on_the_way);
    }

    fn rejected(&mut self, count: u64, error: &Error) {
        self.failed += count;
        self.last_error = Some(error.message().to_owned());
    }
}

/// A payment that was sent, and the time at which it was due.
type SentPayment = (DeliveryHandle, Instant);

/// Sends payments until the demonstration stops, then waits for outstanding results.
pub(super) async fn run(context: Arc<DemoContext>) {
    let builder = context.client.producer().linger(LINGER).buffer_bytes(BUFFER_BYTES);
    let builder = builder.compression(Compression::Lz4).delivery_timeout(DELIVERY);
    let producer = builder.build().expect("the options are constant");
    let (sent, inbox) = mpsc::channel(QUEUED_CHUNKS);
    let settling = settle(&context, inbox);
    let sending = async {
        send(&context, &producer, sent).await;
        // Flushes the producer. The results arrive in `settle`.
        let _ = tokio::time::timeout(SHUTDOWN_GRACE, producer.close()).await;
    };
    let mut settling = pin!(settling);
    tokio::select! {
        // Ends after `send`, once all results have arrived.
        () = &mut settling => return,
        () = sending => {}
    }
    if tokio::time::timeout(SHUTDOWN_GRACE, settling).await.is_err() {
        context.writing.lock().abandon();
    }
}

async fn send(context: &DemoContext, producer: &Producer, sent: mpsc::Sender<Vec<SentPayment>>) {
    let mut pacer = Pacer::new(context.rate_per_minute());
    let mut payments = Payments::new(context.client.fork_seed());
    let topic: Arc<str> = TOPIC.into();
    let begun = Instant::now();
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !context.stop.is_cancelled() {
        let now = Instant::now();
        pacer.set_rate(now - begun, context.rate_per_minute());
        let due = pacer.take(now - begun, CHUNK);
        {
            let mut writing = context.writing.lock();
            (writing.behind, writing.shed) = (pacer.behind(), pacer.shed());
        }
        if due.count == 0 {
            ticks.tick().await;
            continue;
        }
        let mut chunk = Vec::with_capacity(due.count as usize);
        for index in 0..due.count {
            let since = now.checked_sub(due.age(index)).unwrap_or(now);
            let (key, value) = payments.draw(context.client.now_ms());
            let record = Record::to(topic.clone()).key(key).value(value);
            let record = record.header("source", "demo").header("type", "payment.captured");
            let mut sending = pin!(producer.send(record));
            let result = match at_once(sending.as_mut()).await {
                Some(result) => result,
                None => {
                    // The buffer is full. Hand over the payments sent so far, so that their results are
                    // counted meanwhile.
                    hand_over(context, &sent, std::mem::take(&mut chunk)).await;
                    tokio::select! {
                        biased;
                        () = context.stop.cancelled() => return,
                        result = sending => result,
                    }
                }
            };
            match result {
                Ok(handle) => chunk.push((handle, since)),
                Err(error) => {
                    context.writing.lock().rejected(due.count - index, &error);
                    recover(context).await;
                    break;
                }
            }
        }
        hand_over(context, &sent, chunk).await;
    }
}

async fn hand_over(context: &DemoContext, sent: &mpsc::Sender<Vec<SentPayment>>, chunk: Vec<SentPayment>) {
    context.writing.lock().on_the_way += chunk.len() as u64;
    // `settle` runs as long as there is a sender.
    let _ = sent.send(chunk).await;
}

/// The result of a future that is ready immediately; otherwise `None`.
async fn at_once<F: Future + Unpin>(mut future: F) -> Option<F::Output> {
    std::future::poll_fn(|cx| {
        let polled = std::pin::Pin::new(&mut future).poll(cx);
        std::task::Poll::Ready(match polled {
            std::task::Poll::Ready(result) => Some(result),
            std::task::Poll::Pending => None,
        })
    })
    .await
}

/// Creates the topics again after the producer refused a record: they may have been deleted.
async fn recover(context: &DemoContext) {
    let again = async {
        tokio::time::sleep(AFTER_ERROR).await;
        if let Err(error) = topics::create(&context.client).await {
            tracing::debug!(%error, "could not create the topics of the demonstration");
        }
    };
    tokio::select! {
        biased;
        () = context.stop.cancelled() => {}
        () = again => {}
    }
}

/// Awaits the oldest payment without a result in a partition.
async fn head(partition: i32, sent: SentPayment) -> (i32, Result<Delivery>, Instant) {
    let (handle, since) = sent;
    (partition, handle.await, since)
}

/// Counts results until all senders are gone and all results have arrived.
async fn settle(context: &DemoContext, mut inbox: mpsc::Receiver<Vec<SentPayment>>) {
    let mut waiting: BTreeMap<i32, VecDeque<SentPayment>> = BTreeMap::new();
    let mut heads = FuturesUnordered::new();
    let mut seconds = tokio::time::interval(SECOND);
    let mut open = true;
    while open || !heads.is_empty() {
        tokio::select! {
            now = seconds.tick() => context.writing.lock().next_second(now.saturating_duration_since(context.started)),
            chunk = inbox.recv(), if open => {
                let Some(chunk) = chunk else {
                    open = false;
                    continue;
                };
                for sent in chunk {
                    let partition = sent.0.partition();
                    // A partition has an entry while its oldest payment is awaited.
                    match waiting.entry(partition) {
                        std::collections::btree_map::Entry::Occupied(mut queue) => queue.get_mut().push_back(sent),
                        std::collections::btree_map::Entry::Vacant(place) => {
                            place.insert(VecDeque::new());
                            heads.push(head(partition, sent));
                        }
                    }
                }
            }
            Some((partition, result, since)) = heads.next(), if !heads.is_empty() => {
                let now = Instant::now();
                let mut writing = context.writing.lock();
                writing.finished(&result, now.saturating_duration_since(since));
                let queue = waiting.entry(partition).or_default();
                // The other payments of the same batch have their results as well.
                while let Some(result) = queue.front().and_then(|(handle, _)| handle.try_result()) {
                    if let Some((_, since)) = queue.pop_front() {
                        writing.finished(&result, now.saturating_duration_since(since));
                    }
                }
                match queue.pop_front() {
                    Some(next) => heads.push(head(partition, next)),
                    None => drop(waiting.remove(&partition)),
                }
            }
        }
    }
}
