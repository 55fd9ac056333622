//! Compaction, case by case: which records are kept and which are removed.

use crate::common::{NOW, Node, log_config, stamped, tp};
use crate::keyed::{
    KeyedLog, LIMITS, Put, TOMBSTONES_MS, batch, config, files, headers, keyed, read_all, roll, rounds,
};
use strandline_record::{
    BatchHeader, Compression, LeaderEpoch, Offset, SharedBatchIter, decode_batch, filler_batch,
};
use strandline_storage::disk::{Disk, SimDisk};
use strandline_storage::{AppendError, CompactionConfig, LogConfig, ReadError};

#[test]
fn the_last_record_of_each_key_stays_at_its_offset_and_the_next_checkpoint_removes_old_files() {
    let mut it = keyed();
    rounds(&mut it, 0..5, 20);
    let before = files(&it.node.disk, "log");
    let size = it.log().size_bytes();
    it.compact().unwrap();
    it.check();
    let compacted_to = it.log().compacted_to().get();
    assert!(compacted_to > 80, "all but the active segment: {compacted_to}");
    let below: Vec<_> = read_all(&it.log()).into_iter().filter(|seen| seen.offset < compacted_to).collect();
    assert_eq!(below.len(), 5);
    assert!(it.log().size_bytes() < size / 4);
    it.checkpoint().unwrap();
    let after = files(&it.node.disk, "log");
    assert_eq!(
        after.iter().filter(|name| before.contains(name)).count(),
        1,
        "only the active one: {after:?}"
    );
    let stats = it.node.store.compaction_stats();
    assert_eq!((stats.passes > 0, stats.errors, stats.last_pass_ms), (true, 0, Some(NOW)));
    assert_eq!(stats.records_removed, compacted_to as u64 - 5);
    assert!(stats.bytes_read > 0 && stats.bytes_written > 0);
    // The same after a restart.
    let disk = it.node.disk.clone();
    disk.crash();
    let it = it.reopen(&disk);
    assert_eq!(it.log().compacted_to().get(), compacted_to, "it is not done again");
}

#[test]
fn a_read_that_begins_in_a_gap_continues_after_it() {
    let mut it = keyed();
    rounds(&mut it, 0..5, 20);
    it.compact().unwrap();
    let log = it.log();
    let all = read_all(&log);
    for from in 0..log.log_end().get() {
        let mut position = Offset(from);
        let expected = all.iter().find(|seen| seen.offset >= from).expect("the last record stays");
        let found = loop {
            let read = log.read(position, 100, true, log.log_end()).unwrap();
            assert!(read.next_offset > position, "every read comes forward");
            let records = SharedBatchIter::new(read.bytes).flat_map(|item| {
                decode_batch(item.unwrap().1, LIMITS).unwrap().into_iter().map(Result::unwrap)
            });
            if let Some(record) = records.into_iter().find(|record| record.offset.get() >= from) {
                break record.offset.get();
            }
            position = read.next_offset;
        };
        assert_eq!(found, expected.offset);
    }
}

#[test]
fn a_read_of_records_skips_batches_without_any_across_segments() {
    let mut it = keyed();
    // The last records of a batch are removed, so that some offsets are after its last record.
    it.append(&[(7, false), (1, false), (2, false)], Compression::Lz4, None).unwrap();
    rounds(&mut it, 0..5, 60);
    it.compact().unwrap();
    let log = it.log();
    let mut empty_segments = 0;
    let all = read_all(&log);
    for from in 0..log.log_end().get() {
        let expected = all.iter().find(|seen| seen.offset >= from).expect("the last record stays");
        for max_bytes in [1, 300, 1 << 20] {
            let read = log.read_records(Offset(from), max_bytes, true, log.log_end()).unwrap();
            let mut first = None;
            let mut last = Offset(0);
            for item in SharedBatchIter::new(read.bytes) {
                let (header, batch) = item.unwrap();
                assert!(header.count() > 0 && header.base_offset() >= last, "from {from}: {header:?}");
                last = header.next_offset();
                let decoded = decode_batch(batch, LIMITS).unwrap();
                let mut offsets = decoded.iter().map(|record| record.unwrap().offset.get());
                first = first.or(offsets.find(|offset| *offset >= from));
            }
            assert_eq!(first, Some(expected.offset), "from {from}");
            assert!(read.next_offset >= last);
        }
        let plain = log.read(Offset(from), 1 << 20, true, log.log_end()).unwrap();
        empty_segments +=
            usize::from(SharedBatchIter::new(plain.bytes).all(|item| item.unwrap().0.count() == 0));
    }
    assert!(empty_segments > 50, "a plain read ends with such a segment");
}

