//! Two tenants with equal events in a cluster with logins: each has its own results through every route.
//! `access/protocols/ingest.rs` has the table of routes and permissions.

use crate::access::{ADMIN_PASSWORD, SecuredNode};
use crate::common::{http, wait_for};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpListener;
use strandline_client::Record;

const REJECTED: &str = r#"{"client":"shop","amount":50,"date":"01/02/2024"}"#;

/// A user at one gateway.
struct User {
    address: String,
    login: String,
    is_operator: bool,
}

impl User {
    fn admin(cluster: &SecuredNode) -> User {
        User { is_operator: true, ..User::of(cluster.http(), "admin", ADMIN_PASSWORD) }
    }

    /// Adds a user who may read and write the events of its own tenant.
    fn tenant(cluster: &SecuredNode, name: &str) -> User {
        cluster.add_user(name, "x");
        cluster.admin(&["acl", "add", "--user", name, "--topic", "ingest.tenant", "--allow", "read,write"]);
        User::of(cluster.http(), name, "x")
    }

    fn of(address: String, name: &str, password: &str) -> User {
        let login = format!("authorization: Basic {}", STANDARD.encode(format!("{name}:{password}")));
        User { address, login, is_operator: false }
    }

    /// Sends a request, and checks that a tenant is told no position in the shared topics.
    fn send(&self, method: &str, path: &str, headers: &[&str], body: &str) -> http::Response {
        let response =
            http::request(&self.address, method, path, &[headers, &[self.login.as_str()]].concat(), body);
        for secret in
            ["ffset\"", "\"partition\"", "\"origin\"", "\"path\"", "ingest.events-", "ingest.rejected-"]
        {
            assert!(
                self.is_operator || !response.body.contains(secret),
                "{method} {path}: {}",
                response.body
            );
        }
        response
    }

    fn get(&self, path: &str) -> http::Response {
        self.send("GET", path, &[], "")
    }

    fn post(&self, path: &str, body: &str) -> http::Response {
        self.send("POST", path, &[], body)
    }

    #[track_caller]
    fn read(&self, path: &str) -> Value {
        self.get(path).expect(200)
    }

    #[track_caller]
    fn set_rules(&self, document: Value) {
        self.post("/api/rules", &json!({ "merge": true, "document": document }).to_string()).expect(200);
    }

    /// Waits until the aggregate for this query has this count and sum.
    #[track_caller]
    fn await_sum(&self, query: &str, count: u64, sum: u64) {
        let group = || self.read(&format!("/api/aggregations?{query}"))["aggregations"][0].clone();
        wait_for("the events to count", || group()["count"].as_u64() >= Some(count));
        assert_eq!((&group()["count"], &group()["sum"]), (&json!(count), &json!(sum)), "{query}");
    }
}

fn event(amount: u32) -> Value {
    json!({ "client": "shop", "metric": "sale", "amount": amount, "ts": 1_705_000_000 + amount })
}

fn events(amounts: impl IntoIterator<Item = u32>) -> String {
    Value::from_iter(amounts.into_iter().map(event)).to_string()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("no list: {value}"))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("no text: {value}"))
}

/// Starts a cluster with an archive, whose webhooks may call a receiver that refuses every message.
fn start() -> (SecuredNode, String) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let receiver = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 16 << 10]);
            let _ = stream.write_all(b"HTTP/1.1 500 No\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
        }
    });
    let cluster = SecuredNode::start_with(|directory| {
        let path = directory.join("ingest.toml");
        let archive = directory.join("archive");
        std::fs::create_dir(&archive).expect("it is created");
        let config = format!(
            "[ingest]\npartitions = 2\nattempts = 2\ndevelopment = true\nwait_ms = 30000\n\
             [ingest.archive]\nlocation = '{}'\n\
             [ingest.webhooks]\nallow = ['{receiver}']\nattempts = 1\nsecrets.key = 'whsec_{}'\n",
            archive.display(),
            STANDARD.encode([7; 32])
        );
        std::fs::write(&path, config).expect("it is written");
        vec!["--ingest-config".into(), path.display().to_string()]
    });
    (cluster, format!("http://{receiver}/"))
}

