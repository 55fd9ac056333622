//! `strandline dev --faults`, through `strandline fault` and through the route.

use crate::common::{Cli, Dev, GUARD, free_ports, http, partitions, process_state, wait_for};
use bytes::Bytes;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{MetadataRequest, ProduceRequest, TopicName};
use kafka_protocol::protocol::{Request, StrBytes};
use serde_json::{Value, json};
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use strandline_kafka::frame;
use strandline_record::{BatchBuilder, Compression};

const ROUTE: &str = "/v1/faults";
/// Version of Kafka's requests.
const VERSION: i16 = 9;
/// Time for which a node that must not respond is given the chance.
const SILENCE: Duration = Duration::from_millis(300);

struct FaultyCluster {
    dev: Dev,
    nodes: u16,
    route: String,
}

impl FaultyCluster {
    fn start(nodes: u16, flags: &[&str]) -> FaultyCluster {
        let port = free_ports(1).to_string();
        let dev = Dev::start_with(nodes, &[&["--faults", "--faults-port", &port], flags].concat());
        FaultyCluster { dev, nodes, route: format!("127.0.0.1:{port}") }
    }

    /// A cluster with one record in the topic `orders`.
    fn with_orders(nodes: u16) -> FaultyCluster {
        let cluster = FaultyCluster::start(nodes, &[]);
        cluster.dev.ok(&["topic", "create", "orders", "--partitions", "1"]);
        cluster.dev.cli().produce_ok(&["orders"], "before\n");
        cluster
    }

    fn arguments<'a>(&'a self, words: &'a str) -> Vec<&'a str> {
        ["fault", "--url", &self.route, "--timeout", "2m"].into_iter().chain(words.split(' ')).collect()
    }

    fn fault(&self, words: &str) -> Value {
        self.dev.cli().json(&self.arguments(words))
    }

    /// Returns the node that a fault has hit.
    fn hit(&self, words: &str) -> u16 {
        self.fault(words)["node"].as_u64().unwrap() as u16
    }

    fn refuses(&self, words: &str, code: i32, says: &str) {
        self.dev.cli().refuses(&self.arguments(words), "", code, &[says]);
    }

    fn orders(&self) -> Value {
        partitions(&self.dev.cli(), "orders").remove(0)
    }

    /// The partition of `orders` as this node knows it.
    fn orders_at(&self, node: u16) -> MetadataResponsePartition {
        let topic =
            MetadataRequestTopic::default().with_name(Some(TopicName(StrBytes::from_static_str("orders"))));
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        let ask = || call(&mut self.kafka(node).unwrap(), &request);
        // A node closes its connections once when it finds itself cut off.
        let response = ask().or_else(|_| ask()).unwrap();
        response.topics[0].partitions[0].clone()
    }

    fn kafka(&self, node: u16) -> std::io::Result<TcpStream> {
        let stream = TcpStream::connect(("127.0.0.1", self.dev.grpc_port + 2 * self.nodes + node - 1))?;
        stream.set_read_timeout(Some(GUARD))?;
        Ok(stream)
    }

    fn responds_to_http(&self, node: u16) -> bool {
        let mut stream = TcpStream::connect(self.dev.http(node)).unwrap();
        stream.set_read_timeout(Some(SILENCE)).unwrap();
        stream.write_all(b"GET /healthz HTTP/1.1\r\nhost: a\r\n\r\n").unwrap();
        stream.read_exact(&mut [0]).is_ok()
    }

    /// Heals all, which must leave every replica in sync at once.
    fn heal(&self) {
        assert_eq!(self.fault("heal")["in_sync"], true);
        // Also waits for the node that responds to be up to date.
        assert_eq!(self.dev.cli().json(&["cluster", "status"])["under_replicated"], 0);
    }
}

