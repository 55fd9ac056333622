//! Starts that find a repaired segment which no checkpoint lists.

use crate::common::*;
use crate::range_repair::*;
use crate::ranges_state::{committed, with_damage};
use crate::transactional::{TransactionalLog, read_committed};
use std::path::{Path, PathBuf};
use strandline_record::TransactionOutcome::{Aborted, Committed};
use strandline_record::{LeaderEpoch, Offset, filler_batch};
use strandline_storage::disk::sim::{SimFault, SimOp, UnsyncedData};
use strandline_storage::disk::{Disk, SimDisk};
use strandline_storage::{CommitMode, FlushMode, LogConfig, ScrubCursor};

/// Returns a store with three batches of two records in one segment.
fn written() -> Node {
    let node = Node::open(&SimDisk::new(1));
    for id in 0..3 {
        append(&node, 0, id, 2);
    }
    node.checkpoint();
    node
}

/// Returns the path of the new file.
fn repair_from_memory(node: &Node) -> PathBuf {
    assert!(!node.store.scrub(&mut ScrubCursor::default(), 1 << 30).is_empty(), "damage is found");
    assert_eq!(node.store.recheck_suspect_logs(), [tp(0)], "the cache has the batches");
    segments(&node.disk).into_iter().max().unwrap().0
}

fn beside(path: &Path, base: i64, number: u64) -> PathBuf {
    path.with_file_name(format!("{base:020}-{number:08}.log"))
}

/// Damages the header of the last batch, which no checkpoint covers.
fn check_repaired_end(flush: FlushMode) {
    COMMIT_MODE.set(CommitMode::Segments);
    let node = written();
    let log = node.store.open_log(tp(0), &LogConfig { flush, ..log_config() }).unwrap();
    node.checkpoint();
    log.check_and_append(&batch(3, 2, 300), LeaderEpoch(1), NOW).unwrap();
    node.host.run_named("journal").unwrap();
    let last = readable(&log)[&6].clone();
    let (path, bytes) = position_of(&node.disk, 6);
    zero(&node.disk, &path, bytes);
    repair_from_memory(&node);
    let node = Node::open(&node.kill());
    let has_batch = |path: &Path| node.disk.peek(path).unwrap().windows(last.len()).any(|it| it == &last[..]);
    assert!(node.disk.files().iter().any(|(path, _)| has_batch(path)), "{:?}", node.report);
}

#[test]
fn a_repaired_batch_after_a_lost_end_is_kept() {
    check_repaired_end(FlushMode::Ack);
}

#[test]
fn a_repaired_batch_of_a_log_without_the_journal_is_kept() {
    check_repaired_end(FlushMode::Os);
}

#[test]
fn one_failed_read_does_not_remove_the_last_copy() {
    let node = written();
    flip(&node.disk, 0);
    let path = repair_from_memory(&node);
    let disk = node.kill();
    disk.inject(SimFault::eio(SimOp::Read).on(path.to_str().unwrap()));
    let disk = Node::open(&disk).kill();
    assert_eq!(disk.faults_hit(), 1, "the read fails");
    assert_eq!(find_damage(&Node::open(&disk).log(0)), []);
}

#[test]
fn the_next_start_finishes_a_repair_that_a_failed_read_cut_short() {
    for reads in 0.. {
        let node = written();
        let before = see(&node.log(0));
        flip(&node.disk, 0);
        flip(&node.disk, 4);
        let path = repair_from_memory(&node);
        let disk = node.kill();
        disk.inject(SimFault::eio(SimOp::Read).on(path.to_str().unwrap()).after(reads));
        let node = Node::open(&disk);
        if disk.faults_hit() == 0 {
            return assert!(reads > 1);
        }
        node.checkpoint();
        let node = Node::open(&node.kill());
        assert_eq!(find_damage(&node.log(0)), [], "after {reads} reads");
        assert_eq!(see(&node.log(0)), before, "after {reads} reads");
    }
}

