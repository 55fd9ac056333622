//! I6: each (producer id, epoch, sequence) occupies at most one offset, across failover, snapshots and
//! retention. Source: hazards 32 and 34 in hazards.md, KIP-98 and KIP-360; Jepsen's *duplicate*.
//!
//! Checks the offsets at which each attempt is acknowledged and read, if its producer is idempotent or never
//! repeats a record without a response. At the end, checks the batch headers of every replica: no sequence
//! number twice, and no gap between the batches of one producer and epoch.
//!
//! Attempts of other producers may appear more than once. An acks=leader acknowledgement may refer to a copy
//! that is lost, and an unclean election starts another history. A replica that was copied after a batch had been
//! deleted does not know the batch, and accepts it again ("Idempotent producers" in replication.md).

use super::batch::Batch;
use super::ledger::{Ledger, SharedLedger};
use super::{Check, Invariant, Observation, named};
use crate::history::{Acks, Attempt, Event, EventKind, Outcome, Tp};
use std::collections::BTreeMap;

named!("I6-exactly-once");

pub struct ExactlyOnce {
    ledger: SharedLedger,
}

impl ExactlyOnce {
    pub fn new(ledger: SharedLedger) -> Self {
        ExactlyOnce { ledger }
    }

    fn seen(&self, attempt: Attempt, offset: i64, how: &str, leader_epoch: Option<i32>) -> Check {
        let ledger = self.ledger.borrow();
        let Some(sent) = ledger.attempts.get(&attempt).filter(|sent| sent.once) else { return Ok(()) };
        let (Some(partition), Some((first, history))) = (ledger.partition(&sent.tp), sent.seen_at) else {
            return Ok(());
        };
        let judged = match leader_epoch {
            Some(epoch) => !partition.unclean.unsettled && epoch >= partition.unclean.epoch,
            None => partition.is_current(sent.begun),
        };
        if !judged
            || history != partition.unclean.epoch
            || first == offset
            || first < partition.skipped_below
            || partition.lost.contains(&first)
        {
            return Ok(());
        }
        violated(format!(
            "{attempt:?} of {:?}, which never repeats records, sent at {} to {}, is at offset {first} and \
             was {how} at offset {offset}",
            sent.session, sent.begun, sent.tp
        ))
    }
}

/// Checks that no sequence number is repeated, and that none is missing except where compaction or damage removed
/// batches.
fn check_log(ledger: &Ledger, tp: &Tp, node: u64, batches: &[Batch]) -> Check {
    let may_lack = |offset| ledger.is_compacted(tp) || ledger.is_lost(tp, offset);
    let mut last: BTreeMap<(i64, i16), (i64, i64)> = BTreeMap::new();
    for batch in batches.iter().filter(|batch| batch.producer_id >= 0 && batch.base_sequence >= 0) {
        let producer = (batch.producer_id, batch.producer_epoch);
        let first = i64::from(batch.base_sequence);
        // Compaction keeps a batch's offsets and first sequence number, however many records remain.
        let end = first + batch.last - batch.base + 1;
        if let Some((expected, at)) = last.insert(producer, (end % (1 << 31), batch.last))
            && expected != first
            && !may_be_forgotten(ledger, tp, at)
            && (first < expected
                || ((at + 1..batch.base).filter(|at| may_lack(*at)).count() as i64) < first - expected)
        {
            let what = if first < expected { "repeats" } else { "skips" };
            return violated(format!(
                "{tp} on node {node}: producer {} epoch {} {what} sequence numbers: {expected} should \
                 follow offset {at}, but offset {} has {first}",
                producer.0, producer.1, batch.base
            ));
        }
    }
    Ok(())
}

/// Whether the winner of an unclean election may have begun again at the remote end, and so not know the batch at
/// this offset.
fn may_be_forgotten(ledger: &Ledger, tp: &Tp, offset: i64) -> bool {
    ledger.tiers.partitions.contains_key(tp)
        && ledger.partition(tp).is_some_and(|partition| partition.may_precede_election(offset))
}

