//! The commands of a person, as the nodes carry them out, and the results that the person may expect.

use super::Cluster;
use std::collections::{BTreeMap, BTreeSet};
use strandline_core::controller::restoration::{self, BrokerConditions};
use strandline_core::controller::space::Space;
use strandline_core::controller::{admin_commands, placement, reassignment};
use strandline_metadata::configs::MIN_INSYNC_REPLICAS;
use strandline_metadata::{Command, Delta, Partition, machine};
use strandline_record::{BrokerId, TopicId, TopicPartition};
use uuid::Uuid;

/// The orders that the cluster has accepted, as far as the metadata must not be trusted to remember them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Orders {
    /// The partitions whose replicas or leader a person has chosen.
    pub pinned: BTreeSet<TopicPartition>,
    /// The chosen leaders, until their nodes fail or another order concerns them.
    pub leaders: BTreeMap<TopicPartition, BrokerId>,
    topics_created: u64,
}

impl Orders {
    pub fn forget_leader(&mut self, id: BrokerId) {
        self.leaders.retain(|_, leader| *leader != id);
    }
}

impl Cluster {
    /// `topic create`. Returns `None` if it is refused.
    pub fn create_topic(&mut self, partitions: usize, replicas: usize, seed: u64) -> Option<TopicId> {
        let assignments = placement::place_all(&self.image, None, partitions, replicas, seed).ok()?;
        self.orders.topics_created += 1;
        let number = self.orders.topics_created;
        let id = TopicId(Uuid::from_u64_pair(seed, number));
        let name = format!("topic-{number}").into();
        // Two replicas with the default minimum tolerate no failure, so half of these topics lower it.
        let minimum = if replicas == 2 { 1 + seed as usize % 2 } else { replicas.div_ceil(2) };
        let configs = BTreeMap::from([(MIN_INSYNC_REPLICAS.into(), minimum.to_string().into())]);
        self.order(&Command::CreateTopic { id, name, assignments, configs, now_ms: 0 }).then_some(id)
    }

    /// `cluster remove-node`: the node is drained, stopped and unregistered.
    pub fn remove(&mut self, id: BrokerId) {
        self.orders.forget_leader(id);
        if self.order(&Command::SetDraining { id, draining: true })
            && let Some(node) = self.nodes.get_mut(&id)
        {
            node.is_leaving = true;
            self.order(&Command::Batch(restoration::removal_commands(&self.image, id)));
        }
    }

    /// `cluster drain`. Returns whether it is accepted.
    pub fn drain(&mut self, id: BrokerId) -> bool {
        let command = Command::SetDraining { id, draining: true };
        let mut trial = self.image.clone();
        machine::apply(&mut trial, self.image.index, &command, &mut Delta::default());
        let plan = restoration::plan_drain(&trial, &self.conditions(), id);
        let loses_replicas =
            plan.moves.iter().any(|(tp, target)| restoration::loses_replicas(&self.image, *tp, target));
        if self.is_drained(id) || self.successors(id).is_empty() || plan.without_room > 0 || loses_replicas {
            return false;
        }
        self.orders.forget_leader(id);
        self.order(&command)
    }

    /// `cluster drain --leaders-only`. Returns whether it is accepted.
    pub fn drain_leaders(&mut self, id: BrokerId) -> bool {
        let mut successors = self.successors(id);
        successors.retain(|other| !self.image.refuses_leadership(*other));
        if self.image.standby.contains(&id) || successors.is_empty() {
            return false;
        }
        self.orders.forget_leader(id);
        self.order(&Command::SetStandby { id, standby: true })
    }

    /// `topic reassign`. Returns whether it is accepted.
    pub fn reassign(&mut self, tp: TopicPartition, target: Vec<BrokerId>) -> bool {
        let conditions = self.conditions();
        let Some(partition) = self.image.partition(tp) else { return false };
        let mut added = target.iter().filter(|id| !partition.replicas.contains(id));
        if added.any(|id| conditions.full.contains(id) || !conditions.space.fits(tp, *id)) {
            return false;
        }
        if !self.order(&reassignment::order(&self.image, tp, target)) {
            return false;
        }
        self.orders.pinned.insert(tp);
        self.orders.leaders.remove(&tp);
        true
    }

    /// `topic elect-leader --to`, for any follower that may lead. Returns the follower if the order is accepted.
    pub fn elect_follower(&mut self, tp: TopicPartition, seed: usize) -> Option<BrokerId> {
        let partition = self.image.partition(tp)?;
        let mut followers: Vec<BrokerId> = partition.isr.iter().copied().collect();
        followers.retain(|id| partition.leader != Some(*id) && !self.image.refuses_leadership(*id));
        followers.retain(|id| self.nodes[id].is_up() && self.nodes[id].has_healthy_disk());
        followers.retain(|id| !self.nodes[id].has_foreign_files && self.disks.can_write(tp, *id));
        let to = *followers.get(seed % followers.len().max(1))?;
        if !self.order(&Command::Batch(admin_commands::choose_leader(&self.image, tp, to))) {
            return None;
        }
        self.orders.pinned.insert(tp);
        self.orders.leaders.insert(tp, to);
        Some(to)
    }

