//! Plans the moves that take a cluster to the best placement of the `ranking`, for the controller and for
//! `cluster rebalance`.
//!
//! ```text
//!   racks     a replica that shares its rack, or may share it, goes to a rack that the partition uses less
//!   disk      a disk that is more than nine tenths full gives away a tenth of its bytes, and one that takes no
//!             records gives away all replicas
//!   leaders   the order of replicas changes until the leaders of each topic differ by at most one; a replica is
//!             copied only if no order achieves that
//!   load      replicas go from the fullest node to one whose level is lower by the margin
//!   leaders   the order changes for the sum of all topics, where each topic stays even
//! ```
//!
//! No step undoes an earlier one, and each lowers its own cost, so a plan ends and a plan for its result is empty. Only
//! the difference between the first and the last state is carried out: a partition moves at most once.
//!
//! The sum of all leaders comes last, and never causes a copy. If it came before the load, the partitions of topics
//! with one replica could never move for their bytes.
//!
//! For a topic's leaders, the plan looks for a chain of leader transfers: node 1 gives a partition to node 2, which gives
//! another to node 3. A single transfer often does not exist although a chain does.

use super::ranking::{
    CountedPartition, LevelDifference, MARGIN, NewReplica, NodeIndex, NodeState, REPAIR_RESERVE, Ranking,
    SPREAD_RESERVE, mix,
};
use super::reassignment;
use super::restoration::BrokerConditions;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use strandline_metadata::balancing::PlacementRule;
use strandline_metadata::version::BALANCING_SINCE;
use strandline_metadata::{Command, Image};
use strandline_record::{BrokerId, TopicPartition};

/// Percent of its bytes that a nearly full disk gives away in one plan.
const RELIEF: u64 = 10;
/// The sums of leaders may differ by one in this many, because each change interrupts clients.
const LEADERS_TOLERANCE: usize = 50;
/// Number of partitions of which the best is copied to a node that has too few leaders.
const LEADER_CHOICES: usize = 8;
/// A safeguard; the steps settle after two or three rounds.
const ROUNDS_MAX: usize = 16;

/// The changes that a plan may make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scope {
    /// Partitions that a person has placed may move too.
    pub moves_pinned: bool,
    /// Preferred leaders are evened out.
    pub evens_leaders: bool,
}

impl Scope {
    /// The scope of `cluster rebalance`.
    pub const ALL: Scope = Scope { moves_pinned: true, evens_leaders: true };
}

/// A change of one partition's replicas, or of their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedMove {
    pub tp: TopicPartition,
    pub from: Vec<BrokerId>,
    pub to: Vec<BrokerId>,
    /// The most important rule that asks for it.
    pub rule: PlacementRule,
}

impl PlannedMove {
    /// The nodes that get a copy.
    pub fn added(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.to.iter().copied().filter(|id| !self.from.contains(id))
    }

    /// The commands with which a person orders this move. A partition that lacks a replica at the moment keeps the number
    /// that it should have: an order would make the present number the intended one.
    pub fn order(&self, image: &Image) -> Vec<Command> {
        let tp = self.tp;
        if image.intended_replicas(tp) != self.to.len() {
            return vec![Command::SetReassignment { tp, target: Some(self.to.clone()) }];
        }
        let mut commands = vec![reassignment::order(image, tp, self.to.clone())];
        if image.metadata_version >= BALANCING_SINCE {
            // The order alone would pin the partition.
            commands.push(Command::SetPlacementRule { partitions: vec![tp], rule: self.rule });
        }
        commands
    }
}

/// Returns the moves in the order in which they should be made: those that copy nothing, then by their rules. Partitions
/// that are moving already, have no leader, or have a replica on a node that is away stay as they are. One with a replica
/// that is lost or being drained only changes its order.
pub fn plan_moves(image: &Image, conditions: &BrokerConditions, scope: Scope) -> Vec<PlannedMove> {
    plan_moves_after(image, conditions, scope, &BTreeMap::new())
}

