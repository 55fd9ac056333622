//! I15: at most one owner per partition and generation; generations increase; a commit of a fenced owner is
//! refused (checked by I14, which knows the generation of every accepted commit); and no member commits a
//! partition that belongs to another in the same generation. Source: hazards 27, 29 and 31 in hazards.md,
//! KIP-429, and `node/core/src/group/classic/mod.rs`. This file covers the classic protocol, [`super::i15_consumers`]
//! the consumer protocol.
//!
//! Checks the assignments in the newest agreed state, decoded by the oracle's own parser, the partitions that
//! members are told to own, and the generation in which they commit.
//!
//! An assignment is agreed before any member learns of it. Members give partitions up before they join a
//! generation in which others may own them (eager rebalancing), or in a generation in which nobody owns them
//! (KIP-429). A returning static member takes its predecessor's place under a new member id within the same
//! generation (KIP-345), so two owners are a violation only while both are members. Owners of different
//! generations may overlap, because a member that is cut off continues until it learns of the rebalance.

use super::i15_consumers::Consumers;
use super::ledger::SharedLedger;
use super::{Check, Invariant, Observation, named};
use crate::history::{Event, EventKind, Session, Tp};
use crate::observe::GroupView;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

named!("I15-groups");

/// Knowledge about one generation of a group.
#[derive(Debug, Default)]
struct Generation {
    /// Assignment of everybody who was a member in this generation.
    members: BTreeMap<Arc<str>, BTreeSet<Tp>>,
    /// The encoded assignments, sorted, whichever member has them.
    assignments: Option<Vec<Arc<[u8]>>>,
    /// Member that claims each partition.
    owners: BTreeMap<Tp, (Arc<str>, Session)>,
}

pub struct Groups {
    ledger: SharedLedger,
    generations: BTreeMap<(Arc<str>, i32), Generation>,
    last: BTreeMap<Arc<str>, GroupView>,
    of_session: BTreeMap<(Session, Arc<str>), (i32, Arc<str>)>,
    consumers: Consumers,
}

impl Groups {
    pub fn new(ledger: SharedLedger) -> Self {
        Groups {
            ledger,
            generations: BTreeMap::new(),
            last: BTreeMap::new(),
            of_session: BTreeMap::new(),
            consumers: Consumers::default(),
        }
    }

    fn observe_group(&mut self, name: &Arc<str>, group: &GroupView) -> Check {
        if let Some(before) = self.last.insert(name.clone(), group.clone())
            && group.generation < before.generation
        {
            return violated(format!(
                "group {name} went from generation {} back to {}",
                before.generation, group.generation
            ));
        }
        if !group.assigned || group.members.is_empty() {
            return Ok(());
        }
        let known = self.generations.entry((name.clone(), group.generation)).or_default();
        let mut assignments: Vec<Arc<[u8]>> = group.members.values().cloned().collect();
        assignments.sort();
        if known.assignments.as_ref().is_some_and(|known| *known != assignments) {
            return violated(format!(
                "group {name}: the assignments of generation {} change",
                group.generation
            ));
        }
        known.assignments = Some(assignments);
        let mut owners: BTreeMap<Tp, &Arc<str>> = BTreeMap::new();
        for (member, assignment) in &group.members {
            let assigned = parse(assignment).unwrap_or_default();
            for tp in &assigned {
                if let Some(other) = owners.insert(tp.clone(), member) {
                    return violated(format!(
                        "group {name}, generation {}: {tp} is assigned to {other} and to {member}",
                        group.generation
                    ));
                }
            }
            known.members.insert(member.clone(), assigned);
        }
        Ok(())
    }

