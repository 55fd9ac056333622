//! Reassignment of replicas: grows the replica list, waits until all target replicas are in the ISR, makes
//! one of them the leader, and shrinks the list. `restoration` plans reassignments where replicas are missing or
//! must leave a broker.
//!
//! ```text
//!   replicas [1 2 3], target [2 3 4]
//!     SetReplicas [1 2 3 4]        new replicas at the end: the preferred leader stays
//!     … 4 catches up and joins the ISR
//!     ElectLeader::To(2)           only if the leader is not in the target
//!     SetReplicas [2 3 4]          `apply` ends the reassignment
//! ```
//!
//! No replica is removed before its replacement is in sync; a staying replica whose broker is down is not
//! waited for, and another order of the same replicas waits for nothing. Only partitions that copy take one of the
//! [`ControllerConfig::max_moves`](super::ControllerConfig::max_moves) places, so moves that cannot continue
//! do not delay others. Each step names the partition epoch on which it was decided, so a step decided on an
//! older image has no effect.
//!
//! When a move gets another target, its unfinished copies to other brokers are removed first.

use super::ranking::target_replicas;
use super::restoration::{BrokerConditions, Placer};
use super::stalled_replicas::StalledReplicas;
use super::{Controller, Effect, ProposalKey, propose_all};
use std::collections::BTreeSet;
use strandline_metadata::version::{NEW_REPLICAS_SINCE, ORDERED_REASSIGNMENTS_SINCE};
use strandline_metadata::{Command, Election, Image, Partition, TopicSettings};
use strandline_record::{BrokerId, TopicPartition};

/// Progress of draining one broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DrainProgress {
    /// Replicas that the broker still holds.
    pub replicas_left: usize,
    pub leads: usize,
    /// Replicas that cannot be moved now: no other broker may take them, and too few replicas would be left
    /// without them.
    pub stuck: usize,
    /// Those of them that another broker would take if its disk had room.
    pub without_room: usize,
    /// Partitions without a leader that wait for this broker: only it may lead, or the other members have crashed and
    /// wait to compare their logs with its own.
    pub orphaned: usize,
}

/// Progress of draining broker `id`. When nothing is left, the broker may be fenced and unregistered.
pub fn drain_progress(image: &Image, id: BrokerId) -> DrainProgress {
    drain_progress_on(image, &BrokerConditions::of(image), id)
}

/// Like [`drain_progress`], with what is known of the brokers' disks.
pub fn drain_progress_on(image: &Image, conditions: &BrokerConditions, id: BrokerId) -> DrainProgress {
    let mut progress = DrainProgress::default();
    let mut placer = Placer::new(image, conditions);
    // Nothing is stuck on a broker that may keep its replicas.
    let drains = image.is_draining(id);
    let is_down = image.broker(id).is_some_and(|broker| broker.fenced);
    for (&tp, partition) in image.partitions.iter() {
        progress.leads += usize::from(partition.leader == Some(id));
        let held = target_replicas(partition);
        if !partition.replicas.contains(&id) && !held.contains(&id) {
            continue;
        }
        progress.replicas_left += 1;
        if partition.leader.is_none() {
            let mut others = partition.isr.iter().chain(&partition.elr).filter(|other| **other != id);
            if others.all(|other| is_down && image.needs_comparison(tp, *other)) {
                progress.orphaned += 1;
            }
            continue;
        }
        let planned = placer.target(tp, partition);
        if drains && planned.as_deref().unwrap_or(held).contains(&id) {
            progress.stuck += 1;
            let others: Vec<BrokerId> = held.iter().copied().filter(|other| *other != id).collect();
            if placer.lacks_room(tp, &others) {
                progress.without_room += 1;
            }
        }
    }
    progress
}

/// Returns the command by which a person moves a partition. Its number of replicas becomes the intended one from metadata
/// version 3 on.
pub fn order(image: &Image, tp: TopicPartition, target: Vec<BrokerId>) -> Command {
    if image.metadata_version >= ORDERED_REASSIGNMENTS_SINCE {
        Command::OrderReassignment { tp, target: Some(target) }
    } else {
        Command::SetReassignment { tp, target: Some(target) }
    }
}