/// Like [`plan_moves`], after moves for the same cause; `moved_from` has the replicas before them. Only the racks and full
/// disks may undo such a move, or move its replica on.
pub(super) fn plan_moves_after(
    image: &Image,
    conditions: &BrokerConditions,
    scope: Scope,
    moved_from: &BTreeMap<TopicPartition, Vec<BrokerId>>,
) -> Vec<PlannedMove> {
    let mut plan = Plan::new(image, conditions, scope);
    for (tp, earlier) in moved_from {
        let Ok(position) = plan.entries.binary_search_by_key(tp, |entry| entry.tp) else { continue };
        let entry = &mut plan.entries[position];
        let earlier = plan.ranking.indexes(earlier);
        entry.moved.extend(entry.before.iter().filter(|index| !earlier.contains(index)));
        entry.moved.extend(earlier.iter().filter(|index| !entry.before.contains(index)));
    }
    plan.spread_over_racks();
    plan.relieve_full_disks();
    for _ in 0..ROUNDS_MAX {
        let before = plan.steps;
        if scope.evens_leaders {
            plan.even_leaders_of_topics();
        }
        plan.spread_load();
        if scope.evens_leaders {
            plan.even_all_leaders();
        }
        if plan.steps == before {
            break;
        }
    }
    plan.moves()
}

/// A partition that may change.
#[derive(Debug)]
struct Entry {
    tp: TopicPartition,
    bytes: u64,
    before: Vec<NodeIndex>,
    replicas: Vec<NodeIndex>,
    /// The nodes that have got or lost their replica for the cause of this plan.
    moved: Vec<NodeIndex>,
    /// Otherwise only the order may change.
    may_copy: bool,
    /// The most important rule for which it is copied.
    rule: Option<PlacementRule>,
}

/// The position of a partition in [`Plan::entries`].
type EntryIndex = usize;

/// Nodes by their racks. Those without a rack form one group.
type RackGroups = BTreeMap<Option<usize>, Vec<NodeIndex>>;

/// The facts that rule out most moves for the load. They are apart from [`Entry`] so that they fit into the processor's cache.
#[derive(Clone, Copy, Debug)]
struct MoveFilter {
    bytes: u64,
    /// Otherwise each replica must stay in its rack.
    may_change_racks: bool,
}

/// The nodes of one rack that are emptier than a source.
struct EmptierNodes {
    rack: Option<usize>,
    differences: Vec<(NodeIndex, LevelDifference)>,
}

struct Plan<'a> {
    ranking: Ranking<'a>,
    /// In the order of the partitions.
    entries: Vec<Entry>,
    /// For each node, the entries that it may give away or has given away. They are shuffled, so that any part of the list
    /// is a sample of all topics and sizes.
    held: Vec<Vec<EntryIndex>>,
    /// Room on each disk after the planned copies. Space that moves free does not count: it comes too late.
    room: Vec<u64>,
    /// The nodes that take replicas.
    targets: RackGroups,
    /// See [`BrokerConditions::failed`].
    failed: &'a BTreeSet<(TopicPartition, BrokerId)>,
    /// Number of changes so far.
    steps: usize,
}

impl<'a> Plan<'a> {
    fn new(image: &'a Image, conditions: &'a BrokerConditions, scope: Scope) -> Self {
        let mut entries = Vec::with_capacity(image.partitions.size());
        let states = NodeState::of_all(image, conditions);
        let mut ranking = Ranking::visiting(image, states, &conditions.space, &mut |nodes, counted| {
            let CountedPartition { tp, partition, replicas, bytes } = counted;
            let mut states = replicas.iter().map(|index| &nodes[*index].state);
            let is_away = states.clone().any(|state| !state.is_up && !state.is_leaving);
            let is_moving = partition.reassignment.is_some() || image.new_replicas.contains_key(&tp);
            let is_pinned = !scope.moves_pinned && image.is_pinned(tp);
            if is_away || is_moving || is_pinned || partition.leader.is_none() {
                return;
            }
            let may_copy = states.all(|state| !state.is_leaving);
            let before = replicas.to_vec();
            let replicas = replicas.to_vec();
            entries.push(Entry { tp, bytes, before, replicas, moved: Vec::new(), may_copy, rule: None });
        });
        for of_topic in entries.chunk_by(|a, b| a.tp.topic == b.tp.topic) {
            let id = of_topic[0].tp.topic;
            if image.topics.get(&id).is_some_and(|topic| topic.partitions as usize == of_topic.len()) {
                ranking.count_topic(id, of_topic.iter().map(|entry| entry.replicas.as_slice()));
            }
        }
        let nodes = ranking.nodes();
        let mut held = vec![Vec::new(); nodes.len()];
        for (number, entry) in entries.iter().enumerate().filter(|(_, entry)| entry.may_copy) {
            for &index in entry.replicas.iter().filter(|index| !nodes[**index].state.is_cordoned) {
                // A step of the Fisher-Yates shuffle.
                let last = held[index].len();
                held[index].push(number);
                held[index].swap(last, (mix(number as u64) % (last as u64 + 1)) as usize);
            }
        }
        let mut targets = RackGroups::new();
        for (index, node) in nodes.iter().enumerate().filter(|(_, node)| node.state.takes_replicas()) {
            targets.entry(node.rack).or_default().push(index);
        }
        let room =
            nodes.iter().map(|node| conditions.space.room(node.state.id).unwrap_or(u64::MAX)).collect();
        Plan { ranking, entries, held, room, targets, failed: &conditions.failed, steps: 0 }
    }

