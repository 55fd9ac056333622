//! AlterPartition, SetReplicas, SetReassignment.

use super::election;
use super::store::{CommandResult, current_broker, find_partition, put_partition, settings, stale};
use crate::command::{Rejection, Response};
use crate::configs::TopicSettings;
use crate::image::{Delta, Image};
use crate::version::GIVEN_UP_REPLICAS_SINCE;
use std::collections::{BTreeMap, BTreeSet};
use strandline_record::{BrokerEpoch, BrokerId, LeaderEpoch, PartitionEpoch, TopicPartition};

/// Changes the ISR as proposed by the leader (KIP-497, with the broker epochs of KIP-903). Removed replicas
/// join the ELR while the ISR is below `min.insync.replicas`, and otherwise the ELR is emptied. The requester
/// itself must stay a member.
pub(super) fn alter(
    image: &mut Image,
    tp: TopicPartition,
    requester: BrokerId,
    (leader_epoch, partition_epoch): (LeaderEpoch, PartitionEpoch),
    isr: &BTreeMap<BrokerId, BrokerEpoch>,
    delta: &mut Delta,
) -> CommandResult {
    let mut partition = find_partition(image, tp)?;
    if partition.leader_epoch != leader_epoch || partition.partition_epoch != partition_epoch {
        return Err(stale(&partition));
    }
    if partition.leader != Some(requester) {
        return Err(Rejection::NotLeader);
    }
    if !isr.contains_key(&requester) {
        return Err(Rejection::Invalid("the leader must stay in the ISR".to_owned()));
    }
    for (id, epoch) in isr {
        if !partition.replicas.contains(id) {
            return Err(Rejection::NotReplica(*id));
        }
        let broker = current_broker(image, *id, *epoch)?;
        if broker.fenced {
            return Err(Rejection::BrokerFenced(*id));
        }
    }
    let next: BTreeSet<BrokerId> = isr.keys().copied().collect();
    let removed: Vec<BrokerId> = partition.isr.difference(&next).copied().collect();
    partition.elr.retain(|b| !next.contains(b));
    partition.isr = next;
    if partition.isr.len() < settings(image, tp, &partition).min_insync_replicas {
        partition.elr.extend(removed);
    } else {
        partition.elr.clear();
    }
    let partition = put_partition(image, tp, partition, delta);
    // The high watermark may now pass what the former members had.
    if partition.elr.is_empty() && partition.isr.len() >= settings(image, tp, &partition).min_insync_replicas
    {
        image.former_members.remove_mut(&tp);
    }
    Ok(Response::Partition(partition))
}

/// Replaces the replica list by compare-and-set on the partition epoch.
///
/// New replicas start outside the ISR. A member of the ISR or the ELR may be removed only if the remaining
/// ISR has `min.insync.replicas` members (or all of the new list, if that is shorter). Each of them holds
/// everything acknowledged, so nothing is lost, and no less redundancy remains than was promised. While there
/// is no leader, or the ISR is too small, only replicas outside the ISR and the ELR may be removed. Reaching
/// the target ends the reassignment. A removed leader is replaced by election.
///
/// A replica that is removed without a reassignment, while its broker is down, was lost with its disk, and another one
/// should take its place. So it still counts for `min.insync.replicas`, from metadata version 4 on.
///
/// A removal starts a new leader epoch in any case. The acknowledgements of the removed replica must not
/// count when it is added again, because it has deleted its log in between (hazard 7; the leader's image may
/// skip the removal).
pub(super) fn set_replicas(
    image: &mut Image,
    tp: TopicPartition,
    partition_epoch: PartitionEpoch,
    replicas: &[BrokerId],
    delta: &mut Delta,
) -> CommandResult {
    let mut partition = find_partition(image, tp)?;
    if partition.partition_epoch != partition_epoch {
        return Err(stale(&partition));
    }
    check_replicas(image, replicas, &partition.replicas)?;
    let removes = partition.replicas.iter().any(|b| !replicas.contains(b));
    let gives_up = image.metadata_version >= GIVEN_UP_REPLICAS_SINCE
        && partition.reassignment.is_none()
        && partition.replicas.iter().any(|b| !replicas.contains(b) && !image.is_alive(*b));
    let counted_before = image.counted_replicas(tp, &partition);
    let loses_candidate = partition.isr.iter().chain(&partition.elr).any(|b| !replicas.contains(b));

    partition.replicas = replicas.to_vec();
    partition.isr.retain(|b| replicas.contains(b));
    partition.elr.retain(|b| replicas.contains(b));
    partition.damage_reports.retain(|b, _| replicas.contains(b));
    if partition.reassignment.as_deref() == Some(replicas) {
        partition.reassignment = None;
    }
    if loses_candidate {
        // New replicas count here: they hold nothing yet, so they do not replace the removed ones.
        let topic = image.topics.get(&tp.topic).expect("a partition has a topic");
        let counted = partition.target_replication();
        let needed = TopicSettings::agreed(image.metadata_version, &image.agreed_configs(topic), counted);
        let needed = needed.min_insync_replicas.min(replicas.len());
        if partition.isr.len() < needed {
            return Err(Rejection::InvalidReplicas(format!(
                "removing in-sync or eligible replicas would leave {} in sync, but {needed} are needed",
                partition.isr.len()
            )));
        }
    }
    if partition.leader.is_some_and(|leader| !replicas.contains(&leader)) {
        election::elect(image, tp, &mut partition);
    } else if removes {
        partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
    }
    if gives_up {
        let counted = counted_before.min(image.intended_replicas(tp));
        image.given_up.insert_mut(tp, u32::try_from(counted).unwrap_or(u32::MAX));
    }
    Ok(Response::Partition(put_partition(image, tp, partition, delta)))
}

