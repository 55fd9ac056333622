//! Checkpoints sync the segments and record what they hold, so that older journal files can be reused. This
//! module also has the background worker that takes checkpoints and does other slow file work.
//!
//! ```text
//!  1 note the journal's position, then each log (under its lock): its record and its unsynced files
//!  2 release the appends that the journal holds back, and sync those files; or the store's file systems,
//!    if they are many or not all of them are known
//!  3 write the checkpoint file, then its copy
//!  4 only now: reuse journal files before that position, remove files that the logs dropped before step 1
//! ```
//!
//! This process knows which files have unsynced bytes only as far as it wrote them itself. The first
//! checkpoint after each open therefore syncs whole file systems. That makes durable what the previous
//! process left in the page cache and what recovery changed: files that it truncated or adopted, leftovers
//! and wrong indexes that it removed. The same is done if a file with unsynced bytes was closed in between: the
//! kernel may have forgotten an error of writing them, and would not report it to a file that is opened again.
//!
//! Invariants: while a checkpoint is the newest durable one, no byte that it lists changes, no file that it
//! lists is removed, and no journal file from its position on is reused.
//!
//! Later checkpoints sync up to 16 files one by one (64 if they may pause), and more by one `syncfs`. That takes less
//! processor time for many files, but also waits for what other programs wrote to the same file system. The logs of one
//! `flush=interval` are synced together in the same way. Where `syncfs` cannot be relied on, every checkpoint syncs
//! file by file, and may miss a write error of a file that was closed with unsynced bytes.
//!
//! ext4 drops dirty pages for which it finds no blocks, and the sync succeeds. So after each sync of segments, also of
//! replayed and compacted ones, the store looks for holes in what it has written (`SEEK_HOLE`). A hole ends the
//! process. That does not cover bytes that recovery finds in a file and keeps. A file that was closed before its bulk
//! was synced is checked only by the next checkpoint, which logs a warning if it cannot open the file.

mod head_start;
mod manifest;
mod pauses;

pub use manifest::{FILES, Manifest, VERSION, read};
pub use pauses::Pauses;

use crate::ballast;
use crate::disk::{DiskFile, OpenMode, is_out_of_descriptors};
use crate::files::{Written, check_kept};
use crate::journal::{self, JournalPosition, Seq};
use crate::log::{Health, Inner, LogRecord, PartitionLog, open_segment, segment_path};
use crate::page_cache::{ColdRange, KeptPages};
use crate::reclaim;
use crate::segment::{
    LOGS, ORPHANED, Segment, due_name, index_name, keys_name, log_dir, log_dir_name, parse_log_dir,
    segment_name,
};
use crate::shared::{Garbage, Shared};
use crate::small_files::{Fingerprint, check_identity_of_logs};
use crate::worker::Worker;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_record::{Offset, TopicPartition};

/// Growth of the active segment after which a checkpoint writes its index again. Limits how much is scanned
/// when the log is used after an unclean stop.
const INDEX_EVERY: u64 = 32 << 20;
/// A checkpoint with pauses syncs this many times more files one by one: it cannot pause inside a sync of the file system.
const UNHURRIED_FILES_FACTOR: usize = 4;
/// Delay before a checkpoint is tried again after the disk was too full for it.
const FULL_RETRY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Running,
    /// The last checkpoint of a store that is being closed: no more appends follow.
    Closing,
}

/// State of one log at the time it was noted.
struct NotedLog {
    log: Arc<PartitionLog>,
    applied_seq: Seq,
    end: Offset,
    journaled: bool,
    truncations: u64,
}

/// Files whose bytes or names must be made durable.
#[derive(Default)]
struct UnsyncedFiles {
    /// Each with the range that was written.
    files: Vec<(Arc<dyn DiskFile>, Range<u64>)>,
    /// Files that were closed since they were written to, likewise.
    closed: Vec<(TopicPartition, Segment, Range<u64>)>,
    /// Parts of these files that are not needed in memory once they are synced.
    cold: Vec<ColdRange>,
    /// Logs with new file names in their directories.
    dirs: Vec<TopicPartition>,
    /// There may be more than is listed here: sync whole file systems.
    all: bool,
}

