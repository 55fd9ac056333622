//! I56: while the cluster reports itself healthy, every client of every protocol is served. Source: hazards 74 to 78 in
//! hazards.md.
//!
//! Not a [`super::Invariant`]: a cluster cannot know of a fault between itself and one client, so the harness follows
//! [`ClientWaits`] only while all faults are in the cluster.
//!
//! * A producer waits for a partition from its first record until any acknowledgement, and a member likewise for a
//!   commit. A client whose attempts have all failed has waited until the last failure. After a pause, its wait
//!   begins anew.
//! * A kind of reader waits from a record's acknowledgement with `acks=all` until it has that record.
//! * The cluster counts as healthy between two consecutive "healthy" verdicts.

use super::{Check, named};
use crate::harness::progress::role_of;
use crate::history::{Acks, Attempt, Event, EventKind, Outcome, Tp};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

named!("I56-served");

/// Longest wait of a client while the cluster reports itself healthy. It includes the client's own timeout for a
/// request that an earlier fault has swallowed.
pub const HEALTHY_WAIT_MAX: Duration = Duration::from_secs(15);
/// Longest pause after a failure that is part of a wait.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The service that a client waits for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AwaitedService {
    Write { client: Arc<str>, tp: Tp },
    Commit { client: Arc<str> },
    Read { role: Arc<str>, tp: Tp },
}

impl fmt::Display for AwaitedService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AwaitedService::Write { client, tp } => write!(f, "{client} cannot write to {tp}"),
            AwaitedService::Commit { client } => write!(f, "{client} cannot commit"),
            AwaitedService::Read { role, tp } => write!(f, "{role} does not get the new records of {tp}"),
        }
    }
}

/// A client's attempts since its last success.
#[derive(Debug)]
struct Attempts {
    since_us: u64,
    open: BTreeSet<u64>,
    failed_us: u64,
}

/// The progress of one kind of reader in one partition.
#[derive(Debug, Default)]
struct ReaderPosition {
    /// The offset after the highest one that it has read.
    end: i64,
    /// Acknowledged offsets from `end` on, with the time of the acknowledgement.
    unread_us: BTreeMap<i64, u64>,
}

/// The waits of all clients, and the cluster's verdicts.
#[derive(Debug, Default)]
pub struct ClientWaits {
    reader_roles: BTreeSet<Arc<str>>,
    sent: BTreeMap<Attempt, (Tp, Acks)>,
    attempts: BTreeMap<AwaitedService, Attempts>,
    reader_positions: BTreeMap<AwaitedService, ReaderPosition>,
    /// From the response of the first healthy verdict in a row to the request of the last one.
    healthy_us: Option<Range<u64>>,
}

impl ClientWaits {
    /// `reader_roles`: the [roles](role_of) that read all partitions.
    pub fn new(reader_roles: BTreeSet<Arc<str>>) -> ClientWaits {
        ClientWaits { reader_roles, ..ClientWaits::default() }
    }

    /// Follows an event of `client`.
    pub fn follow(&mut self, event: &Event, client: &Arc<str>) {
        let client = client.clone();
        match &event.kind {
            EventKind::Send { attempt, tp, acks, .. } if *acks != Acks::None => {
                self.sent.insert(*attempt, (tp.clone(), *acks));
                self.begin(AwaitedService::Write { client, tp: tp.clone() }, attempt.0, event.at_us);
            }
            EventKind::Sent { attempt, outcome, .. } => {
                let Some((tp, acks)) = self.sent.remove(attempt) else { return };
                if let Outcome::Acknowledged(Some(offset)) = outcome
                    && acks == Acks::All
                {
                    self.expect_read(&tp, *offset, event.at_us);
                }
                self.end(&AwaitedService::Write { client, tp }, attempt.0, event.at_us, outcome);
            }
            EventKind::Commit { commit, generation: Some(_), .. } => {
                self.begin(AwaitedService::Commit { client }, *commit, event.at_us);
            }
            EventKind::Committed { commit, outcome, .. } => {
                self.end(&AwaitedService::Commit { client }, *commit, event.at_us, outcome);
            }
            EventKind::Read { tp, offset, .. } => {
                let awaited = AwaitedService::Read { role: role_of(&client).into(), tp: tp.clone() };
                let position = self.reader_positions.entry(awaited).or_default();
                position.end = position.end.max(offset + 1);
                position.unread_us = position.unread_us.split_off(&position.end);
            }
            _ => {}
        }
    }

