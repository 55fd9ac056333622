//! I16: within a client session, reported leader epochs and high watermarks never decrease. Source: hazards 9
//! and 26 in hazards.md, KIP-207 and KIP-320.
//!
//! Compares the latest offsets that a session receives, if it had one response before it sent the next
//! request, and the leader epochs of consecutive records.
//!
//! A client never returns to an older leader epoch, and a new leader responds only once its high watermark has
//! passed the start of its epoch. Sessions are not compared with each other, because a leader that does not
//! know of its successor may tell a new client an older end. An unclean election may take back a doubtful end.
//! For epochs, a seek starts anew. The earliest offset may go back, since followers learn of a deletion later.

use super::ledger::SharedLedger;
use super::{Check, Invariant, named};
use crate::history::{Event, EventKind, Session, Tp};
use std::collections::BTreeMap;

named!("I16-client-view");

pub struct ClientView {
    ledger: SharedLedger,
    /// Each new largest end that the session received, with its time.
    ends: BTreeMap<(Session, Tp), Vec<(u64, i64)>>,
    /// Offset and leader epoch of the last record read.
    epochs: BTreeMap<(Session, Tp), (i64, i32)>,
}

impl ClientView {
    pub fn new(ledger: SharedLedger) -> Self {
        ClientView { ledger, ends: BTreeMap::new(), epochs: BTreeMap::new() }
    }
}

impl Invariant for ClientView {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::EndRead { session, tp, latest: true, offset, asked_us } => {
                let known_ends = self.ends.entry((*session, tp.clone())).or_default();
                let before = known_ends.partition_point(|(at_us, _)| at_us < asked_us);
                if let Some((at_us, largest)) = before.checked_sub(1).map(|last| known_ends[last])
                    && *offset < largest
                    && !self.ledger.borrow().is_doubtful(tp, largest)
                {
                    return violated(format!(
                        "{session:?} was told at {at_us} µs that {tp} ends at {largest}; it asked again at \
                         {asked_us} µs and was told {offset}"
                    ));
                }
                if known_ends.last().is_none_or(|(_, largest)| largest < offset) {
                    known_ends.push((event.at_us, *offset));
                }
                Ok(())
            }
            EventKind::Read { session, tp, offset, leader_epoch, .. } => {
                let before = self.epochs.insert((*session, tp.clone()), (*offset, *leader_epoch));
                match before.filter(|(last, epoch)| last + 1 == *offset && epoch > leader_epoch) {
                    Some((last, epoch)) => violated(format!(
                        "{session:?} read {tp} offset {last} of leader epoch {epoch}, then {offset} of \
                         {leader_epoch}"
                    )),
                    None => Ok(()),
                }
            }
            EventKind::Truncated { session, tp, .. } => {
                self.epochs.remove(&(*session, tp.clone()));
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{READER, TestBench, WRITER, assert_violation, tp};
    use super::*;

    fn bench() -> TestBench {
        TestBench::new(|ledger| Box::new(ClientView::new(ledger)))
    }

    #[test]
    fn ends_may_grow_and_differ_between_sessions() {
        let mut bench = bench();
        bench.end_read(READER, true, 5).unwrap();
        bench.end_read(WRITER, true, 3).unwrap();
        bench.step().unwrap();
        bench.end_read(READER, true, 5).unwrap();
        bench.end_read(READER, false, 2).unwrap();
        // This request was sent before the first response arrived.
        let kind = EventKind::EndRead { session: READER, tp: tp(), latest: true, offset: 4, asked_us: 0 };
        bench.record(kind).unwrap();
    }

    #[test]
    fn a_decreasing_end_is_a_violation() {
        let mut bench = bench();
        bench.end_read(READER, true, 5).unwrap();
        bench.step().unwrap();
        assert_violation(bench.end_read(READER, true, 4), "ends at 5");
    }

    #[test]
    fn leader_epochs_must_not_decrease_along_the_log() {
        let mut bench = bench();
        bench.read_as(READER, 0, 2, Some(1), 1).unwrap();
        bench.read_as(READER, 1, 2, Some(2), 1).unwrap();
        bench.read_as(READER, 0, 1, Some(1), 1).unwrap();
        bench.read_as(READER, 1, 3, Some(2), 1).unwrap();
        assert_violation(bench.read_as(READER, 2, 2, Some(3), 1), "offset 1 of leader epoch 3, then 2 of 2");
    }

    #[test]
    fn an_unclean_election_takes_back_only_a_doubtful_end() {
        for (end, is_excused) in [(1, false), (5, true), (7, false)] {
            let mut bench = bench();
            bench.elect_uncleanly(2, 5);
            bench.end_read(READER, true, end).unwrap();
            bench.step().unwrap();
            assert_eq!(bench.end_read(READER, true, end - 1).is_ok(), is_excused);
        }
    }
}
