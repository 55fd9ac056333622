//! Delayed records: the times that a log accepts, how long it keeps them, and the search by time.

use crate::common::{NOW, Node, files, log_config, stamped, tp};
use bytes::Bytes;
use proptest::prelude::*;
use std::ops::Range;
use std::sync::Arc;
use strandline_effort::quick_or_whole;
use strandline_record::{
    BatchBuilder, Compression, DELIVER_AT, DecodeLimits, LeaderEpoch, Offset, ProducerEpoch, ProducerId,
    ProducerStamp, RecordHeader, SharedBatchIter, TimestampType, decode_batch, deliver_at,
};
use strandline_storage::disk::SimDisk;
use strandline_storage::{AppendError, DedupConfig, DedupKey, DueScan, FlushMode, LogConfig, PartitionLog};

const DELAY_MAX: i64 = 1_000_000;
const EPOCH: LeaderEpoch = LeaderEpoch(1);
const FIRST: (i64, Offset) = (i64::MIN, Offset(i64::MIN));
const ALL: Range<Offset> = Offset(0)..Offset(i64::MAX);

fn config() -> LogConfig {
    LogConfig { delay_max_ms: DELAY_MAX, ..log_config() }
}

fn open(config: &LogConfig) -> (Node, Arc<PartitionLog>) {
    let node = Node::open(&SimDisk::new(1));
    let log = node.store.open_log(tp(0), config).unwrap();
    (node, log)
}

fn header(name: &str, value: impl AsRef<[u8]>) -> RecordHeader {
    RecordHeader::new(name.to_owned(), Some(Bytes::copy_from_slice(value.as_ref())))
}

fn at(time_ms: i64) -> RecordHeader {
    header(DELIVER_AT, time_ms.to_string())
}

/// A record without headers, and one with these.
fn pair(timestamp_ms: i64, headers: &[RecordHeader]) -> BatchBuilder {
    let mut builder = BatchBuilder::new(Compression::Lz4);
    builder.append(NOW, Some(b"a"), None, &[]);
    builder.append(timestamp_ms, Some(b"b"), None, headers);
    builder
}

fn delayed(delays_ms: impl IntoIterator<Item = Option<i64>>) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for delay_ms in delays_ms {
        builder.append(NOW, None, Some(&[7; 100]), delay_ms.map(|ms| at(NOW + ms)).as_slice());
    }
    builder.build()
}

fn refusal(log: &Arc<PartitionLog>, batch: &Bytes) -> String {
    match log.check_and_append(batch, EPOCH, NOW) {
        Err(error @ AppendError::InvalidTimes(_)) => error.to_string(),
        other => panic!("{other:?}"),
    }
}

/// The result of `due_after`, from the records alone.
fn expected(log: &Arc<PartitionLog>, after: (i64, Offset), offsets: Range<Offset>, limit: usize) -> DueScan {
    let mut from = log.log_start();
    let mut all = Vec::new();
    while from < log.log_end() {
        let read = log.read(from, 1 << 20, true, log.log_end()).unwrap();
        from = read.next_offset;
        for batch in SharedBatchIter::new(read.bytes) {
            let decoded = decode_batch(batch.unwrap().1, DecodeLimits { max_decompressed_bytes: 1 << 20 });
            let records = decoded.unwrap().into_iter().map(Result::unwrap);
            all.extend(records.filter_map(|record| Some((deliver_at(&record).ok()??, record.offset))));
        }
    }
    all.retain(|entry| *entry > after && offsets.contains(&entry.1) && entry.1 >= log.log_start());
    let count = all.len() as u64;
    let lowest_offset = all.first().map(|entry| entry.1);
    all.sort_unstable();
    all.truncate(limit);
    DueScan { earliest: all, count, lowest_offset }
}

