//! Writes that fail late or silently: the store notices before it relies on them.

use crate::common::{COMMIT_MODE, NOW, Node, ROOT, batch, check_consistent, files, store_config};
use crate::unreadable::{append, is_segment, read_all};
use std::path::Path;
use std::sync::Arc;
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::disk::SimDisk;
use strandline_storage::disk::sim::{SimFault, SimOp, UnsyncedData};
use strandline_storage::worker::ManualHost;
use strandline_storage::{CommitMode, Store, StoreConfig};

#[test]
fn a_file_that_was_closed_with_unsynced_bytes_is_not_trusted_to_report_their_errors() {
    COMMIT_MODE.set(CommitMode::Journal);
    let node = Node::open(&SimDisk::new(1));
    for log in 0..20 {
        append(&node, log, 1).unwrap();
    }
    node.checkpoint();
    let disk = node.kill();
    for reads_others in [false, true] {
        let disk = disk.fork(1);
        let node = Node::open(&disk);
        node.checkpoint();
        append(&node, 0, 2).unwrap();
        node.run();
        // This closes the files that were not used for longest.
        (1..20).filter(|_| reads_others).for_each(|log| assert!(read_all(&node, log).is_ok()));
        let before = disk.counters().filesystem_syncs;
        node.store.request_checkpoint();
        node.run();
        assert_eq!(disk.counters().filesystem_syncs > before, reads_others);
    }
}

#[test]
fn an_error_of_writing_back_ends_the_process() {
    COMMIT_MODE.set(CommitMode::Journal);
    let disk = SimDisk::new(1);
    let host = ManualHost::new();
    // A full journal file would leave the bytes to a checkpoint.
    let config = StoreConfig { journal_file_bytes: 32 << 20, ..store_config() };
    let (store, report) = Store::open(Arc::new(disk.clone()), Path::new(ROOT), config, &host, NOW).unwrap();
    let node = Node { disk: disk.clone(), host, store, report };
    append(&node, 0, 1).unwrap();
    node.run();
    disk.inject(SimFault::eio(SimOp::WriteBack).on(".log"));
    let mut written = 0;
    while written < 17 << 20 && !node.store.is_failed() {
        node.log(0).check_and_append(&batch(written, 1, 300_000), LeaderEpoch(1), NOW).unwrap();
        written += 300_000;
        if node.host.run_all().is_err() {
            break;
        }
    }
    assert!(node.store.is_failed());
}

#[test]
fn bytes_that_the_file_system_drops_without_an_error_are_noticed_before_the_journal_is_reused() {
    for mode in [CommitMode::Journal, CommitMode::Segments] {
        COMMIT_MODE.set(mode);
        let disk = SimDisk::new(1);
        let node = Node::open(&disk);
        append(&node, 0, 1).unwrap();
        node.checkpoint();
        append(&node, 0, 2).unwrap();
        if mode == CommitMode::Journal {
            node.host.run_named("journal").unwrap();
        }
        let (path, _) = files(&disk, "-0/").into_iter().find(|(path, _)| is_segment(path)).unwrap();
        disk.drop_unsynced(&path).unwrap();
        node.store.request_checkpoint();
        assert!(node.host.run_all().is_err() && node.store.is_failed());
        let acknowledged = node.log(0).flushed_end();
        drop(node);
        disk.power_loss_with(UnsyncedData::Lost);
        assert!(Node::open(&disk).log(0).log_end() >= acknowledged, "{mode:?}");
    }
}

#[test]
fn dropped_bytes_are_noticed_in_a_file_that_was_replayed_or_closed() {
    COMMIT_MODE.set(CommitMode::Journal);
    for is_replayed in [true, false] {
        let mut node = Node::open(&SimDisk::new(1));
        for log in 0..20 {
            append(&node, log, 1).unwrap();
        }
        node.checkpoint();
        append(&node, 0, 2).unwrap();
        node.host.run_named("journal").unwrap();
        let acknowledged = node.log(0).flushed_end();
        let disk = node.disk.clone();
        if is_replayed {
            drop(node);
            disk.power_loss_with(UnsyncedData::Lost);
            node = Node::open(&disk);
        } else {
            // Appends to the other logs close its file.
            (1..20).for_each(|log| append(&node, log, 2).map(drop).unwrap());
        }
        let (path, _) = files(&disk, "-0/").into_iter().find(|(path, _)| is_segment(path)).unwrap();
        disk.drop_unsynced(&path).unwrap();
        node.store.request_checkpoint();
        assert!(node.host.run_all().is_err(), "replayed: {is_replayed}");
        drop(node);
        disk.power_loss_with(UnsyncedData::Lost);
        assert!(check_consistent(&Node::open(&disk).log(0)).end >= acknowledged.get());
    }
}

#[test]
fn a_journal_file_that_found_no_space_survives_a_power_loss_when_it_is_used() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    append(&node, 0, 1).unwrap();
    // The file is created, but its name cannot be made durable.
    disk.inject(SimFault::enospc(SimOp::SyncDir).on("journal"));
    node.run();
    node.host.pass_period().unwrap();
    assert_eq!(node.log(0).flushed_end(), Offset(1));
    drop(node);
    disk.power_loss_with(UnsyncedData::Lost);
    assert_eq!(check_consistent(&Node::open(&disk).log(0)).end, 1);
}
