//! A backup of a cluster in use, restored into another cluster.

use crate::access::{ADMIN_PASSWORD, SecuredNode};
use crate::common::{Dev, SingleNode, assert_says, wait_for};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_client::{
    Client, Compression, ConsumerRecord, NewTopic, OffsetAndMetadata, OffsetSpec, Quota, QuotaName,
    ReadOptions, Record, TopicPartition,
};

const TOPICS: [(&str, i32); 4] = [("orders", 3), ("payments", 1), ("state", 1), ("trimmed", 2)];

fn client(bootstrap: &str) -> Client {
    crate::common::client_builder()
        .bootstrap(bootstrap)
        .operation_timeout(Duration::from_secs(60))
        .build()
        .unwrap()
}

/// The records of a partition with offsets below `end`. Leader epochs differ between clusters.
async fn records(client: &Client, tp: &TopicPartition, end: i64) -> Vec<ConsumerRecord> {
    let mut found = Vec::new();
    let mut from = OffsetSpec::Earliest;
    loop {
        let page = client.read(tp, from, ReadOptions::default()).await.unwrap();
        let below = page.records.into_iter().filter(|record| record.offset < end);
        found.extend(below.map(|record| ConsumerRecord { leader_epoch: 0, ..record }));
        if page.next_offset >= end.min(page.high_watermark) {
            return found;
        }
        from = OffsetSpec::Offset(page.next_offset);
    }
}

/// Last record of each key.
fn last_of_each_key(records: &[ConsumerRecord]) -> BTreeMap<Vec<u8>, &ConsumerRecord> {
    records.iter().map(|record| (record.key.as_ref().unwrap().to_vec(), record)).collect()
}

fn read_manifest(directory: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(directory.join("manifest.json")).unwrap()).unwrap()
}

/// Log start offset and end of each partition, as the manifest says.
fn bounds(manifest: &Value) -> BTreeMap<TopicPartition, (i64, i64)> {
    let mut bounds = BTreeMap::new();
    for topic in manifest["topics"].as_array().unwrap() {
        for (number, partition) in topic["partitions"].as_array().unwrap().iter().enumerate() {
            let tp = TopicPartition::new(topic["name"].as_str().unwrap(), number as i32);
            bounds.insert(tp, (partition["start"].as_i64().unwrap(), partition["end"].as_i64().unwrap()));
        }
    }
    bounds
}

async fn fill(client: &Client) {
    let admin = client.admin();
    let topic = |name: &str, partitions| NewTopic::new(name).partitions(partitions).replication_factor(3);
    admin.create_topic(topic("orders", 3).config("retention.ms", "-1")).await.unwrap();
    admin.create_topic(topic("payments", 1).config("dedup.key", "key")).await.unwrap();
    admin.create_topic(topic("trimmed", 2)).await.unwrap();
    let compacted = topic("state", 1)
        .config("cleanup.policy", "compact")
        .config("min.cleanable.dirty.ratio", "0.01")
        .config("delete.retention.ms", "0")
        .config("segment.bytes", "8192");
    admin.create_topic(compacted).await.unwrap();

    let producer = client.producer().compression(Compression::Zstd).batch_bytes(1024).build().unwrap();
    let send = async |record: Record| drop(producer.send(record).await.unwrap());
    for n in 0..3000 {
        let value = format!("value {n}");
        send(Record::to("state").key(format!("key {}", n % 20)).value(value.clone())).await;
        if n < 300 {
            let order = Record::to("orders").key(format!("customer {}", n % 7)).value(value.clone());
            send(order.header("n", n.to_string()).timestamp_ms(1_700_000_000_000 + n)).await;
            send(Record::to("trimmed").partition((n % 2) as i32).value(value)).await;
        }
    }
    send(Record::to("payments").key("a").value("1")).await;
    producer.close().await.unwrap();
    admin.delete_records(&TopicPartition::new("trimmed", 0), Some(77)).await.unwrap();
    admin.delete_records(&TopicPartition::new("trimmed", 1), None).await.unwrap();
    let committed = OffsetAndMetadata { metadata: "note".to_owned(), ..OffsetAndMetadata::new(17) };
    let offsets = BTreeMap::from([
        (TopicPartition::new("orders", 1), committed),
        (TopicPartition::new("trimmed", 0), OffsetAndMetadata::new(100)),
    ]);
    admin.set_group_offsets("billing", offsets).await.unwrap();
    admin.set_quota(&quota()).await.unwrap();
}

