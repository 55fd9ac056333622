//! Compaction (`cleanup.policy=compact`) keeps only the last record of each key, among the records below the
//! last stable offset and outside the active segment. Offsets never change.
//!
//! ```text
//!  Store::compact (budget in bytes, periodically) ──wakes──► worker ──► a pass over the log that needs it most
//!
//!  closed segments, unchanged ──► remaining records, written to a new file and synced
//!                                   └─► replaces them in the log ──► checkpoint ──► old files are removed
//! ```
//!
//! Rules that make this safe:
//! * A segment's bytes never change. The remaining records of some segments are written to a new file, and
//!   the list of segments in memory then refers to that file. Until a checkpoint lists it, a crash finds the
//!   old segments, whose files all still exist (they are removed only after that checkpoint), and the start
//!   removes the new file because it is not listed. So there is no third state, and no journal entry is needed:
//!   compaction changes nothing that journal entries depend on. Batch ends in a compacted segment are also
//!   batch ends in the segments that it replaced.
//! * Files of compacted segments have their own range of numbers ([`crate::file_numbers`]). For a log
//!   without the journal, recovery adopts files with consecutive numbers; it must neither find these files
//!   among them nor miss a number.
//! * Batches stay contiguous. A *filler*, a batch without records, replaces each run of removed batches of
//!   one leader epoch. Base offsets are outside the checksums of batches, and they are checked by the rule
//!   that each batch begins where the previous one ends, on disk as in replication. Fillers also preserve the
//!   starts of leader epochs.
//! * Nothing at or above the last stable offset is touched, nor anything that changes while the pass runs: a pass
//!   ends when one of its segments is truncated or dropped.
//! * No pass runs while the log has a damaged range, or continues after a repair. The lost record may be the one that
//!   supersedes.
//! * A batch by which a producer is remembered (its last five) keeps its header, so the state derived from
//!   the log is the same before and after. Its last marker stays too.
//! * A pass removes all aborted records from the log start on, so a compacted segment lists no aborted transactions. A
//!   marker is removed in a later pass than the last batch of its transaction ([`filter`]).

mod error;
mod filter;
mod keys;
mod output;
mod pass;
mod plan;
mod transactions;
mod worker;

pub(crate) use filter::{BatchAction, Filter, Rules};
pub(crate) use keys::KeyMap;
pub(crate) use transactions::AbortedBatches;
pub use worker::CompactionWorker;

use crate::shared::StoreState;
use crate::store::Store;
use crate::worker::Waker;
use parking_lot::Mutex;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// Statistics of compaction since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionStats {
    /// Completed passes.
    pub passes: u64,
    /// Passes that ended early because the log changed, was found damaged or could not be written.
    pub abandoned: u64,
    /// The abandoned passes that ended with a disk error or for lack of space.
    pub errors: u64,
    pub bytes_read: u64,
    pub bytes_written: u64,
    pub records_removed: u64,
    pub segments_replaced: u64,
    /// Time at which the last pass was completed, ms since the Unix epoch.
    pub last_pass_ms: Option<i64>,
}

/// Request to the worker.
#[derive(Clone, Copy, Debug, Default)]
struct WorkRequest {
    wall_ms: i64,
    budget_bytes: u64,
    rescan: bool,
}

/// State shared by the store and its compaction worker.
#[derive(Debug, Default)]
pub(crate) struct Compaction {
    request: Mutex<WorkRequest>,
    stats: Mutex<CompactionStats>,
    waker: OnceLock<Waker>,
    /// The worker has a pass in progress, or logs to scan.
    busy: AtomicBool,
}

impl Compaction {
    pub fn set_waker(&self, waker: Waker) {
        assert!(self.waker.set(waker).is_ok(), "compaction has one worker");
    }
}

impl Store {
    /// Lets the worker read and write about `budget_bytes` for compaction. With `rescan`, it also searches for
    /// logs that are due once its current pass is complete. An unused budget expires.
    pub fn compact(&self, wall_ms: i64, budget_bytes: u64, rescan: bool) {
        let compaction = &self.shared().compaction;
        {
            let mut request = compaction.request.lock();
            *request = WorkRequest { wall_ms, budget_bytes, rescan: request.rescan || rescan };
            if rescan {
                compaction.busy.store(true, Ordering::Release);
            }
        }
        if compaction.busy.load(Ordering::Acquire)
            && let Some(waker) = compaction.waker.get()
        {
            waker.wake();
        }
    }

    /// Whether the worker has a pass in progress or logs to scan, and so needs further budgets.
    pub fn is_compacting(&self) -> bool {
        self.shared().compaction.busy.load(Ordering::Acquire)
    }

    pub fn compaction_stats(&self) -> CompactionStats {
        *self.shared().compaction.stats.lock()
    }
}
