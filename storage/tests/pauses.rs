//! Checkpoints with pauses. They need a disk with a clock, so no simulated cluster takes them.

use crate::common::forward::forward_to_disk;
use crate::common::{COMMIT_MODE, Node, append, check_consistent};
use parking_lot::Mutex;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use strandline_record::Offset;
use strandline_storage::CommitMode;
use strandline_storage::disk::{Disk, DiskCondition, DiskFile, OpenMode, SimDisk};

/// A disk whose clock advances at each look, and which counts pauses.
#[derive(Debug)]
struct TimedDisk {
    disk: SimDisk,
    now: Mutex<Duration>,
    pauses: Mutex<usize>,
}

impl Disk for TimedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path, mode)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }
    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_filesystem(path)
    }
    fn condition(&self) -> Option<DiskCondition> {
        Some(DiskCondition::default())
    }
    fn clock(&self) -> Duration {
        let mut now = self.now.lock();
        *now += Duration::from_millis(1);
        *now
    }
    fn pause(&self, time: Duration) {
        *self.now.lock() += time;
        *self.pauses.lock() += 1;
    }
    forward_to_disk!();
}

/// Returns a store whose logs have 20 durable records each. A removed segment has asked for a routine checkpoint.
fn before_a_checkpoint(seed: u64, logs: i32) -> (Node, Arc<TimedDisk>) {
    COMMIT_MODE.set(CommitMode::Journal);
    let disk = SimDisk::new(seed);
    let timed = Arc::new(TimedDisk { disk: disk.clone(), now: Mutex::default(), pauses: Mutex::default() });
    let node = Node::try_open_through(timed.clone(), &disk).unwrap();
    node.checkpoint();
    for log in 0..logs {
        for id in 0..20 {
            append(&node, log, id, 1);
        }
    }
    let first = node.log(0);
    // The worker takes note of the logs' settings, which would otherwise make the checkpoint urgent.
    node.host.run_named("checkpoint").unwrap();
    first.advance_log_start(Offset(15)).unwrap();
    node.host.run_named("journal").unwrap();
    *timed.pauses.lock() = 0;
    (node, timed)
}

#[test]
fn a_checkpoint_pauses_unless_somebody_waits_for_it() {
    let (node, disk) = before_a_checkpoint(1, 2);
    node.host.run_named("checkpoint").unwrap();
    assert!(*disk.pauses.lock() >= 5, "one for each file");

    let (node, disk) = before_a_checkpoint(1, 2);
    node.store.request_checkpoint();
    node.host.run_named("checkpoint").unwrap();
    append(&node, 0, 20, 1);
    node.store.close_clean(None).unwrap();
    assert_eq!(*disk.pauses.lock(), 0);
}

/// The files of two logs are synced one by one, those of five with their file system.
#[test]
fn a_power_loss_at_any_step_of_a_checkpoint_with_pauses_loses_nothing() {
    for logs in [2, 5] {
        for step in 1.. {
            let (node, disk) = before_a_checkpoint(step, logs);
            node.disk.set_crash_at_op(node.disk.op_count() + step);
            let is_complete = node.host.run_all().is_ok() && !node.disk.is_crashed();
            node.disk.clear_crash_point();
            let node = Node::open(&node.power_loss());
            assert!((0..logs).all(|log| check_consistent(&node.log(log)).end == 20), "step {step}");
            if is_complete {
                assert!(step > 10 && *disk.pauses.lock() > 0);
                break;
            }
        }
    }
}

#[test]
fn the_files_of_many_logs_are_written_back_in_steps_before_their_sync() {
    let (node, _) = before_a_checkpoint(1, 30);
    let segments = crate::common::files(&node.disk, ".log").len() as u64;
    let before = node.disk.counters().write_backs;
    node.host.run_named("checkpoint").unwrap();
    assert!(node.disk.counters().write_backs - before > segments / 2, "most of these files are closed");
}