#[test]
fn two_tenants_with_equal_events_have_their_own_results_through_every_route() {
    let (cluster, receiver) = start();
    let admin = User::admin(&cluster);
    let ann = User::tenant(&cluster, "ann");
    let bob = User::tenant(&cluster, "bob");
    admin.post("/api/events", &events([1])).expect(200);
    admin.post("/api/events?tenant=acme", &events([1])).expect(400);
    assert!(ann.get("/api/events").expect(403)["type"].to_string().contains("no-tenant"));
    let hook = |name: &str, tenant: Option<&str>| {
        let url = receiver.as_str();
        json!({ "name": name, "url": url, "secret": "key", "on": ["rejected"], "tenant": tenant })
    };
    admin.set_rules(json!({
        "tenants": { "from_login": true, "field": "org", "named": { "acme": { "users": ["ann"] } } },
        "webhooks": [hook("all", None), hook("of-bob", Some("bob"))],
    }));
    wait_for("the webhooks to start", || {
        ["all", "of-bob"]
            .iter()
            .all(|name| admin.post(&format!("/api/webhooks/{name}/test"), "").status == 202)
    });
    for name in ["default", "acme"] {
        User::tenant(&cluster, name).get("/api/aggregations").expect(403);
    }

    sending(&ann, &bob);
    reading(&admin, &ann, &bob);
    webhooks(&admin, &ann, &bob);
    dead_letters(&cluster, &ann, &bob);
    fields(&cluster, &admin, &ann, &bob);
    logs_and_resubmits(&admin, &ann, &bob);
    archive(&admin, &ann, &bob);
}

/// Leaves ann with 5 events of the sum 36, bob with one more of 100, and each with a rejected and a failed one.
fn sending(ann: &User, bob: &User) {
    let [of_ann, of_bob] = [ann, bob].map(|user| {
        let undated = r#"{"client":"shop","metric":"sale","amount":20}"#;
        let responses = [
            user.send("POST", "/api/events", &["idempotency-key: one"], &events([1, 2, 3])),
            user.send("POST", "/api/events", &["webhook-id: delivery-1"], undated),
            user.post("/api/events", REJECTED),
            user.post("/api/events?simulateFailure=true", &events([7])),
        ];
        let mut ids = vec![user.post("/register_event", &event(10).to_string()).expect(202)["id"].clone()];
        for response in responses.map(|response| response.expect(200)) {
            assert_eq!(response["duplicates"], 0, "{response}");
            ids.extend(list(&response["results"]).iter().map(|result| result["id"].clone()));
        }
        ids
    });
    assert!(of_ann.iter().all(|id| !of_bob.contains(id)));
    assert_eq!(bob.post("/api/events", &events([1, 2, 100])).expect(200)["duplicates"], 2);
    ann.await_sum("", 5, 36);
    bob.await_sum("tenant=bob", 6, 136);
}

fn reading(admin: &User, ann: &User, bob: &User) {
    admin.await_sum("", 1, 1);
    admin.await_sum("tenant=acme", 5, 36);
    for (user, tenant, count, sum, duplicates) in [(ann, "acme", 5, 36, 0), (bob, "bob", 6, 136, 2)] {
        let mut listed = Vec::new();
        let mut before = String::new();
        loop {
            let page = user.read(&format!("/api/events?limit=3&before={before}"));
            listed.extend_from_slice(list(&page["events"]));
            let Some(next) = page["next"].as_str() else { break };
            before = next.to_owned();
        }
        assert_eq!(listed, list(&user.read("/api/events")["events"]));
        assert!(
            listed.len() == count + 2 && listed.iter().all(|event| event["tenant"] == tenant),
            "{listed:?}"
        );

        let status = user.read("/get_status");
        let mut counts = json!({ "processed": count, "rejected": 1, "failed": 1, "duplicates": duplicates });
        if duplicates > 0 {
            counts["resent"] = duplicates.into();
        }
        assert_eq!(
            (&status["tenant"], &status["counts"], &status["lag"]),
            (&json!(tenant), &counts, &Value::Null)
        );
        let tenants = admin.read("/api/tenants");
        assert!(list(&tenants["tenants"]).iter().any(|one| one["name"] == tenant && one["counts"] == counts));

        let period = "startDate=2024-01-11&endDate=2024-01-11&interval=hour";
        user.await_sum(
            &format!("{period}&groupBy=clientId&top=1&percentiles=50"),
            count as u64 - 1,
            sum - 20,
        );
        let export = user.get("/api/aggregations?format=csv").body;
        assert!(export.contains(&format!("{count},{sum},")), "{export}");

        let stream = user.get(&format!("/api/events/stream?from=start&limit={count}")).body;
        let data = stream
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line.strip_prefix("data: ")?).ok());
        let streamed: Vec<Value> = data.filter(|event| event["id"].is_string()).collect();
        assert!(
            streamed.len() == count
                && streamed.iter().all(|event| listed.iter().any(|own| own["id"] == event["id"])),
            "{stream}"
        );
    }
    assert_eq!(admin.read("/get_status")["counts"]["processed"], 12);
    let first = admin.read("/api/tenants?limit=2");
    assert_eq!((&first["total"], &first["next"]), (&json!(3), &json!("acme")));
    assert_eq!(admin.read("/api/tenants?after=acme")["tenants"][0]["name"], "bob");
}

