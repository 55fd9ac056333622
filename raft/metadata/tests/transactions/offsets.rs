//! Offsets within transactions, against members, plain commits, deletion and expiry.

use super::{Client, offset, plain_commit, world};
use crate::common::{TOPIC, World, ordered};
use strandline_metadata::command::tp;
use strandline_metadata::transactions::TransactionFlow::{Explicit, Implicit};
use strandline_metadata::transactions::TransactionRejection;
use strandline_metadata::{Command, CommitMember, Group, GroupMember, MetadataVersion, Rejection};
use strandline_record::Generation;
use strandline_record::TransactionOutcome::{Aborted, Committed};

#[test]
fn offsets_become_valid_with_the_commit_and_vanish_with_the_abort() {
    let mut world = world();
    let mut client = Client::start(&mut world, "t", Implicit);
    for (at, outcome, before, after) in
        [(5, Committed, None, Some(5)), (9, Aborted, Some(5), Some(5)), (-1, Committed, Some(5), None)]
    {
        world.accepted(client.offset(2));
        world.accepted(client.offset(at));
        assert_eq!(world.position(), (before, true));
        client.finish(&mut world, outcome);
        assert_eq!(world.position(), (after, false));
    }
}

#[test]
fn late_offsets_of_an_older_client_neither_open_a_transaction_nor_join_the_next() {
    let mut world = world();
    let client = Client::start(&mut world, "t", Explicit);
    let seen = world.accepted(client.add(&[])).index;
    let changed = world.accepted(client.end(Aborted)).index;
    assert_eq!(world.refused(client.offset(5)), TransactionRejection::NotOpen);
    world.accepted(client.add(&[]));
    assert_eq!(world.rejected(ordered(1, 0, seen, client.offset(5))), Rejection::Outdated { seen, changed });
    world.accepted(ordered(1, 1, changed, client.offset(5)));
}

#[test]
fn a_late_offset_does_not_replace_a_newer_one_of_its_transaction() {
    let mut world = world();
    let mut client = Client::start(&mut world, "t", Implicit);
    let seen = world.image.index;
    let changed = world.accepted(ordered(1, 2, seen, client.offset(9))).index;
    world.accepted(ordered(1, 1, seen, client.offset(5)));
    assert_eq!(world.rejected(ordered(2, 7, seen, client.offset(5))), Rejection::Outdated { seen, changed });
    client.finish(&mut world, Committed);
    assert_eq!(world.position(), (Some(9), false));
}

#[test]
fn a_pending_offset_does_not_undo_a_later_commit_or_deletion() {
    let deletion = Command::DeleteOffsets { group: "g".into(), partitions: vec![tp(TOPIC, 0)] };
    for (later, expected) in [(plain_commit(2), Some(2)), (plain_commit(-1), Some(-1)), (deletion, None)] {
        let mut world = world();
        let mut client = Client::start(&mut world, "t", Implicit);
        let seen = world.accepted(ordered(1, 0, 0, client.offset(5))).index;
        world.done(ordered(2, 0, seen, later));
        client.finish(&mut world, Committed);
        assert_eq!(world.position(), (expected, false));
    }
}

#[test]
fn a_late_plain_commit_undoes_neither_a_pending_offset_nor_its_commit() {
    let mut world = world();
    let mut client = Client::start(&mut world, "t", Implicit);
    let seen = world.image.index;
    world.accepted(ordered(1, 5, seen, client.offset(9)));
    world.done(ordered(1, 3, seen, plain_commit(1)));
    assert_eq!(world.position(), (Some(1), true));
    client.finish(&mut world, Committed);
    world.done(ordered(1, 4, seen, plain_commit(2)));
    assert!(matches!(world.rejected(ordered(2, 9, seen, plain_commit(3))), Rejection::Outdated { .. }));
    assert_eq!(world.position(), (Some(9), false));
}

#[test]
fn of_two_transactions_the_later_offset_holds_in_whichever_order_they_commit() {
    for (order, outcome, expected) in [([0, 1], Committed, 2), ([1, 0], Committed, 2), ([1, 0], Aborted, 1)] {
        let mut world = world();
        let mut clients = ["b", "a"].map(|id| Client::start(&mut world, id, Implicit));
        world.accepted(clients[0].offset(1));
        world.accepted(clients[1].offset(2));
        for number in order {
            clients[number].finish(&mut world, if number == 1 { outcome } else { Committed });
        }
        assert_eq!(world.position(), (Some(expected), false));
    }
}

#[test]
fn the_member_must_be_of_the_generation_but_need_not_be_named_or_assigned() {
    let mut world = world();
    let client = Client::start(&mut world, "t", Implicit);
    let by = |generation, id: &str| {
        client.offset_of(
            Some(CommitMember { generation: Generation(generation), member_id: id.into() }),
            offset(1),
        )
    };
    assert_eq!(world.rejected(by(2, "a")), Rejection::UnknownGroup);
    let member = GroupMember {
        instance_id: None,
        client_id: "client".into(),
        client_host: "host".into(),
        session_timeout_ms: 1,
        rebalance_timeout_ms: 1,
        protocols: Vec::new(),
        assignment: Default::default(),
    };
    let next = Group {
        generation: Generation(2),
        protocol_type: "consumer".into(),
        protocol: "range".into(),
        leader: None,
        members: [("a".into(), member)].into(),
        changed_at_ms: 1,
        assigned: false,
    };
    world.apply(Command::PutGeneration { group: "g".into(), expected: None, next });
    assert_eq!(world.rejected(by(1, "a")), Rejection::IllegalGeneration { current: Generation(2) });
    assert_eq!(world.rejected(by(2, "b")), Rejection::UnknownMember);
    world.accepted(by(2, "a"));
    world.accepted(client.offset(1));
}

#[test]
fn a_group_with_pending_offsets_does_not_expire() {
    let mut world = world();
    let mut client = Client::start(&mut world, "t", Implicit);
    let expire = |world: &mut World| {
        let clock_ms = world.image.offset_clock.now_ms();
        world.done(Command::ExpireOffsets { clock_ms, elapsed_ms: 100, retention_ms: 100 });
    };
    world.done(plain_commit(1));
    world.accepted(client.offset(5));
    (0..3).for_each(|_| expire(&mut world));
    assert_eq!(world.position(), (Some(1), true));
    client.finish(&mut world, Committed);
    expire(&mut world);
    assert_eq!(world.position(), (Some(5), false), "its age counts from the commit");
    expire(&mut world);
    assert_eq!(world.position(), (None, false));
}

#[test]
fn the_deletion_of_a_group_drops_its_pending_offsets_unless_it_is_late() {
    let mut world = world();
    let delete = || Command::DeleteGroup { group: "g".into() };
    let mut client = Client::start(&mut world, "t", Implicit);
    let seen = world.accepted(ordered(1, 0, 0, client.offset(5))).index;
    let mut older = world.clone();
    older.image.metadata_version = MetadataVersion::V7;
    assert_eq!(older.rejected(delete()), Rejection::GroupNotEmpty);
    world.done(ordered(2, 0, seen - 1, delete()));
    assert_eq!(world.position(), (None, true));
    world.done(ordered(2, 1, seen, delete()));
    client.finish(&mut world, Committed);
    assert_eq!(world.position(), (None, false));
}
