//! Clients explain an advertised address that does not lead to its node, and do not blame one whose node is down.

use crate::common::{
    Cli, Dev, GUARD, Node, NodeFlags, Process, SingleNode, assert_says, free_ports, wait_for,
};
use serde_json::Value;
use std::fs::File;
use std::io::Write;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::mpsc;
use std::time::Duration;
use strandline_client::{ErrorKind, Record};

fn address() -> String {
    format!("127.0.0.1:{}", free_ports(1))
}

/// Runs a command until it warns, and returns the warning. The command's own time limits are too long to end it first.
fn warning_of(cli: &Cli, args: &[&str]) -> String {
    let errors = tempfile::NamedTempFile::new().unwrap();
    let mut command = cli.command(&[&["--timeout", "1h"], args].concat());
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(File::create(errors.path()).unwrap());
    let mut process = Process(command.spawn().unwrap());
    let _ = process.0.stdin.take().unwrap().write_all(b"a record\n");
    let mut warning = None;
    wait_for(&format!("a warning of strandline {}", args.join(" ")), || {
        let text = std::fs::read_to_string(errors.path()).unwrap();
        let mut lines = text.split_inclusive('\n');
        warning =
            lines.find(|line| line.starts_with("warning: node") && line.ends_with('\n')).map(str::to_owned);
        warning.is_some()
    });
    warning.unwrap()
}

#[test]
fn each_command_names_the_node_its_address_the_setting_and_a_listener_that_works() {
    let closed = address();
    let network = address();
    let single = SingleNode::start(&[
        "--advertise-grpc",
        &closed,
        "--listeners",
        &format!("NETWORK://{network},FAR://{}", address()),
        "--advertised-listeners",
        &format!("NETWORK://{network},FAR://{}", address()),
        "--listener-protocol-map",
        "NETWORK:grpc,FAR:grpc",
    ]);
    let working = Cli { bootstrap: network.clone() };
    working.ok(&["topic", "create", "t"]);
    working.ok(&["queue", "create", "t", "workers"]);
    working.produce_ok(&["t"], "a job\n");

    let says = [
        &*format!("node 1 advertises {closed}, which does not lead to it"),
        &*format!("the bootstrap address {} responds", single.cli.bootstrap),
        &*format!("its listener NETWORK with the bootstrap address {network}"),
        "set advertise.grpc (STRANDLINE_ADVERTISE_GRPC) on node 1",
    ];
    let commands: [&[&str]; 8] = [
        &["produce", "t", "--delivery-timeout", "1h"],
        &["consume", "t"],
        &["consume", "t", "--group", "g"],
        &["queue", "receive", "t", "workers"],
        &["topic", "purge", "t", "--dry-run"],
        &["group", "describe", "g"],
        &["bench", "produce", "--topic", "t"],
        &["bench", "latency", "--topic", "t"],
    ];
    std::thread::scope(|scope| {
        for command in commands {
            let cli = &single.cli;
            scope.spawn(move || assert_says(&warning_of(cli, command), &says));
        }
    });

    // With --json there are no warnings, so the error must explain it. It must not advise to start a cluster.
    wait_for("an error that explains the address", || {
        let (code, message) =
            single.cli.fails(&["--json", "produce", "t", "--delivery-timeout", "4s"], "a record\n");
        code == 4 && says.iter().all(|part| message.contains(part)) && !message.contains("strandline dev")
    });
}

#[tokio::test]
async fn the_sdk_explains_the_address_of_another_node_than_that_of_its_bootstrap_address() {
    let dir = crate::common::tempdir().unwrap();
    let closed = address();
    let mut flags = NodeFlags::cluster::<2>(dir.path(), &[]);
    flags[1] = flags[1].with(&["--advertise-grpc", &closed]);
    let _nodes = flags.each_ref().map(Node::start);
    let cli = Cli::of(&flags[..1]);
    wait_for("both nodes to serve", || {
        let status: Value =
            serde_json::from_slice(&cli.run(&["--json", "cluster", "status"]).stdout).unwrap_or_default();
        (0..2).all(|node| status["brokers"][node]["fenced"] == false)
    });
    cli.ok(&["topic", "create", "t", "--partitions", "2", "--replication", "1"]);

    let client = crate::common::client_builder().bootstrap(cli.bootstrap.as_str()).connect().await.unwrap();
    let topic = client.topic("t").await.unwrap();
    let partition = topic.partitions.iter().find(|partition| partition.leader == Some(2)).unwrap().partition;
    let producer = client.producer().delivery_timeout(Duration::from_secs(2)).build().unwrap();
    let explained = async {
        loop {
            let error =
                producer.send_and_wait(Record::to("t").partition(partition).value("v")).await.unwrap_err();
            if error.is_advertised_address_unreachable() {
                return error;
            }
        }
    };
    let error = tokio::time::timeout(GUARD, explained).await.expect("an error that explains the address");
    assert_eq!(error.kind(), &ErrorKind::TimedOut, "{error}");
    assert!(error.is_retriable() && !error.may_have_happened(), "{error}");
    let explanation = client.unreachable_advertised_address().unwrap();
    assert!(explanation.starts_with(&format!("node 2 advertises {closed},")), "{explanation}");
    assert!(explanation.ends_with("on node 2 to an address that this client can reach"), "{explanation}");
    assert!(error.to_string().contains(&explanation), "{error}");
}

