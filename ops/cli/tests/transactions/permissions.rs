//! The permissions that transactions need.

use super::with_record;
use crate::access::SecuredNode;
use crate::common::{Gateway, assert_says, http};
use strandline_client::Record;

/// The login of `ann` with the password `x`.
const ANN: &str = "authorization: Basic YW5uOng=";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_needs_its_id_and_its_topics_and_an_operator_the_cluster() {
    let cluster = SecuredNode::start();
    cluster.add_user("ann", "x");
    for topic in ["own", "other"] {
        cluster.admin(&["topic", "create", topic]);
    }
    cluster.admin(&["acl", "add", "--user", "ann", "--topic", "own", "--allow", "write"]);
    cluster.admin(&["acl", "add", "--user", "ann", "--topic", "other", "--allow", "describe"]);
    let builder = cluster.client("ann", "x").build().unwrap().producer().transactional_id("ann-1");
    let producer = builder.build().unwrap();
    assert!(producer.begin().await.unwrap_err().is_access_denied());

    let rule = ["--user", "ann", "--transactional-id", "ann-*", "--allow", "write"];
    cluster.admin(&[&["acl", "add"], &rule[..]].concat());
    let transaction = with_record(&producer, "own", "v").await;
    transaction.send(Record::to("other").value("v")).await.unwrap();
    assert!(transaction.commit().await.unwrap_err().abort_cause().unwrap().is_access_denied());

    // The gateway in the node uses its own ids, which the caller does not see.
    let post =
        |address: &str, body| http::request(address, "POST", "/produce?topic=own&atomic=true", &[ANN], body);
    post(&cluster.http(), r#"[{"value":1},{"value":2,"topic":"other"}]"#).expect(403);
    post(&cluster.http(), r#"[{"value":1},{"value":2}]"#).expect(200);
    let listed = cluster.ok_as("ann", "x", &["txn", "list"]);
    assert!(listed.contains("ann-1") && !listed.contains("strandline-gateway"), "{listed}");
    cluster.refuses("ann", "x", &["txn", "describe", "bob-1"], 6, &["may not describe"]);
    cluster.refuses("ann", "x", &["txn", "abort", "ann-1"], 6, &["may not alter the cluster"]);

    // The permission is checked for each batch, too.
    let transaction = with_record(&producer, "own", "v").await;
    cluster.admin(&["acl", "add", "--user", "ann", "--transactional-id", "ann-1", "--deny", "write"]);
    let handle = transaction.send_with_handle(Record::to("own").value("v")).await.unwrap();
    assert!(handle.await.unwrap_err().is_access_denied());

    // A separate gateway needs the permission on its ids.
    cluster.add_user("web", "x");
    cluster.admin(&["acl", "add", "--user", "web", "--cluster", "--allow", "cluster-action,describe"]);
    cluster.admin(&["acl", "add", "--user", "web", "--topic", "*", "--allow", "all"]);
    let password = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&password, "x").unwrap();
    let login = ["--user", "web", "--password-file", password.path().to_str().unwrap()];
    let gateway = Gateway::start_with(&cluster.bootstrap(), &login);
    let refused = post(&gateway.address, r#"[{"value":3}]"#).expect(503);
    assert_says(&refused.to_string(), &["gateway-not-allowed", "strandline-gateway-"]);
    cluster.admin(&[
        "acl",
        "add",
        "--user",
        "web",
        "--transactional-id",
        "strandline-gateway-*",
        "--allow",
        "write",
    ]);
    post(&gateway.address, r#"[{"value":3}]"#).expect(200);
}
