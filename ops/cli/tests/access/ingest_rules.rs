//! The permissions to see, try and change the rules of the ingest pipeline.

use super::protocols::{http_as, http_at};
use super::{ADMIN_PASSWORD, SecuredNode};
use crate::common::{Gateway, assert_says, http, wait_for};
use crate::ingest_rules::{event, file, naming};
use serde_json::json;

#[test]
fn the_rules_have_their_own_permissions_and_a_gateway_without_them_keeps_its_file() {
    let cluster = SecuredNode::start();
    let allow = |user: &str, topic: &str, operations: &str| {
        cluster.admin(&["acl", "add", "--user", user, "--topic", topic, "--allow", operations]);
    };
    let directory = cluster.directory.path();
    ["viewer", "operator", "editor", "web"].into_iter().for_each(|user| cluster.add_user(user, "x"));
    allow("viewer", "ingest.rules", "read");
    allow("operator", "ingest.events", "read,write");
    allow("editor", "ingest.rules", "read,write");
    allow("editor", "ingest.events", "read");
    let change = json!({"merge": true, "document": naming("cluster")}).to_string();
    for (method, path, body, allowed) in [
        ("GET", "/api/rules", "", &["viewer", "editor"][..]),
        ("GET", "/api/rules/history", "", &["viewer", "editor"]),
        ("GET", "/api/rules/history/0", "", &["viewer", "editor"]),
        ("POST", "/api/rules/dry-run", change.as_str(), &["editor"]),
        ("POST", "/api/rules", change.as_str(), &["editor"]),
    ] {
        assert_eq!(http::request(&cluster.http(), method, path, &[], body).status, 401, "{method} {path}");
        for user in ["viewer", "operator", "editor"] {
            let response = http_as(&cluster, user, "x", method, path, body);
            assert_eq!(
                response.status,
                if allowed.contains(&user) { 200 } else { 403 },
                "{user} {method} {path}: {response:?}"
            );
        }
    }
    assert_says(&cluster.ok_as("viewer", "x", &["ingest", "rules", "history"]), &["editor"]);
    cluster.refuses("viewer", "x", &["ingest", "rules", "revert", "0"], 6, &["ingest.rules"]);
    cluster.refuses("operator", "x", &["ingest", "rules", "show"], 6, &["ingest.rules"]);

    // The user of this gateway has the permissions that an older release needed.
    cluster.admin(&["acl", "add", "--user", "web", "--cluster", "--allow", "cluster-action,describe"]);
    ["ingest.events", "ingest.rejected", "ingest.dlq"]
        .into_iter()
        .for_each(|topic| allow("web", topic, "all"));
    cluster.refuses("web", "x", &["ingest", "resubmit", "--all"], 6, &["ingest.rules"]);
    let password = file(directory, "web", "x");
    let rules = file(directory, "ingest.toml", "ingest.rules.default_client = \"file\"");
    let flags = ["--user", "web", "--password-file", &password, "--ingest-config", &rules];
    let gateway = Gateway::start_with(&cluster.bootstrap(), &flags);
    let is_read_as = |number: u32, client: &str| {
        let response =
            http_at(&gateway.address, "admin", ADMIN_PASSWORD, "POST", "/api/events", &event(number)).json();
        response["results"][0]["event"]["clientId"] == client
    };
    wait_for("the gateway to use its file", || is_read_as(1, "file"));
    let status = http_at(&gateway.address, "admin", ADMIN_PASSWORD, "GET", "/get_status", "").expect(200);
    assert_says(status["rules"]["warning"].as_str().unwrap(), &["acl add", "--topic ingest.rules"]);
    allow("web", "ingest.rules", "read");
    wait_for("the gateway to use the cluster's rules", || is_read_as(2, "cluster"));
}
