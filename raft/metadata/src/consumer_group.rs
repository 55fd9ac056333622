//! The agreed state of groups of the new consumer protocol (KIP-848).
//!
//! The group epoch counts the changes on which assignments depend: members, their subscriptions, and the
//! topics. Each of these epochs has a target assignment. A member's own epoch is the group epoch whose target
//! it has reached. On the way to it, the member first gives up the partitions that the target takes from it
//! (`revoking`). It keeps its old epoch meanwhile, so that it can still commit.
//!
//! Invariants, kept by `apply` and checked in snapshots ([`ConsumerGroup::check`]):
//! * a partition is in `assigned` or `revoking` of at most one member, so it has at most one owner;
//! * member epoch ≤ target epoch ≤ group epoch, and none of them decreases;
//! * an instance id belongs to one member.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_record::{PartitionId, TopicId, TopicPartition};

/// An epoch of a group: the group's own, that of its target assignment, or that of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GroupEpoch(pub i32);

impl std::fmt::Display for GroupEpoch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// Marks a member of the classic protocol, in [`ConsumerMember::assignor`].
pub const CLASSIC: &str = "classic";

/// A set of partitions, grouped by topic. Topics without partitions are not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partitions(BTreeMap<TopicId, BTreeSet<PartitionId>>);

/// A group of the consumer protocol. A group name belongs either to one of these or to a classic
/// [`crate::Group`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerGroup {
    /// Raft index of the last change, which commands compare. It is never reused, not even after the group's
    /// deletion.
    pub version: u64,
    pub epoch: GroupEpoch,
    /// The group epoch for which the members' targets were computed.
    pub target_epoch: GroupEpoch,
    /// Hash of the subscribed topics (ids and partition counts) from which the targets were computed.
    pub topics_hash: u64,
    /// By member id. Members are shared between images, because a change affects few of them.
    pub members: BTreeMap<Arc<str>, Arc<ConsumerMember>>,
    pub changed_at_ms: i64,
    /// Recorded from metadata version 8 on.
    #[serde(skip)]
    pub assigned_at: AssignmentEpochs,
}

/// By member id: the partitions that it has owned since an earlier member epoch, with that epoch (KIP-1251).
pub type AssignmentEpochs = rpds::RedBlackTreeMapSync<Arc<str>, BTreeMap<TopicPartition, GroupEpoch>>;

/// A member of a group of the consumer protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerMember {
    /// `group.instance.id` of a static member (KIP-345).
    pub instance_id: Option<Arc<str>>,
    pub rack: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub topics: BTreeSet<Arc<str>>,
    /// Pattern of further subscribed topics; it must match the whole name.
    pub regex: Option<Arc<str>>,
    /// The assignor that the member asks for; the group uses the one for which most members ask. For a member that
    /// speaks the classic protocol it is [`CLASSIC`], which is no assignor and so counts for none.
    pub assignor: Option<Arc<str>>,
    pub rebalance_timeout_ms: u32,
    /// Whether a static member has left temporarily. It has stopped consuming, so its partitions can be taken
    /// at once.
    pub away: bool,
    pub epoch: GroupEpoch,
    /// The epoch before this one, which the member still uses if the response with the current one was lost.
    pub previous_epoch: GroupEpoch,
    /// Partitions that the member may consume.
    pub assigned: Partitions,
    /// Partitions that the member must stop consuming. Nobody else gets them before it has confirmed that.
    pub revoking: Partitions,
    pub target: Partitions,
}

/// Changes of a group by one command. Members that are not named stay unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerGroupChange {
    pub epoch: GroupEpoch,
    pub target_epoch: GroupEpoch,
    pub topics_hash: u64,
    /// The new state of each changed member; `None` removes it.
    pub members: BTreeMap<Arc<str>, Option<Arc<ConsumerMember>>>,
    pub changed_at_ms: i64,
}

impl Partitions {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Number of partitions in the set.
    pub fn len(&self) -> usize {
        self.0.values().map(BTreeSet::len).sum()
    }

    pub fn contains(&self, tp: &TopicPartition) -> bool {
        self.0.get(&tp.topic).is_some_and(|of| of.contains(&tp.partition))
    }

    /// Adds a partition. Returns `false` if the set contained it already.
    pub fn insert(&mut self, tp: TopicPartition) -> bool {
        self.0.entry(tp.topic).or_default().insert(tp.partition)
    }

