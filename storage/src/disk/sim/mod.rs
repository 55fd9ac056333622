//! A disk in memory that loses, tears, refuses and corrupts data as a seed decides.
//!
//! It keeps two states of everything, the one that calls see and the one that is certain to survive, and the
//! operations between them. [`SimDisk::power_loss`] draws from the seed which of these operations survive:
//! pages independently of each other, whole or torn at sector boundaries, and names and lengths too. Code
//! that passes tests on it relies on nothing but the contract in [`super`]. Where the contract allows it, the
//! disk is stricter than most file systems: a file whose directory was not synced disappears although its
//! data was synced, and so does a directory whose parent was not. Only the root directory exists from the
//! start.
//!
//! ```text
//!   write, set_len, rename, …  ──►  current ──sync──► durable
//!   crash()       process dies: handles and locks end, current stays
//!   power_loss()  also: current := durable + some of what was not synced
//! ```

mod calls;
mod damage;
mod faults;
mod image;
mod names;
mod state;

pub use faults::{Crashed, FaultHits, SimCounters, SimFault, SimLatency, SimOp, is_crash};
pub use image::UnsyncedData;

use super::DiskCondition;
use names::{Names, ROOT};
use parking_lot::Mutex;
use rand::RngExt;
use state::{Content, CrashPoint, State};
use std::fmt::{self, Write as _};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A simulated disk; clones are the same disk.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimDisk")
    }
}

/// Control functions for tests and the simulation.
impl SimDisk {
    /// Creates an empty disk. Relative and absolute paths are equivalent; `..` is refused.
    pub fn new(seed: u64) -> SimDisk {
        SimDisk { state: Arc::new(Mutex::new(State::new(seed))) }
    }

    /// Returns another disk with the same durable and unsynced content and the same capacity, whose future
    /// another seed decides. Handles, locks, faults and counters are not copied.
    pub fn fork(&self, seed: u64) -> SimDisk {
        let old = self.state.lock();
        let mut state = State::new(seed);
        state.nodes = old.nodes.clone();
        state.names = old.names.clone();
        state.next_inode = old.next_inode;
        (state.capacity, state.used) = (old.capacity, old.used);
        state.mounts = old.mounts.clone();
        state.end_life();
        SimDisk { state: Arc::new(Mutex::new(state)) }
    }

    /// Simulates the death of the process: open handles fail from now on and locks are released, but no
    /// written data is lost. Also clears the crash point.
    pub fn crash(&self) {
        self.state.lock().end_life();
    }

    /// Simulates a power loss: a crash after which the seed decides how much of the unsynced data survives.
    pub fn power_loss(&self) {
        self.power_loss_with(UnsyncedData::Random);
    }

    /// Like [`SimDisk::power_loss`], with a given outcome for unsynced data.
    pub fn power_loss_with(&self, unsynced: UnsyncedData) {
        self.state.lock().power_loss(unsynced);
    }

    /// Replaces the disk by an empty one. Faults, capacity and counters stay.
    pub fn wipe(&self) {
        let mut state = self.state.lock();
        state.names = Names::default();
        state.nodes.retain(|inode, _| *inode == ROOT);
        state.used = 0;
        state.counters.wipes += 1;
        state.end_life();
    }

    /// Injects a fault. If several match an operation, the one injected first acts.
    pub fn inject(&self, fault: SimFault) {
        self.state.lock().faults.push(fault);
    }

    pub fn clear_faults(&self) {
        self.state.lock().faults.clear();
    }

    /// Number of operations that injected faults have failed so far.
    pub fn faults_hit(&self) -> u64 {
        self.state.lock().faults_hit
    }

