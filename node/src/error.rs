//! Errors of requests and of the node itself. The fronts translate [`ServeError`] into the codes of their
//! protocol, each in one exhaustive match; nothing here knows a wire type.

use std::sync::Arc;
use std::{fmt, io};
use strandline_core::group::GroupError;
use strandline_metadata::links::LinkRejection;
use strandline_metadata::{AclOperation, Rejection, ResourceType};
use strandline_record::{BrokerId, InvalidRecord, LeaderEpoch, Offset};
use strandline_wire::shell;
use uuid::Uuid;

fn not_leader(leader: Option<BrokerId>) -> &'static str {
    match leader {
        Some(_) => "this node does not lead the partition",
        None => "the partition has no leader; start a node that holds all of its records",
    }
}

/// Says who may not do what, and the command that allows it.
fn denied(
    principal: &str,
    roles: &[Arc<str>],
    operation: AclOperation,
    resource: ResourceType,
    name: &str,
) -> String {
    let user = principal.strip_prefix("User:").unwrap_or(principal);
    let mut name_of_operation = String::new();
    for letter in format!("{operation:?}").chars() {
        if letter.is_ascii_uppercase() && !name_of_operation.is_empty() {
            name_of_operation.push('-');
        }
        name_of_operation.push(letter.to_ascii_lowercase());
    }
    let who = shell::option("--user", user);
    let membership = membership(roles);
    // Only users who may write to no topic are asked for this permission, and it would not let them write.
    if operation == AclOperation::IdempotentWrite {
        return format!(
            "user {user} may not write to any topic; `strandline acl add {who} --topic TOPIC --allow write` allows it, \
             unless another rule denies it{membership}"
        );
    }
    // Rules take patterns, so the name always has quotes.
    let quoted = Some(shell::word(name)).filter(|word| word != name).unwrap_or_else(|| format!("'{name}'"));
    let which = format!("{}{quoted}", if name.starts_with('-') { '=' } else { ' ' });
    let (thing, option) = match resource {
        ResourceType::Topic => (format!("topic {name}"), format!("--topic{which}")),
        ResourceType::Group => (format!("group {name}"), format!("--group{which}")),
        ResourceType::Cluster => ("the cluster".to_owned(), "--cluster".to_owned()),
        ResourceType::TransactionalId => {
            (format!("transactional id {name}"), format!("--transactional-id{which}"))
        }
        ResourceType::Subject => (format!("subject {name}"), format!("--subject{which}")),
        ResourceType::User => (format!("user {name}"), format!("--user-principal{which}")),
    };
    // Consumers and producers ask where a group or topic is before anything else, and need more than that.
    let (needed, others) = match (operation, resource) {
        (AclOperation::Describe, ResourceType::Group) => {
            ("read", " to consume with the group (--allow describe: only to look at it)")
        }
        (AclOperation::Describe, ResourceType::Topic) => {
            ("read", " to consume it (--allow write: to produce; --allow describe: only to look at it)")
        }
        _ => (&*name_of_operation, ""),
    };
    format!(
        "user {user} may not {name_of_operation} {thing}; `strandline acl add {who} {option} --allow {needed}` \
         allows it{others}, unless another rule denies it{membership}"
    )
}

