//! The routes of roles, and everything that a gateway keeps between the requests of one user name.

use super::{Company, get, rules};
use crate::common::http::{self, Response};
use crate::common::{GUARD, wait_for};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;

fn post(gateway: &str, path: &str, headers: &[&str], body: &Value) -> Response {
    http::request(gateway, "POST", path, headers, &body.to_string())
}

/// Sends a request, and leaves its response unread.
pub(super) fn open(gateway: &str, path: &str, session: &str) -> TcpStream {
    let mut stream = TcpStream::connect(gateway).unwrap();
    stream.set_read_timeout(Some(GUARD)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nhost: {gateway}\r\nconnection: close\r\n{session}\r\n\r\n")
        .unwrap();
    stream
}

fn open_live_stream(gateway: &str, session: &str) -> TcpStream {
    let mut stream = open(gateway, "/v1/live", session);
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    stream
}

fn has_ended(stream: &mut TcpStream) -> bool {
    stream.read(&mut [0; 1 << 14]).unwrap() == 0
}

/// Joins the group `pay`, and returns the path of the consumer's records.
fn join(gateway: &str, session: &str) -> String {
    let joined =
        post(gateway, "/v1/groups/pay/consumers", &[session], &json!({"topics": ["pay"]})).expect(201);
    format!("{}/records", joined["path"].as_str().unwrap())
}

#[track_caller]
fn wait_for_an_event(gateway: &str, records: &str, session: &str) {
    wait_for("an event", || {
        get(gateway, &format!("{records}?wait_ms=500"), session).expect(200)["events"] != json!([])
    });
}

#[test]
fn roles_are_managed_over_http_and_a_refusal_names_them() {
    let company = Company::start();
    let none = Value::Null;
    let auditors = json!({"name": "auditors", "users": ["carol"], "providerGroups": ["/audit, legal"]});
    company.change("PUT", "/v1/roles/auditors", &auditors);
    assert_eq!(company.admin("GET", "/v1/roles/auditors", &none).expect(200), auditors);
    let payments = json!({"name": "payments", "users": [], "providerGroups": ["/pay"]});
    assert_eq!(company.admin("GET", "/v1/roles", &none).expect(200), json!({"roles": [auditors, payments]}));
    for wrong in [json!(null), json!({"groups": ["a"]}), json!({"name": "other", "users": []})] {
        company.admin("PUT", "/v1/roles/auditors", &wrong).expect(400);
    }
    let denied = company.admin("POST", "/v1/acls", &rules("Role:auditors", "deny", "read", "topic", "pay"));
    assert!((400..500).contains(&denied.status), "{denied:?}");

    let session = company.log_in("alice", &["/pay", "/chess"]);
    for gateway in [company.first(), company.second()] {
        let topics = get(&gateway, "/v1/topics", &session).expect(200);
        assert_eq!(topics["topics"].as_array().unwrap().len(), 1, "{topics}");
        // The gateway refuses the first two, and a node the third.
        let members = r#"{"users":["alice"]}"#;
        for refusal in [
            get(&gateway, "/v1/roles", &session),
            http::request(&gateway, "PUT", "/v1/roles/auditors", &[&session], members),
            post(&gateway, "/v1/topics", &[&session], &json!({"name": "other"})),
        ] {
            let problem = refusal.expect(403);
            let hint = problem["hint"].as_str().unwrap();
            assert!(hint.contains("has the role payments; no role names its group /chess"), "{problem}");
        }
    }

    company.allow("Role:auditors", "read", "topic", "pay");
    company.admin("DELETE", "/v1/roles/auditors?dryRun=true", &none).expect(400);
    assert_eq!(company.admin("DELETE", "/v1/roles/auditors", &none).expect(200), json!({"rulesRemoved": 1}));
    for method in ["GET", "DELETE"] {
        assert_eq!(
            company.admin(method, "/v1/roles/auditors", &none).expect(404)["type"],
            "/docs#unknown-role"
        );
    }
}

#[test]
fn a_login_gains_nothing_from_another_login_of_the_same_name() {
    let company = Company::start();
    let gateway = company.second();
    company.cluster.admin(&["topic", "create", "notes"]);
    company.change("PUT", "/v1/roles/guests", &json!({"providerGroups": ["/guests"]}));
    company.allow("Role:guests", "write", "topic", "notes");
    company.allow("Role:guests", "read", "group", "pay");
    let member = company.log_in("alice", &["/pay"]);
    let guest = company.log_in("alice", &["/guests"]);

    let event = json!({"topic": "pay", "value": 1});
    let produce = |session: &str| post(&gateway, "/produce", &[session, "idempotency-key: k"], &event);
    let written = produce(&member).expect(200);
    produce(&guest).expect(403);
    let wider = company.log_in("alice", &["/pay", "/guests"]);
    assert_eq!(produce(&wider).expect(200), written, "a retry after a new login is written once");

    let consumer = join(&gateway, &member);
    for (method, path, body) in [
        ("GET", "/v1/topics/pay", ""),
        ("GET", "/v1/topics/pay/records", ""),
        ("POST", "/v1/topics/pay/search", "{}"),
        ("POST", "/v1/topics/pay/records", r#"{"value":2}"#),
        ("POST", "/produce?atomic=true", r#"[{"topic":"pay","value":3}]"#),
        ("GET", &consumer, ""),
    ] {
        http::request(&gateway, method, path, &[&member], body).expect(200);
        http::request(&gateway, method, path, &[&guest], body).expect(403);
    }
    post(&gateway, &consumer.replace("/records", "/offsets"), &[&guest], &json!({})).expect(403);
    post(&gateway, "/v1/queues/pay/pay/receive", &[&guest], &json!({})).expect(403);
}

#[test]
fn a_retried_event_shows_an_operators_response_only_to_a_login_that_is_one() {
    let company = Company::start();
    let gateway = company.first();
    let tenants = json!({"merge": true, "document": {"tenants": {"from_login": true}}});
    company.change("POST", "/api/rules", &tenants);
    company.change("PUT", "/v1/roles/operators", &json!({"providerGroups": ["/ops"]}));
    company.change("PUT", "/v1/roles/tenants", &json!({"providerGroups": ["/tenants"]}));
    company.allow("Role:operators", "write", "topic", "ingest.events");
    company.allow("Role:tenants", "write", "topic", "ingest.tenant");
    let register = |groups: &[&str]| {
        let headers = [&company.log_in("alice", groups), "idempotency-key: k"];
        post(&gateway, "/register_event?tenant=alice", &headers, &json!({}))
    };

    let written = register(&["/ops"]).expect(202);
    assert!(written["offset"].is_i64(), "{written}");
    assert_eq!(register(&["/ops", "/pay"]).expect(202), written, "a retry after a new login is written once");
    assert_eq!(register(&["/tenants"]).expect(202).get("offset"), None);
    register(&["/pay"]).expect(403);
}

#[test]
fn a_consumer_serves_the_next_session_of_its_person_and_nobody_else() {
    let company = Company::start();
    let gateway = company.second();
    let write = || company.change("POST", "/v1/topics/pay/records", &json!({"value": 1}));
    let first = company.log_in("alice", &["/pay"]);
    let consumer = join(&gateway, &first);
    write();
    wait_for_an_event(&gateway, &consumer, &first);

    let mut waiting = open(&gateway, &format!("{consumer}?wait_ms=30000"), &first);
    assert_eq!(http::request(&company.first(), "POST", "/logout", &[&first], "").status, 303);
    http::read_response(&mut waiting).unwrap().expect(401);
    write();
    get(&gateway, &consumer, &first).expect(401);
    get(&gateway, &consumer, &company.log_in("bob", &["/pay"])).expect(403);

    let second = company.log_in("alice", &["/pay"]);
    wait_for_an_event(&gateway, &consumer, &second);
    let commit = post(&gateway, &consumer.replace("/records", "/offsets"), &[&second], &json!({}));
    assert_eq!(commit.expect(200)["offsets"][0]["offset"], 2);
}

#[test]
fn a_consumer_follows_the_present_roles_and_its_poll_ends_with_the_session() {
    let company = Company::start();
    let gateway = company.second();
    let write = || company.change("POST", "/v1/topics/pay/records", &json!({"value": 1}));
    let name_group =
        |group: &str| company.change("PUT", "/v1/roles/payments", &json!({"providerGroups": [group]}));
    // A session without any role would be refused as a whole.
    company.change("PUT", "/v1/roles/staff", &json!({"users": ["alice"]}));
    let session = company.log_in("alice", &["/pay"]);
    let consumer = join(&gateway, &session);
    write();
    wait_for_an_event(&gateway, &consumer, &session);

    name_group("/billing");
    wait_for("the role to end", || get(&gateway, "/v1/topics/pay", &session).status == 403);
    write();
    wait_for("the poll to be refused", || get(&gateway, &consumer, &session).status == 403);

    // The consumer has the old group, so a login with the new one is told to join again.
    let session = company.log_in("alice", &["/billing"]);
    wait_for("the consumer to be removed", || {
        get(&gateway, &format!("{consumer}?wait_ms=500"), &session).status == 404
    });
    let consumer = join(&gateway, &session);
    wait_for_an_event(&gateway, &consumer, &session);

    // Nothing more is written, so only the end of the session can end this wait with a refusal.
    let mut waiting = open(&gateway, "/v1/topics/pay/records?partition=0&offset=2&wait_ms=30000", &session);
    assert_eq!(http::request(&company.first(), "POST", "/logout", &[&session], "").status, 303);
    http::read_response(&mut waiting).unwrap().expect(401);
    get(&gateway, &consumer, &session).expect(401);
}

#[test]
fn a_live_stream_ends_with_its_session_and_with_its_group() {
    let company = Company::start();
    company.allow("Role:payments", "describe", "cluster", "");
    company.change("PUT", "/v1/roles/staff", &json!({"users": ["bob"]}));
    let [alice, bob] = ["alice", "bob"].map(|name| company.log_in(name, &["/pay"]));
    let mut of_alice = open_live_stream(&company.second(), &alice);
    let mut of_bob = open_live_stream(&company.second(), &bob);

    assert_eq!(http::request(&company.first(), "POST", "/logout", &[&alice], "").status, 303);
    wait_for("the stream to end with its session", || has_ended(&mut of_alice));
    of_bob.set_nonblocking(true).unwrap();
    let still_open = of_bob.read_to_end(&mut Vec::new()).unwrap_err();
    assert_eq!(still_open.kind(), std::io::ErrorKind::WouldBlock);
    of_bob.set_nonblocking(false).unwrap();

    company.change("PUT", "/v1/roles/payments", &json!({"providerGroups": []}));
    wait_for("the stream to end with its group", || has_ended(&mut of_bob));
    get(&company.second(), "/v1/live", &bob).expect(403);

    company.change("DELETE", "/v1/roles/staff", &Value::Null);
    wait_for("the login page to name the reason", || {
        get(&company.second(), "/", &bob).body.contains("bob has no role")
    });
}
