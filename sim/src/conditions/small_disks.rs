//! Disks that are too small for all the copies that the cluster would like to make.
//!
//! At first nothing else fails, so that the controller's space reservations can be checked: a node is lost or drained,
//! or a topic should have one more replica. Then the usual faults begin, and copies, new records and retention compete
//! for the space, until the disks grow.

use super::Condition;
use crate::faults::FaultKind;
use crate::faults::plan::{PlannedFault, Target};
use crate::harness::Harness;
use crate::history::{Acks, TopicSettings, Tp};
use crate::invariants::i24_space::{DiskUse, SpaceReservations};
use crate::run_plan::{RunPlan, TopicPlan};
use crate::seeds::Seed;
use crate::workload::Signal;
use crate::workload::admin::AdminCommand;
use crate::workload::produce::{ProducerPlan, TopicKind, produce};
use crate::world::{Failure, software};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_client::Compression;

pub const SMALL_DISKS: Condition = Condition {
    name: "small-disks",
    about: "copies, new records and retention compete for the space of small disks",
    setup,
    script,
    ..Condition::NONE
};

/// `disk.leader.headroom.bytes`.
const HEADROOM: u64 = 256 << 10;
/// A topic whose retention frees space again and again.
const RECENT: &str = "recent";
const RETENTION: u64 = 128 << 10;
const SAMPLE_EVERY: Duration = Duration::from_millis(40);

fn setup(plan: &mut RunPlan, seed: Seed) {
    // With three nodes, there is no target for a further copy.
    plan.nodes = plan.nodes.max(4);
    plan.topics[0].settings.partitions = seed.fork("partitions").rng().random_range(3..=6);
    let plain = plan.topics[0].clone();
    plan.topics.push(TopicPlan {
        name: RECENT.to_owned(),
        settings: TopicSettings { partitions: 2, retention_bytes: Some(RETENTION), ..plain.settings },
        configs: [plain.configs, vec![("retention.bytes".to_owned(), RETENTION.to_string())]].concat(),
        own_producer: Some(TopicKind::Plain),
    });
    plan.overrides.node = |config| {
        config.disk_leader_headroom_bytes = HEADROOM;
        config.replica_replace_after = config.replica_replace_after.min(Duration::from_secs(2));
        config.log_retention_check_interval = Duration::from_secs(1);
    };
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.rng();
    let recent = harness.without_faults(|harness| {
        let bulk = write(harness, 0, Duration::from_millis(8));
        harness.run_for(Duration::from_millis(rng.random_range(1_000..2_500)))?;
        bulk.set();
        let recent = write(harness, harness.plan.topics.len() - 1, Duration::from_millis(200));
        harness.run_for(Duration::from_secs(1))?;
        check_reservations(harness, &mut rng)?;
        Ok(recent)
    })?;
    for number in 0..rng.random_range(2..=4) {
        let id = *harness.world.node_ids().choose(&mut rng).expect("there are nodes");
        if rng.random_bool(0.5) {
            resize(harness, id, &mut rng);
        }
        let kind = if rng.random_bool(0.6) { FaultKind::Crash } else { FaultKind::Operation };
        let target = Target::Node;
        let lasts_us = rng.random_range(5_000_000..15_000_000);
        harness.inject(&PlannedFault { at_us: 0, lasts_us, kind, target, seed: seed.nth(number) });
        harness.run_for(Duration::from_millis(rng.random_range(3_000..9_000)))?;
    }
    recent.set();
    // Recovery needs room for all replicas.
    for id in harness.world.node_ids() {
        harness.world.node(id).machine().device.limit_logs(None);
    }
    // A node reports a disk that was full as such for a while, and takes no new replicas until then.
    harness.run_for(Duration::from_secs(30))
}

/// Starts a producer of records of about 8 KiB for the topic with this number, and returns its stop signal.
fn write(harness: &mut Harness<'_>, topic: usize, pause: Duration) -> Signal {
    let topic = &harness.plan.topics[topic];
    let plan = ProducerPlan {
        bootstrap: harness.world.bootstrap(),
        topic: topic.name.clone(),
        partitions: topic.settings.partitions,
        acks: Acks::All,
        idempotent: true,
        compression: Compression::None,
        pause,
        burst: 1,
        value_bytes: 16 << 10,
        clock_off_ms: None,
        kind: TopicKind::Plain,
    };
    let name = format!("producer-bulk-{}", topic.name);
    let stop = Signal::default();
    let stopped = stop.clone();
    let code = async move |world| produce(world, plan.clone(), stopped.clone()).await;
    harness.world.add_client(&name, software(code));
    stop
}

