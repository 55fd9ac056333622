//! Topics that check schema ids: callers that share a gateway, and backups.

use crate::common::{Dev, http};
use serde_json::{Value, json};

/// Requests of each caller.
const ROUNDS: usize = 25;

#[test]
fn only_new_records_with_a_wrong_id_are_refused() {
    let dev = Dev::start(1);
    a_wrong_id_fails_only_the_request_that_has_it(&dev);
    records_from_before_the_check_are_restored(&dev);
}

fn records_from_before_the_check_are_restored(dev: &Dev) {
    let dir = crate::common::tempdir().unwrap();
    let backup = dir.path().join("backup").display().to_string();
    dev.ok(&["topic", "create", "old", "--partitions", "1"]);
    dev.cli().produce_ok(&["old"], "no id\n");
    dev.ok(&["topic", "alter", "old", "--config", "confluent.value.schema.validation=true"]);
    dev.ok(&["cluster", "backup", &backup, "--topic", "old"]);
    dev.ok(&["topic", "delete", "old"]);
    dev.ok(&["cluster", "restore", &backup]);
    let (_, said) = dev.fails(&["produce", "old"], "no id either\n");
    assert!(said.contains("has a value without a schema id"), "{said}");
    assert_eq!(dev.cli().read("old"), "no id\n");
}

fn a_wrong_id_fails_only_the_request_that_has_it(dev: &Dev) {
    let address = dev.http(1);
    let registered =
        http::post(&address, "/subjects/t-value/versions", r#"{"schema":"\"null\""}"#).expect(200);
    assert_eq!(registered["id"], 1);
    dev.ok(&[
        "topic",
        "create",
        "t",
        "--partitions",
        "1",
        "--config",
        "confluent.value.schema.validation=true",
    ]);
    // The byte 0, then the id 1 or 2.
    let [right, wrong] =
        ["AAAAAAE=", "AAAAAAI="].map(|value| json!({"value": value, "valueEncoding": "base64"}));
    let post = |body: &Value| http::post(&address, "/v1/topics/t/records", &body.to_string());
    let callers =
        [(json!([right, right]), 200), (json!([wrong, wrong]), 400), (right.clone(), 200), (wrong, 400)];
    std::thread::scope(|scope| {
        for (body, status) in &callers {
            scope.spawn(move || {
                for _ in 0..ROUNDS {
                    let response = post(body).expect(*status).to_string();
                    let names_the_id =
                        response.contains("schema id 2, which is not registered under subject 't-value'");
                    assert_eq!(names_the_id, *status == 400, "{response}");
                }
            });
        }
    });
    assert_eq!(
        post(&right).expect(200)["offset"],
        3 * ROUNDS,
        "each right record is stored once, and no wrong one"
    );
}
