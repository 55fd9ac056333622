//! Scenarios with damaged or lost metadata disks, jumping clocks, and clients with outdated metadata.

use super::Scenario;
use super::common::{
    first_partition, get_trio, ms, nodes_except, not_provoked, seconds, short_replica_lag, small_cluster,
    transfer_raft_leadership,
};
use super::raft::{SNAPSHOT_WITHIN, frequent_snapshots, start_storm, stormy};
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::history::EventKind;
use crate::invariants::{Violation, i19_liveness};
use crate::run_plan::RunPlan;
use crate::workload::admin::AdminCommand;
use crate::world::{ClientWorld, Failure, NodeState, software};
use rand::RngExt;
use std::cell::Cell;
use std::rc::Rc;
use strandline_client::{OffsetSpec, TopicPartition};
use strandline_storage::disk::sim::UnsyncedData;

/// Number of segment files in their usual place. (Recovery may truncate a file that was being written, so
/// contents are not compared.)
fn kept(harness: &Harness<'_>, id: u64) -> usize {
    let files = harness.world.node(id).machine().disk.files();
    let is_record_file = |path: &std::path::Path| {
        path.starts_with("/data/logs") && path.extension().is_some_and(|extension| extension == "log")
    };
    files.iter().filter(|(path, _)| is_record_file(path)).count()
}

/// Whether the node ended itself with an error that contains `because`.
fn has_refused(harness: &Harness<'_>, id: u64, because: &str) -> bool {
    matches!(harness.world.node(id).state(), NodeState::Ended(Some(why)) if why.contains(because))
}

pub const ORPHAN_DELETE: Scenario = Scenario {
    name: "orphan-delete",
    hazard: 20,
    about: "a replica moves away from a node that is down, and bits flip in the node's snapshot of the \
        metadata: the node must not delete its partitions as orphans",
    setup: |plan| {
        stormy(plan, 4);
        plan.overrides.node = |config| {
            frequent_snapshots(config);
            // Otherwise the node gets the replica back, in place of the one that the script stops.
            config.replica_replace_after = seconds(900);
        };
    },
    script: orphan_delete,
};

fn set_minimum(harness: &mut Harness<'_>, replicas: usize) -> Result<(), Failure> {
    let set = vec![("min.insync.replicas".to_owned(), replicas.to_string())];
    let change =
        harness.commands.submit(AdminCommand::AlterTopic { name: first_partition().topic.to_string(), set });
    let done = |harness: &Harness<'_>| harness.commands.result(change).is_some_and(|result| result.is_ok());
    harness.require(seconds(20), "the minimum was changed", done)
}

fn orphan_delete(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let (leader, away, stays) = get_trio(harness, &first_partition())?;
    let fourth = nodes_except(harness, &[leader, away, stays])[0];
    harness.crash(away);
    let wanted = vec![leader, stays, fourth];
    harness.commands.submit(AdminCommand::Reassign { tp: first_partition(), replicas: wanted.clone() });
    let moved = |harness: &Harness<'_>| harness.partition(&first_partition()).replicas == wanted;
    harness.require(seconds(40), "the replica moved away", moved)?;
    // With fewer replicas in sync than the minimum, the old log may be needed. The voters keep their majority.
    set_minimum(harness, 3)?;
    harness.crash(if away == 4 { stays } else { 4 });
    let shrunk = |harness: &Harness<'_>| harness.partition(&first_partition()).isr.len() == 2;
    harness.require(seconds(20), "a replica left the ISR", shrunk)?;
    harness.start(away);
    let serves = |harness: &Harness<'_>| harness.agreed().brokers.get(&away).is_some_and(|b| !b.fenced);
    harness.require(seconds(20), "the node was back", serves)?;
    harness.run_for(seconds(10))?;
    if kept(harness, away) == 0 {
        let what = format!("node {away} has deleted its old log while too few other replicas were in sync");
        return Err(Failure::Safety(Violation { invariant: "I17-integrity", what }));
    }
    set_minimum(harness, 2)?;
    harness.settle()?;
    harness.require(seconds(60), "the old log was deleted", |harness| kept(harness, away) == 0)?;
    let stop = start_storm(harness);
    let with_snapshot = |harness: &Harness<'_>| {
        let replicas = harness.partition(&first_partition()).replicas.clone();
        let mut taken =
            harness.world.views().values().filter(|view| view.raft.snapshot > 0 && view.node != leader);
        taken.find(|view| replicas.contains(&view.node)).map(|view| view.node)
    };
    harness.require(SNAPSHOT_WITHIN, "a snapshot was taken", |harness| with_snapshot(harness).is_some())?;
    stop.set();
    let id = with_snapshot(harness).expect("it was just there");
    harness.crash(id);
    let before = kept(harness, id);
    if harness.rot(id, ".snapshot", 3) == 0 || before == 0 {
        return Err(not_provoked("there was no snapshot to damage, or no data"));
    }
    harness.start(id);
    harness.require(seconds(20), "the node registered with repaired metadata", |harness| {
        harness.world.views().get(&id).is_some_and(|view| view.broker_epoch.is_some())
    })?;
    let after = kept(harness, id);
    if after < before {
        let what =
            format!("with a damaged snapshot node {id} has {after} of {before} files of its partitions left");
        return Err(Failure::Safety(Violation { invariant: "I17-integrity", what }));
    }
    Ok(())
}

