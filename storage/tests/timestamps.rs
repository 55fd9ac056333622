//! The time of records: retention, and lookups by timestamp.

use crate::common::*;
use std::sync::Arc;
use strandline_record::{LeaderEpoch, Offset, TimestampType};
use strandline_storage::disk::SimDisk;
use strandline_storage::{
    CompactionConfig, Deletion, LogConfig, PartitionLog, ReadError, RecordSpan, RetentionRule, TIME_UNKNOWN,
};

const DAY: i64 = 86_400_000;

#[test]
fn retention_removes_whole_segments_by_time_and_size_but_nothing_above_its_bound() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    let log = node.log(0);
    for id in 0..10 {
        let at = NOW + id as i64 * 1000;
        log.check_and_append(&batch_with(id, 1, 1400, None, at), LeaderEpoch(1), at).unwrap();
    }
    let segment = 2;
    log.set_config(LogConfig { retention_ms: Some(10_000), ..log_config() });
    node.store.maintain(Some(NOW + 13_500), |_| true);
    assert_eq!(log.log_start(), Offset(0), "the bound is 0");
    log.set_retention_bound(Offset(10));
    node.store.maintain(Some(NOW + 13_500), |_| true);
    assert_eq!(log.log_start(), Offset(2 * segment), "records 0 to 3 are old");
    let error = log.read(Offset(0), 100, true, Offset(10)).unwrap_err();
    assert!(matches!(error, ReadError::OutOfRange { log_start: Offset(4), .. }));
    log.set_config(LogConfig { retention_bytes: Some(1500), retention_ms: None, ..log_config() });
    log.set_retention_bound(Offset(7));
    node.store.maintain(Some(NOW), |_| true);
    assert_eq!(log.log_start(), Offset(6));
    log.set_retention_bound(Offset(10));
    node.store.maintain(Some(NOW), |_| true);
    assert_eq!(log.log_start(), Offset(8));
    // All segments are deleted once they are old enough, and their files are removed.
    log.set_config(LogConfig { retention_ms: Some(10_000), ..log_config() });
    log.set_retention_bound(Offset(9));
    node.store.maintain(Some(NOW + 100_000), |_| true);
    assert_eq!(log.log_start(), Offset(9), "full followers cannot take the last record before that");
    log.set_retention_bound(Offset(10));
    node.store.maintain(Some(NOW + 100_000), |_| true);
    assert_eq!((log.log_start(), log.log_end()), (Offset(10), Offset(10)));
    assert_eq!(log.last_epoch(), Some(LeaderEpoch(1)), "the epoch is still known");
    node.checkpoint();
    assert!(!disk.files().iter().any(|(path, _)| path.to_string_lossy().ends_with(".log")));
    let node = Node::open(&node.power_loss());
    let log = node.log(0);
    assert_eq!((log.log_start(), log.log_end()), (Offset(10), Offset(10)));
    assert_eq!(append(&node, 0, 1, 1), Offset(10));
}

#[test]
fn retention_says_what_it_has_deleted_and_why() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    let log = node.log(0);
    for id in 0..10 {
        let at = NOW + id as i64 * 1000;
        log.check_and_append(&batch_with(id, 1, 1400, None, at), LeaderEpoch(1), at).unwrap();
    }
    log.set_retention_bound(log.log_end());
    let span = |from: i64, to: i64| RecordSpan {
        offsets: Offset(from)..Offset(to),
        first_ms: Some(NOW + from * 1000),
        last_ms: Some(NOW + (to - 1) * 1000),
    };
    let maintain = || node.store.maintain(Some(NOW + 13_500), |_| true);
    log.set_config(LogConfig { retention_ms: Some(10_000), ..log_config() });
    assert_eq!(maintain(), [Deletion { tp: tp(0), records: span(0, 4), rule: RetentionRule::Age(10_000) }]);
    assert_eq!(maintain(), []);
    log.advance_log_start(Offset(5)).unwrap();
    assert_eq!([5, 9].map(|end| log.records_before(Offset(end))), [None, Some(span(5, 9))]);
    // Records that cannot be read are deleted all the same.
    let (oldest, _) = disk
        .files()
        .into_iter()
        .find(|(path, _)| path.ends_with("00000000000000000004-00000003.log"))
        .unwrap();
    disk.make_unreadable(&oldest, 0, None).unwrap();
    log.set_config(LogConfig { retention_bytes: Some(1500), ..log_config() });
    let records = RecordSpan { first_ms: None, ..span(5, 8) };
    assert_eq!(maintain(), [Deletion { tp: tp(0), records, rule: RetentionRule::Size(1500) }]);
}

