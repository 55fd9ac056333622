//! Cache of open segment files, bounded whatever the number of logs: the least recently used file is closed.
//! A file in use stays open until its last user drops it.

use crate::disk::{Disk, DiskFile, OpenMode, is_out_of_descriptors};
use crate::lock::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use strandline_record::TopicPartition;

pub type FileKey = (TopicPartition, u64);

#[derive(Debug)]
struct OpenFile {
    file: Arc<dyn DiskFile>,
    /// Time of its last use.
    used: u64,
    /// Its key in `by_use`. This catches up with `used` only when a file must be closed, which is rare.
    listed: u64,
    /// Position of the first bytes that [`FileCache::take_written`] has not returned yet.
    written_from: Option<u64>,
}

#[derive(Debug, Default)]
struct OpenFiles {
    files: BTreeMap<FileKey, OpenFile>,
    by_use: BTreeMap<u64, FileKey>,
    clock: u64,
    /// Files that were closed with such bytes, and the position of the first.
    closed: BTreeMap<FileKey, u64>,
}

/// The writes to a file since they were last taken.
pub struct UnsyncedWrites {
    /// Position of the first write.
    pub from: u64,
    /// The file, if it was open all the time since then. A sync of it reports every error of writing it. The kernel may
    /// forget such an error while the file is closed.
    pub file: Option<Arc<dyn DiskFile>>,
}

#[derive(Debug)]
pub struct FileCache {
    max: usize,
    open: Mutex<OpenFiles>,
}

impl OpenFiles {
    fn touch(&mut self, key: &FileKey, writes: Option<u64>) -> Option<Arc<dyn DiskFile>> {
        self.clock += 1;
        let open = self.files.get_mut(key)?;
        open.used = self.clock;
        open.written_from = open.written_from.or(writes);
        Some(open.file.clone())
    }

    fn remove(&mut self, key: &FileKey) -> Option<Arc<dyn DiskFile>> {
        self.closed.remove(key);
        let open = self.files.remove(key)?;
        self.by_use.remove(&open.listed);
        Some(open.file)
    }

    /// Closes the file that was not used for longest. The caller drops it after releasing the lock, since closing a file may
    /// write.
    fn close_oldest(&mut self) -> Option<OpenFile> {
        let oldest = loop {
            let (_, key) = self.by_use.pop_first()?;
            let open = self.files.get_mut(&key).expect("only open files are listed");
            if open.listed == open.used {
                break key;
            }
            open.listed = open.used;
            self.by_use.insert(open.listed, key);
        };
        let open = self.files.remove(&oldest)?;
        if let Some(from) = open.written_from {
            self.closed.entry(oldest).or_insert(from);
        }
        Some(open)
    }
}

impl FileCache {
    pub fn new(max: usize) -> Self {
        FileCache { max: max.max(8), open: Mutex::default() }
    }

    /// Returns a file, and opens it if necessary. Only then is its `path` computed.
    pub fn get(
        &self,
        disk: &dyn Disk,
        key: FileKey,
        path: impl FnOnce() -> PathBuf,
        mode: OpenMode,
    ) -> io::Result<Arc<dyn DiskFile>> {
        self.find(disk, key, path, mode, None)
    }

    /// Like [`get`](Self::get), for a file that is about to be written to from `position` on.
    pub fn get_to_write(
        &self,
        disk: &dyn Disk,
        key: FileKey,
        path: impl FnOnce() -> PathBuf,
        mode: OpenMode,
        position: u64,
    ) -> io::Result<Arc<dyn DiskFile>> {
        self.find(disk, key, path, mode, Some(position))
    }

    /// Returns the writes that [`get_to_write`](Self::get_to_write) has announced since the last call.
    pub fn take_written(&self, key: &FileKey) -> Option<UnsyncedWrites> {
        let mut open = self.open.lock();
        let closed = open.closed.remove(key).map(|from| UnsyncedWrites { from, file: None });
        let still_open = open.files.get_mut(key).and_then(|open| {
            Some(UnsyncedWrites { from: open.written_from.take()?, file: Some(open.file.clone()) })
        });
        closed.or(still_open)
    }

    /// Returns the file if it is open.
    pub fn opened(&self, key: &FileKey) -> Option<Arc<dyn DiskFile>> {
        self.open.lock().files.get(key).map(|open| open.file.clone())
    }

    fn find(
        &self,
        disk: &dyn Disk,
        key: FileKey,
        path: impl FnOnce() -> PathBuf,
        mode: OpenMode,
        writes: Option<u64>,
    ) -> io::Result<Arc<dyn DiskFile>> {
        if let Some(file) = self.open.lock().touch(&key, writes) {
            return Ok(file);
        }
        let path = &path();
        let file = match disk.open_without_spares(path, mode) {
            Err(error) if is_out_of_descriptors(&error) => {
                // Clients hold the rest of the process's descriptors.
                self.close_half();
                disk.open(path, mode)?
            }
            opened => opened?,
        };
        let mut open = self.open.lock();
        if let Some(other) = open.touch(&key, writes) {
            return Ok(other);
        }
        open.clock += 1;
        let clock = open.clock;
        open.files
            .insert(key, OpenFile { file: file.clone(), used: clock, listed: clock, written_from: writes });
        open.by_use.insert(clock, key);
        let mut closed = Vec::new();
        while open.files.len() > self.max {
            let Some(oldest) = open.close_oldest() else { break };
            closed.push(oldest);
        }
        drop(open);
        drop(closed);
        Ok(file)
    }

    /// Closes the half of the files that was not used for longest.
    fn close_half(&self) {
        let mut open = self.open.lock();
        let half = open.files.len().div_ceil(2);
        let closed: Vec<OpenFile> = (0..half).filter_map(|_| open.close_oldest()).collect();
        drop(open);
        drop(closed);
    }

    pub fn forget(&self, key: &FileKey) {
        let removed = self.open.lock().remove(key);
        drop(removed);
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.open.lock().files.len()
    }

    pub fn clear(&self) {
        let open = std::mem::take(&mut *self.open.lock());
        drop(open);
    }
}

/// Checks after a sync that the file system has kept these bytes of a file. This process must have written them: a copy of
/// a data directory may have holes in the place of zeros.
pub fn check_kept(file: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    match file.is_allocated(range.clone())? {
        true => Ok(()),
        // Another program has shortened the file. Reads and the scrub report that.
        false if file.len()? < range.end => Ok(()),
        false => Err(io::Error::other(format!(
            "the file system has reported bytes {} to {} of a file as written, and has no place for them: check it (fsck), \
             and mount it with errors=remount-ro",
            range.start, range.end
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::log::testing::partition;

    #[test]
    fn the_least_recently_used_files_are_closed() {
        let disk = SimDisk::new(1);
        let cache = FileCache::new(8);
        let key = |number: u64| (partition(0), number);
        let get = |number: u64| {
            let path = || PathBuf::from(format!("/{number}"));
            cache.get(&disk, key(number), path, OpenMode::ReadWriteCreate).unwrap();
        };
        let open = || (0..20).filter(|number| cache.opened(&key(*number)).is_some()).collect::<Vec<_>>();
        (0..8).chain([2, 1, 0]).for_each(get);
        cache.forget(&key(1));
        (8..11).for_each(get);
        assert_eq!(open(), [0, 2, 5, 6, 7, 8, 9, 10]);
        cache.close_half();
        assert_eq!(open(), [0, 8, 9, 10]);
    }
}
