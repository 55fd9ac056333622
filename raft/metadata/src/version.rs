//! The version of commands, fields and rules that a cluster uses, and the first version of each feature.

use serde::{Deserialize, Serialize};

/// The version that every node of the cluster supports, as agreed (`Command::SetMetadataVersion`). A cluster
/// starts with the first version. When all members run a build that supports a later one, Raft's leader
/// proposes it. From then on nodes of older builds stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MetadataVersion(pub u32);

impl MetadataVersion {
    /// Strandline 0.1 as first released.
    pub const V1: Self = Self(1);
    pub const V2: Self = Self(2);
    pub const V3: Self = Self(3);
    pub const V4: Self = Self(4);
    pub const V5: Self = Self(5);
    /// Transactions.
    pub const V6: Self = Self(6);
    /// Links to other clusters.
    pub const V7: Self = Self(7);
    /// Stored roles and losses of links, and further rules for transactions and schemas.
    pub const V8: Self = Self(8);
    /// Named listeners, and defaults of topics that change at run time.
    pub const V9: Self = Self(9);
    /// Share groups, settings of groups, and delayed records.
    pub const V10: Self = Self(10);
    /// Tiered storage.
    pub const V11: Self = Self(11);
    /// Elections that compare logs after a crash, and the repair of damaged ranges.
    pub const V12: Self = Self(12);
    /// Slow nodes, topic settings that act on writes, and further operations on queues and buckets.
    pub const V13: Self = Self(13);
    /// Continuous balancing, fenced coordinators, and candidates that a crash does not remove.
    pub const V14: Self = Self(14);
    /// The recorded states of brokers, and numbers of topic settings in Kafka's whole range.
    pub const V15: Self = Self(15);
    /// The newest version that this build supports.
    pub const LATEST: Self = Self::V15;
}

// The first version of each feature. Code compares the cluster's version with these names, and not with numbers.

/// The image remembers the topics that were deleted last.
pub const DELETED_TOPICS_SINCE: MetadataVersion = MetadataVersion::V2;
/// The image records the Raft index at which a broker was fenced.
pub const FENCING_INDEX_SINCE: MetadataVersion = MetadataVersion::V2;
/// The image records the former members of a partition's ISR and ELR.
pub const FORMER_MEMBERS_SINCE: MetadataVersion = MetadataVersion::V2;
/// The number of groups is limited.
pub const GROUP_COUNT_LIMIT_SINCE: MetadataVersion = MetadataVersion::V2;
/// Nodes report their log ends, so that an unclean election can choose the most complete log.
pub const LOG_END_REPORTS_SINCE: MetadataVersion = MetadataVersion::V2;
/// A topic's own `min.insync.replicas` is limited to the number of replicas. Before, only the default is limited.
pub const MIN_INSYNC_LIMITED_SINCE: MetadataVersion = MetadataVersion::V2;
/// A topic that does not set a key follows its node's default. Before, the default is copied into a new topic.
pub const NODE_TOPIC_DEFAULTS_SINCE: MetadataVersion = MetadataVersion::V2;
/// The memory for committed offsets is limited.
pub const OFFSET_BYTES_LIMIT_SINCE: MetadataVersion = MetadataVersion::V2;
/// A group with members may delete its offsets of topics to which it does not subscribe.
pub const OFFSET_DELETION_BY_TOPIC_SINCE: MetadataVersion = MetadataVersion::V2;
/// The committed offsets of an empty group expire.
pub const OFFSET_EXPIRY_SINCE: MetadataVersion = MetadataVersion::V2;
/// `Command::Ordered` keeps a late proposal from replacing a newer one.
pub const ORDERED_PROPOSALS_SINCE: MetadataVersion = MetadataVersion::V2;

