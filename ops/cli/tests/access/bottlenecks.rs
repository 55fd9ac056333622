//! Commands and routes name the owner of a bottleneck only to callers who may see it.

use super::SecuredNode;
use super::protocols::{http_as, kafka_login};
use crate::common::assert_says;
use serde_json::{Value, json};
use std::io::Read;
use strandline_client::Record;

/// Starts a node on which alice and bob may use the topic `orders` and the group `billing`.
fn start() -> SecuredNode {
    let cluster = SecuredNode::start_with(|_| vec!["--max-connections=20".to_owned()]);
    cluster.admin(&["topic", "create", "orders"]);
    cluster.admin(&["group", "reset", "billing", "--topic", "orders", "--to", "earliest", "--create"]);
    for user in ["alice", "bob"] {
        cluster.add_user(user, "x");
        cluster.admin(&["acl", "add", "--user", user, "--topic", "orders", "--allow", "read,write"]);
        cluster.admin(&["acl", "add", "--user", user, "--group", "billing", "--allow", "read"]);
    }
    cluster
}

fn bottlenecks(document: &str) -> Value {
    serde_json::from_str::<Value>(document).unwrap()["bottlenecks"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_learns_which_limit_holds_it_back_and_only_an_operator_learns_who_has_used_it_up() {
    let cluster = start();
    let mut leaked = Vec::new();
    for _ in 0..18 {
        leaked.push(kafka_login(&cluster, "bob", "x").await);
    }
    let mut refused = std::net::TcpStream::connect(("127.0.0.1", cluster.kafka)).unwrap();
    assert_eq!(refused.read(&mut [0]).unwrap_or(0), 0);

    for (noun, name) in [("topic", "orders"), ("group", "billing")] {
        let page = cluster.admin(&[noun, "describe", name]);
        assert_says(&page, &["max.connections", "the cause is a client at 127.0.0.1"]);
        let shown = bottlenecks(&cluster.admin(&[noun, "describe", name, "--json"]));
        assert_eq!(
            (&shown[0]["limit"], &shown[0]["owner"]["address"]),
            (&json!("connections"), &json!("127.0.0.1"))
        );

        let route = format!("/v1/{noun}s/{name}/bottlenecks");
        let by_command = cluster.ok_as("alice", "x", &[noun, "describe", name, "--json"]);
        for document in [by_command, http_as(&cluster, "alice", "x", "GET", &route, "").body] {
            let shown = bottlenecks(&document);
            assert_eq!(
                (&shown[0]["limit"], &shown[0]["owner"]["kind"]),
                (&json!("connections"), &json!("hidden"))
            );
            assert!(!shown.to_string().contains("127.0.0.1"), "{shown}");
        }
        let shown = bottlenecks(&http_as(&cluster, "admin", super::ADMIN_PASSWORD, "GET", &route, "").body);
        assert_eq!(shown[0]["owner"]["address"], "127.0.0.1");
        assert_eq!(
            http_as(&cluster, "alice", "x", "GET", &format!("/v1/{noun}s/other/bottlenecks"), "").status,
            403
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_quota_of_a_user_is_shown_to_that_user_and_to_no_other() {
    let cluster = start();
    cluster.admin(&["quota", "set", "--user", "alice", "--producer-byte-rate", "1KB"]);
    let alice = cluster.client("alice", "x").build().unwrap();
    let producer = alice.producer().build().unwrap();
    let has_quota = |user: &str| {
        let shown = bottlenecks(&cluster.ok_as(user, "x", &["topic", "describe", "orders", "--json"]));
        let mut all = shown.as_array().unwrap().iter();
        all.any(|it| it["limit"] == "produce-quota" && it["owner"]["principal"] == "User:alice")
    };
    for attempt in 0.. {
        producer.send_and_wait(Record::to("orders").value("x".repeat(4000))).await.unwrap();
        if has_quota("alice") {
            break;
        }
        assert!(attempt < 10, "alice is not told of her quota");
    }
    let shown = cluster.ok_as("bob", "x", &["topic", "describe", "orders", "--json"]);
    assert!(!shown.contains("alice") && !shown.contains("produce-quota"), "{shown}");
}
