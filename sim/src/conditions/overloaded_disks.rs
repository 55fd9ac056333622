//! All disks have the same limited bandwidth, and consumers read the old records of one partition again and again. So
//! whichever node leads it is slow. The cluster must stop passing that load around (I61). Then the usual faults begin.

use super::common::before_faults;
use super::{Condition, latency_bounds};
use crate::faults::FaultKind;
use crate::harness::Harness;
use crate::invariants::i61_marks::Marks;
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::workload::Signal;
use crate::world::{ClientWorld, Failure, software};
use rand::RngExt;
use std::time::Duration;
use strandline_client::{Compression, OffsetSpec, TopicPartition};

pub const OVERLOADED_DISKS: Condition = Condition {
    name: "overloaded-disks",
    about: "readers of old records use up the bandwidth of any leader's disk, and no node is marked twice for it",
    setup,
    script,
    ..Condition::NONE
};

const READERS: u64 = 3;
/// Size of a fetch, and of the part of the log that the readers repeat.
const FETCH_BYTES: u32 = 16 << 10;
/// Time after the warm-up in which the producers push that part out of the nodes' memory.
const FILLING: Duration = Duration::from_secs(3);
/// Long enough for the slow mark to move to another node and back.
const LOADED: Duration = Duration::from_secs(50);
/// Time with the usual faults after that.
const FAULTY: Duration = Duration::from_secs(10);

fn setup(plan: &mut RunPlan, _: Seed) {
    latency_bounds::use_defaults(plan);
    plan.topics[0].settings.partitions = 2;
    // The usual readers seek back now and then, which would be a second load.
    plan.readers = 0;
    plan.producers = plan.producers.min(1);
    plan.members = plan.members.min(1);
    plan.overrides.producer = |_, producer| {
        producer.pause = Duration::from_millis(100);
        producer.value_bytes = 3_000;
        producer.compression = Compression::None;
    };
    plan.overrides.node = |config| {
        latency_bounds::use_default_limits(config);
        config.tail_cache_bytes = 48 << 10;
        // At any drawn rate, the scrub alone would use up the bandwidth of all nodes.
        config.scrub_bytes_per_second = 0;
    };
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let bytes_per_second = seed.rng().random_range(100_000..200_000);
    let stop = Signal::default();
    // Only the scrub would find it.
    harness.schedule.retain(|fault| fault.kind != FaultKind::BitRot);
    before_faults(harness, |harness| {
        latency_bounds::warm_up(harness)?;
        harness.run_for(FILLING)?;
        for id in harness.world.node_ids() {
            harness.injector.limit_bandwidth(&harness.world, id, bytes_per_second);
        }
        for number in 0..READERS {
            let bootstrap = harness.world.bootstrap();
            let tp = TopicPartition::new(harness.plan.topics[0].name.as_str(), 0);
            let stop = stop.clone();
            let code =
                async move |world| read_again(world, bootstrap.clone(), tp.clone(), stop.clone()).await;
            harness.world.add_client(&format!("backfill-{number}"), software(code));
        }
        watch_marks(harness)
    })?;
    harness.run_for(FAULTY)?;
    stop.set();
    Ok(())
}

fn watch_marks(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let mut marks = Marks::default();
    let mut reports_overload = false;
    let until_us = harness.world.now_us() + LOADED.as_micros() as u64;
    while harness.world.now_us() < until_us {
        harness.run_for(Duration::from_millis(100))?;
        let Some(image) = harness.newest_image() else { continue };
        let marked = image.slow.keys().filter(|id| image.is_slow_or_demoted(**id)).map(|id| id.0);
        marks.observe(marked.collect()).map_err(Failure::Liveness)?;
        reports_overload = image.slow.keys().any(|id| image.overload(*id).is_some());
    }
    harness.world.trace().note("run", format_args!("under load: {marks:?}"));
    marks.settled(reports_overload).map_err(Failure::Liveness)
}

/// Reads the first records of a partition until `stop` is set. The history does not record these reads.
async fn read_again(world: ClientWorld, bootstrap: String, tp: TopicPartition, stop: Signal) {
    let client = world.sdk(&bootstrap).build().expect("the options are usable");
    let builder = client.consumer().partition_fetch_bytes(FETCH_BYTES).prefetch_bytes(1);
    let mut consumer = builder.build().expect("the options are usable");
    consumer.assign(vec![tp.clone()]).expect("a consumer without a group may assign");
    while !stop.is_set() {
        consumer.seek(&tp, OffsetSpec::Offset(0)).expect("the partition is assigned");
        // Errors come from a leader change. The next round finds the new leader.
        let _ = consumer.poll(1, Duration::from_secs(5)).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
