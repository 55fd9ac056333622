//! Commands that may be proposed to Raft, and the responses of `machine::apply`. `ops/docs/internals/replication.md`
//! ("What is agreed") gives the exact preconditions and effects. `apply` checks everything again, so any node
//! may propose a command, late or twice.
//!
//! Times and identifiers are part of the command: `apply` has no clock and no random source.
//!
//! # Encoding
//!
//! ```text
//!   command      postcard of the variant (its position in `Command`, then its fields)
//!   batch        20 │ number of commands │ command command …
//!   ordered      28 │ postcard of `ProposalOrder` │ command
//!   coordinated  70 │ coordinator │ group │ seen │ command
//!   with fields  127 │ bytes │ command, then for each added field: number │ bytes │ postcard of the value
//! ```
//! Nodes of several versions share one log during an upgrade, and an upgraded node reads the log of the old
//! version. So the encoding of released commands never changes, and anything new is used only when every
//! member of the cluster supports it: the cluster agrees on a [`MetadataVersion`], and `RaftHandle::propose`
//! holds a command back until [`Command::required_version`] has been agreed on. A node that reads an unknown
//! command stops and reports it.
//!
//! # How to extend the commands
//!
//! Nothing that has been released may be removed, moved or changed: no variant, no field, and no type within
//! them, such as [`Group`]. `command/tests.rs` contains the released encodings. If
//! [`MetadataVersion::LATEST`] has been released already, add the next version.
//!
//! * **A command**: add the variant at the end of [`Command`], and its version to `variant_since`
//!   (`versions.rs`). Add a sample and its encoding to the tests.
//! * **A field of a command**: mark it `#[serde(skip)]`. The default of its type must mean "as before". Add
//!   an arm to `added_fields` and one to `set_added_field`, with the next free number of that command.
//! * **A variant of a type within a command** (such as [`Election`]): add it at the end, and let
//!   `variant_since` return the new version for commands that contain it.
//! * **A rule of `apply`** for existing commands: all nodes must apply an entry in the same way, so the new
//!   rule holds only from a version on. Name that version in `version.rs`, and compare with the name:
//!   `if image.metadata_version >= OFFSET_EXPIRY_SINCE { … }`.
//! * **A field of [`Image`](crate::Image)**: see `snapshot`.
//! * **A [`Response`] or [`Rejection`]**: add it at the end. Old nodes forward old commands and cannot decode
//!   new responses, so use these too only from a version on.

use crate::access::{Acl, CredentialChange};
use crate::balancing::PlacementRule;
use crate::consumer_group::ConsumerGroupChange;
use crate::image::{BrokerEndpoints, BrokerListener, BrokerProcess, CommittedOffset, Group, TopicConfigs};
use crate::links::{Link, LinkChange, LinkNote, LinkTopicChange, LinkedTopic};
use crate::quotas::QuotaEntity;
use crate::registry::{NewVersion, ScopeChange, Subject, Versions};
use crate::share::{GroupConfigs, ShareGroupChange, SharePosition, ShareSave};
use crate::tier::TierCommand;
use crate::transactions::{EndReason, ProducerIdentity, TransactionFlow, WrittenMarker};
use crate::version::MetadataVersion;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_record::{
    BrokerEpoch, BrokerId, Generation, LeaderEpoch, PartitionEpoch, PartitionId, ProducerId, TopicId,
    TopicPartition, TransactionNumber, TransactionOutcome,
};
use uuid::Uuid;

mod encoding;
mod types;
mod versions;

pub use crate::rejection::Rejection;
pub use encoding::DecodeError;
pub use types::{CommitMember, Election, ProposalOrder, Response};

