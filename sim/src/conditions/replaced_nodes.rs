//! Every node is replaced in turn by a machine with an empty disk, under idempotent producers and `consume`. Each record
//! must be stored and read once (I6), and in order (I4).
//!
//! The new machine is far from the other nodes, so clients learn of its leadership before it does. A replaced machine
//! gets an empty disk, and replaces the next one.

use super::Condition;
use super::common::{StopKind, before_faults, draw_ms, take_down};
use super::health_reports::FAULTY;
use super::latency_bounds;
use crate::harness::Harness;
use crate::harness::controls::host;
use crate::history::Acks;
use crate::run_plan::RunPlan;
use crate::scenarios::common::nodes_except;
use crate::seeds::Seed;
use crate::workload::Signal;
use crate::workload::admin::AdminCommand;
use crate::workload::consume::Consume;
use crate::workload::kafka::client_mix::KafkaClientMix;
use crate::world::{Failure, software};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use std::time::Duration;
use strandline_client::TopicPartition;

pub const REPLACED_NODES: Condition = Condition {
    name: "replaced-nodes",
    about: "every node is replaced in turn, under idempotent producers and `consume --exit-at-end`",
    setup,
    script: |harness, seed| {
        while_consuming(harness, |harness| {
            before_faults(harness, |harness| replace_all(harness, seed))?;
            harness.run_for(FAULTY)
        })
    },
    ..Condition::NONE
};

pub(crate) fn setup(plan: &mut RunPlan, seed: Seed) {
    latency_bounds::use_defaults(plan);
    plan.nodes = plan.nodes.min(4);
    plan.producers = plan.producers.min(1);
    plan.members = 0;
    plan.kafka = Some(KafkaClientMix::renumbering_producer(seed.fork("clients")));
    plan.overrides.producer = |_, producer| {
        producer.acks = Acks::All;
        producer.idempotent = true;
        producer.pause = Duration::from_millis(200);
    };
}

/// Runs `script` while `consume` reads the first topic again and again.
pub(crate) fn while_consuming(
    harness: &mut Harness<'_>,
    script: impl FnOnce(&mut Harness<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let topic = &harness.plan.topics[0];
    let numbers = 0..topic.settings.partitions;
    let consume = Consume {
        bootstrap: harness.world.bootstrap(),
        partitions: numbers.map(|number| TopicPartition::new(topic.name.as_str(), number)).collect(),
        stop: Signal::default(),
        has_succeeded: Signal::default(),
    };
    let reader = consume.clone();
    harness.world.add_client("consume", software(async move |world| reader.repeat(world).await));
    script(harness)?;
    consume.stop.set();
    if !consume.has_succeeded.is_set() {
        return Err(Failure::NotProvoked("consume never reached the end of the topic".to_owned()));
    }
    Ok(())
}

/// Replaces all nodes, in a drawn order. The cluster has one more node afterwards.
pub(crate) fn replace_all(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.rng();
    let mut members = harness.world.node_ids();
    members.shuffle(&mut rng);
    let mut spare = members.len() as u64 + 1;
    let config = harness.plan.joining(spare);
    harness.world.add_node(config);
    harness.converge()?;
    for node in members {
        replace(harness, node, spare, &mut rng)?;
        take_down(harness, &[node], StopKind::Crash)?;
        harness.wipe(node);
        let others = nodes_except(harness, &[node]);
        harness.join_anew(node, &others);
        harness.converge()?;
        spare = node;
    }
    Ok(())
}

/// Runs `cluster replace-node NODE --with SPARE`.
fn replace(harness: &mut Harness<'_>, node: u64, spare: u64, rng: &mut StdRng) -> Result<(), Failure> {
    let latency = draw_ms(rng, 20..300);
    let mut slow_links = Vec::new();
    for other in nodes_except(harness, &[spare]) {
        slow_links.push(harness.slow_link(&host(spare), &host(other), latency));
    }
    harness.carry_out(AdminCommand::ReplaceNode { node, with: spare })?;
    harness.carry_out(AdminCommand::RemoveNode { node })?;
    for fault in slow_links {
        harness.repair(fault);
    }
    Ok(())
}
