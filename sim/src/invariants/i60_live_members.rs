//! I60: no live member is expelled, and no live node is fenced, when a node that could not receive their heartbeats
//! returns. Source: hazard 29 in hazards.md.
//!
//! A member is live if it is in its group when the fault ends, was there before it, and has not given up its partitions
//! meanwhile. That holds only without other faults, so the condition `deaf-coordinator` makes the check.

use super::{Check, named};
use crate::history::{Event, EventKind};
use crate::observe::ImageView;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

named!("I60-live-members");

/// A member of a group of either protocol.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupMember {
    pub group: Arc<str>,
    pub id: Arc<str>,
}

/// Returns the members of all groups.
pub(crate) fn members(image: &ImageView) -> BTreeSet<GroupMember> {
    let mut all = BTreeSet::new();
    for (group, view) in &image.groups {
        all.extend(view.members.keys().map(|id| GroupMember { group: group.clone(), id: id.clone() }));
    }
    for (group, view) in &image.consumer_groups {
        all.extend(view.members.keys().map(|id| GroupMember { group: group.clone(), id: id.clone() }));
    }
    all
}

/// Returns the members that own their partitions at the end of `history`, as far as they know.
pub(crate) fn owners(history: &[Event]) -> BTreeSet<GroupMember> {
    let mut by_session = BTreeMap::new();
    for event in history {
        match &event.kind {
            EventKind::Assigned { session, group, member, .. } => {
                by_session.insert(*session, GroupMember { group: group.clone(), id: member.clone() });
            }
            EventKind::Revoked { session, .. }
            | EventKind::Lost { session, .. }
            | EventKind::Gone { session } => {
                by_session.remove(session);
            }
            _ => {}
        }
    }
    by_session.into_values().collect()
}

/// Checks that `image` still has all `live` members, and has fenced none of `nodes`.
pub(crate) fn check(live: &BTreeSet<GroupMember>, nodes: &[u64], image: &ImageView, fault: &str) -> Check {
    if let Some(GroupMember { group, id }) = live.difference(&members(image)).next() {
        return violated(format!("after {fault}, the live member {id} was expelled from group {group}"));
    }
    match nodes.iter().find(|id| image.brokers.get(*id).is_some_and(|broker| broker.fenced)) {
        Some(id) => violated(format!("after {fault}, the live node {id} was fenced")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Session;
    use crate::observe::GroupView;

    #[test]
    fn only_a_member_that_has_not_given_up_must_stay() {
        let mut history = Vec::new();
        for (session, member) in [(Session(1), "a"), (Session(2), "b")] {
            let member = member.into();
            let kind =
                EventKind::Assigned { session, group: "g".into(), member, generation: 1, partitions: vec![] };
            history.push(Event { at_us: 0, kind });
        }
        let kind = EventKind::Lost { session: Session(2), group: "g".into(), partitions: vec![] };
        history.push(Event { at_us: 1, kind });
        let live = owners(&history);

        let mut image = ImageView::default();
        let members = [("a".into(), Arc::from([]))].into();
        image.groups.insert("g".into(), GroupView { generation: 2, assigned: true, members });
        assert_eq!(check(&live, &[], &image, "a pause"), Ok(()));
        image.groups.clear();
        let violation = check(&live, &[], &image, "a pause").unwrap_err();
        assert_eq!(violation.what, "after a pause, the live member a was expelled from group g");
    }
}
