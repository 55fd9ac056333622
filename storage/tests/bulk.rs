//! Bulk that is synced in its segments: small appends pass it, and a sync that does not return holds up no append.

use crate::common::forward::forward_to_disk;
use crate::common::{COMMIT_MODE, Node, ROOT, batch, check_consistent, log_config, store_config, tp};
use std::io;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::disk::sim::UnsyncedData;
use strandline_storage::disk::{Disk, DiskFile, OpenMode, RealDisk, SimDisk};
use strandline_storage::worker::ThreadHost;
use strandline_storage::{CommitMode, LARGE_WRITE_BYTES, Store, StoreConfig};

/// A disk with threads, on which the sync of a new segment returns only when the test says so.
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
        if path.ends_with("logs") && std::thread::current().name() == Some("journal bulk") {
            let returns = self.returns.0.lock().unwrap();
            drop(self.returns.1.wait_while(returns, |returns| !*returns).unwrap());
        }
        self.disk.sync_dir(path)
    }
    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_filesystem(path)
    }
    fn clock(&self) -> Duration {
        RealDisk::new().clock()
    }
    forward_to_disk!();
}

#[test]
fn records_are_durable_although_the_sync_of_the_segments_does_not_return() {
    let disk = SimDisk::new(1);
    let returns = Arc::new((Mutex::new(true), Condvar::new()));
    let slow = Arc::new(SlowDisk { disk: disk.clone(), returns: returns.clone() });
    let host = ThreadHost::new(Arc::new(|worker, error| panic!("{worker}: {error}")));
    let config =
        StoreConfig { commit_mode: CommitMode::Segments, journal_file_bytes: 1 << 20, ..store_config() };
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
        // Each batch begins a segment.
        end = log.check_and_append(&batch(1, 3, 1000), LeaderEpoch(1), 0).unwrap().last_offset.plus(1);
        while flushed.recv_timeout(Duration::from_secs(20)).expect("the append becomes durable") < end {}
    }
    drop((log, store, host));
    disk.power_loss();
    let node = Node::open(&disk);
    assert_eq!((node.report.damaged.len(), node.log(0).log_end()), (0, end));
}

const BULK: i32 = 0;
const SMALL: i32 = 1;

fn append(node: &Node, log: i32, bytes: usize) {
    node.log(log).check_and_append(&batch(1, 1, bytes), LeaderEpoch(1), 0).unwrap();
}

/// Returns a store in which a small append has become durable before two earlier ones of another log.
fn after_a_small_append_has_passed(seed: u64) -> Node {
    COMMIT_MODE.set(CommitMode::Measured);
    let node = Node::open(&SimDisk::new(seed));
    append(&node, BULK, LARGE_WRITE_BYTES);
    append(&node, BULK, 10);
    append(&node, SMALL, 10);
    node.host.finish_named("journal").unwrap();
    node
}

#[test]
fn a_small_append_passes_the_bulk_of_other_logs_but_not_that_of_its_own() {
    let node = after_a_small_append_has_passed(1);
    assert_eq!(node.log(SMALL).flushed_end(), Offset(1));
    assert_eq!(node.log(BULK).flushed_end(), Offset(0));
    node.run();
    assert_eq!(node.log(BULK).flushed_end(), Offset(2));
    assert_eq!(node.store.journal_pending_bytes(), 0);
}

#[test]
fn a_truncation_follows_the_held_appends_of_its_log() {
    let node = after_a_small_append_has_passed(1);
    node.log(BULK).truncate_to(Offset(1)).unwrap();
    node.host.run_named("journal").unwrap();
    let node = Node::open(&node.power_loss());
    assert_eq!(check_consistent(&node.log(BULK)).end, 1);
}

#[test]
fn a_power_loss_at_any_step_of_a_checkpoint_beside_held_appends_loses_nothing() {
    for step in 1.. {
        let node = after_a_small_append_has_passed(step);
        let bulk = node.log(BULK);
        node.store.request_checkpoint();
        node.disk.set_crash_at_op(node.disk.op_count() + step);
        let is_complete = node.host.run_named("checkpoint").is_ok()
            && bulk.check_and_append(&batch(1, 1, 10), LeaderEpoch(1), 0).is_ok()
            && node.host.run_all().is_ok()
            && !node.disk.is_crashed();
        let flushed = bulk.flushed_end();
        node.disk.clear_crash_point();
        let node = Node::open(&node.power_loss());
        assert!(node.report.damaged.is_empty(), "step {step}: {:?}", node.report);
        assert_eq!(check_consistent(&node.log(SMALL)).end, 1, "step {step}");
        assert!(check_consistent(&node.log(BULK)).end >= flushed.get(), "step {step}");
        if is_complete {
            assert_eq!(flushed, Offset(3));
            break;
        }
    }
}

