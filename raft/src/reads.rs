//! Linearizable reads: waits until this node's image contains everything that was committed before the read.

use crate::feed::ImageFeed;
use crate::handle::{Inner, Leadership, ProposeError, RaftHandle};
use crate::network::TrafficClass;
use crate::proto::ReadIndexRequest;
use futures::future::BoxFuture;
use openraft::ReadPolicy;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::Image;
use tokio::sync::watch;

/// Pause before asking again when no leader confirmed an index, unless leadership changes earlier.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Time within which a confirmed index should be applied here; then another one is requested.
const APPLY_PATIENCE: Duration = Duration::from_millis(500);
const ANSWER_DEADLINE: Duration = Duration::from_secs(1);

impl RaftHandle {
    /// Waits until this node has applied everything that was committed anywhere when the call was made, and
    /// returns that image. A follower asks the leader for the index.
    pub async fn ensure_linearizable(&self, deadline: Duration) -> Result<Arc<Image>, ProposeError> {
        self.ensure_linearizable_boxed(deadline).await
    }

    #[inline(never)]
    fn ensure_linearizable_boxed(
        &self,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Arc<Image>, ProposeError>> {
        Box::pin(async move {
            let inner = self.inner();
            let reading = wait_until_current(&inner.feed, inner.leadership.clone(), || inner.read_index());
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
        let answer = tokio::select! {
            biased;
            image = images.wait_applied(enough) => return image,
            answer = ask() => answer,
        };
        enough = enough.min(answer.unwrap_or(u64::MAX));
        let pause = if answer.is_some() { APPLY_PATIENCE } else { RETRY_PAUSE };
        // Continue at once after a change, but do not loop without a pause once Raft has stopped.
        let news = async {
            if leadership.changed().await.is_err() {
                std::future::pending().await
            }
        };
        tokio::select! {
            biased;
            image = images.wait_applied(enough) => return image,
            () = news => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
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
        let reply = tokio::time::timeout(ANSWER_DEADLINE, asking).await.ok()?.ok()?.into_inner();
        reply.leader.then_some(reply.index)
    }

    pub async fn read_index_as_leader(&self) -> Option<u64> {
        let confirming = self.raft.get_read_log_id(ReadPolicy::ReadIndex);
        let confirmed = tokio::time::timeout(ANSWER_DEADLINE, confirming).await;
        let (read, _) = confirmed.ok()?.ok()?;
        Some(read.index())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change_kind::ChangeKind;
    use std::sync::atomic::{AtomicU64, Ordering};
    use strandline_metadata::Delta;

    #[tokio::test(start_paused = true)]
    async fn a_read_outlives_the_leader_that_answered_it() {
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
        let began = tokio::time::Instant::now();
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
