//! Scenarios about the metadata's Raft log: votes and entries over power losses, snapshots, elections,
//! membership.

use super::Scenario;
use super::common::{
    first_partition, get_trio, is_back, ms, no_auto_rebalance, nodes_except, not_provoked, seconds,
    small_cluster,
};
use crate::faults::FaultKind;
use crate::faults::links::FaultId;
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::invariants::Violation;
use crate::run_plan::RunPlan;
use crate::workload::Signal;
use crate::world::{ClientWorld, Failure, software};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Admin, ErrorCode, NewTopic};
use strandline_node::config::NodeConfig;
use strandline_storage::disk::sim::{SimFault, SimOp, UnsyncedData};

/// Waits until all three nodes run, and returns the leader of Raft.
fn all_three(harness: &mut Harness<'_>) -> Result<u64, Failure> {
    harness.require(seconds(30), "a leader of Raft and all nodes up", |harness| {
        harness.controller().is_some() && harness.world.views().len() == 3
    })?;
    Ok(harness.controller().expect("it was just there"))
}

pub const RAFT_UNSYNCED: Scenario = Scenario {
    name: "raft-unsynced",
    hazard: 15,
    about: "voters lose power right after they have voted in a term",
    setup: |plan| small_cluster(plan, 3, 1),
    script: raft_unsynced,
};

fn raft_unsynced(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let mut hits = 0;
    for _ in 0..8 {
        let leader = all_three(harness)?;
        let term = harness.world.views()[&leader].raft.term;
        harness.crash(leader);
        harness.start_in(leader, ms(700));
        let promised = |harness: &Harness<'_>| {
            harness.world.views().values().find(|view| view.raft.term > term).map(|view| view.node)
        };
        if harness.wait(seconds(5), |harness| promised(harness).is_some())? {
            let voter = promised(harness).expect("it was just there");
            harness.lose_power(voter, UnsyncedData::Lost);
            harness.start_in(voter, ms(300));
            hits += 1;
        }
    }
    if hits < 4 {
        return Err(not_provoked(&format!("only {hits} power losses came right after a vote")));
    }
    Ok(())
}

pub const UNSYNCED_ENTRIES: Scenario = Scenario {
    name: "unsynced-entries",
    hazard: 15,
    about: "all voters have slow disks and lose power right after a commit; the followers return first",
    setup: |plan| small_cluster(plan, 3, 1),
    script: |harness| harness.provoke(4, "all voters lost power right after a commit", unsynced_entries),
};

fn unsynced_entries(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let leader = all_three(harness)?;
    let stop = start_storm(harness);
    harness.run_for(ms(100))?;
    let ids = harness.world.node_ids();
    let slow: Vec<FaultId> = ids.iter().map(|id| harness.slow_disk(*id, ms(150))).collect();
    // Enough entries that the next leader's own first ones cannot hide their loss from I12.
    let wanted = harness.world.views()[&leader].raft.last + 16;
    let committed = harness.wait(seconds(15), |harness| {
        harness.world.views().values().any(|view| view.raft.committed >= wanted)
    })?;
    stop.set();
    if !committed {
        return Ok(false);
    }
    for id in ids {
        harness.lose_power(id, UnsyncedData::Lost);
    }
    for fault in slow {
        harness.repair(fault);
    }
    // The old leader could continue in its term, and I12 checks a leader's log only in a new one.
    for id in nodes_except(harness, &[leader]) {
        harness.start_in(id, ms(100));
    }
    harness.wait(seconds(10), |harness| harness.controller().is_some())
}

pub const COMMITTED_AHEAD: Scenario = Scenario {
    name: "committed-ahead",
    hazard: 15,
    about: "a slow voter dies when a new file of its Raft log records a commit index whose entries are not \
        written yet",
    setup: |plan| {
        small_cluster(plan, 3, 1);
        plan.overrides.node = |config| {
            no_auto_rebalance(config);
            config.raft_log_segment_bytes = 4 << 10;
        };
    },
    script: committed_ahead,
};