impl UnsyncedFiles {
    /// Takes over the unsynced files of a log.
    fn take(&mut self, shared: &Shared, inner: &mut Inner, tp: TopicPartition) {
        let dirty = std::mem::take(&mut inner.dirty);
        let unsynced = inner.segments.iter().filter(|segment| dirty.contains(&segment.number));
        let unsynced: Vec<Segment> = unsynced.copied().collect();
        for segment in unsynced {
            match shared.files.take_written(&(tp, segment.number)) {
                Some(Written { from, file: Some(file) }) => self.files.push((file, from..segment.bytes)),
                Some(Written { from, file: None }) => self.closed.push((tp, segment, from..segment.bytes)),
                None => self.closed.push((tp, segment, 0..0)),
            }
            self.cold.extend(ColdRange::take(inner, tp, segment));
        }
        if std::mem::take(&mut inner.new_names) {
            self.dirs.push(tp);
        }
    }
}

/// State carried from one checkpoint to the next.
#[derive(Debug)]
pub struct Progress {
    /// Sequence of the last checkpoint.
    pub sequence: u64,
    /// No checkpoint was taken since the store was opened, so it is not known what earlier processes left
    /// unsynced.
    pub first: bool,
    pub kept_pages: KeptPages,
    /// Contents of both checkpoint files, if this process has written them.
    pub(crate) written: Option<Fingerprint>,
}

impl Progress {
    /// For a store that was just opened; `sequence` is that of the checkpoint it was opened with.
    pub fn new(sequence: u64) -> Progress {
        Progress { sequence, first: true, kept_pages: KeptPages::default(), written: None }
    }
}

/// Takes a checkpoint. `Ok(false)`: the disk is too full; nothing is lost, and the caller tries again later.
/// An error is fatal.
pub fn run(shared: &Arc<Shared>, kind: Kind) -> io::Result<bool> {
    shared.checkpoint_callers.fetch_add(1, Ordering::Relaxed);
    let done = run_routine(shared, kind);
    shared.checkpoint_callers.fetch_sub(1, Ordering::Relaxed);
    done
}

/// Like [`run`], but with [`Pauses`] as long as nobody waits.
fn run_routine(shared: &Arc<Shared>, kind: Kind) -> io::Result<bool> {
    let mut progress = shared.checkpointing.lock();
    if shared.is_failed() {
        return Err(io::Error::other("an earlier sync failed"));
    }
    if kind == Kind::Running && shared.is_stopped() {
        // The last checkpoint has been taken, or there will be none.
        return Ok(true);
    }
    let done = run_locked(shared, kind, &mut progress);
    if done.is_err() {
        shared.fail();
    }
    done
}

fn run_locked(shared: &Arc<Shared>, kind: Kind, progress: &mut Progress) -> io::Result<bool> {
    if shared.syncs_at_once {
        head_start::run(shared, shared.config.sync_files_max.saturating_mul(UNHURRIED_FILES_FACTOR))?;
    }
    let is_urgent = shared.checkpoint_begins();
    let mut pauses = if is_urgent { Pauses::none(shared) } else { Pauses::begin(shared) };
    let position = shared.journal.begin_checkpoint();
    let garbage = shared.take_garbage();
    let Some(logs) = shared.logs_to_list() else { return Ok(true) };
    let mut notes = Notes::default();
    for log in logs {
        notes.take(shared, kind, log);
    }
    let Notes { logs: noted, mut records, deleted, mut unsynced } = notes;
    journal::release_held(shared)?;
    for (record, noted) in records.iter_mut().zip(&noted) {
        record.applied_seq = noted.applied_seq.get();
    }
    unsynced.all |= progress.first;
    unsynced.all |= !shared.logs.lock().quarantining.is_empty();
    let cold = sync(shared, unsynced, &mut pauses)?;
    progress.first = false;

    let removing = garbage.iter().filter_map(|garbage| match garbage {
        Garbage::Log { tp } => Some(*tp),
        _ => None,
    });
    let removing = removing.chain(deleted).filter(|tp| !shared.is_quarantining(*tp));
    let JournalPosition { generation, first_group, next_seq } = position;
    let manifest = Manifest {
        sequence: progress.sequence + 1,
        incarnation: shared.incarnation,
        generation,
        first_group,
        next_seq,
        clean: kind == Kind::Closing,
        next_number: shared.next_number(),
        removing: removing.collect(),
        logs: records,
        timestamps_count_from_ms: Some(shared.timestamps_count_from_ms.load(Ordering::Relaxed)),
        marked: true,
    };
    let bytes = manifest.encode()?;
    progress.written = None;
    for name in FILES {
        let path = shared.root.join(name);
        let mut written = shared.disk.write_file_atomically(&path, &bytes);
        if matches!(&written, Err(error) if error.kind() == io::ErrorKind::StorageFull)
            && ballast::give_up(shared)
        {
            written = shared.disk.write_file_atomically(&path, &bytes);
        }
        match written {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                // Only a temporary file could not be written; the previous checkpoint is still durable.
                tracing::warn!(%error, "the disk is too full for a checkpoint, which will be tried again");
                shared.space.mark_full();
                shared.put_back_garbage(garbage);
                return Ok(false);
            }
            Err(error) => return Err(error),
        }
        // The next checkpoint needs a higher sequence even if only one of the two files was written.
        progress.sequence = manifest.sequence;
        pauses.step();
    }
    progress.written = Some(Fingerprint::of(&bytes));

    shared.journal_files.recycle_before(generation);
    for noted in noted {
        noted.log.checkpointed(noted.end, noted.journaled, noted.truncations);
    }
    shared.listeners_notified();
    if !garbage.is_empty() && !shared.has_logs() {
        // Without that file and without its last log, the volume would count as not mounted at the next start.
        match check_identity_of_logs(shared) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => shared.space.mark_full(),
            checked => checked?,
        }
    }
    for garbage in garbage {
        remove(shared, garbage);
        pauses.step();
    }
    progress.kept_pages.release(shared, cold, &mut pauses);
    if kind == Kind::Running {
        ballast::restore(shared);
    }
    Ok(true)
}

