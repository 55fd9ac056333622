//! Queries the cluster and updates the cluster view. The loops are independent, so a late answer delays only
//! the next query of its kind.

use super::Live;
use super::cluster_view::{ClusterView, NodeError};
use super::committed::{Offsets, PollSchedule};
use crate::metrics::Counts;
use futures::stream::{self, StreamExt};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{ErrorKind, NodeView};
use tokio::time::{Instant, MissedTickBehavior};

/// Interval between queries of the nodes, which determines how quickly changes become visible.
const NODE_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of such a query. A node counts as silent after two timeouts in a row.
const NODE_TIMEOUT: Duration = Duration::from_millis(300);
const TICK: Duration = Duration::from_secs(1);
/// Timeout for topics, high watermarks and committed offsets.
const DETAIL_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between two diagnoses of a cluster that does not change, and the timeout of one.
const DIAGNOSIS_INTERVAL: Duration = Duration::from_secs(10);
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of groups, the first ones by name. If there are more than [`GROUPS_PER_SECOND`], each is
/// queried only every few seconds.
const MAX_GROUPS: usize = 20_000;
/// Number of groups whose committed offsets are fetched per second.
pub(super) const GROUPS_PER_SECOND: usize = 200;
/// Maximum number of concurrent queries.
const CONCURRENCY: usize = 16;

/// Runs until there are no viewers or the gateway stops.
pub(super) async fn collect(running: super::Running) {
    let live = running.live.clone();
    tracing::debug!("collecting live data for the dashboard");
    tokio::select! {
        biased;
        () = live.stop.cancelled() => {}
        () = poll_nodes(&live) => {}
        () = poll_high_watermarks(&live) => {}
        () = poll_groups(&live) => {}
        () = poll_writes(&live) => {}
        () = diagnose(&live) => {}
        () = tick(&live) => {}
    }
    tracing::debug!("stopped collecting live data: no viewers");
}

/// Publishes a tick every second. The only loop that ends when there are no viewers.
async fn tick(live: &Live) {
    let mut times = every(TICK);
    let mut last = Instant::now();
    while !live.stop_if_idle() {
        let now = times.tick().await;
        let elapsed = now.saturating_duration_since(std::mem::replace(&mut last, now));
        let reading =
            live.meters.reading(live.extensions.iter().find_map(|extension| extension.write_latency()));
        let now_ms = live.client.now_ms();
        let view = live.extensions.iter().find_map(|extension| extension.reader());
        live.update(|cluster| {
            if let Some((name, next)) = &view {
                let offsets = cluster.by_topic_name(next);
                cluster.update_offsets(name, offsets);
            }
            cluster.tick(now_ms, elapsed, reading).map(|json| ("tick", json)).into_iter().collect()
        });
    }
}

fn every(period: Duration) -> tokio::time::Interval {
    let mut times = tokio::time::interval(period);
    times.set_missed_tick_behavior(MissedTickBehavior::Delay);
    times
}

/// Reads the cluster view; `None` if the run has ended.
fn read<T>(live: &Live, query: impl FnOnce(&ClusterView) -> T) -> Option<T> {
    live.shared.lock().run.as_ref().map(|run| query(&run.cluster))
}

fn publish_change(live: &Live, change: impl FnOnce(&mut ClusterView) -> Option<Vec<u8>>) {
    live.update(|cluster| change(cluster).map(|json| ("cluster", json)).into_iter().collect());
}

async fn poll_nodes(live: &Live) {
    let admin = live.client.admin();
    let bootstrap = admin.bootstrap_addresses();
    let mut times = every(NODE_INTERVAL);
    loop {
        times.tick().await;
        let Some(known) = read(live, ClusterView::addresses) else { return };
        // If no node is known or none of them answers, try the bootstrap addresses.
        let answers = stream::iter(known.clone())
            .map(|(id, address)| {
                let admin = &admin;
                async move { (id, view(admin.node_view(&address, false, NODE_TIMEOUT).await)) }
            })
            .buffer_unordered(CONCURRENCY)
            .collect::<BTreeMap<u64, _>>()
            .await;
        let mut others = Vec::new();
        if answers.values().all(Result::is_err) {
            for address in bootstrap.iter().filter(|address| !known.values().any(|a| a == &***address)) {
                others.extend(admin.node_view(address, false, NODE_TIMEOUT).await.ok());
            }
        }
        let newest =
            answers.iter().filter_map(|(id, answer)| Some((answer.as_ref().ok()?.metadata_index, *id)));
        let source = newest.max().and_then(|(_, id)| known.get(&id).cloned());
        publish_change(live, |cluster| cluster.apply_node_views(live.client.now_ms(), answers, others));
        let stale = read(live, ClusterView::topics_are_stale).unwrap_or(false);
        let source = source.or_else(|| bootstrap.first().map(|address| address.to_string()));
        if let Some(address) = source.filter(|_| stale)
            && let Ok(view) = admin.node_view(&address, true, DETAIL_TIMEOUT).await
        {
            let intended = tokio::time::timeout(DETAIL_TIMEOUT, admin.intended_replicas(&[])).await;
            let intended = intended.ok().and_then(Result::ok).unwrap_or_default();
            publish_change(live, |cluster| cluster.apply_topics(live.client.now_ms(), view, intended));
        }
        live.mark_nodes_polled();
    }
}

