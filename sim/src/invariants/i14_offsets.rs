//! I14: after an acknowledged commit, a fetch returns it or a later accepted one, and accepted commits carry
//! the current generation. Source: hazards 27, 28 and 29 in hazards.md.
//!
//! Checks commits and offset reads of clients, the positions at which group members start to read, and the
//! offsets in the newest agreed state, where each change counts as a read at that moment. Generations come
//! from the agreed state too; for groups of the consumer protocol, [`super::member_epochs`] tracks the
//! members' epochs.
//!
//! [`super::commits`] decides which commits explain a value that was read.
//!
//! A commit's generation may have been the agreed one at any moment between the start of the commit and its
//! acknowledgement. A member may start at the log start if there is no commit, or if the log start has passed
//! it. Where offsets are not dense it may skip missing ones (I4).

use super::commits::{Commit, Commits, Key};
use super::ledger::{Moment, SharedLedger};
use super::member_epochs::MemberEpochs;
use super::{Check, Invariant, Observation, named};
use crate::history::{Event, EventKind, Outcome, Session, Tp};
use std::collections::BTreeMap;
use std::sync::Arc;

named!("I14-offsets");

/// A commit without an outcome yet.
#[derive(Clone, Debug)]
struct OpenCommit {
    session: Session,
    group: Arc<str>,
    generation: Option<i32>,
    /// A later generation in which the same member has sent the commit again.
    resent_in: Option<i32>,
    begun: Moment,
    partitions: Vec<Tp>,
}

/// Agreed generation of a group from `since` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct GenerationSpan {
    since: Moment,
    generation: i32,
    empty: bool,
}

pub struct Offsets {
    ledger: SharedLedger,
    commits: Commits,
    open: BTreeMap<u64, OpenCommit>,
    generations: BTreeMap<Arc<str>, Vec<GenerationSpan>>,
    epochs: MemberEpochs,
    agreed: BTreeMap<Key, i64>,
    /// Assigned partitions of which the member has read nothing yet, with group and time of the assignment.
    begins: BTreeMap<(Session, Tp), (Arc<str>, Moment)>,
}

impl Offsets {
    pub fn new(ledger: SharedLedger) -> Self {
        Offsets {
            ledger,
            commits: Commits::default(),
            open: BTreeMap::new(),
            generations: BTreeMap::new(),
            epochs: MemberEpochs::default(),
            agreed: BTreeMap::new(),
            begins: BTreeMap::new(),
        }
    }

    fn read(&mut self, key: &Key, value: Option<i64>, asked: Moment, who: &str) -> Check {
        let now = self.ledger.borrow().now;
        if self.commits.may_be_read(key, value, asked, now) {
            return Ok(());
        }
        violated(format!(
            "{who} offset {value:?} of group {} for {}; {}",
            key.0,
            key.1,
            self.commits.acknowledged_before(key, asked)
        ))
    }

    fn committed(&mut self, number: u64, outcome: &Outcome<()>) -> Check {
        let Some(OpenCommit { session, group, generation, resent_in, begun, partitions }) =
            self.open.remove(&number)
        else {
            return Ok(());
        };
        let now = self.ledger.borrow().now;
        for tp in partitions {
            self.commits.ended(&(group.clone(), tp), number, session, begun, outcome, now);
        }
        match outcome {
            Outcome::Acknowledged(()) => {
                match generation.and_then(|epoch| self.epochs.fits(session, &group, epoch, begun)) {
                    None => self
                        .check_generation(&group, generation, begun, number)
                        .or_else(|_| self.check_generation(&group, resent_in.or(generation), begun, number)),
                    Some(fits) => fits.or_else(|why| {
                        violated(format!(
                            "commit {number} of group {group}, begun at {begun} in epoch {generation:?}, \
                             was accepted, but {why}"
                        ))
                    }),
                }
            }
            _ => Ok(()),
        }
    }

