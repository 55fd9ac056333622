//! Flipped bits and missing files: damage is found, marked durably and repaired, and no wrong byte is ever
//! served.

use crate::common::*;
use crate::range_repair::{find_damage, ranges, repair_from_source};
use proptest::prelude::*;
use std::path::Path;
use strandline_effort::quick_or_whole;
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::disk::sim::UnsyncedData;
use strandline_storage::disk::{Disk, OpenMode, SimDisk};
use strandline_storage::{CommitMode, OpenError, ReadError, RecoveryReport, ScrubCursor};

/// Returns a store with a checkpoint and one log: ten batches of two records in several closed segments and
/// an active one.
fn checkpointed() -> ModelledStore {
    let mut it = ModelledStore::open(&SimDisk::new(5)).expect("it opens");
    for _ in 0..10 {
        it.append(0, 2, 500).unwrap();
    }
    it.flush().unwrap();
    it.checkpoint().unwrap();
    it
}

#[test]
fn a_flipped_bit_in_a_segment_is_noticed_by_the_reader_marked_durably_and_repaired() {
    let it = checkpointed();
    let disk = it.node.kill();
    let segments = files(&disk, ".log");
    assert!(segments.len() > 2);
    let peer = Node::open(&disk.fork(1));
    disk.flip_bit(&segments[1].0, segments[1].1 / 2 + 40, 3).unwrap();

    let node = Node::open(&disk);
    assert_eq!(node.report.damaged, vec![], "a start does not read whole segments");
    let log = node.log(0);
    let mut from = Offset(0);
    let end = log.log_end();
    let damaged_from = loop {
        match log.read(from, 4000, true, end) {
            Ok(read) => from = read.next_offset,
            Err(ReadError::DamagedRange { from, .. }) => break from,
            Err(error) => panic!("{error}"),
        }
    };
    assert_eq!(damaged_from, from, "everything before the damage was served");
    assert!(Offset(0) < from && from < end);
    assert_eq!(log.read(from.plus(2), 1, true, end).unwrap().base_offset, from.plus(2), "and so is the rest");
    for log in [&log, &peer.log(0)] {
        log.check_and_append(&batch(99, 1, 1), LeaderEpoch(9), NOW).unwrap();
    }

    node.run();
    let node = Node::open(&node.power_loss());
    assert_eq!((node.log(0).lost_end_mark(), ranges(&node.log(0))), (None, vec![(6, 8)]));
    assert_eq!(node.store.suspect_logs(), [tp(0)]);
    assert_eq!(repair_from_source(&node.log(0), &peer.log(0), false).unwrap().offsets, 2);
    node.run();
    assert_eq!(check_consistent(&Node::open(&node.power_loss()).log(0)), see(&peer.log(0)));
}

#[test]
fn the_scrub_finds_damage_in_closed_segments_within_its_budget() {
    let it = checkpointed();
    let disk = it.node.kill();
    let segments = files(&disk, ".log");
    disk.flip_bit(&segments[2].0, segments[2].1 - 10, 0).unwrap();
    let node = Node::open(&disk);
    let mut cursor = ScrubCursor::default();
    let mut found = Vec::new();
    let mut calls = 0;
    while found.is_empty() {
        found = node.store.scrub(&mut cursor, 1000);
        calls += 1;
        assert!(calls < 100, "the scrub comes around");
    }
    assert!(calls > 2, "one call reads no more than it may");
    assert_eq!(found[0].tp, tp(0));
    assert_eq!(ranges(&node.log(0)), [(found[0].from.get(), found[0].to.get())]);
}

#[test]
fn a_step_of_the_scrub_opens_few_small_logs() {
    let node = Node::open(&SimDisk::new(1));
    for n in 0..20 {
        node.log(n).check_and_append(&batch(0, 1, 10), LeaderEpoch(1), NOW).unwrap();
    }
    let mut cursor = ScrubCursor::default();
    for next in [Some((tp(16), Offset::ZERO)), None] {
        assert_eq!(node.store.scrub(&mut cursor, 256 << 10), []);
        assert_eq!(cursor.position(), next);
    }
}