#[test]
fn a_read_of_records_before_a_gap_up_to_the_log_end_is_empty_and_says_where_the_gap_ends() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.store.open_log(tp(0), &log_config()).unwrap();
    let puts = [Put { key: 1, value: Some(1) }];
    log.check_and_append(&batch(&puts, Compression::None, None, NOW), LeaderEpoch(1), NOW).unwrap();
    for (base, last) in [(1, 4), (5, 9)] {
        let filler = filler_batch(Offset(base), Offset(last), LeaderEpoch(1));
        log.append_as_follower(&filler, NOW, &[]).unwrap();
    }
    let read = |from, upto| {
        let read = log.read_records(Offset(from), 1 << 20, true, Offset(upto)).unwrap();
        (read.bytes.is_empty(), read.next_offset.get())
    };
    assert_eq!(read(0, 10), (false, 10));
    assert_eq!(read(2, 10), (true, 10));
    assert_eq!(read(2, 7), (true, 5), "the second one is not completely below the bound");
    assert_eq!(read(10, 10), (true, 10));
}

#[test]
fn a_long_gap_is_read_once_in_large_pieces_and_forgotten_when_the_log_is_truncated() {
    const END: i64 = 2_001;
    let node = Node::open(&SimDisk::new(1));
    let log = node.store.open_log(tp(0), &LogConfig { segment_bytes: 1 << 20, ..log_config() }).unwrap();
    let record = batch(&[Put { key: 1, value: Some(1) }], Compression::None, None, NOW);
    log.check_and_append(&record, LeaderEpoch(1), NOW).unwrap();
    for offset in 1..END {
        log.append_as_follower(&filler_batch(Offset(offset), Offset(offset), LeaderEpoch(1)), NOW, &[])
            .unwrap();
        if offset % 100 == 0 {
            node.run();
        }
    }
    let read = |from| {
        let before = node.disk.counters().reads;
        let read = log.read_records(Offset(from), 1, true, log.log_end()).unwrap();
        (read.bytes.is_empty(), read.next_offset.get(), node.disk.counters().reads - before)
    };
    let (is_empty, next, reads) = read(1);
    assert!(is_empty && next == END && (1..10).contains(&reads), "{next} after {reads} reads");
    assert_eq!((read(1), read(700)), ((true, END, 0), (true, END, 0)));
    let cached = log.read_cached_records(Offset(1), 1, true, log.log_end()).unwrap();
    assert_eq!(cached.map(|read| read.next_offset.get()), Some(END));
    assert!(!read(0).0, "the record before the gap");
    let below = log.read_records(Offset(1), 1, true, Offset(50)).unwrap();
    assert_eq!(below.next_offset.get(), 50, "the bound holds within the gap");

    log.truncate_to(Offset(1_000)).unwrap();
    for _ in 1_000..END {
        log.check_and_append(&record, LeaderEpoch(2), NOW).unwrap();
        node.run();
    }
    let (is_empty, next, _) = read(1);
    assert_eq!((is_empty, next), (false, 1_001));
    log.advance_log_start(Offset(500)).unwrap();
    let deleted = log.read_records(Offset(1), 1, true, log.log_end());
    assert!(matches!(deleted, Err(ReadError::OutOfRange { .. })), "{deleted:?}");
}

