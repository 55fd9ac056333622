//! Index of the partitions that need attention, kept up to date from deltas, so that no decision scans all
//! partitions.

use super::ranking::{Load, target_replicas};
use super::stalled_replicas;
use super::table::PartitionTable;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::version::INTENDED_REPLICAS_SINCE;
use strandline_metadata::{BrokerState, Delta, Image, Partition};
use strandline_record::{BrokerId, PartitionId, TopicPartition};

#[derive(Clone, Debug, Default)]
pub(super) struct Index {
    known: PartitionTable<KnownPartition>,
    led_by: BTreeMap<BrokerId, BTreeSet<TopicPartition>>,
    /// Replicas and bytes of each broker that has any. Leaders are not counted.
    pub loads: BTreeMap<BrokerId, Load>,
    /// Grows whenever a partition comes, goes, gets other replicas or ends a reassignment.
    pub changes: u64,
    /// The earlier replicas of each partition that has got others since balancing last found nothing to do, got a
    /// further node, or lost a partition.
    pub moved_from: BTreeMap<TopicPartition, Vec<BrokerId>>,
    /// Partitions with a reassignment in progress.
    pub reassigning: BTreeSet<TopicPartition>,
    /// Partitions with a replica that is out of sync although it could fetch.
    pub lagging: BTreeSet<TopicPartition>,
    /// The brokers that run, and whose replicas are replaced all the same.
    failed_disks: BTreeSet<BrokerId>,
    /// Partitions that may need other replicas: they have too few or too many, or one that is out of sync or on a broker
    /// that is draining or has failed.
    misplaced_replicas: BTreeSet<TopicPartition>,
    /// Those of them for which restoration has not yet found that nothing can be done.
    pub awaiting_restoration: BTreeSet<TopicPartition>,
    /// Partitions without a leader, and since when.
    pub leaderless: BTreeMap<TopicPartition, u64>,
    /// Partitions that a better leader could lead ([`better_leader`]), and since when.
    pub misplaced_leaders: BTreeMap<TopicPartition, u64>,
}

/// A partition as it was last classified.
#[derive(Clone, Debug)]
struct KnownPartition {
    partition: Arc<Partition>,
    /// The size that a leader reported last; 0 if none has.
    bytes: u64,
}

impl Index {
    pub fn rebuild(&mut self, image: &Image, now_ms: u64) {
        let gone: Vec<TopicPartition> =
            self.known.iter().map(|(tp, _)| tp).filter(|tp| image.partition(*tp).is_none()).collect();
        for tp in gone {
            self.forget(tp);
        }
        for (&tp, partition) in image.partitions.iter() {
            self.classify(image, tp, partition, now_ms);
        }
    }

    pub fn update(&mut self, image: &Image, delta: &Delta, now_ms: u64) {
        if delta.full {
            return self.rebuild(image, now_ms);
        }
        // The class of a partition depends on the brokers of its replicas too.
        let mut of_brokers = Vec::new();
        if !delta.brokers.is_empty() {
            for (tp, KnownPartition { partition, .. }) in self.known.iter() {
                let mut brokers = partition.replicas.iter().chain(partition.reassignment.iter().flatten());
                if brokers.any(|id| delta.brokers.contains(id)) && !delta.partitions.contains(&tp) {
                    of_brokers.push(tp);
                }
            }
        }
        for &tp in &delta.partitions {
            self.refresh(image, tp, now_ms);
        }
        // The intended number of replicas is recorded by topic.
        for &id in &delta.topics {
            let Some(topic) = image.topics.get(&id) else { continue };
            for number in 0..topic.partitions {
                self.refresh(image, TopicPartition { topic: id, partition: PartitionId(number) }, now_ms);
            }
        }
        for tp in of_brokers {
            self.refresh(image, tp, now_ms);
        }
    }

    fn refresh(&mut self, image: &Image, tp: TopicPartition, now_ms: u64) {
        match image.partition(tp) {
            Some(partition) => self.classify(image, tp, partition, now_ms),
            None => self.forget(tp),
        }
    }

