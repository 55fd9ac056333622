//! Raft's members and voters.

use super::racked;
use crate::common::{Cluster, id, ids};
use proptest::prelude::*;
use std::collections::BTreeSet;
use strandline_core::controller::{Controller, ControllerConfig, Effect, Membership};
use strandline_metadata::Command;
use strandline_record::BrokerId;

/// The controller's next change of Raft's membership when it runs on broker `me`.
fn membership_change(cluster: &Cluster, me: u64, voters: &[u64], learners: &[u64]) -> Option<Effect> {
    let mut controller = Controller::new(id(me), ControllerConfig::default(), &cluster.image, 0);
    let set = |members: &[u64]| members.iter().copied().map(BrokerId).collect::<BTreeSet<_>>();
    let caught_up = &set(voters) | &set(learners);
    let mut reached = set(voters);
    reached.retain(|id| cluster.image.broker(*id).is_some_and(|broker| !broker.fenced));
    let membership = Membership {
        voters: set(voters),
        learners: set(learners),
        caught_up,
        reached,
        ..Membership::default()
    };
    let mut effects = controller.tick(&cluster.image, &membership, 0);
    effects.retain(|effect| !matches!(effect, Effect::Probe { .. } | Effect::Propose(_)));
    assert!(effects.len() <= 1, "{effects:?}");
    effects.pop()
}

fn change(voters: &[u64]) -> Option<Effect> {
    Some(Effect::ChangeVoters(ids(voters).into_iter().collect()))
}

#[test]
fn voters_grow_with_the_cluster_by_odd_numbers_up_to_five() {
    for (brokers, voters, learners, expected) in [
        (1, &[1][..], &[][..], None),
        (2, &[1], &[2], change(&[1, 2])),
        (3, &[1, 2], &[3], change(&[1, 2, 3])),
        (3, &[1], &[2, 3], change(&[1, 2, 3])),
        (4, &[1, 2, 3], &[4], None),
        (5, &[1, 2, 3], &[4, 5], change(&[1, 2, 3, 4, 5])),
        (7, &[1, 2, 3, 4, 5], &[6, 7], None),
    ] {
        assert_eq!(membership_change(&Cluster::of(brokers), 1, voters, learners), expected, "{brokers}");
    }
}

/// Regression test: the leader waited for a voter to hand over to, although none was to stay.
#[test]
fn all_voters_can_be_exchanged_at_once() {
    let mut cluster = Cluster::of(3);
    for (broker, rack) in [(4, "a"), (5, "b"), (6, "c")] {
        cluster.join(broker, Some(rack));
    }
    let all: BTreeSet<BrokerId> = cluster.image.brokers.keys().copied().collect();
    let next_change = |me: u64, voters: &[u64]| {
        let voters: BTreeSet<BrokerId> = ids(voters).into_iter().collect();
        let membership = Membership {
            learners: &all - &voters,
            voters,
            caught_up: all.clone(),
            reached: all.clone(),
            ..Membership::default()
        };
        let mut controller = Controller::new(id(me), ControllerConfig::default(), &cluster.image, 0);
        let mut effects = controller.tick(&cluster.image, &membership, 0);
        effects.retain(|effect| !matches!(effect, Effect::Probe { .. } | Effect::Propose(_)));
        effects.pop()
    };
    assert_eq!(next_change(1, &[1, 2, 3]), change(&[1, 4, 5, 6]));
    assert_eq!(next_change(1, &[1, 4, 5, 6]), Some(Effect::TransferLeadership { to: id(4) }));
    assert_eq!(next_change(4, &[1, 4, 5, 6]), change(&[4, 5, 6]));
}

#[test]
fn a_member_that_registered_at_another_address_is_moved_there() {
    let cluster = Cluster::of(3);
    let at = |moved: u64| {
        let address = |broker: &BrokerId| match broker.0 == moved {
            true => "elsewhere:1".into(),
            false => cluster.image.broker(*broker).unwrap().endpoints.peer.clone(),
        };
        let voters: BTreeSet<BrokerId> = ids(&[1, 2, 3]).into_iter().collect();
        let addresses = voters.iter().map(|id| (*id, address(id))).collect();
        let membership = Membership { caught_up: voters.clone(), voters, addresses, ..Membership::default() };
        let mut controller = Controller::new(id(1), ControllerConfig::default(), &cluster.image, 0);
        let mut effects = controller.tick(&cluster.image, &membership, 0);
        effects.retain(|effect| matches!(effect, Effect::MoveMember { .. }));
        effects.pop()
    };
    assert_eq!(at(0), None);
    for moved in [1, 3] {
        let endpoint = cluster.image.broker(id(moved)).unwrap().endpoints.peer.clone();
        assert_eq!(at(moved), Some(Effect::MoveMember { id: id(moved), endpoint }));
    }
}

