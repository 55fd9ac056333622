//! The history: what clients attempted and what they were told. The black-box half of the oracle trusts
//! nothing else.
//!
//! An attempt has one of three outcomes. *Acknowledged*: it happened. *Failed*: it did not happen and never
//! will. *Unknown*: the client cannot tell (a timeout, a lost response, its own death), and the oracle
//! assumes neither. An attempt that a crashed client left open counts as unknown.

pub mod commands;
pub mod queues;
pub mod registry;
pub mod tiers;
pub mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A partition of a topic, as clients name it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tp {
    pub topic: Arc<str>,
    pub partition: i32,
}

impl Tp {
    pub fn new(topic: impl Into<Arc<str>>, partition: i32) -> Tp {
        Tp { topic: topic.into(), partition }
    }
}

impl std::fmt::Display for Tp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// One attempt to write one record. The record's value carries the number, so that a read leads back to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Attempt(pub u64);

/// One producer, consumer or admin client, from its creation to its end. A restarted client gets a new
/// session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Session(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    All,
    Leader,
    None,
}

/// Outcome of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<T> {
    Acknowledged(T),
    Failed(String),
    Unknown(String),
}

/// A permission on the topic that guests use, see [`crate::workload::access`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    Read,
    Write,
}

/// An access rule for one user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccessRule {
    pub right: Permission,
    /// Whether it allows or denies the permission. Denying rules win.
    pub allows: bool,
}

/// Part of a user's access control, with its new value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessSetting {
    /// Number of the password; `None` removes the user.
    Password(Option<u32>),
    /// Whether the rule exists.
    Rule(AccessRule, bool),
}

/// Response to a request that needs a login and a permission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessDecision {
    Served,
    /// The user is unknown or the password is wrong.
    LoginRefused(String),
    /// The user lacks the permission.
    Denied(String),
    /// The response tells nothing about the permissions, or did not arrive.
    Unknown(String),
}

/// One entry of the history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Simulated microseconds since the start.
    pub at_us: u64,
    pub kind: EventKind,
}

/// The content of an event. The trace contains its `Debug` output, so renaming a variant or a field changes all traces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// A topic was created with these settings.
    Topic {
        topic: Arc<str>,
        settings: TopicSettings,
    },
    /// A record was handed to a producer.
    Send {
        session: Session,
        attempt: Attempt,
        tp: Tp,
        acks: Acks,
        idempotent: bool,
        /// The producer never repeats a record that may have been appended.
        once: bool,
        /// Number of the record's key, in a compacted topic.
        key: Option<u32>,
    },
    /// Outcome of a `Send`. The offset may be missing (acks=none, an old duplicate).
    Sent {
        session: Session,
        attempt: Attempt,
        outcome: Outcome<Option<i64>>,
    },
    /// A consumer starts to read here after an assignment, a seek or a reset.
    Position {
        session: Session,
        tp: Tp,
        offset: i64,
    },
    /// A consumer got a record. `attempt` is `None` if no client sent this value.
    Read {
        session: Session,
        tp: Tp,
        offset: i64,
        leader_epoch: i32,
        attempt: Option<Attempt>,
        /// CRC-32C of the key, value and headers that the consumer got.
        checksum: u32,
    },
    /// A consumer was told that its position is out of range (retention, deletion) and that the log starts at
    /// `log_start`.
    OutOfRange {
        session: Session,
        tp: Tp,
        position: i64,
        log_start: i64,
    },
    /// A consumer was told that an unclean election truncated records it had read.
    Truncated {
        session: Session,
        tp: Tp,
        position: i64,
        end: i64,
    },
    /// A consumer got bytes that fail their checksum.
    Corrupt {
        session: Session,
        tp: Tp,
        why: String,
    },
    /// A group member was assigned these partitions in addition to those it owns.
    Assigned {
        session: Session,
        group: Arc<str>,
        member: Arc<str>,
        generation: i32,
        partitions: Vec<Tp>,
    },
    /// A group member gives up these partitions while it still owns them.
    Revoked {
        session: Session,
        group: Arc<str>,
        partitions: Vec<Tp>,
    },
    /// A group member learned that it no longer owns these partitions.
    Lost {
        session: Session,
        group: Arc<str>,
        partitions: Vec<Tp>,
    },
    /// A commit starts. `generation` is `None` for a commit from outside the group's membership.
    Commit {
        session: Session,
        commit: u64,
        group: Arc<str>,
        generation: Option<i32>,
        offsets: BTreeMap<Tp, i64>,
    },
    /// The member's own join has ended during a commit. The SDK then sends a refused commit again, in this generation.
    CommitResent {
        session: Session,
        commit: u64,
        generation: i32,
    },
    Committed {
        session: Session,
        commit: u64,
        outcome: Outcome<()>,
    },
    /// A group's committed offset was read; `None` if there is none. `asked_us`: when the request was sent.
    OffsetRead {
        session: Session,
        group: Arc<str>,
        tp: Tp,
        offset: Option<i64>,
        asked_us: u64,
    },
    /// A latest or earliest offset was read. `asked_us`: when the request was sent.
    EndRead {
        session: Session,
        tp: Tp,
        latest: bool,
        offset: i64,
        asked_us: u64,
    },
    /// `DeleteRecords` starts, and its outcome: from the start on, everything below `before` may be gone; on
    /// success, everything below the returned offset is.
    DeleteRecords {
        session: Session,
        delete: u64,
        tp: Tp,
        before: i64,
    },
    DeletedRecords {
        session: Session,
        delete: u64,
        outcome: Outcome<i64>,
    },
    /// A change of a user and its access rules starts.
    AccessChange {
        session: Session,
        change: u64,
        user: Arc<str>,
        settings: Vec<AccessSetting>,
    },
    AccessChanged {
        session: Session,
        change: u64,
        outcome: Outcome<()>,
    },
    /// The guests among the users and their rules were listed. `asked_us`: when the request was sent.
    AccessListed {
        session: Session,
        users: BTreeSet<Arc<str>>,
        rules: BTreeSet<(Arc<str>, AccessRule)>,
        asked_us: u64,
    },
    /// A guest sends a request that needs a permission.
    AccessRequest {
        session: Session,
        request: u64,
        user: Arc<str>,
        /// Number of the password that it used.
        password: u32,
        right: Permission,
    },
    AccessAnswer {
        session: Session,
        request: u64,
        answer: AccessDecision,
    },
    /// The end of the session of single sign-on with the number `login` was acknowledged.
    LoggedOut {
        session: Session,
        login: u64,
    },
    /// A request with the token of that session has ended. `asked_us`: when it began.
    LoginUsed {
        session: Session,
        login: u64,
        node: u64,
        asked_us: u64,
        response: AccessDecision,
    },
    /// A request to the schema registry starts, or a write to the topic that checks schema ids.
    RegistryRequest {
        session: Session,
        call: u64,
        request: registry::Request,
    },
    RegistryAnswer {
        session: Session,
        call: u64,
        outcome: Outcome<registry::RegistryResponse>,
    },
    /// An operator's command starts.
    Command {
        session: Session,
        call: u64,
        invocation: commands::Invocation,
    },
    CommandEnded {
        session: Session,
        call: u64,
        outcome: Outcome<()>,
    },
    /// A step of a transactional producer, or of a reader of committed records.
    Transactional {
        session: Session,
        step: transactions::TransactionStep,
    },
    /// A step of a producer or a worker of a queue.
    Queue {
        session: Session,
        step: queues::QueueStep,
    },
    /// A response about old records of a tiered partition.
    Probed {
        session: Session,
        tp: Tp,
        probe: tiers::Probe,
    },
    /// The cluster's verdict on its health. `problem` is `None` if it reports itself healthy. `asked_us`: when the
    /// request was sent.
    Verdict {
        asked_us: u64,
        problem: Option<String>,
    },
    /// The session has ended; no further event comes from it.
    Gone {
        session: Session,
    },
}

