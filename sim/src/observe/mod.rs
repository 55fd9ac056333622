//! The state of nodes as seen between two steps: the white-box half of what the oracle gets. Plain values, so
//! that the broker's types stay in this module.

mod facts;
mod features;
mod links;
mod memory;
mod queues;
mod registry;
mod tiers;
mod transactions;

pub use facts::Facts;
pub use links::{Direction, LinksView};
pub use memory::MemoryView;
pub use queues::ProgressView;
pub use registry::{RegistryView, SchemaView, VersionView};
pub use tiers::RemoteView;
pub use transactions::TransactionsView;

use crate::history::Tp;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use strandline_metadata::configs::{
    CLEANUP_POLICY, DEDUP_KEY, FLUSH, MIN_INSYNC_REPLICAS, UNCLEAN_LEADER_ELECTION_ENABLE, effective,
};
use strandline_metadata::{Image, MetadataVersion, Partitions, Topic};
use strandline_node::inspect::{Inspect, PartitionOffsets, ReplicaRole};
use strandline_raft::MembershipVersion;
use strandline_record::{Offset, PartitionId, TopicPartition};
use strandline_storage::disk::SimDisk;

/// Replicas of one node, by partition.
pub type Replicas = BTreeMap<Tp, ReplicaView>;

/// One running node.
#[derive(Clone, Debug)]
pub struct NodeView {
    pub node: u64,
    /// Number of times this host was started.
    pub life: u64,
    pub broker_epoch: Option<u64>,
    pub raft: RaftView,
    pub image: Arc<ImageView>,
    pub replicas: Arc<Replicas>,
    /// Files on its disk were damaged, or sectors have gone bad, in this life or an earlier one.
    pub rotten: bool,
    /// Number of times its disk was replaced by an empty one.
    pub wipes: u64,
    /// Newest metadata version that its process supports.
    pub release: u32,
    /// Its process reached a crash point in this step. Reads fail from then on, and the conclusions that the
    /// process draws from that never leave the host.
    pub dying: bool,
    /// Files that its process has open.
    pub open_files: u64,
    pub setup: NodeSetup,
    pub logs: Logs,
}

/// The configuration with which the simulation has started a node's process.
#[derive(Clone, Debug, Default)]
pub struct NodeSetup {
    pub rack: Option<Arc<str>>,
    pub serves_kafka: bool,
}

/// Access to the stored bytes of a node's replicas.
#[derive(Clone, Debug, Default)]
pub enum Logs {
    #[default]
    None,
    Live(Inspect, Arc<Image>),
    /// Fixed contents by partition, for the oracle's own tests.
    Kept(Arc<BTreeMap<Tp, Result<Vec<u8>, LogReadError>>>),
}

/// Why a log could not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogReadError {
    /// The replica reports damage; reading may just have revealed it.
    Damaged,
    Failed(String),
}

/// Size of a single read.
const READ_BYTES: usize = 1 << 20;

impl Logs {
    /// Reads every stored batch of this node's replica, from log start to log end, visible or not.
    ///
    /// # Errors
    /// The node has no such replica, or its log cannot be read.
    pub fn read(&self, tp: &Tp) -> Result<Vec<u8>, LogReadError> {
        let absent = || LogReadError::Failed(format!("{tp} is not here"));
        let (inspect, image) = match self {
            Logs::None => return Err(absent()),
            Logs::Kept(logs) => return logs.get(tp).cloned().ok_or_else(absent)?,
            Logs::Live(inspect, image) => (inspect, image),
        };
        let topic = image.topic_ids.get(&tp.topic).ok_or_else(absent)?;
        let id = TopicPartition { topic: *topic, partition: PartitionId(tp.partition) };
        let mut whole = Vec::new();
        let mut from = Offset(0);
        loop {
            let bytes = inspect.read_log(id, from, READ_BYTES).map_err(|error| {
                let damaged = inspect
                    .partitions()
                    .iter()
                    .any(|marks| marks.tp == id && replica(marks).reports_damage());
                if damaged { LogReadError::Damaged } else { LogReadError::Failed(error.to_string()) }
            })?;
            match next_offset(&bytes) {
                Some(next) if next > from.0 => from = Offset(next),
                _ => return Ok(whole),
            }
            whole.extend_from_slice(&bytes);
        }
    }
}

