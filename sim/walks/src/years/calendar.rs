//! The events of a walk: which one comes when, and what it does to the cluster.
//!
//! Each year is a shuffled deck with one card for each day, so that every seed has the same mix. Some events have
//! sequels, such as the return of a zone. A quarter of all events is disturbed by a second, small one.
//!
//! With fewer than three racks, a node restarts in place of a zone. Topics have 1, 2, 3 or 5 replicas, and from one
//! partition to a fiftieth of all, or to two for each node.

use super::{DAY_MS, Shape};
use crate::cluster::{Cluster, HOUR_MS, MINUTE_MS, Process, SECOND_MS, partition_name, rack_name};
use crate::rng::Rng;
use crate::world::mix;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use strandline_core::controller::placement;
use strandline_metadata::Command;
use strandline_metadata::command::tp;
use strandline_record::{BrokerId, TopicId, TopicPartition};

/// Size of a disk. One node in ten has half of it.
const DISK_BYTES: u64 = 2_000_000_000_000;
/// Largest average size of a topic's partitions.
const PARTITION_BYTES_MAX: u64 = DISK_BYTES / 50;
/// Factor between the smallest and the largest partitions of new topics.
const WEIGHT_MAX: u64 = 16_383;
/// Share of the usable space that the topics take at the start, and beyond which they do not grow.
const START_PERCENT: u64 = 45;
const GROWTH_PERCENT_MAX: u64 = 60;

/// Relative sizes of racks.
const RACK_WEIGHTS: [usize; 5] = [3, 5, 4, 6, 4];

/// The events of one year, and how often each occurs.
const DECK: [(Event, usize); 18] = [
    (Event::TopicCreated, 50),
    (Event::PartitionsAdded, 20),
    (Event::TopicResized, 70),
    (Event::TopicDeleted, 50),
    (Event::NodeJoins, 24),
    (Event::NodeLeaves, 12),
    (Event::NodeDies, 12),
    (Event::DiskFills, 6),
    (Event::DiskIsLost, 6),
    (Event::NodeIsDrained, 4),
    (Event::LeadersAreDrained, 4),
    (Event::PartitionIsPinned, 6),
    (Event::LeaderIsChosen, 6),
    (Event::NodeRestarts, 50),
    (Event::ControllerChanges, 35),
    (Event::ZoneFailsForMinutes, 6),
    (Event::ZoneFailsForHours, 2),
    (Event::ZoneFailsForDays, 2),
];

/// The small events, in the ratio of their occurrence.
const DISTURBANCES: [Timer; 9] = [
    Timer::RestartNode,
    Timer::RestartNode,
    Timer::ChangeController,
    Timer::ChangeController,
    Timer::DeleteTopic,
    Timer::DeleteTopic,
    Timer::Pin,
    Timer::Elect,
    Timer::Cancel,
];

/// Something that happens to the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    /// The first nodes start, rack after rack.
    #[default]
    ClusterForms,
    /// Topics are created, without records.
    TopicCreated,
    /// A topic gets more partitions, without records.
    PartitionsAdded,
    /// New partitions reach their size.
    TopicFills,
    /// The partitions of a topic grow or shrink.
    TopicResized,
    /// A topic is deleted.
    TopicDeleted,
    /// An empty node joins. One in six has no rack.
    NodeJoins,
    /// An operator removes a node that runs.
    NodeLeaves,
    /// A node fails for good. Three of four are never removed.
    NodeDies,
    /// An operator removes the node that has died.
    DeadNodeRemoved,
    /// Another program fills a disk, for some days.
    DiskFills,
    /// That program's files are deleted.
    DiskIsFreed,
    /// A disk is lost. An operator runs `cluster replace-node`, and starts the node again.
    DiskIsLost,
    /// An operator drains a node, for some days.
    NodeIsDrained,
    /// An operator drains a node of its leaders, for some days.
    LeadersAreDrained,
    /// An operator cancels all drains and ordered moves.
    OrdersAreCancelled,
    /// An operator moves a partition to any nodes.
    PartitionIsPinned,
    /// An operator chooses the leader of a partition.
    LeaderIsChosen,
    /// A node is stopped, is killed or loses power, and is back within five minutes.
    NodeRestarts,
    /// Another voter becomes Raft's leader.
    ControllerChanges,
    /// A zone is away for too short a time to be replaced.
    ZoneFailsForMinutes,
    /// A zone is away, and returns whether or not the cluster has come to rest.
    ZoneFailsForHours,
    /// A zone is away until days after the cluster has come to rest.
    ZoneFailsForDays,
    /// The zone that was away for hours or days is back.
    ZoneReturns,
}

