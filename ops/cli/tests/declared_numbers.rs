//! A topic's number reads back as it was declared, and is limited where it is used.

use crate::common::{Cli, SingleNode, assert_says};
use serde_json::json;

/// Returns the declared value of a key, and the value in effect.
fn values(cli: &Cli, topic: &str, key: &str) -> serde_json::Value {
    let described = cli.json(&["topic", "describe", topic]);
    let configs = described["configs"].as_array().unwrap();
    let config = configs.iter().find(|config| config["name"] == key).unwrap();
    json!([config["value"], config["in_effect"]])
}

#[test]
fn a_number_beyond_its_limits_reads_back_as_declared_after_apply_and_after_a_restore() {
    let original = SingleNode::start(&[]);
    let cli = &original.cli;
    let directory = crate::common::tempdir().unwrap();
    let file = directory.path().join("topics.yaml");
    let declaration =
        "topics:\n  - name: t\n    config:\n      max.message.bytes: 100MiB\n      segment.bytes: 100\n";
    std::fs::write(&file, declaration).unwrap();
    cli.ok(&["apply", file.to_str().unwrap()]);
    assert_eq!(values(cli, "t", "max.message.bytes"), json!(["104857600", "62914560"]));
    assert_eq!(values(cli, "t", "segment.bytes"), json!(["100", "4096"]));
    assert_says(&cli.ok(&["topic", "describe", "t"]), &["104857600", "topic, acts as 62914560"]);
    let again = cli.ok(&["apply", file.to_str().unwrap(), "--dry-run"]);
    assert!(!again.contains("max.message.bytes"), "{again}");

    let backup = directory.path().join("backup");
    cli.ok(&["cluster", "backup", backup.to_str().unwrap()]);
    let restored = SingleNode::start(&[]);
    restored.cli.ok(&["cluster", "restore", backup.to_str().unwrap()]);
    assert_eq!(values(&restored.cli, "t", "max.message.bytes"), json!(["104857600", "62914560"]));
}

#[test]
fn writes_follow_the_numbers_in_effect() {
    let single = SingleNode::start(&[]);
    let cli = &single.cli;
    cli.ok(&["topic", "create", "t", "--config=max.message.bytes=1", "--config=min.insync.replicas=5000"]);
    assert_eq!(values(cli, "t", "min.insync.replicas"), json!(["5000", "1"]));
    cli.produce_ok(&["t"], &"x".repeat(500));
    let (_, said) = cli.fails(&["produce", "t", "--compression", "none"], &"x".repeat(2000));
    assert_says(&said, &["max.message.bytes is 1024"]);
}
