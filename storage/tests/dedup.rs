//! Deduplication: which records a log accepts, which it omits, and what it returns.

use crate::common::{NOW, Node, ROOT, log_config, store_config, tp};
use bytes::Bytes;
use std::path::Path;
use std::sync::Arc;
use strandline_record::{
    BatchBuilder, Compression, DecodeLimits, HEADER_BYTES, LeaderEpoch, Offset, ProducerEpoch, ProducerId,
    ProducerStamp, RecordHeader, SharedBatchIter, TopicId, TopicPartition, crc32c, decode_batch,
};
use strandline_storage::disk::SimDisk;
use strandline_storage::worker::ManualHost;
use strandline_storage::{
    AppendError, AppendOutcome, DedupConfig, DedupKey, DuplicateRecord, FlushMode, LogConfig, PartitionLog,
    Store, StoreConfig, TIME_UNKNOWN,
};
use uuid::Uuid;

pub const WINDOW: i64 = 256_000;
const LIMITS: DecodeLimits = DecodeLimits { max_decompressed_bytes: 1 << 20 };
pub const EPOCH: LeaderEpoch = LeaderEpoch(1);

fn config(key: DedupKey) -> LogConfig {
    LogConfig { dedup: Some(DedupConfig { key, window_ms: WINDOW }), ..log_config() }
}

pub fn open(node: &Node, n: i32) -> Arc<PartitionLog> {
    node.store.open_log(tp(n), &config(DedupKey::Key)).unwrap()
}

/// Builds a batch of records with these keys; each value contains the key and the record's position.
pub fn batch(keys: &[&str], stamp: Option<(i64, i32)>, codec: Compression) -> Bytes {
    let mut builder = BatchBuilder::new(codec);
    builder.set_producer(stamp.map(|(id, base_sequence)| ProducerStamp {
        id: ProducerId(id),
        epoch: ProducerEpoch(0),
        base_sequence,
    }));
    for (n, key) in keys.iter().enumerate() {
        let key = (!key.is_empty()).then_some(key.as_bytes());
        builder.append(NOW, key, Some(format!("value {n}").as_bytes()), &[]);
    }
    builder.build()
}

fn append(log: &Arc<PartitionLog>, keys: &[&str], wall_ms: i64) -> AppendOutcome {
    log.check_and_append(&batch(keys, None, Compression::None), EPOCH, wall_ms).unwrap()
}

pub fn repeats(appended: &AppendOutcome) -> Vec<(i32, i64)> {
    appended.repeats.iter().map(|DuplicateRecord { index, first }| (*index, first.get())).collect()
}

/// Reads offset and key of every record.
pub fn records(log: &Arc<PartitionLog>) -> Vec<(i64, String)> {
    let mut from = log.log_start();
    let end = log.log_end();
    let mut records = Vec::new();
    while from < end {
        let read = log.read(from, 1 << 20, true, end).unwrap();
        from = read.next_offset;
        for batch in SharedBatchIter::new(read.bytes) {
            for record in decode_batch(batch.unwrap().1, LIMITS).unwrap().iter().map(Result::unwrap) {
                let key = record.key.map(|key| String::from_utf8(key.to_vec()).unwrap());
                records.push((record.offset.get(), key.unwrap_or_default()));
            }
        }
    }
    records
}

fn owned(expected: &[(i64, &str)]) -> Vec<(i64, String)> {
    expected.iter().map(|(offset, key)| (*offset, (*key).to_owned())).collect()
}

