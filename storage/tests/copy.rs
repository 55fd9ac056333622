//! Appending records of another cluster, keeping records for the way back, and keeping those that a rewind cuts.

use crate::common::*;
use crate::transactional::TransactionalLog;
use bytes::Bytes;
use std::io::ErrorKind;
use std::sync::Arc;
use strandline_record::TransactionOutcome::{Aborted, Committed};
use strandline_record::{CommittedBatches, LeaderEpoch, LogConfig, Offset, Record, committed_in_log};
use strandline_storage::disk::sim::{SimFault, SimOp};
use strandline_storage::disk::{Disk, SimDisk};
use strandline_storage::{AppendError, PartitionLog, Store};

/// Batches of two records at these offsets, as the other cluster's producer 5 wrote them.
fn fetched(from: i64, bases: &[i64]) -> CommittedBatches {
    let stored = |&base: &i64| stamped(&batch_with(base as u64, 2, 10, Some((5, 0, 100)), NOW - 7), base, 9);
    let bytes = Bytes::from(bases.iter().map(stored).collect::<Vec<_>>().concat());
    committed_in_log(&bytes, Offset(from), &[]).batches
}

fn records(log: &Arc<PartitionLog>) -> Vec<Record> {
    let mut found = Vec::new();
    let mut next = log.log_start();
    while next < log.log_end() {
        let read = log.read(next, 1 << 20, true, log.log_end()).unwrap();
        found.extend(committed_in_log(&read.bytes, next, &[]).batches.records());
        next = read.next_offset;
    }
    found
}

/// The offsets of the records of the only lost range.
fn lost(store: &Store) -> Vec<i64> {
    let [range] = &store.lost_ranges().unwrap()[..] else { panic!("one range was kept") };
    let mut offsets = Vec::new();
    let mut next = Some(range.start);
    while let Some(from) = next {
        let part = store.read_lost(&range.id, from).unwrap();
        offsets
            .extend(committed_in_log(&part.batches, from, &[]).batches.records().map(|it| it.offset.get()));
        next = part.next_offset;
    }
    assert_eq!((range.tp, range.records), (tp(0), offsets.len() as u64));
    offsets
}

#[test]
fn a_copy_keeps_its_offsets_across_wide_gaps_and_a_power_loss() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    let far = 5 << 31;
    let copies = [fetched(0, &[3, 5]), fetched(7, &[far, far + 9])];
    let expected: Vec<Record> = copies.iter().flat_map(CommittedBatches::records).collect();
    for copy in copies {
        log.append_copy(copy, LeaderEpoch(2), NOW).unwrap();
    }
    assert_eq!((expected.len(), &records(&log)), (8, &expected));
    assert!(log.producers(10).unwrap().is_empty());
    drop(log);
    node.run();
    let node = Node::open(&node.power_loss());
    let log = node.log(0);
    assert_eq!(
        (log.log_end(), log.last_epoch(), records(&log)),
        (Offset(far + 11), Some(LeaderEpoch(2)), expected)
    );
}

#[test]
fn a_copy_that_does_not_begin_at_the_log_end_is_refused() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    log.append_copy(fetched(0, &[0]), LeaderEpoch(1), NOW).unwrap();
    log.append_copy(fetched(2, &[]), LeaderEpoch(1), NOW).unwrap();
    for from in [0, 3] {
        let refused = log.append_copy(fetched(from, &[4]), LeaderEpoch(1), NOW);
        assert!(
            matches!(refused, Err(AppendError::NotContiguous { expected: Offset(2), .. })),
            "{refused:?}"
        );
    }
    assert_eq!(log.log_end(), Offset(2));
}

#[test]
fn retention_waits_for_the_way_back() {
    let node = Node::open(&SimDisk::new(1));
    let config = LogConfig { retention_bytes: Some(0), segment_bytes: 1, ..log_config() };
    let log = node.store.open_log(tp(0), &config).unwrap();
    for base in [0, 2, 4, 6] {
        log.append_copy(fetched(base, &[base]), LeaderEpoch(1), NOW).unwrap();
    }
    log.set_retention_bound(Offset(6));
    for (uncopied, start) in [(Some(0), 0), (Some(3), 2), (None, 6)] {
        log.set_uncopied(uncopied.map(Offset));
        node.store.maintain(Some(NOW), |_| true);
        assert_eq!(log.log_start(), Offset(start));
    }
}

