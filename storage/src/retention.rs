//! Periodic maintenance: deleting old segments, rolling by time and forgetting idle producers.

use crate::deletion::{Deletion, RetentionRule};
use crate::log::{LogState, PartitionLog};
use crate::segment::Segment;
use crate::shared::StoreState;
use crate::store::Store;
use crate::time::age_ms;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use strandline_record::{Offset, TopicPartition};

impl Store {
    /// Applies retention by time and size, rolls segments by time and forgets idle producers. Call it every
    /// few seconds to minutes. Returns what it has deleted.
    ///
    /// `wall_ms` is the wall clock, or `None` while it may be wrong; then nothing is deleted because of its
    /// age. The same applies to logs for which `leads` returns `false`: their leader decides, and they follow
    /// its log start.
    pub fn maintain(&self, wall_ms: Option<i64>, leads: impl Fn(TopicPartition) -> bool) -> Vec<Deletion> {
        let shared = self.shared();
        if shared.is_stopped() || shared.is_failed() {
            return Vec::new();
        }
        shared
            .all_logs()
            .iter()
            .filter_map(|log| log.maintain(wall_ms, leads(log.topic_partition())))
            .collect()
    }
}

impl PartitionLog {
    fn maintain(self: &Arc<Self>, wall_ms: Option<i64>, leads: bool) -> Option<Deletion> {
        self.restore_transactions();
        let mut state = self.lock();
        state.usable().ok()?;
        let tp = self.topic_partition();
        state.expire_producers(&self.shared);
        let ages = wall_ms.filter(|_| leads).map(|wall_ms| Ages::at(wall_ms, &self.shared));
        if let Some(wall_ms) = wall_ms {
            state.date_from_future(wall_ms);
            state.roll_by_time(&self.shared, tp, wall_ms, ages);
        }
        let (start, _) = state.retained_from(ages)?;
        drop(state);
        let mut records = self.records_before(start)?;
        // The log, its bound or its settings may have changed during that read.
        let mut state = self.lock();
        state.usable().ok()?;
        let (still, rule) = state.retained_from(ages)?;
        let is_boundary = still == start || state.segments.iter().any(|segment| segment.end == start);
        if still < start || start <= state.start || !is_boundary {
            return None;
        }
        records.offsets.start = state.start;
        self.raise_start(&mut state, start);
        Some(Deletion { tp, records, rule })
    }
}

/// Computes the ages of segments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ages {
    wall_ms: i64,
    /// See [`StoreState::timestamps_count_from_ms`].
    count_from_ms: i64,
}

impl Ages {
    pub fn at(wall_ms: i64, shared: &StoreState) -> Self {
        Ages { wall_ms, count_from_ms: shared.timestamps_count_from_ms.load(Ordering::Relaxed) }
    }

    pub fn of(&self, segment: &Segment) -> i64 {
        self.wall_ms.saturating_sub(self.time_of(segment))
    }

    /// Time of the newest record of a segment, by its timestamp, as in Kafka. The time of the append is
    /// used for records without a timestamp and for those from the future, which would otherwise keep the
    /// segment until then (KIP-937).
    pub fn time_of(&self, segment: &Segment) -> i64 {
        let counts = segment.first_append_ms >= self.count_from_ms;
        match segment.max_timestamp {
            timestamp if counts && (0..=self.wall_ms).contains(&timestamp) => timestamp,
            _ => segment.newest_append_ms,
        }
    }
}

impl LogState {
    fn expire_producers(&mut self, shared: &StoreState) {
        if let Some(append_state) = &mut self.append_state {
            append_state.producers.set_uptime(shared.uptime_ms());
            append_state.producers.count_evicted(&shared.evicted_producers);
            append_state.producers.transactions.decide_to(self.transactions.decided_to);
            append_state.producers.expire(shared.config.producer_id_expiration_ms);
        }
    }

    /// Age at which records expire. A delayed record gets the whole of `retention.ms` after its delivery
    /// time.
    fn retention_ms(&self) -> Option<i64> {
        self.config.retention_ms.map(|retention_ms| retention_ms.saturating_add(self.config.delay_max_ms))
    }

    fn has_expired(&self, segment: &Segment, ages: Option<Ages>) -> bool {
        let limits = self.retention_ms().zip(ages);
        limits.is_some_and(|(retention_ms, ages)| ages.of(segment) > retention_ms)
    }

    fn roll_by_time(&mut self, shared: &StoreState, tp: TopicPartition, wall_ms: i64, ages: Option<Ages>) {
        let Some(active) = self.active().filter(|active| active.bytes > 0) else { return };
        // A segment whose records have all expired is closed, so that it can be deleted.
        if age_ms(wall_ms, active.first_append_ms) >= self.config.roll_ms(tp, active.base)
            || self.has_expired(active, ages)
        {
            self.close_active(shared, tp);
        }
    }

