//! Chooses the partition of records that do not name one. Records with a key go to the partition that Kafka's
//! clients choose (murmur2, [`strandline_record::partition_for_key`]). Records without a key stay with one
//! partition until it was given a batch's worth of bytes, so that batches fill up (KIP-480, KIP-794). The
//! next partition is the one with the shorter queue of two drawn at random, so that a slow leader gets less.
//! A producer that is too slow to fill batches takes the partitions in turn.
//! Pure: random numbers come from the caller.

use rand::RngExt;
use rand::rngs::StdRng;

/// Batches that a partition gets in a row, however small they are.
const MAX_BATCHES: usize = 8;

#[derive(Debug)]
pub(crate) struct StickyPartitioner {
    current: Option<i32>,
    bytes: usize,
    /// Batches of the current partition that were sent.
    batches: usize,
}

impl StickyPartitioner {
    pub(crate) fn new() -> Self {
        StickyPartitioner { current: None, bytes: 0, batches: 0 }
    }

    /// Moves on to the next partition if that splits no batch: at once if the producer `is_idle`, and otherwise after
    /// some batches, because records that wait for one leader share their requests.
    pub(crate) fn take_turns(&mut self, is_idle: bool, available: &[i32], queued: impl Fn(i32) -> usize) {
        let Some(at) = self.current.and_then(|current| available.binary_search(&current).ok()) else {
            return;
        };
        if queued(available[at]) > 0 {
            return;
        }
        self.batches += 1;
        if is_idle || self.batches >= MAX_BATCHES {
            let mut others = available[at + 1..].iter().chain(&available[..at]).copied();
            if let Some(next) = others.find(|partition| queued(*partition) == 0) {
                *self = StickyPartitioner { current: Some(next), ..StickyPartitioner::new() };
            }
        }
    }

    /// Returns the partition for a record of `bytes` bytes, which is another one after `switch_after` bytes.
    /// `available` lists the partitions with a leader, or all if none has one. `queued` returns the number of
    /// bytes that wait for a partition.
    pub(crate) fn pick(
        &mut self,
        bytes: usize,
        switch_after: usize,
        available: &[i32],
        queued: impl Fn(i32) -> usize,
        rng: &mut StdRng,
    ) -> i32 {
        assert!(!available.is_empty(), "a topic has partitions");
        let current = match self.current {
            Some(current) if self.bytes < switch_after && available.binary_search(&current).is_ok() => {
                current
            }
            previous => {
                let next = Self::draw(previous, available, queued, rng);
                *self = StickyPartitioner { current: Some(next), ..StickyPartitioner::new() };
                next
            }
        };
        self.bytes += bytes;
        current
    }

    fn draw(
        previous: Option<i32>,
        available: &[i32],
        queued: impl Fn(i32) -> usize,
        rng: &mut StdRng,
    ) -> i32 {
        if available.len() == 1 {
            return available[0];
        }
        let mut one = || {
            // Any partition but the previous one, with equal probability.
            match previous.and_then(|p| available.binary_search(&p).ok()) {
                Some(skip) => {
                    let at = rng.random_range(0..available.len() - 1);
                    available[if at >= skip { at + 1 } else { at }]
                }
                None => available[rng.random_range(0..available.len())],
            }
        };
        let a = one();
        let b = one();
        if queued(b) < queued(a) { b } else { a }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backoff::fork;
    use std::collections::BTreeMap;

    #[test]
    fn records_without_a_key_change_partition_after_each_batch() {
        let mut rng = fork(1, 2);
        let mut sticky = StickyPartitioner::new();
        let mut runs: Vec<(i32, usize)> = Vec::new();
        for _ in 0..1000 {
            let p = sticky.pick(100, 1000, &[0, 1, 2, 3], |_| 0, &mut rng);
            match runs.last_mut() {
                Some((last, n)) if *last == p => *n += 1,
                _ => runs.push((p, 1)),
            }
        }
        assert!(runs.iter().all(|(_, n)| *n == 10), "{runs:?}");
    }

    #[test]
    fn all_partitions_get_about_the_same() {
        let mut rng = fork(5, 2);
        let mut sticky = StickyPartitioner::new();
        let mut counts = BTreeMap::new();
        for _ in 0..12_000 {
            *counts.entry(sticky.pick(1, 1, &[0, 1, 2, 3, 4, 5], |_| 0, &mut rng)).or_insert(0) += 1;
        }
        assert!(counts.len() == 6 && counts.values().all(|n| (1700..2300).contains(n)), "{counts:?}");
    }

    #[test]
    fn partitions_without_a_leader_are_avoided_and_long_queues_get_less() {
        let mut rng = fork(3, 2);
        let mut sticky = StickyPartitioner::new();
        let first = sticky.pick(1, usize::MAX, &[0, 1, 2], |_| 0, &mut rng);
        let rest: Vec<i32> = [0, 1, 2].into_iter().filter(|p| *p != first).collect();
        let second = sticky.pick(1, usize::MAX, &rest, |_| 0, &mut rng);
        assert_ne!(first, second);

        let mut sticky = StickyPartitioner::new();
        let slow = (0..9000)
            .filter(|_| sticky.pick(1, 1, &[0, 1, 2], |p| usize::from(p == 2), &mut rng) == 2)
            .count();
        assert!(slow < 1800, "{slow}");
    }
}
