//! Work queues over HTTP: receipts, outcomes, delays, schemas, limits and permissions.

use crate::access::{ADMIN_PASSWORD, SecuredNode};
use crate::common::http::{self, Response};
use crate::common::{Dev, assert_says, wait_for};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use std::sync::Mutex;
use std::time::{SystemTime, UNIX_EPOCH};
use strandline_client::{Quota, QuotaName};

const QUEUE: &str = "/v1/queues/mail/senders";
const LETTERS: &str = "/v1/queues/mail/senders/dead-letters";
const RECORDS: &str = "/v1/topics/mail/records";
const HOUR_MS: u64 = 3_600_000;

/// Starts a cluster with the queue of [`QUEUE`]: one partition, no backoff, and locks that outlast a test.
fn start(nodes: u16, options: &[&str]) -> (Dev, Worker) {
    let dev = Dev::start_with_env(nodes, &[], &[("STRANDLINE_FETCH_INFLIGHT_MAX_BYTES", "1MiB")]);
    let settings = ["--config=share.retry.backoff.ms=0", "--config=share.record.lock.duration.ms=3600000"];
    dev.ok(&[&["queue", "create", "mail", "senders", "--partitions=1"], &settings[..], options].concat());
    let worker = Worker::at(dev.http(1));
    (dev, worker)
}

/// A client of one gateway.
struct Worker {
    address: String,
    login: Option<String>,
}

impl Worker {
    fn at(address: String) -> Worker {
        wait_for("the gateway to be ready", || http::get(&address, "/readyz").status == 200);
        Worker { address, login: None }
    }

    fn logged_in(cluster: &SecuredNode, user: &str, password: &str) -> Worker {
        let login = format!("authorization: Basic {}", BASE64.encode(format!("{user}:{password}")));
        Worker { login: Some(login), ..Worker::at(cluster.http()) }
    }

    fn send(&self, method: &str, path: &str, body: &str) -> Response {
        let headers: Vec<_> =
            self.login.as_deref().into_iter().chain(["content-type: application/json"]).collect();
        http::request(&self.address, method, path, &headers, body)
    }

    fn get(&self, path: &str) -> Response {
        self.send("GET", path, "")
    }

    fn post(&self, path: &str, body: Value) -> Response {
        self.send("POST", path, &body.to_string())
    }

    fn receive(&self, query: &str) -> Response {
        self.send("POST", &format!("{QUEUE}/receive?{query}"), "")
    }

    /// Receives exactly so many events.
    fn take(&self, count: usize, query: &str) -> Vec<Value> {
        let mut taken = Vec::new();
        wait_for("jobs", || {
            taken.extend(events(self.receive(&format!("max={}&wait_ms=2000&{query}", count - taken.len()))));
            taken.len() == count
        });
        taken
    }

    fn acknowledge(&self, acknowledgements: Value) -> Response {
        self.post(&format!("{QUEUE}/acknowledge"), json!({ "acknowledgements": acknowledgements }))
    }

    fn accept(&self, job: &Value) -> Response {
        self.acknowledge(json!([{ "receipt": job["receipt"] }]))
    }

    fn wait_for_figure(&self, name: &str, value: u64) {
        wait_for(&format!("{name} to be {value}"), || self.get(QUEUE).expect(200)["status"][name] == value);
    }
}

#[track_caller]
fn events(response: Response) -> Vec<Value> {
    response.expect(200)["events"].as_array().expect("events").clone()
}

#[track_caller]
fn refused(response: Response, status: u16, kind: &str, says: &str) -> Value {
    assert_says(&response.body, &[says]);
    let problem = response.expect(status);
    assert_eq!(problem["type"], format!("/docs#{kind}"), "{problem}");
    problem
}

fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970").as_millis() as u64
}

