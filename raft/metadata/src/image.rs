//! The agreed metadata as one immutable value. Cloning is cheap (persistent maps, shared entries), so every
//! broker holds the image of the last applied index while the next one is built.
//!
//! Invariants kept by `machine::apply` and asserted there:
//! * ISR and ELR are disjoint subsets of `replicas`; a fenced broker is in no ISR;
//! * the leader, if any, is unfenced and in the ISR;
//! * leader epoch and partition epoch of a partition never decrease.

use crate::access::{AccessChanges, Acl, UserCredentials};
use crate::consumer_group::ConsumerGroup;
use crate::links::{Links, LinksDelta};
use crate::node_configs::NodeConfigs;
use crate::offset_clock::OffsetClock;
use crate::offsets::{Offsets, OffsetsDelta};
use crate::quotas::{QuotaEntity, QuotaValues};
use crate::registry::{Registry, RegistryDelta};
use crate::share::{GroupConfigs, ProgressTable, ShareGroup};
use crate::tier::Tiers;
use crate::transactions::{TransactionLimit, Transactions, TransactionsDelta};
use crate::version::MetadataVersion;
use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_record::{
    BrokerEpoch, BrokerId, Generation, LeaderEpoch, Offset, PartitionEpoch, PartitionId, TopicId,
    TopicPartition,
};
use uuid::Uuid;

/// Configured keys and values of a topic, under Kafka's names; missing keys have their default.
pub type TopicConfigs = BTreeMap<Arc<str>, Arc<str>>;