    fn moves(self) -> Vec<PlannedMove> {
        let mut moves = Vec::new();
        for (number, entry) in self.entries.iter().enumerate().filter(|(_, it)| it.replicas != it.before) {
            let copies = entry.replicas.iter().any(|index| !entry.before.contains(index));
            let rule = match entry.rule {
                Some(rule) if copies => rule,
                _ => PlacementRule::Leaders,
            };
            let from = self.ranking.ids(&entry.before);
            let to = self.ranking.ids(&entry.replicas);
            // Shuffled, so that moves at the same time concern different topics and nodes.
            moves.push(((copies, rule, mix(number as u64)), PlannedMove { tp: entry.tp, from, to, rule }));
        }
        moves.sort_unstable_by_key(|(order, _)| *order);
        moves.into_iter().map(|(_, change)| change).collect()
    }

    // ---- racks and disks ----

    fn spread_over_racks(&mut self) {
        for entry in 0..self.entries.len() {
            while self.entries[entry].may_copy && self.move_to_rarer_rack(entry) {}
        }
    }

    fn move_to_rarer_rack(&mut self, entry: EntryIndex) -> bool {
        let Entry { replicas, bytes, .. } = &self.entries[entry];
        let ranking = &self.ranking;
        let sharing = replicas.iter().copied().filter(|index| {
            ranking.risk_of(*index, replicas) > 0 && !ranking.nodes()[*index].state.is_cordoned
        });
        let Some(from) = ranking.worst(replicas, *bytes, sharing) else { return false };
        let rarer = self.targets.iter().filter(|(rack, _)| ranking.is_safer(replicas, from, **rack));
        let candidates = rarer.flat_map(|(_, nodes)| nodes).copied().collect();
        self.repair(entry, from, candidates, PlacementRule::Racks)
    }

    fn relieve_full_disks(&mut self) {
        for from in 0..self.held.len() {
            let node = &self.ranking.nodes()[from];
            if !node.state.is_full && self.ranking.keeps_reserve(from, 0, REPAIR_RESERVE) {
                continue;
            }
            let mut held = self.held[from].clone();
            held.retain(|entry| self.entries[*entry].replicas.contains(&from));
            // None of its replicas works. The controller drops the rest of this plan once the disk takes records again.
            if node.state.refuses_records {
                for entry in held {
                    self.move_off_disk(entry, from);
                }
                continue;
            }
            let goal = (node.load.bytes / 100 * RELIEF).max(1);
            held.retain(|entry| self.entries[*entry].bytes > 0);
            held.sort_by_key(|entry| Reverse(self.entries[*entry].bytes));
            let mut moved = 0;
            let mut too_large = Vec::new();
            for entry in held {
                let bytes = self.entries[entry].bytes;
                if moved + bytes > goal {
                    too_large.push(entry);
                } else if self.move_off_disk(entry, from) {
                    moved += bytes;
                }
            }
            // If the small replicas free too little, the smallest of the others goes.
            while moved * 2 < goal
                && let Some(entry) = too_large.pop()
            {
                if self.move_off_disk(entry, from) {
                    moved += self.entries[entry].bytes;
                }
            }
        }
    }

