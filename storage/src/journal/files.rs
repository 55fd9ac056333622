//! The journal's files: the files in use, the free files, and the preparation of free files.
//!
//! When a file is written for the first time, every sync also costs a journal commit of the file system; a
//! file that was filled with zeros before avoids that. The first file of a new store is used unprepared, so
//! that the start need not wait. Once there is traffic, the next files are prepared in the background and the
//! writer switches to them. A file is filled and synced in pieces, at a few times the journal's rate: a device with a
//! write cache would otherwise hold up acknowledgements while it flushes a whole file. Only the missing end of a file
//! is filled, since old groups serve as well as zeros. So no work is lost if a busy writer needs the file too early.
//!
//! Prepared files are written past the page cache: only recovery ever reads them, and direct writes cost half
//! as much (a tenth, if the file's pages have already left the cache).
//!
//! A group is copied into an aligned buffer for that. Direct writes without the copy would be cheaper still, but need
//! batches at block addresses. `O_DSYNC` in place of `fdatasync` and huge pages for the buffer make no measurable
//! difference, and pieces of 1 MiB that stay in the processor's cache are slower.

use super::format::padded;
use crate::disk::{BLOCK, BlockBuffer, Disk, DiskFile, OpenMode};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Directory of the journal, inside the store's.
pub const JOURNAL: &str = "journal";

/// Bytes of zeros that are written and synced at a time. A sync of the journal may have to wait for them.
pub(super) const PIECE_BYTES: u64 = 256 << 10;

#[derive(Debug, Default)]
struct FileSets {
    /// Free files that have their full length.
    prepared: Vec<u32>,
    /// Free files that were never filled to their full length.
    unprepared: Vec<u32>,
    /// Files in use by generation: id, and whether the file was prepared.
    used: BTreeMap<u64, (u32, bool)>,
    /// Files whose names may not be durable yet.
    unsynced_names: BTreeSet<u32>,
    next_id: u32,
    next_generation: u64,
    is_preparing: bool,
}

impl FileSets {
    fn add_free(&mut self, id: u32, prepared: bool) {
        if prepared {
            self.prepared.push(id);
        } else {
            self.unprepared.push(id);
        }
    }

    /// Takes a free file, preferably a prepared one. Returns its id, and whether it is prepared.
    fn take_free(&mut self) -> (u32, bool) {
        if let Some(id) = self.prepared.pop() {
            return (id, true);
        }
        (self.take_unprepared(), false)
    }

    /// Takes an unprepared file, or else the id of a file that does not exist yet.
    fn take_unprepared(&mut self) -> u32 {
        if let Some(id) = self.unprepared.pop() {
            return id;
        }
        let id = self.next_id;
        self.next_id += 1;
        self.unsynced_names.insert(id);
        id
    }
}

#[derive(Debug)]
pub struct JournalFiles {
    dir: PathBuf,
    file_bytes: u64,
    max: usize,
    files: Mutex<FileSets>,
}

/// A journal file that the writer has started to use.
#[derive(Debug)]
pub struct StartedFile {
    pub id: u32,
    pub file: Arc<dyn DiskFile>,
    pub generation: u64,
    pub prepared: bool,
}

pub fn file_name(id: u32) -> String {
    format!("{id:08}.journal")
}

pub fn parse_file_name(name: &str) -> Option<u32> {
    let id = name.strip_suffix(".journal").filter(|id| id.len() == 8)?.parse().ok()?;
    (file_name(id) == name).then_some(id)
}

/// A journal file found at startup.
#[derive(Clone, Copy, Debug)]
pub struct FoundFile {
    pub id: u32,
    pub len: u64,
    /// Highest generation of the groups in it that replay needs.
    pub needed: Option<u64>,
}

pub fn path(root: &Path, id: u32) -> PathBuf {
    root.join(JOURNAL).join(file_name(id))
}