/// Returns the end of a denial, which names the user's roles. It is empty for a user without roles.
fn membership(roles: &[Arc<str>]) -> String {
    /// A response may repeat the message for each of its topics.
    const SHOWN: usize = 5;
    let shown = roles[..roles.len().min(SHOWN)].join(", ");
    match roles.len() {
        0 => String::new(),
        1 => format!("; the user has the role {shown}"),
        2..=SHOWN => format!("; the user has the roles {shown}"),
        count => format!("; the user has the roles {shown} and {} more", count - SHOWN),
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServeError {
    #[error("there is no topic {0}")]
    UnknownTopic(String),
    #[error("the partition does not exist")]
    UnknownPartition,
    #[error("{}", not_leader(*.leader))]
    NotLeader { leader: Option<BrokerId>, epoch: LeaderEpoch },
    #[error("leader epoch {asked} has ended; the current one is {current}")]
    FencedLeaderEpoch { asked: LeaderEpoch, current: LeaderEpoch },
    #[error("leader epoch {asked} is newer than {current}, the newest one known to this node")]
    UnknownLeaderEpoch { asked: LeaderEpoch, current: LeaderEpoch },
    #[error("too few replicas are in sync ({isr}, min.insync.replicas is {min_isr}); nothing was appended")]
    NotEnoughReplicas { isr: usize, min_isr: usize },
    #[error("the offset is out of range: the partition holds offsets {log_start} to {end}")]
    OffsetOutOfRange { log_start: Offset, end: Offset },
    #[error("the new leader does not know the end of the visible records yet; try again")]
    OffsetNotAvailable,
    #[error("the batch has {size} bytes, max.message.bytes is {max}")]
    RecordTooLarge { size: usize, max: usize },
    #[error("the batch is damaged: {0}")]
    CorruptRecord(String),
    #[error("the batch is not valid: {0}")]
    InvalidRecord(String),
    /// The named records of the batch are invalid (KIP-467); nothing of the batch was appended.
    #[error("the batch is not valid: {}", InvalidRecord::describe(.0))]
    InvalidRecords(Vec<InvalidRecord>),
    #[error("{0}")]
    OutOfOrderSequence(String),
    /// The batch may have overtaken an earlier one. A retry is accepted, unless an earlier batch arrives first.
    #[error(
        "the partition has no batch of producer {producer} before sequence {sequence}; nothing was appended, send \
         the oldest unacknowledged batch again"
    )]
    SequenceUnconfirmed { producer: i64, sequence: i32 },
    /// The partition has no room for a new producer of this client. Nothing was appended.
    #[error("{0}")]
    TooManyProducers(String),
    #[error("the batch is a duplicate, and the offset of its first copy is no longer known")]
    DuplicateSequence,
    #[error("{0}")]
    ProducerFenced(String),
    #[error("{0}")]
    UnknownProducerId(String),
    #[error("the batch was not durable on every in-sync replica in time; it may have been appended")]
    TimedOut,
    #[error(
        "leadership ended before the batch was durable on every in-sync replica; it may have been appended"
    )]
    Deposed,
    /// Nothing was appended.
    #[error(
        "this node is cut off from the majority of the cluster, so another one may lead; use another node"
    )]
    CutOff,
    #[error("{0}; it may have been appended")]
    WriteFailed(String),
    #[error("the disk of this node is full; it refuses new records until space is free")]
    StorageFull,
    #[error(
        "this node has just started and is still reading the idempotency keys of the partition; nothing was appended, try again"
    )]
    KeysNotRead,
    #[error("this replica is damaged from offset {0} on and waits for repair")]
    Damaged(Offset),
    /// Some offsets cannot be read until they are repaired or given up. Nothing was appended.
    #[error("{0}")]
    DamagedRange(String),
    #[error("{0}; some replicas may have given the records up, so repeat the command")]
    LossUnconfirmed(String),
    #[error("the log could not be read or written: {0}")]
    Storage(String),
    /// An object is unreachable, missing or damaged. The replica is intact, and a retry may succeed.
    #[error("cannot read records from the bucket: {0}")]
    Bucket(String),
    #[error("the partition's log cannot be opened; the node keeps trying: {0}")]
    NotOpened(String),
    #[error("this node is shutting down")]
    ShuttingDown,
    #[error("too many record bytes wait for acknowledgement; try again")]
    Throttled,
    #[error(
        "the disk of this node is behind, and the request got no room in the journal in time; nothing was appended, try again"
    )]
    JournalFull,
    #[error(
        "too many batches of this client wait for their acknowledgement; nothing was appended, try again"
    )]
    TooManyUnanswered,
    #[error("this client has used its byte quota for the next {} s; try again later", .0.as_secs())]
    OverQuota(std::time::Duration),
    /// An access rule is missing, or denies the request.
    #[error("{}", denied(.principal, .roles, *.operation, *.resource, .name))]
    Denied {
        principal: Arc<str>,
        /// The principal's roles, none of which allows it.
        roles: Arc<[Arc<str>]>,
        operation: AclOperation,
        resource: ResourceType,
        name: Arc<str>,
        /// The principal is the user for whom a gateway has made the call.
        is_forwarded: bool,
    },
    #[error("the request is not valid: {0}")]
    InvalidRequest(String),
    #[error("{0}")]
    InvalidPartitions(String),
    #[error("{0}")]
    InvalidReplication(String),
    #[error("the cluster is not ready: {0}")]
    ClusterNotReady(String),
    #[error("the metadata change may or may not have been made: {0}")]
    ProposalUnknown(String),
    #[error("{0}")]
    Rejected(Rejection),
    #[error("this node is not the metadata leader")]
    NotController(Option<BrokerId>),
    #[error("this node does not coordinate the group")]
    NotCoordinator(Option<BrokerId>),
    #[error("{0}")]
    Group(GroupError),
    /// The cluster's metadata version is below the first one with transactions.
    #[error(
        "transactions need metadata version 6; run `strandline cluster upgrade` when all nodes run this release"
    )]
    TransactionsUnavailable,
    /// A transactional batch belongs to no open transaction of its partition; nothing was appended.
    #[error("{0}")]
    NotInTransaction(String),
    /// The leader could not learn whether a batch belongs to an open transaction.
    #[error("the transaction cannot be verified: {0}; nothing was appended, try again")]
    TransactionUnverified(String),
    /// The transactional id has expired, or has another producer id.
    #[error("producer id {producer} does not belong to transactional id '{id}'; start the producer again")]
    WrongProducerId { id: Arc<str>, producer: i64 },
    #[error("there is no transactional id '{0}'")]
    UnknownTransactionalId(String),
    #[error("the markers of the previous transaction are not written yet; try again")]
    ConcurrentTransactions,
    #[error("the transaction timeout is {asked_ms} ms; use 1 to {max_ms} (transaction.max.timeout.ms)")]
    InvalidTransactionTimeout { asked_ms: i64, max_ms: u64 },
    /// The key of an aborted record would suppress the record's repetition.
    #[error(
        "a topic with dedup.key accepts no transactions; remove the key, or produce without a transaction"
    )]
    TransactionWithDedup,
    #[error("an open transaction has offsets for this partition; try again")]
    UnstableOffsets,
    /// The cluster's metadata version is below the first one with links.
    #[error(
        "links need metadata version 7; run `strandline cluster upgrade` when all nodes run this release"
    )]
    LinksUnavailable,
    /// A request to the other cluster of a link failed or got no response. A retry may succeed.
    #[error("{0}")]
    OtherCluster(String),
    /// An order for a link does not fit its state. Nothing was changed, and a retry fails again.
    #[error("{0}")]
    LinkRefused(String),
    /// The cluster's metadata version is below the first one with share groups.
    #[error(
        "queues need metadata version 10; run `strandline cluster upgrade` when all nodes run this release"
    )]
    QueuesUnavailable,
    /// The worker does not hold the record that it acknowledges. Nothing was changed.
    #[error("{0}")]
    InvalidRecordState(String),
    /// A partition admits no record until some of its open ones are finished.
    #[error("{0}")]
    QueueFull(String),
    /// The timestamp or the header `deliver-at` of these records is not acceptable; nothing was appended.
    #[error("invalid batch: {}", InvalidRecord::describe(.0))]
    InvalidTimestamp(Vec<InvalidRecord>),
}

