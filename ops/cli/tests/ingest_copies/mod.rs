//! Ingestion in copies of a cluster: a query gets the original's response or a refusal, and never a part.

mod features;
mod stale;
mod unfinished;

use crate::common::{Cli, Dev, Gateway, http, wait_for};
use serde_json::Value;

/// Sends a request until the gateway has its result.
fn send(address: &str, method: &str, path: &str, body: &str) -> Value {
    let mut found = Value::Null;
    wait_for(path, || {
        let response = http::request(address, method, path, &[], body);
        assert!([200, 202, 503].contains(&response.status), "{path}: {response:?}");
        found = response.json();
        response.status == 200
    });
    found
}

/// The first response that is no refusal.
fn query(address: &str, path: &str) -> Value {
    send(address, "GET", path, "")
}

fn sum(address: &str) -> Value {
    query(address, "/api/aggregations")["aggregations"][0]["sum"].take()
}

/// Runs a command that must succeed, and returns its warnings.
fn warnings(cli: &Cli, args: &[&str]) -> String {
    let output = cli.run(args);
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Writes an event as another program does, so that each store reads it with the rules.
fn produce_raw(cli: &Cli, id: &str, fields: &str) {
    let event = format!(r#"{{"id":"{id}","client":"raw",{fields},"date":"2024-03-01"}}"#);
    cli.produce_ok(&["ingest.events", "--input", "lines"], &event);
}