#[test]
fn a_time_in_another_form_is_refused_with_its_cause() {
    let (_node, log) = open(&config());
    let texts = [
        ("1700000060", "looks like seconds"),
        ("1700000060000000", "microseconds"),
        ("1700000060000000000", "nanoseconds"),
        ("60000", "a duration"),
        ("0", "a duration"),
        ("202311142213", "not in the years"),
        ("20231114221320", "not in the years"),
        ("0001700000060", "not in the years"),
        ("2023-11-14T22:14:20Z", "is a date"),
        ("1700000060000.0", "a fraction"),
        ("1700000060.25", "a fraction"),
        ("\"1700000060000\"", "quotes"),
        ("1700000060000\n", "white space"),
        ("+700000060000", "other than digits"),
        ("1.70000006E12", "other than digits"),
        ("5m", "other than digits"),
        ("", "is empty"),
    ];
    let others = [
        (vec![header(DELIVER_AT, NOW.to_be_bytes())], "is binary"),
        (vec![header(DELIVER_AT, NOW.to_le_bytes())], "is binary"),
        (vec![header(DELIVER_AT, [b'9'; 500])], "999...'"),
        (vec![RecordHeader::new(DELIVER_AT, None)], "is empty"),
        (vec![at(NOW), at(NOW + 1)], "twice"),
        (vec![header("Deliver-At", NOW.to_string())], "name it deliver-at"),
        (vec![header("deliverAt", NOW.to_string())], "name it deliver-at"),
    ];
    let all = texts.map(|(text, cause)| (vec![header(DELIVER_AT, text)], cause)).into_iter().chain(others);
    for (headers, cause) in all {
        let message = refusal(&log, &pair(NOW, &headers).build());
        assert!(message.contains("record 1 has") && message.contains(cause), "{cause}: {message}");
    }
    assert_eq!(log.log_end(), Offset(0));
    let agreeing = [at(NOW - 5), header("deliver_at", "noon"), at(NOW - 5)];
    log.check_and_append(&pair(NOW, &agreeing).build(), EPOCH, NOW).unwrap();
    assert_eq!(log.due_after(FIRST, ALL, 9).unwrap().earliest, [(NOW - 5, Offset(1))]);
}

#[test]
fn the_limit_counts_from_the_timestamp_and_from_the_present() {
    let (_node, log) = open(&config());
    let old = pair(NOW - 1, &[at(NOW + DELAY_MAX)]).build();
    let ahead = pair(NOW + 1, &[at(NOW + DELAY_MAX + 1)]).build();
    assert!(refusal(&log, &old).contains("1000001 ms after its timestamp"));
    assert!(refusal(&log, &ahead).contains("1000001 ms after the broker's time"));
    log.check_and_append(&delayed([Some(DELAY_MAX)]), EPOCH, NOW).unwrap();
    log.set_config(LogConfig { message_timestamp_type: TimestampType::LogAppendTime, ..config() });
    log.check_and_append(&old, EPOCH, NOW).unwrap();
    assert!(refusal(&log, &ahead).contains("the broker's time"));
}

#[test]
fn a_retry_is_recognized_by_a_leader_whose_clock_is_behind() {
    for dedup in [None, Some(DedupConfig { key: DedupKey::Key, window_ms: 1000 })] {
        let (_node, log) = open(&LogConfig { dedup, ..config() });
        let mut builder = pair(NOW + 5, &[at(NOW + 5 + DELAY_MAX)]);
        builder.set_producer(Some(ProducerStamp {
            id: ProducerId(1),
            epoch: ProducerEpoch(0),
            base_sequence: 0,
        }));
        let batch = builder.build();
        refusal(&log, &batch);
        log.check_and_append(&batch, EPOCH, NOW + 5).unwrap();
        let again = log.check_and_append(&batch, EPOCH, NOW).map(|outcome| outcome.written);
        assert!(matches!(again, Ok(false) | Err(AppendError::Duplicate { .. })), "{again:?}");
    }
}

#[test]
fn the_header_means_nothing_in_other_topics_or_if_a_malformed_one_was_copied() {
    let malformed = pair(NOW, &[header(DELIVER_AT, "soon")]).build();
    let (node, log) = open(&log_config());
    log.check_and_append(&malformed, EPOCH, NOW).unwrap();
    log.check_and_append(&delayed([Some(5)]), EPOCH, NOW).unwrap();
    node.run();
    assert!(!log.has_unsaved_due_times());
    assert_eq!(log.due_after(FIRST, ALL, 9).unwrap(), DueScan::default());
    let (_node, log) = open(&config());
    log.append_as_follower(&stamped(&malformed, 0, 1), NOW, &[]).unwrap();
    assert_eq!(log.due_after(FIRST, ALL, 9).unwrap(), DueScan::default());
}

#[test]
fn retention_adds_the_longest_delay_and_removes_the_times_with_their_segment() {
    let (node, log) = open(&LogConfig { retention_ms: Some(1000), ..config() });
    log.check_and_append(&delayed([Some(DELAY_MAX)]), EPOCH, NOW).unwrap();
    log.set_retention_bound(log.log_end());
    node.run();
    while log.save_due_times().unwrap() {}
    for (age_ms, kept) in [(DELAY_MAX + 1000, 1), (DELAY_MAX + 1001, 0)] {
        node.store.maintain(Some(NOW + age_ms), |_| true);
        node.checkpoint();
        assert_eq!(log.due_after(FIRST, ALL, 9).unwrap().earliest.len(), kept);
        assert_eq!(files(&node.disk, ".due").len(), kept);
    }
}

