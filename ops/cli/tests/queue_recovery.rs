//! Work queues after a restore, an upgrade and `cluster recover`.

use crate::access::SecuredNode;
use crate::common::{Cli, Dev, SingleNode, assert_says, installed, wait_for};
use crate::identity::{Cluster, copy};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;
use strandline_client::queue::{LockedRecord, Outcome, ReceiveOptions};
use strandline_client::{Client, Error, OffsetAndMetadata, Reason, Record, TopicPartition};

const HOUR: Duration = Duration::from_secs(3600);
const CREATE: [&str; 5] = ["topic", "create", "jobs", "--partitions", "1"];
const DELAYS: [&str; 2] = ["--config", "delivery.delay.max.ms=86400000"];

fn client(cli: &Cli) -> Client {
    crate::common::client_builder()
        .bootstrap(&cli.bootstrap)
        .operation_timeout(Duration::from_secs(120))
        .build()
        .unwrap()
}

fn jobs() -> TopicPartition {
    TopicPartition::new("jobs", 0)
}

/// Receives records until there are as many as expected, and compares their values.
async fn take(client: &Client, expected: &[&str]) -> Vec<LockedRecord> {
    let mut taken = Vec::new();
    while taken.len() < expected.len() {
        let options = ReceiveOptions::default().max_records(100).max_wait(Duration::from_secs(60)).lock(HOUR);
        let more = client.receive("jobs", "workers", options).await.unwrap();
        assert!(!more.is_empty(), "only {} of {expected:?} came", taken.len());
        taken.extend(more);
    }
    let values = taken.iter().map(|job| String::from_utf8_lossy(job.record.value.as_ref().unwrap()));
    assert_eq!(values.collect::<Vec<_>>(), expected);
    taken
}

async fn end(client: &Client, job: &LockedRecord, outcome: Outcome) -> Result<(), Error> {
    client.acknowledge("jobs", "workers", vec![(job.receipt.clone(), outcome)]).await.remove(0)
}

async fn configure(client: &Client, group: &str, key: &str, value: &str) -> Result<(), Error> {
    client.admin().alter_group_configs(group, [(key.to_owned(), value.to_owned())].into(), Vec::new()).await
}

