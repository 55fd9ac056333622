//! Decides how this cluster follows the other one's topics, settings, access rules, quotas, users and schemas.
//!
//! * this file: which topics to create, grow, mark or delete
//! * [`settings`]: the settings of a copy
//! * [`access`]: which rules, quotas and users to add and remove
//! * [`schemas`]: the changes of a mirror's registry
//!
//! A copy that is deleted locally comes back. A topic that is missing remotely is marked once up to five brokers are
//! asked by name, most of them respond, and all responses agree. `--follow-deletes` deletes it after another 10 s. A
//! topic is marked as recreated if it has another id. Without ids (before Kafka 2.8), it is marked if it has fewer
//! partitions or returns after a gap; otherwise only the comparison of records notices that.
//!
//! A default of the other cluster is copied if it keeps more records than ours, or is another cleanup policy, timestamp
//! type or batch size. With `dedup.key`, a copy drops no record, and learns the keys as it appends.

pub mod access;
pub mod schemas;
pub mod settings;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use strandline_metadata::links::{Link, LinkKind, LinkRole, LinkState, LinkedTopic, Links, TopicMark};
use strandline_metadata::machine::check_topic_name;
use strandline_metadata::{Image, Topic};
use uuid::Uuid;

/// Prefixes of the topics in which brokers and their hosts keep their own state. A copy of the marker of a restore would
/// outlast the restore.
const INTERNAL_PREFIXES: [&str; 3] = ["__", "_redpanda.", "ingest.restoring"];
/// The topics of the ingest pipeline.
const INGEST_TOPICS: [&str; 7] = [
    "ingest.archive",
    "ingest.dlq",
    "ingest.events",
    "ingest.rejected",
    "ingest.resubmitted",
    "ingest.rules",
    "ingest.webhooks",
];

/// A topic as the other cluster shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteTopic {
    /// `None` before Kafka 2.8.
    pub id: Option<Uuid>,
    pub partitions: usize,
}

/// A topic's state in the link that another Strandline cluster has to this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteLinkState {
    /// The topic is a copy, or does not belong to that link.
    NoOrigin,
    Open,
    Returning,
}

/// The next step for a remote topic that has no linked local topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewTopicStep {
    /// Create a copy.
    Create,
    /// Another local topic has the name. An operator must delete or exclude it.
    Conflict,
    Ignore,
}

/// The next step for a linked topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkedTopicStep {
    /// Add partitions, up to this number.
    Grow(usize),
    /// Set or clear the mark.
    Mark(Option<TopicMark>),
    /// Record the topic's remote id.
    LearnId(Uuid),
    /// The topic is marked as deleted, is still missing remotely, and the link follows deletions.
    Delete,
}

/// Whether the link copies a topic of this name. Brokers' own topics must be named without a pattern.
pub fn selects(link: &Link, name: &str) -> bool {
    let is_internal = INTERNAL_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    let is_meant = !is_internal || link.topics.include.iter().any(|pattern| **pattern == *name);
    is_meant && link.topics.matches(name) && check_topic_name(name).is_ok()
}

/// Whether any Strandline cluster may create this topic for itself. A link to Kafka leaves such a local topic alone.
pub fn is_on_every_cluster(name: &str) -> bool {
    INGEST_TOPICS.contains(&name)
}

/// Whether the state that belongs to no topic comes from the remote cluster. It stops coming from Kafka at the cutover,
/// so that clearing out the old cluster changes nothing locally.
pub fn follows_access(image: &Image, link: &Link) -> bool {
    match link.kind {
        LinkKind::Kafka => {
            image.links.count_copies(&link.name) > 0 || image.links.count_origins(&link.name) == 0
        }
        LinkKind::Strandline => image.links.role(&link.name) == Some(LinkRole::Mirror),
    }
}

