//! A firewall drops every connection to one node, which still opens connections and gets its responses on them. The
//! node is often the leader of Raft. The others must keep serving (I19), first checked without other faults.

use super::Condition;
use super::common::{before_faults, draw_ms};
use crate::faults::links::FaultId;
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::seeds::Seed;
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::time::Duration;

/// Time in which the cluster must notice a deaf node that has work to do. If no other metadata changes, that takes
/// `replica.lag.time.max.ms` and a session timeout.
const NOTICED_WITHIN: Duration = Duration::from_secs(25);
/// Time in which clients give up their requests to the deaf node.
const CLIENTS_MOVE: Duration = Duration::from_secs(12);
const CHECKED_FOR: Duration = Duration::from_secs(15);

pub const DEAF_NODE: Condition = Condition {
    name: "deaf-node",
    about: "nobody can connect to one node, often the leader of Raft, which still reaches the others",
    script,
    ..Condition::NONE
};

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.rng();
    let mut firewall = None;
    before_faults(harness, |harness| {
        harness.run_for(draw_ms(&mut rng, 0..3_000))?;
        let (deaf, fault) = deafen(harness, &mut rng);
        firewall = Some(fault);
        others_serve(harness, deaf)
    })?;
    for _ in 0..2 {
        harness.run_for(draw_ms(&mut rng, 10_000..25_000))?;
        if rng.random_bool(0.5) {
            firewall.into_iter().for_each(|fault| harness.repair(fault));
            firewall = Some(deafen(harness, &mut rng).1);
        }
    }
    harness.run_for(draw_ms(&mut rng, 0..10_000))
}

/// Puts a firewall in front of a node. It keeps out the other nodes, and perhaps the clients and the node itself.
fn deafen(harness: &mut Harness<'_>, rng: &mut StdRng) -> (u64, FaultId) {
    let ids = harness.world.node_ids();
    let any = *ids.choose(rng).expect("there are nodes");
    let deaf = harness.controller().filter(|_| rng.random_bool(0.6)).unwrap_or(any);
    let reaches_itself = rng.random_bool(0.7);
    let mut from = hosts(ids.into_iter().filter(|id| *id != deaf || !reaches_itself));
    if rng.random_bool(0.3) {
        from.extend(harness.world.client_names().iter().map(|name| name.to_string()));
    }
    (deaf, harness.filter(&from, &host(deaf)))
}

/// Checks that the other nodes stay in the cluster, and that every partition that is written to takes records.
pub(crate) fn others_serve(harness: &mut Harness<'_>, deaf: u64) -> Result<(), Failure> {
    harness.wait(NOTICED_WITHIN, |harness| harness.agreed().brokers.get(&deaf).is_none_or(|it| it.fenced))?;
    harness.run_for(CLIENTS_MOVE)?;
    harness.served_for(CHECKED_FOR, &format!("nobody can connect to node {deaf}"), |harness| {
        let agreed = harness.agreed();
        let fenced = agreed.brokers.iter().find(|(id, broker)| **id != deaf && broker.fenced);
        fenced.map(|(id, _)| format!("node {id} is fenced"))
    })
}
