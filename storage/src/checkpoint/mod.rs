//! Checkpoints sync the segments and record their contents, so that older journal files can be reused.
//!
//! ```text
//!  1 note the journal's position, then each log (under its lock): its record and its unsynced files
//!  2 release the appends that the journal holds back, and sync those files (sync.rs)
//!  3 write the checkpoint file, then its copy (manifest.rs)
//!  4 only now: reuse journal files before that position, remove files that the logs dropped before step 1
//! ```
//!
//! Invariants: while a checkpoint is the newest durable one, no byte that it lists changes, no file that it
//! lists is removed, and no journal file from its position on is reused.

mod manifest;
mod orphaned;
mod pauses;
mod presync;
mod sync;
mod worker;

pub use manifest::{FILES, Manifest, VERSION, read};
pub use orphaned::{orphaned_dir, orphaned_root, quarantine, set_aside};
pub use pauses::Pauses;
pub use sync::sync_dir_or_end;
pub use worker::CheckpointWorker;

use crate::ballast;
use crate::journal::{self, Seq};
use crate::log::{LogRecord, LogStatus, PartitionLog};
use crate::page_cache::KeptPages;
use crate::reclaim;
use crate::segment::{due_name, index_name, keys_name, log_dir, log_dir_name, segment_name};
use crate::shared::{Garbage, StoreState};
use crate::small_files::{Fingerprint, check_identity_of_logs};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use strandline_record::{Offset, TopicPartition};
use sync::{UnsyncedFiles, files_max_with_pauses};

/// Growth of the active segment after which a checkpoint writes its index again. Limits how much is scanned
/// when the log is used after an unclean stop.
const INDEX_EVERY: u64 = 32 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Running,
    /// The last checkpoint of a store that is being closed: no more appends follow.
    Closing,
}

/// Result of an attempt to take a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The checkpoint is durable, or the store is closed and takes no more checkpoints.
    Done,
    /// The checkpoint files could not be written. Nothing is lost, and the caller tries again later.
    DiskFull,
}

/// State carried from one checkpoint to the next.
#[derive(Debug)]
pub struct CheckpointState {
    /// Sequence of the last checkpoint.
    sequence: u64,
    /// No checkpoint has synced since the store was opened, so earlier processes may have left unsynced files.
    is_first: bool,
    kept_pages: KeptPages,
    /// Contents of both checkpoint files, if this process has written them.
    pub(crate) written: Option<Fingerprint>,
}

impl CheckpointState {
    /// For a store that was just opened from the checkpoint with this `sequence`.
    pub fn new(sequence: u64) -> CheckpointState {
        CheckpointState { sequence, is_first: true, kept_pages: KeptPages::default(), written: None }
    }
}

/// Takes a checkpoint without pauses. An error is fatal.
pub fn run(shared: &Arc<StoreState>, kind: Kind) -> io::Result<Outcome> {
    shared.checkpoint_callers.fetch_add(1, Ordering::Relaxed);
    let outcome = run_routine(shared, kind);
    shared.checkpoint_callers.fetch_sub(1, Ordering::Relaxed);
    outcome
}

/// Like [`run`], but with [`Pauses`] as long as no caller waits for a checkpoint.
fn run_routine(shared: &Arc<StoreState>, kind: Kind) -> io::Result<Outcome> {
    assert!(kind == Kind::Running || shared.is_stopped(), "no append follows the closing checkpoint");
    let mut progress = shared.checkpointing.lock();
    if shared.is_failed() {
        return Err(io::Error::other("an earlier sync failed"));
    }
    if kind == Kind::Running && shared.is_stopped() {
        // The last checkpoint has been taken, or there will be none.
        return Ok(Outcome::Done);
    }
    let outcome = run_locked(shared, kind, &mut progress);
    if outcome.is_err() {
        shared.fail();
    }
    outcome
}

