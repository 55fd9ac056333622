//! One HTTP caller's invalid records, or its writes to a topic that does not respond, fail no request of another.

use crate::common::http::{Response, get, post};
use crate::common::{Dev, Gateway, SingleNode, partitions, signal, wait_for};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

const RECORDS: &str = "/v1/topics/t/records";
const CALLERS: usize = 4;
const REQUESTS: usize = 25;
/// Number of events in a valid request.
const EVENTS: usize = 6;

/// Returns the key of an event. The keys of one caller ascend.
fn name(caller: usize, request: usize, event: usize) -> String {
    format!("{caller}-{request:03}-{event}")
}

/// Sends valid requests from several callers, while others send `invalid` ones. Returns the offset of each event.
fn write_beside(address: &str, invalid: &Value) -> BTreeMap<String, i64> {
    let is_done = AtomicBool::new(false);
    let careless = || {
        loop {
            post(address, RECORDS, &invalid.to_string()).expect(400);
            if is_done.load(Ordering::Relaxed) {
                return;
            }
        }
    };
    let careful = |caller: usize| {
        let mut offsets = Vec::new();
        for request in 0..REQUESTS {
            // The events of every fifth request need more than one batch.
            let padding = "x".repeat(if request % 5 == 0 { 1000 } else { 200 });
            let names: Vec<String> = (0..EVENTS).map(|event| name(caller, request, event)).collect();
            let events: Value = names.iter().map(|name| json!({"key": name, "value": padding})).collect();
            let response = post(address, RECORDS, &events.to_string()).expect(200);
            let results = response["results"].as_array().unwrap();
            offsets.extend(names.into_iter().zip(results.iter().map(|it| it["offset"].as_i64().unwrap())));
        }
        offsets
    };
    thread::scope(|scope| {
        scope.spawn(careless);
        scope.spawn(careless);
        let callers: Vec<_> = (0..CALLERS).map(|caller| scope.spawn(move || careful(caller))).collect();
        let ended: Vec<_> = callers.into_iter().map(|caller| caller.join()).collect();
        is_done.store(true, Ordering::Relaxed);
        ended.into_iter().flat_map(|offsets| offsets.expect("each valid request succeeds")).collect()
    })
}

#[test]
fn valid_records_are_stored_once_and_in_order_beside_invalid_ones() {
    let single = SingleNode::start(&[]);
    let cases = [
        ("cleanup.policy=compact", json!({"value": "no key"})),
        ("message.timestamp.before.max.ms=3600000", json!([{"value": 1}, {"value": 2, "timestamp": 5}])),
    ];
    for (setting, invalid) in cases {
        let small_batches = "--config=max.message.bytes=4096";
        single.cli.ok(&["topic", "create", "t", "--partitions=1", small_batches, "--config", setting]);
        let gateway = Gateway::start(&single.cli.bootstrap);
        let offsets = write_beside(&gateway.address, &invalid);

        for caller in 0..CALLERS {
            let own = offsets.iter().filter(|(name, _)| name.starts_with(&format!("{caller}-")));
            assert!(own.map(|(_, offset)| offset).is_sorted(), "{setting}: {offsets:?}");
        }
        let read = get(&gateway.address, &format!("{RECORDS}?partition=0&offset=0&max=10000")).expect(200);
        let stored = read["events"].as_array().unwrap();
        assert_eq!(stored.len(), CALLERS * REQUESTS * EVENTS, "{setting}");
        for event in stored {
            assert_eq!(event["offset"], offsets[event["key"].as_str().unwrap()], "{setting}");
        }
        single.cli.ok(&["topic", "delete", "t"]);
    }
}

/// A node that is stopped until this is dropped.
struct FrozenProcess(i32);

impl FrozenProcess {
    fn new(pid: i32) -> FrozenProcess {
        signal(pid, libc::SIGSTOP);
        FrozenProcess(pid)
    }
}

impl Drop for FrozenProcess {
    fn drop(&mut self) {
        signal(self.0, libc::SIGCONT);
    }
}

/// Topics that requests name beside the stalled one.
const OTHERS: [&str; 2] = ["audit", "usage"];

#[test]
fn writes_that_wait_for_a_frozen_follower_leave_room_for_another_topic() {
    let dev = Dev::start(3);
    dev.ok(&[
        "topic",
        "create",
        "stuck",
        "--partitions=1",
        "--replication=3",
        "--config=min.insync.replicas=3",
    ]);
    dev.ok(&["topic", "create", "healthy", "--partitions=3", "--replication=1"]);
    for topic in OTHERS {
        dev.ok(&["topic", "create", topic, "--partitions=1", "--replication=1"]);
    }
    dev.wait_in_sync();
    let leader = partitions(&dev.cli(), "stuck")[0]["leader"].as_u64().unwrap();
    let of_leader = partitions(&dev.cli(), "healthy").iter().position(|it| it["leader"] == leader).unwrap();
    let controller = dev.cli().json(&["cluster", "status"])["raft"]["leader"].as_u64().unwrap();
    let follower = (1..=3).find(|node| ![leader, controller].contains(node)).unwrap();

    let bootstrap = dev.bootstrap();
    let bootstrap = bootstrap.split(',').nth(leader as usize - 1).unwrap();
    let limits = ["--http-max-inflight-requests", "20", "--http-request-timeout-ms", "60000"];
    let gateway = Gateway::start_with(bootstrap, &limits);
    let write = |topic: &str, partition: usize| -> Response {
        let event = json!({"topic": topic, "partition": partition, "value": 1});
        post(&gateway.address, "/produce", &event.to_string())
    };
    let write_both = |other: usize| -> Response {
        let events =
            json!([{"topic": "stuck", "value": 1}, {"topic": OTHERS[other % OTHERS.len()], "value": 1}]);
        post(&gateway.address, "/produce", &events.to_string())
    };
    for (other, topic) in OTHERS.iter().enumerate() {
        let written = write_both(other).expect(200);
        assert_eq!(written["results"][0]["topic"], "stuck");
        assert_eq!(written["results"][1]["topic"], *topic);
    }
    write("healthy", of_leader).expect(200);

    thread::scope(|scope| {
        let frozen = FrozenProcess::new(dev.pid(follower as u16).unwrap());
        let mut waiting = Vec::new();
        // As many as the gateway has slots, one after the other.
        for admitted in 1..=20 {
            let request = scope.spawn(move || write_both(admitted));
            let gauge = format!(r#"strandline_http_in_flight_requests{{class="write"}} {admitted}"#);
            let is_admitted = || get(&gateway.address, "/metrics").body.lines().any(|line| line == gauge);
            wait_for("a write to wait or to be refused", || request.is_finished() || is_admitted());
            waiting.push(request);
        }
        write("healthy", of_leader).expect(200);
        let (refused, waiting): (Vec<_>, Vec<_>) = waiting.into_iter().partition(|it| it.is_finished());
        assert!(!refused.is_empty() && waiting.len() >= 16, "{} were refused", refused.len());
        for request in refused {
            request.join().unwrap().expect(429);
        }

        drop(frozen);
        let statuses: Vec<u16> = waiting.into_iter().map(|it| it.join().unwrap().status).collect();
        assert_eq!(statuses[..16], [200; 16]);
    });
}
