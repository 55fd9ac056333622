//! `strandline cluster doctor` on real clusters: what it finds, in which order, and its exit code.

use crate::common::{Cli, Dev, Node, NodeFlags, assert_says, free_ports, wait_for};
use serde_json::Value;

/// Runs the doctor and returns its exit code and the kinds of its findings.
fn diagnose(cli: &Cli, more: &[&str]) -> (i32, Vec<String>, Value) {
    let output = cli.run(&[&["--json", "cluster", "doctor"], more].concat());
    let document: Value = serde_json::from_slice(&output.stdout).expect("a JSON document");
    let findings = document["findings"].as_array().expect("a list").iter();
    let kinds = findings.map(|finding| finding["kind"].as_str().expect("a name").to_owned()).collect();
    (output.status.code().unwrap_or(-1), kinds, document)
}

#[test]
fn a_killed_node_is_found_with_its_consequences_and_the_command_that_helps() {
    let dev = Dev::start_with(3, &["--no-restart"]);
    let cli = dev.cli();
    cli.ok(&["topic", "create", "orders", "--partitions", "3", "--replication", "3"]);
    dev.wait_in_sync();
    let (code, kinds, document) = diagnose(&cli, &[]);
    assert_eq!((code, kinds), (0, Vec::new()), "{document}");
    assert_eq!(document["not_examined"], serde_json::json!([]));
    assert!(cli.ok(&["cluster", "doctor"]).starts_with("nothing is wrong with the 3 nodes"));

    dev.kill(3);
    wait_for("the node to be found", || diagnose(&cli, &[]).1.iter().any(|kind| kind == "node-down"));
    let (code, kinds, document) = diagnose(&cli, &[]);
    let expected = ["node-down", "no-spare-voter", "partitions-at-minimum", "partitions-under-replicated"];
    assert_eq!((code, kinds), (9, expected.map(str::to_owned).into()), "{document}");
    let down = &document["findings"][0];
    assert!(down["cure"].as_str().unwrap().contains("strandline cluster replace-node 3"), "{down}");
    let (code, kinds, _) = diagnose(&cli, &["--ignore", "node-down", "--ignore", "no-spare-voter"]);
    assert_eq!((code, kinds.len()), (8, 2), "only warnings are left");

    let text = cli.run(&["cluster", "doctor"]);
    let page = String::from_utf8(text.stdout).unwrap();
    assert!(page.starts_with("CRITICAL  Node down\n          Node 3 (127.0.0.1:"), "{page}");
    let message = String::from_utf8(text.stderr).unwrap();
    assert!(message.contains("needs attention: 1 critical finding\n"), "{message}");
    assert!(!page.contains("WARNING") && page.contains("\n          - No spare voter: 2 of 3"), "{page}");
    assert_eq!(
        document["findings"][1]["effect_of"],
        serde_json::json!({ "kind": "node-down", "nodes": [3] })
    );
    assert_says(&cli.ok(&["cluster", "rebalance", "--dry-run"]), &["node 3 is down, so only"]);
    assert_says(&cli.ok(&["cluster", "moves"]), &["balancing waits"]);
}

#[test]
fn the_status_waits_for_all_nodes_of_a_cluster_that_has_not_formed_yet() {
    let dir = crate::common::tempdir().unwrap();
    let flags = NodeFlags::cluster::<3>(dir.path(), &[]);
    let cli = Cli::of(&flags);
    let waiting = std::thread::spawn(move || cli.json(&["cluster", "status", "--wait=2m"]));
    let _nodes = flags.each_ref().map(Node::start);
    let status = waiting.join().expect("the command succeeds");
    for node in 0..3 {
        assert_eq!(status["brokers"][node]["fenced"], false, "{status}");
    }
}

#[test]
fn status_can_stop_and_the_doctor_agree_on_a_rack_that_is_needed() {
    let dir = crate::common::tempdir().unwrap();
    let flags = NodeFlags::cluster::<3>(dir.path(), &[]);
    let flags = flags.map(|node| node.with(&["--broker-rack", if node.id == 3 { "b" } else { "a" }]));
    let _nodes = flags.each_ref().map(Node::start);
    let cli = Cli::of(&flags);
    wait_for("all nodes to serve", || {
        cli.run(&["topic", "create", "t", "--partitions", "1", "--replication", "3"]).status.success()
    });
    wait_for("rack b to be spare", || cli.run(&["cluster", "can-stop", "--rack", "b"]).status.success());
    let refusal = cli.run(&["cluster", "can-stop", "--rack", "a"]);
    assert_eq!(refusal.status.code(), Some(8));
    assert_says(&String::from_utf8_lossy(&refusal.stdout), &["refuse writes", "t-0", "no majority"]);
    cli.refuses(&["cluster", "can-stop", "--rack", "c"], "", 3, &["the racks are a, b"]);
    assert_says(&cli.ok(&["cluster", "status", "--wait"]), &["healthy", "cannot stop now   rack a\n"]);
    assert!(diagnose(&cli, &[]).1.contains(&"too-few-racks".to_owned()));
}

