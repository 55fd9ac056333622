//! Identities, outcomes and markers, also with repeated and late commands.

use super::{Client, begin, world};
use crate::common::{TOPIC, World};
use strandline_metadata::transactions::TransactionFlow::{Explicit, Implicit};
use strandline_metadata::transactions::TransactionRejection::{
    Aborted as AbortedByCluster, Fenced, LateRequest, MarkersPending, NotOpen, OtherOutcome, UnknownProducer,
};
use strandline_metadata::transactions::{EndReason, MAX_PRODUCER_EPOCH, TransactionalProducer};
use strandline_metadata::{Command, Rejection, machine, snapshot};
use strandline_record::TransactionOutcome::{Aborted, Committed};

/// Replaces the state of the only id.
fn edit(world: &mut World, change: impl FnOnce(&mut TransactionalProducer)) {
    let before = std::mem::take(&mut world.image.transactions);
    let (id, producer) = before.iter().next().unwrap();
    let mut producer = producer.clone();
    change(&mut producer);
    world.image.transactions.restore(id.clone(), producer);
}

#[test]
fn an_end_orders_one_marker_for_each_partition_and_its_repetition_none() {
    for (flow, epoch) in [(Explicit, 0), (Implicit, 1)] {
        let mut world = world();
        let client = Client::start(&mut world, "t", flow);
        world.accepted(client.add(&[0]));
        world.accepted(client.add(&[0, 2, 2]));
        let first = world.accepted(client.end(Committed));
        assert_eq!((first.identity.epoch.0, first.ended.unwrap().reason), (epoch, EndReason::Client));
        let marker = vec![(1, epoch, Committed)];
        assert_eq!([0, 1, 2].map(|number| world.markers(number)), [marker.clone(), vec![], marker]);
        world.done(world.confirmation());

        let again = world.accepted(client.end(Committed));
        assert_eq!((again.identity, again.ended), (first.identity, None));
        assert_eq!(world.refused(client.end(Aborted)), OtherOutcome(Committed));
        assert!(!world.image.transactions.is_closing(&"t".into()));
    }
}

#[test]
fn an_empty_transaction_ends_either_way_without_markers() {
    for (flow, epoch) in [(Explicit, 0), (Implicit, 2)] {
        let mut world = world();
        let mut client = Client::start(&mut world, "t", flow);
        client.finish(&mut world, Aborted);
        client.finish(&mut world, Committed);
        assert_eq!((client.identity.epoch.0, world.image.transactions.closing_count()), (epoch, 0));
    }
}

#[test]
fn partitions_are_added_all_or_none() {
    let mut world = world();
    let client = Client::start(&mut world, "t", Explicit);
    assert_eq!(world.rejected(client.add(&[0, 9])), Rejection::UnknownPartition);
    assert_eq!(world.refused(Client { id: "other", ..client }.add(&[0])), UnknownProducer);
}

#[test]
fn late_commands_of_the_implicit_flow_leave_the_next_transaction_alone() {
    let mut world = world();
    let mut client = Client::start(&mut world, "t", Implicit);
    let late = client;
    world.accepted(client.add(&[0]));
    client.finish(&mut world, Committed);
    world.accepted(client.add(&[0]));
    assert_eq!(world.refused(late.add(&[1])), Fenced);
    assert_eq!(world.refused(late.offset(1)), Fenced);
    assert_eq!(world.refused(late.time_out(1)), NotOpen);
    assert_eq!(world.accepted(late.end(Committed)).ended, None);
    client.finish(&mut world, Aborted);
    assert_eq!(world.markers(0), [(1, 1, Committed), (2, 2, Aborted)]);
    assert_eq!(world.refused(late.end(Committed)), Fenced);
}

