//! An operator gives all kinds of commands at random while faults happen: also wrong ones, the same one twice,
//! interrupted ones, and on nodes that are away. Commands that destroy data concern only the operator's own topics.
//!
//! ```text
//!   commands, perhaps a lost disk ─▶ faults end ─▶ drains end or say why not ─▶ clean-up ─▶ moves beside an absent node
//!   ─▶ single commands, each with its effect checked
//! ```

use super::Condition;
use super::command_effects::check_effect;
use super::command_runner::{Interruption, LATE_EFFECTS, Operator};
use crate::harness::Harness;
use crate::history::commands::{Command, Invocation, Query, TopicSpec};
use crate::history::{Outcome, Tp};
use crate::invariants::i19_liveness::converged;
use crate::invariants::i26_commands::moves_ended;
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use std::sync::Arc;
use std::time::Duration;

const COMMANDS_FOR: Duration = Duration::from_secs(45);
/// Number of commands whose effects are checked after the faults.
const CALM_COMMANDS: usize = 12;
const MOST_OWN_TOPICS: usize = 4;
const MIN_INSYNC: &str = "min.insync.replicas";
const UNKNOWN_NODE: u64 = 41;

pub const OPERATOR: Condition = Condition {
    name: "operator",
    about: "an operator gives all kinds of commands, also wrong, repeated and interrupted ones",
    setup,
    script,
    ..Condition::NONE
};

/// Gives each topic its own `min.insync.replicas`. Otherwise commands could leave it a single replica.
fn setup(plan: &mut RunPlan, _: Seed) {
    for topic in plan.topics.iter_mut().filter(|topic| topic.configs.iter().all(|(key, _)| key != MIN_INSYNC))
    {
        topic.configs.push((MIN_INSYNC.to_owned(), topic.settings.min_insync.to_string()));
    }
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let rng = &mut seed.rng();
    let nodes = harness.world.node_ids();
    let operator = &mut Operator::begin(harness, pick(&nodes, rng));
    let begun = operator.now();
    // Every node gets a replica of a topic that can spare none.
    let pairs = new_topic(operator, nodes.len() as i32, 2);
    operator.run(Command::CreateTopic(TopicSpec { min_insync: Some(2), ..pairs }))?;
    let mut loses_disk_at =
        rng.random_bool(0.5).then(|| begun + Duration::from_secs(pick(&[0, 0, 5, 20], rng)));
    while operator.now() < begun + COMMANDS_FOR {
        if loses_disk_at.take_if(|at| *at <= operator.now() && can_lose_disk(operator)).is_some() {
            replace_lost_disk(operator, rng)?;
        }
        let invocation = draw(operator, rng);
        give(operator, &invocation, rng)?;
        operator.pause(Duration::from_millis(rng.random_range(0..600)))?;
    }
    operator.harness.heal();
    let healed = operator.now();
    await_drains(operator)?;
    operator.settle(healed + LATE_EFFECTS)?;
    if rng.random_bool(0.6) {
        move_beside_absent_node(operator, rng)?;
    }
    // From here on, every change of replicas must have a command as its cause.
    operator.until("balancing was not paused", |operator| {
        match operator.run(Command::PauseBalancing)? {
            Outcome::Unknown(why) => Ok(Err(why)),
            _ => Ok(Ok(())),
        }
    })?;
    operator.settle(operator.now() + Duration::from_secs(1))?;
    for _ in 0..CALM_COMMANDS {
        let invocation = draw(operator, rng);
        check_effect(operator, &invocation)?;
    }
    Ok(())
}

/// Gives a command, sometimes twice, and sometimes without waiting for its response.
fn give(operator: &mut Operator<'_, '_>, invocation: &Invocation, rng: &mut StdRng) -> Result<(), Failure> {
    for _ in 0..pick(&[1, 1, 1, 2], rng) {
        let after = Duration::from_millis(1 << rng.random_range(2..9));
        let interruption = pick(&[Interruption::GivesUpAfter(after), Interruption::DiesAfter(after)], rng);
        operator.invoke(invocation, rng.random_bool(0.2).then_some(interruption))?;
    }
    Ok(())
}

