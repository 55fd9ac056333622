//! Scenarios in which damage leaves good copies that a careless broker would delete.

use super::Scenario;
use super::common::{first_partition, get_trio, ms, nodes_except, not_provoked, seconds, set, small_cluster};
use crate::copies::scan;
use crate::faults::damage::{Corruption, FileDamage};
use crate::harness::Harness;
use crate::run_plan::{RunPlan, compacted};
use crate::workload::admin::AdminCommand;
use crate::world::Failure;
use strandline_storage::disk::sim::UnsyncedData;

const SECTOR: usize = 512;

pub const SHORT_REPLICA: Scenario = Scenario {
    name: "short-replica",
    hazard: 71,
    about: "all nodes lose power, and one has lost its last synced writes; it returns first, second or last",
    setup: |plan| small_cluster(plan, 3, 3),
    script: |harness| (0..3).try_for_each(|place| short_replica(harness, place)),
};

fn short_replica(harness: &mut Harness<'_>, place: usize) -> Result<(), Failure> {
    harness.settle()?;
    let (short, ..) = get_trio(harness, &first_partition())?;
    shorten_in_outage(harness, short, harness.world.node_ids())?;
    let mut order = nodes_except(harness, &[short]);
    order.insert(place, short);
    for id in order {
        harness.start(id);
        harness.run_for(ms(700))?;
    }
    Ok(())
}

/// Lets `nodes` lose power, and `short` its last acknowledged records.
fn shorten_in_outage(harness: &mut Harness<'_>, short: u64, nodes: Vec<u64>) -> Result<(), Failure> {
    let earlier = harness.world.node(short).machine().disk.fork(0);
    acknowledge(harness, 20)?;
    for id in nodes {
        harness.lose_power(id, UnsyncedData::Lost);
    }
    for (path, _) in harness.world.node(short).machine().disk.files() {
        if let Some(older) =
            earlier.peek(&path).filter(|_| path.extension().is_some_and(|it| it == "journal"))
        {
            damage(harness, short, &FileDamage { path, change: Corruption::Revert(older) });
        }
    }
    Ok(())
}

pub const LATE_NODE: Scenario = Scenario {
    name: "late-node",
    hazard: 71,
    about: "all nodes are killed; one stays down, and another has a bad sector in its last journal write",
    setup: |plan| {
        small_cluster(plan, 3, 3);
        plan.topics.push(compacted(plan.topics[0].settings));
    },
    script: late_node,
};

fn late_node(harness: &mut Harness<'_>) -> Result<(), Failure> {
    harness.settle()?;
    acknowledge(harness, 20)?;
    let (good, damaged, late) = get_trio(harness, &first_partition())?;
    for id in [good, damaged, late] {
        harness.crash(id);
    }
    let disk = &harness.world.node(damaged).machine().disk;
    let (path, end) = disk.last_write(".journal").ok_or_else(|| not_provoked("a journal"))?;
    let batches = scan::batches((0, 0), &disk.peek(&path).unwrap_or_default()[..end as usize]);
    let (_, bytes) = batches.last().ok_or_else(|| not_provoked("a batch in the journal"))?;
    let change = Corruption::Zero { at: bytes.start / SECTOR * SECTOR, len: SECTOR };
    damage(harness, damaged, &FileDamage { path, change });
    harness.start(good);
    harness.start(damaged);
    harness.require(seconds(20), "the metadata", |harness| {
        harness.agreed().partitions.contains_key(&first_partition())
    })?;
    // At most `crash.election.wait.ms` pass until the good replica leads.
    let acknowledged = harness.work.acknowledged;
    harness.until(seconds(45), "the undamaged replica does not lead", |harness| {
        let partition = harness.partition(&first_partition());
        let is_served = partition.isr == [good, damaged].into() && harness.work.acknowledged > acknowledged;
        if is_served { Ok(()) } else { Err(format!("{partition:?}")) }
    })?;
    harness.start(late);
    Ok(())
}

pub const DRAINED_COPY: Scenario = Scenario {
    name: "drained-copy",
    hazard: 71,
    about: "two in-sync replicas lose power, one is short, and the other is drained before it returns",
    setup: |plan| small_cluster(plan, 4, 1),
    script: drained_copy,
};