/// The refusals of the metadata, such as `Image::check_writable`'s, are the same whether or not Raft was asked.
impl From<LinkRejection> for ServeError {
    fn from(rejection: LinkRejection) -> Self {
        ServeError::Rejected(Rejection::Link(rejection))
    }
}

impl From<Rejection> for ServeError {
    fn from(rejection: Rejection) -> Self {
        ServeError::Rejected(rejection)
    }
}

/// Reason why a node did not start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("configuration: {0}")]
    Config(String),
    #[error("{0}")]
    Storage(String),
    #[error("cannot listen on {addr}: {error}{}", in_use_hint(.error))]
    Listen { addr: String, error: io::Error },
    #[error("metadata: {0}")]
    Raft(String),
    #[error(
        "cluster {cluster} knows node {id} with another data directory. If that disk was lost or replaced, run \
         `strandline cluster replace-node {id}` and start this node with an empty directory; it then copies its data \
         from the others. If it had the only replica of a partition, that command first says how to accept the loss"
    )]
    WipedNode { id: BrokerId, cluster: String },
    /// The data directory does not fit the cluster.
    #[error("{0}")]
    WrongDirectory(String),
    /// Another process runs as this node.
    #[error("{0}")]
    IdentityConflict(Box<IdentityConflict>),
    #[error("the cluster did not accept this node: {0}")]
    JoinRefused(String),
    #[error("this data directory belongs to cluster {found}, but cluster.id is {wanted}")]
    WrongCluster { wanted: Uuid, found: Uuid },
    #[error(
        "node {id} was removed from cluster {cluster}. The other nodes have its data, so its data directory {data_dir} is \
         no longer needed. To use this machine again, start a node with an empty data directory and --join"
    )]
    Removed { id: BrokerId, cluster: Uuid, data_dir: String },
    #[error("the cluster refused this node: {0}")]
    Refused(String),
    #[error("stopped before the node had started")]
    Stopped,
}

