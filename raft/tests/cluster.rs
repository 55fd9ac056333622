//! Three nodes and more: elections, proposals, failures, membership.

use crate::common::{self, Cluster, PATIENCE, brokers, eager_snapshots, registration};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::{Command, CommittedOffset, Delta, MetadataVersion, Rejection, Response};
use strandline_raft::{MembershipError, ProposeError, RaftConfig};
use strandline_record::{BrokerId, Offset};
use strandline_testbed::{block_on, run_for, spawn};
use tokio::time::Instant;
use uuid::Uuid;

fn plain(_: &mut RaftConfig) {}

/// Makes election timeouts longer than the test.
fn patient(config: &mut RaftConfig) {
    config.election_min_ms = 60_000;
    config.election_max_ms = 120_000;
}

#[test]
fn a_proposal_from_a_follower_is_applied_everywhere() {
    let cluster = Cluster::simulated(3, plain);
    let follower = cluster.follower();
    let Response::Registered { epoch } = cluster.propose(follower, registration(7)) else { panic!() };
    for id in cluster.running() {
        let image = cluster.up_to_date(id);
        assert_eq!(image.broker(BrokerId(7)).map(|b| b.epoch), Some(epoch), "on node {id}");
    }
    assert_eq!(
        cluster.propose(
            follower,
            Command::FormCluster {
                cluster_id: Uuid::from_u128(10),
                now_ms: 2,
                metadata_version: Default::default()
            }
        ),
        Response::Rejected(Rejection::AlreadyFormed)
    );
}

#[test]
fn a_linearizable_read_on_a_follower_sees_a_proposal_acknowledged_just_before() {
    let cluster = Cluster::simulated(3, plain);
    let leader = cluster.leader();
    let follower = cluster.follower();
    for number in 1..=20 {
        assert!(cluster.register(leader, number));
        assert!(brokers(&cluster.up_to_date(follower)).contains(&number));
    }
}

#[test]
fn an_acknowledged_proposal_is_in_the_proposers_own_image_on_the_leader() {
    let cluster = Cluster::simulated(3, plain);
    let leader = cluster.leader();
    for number in 1..=20 {
        assert!(cluster.register(leader, number));
        assert!(brokers(&cluster.handle(leader).image()).contains(&number));
    }
}

#[test]
fn a_receiver_gets_the_merged_delta_since_the_image_it_saw() {
    let cluster = Cluster::simulated(1, plain);
    let mut images = cluster.handle(1).images();
    let (seen, delta) = block_on(images.changed());
    assert!(delta.full);
    for number in 1..=5 {
        assert!(cluster.register(1, number));
    }
    let (image, delta) = block_on(images.changed());
    assert!(image.index > seen.index);
    assert_eq!(brokers(&image), [1, 2, 3, 4, 5]);
    let expected: BTreeSet<BrokerId> = (1..=5).map(BrokerId).collect();
    assert_eq!(delta, Delta { brokers: expected, ..Delta::default() });
    assert!(images.take().is_none());
}

#[test]
fn the_cluster_continues_without_its_leader_which_catches_up_later() {
    let mut cluster = Cluster::real(3, plain);
    assert!(cluster.register(1, 1));
    let lost = cluster.leader();
    cluster.node(lost).kill();
    let next = cluster.leader();
    assert_ne!(next, lost);
    assert_eq!(
        cluster.propose(cluster.follower(), registration(2)),
        Response::Registered { epoch: cluster.up_to_date(next).broker(BrokerId(2)).unwrap().epoch }
    );
    cluster.node(lost).start();
    assert_eq!(brokers(&cluster.up_to_date(lost)), [1, 2]);
}