#[test]
fn a_sync_does_not_cover_the_appends_that_follow_its_beginning() {
    COMMIT_MODE.set(CommitMode::Segments);
    // The files of few logs are synced one by one, those of more with their file system.
    for logs in [1, 4] {
        let node = Node::open(&SimDisk::new(1));
        (0..logs).for_each(|log| append(&node, log, 10));
        node.host.begin_named("journal bulk");
        append(&node, BULK, 10);
        node.host.finish_named("journal bulk").unwrap();
        node.host.finish_named("journal").unwrap();
        assert!((0..logs).all(|log| node.log(log).flushed_end() == Offset(1)));
        let node = Node::open(&node.power_loss());
        assert!((0..logs).all(|log| check_consistent(&node.log(log)).end == 1));
    }
}

#[test]
fn logs_get_syncs_of_their_own_only_if_most_of_them_hold_much() {
    const MUCH: usize = 900_000;
    COMMIT_MODE.set(CommitMode::Segments);
    for (sizes, filesystem_syncs) in [([MUCH, MUCH, 10], 0), ([MUCH, 10, 10], 1)] {
        let node = Node::open(&SimDisk::new(1));
        for (log, bytes) in (0..).zip(sizes) {
            append(&node, log, bytes);
        }
        let before = node.disk.counters().filesystem_syncs;
        node.host.finish_named("journal bulk").unwrap();
        assert_eq!(node.disk.counters().filesystem_syncs - before, filesystem_syncs, "{sizes:?}");
    }
}

/// A sync of the file system also waits for the writes of other programs.
#[test]
fn a_checkpoint_of_few_logs_with_held_appends_does_not_sync_the_file_system() {
    const LOGS: i32 = 3;
    COMMIT_MODE.set(CommitMode::Segments);
    let node = Node::open(&SimDisk::new(1));
    // The first checkpoint of a store syncs everything.
    (0..LOGS).for_each(|log| append(&node, log, 10));
    node.checkpoint();

    (0..LOGS).for_each(|log| append(&node, log, 10));
    let before = node.disk.counters().filesystem_syncs;
    node.store.request_checkpoint();
    node.host.run_named("checkpoint").unwrap();
    assert_eq!(node.disk.counters().filesystem_syncs, before);

    node.disk.power_loss_with(UnsyncedData::Lost);
    let node = Node::open(&node.disk);
    assert!((0..LOGS).all(|log| check_consistent(&node.log(log)).end == 2));
}

/// A disk whose clock advances only during a sync of the file system.
#[derive(Debug)]
struct TimedDisk {
    disk: SimDisk,
    sync_time: Duration,
    now: Mutex<Duration>,
}

impl Disk for TimedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path, mode)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }
    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        *self.now.lock().unwrap() += self.sync_time;
        self.disk.sync_filesystem(path)
    }
    fn clock(&self) -> Duration {
        *self.now.lock().unwrap()
    }
    forward_to_disk!();
}

/// A node judges its disk by the flush times. After 250 ms, appends go through the journal and no longer wait.
#[test]
fn a_sync_of_segments_counts_as_a_flush_for_as_long_as_appends_wait_for_it() {
    COMMIT_MODE.set(CommitMode::Segments);
    for (sync_ms, counted_ms) in [(100, 100.0), (10_000, 250.0)] {
        let disk = SimDisk::new(1);
        let sync_time = Duration::from_millis(sync_ms);
        let timed = TimedDisk { disk: disk.clone(), sync_time, now: Mutex::default() };
        let node = Node::try_open_through(Arc::new(timed), &disk).unwrap();
        (0..4).for_each(|log| append(&node, log, 10));
        node.host.finish_named("journal bulk").unwrap();
        let times = node.store.flush_times();
        assert_eq!((times.count, (times.sum * 1000.0).round()), (1, counted_ms));
    }
}

#[test]
fn a_leader_stamps_a_batch_in_place_only_if_nobody_else_has_its_buffer() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    for is_shared in [false, true] {
        let sent = bytes::Bytes::from(batch(1, 1, 100).to_vec());
        let address = sent.as_ptr();
        let checked = log.check_batches(&sent).unwrap();
        let kept = is_shared.then_some(sent);
        let offset = log.append_as_leader(checked, LeaderEpoch(1), 0).unwrap().base_offset;
        let cached = log.read_slices(offset, 1000, log.log_end()).unwrap();
        assert_eq!(cached[0].as_ptr() == address, !is_shared);
        assert!(kept.is_none_or(|kept| kept == batch(1, 1, 100)));
    }
}