pub const WIPED_NODE: Scenario = Scenario {
    name: "wiped-node",
    hazard: 21,
    about: "a node comes back under its old id with an empty disk",
    setup: |plan| small_cluster(plan, 4, 1),
    script: wiped_node,
};

fn wiped_node(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let (leader, second, _) = get_trio(harness, &first_partition())?;
    // One of the nodes that formed the cluster, since it has voted before.
    let id = *[second, 1, 2, 3].iter().find(|id| **id <= 3 && **id != leader).expect(
        "three nodes formed the \
            cluster",
    );
    let epoch = |harness: &Harness<'_>| harness.agreed().brokers.get(&id).map(|broker| broker.epoch);
    let before = epoch(harness);
    harness.lose_power(id, UnsyncedData::Lost);
    harness.wipe(id);
    harness.run_for(ms(200))?;
    harness.start(id);
    harness.require(seconds(20), "the node was refused", |harness| {
        has_refused(harness, id, "another data directory")
    })?;
    if epoch(harness) != before {
        let what = format!("node {id} was registered with an empty disk");
        return Err(Failure::Safety(Violation { invariant: "I11-unclean-return", what }));
    }
    harness.injector.readmit_node(id);
    harness.settle()
}

pub const HALF_JOINED: Scenario = Scenario {
    name: "half-joined",
    hazard: 21,
    about: "only a joining node with an empty disk learns from the leader that it is a voter, before both \
        go down",
    setup: |plan| small_cluster(plan, 5, 1),
    script: |harness| harness.provoke(6, "only the new node knew of its membership", half_joined),
};

fn half_joined(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let Some(leader) = harness.controller() else { return Ok(false) };
    let rest = nodes_except(harness, &[leader]);
    let (id, others) = rest.split_first().expect("five nodes");
    let id = *id;
    harness.lose_power(id, UnsyncedData::Lost);
    harness.wipe(id);
    harness.injector.readmit_node(id);
    if !harness.wait(seconds(40), |harness| harness.world.node(id).is_up())?
        || harness.controller() != Some(leader)
    {
        return Ok(false);
    }
    let adds_it =
        |harness: &Harness<'_>| harness.world.views().get(&leader).is_some_and(|view| view.raft.changing);
    if !harness.wait(seconds(10), adds_it)? {
        return Ok(false);
    }
    harness.cut(&hosts([leader]), &hosts(others.to_vec()));
    let last =
        |harness: &Harness<'_>, id: u64| harness.world.views().get(&id).map_or(0, |view| view.raft.last);
    let knows_more =
        |harness: &Harness<'_>| others.iter().all(|other| last(harness, *other) < last(harness, id));
    let has_heard = harness.wait(seconds(5), knows_more)?;
    harness.crash(id);
    let is_succeeded = |harness: &Harness<'_>| harness.controller().is_some_and(|id| id != leader);
    harness.require(seconds(10), "another leader", is_succeeded)?;
    harness.start(id);
    Ok(has_heard)
}

