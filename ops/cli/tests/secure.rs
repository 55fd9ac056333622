//! Clusters with TLS and users.

use crate::common::{BIN, Cli, Dev, Node, NodeFlags, free_ports, run_with_input, wait_for};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

/// Runs a command with the settings of a directory that `dev --secure` wrote.
fn with_settings(dir: &Path, args: &[&str], input: &str) -> (bool, String) {
    let mut command = crate::common::program();
    command.arg("--client-config").arg(dir.join("env")).args(args);
    let output = run_with_input(command, input);
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&text).into_owned())
}

/// Sends a request over HTTPS. Returns the response and the server's certificate.
fn https(address: &str, ca: &Path, path: &str) -> (String, CertificateDer<'static>) {
    https_with(address, ca, path, "x: y")
}

/// Like [`https`], with another header.
fn https_with(address: &str, ca: &Path, path: &str, header: &str) -> (String, CertificateDer<'static>) {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_file_iter(ca).expect("a file").flatten());
    let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("known versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = ServerName::try_from("127.0.0.1").expect("an address");
    let client = ClientConnection::new(Arc::new(config), name).expect("a valid configuration");
    let mut stream = StreamOwned::new(client, TcpStream::connect(address).expect("it listens"));
    write!(stream, "GET {path} HTTP/1.1\r\nhost: {address}\r\n{header}\r\nconnection: close\r\n\r\n")
        .expect("it can be written");
    let mut response = Vec::new();
    // The server may close without a closing alert.
    let _ = stream.read_to_end(&mut response);
    let certificate = stream.conn.peer_certificates().expect("the handshake is complete")[0].clone();
    (String::from_utf8_lossy(&response).into_owned(), certificate.into_owned())
}

#[test]
fn one_command_gives_a_secured_cluster_and_settings_for_its_clients() {
    let dev = Dev::start_with(3, &["--secure"]);
    let admin = dev.data_dir().join("client");
    let limited = admin.join("demo");
    let ok = |dir: &Path, args: &[&str], input: &str| {
        let (done, text) = with_settings(dir, args, input);
        assert!(done, "strandline {}: {text}", args.join(" "));
        text
    };
    ok(&admin, &["topic", "create", "orders", "--replication", "3"], "");
    ok(&limited, &["topic", "create", "demo.a", "--replication", "3"], "");
    ok(&limited, &["produce", "demo.a"], "first\n");
    assert_eq!(ok(&limited, &["consume", "demo.a", "--from", "earliest", "--exit-at-end"], ""), "first\n");
    let (done, text) = with_settings(&limited, &["produce", "orders"], "no\n");
    assert!(!done, "demo may use demo.* only: {text}");
    let (code, text) = dev.fails(&["--timeout", "3s", "topic", "list"], "");
    assert_ne!(code, 0, "{text}");
    assert!(text.contains("TLS"), "the error names the cause: {text}");

    // A renewed certificate is used while the cluster serves.
    let (response, before) = https(&dev.http(1), &admin.join("ca.pem"), "/healthz");
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    let security = dev.data_dir().join("security");
    let renew = Command::new(BIN)
        .args(["cert", "renew", "--dir"])
        .arg(&security)
        .arg(security.join("node-1.pem"))
        .output();
    assert!(renew.expect("strandline runs").status.success());
    wait_for("the renewed certificate to be used", || {
        https(&dev.http(1), &admin.join("ca.pem"), "/healthz").1 != before
    });
    ok(&limited, &["produce", "demo.a"], "second\n");
}

/// Issues a certificate for nodes on this machine. Returns the flags that name it.
pub fn certificate_flags(dir: &Path) -> Vec<String> {
    let cert = |args: &[&str]| {
        let done = Command::new(BIN).arg("cert").args(args).arg("--dir").arg(dir).output().expect("it runs");
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    };
    cert(&["authority"]);
    cert(&["node", "node", "127.0.0.1"]);
    let file = |name: &str| dir.join(name).display().to_string();
    let flags = [
        ("--tls-certificate-file", file("node.pem")),
        ("--tls-key-file", file("node.key")),
        ("--tls-ca-file", file("ca.pem")),
    ];
    flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect()
}

#[test]
fn the_secured_deployments_name_existing_settings_and_a_node_starts_with_them() {
    let compose = include_str!("../../deploy/compose.secured.yaml");
    let kubernetes = include_str!("../../deploy/kubernetes/secured.yaml");
    let variables = |text: &str| -> Vec<String> {
        let words = text.split(|c: char| !c.is_ascii_uppercase() && c != '_');
        words.filter(|word| word.starts_with("STRANDLINE_")).map(str::to_owned).collect()
    };
    let known = |name: &String| {
        strandline_node::config::KEYS.iter().any(|key| key.env() == *name)
            || strandline_client::SETTINGS.iter().any(|(setting, _)| setting == name)
    };
    for text in [compose, kubernetes] {
        assert!(variables(text).len() > 10);
        assert_eq!(variables(text).iter().find(|name| !known(name)), None);
    }

    // The steps of the first container, and then a node, with their files in a directory of this test.
    let dir = crate::common::tempdir().expect("a directory");
    let here = |text: &str| text.replace("/etc/strandline", &dir.path().display().to_string());
    let (_, script) = compose.split_once("- |\n").expect("a script");
    let (script, _) = script.split_once("    volumes:").expect("its end");
    // Only root may do this.
    let script = here(script).replace("chown 65532:65532 *", "");
    let programs = Path::new(BIN).parent().expect("a directory").display();
    let path = format!("{programs}:{}", std::env::var("PATH").expect("it is set"));
    let made = Command::new("sh").args(["-ec", &script]).env("PATH", path).output().expect("sh runs");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let (_, settings) = compose.split_once("x-client:").expect("settings");
    let (settings, _) = settings.split_once("x-node:").expect("their end");
    let settings: Vec<(String, String)> = here(settings)
        .lines()
        .filter_map(|line| line.trim().split_once(": "))
        .filter(|(name, _)| name.starts_with("STRANDLINE_") && *name != "STRANDLINE_BOOTSTRAP")
        .map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned()))
        .collect();
    let flags = NodeFlags::new(1, dir.path().join("node"), &[]);
    let mut node = Command::new(BIN);
    node.args(["serve", "--node-id", "1", "--data-dir"]).arg(&flags.dir).envs(settings.clone());
    node.args(["--listen-grpc", &format!("127.0.0.1:{}", flags.grpc)]);
    node.args(["--listen-peer", &format!("127.0.0.1:{}", flags.peer)]);
    node.args(["--form-cluster", &format!("1=127.0.0.1:{}", flags.peer)]);
    let clients = free_ports(2);
    node.args(["--listen-kafka", &format!("127.0.0.1:{clients}")]);
    node.args(["--listen-http", &format!("127.0.0.1:{}", clients + 1)]);
    let mut node = node.stderr(Stdio::null()).spawn().expect("it starts");
    let mut list = crate::common::program();
    list.args(["topic", "list", "--bootstrap", &format!("127.0.0.1:{}", flags.grpc)]).envs(settings);
    // Each attempt waits for the node.
    let mut last = String::new();
    let mut is_served = || {
        let output = list.output().expect("it runs");
        last = String::from_utf8_lossy(&output.stderr).into_owned();
        output.status.success()
    };
    let served = (0..10).any(|_| {
        std::thread::sleep(Duration::from_millis(100));
        is_served()
    });
    let _ = node.kill();
    let _ = node.wait();
    assert!(served, "{last}");
}

