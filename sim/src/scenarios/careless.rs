//! The careless programs, each alone on one node without faults.

use super::Scenario;
use super::common::seconds;
use crate::conditions::careless::CarelessClients;
use crate::harness::Harness;
use crate::invariants::i42_applications::Applications;
use crate::run_plan::RunPlan;
use crate::workload::applications::careless::{self, Program};
use crate::world::Failure;
use std::time::Duration;

pub const HELD_RECORDS: Scenario = Scenario {
    name: "held-records",
    hazard: 80,
    about: "workers hold records across rebalances and seek at any time, and no commit may pass such a record",
    setup,
    script: |harness| play(harness, &[&[Program::Worker], &[Program::Worker]], seconds(20)),
};

pub const UNREAD_RESULTS: Scenario = Scenario {
    name: "unread-results",
    hazard: 80,
    about: "a program drops the handles and sinks of refused records, and must learn of them nevertheless",
    setup,
    script: |harness| play(harness, &[&[Program::Producer]], seconds(8)),
};

pub const IDLE_LOOKUP: Scenario = Scenario {
    name: "idle-lookup",
    hazard: 80,
    about: "the first call of a client is not polled again, and another producer must write",
    setup,
    script: |harness| play(harness, &[&[Program::IdleLookup]], seconds(8)),
};

pub const IDLE_SEND: Scenario = Scenario {
    name: "idle-send",
    hazard: 80,
    about: "a send that needs most of the buffer is not polled again, and the producer must take other records",
    setup,
    script: |harness| play(harness, &[&[Program::IdleSend]], seconds(6)),
};

pub const IDLE_COMMIT: Scenario = Scenario {
    name: "idle-commit",
    hazard: 80,
    about: "a commit is not polled again, and another commit of the consumer must succeed",
    setup,
    script: |harness| play(harness, &[&[Program::IdleCommit]], seconds(6)),
};

pub const IDLE_QUEUE: Scenario = Scenario {
    name: "idle-queue",
    hazard: 80,
    about: "a call for a job is not polled again, and another worker must get the job",
    setup,
    script: |harness| play(harness, &[&[Program::IdleQueue]], seconds(6)),
};

pub const OVERTAKEN_REPLAY: Scenario = Scenario {
    name: "overtaken-replay",
    hazard: 80,
    about: "records are deleted before a consumer fetches them, and it must report the offsets that it skips",
    setup,
    script: |harness| play(harness, &[&[Program::Replay]], seconds(6)),
};

pub const CANCELLED_CALLS: Scenario = Scenario {
    name: "cancelled-calls",
    hazard: 80,
    about: "the calls of transactions and of a queue are dropped after a few polls",
    setup,
    script: |harness| play(harness, &[&[Program::Transactions], &[Program::Jobs]], seconds(8)),
};

fn setup(plan: &mut RunPlan) {
    plan.nodes = 1;
    plan.use_applications(careless::topics(1));
}

fn play(
    harness: &mut Harness<'_>,
    clients: &'static [&'static [Program]],
    duration: Duration,
) -> Result<(), Failure> {
    let applications = Applications::default();
    harness.world.add_invariant(Box::new(applications.clone()));
    let clients = CarelessClients::start(harness, &applications, clients);
    harness.run_for(duration)?;
    clients.finish(harness)
}