fn run_locked(shared: &Arc<StoreState>, kind: Kind, progress: &mut CheckpointState) -> io::Result<Outcome> {
    if shared.syncs_at_once {
        presync::run(shared, files_max_with_pauses(shared))?;
    }
    let is_urgent = shared.checkpoint_begins();
    let mut pauses = if is_urgent { Pauses::none(shared) } else { Pauses::begin(shared) };

    // Step 1. The garbage is taken first, so that the snapshot of each log lacks the files in it.
    let position = shared.journal.begin_checkpoint();
    let garbage = shared.take_garbage();
    let Some(open_logs) = shared.logs_to_list() else { return Ok(Outcome::Done) };
    let mut snapshot = StoreSnapshot::default();
    for log in open_logs {
        snapshot.add(shared, kind, log);
    }
    let StoreSnapshot { logs, mut records, deleted, mut unsynced } = snapshot;

    // Step 2.
    journal::release_held(shared)?;
    for (record, log) in records.iter_mut().zip(&logs) {
        record.applied_seq = log.applied_seq.get();
    }
    let is_quarantining = !shared.logs.lock().quarantining.is_empty();
    unsynced.is_incomplete = progress.is_first || is_quarantining;
    let cold = unsynced.sync(shared, &mut pauses)?;
    progress.is_first = false;

    // Step 3.
    let manifest = Manifest {
        sequence: progress.sequence + 1,
        incarnation: shared.incarnation,
        generation: position.generation,
        first_group: position.first_group,
        next_seq: position.next_seq,
        clean: kind == Kind::Closing,
        next_number: shared.next_number(),
        removing: directories_to_remove(shared, &garbage, deleted),
        logs: records,
        timestamps_count_from_ms: Some(shared.timestamps_count_from_ms.load(Ordering::Relaxed)),
        marked: true,
    };
    if write_manifest(shared, &manifest, progress, &mut pauses)? == Outcome::DiskFull {
        shared.put_back_garbage(garbage);
        return Ok(Outcome::DiskFull);
    }

    // Step 4.
    let is_durable = progress.sequence == manifest.sequence && progress.written.is_some();
    assert!(is_durable, "no file is reused or removed before both copies of the checkpoint are durable");
    shared.journal_files.recycle_before(manifest.generation);
    for CheckpointedLog { log, end, journaled, truncations, .. } in logs {
        log.checkpointed(end, journaled, truncations);
    }
    shared.listeners_notified();
    remove_garbage(shared, garbage, &mut pauses)?;
    progress.kept_pages.release(shared, cold, &mut pauses);
    if kind == Kind::Running {
        ballast::restore(shared);
    }
    Ok(Outcome::Done)
}

/// States of the logs, collected one after the other while all other logs continue.
#[derive(Default)]
struct StoreSnapshot {
    logs: Vec<CheckpointedLog>,
    /// In the same order as `logs`.
    records: Vec<LogRecord>,
    /// Logs deleted since the list of logs was made. The next checkpoint removes their files.
    deleted: Vec<TopicPartition>,
    unsynced: UnsyncedFiles,
}

/// State of one log at the time of its record.
struct CheckpointedLog {
    log: Arc<PartitionLog>,
    applied_seq: Seq,
    end: Offset,
    journaled: bool,
    truncations: u64,
}

impl StoreSnapshot {
    fn add(&mut self, shared: &StoreState, kind: Kind, log: Arc<PartitionLog>) {
        let tp = log.topic_partition();
        let mut state = log.lock();
        if state.status == LogStatus::Deleted {
            self.deleted.push(tp);
            return;
        }
        let grown = state.active().map_or(0, |active| active.bytes.saturating_sub(state.indexed));
        if kind == Kind::Closing || grown >= INDEX_EVERY {
            state.save_index(shared, tp);
        }
        self.unsynced.take(shared, &mut state, tp);
        let record = state.record(tp);
        let applied_seq = state.applied_seq.clone();
        let truncations = state.truncations;
        drop(state);
        assert!(record.is_sound(), "a log keeps its invariants: {record:?}");
        self.logs.push(CheckpointedLog {
            log,
            applied_seq,
            end: record.end,
            journaled: record.journaled,
            truncations,
        });
        self.records.push(record);
    }
}

/// Returns the deleted logs, except for the logs whose directories move to `orphaned/`.
fn directories_to_remove(
    shared: &StoreState,
    garbage: &[Garbage],
    deleted: Vec<TopicPartition>,
) -> Vec<TopicPartition> {
    let mut removing = Vec::new();
    for garbage in garbage {
        if let Garbage::Log { tp } = garbage {
            removing.push(*tp);
        }
    }
    removing.extend(deleted);
    removing.retain(|tp| !shared.is_quarantining(*tp));
    removing
}

