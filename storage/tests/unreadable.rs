//! Reads that fail, for good or for a while: a failed read never ends a store or prevents its start, and only what
//! stays unreadable counts as damaged.

use crate::common::*;
use crate::range_repair::{ALL, find_damage, ranges, repair_from_source};
use proptest::prelude::*;
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline_effort::quick_or_whole;
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::disk::sim::{SimFault, SimOp, UnsyncedData};
use strandline_storage::disk::{Disk, OpenMode, SimDisk};
use strandline_storage::{AppendError, CommitMode, OpenError, ReadError, ScrubCursor};

const PAGE: u64 = 4096;

pub fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "log")
}

pub fn append(node: &Node, log: i32, id: u64) -> Result<Offset, AppendError> {
    let appended = node.log(log).check_and_append(&batch(id, 1, 300), LeaderEpoch(1), NOW)?;
    Ok(appended.base_offset)
}

/// Advances the uptime by this many seconds, and rechecks the suspect logs each second.
pub fn pass(node: &Node, seconds: std::ops::Range<u64>) {
    for second in seconds {
        node.store.set_uptime(Duration::from_secs(second));
        node.store.recheck_suspect_logs();
    }
}

/// Returns the disk of a store that was killed: log 0 has ten batches in several closed segments and an active one, log 1
/// has one batch. A checkpoint covers all.
pub fn checkpointed() -> SimDisk {
    let node = Node::open(&SimDisk::new(5));
    for id in 0..10 {
        node.log(0).check_and_append(&batch(id, 2, 500), LeaderEpoch(1), NOW).unwrap();
    }
    append(&node, 1, 100).unwrap();
    node.checkpoint();
    node.kill()
}

pub fn read_all(node: &Node, log: i32) -> Result<Offset, ReadError> {
    let log = node.log(log);
    let mut from = log.log_start();
    let end = log.log_end();
    while from < end {
        from = log.read(from, 1500, true, end)?.next_offset;
    }
    Ok(from)
}

#[test]
fn an_unreadable_end_of_one_log_ends_no_node_and_is_damage_after_some_time() {
    let disk = checkpointed();
    let (path, len) = files(&disk, "-0/").into_iter().rfind(|(path, _)| is_segment(path)).unwrap();
    for (index, _) in files(&disk, ".index") {
        disk.remove_file(&index).unwrap();
    }
    let peer = Node::open(&disk.fork(1));
    disk.make_unreadable(&path, len - 1, None).unwrap();
    let node = Node::open(&disk);
    assert_eq!(node.report.damaged, []);
    for second in 0..10 {
        let refused = append(&node, 0, 50);
        assert!(matches!(refused, Err(AppendError::Unreadable(_))), "{refused:?}");
        pass(&node, second..second + 1);
        append(&node, 1, 200 + second).expect("other logs continue");
        assert!(ranges(&node.log(0)).is_empty() && !node.store.is_failed());
    }
    pass(&node, 10..12);
    assert_eq!(ranges(&node.log(0)), [(16, 20)]);
    append(&node, 0, 50).expect("the log continues in a new file");
    node.run();
    assert!(!node.store.is_failed());

    // It is repaired where it cannot be read, and the next start finds a good log.
    repair_from_source(&node.log(0), &peer.log(0), false).unwrap();
    append(&node, 0, 51).unwrap();
    node.run();
    let node = Node::open(&node.power_loss());
    assert_eq!(node.report.damaged, []);
    assert_eq!(check_consistent(&node.log(0)).end, 22);
}

#[test]
fn only_logs_with_a_doubt_or_a_mark_are_suspects() {
    let disk = checkpointed();
    let node = Node::open(&disk);
    let tp = node.log(0).topic_partition();
    assert_eq!(node.store.suspect_logs(), []);
    disk.inject(SimFault::eio(SimOp::Read).on(".log").always());
    assert!(read_all(&node, 0).is_err());
    assert_eq!(node.store.suspect_logs(), [tp]);
    disk.clear_faults();
    pass(&node, 0..1);
    assert_eq!(node.store.suspect_logs(), []);

    node.log(0).mark_damaged(Offset(4));
    assert_eq!(node.store.suspect_logs(), [tp]);
    assert!(node.store.delete_log(tp));
    assert_eq!(node.store.suspect_logs(), []);
}