/// Lists the journal's files without reading them.
pub fn list(disk: &dyn Disk, root: &Path) -> io::Result<Vec<FoundFile>> {
    let mut found = Vec::new();
    for entry in disk.read_dir(&root.join(JOURNAL))? {
        if let Some(id) = parse_file_name(&entry.name) {
            found.push(FoundFile { id, len: entry.len, needed: None });
        }
    }
    Ok(found)
}

impl JournalFiles {
    /// `found` lists the existing files. The files that replay needed stay in use until the first checkpoint.
    pub fn new(root: &Path, file_bytes: u64, max: usize, first_generation: u64, found: &[FoundFile]) -> Self {
        let file_bytes = padded(file_bytes);
        let mut files = FileSets { next_generation: first_generation, ..FileSets::default() };
        for FoundFile { id, len, needed } in found {
            let prepared = *len >= file_bytes;
            files.next_id = files.next_id.max(id + 1);
            if let Some(generation) = needed {
                files.used.insert(*generation, (*id, prepared));
            } else {
                files.add_free(*id, prepared);
            }
        }
        JournalFiles { dir: root.join(JOURNAL), file_bytes, max: max.max(2), files: Mutex::new(files) }
    }

    pub fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// Number of files that recovery would need after a crash.
    pub fn used(&self) -> usize {
        self.files.lock().used.len()
    }

    pub fn max(&self) -> usize {
        self.max
    }

    pub fn has_prepared(&self) -> bool {
        !self.files.lock().prepared.is_empty()
    }

    /// Asserts that no file is free while recovery needs it, and that the writer's file is the newest in use.
    pub(super) fn check_invariants(&self, generation: u64, id: u32) {
        let files = self.files.lock();
        let newest = files.used.last_key_value().map(|(generation, (id, _))| (*generation, *id));
        assert_eq!(newest, Some((generation, id)), "the file that is written is not recycled");
        let mut seen = BTreeSet::new();
        for id in files.used.values().map(|(id, _)| id).chain(&files.prepared).chain(&files.unprepared) {
            assert!(seen.insert(*id), "journal file {id} has one use at a time");
        }
    }

    /// Opens the next file to write to.
    pub fn begin(&self, disk: &dyn Disk) -> io::Result<StartedFile> {
        let (id, prepared) = self.files.lock().take_free();
        // A file that still grows is written faster through the page cache.
        let file = match self.open(disk, id, prepared) {
            Ok(file) => file,
            Err(error) => {
                self.files.lock().add_free(id, prepared);
                return Err(error);
            }
        };
        let mut files = self.files.lock();
        let generation = files.next_generation;
        files.next_generation += 1;
        let is_newest = files.used.last_key_value().is_none_or(|(newest, _)| *newest < generation);
        assert!(is_newest, "each use of a file has a higher generation than all earlier uses");
        files.used.insert(generation, (id, prepared));
        Ok(StartedFile { id, file, generation, prepared })
    }

