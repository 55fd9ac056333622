//! TCP retransmits lost segments, so requests arrive long after their sender has given up and has continued on another
//! connection. Further cuts, losses and late connections hit the clients.

use super::Condition;
use super::common::draw_ms;
use crate::faults::FaultKind;
use crate::faults::links::{FaultId, Latency};
use crate::harness::Harness;
use crate::harness::controls::host;
use crate::run_plan::{GROUP, RunPlan};
use crate::seeds::Seed;
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeMap;
use std::time::Duration;

/// The client that carries out the operator's commands.
const ADMIN: &str = "admin";
const LASTS_US: u64 = 60_000_000;

pub const RECOVERING_CONNECTIONS: Condition = Condition {
    name: "recovering-connections",
    about: "connections survive cuts and losses, so requests arrive long after their sender has given up",
    setup,
    script,
    ..Condition::NONE
};

fn setup(plan: &mut RunPlan, seed: Seed) {
    let mut rng = seed.fork("setup").rng();
    if rng.random_bool(0.8) {
        // The SDK gives a connection up after 10 s. With this session a member keeps its generation meanwhile.
        plan.overrides.member =
            |_, plan| (plan.session_timeout, plan.commits) = (Duration::from_secs(15), 1.0);
    }
    if let Some(kafka) = &mut plan.kafka
        && rng.random_bool(0.5)
    {
        // Such a run keeps the faults of nodes, see `script`.
        kafka.members = 0;
    }
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.fork("script").rng();
    harness.world.let_connections_recover();
    // Known limit: a late administrative request, such as the removal of a node, can undo a later one.
    harness.world.keep_losses_final(ADMIN);
    harness.record_lasting(FaultKind::RecoveringConnections, "every node");
    if harness.plan.kafka.is_some_and(|kafka| kafka.members > 0) {
        // Known limit: a Kafka client's late commit is not recognised if its group has had another coordinator since.
        harness
            .schedule
            .retain(|planned| matches!(planned.kind, FaultKind::ClientCrash | FaultKind::ClientCut));
    }
    // A late commit matters only within its generation, which the usual faults would end before it arrives.
    let is_steady = rng.random_bool(0.4);
    if is_steady {
        harness.schedule.retain(|planned| planned.kind == FaultKind::SlowDisk);
    }
    let until_us = harness.world.now_us() + LASTS_US;
    let mut ends: BTreeMap<String, (u64, FaultId)> = BTreeMap::new();
    while harness.world.now_us() < until_us {
        harness.run_for(draw_ms(&mut rng, 200..3_000))?;
        let now_us = harness.world.now_us();
        ends.values().filter(|(end_us, _)| *end_us <= now_us).for_each(|(_, fault)| harness.repair(*fault));
        ends.retain(|_, (end_us, _)| *end_us > now_us);
        let clients = harness.world.client_names();
        let mut free: Vec<&str> = clients.iter().map(|name| &**name).collect();
        free.retain(|name| *name != ADMIN && !ends.contains_key(*name));
        // Half of the clients are left alone at any time, so that there is work for late requests to disturb.
        if let Some(client) = free.choose(&mut rng).filter(|_| free.len() > ends.len()) {
            let shortest_us = if rng.random_bool(0.3) { 0 } else { 11_000_000 };
            let lasts_us = rng.random_range(shortest_us..20_000_000);
            let fault =
                if is_steady { harness.hold_connections(client) } else { disturb(harness, client, &mut rng) };
            ends.insert((*client).to_owned(), (now_us + lasts_us, fault));
        }
    }
    Ok(())
}

/// Disturbs a client's connections to one node, or all those that are open.
fn disturb(harness: &mut Harness<'_>, client: &str, rng: &mut StdRng) -> FaultId {
    let any = *harness.world.node_ids().choose(rng).expect("there are nodes");
    let coordinator = harness.coordinator(&harness.agreed(), GROUP).filter(|_| rng.random_bool(0.3));
    let one = [client.to_owned()];
    let node = [host(coordinator.unwrap_or(any))];
    match rng.random_range(0..8) {
        0 => harness.cut(&one, &node),
        1 => harness.cut_one_way(&one, &node),
        2 => harness.cut_one_way(&node, &one),
        3 => harness.change_link(client, &node[0], Latency::Loss(rng.random_range(0.05..0.5))),
        _ => harness.hold_connections(client),
    }
}
