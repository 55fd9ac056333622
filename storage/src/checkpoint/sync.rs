//! Syncs the segments, for a checkpoint or for logs with `flush=interval`.
//!
//! A process knows only the unsynced bytes that it has written itself. So the first checkpoint after each open syncs whole
//! file systems. That covers the dirty pages of the previous process and the changes of recovery: truncated and adopted
//! files, and the removal of leftovers and wrong indexes. Whole file systems are also synced if a file was closed with
//! unsynced bytes: the kernel may have forgotten its write error, and would not report it when the file is opened again.
//!
//! Later checkpoints sync up to 16 files one by one (64 if they may pause), and more by one `syncfs`. That takes less
//! processor time for many files, but also waits for the writes of other programs to the same file system. The logs of one
//! `flush=interval` are synced together in the same way. Where `syncfs` cannot be relied on, every checkpoint syncs
//! file by file, and may miss a write error of a file that was closed with unsynced bytes.
//!
//! ext4 drops dirty pages for which it finds no blocks, and the sync succeeds. So after each sync of segments, also of
//! replayed and compacted segments, the store looks for holes in the bytes that it has written (`SEEK_HOLE`). A hole
//! ends the process. That does not cover bytes that recovery finds in a file and keeps. A file that was closed before its
//! bulk was synced is checked only by the next checkpoint, which logs a warning if it cannot open the file.

use super::{Pauses, ignore_missing};
use crate::disk::{DiskFile, OpenMode, is_out_of_descriptors};
use crate::files::{UnsyncedWrites, check_kept};
use crate::log::{LogState, LogStatus, PartitionLog, open_segment, segment_path};
use crate::page_cache::ColdRange;
use crate::segment::{LOGS, Segment, log_dir};
use crate::shared::StoreState;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use strandline_record::TopicPartition;

/// Files whose bytes or names must be made durable.
#[derive(Default)]
pub struct UnsyncedFiles {
    /// Files that have stayed open, each with the range that was written.
    open: Vec<(Arc<dyn DiskFile>, Range<u64>)>,
    /// Files that were closed after a write, likewise.
    closed: Vec<(TopicPartition, Segment, Range<u64>)>,
    /// Parts of these files that are not needed in memory once they are synced.
    cold: Vec<ColdRange>,
    /// Logs with new file names in their directories.
    dirs: Vec<TopicPartition>,
    /// Other files may be unsynced too, so whole file systems must be synced.
    pub is_incomplete: bool,
}

/// Result of syncing files one by one.
#[derive(PartialEq, Eq)]
enum SyncOutcome {
    AllSynced,
    /// A file was closed, or too many files are left.
    NeedsFilesystemSync,
}

impl UnsyncedFiles {
    /// Takes over the unsynced files of a log.
    pub fn take(&mut self, shared: &StoreState, state: &mut LogState, tp: TopicPartition) {
        let dirty = std::mem::take(&mut state.dirty);
        let unsynced = state.segments.iter().filter(|segment| dirty.contains(&segment.number));
        let unsynced: Vec<Segment> = unsynced.copied().collect();
        for segment in unsynced {
            match shared.files.take_written(&(tp, segment.number)) {
                Some(UnsyncedWrites { from, file: Some(file) }) => {
                    self.open.push((file, from..segment.bytes))
                }
                Some(UnsyncedWrites { from, file: None }) => {
                    self.closed.push((tp, segment, from..segment.bytes))
                }
                None => self.closed.push((tp, segment, 0..0)),
            }
            if let Some(cold) = ColdRange::take(state, tp, segment) {
                self.cold.push(cold);
            }
        }
        if state.new_names {
            state.new_names = false;
            self.dirs.push(tp);
        }
    }

    /// Makes the files durable. Returns the ranges that may then leave the page cache. An error is fatal.
    pub fn sync(self, shared: &StoreState, pauses: &mut Pauses<'_>) -> io::Result<Vec<ColdRange>> {
        if self.is_incomplete || self.sync_one_by_one(shared, pauses)? == SyncOutcome::NeedsFilesystemSync {
            shared.volumes.sync(&*shared.disk)?;
        }
        for (file, written) in &self.open {
            check_kept(&**file, written.clone())?;
        }
        for (tp, segment, written) in &self.closed {
            if !written.is_empty() {
                check_closed_file(shared, *tp, segment, written.clone())?;
            }
        }
        Ok(self.cold)
    }

