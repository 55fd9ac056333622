//! Runs an operator's commands for the conditions that need them. It sends the commands through the operator's client,
//! brings back a node that they have removed, and cleans up afterwards.

use crate::faults::FaultKind;
use crate::harness::Harness;
use crate::history::commands::{Command, Invocation};
use crate::history::{EventKind, Outcome};
use crate::invariants::Violation;
use crate::invariants::i19_liveness::{self, converged, restored};
use crate::invariants::i26_commands::moves_ended;
use crate::observe::ImageView;
use crate::workload::operator::{NAME, OperatorTerminal, operate};
use crate::world::{Failure, NodeState, software};
use std::sync::Arc;
use std::time::Duration;

/// Prefix of the names of the operator's own topics. No other client uses them.
const OWN: &str = "own-";
/// Time after the last fault in which a command with an unknown outcome may still take effect.
pub const LATE_EFFECTS: Duration = Duration::from_secs(15);
/// Time limit for a goal in a cluster without faults. It includes the removal and return of a node.
const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(200);

/// A way in which a command is interrupted before its response.
#[derive(Clone, Copy, Debug)]
pub enum Interruption {
    GivesUpAfter(Duration),
    DiesAfter(Duration),
}

pub struct Operator<'h, 'a> {
    pub harness: &'h mut Harness<'a>,
    /// The newest metadata so far. It stays known while all nodes are down.
    pub image: Arc<ImageView>,
    terminal: OperatorTerminal,
    named_topics: u64,
    /// The one node that commands may remove, and that may lose its disk.
    pub removable: u64,
    /// Set while that node has an empty disk and has not joined again: its former broker epoch, or `u64::MAX` once it
    /// is removed.
    wiped: Option<u64>,
}

impl<'h, 'a> Operator<'h, 'a> {
    /// Starts the operator's client. Drops the planned faults that send their own commands, because the oracle would
    /// blame their effects on refused commands. Also drops the faults that destroy data, because the operator may leave
    /// a single copy.
    pub fn begin(harness: &'h mut Harness<'a>, removable: u64) -> Self {
        let gives_commands = |kind| matches!(kind, FaultKind::Operation | FaultKind::Membership);
        harness.schedule.retain(|fault| !fault.kind.destroys() && !gives_commands(fault.kind));
        let terminal = OperatorTerminal::default();
        let bootstrap = harness.world.bootstrap();
        let shared = terminal.clone();
        let stop = harness.stop.clone();
        let code = async move |world| operate(world, bootstrap.clone(), shared.clone(), stop.clone()).await;
        harness.world.add_client(NAME, software(code));
        Operator { image: harness.agreed(), harness, terminal, named_topics: 0, removable, wiped: None }
    }

    pub fn now(&self) -> Duration {
        Duration::from_micros(self.harness.world.now_us())
    }

    /// Returns a name that no topic has had.
    pub fn new_topic_name(&mut self) -> Arc<str> {
        self.named_topics += 1;
        format!("{OWN}{}", self.named_topics).into()
    }

    pub fn own_topics(&self) -> Vec<Arc<str>> {
        self.image.topics.keys().filter(|topic| topic.starts_with(OWN)).cloned().collect()
    }

    pub fn partitions_of(&self, topic: &str) -> i32 {
        self.image.partitions.keys().filter(|tp| *tp.topic == *topic).count() as i32
    }

    fn step(&mut self) -> Result<(), Failure> {
        self.harness.step()?;
        let agreed = self.harness.agreed();
        if agreed.index > self.image.index {
            self.image = agreed;
        }
        if !self.harness.world.client(NAME).is_up() {
            self.terminal.abandon(self.harness.world.recorder());
        }
        match (self.image.brokers.get(&self.removable).map(|broker| broker.epoch), self.wiped) {
            (Some(epoch), Some(former)) if epoch != former => self.wiped = None,
            (Some(_), _) => {}
            (None, Some(_)) if !self.was_removed_while_joining() => self.wiped = Some(u64::MAX),
            (None, _) => {
                self.wipe();
                self.readmit();
            }
        }
        Ok(())
    }

