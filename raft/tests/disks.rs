//! Disks of a cluster: snapshots, purged logs, damaged files, no space.

use crate::common::{self, Cluster, NodeStorage, PATIENCE, brokers, eager_snapshots};
use std::collections::BTreeSet;
use std::time::Duration;
use strandline_storage::disk::sim::{SimFault, SimOp};
use strandline_testbed::{block_on, run_for, spawn};

#[test]
fn a_learner_added_after_the_log_was_purged_catches_up_by_snapshot() {
    for simulated in [false, true] {
        let mut cluster = match simulated {
            false => Cluster::real(3, eager_snapshots),
            true => Cluster::simulated(3, eager_snapshots),
        };
        let leader = cluster.leader();
        for number in 1..=100 {
            assert!(cluster.register(leader, number));
        }
        cluster.eventually("a purged log", || cluster.handle(leader).metrics().purged.filter(|p| *p > 20));
        let leader = cluster.handle(leader);
        let address = cluster.add_node(4, eager_snapshots);
        block_on(leader.add_learner(4, address.clone())).unwrap();
        assert_eq!(leader.learners().get(&4), Some(&address));
        let image = block_on(async {
            let index = leader.image().index;
            tokio::time::timeout(PATIENCE, cluster.handle(4).images().wait_applied(index)).await.unwrap()
        });
        assert_eq!(brokers(&image), (1..=100).collect::<Vec<_>>());
        assert!(cluster.handle(4).metrics().snapshot.is_some(), "it came by snapshot");

        // The learner keeps its state after a restart; then it gets a vote.
        cluster.node(4).kill();
        cluster.node(4).start();
        assert_eq!(brokers(&cluster.up_to_date(4)), (1..=100).collect::<Vec<_>>());
        let leader = cluster.handle(cluster.leader());
        block_on(leader.change_voters(BTreeSet::from([1, 2, 3, 4]))).unwrap();
        assert_eq!(leader.membership().voters, BTreeSet::from([1, 2, 3, 4]));
    }
}

#[test]
fn a_node_without_space_for_a_snapshot_keeps_running_and_catches_up_once_there_is_some() {
    let mut cluster = Cluster::simulated(3, eager_snapshots);
    let leader = cluster.leader();
    for number in 1..=100 {
        assert!(cluster.register(leader, number));
    }
    cluster.eventually("a purged log", || cluster.handle(leader).metrics().purged.filter(|p| *p > 20));
    let address = cluster.add_node(4, eager_snapshots);
    let NodeStorage::Sim(disk) = cluster.nodes[&4].storage.clone() else {
        unreachable!("the cluster is simulated")
    };
    disk.set_capacity(Some(disk.used_bytes() + (1 << 20)));
    disk.inject(SimFault::enospc(SimOp::Write).on("snapshots").always());
    block_on(cluster.handle(leader).add_learner(4, address)).unwrap();
    cluster.eventually("a leader on the new node", || cluster.handle(4).leader());
    // Time for several attempts.
    run_for(Duration::from_secs(1));
    assert!(!cluster.handle(4).metrics().failed);
    assert_eq!(cluster.handle(4).metrics().snapshot, None);
    disk.clear_faults();
    disk.set_capacity(None);
    assert_eq!(brokers(&cluster.up_to_date(4)), (1..=100).collect::<Vec<_>>());
}

#[test]
fn a_leader_purges_its_log_while_another_node_responds_at_a_lost_members_address() {
    let mut cluster = Cluster::simulated(3, eager_snapshots);
    let leader = cluster.leader();
    let lost = cluster.follower();
    cluster.node(lost).kill();
    let other = cluster.handle(cluster.follower());
    spawn(common::serve(other.service(), &cluster.nodes[&lost].address));
    let before = cluster.handle(leader).metrics().last_index;
    for number in 1..=100 {
        assert!(cluster.register(leader, number));
    }
    cluster.eventually("a purged log", || {
        cluster.handle(leader).metrics().purged.filter(|purged| Some(*purged) > before)
    });
}

#[test]
fn a_leader_with_a_full_disk_works_through_the_others_and_hands_over_before_its_queue_is_full() {
    let cluster = Cluster::simulated(3, |config| config.log.queue_bytes = 10_000);
    let leader = cluster.leader();
    let NodeStorage::Sim(disk) = &cluster.nodes[&leader].storage else {
        unreachable!("the cluster is simulated")
    };
    disk.inject(SimFault::enospc(SimOp::Write).on("raft").always());
    assert!((1..=10).all(|number| cluster.register(leader, number)));
    assert_eq!(cluster.leader(), leader);
    let mut registered = 10;
    while cluster.handle(leader).is_leader() {
        registered += 1;
        assert!(registered < 200, "it must give up leadership");
        assert!(cluster.register(leader, registered), "no proposal notices it");
    }
    assert_ne!(cluster.leader(), leader);
    assert!(cluster.register(leader, registered + 1), "it forwards to the new leader");
    disk.clear_faults();
    assert_eq!(brokers(&cluster.up_to_date(leader)), (1..=registered + 1).collect::<Vec<_>>());
}