impl Invariant for ExactlyOnce {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::Read { attempt: Some(attempt), offset, leader_epoch, .. } => {
                self.seen(*attempt, *offset, "read", Some(*leader_epoch))
            }
            EventKind::Sent { attempt, outcome: Outcome::Acknowledged(Some(offset)), .. } => {
                let all =
                    self.ledger.borrow().attempts.get(attempt).is_some_and(|sent| sent.acks == Acks::All);
                if all { self.seen(*attempt, *offset, "acknowledged", None) } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    fn finish(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        for (tp, final_logs) in &ledger.final_logs {
            for (node, log) in final_logs {
                if let Ok((_, batches)) = log {
                    check_log(&ledger, tp, *node, batches)?;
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

    fn bench() -> TestBench {
        TestBench::new(|ledger| Box::new(ExactlyOnce::new(ledger)))
    }

    #[test]
    fn one_offset_may_be_read_many_times() {
        let mut bench = bench();
        bench.send(1).unwrap();
        bench.acked(1, 0).unwrap();
        bench.read(0, 1).unwrap();
        bench.read(0, 1).unwrap();
        bench.log(1, made::batch(0, 1, (7, 0, 0), &[b"a", b"b"]));
        bench.log(2, [made::batch(0, 1, (7, 0, 0), &[b"a"]), made::batch(1, 1, (7, 0, 1), &[b"b"])].concat());
        bench.finish().unwrap();
    }

    #[test]
    fn an_idempotent_attempt_at_two_offsets_is_a_violation() {
        let mut bench = bench();
        bench.send(1).unwrap();
        bench.sent(1, Outcome::Unknown(String::new())).unwrap();
        bench.read(0, 1).unwrap();
        assert_violation(bench.read(4, 1), "is at offset 0 and was read at offset 4");
        bench.send(2).unwrap();
        bench.read(1, 2).unwrap();
        assert_violation(bench.acked(2, 3), "is at offset 1 and was acknowledged at offset 3");
    }

    #[test]
    fn only_a_leader_that_never_had_the_first_copy_excuses_a_second() {
        for (end_of_third, leads, is_excused) in [(3, true, false), (0, false, false), (0, true, true)] {
            let mut bench = bench();
            bench.send(1).unwrap();
            bench.read(0, 1).unwrap();
            bench.ends(&[(1, 3), (2, 3), (3, end_of_third)]);
            bench.step().unwrap();
            bench.ends(&[(3, 3)]);
            bench.replica(3).log_start = 2;
            if leads {
                bench.elect(3, 2);
            }
            bench.step().unwrap();
            assert_eq!(bench.read(4, 1).is_ok(), is_excused);
        }
    }

    #[test]
    fn an_attempt_without_idempotence_may_be_at_two_offsets() {
        let mut bench = bench();
        bench.send_as(WRITER, 1, Acks::All, false).unwrap();
        bench.read(0, 1).unwrap();
        bench.read(4, 1).unwrap();
    }

    #[test]
    fn an_attempt_may_move_in_an_unclean_election() {
        let mut bench = bench();
        bench.send(1).unwrap();
        bench.read(4, 1).unwrap();
        bench.elect(2, 2);
        bench.agree(|agreed| (agreed.isr, agreed.unclean_epoch) = ([2].into(), 2));
        bench.step().unwrap();
        bench.read_as(READER, 2, 2, Some(1), 1).unwrap();
        assert_violation(bench.read_as(READER, 3, 2, Some(1), 1), "is at offset 2");
    }

    #[test]
    fn repeated_and_skipped_sequence_numbers_in_logs_are_violations() {
        for (second, says) in [(0, "repeats"), (2, "skips")] {
            let mut bench = bench();
            let log = [made::batch(0, 1, (7, 0, 0), &[b"a"]), made::batch(1, 1, (7, 0, second), &[b"b"])];
            bench.log(3, log.concat());
            assert_violation(bench.finish(), says);
        }
        let mut bench = bench();
        let log = [made::batch(0, 1, (7, 0, 5), &[b"a"]), made::batch(1, 1, (7, 1, 0), &[b"b"])];
        bench.log(3, log.concat());
        bench.finish().unwrap();
    }
}
