//! State shared by the logs of a store, its workers and the [`Store`](crate::Store) itself.

use crate::cache::CacheBudget;
use crate::checkpoint::{self, CheckpointState};
use crate::compaction::Compaction;
use crate::config::StoreConfig;
use crate::disk::{Disk, DiskLock};
use crate::files::{FileCache, FileKey};
use crate::high_watermarks::SavedHighWatermarks;
use crate::index::{IndexCache, SparseIndex};
use crate::journal::{JOURNAL, Journal, JournalFiles};
use crate::log::{PartitionLog, Pipes};
use crate::reclaim::{self, Reclaimer};
use crate::segment::{LOGS, log_dir};
use crate::space::Space;
use crate::transactions::SegmentTransactions;
use crate::volumes::{IDENTITY, Volumes};
use crate::worker::Waker;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline_record::{FlushMode, Offset, TopicPartition};
use uuid::Uuid;

/// Longest time for which written bytes wait for a checkpoint, in ms. Until then they depend on the journal.
const CHECKPOINT_EVERY_MS: i64 = 180_000;

/// Files that the logs no longer need. They are removed once a checkpoint without them is durable.
#[derive(Debug)]
pub(crate) enum Garbage {
    Segment {
        tp: TopicPartition,
        base: Offset,
        number: u64,
    },
    /// The directory of a deleted log.
    Log {
        tp: TopicPartition,
    },
    /// The directory of a log that moves to `orphaned/`.
    Quarantine {
        tp: TopicPartition,
    },
}