    fn move_off_disk(&mut self, entry: EntryIndex, from: NodeIndex) -> bool {
        let replicas = &self.entries[entry].replicas;
        let allowed =
            self.targets.iter().filter(|(rack, _)| self.ranking.keeps_racks(replicas, from, **rack));
        let mut candidates: Vec<NodeIndex> = allowed.flat_map(|(_, nodes)| nodes).copied().collect();
        if !self.ranking.nodes()[from].state.is_full {
            // Otherwise disks that all grow towards the limit would pass their replicas around.
            candidates.retain(|to| {
                self.has_room(entry, *to, SPREAD_RESERVE) && self.is_first_move(entry, from, *to)
            });
        }
        self.repair(entry, from, candidates, PlacementRule::Disk)
    }

    /// Moves the replica on `from` to the best of `candidates`. Returns `false` if none has room for it.
    fn repair(
        &mut self,
        entry: EntryIndex,
        from: NodeIndex,
        mut candidates: Vec<NodeIndex>,
        rule: PlacementRule,
    ) -> bool {
        candidates.retain(|to| self.has_room(entry, *to, REPAIR_RESERVE));
        if candidates.is_empty() {
            return false;
        }
        let Entry { tp, bytes, replicas, .. } = &self.entries[entry];
        let others: Vec<NodeIndex> = replicas.iter().copied().filter(|index| *index != from).collect();
        let leads = self.ranking.leader(replicas.iter().copied()) == Some(from);
        let seed = entry as u64;
        let replica = NewReplica {
            topic: tp.topic,
            bytes: *bytes,
            others: &others,
            replicas: replicas.len(),
            leads,
            seed,
        };
        let Some(to) = self.ranking.best(replica, candidates.into_iter()) else { return false };
        self.replace(entry, from, to, rule);
        true
    }

    // ---- leaders ----

    /// The nodes whose leaders are compared. A node with a temporary fault keeps its preferred partitions for its return.
    fn leading_nodes(&self) -> Vec<NodeIndex> {
        (0..self.held.len()).filter(|index| self.is_leading(*index)).collect()
    }

    fn is_leading(&self, index: NodeIndex) -> bool {
        let state = &self.ranking.nodes()[index].state;
        state.may_lead && state.is_well
    }

    /// The partition's preferred leader, if it may hand the partition over.
    fn leader(&self, entry: EntryIndex) -> Option<NodeIndex> {
        let leader = self.ranking.leader(self.entries[entry].replicas.iter().copied());
        leader.filter(|index| self.is_leading(*index))
    }

    fn even_leaders_of_topics(&mut self) {
        let leading = self.leading_nodes();
        let mut start = 0;
        while start < self.entries.len() {
            let topic = self.entries[start].tp.topic;
            let end = start + self.entries[start..].partition_point(|entry| entry.tp.topic == topic);
            self.even_leaders_of_topic(start..end, &leading);
            start = end;
        }
    }

    fn even_leaders_of_topic(&mut self, entries: Range<EntryIndex>, leading: &[NodeIndex]) {
        let topic = self.entries[entries.start].tp.topic;
        let shares = self.ranking.topic(topic);
        let counts = leading.iter().map(|index| shares[*index].leads);
        if counts.clone().max().unwrap_or(0) < counts.min().unwrap_or(0) + 2 {
            return;
        }
        let mut transfers = LeaderTransfers::default();
        for entry in entries {
            transfers.add(self, entry);
        }
        let mut order = leading.to_vec();
        let mut targets: BTreeSet<NodeIndex> = self.targets.values().flatten().copied().collect();
        loop {
            let leads: Vec<u32> = self.ranking.topic(topic).iter().map(|share| share.leads).collect();
            order.sort_by_key(|index| Reverse((leads[*index], self.ranking.nodes()[*index].load.leads)));
            if let Some(chain) = transfers.find_chain(&order, &leads) {
                for (entry, to) in chain {
                    transfers.remove(self, entry);
                    self.prefer(entry, to);
                    transfers.add(self, entry);
                }
                continue;
            }
            let Some(&to) = order.iter().rev().find(|index| targets.contains(index)) else { return };
            if leads[order[0]] < leads[to] + 2 {
                return;
            }
            let sources = order.iter().take_while(|index| leads[**index] >= leads[to] + 2);
            let copy = sources
                .filter_map(|source| transfers.led.get(source))
                .find_map(|led| self.choose_copy(led, to));
            let Some((entry, from)) = copy else {
                targets.remove(&to);
                continue;
            };
            transfers.remove(self, entry);
            self.replace(entry, from, to, PlacementRule::Leaders);
            self.prefer(entry, to);
            transfers.add(self, entry);
        }
    }

