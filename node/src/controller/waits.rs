//! The reasons why work on replicas makes no progress, and their remedies. Every command that follows an order shows
//! these reasons.
//!
//! A partition has work while it moves, has another number of replicas than intended, has a replica on a draining
//! node or one that runs and is not in sync, or is led by a node that is drained of its leaders.

use super::Controller;
use super::wording::{list_nodes, list_partitions};
use crate::error::ServeError;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_core::controller::restoration::{self, BrokerConditions};
use strandline_core::controller::{ControllerConfig, reassignment};
use strandline_metadata::{Image, Partition};
use strandline_record::{BrokerId, TopicPartition};
use strandline_wire::v1;

/// The reason why one partition waits. Those that need a person come first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    /// The nodes of all replicas are down.
    NoRunningReplica { topic: Arc<str>, down: Vec<BrokerId> },
    /// No running replica is known to have all records.
    NoLeader { topic: Arc<str>, down: Vec<BrokerId> },
    /// An order of a person needs nodes that are down.
    OrderedNodesDown { topic: Arc<str>, down: Vec<BrokerId> },
    /// Too few replicas are in sync without these nodes.
    NodesDown(Vec<BrokerId>),
    /// The only node that could take a replica is cordoned.
    Cordoned(BrokerId),
    /// The only node that could take a replica, or the leadership, is drained or marked as slow.
    Drained(BrokerId),
    /// The nodes that could take a replica have no room for it, or are slow.
    NoRoom(Vec<BrokerId>),
    /// Every node has a replica, is leaving, or is `down`. The partition can keep `possible` replicas.
    NoNode { topic: Arc<str>, down: Vec<BrokerId>, possible: usize },
    /// The leader should hand over, and there is no other replica.
    OnlyReplica { topic: Arc<str> },
    /// These replicas cannot catch up, because their disks take no records.
    DisksFull(Vec<BrokerId>),
    /// These replicas run, and have yet to catch up.
    OutOfSync(Vec<BrokerId>),
    /// The controller copies as many partitions at once as it may.
    NoCopySlot,
}

impl Obstacle {
    fn reason(&self) -> String {
        match self {
            Self::NoRunningReplica { down, .. } => format!("no replica is running, {}", are_down(down)),
            Self::NoLeader { down, .. } if down.is_empty() => "there is no leader".to_owned(),
            Self::NoLeader { down, .. } => format!("there is no leader while {}", are_down(down)),
            Self::OrderedNodesDown { down, .. } | Self::NodesDown(down) => are_down(down),
            Self::Cordoned(id) => format!("only node {id} could take a replica, and it is cordoned"),
            Self::Drained(id) => format!("only node {id} could take over, and it is drained or slow"),
            Self::NoRoom(ids) => {
                format!("no disk has room for a replica, or it is slow ({})", list_nodes(ids))
            }
            Self::NoNode { down, .. } if down.is_empty() => "no other node can take a replica".to_owned(),
            Self::NoNode { down, .. } => format!("no other node can take a replica while {}", are_down(down)),
            Self::OnlyReplica { .. } => "there is no other replica that could lead".to_owned(),
            Self::DisksFull(ids) => format!("a replica cannot catch up on a full disk ({})", list_nodes(ids)),
            Self::OutOfSync(ids) => format!("a replica is not in sync ({})", list_nodes(ids)),
            Self::NoCopySlot => "other partitions are being copied first".to_owned(),
        }
    }

