//! Behaviour of a store and its logs when nothing fails.

use crate::common::*;
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use strandline_record::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};
use strandline_storage::disk::sim::{SimFault, SimOp};
use strandline_storage::disk::{Disk, RealDisk, SimDisk};
use strandline_storage::worker::{ManualHost, ThreadHost};
use strandline_storage::{
    AppendError, BindError, CommitMode, FlushedEnd, LogConfig, OpenError, PartitionLog, ReadError, Store,
    StoreConfig,
};
use uuid::Uuid;

fn open_with(disk: &SimDisk, config: StoreConfig) -> Result<Arc<Store>, OpenError> {
    Store::open(Arc::new(disk.clone()), Path::new(ROOT), config, &ManualHost::new(), NOW)
        .map(|(store, _)| store)
}

#[test]
fn a_directory_is_refused_while_it_is_in_use_and_to_another_node_or_cluster() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    assert!(node.report.created);
    assert!(matches!(Node::try_open(&disk).map(|_| ()), Err(OpenError::Locked { .. })));
    let cluster = Uuid::from_u128(5);
    let other = Uuid::from_u128(6);
    assert_eq!(node.store.cluster_id(), None);
    node.store.bind_cluster(cluster).unwrap();
    node.store.bind_cluster(cluster).unwrap();
    assert!(
        matches!(node.store.bind_cluster(other), Err(BindError::OtherCluster { found }) if found == cluster)
    );
    drop(node);
    let error = open_with(&disk, StoreConfig { cluster_id: Some(other), ..store_config() }).unwrap_err();
    assert!(matches!(error, OpenError::OtherCluster { found, .. } if found == cluster), "{error}");
    let error = open_with(&disk, StoreConfig::new(BrokerId(2), Uuid::from_u128(9))).unwrap_err();
    assert!(matches!(error, OpenError::OtherNode { found: BrokerId(1), .. }), "{error}");
    let node = Node::open(&disk);
    assert!(!node.report.created);
    assert_eq!(node.store.directory_id(), Uuid::from_u128(77), "the directory keeps its identity");
    assert_eq!(node.store.cluster_id(), Some(cluster));
}

#[test]
fn the_epoch_of_a_clean_close_is_returned_once() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    assert_eq!(node.store.clean_epoch(), None);
    append(&node, 0, 1, 1);
    node.store.close_clean(Some(BrokerEpoch(42))).unwrap();
    let refused = node.store.get(tp(0));
    assert!(refused.is_none(), "a closed store has no logs");
    drop(node);
    disk.power_loss();
    let node = Node::open(&disk);
    assert!(node.report.clean);
    assert_eq!(node.store.clean_epoch(), Some(BrokerEpoch(42)));
    assert_eq!(check_consistent(&node.log(0)).end, 1, "a clean close makes everything durable");
    let node = Node::open(&node.power_loss());
    assert!(!node.report.clean);
    assert_eq!(node.store.clean_epoch(), None, "it was used up");
}

#[test]
fn a_cached_read_returns_none_instead_of_waiting_for_the_disk() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    append(&node, 0, 1, 3);
    let cached = |node: &Node| {
        let log = node.log(0);
        let reads = disk.counters().reads;
        let read = log.read_cached(Offset(0), 1 << 20, true, log.log_end()).unwrap();
        assert_eq!(disk.counters().reads, reads);
        read
    };
    let newest = cached(&node).expect("the newest batches are in memory");
    node.store.close_clean(None).unwrap();
    drop(node);
    let node = Node::open(&disk);
    assert_eq!(cached(&node), None);
    let log = node.log(0);
    assert!(!log.is_ready_to_append());
    log.prepare_append().unwrap();
    let reads = disk.counters().reads;
    append(&node, 0, 2, 1);
    assert_eq!(disk.counters().reads, reads, "an append does not wait for the disk either");
    assert_eq!(log.read(Offset(0), 1 << 20, true, Offset(3)).unwrap(), newest);
}

#[test]
fn empty_logs_have_no_file_and_share_the_sync_of_their_creation() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    let files = disk.files().len();
    let syncs = disk.counters().syncs;
    for n in 0..3000 {
        node.log(n);
    }
    node.run();
    assert!(disk.files().len() <= files + 3);
    assert!(disk.counters().syncs < syncs + 10);
    let node = Node::open(&node.power_loss());
    assert_eq!(node.store.logs().len(), 3000);
}