#[test]
fn every_registered_broker_follows_the_metadata() {
    let endpoint = "node4:7170".into();
    let expected = Some(Effect::AddLearner { id: id(4), endpoint });
    assert_eq!(membership_change(&Cluster::of(4), 1, &[1, 2, 3], &[]), expected);
}

#[test]
fn a_draining_voter_is_replaced_and_a_fenced_one_is_not() {
    let mut cluster = Cluster::of(4);
    cluster.fence(3);
    assert_eq!(membership_change(&cluster, 1, &[1, 2, 3], &[4]), None);
    cluster.drain(3);
    assert_eq!(membership_change(&cluster, 1, &[1, 2, 3], &[4]), change(&[1, 2, 4]));
    let mut smaller = Cluster::of(3);
    smaller.drain(3);
    assert_eq!(membership_change(&smaller, 1, &[1, 2, 3], &[]), change(&[1, 2]));
}

/// Regression test: the voters became the dead broker and one other, which is no majority.
#[test]
fn a_draining_voter_stays_while_the_others_would_have_no_majority() {
    let mut cluster = Cluster::of(3);
    cluster.fence(2);
    cluster.drain(3);
    assert_eq!(membership_change(&cluster, 1, &[1, 2, 3], &[]), None);
}

#[test]
fn a_leaving_leader_transfers_leadership_before_the_voters_change() {
    let mut cluster = Cluster::of(4);
    cluster.drain(1);
    let hand_over = Some(Effect::TransferLeadership { to: id(2) });
    assert_eq!(membership_change(&cluster, 1, &[1, 2, 3], &[4]), hand_over);
    assert_eq!(membership_change(&cluster, 2, &[1, 2, 3], &[4]), change(&[2, 3, 4]));
}

#[test]
fn new_voters_are_taken_from_other_racks_first() {
    let cluster = racked(&[Some("a"), Some("b"), Some("a"), Some("b"), Some("c"), Some("c")]);
    assert_eq!(membership_change(&cluster, 1, &[1], &[2, 3, 4, 5, 6]), change(&[1, 2, 3, 4, 5]));
    let cluster = racked(&[Some("a"), Some("a"), Some("a"), Some("b")]);
    assert_eq!(membership_change(&cluster, 1, &[1], &[2, 3, 4]), change(&[1, 2, 4]));
}

/// One broker for each letter, in the rack of that name; `-` has none.
fn in_racks(racks: &str) -> Cluster {
    let names = (0..racks.len()).map(|place| &racks[place..=place]);
    racked(&names.map(|name| (name != "-").then_some(name)).collect::<Vec<_>>())
}

/// The voters at which the first broker's controller arrives, when the fenced brokers have been down for `down_ms`.
fn voters_at_rest(cluster: &Cluster, voters: &[u64], down_ms: u64) -> Vec<u64> {
    let image = &cluster.image;
    let all: BTreeSet<BrokerId> = image.brokers.keys().copied().collect();
    let up: BTreeSet<BrokerId> = image.brokers.values().filter(|b| !b.fenced).map(|b| b.id).collect();
    let mut voters: BTreeSet<BrokerId> = ids(voters).into_iter().collect();
    let mut controller = Controller::new(id(1), ControllerConfig::default(), image, 0);
    for round in 0..3 {
        let membership = Membership {
            learners: &all - &voters,
            voters: voters.clone(),
            caught_up: all.clone(),
            reached: up.clone(),
            ..Membership::default()
        };
        for effect in controller.tick(image, &membership, down_ms + round * 1_000) {
            let Effect::ChangeVoters(next) = effect else { continue };
            assert_eq!(round, 0, "a second change, from {voters:?} to {next:?}");
            let live_before = voters.intersection(&up).count();
            assert!(next.intersection(&up).count() >= live_before.min(next.len()), "{voters:?}, {next:?}");
            voters = next;
        }
    }
    voters.iter().map(|id| id.0).collect()
}

