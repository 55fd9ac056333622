//! An operator's commands on real processes: replicas are restored, moved and counted, leadership is handed over,
//! and every acknowledged record stays readable.

use crate::common::{Cli, Dev, Node, NodeFlags, ids, partitions, wait_for};
use crate::identity::Cluster;
use serde_json::Value;
use std::io::Write;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_effort::quick_or_whole;

/// `strandline produce` with numbered lines, until it is stopped.
struct Writer {
    producer: Child,
    feeder: std::thread::JoinHandle<usize>,
    enough: Arc<AtomicBool>,
}

impl Writer {
    fn start(cli: &Cli, topic: &str) -> Writer {
        let mut producer = cli
            .command(&["produce", topic, "--delivery-timeout", "60s"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::inherit())
            .spawn()
            .unwrap();
        let mut input = producer.stdin.take().unwrap();
        let enough = Arc::new(AtomicBool::new(false));
        let stop = enough.clone();
        let feeder = std::thread::spawn(move || {
            let mut number = 0;
            while !stop.load(Ordering::Relaxed) {
                writeln!(input, "{number}").unwrap();
                number += 1;
                std::thread::sleep(Duration::from_millis(quick_or_whole(25, 2)));
            }
            number
        });
        Writer { producer, feeder, enough }
    }

    /// Ends the input, and checks that the topic has each line once.
    fn check(mut self, cli: &Cli, topic: &str) {
        self.enough.store(true, Ordering::Relaxed);
        let written = self.feeder.join().unwrap();
        assert!(self.producer.wait().unwrap().success(), "every line was acknowledged");
        let mut read: Vec<usize> = cli.read(topic).lines().map(|line| line.parse().unwrap()).collect();
        read.sort_unstable();
        assert!(read.iter().copied().eq(0..written), "{} of {written} lines: lost or doubled", read.len());
    }
}

fn broker(cli: &Cli, node: u64) -> Value {
    let status = cli.json(&["cluster", "status"]);
    let brokers = status["brokers"].as_array().unwrap();
    brokers.iter().find(|broker| broker["id"] == node).cloned().unwrap_or_default()
}

/// The node that `dev` started as number `node`, with an empty data directory.
fn with_empty_disk(dev: &Dev, node: u64) -> NodeFlags {
    let at = node as u16 - 1;
    NodeFlags {
        id: node,
        dir: dev.dir.path().join(format!("empty-{node}")),
        grpc: dev.grpc_port + at,
        peer: dev.peer_port() + at,
        more: vec!["--form-cluster".to_owned(), dev.form_cluster()],
    }
}

#[test]
fn a_node_with_an_empty_disk_comes_back_as_its_own_error_says_and_gets_all_its_replicas() {
    let dev = Dev::start_with(3, &["--no-restart"]);
    let cli = dev.cli();
    cli.ok(&["topic", "create", "t", "--partitions", "4", "--replication", "3"]);
    let writer = Writer::start(&cli, "t");
    cli.refuses(&["cluster", "replace-node", "3"], "", 6, &["node 3 runs", "--with NODE"]);
    cli.refuses(&["cluster", "replace-node", "7"], "", 3, &["node 7 is not in the cluster"]);

    dev.kill(3);
    let flags = with_empty_disk(&dev, 3);
    flags.refused(6, &["another data directory", "strandline cluster replace-node 3"]);
    let said = cli.ok(&["cluster", "replace-node", "3"]);
    assert!(said.contains("start it now") && broker(&cli, 3).is_null(), "{said}");
    assert!(!said.contains("systemctl"), "the node may run in a container: {said}");
    // The loss shows until the node is back.
    assert_eq!(cli.json(&["cluster", "status"])["under_replicated"], 4);
    let three = Node::start(&flags);
    cli.ok(&["cluster", "status", "--wait=2m"]);
    assert_eq!(broker(&cli, 3)["replicas"], 4);
    for partition in partitions(&cli, "t") {
        assert_eq!((ids(&partition["replicas"]).len(), ids(&partition["isr"]).len()), (3, 3), "{partition}");
    }
    writer.check(&cli, "t");
    drop(three);
}

#[test]
fn a_new_node_gets_its_share_and_is_drained_and_replicas_and_leaders_move_on_command() {
    let dev = Dev::start(3);
    let cli = dev.cli();
    cli.ok(&["topic", "create", "t", "--partitions", "8", "--replication", "2"]);
    let writer = Writer::start(&cli, "t");
    let join = format!("127.0.0.1:{}", dev.peer_port());
    let four = Node::start(&NodeFlags::new(4, dev.dir.path().join("four"), &["--join", &join]));
    wait_for("node 4 to serve", || broker(&cli, 4)["fenced"] == false);

    // A dry run changes nothing, and the real one gives the new node its share.
    assert!(!cli.json(&["cluster", "rebalance", "--dry-run"])["moves"].as_array().unwrap().is_empty());
    assert_eq!(broker(&cli, 4)["replicas"], 0);
    cli.ok(&["cluster", "rebalance"]);
    assert!(broker(&cli, 4)["replicas"].as_u64() >= Some(2), "{}", broker(&cli, 4));

    // More replicas, chosen nodes, another leader.
    cli.ok(&["topic", "alter", "t", "--replication", "3"]);
    assert!(partitions(&cli, "t").iter().all(|p| ids(&p["isr"]).len() == 3));
    cli.ok(&["topic", "reassign", "t:0", "--to", "4,1,2"]);
    assert_eq!(ids(&partitions(&cli, "t")[0]["isr"]), [1, 2, 4].into());
    cli.ok(&["topic", "elect-leader", "t:0", "--to", "2"]);
    assert_eq!(partitions(&cli, "t")[0]["leader"], 2);
    cli.refuses(&["topic", "elect-leader", "t:0", "--to", "3"], "", 6, &["t-0"]);
    cli.refuses(&["topic", "reassign", "t", "--to", "1,9"], "", 3, &["there is no node 9"]);

    // A cordoned node gets nothing new; a drained one gives everything away and can take it again.
    cli.ok(&["cluster", "cordon", "4"]);
    assert_eq!(broker(&cli, 4)["state"], "up, cordoned");
    // More replicas than nodes that may take one: the command waits for such a node.
    cli.ok(&["topic", "create", "u", "--partitions", "1", "--replication", "3"]);
    let more = ["topic", "alter", "u", "--replication", "4"];
    let plan = cli.ok(&[&more[..], &["--dry-run"]].concat());
    assert!(plan.contains("1 partition would have fewer than 4 replicas"), "{plan}");
    let mut waits = cli.command(&more).stdout(Stdio::piped()).spawn().unwrap();
    wait_for("the number to be set", || partitions(&cli, "u")[0]["intended_replicas"] == 4);
    std::thread::sleep(Duration::from_secs(1));
    assert!(waits.try_wait().unwrap().is_none(), "the fourth replica does not exist yet");
    cli.ok(&["cluster", "uncordon", "4"]);
    assert!(waits.wait().unwrap().success());
    assert_eq!(ids(&partitions(&cli, "u")[0]["isr"]), [1, 2, 3, 4].into());
    cli.ok(&["topic", "delete", "u"]);
    cli.ok(&["cluster", "drain", "4"]);
    assert_eq!((&broker(&cli, 4)["replicas"], &broker(&cli, 4)["leads"]), (&0.into(), &0.into()));
    assert!(partitions(&cli, "t").iter().all(|p| ids(&p["isr"]) == [1, 2, 3].into()));
    cli.ok(&["cluster", "drain", "4", "--undo"]);
    assert_eq!(broker(&cli, 4)["state"], "up");
    cli.ok(&["cluster", "status", "--wait"]);
    writer.check(&cli, "t");
    drop(four);
}

#[test]
fn a_new_node_gets_its_share_without_a_command_unless_balancing_is_paused_or_a_person_has_chosen() {
    let flags = ["--auto-balance-delay-ms", "1000", "--leader-imbalance-check-interval-seconds", "1"];
    let dir = crate::common::tempdir().unwrap();
    let first = NodeFlags::cluster::<3>(dir.path(), &flags);
    let _nodes = first.each_ref().map(Node::start);
    let cli = Cli::of(&first);
    cli.ok(&["cluster", "status", "--wait=2m"]);
    cli.ok(&["topic", "create", "t", "--partitions", "12", "--replication", "3"]);
    cli.ok(&["topic", "create", "pinned", "--partitions", "4", "--replication", "1"]);
    cli.ok(&["topic", "reassign", "pinned", "--to", "1"]);
    cli.refuses(
        &["cluster", "settings", "set", "auto.balance.enable=false", "--node", "1"],
        "",
        2,
        &["all nodes"],
    );
    assert_eq!(cli.json(&["cluster", "rebalance", "--pause"])["balancing"], "paused");
    let writer = Writer::start(&cli, "t");

    let join = format!("127.0.0.1:{}", first[0].peer);
    let _four = Node::start(&NodeFlags::new(4, dir.path().join("four"), &flags).with(&["--join", &join]));
    wait_for("node 4 to serve", || broker(&cli, 4)["fenced"] == false);
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(broker(&cli, 4)["replicas"], 0);
    assert!(cli.ok(&["cluster", "moves"]).contains("rebalance --resume"));

    cli.ok(&["cluster", "rebalance", "--resume"]);
    wait_for("each node to lead three partitions", || {
        let all = partitions(&cli, "t");
        (1..=4).all(|node| all.iter().filter(|partition| partition["leader"] == node).count() == 3)
    });
    assert!(partitions(&cli, "pinned").iter().all(|partition| ids(&partition["replicas"]) == [1].into()));
    writer.check(&cli, "t");
}

#[test]
fn waiting_for_a_healthy_cluster_may_begin_before_a_node_serves() {
    let dir = crate::common::tempdir().unwrap();
    let flags = NodeFlags::new(1, dir.path(), &[]);
    let flags = flags.with(&["--form-cluster", &format!("1=127.0.0.1:{}", flags.peer)]);
    let cli = Cli { bootstrap: format!("127.0.0.1:{}", flags.grpc) };
    let wait = ["cluster", "status", "--timeout", "1s"];
    cli.refuses(&[&wait[..], &["--wait=1s"]].concat(), "", 1, &["the cluster is not healthy after 1 s"]);
    let waits = cli.command(&[&wait[..], &["--wait=2m"]].concat()).stdout(Stdio::piped()).spawn().unwrap();
    // Longer than the time-out of a single request.
    std::thread::sleep(Duration::from_secs(2));
    let node = Node::start(&flags);
    let ended = waits.wait_with_output().unwrap();
    assert!(ended.status.success() && String::from_utf8_lossy(&ended.stdout).contains("under-replicated"));
    drop(node);
}

#[test]
fn a_command_that_waits_fails_if_partitions_stay_where_they_are() {
    // The copy takes longer than the test.
    let dev = Dev::start_with(3, &["--", "--replica-copy-bytes-per-second", "20000"]);
    let cli = dev.cli();
    cli.ok(&["topic", "create", "t", "--partitions", "1", "--replication", "1"]);
    cli.produce_ok(&["t"], &format!("{}\n", "x".repeat(1000)).repeat(2000));
    let held = ids(&partitions(&cli, "t")[0]["replicas"]).pop_first().unwrap();
    let node = held.to_string();
    let other = (held % 3 + 1).to_string();

    let mut waits = cli.command(&["topic", "reassign", "t", "--to", &other]);
    let waits = waits.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    wait_for("the move to begin", || cli.json(&["cluster", "moves"])[0]["copying"] == true);
    assert!(cli.json(&["cluster", "moves"])[0]["rule"].is_string());
    assert_eq!(cli.ok(&["topic", "reassign", "t", "--cancel"]), "1 move cancelled\n");
    let ended = waits.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.code() == Some(1) && said.contains("1 of 1 partition was not moved"), "{said}");

