//! The live view of the cluster behind the dashboard, as one event stream for all viewers.
//!
//! ```text
//!  nodes ──node view, 5/s──────────┐                              ┌─► viewer (its position in the ring)
//!  leaders ──high watermarks, 1/s──┼─► collector ─► ClusterView ─► Ring ─► viewer
//!  coordinators ──offsets──────────┤   (one task)    (pure)   (bounded) └─► viewer
//!  doctor ──findings, disks, moves─┤
//!  meters of this gateway ─────────┘
//! ```
//!
//! One collector serves all viewers of a gateway. It starts with the first viewer and ends [`LINGER`] after
//! the last one left. Only its [`Traffic`] remains, which the [`sampler`] continues with far fewer queries until the
//! next viewer comes.
//!
//! Invariants: a viewer has a position instead of a queue; if it falls behind the start of the ring, it gets
//! a new snapshot. The messages of a run are numbered without gaps. A snapshot with all messages after it
//! gives the current view.
//!
//! The collector uses the view of the node with the largest metadata index. A tick carries only sums and the ten worst
//! partitions and groups; lists come in pages. A watch of the metadata would save the polling, but change the protocol
//! for few viewers. The sampler's interval grows with the cluster, because every gateway runs one.

mod cluster_view;
mod collector;
mod committed;
mod documents;
mod events;
mod health;
mod meters;
mod rate;
mod readings;
mod ring;
mod sampler;
mod series;
mod traffic;
mod writes;

pub(crate) use cluster_view::{ClusterView, PartitionFilter};
pub(crate) use documents::{
    GroupPoint, GroupSummary, Messages, PartitionRow, Shortfall, TopicPoint, TopicSummary,
};
pub(crate) use meters::Meters;

use crate::extension::GatewayExtension;
use crate::http::access::RequestListener;
use bytes::Bytes;
use committed::Commits;
use parking_lot::Mutex;
use ring::{Position, Ring};
use std::sync::Arc;
use std::time::Duration;
use strandline_client::Client;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use traffic::Traffic;

/// Maximum number of open streams per gateway.
pub(crate) const MAX_VIEWERS: usize = 64;
/// Time for which the collector continues after the last viewer left, so that a returning one can resume.
const LINGER: Duration = Duration::from_secs(30);
/// Timeout of a query that waits for the collector's first data.
const FIRST_DATA_TIMEOUT: Duration = Duration::from_secs(3);

/// The live view of one gateway.
#[derive(Debug)]
pub(crate) struct Live {
    client: Client,
    meters: Arc<Meters>,
    extensions: Vec<Arc<dyn GatewayExtension>>,
    state: Mutex<LiveState>,
    /// Changes with every message, and whenever the collector has received data.
    changes: watch::Sender<u64>,
    viewers: Arc<Semaphore>,
    stop: CancellationToken,
}

#[derive(Debug, Default)]
struct LiveState {
    run: Option<Run>,
    /// Time at which data was last requested.
    last_request: Option<Instant>,
    /// The figures between two runs. During a run, its view has them.
    unwatched: Traffic,
}

impl LiveState {
    /// Discards the run's data, except for the traffic.
    fn end_run(&mut self) {
        if let Some(run) = self.run.take() {
            self.unwatched = run.cluster.traffic;
        }
    }
}

/// Data of the running collector.
#[derive(Debug)]
struct Run {
    ring: Ring,
    cluster: ClusterView,
    /// Whether the nodes were queried at least once, successfully or not.
    nodes_polled: bool,
    received: ReceivedData,
}

/// Kinds of data that were queried at least once, successfully or not.
#[derive(Clone, Copy, Debug, Default)]
struct ReceivedData {
    ends: bool,
    groups: bool,
    /// Both of the above, and the lag was computed from them.
    all: bool,
}

/// Guard of a collector task. Dropping it ends the run, however the task ends.
#[derive(Debug)]
struct RunGuard {
    live: Arc<Live>,
    run: u64,
}

impl Drop for RunGuard {
    fn drop(&mut self) {
        let mut state = self.live.state.lock();
        if state.run.as_ref().is_some_and(|run| run.ring.run() == self.run) {
            state.end_run();
        }
    }
}

/// An open event stream. Keeps the collector running.
#[derive(Debug)]
pub(crate) struct Viewer {
    live: Arc<Live>,
    position: Position,
    request_listener: RequestListener,
    _slot: OwnedSemaphorePermit,
}

impl Live {
    pub(crate) fn new(
        client: Client,
        meters: Arc<Meters>,
        extensions: Vec<Arc<dyn GatewayExtension>>,
    ) -> Arc<Live> {
        Arc::new(Live {
            client,
            meters,
            extensions,
            state: Mutex::default(),
            changes: watch::Sender::default(),
            viewers: Arc::new(Semaphore::new(MAX_VIEWERS)),
            stop: CancellationToken::new(),
        })
    }

    /// Number of open streams.
    pub(crate) fn viewers(&self) -> usize {
        MAX_VIEWERS - self.viewers.available_permits()
    }

    /// Makes the collector fetch the offsets of these groups next, unless it already has them.
    pub(crate) fn prioritize(&self, shown: &[GroupSummary]) {
        self.with_traffic(|traffic| traffic.mark_urgent(shown));
    }

    /// Starts to sample the traffic while there are no viewers.
    pub(crate) fn keep_history(self: &Arc<Self>) {
        tokio::spawn(sampler::run(self.clone()));
    }

