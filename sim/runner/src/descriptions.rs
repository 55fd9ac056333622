//! Describes events in words, and finds the subjects of events and violation texts.

use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_sim::history::queues::{Delivery, QueueStep};
use strandline_sim::history::transactions::TransactionStep;
use strandline_sim::history::{Attempt, EventKind, Outcome, Tp};

/// Subject of an event or violation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    Attempt(Attempt),
    /// A commit, transaction, deletion of records, or request of access control or the registry, by its call number.
    Call(u64),
    Partition(Tp),
    Group(Arc<str>),
    Node(u64),
}

impl Subject {
    /// Whether only a few events concern it.
    pub fn is_exact(&self) -> bool {
        matches!(self, Subject::Attempt(_) | Subject::Call(_))
    }
}

/// Formats a time as the trace does: `  12.345678`.
pub fn seconds(us: u64) -> String {
    format!("{:>4}.{:06}", us / 1_000_000, us % 1_000_000)
}

/// Whether a note of the trace only repeats a client event or a fault.
pub fn is_event_or_fault(note: &str) -> bool {
    let mut words = note.split_whitespace().skip(1);
    let who = words.next().unwrap_or("");
    let what = words.next().unwrap_or("");
    let event = note.contains(" { session: Session(") || (what == "Topic" && note.contains(" { topic: "));
    event || who == "fault"
}

/// Attempts, calls and nodes that a text names by number: `attempt 5`, `Attempt(5)`, `node-2`, `broker 2`.
pub fn numbered_subjects(text: &str) -> BTreeSet<Subject> {
    let words: Vec<&str> =
        text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect();
    let pairs = words.windows(2).filter_map(|pair| {
        let number: u64 = pair[1].parse().ok()?;
        match pair[0].to_ascii_lowercase().as_str() {
            "attempt" => Some(Subject::Attempt(Attempt(number))),
            "commit" | "delete" | "change" | "request" | "transaction" => Some(Subject::Call(number)),
            "node" | "broker" => Some(Subject::Node(number)),
            _ => None,
        }
    });
    pairs.collect()
}

/// Whether a text names this partition or group as a separate word: `t-1` is not in `t-12`.
pub fn names(text: &str, subject: &Subject) -> bool {
    let name = match subject {
        Subject::Partition(tp) => tp.to_string(),
        Subject::Group(group) => group.to_string(),
        Subject::Attempt(_) | Subject::Call(_) | Subject::Node(_) => return false,
    };
    let of_word = |c: char| c.is_alphanumeric() || c == '-' || c == '_';
    text.match_indices(&name).any(|(at, found)| {
        let before = text[..at].chars().next_back();
        let after = text[at + found.len()..].chars().next();
        !before.is_some_and(of_word) && !after.is_some_and(of_word)
    })
}