/// Writes a record with acks=all, and returns the error code of the response.
fn produce(
    stream: &mut TcpStream,
    topic: &'static str,
    value: &str,
    timeout_ms: i32,
) -> std::io::Result<i16> {
    let mut batch = BatchBuilder::new(Compression::None);
    batch.append(jiff::Timestamp::now().as_millisecond(), None, Some(value.as_bytes()), &[]);
    let data = TopicProduceData::default()
        .with_name(TopicName(StrBytes::from_static_str(topic)))
        .with_partition_data(vec![PartitionProduceData::default().with_records(Some(batch.build()))]);
    let request =
        ProduceRequest::default().with_acks(-1).with_timeout_ms(timeout_ms).with_topic_data(vec![data]);
    Ok(call(stream, &request)?.responses[0].partition_responses[0].error_code)
}

fn call<Q: Request>(stream: &mut TcpStream, request: &Q) -> std::io::Result<Q::Response> {
    stream.write_all(&frame::encode(1, VERSION, &StrBytes::from_static_str("test"), request).unwrap())?;
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut response)?;
    Ok(frame::decode::<Q>(VERSION, Bytes::from(response)).unwrap().1)
}

#[test]
fn a_killed_node_stays_down_until_it_is_healed() {
    let cluster = FaultyCluster::with_orders(3);
    let leader = cluster.orders()["leader"].clone();
    let first = cluster.hit("kill the leader of orders-0");
    assert_eq!(leader, first);
    assert_eq!(cluster.kafka(first).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    cluster.dev.cli().produce_ok(&["orders", "--timeout", "2m"], "between\n");
    assert_eq!(cluster.dev.pid(first), None, "other nodes are started again after 50 ms");
    cluster.refuses(&format!("freeze {first}"), 6, "it is down");
    cluster.refuses("kill leader of orders-0 --wait", 6, "no majority");

    let second = cluster.hit("kill leader of orders-0");
    assert_ne!(first, second);
    let third = cluster.hit(&format!("kill {}", 6 - first - second));
    assert_eq!(cluster.fault(&format!("heal {third}"))["in_sync"], false);
    cluster.heal();
    assert_eq!(cluster.dev.cli().read("orders"), "before\nbetween\n");
}

#[test]
fn a_frozen_coordinator_does_not_respond_and_is_replaced() {
    let cluster = FaultyCluster::with_orders(3);
    cluster.dev.ok(&["group", "reset", "billing", "--topic", "orders", "--to", "earliest", "--create"]);
    let coordinator = cluster.dev.cli().json(&["group", "describe", "billing"])["coordinator"].clone();
    let frozen = cluster.hit("freeze the coordinator of billing");
    assert_eq!(coordinator, frozen);
    let pid = cluster.dev.pid(frozen).unwrap();
    assert_eq!(process_state(pid), Some('T'));
    assert!(!cluster.responds_to_http(frozen));
    assert_ne!(cluster.hit("slow the coordinator of billing --delay 1ms"), frozen);
    cluster.heal();
    assert_eq!(cluster.dev.pid(frozen), Some(pid));
    wait_for("the node to answer", || cluster.responds_to_http(frozen));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "isolation needs Linux")]
fn an_isolated_leader_acknowledges_nothing_and_learns_nothing() {
    let cluster = FaultyCluster::with_orders(3);
    let isolated = cluster.hit("isolate leader of orders-0");
    assert_ne!(produce(&mut cluster.kafka(isolated).unwrap(), "orders", "alone", 500).unwrap(), 0);
    cluster.fault(&format!("isolate {isolated} --wait"));
    let orders = cluster.orders_at(isolated % 3 + 1);
    assert!(
        orders.isr_nodes.iter().all(|id| id.0 != i32::from(isolated)),
        "nothing of it arrives: {orders:?}"
    );
    let leader = orders.leader_id.0 as u16;
    wait_for("the new leader", || {
        produce(&mut cluster.kafka(leader).unwrap(), "orders", "after", 60_000).unwrap() == 0
    });
    wait_for("it to name a successor", || cluster.orders_at(isolated).leader_id.0 != i32::from(isolated));
    assert_eq!(cluster.orders_at(isolated).isr_nodes.len(), 3, "nothing arrives at it");

    cluster.fault(&format!("isolate {isolated} --clients"));
    assert!(!cluster.responds_to_http(isolated));
    cluster.heal();
    assert_eq!(cluster.dev.cli().read("orders"), "before\nafter\n");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "isolation needs Linux")]
