//! Sends records through a producer when they are due, counts their results and times their acknowledgements.

use super::pace::Schedule;
use super::report::LatencyHistogram;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rand::RngExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use strandline_client::{Delivery, DeliveryHandle, Error, Producer, Record};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Number of results that are handed to the counting task at a time.
const RESULTS_AT_ONCE: usize = 512;
/// Resolution of the runtime's timer. Records that are due within a tick are sent together, as by a busy application.
const TICK: Duration = Duration::from_millis(1);

/// State shared by the senders of one run.
#[derive(Default)]
pub struct Counters {
    pub acknowledged: AtomicU64,
    pub failed: AtomicU64,
    /// No more records should be sent.
    pub stop: AtomicBool,
}

/// The work of one sender.
#[derive(Clone, Copy)]
pub struct SendPlan {
    pub begun: Instant,
    pub schedule: Schedule,
    pub records_max: u64,
    /// One record in this interval is timed. With `None`, all are.
    pub sample_every: Option<Duration>,
}

/// The results of a closed sender.
pub struct SendOutcome {
    /// Times from when a record was due to its result.
    pub times: LatencyHistogram,
    pub delivery_error: Option<Error>,
    pub close_error: Option<Error>,
}

/// A producer, and the two tasks that wait for its results.
pub struct Sender {
    producer: Producer,
    counters: Arc<Counters>,
    results: mpsc::Sender<Vec<DeliveryHandle>>,
    samples: mpsc::UnboundedSender<(Instant, DeliveryHandle)>,
    counting: JoinHandle<Option<Error>>,
    timing: JoinHandle<(LatencyHistogram, Option<Error>)>,
}

impl Sender {
    pub fn start(producer: Producer, counters: Arc<Counters>) -> Sender {
        let (results, results_inbox) = mpsc::channel(1024);
        let (samples, samples_inbox) = mpsc::unbounded_channel();
        let counting = tokio::spawn(count(results_inbox, counters.clone()));
        let timing = tokio::spawn(time(samples_inbox, counters.clone()));
        Sender { producer, counters, results, samples, counting, timing }
    }

    /// Sends records until the plan ends or the run stops. `record` makes the record with a number, from 0.
    pub async fn send(&mut self, plan: SendPlan, mut record: impl FnMut(u64) -> Record) -> Result<(), Error> {
        let mut handles = Vec::with_capacity(RESULTS_AT_ONCE);
        let mut next_sample = plan.begun.elapsed();
        for number in 0..plan.records_max {
            let now = plan.begun.elapsed();
            let due = plan.schedule.rate.due(number, now);
            // Also waits for a record beyond the end, so that the last one has its whole interval in the throughput.
            if due > now + TICK {
                tokio::time::sleep_until(plan.begun + due).await;
            }
            if due >= plan.schedule.end || self.counters.stop.load(Relaxed) {
                break;
            }
            let handle = self.producer.send(record(number)).await?;
            if plan.sample_every.is_none() || due >= next_sample {
                next_sample = due + plan.sample_every.unwrap_or_default();
                // The timing task runs until the sender is closed, and also counts the record.
                let _ = self.samples.send((plan.begun + due, handle));
            } else {
                handles.push(handle);
            }
            if handles.len() == RESULTS_AT_ONCE {
                let full = std::mem::replace(&mut handles, Vec::with_capacity(RESULTS_AT_ONCE));
                let _ = self.results.send(full).await;
            }
        }
        let _ = self.results.send(handles).await;
        Ok(())
    }

    /// Closes the producer, and waits for all results.
    pub async fn close(self) -> SendOutcome {
        drop((self.results, self.samples));
        let close_error = self.producer.close().await.err();
        let (times, timed_error) = self.timing.await.expect("the timing task does not panic");
        let counted_error = self.counting.await.expect("the counting task does not panic");
        SendOutcome { times, delivery_error: counted_error.or(timed_error), close_error }
    }
}

impl Counters {
    fn settled(&self, result: Result<Delivery, Error>, first_error: &mut Option<Error>) {
        match result {
            Ok(_) => {
                self.acknowledged.fetch_add(1, Relaxed);
            }
            Err(error) => {
                self.failed.fetch_add(1, Relaxed);
                // Figures of a cluster that fails records say nothing, so the run ends.
                self.stop.store(true, Relaxed);
                first_error.get_or_insert(error);
            }
        }
    }
}

/// Counts results in the order of sending.
async fn count(mut inbox: mpsc::Receiver<Vec<DeliveryHandle>>, counters: Arc<Counters>) -> Option<Error> {
    let mut first_error = None;
    while let Some(handles) = inbox.recv().await {
        for handle in handles {
            counters.settled(handle.await, &mut first_error);
        }
    }
    first_error
}

/// Times each sampled record as soon as its result is known, in any order.
async fn time(
    mut samples: mpsc::UnboundedReceiver<(Instant, DeliveryHandle)>,
    counters: Arc<Counters>,
) -> (LatencyHistogram, Option<Error>) {
    let mut times = LatencyHistogram::new();
    let mut first_error = None;
    let mut waiting = FuturesUnordered::new();
    let mut open = true;
    while open || !waiting.is_empty() {
        tokio::select! {
            biased;
            Some((due, result)) = waiting.next() => {
                let due: Instant = due;
                times.record(due.elapsed());
                counters.settled(result, &mut first_error);
            }
            sample = samples.recv(), if open => match sample {
                Some((due, handle)) => waiting.push(async move { (due, handle.await) }),
                None => open = false,
            },
        }
    }
    (times, first_error)
}

/// A pool of random bytes from which values are cut. They cannot be compressed, and a record needs no
/// allocation.
pub struct Payload {
    pool: Bytes,
    size: usize,
    at: usize,
}

impl Payload {
    const POOL_BYTES: usize = 4 << 20;

    pub fn new(size: usize) -> Payload {
        let mut pool = vec![0; Self::POOL_BYTES + size];
        rand::rng().fill(&mut pool[..]);
        Payload { pool: pool.into(), size, at: 0 }
    }

    /// Returns the next value. Values repeat only after millions of records.
    pub fn next(&mut self) -> Bytes {
        self.at = (self.at + 61) % Self::POOL_BYTES;
        self.pool.slice(self.at..self.at + self.size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_the_size_asked_for_and_differ() {
        let mut payload = Payload::new(100);
        let values: std::collections::BTreeSet<Bytes> = (0..1000).map(|_| payload.next()).collect();
        assert_eq!(values.len(), 1000);
        assert!(values.iter().all(|value| value.len() == 100));
        assert_eq!(Payload::new(0).next().len(), 0);
    }
}
