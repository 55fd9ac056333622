//! The log of one partition: a sequence of segments, the newest batches in memory, and the state derived from
//! the batches.
//!
//! On every replica, log start ≤ log end and flushed end ≤ log end. The flushed end may be below the log
//! start: after the log was reset or its start was raised, until that change is on disk. The log does not
//! know the high watermark; retention stays below the bound that it is given.
//!
//! Methods take one short lock, write to the page cache and never wait for the disk to finish. The workers of
//! the journal and of the checkpoint make the bytes durable.
//!
//! The directory of a new log is created and synced on a reader thread, one log after the other, so that its first
//! append only creates a file. A truncation and the first append after a start do read under the log's lock. A device
//! that retries a bad sector for seconds then delays the node's other partitions.

mod aborted;
mod append;
mod failed_reads;
mod intake;
mod invariants;
mod mirror;
mod pinned_read;
mod producers;
mod read;
mod restore;
mod state;
#[cfg(test)]
pub(crate) mod testing;
mod timestamps;
mod transactions;
mod truncate;

use crate::cache::TailCache;
use crate::damage::Damage;
use crate::dedup::DedupIndexes;
use crate::disk::DiskFile;
use crate::due::SavedTimes;
use crate::epochs::EpochCache;
use crate::error::{AppendError, LogError, ReadError};
use crate::file_numbers;
use crate::index::SparseIndex;
use crate::journal::{NewEntry, Op, Seq};
use crate::lock::{Mutex, MutexGuard};
use crate::producers::KnownProducer;
use crate::producers::Producers;
use crate::segment::Segment;
use crate::shared::StoreState;
use crate::time::RestoredTimes;
use crate::transactions::SkippedRange;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use strandline_record::{FlushMode, LeaderEpoch, LogConfig, Offset, TopicPartition};

pub use aborted::BatchesAndAborted;
pub(crate) use append::DECOMPRESSED_MAX;
pub use append::{AppendOutcome, CheckedBatches};
pub(crate) use failed_reads::FailedRead;
pub use pinned_read::PinnedBatches;
pub(crate) use pinned_read::Pipes;
pub use read::ReadBatches;
pub(crate) use read::{ATTEMPTS, kept_changing};
pub use restore::{BackupBatches, CheckedBackup};
pub(crate) use state::{
    ExistingBytes, StorageFault, build_append_state, index_path, open_segment, read_fault, segment_path,
    store_index, unreadable_page,
};
pub use timestamps::{first_at_least, largest_from};
pub(crate) use transactions::TransactionBounds;
pub use transactions::{OpenTransaction, ProducerTransaction};

/// The end up to which a log is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlushedEnd {
    /// Exclusive end offset.
    pub end: Offset,
    /// Epoch of the last batch below `end` when that batch was handed to the journal; -1 if there was none.
    pub leader_epoch: LeaderEpoch,
    /// The log's count of truncations. A flush that began before a truncation is never reported.
    pub truncations: u64,
}

/// Called when the flushed end has moved, by the workers of the journal and of the checkpoint, with no lock
/// held. Calls may overtake one another, so the largest end for a count of truncations is the valid one. Not
/// called where an append counts as flushed at once (`flush=interval`, `flush=os`): there the flushed end has
/// moved when the append returns.
pub type FlushListener = Arc<dyn Fn(FlushedEnd) + Send + Sync>;

/// State of one log as stored in a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogRecord {
    pub tp: TopicPartition,
    /// Sequence number of the newest journal entry that this record includes.
    pub applied_seq: u64,
    pub start: Offset,
    pub end: Offset,
    pub next_number: u64,
    pub segments: Vec<Segment>,
    pub epochs: EpochCache,
    /// See [`PartitionLog::lost_end_mark`].
    pub damaged: Option<Offset>,
    /// Whether appended batches go through the journal. If not, recovery accepts the batches found in the
    /// files after the checkpoint as far as they are intact.
    pub journaled: bool,
    /// Offset below which everything has been compacted. Stored separately in the checkpoint.
    #[serde(skip)]
    pub compacted_to: Offset,
    /// See [`LogState::ends_whole`]. Stored separately in the checkpoint, for logs that are marked as damaged.
    #[serde(skip)]
    pub ends_whole: bool,
    /// Offset of the first transactional batch or marker. Stored separately in the checkpoint.
    #[serde(skip)]
    pub transactions_from: Option<Offset>,
    /// Stored separately in the checkpoint.
    #[serde(skip)]
    pub damage: Damage,
}

