//! The commands about share groups. [`Command`](crate::Command) documents their preconditions.
//!
//! AlterGroupConfigs and AlterShareGroup are here, with the deletion and expiry of groups.

mod progress;

pub(super) use progress::{Positions, add_partitions, cut, remove_partition, reset, save, set_positions};

use super::groups::{self, MAX_GROUP_BYTES, MAX_GROUPS};
use super::store::CommandResult;
use crate::command::{Rejection, Response};
use crate::configs::TopicSettings;
use crate::group_bytes::share_cost;
use crate::image::{Delta, Image};
use crate::share::{
    GroupConfigs, LASTING_QUEUES_SINCE, MAX_PROGRESS_BYTES, ShareGroup, ShareGroupChange, ShareStart,
    altered_group_configs,
};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) fn alter_configs(
    image: &mut Image,
    id: &Arc<str>,
    set: &GroupConfigs,
    unset: &BTreeSet<Arc<str>>,
    delta: &mut Delta,
) -> CommandResult {
    groups::check_group_id(id).map_err(Rejection::InvalidName)?;
    let before = image.group_configs.get(id).cloned().unwrap_or_default();
    let next = altered_group_configs(&before, set, unset)?;
    image.check_group_keys(set.keys().chain(unset))?;
    if next == *before {
        return Ok(Response::Done);
    }
    if before.is_empty() && image.group_configs.size() >= MAX_GROUPS {
        return Err(Rejection::Invalid(format!(
            "{MAX_GROUPS} groups have settings, which is the limit; remove those of unused groups"
        )));
    }
    if next.is_empty() {
        image.group_configs.remove_mut(id);
    } else {
        image.group_configs.insert_mut(id.clone(), Arc::new(next));
    }
    delta.group_configs.insert(id.clone());
    Ok(Response::Done)
}

pub(super) fn alter_group(
    image: &mut Image,
    id: &Arc<str>,
    expected: Option<u64>,
    change: &ShareGroupChange,
    delta: &mut Delta,
) -> CommandResult {
    groups::check_group_id(id).map_err(Rejection::InvalidName)?;
    image.check_not_consumer_group(id)?;
    let before = image.share_group(id).cloned();
    let version = before.as_ref().map(|group| group.version);
    if version != expected {
        return Err(Rejection::StaleGroupVersion(version));
    }
    let next = changed(&before.unwrap_or_default(), change, image.index).map_err(Rejection::Invalid)?;
    groups::check_capacity(image, id)?;
    groups::check_bytes(image, id, share_cost(id, &next), MAX_GROUP_BYTES)?;
    if expected.is_none() {
        check_room(image, 1)?;
        let mut defaults = change.defaults.clone();
        defaults.retain(|key, _| image.group_configs.get(id).is_none_or(|own| !own.contains_key(key)));
        alter_configs(image, id, &defaults, &BTreeSet::new(), delta)?;
    }
    image.put_share_group(id.clone(), Arc::new(next));
    delta.groups.insert(id.clone());
    Ok(Response::Done)
}

fn changed(before: &ShareGroup, change: &ShareGroupChange, version: u64) -> Result<ShareGroup, String> {
    if change.epoch < before.epoch {
        return Err("the epoch of the group would decrease".to_owned());
    }
    let mut members = before.members.clone();
    for (id, member) in &change.members {
        match member {
            Some(member) if member.epoch > change.epoch => {
                return Err(format!("member {id} is ahead of the group"));
            }
            Some(member) => members.insert(id.clone(), member.clone()),
            None => members.remove(id),
        };
    }
    Ok(ShareGroup { version, epoch: change.epoch, members, changed_at_ms: change.changed_at_ms })
}

/// Checks that progress may use `more` further bytes.
fn check_room(image: &Image, more: u64) -> Result<(), Rejection> {
    if more == 0 || image.progress.bytes() + more <= MAX_PROGRESS_BYTES {
        return Ok(());
    }
    let limit = MAX_PROGRESS_BYTES >> 20;
    Err(Rejection::TooManyGroups(format!(
        "the progress of share groups has reached its limit of {limit} MiB"
    )))
}

/// Deletes a share group without members, and its progress.
pub(super) fn delete(image: &mut Image, id: &Arc<str>, delta: &mut Delta) -> CommandResult {
    if image.is_group_in_use(id) {
        return Err(Rejection::GroupNotEmpty);
    }
    for (tp, _) in image.progress.clone().of_group(id) {
        progress::put(image, id, tp, None, delta);
    }
    remove_if_unused(image, id, delta);
    Ok(Response::Done)
}

/// Removes a share group that has neither members nor progress.
pub(super) fn remove_if_unused(image: &mut Image, id: &Arc<str>, delta: &mut Delta) {
    let is_empty = image.share_group(id).is_some_and(|group| group.members.is_empty());
    if is_empty && image.progress.of_group(id).next().is_none() {
        image.remove_group(id);
        delta.groups.insert(id.clone());
    }
}

/// Removes groups without members and progress that have not changed after Raft index `until`.
///
/// Progress does not expire, because the metadata does not know the records that wait above `next`. Before
/// [`LASTING_QUEUES_SINCE`], all releases must decide alike: a group that begins at the earliest record loses
/// its progress in an idle topic with nothing open, unless that is a dead-letter topic.
pub(super) fn expire(image: &mut Image, until: u64, delta: &mut Delta) {
    let before = image.clone();
    let expires = image.metadata_version < LASTING_QUEUES_SINCE;
    for (id, group) in before.share_groups.iter().filter(|(_, group)| group.version <= until) {
        if expires && before.share_settings(id).start == ShareStart::Earliest {
            let used = before.progress.of_group(id).filter(|(tp, progress)| {
                progress.changed > until
                    || progress.start_offset() < progress.cursor.next
                    || before.topics.get(&tp.topic).is_some_and(|topic| {
                        group.subscribes_to(&topic.name)
                            || TopicSettings::from_configs(&topic.configs, 1).takes_dead_letters
                    })
            });
            let used: BTreeSet<_> = used.map(|(tp, _)| tp.topic).collect();
            for (tp, _) in before.progress.of_group(id).filter(|(tp, _)| !used.contains(&tp.topic)) {
                progress::put(image, id, tp, None, delta);
            }
        }
        remove_if_unused(image, id, delta);
    }
}