/// Whether all other copies and votes exist, and no command is about to take one away.
fn can_lose_disk(operator: &Operator<'_, '_>) -> bool {
    let world = &operator.harness.world;
    let is_whole = converged(world.views(), world.node_ids().len()).is_ok();
    is_whole && !operator.is_wiped() && operator.image.draining.is_empty()
}

/// Destroys a disk, and does what `strandline cluster replace-node` does.
fn replace_lost_disk(operator: &mut Operator<'_, '_>, rng: &mut StdRng) -> Result<(), Failure> {
    let node = operator.removable;
    operator.wipe();
    operator.pause(Duration::from_millis(rng.random_range(0..2_000)))?;
    let with = rng.random_bool(0.2).then(|| pick(&operator.harness.world.node_ids(), rng));
    for _ in 0..3 {
        give(operator, &Command::Replace { node, with }.into(), rng)?;
        if operator.image.draining.contains(&node) {
            break;
        }
    }
    if rng.random_bool(0.5) {
        give(operator, &Command::Remove { node }.into(), rng)?;
    }
    operator.readmit();
    Ok(())
}

/// Checks that each drain ends, or that the cluster says why it waits.
fn await_drains(operator: &mut Operator<'_, '_>) -> Result<(), Failure> {
    operator.until("a drain neither ended nor said why it waits", |operator| {
        let image = operator.image.clone();
        for &node in &image.draining {
            if let Outcome::Failed(why) | Outcome::Unknown(why) =
                operator.run(Command::Query(Query::Drained(node)))?
            {
                return Ok(Err(format!("node {node}: {why}")));
            }
        }
        Ok(Ok(()))
    })
}

/// Orders many moves that may need a node that is down, and checks that they do not delay other moves.
fn move_beside_absent_node(operator: &mut Operator<'_, '_>, rng: &mut StdRng) -> Result<(), Failure> {
    let count = rng.random_range(1..=3);
    let holders = some_nodes(operator, count, rng);
    let wide = new_topic(operator, rng.random_range(14..=24), count);
    let reassign =
        |to| Command::Reassign { topic: wide.topic.clone(), partitions: (0..wide.partitions).collect(), to };
    operator.retry_until_success(Command::CreateTopic(wide.clone()))?;
    operator.retry_until_success(reassign(holders.clone()))?;
    operator.settle(Duration::ZERO)?;

    let absent = pick(&holders, rng);
    operator.take_down(absent);
    operator.wait_until_fenced(absent)?;
    let reordered = count > 1 && rng.random_bool(0.7);
    let to = if reordered { holders.into_iter().rev().collect() } else { some_nodes(operator, count, rng) };
    operator.retry_until_success(reassign(to))?;
    let other = new_topic(operator, 2, 1);
    operator.retry_until_success(Command::CreateTopic(other.clone()))?;
    operator.retry_until_success(Command::SetReplication { topic: other.topic, replicas: 2 })?;
    operator.until(&format!("with node {absent} down, the other moves did not end"), |operator| {
        operator.clean_up()?;
        Ok(moves_ended(&operator.image))
    })?;
    operator.harness.start(absent);
    operator.settle(Duration::ZERO)
}

fn pick<T: Clone>(these: &[T], rng: &mut StdRng) -> T {
    these.choose(rng).expect("it is not empty").clone()
}

/// At most `count` different nodes, whether they run or not.
fn some_nodes(operator: &Operator<'_, '_>, count: usize, rng: &mut StdRng) -> Vec<u64> {
    let mut nodes = operator.harness.world.node_ids();
    nodes.shuffle(rng);
    nodes.truncate(count);
    nodes
}

fn new_topic(operator: &mut Operator<'_, '_>, partitions: i32, replicas: usize) -> TopicSpec {
    let topic = operator.new_topic_name();
    TopicSpec { topic, partitions, replicas: Some(replicas), may_grow: false, min_insync: None }
}

