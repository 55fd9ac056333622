//! I4: acknowledged sends that do not overlap get increasing offsets, and so do the sends of one idempotent
//! producer. A consumer reads the records of a partition in order and without gaps. Source: hazards 9, 12 and
//! 41 in hazards.md; Jepsen's *poll skip*, *nonmonotonic poll*, *nonmonotonic send* and their int- variants,
//! which are the same here because every record is checked, in one poll or across two.
//!
//! Checks the order of sends against acknowledgements with acks=all, and the positions and records of each
//! session.
//!
//! Exceptions that correct clusters need:
//! * acks=leader does not count, because a deposed leader assigns offsets until it learns of its successor.
//! * Offsets are dense except in compacted topics and topics with `dedup.key`. There a record must not be
//!   missing if somebody else has seen it, unless a later record of its key is known by the end of the run.
//! * A gap may reach up to what may have been deleted. A group member with `auto.offset.reset` continues at
//!   the log start automatically.
//! * Records without a good copy leave a gap once the operator has accepted their loss.
//! * An assignment, a seek and an out-of-range response start anew, and an unclean election resets both
//!   orders.
//!
//! Readers of transactions skip markers and aborted records; I29 and I32 check them.

use super::ledger::{Moment, SharedLedger, SkippedRecord};
use super::{Check, Invariant, Observation, named};
use crate::history::{Acks, Attempt, Event, EventKind, Outcome, Session, Tp};
use std::collections::BTreeMap;

named!("I4-order");

/// The acknowledged sends of one partition.
#[derive(Debug, Default)]
struct Sends {
    /// Epoch of the last unclean election; a later one resets this entry.
    history: i32,
    /// Each new largest offset, with the time of its acknowledgement. Both increase.
    largest: Vec<(Moment, i64, Attempt)>,
    /// Sends of idempotent producers, in the order of sending.
    by_session: BTreeMap<(Session, Moment), (i64, Attempt)>,
}

pub struct Order {
    ledger: SharedLedger,
    sends: BTreeMap<Tp, Sends>,
    /// Expected offset of each session's next record.
    next: BTreeMap<(Session, Tp), i64>,
    /// Records that a reader did not get although no later one of their key was known, with the epoch of the
    /// last unclean election. Decided at the end.
    doubtful: Vec<(Session, Tp, i32, SkippedRecord)>,
}

impl Order {
    pub fn new(ledger: SharedLedger) -> Self {
        Order { ledger, sends: BTreeMap::new(), next: BTreeMap::new(), doubtful: Vec::new() }
    }

    fn acknowledged(&mut self, attempt: Attempt, offset: i64) -> Check {
        let ledger = self.ledger.borrow();
        let now = ledger.now;
        let Some(sent) = ledger.attempts.get(&attempt).filter(|sent| sent.acks == Acks::All) else {
            return Ok(());
        };
        let Some(partition) = ledger.partition(&sent.tp).filter(|partition| partition.is_current(sent.begun))
        else {
            return Ok(());
        };
        let sends = self.sends.entry(sent.tp.clone()).or_default();
        if sends.history != partition.unclean.epoch {
            *sends = Sends { history: partition.unclean.epoch, ..Sends::default() };
        }
        let before = sends.largest.partition_point(|(acknowledged, ..)| *acknowledged < sent.begun);
        if let Some((at, largest, other)) = before.checked_sub(1).map(|last| sends.largest[last])
            && largest >= offset
        {
            return violated(format!(
                "{attempt:?}, sent to {} at {}, got offset {offset}, but {other:?} had already been \
                 acknowledged at offset {largest} at {at}",
                sent.tp, sent.begun
            ));
        }
        if sends.largest.last().is_none_or(|(_, largest, _)| *largest < offset) {
            sends.largest.push((now, offset, attempt));
        }
        if !sent.idempotent {
            return Ok(());
        }
        let me = (sent.session, sent.begun);
        let earlier = sends.by_session.range(..me).next_back();
        let later = sends.by_session.range(me..).next();
        for ((session, begun), (other, sibling)) in earlier.into_iter().chain(later) {
            if *session == sent.session && (*begun < sent.begun) != (*other < offset) {
                return violated(format!(
                    "{session:?} sent {sibling:?} at {begun} and {attempt:?} at {}, to {}; they were \
                     acknowledged at offsets {other} and {offset}",
                    sent.begun, sent.tp
                ));
            }
        }
        sends.by_session.insert(me, (offset, attempt));
        Ok(())
    }