#[test]
fn what_comes_back_within_seconds_is_no_damage() {
    let disk = checkpointed();
    let node = Node::open(&disk);
    for (fault, seconds) in [(SimFault::eio(SimOp::Read), 6), (SimFault::enomem(SimOp::Read), 600)] {
        disk.inject(fault.on(".log").always());
        assert!(matches!(read_all(&node, 0), Err(ReadError::Failed(_))));
        assert_eq!(node.store.scrub(&mut ScrubCursor::default(), 1 << 20), []);
        let refused = append(&node, 0, 50);
        assert!(refused.is_ok() || matches!(refused, Err(AppendError::Unreadable(_))), "{refused:?}");
        pass(&node, 0..seconds);
        disk.clear_faults();
        pass(&node, seconds..seconds + 200);
        assert_eq!(ranges(&node.log(0)), []);
        assert_eq!(read_all(&node, 0).unwrap(), node.log(0).log_end());
    }
    node.run();
    assert_eq!(Node::open(&node.kill()).report.damaged, []);
}

#[test]
fn time_without_reads_does_not_make_a_failure_last() {
    let disk = checkpointed();
    let node = Node::open(&disk);
    disk.inject(SimFault::eio(SimOp::Read).on(".log").always());
    assert!(read_all(&node, 0).is_err());
    // The start has waited a minute for the other nodes, and then the process is paused.
    pass(&node, 60..62);
    pass(&node, 120..122);
    assert_eq!(ranges(&node.log(0)), []);
    pass(&node, 122..130);
    assert_ne!(ranges(&node.log(0)), []);
}

/// Something that happens to a disk.
type Change<'a> = dyn Fn(&SimDisk) + 'a;

#[test]
fn a_range_is_taken_back_when_the_bytes_are_good_again() {
    let disk = checkpointed();
    let segments = files(&disk, ".log");
    let path = &segments[1].0;
    let expected = see(&Node::open(&disk.fork(1)).log(0));
    // The disk does not return the segment for a long time, or a program has renamed it.
    let make_unreadable = |disk: &SimDisk| disk.make_unreadable(path, 0, None).unwrap();
    let heal = |disk: &SimDisk| {
        let bytes = disk.read_durable(path).unwrap();
        let file = disk.open(path, OpenMode::ReadWrite).unwrap();
        file.write_all_at(&[std::io::IoSlice::new(&bytes)], 0).unwrap();
    };
    let aside = Path::new("/data/aside");
    let hide = |disk: &SimDisk| disk.rename(path, aside).unwrap();
    let show = |disk: &SimDisk| disk.rename(aside, path).unwrap();
    let cases: [(&Change<'_>, &Change<'_>); 2] = [(&make_unreadable, &heal), (&hide, &show)];
    for (break_it, mend_it) in cases {
        for restarts in [false, true] {
            let disk = disk.fork(2);
            let mut node = Node::open(&disk);
            break_it(&disk);
            for second in 0..13 {
                let _ = read_all(&node, 0);
                pass(&node, second..second + 1);
            }
            assert_eq!(ranges(&node.log(0)), [(4, 8)]);
            mend_it(&disk);
            if restarts {
                node.run();
                node = Node::open(&node.kill());
                assert_eq!(node.report.damaged, []);
            } else {
                pass(&node, 13..80);
            }
            assert_eq!(ranges(&node.log(0)), []);
            assert_eq!(check_consistent(&node.log(0)), expected);
            append(&node, 0, 50).unwrap();
            node.run();
            let node = Node::open(&node.power_loss());
            assert_eq!(check_consistent(&node.log(0)).end, expected.end + 1);
        }
    }
}

#[test]
fn no_record_is_given_up_that_is_intact_by_then() {
    let disk = checkpointed();
    let segments = files(&disk, ".log");
    let node = Node::open(&disk);
    let first = &segments[1];
    let second = &segments[3];
    disk.flip_bit(&first.0, first.1 / 2, 1).unwrap();
    disk.flip_bit(&second.0, second.1 / 2, 1).unwrap();
    assert_eq!(find_damage(&node.log(0)), [(6, 8), (14, 16)]);
    disk.flip_bit(&first.0, first.1 / 2, 1).unwrap();
    let lost = node.log(0).accept_loss(ALL).unwrap().lost;
    assert_eq!((lost.len(), &lost[0]), (1, &(Offset(14)..Offset(16))));
    assert_eq!(read_all(&node, 0).unwrap(), Offset(20));
}