fn draw(operator: &mut Operator<'_, '_>, rng: &mut StdRng) -> Invocation {
    let is_wrong = rng.random_bool(0.12);
    let command = match rng.random_range(0..10) {
        _ if is_wrong => wrong_command(operator, rng),
        0..2 => own_topic_command(operator, rng),
        2..5 => replica_command(operator, rng),
        5..9 => node_command(operator, rng),
        _ => Command::Query(query(operator, rng)),
    };
    Invocation { dry_run: command.has_dry_run() && rng.random_bool(0.15), command, is_wrong }
}

fn any_partition(operator: &Operator<'_, '_>, rng: &mut StdRng) -> Tp {
    let topic = pick(&operator.image.topics.keys().cloned().collect::<Vec<_>>(), rng);
    Tp { partition: rng.random_range(0..operator.partitions_of(&topic)), topic }
}

/// A node, with a preference for those that are away.
fn any_node(operator: &Operator<'_, '_>, rng: &mut StdRng) -> u64 {
    let mut nodes = operator.harness.world.node_ids();
    let away = operator.image.brokers.iter().filter(|(_, broker)| broker.fenced);
    nodes.extend(away.flat_map(|(node, _)| [*node; 2]));
    pick(&nodes, rng)
}

fn own_topic_command(operator: &mut Operator<'_, '_>, rng: &mut StdRng) -> Command {
    let own = operator.own_topics();
    if own.is_empty() || own.len() < MOST_OWN_TOPICS && rng.random_bool(0.4) {
        let spec = new_topic(operator, rng.random_range(1..=3), 1);
        let replicas = pick(&[None, Some(1), Some(1), Some(2), Some(3), Some(4)], rng);
        let min_insync = pick(&[None, Some(1), Some(2)], rng);
        return Command::CreateTopic(TopicSpec {
            replicas,
            may_grow: rng.random_bool(0.3),
            min_insync,
            ..spec
        });
    }
    let topic = pick(&own, rng);
    let partitions = operator.partitions_of(&topic);
    let leaderless =
        operator.image.partitions.iter().find(|(tp, of)| own.contains(&tp.topic) && of.leader.is_none());
    let tp = leaderless.map_or(Tp::new(topic.clone(), 0), |(tp, _)| tp.clone());
    match rng.random_range(0..8) {
        0 => Command::DeleteTopic { topic },
        1 => Command::AddPartitions { topic, total: partitions + rng.random_range(0..=2) },
        2 => Command::AlterTopic { topic, key: MIN_INSYNC, value: rng.random_range(1..=2) },
        3 => Command::AlterTopic { topic, key: "retention.ms", value: pick(&[-1, 86_400_000], rng) },
        4 | 5 => Command::Write { topic, partitions },
        6 => Command::ElectUnclean { tp },
        _ => Command::ElectEmpty { tp },
    }
}

fn replica_command(operator: &Operator<'_, '_>, rng: &mut StdRng) -> Command {
    let tp = any_partition(operator, rng);
    let topic = tp.topic.clone();
    // The other clients' topics must survive the loss of a disk while a node is being removed.
    let replicas = rng.random_range(if operator.own_topics().contains(&topic) { 1 } else { 3 }..=4);
    match rng.random_range(0..10) {
        0 | 1 => Command::SetReplication { topic, replicas },
        2..5 => {
            let all = (0..operator.partitions_of(&topic)).collect();
            let partitions = if rng.random_bool(0.3) { all } else { vec![tp.partition] };
            Command::Reassign { topic, partitions, to: some_nodes(operator, replicas, rng) }
        }
        5 => {
            let moving = operator.image.partitions.iter().find(|(_, of)| of.moving_to.is_some());
            Command::CancelReassignment { tp: moving.map_or(tp, |(tp, _)| tp.clone()) }
        }
        6 => Command::CancelMoves { topic: rng.random_bool(0.5).then_some(topic) },
        7 => Command::Rebalance,
        _ => Command::Elect { tp, to: rng.random_bool(0.7).then(|| any_node(operator, rng)) },
    }
}

