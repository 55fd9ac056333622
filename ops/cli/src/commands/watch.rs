//! Commands that start work in the cluster and then show its progress. A signal ends only the display, so
//! each command says beforehand what continues without it, and how to stop that.

use super::cluster::names;
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped, human_bytes};
use crate::signals::Signals;
use indicatif::ProgressBar;
use serde_json::json;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_client::{
    Admin, Broker, ClusterStatus, MoveProgress, NodeState, PartitionDescription, ReplicaMove,
    TopicDescription, TopicPartition, Wait,
};

/// Interval between two looks at the cluster.
pub const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Looks after which a move counts as cancelled if the cluster neither makes nor has made it.
const PATIENCE: u32 = 15;
/// Looks without progress after which the reason is looked for.
pub const STANDSTILL: u32 = 5;

/// State of the command's work, for the message that a signal causes.
#[derive(Debug, Default)]
enum WorkState {
    #[default]
    Unknown,
    ChangesNothing,
    GoesOn(String),
}

/// Message for a user who ends the command by a signal.
#[derive(Debug, Default)]
pub struct Watch {
    work: RefCell<WorkState>,
}

impl Watch {
    /// Notes what continues in the cluster without this command, and how to stop it.
    pub fn goes_on(&self, text: impl Into<String>) {
        *self.work.borrow_mut() = WorkState::GoesOn(text.into());
    }

    /// Notes that the command only reads, or has not changed anything yet.
    pub fn changes_nothing(&self) {
        *self.work.borrow_mut() = WorkState::ChangesNothing;
    }

    /// Notes that the command may change something from now on.
    pub fn may_change(&self) {
        *self.work.borrow_mut() = WorkState::Unknown;
    }

    /// A command that loses the connection after it has ordered something has not failed without effect.
    fn disconnected(&self, failure: Failure) -> Failure {
        match self.work.take() {
            WorkState::GoesOn(text) if failure.exit == Exit::Unreachable => {
                failure.with_exit(Exit::OutcomeUnknown).hint(text)
            }
            _ => failure,
        }
    }

    fn interrupted(&self) -> Failure {
        match self.work.take() {
            WorkState::GoesOn(text) => {
                Failure::interrupted("interrupted; only the display has ended").hint(text)
            }
            WorkState::ChangesNothing => Failure::interrupted("interrupted; nothing was changed"),
            WorkState::Unknown => Failure::interrupted("interrupted; the operation may have taken effect"),
        }
    }
}

/// Runs a command until it ends or a signal arrives.
pub async fn until_signal(command: impl AsyncFnOnce(&Watch) -> Result<(), Failure>) -> Result<(), Failure> {
    let watch = Watch::default();
    let mut signals = Signals::listen()?;
    tokio::select! {
        biased;
        _ = signals.next() => Err(watch.interrupted()),
        done = command(&watch) => done.map_err(|failure| watch.disconnected(failure)),
    }
}

/// Parses the id of a node.
pub fn parse_node(text: &str) -> Result<u64, String> {
    text.parse()
        .map_err(|_| "a node's id is a number; `strandline cluster status` shows the nodes".to_owned())
}

/// Shows steps of work on a terminal as a moving line, otherwise as one line for each change.
pub struct Steps {
    out: Output,
    bar: ProgressBar,
    last: Option<String>,
}

impl Steps {
    pub fn new(out: Output) -> Steps {
        Steps { out, bar: out.progress(None), last: None }
    }

    /// Shows a step. `changing` is a part that changes too often for its own line, such as bytes.
    pub fn show(&mut self, step: &str, changing: &str) {
        if self.bar.is_hidden() && self.last.as_deref() != Some(step) {
            self.out.remark(step);
            self.last = Some(step.to_owned());
        }
        self.bar.set_message(format!("{step}{changing}"));
    }

    pub fn end(self) {
        self.bar.finish_and_clear();
    }
}