fn committed_ahead(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let stop = start_storm(harness);
    for _ in 0..6 {
        let leader = all_three(harness)?;
        let id = nodes_except(harness, &[leader])[0];
        // The other two nodes agree on entries before this one has written them.
        let slow = harness.slow_disk(id, ms(30));
        harness.run_for(ms(300))?;
        let files = harness.world.node(id).machine().disk.files();
        let number = |path: &std::path::Path| {
            path.file_name()?.to_str()?.strip_suffix(".raftlog")?.parse::<u64>().ok()
        };
        let newest =
            files.iter().filter_map(|(path, _)| number(path)).max().ok_or_else(|| not_provoked("a log"))?;
        // The next file's header is written, the write after it fails.
        let next = format!("{:020}.raftlog", newest + 1);
        harness.fail_disk(id, FaultKind::WriteError, SimFault::eio(SimOp::Write).on(next).after(1));
        harness.require(seconds(20), "the write failed", |harness| !harness.world.node(id).is_up())?;
        harness.repair(slow);
        harness.start(id);
        is_back(harness, id, "a voter that died while its log got a new file did not come back")?;
    }
    stop.set();
    Ok(())
}

pub const METADATA_REWIND: Scenario = Scenario {
    name: "metadata-rewind",
    hazard: 17,
    about: "all nodes lose power at once; one that returns with older metadata must not serve clients from \
        it",
    setup: |plan| {
        small_cluster(plan, 3, 2);
        plan.overrides.node = |config| {
            super::common::no_auto_rebalance(config);
            // Small files, so that power is lost around the end of one and the start of the next.
            config.raft_log_segment_bytes = 4 << 10;
        };
    },
    script: |harness| {
        harness.provoke(4, "a node came back with older metadata and caught up", metadata_rewind)
    },
};

fn metadata_rewind(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let before = harness.agreed().index;
    for id in harness.world.node_ids() {
        harness.lose_power(id, UnsyncedData::Random);
        harness.start_in(id, ms(300));
    }
    let behind = |harness: &Harness<'_>| harness.world.views().values().any(|view| view.image.index < before);
    let rewound = harness.wait(seconds(10), behind)?;
    Ok(rewound && harness.wait(seconds(20), |harness| harness.agreed().index > before)?)
}

pub const METADATA_BEHIND: Scenario = Scenario {
    name: "metadata-behind",
    hazard: 17,
    about: "a node with outdated metadata is asked to create a topic that has just been deleted",
    setup: |plan| small_cluster(plan, 3, 1),
    script: |harness| {
        harness.provoke(6, "the node with the request did not know of the deletion yet", metadata_behind)
    },
};

/// Makes one request with a new client that knows only this node, and returns the response.
fn ask(
    harness: &mut Harness<'_>,
    node: u64,
    request: impl AsyncFnOnce(Admin) -> strandline_client::Result<()> + Clone + 'static,
) -> Result<strandline_client::Result<()>, Failure> {
    let response: Arc<Mutex<Option<strandline_client::Result<()>>>> = Arc::default();
    let address = harness.world.address_of(node);
    let client_response = response.clone();
    let code = async move |world: ClientWorld| {
        let client = world.sdk(&address).build().expect("the options are usable");
        let result = request.clone()(client.admin()).await;
        *client_response.lock() = Some(result);
    };
    harness.world.add_client(&format!("asker-{}", harness.world.now_us()), software(code));
    harness.require(seconds(40), "an answer", |_| response.lock().is_some())?;
    Ok(response.lock().take().expect("it was just there"))
}

