//! Damaged ranges: their bounds, their repair, giving them up, and the scrub that finds them.

use crate::common::*;
use crate::range_repair::*;
use strandline_record::{BatchBuilder, LeaderEpoch, Offset, RecordHeader};
use strandline_storage::disk::{Disk, OpenMode, SimDisk};
use strandline_storage::{LogConfig, RepairError, ScrubCursor};

/// Returns the disk of a killed store with ten batches of two records, in segments that begin at 0, 8 and 16, and a peer.
fn written() -> (SimDisk, Node) {
    let node = Node::open(&SimDisk::new(1));
    for id in 0..10 {
        append(&node, 0, id, 2);
    }
    stopped(node)
}

fn stopped(node: Node) -> (SimDisk, Node) {
    node.checkpoint();
    let disk = node.kill();
    let peer = Node::open(&disk.fork(1));
    (disk, peer)
}

fn scrub(node: &Node) -> Vec<(i64, i64)> {
    let found = node.store.scrub(&mut ScrubCursor::default(), 1 << 30);
    found.iter().map(|it| (it.from.get(), it.to.get())).collect()
}

#[test]
fn a_flipped_bit_in_any_field_costs_one_batch_even_without_an_index() {
    let (disk, _) = written();
    remove_all(&disk, ".index");
    let (path, bytes) = position_of(&disk, 2);
    for (byte, bit) in (0..64).flat_map(|byte| [(byte, 0), (byte, 7)]) {
        let disk = disk.fork(2);
        disk.flip_bit(&path, bytes.start + byte, bit).unwrap();
        assert_eq!(find_damage(&Node::open(&disk).log(0)), [(2, 4)], "bit {bit} of byte {byte}");
    }
}

#[test]
fn wrong_base_offsets_after_a_damaged_batch_cost_no_intact_batch() {
    let (disk, peer) = written();
    remove_all(&disk, ".index");
    for (bases, end) in [(&[2][..], 4), (&[2, 4], 6)] {
        for (byte, bit) in [(0, 5), (0, 7), (7, 0), (7, 1), (7, 2)] {
            let damaged = disk.fork(2);
            flip(&damaged, 0);
            for (path, bytes) in bases.iter().map(|base| position_of(&disk, *base)) {
                damaged.flip_bit(&path, bytes.start + byte, bit).unwrap();
            }
            let node = Node::open(&damaged);
            assert_eq!(find_damage(&node.log(0)), [(0, end)], "bit {bit} of byte {byte}");
            repair_from_source(&node.log(0), &peer.log(0), false).unwrap();
            assert_eq!(readable(&node.log(0)), readable(&peer.log(0)));
        }
    }
}

#[test]
fn the_third_wrong_base_offset_in_a_row_counts_as_a_destroyed_header() {
    let node = Node::open(&SimDisk::new(1));
    for id in 0..6 {
        append(&node, 0, id, 1);
    }
    let (disk, peer) = stopped(node);
    remove_all(&disk, ".index");
    // With three, the range includes the intact batches 4 and 5, and ends with the segment.
    for (wrong, end) in [(2, 3), (3, 6)] {
        let damaged = disk.fork(2);
        flip(&damaged, 0);
        for (path, bytes) in (1..=wrong).map(|base| position_of(&disk, base)) {
            damaged.flip_bit(&path, bytes.start, 5).unwrap();
        }
        let node = Node::open(&damaged);
        assert_eq!(find_damage(&node.log(0)), [(0, end)], "{wrong} wrong base offsets");
        repair_from_source(&node.log(0), &peer.log(0), false).unwrap();
        assert_eq!(readable(&node.log(0)), readable(&peer.log(0)));
    }
}