pub const FORMER_MAJORITY: Scenario = Scenario {
    name: "former-majority",
    hazard: 21,
    about: "two nodes are removed and join again with empty disks; a former leader, cut off since before \
        the removal, reaches them first and would have a majority with them",
    setup: |plan| {
        // Five nodes vote, and two more can replace the removed ones.
        small_cluster(plan, 7, 1);
    },
    script: |harness| harness.provoke(5, "a former leader could reach both", former_majority),
};

/// Removes a node, repeating the command until it succeeds.
fn remove(harness: &mut Harness<'_>, id: u64) -> Result<(), Failure> {
    for _ in 0..5 {
        let command = harness.commands.submit(AdminCommand::RemoveNode { node: id });
        let has_response = |harness: &Harness<'_>| harness.commands.result(command).is_some();
        harness.require(seconds(40), "an answer about a removal", has_response)?;
        if matches!(harness.commands.result(command), Some(Ok(()))) {
            return Ok(());
        }
    }
    Err(not_provoked("a node could not be removed"))
}

fn former_majority(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let Some(former) = harness.controller() else { return Ok(false) };
    let voters = harness.world.views().get(&former).map_or(0, |view| view.raft.voters);
    let mut rest = nodes_except(harness, &[former]);
    rest.sort_by_key(|id| voters & 1 << id == 0);
    let (gone, stay) = rest.split_at(2);
    // The admin client stays connected to the nodes that remain.
    harness.cut(&hosts([former]), &[hosts(stay.to_vec()), vec!["admin".to_owned()]].concat());
    let between = harness.cut(&hosts([former]), &hosts(gone.to_vec()));
    let is_succeeded = |harness: &Harness<'_>| harness.controller().is_some_and(|id| id != former);
    harness.require(seconds(10), "another leader", is_succeeded)?;
    for id in gone {
        // The node must run while it is removed, because a majority of the five voters needs it. It then ends
        // automatically.
        harness.start_in(*id, seconds(3600));
        remove(harness, *id)?;
        harness.require(seconds(20), "the removed node ended", |harness| !harness.world.node(*id).is_up())?;
        harness.wipe(*id);
    }
    for id in gone {
        for other in stay {
            harness.slow_link(&host(*id), &host(*other), ms(400));
        }
    }
    let term =
        |harness: &Harness<'_>, id: &u64| harness.world.views().get(id).map_or(0, |view| view.raft.term);
    let is_behind = stay.iter().all(|id| term(harness, id) > term(harness, &former));
    // After a restart the former leader is a candidate.
    harness.crash(former);
    harness.repair(between);
    harness.start(former);
    for id in gone {
        harness.join_anew(*id, stay);
    }
    // Once both nodes have heard from any leader, they are left alone with the former one.
    let have_heard = |harness: &Harness<'_>| gone.iter().all(|id| term(harness, id) > 0);
    harness.require(seconds(60), "both nodes knew a leader", have_heard)?;
    let alone = harness.cut(&hosts(gone.to_vec()), &hosts(stay.to_vec()));
    harness.run_for(seconds(4))?;
    harness.repair(alone);
    let are_back = |harness: &Harness<'_>| gone.iter().all(|id| harness.agreed().brokers.contains_key(id));
    harness.require(seconds(60), "both nodes joined again", are_back)?;
    Ok(is_behind)
}

pub const RAFT_BIT_ROT: Scenario = Scenario {
    name: "raft-bit-rot",
    hazard: 24,
    about: "a voter's Raft log is damaged, beside a leader and when only a lagging voter runs",
    setup: |plan| {
        small_cluster(plan, 3, 1);
        plan.overrides.node = |config| {
            super::common::no_auto_rebalance(config);
            // Larger segments get zeros ahead of their frames, where most of the flips would land.
            config.raft_log_segment_bytes = config.raft_log_segment_bytes.min(64 << 10);
        };
    },
    script: raft_bit_rot,
};

fn raft_bit_rot(harness: &mut Harness<'_>) -> Result<(), Failure> {
    for distance in [10, 200] {
        harness.settle()?;
        let leader = harness.controller().ok_or_else(|| not_provoked("a leader of Raft"))?;
        let [damaged, lagging] = nodes_except(harness, &[leader])[..] else {
            unreachable!("there are three nodes")
        };
        harness.crash(damaged);
        harness.rot(damaged, "/raft/", 12);
        harness.start(damaged);
        harness.settle()?;

        harness.crash(lagging);
        let topic = &harness.plan.topics[0];
        let change = AdminCommand::AlterTopic { name: topic.name.clone(), set: topic.configs.clone() };
        for _ in 0..3 {
            harness.carry_out(change.clone())?;
        }
        harness.crash(leader);
        harness.crash(damaged);
        destroy_raft_frame(harness, damaged, distance);
        harness.start(damaged);
        harness.start(lagging);
        // Longer than intact voters wait for a silent one.
        harness.run_for(seconds(9))?;
        harness.start(leader);
    }
    harness.settle()
}

