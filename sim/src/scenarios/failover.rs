//! Scenarios with repeated leader failures: what a replica may truncate, and what a new leader may report.

use super::Scenario;
use super::common::{
    controller_except, first_partition, get_trio, min_insync, ms, seconds, set, small_cluster,
    unclean_elections,
};
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::history::{Acks, EventKind, Outcome};
use crate::observe::Role;
use crate::run_plan::RunPlan;
use crate::world::Failure;
use strandline_storage::disk::sim::UnsyncedData;

pub const HW_TRUNCATION: Scenario = Scenario {
    name: "hw-truncation",
    hazard: 1,
    about: "a follower with an outdated high watermark follows a new leader, then becomes leader itself",
    setup: |plan| small_cluster(plan, 5, 1),
    script: |harness| {
        harness.provoke(6, "a follower with an outdated high watermark led two epochs later", hw_truncation)
    },
};

/// The leader dies while the last replica has records below the leader's high watermark but above its own.
/// The second replica takes over, the last one follows it, and then the second dies too: the last replica
/// must have all those records.
fn hw_truncation(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, second, last) = get_trio(harness, &tp)?;
    let lags = |harness: &Harness<'_>| {
        let (Some(at_leader), Some(at_last)) = (harness.replica(leader, &tp), harness.replica(last, &tp))
        else {
            return false;
        };
        at_last.high_watermark < at_leader.high_watermark && at_leader.high_watermark <= at_last.flushed_end
    };
    if !harness.wait(seconds(5), lags)? {
        return Ok(false);
    }
    let visible = harness.replica(leader, &tp).map_or(0, |replica| replica.high_watermark);
    harness.crash(leader);
    let met = |harness: &Harness<'_>| {
        harness
            .replica(last, &tp)
            .is_some_and(|at| matches!(at.role, Role::Follower { leader, .. } if leader == second))
    };
    if !harness.wait(seconds(10), met)? {
        return Ok(false);
    }
    harness.lose_power(second, UnsyncedData::Lost);
    let led = harness.wait(seconds(10), |harness| harness.leader_of(&tp) == Some(last))?;
    Ok(led && harness.replica(last, &tp).is_some_and(|at| at.log_end >= visible))
}

pub const DOUBLE_FAILOVER: Scenario = Scenario {
    name: "double-failover",
    hazard: 2,
    about: "one partition elects three leaders within a second, some of whose epochs have no records",
    setup: |plan| small_cluster(plan, 5, 1),
    script: |harness| harness.provoke(6, "three elections within a second", double_failover),
};

fn double_failover(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, second, last) = get_trio(harness, &tp)?;
    let epoch = |harness: &Harness<'_>| harness.partition(&tp).leader_epoch;
    let began = harness.world.now_us();
    let before = epoch(harness);
    for (victim, back_in) in [(leader, ms(200)), (second, ms(300)), (last, ms(300))] {
        let leads = |harness: &Harness<'_>| harness.partition(&tp).leader == Some(victim);
        if !harness.wait(seconds(3), leads)? {
            return Ok(false);
        }
        harness.crash(victim);
        harness.start_in(victim, back_in);
    }
    let three = harness.wait(seconds(5), |harness| epoch(harness) >= before + 3)?;
    Ok(three && harness.world.now_us() - began <= 1_000_000)
}

pub const LOST_EPOCH: Scenario = Scenario {
    name: "lost-epoch",
    hazard: 2,
    about: "a former leader returns with an epoch that no other replica has, and must truncate all of it",
    setup: |plan| small_cluster(plan, 5, 1),
    script: |harness| harness.provoke(6, "a follower asked for an epoch that its leader lacks", lost_epoch),
};

/// The second replica leads one epoch without replicating any of it. The last replica writes the next epoch at
/// the same offsets. The second must then truncate exactly at the start of its epoch, and forget that epoch.
fn lost_epoch(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, second, last) = get_trio(harness, &tp)?;
    if controller_except(harness, &[leader, second, last])?.is_none() {
        return Ok(false);
    }
    let flushed =
        |harness: &Harness<'_>, node: u64| harness.replica(node, &tp).map_or(0, |at| at.flushed_end);
    // With equal logs, both new epochs start at the same offset.
    let paused = harness.pause("producer-0");
    harness.run_for(ms(200))?;
    let start = harness.replica(leader, &tp).map_or(0, |at| at.log_end);
    if flushed(harness, second) != start || flushed(harness, last) != start {
        return Ok(false);
    }
    let has_written = |harness: &Harness<'_>, node: u64| {
        harness.leader_of(&tp) == Some(node) && flushed(harness, node) > start
    };
    let held = harness.hold(&host(second), &host(last));
    harness.crash(leader);
    harness.repair(paused);
    if !harness.wait(seconds(5), |harness| has_written(harness, second))? {
        return Ok(false);
    }
    harness.crash(second);
    if !harness.wait(seconds(5), |harness| harness.leader_of(&tp) == Some(last))? {
        return Ok(false);
    }
    harness.repair(held);
    // The last replica needs another one in sync before it accepts records.
    harness.start(leader);
    if !harness.wait(seconds(10), |harness| has_written(harness, last))? {
        return Ok(false);
    }
    harness.start(second);
    harness.until(seconds(15), "a replica with a lost epoch did not follow its leader", |harness| {
        match harness.replica(second, &tp) {
            Some(at) if at.high_watermark > start => Ok(()),
            at => Err(format!("the epoch starts at {start}, and node {second} has {at:?}")),
        }
    })?;
    Ok(true)
}

