//! The storage of a node: opening and closing its directory, and its logs.

use crate::checkpoint::{self, CheckpointWorker, Kind, Outcome};
use crate::compaction::CompactionWorker;
use crate::config::StoreConfig;
use crate::disk::Disk;
use crate::error::{BindError, OpenError};
use crate::journal::{BulkWorker, JournalWriter, NewEntry, Op, Seq, WriteBack};
use crate::log::{LogRecord, LogStatus, PartitionLog};
use crate::meta::Meta;
use crate::reclaim::Reclaimer;
use crate::recovery::{self, RecoveryReport};
use crate::scrub_progress::{self, ScrubProgress};
use crate::segment::log_dir_name;
use crate::shared::{Garbage, Logs, StoreState};
use crate::small_files::report_damage;
use crate::space::{DiskState, StoreSpace};
use crate::worker::{Waker, WorkerHost};
use parking_lot::Mutex;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_record::{BrokerEpoch, FlushMode, LogConfig, Offset, TopicPartition};
use uuid::Uuid;

/// A node's storage. The workers of the host it was opened with write to its files, so stop and drop that
/// host before opening the directory again.
pub struct Store {
    shared: Arc<StoreState>,
    meta: Mutex<Meta>,
    clean_epoch: Option<BrokerEpoch>,
    pub(crate) scrub_progress: Mutex<ScrubProgress>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Store({})", self.shared.root.display())
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.shared.stop();
    }
}

