//! Random histories in which any earlier command may come again.

use super::{Client, begin, plain_commit, world};
use crate::common::{TOPIC, World, create_topic, ordered};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::command::tp;
use strandline_metadata::transactions::{
    EndedTransaction, OpenTransaction, ProducerIdentity, TransactionFlow,
};
use strandline_metadata::{Command, Delta, Image, Response, machine, snapshot};
use strandline_record::{ProducerId, TopicPartition, TransactionOutcome};

const IDS: [(&str, TransactionFlow); 3] =
    [("a", TransactionFlow::Explicit), ("b", TransactionFlow::Implicit), ("c", TransactionFlow::Implicit)];

#[derive(Clone, Debug)]
enum Step {
    Begin { renews: bool },
    Add(Vec<i32>),
    Offset,
    End { commits: bool },
    TimeOut,
    Confirm(Index),
    PlainCommit,
    Expire,
    DeleteOrCreateTopic,
    Again(Index),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        2 => any::<bool>().prop_map(|renews| Step::Begin { renews }),
        8 => prop::collection::vec(0..3, 0..3).prop_map(Step::Add),
        5 => Just(Step::Offset),
        7 => any::<bool>().prop_map(|commits| Step::End { commits }),
        1 => Just(Step::TimeOut),
        4 => any::<Index>().prop_map(Step::Confirm),
        1 => Just(Step::PlainCommit),
        2 => Just(Step::Expire),
        1 => Just(Step::DeleteOrCreateTopic),
        8 => any::<Index>().prop_map(Step::Again),
    ]
}

/// The command of a producer that knows the present state. Each offset is the index of its first proposal.
fn command(world: &mut World, (id, flow): (&str, TransactionFlow), step: &Step, log: &[Command]) -> Command {
    let seen = world.image.index;
    let Some(producer) = world.image.transactions.get(id) else { return begin(id, None, seen) };
    let client = Client { id, identity: producer.identity, flow, seen };
    match step {
        Step::Begin { renews } => begin(id, renews.then_some(client.identity), seen),
        Step::Add(partitions) => client.add(partitions),
        Step::Offset => ordered(seen % 2, seen, seen, client.offset(seen as i64)),
        Step::End { commits: true } => client.end(TransactionOutcome::Committed),
        Step::End { commits: false } => client.end(TransactionOutcome::Aborted),
        Step::TimeOut => client.time_out(producer.open.as_ref().map_or(0, |open| open.number.0)),
        Step::Confirm(some) => {
            let count = some.index(world.image.transactions.closing_count() + 1) + 1;
            let markers = world.image.transactions.all_closing().take(count);
            Command::MarkersWritten { markers: markers.map(|(tp, closing)| closing.written(tp)).collect() }
        }
        Step::PlainCommit => ordered(seen % 2, seen, seen, plain_commit(seen as i64)),
        Step::Expire => {
            let clock_ms = world.image.transaction_clock.now_ms();
            Command::ExpireTransactionalIds { clock_ms, elapsed_ms: 10, expiration_ms: 10 }
        }
        Step::DeleteOrCreateTopic if world.image.topics.is_empty() => {
            // The same id, so that the other steps find it.
            world.image.deleted_topics.clear();
            create_topic("events", &[&[1], &[1], &[1]], &[])
        }
        Step::DeleteOrCreateTopic => Command::DeleteTopic { id: TOPIC },
        Step::Again(which) => which.get(log).clone(),
    }
}

fn inner(command: &Command) -> &Command {
    if let Command::Ordered { command, .. } = command { command } else { command }
}

/// The facts of a history, kept apart from the image.
#[derive(Default)]
struct Ledger {
    outcomes: BTreeMap<(ProducerId, u32), TransactionOutcome>,
    /// Markers that are ordered and not confirmed.
    owed: BTreeSet<(TopicPartition, ProducerId, u32)>,
    /// Identities that no id has any more.
    retired: BTreeSet<ProducerIdentity>,
}

