//! Scenarios about the ISR: late responses, outdated leaders, and replicas that restart with less than they
//! had.

use super::Scenario;
use super::common::{
    controller_except, first_partition, get_trio, ms, nodes_except, seconds, set, short_replica_lag,
    small_cluster,
};
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::history::{Acks, EventKind, Tp};
use crate::invariants::Violation;
use crate::observe::Role;
use crate::run_plan::RunPlan;
use crate::workload::admin::AdminCommand;
use crate::world::Failure;
use strandline_node::config::NodeConfig;
use strandline_storage::disk::sim::UnsyncedData;

/// Keeps broker sessions alive while a link is slow for a few seconds.
fn patient_controller(config: &mut NodeConfig) {
    short_replica_lag(config);
    config.broker_session_timeout = seconds(9);
}

pub const ZOMBIE_LEADER: Scenario = Scenario {
    name: "zombie-leader",
    hazard: 4,
    about: "a leader that only its clients can reach accepts writes after its successor was elected",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 5, 1);
        plan.producers = 3;
        // Producers with acks=all soon stop at their limit of records in flight, so the others use
        // acks=leader.
        plan.overrides.producer = |number, plan| {
            if number > 0 {
                (plan.acks, plan.idempotent) = (Acks::Leader, false);
            }
        };
    },
    script: |harness| harness.provoke(4, "a deposed leader appended what its clients sent", zombie_leader),
};

fn zombie_leader(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, ..) = get_trio(harness, &tp)?;
    let others = hosts(nodes_except(harness, &[leader]));
    // First the other nodes stop hearing the leader; later the leader stops hearing them too.
    harness.cut_one_way(&hosts([leader]), &others);
    harness.run_for(ms(500))?;
    harness.cut_one_way(&others, &hosts([leader]));
    harness.until(seconds(15), "an isolated leader was not replaced", |harness| {
        match harness.partition(&tp).leader {
            Some(id) if id != leader => Ok(()),
            agreed => Err(format!("node {leader} is isolated, and the leader of {tp} is {agreed:?}")),
        }
    })?;
    let deposed = |harness: &Harness<'_>| {
        let epoch = harness.partition(&tp).leader_epoch;
        harness
            .replica(leader, &tp)
            .is_some_and(|at| matches!(at.role, Role::Leader { epoch: own } if own < epoch))
    };
    if !deposed(harness) {
        return Ok(false);
    }
    let end = |harness: &Harness<'_>| harness.replica(leader, &tp).map_or(0, |at| at.log_end);
    let before = end(harness);
    let appended = harness.wait(seconds(8), |harness| deposed(harness) && end(harness) > before)?;
    // Meanwhile its successor takes records too.
    harness.run_for(seconds(1))?;
    Ok(appended)
}

pub const LOCAL_ISR_SHRINK: Scenario = Scenario {
    name: "local-isr-shrink",
    hazard: 5,
    about: "the response to an ISR change arrives after the next election",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 5, 1);
        plan.overrides.node = patient_controller;
    },
    script: |harness| {
        harness.provoke(8, "the response to an ISR change arrived after the next election", local_isr_shrink)
    },
};

/// The second replica leads, and its link to the controller is slow. The last replica lags and is removed
/// from the ISR; then the first one is elected before the old leader learns of the removal.
fn local_isr_shrink(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, ..) = get_trio(harness, &tp)?;
    let replicas = harness.partition(&tp).replicas.clone();
    if leader == replicas[0] {
        harness.crash(leader);
        harness.start_in(leader, ms(100));
        harness.wait(seconds(10), |harness| harness.leader_of(&tp).is_some_and(|id| id != leader))?;
        harness.settle()?;
    }
    let Some(leader) = harness.leader_of(&tp).filter(|id| *id != replicas[0]) else { return Ok(false) };
    let lagging = *replicas.iter().find(|id| **id != leader && **id != replicas[0]).expect("three replicas");
    // The slow link must not carry replication traffic.
    let Some(controller) = controller_except(harness, &replicas)? else { return Ok(false) };
    // The admin's command must reach the controller directly, and not wait in the slow link behind the
    // leader.
    harness.cut(&["admin".to_owned()], &hosts([leader]));
    harness.slow_link(&host(leader), &host(controller), ms(1_500));
    harness.cut(&hosts([lagging]), &hosts([leader]));
    let shrunk_unheard = |harness: &Harness<'_>| {
        !harness.partition(&tp).isr.contains(&lagging)
            && harness.replica(leader, &tp).is_some_and(|at| at.maximal_isr.contains(&lagging))
    };
    if !harness.wait(seconds(10), shrunk_unheard)? {
        return Ok(false);
    }
    let epoch = harness.partition(&tp).leader_epoch;
    harness.commands.submit(AdminCommand::ElectPreferred { tp: tp.clone() });
    harness.wait(seconds(3), |harness| {
        harness.partition(&tp).leader_epoch > epoch
            && harness
                .replica(leader, &tp)
                .is_some_and(|at| at.role == Role::Leader { epoch } && at.maximal_isr.contains(&lagging))
    })
}

