//! `?atomic=true` of the HTTP API.

use super::expect_values;
use crate::common::{Dev, assert_says, http};
use serde_json::json;

#[test]
fn a_list_is_written_wholly_or_not_at_all() {
    let dev = Dev::start(1);
    let cli = dev.cli();
    let address = dev.http(1);
    cli.ok(&["topic", "create", "a", "--partitions", "1"]);
    cli.ok(&["topic", "create", "b", "--partitions", "1", "--config", "max.message.bytes=2000"]);
    cli.ok(&["topic", "create", "keyed", "--config", "dedup.key=header:id"]);
    let post = |key: &str, topic: &str, value: &str| {
        let body = json!([{ "topic": "a", "value": key }, { "topic": topic, "value": value }]).to_string();
        http::request(&address, "POST", "/produce?atomic=true", &[&format!("idempotency-key: {key}")], &body)
    };

    let first = post("1", "b", "x").expect(200);
    assert_eq!(first["results"][1], json!({ "topic": "b", "partition": 0, "offset": 0 }));
    assert_eq!(post("1", "b", "x").expect(200), first, "a retry writes nothing");
    let large = post("2", "b", &"x".repeat(5000)).expect(413);
    assert_eq!(
        (&large["type"], &large["may_have_happened"]),
        (&json!("/docs#record-too-large"), &json!(false))
    );
    assert_says(&post("2", "keyed", "x").expect(400).to_string(), &["dedup.key"]);
    post("2", "missing", "x").expect(404);
    // The key of a request that wrote nothing is free.
    post("2", "b", "y").expect(200);
    http::post(&address, "/v1/topics/a/records?atomic=true&body=value", "[3,4]").expect(200);
    http::post(&address, "/v1/topics/a/records?atomic=perhaps&body=value", "[5,6]").expect(400);
    expect_values(&cli, "a", &["\"1\"", "\"2\"", "3", "4"]);
    expect_values(&cli, "b", &["\"x\"", "\"y\""]);
    assert_eq!(cli.json(&["txn", "list"]).as_array().map(Vec::len), Some(1), "the id is used again");

    let api = http::get(&address, "/openapi.json").expect(200);
    for path in ["/produce", "/v1/topics/{topic}/records"] {
        assert_says(&api["paths"][path]["post"]["parameters"].to_string(), &["\"atomic\""]);
    }
}

#[test]
fn more_requests_than_transactional_ids_take_turns() {
    let dev = Dev::start(1);
    let cli = dev.cli();
    let address = dev.http(1);
    cli.ok(&["topic", "create", "t", "--partitions", "3"]);
    std::thread::scope(|scope| {
        for n in 100..150 {
            let address = &address;
            let body = format!("[{n}0,{n}1]");
            scope.spawn(move || {
                http::post(address, "/produce?topic=t&atomic=true&body=value", &body).expect(200)
            });
        }
    });
    let values: Vec<String> = (100..150).flat_map(|n| [format!("{n}0"), format!("{n}1")]).collect();
    expect_values(&cli, "t", &values.iter().map(String::as_str).collect::<Vec<_>>());
    assert!(cli.json(&["txn", "list"]).as_array().is_some_and(|ids| ids.len() <= 32));
}
