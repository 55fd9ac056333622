//! For I14: the committed offset of each (group, partition), as a register with overlapping writes.
//!
//! A read may return the value of any commit that has not failed, unless that commit was certainly
//! overwritten before the read began: another commit began after it had ended, and was acknowledged before
//! the read. A commit with an unknown outcome ends at the earliest of these events:
//! * a later generation of its group is agreed, which refuses the commit from then on;
//! * it is the only commit that explains a value that was read;
//! * its own client begins the next commit that is acknowledged. A client that gave up one commit and made
//!   another must not find the first one again.

use super::ledger::Moment;
use crate::history::{Outcome, Session, Tp};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Group and partition.
pub type Key = (Arc<str>, Tp);

#[derive(Clone, Debug)]
pub struct Commit {
    number: u64,
    session: Session,
    generation: Option<i32>,
    offset: i64,
    begun: Moment,
    /// Latest time at which the commit can have taken effect, if known.
    ended: Option<Moment>,
    acknowledged: bool,
    /// When its client was told that the outcome is unknown.
    given_up: Option<Moment>,
}

impl Commit {
    pub fn new(number: u64, session: Session, generation: Option<i32>, offset: i64, begun: Moment) -> Commit {
        Commit {
            number,
            session,
            generation,
            offset,
            begun,
            ended: None,
            acknowledged: false,
            given_up: None,
        }
    }

    fn end(&mut self, at: Moment) {
        self.ended = Some(self.ended.map_or(at, |ended| ended.min(at)));
    }

    fn was_acknowledged_before(&self, asked: Moment) -> bool {
        self.acknowledged && self.ended.is_some_and(|ended| ended < asked)
    }
}

#[derive(Debug, Default)]
pub struct Commits(BTreeMap<Key, Vec<Commit>>);

/// Start of the last commit that was acknowledged before `asked`. Commits that ended before it are
/// overwritten.
fn overwritten_before(commits: &[Commit], asked: Moment) -> Option<Moment> {
    let settled = commits.iter().filter(|commit| commit.was_acknowledged_before(asked));
    settled.map(|commit| commit.begun).max()
}

fn is_overwritten(commit: &Commit, overwritten: Option<Moment>) -> bool {
    matches!((commit.ended, overwritten), (Some(ended), Some(overwritten)) if ended < overwritten)
}

impl Commits {
    pub fn begin(&mut self, key: Key, commit: Commit) {
        self.0.entry(key).or_default().push(commit);
    }

    /// Notes that an open commit was sent again in a later generation, in which it may still take effect.
    pub fn resend(&mut self, key: &Key, number: u64, generation: Option<i32>) {
        let mut commits = self.0.get_mut(key).into_iter().flatten();
        if let Some(commit) = commits.find(|commit| commit.number == number) {
            commit.generation = generation;
            commit.ended = None;
        }
    }

    /// Whether a read that began at `asked` may return `value`. If only one commit explains the value, that
    /// commit has taken effect.
    pub fn may_be_read(&mut self, key: &Key, value: Option<i64>, asked: Moment, now: Moment) -> bool {
        let Some(commits) = self.0.get_mut(key) else { return value.is_none() };
        let overwritten = overwritten_before(commits, asked);
        let Some(value) = value else { return overwritten.is_none() };
        let mut explains =
            commits.iter_mut().filter(|one| one.offset == value && !is_overwritten(one, overwritten));
        match (explains.next(), explains.next()) {
            (None, _) => false,
            (Some(commit), None) => {
                commit.end(now);
                true
            }
            (Some(_), Some(_)) => true,
        }
    }

    /// All values that a read begun at `asked` may return.
    pub fn readable(&self, key: &Key, asked: Moment) -> impl Iterator<Item = Option<i64>> {
        let commits = self.0.get(key).map_or(&[][..], Vec::as_slice);
        let overwritten = overwritten_before(commits, asked);
        let none = overwritten.is_none().then_some(None);
        let current = commits.iter().filter(move |commit| !is_overwritten(commit, overwritten));
        none.into_iter().chain(current.map(|commit| Some(commit.offset)))
    }

    /// Describes the last commits that were acknowledged before `asked`.
    pub fn acknowledged_before(&self, key: &Key, asked: Moment) -> String {
        let commits = self.0.get(key).map_or(&[][..], Vec::as_slice);
        let last = commits.iter().rev().filter(|commit| commit.was_acknowledged_before(asked)).take(3);
        let last = last.map(|commit| {
            format!(
                "commit {} of {:?}: {}, begun {}, acknowledged {}",
                commit.number,
                commit.session,
                commit.offset,
                commit.begun,
                commit.ended.unwrap_or_default()
            )
        });
        format!("acknowledged before this request, sent at {asked}: {}", last.collect::<Vec<_>>().join("; "))
    }

    /// Records the outcome of a commit that its client began at `begun`.
    pub fn ended(
        &mut self,
        key: &Key,
        number: u64,
        session: Session,
        begun: Moment,
        outcome: &Outcome<()>,
        now: Moment,
    ) {
        let Some(commits) = self.0.get_mut(key) else { return };
        match outcome {
            Outcome::Failed(_) => commits.retain(|commit| commit.number != number),
            Outcome::Unknown(_) => {
                let own = commits.iter_mut().filter(|commit| commit.number == number);
                own.for_each(|commit| commit.given_up = Some(now));
            }
            Outcome::Acknowledged(()) => {
                let before = Moment { seq: begun.seq - 1, ..begun };
                let given_up = commits.iter_mut().filter(|commit| {
                    commit.session == session && commit.given_up.is_some_and(|at| at < begun)
                });
                given_up.for_each(|commit| commit.end(before));
                if let Some(commit) = commits.iter_mut().rev().find(|commit| commit.number == number) {
                    commit.acknowledged = true;
                    commit.end(now);
                }
            }
        }
    }

    /// Ends all open commits of earlier generations: the group refuses them from now on.
    pub fn supersede(&mut self, group: &Arc<str>, generation: i32, now: Moment) {
        let of_group = self.0.iter_mut().filter(|((name, _), _)| name == group);
        let earlier = of_group
            .flat_map(|(_, commits)| commits)
            .filter(|commit| commit.ended.is_none() && commit.generation.is_some_and(|own| own < generation));
        earlier.for_each(|commit| commit.ended = Some(now));
    }
}
