//! Nodes restart at other addresses, often at each other's, and their DNS names follow seconds later, because each host
//! has its own cache. Connections that are opened meanwhile reach the wrong node, or none. Soon after the names are
//! right, the cluster must be healthy (I19) and serve its running clients (I56).

use super::Condition;
use super::common::{StopKind, before_faults, draw_ms, take_down};
use super::health_reports::{self, FAULTY};
use crate::faults::FaultKind;
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::seeds::Seed;
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use std::collections::BTreeSet;
use std::time::Duration;

pub const MOVED_ADDRESSES: Condition = Condition {
    name: "moved-addresses",
    about: "nodes restart at new addresses or at each other's, and their names follow seconds later",
    setup: |plan, seed| {
        health_reports::use_light_load(plan, seed);
        plan.nodes = plan.nodes.min(5);
    },
    script,
    ..Condition::NONE
};

/// Time from the last correct name until the verdict "healthy".
const HEALTHY_WITHIN: Duration = Duration::from_secs(15);

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    before_faults(harness, |harness| health_reports::open(harness, seed, opening))?;
    let mut rng = seed.fork("among faults").rng();
    harness.run_for(draw_ms(&mut rng, 0..3_000))?;
    let count = rng.random_range(1..=3);
    move_nodes(harness, count, &mut rng)?;
    harness.run_for(FAULTY / 2)
}

fn opening(harness: &mut Harness<'_>, rng: &mut StdRng) -> Result<(), Failure> {
    let count = *[1, 2, 2, 2, 3].choose(rng).expect("it is not empty");
    move_and_recover(harness, count, rng)
}

pub(crate) fn move_and_recover(
    harness: &mut Harness<'_>,
    count: usize,
    rng: &mut StdRng,
) -> Result<(), Failure> {
    move_nodes(harness, count, rng)?;
    harness.await_health(HEALTHY_WITHIN)
}

/// Restarts `count` nodes, each at the address of the next one. A single node gets a new address, and its old one stays
/// vacant. Returns when all names are right again.
fn move_nodes(harness: &mut Harness<'_>, count: usize, rng: &mut StdRng) -> Result<(), Failure> {
    let mut moved = harness.world.node_ids();
    moved.shuffle(rng);
    moved.truncate(count);
    take_down(harness, &moved, StopKind::draw(rng))?;
    let names = hosts(moved.iter().copied());
    let fault = harness.record_lasting(FaultKind::DeafNode, &format!("{}, stale names", names.join(" ")));
    let mut resolvers = Vec::from_iter(harness.world.client_names().iter().map(|name| name.to_string()));
    resolvers.extend(harness.world.node_ids().into_iter().map(host));
    let mut expiries_us = BTreeSet::new();
    for resolver in resolvers {
        for (at, name) in names.iter().enumerate() {
            let successor = &names[(at + 1) % names.len()];
            harness.world.misdirect(&resolver, name, (successor != name).then_some(successor.as_str()));
        }
        expiries_us.insert((harness.world.now_us() + rng.random_range(2_000_000..6_000_000), resolver));
    }
    for id in moved {
        harness.start_in(id, draw_ms(rng, 0..1_000));
    }
    for (at_us, resolver) in expiries_us {
        harness.run_for(Duration::from_micros(at_us.saturating_sub(harness.world.now_us())))?;
        harness.world.refresh_names(&resolver);
    }
    harness.repair(fault);
    Ok(())
}
