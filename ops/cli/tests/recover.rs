//! `strandline cluster recover`: two of three disks are lost, and one copy is left.

use crate::common::{Cli, Node, NodeFlags, assert_says, signal, sorted, wait_for};
use crate::identity::{Cluster, copy};
use crate::secure::certificate_flags;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

#[test]
fn one_good_copy_serves_again_and_takes_in_old_and_new_nodes() {
    let mut cluster = Cluster::start();
    let cli = cluster.cli();
    let lines: String = (0..300).map(|number| format!("line {number}\n")).collect();
    cli.produce_ok(&["t"], &lines);
    let dir = cluster.flags[2].dir.clone();
    let recover = ["cluster", "recover", "--data-dir", dir.to_str().unwrap()];
    cli.refuses(&recover, "", 6, &["a process is using the data directory", "stop the node first"]);
    cluster.kill(3);
    cli.refuses(&recover, "", 6, &["reaches a majority", "nothing was changed"]);
    let older = copy(&dir, cluster.dir.path().join("older"));
    cluster.restart(3);
    wait_for("the node to be in sync again", || {
        is_up(&cluster, 3) && status(&cluster)["under_replicated"] == 0
    });

    // Nodes 2 and 3 keep their data but are down; that of node 1 is lost.
    (1..=3).for_each(|id| cluster.kill(id));
    std::fs::remove_dir_all(&cluster.flags[0].dir).unwrap();
    let compare = ["--data-dir", older.to_str().unwrap(), "--compare", dir.to_str().unwrap()];
    let compare = [&["cluster", "recover"][..], &compare].concat();
    cli.refuses(&compare, "", 6, &["the copy of node 3", "is newer", "recover node 3 instead"]);
    let (best, other) = newest_first(&cluster);
    let [dir, other_dir] = [best, other].map(|id| cluster.flags[id - 1].dir.to_str().unwrap().to_owned());
    let recover = ["cluster", "recover", "--data-dir", &dir];
    let text = cli.ok(&[&recover[..], &["--compare", &other_dir]].concat());
    for part in ["no process listens there", "Given up for good", "in sync for 3 of 3", "Nothing was changed"]
    {
        assert!(text.contains(part), "{part} in\n{text}");
    }
    let text = cli.ok(&[&recover[..], &["--yes"]].concat());
    assert!(text.contains("is the only voter") && text.contains("before-recovery-1"), "{text}");
    assert!(cli.ok(&recover).contains("the only voter already"), "it can be repeated");

    // It serves alone if that is allowed: every partition had it in sync.
    cluster.restart(best);
    let alone = ["topic", "alter", "t", "--config", "min.insync.replicas=1", "--timeout", "5s"];
    wait_for("the node to take a change", || cli.run(&alone).status.success());
    let mut found = String::new();
    wait_for("all partitions to be led", || {
        let output = cli.run(&["consume", "t", "--from", "earliest", "--exit-at-end", "--timeout", "5s"]);
        found = String::from_utf8_lossy(&output.stdout).into_owned();
        output.status.success()
    });
    assert_eq!(sorted(&found), sorted(&lines));

    // The surviving node rejoins as it is; the lost one gets a new disk.
    cluster.restart(other);
    wait_for("the surviving node to serve", || is_up(&cluster, other));
    cli.produce_ok(&["t"], "after\n");
    cli.ok(&["cluster", "replace-node", "1"]);
    let join = format!("127.0.0.1:{}", cluster.flags[best - 1].peer);
    cluster.flags[0] = cluster.flags[0].with(&["--join", &join]);
    cluster.restart(1);
    wait_for("the new node to serve", || is_up(&cluster, 1));
    wait_for("three voters", || {
        status(&cluster)["raft"]["voters"].as_array().is_some_and(|voters| voters.len() == 3)
    });
    assert_eq!(sorted(&cluster.cli().read("t")), sorted(&(lines + "after\n")));
}

