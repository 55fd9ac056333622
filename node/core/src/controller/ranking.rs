//! The one ranking of placements. Creation (`placement`), restoration (`restoration`) and balancing (`plan`) all ask
//! it which node should get a replica.
//!
//! ```text
//!   1. nodes     a partition has its replicas, on nodes that are up and have room
//!   2. racks     its replicas share racks as little as possible
//!   3. disks     no disk is close to full
//!   4. leaders   one of its nodes may lead, and the preferred leaders of each topic are even
//!   5. load      bytes and replicas are even
//! ```
//!
//! A node's load has two parts, each 1 on an average node: its number of replicas, and its bytes relative to the size of
//! its disk. [`Ranking::level`] mixes them for one replica: the larger the replica, the more the bytes count.
//! A move between two levels lowers the sum of the squares of all loads, so a series of such moves ends.
//!
//! The rack risk of a replica does not depend on the other racks, so single moves reach the best
//! placement. A node that is on standby, lost or being drained is passed over as a preferred leader, so that the others
//! share its leaders evenly. Slow nodes and poor disks keep their preferred partitions: leadership already avoids them,
//! and returns when they recover.

use super::restoration::BrokerConditions;
use super::space::Space;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::{Image, Partition};
use strandline_record::{BrokerEpoch, BrokerId, PartitionId, TopicId, TopicPartition};

/// Difference between two levels that is worth copying data for.
pub(super) const MARGIN: f64 = 0.1;
/// Importance of a node's number of replicas, relative to its bytes. If both counted alike, a node with a few large
/// replicas would keep far more bytes than a node with many small ones.
const COUNT_IMPORTANCE: f64 = 0.25;
/// Percent of its capacity that a disk keeps free when it takes a replica for the racks or from a full disk.
pub(super) const REPAIR_RESERVE: u64 = 10;
/// The same for leaders and load. It is larger, so that a disk that was just relieved does not fill again.
pub(super) const SPREAD_RESERVE: u64 = 20;
/// Loads are relative to at least this many replicas, so that a difference of two never causes a copy.
const USUAL_REPLICAS_MIN: f64 = 12.0;
/// Loads are relative to at least this many bytes, so that nearly empty nodes are compared by their replicas.
const USUAL_BYTES_MIN: u64 = 256 << 20;
/// Room for this many times the usual bytes is enough for a disk; more does not attract replicas.
const ENOUGH_ROOM: u64 = 5;
/// Least size of a disk, relative to the average.
const WEIGHT_MIN: f64 = 0.01;

/// The position of a node in [`Ranking::nodes`]. A plan looks nodes up millions of times.
pub(super) type NodeIndex = usize;

/// The replicas that a node holds once all reassignments are complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Load {
    /// Partitions of which it is the preferred leader ([`Ranking::leader`]).
    pub leads: usize,
    pub replicas: usize,
    /// As far as the sizes are known.
    pub bytes: u64,
}

/// A node's share of one topic.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TopicLoad {
    pub leads: u32,
    pub replicas: u32,
}

/// Everything about a node, other than its load, on which a placement depends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeState {
    pub id: BrokerId,
    pub epoch: BrokerEpoch,
    pub rack: Option<Arc<str>>,
    pub is_up: bool,
    /// It is being drained or is lost, so its replicas go to others.
    pub is_leaving: bool,
    pub is_cordoned: bool,
    /// Some clients cannot reach it ([`Image::lacking_listener`]).
    pub lacks_listener: bool,
    /// It is drained of its leaders.
    pub is_on_standby: bool,
    /// It is neither leaving nor on standby, and lacks no listener. A temporary fault does not change this.
    pub may_lead: bool,
    /// It is up, is not marked as slow, and has a good disk.
    pub is_well: bool,
    /// Its disk has no room for new replicas.
    pub is_full: bool,
    /// Its disk takes no records either.
    pub refuses_records: bool,
}

