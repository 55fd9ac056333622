//! Scenarios with truncated logs: late flushes, epochs and retries after a truncation, and replicas that move.

use super::Scenario;
use super::common::{
    first_partition, get_trio, ms, no_auto_rebalance, nodes_except, not_provoked, seconds, small_cluster,
};
use crate::faults::links::FaultId;
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::history::{Acks, Tp};
use crate::observe::Role;
use crate::run_plan::RunPlan;
use crate::workload::admin::AdminCommand;
use crate::world::Failure;
use strandline_storage::disk::sim::UnsyncedData;

/// Separates the leader from the other nodes, but not from its clients, until another leader is elected, and
/// then delivers the held messages. Returns whether the old leader appended records that its successor lacks.
fn diverge(harness: &mut Harness<'_>, tp: &Tp, leader: u64) -> Result<bool, Failure> {
    let others = hosts(nodes_except(harness, &[leader]));
    let held: Vec<FaultId> = others.iter().map(|other| harness.hold(&host(leader), other)).collect();
    let end = |harness: &Harness<'_>| harness.replica(leader, tp).map_or(0, |at| at.log_end);
    let before = end(harness);
    let elsewhere =
        harness.wait(seconds(15), |harness| harness.leader_of(tp).is_some_and(|id| id != leader))?;
    let diverged = elsewhere && end(harness) > before;
    for fault in held {
        harness.repair(fault);
    }
    Ok(diverged)
}

/// Makes the cluster replace a silent leader within a second.
fn short_sessions(plan: &mut RunPlan) {
    small_cluster(plan, 5, 1);
    plan.producers = 3;
    plan.overrides.node = |config| {
        no_auto_rebalance(config);
        config.broker_session_timeout = ms(500);
        config.broker_heartbeat_interval = ms(100);
    };
}

pub const FSYNC_VS_TRUNCATION: Scenario = Scenario {
    name: "fsync-vs-truncation",
    hazard: 11,
    about: "a slow flush of records ends after they were truncated and replaced by others",
    setup: short_sessions,
    script: |harness| harness.provoke(5, "records were truncated during their flush", fsync_vs_truncation),
};

fn fsync_vs_truncation(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, ..) = get_trio(harness, &tp)?;
    let slow = harness.slow_disk(leader, ms(1_500));
    if !diverge(harness, &tp, leader)? {
        return Ok(false);
    }
    let mut before = harness.replica(leader, &tp).cloned();
    let mut cut = false;
    harness.wait(seconds(20), |harness| {
        let now = harness.replica(leader, &tp).cloned();
        if let (Some(before), Some(now)) = (&before, &now) {
            cut |= now.log_end < before.log_end && before.flushed_end < before.log_end;
        }
        before = now;
        cut
    })?;
    harness.run_for(seconds(1))?;
    harness.repair(slow);
    Ok(cut)
}

pub const LATE_FLUSH: Scenario = Scenario {
    name: "late-flush",
    hazard: 11,
    about: "a leader with a slow disk hands leadership over; its flush ends after its last records were \
        replaced, and then it loses power",
    setup: |plan| {
        small_cluster(plan, 3, 1);
        plan.producers = 3;
        // Some producers never wait, so the followers always lack some records.
        plan.overrides.producer = |number, plan| {
            plan.pause = ms(8);
            (plan.acks, plan.idempotent) = if number == 0 { (Acks::All, true) } else { (Acks::None, false) };
        };
    },
    script: |harness| {
        harness.provoke(6, "power was lost soon after a flush of truncated records", late_flush)
    },
};

