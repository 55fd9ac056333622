//! Restores and links that have not brought all topics.

use super::*;
use crate::common::{GUARD, assert_says};
use crate::ingest_archive::{set_rules, wait_until_trimmed};
use strandline_client::{Record, Transaction};

const MARKER: &str = "ingest.restoring";
const REMEDY: &str = "strandline topic delete ingest.restoring";

/// A cluster whose sum is 10 with its rules, and 1 without them.
pub(super) fn original() -> Dev {
    let cluster = Dev::start(1);
    set_rules(&cluster.cli(), "[rules]\namount_fields = ['net', 'amount']");
    produce_raw(&cluster.cli(), "first", r#""amount":1,"net":10"#);
    wait_for("the event to count", || sum(&cluster.http(1)) == 10);
    cluster
}

/// Waits until the status gives this reason. No query may succeed meanwhile.
pub(super) fn assert_refuses(address: &str, why: &str) {
    wait_for(why, || {
        http::get(address, "/api/aggregations").expect(503);
        http::get(address, "/get_status").json()["store"].to_string().contains(why)
    });
}

#[test]
fn a_partial_restore_keeps_the_store_closed_until_it_is_completed_or_accepted() {
    let old = original();
    let backup = old.dir.path().join("backup").display().to_string();
    let part = format!("{backup}-part");
    old.ok(&["cluster", "backup", &backup]);
    assert_says(
        &warnings(&old.cli(), &["cluster", "backup", &part, "--topic", "ingest.events"]),
        &["ingest.rules"],
    );

    let only_events = ["cluster", "restore", &backup, "--topic", "ingest.events"];
    let new = Dev::start(1);
    assert_says(&warnings(&new.cli(), &only_events), &["records of ingest.rules are missing", REMEDY]);
    assert_refuses(&new.http(1), REMEDY);
    let new = new.restart_with(1);
    assert_refuses(&new.http(1), REMEDY);
    http::post(&new.http(1), "/api/events", r#"{"amount":5}"#).expect(503);
    let unfinished = format!("{backup}-unfinished");
    assert_says(&warnings(&new.cli(), &["cluster", "backup", &unfinished]), &["unfinished restore"]);
    new.ok(&["cluster", "restore", &backup, "--topic", "ingest.rules"]);
    assert_eq!(sum(&new.http(1)), 10);

    let accepted = Dev::start(1);
    assert_says(&warnings(&accepted.cli(), &["cluster", "restore", &unfinished]), &[REMEDY]);
    assert_refuses(&accepted.http(1), REMEDY);
    accepted.ok(&["topic", "delete", MARKER]);
    assert_eq!(sum(&accepted.http(1)), 1);
}

#[test]
fn an_unfinished_restore_is_neither_copied_as_complete_nor_ended_by_another_backup() {
    let old = original();
    let path = |name: &str| old.dir.path().join(name).display().to_string();
    old.ok(&["cluster", "backup", &path("whole")]);
    old.ok(&["cluster", "backup", &path("letters"), "--topic", "ingest.dlq"]);
    let new = Dev::start(1);
    new.ok(&["cluster", "restore", &path("whole"), "--topic", "ingest.events"]);
    assert_says(&warnings(&new.cli(), &["cluster", "restore", &path("letters")]), &[REMEDY]);
    assert_refuses(&new.http(1), REMEDY);

    let third = Dev::start(1);
    let (_, refusal) = third.fails(&["mirror", "start", "--from", &new.bootstrap()], "");
    assert_says(&refusal, &["unfinished restore"]);
    new.ok(&["cluster", "backup", &path("events"), "--topic", "ingest.events"]);
    third.ok(&["cluster", "restore", &path("events")]);
    assert_refuses(&third.http(1), REMEDY);
    third.ok(&["topic", "delete", MARKER]);
    let whole = path("whole");
    let only_rules = ["cluster", "restore", &whole, "--topic", "ingest.rules"];
    assert_eq!(sum(&third.http(1)), 1);
    third.ok(&only_rules);
    wait_for("the store to be rebuilt", || sum(&third.http(1)) == 10);

    // The rules of a gateway's file must not take the place of those in the backup.
    std::fs::write(path("rules.toml"), "[ingest.rules]\namount_fields = ['net', 'amount']").unwrap();
    let gateway = Gateway::start_with(&new.bootstrap(), &["--ingest-config", &path("rules.toml")]);
    assert_refuses(&gateway.address, REMEDY);
    new.ok(&only_rules);
    assert_eq!(sum(&gateway.address), 10);
}

#[test]
fn an_interrupted_restore_can_be_repeated_while_the_gateways_run() {
    let cluster = original();
    let address = cluster.http(1);
    let backup = cluster.dir.path().join("backup").display().to_string();
    cluster.ok(&["cluster", "backup", &backup]);
    cluster.ok(&["topic", "create", MARKER]);
    wait_for("the store to close", || http::get(&address, "/api/aggregations").status == 503);
    for topic in ["ingest.rules", "ingest.events", "ingest.rejected", "ingest.dlq"] {
        cluster.ok(&["topic", "delete", topic]);
    }
    wait_for("the gateway to miss its rules", || query(&address, "/get_status")["rules"]["revision"] == 0);
    assert_refuses(&address, REMEDY);
    cluster.ok(&["cluster", "restore", &backup]);
    assert_eq!(sum(&address), 10);
    assert_eq!(query(&address, "/get_status")["counts"]["duplicates"], 0);
}

#[test]
fn a_new_store_waits_for_a_link_that_is_behind_and_an_old_one_does_not() {
    let east = original();
    let west = Dev::start(1);
    west.ok(&["mirror", "start", "--from", &east.bootstrap()]);
    assert_eq!(sum(&west.http(1)), 10);

    // The revision and its event arrive together, in any order.
    west.ok(&["mirror", "pause"]);
    set_rules(&east.cli(), "[rules]\namount_fields = ['gross', 'amount']");
    produce_raw(&east.cli(), "second", r#""net":1,"gross":100"#);
    west.ok(&["mirror", "resume"]);
    wait_for("the second event", || sum(&west.http(1)) != 10);
    assert_eq!(sum(&west.http(1)), 110);

    // After a restart without the primary, the nodes do not know what the copy lacks.
    west.ok(&["mirror", "pause"]);
    drop(east);
    let west = west.restart_with(1);
    assert_eq!(sum(&west.http(1)), 110);
    let gateway = Gateway::start(&west.bootstrap());
    assert_refuses(&gateway.address, "strandline mirror promote");
    west.ok(&["mirror", "promote", "--yes"]);
    assert_eq!(sum(&gateway.address), 110);
}

#[test]
fn an_unfinished_restore_stops_no_other_topic_and_is_reported() {
    let cluster = original();
    // The header of this event tells a gateway that the cluster had rules.
    send(&cluster.http(1), "POST", "/api/events", r#"{"net":5}"#);
    cluster.ok(&["topic", "create", "orders", "--partitions", "1"]);
    cluster.ok(&["topic", "create", MARKER]);
    let write = |cluster: &Dev| send(&cluster.http(1), "POST", "/v1/topics/orders/records", r#"{"value":1}"#);
    let cluster = cluster.restart_with(1);
    write(&cluster);
    cluster.ok(&["topic", "delete", "ingest.rules"]);
    let cluster = cluster.restart_with(1);
    write(&cluster);
    assert_refuses(&cluster.http(1), REMEDY);
    assert!(!http::get(&cluster.http(1), "/metrics").body.contains("\nstrandline_ingest_store_up"));
    let report = cluster.run(&["cluster", "doctor"]);
    assert_says(&String::from_utf8_lossy(&report.stdout), &["Restore unfinished", MARKER]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_a_mirror_is_incomplete_only_until_the_link_has_caught_up_once() {
    let east = Dev::start(1);
    east.ok(&["topic", "create", "orders", "--partitions", "1"]);
    // At the link's rate, these records take an hour.
    let records = format!("{}\n", "x".repeat(100_000)).repeat(40);
    east.cli().produce_ok(&["orders", "--compression", "none"], &records);
    let west = Dev::start(1);
    west.ok(&["mirror", "start", "--no-wait", "--rate", "1KB", "--from", &east.bootstrap()]);
    wait_for("the topic", || west.run(&["topic", "describe", "orders"]).status.success());
    let path = |name: &str| west.dir.path().join(name).display().to_string();
    west.cli().refuses(&["cluster", "backup", &path("early")], "", 8, &["not finished copying", "orders-0"]);
    west.ok(&["mirror", "start", "--rate", "1GB", "--from", &east.bootstrap()]);
    west.ok(&["cluster", "backup", &path("late")]);

    let _block = block_topic(&east, "orders").await;
    wait_for("the lag", || west.cli().json(&["mirror", "status"])["records_behind"].as_u64() > Some(0));
    drop(east);
    west.ok(&["cluster", "backup", &path("behind")]);
    // After a restart without the primary, the nodes do not know what the copy lacks.
    let restarted = path("restarted");
    let west = west.restart_with(1);
    assert_says(&warnings(&west.cli(), &["cluster", "backup", &restarted]), &["cannot tell", "orders-0"]);
}

/// Keeps a link from catching up with a topic: it copies nothing from an open transaction on.
async fn block_topic(primary: &Dev, topic: &str) -> Transaction {
    let client = crate::common::client_builder().bootstrap(primary.bootstrap()).build().unwrap();
    let producer =
        client.producer().transactional_id("block").transaction_timeout(5 * GUARD).build().unwrap();
    let transaction = producer.begin().await.unwrap();
    let record = Record::to(topic).partition(0).value("skipped");
    transaction.send_with_handle(record).await.unwrap().await.unwrap();
    transaction
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_with_a_trimmed_log_reads_no_event_ahead_of_its_rules() {
    let east = original();
    let west = Dev::start(1);
    west.ok(&["mirror", "start", "--from", &east.bootstrap()]);
    assert_eq!(sum(&west.http(1)), 10);
    east.ok(&["topic", "purge", "ingest.events"]);
    wait_until_trimmed(&west.cli());
    let block = block_topic(&east, "ingest.rules").await;
    // `rules set` could not read its revision back behind the open transaction.
    super::stale::append_rules(&east.cli(), 2, &[], &[1]);
    produce_raw(&east.cli(), "second", r#""net":1,"gross":100"#);
    wait_for("the reason", || {
        assert_eq!(sum(&west.http(1)), 10);
        query(&west.http(1), "/get_status")["store"].to_string().contains("caught up with ingest.rules")
    });
    block.abort().await.unwrap();
    wait_for("the second event", || sum(&west.http(1)) == 110);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_that_is_promoted_without_its_rules_stays_closed() {
    let east = Dev::start(1);
    send(&east.http(1), "POST", "/api/events", r#"{"amount":5,"date":"2024-01-15"}"#);
    east.ok(&["topic", "create", "ingest.rules", "--partitions", "1"]);
    let _block = block_topic(&east, "ingest.rules").await;
    let west = Dev::start(1);
    west.ok(&["mirror", "start", "--no-wait", "--from", &east.bootstrap()]);
    wait_for("all other topics", || {
        http::get(&west.http(1), "/get_status").body.contains("all of ingest.rules yet")
    });
    assert_says(&warnings(&west.cli(), &["mirror", "promote", "--yes"]), &["ingest.rules was never copied"]);
    assert_refuses(&west.http(1), REMEDY);
    west.ok(&["topic", "delete", MARKER]);
    assert_eq!(sum(&west.http(1)), 5);
}
