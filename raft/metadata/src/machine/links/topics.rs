//! SetLinkTopics and CreateLinkedTopic, and the rules that links add to other commands about topics.

use super::{check_count, check_seen, follow, groups, set_note};
use crate::command::{Rejection, Response};
use crate::image::{Delta, Image, Topic};
use crate::links::{
    LinkKind, LinkNote, LinkRejection, LinkState, LinkTopicChange, LinkedTopic, MAX_MARK_BYTES, MAX_SKIPPED,
    TopicMark,
};
use crate::machine::store::{CommandResult, existing_partition, find_partition, put_partition, stale};
use crate::machine::{MAX_TOPIC_PARTITIONS, transactions};
use crate::version::{LINK_DELETIONS_SINCE, LINK_ROLES_SINCE};
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_record::{LeaderEpoch, PartitionId, TopicId, TopicPartition};

pub(in crate::machine) fn set_topics(
    image: &mut Image,
    link: &Arc<str>,
    changes: &[LinkTopicChange],
    seen: u64,
    delta: &mut Delta,
) -> CommandResult {
    let kind = image.links.find(link)?.kind;
    check_count(changes.len())?;
    if changes.iter().map(|change| change.topic).collect::<BTreeSet<_>>().len() < changes.len() {
        return Err(Rejection::Invalid("a topic is named twice".to_owned()));
    }
    changes.iter().try_for_each(|change| check_change(image, link, change, seen))?;
    let becoming = |is_meant: fn(LinkState) -> bool| -> BTreeSet<TopicId> {
        let is_new = |change: &&LinkTopicChange| {
            let next = change.next.as_ref().map(|next| next.state);
            next.is_some_and(is_meant) && !image.links.state(change.topic).is_some_and(is_meant)
        };
        changes.iter().filter(is_new).map(|change| change.topic).collect()
    };
    check_no_transactions(image, &becoming(LinkState::pulls))?;
    let returning = becoming(|state| state == LinkState::Returning);
    transactions::abort_in_topics(image, &returning, delta)?;

    let before = image.links.clone();
    for LinkTopicChange { topic, next, .. } in changes {
        if image.links.state(*topic) != next.as_ref().map(|next| next.state) {
            raise_leader_epochs(image, *topic, delta);
        }
        put(image, *topic, next.as_ref(), delta);
    }
    if kind == LinkKind::Strandline && image.metadata_version >= LINK_ROLES_SINCE {
        follow::turn_role(image, &before, link, changes, delta);
    }
    if kind == LinkKind::Strandline && !image.links.topics_of(link).any(|(_, topic)| topic.state.pulls()) {
        groups::remove_all(image, link, delta);
    }
    Ok(Response::Done)
}

fn check_change(
    image: &Image,
    link: &Arc<str>,
    change: &LinkTopicChange,
    seen: u64,
) -> Result<(), Rejection> {
    let topic = image.topics.get(&change.topic).ok_or(Rejection::UnknownTopic)?;
    let before = image.links.topic(topic.id);
    if let Some(other) = before.into_iter().map(|b| &**b).chain(&change.next).find(|t| t.link != *link) {
        return Err(LinkRejection::OtherLink { topic: topic.name.clone(), link: other.link.clone() }.into());
    }
    check_seen(before.map_or(image.links.removed_at, |before| before.changed), seen)?;
    check_epochs(image, topic, &change.leader_epochs)?;
    let Some(next) = &change.next else { return Ok(()) };
    if let Some(before) = before.filter(|before| !before.state.may_become(next.state)) {
        let topic = topic.name.clone();
        let from = before.state;
        let to = next.state;
        return Err(LinkRejection::WrongState { topic, from, to }.into());
    }
    check_limits(next)
}

fn check_epochs(image: &Image, topic: &Topic, epochs: &[LeaderEpoch]) -> Result<(), Rejection> {
    if !epochs.is_empty() && epochs.len() != topic.partitions as usize {
        return Err(Rejection::PartitionCountChanged(topic.partitions));
    }
    for (tp, epoch) in partitions(topic).zip(epochs) {
        let partition = existing_partition(image, tp)?;
        if partition.leader_epoch != *epoch {
            return Err(stale(partition));
        }
    }
    Ok(())
}

fn check_limits(topic: &LinkedTopic) -> Result<(), Rejection> {
    if topic.skipped.len() > MAX_SKIPPED {
        return Err(Rejection::Invalid(format!("at most {MAX_SKIPPED} batches of a topic can be skipped")));
    }
    if matches!(&topic.mark, Some(TopicMark::Stopped(reason)) if reason.len() > MAX_MARK_BYTES) {
        return Err(Rejection::Invalid(format!("the reason for a stop has at most {MAX_MARK_BYTES} bytes")));
    }
    if topic.opened_at.len().max(topic.handed_over_at.len()) > MAX_TOPIC_PARTITIONS {
        return Err(Rejection::Invalid(format!("a topic has at most {MAX_TOPIC_PARTITIONS} log ends")));
    }
    Ok(())
}