#[test]
fn the_scrub_advances_with_a_budget_below_the_interval_of_the_index() {
    let node = Node::open(&SimDisk::new(1));
    let config = strandline_record::LogConfig { index_interval_bytes: 1 << 20, ..log_config() };
    let log = node.store.open_log(tp(0), &config).unwrap();
    for id in 0..20 {
        log.check_and_append(&batch(id, 1, 300), LeaderEpoch(1), NOW).unwrap();
    }
    let mut cursor = ScrubCursor::default();
    let calls = (1..=21).find(|_| {
        assert_eq!(node.store.scrub(&mut cursor, 1), []);
        assert!(cursor.last_bytes() <= batch(19, 1, 300).len() as u64, "no batch is read twice");
        cursor.is_at_start()
    });
    assert!(calls.is_some_and(|calls| calls > 10), "a round took {calls:?} calls");
}

#[test]
fn a_truncation_in_front_of_a_missing_segment_lasts_although_the_checkpoint_lists_it() {
    let disk = checkpointed().node.kill();
    disk.remove_file(&files(&disk, ".log")[1].0).unwrap();
    let node = Node::open(&disk);
    let from = node.log(0).damaged_ranges()[0].start;
    assert_eq!(node.log(0).truncate_to(from).unwrap(), from);
    node.log(0).append_as_follower(&stamped(&batch(50, 1, 10), from.get(), 3), NOW, &[]).unwrap();
    node.host.run_named("journal").unwrap();
    let node = Node::open(&node.power_loss());
    assert_eq!((node.report.damaged.clone(), node.log(0).damaged_ranges()), (vec![], vec![]));
    assert_eq!(check_consistent(&node.log(0)).end, from.get() + 1);
}

/// Writes three journal groups: for all logs, a damaged one, and for the logs in `last`. Returns the node
/// after a power loss.
fn with_damaged_middle(offset_in_group: u64, last: &[i32]) -> (Node, RecoveryReport) {
    let mut it = ModelledStore::open(&SimDisk::new(5)).unwrap();
    for log in 0..4 {
        it.append(log, 1, 100).unwrap();
    }
    it.flush().unwrap();
    it.append(1, 1, 100).unwrap();
    it.append(2, 1, 100).unwrap();
    it.flush().unwrap();
    for log in last {
        it.append(*log, 1, 100).unwrap();
    }
    it.flush().unwrap();
    let disk = it.node.disk.clone();
    drop(it);
    disk.power_loss_with(UnsyncedData::Lost);
    let journal = files(&disk, ".journal");
    // Groups begin at multiples of 4096; the first one has four creations and four appends.
    disk.flip_bit(&journal[0].0, 4096 + offset_in_group, 1).unwrap();
    let node = Node::open(&disk);
    let report = node.report.clone();
    (node, report)
}

/// Writes a journal of three groups, of which the second has version 5. Its checksum is correct if another
/// program wrote it.
fn journal_with_version_5(written_by_another_program: bool) -> SimDisk {
    let mut it = ModelledStore::open(&SimDisk::new(5)).unwrap();
    for _ in 0..3 {
        it.append(0, 1, 100).unwrap();
        it.flush().unwrap();
    }
    let disk = it.node.disk.clone();
    drop(it);
    disk.power_loss_with(UnsyncedData::Lost);
    let file = disk.open(&files(&disk, ".journal")[0].0, OpenMode::ReadWrite).unwrap();
    let group = 4096;
    let mut head = [0; 64 + 64];
    assert_eq!(file.read_at(&mut head, group).unwrap(), head.len());
    assert_eq!((&head[..4], head[8], head[12]), (b"SLJG".as_slice(), 1, 1), "a group with one entry");
    head[8] = 5;
    if written_by_another_program {
        let crc = strandline_record::crc32c(&head[8..]);
        head[4..8].copy_from_slice(&crc.to_le_bytes());
    }
    file.write_all_at(&[std::io::IoSlice::new(&head)], group).unwrap();
    disk
}