    /// A command may remove the node when it is a member of Raft but no broker yet. Only the exit of the node's process
    /// shows that.
    fn was_removed_while_joining(&self) -> bool {
        let state = self.harness.world.node(self.removable).state();
        self.harness.injector.operator_is_idle()
            && matches!(state, NodeState::Ended(Some(why)) if why.contains("was removed from cluster"))
    }

    pub fn pause(&mut self, duration: Duration) -> Result<(), Failure> {
        self.wait(duration, |_| false)
    }

    /// Steps until `seen` holds for the metadata, or until `at_most` has passed.
    pub fn wait(&mut self, at_most: Duration, seen: impl Fn(&ImageView) -> bool) -> Result<(), Failure> {
        let until = self.now() + at_most;
        while self.now() < until && !seen(&self.image) {
            self.step()?;
        }
        Ok(())
    }

    /// Kills a node, or keeps it down if it is dead, until [`Harness::start`].
    pub fn take_down(&mut self, node: u64) {
        match self.harness.world.node(node).is_up() {
            true => self.harness.crash(node),
            false => self.harness.start_in(node, Duration::MAX),
        }
    }

    /// Waits until the cluster has noticed that a node is down. Under faults it may not.
    pub fn wait_until_fenced(&mut self, node: u64) -> Result<(), Failure> {
        self.wait(Duration::from_secs(6), |image| image.brokers.get(&node).is_none_or(|broker| broker.fenced))
    }

    /// Whether the removable node has an empty disk and has not joined again.
    pub fn is_wiped(&self) -> bool {
        self.wiped.is_some()
    }

    /// Gives the removable node an empty disk. It stays down until [`Operator::readmit`].
    pub fn wipe(&mut self) {
        let node = self.removable;
        self.take_down(node);
        self.harness.wipe(node);
        self.wiped = Some(self.image.brokers.get(&node).map_or(u64::MAX, |broker| broker.epoch));
    }

    /// Lets the admin client remove the wiped node, which then joins again.
    pub fn readmit(&mut self) {
        self.harness.injector.readmit_node(self.removable);
        // The admin client records nothing, and the oracle must know of the removal.
        let recorder = self.harness.world.recorder();
        let session = recorder.new_session();
        let call = recorder.new_call();
        let invocation = Command::Remove { node: self.removable }.into();
        recorder.record("admin", EventKind::Command { session, call, invocation });
        let outcome = Outcome::Unknown("repeated until it succeeds".to_owned());
        recorder.record("admin", EventKind::CommandEnded { session, call, outcome });
    }

    pub fn run(&mut self, command: Command) -> Result<Outcome<()>, Failure> {
        self.invoke(&command.into(), None)
    }

    /// Runs a command to its end. The oracle limits how long that takes.
    pub fn invoke(
        &mut self,
        invocation: &Invocation,
        how: Option<Interruption>,
    ) -> Result<Outcome<()>, Failure> {
        let (gives_up_after, mut dies_after) = match how {
            Some(Interruption::GivesUpAfter(time)) => (Some(time), None),
            Some(Interruption::DiesAfter(time)) => (None, Some(time)),
            None => (None, None),
        };
        self.terminal.submit(invocation.clone(), gives_up_after);
        let mut begun = None;
        let outcome = loop {
            self.step()?;
            if let Some(outcome) = self.terminal.outcome() {
                break outcome;
            }
            if self.terminal.is_running() {
                let running = self.now() - *begun.get_or_insert(self.now());
                if let Some(time) = dies_after.take_if(|time| *time <= running) {
                    self.harness.injector.crash_client(&mut self.harness.world, NAME, Some(time));
                }
            }
        };
        if !invocation.dry_run {
            self.account_for(&invocation.command, &outcome);
        }
        Ok(outcome)
    }

