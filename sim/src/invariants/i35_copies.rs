//! I35: a record of a transaction is stored once, and a topic that is copied in transactions has the same records as
//! its source. Source: hazards 32 and 51 in hazards.md, KIP-98 and KIP-447.
//!
//! Checks that each record is acknowledged and read at one offset. At the end, compares the committed copies of each
//! partition with its committed records below the offset of the copier's group: the same records in the same order. A
//! commit whose offsets took effect without its records loses copies, and the reverse repeats them.
//!
//! The copier's topics keep all records. A record is not compared if an unclean election has left its offset undecided, or
//! that of a copy.

use super::ledger::{Ledger, SharedLedger};
use super::{Check, Invariant, Observation, named};
use crate::history::transactions::{COPIERS, TransactionStep};
use crate::history::{Attempt, Event, EventKind, Tp};
use std::collections::{BTreeMap, BTreeSet};

named!("I35-copies");

pub struct ExactlyOnceCopy {
    ledger: SharedLedger,
}

impl ExactlyOnceCopy {
    pub fn new(ledger: SharedLedger) -> Self {
        ExactlyOnceCopy { ledger }
    }

    fn seen(&self, attempt: Attempt, offset: i64) -> Check {
        let ledger = self.ledger.borrow();
        let write = ledger.transactions.writes.get(&attempt).filter(|write| {
            !ledger.is_undecided(&write.tp, write.offset) && !ledger.is_undecided(&write.tp, Some(offset))
        });
        match write.and_then(|write| Some((&write.tp, write.offset?))) {
            Some((tp, first)) if first != offset => {
                violated(format!("{attempt:?} is at the offsets {first} and {offset} of {tp}"))
            }
            _ => Ok(()),
        }
    }
}

fn compare(ledger: &Ledger, source: &Tp) -> Check {
    let copied_to = ledger.newest.offsets.get(&(COPIERS.into(), source.clone())).copied().unwrap_or(0);
    let mut originals = BTreeMap::new();
    let mut copies = BTreeMap::new();
    for (attempt, write) in ledger.transactions.committed() {
        // I29 reports a committed record without an offset.
        let Some(offset) = write.offset else { continue };
        if write.tp == *source && offset < copied_to {
            originals.insert(offset, attempt);
        }
        let is_of_source =
            |of: &Attempt| ledger.transactions.writes.get(of).is_some_and(|of| of.tp == *source);
        copies.extend(write.copy_of.filter(is_of_source).map(|original| (offset, original)));
    }
    let undecided =
        ledger.transactions.writes.iter().filter(|(_, it)| ledger.is_undecided(&it.tp, it.offset));
    let excused: BTreeSet<Attempt> = undecided.map(|(attempt, it)| it.copy_of.unwrap_or(*attempt)).collect();
    originals.retain(|_, attempt| !excused.contains(attempt));
    copies.retain(|_, original| !excused.contains(original));
    // A record may have been lost before the copier came to it.
    originals.retain(|offset, attempt| {
        !ledger.is_lost(source, *offset) || copies.values().any(|of| of == attempt)
    });
    let originals: Vec<_> = originals.values().collect();
    let copies: Vec<_> = copies.values().collect();
    match (0..originals.len().max(copies.len())).find(|at| originals.get(*at) != copies.get(*at)) {
        Some(at) => violated(format!(
            "group {COPIERS} has copied {source} up to offset {copied_to}; after {at} equal records the source has \
             {:?}, and the copy has {:?}",
            originals.get(at),
            copies.get(at)
        )),
        None => Ok(()),
    }
}

impl Invariant for ExactlyOnceCopy {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::Transactional { step: TransactionStep::Written { attempt, offset }, .. } => {
                self.seen(*attempt, *offset)
            }
            EventKind::Transactional { step: TransactionStep::Read { records, .. }, .. } => {
                let mut known = records.iter().filter_map(|(offset, attempt)| Some((*offset, (*attempt)?)));
                known.try_for_each(|(offset, attempt)| self.seen(attempt, offset))
            }
            _ => Ok(()),
        }
    }

    fn finish(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        let writes = &ledger.transactions.writes;
        let of_copiers = ledger.newest.offsets.keys().filter(|(group, _)| **group == *COPIERS);
        let mut sources: BTreeSet<&Tp> = of_copiers.map(|(_, tp)| tp).collect();
        sources.extend(writes.values().filter_map(|copy| Some(&writes.get(&copy.copy_of?)?.tp)));
        sources.iter().try_for_each(|source| compare(&ledger, source))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Outcome;
    use crate::history::transactions::Transaction;
    use crate::invariants::testkit::{TestBench, WRITER, assert_violation};

    /// The source has the committed attempts 10 and 12, and the aborted attempt 11. Each copy is a transaction, given
    /// as its original and whether it is committed.
    fn bench(copies: &[(u64, bool)], copied_to: i64) -> TestBench {
        let mut bench = TestBench::new(|ledger| Box::new(ExactlyOnceCopy::new(ledger)));
        for (number, commit) in [(0, true), (1, false), (2, true)] {
            bench.write_in(number, 10 + number, 2 * number as i64).unwrap();
            bench.end(number, commit, Outcome::Acknowledged(())).unwrap();
        }
        for (number, (original, commit)) in (20..).zip(copies) {
            let transaction = Transaction(number);
            let attempt = Attempt(number);
            let copy_of = Some(Attempt(*original));
            bench
                .take(
                    WRITER,
                    TransactionStep::Write { transaction, attempt, tp: Tp::new("copy", 0), key: 0, copy_of },
                )
                .unwrap();
            bench.take(WRITER, TransactionStep::Written { attempt, offset: number as i64 }).unwrap();
            bench.end(number, *commit, Outcome::Acknowledged(())).unwrap();
        }
        bench.copied_to(copied_to).unwrap();
        bench
    }

    #[test]
    fn the_copy_has_each_committed_record_below_the_offset_once() {
        bench(&[(10, true), (12, false), (12, true)], 6).finish().unwrap();
        bench(&[(10, true), (12, false)], 4).finish().unwrap();
        assert_violation(bench(&[(10, true), (12, false)], 6).finish(), "the copy has None");
        assert_violation(bench(&[(10, true), (12, true)], 4).finish(), "the source has None");
        assert_violation(bench(&[(10, true), (10, true), (12, true)], 6).finish(), "after 1 equal records");
        assert_violation(bench(&[(12, true), (10, true)], 6).finish(), "after 0 equal records");
    }

    #[test]
    fn an_unclean_election_excuses_only_the_copies_of_undecided_records() {
        for (copied, is_excused) in [(10, true), (12, false)] {
            let mut bench = bench(&[(copied, true)], 6);
            bench.elect_uncleanly(4, 6);
            assert_eq!(bench.finish().is_ok(), is_excused);
        }
    }

    #[test]
    fn a_record_is_at_one_offset() {
        let mut bench = bench(&[], 0);
        bench.read_committed(0..1, &[(0, 10)]).unwrap();
        assert_violation(bench.read_committed(1..2, &[(1, 10)]), "at the offsets 0 and 1");
    }
}
