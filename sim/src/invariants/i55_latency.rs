//! I55: during a lasting fault that the cluster can tolerate, all clients are served within a bound. Source: hazards
//! 23, 43 and 44 in hazards.md.
//!
//! Not a [`super::Invariant`]: a condition calls [`check`] with the history, and with the time in which the bound holds.
//!
//! * An operation that was under way when that time began counts from then.
//! * A failed write never ends. Another failed operation ends with its client's next success.
//! * A read lasts from a record's acknowledgement until each kind of reader has it. So an acknowledgement by a replaced
//!   leader shows as a read that never ends.
//! * A client that was served before must complete the same kinds of operations, so a client that has stopped does not
//!   pass.

use super::{Check, named};
use crate::harness::progress::role_of;
use crate::history::queues::QueueStep;
use crate::history::transactions::TransactionStep;
use crate::history::{Acks, Event, EventKind, Outcome, Session};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

named!("I55-latency");

/// The role that stands for all workers of a queue, any of which may get a job.
const WORKERS: &str = "workers";

#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Time within which three quarters of a client's writes end. Other operations get a multiple.
    pub usual: Duration,
    /// Time within which every operation ends.
    pub longest: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Operation {
    Write,
    Read,
    Commit,
    /// From the request to commit a transaction to its response. One that never gets there counts from its first record.
    Transaction,
    /// From the acknowledgement of a job to its first delivery.
    Delivery,
    Decision,
}

impl Operation {
    /// The multiple of [`Bounds::usual`]. The higher ones include several requests, and pauses of the client.
    fn factor(self) -> u32 {
        match self {
            Operation::Write | Operation::Commit => 1,
            Operation::Decision | Operation::Transaction => 2,
            Operation::Read | Operation::Delivery => 4,
        }
    }
}

/// The operations of one kind by the clients of one role, by their numbers.
#[derive(Default)]
struct Series {
    begun_us: BTreeMap<u64, u64>,
    ended_us: BTreeMap<u64, u64>,
    /// Operations that end with the next success.
    failed: Vec<u64>,
}

impl Series {
    fn begin(&mut self, number: u64, at_us: u64) {
        self.begun_us.entry(number).or_insert(at_us);
    }

    fn end(&mut self, number: u64, at_us: u64) {
        for number in self.failed.drain(..).chain([number]) {
            self.ended_us.entry(number).or_insert(at_us);
        }
    }

    fn handle_outcome(&mut self, number: u64, at_us: u64, outcome: &Outcome<()>) {
        match outcome {
            Outcome::Acknowledged(()) => self.end(number, at_us),
            _ => self.failed.push(number),
        }
    }

    /// The durations of the operations within `during_us` with their numbers, the shortest first.
    fn durations(&self, during_us: &Range<u64>) -> Vec<(Duration, u64)> {
        let durations = self.begun_us.iter().filter_map(|(number, begun_us)| {
            let ended_us = self.ended_us.get(number).copied().unwrap_or(during_us.end);
            let took = Duration::from_micros(ended_us.saturating_sub(during_us.start.max(*begun_us)));
            (ended_us >= during_us.start).then_some((took, *number))
        });
        BTreeSet::from_iter(durations).into_iter().collect()
    }
}

#[derive(Default)]
struct Operations {
    series: BTreeMap<(String, Operation), Series>,
    /// Records that are sent without an acknowledgement of the cluster.
    unconfirmed: BTreeSet<u64>,
    /// Records that were acknowledged while the bound holds, with the time.
    acknowledged_us: BTreeMap<u64, u64>,
}

impl Operations {
    fn of(&mut self, role: &str, operation: Operation) -> &mut Series {
        self.series.entry((role.to_owned(), operation)).or_default()
    }

    fn follow(&mut self, event: &Event, client: &str, is_bounded: bool) {
        use Operation::{Commit, Decision, Delivery, Read, Transaction, Write};
        let role = role_of(client);
        let at_us = event.at_us;
        match &event.kind {
            EventKind::Send { attempt, acks: Acks::None, .. } => {
                self.unconfirmed.insert(attempt.0);
            }
            EventKind::Send { attempt, .. } => self.of(client, Write).begin(attempt.0, at_us),
            EventKind::Sent { attempt, .. } if self.unconfirmed.contains(&attempt.0) => {}
            EventKind::Sent { attempt, .. } if !is_bounded => self.of(client, Write).end(attempt.0, at_us),
            EventKind::Sent { attempt, outcome: Outcome::Acknowledged(_), .. } => {
                self.of(client, Write).end(attempt.0, at_us);
                self.acknowledged_us.insert(attempt.0, at_us);
            }
            EventKind::Read { attempt: Some(attempt), .. } => self.of(role, Read).end(attempt.0, at_us),
            EventKind::Commit { commit, generation: Some(_), .. } => {
                self.of(role, Commit).begin(*commit, at_us)
            }
            EventKind::Committed { commit, outcome, .. } => {
                self.of(role, Commit).handle_outcome(*commit, at_us, outcome)
            }
            EventKind::Transactional { step: TransactionStep::Write { transaction, .. }, .. } => {
                let series = self.of(client, Transaction);
                series.begin(transaction.0, at_us);
                // A producer may give a transaction up without ending it.
                series.failed.push(transaction.0);
            }
            EventKind::Transactional {
                step: TransactionStep::Ends { transaction, commit: true }, ..
            } => {
                self.of(client, Transaction).begun_us.insert(transaction.0, at_us);
            }
            EventKind::Transactional {
                step: TransactionStep::Ended { transaction, commit: true, outcome },
                ..
            } => {
                self.of(client, Transaction).handle_outcome(transaction.0, at_us, outcome);
            }
            // The history does not have the failures of earlier jobs.
            EventKind::Queue { step: QueueStep::Send(job), .. } if is_bounded => {
                self.of(client, Write).begin(job.attempt.0, at_us);
            }
            EventKind::Queue { step: QueueStep::Written { attempt, .. }, .. } => {
                self.of(client, Write).end(attempt.0, at_us);
                self.of(WORKERS, Delivery).begin(attempt.0, at_us);
            }
            EventKind::Queue { step: QueueStep::Received { call, delivery, .. }, .. } => {
                self.of(role, Decision).begin(*call, at_us);
                if let Some(attempt) = delivery.attempt {
                    self.of(WORKERS, Delivery).end(attempt.0, at_us);
                }
            }
            EventKind::Queue { step: QueueStep::Acknowledged { call, outcome, .. }, .. } => {
                self.of(role, Decision).handle_outcome(*call, at_us, outcome);
            }
            _ => {}
        }
    }
}