#[test]
fn gateways_serve_with_https_alone_and_while_nodes_begin_to_demand_logins() {
    let dir = crate::common::tempdir().expect("a directory");
    let certificate = certificate_flags(dir.path());
    let ca = dir.path().join("ca.pem");
    let http = free_ports(4);
    let address = |n: usize| format!("127.0.0.1:{}", http + n as u16);
    let with_tls = |n: usize, flags: &NodeFlags, listeners: &str| {
        let mut flags = flags.with(&["--listen-http", &address(n), "--tls-listeners", listeners]);
        flags.more.extend(certificate.clone());
        flags
    };
    let status_with = |n: usize, header: &str| {
        if TcpStream::connect(address(n)).is_err() {
            return "no listener yet".to_owned();
        }
        let (response, _) = https_with(&address(n), &ca, "/v1/topics", header);
        response.split(' ').nth(1).unwrap_or_default().to_owned()
    };
    let status = |n: usize| status_with(n, "x: y");
    let serves = |n: usize| wait_for("a gateway to serve", || status(n) == "200");

    let alone = NodeFlags::new(1, dir.path().join("alone"), &[]);
    let alone = alone.with(&["--form-cluster", &format!("1=127.0.0.1:{}", alone.peer)]);
    let node = Node::start(&with_tls(3, &alone, "http"));
    serves(3);
    node.kill();

    let flags = NodeFlags::cluster::<3>(dir.path(), &[]);
    let flags: Vec<_> =
        flags.iter().enumerate().map(|(n, flags)| with_tls(n, flags, "grpc,http,peer")).collect();
    let mut nodes: Vec<Option<Node>> = flags.iter().map(|flags| Some(Node::start(flags))).collect();
    (0..3).for_each(serves);
    let password = dir.path().join("password");
    std::fs::write(&password, "x").expect("it is written");
    let mut add = crate::common::program();
    add.args(["user", "add", "alice", "--new-password-file"]).arg(&password).arg("--ca-file").arg(&ca);
    add.args(["--bootstrap", &format!("127.0.0.1:{}", flags[1].grpc)]);
    wait_for("the cluster to add a user", || add.status().expect("it runs").success());

    // No certificate is demanded over HTTP, where a login is.
    assert_eq!(nodes[0].take().expect("it runs").stop(), Some(0), "a clean end");
    let secured = ["--client-authentication", "required", "--tls-client-auth", "required"];
    nodes[0] = Some(Node::start(&flags[0].with(&secured)));
    // The others ask the cluster, and demand what one of its nodes does.
    for n in 0..3 {
        wait_for("a gateway to demand logins", || status(n) == "401");
    }
    let alice = "authorization: Basic YWxpY2U6eA==";
    // Only the restarted node can check the login, and it may not be in service yet.
    for n in 0..3 {
        wait_for("a gateway to accept a login", || status_with(n, alice) == "200");
    }
    for n in [0, 1, 2].repeat(15) {
        assert_eq!((&*status(n), &*status_with(n, alice)), ("401", "200"), "node {}", n + 1);
    }
}