fn node_command(operator: &Operator<'_, '_>, rng: &mut StdRng) -> Command {
    let node = any_node(operator, rng);
    let image = &operator.image;
    let some = rng.random_bool(0.6).then_some(node);
    match rng.random_range(0..18) {
        0 | 1 => Command::Cordon { node, cordoned: true },
        2 | 3 => Command::Cordon { node: image.cordoned.first().copied().unwrap_or(node), cordoned: false },
        // A drained node gives up its vote, which a cluster with a wiped voter may need.
        4..7 => Command::Drain { node, leaders_only: operator.is_wiped() || rng.random_bool(0.4) },
        7..10 => {
            Command::Undrain { node: image.draining.union(&image.standby).next().copied().unwrap_or(node) }
        }
        10 => Command::Replace { node: operator.removable, with: some },
        11 => Command::Remove { node: operator.removable },
        12 | 13 => Command::TransferLeadership { to: some },
        14 => Command::Upgrade,
        15 => Command::SuspendReplacement { node: some, suspended: rng.random_bool(0.5) },
        _ => {
            let (key, values) = pick(
                &[
                    ("replica.copy.bytes.per.second", [0, 256 << 10]),
                    ("replica.replace.after.ms", [2_000, 900_000]),
                ],
                rng,
            );
            Command::AlterSetting { node: some, key, value: rng.random_bool(0.7).then(|| pick(&values, rng)) }
        }
    }
}

fn query(operator: &Operator<'_, '_>, rng: &mut StdRng) -> Query {
    use Query::{CanStop, Describe, Doctor, Drained, Moves, Settings, Status, Topics, UncleanChoices};
    let tp = any_partition(operator, rng);
    let node = any_node(operator, rng);
    let describe = Describe(tp.topic.clone());
    pick(
        &[
            Status,
            Doctor,
            Moves,
            Settings,
            Topics,
            describe,
            UncleanChoices(tp),
            CanStop(node),
            Drained(node),
        ],
        rng,
    )
}

/// A command that no state of the cluster allows.
fn wrong_command(operator: &mut Operator<'_, '_>, rng: &mut StdRng) -> Command {
    let tp = any_partition(operator, rng);
    let known = any_node(operator, rng);
    let node = UNKNOWN_NODE;
    let topic = tp.topic.clone();
    let unknown: Arc<str> = "unknown".into();
    let too_many = operator.harness.world.node_ids().len() + 1;
    let reassign = |to| Command::Reassign { topic: topic.clone(), partitions: vec![tp.partition], to };
    let commands = [
        Command::CreateTopic(new_topic(operator, 1, too_many)),
        Command::CreateTopic(TopicSpec { topic: "events".into(), ..new_topic(operator, 1, 1) }),
        Command::DeleteTopic { topic: unknown.clone() },
        Command::AddPartitions { topic: topic.clone(), total: 1 },
        Command::AlterTopic { topic: topic.clone(), key: "no.such.key", value: 1 },
        Command::SetReplication { topic: topic.clone(), replicas: too_many },
        Command::SetReplication { topic: topic.clone(), replicas: 0 },
        Command::SetReplication { topic: unknown.clone(), replicas: 2 },
        reassign(vec![known, node]),
        reassign(vec![known, known]),
        Command::CancelMoves { topic: Some(unknown.clone()) },
        Command::Elect { tp: tp.clone(), to: Some(node) },
        Command::Elect { tp: Tp::new(topic.clone(), 1_000), to: None },
        Command::Cordon { node, cordoned: true },
        Command::Drain { node, leaders_only: false },
        Command::Undrain { node },
        Command::Replace { node, with: None },
        Command::Replace { node: known, with: Some(node) },
        Command::Remove { node },
        Command::TransferLeadership { to: Some(node) },
        Command::AlterSetting { node: None, key: "no.such.key", value: Some(1) },
        Command::SuspendReplacement { node: Some(node), suspended: true },
        Command::Query(Query::Describe(unknown)),
        Command::Query(Query::CanStop(node)),
    ];
    pick(&commands, rng)
}