/// The metadata of the cluster after one Raft entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// Raft index of the last applied entry (of any kind).
    pub index: u64,
    pub cluster_id: Option<Uuid>,
    pub formed_at_ms: i64,
    pub brokers: Map<BrokerId, Arc<Broker>>,
    pub topics: Map<TopicId, Arc<Topic>>,
    pub topic_ids: Map<Arc<str>, TopicId>,
    pub partitions: Map<TopicPartition, Arc<Partition>>,
    pub next_producer_id: i64,
    pub groups: Map<Arc<str>, Arc<Group>>,
    pub offsets: Offsets,
    /// Contains only entities with at least one quota.
    pub quotas: Map<QuotaEntity, Arc<QuotaValues>>,
    /// Groups of the consumer protocol (KIP-848); `groups` contains the classic ones.
    pub consumer_groups: Map<Arc<str>, Arc<ConsumerGroup>>,
    /// The version up to which commands, fields and rules may be used.
    #[serde(skip)]
    pub metadata_version: MetadataVersion,
    /// Replicas that left the ISR and the ELR while the high watermark was held, and have not been in sync since:
    /// the last known ELR of KIP-966. Recorded from metadata version 2 on. From version 12 on, also the members of the
    /// ELR that have crashed since they were in sync ([`Image::needs_comparison`]).
    #[serde(skip)]
    pub former_members: Map<TopicPartition, BTreeSet<BrokerId>>,
    /// Raft index at which each broker was last fenced by a command, under its current broker epoch.
    #[serde(skip)]
    pub fenced_at: BTreeMap<BrokerId, u64>,
    /// The most recently deleted topics, so that a late copy of `CreateTopic` does not create one again.
    #[serde(skip)]
    pub deleted_topics: Vec<TopicId>,
    #[serde(skip)]
    pub offset_clock: OffsetClock,
    /// Whether committed offsets expire if no node configures a retention time. False if offsets had been
    /// committed before expiry was introduced.
    #[serde(skip)]
    pub offsets_expire: bool,
    /// Raft index at which each classic group without members lost its last one.
    #[serde(skip)]
    pub empty_since: Map<Arc<str>, u64>,
    /// Approximate memory used by all committed offsets ([`offset_cost`](crate::offset_cost)), derived from `offsets`.
    #[serde(skip)]
    pub offset_bytes: u64,
    /// Approximate memory used by all groups (`group_bytes.rs`), derived from them.
    #[serde(skip)]
    pub group_bytes: u64,
    /// Configuration of nodes that was changed while they ran.
    #[serde(skip)]
    pub node_configs: NodeConfigs,
    /// How many replicas each topic should have. Every topic has an entry from metadata version 3 on.
    #[serde(skip)]
    pub replication: Map<TopicId, Arc<Replication>>,
    /// Settings that each topic has from the nodes' configuration, and not by request. Recorded from metadata
    /// version 4 on.
    #[serde(skip)]
    pub inherited_configs: Map<TopicId, BTreeSet<Arc<str>>>,
    /// Brokers that get no new replicas.
    #[serde(skip)]
    pub cordoned: BTreeSet<BrokerId>,
    /// Brokers that keep their replicas in sync, but lead nothing that another in-sync replica can lead.
    #[serde(skip)]
    pub standby: BTreeSet<BrokerId>,
    /// Brokers that lack a gRPC or Kafka listener which at least half of the brokers have. They lead and coordinate only
    /// if no other broker can. From metadata version 14 on.
    #[serde(skip)]
    pub lacking_listener: BTreeSet<BrokerId>,
    /// Replicas that have not been in sync since they were added: they copy the partition. Recorded from
    /// metadata version 3 on.
    #[serde(skip)]
    pub new_replicas: Map<TopicPartition, BTreeSet<BrokerId>>,
    /// How many replicas topics get when the cluster has enough brokers, for those that were created when it had
    /// fewer. Recorded from metadata version 4 on.
    #[serde(skip)]
    pub awaited_replicas: Map<TopicId, u32>,
    /// How many replicas counted for `min.insync.replicas` before one was given up with its broker's disk, until
    /// the partition has as many again. Recorded from metadata version 4 on.
    #[serde(skip)]
    pub given_up: Map<TopicPartition, u32>,
    /// Partitions that a person has placed, and those that move for a rule of balancing. From metadata version 14 on.
    #[serde(skip)]
    pub placement_rules: Map<TopicPartition, crate::balancing::PlacementRule>,
    /// Whether the cluster balances itself if no setting decides it. False if it was formed before metadata version 14.
    #[serde(skip)]
    pub balances_by_default: bool,
    /// The process behind each broker's current registration, from metadata version 3 on.
    #[serde(skip)]
    pub processes: BTreeMap<BrokerId, BrokerProcess>,
    /// Raft term and index of each copy of the metadata from which the cluster was recovered (`cluster recover`),
    /// the latest last.
    #[serde(skip)]
    pub recoveries: Vec<(u64, u64)>,
    /// Credentials by user name.
    #[serde(skip)]
    pub users: Map<Arc<str>, Arc<UserCredentials>>,
    #[serde(skip)]
    pub acls: Set<Acl>,
    /// Members by the name of their role.
    #[serde(skip)]
    pub roles: Map<Arc<str>, Arc<crate::roles::RoleMembers>>,
    /// Raft index of the last change of `users`, `acls` or `roles`.
    #[serde(skip)]
    pub access_changed_at: u64,
    #[serde(skip)]
    pub access_changes: AccessChanges,
    /// The schema registry, from metadata version 5 on.
    #[serde(skip)]
    pub registry: Registry,
    /// From metadata version 6 on.
    #[serde(skip)]
    pub transactions: Transactions,
    /// Measures how long transactional ids have been idle. It only runs while there are some.
    #[serde(skip)]
    pub transaction_clock: OffsetClock,
    /// It changes from metadata version 8 on.
    #[serde(skip)]
    pub transaction_limit: TransactionLimit,
    /// From metadata version 7 on.
    #[serde(skip)]
    pub links: Links,
    /// All client listeners of each broker that has a named one, from metadata version 9 on.
    #[serde(skip)]
    pub listeners: BTreeMap<BrokerId, Vec<BrokerListener>>,
    /// Contains only groups with at least one setting. This and the next two fields need metadata version 10.
    #[serde(skip)]
    pub group_configs: Map<Arc<str>, Arc<GroupConfigs>>,
    #[serde(skip)]
    pub share_groups: Map<Arc<str>, Arc<ShareGroup>>,
    /// The progress of share groups.
    #[serde(skip)]
    pub progress: ProgressTable,
    /// From metadata version 11 on.
    #[serde(skip)]
    pub tiers: Tiers,
    /// From metadata version 13 on.
    #[serde(skip)]
    pub slow: BTreeMap<BrokerId, crate::slow::SlowBroker>,
    /// From metadata version 15 on. Read it with [`Image::broker_state`].
    #[serde(skip)]
    pub broker_states: BTreeMap<BrokerId, crate::broker_state::RecordedState>,
    /// This and the next field need metadata version 15.
    #[serde(skip)]
    pub sessions: crate::sessions::Sessions,
    #[serde(skip)]
    pub session_ends: crate::sessions::SessionEnds,
}

/// How many replicas a topic should have, whatever it has at the moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    pub replicas: u32,
    /// Partitions that should have another number.
    pub exceptions: BTreeMap<PartitionId, u32>,
    /// Reassignments under way that a person has ordered. The controller plans all others.
    pub ordered: BTreeMap<PartitionId, BeforeReassignment>,
}

