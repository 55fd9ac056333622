//! A follower's disk is slower than the others, but keeps up with steady writes. After one pause, the follower must return
//! to the ISR although it never quite reaches its leader's log end (I19). Until then no other replica may stop (I57).

use super::common::draw_ms;
use super::{Condition, health_reports, latency_bounds};
use crate::harness::Harness;
use crate::harness::controls::host;
use crate::history::Acks;
use crate::run_plan::RunPlan;
use crate::scenarios::common::{first_partition, get_trio};
use crate::seeds::Seed;
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;

pub const SLOWER_FOLLOWER: Condition = Condition {
    name: "slower-follower",
    about: "a follower with a slower disk pauses once, and returns to the ISR under steady writes",
    setup,
    script: |harness, seed| health_reports::explore(harness, seed, opening),
    ..Condition::NONE
};

/// Time from the end of the pause to the return. It includes the calm time of a node that the pause has marked as slow.
const RETURNS_WITHIN: Duration = Duration::from_secs(30);

fn setup(plan: &mut RunPlan, seed: Seed) {
    latency_bounds::use_defaults(plan);
    plan.nodes = 3;
    plan.topics[0].settings.partitions = 1;
    plan.producers = 1;
    plan.readers = 0;
    plan.members = 0;
    plan.overrides.producer = |_, producer| {
        producer.acks = Acks::All;
        producer.pause = Duration::from_millis(15);
        producer.burst = 1;
        producer.value_bytes = 20;
    };
    if seed.fork("marks").rng().random_bool(0.5) {
        plan.overrides.node = |config| config.node_slow = Duration::ZERO;
    }
}

pub(crate) fn opening(harness: &mut Harness<'_>, rng: &mut StdRng) -> Result<(), Failure> {
    let tp = first_partition();
    let (_, other, slower) = get_trio(harness, &tp)?;
    // A disk whose syncs take 100 ms rightly keeps its node out, unless the cluster marks no nodes.
    let has_marks = !harness.world.node(slower).config().node_slow.is_zero();
    let sync = draw_ms(rng, if has_marks { 60..80 } else { 80..300 });
    let slow = harness.slow_disk(slower, sync);
    harness.run_for(draw_ms(rng, 0..2_000))?;
    let pause = harness.pause(&host(slower));
    harness.require(Duration::from_secs(20), "a smaller ISR", |harness| {
        !harness.partition(&tp).isr.contains(&slower)
    })?;
    health_reports::stop_if_allowed(harness, other, rng)?;
    harness.repair(pause);
    harness.until(RETURNS_WITHIN, "a follower that keeps up did not return to the ISR", |harness| {
        if harness.partition(&tp).isr.contains(&slower) {
            return Ok(());
        }
        Err(format!("{tp} on node {slower}, whose syncs take {sync:?}"))
    })?;
    harness.repair(slow);
    Ok(())
}
