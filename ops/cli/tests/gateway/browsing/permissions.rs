//! Searches, transactions and configurations within the caller's permissions and quota.

use crate::access::{ADMIN_PASSWORD, SecuredNode};
use crate::common::{http, wait_for};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};
use strandline_client::{Quota, QuotaName, Record};

fn send(cluster: &SecuredNode, user: &str, method: &str, path: &str, body: &Value) -> http::Response {
    let password = if user == "admin" { ADMIN_PASSWORD } else { "x" };
    let login = format!("authorization: Basic {}", BASE64.encode(format!("{user}:{password}")));
    http::request(
        &cluster.http(),
        method,
        path,
        &[&login, "content-type: application/json"],
        &body.to_string(),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_finds_and_sees_only_what_it_may() {
    // Nodes hide every value that contains the word "password".
    let cluster =
        SecuredNode::start_with(|_| vec!["--http-client-header".to_owned(), "x-password".to_owned()]);
    cluster.admin(&["topic", "create", "t", "--partitions", "1"]);
    cluster.add_user("bob", "x");
    cluster.admin(&["acl", "add", "--user", "bob", "--topic", "t", "--allow", "read"]);
    cluster.admin(&["acl", "add", "--user", "bob", "--cluster", "--allow", "describe"]);
    let get = |user: &str, path: &str| send(&cluster, user, "GET", path, &json!({}));
    let post = |user: &str, path: &str, body: Value| send(&cluster, user, "POST", path, &body);

    // A filter does not reveal the fields of a schema that the caller may not read.
    let schema = r#"{"type":"record","name":"Pay","fields":[{"name":"salary","type":"int"}]}"#;
    let id =
        post("admin", "/subjects/payroll/versions", json!({ "schema": schema })).expect(200)["id"].clone();
    post("admin", "/v1/topics/t/records", json!({ "value": { "salary": 5 }, "valueSchema": { "id": id } }))
        .expect(200);
    for (user, found, undecoded) in [("admin", 1, 0), ("bob", 0, 1)] {
        let response = post(user, "/v1/topics/t/search", json!({ "filter": "value.salary=5" })).expect(200);
        assert_eq!(
            (super::times(&response).len(), &response["undecoded"]),
            (found, &json!(undecoded)),
            "{user}"
        );
    }

    get("bob", "/v1/cluster/nodes/1/configs").expect(403);
    let configs = get("admin", "/v1/cluster/nodes/1/configs").body;
    assert!(configs.contains(r#""name":"http.client.header","value":"(hidden)""#), "{configs}");

    let admin = cluster.client("admin", ADMIN_PASSWORD).connect().await.unwrap();
    let producer = admin.producer().transactional_id("payroll").build().unwrap();
    let transaction = producer.begin().await.unwrap();
    transaction.send_with_handle(Record::to("t").value("open")).await.unwrap().await.unwrap();
    assert_eq!(get("admin", "/v1/transactions").expect(200)["total"], 1);
    assert_eq!(get("bob", "/v1/transactions").expect(200), json!({ "total": 0, "transactions": [] }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_search_without_matches_pays_for_the_bytes_that_it_reads() {
    let cluster = SecuredNode::start();
    cluster.admin(&["topic", "create", "t", "--partitions", "1"]);
    cluster.add_user("bob", "x");
    cluster.admin(&["acl", "add", "--user", "bob", "--topic", "t", "--allow", "read"]);
    for _ in 0..6 {
        let events: Value = (0..500).map(|_| json!({ "value": "x".repeat(1000) })).collect();
        send(&cluster, "admin", "POST", "/v1/topics/t/records", &events).expect(200);
    }
    let admin = cluster.client("admin", ADMIN_PASSWORD).connect().await.unwrap().admin();
    let limits = [("consumer_byte_rate".to_owned(), 300_000)].into();
    let quota = Quota { user: Some(QuotaName::Named("bob".to_owned())), client_id: None, limits };
    admin.set_quota(&quota).await.unwrap();
    let metric = r#"strandline_throttled_requests_total{protocol="grpc",request="fetch"} "#;
    wait_for("a search to be held back", || {
        let request = json!({ "filter": "key=absent", "timeMs": 5000 });
        let response = send(&cluster, "bob", "POST", "/v1/topics/t/search", &request).expect(200);
        assert_eq!(response["complete"], false, "a request with a quota reads about 1 MiB");
        let page = send(&cluster, "admin", "GET", "/metrics", &json!({})).body;
        page.lines().filter_map(|line| line.strip_prefix(metric)).any(|count| count.parse::<f64>() != Ok(0.0))
    });
}
