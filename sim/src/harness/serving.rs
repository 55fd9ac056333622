//! Checks that a converged cluster serves every client (I19): each topic takes records, each reader reads,
//! each group commits, and no record sent from then on fails.
//!
//! A cluster can look healthy and still not serve a client that is stuck on an old address, epoch or
//! generation. Only that client's own progress shows it.
//!
//! Some effects of a fault reach a producer only with its next record, however late that comes. A connection to a
//! machine that has lost power ends then, so the first attempt gets no response. If the partition has also lost the
//! producer's previous record, it refuses the retry for the gap in the sequence numbers. New numbers could write the
//! record twice, so the producer must report an unknown outcome.

use crate::history::{Acks, Attempt, Event, EventKind, Outcome, Session, Tp};
use crate::invariants::batch::Batch;
use crate::workload::produce::attempt_of;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// Acknowledged records that each topic with a producer must reach.
const ENOUGH: u64 = 5;

/// Built from the events since the cluster converged.
#[derive(Debug, Default)]
pub struct ServiceProgress {
    /// Records sent since then without an outcome yet.
    sent: BTreeMap<Attempt, SendAttempt>,
    acknowledged: BTreeMap<Arc<str>, u64>,
    readers: BTreeSet<Session>,
    /// Open commits by number, with their group.
    commits: BTreeMap<u64, Arc<str>>,
    committed: BTreeSet<Arc<str>>,
    /// First record sent since then that failed although it should not have, with the reason.
    refused: Option<String>,
}

#[derive(Debug)]
struct SendAttempt {
    session: Session,
    tp: Tp,
    acks: Acks,
    idempotent: bool,
    /// The record was in flight while its partition waited for the operator, or when an older record, sent
    /// before the cluster converged, ended with an unknown outcome. The producer gives up its sequence
    /// numbers then, so records sent under them cannot be retried either. The same holds if the partition
    /// has lost the record's [`Predecessor`].
    excused: bool,
}

impl SendAttempt {
    /// Whether a healthy cluster may end a record this way. Leadership may still change once after the last
    /// fault, because a connection that died earlier ends its broker session a while later.
    fn may_end(&self, outcome: &Outcome<Option<i64>>) -> bool {
        match outcome {
            Outcome::Acknowledged(_) => true,
            // Without acks=all a producer is promised nothing.
            Outcome::Failed(_) => self.acks != Acks::All,
            // An idempotent producer can retry safely, so it must get a response in the end.
            Outcome::Unknown(_) => self.acks != Acks::All || !self.idempotent || self.excused,
        }
    }
}

/// The last record that a producer had acknowledged in the partition of one of its later records.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Predecessor {
    pub(super) tp: Tp,
    attempt: Attempt,
    offset: i64,
}

impl Predecessor {
    /// Finds the predecessor of a record that has no outcome in `history` yet. A record that was sent after an unknown
    /// outcome has none, because the producer has given up its sequence numbers then.
    pub(super) fn of(record: Attempt, history: &[Event]) -> Option<Predecessor> {
        let (session, tp) = destination_of(record, history)?;
        let mut is_before_its_send = false;
        for (at, event) in history.iter().enumerate().rev() {
            match &event.kind {
                EventKind::Send { attempt, .. } if *attempt == record => is_before_its_send = true,
                EventKind::Sent { session: sender, attempt, outcome }
                    if *sender == session
                        && destination_of(*attempt, &history[..at]) == Some((session, tp)) =>
                {
                    match outcome {
                        Outcome::Acknowledged(offset) => {
                            return Some(Predecessor {
                                tp: tp.clone(),
                                attempt: *attempt,
                                offset: (*offset)?,
                            });
                        }
                        Outcome::Unknown(_) if is_before_its_send => return None,
                        _ => {}
                    }
                }
                _ => {}
            }
        }
        None
    }

