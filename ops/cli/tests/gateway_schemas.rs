//! Records with schemas over HTTP: written from JSON, and read as JSON.

use crate::common::{Gateway, SingleNode, http, wait_for};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

const ORDER: &str = r#"{"type":"record","name":"Order","fields":[
    {"name":"id","type":"long"},{"name":"note","type":["null","string"],"default":null}]}"#;
const SHIPPING: &str = r#"syntax = "proto3"; package shop;
    message Parcel { uint64 grams = 1; } message Label { string to = 1; }"#;

/// A gateway in front of one node.
struct Deployment {
    gateway: Gateway,
    node: SingleNode,
}

impl Deployment {
    fn start() -> Deployment {
        let node = SingleNode::start(&[]);
        let gateway = Gateway::start(&node.cli.bootstrap);
        wait_for("the gateway to be ready", || http::get(&gateway.address, "/readyz").status == 200);
        Deployment { gateway, node }
    }

    fn get(&self, path: &str) -> http::Response {
        http::get(&self.gateway.address, path)
    }

    fn post(&self, path: &str, body: &str) -> http::Response {
        let headers = ["content-type: application/json", "confluent-accept-unknown-properties: true"];
        http::request(&self.gateway.address, "POST", path, &headers, body)
    }

    fn create(&self, topic: &str) {
        self.post("/v1/topics", &json!({"name": topic, "partitions": 1}).to_string()).expect(201);
    }

    /// Returns the registry's response, with id and guid.
    fn register(&self, subject: &str, kind: &str, text: &str) -> Value {
        let body = json!({"schemaType": kind, "schema": text}).to_string();
        self.post(&format!("/subjects/{subject}/versions"), &body).expect(200)
    }

    fn write(&self, topic: &str, events: &str) -> http::Response {
        self.post(&format!("/v1/topics/{topic}/records"), events)
    }

    fn read(&self, topic: &str, query: &str) -> http::Response {
        self.get(&format!("/v1/topics/{topic}/records?{query}"))
    }

    /// Joins a group and returns the path from which to poll.
    fn join(&self, topic: &str) -> String {
        let body = json!({"topics": [topic]}).to_string();
        let joined = self.post(&format!("/v1/groups/of-{topic}/consumers"), &body).expect(201);
        format!("{}/records", joined["path"].as_str().expect("a path"))
    }