    fn advice(&self) -> String {
        match self {
            Self::NoRunningReplica { topic, down } => format!(
                "start {}, or if the data is lost for good, give up all records with `strandline topic elect-leader \
                 {topic} --unclean`",
                list_nodes(down)
            ),
            Self::NoLeader { topic, down } => format!(
                "{}, or give up the newest records with `strandline topic elect-leader {topic} --unclean`",
                if down.is_empty() { "wait for the election".to_owned() } else { start(down) }
            ),
            Self::OrderedNodesDown { topic, down } => {
                format!("{}, or cancel the order with `strandline topic reassign {topic} --cancel`", start(down))
            }
            Self::NodesDown(down) => {
                let ids: Vec<String> = down.iter().map(ToString::to_string).collect();
                let ids = ids.join(" ");
                format!("{}, or if the data is lost, run `strandline cluster replace-node {ids}`", start(down))
            }
            Self::Cordoned(id) => format!("add a node, or run `strandline cluster uncordon {id}`"),
            Self::Drained(id) => format!("run `strandline cluster drain {id} --undo`"),
            Self::NoRoom(_) | Self::DisksFull(_) => "free space, or add a node".to_owned(),
            Self::NoNode { topic, down, possible } => {
                let mut advice = "add a node".to_owned();
                if !down.is_empty() {
                    advice = format!("{}, or {advice}", start(down));
                }
                if *possible > 0 {
                    advice += &format!(
                        ", or keep fewer replicas with `strandline topic alter {topic} --replication {possible}`"
                    );
                }
                advice
            }
            Self::OnlyReplica { topic } => {
                format!("add one with `strandline topic alter {topic} --replication 2`")
            }
            Self::OutOfSync(_) => "wait until it has caught up; the doctor names the cause if that lasts".to_owned(),
            Self::NoCopySlot => {
                "wait, or copy without a limit after `strandline cluster settings set replica.copy.bytes.per.second=0`"
                    .to_owned()
            }
        }
    }
}

fn are_down(ids: &[BrokerId]) -> String {
    format!("{} {} down", list_nodes(ids), if ids.len() == 1 { "is" } else { "are" })
}

fn start(ids: &[BrokerId]) -> String {
    format!("start {}", list_nodes(ids))
}

/// The partitions that wait, by their reason.
type Waits = BTreeMap<Obstacle, Vec<TopicPartition>>;

impl Controller {
    /// Returns the obstacles to work on replicas, the most urgent first, if the request asks for that. It leaves out
    /// the topics that the caller may not see.
    pub async fn waits(
        &self,
        request: v1::ListMovesRequest,
        sees_topic: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Vec<v1::Wait>, ServeError> {
        if !request.waits {
            return Ok(Vec::new());
        }
        let drained = request.drained_node.map(BrokerId);
        let image = self.context.image();
        let mut waits = Vec::new();
        for (obstacle, partitions) in self.find_waits(&image, drained).await? {
            let partitions = partitions.iter().filter_map(|tp| {
                let topic =
                    image.topics.get(&tp.topic).filter(|topic| sees_topic(&topic.name))?.name.to_string();
                Some(v1::WaitingPartition { topic, partition: tp.partition.0 })
            });
            let partitions: Vec<v1::WaitingPartition> = partitions.collect();
            if !partitions.is_empty() {
                waits.push(v1::Wait { reason: obstacle.reason(), advice: obstacle.advice(), partitions });
            }
        }
        Ok(waits)
    }

    /// Returns the line of progress of a node's removal, while it still has replicas.
    pub async fn removal_step(&self, id: BrokerId) -> String {
        let image = self.context.image();
        let waits = self.find_waits(&image, Some(id)).await.unwrap_or_default();
        let Some((obstacle, partitions)) = waits.first_key_value() else {
            return "moving replicas away".to_owned();
        };
        format!(
            "waiting for {}: {}; {}",
            list_partitions(&image, partitions),
            obstacle.reason(),
            obstacle.advice()
        )
    }

    /// With `drained`, finds only what holds up the drain or the removal of that node.
    async fn find_waits(&self, image: &Arc<Image>, drained: Option<BrokerId>) -> Result<Waits, ServeError> {
        let mut unfinished = Vec::new();
        for (tp, partition) in image.partitions.iter() {
            let is_concerned = match drained {
                Some(id) if is_draining(image, id) => {
                    partition.replicas.contains(&id) || target(partition).contains(&id)
                }
                Some(id) => partition.leader == Some(id),
                None => true,
            };
            if is_concerned && has_work(image, *tp, partition) {
                unfinished.push(*tp);
            }
        }
        if unfinished.is_empty() {
            return Ok(Waits::new());
        }
        let conditions = self.recent_conditions(image).await;
        let image = image.clone();
        self.plan(move || waits_of(&image, &conditions, &unfinished)).await
    }
}

fn has_work(image: &Image, tp: TopicPartition, partition: &Partition) -> bool {
    partition.reassignment.is_some()
        || image.new_replicas.contains_key(&tp)
        || needs_plan(image, tp, partition)
        || partition.leader.is_some_and(|leader| image.standby.contains(&leader))
        || partition.leader.is_some() && !lagging(image, partition, &partition.replicas).is_empty()
}

/// Whether the controller has yet to choose the nodes that the partition should have.
fn needs_plan(image: &Image, tp: TopicPartition, partition: &Partition) -> bool {
    let target = target(partition);
    target.iter().any(|id| is_draining(image, *id))
        || partition.reassignment.is_none() && target.len() != image.intended_replicas(tp)
}

fn waits_of(image: &Image, conditions: &BrokerConditions, unfinished: &[TopicPartition]) -> Waits {
    let planned = restoration::plan(image, conditions, unfinished.iter().copied()).into_iter().collect();
    let copying = image.new_replicas.keys().filter(|tp| reassignment::copies(image, **tp)).count();
    let has_free_slot = copying < ControllerConfig::default().max_moves;
    let facts = ClusterFacts { image, conditions, planned, has_free_slot };
    let mut waits = Waits::new();
    for tp in unfinished {
        if let Some(obstacle) = facts.obstacle(*tp) {
            waits.entry(obstacle).or_default().push(*tp);
        }
    }
    waits
}

/// The facts from which the controller takes its next steps.
struct ClusterFacts<'a> {
    image: &'a Image,
    conditions: &'a BrokerConditions,
    /// The targets that the controller would choose now.
    planned: BTreeMap<TopicPartition, Vec<BrokerId>>,
    has_free_slot: bool,
}