#[test]
fn a_journal_of_an_unknown_version_is_refused_and_left_as_it_is() {
    COMMIT_MODE.set(CommitMode::Journal);
    let disk = journal_with_version_5(true);
    let before = disk.files();
    let error = Node::try_open(&disk).err().expect("it is refused").to_string();
    assert!(error.contains("version 5") && error.contains("versions up to 3"), "{error}");
    assert_eq!(disk.files(), before);
    // A flipped bit in the version is treated like any other damage.
    let node = Node::open(&journal_with_version_5(false));
    assert_eq!(node.report.damaged.iter().map(|d| d.tp).collect::<Vec<_>>(), vec![tp(0)]);
}

#[test]
fn a_damaged_payload_in_the_journal_marks_the_log_that_it_belongs_to() {
    COMMIT_MODE.set(CommitMode::Journal);
    // The group has a header and a table of two entries, then the payloads.
    let (node, report) = with_damaged_middle(64 + 2 * 64 + 70, &[0, 1, 2]);
    assert_eq!((report.damaged, node.log(1).damaged_ranges()), (vec![], vec![Offset(1)..Offset(2)]));
    assert!(!report.torn_tail);
    for log in [0, 2] {
        check_consistent(&node.log(log));
    }
    assert_eq!(node.log(2).log_end(), Offset(3));
    assert_eq!(node.log(0).log_end(), Offset(2));
}

#[test]
fn damage_in_the_journal_is_not_found_again_after_the_repair() {
    COMMIT_MODE.set(CommitMode::Journal);
    let (node, report) = with_damaged_middle(64 + 20, &[0, 1, 2]);
    assert_eq!(report.damaged.len(), 2);
    node.log(2).truncate_lost_end().unwrap();
    let log = node.log(1);
    let end = log.truncate_lost_end().unwrap();
    log.append_as_follower(&stamped(&batch(50, 4, 10), end.get(), 3), NOW, &[]).unwrap();
    node.host.run_named("journal").unwrap();
    let node = Node::open(&node.power_loss());
    assert_eq!((node.report.damaged.clone(), node.report.damaged_groups), (vec![], 0));
    assert_eq!(check_consistent(&node.log(1)).end, end.get() + 4);
}

#[test]
fn a_damaged_table_in_the_journal_marks_every_log_that_is_not_known_to_be_whole() {
    COMMIT_MODE.set(CommitMode::Journal);
    let (node, report) = with_damaged_middle(64 + 20, &[0, 1]);
    // Log 0 was written to again and its chain has no gap; the chain of log 1 has one; nothing is known about
    // 2 and 3.
    let expected = vec![(tp(1), Offset(1)), (tp(2), Offset(1)), (tp(3), Offset(1))];
    assert_eq!(report.damaged.iter().map(|d| (d.tp, d.from)).collect::<Vec<_>>(), expected);
    assert_eq!(report.damaged_groups, 1);
    assert_eq!(check_consistent(&node.log(0)).end, 2);
}

#[test]
fn a_torn_last_group_is_dropped_and_is_not_damage() {
    COMMIT_MODE.set(CommitMode::Journal);
    let mut it = ModelledStore::open(&SimDisk::new(5)).unwrap();
    it.append(0, 1, 100).unwrap();
    it.flush().unwrap();
    it.append(0, 1, 6000).unwrap();
    it.flush().unwrap();
    let disk = it.node.disk.clone();
    drop(it);
    disk.power_loss_with(UnsyncedData::Lost);
    let journal = files(&disk, ".journal");
    disk.flip_bit(&journal[0].0, 4096 + 5000, 1).unwrap();
    let node = Node::open(&disk);
    assert!(node.report.torn_tail);
    assert_eq!(node.report.damaged, vec![]);
    assert_eq!(check_consistent(&node.log(0)).end, 1);
}

