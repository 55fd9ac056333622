//! When a process has no free descriptor, segment files do not use up the spare ones.

#[allow(unused_imports, unused_macros, reason = "the tests of `all.rs` use them")]
mod common;

use crate::common::{NOW, batch, log_config, store_config, tp};
use std::fs::File;
use std::process::Command;
use std::sync::Arc;
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::disk::{RealDisk, is_out_of_descriptors};
use strandline_storage::worker::ManualHost;
use strandline_storage::{PartitionLog, Store, StoreConfig};
use tempfile::TempDir;

/// More than the process has spare descriptors.
const SEGMENTS: i64 = 20;
const BATCH_BYTES: usize = 10_000;
/// Set in the process that runs one test alone.
const ALONE: &str = "TEST_RUNS_ALONE";

#[test]
fn removed_segments_leave_the_spare_descriptors_to_the_journal() {
    in_own_process(|| {
        let node = CrowdedNode::open();
        node.log.advance_log_start(Offset(SEGMENTS - 1)).unwrap();
        node.checkpoint();
        node.checkpoint();
    });
}

#[test]
fn readers_of_old_segments_leave_the_spare_descriptors_to_the_journal() {
    in_own_process(|| {
        let node = CrowdedNode::open();
        for offset in 0..SEGMENTS {
            let read = node.log.read(Offset(offset), 1, true, Offset(SEGMENTS)).unwrap();
            assert!(read.bytes.len() > BATCH_BYTES);
            node.checkpoint();
        }
    });
}

/// Repeats the calling test in a child process and runs `test` there, because all tests share the descriptors of this one.
fn in_own_process(test: fn()) {
    if std::env::var_os(ALONE).is_some() {
        return test();
    }
    let name = std::thread::current().name().unwrap().to_owned();
    let mut child = Command::new(std::env::current_exe().unwrap());
    let output = child.args(["--exact", &name]).env(ALONE, "1").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains(" 1 passed"), "{text}");
}

/// A store whose segments are closed, in a process without a free descriptor.
struct CrowdedNode {
    _clients: Vec<File>,
    log: Arc<PartitionLog>,
    store: Arc<Store>,
    host: ManualHost,
    _dir: TempDir,
}

impl CrowdedNode {
    fn open() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let open = || {
            let host = ManualHost::new();
            let config = StoreConfig { open_files_max: 512, ..store_config() };
            let (store, _) = Store::open(Arc::new(RealDisk::new()), dir.path(), config, &host, NOW).unwrap();
            (store.open_log(tp(0), &log_config()).unwrap(), store, host)
        };
        let (log, store, host) = open();
        for id in 0..SEGMENTS as u64 {
            log.check_and_append(&batch(id, 1, BATCH_BYTES), LeaderEpoch(1), NOW).unwrap();
            host.run_all().unwrap();
        }
        store.close_clean(None).unwrap();
        drop((log, store, host));
        let (log, store, host) = open();
        CrowdedNode { _clients: take_all_descriptors(), log, store, host, _dir: dir }
    }

    /// Appends to the active segment and writes a checkpoint. A failure to open one of its files would stop a node.
    fn checkpoint(&self) {
        self.log.check_and_append(&batch(0, 1, 10), LeaderEpoch(1), NOW).unwrap();
        self.host.run_all().unwrap();
        self.store.request_checkpoint();
        self.host.run_all().unwrap();
        assert!(!self.store.is_failed());
    }
}

fn take_all_descriptors() -> Vec<File> {
    let limit = libc::rlimit { rlim_cur: 128, rlim_max: 128 };
    // SAFETY: a plain system call, which only reads `limit`.
    assert_eq!(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) }, 0);
    let mut files = vec![tempfile::tempfile().unwrap()];
    loop {
        match files[0].try_clone() {
            Ok(file) => files.push(file),
            Err(error) if is_out_of_descriptors(&error) => return files,
            Err(error) => panic!("{error}"),
        }
    }
}