impl NodeState {
    /// The states of all registered nodes, by id.
    pub fn of_all(image: &Image, conditions: &BrokerConditions) -> Vec<NodeState> {
        let states = image.brokers.values().map(|broker| {
            let id = broker.id;
            let is_leaving = broker.draining || conditions.lost.contains(&id);
            let lacks_listener = image.lacking_listener.contains(&id);
            let is_on_standby = image.standby.contains(&id);
            NodeState {
                id,
                epoch: broker.epoch,
                rack: broker.rack.clone(),
                is_up: !broker.fenced,
                is_leaving,
                is_cordoned: image.cordoned.contains(&id),
                lacks_listener,
                is_on_standby,
                may_lead: !is_leaving && !is_on_standby && !lacks_listener,
                is_well: !broker.fenced
                    && !conditions.ineligible.contains(&id)
                    && !image.is_slow_or_demoted(id),
                is_full: conditions.space.room(id) == Some(0),
                refuses_records: conditions.refusing.contains(&id),
            }
        });
        states.collect()
    }

    /// Lets every node lead, so that the first replica of each partition counts as its preferred leader.
    pub fn letting_all_lead(mut states: Vec<NodeState>) -> Vec<NodeState> {
        for state in &mut states {
            state.may_lead = true;
        }
        states
    }

    /// Whether balancing may give it replicas.
    pub fn takes_replicas(&self) -> bool {
        self.is_well && !self.is_leaving && !self.is_cordoned && !self.is_full
    }
}

/// A node with its load.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub state: NodeState,
    /// Nodes of one rack have the same number.
    pub rack: Option<usize>,
    pub load: Load,
    /// Bytes that it holds or has room for; `u64::MAX` if unknown. Other files on the disk make it smaller.
    capacity: u64,
    /// The capacity relative to that of an average node.
    weight: f64,
}

/// A replica that needs a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewReplica<'a> {
    pub topic: TopicId,
    /// 0 for a new partition.
    pub bytes: u64,
    /// The nodes of the partition's other replicas.
    pub others: &'a [NodeIndex],
    /// Number of replicas that the partition will have.
    pub replicas: usize,
    /// It will be the preferred leader.
    pub leads: bool,
    /// Breaks ties.
    pub seed: u64,
}

/// The cost of placing a replica on a node. Costs are compared field by field, in this order, and the lowest wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PlacementCost {
    is_down: bool,
    is_leaving: bool,
    refuses_records: bool,
    is_full: bool,
    /// Some clients could reach none of the replicas so far.
    all_lack_listener: bool,
    rack_risk: usize,
    /// This is the last replica, and all would be on standby.
    all_on_standby: bool,
    uses_repair_reserve: bool,
    uses_spread_reserve: bool,
    /// Partitions of the topic that the node leads; 0 unless the replica will lead.
    topic_leads: u32,
    /// The level in steps of half the [`MARGIN`], so that only a clear difference counts. It is 0 for an empty replica,
    /// which will grow with its topic: an evenly spread topic is the best guess, also when one node is new and empty.
    level_step: u64,
    topic_replicas: u32,
    /// Partitions of all topics that the node leads; 0 unless the replica will lead.
    all_leads: usize,
    /// The exact level. The bits of positive floating-point numbers have the order of the numbers.
    level_bits: u64,
    tie_breaker: u64,
}

/// A partition as the ranking has counted it.
pub(super) struct CountedPartition<'a> {
    pub tp: TopicPartition,
    pub partition: &'a Partition,
    /// The nodes of its [`target_replicas`].
    pub replicas: &'a [NodeIndex],
    pub bytes: u64,
}

/// The nodes and their loads, including the changes that a plan has made so far.
#[derive(Debug)]
pub(super) struct Ranking<'a> {
    image: &'a Image,
    nodes: Vec<Node>,
    /// The ids of `nodes`, close together for a fast search.
    ids: Vec<BrokerId>,
    /// Shares by [`NodeIndex`]. A topic is counted when it is first needed, which is before its first change.
    topics: BTreeMap<TopicId, Vec<TopicLoad>>,
    usual_replicas: f64,
    usual_bytes: f64,
    /// Whether nodes without a rack are avoided. They are if at least half of the nodes have one, and these are in several
    /// racks. Otherwise the first nodes that get a rack would have to hold everything.
    avoids_unknown_racks: bool,
}

