//! Scenarios with unreliable networks.

use super::Scenario;
use super::common::{ms, nodes_except, not_provoked, seconds, small_cluster};
use crate::faults::FaultKind;
use crate::faults::links::Latency;
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::invariants::Violation;
use crate::run_plan::RunPlan;
use crate::workload::Signal;
use crate::world::{ClientWorld, Failure, software};
use parking_lot::Mutex;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::sync::Arc;
use strandline_client::NewTopic;

pub const MESSY_NETWORK: Scenario = Scenario {
    name: "messy-network",
    hazard: 44,
    about: "every link delays and loses messages, and each second another one is cut in one direction",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 3);
        (plan.producers, plan.members) = (2, 3);
        plan.overrides.node = |_| {};
    },
    script: messy_network,
};

fn messy_network(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let mut rng = harness.world.seed().fork("play").rng();
    let ids = harness.world.node_ids();
    let clients: Vec<String> = harness.world.client_names().iter().map(|name| name.to_string()).collect();
    for (number, one) in ids.iter().enumerate() {
        let others = ids[number + 1..].iter().map(|id| host(*id)).chain(clients.iter().cloned());
        for other in others {
            let up_to = ms(rng.random_range(10..250));
            harness.change_link(&host(*one), &other, Latency::UpTo(up_to));
            harness.change_link(&host(*one), &other, Latency::Loss(rng.random_range(0.0005..0.01)));
        }
    }
    for _ in 0..12 {
        let one = *ids.choose(&mut rng).expect("there are nodes");
        let others: Vec<u64> = ids.iter().copied().filter(|id| *id != one).collect();
        let other = *others.choose(&mut rng).expect("there are others");
        let cut = harness.cut_one_way(&hosts([one]), &hosts([other]));
        harness.run_for(ms(rng.random_range(200..1_500)))?;
        harness.repair(cut);
    }
    harness.run_for(seconds(2))?;
    let counted = |kind| harness.injector.counters().of(kind);
    match counted(FaultKind::Loss) > 0
        && counted(FaultKind::Delay) > 0
        && counted(FaultKind::OneWayPartition) >= 12
    {
        true => Ok(()),
        false => Err(not_provoked("not every link was disturbed")),
    }
}

pub const LOST_RESPONSE: Scenario = Scenario {
    name: "lost-answer",
    hazard: 44,
    about: "the leader of Raft deletes a topic and dies before its response reaches the node that forwarded \
        the request",
    setup: |plan| small_cluster(plan, 3, 1),
    script: |harness| harness.provoke(6, "the response was lost, and the topic is deleted", lost_response),
};

fn lost_response(harness: &mut Harness<'_>) -> Result<bool, Failure> {
    let Some(controller) = harness.controller() else { return Ok(false) };
    let asked = nodes_except(harness, &[controller])[0];
    let name = format!("short-lived-{}", harness.world.now_us());
    let (go, response): (Signal, Arc<Mutex<Option<strandline_client::Result<()>>>>) = Default::default();
    let address = harness.world.address_of(asked);
    let wanted = name.clone();
    let stop = go.clone();
    let client_response = response.clone();
    let code = async move |world: ClientWorld| {
        let client = world.sdk(&address).build().expect("the options are usable");
        let made = client.admin().create_topic(NewTopic::new(&wanted).partitions(1)).await;
        while !stop.is_set() {
            tokio::time::sleep(ms(1)).await;
        }
        let gone = match made {
            Ok(_) => client.admin().delete_topic(&wanted).await,
            Err(error) => Err(error),
        };
        *client_response.lock() = Some(gone);
    };
    harness.world.add_client(&format!("maker-{}", harness.world.now_us()), software(code));
    let is_there = |harness: &Harness<'_>| harness.agreed().partitions.keys().any(|tp| *tp.topic == *name);
    let made = harness.wait(seconds(10), is_there)?;
    harness.run_for(ms(200))?;
    // The deletion is in the leader's log but not agreed yet. The leader's other follower will complete it.
    let last =
        |harness: &Harness<'_>| harness.world.views().get(&controller).map_or(0, |view| view.raft.last);
    let before = last(harness);
    go.set();
    harness.wait(seconds(10), |harness| last(harness) > before)?;
    let deaf = harness.cut_one_way(&hosts([controller]), &hosts([asked]));
    let gone = made && harness.wait(seconds(1), |harness| !is_there(harness))?;
    harness.crash(controller);
    harness.repair(deaf);
    harness.start_in(controller, ms(500));
    harness.require(seconds(40), "an answer", |_| response.lock().is_some())?;
    match response.lock().take() {
        Some(Err(error)) if gone && !error.may_have_happened() => {
            let what = format!("node {asked} deleted {name}, and says that it has not: {error}");
            Err(Failure::Safety(Violation { invariant: "I3-phantoms", what }))
        }
        Some(Err(_)) => Ok(gone),
        _ => Ok(false),
    }
}

pub const DEAF_NODE: Scenario = Scenario {
    name: "deaf-node",
    hazard: 44,
    about: "no other node can connect to the controller, or to another node, which still reaches all of them",
    setup: |plan| small_cluster(plan, 3, 6),
    script: deaf_node,
};

fn deaf_node(harness: &mut Harness<'_>) -> Result<(), Failure> {
    for is_controller in [true, false] {
        harness.settle()?;
        let Some(controller) = harness.controller() else {
            return Err(not_provoked("there is no controller"));
        };
        let deaf = if is_controller { controller } else { nodes_except(harness, &[controller])[0] };
        let others = nodes_except(harness, &[deaf]);
        let filter = harness.filter(&hosts(others.iter().copied()), &host(deaf));
        let mut fenced = false;
        let led_by_others = |harness: &Harness<'_>| {
            let agreed = harness.agreed();
            fenced |= others.iter().any(|id| agreed.brokers.get(id).is_none_or(|broker| broker.fenced));
            let has_good_leader = |leader: Option<u64>| leader.is_some_and(|leader| leader != deaf);
            agreed
                .partitions
                .values()
                .all(|partition| has_good_leader(partition.leader) && partition.isr.len() > 1)
        };
        harness.require(seconds(20), "a leader of each partition that can be reached", led_by_others)?;
        let written = harness.work.acknowledged;
        harness.require(seconds(10), "new records", |harness| harness.work.acknowledged > written + 20)?;
        harness.repair(filter);
        if fenced {
            return Err(not_provoked("a node was fenced although only the deaf one was ill"));
        }
    }
    Ok(())
}
