//! The bound on batches that are in a log and wait for their acknowledgement.
//!
//! Their records need no memory, but each has an entry until its followers answer or its request times out, even if its
//! connection is closed. A client may keep no more of them than it leaves free, so one whose topic is stuck is refused
//! long before any other.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_limits::ClientName;

/// Bytes of `produce.inflight.max.bytes` that allow one unanswered batch.
const BYTES_PER_BATCH: usize = 256;

/// The unanswered batches of one node, by client.
#[derive(Debug)]
pub struct UnansweredBatches {
    limit: usize,
    counts: Arc<Mutex<Counts>>,
}

#[derive(Debug, Default)]
struct Counts {
    total: usize,
    /// No count is zero.
    by_client: BTreeMap<ClientName, usize>,
}

/// The batches of one request. They count until this is dropped.
#[derive(Debug)]
pub struct Unanswered {
    counts: Arc<Mutex<Counts>>,
    client: ClientName,
    batches: usize,
}

impl UnansweredBatches {
    /// Derives the limit from `produce.inflight.max.bytes`.
    pub fn new(inflight_max_bytes: usize) -> Self {
        UnansweredBatches { limit: inflight_max_bytes / BYTES_PER_BATCH, counts: Arc::default() }
    }

    /// Counts the `batches` (> 0) of a request, or returns `None` if the client has its share. All clients
    /// together exceed the limit by less than one request.
    pub fn add(&self, client: &ClientName, batches: usize) -> Option<Unanswered> {
        let mut counts = self.counts.lock();
        let free = self.limit.saturating_sub(counts.total);
        if counts.by_client.get(client).copied().unwrap_or(0) >= free {
            return None;
        }
        *counts.by_client.entry(client.clone()).or_default() += batches;
        counts.total += batches;
        Some(Unanswered { counts: self.counts.clone(), client: client.clone(), batches })
    }
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        counts.total -= self.batches;
        let own = counts.by_client.get_mut(&self.client).expect("these batches are counted");
        *own -= self.batches;
        if *own == 0 {
            counts.by_client.remove(&self.client);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(batches: &UnansweredBatches, client_id: &str) -> Vec<Unanswered> {
        let client = ClientName { client_id: client_id.into(), ..ClientName::default() };
        std::iter::from_fn(|| batches.add(&client, 1)).collect()
    }

    #[test]
    fn each_stuck_client_leaves_room_for_the_next_up_to_the_limit() {
        let batches = UnansweredBatches::new(16 * BYTES_PER_BATCH);
        let held = ["a", "b", "c", "d", "e", "f"].map(|client_id| fill(&batches, client_id));
        assert_eq!(held.each_ref().map(Vec::len), [8, 4, 2, 1, 1, 0]);
        drop(held);
        assert!(batches.counts.lock().by_client.is_empty());
        assert_eq!(fill(&batches, "e").len(), 8);
    }
}
