//! The newest batches of all logs, kept in memory within one budget, so that followers and consumers at the
//! tail are served without a read. The oldest batch of the whole node is evicted first.
//!
//! Each log keeps its own batches ([`TailCache`]); the [`CacheBudget`] keeps their order over all logs.
//! Evicting takes the locks of other logs, so [`enforce_budget`] does it after the appending log's lock is
//! released.
//!
//! A batch is copied once, because a slice in this cache would keep its whole request in memory. The exception is a
//! Kafka request that consists of one batch of at least 128 KiB: the leader stamps its offsets in the receive buffer. A
//! pool of receive buffers would gain little, because the allocator reuses them.
//!
//! Readers of one cached batch share its bytes. Reads from files are not shared: the page cache already saves the
//! disk's work, and a shared result would have to be withdrawn at each truncation and compaction.

use crate::log::PartitionLog;
use crate::record_reads::Gap;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use strandline_record::Offset;

/// Bytes charged for each batch in addition to its content.
const OVERHEAD: usize = 96;
/// The order is swept when it has more entries than twice the number of batches plus this.
const SWEEP_SLACK: usize = 1024;

#[derive(Debug)]
pub struct CacheBudget {
    max: usize,
    used: AtomicUsize,
    /// Number of batches in memory.
    batches: AtomicUsize,
    /// Log and id of each batch, oldest first. Batches that left the cache in another way (compaction,
    /// truncation, deletion) keep their entries until the next sweep.
    order: Mutex<VecDeque<(Weak<PartitionLog>, u64)>>,
}

impl CacheBudget {
    pub fn new(max: usize) -> Self {
        CacheBudget { max, used: AtomicUsize::new(0), batches: AtomicUsize::new(0), order: Mutex::default() }
    }

    fn push(&self, log: Weak<PartitionLog>, id: u64, bytes: usize) {
        self.used.fetch_add(bytes, Ordering::Relaxed);
        self.batches.fetch_add(1, Ordering::Relaxed);
        self.order.lock().push_back((log, id));
    }

    fn release(&self, batch: &CachedBatch) {
        self.used.fetch_sub(batch.charge(), Ordering::Relaxed);
        self.batches.fetch_sub(1, Ordering::Relaxed);
    }

    fn must_sweep(&self) -> bool {
        let entries = self.order.lock().len();
        entries > 2 * self.batches.load(Ordering::Relaxed) + SWEEP_SLACK
    }

    /// Removes the entries of batches that are no longer cached. Each sweep at least halves the order, so its
    /// cost per batch is small.
    fn sweep(&self) {
        // A log takes the lock of the order while holding its own, so that lock must not be held while logs
        // are asked.
        let mut entries = std::mem::take(&mut *self.order.lock());
        entries.retain(|(log, id)| log.upgrade().is_some_and(|log| log.is_cached(*id)));
        let mut order = self.order.lock();
        // These batches were appended during the sweep, so they are newer.
        entries.append(&mut order);
        *order = entries;
    }

    /// Evicts the oldest batches until the budget is kept.
    fn evict(&self) {
        while self.used.load(Ordering::Relaxed) > self.max {
            let Some((log, id)) = self.order.lock().pop_front() else { return };
            if let Some(log) = log.upgrade() {
                log.evict_cached(id);
            }
        }
    }

    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }
}

#[derive(Clone, Debug)]
pub struct CachedBatch {
    pub base: Offset,
    pub end: Offset,
    pub bytes: Bytes,
    id: u64,
}

impl CachedBatch {
    fn charge(&self) -> usize {
        self.bytes.len() + OVERHEAD
    }
}

/// The newest batches of one log, contiguous up to its end.
#[derive(Debug, Default)]
pub struct TailCache {
    batches: VecDeque<CachedBatch>,
    next_id: u64,
    /// The newest offsets that are known to have no records.
    pub(crate) gap: Gap,
}

impl TailCache {
    pub fn push(
        &mut self,
        budget: &CacheBudget,
        log: Weak<PartitionLog>,
        base: Offset,
        end: Offset,
        bytes: Bytes,
    ) {
        let batch = CachedBatch { base, end, bytes, id: self.next_id };
        if batch.charge() > budget.max {
            return self.clear(budget);
        }
        budget.push(log, self.next_id, batch.charge());
        self.next_id += 1;
        self.batches.push_back(batch);
    }

