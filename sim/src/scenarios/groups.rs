//! Scenarios with outdated coordinators and members, and with producers that lose acknowledgements.

use super::Scenario;
use super::common::{
    controller_except, first_partition, get_trio, ms, no_auto_rebalance, nodes_except, not_provoked, seconds,
    small_cluster,
};
use crate::conditions::deaf_coordinator::{DEAF_COORDINATOR, pause_without_clients};
use crate::faults::FaultKind;
use crate::faults::plan::{PlannedFault, Target};
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::history::{Acks, Attempt, Event, EventKind, Outcome, Tp};
use crate::invariants::Violation;
use crate::observe::ImageView;
use crate::run_plan::RunPlan;
use crate::world::Failure;
use std::collections::{BTreeMap, BTreeSet};

const GROUP: &str = "workers";

fn generation(image: &ImageView) -> i32 {
    image.groups.get(GROUP).map_or(0, |group| group.generation)
}

fn members(image: &ImageView) -> usize {
    image.groups.get(GROUP).filter(|group| group.assigned).map_or(0, |group| group.members.len())
}

/// Generations of the commits that have started and not ended.
fn open_commits(history: &[Event]) -> Vec<i32> {
    let mut open = BTreeMap::new();
    for event in history {
        match &event.kind {
            EventKind::Commit { commit, generation: Some(generation), .. } => {
                open.insert(*commit, *generation);
            }
            EventKind::Committed { commit, .. } => {
                open.remove(commit);
            }
            _ => {}
        }
    }
    open.into_values().collect()
}

pub const ZOMBIE_COMMIT: Scenario = Scenario {
    name: "zombie-commit",
    hazard: 27,
    about: "the network delays a commit until the session of its member has expired and other members have \
        its partitions",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 4);
        plan.members = 3;
        plan.overrides.member = |_, plan| (plan.session_timeout, plan.work) = (seconds(2), ms(200));
    },
    script: |harness| harness.provoke(6, "a commit of a member that was replaced arrived", zombie_commit),
};

fn zombie_commit(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    harness.require(seconds(30), "all members have their partitions", |harness| {
        members(&harness.agreed()) == 3
    })?;
    harness.run_for(ms(500))?;
    let first_event = harness.history.len();
    let begun = |harness: &Harness<'_>| {
        harness.history[first_event..].iter().any(|event| match &event.kind {
            EventKind::Commit { session, .. } => {
                harness.world.recorder().client_of(*session).as_deref() == Some("member-0")
            }
            _ => false,
        })
    };
    if !harness.wait(seconds(20), begun)? {
        return Ok(false);
    }
    // The commit is in flight. From now on the network holds back everything between the member and the
    // nodes.
    let before = generation(&harness.agreed());
    let nodes = harness.world.node_ids();
    let held: Vec<_> = nodes.into_iter().map(|id| harness.hold("member-0", &host(id))).collect();
    let replaced =
        |harness: &Harness<'_>| generation(&harness.agreed()) > before && members(&harness.agreed()) == 2;
    let late = harness.wait(seconds(12), replaced)?
        && open_commits(&harness.history[first_event..])
            .iter()
            .any(|own| *own < generation(&harness.agreed()));
    held.into_iter().for_each(|link| harness.repair(link));
    harness.run_for(seconds(1))?;
    Ok(late)
}

pub const LATE_COMMIT: Scenario = Scenario {
    name: "late-commit",
    hazard: 27,
    about: "a replaced coordinator forwards a commit, which reaches the leader of Raft after other members \
        got the partitions",
    setup: |plan: &mut RunPlan| {
        short_sessions(plan);
        // After a commit of the second member, the order of proposals would refuse the late one in any generation.
        plan.overrides.member = |number, plan| {
            (plan.session_timeout, plan.work) = (seconds(1), ms(10));
            plan.commits = if number == 0 { 1.0 } else { 0.0 };
        };
    },
    script: |harness| harness.provoke(8, "a forwarded commit arrived too late", late_commit),
};