impl Event {
    /// Whether the cluster has the same nodes and topics afterwards as before.
    pub(super) fn is_passing(self) -> bool {
        matches!(self, Event::NodeRestarts | Event::ControllerChanges | Event::ZoneFailsForMinutes)
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Event::ClusterForms => "the cluster forms",
            Event::TopicCreated => "a topic is created",
            Event::PartitionsAdded => "partitions are added",
            Event::TopicFills => "new partitions fill",
            Event::TopicResized => "a topic grows or shrinks",
            Event::TopicDeleted => "a topic is deleted",
            Event::NodeJoins => "a node joins",
            Event::NodeLeaves => "a node leaves",
            Event::NodeDies => "a node dies",
            Event::DeadNodeRemoved => "a dead node is removed",
            Event::DiskFills => "a disk fills",
            Event::DiskIsFreed => "a full disk is freed",
            Event::DiskIsLost => "a disk is lost",
            Event::NodeIsDrained => "a node is drained",
            Event::LeadersAreDrained => "leaders are drained",
            Event::OrdersAreCancelled => "orders are cancelled",
            Event::PartitionIsPinned => "a partition is pinned",
            Event::LeaderIsChosen => "a leader is chosen",
            Event::NodeRestarts => "a node restarts",
            Event::ControllerChanges => "the controller changes",
            Event::ZoneFailsForMinutes => "a zone fails for minutes",
            Event::ZoneFailsForHours => "a zone fails for hours",
            Event::ZoneFailsForDays => "a zone fails for days",
            Event::ZoneReturns => "a zone returns",
        })
    }
}

/// The next event, and the earliest time for it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub event: Event,
    pub due_ms: u64,
}

/// A small event in the course of an episode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    Start(BrokerId),
    RestartNode,
    ChangeController,
    DeleteTopic,
    Pin,
    Elect,
    Cancel,
}

#[derive(Debug)]
struct Topic {
    id: TopicId,
    name: String,
    partitions: u64,
    replicas: u64,
    /// Average size of a partition once it has filled.
    partition_bytes: u64,
    is_filled: bool,
}

impl Topic {
    fn stored_bytes(&self) -> u64 {
        self.partitions * self.replicas * self.partition_bytes
    }
}

pub(super) struct Calendar {
    shape: Shape,
    rng: Rng,
    /// The intended number of nodes in each rack.
    rack_sizes: Vec<usize>,
    day: u64,
    deck: Vec<Event>,
    /// Events that come before the next card, each with the pause before it.
    sequels: VecDeque<(Event, u64)>,
    timers: BTreeSet<(u64, Timer)>,
    interrupts_at_ms: Option<u64>,
    topics: Vec<Topic>,
    /// The nodes that the last death, full disk or failure of a zone has hit.
    victims: Vec<BrokerId>,
    /// Size of a partition of weight 1. It is chosen when topics fill in a cluster that holds little.
    unit_bytes: u64,
}

impl Calendar {
    pub fn new(shape: Shape) -> Self {
        let mut rng = Rng::new(shape.seed);
        let drawn = rng.pick(&[3, 3, 3, 3, 3, 4, 4, 5, 2, 1]);
        let racks = shape.racks.unwrap_or(drawn).min(shape.nodes);
        let first = rng.index(RACK_WEIGHTS.len());
        let weights: Vec<usize> = RACK_WEIGHTS.into_iter().cycle().skip(first).take(racks).collect();
        let mut rack_sizes = vec![1; racks];
        for _ in racks..shape.nodes {
            let smallest = (0..racks).min_by_key(|rack| rack_sizes[*rack] * 60 / weights[*rack]);
            rack_sizes[smallest.expect("there is a rack")] += 1;
        }
        Calendar {
            shape,
            rng,
            rack_sizes,
            day: 0,
            deck: Vec::new(),
            sequels: VecDeque::from([(Event::ClusterForms, 0), (Event::TopicCreated, 0)]),
            timers: BTreeSet::new(),
            interrupts_at_ms: None,
            topics: Vec::new(),
            victims: Vec::new(),
            unit_bytes: 0,
        }
    }

