//! Scenarios about what retention may delete.

use super::Scenario;
use super::common::{
    files, first_partition, get_trio, incompressible_values, ms, no_auto_rebalance, not_provoked, seconds,
    set, small_cluster,
};
use crate::harness::Harness;
use crate::harness::controls::host;
use crate::history::{Acks, EventKind};
use crate::run_plan::RunPlan;
use crate::world::Failure;

/// Keeps about two segments and checks retention every 200 ms.
pub fn short_retention(plan: &mut RunPlan) {
    plan.topics[0].settings.retention_bytes = Some(131_072);
    set(&mut plan.topics[0], "retention.bytes", "131072");
    plan.overrides.node = |config| {
        no_auto_rebalance(config);
        config.log_retention_check_interval = ms(200);
    };
}

pub const RETENTION_UNDER_READER: Scenario = Scenario {
    name: "retention-under-reader",
    hazard: 41,
    about: "retention deletes records ahead of a paused consumer: it gets whole records or is told where \
        the log starts",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 1);
        short_retention(plan);
        plan.producers = 3;
        plan.overrides.producer = |_, plan| (plan.pause, plan.value_bytes) = (ms(8), 800);
    },
    script: |harness| {
        harness.provoke(3, "retention deleted records that a consumer had not read", retention_under_reader)
    },
};

fn retention_under_reader(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let end = |harness: &Harness<'_>| {
        harness
            .leader_of(&tp)
            .and_then(|leader| harness.replica(leader, &tp))
            .map_or(0, |at| at.high_watermark)
    };
    let start = |harness: &Harness<'_>| {
        harness.leader_of(&tp).and_then(|leader| harness.replica(leader, &tp)).map_or(0, |at| at.log_start)
    };
    let first_event = harness.history.len();
    let stood = end(harness);
    let paused = harness.pause("reader-0");
    if !harness.wait(seconds(40), |harness| start(harness) > stood)? {
        return Ok(false);
    }
    harness.repair(paused);
    harness.wait(seconds(20), |harness| {
        harness.history[first_event..]
            .iter()
            .any(|event| matches!(event.kind, EventKind::OutOfRange { position, log_start, .. } if position < log_start))
    })
}

pub const RETENTION_AHEAD: Scenario = Scenario {
    name: "retention-ahead",
    hazard: 41,
    about: "a leader whose followers cannot be reached exceeds its size limit: retention must keep records \
        above the high watermark",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 1);
        short_retention(plan);
        plan.producers = 3;
        plan.overrides.producer = |number, plan| {
            incompressible_values(plan, 2_000);
            // Some producers never wait for replicas.
            (plan.acks, plan.idempotent) = if number == 0 { (Acks::All, true) } else { (Acks::None, false) };
        };
    },
    script: |harness| {
        harness.provoke(3, "retention ran while segments were not replicated yet", retention_ahead)
    },
};

fn retention_ahead(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, one, other) = get_trio(harness, &tp)?;
    let held = [one, other].map(|follower| harness.hold(&host(leader), &host(follower)));
    let segments = |harness: &Harness<'_>| files(harness, leader, "log").len();
    let before = segments(harness);
    let waits = harness.wait(seconds(5), |harness| segments(harness) > before + 6)?;
    harness.run_for(ms(500))?;
    let behind = harness
        .replica(leader, &tp)
        .is_some_and(|at| at.log_start <= at.high_watermark && at.high_watermark < at.log_end);
    held.into_iter().for_each(|fault| harness.repair(fault));
    Ok(waits && behind)
}

pub const BAD_TIMESTAMPS: Scenario = Scenario {
    name: "bad-timestamps",
    hazard: 42,
    about: "the clock of a follower, then that of the leader, is a month ahead: retention by time must not \
        delete new records",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 1);
        // No record in this run gets one hour old.
        set(&mut plan.topics[0], "retention.ms", "3600000");
        plan.overrides.node = |config| {
            no_auto_rebalance(config);
            config.log_retention_check_interval = ms(200);
        };
        plan.overrides.producer = |_, plan| {
            // Timestamps up to 50 years in the future, which say nothing about a record's age.
            let years = 50 * 365 * 86_400_000;
            (plan.pause, plan.clock_off_ms, plan.value_bytes) = (ms(8), Some((0, years)), 800);
        };
    },
    script: bad_timestamps,
};

fn bad_timestamps(harness: &mut Harness<'_>) -> Result<(), Failure> {
    const MONTH_MS: i64 = 30 * 86_400_000;
    let closed = |harness: &Harness<'_>| {
        let Some(leader) = harness.leader_of(&first_partition()) else { return 0 };
        let files = harness.world.node(leader).machine().disk.files();
        files.iter().filter(|(path, _)| path.extension().is_some_and(|e| e == "log")).count()
    };
    harness.require(seconds(40), "segments were closed", |harness| closed(harness) > 4)?;
    let (leader, follower, _) = get_trio(harness, &first_partition())?;
    for id in [follower, leader] {
        harness.jump_clock(id, MONTH_MS);
        // Several retention checks happen in this time.
        harness.run_for(seconds(2))?;
        harness.jump_clock(id, -MONTH_MS);
        harness.run_for(seconds(1))?;
    }
    match closed(harness) > 4 {
        true => Ok(()),
        false => Err(not_provoked("closed segments that retention left alone")),
    }
}