#[test]
fn a_lack_of_memory_does_not_count_towards_the_time_for_which_the_device_has_failed() {
    let disk = checkpointed();
    let node = Node::open(&disk);
    disk.inject(SimFault::enomem(SimOp::Read).on(".log").always());
    assert!(read_all(&node, 0).is_err());
    pass(&node, 0..60);
    disk.clear_faults();
    disk.inject(SimFault::eio(SimOp::Read).on(".log").always());
    pass(&node, 60..65);
    assert_eq!(ranges(&node.log(0)), []);
    pass(&node, 65..75);
    assert_eq!(ranges(&node.log(0)), [(0, 4)]);
}

#[test]
fn a_range_stays_when_another_place_can_be_read_again() {
    let disk = checkpointed();
    let segments = files(&disk, ".log");
    disk.flip_bit(&segments[3].0, segments[3].1 / 2, 1).unwrap();
    let node = Node::open(&disk);
    disk.inject(SimFault::eio(SimOp::Read).on(".log").always());
    assert!(matches!(read_all(&node, 0), Err(ReadError::Failed(_))));
    disk.clear_faults();
    assert!(matches!(read_all(&node, 0), Err(ReadError::DamagedRange { .. })));
    pass(&node, 0..100);
    assert_eq!(ranges(&node.log(0)), [(14, 16)]);
}

#[test]
fn a_log_is_whole_again_when_its_missing_segments_return() {
    COMMIT_MODE.set(CommitMode::Journal);
    let disk = checkpointed();
    let node = Node::open(&disk);
    append(&node, 0, 50).unwrap();
    node.host.run_named("journal").unwrap();
    assert_eq!(node.log(0).flushed_end(), Offset(21));
    let disk = node.kill();
    let segments = files(&disk, ".log");
    let aside = |at: usize| PathBuf::from(format!("/data/aside-{at}"));
    [1, 3].into_iter().for_each(|at| disk.rename(&segments[at].0, &aside(at)).unwrap());
    let node = Node::open(&disk);
    assert_eq!(node.log(0).damaged_ranges().len(), 2);
    node.checkpoint();
    let disk = node.kill();
    [1, 3].into_iter().for_each(|at| disk.rename(&aside(at), &segments[at].0).unwrap());
    let node = Node::open(&disk);
    assert_eq!((node.log(0).damaged_ranges(), check_consistent(&node.log(0)).end), (vec![], 21));
}

#[test]
fn a_cut_at_a_mark_keeps_the_intact_batches_behind_it() {
    let disk = checkpointed();
    let segments: Vec<_> = files(&disk, "-0/").into_iter().filter(|(path, _)| is_segment(path)).collect();
    for crash_after in (0..80).chain([10_000]) {
        let disk = disk.fork(crash_after);
        let node = Node::open(&disk);
        node.log(0).mark_damaged(Offset(6));
        pass(&node, 0..2);
        node.run();
        disk.set_crash_at_op(disk.op_count() + crash_after);
        let _ = node.log(0).truncate_lost_end();
        let _ = node.host.run_all();
        let node = Node::open(&node.power_loss());
        if node.log(0).log_end() > Offset(6) {
            assert!(crash_after < 10_000);
            node.log(0).mark_damaged(Offset(6));
            node.log(0).truncate_lost_end().unwrap();
        }
        assert_eq!(check_consistent(&node.log(0)).end, 6);
        node.checkpoint();
        let kept = files(&disk, "/orphaned/");
        for (path, len) in &segments[1..] {
            assert!(
                kept.iter().any(|(kept, size)| kept.file_name() == path.file_name() && size == len),
                "{path:?}"
            );
        }
    }
}

#[test]
fn a_closed_segment_with_an_unreadable_part_is_found_by_the_scrub_and_repaired() {
    let disk = checkpointed();
    let segments = files(&disk, ".log");
    let peer = Node::open(&disk.fork(1));
    for (at, place) in [(1, 0), (1, segments[1].1 - 1)] {
        let disk = disk.fork(at as u64);
        disk.make_unreadable(&segments[at].0, place, None).unwrap();
        let node = Node::open(&disk);
        let mut cursor = ScrubCursor::default();
        for second in 0..13 {
            assert_eq!(node.store.scrub(&mut cursor, 1 << 20), []);
            pass(&node, second..second + 1);
        }
        node.run();
        let node = Node::open(&node.kill());
        assert_eq!(ranges(&node.log(0)), [(4, 8)]);
        repair_from_source(&node.log(0), &peer.log(0), false).unwrap();
        append(&node, 0, 50).unwrap();
        node.run();
        assert!(!node.store.is_failed());
        assert_eq!(check_consistent(&Node::open(&node.kill()).log(0)).end, 21);
    }
}