fn view(answer: strandline_client::Result<NodeView>) -> Result<NodeView, NodeError> {
    answer.map_err(|error| NodeError {
        timed_out: matches!(error.kind(), ErrorKind::TimedOut),
        error: error.message().to_owned(),
    })
}

/// Asks the doctor again and again, and soon after a change of the cluster.
async fn diagnose(live: &Live) {
    // The doctor's many queries would delay the first lists of a large cluster.
    let _ = tokio::time::timeout(TICK, live.wait_until(|run| run.received.all)).await;
    let admin = live.client.admin();
    let mut times = every(TICK);
    let mut last = None;
    loop {
        times.tick().await;
        let Some(state) = read(live, ClusterView::health_state) else { return };
        if last
            .as_ref()
            .is_some_and(|(at, seen): &(Instant, _)| *seen == state && at.elapsed() < DIAGNOSIS_INTERVAL)
        {
            continue;
        }
        if let Ok(Ok(diagnosis)) = tokio::time::timeout(DIAGNOSIS_TIMEOUT, admin.diagnose()).await {
            publish_change(live, |cluster| cluster.apply_diagnosis(live.client.now_ms(), diagnosis));
        }
        last = Some((Instant::now(), state));
    }
}

async fn poll_high_watermarks(live: &Live) {
    let admin = live.client.admin();
    live.wait_until(|run| run.cluster.knows_topics()).await;
    let mut times = every(TICK);
    loop {
        times.tick().await;
        let Some((brokers, topics)) = read(live, ClusterView::layout) else { return };
        let ends = admin.high_watermarks(&brokers, &topics, DETAIL_TIMEOUT).await;
        live.update(|cluster| {
            cluster.update_high_watermarks(ends);
            Vec::new()
        });
        live.mark_received(|received| received.ends = true);
    }
}

async fn poll_writes(live: &Live) {
    let admin = live.client.admin();
    let mut times = every(TICK);
    loop {
        times.tick().await;
        let nodes = tokio::time::timeout(DETAIL_TIMEOUT, admin.describe_nodes()).await;
        let nodes = nodes.ok().and_then(Result::ok).unwrap_or_default();
        let reported = nodes.into_iter().filter_map(|node| {
            let report = node.report?;
            Some((
                node.id,
                [&report.kafka_produce_micros, &report.grpc_produce_micros].map(Counts::from_micros),
            ))
        });
        let reported = reported.collect();
        live.update(|cluster| {
            cluster.writes.update(reported);
            Vec::new()
        });
    }
}

async fn poll_groups(live: &Live) {
    let admin = live.client.admin();
    let mut times = every(TICK);
    let mut schedule = PollSchedule::default();
    loop {
        times.tick().await;
        let Ok(Ok(groups)) = tokio::time::timeout(DETAIL_TIMEOUT, admin.list_groups()).await else {
            continue;
        };
        let left_out = groups.len() > MAX_GROUPS;
        let looked_at = groups.into_iter().take(MAX_GROUPS).map(|g| (g.group, g.state));
        let mut states: BTreeMap<String, String> = looked_at.collect();
        let urgent = live.shared.lock().run.as_mut().map(|run| run.cluster.take_urgent());
        let names = schedule.next(&states, &urgent.unwrap_or_default(), GROUPS_PER_SECOND);
        if let Some((name, _)) = live.extensions.iter().find_map(|extension| extension.reader()) {
            states.insert(name.to_owned(), "View".to_owned());
        }
        live.update(|cluster| {
            cluster.update_readers(states, left_out);
            Vec::new()
        });
        let deadline = Instant::now() + DETAIL_TIMEOUT;
        let mut answers = stream::iter(names)
            .map(|group| {
                let admin = &admin;
                async move {
                    let committed = tokio::time::timeout_at(deadline, admin.group_offsets(&group)).await;
                    // If a group does not answer, its offsets remain as they were.
                    Some((group, committed.ok()?.ok()?))
                }
            })
            .buffer_unordered(CONCURRENCY);
        while let Some(answer) = answers.next().await {
            let Some((group, committed)) = answer else { continue };
            let offsets: Offsets =
                committed.into_iter().map(|(partition, c)| (partition, c.position.offset)).collect();
            live.update(|cluster| {
                cluster.update_offsets(&group, offsets);
                Vec::new()
            });
        }
        live.mark_received(|received| received.groups = true);
    }
}