/// State to which a partition returns if an ordered reassignment is cancelled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeforeReassignment {
    pub replicas: Vec<BrokerId>,
    /// How many replicas it was meant to have.
    pub intended: u32,
}

impl Replication {
    /// How many replicas this partition should have.
    pub fn of(&self, partition: PartitionId) -> u32 {
        self.exceptions.get(&partition).copied().unwrap_or(self.replicas)
    }
}

/// One run of a node's program, to tell two processes with the same identity apart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerProcess {
    /// Drawn at each start of the process.
    pub run: Uuid,
    /// Name of the machine, for messages.
    pub host: Arc<str>,
}

/// A registered broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Broker {
    pub id: BrokerId,
    pub directory: Uuid,
    pub endpoints: BrokerEndpoints,
    pub rack: Option<Arc<str>>,
    pub epoch: BrokerEpoch,
    pub fenced: bool,
    pub draining: bool,
}

/// Advertised addresses, `host:port`: for each protocol that of the first listener.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerEndpoints {
    pub peer: Arc<str>,
    pub grpc: Arc<str>,
    pub kafka: Option<Arc<str>>,
    pub http: Option<Arc<str>>,
}

impl BrokerEndpoints {
    /// Returns the address for the clients of a protocol.
    pub fn of(&self, protocol: ListenerProtocol) -> Option<&Arc<str>> {
        match protocol {
            ListenerProtocol::Grpc => Some(&self.grpc),
            ListenerProtocol::Kafka => self.kafka.as_ref(),
            ListenerProtocol::Http => self.http.as_ref(),
        }
    }
}

/// A broker's listener for clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerListener {
    /// In upper case.
    pub name: Arc<str>,
    pub protocol: ListenerProtocol,
    /// Advertised address, `host:port`.
    pub address: Arc<str>,
}

/// The protocol of a listener for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListenerProtocol {
    Grpc,
    Kafka,
    Http,
}

impl ListenerProtocol {
    pub const ALL: [Self; 3] = [Self::Grpc, Self::Kafka, Self::Http];

    /// Its name in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Grpc => "grpc",
            Self::Kafka => "kafka",
            Self::Http => "http",
        }
    }

    /// Name of the listener that the protocol's `listen.` key defines.
    pub fn default_listener(self) -> &'static str {
        match self {
            Self::Grpc => "GRPC",
            Self::Kafka => "KAFKA",
            Self::Http => "HTTP",
        }
    }
}

/// A topic and its configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    pub id: TopicId,
    pub name: Arc<str>,
    /// Partitions are numbered 0..partitions.
    pub partitions: i32,
    pub configs: TopicConfigs,
    pub created_at_ms: i64,
}

/// The agreed state of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// Ordered; the first is the preferred leader.
    pub replicas: Vec<BrokerId>,
    pub leader: Option<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    pub isr: BTreeSet<BrokerId>,
    /// Eligible leader replicas (KIP-966); never overlaps the ISR.
    pub elr: BTreeSet<BrokerId>,
    /// Leader epoch of the last unclean election; 0 when there was none (epochs start at 1).
    pub unclean_epoch: LeaderEpoch,
    /// Target replicas while a reassignment is in progress.
    pub reassignment: Option<Vec<BrokerId>>,
    /// Last ReplicaDamaged report applied for each replica. A damaged replica takes no role until it sees its
    /// own report here.
    pub damage_reports: BTreeMap<BrokerId, DamageReport>,
}

/// A report that a replica's log is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamageReport {
    pub broker_epoch: BrokerEpoch,
    pub from: Offset,
    /// The leader epoch that started with the report.
    pub leader_epoch: LeaderEpoch,
}

/// A classic consumer group as agreed in its last rebalance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    pub generation: Generation,
    /// `consumer` for Kafka consumers.
    pub protocol_type: Arc<str>,
    /// The assignor that all members support, for example `range`; empty if the group has no members.
    pub protocol: Arc<str>,
    pub leader: Option<Arc<str>>,
    /// By member id.
    pub members: BTreeMap<Arc<str>, GroupMember>,
    pub changed_at_ms: i64,
    /// False after a generation's members are agreed, until its assignments are (`PutAssignment`). Commits
    /// with the generation are refused until then, because its partitions have no owners yet. Always true for
    /// a group without members.
    pub assigned: bool,
}

/// A member of a classic group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMember {
    /// `group.instance.id` of a static member (KIP-345).
    pub instance_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub session_timeout_ms: u32,
    pub rebalance_timeout_ms: u32,
    /// Supported protocols with the member's metadata (Kafka's ConsumerProtocolSubscription bytes), in
    /// order of preference.
    pub protocols: Vec<(Arc<str>, Arc<[u8]>)>,
    /// Kafka's ConsumerProtocolAssignment bytes, as assigned by the group's leader or the broker.
    pub assignment: Arc<[u8]>,
}