impl Store {
    /// Whether no store was ever opened in this directory.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn is_new(disk: &dyn Disk, root: &Path) -> io::Result<bool> {
        Meta::exists(disk, root).map(|exists| !exists)
    }

    /// Opens the directory, or creates it, and recovers its logs. `wall_ms` becomes the append time of batches
    /// recovered from the journal. It is [`TIME_UNKNOWN`](crate::TIME_UNKNOWN) while the wall clock may be wrong;
    /// then [`set_time`](Self::set_time) dates them later.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        config: StoreConfig,
        host: &dyn WorkerHost,
        wall_ms: i64,
    ) -> Result<(Arc<Store>, RecoveryReport), OpenError> {
        let recovery::OpenedStore { shared, meta, clean_epoch, lock, next_group, report } =
            recovery::open(disk, dir, config, wall_ms)?;
        *shared.lock.lock() = Some(lock);
        shared.measure_space();
        for log in shared.all_logs() {
            log.update_suspects(&log.lock());
        }
        let scrub_progress = Mutex::new(scrub_progress::read(&*shared.disk, dir).unwrap_or_default());
        let store = Store { shared: shared.clone(), meta: Mutex::new(meta), clean_epoch, scrub_progress };
        let bulk = host.spawn(Box::new(BulkWorker::new(shared.clone())));
        let write_back = WriteBack::start(&shared, host);
        let journal = host.spawn(Box::new(JournalWriter::new(shared.clone(), next_group, write_back)));
        shared.journal.set_wakers(journal, bulk);
        let background = host.spawn(Box::new(CheckpointWorker::new(shared.clone())));
        assert!(shared.background.set(background).is_ok(), "a store is opened once");
        shared.compaction.set_waker(host.spawn(Box::new(CompactionWorker::new(shared.clone()))));
        Reclaimer::start(&shared, host);
        Ok((Arc::new(store), report))
    }

    /// Identity of this directory, which distinguishes a restarted node from a wiped one.
    pub fn directory_id(&self) -> Uuid {
        self.shared.directory_id
    }

    pub fn cluster_id(&self) -> Option<Uuid> {
        self.meta.lock().cluster
    }

    /// Binds the directory to a cluster, durably. The binding cannot be changed.
    pub fn bind_cluster(&self, cluster: Uuid) -> Result<(), BindError> {
        let mut meta = self.meta.lock();
        match meta.cluster {
            Some(found) if found == cluster => Ok(()),
            Some(found) => Err(BindError::OtherCluster { found }),
            None => {
                let bound = Meta { cluster: Some(cluster), ..*meta };
                bound.write(&*self.shared.disk, &self.shared.root)?;
                *meta = bound;
                Ok(())
            }
        }
    }

    /// Writes `meta` and its copy again if they are damaged or gone.
    pub(crate) fn check_meta(&self) -> io::Result<()> {
        let disk = &*self.shared.disk;
        let root = &self.shared.root;
        let seen = *self.meta.lock();
        let Some(path) = seen.damaged_file(disk, root) else { return Ok(()) };
        let meta = self.meta.lock();
        if *meta != seen || self.shared.is_stopped() {
            return Ok(());
        }
        report_damage(&path);
        meta.write(disk, root)
    }

    /// The broker epoch of the previous run, if that ended with [`Store::close_clean`]. It is already cleared
    /// on disk.
    pub fn clean_epoch(&self) -> Option<BrokerEpoch> {
        self.clean_epoch
    }

    /// Syncs everything, takes the last checkpoint and records that this run ended cleanly. Nothing can be
    /// appended afterwards. Flush listeners are not called for batches that were still waiting for the
    /// journal.
    pub fn close_clean(&self, broker_epoch: Option<BrokerEpoch>) -> io::Result<()> {
        if self.shared.stopped.swap(true, Ordering::AcqRel) {
            return Ok(());
        }
        // Appends admitted before this point have either reached their log by now or will fail.
        for log in self.shared.all_logs() {
            drop(log.lock());
        }
        let complete = checkpoint::run(&self.shared, Kind::Closing)? == Outcome::Done;
        for log in self.shared.all_logs().into_iter().filter(|_| complete) {
            if let Err(error) = log.save_all_keys() {
                tracing::debug!(log = %log.topic_partition(), %error, "cannot save idempotency keys");
            }
        }
        self.save_scrub_progress();
        if let (true, Some(epoch)) = (complete, broker_epoch) {
            let mut meta = self.meta.lock();
            meta.clean_epoch = Some(epoch);
            meta.write(&*self.shared.disk, &self.shared.root)?;
        }
        self.shared.stop();
        Ok(())
    }

    /// The open logs, which are all logs of the directory.
    pub fn logs(&self) -> Vec<TopicPartition> {
        self.shared.logs.lock().open.keys().copied().collect()
    }

    pub fn get(&self, tp: TopicPartition) -> Option<Arc<PartitionLog>> {
        self.shared.get(tp)
    }

    /// Takes a checkpoint on the caller's thread, as [`checkpoint::run`] does. A failure ends the process: no worker would
    /// learn of it otherwise, and the store accepts nothing afterwards.
    fn checkpoint_for(&self, tp: TopicPartition) -> io::Result<Outcome> {
        checkpoint::run(&self.shared, Kind::Running).inspect_err(|error| {
            self.shared.write_failed(tp, io::Error::new(error.kind(), error.to_string()))
        })
    }

    /// Returns the log with this configuration, and creates it if there is none. Creating it writes no file;
    /// the first batch does. A directory of that name that no checkpoint knows is moved to `orphaned/` first.
    pub fn open_log(&self, tp: TopicPartition, config: &LogConfig) -> io::Result<Arc<PartitionLog>> {
        // The old directory must be gone before a new one is created.
        if self.shared.is_quarantining(tp) && self.checkpoint_for(tp)? == Outcome::DiskFull {
            let reason = "no space for the checkpoint that sets the previous log of this partition aside";
            return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
        }
        if let Some(log) = self.get(tp) {
            log.set_config(config.clone());
            return Ok(log);
        }
        let directories = self.shared.directories.lock();
        if self.shared.is_stopped() {
            return Err(io::Error::other("the store is closed"));
        }
        self.shared.quarantine_unknown(&log_dir_name(tp))?;
        let mut logs = self.shared.logs.lock();
        if let Some(log) = logs.open.get(&tp).cloned() {
            // Another caller has created it since the check above.
            drop((logs, directories));
            log.set_config(config.clone());
            return Ok(log);
        }
        if logs.closed {
            return Err(io::Error::other("the store is closed"));
        }
        let record = LogRecord {
            tp,
            applied_seq: 0,
            start: Offset::ZERO,
            end: Offset::ZERO,
            next_number: logs.next_number.max(1),
            segments: Vec::new(),
            epochs: Default::default(),
            damaged: None,
            journaled: true,
            compacted_to: Offset::ZERO,
            ends_whole: true,
            transactions_from: None,
            damage: Default::default(),
        };
        let create = Op::Create { start: record.start, next_number: record.next_number };
        let log = Arc::new(PartitionLog::from_record(self.shared.clone(), record, Some(config.clone())));
        log.lock().applied_seq = self.shared.journal.push(NewEntry::plain(tp, Seq::Known(0), create));
        logs.open.insert(tp, log.clone());
        drop((logs, directories));
        self.shared.journal.wake();
        if config.flush != FlushMode::Ack {
            // The log bypasses the journal from the next checkpoint on.
            self.shared.request_checkpoint();
            self.shared.intervals_changed();
        }
        Ok(log)
    }

    fn close_log(&self, tp: TopicPartition, mark: impl FnOnce(&mut Logs)) -> bool {
        let mut logs = self.shared.logs.lock();
        let Some(log) = logs.open.remove(&tp) else { return false };
        self.shared.high_watermarks.forget(tp);
        let mut state = log.lock();
        state.status = LogStatus::Deleted;
        self.shared.suspects.lock().remove(&tp);
        state.cache.clear(&self.shared.cache);
        for segment in &state.segments {
            self.shared.files.forget(&(tp, segment.number));
            self.shared.forget_indexes((tp, segment.number));
        }
        logs.next_number = logs.next_number.max(state.numbers_end());
        mark(&mut logs);
        // Replay would remove the files of a log that is set aside. After a crash before the checkpoint, it is open again.
        if logs.quarantining.contains(&tp) {
            self.shared.journal.release_log(tp);
        } else {
            self.shared.journal.push(NewEntry::plain(tp, state.applied_seq.clone(), Op::Delete));
        }
        let segments: Vec<_> = state.segments.drain(..).collect();
        drop(state);
        if !logs.quarantining.contains(&tp) {
            // Segments are removed one by one, since the directory name may be in use again by then.
            for segment in segments {
                self.shared.discard(Garbage::Segment { tp, base: segment.base, number: segment.number });
            }
            self.shared.discard(Garbage::Log { tp });
        } else {
            self.shared.discard(Garbage::Quarantine { tp });
            self.shared.request_checkpoint();
        }
        drop(logs);
        self.shared.journal.wake();
        self.shared.intervals_changed();
        true
    }

    /// Deletes a log and its files. `false`: there is no such log.
    pub fn delete_log(&self, tp: TopicPartition) -> bool {
        self.close_log(tp, |_| {})
    }

    /// Closes a log and moves its files to `orphaned/`: logs that the metadata does not know are never
    /// deleted. `false`: there is no such log.
    pub fn quarantine_log(&self, tp: TopicPartition) -> bool {
        self.close_log(tp, |logs| {
            logs.quarantining.insert(tp);
        })
    }

    /// Names of directories among the logs that no checkpoint knows.
    pub fn unknown_directories(&self) -> Vec<String> {
        self.shared.logs.lock().unknown.iter().cloned().collect()
    }

    /// Moves such a directory to `orphaned/`. `false`: there is none with this name.
    pub fn quarantine_unknown(&self, name: &str) -> io::Result<bool> {
        let _directories = self.shared.directories.lock();
        self.shared.quarantine_unknown(name)
    }

    /// Measures free space and returns whether appends are accepted. Appends rely on the last measurement, so
    /// call this about every second: other programs fill and free the disk, too.
    pub fn disk_state(&self) -> DiskState {
        self.shared.measure_space()
    }

    /// Space of the disk at the last [`Store::disk_state`]. Does no I/O, so it never waits.
    pub fn space(&self) -> StoreSpace {
        self.shared.space()
    }

    /// Whether appends are refused for lack of space, as far as known. Does no I/O.
    pub fn is_full(&self) -> bool {
        self.shared.is_full()
    }

    /// Whether a failed sync or write has ended all writing. The workers' host was told.
    pub fn is_failed(&self) -> bool {
        self.shared.is_failed()
    }

    /// Bytes appended that the journal has not made durable yet. A node limits its intake by this number.
    pub fn journal_pending_bytes(&self) -> usize {
        self.shared.journal.pending_bytes()
    }

    /// Sets a function that runs after the flush listeners of each group of the journal and of each checkpoint, on
    /// their thread. It can forward the results of all these listeners in one step.
    ///
    /// # Panics
    /// If one is set already.
    pub fn after_flush_listeners(&self, then: impl Fn() + Send + Sync + 'static) {
        assert!(self.shared.after_listeners.set(Waker::new(then)).is_ok(), "a store has one such function");
    }

    /// Size of the tail cache in bytes.
    pub fn cached_bytes(&self) -> usize {
        self.shared.cache.used()
    }

    /// The number of idempotent producers that logs have forgotten before their expiry, to make room for others.
    pub fn evicted_producers(&self) -> u64 {
        self.shared.evicted_producers.load(Ordering::Relaxed)
    }

    /// [`DedupStats::forgotten_early`](crate::DedupStats::forgotten_early), without a visit to each log.
    pub fn evicted_keys(&self) -> u64 {
        self.shared.dedup.forgotten_early() as u64
    }

    /// Sets how long the process has been running, by a monotonic clock; call it about every second. Idle
    /// producers are forgotten and checkpoints become due by this time, which no change of the wall clock affects.
    pub fn set_uptime(&self, uptime: Duration) {
        let uptime_ms = i64::try_from(uptime.as_millis()).unwrap_or(i64::MAX);
        self.shared.uptime_ms.fetch_max(uptime_ms, Ordering::Relaxed);
        self.shared.request_checkpoint_if_due();
    }

    /// Permits that bulk is synced in its segments and not copied into the journal. Releases before metadata
    /// version 3 cannot read the journal after that, until the node was stopped cleanly.
    pub fn allow_segment_commits(&self) {
        self.shared.allow_segment_commits();
    }

    /// Requests a checkpoint, which is taken soon.
    pub fn request_checkpoint(&self) {
        self.shared.request_checkpoint();
    }

    pub(crate) fn shared(&self) -> &Arc<StoreState> {
        &self.shared
    }
}

#[cfg(test)]
mod tests {
    use crate::disk::SimDisk;
    use crate::log::testing::{open_store, partition};

    #[test]
    fn other_logs_go_on_while_a_directory_is_removed() {
        let (store, ..) = open_store(&SimDisk::new(1));
        let mut free = None;
        let look = || {
            free = Some(store.shared.logs.try_lock().is_some());
            Ok(())
        };
        store.shared.if_absent(partition(0), look).unwrap();
        assert_eq!(free, Some(true));
    }
}
