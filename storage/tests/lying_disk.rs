//! Checks the tests themselves: a disk that reports syncs it has not done must make a store seem to lose
//! acknowledged records.

use crate::common::forward::forward_to_disk;
use crate::common::{COMMIT_MODE, ModelledStore, Node};
use std::io::{self, IoSlice};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use strandline_storage::CommitMode;
use strandline_storage::disk::{Disk, DiskFile, OpenMode, SimDisk};

/// The operation that the disk reports as done but skips.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lie {
    None,
    SyncJournal,
    SyncSegments,
    SyncLogDirs,
    KeepTheOldCheckpoint,
}

#[derive(Debug)]
struct LyingDisk {
    disk: SimDisk,
    lie: Lie,
}

#[derive(Debug)]
struct LyingFile {
    file: Arc<dyn DiskFile>,
    syncs: bool,
}

impl Disk for LyingDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let name = path.to_string_lossy();
        let lies = self.lie == Lie::SyncJournal && name.contains("journal")
            || self.lie == Lie::SyncSegments && name.ends_with(".log");
        Ok(Arc::new(LyingFile { file: self.disk.open(path, mode)?, syncs: !lies }))
    }
    fn write_file_atomically(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        if self.lie == Lie::KeepTheOldCheckpoint && path.to_string_lossy().contains("checkpoint") {
            // The new content is visible but does not survive a power loss.
            let file = self.disk.open(path, OpenMode::ReadWriteCreate)?;
            file.set_len(content.len() as u64)?;
            return file.write_all_at(&[IoSlice::new(content)], 0);
        }
        self.disk.write_file_atomically(path, content)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        if self.lie == Lie::SyncLogDirs && path.to_string_lossy().contains("logs") {
            return Ok(());
        }
        self.disk.sync_dir(path)
    }
    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        match self.lie {
            Lie::SyncSegments | Lie::SyncLogDirs => Ok(()),
            _ => self.disk.sync_filesystem(path),
        }
    }
    forward_to_disk!();
}

impl DiskFile for LyingFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)
    }
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }
    fn write_all_at(&self, bufs: &[IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bufs, offset)
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }
    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }
    fn sync_data(&self) -> io::Result<()> {
        if self.syncs { self.file.sync_data() } else { Ok(()) }
    }
    fn advise_dont_need(&self, offset: u64, len: u64) {
        self.file.advise_dont_need(offset, len);
    }
    fn start_write_back(&self, offset: u64, len: u64) -> io::Result<()> {
        self.file.start_write_back(offset, len)
    }
}

/// Writes, flushes, takes checkpoints, loses power, and returns whether the checks notice a loss.
fn is_noticed(seed: u64, lie: Lie) -> bool {
    let disk = SimDisk::new(seed);
    // The directory is created through an honest disk.
    drop(Node::open(&disk));
    let node =
        Node::try_open_through(Arc::new(LyingDisk { disk: disk.clone(), lie }), &disk).expect("it opens");
    let mut it = ModelledStore { node, logs: Default::default(), next_id: 1, epoch: 1, mixed: false };
    for round in 0..40 {
        for log in 0..2 {
            it.append(log, 2, 1200).expect("it is written");
        }
        it.flush().expect("it says that it is flushed");
        if round == 3 || round == 30 {
            it.checkpoint().expect("it says that it is there");
            it.truncate(0, 5).expect("it is cut");
        }
    }
    let logs = it.logs.clone();
    it.node.power_loss();
    let looked = catch_unwind(AssertUnwindSafe(|| {
        ModelledStore::check_recovered(&Node::try_open(&disk).expect("it opens"), &logs);
    }));
    looked.is_err()
}

#[test]
fn every_skipped_sync_is_noticed() {
    COMMIT_MODE.set(CommitMode::Journal);
    assert!((0..20).all(|seed| !is_noticed(seed, Lie::None)), "an honest disk loses nothing");
    for lie in [Lie::SyncJournal, Lie::SyncSegments, Lie::SyncLogDirs, Lie::KeepTheOldCheckpoint] {
        let noticed = (0..20).filter(|seed| is_noticed(*seed, lie)).count();
        assert!(noticed >= 5, "{lie:?} is noticed {noticed} times of 20");
    }
    // Batches that are synced in their segments need those syncs for every acknowledgement.
    COMMIT_MODE.set(CommitMode::Segments);
    assert!((0..20).all(|seed| !is_noticed(seed, Lie::None)), "an honest disk loses nothing");
    let noticed = (0..20).filter(|seed| is_noticed(*seed, Lie::SyncSegments)).count();
    assert!(noticed >= 15, "skipped syncs of segments are noticed {noticed} times of 20");
}
