//! ExpireOffsets: removes committed offsets and groups that are no longer used, by the rules of KIP-211.
//!
//! ```text
//!   group                        its offsets expire when the retention time has passed since
//!   without members              the last commit, and the departure of the last member
//!   never had members            the last commit
//!   with members                 the last commit, and only for topics to which no member subscribes
//! ```
//! A group without members and offsets is removed too. An offset that an open transaction is about to replace stays,
//! and so does its group. `share::expire` has the rules for share groups.

use super::store::CommandResult;
use crate::command::Response;
use crate::image::{Delta, Image};
use crate::subscription::{Subscription, subscription};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Most offsets that one command removes, because other commands wait for it. The next one removes the rest.
const MAX_EXPIRED: usize = 100_000;

pub(super) fn expire(
    image: &mut Image,
    clock_ms: u64,
    elapsed_ms: u64,
    retention_ms: u64,
    delta: &mut Delta,
) -> CommandResult {
    let until = image.offset_clock.count(clock_ms, elapsed_ms, image.index, retention_ms)?;
    let Some(until) = until else { return Ok(Response::Done) };

    let mut expired = Vec::new();
    let mut kept: BTreeSet<Arc<str>> = BTreeSet::new();
    let mut current: Option<(&Arc<str>, Subscription, u64)> = None;
    for ((group, tp), offset) in image.offsets.iter() {
        if current.as_ref().is_none_or(|(name, ..)| *name != group) {
            current = Some((group, subscription(image, group), abandoned_at(image, group)));
        }
        let (_, subscription, abandoned_at) = current.as_ref().expect("set above");
        let is_old = offset.origin.index.max(*abandoned_at) <= until;
        let is_used =
            || subscription.may_contain(tp.topic) || image.transactions.has_pending_offset(group, *tp);
        if is_old && !is_used() && expired.len() < MAX_EXPIRED {
            expired.push((group.clone(), *tp));
        } else if !kept.contains(group) {
            kept.insert(group.clone());
        }
    }
    for (group, tp) in expired {
        image.remove_offset(&group, tp);
        delta.offset(&group, tp);
    }
    let classic = image.groups.iter().filter(|(_, group)| group.members.is_empty()).map(|(name, _)| name);
    let consumers =
        image.consumer_groups.iter().filter(|(_, group)| group.members.is_empty()).map(|(name, _)| name);
    let unused: Vec<Arc<str>> = classic
        .chain(consumers)
        .filter(|name| !kept.contains(*name) && abandoned_at(image, name) <= until)
        .filter(|name| image.transactions.pending_offsets(name).next().is_none())
        .cloned()
        .collect();
    for group in unused {
        image.remove_group(&group);
        image.empty_since.remove_mut(&group);
        delta.groups.insert(group);
    }
    super::share::expire(image, until, delta);
    super::links::expire_groups(image, until, delta);
    Ok(Response::Done)
}

/// Raft index at which the group's last member left, if known; 0 if the group has members or never had any.
fn abandoned_at(image: &Image, group: &Arc<str>) -> u64 {
    let consumers = image.consumer_groups.get(group).filter(|group| group.members.is_empty());
    consumers.map(|group| group.version).or_else(|| image.empty_since.get(group).copied()).unwrap_or(0)
}