    /// `topic reassign --cancel` for all ordered moves, and `cluster drain --undo` for all nodes that are not being removed.
    /// Returns whether there was anything to cancel.
    pub fn cancel_orders(&mut self) -> bool {
        let mut commands = Vec::new();
        let mut drained: Vec<BrokerId> = self.nodes.keys().copied().collect();
        drained.retain(|id| !self.nodes[id].is_leaving && self.image.refuses_leadership(*id));
        for &id in &drained {
            commands.push(Command::SetDraining { id, draining: false });
            commands.push(Command::SetStandby { id, standby: false });
        }
        for (&tp, partition) in self.image.partitions.iter() {
            let Some(target) = &partition.reassignment else { continue };
            if self.image.is_ordered(tp) {
                commands.push(Command::OrderReassignment { tp, target: None });
            } else if drained.iter().any(|id| partition.replicas.contains(id) && !target.contains(id)) {
                commands.push(reassignment::cancel(&self.image, tp, partition));
            } else {
                continue;
            }
            self.orders.leaders.remove(&tp);
        }
        !commands.is_empty() && self.order(&Command::Batch(commands))
    }

    /// `topic elect-leader --unclean` where only the lost disk of node `id` had all records, and then `cluster replace-node`.
    pub(super) fn give_up_replicas(&mut self, id: BrokerId) {
        let mut held: Vec<TopicPartition> = Vec::new();
        for (&tp, partition) in self.image.partitions.iter() {
            let is_lost = partition.leader.is_none() && partition.replicas.contains(&id);
            if is_lost || !self.nodes[&id].is_leaving && target_replicas(partition).contains(&id) {
                held.push(tp);
            }
        }
        for &tp in &held {
            self.accept_loss(tp);
        }
        if self.nodes[&id].is_leaving {
            return;
        }
        let mut commands = Vec::new();
        for tp in held {
            let partition = self.image.partition(tp).expect("listed above");
            let mut replicas = target_replicas(partition).to_vec();
            replicas.retain(|other| *other != id);
            if partition.reassignment.is_none() {
                let partition_epoch = partition.partition_epoch;
                commands.push(Command::SetReplicas { tp, partition_epoch, replicas: replicas.clone() });
            }
            commands.push(Command::SetReassignment { tp, target: Some(replicas) });
        }
        self.order(&Command::Batch(commands));
        self.remove(id);
    }

    /// Lets a running replica lead a partition without a leader, or else a new and empty one.
    fn accept_loss(&mut self, tp: TopicPartition) {
        let partition = self.image.partition(tp).expect("the partition exists");
        let runs = |id: &BrokerId| self.nodes[id].is_up() && self.image.unfenced(*id, self.nodes[id].epoch);
        let others = self.nodes.keys().filter(|id| self.image.takes_replicas(**id));
        let Some(leader) = partition.replicas.iter().chain(others).copied().find(runs) else { return };
        if partition.leader.is_some() {
            return;
        }
        if !partition.replicas.contains(&leader) {
            let replicas = partition.replicas.iter().copied().chain([leader]).collect();
            self.order(&Command::SetReplicas { tp, partition_epoch: partition.partition_epoch, replicas });
        }
        let partition_epoch = self.image.partition(tp).expect("the partition exists").partition_epoch;
        let broker_epoch = self.nodes[&leader].epoch;
        self.order(&Command::RecoverPartition { tp, partition_epoch, leader, broker_epoch, ordered: true });
    }

    /// The nodes that could take over from node `id`.
    fn successors(&self, id: BrokerId) -> Vec<BrokerId> {
        let others = self.image.brokers.values().filter(|it| it.id != id && !it.fenced && !it.draining);
        others.map(|broker| broker.id).collect()
    }

    /// The facts that a node gathers before it plans for a person.
    fn conditions(&self) -> BrokerConditions {
        let mut conditions = BrokerConditions::of(&self.image);
        let mut room = BTreeMap::new();
        for (&id, node) in self.nodes.iter().filter(|(_, node)| node.is_up()) {
            room.insert(id, node.monitor.room_bytes(&node.sample(self.disks.used_bytes(id))));
            if !node.has_healthy_disk() {
                conditions.ineligible.insert(id);
                conditions.full.insert(id);
            }
        }
        let sizes = self.disks.logs.iter().map(|(tp, logs)| (tp, logs.bytes)).collect();
        conditions.space = Space::with_sizes(room, sizes);
        conditions
    }
}

/// The replicas that a partition has once its move has ended.
pub(crate) fn target_replicas(partition: &Partition) -> &[BrokerId] {
    partition.reassignment.as_deref().unwrap_or(&partition.replicas)
}