#[test]
fn a_second_record_with_the_same_key_is_omitted_and_the_offset_of_the_first_returned() {
    for codec in
        [Compression::None, Compression::Lz4, Compression::Zstd, Compression::Gzip, Compression::Snappy]
    {
        let node = Node::open(&SimDisk::new(1));
        let log = open(&node, 0);
        assert_eq!(repeats(&append(&log, &["a", "b"], NOW)), []);
        let mixed = log.check_and_append(&batch(&["c", "a", "", "c", "d"], None, codec), EPOCH, NOW).unwrap();
        assert_eq!((mixed.base_offset, mixed.last_offset, mixed.written), (Offset(2), Offset(6), true));
        assert_eq!(repeats(&mixed), [(1, 0), (3, 2)]);
        // Without new records and without an idempotent producer, nothing is appended.
        let again = append(&log, &["d", "b"], NOW);
        assert_eq!((again.base_offset, again.last_offset, again.written), (Offset(6), Offset(6), false));
        assert_eq!((repeats(&again), log.log_end()), (vec![(0, 6), (1, 1)], Offset(7)));
        // Records without a key are never duplicates.
        assert_eq!(repeats(&append(&log, &["", ""], NOW)), []);
        let all = [(0, "a"), (1, "b"), (2, "c"), (4, ""), (6, "d"), (7, ""), (8, "")];
        assert_eq!(records(&log), owned(&all));
        assert_eq!(node.store.dedup_stats().keys, 4);
    }
}

#[test]
fn the_sequences_of_an_idempotent_producer_continue_after_omitted_records() {
    let node = Node::open(&SimDisk::new(1));
    let log = open(&node, 0);
    let send = |keys: &[&str], sequence| {
        log.check_and_append(&batch(keys, Some((7, sequence)), Compression::None), EPOCH, NOW)
    };
    send(&["a", "b"], 0).unwrap();
    assert_eq!(repeats(&send(&["a", "b", "a"], 2).unwrap()), [(0, 0), (1, 1), (2, 0)]);
    assert_eq!(log.log_end(), Offset(5), "its header stays");
    let mixed = send(&["b", "c"], 5).unwrap();
    assert_eq!((repeats(&mixed), mixed.base_offset), (vec![(0, 1)], Offset(5)));
    // The response was lost and the batch is sent again: the result is the same.
    let again = send(&["b", "c"], 5).unwrap();
    assert_eq!((repeats(&again), again.base_offset, again.written), (vec![(0, 1)], Offset(5), false));
    let whole = send(&["a", "b", "a"], 2).unwrap();
    assert_eq!(
        (repeats(&whole), whole.written, log.log_end()),
        (vec![(0, 0), (1, 1), (2, 0)], false, Offset(7))
    );
    assert!(matches!(send(&["e"], 9), Err(AppendError::OutOfOrderSequence { .. })));
    assert_eq!(repeats(&send(&["e"], 7).unwrap()), [], "what was refused is not remembered");
    assert_eq!(records(&log), owned(&[(0, "a"), (1, "b"), (6, "c"), (7, "e")]));
}

#[test]
fn a_batch_whose_keys_cannot_be_read_is_refused() {
    let node = Node::open(&SimDisk::new(1));
    let log = open(&node, 0);
    // The only record declares a larger length than it has; the checksum is correct.
    let mut bytes = batch(&["a"], None, Compression::None).to_vec();
    bytes[HEADER_BYTES] = 0x7e;
    let crc = crc32c(&bytes[HEADER_BYTES - 40..]);
    bytes[HEADER_BYTES - 44..HEADER_BYTES - 40].copy_from_slice(&crc.to_be_bytes());
    let refused = log.check_and_append(&bytes.into(), EPOCH, NOW);
    assert!(matches!(&refused, Err(AppendError::InvalidRecords(_))), "{refused:?}");
    assert_eq!((log.log_end(), node.store.dedup_stats().keys), (Offset(0), 0));
}

#[test]
fn a_header_may_be_the_key() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    log.set_config(config(DedupKey::Header("id".into())));
    let send = |headers: &[(&'static str, Option<&'static str>)]| {
        let mut builder = BatchBuilder::new(Compression::None);
        let headers: Vec<RecordHeader> =
            headers.iter().map(|(name, value)| RecordHeader::new(*name, value.map(Bytes::from))).collect();
        builder.append(NOW, Some(b"the same"), Some(b"v"), &headers);
        repeats(&log.check_and_append(&builder.build(), EPOCH, NOW).unwrap())
    };
    assert_eq!(send(&[("id", Some("1"))]), []);
    assert_eq!(send(&[("other", Some("1"))]), []);
    assert_eq!(
        send(&[("x", None), ("id", Some("1")), ("id", Some("2"))]),
        [(0, 0)],
        "the first of that name"
    );
    assert_eq!((send(&[("id", None)]), send(&[("id", None)])), (vec![], vec![]), "no value is no key");
    assert_eq!(send(&[("id", Some(""))]), []);
    assert_eq!(send(&[("id", Some(""))]), [(0, 4)], "an empty one is");
}

