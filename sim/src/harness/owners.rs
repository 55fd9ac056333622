//! Checks that every consumer that believes it owns partitions is a member of its group (I19). A member that
//! was removed and never told would otherwise keep reading partitions that belong to another.

use crate::history::{Event, EventKind, Session};
use crate::observe::ImageView;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Built from the whole history of client events.
#[derive(Debug, Default)]
pub struct PartitionOwners(BTreeMap<Session, Owner>);

#[derive(Debug)]
struct Owner {
    group: Arc<str>,
    member: Arc<str>,
    partitions: usize,
}

impl PartitionOwners {
    pub fn follow(&mut self, event: &Event) {
        match &event.kind {
            EventKind::Assigned { session, group, member, partitions, .. } => {
                let before = self.0.get(session).map_or(0, |owner| owner.partitions);
                let partitions = before + partitions.len();
                let group = group.clone();
                let member = member.clone();
                self.0.insert(*session, Owner { group, member, partitions });
            }
            EventKind::Revoked { session, partitions, .. } | EventKind::Lost { session, partitions, .. } => {
                if let Some(owner) = self.0.get_mut(session) {
                    owner.partitions = owner.partitions.saturating_sub(partitions.len());
                }
            }
            EventKind::Gone { session } => drop(self.0.remove(session)),
            _ => {}
        }
    }

    /// Checks that the groups in `image` contain every one of these readers that owns partitions.
    ///
    /// # Errors
    /// Names the first reader that its group does not know.
    pub fn known(&self, readers: &BTreeSet<Session>, image: &ImageView) -> Result<(), String> {
        for (session, Owner { group, member, partitions }) in &self.0 {
            let classic = image.groups.get(group).is_some_and(|group| group.members.contains_key(member));
            let newer =
                || image.consumer_groups.get(group).is_some_and(|group| group.members.contains_key(member));
            if *partitions > 0 && readers.contains(session) && !classic && !newer() {
                return Err(format!(
                    "{session:?} reads as member {member} of group {group}, which has no such member"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Tp;
    use crate::observe::GroupView;

    #[test]
    fn readers_with_assigned_partitions_must_be_members() {
        let mut owners = PartitionOwners::default();
        let session = Session(1);
        let mut happen = |kind: EventKind| owners.follow(&Event { at_us: 0, kind });
        let assigned = |member: &str| EventKind::Assigned {
            session,
            group: "g".into(),
            member: member.into(),
            generation: 1,
            partitions: vec![Tp::new("t", 0)],
        };
        happen(assigned("a"));
        let mut image = ImageView::default();
        let members = [(Arc::from("a"), Arc::from(&b""[..]))].into();
        image.groups.insert("g".into(), GroupView { generation: 1, assigned: true, members });
        let readers = [session].into();
        owners.known(&readers, &image).unwrap();
        image.groups.clear();
        owners.known(&BTreeSet::new(), &image).unwrap();
        let why = owners.known(&readers, &image).unwrap_err();
        assert_eq!(why, "Session(1) reads as member a of group g, which has no such member");
        let partitions = vec![Tp::new("t", 0)];
        owners.follow(&Event { at_us: 0, kind: EventKind::Lost { session, group: "g".into(), partitions } });
        owners.known(&readers, &image).unwrap();
    }
}
