//! I29: a reader of committed records gets all records of a transaction, or none. That holds for outcomes that the
//! client never learned. Source: hazard 51 in hazards.md, KIP-98; Jepsen's *torn transaction*.
//!
//! Checks at the end, when all outcomes are known, that every read has each record of a committed transaction
//! ([`super::transaction_ledger`]) in its range, and that some reader got each such record. I14 and I35 check the group
//! offsets of a transaction.
//!
//! Exceptions that correct clusters need:
//! * Offsets that an unclean election has left undecided.
//! * Records that retention may have deleted.
//! * Records without a good [copy](crate::copies) of themselves or of their marker.
//! * In a compacted topic, a record with a later record of its key that is *committed* or undecided.

use super::ledger::{Ledger, SharedLedger};
use super::transaction_ledger::WriteState;
use super::{Check, Invariant, Observation, named};
use crate::history::transactions::TransactionStep;
use crate::history::{Attempt, Event, EventKind, Session, Tp};
use std::collections::BTreeMap;
use std::ops::Range;

named!("I29-atomic");

/// One read: the reader, the range that it passed, and the offsets of its records.
type Read = (Session, Range<i64>, Vec<i64>);

pub struct Atomicity {
    ledger: SharedLedger,
    reads: BTreeMap<Tp, Vec<Read>>,
}

impl Atomicity {
    pub fn new(ledger: SharedLedger) -> Self {
        Atomicity { ledger, reads: BTreeMap::new() }
    }
}

/// The committed records that nothing allows to disappear.
fn lasting(ledger: &Ledger) -> impl Iterator<Item = (Attempt, &WriteState)> {
    let mut last_of_key: BTreeMap<(&Tp, u32), Option<i64>> = BTreeMap::new();
    for (_, write) in ledger.transactions.committed() {
        let last = last_of_key.entry((&write.tp, write.key)).or_default();
        *last = write.offset.max(*last);
    }
    for write in ledger.transactions.writes.values().filter(|it| ledger.is_undecided(&it.tp, it.offset)) {
        // A retry may have left a copy at any undecided offset.
        let undecided = ledger.partition(&write.tp).and_then(|partition| partition.undecided());
        let last = last_of_key.entry((&write.tp, write.key)).or_default();
        *last = undecided.map(|range| range.end).max(*last);
    }
    ledger.transactions.committed().filter(move |(_, write)| {
        let tp = &write.tp;
        let is_replaced = ledger.is_compacted(tp) && last_of_key[&(tp, write.key)] > write.offset;
        let is_deleted = ledger.partition(tp).is_some_and(|of| of.may_be_gone(write.offset.unwrap_or(0)));
        !ledger.is_undecided(tp, write.offset) && !is_replaced && !is_deleted
    })
}

fn torn(ledger: &Ledger, attempt: Attempt, how: &str) -> Check {
    let write = &ledger.transactions.writes[&attempt];
    let proof = match ledger.transactions.of(write).first_read {
        Some((session, other)) => format!("{session:?} has read its {other:?}"),
        None => "its commit was acknowledged".to_owned(),
    };
    violated(format!(
        "{} is committed ({proof}), but {how} its {attempt:?} at {} offset {:?}",
        write.transaction, write.tp, write.offset
    ))
}