/// States of the logs, collected one after the other while all other logs continue.
#[derive(Default)]
struct Notes {
    logs: Vec<NotedLog>,
    records: Vec<LogRecord>,
    /// Logs deleted since the list of logs was made. The next checkpoint removes their files.
    deleted: Vec<TopicPartition>,
    unsynced: UnsyncedFiles,
}

impl Notes {
    fn take(&mut self, shared: &Shared, kind: Kind, log: Arc<PartitionLog>) {
        let tp = log.topic_partition();
        let mut inner = log.lock();
        if let Health::Deleted = inner.health {
            self.deleted.push(tp);
            return;
        }
        let grown = inner.active().map_or(0, |active| active.bytes.saturating_sub(inner.indexed));
        if kind == Kind::Closing || grown >= INDEX_EVERY {
            inner.save_index(shared, tp);
        }
        self.unsynced.take(shared, &mut inner, tp);
        let record = inner.record(tp);
        let applied_seq = inner.applied_seq.clone();
        let end = record.end;
        let journaled = record.journaled;
        let truncations = inner.truncations;
        drop(inner);
        assert!(record.is_sound(), "a log keeps its invariants: {record:?}");
        self.records.push(record);
        self.logs.push(NotedLog { log, applied_seq, end, journaled, truncations });
    }
}

/// Returns the ranges that may leave the page cache afterwards.
fn sync(shared: &Shared, unsynced: UnsyncedFiles, pauses: &mut Pauses<'_>) -> io::Result<Vec<ColdRange>> {
    let is_synced = !unsynced.all && sync_one_by_one(shared, &unsynced, pauses)?;
    let UnsyncedFiles { files, closed, cold, .. } = unsynced;
    if !is_synced {
        shared.volumes.sync(&*shared.disk)?;
    }
    files.iter().try_for_each(|(file, written)| check_kept(&**file, written.clone()))?;
    for (tp, segment, written) in closed.into_iter().filter(|(.., written)| !written.is_empty()) {
        // Past the cache, which would close other files for it, unless that is necessary.
        let opened = shared.disk.open(&segment_path(shared, tp, &segment), OpenMode::Read);
        match opened.or_else(|_| open_segment(shared, tp, &segment)) {
            Ok(file) => check_kept(&*file, written)?,
            // The log has dropped the file meanwhile, or its reader reports the damage.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(log = %tp, %error, "cannot check that a synced segment is complete"),
        }
    }
    Ok(cold)
}

