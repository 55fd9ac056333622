//! Administration over HTTP: what the routes change, whom the audit log names, and pages of other sites.

use super::{http_as, http_at};
use crate::access::{ADMIN_PASSWORD, SecuredNode};
use crate::common::{Dev, http, wait_for};
use serde_json::{Value, json};

#[track_caller]
fn expect(response: http::Response, status: u16) -> Value {
    assert_eq!(response.status, status, "{response:?}");
    if response.body.is_empty() { Value::Null } else { response.json() }
}

#[test]
fn users_and_rules_change_in_the_callers_name_and_no_password_shows() {
    const SECRET: &str = "tr0ub4dor";
    let cluster = SecuredNode::start();
    cluster.add_user("olga", "x");
    cluster.admin(&["acl", "add", "--user", "olga", "--cluster", "--allow", "alter"]);
    // This gateway logs in as admin.
    let gateway = cluster.gateway();
    let olga = |method: &str, path: &str, body: Value| {
        let response = http_at(&gateway.address, "olga", "x", method, path, &body.to_string());
        assert!(!response.body.contains(SECRET), "{response:?}");
        response
    };
    let user = json!({ "name": "<b>/ä", "password": SECRET });
    expect(olga("POST", "/v1/users", user.clone()), 204);
    expect(olga("POST", "/v1/users", user), 409);
    for wrong in [json!(SECRET), json!({ SECRET: 1 }), json!({ "name": "a", "password": "" })] {
        expect(olga("POST", "/v1/users", wrong), 400);
    }
    assert_eq!(expect(olga("GET", "/v1/users", json!({})), 200)["users"][0]["name"], "<b>/ä");

    let rule = |resource: &str, operation: &str| {
        json!({ "principal": "User:<b>/ä", "host": "*", "permission": "allow", "operation": operation,
                "resource": resource, "name": "shop.", "prefixed": true })
    };
    let rules = json!({ "rules": [rule("topic", "read"), rule("topic", "write"), rule("subject", "write")] });
    expect(olga("POST", "/v1/acls", rules), 204);
    let listed: Value = serde_json::from_str(&cluster.admin(&["--json", "acl", "list"])).expect("JSON");
    assert_eq!(expect(olga("GET", "/v1/acls", json!({})), 200)["rules"], listed);
    let one = json!({ "rules": [rule("topic", "write")] });
    assert_eq!(expect(olga("POST", "/v1/acls/remove", one.clone()), 200), one);
    let me = |password| http_as(&cluster, "<b>/ä", password, "GET", "/v1/me?topic=shop.a&group=g", "");
    assert_eq!(
        expect(me(SECRET), 200),
        json!({ "principal": "User:<b>/ä", "loginRequired": true, "rulesApply": true,
                "signedOn": false, "roles": [], "unmatchedGroups": [],
                "cluster": [], "topic": ["read", "describe"], "group": [] })
    );

    // The nodes' own checks hold too.
    let deny =
        json!({ "principal": "User:admin", "permission": "deny", "operation": "all", "resource": "cluster" });
    let refused = expect(olga("POST", "/v1/acls", json!({ "rules": [deny] })), 409);
    assert!(refused["detail"].as_str().is_some_and(|why| why.contains("super.users")), "{refused}");

    let path = "/v1/users/%3Cb%3E%2F%C3%A4";
    expect(olga("PUT", &format!("{path}/password"), json!({ "password": "new" })), 204);
    assert_eq!([me(SECRET).status, me("new").status], [401, 200]);
    assert_eq!(expect(olga("DELETE", path, json!({})), 200)["rulesRemoved"], 2);
    for change in ["add user <b>/ä", "set the password of user", "remove user", "remove the rule: allow"] {
        wait_for(change, || {
            cluster.log().lines().any(|line| line.contains(change) && line.contains("User:olga"))
        });
    }
    assert!(!cluster.log().contains(SECRET));
}