impl<'a> Ranking<'a> {
    /// Counts the replicas of all partitions.
    pub fn new(image: &'a Image, states: Vec<NodeState>, space: &Space) -> Self {
        Ranking::visiting(image, states, space, &mut |_, _| {})
    }

    /// Like [`Ranking::new`], and shows each partition to `visit`. In a large cluster, a second pass over the image would
    /// take as long as the rest of a plan.
    pub fn visiting(
        image: &'a Image,
        states: Vec<NodeState>,
        space: &Space,
        visit: &mut dyn FnMut(&[Node], CountedPartition<'_>),
    ) -> Self {
        let mut ranking = Ranking::without_loads(image, states);
        let mut replicas = Vec::new();
        let mut sizes = space.sizes().peekable();
        for (&tp, partition) in image.partitions.iter() {
            // Both lists are in the order of the partitions. Sizes of deleted partitions are skipped.
            while sizes.next_if(|(sized, _)| *sized < tp).is_some() {}
            let bytes = sizes.next_if(|(sized, _)| *sized == tp).map_or(0, |(_, bytes)| bytes);
            replicas.clear();
            replicas.extend(target_replicas(partition).iter().filter_map(|id| ranking.index(*id)));
            ranking.add_to_nodes(bytes, &replicas);
            visit(&ranking.nodes, CountedPartition { tp, partition, replicas: &replicas, bytes });
        }
        ranking.measure(space);
        ranking
    }

    /// Takes loads that are known already, so that the time does not depend on the number of partitions.
    pub fn with_loads(
        image: &'a Image,
        states: Vec<NodeState>,
        space: &Space,
        loads: &BTreeMap<BrokerId, Load>,
    ) -> Self {
        let mut ranking = Ranking::without_loads(image, states);
        for node in &mut ranking.nodes {
            node.load = loads.get(&node.state.id).copied().unwrap_or_default();
        }
        ranking.measure(space);
        ranking
    }

    /// Counts no replicas. This suffices for questions about racks.
    pub fn without_loads(image: &'a Image, states: Vec<NodeState>) -> Self {
        let mut racks = BTreeMap::new();
        let mut nodes = Vec::with_capacity(states.len());
        for state in states {
            let mut rack = None;
            if let Some(name) = &state.rack {
                let next = racks.len();
                rack = Some(*racks.entry(name.clone()).or_insert(next));
            }
            nodes.push(Node { state, rack, load: Load::default(), capacity: u64::MAX, weight: 1.0 });
        }
        let ids: Vec<BrokerId> = nodes.iter().map(|node| node.state.id).collect();
        assert!(ids.is_sorted(), "the nodes of a ranking are ordered by id");
        let counted = nodes.iter().filter(|node| node.state.is_up || !node.state.is_leaving);
        let known: Vec<usize> = counted.clone().filter_map(|node| node.rack).collect();
        let avoids_unknown_racks =
            known.len() * 2 >= counted.count() && known.iter().any(|rack| *rack != known[0]);
        let topics = BTreeMap::new();
        Ranking { image, nodes, ids, topics, usual_replicas: 1.0, usual_bytes: 1.0, avoids_unknown_racks }
    }

    /// Computes the averages and the sizes of the disks. Moves change neither.
    fn measure(&mut self, space: &Space) {
        let lasting = self.nodes.iter().filter(|node| !node.state.is_leaving).count().max(1);
        let replicas: usize = self.nodes.iter().map(|node| node.load.replicas).sum();
        self.usual_replicas = (replicas as f64 / lasting as f64).max(USUAL_REPLICAS_MIN);
        let usual_bytes = usual_bytes(self.nodes.iter().map(|node| node.load), lasting);
        self.usual_bytes = usual_bytes as f64;
        let enough = usual_bytes.saturating_mul(ENOUGH_ROOM);
        let mut all = 0.0;
        for node in &mut self.nodes {
            node.capacity = space.room(node.state.id).unwrap_or(u64::MAX).saturating_add(node.load.bytes);
            if !node.state.is_leaving {
                all += node.capacity.min(enough) as f64;
            }
        }
        let average = (all / lasting as f64).max(1.0);
        for node in &mut self.nodes {
            node.weight = (node.capacity.min(enough) as f64 / average).max(WEIGHT_MIN);
        }
    }

    /// Returns the candidate with the lowest [`PlacementCost`] that has no replica of the partition yet.
    pub fn best(
        &mut self,
        replica: NewReplica<'_>,
        candidates: impl Iterator<Item = NodeIndex>,
    ) -> Option<NodeIndex> {
        self.topic(replica.topic);
        let shares = &self.topics[&replica.topic];
        let needs_listener = replica.others.iter().all(|index| self.nodes[*index].state.lacks_listener);
        let is_last = replica.others.len() + 1 >= replica.replicas;
        let must_lead = is_last && replica.others.iter().all(|index| self.nodes[*index].state.is_on_standby);
        candidates.filter(|index| !replica.others.contains(index)).min_by_key(|&index| {
            let node = &self.nodes[index];
            let level = self.level(index, replica.bytes, Direction::Arrives);
            PlacementCost {
                is_down: !node.state.is_up,
                is_leaving: node.state.is_leaving,
                refuses_records: node.state.refuses_records,
                is_full: node.state.is_full,
                all_lack_listener: needs_listener && node.state.lacks_listener,
                rack_risk: self.rack_risk(node.rack, replica.others, replica.replicas),
                all_on_standby: must_lead && node.state.is_on_standby,
                uses_repair_reserve: !self.keeps_reserve(index, replica.bytes, REPAIR_RESERVE),
                uses_spread_reserve: !self.keeps_reserve(index, replica.bytes, SPREAD_RESERVE),
                topic_leads: if replica.leads { shares[index].leads } else { 0 },
                level_step: if replica.bytes == 0 { 0 } else { (level / (MARGIN / 2.0)) as u64 },
                topic_replicas: shares[index].replicas,
                all_leads: if replica.leads { node.load.leads } else { 0 },
                level_bits: level.to_bits(),
                tie_breaker: mix(replica.seed ^ mix(node.state.id.get())),
            }
        })
    }

    /// Returns the candidate whose replica is the least useful of `replicas`: the one with the highest rack risk, and then
    /// with the highest level.
    pub fn worst(
        &self,
        replicas: &[NodeIndex],
        bytes: u64,
        candidates: impl Iterator<Item = NodeIndex>,
    ) -> Option<NodeIndex> {
        candidates.max_by_key(|&index| {
            (self.risk_of(index, replicas), self.level(index, bytes, Direction::Leaves).to_bits())
        })
    }

    /// A node's load, weighted for a replica of this size, halfway through the replica's arrival or departure.
    pub fn level(&self, index: NodeIndex, bytes: u64, direction: Direction) -> f64 {
        let one = 1.0 / self.usual_replicas;
        let size = bytes as f64 / self.usual_bytes;
        let half = match direction {
            Direction::Arrives => 0.5,
            Direction::Leaves => -0.5,
        };
        let of_replicas = self.replica_load(index) + half * one;
        let of_bytes = self.byte_load(index) + half * size / self.nodes[index].weight;
        let count = COUNT_IMPORTANCE * one;
        ((count * of_replicas + size * of_bytes) / (count + size)).max(0.0)
    }

    /// The difference between the levels of two nodes, for replicas of any size.
    pub fn level_difference(&self, from: NodeIndex, to: NodeIndex) -> LevelDifference {
        let one = 1.0 / self.usual_replicas;
        LevelDifference {
            of_replicas: self.replica_load(from) - self.replica_load(to) - one,
            of_bytes: self.byte_load(from) - self.byte_load(to),
            loss_per_byte: (0.5 / self.nodes[from].weight + 0.5 / self.nodes[to].weight) / self.usual_bytes,
            count_bytes: COUNT_IMPORTANCE * one * self.usual_bytes,
        }
    }

    /// The sum of both parts of a node's load.
    pub fn total_load(&self, index: NodeIndex) -> f64 {
        self.replica_load(index) + self.byte_load(index)
    }

    fn replica_load(&self, index: NodeIndex) -> f64 {
        self.nodes[index].load.replicas as f64 / self.usual_replicas
    }

    fn byte_load(&self, index: NodeIndex) -> f64 {
        let node = &self.nodes[index];
        node.load.bytes as f64 / self.usual_bytes / node.weight
    }

    /// Whether a node still has `percent` of its capacity free with `bytes` more.
    pub fn keeps_reserve(&self, index: NodeIndex, bytes: u64, percent: u64) -> bool {
        let node = &self.nodes[index];
        node.load.bytes.saturating_add(bytes) <= node.capacity - node.capacity / 100 * percent
    }

    /// The [`rack_risk`] of a further replica in `rack`, beside the `others` of a partition that will have `replicas`.
    pub fn rack_risk(&self, rack: Option<usize>, others: &[NodeIndex], replicas: usize) -> usize {
        self.risk_beside(rack, others.iter(), replicas)
    }

    fn risk_beside<'b>(
        &self,
        rack: Option<usize>,
        others: impl Iterator<Item = &'b NodeIndex>,
        replicas: usize,
    ) -> usize {
        if rack.is_some() {
            let mates = others.filter(|other| self.nodes[**other].rack == rack).count();
            rack_risk(Some(mates), replicas)
        } else if self.avoids_unknown_racks {
            rack_risk(None, replicas)
        } else {
            0
        }
    }

