//! An operator's commands at moments that explorations seldom reach. The checks are those of the conditions.

use super::Scenario;
use super::common::{not_provoked, quiet_cluster, seconds, small_cluster};
use crate::conditions::command_effects::check_effect;
use crate::conditions::command_runner::Operator;
use crate::conditions::shell::{Shell, Terms, retry_without_faults};
use crate::conditions::{backup, version_skew};
use crate::harness::Harness;
use crate::history::commands::{Command, TopicSpec};
use crate::history::{Outcome, TopicSettings};
use crate::run_plan::RunPlan;
use crate::world::Failure;
use std::sync::Arc;
use std::time::Duration;

/// The node that is lost, down or not upgraded.
const NODE: u64 = 3;
/// The oldest metadata version that the oracle supports.
const OLD_VERSION: u32 = 2;

pub const FEWER_REPLICAS: Scenario = Scenario {
    name: "fewer-replicas",
    hazard: 14,
    about: "`set-replication` lowers the number of replicas, which needs no copy",
    setup: |plan| quiet_cluster(plan, 1),
    script: fewer_replicas,
};

fn fewer_replicas(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let operator = &mut Operator::begin(harness, NODE);
    let topic = create_topic(operator, 3)?;
    check_effect(operator, &Command::SetReplication { topic, replicas: 2 }.into())
}

pub const REPLACED_AT_MINIMUM: Scenario = Scenario {
    name: "replaced-at-minimum",
    hazard: 21,
    about: "`replace-node` gives up one of two replicas, and min.insync.replicas must stay at two",
    setup: |plan| quiet_cluster(plan, 1),
    script: replaced_at_minimum,
};

fn replaced_at_minimum(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let operator = &mut Operator::begin(harness, NODE);
    create_topic(operator, 2)?;
    operator.wipe();
    operator.wait_until_fenced(NODE)?;
    operator.retry_until_success(Command::Replace { node: NODE, with: None })?;
    operator.readmit();
    operator.settle(Duration::ZERO)
}

pub const LOST_ONLY_REPLICA: Scenario = Scenario {
    name: "lost-only-replica",
    hazard: 21,
    about: "a disk is lost with the only replica of a partition, which begins again once the loss is accepted",
    setup: |plan| {
        small_cluster(plan, 3, 3);
        plan.topics[0].settings = TopicSettings::durable(3, 1);
        super::common::min_insync(plan, 1);
        // The oracle of committed offsets knows only the commits of clients.
        plan.members = 0;
    },
    script: lost_only_replica,
};

fn lost_only_replica(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let operator = &mut Operator::begin(harness, NODE);
    let image = operator.image.clone();
    let lost: Vec<_> =
        image.partitions.iter().filter(|(_, partition)| partition.replicas == [NODE]).collect();
    if lost.is_empty() {
        return Err(not_provoked("the node holds no only replica"));
    }
    operator.wipe();
    operator.wait_until_fenced(NODE)?;
    let replace = Command::Replace { node: NODE, with: None };
    if operator.run(replace.clone())? == Outcome::Acknowledged(()) {
        return Err(not_provoked("the node was replaced before the loss was accepted"));
    }
    for (tp, _) in lost {
        operator.retry_until_success(Command::ElectEmpty { tp: tp.clone() })?;
    }
    operator.retry_until_success(replace)?;
    operator.readmit();
    operator.settle(Duration::ZERO)
}

/// Creates a topic that needs two replicas in sync, and has a replica on [`NODE`].
fn create_topic(operator: &mut Operator<'_, '_>, replicas: usize) -> Result<Arc<str>, Failure> {
    let topic = operator.new_topic_name();
    let replicas = Some(replicas);
    let spec =
        TopicSpec { topic: topic.clone(), partitions: 3, replicas, may_grow: false, min_insync: Some(2) };
    operator.retry_until_success(Command::CreateTopic(spec))?;
    operator.settle(Duration::ZERO)?;
    match operator.image.partitions.iter().any(|(tp, of)| tp.topic == topic && of.replicas.contains(&NODE)) {
        true => Ok(topic),
        false => Err(not_provoked("the node holds no replica")),
    }
}

pub const DEGRADED_RESTORE: Scenario = Scenario {
    name: "degraded-restore",
    hazard: 21,
    about: "a backup is restored while a node of the new cluster is down, and its topics must keep three replicas",
    setup: |plan| quiet_cluster(plan, 1),
    script: |harness| {
        harness.final_check = degraded_restore;
        Ok(())
    },
};

fn degraded_restore(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let rng = &mut harness.world.seed().fork("play").rng();
    let shell = Shell::open(harness, "restore");
    let backup = backup::back_up_calmly(harness, &shell)?;
    let originals = backup::originals(harness, &shell)?;
    harness.world.dismiss_oracle()?;
    backup::form_new_cluster(harness, rng)?;
    if harness.world.node_ids().iter().all(|id| harness.world.node(*id).is_up()) {
        harness.crash(NODE);
    }
    harness.require(seconds(20), "the fencing of a node", |harness| {
        harness.agreed().brokers.values().any(|broker| broker.fenced)
    })?;
    retry_without_faults(harness, "no restore succeeds", |harness| {
        backup::try_restore(harness, &shell, &backup, Terms::CALM)
    })?;
    backup::compare(harness, &shell, &backup, &originals)
}

pub const VERSION_SKEW: Scenario = Scenario {
    name: "version-skew",
    hazard: 48,
    about: "one node runs an old release, and an operator asks for features of later metadata versions",
    setup: |plan: &mut RunPlan| {
        quiet_cluster(plan, 1);
        plan.releases.insert(NODE, OLD_VERSION);
    },
    script: |harness| version_skew::expect_features(harness, OLD_VERSION),
};
