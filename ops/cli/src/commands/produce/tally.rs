//! Counts the results of records, in the order of sending, while more records are sent.

use crate::exit::Failure;
use crate::output::{Output, grouped, human_bytes};
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use strandline_client::{DeliveryHandle, Error};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Maximum number of blocks with outstanding results. The producer's own buffer usually limits them earlier.
const BLOCKS_OUTSTANDING: usize = 1024;

/// Counters that grow while the command runs.
#[derive(Debug, Default)]
pub struct Counts {
    acknowledged: AtomicU64,
    bytes: AtomicU64,
    repeated: AtomicU64,
    failed: AtomicU64,
    unknown: AtomicU64,
    stop: AtomicBool,
    first_error: Mutex<Option<Failure>>,
}

impl Counts {
    /// Records that were written.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Relaxed)
    }

    /// Records that were not written, because the topic had one with the same `dedup.key`.
    pub fn repeated(&self) -> u64 {
        self.repeated.load(Relaxed)
    }

    /// Bytes of the keys and values that were written.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Records that are certainly not in the topic.
    pub fn failed(&self) -> u64 {
        self.failed.load(Relaxed)
    }

    /// Records that may or may not be in the topic.
    pub fn unknown(&self) -> u64 {
        self.unknown.load(Relaxed)
    }

    pub fn first_error(&self) -> Option<Failure> {
        self.first_error.lock().expect("nobody panics while holding it").clone()
    }

    /// Keeps the reason why not everything will be written. Only the first one counts.
    pub fn note(&self, failure: Failure) {
        self.first_error.lock().expect("nobody panics while holding it").get_or_insert(failure);
    }
}

/// The sender's handle to the counting task.
pub struct Tally {
    counts: Arc<Counts>,
    keep_going: bool,
    results: mpsc::Sender<Vec<(DeliveryHandle, usize)>>,
}

impl Tally {
    /// Starts the counting task, which ends when every `Tally` is dropped and all results are in.
    pub fn start(keep_going: bool) -> (Tally, Arc<Counts>, JoinHandle<()>) {
        let counts = Arc::new(Counts::default());
        let (results, inbox) = mpsc::channel(BLOCKS_OUTSTANDING);
        let counting = tokio::spawn(count(inbox, counts.clone(), keep_going));
        (Tally { counts: counts.clone(), keep_going, results }, counts, counting)
    }

    /// Hands over records that were sent, each with the bytes of its key and value.
    pub async fn sent(&self, records: &mut Vec<(DeliveryHandle, usize)>) {
        let room = self.results.reserve().await.expect("the counting task runs until the last tally is gone");
        room.send(std::mem::take(records));
    }

    /// Counts a record that the producer refused, so that it is not in the topic.
    pub fn refused(&self, error: Error) {
        self.counts.settle_failed(error, self.keep_going);
    }

    /// Counts a line that is not sent, because it does not match its schema.
    pub fn unfit(&self, failure: Failure) {
        self.counts.failed.fetch_add(1, Relaxed);
        self.counts.note(failure);
    }

    /// Whether sending must stop because of a failure.
    pub fn must_stop(&self) -> bool {
        self.counts.stop.load(Relaxed)
    }
}

impl Counts {
    fn settle_failed(&self, error: Error, keep_going: bool) {
        let count = if error.may_have_happened() { &self.unknown } else { &self.failed };
        count.fetch_add(1, Relaxed);
        self.note(error.into());
        if !keep_going {
            self.stop.store(true, Relaxed);
        }
    }
}

async fn count(
    mut inbox: mpsc::Receiver<Vec<(DeliveryHandle, usize)>>,
    counts: Arc<Counts>,
    keep_going: bool,
) {
    while let Some(records) = inbox.recv().await {
        // All records of a batch get their result at once, so most results are there without waiting. The
        // counters are shared with another thread and therefore updated only once per block.
        let mut acknowledged = 0;
        let mut bytes = 0;
        for (handle, size) in records {
            let result = match handle.try_result() {
                Some(result) => result,
                None => {
                    counts.acknowledged.fetch_add(std::mem::take(&mut acknowledged), Relaxed);
                    counts.bytes.fetch_add(std::mem::take(&mut bytes), Relaxed);
                    handle.await
                }
            };
            match result {
                Ok(delivery) if delivery.key_deduplicated() => drop(counts.repeated.fetch_add(1, Relaxed)),
                Ok(_) => {
                    acknowledged += 1;
                    bytes += size as u64;
                }
                Err(error) => counts.settle_failed(error, keep_going),
            }
        }
        counts.acknowledged.fetch_add(acknowledged, Relaxed);
        counts.bytes.fetch_add(bytes, Relaxed);
    }
}

/// A progress line that shows the counters.
pub struct Progress {
    bar: indicatif::ProgressBar,
    drawing: JoinHandle<()>,
}

pub fn show_progress(counts: &Arc<Counts>, out: Output, begun: Instant) -> Progress {
    let bar = out.progress(None);
    let drawn = bar.clone();
    let counts = counts.clone();
    let drawing = crate::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let seconds = begun.elapsed().as_secs_f64();
            drawn.set_message(format!(
                "{} records acknowledged, {}, {}/s",
                grouped(counts.acknowledged()),
                human_bytes(counts.bytes() as f64),
                human_bytes(counts.bytes() as f64 / seconds)
            ));
        }
    });
    Progress { bar, drawing }
}

impl Progress {
    pub fn finish(self) {
        self.drawing.abort();
        self.bar.finish_and_clear();
    }
}