/// Two members, and sessions of members and brokers that end long before a proposal times out.
fn short_sessions(plan: &mut RunPlan) {
    small_cluster(plan, 3, 2);
    plan.members = 2;
    plan.overrides.node = |config| {
        no_auto_rebalance(config);
        config.broker_session_timeout = seconds(1);
    };
    plan.overrides.member = |_, plan| {
        (plan.session_timeout, plan.work, plan.commits) = (seconds(1), ms(10), 1.0);
    };
}

fn late_commit(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let Some(old) = harness.coordinator(&harness.agreed(), GROUP) else { return Ok(false) };
    let Some(controller) = controller_except(harness, &[old])? else { return Ok(false) };
    let away = harness.crash_client("member-1");
    let first_event = harness.history.len();
    let works_alone = |harness: &Harness<'_>| {
        members(&harness.agreed()) == 1
            && open_commits(&harness.history[first_event..]) == [generation(&harness.agreed())]
    };
    if !harness.wait(seconds(10), works_alone)? {
        harness.repair(away);
        return Ok(false);
    }
    // The member's next commit gets stuck between the coordinator and the leader of Raft.
    let before = generation(&harness.agreed());
    let held = harness.hold(&host(old), &host(controller));
    harness.run_for(ms(100))?;
    // A member that runs would repeat the commit at the new coordinator, and stay in the group.
    let paused = harness.pause("member-0");
    let replaced = |harness: &Harness<'_>| harness.coordinator(&harness.agreed(), GROUP) != Some(old);
    let noticed = harness.wait(seconds(4), replaced)?;
    // The second member joins through the new coordinator, which cannot reach the first one and removes it.
    harness.repair(away);
    let goes_on =
        |harness: &Harness<'_>| generation(&harness.agreed()) > before && members(&harness.agreed()) == 1;
    if !noticed || !harness.wait(seconds(4), goes_on)? {
        return Ok(false);
    }
    let agreed = harness.agreed();
    let Some(stuck) = unapplied_commit(&harness.history[first_event..], &agreed) else { return Ok(false) };
    harness.repair(held);
    // Nobody else commits. The invariant alone would accept the offsets, because no later commit has replaced them.
    if harness.wait(ms(500), |harness| harness.agreed().offsets != agreed.offsets)? {
        let what = format!(
            "commit {stuck} of generation {before} changed the offsets of group {GROUP} in generation {}",
            generation(&agreed)
        );
        return Err(Failure::Safety(Violation { invariant: "I14-offsets", what }));
    }
    // A commit that was lost on its way has an unknown outcome. A refusal shows that it has arrived.
    harness.repair(paused);
    harness.wait(seconds(2), |harness| {
        harness.history[first_event..].iter().any(|event| {
            matches!(event.kind, EventKind::Committed { commit, outcome: Outcome::Failed(_), .. } if commit == stuck)
        })
    })
}

/// The number of the last commit, if it is still open and would change the offsets in `image`.
fn unapplied_commit(history: &[Event], image: &ImageView) -> Option<u64> {
    let last = history
        .iter()
        .rfind(|event| matches!(event.kind, EventKind::Commit { .. } | EventKind::Committed { .. }))?;
    let EventKind::Commit { commit, group, offsets, .. } = &last.kind else { return None };
    offsets
        .iter()
        .any(|(tp, offset)| image.offsets.get(&(group.clone(), tp.clone())) != Some(offset))
        .then_some(*commit)
}

pub const ZOMBIE_MEMBER: Scenario = Scenario {
    name: "zombie-member",
    hazard: 27,
    about: "a member that commits nothing is paused until its session expires; its heartbeats must tell it \
        that it was removed",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 4);
        plan.members = 2;
        plan.overrides.member = |number, plan| {
            (plan.session_timeout, plan.work) = (seconds(2), ms(20));
            plan.commits = if number == 0 { 0.0 } else { 0.7 };
        };
    },
    script: |harness| harness.provoke(4, "a group removed a member", zombie_member),
};

fn zombie_member(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    harness.require(seconds(30), "both members have their partitions", |harness| {
        members(&harness.agreed()) == 2
    })?;
    harness.run_for(ms(500))?;
    let before = generation(&harness.agreed());
    let paused = harness.pause("member-0");
    let alone =
        |harness: &Harness<'_>| generation(&harness.agreed()) > before && members(&harness.agreed()) == 1;
    let given_up = harness.wait(seconds(12), alone)?;
    harness.repair(paused);
    Ok(given_up)
}