#[test]
fn runs_of_removed_batches_become_one_filler_and_epochs_keep_their_ends() {
    let mut it = keyed();
    for _ in 0..4 {
        rounds(&mut it, 0..5, 8);
        it.epoch += 1;
    }
    let log = it.log();
    let ends: Vec<_> = (0..5).map(|epoch| log.end_of_epoch(LeaderEpoch(epoch))).collect();
    for _ in 0..2 {
        it.compact().unwrap();
        assert_eq!((0..5).map(|epoch| log.end_of_epoch(LeaderEpoch(epoch))).collect::<Vec<_>>(), ends);
        it.check();
        rounds(&mut it, 0..5, 8);
    }
    it.compact().unwrap();
    it.checkpoint().unwrap();
    let headers = headers(&log);
    let fillers = headers.iter().filter(|header| header.is_filler()).count();
    // There is one filler between two remaining batches, more only where an epoch or a segment begins.
    let most = read_all(&log).len() + 5 + files(&it.node.disk, "log").len();
    assert!((5..=most).contains(&fillers), "{fillers} fillers of 200 batches");
    assert!(headers.len() < 60);
}

#[test]
fn rewritten_batches_keep_codec_offsets_producer_and_timestamps() {
    for codec in Compression::ALL {
        let mut it = keyed();
        it.append(&[(1, false), (2, false), (3, true), (4, false)], codec, Some(1)).unwrap();
        it.append(&[(1, false), (4, false)], codec, Some(1)).unwrap();
        roll(&mut it);
        let before = headers(&it.log());
        it.compact().unwrap();
        it.check();
        let after = headers(&it.log());
        assert_eq!((after[0].count(), before[0].count()), (2, 4), "{codec}");
        assert_eq!(after[0].compression(), codec);
        for (before, after) in before.iter().zip(&after).take(2) {
            assert_eq!(before.base_offset(), after.base_offset());
            assert_eq!(before.last_offset(), after.last_offset());
            assert_eq!(before.producer(), after.producer());
            assert_eq!(before.last_sequence(), after.last_sequence());
            assert_eq!(before.leader_epoch(), after.leader_epoch());
        }
        assert_eq!(after[0].delete_horizon(), Some(NOW + TOMBSTONES_MS));
        assert_eq!(after[1], before[1], "nothing of it went");
    }
}

#[test]
fn a_tombstone_is_removed_when_its_retention_time_after_the_first_pass_is_over() {
    let mut it = keyed();
    let there = |it: &KeyedLog| read_all(&it.log()).iter().filter(|seen| seen.key == 1).count();
    it.append(&[(1, false), (2, false)], Compression::None, None).unwrap();
    it.append(&[(1, true)], Compression::None, None).unwrap();
    it.now += 10 * TOMBSTONES_MS;
    assert_eq!(there(&it), 2);
    for (waited, left) in [(0, 1), (TOMBSTONES_MS - 1, 1), (TOMBSTONES_MS, 0)] {
        let begun = NOW + 10 * TOMBSTONES_MS;
        it.now = begun + waited;
        roll(&mut it);
        it.compact().unwrap();
        it.check();
        assert_eq!(there(&it), left, "after {waited} ms");
    }
}

#[test]
fn a_tombstone_stays_until_every_replica_has_it() {
    let mut it = keyed();
    let log = it.log();
    for key in 0..4 {
        it.append(&[(key, false)], Compression::None, None).unwrap();
    }
    for key in 0..4 {
        it.append(&[(key, true)], Compression::None, None).unwrap();
    }
    for bound in [0, 0, 0, 6, 8] {
        roll(&mut it);
        it.now += TOMBSTONES_MS;
        log.set_retention_bound(log.flushed_end());
        log.set_tombstone_bound(Offset(bound));
        it.node.store.compact(it.now, 1 << 30, true);
        it.node.run();
        let left: Vec<i64> = read_all(&log).iter().map(|seen| seen.offset).filter(|at| *at < 8).collect();
        assert_eq!(left, (bound.max(4)..8).collect::<Vec<_>>(), "held by all up to {bound}");
    }
}

#[test]
fn records_at_and_above_the_high_watermark_are_not_touched() {
    let mut it = keyed();
    rounds(&mut it, 0..2, 100);
    let log = it.log();
    let before = headers(&log);
    for bound in [0, 1, 57, 120] {
        log.set_retention_bound(Offset(bound));
        it.node.store.compact(NOW, 1 << 30, true);
        it.node.run();
        assert!(log.compacted_to().get() <= bound);
        let of = |headers: &[BatchHeader]| {
            headers.iter().filter(|header| header.base_offset().get() >= bound).copied().collect::<Vec<_>>()
        };
        assert_eq!(of(&headers(&log)), of(&before));
    }
    assert!(log.compacted_to() > Offset::ZERO);
}

