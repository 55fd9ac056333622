//! Lasting faults in a cluster of three nodes, which must keep serving its clients.

use super::Scenario;
use super::common::{
    controller_except, first_partition, get_trio, ms, no_auto_rebalance, nodes_except, not_provoked,
    quiet_cluster, seconds, small_cluster,
};
use crate::conditions::sick_minority::{BOUNDS, CHECKED_FOR, NOTICED_WITHIN};
use crate::conditions::{deaf_node, latency_bounds, slow_cluster, slow_disks};
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::run_plan::RunPlan;
use crate::world::Failure;

pub const SLOW_READS: Scenario = Scenario {
    name: "slow-reads",
    hazard: 43,
    about: "each read from a leader's disk takes half a second, and consumers and a follower need many: \
        everything else must stay in time",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 2);
        (plan.producers, plan.readers) = (2, 2);
        plan.overrides.node = |config| {
            no_auto_rebalance(config);
            // A small cache: only the newest records are in memory.
            config.tail_cache_bytes = 64 << 10;
        };
        plan.overrides.producer = |_, plan| super::common::incompressible_values(plan, 4_000);
    },
    script: slow_reads,
};

fn slow_reads(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let (leader, follower, _) = get_trio(harness, &first_partition())?;
    let reads = |harness: &Harness<'_>| harness.world.node(leader).machine().disk.counters().reads;
    harness.crash(follower);
    harness.run_for(seconds(3))?;
    let before = reads(harness);
    harness.slow_reads(leader, ms(500));
    harness.start(follower);
    harness.served_for(seconds(25), "a leader's disk reads slowly", |harness| {
        let fenced = harness.agreed().brokers.get(&leader).is_none_or(|broker| broker.fenced);
        fenced.then(|| format!("node {leader} was fenced because of slow reads"))
    })?;
    match reads(harness) - before {
        0..5 => Err(not_provoked("hardly anything was read from the slow disk")),
        _ => Ok(()),
    }
}

pub const CUT_OFF_LEADER: Scenario = Scenario {
    name: "cut-off-leader",
    hazard: 4,
    about: "a leader stays cut off from the other nodes, and must send away the Kafka producers that still reach it",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 1);
        plan.members = 0;
        latency_bounds::use_defaults(plan);
        plan.kafka_invalid_producers(0);
        let kafka = plan.kafka.as_mut().expect("it was just added");
        (kafka.producers, kafka.sticky_producers, kafka.readers, kafka.members) = (2, true, 0, 0);
    },
    script: cut_off_leader,
};

fn cut_off_leader(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let (leader, second, last) = get_trio(harness, &first_partition())?;
    harness.cut(&hosts([leader]), &hosts([second, last]));
    harness.run_for(NOTICED_WITHIN)?;
    let since_us = harness.world.now_us();
    harness.run_for(CHECKED_FOR)?;
    latency_bounds::check_since(harness, since_us, BOUNDS, &format!("node {leader} is cut off"))
}

pub const SLOW_MAJORITY: Scenario = Scenario {
    name: "slow-majority",
    hazard: 43,
    about: "the disks of the controller and of a second voter stay slow, and the cluster must keep its controller",
    setup: |plan| quiet_cluster(plan, 1),
    script: slow_majority,
};

/// The third disk stays fast, so that a controller could hope to gain by a hand-over.
fn slow_majority(harness: &mut Harness<'_>) -> Result<(), Failure> {
    controller_except(harness, &[3])?.ok_or_else(|| not_provoked("a controller on node 1 or 2"))?;
    latency_bounds::warm_up(harness)?;
    for id in [1, 2] {
        harness.slow_disk(id, ms(250));
    }
    slow_disks::keeps_controller(harness)
}

/// A producer without idempotence cannot repeat the writes that a change of the leader interrupts, so any needless one shows.
pub const SLOW_SURVIVORS: Scenario = Scenario {
    name: "slow-survivors",
    hazard: 43,
    about: "three of five disks take 1.8 s for a sync and a fast node dies; no later write may fail",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 5, 4);
        (plan.readers, plan.members) = (0, 0);
        latency_bounds::use_defaults(plan);
        plan.overrides.producer = |_, plan| (plan.pause, plan.idempotent) = (ms(300), false);
    },
    script: |harness| slow_cluster::lose_fast_controller(harness, ms(1_821)),
};

pub const DEAF_LEADER: Scenario = Scenario {
    name: "deaf-leader",
    hazard: 44,
    about: "no other node can connect to a leader, which sends heartbeats but receives no metadata",
    setup: |plan| quiet_cluster(plan, 1),
    script: deaf_leader,
};

fn deaf_leader(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let (leader, ..) = get_trio(harness, &first_partition())?;
    controller_except(harness, &[leader])?.ok_or_else(|| not_provoked("a controller on a follower"))?;
    // The leader's heartbeats must have reached the new controller.
    harness.run_for(seconds(2))?;
    harness.filter(&hosts(nodes_except(harness, &[leader])), &host(leader));
    deaf_node::others_serve(harness, leader)
}