pub const OFFSET_REWIND: Scenario = Scenario {
    name: "offset-rewind",
    hazard: 28,
    about: "the coordinator dies as soon as a commit is acknowledged; its successor must know the commit",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 2);
        plan.members = 2;
        plan.overrides.member = |_, plan| plan.work = ms(40);
    },
    script: offset_rewind,
};

fn offset_rewind(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let mut hits = 0;
    for _ in 0..4 {
        harness.settle()?;
        let first_event = harness.history.len();
        let acknowledged = |harness: &Harness<'_>| {
            harness.history[first_event..].iter().any(|event| {
                matches!(event.kind, EventKind::Committed { outcome: Outcome::Acknowledged(()), .. })
            })
        };
        if !harness.wait(seconds(10), acknowledged)? {
            continue;
        }
        let Some(coordinator) = harness.coordinator(&harness.agreed(), GROUP) else { continue };
        harness.lose_power(coordinator, strandline_storage::disk::sim::UnsyncedData::Lost);
        let first_event = harness.history.len();
        let now = harness.world.now_us();
        let succeeded = harness.wait(seconds(10), |harness| {
            harness.coordinator(&harness.agreed(), GROUP).is_some_and(|id| id != coordinator)
                && harness.history[first_event..].iter().any(|event| {
                    matches!(event.kind, EventKind::OffsetRead { asked_us, offset: Some(_), .. } if asked_us > now)
                })
        })?;
        hits += u32::from(succeeded);
    }
    match hits >= 2 {
        true => Ok(()),
        false => Err(not_provoked(&format!("offsets were read from {hits} successors only"))),
    }
}

pub const PAUSED_COORDINATOR: Scenario = Scenario {
    name: "paused-coordinator",
    hazard: 29,
    about: "all nodes pause for longer than a session, and their timers fire before a heartbeat arrives",
    setup: |plan| {
        let seed = plan.seed();
        (DEAF_COORDINATOR.setup)(plan, seed);
        plan.nodes = 3;
    },
    script: |harness| {
        harness.provoke(3, "a member kept its partitions during the pause", pause_without_clients)
    },
};

pub const LATE_GENERATION: Scenario = Scenario {
    name: "late-generation",
    hazard: 29,
    about: "a replaced coordinator proposes a generation, which reaches the leader of Raft after the new \
        coordinator has used its number",
    setup: short_sessions,
    script: |harness| harness.provoke(8, "a new coordinator began the next generation", late_generation),
};

fn late_generation(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let Some(old) = harness.coordinator(&harness.agreed(), GROUP) else { return Ok(false) };
    let Some(controller) = controller_except(harness, &[old])? else { return Ok(false) };
    let away = harness.crash_client("member-1");
    let is_alone = harness.wait(seconds(10), |harness| members(&harness.agreed()) == 1)?;
    harness.run_for(ms(500))?;
    let before = generation(&harness.agreed());
    // The second member's join ends with the session of the first. That generation gets stuck on its way to the
    // leader of Raft.
    let gone = harness.crash_client("member-0");
    harness.repair(away);
    harness.run_for(ms(750))?;
    let is_in_time = generation(&harness.agreed()) == before;
    let held = harness.hold(&host(old), &host(controller));
    let went_on = harness.wait(seconds(6), |harness| generation(&harness.agreed()) > before)?;
    let member_ids = |harness: &Harness<'_>| {
        harness.agreed().groups.get(GROUP).map(|group| Vec::from_iter(group.members.keys().cloned()))
    };
    let next = generation(&harness.agreed());
    let first = member_ids(harness);
    harness.repair(held);
    let is_replaced =
        |harness: &Harness<'_>| generation(&harness.agreed()) == next && member_ids(harness) != first;
    if harness.wait(seconds(2), is_replaced)? {
        let what = format!("generation {next:?} of group {GROUP} was agreed twice, with different members");
        return Err(Failure::Safety(Violation { invariant: "I15-groups", what }));
    }
    harness.repair(gone);
    Ok(is_alone && is_in_time && went_on)
}

