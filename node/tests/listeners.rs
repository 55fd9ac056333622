//! Named listeners (KIP-103): each client gets the addresses of the listener through which it came.

use crate::common::wire::{Wire, batch};
use crate::common::{Node, channel, client, fetch_from, steady_cluster};
use crate::secured::{ADMIN, begin, on_a_secured_node, try_send};
use kafka_protocol::error::ResponseError::{
    ListenerNotFound, TopicAuthorizationFailed, UnsupportedSaslMechanism,
};
use kafka_protocol::messages as kafka;
use std::time::Duration;
use strandline_kafka::requests::{fetch, metadata_of, produce, text};
use strandline_metadata::MetadataVersion;
use strandline_node::config::{NodeConfig, key};
use strandline_testbed::{block_on, net};
use strandline_wire::CLUSTER_HEADER;
use strandline_wire::v1::strandline_client::StrandlineClient;
use strandline_wire::v1::*;

fn set(config: &mut NodeConfig, name: &str, value: &str) {
    key(name).unwrap().set(config, value).unwrap();
}

/// Adds the listeners OUT for Kafka at port 1 and RPC for gRPC at port 2. They advertise `out-ID`.
fn add_outside(node: &mut Node) {
    let config = &mut node.config.clone();
    let id = node.config.node_id;
    set(config, "listeners", &format!("OUT://{},RPC://{}", at(node, 1), at(node, 2)));
    set(config, "advertised.listeners", &format!("OUT://out-{id}:11,RPC://out-{id}:12"));
    set(config, "listener.protocol.map", "RPC:grpc");
    node.config = config.clone();
}

fn at(node: &Node, port: u16) -> String {
    format!("{}:{port}", node.config.listen_grpc.host)
}

async fn wire_at(node: &Node, port: u16) -> Wire {
    // All Kafka listeners open at the same time.
    Wire::introduced(node).await;
    Wire::introduced_on(Box::new(net::connect(&at(node, port)).unwrap())).await
}

