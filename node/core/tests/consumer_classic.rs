//! Members that speak the classic protocol in a consumer group, and the migration of their group.

use crate::group_world::consumer::*;
use std::sync::Arc;
use strandline_core::group::consumer::*;
use strandline_core::group::*;
use strandline_metadata::{Command, Group, GroupMember, Partitions, Response};
use strandline_record::Generation;

fn none() -> Partitions {
    Partitions::default()
}

/// JoinGroup of a client that gives up its partitions first (`range`), or reports those that it keeps
/// (`cooperative-sticky`).
fn classic(member: &str, owned: Partitions) -> ClassicJoin {
    ClassicJoin {
        member_id: member.into(),
        is_new: true,
        instance_id: None,
        rack: None,
        client_id: "client".into(),
        client_host: "/10.0.0.1".into(),
        rebalance_timeout_ms: 20_000,
        topics: ["a".into()].into(),
        owned,
    }
}

impl World {
    /// Joins and syncs. Returns the generation and the partitions that may be consumed in it.
    fn rejoined(&mut self, join: ClassicJoin) -> (i32, Partitions) {
        let member = join.member_id.clone();
        let now = self.now();
        let reply = self.reply_id();
        let effects = self.coordinators[0].classic_join(join, reply, &self.image, now);
        self.carry_out(0, effects);
        self.settle();
        let generation = self.take(reply).expect("answered").unwrap().epoch;
        let synced = self.coordinators[0].classic_sync(&member, None, Generation(generation), now);
        (generation, synced.unwrap())
    }

    fn classic_beat(&mut self, member: &str, generation: i32) -> Result<(), GroupError> {
        let now = self.now();
        self.coordinators[0].classic_heartbeat(member, None, Generation(generation), now)
    }

    /// A classic group of generation 3, whose two members have two partitions each, after its migration to
    /// the consumer protocol.
    fn migrated() -> Self {
        let mut world = Self::with_topics(&[("a", 4)]);
        let member = GroupMember {
            instance_id: None,
            client_id: "client".into(),
            client_host: "/10.0.0.1".into(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 20_000,
            protocols: Vec::new(),
            assignment: Arc::default(),
        };
        let group = Group {
            generation: Generation(3),
            protocol_type: "consumer".into(),
            protocol: "range".into(),
            leader: Some("c1".into()),
            members: ["c1", "c2"].map(|id| (id.into(), member.clone())).into(),
            changed_at_ms: 0,
            assigned: true,
        };
        let put = Command::PutGeneration { group: GROUP.into(), expected: None, next: group.clone() };
        assert_eq!(world.apply(&put), Response::Generation(Generation(3)));
        let had =
            |numbers| ClassicMember { rack: None, topics: ["a".into()].into(), assigned: set("a", numbers) };
        let twice = [("c1".into(), had(&[0, 1])), ("c2".into(), had(&[1, 2]))].into();
        assert_eq!(migration(&GROUP.into(), &group, twice, 0), None, "a partition has one owner");
        let members = [("c1".into(), had(&[0, 1])), ("c2".into(), had(&[2, 3]))].into();
        let command = migration(&GROUP.into(), &group, members, 0).unwrap();
        let Response::Batch(responses) = world.apply(&command) else { panic!("a batch") };
        assert!(!responses.iter().any(|response| matches!(response, Response::Rejected(_))), "{responses:?}");
        assert!(world.image.groups.get(GROUP).is_none());
        world.show(0);
        world.settle();
        world
    }
}

#[test]
fn a_classic_group_migrates_with_its_members_and_their_partitions() {
    let mut world = World::migrated();
    assert_eq!(world.summary(), "4/4 Reconciling: c1@3 a[0,1]; c2@3 a[2,3]");
    assert_eq!(world.exchange(join("m", &["a"])), (5, Some(none())));
    // Until they join again, the members keep their partitions and can commit.
    assert_eq!(world.classic_beat("c1", 3), Err(GroupError::RebalanceInProgress));
    assert_eq!(world.commit("c1", 3), Response::Done);
    let (generation, first) = world.rejoined(classic("c1", none()));
    assert_eq!(generation, 5);
    assert_eq!(world.classic_beat("c1", 3), Err(GroupError::IllegalGeneration));
    let (_, second) = world.rejoined(classic("c2", none()));
    let (_, rest) = world.exchange(plain("m", 5));
    assert_eq!(first.len() + second.len() + rest.unwrap_or_default().len(), 4, "{}", world.summary());
    assert_eq!(world.classic_beat("c1", 5), Ok(()));
    assert_eq!(world.classic_beat("c2", 5), Ok(()));
    assert!(world.summary().contains("Stable"), "{}", world.summary());
    // A coordinator that has not heard of the members yet knows their protocols.
    let newer = world.adopt();
    assert_eq!(["c1", "c2", "m"].map(|id| world.coordinators[newer].is_classic(id)), [true, true, false]);
    // The client of a member may change to the consumer protocol.
    world.exchange(owning("c1", 5, first));
    assert!(!world.agreed().unwrap().members["c1"].is_classic());
}

#[test]
fn a_cooperative_member_keeps_its_partitions_and_joins_again_after_a_revocation() {
    let mut world = World::with_topics(&[("a", 4)]);
    assert_eq!(world.rejoined(classic("c", none())), (1, set("a", &[0, 1, 2, 3])));
    world.exchange(join("m", &["a"]));
    assert_eq!(world.classic_beat("c", 1), Err(GroupError::RebalanceInProgress));
    assert_eq!(world.rejoined(classic("c", set("a", &[0, 1, 2, 3]))), (1, set("a", &[0, 1])));
    assert_eq!(world.exchange(plain("m", 2)), (2, None), "not given up yet");
    assert_eq!(world.rejoined(classic("c", set("a", &[0, 1]))), (2, set("a", &[0, 1])));
    assert_eq!(world.exchange(plain("m", 2)), (2, Some(set("a", &[2, 3]))));
    assert_eq!(world.classic_beat("c", 2), Ok(()));
}

#[test]
fn a_classic_member_that_does_not_join_again_in_time_is_removed() {
    let mut world = World::migrated();
    for _ in 0..5 {
        let beat = world.classic_beat("c1", 3);
        assert_eq!(beat, Err(GroupError::RebalanceInProgress));
        world.advance(4_500);
        world.settle();
    }
    assert_eq!(world.classic_beat("c1", 3), Err(GroupError::UnknownMemberId));
}

#[test]
fn a_restarted_static_classic_member_gets_its_place_back() {
    let mut world = World::with_topics(&[("a", 2)]);
    let named = |member| ClassicJoin { instance_id: Some("i".into()), ..classic(member, none()) };
    let now = world.now();
    assert_eq!(world.rejoined(named("before")).1, set("a", &[0, 1]));
    assert_eq!(world.rejoined(named("after")).1, set("a", &[0, 1]));
    let fenced = world.coordinators[0].classic_heartbeat("before", Some("i"), Generation(1), now);
    assert_eq!(fenced, Err(GroupError::FencedInstanceId));
    let reply = ReplyId(1);
    let back = ClassicJoin { is_new: false, ..named("before") };
    let effects = world.coordinators[0].classic_join(back, reply, &world.image, now);
    let fenced = Effect::Reply { id: reply, response: Err(GroupError::FencedInstanceId) };
    assert_eq!(effects, [fenced], "it must not replace its successor");
}
