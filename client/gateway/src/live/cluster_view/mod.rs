//! The state of the cluster as this gateway sees it. Pure: query results go in, documents and events come
//! out.
//!
//! Two kinds of information are kept apart: the cluster's metadata (the newest that any node returned), and whether a
//! node responds to this gateway. A node that was killed is silent immediately; it is fenced only when the controller
//! decides so.
//!
//! Invariant: metadata never becomes older ([`NodeView::metadata_index`]).

use super::documents::{Change, Cluster, Node, PartitionRow, Shortfall, Snapshot, Tick, TopicSummary};
use super::events::{Event, EventKind, of_topics};
use super::health;
use super::traffic::Traffic;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use strandline_client::{
    Broker, Diagnosis, NodeState, NodeView, PartitionDescription, TopicDescription, TopicPartition,
};

/// Number of events kept for new viewers.
const MAX_EVENTS: usize = 100;
/// Number of consecutive timeouts after which a node counts as silent. One that refuses the connection is
/// silent immediately.
const MAX_TIMEOUTS: u32 = 2;
/// Age at which a diagnosis stops saying whether a node can stop. The doctor runs more often, unless it fails.
const DIAGNOSIS_MAX_AGE_MS: u64 = 30_000;

/// The version of the topics, and each node with its state and whether it is silent.
pub(super) type HealthState = (u64, Vec<(u64, &'static str, bool)>);

/// Why a node did not respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeError {
    pub(super) error: String,
    /// Whether the query timed out: the node may just be slow.
    pub(super) timed_out: bool,
}

#[derive(Clone, Debug, Default)]
struct NodeContact {
    missed: u32,
    /// Since when the node has been silent, and the error.
    silent: Option<(i64, String)>,
}

/// The state of the cluster.
#[derive(Debug, Default)]
pub(crate) struct ClusterView {
    cluster_id: String,
    metadata_index: u64,
    topics_index: Option<u64>,
    brokers: BTreeMap<u64, Broker>,
    controller: Option<u64>,
    reachable: bool,
    /// Whether a node that is not silent has missed the last round of queries. It may be slow, or have just failed.
    awaits_node: bool,
    contacts: BTreeMap<u64, NodeContact>,
    topics: BTreeMap<Arc<str>, TopicDescription>,
    /// Intended number of replicas of partition 0, 1, … of a topic. Older nodes do not tell.
    intended: BTreeMap<String, Vec<u32>>,
    diagnosis: Option<Diagnosis>,
    /// The state in which the diagnosis began, and the time of its end. `None` once it is too old.
    diagnosed: Option<(HealthState, i64)>,
    /// Number of partitions led and of replicas held, by node.
    shares: BTreeMap<u64, (usize, usize)>,
    under_replicated: usize,
    leaderless: usize,
    version: u64,
    pub(crate) traffic: Traffic,
    tick: Option<Tick>,
    events: VecDeque<Event>,
}

/// Filter for partitions.
#[derive(Clone, Debug, Default)]
pub(crate) struct PartitionFilter {
    pub(crate) topic: Option<String>,
    pub(crate) node: Option<u64>,
    pub(crate) under_replicated: bool,
    pub(crate) leaderless: bool,
}

impl ClusterView {
    /// A view that knows no metadata yet, and continues these figures.
    pub(super) fn new(traffic: Traffic) -> ClusterView {
        ClusterView { traffic, ..ClusterView::default() }
    }

    /// The known nodes that have not been replaced. The metadata shows a return sooner than the diagnosis.
    fn counted_brokers(&self) -> impl Iterator<Item = &Broker> {
        self.brokers.values().filter(|broker| {
            let state = self.diagnosis.as_ref().and_then(|diagnosis| diagnosis.verdict.state(broker.id));
            !broker.fenced || state != Some(NodeState::Replaced)
        })
    }

    /// Addresses of the known nodes that have not been replaced.
    pub(super) fn addresses(&self) -> BTreeMap<u64, String> {
        let reachable = self.counted_brokers().filter(|broker| !broker.grpc.is_empty());
        reachable.map(|broker| (broker.id, broker.grpc.clone())).collect()
    }

    /// Nodes and topics, as needed to fetch high watermarks.
    pub(super) fn layout(&self) -> (Vec<Broker>, Vec<TopicDescription>) {
        (self.brokers.values().cloned().collect(), self.topics.values().cloned().collect())
    }

    /// Whether a node has listed the nodes and the topics.
    pub(super) fn knows_topics(&self) -> bool {
        !self.brokers.is_empty() && self.topics_index.is_some()
    }

    /// Whether the topics are older than the rest of the metadata.
    pub(super) fn topics_are_stale(&self) -> bool {
        self.reachable && self.topics_index != Some(self.metadata_index)
    }

    /// Applies the responses of one round: those of known nodes, and of others found at the bootstrap addresses. A
    /// node whose query is still running is left out. Returns a message if anything changed.
    pub(super) fn apply_node_views(
        &mut self,
        wall_ms: i64,
        nodes: BTreeMap<u64, Result<NodeView, NodeError>>,
        others: Vec<NodeView>,
    ) -> Option<Vec<u8>> {
        let before = self.summary();
        let mut events = Vec::new();
        for (id, response) in &nodes {
            let contact = self.contacts.entry(*id).or_default();
            match response {
                Ok(_) => {
                    if contact.silent.is_some() {
                        events.push(EventKind::Node { node: *id, state: "answering" });
                    }
                    *contact = NodeContact::default();
                }
                Err(error) => {
                    contact.missed += 1;
                    if contact.silent.is_none() && (!error.timed_out || contact.missed >= MAX_TIMEOUTS) {
                        contact.silent = Some((wall_ms, error.error.clone()));
                        events.push(EventKind::Node { node: *id, state: "silent" });
                    }
                }
            }
        }
        let has_responded = |id: &u64| nodes.get(id).is_some_and(Result::is_ok);
        self.awaits_node = self.addresses().keys().any(|id| !has_responded(id) && !self.is_silent(*id));
        self.diagnosed.take_if(|(_, ended_ms)| wall_ms.abs_diff(*ended_ms) > DIAGNOSIS_MAX_AGE_MS);
        let views = nodes.into_values().filter_map(Result::ok).chain(others);
        let newest = views.max_by_key(|view| view.metadata_index);
        self.reachable = newest.is_some() || (self.reachable && self.awaits_node);
        if let Some(view) = newest.filter(|view| view.metadata_index >= self.metadata_index) {
            self.metadata(&view, &mut events);
        }
        self.publish(wall_ms, before, events)
    }

    /// Applies the doctor's findings, which it began to collect in the state `began_in`. Returns a message if anything
    /// changed.
    pub(super) fn apply_diagnosis(
        &mut self,
        wall_ms: i64,
        began_in: HealthState,
        diagnosis: Diagnosis,
    ) -> Option<Vec<u8>> {
        let before = self.summary();
        self.diagnosed = Some((began_in, wall_ms));
        self.diagnosis = Some(diagnosis);
        self.count();
        self.publish(wall_ms, before, Vec::new())
    }

    /// Changes with the nodes, leaders and replicas, after which the doctor may find something else. Commits
    /// of consumers do not change it.
    pub(super) fn health_state(&self) -> HealthState {
        let nodes = self.brokers.iter().map(|(id, broker)| (*id, state(broker), self.is_silent(*id)));
        (self.version, nodes.collect())
    }

    fn is_silent(&self, id: u64) -> bool {
        self.contacts.get(&id).is_some_and(|contact| contact.silent.is_some())
    }

    /// Whether the diagnosis describes the cluster as it is, as far as this gateway can tell.
    fn is_diagnosis_current(&self) -> bool {
        let is_unchanged =
            self.diagnosed.as_ref().is_some_and(|(began_in, _)| *began_in == self.health_state());
        is_unchanged && self.reachable && !self.awaits_node
    }

    /// Applies a node's list of all topics, and how many replicas they should have. Returns a message if
    /// anything changed.
    pub(super) fn apply_topics(
        &mut self,
        wall_ms: i64,
        view: NodeView,
        intended: BTreeMap<String, Vec<u32>>,
    ) -> Option<Vec<u8>> {
        if view.metadata_index < self.metadata_index
            || self.topics_index.is_some_and(|i| view.metadata_index < i)
        {
            return None;
        }
        let before = self.summary();
        let mut events = Vec::new();
        self.metadata(&view, &mut events);
        self.traffic.update_topics(&view.topics);
        let topics: BTreeMap<_, _> =
            view.topics.into_iter().map(|topic| (topic.name.clone(), topic)).collect();
        if self.topics_index.is_some() {
            events.extend(of_topics(&self.topics, &topics));
        }
        self.topics_index = Some(view.metadata_index);
        let changed = self.topics != topics || self.intended != intended;
        self.topics = topics;
        self.intended = intended;
        if changed {
            self.count();
            self.version += 1;
        }
        self.publish(wall_ms, before, events)
    }

    fn metadata(&mut self, view: &NodeView, events: &mut Vec<EventKind>) {
        let first = self.brokers.is_empty();
        let now: BTreeMap<u64, Broker> = view.brokers.iter().map(|b| (b.id, b.clone())).collect();
        if !first {
            let ids: BTreeSet<u64> = self.brokers.keys().chain(now.keys()).copied().collect();
            for id in ids {
                let state = match (self.brokers.get(&id), now.get(&id)) {
                    (Some(_), None) => "removed",
                    (None, Some(_)) => "joined",
                    (Some(old), Some(new)) if state(old) != state(new) => state(new),
                    _ => continue,
                };
                events.push(EventKind::Node { node: id, state });
            }
            // During an election the controller is unknown. Only its outcome is an event.
            if view.controller.is_some() && view.controller != self.controller {
                events.push(EventKind::Controller { from: self.controller, to: view.controller });
            }
        }
        self.contacts.retain(|id, _| now.contains_key(id));
        self.brokers = now;
        self.controller = view.controller.or(self.controller);
        self.metadata_index = view.metadata_index;
        self.cluster_id.clone_from(&view.cluster_id);
    }

    fn count(&mut self) {
        self.shares.clear();
        (self.under_replicated, self.leaderless) = (0, 0);
        for (topic, partition) in self.topics.values().flat_map(|t| t.partitions.iter().map(move |p| (t, p)))
        {
            self.under_replicated += usize::from(self.lacks_replicas(topic, partition));
            match partition.leader {
                Some(leader) => self.shares.entry(leader).or_default().0 += 1,
                None => self.leaderless += 1,
            }
            for replica in &partition.replicas {
                self.shares.entry(*replica).or_default().1 += 1;
            }
        }
    }

    fn publish(&mut self, wall_ms: i64, before: Cluster, events: Vec<EventKind>) -> Option<Vec<u8>> {
        let cluster = self.summary();
        if events.is_empty() && cluster == before {
            return None;
        }
        let new: Vec<Event> = events.into_iter().map(|kind| Event { t: wall_ms, kind }).collect();
        self.events.extend(new.iter().cloned());
        self.events.drain(..self.events.len().saturating_sub(MAX_EVENTS));
        Some(json(&Change { cluster, events: &new }))
    }

    /// Keeps the latest figures for new viewers, and returns their message.
    pub(super) fn apply_tick(&mut self, tick: Tick) -> Vec<u8> {
        json(self.tick.insert(tick))
    }

    /// The complete state, for new viewers.
    pub(super) fn snapshot(&self) -> Vec<u8> {
        json(&Snapshot {
            cluster: self.summary(),
            events: &self.events,
            tick: self.tick.as_ref(),
            history: self.traffic.history(),
        })
    }

    fn summary(&self) -> Cluster {
        let is_current = self.is_diagnosis_current();
        let node = |broker: &Broker| {
            let silent = self.contacts.get(&broker.id).and_then(|contact| contact.silent.clone());
            let (leads, replicas) = self.shares.get(&broker.id).copied().unwrap_or_default();
            let (silent_since, error) = silent.unzip();
            let mut node = Node {
                id: broker.id,
                grpc: broker.grpc.clone(),
                http: broker.http.clone(),
                kafka: broker.kafka.clone(),
                rack: broker.rack.clone(),
                state: state(broker),
                node_state: None,
                answers: silent_since.is_none(),
                silent_since,
                error,
                leads,
                replicas,
                cordoned: false,
                standby: false,
                slow: None,
                fault: None,
                loss_would_stop: None,
                version: None,
                host: None,
                disk: None,
            };
            if let Some(diagnosis) = &self.diagnosis {
                health::complete(&mut node, diagnosis, is_current);
            }
            node
        };
        let (findings, more) = self.diagnosis.as_ref().map(health::findings).unzip();
        let shortfalls = self.diagnosis.iter().flat_map(|diagnosis| &diagnosis.verdict.shortfalls);
        Cluster {
            cluster_id: self.cluster_id.clone(),
            version: self.version,
            controller: self.controller,
            nodes: self.brokers.values().map(node).collect(),
            topics: self.topics.len(),
            partitions: self.topics.values().map(|topic| topic.partitions.len()).sum(),
            under_replicated: self.under_replicated,
            leaderless: self.leaderless,
            reachable: self.reachable,
            reasons: self.reasons(),
            shortfalls: shortfalls.map(Shortfall::from).collect(),
            findings,
            more_findings: more.unwrap_or(0),
            moves: self.diagnosis.as_ref().map(health::moves),
        }
    }

    /// The reasons of the last verdict. A diagnosis is slow while nodes hang, so "healthy" is withheld once a node is silent.
    fn reasons(&self) -> Option<Vec<String>> {
        let reasons = self.diagnosis.as_ref()?.verdict.reasons();
        let mut contacts = self.counted_brokers().filter_map(|broker| self.contacts.get(&broker.id));
        if reasons.is_empty() && contacts.any(|contact| contact.silent.is_some()) {
            return None;
        }
        Some(reasons)
    }

    /// Whether a partition is under-replicated. The metadata is newer than the verdict, which adds the replicas that are
    /// in sync but lack records.
    fn lacks_replicas(&self, topic: &TopicDescription, partition: &PartitionDescription) -> bool {
        let name = TopicPartition { topic: topic.name.clone(), partition: partition.partition };
        let incomplete =
            self.diagnosis.as_ref().and_then(|diagnosis| diagnosis.verdict.incomplete.get(&name));
        let whole =
            partition.isr.iter().filter(|id| incomplete.is_none_or(|replicas| !replicas.contains(id)));
        whole.count() < intended_replicas(&self.intended, topic, partition)
    }

    /// One page of the topics whose name contains `search`, ordered by name, and their total number.
    pub(crate) fn topics(&self, search: &str, page: usize, size: usize) -> (Vec<TopicSummary>, usize) {
        let depths = self.traffic.depths();
        let extents = self.traffic.extents();
        let found = || self.topics.values().filter(|topic| topic.name.contains(search));
        let summary = |topic: &TopicDescription| {
            let partition = |p: i32| TopicPartition { topic: topic.name.clone(), partition: p };
            let numbers = || (0..).take(topic.partitions.len()).map(partition);
            let depth = numbers().filter_map(|tp| Some(depths.get(&tp)?.0));
            let rates = self.traffic.rates(&topic.name);
            TopicSummary {
                name: topic.name.to_string(),
                partitions: topic.partitions.len(),
                replication_factor: topic
                    .partitions
                    .first()
                    .map_or(0, |p| intended_replicas(&self.intended, topic, p)),
                under_replicated: topic.partitions.iter().filter(|p| self.lacks_replicas(topic, p)).count(),
                leaderless: topic.partitions.iter().filter(|p| p.leader.is_none()).count(),
                end: numbers().filter_map(|tp| Some(extents.get(&tp)?.end)).sum(),
                records: numbers().map(|tp| extents.get(&tp).map(|extent| extent.records())).sum(),
                bytes: numbers().map(|tp| extents.get(&tp).and_then(|extent| extent.size_bytes)).sum(),
                disk_bytes: self.traffic.disk_bytes(&topic.name),
                rate: rates.rate,
                bytes_in: rates.bytes_in,
                bytes_out: rates.bytes_out,
                depth: depth.reduce(|all, one| all + one),
            }
        };
        let shown = found().skip(page.saturating_mul(size)).take(size).map(summary).collect();
        (shown, found().count())
    }

    /// One page of the partitions that match the filter, ordered by topic and number, and their total number.
    pub(crate) fn partitions(
        &self,
        filter: &PartitionFilter,
        page: usize,
        size: usize,
    ) -> (Vec<PartitionRow>, usize) {
        let depths = self.traffic.depths();
        let extents = self.traffic.extents();
        let topics =
            self.topics.values().filter(|t| filter.topic.as_deref().is_none_or(|name| name == &*t.name));
        let all = topics.flat_map(|t| t.partitions.iter().map(move |p| (t, p)));
        let found: Vec<_> = all
            .filter(|(topic, p)| {
                filter.node.is_none_or(|id| p.replicas.contains(&id))
                    && (!filter.under_replicated || self.lacks_replicas(topic, p))
                    && (!filter.leaderless || p.leader.is_none())
            })
            .collect();
        let total = found.len();
        let row = |(topic, p): (&TopicDescription, &PartitionDescription)| {
            let tp = TopicPartition { topic: topic.name.clone(), partition: p.partition };
            let depth = depths.get(&tp);
            PartitionRow {
                topic: tp.topic.to_string(),
                partition: p.partition,
                leader: p.leader,
                leader_epoch: p.leader_epoch,
                replicas: p.replicas.clone(),
                isr: p.isr.clone(),
                high_watermark: extents.get(&tp).map(|extent| extent.end),
                depth: depth.map(|(depth, _)| *depth),
                slowest: depth.map(|(_, name)| (*name).to_owned()),
            }
        };
        let rows = found.into_iter().skip(page.saturating_mul(size)).take(size).map(row);
        (rows.collect(), total)
    }
}

/// Intended number of replicas of a partition.
fn intended_replicas(
    intended: &BTreeMap<String, Vec<u32>>,
    topic: &TopicDescription,
    partition: &PartitionDescription,
) -> usize {
    let number = usize::try_from(partition.partition).ok();
    let known = number.and_then(|number| intended.get(&*topic.name)?.get(number));
    known.map_or(partition.replicas.len(), |replicas| *replicas as usize)
}

fn state(broker: &Broker) -> &'static str {
    match (broker.fenced, broker.draining) {
        (true, _) => "fenced",
        (false, true) => "draining",
        (false, false) => "serving",
    }
}

fn json(document: &impl serde::Serialize) -> Vec<u8> {
    // These documents have only text keys, so serialization cannot fail.
    serde_json::to_vec(document).unwrap_or_default()
}

#[cfg(test)]
mod tests;
