//! State shared by a simulated disk and its handles.

use super::faults::{Crashed, SimCounters, SimFault, SimLatency, SimOp};
use super::image::{FileState, PAGE, UnsyncedData};
use super::names::{Inode, Name, Names, ROOT};
use crate::disk::DiskCondition;
use crate::disk::failure::failed;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, IoSlice};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

/// Result of [`crate::disk::Disk::free_bytes`] if no capacity is set.
pub(super) const UNLIMITED: u64 = 1 << 50;
/// Number of removals after which unreachable inodes are dropped.
const COLLECT_EVERY: u32 = 256;

#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "most of them are files")]
pub(super) enum Content {
    Directory,
    File(FileState),
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) content: Content,
    /// Whether a name currently refers to it.
    pub(super) linked: bool,
    /// Number of open handles.
    pub(super) handles: u32,
    /// Part of `State::used` for this file: its space while it is linked or open.
    pub(super) charged: u64,
}

/// The operation at which the process crashes: the one after `after` others, counting only those whose path
/// contains `path_part`.
#[derive(Debug)]
pub(super) struct CrashPoint {
    pub(super) path_part: String,
    pub(super) after: u64,
}

impl CrashPoint {
    /// Counts an operation and returns whether it is the one that crashes.
    fn is_reached(&mut self, path: &Path) -> bool {
        if !path.to_string_lossy().contains(&self.path_part) {
            return false;
        }
        let reached = self.after == 0;
        self.after = self.after.saturating_sub(1);
        reached
    }
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) nodes: BTreeMap<Inode, Node>,
    pub(super) names: Names,
    pub(super) next_inode: Inode,
    pub(super) locks: BTreeMap<Inode, u64>,
    pub(super) next_lock: u64,
    /// Number of open handles of all files.
    pub(super) open_files: u64,
    /// Incremented at every crash; handles of an earlier life no longer work.
    pub(super) life: u64,
    pub(super) capacity: Option<u64>,
    pub(super) used: u64,
    pub(super) removals: u32,
    /// Directories that are mount points of further file systems.
    pub(super) mounts: Vec<PathBuf>,
    pub(super) faults: Vec<SimFault>,
    pub(super) faults_hit: u64,
    pub(super) op_count: u64,
    pub(super) crash_point: Option<CrashPoint>,
    pub(super) crashed: bool,
    pub(super) counters: SimCounters,
    pub(super) latency: SimLatency,
    pub(super) condition: Option<DiskCondition>,
    pub(super) waited: Duration,
    pub(super) write_back_rng: StdRng,
    pub(super) fault_rng: StdRng,
    pub(super) loss_rng: StdRng,
}

pub(super) enum OperationOutcome {
    Go,
    Fail(io::Error),
    /// The crash point was reached. No caller learns whether the operation took effect.
    Crash {
        done: bool,
    },
}

pub(super) fn crashed(operation: SimOp, path: &Path) -> io::Error {
    io::Error::other(Crashed { operation, path: path.to_owned() })
}

impl State {
    pub(super) fn new(seed: u64) -> State {
        let root = Node { content: Content::Directory, linked: true, handles: 0, charged: 0 };
        // Independent random streams, so that a draw from one does not change the others.
        let mut streams = StdRng::seed_from_u64(seed);
        let mut stream = || StdRng::seed_from_u64(streams.random());
        State {
            nodes: BTreeMap::from([(ROOT, root)]),
            names: Names::default(),
            next_inode: ROOT + 1,
            locks: BTreeMap::new(),
            next_lock: 0,
            open_files: 0,
            life: 0,
            capacity: None,
            used: 0,
            removals: 0,
            mounts: Vec::new(),
            faults: Vec::new(),
            faults_hit: 0,
            op_count: 0,
            crash_point: None,
            crashed: false,
            counters: SimCounters::default(),
            latency: SimLatency::default(),
            condition: None,
            waited: Duration::ZERO,
            write_back_rng: stream(),
            fault_rng: stream(),
            loss_rng: stream(),
        }
    }

