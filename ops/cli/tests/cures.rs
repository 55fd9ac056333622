//! The commands that the status and the doctor recommend. Each is taken from the printed text, and must end the trouble.

use crate::common::{Cli, Node, NodeFlags, assert_says, free_bytes, free_ports, http, wait_for};
use crate::disks::MountedFileSystem;
use serde_json::Value;
use std::collections::BTreeMap;
use tempfile::TempDir;

/// Nodes that can be killed and started again.
struct Cluster {
    running: BTreeMap<u64, Node>,
    flags: Vec<NodeFlags>,
    cli: Cli,
    /// The HTTP address of node 1.
    http: String,
    _dir: TempDir,
}

impl Cluster {
    /// Starts a node in each of these racks; an empty name is no rack.
    fn start<const N: usize>(racks: [&str; N]) -> Cluster {
        Cluster::start_in(tempfile::tempdir().unwrap(), racks, &[])
    }

    fn start_in<const N: usize>(dir: TempDir, racks: [&str; N], more: &[&str]) -> Cluster {
        let http = format!("127.0.0.1:{}", free_ports(1));
        let mut flags = NodeFlags::cluster::<N>(dir.path(), more).to_vec();
        flags[0] = flags[0].with(&["--listen-http", &http, "--ingest-store", "none"]);
        for (node, rack) in flags.iter_mut().zip(racks).filter(|(_, rack)| !rack.is_empty()) {
            *node = node.with(&["--broker-rack", rack]);
        }
        let running = flags.iter().map(|node| (node.id, Node::start(node))).collect();
        let cluster = Cluster { running, cli: Cli::of(&flags), flags, http, _dir: dir };
        cluster.await_status("all nodes to serve", |status| {
            (0..N).all(|at| status["brokers"][at]["state"] == "up")
        });
        cluster
    }

    fn kill(&mut self, id: u64) {
        self.running.remove(&id).expect("it runs").kill();
    }

    fn restart(&mut self, id: u64) {
        if let Some(node) = self.running.remove(&id) {
            node.stop();
        }
        self.running.insert(id, Node::start(&self.flags[id as usize - 1]));
    }

    fn restart_empty(&mut self, id: u64) {
        std::fs::remove_dir_all(&self.flags[id as usize - 1].dir).unwrap();
        self.restart(id);
    }

    fn ok(&self, line: &str) -> String {
        self.cli.ok(&Vec::from_iter(line.split(' ')))
    }

    /// Creates the topic `t` with one partition on these nodes, which pins it.
    fn create_on(&self, nodes: &str) {
        self.ok(&format!("topic create t --partitions 1 --replication {}", nodes.split(',').count()));
        self.ok(&format!("topic reassign t:0 --to {nodes}"));
    }

    fn json(&self, command: &str) -> Value {
        serde_json::from_slice(&self.cli.run(&["--json", "cluster", command]).stdout).unwrap_or_default()
    }

    #[track_caller]
    fn await_status(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let mut status = Value::Null;
        wait_for(what, || {
            status = self.json("status");
            holds(&status)
        });
        status
    }

    /// Waits for a healthy cluster without a shortfall.
    #[track_caller]
    fn await_whole(&self) {
        self.await_status("a whole cluster", |status| {
            status["healthy"] == true && status["shortfalls"][0].is_null()
        });
    }

    /// Waits until the status prints a shortfall, and returns its paragraph.
    #[track_caller]
    fn shortfall(&self, reason: &str) -> String {
        let mut found = None;
        wait_for(&format!("the shortfall {reason}"), || {
            let page = String::from_utf8(self.cli.run(&["cluster", "status"]).stdout).unwrap();
            found = page
                .split("\n\n")
                .find(|part| part.starts_with(&format!("shortfall ({reason})")))
                .map(str::to_owned);
            found.is_some()
        });
        found.unwrap()
    }

    /// Returns the cure of the doctor's finding of this kind, if there is one now.
    fn finding(&self, kind: &str) -> Option<String> {
        let diagnosis = self.json("doctor");
        let finding = diagnosis["findings"].as_array()?.iter().find(|finding| finding["kind"] == kind)?;
        finding["cure"].as_str().map(str::to_owned)
    }

    /// Waits for a finding whose cure has these words, and returns the cure.
    #[track_caller]
    fn cure(&self, kind: &str, words: &str) -> String {
        let mut found = None;
        wait_for(&format!("the finding {kind} to recommend {words}"), || {
            found = self.finding(kind).filter(|cure| cure.contains(words));
            found.is_some()
        });
        found.unwrap()
    }

    /// Runs the command with these words that the doctor recommends for a finding, which must end then.
    #[track_caller]
    fn follow_doctor(&self, kind: &str, words: &str) {
        self.ok(&recommended(&self.cure(kind, words), words));
        wait_for(&format!("the finding {kind} to end"), || self.finding(kind).is_none());
    }
}

