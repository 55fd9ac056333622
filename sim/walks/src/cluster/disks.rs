//! The logs on all disks, and the copies between them.
//!
//! A log is only a size. It appears and disappears as the replica lists in the metadata say. Each node sends and receives
//! copies at [`COPY_BYTES_PER_SECOND`], in equal shares. A replica on a full disk, or one that is broken, copies nothing and
//! leaves the ISR.

use super::SECOND_MS;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use strandline_core::controller::PartitionTable;
use strandline_metadata::{BrokerState, Command, Delta, Image, Partition};
use strandline_record::{BrokerId, TopicPartition};

/// The default of `replica.copy.bytes.per.second`.
const COPY_BYTES_PER_SECOND: u64 = 32 << 20;

/// The logs of one partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct Logs {
    /// Size of a complete log.
    pub bytes: u64,
    /// The nodes that have a complete log.
    pub holders: Vec<BrokerId>,
    leader: Option<BrokerId>,
}

/// The work that the cluster has done since the last event.
#[derive(Clone, Debug, Default)]
pub(crate) struct Traffic {
    /// Commands that were applied. Each part of a batch counts.
    pub commands: u64,
    /// The controller's latest proposal, for messages.
    pub last_command: String,
    pub leader_changes: u64,
    /// Copies that were completed or given up.
    pub copies: u64,
    /// Bytes of these copies.
    pub copied_bytes: u64,
    /// The holders at the time of the event, of each partition whose holders have changed since.
    pub holders_before: BTreeMap<TopicPartition, Vec<BrokerId>>,
    /// Replicas that have left a node after they had come to it, or come back after they had left it.
    pub moved_twice: Vec<(TopicPartition, BrokerId)>,
    /// Partitions that had begun to move when a further cause came, so that they may move again.
    pub excused: BTreeSet<TopicPartition>,
    /// Copies that began while a node was away, and was neither lost nor being removed.
    pub copies_during_absence: u64,
    pub has_new_controller: bool,
    pub has_order: bool,
    /// The partition of each copy, with the index of the metadata at its beginning.
    pub begun: Vec<(u64, TopicPartition)>,
}

/// A copy whose source and target are both up.
struct RunningCopy {
    tp: TopicPartition,
    target: BrokerId,
    missing_bytes: u64,
    bytes_per_second: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Disks {
    pub logs: PartitionTable<Logs>,
    pub traffic: Traffic,
    /// Bytes that have arrived, for each unfinished copy and its target.
    copies: BTreeMap<(TopicPartition, BrokerId), u64>,
    used_bytes: BTreeMap<BrokerId, u64>,
    /// Complete logs and copies on each node.
    log_counts: BTreeMap<BrokerId, u64>,
    /// Complete logs outside the ISR, by node.
    behind: BTreeMap<BrokerId, BTreeSet<TopicPartition>>,
    /// The nodes whose disks take no records.
    full: BTreeSet<BrokerId>,
    /// Replicas that fail until their nodes restart, even if they are deleted and copied again.
    broken: BTreeSet<(TopicPartition, BrokerId)>,
    /// Partitions whose ISR may have a member that cannot write.
    failing: BTreeSet<TopicPartition>,
}

impl Disks {
    pub fn used_bytes(&self, id: BrokerId) -> u64 {
        self.used_bytes.get(&id).copied().unwrap_or(0)
    }

    pub fn is_empty(&self, id: BrokerId) -> bool {
        self.log_counts.get(&id).is_none_or(|count| *count == 0)
    }

    pub fn is_full(&self, id: BrokerId) -> bool {
        self.full.contains(&id)
    }

    pub fn set_full(&mut self, id: BrokerId, is_full: bool, image: &Image) {
        if !is_full {
            if self.full.remove(&id) {
                // Its partitions take writes again, which their other full replicas miss.
                self.failing.extend(
                    image.partitions.iter().filter(|(_, it)| it.leader == Some(id)).map(|(tp, _)| *tp),
                );
            }
        } else if self.full.insert(id) {
            self.failing
                .extend(image.partitions.iter().filter(|(_, it)| it.isr.contains(&id)).map(|(tp, _)| *tp));
        }
    }

