//! Expiry of ids, and the limits of names and memory.

use super::{Client, begin, offset, world};
use crate::common::{TOPIC, World};
use std::sync::Arc;
use strandline_metadata::command::tp;
use strandline_metadata::machine::MAX_OFFSET_METADATA_BYTES;
use strandline_metadata::transactions::TransactionFlow::Implicit;
use strandline_metadata::transactions::{
    MAX_TRANSACTION_BYTES, MAX_TRANSACTIONAL_ID_BYTES, TransactionRejection,
};
use strandline_metadata::{Command, CommittedOffset, Rejection, Response, machine, snapshot};
use strandline_record::TransactionOutcome::{Aborted, Committed};

fn ids(world: &World) -> Vec<&str> {
    world.image.transactions.iter().map(|(id, _)| &**id).collect()
}

#[test]
fn invalid_ids_and_time_outs_are_refused() {
    let mut world = world();
    for id in [String::new(), "t".repeat(MAX_TRANSACTIONAL_ID_BYTES + 1)] {
        assert!(matches!(world.rejected(begin(&id, None, 0)), Rejection::InvalidName(_)));
    }
    let instant = Command::BeginProducer { id: "t".into(), timeout_ms: 0, current: None, seen: 0, owner: 0 };
    assert!(matches!(world.rejected(instant), Rejection::Invalid(_)));
}

#[test]
fn only_idle_ids_expire_and_they_come_back_with_a_new_producer_id() {
    let mut world = world();
    let [mut closing, idle, open, mut used] =
        ["closing", "idle", "open", "used"].map(|id| Client::start(&mut world, id, Implicit));
    world.accepted(closing.add(&[0]));
    closing.finish(&mut world, Committed);
    world.accepted(open.add(&[0]));
    let expiry = |clock_ms| Command::ExpireTransactionalIds { clock_ms, elapsed_ms: 100, expiration_ms: 100 };
    world.done(expiry(0));
    assert!(matches!(world.rejected(expiry(0)), Rejection::Invalid(_)), "no time is counted twice");
    used.finish(&mut world, Committed);
    world.done(expiry(100));
    assert_eq!(ids(&world), ["closing", "open", "used"]);
    world.done(world.confirmation());
    world.done(expiry(200));
    assert_eq!(ids(&world), ["open"]);

    assert_eq!(world.refused(idle.add(&[0])), TransactionRejection::UnknownProducer);
    let again = world.accepted(begin("idle", Some(idle.identity), 0)).identity;
    assert!(again.id > used.identity.id);
    assert_eq!(world.accepted(begin("idle", Some(idle.identity), 0)).identity, again);
}

#[test]
fn at_the_memory_limit_the_longest_idle_ids_go_and_then_additions_are_refused() {
    let mut world = world();
    let names: Vec<String> = (0..8).map(|number| format!("{number:01000}")).collect();
    let mut idle: Vec<Client<'_>> = names.iter().map(|id| Client::start(&mut world, id, Implicit)).collect();
    idle[0].finish(&mut world, Aborted);
    let mut large = Client::start(&mut world, "large", Implicit);
    let Client { identity, flow, .. } = large;
    let text: Arc<str> = "m".repeat(MAX_OFFSET_METADATA_BYTES).into();
    let mut dropped = Vec::new();
    let mut groups = 0..;
    // Large offsets, then small ones for the rest of the room. `World::apply` would check the whole image each time.
    for metadata in [Some(text), None] {
        loop {
            let offsets = vec![(tp(TOPIC, 0), CommittedOffset { metadata: metadata.clone(), ..offset(1) })];
            let id = large.id.into();
            let group = groups.next().unwrap().to_string().into();
            let command = Command::AddTransactionOffsets {
                id,
                identity,
                flow,
                group,
                member: None,
                offsets,
                now_ms: 1,
            };
            let (index, delta) = (world.image.index + 1, &mut Default::default());
            match machine::apply(&mut world.image, index, &command, delta) {
                Response::Rejected(rejection) => {
                    break assert_eq!(rejection, TransactionRejection::Full.into());
                }
                _ => assert!(world.image.transactions.bytes() <= MAX_TRANSACTION_BYTES),
            }
            dropped.push(delta.transactions.ids.iter().filter(|id| &***id != "large").count());
            let oldest = world.image.transactions.get(&names[1]);
            let newest = world.image.transactions.get(&names[0]);
            assert!(oldest.is_none() || (newest.is_some() && world.image.transactions.len() == 9));
            assert!(newest.is_some() || world.image.transactions.len() == 1);
        }
    }
    assert_eq!((ids(&world), dropped.iter().sum()), (vec!["large"], 8_usize));
    assert_eq!(world.refused(begin(&names[0], None, 0)), TransactionRejection::Full);
    assert_eq!(world.refused(large.add(&[0, 1, 2])), TransactionRejection::Full);
    large.finish(&mut world, Aborted);
    assert!(world.image.transactions.bytes() < 1_000, "an end needs no room");
}

#[test]
fn a_flood_of_ids_displaces_its_own_oldest_ones_and_they_are_counted() {
    let numbered: fn(u8) -> String = |number| format!("job-{number}");
    let unrelated: fn(u8) -> String = |number| format!("job-{}", char::from(b'a' + number));
    for (flooder, name) in [(1, numbered), (2, unrelated)] {
        let mut world = world();
        world.done(Command::SetTransactionLimit { max_bytes: 6_600 });
        let others = ["payments-1", "payments-2"].map(|id| (id.to_owned(), 1));
        for (id, owner) in others.into_iter().chain((0..20).map(|number| (name(number), flooder))) {
            world.accepted(Command::BeginProducer {
                id: id.into(),
                timeout_ms: 9,
                current: None,
                seen: 0,
                owner,
            });
        }
        assert_eq!(ids(&world)[..8], (12..20).map(name).collect::<Vec<_>>());
        assert_eq!(ids(&world)[8..], ["payments-1", "payments-2"]);
        let limit = &world.image.transaction_limit;
        assert_eq!((limit.dropped, limit.example.as_deref()), (12, Some(&*name(11))));
        assert_eq!(snapshot::decode(&snapshot::encode(&world.image)), Ok(world.image));
    }
}
