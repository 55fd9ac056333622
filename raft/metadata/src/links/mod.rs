//! Links to other clusters, and the topics and groups that belong to them.
//!
//! Commands that replace a link or a linked topic carry `seen`, the index of the proposer's image, and are
//! `Outdated` if the item has changed since. The proposer then reads it again.
//!
//! The commands with which a link deletes a copy or changes its settings carry it too, so they cannot reach a topic
//! that has opened meanwhile. A command that opens a topic can also name the leader epochs in which the log ends were
//! read. `CreateLinkedTopic` creates and links a topic in one step, before any client can write.
//!
//! The tables exist from metadata version 7 on, unless the cluster never had a link. Their *notes* are the ACLs, quotas
//! and users that were copied from the other cluster, and the link's changes to that cluster. The type of stored
//! passwords and keys has no `Display`, and its `Debug` hides the text. A recovery pauses every link, because copying
//! into a topic that has opened since would cut the records that clients wrote.

mod follow;
mod link;
mod rejection;
mod topic;

pub use follow::{LinkChange, LinkRole, SKIPPED_SCHEMA_IDS, SchemaStep};
pub use link::{
    DEFAULT_QUIET_MS, Link, LinkKind, LinkLogin, LinkSasl, LinkTls, MAX_LINK_BYTES, MAX_LINK_NAME_BYTES,
    NameFilter, Secret,
};
pub use rejection::LinkRejection;
pub use topic::{LinkState, LinkTopicChange, LinkedTopic, MAX_MARK_BYTES, MAX_SKIPPED, Rewind, TopicMark};

use crate::access::{Acl, MAX_ACCESS_NAME_BYTES};
use crate::image::Image;
use crate::quotas::{self, QuotaEntity};
use crate::registry::Subject;
use crate::rejection::Rejection;
use crate::version::MetadataVersion;
use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_record::{Offset, PartitionId, TopicId, TopicPartition};
use uuid::Uuid;

/// Most links of a cluster.
pub const MAX_LINKS: usize = 16;
/// Most notes of one link.
pub const MAX_NOTES: usize = 400_000;
/// Most topics, groups or notes in one command.
pub const MAX_LINK_CHANGES: usize = 10_000;

/// Everything that is agreed about links. Only `machine::apply` and the state store change the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Links {
    pub by_name: Map<Arc<str>, Arc<Link>>,
    pub topics: Map<TopicId, Arc<LinkedTopic>>,
    /// Link and id of each group that runs on this cluster, with the Raft index at which it moved. All others run
    /// remotely.
    pub groups: Map<(Arc<str>, Arc<str>), u64>,
    pub rewinds: Map<TopicPartition, Rewind>,
    /// By link; no set is empty.
    pub notes: Map<Arc<str>, Set<LinkNote>>,
    /// Raft index at which a link was last deleted or a topic last left one, so that a late command cannot undo that.
    pub removed_at: u64,
}

/// A fact about a link, or a change that it has made on either side and may have to undo. Add the note before making the
/// change, and remove it after undoing the change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LinkNote {
    /// This access rule came from the remote cluster.
    Rule(Acl),
    /// The quotas of this entity came from the remote cluster.
    Quota(QuotaEntity),
    /// The credentials of this user came from the remote cluster.
    User(Arc<str>),
    /// `delete.retention.ms` of this topic was raised remotely. `before`: the topic's own value, if it had one.
    HeldDeletes { topic: Arc<str>, before: Option<Arc<str>> },
    /// A rule that denies writes to this topic was added remotely.
    Fence { topic: Arc<str> },
    /// The role of this cluster. This note and the following ones need metadata version 8.
    Role(LinkRole),
    /// This topic was deleted here while it was open, so the one there is not copied again. Without an id, the name counts.
    DeletedHere { topic: Arc<str>, id_there: Option<Uuid> },
    /// The mirror follows this context of the primary's registry.
    Context(Arc<str>),
    /// A promotion has skipped these schema ids.
    SkippedIds { context: Arc<str>, first: u32, last: u32 },
    /// These offsets were deleted before they were copied. `is_back`: on the way back.
    Missed { topic: TopicId, partition: PartitionId, from: Offset, to: Offset, is_back: bool },
    /// A group's committed offsets on both sides when the link last compared them; -1 for none. `is_sent`: the link has
    /// written the one there.
    Offset { group: Arc<str>, partition: TopicPartition, there: Offset, here: Offset, is_sent: bool },
    /// The settings of this group came from the remote cluster. Needs metadata version 10.
    GroupConfigs(Arc<str>),
    /// The members of this role came from the remote cluster. Needs metadata version 15.
    AccessRole(Arc<str>),
}

