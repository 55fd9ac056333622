//! A gateway decodes and encodes records only with schemas that its caller may read.

use super::protocols::http_as;
use super::{ADMIN_PASSWORD, SecuredNode};
use crate::common::{wait_for, wait_within};
use serde_json::json;

#[test]
fn a_schema_that_one_caller_has_used_stays_hidden_from_the_others() {
    let cluster = SecuredNode::start();
    cluster.admin(&["topic", "create", "mixed", "--partitions", "1"]);
    let records = "/v1/topics/mixed/records";
    let admin = |method, path, body: &str| http_as(&cluster, "admin", ADMIN_PASSWORD, method, path, body);
    let secret = r#"{"type":"record","name":"Pay","fields":[{"name":"salary","type":"int"}]}"#;
    let register =
        |path, text| admin("POST", path, &json!({"schema": text}).to_string()).expect(200)["id"].clone();
    let own = register("/subjects/mixed-value/versions", r#""int""#);
    let hidden = register("/subjects/payroll/versions", secret);
    let pay = json!({"value": {"salary": 5}, "valueSchema": {"id": hidden}}).to_string();
    admin("POST", records, &json!({"value": 1, "valueSchema": {"id": own}}).to_string()).expect(200);
    admin("POST", records, &pay).expect(200);

    cluster.add_user("bob", "x");
    cluster.admin(&["acl", "add", "--user", "bob", "--topic", "mixed", "--allow", "read,write"]);
    let decoded = "/v1/topics/mixed/records?decode=true";
    let read = || http_as(&cluster, "bob", "x", "GET", decoded, "");
    wait_for("the rule to count", || read().status == 200);
    // Each request of the administrator fills a cache just before that of the user.
    for _ in 0..3 {
        assert_eq!(admin("GET", decoded, "").expect(200)["events"][1]["value"]["salary"], 5);
        let response = read();
        let events = &response.expect(200)["events"];
        assert_eq!(events[0]["valueSchema"]["id"], own, "the topic's subject is readable");
        assert!(events[1]["valueError"].is_string() && !response.body.contains("salary"), "{response:?}");
        admin("POST", records, &pay).expect(200);
        let refused = http_as(&cluster, "bob", "x", "POST", records, &pay).expect(404);
        assert_eq!(refused["type"], "/docs#unknown-schema");
    }
    let by_name = r#"{"value":{"salary":5},"valueSchema":{"subject":"payroll"}}"#;
    assert_eq!(
        http_as(&cluster, "bob", "x", "POST", records, by_name).expect(403)["type"],
        "/docs#access-denied"
    );

    cluster.admin(&["acl", "add", "--user", "bob", "--subject", "payroll", "--allow", "describe"]);
    wait_for("the schema to be readable", || read().body.contains("salary"));
    cluster.admin(&["acl", "remove", "--user", "bob", "--subject", "payroll"]);
    wait_within("the cache to forget the schema", crate::access::REVOKED_WITHIN, || {
        !read().body.contains("salary")
    });
}