    /// Opens or creates a file, and makes its name durable. If that sync fails, the next call repeats it.
    fn open(&self, disk: &dyn Disk, id: u32, direct: bool) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.dir.join(file_name(id));
        let mode = OpenMode::ReadWriteCreate;
        let file = if direct { disk.open_direct(&path, mode)? } else { disk.open(&path, mode)? };
        // A known file is empty if it was deleted, and opening it has created it again.
        if file.is_empty()? || self.files.lock().unsynced_names.contains(&id) {
            disk.sync_dir(&self.dir)?;
            self.files.lock().unsynced_names.remove(&id);
        }
        Ok(file)
    }

    /// Frees every file before `generation`, because a durable checkpoint covers them.
    pub fn recycle_before(&self, generation: u64) {
        let mut files = self.files.lock();
        assert!(generation <= files.next_generation, "a checkpoint covers no future generation");
        let kept = files.used.split_off(&generation);
        let covered = std::mem::replace(&mut files.used, kept);
        for (id, prepared) in covered.into_values() {
            files.add_free(id, prepared);
        }
    }

    /// Fills the next piece of a free file with zeros, unless a file is prepared already or the limit of files is
    /// reached. A file that is needed before it is full is used unprepared.
    pub fn prepare_piece(&self, disk: &dyn Disk) -> io::Result<()> {
        let mut files = self.files.lock();
        let is_at_limit = files.unprepared.is_empty() && files.used.len() >= self.max;
        if files.is_preparing || !files.prepared.is_empty() || is_at_limit {
            return Ok(());
        }
        let id = files.take_unprepared();
        files.is_preparing = true;
        drop(files);

        let extended = self.extend(disk, id);
        let mut files = self.files.lock();
        files.is_preparing = false;
        files.add_free(id, matches!(extended, Ok(true)));
        extended?;
        Ok(())
    }

    /// Appends one piece of zeros to a free file, and returns whether the file has its full length.
    fn extend(&self, disk: &dyn Disk, id: u32) -> io::Result<bool> {
        let file = self.open(disk, id, true)?;
        let start = file.len()? / BLOCK as u64 * BLOCK as u64;
        let end = self.file_bytes.min(start + PIECE_BYTES);
        if start < end {
            let mut buffer = BlockBuffer::default();
            let zeros = buffer.bytes((end - start) as usize);
            zeros.fill(0);
            file.write_all_at(&[IoSlice::new(zeros)], start)?;
            file.sync_data()?;
        }
        let is_full = end == self.file_bytes;
        if is_full {
            // Otherwise each direct write would first have to remove the pages of an unprepared use.
            file.advise_dont_need(0, end);
        }
        Ok(is_full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;

    fn files_of_three_pieces() -> (SimDisk, JournalFiles) {
        let disk = SimDisk::new(1);
        disk.create_dir_all(&Path::new("/data").join(JOURNAL)).unwrap();
        (disk, JournalFiles::new(Path::new("/data"), 3 * PIECE_BYTES, 4, 1, &[]))
    }

    fn lengths(disk: &SimDisk) -> Vec<u64> {
        list(disk, Path::new("/data")).unwrap().iter().map(|file| file.len / PIECE_BYTES).collect()
    }

    #[test]
    fn a_journal_file_with_a_foreign_name_is_not_listed() {
        let (disk, _) = files_of_three_pieces();
        let root = Path::new("/data");
        for name in ["00000001.journal", "+0000001.journal"] {
            disk.write_file_atomically(&root.join(JOURNAL).join(name), &[0]).unwrap();
        }
        let ids: Vec<u32> = list(&disk, root).unwrap().iter().map(|file| file.id).collect();
        assert_eq!(ids, [1]);
    }

    #[test]
    fn a_file_is_prepared_one_piece_at_a_time() {
        let (disk, files) = files_of_three_pieces();
        for pieces in [1, 2, 3, 3] {
            files.prepare_piece(&disk).unwrap();
            assert_eq!((lengths(&disk), files.has_prepared()), (vec![pieces], pieces == 3));
        }
        assert!(files.begin(&disk).unwrap().prepared);
    }

    /// Regression test: it was filled again from its start, so a busy node wrote zeros for as long as it was busy.
    #[test]
    fn a_file_that_was_used_unprepared_is_filled_only_behind_its_end() {
        for (written, missing_pieces) in [(1, 2), (2 * PIECE_BYTES + 1, 1), (4 * PIECE_BYTES, 1)] {
            let (disk, files) = files_of_three_pieces();
            files.prepare_piece(&disk).unwrap();
            let started = files.begin(&disk).unwrap();
            assert!(!started.prepared);
            started.file.write_all_at(&[IoSlice::new(&vec![7; written as usize])], 0).unwrap();
            started.file.sync_data().unwrap();

            files.recycle_before(started.generation + 1);
            for pieces in 1..=missing_pieces {
                files.prepare_piece(&disk).unwrap();
                assert_eq!(files.has_prepared(), pieces == missing_pieces);
            }
            assert_eq!(started.file.len().unwrap(), written.max(3 * PIECE_BYTES));
            assert_eq!(started.file.read_vec_at(1, 0).unwrap(), [7]);
        }
    }
}
