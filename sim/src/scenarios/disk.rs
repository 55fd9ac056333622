//! Scenarios with torn writes, disk errors, full disks and slow disks.

use super::Scenario;
use super::common::{
    files, first_partition, get_trio, incompressible_values, is_back, ms, not_provoked, seconds, set,
    short_replica_lag, small_cluster,
};
use crate::copies::scan;
use crate::faults::FaultKind;
use crate::harness::Harness;
use crate::history::Acks;
use crate::invariants::Violation;
use crate::run_plan::RunPlan;
use crate::world::Failure;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::time::Duration;
use strandline_storage::CommitMode;
use strandline_storage::disk::sim::{SimFault, SimOp, UnsyncedData};

pub const TORN_WRITE: Scenario = Scenario {
    name: "torn-write",
    hazard: 35,
    about: "machines lose power during writes, and any part of the unsynced data survives; at the end all \
        machines at once",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 2);
        // Writes span several pages, so that a power loss can keep the start of one without its end.
        plan.overrides.producer = |_, plan| {
            plan.acks = Acks::All;
            incompressible_values(plan, 6_000);
        };
    },
    script: torn_write,
};

pub const TORN_BULK: Scenario = Scenario {
    name: "torn-bulk",
    hazard: 35,
    about: "machines lose power while bulk is synced in its segments, and other batches pass it in the journal",
    setup: |plan: &mut RunPlan| {
        (TORN_WRITE.setup)(plan);
        plan.commit_mode = CommitMode::Alternating;
    },
    script: |harness| lose_power_at(harness, &["/logs/", "/journal/", "/logs/", "", "/journal/", "/logs/"]),
};

pub const TORN_SEGMENT: Scenario = Scenario {
    name: "torn-segment",
    hazard: 35,
    about: "the same with topics that acknowledge before the fsync: segments are torn instead of the journal",
    setup: |plan: &mut RunPlan| {
        (TORN_WRITE.setup)(plan);
        flush_later(plan);
    },
    script: |harness| lose_power_at(harness, &["/logs/", "", "/logs/", "", "/logs/", "", "/logs/", ""]),
};

/// Acknowledges records before they are on disk.
fn flush_later(plan: &mut RunPlan) {
    set(&mut plan.topics[0], "flush", "interval");
    super::common::unclean_elections(plan);
    plan.topics[0].settings.flush_ack = false;
}

fn torn_write(harness: &mut Harness<'_>) -> Result<(), Failure> {
    lose_power_at(harness, &["/journal/", "", "/journal/", "/raft/", "/journal/", "", "/journal/", "/logs/"])
}

/// Cuts the power of one machine after another while it writes at these places, then of all at once.
fn lose_power_at(harness: &mut Harness<'_>, places: &[&str]) -> Result<(), Failure> {
    let mut rng = harness.world.seed().fork("play").rng();
    for place in places {
        harness.settle()?;
        let id = *harness.world.node_ids().choose(&mut rng).expect("there are three");
        lose_power_amid(harness, &[id], (place, rng.random_range(0..6)))?;
    }
    harness.settle()?;
    lose_power_amid(harness, &harness.world.node_ids(), ("", rng.random_range(0..4)))
}

/// Cuts the power of these machines during a later disk operation at `point`.
fn lose_power_amid(harness: &mut Harness<'_>, ids: &[u64], point: (&str, u64)) -> Result<(), Failure> {
    let lives: Vec<u64> = ids.iter().map(|id| harness.world.node(*id).lives()).collect();
    for id in ids {
        harness.lose_power_in(*id, point, UnsyncedData::Random, ms(300));
    }
    harness.require(seconds(10), "machines lost power in a disk operation", |harness| {
        let mut all = ids.iter().zip(&lives).map(|(id, life)| (harness.world.node(*id), life));
        all.all(|(node, life)| !node.is_up() || node.lives() > *life)
    })
}