/// Backs the node up into its own directory, and returns the backup's path.
fn back_up(node: &SingleNode) -> String {
    let path = node.dir.path().join("backup").display().to_string();
    node.cli.ok(&["cluster", "backup", &path]);
    path
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_queue_continues_with_its_settings_counts_times_and_dead_records() {
    let old = SingleNode::start(&[]);
    let new = SingleNode::start(&[]);
    let from = client(&old.cli);
    let to = client(&new.cli);
    old.cli.ok(&[&CREATE[..], &DELAYS].concat());
    configure(&from, "workers", "errors.deadletterqueue.topic.name", "dlq.jobs").await.unwrap();
    configure(&from, "not yet", "share.ordering", "key").await.unwrap();
    let later = Record::to("jobs").value("later").deliver_at_ms(from.now_ms() + HOUR.as_millis() as i64);
    from.producer().build().unwrap().send_and_wait(later).await.unwrap();
    old.cli.produce_ok(&["jobs"], "held\ndone\nagain\nwaits\ndead\n");
    let taken = take(&from, &["held", "done", "again", "waits", "dead"]).await;
    let outcomes =
        [Outcome::Accept, Outcome::Release, Outcome::ReleaseAfter(HOUR), Outcome::Reject("bad".to_owned())];
    for (job, outcome) in taken[1..].iter().zip(outcomes) {
        end(&from, job, outcome).await.unwrap();
    }
    old.cli.produce_ok(&["jobs"], "unread\n");

    let restored = new.cli.json(&["cluster", "restore", &back_up(&old)]);
    assert_eq!((&restored["queues"], &restored["warnings"]), (&json!(2), &json!([])));
    let before = from.admin();
    let after = to.admin();
    assert_eq!(after.list_group_configs().await.unwrap(), before.list_group_configs().await.unwrap());
    assert_eq!(after.export_queue("workers").await.unwrap(), before.export_queue("workers").await.unwrap());
    assert!(end(&to, &taken[0], Outcome::Accept).await.is_err(), "a receipt of the old cluster");
    let again = take(&to, &["held", "again", "unread"]).await;
    assert_eq!(again.iter().map(|job| job.deliveries).collect::<Vec<_>>(), [1, 2, 1]);
    let status = after.describe_queue("workers").await.unwrap().partitions.remove(0).status.unwrap();
    assert_eq!((status.locked, status.backoff, status.delayed, status.dead), (3, 1, 1, 1));
    new.cli.ok(&["topic", "create", "dlq.jobs", "--config", "errors.deadletterqueue.group.enable=true"]);
    wait_for("the dead letter", || new.cli.read("dlq.jobs").lines().count() == 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_checks_queues_first_and_one_of_some_topics_leaves_the_settings_of_a_group() {
    let old = SingleNode::start(&[]);
    let new = SingleNode::start(&[]);
    let from = client(&old.cli);
    let to = client(&new.cli);
    old.cli.ok(&CREATE);
    old.cli.produce_ok(&["jobs"], "a\nb\n");
    configure(&from, "unrelated", "share.ordering", "key").await.unwrap();
    let path = back_up(&old);
    // The text is that of format version 1. The progress lies beyond the copy, as if records were missing.
    let write_progress = |open_end: i64| {
        let file = format!("{path}/manifest.json");
        let mut manifest: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        let cursor = json!({"first": 0, "next": 9, "due": {"time_ms": 0, "offset": 0}, "delayed_from": null});
        let open =
            json!([[{"start": 1, "end": open_end}, {"deliveries": 2, "not_before_ms": 5, "dead": null}]]);
        let partition =
            json!({"topic": "jobs", "partition": 0, "position": {"cursor": cursor, "open": open}});
        let queue = json!({"group": "workers", "configs": {}, "partitions": [partition]});
        manifest["queues"] = json!([manifest["queues"][0], queue]);
        std::fs::write(file, manifest.to_string()).unwrap();
    };
    let restore = ["cluster", "restore", &path, "--topic", "jobs"];
    write_progress(10);
    new.cli.refuses(&restore, "", 1, &["is damaged", "workers", "open range 1..10"]);
    write_progress(3);
    new.cli.ok(&["topic", "create", "other"]);
    let offsets = BTreeMap::from([(TopicPartition::new("other", 0), OffsetAndMetadata::new(0))]);
    to.admin().set_group_offsets("workers", offsets).await.unwrap();
    new.cli.refuses(&restore, "", 6, &["group workers has another type", "nothing was restored"]);
    assert!(!new.cli.ok(&["topic", "list"]).contains("jobs"));

    to.admin().delete_group("workers").await.unwrap();
    configure(&to, "workers", "share.delivery.count.limit", "9").await.unwrap();
    let settings = to.admin().list_group_configs().await.unwrap();
    assert_says(&new.cli.json(&restore)["warnings"].to_string(), &["keeps its settings"]);
    assert_eq!(to.admin().list_group_configs().await.unwrap(), settings);
    new.cli.produce_ok(&["jobs"], "c\nd\n");
    let taken = take(&to, &["b", "c", "d"]).await;
    assert_eq!(taken.iter().map(|job| job.deliveries).collect::<Vec<_>>(), [3, 1, 1]);
}

#[test]
fn a_backup_without_permissions_on_a_share_group_is_incomplete() {
    let cluster = SecuredNode::start();
    cluster.admin(&["queue", "create", "jobs", "workers"]);
    cluster.add_user("alice", "x");
    let allow = |what: &[&str], permissions| {
        cluster.admin(&[&["acl", "add", "--user", "alice", "--allow", permissions], what].concat());
    };
    allow(&["--cluster"], "describe,describe-configs");
    allow(&["--subject", "*"], "describe,describe-configs");
    allow(&["--topic", "*"], "read,describe-configs");
    let directory = crate::common::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| directory.path().join(name).display().to_string());
    let says = ["no group settings for some groups", "no queues for some groups"];
    cluster.refuses("alice", "x", &["cluster", "backup", &first, "--no-passwords"], 8, &says);
    allow(&["--group", "*"], "describe,describe-configs");
    cluster.ok_as("alice", "x", &["cluster", "backup", &second, "--no-passwords"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_an_earlier_release_takes_queues_only_after_the_upgrade() {
    if !installed(&["tar", "gzip"]) {
        return;
    }
    let source = SingleNode::start(&[]);
    source.cli.ok(&CREATE);
    source.cli.produce_ok(&["jobs"], "a\nb\n");
    client(&source.cli).admin().reset_queue("workers", [(jobs(), 1)].into()).await.unwrap();
    let path = back_up(&source);

    let dir = crate::common::tempdir().unwrap();
    let data = dir.path().join("data");
    let own_backup = dir.path().join("backup").display().to_string();
    std::fs::create_dir(&data).unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/645cf40.tar.gz");
    assert!(Command::new("tar").args(["-xzf", archive, "-C"]).arg(data).status().unwrap().success());
    let dev = Dev::start_on(dir, 3, &["--", "--upgrade-automatic", "false"]);
    wait_for("the old topic", || dev.run(&["consume", "plain", "--exit-at-end"]).status.success());
    let client = client(&dev.cli());
    for refusal in [
        client.receive("plain", "workers", ReceiveOptions::default()).await.unwrap_err(),
        configure(&client, "workers", "share.ordering", "key").await.unwrap_err(),
    ] {
        assert_eq!(refusal.reason(), Some(Reason::Unsupported), "{refusal}");
        assert_says(&refusal.to_string(), &["cluster upgrade"]);
    }
    assert_says(&dev.fails(&[&CREATE[..], &DELAYS].concat(), "").1, &["cluster upgrade"]);
    assert_says(
        &dev.fails(&["cluster", "restore", &path], "").1,
        &["nothing was restored", "cluster upgrade"],
    );
    dev.ok(&["cluster", "backup", &own_backup, "--topic", "plain"]);

    wait_for("the upgrade", || dev.run(&["cluster", "upgrade"]).status.success());
    dev.ok(&["cluster", "restore", &path]);
    take(&client, &["b"]).await;
    let of_consumers = client.receive("plain", "billing", ReceiveOptions::default()).await.unwrap_err();
    assert_eq!(of_consumers.reason(), Some(Reason::InconsistentGroupProtocol), "{of_consumers}");
}

/// Recovers a cluster from a copy that lacks the last two records, and checks which ones workers then get.
async fn recover_from_a_copy(has_newest_metadata: bool, expected: &[&str]) {
    let mut cluster = Cluster::start();
    let cli = cluster.cli();
    let client = client(&cli);
    // Returns when node 3 is in sync, and has all metadata.
    let own = Cli::of(&cluster.flags[2..]);
    let settle = || {
        cli.ok(&["cluster", "status", "--wait=2m"]);
        own.ok(&["queue", "list"]);
    };
    cli.ok(&[&CREATE[..], &["--replication", "3", "--config", "min.insync.replicas=1"]].concat());
    cli.produce_ok(&["jobs"], "first\nsecond\n");
    let taken = take(&client, &["first", "second"]).await;
    end(&client, &taken[1], Outcome::Return).await.unwrap();
    end(&client, &taken[0], Outcome::Accept).await.unwrap();
    settle();
    (1..=3).rev().for_each(|id| cluster.kill(id));
    let dir = cluster.flags[2].dir.clone();
    let older = copy(&dir, cluster.dir.path().join("older"));
    (1..=3).for_each(|id| cluster.restart(id));
    cluster.flags.iter().for_each(|flags| flags.wait_listening());
    settle();
    cli.produce_ok(&["jobs"], "lost\nlost too\n");
    let taken = take(&client, &["second", "lost", "lost too"]).await;
    for job in &taken[..2] {
        end(&client, job, Outcome::Accept).await.unwrap();
    }
    settle();
    (1..=3).rev().for_each(|id| cluster.kill(id));

    if has_newest_metadata {
        copy(&dir.join("raft"), older.join("raft"));
        std::fs::copy(dir.join("runs"), older.join("runs")).unwrap();
    }
    copy(&older, dir.clone());
    cli.ok(&["cluster", "recover", "--data-dir", dir.to_str().unwrap(), "--yes"]);
    cluster.restart(3);
    wait_for("a leader", || {
        own.run(&["consume", "jobs", "--exit-at-end", "--timeout", "5s"]).status.success()
    });
    own.produce_ok(&["jobs"], "new\nnew too\n");
    let late = end(&client, &taken[2], Outcome::Accept).await.unwrap_err();
    assert_eq!(late.reason(), Some(Reason::StaleReceipt), "{late}");
    let last = take(&client, expected).await.pop().unwrap();
    assert_eq!(last.record.offset, taken[2].record.offset);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_recovery_from_older_metadata_the_jobs_that_were_finished_since_come_again() {
    recover_from_a_copy(false, &["second", "new", "new too"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_recovery_new_jobs_do_not_count_as_finished_under_the_offsets_of_lost_ones() {
    recover_from_a_copy(true, &["new", "new too"]).await;
}
