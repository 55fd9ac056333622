//! `produce` and `consume` when they are interrupted, when the other end of a pipe stalls, and when their topic
//! changes.

use crate::common::{Cli, Dev, SingleNode, signal, wait_for};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::os::fd::AsRawFd;
use std::process::{Child, Output, Stdio};
use std::time::{Duration, Instant};

fn start(cli: &Cli, args: &[&str]) -> Child {
    let mut command = cli.command(args);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().expect("strandline runs")
}

/// Waits for the end of a command, and kills it if it hangs.
fn end(mut child: Child) -> Output {
    let deadline = Instant::now() + crate::common::GUARD;
    while child.try_wait().expect("it can be waited for").is_none() {
        if Instant::now() > deadline {
            child.kill().expect("it can be killed");
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    child.wait_with_output().expect("its output can be read")
}

/// Sends two signals, of which the second ends all waiting.
fn interrupt_twice(child: &Child) {
    signal(child.id() as i32, libc::SIGTERM);
    std::thread::sleep(Duration::from_secs(1));
    signal(child.id() as i32, libc::SIGTERM);
}

/// Waits until a command can write no more, because nobody reads its output.
fn wait_for_full_pipe(child: &Child) {
    let pipe = child.stdout.as_ref().unwrap().as_raw_fd();
    wait_for("the pipe to be full", || {
        let mut waiting: libc::c_int = 0;
        // SAFETY: the descriptor is open, and the call writes one integer.
        assert_eq!(unsafe { libc::ioctl(pipe, libc::FIONREAD, &raw mut waiting) }, 0);
        waiting > 60_000
    });
}

fn error(output: &Output) -> Value {
    let text = String::from_utf8_lossy(&output.stderr);
    serde_json::from_str::<Value>(&text).unwrap_or_else(|_| panic!("{text}"))["error"].clone()
}

fn end_offset(cli: &Cli, partition: usize) -> u64 {
    cli.json(&["topic", "describe", "t"])["partitions"][partition]["high_watermark"].as_u64().unwrap_or(0)
}

#[test]
fn an_interrupted_produce_says_how_much_was_written() {
    let single = SingleNode::start(&[]);
    single.cli.ok(&["topic", "create", "t", "--partitions", "1"]);
    let mut child = start(&single.cli, &["--json", "produce", "t"]);
    let mut input = child.stdin.take().unwrap();
    let feeder = std::thread::spawn(move || while input.write_all(&b"line\n".repeat(1000)).is_ok() {});
    wait_for("the first records", || end_offset(&single.cli, 0) > 0);
    signal(child.id() as i32, libc::SIGTERM);
    let output = end(child);
    feeder.join().unwrap();
    let error = error(&output);
    let summary = serde_json::from_slice::<Value>(&output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(130), "{error}");
    assert!(error["message"].as_str().unwrap().contains("including lines that were already read"), "{error}");
    assert_eq!((&summary["failed"], &summary["unknown"]), (&json!(0), &json!(0)), "{summary}");
    assert_eq!(summary["records"], end_offset(&single.cli, 0), "{summary}");
}

#[test]
fn an_interrupted_produce_does_not_wait_for_a_cluster_that_stalls() {
    let dev = Dev::start_with(1, &["--no-restart"]);
    let cli = dev.cli();
    cli.ok(&["topic", "create", "t", "--partitions", "1"]);
    let mut child = start(&cli, &["--json", "produce", "t"]);
    let mut input = child.stdin.take().unwrap();
    input.write_all(b"first\n").unwrap();
    wait_for("the first record", || end_offset(&cli, 0) == 1);
    let node = dev.pid(1).unwrap();
    signal(node, libc::SIGSTOP);
    // More blocks of lines than the command lets wait for a result.
    for _ in 0..2000 {
        input.write_all(b"line\n").unwrap();
        std::thread::sleep(Duration::from_micros(200));
    }
    interrupt_twice(&child);
    let output = end(child);
    signal(node, libc::SIGCONT);
    let error = error(&output);
    let summary = serde_json::from_slice::<Value>(&output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(5), "{error}");
    assert!(error["message"].as_str().unwrap().contains("interrupted by SIGTERM"), "{error}");
    let [failed, unknown] = ["failed", "unknown"].map(|name| summary[name].as_u64().unwrap());
    assert!(summary["records"] == 1 && unknown > 0 && failed + unknown > 1000, "{summary}");
}

#[test]
fn consume_can_be_interrupted_while_nobody_reads_its_output() {
    let single = SingleNode::start(&[]);
    single.cli.ok(&["topic", "create", "t", "--partitions", "1"]);
    single.cli.produce_ok(&["t"], &format!("{}\n", "x".repeat(99)).repeat(10_000));
    let child = start(&single.cli, &["consume", "t"]);
    wait_for_full_pipe(&child);
    interrupt_twice(&child);
    let output = end(child);
    let message = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(130), "{message}");
    assert!(message.contains("the reader of the output took no records"), "{message}");
}

#[test]
fn consume_ends_at_the_end_although_another_partition_grows() {
    let single = SingleNode::start(&[]);
    // Without waiting for the disk, there is no pause between the new records.
    single.cli.ok(&["topic", "create", "t", "--partitions", "2", "--config", "flush=os"]);
    single.cli.produce_ok(&["t", "--partition", "0"], "old\n");
    let mut busy = start(&single.cli, &["produce", "t", "--partition", "1"]);
    let mut input = busy.stdin.take().unwrap();
    let feeder = std::thread::spawn(move || {
        while input.write_all(b"new\n").is_ok() {
            std::thread::sleep(Duration::from_millis(1));
        }
    });
    wait_for("the first records", || end_offset(&single.cli, 1) > 0);
    // Nothing is left to read in partition 0, so no record shows that its end is reached.
    let output = end(start(&single.cli, &["consume", "t", "--from", "latest", "--exit-at-end"]));
    signal(busy.id() as i32, libc::SIGTERM);
    end(busy);
    feeder.join().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn consume_fails_when_its_topic_is_deleted_and_created_again() {
    let single = SingleNode::start(&[]);
    let create = ["topic", "create", "t", "--partitions", "1"];
    single.cli.ok(&create);
    single.cli.produce_ok(&["t"], "old\n");
    let mut child = start(&single.cli, &["consume", "t"]);
    let mut lines = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    lines.read_line(&mut line).unwrap();
    assert_eq!(line, "old\n");
    single.cli.ok(&["topic", "delete", "t"]);
    single.cli.ok(&create);
    single.cli.produce_ok(&["t"], "new\n");
    let output = end(child);
    let message = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{message}");
}

#[test]
fn a_group_member_that_reads_to_the_end_fails_when_its_topic_is_deleted_and_created_again() {
    let single = SingleNode::start(&[]);
    let create = ["topic", "create", "t", "--partitions", "1", "--config", "flush=os"];
    single.cli.ok(&create);
    // Twice as much as the command reads in advance.
    single.cli.produce_ok(&["t"], &format!("{}\n", "x".repeat(4095)).repeat(8192));
    let mut child = start(&single.cli, &["consume", "t", "--group", "g", "--exit-at-end"]);
    wait_for_full_pipe(&child);
    single.cli.ok(&["topic", "delete", "t"]);
    single.cli.ok(&create);
    let mut lines = child.stdout.take().unwrap();
    let reader = std::thread::spawn(move || std::io::copy(&mut lines, &mut std::io::sink()));
    let output = end(child);
    reader.join().unwrap().unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{message}");
    assert!(message.contains("was deleted and created again"), "{message}");
}

#[test]
fn consume_of_an_idle_topic_ends_with_its_reader_and_leaves_its_group() {
    let single = SingleNode::start(&["--group-initial-rebalance-delay-ms", "0"]);
    single.cli.ok(&["topic", "create", "t", "--partitions", "1"]);
    single.cli.produce_ok(&["t"], "a\n");
    let mut child = start(&single.cli, &["consume", "t", "--group", "g"]);
    let mut line = String::new();
    BufReader::new(child.stdout.take().expect("it is piped")).read_line(&mut line).expect("a record");
    assert_eq!(line, "a\n");
    assert_eq!(end(child).status.code(), Some(0));
    let group = single.cli.json(&["group", "describe", "g"]);
    assert!(group["members"] == json!([]) && group["partitions"][0]["committed"] == 1, "{group}");
}