pub const TWO_COORDINATORS: Scenario = Scenario {
    name: "two-coordinators",
    hazard: 29,
    about: "a coordinator that the other nodes cannot reach keeps serving the members that can reach it",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 5, 4);
        plan.members = 4;
    },
    script: |harness| harness.provoke(3, "two nodes acted as the coordinator", two_coordinators),
};

fn two_coordinators(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    harness.require(seconds(30), "all members have their partitions", |harness| {
        members(&harness.agreed()) == 4
    })?;
    let Some(old) = harness.coordinator(&harness.agreed(), GROUP) else { return Ok(false) };
    let rest = hosts(nodes_except(harness, &[old]));
    harness.cut(&hosts([old]), &rest);
    let two = |harness: &Harness<'_>| {
        let believes =
            harness.world.views().get(&old).and_then(|view| harness.coordinator(&view.image, GROUP));
        believes == Some(old) && harness.coordinator(&harness.agreed(), GROUP).is_some_and(|id| id != old)
    };
    if !harness.wait(seconds(10), two)? {
        return Ok(false);
    }
    // Long enough for sessions to expire on both sides.
    harness.run_for(seconds(8))?;
    Ok(two(harness))
}

pub const REBALANCE_STORM: Scenario = Scenario {
    name: "rebalance-storm",
    hazard: 31,
    about: "a group with fifty slow members goes through a rolling restart of all nodes, then must stop \
        rebalancing",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 12);
        plan.members = MEMBERS;
        plan.overrides.member = |_, plan| plan.work = ms(1_000);
    },
    script: rebalance_storm,
};

const MEMBERS: usize = 50;

fn rebalance_storm(harness: &mut Harness<'_>) -> Result<(), Failure> {
    harness
        .require(seconds(40), "all members were there", |harness| members(&harness.agreed()) == MEMBERS)?;
    let before = generation(&harness.agreed());
    let rolling = PlannedFault {
        at_us: 0,
        lasts_us: 0,
        kind: FaultKind::RollingRestart,
        target: Target::Node,
        seed: harness.world.seed().fork("rolling"),
    };
    if harness.inject(&rolling).is_none() {
        return Err(not_provoked("the nodes were not restarted"));
    }
    // Members leave and return during the restarts.
    for member in 0..5 {
        let name = format!("member-{member}");
        let away = harness.crash_client(&name);
        harness.run_for(seconds(1))?;
        harness.repair(away);
    }
    let all_restarted =
        |harness: &Harness<'_>| harness.world.node_ids().iter().all(|id| harness.world.node(*id).lives() > 1);
    harness.require(seconds(40), "every node was restarted", all_restarted)?;
    harness.until(seconds(20), "the group did not rebalance", |harness| {
        match generation(&harness.agreed()) > before {
            true => Ok(()),
            false => Err("no member was told that restarted members rejoined".to_owned()),
        }
    })?;
    harness.settle()?;
    // No disturbance from here on, for twice the session timeout.
    harness.until(seconds(12), "the group did not stop rebalancing", at_rest)?;
    // A returning member changes assignments but must not evict others.
    let before = generation(&harness.agreed());
    let first_event = harness.history.len();
    let away = harness.crash_client("member-7");
    harness.run_for(ms(500))?;
    harness.repair(away);
    harness.until(seconds(20), "the group did not stop rebalancing the second time", |harness| {
        match generation(&harness.agreed()) > before {
            true => at_rest(harness),
            false => Err("no member noticed the restarted members".to_owned()),
        }
    })?;
    match harness.history[first_event..].iter().find(|event| matches!(event.kind, EventKind::Lost { .. })) {
        None => Ok(()),
        Some(event) => {
            let what = format!(
                "a member of a stable group was removed because another one joined: {:?}",
                event.kind
            );
            Err(Failure::Liveness(Violation { invariant: "I19-liveness", what }))
        }
    }
}

fn at_rest(harness: &mut Harness<'_>) -> Result<(), String> {
    match members(&harness.agreed()) {
        MEMBERS => Ok(()),
        count => Err(format!("{count} members are assigned")),
    }
}