/// Returns the command that cancels a partition's reassignment. If it has begun, this is a reassignment back to the
/// replicas before it.
pub fn cancel(image: &Image, tp: TopicPartition, partition: &Partition) -> Command {
    let before: Vec<BrokerId> = if image.metadata_version >= NEW_REPLICAS_SINCE {
        partition.replicas.iter().copied().filter(|id| !image.is_new_replica(tp, *id)).collect()
    } else {
        replicas_before(image, partition)
    };
    let target = if before.is_empty() || before == partition.replicas { None } else { Some(before) };
    Command::SetReassignment { tp, target }
}

/// Returns the replicas before the reassignment, as far as the list shows them: new replicas are in the target, and
/// were added at the end.
fn replicas_before(image: &Image, partition: &Partition) -> Vec<BrokerId> {
    let replicas = &partition.replicas;
    if !has_begun(partition) {
        return replicas.clone();
    }
    let target = target_replicas(partition);
    let old = replicas.iter().rposition(|id| !target.contains(id)).map_or(0, |last| last + 1);
    let (before, new) = replicas.split_at(old.max(target.len()).min(replicas.len()));
    // If every broker has a replica, no other can take over from one that leaves: the list only becomes shorter, in
    // the same order. A reassignment to the last free broker can look the same, but then that one copies.
    let in_order = replicas.iter().filter(|id| target.contains(id)).eq(target);
    let copies = new.iter().any(|id| !partition.isr.contains(id) && image.is_alive(*id));
    if replicas.len() == image.brokers.size() && in_order && !copies {
        return replicas.clone();
    }
    before.to_vec()
}

impl Controller {
    /// Takes the next step of reassignments, and with `plans` begins others where replicas are missing or misplaced.
    pub(super) fn move_replicas(
        &mut self,
        image: &Image,
        plans: bool,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        let mut commands = vec![];
        let mut copying = copying(image, &self.index.reassigning, &self.stalls);
        for &tp in &self.index.reassigning {
            let Some(partition) = image.partition(tp) else { continue };
            if !has_begun(partition) && abandoned_copies(image, tp, partition).is_empty() {
                // Begun while nothing can be copied, it would take its place later, whether or not one is free.
                if copying >= self.config.max_moves || !could_copy(image, partition) {
                    continue;
                }
                copying += 1;
            }
            let Some(command) = self.next_step(image, tp, partition) else { continue };
            if self.proposals.is_due(ProposalKey::Replicas(tp, partition.partition_epoch), now_ms) {
                commands.push(command);
            }
        }
        if plans {
            self.plan_replicas(image, copying, now_ms, &mut commands, effects);
        }
        propose_all(commands, effects);
    }

    /// Returns the next command of a reassignment; `None` while it waits for replicas to be in sync, or for a leader.
    fn next_step(&self, image: &Image, tp: TopicPartition, partition: &Partition) -> Option<Command> {
        let target = partition.reassignment.as_ref()?;
        let partition_epoch = partition.partition_epoch;
        let abandoned = abandoned_copies(image, tp, partition);
        if !abandoned.is_empty() {
            assert!(
                abandoned.iter().all(|id| !partition.isr.contains(id)),
                "{tp}: an unfinished copy among {abandoned:?} is in the ISR"
            );
            let replicas = partition.replicas.iter().copied().filter(|id| !abandoned.contains(id)).collect();
            return Some(Command::SetReplicas { tp, partition_epoch, replicas });
        }
        if !has_begun(partition) {
            let mut replicas = partition.replicas.clone();
            replicas.extend(target.iter().copied().filter(|id| !partition.replicas.contains(id)));
            return Some(Command::SetReplicas { tp, partition_epoch, replicas });
        }
        // A list that loses nothing but copies that have never been in sync can change at once.
        let keeps_all =
            partition.replicas.iter().all(|id| target.contains(id) || image.is_new_replica(tp, *id));
        let has_copies = target.iter().any(|id| image.is_new_replica(tp, *id));
        if image.metadata_version >= NEW_REPLICAS_SINCE && keeps_all && !has_copies {
            return Some(Command::SetReplicas { tp, partition_epoch, replicas: target.clone() });
        }
        if !is_in_sync(image, tp, partition, target) {
            return None;
        }
        let leader = partition.leader?;
        let in_sync = target.iter().copied().filter(|id| partition.isr.contains(id));
        // Drained brokers take no leadership from a replica that stays, but are elected when it is removed.
        let has_successor = in_sync.clone().any(|id| !image.standby.contains(&id) && !image.is_draining(id));
        if !target.contains(&leader) && has_successor {
            let able =
                in_sync.filter(|id| self.is_able_to_lead(*id, image) && !self.is_unready(*id, tp, image));
            let to = able.min_by_key(|id| !self.may_lead(*id, image))?;
            return Some(Command::ElectLeader { tp, kind: Election::To(to) });
        }
        Some(Command::SetReplicas { tp, partition_epoch, replicas: target.clone() })
    }
}