    /// Chooses a partition of `led` that is copied to `to` so that `to` leads it. Also returns the node whose replica the
    /// copy replaces.
    fn choose_copy(&self, led: &BTreeSet<EntryIndex>, to: NodeIndex) -> Option<(EntryIndex, NodeIndex)> {
        let mut best = None;
        let mut best_gain = 0.0;
        let mut choices = 0;
        for &entry in led {
            if !self.has_room(entry, to, SPREAD_RESERVE) {
                continue;
            }
            let Some(from) = self.replica_to_replace(entry, to) else { continue };
            let gain = self.ranking.level_difference(from, to).gain(self.entries[entry].bytes);
            if choices == 0 || gain.total_cmp(&best_gain).is_ge() {
                best = Some((entry, from));
                best_gain = gain;
            }
            choices += 1;
            if choices == LEADER_CHOICES {
                break;
            }
        }
        best
    }

    /// The least useful replica of a partition that may move to `to`.
    fn replica_to_replace(&self, entry: EntryIndex, to: NodeIndex) -> Option<NodeIndex> {
        let nodes = self.ranking.nodes();
        let Entry { replicas, bytes, .. } = &self.entries[entry];
        let replaceable = replicas.iter().copied().filter(|from| {
            !nodes[*from].state.is_cordoned
                && self.is_first_move(entry, *from, to)
                && self.ranking.keeps_racks(replicas, *from, nodes[to].rack)
        });
        self.ranking.worst(replicas, *bytes, replaceable)
    }

    fn even_all_leaders(&mut self) {
        let tolerance = (self.entries.len() / self.leading_nodes().len().max(1) / LEADERS_TOLERANCE).max(1);
        loop {
            let before = self.steps;
            for entry in 0..self.entries.len() {
                if let Some(to) = self.less_busy_leader(entry, tolerance) {
                    self.prefer(entry, to);
                }
            }
            if self.steps == before {
                return;
            }
        }
    }

    /// A replica whose node leads fewer partitions than the leader's: by more than `tolerance` in all, and in this topic.
    fn less_busy_leader(&mut self, entry: EntryIndex, tolerance: usize) -> Option<NodeIndex> {
        let leader = self.leader(entry)?;
        let nodes = self.ranking.nodes();
        let Entry { tp, replicas, .. } = &self.entries[entry];
        let mut others = Vec::new();
        for &index in replicas {
            let leads = nodes[index].load.leads;
            if leads + tolerance < nodes[leader].load.leads && self.is_leading(index) {
                others.push((leads, index));
            }
        }
        if others.is_empty() {
            return None;
        }
        let shares = self.ranking.topic(tp.topic);
        others.retain(|(_, index)| shares[*index].leads < shares[leader].leads);
        others.into_iter().min().map(|(_, index)| index)
    }

    // ---- load ----

    fn spread_load(&mut self) {
        let filters: Vec<MoveFilter> = self.entries.iter().map(|entry| self.move_filter(entry)).collect();
        // Large gains come first. Otherwise old nodes would exchange replicas while they fill a new one.
        for factor in [8.0, 4.0, 2.0, 1.0] {
            while self.try_each_replica(&filters, factor * MARGIN) {}
        }
    }

    fn move_filter(&self, entry: &Entry) -> MoveFilter {
        let replicas = &entry.replicas;
        let most_risk =
            replicas.iter().map(|index| self.ranking.risk_of(*index, replicas)).max().unwrap_or(0);
        let mut racks = self.targets.keys();
        let may_change_racks =
            racks.any(|rack| self.ranking.rack_risk(*rack, replicas, replicas.len()) <= most_risk);
        MoveFilter { bytes: entry.bytes, may_change_racks }
    }

