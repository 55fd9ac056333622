//! CommitOffsets and DeleteOffsets. The generation and the member are checked when the command is applied, so
//! that a member that was replaced meanwhile cannot change a group's offsets.

use super::order::{is_newer, origin};
use super::store::CommandResult;
use super::{groups, transactions};
use crate::command::{CommitMember, ProposalOrder, Rejection, Response};
use crate::consumer_group::ConsumerGroup;
use crate::image::{CommitOrigin, CommittedOffset, Delta, Group, Image};
use crate::offsets::offset_cost;
use crate::subscription::{Subscription, subscription};
use crate::version::{
    ASSIGNMENT_EPOCHS_SINCE, MetadataVersion, NEGATIVE_COMMITS_SINCE, OFFSET_BYTES_LIMIT_SINCE,
    OFFSET_DELETION_BY_TOPIC_SINCE, STORED_NEGATIVE_OFFSETS_SINCE,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_record::{Offset, TopicPartition};

/// Longest metadata text of a committed offset, in bytes (Kafka's `offset.metadata.max.bytes`).
pub const MAX_OFFSET_METADATA_BYTES: usize = 4096;
/// Most memory that all committed offsets may use on every node (`Image::offset_bytes`), enough for about two
/// million of them. Existing offsets can always be committed again.
pub const MAX_OFFSET_BYTES: u64 = 512 << 20;

/// Commits offsets. A member must belong to the agreed generation, which must have its assignments; in a
/// group of the consumer protocol, the member must be at its current epoch. A commit without a member
/// requires a group without members.
///
/// Partitions that do not exist, or no longer exist, are skipped, as if the topic had been deleted just after
/// the commit, so that the commit's other partitions are not affected.
///
/// A negative offset is stored like any other: kafkajs commits -2 or -1 for the start or the end, and reads the number
/// back. It is no [`Image::position`]. In metadata versions 4 to 12 it removes the committed offset.
///
/// A late commit never replaces a newer one. If the newer one has the same proposer, the late
/// commit succeeds without effect for that partition, as if it had been applied first. If it has
/// another proposer, the late commit is rejected, because its client may have been told either outcome.
pub(super) fn commit(
    image: &mut Image,
    id: &Arc<str>,
    member: Option<&CommitMember>,
    offsets: &[(TopicPartition, CommittedOffset)],
    order: Option<&ProposalOrder>,
    delta: &mut Delta,
) -> CommandResult {
    groups::check_group_id(id).map_err(Rejection::InvalidName)?;
    image.check_not_share_group(id)?;
    if let Some(group) = image.consumer_groups.get(id) {
        check_consumer(group, member)?;
    } else {
        check_classic(image.groups.get(id), member)?;
    }
    check_offsets(image.metadata_version, offsets)?;
    let present = image.offsets.of_group(id);
    let replaced = replaced_by_newer(offsets, order, |tp| Some(present.get(tp)?.origin))?;
    check_capacity(image, id, offsets)?;
    let origin = origin(image, order);
    let mut accepted = Vec::with_capacity(offsets.len());
    for (tp, offset) in offsets {
        // A partition with an offset exists, and the group's table is the smaller one to search.
        let exists = present.get(*tp).is_some() || image.partitions.contains_key(tp);
        if exists && !replaced.contains(tp) {
            accepted.push((*tp, CommittedOffset { origin, ..offset.clone() }));
        }
    }
    // The id of a new table shares its memory with that of the group.
    let id = if present.is_empty() { &image.intern_group_id(id) } else { id };
    if image.transactions.pending_offsets(id).next().is_some() {
        for (tp, _) in &accepted {
            transactions::supersede_pending(image, id, *tp, order, delta);
        }
    }
    store_all(image, id, accepted, delta);
    Ok(Response::Done)
}

/// Returns the partitions for which the same proposer has a newer offset. `present` gives the origin of the offset
/// that a partition has. A newer one of another proposer rejects the command.
pub(super) fn replaced_by_newer(
    offsets: &[(TopicPartition, CommittedOffset)],
    order: Option<&ProposalOrder>,
    present: impl Fn(TopicPartition) -> Option<CommitOrigin>,
) -> Result<BTreeSet<TopicPartition>, Rejection> {
    let newer = |tp: &TopicPartition| {
        let origin = present(*tp)?;
        order.filter(|order| is_newer(&origin, order)).map(|order| (origin, order))
    };
    let mut replaced = BTreeSet::new();
    for (tp, _) in offsets {
        if let Some((origin, order)) = newer(tp) {
            if origin.proposer != order.proposer {
                return Err(Rejection::Outdated { seen: order.seen, changed: origin.index });
            }
            replaced.insert(*tp);
        }
    }
    Ok(replaced)
}

/// Whether a commit of this offset is stored, or removes the committed one.
fn is_stored(version: MetadataVersion, offset: &CommittedOffset) -> bool {
    // A link copies the absence of an offset as a negative one.
    offset.offset >= Offset::ZERO || version >= STORED_NEGATIVE_OFFSETS_SINCE && !offset.origin.is_copied()
}

/// Sets or removes a committed offset.
pub(super) fn store(
    image: &mut Image,
    group: &Arc<str>,
    tp: TopicPartition,
    offset: CommittedOffset,
    delta: &mut Delta,
) {
    store_all(image, group, vec![(tp, offset)], delta);
}

/// Sets or removes committed offsets of one group.
fn store_all(
    image: &mut Image,
    group: &Arc<str>,
    offsets: Vec<(TopicPartition, CommittedOffset)>,
    delta: &mut Delta,
) {
    let version = image.metadata_version;
    let size_before = image.offsets.size();
    let mut changed = Vec::with_capacity(offsets.len());
    image.change_offsets(group, |table| {
        for (tp, offset) in offsets {
            if is_stored(version, &offset) {
                table.put(tp, offset);
                changed.push(tp);
            } else if table.remove(tp) {
                changed.push(tp);
            }
        }
    });
    delta.offsets.add(group, changed);
    delta.offsets.has_additions |= image.offsets.size() > size_before;
}

/// Checks the member for which a transaction commits. Unlike a plain commit it need not have its assignment yet:
/// Kafka's producers treat REBALANCE_IN_PROGRESS as fatal, and the next owner waits for pending offsets.
///
/// A producer names the member epoch of its last poll, and cannot repeat the request with a newer one. So any epoch
/// counts since which the member has owned all of these partitions (KIP-1251).
pub(super) fn check_member(
    image: &Image,
    id: &Arc<str>,
    member: &CommitMember,
    offsets: &[(TopicPartition, CommittedOffset)],
) -> Result<(), Rejection> {
    match image.consumer_groups.get(id) {
        Some(group) => {
            let epoch = member.generation.0;
            let has_kept =
                |tp| group.owned_since(&member.member_id, tp).is_some_and(|since| since.0 <= epoch);
            match check_consumer(group, Some(member)) {
                Err(Rejection::StaleMemberEpoch { current })
                    if image.metadata_version >= ASSIGNMENT_EPOCHS_SINCE
                        && epoch < current.0
                        && offsets.iter().all(|(tp, _)| has_kept(*tp)) =>
                {
                    Ok(())
                }
                checked => checked,
            }
        }
        None => match check_classic(image.groups.get(id), Some(member)) {
            Err(Rejection::RebalanceInProgress) => Ok(()),
            checked => checked,
        },
    }
}

/// Refuses offsets of partitions for which the group had none, if the limit is exceeded.
pub(super) fn check_capacity(
    image: &Image,
    group: &Arc<str>,
    offsets: &[(TopicPartition, CommittedOffset)],
) -> Result<(), Rejection> {
    let present = image.offsets.of_group(group);
    let new = offsets
        .iter()
        .filter(|(tp, new)| is_stored(image.metadata_version, new) && present.get(*tp).is_none());
    let more: u64 = new.map(|(_, offset)| offset_cost(group, offset)).sum();
    let is_full = more > 0 && image.offset_bytes + more > MAX_OFFSET_BYTES;
    if !is_full || image.metadata_version < OFFSET_BYTES_LIMIT_SINCE {
        return Ok(());
    }
    let count = image.offsets.size();
    Err(Rejection::TooManyGroups(format!(
        "the cluster has reached its memory limit with {count} committed offsets"
    )))
}

fn check_classic(group: Option<&Arc<Group>>, member: Option<&CommitMember>) -> Result<(), Rejection> {
    match (group, member) {
        (None, Some(_)) => return Err(Rejection::UnknownGroup),
        (Some(group), Some(member)) => {
            if !group.members.contains_key(&member.member_id) {
                return Err(Rejection::UnknownMember);
            }
            if group.generation != member.generation {
                return Err(Rejection::IllegalGeneration { current: group.generation });
            }
            if !group.assigned {
                return Err(Rejection::RebalanceInProgress);
            }
        }
        (Some(group), None) if !group.members.is_empty() => return Err(Rejection::GroupNotEmpty),
        (_, None) => {}
    }
    Ok(())
}

/// Checks a commit against the member's own epoch (KIP-848). A member that must give up partitions keeps its
/// epoch until it has done so, and can commit its progress in them.
fn check_consumer(group: &ConsumerGroup, member: Option<&CommitMember>) -> Result<(), Rejection> {
    let Some(member) = member else {
        return if group.members.is_empty() { Ok(()) } else { Err(Rejection::GroupNotEmpty) };
    };
    let known = group.members.get(&member.member_id).ok_or(Rejection::UnknownMember)?;
    // The partitions of a member that is absent may belong to another member already, at the same epoch.
    if known.epoch.0 == member.generation.0 && !known.away {
        Ok(())
    } else {
        Err(Rejection::StaleMemberEpoch { current: known.epoch })
    }
}

pub(super) fn check_offsets(
    version: MetadataVersion,
    offsets: &[(TopicPartition, CommittedOffset)],
) -> Result<(), Rejection> {
    for (tp, offset) in offsets {
        if offset.offset < Offset::ZERO && version < NEGATIVE_COMMITS_SINCE {
            return Err(Rejection::Invalid(format!("invalid offset {} for partition {tp}", offset.offset)));
        }
        if offset.metadata.as_ref().is_some_and(|m| m.len() > MAX_OFFSET_METADATA_BYTES) {
            return Err(Rejection::Invalid(format!(
                "the metadata for partition {tp} exceeds {MAX_OFFSET_METADATA_BYTES} bytes"
            )));
        }
    }
    Ok(())
}

/// Deletes committed offsets, except for topics to which a member subscribes: it may have read its position
/// already and would continue from there.
pub(super) fn delete(
    image: &mut Image,
    id: &Arc<str>,
    partitions: &[TopicPartition],
    order: Option<&ProposalOrder>,
    delta: &mut Delta,
) -> CommandResult {
    let group = image.groups.get(id);
    let consumers = image.consumer_groups.get(id);
    let subscription = subscription(image, id);
    let is_in_use = match image.metadata_version >= OFFSET_DELETION_BY_TOPIC_SINCE {
        true => partitions.iter().any(|tp| subscription.may_contain(tp.topic)),
        false => subscription != Subscription::NoMembers,
    };
    if is_in_use {
        return Err(Rejection::GroupNotEmpty);
    }
    let has_offsets =
        image.group_offsets(id).next().is_some() || image.transactions.pending_offsets(id).next().is_some();
    if group.is_none() && consumers.is_none() && !has_offsets {
        return Err(Rejection::UnknownGroup);
    }
    for tp in partitions {
        if image.remove_offset(id, *tp) {
            delta.offset(id, *tp);
        }
        transactions::supersede_pending(image, id, *tp, order, delta);
    }
    Ok(Response::Done)
}
