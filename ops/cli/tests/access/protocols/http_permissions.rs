//! Permissions over HTTP that depend on the content of a request, or on its response.

use super::http_as;
use crate::access::SecuredNode;
use crate::common::{wait_for, wait_within};
use serde_json::Value;

#[test]
fn http_callers_reach_and_see_only_their_own_topics_groups_and_consumers() {
    let cluster = SecuredNode::start();
    for topic in ["events", "mine", "theirs"] {
        cluster.admin(&["topic", "create", topic]);
    }
    for topic in ["mine", "theirs"] {
        cluster.admin(&["group", "reset", "team", "--topic", topic, "--to", "earliest", "--create"]);
    }
    cluster.add_user("alice", "x");
    cluster.add_user("bob", "x");
    cluster.admin(&["acl", "add", "--user", "alice", "--topic", "mine", "--allow", "read,write"]);
    cluster.admin(&["acl", "add", "--user", "alice", "--group", "team", "--allow", "read"]);
    cluster.admin(&["acl", "add", "--user", "bob", "--topic", "*", "--allow", "all"]);
    cluster.admin(&["acl", "add", "--user", "bob", "--group", "*", "--allow", "all"]);
    let ask = |user: &str, method: &str, path: &str, body: &str, status: u16| -> Value {
        let response = http_as(&cluster, user, "x", method, path, body);
        assert_eq!(response.status, status, "{user}: {method} {path} {body}: {response:?}");
        if response.body.is_empty() { Value::Null } else { response.json() }
    };

    // The topic of an event decides, and the default topic only if the event names none.
    ask("alice", "POST", "/produce", r#"{"topic":"mine","value":1}"#, 200);
    ask("alice", "POST", "/produce?topic=mine", r#"{"value":2}"#, 200);
    ask("alice", "POST", "/produce", r#"{"value":3}"#, 403);
    ask("alice", "POST", "/produce", r#"[{"topic":"mine","value":4},{"topic":"theirs","value":4}]"#, 403);
    ask("alice", "POST", "/produce?topic=theirs", r#"{"topic":"mine","value":5}"#, 403);

    // A group's offsets leave out topics that the caller may not describe.
    let offsets = ask("alice", "GET", "/v1/groups/team/offsets", "", 200);
    assert_eq!(offsets["offsets"].as_array().map(Vec::len), Some(1), "{offsets}");
    let lag = ask("alice", "GET", "/v1/groups/team/lag", "", 200);
    assert_eq!(lag["partitions"].as_array().map(Vec::len), Some(1), "{lag}");
    assert_eq!((&lag["partitions"][0]["topic"], &lag["lag"]), (&"mine".into(), &2.into()));
    let all = ask("bob", "GET", "/v1/groups/team/offsets", "", 200);
    assert_eq!(all["offsets"].as_array().map(Vec::len), Some(2), "{all}");
    // The permission to a group is not one to groups whose names begin in the same way.
    ask("alice", "GET", "/v1/groups/team&x=1/offsets", "", 403);
    ask("alice", "GET", "/v1/groups/team%26x=1/offsets", "", 403);

    // The cluster's permissions to list groups and to create topics apply to all of them.
    cluster.add_user("carol", "x");
    assert_eq!(ask("carol", "GET", "/v1/groups", "", 200)["groups"].as_array().map(Vec::len), Some(0));
    ask("carol", "POST", "/v1/topics", r#"{"name":"new"}"#, 403);
    cluster.admin(&["acl", "add", "--user", "carol", "--cluster", "--allow", "create,describe"]);
    wait_for("the new rule to count", || {
        http_as(&cluster, "carol", "x", "POST", "/v1/topics", r#"{"name":"new"}"#).status == 201
    });
    assert_eq!(ask("carol", "GET", "/v1/groups", "", 200)["groups"][0]["group"], "team");

    // A consumer belongs to the user that created it, and keeps to that user's permissions.
    let consumer = ask("alice", "POST", "/v1/groups/team/consumers", r#"{"topics":["mine"]}"#, 201);
    let path = consumer["path"].as_str().expect("a path");
    let records = format!("{path}/records?wait_ms=10000");
    let commit = format!("{path}/offsets");
    let read = ask("alice", "GET", &records, "", 200);
    assert_eq!(read["events"].as_array().map(Vec::len), Some(2), "{read}");
    ask("bob", "GET", &records, "", 403);
    ask("bob", "POST", &commit, "{}", 403);
    ask("bob", "DELETE", path, "", 403);
    ask("alice", "POST", &commit, r#"{"offsets":[{"topic":"theirs","partition":0,"offset":1}]}"#, 403);
    ask("alice", "POST", &commit, "{}", 200);
    cluster.admin(&["acl", "remove", "--user", "alice", "--topic", "mine"]);
    wait_within("the removed rule to count", crate::access::REVOKED_WITHIN, || {
        http_as(&cluster, "alice", "x", "GET", &format!("{path}/records"), "").status == 403
    });
    // The node refuses at once. A commit of nothing does not reach it, and the gateway remembers responses for a
    // second.
    wait_within("the gateway to forget the rule", crate::access::REVOKED_WITHIN, || {
        let response = http_as(&cluster, "alice", "x", "POST", &commit, "{}");
        assert!(
            response.status == 403 || response.json()["offsets"] == Value::Array(Vec::new()),
            "{response:?}"
        );
        response.status == 403
    });
    // The consumer continues when another rule allows the topic.
    ask("bob", "POST", "/produce?topic=mine", r#"{"value":6}"#, 200);
    cluster.admin(&["acl", "add", "--user", "alice", "--topic", "mi*", "--allow", "read"]);
    wait_for("the next record", || {
        http_as(&cluster, "alice", "x", "GET", &records, "").json()["events"][0]["offset"] == 2
    });
    ask("alice", "DELETE", path, "", 204);
}
