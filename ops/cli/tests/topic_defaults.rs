//! Defaults of topics that change while the cluster runs (KIP-226), and their way through backups and mirrors.

use crate::common::{Cli, Dev, SingleNode, wait_for};
use strandline_client::Record;

const DAY_MS: i64 = 86_400_000;
const QUICK_RETENTION: [&str; 2] = ["--log-retention-check-interval-ms", "50"];

fn set(cli: &Cli, settings: &[&str]) {
    cli.ok(&[&["cluster", "settings", "set"], settings].concat());
}

fn unset(cli: &Cli, key: &str) {
    cli.ok(&["cluster", "settings", "unset", key]);
}

fn create(cli: &Cli, topic: &str, more: &[&str]) {
    cli.ok(&[&["topic", "create", topic, "--partitions", "1"], more].concat());
}

/// The value in force, and whether it is a default.
fn config(cli: &Cli, topic: &str, key: &str) -> (String, bool) {
    let described = cli.json(&["topic", "describe", topic]);
    let lists = described.as_object().unwrap().values().filter_map(|field| field.as_array());
    let found = lists.flatten().find(|config| config["name"] == key).unwrap_or_else(|| panic!("{described}"));
    (found["value"].as_str().unwrap().to_owned(), found["default"] == true)
}

/// Writes the record `old` with a timestamp of some days ago.
fn write_old(cli: &Cli, topic: &str, days: i64) {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = crate::common::client_builder().bootstrap(cli.bootstrap.clone()).build().unwrap();
        let timestamp_ms = jiff::Timestamp::now().as_millisecond() - days * DAY_MS;
        let record = Record::to(topic).value("old").timestamp_ms(timestamp_ms);
        client.producer().build().unwrap().send_and_wait(record).await.unwrap();
    });
}

/// A read that retention overtakes fails, and counts as not empty.
fn is_empty(cli: &Cli, topic: &str) -> bool {
    let read = cli.run(&["consume", topic, "--from", "earliest", "--exit-at-end"]);
    read.status.success() && read.stdout.is_empty()
}

/// Waits until a retention check has run, which deletes a record that is older than any limit of these tests.
fn wait_for_retention(cli: &Cli) {
    create(cli, "expiring", &["--config", "retention.ms=1000"]);
    write_old(cli, "expiring", 1000);
    wait_for("a retention check", || is_empty(cli, "expiring"));
    cli.ok(&["topic", "delete", "expiring"]);
}

/// A line that compression does not make smaller than 2 MB.
fn large_line() -> String {
    (0..3_000_000).map(|_| char::from(rand::random_range(b'!'..=b'~'))).chain(['\n']).collect()
}

#[test]
fn existing_topics_follow_the_retention_of_the_cluster_and_return_to_that_of_the_file() {
    let mut node = SingleNode::start(&[&QUICK_RETENTION[..], &["--log-retention-hours", "240"]].concat());
    let cli = node.cli.clone();
    create(&cli, "follows", &[]);
    create(&cli, "own", &["--config", "retention.ms=30d"]);
    for topic in ["follows", "own"] {
        write_old(&cli, topic, 8);
    }
    wait_for_retention(&cli);
    assert_eq!(cli.read("follows"), "old\n");
    set(&cli, &["log.retention.ms=1d"]);
    wait_for("the record to be deleted", || is_empty(&cli, "follows"));
    assert_eq!(cli.read("own"), "old\n");

    // The shorter retention of the file must not apply at a start.
    set(&cli, &["log.retention.ms=-1"]);
    write_old(&cli, "follows", 100);
    node.kill();
    node.start_again();
    wait_for_retention(&cli);
    assert_eq!(cli.read("follows"), "old\n");

    unset(&cli, "log.retention.ms");
    assert_eq!(config(&cli, "follows", "retention.ms"), ((10 * DAY_MS).to_string(), true));
    wait_for("the record to be deleted", || is_empty(&cli, "follows"));
}

#[test]
fn new_topics_get_the_defaults_of_the_cluster_and_wrong_ones_are_refused() {
    let node = SingleNode::start(&[]);
    let cli = &node.cli;
    create(cli, "before", &[]);
    cli.refuses(&["produce", "first-use"], "x\n", 3, &["first-use"]);
    set(cli, &["auto.create.topics.enable=TRUE", "num.partitions=4", "log.flush.mode=os"]);
    cli.produce_ok(&["first-use"], "x\n");
    assert_eq!(cli.json(&["topic", "describe", "first-use"])["partitions"].as_array().unwrap().len(), 4);
    assert_eq!(config(cli, "first-use", "flush").0, "os");
    assert_eq!(config(cli, "before", "flush").0, "ack");

    for (words, says) in [
        (&["log.retention.ms=1d", "--node", "1"][..], "the same on all nodes"),
        (&["log.retention.hours=2"], "set log.retention.ms=2h"),
        (&["retention.ms=5000"], "`log.retention.ms=5000`"),
        (&["log.retention.ms=18446744073709551615"], "too large"),
        (&["log.retention.ms=1d", "min.insync.replicas=0"], "too small"),
    ] {
        let (_, message) = cli.fails(&[&["cluster", "settings", "set"], words].concat(), "");
        assert!(message.contains(says), "{message}");
    }
    assert_eq!(config(cli, "before", "retention.ms").0, (7 * DAY_MS).to_string());
}