#[test]
fn a_lost_leader_is_replaced_before_any_election_timeout_when_the_loss_is_noticed() {
    let mut cluster = Cluster::simulated(3, plain);
    let lost = cluster.leader();
    // From now on no election timeout expires.
    for id in cluster.running() {
        cluster.node(id).tune = patient;
    }
    let followers: Vec<u64> = cluster.running().into_iter().filter(|id| *id != lost).collect();
    for id in &followers {
        cluster.node(*id).kill();
        cluster.node(*id).start();
    }
    assert_eq!(cluster.leader(), lost);
    assert!(cluster.register(lost, 1));
    // Either follower may be elected, because both have all entries.
    for id in &followers {
        cluster.up_to_date(*id);
    }
    cluster.node(lost).kill();
    // As in a node, every failed connection reports the loss again.
    for _ in 0..10 {
        for id in &followers {
            cluster.handle(*id).peer_lost(lost);
        }
        run_for(Duration::from_millis(300));
        let led_by = |id: &u64| cluster.handle(*id).leader().is_some_and(|(leader, _)| leader != lost);
        if followers.iter().all(led_by) {
            break;
        }
    }
    let next = cluster.leader();
    assert!(followers.contains(&next));
    assert!(cluster.register(next, 2));
    assert_eq!(brokers(&cluster.up_to_date(next)), [1, 2]);
}

#[test]
fn a_false_alarm_about_the_leader_changes_nothing() {
    let cluster = Cluster::simulated(3, plain);
    assert!(cluster.register(1, 1));
    let leader = cluster.leader();
    let term = cluster.handle(leader).leader();
    for id in cluster.running() {
        cluster.handle(id).peer_lost(leader);
    }
    run_for(Duration::from_millis(100));
    assert_eq!(cluster.handle(leader).leader(), term);
    assert!(cluster.register(cluster.follower(), 2));
    for id in cluster.running() {
        assert_eq!(brokers(&cluster.up_to_date(id)), [1, 2]);
    }
}

#[test]
fn without_a_majority_a_proposal_is_not_sent_or_unknown_and_later_ones_succeed() {
    let mut cluster = Cluster::simulated(3, plain);
    let leader = cluster.leader();
    let others: Vec<u64> = cluster.running().into_iter().filter(|id| *id != leader).collect();
    others.iter().for_each(|id| cluster.node(*id).kill());
    let handle = cluster.handle(leader);
    let short = Duration::from_millis(300);
    let stuck = block_on(handle.propose(registration(1), short));
    assert!(matches!(stuck, Err(ProposeError::Unknown(_))), "{stuck:?}");
    let behind_it = block_on(handle.propose(registration(2), short));
    assert!(behind_it.is_err());
    assert!(block_on(handle.ensure_linearizable(short)).is_err());
    others.iter().for_each(|id| cluster.node(*id).start());
    assert!(matches!(cluster.propose(leader, registration(3)), Response::Registered { .. }));
}

#[test]
fn a_node_that_knows_no_leader_responds_not_sent() {
    let mut cluster = Cluster::simulated(1, plain);
    cluster.add_node(2, plain);
    let handle = cluster.handle(2);
    assert!(!block_on(handle.is_initialized()));
    let response = block_on(handle.propose(registration(1), Duration::from_millis(200)));
    assert!(matches!(response, Err(ProposeError::NotSent(_))), "{response:?}");
}

#[test]
fn after_all_nodes_are_killed_no_acknowledged_proposal_is_missing() {
    let mut cluster = Cluster::real(3, plain);
    for number in 1..=30 {
        assert!(cluster.register(1 + number % 3, number));
    }
    for round in 0..2 {
        cluster.nodes.values_mut().for_each(common::TestNode::kill);
        cluster.nodes.values_mut().for_each(common::TestNode::start);
        for id in cluster.running() {
            assert_eq!(brokers(&cluster.up_to_date(id)), (1..=30).collect::<Vec<_>>(), "round {round}");
        }
    }
}

#[test]
fn after_all_machines_lose_power_no_acknowledged_proposal_is_missing() {
    let mut cluster = Cluster::simulated(3, eager_snapshots);
    let mut acknowledged = BTreeSet::new();
    for round in 0..6 {
        for number in round * 12..(round + 1) * 12 {
            if cluster.register(1 + number % 3, number) {
                acknowledged.insert(number);
            }
        }
        cluster.nodes.values_mut().for_each(common::TestNode::power_loss);
        cluster.nodes.values_mut().for_each(common::TestNode::start);
        for id in cluster.running() {
            let found: BTreeSet<u64> = brokers(&cluster.up_to_date(id)).into_iter().collect();
            assert!(
                acknowledged.is_subset(&found),
                "node {id}, round {round}: {acknowledged:?} of {found:?}"
            );
        }
    }
    assert!(acknowledged.len() > 50);
}

