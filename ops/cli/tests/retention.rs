//! Deleted records leave a line in the log of their leader, and consumers say which records they have skipped.

use crate::common::http::{get, post};
use crate::common::{Gateway, SingleNode, assert_says, wait_for};
use serde_json::{Value, json};
use strandline_client::{Record, TopicPartition};

#[tokio::test]
async fn the_log_of_a_node_says_which_records_were_deleted_and_why() {
    let node = SingleNode::start(&["--log-retention-check-interval-ms", "50"]);
    let client = crate::common::client_builder().bootstrap(node.cli.bootstrap.clone()).build().unwrap();
    let producer = client.producer().build().unwrap();
    for (topic, first_ms) in
        [("seconds", 1_700_000_000), ("asked", 1_700_000_000_000), ("large", 1_700_000_000_000)]
    {
        let configs = ["--config", "retention.ms=-1", "--config", "segment.bytes=4096"];
        node.cli.ok(&[&["topic", "create", topic, "--partitions", "1"], &configs[..]].concat());
        for n in 0..3 {
            // Each record fills a segment, even if it is compressed.
            let value: Vec<u8> = (0..3000).map(|_| rand::random()).collect();
            producer
                .send_and_wait(Record::to(topic).value(value).timestamp_ms(first_ms + n * 1000))
                .await
                .unwrap();
        }
    }
    node.cli.ok(&["topic", "alter", "seconds", "--config", "retention.ms=604800000"]);
    node.cli.ok(&["topic", "alter", "large", "--config", "retention.bytes=1"]);
    client.admin().delete_records(&TopicPartition::new("asked", 0), Some(2)).await.unwrap();
    let first = "first=2023-11-14T22:13:20Z";
    let last = "last=2023-11-14T22:13:21Z";
    for parts in [
        [
            "topic=seconds",
            "records=3",
            "first=1970-01-20T16:13:20Z",
            "look like seconds",
            "retention.ms=604800000",
        ],
        ["topic=large", "records=2", first, last, "retention.bytes=1"],
        ["topic=asked", "records=2", first, last, "DeleteRecords"],
    ] {
        wait_for(&format!("a line with {parts:?}"), || {
            let log = std::fs::read_to_string(node.flags.dir.with_extension("log")).unwrap_or_default();
            log.lines().any(|line| parts.iter().all(|part| line.contains(part)))
        });
    }
}

#[test]
fn commands_and_polls_name_the_records_that_a_group_skips() {
    let node = SingleNode::start(&[]);
    let cli = &node.cli;
    cli.ok(&["topic", "create", "t", "--partitions", "1"]);
    cli.produce_ok(&["t"], "a\nb\nc\n");
    for group in ["text", "json", "http"] {
        cli.ok(&["consume", "t", "--group", group, "--from", "earliest", "--max-messages", "1"]);
    }
    cli.ok(&["topic", "purge", "t"]);
    cli.produce_ok(&["t"], "d\n");

    let text = cli.run(&["consume", "t", "--group", "text", "--from", "earliest", "--exit-at-end"]);
    assert!(text.status.success());
    assert_eq!(text.stdout, b"d\n");
    assert_says(&String::from_utf8_lossy(&text.stderr), &["warning: offsets 1 to 2 of t-0 were skipped"]);

    let json = cli.run(&["consume", "t", "--group", "json", "--from", "latest", "--exit-at-end", "--json"]);
    assert!(json.status.success() && json.stdout.is_empty());
    let warning: Value = serde_json::from_slice(&json.stderr).unwrap();
    assert_eq!([&warning["from"], &warning["to"], &warning["skipped"]], [&json!(1), &json!(4), &json!(true)]);

    let gateway = Gateway::start(&cli.bootstrap);
    let join = r#"{"topics":["t"],"autoOffsetReset":"earliest"}"#;
    let joined = post(&gateway.address, "/v1/groups/http/consumers", join).expect(201);
    let records = format!("{}/records?wait_ms=1000", joined["path"].as_str().unwrap());
    let mut polled = Value::Null;
    wait_for("the skipped events", || {
        polled = get(&gateway.address, &records).expect(200);
        polled.get("skipped").is_some()
    });
    assert_eq!([&polled["skipped"][0]["from"], &polled["skipped"][0]["to"]], [1, 3]);
    assert_eq!(polled.get("uncommitted"), None);
}