    fn begin(&mut self, awaited: AwaitedService, number: u64, at_us: u64) {
        let first = Attempts { since_us: at_us, open: BTreeSet::new(), failed_us: at_us };
        let attempts = self.attempts.entry(awaited).or_insert(first);
        if attempts.open.is_empty() && Duration::from_micros(at_us - attempts.failed_us) > RETRY_PAUSE_MAX {
            attempts.since_us = at_us;
        }
        attempts.open.insert(number);
    }

    fn end<T>(&mut self, awaited: &AwaitedService, number: u64, at_us: u64, outcome: &Outcome<T>) {
        let Some(attempts) = self.attempts.get_mut(awaited) else { return };
        if !attempts.open.remove(&number) {
            return;
        }
        if !matches!(outcome, Outcome::Acknowledged(_)) {
            attempts.failed_us = at_us;
        } else if attempts.open.is_empty() {
            self.attempts.remove(awaited);
        } else {
            attempts.since_us = at_us;
            attempts.failed_us = at_us;
        }
    }

    fn expect_read(&mut self, tp: &Tp, offset: i64, at_us: u64) {
        for role in &self.reader_roles {
            let position = self
                .reader_positions
                .entry(AwaitedService::Read { role: role.clone(), tp: tp.clone() })
                .or_default();
            if offset >= position.end {
                position.unread_us.insert(offset, at_us);
            }
        }
    }

    /// The services that clients still wait for, each with the time of the wait.
    pub fn waits(&self, now_us: u64) -> Vec<(&AwaitedService, Range<u64>)> {
        let mut waits = Vec::new();
        for (awaited, attempts) in &self.attempts {
            let until_us = if attempts.open.is_empty() { attempts.failed_us } else { now_us };
            waits.push((awaited, attempts.since_us..until_us));
        }
        for (awaited, position) in &self.reader_positions {
            if let Some(since_us) = position.unread_us.values().next() {
                waits.push((awaited, *since_us..now_us));
            }
        }
        waits
    }

    /// Whether the last verdict was "healthy".
    pub fn is_reported_healthy(&self) -> bool {
        self.healthy_us.is_some()
    }