/// `false`: the file system must be synced instead, for a file that was closed, or because too many are left.
fn sync_one_by_one(shared: &Shared, unsynced: &UnsyncedFiles, pauses: &mut Pauses<'_>) -> io::Result<bool> {
    let UnsyncedFiles { files, closed, dirs, .. } = unsynced;
    let too_many = |left: usize, pauses: &Pauses<'_>| {
        let factor = if pauses.has_time() { UNHURRIED_FILES_FACTOR } else { 1 };
        shared.syncs_at_once && left > shared.config.sync_files_max.saturating_mul(factor)
    };
    if shared.syncs_at_once && !closed.is_empty() {
        return Ok(false);
    }
    // Before any pause, in which a repair could move them.
    for (tp, segment, _) in closed {
        ignore_deleted(shared, open_segment(shared, *tp, segment).and_then(|file| file.sync_data()))?;
    }
    for (done, (file, _)) in files.iter().enumerate() {
        if too_many(files.len() + dirs.len() - done, pauses) {
            return Ok(false);
        }
        file.sync_data()?;
        pauses.step();
    }
    for (done, tp) in dirs.iter().enumerate() {
        if too_many(dirs.len() - done, pauses) {
            return Ok(false);
        }
        ignore_deleted(shared, shared.disk.sync_dir(&log_dir(&shared.root, *tp)))?;
        pauses.step();
    }
    if !dirs.is_empty() {
        shared.disk.sync_dir(&shared.root.join(LOGS))?;
    }
    Ok(true)
}

/// Makes everything that these logs have appended durable (`flush=interval`).
fn sync_logs(shared: &Shared, logs: &[Arc<PartitionLog>]) -> io::Result<()> {
    // The lock keeps a checkpoint from relying on this sync before it has finished.
    let mut progress = shared.checkpointing.lock();
    let mut unsynced = UnsyncedFiles::default();
    for log in logs {
        let mut inner = log.lock();
        // A checkpoint may have removed the files of a deleted log.
        if inner.health != Health::Deleted {
            unsynced.take(shared, &mut inner, log.topic_partition());
        }
    }
    // Still under the lock: the next sync of the same files may succeed.
    let cold = sync(shared, unsynced, &mut Pauses::none(shared)).inspect_err(|_| shared.fail())?;
    progress.kept_pages.release(shared, cold, &mut Pauses::none(shared));
    Ok(())
}

/// Removes files that no durable checkpoint lists. Files that cannot be removed are found again at the next
/// start.
fn remove(shared: &Shared, garbage: Garbage) {
    let removed = match garbage {
        Garbage::Segment { tp, base, number } => {
            let dir = log_dir(&shared.root, tp);
            let index = shared.disk.remove_file(&dir.join(index_name(base, number)));
            let keys = shared.disk.remove_file(&dir.join(keys_name(base, number)));
            let due = shared.disk.remove_file(&dir.join(due_name(base, number)));
            // A checkpoint or a read that began before the log dropped this file may have opened it again, and a read may
            // do so until the name is gone. Its space is free only once it is closed.
            shared.files.forget(&(tp, number));
            let log = reclaim::remove_file(shared, &dir.join(segment_name(base, number)));
            shared.files.forget(&(tp, number));
            ignore_missing(index).and(ignore_missing(keys)).and(ignore_missing(due)).and(ignore_missing(log))
        }
        Garbage::Log { tp } => ignore_missing(shared.remove_log_dir(tp)),
        Garbage::Quarantine { tp } => shared.if_absent(tp, || shared.quarantine(&log_dir_name(tp))),
    };
    if let Err(error) = removed {
        tracing::warn!(%error, "cannot remove the files of a log");
    }
}

/// Ignores that somebody has deleted a file, which reads and the scrub report. A volume that has gone stays an error.
fn ignore_deleted(shared: &Shared, result: io::Result<()>) -> io::Result<()> {
    if result.is_err() && shared.has_logs() { ignore_missing(result) } else { result }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Moves the directory of a log to the orphaned ones.
pub fn quarantine(shared: &Shared, name: &str) -> io::Result<()> {
    let from = shared.root.join(LOGS).join(name);
    if !shared.disk.exists(&from)? {
        return Ok(());
    }
    if parse_log_dir(name).is_some() && shared.disk.read_dir(&from).is_ok_and(|files| files.is_empty()) {
        // The log never had a record.
        return shared.disk.remove_dir_all(&from);
    }
    let (orphaned, to) = orphaned_dir(shared, name)?;
    shared.disk.rename(&from, &to)?;
    sync_dir_or_end(shared, &orphaned)?;
    sync_dir_or_end(shared, &shared.root.join(LOGS))
}

/// Moves segments that a damaged log does not list to the orphaned directories.
pub fn set_aside(shared: &Shared, tp: TopicPartition, segments: &[Segment]) -> io::Result<()> {
    let _directories = shared.directories.lock();
    let from = log_dir(&shared.root, tp);
    let (orphaned, to) = orphaned_dir(shared, &log_dir_name(tp))?;
    shared.disk.create_dir_all(&to)?;
    // Otherwise a power loss could keep a move, and lose its target.
    sync_dir_or_end(shared, &orphaned)?;
    for segment in segments {
        let name = segment_name(segment.base, segment.number);
        if let Err(error) = open_segment(shared, tp, segment).and_then(|file| file.sync_data())
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(log = %tp, %error, "a segment may be incomplete in the orphaned directory");
        }
        ignore_missing(shared.disk.rename(&from.join(&name), &to.join(&name)))?;
        shared.files.forget(&(tp, segment.number));
    }
    tracing::warn!(log = %tp, to = %to.display(), segments = segments.len(), "segments that the damaged log cannot use are kept here");
    [&to, &from].into_iter().try_for_each(|dir| sync_dir_or_end(shared, dir))
}

