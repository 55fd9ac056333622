//! Index of the partitions that need attention, kept up to date from deltas, so that no decision scans all
//! partitions.

use super::placement::target_replicas;
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::version::INTENDED_REPLICAS_SINCE;
use strandline_metadata::{Broker, Delta, Image, Partition};
use strandline_record::{BrokerId, PartitionId, TopicPartition};

#[derive(Debug, Default)]
pub(super) struct Index {
    leaders: BTreeMap<TopicPartition, BrokerId>,
    led_by: BTreeMap<BrokerId, BTreeSet<TopicPartition>>,
    /// Partitions with a reassignment in progress.
    pub reassigning: BTreeSet<TopicPartition>,
    /// Partitions that may need other replicas: they have too few or too many, or one on a broker that is
    /// draining or away.
    pub misplaced_replicas: BTreeSet<TopicPartition>,
    /// Partitions without a leader, and since when.
    pub leaderless: BTreeMap<TopicPartition, u64>,
    /// Partitions that a better leader could lead ([`better_leader`]), and since when.
    pub misplaced_leaders: BTreeMap<TopicPartition, u64>,
}

impl Index {
    pub fn rebuild(&mut self, image: &Image, now_ms: u64) {
        let known: Vec<TopicPartition> = self.leaders.keys().copied().collect();
        let others = self.reassigning.iter().chain(&self.misplaced_replicas).chain(self.leaderless.keys());
        let gone: BTreeSet<TopicPartition> =
            known.iter().chain(others).copied().filter(|tp| image.partition(*tp).is_none()).collect();
        for tp in gone {
            self.forget(tp);
        }
        for (&tp, partition) in image.partitions.iter() {
            self.classify(image, tp, partition, now_ms);
        }
    }

    pub fn update(&mut self, image: &Image, delta: &Delta, now_ms: u64) {
        // Which leader is the best depends on the brokers too.
        if delta.full || !delta.brokers.is_empty() {
            return self.rebuild(image, now_ms);
        }
        // How many replicas partitions should have is recorded by topic.
        let of_topic = |id| image.topics.get(id).map_or(0, |topic| topic.partitions);
        let of_topics = delta.topics.iter().flat_map(|id| {
            (0..of_topic(id)).map(|n| TopicPartition { topic: *id, partition: PartitionId(n) })
        });
        for tp in delta.partitions.iter().copied().chain(of_topics) {
            match image.partition(tp) {
                Some(partition) => self.classify(image, tp, partition, now_ms),
                None => self.forget(tp),
            }
        }
    }

    /// Partitions led by this broker.
    pub fn led_by(&self, id: BrokerId) -> impl Iterator<Item = TopicPartition> + '_ {
        self.led_by.get(&id).into_iter().flatten().copied()
    }

    fn forget(&mut self, tp: TopicPartition) {
        self.set_leader(tp, None);
        self.reassigning.remove(&tp);
        self.misplaced_replicas.remove(&tp);
        self.leaderless.remove(&tp);
        self.misplaced_leaders.remove(&tp);
    }

    fn classify(&mut self, image: &Image, tp: TopicPartition, partition: &Partition, now_ms: u64) {
        self.set_leader(tp, partition.leader);
        set(&mut self.reassigning, tp, partition.reassignment.is_some());
        set(&mut self.misplaced_replicas, tp, may_need_others(image, tp, partition));
        set_since(&mut self.leaderless, tp, partition.leader.is_none(), now_ms);
        set_since(&mut self.misplaced_leaders, tp, better_leader(image, partition).is_some(), now_ms);
    }

    fn set_leader(&mut self, tp: TopicPartition, leader: Option<BrokerId>) {
        let before = self.leaders.get(&tp).copied();
        if before == leader {
            return;
        }
        if let Some(led) = before.and_then(|before| self.led_by.get_mut(&before)) {
            led.remove(&tp);
        }
        match leader {
            Some(leader) => {
                self.leaders.insert(tp, leader);
                self.led_by.entry(leader).or_default().insert(tp);
            }
            None => {
                self.leaders.remove(&tp);
            }
        }
    }
}

/// A reassignment towards a draining broker counts too: the broker may be dead, and the reassignment would wait
/// for it.
fn may_need_others(image: &Image, tp: TopicPartition, partition: &Partition) -> bool {
    let held = target_replicas(partition);
    let is = |state: fn(&Broker) -> bool| held.iter().any(|&id| image.broker(id).is_some_and(|b| state(b)));
    let restores = image.metadata_version >= INTENDED_REPLICAS_SINCE;
    is(|broker| broker.draining)
        || restores
            && (held.len() != image.intended_replicas(tp)
                || image.new_replicas.contains_key(&tp)
                || is(|broker| broker.fenced))
}

/// The broker that should replace the present leader, if any: the first replica in assignment order that is
/// in the ISR, unfenced and may lead, provided that it is the preferred replica or the present leader is to give
/// up its leadership.
pub(super) fn better_leader(image: &Image, partition: &Partition) -> Option<BrokerId> {
    let leader = partition.leader?;
    let can = |&&id: &&BrokerId| {
        partition.isr.contains(&id)
            && image.broker(id).is_some_and(|b| !b.fenced)
            && !image.gives_up_leadership(id)
    };
    let best = *partition.replicas.iter().find(can)?;
    let leader_drains = image.gives_up_leadership(leader);
    // While replicas move, the preferred one may be about to leave.
    let preferred = partition.replicas.first() == Some(&best) && partition.reassignment.is_none();
    (best != leader && (preferred || leader_drains)).then_some(best)
}

fn set(class: &mut BTreeSet<TopicPartition>, tp: TopicPartition, member: bool) {
    match member {
        true => class.insert(tp),
        false => class.remove(&tp),
    };
}

fn set_since(class: &mut BTreeMap<TopicPartition, u64>, tp: TopicPartition, member: bool, now_ms: u64) {
    match member {
        true => {
            class.entry(tp).or_insert(now_ms);
        }
        false => {
            class.remove(&tp);
        }
    }
}
