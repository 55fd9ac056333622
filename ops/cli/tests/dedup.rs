//! Idempotency keys on real nodes: a record is written once, even if it is sent again to another node after a
//! crash.

use crate::common::http::{get, post, try_request};
use crate::common::{Dev, SingleNode, wait_for};
use serde_json::{Value, json};

/// Sends a record until a leader has been found, as a client would.
fn written(address: &str, topic: &str, body: &str) -> Value {
    let mut response = Value::Null;
    wait_for("an answer to a record", || {
        let got = post(address, &format!("/v1/topics/{topic}/records"), body);
        response = serde_json::from_str(&got.body).unwrap_or(Value::Null);
        got.status == 200
    });
    response
}

#[test]
fn a_key_is_written_once_on_every_node_and_after_crashes() {
    let dev = Dev::start(3);
    dev.ok(&["topic", "create", "payments", "--partitions", "1", "--config", "dedup.key=header:payment"]);
    let payment = |id: &str, value: u64| {
        json!({"partition": 0, "headers": {"payment": id}, "value": value}).to_string()
    };
    let one = dev.http(1);
    let two = dev.http(2);
    let three = dev.http(3);
    let first = written(&one, "payments", &payment("a", 1));
    assert_eq!(first, json!({"topic": "payments", "partition": 0, "offset": 0}));
    let again = json!({"topic": "payments", "partition": 0, "offset": 0, "duplicate": true});
    assert_eq!(written(&two, "payments", &payment("a", 2)), again);
    // A batch with a known key, and with a new key that occurs twice.
    let batch = format!("[{},{},{}]", payment("b", 3), payment("a", 4), payment("b", 5));
    let results = written(&three, "payments", &batch)["results"].clone();
    let places: Vec<_> =
        results.as_array().unwrap().iter().map(|r| (&r["offset"], &r["duplicate"])).collect();
    let second = results[0]["offset"].clone();
    assert_eq!(places, [(&second, &Value::Null), (&json!(0), &json!(true)), (&second, &json!(true))]);

    // The leader dies.
    let leader = |node: u16| {
        let topic: Value = get(&dev.http(node), "/v1/topics/payments").expect(200);
        topic["partitions"][0]["leader"].as_u64().unwrap() as u16
    };
    let dead = leader(1);
    let alive = if dead == 1 { 2 } else { 1 };
    let pid = dev.kill(dead);
    let after = written(&dev.http(alive), "payments", &payment("b", 6));
    assert_eq!((&after["offset"], &after["duplicate"]), (&second, &json!(true)));
    dev.wait_restarted(dead, pid);
    dev.wait_in_sync();

    // All nodes die.
    let pids: Vec<_> = (1..=3).map(|node| dev.kill(node)).collect();
    for (node, pid) in (1..=3).zip(pids) {
        dev.wait_restarted(node, pid);
        // The process exists before its listeners do.
        wait_for("a node that serves HTTP", || {
            try_request(&dev.http(node), "GET", "/readyz", &[], "").is_ok_and(|got| got.status == 200)
        });
    }
    let after = written(&one, "payments", &payment("a", 7));
    assert_eq!((&after["offset"], &after["duplicate"]), (&json!(0), &json!(true)));
    written(&two, "payments", &payment("c", 8));
    let read = get(&three, "/consume?topic=payments").expect(200);
    let values: Vec<_> =
        read["events"].as_array().unwrap().iter().map(|event| event["value"].clone()).collect();
    assert_eq!(values, [1, 3, 8]);
}

#[test]
fn invalid_settings_of_the_key_are_refused_with_the_allowed_ones() {
    let dev = Dev::start(1);
    let refused = |config: &[&str], says: &str| {
        let mut args = vec!["topic", "create", "t"];
        for config in config {
            args.extend(["--config", config]);
        }
        let (_, error) = dev.fails(&args, "");
        assert!(error.contains(says), "{error}");
    };
    refused(&["dedup.key=value"], "none, key, header:NAME");
    refused(&["dedup.key=key", "cleanup.policy=compact"], "cannot be combined with cleanup.policy=compact");
    refused(&["dedup.windows.ms=1"], "dedup.window.ms");
}

#[test]
fn produce_counts_only_the_records_that_were_written() {
    let single = SingleNode::start(&[]);
    let cli = &single.cli;
    cli.ok(&["topic", "create", "t", "--partitions", "1", "--config", "dedup.key=key"]);
    let lines = "a:1\nb:2\n";
    let produce = ["t", "--key-separator", ":"];
    for (written, repeated) in [(2, 0), (0, 2)] {
        let output = cli.produce(&[&produce[..], &["--json"]].concat(), lines);
        let summary: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(
            (&summary["records"], &summary["repeated"]),
            (&json!(written), &json!(repeated)),
            "{summary}"
        );
    }
    let output = cli.produce(&produce, lines);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.starts_with("0 records") && text.contains("2 were there already"), "{text}");
}
