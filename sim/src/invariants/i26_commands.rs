//! I26: every command reports its outcome. It returns within its deadline with success, a refusal that says why, or an
//! unknown outcome. A refusal or a dry run changes nothing, and a command that cannot be right is not accepted. Source:
//! hazards 14 and 34 in hazards.md; the SDK's promise for `Error::may_have_happened`.
//!
//! Follows the commands of the operator's client, and the newest metadata. A change is a violation if all commands
//! that asked for it were refused or were dry runs. Any other command explains it for the rest of the run, even one
//! that has succeeded: an attempt that the SDK gave up may arrive late.
//!
//! Accepted moves must end, too. That needs a cluster without faults, so the condition polls [`moves_ended`].

use super::ledger::SharedLedger;
use super::{Check, Invariant, Observation, named};
use crate::history::commands::{Command, Invocation};
use crate::history::{Event, EventKind, Outcome, Tp};
use crate::observe::ImageView;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

named!("I26-commands");

/// A change of the metadata that only a command causes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Created(Arc<str>),
    Deleted(Arc<str>),
    Partitions(Arc<str>, i32),
    Cordoned(u64),
    Draining(u64),
    Standby(u64),
}

impl Change {
    fn of(command: &Command) -> Option<Change> {
        Some(match command {
            Command::CreateTopic(spec) => Change::Created(spec.topic.clone()),
            Command::DeleteTopic { topic } => Change::Deleted(topic.clone()),
            Command::AddPartitions { topic, total } => Change::Partitions(topic.clone(), *total),
            Command::Cordon { node, cordoned: true } => Change::Cordoned(*node),
            Command::Drain { node, leaders_only: true } => Change::Standby(*node),
            Command::Drain { node, .. } | Command::Replace { node, .. } | Command::Remove { node } => {
                Change::Draining(*node)
            }
            _ => return None,
        })
    }

    fn lies_between(&self, before: &ImageView, after: &ImageView) -> bool {
        let holds = |image: &ImageView| match self {
            Change::Created(topic) => image.topics.contains_key(topic),
            Change::Deleted(topic) => !image.topics.contains_key(topic),
            Change::Partitions(topic, total) => {
                let has = |number| image.partitions.contains_key(&Tp::new(topic.clone(), number));
                before.topics.contains_key(topic) && has(total - 1) && !has(*total)
            }
            Change::Cordoned(node) => image.cordoned.contains(node),
            Change::Draining(node) => image.draining.contains(node),
            Change::Standby(node) => image.standby.contains(node),
        };
        !holds(before) && holds(after)
    }
}

/// The commands that have asked for one change.
#[derive(Debug, Default)]
struct Causes {
    /// Calls that may have caused it.
    possible: BTreeSet<u64>,
    /// The last one that cannot have, with the reason.
    excluded: String,
    has_happened: bool,
}

pub struct Commands {
    ledger: SharedLedger,
    image: Arc<ImageView>,
    /// Calls without an outcome, each with its deadline.
    open: BTreeMap<u64, (Invocation, u64)>,
    changes: BTreeMap<Change, Causes>,
}

impl Commands {
    pub fn new(ledger: SharedLedger) -> Self {
        Commands { ledger, image: Arc::default(), open: BTreeMap::new(), changes: BTreeMap::new() }
    }

    fn ended(&mut self, call: u64, outcome: &Outcome<()>) -> Check {
        let Some((Invocation { command, is_wrong, .. }, _)) = self.open.remove(&call) else { return Ok(()) };
        match outcome {
            Outcome::Acknowledged(()) if is_wrong => {
                violated(format!("request {call}, {command:?}, cannot be right, and was accepted"))
            }
            Outcome::Failed(why) if why.trim_end_matches([' ', ':']).len() < why.len().max(1) => {
                violated(format!("request {call}, {command:?}, was refused without a reason: {why:?}"))
            }
            Outcome::Failed(why) => {
                if let Some(causes) = Change::of(&command).and_then(|change| self.changes.get_mut(&change)) {
                    causes.possible.remove(&call);
                    causes.excluded = format!("request {call}, {command:?}, was refused: {why}");
                }
                self.all_explained()
            }
            _ => Ok(()),
        }
    }

    fn all_explained(&self) -> Check {
        match self.changes.iter().find(|(_, causes)| causes.has_happened && causes.possible.is_empty()) {
            Some((change, causes)) => {
                violated(format!("{change:?} has happened, although {}", causes.excluded))
            }
            None => Ok(()),
        }
    }
}

impl Invariant for Commands {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::Command { call, invocation, .. } => {
                let command = &invocation.command;
                self.open
                    .insert(*call, (invocation.clone(), event.at_us + command.deadline().as_micros() as u64));
                if let Some(change) = Change::of(command) {
                    let causes = self.changes.entry(change).or_default();
                    match invocation.dry_run {
                        true => causes.excluded = format!("request {call}, {command:?}, was a dry run"),
                        false => drop(causes.possible.insert(*call)),
                    }
                }
                Ok(())
            }
            EventKind::CommandEnded { call, outcome, .. } => self.ended(*call, outcome),
            _ => Ok(()),
        }
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        if let Some((call, (Invocation { command, .. }, _))) =
            self.open.iter().find(|(_, (_, by))| *by < seen.now_us)
        {
            return violated(format!(
                "request {call}, {command:?}, has not returned within {:?}",
                command.deadline()
            ));
        }
        let ledger = self.ledger.borrow();
        if !ledger.newer {
            return Ok(());
        }
        let before = std::mem::replace(&mut self.image, ledger.newest.clone());
        for (change, causes) in &mut self.changes {
            causes.has_happened |= change.lies_between(&before, &self.image);
        }
        self.all_explained()
    }
}