/// Writes the checkpoint file, then its copy.
fn write_manifest(
    shared: &StoreState,
    manifest: &Manifest,
    progress: &mut CheckpointState,
    pauses: &mut Pauses<'_>,
) -> io::Result<Outcome> {
    let bytes = manifest.encode()?;
    progress.written = None;
    for name in FILES {
        match write_using_ballast(shared, &shared.root.join(name), &bytes) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                // Only a temporary file could not be written; the previous checkpoint is still durable.
                tracing::warn!(%error, "the disk is too full for a checkpoint, which will be tried again");
                shared.space.mark_full();
                return Ok(Outcome::DiskFull);
            }
            Err(error) => return Err(error),
        }
        // The next checkpoint needs a higher sequence even if only one of the two files was written.
        progress.sequence = manifest.sequence;
        pauses.step();
    }
    progress.written = Some(Fingerprint::of(&bytes));
    Ok(Outcome::Done)
}

/// Replaces a file atomically. On a full disk, deletes the [`ballast`] file and tries once more.
fn write_using_ballast(shared: &StoreState, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let Err(error) = shared.disk.write_file_atomically(path, bytes) else { return Ok(()) };
    if error.kind() == io::ErrorKind::StorageFull && ballast::give_up(shared) {
        return shared.disk.write_file_atomically(path, bytes);
    }
    Err(error)
}

/// Removes files that no durable checkpoint lists.
fn remove_garbage(shared: &StoreState, garbage: Vec<Garbage>, pauses: &mut Pauses<'_>) -> io::Result<()> {
    if !garbage.is_empty() && !shared.has_logs() {
        // Without its identity file and without its last log, the volume would look unmounted at the next start.
        match check_identity_of_logs(shared) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::StorageFull => shared.space.mark_full(),
            Err(error) => return Err(error),
        }
    }
    for garbage in garbage {
        remove(shared, garbage);
        pauses.step();
    }
    Ok(())
}

/// Only logs an error, because the next start finds the files again.
fn remove(shared: &StoreState, garbage: Garbage) {
    let removed = match garbage {
        Garbage::Segment { tp, base, number } => remove_segment(shared, tp, base, number),
        Garbage::Log { tp } => ignore_missing(shared.remove_log_dir(tp)),
        Garbage::Quarantine { tp } => shared.if_absent(tp, || shared.quarantine(&log_dir_name(tp))),
    };
    if let Err(error) = removed {
        tracing::warn!(%error, "cannot remove the files of a log");
    }
}

/// Tries to remove each file of a segment, and returns the first error.
fn remove_segment(shared: &StoreState, tp: TopicPartition, base: Offset, number: u64) -> io::Result<()> {
    let dir = log_dir(&shared.root, tp);
    let index = shared.disk.remove_file(&dir.join(index_name(base, number)));
    let keys = shared.disk.remove_file(&dir.join(keys_name(base, number)));
    let due = shared.disk.remove_file(&dir.join(due_name(base, number)));
    // A checkpoint or a read that began before the log dropped this file may have opened it again, and a read may do so
    // until the name is gone. Its space is free only once it is closed.
    shared.files.forget(&(tp, number));
    let log = reclaim::remove_file(shared, &dir.join(segment_name(base, number)));
    shared.files.forget(&(tp, number));
    for removed in [index, keys, due, log] {
        ignore_missing(removed)?;
    }
    Ok(())
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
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
        let mut snapshot = StoreSnapshot::default();
        for log in listed {
            snapshot.add(store.shared(), Kind::Running, log);
        }
        assert_eq!(snapshot.records.iter().map(|record| record.tp).collect::<Vec<_>>(), [tp(0)]);
        assert_eq!(snapshot.deleted, [tp(1), tp(2)]);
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
        let mut snapshot = StoreSnapshot::default();
        snapshot.add(shared, Kind::Running, log);
        assert!(store.delete_log(tp(0)));
        assert_eq!(shared.files.len(), 0);
        // The rest of a checkpoint that had begun before.
        snapshot.unsynced.sync(shared, &mut Pauses::none(shared)).unwrap();
        assert_eq!(run(shared, Kind::Running).unwrap(), Outcome::Done);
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
        assert_eq!(run(store.shared(), Kind::Running).unwrap(), Outcome::Done);
        sync::sync_logs(store.shared(), &logs).unwrap();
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
            assert_eq!(run(&shared, Kind::Running).unwrap(), Outcome::Done);
            let mut progress = shared.checkpointing.lock();
            assert_eq!(run_locked(&shared, Kind::Running, &mut progress).unwrap(), Outcome::Done);
        }
        let (store, _, report) = open_store(&disk);
        assert_eq!((report.clean, report.unknown), (true, vec![]));
        assert_eq!(store.get(tp(0)).map(|log| log.log_end()), Some(Offset(2)));
    }
}
