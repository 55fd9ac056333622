//! I31: a producer commits nothing after its successor has the transactional id. Source: hazard 33 in hazards.md,
//! KIP-98, KIP-360 and KIP-588.
//!
//! A producer is a *zombie* once another one that started after it was told that it has the same id. A transaction with
//! records whose commit a zombie asks for must be neither acknowledged nor read. A zombie stays one when it asks for a
//! new epoch under its old identity.
//!
//! Two producers that start at the same time are not compared, because either may have come last.

use super::ledger::{Moment, SharedLedger};
use super::{Check, Invariant, named};
use crate::history::transactions::{Transaction, TransactionStep};
use crate::history::{Event, EventKind, Outcome, Session};
use std::collections::BTreeMap;
use std::sync::Arc;

named!("I31-zombies");

#[derive(Debug)]
struct Producer {
    id: Arc<str>,
    starts: Moment,
    started: Option<Moment>,
    successor: Option<Session>,
}

pub struct Zombies {
    ledger: SharedLedger,
    producers: BTreeMap<Session, Producer>,
    /// Transactions that a zombie wants to commit, with the zombie and its successor.
    fenced: BTreeMap<Transaction, (Session, Session)>,
}

impl Zombies {
    pub fn new(ledger: SharedLedger) -> Self {
        Zombies { ledger, producers: BTreeMap::new(), fenced: BTreeMap::new() }
    }

    fn started(&mut self, session: Session, now: Moment) {
        let Some(producer) = self.producers.get_mut(&session) else { return };
        producer.started.get_or_insert(now);
        let id = producer.id.clone();
        let starts = producer.starts;
        for earlier in self.producers.values_mut().filter(|other| other.id == id) {
            if earlier.started.is_some_and(|started| started < starts) {
                earlier.successor.get_or_insert(session);
            }
        }
    }

    fn check(&self, transaction: Transaction) -> Check {
        let Some((zombie, successor)) = self.fenced.get(&transaction) else { return Ok(()) };
        let ledger = self.ledger.borrow();
        let state = &ledger.transactions.transactions[&transaction];
        match state.is_committed() && !state.writes.is_empty() {
            true => violated(format!(
                "{zombie:?} has committed {transaction}, although {successor:?} had taken over the id {} before",
                self.producers[zombie].id
            )),
            false => Ok(()),
        }
    }
}

impl Invariant for Zombies {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        let EventKind::Transactional { session, step } = &event.kind else { return Ok(()) };
        let now = self.ledger.borrow().now;
        match step {
            TransactionStep::Starts { id } => {
                let producer = Producer { id: id.clone(), starts: now, started: None, successor: None };
                self.producers.insert(*session, producer);
            }
            TransactionStep::Started => self.started(*session, now),
            TransactionStep::Ends { transaction, commit: true } => {
                let successor = self.producers.get(session).and_then(|producer| producer.successor);
                self.fenced.extend(successor.map(|successor| (*transaction, (*session, successor))));
            }
            TransactionStep::Ended { transaction, outcome: Outcome::Acknowledged(()), .. } => {
                self.check(*transaction)?
            }
            TransactionStep::Read { records, .. } => {
                let ledger = self.ledger.borrow();
                let mut writes =
                    records.iter().filter_map(|(_, one)| ledger.transactions.writes.get(one.as_ref()?));
                writes.try_for_each(|write| self.check(write.transaction))?;
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testkit::{TestBench, WRITER, assert_violation};

    const RIVAL: Session = Session(201);

    fn starts(id: &str) -> TransactionStep {
        TransactionStep::Starts { id: id.into() }
    }

    /// After these steps `WRITER` has one record in transaction 1.
    fn bench<const N: usize>(steps: [(Session, TransactionStep); N]) -> TestBench {
        let mut bench = TestBench::new(|ledger| Box::new(Zombies::new(ledger)));
        bench.take(WRITER, starts("a")).unwrap();
        steps.into_iter().for_each(|(session, step)| bench.take(session, step).unwrap());
        bench.write_in(1, 10, 0).unwrap();
        bench
    }

    #[test]
    fn the_commit_of_a_zombie_is_neither_acknowledged_nor_read() {
        let fenced = || {
            bench([
                (WRITER, TransactionStep::Started),
                (RIVAL, starts("a")),
                (RIVAL, TransactionStep::Started),
            ])
        };
        assert_violation(fenced().end(1, true, Outcome::Acknowledged(())), "had taken over the id a");
        fenced().end(1, false, Outcome::Acknowledged(())).unwrap();
        let mut bench = fenced();
        bench.end(1, true, Outcome::Unknown("cut off".to_owned())).unwrap();
        assert_violation(bench.read_committed(0..2, &[(0, 10)]), "has committed transaction 1");
    }

    #[test]
    fn a_rival_with_another_id_no_response_or_a_simultaneous_start_fences_nobody() {
        for mut bench in [
            bench([
                (WRITER, TransactionStep::Started),
                (RIVAL, starts("b")),
                (RIVAL, TransactionStep::Started),
            ]),
            bench([(WRITER, TransactionStep::Started), (RIVAL, starts("a"))]),
            bench([
                (RIVAL, starts("a")),
                (WRITER, TransactionStep::Started),
                (RIVAL, TransactionStep::Started),
            ]),
        ] {
            bench.end(1, true, Outcome::Acknowledged(())).unwrap();
        }
    }
}