#[test]
fn a_batch_inside_a_record_is_never_served() {
    // It ends where the outer batch ends, and has that one's last offset or the next.
    for forged_base in [1, 2] {
        let forged = stamped(&batch(666, 1, 10), forged_base, 1);
        let mut outer = BatchBuilder::default();
        outer.append(NOW, None, None, &[]);
        outer.append(NOW, None, None, &[RecordHeader::new("h".to_owned(), Some(forged.clone()))]);
        let outer = outer.build();
        let node = Node::open(&SimDisk::new(1));
        assert!(outer.ends_with(&forged));
        node.log(0).check_and_append(&outer, LeaderEpoch(1), NOW).unwrap();
        append(&node, 0, 1, 1);
        let (disk, peer) = stopped(node);
        remove_all(&disk, ".index");
        let path = position_of(&disk, 0).0;
        let zeroed = disk.fork(2);
        let shortened = disk.fork(3);
        zero(&zeroed, &path, 0..61);
        let length = ((outer.len() - forged.len() - 12) as u32).to_be_bytes();
        let file = shortened.open(&path, OpenMode::ReadWrite).unwrap();
        file.write_all_at(&[std::io::IoSlice::new(&length)], 8).unwrap();
        for (disk, end) in [(zeroed, 3), (shortened, 2)] {
            let node = Node::open(&disk);
            assert_eq!(find_damage(&node.log(0)), [(0, end)]);
            repair_from_source(&node.log(0), &peer.log(0), false).unwrap();
            assert_eq!(readable(&node.log(0)), readable(&peer.log(0)));
        }
    }
}

#[test]
fn a_wrong_length_after_a_damaged_batch_does_not_lead_into_a_record() {
    let forged = stamped(&batch(666, 1, 10), 2, 1);
    let mut outer = BatchBuilder::default();
    outer.append(NOW, None, None, &[RecordHeader::new("h".to_owned(), Some(forged.clone()))]);
    let outer = outer.build();
    let node = Node::open(&SimDisk::new(1));
    append(&node, 0, 0, 1);
    node.log(0).check_and_append(&outer, LeaderEpoch(1), NOW).unwrap();
    append(&node, 0, 2, 1);
    append(&node, 0, 3, 1);
    let (disk, _) = stopped(node);
    remove_all(&disk, ".index");
    let (path, bytes) = position_of(&disk, 1);
    flip(&disk, 0);
    let prefix = [&[0xFF; 8][..], &((outer.len() - forged.len() - 12) as u32).to_be_bytes()].concat();
    let file = disk.open(&path, OpenMode::ReadWrite).unwrap();
    file.write_all_at(&[std::io::IoSlice::new(&prefix)], bytes.start).unwrap();
    assert_eq!(find_damage(&Node::open(&disk).log(0)), [(0, 4)]);
}

#[test]
fn without_header_and_index_a_range_ends_after_more_batches_than_a_record_can_hold() {
    let node = Node::open(&SimDisk::new(1));
    let log = node.store.open_log(tp(0), &LogConfig::default()).unwrap();
    for id in 0..50 {
        log.check_and_append(&batch(id, 1, 32 << 10), LeaderEpoch(1), NOW).unwrap();
        node.run();
    }
    let (disk, _) = stopped(node);
    remove_all(&disk, ".index");
    zero(&disk, &position_of(&disk, 0).0, 0..4096);
    let node = Node::open(&disk);
    let config = LogConfig { max_message_bytes: 1 << 20, ..log_config() };
    assert_eq!(find_damage(&node.store.open_log(tp(0), &config).unwrap()), [(0, 33)]);
}