    /// Partitions led by this broker.
    pub fn led_by(&self, id: BrokerId) -> impl Iterator<Item = TopicPartition> + '_ {
        self.led_by.get(&id).into_iter().flatten().copied()
    }

    /// Whether a broker has a replica. Being the target of a move that has not begun is not enough.
    pub fn has_replicas(&self, id: BrokerId, image: &Image) -> bool {
        let mut planned = 0;
        for partition in self.reassigning.iter().filter_map(|tp| image.partition(*tp)) {
            if partition.replicas.contains(&id) {
                return true;
            }
            if target_replicas(partition).contains(&id) {
                planned += 1;
            }
        }
        self.loads.get(&id).is_some_and(|load| load.replicas > planned)
    }

    /// Sets the brokers whose disks have taken no records for so long that even their in-sync replicas are replaced.
    pub fn set_failed_disks(&mut self, brokers: BTreeSet<BrokerId>, image: &Image, now_ms: u64) {
        if brokers != self.failed_disks {
            self.failed_disks = brokers;
            self.rebuild(image, now_ms);
        }
    }

    /// Lets restoration look at all misplaced partitions again.
    pub fn retry_restorations(&mut self) {
        self.awaiting_restoration = self.misplaced_replicas.clone();
    }

    /// Bytes of one replica; 0 if unknown.
    pub fn size(&self, tp: TopicPartition) -> u64 {
        self.known.get(tp).map_or(0, |known| known.bytes)
    }

    /// [`Index::size`] of all partitions.
    pub fn sizes(&self) -> impl Iterator<Item = (TopicPartition, u64)> + '_ {
        self.known.iter().map(|(tp, known)| (tp, known.bytes))
    }

    /// Records the size of a broker's log, if the broker leads the partition.
    pub fn size_reported(&mut self, id: BrokerId, tp: TopicPartition, bytes: u64) {
        let Some(known) = self.known.get_mut(tp) else {
            return;
        };
        if known.bytes != bytes && known.partition.leader == Some(id) {
            remove_load(&mut self.loads, known);
            known.bytes = bytes;
            add_load(&mut self.loads, known);
        }
    }

    fn forget(&mut self, tp: TopicPartition) {
        let Some(known) = self.known.remove(tp) else { return };
        self.set_leader(tp, known.partition.leader, None);
        remove_load(&mut self.loads, &known);
        self.changes += 1;
        // The loads have changed, which is a new cause for moves.
        self.moved_from.clear();
        self.reassigning.remove(&tp);
        self.lagging.remove(&tp);
        self.misplaced_replicas.remove(&tp);
        self.awaiting_restoration.remove(&tp);
        self.leaderless.remove(&tp);
        self.misplaced_leaders.remove(&tp);
    }

    fn classify(&mut self, image: &Image, tp: TopicPartition, partition: &Arc<Partition>, now_ms: u64) {
        self.remember(tp, partition);
        let is_misplaced = self.may_need_others(image, tp, partition);
        set(&mut self.lagging, tp, stalled_replicas::lagging(image, partition).next().is_some());
        set(&mut self.reassigning, tp, partition.reassignment.is_some());
        set(&mut self.misplaced_replicas, tp, is_misplaced);
        set(&mut self.awaiting_restoration, tp, is_misplaced);
        set_since(&mut self.leaderless, tp, partition.leader.is_none(), now_ms);
        set_since(&mut self.misplaced_leaders, tp, better_leader(image, partition).is_some(), now_ms);
    }

    /// A reassignment towards a draining broker counts too: the broker may be dead, and the reassignment would wait
    /// for it.
    fn may_need_others(&self, image: &Image, tp: TopicPartition, partition: &Partition) -> bool {
        let held = target_replicas(partition);
        if held.iter().any(|id| image.is_draining(*id)) {
            return true;
        }
        let may_have_failed =
            held.iter().any(|id| !partition.isr.contains(id) || self.failed_disks.contains(id));
        image.metadata_version >= INTENDED_REPLICAS_SINCE
            && (may_have_failed || held.len() != image.intended_replicas(tp))
    }

    fn remember(&mut self, tp: TopicPartition, partition: &Arc<Partition>) {
        let Some(known) = self.known.get_mut(tp) else {
            let known = KnownPartition { partition: partition.clone(), bytes: 0 };
            add_load(&mut self.loads, &known);
            self.known.insert(tp, known);
            self.changes += 1;
            return self.set_leader(tp, None, partition.leader);
        };
        let old_leader = known.partition.leader;
        let has_moved = known.partition.replicas != partition.replicas
            || known.partition.reassignment != partition.reassignment;
        if has_moved {
            remove_load(&mut self.loads, known);
            self.moved_from.entry(tp).or_insert_with(|| known.partition.replicas.clone());
        }
        known.partition = partition.clone();
        if has_moved {
            add_load(&mut self.loads, known);
            self.changes += 1;
        }
        self.set_leader(tp, old_leader, partition.leader);
    }

    fn set_leader(&mut self, tp: TopicPartition, before: Option<BrokerId>, leader: Option<BrokerId>) {
        if before == leader {
            return;
        }
        if let Some(led) = before.and_then(|before| self.led_by.get_mut(&before)) {
            led.remove(&tp);
        }
        if let Some(leader) = leader {
            self.led_by.entry(leader).or_default().insert(tp);
        }
    }
}