fn webhooks(admin: &User, ann: &User, bob: &User) {
    let dead = |user: &User| user.read("/api/webhooks/all/messages")["messages"].clone();
    for user in [ann, bob] {
        wait_for("the message to be given up", || !list(&dead(user)).is_empty());
        assert_eq!(list(&dead(user)).len(), 1);
    }
    let hooks = ann.read("/api/webhooks")["webhooks"].clone();
    assert_eq!((list(&hooks).len(), &hooks[0]["dead"], &hooks[0]["delivered"]), (1, &json!(1), &Value::Null));
    let id = text(&dead(bob)[0]["id"]).to_owned();
    for user in [bob, admin] {
        assert_eq!(user.read(&format!("/api/webhooks/all/messages/{id}"))["tenant"], "bob");
    }
    ann.get(&format!("/api/webhooks/all/messages/{id}")).expect(404);
    ann.post(&format!("/api/webhooks/all/retry?id={id}"), "").expect(404);
    ann.get("/api/webhooks/of-bob/messages").expect(404);
    assert_eq!(ann.post("/api/webhooks/all/retry?all=true", "").expect(200)["count"], 1);
}

/// Adds the failed event of 7 to both sums.
fn dead_letters(cluster: &SecuredNode, ann: &User, bob: &User) {
    let letters = |user: &User| list(&user.read("/api/dead-letters")["letters"]).to_vec();
    let [id] = &letters(bob).iter().map(|letter| text(&letter["id"]).to_owned()).collect::<Vec<_>>()[..]
    else {
        panic!("bob has one letter")
    };
    assert_eq!(bob.read(&format!("/api/dead-letters/{id}"))["original"], event(7));
    ann.get(&format!("/api/dead-letters/{id}")).expect(404);
    ann.post(&format!("/api/dead-letters/{id}/redrive"), "").expect(404);
    let listed = cluster.admin(&["dlq", "list", "--tenant", "bob"]);
    assert!(listed.contains(&id[..12]) && !listed.contains("acme"), "{listed}");
    assert!(cluster.admin(&["dlq", "redrive", "--all", "--tenant", "default"]).contains("redrove 0"));

    assert_eq!(
        ann.post("/api/dead-letters/redrive", "").expect(200),
        json!({ "redriven": 1, "more": false })
    );
    ann.await_sum("", 6, 43);
    assert_eq!((letters(ann).len(), letters(bob).len()), (0, 1));
    for count in [1, 0] {
        assert_eq!(bob.post(&format!("/api/dead-letters/{id}/redrive"), "").expect(200)["redriven"], count);
    }
    bob.await_sum("", 7, 143);
}

/// Adds 3 events of the sum 3,003 to bob.
fn fields(cluster: &SecuredNode, admin: &User, ann: &User, bob: &User) {
    let for_bob = |amount| {
        let mut event = event(amount);
        event["org"] = "bob".into();
        event.to_string()
    };
    for (user, path) in [(ann, "/api/events"), (admin, "/api/events?tenant=acme")] {
        let result = user.post(path, &for_bob(1_000)).expect(200)["results"][0].clone();
        assert!(
            text(&result["reason"]).starts_with("invalid_tenant") && result["event"]["tenant"] == "acme",
            "{result}"
        );
    }
    assert_eq!(
        admin.post("/api/events", &for_bob(1_000)).expect(200)["results"][0]["event"]["tenant"],
        "bob"
    );
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let client = cluster.client("admin", ADMIN_PASSWORD).connect().await.expect("the password is right");
        let producer = client.producer().build().expect("the options are valid");
        let by_header =
            Record::to("ingest.events").value(event(1_002).to_string()).header("ingest-tenant", "bob");
        for record in [Record::to("ingest.events").value(for_bob(1_001)), by_header] {
            producer.send_and_wait(record).await.expect("it is written");
        }
    });
    bob.await_sum("", 10, 3_146);
    ann.await_sum("", 6, 43);
    // One key, and one request for each tenant.
    for tenant in ["one", "two"] {
        let response = admin.send(
            "POST",
            &format!("/api/events?tenant={tenant}"),
            &["idempotency-key: k"],
            &events([1]),
        );
        assert_eq!(response.expect(200)["results"][0]["event"]["tenant"], tenant);
    }
}

