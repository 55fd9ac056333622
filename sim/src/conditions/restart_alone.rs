//! A replica restarts while the other replicas of its partition are down. Its high watermark cannot advance then, so
//! it must remember which records were visible: all of them after a clean stop, otherwise those that were visible at
//! the last save. That is checked first, without other faults (I19).

use super::Condition;
use super::common::{StopKind, before_faults, draw_ms, take_down};
use crate::faults::FaultKind;
use crate::harness::Harness;
use crate::harness::controls::host;
use crate::history::{TopicSettings, Tp};
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::workload::Signal;
use crate::world::{ClientWorld, Failure, software};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::time::Duration;
use strandline_client::{AutoOffsetReset, OffsetSpec, TopicPartition};

/// A node saves its high watermarks every 5 s; the rest is a margin.
const SAVED_WITHIN: Duration = Duration::from_secs(7);
const LEADS_WITHIN: Duration = Duration::from_secs(12);
/// After a crash, a replica waits 30 s for another log to compare.
const READABLE_WITHIN: Duration = Duration::from_secs(70);
/// No further round begins this long after the first fault.
const ROUNDS_US: u64 = 35_000_000;

pub const RESTART_ALONE: Condition = Condition {
    name: "restart-alone",
    about: "replicas crash, lose power or stop, and start again while the other replicas are down",
    setup,
    script,
    ..Condition::NONE
};

fn setup(plan: &mut RunPlan, seed: Seed) {
    let mut rng = seed.fork("setup").rng();
    // A replica leads only while Raft has a majority, and that needs five nodes if two are down.
    if plan.nodes < 5 || rng.random_bool(0.3) {
        plan.topics[0].settings = TopicSettings::durable(plan.topics[0].settings.partitions, 2);
    }
    if rng.random_bool(0.7) {
        // Otherwise a replica is alone only until the others are replaced.
        plan.overrides.node = |config| config.replica_replace_after = Duration::from_secs(900);
    }
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.fork("script").rng();
    let begun_us = before_faults(harness, |harness| stays_readable(harness, &mut rng))?;
    while harness.world.now_us() < begun_us + ROUNDS_US {
        harness.run_for(draw_ms(&mut rng, 3_000..10_000))?;
        let partitions: Vec<Tp> = harness.agreed().partitions.keys().cloned().collect();
        let Some(tp) = partitions.choose(&mut rng) else { continue };
        let (alone, away) = draw_roles(harness, tp, &mut rng);
        for id in &away {
            take_down(harness, &[*id], StopKind::draw(&mut rng))?;
            harness.run_for(draw_ms(&mut rng, 0..3_000))?;
        }
        for _ in 0..rng.random_range(1..=2) {
            restart(harness, alone, StopKind::draw(&mut rng), &mut rng)?;
            harness.run_for(draw_ms(&mut rng, 200..7_000))?;
        }
        away.iter().for_each(|id| harness.start_in(*id, draw_ms(&mut rng, 0..3_000)));
    }
    Ok(())
}

/// One replica of a partition, and the others.
fn draw_roles(harness: &Harness<'_>, tp: &Tp, rng: &mut StdRng) -> (u64, Vec<u64>) {
    let mut replicas = harness.partition(tp).replicas.clone();
    (replicas.swap_remove(rng.random_range(0..replicas.len())), replicas)
}

/// Returns whether the node stopped cleanly.
fn restart(
    harness: &mut Harness<'_>,
    id: u64,
    stop_kind: StopKind,
    rng: &mut StdRng,
) -> Result<bool, Failure> {
    let is_clean = take_down(harness, &[id], stop_kind)?;
    let fault = harness.record_lasting(FaultKind::RestartAlone, &format!("{}, {stop_kind:?}", host(id)));
    harness.run_for(draw_ms(rng, 0..2_000))?;
    harness.start(id);
    harness.repair(fault);
    Ok(is_clean)
}

/// Checks that a new consumer reads what a replica showed before it restarted alone.
fn stays_readable(harness: &mut Harness<'_>, rng: &mut StdRng) -> Result<(), Failure> {
    harness.run_for(draw_ms(rng, 2_000..6_000))?;
    // Nobody deletes records of the first topic, and it flushes them before they are acknowledged.
    let topic = &harness.plan.topics[0];
    let tp = Tp::new(topic.name.as_str(), rng.random_range(0..topic.settings.partitions));
    let (alone, away) = draw_roles(harness, &tp, rng);
    let Some(voters) = harness.world.views().get(&alone).map(|view| view.raft.voters) else { return Ok(()) };
    if away.iter().filter(|id| voters & 1 << **id != 0).count() * 2 >= voters.count_ones() as usize {
        return Ok(());
    }
    take_down(harness, &away, StopKind::draw(rng))?;
    let leads_alone = |harness: &Harness<'_>| {
        harness.leader_of(&tp) == Some(alone) && harness.partition(&tp).isr.len() == 1
    };
    if harness.wait(LEADS_WITHIN, leads_alone)? {
        let visible_end = harness.replica(alone, &tp).map_or(0, |replica| replica.high_watermark);
        let first = StopKind::draw(rng);
        let is_saved = first != StopKind::CleanStop;
        if is_saved {
            harness.run_for(SAVED_WITHIN)?;
        }
        if restart(harness, alone, first, rng)? || is_saved {
            if rng.random_bool(0.3) {
                // The next process may end before it has opened its partitions, and must keep what was saved.
                harness.run_for(draw_ms(rng, 10..6_000))?;
                restart(harness, alone, StopKind::draw(rng), rng)?;
            }
            read_anew(harness, &tp, visible_end)?;
        }
    }
    away.iter().for_each(|id| harness.start_in(*id, draw_ms(rng, 0..3_000)));
    Ok(())
}

/// Adds a client, and waits until it has read the partition up to `end`.
fn read_anew(harness: &mut Harness<'_>, tp: &Tp, end: i64) -> Result<(), Failure> {
    let done = Signal::default();
    let bootstrap = harness.world.bootstrap();
    let partition = TopicPartition::new(tp.topic.clone(), tp.partition);
    let told = done.clone();
    let code = async move |world| {
        read_to(world, &bootstrap, &partition, end).await;
        told.set();
    };
    harness.world.add_client("late-reader", software(code));
    harness.until(READABLE_WITHIN, "a replica that restarted alone did not show its records", |_| {
        done.is_set().then_some(()).ok_or_else(|| format!("{tp} was visible up to {end}"))
    })
}

async fn read_to(world: ClientWorld, bootstrap: &str, partition: &TopicPartition, end: i64) {
    let client = world.sdk(bootstrap).build().expect("the options are usable");
    let mut consumer =
        client.consumer().auto_offset_reset(AutoOffsetReset::Error).build().expect("the options are usable");
    consumer.assign(vec![partition.clone()]).expect("a consumer without a group may assign");
    consumer.seek(partition, OffsetSpec::Offset(0)).expect("the partition is assigned");
    while consumer.position(partition).is_none_or(|position| position < end) {
        if let Err(error) = consumer.poll(1000, Duration::from_millis(500)).await {
            world.recorder.note(&world.name, format_args!("consumer: {error}"));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}