#[test]
fn a_fresh_store_opens_with_few_syncs() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    let counters = disk.counters();
    assert!(counters.syncs + counters.dir_syncs + counters.filesystem_syncs <= 15, "{counters:?}");
    drop(node);
}

#[test]
fn one_sync_of_the_journal_makes_the_batches_of_many_logs_durable_and_notifies_each_once() {
    COMMIT_MODE.set(CommitMode::Journal);
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    // The first group after a checkpoint also syncs `journal/end`.
    node.log(0);
    node.run();
    let told: Arc<Mutex<Vec<(i32, FlushedEnd)>>> = Arc::default();
    for n in 0..20 {
        let told = told.clone();
        node.log(n).set_flush_listener(Arc::new(move |flushed| told.lock().push((n, flushed))));
        append(&node, n, 1, 2);
        append(&node, n, 2, 3);
    }
    let syncs = disk.counters().syncs;
    assert!(node.store.journal_pending_bytes() > 20 * 600);
    node.run();
    assert_eq!(disk.counters().syncs, syncs + 1);
    assert_eq!(node.store.journal_pending_bytes(), 0);
    let told = told.lock();
    assert_eq!(told.len(), 20);
    let expected = FlushedEnd { end: Offset(5), leader_epoch: LeaderEpoch(1), truncations: 0 };
    assert!(told.iter().all(|(_, flushed)| *flushed == expected));
}

#[test]
fn a_flush_from_before_a_truncation_is_not_reported() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    let told: Arc<Mutex<Vec<FlushedEnd>>> = Arc::default();
    let log = node.log(0);
    let sink = told.clone();
    log.set_flush_listener(Arc::new(move |flushed| sink.lock().push(flushed)));
    append(&node, 0, 1, 2);
    append(&node, 0, 2, 3);
    assert_eq!(log.truncate_to(Offset(2)).unwrap(), Offset(2));
    node.run();
    let expected = FlushedEnd { end: Offset(2), leader_epoch: LeaderEpoch(1), truncations: 1 };
    assert_eq!(*told.lock(), vec![expected]);
    assert_eq!(log.flushed_end(), Offset(2));
}

/// If it counted earlier, a log that comes back shorter after a power loss could become the leader.
#[test]
fn a_reset_or_a_raised_log_start_counts_as_flushed_once_it_is_durable() {
    let marks = |log: Arc<PartitionLog>| (log.log_start(), log.flushed_end(), log.log_end());
    let at = |start, flushed, end| (Offset(start), Offset(flushed), Offset(end));
    let begun_again = || {
        let node = Node::open(&SimDisk::new(1));
        append(&node, 0, 1, 2);
        append(&node, 1, 1, 2);
        node.run();
        node.log(0).reset_to(Offset(9)).unwrap();
        append(&node, 1, 2, 3);
        node.log(1).advance_log_start(Offset(5)).unwrap();
        node
    };
    let node = begun_again();
    // The log that was reset has flushed nothing: below 2 its old state may have other records than the
    // leader.
    assert_eq!((marks(node.log(0)), marks(node.log(1))), (at(9, 0, 9), at(5, 2, 5)));
    let node = Node::open(&node.power_loss());
    assert_eq!((marks(node.log(0)), marks(node.log(1))), (at(0, 2, 2), at(0, 2, 2)), "the old logs are back");

    let node = begun_again();
    node.run();
    assert_eq!((marks(node.log(0)), marks(node.log(1))), (at(9, 9, 9), at(5, 5, 5)));
    let node = Node::open(&node.power_loss());
    assert_eq!((marks(node.log(0)), marks(node.log(1))), (at(9, 9, 9), at(5, 5, 5)));
}

#[test]
fn invalid_batches_are_refused_with_specific_errors() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    let leader = |bytes: Vec<u8>| log.check_and_append(&bytes.into(), LeaderEpoch(1), NOW).map(|_| ());
    let good = batch(1, 3, 50).to_vec();
    let mut flipped = good.clone();
    flipped[80] ^= 1;
    assert!(matches!(leader(flipped.clone()), Err(AppendError::Corrupt(_))));
    assert!(matches!(leader(good[..good.len() - 1].to_vec()), Err(AppendError::Corrupt(_))));
    assert!(matches!(leader(vec![]), Err(AppendError::Invalid(_))));
    let mut config = log_config();
    config.max_message_bytes = 100;
    log.set_config(config);
    assert!(matches!(leader(good.clone()), Err(AppendError::TooLarge { max: 100, .. })));
    let follower = |bytes: &bytes::Bytes| log.append_as_follower(bytes, NOW, &[]).map(|_| ());
    assert!(matches!(follower(&flipped.into()), Err(AppendError::Corrupt(_))));
    let good = batch(1, 3, 50);
    assert!(matches!(
        follower(&stamped(&good, 5, 1)),
        Err(AppendError::NotContiguous { expected: Offset(0), found: Offset(5) })
    ));
    follower(&stamped(&good, 0, 4)).unwrap();
    assert!(
        matches!(follower(&stamped(&good, 3, 3)), Err(AppendError::Invalid(_))),
        "epochs do not decrease"
    );
    assert_eq!(log.log_end(), Offset(3));
}

