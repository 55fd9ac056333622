//! Access to brokers and partitions of the image, shared by the commands.

use super::replication;
use crate::command::{Rejection, Response};
use crate::configs::{FlushMode, TopicSettings};
use crate::image::{Broker, Delta, Image, Partition};
use crate::version::{
    FORMER_MEMBERS_SINCE, KEPT_CANDIDATES_SINCE, KEPT_FORMER_MEMBERS_SINCE, NEW_REPLICAS_SINCE,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_record::{BrokerEpoch, BrokerId, PartitionEpoch, TopicPartition};

/// Result of one command.
pub(super) type CommandResult = Result<Response, Rejection>;

/// Returns the broker if `epoch` is its current registration.
pub(super) fn current_broker(
    image: &Image,
    id: BrokerId,
    epoch: BrokerEpoch,
) -> Result<Arc<Broker>, Rejection> {
    let broker = image.brokers.get(&id).ok_or(Rejection::UnknownBroker(id))?;
    if broker.epoch != epoch {
        return Err(Rejection::StaleBrokerEpoch { current: broker.epoch });
    }
    Ok(broker.clone())
}

/// The rejection of a command that names an old leader epoch or partition epoch.
pub(super) fn stale(partition: &Partition) -> Rejection {
    Rejection::StalePartition {
        leader_epoch: partition.leader_epoch,
        partition_epoch: partition.partition_epoch,
    }
}

/// Returns a copy of the partition that a command names, to be changed and passed to [`put_partition`].
pub(super) fn find_partition(image: &Image, tp: TopicPartition) -> Result<Partition, Rejection> {
    existing_partition(image, tp).cloned()
}

/// Returns the partition that a command names.
pub(super) fn existing_partition(image: &Image, tp: TopicPartition) -> Result<&Partition, Rejection> {
    match image.partitions.get(&tp) {
        Some(partition) => Ok(partition),
        None if image.topics.get(&tp.topic).is_some() => Err(Rejection::UnknownPartition),
        None => Err(Rejection::UnknownTopic),
    }
}

/// Settings of the partition's topic, with the effective `min.insync.replicas` of this partition.
pub(super) fn settings(image: &Image, tp: TopicPartition, partition: &Partition) -> TopicSettings {
    let topic = image.topics.get(&tp.topic).expect("a partition has a topic");
    let counted = image.counted_replicas(tp, partition);
    TopicSettings::agreed(image.metadata_version, &image.agreed_configs(topic), counted)
}

/// Whether a replica that leaves the ISR stays a candidate, in the ELR, until the leader proposes an ISR without it.
/// The remaining members may have crashed as well, and only a proposal of the leader shows that they go on.
///
/// Without `flush=ack` a replica that has crashed is no candidate anyway. Otherwise the ELR has members only while the
/// ISR is too small.
pub(super) fn keeps_candidates(image: &Image, settings: &TopicSettings) -> bool {
    image.metadata_version >= KEPT_CANDIDATES_SINCE && settings.log.flush == FlushMode::Ack
}

/// Completes a command's change of one partition: empties the ELR if the ISR has enough members and candidates are not
/// kept, raises the partition epoch, asserts the invariants and stores the partition.
pub(super) fn put_partition(
    image: &mut Image,
    tp: TopicPartition,
    mut next: Partition,
    delta: &mut Delta,
) -> Partition {
    if image.metadata_version >= NEW_REPLICAS_SINCE {
        record_new_replicas(image, tp, &next);
    }
    if image.given_up.get(&tp).is_some_and(|before| image.present_replicas(tp, &next) >= *before as usize) {
        image.given_up.remove_mut(&tp);
    }
    let settings = settings(image, tp, &next);
    if next.isr.len() >= settings.min_insync_replicas && !keeps_candidates(image, &settings) {
        next.elr.clear();
    }
    if let Some(before) = image.partitions.get(&tp) {
        assert_eq!(next.partition_epoch, before.partition_epoch, "only put_partition raises the epoch");
        assert!(next.leader_epoch >= before.leader_epoch, "{tp}: leader epoch went back");
        let led_by_another = next.leader != before.leader;
        assert!(!led_by_another || next.leader_epoch > before.leader_epoch, "{tp}: two leaders in one epoch");
        next.partition_epoch = PartitionEpoch(before.partition_epoch.0 + 1);
    }
    if image.metadata_version >= FORMER_MEMBERS_SINCE {
        record_former_members(image, tp, &next);
    }
    if let Err(broken) = image.check_partition(tp, &next) {
        panic!("{tp}: {broken}: {next:?}");
    }
    image.partitions.insert_mut(tp, Arc::new(next.clone()));
    delta.partitions.insert(tp);
    if next.reassignment.is_none() {
        replication::end_order(image, tp, delta);
    }
    next
}

/// Records replicas that this change adds, until they are in sync. Those of a new partition are not new: it is
/// empty.
fn record_new_replicas(image: &mut Image, tp: TopicPartition, next: &Partition) {
    let Some(before) = image.partitions.get(&tp) else { return };
    let added = next.replicas.iter().copied().filter(|id| !before.replicas.contains(id));
    let mut new: BTreeSet<BrokerId> = image.new_replicas(tp).chain(added).collect();
    new.retain(|id| next.replicas.contains(id) && !next.isr.contains(id));
    if !new.is_empty() {
        image.new_replicas.insert_mut(tp, new);
    } else if image.new_replicas.contains_key(&tp) {
        image.new_replicas.remove_mut(&tp);
    }
}

/// Records replicas that leave the ISR and the ELR while the high watermark cannot move: until it can, they may hold
/// records that no other replica has.
///
/// From metadata version 15 on, where candidates are kept, a sufficient ISR ends the record only in the leader's
/// AlterPartition. Its members may have crashed too, and the election then needs the former members as witnesses.
fn record_former_members(image: &mut Image, tp: TopicPartition, next: &Partition) {
    let settings = settings(image, tp, next);
    let is_kept = image.metadata_version >= KEPT_FORMER_MEMBERS_SINCE && keeps_candidates(image, &settings);
    let mut former = image.former_members.get(&tp).cloned().unwrap_or_default();
    if !next.elr.is_empty() || next.isr.len() < settings.min_insync_replicas {
        if let Some(before) = image.partitions.get(&tp) {
            let members = before.isr.union(&before.elr).copied();
            former.extend(members.filter(|b| !next.elr.contains(b)));
        }
    } else if !is_kept {
        former.clear();
    }
    former.retain(|b| next.replicas.contains(b) && !next.isr.contains(b));
    if !former.is_empty() {
        image.former_members.insert_mut(tp, former);
    } else if image.former_members.contains_key(&tp) {
        image.former_members.remove_mut(&tp);
    }
}
