//! The routes with which the dashboard shows records, topics, nodes and transactions.

mod administration;
mod filters;
mod permissions;
mod search;

use crate::common::{Dev, http, wait_for};
use serde_json::{Value, json};

/// One node with its gateway.
struct Deployment {
    dev: Dev,
}

impl Deployment {
    fn start(flags: &[&str]) -> Deployment {
        let deployment = Deployment { dev: Dev::start_with(1, flags) };
        wait_for("the gateway to be ready", || deployment.get("/readyz").status == 200);
        deployment
    }

    fn get(&self, path: &str) -> http::Response {
        http::get(&self.dev.http(1), path)
    }

    fn send(&self, method: &str, path: &str, body: &Value) -> http::Response {
        http::request(&self.dev.http(1), method, path, &["content-type: application/json"], &body.to_string())
    }

    fn create(&self, topic: &str, partitions: i32) {
        let body = json!({ "name": topic, "partitions": partitions, "configs": { "retention.ms": "-1" } });
        self.send("POST", "/v1/topics", &body).expect(201);
    }

    fn write(&self, topic: &str, events: impl IntoIterator<Item = Value>) {
        self.send("POST", &format!("/v1/topics/{topic}/records"), &events.into_iter().collect()).expect(200);
    }

    fn search(&self, topic: &str, request: &Value) -> http::Response {
        self.send("POST", &format!("/v1/topics/{topic}/search"), request)
    }

    /// Continues a search to its end, and returns all responses.
    fn search_all(&self, topic: &str, mut request: Value) -> Vec<Value> {
        let mut responses = Vec::new();
        loop {
            let response = self.search(topic, &request).expect(200);
            assert_eq!(response["complete"], response["cursor"].is_null(), "{request}");
            assert_ne!(
                response["cursor"],
                request.get("cursor").cloned().unwrap_or(json!("")),
                "no progress"
            );
            request["cursor"] = response["cursor"].clone();
            responses.push(response);
            if request["cursor"].is_null() {
                return responses;
            }
        }
    }

    /// The timestamps of all records that a search finds, in its order.
    fn times(&self, topic: &str, request: Value) -> Vec<i64> {
        self.search_all(topic, request).iter().flat_map(times).collect()
    }
}

fn times(response: &Value) -> Vec<i64> {
    let records = response["records"].as_array().expect("records");
    records.iter().map(|record| record["timestamp"].as_i64().expect("a number")).collect()
}
