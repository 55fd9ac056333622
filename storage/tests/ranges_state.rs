//! The state that a log derives from its batches, around a damaged range and after it has gone.

use crate::common::*;
use crate::range_repair::*;
use crate::transactional::{TransactionalLog, read_committed};
use std::sync::Arc;
use strandline_record::TransactionOutcome::{Aborted, Committed};
use strandline_record::{
    BatchBuilder, Compression, DELIVER_AT, LeaderEpoch, Offset, ProducerId, RecordHeader,
};
use strandline_storage::disk::{Disk, SimDisk};
use strandline_storage::{AppendError, CompactionConfig, LogConfig, PartitionLog, ReadError, ScrubCursor};

const EPOCH: LeaderEpoch = LeaderEpoch(1);

/// Restarts a store with a damaged batch and without indexes. Returns it and an intact peer.
fn damaged_at(node: Node, offset: i64) -> (Node, Node) {
    node.checkpoint();
    let disk = node.kill();
    let peer = Node::open(&disk.fork(1));
    flip(&disk, offset);
    remove_all(&disk, ".index");
    (Node::open(&disk), peer)
}

fn restarted(node: Node) -> Node {
    node.run();
    node.store.close_clean(None).unwrap();
    Node::open(&node.kill())
}

fn produce(node: &Node, sequence: i32) -> Result<Offset, AppendError> {
    let batch = batch_with(0, 1, 300, Some((7, 0, sequence)), NOW);
    Ok(node.log(0).check_and_append(&batch, EPOCH, NOW)?.base_offset)
}

fn without_last_batch_of_producer() -> (Node, Node) {
    let node = Node::open(&SimDisk::new(1));
    produce(&node, 0).and_then(|_| produce(&node, 1)).unwrap();
    let (node, peer) = damaged_at(node, 1);
    for id in 0..10 {
        append(&node, 0, id, 2);
    }
    assert!(node.log(0).has_incomplete_state());
    (node, peer)
}

#[test]
fn producers_that_were_read_around_a_range_are_not_saved_and_are_whole_after_the_repair() {
    let (node, peer) = without_last_batch_of_producer();
    let node = restarted(node);
    node.log(0).prepare_append().unwrap();
    assert!(node.log(0).has_incomplete_state());
    repair_from_source(&node.log(0), &peer.log(0), false).unwrap();
    assert!(matches!(produce(&node, 1), Err(AppendError::Duplicate { base_offset: Offset(1), .. })));
    assert!(!node.log(0).has_incomplete_state());
}

#[test]
fn a_producer_continues_after_its_damaged_or_lost_batch() {
    for accepts in [false, true] {
        let (node, _) = without_last_batch_of_producer();
        if accepts {
            node.log(0).accept_loss(ALL).unwrap();
        }
        let node = restarted(node);
        assert!(matches!(produce(&node, 3), Err(AppendError::OutOfOrderSequence { .. })));
        produce(&node, 2).unwrap();
        assert!(matches!(produce(&node, 4), Err(AppendError::OutOfOrderSequence { .. })));
    }
}

#[test]
fn idempotency_keys_of_a_range_are_read_after_its_repair() {
    let is_new = |node: &Node, key| {
        let log = crate::dedup::open(node, 0);
        while !log.catch_up_dedup(1 << 20, NOW).unwrap() {}
        log.check_and_append(&crate::dedup::batch(&[key], None, Compression::None), EPOCH, NOW)
            .unwrap()
            .written
    };
    let node = Node::open(&SimDisk::new(1));
    assert!(["a", "b", "c"].into_iter().all(|key| is_new(&node, key)));
    let (node, peer) = damaged_at(node, 1);
    assert_eq!(["a", "c", "d"].map(|key| is_new(&node, key)), [false, false, true]);
    let node = restarted(node);
    assert!(!is_new(&node, "d"));
    repair_from_source(&crate::dedup::open(&node, 0), &peer.log(0), false).unwrap();
    assert!(["a", "b", "c", "d"].into_iter().all(|key| !is_new(&node, key)));
}

#[test]
fn a_lookup_by_time_fails_only_if_the_time_falls_into_a_range() {
    let node = Node::open(&SimDisk::new(1));
    for n in 0..20 {
        node.log(0).check_and_append(&batch_with(0, 1, 300, None, NOW + n), EPOCH, NOW).unwrap();
    }
    let (node, peer) = damaged_at(node, 3);
    let find = |n| node.log(0).offset_for_timestamp(NOW + n).map(|found| found.unwrap().0.get());
    assert!(matches!(find(3), Err(ReadError::DamagedRange { .. })));
    assert!([0, 2, 5, 19].into_iter().all(|n| find(n).unwrap() == n));
    repair_from_source(&node.log(0), &peer.log(0), false).unwrap();
    assert!((0..20).all(|n| find(n).unwrap() == n));
}

