//! Scenarios in which bits flip in stored files.

use super::Scenario;
use super::common::{
    files, first_partition, get_trio, incompressible_values, ms, nodes_except, not_provoked, seconds,
    small_cluster,
};
use super::copies::{acknowledge, damage, flip_batch};
use super::raft::start_storm;
use crate::copies::scan;
use crate::faults::damage::{Corruption, FileDamage};
use crate::harness::Harness;
use crate::harness::controls::host;
use crate::history::{Acks, Tp};
use crate::invariants::Violation;
use crate::run_plan::RunPlan;
use crate::workload::admin::AdminCommand;
use crate::world::Failure;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::collections::BTreeMap;
use std::path::PathBuf;
use strandline_storage::disk::Disk;
use strandline_storage::disk::sim::UnsyncedData;

pub const BIT_ROT: Scenario = Scenario {
    name: "bit-rot",
    hazard: 36,
    about: "bits flip in old segments of a replica: the node must notice it and repair the \
        replica from the others",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 1);
        plan.overrides.node = |config| {
            super::common::no_auto_rebalance(config);
            config.scrub_bytes_per_second = 16 << 20;
        };
    },
    script: |harness| harness.provoke(3, "a damaged replica was repaired", bit_rot),
};

fn bit_rot(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, second, _) = get_trio(harness, &tp)?;
    let mut rng = harness.world.seed().fork("play").nth(harness.world.now_us()).rng();
    let id = *[leader, second].choose(&mut rng).expect("there are two");
    if !harness.wait(seconds(30), |harness| files(harness, id, "log").len() > 3)? {
        return Ok(false);
    }
    let oldest = files(harness, id, "log")[0].display().to_string();
    if harness.rot(id, &oldest, 3) == 0 {
        return Ok(false);
    }
    // The repair must last, whichever other changes of the topic the replica learns meanwhile.
    let stop = start_storm(harness);
    let controller = harness.controller().filter(|controller| *controller != id);
    let slow = controller.map(|to| harness.slow_link(&host(id), &host(to), ms(100)));
    harness.await_repairs()?;
    harness.run_for(ms(500))?;
    stop.set();
    slow.into_iter().for_each(|slow| harness.repair(slow));
    Ok(true)
}

pub const ROTTEN_READ: Scenario = Scenario {
    name: "rotten-read",
    hazard: 36,
    about: "a consumer asks for a damaged batch before the scrub has found it",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 1);
        plan.overrides.node = |config| {
            super::common::no_auto_rebalance(config);
            (config.scrub_bytes_per_second, config.tail_cache_bytes) = (1 << 10, 1 << 10);
        };
    },
    script: rotten_read,
};

fn rotten_read(harness: &mut Harness<'_>) -> Result<(), Failure> {
    acknowledge(harness, 200)?;
    let (leader, ..) = get_trio(harness, &first_partition())?;
    flip_batch(harness, leader, 3)?;
    // After a restart, the reader begins at the log start.
    let down = harness.crash_client("reader-0");
    harness.repair_in(down, ms(10));
    harness.await_repairs()
}

pub const JOURNAL_ROT: Scenario = Scenario {
    name: "journal-rot",
    hazard: 36,
    about: "all nodes lose power; one whose journal is damaged is the only replica of a partition that returns",
    setup: |plan: &mut RunPlan| {
        // Five nodes: the two without this partition can restore the metadata quorum.
        small_cluster(plan, 5, 12);
        // Records span several blocks, so that damage can be aimed at parts of them.
        plan.overrides.producer = |_, plan| {
            plan.acks = Acks::All;
            incompressible_values(plan, 9_000);
        };
    },
    script: |harness| harness.provoke(6, "a replica with a damaged journal returned first", journal_rot),
};

fn journal_rot(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    const BLOCK: u64 = 4096;
    let tp = first_partition();
    let (_, one, _) = get_trio(harness, &tp)?;
    let trio = harness.partition(&tp).replicas.clone();
    // Waits for this replica's last record, followed by so much other data that the damage cannot look like
    // the torn end of the journal.
    let mut flushed = 0;
    let mut file = PathBuf::new();
    let mut end = 0;
    let has_moved_on = |harness: &Harness<'_>| {
        let written = harness.world.node(one).machine().disk.last_write(".journal");
        let (Some(at), Some(written)) = (harness.replica(one, &tp), written) else { return false };
        if at.flushed_end != flushed || written.0 != file {
            (flushed, (file, end)) = (at.flushed_end, written);
            return false;
        }
        end > 16 * BLOCK && written.1 >= end + 8 * BLOCK
    };
    if !harness.wait(seconds(30), has_moved_on)? {
        return Ok(false);
    }
    for id in harness.world.node_ids() {
        // After a mere crash, the segments would still have the records.
        harness.lose_power(id, UnsyncedData::Lost);
    }
    // Damages either the headers of journal groups, so that they seem to be missing, or their contents.
    let mut rng = harness.world.seed().fork("play").nth(harness.world.now_us()).rng();
    let within = if rng.random_bool(0.5) { 8 } else { 3_000 };
    let rotten: Vec<u64> = (1..=16).map(|back| end - back * BLOCK + within).collect();
    harness.rot_places(one, &file, &rotten);
    harness.start(one);
    for id in nodes_except(harness, &trio) {
        harness.start(id);
    }
    let is_damaged = |harness: &Harness<'_>| harness.replica(one, &tp).is_some_and(|at| at.reports_damage());
    let is_found = harness.wait(seconds(10), is_damaged)?;
    harness.run_for(seconds(5))?;
    for id in trio {
        harness.start(id);
    }
    Ok(is_found)
}

