//! Scenarios that check the cluster's health reports. Each runs the opening phase of the condition with the same name.

use super::Scenario;
use crate::conditions::health_reports::{OpeningPhase, open};
use crate::conditions::missing_listener::{self, Misconfiguration};
use crate::conditions::{Condition, lost_segments, lost_zone, moved_addresses, slower_follower};
use crate::harness::Harness;
use crate::run_plan::RunPlan;
use crate::world::Failure;

pub const LOST_ZONE: Scenario = Scenario {
    name: "lost-zone",
    hazard: 74,
    about: "nine nodes are numbered zone by zone, and one of the three zones fails",
    setup: |plan| {
        let seed = plan.seed();
        lost_zone::use_zones(plan, seed, lost_zone::THREE_BY_THREE);
    },
    script: |harness| play(harness, lost_zone::opening),
};

pub const MOVED_ADDRESSES: Scenario = Scenario {
    name: "moved-addresses",
    hazard: 75,
    about: "two of three nodes restart at each other's address, and their names follow seconds later",
    setup: |plan| three_nodes(plan, &moved_addresses::MOVED_ADDRESSES),
    script: |harness| play(harness, |harness, rng| moved_addresses::move_and_recover(harness, 2, rng)),
};

pub const MISSING_LISTENER: Scenario = Scenario {
    name: "missing-listener",
    hazard: 76,
    about: "a fourth node joins without a Kafka listener, and later a member restarts without it",
    setup: |plan| three_nodes(plan, &missing_listener::MISSING_LISTENER),
    script: |harness| {
        play(harness, |harness, rng| {
            missing_listener::make_and_correct(harness, Misconfiguration::Join, rng)
        })?;
        play(harness, |harness, rng| {
            missing_listener::make_and_correct(harness, Misconfiguration::Restart, rng)
        })
    },
};

pub const LOST_SEGMENTS: Scenario = Scenario {
    name: "lost-segments",
    hazard: 77,
    about: "a preferred leader starts without its segment files, and copies them slowly",
    setup: |plan| three_nodes(plan, &lost_segments::LOST_SEGMENTS),
    script: |harness| play(harness, lost_segments::opening),
};

pub const SLOWER_FOLLOWER: Scenario = Scenario {
    name: "slower-follower",
    hazard: 78,
    about: "a follower with slower syncs pauses once under steady writes",
    setup: |plan| three_nodes(plan, &slower_follower::SLOWER_FOLLOWER),
    script: |harness| play(harness, slower_follower::opening),
};

fn three_nodes(plan: &mut RunPlan, condition: &Condition) {
    let seed = plan.seed();
    (condition.setup)(plan, seed);
    plan.nodes = 3;
}

fn play(harness: &mut Harness<'_>, opening: OpeningPhase) -> Result<(), Failure> {
    let seed = harness.world.seed().fork("opening");
    open(harness, seed, opening)
}