impl LogRecord {
    pub fn is_sound(&self) -> bool {
        let pairs = self.segments.windows(2);
        let first = self.segments.first();
        let (compacted, appended): (Vec<&Segment>, Vec<&Segment>) =
            self.segments.iter().partition(|segment| file_numbers::is_compacted(segment.number));
        let compacted_numbers: BTreeSet<u64> = compacted.iter().map(|segment| segment.number).collect();
        0 <= self.start.get()
            && self.start <= self.end
            && self.segments.iter().all(Segment::is_sound)
            && file_numbers::read_next(self.next_number) == Some(self.next_number)
            && self.segments.iter().all(|s| s.bytes > 0 && s.end > self.start)
            && appended.iter().all(|s| s.number < self.next_number)
            && appended.windows(2).all(|p| p[0].number < p[1].number)
            && compacted_numbers.len() == compacted.len()
            && compacted.iter().all(|s| s.closed)
            && pairs.into_iter().all(|p| p[0].end == p[1].base && p[0].closed)
            && first.map_or(self.start == self.end, |first| first.base <= self.start)
            && self.segments.last().is_none_or(|last| last.end == self.end)
            && self.epochs.is_sound(self.end)
            && self.damage.is_sound(self.segments.iter())
    }
}

/// State derived from the batches that is needed only for appending.
#[derive(Debug)]
pub(crate) struct AppendState {
    /// Index of the active segment.
    pub index: SparseIndex,
    pub producers: Producers,
    /// The damaged ranges whose batches this state lacks.
    pub skipped: Vec<SkippedRange>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogStatus {
    Open,
    Deleted,
}

/// State of a log, under its lock. Invariants: those of [`LogRecord::is_sound`], except that the last segment
/// may be empty for a moment; `flushed ≤ end`; `flushed = end` while `journaled` is not set.
#[derive(Debug)]
pub(crate) struct LogState {
    pub config: LogConfig,
    pub status: LogStatus,
    pub start: Offset,
    pub end: Offset,
    /// The times of appends that the log had at the start of the process.
    pub restored: RestoredTimes,
    pub flushed: Offset,
    /// Number of truncations since the start of the process.
    pub truncations: u64,
    /// The log's newest entry in the journal.
    pub applied_seq: Seq,
    pub next_number: u64,
    /// Number of the next file that compaction writes.
    pub next_compacted: u64,
    /// Segments that compaction puts into the log from now on have at least this number.
    pub next_replacement: u64,
    /// Files that [`PartitionLog::dispose_of_unlisted`] has to try again.
    pub unlisted: Vec<Segment>,
    /// Offset below which everything has been compacted; at most the log end.
    pub compacted_to: Offset,
    pub segments: VecDeque<Segment>,
    pub epochs: EpochCache,
    /// See [`PartitionLog::lost_end_mark`].
    pub lost_end_mark: Option<Offset>,
    /// No record after the log end was lost. If a damaged log is found intact, its mark is then removed.
    pub ends_whole: bool,
    pub damage: Damage,
    /// Number of times that damaged ranges have shrunk or gone since the start of the process.
    pub repairs: u64,
    /// A read that has failed and is retried soon.
    pub failed_read: Option<FailedRead>,
    /// Uptime at which the damaged ranges are read again, in ms.
    pub recheck_at_ms: i64,
    pub journaled: bool,
    /// Batches below this offset were appended without the journal. The flushed end stays where it is until a
    /// checkpoint has synced them.
    pub hold: Option<Offset>,
    /// Newest flush by the journal while `hold` is set.
    pub held: Option<FlushedEnd>,
    /// Retention deletes nothing at or above this offset (the high watermark).
    pub retention_bound: Offset,
    /// Compaction removes no tombstone or marker at or above this offset.
    pub tombstone_bound: Offset,
    /// Its highest value in this process. A pass of compaction keeps the value with which it began.
    pub tombstone_bound_max: Offset,
    pub transactions: TransactionBounds,
    /// Retention and compaction remove nothing at or above this offset.
    pub unconfirmed_marker: Option<Offset>,
    /// First record that has yet to be copied to another cluster. Retention and compaction stay below it too.
    pub uncopied: Option<Offset>,
    pub append_state: Option<AppendState>,
    /// Idempotency keys (`dedup.key`).
    pub dedup: DedupIndexes,
    /// Delivery times (`delivery.delay.max.ms`).
    pub saved_times: SavedTimes,
    pub cache: TailCache,
    /// Numbers of the files that have unsynced bytes.
    pub dirty: BTreeSet<u64>,
    /// Whether the directory has unsynced file names.
    pub new_names: bool,
    /// Number of the last file whose name a sync of bulk has made durable.
    pub named_file: Option<u64>,
    /// Length of the active segment when its index was last written.
    pub indexed: u64,
    /// Number of the last segment of which a prefix was handed to [`crate::page_cache`], and the length of that prefix.
    pub dropped: (u64, u64),
    /// The newest batches were appended as the partition's leader.
    pub led: bool,
}

/// The log of one partition, shared by appenders, readers and workers.
pub struct PartitionLog {
    tp: TopicPartition,
    pub(crate) shared: Arc<StoreState>,
    state: Mutex<LogState>,
    listener: Mutex<Option<FlushListener>>,
    /// See [`PartitionLog::has_transactions`]. Set under the lock, and never cleared.
    transactional: AtomicBool,
}

impl std::fmt::Debug for PartitionLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "PartitionLog({})", self.tp)
    }
}

