//! Recovery of a log whose start has moved since the last checkpoint.

use super::Scenario;
use super::common::{
    delete_records, first_partition, min_insync, ms, not_provoked, seconds, set, small_cluster,
    unclean_elections,
};
use crate::conditions::shell::{Shell, read_logs};
use crate::harness::Harness;
use crate::invariants::{Violation, i01_durability};
use crate::run_plan::RunPlan;
use crate::world::Failure;

pub const KILLED_AFTER_DELETION: Scenario = Scenario {
    name: "killed-after-deletion",
    hazard: 40,
    about: "the only replica of a topic with flush=interval is killed after its log start has moved \
        into the active file",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 1);
        let topic = &mut plan.topics[0];
        (topic.settings.replication, topic.settings.flush_ack) = (1, false);
        set(topic, "flush", "interval");
        // Dropping a segment would cause a checkpoint, after which recovery has nothing to replay.
        set(topic, "segment.bytes", "4194304");
        min_insync(plan, 1);
        unclean_elections(plan);
    },
    script: killed_after_deletion,
};

/// The page cache survives a kill, so no record may be lost. The oracle would excuse a loss after the unclean election.
fn killed_after_deletion(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let tp = first_partition();
    let shell = Shell::open(harness, "auditor");
    let leader = harness.leader_of(&tp).ok_or_else(|| not_provoked("there is no leader"))?;
    // Appends bypass the journal only after a checkpoint.
    harness.run_for(seconds(1))?;
    let start = harness.replica(leader, &tp).map_or(0, |at| at.high_watermark);
    harness.run_for(ms(100))?;
    delete_records(harness, &tp, start)?;
    let before = &read_logs(harness, &shell)?[&tp];
    if before.bounds.start != start || before.records.is_empty() {
        return Err(not_provoked("no record follows a new log start"));
    }
    harness.crash(leader);
    harness.step()?;
    harness.settle()?;
    let after = &read_logs(harness, &shell)?[&tp];
    match before.records.iter().find(|(offset, record)| after.records.get(offset) != Some(record)) {
        Some((offset, _)) => {
            let what = format!(
                "{tp} had {:?}, and lost offset {offset} when node {leader} was killed",
                before.bounds
            );
            Err(Failure::Safety(Violation { invariant: i01_durability::NAME, what }))
        }
        None => Ok(()),
    }
}
