//! I5: no consumer sees an offset at or above the true high watermark. Source: hazards 4, 9 and 10 in
//! hazards.md, and KIP-207.
//!
//! Compares records read, latest offsets returned, and the high watermark of every running leader with the
//! `ceiling` of [`super::ledger`], the highest value that the flushed ends of the agreed ISR have ever
//! allowed.
//!
//! The ceiling is never below what a correct leader may show (see there), and nodes are observed before the
//! client events of the same step. After an unclean election neither high watermarks of older leaders nor
//! responses to requests sent before those were gone are checked.

use super::ledger::{Moment, PartitionLedger, SharedLedger};
use super::{Check, Invariant, Observation, named};
use crate::history::{Event, EventKind, Tp};
use crate::observe::Role;

named!("I5-visibility");

pub struct Visibility {
    ledger: SharedLedger,
}

impl Visibility {
    pub fn new(ledger: SharedLedger) -> Self {
        Visibility { ledger }
    }

    fn below(&self, tp: &Tp, end: i64, judged: impl Fn(&PartitionLedger) -> bool, who: &str) -> Check {
        let ledger = self.ledger.borrow();
        let Some(partition) =
            ledger.partition(tp).filter(|partition| end > partition.ceiling && judged(partition))
        else {
            return Ok(());
        };
        violated(format!(
            "{who} {tp} up to {end}, but the high watermark was never above {}; {}",
            partition.ceiling,
            partition.ends()
        ))
    }
}

impl Invariant for Visibility {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::Read { session, tp, offset, leader_epoch, .. } => {
                let judged = |partition: &PartitionLedger| *leader_epoch >= partition.unclean.epoch;
                self.below(tp, offset + 1, judged, &format!("{session:?} got records of"))
            }
            EventKind::EndRead { session, tp, latest: true, offset, asked_us } => {
                let judged =
                    |partition: &PartitionLedger| partition.is_current(Moment { us: *asked_us, seq: 0 });
                self.below(tp, *offset, judged, &format!("{session:?} was told that it can read"))
            }
            _ => Ok(()),
        }
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        for tp in &ledger.touched {
            for (node, seen) in ledger.partitions[tp].live() {
                if let Role::Leader { epoch } = seen.view.role {
                    let judged = |partition: &PartitionLedger| epoch >= partition.unclean.epoch;
                    let who = format_args!("node {node}, leader in epoch {epoch}, shows");
                    if seen.view.high_watermark > ledger.partitions[tp].ceiling {
                        self.below(tp, seen.view.high_watermark, judged, &who.to_string())?;
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{READER, TestBench, assert_violation};
    use super::*;

    fn bench() -> TestBench {
        TestBench::new(|ledger| Box::new(Visibility::new(ledger)))
    }

    #[test]
    fn records_flushed_by_the_isr_may_be_visible() {
        let mut bench = bench();
        bench.commit_to(3);
        bench.read(2, 1).unwrap();
        bench.end_read(READER, true, 3).unwrap();
        // A member that restarts or gets damaged after its acknowledgement does not lower the ceiling.
        bench.nodes.remove(&3);
        bench.ends(&[(1, 4), (2, 4)]);
        bench.step().unwrap();
        bench.read(2, 1).unwrap();
        assert_violation(bench.read(3, 2), "never above 3");
    }

    #[test]
    fn a_damaged_replica_counts_for_flushes_under_way_and_no_later_ones() {
        let mut bench = bench();
        bench.commit_to(3);
        bench.replica(2).damaged = true;
        bench.ends(&[(1, 4), (2, 4), (3, 4)]);
        bench.replica(2).flushed_end = 3;
        bench.step().unwrap();
        assert_violation(bench.read(3, 1), "never above 3");
        bench.replica(2).flushed_end = 4;
        bench.step().unwrap();
        bench.read(3, 1).unwrap();
        bench.ends(&[(1, 5), (2, 5), (3, 5)]);
        bench.step().unwrap();
        assert_violation(bench.read(4, 2), "never above 4");
    }

    #[test]
    fn records_and_ends_above_the_flushed_end_of_the_isr_are_violations() {
        let mut bench = bench();
        bench.commit_to(3);
        bench.ends(&[(1, 5), (2, 5)]);
        bench.step().unwrap();
        assert_violation(bench.read(3, 1), "Session(100) got records of t-0 up to 4");
        assert_violation(bench.end_read(READER, true, 4), "told that it can read");
        bench.end_read(READER, false, 0).unwrap();
    }

    #[test]
    fn a_leader_with_a_too_high_watermark_is_a_violation() {
        let mut bench = bench();
        bench.commit_to(3);
        bench.ends(&[(1, 5), (2, 5)]);
        bench.replica(1).high_watermark = 5;
        assert_violation(bench.step(), "node 1, leader in epoch 1, shows t-0 up to 5");
    }

    #[test]
    fn a_smaller_isr_may_allow_a_higher_watermark() {
        let mut bench = bench();
        bench.ends(&[(1, 5), (2, 5)]);
        bench.agree(|agreed| agreed.isr = [1, 2].into());
        bench.replica(1).high_watermark = 5;
        bench.step().unwrap();
        bench.read(4, 1).unwrap();
    }

    #[test]
    fn without_a_leader_records_of_all_eligible_replicas_may_be_visible() {
        let mut bench = bench();
        bench.commit_to(3);
        bench.ends(&[(1, 5), (2, 4)]);
        bench.agree(|agreed| (agreed.isr, agreed.elr, agreed.leader) = ([].into(), [1, 2].into(), None));
        bench.replica(1).high_watermark = 4;
        bench.step().unwrap();
        bench.replica(1).high_watermark = 5;
        assert_violation(bench.step(), "node 1, leader in epoch 1, shows t-0 up to 5");
    }

    #[test]
    fn a_leader_from_before_an_unclean_election_is_not_checked() {
        let mut bench = bench();
        bench.ends(&[(1, 5)]);
        bench.agree(|agreed| {
            (agreed.leader, agreed.leader_epoch, agreed.unclean_epoch) = (Some(2), 2, 2);
            agreed.isr = [2].into();
        });
        bench.replica(1).high_watermark = 5;
        bench.step().unwrap();
        bench.read_as(READER, 4, 1, Some(1), 1).unwrap();
        bench.lead(2, 2);
        bench.replica(2).high_watermark = 1;
        assert_violation(bench.step(), "leader in epoch 2");
    }
}