#[test]
fn each_outcome_takes_effect_through_any_gateway() {
    let (dev, worker) = start(3, &[]);
    let other = Worker::at(dev.http(2));
    let sent =
        (0..5).map(|n| json!({ "key": format!("k{n}"), "value": { "n": n }, "headers": { "h": "v" } }));
    worker.post(RECORDS, sent.collect()).expect(200);
    let jobs = worker.take(5, "");
    let expected = json!({
        "topic": "mail", "partition": 0, "offset": 1, "timestamp": jobs[1]["timestamp"],
        "key": "k1", "value": { "n": 1 }, "headers": { "h": "v" },
        "receipt": jobs[1]["receipt"], "deliveryCount": 1, "lockMs": HOUR_MS,
    });
    assert_eq!(jobs[1], expected);
    assert!(events(other.receive("wait_ms=100")).is_empty(), "all are locked");

    let response = other.acknowledge(json!([
        { "receipt": jobs[0]["receipt"], "outcome": "accept" },
        { "receipt": jobs[1]["receipt"], "outcome": "release" },
        { "receipt": jobs[2]["receipt"], "outcome": "release", "delayMs": HOUR_MS },
        { "receipt": jobs[3]["receipt"], "outcome": "reject", "reason": "no such address" },
        { "receipt": jobs[4]["receipt"], "outcome": "renew" },
    ]));
    assert_eq!(response.expect(200), json!({ "acknowledged": 5 }));
    worker.accept(&jobs[0]).expect(200);
    let again = &other.take(1, "")[0];
    assert_eq!([&again["offset"], &again["deliveryCount"]], [1, 2]);
    worker.wait_for_figure("lag", 3);
    let letter = &events(worker.get("/consume?topic=dlq.senders"))[0];
    assert_eq!([&letter["key"], &letter["headers"]["__dlq.errors.message"]], ["k3", "no such address"]);

    let queue = worker.get(QUEUE).expect(200);
    assert_eq!(["available", "locked", "backoff", "dead"].map(|name| &queue["status"][name]), [0, 2, 1, 0]);
    assert_eq!(queue["partitions"][0]["startOffset"], 1);
    assert_eq!(other.get("/v1/queues?search=send").expect(200)["queues"][0]["status"]["lag"], 3);
    assert_eq!(other.get("/v1/queues?search=other").expect(200), json!({ "total": 0, "queues": [] }));
    let readers = json!([{ "group": "senders", "state": "Queue", "lag": 3 }]);
    wait_for("the queue in the usage", || worker.get("/v1/topics/mail/usage").json()["groups"] == readers);
}

#[test]
fn a_stale_receipt_fails_alone_and_finishes_nothing() {
    let (dev, worker) = start(1, &[]);
    worker.post(RECORDS, json!([{ "value": 0 }, { "value": 1 }])).expect(200);
    let held = worker.take(1, "").remove(0);
    let expired = worker.take(1, "lock_ms=1000").remove(0);
    let again = &worker.take(1, "")[0];
    assert_eq!([&expired["lockMs"], &again["offset"], &again["deliveryCount"]], [1000, 1, 2]);

    let both = json!([{ "receipt": held["receipt"] }, { "receipt": expired["receipt"] }]);
    let problem = refused(worker.acknowledge(both), 409, "stale-receipt", "another worker");
    assert_eq!([&problem["results"][0]["acknowledged"], &problem["may_have_happened"]], [true, true]);
    assert_eq!(problem["results"][1]["problem"]["status"], 409);
    worker.wait_for_figure("lag", 1);

    dev.ok(&["queue", "reset", "senders", "--topic", "mail", "--to", "earliest"]);
    assert_eq!(refused(worker.accept(again), 409, "stale-receipt", "reset")["may_have_happened"], false);
    assert_eq!(worker.take(2, "")[1]["deliveryCount"], 1);
}

#[test]
fn a_malformed_request_is_explained_and_changes_nothing() {
    let (dev, worker) = start(1, &[]);
    worker.post(RECORDS, json!({ "value": 0 })).expect(200);
    for (query, says) in [
        ("max=0", "1 to 1000"),
        ("max=1001", "1 to 1000"),
        ("wait_ms=30001", "at most 30000"),
        ("lock_ms=30", "1 second to 12 hours"),
        ("lockMs=5000", "lock_ms"),
    ] {
        refused(worker.receive(query), 400, "invalid-request", says);
    }
    refused(worker.post(&format!("{QUEUE}/receive"), json!({ "max": 5 })), 400, "invalid-request", "query");
    refused(worker.post("/v1/queues/post/senders/receive", json!({})), 404, "unknown-topic", "post");
    refused(worker.get("/v1/queues/mail/nobody"), 404, "unknown-group", "nobody");
    refused(worker.get("/v1/queues/dlq.senders/senders"), 404, "unknown-group", "does not read");
    dev.ok(&["group", "reset", "billing", "--topic", "mail", "--to", "earliest", "--create"]);
    refused(
        worker.post("/v1/queues/mail/billing/receive", json!({})),
        409,
        "no-common-assignor",
        "consumer group",
    );

    let job = &worker.take(1, "")[0];
    let receipt = job["receipt"].as_str().unwrap();
    for wrong in ["", "null", "é", &receipt[1..], &receipt[..receipt.len() - 4], &receipt.repeat(99)] {
        let response = worker.acknowledge(json!([{ "receipt": receipt }, { "receipt": wrong }]));
        assert_eq!(refused(response, 400, "invalid-receipt", "malformed")["index"], 1);
    }
    for (acknowledgements, says) in [
        (json!([]), "1 to 1000"),
        (json!([{ "receipt": receipt, "delayMs": 5 }]), "outcome release"),
        (json!([{ "receipt": receipt, "reason": "bad" }]), "outcome reject"),
        (json!([{ "receipt": receipt, "action": "release" }]), "outcome"),
        (json!([{ "receipt": receipt, "outcome": "nack" }]), "release"),
        (json!([{ "receipt": receipt, "outcome": "release", "delayMs": u64::MAX }]), "7 days"),
    ] {
        refused(worker.acknowledge(acknowledgements), 400, "invalid-request", says);
    }
    // A new group begins with the oldest record.
    let foreign = &events(worker.post("/v1/queues/mail/a%2Fb/receive?wait_ms=30000", json!({})))[0];
    refused(worker.accept(foreign), 400, "invalid-receipt", "group senders");
    assert_eq!([&job["deliveryCount"], &worker.get(QUEUE).expect(200)["status"]["locked"]], [1, 1]);
}

