//! A compacted topic on real nodes: only the last value of each key remains, on every leader.

use crate::common::{Dev, partitions, wait_for};
use std::collections::BTreeMap;
use strandline_client::Record;

/// Numbered lines with twenty keys in turn.
fn lines(range: std::ops::Range<usize>) -> String {
    range.map(|n| format!("key-{}:value {n}\n", n % 20)).collect()
}

/// Reads the topic as offset, key and value.
fn read(dev: &Dev) -> Vec<(u64, String, String)> {
    let text = dev.ok(&["consume", "t", "--from", "earliest", "--exit-at-end", "--format", "%o\t%k\t%v"]);
    let lines = text.lines().map(|line| line.split('\t').map(str::to_owned).collect::<Vec<_>>());
    lines.map(|parts| (parts[0].parse().expect("an offset"), parts[1].clone(), parts[2].clone())).collect()
}

fn last_values(dev: &Dev) -> BTreeMap<String, (u64, String)> {
    let read = read(dev);
    assert!(read.windows(2).all(|pair| pair[0].0 < pair[1].0), "offsets increase");
    read.into_iter().map(|(offset, key, value)| (key, (offset, value))).collect()
}

fn leader(dev: &Dev) -> u16 {
    partitions(&dev.cli(), "t")[0]["leader"].as_u64().expect("a leader") as u16
}

#[tokio::test]
async fn only_the_last_value_of_each_key_remains_on_every_leader() {
    let dev = Dev::start_with(
        3,
        &["--", "--log-cleaner-backoff-ms", "50", "--log-retention-check-interval-ms", "50"],
    );
    let cli = dev.cli();
    cli.ok(&["topic", "create", "t", "--partitions", "1", "--config", "segment.bytes=8192"]);
    let keyed = ["t", "--key-separator", ":", "--batch-bytes", "1KiB", "--compression", "zstd"];
    cli.produce_ok(&keyed, &lines(0..6000));
    assert_eq!(read(&dev).len(), 6000, "nothing is removed without the policy");
    let policy = ["cleanup.policy=compact", "min.cleanable.dirty.ratio=0.01", "delete.retention.ms=100"];
    let configs = policy.iter().flat_map(|config| ["--config", config]);
    cli.ok(&["topic", "alter", "t"].into_iter().chain(configs).collect::<Vec<_>>());
    wait_for("compaction", || read(&dev).len() < 2000);
    let expected: BTreeMap<String, (u64, String)> =
        (5980..6000).map(|n| (format!("key-{}", n % 20), (n, format!("value {n}")))).collect();
    assert_eq!(last_values(&dev), expected);

    // A record without a key could never be replaced and is refused. Other records are not affected.
    cli.refuses(&["produce", "t"], "no key\n", 6, &["no key", "cleanup.policy=compact"]);
    assert_eq!(last_values(&dev), expected);

    // A deleted key disappears, and then its tombstone.
    let client = crate::common::client_builder().bootstrap(dev.bootstrap()).build().unwrap();
    let producer = client.producer().build().unwrap();
    let delivered = producer.send_and_wait(Record::to("t").key("key-3")).await.unwrap();
    assert_eq!(delivered.offset, Some(6000));
    producer.close().await.unwrap();
    let others = lines(6001..9000);
    let others: Vec<&str> = others.lines().filter(|line| !line.starts_with("key-3:")).collect();
    cli.produce_ok(&keyed, &(others.join("\n") + "\n"));
    wait_for("the deletion", || {
        // More records, so that there is something to compact.
        cli.produce_ok(&keyed, &lines(9000..9003).repeat(100));
        last_values(&dev).keys().all(|key| key != "key-3")
    });
    let expected = last_values(&dev);
    assert_eq!(expected.len(), 19);

    // The next leader has compacted its own log and has the same records.
    dev.wait_in_sync();
    let led = leader(&dev);
    dev.kill(led);
    dev.wait_fenced(led);
    wait_for("another leader", || {
        partitions(&cli, "t")[0]["leader"].as_u64().is_some_and(|id| id != u64::from(led))
    });
    let mut found = last_values(&dev);
    // Each replica removes a tombstone in its own time.
    found.retain(|key, last| key != "key-3" || *last != (6000, String::new()));
    assert_eq!(found, expected);
    wait_for("the new leader's compaction", || read(&dev).len() < 2000);
    cli.produce_ok(&keyed, &lines(9003..9020));
    let values = last_values(&dev);
    assert_eq!(values["key-0"].1, "value 9000", "and it continues");
    assert_eq!(values["key-19"].1, "value 9019");
}