pub const FSYNC_ERROR: Scenario = Scenario {
    name: "fsync-error",
    hazard: 37,
    about: "an fsync fails once and would succeed on a retry: the process must end, and after its restart \
        unsynced data in the page cache must not count as durable",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 1);
        plan.members = 3;
        // A checkpoint syncs only a few segments one by one; for more it syncs the file system.
        set(&mut plan.topics[0], "segment.bytes", "1048576");
        // Enough data to trigger checkpoints.
        plan.overrides.producer = |_, plan| {
            plan.acks = Acks::All;
            incompressible_values(plan, 8_000);
        };
    },
    script: |harness| fail_syncs_at(harness, &["/journal/", "/raft/", "/logs/", "/raft/", "/journal/"]),
};

pub const UNSYNCED_SEGMENT: Scenario = Scenario {
    name: "unsynced-segment",
    hazard: 37,
    about: "the same with topics that acknowledge before the fsync and keep their records in segments only",
    setup: |plan: &mut RunPlan| {
        (FSYNC_ERROR.setup)(plan);
        flush_later(plan);
    },
    script: |harness| fail_syncs_at(harness, &["/logs/", "/logs/", "/logs/"]),
};

/// Fails a sync of the leader at each place in turn. After its restart the node loses power and everything
/// that is not on disk.
fn fail_syncs_at(harness: &mut Harness<'_>, places: &[&str]) -> Result<(), Failure> {
    for &place in places {
        harness.settle()?;
        let (leader, ..) = get_trio(harness, &first_partition())?;
        if place == "/raft/" {
            // The failed frame must be small and span two pages. Later writes then touch the second page
            // again, but not the first.
            let crosses = |harness: &Harness<'_>| {
                let newest = harness.world.node(leader).machine().disk.last_write(".raftlog");
                newest.is_some_and(|(_, end)| end % 4096 > 4096 - 64)
            };
            harness.require(seconds(60), "a page of Raft's log was nearly full", crosses)?;
        }
        let before = hit_of(harness, leader);
        let life = harness.world.node(leader).lives();
        harness.fail_disk(leader, FaultKind::FsyncError, SimFault::eio(SimOp::Sync).on(place));
        harness.require(seconds(30), "a sync failed", |harness| hit_of(harness, leader) > before)?;
        let node = |harness: &Harness<'_>| {
            !harness.world.node(leader).is_up() || harness.world.node(leader).lives() > life
        };
        if !harness.wait(seconds(1), node)? {
            let what = format!("node {leader} continues after a failed sync of {place}");
            return Err(Failure::Safety(Violation { invariant: "I1-durability", what }));
        }
        harness.settle()?;
        harness.lose_power(leader, UnsyncedData::Lost);
        harness.start_in(leader, ms(200));
        is_back(harness, leader, "a node that lost power after a failed sync did not come back")?;
    }
    Ok(())
}

pub const DISK_FULL: Scenario = Scenario {
    name: "disk-full",
    hazard: 38,
    about: "the disk of a leader is full, once in the middle of a roll: the node keeps running, and another \
        one leads until there is space",
    setup: |plan| small_cluster(plan, 3, 1),
    script: disk_full,
};

fn disk_full(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let tp = first_partition();
    let (leader, ..) = get_trio(harness, &tp)?;
    let life = harness.world.node(leader).lives();
    let full = harness.fill_disk(leader, 100_000);
    let end = |harness: &Harness<'_>| harness.replica(leader, &tp).map_or(0, |at| at.log_end);
    let mut stood = (end(harness), harness.world.now_us());
    let began = harness.world.now_us();
    while harness.world.now_us() < stood.1 + 1_500_000 {
        if harness.world.now_us() > began + 20_000_000 {
            return Err(not_provoked("the leader kept appending"));
        }
        harness.step()?;
        if end(harness) != stood.0 {
            stood = (end(harness), harness.world.now_us());
        }
    }
    harness.served_for(seconds(15), "the leader's disk is full", |_| None)?;
    still_there(harness, leader, life)?;
    harness.repair(full);
    harness.settle()?;
    // While rolling: there is no space for the next segment's file.
    let (leader, ..) = get_trio(harness, &tp)?;
    let before = hit_of(harness, leader);
    let life = harness.world.node(leader).lives();
    harness.fail_disk(leader, FaultKind::DiskFull, SimFault::enospc(SimOp::Create).on("/logs/"));
    harness.require(seconds(20), "a roll found no space", |harness| hit_of(harness, leader) > before)?;
    harness.run_for(seconds(1))?;
    still_there(harness, leader, life)?;
    harness.settle()?;
    // In the journal, which must not miss any record afterwards.
    for _ in 0..3 {
        let (leader, ..) = get_trio(harness, &tp)?;
        let before = hit_of(harness, leader);
        let life = harness.world.node(leader).lives();
        harness.fail_disk(leader, FaultKind::DiskFull, SimFault::enospc(SimOp::Write).on("/journal/"));
        harness
            .require(seconds(20), "the journal found no space", |harness| hit_of(harness, leader) > before)?;
        harness.run_for(ms(500))?;
        still_there(harness, leader, life)?;
        harness.lose_power(leader, UnsyncedData::Lost);
        harness.start_in(leader, ms(200));
        harness.settle()?;
    }
    Ok(())
}