    /// Looks at each replica once, always at one of the fullest node, and moves it if that gains more than `margin`.
    /// Returns whether any has moved.
    fn try_each_replica(&mut self, filters: &[MoveFilter], margin: f64) -> bool {
        let before = self.steps;
        let mut unseen: Vec<Range<usize>> = self.held.iter().map(|held| 0..held.len()).collect();
        loop {
            let sources = (0..unseen.len()).filter(|index| !unseen[*index].is_empty());
            let fullest = sources.max_by_key(|index| self.ranking.total_load(*index).to_bits());
            let Some(from) = fullest else { return self.steps > before };
            let emptier = self.emptier_nodes(from, margin);
            if emptier.is_empty() {
                unseen[from] = 0..0;
            }
            for position in unseen[from].by_ref() {
                let entry = self.held[from][position];
                if let Some(to) = self.emptiest_target(entry, filters[entry], from, &emptier, margin) {
                    self.replace(entry, from, to, PlacementRule::Load);
                    break;
                }
            }
        }
    }

    fn emptier_nodes(&self, from: NodeIndex, margin: f64) -> Vec<EmptierNodes> {
        let mut emptier = Vec::new();
        for (&rack, nodes) in &self.targets {
            let differences = nodes.iter().map(|to| (*to, self.ranking.level_difference(from, *to)));
            let differences: Vec<_> =
                differences.filter(|(_, difference)| difference.most_gain() > margin).collect();
            if !differences.is_empty() {
                emptier.push(EmptierNodes { rack, differences });
            }
        }
        emptier
    }

    fn emptiest_target(
        &mut self,
        entry: EntryIndex,
        filter: MoveFilter,
        from: NodeIndex,
        candidates: &[EmptierNodes],
        margin: f64,
    ) -> Option<NodeIndex> {
        let mut best = None;
        let mut best_gain = margin;
        for EmptierNodes { rack, differences } in candidates {
            let is_allowed = *rack == self.ranking.nodes()[from].rack
                || filter.may_change_racks
                    && self.ranking.keeps_racks(&self.entries[entry].replicas, from, *rack);
            if !is_allowed {
                continue;
            }
            for &(to, difference) in differences {
                let gain = difference.gain(filter.bytes);
                if gain > best_gain
                    && self.entries[entry].replicas.contains(&from)
                    && self.has_room(entry, to, SPREAD_RESERVE)
                    && self.is_first_move(entry, from, to)
                    && self.keeps_leaders(entry, from, to)
                {
                    best = Some(to);
                    best_gain = gain;
                }
            }
        }
        best
    }

    /// Whether the topic's leaders are at least as even as before when the replica on `from` goes to `to`.
    fn keeps_leaders(&mut self, entry: EntryIndex, from: NodeIndex, to: NodeIndex) -> bool {
        let Entry { tp, replicas, .. } = &self.entries[entry];
        let old = self.ranking.leader(replicas.iter().copied());
        let new = self.ranking.leader(replicas.iter().map(|index| if *index == from { to } else { *index }));
        if old == new {
            return true;
        }
        let (Some(old), Some(new)) = (old, new) else { return false };
        let shares = self.ranking.topic(tp.topic);
        shares[new].leads < shares[old].leads
    }

    // ---- changes ----

    /// Whether `to` can get a replica of this partition and keep `reserve` percent of its capacity free.
    fn has_room(&self, entry: EntryIndex, to: NodeIndex, reserve: u64) -> bool {
        let entry = &self.entries[entry];
        let fits = entry.before.contains(&to) || entry.bytes <= self.room[to];
        entry.may_copy
            && !entry.replicas.contains(&to)
            && fits
            && !self.failed.contains(&(entry.tp, self.ranking.nodes()[to].state.id))
            && self.ranking.keeps_reserve(to, entry.bytes, reserve)
    }

    /// Whether the replica on `from` has not just come there, and `to` has not just given one away.
    fn is_first_move(&self, entry: EntryIndex, from: NodeIndex, to: NodeIndex) -> bool {
        let moved = &self.entries[entry].moved;
        !moved.contains(&from) && !moved.contains(&to)
    }

