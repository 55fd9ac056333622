//! Webhooks with real processes: the manual's section, retries and the dead-letter queue, thresholds, a gateway that is
//! killed, and the permissions of tenants. Every URL is that of a receiver which the test has started.

mod permissions;
pub mod receiver;

use crate::common::{Gateway, SingleNode, http, wait_for};
use receiver::{Receiver, SECRET};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

/// Writes a gateway's file that allows these receivers, and returns its path.
fn gateway_file(directory: &Path, receivers: &[&Receiver], attempts: u32) -> String {
    let allow: Vec<&str> = receivers.iter().map(|receiver| receiver.address.as_str()).collect();
    // The receivers know only the second secret, as during a rotation.
    let text = format!(
        "[ingest]\ndevelopment = true\npartitions = 2\nretry_backoff_ms = 1\n\
         [ingest.webhooks]\nallow = {allow:?}\nattempts = {attempts}\nretry_backoff_ms = 20\n\
         retry_backoff_max_ms = 200\ntimeout_ms = 120000\nsecrets.s = ['whsec_{}', '{SECRET}']",
        "A".repeat(32)
    );
    let path = directory.join("gateway.toml");
    std::fs::write(&path, text).expect("it is written");
    path.display().to_string()
}

fn rule(name: &str, receiver: &Receiver, on: &[&str]) -> Value {
    json!({ "name": name, "url": format!("http://{}/t0k3n", receiver.address), "secret": "s", "on": on })
}

fn change(webhooks: &[Value]) -> String {
    json!({ "merge": true, "document": { "webhooks": webhooks } }).to_string()
}

fn post(gateway: &Gateway, path: &str, body: &str) -> Value {
    let response = http::request(&gateway.address, "POST", path, &["content-type: application/json"], body);
    assert!((200..300).contains(&response.status), "{path}: {response:?}");
    response.json()
}

fn reject(gateway: &Gateway, numbers: Range<u32>) {
    let events: Value = numbers.map(|n| json!({ "client": format!("c{n}"), "amount": "many" })).collect();
    post(gateway, "/api/events", &events.to_string());
}

fn clients(numbers: Range<u32>) -> BTreeSet<String> {
    numbers.map(|n| format!("c{n}")).collect()
}

fn state(gateway: &Gateway, name: &str) -> Value {
    let response = http::get(&gateway.address, "/api/webhooks").expect(200);
    let mut all = response["webhooks"].as_array().expect("a list").iter();
    all.find(|webhook| webhook["name"] == name).cloned().unwrap_or_default()
}

/// Starts a node without a store, and two gateways.
fn start(receivers: &[&Receiver], attempts: u32) -> (SingleNode, Vec<Gateway>) {
    let single = SingleNode::start(&["--ingest-store", "none"]);
    let file = gateway_file(single.dir.path(), receivers, attempts);
    let gateways = [(); 2].map(|()| Gateway::start_with(&single.cli.bootstrap, &["--ingest-config", &file]));
    (single, gateways.into())
}

#[test]
fn the_manuals_section_works_as_written() {
    let page = include_str!("../../../docs/develop/ingest-webhooks.md");
    let section =
        page.split("\n## ").find(|section| section.starts_with("Set up a webhook\n")).expect("the section");
    let receiver = Receiver::start(|_| Some(200));
    let section = section.replace("127.0.0.1:9000", &receiver.address);
    let blocks =
        section.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').expect("a line").1);
    let [file, rules, commands, message] = blocks.collect::<Vec<_>>()[..] else { panic!("four blocks") };
    let single = SingleNode::start(&["--ingest-store", "none"]);
    let path = single.dir.path().join("gateway.toml");
    std::fs::write(&path, file).expect("it is written");
    std::fs::write(single.dir.path().join("webhooks.toml"), rules).expect("it is written");
    let gateway =
        Gateway::start_with(&single.cli.bootstrap, &["--ingest-config", &path.display().to_string()]);
    let says = |text: &str, expected: &str| {
        let mut parts = expected.split('…').map(str::trim);
        parts.try_fold(text, |rest, part| Some(rest.split_once(part)?.1)).is_some()
    };
    for step in commands.split("$ ").skip(1) {
        let (command, expected) = step.split_once('\n').expect("a line");
        wait_for(command, || match command.strip_prefix("curl -s localhost:8080") {
            Some(rest) => {
                let (path, body) = rest.split_once(" -d ").expect("a body");
                says(&http::post(&gateway.address, path, body.trim_matches('\'')).body, expected)
            }
            None => {
                let words: Vec<&str> = command.split(' ').skip(1).collect();
                let output =
                    single.cli.command(&words).current_dir(single.dir.path()).output().expect("it runs");
                assert!(output.status.success(), "{command}: {output:?}");
                says(&String::from_utf8_lossy(&output.stdout), expected)
            }
        });
    }
    let mut expected: Value = serde_json::from_str(message).expect("JSON");
    let [call] = &receiver.calls()[..] else { panic!("one call") };
    expected["timestamp"] = call.body["timestamp"].clone();
    assert_eq!(call.body, expected);
}