/// One line for each move.
pub fn list_moves(moves: &[ReplicaMove]) -> String {
    let ids = |nodes: &[u64]| crate::table::list(nodes);
    let rows = moves.iter().map(|change| {
        [
            change.partition.topic.to_string(),
            change.partition.partition.to_string(),
            ids(&change.from),
            ids(&change.to),
        ]
    });
    crate::table::table(["topic", "partition", "replicas", "new replicas"], rows)
}

pub fn moves_document(moves: &[ReplicaMove]) -> Vec<serde_json::Value> {
    let document = |change: &ReplicaMove| {
        json!({
            "topic": &*change.partition.topic, "partition": change.partition.partition,
            "from": change.from, "to": change.to,
        })
    };
    moves.iter().map(document).collect()
}

/// Shows what a command would do.
pub fn show_plan(out: Output, moves: &[ReplicaMove], summary: &str) -> Result<(), Failure> {
    out.show(&json!({ "dry_run": true, "moves": moves_document(moves) }), || match moves.is_empty() {
        true => summary.to_owned(),
        false => format!("{}\n\n{summary}", list_moves(moves)),
    })
}

/// `1 partition`, `2 partitions`.
pub fn count(number: usize, thing: &str) -> String {
    format!("{} {thing}{}", grouped(number as u64), if number == 1 { "" } else { "s" })
}

/// Result that a command waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// So many replicas, the new ones in sync. The cluster chooses their nodes.
    Number(usize),
    /// The replicas that the move gives, the new ones in sync.
    These,
}

impl Goal {
    fn is_reached(self, change: &ReplicaMove, now: &PartitionDescription, down: &BTreeSet<u64>) -> bool {
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
        let has_them = match self {
            Goal::Number(number) => now.replicas.len() == number,
            Goal::These => set(&now.replicas) == set(&change.to),
        };
        now.reassignment.is_empty() && has_them && !catches_up(change, now, down)
    }

    /// Whether it was reached before balancing began `later`, another move of the same partition.
    fn was_reached(
        self,
        change: &ReplicaMove,
        now: &PartitionDescription,
        later: &ReplicaMove,
        down: &BTreeSet<u64>,
    ) -> bool {
        let before =
            PartitionDescription { replicas: later.from.clone(), reassignment: Vec::new(), ..now.clone() };
        let is_other_move = self != Goal::These || later.to != change.to;
        is_other_move && self.is_reached(change, &before, down)
    }

    /// Whether the cluster still intends to reach it, although it makes no move at the moment.
    async fn is_intended(self, admin: &Admin, left: &[&ReplicaMove]) -> bool {
        let Goal::Number(number) = self else { return false };
        let intended = IntendedReplicas::of(admin, left).await;
        intended.is_ok_and(|intended| left.iter().any(|change| intended.replicas(change) == Some(number)))
    }
}

/// Whether a replica has yet to get in sync. One that was there before the move and whose node is `down` is not waited for.
fn catches_up(change: &ReplicaMove, now: &PartitionDescription, down: &BTreeSet<u64>) -> bool {
    let is_excused = |id: &u64| change.from.contains(id) && down.contains(id);
    now.replicas.iter().any(|id| !now.isr.contains(id) && !is_excused(id))
}

/// How many replicas partitions should have.
struct IntendedReplicas(BTreeMap<String, Vec<u32>>);

impl IntendedReplicas {
    async fn of(admin: &Admin, moves: &[&ReplicaMove]) -> Result<IntendedReplicas, Failure> {
        let topics: BTreeSet<&str> = moves.iter().map(|change| &*change.partition.topic).collect();
        Ok(IntendedReplicas(admin.intended_replicas(&topics.into_iter().collect::<Vec<_>>()).await?))
    }

    fn replicas(&self, change: &ReplicaMove) -> Option<usize> {
        let topic = self.0.get(&*change.partition.topic)?;
        topic.get(usize::try_from(change.partition.partition).ok()?).map(|intended| *intended as usize)
    }
}