/// Builds a batch that declares `count` records but has none, with a correct checksum.
fn empty_batch_of(count: i32) -> bytes::Bytes {
    let last = Offset(i64::from(count) - 1);
    let mut bytes = strandline_record::filler_batch(Offset(0), last, LeaderEpoch(-1)).to_vec();
    bytes[57..61].copy_from_slice(&count.to_be_bytes());
    let crc = strandline_record::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    bytes.into()
}

#[test]
fn a_leader_refuses_a_batch_with_fewer_records_than_its_header_declares() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    for count in [1, 2, 1000, i32::MAX] {
        let refused = log.check_and_append(&empty_batch_of(count), LeaderEpoch(1), NOW);
        assert!(matches!(refused, Err(AppendError::InvalidRecords(_))), "{count}: {refused:?}");
    }
    assert_eq!(log.log_end(), Offset(0));
}

/// Leaders of earlier releases accepted such batches, so a log may hold them.
#[test]
fn a_follower_survives_batches_that_span_more_offsets_than_an_entry_of_the_journal() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    let span = i64::from(i32::MAX);
    let batches: Vec<u8> =
        (0..5).flat_map(|n| stamped(&empty_batch_of(i32::MAX), n * span, 1).to_vec()).collect();
    log.append_as_follower(&batches.into(), NOW, &[]).unwrap();
    log.append_as_follower(&stamped(&batch(1, 3, 50), 5 * span, 1), NOW, &[]).unwrap();
    node.run();
    assert_eq!((log.log_end(), log.flushed_end()), (Offset(5 * span + 3), Offset(5 * span + 3)));
    let node = Node::open(&node.power_loss());
    let log = node.log(0);
    assert_eq!((log.log_end(), log.lost_end_mark()), (Offset(5 * span + 3), None));
    let read = log.read(Offset(5 * span), 1 << 20, true, log.log_end()).unwrap();
    assert_eq!(read.base_offset, Offset(5 * span));
}

#[test]
fn a_follower_gets_the_leaders_bytes_and_has_the_same_log() {
    let a = Node::open(&SimDisk::new(1));
    let b = Node::open(&SimDisk::new(2));
    let leader = a.log(0);
    let follower = b.log(0);
    for id in 0..12 {
        let batches = [batch(id, 2, 400), batch(100 + id, 1, 10)].concat();
        leader.check_and_append(&batches.into(), LeaderEpoch(1 + id as i32 / 4), NOW).unwrap();
    }
    while follower.log_end() < leader.log_end() {
        let read = leader.read(follower.log_end(), 700, true, leader.log_end()).unwrap();
        let appended = follower.append_as_follower(&read.bytes, NOW, &[]).unwrap();
        assert_eq!(appended.last_offset.plus(1), read.next_offset);
    }
    assert_eq!(check_consistent(&leader), check_consistent(&follower));
    // A log that is reset to an offset inside a batch accepts that whole batch.
    follower.reset_to(Offset(4)).unwrap();
    let read = leader.read(Offset(4), 700, true, leader.log_end()).unwrap();
    assert_eq!(read.base_offset, Offset(3));
    follower.append_as_follower(&read.bytes, NOW, &[]).unwrap();
    assert_eq!(follower.log_start(), Offset(4));
    b.run();
    let b = Node::open(&b.power_loss());
    assert_eq!(b.log(0).log_start(), Offset(4));
    assert_eq!(see(&b.log(0)).batches[0].base, 3);
}