pub const STALE_FOLLOWER_IN_ISR: Scenario = Scenario {
    name: "stale-follower-in-isr",
    hazard: 6,
    about: "a follower loses power, and its unsynced tail, after the leader asked for it to join the ISR",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 5, 1);
        // Gives the follower an unsynced tail to lose.
        set(&mut plan.topics[0], "flush", "interval");
        super::common::unclean_elections(plan);
        plan.topics[0].settings.flush_ack = false;
        plan.overrides.node = patient_controller;
    },
    script: |harness| harness.provoke(8, "a follower restarted while it was joining the ISR", stale_follower),
};

fn stale_follower(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, _, last) = get_trio(harness, &tp)?;
    let Some(controller) = controller_except(harness, &[leader, last])? else { return Ok(false) };
    harness.crash(last);
    if !harness.wait(seconds(5), |harness| !harness.partition(&tp).isr.contains(&last))? {
        return Ok(false);
    }
    harness.run_for(ms(500))?;
    let before = harness.agreed().brokers.get(&last).map(|broker| broker.epoch);
    harness.start(last);
    let back = |harness: &Harness<'_>| {
        harness.agreed().brokers.get(&last).map(|broker| broker.epoch) > before
            && harness
                .world
                .views()
                .get(&leader)
                .is_some_and(|view| view.image.brokers.get(&last).is_some_and(|broker| !broker.fenced))
    };
    if !harness.wait(seconds(10), back)? {
        return Ok(false);
    }
    // Delays the leader's proposals from here on.
    harness.slow_link(&host(leader), &host(controller), ms(1_000));
    let joining = |harness: &Harness<'_>| {
        !harness.partition(&tp).isr.contains(&last)
            && harness.replica(leader, &tp).is_some_and(|at| at.maximal_isr.contains(&last))
    };
    if !harness.wait(seconds(10), joining)? {
        return Ok(false);
    }
    let fetched = harness.agreed().brokers.get(&last).map(|broker| broker.epoch);
    harness.lose_power(last, UnsyncedData::Lost);
    harness.start(last);
    harness.wait(seconds(5), |harness| {
        joining(harness) && harness.agreed().brokers.get(&last).map(|broker| broker.epoch) > fetched
    })
}

pub const LATE_FETCH: Scenario = Scenario {
    name: "late-fetch",
    hazard: 6,
    about: "a fetch that a follower sent before its restart arrives after the follower lost records which \
        the fetch claims",
    setup: STALE_FOLLOWER_IN_ISR.setup,
    script: |harness| {
        harness.provoke(24, "a follower restarted with fewer records than its last fetch claimed", late_fetch)
    },
};

fn late_fetch(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, second, last) = get_trio(harness, &tp)?;
    // A leader of Raft among the three would be cut off from some node, and nodes would be fenced.
    if controller_except(harness, &[leader, second, last])?.is_none() {
        return Ok(false);
    }
    let cut = harness.cut(&hosts([last]), &hosts([leader]));
    if !harness.wait(seconds(10), |harness| !harness.partition(&tp).isr.contains(&last))? {
        return Ok(false);
    }
    harness.run_for(ms(500))?;
    // Alone in the ISR, the leader accepts no more records, so the end in the follower's fetch stays high
    // enough for joining the ISR.
    harness.crash(second);
    if !harness.wait(seconds(10), |harness| harness.partition(&tp).isr.len() == 1)? {
        return Ok(false);
    }
    let end = |harness: &Harness<'_>, node| harness.replica(node, &tp).map_or(0, |at| at.log_end);
    harness.repair(cut);
    if !harness.wait(seconds(10), |harness| end(harness, last) == end(harness, leader))? {
        return Ok(false);
    }
    let held = harness.hold(&host(last), &host(leader));
    harness.run_for(ms(50))?;
    let outside = |harness: &Harness<'_>| !harness.partition(&tp).isr.contains(&last);
    let before = harness.agreed().brokers.get(&last).map(|broker| broker.epoch);
    harness.lose_power(last, UnsyncedData::Lost);
    harness.start(last);
    let reborn = |harness: &Harness<'_>| {
        let known =
            harness.world.views().get(&leader).and_then(|view| view.image.brokers.get(&last).cloned());
        known.is_some_and(|broker| Some(broker.epoch) > before && !broker.fenced)
            && harness.replica(last, &tp).is_some_and(|at| at.log_end < end(harness, leader))
    };
    if !harness.wait(seconds(15), reborn)? {
        return Ok(false);
    }
    let less = outside(harness);
    harness.slow_disk(last, ms(200));
    harness.repair(held);
    Ok(less && harness.wait(seconds(15), |harness| harness.partition(&tp).isr.contains(&last))?)
}

