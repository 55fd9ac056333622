//! Finds the replicas that do not work although their brokers run, whatever the cause is.
//!
//! A replica has *stalled* if it has been out of sync for `replica.replace.after.ms`, and has made no progress in the second
//! half of that time. So a broker that catches up after an outage, and a large copy, get the time that they need.

use super::Controller;
use super::space::FRESH_MS;
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::{Image, Partition};
use strandline_record::{BrokerId, TopicPartition};

/// The replicas that are out of sync although they could fetch.
#[derive(Clone, Debug, Default)]
pub(super) struct Stalls(BTreeMap<(TopicPartition, BrokerId), Lag>);

#[derive(Clone, Copy, Debug)]
struct Lag {
    /// Time of the last sample, or at which the replica was first seen out of sync.
    sampled_ms: u64,
    sample: Option<Sample>,
    has_stalled: bool,
}

/// The size of a replica's log, and the bytes that it lacks.
#[derive(Clone, Copy, Debug)]
struct Sample {
    bytes: u64,
    missing_bytes: u64,
}

impl Sample {
    /// A copy shares its rate with others, so for a while it may grow more slowly than its leader's log.
    fn is_progress_since(self, earlier: Sample, is_copy: bool) -> bool {
        self.missing_bytes < earlier.missing_bytes || is_copy && self.bytes != earlier.bytes
    }
}

/// Returns the replicas outside the ISR that have a leader, and whose brokers are unfenced.
pub(super) fn lagging(image: &Image, partition: &Partition) -> impl Iterator<Item = BrokerId> {
    let outside = partition.replicas.iter().copied().filter(|id| !partition.isr.contains(id));
    outside.filter(|id| partition.leader.is_some() && image.broker(*id).is_some_and(|broker| !broker.fenced))
}

impl Controller {
    /// Takes the samples that are due, and returns the replicas that have stalled.
    pub(super) fn find_stalls(&mut self, image: &Image, now_ms: u64) -> BTreeSet<(TopicPartition, BrokerId)> {
        let earlier = std::mem::take(&mut self.stalls.0);
        for &tp in &self.index.lagging {
            let Some(partition) = image.partition(tp) else { continue };
            for id in lagging(image, partition) {
                let first = Lag { sampled_ms: now_ms, sample: None, has_stalled: false };
                let mut lag = earlier.get(&(tp, id)).copied().unwrap_or(first);
                let interval_ms = (self.replace_after_ms(id) / 2).max(FRESH_MS);
                if now_ms.saturating_sub(lag.sampled_ms) >= interval_ms && self.sizes.is_known(tp, now_ms) {
                    let bytes = self.sizes.of(tp, id);
                    let whole_bytes = partition.leader.map_or(0, |leader| self.sizes.of(tp, leader));
                    let sample = Sample { bytes, missing_bytes: whole_bytes.saturating_sub(bytes) };
                    let is_copy = image.new_replicas(tp).any(|new| new == id);
                    let has_stalled =
                        lag.sample.is_some_and(|earlier| !sample.is_progress_since(earlier, is_copy));
                    lag = Lag { sampled_ms: now_ms, sample: Some(sample), has_stalled };
                }
                self.stalls.0.insert((tp, id), lag);
            }
        }
        self.stalls.0.iter().filter(|(_, lag)| lag.has_stalled).map(|(replica, _)| *replica).collect()
    }
}