#[test]
fn reads_are_whole_batches_within_the_bounds() {
    let node = Node::open(&SimDisk::new(1));
    for id in 0..10 {
        append(&node, 0, id, 3);
    }
    let log = node.log(0);
    let size = log.read(Offset(0), 1, true, Offset(30)).unwrap().bytes.len();
    // The last batches are read from memory, the first ones from the file.
    for from in [0, 27] {
        let read = |max, min_one, upto| log.read(Offset(from + 1), max, min_one, Offset(upto)).unwrap();
        let first = read(size, false, from + 3);
        assert_eq!((first.base_offset, first.next_offset), (Offset(from), Offset(from + 3)));
        assert!(read(size - 1, false, from + 3).bytes.is_empty());
        assert!(!read(size - 1, true, from + 3).bytes.is_empty());
        assert!(read(size, true, from + 2).bytes.is_empty(), "only what is wholly below the bound");
    }
    // The same result in slices; from memory there is one for each batch.
    for (from, max, upto) in
        [(0, 9 * size, 30), (24, 9 * size, 30), (24, 1, 30), (24, 1, 26), (0, 1, 2), (30, 100, 30)]
    {
        let read = log.read(Offset(from), max, true, Offset(upto)).unwrap();
        let slices = log.read_slices(Offset(from), max, Offset(upto)).unwrap();
        assert_eq!(slices.concat(), read.bytes);
        assert!(slices.iter().all(|slice| !slice.is_empty()));
    }
    assert_eq!(log.read_slices(Offset(24), 9 * size, Offset(30)).unwrap().len(), 2);
    let read = log.read(Offset(0), 2 * size - 1, false, Offset(30)).unwrap();
    assert_eq!(read.next_offset, Offset(3));
    let read = log.read(Offset(0), 9 * size, false, Offset(30)).unwrap();
    assert_eq!(read.next_offset, Offset(6), "a read ends with its segment");
    let read = log.read(Offset(24), 9 * size, false, Offset(29)).unwrap();
    assert_eq!(read.next_offset, Offset(27));
    assert!(log.read(Offset(30), 100, true, Offset(30)).unwrap().bytes.is_empty());
    for out in [-1, 31] {
        let error = log.read(Offset(out), 100, true, Offset(30)).unwrap_err();
        assert!(matches!(error, ReadError::OutOfRange { log_start: Offset(0), log_end: Offset(30) }));
    }
}

#[test]
fn memory_for_the_newest_batches_is_bounded_over_all_logs() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    for round in 0..20 {
        for n in 0..10 {
            append(&node, n, round, 1);
        }
        assert!(node.store.cached_bytes() <= 8 << 10);
    }
    let reads = disk.counters().reads;
    let log = node.log(9);
    log.read(Offset(19), 100, true, Offset(20)).unwrap();
    assert_eq!(disk.counters().reads, reads, "the newest batch is in memory");
    assert_eq!(check_consistent(&log).end, 20);
}

#[test]
fn an_idempotent_producer_is_recognised_after_every_kind_of_restart_and_after_rolls() {
    let disk = SimDisk::new(1);
    let mut node = Node::open(&disk);
    let batch = |n: i32| batch_with(n as u64, 2, 700, Some((9, 3, n * 2)), NOW);
    for n in 0..12 {
        let log = node.log(0);
        log.check_and_append(&batch(n), LeaderEpoch(1), NOW).unwrap();
        node.run();
        node = match n % 4 {
            0 => Node::open(&node.power_loss()),
            1 => Node::open(&node.kill()),
            2 => {
                node.store.close_clean(None).unwrap();
                drop(node);
                Node::open(&disk)
            }
            _ => node,
        };
        let log = node.log(0);
        for back in 0..5.min(n + 1) {
            let again = log.check_and_append(&batch(n - back), LeaderEpoch(1), NOW);
            let expected = Offset(i64::from(n - back) * 2);
            assert!(
                matches!(again, Err(AppendError::Duplicate { base_offset, .. }) if base_offset == expected),
                "{n} {back}: {again:?}"
            );
        }
        let gap = log.check_and_append(&batch(n + 2), LeaderEpoch(1), NOW);
        assert!(matches!(gap, Err(AppendError::OutOfOrderSequence { .. })), "{gap:?}");
    }
    // The state is truncated with the log: truncated batches may be written again.
    let log = node.log(0);
    log.truncate_to(Offset(20)).unwrap();
    log.check_and_append(&batch(10), LeaderEpoch(2), NOW).unwrap();
    assert_eq!(log.log_end(), Offset(22));
}