    /// Sends the decoded records of a topic to another one, as the text in which they came.
    fn assert_copy_is_equal(&self, topic: &str) {
        let response = self.read(topic, "decode=true").body;
        let (_, events) = response.split_once(r#""events":"#).expect("events");
        let (events, _) = events.rsplit_once(r#","nextOffset""#).expect("the next offset");
        let copy = format!("{topic}-copy");
        self.create(&copy);
        self.write(&copy, events).expect(200);
        assert_eq!(self.read(&copy, "").expect(200)["events"], self.read(topic, "").expect(200)["events"]);
    }
}

fn events(response: &http::Response) -> Vec<Value> {
    response.expect(200)["events"].as_array().expect("events").clone()
}

/// The bytes of a value that was read without decoding.
fn stored(event: &Value) -> Vec<u8> {
    let text = event["value"].as_str().expect("a string");
    if event["valueEncoding"] == "base64" { BASE64.decode(text).expect("base64") } else { text.into() }
}

fn framed(id: &Value, body: &[u8]) -> Vec<u8> {
    let id = u32::try_from(id.as_u64().expect("an id")).expect("an id");
    [&[0][..], &id.to_be_bytes(), body].concat()
}

fn binary(value: &[u8]) -> Value {
    json!({"value": BASE64.encode(value), "valueEncoding": "base64"})
}

#[test]
fn records_are_encoded_and_decoded_with_schemas_of_the_registry() {
    let deployment = Deployment::start();
    let order = deployment.register("orders-value", "AVRO", ORDER);
    each_type_keeps_its_values(&deployment, &order["id"]);
    a_header_names_the_schema(&deployment, &order);
    records_that_cannot_be_decoded_come_as_they_are_stored(&deployment, &order["id"]);
    a_batch_with_a_wrong_event_writes_nothing(&deployment, &order);
    responses_and_requests_stay_small_when_records_grow(&deployment);
}

fn each_type_keeps_its_values(deployment: &Deployment, order: &Value) {
    let key = &deployment.register("orders-key", "AVRO", r#"["null","long"]"#)["id"];
    let shipping = &deployment.register("shipping", "PROTOBUF", SHIPPING)["id"];
    let price = &deployment.register("price", "JSON", r#"{"type":"object"}"#)["id"];
    deployment.create("orders");
    let values = [
        (r#"{"id":-9007199254740993,"note":"é"}"#, r#"{"version":"latest"}"#.to_owned(), format!("{order}")),
        (
            r#"{"grams":18446744073709551615}"#,
            r#"{"subject":"shipping","version":1}"#.to_owned(),
            format!("{shipping}"),
        ),
        (
            r#"{"to":"x"}"#,
            format!(r#"{{"id":{shipping},"message":"shop.Label"}}"#),
            format!(r#"{shipping},"message":"shop.Label""#),
        ),
        (r#"{"b":0.10000000000000000000010,"a":1}"#, r#"{"subject":"price"}"#.to_owned(), format!("{price}")),
        // Not a tombstone.
        ("null", format!(r#"{{"id":{key}}}"#), format!("{key}")),
    ];
    for (value, schema, _) in &values {
        let event =
            format!(r#"{{"key":7,"keySchema":{{"version":1}},"value":{value},"valueSchema":{schema}}}"#);
        deployment.write("orders", &event).expect(200);
    }
    deployment.write("orders", r#"[{"key":"k","value":{"plain":1.50}},{"value":null}]"#).expect(200);

    let plain = deployment.read("orders", "");
    assert!(!plain.body.contains("Schema") && !plain.body.contains("Error"), "{plain:?}");
    assert_eq!(stored(&events(&plain)[2]), framed(shipping, &[2, 2, 10, 1, b'x']));
    let poll = deployment.join("orders");
    let responses = [
        deployment.read("orders", "decode=true"),
        deployment.get("/consume?topic=orders&decode=true"),
        deployment.get(&format!("{poll}?decode=true&wait_ms=30000")),
    ];
    for response in responses {
        for (value, _, used) in &values {
            let expected = format!(
                r#""key":7,"keySchema":{{"id":{key}}},"value":{value},"valueSchema":{{"id":{used}}},"#
            );
            assert!(response.body.contains(&expected), "{expected} is not in {}", response.body);
        }
        assert!(response.body.contains(r#""key":"k","value":{"plain":1.50},"headers""#), "{response:?}");
        assert!(response.body.contains(r#""key":null,"value":null,"headers""#), "{response:?}");
    }
    deployment.assert_copy_is_equal("orders");
}

fn a_header_names_the_schema(deployment: &Deployment, order: &Value) {
    let header = |schema: &Value, path: &[u8]| {
        let hex = schema["guid"].as_str().expect("a guid").replace('-', "");
        let guid = u128::from_str_radix(&hex, 16).expect("hexadecimal").to_be_bytes();
        json!({"base64": BASE64.encode([&[1][..], &guid, path].concat())})
    };
    let shipping = deployment.register("shipping", "PROTOBUF", SHIPPING);
    let mut written = [binary(&[6, 0]), binary(&[10, 1, b'x'])];
    written[0]["headers"] = json!({"__value_schema_id": header(order, &[]), "other": "stays"});
    written[1]["headers"] = json!({"__value_schema_id": header(&shipping, &[2, 2])});
    deployment.create("guids");
    deployment.write("guids", &json!(written).to_string()).expect(200);
    let read = events(&deployment.read("guids", "decode=true"));
    assert_eq!(read[0]["value"], json!({"id": 3, "note": null}));
    assert_eq!(read[0]["valueSchema"], json!({"id": order["id"], "guid": order["guid"]}));
    assert_eq!(read[0]["headers"], json!({"other": "stays"}));
    assert_eq!(read[1]["value"], json!({"to": "x"}));
    deployment.assert_copy_is_equal("guids");

    let id = u32::try_from(order["id"].as_u64().expect("an id")).expect("four bytes").to_be_bytes();
    let mut by_id = binary(&[6, 0]);
    by_id["headers"] = json!({"__value_schema_id": {"base64": BASE64.encode([&[0][..], &id].concat())}});
    deployment.write("guids", &by_id.to_string()).expect(200);
    let cli = &deployment.node.cli;
    let export = cli.ok(&["consume", "guids", "--exit-at-end", "--decode", "--json"]);
    assert_eq!(export.matches(r#""value_schema""#).count(), 3, "{export}");
    deployment.create("imported");
    cli.produce_ok(&["imported", "--input", "records"], &export);
    deployment.create("posted");
    deployment.write("posted", &export).expect(200);
    let stored = |topic: &str| cli.ok(&["consume", topic, "--exit-at-end", "--json"]).replace(topic, "");
    assert_eq!([stored("imported"), stored("posted")], [stored("guids"), stored("guids")]);

    let twice =
        json!({"value": {"id": 1}, "valueSchema": {"id": order["id"]}, "headers": written[1]["headers"]});
    assert!(
        deployment.write("guids", &twice.to_string()).expect(400).to_string().contains("__value_schema_id")
    );
}

fn records_that_cannot_be_decoded_come_as_they_are_stored(deployment: &Deployment, order: &Value) {
    deployment.create("damaged");
    let values = [framed(&json!(999), b"x"), framed(order, &[0xff]), vec![0; 8], framed(order, &[2, 0])];
    deployment.write("damaged", &json!(values.each_ref().map(|value| binary(value))).to_string()).expect(200);
    let mut read = events(&deployment.read("damaged", "decode=true"));
    let reasons: Vec<_> =
        read.iter_mut().map(|event| event.as_object_mut().expect("an object").remove("valueError")).collect();
    assert!(
        matches!(&reasons[..], [Some(why), Some(_), None, None] if why.to_string().contains("999")),
        "{reasons:?}"
    );
    assert_eq!(read[..3], events(&deployment.read("damaged", ""))[..3]);
    assert_eq!(read[3]["value"], json!({"id": 1, "note": null}));
    deployment.assert_copy_is_equal("damaged");
}

fn a_batch_with_a_wrong_event_writes_nothing(deployment: &Deployment, order: &Value) {
    deployment.create("strict");
    let id = &order["id"];
    let guid = &order["guid"];
    for (event, status, says) in [
        (json!({"value": {"id": "one"}, "valueSchema": {"id": id}}), 400, "id"),
        (json!({"value": {"id": u64::MAX}, "valueSchema": {"id": id}}), 400, "id"),
        (json!({"value": {"id": 1, "nite": "x"}, "valueSchema": {"id": id}}), 400, "nite"),
        (json!({"value": null, "valueSchema": {"id": id}}), 400, "leave out its schema"),
        (
            json!({"value": "AA==", "valueEncoding": "base64", "valueSchema": {"id": id}}),
            400,
            "valueEncoding",
        ),
        (json!({"value": 1, "keySchema": {"id": id}}), 400, "is missing"),
        (json!({"value": {"id": 1}, "valueSchema": {"id": 999, "guid": guid}}), 400, "not 999"),
        (json!({"value": 1, "valueSchema": {"id": 999}}), 404, "unknown-schema"),
        (json!({"value": 1, "valueSchema": {"version": "latest"}}), 404, "strict-value"),
        (
            json!({"value": 1, "valueSchema": {"subject": "orders-value", "version": 9}}),
            404,
            "unknown-schema",
        ),
    ] {
        let batch = json!([{"value": {"id": 1}, "valueSchema": {"id": id}}, event]);
        let problem = deployment.write("strict", &batch.to_string()).expect(status).to_string();
        assert!(problem.contains("event 1: ") && problem.contains(says), "{event}: {problem}");
    }
    assert_eq!(deployment.read("strict", "").expect(200)["highWatermark"], 0);
}

fn responses_and_requests_stay_small_when_records_grow(deployment: &Deployment) {
    let record =
        |name: &str, fields: &[Value]| json!({"type": "record", "name": name, "fields": fields}).to_string();
    // One byte becomes 50 kB of JSON.
    let field = |number: u32| json!({"name": format!("{}{number}", "x".repeat(1000)), "type": "null"});
    let fields: Vec<Value> = (0..50).map(field).chain([json!({"name": "n", "type": "int"})]).collect();
    let wide = &deployment.register("wide-value", "AVRO", &record("Wide", &fields))["id"];
    deployment.create("wide");
    deployment.write("wide", &json!(vec![binary(&framed(wide, &[2])); 100]).to_string()).expect(200);
    let poll = deployment.join("wide");
    for is_group in [false, true] {
        let mut offsets = Vec::new();
        let mut next = json!(0);
        while offsets.len() < 100 {
            let response = match is_group {
                true => deployment.get(&format!("{poll}?decode=true&wait_ms=30000")),
                false => deployment.read("wide", &format!("decode=true&offset={next}")),
            };
            assert!(response.body.len() < 3 << 20, "{} bytes", response.body.len());
            let read = events(&response);
            assert!(!read.is_empty() && read.iter().all(|event| event["value"]["n"] == 1));
            offsets.extend(read.iter().map(|event| event["offset"].as_i64().expect("an offset")));
            next = response.json()["nextOffset"].clone();
        }
        assert_eq!(offsets, (0..100).collect::<Vec<_>>());
    }

    deployment.register(
        "filled",
        "AVRO",
        &record("Filled", &[json!({"name": "a", "type": "string", "default": "x".repeat(50_000)})]),
    );
    let batch = vec![json!({"value": {}, "valueSchema": {"subject": "filled"}}); 100];
    assert_eq!(
        deployment.write("wide", &json!(batch).to_string()).expect(413)["type"],
        "/docs#body-too-large"
    );
}

#[test]
fn a_poll_that_cannot_look_up_a_schema_skips_no_record() {
    let mut deployment = Deployment::start();
    let id = &deployment.register("orders-value", "AVRO", ORDER)["id"];
    deployment.create("orders");
    let batch = json!([{"value": "plain"}, binary(&framed(id, &[2, 0]))]);
    deployment.write("orders", &batch.to_string()).expect(200);
    let poll = deployment.join("orders");
    // The consumer fetches both records.
    wait_for("the first record", || {
        !events(&deployment.get(&format!("{poll}?max=1&wait_ms=1000"))).is_empty()
    });
    deployment.node.kill();
    let problem = deployment.get(&format!("{poll}?decode=true&wait_ms=30000")).expect(503);
    assert_eq!(problem["type"], "/docs#schemas-unavailable", "{problem}");
    deployment.node.start_again();
    wait_for("the second record", || {
        deployment
            .get(&format!("{poll}?decode=true&wait_ms=1000"))
            .body
            .contains(r#""value":{"id":1,"note":null}"#)
    });
}