    fn replace(&mut self, entry: EntryIndex, from: NodeIndex, to: NodeIndex, rule: PlacementRule) {
        self.held[to].push(entry);
        let changed = &mut self.entries[entry];
        assert!(changed.may_copy, "{}: only the order of the replicas may change", changed.tp);
        assert!(!changed.replicas.contains(&to), "{}: a node gets a second replica", changed.tp);
        if !changed.before.contains(&to) {
            self.room[to] -= changed.bytes;
        }
        if !changed.before.contains(&from) {
            self.room[from] += changed.bytes;
        }
        changed.rule = Some(changed.rule.map_or(rule, |earlier| earlier.min(rule)));
        let replicas =
            changed.replicas.iter().map(|index| if *index == from { to } else { *index }).collect();
        self.set_replicas(entry, replicas);
    }

    /// Makes one of the replicas the preferred leader.
    fn prefer(&mut self, entry: EntryIndex, to: NodeIndex) {
        let mut replicas = self.entries[entry].replicas.clone();
        let nodes = self.ranking.nodes();
        let old =
            replicas.iter().position(|index| nodes[*index].state.may_lead).expect("the new one may lead");
        let new = replicas.iter().position(|index| *index == to).expect("it has a replica");
        replicas.swap(old, new);
        self.set_replicas(entry, replicas);
    }

    fn set_replicas(&mut self, entry: EntryIndex, replicas: Vec<NodeIndex>) {
        let entry = &mut self.entries[entry];
        self.ranking.change(entry.tp.topic, entry.bytes, &entry.replicas, &replicas);
        entry.replicas = replicas;
        self.steps += 1;
    }
}

/// The changes of leader that are possible in one topic without a copy.
#[derive(Debug, Default)]
struct LeaderTransfers {
    /// The partitions of each preferred leader.
    led: BTreeMap<NodeIndex, BTreeSet<EntryIndex>>,
    /// The partitions that one node can hand to another.
    between: BTreeMap<(NodeIndex, NodeIndex), BTreeSet<EntryIndex>>,
}

impl LeaderTransfers {
    fn add(&mut self, plan: &Plan<'_>, entry: EntryIndex) {
        let Some(leader) = plan.leader(entry) else { return };
        self.led.entry(leader).or_default().insert(entry);
        for &to in plan.entries[entry].replicas.iter().filter(|to| **to != leader && plan.is_leading(**to)) {
            self.between.entry((leader, to)).or_default().insert(entry);
        }
    }

    fn remove(&mut self, plan: &Plan<'_>, entry: EntryIndex) {
        let Some(leader) = plan.leader(entry) else { return };
        self.led.entry(leader).or_default().remove(&entry);
        for &to in &plan.entries[entry].replicas {
            if let Some(entries) = self.between.get_mut(&(leader, to)) {
                entries.remove(&entry);
            }
        }
    }

    /// Finds transfers, each to the node that makes the next one, that begin at a node with at least two leaders more than
    /// the last has. Without such a chain, no order of the replicas is more even.
    /// `order` has the nodes with the most `leads` first.
    fn find_chain(&self, order: &[NodeIndex], leads: &[u32]) -> Option<Vec<(EntryIndex, NodeIndex)>> {
        let fewest = leads[*order.last()?];
        // A node that was of no use to one source is of none to the next, which has no more leaders.
        let mut is_seen = vec![false; leads.len()];
        let mut reached_by: Vec<Option<(NodeIndex, EntryIndex)>> = vec![None; leads.len()];
        for &source in order.iter().take_while(|source| leads[**source] >= fewest + 2) {
            if is_seen[source] {
                continue;
            }
            is_seen[source] = true;
            let mut last = source;
            let mut queue = VecDeque::from([source]);
            while leads[last] > fewest
                && let Some(from) = queue.pop_front()
            {
                for (&(_, to), entries) in self.between.range((from, 0)..(from + 1, 0)) {
                    if is_seen[to] {
                        continue;
                    }
                    let Some(&entry) = entries.first() else { continue };
                    is_seen[to] = true;
                    reached_by[to] = Some((from, entry));
                    queue.push_back(to);
                    if leads[to] < leads[last] {
                        last = to;
                    }
                }
            }
            if leads[last] + 2 <= leads[source] {
                let mut chain = Vec::new();
                while let Some((from, entry)) = reached_by[last] {
                    chain.push((entry, last));
                    last = from;
                }
                return Some(chain);
            }
        }
        None
    }
}
