//! I2: no two clients ever see different values at one (partition, offset). Source: hazards 2, 4, 11 and 22
//! in hazards.md, and Raft's log-matching property; Jepsen's *inconsistent offsets*.
//!
//! Checks every record read, every acks=all acknowledgement with an offset, and at the end the records of all
//! replicas. Key, headers and value are compared between readers by checksum.
//!
//! Offsets acknowledged with acks=leader or acks=none prove nothing: such a record may vanish and its offset
//! be reused. An unclean election starts a new history, so reads of batches with an older leader epoch, and
//! acknowledgements of records sent before the election had settled, are not compared.

use super::ledger::{PartitionLedger, SharedLedger};
use super::{Check, Invariant, Observation, named};
use crate::history::{Acks, Attempt, Event, EventKind, Outcome, Session, Tp};
use crate::workload::produce::attempt_of;

named!("I2-one-value");

pub struct OneValue {
    ledger: SharedLedger,
}

impl OneValue {
    pub fn new(ledger: SharedLedger) -> Self {
        OneValue { ledger }
    }

    fn compare(&self, tp: &Tp, offset: i64, who: &str, attempt: Attempt, checksum: Option<u32>) -> Check {
        let ledger = self.ledger.borrow();
        let Some(sight) = ledger.partition(tp).and_then(|partition| partition.known_records.get(&offset))
        else {
            return Ok(());
        };
        let differs = matches!((checksum, sight.checksum), (Some(now), Some(then)) if now != then);
        if attempt == sight.attempt && !differs {
            return Ok(());
        }
        violated(format!(
            "{tp} offset {offset}: {who} has {attempt:?} (checksum {checksum:x?}), but {:?} saw {:?} \
             (checksum {:x?}, leader epoch {:?}) at {}",
            sight.by, sight.attempt, sight.checksum, sight.leader_epoch, sight.at
        ))
    }

    fn read(&self, session: Session, tp: &Tp, offset: i64, leader_epoch: i32, read: (Attempt, u32)) -> Check {
        let comparable = |partition: &PartitionLedger| {
            partition.unclean.epoch == 0
                || (!partition.unclean.unsettled && leader_epoch >= partition.unclean.epoch)
        };
        if !self.ledger.borrow().partition(tp).is_some_and(comparable) {
            return Ok(());
        }
        self.compare(
            tp,
            offset,
            &format!("{session:?}, reading it in leader epoch {leader_epoch},"),
            read.0,
            Some(read.1),
        )
    }

    fn acknowledged(&self, attempt: Attempt, offset: i64) -> Check {
        let tp = {
            let ledger = self.ledger.borrow();
            let Some(sent) = ledger.attempts.get(&attempt).filter(|sent| sent.acks == Acks::All) else {
                return Ok(());
            };
            let partition = ledger.partition(&sent.tp);
            if !partition.is_some_and(|partition| partition.is_current(sent.begun)) {
                return Ok(());
            }
            sent.tp.clone()
        };
        self.compare(&tp, offset, "an acknowledgement", attempt, None)
    }
}

impl Invariant for OneValue {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::Read { session, tp, offset, leader_epoch, attempt: Some(attempt), checksum } => {
                self.read(*session, tp, *offset, *leader_epoch, (*attempt, *checksum))
            }
            EventKind::Sent { attempt, outcome: Outcome::Acknowledged(Some(offset)), .. } => {
                self.acknowledged(*attempt, *offset)
            }
            _ => Ok(()),
        }
    }

    fn finish(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        for (tp, final_logs) in &ledger.final_logs {
            for (node, log) in final_logs {
                let Ok((_, batches)) = log else { continue };
                let values = batches.iter().filter_map(|batch| batch.values.as_ref()).flatten();
                for (offset, value) in values {
                    if let Some(attempt) = attempt_of(value) {
                        self.compare(tp, *offset, &format!("node {node}, at the end,"), attempt, None)?;
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch::made;
    use super::super::testkit::{READER, TestBench, WRITER, assert_violation};
    use super::*;
    use crate::workload::produce::value_of;

    fn bench() -> TestBench {
        let mut bench = TestBench::new(|ledger| Box::new(OneValue::new(ledger)));
        for attempt in 1..4 {
            bench.send(attempt).unwrap();
        }
        bench.send_as(WRITER, 9, Acks::Leader, false).unwrap();
        bench
    }

    #[test]
    fn equal_values_are_allowed() {
        let mut bench = bench();
        bench.acked(1, 0).unwrap();
        bench.read(0, 1).unwrap();
        bench.read_as(WRITER, 0, 1, Some(1), 1).unwrap();
        bench.log(1, made::batch(0, 1, (-1, -1, -1), &[&value_of(Attempt(1), 20)]));
        bench.finish().unwrap();
    }

    #[test]
    fn two_attempts_at_one_offset_are_a_violation() {
        let mut bench = bench();
        bench.acked(1, 0).unwrap();
        assert_violation(bench.read(0, 2), "saw Attempt(1)");
        bench.read(1, 3).unwrap();
        assert_violation(bench.acked(2, 1), "saw Attempt(3)");
        bench.log(3, made::batch(0, 1, (-1, -1, -1), &[&value_of(Attempt(2), 20)]));
        assert_violation(bench.finish(), "node 3, at the end, has Attempt(2)");
    }

    #[test]
    fn one_attempt_with_different_bytes_is_a_violation() {
        let mut bench = bench();
        bench.read_as(READER, 0, 1, Some(1), 5).unwrap();
        assert_violation(bench.read_as(WRITER, 0, 1, Some(1), 6), "checksum Some(6)");
    }

    #[test]
    fn an_offset_acknowledged_by_the_leader_alone_may_be_reused() {
        let mut bench = bench();
        bench.acked(9, 0).unwrap();
        bench.read(0, 2).unwrap();
        bench.acked(2, 0).unwrap();
    }

    #[test]
    fn offsets_may_change_after_an_unclean_election_once_the_old_leader_is_gone() {
        let mut bench = bench();
        bench.acked(1, 0).unwrap();
        // Node 1 still leads epoch 1.
        bench.agree(|agreed| {
            (agreed.leader, agreed.leader_epoch, agreed.unclean_epoch) = (Some(2), 2, 2);
            agreed.isr = [2].into();
        });
        bench.lead(2, 2);
        bench.step().unwrap();
        bench.read_as(READER, 0, 2, Some(2), 2).unwrap();
        bench.read_as(READER, 0, 1, Some(1), 1).unwrap();
        bench.elect(2, 2);
        bench.step().unwrap();
        bench.acked(3, 1).unwrap();
        bench.read_as(READER, 0, 2, Some(2), 2).unwrap();
        assert_violation(bench.read_as(WRITER, 0, 2, Some(3), 3), "saw Attempt(2)");
    }
}
