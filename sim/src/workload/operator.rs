//! The operator's client: makes the SDK calls that `strandline cluster` and `strandline topic` make, one command at
//! a time, and records each in the history. Unlike the [admin client](super::admin) it may be killed or cut off.

use super::{Signal, access, outcome_of};
use crate::history::commands::{Command, Invocation, OPERATION_TIMEOUT, Query, TopicSpec};
use crate::history::{EventKind, Outcome, Session, Tp};
use crate::world::{ClientWorld, Recorder};
use futures::StreamExt;
use futures::future::join_all;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Admin, Client, Error, NewTopic, Record, TopicPartition};

/// Host name of the client.
pub const NAME: &str = "operator";
/// Time for which the operator watches a removal, which goes on afterwards.
const WATCHING: Duration = Duration::from_secs(5);

/// Passes one command at a time to the client, and its outcome back. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct OperatorTerminal(Arc<Mutex<State>>);

#[derive(Debug, Default)]
enum State {
    #[default]
    Idle,
    /// With the time after which the operator gives up.
    Submitted(Invocation, Option<Duration>),
    Running(Session, u64),
    Ended(Outcome<()>),
}

impl OperatorTerminal {
    pub fn submit(&self, invocation: Invocation, gives_up_after: Option<Duration>) {
        *self.0.lock() = State::Submitted(invocation, gives_up_after);
    }

    pub fn is_running(&self) -> bool {
        matches!(*self.0.lock(), State::Running(..))
    }

    /// Outcome of the last command, once it has ended.
    pub fn outcome(&self) -> Option<Outcome<()>> {
        match &*self.0.lock() {
            State::Ended(outcome) => Some(outcome.clone()),
            _ => None,
        }
    }

    /// Ends the running command, if any, after the death of the client.
    pub fn abandon(&self, recorder: &Recorder) {
        self.end(recorder, Outcome::Unknown("the client died".to_owned()));
    }

    fn begin(&self, recorder: &Recorder, session: Session) -> Option<(Invocation, Option<Duration>)> {
        let mut state = self.0.lock();
        let State::Submitted(invocation, gives_up_after) = &*state else { return None };
        let begun = (invocation.clone(), *gives_up_after);
        let call = recorder.new_call();
        recorder.record(NAME, EventKind::Command { session, call, invocation: invocation.clone() });
        *state = State::Running(session, call);
        Some(begun)
    }

    fn end(&self, recorder: &Recorder, outcome: Outcome<()>) {
        let mut state = self.0.lock();
        if let State::Running(session, call) = *state {
            recorder.record(NAME, EventKind::CommandEnded { session, call, outcome: outcome.clone() });
            *state = State::Ended(outcome);
        }
    }
}

pub async fn operate(mut world: ClientWorld, bootstrap: String, terminal: OperatorTerminal, stop: Signal) {
    world.login = world.login.map(|_| access::administrator());
    terminal.abandon(&world.recorder);
    let session = world.recorder.new_session();
    let sdk =
        world.sdk(&bootstrap).operation_timeout(OPERATION_TIMEOUT).request_timeout(OPERATION_TIMEOUT / 2);
    let client = sdk.build().expect("the options are usable");
    while !stop.is_set() {
        let Some((invocation, gives_up_after)) = terminal.begin(&world.recorder, session) else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let work = Box::pin(carry_out(&client, invocation));
        let outcome = match gives_up_after {
            Some(patience) => give_up_after(patience, work).await,
            None => work.await,
        };
        terminal.end(&world.recorder, outcome);
    }
    world.recorder.record(NAME, EventKind::Gone { session });
}

async fn give_up_after(patience: Duration, work: impl Future<Output = Outcome<()>>) -> Outcome<()> {
    let ended = tokio::time::timeout(patience, work).await;
    ended.unwrap_or_else(|_| Outcome::Unknown(format!("the operator gave up after {patience:?}")))
}

fn outcome<T>(result: Result<T, Error>) -> Outcome<()> {
    result.map_or_else(|error| outcome_of(&error), |_| Outcome::Acknowledged(()))
}

/// Outcome of a command that consists of several operations. It has failed only if all of them have.
fn combined<T>(results: Vec<Result<T, Error>>) -> Outcome<()> {
    let Some(error) = results.iter().find_map(|result| result.as_ref().err()) else {
        return Outcome::Acknowledged(());
    };
    match results.iter().all(|result| result.as_ref().is_err_and(|error| !error.may_have_happened())) {
        true => Outcome::Failed(error.to_string()),
        false => Outcome::Unknown(error.to_string()),
    }
}

fn partition(tp: Tp) -> TopicPartition {
    TopicPartition::new(tp.topic, tp.partition)
}

