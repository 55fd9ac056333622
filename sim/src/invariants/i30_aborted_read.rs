//! I30: a reader of committed records gets no record of an open or aborted transaction, whichever replica, segment or
//! kind of client serves it. Source: hazard 53 in hazards.md, KIP-98; Jepsen's *aborted read*.
//!
//! Checks each record read: a client has sent it to this partition, and has asked for its commit before. The commit
//! must not be refused, before or after the read. I33 compares unknown outcomes with the markers.
//!
//! At offsets that an unclean election has left undecided, only the origin of a record is checked.

use super::ledger::SharedLedger;
use super::{Check, Invariant, named};
use crate::history::transactions::TransactionStep;
use crate::history::{Attempt, Event, EventKind, Outcome, Session, Tp};

named!("I30-aborted-read");

pub struct AbortedRead {
    ledger: SharedLedger,
}

impl AbortedRead {
    pub fn new(ledger: SharedLedger) -> Self {
        AbortedRead { ledger }
    }

    fn read(&self, session: Session, tp: &Tp, offset: i64, attempt: Option<Attempt>) -> Check {
        let ledger = self.ledger.borrow();
        let place = || format!("{session:?} read {attempt:?} at {tp} offset {offset}");
        let write = attempt.and_then(|attempt| ledger.transactions.writes.get(&attempt));
        let Some(write) = write.filter(|write| write.tp == *tp) else {
            return violated(format!("{}, which nobody sent there", place()));
        };
        match ledger
            .transactions
            .of(write)
            .why_not_committed()
            .filter(|_| !ledger.is_undecided(tp, Some(offset)))
        {
            Some(why) => violated(format!("{}; it belongs to {}, and {why}", place(), write.transaction)),
            None => Ok(()),
        }
    }
}

impl Invariant for AbortedRead {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        let EventKind::Transactional { session, step } = &event.kind else { return Ok(()) };
        match step {
            TransactionStep::Read { tp, records, .. } => {
                records.iter().try_for_each(|(offset, attempt)| self.read(*session, tp, *offset, *attempt))
            }
            TransactionStep::Ended { transaction, commit: true, outcome: Outcome::Failed(why) } => {
                match self.ledger.borrow().transactions.transactions[transaction].first_read {
                    Some((reader, attempt)) => violated(format!(
                        "the commit of {transaction} was refused ({why}), but {reader:?} has read its {attempt:?}"
                    )),
                    None => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::transactions::Transaction;
    use crate::invariants::testkit::{TestBench, WRITER, assert_violation};

    fn bench() -> TestBench {
        let mut bench = TestBench::new(|ledger| Box::new(AbortedRead::new(ledger)));
        bench.write_in(1, 10, 0).unwrap();
        bench
    }

    #[test]
    fn only_a_commit_that_may_have_happened_shows_records() {
        let read_after = |commit, outcome| {
            let mut bench = bench();
            bench.end(1, commit, outcome).unwrap();
            bench.read_committed(0..2, &[(0, 10)])
        };
        read_after(true, Outcome::Acknowledged(())).unwrap();
        read_after(true, Outcome::Unknown("cut off".to_owned())).unwrap();
        assert_violation(read_after(true, Outcome::Failed("fenced".to_owned())), "was refused");
        assert_violation(read_after(false, Outcome::Acknowledged(())), "has not asked for a commit");
        assert_violation(bench().read_committed(0..1, &[(0, 10)]), "has not asked for a commit");
        assert_violation(bench().read_committed(0..1, &[(0, 99)]), "nobody sent");
    }

    #[test]
    fn a_commit_is_not_refused_after_its_records_were_read() {
        let mut bench = bench();
        let transaction = Transaction(1);
        bench.take(WRITER, TransactionStep::Ends { transaction, commit: true }).unwrap();
        bench.read_committed(0..2, &[(0, 10)]).unwrap();
        let refused = TransactionStep::Ended {
            transaction,
            commit: true,
            outcome: Outcome::Failed("fenced".to_owned()),
        };
        assert_violation(bench.take(WRITER, refused), "has read its Attempt(10)");
    }

    #[test]
    fn an_unclean_election_excuses_an_aborted_read_only_at_undecided_offsets() {
        let mut bench = bench();
        bench.write_in(2, 11, 3).unwrap();
        bench.elect_uncleanly(2, 5);
        bench.write_in(3, 12, 6).unwrap();
        bench.read_committed(3..4, &[(3, 11)]).unwrap();
        assert_violation(bench.read_committed(0..1, &[(0, 10)]), "has not asked for a commit");
        assert_violation(bench.read_committed(6..7, &[(6, 12)]), "has not asked for a commit");
    }
}