fn late_flush(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let preferred = harness.partition(&tp).replicas[0];
    harness.crash(preferred);
    harness.wait(seconds(20), |harness| harness.leader_of(&tp).is_some_and(|id| id != preferred))?;
    harness.start(preferred);
    let (leader, ..) = get_trio(harness, &tp)?;
    if leader == preferred {
        return Ok(false);
    }
    // The followers lack the leader's last records, and flushing them takes longer than replacing them will.
    let slow = harness.slow_disk(leader, ms(1_000));
    let others = nodes_except(harness, &[leader]);
    let late: Vec<FaultId> =
        others.iter().map(|other| harness.slow_link(&host(leader), &host(*other), ms(60))).collect();
    harness.run_for(ms(1_500))?;
    harness.commands.submit(AdminCommand::ElectPreferred { tp: tp.clone() });
    let mut before = harness.replica(leader, &tp).cloned();
    let mut cut = false;
    let flushed_since = harness.wait(seconds(10), |harness| {
        let now = harness.replica(leader, &tp).cloned();
        let mut moved = false;
        if let (Some(before), Some(now)) = (&before, &now) {
            moved = cut && now.flushed_end > before.flushed_end;
            cut |= now.log_end < before.log_end && before.flushed_end < before.log_end;
        }
        before = now;
        moved
    })?;
    // Time for the new leader to receive the flushed end and count it.
    harness.run_for(ms(150))?;
    harness.lose_power(leader, UnsyncedData::Lost);
    late.into_iter().for_each(|fault| harness.repair(fault));
    harness.repair(slow);
    harness.start_in(leader, ms(200));
    let is_back = |harness: &Harness<'_>| harness.replica(leader, &tp).is_some();
    Ok(harness.wait(seconds(20), is_back)? && flushed_since)
}

pub const EPOCH_CACHE: Scenario = Scenario {
    name: "epoch-cache",
    hazard: 13,
    about: "a log is truncated at the start of an epoch, the machine loses power meanwhile, and the replica \
        becomes leader",
    setup: short_sessions,
    script: |harness| {
        harness.provoke(5, "a replica led after a power loss during its truncation", epoch_cache)
    },
};

fn epoch_cache(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, ..) = get_trio(harness, &tp)?;
    if !diverge(harness, &tp, leader)? {
        return Ok(false);
    }
    let mut longest = 0;
    let cut = harness.wait(seconds(20), |harness| {
        let end = harness.replica(leader, &tp).map_or(0, |at| at.log_end);
        longest = longest.max(end);
        end < longest
    })?;
    if !cut {
        return Ok(false);
    }
    harness.lose_power(leader, UnsyncedData::Random);
    harness.start_in(leader, ms(200));
    if !harness.wait(seconds(30), |harness| {
        let follows = |at: &crate::observe::ReplicaView| matches!(at.role, Role::Follower { .. });
        harness.partition(&tp).isr.len() == 3 && harness.replica(leader, &tp).is_some_and(follows)
    })? {
        return Ok(false);
    }
    for other in harness.partition(&tp).isr.clone().into_iter().filter(|id| *id != leader) {
        harness.crash(other);
        harness.run_for(ms(200))?;
    }
    harness.wait(seconds(15), |harness| harness.leader_of(&tp) == Some(leader))
}

pub const TRUNCATED_RETRY: Scenario = Scenario {
    name: "truncated-retry",
    hazard: 32,
    about: "an idempotent producer repeats a batch to a leader that has truncated the first copy",
    setup: |plan| {
        short_sessions(plan);
        plan.producers = 1;
        plan.overrides.producer = |_, plan| {
            (plan.acks, plan.idempotent, plan.pause) = (Acks::All, true, ms(8));
        };
    },
    script: |harness| {
        harness.provoke(6, "a leader received a batch that it had truncated", |harness| {
            retry_after_truncation(harness, &first_partition(), "producer-0")
        })
    },
};

pub const TRUNCATED_KEYS: Scenario = Scenario {
    name: "truncated-keys",
    hazard: 32,
    about: "a producer repeats an idempotency key to a leader that has truncated the first record with it",
    setup: |plan| {
        short_sessions(plan);
        plan.producers = 1;
        plan.keyed_topic();
    },
    script: |harness| {
        harness.provoke(6, "a leader received a key that it had truncated", |harness| {
            retry_after_truncation(harness, &Tp::new("payments", 0), "producer-payments")
        })
    },
};