impl EventKind {
    /// The session that this event belongs to.
    pub fn session(&self) -> Option<Session> {
        match self {
            EventKind::Topic { .. } | EventKind::Verdict { .. } => None,
            EventKind::Send { session, .. }
            | EventKind::Sent { session, .. }
            | EventKind::Position { session, .. }
            | EventKind::Read { session, .. }
            | EventKind::OutOfRange { session, .. }
            | EventKind::Truncated { session, .. }
            | EventKind::Corrupt { session, .. }
            | EventKind::Assigned { session, .. }
            | EventKind::Revoked { session, .. }
            | EventKind::Lost { session, .. }
            | EventKind::Commit { session, .. }
            | EventKind::CommitResent { session, .. }
            | EventKind::Committed { session, .. }
            | EventKind::OffsetRead { session, .. }
            | EventKind::EndRead { session, .. }
            | EventKind::DeleteRecords { session, .. }
            | EventKind::DeletedRecords { session, .. }
            | EventKind::AccessChange { session, .. }
            | EventKind::AccessChanged { session, .. }
            | EventKind::AccessListed { session, .. }
            | EventKind::AccessRequest { session, .. }
            | EventKind::AccessAnswer { session, .. }
            | EventKind::LoggedOut { session, .. }
            | EventKind::LoginUsed { session, .. }
            | EventKind::RegistryRequest { session, .. }
            | EventKind::RegistryAnswer { session, .. }
            | EventKind::Command { session, .. }
            | EventKind::CommandEnded { session, .. }
            | EventKind::Transactional { session, .. }
            | EventKind::Queue { session, .. }
            | EventKind::Probed { session, .. }
            | EventKind::Gone { session } => Some(*session),
        }
    }
}

/// Topic settings that the oracle needs. They come from the run's plan, not from the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    pub partitions: i32,
    pub replication: usize,
    pub min_insync: usize,
    /// `flush=ack`: an acknowledged record is on the disks of the whole ISR.
    pub flush_ack: bool,
    /// `retention.bytes`: old segments may be deleted while at least this much is left. `None`: nothing is
    /// deleted, since no record in a run gets old enough.
    pub retention_bytes: Option<u64>,
    pub unclean_elections: bool,
    /// `cleanup.policy=compact`: only the last record of each key is certain to stay.
    pub compacted: bool,
    /// `dedup.key`: a record whose key the log already has is not appended again. If it was part of a batch,
    /// its offset stays empty.
    pub keyed: bool,
}

impl TopicSettings {
    /// A topic that flushes before it acknowledges and keeps every record.
    pub fn durable(partitions: i32, replication: usize) -> TopicSettings {
        TopicSettings {
            partitions,
            replication,
            min_insync: replication.min(2),
            flush_ack: true,
            retention_bytes: None,
            unclean_elections: false,
            compacted: false,
            keyed: false,
        }
    }

    /// Whether every record sent gets an offset, and every offset below the log end has a record.
    pub fn is_dense(&self) -> bool {
        !self.compacted && !self.keyed
    }
}