#[test]
fn an_unreadable_checkpoint_is_replaced_by_its_copy() {
    let disk = checkpointed();
    let expected = see(&Node::open(&disk.fork(1)).log(0));
    for names in [&["checkpoint"][..], &["checkpoint.copy"], &["checkpoint", "checkpoint.copy"]] {
        let disk = disk.fork(2);
        for name in names {
            disk.make_unreadable(&Path::new(ROOT).join(name), 0, None).unwrap();
        }
        match Node::try_open(&disk) {
            Ok(node) => {
                assert_eq!((names.len(), node.report.damaged_checkpoints), (1, 1));
                assert_eq!(check_consistent(&node.log(0)), expected);
                assert_eq!(Node::open(&node.kill()).report.damaged_checkpoints, 0);
            }
            Err(error) => {
                assert!(matches!(error, OpenError::Unreadable { .. }) && names.len() == 2, "{error}");
            }
        }
    }
}

#[test]
fn an_unreadable_part_of_the_journal_concerns_only_the_logs_in_it() {
    COMMIT_MODE.set(CommitMode::Journal);
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    for id in 0..3 {
        for log in 0..2 {
            node.log(log).check_and_append(&batch(id, 1, 5000), LeaderEpoch(1), NOW).unwrap();
            node.host.run_named("journal").unwrap();
        }
    }
    drop(node);
    disk.power_loss_with(UnsyncedData::Lost);
    let journal = &files(&disk, ".journal")[0];
    // Each group has two pages. The second one holds only a part of a payload.
    for (group, damaged) in [(0, vec![0]), (1, vec![1]), (2, vec![0]), (5, vec![])] {
        let disk = disk.fork(group);
        disk.make_unreadable(&journal.0, (2 * group + 1) * PAGE, None).unwrap();
        let node = Node::open(&disk);
        let found: Vec<i32> = node.store.suspect_logs().iter().map(|tp| tp.partition.get()).collect();
        assert_eq!((found, node.report.torn_tail), (damaged, group == 5), "group {group}");
    }
}

/// Returns the disk of a store that was killed. Log 0 is in the checkpoint, and has two more batches in two groups of one
/// page each; log 1 is created in the third group.
fn with_three_groups() -> (SimDisk, PathBuf) {
    COMMIT_MODE.set(CommitMode::Journal);
    let node = Node::open(&SimDisk::new(1));
    append(&node, 0, 0).unwrap();
    node.store.close_clean(None).unwrap();
    let node = Node::open(&node.kill());
    for (log, id) in [(0, 1), (0, 2), (1, 3)] {
        append(&node, log, id).unwrap();
        node.host.run_named("journal").unwrap();
    }
    let disk = node.kill();
    let [(journal, len)] = &files(&disk, ".journal")[..] else { panic!("so little is one file") };
    assert_eq!(*len, 3 * PAGE);
    let journal = journal.clone();
    (disk, journal)
}

#[test]
fn an_unreadable_end_of_the_journal_is_not_taken_for_its_end() {
    for first in [0, 1] {
        let (disk, journal) = with_three_groups();
        (first..3).for_each(|page| disk.make_unreadable(&journal, page * PAGE, None).unwrap());
        let node = Node::open(&disk);
        let damaged = |node: &Node| node.report.damaged.iter().map(|it| (it.tp, it.from)).collect::<Vec<_>>();
        let expected = [(tp(0), Offset(3)), (tp(1), Offset(1))];
        assert_eq!(damaged(&node), expected, "acknowledged records may be missing");

        // The groups become readable again, and are not mixed with newer ones.
        disk.heal();
        let node = Node::open(&node.kill());
        assert_eq!(damaged(&node), expected);
        let ends = [0, 1].map(|log| node.log(log).truncate_lost_end().unwrap());
        append(&node, 0, 50).unwrap();
        node.run();
        let node = Node::open(&node.power_loss());
        assert_eq!(damaged(&node), []);
        assert_eq!([0, 1].map(|log| check_consistent(&node.log(log)).end), [ends[0].get() + 1, 1]);
    }
}

#[test]
fn a_start_that_fails_before_its_checkpoint_does_not_forget_a_lost_log() {
    let (disk, journal) = with_three_groups();
    (1..3).for_each(|page| disk.make_unreadable(&journal, page * PAGE, None).unwrap());
    disk.inject(SimFault::enospc(SimOp::Write).on("checkpoint").always());
    assert!(Node::try_open(&disk).is_err());
    disk.clear_faults();
    let node = Node::open(&disk);
    assert_eq!(node.report.damaged.iter().map(|found| found.tp).collect::<Vec<_>>(), [tp(0), tp(1)]);
    assert_eq!(node.log(1).log_end(), Offset(1));
}