impl PartitionLog {
    /// `config`: `None` if the log existed before this start, until [`set_config`](Self::set_config) supplies it.
    pub(crate) fn from_record(shared: Arc<StoreState>, record: LogRecord, config: Option<LogConfig>) -> Self {
        let dedup = DedupIndexes::new(config.is_some());
        let config = config.unwrap_or_default();
        let active = record.segments.last().filter(|last| !last.closed).map_or(0, |last| last.bytes);
        let compacted = record.segments.iter().filter(|segment| file_numbers::is_compacted(segment.number));
        let next_compacted = compacted
            .map(|segment| file_numbers::after(segment.number))
            .fold(file_numbers::compacted_beside(record.next_number), u64::max);
        let state = LogState {
            config,
            status: LogStatus::Open,
            start: record.start,
            end: record.end,
            restored: RestoredTimes::of(&record),
            flushed: record.end,
            truncations: 0,
            applied_seq: Seq::Known(record.applied_seq),
            next_number: record.next_number,
            next_compacted,
            next_replacement: next_compacted,
            unlisted: Vec::new(),
            compacted_to: record.compacted_to.min(record.end),
            segments: record.segments.into(),
            epochs: record.epochs,
            lost_end_mark: record.damaged,
            ends_whole: record.ends_whole || record.damaged.is_none(),
            damage: record.damage,
            repairs: 0,
            failed_read: None,
            recheck_at_ms: 0,
            journaled: record.journaled,
            hold: None,
            held: None,
            retention_bound: Offset::ZERO,
            tombstone_bound: Offset::ZERO,
            tombstone_bound_max: Offset::ZERO,
            transactions: TransactionBounds { first: record.transactions_from, decided_to: Offset::ZERO },
            unconfirmed_marker: None,
            uncopied: None,
            append_state: None,
            dedup,
            saved_times: SavedTimes::default(),
            cache: TailCache::default(),
            dirty: BTreeSet::new(),
            new_names: false,
            named_file: None,
            indexed: active,
            dropped: (0, 0),
            led: false,
        };
        let transactional = AtomicBool::new(record.transactions_from.is_some());
        PartitionLog {
            tp: record.tp,
            shared,
            state: Mutex::new(state),
            listener: Mutex::new(None),
            transactional,
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, LogState> {
        self.state.lock()
    }

    pub fn topic_partition(&self) -> TopicPartition {
        self.tp
    }

    /// The first offset that can be read; equals the log end if the log is empty.
    pub fn log_start(&self) -> Offset {
        self.lock().start
    }

    /// The offset of the next record.
    pub fn log_end(&self) -> Offset {
        self.lock().end
    }

    /// The end of the records that survive a power loss with `flush=ack`. With other modes it equals the log
    /// end.
    pub fn flushed_end(&self) -> Offset {
        self.lock().flushed
    }

    /// Number of truncations since the process started.
    pub fn truncations(&self) -> u64 {
        self.lock().truncations
    }

    /// The epoch of the last batch.
    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.lock().epochs.last()
    }

    /// Returns the largest epoch that is at most `asked`, and the offset where it ends (KIP-279).
    pub fn end_of_epoch(&self, asked: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let state = self.lock();
        state.epochs.end_of(asked, state.end)
    }

    /// Returns the epoch of the record at `offset`; at the log end, that of the last record.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.lock().epochs.at(offset)
    }