#[test]
fn a_follower_whose_entries_wait_for_its_disk_does_not_count_as_reached() {
    let cluster = Cluster::simulated(3, |_| {});
    let leader = cluster.handle(cluster.leader());
    let full = cluster.follower();
    let term = leader.leader();
    let NodeStorage::Sim(disk) = &cluster.nodes[&full].storage else {
        unreachable!("the cluster is simulated")
    };
    disk.inject(SimFault::enospc(SimOp::Write).on("raft").always());
    assert!(cluster.register(leader.id(), 1));
    run_for(Duration::from_secs(2));
    for number in 2..10 {
        assert!(cluster.register(leader.id(), number));
        run_for(Duration::from_secs(1));
        assert!(!leader.membership().reached.contains(&full));
    }
    disk.clear_faults();
    cluster.eventually("a response", || leader.membership().reached.contains(&full).then_some(()));
    assert_eq!(leader.leader(), term);
}

#[test]
fn a_voter_goes_on_after_its_vote_has_long_waited_for_space() {
    let cluster = Cluster::simulated(3, |config| config.heartbeat_ms = 25);
    let full = cluster.follower();
    let others: Vec<u64> = (1..=3).filter(|node| *node != full).collect();
    let NodeStorage::Sim(disk) = &cluster.nodes[&full].storage else {
        unreachable!("the cluster is simulated")
    };
    let term = |node| cluster.handle(node).leadership().borrow().term;
    let before = term(full);
    disk.inject(SimFault::enospc(SimOp::Write).on("raft").always());
    let leader = cluster.leader();
    let next = *others.iter().find(|node| **node != leader).unwrap();
    block_on(cluster.handle(leader).transfer_leader(next)).unwrap();
    cluster.eventually("a vote that waits", || (term(full) > before).then_some(()));
    // More heartbeat intervals than Raft's queue of notifications has places (1 024).
    run_for(Duration::from_secs(30));
    disk.clear_faults();
    cluster.eventually("a registration", || cluster.register(others[0], 1).then_some(()));
    assert_eq!(brokers(&cluster.up_to_date(full)), [1]);
}

#[test]
fn a_damaged_state_store_is_rebuilt_without_loss() {
    type Ruin = fn(&std::path::Path);
    let ruins: [(&str, Ruin); 5] = [
        ("every file overwritten", |dir| {
            for file in std::fs::read_dir(dir).unwrap().map(|f| f.unwrap().path()).filter(|p| p.is_file()) {
                let length = std::fs::metadata(&file).unwrap().len() as usize;
                std::fs::write(file, vec![0xA5; length.max(64)]).unwrap();
            }
        }),
        ("cut in half", |dir| {
            let db = dir.join("db");
            let length = std::fs::metadata(&db).unwrap().len();
            std::fs::OpenOptions::new().write(true).open(db).unwrap().set_len(length / 2).unwrap();
        }),
        ("bits flipped", |dir| {
            let db = dir.join("db");
            let mut bytes = std::fs::read(&db).unwrap();
            bytes.iter_mut().step_by(97).for_each(|b| *b ^= 0x10);
            std::fs::write(db, bytes).unwrap();
        }),
        ("a file instead of the directory", |dir| {
            std::fs::remove_dir_all(dir).unwrap();
            std::fs::write(dir, b"not a directory").unwrap();
        }),
        ("gone", |dir| std::fs::remove_dir_all(dir).unwrap()),
    ];
    let mut cluster = Cluster::real(1, eager_snapshots);
    for number in 1..=50 {
        assert!(cluster.register(1, number));
    }
    for (what, ruin) in ruins {
        cluster.node(1).kill();
        ruin(&cluster.nodes[&1].storage.sled_dir());
        cluster.node(1).start();
        assert_eq!(brokers(&cluster.up_to_date(1)), (1..=50).collect::<Vec<_>>(), "{what}");
    }
}

#[test]
fn a_state_store_ahead_of_the_log_never_has_the_only_copy_of_an_entry() {
    let mut cluster = Cluster::real(3, eager_snapshots);
    let node = cluster.follower();
    for number in 1..=25 {
        assert!(cluster.register(node, number));
    }
    cluster.eventually("a snapshot", || cluster.handle(node).metrics().snapshot);
    let storage = cluster.nodes[&node].storage.clone();
    let log = storage.dir().join("log");
    let earlier = storage.dir().join("earlier-log");
    cluster.node(node).kill();
    std::fs::create_dir(&earlier).unwrap();
    for file in std::fs::read_dir(&log).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), earlier.join(file.file_name())).unwrap();
    }
    cluster.node(node).start();
    for number in 26..=30 {
        assert!(cluster.register(node, number));
    }
    cluster.up_to_date(node);
    // Time to write the state.
    run_for(Duration::from_millis(20));
    // The leader must forget that this node has acknowledged the entries.
    cluster.nodes.values_mut().for_each(common::TestNode::kill);
    // As if the node had stopped while its log waited for the disk.
    std::fs::remove_dir_all(&log).unwrap();
    std::fs::rename(&earlier, &log).unwrap();
    cluster.node(node).start();
    cluster.node(node).kill();
    std::fs::remove_dir_all(storage.sled_dir()).unwrap();
    cluster.nodes.values_mut().for_each(common::TestNode::start);
    assert_eq!(brokers(&cluster.up_to_date(node)), (1..=30).collect::<Vec<_>>());
}
