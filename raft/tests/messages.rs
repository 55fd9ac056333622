//! Which nodes and tasks learn of an entry at once, and which do without a message or a wake-up.

use crate::common::{Cluster, PATIENCE, ROUND_TRIP, UNKNOWN_CALL, brokers};
use futures::future::join_all;
use std::time::Duration;
use strandline_metadata::{Command, Response};
use strandline_raft::{ProposeError, RaftConfig};
use strandline_testbed::{block_on, run_for};

const HEARTBEAT: Duration = Duration::from_secs(5);
/// Time in which messages arrive, but no heartbeat is due.
const MOMENT: Duration = Duration::from_millis(50);

fn rare_heartbeats(config: &mut RaftConfig) {
    config.heartbeat_ms = HEARTBEAT.as_millis() as u64;
    (config.election_min_ms, config.election_max_ms) = (60_000, 120_000);
}

fn commit() -> Command {
    Command::CommitOffsets { group: "g".into(), member: None, offsets: Vec::new() }
}

/// The nodes that have applied all that the leader has.
fn current(cluster: &Cluster) -> Vec<u64> {
    let index = cluster.handle(cluster.leader()).image().index;
    cluster.running().into_iter().filter(|id| cluster.handle(*id).image().index == index).collect()
}

#[test]
fn a_commit_of_offsets_reaches_its_proposer_at_once_and_other_followers_with_a_heartbeat_or_a_read() {
    let cluster = Cluster::simulated(3, rare_heartbeats);
    let leader = cluster.leader();
    let proposer = cluster.follower();
    let other = 6 - leader - proposer;
    assert!(cluster.register(proposer, 1));
    run_for(MOMENT);
    assert_eq!(current(&cluster), [1, 2, 3], "other changes reach all nodes at once");

    let commit_without_other = || {
        assert_eq!(cluster.propose(proposer, commit()), Response::Done);
        run_for(MOMENT);
        assert_eq!(current(&cluster), [leader.min(proposer), leader.max(proposer)]);
    };
    commit_without_other();
    block_on(cluster.handle(other).ensure_linearizable(MOMENT)).unwrap();
    assert_eq!(current(&cluster), [1, 2, 3]);
    commit_without_other();
    run_for(HEARTBEAT * 3);
    assert_eq!(current(&cluster), [1, 2, 3]);
}

#[test]
fn a_learner_gets_the_offsets_of_others_later_unless_it_reads_or_something_else_changes() {
    /// Less than the time for which entries are held.
    const INSTANT: Duration = Duration::from_millis(20);
    let mut cluster = Cluster::simulated(3, rare_heartbeats);
    let leader = cluster.leader();
    let address = cluster.add_node(4, rare_heartbeats);
    block_on(cluster.handle(leader).add_learner(4, address)).unwrap();
    run_for(HEARTBEAT);
    let commit_without_learner = || {
        assert_eq!(cluster.propose(leader, commit()), Response::Done);
        assert!(cluster.handle(4).last_log_index() < cluster.handle(leader).last_log_index());
    };

    commit_without_learner();
    run_for(MOMENT * 2);
    assert!(current(&cluster).contains(&4), "without a heartbeat");

    commit_without_learner();
    block_on(cluster.handle(4).ensure_linearizable(INSTANT)).unwrap();
    assert!(current(&cluster).contains(&4), "after a read");

    commit_without_learner();
    assert_eq!(cluster.propose(4, commit()), Response::Done);
    run_for(INSTANT);
    assert!(current(&cluster).contains(&4), "after its own commit");

    commit_without_learner();
    assert!(cluster.register(leader, 1));
    run_for(INSTANT);
    assert!(current(&cluster).contains(&4), "after another change");
}

#[test]
fn a_commit_of_offsets_is_a_change_only_for_those_who_wait_for_its_index() {
    let cluster = Cluster::simulated(1, |_| {});
    let mut images = cluster.handle(1).images();
    let (before, _) = block_on(images.changed());
    assert_eq!(cluster.propose(1, commit()), Response::Done);
    assert_eq!(block_on(images.wait_applied(before.index + 1)).index, before.index + 1);
    assert!(images.take().is_none());
    assert!(cluster.register(1, 1));
    assert!(images.take().is_some());
}

#[test]
fn lingering_proposals_share_an_entry_but_wait_neither_on_a_quiet_node_nor_before_an_urgent_one() {
    const LINGER: Duration = Duration::from_secs(1);
    let cluster = Cluster::simulated(1, |_| {});
    let node = &cluster.handle(1);
    // Proposes with each of these lingers, a moment apart. Returns the new entries and the time taken.
    let propose = |lingers: &[Duration]| {
        block_on(async {
            let index = node.image().index;
            let began = tokio::time::Instant::now();
            let clients = lingers.iter().zip(0_u32..).map(|(linger, number)| async move {
                tokio::time::sleep(MOMENT * number).await;
                node.propose_lingering(commit(), PATIENCE, *linger).await.unwrap();
            });
            join_all(clients).await;
            (node.image().index - index, began.elapsed())
        })
    };
    run_for(LINGER * 5);
    for (lingers, time) in [
        (&[LINGER][..], Duration::ZERO..MOMENT),
        (&[LINGER; 5], LINGER - MOMENT..LINGER + MOMENT),
        (&[LINGER, Duration::ZERO], MOMENT..MOMENT * 2),
    ] {
        let (entries, taken) = propose(lingers);
        assert!(entries == 1 && time.contains(&taken), "{lingers:?}: {entries} entries in {taken:?}");
    }
}

