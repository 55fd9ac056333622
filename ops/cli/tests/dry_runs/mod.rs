//! Dry runs: they count what the real operation deletes or skips, and change nothing.

mod walks;

use crate::common::http::{post, request};
use crate::common::{Dev, assert_says, wait_for};
use serde_json::{Value, json};
use std::collections::BTreeSet;

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

#[test]
fn previews_agree_with_each_other_and_with_the_operation() {
    let dev = Dev::start(1);
    let cli = dev.cli();
    let http = dev.http(1);
    let run = |line: &str| cli.json(&words(line));
    run("topic create t --partitions 1 --config retention.ms=-1");
    // Six old records and four new ones, with three keys.
    let wall_ms = jiff::Timestamp::now().as_millisecond();
    let record = |n: i64| json!({ "key": (n % 3).to_string(), "value": n, "timestamp": if n < 6 { 1000 } else { wall_ms } });
    post(&http, "/v1/topics/t/records", &(0..10).map(record).collect::<Value>().to_string()).expect(200);
    run("group reset g --topic t --to 2 --create");

    for (key, value, deleted, says) in [
        ("retention.ms", "1.5d", 6, "older than 36 hours"),
        ("retention.bytes", "0", 10, "lower segment.bytes"),
        ("retention.bytes", "1GB", 0, "1000000000"),
        ("cleanup.policy", "compact", 7, "it will delete 7"),
        ("local.retention.ms", "1s", 0, "no effect without remote.storage.enable=true"),
        ("preallocate", "true", 0, "has no effect"),
        ("min.insync.replicas", "5", 0, "the topic's 1 replica"),
    ] {
        let shown = run(&format!("topic alter t --config {key}={value} --dry-run"));
        let sent =
            post(&http, "/v1/topics/t/configs?dryRun=true", &json!({ "set": { key: value } }).to_string());
        assert!(
            shown["deleted_records"] == deleted && sent.expect(200)["deleted"] == deleted,
            "{shown} {sent:?}"
        );
        assert_says(&shown.to_string(), &[says]);
    }
    cli.refuses(&words("topic alter t --config retention.ms=6M --dry-run"), "", 2, &["min, h or d"]);
    let default = run("topic alter t --unset retention.ms --dry-run");
    assert_eq!(default["groups"], json!([{ "group": "g", "state": "Empty", "lag": 8, "lost": 4 }]));
    assert_eq!(run("cluster settings set log.retention.ms=1s --dry-run")["deleted_records"], 0);
    assert_eq!(run("cluster settings set log.retention.bytes=0 --dry-run")["deleted_records"], 10);
    assert_eq!(run("topic delete t --dry-run")["deleted_records"], 10);
    assert_says(&run("group delete g --dry-run").to_string(), &["skips 8 records", "reads 2 records"]);
    for (to, note) in [("2999-01-01", "No record has that time"), ("1767182400000", "not as a time")] {
        let reset = run(&format!("group reset g --topic t --to {to} --dry-run"));
        assert_says(&reset.to_string(), &[note, r#""skipped":8"#, r#""previous_offset":2"#]);
        assert_eq!(cli.fails(&words(&format!("topic purge t --before {to}")), "").0, 6);
    }
    let sooner = "topic alter t --config segment.ms=1s --dry-run";
    assert_eq!(run(sooner)["losses"], json!([]));
    run("topic alter t --config retention.bytes=0");
    assert_eq!(run(sooner)["deleted_records"], 10, "only the open segment keeps them");
    run("topic alter t --unset retention.bytes");
    for flag in ["--dry-run", ""] {
        assert_eq!(run(&format!("topic purge t --before @2000 {flag}"))["deleted_records"], 6);
    }
    for query in ["?dryRun=true", "?dryRun=false&_=1"] {
        assert_eq!(
            request(&http, "DELETE", &format!("/v1/topics/t/records{query}"), &[], "").expect(200)["deleted"],
            4
        );
    }
    assert_eq!(cli.read("t"), "");
}

#[test]
fn writes_are_spread_and_misplaced_input_is_named() {
    let dev = Dev::start(1);
    let cli = dev.cli();
    let http = dev.http(1);
    let created = cli.run(&words("topic create t --partitions 3 --config dedup.key=key"));
    assert_says(&String::from_utf8_lossy(&created.stderr), &["murmur2_random"]);
    let write = |query: &str| post(&http, &format!("/v1/topics/t/records?{query}"), r#"{"value":1}"#);
    let mut used = BTreeSet::new();
    for _ in 0..24 {
        let written = write("source=shop&timestamp=1");
        assert_eq!(written.header("strandline-ignored-parameters"), Some("source, timestamp"));
        used.insert(written.expect(200)["partition"].as_i64());
    }
    assert_eq!(used.len(), 3);
    for (query, status) in
        [("key=a", 400), ("partition=1", 400), ("body=value&key=a", 200), ("dryRun=false", 200)]
    {
        write(query).expect(status);
    }
    // These parameters are harmless, because the body says everything.
    post(&http, "/v1/topics?name=u", r#"{"name":"u","partitions":1}"#).expect(201);
    post(&http, "/v1/topics/u/records?key=a&partition=0", r#"{"key":"a","partition":0,"value":1}"#)
        .expect(200);
    let commit = r#"{"offsets":[{"topic":"u","partition":0,"offset":1}]}"#;
    request(&http, "PUT", "/v1/groups/g/offsets?client=billing", &[], commit).expect(200);

    let send = |event: Value| post(&http, "/v1/topics/t/records", &event.to_string()).expect(200);
    let doctor = || String::from_utf8_lossy(&cli.run(&words("cluster doctor --json")).stdout).into_owned();
    let elsewhere = (strandline_record::partition_for_key(b"k", 3).get() + 1) % 3;
    send(json!({ "key": "k", "value": 1, "partition": elsewhere }));
    wait_for("the notice", || doctor().contains("keys-in-unexpected-partitions"));
    send(json!({ "key": "k", "value": 1 }));
    wait_for("the warning", || doctor().contains("keys-in-several-partitions"));

    // One caller's timestamp beyond the limit does not fail the records of others.
    cli.ok(&words("topic create timed --partitions 1 --config message.timestamp.before.max.ms=1h"));
    std::thread::scope(|scope| {
        for (body, status) in [(r#"[{"value":1}]"#, 200), (r#"[{"value":1,"timestamp":5}]"#, 400)].repeat(8) {
            let http = &http;
            scope.spawn(move || {
                post(http, "/v1/topics/timed/records", body).expect(status);
            });
        }
    });

    let wrapped = r#"{"rows":[{"source":"a","amount":1200},{"source":"b","amount":500}],"count":2}"#;
    wait_for("the rejection", || post(&http, "/api/events", wrapped).body.contains("send an event for each"));
    let idle = cli.run(&words("topic alter t --config segment.ms=1h --no-wait"));
    assert_says(&String::from_utf8_lossy(&idle.stderr), &["--no-wait has no effect"]);
}

#[test]
fn a_deletion_ignores_only_input_that_is_known_to_be_harmless() {
    let dev = Dev::start(1);
    let delete =
        |rest: &str, body: &str| request(&dev.http(1), "DELETE", &format!("/v1/topics/t{rest}"), &[], body);
    dev.ok(&words("topic create t --partitions 1"));
    for rest in [
        "?preview",
        "?dyrRun=1",
        "?partition=1",
        "?if-empty=true",
        "?confirm=no",
        "?force=off",
        "?rehearse=1",
        "?p=0",
        "?token=t?dryRun=true",
    ] {
        delete(rest, "").expect(400);
    }
    for body in
        [r#"{"options":{"dryRun":true}}"#, r#"{"partition":1}"#, "a=b&dry_run=1", "{dryRun: true}", "[1]"]
    {
        delete("", body).expect(400);
    }
    for body in ["5", r#"{"timestamp":5}"#, r#"{"0":5}"#] {
        delete("/records", body).expect(400);
    }
    delete("/records", r#"{"reason":"a test"}"#).expect(200);
    let deleted = delete("?force=true&api_key=k", r#"{"force":true}"#);
    assert_eq!(deleted.header("strandline-ignored-parameters"), Some("force, api_key"));
    delete("", "").expect(404);
}