#[test]
fn directories_that_no_checkpoint_knows_are_reported_and_never_deleted() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    append(&node, 0, 1, 1);
    node.checkpoint();
    let name = format!("{:032x}-5", 0xabc);
    disk.create_dir_all(Path::new("/data/logs/lost+found")).unwrap();
    disk.create_dir_all(&Path::new("/data/logs").join(&name)).unwrap();
    let file = Path::new("/data/logs").join(&name).join("00000000000000000000-00000001.log");
    disk.write_file_atomically(&file, b"something").unwrap();
    let node = Node::open(&node.kill());
    assert_eq!(node.report.unknown, vec![name.clone(), "lost+found".to_owned()]);
    assert!(node.store.quarantine_unknown("lost+found").unwrap());
    assert!(!node.store.quarantine_unknown("lost+found").unwrap());
    assert!(disk.exists(Path::new("/data/orphaned/lost+found.0")).unwrap());
    // A log of that name starts empty, and the old bytes are kept, even if moving them failed at first.
    disk.inject(SimFault::eio(SimOp::Rename).on(&name));
    node.store.open_log(tp(5), &log_config()).unwrap_err();
    assert_eq!(append(&node, 5, 1, 1), Offset(0));
    let kept =
        Path::new("/data/orphaned").join(format!("{name}.0")).join("00000000000000000000-00000001.log");
    assert_eq!(disk.read_file(&kept, 100).unwrap(), b"something");
    node.checkpoint();
    let node = Node::open(&node.power_loss());
    assert_eq!(node.report.unknown, Vec::<String>::new());
    assert_eq!(check_consistent(&node.log(5)).end, 1);
}

#[test]
fn a_quarantined_log_is_moved_with_all_its_bytes_and_a_new_one_begins_empty() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    append(&node, 0, 1, 3);
    let log = node.log(0);
    assert!(node.store.quarantine_log(tp(0)));
    assert!(!node.store.quarantine_log(tp(0)));
    assert!(matches!(log.read(Offset(0), 1, true, Offset(3)), Err(ReadError::Deleted)));
    assert_eq!(append(&node, 0, 2, 1), Offset(0));
    node.checkpoint();
    let node = Node::open(&node.power_loss());
    assert_eq!(see(&node.log(0)).batches[0].id, 2);
    let orphans = |disk: &SimDisk| {
        let files = disk.files().into_iter();
        files.filter(|(path, len)| path.starts_with("/data/orphaned") && *len > 900).count()
    };
    assert_eq!(orphans(&disk), 1);
}

#[test]
fn a_deleted_log_refuses_appends_and_its_files_are_removed() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    append(&node, 0, 1, 3);
    node.checkpoint();
    let log = node.log(0);
    assert!(node.store.delete_log(tp(0)));
    let refused = log.check_and_append(&batch(1, 1, 1), LeaderEpoch(1), NOW);
    assert!(matches!(refused, Err(AppendError::Deleted)));
    node.run();
    assert!(!disk.dump().contains("abc-0"), "{}", disk.dump());
    let node = Node::open(&node.power_loss());
    assert_eq!(node.store.logs(), vec![]);
    assert_eq!(node.report.unknown, Vec::<String>::new());
}

#[test]
fn journal_files_are_reused_and_the_journal_does_not_grow() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    for id in 0..300 {
        append(&node, id as i32 % 3, id, 3);
        if id % 5 == 0 {
            node.run();
        }
    }
    node.run();
    let journal: Vec<_> =
        disk.files().into_iter().filter(|(path, _)| path.starts_with("/data/journal")).collect();
    assert!(journal.len() <= 4, "{journal:?}");
    assert!(journal.iter().all(|(_, len)| *len <= 56 << 10), "{journal:?}");
    let node = Node::open(&node.power_loss());
    for n in 0..3 {
        assert_eq!(check_consistent(&node.log(n)).end, 300);
    }
}

