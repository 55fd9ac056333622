//! Bulk that is synced in its segments: a sync that does not return holds up no append.

use crate::common::{Node, ROOT, batch, log_config, store_config, tp};
use std::io;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::disk::{
    DirEntry, Disk, DiskCondition, DiskFile, DiskLock, DiskSpace, OpenMode, SimDisk,
};
use strandline_storage::worker::ThreadHost;
use strandline_storage::{CommitMode, Store, StoreConfig};

/// A disk with threads, on which a sync of the segments returns only when the test says so.
#[derive(Debug)]
struct SlowDisk {
    disk: SimDisk,
    returns: Arc<(Mutex<bool>, Condvar)>,
}

impl Disk for SlowDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path, mode)
    }
    fn read_file(&self, path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
        self.disk.read_file(path, max_bytes)
    }
    fn write_file_atomically(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.disk.write_file_atomically(path, content)
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.create_dir_all(path)
    }
    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk.read_dir(path)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir_all(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }
    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        if path.ends_with("logs") {
            let returns = self.returns.0.lock().unwrap();
            drop(self.returns.1.wait_while(returns, |returns| !*returns).unwrap());
        }
        self.disk.sync_filesystem(path)
    }
    fn condition(&self) -> Option<DiskCondition> {
        Some(DiskCondition::default())
    }
    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.disk.space(path)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk.lock(path)
    }
}

#[test]
fn records_are_durable_although_the_sync_of_the_segments_does_not_return() {
    let (disk, returns) = (SimDisk::new(1), Arc::new((Mutex::new(true), Condvar::new())));
    let slow = Arc::new(SlowDisk { disk: disk.clone(), returns: returns.clone() });
    let host = ThreadHost::new(Arc::new(|worker, error| panic!("{worker}: {error}")));
    let config = StoreConfig { commit_mode: CommitMode::Segments, ..store_config() };
    let (store, _) = Store::open(slow, Path::new(ROOT), config, &host, 0).unwrap();
    store.allow_segment_commits();
    let log = store.open_log(tp(0), &log_config()).unwrap();
    let (notify, flushed) = std::sync::mpsc::channel();
    log.set_flush_listener(Arc::new(move |now| {
        let _ = notify.send(now.end);
    }));
    let set = |returned| {
        *returns.0.lock().unwrap() = returned;
        returns.1.notify_all();
    };
    let mut end = Offset(0);
    for is_fast in [true, false, false, true, true] {
        set(is_fast);
        end = log.check_and_append(&batch(1, 3, 500), LeaderEpoch(1), 0).unwrap().last_offset.plus(1);
        while flushed.recv_timeout(Duration::from_secs(20)).expect("the append becomes durable") < end {}
    }
    log.clear_flush_listener();
    drop((log, store, host));
    disk.power_loss();
    let node = Node::open(&disk);
    assert_eq!((node.report.damaged.len(), node.log(0).log_end()), (0, end));
}