#[test]
fn a_late_end_of_an_older_client_does_not_end_its_next_transaction() {
    let mut world = world();
    let client = Client::start(&mut world, "t", Explicit);
    let abandoned = Client { seen: world.accepted(client.add(&[0])).index, ..client };
    world.accepted(client.end(Committed));
    let changed = world.accepted(client.add(&[1])).index;
    assert_eq!(world.refused(abandoned.end(Committed)), LateRequest { changed });
    assert_eq!(world.refused(abandoned.add(&[2])), LateRequest { changed });

    // Offsets and leaders use other connections, and must not make the producer's own one look late.
    world.accepted(client.offset(4));
    world.accepted(Client { flow: Implicit, ..client }.add(&[1]));
    world.accepted(Client { seen: changed, ..client }.end(Aborted));
    Client::start(&mut world, "t", Explicit);
    assert_eq!(world.refused(abandoned.end(Committed)), Fenced, "the epoch is checked first");
}

#[test]
fn an_older_client_adds_a_partition_again_only_after_its_marker() {
    let mut world = world();
    let client = Client::start(&mut world, "t", Explicit);
    world.accepted(client.add(&[0]));
    world.accepted(client.end(Committed));
    assert_eq!(world.refused(client.add(&[0, 1])), MarkersPending { index: world.image.index });
    world.accepted(client.add(&[1]));
    let confirmation = world.confirmation();
    world.done(confirmation.clone());
    world.accepted(client.add(&[0]));
    world.accepted(client.end(Aborted));
    world.done(confirmation);
    assert_eq!(world.markers(0), [(2, 0, Aborted)], "a late confirmation is for the first marker");
}

#[test]
fn a_new_producer_aborts_the_open_transaction_and_fences_the_old_one() {
    for flow in [Explicit, Implicit] {
        let mut world = world();
        let old = Client::start(&mut world, "t", flow);
        world.accepted(old.add(&[0]));
        world.accepted(old.offset(5));
        let new = world.accepted(begin("t", None, world.image.index));
        assert_eq!((new.identity.epoch.0, new.ended.unwrap().reason), (1, EndReason::Fence));
        assert_eq!((world.markers(0), world.position()), (vec![(1, 1, Aborted)], (None, false)));
        let again = begin("t", Some(old.identity), world.image.index);
        for command in [old.add(&[0]), old.offset(6), old.end(Committed), old.end(Aborted), again] {
            assert_eq!(world.refused(command), Fenced);
        }
    }
}

#[test]
fn a_repeated_or_late_begin_does_not_fence_its_own_sender() {
    let mut world = world();
    let seen = world.image.index;
    let mut client = Client::start(&mut world, "t", Explicit);
    assert_eq!(world.rejected(begin("t", None, seen)), Rejection::Outdated { seen, changed: seen + 1 });

    let renewal = begin("t", Some(client.identity), seen);
    client.identity = world.accepted(renewal.clone()).identity;
    world.accepted(client.add(&[0]));
    assert_eq!(world.accepted(renewal).identity, client.identity);
    assert!(world.accepted(client.end(Committed)).ended.is_some());
}

#[test]
fn after_a_time_out_the_producer_cannot_commit_but_can_go_on() {
    for flow in [Explicit, Implicit] {
        let mut world = world();
        let client = Client::start(&mut world, "t", flow);
        world.accepted(client.add(&[0]));
        let next = world.accepted(client.time_out(1)).identity;
        assert_eq!(world.markers(0), [(1, 1, Aborted)]);
        for command in [client.add(&[1]), client.offset(1), client.end(Committed)] {
            assert_eq!(world.refused(command), AbortedByCluster(EndReason::Timeout));
        }
        match flow {
            Explicit => assert_eq!(world.refused(client.end(Aborted)), AbortedByCluster(EndReason::Timeout)),
            Implicit => assert_eq!(world.accepted(client.end(Aborted)).identity, next),
        }
        assert_eq!(world.accepted(begin("t", Some(client.identity), 0)).identity, next);
        world.accepted(Client { identity: next, ..client }.add(&[0]));
        assert_eq!(world.refused(client.time_out(1)), NotOpen);
    }
}