    pub fn rack_sizes(&self) -> Vec<usize> {
        self.rack_sizes.clone()
    }

    /// The time at which the present episode ends even if the cluster is busy.
    pub fn interrupts_at_ms(&self) -> Option<u64> {
        self.interrupts_at_ms
    }

    /// The time of the next small event that is no consequence of the present one.
    pub fn disturbs_at_ms(&self) -> Option<u64> {
        self.timers.iter().find(|(_, timer)| !matches!(timer, Timer::Start(_))).map(|(at_ms, _)| *at_ms)
    }

    pub fn next_timer_ms(&self) -> Option<u64> {
        self.timers.first().map(|(at_ms, _)| *at_ms).into_iter().chain(self.interrupts_at_ms).min()
    }

    /// Returns the next event, or `None` at the end of the walk.
    pub fn next(&mut self, cluster: &Cluster) -> Option<Entry> {
        if let Some((event, pause_ms)) = self.sequels.pop_front() {
            return Some(Entry { event, due_ms: cluster.now_ms() + pause_ms });
        }
        if self.day == self.shape.days {
            return None;
        }
        if self.deck.is_empty() {
            self.deck = DECK.iter().flat_map(|(event, count)| std::iter::repeat_n(*event, *count)).collect();
        }
        let index = self.rng.index(self.deck.len());
        let card = self.deck.swap_remove(index);
        let due_ms = self.day * DAY_MS + self.rng.within(0..=DAY_MS);
        self.day += 1;
        Some(Entry { event: self.possible(card, cluster), due_ms })
    }

    /// Replaces an event that would take the cluster too far from its shape, or that it could not survive.
    fn possible(&self, card: Event, cluster: &Cluster) -> Event {
        let nodes = fit_nodes(cluster).len();
        let is_zone_failure = (Event::ZoneFailsForMinutes..=Event::ZoneFailsForDays).contains(&card);
        match card {
            Event::TopicCreated | Event::PartitionsAdded if self.free_partitions() == 0 => {
                Event::TopicDeleted
            }
            Event::PartitionsAdded | Event::TopicResized | Event::TopicDeleted if self.topics.is_empty() => {
                Event::TopicCreated
            }
            Event::NodeJoins if nodes >= self.shape.nodes + self.node_margin() => Event::NodeLeaves,
            Event::NodeLeaves if nodes <= self.nodes_min() => Event::NodeJoins,
            _ if is_zone_failure && live_racks(cluster).len() < 3 => Event::NodeRestarts,
            _ => card,
        }
    }

    fn node_margin(&self) -> usize {
        (self.shape.nodes / 10).max(1)
    }

    fn nodes_min(&self) -> usize {
        (self.shape.nodes - self.node_margin()).max(3)
    }

