//! Transactions in one log: markers, the last stable offset, aborted transactions, and what deletion and compaction do
//! to them.

use crate::common::{NOW, Node, files, log_config};
use crate::keyed::headers;
use crate::transactional::{TransactionalLog, batch};
use bytes::Bytes;
use std::path::Path;
use std::time::Duration;
use strandline_record::TransactionOutcome::{Aborted, Committed};
use strandline_record::{
    AbortedTransaction, LeaderEpoch, Marker, Offset, ProducerEpoch, ProducerId, TransactionNumber,
};
use strandline_storage::disk::Disk;
use strandline_storage::{
    AppendError, BackupBatches, CompactionConfig, DedupConfig, DedupKey, LogConfig, ReadError,
};

const DAY_MS: i64 = 86_400_000;
/// Long enough for producers to expire.
const TWO_DAYS: Duration = Duration::from_secs(2 * 86_400);

/// A log with one batch in each segment.
fn open() -> TransactionalLog {
    TransactionalLog::open(1, LogConfig { segment_bytes: 1, retention_ms: None, ..log_config() })
}

fn compacted() -> TransactionalLog {
    let compaction = CompactionConfig { delete_retention_ms: 1_000, min_dirty_ppm: 0, ..Default::default() };
    TransactionalLog::open(1, LogConfig { compaction: Some(compaction), ..open().config })
}

fn key(key: u8) -> [(u8, bool); 1] {
    [(key, false)]
}

/// Adds a dirty segment, and compacts everything before the active one.
fn pass(it: &mut TransactionalLog, held_by_all: i64) {
    it.write(None, &key(200));
    it.write(None, &key(200));
    it.replicate(0);
    it.compact(held_by_all, 1 << 30);
    it.check();
}

fn markers(it: &TransactionalLog) -> Vec<i64> {
    headers(&it.log())
        .iter()
        .filter(|header| header.is_control())
        .map(|header| header.base_offset().get())
        .collect()
}

fn append(it: &TransactionalLog, bytes: &Bytes) -> Result<(), AppendError> {
    it.log().check_and_append(bytes, LeaderEpoch(it.epoch), NOW).map(|_| ())
}

#[test]
fn a_transaction_holds_the_last_stable_offset_until_its_marker_is_below_the_high_watermark() {
    let mut it = open();
    it.write(None, &key(0));
    assert!(!it.log().has_transactions());
    it.write(Some(1), &key(1));
    it.write(Some(2), &key(2));
    it.end(1, Committed, true);
    it.end(2, Aborted, true);
    let log = it.log();
    assert_eq!([0, 1, 2, 3, 4, 5].map(|end| log.last_stable_offset(Offset(end)).get()), [0, 1, 1, 1, 2, 5]);
    let aborted =
        AbortedTransaction { producer: ProducerId(2), first_offset: Offset(2), marker_offset: Offset(4) };
    assert_eq!(log.aborted(Offset(0)..Offset(2)).unwrap(), []);
    assert_eq!(log.aborted_cached(Offset(2)..Offset(3)).unwrap(), Some(vec![aborted]));
    it.replicate(0);
    let it = it.restart(Node::power_loss, 0);
    assert_eq!(it.log().aborted_cached(Offset(2)..Offset(3)).unwrap(), None);
    assert_eq!(it.log().aborted(Offset(2)..Offset(3)).unwrap(), [aborted]);
}

#[test]
fn nothing_else_gets_into_an_open_transaction() {
    let mut it = open();
    it.write(Some(1), &key(0));
    let one = |epoch, sequence, transactional| batch(&[(0, None)], Some((1, epoch, sequence)), transactional);
    for other in [one(0, 1, false), one(1, 0, false), one(1, 0, true)] {
        let refused = append(&it, &other);
        assert!(matches!(refused, Err(AppendError::TransactionOpen { .. })), "{refused:?}");
    }
    let mixed = Bytes::from([one(0, 1, true), one(0, 2, false)].concat());
    let number = TransactionNumber(1);
    let marker = Marker { producer: ProducerId(1), epoch: ProducerEpoch(0), outcome: Committed, number };
    for invalid in [mixed, marker.to_batch(NOW)] {
        assert!(matches!(append(&it, &invalid), Err(AppendError::Invalid(_))));
    }
    it.end(1, Committed, true);
    assert!(matches!(append(&it, &one(0, 1, true)), Err(AppendError::ProducerFenced { .. })));
    assert!(matches!(
        append(&it, &one(1, 1, true)),
        Err(AppendError::OutOfOrderSequence { expected: 0, .. })
    ));
    // A marker of an older epoch does not let that epoch in again.
    it.log().append_marker(&marker, LeaderEpoch(1), NOW).unwrap();
    assert!(matches!(append(&it, &one(0, 0, true)), Err(AppendError::ProducerFenced { .. })));
    append(&it, &one(1, 0, false)).unwrap();
}