/// Syncs a directory for callers that retry after other errors. A second sync could succeed without writing anything.
pub fn sync_dir_or_end(shared: &Shared, dir: &Path) -> io::Result<()> {
    shared.disk.sync_dir(dir).inspect_err(|error| {
        // Otherwise no sync has begun. Operators may move `orphaned/` at any time.
        if !is_out_of_descriptors(error) && error.kind() != io::ErrorKind::NotFound {
            shared.end_process(io::Error::new(error.kind(), error.to_string()));
        }
    })
}

/// Returns the directory for orphaned logs, which is created durably if it is missing.
pub fn orphaned_root(shared: &Shared) -> io::Result<PathBuf> {
    let logs = shared.root.join(LOGS);
    // A directory moves only within its file system.
    let parent = match shared.disk.filesystem(&logs)? == shared.disk.filesystem(&shared.root)? {
        true => shared.root.clone(),
        false => logs,
    };
    let orphaned = parent.join(ORPHANED);
    shared.disk.create_dir_all(&orphaned)?;
    sync_dir_or_end(shared, &parent)?;
    Ok(orphaned)
}

/// Returns the directory for orphaned logs, and an unused path in it.
pub fn orphaned_dir(shared: &Shared, name: &str) -> io::Result<(PathBuf, PathBuf)> {
    let orphaned = orphaned_root(shared)?;
    let mut n = 0u32;
    let to = loop {
        let to = orphaned.join(format!("{name}.{n}"));
        if !shared.disk.exists(&to)? {
            break to;
        }
        n += 1;
    };
    Ok((orphaned, to))
}

/// Does the slow file work, so that the journal need not wait for it.
#[derive(Debug)]
pub struct CheckpointWorker {
    shared: Arc<Shared>,
    retry: bool,
    /// Logs with `flush=interval`, and the shortest of their intervals.
    intervals: Vec<Arc<PartitionLog>>,
    interval: Option<Duration>,
}

impl CheckpointWorker {
    pub fn new(shared: Arc<Shared>) -> Self {
        CheckpointWorker { shared, retry: false, intervals: Vec::new(), interval: None }
    }

    fn work(&mut self) -> io::Result<()> {
        let requests = self.shared.take_requests();
        if requests.checkpoint || self.retry {
            // Logs with `flush=interval` wait for this thread.
            let take = if self.interval.is_some() || requests.intervals { run } else { run_routine };
            self.retry = !take(&self.shared, Kind::Running)?;
        }
        if requests.prepare {
            match self.shared.journal_files.prepare_piece(&*self.shared.disk) {
                Err(error) if error.kind() != io::ErrorKind::StorageFull => return Err(error),
                _ => {}
            }
        }
        if requests.intervals {
            (self.intervals, self.interval) = self.shared.interval_logs();
        }
        sync_logs(&self.shared, &self.intervals)
    }
}