    /// Follows a verdict that was requested and received at the ends of `during_us`.
    ///
    /// # Errors
    /// Names a client that has waited too long while the cluster reported itself healthy.
    pub fn judge(&mut self, during_us: Range<u64>, is_healthy: bool) -> Check {
        if !is_healthy {
            self.healthy_us = None;
            return Ok(());
        }
        let since_us = self.healthy_us.as_ref().map_or(during_us.end, |healthy_us| healthy_us.start);
        self.healthy_us = Some(since_us..during_us.start);
        for (awaited, wait_us) in self.waits(during_us.end) {
            let shared_us = wait_us.end.min(during_us.start).saturating_sub(wait_us.start.max(since_us));
            let shared = Duration::from_micros(shared_us);
            if shared > HEALTHY_WAIT_MAX {
                return violated(format!(
                    "the cluster has called itself healthy for {shared:.1?}, but {awaited}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{READER, WRITER, assert_violation, tp};
    use super::*;

    const SECOND_US: u64 = 1_000_000;

    fn client_waits() -> ClientWaits {
        let mut client_waits = ClientWaits::new(["kafka-classic".into()].into());
        client_waits.judge(0..0, true).unwrap();
        client_waits
    }

    fn record(client_waits: &mut ClientWaits, second: u64, client: &str, kind: EventKind) {
        client_waits.follow(&Event { at_us: second * SECOND_US, kind }, &client.into());
    }

    fn send(client_waits: &mut ClientWaits, second: u64, client: &str, number: u64) {
        let kind = EventKind::Send {
            session: WRITER,
            attempt: Attempt(number),
            tp: tp(),
            acks: Acks::All,
            idempotent: true,
            once: true,
            key: None,
        };
        record(client_waits, second, client, kind);
    }

    fn write(
        client_waits: &mut ClientWaits,
        second: u64,
        client: &str,
        number: u64,
        outcome: Outcome<Option<i64>>,
    ) {
        send(client_waits, second, client, number);
        record(
            client_waits,
            second,
            client,
            EventKind::Sent { session: WRITER, attempt: Attempt(number), outcome },
        );
    }

    fn read(client_waits: &mut ClientWaits, second: u64, client: &str, offset: i64) {
        let kind = EventKind::Read {
            session: READER,
            tp: tp(),
            offset,
            leader_epoch: 1,
            attempt: None,
            checksum: 0,
        };
        record(client_waits, second, client, kind);
    }

    fn verdict(client_waits: &mut ClientWaits, second: u64, is_healthy: bool) -> Check {
        client_waits.judge(second * SECOND_US..second * SECOND_US, is_healthy)
    }

    #[test]
    fn a_producer_that_is_served_does_not_excuse_another_one() {
        let mut client_waits = client_waits();
        send(&mut client_waits, 1, "http-producer-0", 1);
        write(&mut client_waits, 2, "producer-0", 2, Outcome::Acknowledged(None));
        verdict(&mut client_waits, 16, true).unwrap();
        assert_violation(verdict(&mut client_waits, 17, true), "http-producer-0 cannot write to t-0");
    }

    #[test]
    fn a_wait_counts_only_while_the_cluster_calls_itself_healthy() {
        let mut client_waits = client_waits();
        send(&mut client_waits, 1, "producer-0", 1);
        verdict(&mut client_waits, 10, false).unwrap();
        verdict(&mut client_waits, 30, true).unwrap();
        verdict(&mut client_waits, 45, true).unwrap();
        assert_violation(verdict(&mut client_waits, 46, true), "healthy for 16.0s");
    }

    #[test]
    fn single_failed_writes_are_allowed_but_not_a_series() {
        let mut client_waits = client_waits();
        write(&mut client_waits, 1, "producer-0", 1, Outcome::Failed("refused".to_owned()));
        verdict(&mut client_waits, 20, true).unwrap();
        write(&mut client_waits, 21, "producer-0", 2, Outcome::Failed("refused".to_owned()));
        verdict(&mut client_waits, 22, true).unwrap();
        for second in [25, 29, 33, 37] {
            write(&mut client_waits, second, "producer-0", second, Outcome::Failed("refused".to_owned()));
        }
        assert_violation(verdict(&mut client_waits, 38, true), "cannot write");
    }

    #[test]
    fn a_group_must_get_each_record_even_if_it_has_never_read() {
        let mut client_waits = client_waits();
        write(&mut client_waits, 1, "producer-0", 1, Outcome::Acknowledged(Some(0)));
        read(&mut client_waits, 2, "reader-0", 0);
        assert_violation(verdict(&mut client_waits, 17, true), "kafka-classic does not get");
        read(&mut client_waits, 18, "kafka-classic-1", 0);
        // A reader may be faster than the acknowledgement.
        read(&mut client_waits, 19, "kafka-classic-0", 1);
        write(&mut client_waits, 19, "producer-0", 2, Outcome::Acknowledged(Some(1)));
        verdict(&mut client_waits, 60, true).unwrap();
    }

    #[test]
    fn a_commit_must_end() {
        let mut client_waits = client_waits();
        let offsets = BTreeMap::new();
        let commit =
            EventKind::Commit { session: READER, commit: 1, group: "g".into(), generation: Some(1), offsets };
        record(&mut client_waits, 1, "member-0", commit);
        assert_violation(verdict(&mut client_waits, 17, true), "member-0 cannot commit");
        let outcome = Outcome::Acknowledged(());
        record(
            &mut client_waits,
            18,
            "member-0",
            EventKind::Committed { session: READER, commit: 1, outcome },
        );
        verdict(&mut client_waits, 60, true).unwrap();
    }
}
