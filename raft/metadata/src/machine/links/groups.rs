//! SetLinkGroups, CopyOffsets, and the copies of progress.

use super::{check_count, check_seen};
use crate::command::{Rejection, Response};
use crate::image::{CommitOrigin, CommittedOffset, Delta, Image};
use crate::links::LinkRejection;
use crate::machine::store::CommandResult;
use crate::machine::{MAX_GROUPS, check_group_id, offsets, share};
use std::sync::Arc;
use strandline_record::TopicPartition;

pub(in crate::machine) fn set_groups(
    image: &mut Image,
    link: &Arc<str>,
    (local, remote): (&[Arc<str>], &[Arc<str>]),
    delta: &mut Delta,
) -> CommandResult {
    image.links.find(link)?;
    check_count(local.len() + remote.len())?;
    local.iter().try_for_each(|group| check_group_id(group)).map_err(Rejection::InvalidName)?;
    if remote.iter().any(|group| image.is_group_in_use(group)) {
        return Err(Rejection::GroupNotEmpty);
    }
    let new = local.iter().filter(|group| !image.links.runs_here(link, group)).count();
    if new > 0 && image.links.groups.size() + new > MAX_GROUPS {
        return Err(Rejection::TooManyGroups(format!(
            "at most {MAX_GROUPS} groups can move to this cluster"
        )));
    }
    remote.iter().for_each(|group| remove(image, (link.clone(), group.clone()), delta));
    for group in local {
        let key = (link.clone(), image.intern_group_id(group));
        image.links.groups.insert_mut(key.clone(), image.index);
        delta.links.groups.insert(key);
    }
    Ok(Response::Done)
}

pub(in crate::machine) fn copy_offsets(
    image: &mut Image,
    link: &Arc<str>,
    group: &Arc<str>,
    copied: &[(TopicPartition, CommittedOffset)],
    seen: u64,
    delta: &mut Delta,
) -> CommandResult {
    image.links.find(link)?;
    check_group_id(group).map_err(Rejection::InvalidName)?;
    if image.links.runs_here(link, group) || image.is_group_in_use(group) {
        return Err(LinkRejection::GroupRunsHere(group.clone()).into());
    }
    let changed = |tp| image.committed_offset(group, tp).map_or(0, |offset| offset.origin.index);
    let shared = select_shared(image, link, copied, seen, changed)?;
    image.check_not_share_group(group)?;
    offsets::check_offsets(image.metadata_version, &shared)?;
    offsets::check_capacity(image, group, &shared)?;
    let group = image.intern_group_id(group);
    let origin = CommitOrigin { index: image.index, ..CommitOrigin::default() };
    for (tp, offset) in shared {
        // An epoch of the other cluster may be above ours, and a consumer would wait for it forever.
        offsets::store(image, &group, tp, CommittedOffset { leader_epoch: None, origin, ..offset }, delta);
    }
    Ok(Response::Done)
}

pub(super) fn copy_progress(
    image: &mut Image,
    (link, group): (&Arc<str>, &Arc<str>),
    copied: &share::Positions,
    seen: u64,
    wall_ms: i64,
    delta: &mut Delta,
) -> CommandResult {
    let changed = |tp| image.share_progress(group, tp).map_or(0, |progress| progress.changed);
    let shared = select_shared(image, link, copied, seen, changed)?;
    let mut topics = shared.iter().filter_map(|(tp, _)| image.topics.get(&tp.topic));
    if image.share_group(group).is_some_and(|local| topics.any(|topic| local.subscribes_to(&topic.name))) {
        return Err(LinkRejection::GroupRunsHere(group.clone()).into());
    }
    if !shared.is_empty() {
        share::set_positions(image, group, &shared, wall_ms, true, delta)?;
        share::remove_if_unused(image, group, delta);
    }
    Ok(Response::Done)
}

/// Returns the items of the partitions that the link exchanges, unless one has changed after `seen`.
/// `changed` gives the Raft index of the group's last change in a partition.
fn select_shared<T: Clone>(
    image: &Image,
    link: &str,
    copied: &[(TopicPartition, T)],
    seen: u64,
    changed: impl Fn(TopicPartition) -> u64,
) -> Result<Vec<(TopicPartition, T)>, Rejection> {
    let is_shared =
        |tp: &TopicPartition| image.partitions.contains_key(tp) && image.links.shares_offsets(link, tp.topic);
    let shared: Vec<_> = copied.iter().filter(|(tp, _)| is_shared(tp)).cloned().collect();
    for (tp, _) in &shared {
        check_seen(image.links.topic(tp.topic).map_or(0, |topic| topic.changed), seen)?;
        check_seen(changed(*tp), seen)?;
    }
    Ok(shared)
}

/// Forgets groups that came here at index `until` or before, and of which nothing is left.
pub(in crate::machine) fn expire_groups(image: &mut Image, until: u64, delta: &mut Delta) {
    let exists = |group: &Arc<str>| {
        image.groups.contains_key(group)
            || image.consumer_groups.contains_key(group)
            || image.share_groups.contains_key(group)
            || image.group_offsets(group).next().is_some()
            || image.is_group_in_use(group)
    };
    let gone = image.links.groups.iter().filter(|((_, group), came)| **came <= until && !exists(group));
    for key in gone.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
        remove(image, key, delta);
    }
}

/// Empties the link's list of groups that run here.
pub(super) fn remove_all(image: &mut Image, link: &Arc<str>, delta: &mut Delta) {
    for group in image.links.groups_here(link).cloned().collect::<Vec<_>>() {
        remove(image, (link.clone(), group), delta);
    }
}

fn remove(image: &mut Image, key: (Arc<str>, Arc<str>), delta: &mut Delta) {
    if image.links.groups.remove_mut(&key) {
        delta.links.groups.insert(key);
    }
}