#[test]
fn a_node_names_a_certificate_without_a_user_and_logs_each_kind_of_disconnect() {
    let dir = crate::common::tempdir().expect("a directory");
    let certificate = certificate_flags(dir.path());
    let issued = Command::new(BIN).args(["cert", "client", "billing", "--dir"]).arg(dir.path()).output();
    assert!(issued.expect("it runs").status.success());
    let file = |name: &str| dir.path().join(name);
    let kafka = format!("127.0.0.1:{}", free_ports(1));
    let flags = NodeFlags::new(1, dir.path().join("node"), &[]);
    let form = format!("1=127.0.0.1:{}", flags.peer);
    let mut flags =
        flags.with(&["--form-cluster", &form, "--listen-kafka", &kafka, "--connections-max-per-ip", "2"]);
    flags = flags.with(&["--tls-listeners", "grpc,kafka", "--tls-client-auth", "requested"]);
    flags = flags.with(&["--client-authentication", "required"]);
    flags = flags.with(&["--ssl-principal-mapping-rules", "RULE:^O=(.*)$/$1/"]);
    flags.more.extend(certificate);
    let node = Node::start(&flags);

    let mut list = crate::common::program();
    list.args(["topic", "list", "--bootstrap", &format!("127.0.0.1:{}", flags.grpc), "--ca-file"]);
    list.arg(file("ca.pem")).arg("--client-certificate").arg(file("billing.pem"));
    list.arg("--client-key").arg(file("billing.key"));
    wait_for("the client to learn why it is refused", || {
        let output = list.output().expect("it runs");
        String::from_utf8_lossy(&output.stderr).contains("matches this one's certificate CN=billing")
    });

    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_file_iter(file("ca.pem")).expect("a file").flatten());
    let own = CertificateDer::pem_file_iter(file("billing.pem")).expect("a file").flatten().collect();
    let key = rustls::pki_types::PrivateKeyDer::from_pem_file(file("billing.key")).expect("a key");
    let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("known versions")
        .with_root_certificates(roots)
        .with_client_auth_cert(own, key)
        .expect("they belong together");
    let config = Arc::new(config);
    let connect = || {
        let name = ServerName::try_from("127.0.0.1").expect("an address");
        let client = ClientConnection::new(config.clone(), name).expect("a valid configuration");
        let mut stream = StreamOwned::new(client, TcpStream::connect(&kafka).expect("it listens"));
        stream.conn.complete_io(&mut stream.sock).expect("the handshake is complete");
        stream
    };
    wait_for("the Kafka listener", || TcpStream::connect(&kafka).is_ok());
    // Metadata of version 9, and Produce of a version that does not exist.
    for request in [[0, 3, 0, 9, 0, 0, 0, 1, 255, 255, 0], [0, 0, 0, 99, 0, 0, 0, 1, 255, 255, 0]] {
        let mut stream = connect();
        stream.write_all(&[&[0, 0, 0, 11], &request[..]].concat()).expect("it can be written");
        let _ = stream.read_to_end(&mut Vec::new());
    }
    let logs = |text: &str| wait_for(text, || node.log().contains(text));
    logs("no rule of ssl.principal.mapping.rules matches its certificate CN=billing");
    logs("Produce in version 99 is not served");
    let _open = [connect(), connect(), connect()];
    logs("its address has 2 connections already (connections.max.per.ip)");
}

