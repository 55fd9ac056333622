//! A damaged journal costs nothing that the segments have, and a damaged segment nothing that the journal has.

use crate::common::*;
use proptest::prelude::*;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline_effort::quick_or_whole;
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::disk::sim::UnsyncedData;
use strandline_storage::disk::{Disk, OpenMode, SimDisk};
use strandline_storage::{CommitMode, JournalCursor};

const PAGE: u64 = 4096;
const END_FILE: &str = "/data/journal/end";

#[derive(Clone, Copy, Debug)]
pub enum Corruption {
    Flip,
    Zero,
    Shorten,
    Delete,
}

pub const CORRUPTIONS: [Corruption; 4] =
    [Corruption::Flip, Corruption::Zero, Corruption::Shorten, Corruption::Delete];

impl Corruption {
    /// Damages a file at a position, or from there on.
    pub fn apply(self, disk: &SimDisk, path: &Path, at: u64) {
        let file = disk.open(path, OpenMode::ReadWrite).unwrap();
        let rest = file.len().unwrap().saturating_sub(at) as usize;
        match self {
            Corruption::Flip if rest == 0 => {}
            Corruption::Flip => disk.flip_bit(path, at, 1).unwrap(),
            Corruption::Zero => file.write_all_at(&[IoSlice::new(&vec![0; rest])], at).unwrap(),
            Corruption::Shorten => file.set_len(at).unwrap(),
            Corruption::Delete => disk.remove_file(path).unwrap(),
        }
        file.sync_data().unwrap();
        disk.sync_dir(path.parent().unwrap()).unwrap();
    }
}

/// Appends one record in a group of one page.
fn write(node: &Node, log: i32, id: u64) {
    append(node, log, id, 1);
    node.host.run_named("journal").unwrap();
}

/// Returns a store whose log 0 has five records in five groups, with its journal file and its segment.
fn five_groups(mode: CommitMode) -> (Node, PathBuf, PathBuf) {
    COMMIT_MODE.set(mode);
    let node = Node::open(&SimDisk::new(1));
    (0..5).for_each(|id| write(&node, 0, id));
    let [journal, segment] = [".journal", ".log"].map(|kind| files(&node.disk, kind).remove(0).0);
    (node, journal, segment)
}

fn batch_bytes() -> u64 {
    batch(0, 1, 300).len() as u64
}

fn lose_power(node: Node) -> SimDisk {
    node.disk.power_loss_with(UnsyncedData::Lost);
    node.disk.clone()
}

fn marks(node: &Node) -> Vec<(i32, i64)> {
    node.report.damaged.iter().map(|it| (it.tp.partition.get(), it.from.get())).collect()
}

fn ranges(node: &Node) -> Vec<(i64, i64)> {
    node.log(0).damaged_ranges().iter().map(|range| (range.start.get(), range.end.get())).collect()
}

fn readable(node: &Node) -> Vec<i64> {
    let log = node.log(0);
    let end = node.log(0).log_end();
    (0..end.get()).filter(|at| log.read(Offset(*at), 1, true, end).is_ok()).collect()
}

#[test]
fn a_bad_payload_is_taken_from_the_segment_also_in_the_last_group() {
    for (group, knows_end) in (0..5).flat_map(|group| [(group, false), (group, true)]) {
        let (node, journal, _) = five_groups(CommitMode::Journal);
        let disk = node.kill();
        Corruption::Flip.apply(&disk, &journal, group * PAGE + 400);
        if !knows_end {
            Corruption::Delete.apply(&disk, Path::new(END_FILE), 0);
        }
        let node = Node::open(&lose_power(Node::open(&disk)));
        assert_eq!((marks(&node), check_consistent(&node.log(0)).end), (vec![], 5), "group {group}");
    }
}

#[test]
fn a_lost_group_marks_no_log_if_the_segments_and_the_chains_explain_it() {
    let (node, journal, _) = five_groups(CommitMode::Journal);
    (0..3).for_each(|id| write(&node, 1, id));
    let disk = node.kill();
    Corruption::Flip.apply(&disk, &journal, 6 * PAGE + 70);
    let node = Node::open(&disk);
    assert_eq!((marks(&node), node.report.damaged_groups), (vec![], 1));
    assert_eq!([0, 1].map(|log| check_consistent(&node.log(log)).end), [5, 3]);
}

