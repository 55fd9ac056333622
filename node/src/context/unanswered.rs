//! The bound on batches that are in a log and wait for their acknowledgement.
//!
//! Their records need no memory, but each has an entry until its followers acknowledge it or its request times out,
//! even if its connection is closed. An owner may keep no more of them for one topic than it leaves free. So the
//! writers of a stuck topic are refused long before any other, and can still write to other topics.

use crate::access::owner_of;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_limits::{ClientName, Owner};
use strandline_record::TopicId;

/// Bytes of `produce.inflight.max.bytes` that allow one unanswered batch.
const BYTES_PER_BATCH: usize = 256;

/// The unanswered batches of one node.
#[derive(Debug)]
pub struct UnansweredBatches {
    limit: usize,
    counts: Arc<Mutex<Counts>>,
}

#[derive(Debug, Default)]
struct Counts {
    total: usize,
    /// No count is zero.
    by_writer: BTreeMap<Writer, usize>,
}

/// An owner, and the topic of its request's first batch.
type Writer = (ClientName, Option<TopicId>);

/// The batches of one request. They count until this is dropped.
#[derive(Debug)]
pub struct UnansweredPermit {
    counts: Arc<Mutex<Counts>>,
    writer: Writer,
    batches: usize,
}

impl UnansweredBatches {
    /// Derives the limit from `produce.inflight.max.bytes`.
    pub fn new(inflight_max_bytes: usize) -> Self {
        UnansweredBatches { limit: inflight_max_bytes / BYTES_PER_BATCH, counts: Arc::default() }
    }

    /// Counts the `batches` (> 0) of a request, or returns `None` if the client's owner has its share for the topic. All
    /// writers together exceed the limit by less than one request.
    pub fn add(
        &self,
        client: &ClientName,
        topic: Option<TopicId>,
        batches: usize,
    ) -> Option<UnansweredPermit> {
        let writer = (owner_of(client), topic);
        let mut counts = self.counts.lock();
        let free = self.limit.saturating_sub(counts.total);
        if counts.by_writer.get(&writer).copied().unwrap_or(0) >= free {
            return None;
        }
        *counts.by_writer.entry(writer.clone()).or_default() += batches;
        counts.total += batches;
        Some(UnansweredPermit { counts: self.counts.clone(), writer, batches })
    }

    /// Returns the owner that keeps most batches for one topic.
    pub fn largest_owner(&self) -> Owner {
        let counts = self.counts.lock();
        let largest = counts.by_writer.iter().max_by_key(|(_, count)| **count);
        largest.map_or(Owner::Unknown, |((owner, _), _)| Owner::Client(owner.clone()))
    }
}

impl Drop for UnansweredPermit {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        counts.total -= self.batches;
        let own = counts.by_writer.get_mut(&self.writer).expect("these batches are counted");
        *own -= self.batches;
        if *own == 0 {
            counts.by_writer.remove(&self.writer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::ANONYMOUS;

    fn client(client_id: &str) -> ClientName {
        ClientName { user: ANONYMOUS.into(), client_id: client_id.into(), ..ClientName::default() }
    }

    fn fill(batches: &UnansweredBatches, client_id: &str, topic: u128) -> Vec<UnansweredPermit> {
        let topic = Some(TopicId(uuid::Uuid::from_u128(topic)));
        std::iter::from_fn(|| batches.add(&client(client_id), topic, 1)).collect()
    }

    #[test]
    fn each_stuck_client_leaves_room_for_the_next_up_to_the_limit() {
        let batches = UnansweredBatches::new(16 * BYTES_PER_BATCH);
        let held = ["a", "b", "c", "d", "e", "f"].map(|client_id| fill(&batches, client_id, 1));
        assert_eq!(held.each_ref().map(Vec::len), [8, 4, 2, 1, 1, 0]);
        assert_eq!(batches.largest_owner(), Owner::Client(client("a")));
        drop(held);
        assert!(batches.counts.lock().by_writer.is_empty());
        assert_eq!(fill(&batches, "e", 1).len(), 8);
    }

    #[test]
    fn the_jobs_of_one_application_have_one_share_for_each_topic() {
        let batches = UnansweredBatches::new(16 * BYTES_PER_BATCH);
        let held = [("job-1", 1), ("job-2", 1), ("job-2", 2)].map(|(id, topic)| fill(&batches, id, topic));
        assert_eq!(held.each_ref().map(Vec::len), [8, 0, 4]);
    }
}
