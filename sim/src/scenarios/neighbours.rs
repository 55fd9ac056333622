//! Bystanders beside one neighbour of the condition `neighbours`. The seed draws the protocol and the size of its writes.

use super::Scenario;
use crate::conditions::neighbours::{Neighbour, draw_requests, run_beside, setup};
use crate::harness::Harness;
use crate::workload::neighbours::RequestKind;
use crate::world::Failure;

pub const STALLED_BACKFILL: Scenario = Scenario {
    name: "stalled-backfill",
    hazard: 79,
    about: "a backfill waits for a frozen follower, and the leader's other topics must take writes",
    setup,
    script: |harness| run_beside_writer(harness, Neighbour::StalledBackfill),
};

pub const FLOODED_LEADER: Scenario = Scenario {
    name: "flooded-leader",
    hazard: 79,
    about: "writes with acks=0 outrun a leader's disk, and small and large writes of others must get their turn",
    setup,
    script: |harness| run_beside_writer(harness, Neighbour::FloodOfLeader),
};

pub const FLOODED_FOLLOWERS: Scenario = Scenario {
    name: "flooded-followers",
    hazard: 79,
    about: "writes with acks=0 outrun the disks of two followers, and their replication must get its turn",
    setup,
    script: |harness| run_beside_writer(harness, Neighbour::FloodOfFollowers),
};

pub const PRODUCER_CHURN: Scenario = Scenario {
    name: "producer-churn",
    hazard: 79,
    about: "a client makes a new producer for each request, and the new producers of others must write",
    setup,
    script: |harness| run_beside(harness, &[Neighbour::ProducerChurn]),
};

pub const STALLED_READER: Scenario = Scenario {
    name: "stalled-reader",
    hazard: 79,
    about: "a client fetches on many connections without reading, and other readers must get their records",
    setup,
    script: |harness| run_beside(harness, &[Neighbour::StalledReader]),
};

fn run_beside_writer(harness: &mut Harness<'_>, writer: fn(RequestKind) -> Neighbour) -> Result<(), Failure> {
    let requests = draw_requests(&mut harness.world.seed().fork("requests").rng());
    run_beside(harness, &[writer(requests)])
}
