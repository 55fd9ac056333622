//! Quotas of a user, as the SDK and HTTP clients notice them.

use super::{ADMIN_PASSWORD, SecuredNode, protocols};
use crate::common::{Node, NodeFlags, free_ports, http, wait_for};
use crate::secure::certificate_flags;
use serde_json::json;
use std::time::{Duration, Instant};
use strandline_client::{Quota, QuotaName, Record, Tls};

/// Bytes per second.
const RATE: u64 = 500_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_over_its_quota_is_slowed_down_without_errors() {
    let cluster = SecuredNode::start();
    cluster.admin(&["topic", "create", "events", "--partitions", "1"]);
    cluster.add_user("alice", "x");
    cluster.admin(&["acl", "add", "--user", "alice", "--topic", "events", "--allow", "read,write"]);
    let admin = cluster.client("admin", ADMIN_PASSWORD).connect().await.expect("the password is right");
    let limits = ["producer_byte_rate", "consumer_byte_rate"].map(|key| (key.to_owned(), RATE));
    let user = Some(QuotaName::Named("alice".to_owned()));
    let quota = Quota { user, client_id: None, limits: limits.into() };
    admin.admin().set_quota(&quota).await.expect("it is valid");

    // Many requests are on the way at once, and together wait longer than one of them may take.
    let client = cluster.client("alice", "x").request_timeout(Duration::from_secs(1)).connect().await;
    let producer = client.expect("the password is right").producer();
    let producer = producer.batch_bytes(100_000).build().expect("the options are right");
    let began = Instant::now();
    let value = "x".repeat(90_000);
    let mut sent = Vec::new();
    for _ in 0..20 {
        sent.push(producer.send(Record::to("events").value(value.clone())).await.expect("there is room"));
    }
    for sent in sent {
        sent.await.expect("it is only slower");
    }
    // 1.8 MB, of which one second's worth is free and the last request is not waited for.
    assert!(began.elapsed() > Duration::from_secs(2), "{:?}", began.elapsed());

    // HTTP has the same account.
    let http = |user, password, method, path: &str, body: &str| {
        let response = protocols::http_as(&cluster, user, password, method, path, body);
        assert_eq!(response.status, 200, "{method} {path}: {response:?}");
        response.body
    };
    let throttled = |request: &str| {
        let page = http("admin", ADMIN_PASSWORD, "GET", "/metrics", "");
        let name = format!(r#"strandline_throttled_requests_total{{protocol="grpc",request="{request}"}}"#);
        let line = page.lines().find_map(|line| line.strip_prefix(&name)).expect("it is there");
        line.trim().parse::<f64>().expect("a number")
    };
    let large = format!(r#"{{"value":"{}"}}"#, "x".repeat(900_000));
    tokio::task::block_in_place(|| {
        let write = |body| http("alice", "x", "POST", "/v1/topics/events/records", body);
        // A debt passes with time, so a slow machine may need another attempt.
        wait_for("a write to pay for the one before", || {
            write(&large);
            let before = throttled("produce");
            write(r#"{"value":"small"}"#);
            throttled("produce") > before
        });
        let read = || http("alice", "x", "GET", "/v1/topics/events/records?offset=20&max=1", "");
        wait_for("a read to pay for the one before", || {
            read();
            let before = throttled("fetch");
            read();
            throttled("fetch") > before
        });
    });

    // A write counts even if it fails, and nobody is served while a long debt lasts.
    let quota = Quota { limits: [("producer_byte_rate".to_owned(), 1000)].into(), ..quota };
    let write =
        |body: &str| protocols::http_as(&cluster, "alice", "x", "POST", "/v1/topics/events/records", body);
    write(r#"{"value":"this waits for the last debt"}"#).expect(200);
    admin.admin().set_quota(&quota).await.expect("it is valid");
    write(&large[..200_000]).expect(400);
    assert_eq!(write(r#"{"value":1}"#).expect(429)["type"], "/docs#over-quota");
    wait_for("the audit line", || cluster.log().contains("set producer_byte_rate=1000 for user alice"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_quota_of_any_user_holds_over_http_without_logins() {
    let directory = crate::common::tempdir().expect("a directory");
    let address = format!("127.0.0.1:{}", free_ports(1));
    let flags = NodeFlags::new(1, directory.path().join("node"), &["--listen-http", &address]);
    let form = format!("1=127.0.0.1:{}", flags.peer);
    // With TLS, the gateway logs in as its node as soon as the cluster has a secret.
    let mut flags = flags.with(&["--form-cluster", &form, "--tls-listeners", "grpc"]);
    flags.more.extend(certificate_flags(directory.path()));
    let _node = Node::start(&flags);
    wait_for("the node", || {
        http::try_request(&address, "GET", "/readyz", &[], "").is_ok_and(|response| response.status == 200)
    });
    let client = crate::common::client_builder().bootstrap(format!("127.0.0.1:{}", flags.grpc));
    let client = client.tls(Tls::new().ca_file(directory.path().join("ca.pem"))).connect().await;
    let limits = [("producer_byte_rate".to_owned(), RATE)].into();
    let quota = Quota { user: Some(QuotaName::Default), client_id: None, limits };
    client.expect("it serves").admin().set_quota(&quota).await.expect("it is valid");
    // Without this time the gateway may have no token yet, and the test would show less.
    tokio::time::sleep(Duration::from_secs(2)).await;

    let large = format!(r#"{{"value":"{}"}}"#, "x".repeat(900_000));
    let metric = r#"strandline_throttled_requests_total{protocol="grpc",request="produce"} "#;
    wait_for("a write to be held back", || {
        http::post(&address, "/produce", &large);
        let page = http::get(&address, "/metrics").body;
        page.lines().filter_map(|line| line.strip_prefix(metric)).any(|count| count.parse::<f64>() != Ok(0.0))
    });
}

#[test]
fn the_command_and_the_routes_manage_the_same_quotas() {
    let cluster = SecuredNode::start();
    let quota = |line: &str| cluster.admin(&Vec::from_iter(["quota"].into_iter().chain(line.split(' '))));
    let call = |method, path, body| protocols::http_as(&cluster, "admin", ADMIN_PASSWORD, method, path, body);
    quota("set --user ann --producer-byte-rate 1MB");
    let both = quota("set --user ann --consumer-byte-rate 5MB/s");
    assert_eq!(both, "user ann may write 1.00 MB/s and read 5.00 MB/s at each node\n");
    quota("remove --user ann --producer-byte-rate");
    assert_eq!(
        call("GET", "/v1/quotas", "").expect(200)["quotas"],
        json!([{ "user": "ann", "defaultUser": false, "clientId": null, "defaultClientId": false,
                 "producerByteRate": null, "consumerByteRate": 5_000_000 }])
    );

    assert_eq!(call("PUT", "/v1/quotas", r#"{"user":"ann","producerByteRate":2000}"#).status, 204);
    let listed = quota("list");
    assert!(listed.contains("2.00 kB/s") && !listed.contains("5.00 MB/s"), "{listed}");
    wait_for("the audit line", || {
        cluster.log().contains("set the quota producer_byte_rate=2000 for user ann")
    });
    for wrong in [
        r#"{"user":"ann"}"#,
        r#"{"producerByteRate":1}"#,
        r#"{"user":"ann","producerByteRate":0}"#,
        r#"{"user":"*","producerByteRate":1}"#,
        r#"{"user":"User:ann","producerByteRate":1}"#,
        r#"{"user":"ann","defaultUser":true,"producerByteRate":1}"#,
    ] {
        assert_eq!(call("PUT", "/v1/quotas", wrong).status, 400, "{wrong}");
    }

    quota("set --default-user --client-id importer --producer-byte-rate 1GB");
    let of_bob = quota("list --user bob");
    assert!(of_bob.contains("importer") && !of_bob.contains("ann"), "{of_bob}");
    for status in [204, 404] {
        assert_eq!(call("DELETE", "/v1/quotas?defaultUser=true&clientId=importer", "").status, status);
    }
    quota("remove --user ann");
    cluster.refuses("admin", ADMIN_PASSWORD, &["quota", "remove", "--user", "ann"], 3, &["quota list"]);
    cluster.refuses("admin", ADMIN_PASSWORD, &["--user", "admin", "quota", "list"], 2, &["--login"]);
    assert_eq!(quota("list --json"), "[]\n");
}
