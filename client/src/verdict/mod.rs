//! The verdict on the health of a cluster: [`Admin::verdict`].
//!
//! ```text
//!  metadata, reports, addresses ──survey──► Survey ──Verdict::of──► status, can-stop, doctor, HTTP API, dashboard
//!                                             └──► the doctor's critical findings ──┘
//! ```
//!
//! [`mod@survey`] asks the cluster and decides nothing. The rest is pure, and applies the rules of
//! [`strandline_wire::health`], from which the nodes compute their metrics too.
//!
//! Invariant: a healthy verdict has no critical finding. A verdict is made from the findings of the doctor's own
//! examination, so a new critical kind needs no rule here.

mod evidence;
mod shortfall;
mod survey;

pub(crate) use evidence::{Evidence, MIN_INSYNC_REPLICAS, configured_minimum, node_facts};
pub use shortfall::Shortfall;
pub(crate) use shortfall::set_rack;
pub use strandline_wire::health::NodeFault;
pub(crate) use survey::{Survey, survey};

use crate::admin::Admin;
use crate::admin::cluster::ClusterStatus;
use crate::admin::nodes::{NodeState, NodeStatus};
use crate::admin::stop::StopCheck;
use crate::doctor::{self, Finding, Urgency, count, nodes};
use crate::error::Result;
use crate::types::TopicPartition;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;
use strandline_wire::health::{Interruption, Partition};

/// Time limit for each question after the status.
const PART_TIMEOUT: Duration = Duration::from_secs(3);

/// The clients that are not served now, and what the loss of each node and each rack would stop. Returned by
/// [`Admin::verdict`].
///
/// The lists have only partitions that the user may describe.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verdict {
    /// The state according to the metadata alone.
    pub status: ClusterStatus,
    /// The registered nodes with their reports; empty if they could not be asked.
    pub nodes: Vec<NodeStatus>,
    /// The nodes that do not serve all their clients, ordered by id. A node that has been replaced has none.
    pub unserved: Vec<Unserved>,
    /// Partitions without a leader.
    pub leaderless: Vec<TopicPartition>,
    /// Partitions whose leader works, but cannot acknowledge writes with `acks=all`.
    pub refuse_writes: Vec<TopicPartition>,
    /// Partitions with fewer whole replicas than they should have. A replica is whole if it is in sync, has all records,
    /// and its node works.
    pub under_replicated: Vec<TopicPartition>,
    /// Partitions with offsets of which the cluster has no good copy. Readers wait there.
    pub lost_records: Vec<TopicPartition>,
    /// The replicas that are copying damaged offsets again, whether they are in sync or not.
    pub incomplete: BTreeMap<TopicPartition, Vec<u64>>,
    /// The critical findings of the [doctor](Admin::diagnose). Each one makes the cluster unhealthy.
    pub critical: Vec<Finding>,
    /// The reasons for which the cluster falls short on purpose. They do not make it unhealthy. Empty if the node that
    /// responded runs a release without them.
    pub shortfalls: Vec<Shortfall>,
    /// The effects of losing each node now; empty if the nodes could not be asked, or some partitions not described.
    pub node_losses: BTreeMap<u64, StopCheck>,
    /// The same for each rack, together with the nodes that have no rack.
    pub rack_losses: BTreeMap<String, StopCheck>,
    /// Parts that could not be examined, with the reason.
    pub skipped: Vec<String>,
    hidden_partitions: usize,
    /// Whether a question failed for another reason than the user's permissions or the nodes' release.
    is_uncertain: bool,
}

/// The clients that one node does not serve, for one reason.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unserved {
    /// Node id.
    pub node: u64,
    /// The reason.
    pub cause: NodeFault,
    /// The partitions that the node leads and does not serve. A node that is out of service leads none.
    pub partitions: Vec<TopicPartition>,
    /// Whether the node coordinates a share of the groups, and does not serve them either.
    pub groups: bool,
}

impl fmt::Display for Unserved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} {}", self.node, self.cause)?;
        let partitions = count(self.partitions.len(), "partition");
        match (self.partitions.is_empty(), self.groups) {
            (true, false) => Ok(()),
            (true, true) => write!(f, " (its groups are affected)"),
            (false, false) => write!(f, " ({partitions} affected)"),
            (false, true) => write!(f, " ({partitions} and its groups are affected)"),
        }
    }
}

impl Admin {
    /// Judges the cluster from its metadata, each node's own report, and a connection to each advertised address. Nodes
    /// of an earlier release report less, and are presumed well in those respects. [`Verdict::skipped`] lists the parts
    /// that could not be examined.
    ///
    /// # Errors
    /// The last error if no node responds; `ACCESS_DENIED` if the user may not describe the cluster.
    pub fn verdict(&self) -> BoxFuture<'_, Result<Verdict>> {
        Box::pin(async move {
            let status = self.cluster_status().await?;
            let survey = survey(self, status, Some(PART_TIMEOUT)).await;
            Ok(Verdict::of(survey, self.client.now_ms()))
        })
    }
}

