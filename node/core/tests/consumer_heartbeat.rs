//! Transcripts of the consumer protocol (KIP-848), rule by rule.

use crate::group_world::consumer::*;
use std::sync::Arc;
use strandline_core::group::consumer::*;
use strandline_core::group::*;
use strandline_metadata::{Partitions, Rejection, Response};

fn none() -> Partitions {
    Partitions::default()
}

#[test]
fn the_first_member_gets_everything_in_its_first_response() {
    let mut world = World::with_topics(&[("a", 3)]);
    assert_eq!(world.exchange(join("m1", &["a"])), (1, Some(set("a", &[0, 1, 2]))));
    assert_eq!(world.summary(), "1/1 Stable: m1@1 a[0,1,2]");
    assert_eq!(world.proposed, 1);
}

#[test]
fn a_heartbeat_without_changes_gets_its_response_at_once_without_a_proposal() {
    let mut world = World::stable(&[("a", 3)], &["m1", "m2"]);
    let before = world.proposed;
    for member in ["m1", "m2"] {
        let epoch = world.epoch_of(member);
        let reply = world.beat(0, plain(member, epoch));
        let response = world.take(reply).expect("answered at once").unwrap();
        assert_eq!((response.epoch, response.assignment), (epoch, None), "only what changed is told");
        assert_eq!(response.heartbeat_interval_ms, world.limits.heartbeat_interval_ms);
        let full = HeartbeatRequest { owned: Some(world.assigned(member)), epoch, ..join(member, &["a"]) };
        assert_eq!(
            world.exchange(full),
            (epoch, Some(world.assigned(member))),
            "asked in full, told in full"
        );
    }
    assert_eq!(world.proposed, before);
}

#[test]
fn a_partition_moves_only_after_its_owner_has_confirmed() {
    let mut world = World::with_topics(&[("a", 4)]);
    world.exchange(join("m1", &["a"]));
    assert_eq!(world.exchange(join("m2", &["a"])), (2, Some(none())), "a member, with nothing to do yet");
    assert_eq!(
        world.exchange(plain("m1", 1)),
        (1, Some(set("a", &[0, 1]))),
        "told to give up, at its old epoch"
    );
    assert_eq!(world.summary(), "2/2 Reconciling: m1@1 a[0,1] -a[2,3]; m2@2");
    assert_eq!(world.exchange(plain("m1", 1)), (1, None), "not confirmed yet");
    assert_eq!(world.exchange(owning("m1", 1, set("a", &[0, 1, 2]))), (1, None), "nor quite yet");
    assert_eq!(world.exchange(plain("m2", 2)), (2, None));
    assert_eq!(world.commit("m1", 1), Response::Done, "it commits what it has done");
    assert_eq!(world.exchange(owning("m1", 1, set("a", &[0, 1]))), (2, None));
    assert_eq!(world.summary(), "2/2 Reconciling: m1@2 a[0,1]; m2@2");
    assert_eq!(world.exchange(plain("m2", 2)), (2, Some(set("a", &[2, 3]))));
    assert_eq!(world.summary(), "2/2 Stable: m1@2 a[0,1]; m2@2 a[2,3]");
}

#[test]
fn revoked_partitions_cannot_be_committed_even_while_more_are_being_revoked() {
    let mut world = World::with_topics(&[("a", 6)]);
    world.exchange(join("m1", &["a"]));
    world.exchange(join("m2", &["a"]));
    assert_eq!(world.exchange(plain("m1", 1)), (1, Some(set("a", &[0, 1, 2]))));
    world.exchange(join("m3", &["a"]));
    assert_eq!(world.exchange(owning("m1", 1, set("a", &[0, 1, 2]))), (2, Some(set("a", &[0, 1]))));
    assert_eq!(world.summary(), "3/3 Reconciling: m1@2 a[0,1] -a[2]; m2@2; m3@3");
    assert!(matches!(world.commit("m1", 1), Response::Rejected(Rejection::StaleMemberEpoch { .. })));
    assert_eq!(world.commit("m1", 2), Response::Done);
    assert_eq!(world.exchange(owning("m1", 2, set("a", &[0, 1]))), (3, None));
    world.converge();
}