impl Ledger {
    fn check(&mut self, before: &Image, command: &Command, response: &Response, after: &Image) {
        let old = &before.transactions;
        let new = &after.transactions;
        let ended = if let Response::Transaction(reply) = response { reply.ended } else { None };
        let mut committed_offset = None;
        if let Some(EndedTransaction { identity, number, outcome, .. }) = ended {
            assert_eq!(self.outcomes.insert((identity.id, number.0), outcome), None, "it ended twice");
            let (_, producer) = old.by_producer(identity.id).unwrap();
            if let Some(open) = &producer.open {
                self.owed.extend(open.partitions.iter().map(|tp| (*tp, identity.id, number.0)));
                let pending =
                    open.offsets.values().next().filter(|_| outcome == TransactionOutcome::Committed);
                committed_offset = pending.map(|pending| pending.offset.offset);
            }
        }
        match inner(command) {
            Command::MarkersWritten { markers } => {
                markers
                    .iter()
                    .for_each(|marker| _ = self.owed.remove(&(marker.tp, marker.identity.id, marker.number)));
            }
            Command::DeleteTopic { .. } => self.owed.clear(),
            _ => {}
        }
        let closing = new.all_closing().map(|(tp, closing)| {
            assert_eq!(self.outcomes[&(closing.identity.id, closing.number.0)], closing.outcome);
            (tp, closing.identity.id, closing.number.0)
        });
        assert_eq!(closing.collect::<BTreeSet<_>>(), self.owed);

        // Only a commit moves an offset, and then to the pending one.
        let position = |image: &Image| Some(image.committed_offset(&"g".into(), tp(TOPIC, 0))?.offset);
        if !matches!(inner(command), Command::CommitOffsets { .. } | Command::DeleteTopic { .. }) {
            assert_eq!(position(after), committed_offset.or(position(before)));
        }
        for (id, producer) in old.iter() {
            let next = new.get(id);
            if next.is_none_or(|next| next.identity != producer.identity) {
                self.retired.insert(producer.identity);
            }
            let number = |open: &OpenTransaction| open.number;
            let is_gone =
                next.and_then(|next| next.open.as_ref()).map(number) != producer.open.as_ref().map(number);
            assert!(producer.open.is_none() || !is_gone || ended.is_some(), "{id} lost its transaction");
        }
        assert!(new.iter().all(|(_, producer)| !self.retired.contains(&producer.identity)));
        if let Command::AddToTransaction { identity, .. }
        | Command::AddTransactionOffsets { identity, .. }
        | Command::EndTransaction { identity, .. } = inner(command)
            && old.by_producer(identity.id).is_none_or(|(_, producer)| producer.identity != *identity)
        {
            assert_eq!(old, new, "a zombie changed something");
        }
    }
}

fn check_delta(before: &Image, after: &Image, delta: &Delta) {
    let old = &before.transactions;
    let new = &after.transactions;
    for (id, _) in IDS {
        assert!(old.get(id) == new.get(id) || delta.transactions.ids.contains(id), "{id}");
    }
    for tp in (0..3).map(|number| tp(TOPIC, number)) {
        assert_eq!(!old.closing(tp).eq(new.closing(tp)), delta.transactions.closing.contains(&tp), "{tp}");
    }
    assert!(before.offsets == after.offsets || !delta.offsets.is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn outcomes_markers_and_offsets_agree_whatever_comes_late(
        steps in prop::collection::vec((0..IDS.len(), step()), 1..150),
    ) {
        let mut world = world();
        let mut ledger = Ledger::default();
        let mut log = Vec::new();
        for (who, step) in &steps {
            let command = command(&mut world, IDS[*who], step, &log);
            let before = world.image.clone();
            let response = world.apply(command.clone());
            ledger.check(&before, &command, &response, &world.image);
            check_delta(&before, &world.image, &world.delta);

            // A node that starts from a snapshot builds the indexes anew, and must arrive at the same state.
            let mut restored = snapshot::decode(&snapshot::encode(&before)).unwrap();
            let decoded = Command::decode(&command.encode()).unwrap();
            let again = machine::apply(&mut restored, world.image.index, &decoded, &mut Delta::default());
            prop_assert_eq!((&again, &restored), (&response, &world.image));

            // A late copy never ends a transaction that began after the first copy was accepted.
            if let (Step::Again(_), Command::EndTransaction { id, seen, .. }, Response::Transaction(reply)) =
                (step, &command, &response)
            {
                prop_assert!(reply.ended.is_none() || before.transactions.get(id).unwrap().changed <= *seen);
            }
            log.push(command);
        }
    }
}
