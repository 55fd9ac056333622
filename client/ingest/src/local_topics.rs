//! The wait for topics that do not exist. Most clusters never ingest events, and requests for the missing
//! topics would be a large part of their idle work.

use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Interval between requests while the local node lacks the topics: it may be cut off. Half of the
/// rules' lease.
const REQUEST_INTERVAL: Duration = Duration::from_secs(5);

/// The topics that the node in the gateway's process knows.
#[derive(Clone)]
pub struct LocalTopics(Arc<dyn Fn(&str) -> bool + Send + Sync>);

impl LocalTopics {
    /// `lacks` tells whether the node runs and knows no topic of that name.
    pub fn new(lacks: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        LocalTopics(Arc::new(lacks))
    }

    /// Waits until the cluster should be asked for `topics` again: for `interval`, and for further ones while
    /// the node lacks all of them.
    pub(crate) async fn pause(&self, topics: &[&str], interval: Duration) {
        let until = Instant::now() + REQUEST_INTERVAL;
        sleep(interval).await;
        while Instant::now() < until && topics.iter().all(|topic| (self.0)(topic)) {
            sleep(interval).await;
        }
    }
}

/// For a gateway without a node.
impl Default for LocalTopics {
    fn default() -> Self {
        LocalTopics::new(|_| false)
    }
}

impl std::fmt::Debug for LocalTopics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LocalTopics")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    async fn paused(local: LocalTopics) -> Duration {
        let began = Instant::now();
        local.pause(&["a", "b"], SECOND).await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn requests_are_rare_only_while_the_local_node_lacks_all_topics() {
        assert_eq!(paused(LocalTopics::default()).await, SECOND);
        assert_eq!(paused(LocalTopics::new(|_| true)).await, REQUEST_INTERVAL);
        let created = Instant::now() + SECOND * 3 / 2;
        let local = LocalTopics::new(move |topic| topic == "a" || Instant::now() < created);
        assert_eq!(paused(local).await, 2 * SECOND);
    }
}
