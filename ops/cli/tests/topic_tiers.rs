//! Tiered topics in `topic describe`, `topic alter`, the gateway, the metrics and `cluster recover`.

use crate::common::{Cli, Dev, Node, NodeFlags, assert_says, http, ids, partitions, wait_for};
use serde_json::json;

const FAST: &str = "--remote-log-upload-interval-ms 100 --log-retention-check-interval-ms 200";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn commands_gateway_and_metrics_show_both_tiers_and_what_a_change_does() {
    let dev = Dev::start_with(1, &words(&format!("-- {FAST}")));
    let cli = dev.cli();
    cli.ok(&words("topic create t --partitions 1 --config local.retention.ms=1"));
    // Without idempotence, so that the records leave the disk at once.
    cli.produce_ok(&["t", "--acks", "leader"], "a\nb\nc\n");
    assert_eq!(partitions(&cli, "t")[0].get("tier"), None);
    let enabled = cli.ok(&words("topic alter t --config remote.storage.enable=true"));
    assert_says(&enabled, &["now in effect: local.retention.ms=1"]);
    // Commands and the gateway wait only a few seconds for the leader's figures.
    let mut tier = json!(null);
    wait_for("the records to leave the disk", || {
        tier = partitions(&cli, "t")[0]["tier"].clone();
        tier["local_start_offset"] == 3
    });
    wait_for("both tiers in the description", || {
        let text = cli.ok(&words("topic describe t"));
        ["local size", "remote size", "HELD BY"].iter().all(|part| text.contains(part))
    });

    let bytes = tier["remote_bytes"].as_u64().filter(|bytes| *bytes > 0).unwrap();
    let usage = json!({ "remoteBytes": bytes, "backlogBytes": 0, "remoteOnlyRecords": 3 });
    wait_for(&format!("the usage {usage}"), || {
        http::get(&dev.http(1), "/v1/topics/t/usage").json()["tier"] == usage
    });
    let series = format!("strandline_tier_topic_remote_bytes{{topic=\"t\"}} {bytes}\n");
    wait_for(&series, || http::get(&dev.http(1), "/metrics").body.contains(&series));

    let disable = "topic alter t --unset remote.storage.enable";
    let consent = "remote.log.delete.on.disable=true";
    let (_, refusal) = cli.fails(&words("topic alter t --config remote.storage.enable=maybe"), "");
    assert!(!refusal.contains("would lose"), "{refusal}");
    assert_says(&cli.fails(&words(disable), "").1, &["would lose 3 records", consent]);
    assert_eq!(cli.read("t"), "a\nb\nc\n");
    assert_eq!(cli.json(&words(&format!("{disable} --config {consent}")))["deleted_records"], 3);
}

#[test]
fn a_recovered_node_serves_the_records_that_were_uploaded_after_its_death() {
    assert_eq!(records_after_recovery(false), "a\nb\nc\nd\n");
}

#[test]
fn a_recovery_that_ignores_the_bucket_gives_up_the_later_uploads() {
    assert_eq!(records_after_recovery(true), "a\nd\n");
}

/// Recovers a node that has record `a` and has missed the upload of `b` and `c`, writes `d`, and reads all.
fn records_after_recovery(ignores_bucket: bool) -> String {
    let dir = crate::common::tempdir().unwrap();
    let bucket = dir.path().join("bucket").display().to_string();
    let more = [words(FAST), vec!["--remote-log-location", &bucket]].concat();
    let flags: [NodeFlags; 3] = NodeFlags::cluster(dir.path(), &more);
    let [first, second, survivor] = flags.each_ref().map(Node::start);
    let cli = Cli::of(&flags[..2]);
    let alone = Cli::of(&flags[2..]);
    let create = "topic create t --partitions 1 --replication 3 --if-not-exists --config min.insync.replicas=1 \
                  --config remote.storage.enable=true";
    wait_for("the cluster to take a topic", || cli.run(&words(create)).status.success());
    let in_sync = || ids(&partitions(&cli, "t")[0]["isr"]).len() == 3;
    wait_for("three replicas in sync", in_sync);
    cli.produce_ok(&["t"], "a\n");
    // The write also succeeds if a stall has taken the survivor out of the in-sync replicas.
    wait_for("the survivor to have the record", in_sync);
    survivor.kill();
    cli.produce_ok(&["t"], "b\nc\n");
    wait_for("the upload", || partitions(&cli, "t")[0]["tier"]["remote_end_offset"] == 3);
    first.kill();
    second.kill();

    let data = flags[2].dir.to_str().unwrap();
    let config = dir.path().join("node.toml");
    alone.refuses(&["cluster", "recover", "--yes", "--data-dir", data], "", 6, &["--ignore-bucket"]);
    if ignores_bucket {
        let done = alone.json(&["cluster", "recover", "--yes", "--data-dir", data, "--ignore-bucket"]);
        assert_eq!(done["done"], true, "{done}");
    } else {
        std::fs::write(
            &config,
            format!("node.id = 3\ndata.dir = {data:?}\nremote.log.location = {bucket:?}\n"),
        )
        .unwrap();
        let done = alone.json(&["cluster", "recover", "--yes", "--config", config.to_str().unwrap()]);
        assert!(done["objects_added"].as_u64().unwrap() > 0, "{done}");
    }
    let _survivor = Node::start(&flags[2]);
    wait_for("the node to serve", || alone.run(&words("topic describe t")).status.success());
    alone.produce_ok(&["t"], "d\n");
    alone.read("t")
}