#[test]
fn a_lost_end_of_the_journal_is_noticed_and_a_crash_in_recovery_loses_nothing() {
    for (corruption, crash_after) in
        CORRUPTIONS.into_iter().flat_map(|corruption| (0..30).map(move |ops| (corruption, ops)))
    {
        let (node, journal, _) = five_groups(CommitMode::Journal);
        let disk = node.kill();
        corruption.apply(&disk, &journal, 4 * PAGE);
        disk.set_crash_at_op(disk.op_count() + crash_after);
        drop(Node::try_open(&disk));
        disk.crash();
        let node = Node::open(&disk);
        assert_eq!(marks(&node), [(0, 5)], "{corruption:?}");
        node.log(0).truncate_lost_end().unwrap();
        assert_eq!(check_consistent(&node.log(0)).end, 5);
    }
}

#[test]
fn a_missing_journal_is_noticed_after_a_power_loss_unless_the_checkpoint_covers_it() {
    for (later, expected) in [(0, vec![]), (2, vec![(0, 5)])] {
        let (node, journal, _) = five_groups(CommitMode::Journal);
        node.checkpoint();
        (0..later).for_each(|id| write(&node, 0, id));
        let disk = lose_power(node);
        Corruption::Delete.apply(&disk, &journal, 0);
        assert_eq!(marks(&Node::open(&disk)), expected);
    }
}

#[test]
fn the_segments_show_a_lost_journal_if_its_end_file_is_damaged_too() {
    let corruptions = [Corruption::Flip, Corruption::Zero, Corruption::Shorten];
    for (corruption, has_checkpoint) in
        corruptions.into_iter().flat_map(|corruption| [(corruption, false), (corruption, true)])
    {
        for mode in [CommitMode::Journal, CommitMode::Segments] {
            let (node, ..) = five_groups(mode);
            if has_checkpoint {
                node.checkpoint();
            }
            (5..7).for_each(|id| write(&node, 0, id));
            let disk = node.kill();
            for (journal, _) in files(&disk, ".journal") {
                Corruption::Zero.apply(&disk, &journal, 0);
            }
            corruption.apply(&disk, Path::new(END_FILE), 15);
            let node = Node::open(&disk);
            assert_eq!(marks(&node), [(0, 7)], "{corruption:?}, {mode:?}, checkpoint: {has_checkpoint}");
            node.log(0).truncate_lost_end().unwrap();
            assert_eq!(check_consistent(&node.log(0)).end, 7);
        }
    }
}

#[test]
fn an_end_file_with_further_bytes_still_shows_a_lost_journal() {
    let (node, journal, segment) = five_groups(CommitMode::Journal);
    let disk = node.kill();
    Corruption::Zero.apply(&disk, &journal, 4 * PAGE);
    Corruption::Shorten.apply(&disk, &segment, 4 * batch_bytes());
    disk.open(Path::new(END_FILE), OpenMode::ReadWrite).unwrap().set_len(PAGE + 1).unwrap();
    assert_eq!(marks(&Node::open(&disk)), [(0, 4)]);
}

#[test]
fn a_segment_that_a_start_has_dropped_does_not_replace_later_records() {
    let (node, ..) = five_groups(CommitMode::Journal);
    // This batch begins a new segment, and never reaches the journal.
    append(&node, 0, 99, 5);
    assert_eq!(files(&node.disk, ".log").len(), 2);
    let node = Node::open(&node.kill());
    (5..7).for_each(|id| write(&node, 0, id));
    let disk = node.kill();
    for (journal, _) in files(&disk, ".journal") {
        Corruption::Zero.apply(&disk, &journal, 0);
    }
    Corruption::Flip.apply(&disk, Path::new(END_FILE), 15);
    assert_eq!(marks(&Node::open(&disk)), [(0, 7)]);
}

#[test]
fn a_damaged_end_file_marks_no_log_if_the_journal_explains_the_segments() {
    for corruption in CORRUPTIONS {
        let (node, ..) = five_groups(CommitMode::Journal);
        let disk = node.kill();
        corruption.apply(&disk, Path::new(END_FILE), 15);
        let node = Node::open(&disk);
        assert_eq!((marks(&node), node.report.damaged_groups), (vec![], 0), "{corruption:?}");
        assert_eq!(check_consistent(&node.log(0)).end, 5);
    }
}