    fn read(&mut self, session: Session, tp: &Tp, offset: i64) -> Check {
        let expected = self.next.insert((session, tp.clone()), offset + 1);
        let Some(expected) = expected else { return Ok(()) };
        if offset < expected {
            return violated(format!("{session:?} expected offset {expected} of {tp} and got {offset}"));
        }
        let ledger = self.ledger.borrow();
        let Some(partition) = ledger.partition(tp) else { return Ok(()) };
        let has_gaps = partition.settings.is_some_and(|settings| !settings.is_dense());
        if (expected..offset).all(|skipped| partition.may_be_gone(skipped)) {
            return Ok(());
        }
        if has_gaps {
            for passed in ledger.skipped_records(tp, expected, offset) {
                if !passed.may_be_followed {
                    return violated(format!(
                        "{session:?} expected offset {expected} of {tp} and got {offset}; it missed \
                         {passed:?}"
                    ));
                }
                self.doubtful.push((session, tp.clone(), partition.unclean.epoch, passed));
            }
            return Ok(());
        }
        let skipped: Vec<_> = partition.known_records.range(expected..offset).take(5).collect();
        let skipped = match skipped.is_empty() {
            true => "no client has seen the offsets between".to_owned(),
            false => format!("it missed {skipped:?}"),
        };
        violated(format!(
            "{session:?} expected offset {expected} of {tp} and got {offset}; {skipped}; records below {} \
             may have been deleted",
            partition.deletable_below
        ))
    }

    fn begin_anew(&mut self, session: Session, partitions: &[Tp]) {
        for tp in partitions {
            self.next.remove(&(session, tp.clone()));
        }
    }
}