    let drain = ["cluster", "drain", &node, "--leaders-only"];
    cli.refuses(&drain, "", 1, &[&format!("node {node} keeps the leadership"), "another replica: t-0"]);
    cli.ok(&["cluster", "drain", &node, "--undo"]);
}

#[test]
fn commands_do_not_wait_for_a_node_that_is_down_or_cannot_lead() {
    let dev = Dev::start_with(3, &["--no-restart"]);
    let cli = dev.cli();
    cli.ok(&["topic", "create", "t", "--partitions", "3", "--replication", "3"]);
    cli.ok(&["cluster", "transfer-leadership", "--to", "1"]);
    dev.kill(3);
    let (_, said) = cli.fails(&["cluster", "transfer-leadership", "--to", "3"], "");
    assert!(said.contains("node 3"), "{said}");
    wait_for("the node to count as down", || broker(&cli, 3)["fenced"] == true);

    for order in ["2,1,3", "1,2,3"] {
        cli.ok(&["topic", "reassign", "t", "--to", order]);
    }
    cli.ok(&["cluster", "drain", "2", "--leaders-only"]);
    cli.refuses(&["cluster", "drain", "1", "--leaders-only"], "", 6, &["no other node could lead", "--undo"]);
}

#[test]
fn replicas_are_not_sent_to_a_disk_without_room() {
    let mut cluster = Cluster::start();
    let cli = cluster.cli();
    cli.ok(&["topic", "create", "pair", "--partitions", "1", "--replication", "2"]);
    cli.produce_ok(&["pair"], "record\n");
    cli.ok(&["topic", "delete", "t"]);
    let held = ids(&partitions(&cli, "pair")[0]["replicas"]);
    let spare = (1..=3).find(|id| !held.contains(id)).unwrap();
    let at = spare as usize - 1;
    assert_eq!(cluster.nodes[at].take().unwrap().stop(), Some(0));
    cluster.flags[at] = cluster.flags[at].with(&["--disk-reserved-bytes", "100000GiB"]);
    cluster.restart(at + 1);
    wait_for("the node to serve", || broker(&cli, spare)["fenced"] == false);

    let leaves = held.first().unwrap().to_string();
    let spare = spare.to_string();
    cli.refuses(&["topic", "reassign", "pair", "--to", &spare], "", 6, &["has no room"]);
    let plan = cli.ok(&["cluster", "remove-node", &leaves, "--dry-run"]);
    assert!(plan.contains("1 replica could not move"), "{plan}");
    for command in ["remove-node", "drain"] {
        cli.refuses(&["cluster", command, &leaves], "", 6, &["no disk has room for 1 replica "]);
    }
    cli.ok(&["topic", "alter", "pair", "--replication", "3", "--no-wait"]);
    wait_for("the reason to be shown", || cli.ok(&["cluster", "moves"]).contains("pair-0: no disk has room"));
}