#[test]
fn the_segments_show_a_log_that_was_created_again_in_a_lost_end() {
    let (node, journal, _) = five_groups(CommitMode::Journal);
    node.store.delete_log(tp(0));
    node.host.run_named("journal").unwrap();
    (0..2).for_each(|id| write(&node, 0, id));
    let disk = node.kill();
    Corruption::Zero.apply(&disk, &journal, 6 * PAGE);
    Corruption::Flip.apply(&disk, Path::new(END_FILE), 15);
    assert_eq!(marks(&Node::open(&disk)), [(0, 2)]);
}

#[test]
fn a_crash_of_a_release_without_an_end_file_marks_no_log_even_if_the_next_start_crashes_too() {
    for crash_after in 0..60 {
        let (node, journal, _) = five_groups(CommitMode::Journal);
        let disk = node.kill();
        // The last append has reached only its segment.
        Corruption::Zero.apply(&disk, &journal, 4 * PAGE);
        Corruption::Delete.apply(&disk, Path::new(END_FILE), 0);
        disk.set_crash_at_op(disk.op_count() + crash_after);
        drop(Node::try_open(&disk));
        disk.crash();
        let node = Node::open(&disk);
        assert_eq!((marks(&node), check_consistent(&node.log(0)).end), (vec![], 4), "{crash_after}");
    }
}

#[test]
fn bytes_that_do_not_continue_a_log_are_kept_among_the_orphans() {
    let (node, journal, segment) = five_groups(CommitMode::Journal);
    (5..10).for_each(|id| write(&node, 0, id));
    let disk = node.kill();
    Corruption::Flip.apply(&disk, &journal, 2 * PAGE + 70);
    Corruption::Flip.apply(&disk, &segment, 2 * batch_bytes() + 100);
    let node = Node::open(&disk);
    assert_eq!(marks(&node), [(0, 2)]);
    node.log(0).truncate_lost_end().unwrap();
    node.checkpoint();
    let kept = files(&lose_power(node), "/orphaned/");
    let batches = |kind: &str| -> u64 {
        kept.iter()
            .filter(|(path, _)| path.extension().unwrap() == kind)
            .map(|(_, len)| len / batch_bytes())
            .sum()
    };
    assert_eq!(["rest", "log", "later"].map(batches), [5, 3, 7]);
}

#[test]
fn the_journal_is_replayed_behind_a_short_or_missing_segment() {
    for (corruption, from) in [(Corruption::Shorten, 3), (Corruption::Delete, 0)] {
        let (node, _, segment) = five_groups(CommitMode::Journal);
        node.checkpoint();
        (5..9).for_each(|id| write(&node, 0, id));
        let mut disk = node.kill();
        corruption.apply(&disk, &segment, 3 * batch_bytes() + 100);
        for _ in 0..2 {
            let node = Node::open(&disk);
            assert_eq!((marks(&node), ranges(&node)), (vec![], vec![(from, 5)]));
            assert_eq!(readable(&node), (0..from).chain(5..9).collect::<Vec<_>>());
            disk = lose_power(node);
        }
    }
}

#[test]
fn an_append_without_an_intact_copy_is_a_range_if_its_offsets_and_its_epoch_are_certain() {
    // Bytes 7 and 15 of a batch are in its offset and its epoch, which then only its neighbours show.
    for (bad, byte) in [(0, 200), (2, 200), (4, 200), (2, 7), (2, 15)] {
        for mode in [CommitMode::Journal, CommitMode::Segments] {
            let (node, journal, segment) = five_groups(mode);
            let disk = node.kill();
            Corruption::Flip.apply(&disk, &journal, bad as u64 * PAGE + 128 + byte);
            Corruption::Flip.apply(&disk, &segment, bad as u64 * batch_bytes() + byte);
            let node = Node::open(&lose_power(Node::open(&disk)));
            assert_eq!((marks(&node), ranges(&node)), (vec![], vec![(bad, bad + 1)]), "{mode:?} {byte}");
            assert_eq!(readable(&node), (0..5).filter(|at| *at != bad).collect::<Vec<_>>());
        }
    }
}

