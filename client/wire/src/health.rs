//! The rules of health: who is served now, and what the loss of some nodes would stop. Pure.
//!
//! The SDK applies them to the metadata and the reports of all nodes, for the status, `can-stop`, the doctor and the
//! dashboard. A node applies them to the metadata and its own report, for its metrics.
//!
//! A node about which only the metadata is known counts as well. It does not count as a survivor of a loss, because the
//! cluster takes seconds to give up a node that hangs.
//!
//! A node that has been replaced counts for nothing, and is no part of a [`Cluster`]. A node without a rack may be in any
//! rack.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Maximum entries in each list of partitions in a node's report.
pub const REPORT_LIST_MAX: usize = 1000;
/// The reason that is given in place of the report of a node whose release has none.
pub const RELEASE_WITHOUT_REPORT: &str = "it runs a release that does not report about itself";

/// The reason why a node does not serve its clients, or some of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum NodeFault {
    /// It is out of service, and does not respond.
    Down,
    /// It responds, but is not in service yet.
    Starting,
    /// It is in service, but does not respond.
    Silent,
    /// It reaches no majority of the voters, or misses their decisions.
    CutOff,
    /// An operation of its disk has not returned.
    DiskStalled,
    /// It cannot open the log of a partition.
    LogUnusable,
    /// Its replica of a partition has damaged offsets that it has not copied again yet. Readers wait there.
    RecordsMissing,
    /// Other nodes serve Kafka clients, and it does not.
    NoKafkaListener,
}

impl NodeFault {
    /// Returns the stable name for scripts, such as `cut-off`.
    pub fn name(self) -> &'static str {
        match self {
            NodeFault::Down => "down",
            NodeFault::Starting => "starting",
            NodeFault::Silent => "silent",
            NodeFault::CutOff => "cut-off",
            NodeFault::DiskStalled => "disk-stalled",
            NodeFault::LogUnusable => "log-unusable",
            NodeFault::RecordsMissing => "records-missing",
            NodeFault::NoKafkaListener => "no-kafka-listener",
        }
    }
}

/// Formats the words that follow "node 3".
impl fmt::Display for NodeFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            NodeFault::Down => "is down",
            NodeFault::Starting => "is not in service yet",
            NodeFault::Silent => "does not respond",
            NodeFault::CutOff => "is cut off",
            NodeFault::DiskStalled => "has a stalled disk",
            NodeFault::LogUnusable => "cannot open logs",
            NodeFault::RecordsMissing => "lacks records",
            NodeFault::NoKafkaListener => "has no Kafka listener",
        })
    }
}

/// A node's own word about its state.
#[derive(Clone, Copy, Debug, Default)]
pub struct Report {
    /// Whether it believes that it is cut off.
    pub is_cut_off: bool,
    /// Whether its disk is stalled.
    pub is_stalled: bool,
    /// Whether its disk takes no records.
    pub is_full: bool,
    /// Whether it has more damaged replicas than it could list, so that none of its replicas is known to be whole.
    pub has_unlisted_damage: bool,
}

/// The outcome of asking a node for its report.
#[derive(Clone, Copy, Debug)]
pub enum Response {
    /// It has reported.
    Report(Report),
    /// It has not responded.
    Missing,
    /// It was not asked, or has a known reason not to report.
    Unknown,
}

/// A registered node.
#[derive(Clone, Copy, Debug)]
pub struct Node<'a> {
    /// Its rack, if it has one.
    pub rack: Option<&'a str>,
    /// Whether the metadata has it out of service.
    pub is_fenced: bool,
    /// Whether it has a Kafka listener.
    pub has_kafka: bool,
    /// Its report.
    pub response: Response,
}

impl Node<'_> {
    /// Returns the reason why the node serves no client.
    pub fn fault(&self) -> Option<NodeFault> {
        match self.response {
            Response::Report(report) if report.is_stalled => Some(NodeFault::DiskStalled),
            Response::Report(report) if report.is_cut_off => Some(NodeFault::CutOff),
            Response::Report(_) if self.is_fenced => Some(NodeFault::Starting),
            _ if self.is_fenced => Some(NodeFault::Down),
            Response::Missing => Some(NodeFault::Silent),
            _ => None,
        }
    }
}

/// A partition, according to the metadata and the reports.
#[derive(Clone, Copy, Debug)]
pub struct Partition<'a> {
    /// Its leader.
    pub leader: Option<u64>,
    /// The nodes that have a replica.
    pub replicas: &'a [u64],
    /// In-sync replicas.
    pub isr: &'a [u64],
    /// Eligible leader replicas.
    pub elr: &'a [u64],
    /// Number of replicas that it should have.
    pub intended: usize,
    /// Number of in-sync replicas that writes with `acks=all` need.
    pub minimum: usize,
    /// Replicas with damaged offsets that another copy may still supply.
    pub incomplete: &'a [u64],
    /// Replicas whose log cannot be opened.
    pub unopened: &'a [u64],
}

