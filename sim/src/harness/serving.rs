//! Checks that a converged cluster serves every client (I19): each topic takes records, each reader reads,
//! each group commits, and no record sent from then on fails.
//!
//! A cluster can look healthy and still not serve a client that is stuck on an old address, epoch or
//! generation. Only that client's own progress shows it.

use crate::history::{Acks, Attempt, Event, EventKind, Outcome, Session, Tp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Acknowledged records that each topic with a producer must reach.
const ENOUGH: u64 = 5;

/// Built from the events since the cluster converged.
#[derive(Debug, Default)]
pub struct Serving {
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
    /// numbers then, so records sent under them cannot be retried either.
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
            // An idempotent producer can retry safely, so it must get an answer in the end.
            Outcome::Unknown(_) => self.acks != Acks::All || !self.idempotent || self.excused,
        }
    }
}

impl Serving {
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

    fn event(kind: EventKind) -> Event {
        Event { at_us: 0, kind }
    }

    fn send(serving: &mut Serving, number: u64, acks: Acks) {
        send_as(serving, number, acks, true);
    }

    fn send_as(serving: &mut Serving, number: u64, acks: Acks, idempotent: bool) {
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

    fn end(serving: &mut Serving, number: u64, outcome: Outcome<Option<i64>>) {
        serving.follow(&event(EventKind::Sent { session: Session(1), attempt: Attempt(number), outcome }));
    }

    #[test]
    fn an_unserved_topic_reader_or_group_is_named() {
        let mut serving = Serving::default();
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
        let mut serving = Serving::default();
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
        let mut serving = Serving::default();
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
    fn an_earlier_failed_record_excuses_only_records_sent_before_it_ended() {
        let mut serving = Serving::default();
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
