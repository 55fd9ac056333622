//! Elections with slow disks and slow networks, and followers that must not cause one.

use crate::common::{Cluster, ROUND_TRIP, brokers};
use std::time::Duration;
use strandline_metadata::Command;
use strandline_raft::RaftConfig;
use strandline_testbed::{block_on, run_for};

const SLOW: Duration = Duration::from_secs(2);

fn node_defaults(config: &mut RaftConfig) {
    (config.heartbeat_ms, config.election_min_ms, config.election_max_ms) = (50, 200, 400);
}

/// Kills the leader, and checks that the others elect another one in few terms, which then works and stays.
fn fails_over(mut cluster: Cluster, is_noticed: bool) {
    run_for(SLOW * 3);
    let lost = cluster.leader();
    let term = cluster.handle(lost).metrics().term;
    cluster.node(lost).kill();
    if is_noticed {
        cluster.running().into_iter().for_each(|id| cluster.handle(id).peer_lost(lost));
    }
    let next = cluster.handle(cluster.leader());
    let elected = next.leader();
    assert!(next.metrics().term <= term + 2, "from term {term} to {elected:?}");
    cluster.up_to_date(cluster.follower());
    assert!(cluster.register(cluster.follower(), 1));
    assert_eq!(brokers(&cluster.up_to_date(cluster.follower())), [1]);
    assert_eq!(next.leader(), elected);
}

#[test]
fn a_leader_is_replaced_while_all_syncs_are_slow() {
    for (voters, sync, is_noticed) in [(3, SLOW / 5, true), (3, SLOW, false), (5, SLOW, true)] {
        let cluster = Cluster::simulated(voters, node_defaults);
        cluster.nodes.values().for_each(|node| node.process().pace().set(sync, sync));
        fails_over(cluster, is_noticed);
    }
}

#[test]
fn a_leader_is_replaced_while_all_round_trips_are_slow() {
    for (voters, round_trip, is_noticed) in [(3, SLOW / 5, true), (3, SLOW, false), (5, SLOW, false)] {
        ROUND_TRIP.set(Some(Duration::ZERO));
        let cluster = Cluster::simulated(voters, node_defaults);
        ROUND_TRIP.set(Some(round_trip));
        fails_over(cluster, is_noticed);
    }
    ROUND_TRIP.set(None);
}

#[test]
fn a_new_leader_takes_a_decision_before_its_followers_have_responded() {
    ROUND_TRIP.set(Some(Duration::from_millis(20)));
    let mut cluster = Cluster::simulated(3, node_defaults);
    run_for(SLOW);
    let lost = cluster.leader();
    cluster.node(lost).kill();
    let survivors: Vec<_> = cluster.running().into_iter().map(|id| cluster.handle(id)).collect();
    survivors.iter().for_each(|survivor| survivor.peer_lost(lost));
    let elected = (0..5_000).find_map(|_| {
        run_for(Duration::from_millis(1));
        survivors.iter().find(|survivor| survivor.is_leader())
    });
    let decision = Command::AllocateProducerIds { count: 1 };
    let proposed = block_on(elected.expect("a leader is elected").propose_as_leader(decision, SLOW));
    ROUND_TRIP.set(None);
    assert!(proposed.is_ok(), "{proposed:?}");
}

#[test]
fn a_slow_or_paused_follower_leaves_the_leader_alone_even_if_the_majority_needs_it() {
    let mut cluster = Cluster::simulated(3, node_defaults);
    let leader = cluster.handle(cluster.leader());
    let dead = cluster.follower();
    let elected = leader.leader();
    cluster.node(dead).kill();
    let follower = cluster.nodes[&cluster.follower()].process();
    for number in 1..=4 {
        match number {
            1 | 2 => follower.hang(SLOW),
            _ => follower.pace().set(SLOW, SLOW),
        }
        assert!(cluster.register(leader.id(), number));
        run_for(SLOW);
        assert_eq!(leader.leader(), elected);
    }
}

#[test]
fn a_transfer_to_a_dead_voter_fails_and_ends_in_an_election() {
    let mut cluster = Cluster::simulated(3, node_defaults);
    let leader = cluster.handle(cluster.leader());
    let dead = cluster.follower();
    cluster.node(dead).kill();
    assert!(block_on(leader.transfer_leader(dead)).is_err());
    block_on(leader.propose(crate::common::registration(1), Duration::from_secs(1))).unwrap();
}
