//! Clients that send invalid batches. Other malformed input needs no cluster; `ops/tests/fuzz` and `node/tests`
//! cover it.

use super::Scenario;
use super::common::{get_trio, not_provoked, seconds, small_cluster};
use crate::harness::Harness;
use crate::history::{EventKind, Outcome};
use crate::invariants::Violation;
use crate::workload::kafka::INVALID_PRODUCER;
use crate::world::Failure;
use strandline_storage::disk::sim::UnsyncedData;

pub const LYING_CLIENT: Scenario = Scenario {
    name: "lying-client",
    hazard: 46,
    about: "producers send batches with one wrong field and a valid checksum: no node may die, and \
        acknowledged batches must be readable",
    setup: |plan| {
        small_cluster(plan, 3, 2);
        plan.kafka_invalid_producers(3);
    },
    script: lying_client,
};

fn lying_client(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let (leader, follower, _) = get_trio(harness, &super::common::first_partition())?;
    harness.run_for(seconds(20))?;
    if let Some(dead) = harness.world.node_ids().into_iter().find(|id| harness.world.node(*id).lives() > 1) {
        let what = format!("node {dead} died of what a client sent");
        return Err(Failure::Safety(Violation { invariant: "I18-resources", what }));
    }
    let mut taken = 0;
    let mut refused = 0;
    for event in &harness.history {
        let EventKind::Sent { session, outcome, .. } = &event.kind else { continue };
        if harness
            .world
            .recorder()
            .client_of(*session)
            .is_some_and(|client| client.starts_with(INVALID_PRODUCER))
        {
            match outcome {
                Outcome::Acknowledged(_) => taken += 1,
                Outcome::Failed(_) => refused += 1,
                Outcome::Unknown(_) => {}
            }
        }
    }
    if taken < 50 || refused < 50 {
        return Err(not_provoked(&format!(
            "{taken} records with wrong fields were accepted and {refused} \
            refused"
        )));
    }
    // Restarted nodes read the accepted batches again.
    for id in [leader, follower] {
        harness.settle()?;
        harness.lose_power(id, UnsyncedData::Lost);
    }
    harness.run_for(seconds(1))
}
