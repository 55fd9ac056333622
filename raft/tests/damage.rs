//! Members whose files are damaged, missing or old.

use crate::common::{Cluster, NodeStorage, TestNode, brokers, eager_snapshots};
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline_effort::sample;
use strandline_raft::{LossStatus, RaftConfig};
use strandline_storage::disk::sim::{SimFault, SimOp};
use strandline_storage::disk::{Disk, OpenMode, SimDisk};
use strandline_testbed::{block_on, run_for};
use uuid::Uuid;

const RAFT: &str = "/data/raft";
/// Much longer than a restarted voter waits for a silent one.
const LONG: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug)]
enum Damage {
    Flip,
    ZeroMiddle,
    ZeroAll,
    Shorten,
    Delete,
}

impl Damage {
    const ALL: [Damage; 5] = [Self::Flip, Self::ZeroMiddle, Self::ZeroAll, Self::Shorten, Self::Delete];

    fn apply(self, disk: &SimDisk, path: &Path) {
        let used = used_bytes(disk, path);
        match self {
            Damage::Flip => disk.flip_bit(path, used - 3, 2).unwrap(),
            Damage::ZeroMiddle => zero(disk, path, used / 2, 40),
            Damage::ZeroAll => zero(disk, path, 0, used),
            Damage::Shorten => disk.open(path, OpenMode::ReadWrite).unwrap().set_len(used / 2).unwrap(),
            Damage::Delete => disk.remove_file(path).unwrap(),
        }
    }
}

fn used_bytes(disk: &SimDisk, path: &Path) -> u64 {
    disk.read_file(path, u64::MAX).unwrap().iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1
}

fn zero(disk: &SimDisk, path: &Path, at: u64, bytes: u64) {
    let file = disk.open(path, OpenMode::ReadWrite).unwrap();
    file.write_all_at(&[IoSlice::new(&vec![0; bytes as usize])], at).unwrap();
    file.sync_data().unwrap();
}

fn disk(cluster: &Cluster, id: u64) -> SimDisk {
    let NodeStorage::Sim(disk) = &cluster.nodes[&id].storage else {
        unreachable!("the cluster is simulated")
    };
    disk.clone()
}

/// The files in use whose names end like this, oldest first.
fn files(disk: &SimDisk, suffix: &str) -> Vec<PathBuf> {
    let all =
        ["log", "snapshots"].into_iter().flat_map(|dir| disk.read_dir(&Path::new(RAFT).join(dir)).unwrap());
    all.filter(|file| file.name.ends_with(suffix)).map(|file| file.path).collect()
}

/// Destroys the entry that registers this broker.
fn destroy_entry(disk: &SimDisk, broker: u64) {
    let directory = [&[16][..], Uuid::from_u128(broker.into()).as_bytes()].concat();
    let entry_at = files(disk, ".raftlog").into_iter().find_map(|path| {
        let at = disk.read_file(&path, u64::MAX).unwrap().windows(17).position(|bytes| bytes == directory)?;
        Some((path, at as u64))
    });
    let (path, at) = entry_at.expect("the entry is in the log");
    zero(disk, &path, at, 20);
}

/// A cluster in which every node has the brokers `1..=count`.
fn filled(voters: u64, count: u64, tune: fn(&mut RaftConfig)) -> Cluster {
    let mut cluster = Cluster::simulated(voters, tune);
    assert!((1..=count).all(|number| cluster.register(1, number)));
    cluster.nodes.values_mut().for_each(|node| node.cluster = Some(Uuid::from_u128(9)));
    assert_complete(&cluster, count);
    run_for(Duration::from_millis(200));
    cluster
}

#[track_caller]
fn assert_complete(cluster: &Cluster, count: u64) {
    for id in cluster.running() {
        cluster.eventually("a repair", || cluster.handle(id).loss().is_none().then_some(()));
        assert_eq!(brokers(&cluster.up_to_date(id)), (1..=count).collect::<Vec<_>>(), "node {id}");
    }
}

#[track_caller]
fn assert_no_leader(cluster: &Cluster, time: Duration) {
    run_for(time);
    assert!(cluster.running().into_iter().all(|id| !cluster.handle(id).is_leader()));
}