    /// The [`rack_risk`] of one of a partition's `replicas`.
    pub fn risk_of(&self, index: NodeIndex, replicas: &[NodeIndex]) -> usize {
        let rack = self.nodes[index].rack;
        let others = replicas.iter().filter(|other| **other != index);
        self.risk_beside(rack, others, replicas.len())
    }

    /// Whether `replicas` are spread over the racks better than before when the one on `from` goes to `rack`.
    pub fn is_safer(&self, replicas: &[NodeIndex], from: NodeIndex, rack: Option<usize>) -> bool {
        self.rack_risk(rack, replicas, replicas.len()) < self.risk_of(from, replicas)
    }

    /// Whether `replicas` are spread over the racks no worse than before when the one on `from` goes to `rack`.
    pub fn keeps_racks(&self, replicas: &[NodeIndex], from: NodeIndex, rack: Option<usize>) -> bool {
        rack == self.nodes[from].rack
            || self.rack_risk(rack, replicas, replicas.len()) <= self.risk_of(from, replicas)
    }

    /// The replica that leads while all nodes are well: the first whose node may lead.
    pub fn leader(&self, replicas: impl IntoIterator<Item = NodeIndex>) -> Option<NodeIndex> {
        replicas.into_iter().find(|index| self.nodes[*index].state.may_lead)
    }

    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    pub fn index(&self, id: BrokerId) -> Option<NodeIndex> {
        self.ids.binary_search(&id).ok()
    }