    /// Lets an event happen, and returns the name of the topic, node or zone that it concerns.
    pub fn begin(&mut self, event: Event, cluster: &mut Cluster) -> String {
        self.interrupts_at_ms = None;
        // An interrupted episode leaves moves unfinished.
        cluster.disks.traffic.excused = cluster.image().new_replicas.keys().copied().collect();
        if event != Event::ClusterForms && self.rng.one_in(4) {
            let at_ms = cluster.now_ms() + self.rng.magnitude(2 * HOUR_MS / SECOND_MS) * SECOND_MS;
            let timer = self.rng.pick(&DISTURBANCES);
            self.timers.insert((at_ms, timer));
        }
        match event {
            Event::ClusterForms => self.form(cluster),
            Event::TopicCreated => self.create_topics(cluster),
            Event::PartitionsAdded => self.add_partitions(cluster),
            Event::TopicFills => self.fill_topics(cluster),
            Event::TopicResized => self.resize_topic(cluster),
            Event::TopicDeleted => self.delete_topic(cluster),
            Event::NodeJoins => self.add_node(cluster),
            Event::NodeLeaves => {
                let id = self.rng.pick(&fit_nodes(cluster));
                cluster.remove(id);
                node_name(id, cluster)
            }
            Event::NodeDies => self.kill_node(cluster),
            Event::DeadNodeRemoved => {
                cluster.remove(self.victims[0]);
                node_name(self.victims[0], cluster)
            }
            Event::DiskFills => {
                let id = self.victim(cluster);
                cluster.set_foreign_files(id, true);
                self.victims = vec![id];
                self.lasts_for_days(Event::DiskIsFreed);
                node_name(id, cluster)
            }
            Event::DiskIsFreed => {
                cluster.set_foreign_files(self.victims[0], false);
                node_name(self.victims[0], cluster)
            }
            Event::DiskIsLost => {
                let id = self.victim(cluster);
                cluster.lose_disk(id);
                node_name(id, cluster)
            }
            Event::NodeIsDrained | Event::LeadersAreDrained => {
                let id = self.victim(cluster);
                let is_accepted =
                    if event == Event::NodeIsDrained { cluster.drain(id) } else { cluster.drain_leaders(id) };
                if is_accepted {
                    self.lasts_for_days(Event::OrdersAreCancelled);
                }
                node_name(id, cluster)
            }
            Event::OrdersAreCancelled => {
                cluster.cancel_orders();
                "all".to_owned()
            }
            Event::PartitionIsPinned => self.pin(cluster),
            Event::LeaderIsChosen => self.elect(cluster),
            Event::NodeRestarts => self.restart_node(cluster),
            Event::ControllerChanges => self.change_controller(cluster),
            Event::ZoneFailsForMinutes | Event::ZoneFailsForHours | Event::ZoneFailsForDays => {
                self.fail_zone(event, cluster)
            }
            Event::ZoneReturns => {
                let away = std::mem::take(&mut self.victims);
                for id in &away {
                    // The nodes of a zone do not all need the same time to start.
                    self.start_later(*id, 2 * MINUTE_MS, cluster);
                }
                format!("{} nodes", away.len())
            }
        }
    }

    /// Runs the timers that are due, and returns whether there were any.
    pub fn run_timers(&mut self, cluster: &mut Cluster) -> bool {
        let mut has_run = false;
        while let Some(&(at_ms, timer)) = self.timers.first()
            && at_ms <= cluster.now_ms()
        {
            self.timers.pop_first();
            has_run = true;
            match timer {
                Timer::Start(id) => cluster.start(id),
                Timer::RestartNode => drop(self.restart_node(cluster)),
                Timer::ChangeController => drop(self.change_controller(cluster)),
                Timer::DeleteTopic if self.topics.len() > 1 => drop(self.delete_topic(cluster)),
                Timer::DeleteTopic => {}
                Timer::Pin => drop(self.pin(cluster)),
                Timer::Elect => drop(self.elect(cluster)),
                Timer::Cancel => {
                    cluster.cancel_orders();
                    cluster.disks.excuse_moves();
                }
            }
        }
        has_run
    }

    /// Lets a topic be created while the present trouble lasts, and ends the trouble days later.
    fn lasts_for_days(&mut self, end: Event) {
        self.sequels.push_back((Event::TopicCreated, HOUR_MS));
        self.sequels.push_back((end, self.rng.within(DAY_MS..=3 * DAY_MS)));
    }

    /// Picks a partition that is moving, or else any.
    fn partition(&mut self, cluster: &Cluster) -> Option<TopicPartition> {
        if let Some(moving) = cluster.image().new_replicas.keys().next() {
            return Some(*moving);
        }
        let topic = self.topics.get(self.rng.index(self.topics.len().max(1)))?;
        Some(tp(topic.id, self.rng.index(topic.partitions as usize) as i32))
    }