/// Three stopped voters, of which 1 and 2 have 30 brokers and 3 has 10. Also returns the disk of 2 when it had 10.
fn stopped_with_a_lagging_voter() -> (Cluster, SimDisk) {
    let mut cluster = filled(3, 10, |_| {});
    let older = disk(&cluster, 2).fork(1);
    cluster.node(3).kill();
    cluster.leader();
    assert!((11..=30).all(|number| cluster.register(1, number)));
    cluster.node(1).kill();
    cluster.node(2).kill();
    (cluster, older)
}

#[test]
fn a_voter_returns_after_any_damage_of_any_file() {
    let mut cases = Vec::new();
    for voter in [(2, 1), (3, 2)] {
        for file in [(".raftlog", false), (".raftlog", true), (".snapshot", true), ("end", true)] {
            cases.extend(Damage::ALL.map(|damage| (voter, file, damage)));
        }
    }
    for ((voters, id), (suffix, is_newest), damage) in sample(cases) {
        eprintln!("{voters} voters, {damage:?}, {suffix}, newest: {is_newest}");
        let mut cluster = filled(voters, 110, eager_snapshots);
        cluster.node(id).kill();
        let (disk, paths) = (disk(&cluster, id), files(&disk(&cluster, id), suffix));
        damage.apply(&disk, &paths[if is_newest { paths.len() - 1 } else { 0 }]);
        cluster.node(id).start();
        assert_complete(&cluster, 110);
    }
}

#[test]
fn a_voter_without_any_file_finds_the_others_and_votes_again() {
    let mut cluster = filled(3, 100, eager_snapshots);
    for id in 1..=3 {
        cluster.node(id).kill();
        disk(&cluster, id).remove_dir_all(RAFT.as_ref()).unwrap();
        cluster.node(id).start();
        assert!(block_on(cluster.handle(id).initialize([(id, "alone".to_owned())].into())).is_err());
        assert_complete(&cluster, 100);
    }
    cluster.node(cluster.leader()).kill();
    assert_complete(&cluster, 100);
}

#[test]
fn a_voter_that_knows_of_its_loss_elects_no_lagging_one_even_after_another_crash() {
    for damage in [Damage::ZeroMiddle, Damage::ZeroAll, Damage::Shorten, Damage::Delete] {
        let (mut cluster, _) = stopped_with_a_lagging_voter();
        let disk = disk(&cluster, 2);
        damage.apply(&disk, &files(&disk, ".raftlog")[0]);
        cluster.node(2).start();
        cluster.node(2).power_loss();
        cluster.node(2).start();
        cluster.node(3).start();
        assert_no_leader(&cluster, LONG);
        assert_eq!(cluster.handle(2).loss(), Some(LossStatus::WaitsFor([1].into())), "{damage:?}");
        assert!(disk.exists(&Path::new(RAFT).join("damaged-1")).unwrap());
        cluster.node(1).start();
        assert_complete(&cluster, 30);
    }
}

#[test]
fn a_power_loss_during_the_repair_does_not_hide_the_loss() {
    let (mut cluster, _) = stopped_with_a_lagging_voter();
    let damaged = disk(&cluster, 2);
    destroy_entry(&damaged, 20);
    for operations in 0..60 {
        let disk = damaged.fork(operations);
        cluster.node(2).storage = NodeStorage::Sim(disk.clone());
        disk.set_crash_at_op(disk.op_count() + operations);
        if cluster.node(2).try_start().is_ok() {
            return;
        }
        disk.power_loss();
        cluster.node(2).start();
        assert!(
            cluster.handle(2).loss().is_some() && cluster.handle(2).last_log_index() > 19,
            "{operations}"
        );
        cluster.node(2).kill();
    }
    panic!("no start was completed");
}

#[test]
fn an_older_copy_and_a_lagging_voter_wait_for_the_third() {
    let (mut cluster, older) = stopped_with_a_lagging_voter();
    cluster.node(2).storage = NodeStorage::Sim(older);
    cluster.node(2).start();
    cluster.node(3).start();
    assert_no_leader(&cluster, Duration::from_millis(4500));
    cluster.node(1).start();
    assert_complete(&cluster, 30);
}