    /// Returns the log start that retention asks for: by size and, where ages are known, by time. `None`: it stays.
    fn retained_from(&self, ages: Option<Ages>) -> Option<(Offset, RetentionRule)> {
        let mut start = self.start;
        let mut rule = None;
        let mut bytes: u64 = self.segments.iter().map(|segment| segment.bytes).sum();
        let bound = self.removal_bound();
        for segment in &self.segments {
            // An expired segment goes up to the bound: followers may lack the space for its last records
            // until they have deleted the others.
            let goes_in_part =
                self.has_expired(segment, ages) && self.retention_bound < self.end && start < bound;
            if !segment.closed || segment.end > bound && !goes_in_part {
                break;
            }
            if self.has_expired(segment, ages) {
                rule = rule.or(self.config.retention_ms.map(RetentionRule::Age));
            } else if let Some(max) = self.config.retention_bytes.filter(|max| bytes - segment.bytes >= *max)
            {
                rule = Some(RetentionRule::Size(max));
            } else {
                break;
            }
            bytes -= segment.bytes;
            start = segment.end.min(bound);
        }
        rule.map(|rule| (start, rule))
    }
}

#[cfg(test)]
mod tests {
    use crate::checkpoint;
    use crate::config::StoreConfig;
    use crate::disk::{Disk, RetryingReads, SimDisk};
    use crate::log::testing::{batch_at, open_store, partition};
    use crate::store::Store;
    use crate::worker::ManualHost;
    use std::path::Path;
    use std::sync::Arc;
    use strandline_record::{BrokerId, LeaderEpoch, LogConfig, Offset, PartitionId, TopicId, TopicPartition};
    use uuid::Uuid;

    #[test]
    fn segments_of_older_versions_are_kept_by_their_append_times() {
        const NOW: i64 = 1_700_000_000_000;
        let tp = TopicPartition { topic: TopicId(Uuid::from_u128(1)), partition: PartitionId(0) };
        let root = Path::new("/data");
        let disk = Arc::new(SimDisk::new(1));
        let open = |wall_ms| {
            let config = StoreConfig::new(BrokerId(1), Uuid::from_u128(2));
            Store::open(disk.clone(), root, config, &ManualHost::new(), wall_ms).unwrap().0
        };
        let config = LogConfig { retention_ms: Some(1_000), segment_bytes: 1, ..LogConfig::default() };
        let append = |store: &Store, wall_ms| {
            let log = store.open_log(tp, &config).unwrap();
            // A record with a very old timestamp.
            log.check_and_append(&batch_at(0, 1, 5), LeaderEpoch(1), wall_ms).unwrap();
            log.set_retention_bound(log.log_end());
            log
        };
        let store = open(NOW);
        append(&store, NOW);
        store.close_clean(None).unwrap();
        drop(store);
        // Checkpoint of a version that only knew the times of appends.
        let mut manifest =
            checkpoint::read(&*disk, &RetryingReads::new(&*disk), root).unwrap().newest.unwrap();
        manifest.timestamps_count_from_ms = None;
        for name in checkpoint::FILES {
            disk.write_file_atomically(&root.join(name), &manifest.encode().unwrap()).unwrap();
        }
        let store = open(NOW + 100);
        let log = append(&store, NOW + 200);
        store.maintain(Some(NOW + 1_000), |_| true);
        assert_eq!(log.log_start(), Offset(0));
        store.maintain(Some(NOW + 1_001), |_| true);
        assert_eq!((log.log_start(), log.log_end()), (Offset(2), Offset(2)));
        // The time from which timestamps count is stored.
        store.close_clean(None).unwrap();
        drop((log, store));
        let store = open(NOW + 300);
        let log = append(&store, NOW + 300);
        store.maintain(Some(NOW + 300), |_| true);
        assert_eq!((log.log_start(), log.log_end()), (Offset(3), Offset(3)));
    }

    #[test]
    fn segments_roll_early_by_a_jitter_that_follows_from_partition_and_base_offset() {
        let open = |number, segment_jitter_ms| {
            let (store, ..) = open_store(&SimDisk::new(1));
            let config = LogConfig { segment_ms: 100, segment_jitter_ms, ..LogConfig::default() };
            let log = store.open_log(partition(number), &config).unwrap();
            log.check_and_append(&batch_at(0, 1, 5), LeaderEpoch(1), 1_000).unwrap();
            (store, log)
        };
        // With one record per millisecond, the records of a closed segment tell its age.
        let ages = |number, jitter_ms| {
            let (_store, log) = open(number, jitter_ms);
            for wall_ms in 1_001..1_500 {
                log.check_and_append(&batch_at(0, 1, 5), LeaderEpoch(1), wall_ms).unwrap();
            }
            let segments = log.lock().segments.clone();
            segments.iter().take(4).map(|segment| segment.end.get() - segment.base.get()).collect::<Vec<_>>()
        };
        assert_eq!(ages(0, 0), [100; 4]);
        let jittered = ages(0, 40);
        assert!(jittered.iter().all(|age| (61..=100).contains(age)), "{jittered:?}");
        assert!(jittered.iter().any(|age| *age != jittered[0]), "each segment has its own jitter");
        assert_eq!(ages(0, 40), jittered);
        assert_ne!(ages(1, 40), jittered);
        assert!(ages(0, u64::MAX).iter().all(|age| (1..=100).contains(age)));
        // A segment without further appends is closed at the same age.
        let (store, log) = open(0, 40);
        for (age, is_closed) in [(jittered[0] - 1, false), (jittered[0], true)] {
            store.maintain(Some(1_000 + age), |_| true);
            assert_eq!(log.lock().active().is_none(), is_closed, "after {age} ms");
        }
    }
}