/// Returns the recommended command that contains `words`, for the topic `t`.
#[track_caller]
fn recommended(text: &str, words: &str) -> String {
    let mut commands = text.split('`').filter_map(|quoted| quoted.strip_prefix("strandline "));
    let command = commands.find(|command| command.contains(words));
    command.unwrap_or_else(|| panic!("no command with {words:?} in:\n{text}")).replace("TOPIC", "t")
}

#[test]
fn the_cures_for_topics_and_for_nodes_out_of_service_work() {
    let cluster = Cluster::start(["", "", ""]);
    cluster.ok("topic create t --partitions 1 --replication 1");
    cluster.follow_doctor("topics-with-one-replica", "--replication 3");
    cluster.ok("topic alter t --config min.insync.replicas=3");
    cluster.follow_doctor("topics-without-spare-replica", "min.insync.replicas=2");
    cluster.ok("topic create two --partitions 1 --replication 2 --config min.insync.replicas=2");
    cluster.follow_doctor("topics-without-spare-replica", "--replication 3");
    cluster.ok("cluster cordon 3");
    cluster.follow_doctor("node-taken-out-of-service", "uncordon");
    cluster.ok("cluster drain 3 --leaders-only");
    cluster.follow_doctor("node-taken-out-of-service", "--undo");
    cluster.ok("cluster suspend-replacement 3");
    cluster.follow_doctor("replacement-suspended", "resume-replacement");
    cluster.await_whole();
}

#[test]
fn the_cures_for_a_node_that_is_lost_work() {
    let mut cluster = Cluster::start(["", "", ""]);
    cluster.ok("topic create t --partitions 1 --replication 3 --config min.insync.replicas=3");
    cluster.await_whole();
    cluster.kill(3);
    cluster.follow_doctor("partitions-refuse-writes", "min.insync.replicas=1");
    cluster.cli.produce_ok(&["t"], "written\n");

    let command = recommended(&cluster.cure("node-down", "replace-node"), "replace-node");
    for kind in ["no-spare-voter", "partitions-under-replicated"] {
        assert_eq!(recommended(&cluster.cure(kind, "replace-node"), "replace-node"), command);
    }
    cluster.ok(&command);
    cluster.restart_empty(3);
    cluster.await_whole();
    wait_for("the doctor to find nothing", || cluster.cli.run(&["cluster", "doctor"]).status.success());
}

#[test]
fn a_dead_voter_that_another_node_can_replace_is_removed() {
    let mut cluster = Cluster::start(["", "", "", ""]);
    let status = cluster.await_status("three voters", |status| status["raft"]["learners"][0].is_u64());
    cluster.kill(status["raft"]["voters"][2].as_u64().unwrap());
    cluster.follow_doctor("no-spare-voter", "remove-node");
    cluster.await_whole();
}

#[test]
fn the_cures_for_a_replacement_that_is_held_back_work() {
    let mut cluster = Cluster::start(["", "", "", ""]);
    cluster.create_on("1,2,3");
    cluster.ok("cluster settings set replica.replace.after.ms=1s");
    cluster.ok("cluster suspend-replacement 3");
    cluster.ok("cluster cordon 4");
    cluster.kill(3);
    cluster.ok(&recommended(&cluster.shortfall("suspended"), "resume-replacement"));
    let cordoned = cluster.shortfall("cordoned");
    assert_says(&cordoned, &["node 4, which is cordoned", "\n  t-0\n"]);
    wait_for("the gateway", || {
        http::try_request(&cluster.http, "GET", "/readyz", &[], "").is_ok_and(|it| it.status == 200)
    });
    let served = http::get(&cluster.http, "/v1/cluster").expect(200);
    assert!(served["shortfalls"].to_string().contains("cluster uncordon 4"), "{served}");
    cluster.ok(&recommended(&cordoned, "uncordon"));

    cluster.await_whole();
    assert_says(&cluster.ok("cluster status --wait"), &[" 3  replaced "]);
    assert_eq!(http::get(&cluster.http, "/v1/cluster").expect(200)["nodes"][2]["nodeState"], "replaced");
    let metrics = http::get(&cluster.http, "/metrics").body;
    assert_says(
        &metrics,
        &["strandline_brokers{state=\"fenced\"} 0", "strandline_node_state{node=\"3\",state=\"replaced\"} 1"],
    );
    cluster.ok("cluster doctor");
    cluster.follow_doctor("node-replaced", "remove-node");
}

#[test]
fn a_drained_node_that_is_needed_returns_to_service() {
    let mut cluster = Cluster::start(["", "", "", "", ""]);
    cluster.create_on("1,2,3,4");
    cluster.ok("cluster drain 5");
    cluster.ok("cluster settings set replica.replace.after.ms=1s");
    cluster.kill(4);
    cluster.ok(&recommended(&cluster.shortfall("drained"), "--undo"));
    cluster.await_whole();
}

