//! Transactions of the SDK, of the HTTP API and on the command line, with real processes.

mod atomic;
mod copier;
mod permissions;

use crate::common::{Cli, SingleNode, assert_says, sorted, wait_for};
use serde_json::json;
use std::time::{Duration, Instant};
use strandline_client::{AutoOffsetReset, Client, ErrorCode, ErrorKind, Producer, Record, Transaction};

const SOON: Duration = Duration::from_secs(60);

fn client(cli: &Cli) -> Client {
    crate::common::client_builder().bootstrap(&cli.bootstrap).build().unwrap()
}

/// Begins a transaction whose one record is in the log.
async fn with_record(producer: &Producer, topic: &str, value: &'static str) -> Transaction {
    let transaction = producer.begin().await.unwrap();
    transaction.send_with_handle(Record::to(topic).value(value)).await.unwrap().await.unwrap();
    transaction
}

/// As [`with_record`], for a short transaction timeout, which may pass before the record is written.
async fn with_record_in_time(producer: &Producer, topic: &str, value: &'static str) -> Transaction {
    let began = Instant::now();
    loop {
        let transaction = producer.begin().await.unwrap();
        let handle = transaction.send_with_handle(Record::to(topic).value(value)).await.unwrap();
        let Err(error) = handle.await else { return transaction };
        assert!(began.elapsed() < SOON, "{error}");
        assert_eq!(transaction.commit().await.unwrap_err().kind(), &ErrorKind::TransactionAborted, "{error}");
    }
}

/// Waits until a topic has exactly these committed values. Markers follow the response to a commit.
fn expect_values(cli: &Cli, topic: &str, values: &[&str]) {
    wait_for(&format!("{topic} to have {values:?}"), || sorted(&cli.read(topic)) == values);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_committed_transactions_are_read_whatever_ended_the_others() {
    let node = SingleNode::start(&[]);
    let cli = &node.cli;
    let client = client(&node.cli);
    cli.ok(&["topic", "create", "t", "--partitions", "1", "--config", "max.message.bytes=2000"]);
    let builder = client.producer().transactional_id("p");
    let producer = builder.clone().build().unwrap();
    with_record(&producer, "t", "first").await.commit().await.unwrap();
    with_record(&producer, "t", "aborted").await.abort().await.unwrap();
    drop(with_record(&producer, "t", "dropped").await);

    let failed = with_record(&producer, "t", "beside a large one").await;
    failed.send(Record::to("t").value(vec![0; 5000])).await.unwrap();
    let error = failed.commit().await.unwrap_err();
    assert_eq!(
        error.abort_cause().and_then(|cause| cause.code()),
        Some(ErrorCode::RecordTooLarge),
        "{error}"
    );

    // No transaction of this producer has to commit.
    let producer = builder.clone().transaction_timeout(Duration::from_secs(3)).build().unwrap();
    let slow = with_record_in_time(&producer, "t", "timed out").await;
    wait_for("the time-out", || {
        let described = cli.json(&["txn", "describe", "p"]);
        described["last_end_reason"] == "timeout" && described["state"] != "Ongoing"
    });
    let error = slow.commit().await.unwrap_err();
    assert!(error.kind() == &ErrorKind::TransactionAborted && error.is_retriable(), "{error:?}");

    let zombie = with_record_in_time(&producer, "t", "fenced").await;
    let successor = builder.clone().build().unwrap();
    with_record(&successor, "t", "last").await.commit().await.unwrap();
    assert_eq!(zombie.commit().await.unwrap_err().kind(), &ErrorKind::Fenced);
    expect_values(cli, "t", &["first", "last"]);

    let endless = builder.transaction_timeout(Duration::from_secs(86_400)).build().unwrap();
    assert_says(endless.begin().await.unwrap_err().message(), &["transaction.max.timeout.ms"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_finds_and_aborts_the_transaction_that_holds_consumers_back() {
    let node = SingleNode::start(&[]);
    let cli = &node.cli;
    let client = client(&node.cli);
    cli.ok(&["topic", "create", "t", "--partitions", "1"]);
    assert_eq!(cli.json(&["txn", "list"]), json!([]));
    client.producer().transactional_id("idle").build().unwrap().init_transactions().await.unwrap();
    let producer = client.producer().transactional_id("stuck").build().unwrap();
    let stuck = with_record(&producer, "t", "never").await;
    cli.produce_ok(&["t"], "plain\n");
    assert_eq!(cli.read("t"), "");

    let ids = |filter: &[&str]| -> Vec<serde_json::Value> {
        let listed = cli.json(&[&["txn", "list"], filter].concat());
        listed.as_array().unwrap().iter().map(|found| found["transactional_id"].clone()).collect()
    };
    assert_eq!(ids(&[]), ["idle", "stuck"]);
    assert_eq!(ids(&["--state", "empty"]), ["idle"]);
    assert_eq!(ids(&["--older-than", "1ms"]), ["stuck"]);
    assert!(ids(&["--older-than", "1h"]).is_empty());
    let held =
        json!([{ "topic": "t", "partition": 0, "stable_end": 0, "high_watermark": 2, "held_back": 2 }]);
    wait_for("the ends of t-0", || cli.json(&["txn", "describe", "stuck"])["partitions"] == held);
    assert_says(&cli.ok(&["txn", "describe", "stuck"]), &["Ongoing", "LAST STABLE OFFSET"]);
    for command in ["describe", "abort"] {
        cli.refuses(&["txn", command, "nobody"], "", 3, &["no transactional id", "strandline txn list"]);
    }

    assert_eq!(cli.json(&["txn", "abort", "stuck", "--dry-run"])["deleted_records"], 1);
    assert_eq!(cli.json(&["txn", "abort", "stuck"])["aborted"], true);
    assert_says(&cli.ok(&["txn", "abort", "stuck"]), &["no open transaction"]);
    assert_says(stuck.commit().await.unwrap_err().message(), &["operator"]);
    with_record(&producer, "t", "again").await.commit().await.unwrap();
    expect_values(cli, "t", &["again", "plain"]);

    // Offsets alone make a transaction, too.
    let builder =
        client.consumer().group("g").auto_offset_reset(AutoOffsetReset::Earliest).auto_commit(false);
    let mut consumer = builder.build().unwrap();
    consumer.subscribe(["t"]).unwrap();
    assert_eq!(consumer.poll(1, SOON).await.unwrap()[0].offset, 1);
    let transaction = producer.begin().await.unwrap();
    transaction.commit_offsets(&consumer).unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(cli.json(&["group", "describe", "g"])["partitions"][0]["committed"], 2);
}