    /// All partitions in order.
    pub fn iter(&self) -> impl Iterator<Item = TopicPartition> + '_ {
        self.0.iter().flat_map(|(topic, of)| {
            of.iter().map(|partition| TopicPartition { topic: *topic, partition: *partition })
        })
    }

    /// All topics in order, each with its partitions (at least one).
    pub fn by_topic(&self) -> impl Iterator<Item = (TopicId, &BTreeSet<PartitionId>)> + '_ {
        self.0.iter().map(|(topic, of)| (*topic, of))
    }

    /// Splits the set into the partitions for which `keep` returns `true`, and the others.
    pub fn split(&self, mut keep: impl FnMut(&TopicPartition) -> bool) -> (Partitions, Partitions) {
        self.iter().partition(|tp| keep(tp))
    }

    pub fn intersects(&self, other: &Partitions) -> bool {
        self.0.iter().any(|(topic, of)| other.0.get(topic).is_some_and(|others| !of.is_disjoint(others)))
    }

    pub fn is_subset(&self, other: &Partitions) -> bool {
        self.0.iter().all(|(topic, of)| other.0.get(topic).is_some_and(|others| of.is_subset(others)))
    }
}

impl Extend<TopicPartition> for Partitions {
    fn extend<I: IntoIterator<Item = TopicPartition>>(&mut self, partitions: I) {
        for tp in partitions {
            self.insert(tp);
        }
    }
}

impl FromIterator<TopicPartition> for Partitions {
    fn from_iter<I: IntoIterator<Item = TopicPartition>>(partitions: I) -> Self {
        let mut set = Partitions::default();
        set.extend(partitions);
        set
    }
}

impl ConsumerMember {
    /// Whether the member speaks the classic protocol. Earlier releases did not record it.
    pub fn is_classic(&self) -> bool {
        self.assignor.as_deref() == Some(CLASSIC)
    }

    /// Partitions that no other member may have: assigned ones, and revoked ones that are not confirmed yet.
    pub fn owned(&self) -> impl Iterator<Item = TopicPartition> + '_ {
        self.assigned.iter().chain(self.revoking.iter())
    }

    /// Whether the member has reached the target of this epoch completely.
    pub fn is_at(&self, target_epoch: GroupEpoch) -> bool {
        self.epoch == target_epoch && self.revoking.is_empty() && self.assigned == self.target
    }
}

impl ConsumerGroup {
    /// Returns the group after a change, which [`ConsumerGroup::check`] must then validate.
    pub fn changed(&self, version: u64, change: &ConsumerGroupChange) -> ConsumerGroup {
        let mut members = self.members.clone();
        for (id, member) in &change.members {
            match member {
                Some(member) => members.insert(id.clone(), member.clone()),
                None => members.remove(id),
            };
        }
        ConsumerGroup {
            version,
            epoch: change.epoch,
            target_epoch: change.target_epoch,
            topics_hash: change.topics_hash,
            members,
            changed_at_ms: change.changed_at_ms,
            assigned_at: self.assigned_at.clone(),
        }
    }

    /// A group before its first member joins.
    pub fn empty() -> ConsumerGroup {
        ConsumerGroup {
            version: 0,
            epoch: GroupEpoch(0),
            target_epoch: GroupEpoch(0),
            topics_hash: 0,
            members: BTreeMap::new(),
            changed_at_ms: 0,
            assigned_at: AssignmentEpochs::default(),
        }
    }

    /// The member epoch since which a member has owned a partition without a break; `None` if it does not own it.
    pub fn owned_since(&self, id: &str, tp: TopicPartition) -> Option<GroupEpoch> {
        let member = self.members.get(id).filter(|member| !member.away)?;
        let earlier = self.assigned_at.get(id).and_then(|epochs| epochs.get(&tp).copied());
        (member.assigned.contains(&tp) || member.revoking.contains(&tp))
            .then_some(earlier.unwrap_or(member.epoch))
    }

    /// Whether every member has reached its target.
    pub fn is_stable(&self) -> bool {
        self.target_epoch == self.epoch && self.members.values().all(|m| m.away || m.is_at(self.target_epoch))
    }

    /// Returns the owner of each partition, or the partition that has two owners.
    pub fn owners(&self) -> Result<BTreeMap<TopicPartition, &Arc<str>>, TopicPartition> {
        let mut owners = BTreeMap::new();
        for (id, member) in &self.members {
            for tp in member.owned() {
                if owners.insert(tp, id).is_some() {
                    return Err(tp);
                }
            }
        }
        Ok(owners)
    }

    /// Checks the invariants. The error names the broken one.
    pub fn check(&self) -> Result<(), String> {
        if self.target_epoch > self.epoch {
            return Err("the target is ahead of the group".to_owned());
        }
        let mut instances = BTreeSet::new();
        for (id, member) in &self.members {
            if member.epoch > self.target_epoch || member.previous_epoch > member.epoch {
                return Err(format!("member {id} is ahead of the target, or of itself"));
            }
            if member.instance_id.as_ref().is_some_and(|instance| !instances.insert(instance)) {
                return Err(format!("the instance id of member {id} belongs to another member too"));
            }
            if member.away && member.instance_id.is_none() {
                return Err(format!("member {id} is away without an instance id"));
            }
        }
        self.owners().map_err(|tp| format!("partition {tp} has two owners"))?;
        Ok(())
    }
}