#[test]
fn a_node_that_returns_deletes_the_replicas_that_have_moved_away_and_reports_what_it_keeps() {
    let mut cluster = Cluster::start();
    let cli = cluster.cli();
    cli.ok(&["topic", "create", "deleted", "--partitions", "1", "--replication", "3"]);
    cli.ok(&["cluster", "status", "--wait=2m"]);
    cli.produce_ok(&["deleted"], "record\n");
    cli.produce_ok(&["t"], "one\ntwo\nthree\n");
    assert_eq!(cluster.nodes[2].take().unwrap().stop(), Some(0));
    let dir = cluster.flags[2].dir.clone();
    let logs_in = |name: &str| {
        let entries = std::fs::read_dir(dir.join(name)).into_iter().flatten().flatten();
        entries.filter(|entry| entry.path().is_dir()).count()
    };
    assert!(logs_in("logs") >= 2);
    cli.ok(&["topic", "delete", "deleted"]);
    cli.ok(&["topic", "reassign", "t", "--to", "1,2"]);

    cluster.restart(3);
    wait_for("the logs to be gone", || logs_in("logs") == 0);
    assert_eq!(logs_in("orphaned"), 1, "only the log of which the metadata knows nothing is kept");
    wait_for("the doctor to name the files", || {
        String::from_utf8_lossy(&cli.run(&["cluster", "doctor"]).stdout).contains("Node 3 keeps")
    });
    assert_eq!(cli.read("t").lines().count(), 3);
}