/// Users, ACLs and the cluster's secret.
pub const ACCESS_CONTROL_SINCE: MetadataVersion = MetadataVersion::V3;
/// A registration describes the broker's process.
pub const BROKER_PROCESS_SINCE: MetadataVersion = MetadataVersion::V3;
/// A node can be cordoned.
pub const CORDON_SINCE: MetadataVersion = MetadataVersion::V3;
/// Topics record their intended number of replicas, which the controller restores.
pub const INTENDED_REPLICAS_SINCE: MetadataVersion = MetadataVersion::V3;
/// The image records which replicas have never been in sync.
pub const NEW_REPLICAS_SINCE: MetadataVersion = MetadataVersion::V3;
/// The image tells an operator's reassignments from the controller's.
pub const ORDERED_REASSIGNMENTS_SINCE: MetadataVersion = MetadataVersion::V3;
/// The journal may refer to batches in the segments.
pub const SEGMENT_COMMITS_SINCE: MetadataVersion = MetadataVersion::V3;
/// A node can be drained of its leaderships only.
pub const STANDBY_SINCE: MetadataVersion = MetadataVersion::V3;

/// A topic that asks for more replicas than there are nodes gets them when nodes join.
pub const AWAITED_REPLICAS_SINCE: MetadataVersion = MetadataVersion::V4;
/// A replica that was lost with its disk still counts for `min.insync.replicas`.
pub const GIVEN_UP_REPLICAS_SINCE: MetadataVersion = MetadataVersion::V4;
/// The memory for the members of all groups is limited.
pub const GROUP_BYTES_LIMIT_SINCE: MetadataVersion = MetadataVersion::V4;
/// Topics record which of their settings are inherited.
pub const INHERITED_CONFIGS_SINCE: MetadataVersion = MetadataVersion::V4;
/// A commit may have a negative offset.
pub const NEGATIVE_COMMITS_SINCE: MetadataVersion = MetadataVersion::V4;
/// Settings of running nodes.
pub const NODE_CONFIGS_SINCE: MetadataVersion = MetadataVersion::V4;

/// The schema registry, and ACLs for subjects.
pub const SCHEMA_REGISTRY_SINCE: MetadataVersion = MetadataVersion::V5;

/// Transactions.
pub const TRANSACTIONS_SINCE: MetadataVersion = MetadataVersion::V6;

/// Links to other clusters.
pub const LINKS_SINCE: MetadataVersion = MetadataVersion::V7;

/// An unclean election aborts the partition's open transactions.
pub const ABORT_AFTER_ELECTION_SINCE: MetadataVersion = MetadataVersion::V8;
/// A transaction may commit offsets with an earlier member epoch (KIP-1251).
pub const ASSIGNMENT_EPOCHS_SINCE: MetadataVersion = MetadataVersion::V8;
/// A group can be deleted while an open transaction has offsets for it.
pub const DELETION_WITH_PENDING_OFFSETS_SINCE: MetadataVersion = MetadataVersion::V8;
/// A link proposes its changes with `Command::FollowLink`.
pub const FOLLOW_LINK_SINCE: MetadataVersion = MetadataVersion::V8;
/// Links store their deleted topics.
pub const LINK_DELETIONS_SINCE: MetadataVersion = MetadataVersion::V8;
/// Links store their losses.
pub const LINK_LOSSES_SINCE: MetadataVersion = MetadataVersion::V8;
/// Links store notes about the groups' offsets.
pub const LINK_OFFSET_NOTES_SINCE: MetadataVersion = MetadataVersion::V8;
/// Links store their role.
pub const LINK_ROLES_SINCE: MetadataVersion = MetadataVersion::V8;
/// Mirrors copy schemas.
pub const MIRRORED_SCHEMAS_SINCE: MetadataVersion = MetadataVersion::V8;
/// The image has `transaction.max.bytes` and the ages of open transactions.
pub const TRANSACTION_LIMITS_SINCE: MetadataVersion = MetadataVersion::V8;
/// A transactional id records its owner.
pub const TRANSACTION_OWNERS_SINCE: MetadataVersion = MetadataVersion::V8;
/// The schema registry's setting `validateNewSchemas`.
pub const VALIDATE_NEW_SCHEMAS_SINCE: MetadataVersion = MetadataVersion::V8;