// A size is a broker's word and may be anything, so the sums wrap instead of overflowing.
fn add_load(loads: &mut BTreeMap<BrokerId, Load>, known: &KnownPartition) {
    for id in target_replicas(&known.partition) {
        let load = loads.entry(*id).or_default();
        load.replicas += 1;
        load.bytes = load.bytes.wrapping_add(known.bytes);
    }
}

fn remove_load(loads: &mut BTreeMap<BrokerId, Load>, known: &KnownPartition) {
    for id in target_replicas(&known.partition) {
        let load = loads.get_mut(id).expect("the replica was counted");
        load.replicas -= 1;
        load.bytes = load.bytes.wrapping_sub(known.bytes);
        if load.replicas == 0 {
            loads.remove(id);
        }
    }
}

/// The broker that should replace the present leader, if any: the first replica in assignment order that is
/// in the ISR, unfenced and may lead, provided that it is the preferred replica or the present leader is to give
/// up its leadership. Replicas on brokers that are down, take no records or give up their leadership are never the
/// preferred one.
pub(super) fn better_leader(image: &Image, partition: &Partition) -> Option<BrokerId> {
    let leader = partition.leader?;
    if image.gives_up_leadership(leader) {
        return successors(image, partition, leader).next();
    }
    let preferred = partition
        .replicas
        .iter()
        .copied()
        .find(|id| image.broker_state(*id) < BrokerState::Full && !image.gives_up_leadership(*id))?;
    // While replicas move, the preferred one may be about to leave.
    let is_ready = partition.isr.contains(&preferred) && partition.reassignment.is_none();
    if preferred != leader && is_ready { Some(preferred) } else { None }
}

/// The replicas that may lead in place of `leader`, in assignment order. A broker that lacks a listener is among them
/// only if `leader` is on standby, because that drain would never end otherwise.
pub(super) fn successors(
    image: &Image,
    partition: &Partition,
    leader: BrokerId,
) -> impl Iterator<Item = BrokerId> {
    let must_leave = image.standby.contains(&leader);
    partition.replicas.iter().copied().filter(move |&id| {
        let declines = if must_leave { image.refuses_leadership(id) } else { image.gives_up_leadership(id) };
        !declines && partition.isr.contains(&id) && image.is_alive(id)
    })
}

fn set(class: &mut BTreeSet<TopicPartition>, tp: TopicPartition, member: bool) {
    if member {
        class.insert(tp);
    } else {
        class.remove(&tp);
    }
}

fn set_since(class: &mut BTreeMap<TopicPartition, u64>, tp: TopicPartition, member: bool, now_ms: u64) {
    if member {
        class.entry(tp).or_insert(now_ms);
    } else {
        class.remove(&tp);
    }
}