#[test]
fn damaged_bytes_that_the_journal_refers_to_are_damage_also_in_its_last_group() {
    COMMIT_MODE.set(CommitMode::Segments);
    let mut it = ModelledStore::open(&SimDisk::new(5)).unwrap();
    for log in 0..2 {
        it.append(log, 1, 100).unwrap();
    }
    it.flush().unwrap();
    it.append(0, 1, 600).unwrap();
    it.flush().unwrap();
    let disk = it.node.disk.clone();
    drop(it);
    disk.power_loss_with(UnsyncedData::Lost);
    let segments = files(&disk, ".log");
    let (path, len) = segments.iter().max_by_key(|(_, len)| *len).unwrap();
    disk.flip_bit(path, len - 20, 1).unwrap();
    let node = Node::open(&disk);
    assert!(!node.report.torn_tail, "these bytes were acknowledged");
    assert_eq!(node.log(0).damaged_ranges(), [Offset(1)..Offset(2)]);
    assert_eq!(check_consistent(&node.log(1)).end, 1);
}

#[test]
fn a_repair_lasts_although_the_journal_still_refers_to_the_damaged_bytes() {
    COMMIT_MODE.set(CommitMode::Segments);
    // The append has two batches of two records. The second one is damaged, and the log is cut there or before.
    for (cut, kept) in [(0, vec![50]), (2, vec![1, 50])] {
        let mut node = Node::open(&SimDisk::new(5));
        let log = node.log(0);
        let batches = [stamped(&batch(1, 2, 100), 0, 1), stamped(&batch(2, 2, 100), 2, 1)].concat();
        let size = batches.len() as u64;
        log.append_as_follower(&batches.into(), NOW, &[]).unwrap();
        log.append_as_follower(&stamped(&batch(3, 1, 100), 4, 1), NOW, &[]).unwrap();
        node.host.run_named("journal").unwrap();
        let (path, _) = files(&node.disk, ".log").remove(0);
        node.disk.flip_bit(&path, size - 20, 1).unwrap();
        log.mark_damaged(Offset(cut));
        assert_eq!(log.truncate_lost_end().unwrap(), Offset(cut));
        log.append_as_follower(&stamped(&batch(50, 4, 10), cut, 3), NOW, &[]).unwrap();
        node.host.run_named("journal").unwrap();
        drop(log);
        for _ in 0..2 {
            node = Node::open(&node.power_loss());
            assert_eq!(node.report.damaged, vec![]);
            let state = check_consistent(&node.log(0));
            assert_eq!(state.batches.iter().map(|batch| batch.id).collect::<Vec<_>>(), kept);
        }
    }
}

#[test]
fn a_missing_or_damaged_index_is_rebuilt() {
    let it = checkpointed();
    let expected = it.logs[&0].current().clone();
    let (disk, _) = it.close().unwrap();
    let indexes = files(&disk, ".index");
    assert!(indexes.len() > 2, "closed segments and the active one have an index");
    for (n, (path, len)) in indexes.iter().enumerate() {
        if n % 2 == 0 {
            disk.remove_file(path).unwrap();
        } else {
            disk.flip_bit(path, len / 2, 5).unwrap();
        }
    }
    let node = Node::open(&disk);
    assert_eq!(Some(check_consistent(&node.log(0))), expected);
    check_producer(&node.log(0), 0, expected.as_ref().unwrap());
}

#[test]
fn one_damaged_checkpoint_file_is_replaced_and_two_prevent_the_start() {
    let it = checkpointed();
    let expected = it.logs[&0].current().clone();
    let disk = it.node.kill();
    for name in ["/data/checkpoint", "/data/checkpoint.copy"] {
        let disk = disk.fork(3);
        disk.flip_bit(Path::new(name), 30, 2).unwrap();
        let node = Node::open(&disk);
        assert_eq!(node.report.damaged_checkpoints, 1);
        assert_eq!(Some(check_consistent(&node.log(0))), expected);
        let node = Node::open(&node.kill());
        assert_eq!(node.report.damaged_checkpoints, 0);
    }
    disk.flip_bit(Path::new("/data/checkpoint"), 30, 2).unwrap();
    disk.flip_bit(Path::new("/data/checkpoint.copy"), 31, 2).unwrap();
    let before = disk.dump();
    let error = Node::try_open(&disk).map(|_| ()).unwrap_err();
    assert!(matches!(&error, OpenError::Unreadable { path, .. } if path.ends_with("checkpoint")), "{error}");
    assert_eq!(disk.dump(), before, "the bytes are kept");
}