/// Flips more bits than a checksum corrects, `distance` bytes before the end of a node's Raft log.
fn destroy_raft_frame(harness: &mut Harness<'_>, id: u64, distance: u64) {
    let disk = &harness.world.node(id).machine().disk;
    let paths = disk.files().into_iter().map(|(path, _)| path);
    let segments = paths
        .filter(|path| path.starts_with("/data/raft/log") && path.extension() == Some("raftlog".as_ref()));
    let Some(path) = segments.max() else { return };
    let bytes = disk.read_durable(&path).unwrap_or_default();
    let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else { return };
    let at = (last as u64).saturating_sub(distance);
    harness.rot_places(id, &path, &[at, at + 1, at + 2]);
}

pub const CLOCK_JUMP: Scenario = Scenario {
    name: "clock-jump",
    hazard: 25,
    about: "wall clocks jump by up to an hour and drift by 10 %, while leaders fail and consumer groups work",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 2);
        plan.members = 2;
    },
    script: clock_jump,
};

fn clock_jump(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let mut rng = harness.world.seed().fork("play").rng();
    for _ in 0..3 {
        let ids = harness.world.node_ids();
        for (number, id) in ids.iter().enumerate() {
            let by_ms = rng.random_range(1_800_000..3_600_000) * if number % 2 == 0 { 1 } else { -1 };
            harness.jump_clock(*id, by_ms);
            harness.drift_clock(*id, rng.random_range(-100_000..100_000));
        }
        harness.run_for(seconds(2))?;
        if let Some(leader) = harness.leader_of(&first_partition()) {
            // A paused process refuses no connection, so only timeouts reveal it. If it also led Raft, the
            // new leader of Raft has never heard from it, must measure the time itself, and sees its clock
            // set back by an hour again and again.
            transfer_raft_leadership(harness, leader)?;
            let paused = harness.pause(&host(leader));
            for _ in 0..6 {
                harness.run_for(ms(400))?;
                for id in ids.iter().filter(|id| **id != leader) {
                    harness.jump_clock(*id, -3_600_000);
                }
            }
            harness.until(i19_liveness::LEADERS_WITHIN, "a paused leader was not replaced", |harness| {
                match harness.leader_of(&first_partition()) {
                    Some(id) if id != leader => Ok(()),
                    known => Err(format!("{known:?} leads")),
                }
            })?;
            harness.repair(paused);
        }
        harness.run_for(seconds(4))?;
    }
    let now = harness.world.now_us();
    let times: Vec<i64> = harness
        .world
        .node_ids()
        .iter()
        .map(|id| harness.world.node(*id).machine().clock.read_ms(now))
        .collect();
    let apart = times.iter().max().zip(times.iter().min()).map_or(0, |(latest, earliest)| latest - earliest);
    match apart > 600_000 {
        true => Ok(()),
        false => Err(not_provoked(&format!("the clocks are only {apart} ms apart"))),
    }
}

pub const OLDER_METADATA: Scenario = Scenario {
    name: "older-metadata",
    hazard: 26,
    about: "clients know the new leader, and a node that is cut off names the old one to them",
    setup: |plan| {
        small_cluster(plan, 3, 1);
        plan.overrides.node = short_replica_lag;
    },
    script: older_metadata,
};