#[test]
fn delivery_times_are_saved_around_a_range_and_the_scrub_replaces_bad_caches() {
    let config = LogConfig { delay_max_ms: 1000, ..log_config() };
    let node = Node::open(&SimDisk::new(1));
    for n in 0..20 {
        let mut builder = BatchBuilder::default();
        let due = RecordHeader::new(DELIVER_AT.to_owned(), Some((NOW + n).to_string().into()));
        builder.append(NOW, None, Some(&[7; 300]), &[due]);
        node.store.open_log(tp(0), &config).unwrap().check_and_append(&builder.build(), EPOCH, NOW).unwrap();
    }
    let (node, peer) = damaged_at(node, 3);
    let log = node.store.open_log(tp(0), &config).unwrap();
    let save = || while log.save_due_times().unwrap() {};
    let count = |from| log.due_after((0, Offset(0)), Offset(from)..ALL.end, 1).map(|scan| scan.count);
    save();
    assert!(matches!(count(0), Err(ReadError::DamagedRange { .. })), "no delayed record is skipped");
    assert_eq!((count(4).unwrap(), files(&node.disk, ".due").len()), (16, 3));
    repair_from_source(&log, &peer.log(0), false).unwrap();
    node.run();
    save();
    assert_eq!(count(0).unwrap(), 20);

    for suffix in [".due", ".index"] {
        let (path, len) = files(&node.disk, suffix).remove(0);
        let intact = node.disk.read_file(&path, len).unwrap();
        node.disk.flip_bit(&path, len - 1, 0).unwrap();
        assert_eq!(node.store.scrub(&mut ScrubCursor::default(), 1 << 30), []);
        save();
        assert_eq!(node.disk.read_file(&path, len).unwrap(), intact);
    }
}

#[test]
fn retention_removes_a_range_with_its_segment() {
    let (node, _) = without_last_batch_of_producer();
    let log = node.store.open_log(tp(0), &LogConfig { retention_bytes: Some(1), ..log_config() }).unwrap();
    log.set_retention_bound(log.log_end());
    assert_eq!(node.store.maintain(Some(NOW), |_| true).len(), 1);
    log.prepare_append().unwrap();
    assert!(ranges(&log).is_empty() && !log.has_incomplete_state());
}

pub fn committed(log: &Arc<PartitionLog>) -> Vec<i64> {
    let end = log.log_end();
    assert_eq!(log.try_last_stable_offset(end).unwrap(), end, "no reader is stuck");
    read_committed(log, end.get(), 1 << 20).into_keys().collect()
}

/// Restarts cleanly with a damaged batch, and without the indexes that `lost` names.
pub fn with_damage(mut it: TransactionalLog, offset: i64, lost: u64) -> TransactionalLog {
    it.replicate(0);
    it.node.store.close_clean(None).unwrap();
    flip(&it.node.disk, offset);
    let it = it.restart(Node::kill, lost);
    assert_eq!(find_damage(&it.log()).len(), 1);
    it
}

#[test]
fn a_lost_marker_is_restored_from_the_index_or_else_aborts() {
    for (outcome, lost, expected) in [
        (Committed, 0, vec![0, 1, 3]),
        (Aborted, 0, vec![0, 3]),
        (Committed, 1, vec![0, 3]),
        (Aborted, 1, vec![0, 3]),
    ] {
        let mut it = TransactionalLog::open(1, log_config());
        it.write(None, &[(0, false)]);
        for outcome in [outcome, Committed] {
            it.write(Some(1), &[(0, false)]);
            it.end(1, outcome, false);
        }
        let it = with_damage(it, 2, lost);
        let log = it.log();
        let read = |from| log.read_with_aborted(|| log.read(Offset(from), 1 << 20, true, Offset(5)));
        assert!(read(0).is_ok() && read(3).is_ok());
        assert_eq!(matches!(read(1), Err(ReadError::DamagedRange { .. })), lost == 1);
        assert_eq!(log.accept_loss(ALL).unwrap().aborted.len() as u64, lost);
        assert_eq!((committed(&log), committed(&it.copy().1)), (expected.clone(), expected));
    }
}

#[test]
fn transactions_that_may_have_ended_in_one_lost_offset_lose_their_batches() {
    let mut it = TransactionalLog::open(1, LogConfig { segment_bytes: 100, ..log_config() });
    for producer in [Some(1), None, Some(2)] {
        it.write(producer, &[(0, false)]);
    }
    let marker = it.end(1, Aborted, false);
    let it = with_damage(it, marker, u64::MAX);
    assert_eq!(it.log().open_transactions().unwrap(), [], "no sweep guesses their outcome");
    assert!(it.log().producer_transaction(ProducerId(1)).is_err());
    assert_eq!(it.log().accept_loss(ALL).unwrap().aborted.len(), 2);
    assert_eq!((committed(&it.log()), committed(&it.copy().1)), (vec![1], vec![1]));
}