    /// Whether a new history of its partition has lost it. `doubtful`: the offsets in which the histories may differ.
    pub(super) fn is_lost(&self, doubtful: &Range<i64>, log: &[Batch]) -> bool {
        let mut records = log.iter().filter_map(|batch| batch.values.as_ref()).flatten();
        let stored = records.find(|(offset, _)| *offset == self.offset);
        doubtful.contains(&self.offset)
            && stored.and_then(|(_, value)| attempt_of(value)) != Some(self.attempt)
    }
}

/// The producer and the partition of a record.
fn destination_of(record: Attempt, history: &[Event]) -> Option<(Session, &Tp)> {
    history.iter().rev().find_map(|event| match &event.kind {
        EventKind::Send { session, attempt, tp, .. } if *attempt == record => Some((*session, tp)),
        _ => None,
    })
}

impl ServiceProgress {
    pub fn follow(&mut self, event: &Event) {
        match &event.kind {
            EventKind::Send { session, attempt, tp, acks, idempotent, .. } => {
                let session = *session;
                let acks = *acks;
                let idempotent = *idempotent;
                let sent = SendAttempt { session, tp: tp.clone(), acks, idempotent, excused: false };
                self.sent.insert(*attempt, sent);
            }
            EventKind::Sent { session, attempt, outcome } => self.ended(*session, attempt, outcome),
            EventKind::Read { session, .. } => {
                self.readers.insert(*session);
            }
            EventKind::Commit { commit, group, .. } => {
                self.commits.insert(*commit, group.clone());
            }
            EventKind::Committed { commit, outcome, .. } => {
                let group = self.commits.remove(commit).filter(|_| *outcome == Outcome::Acknowledged(()));
                self.committed.extend(group);
            }
            _ => {}
        }
    }

    /// Records in flight to these partitions may end without an acknowledgement.
    pub fn excuse(&mut self, partitions: &BTreeSet<Tp>) {
        for sent in self.sent.values_mut().filter(|sent| partitions.contains(&sent.tp)) {
            sent.excused = true;
        }
    }

    /// This record may end with an unknown outcome.
    pub(super) fn excuse_record(&mut self, record: Attempt) {
        if let Some(sent) = self.sent.get_mut(&record) {
            sent.excused = true;
        }
    }

    fn ended(&mut self, session: Session, attempt: &Attempt, outcome: &Outcome<Option<i64>>) {
        let Some(sent) = self.sent.remove(attempt) else {
            if matches!(outcome, Outcome::Unknown(_)) {
                let behind = self.sent.values_mut().filter(|sent| sent.session == session);
                behind.for_each(|sent| sent.excused = true);
            }
            return;
        };
        match outcome {
            Outcome::Acknowledged(_) => *self.acknowledged.entry(sent.tp.topic).or_default() += 1,
            Outcome::Failed(why) | Outcome::Unknown(why) if !sent.may_end(outcome) => {
                self.refused.get_or_insert_with(|| format!("{attempt:?} to {}: {why}", sent.tp));
            }
            Outcome::Failed(_) | Outcome::Unknown(_) => {}
        }
    }

    /// Checks that each of these topics took records, that enough readers and members read, and that each of
    /// these groups committed.
    ///
    /// # Errors
    /// Names the first that was not served.
    pub fn served(
        &self,
        topics: &BTreeSet<String>,
        readers: usize,
        groups: &BTreeSet<String>,
    ) -> Result<(), String> {
        for topic in topics {
            let acknowledged = self.acknowledged.get(topic.as_str()).copied().unwrap_or(0);
            if acknowledged < ENOUGH {
                return Err(format!("only {acknowledged} records were acknowledged in {topic}"));
            }
        }
        if self.readers.len() < readers {
            return Err(format!(
                "only {} of {readers} readers and group members got records",
                self.readers.len()
            ));
        }
        match groups.iter().find(|group| !self.committed.contains(group.as_str())) {
            Some(group) => Err(format!("the group {group} committed nothing")),
            None => Ok(()),
        }
    }

    /// Sessions that have read something since the cluster converged.
    pub fn readers(&self) -> &BTreeSet<Session> {
        &self.readers
    }