/// The state of a partition now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionHealth {
    /// The reason why its leader does not serve all clients.
    pub unserved: Option<NodeFault>,
    /// Number of in-sync replicas that work and have all records.
    pub whole: usize,
    /// Number of in-sync replicas that take records.
    pub writable: usize,
    /// Whether its leader works, but cannot acknowledge writes with `acks=all`.
    pub refuses_writes: bool,
    /// Whether it lacks a replica, and refuses writes if it loses another.
    pub is_at_minimum: bool,
    /// Whether fewer replicas are whole than it should have.
    pub is_under_replicated: bool,
}

/// The effect of a loss of nodes on a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interruption {
    /// It has no other replica.
    OnlyReplica,
    /// No other replica could lead.
    LosesLeader,
    /// Too few replicas would take records.
    RefusesWrites,
    /// Enough replicas would be in sync, but too few of them have all records.
    TooFewWhole,
}

/// The nodes of a cluster.
#[derive(Debug)]
pub struct Cluster<'a> {
    nodes: BTreeMap<u64, Node<'a>>,
    voters: &'a [u64],
    racks: BTreeMap<&'a str, Vec<u64>>,
    offers_kafka: bool,
}

impl<'a> Cluster<'a> {
    /// Creates a cluster from its voters and the nodes that have not been replaced.
    pub fn new(nodes: BTreeMap<u64, Node<'a>>, voters: &'a [u64]) -> Self {
        let mut racks: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for (id, node) in &nodes {
            if let Some(rack) = node.rack {
                racks.entry(rack).or_default().push(*id);
            }
        }
        let offers_kafka = nodes.values().any(|node| node.has_kafka);
        Cluster { nodes, voters, racks, offers_kafka }
    }