/// Refuses topics that await a marker: it would take an offset that the other side gives to a record.
fn check_no_transactions(image: &Image, topics: &BTreeSet<TopicId>) -> Result<(), Rejection> {
    let open = image.transactions.open().flat_map(|(_, _, open)| open.partitions.iter().copied());
    let mut waiting = open.chain(image.transactions.all_closing().map(|(tp, _)| tp));
    match waiting.find(|tp| topics.contains(&tp.topic)).and_then(|tp| image.topics.get(&tp.topic)) {
        Some(topic) => Err(LinkRejection::TransactionsOpen(topic.name.clone()).into()),
        None => Ok(()),
    }
}

/// Starts a new leader epoch in every partition. A leader that has not seen the topic's new state then gets nothing
/// acknowledged by a follower that has.
fn raise_leader_epochs(image: &mut Image, id: TopicId, delta: &mut Delta) {
    let topic = image.topics.get(&id).expect("checked with the change").clone();
    for tp in partitions(&topic) {
        let mut partition = find_partition(image, tp).expect("a topic has its partitions");
        partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
        put_partition(image, tp, partition, delta);
    }
}

/// Creates a topic with `create` and links it. A repeated proposal changes nothing.
pub(in crate::machine) fn create_topic(
    image: &mut Image,
    id: TopicId,
    linked: &LinkedTopic,
    seen: u64,
    delta: &mut Delta,
    create: impl FnOnce(&mut Image, &mut Delta) -> CommandResult,
) -> CommandResult {
    if image.topics.contains_key(&id) {
        return create(image, delta);
    }
    check_seen(image.links.find(&linked.link)?.changed, seen)?;
    check_limits(linked)?;
    let created = create(image, delta)?;
    put(image, id, Some(linked), delta);
    Ok(created)
}

/// Forgets a topic that is being deleted.
pub(in crate::machine) fn remove_topic(image: &mut Image, topic: &Topic, delta: &mut Delta) {
    if image.metadata_version >= LINK_DELETIONS_SINCE {
        note_deletion(image, topic, delta);
    }
    let link = image.links.topic(topic.id).map(|linked| linked.link.clone());
    put(image, topic.id, None, delta);
    if let Some(link) = link {
        follow::complete_promotion(image, &link, delta);
    }
    for tp in partitions(topic) {
        if image.links.rewinds.remove_mut(&tp) {
            delta.links.rewinds.insert(tp);
        }
    }
}

/// Drops the notes about a topic's records, and keeps an open topic from being copied again.
fn note_deletion(image: &mut Image, topic: &Topic, delta: &mut Delta) {
    let before = image.links.clone();
    let Some((link, linked)) = before.of_topic(topic.id) else { return };
    let is_own = |note: &&LinkNote| matches!(note, LinkNote::Missed { topic: id, .. } if *id == topic.id);
    for note in before.notes_of(&link.name).filter(is_own) {
        set_note(image, &link.name, note.clone(), false, delta);
    }
    // In a mirror, a topic without an id there has never been open there.
    if !linked.state.pulls() && (link.kind == LinkKind::Kafka || linked.remote_id.is_some()) {
        let note = LinkNote::DeletedHere { topic: topic.name.clone(), id_there: linked.remote_id };
        set_note(image, &link.name, note, true, delta);
    }
}

/// Refuses a change that only the other side may make to a topic that pulls.
pub(in crate::machine) fn refuse_copy(image: &Image, id: TopicId) -> Result<(), Rejection> {
    if image.links.pulls(id) {
        image.check_writable(id)?;
    }
    Ok(())
}

/// Checks that the topic exists and pulls.
pub(in crate::machine) fn check_pulls(image: &Image, id: TopicId) -> Result<(), Rejection> {
    let topic = image.topics.get(&id).ok_or(Rejection::UnknownTopic)?;
    if image.links.pulls(id) { Ok(()) } else { Err(LinkRejection::NotCopied(topic.name.clone()).into()) }
}

/// Checks that the topic pulls, and that neither it nor its link has changed after `seen`.
pub(in crate::machine) fn check_same_copy(image: &Image, id: TopicId, seen: u64) -> Result<(), Rejection> {
    check_pulls(image, id)?;
    check_seen(image.links.of_topic(id).map_or(0, |(link, topic)| link.changed.max(topic.changed)), seen)
}

/// Stores a topic's place in its link, or removes it.
pub(super) fn put(image: &mut Image, id: TopicId, next: Option<&LinkedTopic>, delta: &mut Delta) {
    match next {
        Some(next) => {
            image.links.topics.insert_mut(id, Arc::new(LinkedTopic { changed: image.index, ..next.clone() }));
        }
        None if image.links.topics.remove_mut(&id) => image.links.removed_at = image.index,
        None => return,
    }
    delta.links.topics.insert(id);
}

fn partitions(topic: &Topic) -> impl Iterator<Item = TopicPartition> + use<> {
    let id = topic.id;
    (0..topic.partitions).map(move |number| TopicPartition { topic: id, partition: PartitionId(number) })
}