#[test]
fn usage_and_resets_count_records_and_show_only_what_the_caller_may_see() {
    let cluster = SecuredNode::start();
    let admin = |method: &str, path: &str, body: Value, status| {
        expect(http_as(&cluster, "admin", ADMIN_PASSWORD, method, path, &body.to_string()), status)
    };
    admin(
        "POST",
        "/v1/topics",
        json!({ "name": "t", "partitions": 1, "configs": { "retention.ms": "-1" } }),
        201,
    );
    admin("POST", "/v1/topics/t/partitions", json!({ "partitions": 2 }), 204);
    admin("POST", "/v1/topics/t/partitions", json!({ "partitions": 1 }), 400);
    let record = |n: i64| json!({ "partition": n % 2, "timestamp": 1000 + n, "value": n });
    admin("POST", "/v1/topics/t/records", (0..10).map(record).collect(), 200);

    admin("POST", "/v1/topics/t/configs", json!({ "set": { "flush": "os" } }), 204);
    admin("POST", "/v1/topics/t/configs", json!({ "set": { "flush": "never" } }), 400);
    let configs = admin("GET", "/v1/topics/t/configs", json!({}), 200);
    let own = configs["configs"].as_array().expect("a list").iter().filter(|one| one["isDefault"] == false);
    assert_eq!(own.map(|one| one["value"].clone()).collect::<Vec<_>>(), ["os", "-1"]);

    let reset = |mut body: Value| {
        body["topic"] = "t".into();
        let response = admin("POST", "/v1/groups/g/reset", body, 200);
        [&response["skipped"], &response["readAgain"]].map(|count| count.as_i64().expect("a number"))
    };
    assert_eq!(reset(json!({ "to": "earliest" })), [0, 0]);
    assert_eq!(reset(json!({ "to": "latest", "dryRun": true })), [10, 0]);
    assert_eq!(reset(json!({ "to": { "offset": 99 }, "partitions": [1] })), [5, 0]);
    assert_eq!(reset(json!({ "to": { "timestamp": 1004 } })), [2, 3]);
    admin("POST", "/v1/groups/g/reset", json!({ "topic": "t", "to": { "timestamp": -1 } }), 400);
    admin("POST", "/v1/groups/g/reset", json!({ "topic": "t", "to": "latest", "partitions": [2] }), 404);

    let usage = admin("GET", "/v1/topics/t/usage?before=1003", json!({}), 200);
    assert_eq!((&usage["records"], &usage["recordsBefore"]), (&json!(10), &json!(3)), "{usage}");
    assert!(usage["bytes"].as_u64().is_some_and(|bytes| bytes > 100), "{usage}");
    assert_eq!(usage["groups"], json!([{ "group": "g", "state": "Empty", "lag": 6 }]));
    assert_eq!(usage["groupsComplete"], true);

    cluster.add_user("bob", "x");
    cluster.admin(&["acl", "add", "--user", "bob", "--topic", "t", "--allow", "describe"]);
    cluster.admin(&["acl", "add", "--user", "bob", "--group", "mine", "--allow", "read"]);
    let bob = |method, path, body| http_as(&cluster, "bob", "x", method, path, body);
    assert_eq!(
        expect(bob("GET", "/v1/topics/t/usage", ""), 200),
        json!({ "topic": "t", "partitions": 2, "records": 10, "recordsBefore": null, "bytes": null,
                "groups": [], "groupsComplete": false })
    );
    expect(bob("POST", "/v1/groups/mine/reset", r#"{"topic":"t","to":"latest"}"#), 403);
}

#[test]
fn without_logins_a_page_of_another_site_changes_nothing() {
    let dev = Dev::start(1);
    let address = dev.http(1);
    let post = |path: &str, origin: &str, body: &str| {
        let headers = [&*format!("origin: {origin}"), "content-type: text/plain"];
        http::request(&address, "POST", path, &headers, body)
    };
    let rule =
        r#"{"rules":[{"principal":"User:a","permission":"allow","operation":"all","resource":"cluster"}]}"#;
    for (path, body, status) in [
        ("/v1/topics", r#"{"name":"t","partitions":1}"#, 201),
        ("/v1/topics/t/configs", r#"{"set":{"retention.ms":"60000"}}"#, 204),
        ("/v1/topics/t/partitions", r#"{"partitions":2}"#, 204),
        ("/v1/topics/t/records", r#"{"value":1}"#, 200),
        ("/v1/groups/g/reset", r#"{"topic":"t","to":"latest"}"#, 200),
        ("/v1/users", r#"{"name":"a","password":"x"}"#, 204),
        ("/v1/acls", rule, 204),
        ("/v1/acls/remove", rule, 200),
    ] {
        assert_eq!(expect(post(path, "http://wiki.example", body), 403)["type"], "/docs#cross-site");
        expect(post(path, &format!("http://{address}"), body), status);
    }
    expect(post("/v1/topics/t/records", "http://127.0.0.1:3000", r#"{"value":1}"#), 200);
    assert_eq!(http::get(&address, "/v1/me").expect(200)["principal"], Value::Null);
    // A browser sends JSON to another origin only if a proxy has admitted the page.
    let admitted = ["origin: http://wiki.example", "content-type: application/json"];
    http::request(&address, "POST", "/v1/topics", &admitted, r#"{"name":"u"}"#).expect(201);
    http::request(&address, "POST", "/v1/acls", &admitted, rule).expect(403);
}

#[test]
fn a_setting_applies_to_the_next_record_of_the_gateway_that_changed_it() {
    let dev = Dev::start(1);
    let address = dev.http(1);
    let post = |path: &str, body: &str| http::request(&address, "POST", path, &[], body);
    let deliver =
        || post("/v1/topics/t/records?body=value", r#"{"id":"evt_1","object":"event"}"#).expect(200);
    post("/v1/topics", r#"{"name":"t","partitions":1}"#).expect(201);
    deliver();
    expect(post("/v1/topics/t/configs", r#"{"set":{"dedup.key":"header:sender-id"}}"#), 204);
    crate::common::wait_within("a duplicate", std::time::Duration::from_secs(20), || {
        deliver()["duplicate"] == true
    });
}