fn metadata_behind(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let Some(controller) = harness.controller() else { return Ok(false) };
    let behind = nodes_except(harness, &[controller])[0];
    let name = format!("short-lived-{}", harness.world.now_us());
    let knows = |harness: &Harness<'_>| {
        let view = harness.world.views().get(&behind);
        view.is_some_and(|view| view.image.partitions.keys().any(|tp| *tp.topic == *name))
    };
    let topic = NewTopic::new(&name).partitions(1);
    let create = |topic: NewTopic| async move |admin: Admin| admin.create_topic(topic).await.map(drop);
    if ask(harness, controller, create(topic.clone()))?.is_err() || !harness.wait(seconds(10), knows)? {
        return Ok(false);
    }
    let slow = harness.slow_link(&host(controller), &host(behind), ms(400));
    let deleted = name.clone();
    let delete = async move |admin: Admin| admin.delete_topic(&deleted).await;
    let provoked = ask(harness, controller, delete)?.is_ok() && knows(harness);
    let response = ask(harness, behind, create(topic.validate_only()))?;
    harness.repair(slow);
    match response {
        Err(error) if provoked && error.code() == Some(ErrorCode::TopicExists) => {
            let what = format!("the topic was deleted, and node {behind} refuses its name: {error}");
            Err(Failure::Safety(Violation { invariant: "I13-metadata", what }))
        }
        _ => Ok(provoked),
    }
}

/// Changes metadata in eight parallel loops until `stop` is set.
async fn storm(world: ClientWorld, bootstrap: String, topic: String, stop: Signal) {
    let client = world.sdk(&bootstrap).build().expect("the options are usable");
    let one = |number: u64| {
        let client = client.clone();
        let topic = topic.clone();
        let stop = stop.clone();
        async move {
            for round in 0.. {
                if stop.is_set() {
                    break;
                }
                // Always more than a week, so that nothing is deleted.
                let keep = 700_000_000 + number * 1_000_000 + round % 1_000_000;
                let admin = client.admin();
                let change = admin.alter_topic(&topic, [("retention.ms".to_owned(), keep.to_string())], []);
                if tokio::time::timeout(seconds(10), change).await.is_err() {
                    tokio::time::sleep(ms(100)).await;
                }
            }
        }
    };
    futures::future::join_all((0..8).map(one)).await;
}

/// Plans a cluster that takes snapshots often.
pub fn stormy(plan: &mut RunPlan, nodes: usize) {
    small_cluster(plan, nodes, 1);
    plan.overrides.node = frequent_snapshots;
}

/// The configuration of a node in a [`stormy`] cluster.
pub fn frequent_snapshots(config: &mut NodeConfig) {
    no_auto_rebalance(config);
    config.raft_snapshot_entries = 200;
}

/// Starts a client that changes metadata until the returned signal is set.
pub fn start_storm(harness: &mut Harness<'_>) -> Signal {
    let stop = Signal::default();
    let bootstrap = harness.world.bootstrap();
    let topic = harness.plan.topics[0].name.clone();
    let client_stop = stop.clone();
    let code = async move |world| storm(world, bootstrap.clone(), topic.clone(), client_stop.clone()).await;
    harness.world.add_client(&format!("storm-{}", harness.world.now_us()), software(code));
    stop
}

/// Time limit for enough metadata changes to trigger a snapshot.
pub const SNAPSHOT_WITHIN: Duration = Duration::from_secs(60);

/// A file name survives a power loss without the file's contents about one time in four, so several losses
/// are needed.
const POWER_LOSSES: usize = 9;

pub const SNAPSHOT_INTERRUPTED: Scenario = Scenario {
    name: "snapshot-interrupted",
    hazard: 18,
    about: "on each node a different step of taking a snapshot fails, and the node dies of the error or \
        loses power",
    setup: |plan| stormy(plan, 3),
    script: snapshot_interrupted,
};

