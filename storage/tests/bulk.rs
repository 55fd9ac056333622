//! Bulk that is synced in its segments: a sync that does not return holds up no append.

use crate::common::forward::forward_to_disk;
use crate::common::{Node, ROOT, batch, log_config, store_config, tp};
use std::io;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::disk::{Disk, DiskCondition, DiskFile, OpenMode, SimDisk};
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
    forward_to_disk!();
}

#[test]
fn records_are_durable_although_the_sync_of_the_segments_does_not_return() {
    let disk = SimDisk::new(1);
    let returns = Arc::new((Mutex::new(true), Condvar::new()));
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
    drop((log, store, host));
    disk.power_loss();
    let node = Node::open(&disk);
    assert_eq!((node.report.damaged.len(), node.log(0).log_end()), (0, end));
}
