//! Addresses and certificates as people give them, and clients at the wrong port.

use crate::common::{BIN, Cli, GUARD, Node, NodeFlags, SingleNode, assert_says, free_ports, http, wait_for};
use crate::secure::certificate_flags;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

#[test]
fn bootstrap_addresses_may_have_schemes_slashes_quotes_and_blanks() {
    let node = SingleNode::start(&[]);
    let at = |form: &str| Cli { bootstrap: form.replace("ADDRESS", &node.cli.bootstrap) };
    for form in
        ["http://ADDRESS/", "dns:///ADDRESS", "PLAINTEXT://ADDRESS", "\"ADDRESS\"\r", "ADDRESS ADDRESS;"]
    {
        at(form).ok(&["topic", "list"]);
    }
    at("https://ADDRESS").refuses(&["topic", "list"], "", 2, &["asks for TLS"]);
    at("ftp://ADDRESS").refuses(&["topic", "list"], "", 2, &["host:port"]);
    let (_, message) = at("grpc://alice:hunter2@ADDRESS").fails(&["topic", "list"], "");
    assert!(message.contains("credentials") && !message.contains("hunter2"), "{message}");
}

/// Sends bytes, and returns everything that arrives until the node closes the connection.
fn exchange(address: &str, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(GUARD)).expect("a timeout");
    stream.write_all(bytes).expect("it can be written");
    let mut response = Vec::new();
    // Unread bytes make the close a reset.
    let _ = stream.read_to_end(&mut response);
    String::from_utf8_lossy(&response).into_owned()
}

#[test]
fn clients_of_another_protocol_and_proxy_headers_are_named_once() {
    const API_VERSIONS: &[u8] = b"\0\0\0\x0e\0\x12\0\0\0\0\0\x01\0\x04test";
    let port = free_ports(2);
    let kafka = format!("127.0.0.1:{port}");
    let web = format!("127.0.0.1:{}", port + 1);
    let mut node = SingleNode::start(&["--listen-kafka", &kafka, "--listen-http", &web]);
    let grpc = node.cli.bootstrap.clone();
    let peer = format!("127.0.0.1:{}", node.flags.peer);
    wait_for("the Kafka listener", || TcpStream::connect(&kafka).is_ok());
    for _ in 0..3 {
        for address in [&grpc, &peer, &kafka] {
            let response = http::get(address, "/healthz");
            assert_eq!(response.status, 400);
            assert_says(&response.body, &["the client speaks HTTP/1", "listen.http"]);
        }
        for address in [&grpc, &peer, &kafka, &web] {
            drop(TcpStream::connect(address).expect("it listens"));
            exchange(address, b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n");
            exchange(address, b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0");
        }
        assert_eq!(exchange(&grpc, API_VERSIONS), "");
        assert_says(&exchange(&web, API_VERSIONS), &["HTTP/1.1 400", "listen.kafka"]);
        assert_eq!(exchange(&kafka, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), "");
    }
    node.cli.ok(&["topic", "list"]);
    node.stop();
    let log = std::fs::read_to_string(node.flags.dir.with_extension("log")).expect("a log");
    let lines = ["speaks HTTP/1", "PROXY protocol", "speaks Kafka's", "speaks gRPC", "net::notices"];
    assert_eq!(lines.map(|text| log.matches(text).count()), [3, 4, 2, 1, 10], "{log}");
}

#[test]
fn a_node_that_is_given_the_client_port_of_another_says_so() {
    let first = SingleNode::start(&[]);
    let joining = NodeFlags::new(2, first.dir.path().join("node-2"), &["--join", &first.cli.bootstrap]);
    let forming = NodeFlags::new(3, first.dir.path().join("node-3"), &[]);
    let list = format!("1={},3=127.0.0.1:{}", first.cli.bootstrap, forming.peer);
    for flags in [joining, forming.with(&["--form-cluster", &list])] {
        let node = Node::start(&flags);
        wait_for("the cause", || node.log().contains("is not a node's port for other nodes"));
    }
}

#[test]
fn a_node_and_its_clients_read_certificates_as_editors_and_secret_stores_save_them() {
    let dir = crate::common::tempdir().expect("a directory");
    let flags = certificate_flags(dir.path());
    let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).expect("a file");
    let write = |name: &str, content: &[u8]| std::fs::write(dir.path().join(name), content).expect("a file");
    let ca = read("ca.pem");
    let key = read("node.key");
    write("node.pem", format!("\u{feff}{}{ca}", read("node.pem").trim_end()).as_bytes());
    write("node.key", key.replace('\n', "\\n").as_bytes());
    write("ca.pem", &format!("\u{feff}{ca}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>());
    let mut flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    flags.extend(["--tls-listeners", "grpc", "--tls-optional-listeners", "grpc"]);
    let node = SingleNode::start(&flags);
    node.cli.ok(&["topic", "list", "--ca-file", &dir.path().join("ca.pem").display().to_string()]);

    // A parser quotes the line that it cannot read, as a list of numbers.
    write("node.pem", key.replace('\n', " ").split("-----END").next().expect("a text").as_bytes());
    let check = ["config", "check", "--node-id", "1", "--data-dir", "data"];
    let refused = Command::new(BIN).args(check).args(&flags).output().expect("it runs");
    let message = String::from_utf8_lossy(&refused.stderr);
    assert_says(&message, &["node.pem: no usable certificate"]);
    assert!(!message.contains('['), "{message}");
}

#[test]
fn a_new_topic_names_the_units_of_bare_numbers() {
    let node = SingleNode::start(&[]);
    let created =
        node.cli.run(&["topic", "create", "t", "--config=retention.ms=7", "--config=retention.bytes=10"]);
    assert_says(&String::from_utf8_lossy(&created.stderr), &["means 7 milliseconds", "means 10 bytes"]);
}
