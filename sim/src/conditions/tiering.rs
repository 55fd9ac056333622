//! The topics are [tiered](crate::workload::tiers), the [bucket has faults](crate::faults::bucket), and I49 to I53
//! apply in addition to the usual invariants. One partition may get a leader whose log ends below the remote end.

use super::Condition;
use super::common::{StopKind, before_faults, draw_ms, take_down};
use super::shell::SETTLING;
use crate::faults::bucket::BucketFaults;
use crate::harness::Harness;
use crate::history::Tp;
use crate::invariants::i19_liveness::identical;
use crate::invariants::{Violation, i53_tier_bounds};
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::workload::admin::AdminCommand;
use crate::workload::tiers::{self, ARCHIVE, COPY_DISABLE, FRAGILE, PROBER, SWITCHED, TierPlan};
use crate::world::{Failure, software};
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;

/// Longest wait for an upload, and for an unclean election.
const SWAPPING: Duration = Duration::from_secs(8);

pub const TIERING: Condition = Condition {
    name: "tiering",
    about: "old records live in a bucket that is slow, away, wrong or damaged",
    setup,
    script,
    check,
};

fn setup(plan: &mut RunPlan, seed: Seed) {
    // Ordinary clients may not change the settings of a topic.
    plan.access = None;
    plan.tiering = Some(TierPlan(seed));
    plan.topics.extend(TierPlan(seed).topics());
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let world = &mut harness.world;
    let mut rng = seed.rng();
    for topic in [ARCHIVE, FRAGILE, SWITCHED] {
        let bootstrap = world.bootstrap();
        let stop = harness.stop.clone();
        let code = async move |world| tiers::probe(world, &bootstrap, topic, &stop).await;
        world.add_client(&format!("{PROBER}{topic}"), software(code));
    }
    let bootstrap = world.bootstrap();
    let stop = harness.stop.clone();
    world.add_client("switcher", software(async move |world| tiers::switch(world, &bootstrap, &stop).await));
    let bucket = world.bucket().expect("the plan has tiering").clone();
    harness.bucket_faults = Some(BucketFaults::new(bucket, seed.fork("faults"), world.now_us()));
    // Under heavy faults few records are uploaded, so the first uploads happen before the faults.
    before_faults(harness, |harness| {
        harness.run_for(draw_ms(&mut rng, 2_000..8_000))?;
        for _ in 0..rng.random_range(0..3) {
            swap_replicas(harness, &mut rng)?;
        }
        Ok(())
    })?;
    Ok(())
}

/// Lets the leader of [`FRAGILE`] go on alone, and then only the other replica.
fn swap_replicas(harness: &mut Harness<'_>, rng: &mut StdRng) -> Result<(), Failure> {
    let tp = Tp::new(FRAGILE, 0);
    let Some(leader) = harness.leader_of(&tp) else { return Ok(()) };
    let follower = harness.partition(&tp).replicas.iter().copied().find(|id| *id != leader);
    let Some(follower) = follower else { return Ok(()) };
    let end = harness.replica(follower, &tp).map_or(0, |replica| replica.log_end);
    take_down(harness, &[follower], StopKind::Crash)?;
    harness.wait(SWAPPING, |harness| harness.agreed().remote.get(&tp).is_some_and(|it| it.end() > end))?;
    harness.run_for(draw_ms(rng, 0..500))?;
    take_down(harness, &[leader], StopKind::Crash)?;
    harness.start(follower);
    harness.wait(SWAPPING, |harness| harness.leader_of(&tp).is_some_and(|id| id != leader))?;
    harness.start(leader);
    Ok(())
}

fn check(harness: &mut Harness<'_>, _: Seed) -> Result<(), Failure> {
    let set = vec![(COPY_DISABLE.to_owned(), "false".to_owned())];
    harness.carry_out(AdminCommand::AlterTopic { name: SWITCHED.to_owned(), set })?;
    await_uploads(harness)
}

/// Waits until the bucket has all records and no expired ones (I53), whatever the clocks show. The clients
/// must have ended.
pub(crate) fn await_uploads(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let bucket = harness.world.bucket().expect("the plan has tiering").clone();
    let until_us = harness.world.now_us() + SETTLING.as_micros() as u64;
    while let Err(left) = i53_tier_bounds::drained(harness.world.views(), &bucket) {
        if harness.world.now_us() >= until_us {
            harness.describe();
            let what = format!("{SETTLING:?} after the clients' end, {left}");
            return Err(Failure::Liveness(Violation { invariant: i53_tier_bounds::NAME, what }));
        }
        harness.run_for(Duration::from_millis(500))?;
    }
    harness.until(SETTLING, "the replicas are not identical", |harness| identical(harness.world.views()))
}