#[test]
fn a_key_is_forgotten_after_its_window_or_with_its_record() {
    let node = Node::open(&SimDisk::new(1));
    let log = open(&node, 0);
    append(&log, &["a"], NOW);
    append(&log, &["b"], NOW + WINDOW / 2);
    assert_eq!(repeats(&append(&log, &["a"], NOW + WINDOW - 1)), [(0, 0)]);
    assert_eq!(repeats(&append(&log, &["a"], NOW + WINDOW)), []);
    assert_eq!(repeats(&append(&log, &["a", "b"], NOW + WINDOW)), [(0, 2), (1, 1)]);
    log.advance_log_start(Offset(2)).unwrap();
    assert_eq!(repeats(&append(&log, &["a", "b"], NOW + WINDOW)), [(0, 2)]);
    // Truncated records do not count.
    log.truncate_to(Offset(2)).unwrap();
    assert_eq!(repeats(&append(&log, &["a", "b"], NOW + WINDOW)), []);
    log.reset_to(Offset(50)).unwrap();
    assert_eq!(append(&log, &["a"], NOW + WINDOW).base_offset, Offset(50));
}

#[test]
fn a_busy_log_does_not_take_the_protection_from_the_others() {
    let store_config = StoreConfig { dedup_keys_max: 1000, ..store_config() };
    let host = ManualHost::new();
    let disk = Arc::new(SimDisk::new(1));
    let (store, _) = Store::open(disk, Path::new(ROOT), store_config, &host, NOW).unwrap();
    let open = |n| store.open_log(tp(n), &config(DedupKey::Key)).unwrap();
    let quiet = open(0);
    let busy = open(1);
    append(&quiet, &["old"], NOW);
    append(&quiet, &["new"], NOW + WINDOW / 2);
    for n in 0..1500 {
        let wall_ms = NOW + WINDOW / 4 + n * WINDOW / 4000;
        append(&busy, &[&format!("key {n}")], wall_ms);
        host.run_all().unwrap();
    }
    assert!(store.dedup_stats().keys <= 1000);
    assert_eq!(repeats(&append(&quiet, &["new", "old"], NOW + WINDOW * 3 / 4)), [(0, 1)], "the oldest went");
    assert_eq!(repeats(&append(&busy, &["key 1499", "key 0"], NOW + WINDOW * 3 / 4)), [(0, 1499)]);
}

#[test]
fn the_topic_with_the_most_keys_loses_them_first_after_expired_ones() {
    let store_config = StoreConfig { dedup_keys_max: 1000, ..store_config() };
    let host = ManualHost::new();
    let disk = Arc::new(SimDisk::new(1));
    let (store, _) = Store::open(disk, Path::new(ROOT), store_config, &host, NOW).unwrap();
    let open = |topic, partition| {
        let tp = TopicPartition { topic: TopicId(Uuid::from_u128(topic)), ..tp(partition) };
        store.open_log(tp, &config(DedupKey::Key)).unwrap()
    };
    let write = |log: &Arc<PartitionLog>, number: usize, wall_ms| {
        let appended = append(log, &[&format!("key {number}")], wall_ms);
        host.run_all().unwrap();
        appended.written
    };
    let idle = open(1, 0);
    let quiet = open(2, 0);
    let busy: Vec<_> = (0..10).map(|partition| open(3, partition)).collect();
    assert!((0..300).all(|number| write(&idle, number, NOW)));
    let later_ms = NOW + 2 * WINDOW;
    assert!((0..200).all(|number| write(&quiet, number, later_ms)));

    // Each partition of the busy topic has fewer keys than the quiet one, and newer ones.
    assert!((0..700).all(|number| write(&busy[number % 10], number, later_ms + 10)));
    assert_eq!(store.dedup_stats().forgotten_early, 0, "the expired keys have made room");
    assert!((700..1500).all(|number| write(&busy[number % 10], number, later_ms + 20)));
    assert!(store.dedup_stats().forgotten_early >= 700);
    assert!((0..200).all(|number| !write(&quiet, number, later_ms + 30)), "the quiet topic has all its keys");
}