    /// Starts an operation: counts it and decides its outcome. Every operation calls this first.
    pub(super) fn begin(&mut self, operation: SimOp, path: &Path) -> io::Result<OperationOutcome> {
        if self.crashed {
            return Err(crashed(operation, path));
        }
        if operation != SimOp::Read {
            self.op_count += 1;
            if self.crash_point.as_mut().is_some_and(|point| point.is_reached(path)) {
                self.crashed = true;
                return Ok(OperationOutcome::Crash { done: self.fault_rng.random_bool(0.5) });
            }
        }
        self.counters.count(operation);
        self.waited += self.latency.operation;
        if matches!(operation, SimOp::Sync | SimOp::SyncDir | SimOp::SyncFilesystem) {
            self.waited += self.latency.sync;
        }
        let hit = self.faults.iter_mut().position(|fault| {
            fault.matches(operation, path) && {
                let passes = fault.skip > 0;
                fault.skip = fault.skip.saturating_sub(1);
                !passes
            }
        });
        let Some(hit) = hit else { return Ok(OperationOutcome::Go) };
        self.faults_hit += 1;
        self.faults[hit].hits.add();
        let error = io::Error::from_raw_os_error(self.faults[hit].errno);
        if !self.faults[hit].always {
            self.faults.remove(hit);
        }
        Ok(OperationOutcome::Fail(failed("carry out (simulated fault) an operation on", path, error)))
    }

    /// Runs an operation that either takes effect completely or not at all.
    pub(super) fn mutate<T>(
        &mut self,
        operation: SimOp,
        path: &Path,
        effect: impl FnOnce(&mut State) -> io::Result<T>,
    ) -> io::Result<T> {
        match self.begin(operation, path)? {
            OperationOutcome::Go => effect(self),
            OperationOutcome::Fail(error) => Err(error),
            OperationOutcome::Crash { done } => {
                if done {
                    let _ = effect(self);
                }
                Err(crashed(operation, path))
            }
        }
    }

    pub(super) fn waited_for_bytes(&mut self, bytes: usize) {
        self.waited += self.latency.kib.mul_f64(bytes as f64 / 1024.0);
    }

    pub(super) fn is_dir(&self, inode: Inode) -> bool {
        matches!(self.nodes[&inode].content, Content::Directory)
    }

    pub(super) fn file(&mut self, inode: Inode) -> &mut FileState {
        match &mut self.nodes.get_mut(&inode).expect("an open or linked inode exists").content {
            Content::File(file) => file,
            Content::Directory => unreachable!("a file handle is of a file"),
        }
    }

    pub(super) fn look_up(&self, path: &Path) -> io::Result<Inode> {
        let mut inode = ROOT;
        for name in components(path)? {
            if !self.is_dir(inode) {
                return Err(ErrorKind::NotADirectory.into());
            }
            inode = self.names.get(inode, name).ok_or(ErrorKind::NotFound)?;
        }
        Ok(inode)
    }

    /// Number of the file system that holds `path`: 0, or 1 and more for the mount points.
    pub(super) fn filesystem(&self, path: &Path) -> u64 {
        let path = Path::new("/").join(path);
        let state = |(_, mount): &(usize, &PathBuf)| mount.components().count();
        let mounts = self.mounts.iter().enumerate().filter(|(_, mount)| path.starts_with(mount));
        mounts.max_by_key(state).map_or(0, |(at, _)| at as u64 + 1)
    }

    /// Returns the files and directories in the file system that holds `path`; `None`: there is only one.
    pub(super) fn inodes_with(&self, path: &Path) -> Option<BTreeSet<Inode>> {
        if self.mounts.is_empty() {
            return None;
        }
        let wanted = self.filesystem(path);
        let mut found = BTreeSet::new();
        let mut unvisited = vec![(PathBuf::from("/"), ROOT)];
        while let Some((path, inode)) = unvisited.pop() {
            if self.filesystem(&path) == wanted {
                found.insert(inode);
            }
            if self.is_dir(inode) {
                unvisited.extend(self.names.list(inode).map(|(name, inode)| (path.join(name), inode)));
            }
        }
        Some(found)
    }

    pub(super) fn look_up_dir(&self, path: &Path) -> io::Result<Inode> {
        let inode = self.look_up(path)?;
        if self.is_dir(inode) { Ok(inode) } else { Err(ErrorKind::NotADirectory.into()) }
    }

    /// Returns the directory and the name in it; the name itself need not exist.
    pub(super) fn look_up_name(&self, path: &Path) -> io::Result<Name> {
        let name = components(path)?.pop().ok_or(ErrorKind::InvalidInput)?.to_owned();
        Ok((self.look_up_dir(path.parent().unwrap_or(Path::new("")))?, name))
    }

    pub(super) fn create(&mut self, name: Name, content: Content) -> Inode {
        let inode = self.next_inode;
        self.next_inode += 1;
        self.nodes.insert(inode, Node { content, linked: true, handles: 0, charged: 0 });
        self.names.add(name, inode);
        inode
    }

