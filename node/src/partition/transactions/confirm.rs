//! Confirmations of markers. Those of all partitions of a node share `MarkersWritten` commands.

use crate::context::Context;
use crate::env::metadata::PROPOSE_DEADLINE;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::partition::transactions::Confirmation;
use strandline_metadata::Command;
use strandline_metadata::transactions::WrittenMarker;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// Time for which a confirmation that no transaction waits for collects others. A Raft entry for each would delay
/// the producer's next transaction, which needs two or three itself. A producer that starts waits this long for its
/// predecessor's markers.
const LINGER: Duration = Duration::from_millis(50);
/// Most markers in one command.
const MAX_MARKERS: usize = 4096;
/// Most commands that are being proposed.
const MAX_IN_FLIGHT: usize = 4;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Markers that wait to be confirmed. The metadata's closing transactions bound their number.
#[derive(Debug, Default)]
pub struct Confirmations {
    waiting: Mutex<BTreeSet<WrittenMarker>>,
    has_any: Notify,
    is_urgent: Notify,
}

impl Confirmations {
    pub(in crate::partition) fn add(&self, confirmations: &[Confirmation]) {
        self.waiting.lock().extend(confirmations.iter().map(|confirmation| confirmation.marker));
        self.wake(confirmations.iter().any(|confirmation| confirmation.is_awaited));
    }

    fn wake(&self, is_urgent: bool) {
        if is_urgent {
            self.is_urgent.notify_one();
        }
        self.has_any.notify_one();
    }

    /// Proposes confirmations until the node stops. The next leaders then confirm the markers that are left.
    pub async fn run(self: Arc<Self>, context: Arc<Context>) {
        let in_flight = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
        while let Some(turn) = context.unless_stopping(self.next_turn(&in_flight)).await {
            let markers = self.take();
            if markers.is_empty() {
                continue;
            }
            let context = context.clone();
            crate::env::spawn(async move {
                context.unless_stopping(confirm(&context, markers)).await;
                drop(turn);
            });
        }
    }

    /// Waits for a marker, for others to share its command, and until a further command may be proposed.
    async fn next_turn(&self, in_flight: &Arc<Semaphore>) -> OwnedSemaphorePermit {
        self.has_any.notified().await;
        let _ = tokio::time::timeout(LINGER, self.is_urgent.notified()).await;
        in_flight.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    fn take(&self) -> Vec<WrittenMarker> {
        let mut waiting = self.waiting.lock();
        let markers = std::iter::from_fn(|| waiting.pop_first()).take(MAX_MARKERS).collect();
        if !waiting.is_empty() {
            self.wake(true);
        }
        markers
    }
}

/// Proposes until the markers are confirmed. A confirmation stays true when the leadership ends.
async fn confirm(context: &Context, mut markers: Vec<WrittenMarker>) {
    while !markers.is_empty() {
        let command = Command::MarkersWritten { markers: markers.clone() };
        let Err(error) = context.metadata.propose(command, PROPOSE_DEADLINE).await else { return };
        tracing::debug!(%error, "cannot confirm markers; trying again");
        tokio::time::sleep(RETRY_PAUSE).await;
        let image = context.image();
        markers.retain(|marker| image.transactions.awaits_marker(marker.tp, marker.identity));
    }
}
