//! After the run's own checks the majority of the voters loses its disks for good, and the operator follows
//! recovering.md: `cluster recover` on the survivor with the newest metadata, which may have been away for a while, then
//! `replace-node` for each lost node.
//!
//! No record may change. Only records that were written while the survivor was away may be missing, and their partition
//! must report an unclean election.

use super::Condition;
use super::shell::{SETTLING, Shell, Terms, read_logs, retry_without_faults, run_calm, settle};
use crate::faults::FaultKind;
use crate::harness::Harness;
use crate::history::Tp;
use crate::invariants::Violation;
use crate::invariants::i01_durability::NAME;
use crate::invariants::i28_backup::Log;
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::workload::admin::AdminCommand;
use crate::world::Failure;
use futures::future::try_join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Client, Error, NewTopic, Record};
use strandline_raft::recover;
use strandline_storage::disk::Disk;
use strandline_storage::disk::sim::UnsyncedData;

pub const LOST_MAJORITY: Condition = Condition {
    name: "lost-majority",
    about: "most voters lose their disks, and `cluster recover` continues from a survivor that may have been away",
    setup,
    script,
    check,
};

/// The topic that is written around the loss.
const TOPIC: &str = "recovered";
const PARTITIONS: i32 = 3;

/// Three voters, of which two are lost. So one of the three replicas of each partition survives.
fn setup(plan: &mut RunPlan, _: Seed) {
    plan.nodes = plan.nodes.min(4);
}

/// Drops the faults that may leave a partition with fewer replicas, or the survivor with damage that nobody has noticed.
fn script(harness: &mut Harness<'_>, _: Seed) -> Result<(), Failure> {
    harness.schedule.retain(|fault| {
        !matches!(fault.kind, FaultKind::Membership | FaultKind::Operation | FaultKind::BitRot)
    });
    Ok(())
}

fn check(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let rng = &mut seed.fork("check").rng();
    let voters =
        harness.world.views().values().max_by_key(|view| view.image.index).map_or(0, |view| view.raft.voters);
    let mut lost: Vec<u64> =
        harness.world.node_ids().into_iter().filter(|id| voters & (1 << id) != 0).collect();
    if lost.len() != 3 {
        return Ok(());
    }
    lost.shuffle(rng);
    let survivor = lost.pop().expect("there are three");
    // A topic with two replicas may have both on the lost disks.
    if harness.agreed().partitions.values().any(|of| of.replicas.iter().all(|node| lost.contains(node))) {
        return Ok(());
    }
    harness.world.dismiss_oracle()?;
    let shell = Shell::open(harness, "recovery");
    retry_without_faults(harness, "no topic can be created", |harness| {
        run_calm(harness, &shell, create_topic)
    })?;
    write(harness, &shell)?;
    settle(harness)?;
    let kept = read_logs(harness, &shell)?;
    // With a fourth node, some partitions would have no surviving replica that is in sync.
    if harness.plan.nodes == 3 && rng.random_bool(0.7) {
        harness.crash(survivor);
        write(harness, &shell)?;
    }
    let acknowledged = read_logs(harness, &shell)?;
    let epochs = harness.agreed();

    lose_and_recover(harness, &lost, rng)?;
    await_surviving_replicas(harness, &lost)?;
    // With too few replicas in sync, the first replacement waits until the second one is requested.
    harness.commands.submit(AdminCommand::ReplaceLostNode { node: lost[1] });
    for &node in &lost {
        harness.run_for(Duration::from_millis(rng.random_range(0..3_000)))?;
        harness.carry_out(AdminCommand::ReplaceLostNode { node })?;
        harness.start(node);
    }
    settle(harness)?;

    let recovered = read_logs(harness, &shell)?;
    for (tp, before) in &acknowledged {
        let is_unclean = harness.partition(tp).unclean_epoch > epochs.partitions[tp].unclean_epoch;
        compare(harness, tp, (&kept[tp], before), &recovered, is_unclean).map_err(|what| {
            Failure::Safety(Violation { invariant: NAME, what: format!("after the recovery {tp} {what}") })
        })?;
    }
    write(harness, &shell)
}

async fn create_topic(client: Client) -> Result<(), Error> {
    if client.admin().list_confirmed_topics().await?.iter().all(|topic| *topic.name != *TOPIC) {
        client.admin().create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS)).await?;
    }
    Ok(())
}