/// A group's committed offset for one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedOffset {
    pub offset: Offset,
    pub leader_epoch: Option<LeaderEpoch>,
    pub metadata: Option<Arc<str>>,
    pub commit_time_ms: i64,
    #[serde(skip)]
    pub origin: CommitOrigin,
}

/// The proposal that committed an offset, by which late commits are recognised. All zero if it is not known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitOrigin {
    pub proposer: u64,
    pub sequence: u64,
    /// Raft index of the commit.
    pub index: u64,
}

impl CommitOrigin {
    /// Whether a link has copied the offset from another cluster.
    pub fn is_copied(&self) -> bool {
        self.proposer == 0 && self.sequence == 0 && self.index > 0
    }
}

/// Keys of everything that changed while a run of entries was applied; the values are in the new image. The
/// work that follows a delta is proportional to its size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delta {
    /// Everything may have changed (first image, snapshot installed).
    pub full: bool,
    pub brokers: BTreeSet<BrokerId>,
    /// Topics that were created or deleted, or whose configuration or partition count changed.
    pub topics: BTreeSet<TopicId>,
    /// Partitions whose state or remote log changed.
    pub partitions: BTreeSet<TopicPartition>,
    /// Changed groups of all types, and share groups that have gained or lost a partition with progress.
    pub groups: BTreeSet<Arc<str>>,
    pub offsets: OffsetsDelta,
    /// Groups whose settings changed.
    pub group_configs: BTreeSet<Arc<str>>,
    /// Progress of share groups that was changed or removed.
    pub progress: BTreeSet<(Arc<str>, TopicPartition)>,
    /// Some quota changed.
    pub quotas: bool,
    /// Users whose credentials changed.
    pub users: BTreeSet<Arc<str>>,
    /// Roles that were created, changed or removed.
    pub roles: BTreeSet<Arc<str>>,
    /// Sessions that have begun or ended.
    pub sessions: BTreeSet<crate::sessions::SessionId>,
    /// Some access rule changed.
    pub acls: bool,
    /// Some configuration of a running node changed.
    pub node_configs: bool,
    /// The bucket's id or some deleted tier changed.
    pub tiers: bool,
    pub registry: RegistryDelta,
    pub transactions: TransactionsDelta,
    pub links: LinksDelta,
}

impl Delta {
    pub fn is_empty(&self) -> bool {
        *self == Delta::default()
    }

    /// The number of keys, as a measure of memory.
    pub fn key_count(&self) -> usize {
        let Delta { brokers, topics, partitions, groups, offsets, users, .. } = self;
        let RegistryDelta { schemas, subjects, contexts } = &self.registry;
        let TransactionsDelta { ids, closing } = &self.transactions;
        let access = users.len() + self.roles.len() + self.sessions.len();
        let cluster = brokers.len() + topics.len() + partitions.len() + access + self.links.key_count();
        let consumers = groups.len() + offsets.key_count() + self.group_configs.len() + self.progress.len();
        cluster + consumers + schemas.len() + subjects.len() + contexts.len() + ids.len() + closing.len()
    }

    pub(crate) fn offset(&mut self, group: &Arc<str>, tp: TopicPartition) {
        self.offsets.add(group, [tp]);
    }

    /// Adds the changes of a later delta.
    pub fn merge(&mut self, other: Delta) {
        self.full |= other.full;
        self.brokers.extend(other.brokers);
        self.topics.extend(other.topics);
        self.partitions.extend(other.partitions);
        self.groups.extend(other.groups);
        self.offsets.merge(other.offsets);
        self.group_configs.extend(other.group_configs);
        self.progress.extend(other.progress);
        self.quotas |= other.quotas;
        self.users.extend(other.users);
        self.roles.extend(other.roles);
        self.sessions.extend(other.sessions);
        self.acls |= other.acls;
        self.node_configs |= other.node_configs;
        self.tiers |= other.tiers;
        self.registry.merge(other.registry);
        self.transactions.merge(other.transactions);
        self.links.merge(other.links);
    }
}

impl Image {
    pub fn topic_by_name(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(self.topic_ids.get(name)?)
    }

    pub fn partition(&self, tp: TopicPartition) -> Option<&Arc<Partition>> {
        self.partitions.get(&tp)
    }

    pub fn broker(&self, id: BrokerId) -> Option<&Arc<Broker>> {
        self.brokers.get(&id)
    }