    pub fn evict_up_to(&mut self, budget: &CacheBudget, id: u64) {
        while self.batches.front().is_some_and(|batch| batch.id <= id) {
            if let Some(batch) = self.batches.pop_front() {
                budget.release(&batch);
            }
        }
        if self.batches.is_empty() {
            self.batches.shrink_to_fit();
        }
    }

    /// Removes the batches that end at or below `end`, because the log no longer holds them as they were.
    pub fn drop_below(&mut self, budget: &CacheBudget, end: Offset) {
        while self.batches.front().is_some_and(|batch| batch.end <= end) {
            if let Some(batch) = self.batches.pop_front() {
                budget.release(&batch);
            }
        }
    }

    pub fn truncate(&mut self, budget: &CacheBudget, end: Offset) {
        while self.batches.back().is_some_and(|batch| batch.end > end) {
            if let Some(batch) = self.batches.pop_back() {
                budget.release(&batch);
            }
        }
    }

    pub fn clear(&mut self, budget: &CacheBudget) {
        self.batches.drain(..).for_each(|batch| budget.release(&batch));
        self.batches.shrink_to_fit();
    }

    /// Base offset of the oldest batch.
    pub fn start(&self) -> Option<Offset> {
        self.batches.front().map(|batch| batch.base)
    }

    /// Whether the batch with this id is still cached.
    pub fn contains(&self, id: u64) -> bool {
        self.batches.binary_search_by_key(&id, |batch| batch.id).is_ok()
    }

    /// Returns the cached batches, beginning with the one that holds `from`; `None` if that one is not
    /// cached.
    pub fn batches_from(&self, from: Offset) -> Option<impl Iterator<Item = &CachedBatch>> {
        let at = self.batches.partition_point(|batch| batch.end <= from);
        let first = self.batches.get(at)?;
        (first.base <= from).then(|| self.batches.range(at..))
    }
}

/// Evicts batches beyond the budget. Takes the locks of logs, so the caller must hold none.
pub fn enforce_budget(budget: &Arc<CacheBudget>) {
    if budget.used() > budget.max {
        budget.evict();
    }
    if budget.must_sweep() {
        budget.sweep();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::log::testing::{batch_at, open_store, partition};
    use strandline_record::{LeaderEpoch, LogConfig};

    #[test]
    fn batches_below_the_log_start_leave_the_cache() {
        let (store, ..) = open_store(&SimDisk::new(1));
        let log = store.open_log(partition(0), &LogConfig::default()).unwrap();
        for _ in 0..3 {
            log.check_and_append(&batch_at(0, 2, 1), LeaderEpoch(1), 0).unwrap();
        }
        log.advance_log_start(Offset(3)).unwrap();
        assert_eq!(log.lock().cache.start(), Some(Offset(2)));
        log.advance_log_start(log.log_end()).unwrap();
        assert_eq!(store.shared().cache.used(), 0);
    }

    #[test]
    fn the_eviction_order_stays_bounded_when_batches_leave_the_cache_early() {
        let (store, ..) = open_store(&SimDisk::new(1));
        let log = |n| store.open_log(partition(n), &LogConfig::default()).unwrap();
        let append =
            |log: &Arc<PartitionLog>| log.check_and_append(&batch_at(0, 1, 1), LeaderEpoch(1), 0).unwrap();
        // The oldest batch of all stays cached; those of the other log leave, as after a compaction.
        let quiet = log(0);
        let busy = log(1);
        append(&quiet);
        for _ in 0..4 * SWEEP_SLACK {
            let appended = append(&busy);
            busy.lock().cache.drop_below(&store.shared().cache, appended.last_offset.plus(1));
        }
        let budget = &store.shared().cache;
        assert_eq!(budget.batches.load(Ordering::Relaxed), 1);
        assert!(budget.order.lock().len() <= SWEEP_SLACK + 2, "{}", budget.order.lock().len());
        assert!(quiet.is_cached(0));
    }
}