#[test]
fn a_follower_knows_what_its_leader_knew() {
    let node = Node::open(&SimDisk::new(1));
    let leader = open(&node, 0);
    let follower = open(&node, 1);
    assert!(follower.catch_up_dedup(1, NOW).unwrap(), "from here on it goes along");
    for round in 0..5 {
        append(&leader, &["a", &format!("b{round}"), "c"], NOW + round);
        let read = leader.read(follower.log_end(), 1 << 20, true, leader.log_end()).unwrap();
        follower.append_as_follower(&read.bytes, NOW + round, &[]).unwrap();
    }
    assert_eq!(records(&leader), records(&follower));
    assert!(!follower.dedup_is_behind());
    let asked = ["a", "b0", "b4", "c", "new"];
    assert_eq!(repeats(&append(&leader, &asked, NOW + 9)), repeats(&append(&follower, &asked, NOW + 9)));
}

/// A replica that was added, or was down for long, must not treat old keys as new ones.
#[test]
fn a_follower_that_copies_an_old_log_forgets_its_keys_when_the_leader_does() {
    let node = Node::open(&SimDisk::new(1));
    let leader = open(&node, 0);
    let follower = open(&node, 1);
    append(&leader, &["a"], NOW);
    append(&leader, &["b", "", "c"], NOW + 5 * WINDOW);
    append(&leader, &["d"], NOW + 5 * WINDOW + WINDOW / 2);
    follower.catch_up_dedup(1, NOW).unwrap();
    let mut wall_ms = NOW + 5 * WINDOW + WINDOW * 3 / 4;
    while follower.log_end() < leader.log_end() {
        let from = follower.log_end();
        let upto = leader.log_end();
        let ages = leader.key_ages(from, upto, wall_ms);
        follower
            .append_as_follower(&leader.read(from, 1, true, upto).unwrap().bytes, wall_ms, &ages)
            .unwrap();
    }
    assert_eq!(records(&leader), records(&follower));
    assert_eq!(repeats(&append(&follower, &["a", "b", "c", "d"], wall_ms)), [(1, 1), (2, 3), (3, 4)]);
    wall_ms += WINDOW / 2;
    assert_eq!(repeats(&append(&follower, &["b", "d"], wall_ms)), [(1, 4)]);
}

#[test]
fn after_a_start_records_are_refused_until_the_window_has_been_read() {
    let node = Node::open(&SimDisk::new(1));
    let log = open(&node, 0);
    let value = "v".repeat(600);
    for round in 0..4000 {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.append(NOW, Some(format!("key {round}").as_bytes()), Some(value.as_bytes()), &[]);
        // Records older than the window are not read again.
        let wall_ms = if round < 1000 { NOW - WINDOW } else { NOW };
        log.check_and_append(&builder.build(), EPOCH, wall_ms).unwrap();
        node.run();
    }
    drop(log);
    let disk = node.kill();
    let node = Node::open(&disk);
    let log = open(&node, 0);
    assert!(log.dedup_is_behind());
    let first = log.check_and_append(&batch(&["key 3999"], None, Compression::None), EPOCH, NOW);
    assert!(matches!(first, Err(AppendError::KeysNotRead)), "{first:?}");
    let mut pieces = 0;
    while !log.catch_up_dedup(100_000, NOW).unwrap() {
        pieces += 1;
    }
    assert!(pieces > 10, "{pieces}");
    assert!(!log.dedup_is_behind());
    let known = repeats(&append(&log, &["key 3999", "key 1010", "key 0"], NOW));
    assert_eq!(known, [(0, 3999), (1, 1010)]);
    let keys = node.store.dedup_stats().keys;
    assert!((3000..3020).contains(&keys), "{keys}: the window and the rest of its first segment");
}