#[test]
fn damage_of_both_meta_files_prevents_the_start() {
    let it = checkpointed();
    let disk = it.node.kill();
    disk.flip_bit(Path::new("/data/meta"), 30, 2).unwrap();
    disk.flip_bit(Path::new("/data/meta.copy"), 30, 2).unwrap();
    let error = Node::try_open(&disk).map(|_| ()).unwrap_err();
    assert!(matches!(&error, OpenError::Unreadable { path, .. } if path.ends_with("meta")), "{error}");
}

/// A change of a file's content.
type Change = dyn Fn(Vec<u8>) -> Vec<u8>;

#[test]
fn a_directory_of_a_newer_release_is_refused_with_both_versions() {
    let disk = checkpointed().node.kill();
    let rewrite = |disk: &SimDisk, name: &str, change: &Change| {
        let path = Path::new("/data").join(name);
        let bytes = disk.read_file(&path, 1 << 20).unwrap();
        disk.write_file_atomically(&path, &change(bytes)).unwrap();
    };
    let newer_meta = |bytes: Vec<u8>| {
        let text = String::from_utf8(bytes).unwrap().replace("strandline-storage 1", "strandline-storage 2");
        let (body, _) = text.rsplit_once("crc ").unwrap();
        format!("{body}crc {:08x}\n", strandline_record::crc32c(body.as_bytes())).into_bytes()
    };
    let newer_checkpoint = |mut bytes: Vec<u8>| {
        assert!(bytes.starts_with(b"SLCHECK1"));
        bytes[7] = b'3';
        bytes
    };
    let changes: [(&str, u32, &Change); 2] = [("meta", 2, &newer_meta), ("checkpoint", 3, &newer_checkpoint)];
    for (name, newer, change) in changes {
        let disk = disk.fork(1);
        rewrite(&disk, name, change);
        rewrite(&disk, &format!("{name}.copy"), change);
        let error = Node::try_open(&disk).map(|_| ()).unwrap_err();
        assert!(
            matches!(&error, OpenError::NewerVersion { found, known, .. } if (*found, *known) == (newer, newer - 1)),
            "{error}"
        );
        assert!(
            error.to_string().contains(name) && error.to_string().contains(&format!("version {newer}")),
            "{error}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: quick_or_whole(40, 150), ..ProptestConfig::default() })]

    #[test]
    fn bit_rot_never_makes_a_log_serve_bytes_that_were_not_written(
        seed: u64,
        appends in proptest::collection::vec((0..3i32, 1..4i32, 0..2500usize, 0..6u8), 5..40),
        flips in 1..6usize,
        place in prop_oneof![Just("journal/"), Just("logs/"), Just(".log"), Just(".index"), Just("/data/")],
        power_loss: bool,
    ) {
        let it = ModelledStore::after(seed, appends);
        let logs = it.logs.clone();
        let disk = if power_loss { it.node.power_loss() } else { it.node.kill() };
        disk.rot(place, flips);
        let node = match Node::try_open(&disk) {
            Ok(node) => node,
            Err(OpenError::Unreadable { .. }) => return Ok(()),
            Err(error) => panic!("{error}"),
        };
        for (n, history) in &logs {
            let Some(log) = node.store.get(tp(*n)) else { continue };
            log.truncate_lost_end().unwrap();
            // The records before the first range must be the written ones; `ranges_model` checks those after it.
            if let Some((from, _)) = find_damage(&log).first() {
                log.truncate_to(Offset(*from)).unwrap();
            }
            let found = check_consistent(&log);
            prop_assert!(history.had_all_of(&found), "log {n} came back as {found:#?}");
        }
    }
}