    fn check_generation(
        &self,
        group: &Arc<str>,
        generation: Option<i32>,
        begun: Moment,
        number: u64,
    ) -> Check {
        let spans = self.generations.get(group).map_or(&[][..], Vec::as_slice);
        let before = spans.partition_point(|span| span.since < begun);
        // Before the first observation the group did not exist, which is equivalent to an empty group.
        let absent = GenerationSpan { since: Moment::default(), generation: -1, empty: true };
        let held = before.checked_sub(1).map_or(absent, |last| spans[last]);
        let window = || std::iter::once(&held).chain(&spans[before..]);
        let fits = match generation {
            None => window().any(|span| span.empty),
            Some(generation) => {
                window().any(|span| span.generation >= generation)
                    && window().any(|span| span.generation <= generation)
            }
        };
        match fits {
            true => Ok(()),
            false => violated(format!(
                "commit {number} of group {group}, begun at {begun} in generation {generation:?}, was \
                 accepted, but the agreed generations in that time were {:?}",
                window().collect::<Vec<_>>()
            )),
        }
    }

    /// Checks the first record that a group member reads after an assignment.
    fn begin(&mut self, session: Session, tp: &Tp, offset: i64) -> Check {
        let Some((group, assigned)) = self.begins.remove(&(session, tp.clone())) else { return Ok(()) };
        let shared = self.ledger.clone();
        let ledger = shared.borrow();
        let now = ledger.now;
        let deletable_below = ledger.partition(tp).map_or(0, |partition| partition.deletable_below);
        let key = (group, tp.clone());
        if ledger.has_gaps(tp) || ledger.partition(tp).is_some_and(|it| it.lost.contains(&(offset - 1))) {
            let nothing_missed = |from: i64| {
                from <= offset
                    && ledger.skipped_records(tp, from, offset).iter().all(|passed| passed.may_be_followed)
            };
            if self
                .commits
                .readable(&key, assigned)
                .any(|from| nothing_missed(from.unwrap_or(0).max(deletable_below)))
            {
                return Ok(());
            }
        }
        drop(ledger);
        let mut may_be_read = |value| self.commits.may_be_read(&key, value, assigned, now);
        if may_be_read(Some(offset)) || (offset <= deletable_below && (offset > 0 || may_be_read(None))) {
            return Ok(());
        }
        violated(format!(
            "{session:?}, a member of group {} that was assigned {tp} at {assigned}, begins to read at \
             {offset}; {}",
            key.0,
            self.commits.acknowledged_before(&key, assigned)
        ))
    }

    fn forget(&mut self, session: Session, partitions: &[Tp]) {
        for tp in partitions {
            self.begins.remove(&(session, tp.clone()));
        }
    }
}