/// Regression test: three of five voters stayed in one rack, whose loss stopped the cluster.
#[test]
fn voters_are_exchanged_until_no_rack_has_a_majority() {
    for (racks, before, after) in [
        ("aaabbbccc", &[1, 2, 3, 4, 5, 6, 7, 8, 9][..], &[1, 2, 4, 5, 7][..]),
        ("aaabbbccc", &[1, 2, 3, 4, 5], &[1, 2, 4, 5, 7]),
        ("abcaabbcc", &[1, 2, 3, 4, 5], &[1, 2, 3, 4, 6]),
        ("aabc", &[1, 2, 3], &[1, 3, 4]),
        ("aaaabc", &[1, 2, 3, 5, 6], &[1, 5, 6]),
        ("aaabbb", &[1, 2, 4, 5, 6], &[1, 2, 4, 5, 6]),
        ("aabc-", &[1, 2, 3, 4, 5], &[1, 3, 4]),
    ] {
        assert_eq!(voters_at_rest(&in_racks(racks), before, 0), after, "{racks}");
    }
}

#[test]
fn a_rack_keeps_its_votes_during_a_restart_and_gets_them_back_after_a_long_outage() {
    let lost_after_ms = ControllerConfig::default().replace_after_ms;
    let mut cluster = in_racks("aaabbbccc");
    (4..=6).for_each(|broker| cluster.fence(broker));
    assert_eq!(voters_at_rest(&cluster, &[1, 2, 4, 5, 7], lost_after_ms - 5_000), [1, 2, 4, 5, 7]);
    assert_eq!(voters_at_rest(&cluster, &[1, 2, 4, 5, 7], lost_after_ms), [1, 2, 3, 7, 8]);
    (4..=6).for_each(|broker| cluster.unfence(broker));
    assert_eq!(voters_at_rest(&cluster, &[1, 2, 3, 7, 8], 0), [1, 2, 4, 7, 8]);
}

/// Regression test: four of five voters were left, and two of them shared a rack.
#[test]
fn a_lost_voter_that_nobody_can_replace_leaves_three_voters_in_three_racks() {
    let lost_after_ms = ControllerConfig::default().replace_after_ms;
    let mut cluster = in_racks("aabbc");
    cluster.fence(2);
    assert_eq!(voters_at_rest(&cluster, &[1, 2, 3, 4, 5], lost_after_ms - 5_000), [1, 2, 3, 4, 5]);
    assert_eq!(voters_at_rest(&cluster, &[1, 2, 3, 4, 5], lost_after_ms), [1, 3, 5]);
    assert_eq!(voters_at_rest(&cluster, &[1, 3, 5], 0), [1, 3, 5], "the next controller agrees");
}

#[test]
fn a_learner_that_does_not_respond_displaces_no_voter() {
    assert_eq!(membership_change(&in_racks("aabc"), 1, &[1, 2, 3], &[4]), None);
}

proptest! {
    #[test]
    fn one_safe_change_spreads_any_voters_over_three_racks(
        racks in "[abcd]{3,12}", votes: [bool; 12], is_down: [bool; 12],
    ) {
        let mut cluster = in_racks(&racks);
        let brokers = 1..=racks.len() as u64;
        let before: Vec<u64> = brokers.clone().filter(|n| *n == 1 || votes[*n as usize - 1]).collect();
        let voters = voters_at_rest(&cluster, &before, 0);
        if racks.bytes().collect::<BTreeSet<_>>().len() >= 3 {
            for rack in racks.bytes() {
                let in_rack = voters.iter().filter(|n| racks.as_bytes()[**n as usize - 1] == rack).count();
                prop_assert!(in_rack * 2 < voters.len(), "{:?}", voters);
            }
        }
        brokers.filter(|n| *n > 1 && is_down[*n as usize - 1]).for_each(|n| cluster.fence(n));
        prop_assert_eq!(voters_at_rest(&cluster, &voters, 0), voters, "restarts change nothing");
        voters_at_rest(&cluster, &before, 0);
    }
}

