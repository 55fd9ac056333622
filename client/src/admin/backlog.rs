//! How far readers are behind, in records and in time, and how many records they have missed.

use super::Admin;
use super::observe::LeaderQuery;
use crate::metadata::{Broker, TopicDescription};
use crate::types::TopicPartition;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_wire::{backlog, v1};
use tokio::time::{Instant, timeout_at};

/// Pause before a leader that has given no result is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The offsets and the size of a partition, according to its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogExtent {
    /// Log start offset; 0 if the leader runs an older release.
    pub start: i64,
    /// High watermark.
    pub end: i64,
    /// Size on the leader's disk; `None` without `Describe` on the cluster.
    pub size_bytes: Option<u64>,
}

impl LogExtent {
    /// Creates an extent of unknown size.
    pub fn new(start: i64, end: i64) -> Self {
        LogExtent { start, end, size_bytes: None }
    }

    fn parse(found: &v1::ListOffsetsResult) -> Self {
        LogExtent { start: found.log_start.unwrap_or(0), end: found.offset, size_bytes: found.size_bytes }
    }

    /// Counts the offsets in the log. Compaction may have removed some of their records.
    pub fn records(&self) -> i64 {
        self.lag(self.start)
    }

    /// Counts the offsets in the log that a reader at `next` has yet to read.
    pub fn lag(&self, next: i64) -> i64 {
        backlog::lag(self.start..self.end, next)
    }

    /// Counts the offsets that were deleted before a reader at `next` had passed them.
    pub fn missed(&self, next: i64) -> i64 {
        backlog::missed(self.start, next)
    }
}

/// The unread records of one reader in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backlog {
    /// High watermark of the partition.
    pub high_watermark: i64,
    /// Unread offsets that are still in the log.
    pub lag: i64,
    /// Unread offsets that were deleted; `None` if the leader runs an older release.
    pub missed: Option<i64>,
    /// Age of the first unread record in milliseconds, or 0 if there is none. `None` if the record has no timestamp,
    /// if the leader could not read it in time, or if it runs an older release.
    pub lag_ms: Option<u64>,
}

impl Backlog {
    fn parse(found: &v1::ListOffsetsResult, next: i64) -> Self {
        let log = LogExtent::parse(found);
        let missed = found.log_start.map(|_| log.missed(next));
        Backlog { high_watermark: log.end, lag: log.lag(next), missed, lag_ms: found.lag_ms }
    }
}

impl Admin {
    /// Like [`high_watermarks`](Self::high_watermarks), with the start and the size of each log.
    pub async fn log_extents(
        &self,
        brokers: &[Broker],
        topics: &[TopicDescription],
        within: Duration,
    ) -> BTreeMap<TopicPartition, LogExtent> {
        self.ask_leaders(brokers, topics, within, true, |found| Some(LogExtent::parse(found))).await
    }

    /// Returns the backlogs of a reader with these next offsets, such as those of
    /// [`group_offsets`](Self::group_offsets). Needs `Describe` on the topics. Partitions without a leader, and those
    /// whose leader does not respond within `within`, are left out.
    pub async fn backlogs(
        &self,
        next_offsets: &BTreeMap<TopicPartition, i64>,
        within: Duration,
    ) -> BTreeMap<TopicPartition, Backlog> {
        let deadline = Instant::now() + crate::types::bounded(within);
        let mut backlogs = BTreeMap::new();
        let mut wanted = next_offsets.clone();
        while !wanted.is_empty() && Instant::now() < deadline {
            let names: BTreeSet<String> = wanted.keys().map(|tp| tp.topic.to_string()).collect();
            let request = v1::MetadataRequest { topics: Vec::from_iter(names), ..Default::default() };
            let Ok(Ok(metadata)) = timeout_at(deadline, self.metadata(request)).await else { break };
            let brokers: Vec<Broker> = metadata.brokers.iter().map(Broker::from).collect();
            let topics: Vec<_> =
                metadata.topics.iter().filter_map(|topic| TopicDescription::parse(topic).ok()).collect();
            let query = LeaderQuery { with_sizes: false, unread_from: Some(&wanted) };
            let time_left = deadline.saturating_duration_since(Instant::now());
            let results = self.query_leaders(&brokers, &topics, time_left, query).await;
            for (tp, found) in results {
                if let Some(next) = wanted.remove(&tp) {
                    backlogs.insert(tp, Backlog::parse(&found, next));
                }
            }
            wanted.retain(|tp, _| has_leader(&topics, tp));
            if !wanted.is_empty() {
                tokio::time::sleep_until(deadline.min(Instant::now() + RETRY_PAUSE)).await;
            }
        }
        backlogs
    }
}

fn has_leader(topics: &[TopicDescription], tp: &TopicPartition) -> bool {
    let Some(topic) = topics.iter().find(|topic| topic.name == tp.topic) else { return false };
    topic.partitions.iter().any(|it| it.partition == tp.partition && it.leader.is_some())
}
