//! Samples the traffic while there are no viewers, so that the first viewer finds the last minutes in the charts.
//!
//! Every gateway does this all the time. The interval therefore grows with the cluster, and the cost per second does
//! not.

use super::Live;
use super::readings::{self, DETAIL_TIMEOUT};
use super::traffic::Traffic;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const MIN_INTERVAL: Duration = Duration::from_secs(5);
/// A cluster that needs a longer interval is not sampled, because so few points make no chart.
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// Wait after the cluster has refused this gateway. Each refusal adds a line to the audit log.
const REFUSED_INTERVAL: Duration = Duration::from_secs(600);
/// The parts of the interval. They allow about ten requests a second.
const MS_PER_NODE: usize = 400;
const MS_PER_GROUP: usize = 100;
const MS_PER_PARTITION: usize = 5;

/// Runs until the gateway stops.
pub(super) async fn run(live: Arc<Live>) {
    tokio::select! {
        biased;
        () = live.stop.cancelled() => {}
        () = sample_without_viewers(&live) => {}
    }
}

async fn sample_without_viewers(live: &Live) {
    let mut wait = MIN_INTERVAL;
    loop {
        sleep(wait).await;
        if !live.is_collecting() {
            wait = sample(live).await.unwrap_or(wait);
        }
    }
}

/// Takes one sample. Returns the time until the next one, or `None` if the cluster does not respond.
async fn sample(live: &Live) -> Option<Duration> {
    let admin = live.client.admin();
    let brokers = match timeout(DETAIL_TIMEOUT, admin.cluster_status()).await.ok()? {
        Ok(status) => status.brokers,
        Err(error) if error.is_access_denied() => return Some(REFUSED_INTERVAL),
        Err(_) => return None,
    };
    let topics = timeout(DETAIL_TIMEOUT, admin.list_topics()).await.ok()?.ok()?;
    let groups = readings::read_groups(live).await?;
    let partitions = topics.iter().map(|topic| topic.partitions.len()).sum();
    let wait = interval(brokers.len(), groups.len(), partitions);
    {
        let mut state = live.state.lock();
        if state.run.is_some() {
            // A viewer has come meanwhile, and its collector may have newer topics.
            return Some(wait);
        }
        if wait > MAX_INTERVAL {
            state.unwatched = Traffic::default();
            return Some(wait);
        }
        state.unwatched.update_topics(&topics);
    }
    tokio::join!(
        readings::read_extents(live, &brokers, &topics),
        readings::read_offsets(live, groups.into_keys().collect()),
        readings::read_bytes(live),
        readings::read_writes(live),
    );
    readings::end_period(live);
    Some(wait)
}

fn interval(nodes: usize, groups: usize, partitions: usize) -> Duration {
    let ms = nodes * MS_PER_NODE + groups * MS_PER_GROUP + partitions * MS_PER_PARTITION;
    Duration::from_millis(ms as u64).max(MIN_INTERVAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_larger_cluster_is_sampled_less_often() {
        assert_eq!(interval(3, 20, 300), MIN_INTERVAL);
        assert_eq!(interval(5, 100, 2_000), Duration::from_secs(22));
        assert!(interval(100, 0, 100_000) > MAX_INTERVAL);
    }
}