pub const RETRY_DUPLICATE: Scenario = Scenario {
    name: "retry-duplicate",
    hazard: 32,
    about: "acknowledgements are lost, the leader dies, and the producer sends the same batches to its \
        successor",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 5, 1);
        plan.overrides.producer = |_, plan| {
            (plan.acks, plan.idempotent, plan.pause) = (Acks::All, true, ms(8));
        };
    },
    script: |harness| {
        harness.provoke(6, "a successor acknowledged what its predecessor had appended", retry_duplicate)
    },
};

fn retry_duplicate(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, ..) = get_trio(harness, &tp)?;
    harness.cut_one_way(&hosts([leader]), &["producer-0".to_owned()]);
    harness.run_for(ms(300))?;
    let high = harness.replica(leader, &tp).map_or(0, |at| at.high_watermark);
    harness.crash(leader);
    let first_event = harness.history.len();
    let sent = |event: &Event| match event.kind {
        EventKind::Send { attempt, .. } => Some(attempt),
        _ => None,
    };
    let before: BTreeSet<Attempt> = harness.history.iter().filter_map(sent).collect();
    harness.wait(seconds(15), |harness| {
        harness.history[first_event..].iter().any(|event| {
            matches!(event.kind, EventKind::Sent { attempt, outcome: Outcome::Acknowledged(Some(offset)), .. }
                if before.contains(&attempt) && offset < high)
        })
    })
}

pub const REPEATED_KEYS: Scenario = Scenario {
    name: "repeated-keys",
    hazard: 32,
    about: "records with idempotency keys are sent again to a leader that was cut off and has been a \
        follower since",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 1);
        plan.keyed_topic();
    },
    script: |harness| harness.provoke(4, "a record was acknowledged by two leaders", repeated_keys),
};

fn repeated_keys(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = Tp::new("payments", 0);
    let (leader, second, last) = get_trio(harness, &tp)?;
    // The leader will truncate what it appends from here on, and the producer will send it again.
    let cut = harness.cut(&hosts([leader]), &hosts([second, last]));
    let moved =
        harness.wait(seconds(15), |harness| harness.leader_of(&tp).is_some_and(|now| now != leader))?;
    harness.repair(cut);
    if !moved {
        return Ok(false);
    }
    let (next, ..) = get_trio(harness, &tp)?;
    harness.run_for(seconds(3))?;
    let first_event = harness.history.len();
    harness.crash(next);
    harness.start_in(next, seconds(2));
    let acknowledged = |event: &Event| match event.kind {
        EventKind::Sent { attempt, outcome: Outcome::Acknowledged(_), .. } => Some(attempt),
        _ => None,
    };
    let before: BTreeSet<Attempt> = harness.history.iter().filter_map(acknowledged).collect();
    harness.wait(seconds(15), |harness| {
        harness.history[first_event..]
            .iter()
            .filter_map(acknowledged)
            .any(|attempt| before.contains(&attempt))
    })
}

pub const UNKNOWN_OUTCOME: Scenario = Scenario {
    name: "unknown-outcome",
    hazard: 34,
    about: "no response reaches a producer until its delivery timeout: it must report the outcome as unknown",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 2);
        plan.producers = 2;
    },
    script: unknown_outcome,
};

fn unknown_outcome(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let unknown = harness.work.unknown;
    let nodes = harness.world.node_ids();
    let ends = |harness: &Harness<'_>| {
        let views = harness.world.views().values();
        views.flat_map(|view| view.replicas.get(&first_partition())).map(|at| at.high_watermark).max()
    };
    let before = ends(harness);
    let cut = harness.cut_one_way(&hosts(nodes.clone()), &["producer-0".to_owned()]);
    harness.run_for(ms(100))?;
    harness
        .world
        .trace()
        .note("play", format_args!("{} gets no responses from {}", "producer-0", host(nodes[0])));
    harness
        .require(seconds(30), "a send ended without a response", |harness| harness.work.unknown > unknown)?;
    harness.repair(cut);
    match ends(harness) > before {
        true => Ok(()),
        false => Err(not_provoked("nothing was appended meanwhile")),
    }
}
