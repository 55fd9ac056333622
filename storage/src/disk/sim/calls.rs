//! Implementation of [`Disk`], its files and its locks for the simulated disk.

use super::SimDisk;
use super::faults::SimOp;
use super::image::FileState;
use super::names::{Inode, ROOT};
use super::state::{Content, OperationOutcome, State, UNLIMITED, components, crashed};
use crate::disk::failure::failed;
use crate::disk::{
    DirEntry, Disk, DiskCondition, DiskFile, DiskLock, DiskSpace, OpenMode, PinnedBytes, assert_blocks,
};
use parking_lot::MutexGuard;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

impl SimDisk {
    fn open_file(&self, path: &Path, mode: OpenMode, direct: bool) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state.lock();
        let refuse = |error: io::Error| failed("open", path, error);
        let inode = match (state.look_up(path), mode) {
            _ if state.crashed => return Err(crashed(SimOp::Create, path)),
            (Ok(_), OpenMode::CreateNew) => return Err(refuse(ErrorKind::AlreadyExists.into())),
            (Ok(inode), _) if state.is_dir(inode) => return Err(refuse(ErrorKind::IsADirectory.into())),
            (Ok(inode), _) => inode,
            (Err(error), OpenMode::ReadWriteCreate | OpenMode::CreateNew)
                if error.kind() == ErrorKind::NotFound =>
            {
                let name = state.look_up_name(path).map_err(refuse)?;
                state.mutate(SimOp::Create, path, |s| {
                    Ok(s.create(name, Content::File(FileState::default())))
                })?
            }
            (Err(error), _) => return Err(refuse(error)),
        };
        state.nodes.get_mut(&inode).expect("just looked up").handles += 1;
        state.open_files += 1;
        Ok(Arc::new(SimFile {
            disk: self.clone(),
            inode,
            life: state.life,
            writable: mode != OpenMode::Read,
            direct,
            path: path.to_owned(),
        }))
    }
}

impl Disk for SimDisk {
    // The small batches of simulations take both ways.
    fn pinned_bytes_min(&self) -> Option<u64> {
        Some(256)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.open_file(path, mode, false)
    }