#[test]
fn retention_counts_from_timestamps_that_are_not_in_the_future() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    // Copied history, a producer with a wrong clock, a record without a timestamp, and a new one.
    for (id, timestamp) in [(1, NOW - 100_000), (2, NOW * 1000), (3, -1), (4, NOW + 60_000)] {
        log.check_and_append(&batch_with(id, 1, 2500, None, timestamp), LeaderEpoch(1), NOW).unwrap();
    }
    log.set_retention_bound(Offset(4));
    log.set_config(LogConfig { retention_ms: Some(60_000), ..log_config() });
    let start_at = |now| {
        node.store.maintain(Some(now), |_| true);
        log.log_start()
    };
    assert_eq!(start_at(NOW), Offset(1));
    assert_eq!(start_at(NOW + 50_000), Offset(1));
    assert_eq!(start_at(NOW + 70_000), Offset(3));
    assert_eq!(start_at(NOW + 120_001), Offset(4));
}

#[test]
fn nothing_is_deleted_for_its_age_by_a_follower_or_by_a_clock_that_may_be_wrong() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    for id in 0..4 {
        append(&node, 0, id, 10);
    }
    log.set_retention_bound(log.log_end());
    log.set_config(LogConfig { retention_ms: Some(60_000), ..log_config() });
    let years = NOW + 100_000_000_000;
    node.store.maintain(Some(years), |_| false);
    node.store.maintain(None, |_| true);
    assert_eq!(log.log_start(), Offset(0));
    // Retention by size needs no clock.
    log.set_config(LogConfig { retention_bytes: Some(1), ..log_config() });
    node.store.maintain(None, |_| false);
    let by_size = log.log_start();
    assert!(by_size > Offset(0) && by_size < log.log_end(), "{by_size}");
    log.set_config(LogConfig { retention_ms: Some(60_000), ..log_config() });
    node.store.maintain(Some(years), |tp| tp == log.topic_partition());
    assert_eq!(log.log_start(), log.log_end());
}

#[test]
fn records_recovered_while_the_clock_is_wrong_are_not_deleted_once_it_is_set() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    let config = LogConfig { retention_ms: Some(7 * DAY), ..log_config() };
    // Timestamps in the future do not count, so the times of the appends do.
    let append = |log: &Arc<PartitionLog>, id, wall_ms| {
        log.check_and_append(&batch_with(id, 1, 2500, None, NOW + DAY), LeaderEpoch(1), wall_ms).unwrap()
    };
    (0..3).for_each(|id| drop(append(&log, id, NOW)));
    node.run();
    drop(log);
    let mut disk = node.kill();
    // The second start finds the first one's checkpoint.
    for id in 3..5 {
        let node = Node::open_at(&disk, TIME_UNKNOWN);
        let log = node.log(0);
        append(&log, id, NOW - 30 * DAY);
        node.checkpoint();
        drop(log);
        disk = node.kill();
    }
    let node = Node::open_at(&disk, TIME_UNKNOWN);
    let log = node.log(0);
    assert_eq!((log.log_start(), log.log_end()), (Offset(0), Offset(5)));
    log.set_config(config);
    log.set_retention_bound(log.log_end());
    assert_eq!(node.store.newest_append_ms(), Some(0));
    node.store.set_time(Some(NOW + 3000));
    node.store.maintain(Some(NOW + 3000), |_| true);
    assert_eq!(log.log_start(), Offset(0));
    assert_eq!(node.store.newest_append_ms(), Some(NOW + 3000));
    node.store.maintain(Some(NOW + 9 * DAY), |_| true);
    assert_eq!(log.log_start(), Offset(5));
}