    fn own(
        &mut self,
        session: Session,
        name: &Arc<str>,
        member: &Arc<str>,
        number: i32,
        partitions: &[Tp],
    ) -> Check {
        let before = self.of_session.insert((session, name.clone()), (number, member.clone()));
        if let Some((before, _)) = before.filter(|(before, _)| *before > number) {
            return violated(format!(
                "{session:?}, a member of group {name}, went from generation {before} back to {number}"
            ));
        }
        if self.consumers.has(name) {
            return self.consumers.check_assignment(name, member, number, partitions).or_else(violated);
        }
        let known = self.generations.entry((name.clone(), number)).or_default();
        for tp in partitions {
            if known.assignments.is_some() && !known.members.get(member).is_some_and(|tps| tps.contains(tp)) {
                return violated(format!(
                    "{session:?}, member {member} of group {name}, was assigned {tp} in generation \
                     {number}, but the agreed assignment is {:?}",
                    known.members
                ));
            }
            let me = (member.clone(), session);
            let (other, of) = known.owners.insert(tp.clone(), me).unwrap_or((member.clone(), session));
            let agreed = self.last.get(name).filter(|group| group.generation == number);
            let both =
                agreed.is_some_and(|g| g.members.contains_key(&other) && g.members.contains_key(member));
            if other != *member && both {
                return violated(format!(
                    "group {name}, generation {number}: {tp} is owned by {other} ({of:?}) and by {member} \
                     ({session:?})"
                ));
            }
        }
        Ok(())
    }
}

impl Groups {
    /// Checks the partitions in a commit against the latest membership of its session.
    fn commits(&self, session: Session, name: &Arc<str>, number: i32, offsets: &BTreeMap<Tp, i64>) -> Check {
        let Some((_, member)) = self.of_session.get(&(session, name.clone())) else { return Ok(()) };
        let Some(known) = self.generations.get(&(name.clone(), number)) else { return Ok(()) };
        let Some(own) = known.members.get(member) else { return Ok(()) };
        for (tp, offset) in offsets.iter().filter(|(tp, _)| !own.contains(*tp)) {
            if let Some((owner, _)) = known.members.iter().find(|(_, tps)| tps.contains(tp)) {
                return violated(format!(
                    "{session:?}, member {member} of group {name}, commits offset {offset} of {tp} in \
                     generation {number}, in which it belongs to {owner}"
                ));
            }
        }
        Ok(())
    }
}

/// Decodes the partitions of a ConsumerProtocolAssignment: a version, then topics with their partitions.
fn parse(bytes: &[u8]) -> Option<BTreeSet<Tp>> {
    fn int<'a, const N: usize>(bytes: &mut &'a [u8]) -> Option<&'a [u8; N]> {
        let (first, rest) = bytes.split_first_chunk::<N>()?;
        *bytes = rest;
        Some(first)
    }
    let mut rest = bytes;
    int::<2>(&mut rest)?;
    let mut partitions = BTreeSet::new();
    for _ in 0..i32::from_be_bytes(*int(&mut rest)?) {
        let length = usize::try_from(i16::from_be_bytes(*int(&mut rest)?)).ok()?;
        let (name, behind) = rest.split_at_checked(length)?;
        let topic: Arc<str> = Arc::from(std::str::from_utf8(name).ok()?);
        rest = behind;
        for _ in 0..i32::from_be_bytes(*int(&mut rest)?) {
            let partition = i32::from_be_bytes(*int(&mut rest)?);
            partitions.insert(Tp { topic: topic.clone(), partition });
        }
    }
    Some(partitions)
}