impl Verdict {
    /// Whether every node works, every client is served, every partition has all its replicas whole, and the doctor has
    /// no critical finding.
    pub fn is_healthy(&self) -> bool {
        self.reasons().is_empty()
    }

    /// Whether a question failed for another reason than the user's permissions or the nodes' release, so that a fault
    /// may be missing. [`Verdict::skipped`] names it.
    pub fn is_uncertain(&self) -> bool {
        self.is_uncertain
    }

    /// Says in words why the cluster is not healthy; empty if it is.
    ///
    /// A node without a Kafka listener is a reason only if it leads or coordinates, and some node has had a Kafka request
    /// since its start. Otherwise no client is affected, and a rolling restart that adds the listener can wait for health
    /// after each node.
    pub fn reasons(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        if !self.status.confirmed {
            reasons.push("no metadata leader with a majority of the voters".to_owned());
        }
        // A new cluster has a majority before its last nodes have registered, and the rules know only registered ones.
        for id in &self.status.voters {
            if !self.status.brokers.iter().any(|broker| broker.id == *id) {
                reasons.push(format!("node {id} is not registered"));
            }
        }
        let has_kafka_clients =
            self.nodes.iter().flat_map(|node| &node.report).any(|report| report.has_served_kafka);
        for unserved in &self.unserved {
            let has_work = unserved.groups || !unserved.partitions.is_empty();
            if unserved.cause != NodeFault::NoKafkaListener || (has_work && has_kafka_clients) {
                reasons.push(unserved.to_string());
            }
        }
        let counts = [
            (self.leaderless_count(), "without a leader"),
            (self.refuse_writes.len(), "refusing writes"),
            (self.lost_records.len(), "with lost records"),
            (self.under_replicated_count(), "under-replicated"),
        ];
        for (number, state) in counts {
            if number > 0 {
                reasons.push(format!("{} {state}", count(number, "partition")));
            }
        }
        let has_summary = !reasons.is_empty();
        reasons.extend(in_brief(
            self.critical.iter().filter(|finding| !(has_summary && finding.is_of_replication())),
        ));
        if self.is_uncertain {
            reasons.push(format!("not examined: {}", self.skipped.join("; ")));
        }
        reasons
    }

    /// Returns the number of partitions without a leader, including those that the user may not describe.
    pub fn leaderless_count(&self) -> usize {
        self.with_hidden(self.leaderless.len(), self.status.leaderless)
    }

    /// Returns the number of under-replicated partitions, including those that the user may not describe.
    pub fn under_replicated_count(&self) -> usize {
        self.with_hidden(self.under_replicated.len(), self.status.under_replicated)
    }

    /// Returns the first reason why a node does not serve all its clients.
    pub fn fault(&self, node: u64) -> Option<NodeFault> {
        self.unserved.iter().find(|unserved| unserved.node == node).map(|unserved| unserved.cause)
    }

    /// Returns the state of a node; see [`NodeStatus::state`].
    pub fn state(&self, node: u64) -> Option<NodeState> {
        survey::state(&self.status, &self.nodes, node)
    }

    fn with_hidden(&self, listed: usize, in_metadata: u32) -> usize {
        listed + (in_metadata as usize).saturating_sub(listed).min(self.hidden_partitions)
    }

    /// Judges a survey. `wall_ms` is the wall clock of this program.
    pub(crate) fn of(survey: Survey, wall_ms: i64) -> Verdict {
        doctor::judge(survey, wall_ms)
    }

    /// Judges a survey in which the doctor has made these findings.
    pub(crate) fn new(survey: &Survey, findings: &[Finding]) -> Verdict {
        let critical = findings.iter().filter(|finding| finding.kind.urgency == Urgency::Critical);
        let evidence = Evidence::new(survey);
        let reports = survey.nodes.iter().flat_map(|node| &node.report);
        let lost = reports.flat_map(|report| &report.damaged_ranges).filter(|range| range.is_lost);
        let lost: BTreeSet<TopicPartition> = lost.map(|range| range.partition.clone()).collect();
        let mut verdict = Verdict {
            status: survey.status.clone(),
            nodes: survey.nodes.clone(),
            unserved: Vec::new(),
            leaderless: Vec::new(),
            refuse_writes: Vec::new(),
            under_replicated: Vec::new(),
            lost_records: lost.into_iter().collect(),
            incomplete: evidence.incomplete.clone(),
            critical: critical.cloned().collect(),
            shortfalls: survey.shortfalls.clone(),
            node_losses: BTreeMap::new(),
            rack_losses: BTreeMap::new(),
            skipped: survey.skipped(),
            hidden_partitions: survey.hidden_partitions(),
            is_uncertain: survey.is_uncertain(),
        };
        verdict.judge_nodes(survey, &evidence);
        for topic in &survey.topics {
            for description in &topic.partitions {
                let name = TopicPartition::new(topic.name.clone(), description.partition);
                let partition = evidence.partition(topic, description);
                verdict.judge_partition(&evidence, &name, &partition);
                verdict.judge_losses(&evidence, &name, &partition);
            }
        }
        verdict.unserved.sort_by_key(|unserved| (unserved.node, unserved.cause));
        verdict
    }