    pub(super) fn unlink(&mut self, inode: Inode) {
        self.nodes.get_mut(&inode).expect("a linked inode exists").linked = false;
        self.charge(inode);
        self.removals += 1;
        if self.removals >= COLLECT_EVERY {
            self.collect();
        }
    }

    /// Updates `used` after a change of a file's size, links or handles.
    pub(super) fn charge(&mut self, inode: Inode) {
        let node = self.nodes.get_mut(&inode).expect("a charged inode exists");
        let space = match &node.content {
            Content::File(file) if node.linked || node.handles > 0 => file.allocated(),
            _ => 0,
        };
        self.used = self.used - node.charged + space;
        node.charged = space;
    }

    /// Drops inodes that no name or handle refers to.
    pub(super) fn collect(&mut self) {
        self.removals = 0;
        let reachable = self.names.inodes();
        self.nodes.retain(|inode, node| node.handles > 0 || reachable.contains(inode));
    }

    pub(super) fn free(&self) -> u64 {
        self.capacity.map_or(UNLIMITED, |capacity| capacity.saturating_sub(self.used))
    }

    /// Largest size that a file can reach with the remaining space.
    pub(super) fn len_max(&self, inode: Inode) -> u64 {
        self.nodes[&inode].charged + self.free() / PAGE * PAGE
    }

    /// Writes the first `limit` bytes of the buffers.
    pub(super) fn write(&mut self, inode: Inode, bufs: &[IoSlice<'_>], mut offset: u64, mut limit: usize) {
        let Content::File(file) = &mut self.nodes.get_mut(&inode).expect("an open inode exists").content
        else {
            unreachable!("a file handle is of a file")
        };
        for buf in bufs {
            let part = &buf[..buf.len().min(limit)];
            if !part.is_empty() {
                file.write(part, offset, &mut self.write_back_rng);
            }
            offset += part.len() as u64;
            limit -= part.len();
        }
        file.last_write = (self.op_count, offset);
        self.charge(inode);
    }

    /// Ends the life of the process: invalidates handles and releases locks.
    pub(super) fn end_life(&mut self) {
        self.life += 1;
        self.locks.clear();
        self.open_files = 0;
        self.crashed = false;
        self.crash_point = None;
        let inodes: Vec<Inode> = self.nodes.keys().copied().collect();
        for inode in inodes {
            self.nodes.get_mut(&inode).expect("listed").handles = 0;
            self.charge(inode);
        }
        self.collect();
    }

    pub(super) fn power_loss(&mut self, unsynced: UnsyncedData) {
        let overall = match unsynced {
            UnsyncedData::Random if self.loss_rng.random_ratio(1, 4) => UnsyncedData::Lost,
            other => other,
        };
        let of_names = overall.draw(&mut self.loss_rng);
        self.names.power_loss(of_names, &mut self.loss_rng);
        let linked = self.names.inodes();
        for (inode, node) in &mut self.nodes {
            node.linked = linked.contains(inode);
            if let Content::File(file) = &mut node.content {
                let of_file = overall.draw(&mut self.loss_rng);
                file.power_loss(of_file, &mut self.loss_rng);
            }
        }
        self.end_life();
    }

    /// Visits all files below `dir`, with their paths, in the current or the durable tree.
    pub(super) fn walk(
        &self,
        durable: bool,
        dir: Inode,
        path: &Path,
        visit: &mut impl FnMut(PathBuf, &FileState, Inode),
    ) {
        let children: Vec<(String, Inode)> = if durable {
            self.names.list_durable(dir).map(|(name, inode)| (name.to_owned(), inode)).collect()
        } else {
            self.names.list(dir).map(|(name, inode)| (name.to_owned(), inode)).collect()
        };
        for (name, inode) in children {
            let path = path.join(name);
            match &self.nodes[&inode].content {
                Content::Directory => self.walk(durable, inode, &path, visit),
                Content::File(file) => visit(path, file, dir),
            }
        }
    }
}

pub(super) fn components(path: &Path) -> io::Result<Vec<&str>> {
    let mut names = Vec::new();
    for component in path.components() {
        match component {
            Component::RootDir | Component::CurDir => {}
            Component::Normal(name) => names.push(name.to_str().ok_or(ErrorKind::InvalidInput)?),
            Component::ParentDir | Component::Prefix(_) => return Err(ErrorKind::InvalidInput.into()),
        }
    }
    Ok(names)
}