/// Returns the unfinished copies that the target no longer includes. If they stayed in the list, they would be completed
/// only to be deleted. A partition without a leader keeps them, because they may hold the only records that are left.
fn abandoned_copies(image: &Image, tp: TopicPartition, partition: &Partition) -> Vec<BrokerId> {
    if partition.leader.is_none() {
        return Vec::new();
    }
    image.new_replicas(tp).filter(|id| !target_replicas(partition).contains(id)).collect()
}

/// Whether the replica list, which contains all of `target`, may shrink to it: every target replica is in sync. If enough
/// are, two cases need less. Replicas that are out of sync go once all copies are complete. Others go once their
/// replacements are in sync (KIP-455), without a wait for a replica that was there before and whose broker is fenced.
fn is_in_sync(image: &Image, tp: TopicPartition, partition: &Partition, target: &[BrokerId]) -> bool {
    let in_sync = target.iter().filter(|id| partition.isr.contains(id)).count();
    if in_sync == target.len() {
        return true;
    }
    // Earlier versions do not record which replicas are new.
    let is_copied = image.metadata_version >= NEW_REPLICAS_SINCE
        && !image.new_replicas(tp).any(|id| target.contains(&id));
    let loses_nothing = is_copied && in_sync == partition.isr.len();
    // New replicas are at the end.
    let new = partition.replicas.get(target.len()..).unwrap_or_default();
    let waits =
        target.iter().any(|id| !partition.isr.contains(id) && (new.contains(id) || image.is_alive(*id)));
    let replaces = !new.is_empty() && new.iter().all(|id| target.contains(id)) && !waits;
    let Some(topic) = image.topics.get(&tp.topic) else { return false };
    let needed = TopicSettings::from_configs(&image.agreed_configs(topic), target.len()).min_insync_replicas;
    (replaces || loses_nothing) && in_sync >= needed.min(target.len())
}

/// Returns the brokers that are down and for which a reassignment that has begun waits.
pub fn awaited(image: &Image, tp: TopicPartition) -> Vec<BrokerId> {
    let Some(partition) = image.partition(tp).filter(|partition| has_begun(partition)) else { return vec![] };
    let target = target_replicas(partition);
    if copies(image, tp) || is_in_sync(image, tp, partition, target) {
        return vec![];
    }
    target.iter().copied().filter(|id| !image.is_alive(*id)).collect()
}

/// Number of partitions that copy data now.
fn copying(image: &Image, reassigning: &BTreeSet<TopicPartition>, stalls: &StalledReplicas) -> usize {
    let added = image.new_replicas.keys().filter(|tp| !reassigning.contains(*tp));
    reassigning.iter().chain(added).filter(|tp| stalls.is_copying(image, **tp)).count()
}

/// Whether a partition copies data to a new replica now. Without a leader, or while the new replica's broker is down,
/// it only waits.
pub fn copies(image: &Image, tp: TopicPartition) -> bool {
    let Some(partition) = image.partition(tp).filter(|partition| partition.leader.is_some()) else {
        return false;
    };
    if image.metadata_version >= NEW_REPLICAS_SINCE {
        return image.new_replicas(tp).any(|id| image.is_alive(id));
    }
    // Earlier versions do not record which replicas are new.
    has_begun(partition)
        && target_replicas(partition).iter().any(|id| !partition.isr.contains(id) && image.is_alive(*id))
}

/// Whether a reassignment that has not begun would copy something if it did.
pub(super) fn could_copy(image: &Image, partition: &Partition) -> bool {
    let target = partition.reassignment.iter().flatten();
    let mut new = target.copied().filter(|id| !partition.replicas.contains(id));
    partition.leader.is_some() && new.any(|id| image.is_alive(id))
}

/// Whether the replica list has been grown.
pub(super) fn has_begun(partition: &Partition) -> bool {
    let Some(target) = &partition.reassignment else { return false };
    target.iter().all(|id| partition.replicas.contains(id))
}