/// Lets a client on each of these nodes commit `times` in a row, one more client every millisecond.
fn commit_in_loops(cluster: &Cluster, nodes: impl Iterator<Item = u64>, times: u64) {
    let clients = nodes.zip(0..).map(|(id, number)| async move {
        tokio::time::sleep(Duration::from_millis(number)).await;
        for _ in 0..times {
            cluster.handle(id).propose_lingering(commit(), PATIENCE, Duration::ZERO).await.unwrap();
        }
    });
    block_on(join_all(clients));
}

#[test]
fn many_clients_that_commit_in_loops_come_to_share_each_entry() {
    const COMMITS: u64 = 200;
    ROUND_TRIP.set(Some(Duration::from_millis(4)));
    let cluster = Cluster::simulated(3, |_| {});
    let leader = cluster.handle(cluster.leader());
    let index = leader.image().index;
    commit_in_loops(&cluster, (1..=3).cycle().take(30), COMMITS);
    let entries = leader.image().index - index;
    assert!(entries < COMMITS * 5 / 4, "{entries} entries");
}

#[test]
fn a_commit_waits_only_for_the_callers_of_a_large_batch_and_no_longer_than_that_took() {
    const ROUND: Duration = Duration::from_millis(14);
    ROUND_TRIP.set(Some(ROUND));
    let cluster = Cluster::simulated(3, rare_heartbeats);
    let node = cluster.handle(cluster.leader());
    // The time of one proposal that follows a batch of so many commits.
    let time_after = |commits: usize, lingers: bool| {
        run_for(MOMENT);
        block_on(async {
            join_all((0..commits).map(|_| node.propose_lingering(commit(), PATIENCE, Duration::ZERO))).await;
            let began = tokio::time::Instant::now();
            if lingers {
                node.propose_lingering(commit(), PATIENCE, Duration::ZERO).await.unwrap();
            } else {
                node.propose(commit(), PATIENCE).await.unwrap();
            }
            began.elapsed()
        })
    };
    for (commits, lingers, rounds) in [(4, true, 1), (50, false, 1), (50, true, 2)] {
        let taken = time_after(commits, lingers);
        assert_eq!(taken.as_millis() / ROUND.as_millis(), rounds, "after {commits} commits: {taken:?}");
    }
}

#[test]
fn a_proposal_is_applied_even_if_its_caller_leaves_while_it_lingers() {
    let cluster = Cluster::simulated(1, |_| {});
    let node = cluster.handle(1);
    run_for(HEARTBEAT);
    assert_eq!(cluster.propose(1, commit()), Response::Done);
    let index = node.image().index;
    let proposal = node.propose_lingering(commit(), PATIENCE, MOMENT * 10);
    assert!(block_on(async { tokio::time::timeout(MOMENT, proposal).await }).is_err());
    run_for(MOMENT * 20);
    assert_eq!(node.image().index, index + 1);
}

#[test]
fn each_of_many_concurrent_reads_sees_the_proposal_that_was_acknowledged_before_it() {
    let cluster = Cluster::simulated(3, |_| {});
    let leader = cluster.handle(cluster.leader());
    let follower = cluster.handle(cluster.follower());
    let leader = &leader;
    let follower = &follower;
    let clients = (1..=200).map(|number| async move {
        tokio::time::sleep(Duration::from_millis(number / 10)).await;
        leader.propose(crate::common::registration(number), PATIENCE).await.unwrap();
        assert!(brokers(&follower.ensure_linearizable(PATIENCE).await.unwrap()).contains(&number));
    });
    block_on(join_all(clients));
}

#[test]
fn the_response_to_an_abandoned_proposal_does_not_reach_the_next_one() {
    let cluster = Cluster::simulated(3, rare_heartbeats);
    let leader = cluster.leader();
    let follower = cluster.follower();
    assert_eq!(cluster.propose(follower, commit()), Response::Done);
    cluster.nodes[&leader].process().hang(MOMENT * 4);
    let handle = cluster.handle(follower);
    // In the node's process, whose clock the deadlines need.
    let proposing = cluster.nodes[&follower].process().spawn(async move {
        let hurried = handle.propose(Command::AllocateProducerIds { count: 1 }, MOMENT).await;
        (hurried, handle.propose(commit(), PATIENCE).await)
    });
    let outcomes = block_on(proposing).unwrap();
    assert!(matches!(outcomes, (Err(ProposeError::Unknown(_)), Ok(Response::Done))), "{outcomes:?}");
}

#[test]
fn a_leader_without_the_stream_gets_each_proposal_once() {
    UNKNOWN_CALL.set(Some("/Proposals"));
    let cluster = Cluster::simulated(3, |_| {});
    let follower = cluster.handle(cluster.follower());
    let next_id = || cluster.up_to_date(cluster.leader()).next_producer_id;
    let before = next_id();
    for _ in 0..3 {
        block_on(follower.propose(Command::AllocateProducerIds { count: 1 }, PATIENCE)).unwrap();
    }
    assert_eq!(next_id(), before + 3);
}

#[test]
fn a_proposal_waits_for_the_next_leader_if_the_stream_to_the_last_one_has_broken() {
    let mut cluster = Cluster::simulated(3, |_| {});
    let leader = cluster.leader();
    let follower = cluster.handle(cluster.follower());
    assert_eq!(block_on(follower.propose(commit(), PATIENCE)), Ok(Response::Done));
    cluster.node(leader).kill();
    run_for(MOMENT);
    assert_eq!(block_on(follower.propose(commit(), PATIENCE)), Ok(Response::Done));
}
