//! Every route of the ingest pipeline with every permission, and the other protocols as the user of a tenant.

use super::{Outcome, ask, http_as, http_at, judged, kafka_login};
use crate::access::{ADMIN_PASSWORD, SecuredNode};
use serde_json::json;
use std::collections::BTreeSet;
use strandline_client::AclOperation::{self, All, Delete, Describe, Read, Write};
use strandline_client::{AclResource, AclRule, OffsetSpec, ReadOptions, Record, TopicPartition};
use strandline_kafka::requests::{fetch, metadata_of, produce};
use strandline_record::{BatchBuilder, Compression};

const EVENTS: &str = "ingest.events";
const OWN: &str = "ingest.tenant";
const RULES: &str = "ingest.rules";
/// The topics that hold something of all tenants.
const SHARED: [&str; 7] = [
    EVENTS,
    "ingest.rejected",
    "ingest.dlq",
    RULES,
    "ingest.webhooks",
    "ingest.archive",
    "ingest.resubmitted",
];

type Permission = (AclOperation, &'static str);

#[derive(Clone, Copy)]
enum Requirement {
    /// The operation on [`EVENTS`], or on [`OWN`] for the caller's own tenant.
    Scoped(AclOperation),
    /// All of these permissions.
    Each(&'static [Permission]),
}

use Requirement::{Each, Scoped};

/// Method, path, query and permission. `security.md` has the same table.
const ROUTES: &[(&str, &str, &str, Requirement)] = &[
    ("POST", "/api/events", "", Scoped(Write)),
    ("POST", "/register_event", "", Scoped(Write)),
    ("POST", "/v1/logs", "", Scoped(Write)),
    ("POST", "/api/events/resubmit", "", Scoped(Write)),
    ("GET", "/api/events", "", Scoped(Read)),
    ("DELETE", "/api/events", "", Scoped(Delete)),
    ("GET", "/api/uploads", "", Scoped(Read)),
    ("POST", "/api/tenants/erase", "", Each(&[(Delete, EVENTS)])),
    ("GET", "/api/events/stream", "limit=0&", Scoped(Read)),
    ("GET", "/api/aggregations", "", Scoped(Read)),
    ("GET", "/get_status", "", Scoped(Read)),
    ("GET", "/api/tenants", "", Each(&[(Read, EVENTS)])),
    ("GET", "/api/dead-letters", "", Scoped(Read)),
    ("GET", "/api/dead-letters/{id}", "", Scoped(Read)),
    ("POST", "/api/dead-letters/{id}/redrive", "", Scoped(Write)),
    ("POST", "/api/dead-letters/redrive", "", Scoped(Write)),
    ("GET", "/api/archive", "", Scoped(Read)),
    ("GET", "/api/archive/files", "", Scoped(Read)),
    ("GET", "/api/archive/events", "", Scoped(Read)),
    ("POST", "/api/archive/restores", "", Scoped(Write)),
    ("GET", "/api/webhooks", "", Scoped(Read)),
    ("GET", "/api/webhooks/{name}/messages", "", Scoped(Read)),
    ("GET", "/api/webhooks/{name}/messages/{id}", "", Scoped(Read)),
    ("POST", "/api/webhooks/{name}/retry", "", Scoped(Write)),
    ("POST", "/api/webhooks/{name}/resume", "", Scoped(Write)),
    ("POST", "/api/webhooks/{name}/test", "", Scoped(Write)),
    ("POST", "/api/webhooks/{name}/discard", "", Scoped(Delete)),
    ("GET", "/api/rules", "", Each(&[(Read, RULES)])),
    ("GET", "/api/rules/history", "", Each(&[(Read, RULES)])),
    ("GET", "/api/rules/history/{revision}", "", Each(&[(Read, RULES)])),
    ("POST", "/api/rules", "", Each(&[(Read, RULES), (Write, RULES)])),
    ("POST", "/api/rules/dry-run", "", Each(&[(Read, RULES), (Read, EVENTS)])),
];

/// The permissions of each user of the table. They alternate between the node's gateway and a separate one.
const USERS: &[&[Permission]] = &[
    &[],
    &[(Describe, OWN), (Describe, EVENTS), (Describe, RULES)],
    &[(Read, OWN)],
    &[(Write, OWN)],
    &[(Delete, OWN)],
    &[(All, OWN)],
    &[(Read, EVENTS)],
    &[(Write, EVENTS)],
    &[(Delete, EVENTS)],
    &[(Read, EVENTS), (Write, OWN)],
    &[(Read, RULES)],
    &[(Write, RULES)],
    &[(Read, RULES), (Write, RULES)],
    &[(Read, RULES), (Read, OWN)],
    &[(Read, RULES), (Read, EVENTS)],
];

/// Starts a cluster in which each user is a tenant, and whose topics exist.
fn start() -> SecuredNode {
    let cluster = SecuredNode::start();
    let rules = json!({ "merge": true, "document": { "tenants": { "from_login": true } } }).to_string();
    http_as(&cluster, "admin", ADMIN_PASSWORD, "POST", "/api/rules", &rules).expect(200);
    http_as(&cluster, "admin", ADMIN_PASSWORD, "POST", "/register_event?tenant=other", "{}").expect(202);
    cluster
}

async fn add_user(cluster: &SecuredNode, user: &str, permissions: &[Permission]) {
    let admin =
        cluster.client("admin", ADMIN_PASSWORD).connect().await.expect("the password is right").admin();
    admin.add_user(user, "x").await.expect("it is new");
    let rules = permissions
        .iter()
        .map(|(operation, topic)| AclRule::allow(user, *operation, AclResource::Topic, topic));
    admin.add_acls(&rules.collect::<Vec<_>>()).await.expect("they are valid");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_route_of_the_ingest_pipeline_needs_its_permission() {
    let cluster = start();
    let api = http_as(&cluster, "admin", ADMIN_PASSWORD, "GET", "/openapi.json", "").expect(200);
    let mut documented = BTreeSet::new();
    for (path, methods) in api["paths"].as_object().expect("paths") {
        for (method, operation) in methods.as_object().expect("methods") {
            if path.starts_with("/api/") || operation["tags"][0] == "ingest" {
                documented.insert(format!("{} {path}", method.to_uppercase()));
            }
        }
    }
    let listed: BTreeSet<String> =
        ROUTES.iter().map(|(method, path, ..)| format!("{method} {path}")).collect();
    assert_eq!(listed, documented, "each route needs a row");

    let alone = cluster.gateway();
    let gateways = [cluster.http(), alone.address.clone()];
    let user = |number| format!("user-{number}");
    for (number, permissions) in USERS.iter().enumerate() {
        add_user(&cluster, &user(number), permissions).await;
    }
    let wrong: Vec<String> = tokio::task::block_in_place(|| {
        std::thread::scope(|scope| {
            let start = |(number, permissions): (usize, &&'static [Permission])| {
                let gateway = gateways[number % 2].clone();
                let user = user(number);
                let permissions = *permissions;
                scope.spawn(move || wrong_responses(&gateway, &user, permissions))
            };
            let threads: Vec<_> = USERS.iter().enumerate().map(start).collect();
            threads.into_iter().flat_map(|thread| thread.join().expect("no panic")).collect()
        })
    });
    assert!(wrong.is_empty(), "{} cells are wrong:\n{}", wrong.len(), wrong.join("\n"));
}

/// Tries every route as a user with these permissions.
fn wrong_responses(gateway: &str, user: &str, permissions: &[Permission]) -> Vec<String> {
    let has = |(operation, topic): Permission| {
        permissions.contains(&(operation, topic)) || permissions.contains(&(All, topic))
    };
    let mut wrong = Vec::new();
    for &(method, path, query, needs) in ROUTES {
        let cases = match needs {
            Scoped(operation) if has((operation, OWN)) => {
                vec![("", true), ("tenant=other", false), ("tenant=default", false)]
            }
            Scoped(operation) if has((operation, EVENTS)) => vec![("", true), ("tenant=other", true)],
            Scoped(_) => vec![("", false)],
            Each(needed) => vec![("", needed.iter().copied().all(has))],
        };
        // Nothing of these names exists, and no request has a body, so nothing is changed.
        let path = path.replace("{id}", "none").replace("{name}", "none").replace("{revision}", "1");
        for (tenant, is_allowed) in cases {
            let path = format!("{path}?{query}{tenant}");
            let response = http_at(gateway, user, "x", method, &path, "");
            if (response.status != 403) != is_allowed || [401, 429, 500].contains(&response.status) {
                wrong.push(format!(
                    "{method} {path} with {permissions:?}: {} {}",
                    response.status, response.body
                ));
            }
        }
    }
    wrong
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_permission_of_a_tenant_opens_no_shared_topic_and_no_figures() {
    let cluster = start();
    add_user(&cluster, "ann", &[(All, OWN)]).await;
    let client = cluster.client("ann", "x").connect().await.expect("the password is right");
    let producer = client.producer().build().expect("the options are valid");
    let wire = kafka_login(&cluster, "ann", "x").await;
    let http = |method, path: &str, body| {
        tokio::task::block_in_place(|| http_as(&cluster, "ann", "x", method, path, body))
    };
    for topic in SHARED {
        let partition = TopicPartition::new(topic, 0);
        let mut batch = BatchBuilder::new(Compression::None);
        batch.append(1_000, None, Some(b"{}"), &[]);
        let outcomes = [
            judged(producer.send_and_wait(Record::to(topic).value("{}")).await),
            judged(client.read(&partition, OffsetSpec::Earliest, ReadOptions::default()).await),
            judged(client.admin().list_offsets([(partition, OffsetSpec::Latest)]).await),
            judged(client.admin().describe_topic(topic).await),
            ask(&wire, 9, &produce(topic, 0, -1, batch.build())).await,
            ask(&wire, 11, &fetch(topic, 0, 0)).await,
            ask(&wire, 9, &metadata_of(topic)).await,
        ];
        assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Denied), "{topic}: {outcomes:?}");
        for part in ["", "/records", "/offsets", "/usage", "/configs"] {
            http("GET", &format!("/v1/topics/{topic}{part}"), "").expect(403);
        }
        http("GET", &format!("/consume?topic={topic}"), "").expect(403);
        http("POST", &format!("/produce?topic={topic}"), r#"{"value":1}"#).expect(403);
    }
    for part in
        ["", "/topics", "/partitions", "/groups", "/figures", "/topics/t/history", "/groups/g/history"]
    {
        http("GET", &format!("/v1/cluster{part}"), "").expect(403);
    }
    for path in
        ["/metrics", "/v1/live", "/v1/groups/strandline-ingest/lag", "/v1/groups/strandline-ingest/offsets"]
    {
        http("GET", path, "").expect(403);
    }
    assert_eq!(http("GET", "/v1/topics", "").expect(200)["topics"], json!([]));
    assert_eq!(http("GET", "/v1/groups", "").expect(200)["groups"], json!([]));
}
