//! SetReplication, OrderReassignment, SetCordoned, SetStandby, Rebalance, SetPlacementRule, and the intended number of
//! replicas.
//!
//! The intended number changes only by the command of a person. The controller, which drains nodes and replaces
//! lost ones, uses commands that leave it alone. So a partition that has too few replicas for a while gets them
//! back.
//!
//! CreateTopic records the number. SetReplication sets it for a topic or a partition; when all partitions have the
//! same, it becomes the topic's. OrderReassignment takes it from its target. Without a target it restores the previous
//! replicas and number, unless the controller has planned the reassignment.
//!
//! From metadata version 14 on, Rebalance stores a target of balancing with its rule, if the partition epoch is
//! current. OrderReassignment pins the partition, and SetPlacementRule pins or releases it.

use super::partitions;
use super::store::{CommandResult, existing_partition, find_partition, put_partition, stale};
use crate::balancing::PlacementRule;
use crate::command::{Rejection, Response};
use crate::image::{BeforeReassignment, Delta, Image, Partition, Replication, Topic};
use crate::version::{AWAITED_REPLICAS_SINCE, BALANCING_SINCE};
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_record::{BrokerId, PartitionEpoch, PartitionId, TopicId, TopicPartition};

/// Most replicas that a partition may be intended to have.
pub const MAX_REPLICAS: u32 = 15;

/// Sets how many replicas a topic, or one partition of it, should have. The controller establishes them.
///
/// From metadata version 4 on, a topic that should have more than the cluster has brokers should have one on
/// each, and gets the others when more brokers register ([`grow`]).
pub(super) fn set_replication(
    image: &mut Image,
    topic: TopicId,
    partition: Option<PartitionId>,
    replicas: u32,
    delta: &mut Delta,
) -> CommandResult {
    let known = image.topics.get(&topic).cloned().ok_or(Rejection::UnknownTopic)?;
    check_count(replicas as usize)?;
    let mut next = recorded(image, topic);
    match partition {
        None => {
            let possible = if image.metadata_version >= AWAITED_REPLICAS_SINCE {
                u32::try_from(image.counted_brokers().count()).unwrap_or(u32::MAX).max(1)
            } else {
                u32::MAX
            };
            if replicas > possible {
                image.awaited_replicas.insert_mut(topic, replicas);
            } else {
                image.awaited_replicas.remove_mut(&topic);
            }
            let replicas = replicas.min(possible);
            next.replicas = replicas;
            next.exceptions.clear();
            for order in next.ordered.values_mut() {
                order.intended = replicas;
            }
        }
        Some(number) if !(0..known.partitions).contains(&number.0) => {
            return Err(Rejection::UnknownPartition);
        }
        Some(number) => {
            set_partition(&mut next, &known, number, replicas);
            // Cancelling a reassignment does not undo what was ordered since.
            if let Some(order) = next.ordered.get_mut(&number) {
                order.intended = replicas;
            }
        }
    }
    put(image, topic, next, delta);
    limit_given_up(image, &known, delta);
    Ok(Response::Done)
}

/// Raises the numbers of replicas that had to wait for more brokers.
pub(super) fn grow(image: &mut Image, delta: &mut Delta) {
    let brokers = u32::try_from(image.counted_brokers().count()).unwrap_or(u32::MAX);
    let awaited: Vec<(TopicId, u32)> =
        image.awaited_replicas.iter().map(|(id, count)| (*id, *count)).collect();
    for (topic, awaited) in awaited {
        let mut next = recorded(image, topic);
        next.replicas = next.replicas.max(awaited.min(brokers));
        let usual = next.replicas;
        next.exceptions.retain(|_, count| *count != usual);
        if usual >= awaited {
            image.awaited_replicas.remove_mut(&topic);
        }
        put(image, topic, next, delta);
    }
}