pub const UNCLEAN_ELECTION: Scenario = Scenario {
    name: "unclean-election",
    hazard: 3,
    about: "the whole ISR is lost, a replica that was behind becomes leader, and consumers are told which \
        records are lost",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 5, 1);
        min_insync(plan, 1);
        unclean_elections(plan);
        plan.readers = 2;
        plan.overrides.node = super::common::short_replica_lag;
    },
    script: |harness| {
        harness.provoke(4, "an unclean election cut what a consumer had read", unclean_election)
    },
};

fn unclean_election(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, second, last) = get_trio(harness, &tp)?;
    if controller_except(harness, &[last])?.is_none() {
        return Ok(false);
    }
    let unclean_before = harness.partition(&tp).unclean_epoch;
    // The last replica keeps running but falls behind.
    harness.cut(&hosts([last]), &hosts([leader, second]));
    if !harness.wait(seconds(10), |harness| !harness.partition(&tp).isr.contains(&last))? {
        return Ok(false);
    }
    let behind = harness.replica(last, &tp).map_or(0, |at| at.log_end);
    harness.run_for(seconds(1))?;
    let first_event = harness.history.len();
    harness.crash(leader);
    harness.crash(second);
    let unclean = |harness: &Harness<'_>| harness.partition(&tp).unclean_epoch > unclean_before;
    if !harness.wait(seconds(20), unclean)? {
        return Ok(false);
    }
    let truncated = |harness: &Harness<'_>| {
        harness.history[first_event..]
            .iter()
            .any(|event| matches!(&event.kind, EventKind::Truncated { position, .. } if *position > behind))
    };
    harness.wait(seconds(10), truncated)
}

pub const HW_REGRESSION: Scenario = Scenario {
    name: "hw-regression",
    hazard: 9,
    about: "a new leader with an outdated high watermark is asked for the end offset before it can know it",
    setup: |plan| small_cluster(plan, 5, 1),
    script: |harness| {
        harness.provoke(6, "a new leader had an outdated high watermark for a while", hw_regression)
    },
};

fn hw_regression(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, second, last) = get_trio(harness, &tp)?;
    // The second replica gets records but does not learn that they are visible. After its election it hears
    // from the last replica with a long delay, and cannot know the high watermark until then.
    harness.slow_link(&host(leader), &host(second), ms(150));
    harness.slow_link(&host(second), &host(last), ms(1_200));
    harness.run_for(ms(500))?;
    harness.cut_one_way(&hosts([leader]), &hosts([second]));
    let high = |harness: &Harness<'_>, node| harness.replica(node, &tp).map_or(0, |at| at.high_watermark);
    let began = harness.history.len();
    let highest_end_read = |harness: &Harness<'_>| {
        let ends = harness.history[began..].iter().filter_map(|event| match &event.kind {
            EventKind::EndRead { tp: of, latest: true, offset, .. } if *of == tp => Some(*offset),
            _ => None,
        });
        ends.max().unwrap_or(0)
    };
    if !harness.wait(seconds(5), |harness| highest_end_read(harness) > high(harness, second))? {
        return Ok(false);
    }
    let visible = highest_end_read(harness);
    harness.crash(leader);
    if !harness.wait(seconds(10), |harness| harness.leader_of(&tp) == Some(second))? {
        return Ok(false);
    }
    let led = harness.world.now_us();
    let older = high(harness, second) < visible;
    harness.wait(seconds(10), |harness| high(harness, second) >= visible)?;
    Ok(older && harness.world.now_us() - led >= 1_000_000)
}

pub const EARLY_VISIBILITY: Scenario = Scenario {
    name: "early-visibility",
    hazard: 10,
    about: "records acknowledged by the leader alone are lost with it, but those acknowledged by the ISR \
        must stay",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 5, 1);
        set(&mut plan.topics[0], "segment.bytes", "65536");
        (plan.producers, plan.readers) = (3, 2);
        plan.overrides.producer = |number, plan| {
            plan.acks = if number == 1 { Acks::Leader } else { Acks::All };
            plan.idempotent &= number != 1;
            plan.pause = ms(10);
        };
    },
    script: |harness| {
        harness.provoke(6, "a record acknowledged by its leader only was lost", early_visibility)
    },
};

fn early_visibility(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, second, last) = get_trio(harness, &tp)?;
    for follower in [second, last] {
        harness.slow_link(&host(leader), &host(follower), ms(150));
    }
    harness.run_for(seconds(1))?;
    let first_event = harness.history.len();
    let early = |harness: &Harness<'_>| {
        let high = harness.replica(leader, &tp).map_or(i64::MAX, |at| at.high_watermark);
        harness.history[first_event..].iter().rev().find_map(|event| match event.kind {
            EventKind::Sent { outcome: Outcome::Acknowledged(Some(offset)), .. } if offset >= high => {
                Some(offset)
            }
            _ => None,
        })
    };
    if !harness.wait(seconds(5), |harness| early(harness).is_some())? {
        return Ok(false);
    }
    let offset = early(harness).expect("it was just there");
    harness.lose_power(leader, UnsyncedData::Kept);
    let next = |harness: &Harness<'_>| harness.leader_of(&tp).filter(|id| *id != leader);
    if !harness.wait(seconds(10), |harness| next(harness).is_some())? {
        return Ok(false);
    }
    let next = next(harness).expect("it was just there");
    Ok(harness.replica(next, &tp).is_some_and(|at| at.log_end <= offset))
}