    /// Limits the space of all files together. It is counted in whole pages of 4096 bytes, by the files'
    /// lengths including holes, plus what `allocate` reserved. `None`: no limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state.lock().capacity = bytes;
    }

    /// Space in use in bytes, as [`SimDisk::set_capacity`] counts it.
    pub fn used_bytes(&self) -> u64 {
        self.state.lock().used
    }

    /// Number of mutating operations (all but reads) begun so far, which is also the number of the next one,
    /// counted from 0.
    pub fn op_count(&self) -> u64 {
        self.state.lock().op_count
    }

    /// Makes the mutating operation with this number, and everything after it, fail with [`Crashed`]. The
    /// seed decides whether that operation still took effect, and how much of a write did. [`SimDisk::crash`]
    /// or [`SimDisk::power_loss`] makes the disk usable again.
    pub fn set_crash_at_op(&self, number: u64) {
        let mut state = self.state.lock();
        let after = number.checked_sub(state.op_count);
        state.crash_point = after.map(|after| CrashPoint { path_part: String::new(), after });
    }

    /// Like [`SimDisk::set_crash_at_op`], but counts `operations` more mutating operations on paths that
    /// contain `path_part` before the one that crashes.
    pub fn set_crash_in(&self, path_part: &str, operations: u64) {
        self.state.lock().crash_point =
            Some(CrashPoint { path_part: path_part.to_owned(), after: operations });
    }

    /// Removes the crash point.
    pub fn clear_crash_point(&self) {
        self.state.lock().crash_point = None;
    }

    /// Whether the crash point was reached and the disk is not usable again yet.
    pub fn is_crashed(&self) -> bool {
        self.state.lock().crashed
    }

    /// Sets what [`Disk::condition`](super::Disk::condition) returns, as if operations did not return or reads
    /// had failed. The simulated operations themselves never block.
    pub fn set_condition(&self, condition: Option<DiskCondition>) {
        self.state.lock().condition = condition;
    }

    pub fn counters(&self) -> SimCounters {
        self.state.lock().counters
    }

    pub fn set_latency(&self, latency: SimLatency) {
        self.state.lock().latency = latency;
    }

    /// Returns how long the operations since the last call would have taken. The host of a worker sleeps for
    /// that long, in simulated time, after each run.
    pub fn take_latency(&self) -> Duration {
        std::mem::take(&mut self.state.lock().waited)
    }

    /// Simulates bit rot: flips one bit of a file, both at rest and in what reads return. `InvalidInput`
    /// beyond the end.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) -> io::Result<()> {
        assert!(bit < 8, "a byte has bits 0 to 7");
        let mut state = self.state.lock();
        let inode = state.look_up(path)?;
        if state.is_dir(inode) {
            return Err(ErrorKind::IsADirectory.into());
        }
        let file = state.file(inode);
        if offset >= file.current().len().max(file.durable().len()) {
            return Err(ErrorKind::InvalidInput.into());
        }
        file.flip_bit(offset, bit);
        state.counters.flips += 1;
        Ok(())
    }

    /// Simulates bit rot at random places of the files whose path contains this. Returns path, offset and bit
    /// of each flip; empty if there is no byte to flip.
    pub fn rot(&self, path_contains: &str, flips: usize) -> Vec<(PathBuf, u64, u8)> {
        let mut flipped = Vec::new();
        for (path, offset) in (0..flips).flat_map(|_| self.places(path_contains, 1)) {
            let bit = self.state.lock().fault_rng.random_range(0..8);
            self.flip_bit(&path, offset, bit).expect("a listed file has this byte");
            flipped.push((path, offset, bit));
        }
        flipped
    }

    /// Makes the page that holds this byte of a file unreadable, like a bad sector: this many reads of it fail with
    /// EIO, or all of them with `None`. A write of the whole page ends that; one of a part of it fails, because the rest
    /// must be read. `InvalidInput` beyond the end.
    pub fn make_unreadable(&self, path: &Path, offset: u64, reads: Option<u32>) -> io::Result<()> {
        let mut state = self.state.lock();
        let inode = state.look_up(path)?;
        if state.is_dir(inode) {
            return Err(ErrorKind::IsADirectory.into());
        }
        let file = state.file(inode);
        if offset >= file.current().len() {
            return Err(ErrorKind::InvalidInput.into());
        }
        file.make_unreadable(offset, reads.unwrap_or(u32::MAX).max(1));
        state.counters.spoilt += 1;
        Ok(())
    }

    /// Makes pages at random places unreadable, as [`SimDisk::make_unreadable`] does, in the files whose path contains
    /// this. Returns path and offset of each.
    pub fn make_pages_unreadable(
        &self,
        path_contains: &str,
        pages: usize,
        reads: Option<u32>,
    ) -> Vec<(PathBuf, u64)> {
        let places = self.places(path_contains, pages);
        for (path, offset) in &places {
            self.make_unreadable(path, *offset, reads).expect("a listed file has this byte");
        }
        places
    }

    /// Drops what was written to a file and not synced, without any error, as ext4 does if it finds no blocks for it.
    pub fn drop_unsynced(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let inode = state.look_up(path)?;
        state.file(inode).drop_dirty();
        Ok(())
    }

    /// Makes all pages readable.
    pub fn heal(&self) {
        for node in self.state.lock().nodes.values_mut() {
            if let Content::File(file) = &mut node.content {
                file.heal();
            }
        }
    }

    /// Draws bytes of the files whose path contains this; none if these files are empty.
    fn places(&self, path_contains: &str, count: usize) -> Vec<(PathBuf, u64)> {
        let mut files = self.files();
        files.retain(|(path, len)| *len > 0 && path.to_string_lossy().contains(path_contains));
        let total: u64 = files.iter().map(|(_, len)| len).sum();
        let mut drawn = Vec::new();
        for _ in 0..if total == 0 { 0 } else { count } {
            let mut path_part = self.state.lock().fault_rng.random_range(0..total);
            for (path, len) in &files {
                if path_part < *len {
                    drawn.push((path.clone(), path_part));
                    break;
                }
                path_part -= len;
            }
        }
        drawn
    }

    /// Makes a directory the mount point of another file system. It is synced separately, and has the same
    /// capacity.
    pub fn mount(&self, path: &Path) {
        self.state.lock().mounts.push(Path::new("/").join(path));
    }

    /// Number of open handles.
    pub fn open_files(&self) -> u64 {
        self.state.lock().open_files
    }

    /// Lists all files with their lengths, ordered by path.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        let state = self.state.lock();
        let mut files = Vec::new();
        state
            .walk(false, ROOT, Path::new("/"), &mut |path, file, _| files.push((path, file.current().len())));
        files
    }

    /// Returns the file with the newest write, among those whose path contains this, and the end of that
    /// write.
    pub fn last_write(&self, path_contains: &str) -> Option<(PathBuf, u64)> {
        let state = self.state.lock();
        let mut newest = None;
        state.walk(false, ROOT, Path::new("/"), &mut |path, file, _| {
            if path.to_string_lossy().contains(path_contains) {
                newest = newest.take().max(Some((file.last_write, path)));
            }
        });
        newest.map(|((_, end), path)| (path, end))
    }

    /// Lists the files, with their lengths, that would exist if all unsynced changes were lost.
    pub fn durable_files(&self) -> Vec<(PathBuf, u64)> {
        let state = self.state.lock();
        let mut files = Vec::new();
        state.walk(true, ROOT, Path::new("/"), &mut |path, file, _| files.push((path, file.durable().len())));
        files
    }

    /// Returns what a file would contain if all unsynced changes were lost; `None` if it would not exist.
    pub fn read_durable(&self, path: &Path) -> Option<Vec<u8>> {
        let wanted = Path::new("/").join(path);
        let state = self.state.lock();
        let mut content = None;
        state.walk(true, ROOT, Path::new("/"), &mut |path, file, _| {
            if path == wanted {
                let mut bytes = vec![0; file.durable().len() as usize];
                file.durable().read(&mut bytes, 0);
                content = Some(bytes);
            }
        });
        content
    }

    /// Describes each file in one line: path, length, durable length, and whether its data or its directory
    /// is unsynced.
    pub fn dump(&self) -> String {
        let state = self.state.lock();
        let mut text = String::new();
        state.walk(false, ROOT, Path::new("/"), &mut |path, file, dir| {
            let data = if file.is_synced() { "" } else { " data-unsynced" };
            let name = if state.names.is_synced(dir) { "" } else { " directory-unsynced" };
            let len = file.current().len();
            let durable = file.durable().len();
            writeln!(text, "{} {len} {durable}{data}{name}", path.display()).expect("a String takes it");
        });
        text
    }
}
