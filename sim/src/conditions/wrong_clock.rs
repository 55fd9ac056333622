//! Nodes start with wall clocks that are wrong by hours to decades, and that are set right some seconds later. No
//! record of a run gets as old as its topic's `retention.ms`, and no idempotency key as old as its window. So I1
//! reports every deletion by age, and I6 every forgotten key.

use super::Condition;
use super::common::{StopKind, before_faults, draw_ms, take_down};
use crate::faults::FaultKind;
use crate::faults::links::FaultId;
use crate::harness::Harness;
use crate::harness::controls::host;
use crate::observe::NodeView;
use crate::run_plan::RunPlan;
use crate::scenarios::common::set;
use crate::seeds::Seed;
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use std::time::Duration;

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
/// No further restart begins this long after the first fault.
const RESTARTS_US: u64 = 40_000_000;

pub const WRONG_CLOCK_AT_START: Condition = Condition {
    name: "wrong-clock-at-start",
    about: "one, several or all nodes start with clocks that are hours to decades wrong, and are set right later",
    setup,
    script,
    ..Condition::NONE
};

fn setup(plan: &mut RunPlan, seed: Seed) {
    let mut rng = seed.fork("setup").rng();
    if plan.producers > 0 && !plan.topics.iter().any(|topic| topic.settings.keyed) {
        plan.keyed_topic();
    }
    for topic in plan.topics.iter_mut().filter(|topic| !topic.settings.compacted) {
        // Without a limit of size, only age can explain a deletion.
        topic.settings.retention_bytes = None;
        topic.configs.retain(|(key, _)| key != "retention.bytes");
        let retention_ms = [HOUR_MS, DAY_MS, 7 * DAY_MS].choose(&mut rng).expect("it is not empty");
        set(topic, "retention.ms", &retention_ms.to_string());
        set(topic, "segment.bytes", ["8192", "65536"].choose(&mut rng).expect("it is not empty"));
    }
    plan.overrides.node = |config| config.log_retention_check_interval = Duration::from_millis(500);
    if rng.random_bool(0.5) {
        // Records from the future age by the time of their append.
        plan.overrides.producer = |_, plan| plan.clock_off_ms = Some((0, DAY_MS));
    }
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.fork("script").rng();
    // Further errors could bring two wrong clocks into agreement, or add up to a topic's retention.
    harness.schedule.retain(|planned| planned.kind != FaultKind::ClockJump);
    let begun_us = before_faults(harness, |harness| match rng.random_bool(0.4) {
        true => same_error(harness, &mut rng),
        false => Ok(()),
    })?;
    while harness.world.now_us() < begun_us + RESTARTS_US {
        harness.run_for(draw_ms(&mut rng, 2_000..10_000))?;
        let mut ids = harness.world.node_ids();
        ids.shuffle(&mut rng);
        let several = rng.random_range(1..=ids.len());
        let count = *[1, several, ids.len()].choose(&mut rng).expect("it is not empty");
        // These errors differ by minutes at least, so the wrong clocks never agree.
        let errors =
            ids[..count].iter().map(|id| (*id, draw_error_ms(&mut rng) + *id as i64 * 5 * MINUTE_MS));
        let errors: Vec<(u64, i64)> = errors.collect();
        restart(harness, &errors, &mut rng)?;
    }
    Ok(())
}

/// All nodes restart, and most or all of them with the same wrong time, on which the cluster then agrees.
///
/// A node doubts that time only for a minute, and only if it does not fit the records that the node has. So this
/// happens without other faults, which could leave a node without records, and ends within that minute.
fn same_error(harness: &mut Harness<'_>, rng: &mut StdRng) -> Result<(), Failure> {
    harness.run_for(draw_ms(rng, 3_000..8_000))?;
    if !harness.world.views().values().all(has_durable_records) {
        return Ok(());
    }
    let mut ids = harness.world.node_ids();
    ids.shuffle(rng);
    let wrong = rng.random_range(ids.len() / 2 + 1..=ids.len());
    let error_ms = draw_error_ms(rng);
    let errors = ids.iter().enumerate().map(|(nth, id)| (*id, if nth < wrong { error_ms } else { 0 }));
    restart(harness, &errors.collect::<Vec<_>>(), rng)?;
    // Until the controller has heard of every correction.
    harness.run_for(Duration::from_secs(3))
}

fn has_durable_records(view: &NodeView) -> bool {
    view.replicas.iter().any(|(tp, replica)| {
        replica.flushed_end > 0 && view.image.topics.get(&tp.topic).is_some_and(|topic| !topic.flushed_late)
    })
}

/// Whole hours between two hours and 50 years, ahead or behind. A clock that far behind is still after 1970.
fn draw_error_ms(rng: &mut StdRng) -> i64 {
    let longest = *[24, 24 * 60, 24 * 365, 24 * 365 * 50].choose(rng).expect("it is not empty");
    rng.random_range(2..=longest) * if rng.random_bool(0.6) { -HOUR_MS } else { HOUR_MS }
}

/// Restarts these nodes, each with its clock wrong by so many milliseconds, and sets the clocks right one by one.
fn restart(harness: &mut Harness<'_>, errors: &[(u64, i64)], rng: &mut StdRng) -> Result<(), Failure> {
    let ids: Vec<u64> = errors.iter().map(|(id, _)| *id).collect();
    take_down(harness, &ids, StopKind::draw(rng))?;
    let jump = |harness: &Harness<'_>, id: u64, by_ms: i64| {
        harness.world.node(id).machine().clock.jump(harness.world.now_us(), by_ms);
    };
    let mut wrong: Vec<(u64, i64, FaultId)> = Vec::new();
    for &(id, error_ms) in errors {
        harness.start_in(id, draw_ms(rng, 0..1_500));
        if error_ms != 0 {
            jump(harness, id, error_ms);
            let details = format!("{} by {error_ms} ms", host(id));
            wrong.push((id, error_ms, harness.record_lasting(FaultKind::WrongClock, &details)));
        }
    }
    harness.run_for(draw_ms(rng, 1_500..9_000))?;
    for (id, error_ms, fault) in wrong {
        harness.run_for(draw_ms(rng, 0..1_000))?;
        jump(harness, id, -error_ms);
        harness.repair(fault);
    }
    Ok(())
}