#[test]
fn writes_need_the_minimum_of_the_cluster_until_it_is_unset() {
    let dev = Dev::start_with(3, &["--no-restart"]);
    let cli = dev.cli();
    create(&cli, "follows", &[]);
    create(&cli, "own", &["--config", "min.insync.replicas=2"]);
    create(&cli, "pair", &["--replication", "2"]);
    set(&cli, &["min.insync.replicas=3"]);
    create(&cli, "later", &[]);
    wait_for("the default", || config(&cli, "follows", "min.insync.replicas") == ("3".to_owned(), true));
    cli.produce_ok(&["pair"], "the minimum is at most the number of replicas\n");
    dev.kill(3);
    dev.wait_fenced(3);
    for topic in ["follows", "later"] {
        wait_for("a refusal that names the replicas in sync", || {
            let (_, message) = cli.fails(&["produce", topic, "--delivery-timeout", "2s"], "refused\n");
            message.contains("in sync") || message.contains("in-sync")
        });
    }
    cli.produce_ok(&["own"], "kept\n");
    unset(&cli, "min.insync.replicas");
    for topic in ["follows", "later"] {
        cli.produce_ok(&[topic], "kept\n");
        assert_eq!(cli.read(topic), "kept\n");
    }
}

#[test]
fn a_restore_brings_the_defaults_before_the_records_and_spares_other_topics() {
    // A journal file may be smaller than a batch.
    let mut old = SingleNode::start(&["--journal-file-bytes", "1MiB"]);
    let large = large_line();
    create(&old.cli, "t", &[]);
    assert!(!old.cli.produce(&["t"], &large).status.success());
    set(&old.cli, &["log.retention.ms=30d", "message.max.bytes=5MiB"]);
    write_old(&old.cli, "t", 20);
    old.cli.produce_ok(&["t"], &large);
    old.kill();
    old.start_again();
    let directory = crate::common::tempdir().unwrap();
    let path = directory.path().to_str().unwrap();
    old.cli.ok(&["cluster", "backup", path]);
    let restore = |new: &SingleNode| {
        let said = new.cli.json(&["cluster", "restore", path]);
        wait_for_retention(&new.cli);
        assert!(new.cli.read("t") == format!("old\n{large}"));
        said["warnings"].to_string()
    };

    let empty = SingleNode::start(&QUICK_RETENTION);
    assert_eq!(restore(&empty), "[]");
    assert_eq!(config(&empty.cli, "t", "retention.ms"), ((30 * DAY_MS).to_string(), true));

    let used = SingleNode::start(&[&QUICK_RETENTION[..], &["--log-retention-ms", "-1"]].concat());
    create(&used.cli, "other", &[]);
    write_old(&used.cli, "other", 100);
    assert!(restore(&used).contains("could delete records of topic other"));
    assert_eq!(used.cli.read("other"), "old\n");

    // As if the records had outgrown both limits since the backup.
    let file = directory.path().join("manifest.json");
    let mut manifest: serde_json::Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    manifest["topics"][0]["configs"] = serde_json::json!({"retention.ms": "1", "retention.bytes": "1"});
    std::fs::write(file, manifest.to_string()).unwrap();
    empty.cli.ok(&["topic", "delete", "t"]);
    let said = restore(&empty);
    assert!(
        said.contains("--config retention.ms=1 t") && said.contains("--config retention.bytes=1 t"),
        "{said}"
    );
    assert_eq!(config(&empty.cli, "t", "retention.ms").0.parse::<i64>().unwrap() / DAY_MS, 21);
}

#[test]
fn a_mirrored_topic_keeps_its_records_as_long_as_the_default_of_its_source_did() {
    let east = Dev::start(1);
    let west = Dev::start_with(1, &[&["--"], &QUICK_RETENTION[..]].concat());
    let east = east.cli();
    let west = west.cli();
    create(&east, "t", &[]);
    set(&east, &["log.retention.ms=30d"]);
    write_old(&east, "t", 20);
    west.ok(&["mirror", "start", "--from", &east.bootstrap]);
    set(&east, &["log.retention.ms=60d"]);
    wait_for("the copy to follow", || config(&west, "t", "retention.ms").0 == (60 * DAY_MS).to_string());
    wait_for("the record", || west.read("t") == "old\n");
    west.ok(&["mirror", "promote", "--yes"]);
    wait_for_retention(&west);
    assert_eq!(west.read("t"), "old\n");
}