impl Invariant for Atomicity {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        if let EventKind::Transactional { session, step: TransactionStep::Read { tp, range, records } } =
            &event.kind
        {
            let offsets = records.iter().map(|(offset, _)| *offset).collect();
            self.reads.entry(tp.clone()).or_default().push((*session, range.clone(), offsets));
        }
        Ok(())
    }

    fn finish(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        let mut by_offset: BTreeMap<(&Tp, i64), Attempt> = BTreeMap::new();
        for (attempt, write) in lasting(&ledger) {
            match write.offset {
                Some(offset) if write.is_read => by_offset.insert((&write.tp, offset), attempt),
                _ => return torn(&ledger, attempt, "no reader got"),
            };
        }
        for (tp, reads) in &self.reads {
            for (session, range, offsets) in reads.iter().filter(|(_, range, _)| !range.is_empty()) {
                let mut within = by_offset.range((tp, range.start)..(tp, range.end));
                if let Some((_, attempt)) = within.find(|((_, offset), _)| !offsets.contains(offset)) {
                    return torn(&ledger, *attempt, &format!("{session:?} passed {range:?} without"));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Outcome, TopicSettings};
    use crate::invariants::testkit::{TestBench, assert_violation, settings};

    /// Transaction 1 has the attempts 10 and 11 at the offsets 0 and 1.
    fn bench(settings: TopicSettings, outcome: Outcome<()>) -> TestBench {
        let mut bench = TestBench::of(settings, |ledger| Box::new(Atomicity::new(ledger)));
        bench.write_in(1, 10, 0).unwrap();
        bench.write_in(1, 11, 1).unwrap();
        bench.end(1, true, outcome).unwrap();
        bench
    }

    #[test]
    fn an_unknown_outcome_allows_all_records_or_none() {
        let unknown = || bench(settings(), Outcome::Unknown("cut off".to_owned()));
        for records in [&[][..], &[(0, 10), (1, 11)]] {
            let mut bench = unknown();
            bench.read_committed(0..3, records).unwrap();
            bench.finish().unwrap();
        }
        let mut bench = unknown();
        bench.read_committed(0..3, &[(0, 10)]).unwrap();
        assert_violation(bench.finish(), "no reader got its Attempt(11)");
    }

    #[test]
    fn every_reader_gets_the_records_of_an_acknowledged_commit() {
        let mut bench = bench(settings(), Outcome::Acknowledged(()));
        assert_violation(bench.finish(), "its commit was acknowledged");
        bench.read_committed(0..3, &[(0, 10), (1, 11)]).unwrap();
        bench.read_committed(1..3, &[(1, 11)]).unwrap();
        bench.finish().unwrap();
        bench.read_committed(1..3, &[]).unwrap();
        assert_violation(bench.finish(), "passed 1..3 without its Attempt(11)");
    }

    #[test]
    fn an_unclean_election_excuses_only_the_transactions_that_it_may_have_cut() {
        for (kept, is_excused) in [(0, true), (3, false)] {
            let mut bench = bench(settings(), Outcome::Acknowledged(()));
            bench.elect_uncleanly(kept, 5);
            assert_eq!(bench.finish().is_ok(), is_excused);
        }
        let mut bench = bench(settings(), Outcome::Acknowledged(()));
        bench.elect_uncleanly(0, 5);
        bench.write_in(2, 12, 6).unwrap();
        bench.end(2, true, Outcome::Acknowledged(())).unwrap();
        assert_violation(bench.finish(), "no reader got its Attempt(12)");
    }

    #[test]
    fn a_record_is_excused_if_its_marker_may_be_lost() {
        let mut bench = bench(settings(), Outcome::Acknowledged(()));
        bench.commit_to(2);
        bench.ends(&[(1, 3), (3, 3)]);
        bench.elect(2, 2);
        bench.agree(|agreed| (agreed.isr, agreed.unclean_epoch) = ([2].into(), 2));
        bench.step().unwrap();
        bench.finish().unwrap();
    }

    #[test]
    fn only_a_committed_record_replaces_another_in_a_compacted_topic() {
        for commit in [true, false] {
            let mut bench = bench(TopicSettings { compacted: true, ..settings() }, Outcome::Acknowledged(()));
            bench.write_in(2, 12, 3).unwrap();
            bench.end(2, commit, Outcome::Acknowledged(())).unwrap();
            bench.read_committed(0..5, if commit { &[(3, 12)] } else { &[] }).unwrap();
            assert_eq!(bench.finish().is_ok(), commit);
        }
    }

    #[test]
    fn an_unclean_election_excuses_a_compacted_record_only_if_its_key_has_an_undecided_one() {
        for is_followed in [true, false] {
            let mut bench = bench(TopicSettings { compacted: true, ..settings() }, Outcome::Acknowledged(()));
            if is_followed {
                bench.write_in(2, 12, 3).unwrap();
            }
            bench.elect_uncleanly(3, 5);
            assert_eq!(bench.finish().is_ok(), is_followed);
        }
    }
}