#[test]
fn clocks_that_are_behind_for_hours_after_a_start_make_no_record_older() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.log(0);
    // Timestamps in the future do not count, so the times of the appends do.
    let append = |log: &Arc<PartitionLog>, wall_ms| {
        log.check_and_append(&batch_with(0, 1, 2500, None, NOW + DAY), LeaderEpoch(1), wall_ms).unwrap()
    };
    (0..2).for_each(|_| drop(append(&log, NOW)));
    node.store.close_clean(None).unwrap();
    drop(log);
    let node = Node::open_at(&node.kill(), TIME_UNKNOWN);
    let log = node.log(0);
    log.set_config(LogConfig { retention_ms: Some(7 * DAY), ..log_config() });
    // The clocks are a month behind, and believed after an hour.
    let behind = NOW - 30 * DAY;
    let set = NOW + DAY / 8;
    node.store.set_time(Some(behind));
    append(&log, behind);
    log.set_retention_bound(log.log_end());
    node.store.maintain(Some(behind), |_| true);
    node.store.clocks_set_forward(30 * DAY);
    node.store.set_time(Some(set));
    node.store.maintain(Some(set), |_| true);
    assert_eq!(log.log_start(), Offset(0));
    // The same if the machines are started again after their clocks were set.
    node.store.close_clean(None).unwrap();
    drop(log);
    let node = Node::open_at(&node.kill(), TIME_UNKNOWN);
    let log = node.log(0);
    log.set_config(LogConfig { retention_ms: Some(7 * DAY), ..log_config() });
    log.set_retention_bound(log.log_end());
    node.store.set_time(Some(set));
    node.store.maintain(Some(set), |_| true);
    assert_eq!(log.log_start(), Offset(0));
    node.store.maintain(Some(NOW + 9 * DAY), |_| true);
    assert_eq!(log.log_start(), Offset(3));
}

/// Returns a store that starts after a crash, and its log, whose only segment has a record in the checkpoint, appended at
/// `first_ms`, and one in the journal. Retention is a week, by the times of the appends.
fn with_a_replayed_record(first_ms: i64) -> (Node, Arc<PartitionLog>) {
    let node = Node::open(&SimDisk::new(1));
    node.log(0).check_and_append(&batch_with(0, 1, 100, None, -1), LeaderEpoch(1), first_ms).unwrap();
    node.checkpoint();
    let config = LogConfig { retention_ms: Some(7 * DAY), segment_ms: 100 * DAY, ..log_config() };
    let log = node.store.open_log(tp(0), &config).unwrap();
    log.check_and_append(&batch_with(1, 1, 100, None, -1), LeaderEpoch(1), NOW).unwrap();
    node.host.run_named("journal").unwrap();
    drop(log);
    let node = Node::open_at(&node.kill(), TIME_UNKNOWN);
    let log = node.store.open_log(tp(0), &config).unwrap();
    log.set_retention_bound(Offset(2));
    (node, log)
}

#[test]
fn replayed_records_that_wrong_clocks_have_dated_move_with_the_clocks() {
    let (node, log) = with_a_replayed_record(NOW - 40 * DAY);
    // Nothing in the directory contradicts clocks that are a month behind.
    node.store.set_time(Some(NOW - 30 * DAY));
    node.store.clocks_set_forward(30 * DAY);
    node.store.set_time(Some(NOW + DAY));
    node.store.maintain(Some(NOW + DAY), |_| true);
    assert_eq!(log.log_start(), Offset(0));
    node.store.maintain(Some(NOW + 8 * DAY), |_| true);
    assert_eq!(log.log_start(), Offset(2));
}

#[test]
fn replayed_records_are_not_dated_before_those_of_the_checkpoint() {
    let (node, _log) = with_a_replayed_record(NOW);
    node.store.set_time(Some(NOW - 30 * DAY));
    assert_eq!(node.store.newest_append_ms(), Some(NOW));
    // That time does not move into the future when the clocks are set.
    node.store.clocks_set_forward(30 * DAY);
    node.store.set_time(Some(NOW + DAY));
    assert_eq!(node.store.newest_append_ms(), Some(NOW + DAY));
}