    fn pin(&mut self, cluster: &mut Cluster) -> String {
        let Some(tp) = self.partition(cluster) else { return "nothing".to_owned() };
        let mut nodes = fit_nodes(cluster);
        nodes.retain(|id| cluster.image().takes_replicas(*id));
        let replicas = cluster.image().intended_replicas(tp);
        if nodes.len() >= replicas {
            let target = (0..replicas).map(|_| nodes.swap_remove(self.rng.index(nodes.len()))).collect();
            cluster.reassign(tp, target);
            cluster.disks.excuse_order(tp);
        }
        partition_name(cluster.image(), tp)
    }

    fn elect(&mut self, cluster: &mut Cluster) -> String {
        let Some(tp) = self.partition(cluster) else { return "nothing".to_owned() };
        cluster.elect_follower(tp, self.rng.index(60));
        cluster.disks.excuse_order(tp);
        partition_name(cluster.image(), tp)
    }

    fn form(&mut self, cluster: &mut Cluster) -> String {
        for (rack, size) in self.rack_sizes().into_iter().enumerate() {
            for _ in 0..size {
                cluster.join(Some(rack), self.disk_bytes());
            }
        }
        format!("{} nodes", self.shape.nodes)
    }

    fn disk_bytes(&mut self) -> u64 {
        if self.rng.one_in(10) { DISK_BYTES / 2 } else { DISK_BYTES }
    }

    /// Adds a node to the rack that lacks most, or to any.
    fn add_node(&mut self, cluster: &mut Cluster) -> String {
        let mut missing: Vec<i64> = self.rack_sizes.iter().map(|size| *size as i64).collect();
        for rack in cluster.nodes.values().filter(|node| node.is_fit()).filter_map(|node| node.rack) {
            missing[rack] -= 1;
        }
        let any = self.rng.index(missing.len());
        let neediest = (0..missing.len()).filter(|rack| missing[*rack] > 0).max_by_key(|rack| missing[*rack]);
        let rack = (!self.rng.one_in(6)).then_some(neediest.unwrap_or(any));
        let id = cluster.join(rack, self.disk_bytes());
        node_name(id, cluster)
    }

    /// Picks a node that is up. One in four is the controller, however large the cluster is.
    fn victim(&mut self, cluster: &Cluster) -> BrokerId {
        let fit = fit_nodes(cluster);
        let any = self.rng.pick(&fit);
        let is_controller = self.rng.one_in(4);
        cluster.controller_id().filter(|id| is_controller && fit.contains(id)).unwrap_or(any)
    }

    fn kill_node(&mut self, cluster: &mut Cluster) -> String {
        if fit_nodes(cluster).len() <= self.nodes_min() {
            self.sequels.push_back((Event::NodeJoins, HOUR_MS));
        }
        if self.rng.one_in(4) {
            self.sequels.push_back((Event::DeadNodeRemoved, HOUR_MS));
        }
        let id = self.victim(cluster);
        self.victims = vec![id];
        cluster.stop(id, Process::Silent);
        node_name(id, cluster)
    }

    fn restart_node(&mut self, cluster: &mut Cluster) -> String {
        let id = self.victim(cluster);
        let process = self.rng.pick(&[Process::Stopping, Process::Ended, Process::Silent]);
        // A controlled shutdown needs a controller, and the time to hand over.
        let is_controlled = process == Process::Stopping && cluster.has_majority_without(&[id]);
        if is_controlled {
            cluster.stop(id, Process::Stopping);
            self.timers.insert((cluster.now_ms() + 5 * MINUTE_MS, Timer::Start(id)));
        } else {
            cluster.stop(id, if process == Process::Silent { process } else { Process::Ended });
            self.start_later(id, 5 * MINUTE_MS, cluster);
        }
        node_name(id, cluster)
    }

    fn start_later(&mut self, id: BrokerId, within_ms: u64, cluster: &Cluster) {
        // Starts share their moments, because each moment costs the controller a step.
        let at_ms = cluster.now_ms() + within_ms * self.rng.within(1..=4) / 4;
        self.timers.insert((at_ms, Timer::Start(id)));
    }

    fn change_controller(&mut self, cluster: &mut Cluster) -> String {
        let voters: Vec<BrokerId> = cluster.membership().voters.iter().copied().collect();
        let id = self.rng.pick(&voters);
        cluster.depose(Some(id));
        format!("node {id}")
    }