pub fn subjects(kind: &EventKind) -> Vec<Subject> {
    let tp = |tp: &Tp| Subject::Partition(tp.clone());
    let group = |group: &Arc<str>| Subject::Group(group.clone());
    match kind {
        EventKind::Topic { .. } | EventKind::Verdict { .. } | EventKind::Gone { .. } => Vec::new(),
        EventKind::Send { attempt, tp: to, .. } => vec![Subject::Attempt(*attempt), tp(to)],
        EventKind::Sent { attempt, .. } => vec![Subject::Attempt(*attempt)],
        EventKind::Read { tp: from, attempt, .. } => {
            attempt.map(Subject::Attempt).into_iter().chain([tp(from)]).collect()
        }
        EventKind::Position { tp: of, .. }
        | EventKind::OutOfRange { tp: of, .. }
        | EventKind::Truncated { tp: of, .. }
        | EventKind::Corrupt { tp: of, .. }
        | EventKind::Probed { tp: of, .. }
        | EventKind::EndRead { tp: of, .. } => vec![tp(of)],
        EventKind::Assigned { group: of, partitions, .. }
        | EventKind::Revoked { group: of, partitions, .. }
        | EventKind::Lost { group: of, partitions, .. } => {
            [group(of)].into_iter().chain(partitions.iter().map(tp)).collect()
        }
        EventKind::Commit { commit, group: of, offsets, .. } => {
            [Subject::Call(*commit), group(of)].into_iter().chain(offsets.keys().map(tp)).collect()
        }
        EventKind::CommitResent { commit, .. } | EventKind::Committed { commit, .. } => {
            vec![Subject::Call(*commit)]
        }
        EventKind::OffsetRead { group: of, tp: about, .. } => vec![group(of), tp(about)],
        EventKind::DeleteRecords { delete, tp: of, .. } => vec![Subject::Call(*delete), tp(of)],
        EventKind::DeletedRecords { delete, .. } => vec![Subject::Call(*delete)],
        EventKind::AccessChange { change: call, .. }
        | EventKind::AccessChanged { change: call, .. }
        | EventKind::AccessRequest { request: call, .. }
        | EventKind::AccessAnswer { request: call, .. }
        | EventKind::LoggedOut { login: call, .. }
        | EventKind::LoginUsed { login: call, .. }
        | EventKind::Command { call, .. }
        | EventKind::CommandEnded { call, .. }
        | EventKind::RegistryRequest { call, .. }
        | EventKind::RegistryAnswer { call, .. } => vec![Subject::Call(*call)],
        EventKind::AccessListed { .. } => Vec::new(),
        EventKind::Queue { step, .. } => match step {
            QueueStep::Send(job) => vec![Subject::Attempt(job.attempt), tp(&job.tp)],
            QueueStep::Written { attempt, .. } => vec![Subject::Attempt(*attempt)],
            QueueStep::Received { call, delivery, .. } => {
                let attempt = delivery.attempt.map(Subject::Attempt);
                attempt.into_iter().chain([Subject::Call(*call), tp(&delivery.tp)]).collect()
            }
            QueueStep::Commit { transaction: call }
            | QueueStep::Acknowledge { call, .. }
            | QueueStep::Acknowledged { call, .. } => vec![Subject::Call(*call)],
        },
        EventKind::Transactional { step, .. } => match step {
            TransactionStep::Starts { .. } | TransactionStep::Started => Vec::new(),
            TransactionStep::Write { transaction, attempt, tp: to, .. } => {
                vec![Subject::Call(transaction.0), Subject::Attempt(*attempt), tp(to)]
            }
            TransactionStep::Written { attempt, .. } => vec![Subject::Attempt(*attempt)],
            TransactionStep::Ends { transaction, .. }
            | TransactionStep::Ended { transaction, .. }
            | TransactionStep::Abandoned { transaction }
            | TransactionStep::Late { transaction } => vec![Subject::Call(transaction.0)],
            TransactionStep::Read { tp: from, records, .. } => records
                .iter()
                .filter_map(|(_, attempt)| attempt.map(Subject::Attempt))
                .chain([tp(from)])
                .collect(),
            TransactionStep::StableEnd { tp: of, .. } => vec![tp(of)],
        },
    }
}

/// Describes an event. `who`: name of the client; the session number distinguishes its restarts.
pub fn describe(who: Option<&str>, kind: &EventKind) -> String {
    let did = did(kind);
    match kind.session() {
        None => did,
        Some(session) => format!("{} (session {}) {did}", who.unwrap_or("a client"), session.0),
    }
}