    pub fn break_replica(&mut self, tp: TopicPartition, id: BrokerId) {
        self.broken.insert((tp, id));
        self.failing.insert(tp);
    }

    pub fn note_restart(&mut self, id: BrokerId) {
        self.broken.retain(|(_, node)| *node != id);
    }

    /// Returns the broken replicas of a node.
    pub fn broken_on(&self, id: BrokerId) -> BTreeSet<TopicPartition> {
        self.broken.iter().filter(|(_, node)| *node == id).map(|(tp, _)| *tp).collect()
    }

    /// Whether the disk of a node that is up lets this replica append records.
    pub fn can_write(&self, tp: TopicPartition, id: BrokerId) -> bool {
        !self.full.contains(&id) && !self.broken.contains(&(tp, id))
    }

    /// Whether a node has a complete log.
    pub fn has_log(&self, tp: TopicPartition, id: BrokerId) -> bool {
        self.logs.get(tp).is_some_and(|logs| logs.holders.contains(&id))
    }

    /// Notes that a node has come back with an empty disk, which is a further cause for moves.
    pub fn note_empty_return(&mut self, id: BrokerId) {
        for holders in self.traffic.holders_before.values_mut() {
            holders.retain(|holder| *holder != id);
        }
        self.excuse_moves();
    }

    /// Size of a node's log, complete or not; `None` if the node has none.
    pub fn log_bytes(&self, tp: TopicPartition, id: BrokerId) -> Option<u64> {
        let logs = self.logs.get(tp)?;
        if logs.holders.contains(&id) { Some(logs.bytes) } else { self.copies.get(&(tp, id)).copied() }
    }

    /// Sets the size of a partition's complete logs.
    pub fn resize(&mut self, tp: TopicPartition, bytes: u64) {
        let Some(logs) = self.logs.get_mut(tp) else { return };
        for id in &logs.holders {
            let used = self.used_bytes.entry(*id).or_default();
            *used = *used - logs.bytes + bytes;
        }
        logs.bytes = bytes;
    }

    /// Notes a further cause for moves.
    pub fn excuse_moves(&mut self) {
        self.traffic.excused.extend(self.traffic.holders_before.keys());
        self.traffic.excused.extend(self.copies.keys().map(|(tp, _)| *tp));
    }

    /// Notes a person's order, which is a further cause for moves of this partition and of others.
    pub fn excuse_order(&mut self, tp: TopicPartition) {
        self.excuse_moves();
        self.traffic.excused.insert(tp);
        self.traffic.has_order = true;
    }

    /// Notes the return of a node, which could not get the copies that began after this index of the metadata.
    pub fn excuse_moves_since(&mut self, index: u64) {
        let begun = self.traffic.begun.iter().filter(|(began_at, _)| *began_at >= index);
        self.traffic.excused.extend(begun.map(|(_, tp)| *tp));
    }

    /// Creates and deletes logs, and begins and gives up copies, as a change of the metadata says.
    pub fn follow(&mut self, image: &Image, delta: &Delta) {
        let mut staying = image.brokers.values().filter(|broker| !broker.draining);
        let is_any_absent = staying.any(|broker| image.broker_state(broker.id) == BrokerState::Away);
        for &tp in &delta.partitions {
            let Some(partition) = image.partition(tp) else {
                self.keep_only(tp, &[]);
                self.logs.remove(tp);
                continue;
            };
            if self.logs.get(tp).is_some() {
                self.keep_only(tp, &partition.replicas);
            } else {
                self.create(tp, partition);
            }
            self.follow_replicas(tp, partition, image.index, is_any_absent);
        }
    }

