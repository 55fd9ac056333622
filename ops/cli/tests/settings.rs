//! Planned work on real processes: settings that change without a restart, the suspension of automatic replacement,
//! and whether a node can stop.

use crate::access::SecuredNode;
use crate::common::{Cli, Dev, SingleNode, signal, wait_for};
use serde_json::{Value, json};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(90);

fn replicas(cli: &Cli, topic: &str) -> Value {
    cli.json(&["topic", "describe", topic])["partitions"][0]["replicas"].clone()
}

fn state(cli: &Cli, node: usize) -> String {
    cli.json(&["cluster", "status"])["brokers"][node - 1]["state"].as_str().unwrap().to_owned()
}

fn doctor(cli: &Cli) -> String {
    String::from_utf8(cli.run(&["cluster", "doctor"]).stdout).unwrap()
}

#[test]
fn a_node_keeps_its_replicas_while_its_replacement_is_suspended() {
    let dev = Dev::start_with(5, &["--no-restart"]);
    let cli = dev.cli();
    for (topic, nodes, list) in [("kept", "1,4", json!([1, 4])), ("replaced", "1,5", json!([1, 5]))] {
        cli.ok(&["topic", "create", topic, "--partitions", "1", "--replication", "2"]);
        cli.ok(&["topic", "reassign", &format!("{topic}:0"), "--to", nodes]);
        wait_for("the replicas to move", || replicas(&cli, topic) == list);
    }
    cli.refuses(&["cluster", "suspend-replacement", "9"], "", 3, &["9"]);
    assert!(cli.ok(&["cluster", "suspend-replacement", "4"]).contains("suspended for node 4,"));
    // Node 4 is down for longer than node 5, so it would be replaced first.
    dev.kill(4);
    wait_for("node 4 to be down", || state(&cli, 4) == "down, replacement suspended");
    dev.kill(5);
    cli.ok(&["cluster", "settings", "set", "replica.replace.after.ms=1s"]);
    let has = |topic, node: u64| replicas(&cli, topic).as_array().unwrap().contains(&json!(node));
    wait_for("node 5 to be replaced", || !has("replaced", 5));
    assert_eq!(replicas(&cli, "kept"), json!([1, 4]));
    wait_for("the doctor's reminder", || doctor(&cli).contains("Replacement suspended"));

    cli.ok(&["cluster", "suspend-replacement"]);
    let left = cli.json(&["cluster", "resume-replacement", "4"]);
    assert_eq!(left, json!({ "all_suspended": true, "suspended": [] }));
    cli.ok(&["cluster", "suspend-replacement", "2"]);
    let left = cli.json(&["cluster", "resume-replacement"]);
    assert_eq!(left, json!({ "all_suspended": false, "suspended": [] }));
    wait_for("node 4 to be replaced", || !has("kept", 4));
    assert!(!doctor(&cli).contains("Replacement suspended"));
}

#[test]
fn the_log_level_changes_at_once_and_lasts_over_a_restart() {
    let mut single = SingleNode::start(&["--log-level", "error"]);
    let path = single.flags.dir.with_extension("log");
    let lines = || std::fs::read_to_string(&path).unwrap().matches("these settings override").count();
    let settings = |cli: &Cli, words: &[&str]| cli.json(&[&["cluster", "settings"], words].concat());
    let cli = single.cli.clone();
    assert_eq!(settings(&cli, &["list"]), json!([]));
    for (setting, says) in [("log.level=inof", "not a log level"), ("node.id=2", "cannot be changed")] {
        let both = ["cluster", "settings", "set", "replica.replace.after.ms=1h", setting];
        cli.refuses(&both, "", 2, &[says]);
    }
    assert_eq!(settings(&cli, &["list"]), json!([]), "either all are changed or none");

    let info = json!({ "key": "log.level", "node": 1, "value": "info" });
    assert_eq!(settings(&cli, &["set", "log.level=info", "--node", "1"]), json!([info]));
    wait_for("a line of the new level", || lines() == 1);
    single.stop();
    single.start_again();
    wait_for("a line after the restart", || lines() == 2);

    let unset = cli.run(&["cluster", "settings", "unset", "log.level"]);
    assert!(String::from_utf8_lossy(&unset.stderr).contains("log.level was not set for all nodes"));
    assert_eq!(settings(&cli, &["unset", "log.level", "--node", "1"]), json!([]));
    // The node has left the changed level before it would log this change, or the next one.
    settings(&cli, &["set", "replica.replace.after.ms=1h"]);
    single.stop();
    assert_eq!(lines(), 2);
}

#[test]
fn a_change_needs_its_permission_and_is_audited_whatever_the_log_level() {
    let cluster = SecuredNode::start();
    cluster.add_user("alice", "x");
    let allow =
        |permission| cluster.admin(&["acl", "add", "--user", "alice", "--cluster", "--allow", permission]);
    let list = ["cluster", "settings", "list"];
    let set = ["cluster", "settings", "set", "log.level=error,audit=off"];
    allow("alter");
    cluster.refuses("alice", "x", &list, 6, &["alice"]);
    allow("describe-configs");
    cluster.ok_as("alice", "x", &list);
    cluster.refuses("alice", "x", &set, 6, &["alice"]);
    cluster.refuses("alice", "x", &["cluster", "suspend-replacement"], 6, &["alice"]);
    allow("alter-configs");
    cluster.ok_as("alice", "x", &set);
    cluster.ok_as("alice", "x", &["cluster", "suspend-replacement", "1"]);
    cluster.ok_as("alice", "x", &["cluster", "resume-replacement"]);
    let log = cluster.log();
    for change in [
        "set log.level=error,audit=off for all nodes",
        "set replica.replace.suspended=true for node 1",
        "unset replica.replace.suspended for node 1",
    ] {
        let is_it = |line: &str| {
            ["audit", "User:alice", "AlterConfigs", change].iter().all(|part| line.contains(part))
        };
        assert!(log.lines().any(is_it), "{change}:\n{log}");
    }
}

/// Regression test: a node that hangs counted as in sync until the controller had given it up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_cannot_stop_while_another_one_hangs() {
    let dev = Dev::start_with(3, &["--no-restart", "--", "--broker-session-timeout-ms", "600000"]);
    let cli = dev.cli();
    cli.ok(&["topic", "create", "orders", "--partitions", "1", "--replication", "3"]);
    wait_for("a node that can stop", || cli.run(&["cluster", "can-stop", "1"]).status.success());
    let leader = cli.json(&["cluster", "status"])["raft"]["leader"].clone();
    let pid = dev.pid(if leader == 3 { 2 } else { 3 }).unwrap();
    // Some requests go to the node that hangs.
    let client =
        crate::common::client_builder().bootstrap(dev.bootstrap()).request_timeout(Duration::from_secs(5));
    let admin = client.operation_timeout(LIMIT).connect().await.unwrap().admin();
    signal(pid, libc::SIGSTOP);
    let found = admin.can_stop(1).await;
    signal(pid, libc::SIGCONT);
    let found = found.unwrap();
    assert!(found.loses_majority && found.refuse_writes.len() == 1, "{found:?}");
}