/// Gives a disk room for some of the copies that may come. Returns the size.
fn resize(harness: &mut Harness<'_>, id: u64, rng: &mut StdRng) -> u64 {
    let used = |id: &u64| harness.world.node(*id).machine().device.log_bytes();
    let fullest = harness.world.node_ids().iter().map(used).max().unwrap_or(0);
    // The controller leaves a quarter more than the headroom.
    let room = HEADROOM * 5 / 4 + rng.random_range(0..=fullest * 2 / 3);
    let size = used(&id) + room;
    let reserve = harness.world.node(id).config().disk_reserved_bytes;
    harness.world.node(id).machine().device.limit_logs(Some(reserve + size));
    harness.injector.record_condition(
        &harness.world,
        FaultKind::SmallDisk,
        &format!("node-{id}, {room} bytes left"),
    );
    size
}

/// Sizes all disks, makes the cluster want copies, and checks those that it starts.
fn check_reservations(harness: &mut Harness<'_>, rng: &mut StdRng) -> Result<(), Failure> {
    let nodes = harness.world.node_ids();
    let mut sizes: BTreeMap<u64, u64> = nodes.iter().map(|id| (*id, resize(harness, *id, rng))).collect();
    let mut reservations = SpaceReservations::default();
    let mut watch = |harness: &mut Harness<'_>, sizes: &BTreeMap<u64, u64>, millis: u64| {
        let until_us = harness.world.now_us() + millis * 1_000;
        while harness.world.now_us() < until_us {
            sample(harness, sizes, &mut reservations)?;
            harness.run_for(SAMPLE_EVERY)?;
        }
        Ok::<(), Failure>(())
    };
    // The controller learns of the sizes.
    watch(harness, &sizes, 2_000)?;
    // A controller that is drained or dies leaves the copies to a successor, which knows no disk yet.
    let any = *nodes.choose(rng).expect("there are nodes");
    let node = harness.controller().filter(|_| rng.random_bool(0.4)).unwrap_or(any);
    let variant = rng.random_range(0..4);
    match variant {
        0 => drop(harness.commands.submit(AdminCommand::Drain { node, leaders_only: false })),
        1 => {
            let topic = harness.plan.topics[0].name.clone();
            harness.commands.submit(AdminCommand::SetReplication { topic, replicas: 4 });
        }
        _ => {
            harness.crash(node);
            watch(harness, &sizes, 3_500)?;
        }
    }
    watch(harness, &sizes, rng.random_range(100..3_000))?;
    // Other programs take the space of one disk, perhaps in the middle of a copy. They leave the headroom.
    if rng.random_bool(0.5) {
        let id = *nodes.choose(rng).expect("there are nodes");
        let device = &harness.world.node(id).machine().device;
        let reserve = harness.world.node(id).config().disk_reserved_bytes;
        let size = sizes[&id].min(device.log_bytes() + HEADROOM);
        device.limit_logs(Some(reserve + size));
        // The reservations for this disk were valid when they were made.
        sizes.remove(&id);
    }
    watch(harness, &sizes, 4_000)?;
    match variant {
        0 => harness.carry_out(AdminCommand::Undrain { node })?,
        1 => {}
        _ => harness.start_in(node, Duration::from_millis(rng.random_range(0..10_000))),
    }
    Ok(())
}

/// Passes all logs and the free space of the disks in `sizes` to the invariant. The others count as unlimited.
fn sample(
    harness: &Harness<'_>,
    sizes: &BTreeMap<u64, u64>,
    reservations: &mut SpaceReservations,
) -> Result<(), Failure> {
    let image = harness.agreed();
    let directory = |tp: &Tp| format!("{:032x}-{}", image.topics[&tp.topic].id, tp.partition);
    let directories: BTreeMap<String, &Tp> = image.partitions.keys().map(|tp| (directory(tp), tp)).collect();
    let disk_use = |id: u64| {
        let size = sizes.get(&id).map_or(i64::from(i32::MAX), |size| *size as i64);
        let mut disk = DiskUse { free: size, logs: BTreeMap::new() };
        for (path, bytes) in harness.world.node(id).machine().device.segments() {
            disk.free -= bytes as i64;
            let name = path.parent().and_then(|log| log.strip_prefix("/data/logs").ok()?.to_str());
            if let Some(tp) = name.and_then(|name| directories.get(name)) {
                *disk.logs.entry((*tp).clone()).or_default() += bytes as i64;
            }
        }
        (id, disk)
    };
    let disks = harness.world.node_ids().into_iter().map(disk_use).collect();
    let replicas = harness.world.views().values().flat_map(|view| view.replicas.iter());
    let is_compacted = |tp: &Tp| image.topics[&tp.topic].compacted;
    let shrinking: BTreeSet<Tp> = replicas
        .filter(|(tp, replica)| replica.log_start > 0 || is_compacted(tp))
        .map(|(tp, _)| tp.clone())
        .collect();
    reservations.observe(harness.world.now_us(), &image, &disks, &shrinking).map_err(Failure::Safety)
}