#[test]
fn intact_voters_wait_only_for_a_silent_one_and_only_for_seconds() {
    for (started, within) in [(1..=3, 1500), (2..=3, 6500)] {
        let (mut cluster, _) = stopped_with_a_lagging_voter();
        started.for_each(|id| cluster.node(id).start());
        run_for(Duration::from_millis(within));
        assert!(cluster.running().into_iter().any(|id| cluster.handle(id).is_leader()), "{within}");
        assert_complete(&cluster, 30);
    }
}

#[test]
fn a_voter_that_has_lost_its_vote_confirms_no_leader_before_it_has_heard_the_third() {
    let mut cluster = filled(3, 10, |_| {});
    let leader = cluster.leader();
    let lost = cluster.follower();
    let third = 6 - leader - lost;
    cluster.node(third).kill();
    cluster.node(lost).kill();
    disk(&cluster, lost).remove_dir_all(RAFT.as_ref()).unwrap();
    cluster.node(lost).start();
    assert!(block_on(cluster.handle(leader).ensure_linearizable(LONG)).is_err());
    cluster.node(third).start();
    assert_complete(&cluster, 10);
}

#[test]
fn logs_that_are_damaged_at_different_entries_add_up() {
    for voters in [2, 3] {
        let mut cluster = filled(voters, 60, |_| {});
        cluster.nodes.values_mut().for_each(TestNode::kill);
        for id in 1..=voters {
            destroy_entry(&disk(&cluster, id), 10 + 5 * id);
            destroy_entry(&disk(&cluster, id), 50 - 5 * id);
        }
        cluster.nodes.values_mut().for_each(TestNode::start);
        assert_complete(&cluster, 60);
    }
}

#[test]
fn a_lagging_voter_and_the_end_of_a_damaged_log_add_up() {
    let (mut cluster, _) = stopped_with_a_lagging_voter();
    destroy_entry(&disk(&cluster, 2), 5);
    cluster.node(2).start();
    cluster.node(3).start();
    assert_complete(&cluster, 30);
}

#[test]
fn a_voter_that_has_merged_logs_rejoins_a_majority_with_an_earlier_term() {
    let mut cluster = filled(5, 10, |_| {});
    cluster.node(5).kill();
    cluster.leader();
    assert!((11..=30).all(|number| cluster.register(1, number)));
    assert_complete(&cluster, 30);
    (1..=4).for_each(|id| cluster.node(id).kill());
    destroy_entry(&disk(&cluster, 4), 5);
    (4..=5).for_each(|id| cluster.node(id).start());
    run_for(Duration::from_secs(1));
    let merged_term = cluster.handle(5).metrics().term;
    cluster.node(4).kill();
    cluster.node(5).process().hang(LONG);
    (1..=3).for_each(|id| cluster.node(id).start());
    let leader = cluster.eventually("a leader", || (1..=3).find(|id| cluster.handle(*id).is_leader()));
    assert!(cluster.handle(leader).metrics().term < merged_term);
    run_for(LONG);
    assert_complete(&cluster, 30);
}

#[test]
fn nobody_leads_without_a_committed_entry_that_no_log_has() {
    for voters in [1, 3] {
        let mut cluster = filled(voters, 30, |_| {});
        cluster.nodes.values_mut().for_each(TestNode::kill);
        (1..=voters).for_each(|id| destroy_entry(&disk(&cluster, id), 20));
        cluster.nodes.values_mut().for_each(TestNode::start);
        assert_no_leader(&cluster, LONG);
        assert_eq!(cluster.handle(1).loss(), Some(LossStatus::NoCopy));
    }
}

#[test]
fn a_single_voter_needs_only_one_of_a_snapshot_and_its_entries() {
    let damages: [fn(&SimDisk); 3] = [
        |disk| destroy_entry(disk, 5),
        |disk| zero(disk, &files(disk, ".raftlog")[0], 0, 1024),
        |disk| Damage::Flip.apply(disk, &files(disk, ".snapshot")[0]),
    ];
    for damage in damages {
        let mut cluster = filled(1, 110, |config| (config.snapshot_entries, config.keep_entries) = (20, 5));
        cluster.node(1).kill();
        damage(&disk(&cluster, 1));
        cluster.node(1).start();
        assert_complete(&cluster, 110);
    }
}