    fn open_direct(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.open_file(path, mode, true)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let mut dir = ROOT;
        let names = components(path).map_err(|e| failed("create directory", path, e))?;
        for (i, name) in names.iter().enumerate() {
            dir = match state.names.get(dir, name) {
                Some(inode) if state.is_dir(inode) => inode,
                Some(_) if i + 1 < names.len() => {
                    return Err(failed("create directory", path, ErrorKind::NotADirectory));
                }
                Some(_) => return Err(failed("create directory", path, ErrorKind::AlreadyExists)),
                None => state.mutate(SimOp::Create, path, |s| {
                    Ok(s.create((dir, (*name).to_owned()), Content::Directory))
                })?,
            };
        }
        Ok(())
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.state.lock();
        if state.crashed {
            return Err(crashed(SimOp::Read, path));
        }
        let dir = state.look_up_dir(path).map_err(|e| failed("list", path, e))?;
        let entry = |(name, inode): (&str, Inode)| {
            let (is_dir, len) = match &state.nodes[&inode].content {
                Content::Directory => (true, 0),
                Content::File(file) => (false, file.current().len()),
            };
            DirEntry { path: path.join(name), name: name.to_owned(), is_dir, len }
        };
        Ok(state.names.list(dir).map(entry).collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.state.lock();
        match state.look_up(path) {
            _ if state.crashed => Err(crashed(SimOp::Read, path)),
            Ok(_) => Ok(true),
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(false),
            Err(e) => Err(failed("stat", path, e)),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let refuse = |error: io::Error| failed("rename", from, error);
        // Checks are in the same order as in Linux.
        let source = state.look_up_name(from).map_err(refuse)?;
        let target = state.look_up_name(to).map_err(refuse)?;
        let inode = state.look_up(from).map_err(refuse)?;
        let from_names = components(from)?;
        let to_names = components(to)?;
        if from_names == to_names {
            return Ok(());
        }
        if to_names.starts_with(&from_names) {
            return Err(refuse(ErrorKind::InvalidInput.into()));
        }
        if from_names.starts_with(&to_names) {
            return Err(refuse(ErrorKind::DirectoryNotEmpty.into()));
        }
        if state.filesystem(from) != state.filesystem(to) {
            return Err(refuse(ErrorKind::CrossesDevices.into()));
        }
        let is_dir = state.is_dir(inode);
        let replaced = state.names.get(target.0, &target.1);
        if let Some(old) = replaced {
            match (is_dir, state.is_dir(old)) {
                (true, false) => return Err(refuse(ErrorKind::NotADirectory.into())),
                (false, true) => return Err(refuse(ErrorKind::IsADirectory.into())),
                (true, true) if state.names.list(old).next().is_some() => {
                    return Err(refuse(ErrorKind::DirectoryNotEmpty.into()));
                }
                _ => {}
            }
        }
        state.mutate(SimOp::Rename, from, |state| {
            state.names.rename(source, target, inode);
            if let Some(old) = replaced {
                state.unlink(old);
            }
            Ok(())
        })
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let refuse = |error: io::Error| failed("remove", path, error);
        let inode = state.look_up(path).map_err(refuse)?;
        if state.is_dir(inode) {
            return Err(refuse(ErrorKind::IsADirectory.into()));
        }
        let name = state.look_up_name(path).map_err(refuse)?;
        state.mutate(SimOp::Remove, path, |state| {
            state.names.remove(name);
            state.unlink(inode);
            Ok(())
        })
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let entries = self.read_dir(path)?;
        for entry in entries {
            if entry.is_dir {
                self.remove_dir_all(&entry.path)?;
            } else {
                self.remove_file(&entry.path)?;
            }
        }
        let mut state = self.state.lock();
        let refuse = |error: io::Error| failed("remove directory", path, error);
        let inode = state.look_up_dir(path).map_err(refuse)?;
        let name = state.look_up_name(path).map_err(refuse)?;
        state.mutate(SimOp::Remove, path, |state| {
            state.names.remove(name);
            state.unlink(inode);
            Ok(())
        })
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let dir = state.look_up_dir(path).map_err(|e| failed("sync directory", path, e))?;
        state.mutate(SimOp::SyncDir, path, |state| {
            state.names.sync_dirs(|synced| synced == dir);
            Ok(())
        })
    }

    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.look_up(path).map_err(|e| failed("syncfs", path, e))?;
        let verdict = state.begin(SimOp::SyncFilesystem, path)?;
        let synced = state.inodes_with(path);
        let State { nodes, names, fault_rng, .. } = &mut *state;
        let included = |inode: &Inode| synced.as_ref().is_none_or(|synced| synced.contains(inode));
        let files = nodes.iter_mut().filter(|(inode, _)| included(inode)).filter_map(|(_, node)| {
            match &mut node.content {
                Content::File(file) => Some(file),
                Content::Directory => None,
            }
        });
        match verdict {
            OperationOutcome::Fail(error) => {
                files.for_each(|file| file.fail_sync(fault_rng));
                Err(error)
            }
            OperationOutcome::Crash { done: false } => Err(crashed(SimOp::SyncFilesystem, path)),
            OperationOutcome::Go | OperationOutcome::Crash { done: true } => {
                files.for_each(FileState::sync);
                names.sync_dirs(|dir| included(&dir));
                if state.crashed {
                    return Err(crashed(SimOp::SyncFilesystem, path));
                }
                state.collect();
                Ok(())
            }
        }
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        let state = self.state.lock();
        state.look_up(path).map_err(|e| failed("statvfs", path, e))?;
        Ok(DiskSpace { total_bytes: state.capacity.unwrap_or(UNLIMITED), free_bytes: state.free() })
    }

    fn filesystem(&self, path: &Path) -> io::Result<u64> {
        let state = self.state.lock();
        state.look_up(path).map_err(|e| failed("stat", path, e))?;
        Ok(state.filesystem(path))
    }

    fn pause(&self, time: Duration) {
        self.state.lock().waited += time;
    }

    fn condition(&self) -> Option<DiskCondition> {
        self.state.lock().condition.clone()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        // Creates the file if it is missing, as the real disk does.
        self.open(path, OpenMode::ReadWriteCreate)?;
        let mut state = self.state.lock();
        let inode = state.look_up(path).map_err(|e| failed("lock", path, e))?;
        if state.locks.contains_key(&inode) {
            return Err(failed("lock", path, ErrorKind::WouldBlock));
        }
        let id = state.next_lock;
        state.next_lock += 1;
        state.locks.insert(inode, id);
        Ok(Box::new(SimLock { disk: self.clone(), inode, id }))
    }
}

#[derive(Debug)]
struct SimLock {
    disk: SimDisk,
    inode: Inode,
    id: u64,
}

impl DiskLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        // The lock of an ended life may have been taken again by another handle.
        if state.locks.get(&self.inode) == Some(&self.id) {
            state.locks.remove(&self.inode);
        }
    }
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    inode: Inode,
    life: u64,
    writable: bool,
    /// Whether only whole blocks may be written. They survive a power loss like any other data.
    direct: bool,
    path: PathBuf,
}