    fn logs_of(&self, tp: TopicPartition) -> &Logs {
        self.logs.get(tp).expect("the partition has logs")
    }

    fn create(&mut self, tp: TopicPartition, partition: &Partition) {
        for id in &partition.replicas {
            *self.log_counts.entry(*id).or_default() += 1;
        }
        self.logs
            .insert(tp, Logs { bytes: 0, holders: partition.replicas.clone(), leader: partition.leader });
    }

    /// Deletes a partition's logs and copies from all nodes but these.
    fn keep_only(&mut self, tp: TopicPartition, kept: &[BrokerId]) {
        let copies = self.copies.range((tp, BrokerId(0))..=(tp, BrokerId(u64::MAX)));
        let given_up: Vec<BrokerId> =
            copies.map(|((_, id), _)| *id).filter(|id| !kept.contains(id)).collect();
        for id in given_up {
            let bytes = self.end_copy(tp, id);
            self.free(id, bytes);
        }
        let Some(logs) = self.logs.get_mut(tp) else { return };
        let dropped: Vec<BrokerId> = logs.holders.iter().copied().filter(|id| !kept.contains(id)).collect();
        if dropped.is_empty() {
            return;
        }
        let before = self.traffic.holders_before.entry(tp).or_insert_with(|| logs.holders.clone());
        let newcomers = dropped.iter().filter(|id| !before.contains(id));
        self.traffic.moved_twice.extend(newcomers.map(|id| (tp, *id)));
        logs.holders.retain(|id| kept.contains(id));
        let bytes = logs.bytes;
        for id in dropped {
            self.free(id, bytes);
            self.behind.entry(id).or_default().remove(&tp);
        }
    }

    fn follow_replicas(
        &mut self,
        tp: TopicPartition,
        partition: &Partition,
        index: u64,
        is_any_absent: bool,
    ) {
        let logs = self.logs.get_mut(tp).expect("the partition has logs");
        if partition.leader.is_some() && partition.leader != logs.leader {
            logs.leader = partition.leader;
            self.traffic.leader_changes += 1;
        }
        for &id in &partition.replicas {
            if logs.holders.contains(&id) {
                let behind = self.behind.entry(id).or_default();
                if partition.isr.contains(&id) {
                    behind.remove(&tp);
                } else {
                    behind.insert(tp);
                }
            } else if let Entry::Vacant(copy) = self.copies.entry((tp, id)) {
                copy.insert(0);
                self.traffic.begun.push((index, tp));
                self.traffic.copies_during_absence += u64::from(is_any_absent);
                *self.log_counts.entry(id).or_default() += 1;
            }
        }
        if partition.isr.iter().any(|id| !self.can_write(tp, *id)) {
            self.failing.insert(tp);
        }
        // After an unclean election, the new leader's part of the log is the whole.
        if let Some(leader) = partition.leader
            && let Some(&arrived_bytes) = self.copies.get(&(tp, leader))
        {
            self.resize(tp, arrived_bytes);
            self.complete(tp, leader);
            self.behind.entry(leader).or_default().remove(&tp);
        }
    }

    fn free(&mut self, id: BrokerId, bytes: u64) {
        *self.used_bytes.entry(id).or_default() -= bytes;
        *self.log_counts.entry(id).or_default() -= 1;
    }

    /// Counts a copy that is complete or given up, and returns its bytes.
    fn end_copy(&mut self, tp: TopicPartition, id: BrokerId) -> u64 {
        let bytes = self.copies.remove(&(tp, id)).expect("the copy has begun");
        self.traffic.copies += 1;
        self.traffic.copied_bytes += bytes;
        bytes
    }