#[test]
fn records_are_not_given_up_while_an_unlisted_file_has_them() {
    let node = written();
    flip(&node.disk, 0);
    repair_from_memory(&node);
    let disk = node.kill();
    disk.set_capacity(Some(disk.used_bytes() + store_config().reserved_bytes / 2));
    let node = Node::open(&disk);
    disk.set_capacity(None);
    assert!(node.log(0).accept_loss(ALL).unwrap().lost.is_empty());
}

#[test]
fn a_truncation_inside_a_repaired_range_keeps_the_batches_before_it() {
    let node = written();
    flip(&node.disk, 2);
    flip(&node.disk, 4);
    node.store.scrub(&mut ScrubCursor::default(), 1 << 30);
    node.checkpoint();
    assert_eq!(ranges(&node.log(0)), [(2, 6)], "one hole");
    assert_eq!(node.store.recheck_suspect_logs(), [tp(0)], "the cache has the batches");
    node.log(0).truncate_to(Offset(4)).unwrap();
    node.host.run_named("journal").unwrap();
    let node = Node::open(&node.kill());
    assert_eq!((node.log(0).log_end(), find_damage(&node.log(0))), (Offset(4), vec![]));
}

#[test]
fn a_compacted_file_of_the_same_size_revives_no_key_and_is_kept() {
    let mut it = TransactionalLog::open(1, LogConfig { segment_bytes: 160, ..log_config() });
    for put in [(0, false), (1, false), (0, true), (2, false), (3, false)] {
        it.write(None, &[put]);
    }
    it.node.checkpoint();
    let batches = readable(&it.log());
    let disk = it.node.kill();
    let (path, place) = position_of(&disk, 2);
    assert_eq!((place.start, &position_of(&disk, 3).0), (0, &path), "two batches in each segment");
    // The beginning of an output that joins two segments, without the tombstone.
    let filler = filler_batch(Offset(2), Offset(2), LeaderEpoch(1));
    let mut output = [&filler[..], &batches[&3][..], &batches[&4][..]].concat();
    output.truncate(disk.peek(&path).unwrap().len());
    disk.write_file_atomically(&beside(&path, 2, 50_000_100), &output).unwrap();
    disk.erase(&path).unwrap();
    assert_eq!(find_damage(&Node::open(&disk).log(0)), [(2, 3)], "the tombstone is still missing");
    let kept = disk.files().into_iter().filter(|(path, _)| path.starts_with("/data/orphaned"));
    assert_eq!(kept.map(|(path, _)| disk.peek(&path).unwrap()).collect::<Vec<_>>(), [output]);
}

#[test]
fn a_stray_file_with_the_highest_number_does_not_break_the_next_repair() {
    let node = written();
    let highest = (1 << 55) + (1 << 54) - 50_000_000;
    node.disk.write_file_atomically(&beside(&position_of(&node.disk, 0).0, 0, highest), b"x").unwrap();
    flip(&node.disk, 0);
    let node = Node::open(&node.kill());
    find_damage(&node.log(0));
    repair_from_source(&node.log(0), &written().log(0), false).unwrap();
    node.checkpoint();
}

#[test]
fn a_segment_that_was_saved_into_a_new_directory_survives_a_power_loss() {
    let node = written();
    node.disk.remove_dir_all(segments(&node.disk)[0].0.parent().unwrap()).unwrap();
    node.disk.sync_dir(Path::new("/data/logs")).unwrap();
    node.store.scrub(&mut ScrubCursor::default(), 1 << 30);
    assert_eq!(segments(&node.disk).len(), 1, "the scrub saves the open file");
    let disk = node.kill();
    disk.power_loss_with(UnsyncedData::Lost);
    assert_eq!(find_damage(&Node::open(&disk).log(0)), []);
}

