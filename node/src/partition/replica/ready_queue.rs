//! Order in which the partitions of one stream are served.
//!
//! A partition counts as bulk while its responses are large. The others go first, so that a small write waits for one
//! message of bulk and not for all of it.

use crate::context::throttle::Throttle;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use strandline_record::TopicPartition;
use strandline_storage::LARGE_WRITE_BYTES;

/// Most partitions that are remembered as bulk. Deleted ones stay among them.
const BULK_PARTITIONS_MAX: usize = 10_000;

/// Ready partitions, and those that the follower copies as a new replica while the limit on copying is
/// exceeded.
#[derive(Debug, Default)]
pub struct ReadyQueue {
    ready: VecDeque<TopicPartition>,
    ready_bulk: VecDeque<TopicPartition>,
    /// The partitions in these two queues.
    queued: BTreeSet<TopicPartition>,
    /// Partitions whose last batches were large.
    bulk: BTreeSet<TopicPartition>,
    delayed: BTreeSet<TopicPartition>,
    /// The delayed copy that was served last. The next one in order follows, so that all of them proceed.
    last: Option<TopicPartition>,
}

impl ReadyQueue {
    pub fn add(&mut self, ready: Vec<TopicPartition>) {
        for tp in ready {
            if self.queued.insert(tp) {
                let queue = if self.bulk.contains(&tp) { &mut self.ready_bulk } else { &mut self.ready };
                queue.push_back(tp);
            }
        }
    }

    /// Notes the size of the batches in a partition's response.
    pub fn served(&mut self, tp: TopicPartition, bytes: usize) {
        if bytes >= LARGE_WRITE_BYTES {
            if self.bulk.len() >= BULK_PARTITIONS_MAX {
                self.bulk.clear();
            }
            self.bulk.insert(tp);
        } else if bytes > 0 {
            self.bulk.remove(&tp);
        }
    }

    /// Puts a copy aside until the limit allows it.
    pub fn delay(&mut self, copy: TopicPartition) {
        self.delayed.insert(copy);
    }

    /// Whether no partition can be served without regard to the limit.
    pub fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.ready_bulk.is_empty()
    }

    pub fn has_delayed(&self) -> bool {
        !self.delayed.is_empty()
    }

    /// Lets a delayed copy go first if the limit allows one: on a busy stream the others could fill every
    /// message. For the same reason, one partition with bulk joins the queue of the small ones.
    pub fn begin_message(&mut self, limit: &Throttle) {
        self.ready.extend(self.ready_bulk.pop_front());
        if let Some(copy) = self.next_copy(limit) {
            self.ready.push_front(copy);
        }
    }

    /// Returns the partition to serve next: a ready one, otherwise a delayed copy if the limit allows one.
    pub fn next(&mut self, limit: &Throttle) -> Option<TopicPartition> {
        let Some(tp) = self.ready.pop_front().or_else(|| self.ready_bulk.pop_front()) else {
            return self.next_copy(limit);
        };
        self.queued.remove(&tp);
        Some(tp)
    }

    fn next_copy(&mut self, limit: &Throttle) -> Option<TopicPartition> {
        if self.delayed.is_empty() || limit.pause().is_some() {
            return None;
        }
        let after = self.last.map_or(Bound::Unbounded, Bound::Excluded);
        let following = self.delayed.range((after, Bound::Unbounded)).next();
        self.last = following.or_else(|| self.delayed.first()).copied();
        self.last.filter(|copy| self.delayed.remove(copy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::time::Duration;
    use strandline_record::{PartitionId, TopicId};
    use tokio::time::Instant;
    use uuid::Uuid;

    fn tp(n: i32) -> TopicPartition {
        TopicPartition { topic: TopicId(Uuid::nil()), partition: PartitionId(n) }
    }

    #[tokio::test]
    async fn a_small_write_passes_bulk_but_cannot_starve_it() {
        let limit = Throttle::new(1_000_000);
        let mut queue = ReadyQueue::default();
        for bulk in 1..4 {
            queue.served(tp(bulk), LARGE_WRITE_BYTES);
        }
        queue.add((1..4).map(tp).collect());
        let mut order = Vec::new();
        for _ in 0..3 {
            queue.add(vec![tp(0)]);
            queue.begin_message(&limit);
            order.extend(queue.next(&limit));
        }
        assert_eq!(order, [tp(0), tp(1), tp(0)]);
    }

    /// Partition 0 has data for every message, 1 to 3 are copied.
    #[tokio::test(start_paused = true)]
    async fn copies_use_their_limit_and_take_turns_on_a_stream_that_is_always_busy() {
        let limit = Throttle::new(1_000_000);
        let mut queue = ReadyQueue::default();
        let mut sent = BTreeMap::new();
        let begin = Instant::now();
        while begin.elapsed() < Duration::from_secs(30) {
            queue.add((0..4).map(tp).collect());
            queue.begin_message(&limit);
            let mut room = 2;
            while room > 0
                && let Some(next) = queue.next(&limit)
            {
                if next != tp(0) {
                    if limit.pause().is_some() {
                        queue.delay(next);
                        continue;
                    }
                    limit.spend(100_000, 0);
                }
                room -= 1;
                *sent.entry(next).or_insert(0) += 1;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(sent[&tp(0)] > 20_000, "{sent:?}");
        for copy in 1..4 {
            assert!((90..=110).contains(&sent[&tp(copy)]), "{sent:?}");
        }
        assert!(queue.delayed.len() <= 3 && queue.ready.len() < 10, "{queue:?}");
    }
}