/// Number of partitions that would have fewer replicas than now and than they should have.
pub async fn losing_replicas(admin: &Admin, moves: &[ReplicaMove]) -> Result<usize, Failure> {
    let shorter: Vec<&ReplicaMove> =
        moves.iter().filter(|change| change.to.len() < change.from.len()).collect();
    if shorter.is_empty() {
        return Ok(0);
    }
    let intended = IntendedReplicas::of(admin, &shorter).await?;
    let loses =
        |change: &&&ReplicaMove| intended.replicas(change).is_none_or(|wanted| change.to.len() < wanted);
    Ok(shorter.iter().filter(loses).count())
}

/// The end of a plan's summary that names partitions that lose a replica; otherwise empty.
pub async fn warn_of_losses(admin: &Admin, moves: &[ReplicaMove]) -> Result<String, Failure> {
    let losing = losing_replicas(admin, moves).await?;
    if losing == 0 {
        return Ok(String::new());
    }
    let mut warning = format!(
        "\n{} would have fewer replicas than before until a node is added",
        count(losing, "partition")
    );
    if moves.iter().any(|change| change.from.len() > 1 && change.to.len() == 1) {
        warning += ". With one replica, min.insync.replicas counts as 1, and the failure of one disk loses \
                    acknowledged records";
    }
    Ok(warning)
}

/// The end of a plan's summary that names the partitions without the topics that the user may see; otherwise
/// empty.
pub fn warn_of_hidden(status: &ClusterStatus, topics: &[TopicDescription], node: u64) -> String {
    let visible: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
    match (status.partitions as usize).saturating_sub(visible) {
        0 => String::new(),
        some => format!(
            "\nThis user may not describe {}: node {node} may have the only replica of some of them",
            count(some, "partition")
        ),
    }
}

/// Bytes that these moves still have to copy, if all of them are known.
pub fn bytes_left<'a>(moves: impl IntoIterator<Item = &'a MoveProgress>) -> Option<u64> {
    moves.into_iter().map(|progress| progress.bytes_left).sum()
}

/// The nodes that are down; none if this user may not know.
async fn nodes_down(admin: &Admin) -> BTreeSet<u64> {
    let brokers = admin.cluster_status().await.map(|status| status.brokers).unwrap_or_default();
    brokers.iter().filter(|broker| broker.fenced).map(|broker| broker.id).collect()
}

/// The registered nodes, without those that have been replaced.
pub async fn counted_nodes(admin: &Admin) -> Result<Vec<Broker>, Failure> {
    let mut brokers = admin.cluster_status().await?.brokers;
    if brokers.iter().any(|broker| broker.fenced) {
        // Nodes of the first releases do not know the call, and replace nothing.
        let nodes = admin.describe_nodes().await.unwrap_or_default();
        let replaced = nodes.iter().filter(|node| node.state == Some(NodeState::Replaced));
        let replaced: BTreeSet<u64> = replaced.map(|node| node.id).collect();
        brokers.retain(|broker| !replaced.contains(&broker.id));
    }
    Ok(brokers)
}

/// Whether a rule of balancing has caused this move.
pub fn is_balancing(progress: &MoveProgress) -> bool {
    matches!(&*progress.rule, "racks" | "disk" | "leaders" | "load")
}

/// Says in one line which partitions wait, why, and what ends that.
pub fn describe_wait(wait: &Wait) -> String {
    format!("waiting for {}: {}; {}", names(&wait.partitions), wait.reason, wait.advice)
}

/// The most urgent reason why some of these moves wait.
async fn first_wait(admin: &Admin, left: &[&ReplicaMove]) -> Result<Option<String>, Failure> {
    let left: BTreeSet<&TopicPartition> = left.iter().map(|change| &change.partition).collect();
    for mut wait in admin.waits(None).await? {
        wait.partitions.retain(|partition| left.contains(partition));
        if !wait.partitions.is_empty() {
            return Ok(Some(describe_wait(&wait)));
        }
    }
    Ok(None)
}