impl Invariant for Offsets {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        let now = self.ledger.borrow().now;
        match &event.kind {
            EventKind::Commit { session, commit, group, generation, offsets } => {
                for (tp, offset) in offsets {
                    let made = Commit::new(*commit, *session, *generation, *offset, now);
                    self.commits.begin((group.clone(), tp.clone()), made);
                }
                let partitions = offsets.keys().cloned().collect();
                let session = *session;
                let open = OpenCommit {
                    session,
                    group: group.clone(),
                    generation: *generation,
                    resent_in: None,
                    begun: now,
                    partitions,
                };
                self.open.insert(*commit, open);
                Ok(())
            }
            EventKind::CommitResent { commit, generation, .. } => {
                let Some(open) = self.open.get_mut(commit) else { return Ok(()) };
                open.resent_in = Some(*generation);
                for tp in &open.partitions {
                    self.commits.resend(&(open.group.clone(), tp.clone()), *commit, open.resent_in);
                }
                Ok(())
            }
            EventKind::Committed { commit, outcome, .. } => self.committed(*commit, outcome),
            EventKind::OffsetRead { session, group, tp, offset, asked_us } => {
                let asked = Moment { us: *asked_us, seq: 0 };
                self.read(&(group.clone(), tp.clone()), *offset, asked, &format!("{session:?} was told"))
            }
            EventKind::Assigned { session, group, member, partitions, .. } => {
                self.epochs.assigned(*session, group, member);
                for tp in partitions {
                    self.begins.insert((*session, tp.clone()), (group.clone(), now));
                }
                Ok(())
            }
            EventKind::Read { session, tp, offset, .. } => self.begin(*session, tp, *offset),
            EventKind::Position { session, tp, .. }
            | EventKind::OutOfRange { session, tp, .. }
            | EventKind::Truncated { session, tp, .. } => {
                self.forget(*session, std::slice::from_ref(tp));
                Ok(())
            }
            EventKind::Revoked { session, partitions, .. } | EventKind::Lost { session, partitions, .. } => {
                self.forget(*session, partitions);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let shared = self.ledger.clone();
        let ledger = shared.borrow();
        if !ledger.newer {
            return Ok(());
        }
        self.epochs.observe(&ledger);
        let mut later = Vec::new();
        for (name, group) in &ledger.newest.groups {
            let span = GenerationSpan {
                since: ledger.now,
                generation: group.generation,
                empty: group.members.is_empty(),
            };
            let spans = self.generations.entry(name.clone()).or_default();
            if spans.last().is_some_and(|last| last.generation < span.generation) {
                later.push((name.clone(), span.generation));
            }
            if spans.last().is_none_or(|last| (last.generation, last.empty) != (span.generation, span.empty))
            {
                spans.push(span);
            }
        }
        let moved: Vec<(Key, i64)> = ledger
            .newest
            .offsets
            .iter()
            .filter(|(key, offset)| self.agreed.get(key) != Some(offset))
            .map(|(key, offset)| (key.clone(), *offset))
            .collect();
        // Commits acknowledged in this step count as later than this read.
        let asked = Moment { us: ledger.now.us, seq: 0 };
        let index = ledger.newest.index;
        let now = ledger.now;
        drop(ledger);
        for (key, offset) in moved {
            self.read(&key, Some(offset), asked, &format!("the agreed state at index {index} has"))?;
            self.agreed.insert(key, offset);
        }
        // After the loop above, because the last commit of the earlier generation may appear in this very
        // step.
        for (group, generation) in later {
            self.commits.supersede(&group, generation, now);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{READER, TestBench, WRITER, assert_violation, tp};
    use super::*;
    use crate::observe::{ConsumerGroupView, ConsumerMemberView};
    use std::collections::BTreeSet;

    fn bench() -> TestBench {
        let mut bench = TestBench::new(|ledger| Box::new(Offsets::new(ledger)));
        bench.put_group("g", 3, &[("m", b"")]);
        bench.step().unwrap();
        bench
    }

    fn commit(bench: &mut TestBench, commit: u64, generation: Option<i32>, offset: i64) {
        let offsets = [(tp(), offset)].into();
        let kind = EventKind::Commit { session: WRITER, commit, group: "g".into(), generation, offsets };
        bench.record(kind).unwrap();
    }

    fn committed(bench: &mut TestBench, commit: u64, outcome: Outcome<()>) -> Check {
        bench.step().unwrap();
        bench.record(EventKind::Committed { session: WRITER, commit, outcome })
    }

    fn accept(bench: &mut TestBench, number: u64, offset: i64) {
        commit(bench, number, Some(3), offset);
        committed(bench, number, Outcome::Acknowledged(())).unwrap();
        bench.step().unwrap();
    }

    fn read(bench: &mut TestBench, offset: Option<i64>) -> Check {
        let asked_us = bench.now_us;
        bench.record(EventKind::OffsetRead { session: READER, group: "g".into(), tp: tp(), offset, asked_us })
    }

    #[test]
    fn the_last_acknowledged_and_pending_commits_may_be_read() {
        let mut bench = bench();
        read(&mut bench, None).unwrap();
        accept(&mut bench, 1, 10);
        read(&mut bench, Some(10)).unwrap();
        accept(&mut bench, 2, 5);
        read(&mut bench, Some(5)).unwrap();
        commit(&mut bench, 3, Some(3), 20);
        committed(&mut bench, 3, Outcome::Unknown(String::new())).unwrap();
        read(&mut bench, Some(5)).unwrap();
        read(&mut bench, Some(20)).unwrap();
    }

    #[test]
    fn a_commit_of_an_ended_generation_is_accepted_only_if_it_was_sent_again() {
        let mut bench = bench();
        commit(&mut bench, 1, Some(2), 10);
        bench.record(EventKind::CommitResent { session: WRITER, commit: 1, generation: 3 }).unwrap();
        committed(&mut bench, 1, Outcome::Acknowledged(())).unwrap();
        commit(&mut bench, 2, Some(2), 20);
        assert_violation(committed(&mut bench, 2, Outcome::Acknowledged(())), "was accepted");
    }

    #[test]
    fn older_missing_and_invented_offsets_are_violations() {
        let mut bench = bench();
        accept(&mut bench, 1, 10);
        accept(&mut bench, 2, 20);
        assert_violation(read(&mut bench, Some(10)), "was told offset Some(10)");
        assert_violation(read(&mut bench, None), "commit 2 of Session(200): 20");
        assert_violation(read(&mut bench, Some(15)), "was told offset Some(15)");
    }

    #[test]
    fn a_commit_with_unknown_outcome_cannot_apply_after_its_generation() {
        let mut bench = bench();
        commit(&mut bench, 1, Some(3), 10);
        committed(&mut bench, 1, Outcome::Unknown(String::new())).unwrap();
        bench.put_group("g", 4, &[("n", b"")]);
        bench.step().unwrap();
        read(&mut bench, Some(10)).unwrap();
        let mut bench = self::bench();
        commit(&mut bench, 1, Some(3), 10);
        bench.put_group("g", 4, &[("n", b"")]);
        bench.step().unwrap();
        commit(&mut bench, 2, Some(4), 20);
        committed(&mut bench, 2, Outcome::Acknowledged(())).unwrap();
        bench.step().unwrap();
        assert_violation(read(&mut bench, Some(10)), "was told offset Some(10)");
    }

    #[test]
    fn a_commit_with_unknown_outcome_cannot_apply_twice() {
        let mut bench = bench();
        commit(&mut bench, 1, Some(3), 10);
        committed(&mut bench, 1, Outcome::Unknown(String::new())).unwrap();
        read(&mut bench, Some(10)).unwrap();
        accept(&mut bench, 2, 20);
        assert_violation(read(&mut bench, Some(10)), "was told offset Some(10)");
    }

    #[test]
    fn an_abandoned_commit_cannot_apply_after_the_next_of_its_client() {
        let mut bench = bench();
        commit(&mut bench, 1, Some(3), 10);
        committed(&mut bench, 1, Outcome::Unknown(String::new())).unwrap();
        accept(&mut bench, 2, 20);
        assert_violation(read(&mut bench, Some(10)), "was told offset Some(10)");
        // The order of commits by two different clients is unknown.
        let mut bench = self::bench();
        commit(&mut bench, 1, Some(3), 10);
        committed(&mut bench, 1, Outcome::Unknown(String::new())).unwrap();
        let session = READER;
        let group = Arc::from("g");
        let offsets = [(tp(), 20)].into();
        bench.record(EventKind::Commit { session, commit: 2, group, generation: Some(3), offsets }).unwrap();
        bench
            .record(EventKind::Committed { session, commit: 2, outcome: Outcome::Acknowledged(()) })
            .unwrap();
        bench.step().unwrap();
        read(&mut bench, Some(10)).unwrap();
    }

    #[test]
    fn a_failed_commit_is_never_read() {
        let mut bench = bench();
        commit(&mut bench, 1, Some(3), 10);
        committed(&mut bench, 1, Outcome::Failed(String::new())).unwrap();
        assert_violation(read(&mut bench, Some(10)), "was told offset Some(10)");
    }

    #[test]
    fn the_agreed_state_counts_as_a_read() {
        let mut bench = bench();
        accept(&mut bench, 1, 10);
        accept(&mut bench, 2, 20);
        bench.image.offsets.insert(("g".into(), tp()), 20);
        bench.publish();
        bench.step().unwrap();
        bench.image.offsets.insert(("g".into(), tp()), 10);
        bench.publish();
        assert_violation(bench.step(), "the agreed state at index 13 has offset Some(10)");
    }

    #[test]
    fn commits_of_the_consumer_protocol_need_the_epoch_of_their_member() {
        let mut bench = bench();
        let stand = |bench: &mut TestBench, epochs: &[(&str, i32)]| {
            let assigned = [tp()].into();
            let revoking = [].into();
            let members = epochs.iter().map(|(id, epoch)| {
                let assigned = BTreeSet::clone(&assigned);
                let revoking = BTreeSet::clone(&revoking);
                (Arc::from(*id), ConsumerMemberView { epoch: *epoch, away: false, assigned, revoking })
            });
            let group = ConsumerGroupView { epoch: 9, members: members.collect() };
            bench.image.groups.remove("g");
            bench.image.consumer_groups.insert("g".into(), Arc::new(group));
            bench.publish();
            bench.step().unwrap();
        };
        stand(&mut bench, &[("m", 5), ("other", 7)]);
        let group = Arc::from("g");
        let partitions = vec![tp()];
        let kind =
            EventKind::Assigned { session: WRITER, group, member: "m".into(), generation: 5, partitions };
        bench.record(kind).unwrap();
        // The member's epoch moves on while the commit is in flight.
        commit(&mut bench, 1, Some(5), 10);
        stand(&mut bench, &[("m", 6), ("other", 7)]);
        committed(&mut bench, 1, Outcome::Acknowledged(())).unwrap();
        commit(&mut bench, 2, Some(5), 11);
        assert_violation(
            committed(&mut bench, 2, Outcome::Acknowledged(())),
            "member m was in epochs [6] in that time",
        );
        commit(&mut bench, 3, Some(7), 11);
        assert_violation(
            committed(&mut bench, 3, Outcome::Acknowledged(())),
            "member m was in epochs [6] in that time",
        );
        stand(&mut bench, &[("other", 7)]);
        commit(&mut bench, 4, Some(6), 12);
        assert_violation(
            committed(&mut bench, 4, Outcome::Acknowledged(())),
            "member m was in epochs [-1] in that time",
        );
    }

    #[test]
    fn accepted_commits_need_the_current_generation() {
        let mut bench = bench();
        commit(&mut bench, 1, Some(3), 10);
        bench.put_group("g", 4, &[("m", b"")]);
        committed(&mut bench, 1, Outcome::Acknowledged(())).unwrap();
        commit(&mut bench, 2, Some(3), 11);
        assert_violation(
            committed(&mut bench, 2, Outcome::Acknowledged(())),
            "in generation Some(3), was accepted",
        );
        commit(&mut bench, 3, None, 12);
        assert_violation(
            committed(&mut bench, 3, Outcome::Acknowledged(())),
            "in generation None, was accepted",
        );
        bench.put_group("g", 5, &[]);
        bench.step().unwrap();
        commit(&mut bench, 4, None, 13);
        committed(&mut bench, 4, Outcome::Acknowledged(())).unwrap();
    }

    #[test]
    fn members_begin_at_the_committed_offset() {
        let mut bench = bench();
        let assigned = EventKind::Assigned {
            session: READER,
            group: "g".into(),
            member: "m".into(),
            generation: 3,
            partitions: vec![tp()],
        };
        bench.record(assigned.clone()).unwrap();
        bench.read(0, 1).unwrap();
        accept(&mut bench, 1, 10);
        bench.record(assigned.clone()).unwrap();
        bench.read(10, 1).unwrap();
        bench.record(assigned.clone()).unwrap();
        assert_violation(bench.read(0, 1), "begins to read at 0");
        let before = 12;
        bench.record(EventKind::DeleteRecords { session: WRITER, delete: 1, tp: tp(), before }).unwrap();
        bench.record(assigned.clone()).unwrap();
        bench.read(12, 1).unwrap();
        bench.record(assigned).unwrap();
        assert_violation(bench.read(13, 1), "begins to read at 13");
    }
}
