//! The verdict and the upgrade of whole clusters with nodes that are dead or misconfigured.

use crate::common::linked::eventually;
use crate::common::{Node, client, sdk, steady_cluster};
use std::time::Duration;
use strandline_client::{Admin, NewTopic, NodeState, Urgency, Verdict};
use strandline_metadata::MetadataVersion;
use strandline_metrics::{Page, Source};
use strandline_testbed::{block_on, run_for};

/// Starts the nodes, and creates the topic `t` with three replicas. Returns a client once the cluster is healthy.
fn start(nodes: &mut [Node]) -> Admin {
    nodes.iter_mut().for_each(Node::start);
    let bootstrap: Vec<String> = nodes.iter().map(Node::grpc).collect();
    let admin = block_on(async {
        client(&nodes[0], nodes.len()).await;
        let admin = sdk(&bootstrap.join(",")).admin();
        admin.create_topic(NewTopic::new("t").partitions(4).replication_factor(3)).await.unwrap();
        admin
    });
    await_verdict(&admin, Verdict::is_healthy);
    admin
}

fn await_verdict(admin: &Admin, holds: impl Fn(&Verdict) -> bool) -> Verdict {
    block_on(eventually(async || match admin.verdict().await {
        Ok(verdict) if holds(&verdict) => Ok(verdict),
        other => Err(other),
    }))
}

/// Four nodes that replace a node after 3 s.
fn impatient_cluster() -> Vec<Node> {
    let mut nodes = steady_cluster(4, 5);
    nodes.iter_mut().for_each(|node| node.config.replica_replace_after = Duration::from_secs(3));
    nodes
}

#[test]
fn a_node_with_the_address_of_another_makes_the_cluster_unhealthy_until_it_is_corrected() {
    let mut nodes = steady_cluster(3, 5);
    let admin = start(&mut nodes);
    nodes[2].stop();
    nodes[2].config.advertise_kafka = nodes[1].config.listen_kafka.clone();
    let view = nodes[2].start_observed();
    await_verdict(&admin, |verdict| verdict.reasons() == ["advertised address wrong on node 3"]);
    let can_stop = [1, 2, 3].map(|id| block_on(admin.can_stop(id)).unwrap().is_harmless());
    assert_eq!(can_stop, [false, false, true]);
    let metrics = view.get().unwrap().metrics(0);
    let page = block_on(async { Page::of([&metrics as &dyn Source]) });
    assert!(
        page.figures()
            .any(|(metric, value)| metric.name == "strandline_advertised_address_shared" && value == 1.0)
    );

    nodes[2].stop();
    nodes[2].config.advertise_kafka = None;
    nodes[2].start();
    await_verdict(&admin, |verdict| verdict.is_healthy() && verdict.node_losses[&1].is_harmless());
}

#[test]
fn an_address_that_leads_to_another_listener_makes_the_cluster_unhealthy() {
    let mut nodes = steady_cluster(3, 5);
    let admin = start(&mut nodes);
    nodes[2].stop();
    nodes[2].config.advertise_kafka = Some(nodes[1].config.listen_grpc.clone());
    nodes[2].start();
    await_verdict(&admin, |verdict| verdict.reasons() == ["advertised address wrong on node 3"]);
}

#[test]
fn a_cluster_is_healthy_without_a_replaced_node_which_can_still_return() {
    let mut nodes = impatient_cluster();
    let admin = start(&mut nodes);
    nodes[2].kill();
    let verdict = await_verdict(&admin, |verdict| {
        verdict.state(3) == Some(NodeState::Replaced) && verdict.is_healthy()
    });
    assert!(verdict.shortfalls.is_empty() && verdict.node_losses[&1].is_harmless(), "{verdict:?}");
    let diagnosis = block_on(admin.diagnose()).unwrap();
    assert_eq!(diagnosis.urgency(), Some(Urgency::Notice), "{:?}", diagnosis.findings);

    nodes[2].start();
    await_verdict(&admin, |verdict| verdict.state(3) == Some(NodeState::Up) && verdict.is_healthy());
}

#[test]
fn a_node_that_has_long_been_dead_and_holds_nothing_does_not_prevent_the_upgrade() {
    let mut nodes = impatient_cluster();
    nodes.iter_mut().for_each(|node| node.metadata_version_max = MetadataVersion::V14);
    let admin = start(&mut nodes);
    nodes[2].kill();
    await_verdict(&admin, |verdict| {
        !verdict.status.voters.contains(&3) && verdict.status.leaders[2].replicas == 0
    });
    for at in [0, 1, 3] {
        nodes[at].stop();
        nodes[at].metadata_version_max = MetadataVersion::LATEST;
        nodes[at].start();
        block_on(client(&nodes[at], 3));
    }
    let refusal = block_on(admin.upgrade()).unwrap_err().to_string();
    assert!(refusal.contains("node 3 does not respond, and may only be restarting"), "{refusal}");

    run_for(Duration::from_secs(62));
    assert_eq!(block_on(admin.upgrade()).unwrap().used, 14);
    await_verdict(&admin, Verdict::is_healthy);
}

#[test]
fn a_dead_node_with_replicas_prevents_the_upgrade() {
    let mut nodes = steady_cluster(3, 5);
    nodes[2].metadata_version_max = MetadataVersion::V14;
    let admin = start(&mut nodes);
    nodes[2].kill();
    run_for(Duration::from_secs(70));
    let refusal = block_on(admin.upgrade()).unwrap_err().to_string();
    assert!(refusal.contains("node 3 does not respond; start it"), "{refusal}");
}