/// Failure to follow work that was ordered, because the cluster does not show the topic.
pub fn not_visible(what: &str) -> Failure {
    let message =
        format!("{what} cannot be followed: this user may not describe the topic, or it was deleted");
    Failure::new(Exit::OutcomeUnknown, message)
        .hint("the cluster does the work all the same; `strandline cluster moves` shows what is left")
}

/// Shows the progress of moves until the replicas are where they should be. Returns the number of moves that
/// were not made because they were cancelled or replaced by others.
async fn follow(out: Output, admin: &Admin, ordered: &[ReplicaMove], goal: Goal) -> Result<usize, Failure> {
    let mut steps = Steps::new(out);
    let mut looks = 0;
    let mut idle = 0;
    let mut last_shown = None;
    let mut why = None;
    let mut unfinished: Vec<&ReplicaMove> = ordered.iter().collect();
    let mut down = BTreeSet::new();
    let mut never_seen: BTreeSet<&TopicPartition> = ordered.iter().map(|change| &change.partition).collect();
    loop {
        if looks % STANDSTILL == 0 {
            down = nodes_down(admin).await;
        }
        let topics = admin.list_topics().await?;
        let now: BTreeMap<TopicPartition, &PartitionDescription> = topics
            .iter()
            .flat_map(|topic| {
                let name = topic.name.clone();
                topic.partitions.iter().map(move |p| (TopicPartition::new(name.clone(), p.partition), p))
            })
            .collect();
        never_seen.retain(|partition| !now.contains_key(partition));
        let moving = admin.moves().await?;
        let moving: BTreeMap<&TopicPartition, &MoveProgress> =
            moving.iter().map(|progress| (&progress.change.partition, progress)).collect();
        // A move that has ended stays so, whatever the cluster does with the partition afterwards.
        unfinished.retain(|change| {
            let Some(now) = now.get(&change.partition) else { return true };
            let later = moving.get(&change.partition).filter(|progress| is_balancing(progress));
            !goal.is_reached(change, now, &down)
                && !later.is_some_and(|later| goal.was_reached(change, now, &later.change, &down))
        });
        // A deleted topic has nothing left to move.
        let left: Vec<&ReplicaMove> =
            unfinished.iter().copied().filter(|change| now.contains_key(&change.partition)).collect();
        let moves_left = left.len() + never_seen.len();
        if out.json && last_shown.replace(moves_left) != Some(moves_left) {
            let document =
                json!({ "moves": ordered.len(), "moves_left": moves_left, "done": moves_left == 0 });
            out.json_line(&document)?;
        }
        if moves_left == 0 {
            steps.end();
            return Ok(0);
        }
        // Before that, the node that responds may not have received the latest metadata yet.
        if left.is_empty() && looks >= STANDSTILL {
            steps.end();
            return Err(not_visible(&count(moves_left, "partition")));
        }
        let moving: Vec<&MoveProgress> =
            left.iter().filter_map(|change| moving.get(&change.partition).copied()).collect();
        let replicas_copy = left.iter().any(|change| catches_up(change, now[&change.partition], &down));
        idle = if moving.is_empty() && !replicas_copy { idle + 1 } else { 0 };
        if idle > PATIENCE {
            if !goal.is_intended(admin, &left).await {
                steps.end();
                return Ok(left.len());
            }
            idle = 0;
        }
        let bytes = bytes_left(moving.iter().copied()).filter(|bytes| *bytes > 0);
        looks += 1;
        if looks % STANDSTILL == 0 {
            why = first_wait(admin, &left).await?;
        }
        let moved = format!("{} of {} moved", ordered.len() - moves_left, count(ordered.len(), "partition"));
        let step = why.iter().fold(moved, |moved, why| format!("{moved}; {why}"));
        steps.show(&step, &bytes.map_or_else(String::new, |b| format!(", {} left", human_bytes(b as f64))));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Follows moves to their end and reports it with the text of `done`, or returns at once with `no_wait`.
///
/// # Errors
/// Partitions were not moved.
pub async fn finish(
    out: Output,
    admin: &Admin,
    ordered: &[ReplicaMove],
    goal: Goal,
    no_wait: bool,
    done: impl Future<Output = String>,
) -> Result<(), Failure> {
    if no_wait {
        let document = json!({ "moves": moves_document(ordered) });
        return out.show(&document, || {
            format!("{} ordered; `strandline cluster moves` shows the progress", count(ordered.len(), "move"))
        });
    }
    match follow(out, admin, ordered, goal).await? {
        0 if out.json => Ok(()),
        0 => out.line(&done.await),
        left => Err(Failure::new(
            Exit::Failure,
            format_args!(
                "{left} of {} {} not moved: another command has cancelled or replaced the moves, or the cluster has \
                 given them up because a disk became full or stalled",
                count(ordered.len(), "partition"),
                if left == 1 { "was" } else { "were" }
            ),
        )
        .hint("`strandline topic describe TOPIC` shows the replicas, `strandline cluster doctor` the disks")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_names_the_work_that_goes_on() {
        let watch = Watch::default();
        assert!(watch.interrupted().message.contains("may have taken effect"));
        watch.changes_nothing();
        assert!(watch.interrupted().message.contains("nothing was changed"));
        watch.goes_on("the replicas keep moving");
        let failure = watch.interrupted();
        assert_eq!(failure.exit, crate::exit::Exit::Interrupted);
        assert_eq!(failure.hint.as_deref(), Some("the replicas keep moving"));
    }

    #[test]
    fn a_lost_connection_does_not_mean_that_nothing_was_done() {
        let watch = Watch::default();
        let lost = || Failure::new(Exit::Unreachable, "no node responds");
        assert_eq!(watch.disconnected(lost()).exit, Exit::Unreachable);
        watch.goes_on("the replicas keep moving");
        let failure = watch.disconnected(lost());
        assert_eq!(failure.exit, Exit::OutcomeUnknown);
        assert_eq!(failure.hint.as_deref(), Some("the replicas keep moving"));
    }

    #[test]
    fn a_name_in_place_of_a_nodes_id_is_refused_with_advice() {
        assert_eq!(parse_node("3"), Ok(3));
        assert!(parse_node("node-3").unwrap_err().contains("cluster status"));
    }

    #[test]
    fn a_later_move_of_balancing_does_not_hold_up_an_order_that_has_ended() {
        let change = |from: &[u64], to: &[u64]| {
            ReplicaMove::new(TopicPartition::new("t", 0), from.to_vec(), to.to_vec())
        };
        let now = PartitionDescription {
            partition: 0,
            leader: Some(1),
            leader_epoch: 1,
            partition_epoch: 1,
            replicas: vec![1, 2, 4],
            isr: vec![1, 2],
            elr: Vec::new(),
            reassignment: vec![1, 4],
        };
        let ordered = change(&[1, 2, 3], &[1, 2]);
        let later = change(&[1, 2], &[1, 4]);
        let down = BTreeSet::new();
        assert!(!Goal::Number(2).is_reached(&ordered, &now, &down));
        assert!(Goal::Number(2).was_reached(&ordered, &now, &later, &down));
        assert!(Goal::These.was_reached(&ordered, &now, &later, &down));
        assert!(!Goal::Number(3).was_reached(&ordered, &now, &later, &down));
        assert!(!Goal::These.was_reached(&later, &now, &later, &down), "it is the ordered move itself");
    }

    #[test]
    fn numbers_agree_with_their_nouns() {
        assert_eq!(
            [count(1, "move"), count(0, "move"), count(1200, "move")],
            ["1 move", "0 moves", "1 200 moves"]
        );
    }
}