#[test]
fn the_epoch_of_a_bad_append_is_not_guessed() {
    let (node, _, segment) = five_groups(CommitMode::Segments);
    node.log(0).check_and_append(&batch(5, 1, 300), LeaderEpoch(5), NOW).unwrap();
    node.host.run_named("journal").unwrap();
    let disk = node.kill();
    Corruption::Flip.apply(&disk, &segment, 4 * batch_bytes() + 15);
    assert_eq!(marks(&Node::open(&disk)), [(0, 4)]);
}

#[test]
fn an_append_of_several_batches_loses_only_those_that_are_bad_in_both_copies() {
    for (in_segment, expected) in [(0, vec![]), (1, vec![(6, 7)])] {
        let (node, journal, _) = five_groups(CommitMode::Journal);
        let batches = [5, 6, 7].map(|at| stamped(&batch(0, 1, 300), at, at as i32)).concat();
        node.log(0).append_as_follower(&batches.into(), NOW, &[]).unwrap();
        node.host.run_named("journal").unwrap();
        let disk = node.kill();
        Corruption::Flip.apply(&disk, &journal, 5 * PAGE + 128 + batch_bytes() + 200);
        Corruption::Flip.apply(&disk, &files(&disk, ".log")[1].0, in_segment * batch_bytes() + 100);
        let node = Node::open(&disk);
        assert_eq!(readable(&node).len(), 8 - expected.len());
        assert_eq!((marks(&node), ranges(&node)), (vec![], expected));
    }
}

#[test]
fn a_checkpoint_is_taken_after_some_minutes_if_anything_was_written() {
    let (node, ..) = five_groups(CommitMode::Journal);
    let writes_at = |minutes: u64| {
        let before = node.disk.op_count();
        node.store.set_uptime(Duration::from_secs(60 * minutes));
        node.host.run_named("checkpoint").unwrap();
        node.disk.op_count() > before
    };
    assert_eq!([2, 3, 60].map(writes_at), [false, true, false]);
    assert_eq!(Node::open(&lose_power(node)).report.replayed, 0);
}

#[test]
fn the_scrub_replaces_a_journal_file_that_is_damaged_while_it_is_open() {
    for corruption in CORRUPTIONS {
        let (node, journal, _) = five_groups(CommitMode::Journal);
        let pass = || {
            let mut cursor = JournalCursor::default();
            std::iter::from_fn(|| node.store.scrub_journal(&mut cursor, 1)).sum::<u64>()
        };
        assert_eq!(pass(), 5 * PAGE);
        corruption.apply(&node.disk, &journal, 2 * PAGE + 400);
        assert!(pass() <= 2 * PAGE);
        // The file's name comes into use again.
        for id in 5..40 {
            node.run();
            write(&node, 0, id);
            let disk = node.disk.fork(id);
            disk.power_loss_with(UnsyncedData::Lost);
            let node = Node::open(&disk);
            assert_eq!(
                (marks(&node), check_consistent(&node.log(0)).end),
                (vec![], id as i64 + 1),
                "{corruption:?}"
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: quick_or_whole(40, 300), ..ProptestConfig::default() })]

    #[test]
    fn after_a_kill_no_damage_of_the_journal_costs_a_record(
        seed: u64,
        appends in proptest::collection::vec((0..3i32, 1..4i32, 0..2500usize, prop_oneof![9 => 0..2u8, 1 => 2..3u8, 5 => 3..5u8]), 5..40),
        corruptions in proptest::collection::vec((0..4usize, 0..3usize, 0..12u64, 0..400u64), 1..4),
    ) {
        let mut it = ModelledStore::after(seed, appends);
        // A truncation shows in the files only with the next append.
        (0..3).for_each(|log| it.append(log, 1, 10).unwrap());
        it.flush().unwrap();
        let disk = it.node.kill();
        for (corruption, file, page, byte) in corruptions {
            if let Some((path, len)) = files(&disk, ".journal").iter().cycle().nth(file) {
                CORRUPTIONS[corruption].apply(&disk, path, (page * PAGE + byte) % (len + 1));
            }
        }
        let node = Node::open(&lose_power(Node::open(&disk)));
        for (n, history) in &it.logs {
            node.log(*n).truncate_lost_end().unwrap();
            prop_assert_eq!(&Some(check_consistent(&node.log(*n))), history.current());
        }
    }
}