/// Keys of [`Links`] that changed. A change of a topic's state also names its partitions in `Delta::partitions`, and
/// so does a new rewind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinksDelta {
    pub links: BTreeSet<Arc<str>>,
    pub topics: BTreeSet<TopicId>,
    /// Link and group.
    pub groups: BTreeSet<(Arc<str>, Arc<str>)>,
    pub rewinds: BTreeSet<TopicPartition>,
    /// Link and note.
    pub notes: BTreeSet<(Arc<str>, LinkNote)>,
}

impl Links {
    /// Whether the cluster has no link.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub fn get(&self, name: &str) -> Option<&Arc<Link>> {
        self.by_name.get(name)
    }

    /// Returns the link, or the rejection for an unknown name.
    pub fn find(&self, name: &str) -> Result<&Arc<Link>, LinkRejection> {
        self.get(name).ok_or_else(|| LinkRejection::UnknownLink(name.into()))
    }

    /// All links, in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Link>> {
        self.by_name.values()
    }

    pub fn topic(&self, id: TopicId) -> Option<&Arc<LinkedTopic>> {
        self.topics.get(&id)
    }

    /// The state of a topic; `None` if it belongs to no link.
    pub fn state(&self, id: TopicId) -> Option<LinkState> {
        self.topic(id).map(|topic| topic.state)
    }

    /// The link of a topic, with the topic's place in it.
    pub fn of_topic(&self, id: TopicId) -> Option<(&Arc<Link>, &Arc<LinkedTopic>)> {
        let topic = self.topic(id)?;
        Some((self.get(&topic.link)?, topic))
    }

    /// The topics of one link, in the order of their ids.
    pub fn topics_of<'a>(&'a self, link: &'a str) -> impl Iterator<Item = (TopicId, &'a Arc<LinkedTopic>)> {
        self.topics.iter().filter(move |(_, topic)| *topic.link == *link).map(|(id, topic)| (*id, topic))
    }

    /// Whether the topic's state is copying or closing. Pauses and marks do not count here.
    pub fn pulls(&self, id: TopicId) -> bool {
        self.state(id).is_some_and(LinkState::pulls)
    }

    /// Whether the topic's records go back with Produce: it is open or returning, its link leads to Kafka, and both
    /// have a way back. Pauses and marks do not count here.
    pub fn pushes(&self, id: TopicId) -> bool {
        self.of_topic(id).is_some_and(|(link, topic)| {
            link.kind == LinkKind::Kafka && link.way_back && topic.way_back && !topic.state.pulls()
        })
    }

    /// Whether this link exchanges the topic's committed offsets. Of two Strandline clusters only the closed side
    /// does: every group is at home on the open one.
    pub fn shares_offsets(&self, link: &str, id: TopicId) -> bool {
        self.of_topic(id).is_some_and(|(own, topic)| {
            *own.name == *link && !topic.is_stopped() && (own.kind == LinkKind::Kafka || topic.state.pulls())
        })
    }

    /// Whether the group has moved to this cluster, so that its offsets are sent to the remote one and not copied from
    /// it.
    pub fn runs_here(&self, link: &Arc<str>, group: &Arc<str>) -> bool {
        self.groups.contains_key(&(link.clone(), group.clone()))
    }

    /// The groups of a link that run here, in the order of their ids.
    pub fn groups_here<'a>(&'a self, link: &'a Arc<str>) -> impl Iterator<Item = &'a Arc<str>> {
        let from = self.groups.range((link.clone(), Arc::<str>::from(""))..);
        from.take_while(move |((own, _), _)| own == link).map(|((_, group), _)| group)
    }

    /// The cut that the partition's leader may still have to carry out.
    pub fn rewind(&self, tp: TopicPartition) -> Option<Rewind> {
        self.rewinds.get(&tp).copied()
    }

    /// The notes of one link, in their order.
    pub fn notes_of<'a>(&'a self, link: &str) -> impl Iterator<Item = &'a LinkNote> + use<'a> {
        self.notes.get(link).into_iter().flat_map(|notes| notes.iter())
    }

    pub fn has_note(&self, link: &str, note: &LinkNote) -> bool {
        self.notes.get(link).is_some_and(|notes| notes.contains(note))
    }

    /// Adds (`is_present`) or removes a note.
    pub fn set_note(&mut self, link: &Arc<str>, note: &LinkNote, is_present: bool) {
        let notes = self.notes.get(link).cloned().unwrap_or_default();
        let notes = if is_present { notes.insert(note.clone()) } else { notes.remove(note) };
        match notes.is_empty() {
            true => drop(self.notes.remove_mut(link)),
            false => self.notes.insert_mut(link.clone(), notes),
        }
    }
}

