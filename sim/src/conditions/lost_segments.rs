//! The preferred leader of a partition starts without its segment files, and needs many seconds to copy them again.
//! Meanwhile it cannot stand in for another node (I57), and the cluster is not healthy (I59).

use super::Condition;
use super::common::{StopKind, draw_ms, take_down};
use super::health_reports;
use crate::copies::scan;
use crate::faults::FaultKind;
use crate::harness::Harness;
use crate::harness::controls::host;
use crate::run_plan::RunPlan;
use crate::scenarios::common::{first_partition, set};
use crate::seeds::Seed;
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use std::path::PathBuf;
use std::time::Duration;
use strandline_client::Compression;

pub const LOST_SEGMENTS: Condition = Condition {
    name: "lost-segments",
    about: "a replica starts without its segment files, and does not count as whole until it has copied them",
    setup,
    script: |harness, seed| health_reports::explore(harness, seed, opening),
    ..Condition::NONE
};

/// Segments that are lost. Each takes several reads to repair.
const SEGMENTS: usize = 30;
/// Time for which reads are slow. The repair takes longer at that speed.
const SLOW_FOR: Duration = Duration::from_secs(12);
const STEP_WITHIN: Duration = Duration::from_secs(30);

fn setup(plan: &mut RunPlan, seed: Seed) {
    health_reports::use_light_load(plan, seed);
    plan.nodes = plan.nodes.min(4);
    plan.topics[0].settings.partitions = 2;
    set(&mut plan.topics[0], "segment.bytes", "4096");
    plan.overrides.producer = |_, producer| {
        producer.pause = Duration::from_millis(100);
        producer.value_bytes = 4_000;
        producer.compression = Compression::None;
    };
}

pub(crate) fn opening(harness: &mut Harness<'_>, rng: &mut StdRng) -> Result<(), Failure> {
    let replicas = harness.partition(&first_partition()).replicas.clone();
    let id = replicas[0];
    harness.require(STEP_WITHIN, "enough segments", |harness| segments(harness, id).len() >= SEGMENTS)?;
    // After a crash, the journal has some of the records.
    let stop_kind = if rng.random_bool(0.75) { StopKind::CleanStop } else { StopKind::Crash };
    take_down(harness, &[id], stop_kind)?;
    let lost = segments(harness, id);
    let details = format!("{}: all {} segments are deleted", host(id), lost.len());
    harness.injector.record_condition(&harness.world, FaultKind::BitRot, &details);
    harness
        .world
        .damage(id, |disk| lost.iter().try_for_each(|path| disk.erase(path)))
        .expect("the files exist");
    let lives = harness.world.node(id).lives();
    harness.start(id);
    // A start reads on the runtime's thread, so slow reads would stop the whole node.
    harness.require(STEP_WITHIN, "a start", |harness| {
        harness.world.views().get(&id).is_some_and(|view| view.life > lives)
    })?;
    let slow = harness.slow_reads(id, draw_ms(rng, 300..500));
    harness.run_for(SLOW_FOR)?;
    health_reports::stop_if_allowed(harness, replicas[rng.random_range(1..replicas.len())], rng)?;
    harness.repair(slow);
    harness.await_repairs()
}

fn segments(harness: &Harness<'_>, id: u64) -> Vec<PathBuf> {
    let files = harness.world.node(id).machine().disk.files();
    files.into_iter().map(|(path, _)| path).filter(|path| scan::log_of(path).is_some()).collect()
}