#[test]
fn replicas_that_are_damaged_in_different_batches_repair_each_other() {
    let (disk, peer) = written();
    remove_all(&disk, ".index");
    // Each range extends to the end of the segment, so they overlap.
    let [first, second] = [2, 4].map(|offset| {
        let (disk, (path, bytes)) = (disk.fork(2), position_of(&disk, offset));
        zero(&disk, &path, bytes);
        let node = Node::open(&disk);
        assert_eq!(find_damage(&node.log(0)), [(offset, 8)]);
        node
    });
    assert_eq!(repair_from_source(&second.log(0), &first.log(0), false).unwrap().offsets, 0);
    assert_eq!(repair_from_source(&first.log(0), &second.log(0), false).unwrap().offsets, 6);
    assert_eq!(repair_from_source(&second.log(0), &first.log(0), false).unwrap().offsets, 4);
    assert!([first, second].iter().all(|node| see(&node.log(0)) == see(&peer.log(0))));
}

#[test]
fn a_batch_that_no_replica_has_costs_no_intact_batch_behind_a_repaired_one() {
    let node = Node::open(&SimDisk::new(1));
    for id in 0..6 {
        append(&node, 0, id, 1);
    }
    let (disk, whole) = stopped(node);
    remove_all(&disk, ".index");
    let (path, second) = position_of(&disk, 1);
    // The header of batch 1 is destroyed here, so the range extends to the end. Only this replica has batch 3.
    for (source_lacks, lost) in [(&[0, 3][..], (0, 1)), (&[0, 1, 3], (0, 2))] {
        let damaged = disk.fork(2);
        flip(&damaged, 0);
        flip(&damaged, 1);
        damaged.flip_bit(&path, second.start + 3, 6).unwrap();
        let node = Node::open(&damaged);
        assert_eq!(find_damage(&node.log(0)), [(0, 6)]);
        let source_disk = disk.fork(3);
        for offset in source_lacks {
            flip(&source_disk, *offset);
        }
        let source = Node::open(&source_disk);
        find_damage(&source.log(0));

        repair_from_source(&node.log(0), &source.log(0), false).unwrap();

        assert_eq!(ranges(&node.log(0)), [lost]);
        repair_from_source(&node.log(0), &whole.log(0), false).unwrap();
        assert_eq!(readable(&node.log(0)), readable(&whole.log(0)));
    }
}

#[test]
fn a_wrong_count_in_front_of_a_repaired_batch_hides_no_intact_batch() {
    let node = Node::open(&SimDisk::new(1));
    for id in 0..6 {
        append(&node, 0, id, 1);
    }
    let (disk, _) = stopped(node);
    remove_all(&disk, ".index");
    let source_disk = disk.fork(3);
    for offset in [1, 2, 3, 5] {
        flip(&source_disk, offset);
    }
    let source = Node::open(&source_disk);
    find_damage(&source.log(0));
    // With a last offset delta of 2, batch 1 seems to end where batch 4 begins.
    let (path, second) = position_of(&disk, 1);
    disk.flip_bit(&path, second.start + 26, 1).unwrap();
    zero(&disk, &path, 0..61);
    let node = Node::open(&disk);
    assert_eq!(find_damage(&node.log(0)), [(0, 6)]);

    repair_from_source(&node.log(0), &source.log(0), false).unwrap();

    assert_eq!(ranges(&node.log(0)), [(1, 2)]);
}

#[test]
fn giving_up_the_start_of_a_range_keeps_the_intact_batches_in_the_rest() {
    let node = Node::open(&SimDisk::new(1));
    for id in 0..4 {
        append(&node, 0, id, 1);
    }
    let (disk, _) = stopped(node);
    remove_all(&disk, ".index");
    let source_disk = disk.fork(3);
    flip(&source_disk, 3);
    let source = Node::open(&source_disk);
    let (path, third) = position_of(&disk, 2);
    flip(&disk, 0);
    flip(&disk, 1);
    zero(&disk, &path, third);
    let node = Node::open(&disk);
    assert_eq!(find_damage(&node.log(0)), [(0, 4)]);

    node.log(0).accept_loss(Offset(0)..Offset(1)).unwrap();
    repair_from_source(&node.log(0), &source.log(0), false).unwrap();

    assert_eq!(ranges(&node.log(0)), []);
}

