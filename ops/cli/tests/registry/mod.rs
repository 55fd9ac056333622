//! The HTTP API of the schema registry, with real processes.

mod levels;
mod transcript;

use crate::access::SecuredNode;
use crate::common::http::{self, Response};
use crate::common::{Dev, SingleNode, free_ports, signal, wait_for};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A cluster of one node, and its HTTP address.
fn start(flags: &[&str]) -> (SingleNode, String) {
    let address = format!("127.0.0.1:{}", free_ports(1));
    let node = SingleNode::start(&[&["--listen-http", &address], flags].concat());
    wait_for("the registry to answer", || {
        http::try_request(&address, "GET", "/subjects", &[], "").is_ok_and(|response| response.status == 200)
    });
    (node, address)
}

fn register(address: &str, subject: &str, body: &Value) -> Response {
    http::request(address, "POST", &format!("/subjects/{subject}/versions"), &[], &body.to_string())
}

/// A request body whose schema differs for each `size`.
fn fixed(size: usize) -> Value {
    json!({"schema": format!(r#"{{"type":"fixed","name":"F","size":{size}}}"#)})
}

#[test]
fn schemas_are_registered_found_and_listed() {
    let (_node, address) = start(&[]);
    transcript::run(&address, "subjects");
}

#[test]
fn deletion_takes_two_steps_and_leaves_no_dangling_reference() {
    let (_node, address) = start(&[]);
    transcript::run(&address, "deletion");
}

#[test]
fn settings_are_inherited_and_shape_registrations() {
    let (_node, address) = start(&[]);
    transcript::run(&address, "settings");
    levels::each_level_accepts_exactly_what_it_promises(&address);
}

#[test]
fn clients_and_schemas_of_another_registry_keep_working() {
    let (_node, address) = start(&[]);
    transcript::run(&address, "moving");
}

#[test]
fn contexts_have_their_own_ids_and_modes() {
    let (_node, address) = start(&[]);
    transcript::run(&address, "contexts");
}

#[test]
fn callers_reach_only_the_subjects_of_their_rules_and_topics() {
    let cluster = SecuredNode::start();
    for (user, rule) in [
        ("producer", &["--topic", "orders", "--allow", "write"][..]),
        ("consumer", &["--topic", "orders", "--allow", "read"]),
        ("owner", &["--subject", "secret-*", "--allow", "write,delete,alter-configs"]),
        ("operator", &["--cluster", "--allow", "alter"]),
    ] {
        cluster.add_user(user, "x");
        cluster.admin(&[&["acl", "add", "--user", user], rule].concat());
    }
    transcript::run(&cluster.http(), "rights");
    assert!(http::get(&cluster.http(), "/subjects").header("www-authenticate").is_some());

    // A standalone gateway does not lend its permissions, which are the administrator's.
    let gateway = cluster.gateway();
    let get = |path| http::request(&gateway.address, "GET", path, &[&transcript::login("consumer")], "");
    assert_eq!(get("/subjects").expect(200), json!(["orders-key", "orders-value"]));
    assert_eq!(get("/schemas/ids/4").expect(404)["error_code"], 40403);
    assert_eq!(http::get(&gateway.address, "/schemas/ids/1").expect(401)["error_code"], 40101);
}

#[test]
fn media_types_guids_and_limits_are_those_that_clients_expect() {
    let (node, address) =
        start(&["--http-client-rate", "1", "--http-client-burst", "100", "--registry-max-bytes", "1MiB"]);
    let get = |path: &str, header: &str| http::request(&address, "GET", path, &[header], "");
    let v1 = "application/vnd.schemaregistry.v1+json";
    for (accept, kind) in [
        ("*/*", v1),
        ("application/json", "application/json"),
        ("application/vnd.schemaregistry+json", "application/vnd.schemaregistry+json"),
    ] {
        for path in ["/subjects", "/subjects/none/versions"] {
            assert_eq!(get(path, &format!("accept: {accept}")).header("content-type"), Some(kind), "{path}");
        }
    }
    for accept in ["*/*", "text/html,*/*;q=0.8", "application/json, text/plain, */*"] {
        assert!(get("/", &format!("accept: {accept}")).body.contains("<div id=\"root\">"), "{accept}");
    }
    assert_eq!(get("/", "accept: application/json").expect(200), json!({}));
    for kind in [v1, "application/json; charset=utf-8", "application/octet-stream"] {
        let header = format!("content-type: {kind}");
        let body = format!("\u{feff}{}", fixed(1));
        let response = http::request(&address, "POST", "/subjects/s/versions", &[&header], &body);
        assert_eq!(response.expect(200)["id"], 1, "{kind}");
    }
    let cluster = &http::get(&address, "/v1/metadata/id").expect(200)["scope"]["clusters"];
    assert_eq!(cluster["kafka-cluster"], node.cli.json(&["cluster", "status"])["cluster_id"]);
    assert_eq!(http::get(&address, "/v1/metadata/version").expect(200)["version"], env!("CARGO_PKG_VERSION"));

    // A guid is the same in every context and format.
    let text = r#"syntax = "proto3"; message M { map<string, int32> counts = 1; }"#;
    let protobuf = json!({"schemaType": "PROTOBUF", "schema": text});
    let first = register(&address, "p", &protobuf).expect(200);
    let guid = first["guid"].as_str().expect("a guid");
    assert!(first["ts"].as_i64().is_some_and(|ms| ms > 0), "{first}");
    assert_eq!(register(&address, ":.c:p", &protobuf).expect(200)["guid"], guid);
    let ids = http::get(&address, &format!("/schemas/guids/{guid}/ids")).expect(200);
    assert_eq!(ids, json!([{"context": ".", "id": 2}, {"context": ".c", "id": 1}]));
    assert_eq!(http::get(&address, &format!("/schemas/guids/{guid}")).expect(200)["schema"], first["schema"]);
    let descriptor = http::get(&address, &format!("/schemas/guids/{guid}?format=serialized")).expect(200);
    assert_eq!(descriptor["guid"], guid);
    assert_ne!(descriptor["schema"], first["schema"]);
    let again = json!({"schemaType": "PROTOBUF", "schema": descriptor["schema"]});
    assert_eq!(register(&address, "p", &again).expect(200)["id"], 2);
    for path in ["/schemas/ids/2", "/subjects/p/versions/1"] {
        let found = http::get(&address, &format!("{path}?format=serialized")).expect(200);
        assert_eq!(found["schema"], descriptor["schema"], "{path}");
    }
    // A descriptor with a reference and a map is the schema that it came from, if that has full type names.
    let text = r#"syntax = "proto3"; import "m.proto"; message N { map<string, .M> all = 1; }"#;
    let references = json!([{"name": "m.proto", "subject": "p", "version": 1}]);
    let mut referrer = json!({"schemaType": "PROTOBUF", "schema": text, "references": references});
    assert_eq!(register(&address, "n", &referrer).expect(200)["id"], 3);
    referrer["schema"] = http::get(&address, "/schemas/ids/3?format=serialized").expect(200)["schema"].take();
    assert_eq!(register(&address, "n", &referrer).expect(200)["id"], 3);

    let large = json!({"schemaType": "JSON", "schema": json!({"title": "x".repeat(1 << 20)}).to_string()});
    assert_eq!(register(&address, "large", &large).expect(422)["error_code"], 42209);
    let mut filling = (1..=20_u64).map(|seed| {
        // Text that hardly compresses.
        let noise =
            (0..20_000).map(|at: u64| (seed << 32 | at).wrapping_mul(0x9E37_79B9_7F4A_7C15).to_string());
        let text = json!({"title": noise.collect::<String>()}).to_string();
        register(&address, &format!("noise-{seed}"), &json!({"schemaType": "JSON", "schema": text}))
    });
    let full = filling.find(|response| response.status != 200).expect("a refusal").expect(500);
    assert_eq!(full["error_code"], 50001);
    assert!(full["message"].as_str().is_some_and(|text| text.contains("registry.max.bytes")), "{full}");
    let refused = |header: &str| http::request(&address, "POST", "/subjects/s/versions", &[header], "");
    assert_eq!(refused("content-length: 99999999").expect(413)["error_code"], 413);
    assert_eq!(refused("content-encoding: gzip").expect(415)["error_code"], 415);
    assert_eq!(refused("sec-fetch-site: cross-site").expect(403)["error_code"], 40301);
    let mut responses = (0..10_000).map(|_| http::get(&address, "/schemas/types"));
    let overload = responses.find(|response| response.status != 200).expect("a refusal");
    assert_eq!(overload.expect(429)["error_code"], 429);
    assert!(overload.header("retry-after").is_some());
}

#[test]
fn every_node_registers_and_knows_each_id_at_once_and_a_minority_only_reads() {
    let dev = Dev::start_with_env(3, &["--no-restart"], &[("STRANDLINE_HTTP_REQUEST_TIMEOUT_MS", "5s")]);
    let addresses = [1, 2, 3].map(|node| dev.http(node));
    let register_at = |node: usize| {
        let id_of = |number: usize| {
            let body = fixed(number * 3 + node + 1);
            let mut id = Value::Null;
            // On a busy machine an election may interrupt a registration, which is then repeated.
            wait_for("a registration", || {
                id = register(&addresses[node], &format!("s-{node}-{number}"), &body).json()["id"].take();
                !id.is_null()
            });
            let read = http::get(&addresses[(node + 1) % 3], &format!("/schemas/ids/{id}"));
            assert!(read.status == 500 || read.json()["schema"] == body["schema"], "{read:?}");
            id.as_u64().expect("an id")
        };
        (0..10).map(id_of).collect::<Vec<_>>()
    };
    let ids: BTreeSet<u64> = std::thread::scope(|scope| {
        let threads = [0, 1, 2].map(|node| scope.spawn(move || register_at(node)));
        threads.into_iter().flat_map(|thread| thread.join().expect("no panic")).collect()
    });
    assert_eq!(ids, (1..=30).collect());

    let known = http::get(&addresses[0], "/schemas/ids/1").expect(200);
    // The other nodes hang, so a read that went to one of them would time out.
    let others = [2, 3].map(|node| dev.pid(node).expect("a running node"));
    others.into_iter().for_each(|pid| signal(pid, libc::SIGSTOP));
    let reads: Vec<Response> = (0..10).map(|_| http::get(&addresses[0], "/schemas/ids/1")).collect();
    others.into_iter().for_each(|pid| signal(pid, libc::SIGKILL));
    reads.iter().for_each(|read| assert_eq!(read.expect(200), known));
    let code = register(&addresses[0], "late", &fixed(99)).expect(500)["error_code"].take();
    assert!(code == 50001 || code == 50002, "{code}");
    assert_eq!(http::get(&addresses[0], "/schemas/ids/1").expect(200), known);
}
