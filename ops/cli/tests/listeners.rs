//! Named listeners with real processes: gateways that need no address for clients, TLS and logins by listener, and the
//! doctor's check of advertised addresses.

use crate::common::http::{get, post, request, try_request};
use crate::common::{Cli, Gateway, Node, NodeFlags, SingleNode, free_ports, signal, wait_for};
use crate::secure::certificate_flags;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

const EVENT: &str = r#"{"client":"a","amount":1,"ts":1705314600}"#;

fn address() -> String {
    format!("127.0.0.1:{}", free_ports(1))
}

/// Starts nodes, and waits until all are in service.
fn start(flags: &[NodeFlags]) -> (Vec<Node>, Cli) {
    let nodes = flags.iter().map(Node::start).collect();
    let cli = Cli::of(flags);
    flags.iter().for_each(NodeFlags::wait_listening);
    wait_for("all nodes to serve", || {
        let status: Value =
            serde_json::from_slice(&cli.run(&["--json", "cluster", "status"]).stdout).unwrap_or_default();
        (0..flags.len()).all(|node| status["brokers"][node]["fenced"] == false)
    });
    (nodes, cli)
}

fn wait_ready(http: &str) {
    wait_for("the gateway", || {
        try_request(http, "GET", "/readyz", &[], "").is_ok_and(|response| response.status == 200)
    });
}

/// Returns the doctor's findings about listeners, and the parts that it has not examined.
fn diagnose(cli: &Cli) -> (Vec<String>, String) {
    let found: Value =
        serde_json::from_slice(&cli.run(&["--json", "cluster", "doctor"]).stdout).expect("a document");
    let findings = found["findings"].as_array().expect("a list").iter().map(Value::to_string);
    (findings.filter(|finding| finding.contains("listener")).collect(), found["not_examined"].to_string())
}