#[test]
fn a_stored_mark_in_front_of_the_end_becomes_a_range() {
    let (disk, _) = written();
    flip(&disk, 10);
    let node = Node::open(&disk);
    node.log(0).mark_damaged(Offset(10));
    node.checkpoint();
    let node = Node::open(&node.kill());
    assert_eq!((node.log(0).lost_end_mark(), ranges(&node.log(0))), (None, vec![(10, 12)]));
}

#[test]
fn one_bad_batch_needs_one_fetch_and_replaces_one_file() {
    let (disk, peer) = written();
    flip(&disk, 10);
    let node = Node::open(&disk);
    let before = segments(&disk);
    assert_eq!(scrub(&node), [(10, 12)]);
    // A log that has lost its end may have the only copy.
    peer.log(0).mark_damaged(Offset(20));
    assert_eq!(repair_from_source(&node.log(0), &peer.log(0), false).unwrap().fetches, 1);
    node.run();
    assert_eq!(Vec::from_iter(segments(&disk).iter().map(|it| before.contains(it))), [true, false, true]);
    assert_eq!((scrub(&node), node.store.suspect_logs()), (vec![], vec![]));
}

#[test]
fn batches_that_are_not_the_lost_ones_are_rejected() {
    let (disk, _) = written();
    flip(&disk, 10);
    let node = Node::open(&disk);
    let before = segments(&disk);
    scrub(&node);
    let mut repair = node.log(0).begin_repair(Offset(0), false).unwrap().unwrap();
    let of = |count, base, epoch| stamped(&batch(5, count, 300), base, epoch).to_vec();
    let mut flipped = of(2, 10, 1);
    flipped[100] ^= 1;
    let cut = of(2, 10, 1)[..100].to_vec();
    for wrong in [vec![], flipped, cut, of(2, 10, 2), of(3, 10, 1), of(3, 9, 1), of(1, 11, 1), of(2, 8, 1)] {
        assert!(matches!(repair.push(&wrong, Offset(0)), Err(RepairError::Rejected(_))));
    }
    repair.push(&of(2, 10, 1), Offset(0)).unwrap();
    node.log(0).truncate_to(Offset(14)).unwrap();
    assert!(matches!(repair.finish(), Err(RepairError::Changed)));
    assert_eq!((ranges(&node.log(0)), segments(&disk)), (vec![(10, 12)], before));
}

#[test]
fn a_repair_waits_for_room_and_leaves_the_reserve() {
    let (disk, peer) = written();
    flip(&disk, 10);
    let node = Node::open(&disk);
    scrub(&node);
    node.run();
    disk.set_capacity(Some(disk.used_bytes() + store_config().reserved_bytes + 1000));
    assert!(matches!(repair_from_source(&node.log(0), &peer.log(0), false), Err(RepairError::StorageFull)));
    disk.set_capacity(None);
    assert_eq!(repair_from_source(&node.log(0), &peer.log(0), false).unwrap().offsets, 2);
}

#[test]
fn a_crash_at_any_step_of_a_repair_loses_nothing() {
    for step in 0.. {
        let (disk, peer) = written();
        let node = Node::open(&disk);
        node.run();
        node.log(0).prepare_append().unwrap();
        flip(&disk, 16);
        // The journal names the file that is replaced, and the one after it.
        for id in [10, 11] {
            append(&node, 0, id, 1);
            append(&peer, 0, id, 1);
            node.host.run_named("journal").unwrap();
            assert_eq!(find_damage(&node.log(0)), [(16, 18)]);
        }
        disk.set_crash_at_op(disk.op_count() + step);
        let _ = repair_from_source(&node.log(0), &peer.log(0), false);
        let _ = node.host.run_all();
        let has_crashed = disk.is_crashed();
        let node = Node::open(&node.power_loss());
        let left = find_damage(&node.log(0));
        assert!(left.is_empty() || has_crashed && left == [(16, 18)], "step {step}: {left:?}");
        repair_from_source(&node.log(0), &peer.log(0), false).unwrap();
        assert_eq!(check_consistent(&node.log(0)), see(&peer.log(0)));
        if !has_crashed {
            return assert!(step > 10);
        }
    }
}

