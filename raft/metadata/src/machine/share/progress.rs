//! SaveShareProgress and ResetShareProgress, and the effects of other commands on progress.

use super::{alter_group, check_room};
use crate::command::{Rejection, Response, tp};
use crate::image::{Delta, Image};
use crate::machine::store::{CommandResult, existing_partition};
use crate::share::{ShareCopy, ShareGroupChange, SharePosition, ShareProgress, ShareSave};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use strandline_record::{Offset, TopicId, TopicPartition};

/// New positions of one group; `None` removes the progress.
pub(in crate::machine) type Positions = [(TopicPartition, Option<ShareCopy>)];

pub(in crate::machine) fn save(
    image: &mut Image,
    saves: &[ShareSave],
    wall_ms: i64,
    delta: &mut Delta,
) -> CommandResult {
    Ok(Response::SharesSaved(saves.iter().map(|save| save_one(image, save, wall_ms, delta)).collect()))
}

fn save_one(image: &mut Image, save: &ShareSave, wall_ms: i64, delta: &mut Delta) -> bool {
    let is_leader = image.partition(save.partition).is_some_and(|p| p.leader_epoch == save.leader_epoch);
    if !is_leader || !image.share_groups.contains_key(&save.group) {
        return false;
    }
    let before = image.share_progress(&save.group, save.partition);
    if before.map(ShareProgress::version) != save.expected {
        // A repeated creation looks like one that a reset has overtaken, so it does not count.
        return before.is_some_and(|done| save.expected == Some((done.reset, done.revision.wrapping_sub(1))));
    }
    let next = ShareProgress::saved(before, save, image.index, wall_ms);
    put(image, &save.group, save.partition, Some(next), delta);
    true
}

pub(in crate::machine) fn reset(
    image: &mut Image,
    id: &Arc<str>,
    changes: &[(TopicPartition, Option<SharePosition>)],
    seen: u64,
    wall_ms: i64,
    delta: &mut Delta,
) -> CommandResult {
    image.check_not_consumer_group(id)?;
    if image.is_group_in_use(id) {
        return Err(Rejection::GroupNotEmpty);
    }
    let only_removes = !changes.is_empty() && changes.iter().all(|(_, position)| position.is_none());
    if only_removes && image.share_group(id).is_none() {
        return Err(Rejection::UnknownGroup);
    }
    // Saves do not count: workers that are not members would never let a reset through.
    let resets = changes.iter().filter_map(|(tp, _)| Some(image.share_progress(id, *tp)?.reset));
    if let Some(changed) = resets.max().filter(|changed| *changed > seen) {
        return Err(Rejection::Outdated { seen, changed });
    }
    let changes: Vec<_> = changes.iter().map(|(tp, new)| (*tp, new.clone().map(ShareCopy::from))).collect();
    set_positions(image, id, &changes, wall_ms, false, delta)
}

/// Sets all positions or none, and creates the group if it is missing.
pub(in crate::machine) fn set_positions(
    image: &mut Image,
    id: &Arc<str>,
    changes: &Positions,
    wall_ms: i64,
    is_copied: bool,
    delta: &mut Delta,
) -> CommandResult {
    let mut next = BTreeMap::new();
    for (tp, new) in changes {
        existing_partition(image, *tp)?;
        if let Some(Err(fault)) = new.as_ref().map(|new| new.position.check()) {
            return Err(Rejection::Invalid(format!("progress in partition {}: {fault}", tp.partition)));
        }
        let progress = new.as_ref().map(|new| {
            let mut progress = ShareProgress::new(&new.position, image.index, wall_ms);
            (progress.began_at_ms, progress.is_copied) = (new.began_at_ms.unwrap_or(wall_ms), is_copied);
            progress
        });
        next.insert(*tp, progress);
    }
    let freed = next.keys().filter_map(|tp| image.share_progress(id, *tp)).map(ShareProgress::cost).sum();
    check_room(image, next.values().flatten().map(ShareProgress::cost).sum::<u64>().saturating_sub(freed))?;
    if image.share_group(id).is_none() {
        let change = ShareGroupChange { changed_at_ms: wall_ms, ..ShareGroupChange::default() };
        alter_group(image, id, None, &change, delta)?;
    }
    next.into_iter().for_each(|(tp, progress)| put(image, id, tp, progress, delta));
    Ok(Response::Done)
}

/// Lets the groups of a topic begin at 0 in its new partitions. With `latest`, they would miss the records
/// that come before the leader's first save (KAFKA-20742).
pub(in crate::machine) fn add_partitions(
    image: &mut Image,
    topic: TopicId,
    added: Range<i32>,
    delta: &mut Delta,
) {
    let before = image.progress.clone();
    let groups = (0..added.start).flat_map(|number| before.of_partition(tp(topic, number)));
    for (id, other) in groups.collect::<BTreeMap<_, _>>() {
        let first = derive(image, other, &SharePosition::at(Offset::ZERO));
        added.clone().for_each(|number| put(image, id, tp(topic, number), Some(first.clone()), delta));
    }
}

/// Removes the progress in a partition that is being deleted.
pub(in crate::machine) fn remove_partition(image: &mut Image, tp: TopicPartition, delta: &mut Delta) {
    for (id, _) in image.progress.clone().of_partition(tp) {
        put(image, id, tp, None, delta);
    }
}

/// Moves groups back to the offset at which a log is cut: the offsets above it will hold other records.
pub(in crate::machine) fn cut(image: &mut Image, tp: TopicPartition, end: Offset, delta: &mut Delta) {
    for (id, above) in image.progress.clone().of_partition(tp).filter(|(_, one)| one.cursor.next > end) {
        let lowered = derive(image, above, &above.position().cut(end));
        put(image, id, tp, Some(lowered), delta);
    }
}

/// Returns a progress at `position` with the times and the origin of another one.
fn derive(image: &Image, from: &ShareProgress, position: &SharePosition) -> ShareProgress {
    let mut progress = ShareProgress::new(position, image.index, from.saved_at_ms);
    (progress.began_at_ms, progress.is_copied) = (from.began_at_ms, from.is_copied);
    progress
}

pub(super) fn put(
    image: &mut Image,
    id: &Arc<str>,
    tp: TopicPartition,
    progress: Option<ShareProgress>,
    delta: &mut Delta,
) {
    // The members' assignment consists of the partitions with progress.
    if image.share_progress(id, tp).is_some() != progress.is_some() {
        delta.groups.insert(id.clone());
    }
    image.progress.put(id, tp, progress);
    delta.progress.insert((id.clone(), tp));
}