#[test]
fn the_load_generator_uses_a_kafka_listener_with_or_without_tls_and_logs_in_only_with_it() {
    for listeners in ["grpc", "grpc,kafka"] {
        let dir = crate::common::tempdir().expect("a directory");
        let kafka = format!("127.0.0.1:{}", free_ports(1));
        let flags = NodeFlags::new(1, dir.path().join("node"), &[]);
        let form = format!("1=127.0.0.1:{}", flags.peer);
        let mut flags =
            flags.with(&["--form-cluster", &form, "--listen-kafka", &kafka, "--tls-listeners", listeners]);
        flags.more.extend(certificate_flags(dir.path()));
        let _node = Node::start(&flags);
        let cli = Cli::of(&[flags]);
        let command = |args: &[&str]| {
            let mut command = cli.command(args);
            command.env("STRANDLINE_CA_FILE", dir.path().join("ca.pem")).stdin(Stdio::null());
            command
        };
        wait_for("the node", || command(&["topic", "list"]).output().expect("it runs").status.success());
        wait_for("the Kafka listener", || TcpStream::connect(&kafka).is_ok());
        let is_plain = listeners == "grpc";
        let mut load = command(&["bench", "load", "--via", "kafka", "--brokers", &kafka]);
        load.args(["--rate", "50", "--duration", "500ms"]);
        let output = load.output().expect("it runs");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{listeners}: {said}");
        assert_eq!(said.contains("in plain text"), is_plain, "{listeners}: {said}");

        // The node does not know this user, so the run succeeds only if no login is sent.
        let output = load.env("STRANDLINE_USER", "nobody").env("STRANDLINE_PASSWORD", "x").output();
        assert_eq!(output.expect("it runs").status.success(), is_plain, "{listeners}");
    }
}

#[test]
fn nodes_of_a_running_cluster_change_to_tls_one_by_one_and_back() {
    let dir = crate::common::tempdir().expect("a directory");
    let certificate = certificate_flags(dir.path());
    let tls: Vec<&str> =
        ["--tls-listeners", "peer"].into_iter().chain(certificate.iter().map(String::as_str)).collect();
    let both = [&tls[..], &["--tls-optional-listeners", "peer"]].concat();

    let flags = NodeFlags::cluster::<3>(dir.path(), &[]);
    let bootstrap: Vec<String> = flags.iter().map(|flags| format!("127.0.0.1:{}", flags.grpc)).collect();
    let cli = Cli { bootstrap: bootstrap.join(",") };
    let mut nodes: Vec<Option<Node>> = flags.iter().map(|flags| Some(Node::start(flags))).collect();
    let in_sync = || {
        wait_for("all nodes and replicas to be in sync", || {
            let output = cli.run(&["--json", "--timeout", "2s", "cluster", "status"]);
            let status = serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap_or_default();
            let up = status["brokers"]
                .as_array()
                .map_or(0, |all| all.iter().filter(|b| b["fenced"] == false).count());
            up == 3 && status["under_replicated"] == 0 && status["leaderless"] == 0
        });
    };
    in_sync();
    cli.ok(&[
        "topic",
        "create",
        "t",
        "--partitions",
        "3",
        "--replication",
        "3",
        "--config",
        "min.insync.replicas=2",
    ]);
    let mut sent = 0;
    let mut change_to = |nodes: &mut [Option<Node>], step: &[&str]| {
        for (n, flags) in flags.iter().enumerate() {
            assert_eq!(nodes[n].take().expect("it runs").stop(), Some(0), "a clean end");
            sent += 1;
            cli.produce_ok(&["t"], &format!("{sent}\n"));
            nodes[n] = Some(Node::start(&flags.with(step)));
            in_sync();
        }
        let mut read: Vec<u32> = cli.read("t").lines().map(|line| line.parse().expect("a number")).collect();
        read.sort_unstable();
        assert_eq!(read, (1..=sent).collect::<Vec<_>>());
    };
    change_to(&mut nodes, &both);
    change_to(&mut nodes, &tls);
    // A node without a certificate of the cluster is no longer heard.
    let stranger =
        NodeFlags::new(4, dir.path().join("node-4"), &["--join", &format!("127.0.0.1:{}", flags[0].peer)]);
    let stranger = Node::start(&stranger);
    wait_for("the listener to name the cause", || {
        nodes[0].as_ref().is_some_and(|node| node.log().contains("the other node does not use TLS"))
    });
    stranger.kill();
    change_to(&mut nodes, &both);
    change_to(&mut nodes, &[]);
}