#[test]
fn cut_records_survive_a_power_loss_without_markers_and_aborted_records() {
    for seed in 0..8 {
        let mut it = TransactionalLog::open(seed, LogConfig { segment_bytes: 200, ..log_config() });
        it.write(None, &[(1, false), (2, false)]);
        it.write(Some(1), &[(1, false)]);
        it.write(Some(2), &[(2, false)]);
        it.end(1, Aborted, false);
        it.end(2, Committed, false);
        it.write(Some(1), &[(3, false)]);
        let log = it.log();
        log.keep_lost(Offset(1), LeaderEpoch(4)).unwrap();
        log.truncate_to(Offset(3)).unwrap();
        // A leader that has restarted between the two steps keeps the first copy.
        log.keep_lost(Offset(1), LeaderEpoch(4)).unwrap();
        drop(log);
        let node = Node::open(&it.node.power_loss());
        assert_eq!(lost(&node.store), [1, 3, 6], "seed {seed}");
    }
}

#[test]
fn records_below_a_cut_are_kept_until_they_are_copied_again() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    let epoch = LeaderEpoch(2);
    log.append_copy(fetched(0, &[0, 2, 4, 6]), LeaderEpoch(1), NOW).unwrap();
    let spare = || -> Vec<(i64, i64)> {
        let ranges = node.store.lost_ranges().unwrap().into_iter().filter(|range| range.is_spare);
        ranges.map(|range| (range.start.get(), range.end.get())).collect()
    };
    log.keep_spare(Offset(4), Offset(4), epoch).unwrap();
    assert!(spare().is_empty());
    // The cut lies within a batch.
    log.keep_spare(Offset(5), Offset(5), epoch).unwrap();
    assert_eq!(lost(&node.store), [4, 5]);
    assert_eq!(log.truncate_to(Offset(5)).unwrap(), Offset(4));
    log.keep_spare(Offset(0), Offset(5), epoch).unwrap();
    log.drop_spare(LeaderEpoch(3), None).unwrap();
    assert_eq!(spare(), [(0, 4), (4, 6)]);
    log.drop_spare(epoch, Some(Offset(2))).unwrap();
    assert_eq!(spare(), [(2, 4), (4, 6)]);
    log.keep_lost(Offset(2), epoch).unwrap();
    log.drop_spare(epoch, None).unwrap();
    assert_eq!(lost(&node.store), [2, 3]);
}

#[test]
fn a_file_with_a_foreign_name_is_no_part_of_a_lost_range() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    log.append_copy(fetched(0, &[0]), LeaderEpoch(1), NOW).unwrap();
    log.keep_lost(Offset(0), LeaderEpoch(2)).unwrap();
    let before = node.store.lost_ranges().unwrap();
    let (path, _) = files(&node.disk, "orphaned").remove(0);
    for name in ["+0000000000000000000-2-2.log", "00000000000000000000-2-2-copy.log"] {
        node.disk.write_file_atomically(&path.with_file_name(name), &[0]).unwrap();
        assert_eq!(node.store.lost_ranges().unwrap(), before, "{name}");
    }
}

#[test]
fn a_cut_without_records_leaves_nothing_and_only_listed_ids_are_read() {
    let node = Node::open(&SimDisk::new(1));
    assert_eq!(node.store.lost_ranges().unwrap(), []);
    let log = node.log(0);
    log.append_copy(CommittedBatches::gap(Offset(0), Offset(50)).unwrap(), LeaderEpoch(1), NOW).unwrap();
    log.keep_lost(Offset(10), LeaderEpoch(2)).unwrap();
    assert_eq!((node.store.lost_ranges().unwrap(), files(&node.disk, "orphaned")), (vec![], vec![]));
    for id in ["", ".", "../logs", "/data/logs"] {
        assert_eq!(node.store.read_lost(id, Offset(0)).unwrap_err().kind(), ErrorKind::NotFound);
    }
}

#[test]
fn a_failed_sync_of_the_name_of_cut_records_is_fatal() {
    let node = Node::open(&SimDisk::new(1));
    append(&node, 0, 0, 2);
    node.checkpoint();
    node.disk.inject(SimFault::eio(SimOp::SyncDir).on("orphaned"));
    assert!(node.log(0).keep_lost(Offset(0), LeaderEpoch(2)).is_err());
    assert!(node.store.is_failed());
}

#[test]
fn the_store_continues_if_an_unfinished_copy_of_cut_records_is_removed() {
    let node = Node::open(&SimDisk::new(1));
    append(&node, 0, 0, 2);
    node.checkpoint();
    let log = node.log(0);
    let mut copy = log.begin_lost(LeaderEpoch(2), None, &(Offset(0)..Offset(2)), 0).unwrap().unwrap();
    copy.add(Offset(0), &log.read(Offset(0), 1 << 20, true, Offset(2)).unwrap().bytes, &[]).unwrap();
    let files = node.disk.files();
    let orphaned = files.iter().flat_map(|(path, _)| path.ancestors()).find(|dir| dir.ends_with("orphaned"));
    node.disk.remove_dir_all(orphaned.unwrap()).unwrap();
    assert!(copy.finish().is_err());
    assert!(!node.store.is_failed());
}