/// Appends records that are much longer than their keys.
fn append_long(log: &Arc<PartitionLog>, node: &Node, rounds: std::ops::Range<i32>) {
    let value = "v".repeat(900);
    for round in rounds {
        let mut builder = BatchBuilder::new(Compression::None);
        let header = RecordHeader::new("id", Some(Bytes::from(format!("id {}", round / 2))));
        builder.append(NOW, Some(format!("key {round}").as_bytes()), Some(value.as_bytes()), &[header]);
        log.check_and_append(&builder.build(), EPOCH, NOW).unwrap();
        node.run();
    }
}

#[test]
fn a_start_reads_saved_keys_instead_of_records() {
    for clean in [false, true] {
        let config = LogConfig { segment_bytes: 1 << 20, ..config(DedupKey::Key) };
        let node = Node::open(&SimDisk::new(1));
        let log = node.store.open_log(tp(0), &config).unwrap();
        append_long(&log, &node, 0..3000);
        while log.save_keys().unwrap() {}
        // The store leaves these files to the kernel's write-back.
        strandline_storage::disk::Disk::sync_filesystem(&node.disk, crate::common::ROOT.as_ref()).unwrap();
        append_long(&log, &node, 3000..3100);
        if clean {
            node.store.close_clean(None).unwrap();
        }
        drop(log);
        let node = Node::open(&node.power_loss());
        let log = node.store.open_log(tp(0), &config).unwrap();
        // An append reads a megabyte of records at most.
        let known = repeats(&append(&log, &["key 0", "key 2999", "key 3000", "key 3099", "new"], NOW));
        assert_eq!(known, [(0, 0), (1, 2999), (2, 3000), (3, 3099)], "clean: {clean}");
        let files = |kind| {
            let files = node.disk.files().into_iter().map(|(path, _)| path.to_string_lossy().into_owned());
            files.filter(|path| path.ends_with(kind)).count()
        };
        assert!(files(".keys") > 2);
        log.advance_log_start(log.log_end()).unwrap();
        node.checkpoint();
        assert_eq!((files(".log"), files(".keys")), (0, 0), "they go with their segments");
    }
}

#[test]
fn a_busy_log_does_not_keep_the_caller_that_saves_keys() {
    let node = Node::open(&SimDisk::new(1));
    let log = open(&node, 0);
    for round in 0..5 {
        append(&log, &[&format!("key {round}")], NOW);
        node.run();
        assert!(!log.save_keys().unwrap(), "what arrives next waits for the next call");
    }
    assert!(!log.has_unsaved_keys());
}

#[test]
fn the_keys_of_records_that_a_power_loss_took_are_new() {
    for flush in [FlushMode::Ack, FlushMode::Os] {
        for seed in 0..20 {
            let node = Node::open(&SimDisk::new(seed));
            let config = LogConfig { flush, ..config(DedupKey::Key) };
            let log = node.store.open_log(tp(0), &config).unwrap();
            append(&log, &["a"], NOW);
            node.checkpoint();
            append(&log, &["b", "c"], NOW);
            while log.save_keys().unwrap() {}
            drop(log);
            let node = Node::open(&node.power_loss());
            let log = node.store.open_log(tp(0), &config).unwrap();
            let end = log.log_end().get();
            append(&log, &["d", "e"], NOW);
            while log.save_keys().unwrap() {}
            drop(log);
            let node = Node::open(&node.kill());
            let log = node.store.open_log(tp(0), &config).unwrap();
            let lost = if end == 1 { vec![(0, 0)] } else { vec![(0, 0), (1, 1)] };
            assert_eq!(repeats(&append(&log, &["a", "b"], NOW)), lost, "{flush:?}, seed {seed}");
        }
    }
}