pub const EARLY_REJOIN: Scenario = Scenario {
    name: "early-rejoin",
    hazard: 7,
    about: "a replica is removed and added again, and the leader learns of both at once",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 5, 1);
        plan.overrides.node = patient_controller;
    },
    script: |harness| {
        harness.provoke(8, "a leader saw the removal and the addition of a replica in one step", early_rejoin)
    },
};

fn early_rejoin(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, second, last) = get_trio(harness, &tp)?;
    let Some(controller) = controller_except(harness, &[leader])? else { return Ok(false) };
    let spare = nodes_except(harness, &[leader, second, last])[0];
    harness.commands.submit(AdminCommand::Reassign { tp: tp.clone(), replicas: vec![leader, second, spare] });
    // The new replica is in sync; only the controller has to act now.
    let grown = |harness: &Harness<'_>| harness.partition(&tp).isr.contains(&spare);
    if !harness.wait(seconds(15), grown)? {
        return Ok(false);
    }
    let held = harness.hold(&host(leader), &host(controller));
    let removed = |harness: &Harness<'_>| !harness.partition(&tp).replicas.contains(&last);
    let gone = harness.wait(seconds(3), removed)?;
    let back = harness
        .commands
        .submit(AdminCommand::Reassign { tp: tp.clone(), replicas: vec![leader, second, last] });
    let again = gone
        && harness.wait(seconds(4), |harness| {
            harness.partition(&tp).replicas.contains(&last) && harness.partition(&tp).replicas.len() > 3
        })?;
    let unaware = harness.world.views().get(&leader).is_some_and(|view| {
        let known = &view.image.partitions[&tp];
        known.replicas.contains(&last) && known.partition_epoch < harness.partition(&tp).partition_epoch
    });
    harness.repair(held);
    harness.wait(seconds(25), |harness| harness.commands.result(back).is_some())?;
    Ok(again && unaware)
}

pub const LAST_REPLICA_STANDING: Scenario = Scenario {
    name: "last-replica-standing",
    hazard: 8,
    about: "the ISR shrinks to one replica, which loses power; the replica that returns first lacks records \
        and must not lead",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 5, 1);
        plan.producers = 2;
    },
    script: |harness| {
        harness.provoke(4, "a replica that lacks records waited for the complete ones", last_standing)
    },
};

fn last_standing(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, second, last) = get_trio(harness, &tp)?;
    harness.crash(last);
    if !harness.wait(seconds(10), |harness| harness.partition(&tp).isr.len() == 2)? {
        return Ok(false);
    }
    harness.run_for(seconds(1))?;
    harness.crash(second);
    let alone = |harness: &Harness<'_>| {
        let partition = harness.partition(&tp);
        partition.isr.len() == 1 && partition.isr.contains(&leader) && partition.elr.contains(&second)
    };
    if !harness.wait(seconds(10), alone)? {
        return Ok(false);
    }
    harness.run_for(ms(300))?;
    harness.lose_power(leader, UnsyncedData::Lost);
    harness.start(last);
    let waits = |harness: &Harness<'_>| {
        let image = harness.agreed();
        image.brokers.get(&last).is_some_and(|broker| !broker.fenced)
            && harness.world.views().contains_key(&last)
            && image.partitions[&tp].leader.is_none()
    };
    if !harness.wait(seconds(15), waits)? {
        return Ok(false);
    }
    harness.run_for(seconds(4))?;
    let still = waits(harness);
    harness.start(second);
    // It has crashed too, so it first waits `crash.election.wait.ms` for the old leader.
    Ok(still && harness.wait(seconds(45), |harness| harness.leader_of(&tp) == Some(second))?)
}

pub const FLUSH_TIGHTENED: Scenario = Scenario {
    name: "flush-tightened",
    hazard: 8,
    about: "a topic's flush mode changes to acknowledging after the fsync, and every replica loses power \
        and its unsynced records",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 5, 1);
        set(&mut plan.topics[0], "flush", "interval");
        super::common::unclean_elections(plan);
        plan.topics[0].settings.flush_ack = false;
        plan.overrides.node = |config| {
            patient_controller(config);
            config.log_flush_interval = seconds(20);
        };
    },
    script: |harness| {
        harness.provoke(
            6,
            "every replica lost unsynced records after the change of the flush mode",
            flush_tightened,
        )
    },
};