    fn sync_one_by_one(&self, shared: &StoreState, pauses: &mut Pauses<'_>) -> io::Result<SyncOutcome> {
        let UnsyncedFiles { open, closed, dirs, .. } = self;
        if shared.syncs_at_once && !closed.is_empty() {
            return Ok(SyncOutcome::NeedsFilesystemSync);
        }
        // The closed files come first, because a repair could move them during a pause.
        for (tp, segment, _) in closed {
            ignore_deleted(shared, sync_segment(shared, *tp, segment))?;
        }
        for (done, (file, _)) in open.iter().enumerate() {
            if are_too_many(shared, open.len() + dirs.len() - done, pauses) {
                return Ok(SyncOutcome::NeedsFilesystemSync);
            }
            file.sync_data()?;
            pauses.step();
        }
        for (done, tp) in dirs.iter().enumerate() {
            if are_too_many(shared, dirs.len() - done, pauses) {
                return Ok(SyncOutcome::NeedsFilesystemSync);
            }
            ignore_deleted(shared, shared.disk.sync_dir(&log_dir(&shared.root, *tp)))?;
            pauses.step();
        }
        if !dirs.is_empty() {
            shared.disk.sync_dir(&shared.root.join(LOGS))?;
        }
        Ok(SyncOutcome::AllSynced)
    }
}

/// Makes all appends to these logs durable (`flush=interval`).
pub fn sync_logs(shared: &StoreState, logs: &[Arc<PartitionLog>]) -> io::Result<()> {
    // The lock keeps a checkpoint from relying on this sync before it has finished.
    let mut progress = shared.checkpointing.lock();
    let mut unsynced = UnsyncedFiles::default();
    for log in logs {
        let mut state = log.lock();
        // A checkpoint may have removed the files of a deleted log.
        if state.status != LogStatus::Deleted {
            unsynced.take(shared, &mut state, log.topic_partition());
        }
    }
    let synced = unsynced.sync(shared, &mut Pauses::none(shared));
    if synced.is_err() {
        // The store must fail before the lock is released, because the next sync of the same files may succeed.
        shared.fail();
    }
    let cold = synced?;
    progress.kept_pages.release(shared, cold, &mut Pauses::none(shared));
    Ok(())
}

/// Limit on the files that a checkpoint with pauses syncs one by one. It is higher, because a `syncfs` cannot pause.
pub fn files_max_with_pauses(shared: &StoreState) -> usize {
    shared.config.sync_files_max.saturating_mul(4)
}

/// Whether one sync of the file system should replace the syncs of this many files.
fn are_too_many(shared: &StoreState, files: usize, pauses: &Pauses<'_>) -> bool {
    let files_max =
        if pauses.has_time() { files_max_with_pauses(shared) } else { shared.config.sync_files_max };
    shared.syncs_at_once && files > files_max
}

pub fn sync_segment(shared: &StoreState, tp: TopicPartition, segment: &Segment) -> io::Result<()> {
    let file = open_segment(shared, tp, segment)?;
    file.sync_data()
}

/// Runs [`check_kept`] on a file that was closed after a write.
fn check_closed_file(
    shared: &StoreState,
    tp: TopicPartition,
    segment: &Segment,
    written: Range<u64>,
) -> io::Result<()> {
    // The cache of open files is the second choice, because it would close other files to make room.
    let mut opened = shared.disk.open(&segment_path(shared, tp, segment), OpenMode::Read);
    if opened.is_err() {
        opened = open_segment(shared, tp, segment);
    }
    match opened {
        Ok(file) => check_kept(&*file, written)?,
        // The log has dropped the file meanwhile, or its reader reports the damage.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => {
            tracing::warn!(log = %tp, %error, "cannot check that a synced segment is complete");
        }
    }
    Ok(())
}

/// Ignores a deleted file, which reads and the scrub report. An unmounted volume remains an error.
fn ignore_deleted(shared: &StoreState, result: io::Result<()>) -> io::Result<()> {
    if result.is_err() && shared.has_logs() { ignore_missing(result) } else { result }
}

/// Syncs a directory, for callers that retry after errors. A failed sync ends the process, because a second sync could
/// succeed without writing anything.
pub fn sync_dir_or_end(shared: &StoreState, dir: &Path) -> io::Result<()> {
    let Err(error) = shared.disk.sync_dir(dir) else { return Ok(()) };
    // Operators may move `orphaned/` at any time. If the directory did not open, no sync has failed.
    let is_open_error = is_out_of_descriptors(&error) || error.kind() == io::ErrorKind::NotFound;
    if !is_open_error {
        shared.end_process(io::Error::new(error.kind(), error.to_string()));
    }
    Err(error)
}