#[test]
fn a_file_that_is_shortened_or_deleted_under_a_running_store_is_a_range() {
    for (segment, len, range) in
        [(1, Some(1000), (10, 16)), (2, Some(1000), (18, 20)), (1, None, (8, 16)), (2, None, (16, 20))]
    {
        let (disk, peer) = written();
        let node = Node::open(&disk);
        let path = segments(&disk).remove(segment).0;
        node.run();
        match len {
            Some(len) => {
                readable(&node.log(0));
                disk.open(&path, OpenMode::ReadWrite).unwrap().set_len(len).unwrap();
            }
            None => disk.remove_file(&path).unwrap(),
        }
        assert_eq!(append(&node, 0, 10, 1), append(&peer, 0, 10, 1));
        assert_eq!(find_damage(&node.log(0)), [range]);
        node.run();
        repair_from_source(&node.log(0), &peer.log(0), false).unwrap();
        node.run();
        assert_eq!(see(&Node::open(&node.power_loss()).log(0)), see(&peer.log(0)));
    }
}

#[test]
fn the_scrub_saves_files_that_were_deleted_while_they_were_open() {
    let (disk, peer) = written();
    let node = Node::open(&disk);
    readable(&node.log(0));
    disk.remove_dir_all(segments(&disk)[0].0.parent().unwrap()).unwrap();
    assert_eq!(scrub(&node), []);
    node.run();
    assert_eq!(see(&Node::open(&node.power_loss()).log(0)), see(&peer.log(0)));
}

#[test]
fn a_good_copy_that_replaces_an_open_file_is_not_given_up() {
    let (disk, peer) = written();
    let (path, len) = segments(&disk).remove(0);
    let good = disk.read_file(&path, len).unwrap();
    flip(&disk, 2);
    flip(&disk, 6);
    let node = Node::open(&disk);
    assert_eq!(find_damage(&node.log(0)), [(2, 4), (6, 8)]);
    disk.write_file_atomically(&path, &good).unwrap();
    assert!(node.log(0).accept_loss(ALL).unwrap().lost.is_empty());
    node.run();
    assert_eq!(see(&Node::open(&node.power_loss()).log(0)), see(&peer.log(0)));
}

#[test]
fn a_leader_repairs_its_newest_batches_from_memory() {
    let node = Node::open(&SimDisk::new(1));
    append(&node, 0, 0, 2);
    node.checkpoint();
    flip(&node.disk, 0);
    assert_eq!(scrub(&node), [(0, 2)]);
    assert_eq!(node.store.recheck_suspect_logs(), [tp(0)]);
    assert_eq!((scrub(&node), ranges(&node.log(0))), (vec![], vec![]));
}

#[test]
fn a_repair_that_no_checkpoint_lists_survives_a_crash() {
    for (is_range_recorded, loses_power) in [(false, false), (false, true), (true, false), (true, true)] {
        let node = Node::open(&SimDisk::new(1));
        for id in 0..3 {
            append(&node, 0, id, 2);
        }
        node.checkpoint();
        let before = see(&node.log(0));
        flip(&node.disk, 0);
        flip(&node.disk, 4);
        assert_eq!(scrub(&node), [(0, 2), (4, 6)]);
        if is_range_recorded {
            node.checkpoint();
        }
        assert_eq!(node.store.recheck_suspect_logs(), [tp(0)]);
        let mut disk = if loses_power { node.power_loss() } else { node.kill() };
        for _start in 0..2 {
            let node = Node::open(&disk);
            assert_eq!((scrub(&node), ranges(&node.log(0))), (vec![], vec![]));
            assert_eq!(see(&node.log(0)), before);
            node.run();
            assert_eq!(segments(&disk).len(), 1);
            disk = node.power_loss();
        }
    }
}