#[test]
fn lost_nodes_are_replaced_one_after_the_other_and_no_record_is_acknowledged_by_the_only_disk() {
    let mut cluster = Cluster::start();
    let cli = cluster.cli();
    cli.ok(&["cluster", "status", "--wait=2m"]);
    // Otherwise its copy could show the others as out of sync.
    let survivor = status(&cluster)["raft"]["leader"].as_u64().unwrap() as usize;
    let lost = [survivor % 3 + 1, (survivor + 1) % 3 + 1];
    for id in [survivor, lost[0], lost[1]] {
        cluster.kill(id);
    }
    let dir = cluster.flags[survivor - 1].dir.to_str().unwrap().to_owned();
    let said = cli.ok(&["cluster", "recover", "--data-dir", &dir]);
    assert!(
        said.contains("Every record that the other nodes acknowledged after this one had stopped"),
        "{said}"
    );
    cli.ok(&["cluster", "recover", "--data-dir", &dir, "--yes"]);
    cluster.restart(survivor);
    wait_for("all partitions to be led", || is_up(&cluster, survivor) && status(&cluster)["leaderless"] == 0);

    let [first, second] = lost.map(|id| id.to_string());
    let plan = cli.ok(&["cluster", "replace-node", &first, "--dry-run"]);
    assert!(plan.contains(&format!("3 partitions would wait for node {second}")), "{plan}");
    let mut waits = cli.command(&["cluster", "replace-node", &first]);
    let mut waits = waits.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut steps = BufReader::new(waits.stderr.take().unwrap()).lines().map(Result::unwrap);
    let step = steps.find(|step| step.contains(" is down")).expect("it names the node");
    assert!(step.contains("t-0, t-1, t-2") && step.contains(&format!("replace-node {second}`")), "{step}");
    cli.ok(&["cluster", "replace-node", &second]);
    assert!(waits.wait().unwrap().success());

    wait_for("a refusal that names the minimum", || {
        let (_, said) = cli.fails(&["produce", "t", "--delivery-timeout", "3s"], "alone\n");
        said.contains("min.insync.replicas is 2")
    });
}

#[test]
fn of_two_recovered_nodes_one_serves_and_the_other_can_be_made_to_follow() {
    let mut cluster = Cluster::start();
    (1..=3).for_each(|id| cluster.kill(id));
    let (first, other) = newest_first(&cluster);
    for id in [first, other] {
        let dir = cluster.flags[id - 1].dir.to_str().unwrap();
        cluster.cli().ok(&["cluster", "recover", "--data-dir", dir, "--yes"]);
    }
    cluster.restart(first);
    wait_for("the first node to serve", || is_up(&cluster, first));
    let second = cluster.flags[other - 1].clone();
    second.refused(
        2,
        &["on this node and on another one", &format!("node {first} (127"), "raft.before-recovery-N"],
    );
    std::fs::remove_dir_all(second.dir.join("raft")).unwrap();
    std::fs::rename(second.dir.join("raft.before-recovery-1"), second.dir.join("raft")).unwrap();
    cluster.restart(other);
    wait_for("the second node to follow", || is_up(&cluster, other));
}

#[test]
fn a_working_cluster_with_tls_between_its_nodes_is_not_recovered() {
    let dir = tempfile::tempdir().unwrap();
    let certificate = certificate_flags(dir.path());
    let tls: Vec<&str> =
        ["--tls-listeners", "peer"].into_iter().chain(certificate.iter().map(String::as_str)).collect();
    let flags = NodeFlags::cluster::<3>(dir.path(), &tls).to_vec();
    let mut nodes: Vec<Node> = flags.iter().map(Node::start).collect();
    let cli = Cli { bootstrap: format!("127.0.0.1:{}", flags[0].grpc) };
    cli.ok(&["cluster", "status", "--wait=2m"]);
    nodes.pop().expect("three nodes").kill();

    let data_dir = flags[2].dir.display().to_string();
    let without_tls = ["cluster", "recover", "--data-dir", &data_dir, "--yes"];
    cli.refuses(&without_tls, "", 6, &["may still run", "nothing was changed", "--config"]);
    let file = |name: &str| dir.path().join(name).display().to_string();
    let config = format!(
        "node.id = 3\ndata.dir = {data_dir:?}\ntls.listeners = \"peer\"\ntls.certificate.file = {:?}\n\
         tls.key.file = {:?}\ntls.ca.file = {:?}\n",
        file("node.pem"),
        file("node.key"),
        file("ca.pem")
    );
    std::fs::write(file("node.toml"), config).unwrap();
    let recover = ["cluster", "recover", "--config", &file("node.toml"), "--yes"];
    cli.refuses(&recover, "", 6, &["reaches a majority", "nothing was changed"]);

    signal(nodes[1].pid(), libc::SIGSTOP);
    let page = String::from_utf8(cli.run(&recover[..4]).stdout).unwrap();
    assert_says(&page, &["runs without a majority"]);
    // Nodes that are too slow for the handshake are not lost.
    signal(nodes[0].pid(), libc::SIGSTOP);
    cli.refuses(&recover, "", 6, &["may still run", "nothing was changed"]);
    nodes.into_iter().for_each(Node::kill);
    assert!(cli.ok(&recover).contains("is the only voter"));
}

