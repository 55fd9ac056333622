//! The ingest pipeline with schemas of the registry, with real processes.

use crate::common::{Gateway, SingleNode, http, wait_for};
use serde_json::{Value, json};

const RULES: &str = r#"
[[ingest.schemas]]
subject = "purchases"
metric = "purchase"

[[ingest.schemas]]
subject = "purchases"
version = 1
client = "old-shop"
"#;

/// Sends one event until its fate is known, and returns its result.
fn send(gateway: &Gateway, event: &str) -> Value {
    let mut result = Value::Null;
    wait_for("the result of an event", || {
        let response = http::post(&gateway.address, "/api/events", event);
        result = response.json()["results"][0].take();
        response.status == 200
    });
    result
}

/// Returns the status of each stored event by its id.
fn fates(gateway: &Gateway) -> serde_json::Map<String, Value> {
    let mut events = Value::Null;
    wait_for("the store to be complete", || {
        events = http::get(&gateway.address, "/api/events").json()["events"].take();
        events.as_array().is_some_and(|events| !events.is_empty())
    });
    let fate = |event: &Value| (event["id"].as_str().unwrap().to_owned(), event["status"].clone());
    events.as_array().unwrap().iter().map(fate).collect()
}

#[test]
fn events_are_checked_once_with_the_registrys_schema_and_keep_their_fate() {
    let mut node = SingleNode::start(&[]);
    let file = |name: &str, text: &str| {
        let path = node.dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let rules = file("ingest.toml", RULES);
    let schemas = [json!(["currency"]), json!(["country"]), json!([])].map(|required| {
        let schema = json!({"required": required, "properties": {"currency": {"enum": ["EUR", "USD"]}}});
        file(&format!("{}.json", required[0].as_str().unwrap_or("free")), &schema.to_string())
    });
    node.cli.ok(&["schema", "config", "--compatibility", "none"]);
    let register = |version: usize| node.cli.ok(&["schema", "register", "purchases", &schemas[version - 1]]);
    let event = |client: &str, time: u32, more: &str| {
        format!(
            r#"{{"client":"{client}","metric":"purchase","amount":5,"ts":{}{more}}}"#,
            1_700_000_000 + time
        )
    };
    let plain = Gateway::start(&node.cli.bootstrap);
    let before = send(&plain, &event("shop", 0, ""));
    let gateway = Gateway::start_with(&node.cli.bootstrap, &["--ingest-config", &rules]);

    // Without its schema an event is neither accepted nor rejected. Other events do not need it.
    assert_eq!(send(&gateway, r#"{"metric":"view","ts":1700000000}"#)["status"], "processed");
    let problem = http::post(&gateway.address, "/api/events", &event("shop", 9, "")).expect(503);
    assert!(problem["type"].as_str().unwrap().ends_with("schema-unavailable"), "{problem}");
    assert!(
        problem["detail"].as_str().unwrap().contains("'purchases'") && problem["may_have_happened"] == false
    );

    register(1);
    let good = event("shop", 1, r#","currency":"EUR""#);
    let accepted = send(&gateway, &good);
    assert_eq!(accepted["status"], "processed");
    assert_eq!(send(&plain, &good)["id"], accepted["id"], "a schema has no part in the identity");
    let rejected = send(&gateway, &event("shop", 2, r#","currency":"XXX""#));
    let reason = rejected["reason"].as_str().unwrap();
    assert!(
        reason.starts_with("schema_mismatch: at /currency: ")
            && reason.ends_with("(schema 1 of subject purchases)"),
        "{reason}"
    );
    assert_eq!(rejected["event"]["clientId"], "shop");
    http::post(&gateway.address, "/register_event", &event("shop", 3, "")).expect(422);
    let canonical =
        r#"{"amount":"5","client":"shop","metric":"purchase","timestamp":"2024-01-01T00:00:00.000Z"}"#;
    assert_eq!(send(&gateway, canonical)["status"], "rejected");

    // Events from before the rule and before a stricter version stay accepted when they are sent again.
    register(2);
    assert_eq!(send(&gateway, &event("shop", 4, r#","country":"NL""#))["status"], "processed");
    for (text, first) in [(&good, &accepted), (&event("shop", 0, ""), &before)] {
        let again = send(&gateway, text);
        assert_eq!(
            [&again["status"], &again["isDuplicate"], &again["id"]],
            [&json!("processed"), &json!(true), &first["id"]]
        );
    }
    register(3);
    assert_eq!(send(&gateway, canonical)["status"], "processed");
    assert_eq!(send(&gateway, &event("old-shop", 5, ""))["status"], "rejected", "its rule names version 1");
    let reported = fates(&gateway);
    assert_eq!(reported.values().filter(|status| *status == "rejected").count(), 4, "{reported:?}");
    assert_eq!(reported.len(), 9, "{reported:?}");

    node.stop();
    let problem =
        http::post(&gateway.address, "/api/events", &event("shop", 6, r#","currency":"XXX""#)).expect(503);
    assert_eq!(problem["may_have_happened"], false, "{problem}");
    node.start_again();
    node.cli.ok(&["schema", "delete", "purchases"]);
    assert_eq!(fates(&Gateway::start_with(&node.cli.bootstrap, &["--ingest-config", &rules])), reported);
}
