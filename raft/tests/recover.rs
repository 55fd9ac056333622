//! A cluster that lost its majority continues from one node's copy of the metadata.

use crate::common::{self, Cluster, brokers};
use std::sync::Arc;
use strandline_raft::recover;
use strandline_storage::disk::{Disk, RealDisk};
use strandline_testbed::block_on;

/// Makes the stopped node `id` the only voter.
fn recover_node(cluster: &Cluster, id: u64) {
    let node = &cluster.nodes[&id];
    let dir = node.storage.dir();
    let address = node.address.clone();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let scratch = tempfile::tempdir().unwrap();
    // A recovery waits for a thread, so it cannot run on simulated time. It has no deadline.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async {
        let copy = recover::read(&disk, &dir, scratch.path()).await.unwrap();
        recover::become_only_voter(&disk, &dir, id, &address, &copy).await.unwrap();
    });
    // The applied state is a cache, which is in the Raft directory of a node but next to it here.
    std::fs::remove_dir_all(node.storage.sled_dir()).unwrap();
}

#[test]
fn one_copy_continues_the_cluster_and_takes_in_the_old_majority() {
    let mut cluster = Cluster::real(3, |_| {});
    for number in 1..=9 {
        assert!(cluster.register(1, number));
    }
    for id in 1..=3 {
        cluster.up_to_date(id);
    }
    for id in 1..=3 {
        cluster.node(id).kill();
    }
    recover_node(&cluster, 3);
    cluster.node(3).start();
    assert_eq!(cluster.leader(), 3);
    assert_eq!(brokers(&cluster.up_to_date(3)), (1..=9).collect::<Vec<_>>());
    assert!(cluster.register(3, 11), "it works alone");

    // The others come back with their old data. A node that has asked the recovered one elects no old leader.
    for id in [1, 2] {
        cluster.node(id).tune = |config| {
            (config.election_min_ms, config.election_max_ms) = (60_000, 120_000);
        };
        cluster.node(id).start();
    }
    let leader = cluster.handle(3);
    for id in [1, 2] {
        let address = cluster.nodes[&id].address.clone();
        block_on(leader.add_learner(id, address)).unwrap();
    }
    let index = leader.image().index;
    for id in [1, 2] {
        let follows = || (cluster.handle(id).image().index >= index).then_some(());
        cluster.eventually("the old nodes to follow", follows);
        assert_eq!(brokers(&cluster.handle(id).image()), [1, 2, 3, 4, 5, 6, 7, 8, 9, 11], "node {id}");
    }
    assert_eq!(cluster.leader(), 3);
    block_on(leader.change_voters([1, 2, 3].into())).unwrap();
    block_on(leader.transfer_leader(1)).unwrap();
    assert_eq!(cluster.leader(), 1);
    assert!(cluster.register(2, 12), "the old nodes are full members again");
}

#[test]
fn a_node_with_newer_metadata_than_the_recovered_copy_keeps_it() {
    let mut cluster = Cluster::real(3, |_| {});
    assert!(cluster.register(1, 1));
    for id in 1..=3 {
        cluster.up_to_date(id);
    }
    cluster.node(3).kill();
    assert!(cluster.register(1, 2));
    cluster.up_to_date(1);
    for id in [1, 2] {
        cluster.node(id).kill();
    }
    recover_node(&cluster, 3);
    for id in [3, 1] {
        cluster.node(id).start();
    }
    let leader = cluster.handle(3);
    let newer = cluster.handle(1);
    cluster.eventually("the recovered node to lead", || leader.is_leader().then_some(()));
    cluster.up_to_date(3);
    let address = cluster.nodes[&1].address.clone();
    block_on(leader.add_learner(1, address)).unwrap();
    let (own, recovered) = block_on(async {
        tokio::time::timeout(common::PATIENCE, newer.refused_recovery()).await.expect("it refuses")
    });
    assert!(own > recovered);
    assert!(brokers(&newer.image()).contains(&2));
}