    fn fail_zone(&mut self, event: Event, cluster: &mut Cluster) -> String {
        let rack = Some(self.rng.pick(&live_racks(cluster)));
        let mut nodes = fit_nodes(cluster);
        nodes.retain(|id| cluster.nodes[id].rack == rack);
        for id in &nodes {
            cluster.stop(*id, Process::Silent);
        }
        self.victims = nodes.clone();
        match event {
            Event::ZoneFailsForMinutes => {
                for id in nodes {
                    self.start_later(id, 10 * MINUTE_MS, cluster);
                }
            }
            Event::ZoneFailsForHours => {
                self.interrupts_at_ms = Some(cluster.now_ms() + self.rng.within(HOUR_MS..=6 * HOUR_MS));
                self.sequels.push_back((Event::ZoneReturns, 0));
            }
            _ => self.lasts_for_days(Event::ZoneReturns),
        }
        rack_name(rack)
    }

    fn stored_bytes(&self) -> u64 {
        self.topics.iter().map(Topic::stored_bytes).sum()
    }

    fn free_partitions(&self) -> u64 {
        self.shape.partitions as u64 - self.topics.iter().map(|topic| topic.partitions).sum::<u64>()
    }

    fn topic_partitions_max(&self) -> u64 {
        (self.shape.partitions as u64 / 50).max(2 * self.shape.nodes as u64)
    }

    /// Creates a topic, and further ones while the cluster lacks more partitions than a topic may have.
    fn create_topics(&mut self, cluster: &mut Cluster) -> String {
        let known = self.topics.len();
        let is_start = self.day == 0;
        let slack = if is_start { 0 } else { self.topic_partitions_max() };
        let mut is_wanted = self.free_partitions() > 0;
        while is_wanted && self.create_topic(cluster) {
            is_wanted = self.free_partitions() > slack;
        }
        let created = &self.topics[known..];
        if !created.is_empty() {
            self.sequels.push_front((Event::TopicFills, HOUR_MS));
        }
        match created {
            [topic] => format!("{} with {} partitions", topic.name, topic.partitions),
            _ => format!("{} topics", created.len()),
        }
    }

    fn create_topic(&mut self, cluster: &mut Cluster) -> bool {
        let partitions = self.rng.magnitude(self.topic_partitions_max()).min(self.free_partitions());
        let wanted = self.rng.pick(&[3, 3, 3, 3, 3, 3, 3, 1, 2, 5]);
        let replicas = if wanted > self.nodes_min() { 3 } else { wanted };
        let seed = self.rng.number();
        let Some(id) = cluster.create_topic(partitions as usize, replicas, seed) else { return false };
        let name = cluster.image().topics[&id].name.to_string();
        let replicas = replicas as u64;
        self.topics.push(Topic { id, name, partitions, replicas, partition_bytes: 0, is_filled: false });
        true
    }

    fn add_partitions(&mut self, cluster: &mut Cluster) -> String {
        let free = self.free_partitions();
        let index = self.rng.index(self.topics.len());
        let topic = &mut self.topics[index];
        let more = self.rng.within(1..=topic.partitions).min(free);
        let seed = self.rng.number();
        let placed =
            placement::place(cluster.image(), Some(topic.id), more as usize, topic.replicas as usize, seed);
        let Ok(assignments) = placed else { return topic.name.clone() };
        if cluster.order(&Command::AddPartitions {
            topic: topic.id,
            expected: topic.partitions as i32,
            assignments,
        }) {
            // The same records spread over more partitions.
            topic.partition_bytes = topic.partition_bytes * topic.partitions / (topic.partitions + more);
            topic.partitions += more;
            topic.is_filled = false;
            self.sequels.push_front((Event::TopicFills, HOUR_MS));
        }
        format!("{more} to {}", topic.name)
    }