#[test]
fn decisions_of_a_leader_are_not_sent_to_another_one() {
    let cluster = Cluster::simulated(3, plain);
    let leader = cluster.leader();
    let follower = cluster.follower();
    let decide = |id: u64| {
        let handle = cluster.handle(id);
        block_on(handle.propose_as_leader(registration(id), PATIENCE))
    };
    assert!(matches!(decide(leader), Ok(Response::Registered { .. })));
    assert!(matches!(decide(follower), Err(strandline_raft::ProposeError::NotSent(_))));
    assert_eq!(brokers(&cluster.up_to_date(follower)), [leader]);
}

#[test]
fn few_large_entries_are_worth_a_snapshot_and_do_not_stay_in_the_log() {
    let cluster = Cluster::simulated(1, |config| config.snapshot_bytes = 1 << 20);
    let rack: std::sync::Arc<str> = "r".repeat(300_000).into();
    for _ in 0..20 {
        // The state does not grow with them.
        let mut command = registration(1);
        let Command::RegisterBroker { rack: large, .. } = &mut command else { unreachable!() };
        *large = Some(rack.clone());
        assert!(matches!(cluster.propose(1, command), Response::Registered { .. }));
    }
    let handle = cluster.handle(1);
    assert!(handle.metrics().log_bytes > 20 * 300_000);
    cluster.eventually("a short log", || (handle.metrics().log_bytes <= 2 << 20).then_some(()));
    assert!(handle.metrics().snapshot.is_some());
}

#[test]
fn a_large_snapshot_waits_until_the_log_has_twice_its_size() {
    let cluster = Cluster::simulated(1, eager_snapshots);
    let register = |rack_bytes: usize, number: u64| {
        let mut command = registration(number);
        let Command::RegisterBroker { rack, .. } = &mut command else { unreachable!() };
        *rack = Some("r".repeat(rack_bytes).into());
        assert!(matches!(cluster.propose(1, command), Response::Registered { .. }));
    };
    let handle = cluster.handle(1);
    let next_snapshot = |after: u64| {
        (0..40).for_each(|_| register(1, 2));
        cluster.eventually("a snapshot", || handle.metrics().snapshot.filter(|index| *index >= after))
    };
    register(1 << 20, 1);
    let first = next_snapshot(handle.image().index);
    (0..100).for_each(|_| register(1, 2));
    // One more may have begun while the first was being written.
    let last = handle.metrics().snapshot.unwrap();
    assert!(last <= first + 40, "snapshots at {first} and {last}");
    (0..2).for_each(|_| register(1_100_000, 2));
    next_snapshot(handle.image().index);
}

#[test]
fn many_small_commits_cost_few_log_entries() {
    let cluster = Cluster::simulated(3, plain);
    let leader = cluster.leader();
    let follower = cluster.follower();
    let before = cluster.handle(leader).metrics().last_index.unwrap();
    let handle = cluster.handle(follower);
    let commits = 1000_u64;
    block_on(async {
        let mut tasks = tokio::task::JoinSet::new();
        for number in 0..commits {
            let handle = handle.clone();
            let offset = CommittedOffset {
                offset: Offset(number as i64),
                leader_epoch: None,
                metadata: Some("done".into()),
                commit_time_ms: 0,
                origin: Default::default(),
            };
            let tp = strandline_metadata::command::tp(strandline_record::TopicId(Uuid::from_u128(1)), 0);
            let command = Command::CommitOffsets {
                group: format!("group-{number}").into(),
                member: None,
                offsets: vec![(tp, offset)],
            };
            tasks.spawn(async move { handle.propose(command, PATIENCE).await });
        }
        while let Some(response) = tasks.join_next().await {
            assert_eq!(response.unwrap(), Ok(Response::Done));
        }
    });
    let entries = cluster.handle(leader).metrics().last_index.unwrap() - before;
    assert!(entries < commits / 20, "{commits} commits took {entries} log entries");
}

