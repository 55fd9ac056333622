//! Several disks are slow at once for more than a minute, even those of a majority or of all nodes. The nodes measure
//! their syncs, so they report their disks as slow and give up leadership.
//!
//! In most runs the faults of nodes and links are postponed at first. Then nothing but the disks explains a change of
//! the controller, and the cluster must keep one that works.

use super::Condition;
use crate::faults::FaultKind;
use crate::harness::Harness;
use crate::harness::schedule::Schedule;
use crate::invariants::Violation;
use crate::invariants::i19_liveness::NAME;
use crate::seeds::Seed;
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use std::time::Duration;
use strandline_storage::disk::sim::UnsyncedData;

pub const SLOW_DISKS: Condition = Condition {
    name: "slow-disks",
    about: "several or all disks are slow for more than a minute, and the cluster keeps its controller",
    script,
    ..Condition::NONE
};

/// Time without faults of nodes and links. A disk that is much slower than the others counts as slow after about 5 s.
const CALM: Duration = Duration::from_secs(65);
/// Time with all faults after that.
const FAULTY: Duration = Duration::from_secs(20);
/// Most changes of the controller while only disks are slow. One hand-over is enough; its election may need repeating.
const CHANGES_MAX: usize = 3;
/// Longest time without a controller, all gaps together.
const VACANT_MAX: Duration = Duration::from_secs(10);
/// A session timeout of 3 s, and a commit that waits for slow disks behind others.
const FENCED_WITHIN: Duration = Duration::from_secs(15);

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.rng();
    let is_checked = rng.random_bool(0.75);
    for id in harness.world.node_ids() {
        harness.world.node(id).machine().device.time_syncs();
    }
    // The limits below assume short elections. `slow_cluster` checks longer ones.
    let longest_ms = if is_checked { 350 } else { 1_200 };
    for id in slow_nodes(harness, &mut rng) {
        harness.slow_disk(id, Duration::from_millis(rng.random_range(120..longest_ms)));
    }
    if !is_checked {
        return harness.run_for(CALM);
    }
    let mut postponed = Vec::new();
    harness.schedule.retain(|fault| {
        use FaultKind::{ClientCrash, ClientCut, ClockDrift, ClockJump};
        let is_harmless = matches!(fault.kind, ClientCrash | ClientCut | ClockDrift | ClockJump);
        if !is_harmless {
            postponed.push(fault.clone());
        }
        is_harmless
    });
    keeps_controller(harness)?;
    fences_dead_node(harness, &mut rng)?;
    harness.schedule = Schedule::new(harness.world.now_us(), postponed);
    harness.run_for(FAULTY)
}

/// Draws at least two nodes: often those with the lowest ids, which are the oldest machines, and often the controller.
fn slow_nodes(harness: &Harness<'_>, rng: &mut StdRng) -> Vec<u64> {
    let mut nodes = harness.world.node_ids();
    if rng.random_bool(0.6) {
        nodes.shuffle(rng);
    }
    if rng.random_bool(0.7) {
        let controller = harness.controller();
        nodes.sort_by_key(|id| Some(*id) != controller);
    }
    let most = if rng.random_bool(0.5) { nodes.len() / 2 + 1 } else { nodes.len() };
    nodes.truncate(rng.random_range(2..=most));
    nodes
}

/// Checks that the controller hardly changes while only disks are slow.
pub(crate) fn keeps_controller(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let mut controllers: Vec<u64> = harness.controller().into_iter().collect();
    let mut vacant = Duration::ZERO;
    let until_us = harness.world.now_us() + CALM.as_micros() as u64;
    while harness.world.now_us() < until_us {
        harness.step()?;
        match harness.controller() {
            Some(id) if controllers.last() != Some(&id) => controllers.push(id),
            Some(_) => {}
            None => vacant += harness.plan.pace.step,
        }
        if controllers.len() > CHANGES_MAX + 1 || vacant > VACANT_MAX {
            harness.describe();
            let what = format!(
                "only disks are slow, but the controllers were {controllers:?}, and there was none for {vacant:?}"
            );
            return Err(Failure::Liveness(Violation { invariant: NAME, what }));
        }
    }
    Ok(())
}

/// Cuts the power of a node other than the controller, which must fence it. If Raft elects meanwhile, no time is
/// promised: slow disks may be needed for the majority now.
fn fences_dead_node(harness: &mut Harness<'_>, rng: &mut StdRng) -> Result<(), Failure> {
    let Some(controller) = harness.controller() else { return Ok(()) };
    let term = |harness: &Harness<'_>| harness.world.views().values().map(|view| view.raft.term).max();
    let mut others = harness.world.node_ids();
    let before = term(harness);
    others.retain(|id| *id != controller);
    let dead = *others.choose(rng).expect("a cluster has three nodes");
    harness.lose_power(dead, UnsyncedData::Random);
    harness.until(FENCED_WITHIN, "next to slow disks, a dead node was not fenced", |harness| {
        let is_fenced = harness.agreed().brokers.get(&dead).is_none_or(|broker| broker.fenced);
        match is_fenced || term(harness) != before {
            true => Ok(()),
            false => Err(format!("node {controller} is the controller, node {dead} is dead")),
        }
    })?;
    harness.start(dead);
    Ok(())
}