#[test]
fn producers_stay_known_after_their_records_are_removed() {
    let mut it = keyed();
    for _ in 0..12 {
        for producer in 0..3 {
            it.append(&[(1, false), (2, false)], Compression::Lz4, Some(producer)).unwrap();
        }
    }
    roll(&mut it);
    roll(&mut it);
    it.compact().unwrap();
    let emptied = headers(&it.log()).into_iter().filter(|header| header.count() == 0 && !header.is_filler());
    assert!(emptied.count() >= 14, "the last five of each of three producers, of which one has records left");
    it.checkpoint().unwrap();
    let disk = it.node.disk.clone();
    disk.crash();
    // After a restart the state of the producers comes from the batches alone.
    for (path, _) in disk.files() {
        if path.extension().is_some_and(|extension| extension == "index") {
            disk.remove_file(&path).unwrap();
        }
    }
    let next: Vec<_> = it.producers.iter().map(|(id, (sequence, _, _))| (*id, *sequence)).collect();
    let it = it.reopen(&disk);
    for (id, sequence) in next {
        let puts = [Put { key: 1, value: Some(1) }];
        let gap = batch(&puts, Compression::None, Some((id, sequence + 1)), NOW);
        let refused = it.log().check_and_append(&gap, LeaderEpoch(it.epoch), NOW);
        assert!(matches!(refused, Err(AppendError::OutOfOrderSequence { .. })), "{refused:?}");
        let next = batch(&puts, Compression::None, Some((id, sequence)), NOW);
        it.log().check_and_append(&next, LeaderEpoch(it.epoch), NOW).unwrap();
    }
}

#[test]
fn records_without_a_key_are_refused_and_older_ones_are_kept() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    let keyless = |codec| {
        let mut builder = strandline_record::BatchBuilder::new(codec);
        builder.append(NOW, Some(b"key"), Some(b"value"), &[]);
        builder.append(NOW, None, Some(b"value"), &[]);
        builder.build()
    };
    let plain = LogConfig { compaction: None, ..config() };
    let log = node.store.open_log(tp(0), &plain).unwrap();
    for _ in 0..30 {
        log.check_and_append(&keyless(Compression::None), LeaderEpoch(1), NOW).unwrap();
    }
    log.set_config(config());
    for codec in Compression::ALL {
        let end = log.log_end();
        match log.check_and_append(&keyless(codec), LeaderEpoch(1), NOW) {
            Err(AppendError::InvalidRecords(records)) => {
                assert_eq!(records.iter().map(|record| record.index).collect::<Vec<_>>(), [1]);
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(log.log_end(), end);
    }
    node.run();
    log.set_retention_bound(log.log_end());
    node.store.compact(NOW, 1 << 30, true);
    node.run();
    let headers = headers(&log);
    assert_eq!(headers.len(), 30, "each has a record without a key");
    assert!(headers.iter().filter(|header| header.count() == 1).count() > 20);
}

#[test]
fn a_batch_that_decompresses_to_too_much_is_refused() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    let log = node.store.open_log(tp(0), &config()).unwrap();
    let mut bomb = strandline_record::BatchBuilder::new(Compression::Zstd);
    bomb.append(NOW, Some(b"key"), Some(&vec![0; 65 << 20]), &[]);
    let refused = log.check_and_append(&bomb.build(), LeaderEpoch(1), NOW);
    assert!(matches!(&refused, Err(AppendError::Invalid(why)) if why.contains("decompress")), "{refused:?}");
}

#[test]
fn a_tombstone_stays_after_a_batch_that_cannot_be_decoded() {
    let mut it = keyed();
    let log = it.log();
    log.set_config(LogConfig { compaction: None, ..config() });
    let mut bomb = strandline_record::BatchBuilder::new(Compression::Zstd);
    bomb.append(NOW, Some(&[1]), Some(&vec![0; 65 << 20]), &[]);
    // Leaders refuse such a batch, but a log of an earlier release may hold one.
    log.append_as_follower(&stamped(&bomb.build(), 0, 1), NOW, &[]).unwrap();
    log.set_config(config());
    it.append(&[(1, true)], Compression::None, None).unwrap();
    it.append(&[(2, true)], Compression::None, None).unwrap();
    for _ in 0..3 {
        roll(&mut it);
        it.now += 2 * TOMBSTONES_MS;
        it.compact().unwrap();
    }
    let headers = headers(&log);
    assert_eq!(
        (headers[0].base_offset(), headers[0].count()),
        (Offset(0), 1),
        "it cannot be opened and stays"
    );
    assert_eq!(headers[1].delete_horizon(), Some(NOW + 3 * TOMBSTONES_MS), "over, and yet it is there");
    assert_eq!((headers[1].base_offset(), headers[1].count()), (Offset(1), 1));
}

