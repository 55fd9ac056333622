//! Machines boot before a volume is attached, so their nodes start with an empty directory in its place. The volume
//! is back at a later start.
//!
//! A node must refuse such a start. The invariants check the rest: no record is lost (I1), and no replica counts as
//! damaged (I17).

use super::Condition;
use crate::faults::FaultKind;
use crate::faults::inject::MissingVolume;
use crate::harness::Harness;
use crate::invariants::Violation;
use crate::seeds::Seed;
use crate::world::{Failure, NodeState};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use std::path::Path;
use std::time::Duration;
use strandline_storage::disk::Disk;
use strandline_storage::disk::sim::UnsyncedData;

pub const MISSING_VOLUME: Condition = Condition {
    name: "missing-volume",
    about: "one, several or all nodes start without the volume of their logs, journal or data directory",
    script,
    ..Condition::NONE
};

const DATA: &str = "/data";
const PARTS: [&str; 2] = ["/data/logs", "/data/journal"];
/// Number of nodes that form the cluster.
const FOUNDERS: u64 = 3;

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.rng();
    let whole_directories = rng.random_bool(0.3);
    if whole_directories {
        // Only the others can tell a node that its directory is not the right one. They cannot once they have
        // removed that node, or have an empty disk themselves.
        harness.schedule.retain(|fault| !matches!(fault.kind, FaultKind::Membership | FaultKind::WipedDisk));
    }
    for _ in 0..rng.random_range(1..=3) {
        harness.run_for(Duration::from_millis(rng.random_range(1_000..12_000)))?;
        let mut nodes = harness.world.node_ids();
        nodes.shuffle(&mut rng);
        let count = [1, rng.random_range(1..=nodes.len()), nodes.len()][rng.random_range(0..3)];
        // Founders that are all empty form a new cluster, as they are told to.
        let witness = rng.random_range(1..=FOUNDERS);
        let mount_point = |id: &u64| {
            let part = *PARTS.choose(&mut rng).expect("it is not empty");
            (*id, Path::new(if whole_directories && *id != witness { DATA } else { part }))
        };
        let booting = nodes[..count].iter().map(mount_point).collect();
        boot_without(harness, booting, &mut rng)?;
    }
    Ok(())
}

/// Takes these nodes down, lets them start without their volumes for some seconds, and mounts the volumes again.
fn boot_without(
    harness: &mut Harness<'_>,
    mut booting: Vec<(u64, &'static Path)>,
    rng: &mut StdRng,
) -> Result<(), Failure> {
    let how = rng.random_range(0..3);
    for (id, _) in &booting {
        match how {
            _ if !harness.world.node(*id).is_up() => {}
            0 => harness.world.stop(*id),
            1 => harness.crash(*id),
            _ => harness.lose_power(*id, UnsyncedData::Random),
        }
    }
    let mut missing: Vec<(MissingVolume, u64)> = Vec::new();
    let until_us = harness.world.now_us() + rng.random_range(1_500_000..7_000_000);
    while harness.world.now_us() < until_us {
        for (id, mount_point) in
            booting.extract_if(.., |(id, _)| !harness.world.node(*id).is_up()).collect::<Vec<_>>()
        {
            // A node whose disk was just wiped has no files that could be missing.
            if harness.world.node(id).machine().disk.exists(Path::new("/data/checkpoint")).is_ok_and(|is| is)
            {
                let volume = harness.injector.unmount(&harness.world, id, mount_point);
                missing.push((volume, harness.world.node(id).lives()));
            }
            harness.start_in(id, Duration::from_millis(rng.random_range(0..1_000)));
        }
        harness.step()?;
        for (volume, lives) in &missing {
            if harness.world.node(volume.node).lives() > *lives && !volume.is_gone(&harness.world) {
                check_refusal(harness, volume)?;
            }
        }
    }
    for (volume, _) in &missing {
        if harness.world.node(volume.node).is_up() {
            harness.crash(volume.node);
        }
        harness.injector.mount(&harness.world, volume);
        harness.start_in(volume.node, Duration::from_millis(rng.random_range(0..2_000)));
    }
    Ok(())
}

/// Checks that a node does not register without its volume, and that it names a missing part of its directory.
fn check_refusal(harness: &Harness<'_>, volume: &MissingVolume) -> Result<(), Failure> {
    let id = volume.node;
    let path = volume.mount_point.display().to_string();
    let is_registered = harness.world.views().get(&id).is_some_and(|view| view.broker_epoch.is_some());
    let what = match harness.world.node(id).state() {
        _ if is_registered => format!("node {id} has registered without its volume {path}"),
        NodeState::Ended(Some(why)) if path != DATA && !(why.contains(&path) && why.contains("mount")) => {
            format!("node {id} lacks its volume {path}, but says: {why}")
        }
        _ => return Ok(()),
    };
    Err(Failure::Safety(Violation { invariant: "I17-integrity", what }))
}