fn drained_copy(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let tp = first_partition();
    let (short, good, stale) = get_trio(harness, &tp)?;
    harness.crash(stale);
    harness.require(seconds(20), "a smaller ISR", |harness| harness.partition(&tp).isr.len() == 2)?;
    shorten_in_outage(harness, short, vec![short, good])?;
    harness.start(short);
    harness.start(stale);
    harness.require(seconds(20), "an empty ISR", |harness| harness.partition(&tp).isr.is_empty())?;
    let drain = harness.commands.submit(AdminCommand::Drain { node: good, leaders_only: false });
    harness.require(seconds(15), "the drain", |harness| {
        matches!(harness.commands.result(drain), Some(Ok(())))
    })?;
    harness.run_for(seconds(3))?;
    harness.start(good);
    harness.commands.submit(AdminCommand::Undrain { node: good });
    Ok(())
}

pub const SCATTERED_DAMAGE: Scenario = Scenario {
    name: "scattered-damage",
    hazard: 72,
    about: "each replica has a bad bit in another record",
    setup: |plan| small_segments(plan, 3),
    script: |harness| {
        acknowledge(harness, 200)?;
        (1..=3).try_for_each(|id| flip_batch(harness, id, 3 * id as usize))?;
        harness.await_repairs()
    },
};

pub const ONLY_COPY: Scenario = Scenario {
    name: "only-copy",
    hazard: 72,
    about: "a single node has a bad bit in an old record; writes go on before anybody accepts that loss",
    setup: |plan| small_segments(plan, 1),
    script: |harness| {
        acknowledge(harness, 200)?;
        flip_batch(harness, 1, 3)?;
        // The scrub finds it meanwhile.
        harness.run_for(seconds(4))?;
        acknowledge(harness, 20)
    },
};

pub const BAD_JOURNAL_COPY: Scenario = Scenario {
    name: "bad-journal-copy",
    hazard: 73,
    about: "a single node is killed, and the journal's copy of a batch is damaged while its segment is intact",
    setup: |plan| small_cluster(plan, 1, 1),
    script: bad_journal_copy,
};

fn bad_journal_copy(harness: &mut Harness<'_>) -> Result<(), Failure> {
    acknowledge(harness, 50)?;
    harness.crash(1);
    let disk = &harness.world.node(1).machine().disk;
    let (path, end) = disk.last_write(".journal").ok_or_else(|| not_provoked("a journal"))?;
    let batches = scan::batches((0, 0), &disk.peek(&path).unwrap_or_default()[..end as usize]);
    let (_, bytes) = batches.get(batches.len() / 2).ok_or_else(|| not_provoked("a batch in the journal"))?;
    damage(harness, 1, &FileDamage { path, change: Corruption::Flip { at: bytes.end - 1, bit: 0 } });
    Ok(())
}

fn small_segments(plan: &mut RunPlan, nodes: usize) {
    small_cluster(plan, nodes, 1);
    set(&mut plan.topics[0], "segment.bytes", "8192");
}

/// Waits for this many further acknowledgements.
pub(super) fn acknowledge(harness: &mut Harness<'_>, records: u64) -> Result<(), Failure> {
    let wanted = harness.work.acknowledged + records;
    harness.until(seconds(20), "writes did not go on", |harness| match harness.work.acknowledged {
        done if done >= wanted => Ok(()),
        done => Err(format!("{done} of {wanted} records are acknowledged")),
    })
}

/// Flips a bit in the `nth` batch of a node's only log.
pub(super) fn flip_batch(harness: &mut Harness<'_>, id: u64, nth: usize) -> Result<(), Failure> {
    let batches = scan::in_segments(&harness.world.node(id).machine().disk, |_| true);
    let (_, path, bytes) = batches.into_iter().nth(nth).ok_or_else(|| not_provoked("enough batches"))?;
    damage(harness, id, &FileDamage { path, change: Corruption::Flip { at: bytes.end - 1, bit: 0 } });
    Ok(())
}

pub(super) fn damage(harness: &mut Harness<'_>, id: u64, damage: &FileDamage) {
    harness.injector.damage_file(&mut harness.world, id, damage);
}
