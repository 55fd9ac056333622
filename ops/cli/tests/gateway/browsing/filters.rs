//! Filters select the same records over HTTP and on the command line.

use super::Deployment;
use serde_json::{Value, json};

/// Filters, and the offsets that they select.
const SELECTIONS: &[(&str, &[i64])] = &[
    ("", &[0, 1, 2, 3, 4, 5, 6]),
    ("ACME", &[0, 3, 4]),
    ("\"acme ltd\"", &[0]),
    ("café", &[1, 2]),
    ("a/b", &[1]),
    ("😀", &[1]),
    ("\"status\":\"paid\"", &[0, 1]),
    ("source", &[0]),
    ("key:USER-", &[0, 1]),
    ("key=user-1", &[0]),
    ("key=null value=null", &[5]),
    ("header.Source=web", &[0]),
    ("value.status=paid", &[0, 1]),
    ("value.status = paid AND value.total > 20", &[1]),
    ("value.status!=paid value.total<1e3", &[2, 4]),
    ("value.total=12.5", &[0]),
    ("value.total>=12.50", &[0, 1, 4]),
    ("value.id=9007199254740993", &[0]),
    ("value.id>9007199254740992", &[0]),
    ("value.name=\"Café a/b 😀\"", &[1]),
    ("value.name:CAFÉ", &[1, 2]),
    ("value.lines.sku=B2", &[0]),
    ("value.lines.0.sku=B2", &[]),
    ("value.lines.1.sku~^B\\d$", &[0]),
    ("value.\"a.b\"=true", &[2]),
    ("value.day>=2026-02", &[2]),
    ("value.name=acme", &[4]),
    ("\"level=error\"", &[3]),
];

#[test]
fn http_and_the_command_line_select_the_same_records() {
    let deployment = Deployment::start(&[]);
    deployment.create("t", 1);
    let schema = r#"{"type":"record","name":"O","fields":[{"name":"name","type":"string"},{"name":"total","type":"long"}]}"#;
    deployment.send("POST", "/subjects/t-value/versions", &json!({ "schema": schema })).expect(200);
    let text = |key: Value, text: &str| json!({ "key": key, "value": text, "valueEncoding": "text" });
    let mut first = text(
        json!("user-1"),
        r#"{"name":"Acme Ltd","status":"paid","total":12.50,"id":9007199254740993,"lines":[{"sku":"A1"},{"sku":"B2"}]}"#,
    );
    first["headers"] = json!({ "source": "web" });
    let escaped = r#"{"name":"Caf\u00e9 a\/b \ud83d\ude00","st\u0061tus":"p\u0061id","total":"99","id":9007199254740992}"#;
    deployment.write(
        "t",
        [
            first,
            text(json!("user-12"), escaped),
            text(
                Value::Null,
                "\u{feff} { \"name\": \"café\", \"total\": 3, \"a.b\": true, \"day\": \"2026-03-01\" }\r\n",
            ),
            text(Value::Null, "level=error status paid by acme"),
            json!({ "value": { "name": "acme", "total": 500 }, "valueSchema": { "version": "latest" } }),
            json!({ "value": null }),
            // It names schema 99, which does not exist.
            json!({ "value": "AAAAAGMB", "valueEncoding": "base64" }),
        ],
    );
    for (filter, expected) in SELECTIONS {
        let responses = deployment.search_all("t", json!({ "filter": filter, "order": "oldest" }));
        let records = responses.iter().flat_map(|response| response["records"].as_array().expect("records"));
        let offsets: Vec<i64> = records.filter_map(|record| record["offset"].as_i64()).collect();
        assert_eq!(offsets, *expected, "{filter}");
        let lines =
            deployment.dev.ok(&["consume", "t", "--exit-at-end", "--format", "%o", "--filter", filter]);
        let offsets: Vec<i64> = lines.lines().map(|line| line.parse().expect("an offset")).collect();
        assert_eq!(offsets, *expected, "consume --filter {filter}");
    }
    let decoded = deployment.search("t", &json!({ "filter": "value.total=500" })).expect(200);
    assert_eq!(decoded["records"][0]["value"]["decoded"], r#"{"name":"acme","total":500}"#);
    assert_eq!(decoded["undecoded"], 1);

    // A limit counts matches, and a group continues behind the last one.
    let one = ["consume", "t", "--format", "%o", "--filter", "acme", "--max-messages", "1"];
    assert_eq!(deployment.dev.ok(&one), "0\n");
    let in_group = [&one[..], &["--group", "g"]].concat();
    assert_eq!([deployment.dev.ok(&in_group), deployment.dev.ok(&in_group)], ["0\n", "3\n"]);

    for (filter, says) in [
        ("status=paid", "write value.status=paid"),
        ("value.status", "needs an operator"),
        ("value.a=", "needs something to compare"),
        ("value.a[0]=1", "with a dot"),
        ("\"open", "not closed"),
        ("a OR b", "all terms must match"),
        ("value~(", "not a valid regular expression"),
    ] {
        let problem = deployment.search("t", &json!({ "filter": filter })).expect(400);
        assert!(problem["detail"].as_str().is_some_and(|detail| detail.contains(says)), "{problem}");
        deployment.dev.cli().refuses(&["consume", "t", "--filter", filter], "", 2, &[says]);
    }
}
