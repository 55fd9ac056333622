//! I32: committed positions never go back, and a stable end never passes an undecided record. Source: hazards 51 and 53
//! in hazards.md, KIP-98 and KIP-447.
//!
//! Checks:
//! * the records of each read are in order and within its range;
//! * the stable ends that leaders list for one session do not decrease, as in I16;
//! * the agreed offsets of the copier do not decrease;
//! * no stable end or position is above a record whose client has yet to ask for its commit. A transaction may time
//!   out unnoticed, so this is decided when the commit succeeds.
//!
//! Followers may lag, so stable ends in fetches are not compared with each other. Offsets that an unclean election has
//! left undecided are exempt.

use super::ledger::{Ledger, SharedLedger};
use super::{Check, Invariant, Observation, named};
use crate::history::transactions::{COPIERS, Transaction, TransactionStep};
use crate::history::{Event, EventKind, Outcome, Session, Tp};
use std::collections::BTreeMap;

named!("I32-stable-end");

pub struct StableEnd {
    ledger: SharedLedger,
    listed: BTreeMap<(Session, Tp), i64>,
    /// The highest stable end or position of any reader.
    passed: BTreeMap<Tp, (i64, Session)>,
    /// Transactions that were passed before their commit began, with a description.
    overtaken: BTreeMap<Transaction, String>,
    copied: BTreeMap<Tp, i64>,
}

impl StableEnd {
    pub fn new(ledger: SharedLedger) -> Self {
        StableEnd {
            ledger,
            listed: BTreeMap::new(),
            passed: BTreeMap::new(),
            overtaken: BTreeMap::new(),
            copied: BTreeMap::new(),
        }
    }

    fn pass(&mut self, session: Session, tp: &Tp, end: i64) {
        let passed = self.passed.entry(tp.clone()).or_insert((end, session));
        *passed = (end, session).max(*passed);
    }

    fn commit_begins(&mut self, transaction: Transaction) {
        let ledger = self.ledger.borrow();
        let overtaken = ledger.transactions.transactions[&transaction].writes.iter().find_map(|attempt| {
            let write = &ledger.transactions.writes[attempt];
            let tp = &write.tp;
            let offset = write.offset?;
            let (end, reader) = self.passed.get(&write.tp)?;
            (*end > offset && !ledger.is_undecided(tp, Some(offset))).then(|| {
                format!("{reader:?} was told that {tp} is stable up to {end}, above {attempt:?} at offset {offset}")
            })
        });
        self.overtaken.extend(overtaken.map(|how| (transaction, how)));
    }
}

fn is_either_undecided(ledger: &Ledger, tp: &Tp, one: i64, other: i64) -> bool {
    ledger.is_undecided(tp, Some(one)) || ledger.is_undecided(tp, Some(other))
}

impl Invariant for StableEnd {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        let EventKind::Transactional { session, step } = &event.kind else { return Ok(()) };
        let shared = self.ledger.clone();
        let ledger = shared.borrow();
        match step {
            TransactionStep::Read { tp, range, records }
                if !is_either_undecided(&ledger, tp, range.start, range.end) =>
            {
                let offsets = || records.iter().map(|(offset, _)| *offset);
                let is_in_order =
                    offsets().is_sorted_by(|a, b| a < b) && offsets().all(|at| range.contains(&at));
                if range.is_empty() || !is_in_order {
                    let offsets: Vec<i64> = offsets().collect();
                    return violated(format!(
                        "{session:?} moved over {range:?} in {tp}, and got {offsets:?}"
                    ));
                }
                self.pass(*session, tp, range.end);
            }
            TransactionStep::StableEnd { tp, offset, is_listed } => {
                self.pass(*session, tp, *offset);
                if *is_listed
                    && let Some(before) = self.listed.insert((*session, tp.clone()), *offset)
                    && before > *offset
                    && !is_either_undecided(&ledger, tp, before, *offset)
                {
                    return violated(format!(
                        "{session:?} was told the stable end {before} of {tp}, then {offset}"
                    ));
                }
            }
            TransactionStep::Ends { transaction, commit: true } => self.commit_begins(*transaction),
            TransactionStep::Ended { transaction, commit: true, outcome: Outcome::Acknowledged(()) } => {
                if let Some(how) = self.overtaken.get(transaction) {
                    return violated(format!("{transaction} was committed, but while it was open, {how}"));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        if !ledger.newer {
            return Ok(());
        }
        for ((_, tp), offset) in ledger.newest.offsets.iter().filter(|((group, _), _)| **group == *COPIERS) {
            if let Some(before) = self.copied.insert(tp.clone(), *offset)
                && before > *offset
                && !is_either_undecided(&ledger, tp, before, *offset)
            {
                return violated(format!(
                    "the offset of group {COPIERS} for {tp} went from {before} to {offset}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testkit::{READER, TestBench, assert_violation, tp};

    fn bench() -> TestBench {
        TestBench::new(|ledger| Box::new(StableEnd::new(ledger)))
    }

    fn told(bench: &mut TestBench, offset: i64, is_listed: bool) -> Check {
        bench.take(READER, TransactionStep::StableEnd { tp: tp(), offset, is_listed })
    }

    #[test]
    fn a_stable_end_passes_only_a_transaction_that_can_no_longer_commit() {
        let commit_after = |stable_end, outcome| {
            let mut bench = bench();
            bench.write_in(1, 10, 5).unwrap();
            told(&mut bench, stable_end, false).unwrap();
            bench.end(1, true, outcome)
        };
        commit_after(5, Outcome::Acknowledged(())).unwrap();
        commit_after(7, Outcome::Failed("timed out".to_owned())).unwrap();
        assert_violation(commit_after(6, Outcome::Acknowledged(())), "stable up to 6");
    }

    #[test]
    fn only_a_follower_may_tell_a_lower_stable_end() {
        let mut bench = bench();
        told(&mut bench, 5, true).unwrap();
        told(&mut bench, 3, false).unwrap();
        assert_violation(told(&mut bench, 4, true), "stable end 5 of t-0, then 4");
    }

    #[test]
    fn a_stable_end_goes_back_only_where_an_unclean_election_has_cut() {
        let mut bench = bench();
        bench.elect_uncleanly(2, 5);
        for offset in [5, 2, 9] {
            told(&mut bench, offset, true).unwrap();
        }
        assert_violation(told(&mut bench, 8, true), "stable end 9 of t-0, then 8");
    }

    #[test]
    fn readers_and_the_copier_move_forward() {
        let mut bench = bench();
        bench.read_committed(2..6, &[(2, 10), (4, 11)]).unwrap();
        assert_violation(bench.read_committed(2..6, &[(4, 11), (2, 10)]), "got [4, 2]");
        assert_violation(bench.read_committed(3..6, &[(2, 10)]), "got [2]");
        bench.copied_to(5).unwrap();
        bench.copied_to(8).unwrap();
        assert_violation(bench.copied_to(7), "from 8 to 7");
    }
}