/// Checks a history that ends with `during_us`, and in which all readers read all topics. `report` gets the figures.
///
/// # Errors
/// Names the first client and operation that exceed a bound.
pub fn check(
    history: &[Event],
    client_of: &dyn Fn(Session) -> Option<Arc<str>>,
    during_us: Range<u64>,
    bounds: Bounds,
    report: &dyn Fn(&str),
) -> Check {
    let mut operations = Operations::default();
    for event in history {
        if let Some(client) = event.kind.session().and_then(client_of) {
            operations.follow(event, &client, event.at_us >= during_us.start);
        }
    }
    let mut problem = None;
    for ((role, operation), series) in &mut operations.series {
        if *operation == Operation::Read {
            series.begun_us.clone_from(&operations.acknowledged_us);
        }
        let durations = series.durations(&during_us);
        let Some((longest, number)) = durations.last() else {
            if !series.begun_us.is_empty() {
                problem.get_or_insert(format!("{role} no longer gets to any {operation:?}"));
            }
            continue;
        };
        let usual = durations[(durations.len() - 1) * 3 / 4].0;
        let allowed = bounds.usual * operation.factor();
        let figures = format!(
            "{operation:?} of {role}: three quarters of {} within {usual:?}, number {number} in {longest:?}",
            durations.len()
        );
        report(&figures);
        if usual > allowed || *longest > bounds.longest {
            problem.get_or_insert(format!("{figures}; the bounds are {allowed:?} and {:?}", bounds.longest));
        }
    }
    match problem {
        Some(what) => violated(what),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Attempt, Tp};

    /// Checks seconds 10 to 20 of a history with one record a second. `fate`: the milliseconds until a record is
    /// acknowledged, and whether it is read.
    fn judge(records: u64, fate: impl Fn(u64) -> (Option<u64>, bool)) -> String {
        let session = Session(1);
        let mut history = Vec::new();
        for number in 0..records {
            let attempt = Attempt(number);
            let tp = Tp::new("t", 0);
            let (took_ms, is_read) = fate(number);
            let mut record =
                |ms: u64, kind| history.push(Event { at_us: (number * 1_000 + ms) * 1_000, kind });
            let acks = Acks::Leader;
            record(
                0,
                EventKind::Send {
                    session,
                    attempt,
                    tp: tp.clone(),
                    acks,
                    idempotent: false,
                    once: true,
                    key: None,
                },
            );
            let outcome = took_ms.map_or(Outcome::Failed(String::new()), |_| Outcome::Acknowledged(None));
            record(took_ms.unwrap_or(0), EventKind::Sent { session, attempt, outcome });
            if is_read {
                record(
                    20,
                    EventKind::Read {
                        session,
                        tp,
                        offset: 0,
                        leader_epoch: 0,
                        attempt: Some(attempt),
                        checksum: 0,
                    },
                );
            }
        }
        let bounds = Bounds { usual: Duration::from_millis(100), longest: Duration::from_secs(5) };
        let checked = check(&history, &|_| Some("client".into()), 10_000_000..20_000_000, bounds, &|_| {});
        checked.err().map(|violation| violation.what).unwrap_or_default()
    }

    #[test]
    fn slow_failed_unread_and_missing_writes_count_only_while_the_bound_holds() {
        assert_eq!(judge(20, |number| ((number != 3).then_some(10), number != 4)), "");
        assert!(judge(20, |_| (Some(300), true)).starts_with("Write of client"));
        assert!(judge(20, |number| ((number != 12).then_some(10), true)).contains("number 12 in 8s"));
        assert!(judge(20, |number| (Some(10), number != 12)).starts_with("Read of client"));
        assert!(judge(5, |_| (Some(10), true)).contains("no longer"));
    }
}
