//! Defaults that follow the limits of the process.

use crate::common::{BIN, SingleNode, assert_says, wait_for};
use serde_json::Value;
use std::process::Command;

/// Runs `config check` after a shell command, and returns the keys and standard error.
fn check(shell: &str, flags: &[&str]) -> (Vec<Value>, String) {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("{shell} && exec \"$@\""), "sh", BIN]);
    command.args(["--json", "config", "check", "--node-id", "1", "--data-dir", "data"]).args(flags);
    let output = command.output().expect("strandline runs");
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{errors}");
    (serde_json::from_slice(&output.stdout).expect("a list of keys"), errors)
}

fn shown(keys: &[Value], name: &str) -> String {
    let key = keys.iter().find(|key| key["name"] == name).expect("a key");
    format!("{} {}", key["value"].as_str().unwrap(), key["from"].as_str().unwrap())
}

#[test]
fn defaults_shrink_with_the_memory_and_values_that_are_set_stay() {
    let (keys, errors) = check("true", &["--memory-limit-bytes", "256MiB", "--tail-cache-bytes", "32MiB"]);
    assert!(!errors.contains("memory"), "{errors}");
    assert_eq!(
        shown(&keys, "queued.max.request.bytes"),
        "16777216 fitted to 256 MiB of memory (memory.limit.bytes)"
    );
    assert_eq!(shown(&keys, "tail.cache.bytes"), "33554432 flag --tail-cache-bytes");
    assert_eq!(shown(&keys, "kafka.max.request.bytes"), "104857600 default");
}

#[test]
fn budgets_beyond_the_limits_are_named() {
    let flags = ["--memory-limit-bytes", "256MiB", "--tail-cache-bytes", "1GiB", "--max-connections", "900"];
    let (keys, errors) = check("ulimit -n 256", &flags);
    assert_says(&errors, &["has 256 MiB of memory", "lower tail.cache.bytes (1024 MiB)\n", "allows only 86"]);
    assert_eq!(shown(&keys, "max.connections"), "86 fitted to 256 open files (ulimit -Hn)");
}

#[cfg(target_os = "linux")]
#[test]
fn the_nodes_of_a_development_cluster_share_the_memory() {
    let dev = crate::common::Dev::start(2);
    let variables =
        std::fs::read(format!("/proc/{}/environ", dev.pid(1).expect("it runs"))).expect("a process");
    let variables = String::from_utf8_lossy(&variables);
    let share = variables.split('\0').find_map(|each| each.strip_prefix("STRANDLINE_MEMORY_LIMIT_BYTES="));
    // SAFETY: sysconf takes no pointers.
    let machine = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) * libc::sysconf(libc::_SC_PAGESIZE) };
    assert!(share.expect("a share").parse::<u64>().expect("a number") <= machine as u64 / 2);
}

#[test]
fn a_small_node_says_what_it_chose_and_takes_a_record_larger_than_its_budgets() {
    let node = SingleNode::start(&["--memory-limit-bytes", "128MiB"]);
    wait_for("the line about the budgets", || {
        let log = std::fs::read_to_string(node.flags.dir.with_extension("log")).unwrap_or_default();
        log.contains("fitted to 128 MiB of memory (memory.limit.bytes): tail.cache.bytes=4MiB")
    });
    node.cli.ok(&["topic", "create", "large", "--config", "max.message.bytes=20000000"]);
    let line = format!("{}\n", "x".repeat(9 << 20));
    node.cli.produce_ok(&["large"], &line);
    assert!(node.cli.read("large") == line);
}