/// If the change of the flush mode were allowed, the topic would promise records to be on disk that are not. The
/// invariants cannot notice that: they excuse a topic that has ever been flushed late.
fn flush_tightened(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, second, last) = get_trio(harness, &tp)?;
    harness.run_for(ms(500))?;
    // Another record would flush everything before it.
    let silent = harness.pause("producer-0");
    harness.run_for(ms(300))?;
    let set = vec![("flush".to_owned(), "ack".to_owned())];
    let change = harness.commands.submit(AdminCommand::AlterTopic { name: tp.topic.to_string(), set });
    let is_changed = |harness: &Harness<'_>| {
        harness.agreed().topics.get(&tp.topic).is_some_and(|topic| !topic.flushed_late)
    };
    // A replica flushes as soon as it learns of the change, so the power fails at once.
    if !harness
        .wait(seconds(5), |harness| is_changed(harness) || harness.commands.result(change).is_some())?
    {
        return Ok(false);
    }
    let visible = harness.replica(leader, &tp).map_or(0, |at| at.high_watermark);
    let changed = is_changed(harness);
    for replica in [leader, second, last] {
        harness.lose_power(replica, UnsyncedData::Lost);
        harness.start_in(replica, ms(200));
    }
    let end = |harness: &Harness<'_>, node| harness.replica(node, &tp).map(|at| at.log_end);
    let lacks = |harness: &Harness<'_>| {
        [leader, second, last].map(|node| end(harness, node).is_some_and(|end| end < visible))
    };
    if changed && harness.wait(seconds(5), |harness| lacks(harness).contains(&true))? {
        let what =
            format!("{tp} has flush=ack, and an in-sync replica lost records below {visible} with its power");
        return Err(Failure::Safety(Violation { invariant: "I8-candidate-completeness", what }));
    }
    let cut = |harness: &Harness<'_>| !lacks(harness).contains(&false);
    let lost = harness.wait(seconds(10), cut)?;
    let led = harness.wait(seconds(20), |harness| harness.leader_of(&tp).is_some())?;
    harness.repair(silent);
    Ok(lost && led)
}

pub const FOLLOWER_READ: Scenario = Scenario {
    name: "follower-read",
    hazard: 12,
    about: "a consumer moves from the leader to a follower in its rack, which is behind; then the leader \
        cannot be reached",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 4);
        plan.kafka_reader_beside(NEAR);
    },
    script: |harness| harness.provoke(6, "a consumer read from a follower that was behind", follower_read),
};

/// Node in the same rack as the reader.
const NEAR: u64 = 3;
const READER: &str = "kafka-reader-0";

fn follower_read(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let led_elsewhere = |harness: &Harness<'_>| {
        let partitions = (0..4).map(|number| Tp::new("events", number));
        partitions.filter_map(|tp| Some((harness.leader_of(&tp)?, tp))).find(|(leader, _)| *leader != NEAR)
    };
    let Some((leader, tp)) = led_elsewhere(harness) else { return Ok(false) };
    // While the follower is down, the reader continues at the leader. It is then ahead of the follower when
    // that returns.
    let is_in_sync = |harness: &Harness<'_>| harness.partition(&tp).isr.contains(&NEAR);
    harness.crash(NEAR);
    if !harness.wait(seconds(15), |harness| !is_in_sync(harness))? {
        return Ok(false);
    }
    harness.run_for(seconds(1))?;
    harness.start(NEAR);
    if !harness.wait(seconds(30), is_in_sync)? {
        return Ok(false);
    }
    let late = harness.slow_link(&host(leader), &host(NEAR), ms(300));
    // The leader repeatedly redirects the reader to the follower, always ahead of the high watermark that the
    // follower knows.
    harness.run_for(seconds(5))?;
    let cut = harness.cut(&[READER.to_owned()], &hosts([leader]));
    // The reader may be asking the leader about some partitions at this moment, so all of the leader's
    // partitions are watched.
    let shown: Vec<(Tp, i64)> = (0..4)
        .map(|number| Tp::new("events", number))
        .filter(|tp| harness.leader_of(tp) == Some(leader))
        .map(|tp| (tp.clone(), harness.replica(leader, &tp).map_or(0, |at| at.high_watermark)))
        .collect();
    let first_event = harness.history.len();
    let read = harness.wait(seconds(6), |harness| {
        harness.history[first_event..].iter().any(|event| match &event.kind {
            EventKind::Read { session, tp, offset, .. } => {
                shown.iter().any(|(of, end)| of == tp && offset > end)
                    && harness.world.recorder().client_of(*session).as_deref() == Some(READER)
            }
            _ => false,
        })
    })?;
    harness.repair(cut);
    harness.repair(late);
    Ok(read)
}