#[test]
fn a_full_list_is_an_error_until_a_record_is_finished() {
    let (dev, worker) = start(1, &["--ordered"]);
    for _ in 0..10 {
        worker.post(RECORDS, (0..1000).map(|n| json!({ "key": "busy", "value": n })).collect()).expect(200);
    }
    worker.post(RECORDS, json!({ "key": "other", "value": 0 })).expect(200);
    let first = &worker.take(1, "")[0];
    let release = json!([{ "receipt": first["receipt"], "outcome": "release", "delayMs": HOUR_MS }]);
    worker.acknowledge(release).expect(200);
    wait_for("the list to fill", || worker.receive("wait_ms=200").status != 200);
    // If the refusal waited for this gateway's timeout, the test's own would pass first.
    let patient = crate::common::Gateway::start_with(&dev.bootstrap(), &["--http-request-timeout-ms", "10m"]);
    refused(Worker::at(patient.address.clone()).receive(""), 409, "queue-full", "offset 0");
    assert_eq!(worker.get(QUEUE).expect(200)["partitions"][0]["blockingOffset"], 0);
    // A late accept counts, because no other worker holds the record.
    worker.accept(first).expect(200);
    let next = worker.take(2, "");
    assert_eq!([&next[0]["offset"], &next[1]["offset"]], [1, 10_000]);
}

#[test]
fn a_delayed_record_waits_and_a_wrong_time_fails_only_its_own_request() {
    let (_dev, worker) = start(1, &["--max-delay=2h"]);
    let at = |time: &dyn ToString| json!({ "value": 0, "headers": { "deliver-at": time.to_string() } });
    for (event, says) in [
        (at(&(wall_ms() / 1000)), "seconds"),
        (at(&"2030-01-01T00:00:00Z"), "date"),
        (at(&(wall_ms() + 3 * HOUR_MS)), "delivery.delay.max.ms"),
    ] {
        refused(worker.post(RECORDS, event.clone()), 400, "invalid-delivery-time", says);
        refused(
            worker.post(&format!("{RECORDS}?atomic=true"), json!([event])),
            400,
            "invalid-delivery-time",
            says,
        );
    }
    let later = at(&(wall_ms() + HOUR_MS));
    let requests = [(at(&"x"), 400), (json!([at(&"x")]), 400), (json!([later]), 200), (later, 200)];
    std::thread::scope(|scope| {
        for (body, status) in &requests {
            scope.spawn(|| (0..25).for_each(|_| drop(worker.post(RECORDS, body.clone()).expect(*status))));
        }
    });
    let due_ms = wall_ms() + 1500;
    let written = worker.post(RECORDS, at(&due_ms)).expect(200);
    assert_eq!(worker.take(1, "")[0]["offset"], written["offset"]);
    assert!(wall_ms() >= due_ms, "the record came early");
    worker.wait_for_figure("delayed", 50);
}

