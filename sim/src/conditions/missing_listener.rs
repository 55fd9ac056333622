//! A node joins or restarts without the Kafka listener that all others have. The others must serve its clients, and the
//! doctor must name the listener (I58). While a client is not served, the cluster must not report itself healthy (I56,
//! I59). Then the operator corrects the configuration.

use super::Condition;
use super::common::{StopKind, take_down};
use super::health_reports::{self, DIAGNOSED_WITHIN, HEALTHY_WITHIN};
use crate::faults::FaultKind;
use crate::harness::Harness;
use crate::harness::controls::host;
use crate::world::{Failure, KAFKA_PORT};
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;
use strandline_node::config::HostPort;

pub const MISSING_LISTENER: Condition = Condition {
    name: "missing-listener",
    about: "a node joins or restarts without a Kafka listener, and the others serve its clients",
    setup: |plan, seed| {
        health_reports::use_light_load(plan, seed);
        plan.nodes = plan.nodes.min(4);
    },
    script: |harness, seed| health_reports::explore(harness, seed, opening),
    ..Condition::NONE
};

/// Time until the operator asks the doctor. It is long enough for a start, and then for I59.
const UNNOTICED_FOR: Duration = Duration::from_secs(12);

/// When the node starts without the listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Misconfiguration {
    Join,
    Restart,
}

fn opening(harness: &mut Harness<'_>, rng: &mut StdRng) -> Result<(), Failure> {
    let misconfiguration = [Misconfiguration::Join, Misconfiguration::Restart][rng.random_range(0..2)];
    make_and_correct(harness, misconfiguration, rng)
}

pub(crate) fn make_and_correct(
    harness: &mut Harness<'_>,
    misconfiguration: Misconfiguration,
    rng: &mut StdRng,
) -> Result<(), Failure> {
    let members = harness.world.node_ids().len() as u64;
    let id = if misconfiguration == Misconfiguration::Restart {
        rng.random_range(1..=members)
    } else {
        members + 1
    };
    if misconfiguration == Misconfiguration::Restart {
        restart(harness, id, None)?;
    } else {
        let mut config = harness.plan.joining(id);
        config.listen_kafka = None;
        harness.world.add_node(config);
    }
    let fault = harness.record_lasting(FaultKind::DeafNode, &format!("{}, no Kafka listener", host(id)));
    harness.run_for(UNNOTICED_FOR)?;
    harness.await_complete_findings(DIAGNOSED_WITHIN)?;
    let has_only_replica = harness.agreed().partitions.values().any(|partition| partition.replicas == [id]);
    if misconfiguration == Misconfiguration::Join || !has_only_replica {
        harness.await_health(HEALTHY_WITHIN)?;
    }
    restart(harness, id, Some(KAFKA_PORT))?;
    harness.repair(fault);
    harness.until(HEALTHY_WITHIN, "the corrected node did not register", |harness| {
        match harness.world.views().get(&id).and_then(|view| view.broker_epoch) {
            Some(_) => Ok(()),
            None => Err(format!("node {id} is {:?}", harness.world.node(id).state())),
        }
    })
}

fn restart(harness: &mut Harness<'_>, id: u64, kafka_port: Option<u16>) -> Result<(), Failure> {
    take_down(harness, &[id], StopKind::CleanStop)?;
    harness.world.configure(id, |config| {
        config.listen_kafka = kafka_port.map(|port| HostPort::new("0.0.0.0", port));
        config.advertise_kafka = kafka_port.map(|port| HostPort::new(host(id), port));
    });
    harness.start(id);
    Ok(())
}