#[test]
fn gateways_serve_although_no_advertised_address_is_reachable_and_show_those_of_their_listener() {
    let dir = crate::common::tempdir().unwrap();
    let closed = address();
    let inside = [0; 3].map(|_| address());
    let outside = [0; 3].map(|_| address());
    // For each node: gRPC, Kafka and HTTP. Nothing listens there.
    let far = [0; 3].map(|_| [0; 3].map(|_| format!("localhost:{}", free_ports(1))));
    let flags = NodeFlags::cluster::<3>(dir.path(), &["--advertise-grpc", &closed]).map(|node| {
        let at = node.id as usize - 1;
        node.with(&["--listen-http", &inside[at], "--listener-protocol-map", "WEB:http,RPC:grpc"])
            .with(&["--listeners", &format!("WEB://{},RPC://{},OUT://{}", outside[at], address(), address())])
            .with(&[
                "--advertised-listeners",
                &format!("WEB://{},RPC://{},OUT://{}", far[at][2], far[at][0], far[at][1]),
            ])
    });
    let (_nodes, cli) = start(&flags);
    wait_ready(&outside[0]);
    cli.ok(&["topic", "create", "t", "--partitions", "3"]);
    for partition in 0..3 {
        let path = format!("/v1/topics/t/records?partition={partition}");
        let record = json!({ "value": 1, "partition": partition }).to_string();
        assert_eq!(post(&outside[0], "/v1/topics/t/records", &record).expect(200)["partition"], partition);
        wait_for("the record", || get(&inside[1], &format!("{path}&offset=0")).body.contains("\"value\""));
    }
    assert!([200, 202].contains(&post(&outside[2], "/api/events", EVENT).status));

    let addresses = |node: &Value| json!([node["grpc"], node["kafka"], node["http"]]);
    let from_outside = json!(far[1]);
    assert_eq!(addresses(&get(&outside[0], "/v1/cluster").expect(200)["nodes"][1]), from_outside);
    let from_inside = json!([closed, far[1][1], inside[1]]);
    assert_eq!(addresses(&get(&inside[0], "/v1/cluster").expect(200)["nodes"][1]), from_inside);
    let mut live = TcpStream::connect(&outside[0]).unwrap();
    live.write_all(b"GET /v1/live HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    let mut lines = BufReader::new(live).lines().map(Result::unwrap);
    let event = lines.find(|line| line.contains("\"grpc\"")).unwrap();
    let event: Value = serde_json::from_str(event.strip_prefix("data: ").unwrap()).unwrap();
    assert_eq!(addresses(&event["cluster"]["nodes"][1]), from_outside);

    let status = cli.ok(&["cluster", "status"]);
    assert!(status.lines().any(|line| line.contains("WEB") && line.contains(&far[2][2])), "{status}");
    let (findings, _) = diagnose(&cli);
    assert!(findings.len() == 1 && findings[0].contains("advertise the same address"), "{findings:?}");
    let gateway = Gateway::start(&cli.bootstrap);
    wait_for("the cause", || {
        get(&gateway.address, "/readyz").expect(503).to_string().contains("advertised address")
    });
}

#[test]
fn ingestion_gives_up_after_the_request_timeout() {
    let dir = crate::common::tempdir().unwrap();
    let http = address();
    let mut flags = NodeFlags::cluster::<3>(dir.path(), &[]);
    flags[0] = flags[0].with(&["--listen-http", &http, "--http-request-timeout-ms", "2s"]);
    let (nodes, _) = start(&flags);
    wait_ready(&http);
    wait_for("the pipeline", || post(&http, "/api/events", EVENT).status == 200);
    nodes[1..].iter().for_each(|node| signal(node.pid(), libc::SIGSTOP));
    let response = post(&http, "/api/events", &EVENT.replace("\"a\"", "\"b\""));
    // The pipeline's producer would wait for 12 s, and give another reason.
    assert!(response.body.contains("within http.request.timeout.ms"), "{}", response.body);
    assert!([503, 504].contains(&response.status), "{}", response.body);
}

#[test]
fn each_listener_has_its_own_certificate_and_logins() {
    let dir = crate::common::tempdir().unwrap();
    let own = dir.path().join("own");
    let password = dir.path().join("password");
    std::fs::write(&password, "a long secret").unwrap();
    let common = certificate_flags(&dir.path().join("common"));
    let other = certificate_flags(&own);
    let [open, guarded, first, second] = [0; 4].map(|_| address());
    let settings = format!("second.tls.certificate.file={};second.tls.key.file={}", other[1], other[3]);
    let listeners = format!("GUARDED://{guarded},FIRST://{first},SECOND://{second}");
    let mut flags = vec!["--listen-http", &open, "--listeners", &listeners, "--listener-settings", &settings];
    flags.extend([
        "--listener-protocol-map",
        "GUARDED:http,FIRST:grpc,SECOND:grpc",
        "--super-users",
        "User:admin",
    ]);
    flags.extend(["--listener-security-protocol-map", "GUARDED:SASL_PLAINTEXT,FIRST:SSL,SECOND:SSL"]);
    flags.extend(["--super-user-password-file", password.to_str().unwrap()]);
    flags.extend(common.iter().map(String::as_str));
    let single = SingleNode::start(&flags);

    let trusts = |listener: &str, ca: &str| {
        let cli = Cli { bootstrap: listener.to_owned() };
        cli.run(&["--ca-file", ca, "topic", "list"]).status.success()
    };
    assert!(trusts(&first, &common[5]) && trusts(&second, &other[5]) && !trusts(&second, &common[5]));
    wait_ready(&open);
    get(&open, "/v1/topics").expect(200);
    get(&guarded, "/v1/topics").expect(401);
    get(&guarded, "/subjects").expect(401);
    let admin = ["authorization: Basic YWRtaW46YSBsb25nIHNlY3JldA=="];
    wait_for("the login", || request(&guarded, "GET", "/v1/topics", &admin, "").status == 200);
    request(&guarded, "GET", "/subjects", &admin, "").expect(200);
    assert_eq!(diagnose(&single.cli), (Vec::new(), "[]".to_owned()), "it needs neither TLS nor a login");
}

#[test]
fn an_anonymous_http_listener_does_not_open_the_others() {
    let dir = crate::common::tempdir().unwrap();
    let open = address();
    let guarded = address();
    let [flags] =
        NodeFlags::cluster(dir.path(), &["--client-authentication", "required", "--listen-http", &guarded]);
    let flags =
        flags.with(&["--listeners", &format!("OPEN://{open}"), "--listener-protocol-map", "OPEN:http"]);
    let _node = Node::start(&flags.with(&["--listener-settings", "open.client.authentication=none"]));
    wait_ready(&open);
    for path in ["/v1/topics", "/subjects"] {
        get(&open, path).expect(200);
        get(&guarded, path).expect(401);
    }
}

#[test]
fn the_doctor_finds_addresses_that_lead_elsewhere_and_leaves_other_networks_alone() {
    let stranger_kafka = address();
    let _stranger = SingleNode::start(&["--listen-kafka", &stranger_kafka]);
    let dir = crate::common::tempdir().unwrap();
    let kafka = [0; 3].map(|_| address());
    let closed = [0; 3].map(|_| address());
    let flags = NodeFlags::cluster::<3>(dir.path(), &[]).map(|node| {
        let at = node.id as usize - 1;
        let advertised = [&kafka[0], &stranger_kafka, &kafka[1]][at];
        let rare = if at == 2 { String::new() } else { format!(",RARE://{}", address()) };
        node.with(&["--listen-kafka", &kafka[at], "--advertise-kafka", advertised])
            .with(&["--listeners", &format!("FAR://{}{rare}", address())])
            .with(&["--advertised-listeners", &format!("FAR://{}", closed[at])])
    });
    let (_nodes, cli) = start(&flags);
    let (findings, unchecked) = diagnose(&cli);
    let expected = [
        ["node 2 advertises", "leads to another cluster", "advertise.kafka"],
        ["node 3 advertises", "the listener KAFKA of node 2", "advertise.kafka"],
        ["listener-missing", "RARE", "missing on node 3"],
    ];
    assert_eq!(findings.len(), expected.len(), "{findings:?}");
    for (finding, parts) in findings.iter().zip(expected) {
        assert!(parts.iter().all(|part| finding.contains(part)), "{finding}");
    }
    assert!(unchecked.contains("listener FAR"), "{unchecked}");
}

#[test]
fn the_doctor_finds_that_its_own_listener_is_not_reachable() {
    let single = SingleNode::start(&["--advertise-grpc", &address()]);
    let (findings, _) = diagnose(&single.cli);
    assert!(findings.len() == 1 && findings[0].contains("Set advertise.grpc on node 1"), "{findings:?}");
    // It may look the same through a tunnel to a cluster that serves all its clients.
    assert!(findings[0].contains("addresses-unreachable"), "{findings:?}");
    single.cli.ok(&["cluster", "status", "--wait"]);
    single.cli.ok(&["cluster", "doctor", "--ignore", "advertised-address-wrong"]);
}

#[test]
fn the_doctor_accepts_an_http_port_that_is_not_published() {
    let unpublished = address();
    let single = SingleNode::start(&["--listen-http", &address(), "--advertise-http", &unpublished]);
    let (findings, unchecked) = diagnose(&single.cli);
    assert!(findings.is_empty(), "{findings:?}");
    assert!(unchecked.contains(&format!("listener HTTP of node 1: {unpublished}")), "{unchecked}");
}
