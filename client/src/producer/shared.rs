//! State that `send` shares with the producer's background task.

use super::accumulator::Accumulator;
use crate::error::{Error, Result};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::sync::{Notify, Semaphore};

/// Counters of a producer since it was built. Returned by [`Producer::statistics`](super::Producer::statistics).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerStatistics {
    /// Records that were acknowledged.
    pub records_acknowledged: u64,
    /// Batches that were acknowledged.
    pub batches_acknowledged: u64,
    /// Size of these batches after compression.
    pub bytes_acknowledged: u64,
    /// Records that ended with an error, including those that may be in the log.
    pub records_failed: u64,
    /// Attempts to send a batch that were refused or got no response. Most are retried.
    pub attempts_failed: u64,
    /// Part of [`buffer_bytes`](super::ProducerBuilder::buffer_bytes) that is in use now.
    pub buffered_bytes: usize,
}

pub(crate) struct SharedState {
    pub(super) accumulator: Mutex<Accumulator>,
    /// One permit for each byte of `buffer_bytes`.
    pub(super) memory: Semaphore,
    /// Number of sends that wait for memory. While there are any, batches are sent without lingering.
    pub(super) memory_waiters: AtomicUsize,
    /// Whether the sender was woken and has not looked yet. This makes further signals cheap.
    pub(super) signalled: AtomicBool,
    pub(super) sender: AtomicWaker,
    /// Notified when batches were settled, for callers of `flush`.
    pub(super) settled: Notify,
    pub(super) closing: AtomicBool,
    /// Whether unsettled batches should be given up.
    pub(super) abandoned: AtomicBool,
    pub(super) ended: AtomicBool,
    pub(super) statistics: Mutex<ProducerStatistics>,
    /// The records that failed without a handle.
    unseen: Mutex<Failures>,
    /// Those of them that `flush_checked` has not reported yet.
    unchecked: Mutex<Failures>,
}

/// A number of records that have failed, and the first of their errors.
#[derive(Default)]
struct Failures(Option<(u64, Error)>);

impl Failures {
    fn add(&mut self, records: u64, error: &Error) {
        let (before, first) = self.0.take().unwrap_or_else(|| (0, error.clone()));
        let first = if error.may_have_happened() { first.with_possible_effect() } else { first };
        self.0 = Some((before + records, first));
    }

    fn check(&self) -> Result<()> {
        let Some((records, first)) = self.0.clone() else { return Ok(()) };
        Err(first
            .context(format_args!("{records} of the records whose handles were dropped failed; first error")))
    }
}

impl SharedState {
    pub(super) fn new(accumulator: Accumulator, buffer_bytes: usize) -> Arc<Self> {
        Arc::new(SharedState {
            accumulator: Mutex::new(accumulator),
            memory: Semaphore::new(buffer_bytes),
            memory_waiters: AtomicUsize::new(0),
            signalled: AtomicBool::new(true),
            sender: AtomicWaker::new(),
            settled: Notify::new(),
            closing: AtomicBool::new(false),
            abandoned: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            statistics: Mutex::default(),
            unseen: Mutex::default(),
            unchecked: Mutex::default(),
        })
    }

    /// Sends all open batches and waits until every record sent before is settled.
    pub(super) async fn flush(&self) -> Result<()> {
        let below = self.accumulator.lock().flush();
        self.signal();
        loop {
            let settled = self.settled.notified();
            tokio::pin!(settled);
            settled.as_mut().enable();
            if self.accumulator.lock().is_settled_below(below) {
                return Ok(());
            }
            if self.ended.load(Ordering::Acquire) {
                return Err(Error::closed("producer"));
            }
            settled.await;
        }
    }

    /// Counts records that failed without a handle.
    pub(super) fn count_unseen(&self, records: u64, error: &Error) {
        self.unseen.lock().add(records, error);
        self.unchecked.lock().add(records, error);
    }

    /// Returns an error if any record has failed without a handle.
    pub(super) fn unseen_failures(&self) -> Result<()> {
        self.unseen.lock().check()
    }

    /// Returns an error if a record has failed without a handle since the last call.
    pub(super) fn take_unchecked_failures(&self) -> Result<()> {
        std::mem::take(&mut *self.unchecked.lock()).check()
    }

    pub(super) fn signal(&self) {
        if !self.signalled.swap(true, Ordering::AcqRel) {
            self.sender.wake();
        }
    }
}

/// Counts a send as waiting for memory until it is dropped.
pub(super) struct MemoryWaiter<'a>(&'a SharedState);

impl<'a> MemoryWaiter<'a> {
    pub(super) fn new(shared: &'a SharedState) -> Self {
        shared.memory_waiters.fetch_add(1, Ordering::AcqRel);
        shared.signal();
        MemoryWaiter(shared)
    }
}

impl Drop for MemoryWaiter<'_> {
    fn drop(&mut self) {
        self.0.memory_waiters.fetch_sub(1, Ordering::AcqRel);
    }
}