/// Starts a client that refreshes its metadata and then asks for the end of the first partition, again and again.
/// Returns the number of its finished rounds. The watcher cannot do this: it first asks for a group's offsets, and
/// waits there for as long as it reaches no majority.
fn start_end_reader(harness: &mut Harness<'_>, name: &str) -> Rc<Cell<u32>> {
    let rounds = Rc::new(Cell::new(0_u32));
    let bootstrap = harness.world.bootstrap();
    let stop = harness.stop.clone();
    let finished = rounds.clone();
    let code = async move |world: ClientWorld| {
        let client =
            world.sdk(&bootstrap).operation_timeout(seconds(1)).build().expect("the options are usable");
        let session = world.recorder.new_session();
        let tp = first_partition();
        let wanted = TopicPartition::new(&*tp.topic, tp.partition);
        while !stop.is_set() {
            if let Err(error) = client.refresh().await {
                world.recorder.note(&world.name, format_args!("refresh: {error}"));
            }
            let asked_us = world.recorder.now_us();
            if let Ok(listed) = client.admin().list_offsets([(wanted.clone(), OffsetSpec::Latest)]).await {
                let offset = listed[&wanted].offset.unwrap_or(0);
                let kind = EventKind::EndRead { session, tp: tp.clone(), latest: true, offset, asked_us };
                world.recorder.record(&world.name, kind);
            }
            finished.set(finished.get() + 1);
            tokio::time::sleep(ms(200)).await;
        }
        world.recorder.record(&world.name, EventKind::Gone { session });
    };
    harness.world.add_client(name, software(code));
    rounds
}

fn older_metadata(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let tp = first_partition();
    let (old, ..) = get_trio(harness, &tp)?;
    let others = hosts(nodes_except(harness, &[old]));
    harness.cut(&hosts([old]), &others);
    harness.require(seconds(20), "another leader", |harness| {
        harness.leader_of(&tp).is_some_and(|id| id != old)
    })?;
    let new = harness.leader_of(&tp).expect("it was just there");
    // The producer would wait for the old leader's response for a while, so it is restarted. It then writes
    // through the new leader, and clients are told ends beyond the old leader's.
    harness.cut(&["producer-0".to_owned()], &hosts([old]));
    let dead = harness.crash_client("producer-0");
    harness.run_for(ms(200))?;
    harness.repair(dead);
    let before = harness.work.acknowledged;
    harness.require(seconds(30), "the new leader took records", |harness| {
        harness.work.acknowledged > before + 20
    })?;
    // The clients must learn of the new leader, and later be able to ask only the old one for metadata.
    let rounds = start_end_reader(harness, "end-reader");
    let clients = ["watcher", "reader-0", "end-reader"].map(str::to_owned);
    for reach in [others.clone(), hosts([old]), others.clone(), hosts([old])] {
        let rest: Vec<String> =
            hosts(harness.world.node_ids()).into_iter().filter(|node| !reach.contains(node)).collect();
        let cut = harness.cut(&clients, &rest);
        // The first of these rounds has begun before the cut.
        let enough = rounds.get() + 3;
        harness.run_for(seconds(14))?;
        harness
            .require(seconds(20), "a client asked for metadata and the end", |_| rounds.get() >= enough)?;
        harness.repair(cut);
    }
    let knows = harness.world.views().get(&old).map(|view| view.image.partitions[&tp].leader);
    match knows == Some(Some(old)) && harness.leader_of(&tp) == Some(new) {
        true => Ok(()),
        false => Err(not_provoked("the old leader learned of the new one")),
    }
}

pub const STALE_CLIENT_METADATA: Scenario = Scenario {
    name: "stale-client-metadata",
    hazard: 26,
    about: "a producer can reach only the old leader, which has handed leadership over",
    setup: |plan| small_cluster(plan, 4, 1),
    script: |harness| harness.provoke(4, "a producer could reach only the old leader", stale_client_metadata),
};

fn stale_client_metadata(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let tp = first_partition();
    let (leader, second, last) = get_trio(harness, &tp)?;
    let rest = hosts(nodes_except(harness, &[leader]));
    harness.cut(&["producer-0".to_owned()], &rest);
    harness.commands.submit(AdminCommand::Reassign { tp: tp.clone(), replicas: vec![second, leader, last] });
    harness.commands.submit(AdminCommand::ElectPreferred { tp: tp.clone() });
    if !harness.wait(seconds(20), |harness| harness.leader_of(&tp).is_some_and(|id| id != leader))? {
        return Ok(false);
    }
    // Records in flight still get responses; after that nothing may be acknowledged.
    harness.run_for(seconds(1))?;
    let before = harness.work.acknowledged;
    harness.run_for(seconds(2))?;
    let alive = harness.world.node(leader).is_up();
    Ok(alive && harness.work.acknowledged == before)
}