/// Number of armed disk errors that have triggered on this node.
fn hit_of(harness: &Harness<'_>, id: u64) -> u64 {
    harness.world.node(id).machine().disk.faults_hit()
}

/// Fails if the node's process ended: a full disk must not stop it.
fn still_there(harness: &Harness<'_>, id: u64, life: u64) -> Result<(), Failure> {
    if harness.world.node(id).is_up() && harness.world.node(id).lives() == life {
        return Ok(());
    }
    let what = format!("node {id} died of a full disk");
    Err(Failure::Liveness(Violation { invariant: "I19-liveness", what }))
}

pub const CHECKPOINT_FULL: Scenario = Scenario {
    name: "checkpoint-full",
    hazard: 40,
    about: "checkpoints find no space while the journal grows by several files, and recovery from a power \
        loss needs all of them",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 3);
        plan.producers = 3;
        plan.overrides.node = |config| {
            super::common::no_auto_rebalance(config);
            config.journal_file_bytes = 1 << 20;
        };
        plan.overrides.producer = |_, plan| {
            // The third log stays idle, so only a journal without gaps proves that it is complete.
            (plan.acks, plan.partitions) = (Acks::All, 2);
            incompressible_values(plan, 9_000);
        };
    },
    script: checkpoint_full,
};

fn checkpoint_full(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let (leader, ..) = get_trio(harness, &first_partition())?;
    let before = hit_of(harness, leader);
    let life = harness.world.node(leader).lives();
    let full = SimFault::enospc(SimOp::Create).on("/checkpoint").always();
    harness.fail_disk(leader, FaultKind::DiskFull, full);
    harness
        .require(seconds(30), "a checkpoint found no space", |harness| hit_of(harness, leader) > before)?;
    // Counts generations instead of files, because a journal that is reused too early gets no new files.
    let wanted = journal_generation(harness, leader) + 3;
    let until_us = harness.world.now_us() + 30_000_000;
    while journal_generation(harness, leader) < wanted {
        if harness.world.now_us() > until_us {
            return Err(not_provoked("the journal did not continue without a checkpoint"));
        }
        harness.run_for(ms(200))?;
    }
    still_there(harness, leader, life)?;
    harness.lose_power(leader, UnsyncedData::Lost);
    harness.world.node(leader).machine().disk.clear_faults();
    harness.start_in(leader, ms(200));
    is_back(harness, leader, "a node whose checkpoints had found no space did not come back")
}

/// The newest generation in a node's journal. It rises whenever the writer begins a file.
fn journal_generation(harness: &Harness<'_>, id: u64) -> u64 {
    let disk = &harness.world.node(id).machine().disk;
    let journals = files(harness, id, "journal").into_iter().filter_map(|path| disk.peek(&path));
    journals.flat_map(|journal| scan::groups(&journal)).map(|(_, generation)| generation).max().unwrap_or(0)
}

pub const PARTITION_EXPLOSION: Scenario = Scenario {
    name: "partition-explosion",
    hazard: 47,
    about: "a node has more segments than it may open files",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 4);
        (plan.producers, plan.readers) = (4, 4);
        set(&mut plan.topics[0], "segment.bytes", "16384");
        plan.overrides.producer = |_, plan| {
            plan.acks = Acks::All;
            incompressible_values(plan, 9_000);
        };
    },
    script: partition_explosion,
};

