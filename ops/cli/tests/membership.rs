//! Nodes join, leave and stop while the cluster serves, and every acknowledged record stays readable.

use crate::common;
use crate::common::{Cli, Dev, Node, NodeFlags, ids, partitions, signal, sorted, wait_for};
use futures::StreamExt;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_client::{Delivery, ErrorCode, Record, TopicPartition};

fn status(cli: &Cli) -> Value {
    cli.json(&["cluster", "status"])
}

fn replicas(cli: &Cli, topic: &str) -> BTreeSet<u64> {
    partitions(cli, topic).iter().flat_map(|partition| ids(&partition["replicas"])).collect()
}

fn serves(cli: &Cli, node: u64) -> bool {
    let status = status(cli);
    status["brokers"].as_array().unwrap().iter().any(|b| b["id"] == node && b["fenced"] == false)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fourth_node_joins_takes_replicas_and_is_drained_and_removed() {
    let dev = Dev::start(3);
    let cli = dev.cli();
    cli.ok(&["topic", "create", "t", "--partitions", "6", "--replication", "3"]);
    let mut text: String = (0..2000).map(|n| format!("line {n}\n")).collect();
    cli.produce_ok(&["t"], &text);
    let cluster_id = status(&cli)["cluster_id"].as_str().unwrap().to_owned();
    let peers: Vec<String> = (0..3).map(|n| format!("127.0.0.1:{}", dev.peer_port() + n)).collect();
    let plain = NodeFlags::new(4, dir(&dev, "four"), &[]);

    // Joining a cluster with another id is refused without effect.
    let other = "11111111-2222-4333-8444-555555555555";
    let wrong = plain.with(&["--join", &peers.join(","), "--cluster-id", other]);
    wrong.refused(6, &[&format!("this is cluster {cluster_id}"), &format!("join cluster {other}")]);
    assert_eq!(ids(&status(&cli)["raft"]["voters"]), [1, 2, 3].into());

    // Joins through a node that need not be the leader.
    let joining = plain.with(&["--join", &peers[2], "--cluster-id", &cluster_id]);
    let four = Node::start(&joining);
    wait_for("node 4 to serve", || serves(&cli, 4));

    // New partitions use it, and old ones can be moved to it.
    cli.ok(&["topic", "create", "new", "--partitions", "8", "--replication", "3"]);
    cli.produce_ok(&["new"], &text);
    assert!(replicas(&cli, "new").contains(&4));
    let client = crate::common::client_builder().bootstrap(&cli.bootstrap).build().unwrap();
    client.admin().reassign(&TopicPartition::new("t", 0), vec![4, 1, 2]).await.unwrap();
    wait_for("partition 0 to have moved", || {
        let moved = &partitions(&cli, "t")[0];
        moved["replicas"] == json!([4, 1, 2])
            && ids(&moved["isr"]) == [1, 2, 4].into()
            && moved["reassignment"] == json!([])
    });
    assert_eq!(sorted(&cli.read("t")), sorted(&text));

    // Drained, then removed.
    let removed = cli.ok(&["cluster", "remove-node", "4"]);
    assert!(removed.contains("node 4 is removed") && removed.contains("exit code 7"), "{removed}");
    for topic in ["t", "new"] {
        assert!(!replicas(&cli, topic).contains(&4), "{topic}");
        assert!(
            partitions(&cli, topic).iter().all(|p| ids(&p["isr"]).len() == 3),
            "{topic} kept its replicas"
        );
    }
    let after = status(&cli);
    assert!(after["brokers"].as_array().unwrap().iter().all(|broker| broker["id"] != 4), "{after}");
    // Only the node that carried out the removal has waited for this. Others may be a moment behind.
    wait_for("Raft to have forgotten node 4", || {
        let raft = &status(&cli)["raft"];
        !ids(&raft["voters"]).contains(&4) && !ids(&raft["learners"]).contains(&4)
    });
    // Its process learns of the removal and ends, and starting it again does not bring it back.
    let (code, log) = four.wait();
    assert_eq!(code, Some(7), "{log}");
    assert!(log.contains("node 4 was removed from cluster") && !log.contains("panicked"), "{log}");
    joining.refused(7, &["node 4 was removed from cluster", "no longer needed", "--join"]);
    assert_eq!(status(&cli)["brokers"].as_array().unwrap().len(), 3, "it has not registered itself again");
    cli.produce_ok(&["t"], "after\n");
    text += "after\n";
    assert_eq!(sorted(&cli.read("t")), sorted(&text));
    cli.refuses(&["cluster", "remove-node", "4"], "", 3, &["broker 4 is not registered"]);

    // A node with an empty directory can use the id again. That the others have formed the cluster long ago
    // makes no difference.
    let list = format!("{},4=127.0.0.1:{}", dev.form_cluster(), plain.peer);
    let again = NodeFlags { dir: dir(&dev, "four-again"), ..plain }.with(&["--form-cluster", &list]);
    let four = Node::start(&again);
    wait_for("the new node 4 to serve", || serves(&cli, 4));

    // A client that knows only the removed node still learns the result, even after that node is gone.
    let client =
        crate::common::client_builder().bootstrap(format!("127.0.0.1:{}", again.grpc)).build().unwrap();
    let steps: Vec<_> = client.admin().remove_node(4).await.unwrap().collect().await;
    assert!(steps.last().unwrap().as_ref().unwrap().done, "{steps:?}");
    wait_for("Raft to have forgotten node 4 again", || {
        let raft = &status(&cli)["raft"];
        !ids(&raft["voters"]).contains(&4) && !ids(&raft["learners"]).contains(&4)
    });
    let (code, log) = four.wait();
    assert_eq!(code, Some(7), "{log}");
    let refused = match client.admin().remove_node(4).await {
        Ok(mut steps) => steps.next().await.unwrap().unwrap_err(),
        Err(error) => error,
    };
    assert_eq!(
        refused.code(),
        Some(ErrorCode::NodeNotFound),
        "{refused}: its place is empty, the others know"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_comes_back_at_another_peer_address_is_found_there() {
    let dev = Dev::start_with(3, &["--no-restart"]);
    let cli = dev.cli();
    cli.ok(&["topic", "create", "t", "--partitions", "3", "--replication", "3"]);
    cli.produce_ok(&["t"], "before\n");
    // First the metadata leader, then its successor.
    let mut moved = Vec::new();
    for _ in 0..2 {
        let leader = status(&cli)["raft"]["leader"].as_u64().unwrap();
        let old = dev.kill(leader as u16);
        wait_for("its process to be gone", || common::process_state(old).is_none());
        let flags = NodeFlags {
            id: leader,
            dir: dev.data_dir().join(format!("node-{leader}")),
            grpc: dev.grpc_port + leader as u16 - 1,
            peer: common::free_ports(1),
            more: Vec::new(),
        };
        moved.push((Node::start(&flags), flags.peer));
        let at = |status: &Value| -> Option<String> {
            let brokers = status["brokers"].as_array()?;
            let broker = brokers.iter().find(|b| b["id"] == leader && b["fenced"] == false)?;
            broker["peer"].as_str().map(str::to_owned)
        };
        let address = format!("127.0.0.1:{}", flags.peer);
        wait_for("it to serve there", || at(&status(&cli)).as_deref() == Some(&address));
        dev.wait_in_sync();
        cli.produce_ok(&["t"], "after\n");
    }
    assert_eq!(cli.read("t").lines().count(), 3);
}

fn dir(dev: &Dev, name: &str) -> std::path::PathBuf {
    dev.dir.path().join(name)
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_transferred_on_request_and_by_a_node_that_stops() {
    let dev = Dev::start_with(3, &["--no-restart"]);
    let cli = dev.cli();
    cli.ok(&["topic", "create", "t", "--partitions", "6", "--replication", "3"]);

    // Metadata leadership, on request.
    let leader = status(&cli)["raft"]["leader"].as_u64().unwrap();
    let next = leader % 3 + 1;
    cli.ok(&["cluster", "transfer-leadership", "--to", &next.to_string()]);
    wait_for("the metadata to be led by the node asked for", || status(&cli)["raft"]["leader"] == next);
    cli.ok(&["cluster", "transfer-leadership"]);
    wait_for("another node to lead", || {
        status(&cli)["raft"]["leader"].as_u64().is_some_and(|leader| leader != next)
    });
    let to = ["cluster", "transfer-leadership", "--to", "9", "--timeout", "10m"];
    cli.refuses(&to, "", 6, &["node 9 is not a voter"]);

    // Leadership of partitions, by a node that stops while records arrive. The metadata leader is the hardest case.
    let client = crate::common::client_builder().bootstrap(&cli.bootstrap).build().unwrap();
    let producer = client.producer().linger(Duration::ZERO).build().unwrap();
    let enough = Arc::new(AtomicBool::new(false));
    let stop = enough.clone();
    let producing = tokio::spawn(async move {
        let mut deliveries: Vec<Delivery> = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            let number = deliveries.len();
            let record = Record::to("t").partition(number as i32 % 6).value(format!("record {number}"));
            deliveries.push(producer.send_and_wait(record).await.expect("no record fails"));
        }
        deliveries
    });
    let stopping = status(&cli)["raft"]["leader"].as_u64().unwrap();
    let leads = |node: u64| partitions(&cli, "t").iter().filter(|p| p["leader"] == node).count();
    wait_for("the node to lead partitions", || leads(stopping) > 0);
    let pid = dev.pid(stopping as u16).unwrap();
    signal(pid, libc::SIGTERM);
    wait_for("the node to end", || dev.pid(stopping as u16).is_none());
    assert_eq!(leads(stopping), 0);
    assert!(partitions(&cli, "t").iter().all(|p| p["leader"].is_u64()), "every partition is led");
    tokio::time::sleep(Duration::from_millis(300)).await;
    enough.store(true, Ordering::Relaxed);
    let deliveries = producing.await.expect("every record was acknowledged");
    let log = std::fs::read_to_string(dev.data_dir().join(format!("node-{stopping}/log.txt"))).unwrap();
    assert!(log.contains("transferring leadership"), "{log}");
    assert!(!log.contains("WARN") && !log.contains("ERROR") && !log.contains("panicked"), "{log}");

    let places: BTreeSet<(i32, Option<i64>)> = deliveries.iter().map(|d| (d.partition, d.offset)).collect();
    assert_eq!(places.len(), deliveries.len(), "each record has its own offset");
    let sent: Vec<String> = (0..deliveries.len()).map(|n| format!("record {n}")).collect();
    let mut sent: Vec<&str> = sent.iter().map(String::as_str).collect();
    sent.sort_unstable();
    assert_eq!(sorted(&cli.read("t")), sent);

    // The node has closed its data directory cleanly, so that its next start has nothing to repair.
    let ports = (dev.grpc_port + stopping as u16 - 1, dev.peer_port() + stopping as u16 - 1);
    let dir = dev.data_dir().join(format!("node-{stopping}"));
    let flags = NodeFlags { id: stopping, dir, grpc: ports.0, peer: ports.1, more: Vec::new() };
    let node = Node::start(&flags);
    dev.wait_in_sync();
    assert!(node.log().contains("the node had stopped cleanly"), "{}", node.log());
    assert_eq!(node.stop(), Some(0));
}

#[test]
fn dev_adds_nodes_skips_removed_ones_and_locks_its_directory() {
    let dev = Dev::start(1);
    dev.cli().ok(&["topic", "create", "t", "--partitions", "1"]);
    dev.cli().produce_ok(&["t"], "one\n");
    let dev = dev.restart_with(4);
    let cli = dev.cli();
    assert_eq!(cli.read("t"), "one\n");
    assert!((1..=4).all(|node| serves(&cli, node)));

    // A second one on the same directory changes nothing there.
    let data = dev.data_dir();
    let pids: Vec<_> = (1..=4).map(|node| dev.pid(node)).collect();
    let second = ["dev", "--grpc-port", "1024", "--peer-port", "2024", "--data-dir", data.to_str().unwrap()];
    cli.refuses(&second, "", 1, &["another `strandline dev` (pid ", "nothing was started"]);
    assert_eq!((1..=4).map(|node| dev.pid(node)).collect::<Vec<_>>(), pids);

    cli.ok(&["topic", "create", "wide", "--partitions", "1", "--replication", "3"]);
    for (node, loses_replicas) in [("4", false), ("3", true)] {
        let removed = cli.run(&["cluster", "remove-node", node]);
        let remarks = String::from_utf8_lossy(&removed.stderr);
        assert!(removed.status.success(), "{remarks}");
        assert_eq!(remarks.contains("would have fewer replicas"), loses_replicas, "{remarks}");
        // The next command must not be under way at this node when it ends.
        wait_for("the removed node to end", || dev.pid(node.parse().unwrap()).is_none());
    }
    cli.ok(&["topic", "delete", "wide"]);
    let dev = dev.restart_with(4);
    let cli = dev.cli();
    assert!(serves(&cli, 1) && serves(&cli, 2));
    assert_eq!(dev.pid(3).or(dev.pid(4)), None, "removed nodes are not started");
    std::fs::remove_dir_all(dev.data_dir().join("node-3")).unwrap();
    let dev = dev.restart_with(3);
    assert!((1..=3).all(|node| serves(&dev.cli(), node)), "a new node 3");
    assert_eq!(dev.cli().read("t"), "one\n");
}