    fn running_copies(&self, image: &Image) -> Vec<RunningCopy> {
        let mut routes = Vec::new();
        let mut sent = BTreeMap::<BrokerId, u64>::new();
        let mut received = BTreeMap::<BrokerId, u64>::new();
        for (&(tp, target), &arrived_bytes) in &self.copies {
            let Some(source) = image.partition(tp).and_then(|partition| partition.leader) else { continue };
            if is_unfenced(image, target) && self.can_write(tp, target) {
                *sent.entry(source).or_default() += 1;
                *received.entry(target).or_default() += 1;
                routes.push((tp, source, target, arrived_bytes));
            }
        }
        let running = routes.into_iter().map(|(tp, source, target, arrived_bytes)| RunningCopy {
            tp,
            target,
            missing_bytes: self.logs_of(tp).bytes.saturating_sub(arrived_bytes),
            bytes_per_second: COPY_BYTES_PER_SECOND / sent[&source].max(received[&target]),
        });
        running.collect()
    }

    /// Time until half of the running copies are complete; `None` if none runs. A step for each single copy would
    /// make a walk several times as long.
    pub fn copying_ms(&self, image: &Image) -> Option<u64> {
        let running = self.running_copies(image);
        let times =
            running.iter().map(|copy| (copy.missing_bytes * SECOND_MS).div_ceil(copy.bytes_per_second));
        let mut times: Vec<u64> = times.collect();
        times.sort_unstable();
        times.get(times.len().saturating_sub(1) / 2).copied()
    }

    /// Lets the running copies proceed for this time.
    pub fn advance(&mut self, image: &Image, elapsed_ms: u64) {
        for copy in self.running_copies(image) {
            let possible_bytes = copy.bytes_per_second.saturating_mul(elapsed_ms) / SECOND_MS;
            let bytes = copy.missing_bytes.min(possible_bytes);
            *self.copies.entry((copy.tp, copy.target)).or_default() += bytes;
            *self.used_bytes.entry(copy.target).or_default() += bytes;
            if bytes == copy.missing_bytes {
                self.complete(copy.tp, copy.target);
            }
        }
    }

    fn complete(&mut self, tp: TopicPartition, id: BrokerId) {
        let arrived_bytes = self.end_copy(tp, id);
        let logs = self.logs.get_mut(tp).expect("the partition has logs");
        // The partition may have shrunk during the copy.
        *self.used_bytes.entry(id).or_default() -= arrived_bytes - logs.bytes;
        let before = self.traffic.holders_before.entry(tp).or_insert_with(|| logs.holders.clone());
        if before.contains(&id) {
            self.traffic.moved_twice.push((tp, id));
        }
        logs.holders.push(id);
        self.behind.entry(id).or_default().insert(tp);
    }

    /// Returns the commands with which leaders make the ISR the replicas that keep up with them.
    pub fn isr_changes(&mut self, image: &Image) -> Vec<Command> {
        let mut partitions = std::mem::take(&mut self.failing);
        for (id, behind) in &self.behind {
            if !behind.is_empty() && is_unfenced(image, *id) && !self.is_full(*id) {
                partitions.extend(behind);
            }
        }
        let mut commands = Vec::new();
        for tp in partitions {
            let Some(partition) = image.partition(tp) else { continue };
            let Some(leader) = partition.leader else { continue };
            let mut isr = BTreeMap::new();
            for broker in self.logs_of(tp).holders.iter().filter_map(|id| image.broker(*id)) {
                // Behind a leader that takes no records, nobody falls further behind.
                let misses_nothing = partition.isr.contains(&broker.id) && self.is_full(leader);
                if !broker.fenced && (broker.id == leader || misses_nothing || self.can_write(tp, broker.id))
                {
                    isr.insert(broker.id, broker.epoch);
                }
            }
            if !isr.keys().eq(&partition.isr) {
                commands.push(Command::AlterPartition {
                    tp,
                    requester: leader,
                    leader_epoch: partition.leader_epoch,
                    partition_epoch: partition.partition_epoch,
                    isr,
                });
            }
        }
        commands
    }
}

fn is_unfenced(image: &Image, id: BrokerId) -> bool {
    image.broker(id).is_some_and(|broker| !broker.fenced)
}
