//! Three to nine nodes stand in zones, and one zone fails and returns. Where the zones allow it, the cluster must
//! tolerate that, before and afterwards (I19). Otherwise the doctor and `can-stop` must say so (I57, I58).

use super::Condition;
use super::common::{StopKind, take_down};
use super::health_reports::{self, DIAGNOSED_WITHIN, HEALTHY_WITHIN};
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::invariants::i57_safe_stop::racks;
use crate::invariants::i58_true_findings::rack_risks;
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::workload::auditor::Question;
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub const LOST_ZONE: Condition = Condition {
    name: "lost-zone",
    about: "up to nine nodes stand in zones; one zone fails, and writes go on if `can-stop` has agreed",
    setup,
    script: |harness, seed| health_reports::explore(harness, seed, opening),
    ..Condition::NONE
};

/// Nine nodes that are numbered zone by zone.
pub(crate) const THREE_BY_THREE: &[u64] = &[0, 0, 0, 1, 1, 1, 2, 2, 2];
/// The zone of each node, in the order of their ids. Zones of 3, 1 and 1 nodes need three voters instead of five, and
/// no placement suits the last two.
const LAYOUTS: [&[u64]; 9] = [
    THREE_BY_THREE,
    &[0, 1, 2, 0, 0, 1, 1, 2, 2],
    &[0, 0, 0, 0, 1, 1, 2],
    &[0, 0, 0, 1, 1, 2],
    &[0, 0, 1, 2],
    &[0, 1, 2],
    &[0, 1, 2, 0, 0],
    &[0, 0, 1, 1],
    &[0, 0, 0, 1, 1],
];
/// Time in which the cluster spreads its voters and replicas over the zones.
const SPREAD_WITHIN: Duration = Duration::from_secs(60);
/// Duration of a failure that the cluster cannot tolerate. It is long enough for I59.
const OUTAGE: Duration = Duration::from_secs(8);

fn setup(plan: &mut RunPlan, seed: Seed) {
    let mut rng = seed.fork("zones").rng();
    use_zones(plan, seed, LAYOUTS.choose(&mut rng).expect("it is not empty"));
    if rng.random_bool(0.5) {
        plan.founder_count = plan.nodes;
    }
    if rng.random_bool(0.5) {
        // The replicas of the lost zone are replaced, so they must move back later.
        plan.overrides.node = |config| config.replica_replace_after = Duration::from_secs(3);
    }
}

pub(crate) fn use_zones(plan: &mut RunPlan, seed: Seed, layout: &[u64]) {
    health_reports::use_light_load(plan, seed);
    plan.nodes = layout.len();
    plan.zones = layout.to_vec();
}

pub(crate) fn opening(harness: &mut Harness<'_>, rng: &mut StdRng) -> Result<(), Failure> {
    await_spread(harness)?;
    harness.await_true_findings(DIAGNOSED_WITHIN)?;
    let mut zones = BTreeMap::new();
    for (zone, nodes) in racks(harness.world.views()) {
        let is_allowed = harness.can_stop(Question::CanStopRack(zone.to_string()), &nodes)?;
        zones.insert(nodes, is_allowed);
    }
    let (nodes, is_allowed) = zones.into_iter().choose(rng).expect("the nodes have zones");
    let ids = Vec::from_iter(nodes.iter().copied());
    if rng.random_bool(0.25) {
        cut_off(harness, &nodes, is_allowed)?;
    } else {
        switch_off(harness, &ids, is_allowed, rng)?;
    }
    harness.await_health(HEALTHY_WITHIN)?;
    await_spread(harness)
}

/// Cuts the zone off from all other nodes and all clients.
fn cut_off(harness: &mut Harness<'_>, zone: &BTreeSet<u64>, is_allowed: bool) -> Result<(), Failure> {
    let mut rest = Vec::from_iter(harness.world.client_names().iter().map(|name| name.to_string()));
    rest.extend(harness.world.node_ids().into_iter().filter(|id| !zone.contains(id)).map(host));
    let cut = harness.cut(&hosts(zone.iter().copied()), &rest);
    if is_allowed {
        harness.writes_go_on(harness.world.now_us())?;
    } else {
        harness.run_for(OUTAGE)?;
    }
    harness.repair(cut);
    Ok(())
}

fn switch_off(
    harness: &mut Harness<'_>,
    zone: &[u64],
    is_allowed: bool,
    rng: &mut StdRng,
) -> Result<(), Failure> {
    let stopped_us = harness.world.now_us();
    take_down(harness, zone, StopKind::draw(rng))?;
    if is_allowed {
        harness.writes_go_on(stopped_us)?;
        harness.await_complete_findings(DIAGNOSED_WITHIN)?;
        let further = *harness.world.views().keys().choose(rng).expect("other zones run");
        health_reports::stop_if_allowed(harness, further, rng)?;
    } else {
        harness.run_for(OUTAGE)?;
    }
    zone.iter().for_each(|id| harness.start(*id));
    Ok(())
}

/// Waits until nothing moves, and the loss of a zone would do no harm. That needs three zones.
fn await_spread(harness: &mut Harness<'_>) -> Result<(), Failure> {
    harness.until(SPREAD_WITHIN, "the cluster did not spread over its zones", |harness| {
        let views = harness.world.views();
        if views.values().any(|view| view.raft.changing) {
            return Err("the voters are changing".to_owned());
        }
        if let Some((tp, _)) = harness.agreed().partitions.iter().find(|(_, it)| it.moving_to.is_some()) {
            return Err(format!("{tp} is moving"));
        }
        match rack_risks(views).first().filter(|_| racks(views).len() >= 3) {
            Some(risk) => Err(format!("without {}, {}", risk.rack, risk.outage)),
            None => Ok(()),
        }
    })
}