#[test]
fn the_scrub_continues_behind_a_range_and_at_a_saved_position() {
    let (disk, _) = written();
    [0, 4, 18].into_iter().for_each(|offset| flip(&disk, offset));
    assert_eq!(scrub(&Node::open(&disk.fork(2))), [(0, 2), (4, 6), (18, 20)]);
    let mut cursor = ScrubCursor::default();
    Node::open(&disk.fork(3)).store.scrub(&mut cursor, 1);
    let (tp, offset) = cursor.position().unwrap();
    let node = Node::open(&disk);
    node.store.scrub(&mut ScrubCursor::at(tp, offset), 1 << 30);
    assert_eq!(ranges(&node.log(0)), [(4, 6), (18, 20)]);
}

#[test]
fn a_truncation_or_a_new_log_start_inside_a_range_leaves_the_rest_of_it() {
    let (disk, peer) = written();
    let node = Node::open(&disk);
    disk.remove_file(&segments(&disk)[1].0).unwrap();
    for node in [&node, &peer] {
        assert_eq!(node.log(0).truncate_to(Offset(14)).unwrap(), Offset(14));
        node.log(0).advance_log_start(Offset(11)).unwrap();
        append(node, 0, 10, 1);
    }
    assert_eq!(ranges(&node.log(0)), [(11, 14)]);
    node.run();
    let node = Node::open(&node.power_loss());
    repair_from_source(&node.log(0), &peer.log(0), false).unwrap();
    assert_eq!(see(&node.log(0)), see(&peer.log(0)));
}

#[test]
fn a_loss_is_durable_keeps_the_old_file_and_spreads_only_on_request() {
    let (disk, peer) = written();
    flip(&disk, 10);
    let (path, len) = segments(&disk).remove(1);
    let old = disk.read_file(&path, len).unwrap();
    let other = Node::open(&disk.fork(2));
    let node = Node::open(&disk);
    scrub(&node);
    let kept_in = node.log(0).accept_loss(ALL).unwrap().kept_in;
    let node = Node::open(&node.power_loss());
    assert_eq!(disk.read_file(&kept_in[0].join(path.file_name().unwrap()), len).unwrap(), old);
    let mut expected = readable(&peer.log(0));
    expected.insert(10, readable(&node.log(0))[&10].slice(..61));
    assert_eq!(readable(&node.log(0)), expected);

    other.disk.remove_file(&path).unwrap();
    assert_eq!(scrub(&other), [(8, 16)]);
    assert_eq!(repair_from_source(&other.log(0), &node.log(0), false).unwrap().offsets, 6);
    assert_eq!(repair_from_source(&other.log(0), &node.log(0), true).unwrap().offsets, 2);
    assert_eq!(readable(&other.log(0)), expected);
}

#[test]
fn the_number_of_ranges_in_a_segment_is_bounded() {
    let node = Node::open(&SimDisk::new(1));
    let log =
        node.store.open_log(tp(0), &LogConfig { index_interval_bytes: 256, ..LogConfig::default() }).unwrap();
    for _ in 0..600 {
        log.check_and_append(&batch(0, 1, 0), LeaderEpoch(1), NOW).unwrap();
    }
    node.run();
    node.store.close_clean(None).unwrap();
    let disk = node.kill();
    let peer = Node::open(&disk.fork(1));
    let (path, first) = position_of(&disk, 0);
    (0..300).for_each(|n| disk.flip_bit(&path, (2 * n + 1) * first.end - 1, 0).unwrap());
    let node = Node::open(&disk);
    assert_eq!(find_damage(&node.log(0)).len(), 256);
    repair_from_source(&node.log(0), &peer.log(0), false).unwrap();
    assert_eq!(see(&node.log(0)), see(&peer.log(0)));
}