    fn is_collecting(&self) -> bool {
        self.state.lock().run.is_some()
    }

    fn with_traffic<T>(&self, change: impl FnOnce(&mut Traffic) -> T) -> T {
        let mut state = self.state.lock();
        if let Some(run) = &mut state.run {
            return change(&mut run.cluster.traffic);
        }
        change(&mut state.unwatched)
    }

    /// Ends the streams, the collector and the sampler.
    pub(crate) fn stop(&self) {
        self.stop.cancel();
    }

    /// Records that data was requested, and starts the collector if necessary.
    fn ensure_running(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.last_request = Some(Instant::now());
        if state.run.is_none() && !self.stop.is_cancelled() {
            let ring = Ring::new(self.client.fork_seed());
            let guard = RunGuard { live: self.clone(), run: ring.run() };
            let cluster = ClusterView::new(std::mem::take(&mut state.unwatched));
            state.run = Some(Run { ring, cluster, nodes_polled: false, received: ReceivedData::default() });
            tokio::spawn(collector::collect(guard));
        }
    }

    /// Whether the collector must stop because there are no viewers. Ends its run, so the next viewer
    /// starts a new run.
    fn stop_if_idle(&self) -> bool {
        let mut state = self.state.lock();
        let idle = self.viewers.available_permits() == MAX_VIEWERS
            && state.last_request.is_none_or(|last_request| last_request.elapsed() >= LINGER);
        if idle || self.stop.is_cancelled() {
            state.end_run();
            return true;
        }
        false
    }

    /// Changes the view, if the collector is still running, and sends the messages that `change` returns
    /// to all viewers.
    fn update(&self, change: impl FnOnce(&mut ClusterView) -> Vec<(&'static str, Vec<u8>)>) {
        let mut state = self.state.lock();
        let Some(run) = &mut state.run else { return };
        let messages = change(&mut run.cluster);
        if messages.is_empty() {
            return;
        }
        for (kind, json) in messages {
            run.ring.push(kind, &json);
        }
        drop(state);
        self.changes.send_modify(|changes| *changes += 1);
    }

    fn mark_nodes_polled(&self) {
        if let Some(run) = &mut self.state.lock().run {
            run.nodes_polled = true;
        }
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Records that data has arrived. The last kind completes the view, so that queries need not wait for a tick.
    fn mark_received(&self, what: impl FnOnce(&mut ReceivedData)) {
        let reader = self.extensions.iter().find_map(|extension| extension.reader());
        if let Some(run) = &mut self.state.lock().run {
            what(&mut run.received);
            if run.received.ends && run.received.groups && !run.received.all {
                if let Some((name, next)) = &reader {
                    let offsets = run.cluster.traffic.by_topic_name(next);
                    let commits = Commits { offsets, wall_ms: self.client.now_ms(), has_epoch: false };
                    run.cluster.traffic.update_offsets(Instant::now(), name, commits);
                }
                run.cluster.traffic.measure_readers(Instant::now());
                run.received.all = true;
            }
        }
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Waits until the collector's data meets a condition.
    async fn wait_until(&self, condition: fn(&Run) -> bool) {
        let mut changes = self.changes.subscribe();
        while !self.state.lock().run.as_ref().is_some_and(condition) {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Responds to a query from the view once it is complete, or after [`FIRST_DATA_TIMEOUT`] from incomplete data.
    /// `None` if not even the nodes were queried by then.
    pub(crate) async fn query<T>(self: &Arc<Self>, read: impl Fn(&ClusterView) -> T) -> Option<T> {
        self.ensure_running();
        let complete = self.wait_until(|run| run.received.all);
        let _ = tokio::time::timeout(FIRST_DATA_TIMEOUT, complete).await;
        self.state.lock().run.as_ref().filter(|run| run.nodes_polled).map(|run| read(&run.cluster))
    }

    /// Opens a stream that resumes after message `last_id` if that belongs to the current run. `None` if
    /// there are too many streams.
    pub(crate) fn view(self: &Arc<Self>, last_id: Option<&str>) -> Option<Viewer> {
        let slot = self.viewers.clone().try_acquire_owned().ok()?;
        self.ensure_running();
        let position = last_id.map_or(Position::Start, Position::parse);
        Some(Viewer {
            live: self.clone(),
            position,
            request_listener: RequestListener::current(),
            _slot: slot,
        })
    }
}

impl Viewer {
    /// Waits for the next messages and returns them in wire format: all new ones, or a snapshot. `None` when
    /// the gateway stops.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        let live = self.live.clone();
        let mut changes = live.changes.subscribe();
        loop {
            if live.stop.is_cancelled() {
                return None;
            }
            if let Some(messages) = self.take() {
                return Some(self.request_listener.in_events(messages));
            }
            live.ensure_running();
            tokio::select! {
                biased;
                () = live.stop.cancelled() => return None,
                // The sender exists as long as the gateway.
                _ = changes.changed() => {}
            }
        }
    }

    fn take(&mut self) -> Option<Bytes> {
        let state = self.live.state.lock();
        let run = state.run.as_ref().filter(|run| run.nodes_polled)?;
        if let Some(messages) = run.ring.after(&self.position) {
            if messages.is_empty() {
                return None;
            }
            self.position = run.ring.end();
            return Some(messages);
        }
        self.position = run.ring.end();
        Some(ring::message(&self.position, "snapshot", &run.cluster.snapshot()))
    }
}

impl Drop for Viewer {
    fn drop(&mut self) {
        self.live.state.lock().last_request = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests;
