//! Frees the space of removed segments in small steps.
//!
//! To free a file, the kernel drops its pages and may tell the device to discard its blocks. A sync of the journal waits
//! behind such a request, and retention removes hundreds of megabytes at a time. So a large file loses its name at once,
//! stays open, and is shortened from its end. If the process ends, the kernel frees the rest.
//!
//! Invariants: only a file without any name and without another reader is shortened; no space is held back on a disk
//! that is nearly full; bytes that are being sent to a client never change.
//!
//! `df` shows the freed space up to about ten seconds later than `du`. The output of an abandoned compaction is freed
//! in the same way. A file is freed in one step instead:
//! * if it has a hard link or is open elsewhere, as during a backup. It then stays whole until its last user closes it.
//!   The store finds readers by asking for a write lease, so file systems without leases always take this path;
//! * if less is free than twice the sum of the reserve and the space held back, or a write has found no space;
//! * if the waiting files take a sixteenth of the store's limit on open files, or the process has only its spare
//!   descriptors left.
//!
//! Truncating a file zeroes the rest of the folio that holds its new end, even if a pipe or a socket refers to it. So
//! the cached part of a file is freed only at multiples of the largest folio, usually 2 MiB.

use crate::disk::{BLOCK, DiskFile, OpenMode};
use crate::shared::StoreState;
use crate::worker::{Waker, Worker, WorkerHost};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Pause between two steps.
const PAUSE: Duration = Duration::from_millis(10);
/// Smallest step with journal files of the default size.
const STEP_BYTES_MIN: u64 = 256 << 10;
/// Number of steps after the last removal within which all space is free. Larger amounts take larger steps.
const STEPS_MAX: u64 = 1000;

/// Number of removed files that a store may keep open. Further files are freed at once.
pub fn files_max(open_files_max: usize) -> usize {
    open_files_max.div_ceil(16)
}

/// Smallest step; a file of at most this size is freed at once. It shrinks with the journal's files, so that the small stores
/// of simulations take the same path as real stores.
fn step_bytes_min(shared: &StoreState) -> u64 {
    (shared.config.journal_file_bytes / 256).clamp(1, STEP_BYTES_MIN)
}

#[derive(Debug)]
struct RemovedFile {
    file: Arc<dyn DiskFile>,
    len: u64,
}

#[derive(Debug, Default)]
struct Queue {
    files: VecDeque<RemovedFile>,
    step_bytes: u64,
    /// The store's count of writes that found no space, when the queue was last empty.
    refused: u64,
}

impl Queue {
    fn bytes(&self) -> u64 {
        self.files.iter().map(|removed| removed.len).sum()
    }

    fn push(&mut self, removed: RemovedFile, step_bytes_min: u64) {
        self.files.push_back(removed);
        self.step_bytes = (self.bytes() / STEPS_MAX).max(step_bytes_min);
    }

    /// Returns the oldest file with its next length.
    fn next_step(&mut self) -> Option<RemovedFile> {
        let oldest = self.files.front_mut()?;
        // The file system would write zeros into a partial block.
        let len = oldest.len.saturating_sub(self.step_bytes) / BLOCK as u64 * BLOCK as u64;
        assert!(len < oldest.len, "each step shortens a file");
        oldest.len = len;
        if len == 0 {
            return self.files.pop_front();
        }
        Some(RemovedFile { file: oldest.file.clone(), len })
    }
}

/// The removed files of a store whose space is not free yet.
#[derive(Debug, Default)]
pub struct Reclaimer {
    queue: Mutex<Queue>,
    waker: OnceLock<Waker>,
}

impl Reclaimer {
    /// Starts the worker. Until then, files are freed at once.
    pub fn start(shared: &Arc<StoreState>, host: &dyn WorkerHost) {
        let waker = host.spawn(Box::new(ReclaimWorker { shared: shared.clone() }));
        assert!(shared.reclaim.waker.set(waker).is_ok(), "a store is opened once");
    }

    /// Frees all space at once.
    pub fn finish(&self) {
        let files = std::mem::take(&mut self.queue.lock().files);
        drop(files);
    }
}

/// Returns whether `bytes` more fit on the disk above the reserve, which is for the journal. Frees the space that is held
/// back if they do not.
pub fn make_room(shared: &StoreState, bytes: u64) -> io::Result<bool> {
    let needed = shared.config.reserved_bytes.saturating_add(bytes);
    if shared.volumes.space(&*shared.disk)?.free_bytes >= needed {
        return Ok(true);
    }
    shared.reclaim.finish();
    Ok(shared.volumes.space(&*shared.disk)?.free_bytes >= needed)
}

/// Whether the store can do without `bytes` of space for some seconds.
fn can_spare(shared: &StoreState, bytes: u64) -> bool {
    let space = shared.space();
    let wanted = space.reserved_bytes.saturating_add(bytes).saturating_mul(2);
    !shared.is_stopped() && !shared.is_failed() && !shared.is_full() && space.free_bytes >= wanted
}

/// Opens a file that is about to be removed, if its space is to be freed in steps.
fn open_for_reclaim(shared: &StoreState, path: &Path) -> Option<RemovedFile> {
    let (files, bytes) = {
        let queue = shared.reclaim.queue.lock();
        (queue.files.len(), queue.bytes())
    };
    if files >= files_max(shared.config.open_files_max) {
        return None;
    }
    let file = shared.disk.open_without_spares(path, OpenMode::ReadWrite).ok()?;
    let len = file.len().ok()?;
    if len <= step_bytes_min(shared) || !can_spare(shared, bytes + len) {
        return None;
    }
    Some(RemovedFile { file, len })
}

/// Removes a file that no durable checkpoint lists. After a power loss it may have its name again, and be shorter.
pub fn remove_file(shared: &StoreState, path: &Path) -> io::Result<()> {
    let Some(waker) = shared.reclaim.waker.get() else { return shared.disk.remove_file(path) };
    let opened = open_for_reclaim(shared, path);
    shared.disk.remove_file(path)?;
    // A backup may have a hard link to the file, or be reading it.
    if let Some(removed) = opened
        && removed.file.is_last_reference()
    {
        let mut queue = shared.reclaim.queue.lock();
        queue.push(removed, step_bytes_min(shared));
        if queue.files.len() == 1 {
            queue.refused = shared.space().refused;
            waker.wake();
        }
    }
    Ok(())
}

#[derive(Debug)]
struct ReclaimWorker {
    shared: Arc<StoreState>,
}

impl Worker for ReclaimWorker {
    fn name(&self) -> &'static str {
        "reclaim"
    }

    fn run(&mut self) -> io::Result<()> {
        let reclaim = &self.shared.reclaim;
        let (bytes, refused) = {
            let queue = reclaim.queue.lock();
            (queue.bytes(), queue.refused)
        };
        // A quota refuses writes while the disk seems to have room.
        if !can_spare(&self.shared, bytes) || self.shared.space().refused != refused {
            reclaim.finish();
        }
        let step = reclaim.queue.lock().next_step();
        let Some(RemovedFile { file, len }) = step else { return Ok(()) };
        // `set_len` could change pages to which pipes and sockets refer without holding the file open.
        if let Err(error) = file.free_from(len) {
            tracing::debug!(%error, "cannot shorten a removed file; its space is freed at once");
            reclaim.finish();
        }
        Ok(())
    }

    fn period(&self) -> Option<Duration> {
        if self.shared.reclaim.queue.lock().files.is_empty() { None } else { Some(PAUSE) }
    }
}
