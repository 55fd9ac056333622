//! Opens data directories of earlier releases. `released/` has those of every release that introduced a format,
//! killed in the middle of its work, and the responses that clients of that release got.

use crate::common::http::{get, post, request};
use crate::common::{Dev, Gateway, wait_for};
use std::path::Path;
use std::process::Command;

/// The release had not compacted its topic yet.
pub const FLAGS: [&str; 5] = ["--", "--upgrade-automatic", "false", "--log-cleaner-backoff-ms", "3600000"];

/// Returns a directory whose `data` has the contents of the archive.
pub fn unpack(archive: &Path) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    std::fs::create_dir(dir.path().join("data")).expect("a directory");
    let unpacked =
        Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir.path().join("data")).status();
    assert!(unpacked.expect("tar runs").success());
    dir
}

/// Reads the same data as `released/make`, in the same format.
fn responses(dev: &Dev) -> String {
    let mut text = String::new();
    for topic in ["plain", "compacted", "keyed", "relaxed"] {
        let read =
            dev.ok(&["consume", topic, "--from", "earliest", "--exit-at-end", "--format", "%p %o %k %v"]);
        let mut records: Vec<(u32, u64, &str)> = read
            .lines()
            .map(|line| {
                let mut words = line.splitn(3, ' ');
                let mut next = || words.next().expect("partition, offset and record");
                (next().parse().expect("a partition"), next().parse().expect("an offset"), line)
            })
            .collect();
        records.sort_unstable();
        text += &format!("topic {topic}\n");
        records.iter().for_each(|(.., line)| text += &format!("{line}\n"));
    }
    text += "group billing\n";
    let group: serde_json::Value =
        serde_json::from_str(&dev.ok(&["--json", "group", "describe", "billing"])).expect("JSON");
    for place in group["partitions"].as_array().expect("partitions") {
        text += &format!("{} {}\n", place["partition"], place["committed"]);
    }
    text
}

/// Checks the schema, the compressed topic and the queue that `released/make` stores from metadata version 13 on.
fn check_schema_and_queue(dev: &Dev) {
    let schema = get(&dev.http(1), "/subjects/compressed-value/versions/1").expect(200);
    assert_eq!(schema["schema"], "\"int\"");
    let decoded = dev.ok(&["consume", "compressed", "--from", "earliest", "--exit-at-end", "--decode"]);
    assert_eq!(decoded, "1\n2\n3\n");

    let dead_letters = dev.ok(&["consume", "dlq.workers", "--from", "earliest", "--exit-at-end"]);
    assert_eq!(dead_letters, "rejected\n");
    // The stored lock has expired, and the cancelled job would be due.
    let received = dev.ok(&["queue", "receive", "jobs", "workers", "--max-messages", "2", "--wait", "90s"]);
    let mut jobs: Vec<&str> = received.lines().collect();
    jobs.sort_unstable();
    assert_eq!(jobs, ["locked", "waiting"]);
}

/// Raises the metadata version, after which the schema registry and transactions work. Before, they refuse in the
/// cluster of a release that lacked them. Returns the warnings of the command.
fn upgrade(dev: &Dev, lacked_them: bool) -> String {
    let json = ["content-type: application/json"];
    let register = || request(&dev.http(2), "POST", "/subjects/s/versions", &json, r#"{"schema":"\"int\""}"#);
    dev.ok(&["topic", "create", "atomic"]);
    let transact =
        || request(&dev.http(2), "POST", "/produce?topic=atomic&atomic=true&body=value", &json, "[1,2]");
    wait_for("node 2 to know the topic", || transact().status != 404);
    if lacked_them {
        let refusal = register().expect(422);
        assert!(
            refusal["message"].as_str().is_some_and(|text| text.contains("cluster upgrade")),
            "{refusal}"
        );
        let refusal = transact().expect(409);
        assert!(
            refusal["detail"].as_str().is_some_and(|text| text.contains("metadata version 6")),
            "{refusal}"
        );
    }
    dev.ok(&["topic", "create", "packed", "--config", "compression.type=lz4"]);
    dev.ok(&["topic", "create", "as-sent", "--config", "compression.type=producer"]);
    // The upgrade is refused while a node does not respond in time.
    let mut warnings = String::new();
    wait_for("the upgrade", || {
        let output = dev.run(&["cluster", "upgrade"]);
        warnings += &String::from_utf8_lossy(&output.stderr);
        output.status.success()
    });
    assert_eq!(register().expect(200)["id"], 1);
    transact().expect(200);
    warnings
}

#[test]
fn data_of_earlier_releases_opens_completely() {
    if !crate::common::installed(&["tar", "gzip"]) {
        return;
    }
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let mut releases = 0;
    for entry in std::fs::read_dir(&folder).expect("the folder") {
        let archive = entry.expect("an entry").path();
        let Some(release) = archive.to_str().and_then(|name| name.strip_suffix(".tar.gz")) else { continue };
        releases += 1;
        let stored = std::fs::read_to_string(format!("{release}.txt")).expect("the answers of that release");
        let (expected, totals) = stored.split_once("totals\n").expect("the totals come last");
        let dev = Dev::start_on(unpack(&archive), 3, &FLAGS);
        let warnings = upgrade(&dev, ["645cf40", "a741b83"].iter().any(|early| release.ends_with(early)));
        if release.ends_with("aef29e5") {
            assert!(warnings.contains("packed: compression.type=lz4"), "{warnings}");
        }
        assert!(!warnings.contains("as-sent"), "{warnings}");
        dev.wait_in_sync();
        assert_eq!(responses(&dev), expected, "{release}");
        if ["bbe54b1", "e06956c7"].iter().any(|late| release.ends_with(late)) {
            assert!(!warnings.contains("compression.type"), "this release applies it already: {warnings}");
            check_schema_and_queue(&dev);
        }
        let found = get(&dev.http(1), "/api/aggregations").expect(200);
        let totals: serde_json::Value = serde_json::from_str(totals).expect("JSON");
        assert_eq!(found["aggregations"], totals["aggregations"], "{release}");
    }
    assert!(releases >= 1);
}

#[test]
fn a_new_pipeline_has_the_rules_of_the_previous_release_while_a_rollback_is_possible() {
    if !crate::common::installed(&["tar", "gzip"]) {
        return;
    }
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/bbe54b1.tar.gz");
    // A running pipeline would create its deleted topics again, with the version that they had.
    let dev = Dev::start_on(unpack(&archive), 3, &[&FLAGS[..], &["--ingest-store", "none"]].concat());
    let key_of_new_pipeline = || {
        for topic in ["ingest.events", "ingest.rejected", "ingest.dlq"] {
            dev.ok(&["topic", "delete", topic]);
        }
        wait_for("all nodes to forget the topics", || {
            (1..=3).all(|node| get(&dev.http(node), "/v1/topics/ingest.dlq").status == 404)
        });
        let gateway = Gateway::start(&dev.bootstrap());
        wait_for("an event", || post(&gateway.address, "/api/events", r#"{"amount":1}"#).status == 200);
        get(&gateway.address, "/v1/topics/ingest.events").expect(200)["configs"]["dedup.key"].take()
    };
    dev.wait_in_sync();
    assert_eq!(key_of_new_pipeline(), "header:ingest-id-3");
    wait_for("the upgrade", || dev.run(&["cluster", "upgrade"]).status.success());
    assert_eq!(key_of_new_pipeline(), "header:ingest-id-4");
}