impl Invariant for Groups {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::Assigned { session, group, member, generation, partitions } => {
                self.own(*session, group, member, *generation, partitions)
            }
            EventKind::Commit { session, group, generation: Some(generation), offsets, .. } => {
                self.commits(*session, group, *generation, offsets)
            }
            _ => Ok(()),
        }
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let shared = self.ledger.clone();
        let ledger = shared.borrow();
        if ledger.newer {
            for (name, group) in &ledger.newest.groups {
                if self.last.get(name) != Some(group) {
                    self.observe_group(name, group)?;
                }
            }
            for (name, group) in &ledger.newest.consumer_groups {
                self.consumers.observe(name, group).or_else(violated)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{TestBench, assert_violation, tp};
    use super::*;

    fn bench() -> TestBench {
        TestBench::new(|ledger| Box::new(Groups::new(ledger)))
    }

    /// An assignment of these partitions of topic `t`.
    fn assignment(partitions: &[i32]) -> Vec<u8> {
        let mut bytes = vec![0, 1, 0, 0, 0, 1, 0, 1, b't'];
        bytes.extend((partitions.len() as i32).to_be_bytes());
        partitions.iter().for_each(|partition| bytes.extend(partition.to_be_bytes()));
        bytes.extend((-1i32).to_be_bytes());
        bytes
    }

    fn assigned(bench: &mut TestBench, session: u64, member: &str, generation: i32) -> Check {
        bench.record(EventKind::Assigned {
            session: Session(session),
            group: "g".into(),
            member: member.into(),
            generation,
            partitions: vec![tp()],
        })
    }

    #[test]
    fn assignments_are_parsed_and_truncated_ones_refused() {
        let bytes = assignment(&[0, 2]);
        assert_eq!(parse(&bytes), Some([Tp::new("t", 0), Tp::new("t", 2)].into()));
        assert_eq!(parse(&bytes[..bytes.len() - 6]), None);
        assert_eq!(parse(&[]), None);
    }

    #[test]
    fn a_partition_may_move_and_a_static_member_may_get_a_new_id() {
        let mut bench = bench();
        let zero = assignment(&[0]);
        let one = assignment(&[1]);
        bench.put_group("g", 1, &[("a", &zero), ("b", &one)]);
        bench.step().unwrap();
        assigned(&mut bench, 1, "a", 1).unwrap();
        bench.put_group("g", 1, &[("a2", &zero), ("b", &one)]);
        bench.step().unwrap();
        assigned(&mut bench, 2, "a2", 1).unwrap();
        bench.put_group("g", 2, &[("b", &zero)]);
        bench.step().unwrap();
        assigned(&mut bench, 3, "b", 2).unwrap();
    }

    #[test]
    fn two_owners_of_a_partition_are_a_violation() {
        let mut bench = bench();
        let zero = assignment(&[0]);
        bench.put_group("g", 1, &[("a", &zero), ("b", &zero)]);
        assert_violation(bench.step(), "t-0 is assigned to a and to b");
        // Of generation 5 only the membership was observed, not the assignment.
        bench.put_group("g", 5, &[("a", &[]), ("b", &[])]);
        bench.image.groups.get_mut("g").unwrap().assigned = false;
        bench.publish();
        bench.step().unwrap();
        assigned(&mut bench, 1, "a", 5).unwrap();
        assert_violation(
            assigned(&mut bench, 2, "b", 5),
            "t-0 is owned by a (Session(1)) and by b (Session(2))",
        );
    }

    #[test]
    fn a_wrong_assignment_is_a_violation() {
        let mut bench = bench();
        bench.put_group("g", 1, &[("a", &assignment(&[1])), ("b", &assignment(&[0]))]);
        bench.step().unwrap();
        assert_violation(assigned(&mut bench, 1, "a", 1), "member a of group g, was assigned t-0");
    }

    #[test]
    fn a_commit_for_the_partition_of_another_member_is_a_violation() {
        let mut bench = bench();
        bench.put_group("g", 1, &[("a", &assignment(&[0])), ("b", &assignment(&[1]))]);
        bench.step().unwrap();
        assigned(&mut bench, 1, "a", 1).unwrap();
        let commit = |generation: i32| EventKind::Commit {
            session: Session(1),
            commit: 7,
            group: "g".into(),
            generation: Some(generation),
            offsets: [(tp(), 5)].into(),
        };
        bench.put_group("g", 2, &[("a", &[]), ("b", &assignment(&[1]))]);
        bench.step().unwrap();
        bench.record(commit(1)).unwrap();
        bench.record(commit(2)).unwrap();
        bench.put_group("g", 3, &[("a", &[]), ("b", &assignment(&[0, 1]))]);
        bench.step().unwrap();
        bench.record(commit(1)).unwrap();
        assert_violation(
            bench.record(commit(3)),
            "commits offset 5 of t-0 in generation 3, in which it belongs to b",
        );
    }

    #[test]
    fn decreasing_generations_and_changed_assignments_are_violations() {
        let mut bench = bench();
        bench.put_group("g", 4, &[("a", &assignment(&[0]))]);
        bench.step().unwrap();
        assigned(&mut bench, 1, "a", 4).unwrap();
        assert_violation(assigned(&mut bench, 1, "a", 3), "went from generation 4 back to 3");
        bench.put_group("g", 4, &[("a", &assignment(&[1]))]);
        assert_violation(bench.step(), "the assignments of generation 4 change");
        bench.put_group("g", 2, &[("a", &[])]);
        assert_violation(bench.step(), "went from generation 4 back to 2");
    }
}