#[test]
fn a_marker_does_not_count_as_missing_while_a_range_may_hide_it() {
    let mut it = TransactionalLog::open(1, LogConfig { segment_bytes: 100, ..log_config() });
    // Neither transaction of producer 1 has a batch here.
    it.end(1, Committed, false);
    let hidden = it.end(1, Committed, false);
    it.write(Some(2), &[(0, false)]);
    let it = with_damage(it, hidden, u64::MAX);
    let log = it.log();

    for producer in [ProducerId(1), ProducerId(3)] {
        assert!(log.producer_transaction(producer).is_ok(), "it has no open transaction");
        let latest = log.latest_producer_transaction(producer);
        assert!(matches!(latest, Err(ReadError::DamagedRange { .. })), "{latest:?}");
    }
    assert!(log.latest_producer_transaction(ProducerId(2)).is_ok(), "its batch follows the range");
    log.accept_loss(ALL).unwrap();
    assert!(log.latest_producer_transaction(ProducerId(1)).is_ok());
}

#[test]
fn a_transaction_that_was_open_after_a_lost_segment_is_not_aborted() {
    let mut it = TransactionalLog::open(1, LogConfig { segment_bytes: 100, ..log_config() });
    for _ in 0..4 {
        it.write(Some(1), &[(0, false)]);
    }
    it.end(1, Committed, false);
    it.replicate(0);
    it.node.store.close_clean(None).unwrap();
    let path = position_of(&it.node.disk, 1).0;
    it.node.disk.remove_file(&path.with_extension("index")).unwrap();
    it.node.disk.remove_file(&path).unwrap();
    let it = it.restart(Node::kill, 0);
    assert_eq!(it.log().accept_loss(ALL).unwrap().aborted, []);
    assert_eq!(committed(&it.log()), [0, 2, 3]);
}

#[test]
fn a_lost_batch_of_records_aborts_no_transaction() {
    let mut it = TransactionalLog::open(1, log_config());
    it.write(Some(1), &[(0, false)]);
    it.write(None, &[(0, false)]);
    it.end(1, Committed, false);
    let it = with_damage(it, 1, u64::MAX);
    assert_eq!(it.log().accept_loss(ALL).unwrap().aborted, []);
    assert_eq!(committed(&it.log()), [0]);
}

#[test]
fn no_deleted_value_returns_from_a_replica_that_has_compacted_more_or_less() {
    let compaction =
        CompactionConfig { delete_retention_ms: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, min_dirty_ppm: 0 };
    let written = |compacts: bool| {
        let mut it = TransactionalLog::open(
            1,
            LogConfig { segment_bytes: 100, compaction: Some(compaction), ..log_config() },
        );
        for put in [(0, false), (0, true), (1, false), (2, false), (3, false)] {
            it.write(None, &[put]);
            it.replicate(0);
            it.compact(it.high_watermark, u64::from(compacts) << 30);
        }
        assert_eq!(it.check().len(), if compacts { 3 } else { 5 });
        it
    };
    // The damaged range is the removed value, or the tombstone that the source has removed.
    for (compacts, offset) in [(true, 0), (false, 1)] {
        let it = with_damage(written(compacts), offset, 0);
        let source = written(!compacts);
        repair_from_source(&it.log(), &source.log(), false).unwrap();
        it.check();
    }
    // Replicas that have compacted equally far copy only the damaged range, even if nothing is left of it.
    let it = written(true);
    let source = written(true);
    it.node.checkpoint();
    it.node.disk.remove_file(&position_of(&it.node.disk, 0).0).unwrap();
    let it = it.restart(Node::kill, 0);
    assert_eq!(repair_from_source(&it.log(), &source.log(), false).unwrap().fetches, 1);
    it.check();
}

#[test]
fn a_compacted_log_of_an_older_release_copies_only_the_damaged_range() {
    let compaction =
        CompactionConfig { delete_retention_ms: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, min_dirty_ppm: 0 };
    let written = || {
        let config = LogConfig { segment_bytes: 100, compaction: Some(compaction), ..log_config() };
        let mut it = TransactionalLog::open(1, config);
        for key in [0, 0, 1, 2, 3] {
            it.write(None, &[(key, false)]);
            it.replicate(0);
            it.compact(it.high_watermark, 1 << 30);
        }
        it.write(None, &[(4, false)]);
        it.replicate(0);
        it
    };
    let it = written();
    let source = written();
    it.node.store.close_clean(None).unwrap();
    let disk = &it.node.disk;
    disk.remove_file(&position_of(disk, 0).0).unwrap();
    for path in ["/data/checkpoint", "/data/checkpoint.copy"].map(std::path::Path::new) {
        let mut bytes = disk.read_file(path, 1 << 20).unwrap();
        assert_eq!(bytes.pop(), Some(0), "it ends with the empty map of damage, which older releases lack");
        let crc = strandline_record::crc32c(&bytes[12..]);
        bytes[8..12].copy_from_slice(&crc.to_le_bytes());
        disk.write_file_atomically(path, &bytes).unwrap();
    }
    let it = it.restart(Node::kill, 0);
    assert_eq!(it.log().purged_to(), it.log().log_end());
    assert_eq!(repair_from_source(&it.log(), &source.log(), false).unwrap().fetches, 1);
    it.check();
}