#[test]
fn each_proposer_gets_its_own_response_out_of_a_shared_entry() {
    let cluster = Cluster::simulated(3, plain);
    let follower = cluster.handle(cluster.follower());
    block_on(async {
        let mut tasks = tokio::task::JoinSet::new();
        for number in 0..200_u64 {
            let handle = follower.clone();
            tasks.spawn(async move {
                let one = handle.propose(registration(number), PATIENCE).await.unwrap();
                assert!(matches!(one, Response::Registered { .. }));
                let batch = Command::Batch(vec![
                    Command::UnfenceBroker { id: BrokerId(number), epoch: 0.into() },
                    Command::AllocateProducerIds { count: 3 },
                    Command::UnregisterBroker { id: BrokerId(number) },
                ]);
                let Ok(Response::Batch(responses)) = handle.propose(batch, PATIENCE).await else { panic!() };
                let [stale, ids, done] = &responses[..] else { panic!("{responses:?}") };
                assert!(matches!(stale, Response::Rejected(Rejection::StaleBrokerEpoch { .. })), "{stale:?}");
                let Response::ProducerIds { first, count: 3 } = ids else { panic!("{ids:?}") };
                assert_eq!(*done, Response::Done);
                *first
            });
        }
        let mut blocks = BTreeSet::new();
        while let Some(first) = tasks.join_next().await {
            assert!(blocks.insert(first.unwrap()), "a block of producer ids was given out twice");
        }
        assert_eq!(blocks.into_iter().collect::<Vec<_>>(), (0..600).step_by(3).collect::<Vec<i64>>());
    });
}

#[test]
fn leadership_is_handed_over_on_request() {
    let cluster = Cluster::simulated(3, plain);
    let leader = cluster.leader();
    let follower = cluster.follower();
    let handle = cluster.handle(leader);
    assert!(matches!(block_on(handle.transfer_leader(9)), Err(MembershipError::Refused(_))));
    assert_eq!(
        block_on(cluster.handle(follower).transfer_leader(follower)),
        Err(MembershipError::NotLeader(Some(leader)))
    );
    block_on(handle.transfer_leader(follower)).unwrap();
    assert_eq!(cluster.leader(), follower);
    assert!(cluster.register(leader, 1));
}

#[test]
fn a_removed_voter_no_longer_counts() {
    let mut cluster = Cluster::simulated(3, plain);
    let leader = cluster.leader();
    let gone = cluster.follower();
    let handle = cluster.handle(leader);
    block_on(handle.remove(gone)).unwrap();
    // The removed node does not know of its removal and still knows the leader, but its commands are not
    // proposed.
    let removed = cluster.handle(gone);
    let late = block_on(removed.propose(registration(9), Duration::from_millis(300)));
    // It may or may not get the refusal in time.
    assert!(late.is_err(), "{late:?}");
    cluster.node(gone).kill();
    assert_eq!(handle.membership().voters, cluster.running().into_iter().collect());
    assert!(cluster.register(leader, 1));
    assert_eq!(brokers(&cluster.up_to_date(leader)), [1], "what a removed node asked for was proposed");
    // Removing a node that is not a member changes nothing.
    block_on(handle.remove(gone)).unwrap();
}

#[test]
fn a_commit_carries_the_order_of_its_proposal() {
    let cluster = Cluster::simulated(1, plain);
    let Response::Registered { epoch } = cluster.propose(1, registration(1)) else { panic!() };
    let seen = cluster.up_to_date(1).index;
    assert_eq!(cluster.propose(1, Command::UnfenceBroker { id: BrokerId(1), epoch }), Response::Done);
    let tp = strandline_metadata::command::tp(strandline_record::TopicId(Uuid::from_u128(1)), 0);
    let create = Command::CreateTopic {
        id: tp.topic,
        name: "events".into(),
        assignments: vec![vec![BrokerId(1)]],
        configs: Default::default(),
        now_ms: 0,
    };
    assert_eq!(cluster.propose(1, create), Response::TopicCreated { id: tp.topic });
    let origins = [5, 4].map(|offset| {
        let offset = CommittedOffset {
            offset: Offset(offset),
            leader_epoch: None,
            metadata: None,
            commit_time_ms: 0,
            origin: Default::default(),
        };
        let commit =
            Command::CommitOffsets { group: "g".into(), member: None, offsets: vec![(tp, offset.clone())] };
        assert_eq!(cluster.propose(1, commit), Response::Done);
        let committed = cluster.up_to_date(1).committed_offset(&"g".into(), tp).cloned().unwrap();
        assert_eq!(committed.offset, offset.offset);
        committed.origin
    });
    assert!(origins[0].index > seen && origins[0].sequence < origins[1].sequence, "{origins:?}");
    assert_eq!(origins[0].proposer, origins[1].proposer);
}

