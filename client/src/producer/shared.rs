//! State that `send` shares with the producer's background task.

use super::accumulator::Accumulator;
use super::delivery::DeliveryHandle;
use super::memory::Memory;
use super::open_results::OpenResults;
use crate::error::{Error, Result};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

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
    pub(super) memory: Memory,
    /// Whether the sender was woken and has not looked yet. This makes further signals cheap.
    pub(super) signalled: AtomicBool,
    pub(super) sender: AtomicWaker,
    /// Notified when batches were settled or a background send has ended, for callers of `flush`.
    pub(super) settled: Notify,
    pub(super) closing: AtomicBool,
    /// Whether unsettled batches should be given up.
    pub(super) abandoned: AtomicBool,
    pub(super) ended: AtomicBool,
    pub(super) statistics: Mutex<ProducerStatistics>,
    pub(super) open_results: Mutex<OpenResults>,
    background_sends: Mutex<BackgroundSends>,
}

/// The records that sinks have accepted, and that still wait for a lookup or for memory.
#[derive(Default)]
struct BackgroundSends {
    next_number: u64,
    running: BTreeSet<u64>,
}

impl SharedState {
    pub(super) fn new(accumulator: Accumulator, buffer_bytes: usize) -> Arc<Self> {
        Arc::new(SharedState {
            accumulator: Mutex::new(accumulator),
            memory: Memory::new(buffer_bytes),
            signalled: AtomicBool::new(true),
            sender: AtomicWaker::new(),
            settled: Notify::new(),
            closing: AtomicBool::new(false),
            abandoned: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            statistics: Mutex::default(),
            open_results: Mutex::default(),
            background_sends: Mutex::default(),
        })
    }

    /// Sends all open batches and waits until every record sent before is settled.
    pub(super) async fn flush(&self) -> Result<()> {
        self.wait_for_background_sends().await;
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

    /// Waits until each record that a sink has accepted before is in a batch or has failed.
    pub(super) async fn wait_for_background_sends(&self) {
        let below = self.background_sends.lock().next_number;
        loop {
            let ended = self.settled.notified();
            tokio::pin!(ended);
            ended.as_mut().enable();
            if self.background_sends.lock().running.first().is_none_or(|first| *first >= below) {
                return;
            }
            ended.await;
        }
    }

    /// Refuses all further records.
    pub(super) fn stop_accepting(&self) {
        let no_send_between = self.accumulator.lock();
        self.closing.store(true, Ordering::Release);
        drop(no_send_between);
        self.signal();
    }

    pub(super) fn signal(&self) {
        if !self.signalled.swap(true, Ordering::AcqRel) {
            self.sender.wake();
        }
    }
}

/// Keeps flushes waiting for a record that is in no batch yet, until it is dropped.
pub(super) struct BackgroundSend {
    shared: Arc<SharedState>,
    number: u64,
    has_result: bool,
}

impl BackgroundSend {
    pub(super) fn begin(shared: &Arc<SharedState>) -> Self {
        let mut sends = shared.background_sends.lock();
        let number = sends.next_number;
        sends.next_number += 1;
        sends.running.insert(number);
        BackgroundSend { shared: shared.clone(), number, has_result: false }
    }

    /// Returns the sink's handle for the record, which also carries a failure of the send itself.
    pub(super) fn end(mut self, sent: Result<DeliveryHandle>) -> DeliveryHandle {
        self.has_result = true;
        sent.unwrap_or_else(|error| DeliveryHandle::failed(&self.shared, error)).for_sink()
    }
}

impl Drop for BackgroundSend {
    fn drop(&mut self) {
        if !self.has_result {
            // The runtime has ended.
            self.shared.open_results.lock().add_dropped(1, &Error::closed("producer"));
        }
        self.shared.background_sends.lock().running.remove(&self.number);
        self.shared.settled.notify_waiters();
    }
}