/// Nodes 2 and 3, which are stopped, beginning with the one that has the newest metadata.
fn newest_first(cluster: &Cluster) -> (usize, usize) {
    let position = |id: usize| {
        let dir = cluster.flags[id - 1].dir.to_str().unwrap();
        let copy = cluster.cli().json(&["cluster", "recover", "--data-dir", dir])["copy"].clone();
        (copy["term"].as_u64(), copy["index"].as_u64())
    };
    if position(2) > position(3) { (2, 3) } else { (3, 2) }
}

fn status(cluster: &Cluster) -> Value {
    let output = cluster.cli().run(&["--json", "cluster", "status", "--timeout", "5s"]);
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

fn is_up(cluster: &Cluster, id: usize) -> bool {
    let status = status(cluster);
    let brokers = status["brokers"].as_array().cloned().unwrap_or_default();
    brokers.iter().any(|broker| broker["id"] == id && broker["fenced"] == false)
}

#[test]
fn a_single_node_with_a_damaged_log_uses_its_state_store_or_names_the_recovery() {
    let dir = tempfile::tempdir().unwrap();
    let plain = NodeFlags::new(1, dir.path().join("node"), &[]);
    let flags = plain.with(&["--form-cluster", &format!("1=127.0.0.1:{}", plain.peer)]);
    let cli = Cli::of(std::slice::from_ref(&flags));
    let node = Node::start(&flags);
    let create = ["topic", "create", "kept", "--if-not-exists", "--timeout", "5s"];
    wait_for("the node to take a topic", || cli.run(&create).status.success());
    cli.ok(&["topic", "create", "destroyed"]);
    cli.ok(&["topic", "create", "later"]);
    cli.produce_ok(&["later"], "acknowledged\n");
    assert_eq!(node.stop(), Some(0));
    let segment = flags.dir.join(format!("raft/log/{:020}.raftlog", 0));
    let mut bytes = std::fs::read(&segment).unwrap();
    let at = bytes.windows(9).position(|name| name == b"destroyed").unwrap();
    bytes[at..at + 9].fill(0);
    std::fs::write(&segment, bytes).unwrap();
    let damaged = copy(&flags.dir, dir.path().join("damaged"));
    let read = ["consume", "later", "--from", "earliest", "--exit-at-end", "--timeout", "5s"];

    let node = Node::start(&flags);
    wait_for("the record", || cli.run(&read).stdout == b"acknowledged\n");
    cli.ok(&["topic", "describe", "destroyed"]);
    node.kill();

    copy(&damaged, flags.dir.clone());
    std::fs::remove_dir_all(flags.dir.join("raft/state")).unwrap();
    flags.refused(1, &["keep the data directory", "strandline cluster recover"]);
    let text = cli.ok(&["cluster", "recover", "--yes", "--data-dir", flags.dir.to_str().unwrap()]);
    assert!(text.contains("This copy is damaged") && text.contains("2 topics"), "{text}");
    let _node = Node::start(&flags);
    wait_for("the record", || cli.run(&read).stdout == b"acknowledged\n");
}