/// A leader appends records, truncates them as a follower, and leads again, all without a restart. The
/// partition's only producer is paused meanwhile: if the other leader took its retry, replicating that copy would
/// hide any state left by the first one.
fn retry_after_truncation(harness: &mut Harness<'_>, tp: &Tp, producer: &str) -> Result<bool, Failure> {
    let Some(leader) = elect_preferred(harness, tp)? else { return Ok(false) };
    let end = |harness: &Harness<'_>| harness.replica(leader, tp).map_or(0, |at| at.log_end);
    let visible = |harness: &Harness<'_>| harness.replica(leader, tp).map_or(0, |at| at.high_watermark);
    // A producer that waits for acknowledgements may send nothing more.
    harness.wait(seconds(1), |harness| visible(harness) == end(harness))?;
    let replicated = end(harness);
    let others = hosts(nodes_except(harness, &[leader]));
    let held: Vec<FaultId> = others.iter().map(|other| harness.hold(&host(leader), other)).collect();
    if !harness.wait(seconds(3), |harness| end(harness) > replicated)? {
        return Ok(false);
    }
    let paused = harness.pause(producer);
    if !harness.wait(seconds(15), |harness| harness.leader_of(tp).is_some_and(|id| id != leader))? {
        return Ok(false);
    }
    let appended = end(harness);
    for fault in held {
        harness.repair(fault);
    }
    let truncated = harness.wait(seconds(5), |harness| end(harness) < appended)?;
    if !truncated || elect_preferred(harness, tp)?.is_none() {
        return Ok(false);
    }
    harness.repair(paused);
    // A retry mistaken for a duplicate waits for offsets that the log lacks. The limit is below the delivery
    // timeout, after which the producer would give the records up and continue.
    harness.until(seconds(12), "a producer did not continue after a truncation", |harness| match visible(
        harness,
    ) {
        high if high > appended => Ok(()),
        high => Err(format!("{tp} ended at {appended} before, and its high watermark is {high}")),
    })?;
    Ok(true)
}

/// Makes the preferred replica the leader once all replicas are in sync, and returns it. `None` if that fails.
fn elect_preferred(harness: &mut Harness<'_>, tp: &Tp) -> Result<Option<u64>, Failure> {
    let (leader, ..) = get_trio(harness, tp)?;
    let preferred = harness.partition(tp).replicas[0];
    if leader != preferred {
        // The node that takes the command may not know the full ISR yet.
        harness.run_for(ms(100))?;
        harness.commands.submit(AdminCommand::ElectPreferred { tp: tp.clone() });
    }
    let leads = harness.wait(seconds(5), |harness| harness.leader_of(tp) == Some(preferred))?;
    Ok(leads.then_some(preferred))
}

pub const REASSIGNMENT_FLAP: Scenario = Scenario {
    name: "reassignment-flap",
    hazard: 14,
    about: "replicas move to other nodes and back while one of them cannot be reached",
    setup: |plan| small_cluster(plan, 5, 2),
    script: reassignment_flap,
};

fn reassignment_flap(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let tp = first_partition();
    let home = harness.partition(&tp).replicas.clone();
    let mut flaps = 0;
    for round in 0..3 {
        harness.settle()?;
        let (leader, ..) = get_trio(harness, &tp)?;
        let spare = nodes_except(harness, &home);
        let away = vec![home[0], spare[0], spare[1]];
        // Cuts off a new replica in even rounds, and an old one in odd rounds.
        let victim = if round % 2 == 0 { spare[0] } else { home[2] };
        if victim == leader {
            continue;
        }
        let rest = hosts(nodes_except(harness, &[victim]));
        let cut = harness.cut(&hosts([victim]), &rest);
        harness.commands.submit(AdminCommand::Reassign { tp: tp.clone(), replicas: away });
        let moving = |harness: &Harness<'_>| harness.partition(&tp).replicas.len() > 3;
        let grown = harness.wait(seconds(15), moving)?;
        harness.run_for(seconds(2))?;
        harness.repair(cut);
        let back = harness.commands.submit(AdminCommand::Reassign { tp: tp.clone(), replicas: home.clone() });
        harness.wait(seconds(45), |harness| harness.commands.result(back).is_some())?;
        flaps += u32::from(grown);
    }
    match flaps > 0 {
        true => Ok(()),
        false => Err(not_provoked("no replica set grew during the cut")),
    }
}