fn partition_explosion(harness: &mut Harness<'_>) -> Result<(), Failure> {
    // Counting the files takes longer than a step, so it happens once a second.
    for _ in 0..60 {
        harness.run_for(seconds(1))?;
        if files(harness, 1, "log").len() > 1_000 {
            return harness.run_for(seconds(2));
        }
    }
    Err(not_provoked("there were not a thousand segments within a minute"))
}

pub const CRASH_POINTS: Scenario = Scenario {
    name: "crash-points",
    hazard: 40,
    about: "nodes crash in the middle of chosen disk operations, mostly of rolls and retention, some with \
        power loss",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 2);
        super::retention::short_retention(plan);
        plan.producers = 2;
        plan.overrides.producer = |_, plan| incompressible_values(plan, 2_000);
    },
    script: crash_points,
};

fn crash_points(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let mut rng = harness.world.seed().fork("play").rng();
    let rolls = |harness: &Harness<'_>| {
        let views = harness.world.views().values();
        views.flat_map(|view| view.replicas.values()).map(|at| at.log_start).max().unwrap_or(0)
    };
    harness.require(seconds(30), "retention began", |harness| rolls(harness) > 0)?;
    let before = rolls(harness);
    let mut hits = 0;
    for _ in 0..10 {
        harness.wait(seconds(20), |harness| {
            harness.world.views().len() == 3 && harness.leader_of(&first_partition()).is_some()
        })?;
        let id = *harness.world.node_ids().choose(&mut rng).expect("there are nodes");
        if !harness.world.node(id).is_up() {
            continue;
        }
        // File names change during a roll or a deletion.
        let renames = |harness: &Harness<'_>| {
            let counters = harness.world.node(id).machine().disk.counters();
            counters.creates + counters.removes + counters.renames
        };
        let then = renames(harness);
        harness.wait(seconds(3), |harness| renames(harness) > then)?;
        harness.crash_in(id, rng.random_range(0..12), ms(400));
        if harness.wait(seconds(3), |harness| !harness.world.node(id).is_up())? {
            hits += 1;
            if rng.random_bool(0.5) {
                harness.world.node(id).machine().disk.power_loss_with(UnsyncedData::Random);
            }
        }
    }
    match hits >= 6 && rolls(harness) > before {
        true => Ok(()),
        false => Err(not_provoked(&format!("{hits} crash points were reached, log starts from {before}"))),
    }
}

pub const SLOW_DISK: Scenario = Scenario {
    name: "slow-disk",
    hazard: 43,
    about: "one disk is a thousand times slower: its replicas leave the ISR, and the others continue without it",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 1);
        plan.overrides.node = short_replica_lag;
    },
    // No node is marked as slow that soon, so the rule of the lag must suffice.
    script: |harness| slow_disk(harness, ms(2_500), seconds(3)),
};

pub const SLOW_FOLLOWER: Scenario = Scenario {
    name: "slow-follower",
    hazard: 43,
    about: "a follower's syncs take 800 ms, far below the default limit of its lag: it is marked as slow, and leaves \
        the ISR",
    setup: |plan: &mut RunPlan| small_cluster(plan, 3, 1),
    script: |harness| slow_disk(harness, ms(800), seconds(10)),
};

fn slow_disk(harness: &mut Harness<'_>, sync: Duration, leaves_within: Duration) -> Result<(), Failure> {
    let tp = first_partition();
    let (leader, second, last) = get_trio(harness, &tp)?;
    let slow = if harness.controller() == Some(second) { last } else { second };
    harness.slow_disk(slow, sync);
    harness.until(leaves_within, "a follower with a slow disk stays in the ISR", |harness| {
        let isr = &harness.partition(&tp).isr;
        if isr.contains(&slow) { Err(format!("node {slow} is in {isr:?}")) } else { Ok(()) }
    })?;
    let before = harness.work.acknowledged;
    harness.run_for(seconds(4))?;
    let acknowledged = harness.work.acknowledged - before;
    if harness.leader_of(&tp) == Some(leader) && acknowledged < 50 {
        let what = format!("{acknowledged} records were acknowledged in four seconds next to a slow disk");
        return Err(Failure::Liveness(Violation { invariant: "I19-liveness", what }));
    }
    Ok(())
}