fn snapshot_interrupted(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let steps = [
        (FaultKind::WriteError, SimOp::Write),
        (FaultKind::FsyncError, SimOp::Sync),
        (FaultKind::WriteError, SimOp::Rename),
    ];
    for (id, (kind, operation)) in harness.world.node_ids().into_iter().zip(steps) {
        harness.fail_disk(id, kind, SimFault::eio(operation).on("snapshots"));
    }
    let stop = start_storm(harness);
    let hit = |harness: &Harness<'_>| {
        harness.world.node_ids().into_iter().all(|id| harness.world.node(id).machine().disk.faults_hit() > 0)
    };
    harness.require(SNAPSHOT_WITHIN, "a failure in each node's snapshot", hit)?;
    let taken = |harness: &Harness<'_>| {
        harness.world.views().len() == 3 && harness.world.views().values().all(|view| view.raft.snapshot > 0)
    };
    harness.require(SNAPSHOT_WITHIN, "a snapshot on each node in the end", taken)?;
    // If a node renamed a snapshot before syncing it, a power loss now leaves only the name.
    for round in 0..POWER_LOSSES {
        let ids = harness.world.node_ids();
        let id = ids[round % ids.len()];
        let hits = |harness: &Harness<'_>| harness.world.node(id).machine().disk.faults_hit();
        let before = hits(harness);
        harness.fail_disk(id, FaultKind::FsyncError, SimFault::eio(SimOp::Sync).on("snapshots"));
        harness.require(SNAPSHOT_WITHIN, "a snapshot that could not be synced", |harness| {
            hits(harness) > before
        })?;
        harness.lose_power(id, UnsyncedData::Random);
        harness.start_in(id, ms(200));
        is_back(harness, id, "a node that lost power while it took a snapshot did not come back")?;
    }
    stop.set();
    Ok(())
}

pub const SNAPSHOT_CATCH_UP: Scenario = Scenario {
    name: "snapshot-catch-up",
    hazard: 19,
    about: "a node returns from a crash or a pause after the log entries that it lacks were purged",
    setup: |plan| {
        stormy(plan, 3);
        // A purge is then due before the stream to a paused node fails, and the snapshot follows at once.
        plan.overrides.node = |config| {
            frequent_snapshots(config);
            config.raft_snapshot_entries = 20;
        };
    },
    script: snapshot_catch_up,
};

fn snapshot_catch_up(harness: &mut Harness<'_>) -> Result<(), Failure> {
    for stands_still in [false, true, true] {
        catch_up(harness, stands_still)?;
    }
    Ok(())
}

fn catch_up(harness: &mut Harness<'_>, stands_still: bool) -> Result<(), Failure> {
    let controller = all_three(harness)?;
    let late = nodes_except(harness, &[controller])[0];
    let stop = start_storm(harness);
    harness.run_for(ms(300))?;
    let last = harness.world.views()[&late].raft.last;
    let pause = stands_still.then(|| harness.pause(&host(late)));
    if pause.is_none() {
        harness.crash(late);
    }
    let purged = |harness: &Harness<'_>| {
        let leader = harness.controller();
        leader.is_some_and(|id| harness.world.views()[&id].raft.purged > last)
    };
    harness.require(SNAPSHOT_WITHIN, "the entries that the node lacks were purged", purged)?;
    match pause {
        Some(pause) => harness.repair(pause),
        None => harness.start(late),
    }
    // The changes go on, so that the leader has entries to send after the snapshot.
    harness.require(seconds(30), "it got a snapshot", |harness| {
        harness.world.views().get(&late).is_some_and(|view| view.raft.snapshot > last)
    })?;
    stop.set();
    if !stands_still {
        // The node has purged its log, and has nothing but the snapshot to start from.
        harness.run_for(ms(50))?;
        harness.crash(late);
        harness.start(late);
    }
    let newest = harness.world.views().values().map(|view| view.raft.committed).max();
    harness.until(seconds(15), "the node that got a snapshot did not get the entries after it", |harness| {
        match harness.world.views().get(&late).map(|view| view.raft.committed) {
            known if known >= newest => Ok(()),
            known => Err(format!("node {late} knows {known:?} of {newest:?}")),
        }
    })
}