#[test]
fn unreadable_blocks_that_begin_inside_the_table_of_a_group_are_not_taken_for_the_end() {
    COMMIT_MODE.set(CommitMode::Journal);
    let node = Node::open(&SimDisk::new(1));
    let mut ids = 0..;
    for appends in [1, 100, 1] {
        for id in ids.by_ref().take(appends) {
            node.log(0).check_and_append(&batch(id, 1, 30), LeaderEpoch(1), NOW).unwrap();
        }
        node.host.run_named("journal").unwrap();
    }
    let disk = node.kill();
    let [(journal, len)] = &files(&disk, ".journal")[..] else { panic!("so little is one file") };
    // The header of the second group, in the second page, stays readable.
    (2..len / PAGE).for_each(|page| disk.make_unreadable(journal, page * PAGE, None).unwrap());
    let node = Node::open(&disk);
    assert_eq!(node.report.damaged.iter().map(|found| found.tp).collect::<Vec<_>>(), [tp(0)]);
}

#[test]
fn one_unreadable_block_at_the_end_of_the_journal_is_a_torn_group() {
    let (disk, journal) = with_three_groups();
    // Nothing says any more that the last group was durable.
    disk.power_loss_with(UnsyncedData::Lost);
    disk.make_unreadable(&journal, 2 * PAGE, None).unwrap();
    let node = Node::open(&disk);
    assert_eq!(node.report.damaged, []);
    assert_eq!(check_consistent(&node.log(0)).end, 3);
}

#[test]
fn unreadable_bytes_that_the_journal_refers_to_are_damage_of_their_log() {
    COMMIT_MODE.set(CommitMode::Segments);
    let disk = SimDisk::new(1);
    let node = Node::open(&disk);
    for id in 0..3 {
        node.log(0).check_and_append(&batch(id, 1, 900), LeaderEpoch(1), NOW).unwrap();
        append(&node, 1, id).unwrap();
        node.host.run_named("journal").unwrap();
    }
    drop(node);
    disk.power_loss_with(UnsyncedData::Lost);
    let (path, _) = files(&disk, "-0/").into_iter().find(|(path, _)| is_segment(path)).unwrap();
    disk.make_unreadable(&path, 0, None).unwrap();
    let node = Node::open(&disk);
    assert_eq!(node.report.damaged.iter().map(|found| found.tp).collect::<Vec<_>>(), [tp(0)]);
    assert_eq!(check_consistent(&node.log(1)).end, 3);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: quick_or_whole(40, 150), ..ProptestConfig::default() })]

    #[test]
    fn a_store_with_unreadable_pages_opens_and_serves_nothing_wrong(
        seed: u64,
        appends in proptest::collection::vec((0..3i32, 1..4i32, 0..2500usize, 0..6u8), 5..40),
        pages in 1..5usize,
        place in prop_oneof![Just("journal/"), Just("logs/"), Just(".log"), Just(".index"), Just("checkpoint.copy")],
        power_loss: bool,
    ) {
        let it = ModelledStore::after(seed, appends);
        let logs = it.logs.clone();
        let disk = if power_loss { it.node.power_loss() } else { it.node.kill() };
        disk.make_pages_unreadable(place, pages, None);
        let mut node = Node::open(&disk);
        let mut second = 0;
        for (n, history) in &logs {
            let Some(log) = node.store.get(tp(*n)) else { continue };
            // Reads until the damage is found and repaired; there may be more than one.
            while second < 400 * (i64::from(*n) + 1) as u64 {
                second += 1;
                pass(&node, second..second + 1);
                if log.lost_end_mark().is_some() {
                    let _ = log.truncate_lost_end();
                    continue;
                }
                match read_all(&node, *n) {
                    Ok(_) => break,
                    Err(ReadError::DamagedRange { from, .. }) => drop(log.truncate_to(from)),
                    Err(ReadError::Damaged { .. } | ReadError::Failed(_)) => {}
                    Err(error) => panic!("{error}"),
                }
            }
            let found = check_consistent(&log);
            prop_assert!(history.had_all_of(&found), "log {n} came back as {found:#?}");
        }
        for n in logs.keys() {
            node.log(*n).check_and_append(&batch(5000, 1, 300), LeaderEpoch(1000), NOW).unwrap();
        }
        node.run();
        prop_assert!(!node.store.is_failed());
        node = Node::open(&node.power_loss());
        prop_assert_eq!(&node.report.damaged, &vec![]);
    }
}
