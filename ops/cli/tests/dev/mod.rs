//! `strandline dev` in containers and test suites: addresses, free ports, and what is left when it ends.

mod default_address;
mod faults;

use crate::common::{BIN, Cli, Process, free_ports, http, process_state, signal, wait_for};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

/// `strandline dev --json` with these flags.
fn dev(flags: &str) -> Command {
    let mut command = Command::new(BIN);
    command.args(["dev", "--json"]).args(flags.split_whitespace());
    command
}

fn spawn(mut command: Command) -> Process {
    Process(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts"))
}

/// Reads the output up to the line of this event, and closes it as a careless test suite would.
fn event(process: &mut Process, name: &str) -> Value {
    let lines = BufReader::new(process.0.stdout.take().expect("piped")).lines();
    let mut events = lines.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
    events.find(|event| event["event"] == name).expect("it ended before the event")
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text"))
}

fn runs(pid: &Value) -> bool {
    process_state(pid.as_i64().expect("a pid") as i32).is_some_and(|state| state != 'Z')
}

fn wait_until_gone(ready: &Value) {
    wait_for("the node to end", || !runs(&ready["nodes"][0]["pid"]));
    wait_for("the directory to be removed", || !Path::new(text(&ready["data_dir"])).exists());
}

#[test]
fn ten_clusters_run_side_by_side_and_leave_nothing_behind() {
    let flags = "--nodes 1 --free-ports --temporary --faults --stop-with stdin";
    let mut clusters: Vec<Process> = (0..10).map(|_| spawn(dev(flags))).collect();
    let ready: Vec<Value> = clusters.iter_mut().map(|cluster| event(cluster, "ready")).collect();
    let cli = |ready: &Value| Cli { bootstrap: text(&ready["bootstrap"]).to_owned() };
    for (number, ready) in ready.iter().enumerate() {
        cli(ready).ok(&["topic", "create", "t"]);
        cli(ready).produce_ok(&["t"], &format!("{number}\n"));
    }
    let ports = ready
        .iter()
        .flat_map(|ready| ["grpc", "peer", "kafka", "http"].map(|port| text(&ready["nodes"][0][port])));
    assert_eq!(ports.collect::<BTreeSet<_>>().len(), 40);
    for (number, (ready, mut cluster)) in ready.iter().zip(clusters).enumerate() {
        assert_eq!(cli(ready).read("t"), format!("{number}\n"));
        drop(cluster.0.stdin.take());
        assert!(cluster.0.wait().unwrap().success());
        assert!(!runs(&ready["nodes"][0]["pid"]) && !Path::new(text(&ready["data_dir"])).exists());
    }
}

#[test]
fn a_node_keeps_its_free_ports_over_a_restart_and_a_killed_dev_leaves_nothing() {
    let mut cluster = spawn(dev("--nodes 1 --free-ports --temporary --restart-after 10ms"));
    let ready = event(&mut cluster, "ready");
    let node = &ready["nodes"][0];
    let cli = Cli { bootstrap: text(&ready["bootstrap"]).to_owned() };
    assert_eq!(ready["faults"], Value::Null, "faults are off unless asked for");
    assert_eq!(http::post(text(&node["http"]), "/v1/faults", r#"{"fault":"kill","target":1}"#).status, 404);
    cli.ok(&["topic", "create", "t"]);
    signal(node["pid"].as_i64().unwrap() as i32, libc::SIGKILL);
    wait_for("the node to end", || !runs(&node["pid"]));
    wait_for("the node to be back", || cli.run(&["topic", "describe", "t"]).status.success());
    wait_for("its Kafka port", || TcpStream::connect(text(&ready["kafka"])).is_ok());
    drop(cluster);
    wait_until_gone(&ready);
    wait_for("the second process to end", || TcpStream::connect(text(&ready["kafka"])).is_err());
}

#[test]
fn the_cluster_ends_with_its_parent_on_request() {
    let mut shell = Command::new("sh");
    shell.args([
        "-c",
        r#""$0" dev --json --nodes 1 --free-ports --temporary --stop-with parent & wait"#,
        BIN,
    ]);
    let mut parent = spawn(shell);
    let ready = event(&mut parent, "ready");
    drop(parent);
    wait_until_gone(&ready);
}

#[test]
fn as_process_1_it_reaps_orphans_and_stops_at_sigterm() {
    let unshare = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--pid", "--kill-child", "--mount-proc", "sh", "-c", script, BIN]);
        command
    };
    if !unshare("true").status().is_ok_and(|status| status.success()) {
        return crate::skip::note("it needs unshare and user namespaces");
    }
    let mut container =
        spawn(unshare(r#"sleep 600 & exec "$0" dev --json --nodes 1 --free-ports --temporary"#));
    let ready = event(&mut container, "ready");
    let children = |parent: i32| -> Vec<i32> {
        let has_parent = |pid: &i32| {
            let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            status.contains(&format!("PPid:\t{parent}\n"))
        };
        let entries = std::fs::read_dir("/proc").unwrap().flatten();
        entries
            .filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok())
            .filter(has_parent)
            .collect()
    };
    let first = children(container.0.id() as i32)[0];
    let is_sleep = |pid: &i32| std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap() == "sleep\n";
    let orphan = children(first).into_iter().find(is_sleep).unwrap();
    signal(orphan, libc::SIGKILL);
    wait_for("the orphan to be reaped", || !children(first).contains(&orphan));
    signal(first, libc::SIGTERM);
    assert!(container.0.wait().unwrap().success());
    assert!(!Path::new(text(&ready["data_dir"])).exists());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs 127.0.0.2")]
fn clients_get_the_host_and_the_names_that_were_asked_for() {
    let volume = crate::common::tempdir().unwrap();
    let kafka = format!("127.0.0.3:{}", free_ports(1));
    std::fs::create_dir(volume.path().join("lost+found")).unwrap();
    // The advertised name works only outside, as behind a port mapping.
    let mut command = dev("--nodes 1 --free-ports --host 127.0.0.2 --advertise-host broker.invalid");
    command.args(["--", "--listen-kafka", &kafka]).env("STRANDLINE_DATA_DIR", volume.path());
    command.env("STRANDLINE_ADVERTISE_KAFKA", "outside.invalid:19092");
    let mut cluster = spawn(command);
    let ready = event(&mut cluster, "ready");
    assert!(volume.path().join("node-1/meta").exists());
    assert!(text(&ready["nodes"][0]["peer"]).starts_with("127.0.0.1:"));
    let port = text(&ready["bootstrap"]).strip_prefix("broker.invalid:").unwrap();
    assert!(TcpStream::connect(format!("127.0.0.1:{port}")).is_err());
    wait_for("the Kafka port", || TcpStream::connect(&kafka).is_ok());
    let status =
        http::get(&text(&ready["nodes"][0]["http"]).replace("broker.invalid", "127.0.0.2"), "/healthz");
    assert_eq!(status.status, 200);
    assert_eq!(ready["kafka"], "outside.invalid:19092");
}

#[test]
fn an_address_that_cannot_take_effect_is_refused() {
    for (flags, says) in [
        ("--nodes 3", "STRANDLINE_ADVERTISE_KAFKA: advertise.kafka is for one node"),
        ("--nodes 1 --host broker", "a name belongs to --advertise-host"),
        ("--nodes 1 --advertise-host broker:9092", "without a scheme or a port"),
        ("--nodes 1 -- --node-id 5", "node.id cannot be set"),
    ] {
        let mut command = dev(&format!("--free-ports --temporary --stop-with stdin {flags}"));
        let output =
            command.env("STRANDLINE_ADVERTISE_KAFKA", "broker:9092").stdin(Stdio::null()).output().unwrap();
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && message.contains(says), "{flags}: {message}");
    }
}

#[test]
fn the_manual_shows_the_fixtures_as_they_are() {
    let ops = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let page = std::fs::read_to_string(ops.join("docs/develop/testing.md")).unwrap();
    let blocks: Vec<&str> = page.split("`ops/tests/fixtures/").skip(1).collect();
    assert_eq!(blocks.len(), 4, "three fixtures, and a test with the fixture of the wheel");
    // The others are only named.
    let listed: Vec<&str> = blocks.into_iter().filter(|block| block.contains("`:\n\n```")).collect();
    assert_eq!(listed.len(), 1, "the test for pytest");
    for block in listed {
        let file = block.split_once('`').unwrap().0;
        let shown = block.split("```").nth(1).unwrap().split_once('\n').unwrap().1;
        assert_eq!(shown, std::fs::read_to_string(ops.join("tests/fixtures").join(file)).unwrap(), "{file}");
    }
}