/// Replicas that were given up count no longer where a person has lowered the number. Where the ISR has the lower
/// minimum, the ELR becomes empty (`put_partition`).
fn limit_given_up(image: &mut Image, topic: &Topic, delta: &mut Delta) {
    for number in 0..topic.partitions {
        let tp = TopicPartition { topic: topic.id, partition: PartitionId(number) };
        let intended = image.intended_replicas(tp) as u32;
        if image.given_up.get(&tp).is_some_and(|before| *before > intended) {
            image.given_up.insert_mut(tp, intended);
            let partition = Partition::clone(image.partition(tp).expect("a topic has its partitions"));
            put_partition(image, tp, partition, delta);
        }
    }
}

/// Sets the target replicas as a person ordered, and with them the intended number; or returns to the replicas
/// before the order.
pub(super) fn order_reassignment(
    image: &mut Image,
    tp: TopicPartition,
    target: Option<&[BrokerId]>,
    delta: &mut Delta,
) -> CommandResult {
    let before = find_partition(image, tp)?;
    let topic = image.topics.get(&tp.topic).cloned().ok_or(Rejection::UnknownTopic)?;
    let mut next = recorded(image, tp.topic);
    let response = match target {
        Some(target) => {
            check_count(target.len())?;
            partitions::check_replicas(image, target, &before.replicas)?;
            if image.given_up.get(&tp).is_some_and(|count| *count as usize > target.len()) {
                image.given_up.insert_mut(tp, target.len() as u32);
            }
            let response = partitions::set_reassignment(image, tp, Some(target), delta)?;
            let order = BeforeReassignment { replicas: before.replicas, intended: next.of(tp.partition) };
            if image.partition(tp).is_some_and(|partition| partition.reassignment.is_some()) {
                // A second order replaces the first one, which nobody has cancelled: both are undone together.
                next.ordered.entry(tp.partition).or_insert(order);
            } else {
                next.ordered.remove(&tp.partition);
            }
            set_partition(&mut next, &topic, tp.partition, target.len() as u32);
            if image.metadata_version >= BALANCING_SINCE {
                image.placement_rules.insert_mut(tp, PlacementRule::Manual);
            }
            response
        }
        None => {
            let Some(order) = next.ordered.remove(&tp.partition) else {
                return Err(Rejection::Invalid(
                    "no ordered reassignment of this partition is under way; the controller restores replicas and \
                     drains nodes by itself"
                        .to_owned(),
                ));
            };
            let mut replicas = order.replicas;
            replicas.retain(|id| before.replicas.contains(id));
            let replicas = if replicas.is_empty() { before.replicas } else { replicas };
            let response = partitions::set_reassignment(image, tp, Some(&replicas), delta)?;
            set_partition(&mut next, &topic, tp.partition, order.intended);
            response
        }
    };
    put(image, tp.topic, next, delta);
    Ok(response)
}

/// Begins a move of continuous balancing.
pub(super) fn rebalance(
    image: &mut Image,
    tp: TopicPartition,
    partition_epoch: PartitionEpoch,
    target: &[BrokerId],
    rule: PlacementRule,
    delta: &mut Delta,
) -> CommandResult {
    let partition = existing_partition(image, tp)?;
    if partition.partition_epoch != partition_epoch {
        return Err(stale(partition));
    }
    partitions::check_replicas(image, target, &partition.replicas)?;
    image.placement_rules.insert_mut(tp, rule);
    partitions::set_reassignment(image, tp, Some(target), delta)
}

/// Raises the partition epochs too, so that a move of balancing that was proposed before is rejected.
pub(super) fn set_placement_rule(
    image: &mut Image,
    partitions: &[TopicPartition],
    rule: PlacementRule,
    delta: &mut Delta,
) -> CommandResult {
    let partitions: BTreeSet<TopicPartition> = partitions.iter().copied().collect();
    for &tp in &partitions {
        existing_partition(image, tp)?;
    }
    for tp in partitions {
        let partition = find_partition(image, tp)?;
        image.placement_rules.insert_mut(tp, rule);
        put_partition(image, tp, partition, delta);
    }
    Ok(Response::Done)
}