    /// Returns the idempotent producers of this log, at most `max`, ordered by id.
    pub fn producers(self: &Arc<Self>, max: usize) -> Result<Vec<KnownProducer>, ReadError> {
        self.load_unlocked()?;
        self.with_producers(&mut self.lock(), |producers| producers.list(max))
    }

    /// Returns the offset of the first batch with an epoch above this one.
    pub fn epoch_start_above(&self, epoch: LeaderEpoch) -> Option<Offset> {
        self.lock().epochs.start_above(epoch)
    }

    /// Size of all batches on disk, in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.lock().segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Offset below which everything has been compacted.
    pub fn compacted_to(&self) -> Offset {
        self.lock().compacted_to
    }

    /// The offset from which the log is not to be trusted, normally its end: records may be missing after it. The mark is
    /// durable; nothing is read or appended until [`PartitionLog::truncate_lost_end`]. Bad bytes are
    /// [`damaged_ranges`](Self::damaged_ranges) instead.
    pub fn lost_end_mark(&self) -> Option<Offset> {
        self.lock().lost_end_mark
    }

    pub fn config(&self) -> LogConfig {
        self.lock().config.clone()
    }

    /// Changes the configuration. It takes effect at once, with two exceptions: a change from `flush=ack`
    /// waits for the next checkpoint, and after a change to `flush=ack` the flushed end stays where it is
    /// until a checkpoint has synced everything appended before.
    pub fn set_config(&self, config: LogConfig) {
        let checkpoint = {
            let mut state = self.lock();
            state.change_dedup(config.dedup.as_ref(), &self.shared.dedup);
            state.config = config;
            let ack = state.config.flush == FlushMode::Ack;
            if ack && !state.journaled {
                state.journaled = true;
                state.hold = Some(state.end);
            }
            ack != state.journaled || state.hold.is_some()
        };
        if checkpoint {
            self.shared.request_checkpoint();
        }
        self.shared.intervals_changed();
    }

    pub fn set_flush_listener(&self, listener: FlushListener) {
        *self.listener.lock() = Some(listener);
    }

    /// Limits retention to records below `bound` (the high watermark), and below the last stable offset that follows
    /// from it. Transactions whose markers are below it count as decided from now on, unless the markers are truncated.
    pub fn set_retention_bound(&self, bound: Offset) {
        let mut state = self.lock();
        state.retention_bound = bound;
        state.transactions.decided_to = state.transactions.decided_to.max(bound.min(state.end));
    }

    /// See [`set_retention_bound`](Self::set_retention_bound).
    pub fn retention_bound(&self) -> Offset {
        self.lock().retention_bound
    }

    /// Limits the removal of tombstones and markers to those below `bound`, which every replica is known to have.
    /// Otherwise a replica that never received a tombstone would keep the record that it deletes forever.
    pub fn set_tombstone_bound(&self, bound: Offset) {
        let mut state = self.lock();
        state.tombstone_bound = bound;
        state.tombstone_bound_max = state.tombstone_bound_max.max(bound);
    }

    /// The offset from which compaction has removed no tombstone or marker, and removes none until
    /// [`set_tombstone_bound`](Self::set_tombstone_bound) allows more.
    pub fn purge_limit(&self) -> Offset {
        let state = self.lock();
        state.damage.purged_to.max(state.tombstone_bound_max.min(state.end))
    }

    /// Called when the journal has made an entry of this log durable.
    pub(crate) fn journal_flushed(&self, flushed: FlushedEnd) {
        let moved = {
            let mut state = self.lock();
            if flushed.truncations != state.truncations {
                None
            } else if state.hold.is_some() {
                state.held = Some(flushed);
                None
            } else {
                state.flush_to(flushed)
            }
        };
        self.notify_listener(moved);
    }

