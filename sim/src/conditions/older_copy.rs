//! A node's data directory comes back as an older copy: a snapshot of its volume, or files that were copied while it
//! ran or was stopped. The node must get back in sync without an operator.
//!
//! The usual faults happen before and after, but not from the loss of the disk until the node is back. That avoids a
//! known limitation (recovering.md): a copy that reaches no node with newer metadata for seconds may help to elect a
//! leader without committed entries. So one voter that has run without a break always responds to the restored node,
//! and the metadata has always changed since the copy was taken.

use super::Condition;
use crate::faults::FaultKind;
use crate::harness::Harness;
use crate::harness::controls::host;
use crate::seeds::Seed;
use crate::workload::admin::AdminCommand;
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::io;
use std::path::Path;
use std::time::Duration;
use strandline_storage::disk::{Disk, SimDisk};

pub const OLDER_COPY: Condition = Condition {
    name: "older-copy",
    about: "a node's data directory comes back as an older copy",
    script,
    ..Condition::NONE
};

/// Time for all nodes to learn from their heartbeats how much metadata each has.
const HEARTBEATS: Duration = Duration::from_secs(2);

/// A copy of a node's disk.
struct DiskSnapshot {
    node: u64,
    disk: SimDisk,
    /// Its Raft log ends at this index at the latest.
    last_index: u64,
    /// Voters of its membership, as a bit set.
    voters: u64,
    /// Number of times that the node's disk had been replaced.
    wipes: u64,
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.rng();
    // One node loses its data, and it is this one. A membership change may empty a disk too.
    harness.schedule.retain(|fault| !fault.kind.destroys() && fault.kind != FaultKind::Membership);
    harness.run_for(Duration::from_millis(rng.random_range(0..15_000)))?;
    let Some(mut snapshot) = take_snapshot(harness, &mut rng)? else { return Ok(()) };
    harness.run_for(Duration::from_millis(rng.random_range(0..8_000)))?;
    harness.without_faults(|harness| {
        harness.heal();
        harness.converge()?;
        // Moves that were still queued would change the cluster under the copy.
        harness.until(Duration::from_secs(120), "the operator's commands did not end", |harness| {
            harness.commands.is_empty().then_some(()).ok_or("some still wait".to_owned())
        })?;
        // A replacement that began before this script has retired the directory, and the cluster must refuse it.
        if wipes(harness, snapshot.node) != snapshot.wipes {
            let Some(newer) = take_snapshot(harness, &mut rng)? else { return Ok(()) };
            snapshot = newer;
            harness.heal();
            harness.converge()?;
        }
        outdate(harness, &snapshot)?;
        harness.run_for(HEARTBEATS)?;
        harness.converge()?;
        restore(harness, &snapshot, &mut rng)
    })
}

/// Copies the disk of the metadata leader or of any node. `None` if that node did not run for a long time.
fn take_snapshot(harness: &mut Harness<'_>, rng: &mut StdRng) -> Result<Option<DiskSnapshot>, Failure> {
    let any = *harness.world.node_ids().choose(rng).expect("there are nodes");
    let node = harness.controller().filter(|_| rng.random_bool(0.4)).unwrap_or(any);
    let raft = |harness: &Harness<'_>| harness.world.views().get(&node).map(|view| view.raft);
    if !harness.wait(Duration::from_secs(20), |harness| raft(harness).is_some())? {
        return Ok(None);
    }
    let mut seen = raft(harness).expect("the node runs");
    if rng.random_bool(0.25) {
        harness.world.stop(node);
        harness.wait(Duration::from_secs(10), |harness| {
            seen = raft(harness).unwrap_or(seen);
            !harness.world.node(node).is_up()
        })?;
    }
    let disk = harness.world.node(node).machine().disk.fork(rng.random());
    disk.set_capacity(None);
    disk.heal();
    // A snapshot of the volume lacks what the kernel has not written yet.
    if rng.random_bool(0.5) {
        disk.power_loss();
    }
    harness.world.trace().note(&host(node), format_args!("its disk is copied"));
    // A process that was killed has not shown the entries of its last step, but their leader has.
    let last_index = harness.world.views().values().map(|view| view.raft.last).fold(seen.last, u64::max) + 2;
    Ok(Some(DiskSnapshot { node, disk, last_index, voters: seen.voters, wipes: wipes(harness, node) }))
}

