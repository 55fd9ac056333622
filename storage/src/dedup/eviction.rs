//! Makes room in the budget that the key indexes of all logs share (`dedup.max.keys`).
//!
//! The topic with the most keys loses its oldest ones, so a busy topic does not shorten the window of a quiet one.
//!
//! One budget covers all partitions, so that a node with ten thousand is bounded too. It is divided by topic because a
//! log does not know users, and a topic can have any number of partitions.

use crate::log::PartitionLog;
use crate::shared::StoreState;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;
use strandline_record::TopicId;

/// The logs of one topic that have keys.
#[derive(Default)]
struct TopicKeys {
    logs: Vec<Arc<PartitionLog>>,
    /// The time of each log's oldest keys, and its position in `logs`.
    by_age: BinaryHeap<Reverse<(i64, usize)>>,
    /// Number of keys in all of them.
    count: usize,
}

impl StoreState {
    /// Drops keys when little room is left. The caller must hold no log's lock.
    pub(crate) fn make_room_for_keys(&self, wall_ms: i64) {
        if !self.dedup.is_short() {
            return;
        }
        // If another caller is already evicting, the reserve is enough for this caller.
        let Some(_alone) = self.making_room.try_lock() else { return };
        let wall_ms = self.time(wall_ms);
        let mut topics: BTreeMap<TopicId, TopicKeys> = BTreeMap::new();
        for log in self.all_logs() {
            topics.entry(log.topic_partition().topic).or_default().add(&log, wall_ms);
        }
        let mut topics: Vec<TopicKeys> = topics.into_values().collect();
        let mut by_count: BinaryHeap<(usize, usize)> =
            topics.iter().enumerate().map(|(at, topic)| (topic.count, at)).collect();
        loop {
            let shortage = self.dedup.shortage();
            if shortage == 0 {
                return;
            }
            let Some((_, at)) = by_count.pop() else { return };
            let largest = &mut topics[at];
            largest.drop_oldest(shortage);
            if !largest.by_age.is_empty() {
                by_count.push((largest.count, at));
            }
        }
    }
}

impl TopicKeys {
    /// Adds a log, without the expired keys that it would keep until its next append.
    fn add(&mut self, log: &Arc<PartitionLog>, wall_ms: i64) {
        let mut state = log.lock();
        let Some(dedup) = &mut state.dedup.current else { return };
        dedup.expire(wall_ms);
        let Some((oldest_ms, _)) = dedup.index.oldest() else { return };
        self.count += dedup.index.count();
        self.by_age.push(Reverse((oldest_ms, self.logs.len())));
        self.logs.push(log.clone());
    }

    /// Drops at most `max` of the oldest keys, all from one log.
    fn drop_oldest(&mut self, max: usize) {
        let Some(Reverse((_, at))) = self.by_age.pop() else { return };
        let mut state = self.logs[at].lock();
        let Some(dedup) = &mut state.dedup.current else { return };
        let Some((_, entries)) = dedup.index.oldest() else { return };
        let dropped = entries.min(max);
        dedup.index.make_room(dropped);
        self.count = self.count.saturating_sub(dropped);
        if let Some((oldest_ms, _)) = dedup.index.oldest() {
            self.by_age.push(Reverse((oldest_ms, at)));
        }
    }
}