    fn fill_topics(&mut self, cluster: &mut Cluster) -> String {
        let unfilled: Vec<usize> =
            (0..self.topics.len()).filter(|index| !self.topics[*index].is_filled).collect();
        let weights: Vec<u64> = unfilled.iter().map(|_| self.rng.magnitude(WEIGHT_MAX)).collect();
        let replicas =
            unfilled.iter().map(|index| self.topics[*index].partitions * self.topics[*index].replicas);
        let units: u64 = replicas.zip(&weights).map(|(replicas, weight)| replicas * weight).sum();
        let start_bytes = usable_bytes(cluster) / 100 * START_PERCENT;
        // A cluster with few topics may have lost its only large one.
        if self.stored_bytes() < start_bytes / 2 {
            self.unit_bytes = (start_bytes - self.stored_bytes()) / units.max(1);
        }
        for (&index, weight) in unfilled.iter().zip(weights) {
            let known_bytes = self.topics[index].partition_bytes;
            let bytes = if known_bytes > 0 { known_bytes } else { self.unit_bytes.saturating_mul(weight) };
            self.resize(index, bytes, cluster);
        }
        match unfilled[..] {
            [index] => self.topics[index].name.clone(),
            _ => format!("{} topics", unfilled.len()),
        }
    }

    fn resize_topic(&mut self, cluster: &mut Cluster) -> String {
        let index = self.rng.index(self.topics.len());
        let percent = self.rng.pick(&[25, 50, 75, 125, 150, 200, 300]);
        self.resize(index, self.topics[index].partition_bytes * percent / 100, cluster);
        format!("{} to {percent} %", self.topics[index].name)
    }

    /// Gives a topic's partitions this average size, as far as the cluster has space. Each gets 50 % to 150 % of it.
    fn resize(&mut self, index: usize, partition_bytes: u64, cluster: &mut Cluster) {
        let free_bytes =
            (usable_bytes(cluster) / 100 * GROWTH_PERCENT_MAX).saturating_sub(self.stored_bytes());
        let topic = &mut self.topics[index];
        let possible_bytes = topic.partition_bytes + free_bytes / (topic.partitions * topic.replicas);
        topic.partition_bytes = partition_bytes.min(possible_bytes).min(PARTITION_BYTES_MAX);
        topic.is_filled = true;
        for number in 0..topic.partitions {
            let percent = 50 + mix(topic.id.0.as_u64_pair().0.wrapping_add(number)) % 101;
            cluster.disks.resize(tp(topic.id, number as i32), topic.partition_bytes * percent / 100);
        }
    }

    fn delete_topic(&mut self, cluster: &mut Cluster) -> String {
        let index = self.rng.index(self.topics.len());
        let name = self.topics[index].name.clone();
        if cluster.order(&Command::DeleteTopic { id: self.topics[index].id }) {
            self.topics.swap_remove(index);
            cluster.disks.excuse_moves();
        }
        name
    }
}

fn fit_nodes(cluster: &Cluster) -> Vec<BrokerId> {
    cluster.nodes.iter().filter(|(_, node)| node.is_fit()).map(|(id, _)| *id).collect()
}

fn live_racks(cluster: &Cluster) -> Vec<usize> {
    let fit = cluster.nodes.values().filter(|node| node.is_fit());
    let racks: BTreeSet<usize> = fit.filter_map(|node| node.rack).collect();
    racks.into_iter().collect()
}

fn node_name(id: BrokerId, cluster: &Cluster) -> String {
    format!("node {id} in {}", rack_name(cluster.nodes[&id].rack))
}

/// Disk space that three replicas of everything can fill, if three racks or more get at most one each.
fn usable_bytes(cluster: &Cluster) -> u64 {
    let mut racks = BTreeMap::<usize, u64>::new();
    for node in cluster.nodes.values().filter(|node| node.is_fit()) {
        *racks.entry(node.rack.unwrap_or(0)).or_default() += node.disk_bytes;
    }
    let mut sizes: Vec<u64> = racks.into_values().collect();
    sizes.sort_unstable();
    let total: u64 = sizes.iter().sum();
    let [.., _, second, largest] = sizes[..] else { return total };
    // The largest rack holds one replica at most, and the two largest hold two.
    let replica_bytes = (total / 3).min((total - largest) / 2).min(total - largest - second);
    3 * replica_bytes
}