impl Invariant for Order {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::Sent { attempt, outcome: Outcome::Acknowledged(Some(offset)), .. } => {
                return self.acknowledged(*attempt, *offset);
            }
            EventKind::Read { session, tp, offset, .. } => return self.read(*session, tp, *offset),
            EventKind::Position { session, tp, offset } => {
                self.next.insert((*session, tp.clone()), *offset);
            }
            EventKind::OutOfRange { session, tp, .. } | EventKind::Truncated { session, tp, .. } => {
                self.begin_anew(*session, std::slice::from_ref(tp));
            }
            EventKind::Assigned { session, partitions, .. }
            | EventKind::Revoked { session, partitions, .. }
            | EventKind::Lost { session, partitions, .. } => self.begin_anew(*session, partitions),
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        for (session, tp, history, passed) in &self.doubtful {
            let Some(partition) =
                ledger.partition(tp).filter(|partition| partition.unclean.epoch == *history)
            else {
                continue;
            };
            if !partition.may_be_gone(passed.offset) && !partition.may_be_compacted(passed.offset, passed.key)
            {
                return violated(format!(
                    "{session:?} skipped offset {} of {tp}, but no later record of its key was ever seen: \
                     {passed:?}",
                    passed.offset
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{READER, TestBench, WRITER, assert_violation, settings, tp};
    use super::*;
    use crate::history::TopicSettings;

    fn bench() -> TestBench {
        TestBench::new(|ledger| Box::new(Order::new(ledger)))
    }

    #[test]
    fn sends_that_overlap_may_get_offsets_in_any_order_from_different_producers() {
        let mut bench = bench();
        bench.send_as(Session(1), 1, Acks::All, true).unwrap();
        bench.send_as(Session(2), 2, Acks::All, true).unwrap();
        bench.acked(2, 0).unwrap();
        bench.acked(1, 1).unwrap();
        bench.send(3).unwrap();
        bench.acked(3, 2).unwrap();
    }

    #[test]
    fn a_send_after_an_acknowledgement_gets_a_larger_offset() {
        let mut bench = bench();
        bench.send_as(Session(1), 1, Acks::All, false).unwrap();
        bench.acked(1, 5).unwrap();
        bench.send_as(Session(2), 2, Acks::All, false).unwrap();
        assert_violation(bench.acked(2, 4), "got offset 4");
        bench.send_as(Session(2), 3, Acks::Leader, false).unwrap();
        bench.acked(3, 3).unwrap();
    }

    #[test]
    fn sends_of_one_idempotent_producer_stay_in_order() {
        for (idempotent, wrong) in [(true, true), (false, false)] {
            let mut bench = bench();
            bench.send_as(WRITER, 1, Acks::All, idempotent).unwrap();
            bench.send_as(WRITER, 2, Acks::All, idempotent).unwrap();
            bench.acked(2, 0).unwrap();
            let check = bench.acked(1, 1);
            assert_eq!(check.is_err(), wrong, "{check:?}");
        }
    }

    #[test]
    fn gaps_and_inversions_between_polls_are_violations() {
        let mut bench = bench();
        bench.position(READER, 3).unwrap();
        bench.read(3, 1).unwrap();
        bench.read(4, 2).unwrap();
        assert_violation(bench.read(4, 2), "expected offset 5 of t-0 and got 4");
        assert_violation(bench.read(6, 3), "expected offset 5 of t-0 and got 6");
        bench.position(READER, 3).unwrap();
        assert_violation(bench.read(5, 7), "Attempt(1)");
        bench
            .record(EventKind::Revoked { session: READER, group: "g".into(), partitions: vec![tp()] })
            .unwrap();
        bench.read(9, 5).unwrap();
    }

    #[test]
    fn readers_of_a_compacted_topic_may_miss_only_replaced_records() {
        let compacted = TopicSettings { compacted: true, ..settings() };
        let bench = || {
            let mut bench = TestBench::of(compacted, |ledger| Box::new(Order::new(ledger)));
            // Attempts 1 and 3 have the same key.
            for (attempt, key, offset) in [(1, 7, 0), (2, 8, 1), (3, 7, 2)] {
                bench.send_of(attempt, key).unwrap();
                bench.acked(attempt, offset).unwrap();
            }
            bench.position(READER, 0).unwrap();
            bench
        };
        let mut replaced = bench();
        replaced.read(1, 2).unwrap();
        replaced.read(2, 3).unwrap();
        assert_violation(bench().read(2, 3), "it missed SkippedRecord { offset: 1");
        // A later record of the key is in flight: it may replace the skipped one, or fail in the end.
        for comes in [true, false] {
            let mut bench = bench();
            bench.send_of(4, 8).unwrap();
            bench.read(2, 3).unwrap();
            if comes {
                bench.acked(4, 3).unwrap();
            }
            let check = bench.finish();
            assert_eq!(check.is_ok(), comes, "{check:?}");
        }
    }

    #[test]
    fn readers_of_a_topic_with_idempotency_keys_may_miss_only_offsets_never_seen() {
        let keyed = TopicSettings { keyed: true, ..settings() };
        let mut bench = TestBench::of(keyed, |ledger| Box::new(Order::new(ledger)));
        bench.send(1).unwrap();
        bench.acked(1, 1).unwrap();
        bench.position(READER, 0).unwrap();
        bench.read(1, 1).unwrap();
        bench.position(READER, 0).unwrap();
        assert_violation(bench.read(2, 2), "it missed SkippedRecord { offset: 1");
    }

    #[test]
    fn readers_may_miss_deleted_records() {
        let mut bench = bench();
        bench.position(READER, 0).unwrap();
        let before = 5;
        bench.record(EventKind::DeleteRecords { session: WRITER, delete: 1, tp: tp(), before }).unwrap();
        bench.read(5, 1).unwrap();
        bench.position(READER, 0).unwrap();
        assert_violation(bench.read(6, 2), "records below 5 may have been deleted");
    }
}
