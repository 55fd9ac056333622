//! Scenarios in which a batch is in the log, but its producer cannot know that.

use super::Scenario;
use super::common::{first_partition, get_trio, ms, seconds, small_cluster};
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::world::Failure;

const PRODUCER: &str = "producer-0";

pub const DEPOSED_LEADER: Scenario = Scenario {
    name: "deposed-leader",
    hazard: 34,
    about: "a leader is replaced before it can confirm a batch that its followers have: a producer without \
        idempotence must not send it again",
    setup: |plan| {
        small_cluster(plan, 3, 1);
        plan.overrides.producer = |_, plan| (plan.idempotent, plan.pause) = (false, ms(30));
    },
    script: |harness| harness.provoke(4, "a deposed leader left an outcome unknown", deposed_leader),
};

fn deposed_leader(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let unknown = harness.work.unknown;
    let (leader, one, other) = get_trio(harness, &tp)?;
    let slow = harness.slow_disk(one, ms(100));
    harness.require(seconds(5), "both followers had an unconfirmed batch", |harness| {
        let followers = harness.replica(one, &tp).zip(harness.replica(other, &tp));
        followers.is_some_and(|(one, other)| one.log_end.min(other.log_end) > one.flushed_end)
    })?;
    let cut = harness.cut(&hosts([leader]), &hosts([one, other]));
    harness.repair(slow);
    harness.require(seconds(20), "an election", |harness| {
        harness.leader_of(&tp).is_some_and(|new| new != leader)
    })?;
    harness.repair(cut);
    harness.wait(seconds(3), |harness| harness.work.unknown > unknown)
}

pub const EXPIRED_IN_FLIGHT: Scenario = Scenario {
    name: "expired-in-flight",
    hazard: 34,
    about: "a batch is appended shortly before its delivery timeout, and the response is late: the producer \
        must not report it as failed",
    setup: |plan| {
        small_cluster(plan, 3, 1);
        plan.overrides.producer = |_, plan| (plan.idempotent, plan.pause) = (true, ms(30));
    },
    script: |harness| harness.provoke(4, "an appended batch expired", expired_in_flight),
};

fn expired_in_flight(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let unknown = harness.work.unknown;
    let (leader, ..) = get_trio(harness, &tp)?;
    let cut = harness.cut(&hosts(harness.world.node_ids()), &[PRODUCER.to_owned()]);
    // The delivery timeout is 20 s, and the producer needs some of it to connect again.
    harness.run_for(seconds(17))?;
    harness.repair(cut);
    let end = |harness: &Harness<'_>| harness.replica(leader, &tp).map(|at| at.log_end);
    let before = end(harness);
    if !harness.wait(ms(2_900), |harness| end(harness) > before)? {
        return Ok(false);
    }
    let held = harness.hold(&host(leader), PRODUCER);
    let has_expired = harness.wait(seconds(4), |harness| harness.work.unknown > unknown)?;
    harness.repair(held);
    Ok(has_expired)
}