fn in_use_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => " (another process has this port; stop it or choose another port)",
        _ => "",
    }
}

/// The host and address of a process, for messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProcessLocation {
    /// Name of the machine; empty if unknown.
    pub host: String,
    /// Address of the peer listener.
    pub address: String,
}

impl fmt::Display for ProcessLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.as_str() {
            "" => f.write_str(&self.address),
            host => write!(f, "host {host} ({})", self.address),
        }
    }
}

/// The way in which another process with this node's identity conflicts with this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConflictKind {
    /// It was running when this process started.
    Runs,
    /// It has run elsewhere since this copy of the data directory was made, and may have the only copy of records.
    RanLater,
    /// It started while this process ran, and has taken its place.
    TookOver,
}

/// Two processes with the identity of one node. The process that gets this error ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityConflict {
    pub id: BrokerId,
    pub kind: ConflictKind,
    pub other: ProcessLocation,
    pub own: ProcessLocation,
    pub data_dir: String,
}

impl fmt::Display for IdentityConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let IdentityConflict { id, kind, other, own, data_dir } = self;
        match kind {
            ConflictKind::Runs => write!(
                f,
                "node {id} already runs on {other}. The data directory {data_dir} on {own} is a copy of that \
                 node's, so this process ends. To move the node here, stop the other process, copy its data \
                 directory again, and start it here. To add a node, use a new --node-id, an empty data \
                 directory and --join"
            ),
            ConflictKind::RanLater => write!(
                f,
                "node {id} has moved to {other}. The data directory {data_dir} on {own} is an older copy, \
                 which lacks the newer records of partitions with one replica, so this process ends. Start the node \
                 on {other}. If that machine is lost, remove the file `runs` in {data_dir} and start this node \
                 again: it continues without those records"
            ),
            ConflictKind::TookOver => write!(
                f,
                "node {id} was started on {other} and has taken the place of this process on {own}, which \
                 ends. The data directory {data_dir} is the older copy now. Do not start it again: if the \
                 node is to run here, stop it on {other} and copy its data directory back"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_the_rule_that_makes_the_command_work() {
        let of_group = denied("User:ann", &[], AclOperation::Describe, ResourceType::Group, "g");
        assert!(of_group.contains("`strandline acl add --user ann --group 'g' --allow read`"), "{of_group}");
        let of_producer = denied("User:ann", &[], AclOperation::IdempotentWrite, ResourceType::Cluster, "");
        assert!(of_producer.contains("--user ann --topic TOPIC --allow write`"), "{of_producer}");
        let odd = denied(r"User:Doe\, Jane", &[], AclOperation::Delete, ResourceType::Group, "ann's");
        assert!(odd.contains(r"--user 'Doe\, Jane' --group 'ann'\''s' --allow delete`"), "{odd}");
    }

    #[test]
    fn a_message_names_both_processes_and_says_what_to_do() {
        let place =
            |host: &str, address: &str| ProcessLocation { host: host.into(), address: address.into() };
        for kind in [ConflictKind::Runs, ConflictKind::RanLater, ConflictKind::TookOver] {
            let other = place("alpha", "10.0.0.1:7170");
            let own = place("beta", "10.0.0.9:7170");
            let text =
                IdentityConflict { id: BrokerId(2), kind, other, own, data_dir: "/data".into() }.to_string();
            for part in ["node 2", "host alpha (10.0.0.1:7170)", "host beta (10.0.0.9:7170)", "/data"] {
                assert!(text.contains(part), "{part} in {text}");
            }
        }
    }
}