/// Next offset after the last complete batch. Looks only at lengths and offsets; checking the rest is the
/// oracle's task.
fn next_offset(bytes: &[u8]) -> Option<i64> {
    let mut rest = bytes;
    let mut next = None;
    while let (Some(base), Some(length), Some(delta)) =
        (rest.first_chunk::<8>(), rest.get(8..12), rest.get(23..27))
    {
        let length = u32::from_be_bytes(length.try_into().expect("four bytes")) as usize;
        let delta = i32::from_be_bytes(delta.try_into().expect("four bytes"));
        let Some(behind) = rest.get(12 + length..) else { break };
        next = Some(i64::from_be_bytes(*base) + i64::from(delta) + 1);
        rest = behind;
    }
    next
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftView {
    pub term: u64,
    pub leader: bool,
    pub last: u64,
    pub committed: u64,
    pub applied: u64,
    pub snapshot: u64,
    pub purged: u64,
    /// Voters as a bit set, one bit per node id.
    pub voters: u64,
    /// A membership change is in progress, or was left unfinished.
    pub changing: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaView {
    pub role: Role,
    /// In a tiered partition, the local start.
    pub log_start: i64,
    /// The log start that clients see, which counts both tiers.
    pub first_offset: i64,
    pub log_end: i64,
    pub flushed_end: i64,
    pub high_watermark: i64,
    /// Maximal ISR of a leader; empty for others.
    pub maximal_isr: Vec<u64>,
    /// The end of the log may be lost.
    pub damaged: bool,
    /// Offsets whose bytes the replica knows to be bad. It keeps its role.
    pub damaged_ranges: Vec<Range<i64>>,
}

impl ReplicaView {
    pub fn reports_damage(&self) -> bool {
        self.damaged || !self.damaged_ranges.is_empty()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Idle,
    Leader { epoch: i32 },
    Follower { leader: u64, epoch: i32 },
}

/// The metadata of one node, at one Raft index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ImageView {
    pub index: u64,
    /// The agreed metadata version.
    pub version: u32,
    /// The content that needs the latest metadata version, with that version. `None` in an upgraded cluster.
    pub newest_feature: Option<(u32, &'static str)>,
    pub brokers: BTreeMap<u64, BrokerView>,
    pub partitions: BTreeMap<Tp, Arc<PartitionView>>,
    pub groups: BTreeMap<Arc<str>, GroupView>,
    /// Groups of the consumer protocol (KIP-848). A group is either here or in `groups`.
    pub consumer_groups: BTreeMap<Arc<str>, Arc<ConsumerGroupView>>,
    /// Committed offsets by (group, partition).
    pub offsets: BTreeMap<(Arc<str>, Tp), i64>,
    pub topics: BTreeMap<Arc<str>, TopicView>,
    /// Topics that allow unclean elections.
    pub unclean_topics: BTreeSet<Arc<str>>,
    /// `min.insync.replicas` of each topic.
    pub min_insync: BTreeMap<Arc<str>, usize>,
    /// Intended number of replicas of each partition.
    pub intended: BTreeMap<Tp, usize>,
    /// Brokers that get no new replicas, because an operator keeps them away.
    pub closed: BTreeSet<u64>,
    pub cordoned: BTreeSet<u64>,
    pub draining: BTreeSet<u64>,
    /// Brokers that are drained of their leaderships only.
    pub standby: BTreeSet<u64>,
    /// Brokers whose recorded state is `Replaced`.
    pub replaced: BTreeSet<u64>,
    pub access: Arc<AccessView>,
    pub registry: Arc<RegistryView>,
    pub transactions: TransactionsView,
    pub links: LinksView,
    /// The progress of share groups by (group, partition).
    pub queues: BTreeMap<(Arc<str>, Tp), ProgressView>,
    /// The partitions of tiered topics.
    pub remote: BTreeMap<Tp, Arc<RemoteView>>,
}

/// A topic's id, and the settings that change what its log may look like.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct TopicView {
    pub id: u128,
    /// `cleanup.policy` contains `compact`.
    pub compacted: bool,
    /// `dedup.key` is set.
    pub keyed: bool,
    /// `flush` is not `ack`, so records are acknowledged before they are flushed.
    pub flushed_late: bool,
}

/// Users with their credentials, and access rules, as text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AccessView {
    /// Index of the last change.
    changed_at: u64,
    pub users: BTreeMap<Arc<str>, String>,
    pub rules: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BrokerView {
    pub epoch: u64,
    pub fenced: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PartitionView {
    pub replicas: Vec<u64>,
    pub leader: Option<u64>,
    pub leader_epoch: i32,
    pub partition_epoch: i32,
    pub isr: BTreeSet<u64>,
    pub elr: BTreeSet<u64>,
    /// Leader epoch of the last unclean election, 0 if there was none.
    pub unclean_epoch: i32,
    /// Target of the reassignment under way.
    pub moving_to: Option<Vec<u64>>,
    /// Number of replicas to which `min.insync.replicas` is limited.
    pub counted: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct GroupView {
    pub generation: i32,
    pub assigned: bool,
    /// Encoded assignment by member id.
    pub members: BTreeMap<Arc<str>, Arc<[u8]>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ConsumerGroupView {
    pub epoch: i32,
    pub members: BTreeMap<Arc<str>, ConsumerMemberView>,
}

/// Member of a group of the consumer protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ConsumerMemberView {
    pub epoch: i32,
    /// The member left temporarily and announced that it will return (static membership).
    pub away: bool,
    /// Partitions that it may consume.
    pub assigned: BTreeSet<Tp>,
    /// Partitions that it must give up and has not yet confirmed.
    pub revoking: BTreeSet<Tp>,
}

/// Builds views of one node and reuses what has not changed since the last time.
#[derive(Debug, Default)]
pub struct Observer {
    seen: Option<(Arc<Image>, Arc<ImageView>)>,
    /// Built from the image in `seen`.
    replicas: Option<(Vec<PartitionOffsets>, Arc<Replicas>)>,
    /// Key (life and membership version), voters, and whether membership is changing.
    members: Option<((u64, MembershipVersion), u64, bool)>,
}

impl Observer {
    pub fn look(&mut self, node: &Inspect, life: u64, disk: &SimDisk) -> NodeView {
        let raft = node.raft();
        let (voters, changing) = self.members(node, life);
        let image = self.image(node.image());
        let replicas = self.replicas(node.partitions());
        let names = &self.seen.as_ref().expect("it was just set").0;
        NodeView {
            node: node.node().0,
            life,
            broker_epoch: node.broker_epoch().map(|epoch| epoch.0),
            raft: RaftView {
                term: raft.term,
                leader: raft.is_leader,
                last: raft.last_index.unwrap_or(0),
                committed: raft.committed.unwrap_or(0),
                applied: raft.applied.unwrap_or(0),
                snapshot: raft.snapshot.unwrap_or(0),
                purged: raft.purged.unwrap_or(0),
                voters,
                changing,
            },
            image,
            replicas,
            rotten: disk.counters().flips > 0,
            wipes: disk.counters().wipes,
            release: MetadataVersion::LATEST.0,
            dying: disk.is_crashed(),
            open_files: disk.open_files(),
            setup: NodeSetup::default(),
            logs: Logs::Live(node.clone(), names.clone()),
        }
    }

    fn replicas(&mut self, marks: Vec<PartitionOffsets>) -> Arc<Replicas> {
        if let Some((seen, views)) = &self.replicas
            && *seen == marks
        {
            return views.clone();
        }
        let names = &self.seen.as_ref().expect("the image is looked at first").0;
        let views = marks.iter().filter_map(|marks| Some((named(names, marks.tp)?, replica(marks))));
        let views = Arc::new(views.collect::<Replicas>());
        self.replicas = Some((marks, views.clone()));
        views
    }

    fn members(&mut self, node: &Inspect, life: u64) -> (u64, bool) {
        let marks = (life, node.membership_version());
        if let Some((seen, voters, changing)) = self.members
            && seen == marks
        {
            return (voters, changing);
        }
        let members = node.membership();
        let voters = members.voters.iter().fold(0, |bits, id| bits | 1 << (id % 64));
        let changing = members.changing || members.joint;
        self.members = Some((marks, voters, changing));
        (voters, changing)
    }

    fn image(&mut self, image: Arc<Image>) -> Arc<ImageView> {
        if let Some((seen, view)) = &self.seen
            && Arc::ptr_eq(seen, &image)
        {
            return view.clone();
        }
        // The new image may have named or removed a topic, so replicas need new names too.
        self.replicas = None;
        let before = self.seen.take();
        let view = Arc::new(view_of(&image, before.as_ref()));
        self.seen = Some((image, view.clone()));
        view
    }
}

fn replica(marks: &PartitionOffsets) -> ReplicaView {
    ReplicaView {
        role: match marks.role {
            ReplicaRole::Idle => Role::Idle,
            ReplicaRole::Leader { epoch } => Role::Leader { epoch: epoch.0 },
            ReplicaRole::Follower { leader, epoch } => Role::Follower { leader: leader.0, epoch: epoch.0 },
        },
        log_start: marks.local_start.0,
        first_offset: marks.log_start.0,
        log_end: marks.log_end.0,
        flushed_end: marks.flushed_end.0,
        high_watermark: marks.high_watermark.0,
        maximal_isr: marks.maximal_isr.iter().map(|id| id.0).collect(),
        damaged: marks.damaged,
        damaged_ranges: marks.damaged_ranges.iter().map(|range| range.start.0..range.end.0).collect(),
    }
}

/// `None` if the image no longer has the topic.
fn named(image: &Image, tp: TopicPartition) -> Option<Tp> {
    image.topics.get(&tp.topic).map(|topic| Tp { topic: topic.name.clone(), partition: tp.partition.0 })
}

fn access_of(image: &Image, before: Option<&(Arc<Image>, Arc<ImageView>)>) -> Arc<AccessView> {
    let changed_at = image.access_changed_at;
    if let Some((_, view)) = before
        && view.access.changed_at == changed_at
    {
        return view.access.clone();
    }
    let users = image.users.iter().map(|(user, credentials)| {
        let keys: Vec<_> = credentials.iter().map(|(of, one)| (of, &one.salt, &one.stored_key)).collect();
        (user.clone(), format!("{keys:?}"))
    });
    let rules = image.acls.iter().map(|rule| format!("{rule:?}"));
    Arc::new(AccessView { changed_at, users: users.collect(), rules: rules.collect() })
}

fn view_of(image: &Image, before: Option<&(Arc<Image>, Arc<ImageView>)>) -> ImageView {
    let brokers = image
        .brokers
        .iter()
        .map(|(id, broker)| (id.0, BrokerView { epoch: broker.epoch.0, fenced: broker.fenced }));
    let partitions = image.partitions.iter().filter_map(|(tp, partition)| {
        let name = named(image, *tp)?;
        if let Some((seen, view)) = before
            && seen.partitions.get(tp).is_some_and(|old| Arc::ptr_eq(old, partition))
            && let Some(old) = view.partitions.get(&name)
        {
            return Some((name, old.clone()));
        }
        let view = PartitionView {
            replicas: partition.replicas.iter().map(|id| id.0).collect(),
            leader: partition.leader.map(|id| id.0),
            leader_epoch: partition.leader_epoch.0,
            partition_epoch: partition.partition_epoch.0,
            isr: partition.isr.iter().map(|id| id.0).collect(),
            elr: partition.elr.iter().map(|id| id.0).collect(),
            unclean_epoch: partition.unclean_epoch.0,
            moving_to: partition.reassignment.as_ref().map(|target| target.iter().map(|id| id.0).collect()),
            counted: image.counted_replicas(*tp, partition),
        };
        Some((name, Arc::new(view)))
    });
    let groups = image.groups.iter().map(|(name, group)| {
        let members =
            group.members.iter().map(|(id, member)| (id.clone(), member.assignment.clone())).collect();
        let view = GroupView { generation: group.generation.0, assigned: group.assigned, members };
        (name.clone(), view)
    });
    let consumer_groups = image.consumer_groups.iter().map(|(name, group)| {
        if let Some((seen, view)) = before
            && seen.consumer_groups.get(name).is_some_and(|old| Arc::ptr_eq(old, group))
            && let Some(old) = view.consumer_groups.get(name)
        {
            return (name.clone(), old.clone());
        }
        let named = |partitions: &Partitions| partitions.iter().filter_map(|tp| named(image, tp)).collect();
        let members = group.members.iter().map(|(id, member)| {
            let view = ConsumerMemberView {
                epoch: member.epoch.0,
                away: member.away,
                assigned: named(&member.assigned),
                revoking: named(&member.revoking),
            };
            (id.clone(), view)
        });
        let view = ConsumerGroupView { epoch: group.epoch.0, members: members.collect() };
        (name.clone(), Arc::new(view))
    });
    let offsets =
        image.offsets.iter().filter(|(_, it)| it.is_position()).filter_map(|((group, tp), committed)| {
            Some(((group.clone(), named(image, *tp)?), committed.offset.0))
        });
    let allows = |topic: &&Arc<Topic>| {
        topic.configs.get(UNCLEAN_LEADER_ELECTION_ENABLE).is_some_and(|value| &**value == "true")
    };
    let topics = image.topics.values().map(|topic| {
        let has = |key, is: fn(&str) -> bool| effective(&topic.configs, key).is_some_and(is);
        let view = TopicView {
            id: topic.id.0.as_u128(),
            compacted: has(CLEANUP_POLICY, |policy| policy.contains("compact")),
            keyed: has(DEDUP_KEY, |key| key != "none"),
            flushed_late: has(FLUSH, |mode| mode != "ack"),
        };
        (topic.name.clone(), view)
    });
    let intended =
        image.partitions.keys().filter_map(|tp| Some((named(image, *tp)?, image.intended_replicas(*tp))));
    let draining = image.brokers.values().filter(|broker| broker.draining).map(|broker| broker.id.0);
    let draining: BTreeSet<u64> = draining.collect();
    let cordoned: BTreeSet<u64> = image.cordoned.iter().map(|id| id.0).collect();
    let unclean_topics = image.topics.values().filter(allows).map(|topic| topic.name.clone());
    let min_insync = image.topics.values().filter_map(|topic| {
        Some((topic.name.clone(), effective(&topic.configs, MIN_INSYNC_REPLICAS)?.parse().ok()?))
    });
    let replaced = image
        .brokers
        .keys()
        .filter(|id| image.broker_state(**id) == strandline_metadata::BrokerState::Replaced);
    ImageView {
        index: image.index,
        version: image.metadata_version.0,
        newest_feature: features::newest(image),
        brokers: brokers.collect(),
        partitions: partitions.collect(),
        groups: groups.collect(),
        consumer_groups: consumer_groups.collect(),
        offsets: offsets.collect(),
        topics: topics.collect(),
        unclean_topics: unclean_topics.collect(),
        min_insync: min_insync.collect(),
        intended: intended.collect(),
        closed: &draining | &cordoned,
        cordoned,
        draining,
        standby: image.standby.iter().map(|id| id.0).collect(),
        replaced: replaced.map(|id| id.0).collect(),
        access: access_of(image, before),
        transactions: transactions::view_of(image),
        links: links::view_of(image),
        remote: tiers::view_of(image, before),
        queues: queues::view_of(image),
        registry: registry::view_of(
            &image.registry,
            before.map(|(seen, view)| (&seen.registry, &view.registry)),
        ),
    }
}