impl LinkNote {
    /// The metadata version that introduced the variant.
    pub fn since(&self) -> MetadataVersion {
        match self {
            Self::Rule(acl) if acl.role().is_some() => MetadataVersion::V15,
            Self::Rule(_)
            | Self::Quota(_)
            | Self::User(_)
            | Self::HeldDeletes { .. }
            | Self::Fence { .. } => MetadataVersion::V7,
            Self::Role(_)
            | Self::DeletedHere { .. }
            | Self::Context(_)
            | Self::SkippedIds { .. }
            | Self::Missed { .. }
            | Self::Offset { .. } => MetadataVersion::V8,
            Self::GroupConfigs(_) => MetadataVersion::V10,
            Self::AccessRole(_) => MetadataVersion::V15,
        }
    }

    /// Checks the lengths of the names.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let fits = |name: &Arc<str>| name.len() <= MAX_ACCESS_NAME_BYTES;
        match self {
            LinkNote::Rule(acl) => acl.check(),
            LinkNote::AccessRole(name) => crate::roles::check_role_name(name),
            LinkNote::Quota(entity) => quotas::check(entity, &BTreeMap::new()),
            LinkNote::User(name) | LinkNote::Fence { topic: name } if fits(name) => Ok(()),
            LinkNote::HeldDeletes { topic, before } if fits(topic) && before.iter().all(fits) => Ok(()),
            LinkNote::DeletedHere { topic, .. } if fits(topic) => Ok(()),
            LinkNote::Context(context) | LinkNote::SkippedIds { context, .. } => {
                Subject::new(context.clone(), "").check_scope().map_err(Rejection::Invalid)
            }
            LinkNote::Offset { group, .. } | LinkNote::GroupConfigs(group) => {
                crate::machine::check_group_id(group).map_err(Rejection::InvalidName)
            }
            LinkNote::Role(_) | LinkNote::Missed { .. } => Ok(()),
            _ => Err(Rejection::Invalid(format!("a name has at most {MAX_ACCESS_NAME_BYTES} bytes"))),
        }
    }
}

impl Image {
    /// Whether the group has members of any protocol, or pending offsets of a transaction.
    pub fn is_group_in_use(&self, id: &Arc<str>) -> bool {
        self.groups.get(id).is_some_and(|group| !group.members.is_empty())
            || self.consumer_groups.get(id).is_some_and(|group| !group.members.is_empty())
            || self.share_group(id).is_some_and(|group| !group.members.is_empty())
            || self.transactions.pending_offsets(id).next().is_some()
    }

    /// Checks that clients may write to the topic: it is open, or belongs to no link.
    pub fn check_writable(&self, id: TopicId) -> Result<(), LinkRejection> {
        let Some(linked) = self.links.topic(id).filter(|linked| linked.state != LinkState::Open) else {
            return Ok(());
        };
        let topic = self.topics.get(&id).map(|topic| topic.name.clone()).unwrap_or_default();
        Err(linked.state.refusal(topic, linked.link.clone()))
    }

    /// Checks that everything in `links` refers to links, topics and partitions that exist.
    pub(crate) fn check_links(&self) -> Result<(), String> {
        let Links { by_name, topics, groups, rewinds, notes, .. } = &self.links;
        if let Some((name, _)) = by_name.iter().find(|(name, link)| link.name != **name) {
            return Err(format!("link {name} is stored under another name"));
        }
        let of_topics = topics.values().map(|topic| &topic.link);
        let mut named = of_topics.chain(groups.keys().map(|(link, _)| link)).chain(notes.keys());
        if let Some(name) = named.find(|name| !by_name.contains_key(*name)) {
            return Err(format!("a topic, group or note of link {name}, which does not exist"));
        }
        if let Some(id) = topics.keys().find(|id| !self.topics.contains_key(id)) {
            return Err(format!("linked topic {id} does not exist"));
        }
        let has_begun = |tp: TopicPartition, rewind: &Rewind| {
            self.partition(tp).is_some_and(|partition| partition.unclean_epoch >= rewind.leader_epoch)
        };
        match rewinds.iter().find(|(tp, rewind)| !has_begun(**tp, rewind)) {
            Some((tp, _)) => Err(format!("the rewind of {tp} names no epoch of that partition")),
            None => Ok(()),
        }
    }
}

impl LinksDelta {
    pub fn is_empty(&self) -> bool {
        self.key_count() == 0
    }

    pub(crate) fn key_count(&self) -> usize {
        self.links.len() + self.topics.len() + self.groups.len() + self.rewinds.len() + self.notes.len()
    }

    /// Adds the changes of a later delta.
    pub fn merge(&mut self, other: LinksDelta) {
        self.links.extend(other.links);
        self.topics.extend(other.topics);
        self.groups.extend(other.groups);
        self.rewinds.extend(other.rewinds);
        self.notes.extend(other.notes);
    }
}