/// Waits until the doctor finds a node down and says `text` about it. Returns that finding as JSON.
fn wait_for_node_down(cli: &Cli, text: &str) -> String {
    let mut found = None;
    wait_for(&format!("the doctor to say {text:?}"), || {
        let (_, _, document) = diagnose(cli, &[]);
        let findings = document["findings"].as_array().expect("a list").iter();
        let mut down = findings.filter(|finding| finding["kind"] == "node-down").map(Value::to_string);
        found = down.find(|finding| finding.contains(text));
        found.is_some()
    });
    found.expect("it was found")
}

#[test]
fn the_doctor_says_that_a_node_was_refused_with_an_empty_directory_until_it_returns() {
    let dir = crate::common::tempdir().unwrap();
    let flags = NodeFlags::cluster::<3>(dir.path(), &[]);
    let [_one, _two, mut three] = flags.each_ref().map(Node::start);
    let cli = Cli::of(&flags[..2]);
    let forming = NodeFlags { dir: dir.path().join("forming"), ..flags[2].clone() };
    let join = vec!["--join".to_owned(), format!("127.0.0.1:{}", flags[0].peer)];
    let joining = NodeFlags { dir: dir.path().join("joining"), more: join, ..flags[2].clone() };

    for empty in [forming, joining] {
        wait_for("all nodes to serve", || {
            let status: Value =
                serde_json::from_slice(&cli.run(&["--json", "cluster", "status"]).stdout).unwrap_or_default();
            (0..3).all(|node| status["brokers"][node]["fenced"] == false)
        });
        assert_eq!(three.stop(), Some(0));
        let finding = wait_for_node_down(&cli, "does not run or cannot be reached");
        assert!(!finding.contains("systemctl"), "the node may run in a container: {finding}");

        empty.refused(6, &["another data directory"]);
        let finding = wait_for_node_down(&cli, "started with an empty data directory");
        assert_says(&finding, &["has refused it", "strandline cluster replace-node 3"]);
        three = Node::start(&flags[2]);
    }
}

#[test]
fn a_node_without_kafka_joins_but_leads_only_on_request() {
    let dev = Dev::start(1);
    let cli = dev.cli();
    let join = format!("127.0.0.1:{}", dev.peer_port());
    let two = Node::start(&NodeFlags::new(2, dev.dir.path().join("two"), &["--join", &join]));
    wait_for("the doctor to miss the listener", || {
        diagnose(&cli, &[]).1.iter().any(|kind| kind == "listener-missing")
    });
    assert_says(&two.log(), &["listening for GRPC on 127.0.0.1:", "listen.kafka is not set"]);

    cli.ok(&["topic", "create", "single", "--partitions", "4", "--replication", "1"]);
    cli.ok(&["topic", "create", "double", "--partitions", "4", "--replication", "2"]);
    let status = cli.json(&["cluster", "status", "--wait"]);
    assert_eq!(status["brokers"][1]["leads"], 0, "{status}");
    assert_says(&cli.ok(&["topic", "elect-leader", "double"]), &["nothing to do"]);

    cli.ok(&["topic", "elect-leader", "double:0", "--to", "2"]);
    assert_says(&cli.ok(&["topic", "elect-leader", "double:0", "--to", "2"]), &["nothing to do"]);
    let returned = cli.json(&["topic", "elect-leader", "double"]);
    assert_eq!(returned["elected"][0]["to"], 1, "{returned}");
    assert_says(&cli.ok(&["topic", "elect-leader", "double"]), &["nothing to do"]);
}

#[test]
fn a_command_without_its_family_gets_a_tip() {
    let cli = Cli { bootstrap: format!("127.0.0.1:{}", free_ports(1)) };
    cli.refuses(&["doctor"], "", 2, &["did you mean `strandline cluster doctor`?"]);
    cli.refuses(&["--json", "doctor"], "", 2, &["strandline cluster doctor"]);
    cli.refuses(&["list"], "", 2, &["`strandline topic list` or `strandline group list`"]);
    let (_, message) = cli.fails(&["topic", "doctor"], "");
    assert!(!message.contains("did you mean"), "{message}");
}

#[test]
fn the_version_names_the_commit_that_the_program_was_built_from() {
    let cli = Cli { bootstrap: format!("127.0.0.1:{}", free_ports(1)) };
    let version = cli.ok(&["--version"]);
    let number = env!("CARGO_PKG_VERSION");
    // Without the repository, such as in a published crate, only the number is known.
    let commit = version.trim().strip_prefix(&format!("strandline {number}")).expect("the number");
    let is_commit = |text: &str| text.len() >= 9 && text.starts_with(" (") && text.ends_with(')');
    assert!(commit.is_empty() || is_commit(commit), "{version}");
}

#[test]
fn without_a_node_the_doctor_says_that_none_responds() {
    let cli = Cli { bootstrap: format!("127.0.0.1:{}", free_ports(1)) };
    cli.refuses(&["--timeout", "1s", "cluster", "doctor"], "", 4, &["cannot connect to the cluster"]);
}