#[test]
fn records_are_decoded_and_bad_ones_come_raw_with_their_receipts() {
    let (_dev, worker) = start(1, &[]);
    let schema = json!({ "schema": r#"{"type":"map","values":"long"}"# });
    assert_eq!(worker.post("/subjects/mail-value/versions", schema).expect(200)["id"], 1);
    worker.post(RECORDS, json!({ "value": { "n": i64::MAX }, "valueSchema": { "id": 1 } })).expect(200);
    // The first is cut short. The others name more unknown schemas than one response looks up.
    let bad: Vec<_> = (1..100).map(|id| BASE64.encode([0, 0, 0, 0, id, 0xff])).collect();
    let sent = bad.iter().map(|value| json!({ "value": value, "valueEncoding": "base64" }));
    worker.post(RECORDS, sent.collect()).expect(200);

    let mut jobs = worker.take(100, "decode=true");
    jobs.sort_by_key(|job| job["offset"].as_i64());
    assert_eq!([&jobs[0]["value"]["n"], &jobs[0]["valueSchema"]["id"]], [i64::MAX, 1]);
    for (job, value) in jobs[1..].iter().zip(bad) {
        assert!(job["value"] == value && job["valueError"].is_string() && job["deliveryCount"] == 1, "{job}");
    }
    let rejections = jobs.iter().map(|job| json!({ "receipt": job["receipt"], "outcome": "reject" }));
    worker.acknowledge(rejections.collect()).expect(200);
    worker.wait_for_figure("lag", 0);
}

#[test]
fn records_that_exceed_the_memory_for_responses_are_delivered_once() {
    const COUNT: usize = 48;
    let (dev, worker) = start(1, &[]);
    // Each is larger than all memory of the gateway, and small for the leader.
    let lines = format!("{}\n", "x".repeat(300_000)).repeat(COUNT);
    dev.cli().produce_ok(&["mail", "--compression", "lz4"], &lines);
    let offsets = Mutex::new(Vec::new());
    let work = || {
        wait_for("all jobs", || {
            let jobs = events(worker.receive("max=4&wait_ms=200"));
            assert!(jobs.len() <= 1 && jobs.iter().all(|job| job["deliveryCount"] == 1));
            let mut offsets = offsets.lock().unwrap();
            offsets.extend(jobs.iter().map(|job| job["offset"].as_u64().unwrap() as usize));
            offsets.len() >= COUNT
        });
    };
    std::thread::scope(|scope| (0..8).for_each(|_| drop(scope.spawn(work))));
    let mut offsets = offsets.into_inner().unwrap();
    offsets.sort_unstable();
    assert_eq!(offsets, Vec::from_iter(0..COUNT));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_needs_read_on_group_and_topic_and_keeps_its_quota() {
    let cluster = SecuredNode::start();
    cluster.admin(&["queue", "create", "mail", "senders", "--partitions=1"]);
    let user = |name: &str, resources: &[&str]| {
        cluster.add_user(name, "x");
        cluster.admin(&[&["acl", "add", "--user", name, "--allow", "read"], resources].concat());
        Worker::logged_in(&cluster, name, "x")
    };
    let admin = Worker::logged_in(&cluster, "admin", ADMIN_PASSWORD);
    admin.post(RECORDS, json!({ "value": "x".repeat(100_000) })).expect(200);
    let bob = user("bob", &["--topic=mail", "--group=senders"]);
    let job = &bob.take(1, "")[0];
    for (unauthorized, lacks) in
        [(user("t", &["--topic=mail"]), "group senders"), (user("g", &["--group=senders"]), "topic mail")]
    {
        for response in [unauthorized.receive(""), unauthorized.accept(job), unauthorized.get(QUEUE)] {
            refused(response, 403, "access-denied", lacks);
        }
        assert_eq!(unauthorized.get("/v1/queues").expect(200), json!({ "total": 0, "queues": [] }));
    }
    Worker::at(cluster.http()).accept(job).expect(401);
    assert_eq!(bob.get("/v1/queues").expect(200)["queues"][0]["status"]["lag"], 1);
    assert!(
        bob.get(QUEUE).expect(200)["configs"].is_null() && admin.get(QUEUE).expect(200)["configs"].is_array()
    );
    bob.accept(job).expect(200);
    assert!(bob.get(QUEUE).expect(200)["deadJobs"].is_null(), "bob may not describe the dead-letter topic");
    bob.post(&format!("{QUEUE}/redrive"), json!({})).expect(403);
    bob.get(LETTERS).expect(403);
    bob.post(&format!("{LETTERS}/0/0/redrive"), json!({})).expect(403);
    bob.post(&format!("{LETTERS}/0/0/discard"), json!({})).expect(403);
    bob.post("/v1/queues", json!({ "topic": "mail", "group": "others" })).expect(403);

    let limits = [("consumer_byte_rate".to_owned(), 100_000)].into();
    let quota = Quota { user: Some(QuotaName::Named("bob".to_owned())), client_id: None, limits };
    cluster.client("admin", ADMIN_PASSWORD).connect().await.unwrap().admin().set_quota(&quota).await.unwrap();
    let metric = r#"strandline_throttled_requests_total{protocol="grpc",request="fetch"} "#;
    wait_for("a receive to be held back", || {
        admin.post(RECORDS, json!({ "value": "x".repeat(300_000) })).expect(200);
        bob.take(1, "");
        let page = admin.get("/metrics").body;
        page.lines().filter_map(|line| line.strip_prefix(metric)).any(|count| count.parse::<f64>() != Ok(0.0))
    });
}

#[test]
fn an_operator_finds_the_job_that_holds_its_key_and_rejects_it() {
    let (_dev, worker) = start(1, &["--ordered"]);
    worker.post(RECORDS, json!([{ "key": "k", "value": 1 }, { "key": "k", "value": 2 }]));
    worker.take(1, "");
    let partition = || worker.get(QUEUE).expect(200)["partitions"][0].clone();
    wait_for("the hold", || partition()["holds"][0]["cause"] == "key");
    let settle = |query: &str, offset: i64, action: &str| {
        worker.post(
            &format!("{QUEUE}/settle{query}"),
            json!({ "partition": 0, "offset": offset, "action": action }),
        )
    };
    refused(settle("", 1, "run"), 409, "job-state", "waits for offset 0");
    settle("", 0, "release").expect(400);
    assert_eq!(settle("?dryRun=true", 0, "reject").expect(200)["dryRun"], true);
    assert_eq!(partition()["jobs"][0]["state"], "locked");
    assert_eq!(settle("", 0, "reject").expect(200)["before"]["state"], "locked");
    assert_eq!(worker.take(1, "")[0]["offset"], 1);
}

/// Writes the jobs 0, 1, … and rejects each, so that its letter has the offset of its value.
fn kill_jobs(worker: &Worker, count: u64) {
    for value in 0..count {
        worker.post(RECORDS, json!({ "value": value })).expect(200);
        let receipt = &worker.take(1, "")[0]["receipt"];
        let reason = format!("failure {value}");
        worker
            .acknowledge(json!([{ "receipt": receipt, "outcome": "reject", "reason": reason }]))
            .expect(200);
        wait_for("the letter", || waiting_letters(worker, "").last() == Some(&value));
    }
}

fn waiting_letters(worker: &Worker, query: &str) -> Vec<u64> {
    let listed = worker.get(&format!("{LETTERS}{query}")).expect(200);
    listed["letters"].as_array().unwrap().iter().map(|letter| letter["offset"].as_u64().unwrap()).collect()
}

/// The values that the queue's topic has behind its first `count` records.
fn sent_again(worker: &Worker, count: u64) -> Vec<u64> {
    let events = events(worker.get(&format!("{RECORDS}?offset={count}")));
    events.iter().map(|event| event["value"].as_u64().unwrap()).collect()
}

#[test]
fn a_letter_that_was_redriven_or_discarded_alone_is_not_sent_by_a_later_redrive() {
    let (dev, worker) = start(1, &[]);
    kill_jobs(&worker, 4);
    let page = worker.get(&format!("{LETTERS}?offset=1&max=2")).expect(200);
    let letter = &page["letters"][0];
    assert_eq!((&letter["reason"], &letter["deliveries"]), (&json!("failure 1"), &json!(1)));
    assert_eq!((&letter["value"], &letter["job"]), (&json!("1"), &json!({ "partition": 0, "offset": 1 })));
    assert_eq!(page["next"], json!({ "partition": 0, "offset": 3 }));
    let settle = |path: &str| worker.send("POST", &format!("{LETTERS}/{path}"), "");

    assert_eq!(settle("0/1/discard?dryRun=true").expect(200)["dryRun"], true);
    assert_eq!(worker.get("/v1/queues").expect(200)["total"], 1, "a list and a dry run leave no progress");
    assert_eq!(settle("0/2/redrive").status, 204);
    settle("0/1/discard").expect(200);
    assert_eq!(waiting_letters(&worker, ""), [0, 3]);
    wait_for("the count", || worker.get(QUEUE).expect(200)["deadJobs"]["count"] == 2);
    for path in ["0/2/redrive", "0/2/discard", "0/1/redrive", "0/4/redrive", "7/0/discard", "0/-1/discard"] {
        refused(settle(path), 409, "conflict", "no letter waits");
    }
    dev.ok(&["topic", "create", "other"]);
    let of_other_topic = worker.send("POST", "/v1/queues/other/senders/dead-letters/0/0/discard", "");
    refused(of_other_topic, 409, "conflict", "no dead letter of this queue");

    dev.ok(&["queue", "redrive", "senders"]);
    assert_eq!(sent_again(&worker, 4), [2, 0, 3]);
    assert!(waiting_letters(&worker, "").is_empty());
}

#[test]
fn requests_at_the_same_time_send_each_letter_once() {
    let (_dev, worker) = start(1, &[]);
    kill_jobs(&worker, 4);
    let successes = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for offset in [1, 1, 1, 3, 3, 3] {
            let (worker, successes) = (&worker, &successes);
            scope.spawn(move || {
                loop {
                    let response = worker.send("POST", &format!("{LETTERS}/0/{offset}/redrive"), "");
                    if response.status == 204 {
                        return successes.lock().unwrap().push(offset);
                    }
                    if !response.body.contains("not reached") {
                        return drop(refused(response, 409, "conflict", "no letter waits"));
                    }
                }
            });
        }
    });
    for mut offsets in [successes.into_inner().unwrap(), sent_again(&worker, 4)] {
        offsets.sort_unstable();
        assert_eq!(offsets, [1, 3]);
    }
    assert_eq!(waiting_letters(&worker, ""), [0, 2]);
}

#[test]
fn the_documented_permissions_settle_single_letters() {
    let cluster = SecuredNode::start();
    cluster.admin(&["queue", "create", "mail", "senders", "--partitions=1"]);
    let admin = Worker::logged_in(&cluster, "admin", ADMIN_PASSWORD);
    kill_jobs(&admin, 3);
    cluster.add_user("ann", "x");
    let ann = Worker::logged_in(&cluster, "ann", "x");
    let allow = |operation: &str, resource: &str| {
        cluster.admin(&["acl", "add", "--user=ann", "--allow", operation, resource]);
    };
    let settle = |path: &str| ann.send("POST", &format!("{LETTERS}/{path}"), "");

    allow("describe-configs", "--group=senders");
    allow("describe", "--topic=mail");
    allow("read", "--topic=dlq.senders");
    allow("read", "--group=senders.redrive");
    wait_for("the list", || ann.get(LETTERS).status == 200);
    refused(settle("0/1/discard"), 403, "access-denied", "senders.redrive");
    allow("alter-configs", "--group=senders.redrive");
    wait_for("the permission to discard", || settle("0/1/discard?dryRun=true").status == 200);
    settle("0/1/discard").expect(200);
    refused(settle("0/2/redrive"), 403, "access-denied", "topic mail");
    allow("write", "--topic=mail");
    wait_for("the redrive", || settle("0/2/redrive").status == 204);
    assert_eq!(waiting_letters(&ann, ""), [0]);
    assert_eq!(sent_again(&admin, 3), [2]);
}

#[test]
fn a_mirror_follows_the_decisions_about_letters_and_makes_none_before_its_promotion() {
    let (east, primary) = start(1, &[]);
    kill_jobs(&primary, 4);
    let settle = |worker: &Worker, path: &str| worker.send("POST", &format!("{LETTERS}/{path}"), "");
    settle(&primary, "0/2/discard").expect(200);
    let west = Dev::start(1);
    west.ok(&["mirror", "start", "--from", &east.bootstrap()]);
    let mirror = Worker::at(west.http(1));
    let wait_for_letters = |offsets: &[u64]| {
        wait_for("the mirror to follow", || {
            mirror.get(LETTERS).status == 200 && waiting_letters(&mirror, "") == offsets
        });
    };
    wait_for_letters(&[0, 1, 3]);

    for path in ["0/1/discard?dryRun=true", "0/1/discard", "0/1/redrive"] {
        refused(settle(&mirror, path), 409, "conflict", "read-only copy");
    }
    assert_eq!(settle(&primary, "0/3/redrive").status, 204);
    wait_for_letters(&[0, 1]);
    wait_for("the job", || sent_again(&mirror, 4) == [3]);

    west.ok(&["mirror", "promote", "--yes"]);
    settle(&mirror, "0/1/discard").expect(200);
    west.ok(&["queue", "redrive", "senders"]);
    assert_eq!(sent_again(&mirror, 4), [3, 0]);
}
