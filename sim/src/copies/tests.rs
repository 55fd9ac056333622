use super::*;
use crate::invariants::batch::{crc32c, made};
use crate::observe::{PartitionView, TopicView};
use std::path::Path;
use strandline_storage::disk::Disk;
use strandline_storage::disk::sim::UnsyncedData;

const SEGMENT: &str = "/data/logs/07-0/0-1.log";
const JOURNAL: &str = "/data/journal/1.journal";

fn batch(base: i64) -> Vec<u8> {
    made::batch(base, 1, (-1, -1, -1), &[format!("{base:05}").as_bytes()])
}

/// Position of a byte of the batch with this offset.
fn byte(offset: u64, within: u64) -> u64 {
    offset * batch(0).len() as u64 + within
}

fn write(disk: &SimDisk, path: &str, bytes: &[u8]) {
    disk.create_dir_all(Path::new(path).parent().unwrap()).unwrap();
    disk.write_file_atomically(Path::new(path), bytes).unwrap();
}

/// Nodes 1 and 2 have the offsets 0 to 3, one in each batch.
fn two_replicas() -> Copies {
    let mut copies = Copies::default();
    let agreed = PartitionView { replicas: vec![1, 2], ..PartitionView::default() };
    copies.observe(&Arc::new(ImageView {
        index: 1,
        topics: [("t".into(), TopicView { id: 7, ..TopicView::default() })].into(),
        partitions: [(Tp::new("t", 0), Arc::new(agreed))].into(),
        ..ImageView::default()
    }));
    for node in [1, 2] {
        copies.add_disk(node, SimDisk::new(node));
        write(&copies.disks[&node], SEGMENT, &(0..4).flat_map(batch).collect::<Vec<_>>());
    }
    copies
}

/// Applies a fault to a crashed node, and returns all lost offsets.
fn damage(
    copies: &mut Copies,
    node: u64,
    fault: impl FnOnce(&SimDisk, &Path) -> std::io::Result<()>,
) -> Vec<i64> {
    let before = copies.disks[&node].fork(0);
    fault(&copies.disks[&node], Path::new(SEGMENT)).unwrap();
    copies.compare(node, &before, true);
    copies.lost().into_values().flatten().collect()
}

#[test]
fn only_batches_that_no_replica_has_are_lost() {
    // The base offset, the length, the leader epoch and a record.
    for within in [7, 10, 15, 65] {
        let mut copies = two_replicas();
        assert!(damage(&mut copies, 1, |disk, path| disk.flip_bit(path, byte(1, within), 1)).is_empty());
        assert!(damage(&mut copies, 2, |disk, path| disk.shorten(path, byte(3, 5))).is_empty());
        assert_eq!(copies.missing(&[1], &Tp::new("t", 0), 0..5), [1..2, 4..5]);
        assert_eq!(damage(&mut copies, 2, SimDisk::erase), [1]);
    }
}

#[test]
fn a_destroyed_header_of_the_last_copy_strands_the_rest_of_its_segment() {
    for (within, lost) in [(0, &[1, 2, 3][..]), (62, &[1])] {
        let mut copies = two_replicas();
        damage(&mut copies, 1, SimDisk::erase);
        assert_eq!(
            damage(&mut copies, 2, |disk, path| disk.overwrite(path, byte(1, within), &[9; 10])),
            lost
        );
    }
}

#[test]
fn a_stranded_batch_is_a_good_copy_again_once_its_log_is_repaired() {
    let mut copies = two_replicas();
    let snapshot = copies.disks[&1].fork(0);
    damage(&mut copies, 1, SimDisk::erase);
    damage(&mut copies, 2, |disk, path| disk.overwrite(path, byte(1, 0), &[9; 10]));
    copies.disks.values().for_each(|disk| disk.restore(&snapshot));
    assert!(copies.review() && copies.lost().is_empty());
    assert!(damage(&mut copies, 1, SimDisk::erase).is_empty());
}

#[test]
fn a_copy_that_the_broker_deletes_excuses_nothing() {
    let mut copies = two_replicas();
    damage(&mut copies, 1, |disk, path| disk.overwrite(path, byte(1, 0), &[0; 30]));
    copies.disks[&2].remove_file(Path::new(SEGMENT)).unwrap();
    assert!(damage(&mut copies, 2, |_, _| Ok(())).is_empty());
}

#[test]
fn a_batch_that_turns_up_again_is_not_lost() {
    let mut copies = two_replicas();
    let snapshot = copies.disks[&1].fork(0);
    damage(&mut copies, 1, SimDisk::erase);
    assert_eq!(damage(&mut copies, 2, SimDisk::erase), [0, 1, 2, 3]);
    copies.disks[&1].restore(&snapshot);
    assert!(copies.review() && copies.lost().is_empty());
}

