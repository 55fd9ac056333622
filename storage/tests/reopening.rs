//! A store can be used before its first checkpoint: what holds until that is durable, and over several
//! starts.

use crate::common::*;
use std::io::IoSlice;
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::disk::sim::{SimFault, SimOp, UnsyncedData};
use strandline_storage::disk::{Disk, OpenMode, SimDisk};
use strandline_storage::{FlushMode, LogConfig};

fn append(node: &Node, log: i32, id: u64, size: usize) {
    node.log(log).check_and_append(&batch(id, 1, size), LeaderEpoch(1), NOW).unwrap();
}

fn flush(node: &Node) {
    node.host.run_named("journal").unwrap();
}

fn ids(node: &Node, log: i32) -> Vec<u64> {
    check_consistent(&node.log(log)).batches.iter().map(|batch| batch.id).collect()
}

/// Opens a store, and returns how often that synced the whole file system.
fn open_counting(disk: &SimDisk) -> (Node, u64) {
    let before = disk.counters().filesystem_syncs;
    let node = Node::open(disk);
    (node, disk.counters().filesystem_syncs - before)
}

#[test]
fn after_a_crash_a_store_is_open_before_everything_is_synced_and_all_is_soon_after() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    for log in 0..50 {
        append(&node, log, 1, 500);
    }
    flush(&node);
    let disk = node.power_loss();
    let (node, syncs) = open_counting(&disk);
    assert_eq!(syncs, 0);
    assert_eq!((node.report.replayed, node.log(7).flushed_end()), (100, Offset(1)));
    let before = disk.counters().filesystem_syncs;
    node.run();
    assert_eq!(disk.counters().filesystem_syncs, before + 1);
    let node = Node::open(&node.power_loss());
    assert_eq!(node.report.replayed, 0, "the checkpoint has it all");
    assert!((0..50).all(|log| ids(&node, log) == [1]));
}

#[test]
fn the_checkpoint_comes_first_where_logs_rest_on_more_than_the_journal() {
    // The next start would not read the journal.
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    append(&node, 0, 1, 500);
    node.store.close_clean(None).unwrap();
    drop(node);
    let (node, syncs) = open_counting(&disk);
    assert_eq!(syncs, 1);
    append(&node, 0, 2, 500);
    flush(&node);
    let disk = node.power_loss();
    let node = Node::open(&disk);
    assert_eq!(ids(&node, 0), [1, 2]);

    // Batches were adopted that are not in the journal.
    let os = LogConfig { flush: FlushMode::Os, ..log_config() };
    let log = node.store.open_log(tp(0), &os).unwrap();
    node.checkpoint();
    log.check_and_append(&batch(3, 1, 500), LeaderEpoch(1), NOW).unwrap();
    let (node, syncs) = open_counting(&node.kill());
    assert_eq!(syncs, 1);
    node.disk.power_loss_with(UnsyncedData::Lost);
    assert_eq!(ids(&Node::open(&node.disk), 0), [1, 2, 3]);
}

#[test]
fn repeated_starts_without_a_checkpoint_lose_nothing() {
    for seed in 0..30 {
        let mut disk = SimDisk::new(seed);
        let mut expected = Vec::new();
        for start in 0..12 {
            let node = Node::open(&disk);
            assert_eq!((&node.report.damaged, node.report.damaged_groups), (&vec![], 0));
            assert_eq!(ids(&node, 0), expected, "seed {seed}, start {start}");
            for id in start * 10..start * 10 + 3 {
                append(&node, 0, id, 3000);
                flush(&node);
                expected.push(id);
            }
            // Now and then a group is torn, and its number is used again.
            append(&node, 0, start * 10 + 9, 9000);
            if seed % 3 == 0 {
                disk.set_crash_at_op(disk.op_count() + 1);
                assert!(node.host.run_named("journal").is_err());
            }
            drop(node);
            disk.power_loss();
            let found = ids(&Node::open(&disk), 0);
            assert!(found.starts_with(&expected), "seed {seed}, start {start}: {found:?} after {expected:?}");
            // Everything that survived counts from now on.
            expected = found;
            disk = disk.fork(seed * 100 + start);
        }
        assert!(expected.len() >= 36);
        let files = disk.files().into_iter().filter(|(path, _)| path.to_string_lossy().ends_with(".journal"));
        assert!(
            files.count() <= store_config().journal_files_max + 1,
            "the journal does not grow with each start"
        );
    }
}

#[test]
fn unsynced_writes_of_a_killed_process_are_synced_before_they_count() {
    let mut unsynced = 0;
    for seed in 0..8 {
        let disk = SimDisk::new(seed);
        let node = Node::open(&disk);
        append(&node, 0, 1, 500);
        flush(&node);
        append(&node, 0, 2, 500);
        // The group is written, and the process dies during the sync.
        let operation = disk.op_count() + 1;
        disk.set_crash_at_op(operation);
        assert!(node.host.run_named("journal").is_err());
        assert_eq!(disk.op_count(), operation + 1);
        let disk = node.kill();
        let lost = disk.fork(seed);
        lost.power_loss_with(UnsyncedData::Lost);
        unsynced += usize::from(ids(&Node::open(&lost), 0) == [1]);
        let node = Node::open(&disk);
        assert_eq!((ids(&node, 0), node.log(0).flushed_end()), (vec![1, 2], Offset(2)));
        disk.power_loss_with(UnsyncedData::Lost);
        assert_eq!(ids(&Node::open(&disk), 0), [1, 2]);
    }
    assert!(unsynced > 0, "some syncs were not done");
}

