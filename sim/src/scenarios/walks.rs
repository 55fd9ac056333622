//! Random walks of the replication code without a cluster (`sim/walks`). They try in one second what takes
//! simulated nodes minutes to reach.

use super::Scenario;
use super::common::small_cluster;
use crate::harness::Harness;
use crate::invariants::{self, Violation, i19_liveness};
use crate::world::Failure;
use rand::RngExt;
use strandline_walks::{FailedWalk, PROFILES, Profile, explore};

/// Walks per profile in one run.
const WALKS: u64 = 3_000;

pub const REPLICATION_WALKS: Scenario = Scenario {
    name: "replication-walks",
    hazard: 44,
    about: "leaders and followers of one partition without the rest of the cluster: their messages are \
        lost, repeated and reordered in thousands of short histories",
    setup: |plan| small_cluster(plan, 3, 1),
    script: |harness| walk(harness, |_| true),
};

pub const DAMAGE_WALKS: Scenario = Scenario {
    name: "damage-walks",
    hazard: 36,
    about: "only the replication walks with damage: an in-sync follower truncates its damaged log, which a node \
        does only beside replicas of an older release",
    setup: REPLICATION_WALKS.setup,
    script: |harness| walk(harness, |profile| profile.weights.damage > 0),
};

fn walk(harness: &mut Harness<'_>, is_wanted: fn(&Profile) -> bool) -> Result<(), Failure> {
    let first = harness.world.seed().fork("walks").rng().random::<u64>() >> 20;
    for profile in PROFILES.iter().filter(|profile| is_wanted(profile)) {
        explore(profile, first..first + WALKS).map_err(|broken| failure(&broken))?;
    }
    Ok(())
}

/// Maps a violation of a walk, which names its invariant by number, to a failure of the run.
fn failure(walk: &FailedWalk) -> Failure {
    let number = walk.what.split(':').next().unwrap_or_default();
    let called = |name: &'static str| name.split('-').next() == Some(number);
    let what = walk.to_string();
    if called(i19_liveness::NAME) {
        return Failure::Liveness(Violation { invariant: i19_liveness::NAME, what });
    }
    match invariants::all().iter().map(|invariant| invariant.name()).find(|name| called(name)) {
        Some(invariant) => Failure::Safety(Violation { invariant, what }),
        None => Failure::Crash(what),
    }
}
