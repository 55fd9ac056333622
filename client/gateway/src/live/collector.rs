//! Queries the cluster and updates the cluster view. The loops are independent, so a late response delays only
//! the next query of its kind.

use super::Live;
use super::cluster_view::{ClusterView, NodeError};
use super::committed::PollSchedule;
use super::readings::{self, DETAIL_TIMEOUT};
use super::traffic::Traffic;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_client::{Client, ErrorKind, NodeView};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, timeout_at};

/// Interval between queries of the nodes, which determines how quickly changes become visible.
const NODE_INTERVAL: Duration = Duration::from_millis(200);
/// Time for which a round waits for its responses. A slower one counts in a later round.
const ROUND_TIME: Duration = Duration::from_millis(300);
/// Timeout of a query. A node counts as silent after two timeouts in a row.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_secs(1);
/// Interval between two diagnoses of a cluster that does not change, and the timeout of one.
const DIAGNOSIS_INTERVAL: Duration = Duration::from_secs(10);
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of groups whose committed offsets are fetched per second. If there are more, each is queried only every
/// few seconds.
pub(super) const GROUPS_PER_SECOND: usize = 200;

/// Runs until there are no viewers or the gateway stops.
pub(super) async fn collect(guard: super::RunGuard) {
    let live = guard.live.clone();
    tracing::debug!("collecting live data for the dashboard");
    tokio::select! {
        biased;
        () = live.stop.cancelled() => {}
        () = poll_nodes(&live) => {}
        () = poll_extents(&live) => {}
        () = poll_groups(&live) => {}
        () = poll_reports(&live) => {}
        () = diagnose(&live) => {}
        () = tick(&live) => {}
    }
    tracing::debug!("stopped collecting live data: no viewers");
}

/// Publishes a tick every second. The only loop that ends when there are no viewers.
async fn tick(live: &Live) {
    let mut times = every(TICK);
    while !live.stop_if_idle() {
        times.tick().await;
        if let Some(tick) = readings::end_period(live) {
            live.update(|cluster| vec![("tick", cluster.apply_tick(tick))]);
        }
    }
}

fn every(period: Duration) -> tokio::time::Interval {
    let mut times = tokio::time::interval(period);
    times.set_missed_tick_behavior(MissedTickBehavior::Delay);
    times
}

/// Reads the cluster view; `None` if the run has ended.
fn read<T>(live: &Live, query: impl FnOnce(&ClusterView) -> T) -> Option<T> {
    live.state.lock().run.as_ref().map(|run| query(&run.cluster))
}

fn publish_change(live: &Live, change: impl FnOnce(&mut ClusterView) -> Option<Vec<u8>>) {
    live.update(|cluster| change(cluster).map(|json| ("cluster", json)).into_iter().collect());
}

async fn poll_nodes(live: &Live) {
    let admin = live.client.admin();
    let bootstrap = admin.bootstrap_addresses();
    let mut times = every(NODE_INTERVAL);
    let mut queries = NodeQueries::default();
    loop {
        times.tick().await;
        let Some(known) = read(live, ClusterView::addresses) else { return };
        let responses = queries.round(&live.client, &known).await;
        let mut others = Vec::new();
        // If no node is known or none of them responds, try the bootstrap addresses.
        if known.keys().all(|id| queries.failed.contains(id)) {
            let mut addresses: Vec<String> = bootstrap.iter().map(ToString::to_string).collect();
            addresses.retain(|address| !known.values().any(|known| known == address));
            others.extend(first_view(&live.client, &addresses).await);
        }
        let newest =
            responses.iter().filter_map(|(id, response)| Some((response.as_ref().ok()?.metadata_index, *id)));
        let source = newest.max().and_then(|(_, id)| known.get(&id).cloned());
        publish_change(live, |cluster| cluster.apply_node_views(live.client.now_ms(), responses, others));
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

/// At most one query for each node. A query outlasts its round, so a slow node neither fails nor delays the others.
#[derive(Default)]
struct NodeQueries {
    tasks: JoinSet<(u64, Result<NodeView, NodeError>)>,
    running: BTreeSet<u64>,
    /// Nodes whose last query has failed.
    failed: BTreeSet<u64>,
}

impl NodeQueries {
    /// Asks the nodes that have no query running, and returns the responses that arrive within [`ROUND_TIME`].
    async fn round(
        &mut self,
        client: &Client,
        known: &BTreeMap<u64, String>,
    ) -> BTreeMap<u64, Result<NodeView, NodeError>> {
        for (&id, address) in known {
            if self.running.insert(id) {
                let admin = client.admin();
                let address = address.clone();
                self.tasks
                    .spawn(async move { (id, view(admin.node_view(&address, false, NODE_TIMEOUT).await)) });
            }
        }
        let end = Instant::now() + ROUND_TIME;
        let mut responses = BTreeMap::new();
        while let Ok(Some(Ok((id, response)))) = timeout_at(end, self.tasks.join_next()).await {
            self.running.remove(&id);
            if response.is_ok() {
                self.failed.remove(&id);
            } else {
                self.failed.insert(id);
            }
            responses.insert(id, response);
        }
        responses.retain(|id, _| known.contains_key(id));
        responses
    }
}

/// Returns the view of the first address that responds. Each has as much time as a node before it is silent.
async fn first_view(client: &Client, addresses: &[String]) -> Option<NodeView> {
    let admin = client.admin();
    let mut queries = FuturesUnordered::new();
    for address in addresses {
        queries.push(admin.node_view(address, false, 2 * NODE_TIMEOUT));
    }
    while let Some(response) = queries.next().await {
        if let Ok(view) = response {
            return Some(view);
        }
    }
    None
}

fn view(response: strandline_client::Result<NodeView>) -> Result<NodeView, NodeError> {
    response.map_err(|error| NodeError {
        timed_out: matches!(error.kind(), ErrorKind::TimedOut),
        error: error.message().to_owned(),
    })
}

/// Runs the doctor periodically, and soon after a change of the cluster.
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
            publish_change(live, |cluster| {
                cluster.apply_diagnosis(live.client.now_ms(), state.clone(), diagnosis)
            });
        }
        last = Some((Instant::now(), state));
    }
}

async fn poll_extents(live: &Live) {
    live.wait_until(|run| run.cluster.knows_topics()).await;
    let mut times = every(TICK);
    loop {
        times.tick().await;
        let Some((brokers, topics)) = read(live, ClusterView::layout) else { return };
        readings::read_extents(live, &brokers, &topics).await;
        live.mark_received(|received| received.ends = true);
    }
}

async fn poll_reports(live: &Live) {
    let mut times = every(TICK);
    loop {
        times.tick().await;
        tokio::join!(readings::read_writes(live), readings::read_bytes(live));
    }
}

async fn poll_groups(live: &Live) {
    let mut times = every(TICK);
    let mut schedule = PollSchedule::default();
    loop {
        times.tick().await;
        let Some(states) = readings::read_groups(live).await else { continue };
        let urgent = live.with_traffic(Traffic::take_urgent);
        readings::read_offsets(live, schedule.next(&states, &urgent, GROUPS_PER_SECOND)).await;
        live.mark_received(|received| received.groups = true);
    }
}
