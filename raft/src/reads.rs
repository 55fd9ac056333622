//! Linearizable reads: waits until this node's image contains everything that was committed before the read.
//!
//! In a round, a quorum confirms the leader's index. The reads that arrive during a round share the next one. They must
//! not use the running one, whose index may lack what was committed since it began. The next round begins when that one
//! ends, or beside it if it is slow.
//!
//! A thousand groups that fetch their offsets at once therefore cost a few calls to the leader. Waiting for a slow
//! round would double the time of a read on a slow network.
//!
//! A request that needs confirmed metadata reports a missing majority after 1 to 3 s. It waits up to 10 s while its
//! round is under way and the node hears the leader, or the leader a majority.

use crate::feed::ImageFeed;
use crate::handle::{Inner, Leadership, ProposeError, RaftHandle};
use crate::network::{RESPONSE_DEADLINE, TrafficClass};
use crate::proto::ReadIndexRequest;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use openraft::ReadPolicy;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use strandline_metadata::Image;
use tokio::sync::watch;
use tokio::time::Instant;

/// Pause before asking again when no leader confirmed an index, unless leadership changes earlier.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Time within which a confirmed index should be applied here; then another one is requested.
const APPLY_PATIENCE: Duration = Duration::from_millis(500);
/// Age of a round from which the next one does not wait for it. With [`RESPONSE_DEADLINE`], it bounds the running rounds.
const OVERLAP_AFTER: Duration = Duration::from_millis(250);

impl RaftHandle {
    /// Waits until this node has applied everything that was committed anywhere when the call was made, and
    /// returns that image. A follower asks the leader for the index.
    pub async fn ensure_linearizable(&self, deadline: Duration) -> Result<Arc<Image>, ProposeError> {
        self.ensure_linearizable_boxed(deadline).await
    }

    /// Whether a read waits for a leader or a majority that this node hears, and which is therefore only slow.
    pub fn awaits_slow_majority(&self) -> bool {
        let rounds = &self.inner().read_rounds;
        let ended = rounds.ended.borrow().0;
        rounds.begun.load(Ordering::SeqCst) > ended && self.is_in_contact()
    }