/// Like [`set_reassignment`], for a target that does not change the intended number of replicas.
///
/// A replica that the target drops while its broker is down, and not being drained, was lost with its disk. It still
/// counts for `min.insync.replicas`, as in [`set_replicas`].
pub(super) fn plan_reassignment(
    image: &mut Image,
    tp: TopicPartition,
    target: Option<&[BrokerId]>,
    delta: &mut Delta,
) -> CommandResult {
    if image.metadata_version >= GIVEN_UP_REPLICAS_SINCE
        && let Some(target) = target
    {
        let partition = find_partition(image, tp)?;
        check_replicas(image, target, &partition.replicas)?;
        let held = partition.reassignment.as_ref().unwrap_or(&partition.replicas);
        let mut dropped = held.iter().filter(|b| !target.contains(b));
        if dropped.any(|b| image.broker(*b).is_some_and(|broker| broker.fenced && !broker.draining)) {
            let counted = image.counted_replicas(tp, &partition).min(image.intended_replicas(tp));
            image.given_up.insert_mut(tp, u32::try_from(counted).unwrap_or(u32::MAX));
        }
    }
    let response = set_reassignment(image, tp, target, delta)?;
    super::replication::forget_move_rule(image, tp);
    Ok(response)
}

/// Sets the target replicas, or cancels the reassignment. A target equal to the present list counts as none.
pub(super) fn set_reassignment(
    image: &mut Image,
    tp: TopicPartition,
    target: Option<&[BrokerId]>,
    delta: &mut Delta,
) -> CommandResult {
    let mut partition = find_partition(image, tp)?;
    if let Some(target) = target {
        check_replicas(image, target, &partition.replicas)?;
    }
    partition.reassignment = target.filter(|t| *t != partition.replicas).map(<[BrokerId]>::to_vec);
    Ok(Response::Partition(put_partition(image, tp, partition, delta)))
}

/// Checks a replica list: it must not be empty, must name each broker once, and only registered ones. A
/// draining broker may stay in the list but not be added.
pub(super) fn check_replicas(
    image: &Image,
    replicas: &[BrokerId],
    present: &[BrokerId],
) -> Result<(), Rejection> {
    if replicas.is_empty() {
        return Err(Rejection::InvalidReplicas("it is empty".to_owned()));
    }
    for (i, id) in replicas.iter().enumerate() {
        if replicas[..i].contains(id) {
            return Err(Rejection::InvalidReplicas(format!("broker {id} appears twice")));
        }
        match image.brokers.get(id) {
            None => return Err(Rejection::InvalidReplicas(format!("broker {id} is not registered"))),
            Some(b) if b.draining && !present.contains(id) => {
                return Err(Rejection::InvalidReplicas(format!("broker {id} is being drained")));
            }
            Some(_) => {}
        }
    }
    Ok(())
}