impl ClusterFacts<'_> {
    /// Returns `None` if the partition's work goes on, or is about to.
    fn obstacle(&self, tp: TopicPartition) -> Option<Obstacle> {
        let image = self.image;
        let partition = image.partition(tp)?;
        let topic = image.topics.get(&tp.topic)?.name.clone();
        let Some(leader) = partition.leader else {
            let down = down(image, &partition.replicas);
            if down.len() == partition.replicas.len() {
                return Some(Obstacle::NoRunningReplica { topic, down });
            }
            return Some(Obstacle::NoLeader { topic, down });
        };
        if reassignment::copies(image, tp) {
            let new: Vec<BrokerId> = image.new_replicas(tp).collect();
            return self.full_disks(&new);
        }
        if needs_plan(image, tp, partition) {
            if self.planned.get(&tp).is_some_and(|planned| !planned.iter().any(|id| is_draining(image, *id)))
            {
                return self.copy_slot();
            }
            return Some(self.lack_of_nodes(topic, partition));
        }
        if partition.reassignment.is_some() || image.new_replicas.contains_key(&tp) {
            return self.obstacle_of_move(tp, topic, partition, leader);
        }
        if image.standby.contains(&leader) {
            return self.obstacle_of_hand_over(topic, partition, leader);
        }
        self.lagging_replicas(partition, &partition.replicas)
    }

    fn copy_slot(&self) -> Option<Obstacle> {
        if self.has_free_slot { None } else { Some(Obstacle::NoCopySlot) }
    }

    /// Says why no node takes a replica that is missing or must leave its node.
    fn lack_of_nodes(&self, topic: Arc<str>, partition: &Partition) -> Obstacle {
        let image = self.image;
        let held = target(partition);
        let others = image.counted_brokers().filter(|broker| !held.contains(&broker.id));
        let (fenced, running): (Vec<_>, Vec<_>) = others.partition(|broker| broker.fenced);
        let willing = running.iter().map(|broker| broker.id).filter(|id| image.takes_replicas(*id));
        let willing: Vec<BrokerId> = willing.collect();
        if !willing.is_empty() {
            return Obstacle::NoRoom(willing);
        }
        if let Some(cordoned) = running.iter().find(|broker| !broker.draining) {
            return Obstacle::Cordoned(cordoned.id);
        }
        if let Some(drained) = running.first() {
            return Obstacle::Drained(drained.id);
        }
        let down = fenced.iter().filter(|broker| !broker.draining).map(|broker| broker.id).collect();
        let possible = held.iter().filter(|id| !is_draining(image, **id)).count();
        Obstacle::NoNode { topic, down, possible }
    }

    /// Examines a move that has its target, and copies nothing now.
    fn obstacle_of_move(
        &self,
        tp: TopicPartition,
        topic: Arc<str>,
        partition: &Partition,
        leader: BrokerId,
    ) -> Option<Obstacle> {
        let image = self.image;
        let target = target(partition);
        let to_add: Vec<BrokerId> =
            target.iter().copied().filter(|id| !partition.replicas.contains(id)).collect();
        if to_add.iter().any(|id| !is_down(image, *id)) {
            return self.copy_slot();
        }
        let mut awaited = reassignment::awaited(image, tp);
        if awaited.is_empty() {
            awaited = to_add;
            awaited.extend(image.new_replicas(tp).filter(|id| target.contains(id)));
        }
        if !awaited.is_empty() {
            let down = down(image, &awaited);
            if image.is_ordered(tp) {
                return Some(Obstacle::OrderedNodesDown { topic, down });
            }
            return Some(Obstacle::NodesDown(down));
        }
        if let Some(obstacle) = self.lagging_replicas(partition, target) {
            return Some(obstacle);
        }
        // Nodes that are only drained of their leaders are elected when the leader's replica is removed.
        if target.contains(&leader) || target.iter().all(|id| image.standby.contains(id)) {
            return None;
        }
        self.drained_successor(partition, target)
    }

    /// Examines a partition whose leader is drained of its leaders.
    fn obstacle_of_hand_over(
        &self,
        topic: Arc<str>,
        partition: &Partition,
        leader: BrokerId,
    ) -> Option<Obstacle> {
        let image = self.image;
        let others: Vec<BrokerId> = partition.replicas.iter().copied().filter(|id| *id != leader).collect();
        if others.is_empty() {
            return Some(Obstacle::OnlyReplica { topic });
        }
        if others.iter().any(|id| partition.isr.contains(id)) {
            return self.drained_successor(partition, &others);
        }
        self.lagging_replicas(partition, &others).or_else(|| Some(Obstacle::NodesDown(down(image, &others))))
    }

    /// Names an in-sync replica among `successors` if all of them refuse to lead.
    fn drained_successor(&self, partition: &Partition, successors: &[BrokerId]) -> Option<Obstacle> {
        let in_sync: Vec<BrokerId> =
            successors.iter().copied().filter(|id| partition.isr.contains(id)).collect();
        if !in_sync.iter().all(|id| self.image.refuses_leadership(*id)) {
            return None;
        }
        in_sync.first().copied().map(Obstacle::Drained)
    }

    fn lagging_replicas(&self, partition: &Partition, among: &[BrokerId]) -> Option<Obstacle> {
        let lagging = lagging(self.image, partition, among);
        if lagging.is_empty() {
            return None;
        }
        self.full_disks(&lagging).or(Some(Obstacle::OutOfSync(lagging)))
    }

    fn full_disks(&self, among: &[BrokerId]) -> Option<Obstacle> {
        let full: Vec<BrokerId> =
            among.iter().copied().filter(|id| self.conditions.full.contains(id)).collect();
        if full.is_empty() { None } else { Some(Obstacle::DisksFull(full)) }
    }
}

