//! Commands that name no cluster, while nothing responds at the default address.

use super::{event, runs, spawn};
use crate::common::{PrivateNetwork, assert_says, signal, wait_for};

/// Runs a command, and returns its exit code and standard error.
fn run(network: &PrivateNetwork, arguments: &str) -> (Option<i32>, String) {
    let output = network.program(arguments).output().expect("it runs");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn a_command_without_an_address_finds_the_cluster_while_node_1_is_down() {
    let Some(network) = PrivateNetwork::create() else { return };
    let mut cluster = spawn(network.program("dev --json --temporary --no-restart"));
    let ready = event(&mut cluster, "ready");
    let (code, said) = run(&network, "topic create t --partitions 1 --replication 3");
    assert_eq!(code, Some(0), "{said}");

    let pid = &ready["nodes"][0]["pid"];
    signal(pid.as_i64().expect("a pid") as i32, libc::SIGKILL);
    wait_for("node 1 to end", || !runs(pid));
    wait_for("another node to respond", || run(&network, "topic describe t --timeout 10s").0 == Some(0));

    let (code, said) = run(&network, "topic describe t --timeout 1s --bootstrap 127.0.0.1:7070");
    assert_eq!(code, Some(4), "an address that was given has no substitute: {said}");
}

#[test]
fn a_command_without_an_address_does_not_use_another_cluster_on_the_next_port() {
    let Some(network) = PrivateNetwork::create() else { return };
    let mut other = spawn(network.program("dev --json --temporary --nodes 1 --grpc-port 7071"));
    event(&mut other, "ready");

    let (code, said) = run(&network, "topic create t --timeout 3s");
    assert_eq!(code, Some(4), "{said}");
    assert_says(&said, &["cannot connect to the cluster at 127.0.0.1:7070: ", "strandline dev"]);
    assert!(!said.contains("7071"), "{said}");

    let (code, said) = run(&network, "topic create t --bootstrap 127.0.0.1:7071");
    assert_eq!(code, Some(0), "the other cluster has not got the topic before: {said}");
}