#[test]
fn a_commit_at_another_epoch_is_stale() {
    let mut world = World::stable(&[("a", 2)], &["m1", "m2"]);
    let epoch = world.epoch_of("m1");
    assert_eq!(world.commit("m1", epoch), Response::Done);
    assert!(matches!(world.commit("m1", epoch - 1), Response::Rejected(Rejection::StaleMemberEpoch { .. })));
    let check = |world: &World, member: &str, epoch| {
        let epoch = Some(strandline_metadata::GroupEpoch(epoch));
        world.coordinators[0].commit_check(&member.into(), epoch).map(|_| ())
    };
    assert_eq!(check(&world, "m1", epoch), Ok(()));
    assert_eq!(check(&world, "m1", epoch + 1), Err(GroupError::StaleMemberEpoch));
    assert_eq!(check(&world, "z", epoch), Err(GroupError::UnknownMemberId));
    let simple = world.coordinators[0].commit_check(&"".into(), None);
    assert_eq!(simple, Err(GroupError::UnknownMemberId), "only an empty group takes those");
}

#[test]
fn a_member_whose_response_was_lost_may_ask_at_its_previous_epoch() {
    let mut world = World::with_topics(&[("a", 4)]);
    world.exchange(join("m1", &["a"]));
    world.exchange(join("m2", &["a"]));
    world.exchange(plain("m1", 1));
    let lost = world.exchange(owning("m1", 1, set("a", &[0, 1])));
    assert_eq!(lost.0, 2);
    assert_eq!(world.exchange(owning("m1", 1, set("a", &[0, 1]))), (2, Some(set("a", &[0, 1]))));
    assert_eq!(world.refused(plain("m1", 1)), GroupError::FencedMemberEpoch, "it must say what it has");
    let too_much = owning("m1", 1, set("a", &[0, 1, 2]));
    assert_eq!(world.refused(too_much), GroupError::FencedMemberEpoch);
}

#[test]
fn a_member_with_an_invalid_epoch_is_fenced_and_may_join_again() {
    let mut world = World::stable(&[("a", 2)], &["m1", "m2", "m3"]);
    let epoch = world.epoch_of("m1");
    let other = world.agreed().unwrap().members["m1"].previous_epoch.0 + 1;
    assert!(other < epoch);
    assert_eq!(world.refused(owning("m1", other, none())), GroupError::FencedMemberEpoch);
    assert_eq!(world.refused(plain("z", 1)), GroupError::UnknownMemberId);
    assert_eq!(world.refused(plain("m1", epoch + 1)), GroupError::NotCoordinator, "our image is behind");
    let before = world.summary();
    let again = world.exchange(join("m1", &["a"]));
    assert_eq!(again, (epoch, Some(world.assigned("m1"))), "the same target, at once");
    assert_eq!(world.summary(), before);
}

#[test]
fn a_repeated_join_after_a_lost_response_is_the_same_member() {
    let mut world = World::with_topics(&[("a", 2)]);
    let first = world.exchange(join("m1", &["a"]));
    let proposed = world.proposed;
    assert_eq!(world.exchange(join("m1", &["a"])), first);
    assert_eq!(world.proposed, proposed);
}

#[test]
fn the_partitions_of_a_leaving_member_go_to_the_others() {
    let mut world = World::stable(&[("a", 4)], &["m1", "m2"]);
    assert_eq!(world.exchange(plain("m1", LEAVE_EPOCH)), (LEAVE_EPOCH, None));
    assert_eq!(world.refused(plain("m1", LEAVE_EPOCH)), GroupError::UnknownMemberId);
    let epoch = world.epoch_of("m2");
    assert_eq!(world.exchange(plain("m2", epoch)), (epoch + 1, Some(set("a", &[0, 1, 2, 3]))));
    world.exchange(plain("m2", LEAVE_EPOCH));
    assert!(world.summary().ends_with("Empty: "), "{}", world.summary());
    assert!(world.coordinators[0].is_idle());
    assert_eq!(world.coordinators[0].commit_check(&"".into(), None), Ok(None));
    let epoch = world.agreed().unwrap().epoch;
    world.exchange(join("m3", &["a"]));
    assert!(world.agreed().unwrap().epoch > epoch, "epochs continue");
}

