//! The demonstration in real processes: over HTTP from two gateways, from the command line, and with nodes that are killed.

use crate::common;
use crate::common::{Dev, Gateway, http, wait_for};
use serde_json::Value;

const PATH: &str = "/v1/demo";

fn put(address: &str, body: &str) -> http::Response {
    http::request(address, "PUT", PATH, &["content-type: application/json"], body)
}

fn stop(address: &str) -> Value {
    http::request(address, "DELETE", PATH, &[], "").expect(200)
}

fn number(document: &Value, pointer: &str) -> u64 {
    document.pointer(pointer).and_then(Value::as_u64).unwrap_or_else(|| panic!("{pointer} in {document}"))
}

/// Waits until the demonstration's status on a gateway satisfies `condition`, and returns it.
fn until(address: &str, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let mut found = Value::Null;
    wait_for(what, || {
        found = http::get(address, PATH).expect(200);
        condition(&found)
    });
    found
}

/// Waits until the cluster confirms that no demonstration runs. If the cluster is slow, the lease outlasts a stop.
fn wait_for_free_lease(address: &str) {
    until(address, "the lease to be free", |status| {
        status["state"] == "stopped" && status["elsewhereUnknown"].is_null()
    });
}

/// Returns the number of records in the topic, from the high watermarks of its partitions.
fn written(address: &str) -> u64 {
    let offsets = http::get(address, "/v1/topics/demo.payments/offsets").expect(200);
    let partitions = offsets["partitions"].as_array().expect("partitions");
    assert_eq!(partitions.len(), 12);
    partitions.iter().map(|partition| number(partition, "/highWatermark")).sum()
}