    /// Checks that no record sent since the cluster converged was refused.
    ///
    /// # Errors
    /// The refused record and the reason.
    pub fn refused_none(&self) -> Result<(), String> {
        match &self.refused {
            Some(refused) => Err(refused.clone()),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::batch::{made, parse};
    use crate::workload::produce::value_of;

    fn event(kind: EventKind) -> Event {
        Event { at_us: 0, kind }
    }

    fn send(serving: &mut ServiceProgress, number: u64, acks: Acks) {
        send_as(serving, number, acks, true);
    }

    fn send_as(serving: &mut ServiceProgress, number: u64, acks: Acks, idempotent: bool) {
        let session = Session(1);
        let attempt = Attempt(number);
        let tp = Tp::new("t", 0);
        serving.follow(&event(EventKind::Send {
            session,
            attempt,
            tp,
            acks,
            idempotent,
            once: true,
            key: None,
        }));
    }

    fn end(serving: &mut ServiceProgress, number: u64, outcome: Outcome<Option<i64>>) {
        serving.follow(&event(EventKind::Sent { session: Session(1), attempt: Attempt(number), outcome }));
    }

    #[test]
    fn an_unserved_topic_reader_or_group_is_named() {
        let mut serving = ServiceProgress::default();
        let topics = BTreeSet::from(["t".to_owned()]);
        let groups = BTreeSet::from(["g".to_owned()]);
        assert!(serving.served(&topics, 2, &groups).unwrap_err().contains("0 records"));
        for number in 0..ENOUGH {
            send(&mut serving, number, Acks::All);
            end(&mut serving, number, Outcome::Acknowledged(Some(number as i64)));
        }
        assert!(serving.served(&topics, 2, &groups).unwrap_err().contains("0 of 2 readers"));
        for session in 2..4 {
            let session = Session(session);
            let tp = Tp::new("t", 0);
            let read =
                EventKind::Read { session, tp, offset: 0, leader_epoch: 0, attempt: None, checksum: 0 };
            serving.follow(&event(read));
        }
        serving.served(&topics, 2, &BTreeSet::new()).unwrap();
        for (commit, group, outcome) in [
            (1, "other", Outcome::Acknowledged(())),
            (2, "g", Outcome::Unknown("cut off".to_owned())),
            (3, "g", Outcome::Acknowledged(())),
        ] {
            assert!(serving.served(&topics, 2, &groups).unwrap_err().contains("g committed nothing"));
            let session = Session(2);
            let group = group.into();
            let offsets = BTreeMap::new();
            serving.follow(&event(EventKind::Commit {
                session,
                commit,
                group,
                generation: Some(1),
                offsets,
            }));
            serving.follow(&event(EventKind::Committed { session, commit, outcome }));
        }
        serving.served(&topics, 2, &groups).unwrap();
    }

    #[test]
    fn only_new_idempotent_records_with_acks_all_must_be_acknowledged() {
        let mut serving = ServiceProgress::default();
        end(&mut serving, 1, Outcome::Failed("sent before".to_owned()));
        send(&mut serving, 2, Acks::Leader);
        end(&mut serving, 2, Outcome::Unknown("cut off".to_owned()));
        send_as(&mut serving, 4, Acks::All, false);
        end(&mut serving, 4, Outcome::Unknown("the leader changed".to_owned()));
        serving.refused_none().unwrap();
        send(&mut serving, 3, Acks::All);
        end(&mut serving, 3, Outcome::Unknown("timed out".to_owned()));
        assert!(serving.refused_none().unwrap_err().contains("timed out"));
    }

    #[test]
    fn a_partition_that_waits_for_the_operator_excuses_its_records_in_flight() {
        let mut serving = ServiceProgress::default();
        let unknown = || Outcome::Unknown("timed out".to_owned());
        send(&mut serving, 1, Acks::All);
        serving.excuse(&BTreeSet::from([Tp::new("other", 0)]));
        serving.excuse(&BTreeSet::from([Tp::new("t", 0)]));
        end(&mut serving, 1, unknown());
        serving.refused_none().unwrap();
        send(&mut serving, 2, Acks::All);
        end(&mut serving, 2, unknown());
        serving.refused_none().unwrap_err();
    }

    #[test]
    fn the_predecessor_is_the_last_acknowledged_record_of_the_same_producer_and_partition() {
        let mut history = Vec::new();
        for (number, producer, partition) in [(1, 1, 0), (2, 1, 0), (3, 1, 1), (4, 2, 0), (5, 1, 0)] {
            let session = Session(producer);
            let attempt = Attempt(number);
            history.push(event(EventKind::Send {
                session,
                attempt,
                tp: Tp::new("t", partition),
                acks: Acks::All,
                idempotent: true,
                once: true,
                key: None,
            }));
            if number == 1 {
                assert_eq!(Predecessor::of(attempt, &history), None);
            }
            if number < 5 {
                let outcome = Outcome::Acknowledged(Some(10 + number as i64));
                history.push(event(EventKind::Sent { session, attempt, outcome }));
            }
        }
        let expected = Predecessor { tp: Tp::new("t", 0), attempt: Attempt(2), offset: 12 };
        assert_eq!(Predecessor::of(Attempt(5), &history), Some(expected));
    }

    #[test]
    fn a_gap_explains_only_the_records_that_were_in_flight_at_the_first_unknown_outcome() {
        let session = Session(1);
        let send = |number| {
            let tp = Tp::new("t", 0);
            let attempt = Attempt(number);
            event(EventKind::Send {
                session,
                attempt,
                tp,
                acks: Acks::All,
                idempotent: true,
                once: true,
                key: None,
            })
        };
        let end = |number, outcome| event(EventKind::Sent { session, attempt: Attempt(number), outcome });
        let history = [
            send(1),
            end(1, Outcome::Acknowledged(Some(11))),
            send(2),
            send(3),
            end(2, Outcome::Unknown("a gap".to_owned())),
            send(4),
        ];
        assert!(Predecessor::of(Attempt(3), &history).is_some());
        assert_eq!(Predecessor::of(Attempt(4), &history), None);
    }

    #[test]
    fn a_predecessor_is_lost_only_if_a_new_history_lacks_it() {
        let predecessor = Predecessor { tp: Tp::new("t", 0), attempt: Attempt(2), offset: 12 };
        for (stored, is_lost) in [(Attempt(2), false), (Attempt(9), true)] {
            let log = parse(&made::batch(12, 1, (-1, -1, -1), &[&value_of(stored, 40)])).unwrap();
            assert_eq!(predecessor.is_lost(&(10..20), &log), is_lost);
        }
        assert!(predecessor.is_lost(&(10..20), &[]));
        assert!(!predecessor.is_lost(&(13..20), &[]), "retention leaves no gap in the sequence numbers");
    }

    #[test]
    fn an_excused_record_may_end_unknown_but_must_not_fail() {
        let mut serving = ServiceProgress::default();
        for number in [1, 2] {
            send(&mut serving, number, Acks::All);
            serving.excuse_record(Attempt(number));
        }
        end(&mut serving, 1, Outcome::Unknown("a gap".to_owned()));
        serving.refused_none().unwrap();
        end(&mut serving, 2, Outcome::Failed("a gap".to_owned()));
        serving.refused_none().unwrap_err();
    }

    #[test]
    fn an_earlier_failed_record_excuses_only_records_sent_before_it_ended() {
        let mut serving = ServiceProgress::default();
        let unknown = || Outcome::Unknown("timed out".to_owned());
        send(&mut serving, 2, Acks::All);
        end(&mut serving, 1, unknown());
        end(&mut serving, 2, unknown());
        serving.refused_none().unwrap();
        send(&mut serving, 3, Acks::All);
        end(&mut serving, 3, unknown());
        serving.refused_none().unwrap_err();
    }
}