#[test]
fn an_unsynced_checkpoint_of_a_killed_process_is_synced_before_it_counts() {
    let mut from_the_checkpoint = 0;
    for at in 0..12 {
        let disk = SimDisk::new(at);
        let node = Node::open(&disk);
        append(&node, 0, 1, 500);
        node.checkpoint();
        // The batch is in the segment but not in the journal.
        append(&node, 0, 2, 500);
        node.store.request_checkpoint();
        disk.set_crash_at_op(disk.op_count() + at);
        let _ = node.host.run_named("checkpoint");
        let node = Node::open(&node.kill());
        let found = ids(&node, 0);
        from_the_checkpoint += usize::from(found == [1, 2]);
        disk.power_loss_with(UnsyncedData::Lost);
        assert_eq!(ids(&Node::open(&disk), 0), found, "it died at operation {at}");
    }
    assert!((1..12).contains(&from_the_checkpoint), "some checkpoints were begun too late and some were not");
}

#[test]
fn a_journal_group_whose_sync_failed_is_made_durable_before_it_counts() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    append(&node, 0, 1, 500);
    flush(&node);
    append(&node, 0, 2, 500);
    disk.inject(SimFault::eio(SimOp::Sync).on(".journal"));
    assert!(node.host.run_named("journal").is_err());
    // The process ends but the machine does not: the page cache still has the group.
    let disk = node.kill();
    disk.clear_faults();
    let node = Node::open(&disk);
    assert_eq!(ids(&node, 0), [1, 2]);
    assert_eq!(node.log(0).flushed_end(), Offset(2), "it will be acknowledged");
    drop(node);
    disk.power_loss_with(UnsyncedData::Lost);
    assert_eq!(ids(&Node::open(&disk), 0), [1, 2]);
}

#[test]
fn unjournaled_batches_whose_sync_failed_are_made_durable_before_they_count() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    let os = LogConfig { flush: FlushMode::Os, ..log_config() };
    let log = node.store.open_log(tp(0), &os).unwrap();
    node.checkpoint();
    for id in [1, 2] {
        log.check_and_append(&batch(id, 1, 500), LeaderEpoch(1), NOW).unwrap();
    }
    disk.inject(SimFault::eio(SimOp::Sync).on(".log"));
    node.store.request_checkpoint();
    assert!(node.host.run_all().is_err());
    let disk = node.kill();
    disk.clear_faults();
    // The page cache still has the bytes. The checkpoint of this start declares the segment durable as far as
    // it was read.
    let node = Node::open(&disk);
    assert_eq!(ids(&node, 0), [1, 2]);
    drop(node);
    disk.power_loss_with(UnsyncedData::Lost);
    assert_eq!(ids(&Node::open(&disk), 0), [1, 2]);
}

#[test]
fn checkpoints_are_taken_without_the_journal_too() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    let os = LogConfig { flush: FlushMode::Os, ..log_config() };
    let log = node.store.open_log(tp(0), &os).unwrap();
    node.checkpoint();
    let config = store_config();
    let many = config.journal_file_bytes * config.journal_files_max as u64 / 1_000 + 1;
    for id in 1..=2 * many {
        log.check_and_append(&batch(id, 1, 1_000), LeaderEpoch(1), NOW).unwrap();
        node.run();
    }
    disk.power_loss_with(UnsyncedData::Lost);
    let kept = ids(&Node::open(&disk), 0).len() as u64;
    assert!(kept >= many, "{kept} of {} records are left", 2 * many);
}

#[test]
fn a_journal_that_cannot_be_synced_is_not_opened() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    append(&node, 0, 1, 500);
    flush(&node);
    let disk = node.kill();
    disk.inject(SimFault::eio(SimOp::Sync).on(".journal"));
    assert!(Node::try_open(&disk).is_err());
}

/// Regression test: the file that came back stood for the other one, so that the log was damaged.
#[test]
fn a_removed_file_that_comes_back_does_not_stand_for_the_one_with_its_number() {
    let cases = [3, 8].into_iter().flat_map(|base| [0, 4000].map(|len| (base, len)));
    for ((base, len), checkpoint) in cases.flat_map(|case| [(case, false), (case, true)]) {
        let disk = SimDisk::new(1);
        let node = Node::open(&disk);
        node.log(0).reset_to(Offset(7)).unwrap();
        for id in 1..4 {
            append(&node, 0, id, 500);
            flush(&node);
        }
        if checkpoint {
            node.checkpoint();
        }
        let logs = || {
            disk.files()
                .into_iter()
                .map(|(path, _)| path)
                .filter(|path| path.extension() == Some("log".as_ref()))
        };
        let own = logs().next().unwrap();
        let name = own.file_name().unwrap().to_str().unwrap();
        let back = own.with_file_name(name.replace("00007-", &format!("{base:05}-")));
        let file = disk.open(&back, OpenMode::ReadWriteCreate).unwrap();
        file.write_all_at(&[IoSlice::new(&vec![1; len])], 0).unwrap();
        assert_eq!(logs().count(), 2);

        let node = Node::open(&node.kill());
        assert_eq!(node.report.damaged, [], "{base} {len} {checkpoint}");
        append(&node, 0, 4, 500);
        assert_eq!(ids(&node, 0), [1, 2, 3, 4]);
        node.checkpoint();
        assert_eq!(logs().collect::<Vec<_>>(), [own]);
    }
}
