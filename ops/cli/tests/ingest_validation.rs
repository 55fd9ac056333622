//! Schemas in the rules, for events and for topics, and the resubmission of what they have rejected.

use crate::access::{ADMIN_PASSWORD, SecuredNode};
use crate::common::{Dev, Gateway, assert_says, http, wait_for};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use strandline_ingest::resubmit::{RESUBMITTED, STEP};

struct Cluster {
    dev: Dev,
    gateways: [String; 2],
}

impl Cluster {
    fn set_rules(&self, document: Value) {
        let change = json!({ "merge": true, "document": document }).to_string();
        http::post(&self.gateways[0], "/api/rules", &change).expect(200);
        let revision = |address| {
            http::get(address, "/get_status").expect(200)["rules"]["revision"].as_u64().expect("a number")
        };
        wait_for("both gateways to use the rules", || {
            revision(&self.gateways[0]) == revision(&self.gateways[1])
        });
    }

    fn resubmit(&self, query: &str, choice: Value) -> Value {
        http::post(&self.gateways[0], &format!("/api/events/resubmit{query}"), &choice.to_string())
            .expect(200)
    }

    /// Resubmits everything at both gateways and with the command at once, and returns how many were written.
    fn race(&self) -> u64 {
        let count = |response: Value| response["resubmitted"].as_u64().expect("a number");
        std::thread::scope(|scope| {
            let requests = self.gateways.each_ref().map(|address| {
                scope.spawn(move || {
                    count(http::post(address, "/api/events/resubmit", r#"{"all":true}"#).expect(200))
                })
            });
            // It fails for records that a gateway has claimed.
            let output = self.dev.run(&["--json", "ingest", "resubmit", "--all"]);
            let first = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>().next();
            count(first.expect("a document").expect("JSON"))
                + requests.map(|request| request.join().expect("an answer")).iter().sum::<u64>()
        })
    }

    fn list(&self, query: &str) -> Vec<Value> {
        let response = http::get(&self.gateways[0], &format!("/api/events?{query}")).expect(200);
        response["events"].as_array().expect("a list").clone()
    }

    fn await_sum(&self, client: &str, count: u64, sum: u64) {
        for address in &self.gateways {
            wait_for("the events to count", || {
                let response = http::get(address, &format!("/api/aggregations?clientId={client}"));
                let sums = &response.json()["aggregations"][0];
                sums["count"] == count && sums["sum"] == sum
            });
        }
    }
}

#[test]
fn what_a_schema_rejects_is_kept_and_resubmitted_once() {
    let dev = Dev::start(1);
    let directory = crate::common::tempdir().expect("a directory");
    let store = format!("sqlite:{}", directory.path().join("store.sqlite").display());
    let second = Gateway::start_with(&dev.bootstrap(), &["--ingest-store", &store]);
    let cluster = Cluster { gateways: [dev.http(1), second.address.clone()], dev };
    events(&cluster);
    records(&cluster);
    abandoned_claims(&cluster);
    many(&cluster);
    ownerless(&cluster);
}

fn events(cluster: &Cluster) {
    let address = &cluster.gateways[0];
    let invalid = json!({ "merge": true, "document": { "schemas": [{ "schema": { "$ref": format!("http://{address}/healthz") } }] } });
    http::post(address, "/api/rules", &invalid.to_string()).expect(422);
    let small = json!({ "properties": { "amount": { "maximum": 10 } } });
    cluster.set_rules(
        json!({ "schemas": [{ "client": "shop", "schema": small }, { "tenant": "other", "schema": false }] }),
    );
    let dated = r#"{"client":"shop","amount":100,"ts":1705314600}"#;
    let webhook = || {
        http::request(address, "POST", "/api/events", &["webhook-id: 7"], r#"{"client":"shop","amount":20}"#)
            .expect(200)
    };
    let response =
        http::post(address, "/api/events", &format!(r#"[{dated},{{"client":"shop","amount":3000}}]"#))
            .expect(200);
    assert_says(
        &response["results"][0]["reason"].to_string(),
        &["schema_mismatch: at /amount", "schema for client shop"],
    );
    assert_eq!(webhook()["failed"], 1);
    // Records of other programs are rejected when they are read.
    cluster.dev.cli().refuses(
        &["produce", "ingest.events"],
        "client,amount,date\nshop,4,01/02/2024\n",
        8,
        &["invalid_time"],
    );
    let still = cluster.resubmit("", json!({ "all": true }));
    assert_eq!((&still["resubmitted"], &still["rejected"]), (&json!(0), &json!(4)), "{still}");
    assert!(!cluster.dev.ok(&["topic", "list"]).contains(RESUBMITTED));
    let arrivals: Vec<Value> =
        cluster.list("status=rejected").iter().map(|event| event["receivedAt"].clone()).collect();

    cluster.set_rules(json!({ "schemas": [], "rules": { "time_formats": ["%d/%m/%Y"] } }));
    assert_eq!(cluster.race(), 4);
    assert_eq!(
        (&webhook()["duplicates"], &http::post(address, "/api/events", dated).expect(200)["duplicates"]),
        (&json!(1), &json!(1))
    );
    cluster.await_sum("shop", 4, 3_124);
    let newest = cluster.list("status=processed&limit=2");
    assert!(newest.iter().all(|event| arrivals.contains(&event["timestamp"])), "{newest:?} {arrivals:?}");
    assert!(cluster.list("status=rejected").iter().all(|event| event["resubmitted"] == true));
    // These rules would give each another identity.
    cluster.set_rules(json!({ "rules": { "default_metric": "other" } }));
    assert_eq!(cluster.resubmit("", json!({ "all": true }))["already"], 4);
    assert_eq!(cluster.resubmit("", json!({ "ids": ["0".repeat(64)] }))["failed"], 1);
    cluster.dev.cli().refuses(&["ingest", "resubmit", &"0".repeat(64)], "", 1, &["not every event"]);
    for body in ["{}", r#"{"ids":["a"]}"#, r#"{"all":true,"ids":["a"]}"#] {
        http::post(address, "/api/events/resubmit", body).expect(400);
    }
}

fn records(cluster: &Cluster) {
    let address = &cluster.gateways[1];
    cluster.dev.ok(&["topic", "create", "orders", "--partitions", "1"]);
    cluster.set_rules(
        json!({ "schemas": [{ "topic": "orders", "schema": { "type": "object", "required": ["id"] } }] }),
    );
    let one = http::post(
        address,
        "/produce",
        r#"{"topic":"orders","key":"k","headers":{"a":"b"},"timestamp":5,"value":{"n":1}}"#,
    )
    .expect(422);
    assert_says(&one.to_string(), &["record-rejected", "record_mismatch", "schema for topic orders"]);
    let some = http::post(address, "/v1/topics/orders/records?body=value", r#"[{"n":2},{"id":1},{"n":2}]"#)
        .expect(422);
    assert_eq!(
        (&some["results"][1]["offset"], &some["results"][2]["problem"]["status"]),
        (&json!(0), &json!(422)),
        "{some}"
    );
    let export = r#"{"resourceLogs":[{"scopeLogs":[{"logRecords":[{}]}]}]}"#;
    assert_eq!(
        http::post(address, "/v1/topics/orders/v1/logs", export).expect(200)["partialSuccess"]["rejectedLogRecords"],
        1
    );
    let cloud = ["ce-specversion: 1.0", "ce-id: 1", "ce-source: a", "ce-type: b"];
    http::request(address, "POST", "/v1/topics/orders/records", &cloud, "no JSON").expect(422);
    http::post(address, "/v1/topics/orders/records", r#"{"key":"gone","value":null}"#).expect(200);
    http::post(address, "/produce", r#"{"value":"another topic"}"#).expect(200);
    assert_eq!(cluster.resubmit("", json!({ "ids": [one["id"]] }))["rejected"], 1);

    cluster.set_rules(json!({ "schemas": [] }));
    assert_eq!(cluster.race(), 5);
    assert_eq!(cluster.race(), 0);
    let read = http::get(address, "/v1/topics/orders/records").expect(200);
    let records = read["events"].as_array().expect("a list");
    assert_eq!(records.len(), 7, "{read}");
    let first = records.iter().find(|record| record["key"] == "k").expect("the first record");
    assert_eq!((&first["timestamp"], &first["value"]), (&json!(5), &json!({ "n": 1 })));
    assert_eq!(first["headers"], json!({ "a": "b", "ingest-resubmitted": one["id"] }));
}

/// A gateway has died after its claim of two records, of which it had written one.
fn abandoned_claims(cluster: &Cluster) {
    let address = &cluster.gateways[0];
    cluster.dev.ok(&["topic", "create", "claimed", "--partitions", "1"]);
    cluster.set_rules(json!({ "schemas": [{ "topic": "claimed", "schema": { "type": "object" } }] }));
    let ids = [1, 2, 3].map(|n| http::post(address, "/produce?topic=claimed", &json!({ "value": n }).to_string()).expect(422)["id"].clone());
    cluster.set_rules(json!({ "schemas": [] }));
    let claim = |at_ms: i64, ids: Value| json!({ "claim": { "at_ms": at_ms, "ends": { "claimed": [0] }, "ids": ids } });
    let old = claim(0, json!([[ids[0], null], [ids[1], null]]));
    let running = claim(i64::MAX, json!([[ids[2], null]]));
    cluster.dev.cli().produce_ok(&[RESUBMITTED], &format!("{old}\n{running}\n"));
    let written = json!({ "value": 1, "headers": { "ingest-resubmitted": ids[0] } });
    http::post(address, "/produce?topic=claimed", &written.to_string()).expect(200);
    let response = cluster.resubmit("", json!({ "ids": ids }));
    assert_eq!(
        [&response["already"], &response["resubmitted"], &response["failed"]],
        [&json!(1); 3],
        "{response}"
    );
    assert_eq!(cluster.dev.cli().read("claimed"), "1\n2\n");
}

/// A record with an invalid tenant must not become an event of the default tenant.
fn ownerless(cluster: &Cluster) {
    let address = &cluster.gateways[0];
    let ownerless =
        json!({ "value": { "client": "ownerless" }, "headers": { "ingest-tenant": "x".repeat(2_000) } });
    http::post(address, "/produce?topic=ingest.events", &ownerless.to_string()).expect(200);
    let mut id = None;
    wait_for("the record to be rejected", || {
        let listed = cluster.list("status=rejected&limit=5");
        let found = listed.iter().find(|event| event["reason"].to_string().contains("invalid_tenant"));
        id = found.map(|event| event["id"].clone());
        id.is_some()
    });
    assert_eq!(cluster.resubmit("", json!({ "ids": [id] }))["rejected"], 1);
}

fn many(cluster: &Cluster) {
    let count = STEP as u64 + 20;
    cluster.set_rules(json!({ "schemas": [{ "client": "many", "schema": { "required": ["currency"] } }] }));
    let events: Value =
        (0..count).map(|n| json!({ "client": "many", "amount": 1, "ts": 1_705_000_000 + n })).collect();
    assert!(
        [200, 202].contains(&http::post(&cluster.gateways[0], "/api/events", &events.to_string()).status)
    );
    cluster.set_rules(json!({ "schemas": [] }));
    let first = cluster.resubmit("?clientId=many", json!({ "all": true }));
    let last = cluster.resubmit(
        &format!("?clientId=many&before={}", first["next"].as_str().expect("a cursor")),
        json!({ "all": true }),
    );
    assert_eq!(
        (&first["resubmitted"], &last["resubmitted"], &last["next"]),
        (&json!(STEP), &json!(20), &Value::Null)
    );
    cluster.await_sum("many", count, count);
    assert_eq!(
        cluster.dev.cli().json(&["ingest", "resubmit", "--all", "--client", "many"])["already"],
        count
    );
}

#[test]
fn a_rejected_record_belongs_to_its_senders_tenant_and_needs_the_permission_to_its_topic() {
    let cluster = SecuredNode::start_with(|_| Vec::new());
    let send = |user: &str, method: &str, path: &str, body: &str| {
        let password = if user == "admin" { ADMIN_PASSWORD } else { "x" };
        let login = format!("authorization: Basic {}", STANDARD.encode(format!("{user}:{password}")));
        http::request(&cluster.http(), method, path, &[&login], body)
    };
    cluster.admin(&["topic", "create", "orders"]);
    let writes = [("orders", "write"), ("ingest.tenant", "write")];
    for (user, permissions) in
        [("till", &writes[..]), ("clerk", &[("ingest.tenant", "read,write")]), ("bob", &writes)]
    {
        cluster.add_user(user, "x");
        for (topic, operations) in permissions {
            cluster.admin(&["acl", "add", "--user", user, "--topic", topic, "--allow", operations]);
        }
    }
    let set_schemas = |schemas: Value| {
        let tenants = json!({ "from_login": true, "named": { "acme": { "users": ["till", "clerk"] } } });
        let change = json!({ "merge": true, "document": { "tenants": tenants, "schemas": schemas } });
        send("admin", "POST", "/api/rules", &change.to_string()).expect(200);
    };
    set_schemas(json!([{ "topic": "orders", "tenant": "acme", "schema": { "type": "object" } }]));
    send("bob", "POST", "/produce?topic=orders", r#"{"value":1}"#).expect(200);
    let id = send("till", "POST", "/produce?topic=orders", r#"{"value":2}"#).expect(422)["id"].clone();
    send("clerk", "POST", "/v1/topics/orders/v1/logs", "{}").expect(403);
    set_schemas(json!([]));

    let resubmit =
        |user| send(user, "POST", "/api/events/resubmit", &json!({ "ids": [id] }).to_string()).expect(200);
    assert_eq!(resubmit("bob")["failed"], 1);
    assert_says(&resubmit("clerk")["results"][0].to_string(), &["failed", "User:clerk", "orders"]);
    let listed = send("clerk", "GET", "/api/events", "").expect(200);
    assert_eq!(listed["events"][0]["original"]["value"], 2, "{listed}");
    let written = resubmit("till");
    assert_eq!((&written["resubmitted"], &written["results"]), (&json!(1), &json!([])), "it may not read");
}
