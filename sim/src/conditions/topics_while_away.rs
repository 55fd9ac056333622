//! Topics are created, and partitions added, while nodes are down, restart, are cordoned or have not joined yet.
//! Afterwards they must have the replicas that were asked for, and accept writes with one node down.

use super::Condition;
use super::command_runner::{LATE_EFFECTS, Operator};
use crate::harness::Harness;
use crate::history::commands::{Command, TopicSpec};
use crate::history::{Outcome, Tp};
use crate::seeds::Seed;
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeSet;
use std::time::Duration;

const ABSENCES_FOR: Duration = Duration::from_secs(35);
const MOST_TOPICS: usize = 8;
/// Most nodes of a cluster that gets another one.
const GROWS_UP_TO: usize = 5;

pub const TOPICS_WHILE_AWAY: Condition = Condition {
    name: "topics-while-away",
    about: "topics are created and get partitions while nodes are down, restart, are cordoned or have not joined",
    script,
    ..Condition::NONE
};

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let rng = &mut seed.rng();
    // No command removes a node.
    let operator = &mut Operator::begin(harness, 1);
    let until = operator.now() + ABSENCES_FOR;
    let mut promised = BTreeSet::new();
    let mut will_grow = operator.harness.plan.nodes <= GROWS_UP_TO && rng.random_bool(0.3);
    while operator.now() < until {
        let nodes = operator.harness.world.node_ids();
        let node = *nodes.choose(rng).expect("there are nodes");
        let mut create = |operator: &mut Operator<'_, '_>, rng: &mut StdRng, replicas| {
            add_topics_and_partitions(operator, rng, replicas).map(|last| promised.extend(last))
        };
        match rng.random_range(0..5) {
            _ if will_grow && rng.random_bool(0.5) => {
                will_grow = false;
                create(operator, rng, nodes.len() + 1)?;
                let config = operator.harness.plan.joining(nodes.len() as u64 + 1);
                operator.harness.world.add_node(config);
                create(operator, rng, nodes.len() + 1)?;
            }
            0..3 => {
                // Any minority may be down.
                let down: Vec<u64> = (0..rng.random_range(1..=(nodes.len() as u64 - 1) / 2))
                    .map(|further| 1 + (node + further) % nodes.len() as u64)
                    .collect();
                down.iter().for_each(|node| operator.take_down(*node));
                if rng.random_bool(0.8) {
                    operator.wait_until_fenced(down[0])?;
                }
                create(operator, rng, nodes.len())?;
                down.iter().for_each(|node| operator.harness.start(*node));
            }
            3 => {
                operator.harness.world.stop(node);
                create(operator, rng, nodes.len())?;
            }
            _ => {
                operator.run(Command::Cordon { node, cordoned: true })?;
                create(operator, rng, nodes.len())?;
                operator.clean_up()?;
            }
        }
        operator.pause(Duration::from_millis(rng.random_range(1_000..6_000)))?;
    }
    operator.harness.heal();
    let healed = operator.now();
    operator.settle(healed + LATE_EFFECTS)?;
    operator.until("an acknowledged partition did not appear", |operator| {
        let missing = promised.iter().find(|tp| !operator.image.partitions.contains_key(tp));
        Ok(missing.map_or(Ok(()), |tp| Err(tp.to_string())))
    })?;
    write_with_one_node_down(operator, rng)
}

/// Gives a few commands, for topics of three or `most_replicas` replicas. Returns the last partition of each one that
/// was acknowledged.
fn add_topics_and_partitions(
    operator: &mut Operator<'_, '_>,
    rng: &mut StdRng,
    most_replicas: usize,
) -> Result<Vec<Tp>, Failure> {
    let mut promised = Vec::new();
    for _ in 0..rng.random_range(1..=3) {
        operator.pause(Duration::from_millis(rng.random_range(0..800)))?;
        let own = operator.own_topics();
        let (command, last) = match own
            .choose(rng)
            .filter(|_| own.len() >= MOST_TOPICS || rng.random_bool(0.35))
        {
            Some(topic) => {
                let total = operator.partitions_of(topic) + 1;
                (Command::AddPartitions { topic: topic.clone(), total }, Tp::new(topic.clone(), total - 1))
            }
            None => {
                let topic = operator.new_topic_name();
                let partitions = rng.random_range(1..=2);
                let replicas =
                    *[None, None, Some(3), Some(most_replicas)].choose(rng).expect("it is not empty");
                let may_grow = rng.random_bool(0.6);
                let min_insync = rng.random_bool(0.3).then_some(2);
                let last = Tp::new(topic.clone(), partitions - 1);
                (Command::CreateTopic(TopicSpec { topic, partitions, replicas, may_grow, min_insync }), last)
            }
        };
        if operator.run(command)? == Outcome::Acknowledged(()) {
            promised.push(last);
        }
    }
    Ok(promised)
}

/// Checks that a cluster with one node down and no other fault accepts a topic with three replicas, and writes to all
/// new topics.
fn write_with_one_node_down(operator: &mut Operator<'_, '_>, rng: &mut StdRng) -> Result<(), Failure> {
    let node = *operator.harness.world.node_ids().choose(rng).expect("there are nodes");
    operator.take_down(node);
    operator.wait_until_fenced(node)?;
    let topic = operator.new_topic_name();
    let replicas = rng.random_bool(0.5).then_some(3);
    let spec = TopicSpec { topic, partitions: 2, replicas, may_grow: false, min_insync: None };
    operator.retry_until_success(Command::CreateTopic(spec))?;
    for topic in operator.own_topics() {
        operator.retry_until_success(Command::Write { partitions: operator.partitions_of(&topic), topic })?;
    }
    operator.harness.start(node);
    Ok(())
}