pub const SILENT_LOSS: Scenario = Scenario {
    name: "silent-loss",
    hazard: 36,
    about: "a single node loses power, and the last batch of a log is damaged in the middle of the journal: no \
        other replica can reveal the loss, so recovery must report it",
    setup: |plan| small_cluster(plan, 1, 4),
    script: |harness| {
        [GroupPart::Payload, GroupPart::Header].into_iter().try_for_each(|part| {
            harness.provoke(4, "a log lost its last batch", |harness| silent_loss(harness, part))
        })
    },
};

/// The part of a journal group that is damaged.
#[derive(Clone, Copy, Debug)]
enum GroupPart {
    Header,
    Payload,
}

fn silent_loss(harness: &mut Harness<'_>, part: GroupPart) -> Result<bool, Failure> {
    acknowledge(harness, 50)?;
    harness.lose_power(1, UnsyncedData::Lost);
    let Some((tp, flip)) = aim_at_last_batch(harness, part) else { return Ok(false) };
    damage(harness, 1, &flip);
    harness.start(1);
    if harness.wait(seconds(5), |harness| harness.replica(1, &tp).is_some_and(|at| at.reports_damage()))? {
        return Ok(true);
    }
    let what = format!("{tp} has lost its last batch ({part:?}, {flip}), but node 1 reports no damage");
    Err(Failure::Safety(Violation { invariant: "I1-durability", what }))
}

/// Chooses a log of node 1 whose last batch is only in the journal, and a bit whose flip destroys that batch.
fn aim_at_last_batch(harness: &Harness<'_>, part: GroupPart) -> Option<(Tp, FileDamage)> {
    let disk = &harness.world.node(1).machine().disk;
    let mut last: BTreeMap<_, _> = scan::in_journal(disk).into_iter().map(|it| (it.log, it)).collect();
    let synced = scan::in_segments(disk, |_| true);
    last.retain(|log, batch| synced.iter().all(|(it, ..)| it.log != *log || it.end <= batch.base));
    files(harness, 1, "journal").into_iter().find_map(|path| {
        let journal = disk.peek(&path)?;
        let groups = scan::groups(&journal);
        let stored = last
            .values()
            .filter_map(|batch| scan::batches(batch.log, &journal).into_iter().find(|(it, _)| it == batch));
        let (batch, bytes) = stored.min_by_key(|(_, bytes)| bytes.start)?;
        let (start, generation) = *groups.iter().rfind(|(start, _)| *start < bytes.start)?;
        // Without later groups, the damage would correctly be treated as a torn write.
        groups.iter().filter(|later| later.0 > start && later.1 == generation).nth(1)?;
        let at = match part {
            GroupPart::Header => start + 4,
            GroupPart::Payload => bytes.end - 1,
        };
        let flip = FileDamage { path, change: Corruption::Flip { at, bit: 0 } };
        Some((harness.world.copies().name(batch.log)?, flip))
    })
}

pub const INDEX_LOST: Scenario = Scenario {
    name: "index-lost",
    hazard: 39,
    about: "index files are damaged and one is missing; their node must serve all reads, also of old records",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 1);
        // Readers seek back now and then, which uses the indexes.
        plan.readers = 6;
    },
    script: index_lost,
};

fn index_lost(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let tp = first_partition();
    let preferred = harness.partition(&tp).replicas[0];
    harness
        .require(seconds(40), "there were indexes", |harness| files(harness, preferred, "index").len() > 3)?;
    harness.settle()?;
    harness.crash(preferred);
    let indexes = files(harness, preferred, "index");
    let lost = indexes.last().ok_or_else(|| not_provoked("an index"))?;
    if harness.world.node(preferred).machine().disk.remove_file(lost).is_err() {
        return Err(not_provoked("there was no index to lose"));
    }
    for index in &indexes[..indexes.len() - 1] {
        // Only two flipped bits, so that the file still looks like an index.
        harness.rot(preferred, &index.display().to_string(), 2);
    }
    harness.start(preferred);
    harness.require(seconds(30), "it was in sync again", |harness| {
        harness.partition(&tp).isr.contains(&preferred)
    })?;
    harness.settle()?;
    harness.commands.submit(AdminCommand::ElectPreferred { tp: tp.clone() });
    harness
        .require(seconds(20), "it served all reads", |harness| harness.leader_of(&tp) == Some(preferred))?;
    harness.run_for(seconds(8))
}