async fn carry_out(client: &Client, Invocation { command, dry_run, .. }: Invocation) -> Outcome<()> {
    let admin = &client.admin();
    match command {
        Command::CreateTopic(spec) => outcome(admin.create_topic(new_topic(&spec, dry_run)).await),
        Command::DeleteTopic { topic } => outcome(admin.delete_topic(&topic).await),
        Command::AddPartitions { topic, total } => outcome(admin.add_partitions(&topic, total).await),
        Command::AlterTopic { topic, key, value } => {
            outcome(admin.alter_topic(&topic, [(key.to_owned(), value.to_string())], []).await)
        }
        Command::SetReplication { topic, replicas } => {
            outcome(admin.set_replication(&topic, replicas as u32, dry_run).await)
        }
        Command::Reassign { topic, partitions, to } => {
            let partitions: Vec<_> =
                partitions.iter().map(|n| TopicPartition::new(topic.clone(), *n)).collect();
            combined(join_all(partitions.iter().map(|tp| admin.reassign(tp, to.clone()))).await)
        }
        Command::CancelReassignment { tp } => outcome(admin.cancel_reassignment(&partition(tp)).await),
        Command::CancelMoves { topic } => outcome(admin.cancel_moves(topic.as_deref()).await),
        Command::Rebalance => outcome(admin.rebalance(dry_run).await),
        Command::Elect { tp, to } => outcome(admin.move_leadership(&partition(tp), to).await),
        Command::ElectUnclean { tp } => outcome(admin.elect_unclean(&partition(tp), None).await),
        Command::ElectEmpty { tp } => outcome(admin.elect_empty(&partition(tp), None).await),
        Command::Cordon { node, cordoned: true } => outcome(admin.cordon(node).await),
        Command::Cordon { node, cordoned: false } => outcome(admin.uncordon(node).await),
        Command::Drain { node, leaders_only } => outcome(admin.drain(node, leaders_only, dry_run).await),
        Command::Undrain { node } => outcome(admin.undrain(node).await),
        Command::Replace { node, with } => outcome(admin.replace_node(node, with, dry_run).await),
        Command::Remove { node } => give_up_after(WATCHING, remove(admin, node)).await,
        Command::TransferLeadership { to } => outcome(admin.transfer_leadership(to).await),
        Command::Upgrade if dry_run => outcome(admin.metadata_versions().await),
        Command::Upgrade => outcome(admin.upgrade().await),
        Command::AlterSetting { node, key, value } => {
            let set = value.map(|value| (key.to_owned(), value.to_string()));
            outcome(admin.alter_node_settings(node, set, value.is_none().then(|| key.to_owned())).await)
        }
        Command::SuspendReplacement { node, suspended: true } => {
            outcome(admin.suspend_replacement(node).await)
        }
        Command::SuspendReplacement { node, suspended: false } => {
            outcome(admin.resume_replacement(node).await)
        }
        Command::PauseBalancing => outcome(admin.pause_balancing().await),
        Command::Query(query) => ask(admin, query).await.unwrap_or_else(|error| outcome_of(&error)),
        Command::Write { topic, partitions } => {
            let producer = client.producer().delivery_timeout(OPERATION_TIMEOUT).build();
            let producer = producer.expect("the options are usable");
            let record = |number| Record::to(&*topic).partition(number).value("written by the operator");
            combined(join_all((0..partitions).map(|number| producer.send_and_wait(record(number)))).await)
        }
    }
}

fn new_topic(spec: &TopicSpec, dry_run: bool) -> NewTopic {
    let mut topic = NewTopic::new(&*spec.topic).partitions(spec.partitions);
    if let Some(replicas) = spec.replicas {
        topic = topic.replication_factor(replicas as i32);
    }
    if let Some(minimum) = spec.min_insync {
        topic = topic.config("min.insync.replicas", minimum.to_string());
    }
    if spec.may_grow {
        topic = topic.may_grow();
    }
    if dry_run { topic.validate_only() } else { topic }
}

async fn remove(admin: &Admin, node: u64) -> Outcome<()> {
    let mut steps = match admin.remove_node(node).await {
        Ok(steps) => steps,
        Err(error) => return outcome_of(&error),
    };
    let mut has_begun = false;
    while let Some(step) = steps.next().await {
        match step {
            Ok(_) => has_begun = true,
            // The cluster has reported progress, so this is no refusal.
            Err(error) if has_begun => return Outcome::Unknown(error.to_string()),
            Err(error) => return outcome_of(&error),
        }
    }
    Outcome::Acknowledged(())
}

async fn ask(admin: &Admin, query: Query) -> Result<Outcome<()>, Error> {
    match query {
        Query::Status => drop((admin.cluster_status().await?, admin.describe_nodes().await?)),
        Query::Doctor => drop(admin.diagnose().await?),
        Query::Moves => drop(admin.moves().await?),
        Query::Settings => drop(admin.node_settings().await?),
        Query::Topics => drop((admin.list_topics().await?, admin.intended_replicas(&[]).await?)),
        Query::Describe(topic) => {
            drop((admin.describe_topic(&topic).await?, admin.topic_configs(&topic).await?))
        }
        Query::UncleanChoices(tp) => drop(admin.unclean_choices(&partition(tp)).await?),
        Query::CanStop(node) => drop(admin.can_stop(node).await?),
        Query::Drained(node) => {
            let progress = admin.drain_progress(node).await?;
            if progress.replicas_left > 0 && admin.waits(Some(node)).await?.is_empty() {
                return Ok(Outcome::Failed(format!("not drained, and no reason is given: {progress:?}")));
            }
        }
    }
    Ok(Outcome::Acknowledged(()))
}