#[test]
fn nodes_that_are_awaited_can_be_given_up() {
    let mut cluster = Cluster::start(["", "", "", ""]);
    let status = cluster.await_status("three voters", |status| status["raft"]["learners"][0].is_u64());
    let [kept, voter, learner] = [("voters", 0), ("voters", 2), ("learners", 0)]
        .map(|(list, at)| status["raft"][list][at].as_u64().unwrap());
    cluster.create_on(&format!("{kept},{voter},{learner}"));
    cluster.kill(voter);
    cluster.kill(learner);
    cluster.await_status("both to be down", |status| {
        [voter, learner].iter().all(|id| status["brokers"][*id as usize - 1]["fenced"] == true)
    });
    cluster.ok("cluster settings set replica.replace.after.ms=1s");
    cluster.await_status("both to be awaited", |status| {
        [voter, learner].iter().all(|id| status["brokers"][*id as usize - 1]["state"] == "down, awaited")
    });
    let command = recommended(&cluster.shortfall("mass-failure"), "replace-node");
    assert_eq!(recommended(&cluster.cure("half-of-the-nodes-away", "replace-node"), "replace-node"), command);
    cluster.ok(&command);
    cluster.cli.produce_ok(&["t"], "written\n");
    for id in [voter, learner] {
        cluster.restart_empty(id);
    }
    cluster.await_whole();
}

#[test]
fn a_partition_whose_records_are_away_is_led_again_after_the_loss_is_accepted() {
    let mut cluster = Cluster::start(["", "", ""]);
    cluster.create_on("3");
    cluster.kill(3);
    let command = recommended(&cluster.shortfall("records-away"), "--unclean");
    assert_eq!(recommended(&cluster.cure("partitions-without-leader", "--unclean"), "--unclean"), command);
    cluster.ok(&format!("{command} --empty --yes"));
    cluster.cli.produce_ok(&["t"], "written\n");
    wait_for("the finding to end", || cluster.finding("partitions-without-leader").is_none());
}

#[test]
fn the_cures_for_racks_work() {
    let mut cluster = Cluster::start(["a", "b", "c", ""]);
    cluster.create_on("1,2,4");
    assert_says(&cluster.shortfall("racks-unknown"), &["Set broker.rack on node 4"]);
    cluster.cure("rack-missing", "Set broker.rack on node 4");
    let refusal = cluster.cli.run(&["cluster", "can-stop", "--rack", "a"]);
    assert_says(&String::from_utf8_lossy(&refusal.stdout), &["t-0", "node 4 counts as a member"]);
    cluster.flags[3] = cluster.flags[3].with(&["--broker-rack", "a"]);
    cluster.restart(4);

    let command = recommended(&cluster.shortfall("pinned"), "rebalance");
    cluster.await_status("a shortfall that leaves the cluster healthy", |status| status["healthy"] == true);
    assert_eq!(
        recommended(&cluster.cure("rack-is-a-single-point-of-failure", "rebalance"), "rebalance"),
        command
    );
    cluster.ok(&command);
    cluster.await_whole();
    wait_for("rack a to be spare", || {
        cluster.cli.run(&["cluster", "can-stop", "--rack", "a"]).status.success()
    });
}

#[test]
fn replicas_are_spread_on_request_while_balancing_is_off() {
    let cluster = Cluster::start(["a", "a", "b", "c"]);
    cluster.ok("cluster settings set auto.balance.enable=false");
    cluster.ok("cluster cordon 4");
    cluster.ok("topic create t --partitions 1 --replication 3");
    cluster.ok("cluster uncordon 4");
    cluster.ok(&recommended(&cluster.shortfall("not-balancing"), "rebalance"));
    cluster.await_whole();
}

#[test]
fn a_full_disk_makes_the_cluster_unhealthy_and_is_relieved_on_request() {
    const MIB: u64 = 1 << 20;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node-3");
    let Some(disk) = MountedFileSystem::in_memory(&path, "size=200m") else { return };
    let cluster = Cluster::start_in(
        dir,
        ["", "", ""],
        &["--disk-reserved-bytes", "16MiB", "--journal-file-bytes", "2MiB"],
    );
    // Unmounted before the cluster deletes its directory.
    let _disk = disk;
    cluster.create_on("3");
    cluster.cli.produce_ok(&["t"], &("x".repeat(100_000) + "\n").repeat(120));
    // The journal may give its space back later.
    wait_for("the disk to be full", || {
        let excess = free_bytes(&path).saturating_sub(14 * MIB);
        std::fs::write(path.join(format!("other-{}", free_bytes(&path))), vec![1; excess as usize]).unwrap();
        cluster.json("status")["reasons"].to_string().contains("disk full on node 3")
    });
    assert_eq!(cluster.cli.run(&["cluster", "can-stop", "1"]).status.code(), Some(8));
    let command = recommended(&cluster.cure("disk-full", "rebalance"), "rebalance");
    assert_eq!(recommended(&cluster.ok("cluster status"), "rebalance"), command);
    cluster.ok(&command);
    // The disk counts as full for half a minute more.
    wait_for("the disk to have room", || free_bytes(&path) > 16 * MIB);
    cluster.cli.produce_ok(&["t"], "written\n");
}