/// Waits until the Kafka listener at this port names these brokers.
async fn hears(node: &Node, port: u16, expected: &[impl AsRef<str>]) {
    let mut found = Vec::new();
    for _ in 0..600 {
        let metadata = wire_at(node, port).await.ask(12, &metadata_of("t")).await;
        found = metadata.brokers.iter().map(|broker| format!("{}:{}", &*broker.host, broker.port)).collect();
        if found.iter().map(String::as_str).eq(expected.iter().map(AsRef::as_ref)) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("port {port} names {found:?}");
}

/// Creates the topic `t` with a partition on each node. Returns its id, and the partition that node 2 leads.
async fn topic(node: &Node, replication_factor: i32) -> (bytes::Bytes, i32) {
    let mut client = client(node, 3).await;
    let request =
        CreateTopicRequest { name: "t".to_owned(), partitions: 3, replication_factor, ..Default::default() };
    let topic_id = client.create_topic(request).await.unwrap().into_inner().topic_id;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let request = MetadataRequest { all_topics: true, ..Default::default() };
    let partitions = client.metadata(request).await.unwrap().into_inner().topics.remove(0).partitions;
    (topic_id, partitions.iter().find(|partition| partition.leader == Some(2)).unwrap().partition)
}

#[test]
fn every_response_has_the_addresses_of_its_listener() {
    let mut nodes = steady_cluster(3, 1);
    nodes.iter_mut().for_each(add_outside);
    nodes.iter_mut().for_each(Node::start);
    block_on(async {
        let (topic_id, partition) = topic(&nodes[0], 3).await;
        hears(&nodes[0], 9092, &nodes.iter().map(Node::kafka).collect::<Vec<_>>()).await;
        hears(&nodes[0], 1, &["out-1:11", "out-2:11", "out-3:11"]).await;

        let mut wire = wire_at(&nodes[0], 1).await;
        let described = wire.ask(1, &kafka::DescribeClusterRequest::default()).await;
        assert_eq!((&*described.brokers[2].host, described.brokers[2].port), ("out-3", 11));
        let found = wire.ask(3, &kafka::FindCoordinatorRequest::default().with_key(text("g"))).await;
        assert_eq!((found.host.to_string(), found.port), (format!("out-{}", found.node_id.0), 11));
        let hints = wire.ask(10, &produce("t", partition, -1, batch(&["v"]))).await.node_endpoints;
        assert_eq!((&*hints[0].host, hints[0].port), ("out-2", 11));
        let mut by_id = fetch("t", partition, 0);
        by_id.topics[0].topic_id = uuid::Uuid::from_slice(&topic_id).unwrap();
        by_id.topics[0].partitions[0].current_leader_epoch = 0;
        let hints = wire.ask(16, &by_id).await.node_endpoints;
        assert_eq!((&*hints[0].host, hints[0].port), ("out-2", 11));

        let mut grpc = StrandlineClient::new(channel(&at(&nodes[0], 2)));
        let response = grpc.cluster_status(ClusterStatusRequest {}).await.unwrap();
        let cluster =
            response.metadata().get(CLUSTER_HEADER).cloned().expect("a first call learns its cluster");
        let status = response.into_inner();
        assert_eq!(cluster.to_str().unwrap(), status.cluster_id);
        assert_eq!((&*status.brokers[1].grpc, &*status.brokers[1].kafka), ("out-2:12", "out-2:11"));
        let found = grpc
            .find_coordinator(FindCoordinatorRequest { group: "g".to_owned() })
            .await
            .unwrap()
            .into_inner();
        assert_eq!(found.endpoint, format!("out-{}:12", found.broker_id));
        let write = ProducePartition {
            topic_id: topic_id.clone(),
            partition,
            leader_epoch: -1,
            batches: batch(&["v"]),
        };
        let request = ProduceRequest { timeout_ms: 5000, partitions: vec![write], ..Default::default() };
        let mut responses = grpc.produce(tokio_stream::iter([request])).await.unwrap().into_inner();
        let error = responses.message().await.unwrap().unwrap().partitions.remove(0).error.unwrap();
        assert_eq!(error.leader_endpoint, "out-2:12");
        let request =
            FetchRequest { partitions: vec![fetch_from(&topic_id, partition, 0)], ..Default::default() };
        let requests = futures::StreamExt::chain(tokio_stream::iter([request]), futures::stream::pending());
        let mut responses = grpc.fetch(requests).await.unwrap().into_inner();
        let error = responses.message().await.unwrap().unwrap().partitions.remove(0).error.unwrap();
        assert_eq!(error.leader_endpoint, "out-2:12");
    });
}

#[test]
fn a_node_without_the_listener_is_left_out_until_it_has_one_and_after_that() {
    let mut nodes = steady_cluster(3, 2);
    let without = nodes[1].config.clone();
    add_outside(&mut nodes[0]);
    add_outside(&mut nodes[2]);
    nodes.iter_mut().for_each(Node::start);
    block_on(async {
        client(&nodes[0], 3).await;
        hears(&nodes[0], 1, &["out-1:11", "out-3:11"]).await;
    });
    nodes[1].stop();
    add_outside(&mut nodes[1]);
    nodes[1].start();
    block_on(hears(&nodes[0], 1, &["out-1:11", "out-2:11", "out-3:11"]));
    // With one replica, no other node can take the partition over.
    let (_, partition) = block_on(topic(&nodes[0], 1));
    nodes[1].stop();
    nodes[1].config = without;
    nodes[1].start();
    block_on(async {
        hears(&nodes[0], 9092, &nodes.iter().map(Node::kafka).collect::<Vec<_>>()).await;
        hears(&nodes[0], 1, &["out-1:11", "out-3:11"]).await;
        let metadata = wire_at(&nodes[0], 1).await.ask(12, &metadata_of("t")).await;
        assert_eq!(metadata.topics[0].partitions[partition as usize].error_code, ListenerNotFound.code());
    });
}

#[test]
fn the_only_listener_may_get_a_name_on_one_node_after_another() {
    let mut nodes = steady_cluster(2, 3);
    let addresses = [nodes[0].kafka(), nodes[1].kafka()];
    nodes[1].config.listen_kafka = None;
    set(&mut nodes[1].config, "listeners", &format!("PLAINTEXT://{}", addresses[1]));
    nodes.iter_mut().for_each(Node::start);
    nodes[1].config.listen_kafka = addresses[1].parse().ok();
    for node in &nodes {
        block_on(hears(node, 9092, &addresses));
    }
}

#[test]
fn named_listeners_of_other_nodes_appear_with_metadata_version_9() {
    let mut nodes = steady_cluster(3, 4);
    nodes.iter_mut().for_each(add_outside);
    nodes.iter_mut().for_each(|node| node.config.upgrade_automatic = true);
    nodes[2].metadata_version_max = MetadataVersion::V8;
    nodes.iter_mut().for_each(Node::start);
    block_on(async {
        hears(&nodes[0], 9092, &nodes.iter().map(Node::kafka).collect::<Vec<_>>()).await;
        hears(&nodes[0], 1, &["out-1:11"]).await;
    });
    nodes[2].stop();
    nodes[2].metadata_version_max = MetadataVersion::LATEST;
    nodes[2].start();
    block_on(hears(&nodes[0], 1, &["out-1:11", "out-2:11", "out-3:11"]));
}

#[test]
fn each_listener_has_its_own_logins_and_anonymous_clients_have_no_permissions() {
    let change = |config: &mut NodeConfig| {
        let host = config.listen_grpc.host.clone();
        set(config, "client.authentication", "none");
        set(config, "listeners", &format!("OUT://{host}:1,RPC://{host}:2"));
        set(config, "listener.protocol.map", "RPC:grpc");
        set(config, "listener.security.protocol.map", "OUT:SASL_PLAINTEXT,RPC:SASL_PLAINTEXT");
        set(config, "listener.settings", "out.sasl.enabled.mechanisms=PLAIN");
    };
    on_a_secured_node(change, async |node| {
        let anonymous = Wire::introduced(node).await.ask(12, &metadata_of("t")).await;
        assert_eq!(anonymous.topics[0].error_code, TopicAuthorizationFailed.code());
        assert!(wire_at(node, 1).await.try_ask(12, &metadata_of("t")).await.is_none(), "no login");
        let scram = kafka::SaslHandshakeRequest::default().with_mechanism(text("SCRAM-SHA-256"));
        assert_eq!(wire_at(node, 1).await.ask(1, &scram).await.error_code, UnsupportedSaslMechanism.code());
        assert_eq!(Wire::introduced(node).await.ask(1, &scram).await.error_code, 0);

        tokio::time::sleep(Duration::from_secs(6)).await;
        let mut admin = wire_at(node, 1).await;
        begin(&mut admin, "PLAIN").await;
        assert_eq!(try_send(&mut admin, format!("\0admin\0{ADMIN}").as_bytes()).await.unwrap().error_code, 0);
        assert_eq!(admin.create_topic("t", 1, &[]).await, 0);

        let metadata = async |address: String| {
            let response =
                StrandlineClient::new(channel(&address)).metadata(MetadataRequest::default()).await;
            response.err().map(|status| status.code())
        };
        assert_eq!(metadata(node.grpc()).await, None);
        assert_eq!(metadata(at(node, 2)).await, Some(tonic::Code::Unauthenticated));
    });
}