pub const MEMBERSHIP_IN_PARTITION: Scenario = Scenario {
    name: "membership-in-partition",
    hazard: 22,
    about: "a node joins while the leader of Raft is in a minority, and the leader dies while the voters change",
    setup: |plan| small_cluster(plan, 3, 1),
    script: membership_in_partition,
};

fn membership_in_partition(harness: &mut Harness<'_>) -> Result<(), Failure> {
    harness.settle()?;
    let leader = harness.controller().ok_or_else(|| not_provoked("a leader of Raft"))?;
    let others = nodes_except(harness, &[leader]);
    let cut = harness.cut(&hosts([leader]), &hosts(others.clone()));
    let fourth = harness.plan.joining(4);
    harness.world.add_node(fourth);
    let minority = harness.cut(&hosts([leader]), &hosts([4]));
    harness.require(seconds(30), "the fourth node was registered by the others", |harness| {
        let other = harness.world.views().get(&others[0]);
        other.is_some_and(|view| view.image.brokers.contains_key(&4))
            && harness.world.views().get(&leader).is_some_and(|view| !view.image.brokers.contains_key(&4))
    })?;
    harness.run_for(seconds(1))?;
    harness.repair(minority);
    harness.repair(cut);
    harness.settle()?;

    // With a fifth node there are five voters. The next leader must complete the change to them.
    let fifth = harness.plan.joining(5);
    harness.world.add_node(fifth);
    harness.require(seconds(60), "a follower learned of the new voters", |harness| {
        harness.world.views().values().any(|view| view.raft.voters.count_ones() > 3 && !view.raft.leader)
    })?;
    if let Some(leader) = harness.controller() {
        harness.crash(leader);
    }
    harness.run_for(seconds(2))
}

pub const DISRUPTIVE_SERVER: Scenario = Scenario {
    name: "disruptive-server",
    hazard: 23,
    about: "a voter receives no messages but can send them: it must not force one election after the other",
    setup: |plan| small_cluster(plan, 3, 1),
    script: disruptive_server,
};

fn disruptive_server(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let (leader, ..) = get_trio(harness, &first_partition())?;
    let controller = harness.controller().ok_or_else(|| not_provoked("a leader of Raft"))?;
    let deaf = nodes_except(harness, &[controller, leader])[0];
    let others = nodes_except(harness, &[deaf]);
    let cut = harness.cut_one_way(&hosts(others.clone()), &hosts([deaf]));
    let known =
        |harness: &Harness<'_>, id| harness.world.views().get(&id).map_or(0, |view| view.raft.committed);
    let term = |harness: &Harness<'_>| others.iter().map(|id| harness.world.views()[id].raft.term).max();
    let before = term(harness);
    let stood = known(harness, deaf);
    harness.run_for(seconds(6))?;
    let after = term(harness);
    if known(harness, deaf) > stood + 2 || known(harness, others[0]) <= stood {
        return Err(not_provoked("the voter received messages, or nothing was committed meanwhile"));
    }
    if after > before.map(|term| term + 2) {
        let what = format!(
            "{}, a voter that receives no messages, raised the term from {before:?} to \
            {after:?}",
            host(deaf)
        );
        return Err(Failure::Liveness(crate::invariants::Violation { invariant: "I19-liveness", what }));
    }
    harness.repair(cut);
    // Ten election timeouts. The deaf voter is heard again. With pre-vote it asks before it becomes a
    // candidate, and no other node has a reason to support it.
    harness.run_for(seconds(4))?;
    let leads = harness.controller();
    let now = term(harness);
    if leads == Some(controller) && now == after {
        return Ok(());
    }
    let what = format!(
        "after the link of {} was repaired, Raft's leader changed from {controller} in term {after:?} to \
         {leads:?} in term {now:?}",
        host(deaf)
    );
    Err(Failure::Liveness(crate::invariants::Violation { invariant: "I19-liveness", what }))
}
