//! AlterConsumerGroup: any change of a group of the consumer protocol (KIP-848).
//!
//! Each change is a compare-and-set on the group's version, which is never reused. So a coordinator that has
//! not seen the last change cannot make another one. Hence, however many brokers believe that they are the
//! coordinator, a partition gets a new owner only after it is agreed that the old one has given it up.

use super::groups;
use super::store::CommandResult;
use crate::command::{Rejection, Response};
use crate::consumer_group::{ConsumerGroup, ConsumerGroupChange};
use crate::group_bytes::consumer_cost;
use crate::image::{Delta, Image};
use crate::version::ASSIGNMENT_EPOCHS_SINCE;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) fn alter(
    image: &mut Image,
    index: u64,
    id: &Arc<str>,
    expected: Option<u64>,
    change: &ConsumerGroupChange,
    delta: &mut Delta,
) -> CommandResult {
    groups::check_group_id(id).map_err(Rejection::InvalidName)?;
    image.check_not_share_group(id)?;
    if image.groups.get(id).is_some_and(|classic| !classic.members.is_empty()) {
        return Err(Rejection::OtherGroupProtocol);
    }
    let present = image.consumer_groups.get(id);
    let version = present.map(|group| group.version);
    if version != expected {
        return Err(Rejection::StaleGroupVersion(version));
    }
    let empty = ConsumerGroup::empty();
    let before = present.map_or(&empty, |group| group);
    let mut next = before.changed(index, change);
    check_step(before, change, &next).map_err(Rejection::Invalid)?;
    groups::check_capacity(image, id)?;
    groups::check_bytes(image, id, consumer_cost(id, &next), groups::MAX_GROUP_BYTES)?;
    if image.metadata_version >= ASSIGNMENT_EPOCHS_SINCE {
        record_assignment_epochs(before, change, &mut next);
    }
    let key = image.intern_group_id(id);
    image.empty_since.remove_mut(id);
    // An empty group may change its protocol.
    image.put_consumer_group(key, Arc::new(next));
    delta.groups.insert(id.clone());
    Ok(Response::Done)
}

fn record_assignment_epochs(before: &ConsumerGroup, change: &ConsumerGroupChange, next: &mut ConsumerGroup) {
    for (id, member) in &change.members {
        next.assigned_at.remove_mut(id);
        // A member of the classic protocol may give up all partitions at each rebalance, unknown to the group.
        let Some(member) = member.as_ref().filter(|member| !member.is_classic()) else { continue };
        let kept = member.owned().filter_map(|tp| Some((tp, before.owned_since(id, tp)?)));
        let earlier: BTreeMap<_, _> = kept.filter(|(_, since)| *since < member.epoch).collect();
        if !earlier.is_empty() {
            next.assigned_at.insert_mut(id.clone(), earlier);
        }
    }
}

fn check_step(
    before: &ConsumerGroup,
    change: &ConsumerGroupChange,
    next: &ConsumerGroup,
) -> Result<(), String> {
    if next.epoch < before.epoch || next.target_epoch < before.target_epoch {
        return Err("an epoch of the group would decrease".to_owned());
    }
    for (id, member) in &change.members {
        match (before.members.get(id), member) {
            (None, None) => return Err(format!("{id} is not a member")),
            (Some(before), Some(after)) if after.epoch < before.epoch => {
                return Err(format!("the epoch of member {id} would decrease"));
            }
            _ => {}
        }
    }
    next.check()
}