fn quota() -> Quota {
    Quota {
        user: Some(QuotaName::Default),
        client_id: Some(QuotaName::Named("importer".to_owned())),
        limits: BTreeMap::from([("producer_byte_rate".to_owned(), 1 << 30)]),
    }
}

/// Checks that all partitions have the bounds and records of the backup.
async fn compare(
    client: &Client,
    expected: &BTreeMap<TopicPartition, Vec<ConsumerRecord>>,
    manifest: &Value,
) {
    for (tp, (start, end)) in bounds(manifest) {
        for (spec, offset) in [(OffsetSpec::Earliest, start), (OffsetSpec::Latest, end)] {
            let found = client.admin().list_offsets([(tp.clone(), spec)]).await.unwrap();
            assert_eq!(found[&tp].offset, Some(offset), "{tp} {spec:?}");
        }
        let found = records(client, &tp, end).await;
        if &*tp.topic == "state" {
            // Written and compacted during the backup; compaction continues in both clusters.
            let last = last_of_each_key(&found);
            assert_eq!(last.len(), 20);
            for record in last.values() {
                assert!(record.offset >= 2980, "{record:?}");
                assert_eq!(record.value.as_deref(), Some(format!("value {}", record.offset).as_bytes()));
            }
        } else {
            assert!(found == expected[&tp], "{tp}: {} and {} records", found.len(), expected[&tp].len());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_has_the_same_records_offsets_and_configuration() {
    let flags = ["--", "--log-cleaner-backoff-ms", "50", "--log-retention-check-interval-ms", "50"];
    let old = Dev::start_with(3, &flags);
    let from = client(&old.bootstrap());
    fill(&from).await;
    let state = TopicPartition::new("state", 0);
    let mut compacted = false;
    for _ in 0..600 {
        compacted = records(&from, &state, i64::MAX).await.len() < 2000;
        if compacted {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(compacted, "compaction has removed records");

    // A producer writes all the time.
    let stop = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn({
        let client = from.clone();
        let stop = stop.clone();
        async move {
            let producer = client.producer().linger(Duration::ZERO).build().unwrap();
            for n in (3000..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                producer.send_and_wait(Record::to("orders").value("meanwhile")).await.unwrap();
                let update = Record::to("state").key(format!("key {}", n % 20)).value(format!("value {n}"));
                producer.send_and_wait(update).await.unwrap();
            }
            producer.close().await.unwrap();
        }
    });
    let acknowledged = from.producer().build().unwrap();
    let last = Record::to("orders").partition(2).value("the last before the backup");
    let last = acknowledged.send_and_wait(last).await.unwrap().offset.unwrap();
    acknowledged.close().await.unwrap();
    let directory = crate::common::tempdir().unwrap();
    let backup = directory.path().join("backup");
    let path = backup.to_str().unwrap();
    let said = old.cli().json(&["cluster", "backup", path]);
    stop.store(true, Ordering::Relaxed);
    writer.await.unwrap();
    let copied = ["topics", "groups", "quotas"].map(|name| said[name].as_u64());
    assert_eq!(copied, [Some(4), Some(1), Some(1)], "{said}");
    let warnings = said["warnings"].as_array().unwrap();
    assert!(warnings.len() == 1 && warnings[0].as_str().unwrap().contains("topic state took"), "{said}");
    old.cli().refuses(&["cluster", "backup", path], "", 2, &["is not empty"]);

    let manifest = read_manifest(&backup);
    let ends = bounds(&manifest);
    let names: BTreeSet<&str> = ends.keys().map(|tp| &*tp.topic).collect();
    assert_eq!(names, BTreeSet::from(TOPICS.map(|(name, _)| name)));
    assert!(ends[&TopicPartition::new("orders", 2)].1 > last, "an acknowledged record is in the backup");
    assert_eq!(ends[&TopicPartition::new("trimmed", 0)], (77, 150));
    assert_eq!(ends[&TopicPartition::new("trimmed", 1)], (150, 150));
    let mut expected = BTreeMap::new();
    for (tp, (_, end)) in &ends {
        expected.insert(tp.clone(), records(&from, tp, *end).await);
    }
    let mut configs = BTreeMap::new();
    for (name, partitions) in TOPICS {
        let topic = from.admin().describe_topic(name).await.unwrap();
        assert_eq!(topic.partitions.len() as i32, partitions);
        configs.insert(name, topic.configs);
    }
    old.cli().refuses(&["cluster", "restore", path], "", 6, &["exists; nothing was restored"]);

    // A node that is cut off shows the topics that it knows, but not for a backup.
    for node in [2, 3] {
        old.kill(node);
    }
    let cut_off =
        crate::common::client_builder().bootstrap(old.bootstrap()).operation_timeout(Duration::from_secs(1));
    let cut_off = cut_off.build().unwrap().admin();
    let listed = async {
        loop {
            if let Ok(topics) = cut_off.list_topics().await {
                return topics;
            }
        }
    };
    assert_eq!(tokio::time::timeout(crate::common::GUARD, listed).await.unwrap().len(), TOPICS.len());
    cut_off.list_confirmed_topics().await.unwrap_err();
    drop(old);

    let new = Dev::start_with(3, &flags);
    let to = client(&new.bootstrap());
    let said = new.cli().json(&["cluster", "restore", path]);
    assert_eq!(said["warnings"], serde_json::json!([]), "{said}");
    compare(&to, &expected, &manifest).await;
    for (name, configs) in &configs {
        assert_eq!(to.admin().describe_topic(name).await.unwrap().configs, *configs, "{name}");
    }
    let offsets = to.admin().group_offsets("billing").await.unwrap();
    let offsets: Vec<_> = offsets
        .iter()
        .map(|(tp, committed)| {
            (tp.to_string(), committed.position.offset, committed.position.metadata.as_str())
        })
        .collect();
    assert_eq!(offsets, [("orders-1".to_owned(), 17, "note"), ("trimmed-0".to_owned(), 100, "")]);
    assert_eq!(to.admin().quotas().await.unwrap(), [quota()]);

    // The followers have the same, and new records follow the old ones.
    new.wait_in_sync();
    let pid = new.kill(1);
    compare(&to, &expected, &manifest).await;
    let producer = to.producer().build().unwrap();
    for (tp, (_, end)) in ends.iter().filter(|(tp, _)| &*tp.topic != "payments") {
        let record = Record::to(tp.topic.clone()).partition(tp.partition).key("new").value("new");
        assert_eq!(producer.send_and_wait(record).await.unwrap().offset, Some(*end), "{tp}");
    }
    let again = producer.send_and_wait(Record::to("payments").key("a").value("2")).await.unwrap();
    assert!(again.key_deduplicated() && again.offset == Some(0), "{again:?}");
    producer.close().await.unwrap();
    new.wait_restarted(1, pid);
    drop(new);

    refusals(&backup, &manifest);
}

#[test]
fn a_backup_of_all_topics_needs_the_permission_to_see_all() {
    let cluster = SecuredNode::start();
    cluster.admin(&["topic", "create", "orders"]);
    cluster.admin(&["topic", "create", "secret"]);
    cluster.add_user("alice", "x");
    cluster.admin(&["acl", "add", "--user", "alice", "--cluster", "--allow", "describe,describe-configs"]);
    cluster.admin(&["acl", "add", "--user", "alice", "--topic", "orders", "--allow", "read"]);
    let directory = crate::common::tempdir().unwrap();
    let backup = ["cluster", "backup", directory.path().to_str().unwrap()];
    cluster.refuses("alice", "x", &backup, 6, &["may see only 1 of 2 topics", "--topic '*' --allow read"]);
    let said = cluster.ok_as("alice", "x", &[&["--json"], &backup[..], &["--topic", "orders"]].concat());
    assert!(said.contains("lacks the default retention of 1 topic,"), "{said}");
}

#[test]
fn users_log_in_after_a_restore_with_their_rules_and_the_settings_are_back() {
    let old = SecuredNode::start();
    old.admin(&["topic", "create", "orders"]);
    old.add_user("alice", "of alice");
    old.add_user("bob", "old one");
    old.admin(&["acl", "add", "--user", "alice", "--cluster", "--allow", "describe,describe-configs"]);
    old.admin(&["acl", "add", "--user", "alice", "--topic", "*", "--allow", "read,describe-configs"]);
    old.admin(&[
        "cluster",
        "settings",
        "set",
        "replica.replace.after.ms=4h",
        "replica.copy.bytes.per.second=1MiB",
    ]);
    old.admin(&["cluster", "suspend-replacement"]);
    let directory = crate::common::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let passwords = |name: &str| directory.path().join(name).join("passwords.json");

    let says = ["the backup has no passwords", "the backup is incomplete"];
    old.refuses("alice", "of alice", &["cluster", "backup", &path("of-alice")], 8, &says);
    assert!(!passwords("of-alice").exists());
    old.admin(&["cluster", "backup", &path("without"), "--no-passwords"]);
    assert!(!passwords("without").exists());
    old.admin(&["cluster", "backup", &path("whole")]);
    assert_eq!(std::fs::metadata(passwords("whole")).unwrap().permissions().mode() & 0o777, 0o600);
    let text = std::fs::read_to_string(passwords("whole")).unwrap();
    assert!(text.contains("alice") && !text.contains("__cluster_secret"));
    assert!(old.log().lines().any(|line| line.contains("ExportUsers") && line.contains("User:admin")));
    drop(old);

    let new = SecuredNode::start();
    new.add_user("bob", "new one");
    new.admin(&["cluster", "settings", "set", "replica.copy.bytes.per.second=2MiB"]);
    let said = new.admin(&["--json", "cluster", "restore", &path("without")]);
    assert!(said.contains("1 user could not be restored") && said.contains("add alice with"), "{said}");
    let partial = ["cluster", "restore", &path("of-alice")];
    new.refuses("admin", ADMIN_PASSWORD, &partial, 8, &["without the permission to read all users"]);
    std::fs::remove_file(passwords("whole")).unwrap();
    let restore = ["cluster", "restore", &path("whole")];
    new.refuses("admin", ADMIN_PASSWORD, &restore, 1, &["passwords.json", "--no-passwords"]);
    std::fs::write(passwords("whole"), text).unwrap();
    new.admin(&restore);
    assert!(new.ok_as("alice", "of alice", &["topic", "list"]).contains("orders"));
    new.ok_as("bob", "new one", &["topic", "list"]);
    let settings: Value =
        serde_json::from_str(&new.admin(&["--json", "cluster", "settings", "list"])).unwrap();
    let values: Vec<&Value> = settings.as_array().unwrap().iter().map(|setting| &setting["value"]).collect();
    assert_eq!(values, ["2MiB", "4h"], "the cluster's own value stays, and no suspension is restored");
}

/// Regression test: a topic that was deleted while it was copied cost the whole backup.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_is_deleted_during_a_backup_is_left_out() {
    let single = SingleNode::start(&[]);
    for topic in ["kept", "scratch"] {
        single.cli.ok(&["topic", "create", topic, "--partitions", "1"]);
    }
    single.cli.produce_ok(&["scratch"], &format!("{}\n", "x".repeat(100_000)).repeat(100));
    // The copy takes as long as this quota holds.
    let admin = client(&single.cli.bootstrap).admin();
    let limits = BTreeMap::from([("consumer_byte_rate".to_owned(), 50_000)]);
    admin.set_quota(&Quota { user: Some(QuotaName::Default), client_id: None, limits }).await.unwrap();
    let directory = crate::common::tempdir().unwrap();
    let mut backup = single.cli.command(&["cluster", "backup", directory.path().to_str().unwrap()]);
    let backup = backup.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let file = directory.path().join("topics/scratch/0.batches");
    wait_for("the copy to begin", || file.metadata().is_ok_and(|file| file.len() > 0));
    admin.delete_topic("scratch").await.unwrap();
    let limits = BTreeMap::from([("consumer_byte_rate".to_owned(), 1 << 40)]);
    admin.set_quota(&Quota { user: Some(QuotaName::Default), client_id: None, limits }).await.unwrap();
    let ended = backup.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success() && said.contains("topic scratch is not in the backup"), "{said}");
    let topics = &read_manifest(directory.path())["topics"];
    assert!(
        topics.as_array().unwrap().len() == 1 && topics[0]["name"] == "kept" && !file.exists(),
        "{topics}"
    );
}

#[test]
fn restored_records_are_kept_as_long_as_in_the_old_cluster() {
    let old = SingleNode::start(&["--log-retention-ms=-1"]);
    let topic = ["topic", "create", "t", "--partitions", "1"];
    old.cli.ok(&topic);
    old.cli.produce_ok(&["t"], "kept\n");
    let directory = crate::common::tempdir().unwrap();
    let path = directory.path().to_str().unwrap();
    old.cli.ok(&["cluster", "backup", path]);
    let restore = ["cluster", "restore", path];

    let new = SingleNode::start(&[]);
    new.cli.ok(&[&topic[..], &["--config", "cleanup.policy=compact"]].concat());
    new.cli.refuses(&restore, "", 6, &["topic t exists; nothing was restored"]);
    new.cli.ok(&["topic", "delete", "t"]);
    let said = new.cli.json(&restore);
    let warning = said["warnings"][0].as_str().unwrap();
    assert!(warning.contains("retention.ms=-1") && warning.contains("604800000"), "{said}");
    let described = new.cli.json(&["topic", "describe", "t"]);
    assert!(described["configs"].to_string().contains("\"-1\""), "{described}");
    assert_eq!(new.cli.read("t"), "kept\n");

    // A backup of an older release has fewer fields. Without a retention, it is restored with the defaults.
    let mut manifest = read_manifest(directory.path());
    let released = ["format", "version", "created_ms", "cluster_id", "topics", "groups", "quotas"];
    manifest.as_object_mut().unwrap().retain(|field, _| released.contains(&field.as_str()));
    manifest["topics"][0].as_object_mut().unwrap().remove("retention").unwrap();
    std::fs::write(directory.path().join("manifest.json"), manifest.to_string()).unwrap();
    new.cli.ok(&["topic", "delete", "t"]);
    assert_eq!(new.cli.json(&restore)["warnings"], serde_json::json!([]));
    assert_eq!(new.cli.read("t"), "kept\n");
}

/// Regression tests: one partition without a leader cost the whole backup, and a topic that lacked a replica at that
/// moment was restored with fewer forever.
#[test]
fn a_backup_lacks_only_what_cannot_be_read_and_keeps_the_intended_replicas() {
    let old = Dev::start_with(3, &["--no-restart"]);
    let cli = old.cli();
    let minimum = ["--config", "min.insync.replicas=2"];
    cli.ok(&[&["topic", "create", "safe", "--partitions", "2", "--replication", "3"], &minimum[..]].concat());
    cli.ok(&["topic", "create", "scratch", "--partitions", "6", "--replication", "1"]);
    cli.produce_ok(&["safe"], "kept\n");
    let (code, message) = cli.fails(&["cluster", "can-stop", "3"], "");
    assert!(code == 8 && message.contains("would interrupt something"), "{message}");
    assert!(cli.ok(&["cluster", "can-stop", "3", "--ignore-single"]).contains("can be stopped"));
    cli.refuses(&["cluster", "can-stop", "9"], "", 3, &["node 9 is not in the cluster"]);
    old.kill(3);
    wait_for("the loss to show", || cli.json(&["cluster", "status"])["leaderless"].as_u64() == Some(2));
    let directory = crate::common::tempdir().unwrap();
    let path = directory.path().to_str().unwrap();
    cli.refuses(&["cluster", "backup", path], "", 8, &["lacks the records of 2 partitions", "scratch-"]);
    drop(old);

    let new = Dev::start(1);
    let output = new.cli().run(&["--json", "cluster", "restore", path]);
    assert_eq!(output.status.code(), Some(8), "{output:?}");
    let said: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let warnings = said["warnings"].to_string();
    assert!(
        warnings.contains("is restored without records") && warnings.contains("1 replicas instead of 3"),
        "{said}"
    );
    assert_eq!(new.cli().read("safe"), "kept\n");
    let again = crate::common::tempdir().unwrap();
    new.cli().ok(&["cluster", "backup", again.path().to_str().unwrap()]);
    assert_eq!(
        read_manifest(again.path())["topics"][0]["awaited_replicas"],
        3,
        "not only the present number"
    );
    let new = new.restart_with(3);
    wait_for("all replicas", || {
        let topic = new.cli().json(&["topic", "describe", "safe"]);
        topic["partitions"].as_array().unwrap().iter().all(|p| p["isr"].as_array().unwrap().len() == 3)
    });
    assert!(
        new.cli().json(&["topic", "describe", "safe"])["configs"].to_string().contains("min.insync.replicas")
    );
}

/// Messages and refusals of a restore into a smaller cluster.
fn refusals(backup: &Path, manifest: &Value) {
    let single = SingleNode::start(&[]);
    let path = backup.to_str().unwrap();
    let file = backup.join("topics/orders/0.batches");
    let whole = std::fs::read(&file).unwrap();
    let mut damaged = whole.clone();
    damaged[whole.len() / 2] ^= 1;
    std::fs::write(&file, damaged).unwrap();
    single.cli.refuses(&["cluster", "restore", path], "", 1, &["orders/0.batches is damaged"]);
    assert_eq!(single.cli.json(&["topic", "list"]), serde_json::json!([]), "nothing was changed");
    std::fs::write(&file, whole).unwrap();

    let mut newer = manifest.clone();
    newer["version"] = 2.into();
    std::fs::write(backup.join("manifest.json"), newer.to_string()).unwrap();
    single.cli.refuses(&["cluster", "restore", path], "", 1, &["format version 2", "versions up to 1"]);
    std::fs::remove_file(backup.join("manifest.json")).unwrap();
    single.cli.refuses(&["cluster", "restore", path], "", 1, &["not a complete backup"]);
    std::fs::write(backup.join("manifest.json"), manifest.to_string()).unwrap();

    single.cli.refuses(&["cluster", "restore", path, "--topic", "none"], "", 3, &["has no topic none"]);
    let said = single.cli.json(&["cluster", "restore", path, "--topic", "orders"]);
    assert!(said["warnings"][0].as_str().unwrap().contains("1 replicas instead of 3"), "{said}");
    wait_for("the restored group", || {
        single.cli.json(&["group", "describe", "billing"])["partitions"][0]["committed"] == 17
    });
}

#[test]
fn a_restore_beside_healthy_topics_shows_its_plan_and_endangers_none() {
    let single = SingleNode::start(&[]);
    let cli = &single.cli;
    for topic in ["audit", "orders"] {
        cli.ok(&["topic", "create", topic, "--partitions", "1"]);
        cli.produce_ok(&[topic], "old\n");
    }
    cli.ok(&["topic", "alter", "orders", "--config", "retention.bytes=1"]);
    cli.ok(&["group", "reset", "g", "--topic", "audit", "--to", "earliest", "--create"]);
    let directory = crate::common::tempdir().unwrap();
    let parent = directory.path().to_str().unwrap();
    let path = format!("{parent}/monday");
    cli.ok(&["cluster", "backup", &path]);
    cli.ok(&["topic", "delete", "orders"]);
    cli.ok(&["topic", "purge", "audit"]);
    cli.produce_ok(&["audit"], "new\n");
    let restore = |flags: &[&'static str]| [&["cluster", "restore", path.as_str()][..], flags].concat();

    let refused = cli.run(&restore(&["--dry-run", "--json"]));
    assert_eq!(refused.status.code(), Some(6));
    let document: Value = serde_json::from_slice(&refused.stdout).unwrap();
    let plan = &document["plan"];
    assert!(
        plan[0]["action"] == "refuse" && plan[1]["action"] == "create" && plan[1]["records"] == 1,
        "{plan}"
    );
    let (_, advice) = cli.fails(&restore(&[]), "");
    assert!(advice.contains("--topic orders`") && !advice.contains("delete"), "{advice}");
    cli.refuses(&restore(&["--topic", "audit"]), "", 6, &["--as audit.restored"]);
    assert_says(&cli.ok(&restore(&["--topic", "orders", "--dry-run"])), &["missing", "would restore 1 "]);
    let planned = cli.json(&restore(&["--topic", "orders", "--dry-run"]));
    assert_says(&planned["warnings"].to_string(), &["a higher retention.bytes"]);
    cli.refuses(&["topic", "describe", "orders"], "", 3, &[]);

    cli.refuses(&restore(&["--as", "copy"]), "", 2, &["choose one with --topic"]);
    cli.refuses(&restore(&["--topic", "orders", "--as", "audit"]), "", 6, &["a name that no topic has"]);
    assert_eq!(cli.json(&restore(&["--topic", "audit", "--as", "copy"]))["groups"], 0);
    assert_eq!([cli.read("copy"), cli.read("audit")], ["old\n", "new\n"]);

    cli.refuses(&["cluster", "restore", &format!("{parent}/mondy")], "", 1, &["does not exist"]);
    cli.refuses(&["cluster", "restore", parent], "", 1, &["is not a backup", &path]);
    cli.refuses(&["cluster", "restore", &format!("{path}/manifest.json")], "", 1, &["give the directory"]);
}