/// Behaves like a node of the first version.
fn outdated(config: &mut RaftConfig) {
    config.metadata_version_max = MetadataVersion::V1;
}

#[test]
fn a_new_metadata_version_is_used_once_every_member_knows_it() {
    let mut cluster = Cluster::real(3, outdated);
    let upgrade = |cluster: &mut Cluster, id| {
        cluster.node(id).kill();
        cluster.node(id).tune = plain;
        cluster.node(id).start();
    };
    upgrade(&mut cluster, 1);
    upgrade(&mut cluster, 2);
    cluster.handle(cluster.leader());
    let command =
        Command::FormCluster { cluster_id: Uuid::nil(), now_ms: 0, metadata_version: MetadataVersion::V2 };
    assert_eq!(cluster.propose(1, command), Response::Rejected(Rejection::AlreadyFormed));
    run_for(Duration::from_millis(300));
    assert_eq!(cluster.up_to_date(1).metadata_version, MetadataVersion::V1, "node 3 would stop");
    upgrade(&mut cluster, 3);
    for id in 1..=3 {
        cluster.eventually("the new version", || {
            (cluster.handle(id).image().metadata_version == MetadataVersion::LATEST).then_some(())
        });
    }
}

#[test]
fn a_new_cluster_waits_for_a_late_member_before_it_chooses_its_version() {
    for (delay_s, expected) in [(3, MetadataVersion::LATEST), (15, MetadataVersion::V1)] {
        let mut cluster = Cluster::unformed(3);
        cluster.node(3).kill();
        cluster.initialize();
        let leader = cluster.handle(cluster.leader());
        let choosing = spawn(async move { leader.common_metadata_version().await });
        run_for(Duration::from_secs(delay_s));
        cluster.node(3).start();
        assert_eq!(block_on(choosing).unwrap(), expected, "{delay_s} s late");
    }
}

#[test]
fn forming_twice_is_refused() {
    let cluster = Cluster::simulated(3, plain);
    for id in cluster.running() {
        let members = cluster.nodes.iter().map(|(id, node)| (*id, node.address.clone())).collect();
        let again = block_on(cluster.handle(id).initialize(members));
        assert!(matches!(again, Err(MembershipError::Refused(_))), "{again:?}");
    }
}

#[test]
fn concurrent_proposals_survive_changes_of_leadership() {
    let mut cluster = Cluster::simulated(3, plain);
    let done = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let count = Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let mut writers = Vec::new();
    for id in 1..=3_u64 {
        let handle = cluster.handle(id);
        let done = done.clone();
        let count = count.clone();
        writers.push(spawn(async move {
            let mut acknowledged = Vec::new();
            for number in (id * 1000)..(id * 1000 + 1000) {
                if done.load(std::sync::atomic::Ordering::Relaxed) {
                    break;
                }
                if let Ok(Response::Registered { .. }) = handle.propose(registration(number), PATIENCE).await
                {
                    acknowledged.push(number);
                    count.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                }
            }
            acknowledged
        }));
    }
    for _ in 0..4 {
        let leader = cluster.leader();
        let to = cluster.follower();
        let _ = block_on(cluster.handle(leader).transfer_leader(to));
        // Each leader responds to some proposals before it hands over; the speed does not matter.
        let before = count.load(std::sync::atomic::Ordering::Relaxed);
        let until = Instant::now() + PATIENCE;
        while count.load(std::sync::atomic::Ordering::Relaxed) < before + 10 {
            assert!(Instant::now() < until, "nothing is answered after a hand-over");
            run_for(Duration::from_millis(5));
        }
    }
    done.store(true, std::sync::atomic::Ordering::Relaxed);
    let acknowledged: Vec<u64> = writers.into_iter().flat_map(|w| block_on(w).unwrap()).collect();
    let leader = cluster.leader();
    cluster.node(leader).kill();
    for id in cluster.running() {
        let found: BTreeSet<u64> = brokers(&cluster.up_to_date(id)).into_iter().collect();
        assert!(acknowledged.iter().all(|number| found.contains(number)));
    }
}