/// The replicas that the partition has, or will have after its reassignment.
pub(super) fn target(partition: &Partition) -> &[BrokerId] {
    partition.reassignment.as_ref().unwrap_or(&partition.replicas)
}

/// Whether the node of any replica is running.
pub(super) fn has_running_replica(image: &Image, partition: &Partition) -> bool {
    partition.replicas.iter().any(|id| !is_down(image, *id))
}

/// The replicas `among` these whose nodes run, and which are not in sync.
fn lagging(image: &Image, partition: &Partition, among: &[BrokerId]) -> Vec<BrokerId> {
    let mut lagging = among.to_vec();
    lagging.retain(|id| !partition.isr.contains(id) && !is_down(image, *id));
    lagging.sort_unstable();
    lagging
}

/// The nodes `among` these that are down, in ascending order.
fn down(image: &Image, among: &[BrokerId]) -> Vec<BrokerId> {
    let mut down = among.to_vec();
    down.retain(|id| is_down(image, *id));
    down.sort_unstable();
    down
}

fn is_down(image: &Image, id: BrokerId) -> bool {
    image.broker(id).is_none_or(|broker| broker.fenced)
}

fn is_draining(image: &Image, id: BrokerId) -> bool {
    image.broker(id).is_some_and(|broker| broker.draining)
}
