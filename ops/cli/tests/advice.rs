//! The commands that errors and lines of progress recommend. Each is taken from the printed text, and must end the trouble.

use crate::common::{Cli, GUARD, Process, assert_says, ids, partitions, wait_for};
use crate::identity::Cluster;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::mpsc::{self, Receiver};

/// Returns the arguments of the first recommended command that contains `words`.
#[track_caller]
fn recommended<'a>(text: &'a str, words: &str) -> Vec<&'a str> {
    let mut commands = text.split('`').filter_map(|quoted| quoted.strip_prefix("strandline "));
    let command = commands.find(|command| command.contains(words));
    command.unwrap_or_else(|| panic!("no command with {words:?} in:\n{text}")).split(' ').collect()
}

/// A running command that shows the progress of the work that it has requested.
struct RunningCommand {
    process: Process,
    lines: Receiver<String>,
}

impl RunningCommand {
    fn spawn(cli: &Cli, args: &[&str]) -> RunningCommand {
        let mut child = cli.command(args).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let printed = BufReader::new(child.stderr.take().unwrap()).lines();
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in printed.map_while(Result::ok) {
                eprintln!("{line}");
                let _ = sender.send(line);
            }
        });
        RunningCommand { process: Process(child), lines }
    }

    /// Returns the first line of progress that gives this reason.
    #[track_caller]
    fn waits_because(&self, reason: &str) -> String {
        loop {
            let Ok(line) = self.lines.recv_timeout(GUARD) else {
                panic!("the command never said {reason:?}")
            };
            if line.contains(reason) {
                return line;
            }
        }
    }

    #[track_caller]
    fn ends_with(mut self, code: i32) {
        wait_for("the order to end", || self.process.0.try_wait().unwrap().is_some());
        assert_eq!(self.process.0.wait().unwrap().code(), Some(code));
    }
}

/// Creates a topic whose partitions are all on these nodes.
fn create_on(cli: &Cli, topic: &str, partitions: &str, nodes: &str) {
    let replicas = nodes.split(',').count().to_string();
    cli.ok(&["topic", "create", topic, "--partitions", partitions, "--replication", &replicas]);
    cli.ok(&["topic", "reassign", topic, "--to", nodes]);
}

/// Follows the advice to give up the records of a topic: first the preview, and then its own advice.
#[track_caller]
fn accept_loss(cli: &Cli, text: &str, topic: &str) {
    let command = recommended(text, &format!("elect-leader {topic}"));
    let preview = cli.run(&command);
    assert_says(&String::from_utf8_lossy(&preview.stdout), &["would begin again, empty", "All records"]);
    assert_says(&String::from_utf8_lossy(&preview.stderr), &["repeat the command with --empty --yes"]);
    // A script for 0.4.0 never gave up a whole partition, and must not begin to.
    cli.refuses(&[&command[..], &["--yes"]].concat(), "", 4, &["is alive", "--empty"]);
    assert_says(&cli.ok(&[&command[..], &["--empty", "--yes"]].concat()), &["1 partition is led again"]);
}

#[test]
fn a_node_that_has_lost_the_only_replica_of_partitions_comes_back() {
    let mut cluster = Cluster::start();
    let cli = cluster.cli();
    for topic in ["damaged", "moved", "planned"] {
        create_on(&cli, topic, "1", "3");
    }
    create_on(&cli, "one", "2", "1");
    cli.ok(&["topic", "reassign", "one:1", "--to", "3"]);
    cli.produce_ok(&["one", "--partition", "0"], "kept\n");
    cli.produce_ok(&["one", "--partition", "1"], "lost\n");
    cluster.kill(3);
    std::fs::remove_dir_all(&cluster.flags[2].dir).unwrap();
    let first_node = format!("127.0.0.1:{}", cluster.flags[0].peer);
    let second_node = format!("127.0.0.1:{}", cluster.flags[1].peer);
    let members = format!("1={first_node},2={second_node},3=127.0.0.1:{}", cluster.flags[2].peer);
    cluster.flags[2] = cluster.flags[2].with(&["--form-cluster", &members]);
    cluster.restart(3);
    let (_, log) = cluster.nodes[2].take().unwrap().wait();

    let replace = recommended(&log, "replace-node");
    cli.refuses(&replace, "", 6, &["nothing was changed", "one-1", "elect-leader one --unclean"]);
    cli.refuses(&["cluster", "replace-node", "3", "3"], "", 6, &["nothing was changed", "one-1"]);
    assert!(partitions(&cli, "t").iter().all(|partition| ids(&partition["replicas"]).len() == 3));
    assert_says(&cli.ok(&[&replace[..], &["--dry-run"]].concat()), &["would be refused", "one-1"]);
    let balanced = cli.ok(&["cluster", "rebalance"]);
    assert!(
        balanced.contains("Writes still fail in 4 partitions") && !balanced.contains("is balanced"),
        "{balanced}"
    );

    accept_loss(&cli, &cli.fails(&["topic", "accept-loss", "damaged", "--yes"], "").1, "damaged");

    let reassign = RunningCommand::spawn(&cli, &["topic", "reassign", "moved", "--to", "2"]);
    let line = reassign.waits_because("moved-0: no replica is running, node 3 is down");
    wait_for("the list to say so", || {
        cli.ok(&["cluster", "moves"]).contains("moved-0: no replica is running")
    });
    accept_loss(&cli, &line, "moved");
    reassign.ends_with(0);

    let plan = cli.ok(&["cluster", "remove-node", "3", "--dry-run"]);
    assert!(!plan.lines().any(|line| line.starts_with("planned")), "{plan}");
    accept_loss(&cli, &plan, "planned");

    accept_loss(&cli, &cli.fails(&replace, "").1, "one");
    cli.ok(&replace);
    cluster.restart(3);
    cli.ok(&["cluster", "status", "--wait=2m"]);
    cli.produce_ok(&["one", "--partition", "1"], "new\n");
    assert_eq!(crate::common::sorted(&cli.read("one")), ["kept", "new"]);
}