/// Returns the role to store. `remote` is the other cluster's role and number of copies, if its release has roles.
///
/// Both are primaries after a switch or a rejoin if the former primary keeps a topic that the other one never got. The
/// cluster that copies from the other one then gives way.
pub fn settled_role(
    links: &Links,
    link: &str,
    remote: Option<(Option<LinkRole>, usize)>,
) -> Option<LinkRole> {
    let own = links.role(link);
    let Some((role, copies)) = remote else { return links.role_by_topics(link).or(own) };
    match links.count_copies(link).cmp(&copies) {
        Ordering::Greater if role == own => Some(LinkRole::Mirror),
        Ordering::Less if role == own => Some(LinkRole::Primary),
        _ => own,
    }
}

/// Decides about a selected remote topic that is not in this cluster's link. `remote_state` is `None` for a link to
/// Kafka.
pub fn join(name: &str, exists_locally: bool, remote_state: Option<RemoteLinkState>) -> NewTopicStep {
    match (remote_state, exists_locally) {
        // The remote copy of a topic that was deleted locally must not bring that topic back.
        (Some(RemoteLinkState::NoOrigin), _) => NewTopicStep::Ignore,
        (_, false) => NewTopicStep::Create,
        (None, true) if is_on_every_cluster(name) => NewTopicStep::Ignore,
        (_, true) => NewTopicStep::Conflict,
    }
}

/// Whether the catalog watches a linked topic: records come from the remote topic, or go to one that is known to exist.
pub fn is_watched(image: &Image, topic: &Topic, linked: &LinkedTopic) -> bool {
    let has_existed = linked.remote_id.is_some() || !linked.opened_at.is_empty();
    linked.state.pulls() || image.links.pushes(topic.id) && has_existed
}

/// Whether a step for this view would stop or delete the topic without an id that proves it. One broker's view may be
/// outdated, so the caller asks the others first.
pub fn needs_confirmation(
    link: &Link,
    topic: &Topic,
    linked: &LinkedTopic,
    remote: Option<RemoteTopic>,
) -> bool {
    match follow(link, topic, linked, remote) {
        Some(LinkedTopicStep::Delete | LinkedTopicStep::Mark(Some(TopicMark::Deleted))) => true,
        Some(LinkedTopicStep::Mark(Some(TopicMark::Recreated))) => {
            remote.and_then(|remote| remote.id).is_none()
        }
        _ => false,
    }
}

/// Decides about a watched topic. `remote` is `None` if it does not exist remotely.
pub fn follow(
    link: &Link,
    topic: &Topic,
    linked: &LinkedTopic,
    remote: Option<RemoteTopic>,
) -> Option<LinkedTopicStep> {
    use TopicMark::{Deleted, Recreated, Stopped};
    let mark =
        |next: TopicMark| (linked.mark.as_ref() != Some(&next)).then_some(LinkedTopicStep::Mark(Some(next)));
    if matches!(linked.mark, Some(Stopped(_))) {
        return None;
    }
    let Some(remote) = remote else {
        let may_delete = link.follow_deletes && linked.state == LinkState::Copying;
        return mark(Deleted).or(may_delete.then_some(LinkedTopicStep::Delete));
    };
    let partitions = topic.partitions as usize;
    let was_gone = matches!(linked.mark, Some(Deleted | Recreated));
    match (linked.remote_id, remote.id) {
        (Some(known), Some(id)) if known != id => return mark(Recreated),
        // The mark came from an outdated view.
        (Some(_), Some(_)) if was_gone => return Some(LinkedTopicStep::Mark(None)),
        (Some(_), Some(_)) => {}
        _ if was_gone || linked.state.pulls() && remote.partitions < partitions => return mark(Recreated),
        (None, Some(id)) if linked.state.pulls() => return Some(LinkedTopicStep::LearnId(id)),
        _ => {}
    }
    (linked.state.pulls() && remote.partitions > partitions)
        .then_some(LinkedTopicStep::Grow(remote.partitions))
}