#[test]
fn a_silent_member_is_removed_after_its_session() {
    let mut world = World::stable(&[("a", 2)], &["m1", "m2"]);
    let session = u64::from(world.limits.session_timeout_ms);
    world.advance(session / 2);
    world.exchange(plain("m1", world.epoch_of("m1")));
    world.advance(session / 2 + 1);
    world.settle();
    let epoch = world.epoch_of("m1");
    assert_eq!(world.exchange(plain("m1", epoch)), (epoch + 1, Some(set("a", &[0, 1]))));
    assert_eq!(world.refused(plain("m2", epoch)), GroupError::UnknownMemberId);
}

#[test]
fn a_member_that_does_not_revoke_in_time_is_removed_even_if_it_sends_heartbeats() {
    let mut world = World::with_topics(&[("a", 2)]);
    world.exchange(join("m1", &["a"]));
    world.exchange(join("m2", &["a"]));
    world.exchange(plain("m1", 1));
    world.advance(15_000);
    assert_eq!(world.exchange(plain("m1", 1)), (1, None));
    world.exchange(plain("m2", 2));
    world.advance(4_999);
    world.settle();
    assert_eq!(world.exchange(plain("m1", 1)), (1, None));
    world.advance(1);
    world.settle();
    assert_eq!(world.refused(plain("m1", 1)), GroupError::UnknownMemberId);
    assert_eq!(world.exchange(plain("m2", 2)), (3, Some(set("a", &[0, 1]))));
}

#[test]
fn a_static_member_comes_back_to_its_partitions_without_a_rebalance() {
    let mut world = World::with_topics(&[("a", 4)]);
    world.exchange(join_static("m1", "i1", &["a"]));
    world.exchange(join("m2", &["a"]));
    world.converge();
    let epoch = world.agreed().unwrap().epoch;
    let had = world.assigned("m1");
    assert_eq!(world.refused(join_static("m3", "i1", &["a"])), GroupError::UnreleasedInstanceId);
    let leave = HeartbeatRequest { instance_id: Some("i1".into()), ..plain("m1", LEAVE_TEMPORARILY_EPOCH) };
    assert_eq!(world.exchange(leave), (LEAVE_TEMPORARILY_EPOCH, None));
    assert!(world.summary().contains("m1@2 a[0,1] away"), "{}", world.summary());
    assert_eq!(world.refused(owning("m1", 2, none())), GroupError::FencedMemberEpoch);
    world.exchange(plain("m2", world.epoch_of("m2")));
    assert_eq!(world.exchange(join_static("m3", "i1", &["a"])), (epoch.0, Some(had)));
    assert_eq!(world.agreed().unwrap().epoch, epoch, "nobody else notices");
    assert_eq!(world.refused(plain("m1", 2)), GroupError::UnknownMemberId);
    let old = HeartbeatRequest { instance_id: Some("i1".into()), ..plain("m1", 2) };
    assert_eq!(world.refused(old), GroupError::FencedInstanceId);
}

#[test]
fn a_static_member_that_comes_back_with_other_topics_has_a_new_target() {
    let mut world = World::with_topics(&[("a", 2), ("b", 2)]);
    world.exchange(join_static("m1", "i1", &["a"]));
    world.exchange(HeartbeatRequest {
        instance_id: Some("i1".into()),
        ..plain("m1", LEAVE_TEMPORARILY_EPOCH)
    });
    assert_eq!(world.exchange(join_static("m2", "i1", &["b"])), (2, Some(set("b", &[0, 1]))));
}

#[test]
fn a_static_member_that_stays_away_is_removed_after_its_session() {
    let mut world = World::with_topics(&[("a", 2)]);
    world.exchange(join_static("m1", "i1", &["a"]));
    world.exchange(join("m2", &["a"]));
    world.converge();
    world.exchange(HeartbeatRequest {
        instance_id: Some("i1".into()),
        ..plain("m1", LEAVE_TEMPORARILY_EPOCH)
    });
    world.advance(30_000);
    world.exchange(plain("m2", 2));
    world.advance(15_000);
    world.settle();
    assert_eq!(world.exchange(plain("m2", 2)), (3, Some(set("a", &[0, 1]))));
}

#[test]
fn partitions_taken_from_a_member_that_is_away_are_free_at_once() {
    let mut world = World::with_topics(&[("a", 4)]);
    world.exchange(join_static("m1", "i1", &["a"]));
    world.exchange(HeartbeatRequest {
        instance_id: Some("i1".into()),
        ..plain("m1", LEAVE_TEMPORARILY_EPOCH)
    });
    assert_eq!(world.exchange(join("m2", &["a"])).1.map(|a| a.len()), Some(2));
    assert_eq!(world.exchange(join_static("m3", "i1", &["a"])).1.map(|a| a.len()), Some(2));
}