#[test]
fn a_change_of_the_setting_refuses_no_record() {
    let node = Node::open(&SimDisk::new(1));
    let large = |config| LogConfig { segment_bytes: 1 << 16, ..config };
    let log = node.store.open_log(tp(0), &large(config(DedupKey::Key))).unwrap();
    append_long(&log, &node, 0..3000);
    log.set_config(LogConfig {
        dedup: Some(DedupConfig { key: DedupKey::Key, window_ms: 2 * WINDOW }),
        ..log_config()
    });
    assert_eq!(repeats(&append(&log, &["key 7"], NOW + WINDOW + 1)), [(0, 7)]);
    log.set_config(config(DedupKey::Header("id".into())));
    let send = |key: &str, id: &'static str| {
        let mut builder = BatchBuilder::new(Compression::None);
        let header = RecordHeader::new("id", Some(Bytes::from(id)));
        builder.append(NOW, Some(key.as_bytes()), Some(b"v"), &[header]);
        repeats(&log.check_and_append(&builder.build(), EPOCH, NOW).unwrap())
    };
    assert!(log.dedup_is_behind() && !log.lacks_keys());
    assert_eq!(
        (send("key 8", "id 99999"), send("another", "id 8")),
        (vec![(0, 8)], vec![]),
        "the old key counts"
    );
    while !log.catch_up_dedup(100_000, NOW).unwrap() {}
    assert_eq!(
        (send("key 8", "id 99999"), send("third", "id 9")),
        (vec![], vec![(0, 19)]),
        "the new key counts"
    );
    // A topic that gets its first key accepts records as before until the keys are known.
    let log = node.store.open_log(tp(1), &large(log_config())).unwrap();
    append_long(&log, &node, 0..3000);
    log.set_config(config(DedupKey::Key));
    assert_eq!(repeats(&append(&log, &["key 5"], NOW)), []);
    // Other changes meanwhile refuse no record either.
    assert!(!log.catch_up_dedup(100_000, NOW).unwrap());
    log.set_config(LogConfig { retention_ms: Some(WINDOW), ..config(DedupKey::Key) });
    assert_eq!(repeats(&append(&log, &["key 6"], NOW)), []);
    log.set_config(LogConfig {
        dedup: Some(DedupConfig { key: DedupKey::Key, window_ms: 2 * WINDOW }),
        ..log_config()
    });
    assert_eq!(repeats(&append(&log, &["key 7"], NOW)), []);
    while !log.catch_up_dedup(100_000, NOW).unwrap() {}
    assert_eq!(repeats(&append(&log, &["key 5"], NOW)), [(0, 3000)]);
}

#[test]
fn known_keys_stay_known_while_the_clock_is_wrong_after_a_start() {
    let month = 30 * 86_400_000;
    for wrong in [NOW - month, NOW + month] {
        let node = Node::open(&SimDisk::new(1));
        let log = open(&node, 0);
        append(&log, &["a"], NOW - 3 * WINDOW);
        for key in ["b", "c"] {
            append(&log, &[key, &"long".repeat(700)], NOW);
        }
        node.run();
        drop(log);
        let node = Node::open_at(&node.kill(), TIME_UNKNOWN);
        let log = open(&node, 0);
        while !log.catch_up_dedup(500, wrong).unwrap() {}
        assert_eq!(repeats(&append(&log, &["b", "new"], wrong)), [(0, 1)]);
        assert_eq!(log.key_ages(Offset(0), log.log_end(), wrong), [], "ages are unknown, too");
        // The clock is set.
        node.store.set_time(Some(NOW + 3000));
        let asked = ["b", "c", "new"];
        assert_eq!(repeats(&append(&log, &asked, NOW + 3000)), [(0, 1), (1, 3), (2, 6)]);
        assert_eq!(repeats(&append(&log, &asked, NOW + 3000 + WINDOW)), []);
    }
}

#[test]
fn keys_stay_known_when_all_clocks_are_set_forward() {
    let node = Node::open(&SimDisk::new(1));
    let log = open(&node, 0);
    append(&log, &["a"], NOW);
    let set = NOW + 30 * 86_400_000;
    node.store.clocks_set_forward(set - NOW);
    assert_eq!(repeats(&append(&log, &["a"], set)), [(0, 0)]);
    node.store.set_time(Some(set));
    assert_eq!(repeats(&append(&log, &["a"], set + 1000)), [(0, 0)]);
    assert_eq!(repeats(&append(&log, &["a"], set + 2 * WINDOW)), []);
}