#[test]
fn the_last_epoch_is_followed_by_a_new_producer_id() {
    type End = fn(&Client<'_>) -> Command;
    let ends: [End; 3] = [|c| c.end(Aborted), |c| c.time_out(1), |c| begin("t", Some(c.identity), 0)];
    for end in ends {
        let mut world = world();
        let mut client = Client::start(&mut world, "t", Implicit);
        client.identity.epoch = MAX_PRODUCER_EPOCH;
        edit(&mut world, |producer| producer.identity = client.identity);
        world.accepted(client.add(&[0]));
        let next = world.accepted(end(&client)).identity;
        assert_eq!((next.id.0, next.epoch.0), (client.identity.id.0 + 1, 0));
        assert_eq!(world.markers(0), [(1, i16::MAX, Aborted)]);
        assert_eq!(world.accepted(client.end(Aborted)).identity, next);
        assert_eq!(world.accepted(begin("t", Some(client.identity), 0)).identity, next);
        let transactions = &world.image.transactions;
        assert!(
            transactions.by_producer(client.identity.id).is_none() && transactions.is_closing(&"t".into())
        );
    }
}

#[test]
fn numbers_continue_after_the_highest_one() {
    let mut world = world();
    let mut client = Client::start(&mut world, "t", Implicit);
    client.finish(&mut world, Aborted);
    edit(&mut world, |producer| producer.last.as_mut().unwrap().number.0 = u32::MAX - 1);
    for _ in 0..2 {
        world.accepted(client.add(&[0]));
        client.finish(&mut world, Committed);
    }
    assert_eq!(world.markers(0), [(u32::MAX, 2, Committed), (0, 3, Committed)]);
}

#[test]
fn transactions_go_on_without_a_deleted_topic() {
    let mut world = world();
    let mut client = Client::start(&mut world, "t", Implicit);
    world.accepted(client.add(&[0]));
    client.finish(&mut world, Committed);
    world.accepted(client.add(&[1]));
    world.accepted(client.offset(3));
    world.done(Command::DeleteTopic { id: TOPIC });
    assert_eq!(world.rejected(client.add(&[1])), Rejection::UnknownTopic);
    world.accepted(client.offset(4));
    client.finish(&mut world, Committed);
    assert_eq!((world.image.transactions.closing_count(), world.position()), (0, (None, false)));
}

#[test]
fn a_recovery_aborts_open_transactions_keeps_outcomes_and_fences_everybody() {
    let mut world = world();
    let mut client = Client::start(&mut world, "t", Implicit);
    world.accepted(client.add(&[0]));
    client.finish(&mut world, Committed);
    world.accepted(client.add(&[0]));
    machine::fence_all_producers(&mut world.image).unwrap();
    assert_eq!(world.markers(0), [(1, 1, Committed), (2, 2, Aborted)]);
    assert_eq!(world.refused(client.end(Committed)), UnknownProducer);
    assert_eq!(world.refused(begin("t", Some(client.identity), 0)), Fenced);
    assert_ne!(Client::start(&mut world, "t", Implicit).identity.id, client.identity.id);
}

#[test]
fn a_snapshot_with_inconsistent_transactions_is_refused() {
    let mut good = world();
    let client = Client::start(&mut good, "t", Explicit);
    good.accepted(client.add(&[0]));
    good.accepted(client.end(Committed));
    good.accepted(client.add(&[1]));
    let damages: [fn(&mut World); 5] = [
        |world| edit(world, |producer| producer.identity.epoch.0 = i16::MAX),
        |world| edit(world, |producer| producer.open.as_mut().unwrap().number.0 = 1),
        |world| world.image.next_producer_id = 0,
        |world| {
            let twin = world.image.transactions.get("t").unwrap().clone();
            world.image.transactions.restore("twin".into(), twin);
        },
        |world| {
            let before = std::mem::take(&mut world.image.transactions);
            before
                .all_closing()
                .for_each(|(tp, closing)| world.image.transactions.put_closing(tp, closing.clone()));
        },
    ];
    for (number, damage) in damages.iter().enumerate() {
        let mut world = good.clone();
        damage(&mut world);
        let decoded = snapshot::decode(&snapshot::encode(&world.image));
        assert!(matches!(decoded, Err(snapshot::SnapshotError::Inconsistent(_))), "damage {number}");
    }
}