#[test]
fn failed_messages_block_nothing_and_end_in_a_dead_letter_queue_that_every_gateway_shows() {
    let picky = Receiver::start(|body| Some(if body["data"]["clientId"] == "c1" { 500 } else { 200 }));
    let silent = Receiver::start(|_| None);
    let forbidden = Receiver::start(|_| Some(200));
    let (single, gateways) = start(&[&picky, &silent], 3);
    let one = &gateways[0];
    let two = &gateways[1];
    reject(one, 0..1);
    assert!(!single.cli.ok(&["topic", "list"]).contains("ingest.webhooks"));
    let rules = [("picky", &picky), ("silent", &silent), ("forbidden", &forbidden)];
    let rules = rules.map(|(name, receiver)| rule(name, receiver, &["rejected", "failed"]));
    post(one, "/api/rules", r#"{"merge":true,"document":{"tenants":{"field":"org"}}}"#);
    post(one, "/api/rules", &change(&rules));

    reject(two, 1..200);
    single.cli.refuses(
        &["produce", "ingest.events"],
        r#"{"client":"c200","amount":"many"}"#,
        8,
        &["invalid_amount"],
    );
    post(
        one,
        "/api/events?simulateFailure=true&tenant=t",
        r#"{"client":"f","metric":"m","amount":1,"ts":0}"#,
    );
    wait_for("the other messages", || picky.clients() == clients(2..201));
    wait_for("the failed event", || picky.accepted("event.failed").len() == 1);
    let failed = &picky.accepted("event.failed")[0];
    assert_eq!([&failed["tenant"], &failed["clientId"], &failed["metric"]], ["t", "f", "m"]);
    for gateway in &gateways {
        wait_for("the dead end", || state(gateway, "picky")["dead"] == 1);
        let metrics = http::get(&gateway.address, "/metrics").body;
        assert!(metrics.contains(r#"strandline_ingest_webhook_messages{webhook="picky",state="dead"} 1"#));
    }
    assert_eq!(picky.accepted("event.rejected").len(), 199, "only one gateway delivers");
    let refused: Vec<String> =
        picky.calls().into_iter().filter(|call| call.status == Some(500)).map(|call| call.id).collect();
    let id = &refused[0];
    assert_eq!(refused, [id.as_str(); 3]);
    let listed = single.cli.json(&["ingest", "webhooks", "messages", "picky"]);
    assert_eq!(listed, http::get(&two.address, "/api/webhooks/picky/messages").expect(200));
    assert_eq!((&listed["messages"][0]["id"], &listed["messages"][0]["attempts"]), (&json!(id), &json!(3)));
    assert_eq!(
        single.cli.json(&["ingest", "webhooks", "show", "picky", id])["body"]["data"]["clientId"],
        "c1"
    );

    wait_for("the backlog of the silent receiver", || state(one, "silent")["backlog"].as_u64() >= Some(200));
    let blocked = state(one, "forbidden");
    assert!(
        blocked["status"] == "idle" && blocked["error"].to_string().contains("is not allowed"),
        "{blocked}"
    );
    assert!(forbidden.calls().is_empty() && !blocked.to_string().contains("t0k3n"));

    // 410 stops the webhook until it is resumed. Nothing is lost meanwhile.
    picky.respond_with(|_| Some(410));
    http::post(&two.address, "/api/webhooks/picky/retry?id=", "").expect(400);
    assert_eq!(post(two, &format!("/api/webhooks/picky/retry?id={id}"), "")["count"], 1);
    wait_for("the webhook to stop", || state(one, "picky")["status"] == "gone");
    picky.respond_with(|_| Some(200));
    reject(one, 201..203);
    wait_for("the events to wait", || state(one, "picky")["backlog"] == 2);
    assert_eq!(picky.clients(), clients(2..201));
    assert_eq!(single.cli.json(&["ingest", "webhooks", "resume", "picky"])["resumed"], true);
    wait_for("the rest", || picky.clients() == clients(1..203));
    assert_eq!(picky.calls().iter().filter(|call| call.id == *id).count(), 5);

    picky.respond_with(|_| Some(400));
    single.cli.ok(&["ingest", "webhooks", "test", "picky"]);
    wait_for("the test to fail", || {
        let picky = state(one, "picky");
        picky["dead"] == 1 && picky["status"] == "failing"
    });
    assert_eq!(
        single.cli.json(&["ingest", "webhooks", "discard", "picky", "--all", "--dry-run"])["count"],
        1
    );
    let counted =
        crate::common::http::post(&one.address, "/api/webhooks/picky/discard?all=true&dryRun=true", "");
    assert_eq!(counted.expect(200)["count"], 1);
    assert_eq!(single.cli.json(&["ingest", "webhooks", "discard", "picky", "--all"])["count"], 1);
    wait_for("the failure to be forgotten", || state(two, "picky")["status"] == "ok");

    // A webhook that is deleted and added again begins anew.
    single.cli.ok(&["ingest", "webhooks", "test", "picky"]);
    wait_for("the test to fail", || state(one, "picky")["dead"] == 1);
    let loss = "picky, which the new list lacks, with its undelivered messages: 0 pending, 1 dead";
    assert!(post(one, "/api/rules/dry-run", &change(&[]))["losses"].to_string().contains(loss));
    assert!(single.cli.ok(&["ingest", "rules", "revert", "0", "--dry-run"]).contains(loss));
    assert_eq!(post(one, "/api/rules/dry-run", &change(&rules))["losses"], json!([]));
    post(one, "/api/rules", &change(&[]));
    wait_for("the webhook to end", || {
        gateways.iter().all(|gateway| !http::get(&gateway.address, "/metrics").body.contains("picky"))
    });
    picky.respond_with(|_| Some(200));
    reject(one, 203..204);
    post(one, "/api/rules", &change(&rules[..1]));
    reject(one, 204..205);
    wait_for("the new webhook", || picky.clients().contains("c204"));
    assert!(!picky.clients().contains("c203"));
    assert_eq!(state(one, "picky")["dead"], 0);
}

#[test]
fn messages_and_the_state_of_a_threshold_survive_the_gateway_that_delivers() {
    // The first messages fail and the next ones hang, so the gateway dies with both kinds unfinished.
    let mut calls = 0;
    let events = Receiver::start(move |_| {
        calls += 1;
        match calls {
            ..20 => Some(200),
            20..30 => Some(500),
            _ => None,
        }
    });
    let alarms = Receiver::start(|_| Some(200));
    let (single, mut gateways) = start(&[&events, &alarms], 100);
    // With one gateway, it is known which one delivers.
    assert_eq!(gateways.pop().expect("two").stop(), Some(0));
    let mut limit = rule("limit", &alarms, &["threshold"]);
    limit["threshold"] = json!({ "percent": 50, "min_events": 100 });
    post(&gateways[0], "/api/rules", &change(&[rule("events", &events, &["rejected"]), limit]));
    reject(&gateways[0], 0..300);
    wait_for("the alarm", || state(&gateways[0], "limit")["delivered"] == 1);
    assert_eq!(state(&gateways[0], "limit")["exceeded"], json!(["default"]));
    wait_for("calls to hang", || events.calls().len() > 30);

    let file = single.dir.path().join("gateway.toml").display().to_string();
    let next = Gateway::start_with(&single.cli.bootstrap, &["--ingest-config", &file]);
    gateways.clear();
    events.respond_with(|_| Some(200));
    wait_for("every message", || events.clients() == clients(0..300));
    let mut ids = BTreeMap::new();
    for call in events.calls() {
        assert_eq!(*ids.entry(call.body["data"]["clientId"].to_string()).or_insert(call.id.clone()), call.id);
    }
    assert_eq!(ids.values().collect::<BTreeSet<_>>().len(), 300);

    let good: Value = (0..300).map(|n| json!({ "client": "good", "amount": n, "ts": 0 })).collect();
    post(&next, "/api/events", &good.to_string());
    wait_for("the recovery", || !alarms.accepted("threshold.recovered").is_empty());
    let kinds: Vec<Value> = alarms.calls().iter().map(|call| call.body["type"].clone()).collect();
    assert_eq!(kinds, ["threshold.exceeded", "threshold.recovered"]);
    let recovered = &alarms.accepted("threshold.recovered")[0];
    assert_eq!([&recovered["count"], &recovered["total"], &recovered["sequence"]], [300, 600, 2]);
}