/// A change of the metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// First command of a cluster. Rejected if the cluster has an id already.
    FormCluster {
        cluster_id: Uuid,
        now_ms: i64,
        /// The newest version that all members have reported as supported.
        #[serde(skip)]
        metadata_version: MetadataVersion,
    },
    RegisterBroker {
        id: BrokerId,
        directory: Uuid,
        cluster_id: Uuid,
        endpoints: BrokerEndpoints,
        rack: Option<Arc<str>>,
        /// The broker epoch that a clean shutdown recorded in the data directory.
        clean_epoch: Option<BrokerEpoch>,
        /// The process that registers.
        #[serde(skip)]
        process: BrokerProcess,
    },
    UnfenceBroker {
        id: BrokerId,
        epoch: BrokerEpoch,
    },
    FenceBroker {
        id: BrokerId,
        epoch: BrokerEpoch,
    },
    /// Marks a broker that `cluster remove-node` drains: it gets no new replicas and no leadership.
    SetDraining {
        id: BrokerId,
        draining: bool,
    },
    /// Removes a fenced broker that holds no replicas. Its id may then be registered with another directory.
    UnregisterBroker {
        id: BrokerId,
    },
    CreateTopic {
        id: TopicId,
        name: Arc<str>,
        /// Replicas of partition 0, 1, …; the first of each is the preferred leader.
        assignments: Vec<Vec<BrokerId>>,
        configs: TopicConfigs,
        now_ms: i64,
    },
    DeleteTopic {
        id: TopicId,
    },
    AddPartitions {
        topic: TopicId,
        expected: i32,
        assignments: Vec<Vec<BrokerId>>,
    },
    /// A change of `min.insync.replicas` has the effect of SetMinInsyncReplicas in ops/docs/internals/replication.md.
    AlterTopicConfigs {
        topic: TopicId,
        set: BTreeMap<Arc<str>, Arc<str>>,
        unset: BTreeSet<Arc<str>>,
    },
    AlterPartition {
        tp: TopicPartition,
        requester: BrokerId,
        leader_epoch: LeaderEpoch,
        partition_epoch: PartitionEpoch,
        isr: BTreeMap<BrokerId, BrokerEpoch>,
    },
    ElectLeader {
        tp: TopicPartition,
        kind: Election,
    },
    ReplicaDamaged {
        id: BrokerId,
        epoch: BrokerEpoch,
        tp: TopicPartition,
        from: strandline_record::Offset,
    },
    /// Compare-and-set of the replica list, for reassignment (grow, wait for the ISR, shrink).
    SetReplicas {
        tp: TopicPartition,
        partition_epoch: PartitionEpoch,
        replicas: Vec<BrokerId>,
    },
    /// Sets the target replicas of a partition, or cancels the reassignment (`None`). The controller carries
    /// it out.
    SetReassignment {
        tp: TopicPartition,
        target: Option<Vec<BrokerId>>,
    },
    AllocateProducerIds {
        count: u32,
    },
    /// Compare-and-set on the group's generation (`None`: the group does not exist yet). `next.generation`
    /// must be higher. The members are agreed first, without assignments, so that every generation that a
    /// member learns is agreed and unique; `PutAssignment` completes the rebalance.
    PutGeneration {
        group: Arc<str>,
        expected: Option<Generation>,
        next: Group,
    },
    CommitOffsets {
        group: Arc<str>,
        /// `None` only for a group without members (simple consumers, resets).
        member: Option<CommitMember>,
        offsets: Vec<(TopicPartition, CommittedOffset)>,
    },
    DeleteOffsets {
        group: Arc<str>,
        partitions: Vec<TopicPartition>,
    },
    DeleteGroup {
        group: Arc<str>,
    },
    /// Several commands in one log entry, applied one after another, each with its own response.
    Batch(Vec<Command>),
    /// Sets the assignments of a generation agreed by `PutGeneration`. The first one wins: rejected with
    /// `StaleGeneration` unless `generation` is the group's, with `AlreadyAssigned` if it has assignments,
    /// and with `UnknownMember` if it has no member of that name. Members without an entry get an empty
    /// assignment.
    PutAssignment {
        group: Arc<str>,
        generation: Generation,
        assignments: BTreeMap<Arc<str>, Arc<[u8]>>,
    },
    /// A static member (KIP-345) came back under a new member id: `to` takes over the place, assignment and
    /// leadership of `from` within the same, assigned generation. Otherwise rejected with `StaleGeneration`
    /// or `RebalanceInProgress`; with `UnknownMember` unless `from` is a member with `member`'s instance id;
    /// and with `Invalid` if `to` is a member already. The assignment inside `member` is ignored.
    ReplaceMember {
        group: Arc<str>,
        generation: Generation,
        from: Arc<str>,
        to: Arc<str>,
        member: crate::image::GroupMember,
    },
    /// Sets (`Some`, bytes per second) and removes (`None`) quotas of one entity.
    AlterQuotas {
        entity: QuotaEntity,
        changes: BTreeMap<Arc<str>, Option<u64>>,
    },
    /// Changes a group of the consumer protocol (KIP-848) by compare-and-set on its version (`None`: the
    /// group does not exist, or is a classic one without members, which this replaces). Otherwise rejected
    /// with `StaleGroupVersion` or `OtherGroupProtocol`; with `Invalid` if an invariant of
    /// [`crate::ConsumerGroup`] would break.
    AlterConsumerGroup {
        group: Arc<str>,
        expected: Option<u64>,
        change: ConsumerGroupChange,
    },
    /// Allows commands, fields and rules of this version. Raft's leader proposes it once every member has
    /// reported that it supports them. The version never decreases.
    SetMetadataVersion {
        version: MetadataVersion,
    },
    /// Elects the replica with the most complete log, when no member of the ISR or the ELR is alive.
    RecoverPartition {
        tp: TopicPartition,
        partition_epoch: PartitionEpoch,
        leader: BrokerId,
        broker_epoch: BrokerEpoch,
        /// An operator ordered the election, whatever the topic allows.
        ordered: bool,
    },
    /// Advances the clock of committed offsets, and removes offsets older than the retention time. Raft's
    /// leader proposes it periodically.
    ExpireOffsets {
        /// [`OffsetClock::now_ms`](crate::OffsetClock::now_ms) in the proposer's image, so that no time is
        /// counted twice.
        clock_ms: u64,
        /// Time for which the proposer has seen that value.
        elapsed_ms: u64,
        retention_ms: u64,
    },
    /// A command of which a late copy could undo something, with the order of its proposal. Rejected with
    /// `Outdated` if the state that it changes has changed since. The proposer is a run of a node
    /// (`RaftHandle::propose` adds the order), or a group member that numbers its commits.
    Ordered {
        order: ProposalOrder,
        command: Box<Command>,
    },
    /// Sets how many replicas a topic (`partition`: `None`), or one of its partitions, should have. The
    /// controller establishes them.
    SetReplication {
        topic: TopicId,
        partition: Option<PartitionId>,
        replicas: u32,
    },
    /// A cordoned broker gets no new replicas.
    SetCordoned {
        id: BrokerId,
        cordoned: bool,
    },
    /// Sets and removes credentials of users.
    AlterCredentials {
        changes: Vec<CredentialChange>,
    },
    /// Removes and adds access rules.
    AlterAcls {
        add: Vec<Acl>,
        remove: Vec<Acl>,
    },
    /// A reassignment that a person orders: the partition should have as many replicas as `target`. `None`
    /// cancels it, and the partition returns to its earlier replicas and their number. Plans of the controller
    /// use `SetReassignment`, which leaves the intended number alone.
    OrderReassignment {
        tp: TopicPartition,
        target: Option<Vec<BrokerId>>,
    },
    /// A broker on standby keeps its replicas in sync, but leads nothing that another in-sync replica can lead.
    SetStandby {
        id: BrokerId,
        standby: bool,
    },
    /// Marks settings that a topic has from the nodes' configuration, and not by request. A later change of a setting
    /// removes its mark.
    InheritConfigs {
        topic: TopicId,
        keys: BTreeSet<Arc<str>>,
    },
    /// Sets and removes configuration keys of a running node; `None`: of all nodes.
    AlterNodeConfigs {
        node: Option<BrokerId>,
        set: TopicConfigs,
        unset: BTreeSet<Arc<str>>,
    },
    /// Adds a version to a subject. The proposer has judged its compatibility by the image with the index `seen`, so
    /// it is `Outdated` if the subject, a referenced subject or the settings in force have changed since.
    RegisterSchema {
        subject: Subject,
        new: NewVersion,
        seen: u64,
        /// The proposer's `registry.max.bytes`.
        max_bytes: u64,
    },
    /// Marks versions of a subject as deleted, or removes marked ones (`permanent`). `seen` as in `RegisterSchema`.
    DeleteSchemas {
        subject: Subject,
        versions: Versions,
        permanent: bool,
        seen: u64,
    },
    /// Changes settings or mode of a subject or context. `seen` and `max_bytes` as in `RegisterSchema`.
    AlterRegistryScope {
        scope: Subject,
        change: ScopeChange,
        seen: u64,
        max_bytes: u64,
    },
    /// Gives a producer the transactional id: creates it, or raises its epoch and aborts its open transaction. The
    /// response of this and the next four commands is `Response::Transaction`; `Fenced` and the like are variants of
    /// [`TransactionRejection`](crate::transactions::TransactionRejection).
    ///
    /// With `current`, the id's previous identity gets the present one without a change, and any other that is not
    /// the present one is `Fenced`; an unknown id is created. Without it, the command is `Outdated` if another
    /// producer has begun after `seen`: a client that still waits repeats its request.
    /// Also rejected with `InvalidName`, `Invalid` (a time-out of 0) and `Full`.
    BeginProducer {
        id: Arc<str>,
        /// The proposer has checked it against `transaction.max.timeout.ms`.
        timeout_ms: u32,
        /// The identity that the producer has had so far (KIP-360).
        current: Option<ProducerIdentity>,
        /// Raft index of the proposer's image.
        seen: u64,
        /// [`ProducerExtras::owner`](crate::transactions::ProducerExtras::owner).
        #[serde(skip)]
        owner: u64,
    },
    /// Opens a transaction if none is open, and adds all of the partitions or none. An older client's AddOffsetsToTxn
    /// is this command without partitions.
    ///
    /// Rejected, in this order, with `UnknownProducer`, `Fenced` or `Aborted`; `LateRequest`; `UnknownTopic` or
    /// `UnknownPartition`; `CopiedTopic` or `Switching`; `MarkersPending`; `Full`.
    AddToTransaction {
        id: Arc<str>,
        identity: ProducerIdentity,
        flow: TransactionFlow,
        partitions: Vec<TopicPartition>,
        /// The Raft index up to which changes of the id came before the request, as far as its connection tells.
        /// Ignored in the implicit flow.
        seen: u64,
        now_ms: i64,
    },
    /// Keeps offsets of a group as pending until the transaction ends. Partitions that do not exist are skipped. The
    /// implicit flow opens a transaction if none is open; the explicit one is rejected with `NotOpen`, so that a late
    /// request cannot open one.
    ///
    /// Rejected with `UnknownProducer`, `Fenced` or `Aborted`; `Full`; and as `CommitOffsets` is, but never with
    /// `GroupNotEmpty` or `RebalanceInProgress`. Within `Ordered`, which `RaftHandle::propose` adds, it is `Outdated`
    /// if the proposer's image lacks the end of an older client's last transaction, or another proposer's pending
    /// offset in this one: a client that still waits repeats its request.
    AddTransactionOffsets {
        id: Arc<str>,
        identity: ProducerIdentity,
        flow: TransactionFlow,
        group: Arc<str>,
        /// `None` for producers that name no member (before KIP-447), whether or not the group has members.
        member: Option<CommitMember>,
        offsets: Vec<(TopicPartition, CommittedOffset)>,
        now_ms: i64,
    },
    /// Decides the outcome, commits or drops the pending offsets, and orders a marker for each partition. The implicit
    /// flow raises the epoch, also if nothing is open.
    ///
    /// A repetition gets the same response, or `OtherOutcome`; in the explicit flow, any end while nothing is open is
    /// one, unless the identity has ended nothing yet. After `AbortTransaction`, an implicit abort succeeds with the
    /// new identity, and every other end is rejected with `Aborted`. Also rejected with `UnknownProducer`, `Fenced`
    /// and `LateRequest`.
    EndTransaction {
        id: Arc<str>,
        identity: ProducerIdentity,
        flow: TransactionFlow,
        outcome: TransactionOutcome,
        /// As in `AddToTransaction`.
        seen: u64,
    },
    /// Aborts exactly this transaction without its producer, and raises the epoch. Rejected with `NotOpen` unless it is
    /// the open one.
    AbortTransaction {
        id: Arc<str>,
        producer: ProducerId,
        number: TransactionNumber,
        /// Neither `Client` nor `Fence`.
        reason: EndReason,
    },
    /// Confirms markers. Those that nobody waits for are skipped, so the response is always `Done`.
    MarkersWritten {
        markers: Vec<WrittenMarker>,
    },
    /// Advances [`Image::transaction_clock`](crate::Image::transaction_clock) as `ExpireOffsets` advances its clock, and
    /// removes ids that have had nothing open for `expiration_ms` and have no unconfirmed markers. Raft's leader
    /// proposes it periodically while there are transactional ids.
    ExpireTransactionalIds {
        clock_ms: u64,
        elapsed_ms: u64,
        expiration_ms: u64,
    },
    /// Creates or replaces a link. `Outdated` if the link has changed after `seen`, the index of the proposer's image,
    /// or is new and something has left a link since. Also rejected with `Invalid` ([`Link::check`], too many links),
    /// `ClusterLinked` and `OtherCluster`; these and the like are variants of
    /// [`LinkRejection`](crate::links::LinkRejection).
    PutLink {
        link: Box<Link>,
        seen: u64,
    },
    /// Deletes a link with its notes and its list of groups. Rejected with `UnknownLink`, `Outdated` and `HasTopics`.
    DeleteLink {
        name: Arc<str>,
        seen: u64,
    },
    /// Adds topics to a link, changes them, or takes them out: all or none. A topic that joins, leaves or changes its
    /// state gets a new leader epoch in every partition. One that becomes returning has its open transactions aborted.
    /// When a link to Strandline no longer pulls any topic, its list of groups is emptied.
    ///
    /// Rejected with `UnknownLink`, `UnknownTopic`, `OtherLink`; `Outdated` if a topic has changed after `seen`;
    /// `StalePartition` or `PartitionCountChanged` ([`LinkTopicChange::leader_epochs`]); `WrongState`;
    /// `TransactionsOpen`; `Invalid` (limits, a topic named twice).
    SetLinkTopics {
        link: Arc<str>,
        changes: Vec<LinkTopicChange>,
        seen: u64,
    },
    /// `CreateTopic` for a topic that belongs to a link from its first moment. Also rejected with `UnknownLink`, and
    /// with `Outdated` if the link has changed after `seen`.
    CreateLinkedTopic {
        id: TopicId,
        name: Arc<str>,
        assignments: Vec<Vec<BrokerId>>,
        configs: TopicConfigs,
        now_ms: i64,
        linked: Box<LinkedTopic>,
        seen: u64,
    },
    /// `AddPartitions` for a topic that pulls, which refuses that command. Rejected with `NotCopied` for other topics.
    AddLinkedPartitions {
        topic: TopicId,
        expected: i32,
        assignments: Vec<Vec<BrokerId>>,
    },
    /// Moves groups to this side (`here`) and back (`there`): all or none. Rejected with `UnknownLink`, `InvalidName`,
    /// `TooManyGroups`, and `GroupNotEmpty` if a group of `there` has members or pending offsets.
    SetLinkGroups {
        link: Arc<str>,
        here: Vec<Arc<str>>,
        there: Vec<Arc<str>>,
    },
    /// Sets offsets that a group has committed remotely, without their leader epochs; a negative one removes the
    /// offset. Partitions for which [`Links::shares_offsets`](crate::links::Links::shares_offsets) does not hold are
    /// skipped. Rejected with `GroupRunsHere` if the group has moved here, or has members or pending offsets; with
    /// `Outdated` if one of the topics or offsets has changed after `seen`; and for the limits of `CommitOffsets`.
    CopyOffsets {
        link: Arc<str>,
        group: Arc<str>,
        offsets: Vec<(TopicPartition, CommittedOffset)>,
        seen: u64,
    },
    /// Removes, then adds notes of a link. Rejected with `UnknownLink` and `Invalid` (limits).
    AlterLinkNotes {
        link: Arc<str>,
        add: Vec<LinkNote>,
        remove: Vec<LinkNote>,
    },
    /// Cuts a copied partition at `offset`, as an unclean election of its present leader: a new leader epoch, and an
    /// ISR of the leader alone. Records a [`Rewind`](crate::links::Rewind), lowers offsets and progress to the cut, and
    /// responds with `Response::Partition`. Rejected with `NotCopied` unless the topic pulls or `offset` is below that
    /// of a rewind that has not ended, `StalePartition` unless `leader_epoch` is current, `NoEligibleReplica` without a
    /// leader, and `Invalid` for a negative offset.
    RewindPartition {
        tp: TopicPartition,
        leader_epoch: LeaderEpoch,
        offset: strandline_record::Offset,
    },
    /// Forgets the rewind that began `leader_epoch`, once a record after the cut is acknowledged, and all below the
    /// rewind's offset. Without that rewind it has no effect.
    EndRewind {
        tp: TopicPartition,
        leader_epoch: LeaderEpoch,
    },
    /// `DeleteTopic` for topics that pull: all or none. Rejected with `UnknownTopic`, `NotCopied` for other topics, and
    /// `Outdated` if a topic or its link has changed after `seen`.
    DeleteLinkedTopics {
        topics: BTreeSet<TopicId>,
        seen: u64,
    },
    /// `AlterTopicConfigs` for a topic that pulls. Also rejected like `DeleteLinkedTopics`.
    AlterLinkedConfigs {
        topic: TopicId,
        set: TopicConfigs,
        unset: BTreeSet<Arc<str>>,
        seen: u64,
    },
    /// Sets the memory that transactions may use. Raft's leader proposes its `transaction.max.bytes`.
    SetTransactionLimit {
        max_bytes: u64,
    },
    /// Stores for how many milliseconds open transactions have been open at least. Other transactions and lower ages
    /// are skipped, so the response is always `Done`.
    AgeTransactions {
        ages: Vec<(ProducerId, TransactionNumber, u64)>,
    },
    /// Makes a change with which a link follows the other cluster. `Outdated` if the link, or one of its topics that is not
    /// copying, has changed after `seen`: a view from before a switch or a cutover must not undo a newer one.
    FollowLink {
        link: Arc<str>,
        change: LinkChange,
        seen: u64,
    },
    /// Replaces the client listeners of a broker. They outlast its registration, until the next process replaces them.
    SetListeners {
        id: BrokerId,
        epoch: BrokerEpoch,
        listeners: Vec<BrokerListener>,
    },
    /// Sets and removes settings of a group, which need not exist.
    AlterGroupConfigs {
        group: Arc<str>,
        set: GroupConfigs,
        unset: BTreeSet<Arc<str>>,
    },
    /// Changes a share group by compare-and-set on its version (`None` creates it). Rejected with
    /// `OtherGroupType`, `StaleGroupVersion` and `TooManyGroups`.
    AlterShareGroup {
        group: Arc<str>,
        expected: Option<u64>,
        change: ShareGroupChange,
    },
    /// Saves progress for the leaders of partitions. A part is skipped unless its group exists, and its leader
    /// epoch and version are current. `SharesSaved` tells for each part whether it was applied, or repeats the
    /// last save. So a leader must not send different parts with one epoch and version.
    SaveShareProgress {
        saves: Vec<ShareSave>,
        now_ms: i64,
    },
    /// Sets or removes (`None`) progress: all or none. Creates a missing group, unless it only removes.
    /// Rejected with `OtherGroupType`, `GroupNotEmpty`, `TooManyGroups`, `Invalid` ([`SharePosition::check`]),
    /// for an unknown partition, and with `Outdated` if a progress was created or reset after `seen`.
    ResetShareProgress {
        group: Arc<str>,
        changes: Vec<(TopicPartition, Option<SharePosition>)>,
        seen: u64,
        now_ms: i64,
    },
    /// Changes the state of tiered storage.
    Tier(TierCommand),
    /// Elects a replica whose log has all acknowledged records of the ELR's best, when the running members of the ELR
    /// have all crashed. The proposer has compared the logs.
    ElectCompared {
        tp: TopicPartition,
        partition_epoch: PartitionEpoch,
        leader: BrokerId,
        broker_epoch: BrokerEpoch,
    },
    /// Marks a broker as slow, or ends that. `Outdated` if its mark or registration has changed after `seen`; `Invalid` if
    /// the slow brokers would be no minority.
    SetSlow {
        id: BrokerId,
        change: crate::slow::SlowChange,
        seen: u64,
    },
    /// A coordinator's decision about the members of a group. Rejected with `Outdated` unless that broker coordinates
    /// the group, and has neither been fenced nor registered after `seen`: a broker that the members have left takes
    /// their absence for silence.
    Coordinated {
        coordinator: BrokerId,
        group: Arc<str>,
        seen: u64,
        command: Box<Command>,
    },
    /// `SetReassignment` for a move of continuous balancing. Rejected with `StalePartition` unless `partition_epoch` is
    /// current, so that it never replaces a person's order.
    Rebalance {
        tp: TopicPartition,
        partition_epoch: PartitionEpoch,
        target: Vec<BrokerId>,
        rule: PlacementRule,
    },
    /// Pins partitions (`Manual`), as `OrderReassignment` does too. Any other rule releases them, and names the reason of
    /// their reassignments. All or none.
    SetPlacementRule {
        partitions: Vec<TopicPartition>,
        rule: PlacementRule,
    },
    /// Records the state of a broker, until it is fenced or unfenced. `Outdated` if it has been fenced or has registered
    /// after `seen`; `Invalid` if the state does not agree with its fencing.
    SetBrokerState {
        id: BrokerId,
        recorded: crate::broker_state::RecordedState,
        seen: u64,
    },
    /// Creates, changes and removes roles: all or none. `Invalid` for a name, and beyond the limits of roles.
    AlterRoles {
        changes: Vec<crate::roles::RoleChange>,
    },
    /// Adds a session, and ends those that have expired by `now_ms` or are beyond the limits of [`crate::sessions`].
    /// `Outdated` if a session with this id may have ended after `seen`: the proposer then draws another token.
    /// `Invalid` if the user has a password.
    BeginSession {
        id: crate::sessions::SessionId,
        session: Arc<crate::sessions::Session>,
        now_ms: i64,
        seen: u64,
    },
    /// Ends sessions. Those that do not exist are skipped, so a late copy ends no newer one.
    EndSessions {
        ids: Vec<crate::sessions::SessionId>,
    },
}

/// Returns partition `number` of `topic`.
pub fn tp(topic: TopicId, number: i32) -> TopicPartition {
    TopicPartition { topic, partition: PartitionId(number) }
}

#[cfg(test)]
mod tests;