/// Checks that no move is left that could go on, and that no replica is missing that a node could take. Partitions
/// that need a node that is away may wait, but must not delay the others.
///
/// # Errors
/// Describes the first partition that is not done.
pub fn moves_ended(image: &ImageView) -> Result<(), String> {
    let is_up = |node: &u64| image.brokers.get(node).is_some_and(|broker| !broker.fenced);
    for (tp, partition) in image.partitions.iter().filter(|(_, partition)| partition.leader.is_some()) {
        let target = partition.moving_to.as_ref().unwrap_or(&partition.replicas);
        let is_free = |node: &u64| is_up(node) && !image.closed.contains(node) && !target.contains(node);
        let is_short = image.intended.get(tp).is_some_and(|intended| target.len() < *intended);
        let has_work = partition.moving_to.is_some() || is_short && image.brokers.keys().any(is_free);
        if has_work && target.iter().all(is_up) {
            return Err(format!("{tp} needs no node that is away, and is not done: {partition:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{TestBench, assert_violation, tp};
    use super::*;
    use crate::history::Session;

    const CORDON: Command = Command::Cordon { node: 2, cordoned: true };

    fn bench() -> TestBench {
        TestBench::new(|ledger| Box::new(Commands::new(ledger)))
    }

    fn begin(bench: &mut TestBench, call: u64, invocation: impl Into<Invocation>) {
        bench
            .record(EventKind::Command { session: Session(1), call, invocation: invocation.into() })
            .unwrap();
    }

    fn end(bench: &mut TestBench, call: u64, outcome: Outcome<()>) -> Check {
        bench.record(EventKind::CommandEnded { session: Session(1), call, outcome })
    }

    fn refusal() -> Outcome<()> {
        Outcome::Failed("cordon node 2: no majority".to_owned())
    }

    fn cordon(bench: &mut TestBench) -> Check {
        bench.image.cordoned.insert(2);
        bench.publish();
        bench.step()
    }

    #[test]
    fn a_command_with_an_unknown_outcome_explains_a_late_change() {
        let mut bench = bench();
        for (call, outcome) in [(1, Outcome::Unknown("no answer".to_owned())), (2, refusal())] {
            begin(&mut bench, call, CORDON);
            end(&mut bench, call, outcome).unwrap();
        }
        bench.now_us += 100_000_000;
        cordon(&mut bench).unwrap();
    }

    #[test]
    fn a_refused_command_changes_nothing_before_or_after_its_refusal() {
        let mut early = bench();
        let mut late = bench();
        begin(&mut early, 1, CORDON);
        cordon(&mut early).unwrap();
        assert_violation(end(&mut early, 1, refusal()), "Cordoned(2) has happened, although request 1");
        begin(&mut late, 1, CORDON);
        end(&mut late, 1, refusal()).unwrap();
        assert_violation(cordon(&mut late), "was refused");
    }

    #[test]
    fn a_dry_run_changes_nothing() {
        let mut bench = bench();
        let drain = Command::Drain { node: 2, leaders_only: false };
        begin(&mut bench, 1, Invocation { dry_run: true, ..drain.into() });
        bench.image.draining.insert(2);
        bench.publish();
        assert_violation(bench.step(), "was a dry run");
    }

    #[test]
    fn a_command_returns_in_time_with_a_fitting_outcome() {
        let mut bench = bench();
        begin(&mut bench, 1, Invocation { is_wrong: true, ..CORDON.into() });
        assert_violation(end(&mut bench, 1, Outcome::Acknowledged(())), "cannot be right");
        begin(&mut bench, 2, CORDON);
        assert_violation(
            end(&mut bench, 2, Outcome::Failed("cordon node 2: ".to_owned())),
            "without a reason",
        );
        begin(&mut bench, 3, CORDON);
        bench.now_us += CORDON.deadline().as_micros() as u64;
        assert_violation(bench.step(), "has not returned");
    }

    #[test]
    fn only_a_move_that_needs_an_absent_node_may_wait() {
        let mut bench = bench();
        moves_ended(&bench.image).unwrap();
        bench.agree(|agreed| agreed.moving_to = Some(vec![1, 3]));
        moves_ended(&bench.image).unwrap_err();
        bench.image.brokers.get_mut(&3).unwrap().fenced = true;
        moves_ended(&bench.image).unwrap();
        bench.agree(|agreed| (agreed.replicas, agreed.moving_to) = (vec![1], None));
        bench.image.intended.insert(tp(), 2);
        moves_ended(&bench.image).unwrap_err();
        bench.image.closed.insert(2);
        moves_ended(&bench.image).unwrap();
    }
}