    pub fn indexes(&self, ids: &[BrokerId]) -> Vec<NodeIndex> {
        ids.iter().filter_map(|id| self.index(*id)).collect()
    }

    pub fn ids(&self, indexes: &[NodeIndex]) -> Vec<BrokerId> {
        indexes.iter().map(|index| self.nodes[*index].state.id).collect()
    }

    /// Each node's share of a topic, by [`NodeIndex`].
    pub fn topic(&mut self, topic: TopicId) -> &[TopicLoad] {
        if !self.topics.contains_key(&topic) {
            let first = TopicPartition { topic, partition: PartitionId(0) };
            let partitions = self.image.partitions.range(first..).take_while(|(tp, _)| tp.topic == topic);
            let lists = partitions.map(|(_, it)| target_replicas(it).iter().filter_map(|id| self.index(*id)));
            self.topics.insert(topic, self.shares(lists));
        }
        &self.topics[&topic]
    }

    /// Counts a topic from the replicas of all its partitions, which is faster than reading them from the image.
    pub fn count_topic<'b>(&mut self, topic: TopicId, lists: impl Iterator<Item = &'b [NodeIndex]>) {
        self.topics.insert(topic, self.shares(lists.map(|replicas| replicas.iter().copied())));
    }

    fn shares(&self, lists: impl Iterator<Item = impl Iterator<Item = NodeIndex> + Clone>) -> Vec<TopicLoad> {
        let mut shares = vec![TopicLoad::default(); self.nodes.len()];
        for replicas in lists {
            if let Some(leader) = self.leader(replicas.clone()) {
                shares[leader].leads += 1;
            }
            for index in replicas {
                shares[index].replicas += 1;
            }
        }
        shares
    }

    /// Counts a planned change of one partition's replicas.
    pub fn change(&mut self, topic: TopicId, bytes: u64, before: &[NodeIndex], after: &[NodeIndex]) {
        self.topic(topic);
        self.add_to_nodes(bytes, after);
        let old_leader = self.leader(before.iter().copied());
        let new_leader = self.leader(after.iter().copied());
        let shares = self.topics.get_mut(&topic).expect("counted above");
        for &index in after {
            shares[index].replicas += 1;
            shares[index].leads += u32::from(Some(index) == new_leader);
        }
        for &index in before {
            let led = Some(index) == old_leader;
            shares[index].replicas -= 1;
            shares[index].leads -= u32::from(led);
            // Loads that were passed in have no leaders, and may have an older size.
            let load = &mut self.nodes[index].load;
            load.replicas = load.replicas.saturating_sub(1);
            load.leads = load.leads.saturating_sub(usize::from(led));
            load.bytes = load.bytes.saturating_sub(bytes);
        }
    }

    /// Counts a partition in the loads of its nodes, but not in the shares of a topic.
    pub fn add_to_nodes(&mut self, bytes: u64, replicas: &[NodeIndex]) {
        if let Some(leader) = self.leader(replicas.iter().copied()) {
            self.nodes[leader].load.leads += 1;
        }
        for &index in replicas {
            let load = &mut self.nodes[index].load;
            load.replicas += 1;
            load.bytes = load.bytes.saturating_add(bytes);
        }
    }
}

