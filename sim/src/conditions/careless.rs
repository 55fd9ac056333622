//! Starts and ends the [careless programs](crate::workload::applications::careless). They are a part of the condition
//! `applications`, and each has a scenario.

use super::shell::{SETTLING, Shell, read_logs};
use crate::harness::Harness;
use crate::invariants::careless_oracle::CarelessOracle;
use crate::invariants::i42_applications::Applications;
use crate::workload::Signal;
use crate::workload::applications::Deployment;
use crate::workload::applications::careless::{self, Program};
use crate::world::Failure;
use std::time::Duration;

/// The programs of each client of an exploration.
pub const ALL_CLIENTS: &[&[Program]] = &[
    &[Program::Worker],
    &[Program::Worker],
    &[Program::Producer, Program::IdleLookup, Program::IdleSend, Program::IdleCommit],
    &[Program::Replay, Program::Transactions, Program::Jobs, Program::IdleQueue],
];

/// An abandoned transaction hides later records until it times out, so the logs are read several times.
const READS_MAX: usize = 8;
const READ_INTERVAL: Duration = Duration::from_secs(3);

/// The careless clients of a run.
pub struct CarelessClients {
    pub oracle: CarelessOracle,
    clients: &'static [&'static [Program]],
    stop: Signal,
}

impl CarelessClients {
    /// Starts a client for each list of programs. `applications` gets their final errors.
    pub fn start(
        harness: &mut Harness<'_>,
        applications: &Applications,
        clients: &'static [&'static [Program]],
    ) -> CarelessClients {
        let oracle = CarelessOracle::default();
        harness.world.add_invariant(Box::new(oracle.clone()));
        let bootstrap = harness.world.bootstrap();
        let deployment = Deployment { bootstrap, stop: Signal::default(), oracle: applications.clone() };
        for (number, programs) in clients.iter().enumerate() {
            let software = careless::software(&deployment, &oracle, programs, harness.plan.assignor);
            harness.world.add_client(&client_name(number), software);
        }
        CarelessClients { oracle, clients, stop: deployment.stop }
    }

    /// Lets each program complete a round in the current phase, ends the clients, and checks the logs.
    pub fn finish(self, harness: &mut Harness<'_>) -> Result<(), Failure> {
        harness.until(SETTLING, "the careless programs did not work", |_| {
            let mut programs = self.clients.iter().copied().flatten();
            let waiting = programs.find(|program| self.oracle.rounds(**program) == 0);
            waiting.map_or(Ok(()), |program| Err(format!("{program:?} has completed no round")))
        })?;
        self.stop.set();
        harness.until(SETTLING, "the careless programs did not end", |harness| {
            let mut names = (0..self.clients.len()).map(client_name);
            let running = names.find(|name| !harness.world.client_has_returned(name));
            running.map_or(Ok(()), |name| Err(format!("{name} still runs")))
        })?;
        let shell = Shell::open(harness, "careless-judge");
        let mut reads = 0;
        loop {
            let logs = read_logs(harness, &shell)?;
            reads += 1;
            let records = logs.values().flat_map(|log| log.records.values());
            let checked = self.oracle.check_logs(&records.filter_map(|record| record.attempt).collect());
            if checked.is_ok() || reads == READS_MAX {
                return checked.map_err(Failure::Safety);
            }
            harness.run_for(READ_INTERVAL)?;
        }
    }
}

fn client_name(number: usize) -> String {
    format!("careless-{number}")
}