#[test]
fn a_crash_at_any_step_of_the_start_keeps_the_repair() {
    for step in 0.. {
        let node = written();
        let before = see(&node.log(0));
        flip(&node.disk, 2);
        repair_from_memory(&node);
        let disk = node.power_loss().fork(step);
        disk.set_crash_at_op(disk.op_count() + step);
        let started = Node::try_open(&disk);
        let _ = started.as_ref().map(|node| node.host.run_all());
        let has_crashed = disk.is_crashed();
        disk.clear_crash_point();
        disk.power_loss();
        drop(started);
        let node = Node::open(&disk);
        assert_eq!(see(&node.log(0)), before, "step {step}");
        node.checkpoint();
        assert_eq!(segments(&disk).len(), 1, "step {step}");
        if !has_crashed {
            return assert!(step > 10);
        }
    }
}

#[test]
fn a_marker_from_an_unlisted_file_ends_its_transaction() {
    let written = || {
        let mut it = TransactionalLog::open(1, log_config());
        for outcome in [Aborted, Committed] {
            it.write(Some(1), &[(0, false)]);
            it.end(1, outcome, false);
        }
        it
    };
    let it = with_damage(written(), 1, u64::MAX);
    let source = written();
    repair_from_source(&it.log(), &source.log(), false).unwrap();
    let it = it.restart(Node::power_loss, 0);
    assert_eq!(committed(&it.log()), [2]);
    assert_eq!(read_committed(&it.log(), 4, 1), read_committed(&source.log(), 4, 1));
}

/// Returns a disk and its unlisted file, which has the same damage as the segment.
fn with_damaged_output() -> (SimDisk, PathBuf) {
    let node = written();
    flip(&node.disk, 0);
    let disk = node.kill();
    let path = position_of(&disk, 0).0;
    let output = beside(&path, 0, 50_000_100);
    disk.write_file_atomically(&output, &disk.peek(&path).unwrap()).unwrap();
    (disk, output)
}

#[test]
fn a_failed_sync_while_a_file_is_set_aside_is_fatal() {
    for fault in [SimFault::enospc, SimFault::enomem] {
        let (disk, _) = with_damaged_output();
        disk.inject(fault(SimOp::SyncDir).on("orphaned"));
        assert!(Node::try_open(&disk).ok().is_none_or(|node| node.store.is_failed()));
    }
}

#[test]
fn a_start_succeeds_if_a_file_cannot_be_set_aside_yet() {
    for fault in [SimFault::enospc, SimFault::enomem] {
        let (disk, output) = with_damaged_output();
        disk.inject(fault(SimOp::Create).on("orphaned"));
        let node = Node::open(&disk);
        assert!(disk.exists(&output).unwrap(), "the file waits");
        node.log(0).accept_loss(ALL).unwrap();
        let is_kept = |path: &Path| path != output && path.file_name() == output.file_name();
        assert!(disk.files().iter().any(|(path, _)| is_kept(path)));
    }
}

#[test]
fn an_output_from_before_a_loss_revives_no_aborted_record() {
    let mut it = TransactionalLog::open(1, log_config());
    it.write(Some(1), &[(0, false)]);
    it.write(Some(2), &[(1, false)]);
    it.end(1, Aborted, false);
    let mut it = with_damage(it, 2, u64::MAX);
    let path = position_of(&it.node.disk, 0).0;
    let older = it.node.disk.peek(&path).unwrap();
    assert_eq!(it.log().accept_loss(ALL).unwrap().aborted.len(), 2, "their batches become fillers");
    it.write(Some(1), &[(2, false)]);
    it.end(1, Committed, false);
    assert_eq!(committed(&it.log()), [3]);
    flip(&it.node.disk, 1);
    let it = with_damage(it, 0, 0);
    it.node.checkpoint();
    let disk = it.node.kill();
    disk.write_file_atomically(&beside(&path, 0, 50_000_000), &older).unwrap();
    let node = Node::open(&disk);
    let left = find_damage(&node.log(0));
    node.log(0).accept_loss(ALL).unwrap();
    assert_eq!((left, committed(&node.log(0))), (vec![(0, 2)], vec![3]));
}
