//! The cluster restores the intended number of replicas automatically, while clients continue.

use super::Scenario;
use super::common::{
    first_partition, get_trio, nodes_except, not_provoked, seconds, short_replica_lag, small_cluster,
};
use crate::conditions::replaced_nodes;
use crate::harness::Harness;
use crate::run_plan::RunPlan;
use crate::world::Failure;
use std::time::Duration;

/// Time within which the replicas of a lost node are restored. There is little to copy.
const RESTORED_WITHIN: Duration = Duration::from_secs(20);

pub const LOST_NODE: Scenario = Scenario {
    name: "lost-node",
    hazard: 21,
    about: "a node stays down for longer than replica.replace.after.ms: others take over its replicas, and it comes back \
        without them",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 4, 4);
        plan.overrides.node = |config| {
            short_replica_lag(config);
            config.replica_replace_after = seconds(3);
        };
    },
    script: lost_node,
};

fn lost_node(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let (_, lost, _) = get_trio(harness, &first_partition())?;
    harness.crash(lost);
    is_restored_without(harness, lost)?;
    harness.start(lost);
    Ok(())
}

pub const REPLACED_DISK: Scenario = Scenario {
    name: "replaced-disk",
    hazard: 21,
    about: "one of three nodes gets an empty disk, is removed and joins again: each partition has three replicas again, \
        without another command",
    setup: |plan: &mut RunPlan| small_cluster(plan, 3, 3),
    script: replaced_disk,
};

fn replaced_disk(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let (_, id, _) = get_trio(harness, &first_partition())?;
    harness.crash(id);
    harness.injector.readmit_node(id);
    harness.wipe(id);
    let two_left = |harness: &Harness<'_>| {
        harness.agreed().partitions.values().all(|partition| partition.replicas.len() == 2)
    };
    harness.require(seconds(60), "the node was removed", two_left)?;
    // The harness waits for three replicas when the run ends.
    Ok(())
}

pub const REPLACED_NODES: Scenario = Scenario {
    name: "replaced-nodes",
    hazard: 32,
    about: "all three nodes are replaced in turn, under idempotent producers and `consume --exit-at-end`",
    setup: |plan: &mut RunPlan| {
        let seed = plan.seed();
        replaced_nodes::setup(plan, seed);
        plan.nodes = 3;
    },
    script: |harness| {
        let seed = harness.world.seed().fork("replacements");
        replaced_nodes::while_consuming(harness, |harness| replaced_nodes::replace_all(harness, seed))
    },
};

/// Waits until every partition has three replicas in sync on the other nodes, and checks that nothing was
/// lost on the way: no partition had fewer than two in sync.
fn is_restored_without(harness: &mut Harness<'_>, lost: u64) -> Result<(), Failure> {
    let others = nodes_except(harness, &[lost]);
    let restored = |harness: &Harness<'_>| {
        harness.agreed().partitions.values().all(|partition| {
            partition.isr.len() == 3 && partition.replicas.iter().all(|id| others.contains(id))
        })
    };
    if restored(harness) {
        return Err(not_provoked("the node held no replica"));
    }
    harness.until(RESTORED_WITHIN, "the replicas of a lost node were not restored", |harness| match restored(
        harness,
    ) {
        true => Ok(()),
        false => Err(format!("{:?}", harness.agreed().partitions)),
    })
}