fn commands_and_routes_cover_all_partitions_through_an_isolated_node_or_warn() {
    const UNCONFIRMED: &str = "strandline-unconfirmed-metadata";
    let cluster = FaultyCluster::with_orders(3);
    let through = |node: u16| Cli { bootstrap: format!("127.0.0.1:{}", cluster.dev.grpc_port + node - 1) };
    cluster.fault("isolate 3 --wait");
    // The gateway of the isolated node reaches no other node.
    let describe_at = |node: u16| http::get(&cluster.dev.http(node), "/v1/topics/orders");
    wait_for("the node to notice", || describe_at(3).header(UNCONFIRMED) == Some("true"));
    describe_at(3).expect(200);
    assert_eq!(describe_at(1).header(UNCONFIRMED), None);

    through(1).ok(&["topic", "add-partitions", "orders", "--partitions", "2"]);
    through(1).produce_ok(&["orders", "--partition", "1"], "after\n");
    for _ in 0..8 {
        let read = through(3).run(&["consume", "orders", "--exit-at-end"]);
        let mut records: Vec<&str> = str::from_utf8(&read.stdout).unwrap().lines().collect();
        records.sort_unstable();
        // On a busy machine, the other nodes may respond too late.
        let has_warned = String::from_utf8_lossy(&read.stderr).contains("warning: the node at");
        assert!(records == ["after", "before"] || has_warned, "{read:?}");
    }

    cluster.fault("kill 1");
    cluster.fault("kill 2");
    let listed = through(3).run(&["topic", "list", "--json"]);
    assert!(listed.status.success(), "{listed:?}");
    let said: Value = serde_json::from_slice(&listed.stderr).unwrap();
    assert!(said["warning"].as_str().unwrap().contains("is cut off"), "{said}");
}

#[test]
fn a_slow_node_delays_clients_and_the_writes_that_it_must_copy() {
    let cluster = FaultyCluster::with_orders(3);
    let leader = cluster.orders()["leader"].as_u64().unwrap() as u16;
    let slow = cluster.hit("slow a follower of orders-0 --delay 400ms");
    assert_ne!(slow, leader);
    assert!(!cluster.responds_to_http(slow));
    let began = Instant::now();
    assert_eq!(produce(&mut cluster.kafka(leader).unwrap(), "orders", "late", 60_000).unwrap(), 0);
    assert!(began.elapsed() >= Duration::from_millis(400));
    assert_eq!(cluster.fault("list")["nodes"][usize::from(slow) - 1]["delay_ms"], 400);

    cluster.fault(&format!("slow {slow} --delay 60s"));
    let mut waiting = cluster.kafka(slow).unwrap();
    let began = Instant::now();
    let response = std::thread::spawn(move || produce(&mut waiting, "not valid", "", 60_000));
    assert!(!cluster.responds_to_http(slow));
    cluster.heal();
    response.join().unwrap().unwrap();
    assert!(began.elapsed() < Duration::from_secs(60), "a heal releases what was delayed");
}

