//! The deletion of a segment while a read of it holds no lock.

use crate::common::forward::forward_to_disk;
use crate::common::{NOW, Node, append, batch};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::disk::{Disk, DiskFile, OpenMode, SimDisk};
use strandline_storage::{PartitionLog, ReadError};

/// A disk that deletes all records of a log and appends a new one, before it reads the next index file.
#[derive(Debug)]
struct DeletingDisk {
    disk: SimDisk,
    log: Mutex<Option<Arc<PartitionLog>>>,
}

impl Disk for DeletingDisk {
    fn read_file(&self, path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
        let log = self.log.lock().unwrap().take();
        if let Some(log) = log {
            log.advance_log_start(log.log_end()).unwrap();
            log.check_and_append(&batch(2, 1, 300), LeaderEpoch(1), NOW).unwrap();
        }
        self.disk.read_file(path, max_bytes)
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path, mode)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }
    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_filesystem(path)
    }
    forward_to_disk!();
}

#[test]
fn a_read_does_not_skip_records_that_are_deleted_meanwhile() {
    let node = Node::open(&SimDisk::new(1));
    append(&node, 0, 1, 1);
    node.run();
    node.store.close_clean(None).unwrap();
    let disk = node.kill();
    let deleting = Arc::new(DeletingDisk { disk: disk.clone(), log: Mutex::default() });
    let node = Node::try_open_through(deleting.clone(), &disk).unwrap();
    let log = node.log(0);
    assert!(!log.is_ready_to_append(), "the first read loads the index");
    *deleting.log.lock().unwrap() = Some(log.clone());

    let read = log.read(Offset(0), 1 << 20, true, Offset(2));

    assert!(matches!(read, Err(ReadError::OutOfRange { log_start: Offset(1), .. })), "{read:?}");
}