fn wipes(harness: &Harness<'_>, node: u64) -> u64 {
    harness.world.node(node).machine().disk.counters().wipes
}

/// Changes the metadata until the node has committed more than its copy holds.
fn outdate(harness: &mut Harness<'_>, snapshot: &DiskSnapshot) -> Result<(), Failure> {
    let topic = &harness.plan.topics[0];
    let change = AdminCommand::AlterTopic { name: topic.name.clone(), set: topic.configs.clone() };
    harness.until(Duration::from_secs(60), "the metadata did not change", |harness| {
        let committed = harness.world.views().get(&snapshot.node).map_or(0, |view| view.raft.committed);
        if committed > snapshot.last_index {
            return Ok(());
        }
        if harness.commands.is_empty() {
            harness.commands.submit(change.clone());
        }
        Err(format!("node {} has committed index {committed}", snapshot.node))
    })
}

/// Replaces the node's disk by the copy, starts the node, and waits until it is in sync.
fn restore(harness: &mut Harness<'_>, snapshot: &DiskSnapshot, rng: &mut StdRng) -> Result<(), Failure> {
    let node = snapshot.node;
    let voters = snapshot.voters & harness.world.views()[&node].raft.voters;
    let others: Vec<u64> = harness.world.node_ids().into_iter().filter(|id| *id != node).collect();
    let witnesses: Vec<u64> = others.iter().copied().filter(|id| voters & (1 << id) != 0).collect();
    harness.crash(node);
    harness.world.wipe(node);
    let disk = &harness.world.node(node).machine().disk;
    copy(&snapshot.disk, disk, Path::new("/data")).expect("all faults of the disk have ended");
    disk.take_latency();
    harness.injector.record_condition(&harness.world, FaultKind::OlderCopy, &host(node));

    let mut cuts = Vec::new();
    if rng.random_bool(0.5) {
        // No other node has noticed its absence yet.
        harness.run_for(Duration::from_millis(rng.random_range(0..2_000)))?;
    } else {
        // Other nodes fail only when it has left every ISR, so that no partition depends on the lost disk.
        let has_left =
            |harness: &Harness<'_>| harness.agreed().partitions.values().all(|p| !p.isr.contains(&node));
        let witness =
            harness.wait(Duration::from_secs(15), has_left)?.then(|| witnesses.choose(rng)).flatten();
        for other in others.iter().filter(|other| witness.is_some_and(|witness| witness != *other)) {
            match rng.random_range(0..5) {
                0 => {
                    harness.crash(*other);
                    harness.start_in(*other, Duration::from_millis(rng.random_range(0..3_000)));
                }
                1 => cuts.push(harness.cut(&[host(node)], &[host(*other)])),
                _ => {}
            }
        }
        harness.run_for(Duration::from_millis(rng.random_range(0..1_000)))?;
    }
    harness.start(node);
    // The node must not forget what it has learnt about its copy.
    if rng.random_bool(0.5) {
        harness.run_for(Duration::from_millis(rng.random_range(0..1_000)))?;
        harness.crash(node);
        harness.start(node);
    }
    harness.run_for(Duration::from_millis(rng.random_range(0..8_000)))?;
    cuts.into_iter().for_each(|cut| harness.repair(cut));
    harness.converge()
}

fn copy(from: &SimDisk, to: &SimDisk, directory: &Path) -> io::Result<()> {
    to.create_dir_all(directory)?;
    for entry in from.read_dir(directory)? {
        match entry.is_dir {
            true => copy(from, to, &entry.path)?,
            false => to.write_file_atomically(&entry.path, &from.read_file(&entry.path, u64::MAX)?)?,
        }
    }
    Ok(())
}
