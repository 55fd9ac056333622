//! The space of removed segments is freed in steps, unless it is needed or somebody else uses the file.

use crate::common::{NOW, Node, batch, check_consistent, files, log_config, tp};
use crate::keyed::{keyed, rounds};
use strandline_record::{LeaderEpoch, LogConfig, Offset};
use strandline_storage::disk::sim::{SimFault, SimOp};
use strandline_storage::disk::{BLOCK, Disk, OpenMode, RealDisk, SimDisk};

const SEGMENT_BYTES: u64 = 200_000;

/// A store whose log has two segments of one batch each.
fn two_segments(seed: u64) -> Node {
    let node = Node::open(&SimDisk::new(seed));
    let log =
        node.store.open_log(tp(0), &LogConfig { segment_bytes: SEGMENT_BYTES, ..log_config() }).unwrap();
    for id in 0..2 {
        log.check_and_append(&batch(id, 1, SEGMENT_BYTES as usize), LeaderEpoch(1), NOW).unwrap();
    }
    node.checkpoint();
    node
}

fn remove_first(node: &Node) {
    node.log(0).advance_log_start(Offset(1)).unwrap();
    node.checkpoint();
    assert_eq!(files(&node.disk, ".log").len(), 1, "the name is gone at once");
}

/// Returns the bytes that each further step frees.
fn steps(node: &Node) -> Vec<u64> {
    let step = || {
        let before = node.disk.used_bytes();
        node.host.pass_period().unwrap();
        Some(before - node.disk.used_bytes()).filter(|freed| *freed > 0)
    };
    std::iter::from_fn(step).collect()
}

#[test]
fn segments_and_deleted_logs_are_freed_in_small_steps() {
    let node = two_segments(1);
    remove_first(&node);
    let of_segment = steps(&node);
    assert!(node.store.delete_log(tp(0)));
    node.checkpoint();
    assert_eq!(files(&node.disk, ".log"), []);
    for steps in [of_segment, steps(&node)] {
        assert_eq!(steps, [BLOCK as u64; SEGMENT_BYTES as usize / BLOCK]);
    }
}

#[test]
fn a_disk_that_fills_up_gets_all_space_at_once() {
    let node = two_segments(1);
    remove_first(&node);
    node.disk.set_capacity(Some(node.disk.used_bytes()));
    assert!(node.log(0).check_and_append(&batch(2, 1, 10_000), LeaderEpoch(1), NOW).is_err());
    assert!(steps(&node)[0] > SEGMENT_BYTES * 9 / 10);
}

#[test]
fn a_reader_of_a_removed_segment_gets_all_of_it() {
    let node = two_segments(1);
    let (path, len) = files(&node.disk, ".log").remove(0);
    let reader = node.disk.open(&path, OpenMode::Read).unwrap();
    remove_first(&node);
    assert_eq!((steps(&node).len(), reader.len().unwrap()), (0, len));
}

#[test]
fn a_shortened_segment_that_returns_after_a_power_loss_is_no_damage() {
    let mut returned = 0;
    for seed in 0..60 {
        let node = two_segments(seed);
        remove_first(&node);
        (0..5).for_each(|_| node.host.pass_period().unwrap());
        let disk = node.power_loss();
        returned += files(&disk, ".log").iter().filter(|(_, len)| *len < SEGMENT_BYTES).count();
        let node = Node::open(&disk);
        let log = check_consistent(&node.log(0));
        assert_eq!((log.start, log.end, node.log(0).lost_end_mark()), (1, 2, None));
        assert_eq!(files(&disk, ".log").len(), 1);
    }
    assert!(returned > 0, "no seed has the case");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs leases")]
fn a_real_file_with_a_hard_link_or_a_reader_belongs_to_others_too() {
    let disk = RealDisk::new();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    let link = dir.path().join("link");
    let file = disk.open(&path, OpenMode::CreateNew).unwrap();
    std::fs::hard_link(&path, &link).unwrap();
    disk.remove_file(&path).unwrap();
    assert!(!file.is_last_reference());
    let reader = disk.open(&link, OpenMode::Read).unwrap();
    disk.remove_file(&link).unwrap();
    assert!(!file.is_last_reference());
    drop(reader);
    assert!(file.is_last_reference());
}

#[test]
fn a_compaction_that_finds_no_space_frees_removed_files_at_once() {
    let mut it = keyed();
    rounds(&mut it, 0..5, 20);
    let config = LogConfig { segment_bytes: SEGMENT_BYTES, ..log_config() };
    let log = it.node.store.open_log(tp(1), &config).unwrap();
    for id in 0..2 {
        log.check_and_append(&batch(id, 1, SEGMENT_BYTES as usize), LeaderEpoch(1), NOW).unwrap();
    }
    it.node.checkpoint();
    log.advance_log_start(Offset(1)).unwrap();
    it.node.checkpoint();

    let before = it.node.disk.used_bytes();
    it.node.disk.inject(SimFault::enospc(SimOp::Write).on(".log"));
    it.compact().unwrap();
    assert_eq!(it.node.store.compaction_stats().errors, 1);
    assert!(before - it.node.disk.used_bytes() > SEGMENT_BYTES / 2);
}