/// Forgets why balancing has moved a partition. A pin stays.
pub(super) fn forget_move_rule(image: &mut Image, tp: TopicPartition) {
    if image.move_rule(tp).is_some() {
        image.placement_rules.remove_mut(&tp);
    }
}

/// Forgets the order and the rule of a reassignment that has ended.
pub(super) fn end_order(image: &mut Image, tp: TopicPartition, delta: &mut Delta) {
    forget_move_rule(image, tp);
    if image.is_ordered(tp) {
        let mut next = recorded(image, tp.topic);
        next.ordered.remove(&tp.partition);
        put(image, tp.topic, next, delta);
    }
}

/// A cordoned broker keeps what it has and gets no new replicas.
pub(super) fn set_cordoned(
    image: &mut Image,
    id: BrokerId,
    cordoned: bool,
    delta: &mut Delta,
) -> CommandResult {
    if image.brokers.get(&id).is_none() {
        return Err(Rejection::UnknownBroker(id));
    }
    let changed = if cordoned { image.cordoned.insert(id) } else { image.cordoned.remove(&id) };
    if changed {
        delta.brokers.insert(id);
    }
    Ok(Response::Done)
}

pub(super) fn set_standby(
    image: &mut Image,
    id: BrokerId,
    standby: bool,
    delta: &mut Delta,
) -> CommandResult {
    if image.brokers.get(&id).is_none() {
        return Err(Rejection::UnknownBroker(id));
    }
    let changed = if standby { image.standby.insert(id) } else { image.standby.remove(&id) };
    if changed {
        delta.brokers.insert(id);
    }
    Ok(Response::Done)
}

/// Records the replicas of a new topic as the intended number.
pub(super) fn record_new_topic(image: &mut Image, topic: TopicId, replicas: usize, delta: &mut Delta) {
    let replicas = u32::try_from(replicas).unwrap_or(MAX_REPLICAS);
    put(image, topic, Replication { replicas, ..Replication::default() }, delta);
}

/// Records for each existing topic the largest number of replicas of its partitions, when the cluster begins to
/// use metadata version 3. Partitions that have fewer have lost a replica with a removed node.
pub(super) fn record_existing_topics(image: &mut Image, delta: &mut Delta) {
    let topics: Vec<(TopicId, i32)> =
        image.topics.iter().map(|(id, topic)| (*id, topic.partitions)).collect();
    for (topic, partitions) in topics {
        let replicas = (0..partitions)
            .filter_map(|number| image.partition(TopicPartition { topic, partition: PartitionId(number) }))
            .map(|partition| partition.reassignment.as_ref().unwrap_or(&partition.replicas).len())
            .max()
            .unwrap_or(1);
        record_new_topic(image, topic, replicas, delta);
    }
}

fn check_count(replicas: usize) -> Result<(), Rejection> {
    if !(1..=MAX_REPLICAS as usize).contains(&replicas) {
        let reason = format!("a partition has 1 to {MAX_REPLICAS} replicas, not {replicas}");
        return Err(Rejection::InvalidReplicas(reason));
    }
    Ok(())
}

fn recorded(image: &Image, topic: TopicId) -> Replication {
    image.replication.get(&topic).map(|known| Replication::clone(known)).unwrap_or_default()
}

/// Sets the number of one partition. Tools change a topic partition by partition; with the last one the topic
/// as a whole has changed.
fn set_partition(next: &mut Replication, topic: &Topic, number: PartitionId, replicas: u32) {
    next.exceptions.insert(number, replicas);
    let all_same = next.exceptions.len() == topic.partitions as usize
        && next.exceptions.values().all(|count| *count == replicas);
    if all_same {
        next.replicas = replicas;
    }
    let usual = next.replicas;
    next.exceptions.retain(|_, count| *count != usual);
}

fn put(image: &mut Image, topic: TopicId, replication: Replication, delta: &mut Delta) {
    image.replication.insert_mut(topic, Arc::new(replication));
    delta.topics.insert(topic);
}