    #[inline(never)]
    fn ensure_linearizable_boxed(
        &self,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Arc<Image>, ProposeError>> {
        Box::pin(async move {
            let inner = self.inner();
            let ask = || inner.read_rounds.next_index();
            let reading = wait_until_current(&inner.feed, inner.leadership.clone(), ask);
            let late = |_| ProposeError::NotSent("no leader confirmed within the deadline".to_owned());
            tokio::time::timeout(deadline, reading).await.map_err(late)
        })
    }
}

/// Waits until the image covers an index returned by `ask`, which returns an index that covers everything
/// committed so far, or `None`.
///
/// A new leader returns the index of the entry that began its term, which may not be committed yet. If it
/// loses leadership first, that entry is never committed, and its index is reached only when that many other
/// entries have been written. So `ask` is called again after a change of leadership, or after too long a
/// wait. Reaching any of the returned indices is enough.
async fn wait_until_current<F: Future<Output = Option<u64>>>(
    feed: &ImageFeed,
    mut leadership: watch::Receiver<Leadership>,
    ask: impl Fn() -> F,
) -> Arc<Image> {
    let images = feed.subscribe();
    let mut enough = u64::MAX;
    loop {
        leadership.borrow_and_update();
        let response = tokio::select! {
            biased;
            image = images.wait_applied(enough), if enough < u64::MAX => return image,
            response = ask() => response,
        };
        enough = enough.min(response.unwrap_or(u64::MAX));
        let pause = if response.is_some() { APPLY_PATIENCE } else { RETRY_PAUSE };
        tokio::select! {
            biased;
            image = images.wait_applied(enough), if enough < u64::MAX => return image,
            () = change_of(&mut leadership) => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Waits for a change of leadership. Never returns once Raft has stopped, so that no caller loops without a pause.
async fn change_of(leadership: &mut watch::Receiver<Leadership>) {
    if leadership.changed().await.is_err() {
        std::future::pending().await
    }
}

/// The rounds that this node's reads share. They are numbered from 1.
#[derive(Default)]
pub struct ReadRounds {
    /// The last round that has begun.
    begun: AtomicU64,
    /// The last round that a read waits for.
    wanted: watch::Sender<u64>,
    /// The latest of the rounds that have ended, and the index that it confirmed.
    ended: watch::Sender<(u64, Option<u64>)>,
}

impl ReadRounds {
    /// Returns the result of a round that begins after this call.
    async fn next_index(&self) -> Option<u64> {
        let round = self.begun.load(Ordering::SeqCst) + 1;
        self.wanted.send_if_modified(|wanted| {
            let is_new = *wanted < round;
            *wanted = round.max(*wanted);
            is_new
        });
        let mut ended = self.ended.subscribe();
        ended.wait_for(|(ended, _)| *ended >= round).await.ok().and_then(|ended| ended.1)
    }

    /// Calls `ask` for each round that is wanted. A change of leadership restarts the call, because the old leader may
    /// never respond.
    async fn run<F: Future<Output = Option<u64>>>(
        &self,
        mut leadership: watch::Receiver<Leadership>,
        ask: impl Fn() -> F,
    ) {
        let mut wanted = self.wanted.subscribe();
        let mut running = FuturesUnordered::new();
        // `covered` is the latest round that runs or has ended.
        let mut ended = 0_u64;
        let mut covered = 0_u64;
        let mut began = Instant::now();
        loop {
            let overlap_at = (covered > ended).then(|| began + OVERLAP_AFTER);
            let due = async {
                drop(wanted.wait_for(|wanted| *wanted > covered).await);
                if let Some(at) = overlap_at {
                    tokio::time::sleep_until(at).await;
                }
            };
            tokio::select! {
                biased;
                Some((round, index)) = running.next() => {
                    if ended < round {
                        self.ended.send_replace((round, index));
                        ended = round;
                    }
                }
                () = change_of(&mut leadership) => {
                    running.clear();
                    covered = ended;
                }
                () = due => {
                    let round = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
                    (covered, began) = (round, Instant::now());
                    running.push(numbered(round, ask()));
                }
            }
        }
    }
}

async fn numbered<F: Future>(round: u64, asking: F) -> (u64, F::Output) {
    (round, asking.await)
}

/// Runs the rounds of this node's reads until Raft stops.
pub async fn run(inner: Arc<Inner>) {
    inner.read_rounds.run(inner.leadership.clone(), || inner.read_index()).await;
}

impl Inner {
    /// Returns an index that covers everything committed so far, confirmed by a quorum, or `None` if it was
    /// not confirmed.
    async fn read_index(&self) -> Option<u64> {
        let (leader, _) = self.leader()?;
        if leader == self.id {
            return self.read_index_as_leader().await;
        }
        let mut client = self.peers.client(leader, &self.address(leader)?, TrafficClass::Urgent);
        let asking = client.read_index(ReadIndexRequest { to: leader });
        let response = tokio::time::timeout(RESPONSE_DEADLINE, asking).await.ok()?;
        let reply = response.inspect_err(|status| self.peers.note_failure(leader, status)).ok()?.into_inner();
        reply.leader.then_some(reply.index)
    }

    pub async fn read_index_as_leader(&self) -> Option<u64> {
        if self.misses_majority() {
            return None;
        }
        let confirming = self.raft.get_read_log_id(ReadPolicy::ReadIndex);
        let confirmed = tokio::time::timeout(RESPONSE_DEADLINE, confirming).await;
        let (read, _) = confirmed.ok()?.ok()?;
        Some(read.index())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change_kind::ChangeKind;
    use futures::future::{FutureExt, join_all};
    use strandline_metadata::Delta;

    #[tokio::test(start_paused = true)]
    async fn reads_that_arrive_during_a_round_share_the_next_one() {
        let rounds = ReadRounds::default();
        let asked = AtomicU64::new(0);
        let (_leadership, watched) = watch::channel(Leadership::default());
        let ask = || {
            let round = asked.fetch_add(1, Ordering::Relaxed) + 1;
            async move {
                tokio::time::sleep(Duration::from_millis(10)).await;
                Some(round)
            }
        };
        let read_after = async |ms: u64| {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            rounds.next_index().await.unwrap()
        };
        tokio::select! {
            biased;
            indices = join_all([0, 2, 5, 8, 15, 100].map(read_after)) => assert_eq!(indices, [1, 2, 2, 2, 3, 4]),
            () = rounds.run(watched, ask) => unreachable!("it never ends"),
        }
        assert_eq!(asked.load(Ordering::Relaxed), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_round_neither_delays_nor_completes_later_reads() {
        let rounds = ReadRounds::default();
        let asked = AtomicU64::new(0);
        let start = Instant::now();
        let (_leadership, watched) = watch::channel(Leadership::default());
        let ask = || {
            let round = asked.fetch_add(1, Ordering::Relaxed) + 1;
            let seconds = if round == 3 { 7 } else { 4 };
            tokio::time::sleep(Duration::from_secs(seconds)).map(move |()| Some(round))
        };
        let read_after = async |ms: u64| {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            (rounds.next_index().await.unwrap(), start.elapsed().as_secs())
        };
        // The fourth round overtakes the third, which ends during the fifth.
        let expected = [(1, 4), (2, 4), (2, 4), (4, 6), (4, 6), (5, 11)];
        tokio::select! {
            biased;
            reads = join_all([0, 10, 20, 1_000, 2_000, 7_000].map(read_after)) => assert_eq!(reads, expected),
            () = rounds.run(watched, ask) => unreachable!("it never ends"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_does_not_wait_for_a_leader_that_was_replaced() {
        let rounds = ReadRounds::default();
        let asked = AtomicU64::new(0);
        let (leadership, watched) = watch::channel(Leadership::default());
        let ask = || {
            let first = asked.fetch_add(1, Ordering::Relaxed) == 0;
            if first {
                leadership.send_modify(|now| now.term += 1);
            }
            async move { if first { std::future::pending().await } else { Some(7) } }
        };
        tokio::select! {
            biased;
            index = tokio::time::timeout(RETRY_PAUSE, rounds.next_index()) => assert_eq!(index, Ok(Some(7))),
            () = rounds.run(watched, ask) => unreachable!("it never ends"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_outlives_the_leader_that_responded_to_it() {
        let feed = ImageFeed::default();
        feed.publish(
            Arc::new(Image { index: 7, ..Image::default() }),
            &Delta::default(),
            ChangeKind::Cluster,
        );
        let (leadership, watched) = watch::channel(Leadership::default());
        // The first leader's own entry, 8, is never committed; the second one has 7 entries.
        let asked = AtomicU64::new(0);
        let ask = || {
            let first = asked.fetch_add(1, Ordering::Relaxed) == 0;
            if first {
                leadership.send_modify(|now| now.term += 1);
            }
            std::future::ready(Some(if first { 8 } else { 7 }))
        };
        let began = Instant::now();
        assert_eq!(wait_until_current(&feed, watched.clone(), ask).await.index, 7);
        assert!(began.elapsed() < APPLY_PATIENCE, "the change of leadership is reason enough");

        // The news of the change may be missing too.
        asked.store(0, Ordering::Relaxed);
        let ask = || {
            let first = asked.fetch_add(1, Ordering::Relaxed) == 0;
            std::future::ready(Some(if first { 8 } else { 7 }))
        };
        assert_eq!(wait_until_current(&feed, watched, ask).await.index, 7);
    }
}
