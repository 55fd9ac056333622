//! Measurements of a store, for metrics.

use crate::journal::QueuedEntry;
use crate::shared::StoreState;
use crate::store::Store;
use std::time::Duration;
use strandline_metrics::{Counter, Histogram, HistogramReading, LATENCY, SIZE};

/// Counters of the journal's workers; nothing else updates them.
#[derive(Debug)]
pub(crate) struct Meters {
    flush: Histogram,
    group_bytes: Histogram,
    entries: Counter,
}

impl Default for Meters {
    fn default() -> Self {
        Meters { flush: Histogram::new(LATENCY), group_bytes: Histogram::new(SIZE), entries: Counter::new() }
    }
}

impl Meters {
    /// Records the time for which appends have waited for a sync of their segments.
    pub fn waited_for_segments(&self, took: Duration) {
        self.flush.record(took);
    }

    /// Records that a group has become durable.
    pub fn flushed(&self, group: &[QueuedEntry], took: Duration) {
        self.flush.record(took);
        self.group_bytes
            .add(group.iter().map(|queued| crate::journal::entry_bytes(&queued.entry.op) as u64).sum());
        self.entries.add(group.len() as u64);
    }
}

/// State and counters of a store at one moment.
#[derive(Clone, Debug)]
pub struct StoreMetrics {
    /// Free space on the file system at the last [`Store::disk_state`]; `None` if it could not be determined.
    pub free_bytes: Option<u64>,
    /// Free space below which appends are refused.
    pub reserved_bytes: u64,
    /// Size of the segments of all logs.
    pub log_bytes: u64,
    /// Size of the tail cache.
    pub cached_bytes: u64,
    /// Bytes appended that the journal has not made durable yet.
    pub journal_pending_bytes: u64,
    /// Journal files that recovery would need after a crash, and the largest number of them.
    pub journal_files: usize,
    pub journal_files_max: usize,
    /// Time to write and sync one group, or to sync bulk in its segments, in seconds.
    pub flush: HistogramReading,
    /// Bytes of each flushed group.
    pub group_bytes: HistogramReading,
    /// Number of entries in all flushed groups.
    pub entries: u64,
}

impl StoreState {
    fn metrics(&self) -> StoreMetrics {
        let log_bytes = self.all_logs().iter().map(|log| log.size_bytes()).sum();
        StoreMetrics {
            free_bytes: Some(self.space())
                .filter(|space| space.total_bytes > 0)
                .map(|space| space.free_bytes),
            reserved_bytes: self.config.reserved_bytes,
            log_bytes,
            cached_bytes: self.cache.used() as u64,
            journal_pending_bytes: self.journal.pending_bytes() as u64,
            journal_files: self.journal_files.used(),
            journal_files_max: self.journal_files.max(),
            flush: self.meters.flush.reading(),
            group_bytes: self.meters.group_bytes.reading(),
            entries: self.meters.entries.get(),
        }
    }
}

impl Store {
    /// Time of each write and sync of the journal, and of each sync of bulk, in seconds.
    pub fn flush_times(&self) -> HistogramReading {
        self.shared().meters.flush.reading()
    }

    /// Number of journal entries that are durable since the start.
    pub fn flushed_entries(&self) -> u64 {
        self.shared().meters.entries.get()
    }

    /// Measures the store. Locks each log for a moment.
    pub fn metrics(&self) -> StoreMetrics {
        self.shared().metrics()
    }
}