#[test]
fn members_get_only_subscribed_topics_and_a_changed_subscription_gives_a_new_target() {
    let mut world = World::with_topics(&[("a", 2), ("b", 2)]);
    world.exchange(join("m1", &["a"]));
    world.exchange(join("m2", &["b"]));
    world.converge();
    assert_eq!(world.summary(), "2/2 Stable: m1@2 a[0,1]; m2@2 b[0,1]");
    let both = HeartbeatRequest { topics: Some(["a".into(), "b".into()].into()), ..plain("m1", 2) };
    let told = world.exchange(both);
    assert_eq!(told, (3, None), "balanced as it is, at the next epoch");
    let neither = HeartbeatRequest { topics: Some([].into()), ..plain("m1", 3) };
    assert_eq!(world.exchange(neither), (3, Some(none())));
    assert_eq!(world.exchange(owning("m1", 3, none())), (4, None));
}

#[test]
fn creating_growing_or_deleting_a_topic_gives_a_new_target() {
    let mut world = World::with_topics(&[]);
    assert_eq!(world.exchange(join("m1", &["a"])), (1, Some(none())));
    let mut has = none();
    for (partitions, epoch) in [(2, 2), (3, 3), (0, 4)] {
        world.set_topic("a", partitions);
        world.tell_topics(0);
        world.settle();
        let before = world.epoch_of("m1");
        let (_, told) = world.exchange(owning("m1", before, has.clone()));
        let wanted = set("a", &(0..partitions).collect::<Vec<_>>());
        assert_eq!(told, Some(wanted.clone()));
        world.exchange(owning("m1", world.epoch_of("m1"), wanted.clone()));
        assert_eq!(world.epoch_of("m1"), epoch);
        has = wanted;
    }
    let proposed = world.proposed;
    world.set_topic("b", 1);
    world.tell_topics(0);
    assert_eq!(world.proposed, proposed, "nobody subscribes to it");
}

#[test]
fn a_regular_expression_subscribes_to_every_topic_whose_whole_name_matches() {
    let mut world = World::with_topics(&[("apple", 1), ("banana", 1), ("cherry-apple", 1)]);
    let with =
        |pattern: &str| HeartbeatRequest { topics: None, regex: Some(pattern.into()), ..join("m1", &[]) };
    assert_eq!(world.exchange(with("apple|b.*")).1, Some(none().into_iter_of(&["apple", "banana"])));
    let more = HeartbeatRequest { topics: Some(["cherry-apple".into()].into()), ..plain("m1", 1) };
    assert_eq!(world.exchange(more).1, Some(none().into_iter_of(&["apple", "banana", "cherry-apple"])));
    world.set_topic("blueberry", 1);
    world.tell_topics(0);
    world.settle();
    assert_eq!(world.epoch_of("m1"), 2);
    let epoch = world.exchange(plain("m1", 2)).0;
    assert_eq!(epoch, 3);
    let no_longer = HeartbeatRequest { regex: Some("".into()), ..plain("m1", 3) };
    assert_eq!(world.exchange(no_longer).1, Some(none().into_iter_of(&["cherry-apple"])));
    for bad in ["(", "a)|(b", "(?x)a #"] {
        let refused = world.refused(HeartbeatRequest { member_id: "m2".into(), ..with(bad) });
        assert!(matches!(refused, GroupError::InvalidRegularExpression(_)), "{bad}: {refused:?}");
    }
    let long = world.refused(HeartbeatRequest { member_id: "m2".into(), ..with(&"a".repeat(5_000)) });
    assert!(matches!(long, GroupError::InvalidRegularExpression(_)));
}

trait OfTopics {
    fn into_iter_of(self, names: &[&str]) -> Partitions;
}

impl OfTopics for Partitions {
    /// Partition 0 of each topic.
    fn into_iter_of(mut self, names: &[&str]) -> Partitions {
        for name in names {
            self.extend(set(name, &[0]).iter());
        }
        self
    }
}