fn did(kind: &EventKind) -> String {
    match kind {
        EventKind::Topic { topic, settings } => format!("topic {topic}: {settings:?}"),
        EventKind::Send { attempt, tp, acks, idempotent, .. } => {
            let how = if *idempotent { ", idempotent" } else { "" };
            format!("sends attempt {} to {tp} (acks {acks:?}{how})", attempt.0)
        }
        EventKind::Sent { attempt, outcome, .. } => {
            let became = became(outcome, |offset| {
                offset.map_or(" without an offset".to_owned(), |offset| format!(" at offset {offset}"))
            });
            format!("has attempt {} {became}", attempt.0)
        }
        EventKind::Position { tp, offset, .. } => format!("begins to read {tp} at {offset}"),
        EventKind::Read { tp, offset, leader_epoch, attempt, .. } => {
            let of = attempt.map_or("a value that nobody sent".to_owned(), |a| format!("attempt {}", a.0));
            format!("reads {of} in {tp} at {offset}, leader epoch {leader_epoch}")
        }
        EventKind::OutOfRange { tp, position, log_start, .. } => {
            format!("is told that {position} of {tp} is out of range, the log starts at {log_start}")
        }
        EventKind::Truncated { tp, position, end, .. } => {
            format!("is told that {tp} was truncated to {end}, it was at {position}")
        }
        EventKind::Corrupt { tp, why, .. } => format!("sees corrupt bytes in {tp}: {why}"),
        EventKind::Assigned { group, member, generation, partitions, .. } => {
            let partitions = list(partitions);
            format!("gets {partitions} as member {member} of group {group}, generation {generation}")
        }
        EventKind::Revoked { group, partitions, .. } => {
            format!("gives up {} of group {group}", list(partitions))
        }
        EventKind::Lost { group, partitions, .. } => {
            format!("has lost {} of group {group}", list(partitions))
        }
        EventKind::Commit { commit, group, generation, offsets, .. } => {
            let offsets: Vec<String> = offsets.iter().map(|(tp, offset)| format!("{tp}={offset}")).collect();
            let within = generation.map_or("outside of it".to_owned(), |g| format!("in generation {g}"));
            format!("begins commit {commit} to group {group} {within}: {}", offsets.join(" "))
        }
        EventKind::CommitResent { commit, generation, .. } => {
            format!("continues commit {commit} in generation {generation}")
        }
        EventKind::Committed { commit, outcome, .. } => {
            format!("has commit {commit} {}", became(outcome, |()| String::new()))
        }
        EventKind::OffsetRead { group, tp, offset, .. } => {
            let offset = offset.map_or("nothing".to_owned(), |offset| offset.to_string());
            format!("is told that group {group} has committed {offset} of {tp}")
        }
        EventKind::Probed { tp, probe, .. } => format!("probes {tp}: {probe:?}"),
        EventKind::EndRead { tp, latest, offset, .. } => {
            let which = if *latest { "latest" } else { "earliest" };
            format!("is told that {offset} is the {which} offset of {tp}")
        }
        EventKind::DeleteRecords { delete, tp, before, .. } => {
            format!("begins delete {delete} of all records of {tp} before {before}")
        }
        EventKind::DeletedRecords { delete, outcome, .. } => {
            format!("has delete {delete} {}", became(outcome, |start| format!(", the log starts at {start}")))
        }
        EventKind::AccessChange { change, user, settings, .. } => {
            format!("begins change {change} of user {user}: {settings:?}")
        }
        EventKind::AccessChanged { change, outcome, .. } => {
            format!("has change {change} {}", became(outcome, |()| String::new()))
        }
        EventKind::AccessListed { users, rules, .. } => {
            format!("is told of {} guests with {} rules", users.len(), rules.len())
        }
        EventKind::AccessRequest { request, user, password, right: permission, .. } => {
            format!("begins request {request} as {user} with password {password}: {permission:?}")
        }
        EventKind::AccessAnswer { request, answer: response, .. } => {
            format!("has request {request}: {response:?}")
        }
        EventKind::LoggedOut { login, .. } => format!("has ended session {login}"),
        EventKind::LoginUsed { login, node, response, .. } => {
            format!("has used session {login} at node {node}: {response:?}")
        }
        EventKind::RegistryRequest { call, request, .. } => format!("begins request {call}: {request:?}"),
        EventKind::RegistryAnswer { call, outcome, .. } => {
            format!("has request {call} {}", became(outcome, |response| format!(": {response:?}")))
        }
        EventKind::Command { call, invocation, .. } => format!("begins request {call}: {invocation:?}"),
        EventKind::CommandEnded { call, outcome, .. } => {
            format!("has request {call} {}", became(outcome, |()| String::new()))
        }
        EventKind::Transactional { step, .. } => took(step),
        EventKind::Queue { step, .. } => worked(step),
        EventKind::Verdict { problem: None, .. } => "the cluster calls itself healthy".to_owned(),
        EventKind::Verdict { problem: Some(problem), .. } => format!("the cluster is not healthy: {problem}"),
        EventKind::Gone { .. } => "is gone".to_owned(),
    }
}

