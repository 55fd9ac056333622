//! Scenarios with a tiered topic.

use super::Scenario;
use super::common::{
    delete_records, first_partition, incompressible_values, min_insync, not_provoked, seconds, small_cluster,
    unclean_elections,
};
use crate::conditions::tiering::await_uploads;
use crate::faults::FaultKind;
use crate::harness::Harness;
use crate::run_plan::RunPlan;
use crate::world::Failure;
use std::ops::Range;
use strandline_testbed::bucket::Faults;

pub const LOST_BETWEEN_TIERS: Scenario = Scenario {
    name: "lost-between-tiers",
    hazard: 66,
    about: "an unclean election chooses a replica whose log ends below the remote end",
    setup: |plan: &mut RunPlan| {
        tiered_cluster(plan);
        plan.topics[0].settings.replication = 2;
        min_insync(plan, 1);
        unclean_elections(plan);
    },
    script: lost_between_tiers,
};

fn lost_between_tiers(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let tp = first_partition();
    let leader = harness.leader_of(&tp).ok_or_else(|| not_provoked("there is no leader"))?;
    let follower = *harness.partition(&tp).replicas.iter().find(|id| **id != leader).expect("there are two");
    harness.crash(follower);
    let end = harness.replica(leader, &tp).map_or(0, |at| at.log_end);
    harness.require(seconds(20), "an upload that the follower lacks", |harness| remote_end(harness) > end)?;
    harness.crash(leader);
    harness.start(follower);
    harness.require(seconds(30), "the unclean election", |harness| harness.leader_of(&tp) == Some(follower))
}

pub const REPLACED_OBJECT: Scenario = Scenario {
    name: "replaced-object",
    hazard: 67,
    about: "the log start moves into an agreed object, and then into one that is being uploaded",
    setup: tiered_cluster,
    script: |harness| {
        harness.final_check = await_uploads;
        harness.provoke(4, "a cleanup with the log start inside an object", trim_agreed_object)?;
        harness.provoke(4, "the log start moved into an object during its upload", trim_during_upload)
    },
};

fn trim_agreed_object(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let end = remote_end(harness);
    harness.require(seconds(10), "an upload", |harness| remote_end(harness) > end)?;
    let base = remote_end(harness);
    harness.require(seconds(10), "another upload", |harness| remote_end(harness) > base)?;
    delete_records(harness, &first_partition(), base + 1)?;
    harness.require(seconds(20), "the cleanup", |harness| objects(harness).iter().all(|it| it.end > base))?;
    Ok(splits_object(harness, base + 1))
}

fn trim_during_upload(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let bucket = harness.world.bucket().expect("the plan has tiering").clone();
    // A run that has just begun has room for the slow object and for the next one.
    let last_run =
        |harness: &Harness<'_>| Some(harness.agreed().remote.get(&first_partition())?.runs.last()?.0.clone());
    let before = last_run(harness);
    harness.require(seconds(10), "a new run", |harness| last_run(harness) != before)?;
    let slow = harness.record_lasting(FaultKind::FlakyBucket, "slow puts for all nodes");
    bucket.set_faults(Faults { upload_delay: seconds(2), ..Faults::default() });
    harness.run_for(seconds(1))?;
    let start = remote_end(harness) + 1;
    delete_records(harness, &first_partition(), start)?;
    bucket.set_faults(Faults::default());
    harness.repair(slow);
    let was_uploading = !splits_object(harness, start);
    harness.require(seconds(10), "the next upload", |harness| remote_end(harness) > start)?;
    Ok(was_uploading && splits_object(harness, start))
}

fn tiered_cluster(plan: &mut RunPlan) {
    small_cluster(plan, 3, 1);
    plan.use_tiering();
    plan.overrides.producer = |_, plan| {
        // So few bytes that each upload has a single object.
        incompressible_values(plan, 50);
        // An idempotent producer keeps its last batches local.
        plan.idempotent = false;
    };
}

fn remote_end(harness: &Harness<'_>) -> i64 {
    harness.agreed().remote.get(&first_partition()).map_or(0, |log| log.end())
}

/// The offsets of each object in the bucket, agreed or not.
fn objects(harness: &Harness<'_>) -> Vec<Range<i64>> {
    let offsets = |path: &String| {
        let mut numbers = path.rsplit('/').next()?.split('-');
        Some(numbers.next()?.parse().ok()?..numbers.next()?.parse().ok()?)
    };
    harness.world.bucket().expect("the plan has tiering").record_paths().iter().filter_map(offsets).collect()
}

fn splits_object(harness: &Harness<'_>, offset: i64) -> bool {
    objects(harness).iter().any(|object| object.start < offset && offset < object.end)
}
