//! PutGeneration, PutAssignment, ReplaceMember and DeleteGroup.
//!
//! ```text
//!   PutGeneration (members, assigned = false) ──► PutAssignment ──► assigned: commits are accepted
//!        ▲                                                              │ ReplaceMember (static members)
//!        └──────────────────────── next rebalance ──────────────────────┘
//! ```

use super::store::CommandResult;
use crate::command::{ProposalOrder, Rejection, Response};
use crate::group_bytes::classic_cost;
use crate::image::{Delta, Group, GroupMember, Image};
use crate::version::{
    DELETION_WITH_PENDING_OFFSETS_SINCE, GROUP_BYTES_LIMIT_SINCE, GROUP_COUNT_LIMIT_SINCE,
    OFFSET_EXPIRY_SINCE,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_record::Generation;

/// Longest group id, in bytes.
pub const MAX_GROUP_ID_BYTES: usize = 1024;
/// Most groups of all types together that have or had members.
pub const MAX_GROUPS: usize = 100_000;

/// Most memory that groups of all types may use on every node (`Image::group_bytes`), from metadata version 4
/// on.
pub const MAX_GROUP_BYTES: u64 = 256 << 20;
/// Further memory for assignments: existing groups must still complete their rebalances when new ones are refused.
pub const ASSIGNMENT_RESERVE_BYTES: u64 = 128 << 20;

/// Ends a rebalance: compare-and-set on the generation, which strictly increases.
pub(super) fn put_generation(
    image: &mut Image,
    id: &Arc<str>,
    expected: Option<Generation>,
    next: &Group,
    delta: &mut Delta,
) -> CommandResult {
    check_group_id(id).map_err(Rejection::InvalidName)?;
    image.check_not_share_group(id)?;
    let other = image.consumer_groups.get(id);
    if other.is_some_and(|group| !group.members.is_empty()) {
        return Err(Rejection::OtherGroupProtocol);
    }
    let current = image.groups.get(id).map(|g| g.generation);
    if current != expected {
        return Err(Rejection::StaleGeneration(current));
    }
    let floor = current.unwrap_or(Generation(-1));
    if next.generation <= floor {
        return Err(Rejection::Invalid(format!(
            "generation {} does not follow generation {floor}",
            next.generation
        )));
    }
    check_group(next).map_err(Rejection::Invalid)?;
    check_capacity(image, id)?;
    check_bytes(image, id, classic_cost(id, next), MAX_GROUP_BYTES)?;
    put_group(image, id, next.clone(), delta);
    Ok(Response::Generation(next.generation))
}

/// Completes a rebalance. The first assignment of a generation wins; members without an entry get an empty
/// one.
pub(super) fn put_assignment(
    image: &mut Image,
    id: &Arc<str>,
    generation: Generation,
    assignments: &BTreeMap<Arc<str>, Arc<[u8]>>,
    delta: &mut Delta,
) -> CommandResult {
    let mut group = group_at_generation(image, id, generation)?;
    if group.assigned {
        return Err(Rejection::AlreadyAssigned);
    }
    if assignments.keys().any(|member| !group.members.contains_key(member)) {
        return Err(Rejection::UnknownMember);
    }
    for (member_id, member) in &mut group.members {
        member.assignment = assignments.get(member_id).cloned().unwrap_or_default();
    }
    group.assigned = true;
    check_bytes(image, id, classic_cost(id, &group), MAX_GROUP_BYTES + ASSIGNMENT_RESERVE_BYTES)?;
    put_group(image, id, group, delta);
    Ok(Response::Generation(generation))
}

/// A static member (KIP-345) is back under a new member id and takes over place, assignment and leadership.
pub(super) fn replace_member(
    image: &mut Image,
    id: &Arc<str>,
    generation: Generation,
    (from, to): (&Arc<str>, &Arc<str>),
    member: &GroupMember,
    delta: &mut Delta,
) -> CommandResult {
    let mut group = group_at_generation(image, id, generation)?;
    if !group.assigned {
        return Err(Rejection::RebalanceInProgress);
    }
    if group.members.contains_key(to) {
        return Err(Rejection::Invalid(format!("{to} is already a member")));
    }
    let same_instance = |m: &GroupMember| m.instance_id.is_some() && m.instance_id == member.instance_id;
    let Some(old) = group.members.get(from).filter(|m| same_instance(m)) else {
        return Err(Rejection::UnknownMember);
    };
    let assignment = old.assignment.clone();
    group.members.remove(from);
    group.members.insert(to.clone(), GroupMember { assignment, ..member.clone() });
    if group.leader.as_ref() == Some(from) {
        group.leader = Some(to.clone());
    }
    check_bytes(image, id, classic_cost(id, &group), MAX_GROUP_BYTES)?;
    put_group(image, id, group, delta);
    Ok(Response::Generation(generation))
}

/// Deletes a group without members, together with its committed offsets. This includes groups that consist
/// only of offsets (simple consumers). Pending offsets of transactions are dropped; before metadata version 8, a
/// group that has some counts as not empty.
pub(super) fn delete(
    image: &mut Image,
    id: &Arc<str>,
    order: Option<&ProposalOrder>,
    delta: &mut Delta,
) -> CommandResult {
    if image.share_groups.contains_key(id) {
        return super::share::delete(image, id, delta);
    }
    let group = image.groups.get(id);
    let consumers = image.consumer_groups.get(id);
    let pending: BTreeSet<_> = image.transactions.pending_offsets(id).map(|(tp, _)| tp).collect();
    if group.is_some_and(|group| !group.members.is_empty())
        || consumers.is_some_and(|group| !group.members.is_empty())
        || (!pending.is_empty() && image.metadata_version < DELETION_WITH_PENDING_OFFSETS_SINCE)
    {
        return Err(Rejection::GroupNotEmpty);
    }
    let offsets: Vec<_> = image.group_offsets(id).map(|(tp, _)| tp).collect();
    if group.is_none() && consumers.is_none() && offsets.is_empty() && pending.is_empty() {
        return Err(Rejection::UnknownGroup);
    }
    for tp in pending {
        super::transactions::supersede_pending(image, id, tp, order, delta);
    }
    for tp in offsets {
        image.remove_offset(id, tp);
        delta.offset(id, tp);
    }
    image.remove_group(id);
    image.empty_since.remove_mut(id);
    delta.groups.insert(id.clone());
    Ok(Response::Done)
}

fn group_at_generation(image: &Image, id: &Arc<str>, generation: Generation) -> Result<Group, Rejection> {
    match image.groups.get(id) {
        Some(group) if group.generation == generation => Ok(Group::clone(group)),
        group => Err(Rejection::StaleGeneration(group.map(|g| g.generation))),
    }
}

fn put_group(image: &mut Image, id: &Arc<str>, group: Group, delta: &mut Delta) {
    let key = image.intern_group_id(id);
    if !group.members.is_empty() {
        image.empty_since.remove_mut(id);
    } else if image.metadata_version >= OFFSET_EXPIRY_SINCE && image.empty_since.get(id).is_none() {
        image.empty_since.insert_mut(key.clone(), image.index);
    }
    // An empty group may change its protocol.
    image.put_classic_group(key, Arc::new(group));
    delta.groups.insert(id.clone());
}

/// Checks the limit on the number of groups, if this group is new.
pub(super) fn check_capacity(image: &Image, id: &Arc<str>) -> Result<(), Rejection> {
    let is_known = image.groups.get(id).is_some()
        || image.consumer_groups.get(id).is_some()
        || image.share_group(id).is_some();
    let groups = image.groups.size() + image.consumer_groups.size() + image.share_groups.size();
    if is_known || groups < MAX_GROUPS || image.metadata_version < GROUP_COUNT_LIMIT_SINCE {
        return Ok(());
    }
    Err(Rejection::TooManyGroups(format!("the cluster has reached its limit of {groups} groups")))
}

/// Checks the limit on the memory of all groups, if this group would have more than before.
pub(super) fn check_bytes(image: &Image, id: &Arc<str>, cost: u64, limit: u64) -> Result<(), Rejection> {
    let before = image.group_cost(id);
    let all = image.group_bytes.saturating_sub(before) + cost;
    if cost <= before || all <= limit || image.metadata_version < GROUP_BYTES_LIMIT_SINCE {
        return Ok(());
    }
    Err(Rejection::TooManyGroups(format!(
        "the members of all groups have {} MiB of data in the metadata, and the limit is {} MiB",
        image.group_bytes >> 20,
        limit >> 20
    )))
}

/// A group id is any text of 1 to [`MAX_GROUP_ID_BYTES`] bytes.
pub fn check_group_id(id: &str) -> Result<(), String> {
    if id.is_empty() {
        Err("the group id is empty".to_owned())
    } else if id.len() > MAX_GROUP_ID_BYTES {
        Err(format!("a group id has at most {MAX_GROUP_ID_BYTES} bytes"))
    } else {
        Ok(())
    }
}

/// Checks that the leader is a member, that an instance id belongs to one member, and that a group without
/// members has neither leader nor protocol.
fn check_group(group: &Group) -> Result<(), String> {
    if group.leader.as_ref().is_some_and(|leader| !group.members.contains_key(leader)) {
        return Err("the group's leader is not a member".to_owned());
    }
    if group.members.is_empty() && !group.protocol.is_empty() {
        return Err("a group without members has no protocol".to_owned());
    }
    if group.members.is_empty() && !group.assigned {
        return Err("a group without members has nothing to assign".to_owned());
    }
    let mut instances = BTreeSet::new();
    for instance in group.members.values().filter_map(|m| m.instance_id.as_ref()) {
        if !instances.insert(instance) {
            return Err(format!("two members have the instance id {instance}"));
        }
    }
    Ok(())
}
