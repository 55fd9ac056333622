//! Turns for requests that need a producer of their own, so that topics that take no writes hold up no others.
//!
//! The requests to one set of topics form a lane. Each lane has one turn of its own, and uses the shared ones only while
//! its requests get answers. This needs no knowledge of why a topic is slow.

use crate::reporter::{Reporter, without_owner};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_limits::{Affected, Bottleneck, Limit};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

/// Turns that all lanes share.
const SHARED_TURNS: usize = 31;
/// Most lanes that use their own turn at one time.
const OWN_TURNS: usize = 225;
/// Time without a response after which a lane takes no more shared turns.
const STALLED: Duration = Duration::from_millis(500);

/// The topics of a request.
pub(crate) type Topics = BTreeSet<Arc<str>>;

#[derive(Debug)]
pub(crate) struct Lanes {
    shared: Semaphore,
    own: Semaphore,
    /// The lanes that have requests, with their number. Admission bounds the requests.
    active: Mutex<BTreeMap<Topics, (Arc<Lane>, usize)>>,
    reporter: Reporter,
}

#[derive(Debug)]
struct Lane {
    own: Semaphore,
    /// Time of its last response, or of its first request.
    answered: watch::Sender<Instant>,
}

/// Counts a request in its lane until it is dropped.
struct Entered<'a>(&'a Lanes, Topics);

impl Lanes {
    pub(crate) fn new(reporter: Reporter) -> Self {
        Lanes {
            shared: Semaphore::new(SHARED_TURNS),
            own: Semaphore::new(OWN_TURNS),
            active: Mutex::default(),
            reporter,
        }
    }

    /// Runs `work` in its turn; `None` if it gets none within `patience`, which is also the time-out of `work`.
    pub(crate) async fn run<F: Future>(
        &self,
        topics: Topics,
        patience: Duration,
        work: F,
    ) -> Option<F::Output> {
        let arrived = Instant::now();
        let (lane, entered) = self.enter(topics);
        let own = async { (lane.own.acquire().await.ok(), self.own.acquire().await.ok()) };
        let shared = async {
            let mut answered = lane.answered.subscribe();
            loop {
                let turn = self.shared.acquire().await.ok();
                if answered.borrow_and_update().elapsed() < STALLED {
                    return (turn, None);
                }
                drop(turn);
                // The lane holds the sender.
                let _ = answered.changed().await;
            }
        };
        let _turn = tokio::select! {
            biased;
            turn = own => turn,
            turn = shared => turn,
            () = tokio::time::sleep(patience) => {
                self.reporter.refused(|| entered.bottleneck());
                return None;
            }
        };
        self.reporter.waited(arrived.elapsed(), || entered.bottleneck());
        let began = Instant::now();
        let output = work.await;
        // A time-out is no response.
        if began.elapsed() < patience / 2 {
            lane.answered.send_replace(Instant::now());
        }
        Some(output)
    }

    fn enter(&self, topics: Topics) -> (Arc<Lane>, Entered<'_>) {
        let new = || Arc::new(Lane { own: Semaphore::new(1), answered: watch::Sender::new(Instant::now()) });
        let mut active = self.active.lock();
        let (lane, requests) = active.entry(topics.clone()).or_insert_with(|| (new(), 0));
        *requests += 1;
        (lane.clone(), Entered(self, topics))
    }
}

impl Entered<'_> {
    fn bottleneck(&self) -> Bottleneck {
        let affected = self.1.first().cloned().map_or(Affected::Node, Affected::Topic);
        Bottleneck { affected, ..without_owner(Limit::HttpProducers) }
    }
}

impl Drop for Entered<'_> {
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
        let lanes = &Lanes::new(Reporter::default());
        let ms = Duration::from_millis;
        let request = move |topic: String, at_ms: u64, takes_ms: u64| async move {
            sleep(ms(at_ms)).await;
            let began = Instant::now();
            lanes.run([topic.into()].into(), ms(15_000), async { sleep(ms(takes_ms)).await }).await;
            began.elapsed()
        };
        let dead = join_all((0..1_000).map(|n| request(format!("dead-{}", n % 40), n * 20, 15_000)));
        let burst = join_all((0..32).map(|_| request("healthy".to_owned(), 25_000, 10)));
        let flood = join_all((0..100).map(|_| request("dead-0".to_owned(), 0, 15_000)));
        let (_, _, single, burst) = tokio::join!(dead, flood, request("healthy".to_owned(), 100, 10), burst);
        assert_eq!(single, ms(10), "it has its own turn while the shared ones are taken");
        assert_eq!(burst, [ms(10); 32], "the shared turns are not taken again");
        assert!(lanes.active.lock().is_empty());
    }
}