    /// Whether the broker is registered and unfenced.
    pub fn is_alive(&self, id: BrokerId) -> bool {
        self.broker(id).is_some_and(|broker| !broker.fenced)
    }

    /// Whether the broker is registered and being drained.
    pub fn is_draining(&self, id: BrokerId) -> bool {
        self.broker(id).is_some_and(|broker| broker.draining)
    }

    /// How many replicas a partition should have. Before metadata version 3 this is what it has, or will have
    /// after its reassignment.
    pub fn intended_replicas(&self, tp: TopicPartition) -> usize {
        let intended = self.replication.get(&tp.topic).map(|topic| topic.of(tp.partition) as usize);
        let present =
            |partition: &Arc<Partition>| partition.reassignment.as_ref().unwrap_or(&partition.replicas).len();
        intended.unwrap_or_else(|| self.partition(tp).map_or(0, present))
    }

    /// Whether fewer replicas of this partition are in sync than it should have.
    pub fn is_under_replicated(&self, tp: TopicPartition) -> bool {
        self.partition(tp).is_some_and(|partition| partition.isr.len() < self.intended_replicas(tp))
    }

    /// Replicas of this partition that have not been in sync since they were added.
    pub fn new_replicas(&self, tp: TopicPartition) -> impl Iterator<Item = BrokerId> + '_ {
        self.new_replicas.get(&tp).into_iter().flatten().copied()
    }

    /// Whether this replica has not been in sync since it was added.
    pub fn is_new_replica(&self, tp: TopicPartition, id: BrokerId) -> bool {
        self.new_replicas.get(&tp).is_some_and(|new| new.contains(&id))
    }

    /// The replica count to which `min.insync.replicas` is limited. New replicas count once they have been in
    /// sync: otherwise a partition with one replica would refuse writes while a second one copies it. A replica
    /// that was given up counts until there is another one: otherwise the loss of a disk would lower the minimum.
    pub fn counted_replicas(&self, tp: TopicPartition, partition: &Partition) -> usize {
        let before = self.given_up.get(&tp).map_or(0, |count| *count as usize);
        self.present_replicas(tp, partition).max(before)
    }

    /// The replicas that the partition has and will keep, without new ones.
    pub(crate) fn present_replicas(&self, tp: TopicPartition, partition: &Partition) -> usize {
        let target = partition.target_replication();
        let counts_not = |id: &BrokerId| partition.replicas.contains(id) && !partition.isr.contains(id);
        let new = self.new_replicas(tp).filter(counts_not).count();
        target.min(partition.replicas.len() - new).max(1)
    }

    /// Whether leadership moves away from this broker where another replica can lead.
    pub fn gives_up_leadership(&self, id: BrokerId) -> bool {
        self.refuses_leadership(id) || self.lacking_listener.contains(&id)
    }

    /// Whether this broker takes no partition over from a working leader, not even to finish a reassignment.
    pub fn refuses_leadership(&self, id: BrokerId) -> bool {
        self.standby.contains(&id) || self.is_slow_or_demoted(id) || self.is_draining(id)
    }

    /// Whether this broker may be given new replicas, as far as the metadata tells.
    pub fn takes_replicas(&self, id: BrokerId) -> bool {
        self.broker(id).is_some_and(|broker| !broker.fenced && !broker.draining)
            && !self.cordoned.contains(&id)
    }

    /// Whether the broker is unfenced and has this broker epoch.
    pub fn unfenced(&self, id: BrokerId, epoch: BrokerEpoch) -> bool {
        self.brokers.get(&id).is_some_and(|b| !b.fenced && b.epoch == epoch)
    }

    /// The quota of exactly this entity.
    pub fn quota(&self, entity: &QuotaEntity, key: &str) -> Option<u64> {
        self.quotas.get(entity)?.get(key).copied()
    }
}

impl Partition {
    /// The smaller one of the present and the target number of replicas, so that a reassignment never makes the
    /// partition refuse writes that the target would accept. `min.insync.replicas` is limited to
    /// [`Image::counted_replicas`].
    pub fn target_replication(&self) -> usize {
        let target = self.reassignment.as_ref().map_or(usize::MAX, Vec::len);
        self.replicas.len().min(target)
    }
}

impl Image {
    /// Returns the `Arc` that the image already uses for a group id, or a new one, so that equal ids share
    /// their memory.
    pub fn intern_group_id(&self, group: &str) -> Arc<str> {
        if let Some((key, _)) = self.groups.get_key_value(group) {
            return key.clone();
        }
        if let Some((key, _)) = self.consumer_groups.get_key_value(group) {
            return key.clone();
        }
        self.offsets.group_id(group).cloned().unwrap_or_else(|| group.into())
    }
}