/// Requests to the background worker.
#[derive(Debug, Default)]
struct RequestFlags {
    checkpoint: AtomicBool,
    /// The requested checkpoint is not a routine one.
    urgent: AtomicBool,
    prepare: AtomicBool,
    intervals: AtomicBool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Requests {
    pub checkpoint: bool,
    pub prepare: bool,
    pub intervals: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Logs {
    pub open: BTreeMap<TopicPartition, Arc<PartitionLog>>,
    /// First file number of new logs. Higher than the numbers of all deleted logs, whose files may still
    /// exist.
    pub next_number: u64,
    /// Logs whose directories are about to move to `orphaned/`.
    pub quarantining: BTreeSet<TopicPartition>,
    /// Names of directories that no checkpoint knows.
    pub unknown: BTreeSet<String>,
    /// The store is closed: `open` was emptied, and the directory may still hold logs.
    pub closed: bool,
}

/// State shared by the logs, the workers and the store.
#[derive(Debug)]
pub(crate) struct StoreState {
    pub disk: Arc<dyn Disk>,
    pub root: PathBuf,
    pub config: StoreConfig,
    pub directory_id: Uuid,
    pub incarnation: u32,
    pub journal: Journal,
    pub journal_files: JournalFiles,
    pub files: FileCache,
    pub pipes: Pipes,
    pub reclaim: Reclaimer,
    pub indexes: IndexCache<SparseIndex>,
    pub aborted: IndexCache<SegmentTransactions>,
    pub cache: Arc<CacheBudget>,
    pub space: Space,
    pub volumes: Volumes,
    pub compaction: Compaction,
    pub meters: crate::meters::Meters,
    pub dedup: Arc<crate::dedup::KeyBudget>,
    /// Held while idempotency keys of all logs are dropped to make room.
    pub making_room: Mutex<()>,
    /// Held while `logs/directory.id` is checked and written.
    pub repairing_identity: Mutex<()>,
    /// Held while a checkpoint is taken.
    pub checkpointing: Mutex<CheckpointState>,
    /// Number of threads that take a checkpoint without pauses, or wait for that lock to do so.
    pub checkpoint_callers: AtomicU64,
    pub logs: Mutex<Logs>,
    /// Held while the directory of a log is removed or moved, and while a log is created, so that a new log
    /// never gets a directory that is about to disappear. Taken before `logs`, which is never held during
    /// disk operations.
    pub directories: Mutex<()>,
    /// Time from which retention uses the records' timestamps, ms since the Unix epoch. For segments begun
    /// earlier it uses the times of the appends.
    pub timestamps_count_from_ms: AtomicI64,
    /// Whether ages may be computed from the times that callers pass (see [`crate::time`]).
    pub time_known: AtomicBool,
    /// See [`crate::Store::set_uptime`].
    pub uptime_ms: AtomicI64,
    /// See [`crate::Store::evicted_producers`].
    pub evicted_producers: AtomicU64,
    pub high_watermarks: SavedHighWatermarks,
    /// See [`crate::Store::suspect_logs`]. Changed under the lock of the log.
    pub suspects: Mutex<BTreeSet<TopicPartition>>,
    garbage: Mutex<Vec<Garbage>>,
    /// Bytes appended without the journal since the last checkpoint.
    unjournaled: AtomicU64,
    /// Uptime at which the last checkpoint began, in ms.
    checkpoint_began_ms: AtomicI64,
    requested: RequestFlags,
    pub background: OnceLock<Waker>,
    /// See [`crate::Store::after_flush_listeners`].
    pub after_listeners: OnceLock<Waker>,
    /// See [`Disk::syncs_at_once`].
    pub syncs_at_once: bool,
    segment_commits: AtomicBool,
    failed: AtomicBool,
    /// First error reported to `write_failed`, until the journal's worker passes it to the host.
    write_failure: Mutex<Option<io::Error>>,
    pub stopped: AtomicBool,
    pub lock: Mutex<Option<Box<dyn DiskLock>>>,
}

/// State of the store at its start, for [`StoreState::new`].
pub(crate) struct InitialState {
    pub directory_id: Uuid,
    pub incarnation: u32,
    pub journal: Journal,
    pub journal_files: JournalFiles,
    pub checkpoint_sequence: u64,
    pub volumes: Volumes,
    pub time_known: bool,
}

impl StoreState {
    /// Drops the cached indexes of a segment that was cut or removed.
    pub fn forget_indexes(&self, key: FileKey) {
        self.indexes.forget(key);
        self.aborted.forget(key);
    }

    pub fn new(
        disk: Arc<dyn Disk>,
        root: &Path,
        config: StoreConfig,
        parts: InitialState,
    ) -> Arc<StoreState> {
        let pipes = Pipes::new(config.open_files_max);
        let uncached_files_max = reclaim::files_max(config.open_files_max) + pipes.max();
        Arc::new(StoreState {
            root: root.to_owned(),
            directory_id: parts.directory_id,
            incarnation: parts.incarnation,
            journal: parts.journal,
            journal_files: parts.journal_files,
            files: FileCache::new(config.open_files_max.saturating_sub(uncached_files_max)),
            pipes,
            reclaim: Reclaimer::default(),
            indexes: IndexCache::default(),
            aborted: IndexCache::default(),
            cache: Arc::new(CacheBudget::new(config.tail_cache_bytes)),
            space: Space::default(),
            volumes: parts.volumes,
            compaction: Compaction::default(),
            meters: Default::default(),
            checkpointing: Mutex::new(CheckpointState::new(parts.checkpoint_sequence)),
            checkpoint_callers: AtomicU64::new(0),
            logs: Mutex::default(),
            directories: Mutex::default(),
            timestamps_count_from_ms: AtomicI64::new(0),
            time_known: AtomicBool::new(parts.time_known),
            uptime_ms: AtomicI64::new(0),
            evicted_producers: AtomicU64::new(0),
            high_watermarks: SavedHighWatermarks::default(),
            suspects: Mutex::default(),
            garbage: Mutex::default(),
            unjournaled: AtomicU64::new(0),
            checkpoint_began_ms: AtomicI64::new(0),
            requested: RequestFlags::default(),
            background: OnceLock::new(),
            after_listeners: OnceLock::new(),
            syncs_at_once: disk.syncs_at_once(&root.join(LOGS)),
            segment_commits: AtomicBool::new(false),
            failed: AtomicBool::new(false),
            write_failure: Mutex::default(),
            stopped: AtomicBool::new(false),
            lock: Mutex::new(None),
            disk,
            dedup: crate::dedup::KeyBudget::new(config.dedup_keys_max),
            making_room: Mutex::new(()),
            repairing_identity: Mutex::new(()),
            config,
        })
    }

    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    pub fn is_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    /// See [`crate::Store::allow_segment_commits`].
    pub fn allow_segment_commits(&self) {
        self.segment_commits.store(true, Ordering::Relaxed);
    }

    /// Whether groups may be synced in the segments. That rests on one sync, whose errors no other thread may
    /// receive.
    pub fn allows_segment_commits(&self) -> bool {
        self.syncs_at_once && self.segment_commits.load(Ordering::Relaxed)
    }

    /// Stops all writing, after a failed sync or a similar error.
    pub fn fail(&self) {
        self.failed.store(true, Ordering::Release);
    }

    /// Reports that a log could not be written for a reason other than a full disk. The process must end, as
    /// after a failed sync, so that its peers take over the partitions it leads; if it continued, it would
    /// keep leading a partition whose log accepts nothing. The journal's worker tells the host, so that no
    /// append waits for that.
    pub fn write_failed(&self, tp: TopicPartition, error: io::Error) {
        tracing::error!(log = %tp, %error, "cannot write to a log: this process must end");
        self.end_process(error);
    }

    /// Stops all writing, and has the journal's worker pass the error to the host.
    pub fn end_process(&self, error: io::Error) {
        self.fail();
        self.write_failure.lock().get_or_insert(error);
        self.journal.wake_writer();
    }

    pub fn take_write_failure(&self) -> Option<io::Error> {
        self.write_failure.lock().take()
    }

    /// Whether the volume with the logs is mounted.
    pub fn has_logs(&self) -> bool {
        self.disk.exists(&self.root.join(LOGS).join(IDENTITY)).unwrap_or(false)
    }

    /// Whether the volume with the journal is mounted.
    pub fn has_journal(&self) -> bool {
        self.disk.exists(&self.root.join(JOURNAL).join(IDENTITY)).unwrap_or(false)
    }

    /// Ends a series of calls of flush listeners.
    pub fn listeners_notified(&self) {
        if let Some(after) = self.after_listeners.get() {
            after.wake();
        }
    }

    fn wake_background(&self, flag: &AtomicBool) {
        flag.store(true, Ordering::Release);
        if let Some(waker) = self.background.get() {
            waker.wake();
        }
    }

    /// Asks for a checkpoint as soon as possible.
    pub fn request_checkpoint(&self) {
        self.requested.urgent.store(true, Ordering::Release);
        self.request_routine_checkpoint();
    }

    /// Whether a caller waits for the next checkpoint, or for its worker.
    pub fn is_checkpoint_urgent(&self) -> bool {
        self.requested.urgent.load(Ordering::Acquire)
            || self.requested.intervals.load(Ordering::Acquire)
            || self.checkpoint_callers.load(Ordering::Relaxed) > 0
    }

    /// Asks for a checkpoint for which no caller waits, so that it may take its time.
    pub fn request_routine_checkpoint(&self) {
        self.wake_background(&self.requested.checkpoint);
    }

    /// Asks for a checkpoint if the last one is old and anything was written since.
    pub fn request_checkpoint_if_due(&self) {
        let age_ms = self.uptime_ms() - self.checkpoint_began_ms.load(Ordering::Relaxed);
        if age_ms >= CHECKPOINT_EVERY_MS
            && (self.journal.has_new_entries() || self.unjournaled.load(Ordering::Relaxed) > 0)
        {
            self.request_routine_checkpoint();
        }
    }

    pub fn request_prepare(&self) {
        self.wake_background(&self.requested.prepare);
    }

    pub fn intervals_changed(&self) {
        self.wake_background(&self.requested.intervals);
    }

    pub fn take_requests(&self) -> Requests {
        let take = |flag: &AtomicBool| flag.swap(false, Ordering::AcqRel);
        Requests {
            checkpoint: take(&self.requested.checkpoint),
            prepare: take(&self.requested.prepare),
            intervals: take(&self.requested.intervals),
        }
    }

    /// Counts bytes that the journal does not hold. Recovery after a crash reads and rewrites what was appended
    /// this way since the last checkpoint, so a checkpoint is requested before that exceeds the capacity of
    /// the journal.
    pub fn appended_unjournaled(&self, bytes: usize) {
        let before = self.unjournaled.fetch_add(bytes as u64, Ordering::Relaxed);
        let most = self.config.journal_file_bytes.saturating_mul(self.config.journal_files_max as u64);
        if before < most && most <= before + bytes as u64 {
            self.request_checkpoint();
        }
    }

    /// Resets the requests that the checkpoint now beginning covers; later ones are for the next checkpoint.
    /// Returns whether one of them was urgent.
    pub fn checkpoint_begins(&self) -> bool {
        self.checkpoint_began_ms.store(self.uptime_ms(), Ordering::Relaxed);
        self.unjournaled.store(0, Ordering::Relaxed);
        self.requested.checkpoint.store(false, Ordering::Release);
        self.requested.urgent.swap(false, Ordering::AcqRel)
    }

    pub fn discard(&self, garbage: Garbage) {
        self.garbage.lock().push(garbage);
        self.request_routine_checkpoint();
    }

    pub fn take_garbage(&self) -> Vec<Garbage> {
        std::mem::take(&mut *self.garbage.lock())
    }

    pub fn put_back_garbage(&self, mut garbage: Vec<Garbage>) {
        let mut queue = self.garbage.lock();
        garbage.append(&mut queue);
        *queue = garbage;
    }

    pub fn all_logs(&self) -> Vec<Arc<PartitionLog>> {
        self.logs.lock().open.values().cloned().collect()
    }

    /// Returns all logs of the directory; `None` once the store is closed and no longer knows them.
    pub fn logs_to_list(&self) -> Option<Vec<Arc<PartitionLog>>> {
        let logs = self.logs.lock();
        (!logs.closed).then(|| logs.open.values().cloned().collect())
    }

    /// Monotonic uptime of the process in milliseconds, as of the last [`crate::Store::set_uptime`].
    pub fn uptime_ms(&self) -> i64 {
        self.uptime_ms.load(Ordering::Relaxed)
    }

    pub fn get(&self, tp: TopicPartition) -> Option<Arc<PartitionLog>> {
        self.logs.lock().open.get(&tp).cloned()
    }

    pub fn insert(&self, log: Arc<PartitionLog>) {
        self.logs.lock().open.insert(log.topic_partition(), log);
    }

    pub fn next_number(&self) -> u64 {
        self.logs.lock().next_number
    }

    pub fn raise_number(&self, number: u64) {
        let mut logs = self.logs.lock();
        logs.next_number = logs.next_number.max(number);
    }

    pub fn set_unknown(&self, unknown: BTreeSet<String>) {
        self.logs.lock().unknown = unknown;
    }

    /// Whether this log was closed in order to move its files to `orphaned/`.
    pub fn is_quarantining(&self, tp: TopicPartition) -> bool {
        self.logs.lock().quarantining.contains(&tp)
    }

    /// Runs an operation on the directory of a log, unless that log is open; it cannot be opened meanwhile.
    /// Other logs continue.
    pub fn if_absent(&self, tp: TopicPartition, then: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let _directories = self.directories.lock();
        let exists = {
            let mut logs = self.logs.lock();
            logs.quarantining.remove(&tp);
            logs.open.contains_key(&tp)
        };
        if exists { Ok(()) } else { then() }
    }

    /// Removes the directory of a deleted log, unless a later log of that name has used it. The durable checkpoint may list
    /// that one, even if it has been closed since.
    pub fn remove_log_dir(&self, tp: TopicPartition) -> io::Result<()> {
        let _directories = self.directories.lock();
        let is_reused = {
            let logs = self.logs.lock();
            let is_deleted_again =
                |garbage: &Garbage| matches!(garbage, Garbage::Log { tp: later } if *later == tp);
            logs.closed
                || logs.open.contains_key(&tp)
                || logs.quarantining.contains(&tp)
                || self.garbage.lock().iter().any(is_deleted_again)
        };
        if is_reused { Ok(()) } else { self.disk.remove_dir_all(&log_dir(&self.root, tp)) }
    }

    /// Moves a directory that no checkpoint knows to `orphaned/`. `false`: there is none with this name.
    pub fn quarantine_unknown(&self, name: &str) -> io::Result<bool> {
        {
            let mut logs = self.logs.lock();
            if logs.closed || !logs.unknown.remove(name) {
                return Ok(false);
            }
        }
        self.quarantine(name)?;
        Ok(true)
    }

    /// Moves a directory to `orphaned/`. If that fails, `open_log` tries again before it creates a log of this name:
    /// otherwise the old files would be deleted with the new log.
    pub fn quarantine(&self, name: &str) -> io::Result<()> {
        checkpoint::quarantine(self, name).inspect_err(|_| {
            self.logs.lock().unknown.insert(name.to_owned());
        })
    }

    pub fn interval_logs(&self) -> (Vec<Arc<PartitionLog>>, Option<Duration>) {
        let mut shortest = None;
        let logs = self.all_logs().into_iter().filter(|log| {
            let config = &log.lock().config;
            if config.flush != FlushMode::Interval {
                return false;
            }
            let interval = config.flush_interval;
            shortest = Some(shortest.map_or(interval, |shortest: Duration| shortest.min(interval)));
            true
        });
        (logs.collect(), shortest)
    }

    /// Ends all writing and releases files and lock.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
        let open = {
            let mut logs = self.logs.lock();
            // A checkpoint may be running. If it lists the logs after this, it must not take them for
            // deleted.
            logs.closed = true;
            std::mem::take(&mut logs.open)
        };
        drop(open);
        self.journal.abandon();
        self.files.clear();
        self.reclaim.finish();
        self.lock.lock().take();
    }
}