#[test]
fn the_store_works_on_real_files_and_threads() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("a/b");
    let config = || StoreConfig { reserved_bytes: 0, journal_file_bytes: 4 << 20, ..store_config() };
    let open = || {
        let host = ThreadHost::new(Arc::new(|worker, error| panic!("{worker}: {error}")));
        let (store, report) = Store::open(Arc::new(RealDisk::new()), &root, config(), &host, NOW).unwrap();
        (host, store, report)
    };
    let config_of_log = LogConfig { segment_bytes: 1 << 20, ..LogConfig::default() };
    let (host, store, _) = open();
    let flushed = Arc::new(Mutex::new(std::collections::BTreeMap::new()));
    for n in 0..4 {
        let log = store.open_log(tp(n), &config_of_log).unwrap();
        let flushed = flushed.clone();
        log.set_flush_listener(Arc::new(move |to| {
            flushed.lock().insert(n, to.end);
        }));
    }
    for id in 0..400 {
        let log = store.get(tp(id % 4)).unwrap();
        log.check_and_append(&batch(id as u64, 10, 4000), LeaderEpoch(1), NOW).unwrap();
    }
    let all = || (0..4).all(|n| flushed.lock().get(&n) == Some(&Offset(1000)));
    for _ in 0..24_000 {
        if all() {
            break;
        }
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    assert!(all(), "everything is flushed at last: {:?}", flushed.lock());
    assert!(matches!(
        Store::open(Arc::new(RealDisk::new()), &root, config(), &ManualHost::new(), NOW).map(|_| ()),
        Err(OpenError::Locked { .. })
    ));
    host.stop();
    drop((store, host));
    let (host, store, report) = open();
    assert!(!report.clean && report.damaged.is_empty() && !report.torn_tail, "{report:?}");
    for n in 0..4 {
        assert_eq!(check_consistent(&store.open_log(tp(n), &config_of_log).unwrap()).end, 1000);
    }
    store.close_clean(Some(BrokerEpoch(3))).unwrap();
    host.stop();
    drop((store, host));
    let (_host, store, report) = open();
    assert!(report.clean && report.replayed == 0, "{report:?}");
    assert_eq!(store.clean_epoch(), Some(BrokerEpoch(3)));
    for n in 0..4 {
        assert_eq!(check_consistent(&store.open_log(tp(n), &config_of_log).unwrap()).end, 1000);
    }
}

/// Simulated workers run one after the other; only real threads can interfere with a checkpoint in progress.
#[test]
fn logs_can_be_deleted_during_a_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let config = || StoreConfig { reserved_bytes: 0, journal_file_bytes: 4 << 20, ..store_config() };
    let failed = Arc::new(Mutex::new(None));
    let open = || {
        let failed = failed.clone();
        let host = ThreadHost::new(Arc::new(move |worker, error| {
            *failed.lock() = Some(format!("{worker}: {error}"));
        }));
        let (store, _) = Store::open(Arc::new(RealDisk::new()), dir.path(), config(), &host, NOW).unwrap();
        (host, store)
    };
    let (host, store) = open();
    for round in 0..20 {
        for n in 0..100 {
            let log = store.open_log(tp(n), &log_config()).unwrap();
            log.check_and_append(&batch(round, 1, 100), LeaderEpoch(1), NOW).unwrap();
        }
        store.request_checkpoint();
        std::thread::sleep(std::time::Duration::from_micros(200 * round));
        assert!((1..100).rev().all(|n| store.delete_log(tp(n))));
    }
    assert_eq!(*failed.lock(), None);
    host.stop();
    drop((store, host));
    let (_host, store) = open();
    assert_eq!(check_consistent(&store.get(tp(0)).unwrap()).end, 20);
    assert!((1..100).all(|n| store.get(tp(n)).is_none()), "what was deleted stays deleted");
    assert_eq!(store.unknown_directories(), Vec::<String>::new());
}

#[test]
fn a_read_takes_little_of_a_large_batch_that_does_not_fit() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.store.open_log(tp(0), &LogConfig::default()).unwrap();
    for (id, size) in (0..).zip([300_000, 10, 300_000, 10, 10, 600_000, 10]) {
        log.check_and_append(&batch(id, 1, size), LeaderEpoch(1), NOW).unwrap();
    }
    let before = node.disk.counters().bytes_read;
    let read = log.read(Offset(0), 1 << 20, false, log.log_end()).unwrap();
    assert_eq!(read.next_offset, Offset(5));
    assert!(node.disk.counters().bytes_read - before <= read.bytes.len() as u64 + 4096);
}

/// Regression test: the journal recorded a deletion, and replay removed the segments.
#[test]
fn a_crash_while_a_log_is_set_aside_keeps_its_records() {
    let node = Node::open(&SimDisk::new(1));
    append(&node, 0, 1, 3);
    node.checkpoint();
    assert!(node.store.quarantine_log(tp(0)));
    node.host.run_named("journal").unwrap();
    let node = Node::open(&node.power_loss());
    node.checkpoint();
    assert_eq!(check_consistent(&node.log(0)).end, 3);
}