#[test]
fn a_member_without_a_broker_is_removed_only_after_a_long_time() {
    let cluster = Cluster::of(3);
    let mut controller = Controller::new(id(1), ControllerConfig::default(), &cluster.image, 0);
    let membership = three_voters_and_a_learner_9();
    let mut at = |now_ms| {
        let effects = controller.tick(&cluster.image, &membership, now_ms);
        effects.into_iter().find(|effect| matches!(effect, Effect::RemoveLearner(_)))
    };
    assert_eq!(at(0), None);
    assert_eq!(at(299_999), None, "it may be about to register");
    assert_eq!(at(300_000), Some(Effect::RemoveLearner(id(9))));
    assert_eq!(at(300_100), None, "proposed already");
}

#[test]
fn a_member_without_a_broker_is_removed_at_once_if_an_administrator_asks() {
    let cluster = Cluster::of(3);
    let mut controller = Controller::new(id(1), ControllerConfig::default(), &cluster.image, 0);
    let mut membership = three_voters_and_a_learner_9();
    controller.remove_member(id(9));
    controller.remove_member(id(2));
    let mut at = |membership: &Membership, now_ms| {
        let effects = controller.tick(&cluster.image, membership, now_ms);
        effects.into_iter().find(|effect| matches!(effect, Effect::RemoveLearner(_)))
    };
    assert_eq!(at(&membership, 0), Some(Effect::RemoveLearner(id(9))));
    // The member is gone; a later one with this id is waited for again.
    membership.learners.clear();
    assert_eq!(at(&membership, 10_000), None);
    membership.learners.insert(id(9));
    assert_eq!(at(&membership, 20_000), None);
}

/// Regression test: the new member was removed again and never received any metadata.
#[test]
fn a_node_that_joins_under_a_just_removed_id_is_another_member() {
    let mut cluster = Cluster::of(3);
    cluster.join(9, None);
    let mut controller = Controller::new(id(1), ControllerConfig::default(), &cluster.image, 0);
    let membership = three_voters_and_a_learner_9();
    let _ = controller.tick(&cluster.image, &membership, 0);
    cluster.fence(9);
    cluster.apply(Command::UnregisterBroker { id: id(9) });
    let leaves = |effects: Vec<Effect>| effects.contains(&Effect::RemoveLearner(id(9)));
    assert!(leaves(controller.tick(&cluster.image, &membership, 10_000)));
    // There was no tick between the removal and the join.
    controller.admit_member(id(9));
    assert!(!leaves(controller.tick(&cluster.image, &membership, 20_000)));
}

fn three_voters_and_a_learner_9() -> Membership {
    let set = |members: &[u64]| members.iter().copied().map(BrokerId).collect::<BTreeSet<_>>();
    Membership {
        voters: set(&[1, 2, 3]),
        learners: set(&[9]),
        caught_up: set(&[1, 2, 3]),
        changing: false,
        ..Membership::default()
    }
}

#[test]
fn nothing_is_changed_while_a_change_is_under_way() {
    let cluster = Cluster::of(3);
    let mut controller = Controller::new(id(1), ControllerConfig::default(), &cluster.image, 0);
    let all: BTreeSet<BrokerId> = ids(&[1, 2, 3]).into_iter().collect();
    let membership = Membership {
        voters: BTreeSet::from([id(1)]),
        learners: all.clone(),
        caught_up: all,
        changing: true,
        ..Membership::default()
    };
    assert_eq!(controller.tick(&cluster.image, &membership, 0), []);
}

#[test]
fn a_half_finished_membership_change_is_completed_by_the_next_leader() {
    let cluster = Cluster::of(3);
    let mut controller = Controller::new(id(1), ControllerConfig::default(), &cluster.image, 0);
    let all: BTreeSet<BrokerId> = ids(&[1, 2, 3]).into_iter().collect();
    let mut membership =
        Membership { voters: all.clone(), caught_up: all.clone(), joint: true, ..Membership::default() };
    let mut at = |membership: &Membership, now_ms| {
        let effects = controller.tick(&cluster.image, membership, now_ms);
        effects.into_iter().find(|effect| matches!(effect, Effect::ChangeVoters(_)))
    };
    assert_eq!(at(&membership, 0), Some(Effect::ChangeVoters(all)));
    membership.joint = false;
    assert_eq!(at(&membership, 60_000), None);
}
