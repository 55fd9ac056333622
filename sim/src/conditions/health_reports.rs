//! Shared steps of the conditions that check the cluster's health reports: its verdict, `can-stop` and the doctor (I56
//! to I59). Each condition begins with an *opening phase*, in which its own fault is the only one. The scenario of the
//! same name runs only that phase.

use super::common::{StopKind, before_faults, take_down};
use super::latency_bounds;
use crate::harness::Harness;
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::workload::auditor::Question;
use crate::world::{Failure, STEP};
use rand::rngs::StdRng;
use std::time::Duration;

/// Time limit for the cluster to report itself healthy again after a node has returned.
pub(super) const HEALTHY_WITHIN: Duration = Duration::from_secs(40);
/// Time limit for the doctor to report a change.
pub(super) const DIAGNOSED_WITHIN: Duration = Duration::from_secs(10);
/// Duration of the usual faults after the opening phase.
pub(super) const FAULTY: Duration = Duration::from_secs(10);

/// The first phase of a condition, without the usual faults.
pub(crate) type OpeningPhase = fn(&mut Harness<'_>, &mut StdRng) -> Result<(), Failure>;

/// Plans a light load of all protocols, at a coarse pace.
pub(super) fn use_light_load(plan: &mut RunPlan, seed: Seed) {
    latency_bounds::use_defaults(plan);
    latency_bounds::use_all_protocols(plan, seed);
    plan.pace.step = STEP * 8;
    plan.pace.patience = 2;
    plan.producers = plan.producers.min(1);
    plan.members = plan.members.min(1);
}

/// Runs `opening` between two checks that the cluster is healthy, serves all clients, and has only true findings.
pub(crate) fn open(harness: &mut Harness<'_>, seed: Seed, opening: OpeningPhase) -> Result<(), Failure> {
    harness.watching_clients(|harness| {
        harness.await_health(HEALTHY_WITHIN)?;
        opening(harness, &mut seed.rng())?;
        harness.await_health(HEALTHY_WITHIN)?;
        harness.await_true_findings(Duration::from_secs(60))
    })
}

/// Runs `opening`, and then the usual faults.
pub(super) fn explore(harness: &mut Harness<'_>, seed: Seed, opening: OpeningPhase) -> Result<(), Failure> {
    before_faults(harness, |harness| open(harness, seed, opening))?;
    harness.run_for(FAULTY)
}

/// Asks `can-stop` about a node. If it agrees, stops the node, checks that writes go on, and starts it again.
pub(super) fn stop_if_allowed(harness: &mut Harness<'_>, id: u64, rng: &mut StdRng) -> Result<(), Failure> {
    let stop_kind = StopKind::draw(rng);
    if harness.can_stop(Question::CanStopNode(id), &[id].into())? {
        let stopped_us = harness.world.now_us();
        take_down(harness, &[id], stop_kind)?;
        harness.writes_go_on(stopped_us)?;
        harness.start(id);
    }
    Ok(())
}