fn worked(step: &QueueStep) -> String {
    match step {
        QueueStep::Send(job) => format!("sends {job:?}"),
        QueueStep::Written { attempt, offset } => format!("has attempt {} at offset {offset}", attempt.0),
        QueueStep::Commit { transaction } => format!("asks to commit transaction {transaction}"),
        QueueStep::Received { call, group, delivery: Delivery { tp, offset, count, .. }, .. } => {
            format!("gets delivery {count} of offset {offset} of {tp} for group {group} in request {call}")
        }
        QueueStep::Acknowledge { call, decision } => format!("sends {decision:?} for request {call}"),
        QueueStep::Acknowledged { call, decision, outcome } => {
            format!("has {decision:?} for request {call} {}", became(outcome, |()| String::new()))
        }
    }
}

fn took(step: &TransactionStep) -> String {
    let end = |commit: &bool| if *commit { "commit" } else { "abort" };
    match step {
        TransactionStep::Starts { id } => format!("asks for the transactional id {id}"),
        TransactionStep::Started => "has its transactional id".to_owned(),
        TransactionStep::Write { transaction, attempt, tp, copy_of, .. } => {
            let copy = copy_of.map_or(String::new(), |of| format!(", a copy of attempt {}", of.0));
            format!("sends attempt {} to {tp} in {transaction}{copy}", attempt.0)
        }
        TransactionStep::Written { attempt, offset } => {
            format!("has attempt {} acknowledged at offset {offset}", attempt.0)
        }
        TransactionStep::Ends { transaction, commit } => format!("asks to {} {transaction}", end(commit)),
        TransactionStep::Ended { transaction, commit, outcome } => {
            format!("has the {} of {transaction} {}", end(commit), became(outcome, |()| String::new()))
        }
        TransactionStep::Abandoned { transaction } => format!("abandons {transaction}"),
        TransactionStep::Late { transaction } => format!("sends a late request of {transaction}"),
        TransactionStep::Read { tp, range, records } => {
            format!("passes {range:?} of {tp} and gets {} records", records.len())
        }
        TransactionStep::StableEnd { tp, offset, .. } => {
            format!("is told that {tp} is stable up to {offset}")
        }
    }
}

fn became<T>(outcome: &Outcome<T>, detail: impl FnOnce(&T) -> String) -> String {
    match outcome {
        Outcome::Acknowledged(value) => format!("acknowledged{}", detail(value)),
        Outcome::Failed(why) => format!("failed: {why}"),
        Outcome::Unknown(why) => format!("unknown: {why}"),
    }
}

fn list(partitions: &[Tp]) -> String {
    partitions.iter().map(Tp::to_string).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_a_text_are_found_by_the_word_before_them() {
        let found = numbered_subjects("Attempt(12) of node-3: commit 4 said attempt #7, offset 9");
        let expected =
            [Subject::Attempt(Attempt(7)), Subject::Attempt(Attempt(12)), Subject::Call(4), Subject::Node(3)];
        assert_eq!(found, expected.into());
    }

    #[test]
    fn names_are_found_as_whole_words_only() {
        let one = Subject::Partition(Tp::new("t", 1));
        assert!(names("t-1: gone", &one));
        assert!(names("gone in (t-1)", &one));
        assert!(!names("t-12 and at-1", &one));
        let group = Subject::Group("orders".into());
        assert!(names("group orders, generation 3", &group));
        assert!(!names("orders-2", &group));
    }
}
