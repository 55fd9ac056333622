//! Limits the requests that use a private producer, so that topics that accept no writes do not block other topics.
//!
//! The requests to one set of topics form a queue. Each queue has one reserved slot, and uses the shared slots only
//! while its requests get responses. This needs no knowledge of why a topic is slow.

use crate::reporter::{Reporter, without_owner};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_limits::{AffectedClients, Bottleneck, Limit};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

/// Slots that all queues share.
const SHARED_SLOTS: usize = 31;
/// Maximum number of queues that use their reserved slot at one time.
const RESERVED_SLOTS: usize = 225;
/// Time without a response after which a queue takes no more shared slots.
const STALL_TIME: Duration = Duration::from_millis(500);

/// The topics of a request.
pub(crate) type Topics = BTreeSet<Arc<str>>;

#[derive(Debug)]
pub(crate) struct ProducerSlots {
    shared: Semaphore,
    reserved: Semaphore,
    /// The queues that have requests, with their number. Admission bounds the requests.
    active: Mutex<BTreeMap<Topics, (Arc<TopicQueue>, usize)>>,
    reporter: Reporter,
}

#[derive(Debug)]
struct TopicQueue {
    reserved: Semaphore,
    /// Time of its last response, or of its first request.
    responded: watch::Sender<Instant>,
}

/// Counts a request in its queue until it is dropped.
struct QueueEntry<'a>(&'a ProducerSlots, Topics);

impl ProducerSlots {
    pub(crate) fn new(reporter: Reporter) -> Self {
        ProducerSlots {
            shared: Semaphore::new(SHARED_SLOTS),
            reserved: Semaphore::new(RESERVED_SLOTS),
            active: Mutex::default(),
            reporter,
        }
    }

    /// Runs `work` in a slot; `None` if it gets none within `max_wait`, which is also the time-out of `work`.
    pub(crate) async fn run<F: Future>(
        &self,
        topics: Topics,
        max_wait: Duration,
        work: F,
    ) -> Option<F::Output> {
        let arrived = Instant::now();
        let (queue, entry) = self.enter(topics);
        let reserved = async { (queue.reserved.acquire().await.ok(), self.reserved.acquire().await.ok()) };
        let shared = async {
            let mut responded = queue.responded.subscribe();
            loop {
                let slot = self.shared.acquire().await.ok();
                if responded.borrow_and_update().elapsed() < STALL_TIME {
                    return (slot, None);
                }
                drop(slot);
                // The queue holds the sender.
                let _ = responded.changed().await;
            }
        };
        let _slot = tokio::select! {
            biased;
            slot = reserved => slot,
            slot = shared => slot,
            () = tokio::time::sleep(max_wait) => {
                self.reporter.refused(|| entry.bottleneck());
                return None;
            }
        };
        self.reporter.waited(arrived.elapsed(), || entry.bottleneck());
        let began = Instant::now();
        let output = work.await;
        // A time-out is no response.
        if began.elapsed() < max_wait / 2 {
            queue.responded.send_replace(Instant::now());
        }
        Some(output)
    }

    fn enter(&self, topics: Topics) -> (Arc<TopicQueue>, QueueEntry<'_>) {
        let new = || {
            Arc::new(TopicQueue {
                reserved: Semaphore::new(1),
                responded: watch::Sender::new(Instant::now()),
            })
        };
        let mut active = self.active.lock();
        let (queue, requests) = active.entry(topics.clone()).or_insert_with(|| (new(), 0));
        *requests += 1;
        (queue.clone(), QueueEntry(self, topics))
    }
}

impl QueueEntry<'_> {
    fn bottleneck(&self) -> Bottleneck {
        let affected = self.1.first().cloned().map_or(AffectedClients::Node, AffectedClients::Topic);
        Bottleneck { affected, ..without_owner(Limit::HttpProducers) }
    }
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        let mut active = self.0.active.lock();
        match active.get_mut(&self.1) {
            Some((_, requests)) if *requests > 1 => *requests -= 1,
            _ => drop(active.remove(&self.1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn topics_that_take_no_writes_hold_up_no_others() {
        let slots = &ProducerSlots::new(Reporter::default());
        let ms = Duration::from_millis;
        let request = move |topic: String, at_ms: u64, takes_ms: u64| async move {
            sleep(ms(at_ms)).await;
            let began = Instant::now();
            slots.run([topic.into()].into(), ms(15_000), async { sleep(ms(takes_ms)).await }).await;
            began.elapsed()
        };
        let dead = join_all((0..1_000).map(|n| request(format!("dead-{}", n % 40), n * 20, 15_000)));
        let burst = join_all((0..32).map(|_| request("healthy".to_owned(), 25_000, 10)));
        let flood = join_all((0..100).map(|_| request("dead-0".to_owned(), 0, 15_000)));
        let (_, _, single, burst) = tokio::join!(dead, flood, request("healthy".to_owned(), 100, 10), burst);
        assert_eq!(single, ms(10), "it has its own turn while the shared ones are taken");
        assert_eq!(burst, [ms(10); 32], "the shared turns are not taken again");
        assert!(slots.active.lock().is_empty());
    }
}
