//! Syncs or round trips take up to 2 s on so many nodes that every majority waits for them, and the controller dies. With
//! the default timeouts, the others must elect a new one and keep it (I19), serve clients at their speed (I55), and take
//! the dead node back. Then the usual faults begin, while the cluster is still slow.
//!
//! The check begins 5 s and 8 such delays after the dead node was fenced. Three quarters of each client's writes and
//! commits take at most 8 delays, and every operation 5 s and 8 delays.

use super::common::{before_faults, draw_ms};
use super::{Condition, latency_bounds};
use crate::harness::Harness;
use crate::harness::controls::host;
use crate::invariants::Violation;
use crate::invariants::i19_liveness::NAME;
use crate::invariants::i55_latency::Bounds;
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::world::Failure;
use rand::RngExt;
use std::time::Duration;
use strandline_storage::disk::sim::UnsyncedData;

pub const SLOW_CLUSTER: Condition = Condition {
    name: "slow-cluster",
    about: "syncs or round trips take up to 2 s, the controller dies, and the others elect and serve",
    setup,
    script,
    ..Condition::NONE
};

const DELAY_MAX: Duration = Duration::from_secs(2);
/// The simulated Kafka and HTTP clients give a request only a few seconds.
const ALL_PROTOCOLS_UP_TO: Duration = Duration::from_millis(800);
/// Time with the usual faults at the end.
const FAULTY: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
struct Slowness {
    /// Whether round trips between nodes are slow. Otherwise syncs are.
    is_network: bool,
    delay: Duration,
    /// Whether the controller and one other node stay fast.
    spares_two: bool,
    /// Whether the controller's machine loses power, so that no connection is closed.
    dies_silently: bool,
}

impl Slowness {
    fn draw(seed: Seed) -> Slowness {
        let rng = &mut seed.rng();
        Slowness {
            is_network: rng.random_bool(0.5),
            delay: draw_ms(rng, 400..2_400).min(DELAY_MAX),
            spares_two: rng.random_bool(0.25),
            dies_silently: rng.random_bool(0.4),
        }
    }

    fn begin(self, harness: &mut Harness<'_>) {
        let mut ids = harness.world.node_ids();
        let controller = harness.controller();
        ids.sort_by_key(|id| Some(*id) != controller);
        for (place, id) in ids.iter().enumerate().skip(if self.spares_two { 2 } else { 0 }) {
            if self.is_network {
                for other in &ids[..place] {
                    harness.slow_link(&host(*id), &host(*other), self.delay / 2);
                }
            } else {
                harness.slow_disk(*id, self.delay);
            }
        }
    }

    /// Time for this many slow steps in a row, and for the timeouts of a healthy cluster.
    fn time_for(self, steps: u32) -> Duration {
        Duration::from_secs(5) + self.delay * steps
    }
}

fn setup(plan: &mut RunPlan, seed: Seed) {
    latency_bounds::use_defaults(plan);
    if Slowness::draw(seed).delay <= ALL_PROTOCOLS_UP_TO {
        latency_bounds::use_all_protocols(plan, seed);
    }
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let slowness = Slowness::draw(seed);
    before_faults(harness, |harness| lose_controller(harness, slowness))?;
    harness.run_for(FAULTY)
}

/// Runs the checks with syncs of `delay` on all nodes but the controller and one other.
pub(crate) fn lose_fast_controller(harness: &mut Harness<'_>, delay: Duration) -> Result<(), Failure> {
    lose_controller(harness, Slowness { is_network: false, delay, spares_two: true, dies_silently: false })
}

fn lose_controller(harness: &mut Harness<'_>, slowness: Slowness) -> Result<(), Failure> {
    latency_bounds::warm_up(harness)?;
    harness.world.trace().note("run", format_args!("slow: {slowness:?}"));
    slowness.begin(harness);
    harness.run_for(slowness.time_for(1))?;
    let dead = await_controller(harness, slowness)?;
    if slowness.dies_silently {
        harness.lose_power(dead, UnsyncedData::Random);
    } else {
        harness.crash(dead);
    }
    await_controller(harness, slowness)?;
    await_fenced(harness, slowness, &[dead])?;
    harness.run_for(slowness.time_for(8))?;
    keeps_serving(harness, slowness)?;
    harness.start(dead);
    await_fenced(harness, slowness, &[])
}

fn await_controller(harness: &mut Harness<'_>, slowness: Slowness) -> Result<u64, Failure> {
    harness.until(slowness.time_for(10), &format!("{slowness:?}: no controller was elected"), |harness| {
        harness.controller().map(|_| ()).ok_or_else(|| format!("the term is {}", term(harness)))
    })?;
    harness.world.trace().note("run", format_args!("slow: a controller leads term {}", term(harness)));
    Ok(harness.controller().expect("it was just seen"))
}

/// Waits until exactly the `dead` nodes are fenced.
fn await_fenced(harness: &mut Harness<'_>, slowness: Slowness, dead: &[u64]) -> Result<(), Failure> {
    harness.until(
        slowness.time_for(20),
        &format!("{slowness:?}: the fenced nodes were not {dead:?}"),
        |harness| {
            let agreed = harness.agreed();
            let fenced: Vec<u64> =
                agreed.brokers.iter().filter(|(_, it)| it.fenced).map(|(id, _)| *id).collect();
            if fenced == dead { Ok(()) } else { Err(format!("they are {fenced:?}")) }
        },
    )?;
    harness.world.trace().note("run", format_args!("slow: the fenced nodes are {dead:?}"));
    Ok(())
}

fn keeps_serving(harness: &mut Harness<'_>, slowness: Slowness) -> Result<(), Failure> {
    let since_us = harness.world.now_us();
    let before = term(harness);
    let bounds = Bounds { usual: slowness.delay * 8, longest: slowness.time_for(8) };
    harness.run_for(slowness.time_for(12))?;
    // A slow controller may hand over to a fast node.
    if term(harness) > before + u64::from(slowness.spares_two) {
        harness.describe();
        let what = format!("{slowness:?}: the term rose from {before} to {} without a fault", term(harness));
        return Err(Failure::Liveness(Violation { invariant: NAME, what }));
    }
    latency_bounds::check_since(harness, since_us, bounds, &format!("{slowness:?}"))
}

fn term(harness: &Harness<'_>) -> u64 {
    harness.world.views().values().map(|view| view.raft.term).max().unwrap_or(0)
}