#[test]
fn the_assignor_that_most_members_ask_for_is_used() {
    let mut world = World::with_topics(&[("a", 2), ("b", 2)]);
    let with = |member: &str, name: &str| HeartbeatRequest {
        assignor: Some(name.into()),
        ..join(member, &["a", "b"])
    };
    assert!(matches!(
        world.refused(with("m1", "sticky")),
        GroupError::UnsupportedAssignor(offered) if offered == "uniform, range"
    ));
    world.exchange(with("m1", "range"));
    world.exchange(join("m2", &["a", "b"]));
    world.converge();
    assert_eq!(world.summary(), "2/2 Stable: m1@2 a[0] b[0]; m2@2 a[1] b[1]");
    world.exchange(with("m3", "uniform"));
    assert_eq!(
        world.coordinators[0].describe().assignor.name(),
        "uniform",
        "of equally many, the first listed"
    );
}

#[test]
fn invalid_requests_are_refused() {
    let mut world = World::with_topics(&[("a", 1)]);
    let valid = join("m1", &["a"]);
    let bad = [
        HeartbeatRequest { member_id: "".into(), ..valid.clone() },
        HeartbeatRequest { instance_id: Some("".into()), ..valid.clone() },
        HeartbeatRequest { rack: Some("".into()), ..valid.clone() },
        HeartbeatRequest { rebalance_timeout_ms: None, ..valid.clone() },
        HeartbeatRequest { topics: None, ..valid.clone() },
        HeartbeatRequest { owned: None, ..valid.clone() },
        HeartbeatRequest { owned: Some(set("a", &[0])), ..valid.clone() },
        HeartbeatRequest { epoch: -3, ..valid.clone() },
        HeartbeatRequest { epoch: LEAVE_TEMPORARILY_EPOCH, ..valid.clone() },
        HeartbeatRequest { topics: Some([Arc::from("x".repeat(2_000_000))].into()), ..valid },
    ];
    for request in bad {
        let refused = world.refused(request.clone());
        assert!(matches!(refused, GroupError::InvalidRequest(_)), "{request:?}: {refused:?}");
    }
    assert_eq!((world.proposed, world.agreed()), (0, None));
}

#[test]
fn a_member_cannot_take_the_place_of_another_static_member() {
    let mut world = World::stable(&[("a", 2)], &["m1"]);
    let named = |request| HeartbeatRequest { instance_id: Some("i".into()), ..request };
    world.exchange(named(join("m2", &["a"])));
    world.exchange(named(plain("m2", LEAVE_TEMPORARILY_EPOCH)));
    let refused = world.refused(named(join("m1", &["a"])));
    assert!(matches!(refused, GroupError::InvalidRequest(_)), "{refused:?}");
    assert_eq!(world.agreed().unwrap().members.len(), 2);
    assert_eq!(world.exchange(named(join("m3", &["a"]))).0, world.epoch_of("m3"), "a new member can");
}

#[test]
fn a_full_group_refuses_further_members() {
    let mut world = World::with_topics(&[("a", 1)]);
    world.limits.max_members = 2;
    world.coordinators.clear();
    world.adopt();
    world.exchange(join("m1", &["a"]));
    world.exchange(join("m2", &["a"]));
    assert_eq!(world.refused(join("m3", &["a"])), GroupError::GroupMaxSizeReached);
    assert_eq!(world.exchange(join("m2", &["a"])).0, 2, "a member may join again");
}

#[test]
fn requests_that_arrive_during_a_proposal_share_the_next_one() {
    let mut world = World::with_topics(&[("a", 6)]);
    let replies: Vec<_> = (0..6).map(|n| world.beat(0, join(&format!("m{n}"), &["a"]))).collect();
    assert_eq!(world.proposed, 1);
    assert!(replies.iter().all(|reply| world.waits(*reply)), "nothing is told that is not agreed");
    world.settle();
    assert_eq!(world.proposed, 2);
    for reply in replies {
        world.take(reply).unwrap().unwrap();
    }
    assert_eq!(world.agreed().unwrap().epoch.0, 2);
}

#[test]
fn a_lost_proposal_is_sent_again_and_applied_once() {
    let mut world = World::with_topics(&[("a", 1)]);
    let reply = world.beat(0, join("m1", &["a"]));
    let first = world.proposals.remove(0);
    world.fail(0, first.id, ProposalFailure::Unknown);
    world.advance(600);
    assert_eq!(world.proposals.len(), 1);
    world.proposals.push(first);
    world.settle();
    assert_eq!(world.take(reply).unwrap().unwrap().epoch, 1);
    assert_eq!(world.summary(), "1/1 Stable: m1@1 a[0]");
}

