//! The routes of webhooks with each permission, and between tenants.

use super::receiver::Receiver;
use super::{change, gateway_file, rule};
use crate::access::{ADMIN_PASSWORD, SecuredNode};
use crate::common::{http, wait_for};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

#[test]
fn a_tenant_sees_and_changes_only_its_own_webhooks_and_messages() {
    let [own, shared] = [(); 2].map(|()| Receiver::start(|_| Some(400)));
    let cluster = SecuredNode::start_with(|directory| {
        vec!["--ingest-config".into(), gateway_file(directory, &[&own, &shared], 1)]
    });
    let ask = |user: &str, method: &str, path: &str, body: &str| {
        let password = if user == "admin" { ADMIN_PASSWORD } else { "x" };
        let login = format!("authorization: Basic {}", STANDARD.encode(format!("{user}:{password}")));
        http::request(&cluster.http(), method, path, &[&login, "content-type: application/json"], body)
    };
    let all = ["read", "write", "delete"];
    let users: [(&str, &[&str]); 5] =
        [("ann", &all), ("ben", &all), ("read", &all[..1]), ("write", &all[1..2]), ("delete", &all[2..])];
    for (user, permissions) in users {
        cluster.add_user(user, "x");
        for permission in permissions {
            cluster.admin(&["acl", "add", "--user", user, "--topic", "ingest.tenant", "--allow", permission]);
        }
    }
    let mut anns = rule("own", &own, &["rejected"]);
    anns["tenant"] = "a".into();
    let mut rules: Value =
        serde_json::from_str(&change(&[anns, rule("shared", &shared, &["rejected"])])).expect("JSON");
    rules["document"]["tenants"] = json!({ "named": { "a": { "users": ["ann", "read", "write", "delete"] }, "b": { "users": ["ben"] } } });
    assert!(ask("admin", "POST", "/api/rules", &rules.to_string()).status < 300);
    for user in ["ann", "ben"] {
        assert!(ask(user, "POST", "/api/events", r#"{"amount":"many"}"#).status < 300);
    }
    let list = |user, query: &str| {
        ask(user, "GET", &format!("/api/webhooks{query}"), "").expect(200)["webhooks"].clone()
    };
    wait_for("the dead ends", || {
        let webhooks = list("admin", "");
        webhooks[0]["dead"] == 1 && webhooks[1]["dead"] == 2
    });
    assert!(own.calls().iter().all(|call| call.body["data"]["tenant"] == "a"));

    let seen = json!([{ "name": "shared", "tenant": null, "on": ["rejected"], "threshold": null, "exceeded": [],
        "pending": 0, "dead": 1, "receiver": null, "status": null, "error": null, "delivered": null,
        "deliveredAt": null, "backlog": null }]);
    assert_eq!(list("ben", ""), seen);
    assert_eq!(list("admin", "?tenant=b")[0]["dead"], 1);
    assert!(list("ann", "")[0]["status"].is_string() && list("ann", "")[0]["backlog"].is_null());
    let messages = ask("ann", "GET", "/api/webhooks/shared/messages", "").expect(200);
    assert_eq!((&messages["total"], &messages["messages"][0]["tenant"]), (&json!(1), &json!("a")));
    let id = messages["messages"][0]["id"].as_str().expect("an id");
    for (method, path, status) in [
        ("GET", "?tenant=a".to_owned(), 403),
        ("GET", "/own/messages".to_owned(), 404),
        ("POST", "/own/retry?all=true".to_owned(), 404),
        ("POST", "/own/test".to_owned(), 404),
        ("GET", format!("/shared/messages/{id}"), 404),
        ("POST", format!("/shared/retry?id={id}"), 404),
        ("POST", "/shared/discard?all=true".to_owned(), 403),
        ("POST", "/shared/resume".to_owned(), 403),
        ("POST", "/shared/test".to_owned(), 403),
    ] {
        ask("ben", method, &format!("/api/webhooks{path}"), "").expect(status);
    }
    assert_eq!(ask("ben", "POST", "/api/webhooks/shared/retry?all=true", "").expect(200)["count"], 1);

    for (method, path, needs) in [
        ("GET", String::new(), "read"),
        ("GET", "/own/messages".to_owned(), "read"),
        ("GET", format!("/shared/messages/{id}"), "read"),
        ("POST", "/own/discard?all=true".to_owned(), "delete"),
        ("POST", "/own/retry?all=true".to_owned(), "write"),
        ("POST", "/own/resume".to_owned(), "write"),
        ("POST", "/own/test".to_owned(), "write"),
    ] {
        for user in all {
            let status = ask(user, method, &format!("/api/webhooks{path}"), "").status;
            assert!(if user == needs { status < 300 } else { status == 403 }, "{user}: {path}: {status}");
        }
    }

    // A message does not follow its webhook to another tenant.
    wait_for("the test to fail", || list("admin", "")[0]["dead"] == 1);
    let calls = own.calls().len();
    rules["document"]["webhooks"][0]["tenant"] = "b".into();
    assert!(ask("admin", "POST", "/api/rules", &rules.to_string()).status < 300);
    assert_eq!(ask("ben", "GET", "/api/webhooks/own/messages", "").expect(200)["total"], 0);
    wait_for("the message to be refused", || {
        ask("admin", "POST", "/api/webhooks/own/retry?all=true", "").expect(200);
        ask("admin", "GET", "/api/webhooks/own/messages?state=pending", "").body.contains("no longer reports")
    });
    assert_eq!(own.calls().len(), calls);
}
