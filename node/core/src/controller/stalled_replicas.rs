//! Finds the replicas that do not work although their brokers run, whatever the cause is.
//!
//! A replica has *stalled* if it has been out of sync for `replica.replace.after.ms`, and has made no progress in the second
//! half of that time. So a broker that catches up after an outage, and a large copy, get the time that they need.
//!
//! The cause may outlast the replica. So its broker does not get that partition again before it restarts, or a day has
//! passed.
//!
//! A new controller counts from its own start, and does not know where replicas have failed.

use super::space::FRESH_MS;
use super::{Controller, reassignment};
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::{BrokerState, Image, Partition};
use strandline_record::{BrokerEpoch, BrokerId, Offset, TopicPartition};

/// Time after which a broker may get a partition again whose replica has stalled there.
const RETRY_AFTER_MS: u64 = 24 * 3_600_000;

/// A partition, and the broker of one of its replicas.
type Replica = (TopicPartition, BrokerId);

/// The replicas that are out of sync although they could fetch, and those that have stalled lately.
#[derive(Clone, Debug, Default)]
pub(super) struct StalledReplicas {
    lags: BTreeMap<Replica, Lag>,
    /// The high watermarks of those replicas and of their leaders, as last reported. A follower's is not above its log end.
    positions: BTreeMap<Replica, Offset>,
    /// When each replica was last seen stalled, and its broker's epoch then.
    failures: BTreeMap<Replica, (u64, BrokerEpoch)>,
}

#[derive(Clone, Copy, Debug)]
struct Lag {
    /// Time of the last sample, or at which the replica was first seen out of sync.
    sampled_ms: u64,
    sample: Option<Sample>,
    has_stalled: bool,
}

/// The position of a replica, and the records that it lacks.
#[derive(Clone, Copy, Debug)]
struct Sample {
    position: Offset,
    missing: i64,
}

impl Sample {
    /// A copy shares its rate with others, so for a while it may advance more slowly than its leader.
    fn is_progress_since(self, earlier: Sample, is_copy: bool) -> bool {
        self.missing < earlier.missing || is_copy && self.position > earlier.position
    }
}

/// Returns the replicas that should be in the ISR and are not. Those of a slow broker are kept out on purpose.
pub(super) fn lagging(image: &Image, partition: &Partition) -> impl Iterator<Item = BrokerId> {
    let outside = partition.replicas.iter().copied().filter(|id| !partition.isr.contains(id));
    outside.filter(|id| {
        partition.leader.is_some() && !image.broker_state(*id).is_fenced() && !image.is_slow(*id)
    })
}

impl StalledReplicas {
    /// Notes a request. Until the broker responds, its replicas count as empty.
    pub fn asked(&mut self, id: BrokerId, partitions: &[TopicPartition]) {
        for &tp in partitions {
            self.positions.entry((tp, id)).or_default();
        }
    }

    /// The replicas that have stalled.
    pub fn stalled(&self) -> BTreeSet<Replica> {
        self.lags.iter().filter(|(_, lag)| lag.has_stalled).map(|(replica, _)| *replica).collect()
    }

    /// The same, and those that were removed after they had stalled.
    pub fn failed(&self) -> BTreeSet<Replica> {
        self.failures.keys().copied().collect()
    }

    /// Whether a partition copies data to a new replica that has not stalled. A stalled one must not hold up other moves.
    pub fn is_copying(&self, image: &Image, tp: TopicPartition) -> bool {
        let is_stuck = image.new_replicas.contains_key(&tp)
            && image.new_replicas(tp).all(|id| self.lags.get(&(tp, id)).is_some_and(|lag| lag.has_stalled));
        reassignment::copies(image, tp) && !is_stuck
    }

    /// Returns `None` unless both the replica and its leader have been asked.
    fn sample(&self, tp: TopicPartition, id: BrokerId, leader: Option<BrokerId>) -> Option<Sample> {
        let position = *self.positions.get(&(tp, id))?;
        let end = self.positions.get(&(tp, leader?))?;
        Some(Sample { position, missing: end.0.saturating_sub(position.0) })
    }
}

impl Controller {
    /// Handles the high watermarks in the response to [`Effect::AskLogSizes`](super::Effect::AskLogSizes).
    pub fn log_positions(&mut self, id: BrokerId, positions: &[(TopicPartition, Offset)]) {
        for &(tp, position) in positions {
            if let Some(known) = self.stalls.positions.get_mut(&(tp, id)) {
                *known = position;
            }
        }
    }

    /// Takes the samples that are due, and decides which replicas have stalled.
    pub(super) fn find_stalls(&mut self, image: &Image, now_ms: u64) {
        let earlier = std::mem::take(&mut self.stalls.lags);
        self.stalls.positions.retain(|(tp, _), _| self.index.lagging.contains(tp));
        self.stalls.failures.retain(|(tp, id), (seen_ms, epoch)| {
            let is_same_run = image.broker(*id).is_some_and(|broker| broker.epoch == *epoch);
            let has_not_recovered = image.partition(*tp).is_some_and(|partition| !partition.isr.contains(id));
            is_same_run && has_not_recovered && now_ms < *seen_ms + RETRY_AFTER_MS
        });
        for &tp in &self.index.lagging {
            let Some(partition) = image.partition(tp) else { continue };
            // A full disk is a known cause, which ends when there is room.
            for id in lagging(image, partition).filter(|id| self.states.get(*id) != Some(BrokerState::Full)) {
                let first = Lag { sampled_ms: now_ms, sample: None, has_stalled: false };
                let mut lag = earlier.get(&(tp, id)).copied().unwrap_or(first);
                let interval_ms = (self.replace_after_ms(id) / 2).max(FRESH_MS);
                if now_ms.saturating_sub(lag.sampled_ms) >= interval_ms
                    && self.sizes.is_known(tp, now_ms)
                    && let Some(sample) = self.stalls.sample(tp, id, partition.leader)
                {
                    let is_copy = image.is_new_replica(tp, id);
                    let has_stalled =
                        lag.sample.is_some_and(|before| !sample.is_progress_since(before, is_copy));
                    lag = Lag { sampled_ms: now_ms, sample: Some(sample), has_stalled };
                }
                if lag.has_stalled
                    && let Some(broker) = image.broker(id)
                {
                    self.stalls.failures.insert((tp, id), (now_ms, broker.epoch));
                }
                self.stalls.lags.insert((tp, id), lag);
            }
        }
    }
}