#[test]
fn failover_keeps_members_epochs_and_assignments() {
    let mut world = World::stable(&[("a", 4)], &["m1", "m2"]);
    let proposed = world.proposed;
    let before = world.summary();
    let next = world.adopt();
    world.coordinators.swap(0, next);
    world.advance(1);
    for member in ["m1", "m2"] {
        let epoch = world.epoch_of(member);
        let told = world.exchange(plain(member, epoch));
        assert_eq!(told, (epoch, Some(world.assigned(member))), "its first answer is complete");
        assert_eq!(world.exchange(plain(member, epoch)), (epoch, None));
    }
    assert_eq!((world.proposed, world.summary()), (proposed, before));
    world.advance(u64::from(world.limits.session_timeout_ms) + 1);
    world.settle();
    assert!(world.summary().contains("Empty"), "sessions run at the new coordinator");
}

#[test]
fn of_two_coordinators_one_decides_and_the_other_refuses_its_requests() {
    let mut world = World::stable(&[("a", 4)], &["m1"]);
    let other = world.adopt();
    world.advance(1);
    let here = world.beat(0, join("m2", &["a"]));
    let there = world.beat(other, join("m3", &["a"]));
    assert_eq!(world.proposals.len(), 2);
    world.settle();
    assert_eq!(world.take(here).unwrap().unwrap().epoch, 2);
    assert_eq!(world.take(there).unwrap(), Err(GroupError::NotCoordinator));
    assert_eq!(world.agreed().unwrap().members.len(), 2);
}

#[test]
fn an_old_request_does_not_give_up_partitions_assigned_later() {
    // m2 waits for m1's partitions. Its request to the first coordinator takes long, so it gives up and
    // repeats it there. Meanwhile the second coordinator tells it that the partitions are its own.
    let mut world = World::with_topics(&[("a", 2)]);
    world.exchange(join("m1", &["a"]));
    world.exchange(join("m2", &["a"]));
    world.exchange(plain("m1", 1));
    world.exchange(owning("m1", 1, set("a", &[0])));
    let other = world.adopt();
    world.advance(1);
    world.settle();
    let given_up = world.beat(0, owning("m2", 2, none()));
    let repeated = world.beat(0, owning("m2", 2, none()));
    let joining = world.beat(0, join("m3", &["a"]));
    world.agree_one();
    world.show(other);
    let heard = world.beat(other, owning("m2", 2, none()));
    assert_eq!(world.take(heard).unwrap().unwrap().assignment, Some(set("a", &[1])));
    // m3's target takes a partition from another member; m2's old request must not count as giving it up.
    world.show(0);
    world.settle();
    world.take(given_up).unwrap().unwrap();
    assert_eq!(world.take(repeated).unwrap(), Err(GroupError::NotCoordinator));
    world.take(joining).unwrap().unwrap();
    let group = world.agreed().unwrap();
    assert!(
        group
            .owners()
            .unwrap()
            .get(&strandline_metadata::command::tp(topic("a"), 1))
            .is_some_and(|o| ***o == *"m2")
    );
}

#[test]
fn a_permanent_rejection_is_reported_to_the_member() {
    let mut world = World::with_topics(&[("a", 1)]);
    let reply = world.beat(0, join("m1", &["a"]));
    let id = world.proposals.remove(0).id;
    world.fail(0, id, ProposalFailure::Rejected(Rejection::OtherGroupProtocol));
    assert_eq!(world.take(reply).unwrap(), Err(GroupError::OtherProtocol));
    let reply = world.beat(0, join("m1", &["a"]));
    let id = world.proposals.remove(0).id;
    world.fail(0, id, ProposalFailure::Rejected(Rejection::NotFormed));
    assert_eq!(world.take(reply).unwrap(), Err(GroupError::Refused(Rejection::NotFormed)));
    let reply = world.beat(0, join("m1", &["a"]));
    let state = world.coordinators.remove(0);
    for effect in state.unload() {
        assert_eq!(effect, Effect::Reply { id: reply, response: Err(GroupError::NotCoordinator) });
    }
}
