//! Faults, crashes and latencies that a test can inject into the simulated disk, and its counters.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Kinds of operations, for counters and faults. All but `Read` are mutating.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SimOp {
    Read,
    Write,
    SetLen,
    Allocate,
    /// `sync_data` of a file.
    Sync,
    /// Creation of a file or directory.
    Create,
    Rename,
    /// Removal of a file or directory.
    Remove,
    SyncDir,
    SyncFilesystem,
    /// `start_write_back` of a file.
    WriteBack,
}

/// A fault to inject. `SimFault::eio(SimOp::Sync).on("journal").after(2)` fails the third sync of a file
/// whose path contains "journal", once.
#[derive(Clone, Debug)]
pub struct SimFault {
    pub(super) operation: SimOp,
    pub(super) path_contains: String,
    pub(super) skip: u64,
    pub(super) always: bool,
    pub(super) errno: i32,
    pub(super) hits: FaultHits,
}

/// Number of operations that a fault has failed so far. Clones share the count, including those made by
/// cloning the fault.
#[derive(Clone, Debug, Default)]
pub struct FaultHits(Arc<AtomicU64>);

impl FaultHits {
    pub fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl SimFault {
    fn new(operation: SimOp, errno: i32) -> Self {
        let hits = FaultHits::default();
        SimFault { operation, path_contains: String::new(), skip: 0, always: false, errno, hits }
    }

    /// An error of the device. A failed write may have been done in part. After a failed sync, pages that
    /// were not written are marked clean, so that a second sync succeeds without writing them, as on Linux.
    pub fn eio(operation: SimOp) -> Self {
        SimFault::new(operation, libc::EIO)
    }

    /// A full disk, regardless of [`super::SimDisk::set_capacity`].
    pub fn enospc(operation: SimOp) -> Self {
        SimFault::new(operation, libc::ENOSPC)
    }

    /// A lack of memory, which says nothing about the disk.
    pub fn enomem(operation: SimOp) -> Self {
        SimFault::new(operation, libc::ENOMEM)
    }

    /// Restricts the fault to paths that contain this.
    pub fn on(mut self, path_contains: impl Into<String>) -> Self {
        self.path_contains = path_contains.into();
        self
    }

    /// Lets this many matching operations succeed first.
    pub fn after(mut self, operations: u64) -> Self {
        self.skip = operations;
        self
    }

    /// Fails every matching operation from then on, not only one.
    pub fn always(mut self) -> Self {
        self.always = true;
        self
    }

    /// Returns the counter of operations that this fault has failed.
    pub fn hits(&self) -> FaultHits {
        self.hits.clone()
    }

    pub(super) fn matches(&self, operation: SimOp, path: &Path) -> bool {
        self.operation == operation && path.to_string_lossy().contains(&self.path_contains)
    }
}

/// The simulated process is dead: a crash point was reached, or the handle was opened before a crash or power
/// loss. It is the cause inside the returned `io::Error`; [`is_crash`] recognises it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the simulated process crashed before {operation:?} of {}", path.display())]
pub struct Crashed {
    pub operation: SimOp,
    pub path: PathBuf,
}

/// Whether this error comes from a simulated crash.
pub fn is_crash(error: &std::io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<Crashed>())
}

/// Simulated duration of operations. Calls do not wait; their durations add up until
/// [`super::SimDisk::take_latency`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SimLatency {
    /// For every operation, reads included.
    pub operation: Duration,
    /// Additionally for every sync.
    pub sync: Duration,
    /// Additionally for every KiB read or written.
    pub kib: Duration,
}

/// Number of operations since the disk was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SimCounters {
    pub reads: u64,
    pub bytes_read: u64,
    pub writes: u64,
    pub bytes_written: u64,
    pub set_lens: u64,
    pub allocates: u64,
    /// Syncs of single files.
    pub syncs: u64,
    pub creates: u64,
    pub renames: u64,
    pub removes: u64,
    pub dir_syncs: u64,
    pub filesystem_syncs: u64,
    pub write_backs: u64,
    /// Requests to release pages from the page cache.
    pub releases: u64,
    /// Bits flipped by simulated bit rot, and other damage of stored data.
    pub flips: u64,
    /// Pages made unreadable.
    pub spoilt: u64,
    /// Number of times the disk was replaced by an empty one.
    pub wipes: u64,
}

impl SimCounters {
    pub(super) fn count(&mut self, operation: SimOp) {
        *match operation {
            SimOp::Read => &mut self.reads,
            SimOp::Write => &mut self.writes,
            SimOp::SetLen => &mut self.set_lens,
            SimOp::Allocate => &mut self.allocates,
            SimOp::Sync => &mut self.syncs,
            SimOp::Create => &mut self.creates,
            SimOp::Rename => &mut self.renames,
            SimOp::Remove => &mut self.removes,
            SimOp::SyncDir => &mut self.dir_syncs,
            SimOp::SyncFilesystem => &mut self.filesystem_syncs,
            SimOp::WriteBack => &mut self.write_backs,
        } += 1;
    }
}
