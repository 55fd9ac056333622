//! The rules of the cluster with real processes: changes, records of other programs, files, and a deleted topic.

use crate::common::{Gateway, SingleNode, assert_says, http, wait_for};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// Writes a file and returns its path.
pub fn file(directory: &Path, name: &str, text: &str) -> String {
    let path = directory.join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// An event without a client, so that its client shows which rules have read it.
pub fn event(number: u32) -> String {
    json!({"metric": "m", "amount": number, "ts": 1_700_000_000}).to_string()
}

pub fn naming(client: &str) -> Value {
    json!({"rules": {"default_client": client}})
}

/// Sends an event until it is processed, and returns its client.
fn client_at(gateway: &Gateway, number: u32) -> String {
    let mut response = Value::Null;
    wait_for("the result of an event", || {
        response = http::post(&gateway.address, "/api/events", &event(number)).json();
        response["processed"] == 1
    });
    response["results"][0]["event"]["clientId"].as_str().unwrap().to_owned()
}

fn state(gateway: &Gateway) -> Value {
    http::get(&gateway.address, "/get_status").json()["rules"].take()
}

fn wait_for_revision(gateway: &Gateway, revision: u64) {
    wait_for(&format!("revision {revision}"), || state(gateway)["revision"] == revision);
}

/// Waits until the store has `count` events, and returns the sums by client.
fn sums(gateway: &Gateway, count: u64) -> BTreeMap<String, u64> {
    let mut groups = Vec::new();
    wait_for(&format!("{count} events"), || {
        let response = http::get(&gateway.address, "/api/aggregations?groupBy=clientId").json();
        groups = response["aggregations"].as_array().cloned().unwrap_or_default();
        groups.iter().filter_map(|group| group["count"].as_u64()).sum::<u64>() == count
    });
    groups
        .iter()
        .map(|group| (group["clientId"].as_str().unwrap().into(), group["sum"].as_u64().unwrap()))
        .collect()
}

fn wait_for_refusal(gateway: &Gateway, says: &str) {
    wait_for(says, || state(gateway)["error"].as_str().is_some_and(|error| error.contains(says)));
    let problem = http::post(&gateway.address, "/api/events", &event(0)).expect(503);
    assert_eq!(
        (&problem["type"], &problem["may_have_happened"]),
        (&json!("/docs#rules-unavailable"), &json!(false))
    );
    assert_says(problem["detail"].as_str().unwrap(), &[says]);
}

#[test]
fn a_change_reaches_every_gateway_and_each_record_keeps_its_revision() {
    let node = SingleNode::start(&[]);
    let cli = &node.cli;
    let [one, two] = [(); 2].map(|()| Gateway::start(&cli.bootstrap));
    let change =
        |gateway: &Gateway, body: Value| http::post(&gateway.address, "/api/rules", &body.to_string());
    assert_eq!(client_at(&one, 1), "unknown");
    cli.produce_ok(&["ingest.events"], &event(2));
    http::post(&one.address, "/api/events", r#"{"client":"c","amount":1,"date":"01/02/2024"}"#);
    assert_eq!(http::get(&one.address, "/api/rules").expect(200)["revision"], 0);

    let text = "[rules]\ndefault_client = \"a\"\ntime_formats = [\"%d/%m/%Y\"]";
    let path = file(node.dir.path(), "rules.toml", text);
    let tried =
        http::post(&two.address, "/api/rules/dry-run", &json!({"text": text}).to_string()).expect(200);
    let counts = ["events", "unchanged", "changed", "newIdentity", "newlyAccepted"].map(|name| &tried[name]);
    assert_eq!(json!([counts, tried["fields"]]), json!([[3, 0, 2, 2, 1], {"clientId": 2}]), "{tried}");
    assert_eq!(cli.json(&["ingest", "rules", "try", &path]), tried);
    assert_says(&cli.ok(&["ingest", "rules", "try", &path]), &["2 (clientId 2)", "newly accepted: {"]);
    change(&one, json!({"document": naming("a")})).expect(400);
    change(&one, json!({"base": 0, "text": "[rules]\nclient_fields = []"})).expect(422);
    change(&one, json!({"base": 0, "text": text, "comment": "two\nlines"})).expect(422);
    assert!(!cli.ok(&["topic", "list"]).contains("ingest.rules"), "only a change creates the topic");

    // Of two concurrent changes, one wins.
    let mut responses = std::thread::scope(|scope| {
        let racers = [(&one, "first"), (&two, "second")].map(|(gateway, comment)| {
            scope.spawn(move || change(gateway, json!({"base": 0, "text": text, "comment": comment})))
        });
        racers.map(|racer| racer.join().unwrap())
    });
    responses.sort_by_key(|response| response.status);
    assert_eq!([&responses[0].expect(200)["revision"], &responses[1].expect(409)["revision"]], [1, 1]);
    [&one, &two].into_iter().for_each(|gateway| wait_for_revision(gateway, 1));
    assert_eq!([client_at(&one, 4), client_at(&two, 4)], ["a", "a"]);
    cli.produce_ok(&["ingest.events"], &event(8));

    // Readers skip what is not a revision, and complete a revision whose writer has stopped half way.
    let revision = json!({"number": 2, "author": "x", "comment": "", "time_ms": 0, "document": naming("b")});
    cli.produce_ok(
        &["ingest.rules"],
        &format!("nonsense\n{}\n", json!({"strandline_rules": 1, "revision": revision})),
    );
    wait_for("a gateway to write the start", || {
        cli.read("ingest.rules").contains(r#""start":{"revision":2"#)
    });
    cli.produce_ok(&["ingest.events"], &event(16));
    cli.refuses(&["ingest", "rules", "revert", "1", "--base", "1"], "", 6, &["the newest is 2"]);
    cli.refuses(&["ingest", "rules", "revert", "9"], "", 3, &["no revision 9"]);
    assert_says(
        &cli.ok(&["ingest", "rules", "revert", "1"]),
        &[r#"rules.default_client: "b" -> "a""#, "revision 3"],
    );
    assert_says(&cli.ok(&["ingest", "rules", "set", &path]), &["nothing changed"]);
    let shown = file(node.dir.path(), "shown.toml", &cli.ok(&["ingest", "rules", "show"]));
    assert_eq!(cli.json(&["ingest", "rules", "set", &shown])["created"], false);
    cli.produce_ok(&["ingest.events"], &event(32));

    // `produce` knows the columns of the cluster's rules.
    let columns =
        json!({"rules": {"client_fields": ["client", "Kunde"], "amount_fields": ["amount", "Betrag"]}});
    assert_eq!(change(&two, json!({"merge": true, "document": columns})).expect(200)["revision"], 4);
    cli.produce_ok(&["ingest.events"], "Kunde;Betrag\nk;64\n");
    let expected =
        [("a", 44), ("b", 16), ("k", 64), ("unknown", 3)].map(|(client, sum)| (client.to_owned(), sum));
    let rebuilt = Gateway::start(&cli.bootstrap);
    for gateway in [&one, &two, &rebuilt] {
        assert_eq!(sums(gateway, 7), BTreeMap::from(expected.clone()));
    }

    let page = http::get(&rebuilt.address, "/api/rules/history?before=4&limit=2").expect(200);
    let newest = &page["revisions"][0];
    assert_eq!(
        json!([newest["comment"], newest["author"], page["more"]]),
        json!(["back to revision 1", "anonymous", true])
    );
    assert_eq!(newest["changed"], json!(["rules.default_client", "rules.time_formats"]));
    let second = http::get(&rebuilt.address, "/api/rules/history/2").expect(200);
    assert_eq!(second["document"]["rules"]["default_client"], "b");
    http::get(&rebuilt.address, "/api/rules/history/5").expect(404);

    cli.produce_ok(&["ingest.rules"], r#"{"strandline_rules":3}"#);
    wait_for_refusal(&one, "a later release");
    cli.refuses(&["ingest", "rules", "show"], "", 1, &["a later release"]);
}

#[test]
fn a_file_is_imported_once_and_the_rules_outlast_their_topic() {
    let node = SingleNode::start(&[]);
    let cli = &node.cli;
    let with_file = |client: &str| {
        let path = file(node.dir.path(), client, &format!("[ingest.rules]\ndefault_client = \"{client}\""));
        Gateway::start_with(&cli.bootstrap, &["--ingest-config", &path])
    };
    // An installation from before the rules of the cluster: its stores have read this record with the file.
    cli.ok(&["topic", "create", "ingest.events"]);
    cli.produce_ok(&["ingest.events"], &event(1));
    let first = with_file("a");
    assert_eq!(client_at(&first, 2), "a");
    let plain = Gateway::start(&cli.bootstrap);
    assert_eq!(client_at(&plain, 4), "a");
    assert_eq!(sums(&plain, 3), BTreeMap::from([("a".into(), 7)]));
    assert_eq!(state(&first), json!({"revision": 1}));

    // An edited file takes effect, and one that was imported before does not.
    assert_eq!(client_at(&with_file("b"), 8), "b");
    let old = with_file("a");
    assert_eq!(client_at(&old, 16), "b");
    assert_says(state(&old)["warning"].as_str().unwrap(), &["differ", "ingest rules set"]);
    http::post(&plain.address, "/api/rules", &json!({"base": 2, "document": naming("c")}).to_string())
        .expect(200);
    assert_eq!(client_at(&with_file("b"), 32), "c");

    // Running gateways write the revisions back.
    let history = cli.json(&["ingest", "rules", "history"]);
    assert_eq!(history["revisions"][2]["imported"], true);
    [&first, &old].into_iter().for_each(|gateway| wait_for_revision(gateway, 3));
    cli.ok(&["topic", "delete", "ingest.rules"]);
    wait_for("the history to return", || {
        serde_json::from_slice::<Value>(&cli.run(&["--json", "ingest", "rules", "history"]).stdout)
            .is_ok_and(|now| now == history)
    });
    assert_eq!(client_at(&first, 64), "c");

    // Without them, a gateway sees from the events that there were rules.
    drop((first, plain, old));
    cli.ok(&["topic", "delete", "ingest.rules"]);
    let late = with_file("a");
    wait_for_refusal(&late, "the cluster had rules");
    cli.ok(&["ingest", "rules", "set", &file(node.dir.path(), "again", &naming("d").to_string())]);
    assert_eq!(client_at(&late, 128), "d");
}