impl SimFile {
    /// Returns the disk's state, unless this handle was opened before a crash.
    fn state(&self, operation: SimOp) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.state.lock();
        if state.crashed || state.life != self.life {
            return Err(crashed(operation, &self.path));
        }
        Ok(state)
    }

    fn state_for_writing(&self, operation: SimOp) -> io::Result<MutexGuard<'_, State>> {
        if !self.writable {
            return Err(failed("write", &self.path, io::Error::from_raw_os_error(libc::EBADF)));
        }
        self.state(operation)
    }

    fn unreadable(&self, operation: &'static str) -> io::Error {
        failed(operation, &self.path, io::Error::from_raw_os_error(libc::EIO))
    }

    fn full(&self) -> io::Error {
        failed("write", &self.path, ErrorKind::StorageFull)
    }
}

impl DiskFile for SimFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.state(SimOp::Read)?.file(self.inode).current().len())
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let mut filled = 0;
        while filled < buf.len() {
            match self.read_at(&mut buf[filled..], offset + filled as u64)? {
                0 => return Err(failed("read", &self.path, ErrorKind::UnexpectedEof)),
                read => filled += read,
            }
        }
        Ok(())
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut state = self.state(SimOp::Read)?;
        if let OperationOutcome::Fail(error) = state.begin(SimOp::Read, &self.path)? {
            return Err(error);
        }
        let Some(readable) = state.file(self.inode).readable(offset, buf.len()) else {
            return Err(self.unreadable("read"));
        };
        let read = state.file(self.inode).current().read(&mut buf[..readable], offset);
        state.counters.bytes_read += read as u64;
        state.waited_for_bytes(read);
        Ok(read)
    }

    fn pin(&self, len: usize, offset: u64) -> io::Result<PinnedBytes> {
        // Less than a real pipe holds, so that smaller reads have several pieces too.
        let mut bytes = vec![0; len.min(64 << 10)];
        // The reads of the check take the time and meet the faults, so that both count once.
        let read = self.state(SimOp::Read)?.file(self.inode).current().read(&mut bytes, offset);
        bytes.truncate(read);
        Ok(PinnedBytes::in_memory(bytes.into()))
    }

    fn write_all_at(&self, bufs: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        if self.direct {
            assert_blocks(bufs, offset);
        }
        let mut state = self.state_for_writing(SimOp::Write)?;
        let total: usize = bufs.iter().map(|buf| buf.len()).sum();
        if total == 0 {
            return Ok(());
        }
        if offset.checked_add(total as u64).is_none_or(|end| end > i64::MAX as u64) {
            return Err(failed("write", &self.path, ErrorKind::InvalidInput));
        }
        let verdict = state.begin(SimOp::Write, &self.path)?;
        if !state.file(self.inode).can_write(offset, total as u64) {
            return Err(self.unreadable("write"));
        }
        match verdict {
            OperationOutcome::Go => {
                let fits = (state.len_max(self.inode).saturating_sub(offset) as usize).min(total);
                state.counters.bytes_written += fits as u64;
                state.waited_for_bytes(fits);
                state.write(self.inode, bufs, offset, fits);
                if fits < total { Err(self.full()) } else { Ok(()) }
            }
            OperationOutcome::Fail(error) => {
                let part = state.fault_rng.random_range(0..total);
                state.write(self.inode, bufs, offset, part);
                Err(error)
            }
            OperationOutcome::Crash { done } => {
                let part = if done { total } else { state.fault_rng.random_range(0..total) };
                state.write(self.inode, bufs, offset, part);
                Err(crashed(SimOp::Write, &self.path))
            }
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.state_for_writing(SimOp::SetLen)?.mutate(SimOp::SetLen, &self.path, |state| {
            if len > state.file(self.inode).current().len() && len > state.len_max(self.inode) {
                return Err(self.full());
            }
            let file = state.file(self.inode);
            if !file.can_set_len(len) {
                return Err(self.unreadable("set the length of"));
            }
            if len < file.current().len() {
                // Truncating a file releases its reserved space.
                file.reserved = 0;
            }
            file.set_len(len);
            state.charge(self.inode);
            Ok(())
        })
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.state_for_writing(SimOp::Allocate)?.mutate(SimOp::Allocate, &self.path, |state| {
            if len > state.len_max(self.inode) {
                return Err(self.full());
            }
            let file = state.file(self.inode);
            file.reserved = file.reserved.max(len);
            state.charge(self.inode);
            Ok(())
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state(SimOp::Sync)?;
        match state.begin(SimOp::Sync, &self.path)? {
            OperationOutcome::Go => {
                state.file(self.inode).sync();
                Ok(())
            }
            OperationOutcome::Fail(error) => {
                let mut rng = StdRng::seed_from_u64(state.fault_rng.random());
                state.file(self.inode).fail_sync(&mut rng);
                Err(error)
            }
            OperationOutcome::Crash { done } => {
                if done {
                    state.file(self.inode).sync();
                }
                Err(crashed(SimOp::Sync, &self.path))
            }
        }
    }

    fn is_allocated(&self, range: Range<u64>) -> io::Result<bool> {
        Ok(self.state(SimOp::Read)?.file(self.inode).is_allocated(range))
    }

    fn is_last_reference(&self) -> bool {
        let Ok(state) = self.state(SimOp::Read) else { return false };
        state.nodes.get(&self.inode).is_some_and(|node| !node.linked && node.handles == 1)
    }

    /// Only counts the call, since the simulated page cache holds everything.
    fn advise_dont_need(&self, _offset: u64, _len: u64) {
        self.disk.state.lock().counters.releases += 1;
    }

    /// Does nothing, since unsynced pages may survive a power loss in any case.
    fn start_write_back(&self, _offset: u64, _len: u64) -> io::Result<()> {
        match self.state(SimOp::WriteBack)?.begin(SimOp::WriteBack, &self.path)? {
            OperationOutcome::Go => Ok(()),
            OperationOutcome::Fail(error) => Err(error),
            OperationOutcome::Crash { .. } => Err(crashed(SimOp::WriteBack, &self.path)),
        }
    }
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        if state.life == self.life {
            state.nodes.get_mut(&self.inode).expect("an open inode exists").handles -= 1;
            state.open_files -= 1;
            state.charge(self.inode);
        }
    }
}