#[test]
fn a_new_leader_reads_saved_times_instead_of_records_and_replaces_damaged_ones() {
    const RECORDS: i64 = 1_000_000;
    let config = LogConfig { segment_bytes: 32 << 20, max_message_bytes: 1 << 20, ..config() };
    let (node, log) = open(&config);
    for first in (0..RECORDS).step_by(1000) {
        // Each record is the earliest so far.
        log.check_and_append(&delayed((first..first + 1000).map(|n| Some(RECORDS - n))), EPOCH, NOW).unwrap();
        node.run();
        while log.save_due_times().unwrap() {}
    }
    node.checkpoint();
    drop(log);
    let node = Node::open(&node.kill());
    let log = node.store.open_log(tp(0), &config).unwrap();
    let bytes_of_search = || {
        let before = node.disk.counters().bytes_read;
        let found = log.due_after(FIRST, ALL, 65_536).unwrap();
        assert!(found.earliest.into_iter().eq((1..=65_536).map(|n| (NOW + n, Offset(RECORDS - n)))));
        assert_eq!((found.count, found.lowest_offset), (RECORDS as u64, Some(Offset(0))));
        node.disk.counters().bytes_read - before
    };
    let small = 17 * RECORDS as u64;
    let written = node.disk.counters().bytes_written;
    assert!(bytes_of_search() < small);
    while log.save_due_times().unwrap() {}
    assert_eq!(node.disk.counters().bytes_written, written, "intact files are only read");
    node.disk.flip_bit(&files(&node.disk, ".due")[0].0, 100, 3).unwrap();
    assert!(bytes_of_search() > small);
    while log.save_due_times().unwrap() {}
    assert!(bytes_of_search() < small);
}

#[derive(Clone, Debug)]
enum Event {
    Append(Vec<Option<i64>>),
    Flush,
    Save,
    Checkpoint,
    Truncate(i64),
    AdvanceStart(i64),
    Rot,
    Kill,
    PowerLoss,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        8 => prop::collection::vec(prop::option::of(0..20i64), 1..5).prop_map(Event::Append),
        3 => Just(Event::Flush),
        4 => Just(Event::Save),
        1 => (1..9i64).prop_map(Event::Truncate),
        1 => (1..9i64).prop_map(Event::AdvanceStart),
        4 => prop::sample::select(vec![Event::Checkpoint, Event::Rot, Event::Kill, Event::PowerLoss]),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quick_or_whole(40, 256)))]

    #[test]
    fn a_search_agrees_with_the_records_after_crashes_truncations_and_bit_rot(
        seed: u64,
        flush in prop::sample::select(vec![FlushMode::Ack, FlushMode::Os]),
        steps in prop::collection::vec((event(), -1..20i64, 0..30i64, 0..60i64, 0..8usize), 1..60),
    ) {
        let config = LogConfig { flush, ..config() };
        let mut node = Node::open(&SimDisk::new(seed));
        for (event, time_ms, from, length, limit) in steps {
            let log = node.store.open_log(tp(0), &config).unwrap();
            match event {
                Event::Append(delays) => drop(log.check_and_append(&delayed(delays), EPOCH, NOW).unwrap()),
                Event::Flush => node.run(),
                Event::Save => while log.save_due_times().unwrap() {},
                Event::Checkpoint => node.checkpoint(),
                Event::Truncate(by) => _ = log.truncate_to(log.log_end().plus(-by).max(Offset(0))).unwrap(),
                Event::AdvanceStart(by) => log.advance_log_start(log.log_start().plus(by)).unwrap(),
                Event::Rot => drop(node.disk.rot(".due", 1)),
                Event::Kill => node = Node::open(&node.kill()),
                Event::PowerLoss => node = Node::open(&node.power_loss()),
            }
            let log = node.store.open_log(tp(0), &config).unwrap();
            let some = ((NOW + time_ms, Offset(length)), Offset(from)..Offset(from + length), limit);
            for (after, offsets, limit) in [some, (FIRST, ALL, usize::MAX)] {
                let found = log.due_after(after, offsets.clone(), limit).unwrap();
                prop_assert_eq!(found, expected(&log, after, offsets, limit));
            }
        }
    }
}
