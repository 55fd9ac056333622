//! A group's coordinator receives nothing for longer than the session timeout of its members, because it is cut off or
//! frozen, or all nodes are. Afterwards it must not expel the members for the heartbeats that it has missed (I60).

use super::common::{before_faults, draw_ms};
use super::{Condition, latency_bounds};
use crate::faults::links::FaultId;
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::invariants::i60_live_members::{self, members, owners};
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::world::Failure;
use rand::rngs::StdRng;
use rand::seq::{IteratorRandom, SliceRandom};
use std::time::Duration;

pub const DEAF_COORDINATOR: Condition = Condition {
    name: "deaf-coordinator",
    about: "a coordinator is cut off or paused for longer than a session, and expels no member when it returns",
    setup,
    script,
    ..Condition::NONE
};

/// Time in which all members have their partitions, at the start and after a fault.
const SETTLED_WITHIN: Duration = Duration::from_secs(20);
/// Shorter than a session, so that no member is expelled for a silence that began after the fault.
const CHECKED_FOR: Duration = Duration::from_millis(2_500);
/// Time with the usual faults at the end.
const FAULTY: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Deafness {
    CutOffFromNodes,
    CutOffFromAll,
    Frozen,
    AllNodesPaused,
    /// No heartbeat waits in the nodes' sockets, where it would renew a session before the first timer fires.
    AllNodesPausedWithoutClients,
    /// No node reaches another one.
    AllNodesCutOff,
}

impl Deafness {
    fn begin(self, harness: &mut Harness<'_>, coordinator: u64) -> Vec<FaultId> {
        let nodes = harness.world.node_ids();
        let mut others = hosts(nodes.iter().copied().filter(|id| *id != coordinator));
        if self == Deafness::CutOffFromAll {
            others.extend(harness.world.client_names().iter().map(|name| name.to_string()));
        }
        match self {
            Deafness::CutOffFromNodes | Deafness::CutOffFromAll => {
                vec![harness.cut(&[host(coordinator)], &others)]
            }
            Deafness::Frozen => vec![harness.pause(&host(coordinator))],
            Deafness::AllNodesPaused | Deafness::AllNodesPausedWithoutClients => {
                nodes.into_iter().map(|id| harness.pause(&host(id))).collect()
            }
            Deafness::AllNodesCutOff => {
                let all = hosts(nodes);
                (1..all.len()).map(|at| harness.cut(&all[at..=at], &all[..at])).collect()
            }
        }
    }
}

fn setup(plan: &mut RunPlan, seed: Seed) {
    latency_bounds::use_defaults(plan);
    latency_bounds::use_all_protocols(plan, seed);
    plan.http = None;
    plan.members = plan.members.max(1);
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.rng();
    let mut kinds = [
        Deafness::CutOffFromNodes,
        Deafness::CutOffFromAll,
        Deafness::Frozen,
        Deafness::AllNodesPaused,
        Deafness::AllNodesCutOff,
    ];
    kinds.shuffle(&mut rng);
    before_faults(harness, |harness| {
        kinds[..2].iter().try_for_each(|kind| deafen(harness, *kind, &mut rng).map(drop))
    })?;
    harness.run_for(FAULTY)
}

/// Pauses all nodes. The clients' messages reach them only some time after the pause. Returns whether a member was
/// live.
pub(crate) fn pause_without_clients(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let mut rng = harness.world.seed().fork("pause").rng();
    deafen(harness, Deafness::AllNodesPausedWithoutClients, &mut rng)
}

/// Returns whether the check had a live member.
fn deafen(harness: &mut Harness<'_>, deafness: Deafness, rng: &mut StdRng) -> Result<bool, Failure> {
    harness.wait(SETTLED_WITHIN, |harness| {
        let agreed = harness.agreed();
        let is_rebalancing = agreed.groups.values().any(|group| !group.assigned);
        !is_rebalancing
            && !members(&agreed).is_empty()
            && agreed.brokers.values().all(|broker| !broker.fenced)
    })?;
    harness.run_for(draw_ms(rng, 4_000..6_000))?;
    let agreed = harness.agreed();
    let before = members(&agreed);
    let Some(member) = before.iter().choose(rng) else { return Ok(false) };
    let Some(coordinator) = harness.coordinator(&agreed, &member.group) else { return Ok(false) };

    let mut client_cut = None;
    if deafness == Deafness::AllNodesPausedWithoutClients {
        let nodes = hosts(harness.world.node_ids());
        let clients: Vec<_> = harness.world.client_names().iter().map(|name| name.to_string()).collect();
        client_cut = Some(harness.cut(&nodes, &clients));
    }
    let faults = deafness.begin(harness, coordinator);
    harness.run_for(draw_ms(rng, 10_000..14_000))?;
    let agreed = harness.agreed();
    let live = &(&before & &members(&agreed)) & &owners(&harness.history);
    let mut nodes = harness.world.node_ids();
    nodes.retain(|id| agreed.brokers.get(id).is_some_and(|broker| !broker.fenced));
    faults.into_iter().for_each(|fault| harness.repair(fault));

    let fault = format!("{deafness:?} of coordinator {coordinator}");
    harness.world.trace().note("run", format_args!("{fault} has ended; live members: {}", live.len()));
    let until_us = harness.world.now_us() + CHECKED_FOR.as_micros() as u64;
    while harness.world.now_us() < until_us {
        harness.step()?;
        i60_live_members::check(&live, &nodes, &harness.agreed(), &fault).map_err(Failure::Safety)?;
    }
    if let Some(cut) = client_cut {
        harness.repair(cut);
    }
    Ok(!live.is_empty())
}