#[test]
fn lookups_by_time_find_the_remaining_records() {
    let mut it = keyed();
    rounds(&mut it, 0..5, 20);
    it.compact().unwrap();
    let log = it.log();
    let all = read_all(&log);
    for timestamp in NOW..NOW + 100 {
        let expected = all.iter().find(|seen| seen.timestamp >= timestamp);
        let found = log.offset_for_timestamp(timestamp).unwrap().map(|(offset, at)| (offset.get(), at));
        assert_eq!(found, expected.map(|seen| (seen.offset, seen.timestamp)));
    }
    let newest = all.iter().max_by_key(|seen| seen.timestamp).unwrap();
    assert_eq!(log.max_timestamp(log.log_end()).unwrap(), Some((Offset(newest.offset), newest.timestamp)));
}

#[test]
fn retention_and_scrub_work_on_compacted_logs() {
    let mut it = keyed();
    rounds(&mut it, 0..5, 30);
    it.compact().unwrap();
    rounds(&mut it, 0..5, 30);
    assert_eq!(it.node.store.scrub(&mut Default::default(), 1 << 30), vec![]);
    let log = it.log();
    log.set_config(LogConfig { retention_ms: Some(500), ..config() });
    log.set_retention_bound(log.flushed_end());
    it.node.store.maintain(Some(NOW + 10_000), |_| true);
    assert!(log.log_start() > Offset(150), "{}", log.log_start());
    it.check();
}

#[test]
fn records_are_compacted_after_the_minimum_and_before_the_maximum_lag() {
    let mut it = keyed();
    rounds(&mut it, 0..5, 20);
    let log = it.log();
    let compaction = CompactionConfig {
        min_lag_ms: 100,
        max_lag_ms: i64::MAX,
        delete_retention_ms: 86_400_000,
        min_dirty_ppm: 0,
    };
    let lagging = LogConfig { compaction: Some(compaction), ..config() };
    let compacted_at = |it: &KeyedLog, config: &LogConfig, now| {
        log.set_config(config.clone());
        log.set_retention_bound(log.flushed_end());
        it.node.store.maintain(Some(now), |_| true);
        it.node.store.compact(now, 1 << 30, true);
        it.node.run();
        log.compacted_to()
    };
    assert_eq!(compacted_at(&it, &lagging, NOW + 99), Offset::ZERO);
    assert!(compacted_at(&it, &lagging, NOW + 100) > Offset::ZERO);
    // Too little is dirty until a record has waited for too long; then the active segment is rolled, too.
    rounds(&mut it, 0..1, 2);
    let compaction = CompactionConfig { max_lag_ms: 1000, min_dirty_ppm: 1_000_000, ..compaction };
    let overdue = LogConfig { compaction: Some(compaction), ..config() };
    let before = log.compacted_to();
    assert_eq!(compacted_at(&it, &overdue, NOW + 1000), before);
    assert_eq!(compacted_at(&it, &overdue, NOW + 1001), log.log_end());
    it.check();
}

#[test]
fn logs_without_the_compact_policy_are_not_touched() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.store.open_log(tp(0), &log_config()).unwrap();
    let puts = [Put { key: 1, value: Some(1) }];
    for _ in 0..100 {
        log.check_and_append(&batch(&puts, Compression::None, None, NOW), LeaderEpoch(1), NOW).unwrap();
    }
    node.run();
    log.set_retention_bound(log.log_end());
    node.store.compact(NOW, 1 << 30, true);
    node.run();
    assert_eq!(node.store.compaction_stats(), Default::default());
    assert_eq!(read_all(&log).len(), 100);
}