#[tokio::test]
async fn the_address_of_a_node_that_is_down_is_not_blamed() {
    // Without a majority, the remaining node goes on listing the others as in service.
    for killed in [&[3][..], &[2, 3]] {
        let dev = Dev::start_with(3, &["--no-restart"]);
        dev.cli().ok(&["topic", "create", "t", "--partitions", "3", "--replication", "1"]);
        // This client knows the nodes, but has never reached one at its advertised address.
        let client = crate::common::client_builder()
            .bootstrap(format!("localhost:{}", dev.grpc_port))
            .build()
            .unwrap();
        let topic = client.topic("t").await.unwrap();
        let partition =
            topic.partitions.iter().find(|partition| partition.leader == Some(3)).unwrap().partition;
        for node in killed {
            dev.kill(*node);
        }
        let producer = client.producer().delivery_timeout(Duration::from_secs(4)).build().unwrap();
        let error =
            producer.send_and_wait(Record::to("t").partition(partition).value("v")).await.unwrap_err();
        assert!(!error.to_string().contains("advertise"), "{error}");
        assert_eq!(client.unreachable_advertised_address(), None);
    }
}

#[test]
fn the_address_of_a_node_without_a_free_connection_is_not_blamed() {
    let advertised = address();
    let single = SingleNode::start(&["--advertise-grpc", &advertised]);
    single.cli.ok(&["topic", "create", "t"]);
    // Beyond max.connections, a listener closes each new connection at once.
    let full = TcpListener::bind(&advertised).unwrap();
    std::thread::spawn(move || full.incoming().for_each(drop));

    let (_, message) = single.cli.fails(&["produce", "t", "--delivery-timeout", "4s"], "a record\n");
    assert!(!message.contains("advertise"), "{message}");
}

/// A proxy that rejects the question for the listener, as it is not gRPC. Until that question, it closes all connections.
/// It reports each connection that it passes on.
fn run_proxy(listener: &TcpListener, node: &str, passed_on: &mpsc::Sender<()>) -> std::io::Result<()> {
    let mut is_ready = false;
    loop {
        let (mut client, _) = listener.accept()?;
        let mut first = [0];
        if client.peek(&mut first).is_ok_and(|length| length == 1) && first == *b"W" {
            is_ready = true;
            let _ = client.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
            let _ = client.shutdown(Shutdown::Write);
            let _ = std::io::copy(&mut client, &mut std::io::sink());
        } else if is_ready {
            let server = TcpStream::connect(node)?;
            for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
                std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            }
            let _ = passed_on.send(());
        }
    }
}

#[tokio::test]
async fn the_address_of_a_proxy_that_has_failed_for_a_moment_is_not_blamed() {
    let advertised = address();
    let single = SingleNode::start(&["--advertise-grpc", &advertised]);
    let listener = TcpListener::bind(&advertised).unwrap();
    let node = single.cli.bootstrap.clone();
    let (sender, passed_on) = mpsc::channel();
    std::thread::spawn(move || run_proxy(&listener, &node, &sender));

    let client =
        crate::common::client_builder().bootstrap(single.cli.bootstrap.as_str()).connect().await.unwrap();
    let checked = async {
        while passed_on.try_recv().is_err() && client.unreachable_advertised_address().is_none() {
            let _ = client.refresh().await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(GUARD, checked).await.expect("a check of the address");
    assert_eq!(client.unreachable_advertised_address(), None);
}

#[test]
fn bench_load_says_that_its_http_and_kafka_addresses_are_advertised() {
    for (via, listen, advertise, setting) in [
        ("http", "--listen-http", "--advertise-http", "advertise.http"),
        ("kafka", "--listen-kafka", "--advertise-kafka", "advertise.kafka"),
    ] {
        let closed = address();
        let single = SingleNode::start(&[listen, &address(), advertise, &closed]);
        single.cli.refuses(&["bench", "load", "--via", via], "", 4, &[&closed, setting]);
    }
}