/// Offset 1 is lost, and then a power loss brings back a deleted file of node 2 that has it.
fn with_undeleted(file: &str) -> Copies {
    let mut copies = two_replicas();
    let disk = copies.disks[&2].clone();
    write(&disk, file, &disk.peek(Path::new(SEGMENT)).unwrap());
    Path::new(file).ancestors().skip(1).for_each(|dir| disk.sync_dir(dir).unwrap());
    disk.remove_file(Path::new(file)).unwrap();
    damage(&mut copies, 1, SimDisk::erase);
    assert_eq!(damage(&mut copies, 2, |disk, path| disk.flip_bit(path, byte(1, 65), 1)), [1]);

    let files = disk.files();
    disk.power_loss_with(UnsyncedData::Lost);
    copies.note_power_loss(2, &files);
    copies
}

#[test]
fn a_deleted_output_of_repair_or_compaction_that_a_power_loss_brings_back_is_a_good_copy() {
    let mut copies = with_undeleted("/data/logs/07-0/0-50000000.log");
    assert!(copies.review() && copies.lost().is_empty());
}

#[test]
fn a_deleted_segment_that_a_power_loss_brings_back_counts_only_if_recovery_keeps_it() {
    const REPLACED: &str = "/data/logs/07-0/0-0.log";
    for (is_kept, lost) in [(false, &[1][..]), (true, &[])] {
        let mut copies = with_undeleted(REPLACED);
        assert!(!copies.review());

        if !is_kept {
            copies.disks[&2].erase(Path::new(REPLACED)).unwrap();
        }
        copies.note_life(2, 1);
        copies.review();
        assert_eq!(Vec::from_iter(copies.lost().into_values().flatten()), lost);
    }
}

#[test]
fn the_journal_may_hold_the_only_copy() {
    for (offset, lost) in [(3, &[][..]), (4, &[4])] {
        let mut copies = two_replicas();
        let payload = batch(offset);
        let mut group = vec![0; 128];
        group[..4].copy_from_slice(b"SLJG");
        (group[12], group[64], group[87], group[120]) = (1, 1, 7, payload.len() as u8);
        group[124..].copy_from_slice(&crc32c(&payload).to_le_bytes());
        let checksum = crc32c(&group[8..]);
        group[4..8].copy_from_slice(&checksum.to_le_bytes());
        write(&copies.disks[&1], JOURNAL, &[group, payload].concat());
        assert_eq!(damage(&mut copies, 1, |disk, _| disk.flip_bit(Path::new(JOURNAL), 150, 0)), lost);
    }
}

/// Node 1 alone has the offsets 0 to 3, and its journal refers to those from `first` on.
fn with_reference(first: u64) -> Copies {
    let copies = two_replicas();
    copies.disks[&2].erase(Path::new(SEGMENT)).unwrap();
    let mut group = vec![0; 128];
    group[..4].copy_from_slice(b"SLJG");
    (group[12], group[64], group[87], group[116]) = (1, 9, 7, 1);
    group[112..116].copy_from_slice(&(byte(first, 0) as u32).to_le_bytes());
    group[120..124].copy_from_slice(&(byte(4 - first, 0) as u32).to_le_bytes());
    let checksum = crc32c(&group[8..]);
    group[4..8].copy_from_slice(&checksum.to_le_bytes());
    write(&copies.disks[&1], JOURNAL, &group);
    copies
}

#[test]
fn the_last_reference_is_needed_only_after_a_power_loss() {
    for (loses_power, lost) in [(false, &[][..]), (true, &[2, 3])] {
        let mut copies = with_reference(2);
        if loses_power {
            let files = copies.disks[&1].files();
            copies.note_power_loss(1, &files);
        }
        assert_eq!(damage(&mut copies, 1, |disk, _| disk.flip_bit(Path::new(JOURNAL), 70, 0)), lost);
    }
}

#[test]
fn a_referenced_batch_strands_later_ones_only_by_a_damaged_header_at_the_boundary_of_an_epoch() {
    // The first referenced offset, the damaged offset, and the position in its batch: the length or a record.
    for (first, offset, within, lost) in
        [(0, 0, 10, 0..4), (0, 0, 65, 0..1), (0, 1, 10, 1..2), (1, 0, 10, 0..1)]
    {
        let mut copies = with_reference(first);
        let found = damage(&mut copies, 1, |disk, path| disk.flip_bit(path, byte(offset, within), 1));
        assert_eq!(found, Vec::from_iter(lost));
    }
}

#[test]
fn a_lost_marker_costs_only_its_own_transaction() {
    use made::Entry::{Commit, Record};
    let log = made::transactional_log(&[Record(1), Commit(0), Record(2), Record(3), Commit(1), Record(4)]);
    let in_marker = scan::batches((7, 0), &log)[4].1.end as u64 - 2;
    let mut copies = two_replicas();
    copies.disks.values().for_each(|disk| write(disk, SEGMENT, &log));
    assert!(damage(&mut copies, 1, |disk, path| disk.flip_bit(path, in_marker, 1)).is_empty());
    assert_eq!(damage(&mut copies, 2, |disk, path| disk.flip_bit(path, in_marker, 1)), [2, 3, 4]);
}