/// Writes a record to each partition of [`TOPIC`].
fn write(harness: &mut Harness<'_>, shell: &Shell) -> Result<(), Failure> {
    retry_without_faults(harness, "records cannot be written", |harness| {
        let value = format!("written at {} µs", harness.world.now_us());
        run_calm(harness, shell, async move |client: Client| {
            let producer = client.producer().delivery_timeout(Terms::CALM.patience).build()?;
            let record = |number| Record::to(TOPIC).partition(number).value(value.clone());
            try_join_all((0..PARTITIONS).map(|number| producer.send_and_wait(record(number)))).await.map(drop)
        })
    })
}

/// Ends all nodes, destroys the disks of `lost`, recovers the newest survivor, and starts the survivors.
fn lose_and_recover(harness: &mut Harness<'_>, lost: &[u64], rng: &mut StdRng) -> Result<(), Failure> {
    let mut survivors = harness.world.node_ids();
    survivors.retain(|id| !lost.contains(id));
    for &node in lost {
        harness.lose_power(node, UnsyncedData::Random);
        harness.wipe(node);
    }
    for &node in &survivors {
        if harness.world.node(node).is_up() {
            harness.crash(node);
        }
    }
    let recovered = recover_newest(harness, &survivors).map_err(|error| {
        Failure::Safety(Violation { invariant: NAME, what: format!("the recovery failed: {error}") })
    })?;
    harness.injector.record_condition(
        &harness.world,
        FaultKind::Restore,
        &format!("node-{recovered} is recovered"),
    );
    for node in survivors {
        harness.start_in(node, Duration::from_millis(rng.random_range(0..2_000)));
    }
    harness.until(SETTLING, "the recovered node does not lead", |harness| match harness.controller() {
        Some(_) => Ok(()),
        None => Err(format!("node {recovered} was recovered")),
    })
}

/// Waits until each partition has a running replica. Until then, the replacement of a node is refused.
fn await_surviving_replicas(harness: &mut Harness<'_>, lost: &[u64]) -> Result<(), Failure> {
    harness.until(SETTLING, "a partition has no running replica after the recovery", |harness| {
        let image = harness.agreed();
        let runs = |id: &u64| !lost.contains(id) && image.brokers.get(id).is_some_and(|it| !it.fenced);
        match image.partitions.iter().find(|(_, partition)| !partition.replicas.iter().any(runs)) {
            Some((tp, _)) => Err(tp.to_string()),
            None => Ok(()),
        }
    })
}

/// Does to the directories of stopped nodes what `cluster recover --compare … --yes` does. Returns the chosen node.
fn recover_newest(harness: &Harness<'_>, survivors: &[u64]) -> Result<u64, Box<dyn std::error::Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let mut copies = Vec::new();
    for &id in survivors {
        let node = harness.world.node(id);
        let disk: Arc<dyn Disk> = Arc::new(node.machine().disk.clone());
        let dir = node.config().data_dir.join("raft");
        let copy = runtime.block_on(recover::read(&disk, &dir, "/scratch".as_ref()))?;
        copies.push((id, disk, dir, copy));
    }
    let (id, disk, dir, copy) =
        copies.into_iter().max_by_key(|(.., copy)| copy.position).ok_or("no survivor")?;
    let address = copy.voters.get(&id).or(copy.learners.get(&id)).ok_or("the survivor is no member")?;
    runtime.block_on(recover::become_only_voter(&disk, &dir, id, address, &copy))?;
    Ok(id)
}

/// Compares a recovered partition with the log that the survivors had, and with the one that was acknowledged last.
fn compare(
    harness: &Harness<'_>,
    tp: &Tp,
    (kept, acknowledged): (&Log, &Log),
    recovered: &BTreeMap<Tp, Log>,
    is_unclean: bool,
) -> Result<(), String> {
    let log = recovered.get(tp).ok_or("is gone")?;
    let end = log.bounds.end;
    if !(kept.bounds.end..=acknowledged.bounds.end).contains(&end) {
        return Err(format!("ends at {end}; survivors had {:?} of {:?}", kept.bounds, acknowledged.bounds));
    }
    // The other topics may have a retention.
    if *tp.topic == *TOPIC && log.bounds.start != 0 {
        return Err(format!("begins at {}", log.bounds.start));
    }
    if end < acknowledged.bounds.end && !is_unclean {
        return Err(format!("lacks the records from {end} on, and shows no unclean election"));
    }
    let is_compacted = harness.agreed().topics[&tp.topic].compacted;
    let expected = acknowledged.records.iter().filter(|(offset, _)| log.bounds.contains(offset));
    for (offset, record) in expected {
        let found = log.records.get(offset);
        if found.map_or(!is_compacted, |found| found != record) {
            return Err(format!("has {found:?} at offset {offset}, and had {record:?}"));
        }
    }
    Ok(())
}
