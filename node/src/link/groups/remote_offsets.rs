//! Reads the committed offsets of groups on the other cluster, including those that its lists leave out.
//!
//! Absence from a list is no deletion. Azure Event Hubs hides groups without members, and Kafka hides topics that the
//! link's user may not describe. So a copied offset counts as deleted only if a request that names its partition
//! returns no offset.

use super::exchange::{Exchange, Purpose, SyncError, in_time};
use super::requests::{self, GroupResponses};
use crate::link::remote::{EARLIEST, Isolation};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_core::link::groups::RemoteGroupOffsets;
use strandline_metadata::Image;
use strandline_metadata::links::{Link, LinkKind};
use strandline_metadata::machine::check_group_id;
use strandline_record::{Offset, PartitionId, TopicPartition};

/// Most partitions that one request names.
const PARTITIONS_PER_REQUEST: usize = 5_000;

/// Returns the offsets of each group. A partition that is missing in the result has no offset.
pub async fn read(
    exchange: &Exchange<'_>,
    groups: &[Arc<str>],
    purpose: Purpose,
) -> GroupResponses<RemoteGroupOffsets> {
    let mut calls = Vec::new();
    for (group, listed) in requests::offsets(&exchange.remote, groups, purpose == Purpose::Arrive).await {
        calls.push(async move {
            let offsets = match listed {
                Ok(listed) => complete(exchange, &group, listed, purpose).await,
                Err(why) => Err(why),
            };
            (group, offsets)
        });
    }
    join_all(calls).await.into_iter().collect()
}

/// Returns the consumer groups that a migration selects by their full names. They are followed even if unlisted.
pub fn named_groups<'a>(image: &Image, link: &'a Link) -> Vec<&'a Arc<str>> {
    if link.kind != LinkKind::Kafka {
        return Vec::new();
    }
    let names = link.groups.include.iter().filter(|name| !name.contains('*') && check_group_id(name).is_ok());
    names.filter(|name| link.groups.matches(name) && image.share_group(name).is_none()).collect()
}

/// Whether the link has copied an offset of this group.
pub fn has_copies(image: &Image, link: &Link, group: &Arc<str>) -> bool {
    let mut offsets = image.group_offsets(group);
    offsets.any(|(tp, offset)| offset.origin.is_copied() && image.links.shares_offsets(&link.name, tp.topic))
}

/// Adds the offsets that the list of a group's offsets has left out.
async fn complete(
    exchange: &Exchange<'_>,
    group: &Arc<str>,
    mut offsets: RemoteGroupOffsets,
    purpose: Purpose,
) -> Result<RemoteGroupOffsets, SyncError> {
    let doubtful = doubtful_partitions(exchange, group, &offsets, purpose);
    for part in doubtful.chunks(PARTITIONS_PER_REQUEST) {
        let names: Vec<_> = part.iter().map(|tp| exchange.name_of(*tp)).collect();
        let asking = requests::named_offsets(&exchange.remote, group, &names, purpose == Purpose::Arrive);
        let mut found = in_time(asking).await?;
        for tp in part {
            let key = key_of(exchange, *tp);
            let Some(position) = found.remove(&key) else { continue };
            // An unreadable partition keeps its copy, but does not hold up a group that may never have read it.
            let is_copied = exchange.image.position(group, *tp).is_some_and(|local| local.origin.is_copied());
            if position.is_some() || is_copied {
                offsets.insert(key, position);
            }
        }
    }
    resolve_resets(exchange, &mut offsets).await?;
    Ok(offsets)
}

/// Returns the partitions in which the group may have an offset that is not `listed`.
fn doubtful_partitions(
    exchange: &Exchange<'_>,
    group: &Arc<str>,
    listed: &RemoteGroupOffsets,
    purpose: Purpose,
) -> Vec<TopicPartition> {
    let Exchange { image, link, .. } = exchange;
    let is_unlisted = |tp: &TopicPartition| !listed.contains_key(&key_of(exchange, *tp));
    let local = image.positions(group).map(|(tp, _)| tp);
    let mut topics: BTreeSet<_> = local.filter(is_unlisted).map(|tp| tp.topic).collect();
    // Asking for every partition is too costly for all groups in each round.
    let may_be_hidden = link.kind == LinkKind::Kafka && listed.is_empty();
    if may_be_hidden && (purpose == Purpose::Arrive || link.groups.include.contains(group)) {
        topics.extend(image.links.topics_of(&link.name).map(|(id, _)| id));
    }
    topics.retain(|id| image.links.shares_offsets(&link.name, *id));
    let mut partitions = Vec::new();
    for topic in topics.iter().filter_map(|id| image.topics.get(id)) {
        for number in 0..topic.partitions {
            partitions.push(TopicPartition { topic: topic.id, partition: PartitionId(number) });
        }
    }
    partitions.retain(is_unlisted);
    partitions
}

/// Replaces each offset -2 with the log start offset. KafkaJS commits that number to reset a group.
async fn resolve_resets(exchange: &Exchange<'_>, offsets: &mut RemoteGroupOffsets) -> Result<(), SyncError> {
    let Exchange { image, link, remote, .. } = exchange;
    let mut partitions = Vec::new();
    let mut resets = Vec::new();
    for ((name, number), position) in offsets.iter_mut() {
        let Some(reset) = position.take_if(|position| position.offset == Offset(EARLIEST)) else { continue };
        if image.topic_by_name(name).is_some_and(|topic| image.links.shares_offsets(&link.name, topic.id)) {
            partitions.push((name.as_str(), *number));
            resets.push((position, reset));
        }
    }
    if partitions.is_empty() {
        return Ok(());
    }
    let starts = remote.list_offsets(&partitions, EARLIEST, Isolation::Uncommitted);
    let starts = in_time(async { Ok(starts.await) }).await?;
    for ((position, mut reset), start) in resets.into_iter().zip(starts) {
        if let Ok(start) = start {
            reset.offset = Offset(start.offset.max(0));
            *position = Some(reset);
        }
    }
    Ok(())
}

fn key_of(exchange: &Exchange<'_>, tp: TopicPartition) -> (String, i32) {
    let (name, number) = exchange.name_of(tp);
    (name.to_owned(), number)
}