#[test]
fn a_replica_that_began_at_a_marker_lets_its_producer_continue() {
    let mut it = open();
    it.write(Some(1), &key(0));
    let marker = it.end(1, Committed, false);
    it.log().advance_log_start(Offset(marker)).unwrap();
    let (_node, copy) = it.copy();
    let offer = |epoch, sequence| {
        copy.check_and_append(&batch(&[(0, None)], Some((1, epoch, sequence)), true), LeaderEpoch(2), NOW)
    };
    assert!(matches!(offer(1, 1), Err(AppendError::OutOfOrderSequence { expected: 0, .. })));
    assert!(copy.has_only_markers_of(ProducerId(1)));
    offer(0, 1).unwrap();
    assert!(!copy.has_only_markers_of(ProducerId(1)));
    assert!(matches!(offer(0, 3), Err(AppendError::OutOfOrderSequence { expected: 2, .. })));
}

#[test]
fn the_cached_last_stable_offset_loads_nothing() {
    let mut it = open();
    it.write(Some(1), &key(0));
    it.node.run();
    let it = it.restart(Node::kill, 0);
    let log = it.log();
    assert_eq!(log.cached_last_stable_offset(Offset(1)), None);
    log.prepare_append().unwrap();
    assert_eq!(log.cached_last_stable_offset(Offset(1)), Some(Offset(0)));
}

#[test]
fn a_log_with_idempotency_keys_accepts_markers_but_no_transactional_records() {
    let mut it = open();
    it.write(Some(1), &key(7));
    it.config.dedup = Some(DedupConfig { key: DedupKey::Key, window_ms: DAY_MS });
    it.log().set_config(it.config.clone());
    let refused = append(&it, &batch(&[(8, None)], Some((1, 0, 1)), true));
    assert!(matches!(refused, Err(AppendError::TransactionWithDedup)), "{refused:?}");
    it.end(1, Aborted, true);
    it.log().catch_up_dedup(usize::MAX, NOW).unwrap();
    let again = it.log().check_and_append(&batch(&[(7, Some(1))], None, false), LeaderEpoch(1), NOW).unwrap();
    assert!(again.written, "the aborted record suppresses nothing");
}

#[test]
fn only_producers_with_nothing_undecided_expire() {
    let mut it = open();
    it.write(Some(1), &key(0));
    it.end(2, Committed, false);
    it.end(3, Committed, false);
    it.replicate(1);
    it.node.store.set_uptime(TWO_DAYS);
    it.node.store.maintain(Some(NOW), |_| true);
    let known = it.log().producers(9).unwrap();
    let known: Vec<_> =
        known.iter().map(|p| (p.id.get(), p.first_open_offset, p.last_number.is_some())).collect();
    assert_eq!(known, [(1, Some(Offset(0)), false), (3, None, true)]);
}

#[test]
fn retention_waits_for_the_last_stable_offset_and_for_confirmations_but_delete_records_does_not() {
    let mut it = TransactionalLog::open(1, LogConfig { retention_bytes: Some(0), ..open().config });
    let start_after_retention = |it: &mut TransactionalLog| {
        it.replicate(0);
        it.node.store.maintain(Some(NOW), |_| true);
        it.log().log_start().get()
    };
    it.write(None, &key(0));
    it.write(Some(1), &key(1));
    it.write(None, &key(2));
    let mut it = it.restart(Node::kill, 0);
    it.write(None, &key(3));
    assert!(start_after_retention(&mut it) <= 1);
    let marker = it.end(1, Aborted, true);
    it.log().set_unconfirmed_marker(Some(Offset(marker)));
    let first = it.write(Some(1), &key(4));
    it.write(Some(1), &key(5));
    assert_eq!(start_after_retention(&mut it), marker);
    assert!(matches!(it.log().aborted(Offset(0)..Offset(1)), Err(ReadError::OutOfRange { .. })));
    it.log().set_unconfirmed_marker(None);
    assert_eq!(start_after_retention(&mut it), first);
    it.log().advance_log_start(Offset(first + 1)).unwrap();
    assert_eq!(it.log().last_stable_offset(Offset(first + 2)), Offset(first + 1));
}

#[test]
fn new_formats_are_written_only_once_there_are_transactions() {
    let magics = |it: &TransactionalLog| {
        it.node.checkpoint();
        let indexes = files(&it.node.disk, ".index").into_iter().map(|(path, _)| path);
        let paths = indexes.chain([Path::new("/data/checkpoint").to_owned()]);
        let magic = |path: &Path| it.node.disk.read_file(path, 1 << 20).unwrap()[..8].to_vec();
        paths.map(|path| String::from_utf8(magic(&path)).unwrap()).collect::<Vec<_>>()
    };
    let mut it = open();
    append(&it, &batch(&[(0, None)], Some((9, 0, 0)), false)).unwrap();
    it.write(None, &key(0));
    assert_eq!(magics(&it), ["SLINDEX1", "SLCHECK1"]);
    it.write(Some(1), &key(0));
    it.write(Some(1), &key(0));
    assert_eq!(magics(&it), ["SLINDEX1", "SLINDEX1", "SLINDEX2", "SLCHECK2"]);
}

