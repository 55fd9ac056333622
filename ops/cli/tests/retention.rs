//! Deleted records leave a line in the log of their leader.

use crate::common::{SingleNode, wait_for};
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
