//! Restarted members: held elections, new addresses, and the first moments of a new leader.

use crate::common::{Cluster, NodeStorage, brokers, eager_snapshots};
use std::time::Duration;
use strandline_raft::MembershipError;
use strandline_storage::disk::sim::{SimFault, SimOp};
use strandline_testbed::{block_on, run_for};

#[test]
fn a_single_voter_that_starts_with_held_elections_campaigns_only_after_their_release() {
    let mut cluster = Cluster::simulated(1, |_| {});
    let term = block_on(cluster.handle(1).term());
    cluster.node(1).kill();
    cluster.node(1).tune = |config| config.elections_held = true;
    cluster.node(1).start();
    run_for(Duration::from_secs(5));
    assert_eq!(block_on(cluster.handle(1).term()), term);
    cluster.handle(1).hold_elections(false);
    assert_eq!(cluster.leader(), 1);
}

#[test]
fn a_member_at_a_new_address_gets_the_snapshot_and_later_entries_from_the_same_leader() {
    let mut cluster = Cluster::simulated(3, eager_snapshots);
    let leader = cluster.handle(cluster.leader());
    let moved = cluster.follower();
    let term = leader.leader();
    cluster.node(moved).kill();
    assert!((1..=100).all(|number| cluster.register(leader.id(), number)));
    cluster.eventually("a purged log", || leader.metrics().purged.filter(|purged| *purged > 20));
    cluster.node(moved).address = "elsewhere".to_owned();
    cluster.node(moved).start();
    block_on(leader.add_learner(moved, "elsewhere".to_owned())).unwrap();
    assert!((101..=200).all(|number| cluster.register(leader.id(), number)));
    assert_eq!(brokers(&cluster.up_to_date(moved)), (1..=200).collect::<Vec<_>>());
    run_for(Duration::from_secs(5));
    assert!(leader.membership().reached.contains(&moved), "heartbeats reach it too");
    assert_eq!(leader.leader(), term);
}

#[test]
fn a_change_of_members_before_the_leaders_first_commit_may_be_retried() {
    let mut cluster = Cluster::simulated(1, |_| {});
    let address = cluster.add_node(2, |_| {});
    cluster.node(1).kill();
    cluster.node(1).start();
    let leader = cluster.handle(1);
    block_on(async { drop(leader.leadership().wait_for(|now| now.is_leader).await) });
    let NodeStorage::Sim(disk) = &cluster.nodes[&1].storage else { unreachable!("the cluster is simulated") };
    disk.inject(SimFault::enospc(SimOp::Write).on("raft").always());
    assert_eq!(block_on(leader.add_learner(2, address.clone())), Err(MembershipError::InProgress));
    disk.clear_faults();
    cluster.up_to_date(1);
    assert_eq!(block_on(leader.add_learner(2, address)), Ok(()));
}
