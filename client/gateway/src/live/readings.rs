//! The queries behind [`Traffic`](super::traffic::Traffic), which the collector and the sampler share. Each applies
//! its result. Figures whose source does not respond remain as they were.

use super::Live;
use super::committed::Commits;
use super::documents::Tick;
use super::traffic::{ByteCounts, NodeByteCounts};
use crate::metrics::LatencyCounts;
use futures::stream::{self, StreamExt};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{Broker, TopicDescription};
use tokio::time::{Instant, timeout, timeout_at};

/// Timeout for topics, high watermarks and committed offsets.
pub(super) const DETAIL_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of concurrent queries.
pub(super) const CONCURRENCY: usize = 16;
/// Maximum number of groups, the first ones by name.
const MAX_GROUPS: usize = 20_000;

/// Reads the offsets and sizes of all logs.
pub(super) async fn read_extents(live: &Live, brokers: &[Broker], topics: &[TopicDescription]) {
    // Healthy nodes respond at once, however long the call waits for another one.
    let now = Instant::now();
    let extents = live.client.admin().log_extents(brokers, topics, DETAIL_TIMEOUT).await;
    live.with_traffic(|traffic| traffic.update_extents(now, extents));
}

/// Reads the bytes that the nodes have received, sent and stored.
pub(super) async fn read_bytes(live: &Live) {
    let now = Instant::now();
    let admin = live.client.admin();
    let nodes = timeout(DETAIL_TIMEOUT, admin.topic_figures()).await;
    let mut counts = NodeByteCounts::new();
    for (node, topics) in nodes.ok().and_then(Result::ok).unwrap_or_default() {
        let topics = topics.into_iter().map(|(topic, figures)| {
            (
                topic,
                ByteCounts {
                    produced: figures.produced_bytes,
                    fetched: figures.fetched_bytes,
                    stored: figures.size_bytes,
                },
            )
        });
        counts.insert(node, topics.collect());
    }
    live.with_traffic(|traffic| traffic.update_bytes(now, counts));
}

/// Reads the durations of the nodes' produce requests.
pub(super) async fn read_writes(live: &Live) {
    let admin = live.client.admin();
    let nodes = timeout(DETAIL_TIMEOUT, admin.describe_nodes()).await;
    let nodes = nodes.ok().and_then(Result::ok).unwrap_or_default();
    let reported = nodes.into_iter().filter_map(|node| {
        let report = node.report?;
        Some((
            node.id,
            [&report.kafka_produce_micros, &report.grpc_produce_micros].map(LatencyCounts::from_micros),
        ))
    });
    let reported = reported.collect();
    live.with_traffic(|traffic| traffic.writes.update(reported));
}

/// Lists the groups, and returns the state of each.
pub(super) async fn read_groups(live: &Live) -> Option<BTreeMap<String, String>> {
    let admin = live.client.admin();
    let groups = timeout(DETAIL_TIMEOUT, admin.list_groups()).await.ok()?.ok()?;
    let left_out = groups.len() > MAX_GROUPS;
    let states: BTreeMap<String, String> =
        groups.into_iter().take(MAX_GROUPS).map(|listed| (listed.group, listed.state)).collect();
    let mut readers = states.clone();
    if let Some((name, _)) = live.extensions.iter().find_map(|extension| extension.reader()) {
        readers.insert(name.to_owned(), "View".to_owned());
    }
    live.with_traffic(|traffic| traffic.update_readers(readers, left_out));
    Some(states)
}

/// Reads the committed offsets of these groups.
pub(super) async fn read_offsets(live: &Live, groups: Vec<String>) {
    let deadline = Instant::now() + DETAIL_TIMEOUT;
    stream::iter(groups).for_each_concurrent(CONCURRENCY, |group| read_group(live, group, deadline)).await;
}

async fn read_group(live: &Live, group: String, deadline: Instant) {
    let admin = live.client.admin();
    let Ok(Ok(committed)) = timeout_at(deadline, admin.group_offsets(&group)).await else { return };
    let newest = committed.values().max_by_key(|commit| commit.commit_time_ms);
    let wall_ms = newest.map_or(-1, |commit| commit.commit_time_ms);
    let has_epoch = newest.is_some_and(|commit| commit.position.leader_epoch.is_some());
    let offsets =
        committed.into_iter().map(|(partition, commit)| (partition, commit.position.offset)).collect();
    let commits = Commits { offsets, wall_ms, has_epoch };
    live.with_traffic(|traffic| traffic.update_offsets(Instant::now(), &group, commits));
}

/// Reads the offsets of an extension's reader, which are always current.
fn read_own_reader(live: &Live) {
    let Some((name, next)) = live.extensions.iter().find_map(|extension| extension.reader()) else { return };
    let wall_ms = live.client.now_ms();
    live.with_traffic(|traffic| {
        let offsets = traffic.by_topic_name(&next);
        traffic.update_offsets(Instant::now(), name, Commits { offsets, wall_ms, has_epoch: false });
    });
}

/// Reads the figures of this gateway, and adds a point to the history.
pub(super) fn end_period(live: &Live) -> Option<Tick> {
    read_own_reader(live);
    let reading = live.meters.reading(live.extensions.iter().find_map(|extension| extension.write_latency()));
    let wall_ms = live.client.now_ms();
    live.with_traffic(|traffic| traffic.tick(Instant::now(), wall_ms, reading))
}