impl Worker for CheckpointWorker {
    fn name(&self) -> &'static str {
        "checkpoint"
    }

    fn run(&mut self) -> io::Result<()> {
        if self.shared.is_stopped() {
            self.intervals.clear();
            self.interval = None;
            return Ok(());
        }
        let done = self.work();
        if done.is_err() {
            self.shared.fail();
        }
        done
    }

    fn period(&self) -> Option<Duration> {
        self.retry.then_some(FULL_RETRY).into_iter().chain(self.interval).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::log::testing::{batch_of, open_store, partition as tp};
    use strandline_record::{FlushMode, LeaderEpoch, LogConfig};

    #[test]
    fn a_log_that_is_deleted_after_the_list_was_made_is_not_in_the_checkpoint() {
        let (store, ..) = open_store(&SimDisk::new(1));
        for n in 0..3 {
            let log = store.open_log(tp(n), &LogConfig::default()).unwrap();
            log.check_and_append(&batch_of(1, 0, 0, 1, b"value").into(), LeaderEpoch(1), 0).unwrap();
        }
        let listed = store.shared().all_logs();
        assert!(store.delete_log(tp(1)) && store.quarantine_log(tp(2)));
        let mut notes = Notes::default();
        for log in listed {
            notes.take(store.shared(), Kind::Running, log);
        }
        assert_eq!(notes.records.iter().map(|record| record.tp).collect::<Vec<_>>(), [tp(0)]);
        assert_eq!(notes.deleted, [tp(1), tp(2)]);
        assert!(!store.shared().is_quarantining(tp(1)) && store.shared().is_quarantining(tp(2)));
    }

    #[test]
    fn the_directory_of_a_deleted_log_stays_for_a_later_one_that_was_closed_during_the_checkpoint() {
        for close in [crate::Store::delete_log, crate::Store::quarantine_log] {
            let disk = SimDisk::new(1);
            let (store, ..) = open_store(&disk);
            let log = store.open_log(tp(0), &LogConfig::default()).unwrap();
            log.check_and_append(&batch_of(1, 0, 0, 1, b"value").into(), LeaderEpoch(1), 0).unwrap();
            let before = disk.files();
            assert!(close(&store, tp(0)));
            remove(store.shared(), Garbage::Log { tp: tp(0) });
            assert_eq!(disk.files(), before);
        }
    }

    #[test]
    fn a_removed_file_does_not_stay_open() {
        let (store, ..) = open_store(&SimDisk::new(1));
        let log = store.open_log(tp(0), &LogConfig::default()).unwrap();
        log.check_and_append(&batch_of(1, 0, 0, 1, b"value").into(), LeaderEpoch(1), 0).unwrap();
        let shared = store.shared();
        let mut notes = Notes::default();
        notes.take(shared, Kind::Running, log);
        assert!(store.delete_log(tp(0)));
        assert_eq!(shared.files.len(), 0);
        // The rest of a checkpoint that had begun before.
        sync(shared, notes.unsynced, &mut Pauses::none(shared)).unwrap();
        assert!(run(shared, Kind::Running).unwrap());
        assert_eq!(shared.files.len(), 0);
    }

    #[test]
    fn a_log_that_was_deleted_is_not_synced_at_its_interval() {
        let (store, ..) = open_store(&SimDisk::new(1));
        let log =
            store.open_log(tp(0), &LogConfig { flush: FlushMode::Interval, ..LogConfig::default() }).unwrap();
        log.check_and_append(&batch_of(1, 0, 0, 1, b"value").into(), LeaderEpoch(1), 0).unwrap();
        let (logs, _) = store.shared().interval_logs();
        assert!(logs.len() == 1 && store.delete_log(tp(0)));
        assert!(run(store.shared(), Kind::Running).unwrap());
        sync_logs(store.shared(), &logs).unwrap();
    }

    #[test]
    fn a_checkpoint_that_runs_while_the_store_closes_does_not_forget_the_logs() {
        let disk = SimDisk::new(1);
        for clean in [false, true] {
            let (store, host, report) = open_store(&disk);
            assert_eq!(report.unknown, Vec::<String>::new());
            let log = store.open_log(tp(0), &LogConfig::default()).unwrap();
            log.check_and_append(&batch_of(1, 0, i32::from(clean), 1, b"value").into(), LeaderEpoch(1), 0)
                .unwrap();
            host.run_all().unwrap();
            run(store.shared(), Kind::Running).unwrap();
            let shared = store.shared().clone();
            if clean {
                store.close_clean(None).unwrap();
            }
            drop((log, store));
            // One checkpoint that starts after the store was closed, and one that had started before.
            assert!(run(&shared, Kind::Running).unwrap());
            let mut progress = shared.checkpointing.lock();
            assert!(run_locked(&shared, Kind::Running, &mut progress).unwrap());
        }
        let (store, _, report) = open_store(&disk);
        assert_eq!((report.clean, report.unknown), (true, vec![]));
        assert_eq!(store.get(tp(0)).map(|log| log.log_end()), Some(Offset(2)));
    }
}