#[test]
fn a_single_voter_survives_any_flipped_bit_of_its_log() {
    let mut cluster = filled(1, 3, |config| config.log.prewrite_bytes = 64);
    cluster.node(1).kill();
    let intact = disk(&cluster, 1);
    let path = &files(&intact, ".raftlog")[0];
    for at in (0..used_bytes(&intact, path)).step_by(5) {
        let disk = intact.fork(at);
        disk.flip_bit(path, at, (at % 8) as u8).unwrap();
        cluster.node(1).storage = NodeStorage::Sim(disk);
        cluster.node(1).start();
        assert_complete(&cluster, 3);
        cluster.node(1).kill();
    }
}

#[test]
fn a_last_frame_that_lacks_one_bit_is_kept_and_is_damage_only_if_known_as_durable() {
    for is_noted in [false, true] {
        let mut cluster = filled(1, 3, |_| {});
        let disk = disk(&cluster, 1);
        let log = &files(&disk, ".raftlog")[0];
        let note = &files(&disk, "end")[0];
        let older_note = disk.read_file(note, u64::MAX).unwrap();
        let start = used_bytes(&disk, log) as usize;
        assert!(cluster.register(1, 4));
        cluster.node(1).kill();
        let mut bytes = disk.read_file(log, u64::MAX).unwrap();
        let frames = bytes[start..].windows(4).filter(|magic| magic == b"SLFR").count();
        assert_eq!(frames, 1, "the entry is in the last frame");
        let last = bytes.iter_mut().rfind(|byte| **byte != 0).unwrap();
        *last &= *last - 1;
        disk.write_file_atomically(log, &bytes).unwrap();
        if !is_noted {
            disk.write_file_atomically(note, &older_note).unwrap();
        }
        // The second start shows that the correction is durable.
        for _ in 0..2 {
            cluster.node(1).start();
            assert_complete(&cluster, 4);
            assert_eq!(disk.exists(&Path::new(RAFT).join("damaged-1")).unwrap(), is_noted);
            cluster.node(1).power_loss();
        }
    }
}

#[test]
fn a_disk_that_reads_nothing_for_a_while_costs_no_file() {
    for count in [5, 110] {
        let mut cluster = filled(1, count, eager_snapshots);
        cluster.node(1).kill();
        disk(&cluster, 1).inject(SimFault::eio(SimOp::Read).always());
        assert!(cluster.node(1).try_start().is_err());
        disk(&cluster, 1).clear_faults();
        cluster.node(1).start();
        assert_complete(&cluster, count);
    }
}

#[test]
fn a_voter_with_a_bad_sector_returns() {
    for suffix in [".raftlog", ".snapshot"] {
        let mut cluster = filled(3, 110, eager_snapshots);
        cluster.node(2).kill();
        let disk = disk(&cluster, 2);
        disk.make_unreadable(files(&disk, suffix).last().unwrap(), 0, None).unwrap();
        cluster.node(2).start();
        assert_complete(&cluster, 110);
    }
}

#[test]
fn a_running_node_replaces_its_damaged_files() {
    for damage in Damage::ALL {
        for suffix in [".raftlog", ".snapshot", ""] {
            let mut cluster = filled(1, 110, eager_snapshots);
            let node = cluster.handle(1);
            let disk = disk(&cluster, 1);
            assert_eq!(node.check_files().unwrap(), None);
            files(&disk, suffix).iter().for_each(|path| damage.apply(&disk, path));
            let damaged = node.check_files().unwrap().expect("the damage is found");
            block_on(node.repair_files(damaged)).unwrap();
            assert_eq!(node.check_files().unwrap(), None, "{damage:?} {suffix}");
            cluster.node(1).power_loss();
            cluster.node(1).start();
            assert_complete(&cluster, 110);
            assert!(!disk.exists(&Path::new(RAFT).join("damaged-1")).unwrap());
        }
    }
}