    /// Returns the nodes of each rack.
    pub fn racks(&self) -> &BTreeMap<&'a str, Vec<u64>> {
        &self.racks
    }

    /// Returns the nodes without a rack, if other nodes have one.
    pub fn nodes_lacking_rack(&self) -> Vec<u64> {
        if self.racks.is_empty() {
            return Vec::new();
        }
        self.nodes.iter().filter(|(_, node)| node.rack.is_none()).map(|(id, _)| *id).collect()
    }

    /// Whether the loss of a rack may include a node: the node is in that rack, or has none.
    pub fn may_be_in(&self, id: u64, rack: &str) -> bool {
        self.rack(id).is_none_or(|own| own == rack)
    }

    /// Returns the nodes that the loss of a rack may include.
    pub fn possible_members(&self, rack: &str) -> Vec<u64> {
        self.nodes.keys().copied().filter(|id| self.may_be_in(*id, rack)).collect()
    }

    /// Returns the reason why a node does not serve the clients of every protocol that the cluster offers.
    pub fn fault(&self, id: u64) -> Option<NodeFault> {
        let Some(node) = self.nodes.get(&id) else { return Some(NodeFault::Down) };
        let lacks_kafka = self.offers_kafka && !node.has_kafka;
        node.fault().or(lacks_kafka.then_some(NodeFault::NoKafkaListener))
    }

    /// Whether a node does its part in replication and in the metadata.
    pub fn works(&self, id: u64) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.fault().is_none())
    }

    /// Returns how many more voters may fail before the metadata loses its majority.
    pub fn spare_voters(&self) -> usize {
        let working = self.voters.iter().filter(|id| self.works(**id)).count();
        working.saturating_sub(self.majority())
    }

    /// Judges a partition.
    pub fn partition(&self, partition: &Partition<'_>) -> PartitionHealth {
        let whole = partition.isr.iter().filter(|id| self.is_whole(partition, **id)).count();
        let writable = partition.isr.iter().filter(|id| self.is_writable(partition, **id)).count();
        let working_leader = partition.leader.filter(|id| self.is_in_sync(partition, *id));
        let refuses_writes = working_leader
            .is_some_and(|leader| writable < partition.minimum || !self.is_writable(partition, leader));
        let has_no_spare = writable == partition.minimum && writable < partition.intended;
        PartitionHealth {
            unserved: partition.leader.and_then(|leader| self.leader_fault(partition, leader)),
            whole,
            writable,
            refuses_writes,
            is_at_minimum: working_leader.is_some() && !refuses_writes && has_no_spare,
            is_under_replicated: whole < partition.intended,
        }
    }

    /// Whether a replica is in sync, works and has all records.
    pub fn is_whole(&self, partition: &Partition<'_>, id: u64) -> bool {
        self.is_in_sync(partition, id)
            && !partition.incomplete.contains(&id)
            && !self.report(id).is_some_and(|report| report.has_unlisted_damage)
    }

    /// Whether a replica is in sync, works and takes records.
    pub fn is_writable(&self, partition: &Partition<'_>, id: u64) -> bool {
        self.is_in_sync(partition, id) && !self.report(id).is_some_and(|report| report.is_full)
    }

    /// Whether the metadata would have no majority without these nodes.
    pub fn loses_majority(&self, lost: &[u64]) -> bool {
        if !lost.iter().any(|id| self.voters.contains(id)) {
            return false;
        }
        // If the lost nodes are down already, a voter that is still starting is about to restore the majority.
        let are_down = !lost.iter().any(|id| self.runs(*id));
        let others = self.voters.iter().copied().filter(|id| !lost.contains(id));
        let votes = others
            .filter(|id| self.survives(*id) || (are_down && self.fault(*id) == Some(NodeFault::Starting)));
        votes.count() < self.majority()
    }

    /// Returns the effect that the loss of these nodes would have on a partition now.
    pub fn interruption(&self, partition: &Partition<'_>, lost: &[u64]) -> Option<Interruption> {
        let is_needed = lost.iter().any(|id| {
            let is_about_to_lead = partition.leader.is_none() && partition.elr.contains(id) && self.runs(*id);
            partition.isr.contains(id) || is_about_to_lead
        });
        let left = partition.isr.iter().copied().filter(|id| !lost.contains(id) && self.survives(*id));
        let left = left.filter(|id| self.is_in_sync(partition, *id));
        let whole = left.clone().filter(|id| self.is_whole(partition, *id)).count();
        if !is_needed {
            // A replica outside the ISR may be the source of a repair.
            let has_copy = lost.iter().any(|id| partition.replicas.contains(id) && self.runs(*id));
            let is_source = has_copy && whole == 0 && left.count() > 0;
            return is_source.then_some(Interruption::TooFewWhole);
        }
        if partition.replicas.len() == 1 {
            Some(Interruption::OnlyReplica)
        } else if left.clone().count() == 0 {
            Some(Interruption::LosesLeader)
        } else if left.filter(|id| self.is_writable(partition, *id)).count() < partition.minimum {
            Some(Interruption::RefusesWrites)
        } else if whole < partition.minimum {
            Some(Interruption::TooFewWhole)
        } else {
            None
        }
    }

    /// Returns the racks whose loss would end the majority even if all other voters ran.
    pub fn racks_needed_by_voters(&self) -> BTreeSet<&'a str> {
        self.racks_needed(self.voters, self.majority())
    }

    /// Returns the racks without which fewer than `minimum` of these nodes remain. There are none if the cluster has one
    /// rack, or if every single node is needed, because no spread over racks would help then.
    pub fn racks_needed(&self, members: &[u64], minimum: usize) -> BTreeSet<&'a str> {
        let mut needed = BTreeSet::new();
        if self.racks.len() < 2 || members.len() <= minimum {
            return needed;
        }
        for rack in self.racks.keys() {
            if members.iter().filter(|id| !self.may_be_in(**id, rack)).count() < minimum {
                needed.insert(*rack);
            }
        }
        needed
    }

    /// Returns the rack of a node.
    pub fn rack(&self, id: u64) -> Option<&'a str> {
        self.nodes.get(&id)?.rack
    }

    fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    fn report(&self, id: u64) -> Option<Report> {
        match self.nodes.get(&id)?.response {
            Response::Report(report) => Some(report),
            Response::Missing | Response::Unknown => None,
        }
    }

    fn runs(&self, id: u64) -> bool {
        self.fault(id) != Some(NodeFault::Down)
    }

    /// Whether a node is certain to work on when others are lost.
    fn survives(&self, id: u64) -> bool {
        self.works(id) && self.report(id).is_some()
    }

    fn is_in_sync(&self, partition: &Partition<'_>, id: u64) -> bool {
        partition.isr.contains(&id) && self.works(id) && !partition.unopened.contains(&id)
    }

    fn leader_fault(&self, partition: &Partition<'_>, leader: u64) -> Option<NodeFault> {
        if self.works(leader) && partition.unopened.contains(&leader) {
            Some(NodeFault::LogUnusable)
        } else if self.works(leader) && partition.incomplete.contains(&leader) {
            Some(NodeFault::RecordsMissing)
        } else {
            self.fault(leader)
        }
    }
}