/// The [`Ranking::level`] of a node that gives a replica, less that of the node that takes it. A plan computes it once for
/// two nodes, and tries thousands of sizes.
#[derive(Clone, Copy, Debug)]
pub(super) struct LevelDifference {
    of_replicas: f64,
    of_bytes: f64,
    /// The part of `of_bytes` that each byte has evened out halfway through its move.
    loss_per_byte: f64,
    /// The size of a replica for which both parts weigh the same.
    count_bytes: f64,
}

impl LevelDifference {
    /// By how much a replica of this size lowers its level when it moves.
    pub fn gain(&self, bytes: u64) -> f64 {
        let bytes = bytes as f64;
        let of_bytes = self.of_bytes - bytes * self.loss_per_byte;
        (self.count_bytes * self.of_replicas + bytes * of_bytes) / (self.count_bytes + bytes)
    }

    /// A limit of [`LevelDifference::gain`] for replicas of any size.
    pub fn most_gain(&self) -> f64 {
        self.of_replicas.max(self.of_bytes)
    }
}

/// Whether a replica comes to a node or goes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Direction {
    Arrives,
    Leaves,
}

/// Returns how much one of `members` replicas or voters adds to the danger that one rack takes several of them. `mates` are
/// the others in its rack; `None` if its rack is unknown.
///
/// A pair in one rack counts 2. A member without a rack may share that of any other, which counts 1 for each. So of three
/// replicas, one without a rack is as bad as two in one rack, which is its worst case.
pub(super) fn rack_risk(mates: Option<usize>, members: usize) -> usize {
    match mates {
        Some(mates) => 2 * mates,
        None => members.saturating_sub(1),
    }
}

/// The bytes to which the loads of `nodes` nodes are relative.
pub(super) fn usual_bytes(loads: impl Iterator<Item = Load>, nodes: usize) -> u64 {
    let bytes = loads.fold(0, |sum: u64, load| sum.saturating_add(load.bytes));
    (bytes / nodes.max(1) as u64).max(USUAL_BYTES_MIN)
}

/// The replicas that a partition has once its reassignment is complete.
pub(super) fn target_replicas(partition: &Partition) -> &[BrokerId] {
    partition.reassignment.as_deref().unwrap_or(&partition.replicas)
}

/// splitmix64, to spread ties.
pub(super) fn mix(x: u64) -> u64 {
    let x = x.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    x ^ (x >> 31)
}