#[test]
fn the_next_write_is_stored_and_its_response_dropped() {
    let cluster = FaultyCluster::with_orders(1);
    let dropped = || cluster.fault("list")["responses_dropped"].clone();
    let mut kafka = cluster.kafka(1).unwrap();
    assert_eq!(produce(&mut kafka, "orders", "open", 60_000).unwrap(), 0);
    cluster.fault("drop-response the leader of orders-0");
    cluster.refuses("drop-response", 6, "already");
    cluster.dev.cli().ok(&["topic", "create", "other", "--partitions", "1"]);
    cluster.dev.cli().produce_ok(&["other"], "grpc\n");
    assert_eq!(produce(&mut kafka, "other", "kafka", 60_000).unwrap(), 0);
    http::post(&cluster.dev.http(1), "/v1/topics/other/records", r#"{"value":1}"#).expect(200);
    assert_eq!(dropped(), 0, "writes to another topic of that node do not count");
    assert_ne!(produce(&mut kafka, "not valid", "refused", 60_000).unwrap(), 0, "a refusal is no write");
    assert_eq!(cluster.dev.cli().read("orders"), "before\nopen\n", "nor is a read");
    assert_eq!(produce(&mut kafka, "orders", "kafka", 60_000).unwrap_err().kind(), ErrorKind::UnexpectedEof);

    cluster.fault("drop-response the leader of orders-0 --protocol grpc");
    let gateway = cluster.dev.http(1);
    let records = "/v1/topics/orders/records";
    http::post(&gateway, records, r#"{"value":"other"}"#).expect(200);
    assert_eq!(dropped(), 1, "the gateway's own gRPC is no client");
    // The SDK sends the batch again, and the node recognizes it.
    cluster.dev.cli().produce_ok(&["orders"], "grpc\n");
    assert_eq!(dropped(), 2);

    cluster.fault("drop-response the leader of orders-0");
    assert!(http::try_request(&gateway, "POST", records, &[], r#"{"value":"http"}"#).is_err());
    cluster.fault("drop-response");
    cluster.heal();
    http::post(&gateway, records, r#"{"value":"healed"}"#).expect(200);
    assert_eq!(dropped(), 3);
    let stored = cluster.dev.cli().read("orders").replace('"', "");
    assert_eq!(stored, "before\nopen\nkafka\nother\ngrpc\nhttp\nhealed\n");
}

#[test]
fn mistakes_and_web_pages_are_refused() {
    let cluster = FaultyCluster::with_orders(1);
    for (words, code, says) in [
        ("kill 4", 3, "there is no node 4; the cluster has 1"),
        ("kill leader of order-0", 3, "cannot find the leader of order-0"),
        ("kill leader of orders-3", 3, "topic orders has no partition 3"),
        ("kill follower of orders-0", 3, "no follower"),
        ("kill coordinator of nobody", 3, "cannot find the coordinator of nobody"),
        ("kill leader of orders", 2, "orders-0"),
        ("kill somebody", 2, "unknown target"),
        ("heal leader of orders-0", 2, "a role moves"),
        ("slow 1 --delay 2m", 2, "allowed: 1 to 60000 ms"),
    ] {
        cluster.refuses(words, code, says);
    }
    let post = |headers: &[&str], body: Value| {
        http::request(&cluster.route, "POST", ROUTE, headers, &body.to_string())
    };
    for body in
        [json!({ "fault": "kill" }), json!({ "fault": "melt" }), json!({ "fault": "heal", "node": 1 })]
    {
        post(&[], body).expect(400);
    }
    let kill = json!({ "fault": "kill", "target": 1 });
    post(&["origin: https://page.example"], kill.clone()).expect(403);
    post(&[&format!("origin: http://{}", cluster.route)], kill.clone()).expect(403);
    assert_eq!(http::get(&cluster.route, ROUTE).expect(200)["nodes"][0]["killed"], false);
    assert_eq!(post(&[], kill).expect(200)["node"], 1);
    cluster.refuses("kill metadata leader", 4, "no node takes part");
    cluster.heal();
    let node = cluster.dev.http(1);
    cluster.dev.cli().refuses(&["fault", "heal", "--url", &node], "", 1, &["does not respond as the route"]);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "isolation needs Linux")]
fn a_secured_cluster_takes_faults_only_with_its_token() {
    let cluster = FaultyCluster::start(3, &["--secure"]);
    cluster.refuses("kill 1", 6, "faults.token");
    let token = cluster.dev.data_dir().join("client/faults.token");
    let with_token = |words: &str| format!("{words} --token-file {}", token.display());
    cluster.refuses(&with_token("drop-response"), 6, "TLS");
    let first = cluster.hit(&with_token("isolate the metadata leader --wait"));
    assert_ne!(cluster.hit(&with_token("slow the metadata leader --delay 1ms")), first);
    assert_eq!(cluster.fault(&with_token("heal"))["in_sync"], true);
}