#[test]
fn in_dev_the_demonstration_outlives_the_node_that_started_it() {
    // With restarts, `kill` would suspend `dev`, and with it the demonstration.
    let dev = Dev::start_with(3, &["--no-restart"]);
    let first = dev.http(1);
    let second = dev.http(2);
    let started = put(&first, r#"{"ratePerMinute":10000}"#).expect(200);
    until(&second, "the first payments", |status| number(status, "/here/written/acknowledged") > 0);

    dev.kill(1);
    dev.wait_fenced(1);
    let before = number(&http::get(&second, PATH).expect(200), "/here/written/acknowledged");
    let later = until(&second, "payments to be acknowledged without the node", |status| {
        number(status, "/here/written/acknowledged") > before + 300
    });
    assert_eq!(later["state"], "running", "{later}");
    assert_eq!(number(&later, "/here/startedAt"), number(&started, "/here/startedAt"));
    assert_eq!(stop(&second)["here"]["ended"], "stopped");
}

#[test]
fn the_demonstration_of_dev_ends_with_it() {
    let dev = Dev::start(1);
    let refusal = put(&dev.http(1), r#"{"minutes":121}"#);
    assert_eq!(refusal.expect(400)["type"], "/docs#invalid-request");
    assert_eq!(refusal.header("content-type"), Some("application/problem+json"));
    let running = put(&dev.http(1), r#"{"ratePerMinute":10000}"#).expect(200);
    assert!(running["here"]["by"].as_str().is_some_and(|by| by.starts_with("strandline dev")), "{running}");

    let dev = dev.restart_with(1);
    wait_for_free_lease(&dev.http(1));
    let status = http::get(&dev.http(1), PATH).expect(200);
    assert!(status["here"].is_null(), "{status}");
}

#[test]
fn the_demonstration_is_controlled_over_http_and_continues_without_a_killed_node() {
    let dev = Dev::start(3);
    let first_gateway = Gateway::start_with(&dev.bootstrap(), &["--http-demo-enable", "true"]);
    let second_gateway = Gateway::start_with(&dev.bootstrap(), &["--http-demo-enable", "true"]);
    let first = first_gateway.address.clone();
    let second = second_gateway.address.clone();
    let idle = http::get(&first, PATH).expect(200);
    assert_eq!((&idle["state"], &idle["allowed"]), (&"stopped".into(), &true.into()), "{idle}");
    for (body, says) in [
        (r#"{"ratePerMinute":9999}"#, "ratePerMinute"),
        (r#"{"minutes":121}"#, "minutes"),
        (r#"{"rate":1}"#, "unknown field"),
    ] {
        let problem = put(&first, body).expect(400);
        assert!(problem["detail"].as_str().is_some_and(|detail| detail.contains(says)), "{problem}");
    }
    let running = put(&first, r#"{"ratePerMinute":10000,"minutes":5}"#).expect(200);
    assert_eq!((&running["state"], number(&running, "/here/ratePerMinute")), (&"running".into(), 10_000));
    assert_eq!(number(&running, "/here/endsAt") - number(&running, "/here/startedAt"), 300_000);

    // Other gateways say where it runs, and cannot control it.
    let elsewhere = until(&second, "the other gateway to know", |status| {
        status["elsewhere"]["by"].as_str() == Some(&first)
    });
    assert_eq!(
        (&elsewhere["state"], &elsewhere["elsewhere"]["ratePerMinute"]),
        (&"elsewhere".into(), &10_000.into())
    );
    for refused in [put(&second, "{}"), http::request(&second, "DELETE", PATH, &[], "")] {
        let problem = refused.expect(409);
        assert_eq!(problem["type"], "/docs#demo-elsewhere");
        assert!(problem["hint"].as_str().is_some_and(|hint| hint.contains(&first)), "{problem}");
    }
    let (code, said) = dev.fails(&["demo", "--seconds", "1"], "");
    assert!(code == 6 && said.contains(&first), "{code} {said}");

    // All groups read and have results.
    until(&first, "the groups to read", |status| {
        let groups = status["here"]["groups"].as_array().expect("groups");
        let reads = |group: &Value| group["lag"].is_u64() && number(group, "/read") > 300;
        groups.len() == 3 && groups.iter().all(reads) && status["here"]["written"]["latencyMs"].is_array()
    });
    let killed = dev.kill(3);
    let before = number(&http::get(&first, PATH).expect(200), "/here/written/acknowledged");
    until(&first, "payments to be acknowledged without the node", |status| {
        number(status, "/here/written/acknowledged") > before + 300
    });
    dev.wait_restarted(3, killed);
    let faster = put(&first, r#"{"ratePerMinute":20000}"#).expect(200);
    assert_eq!(number(&faster, "/here/ratePerMinute"), 20_000);
    let ended = stop(&first);
    assert_eq!((&ended["here"]["state"], &ended["here"]["ended"]), (&"stopped".into(), &"stopped".into()));
    let acknowledged = number(&ended, "/here/written/acknowledged");
    let unknown = number(&ended, "/here/written/unknown");
    let there = written(&first);
    assert!((acknowledged..=acknowledged + unknown).contains(&there), "{there} records: {ended}");
    let orders = &ended["here"]["groups"][0];
    assert!(number(orders, "/read") - number(orders, "/repeated") <= there, "{orders}");
    assert!(number(orders, "/work/totalCents") > 0 && number(orders, "/unreadable") == 0, "{orders}");
    wait_for_free_lease(&first);
    assert_eq!(stop(&first)["state"], "stopped", "once more does nothing");

    // After a gateway was killed, another one can start the demonstration.
    put(&first, "{}").expect(200);
    drop(first_gateway);
    wait_for("another gateway to be let in", || put(&second, r#"{"minutes":1}"#).status == 200);
    assert_eq!(http::get(&second, PATH).expect(200)["state"], "running");
    assert_eq!(stop(&second)["here"]["ended"], "stopped");
}

#[test]
fn the_key_of_the_demonstration_lets_no_caller_fail_the_store() {
    let dev = Dev::start_with(1, &["--", "--ingest-development", "false", "--http-demo-enable", "true"]);
    let node = dev.http(1);
    assert_eq!(put(&node, r#"{"ratePerMinute":10000}"#).expect(200)["state"], "running");
    assert_eq!(stop(&node)["here"]["ended"], "stopped");
    let refusal = http::post(&node, "/api/events?simulateFailure=true", r#"{"amount":1}"#).expect(403);
    assert_eq!(refusal["type"], "/docs#development-only");
}

#[test]
fn without_a_response_from_the_cluster_a_gateway_does_not_claim_that_no_demonstration_runs() {
    let dev = Dev::start(1);
    let gateway = Gateway::start_with(&dev.bootstrap(), &["--ingest-development", "true"]);
    wait_for_free_lease(&gateway.address);
    put(&gateway.address, r#"{"ratePerMinute":10000}"#).expect(200);
    dev.kill(1);

    // The gateway can stop its own demonstration, but another one may have taken over the lease.
    for status in [stop(&gateway.address), http::get(&gateway.address, PATH).expect(200)] {
        assert_eq!(status["here"]["state"], "stopped", "{status}");
        assert_eq!(status["elsewhereUnknown"], true, "{status}");
    }
    let problem = http::request(&gateway.address, "DELETE", PATH, &[], "").expect(503);
    let detail = problem["detail"].as_str().expect("a detail");
    assert!(detail.starts_with("no demonstration runs on this gateway"), "{problem}");
}

#[test]
fn the_command_ends_by_itself_and_prints_its_figures() {
    let dev = Dev::start(1);
    let plain = Gateway::start(&dev.bootstrap());
    assert_eq!(http::get(&plain.address, PATH).expect(200)["allowed"], false);
    let problem = put(&plain.address, "{}").expect(403);
    assert_eq!(problem["type"], "/docs#development-only");
    common::assert_says(
        problem["hint"].as_str().expect("a hint"),
        &["--http-demo-enable", "strandline demo"],
    );

    let lines = dev.ok(&["--json", "demo", "--seconds", "4", "--rate", "30000"]);
    let last: Value = serde_json::from_str(lines.lines().last().expect("a summary")).expect("JSON");
    assert_eq!((&last["state"], &last["ended"]), (&"stopped".into(), &"timeIsUp".into()));
    let acknowledged = number(&last, "/written/acknowledged");
    assert_eq!((acknowledged, number(&last, "/written/unknown")), (written(&plain.address), 0), "{last}");
    assert!(acknowledged > 0 && last["groups"].as_array().is_some_and(|groups| groups.len() == 3), "{last}");

    wait_for_free_lease(&plain.address);
    let text = dev.ok(&["demo", "--seconds", "1", "--no-groups"]);
    assert!(text.contains("its time limit was reached") && !text.contains("demo.orders"), "{text}");
    let nobody = format!("127.0.0.1:{}", common::free_ports(1));
    let (code, said) = dev.fails(&["--bootstrap", &nobody, "--timeout", "1s", "demo"], "");
    assert!(code == 4 && said.contains("strandline dev"), "{code} {said}");
}
