//! The commands for an administrator's choice of a leader, and for the cancellation of an administrator's move. They
//! must hold in every state of a partition.

use super::ranking::target_replicas;
use strandline_metadata::balancing::PlacementRule;
use strandline_metadata::version::BALANCING_SINCE;
use strandline_metadata::{Command, Election, Image, Partition};
use strandline_record::{BrokerId, TopicPartition};

/// Returns the commands, for one batch, that make an in-sync replica the leader of a partition for good: it becomes the
/// preferred leader, and the partition is pinned. If a move was to remove that replica, it stays in place of a new one.
///
/// The list is empty if the partition does not exist.
pub fn choose_leader(image: &Image, tp: TopicPartition, to: BrokerId) -> Vec<Command> {
    let Some(partition) = image.partition(tp) else { return Vec::new() };
    let mut replicas = target_replicas(partition).to_vec();
    let own = replicas.iter().position(|id| *id == to);
    let out_of_sync = replicas.iter().rposition(|id| !partition.isr.contains(id));
    replicas.remove(own.or(out_of_sync).unwrap_or(replicas.len() - 1));
    replicas.insert(0, to);

    let mut commands = Vec::new();
    if partition.reassignment.is_some() || image.new_replicas.contains_key(&tp) {
        // New replicas stay at the end of the list until they are in sync.
        commands.push(Command::SetReassignment { tp, target: Some(replicas) });
    } else if replicas != partition.replicas {
        commands.push(Command::SetReplicas { tp, partition_epoch: partition.partition_epoch, replicas });
    }
    if image.metadata_version >= BALANCING_SINCE {
        commands.push(Command::SetPlacementRule { partitions: vec![tp], rule: PlacementRule::Manual });
    }
    commands.push(Command::ElectLeader { tp, kind: Election::To(to) });
    commands
}

/// Returns the commands with which the controller cancels an ordered move. If the order's preferred leader leads already, it
/// stays the preferred one: a person may have chosen it since.
pub(super) fn cancel(image: &Image, tp: TopicPartition, partition: &Partition) -> Vec<Command> {
    let mut commands = vec![Command::OrderReassignment { tp, target: None }];
    let preferred = target_replicas(partition)[0];
    let before = image.replication.get(&tp.topic).and_then(|topic| topic.ordered.get(&tp.partition));
    let mut replicas = before.map(|before| before.replicas.clone()).unwrap_or_default();
    replicas.retain(|id| partition.replicas.contains(id));
    if partition.leader == Some(preferred) && replicas.iter().skip(1).any(|id| *id == preferred) {
        replicas.sort_by_key(|id| *id != preferred);
        commands.push(Command::SetReassignment { tp, target: Some(replicas) });
    }
    commands
}