    /// Tells the harness what a command may have changed.
    fn account_for(&mut self, command: &Command, outcome: &Outcome<()>) {
        match (command, outcome) {
            (Command::Query(_) | Command::Write { .. }, _) | (_, Outcome::Failed(_)) => return,
            (Command::SetReplication { topic, replicas }, _) => self.harness.commands.allow(topic, *replicas),
            (Command::Reassign { topic, to, .. }, _) => self.harness.commands.allow(topic, to.len()),
            _ => {}
        }
        if *outcome == Outcome::Acknowledged(()) {
            self.harness.injector.record_condition(
                &self.harness.world,
                FaultKind::Operation,
                &format!("{command:?}"),
            );
        }
    }

    /// Repeats `attempt` in a cluster without faults until it returns `Ok`.
    ///
    /// # Errors
    /// Its last error, as a liveness violation.
    pub fn until(
        &mut self,
        what: &str,
        mut attempt: impl FnMut(&mut Self) -> Result<Result<(), String>, Failure>,
    ) -> Result<(), Failure> {
        let deadline = self.now() + PATIENCE;
        loop {
            let Err(missing) = attempt(self)? else { return Ok(()) };
            if self.now() >= deadline {
                self.harness.describe();
                let what = format!("{what} within {} s: {missing}", PATIENCE.as_secs());
                return Err(Failure::Liveness(Violation { invariant: i19_liveness::NAME, what }));
            }
            self.pause(POLL)?;
        }
    }

    /// Repeats a command in a cluster without faults until it has succeeded. Connections that a fault has silenced may
    /// fail the first attempts.
    pub fn retry_until_success(&mut self, command: Command) -> Result<(), Failure> {
        self.until(&format!("{command:?} did not succeed"), |operator| {
            operator.clean_up()?;
            let outcome = operator.run(command.clone())?;
            Ok(match (&command, outcome) {
                (Command::CreateTopic(spec), _) if operator.image.topics.contains_key(&spec.topic) => Ok(()),
                (_, Outcome::Acknowledged(())) => Ok(()),
                (_, Outcome::Failed(why) | Outcome::Unknown(why)) => Err(why),
            })
        })
    }

    /// Tries once to end each cordon and drain, and to accept the loss of own partitions whose last copy was on a wiped
    /// disk. Returns whether there was anything to do.
    pub fn clean_up(&mut self) -> Result<bool, Failure> {
        let image = self.image.clone();
        let lost = self.wiped.map(|_| self.removable);
        let uncordon = image.cordoned.iter().map(|&node| Command::Cordon { node, cordoned: false });
        let drained = image.draining.union(&image.standby).filter(|node| Some(**node) != lost);
        let undrain = drained.map(|&node| Command::Undrain { node });
        let mut commands: Vec<Command> = uncordon.chain(undrain).collect();
        for (tp, partition) in &image.partitions {
            let is_gone = partition.leader.is_none() && lost.is_some_and(|lost| partition.replicas == [lost]);
            if is_gone && tp.topic.starts_with(OWN) {
                commands.push(Command::ElectEmpty { tp: tp.clone() });
            }
        }
        for command in &commands {
            self.run(command.clone())?;
        }
        Ok(!commands.is_empty())
    }

    /// Cleans up until all nodes are back, all moves have ended and all replicas are in sync, but at least until
    /// `earliest`. The faults must have ended.
    pub fn settle(&mut self, earliest: Duration) -> Result<(), Failure> {
        self.until("the cluster did not finish the operator's commands", |operator| {
            if operator.clean_up()? || operator.now() < earliest {
                return Ok(Err("a node is still cordoned or drained".to_owned()));
            }
            if operator.is_wiped() || !operator.harness.injector.operator_is_idle() {
                return Ok(Err(format!("node {} has not joined again", operator.removable)));
            }
            let world = &operator.harness.world;
            let image = &operator.image;
            let converged = converged(world.views(), world.node_ids().len());
            Ok(converged.and_then(|()| moves_ended(image)).and_then(|()| restored(image, |_, _| true)))
        })
    }
}