#[test]
fn a_clock_that_was_ahead_does_not_stop_compaction() {
    let node = Node::open(&SimDisk::new(1));
    let hour = 3_600_000;
    let compaction = Some(CompactionConfig {
        min_lag_ms: hour,
        max_lag_ms: i64::MAX,
        delete_retention_ms: hour,
        min_dirty_ppm: 500_000,
    });
    let log = node.store.open_log(tp(0), &LogConfig { compaction, ..log_config() }).unwrap();
    for _ in 0..4 {
        log.check_and_append(&batch(1, 1, 2500), LeaderEpoch(1), NOW + 1000 * hour).unwrap();
    }
    log.set_retention_bound(log.log_end());
    let passes_at = |wall_ms| {
        node.store.compact(wall_ms, 1 << 20, true);
        node.run();
        node.store.compaction_stats().passes
    };
    node.store.set_time(None);
    assert_eq!(passes_at(NOW + 2000 * hour), 0, "nothing has an age");
    node.store.set_time(Some(NOW));
    assert_eq!(passes_at(NOW), 0);
    assert_eq!(passes_at(NOW + hour), 1);
}

#[test]
fn the_largest_timestamp_belongs_to_an_existing_record() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    let log = node.log(0);
    // The records of a batch are at most a few milliseconds apart; the first batch is the newest.
    for (n, at) in [(0, 5000), (1, 2000), (2, 3000), (3, 1000)] {
        log.check_and_append(&batch_with(n, 1, 100, None, at), LeaderEpoch(1), NOW).unwrap();
    }
    for (start, newest) in [(0, Some((0, 5000))), (1, Some((2, 3000))), (3, Some((3, 1000))), (4, None)] {
        log.advance_log_start(Offset(start)).unwrap();
        let newest = newest.map(|(offset, at)| (Offset(offset), at));
        assert_eq!(log.max_timestamp(log.log_end()).unwrap(), newest, "from {start} on");
    }
}

#[test]
fn the_largest_timestamp_is_found_between_any_log_start_and_bound() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    let log = node.log(0);
    let time = |offset: i64| 1000 + offset * 5 + offset * 37 % 101;
    for n in 0..40 {
        log.check_and_append(&batch_with(n, 1, 300, None, time(n as i64)), LeaderEpoch(1), NOW).unwrap();
    }
    for start in 0..=40 {
        log.advance_log_start(Offset(start)).unwrap();
        for end in 0..=40 {
            let newest = (start..end).min_by_key(|at| -time(*at)).map(|at| (Offset(at), time(at)));
            assert_eq!(log.max_timestamp(Offset(end)).unwrap(), newest, "{start}..{end}");
        }
    }
}

#[test]
fn a_lookup_by_time_finds_the_exact_record() {
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    let log = node.log(0);
    for n in 0..40 {
        log.check_and_append(&batch_with(n, 2, 300, None, 1000 + n as i64 * 10), LeaderEpoch(1), NOW)
            .unwrap();
    }
    let check = |log: &Arc<PartitionLog>| {
        for n in 0..40 {
            let at = 1000 + n * 10;
            assert_eq!(log.offset_for_timestamp(at).unwrap(), Some((Offset(n * 2), at)));
            assert_eq!(log.offset_for_timestamp(at - 9).unwrap(), Some((Offset(n * 2), at)));
        }
        assert_eq!(log.offset_for_timestamp(1391).unwrap(), None);
        assert_eq!(log.max_timestamp(log.log_end()).unwrap(), Some((Offset(78), 1390)));
    };
    check(&log);
    node.run();
    let node = Node::open(&node.power_loss());
    check(&node.log(0));
    let log = node.log(0);
    log.truncate_to(Offset(51)).unwrap();
    assert_eq!(log.max_timestamp(log.log_end()).unwrap(), Some((Offset(48), 1240)));
    log.advance_log_start(Offset(11)).unwrap();
    assert_eq!(log.offset_for_timestamp(0).unwrap(), Some((Offset(11), 1050)));
}

#[test]
fn log_append_time_replaces_the_producers_timestamps() {
    let node = Node::open(&SimDisk::new(1));
    let config = LogConfig { message_timestamp_type: TimestampType::LogAppendTime, ..log_config() };
    let log = node.store.open_log(tp(0), &config).unwrap();
    let appended = log.check_and_append(&batch_with(1, 2, 10, None, 5), LeaderEpoch(1), NOW + 7).unwrap();
    assert_eq!(appended.log_append_time, Some(NOW + 7));
    assert_eq!(log.offset_for_timestamp(NOW).unwrap(), Some((Offset(0), NOW + 7)));
    check_consistent(&log);
}
