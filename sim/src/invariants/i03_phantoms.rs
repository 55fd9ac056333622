//! I3: every value read belongs to a known attempt, and a failed attempt is never read. (I6 checks that an
//! idempotent producer's record appears only once.) Source: hazard 34 in hazards.md; Jepsen's *aborted read*.
//!
//! Checks every record read, whether its attempt ends before or after the read.
//!
//! *Failed* in the history means that the SDK guarantees the record is not in the log and never will be
//! (`may_have_happened` is false). Anything less certain is unknown, and a client that dies leaves its
//! attempts open.

use super::ledger::SharedLedger;
use super::{Check, Invariant, named};
use crate::history::{Attempt, Event, EventKind, Outcome, Session, Tp};

named!("I3-phantoms");

pub struct Phantoms {
    ledger: SharedLedger,
}

impl Phantoms {
    pub fn new(ledger: SharedLedger) -> Self {
        Phantoms { ledger }
    }

    fn read(&self, session: Session, tp: &Tp, offset: i64, attempt: Option<Attempt>) -> Check {
        let place = format!("{session:?} read {tp} offset {offset}");
        let Some(attempt) = attempt else { return violated(format!("{place}: a value that nobody sent")) };
        let ledger = self.ledger.borrow();
        match ledger.attempts.get(&attempt) {
            None => violated(format!("{place}: {attempt:?}, which no client made")),
            Some(sent) if sent.tp != *tp => {
                violated(format!("{place}: {attempt:?}, which was sent to {}", sent.tp))
            }
            Some(sent) => match &sent.ended {
                Some((at, Outcome::Failed(why))) => violated(format!(
                    "{place}: {attempt:?} of {:?}, sent at {}, which failed for good at {at}: {why}",
                    sent.session, sent.begun
                )),
                _ => Ok(()),
            },
        }
    }
}

impl Invariant for Phantoms {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::Read { session, tp, offset, attempt, .. } => {
                self.read(*session, tp, *offset, *attempt)
            }
            EventKind::Sent { attempt, outcome: Outcome::Failed(why), .. } => {
                let ledger = self.ledger.borrow();
                let sent = ledger.attempts.get(attempt);
                match sent.and_then(|sent| Some((&sent.tp, sent.seen_at?))) {
                    Some((tp, (offset, _))) => violated(format!(
                        "{attempt:?} is said to have failed ({why}), but was read before at {tp} offset \
                         {offset}"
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
    use super::super::testkit::{READER, TestBench, assert_violation};
    use super::*;

    fn bench() -> TestBench {
        let mut bench = TestBench::new(|ledger| Box::new(Phantoms::new(ledger)));
        bench.send(1).unwrap();
        bench
    }

    #[test]
    fn open_unknown_and_acknowledged_attempts_may_be_read() {
        let mut bench = bench();
        bench.read(0, 1).unwrap();
        bench.sent(1, Outcome::Unknown("no answer".to_owned())).unwrap();
        bench.read(0, 1).unwrap();
        bench.send(2).unwrap();
        bench.acked(2, 1).unwrap();
        bench.read(1, 2).unwrap();
    }

    #[test]
    fn a_failed_attempt_must_not_be_read_before_or_after_its_failure() {
        let mut bench = bench();
        bench.failed(1).unwrap();
        assert_violation(bench.read(0, 1), "failed for good");
        bench.send(2).unwrap();
        bench.read(1, 2).unwrap();
        assert_violation(bench.failed(2), "was read before at t-0 offset 1");
    }

    #[test]
    fn values_that_nobody_sent_or_of_another_partition_are_violations() {
        let mut bench = bench();
        assert_violation(bench.read_as(READER, 0, 1, None, 0), "nobody sent");
        assert_violation(bench.read(0, 5), "no client made");
        let tp = Tp::new("t", 3);
        let attempt = Some(Attempt(1));
        let kind = EventKind::Read { session: READER, tp, offset: 0, leader_epoch: 1, attempt, checksum: 0 };
        assert_violation(bench.record(kind), "was sent to t-0");
    }
}