/// Adds a log line to both, and the rejected event of 50 to ann.
fn logs_and_resubmits(admin: &User, ann: &User, bob: &User) {
    let line = json!({ "timeUnixNano": "1705000000000000000", "body": { "stringValue": "started" } });
    let export = json!({ "resourceLogs": [{ "scopeLogs": [{ "logRecords": [line] }] }] }).to_string();
    for user in [ann, bob] {
        user.send("POST", "/v1/logs", &["content-type: application/json"], &export).expect(200);
    }
    admin.set_rules(json!({ "rules": { "time_formats": ["%d/%m/%Y"] } }));
    let of_bob = bob.read("/api/events?status=rejected")["events"][0]["id"].clone();
    let resubmit = |choice: Value| ann.post("/api/events/resubmit", &choice.to_string()).expect(200);
    assert_eq!(resubmit(json!({ "ids": [of_bob] }))["failed"], 1);
    // The event that names bob's tenant stays rejected.
    let all = resubmit(json!({ "all": true }));
    assert_eq!((&all["resubmitted"], &all["rejected"]), (&json!(1), &json!(1)), "{all}");
    ann.await_sum("", 8, 93);
    bob.await_sum("", 11, 3_146);
}

fn archive(admin: &User, ann: &User, bob: &User) {
    admin.set_rules(json!({ "retention": { "tenants": { "acme": "1s" } } }));
    let listed = |user: &User| user.read("/api/events?status=processed")["count"].clone();
    wait_for("the details of one tenant to expire", || listed(ann) == 0);
    assert_eq!((listed(bob), &bob.read("/api/archive")["retention"]), (json!(11), &json!("forever")));
    let files = ann.read("/api/archive/files");
    assert!(!list(&files["files"]).is_empty());
    for file in list(&files["files"]) {
        let path = format!("/api/archive/events?file={}", text(&file["id"]));
        let own = ann.get(&path);
        assert!(
            own.status == 200 && own.body.lines().all(|line| line.contains(r#""tenant":"acme""#)),
            "{own:?}"
        );
        assert!(!bob.get(&path).body.contains("acme"));
    }
    assert!([200, 202].contains(&ann.post("/api/archive/restores", "").status));
    wait_for("the details to come back", || listed(ann) == 8);
    assert_eq!(bob.read("/api/archive")["restores"], json!([]));
    ann.await_sum("", 8, 93);
    bob.await_sum("", 11, 3_146);
}

#[test]
fn a_quota_holds_across_gateways_and_stops_no_other_tenant() {
    // A new day would begin a new quota.
    wait_for("midnight to pass", || {
        std::time::UNIX_EPOCH.elapsed().is_ok_and(|now| now.as_secs() % 86_400 < 86_300)
    });
    let cluster = SecuredNode::start();
    let admin = User::admin(&cluster);
    let ann = User::tenant(&cluster, "ann");
    let bob = User::tenant(&cluster, "bob");
    admin.set_rules(json!({ "tenants": { "from_login": true, "field": null, "named": null, "max": 2, "quota": { "per_day": 10 } } }));
    ann.post("/api/events", &events(1..=11)).expect(413);
    // Duplicates use nothing up.
    for amounts in [1..=4, 1..=4, 5..=8] {
        assert!([200, 202].contains(&ann.post("/api/events", &events(amounts)).status));
    }
    let refused = ann.post("/api/events", &events(9..=11));
    assert_eq!(refused.expect(429)["may_have_happened"], false);
    assert!(refused.header("retry-after").and_then(|wait| wait.parse::<u32>().ok()) > Some(0));
    bob.post("/register_event", &event(1).to_string()).expect(202);

    let gateway = cluster.gateway();
    let ann_there = User::of(gateway.address.clone(), "ann", "x");
    let admin_there =
        User { is_operator: true, ..User::of(gateway.address.clone(), "admin", ADMIN_PASSWORD) };
    wait_for("the other gateway to have all events", || {
        let status = admin_there.get("/get_status");
        status.status == 200 && status.json()["counts"]["processed"] == 9
    });
    ann_there.post("/api/events", &events(9..=11)).expect(429);
    assert!([200, 202].contains(&ann_there.post("/api/events", &events(9..=10)).status));
    ann.await_sum("", 10, 55);
    // An event that the log has already is harmless as long as it is admitted.
    wait_for("the first gateway to refuse", || ann.post("/api/events", &events([1])).status == 429);
    assert_eq!(admin.read("/api/tenants")["tenants"][1]["perDay"], json!({ "used": 10, "limit": 10 }));
    let third = admin.post("/api/events?tenant=third", &events([1])).expect(403);
    assert!(text(&third["type"]).ends_with("too-many-tenants"), "{third}");
}
