//! The reasons why a cluster is less safe than its nodes would allow, and stays so on purpose. The status shows them.
//!
//! A shortfall that the controller is about to mend is not listed, and neither is one for which nodes or disks are missing.

use super::ranking::{NodeIndex, NodeState, Ranking, target_replicas};
use super::restoration::BrokerConditions;
use super::voters;
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::balancing::Balancing;
use strandline_metadata::{BrokerState, Image, Partition};
use strandline_record::{BrokerId, TopicPartition};

/// The reason for a shortfall, the most serious first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The partitions have no leader, because only nodes that are down are known to have all records.
    RecordsAway,
    /// Half of the nodes are away together, so these are not replaced, and nothing is balanced.
    MassFailure,
    /// The nodes are down, and a person has suspended their replacement.
    Suspended,
    /// The nodes could take a replica, a vote or a leadership that is needed, but are drained.
    Drained,
    /// The nodes could take a replica that is needed, but are cordoned.
    Cordoned,
    /// The partitions could be spread over the racks better, but a person has placed them.
    Pinned,
    /// The partitions could be spread over the racks better, but balancing is off, is paused or waits for an upgrade.
    NotBalancing,
    /// The nodes have no rack although others have one, so the loss of any rack may take their replicas too.
    RacksUnknown,
}

impl Reason {
    /// The name in responses.
    pub fn name(self) -> &'static str {
        match self {
            Self::RecordsAway => "records-away",
            Self::MassFailure => "mass-failure",
            Self::Suspended => "suspended",
            Self::Drained => "drained",
            Self::Cordoned => "cordoned",
            Self::Pinned => "pinned",
            Self::NotBalancing => "not-balancing",
            Self::RacksUnknown => "racks-unknown",
        }
    }
}

/// Everything that falls short for one reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortfall {
    /// The reason.
    pub reason: Reason,
    /// The nodes that the reason is about; empty for a reason that is about partitions.
    pub nodes: BTreeSet<BrokerId>,
    /// The partitions that fall short, in order.
    pub partitions: Vec<TopicPartition>,
    /// Whether the voters fall short.
    pub concerns_voters: bool,
}

/// Returns the shortfalls of a cluster, the most serious first. `suspended` are the nodes that are never replaced.
pub fn shortfalls(
    image: &Image,
    voters: &BTreeSet<BrokerId>,
    balancing: Balancing,
    suspended: &BTreeSet<BrokerId>,
) -> Vec<Shortfall> {
    let mut search = ShortfallSearch::new(image, balancing, suspended);
    search.examine_voters(voters);
    for (&tp, partition) in image.partitions.iter() {
        let Some(leader) = partition.leader else {
            search.examine_leaderless(tp, partition);
            continue;
        };
        search.examine_leader(tp, partition, leader);
        search.examine_replicas(tp, partition);
        search.examine_racks(tp, partition);
    }
    search.found.0.into_values().collect()
}

/// The shortfalls that have been found.
#[derive(Default)]
struct Shortfalls(BTreeMap<Reason, Shortfall>);

impl Shortfalls {
    fn entry(&mut self, reason: Reason, node: Option<BrokerId>) -> &mut Shortfall {
        let empty =
            Shortfall { reason, nodes: BTreeSet::new(), partitions: Vec::new(), concerns_voters: false };
        let shortfall = self.0.entry(reason).or_insert(empty);
        shortfall.nodes.extend(node);
        shortfall
    }

    fn add(&mut self, reason: Reason, node: Option<BrokerId>, tp: TopicPartition) {
        let shortfall = self.entry(reason, node);
        if shortfall.partitions.last() != Some(&tp) {
            shortfall.partitions.push(tp);
        }
    }
}

struct ShortfallSearch<'a> {
    image: &'a Image,
    balancing: Balancing,
    ranking: Ranking<'a>,
    /// The nodes that are down and are not replaced, with the reason.
    awaited: BTreeMap<BrokerId, Reason>,
    /// The nodes that have room, but are not allowed to take replicas.
    barred: Vec<(NodeIndex, Reason)>,
    /// The nodes that take replicas, by rack.
    targets: BTreeMap<Option<usize>, Vec<NodeIndex>>,
    has_racks: bool,
    found: Shortfalls,
}