    /// Called when a checkpoint that noted the log at `end` is durable.
    pub(crate) fn checkpointed(&self, end: Offset, journaled: bool, truncations: u64) {
        let moved = {
            let mut state = self.lock();
            if truncations != state.truncations {
                // The log was truncated since, so this checkpoint says nothing about it; the next one will.
                if state.hold.is_some() {
                    self.shared.request_checkpoint();
                }
                return;
            }
            if !journaled && state.config.flush != FlushMode::Ack && state.journaled {
                state.journaled = false;
                (state.hold, state.held) = (None, None);
                let flushed = state.flush_target();
                state.flush_to(flushed)
            } else if journaled && state.hold.is_some_and(|hold| hold <= end) {
                state.hold = None;
                state.held.take().and_then(|flushed| state.flush_to(flushed))
            } else {
                None
            }
        };
        self.notify_listener(moved);
    }

    fn notify_listener(&self, moved: Option<FlushedEnd>) {
        if let Some(flushed) = moved {
            let listener = self.listener.lock().clone();
            if let Some(listener) = listener {
                listener(flushed);
            }
        }
    }

    pub(crate) fn evict_cached(&self, id: u64) {
        self.lock().cache.evict_up_to(&self.shared.cache, id);
    }

    /// Whether the batch to which the tail cache gave this id is still cached.
    pub(crate) fn is_cached(&self, id: u64) -> bool {
        self.lock().cache.contains(id)
    }

    /// Queues an operation for the journal right after it was done. The caller holds the lock of `state`.
    fn journal(self: &Arc<Self>, state: &mut LogState, op: Op) {
        self.journal_written(state, op, None);
    }

    /// Like [`journal`](Self::journal), with the file through which an append was written.
    fn journal_written(self: &Arc<Self>, state: &mut LogState, op: Op, file: Option<Weak<dyn DiskFile>>) {
        state.check_invariants();
        let notify = match op {
            Op::Append { .. } | Op::Truncate { .. } | Op::Reset { .. } | Op::Repair { .. } => {
                Some((self.clone(), state.flush_target()))
            }
            _ => None,
        };
        let prev = state.applied_seq.clone();
        state.applied_seq = self.shared.journal.push(NewEntry { tp: self.tp, prev, op, file, notify });
    }
}

impl LogState {
    /// The end that is durable once everything appended so far is.
    pub fn flush_target(&self) -> FlushedEnd {
        FlushedEnd {
            end: self.end,
            leader_epoch: self.epochs.last().unwrap_or(LeaderEpoch(-1)),
            truncations: self.truncations,
        }
    }

    fn flush_to(&mut self, flushed: FlushedEnd) -> Option<FlushedEnd> {
        assert!(flushed.end <= self.end, "nothing is flushed beyond the log end");
        if flushed.end <= self.flushed {
            return None;
        }
        self.flushed = flushed.end;
        Some(flushed)
    }

    /// Returns the state for a checkpoint, which adds `applied_seq`: the newest entry may have no number yet.
    pub fn record(&self, tp: TopicPartition) -> LogRecord {
        LogRecord {
            tp,
            applied_seq: 0,
            start: self.start,
            end: self.end,
            next_number: self.next_number,
            segments: self.segments.iter().filter(|segment| segment.bytes > 0).copied().collect(),
            epochs: self.epochs.clone(),
            damaged: self.lost_end_mark,
            journaled: self.journaled && self.config.flush == FlushMode::Ack,
            compacted_to: self.compacted_to,
            ends_whole: self.ends_whole,
            transactions_from: self.transactions.first,
            damage: self.damage.clone(),
        }
    }

    /// Checks that the log is neither deleted nor damaged; only a repair or a reset may ignore damage.
    pub fn usable(&self) -> Result<(), LogError> {
        match (&self.status, self.lost_end_mark) {
            (LogStatus::Deleted, _) => Err(LogError::Deleted),
            (LogStatus::Open, Some(from)) => Err(LogError::Damaged { from }),
            (LogStatus::Open, None) => Ok(()),
        }
    }
}

impl From<LogError> for AppendError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Damaged { from } => AppendError::Damaged { from },
            LogError::Deleted => AppendError::Deleted,
            LogError::OutOfRange { .. } => AppendError::Invalid(error.to_string()),
            LogError::Failed(reason) => AppendError::Failed(reason),
        }
    }
}

impl From<LogError> for ReadError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Damaged { from } => ReadError::Damaged { from },
            LogError::Deleted => ReadError::Deleted,
            LogError::OutOfRange { log_start, log_end, .. } => ReadError::OutOfRange { log_start, log_end },
            LogError::Failed(reason) => ReadError::Failed(reason),
        }
    }
}