/// Topics follow the defaults of the cluster.
pub const CLUSTER_DEFAULTS_SINCE: MetadataVersion = MetadataVersion::V9;
/// Nodes serve the gateways of other nodes on the peer port.
pub const GATEWAY_ON_PEER_PORT_SINCE: MetadataVersion = MetadataVersion::V9;
/// Brokers publish their named listeners.
pub const NAMED_LISTENERS_SINCE: MetadataVersion = MetadataVersion::V9;

/// Share groups.
pub const SHARE_GROUPS_SINCE: MetadataVersion = MetadataVersion::V10;

/// Tiered topics.
pub const TIERS_SINCE: MetadataVersion = MetadataVersion::V11;

/// Elections compare the logs after a crash.
pub const LOG_COMPARISON_SINCE: MetadataVersion = MetadataVersion::V12;
/// A node may start from an older copy of its data directory.
pub const OLD_DIRECTORY_START_SINCE: MetadataVersion = MetadataVersion::V12;
/// Damaged ranges are repaired from other replicas, or accepted as lost.
pub const RANGE_REPAIR_SINCE: MetadataVersion = MetadataVersion::V12;

/// Nodes filter lists by the permissions of a gateway's caller.
pub const CALLER_PERMISSIONS_SINCE: MetadataVersion = MetadataVersion::V13;
/// The `consumer.*` settings of groups.
pub const CONSUMER_CONFIGS_SINCE: MetadataVersion = MetadataVersion::V13;
/// Leaders apply [`TopicSettings::intake`](crate::TopicSettings::intake). They all begin with this version, so that a
/// batch's fate does not depend on the release of its leader.
pub const INTAKE_SINCE: MetadataVersion = MetadataVersion::V13;
/// The progress of a queue does not expire, and has locks and records that were opened early.
pub const LASTING_QUEUES_SINCE: MetadataVersion = MetadataVersion::V13;
/// The controller works around slow nodes.
pub const SLOW_NODES_SINCE: MetadataVersion = MetadataVersion::V13;
/// A slow broker may be demoted, or count as overloaded.
pub const OVERLOAD_SINCE: MetadataVersion = MetadataVersion::V14;
/// A negative offset is stored. Before, its commit removes the committed offset.
pub const STORED_NEGATIVE_OFFSETS_SINCE: MetadataVersion = MetadataVersion::V13;

/// A group's coordinator names itself in its commands (`Command::Coordinated`).
pub const NAMED_COORDINATORS_SINCE: MetadataVersion = MetadataVersion::V14;
/// A fenced member of the ISR joins the ELR in any case, and only the partition's leader empties the ELR.
pub const KEPT_CANDIDATES_SINCE: MetadataVersion = MetadataVersion::V14;
/// A broker that lacks a listener of the others leaves leadership and groups to them.
pub const LACKING_LISTENERS_SINCE: MetadataVersion = MetadataVersion::V14;
/// The controller balances the cluster, and the image records which partitions a person has placed.
pub const BALANCING_SINCE: MetadataVersion = MetadataVersion::V14;

/// The controller records the state of each broker, and a replaced one counts for nothing.
pub const BROKER_STATES_SINCE: MetadataVersion = MetadataVersion::V15;
/// A topic stores a number as it was declared, also beyond the limits within which it takes effect.
pub const DECLARED_NUMBERS_SINCE: MetadataVersion = MetadataVersion::V15;
/// With `flush=ack`, a partition's former members stay on record beside an ISR that looks sufficient.
pub const KEPT_FORMER_MEMBERS_SINCE: MetadataVersion = MetadataVersion::V15;
/// The sessions of single sign-on.
pub const SESSIONS_SINCE: MetadataVersion = MetadataVersion::V15;
/// Roles, and access rules for them.
pub const ROLES_SINCE: MetadataVersion = MetadataVersion::V15;
/// Records whose age is unknown are uploaded, and `DateRemote` gives their runs a time later.
pub const UNDATED_UPLOADS_SINCE: MetadataVersion = MetadataVersion::V15;

impl Default for MetadataVersion {
    fn default() -> Self {
        Self::V1
    }
}

impl std::fmt::Display for MetadataVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}
