//! Part of I15 for groups of the consumer protocol (KIP-848): each partition belongs to one member, including
//! members that have not confirmed its revocation yet, and members are told only what is agreed.
//!
//! Checks the members in each agreed state, and the assignments that members receive.
//!
//! Everything a member is told derives from an earlier agreed state, and the agreed assignment of a member
//! stays until it asks again or is gone, so whatever it is told in its current epoch was observed before. If
//! the member is gone or in another epoch by now, the information is outdated and not checked. No run deletes
//! groups, so epochs never start anew.

use crate::history::Tp;
use crate::observe::ConsumerGroupView;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A member epoch and the partitions assigned in it.
type EpochAssignment = (i32, BTreeSet<Tp>);

#[derive(Debug, Default)]
pub struct Consumers {
    last: BTreeMap<Arc<str>, Arc<ConsumerGroupView>>,
    /// Epoch and observed assignment by (group, member).
    granted: BTreeMap<(Arc<str>, Arc<str>), EpochAssignment>,
}

impl Consumers {
    pub fn has(&self, group: &Arc<str>) -> bool {
        self.last.contains_key(group)
    }

    /// Checks a newer agreed state of a group.
    ///
    /// # Errors
    /// Describes the violation.
    pub fn observe(&mut self, name: &Arc<str>, group: &Arc<ConsumerGroupView>) -> Result<(), String> {
        let before = self.last.insert(name.clone(), group.clone());
        if before.as_ref().is_some_and(|before| Arc::ptr_eq(before, group)) {
            return Ok(());
        }
        if let Some(before) = before.filter(|before| before.epoch > group.epoch) {
            return Err(format!("group {name} went from epoch {} back to {}", before.epoch, group.epoch));
        }
        let mut owners: BTreeMap<&Tp, &Arc<str>> = BTreeMap::new();
        for (id, member) in &group.members {
            if member.epoch > group.epoch {
                return Err(format!(
                    "group {name} is in epoch {}, but its member {id} in {}",
                    group.epoch, member.epoch
                ));
            }
            for tp in member.assigned.union(&member.revoking) {
                if let Some(other) = owners.insert(tp, id) {
                    return Err(format!(
                        "group {name}, epoch {}: {tp} belongs to both {other} and {id}",
                        group.epoch
                    ));
                }
            }
            let granted = self.granted.entry((name.clone(), id.clone())).or_default();
            if granted.0 != member.epoch {
                *granted = (member.epoch, BTreeSet::new());
            }
            granted.1.extend(member.assigned.iter().cloned());
        }
        Ok(())
    }

    /// Checks partitions that a member was told to own in this epoch.
    ///
    /// # Errors
    /// Describes what is not agreed.
    pub fn check_assignment(
        &self,
        name: &Arc<str>,
        id: &Arc<str>,
        epoch: i32,
        partitions: &[Tp],
    ) -> Result<(), String> {
        let Some(member) = self.last.get(name).and_then(|group| group.members.get(id)) else { return Ok(()) };
        if member.epoch < epoch {
            return Err(format!(
                "member {id} of group {name} was told that it is in epoch {epoch}, but the agreed epoch is \
                 {}",
                member.epoch
            ));
        }
        let granted = self.granted.get(&(name.clone(), id.clone())).filter(|(of, _)| *of == epoch);
        let Some((_, granted)) = granted else { return Ok(()) };
        match partitions.iter().find(|tp| !granted.contains(tp)) {
            None => Ok(()),
            Some(tp) => Err(format!(
                "member {id} of group {name} was assigned {tp} in epoch {epoch}, but the agreed assignment \
                 is {granted:?}"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::ConsumerMemberView;

    fn tps(partitions: &[i32]) -> BTreeSet<Tp> {
        partitions.iter().map(|partition| Tp::new("t", *partition)).collect()
    }

    /// Members with their epoch, assigned partitions, and partitions to give up.
    type Members<'a> = &'a [(&'a str, i32, &'a [i32], &'a [i32])];

    fn group(epoch: i32, members: Members<'_>) -> Arc<ConsumerGroupView> {
        let members = members.iter().map(|(id, epoch, assigned, revoking)| {
            let assigned = tps(assigned);
            let revoking = tps(revoking);
            (Arc::from(*id), ConsumerMemberView { epoch: *epoch, away: false, assigned, revoking })
        });
        Arc::new(ConsumerGroupView { epoch, members: members.collect() })
    }

    fn check_assignment(
        consumers: &Consumers,
        id: &str,
        epoch: i32,
        partitions: &[i32],
    ) -> Result<(), String> {
        let partitions: Vec<Tp> = tps(partitions).into_iter().collect();
        consumers.check_assignment(&"g".into(), &id.into(), epoch, &partitions)
    }

    #[test]
    fn a_partition_may_move_between_members() {
        let mut consumers = Consumers::default();
        let name = Arc::from("g");
        consumers.observe(&name, &group(1, &[("a", 1, &[0, 1], &[])])).unwrap();
        check_assignment(&consumers, "a", 1, &[0, 1]).unwrap();
        consumers.observe(&name, &group(2, &[("a", 1, &[0], &[1]), ("b", 2, &[], &[])])).unwrap();
        check_assignment(&consumers, "a", 1, &[1]).unwrap();
        consumers.observe(&name, &group(2, &[("a", 2, &[0], &[]), ("b", 2, &[1], &[])])).unwrap();
        check_assignment(&consumers, "b", 2, &[1]).unwrap();
        check_assignment(&consumers, "a", 1, &[1]).unwrap();
        consumers.observe(&name, &group(3, &[("b", 2, &[1], &[])])).unwrap();
        check_assignment(&consumers, "a", 2, &[0]).unwrap();
    }

    #[test]
    fn two_owners_decreasing_epochs_and_wrong_assignments_are_violations() {
        let mut consumers = Consumers::default();
        let name = Arc::from("g");
        let both = group(2, &[("a", 1, &[0], &[1]), ("b", 2, &[1], &[])]);
        assert!(consumers.observe(&name, &both).unwrap_err().contains("t-1 belongs to both a and b"));
        consumers.observe(&name, &group(3, &[("a", 3, &[0], &[])])).unwrap();
        assert!(
            check_assignment(&consumers, "a", 3, &[1]).unwrap_err().contains("was assigned t-1 in epoch 3")
        );
        assert!(
            check_assignment(&consumers, "a", 4, &[0]).unwrap_err().contains("but the agreed epoch is 3")
        );
        let ahead = group(3, &[("a", 4, &[0], &[])]);
        assert!(consumers.observe(&name, &ahead).unwrap_err().contains("but its member a in 4"));
        assert!(consumers.observe(&name, &group(2, &[])).unwrap_err().contains("from epoch 3 back to 2"));
    }
}