#[test]
fn a_damaged_marker_is_never_taken_for_a_missing_one() {
    let mut it = open();
    it.write(Some(1), &key(0));
    let marker = it.end(1, Aborted, false);
    it.write(Some(1), &key(1));
    it.end(1, Committed, false);
    it.replicate(0);
    it.node.checkpoint();
    let (path, _) = files(&it.node.disk, ".log").remove(1);
    let mut bytes = it.node.disk.read_file(&path, 1 << 20).unwrap();
    // The bit of control batches.
    bytes[22] ^= 1 << 5;
    it.node.disk.write_file_atomically(&path, &bytes).unwrap();
    let it = it.restart(Node::kill, u64::MAX);
    let log = it.log();
    assert!(matches!(log.aborted(Offset(0)..Offset(1)), Err(ReadError::DamagedRange { .. })));
    assert_eq!(crate::range_repair::ranges(&log), [(marker, marker + 1)]);
    assert_eq!(log.accept_loss(Offset(0)..Offset(4)).unwrap().aborted.len(), 1);
    assert_eq!(log.last_stable_offset(Offset(4)), Offset(4));
    assert_eq!(Vec::from_iter(crate::transactional::read_committed(&log, 4, 1 << 20).into_keys()), [2]);
}

#[test]
fn a_restored_batch_opens_no_transaction() {
    let it = open();
    let log = it.log();
    let batches = batch(&[(0, Some(1))], Some((1, 0, 0)), true);
    let backup = BackupBatches { batches, base: Offset(0), end: Offset(2), producer: ProducerId(9) };
    log.append_backup(log.check_backup(&backup).unwrap(), LeaderEpoch(1), NOW).unwrap();
    assert!(!log.has_transactions());
}

#[test]
fn aborted_and_open_records_supersede_nothing() {
    let mut it = compacted();
    it.write(None, &key(1));
    it.write(None, &key(2));
    let aborted = it.write(Some(1), &[(1, true)]);
    it.end(1, Aborted, false);
    it.write(Some(2), &key(2));
    pass(&mut it, 0);
    assert_eq!(it.check().into_keys().collect::<Vec<_>>(), [0, 1]);
    let emptied = headers(&it.log())[aborted as usize];
    assert_eq!((emptied.count(), emptied.last_sequence()), (0, Some(0)));
    it.end(2, Committed, true);
    pass(&mut it, 0);
    assert!(!it.check().contains_key(&1));
}

#[test]
fn a_marker_outlives_its_records_and_waits_for_every_replica() {
    let mut it = compacted();
    let mut transaction = |id, outcome| {
        it.write(Some(1), &key(id));
        it.end(1, outcome, true)
    };
    let all = [(1, Committed), (2, Committed), (3, Aborted), (2, Committed), (4, Aborted)];
    let all = all.map(|(id, outcome)| transaction(id, outcome));
    let [with_records, _, aborted, superseding, last] = all;
    pass(&mut it, i64::MAX);
    it.now += 999;
    pass(&mut it, i64::MAX);
    assert_eq!(markers(&it), all, "too young");
    it.now += 1;
    pass(&mut it, all[1]);
    assert_eq!(markers(&it), all, "a replica lacks it");
    pass(&mut it, i64::MAX);
    assert_eq!(markers(&it), [with_records, aborted, superseding, last]);
    it.now += 7 * DAY_MS;
    pass(&mut it, i64::MAX);
    assert_eq!(markers(&it), [with_records, superseding, last]);
    it.node.checkpoint();
    // The indexes before the lost one still show the transactions of the removed markers as open.
    for lost in (0..12).map(|n| u64::MAX << n).rev() {
        it = it.restart(Node::kill, lost);
        it.check();
        let state = it.log().producer_transaction(ProducerId(1)).unwrap().unwrap();
        assert_eq!(
            (state.epoch.get(), state.open, state.last_ended.map(|(_, at)| at.get())),
            (5, None, Some(last))
        );
    }
}

#[test]
fn an_old_index_does_not_reopen_a_transaction_whose_marker_was_removed() {
    let mut it = compacted();
    it.write(Some(1), &key(1));
    it.end(1, Committed, true);
    it.write(Some(2), &key(1));
    it.end(2, Committed, true);
    pass(&mut it, i64::MAX);
    it.node.store.set_uptime(TWO_DAYS);
    it.now += 2 * DAY_MS;
    it.node.store.maintain(Some(it.now), |_| true);
    pass(&mut it, i64::MAX);
    assert_eq!(markers(&it), [3]);
    it.node.checkpoint();
    let it = it.restart(Node::kill, u64::MAX << 1);
    assert_eq!(it.log().open_transactions().unwrap(), []);
}

#[test]
fn a_compaction_between_a_read_and_its_aborted_transactions_repeats_the_read() {
    let mut it = compacted();
    it.write(Some(1), &key(1));
    it.end(1, Aborted, true);
    it.write(None, &key(2));
    it.replicate(0);
    let log = it.log();
    let (read, aborted) = log
        .read_with_aborted(|| {
            let read = log.read(Offset(0), 1, true, Offset(3));
            it.compact(0, 1 << 30);
            read
        })
        .unwrap();
    assert!(strandline_record::BatchHeader::parse(&read.bytes).unwrap().is_filler() && aborted.is_empty());
}