#[test]
fn orders_that_wait_for_running_nodes_name_the_command_that_ends_the_wait() {
    let cluster = Cluster::start();
    let cli = cluster.cli();
    cli.ok(&["topic", "delete", "t"]);
    create_on(&cli, "u", "1", "1");

    // No replica could lead.
    let hand_over = ["cluster", "drain", "1", "--leaders-only"];
    cli.ok(&["cluster", "cordon", "3"]);
    cli.ok(&recommended(&cli.fails(&hand_over, "").1, "alter"));
    cli.ok(&hand_over);
    cli.ok(&["cluster", "drain", "3", "--leaders-only"]);
    let refusal = cli.fails(&["cluster", "drain", "2", "--leaders-only"], "").1;
    cli.ok(&recommended(&refusal, "--undo"));
    cli.ok(&["cluster", "drain", "2", "--leaders-only"]);
    cli.ok(&["cluster", "drain", "3", "--undo"]);
    let drain = RunningCommand::spawn(&cli, &hand_over);
    cli.ok(&recommended(&drain.waits_because("u-0: only node 2 could take over"), "--undo"));
    drain.ends_with(0);
    cli.ok(&["cluster", "drain", "1", "--undo"]);

    // No node may take a replica.
    let refusal = cli.fails(&["cluster", "replace-node", "1", "--with", "3"], "").1;
    let alter = RunningCommand::spawn(&cli, &["topic", "alter", "u", "--replication", "3"]);
    let line = alter.waits_because("it is cordoned");
    assert_eq!(recommended(&refusal, "uncordon"), recommended(&line, "uncordon"));
    cli.ok(&recommended(&line, "uncordon"));
    alter.ends_with(0);

    // The topic's minimum keeps its last replica on a node that is to leave.
    let refusal = cli.fails(&["cluster", "drain", "3"], "").1;
    assert_says(&refusal, &["1 partition would have fewer replicas"]);
    cli.ok(&recommended(&refusal, "--leaders-only"));
    cli.ok(&["topic", "alter", "u", "--config", "min.insync.replicas=3"]);
    let removal = RunningCommand::spawn(&cli, &recommended(&refusal, "remove-node"));
    let line = removal.waits_because("u-0: no other node can take a replica");
    assert_says(&line, &["(1 replica left)"]);
    cli.ok(&recommended(&line, "alter"));
    removal.ends_with(0);
}

#[test]
fn orders_that_wait_for_a_copy_or_an_absent_node_name_the_command_that_ends_the_wait() {
    let mut cluster = Cluster::start();
    let cli = cluster.cli();
    cli.ok(&["topic", "delete", "t"]);
    cli.ok(&["cluster", "cordon", "2"]);
    cli.ok(&["cluster", "cordon", "3"]);
    // Twice as many partitions as are copied at once, each with more than the limit lets through in the test.
    cli.ok(&["topic", "create", "wide", "--partitions", "32", "--replication", "1"]);
    let records: String = (0..640).map(|key| format!("{key}:{}\n", "x".repeat(2000))).collect();
    cli.produce_ok(&["wide", "--key-separator", ":", "--compression", "none"], &records);
    cli.ok(&["cluster", "uncordon", "2"]);
    cli.ok(&["cluster", "uncordon", "3"]);
    cli.ok(&["cluster", "settings", "set", "replica.copy.bytes.per.second=1000"]);
    let reassign = RunningCommand::spawn(&cli, &["topic", "reassign", "wide", "--to", "2"]);
    cli.ok(&recommended(&reassign.waits_because("other partitions are being copied first"), "settings"));
    reassign.ends_with(0);

    create_on(&cli, "solo", "1", "3");
    cluster.kill(3);
    let reassign = RunningCommand::spawn(&cli, &["topic", "reassign", "wide:0", "--to", "3"]);
    let line = reassign.waits_because("wide-0: node 3 is down");
    wait_for("the list to say so", || cli.json(&["cluster", "moves"])[0]["waits_for"] == "node 3 is down");
    cli.ok(&recommended(&line, "--cancel"));
    reassign.ends_with(1);

    let drain = RunningCommand::spawn(&cli, &["cluster", "drain", "3"]);
    let removal = RunningCommand::spawn(&cli, &["cluster", "remove-node", "3"]);
    let line = removal.waits_because("solo-0: no replica is running");
    assert_eq!(recommended(&drain.waits_because("solo-0"), "elect"), recommended(&line, "elect"));
    accept_loss(&cli, &line, "solo");
    removal.ends_with(0);
}