    fn judge_nodes(&mut self, survey: &Survey, evidence: &Evidence<'_>) {
        let cluster = &evidence.cluster;
        for broker in survey.counted_brokers() {
            if let Some(cause) = cluster.fault(broker.id) {
                let node = self.nodes.iter().find(|node| node.id == broker.id);
                let is_relieved = node.is_some_and(|node| node.slow.is_some() || node.lacks_listener);
                let groups = !broker.fenced && !is_relieved;
                self.unserved.push(Unserved { node: broker.id, cause, partitions: Vec::new(), groups });
            }
        }
        if self.nodes.is_empty() || self.hidden_partitions > 0 {
            return;
        }
        for broker in &self.status.brokers {
            let check = self.check_nodes(evidence, &[broker.id]);
            self.node_losses.insert(broker.id, check);
        }
        for (rack, members) in &evidence.possible_members {
            let check = self.check_nodes(evidence, members);
            self.rack_losses.insert((*rack).to_owned(), check);
        }
    }

    /// Returns the effects of a stop that do not depend on partitions.
    fn check_nodes(&self, evidence: &Evidence<'_>, stopped: &[u64]) -> StopCheck {
        let mut check =
            StopCheck { loses_majority: evidence.cluster.loses_majority(stopped), ..StopCheck::default() };
        // The rules for voters and replicas allow for the other findings.
        let faults = self.critical.iter().filter(|finding| !finding.is_of_replication());
        let faulty: BTreeSet<u64> = faults.clone().flat_map(|finding| &finding.nodes).copied().collect();
        let stops_sound_node = stopped.iter().any(|id| evidence.cluster.works(*id) && !faulty.contains(id));
        if stops_sound_node {
            let remaining = faults.filter(|finding| {
                finding.nodes.is_empty() || finding.nodes.iter().any(|id| !stopped.contains(id))
            });
            check.other_faults = in_brief(remaining);
        }
        check
    }

    fn judge_partition(&mut self, evidence: &Evidence<'_>, name: &TopicPartition, partition: &Partition<'_>) {
        let health = evidence.cluster.partition(partition);
        if partition.leader.is_none() {
            self.leaderless.push(name.clone());
        }
        if health.refuses_writes {
            self.refuse_writes.push(name.clone());
        }
        if health.is_under_replicated {
            self.under_replicated.push(name.clone());
        }
        let Some((node, cause)) = partition.leader.zip(health.unserved) else { return };
        match self.unserved.iter_mut().find(|unserved| unserved.node == node && unserved.cause == cause) {
            Some(unserved) => unserved.partitions.push(name.clone()),
            None => {
                self.unserved.push(Unserved { node, cause, partitions: vec![name.clone()], groups: false })
            }
        }
    }

    fn judge_losses(&mut self, evidence: &Evidence<'_>, name: &TopicPartition, partition: &Partition<'_>) {
        let cluster = &evidence.cluster;
        for id in partition.replicas {
            if let Some(check) = self.node_losses.get_mut(id) {
                note(check, name, cluster.interruption(partition, &[*id]));
            }
        }
        for (rack, members) in &evidence.possible_members {
            if partition.replicas.iter().any(|id| members.contains(id))
                && let Some(check) = self.rack_losses.get_mut(*rack)
            {
                note(check, name, cluster.interruption(partition, members));
            }
        }
    }
}

/// Names each kind of these findings once, such as `disk full on nodes 1 and 2`.
fn in_brief<'a>(findings: impl Iterator<Item = &'a Finding>) -> Vec<String> {
    let mut by_title: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    for finding in findings {
        by_title.entry(finding.kind.title).or_default().extend(&finding.nodes);
    }
    let mut lines = Vec::new();
    for (title, ids) in by_title {
        let title = title.to_lowercase();
        let ids = Vec::from_iter(ids);
        lines.push(if ids.is_empty() { title } else { format!("{title} on {}", nodes(&ids)) });
    }
    lines
}

fn note(check: &mut StopCheck, name: &TopicPartition, interruption: Option<Interruption>) {
    let list = match interruption {
        None => return,
        Some(Interruption::OnlyReplica) => &mut check.only_replica,
        Some(Interruption::LosesLeader) => &mut check.lose_leader,
        Some(Interruption::RefusesWrites) => &mut check.refuse_writes,
        Some(Interruption::TooFewWhole) => &mut check.too_few_whole,
    };
    list.push(name.clone());
}

#[cfg(test)]
pub(crate) mod tests;