impl<'a> ShortfallSearch<'a> {
    fn new(image: &'a Image, balancing: Balancing, suspended: &BTreeSet<BrokerId>) -> Self {
        let ranking = Ranking::without_loads(image, NodeState::of_all(image, &BrokerConditions::of(image)));
        let mut awaited = BTreeMap::new();
        let mut barred = Vec::new();
        let mut targets = BTreeMap::<_, Vec<NodeIndex>>::new();
        for (index, (node, broker)) in ranking.nodes().iter().zip(image.brokers.values()).enumerate() {
            match image.broker_state(broker.id) {
                BrokerState::Up if broker.draining => barred.push((index, Reason::Drained)),
                BrokerState::Up if node.state.is_cordoned => barred.push((index, Reason::Cordoned)),
                BrokerState::Up => targets.entry(node.rack).or_default().push(index),
                BrokerState::Awaited => {
                    awaited.insert(broker.id, Reason::MassFailure);
                }
                BrokerState::Away if suspended.contains(&broker.id) => {
                    awaited.insert(broker.id, Reason::Suspended);
                }
                _ => {}
            }
        }
        let has_racks = image.counted_brokers().any(|broker| broker.rack.is_some());
        ShortfallSearch {
            image,
            balancing,
            ranking,
            awaited,
            barred,
            targets,
            has_racks,
            found: Shortfalls::default(),
        }
    }

    fn examine_voters(&mut self, voters: &BTreeSet<BrokerId>) {
        for (id, reason) in self.awaited.iter().filter(|(id, _)| voters.contains(id)) {
            self.found.entry(*reason, Some(*id)).concerns_voters = true;
        }
        for id in voters::missed_for_drains(self.image, voters) {
            self.found.entry(Reason::Drained, Some(id)).concerns_voters = true;
        }
    }

    fn examine_leaderless(&mut self, tp: TopicPartition, partition: &Partition) {
        let mut awaited: Vec<BrokerId> = partition.elr.iter().copied().collect();
        if !awaited.iter().any(|id| self.image.broker_state(*id).is_fenced()) {
            // Members that run have crashed, and wait for another replica to compare their logs with.
            awaited.clone_from(&partition.replicas);
        }
        for id in awaited {
            if self.image.broker_state(id).is_fenced() {
                self.found.add(Reason::RecordsAway, Some(id), tp);
            }
        }
    }

    /// A leader on a full disk can hand its partition only to a node that is not drained.
    fn examine_leader(&mut self, tp: TopicPartition, partition: &Partition, leader: BrokerId) {
        if self.image.broker_state(leader) != BrokerState::Full {
            return;
        }
        for &id in partition.isr.iter().filter(|id| self.image.broker_state(**id) < BrokerState::Full) {
            if self.image.standby.contains(&id) || self.image.is_draining(id) {
                self.found.add(Reason::Drained, Some(id), tp);
            }
        }
    }

    fn examine_replicas(&mut self, tp: TopicPartition, partition: &Partition) {
        let mut lasting = 0;
        for id in &partition.replicas {
            if let Some(reason) = self.awaited.get(id) {
                self.found.add(*reason, Some(*id), tp);
            }
            lasting += match self.image.broker_state(*id) {
                BrokerState::Up | BrokerState::NearlyFull => {
                    usize::from(partition.isr.contains(id) || self.image.is_slow(*id))
                }
                BrokerState::Away | BrokerState::Awaited => 1,
                BrokerState::Full | BrokerState::Lost | BrokerState::Replaced => 0,
            };
        }
        if lasting >= self.image.intended_replicas(tp) {
            return;
        }
        let mut targets = self.targets.values().flatten().map(|index| self.ranking.nodes()[*index].state.id);
        if targets.any(|id| !partition.replicas.contains(&id)) {
            return;
        }
        for &(index, reason) in &self.barred {
            let id = self.ranking.nodes()[index].state.id;
            if !partition.replicas.contains(&id) {
                self.found.add(reason, Some(id), tp);
            }
        }
    }

    fn examine_racks(&mut self, tp: TopicPartition, partition: &Partition) {
        let held = target_replicas(partition);
        if !self.has_racks || held.len() < 2 {
            return;
        }
        let replicas = self.ranking.indexes(held);
        let nodes = self.ranking.nodes();
        for index in replicas.iter().filter(|index| nodes[**index].rack.is_none()) {
            self.found.add(Reason::RacksUnknown, Some(nodes[*index].state.id), tp);
        }
        let has_safer_node = self.targets.iter().any(|(rack, in_rack)| {
            self.is_safer(&replicas, *rack) && in_rack.iter().any(|index| !replicas.contains(index))
        });
        if !has_safer_node {
            for &(index, reason) in &self.barred {
                if !replicas.contains(&index) && self.is_safer(&replicas, nodes[index].rack) {
                    self.found.add(reason, Some(nodes[index].state.id), tp);
                }
            }
        } else if self.image.is_pinned(tp) {
            self.found.add(Reason::Pinned, None, tp);
        } else if self.balancing != Balancing::On {
            self.found.add(Reason::NotBalancing, None, tp);
        } else {
            for (id, reason) in &self.awaited {
                self.found.add(*reason, Some(*id), tp);
            }
        }
    }

    /// Whether `replicas` are spread over the racks better when one of them goes to `rack`.
    fn is_safer(&self, replicas: &[NodeIndex], rack: Option<usize>) -> bool {
        replicas.iter().any(|from| self.ranking.is_safer(replicas, *from, rack))
    }
}
