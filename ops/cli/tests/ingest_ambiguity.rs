//! A value that may mean two things is decided by the rest of its file, or gets a hint. HTTP and the command line agree.

use crate::common::http::{get, post};
use crate::common::{Gateway, SingleNode, assert_says, wait_for};
use serde_json::{Value, json};

struct Pipeline {
    gateway: Gateway,
    node: SingleNode,
    /// The expected sum of all events.
    sum: f64,
}

impl Pipeline {
    fn start() -> Self {
        let node = SingleNode::start(&[]);
        let gateway = Gateway::start(&node.cli.bootstrap);
        assert!(post(&gateway.address, "/api/events", "{}").status < 300);
        let pipeline = Pipeline { gateway, node, sum: 0.0 };
        pipeline.wait_for_sum();
        pipeline
    }

    /// Tries a file over HTTP, and produces it. Both must find this sum, this number of rejections and this hint.
    fn check(&mut self, file: &str, sum: f64, rejected: u64, hint: Option<&str>) {
        let tried = post(&self.gateway.address, "/api/events?dryRun=true", file).expect(200);
        assert_eq!(tried["sum"].as_f64(), Some(sum), "{file}");
        assert_eq!(tried["failed"], rejected, "{file}");

        let output = self.node.cli.produce(&["ingest.events", "--json"], file);
        assert_eq!(output.status.code(), Some(if rejected > 0 { 8 } else { 0 }), "{file}: {output:?}");
        let produced: Value = serde_json::from_slice(&output.stdout).expect("a summary");
        assert_eq!(produced["rejected"], rejected, "{file}");
        let reason =
            tried["results"].as_array().expect("results").iter().find_map(|it| it["reason"].as_str());
        assert_says(produced["first_rejection"].as_str().unwrap_or_default(), reason.as_slice());
        for found in [&tried["hint"], &produced["hints"][0]] {
            assert_eq!(found.is_string(), hint.is_some(), "{file}: {found}");
            assert_says(found.as_str().unwrap_or_default(), hint.as_slice());
        }
        self.sum += sum;
        self.wait_for_sum();
    }

    fn wait_for_sum(&self) {
        wait_for(&format!("the sum {}", self.sum), || {
            let found = get(&self.gateway.address, "/api/aggregations").json();
            let Some(groups) = found["aggregations"].as_array() else { return false };
            groups.iter().filter_map(|group| group["sum"].as_f64()).sum::<f64>() == self.sum
        });
    }

    fn set_rules(&self, rules: &Value) {
        let change = json!({ "merge": true, "document": { "rules": rules } });
        post(&self.gateway.address, "/api/rules", &change.to_string()).expect(200);
    }
}

#[test]
fn the_rest_of_a_file_decides_its_decimal_sign_or_the_hint_has_both_values() {
    let mut pipeline = Pipeline::start();
    for (file, sum, rejected, hint) in [
        ("amount;MwSt;ts\n1.250;;1\n950;180,50;1\n", 2200.0, 0, Some("comma, like 180,50 in line 3")),
        ("amount;ts\n1.250;2\n950;2\n", 951.25, 0, Some("1.25 or 1250")),
        ("amount;tags;ts\n1.250;1,2;3\n", 1.25, 0, Some("1.25 or 1250")),
        ("amount;tax;rate;ts\n1.250;1,25;0.19;4\n", 1.25, 0, Some("1.25 or 1250")),
        ("amount;opens;ts\n1,250;14.30;4\n5;;4\n", 5.0, 1, Some("1.25 or 1250, and is rejected")),
        ("amount,tax,ts\n1.250,0.25,5\n", 1.25, 0, None),
        ("amount,ts\n\"2,400\",6\n12.50,6\n", 2412.5, 0, None),
        ("amount,ts\n\"2,400\",7\n(12.25),7\n$80,7\nn/a,7\n5,7\n", 2472.75, 1, None),
        ("amount,ts\n\"2,400\",11\nn/a,11\n5,11\n", 5.0, 2, Some("2.4 or 2400")),
        (r#"{"amount":"1.250"}"#, 1.25, 0, Some("1.25 or 1250")),
        (r#"[{"amount":"1.250"},{"amount":"0.5"}]"#, 1.75, 0, None),
        (r#"{"amount":1.250}"#, 1.25, 0, None),
    ] {
        pipeline.check(file, sum, rejected, hint);
    }
    let total = "client,amount,ts\na,\"2,400\",8\nb,12.50,8\nTotal 2024,2412.50,8\n";
    pipeline.node.cli.refuses(&["produce", "ingest.events"], total, 1, &["line 4 looks like a total"]);

    pipeline.set_rules(&json!({ "decimal_comma": true }));
    let points = "amount;ts\n1.200;9\n12.50;9\n";
    post(&pipeline.gateway.address, "/api/events", points).expect(400);
    pipeline.node.cli.refuses(&["produce", "ingest.events"], points, 1, &["decimal_comma is set"]);
    pipeline.check("amount;ts\n1.200;10\n", 1200.0, 0, None);
}

#[test]
fn hints_list_the_fields_that_may_be_the_amount() {
    let mut pipeline = Pipeline::start();
    let rivals = Some(r#"read from "quantity", not from "total" or "price""#);
    let late = "{\"quantity\":1,\"total\":null}\n".repeat(50) + r#"{"quantity":1,"total":9}"#;
    for (file, sum, rejected, hint) in [
        ("quantity,price,total,ts\n2,20,40,1\n", 2.0, 0, rivals),
        (r#"{"quantity":2,"price":20,"total":40}"#, 2.0, 0, rivals),
        (&late, 51.0, 0, Some(r#"not from "total""#)),
        (r#"{"amount":40,"payload":{"quantity":2}}"#, 2.0, 0, Some(r#"not from "amount""#)),
        (
            r#"{"order":{"discount_amount":1,"total":9}}"#,
            0.0,
            0,
            Some(r#""order.total" or "order.discount_amount""#),
        ),
        (r#"{"amount":null}"#, 0.0, 0, Some(r#"nothing in "amount", and the default"#)),
        (r#"{"amount":"","quantity":2}"#, 2.0, 0, Some(r#"nothing in "amount", and "quantity""#)),
        (r#"{"revenue":9}"#, 0.0, 0, Some(r#""revenue""#)),
        (r#"{"amount":40,"quantity":2}"#, 40.0, 0, None),
        (r#"{"count":2,"user_id":7}"#, 2.0, 0, None),
        (r#"{"count":1,"events":[{"client":"a","amount":7}]}"#, 0.0, 1, None),
        (r#"{"order_id":1,"total":9,"lines":[{"ts":1,"amount":7}]}"#, 9.0, 0, Some("lines is a list")),
        (r#"[{"amount":1,"ts":2},{"amount":1,"ts":2,"id":1}]"#, 2.0, 0, None),
        (r#"[{"amount":0,"ts":3},{"amount":0,"ts":3}]"#, 0.0, 0, None),
        (r#"[{"amount":0,"ts":4},{"amount":0,"ts":4,"place":1}]"#, 0.0, 0, Some("count once")),
    ] {
        pipeline.check(file, sum, rejected, hint);
    }
}

#[test]
fn hints_name_the_parts_of_a_time_that_are_not_read() {
    let mut pipeline = Pipeline::start();
    let utc: String = (10..50).map(|minute| format!("2021-01-31 19:{minute},UTC\n")).collect();
    let late = format!("date,tz\n{utc}2021-01-31 20:00,-08:00\n");
    for (file, hint) in [
        ("Date,Time,TimeZone\n01/31/2021,19:30:05,PST\n", Some(r#""PST" in "TimeZone""#)),
        (&late, Some(r#""-08:00" in "tz""#)),
        (r#"{"date":"2021-01-31 19:30","zone":"Asia/Tokyo"}"#, Some("Asia/Tokyo")),
        (r#"{"date":"2021-01-31T19:30:00Z","timezone":"PST"}"#, None),
        (r#"{"date":"2021-01-31 19:30","zone":"B","offset":12}"#, None),
        (r#"{"date":null}"#, Some(r#"nothing in "date""#)),
        ("Date,Order Time\n2021-01-31,19:30\n", Some("Order Time")),
        ("Date,Time,Half\n2021-01-31,7:30,PM\n", Some(r#""PM" in "Half""#)),
        (r#"{"p":{"time":1717200000,"seen_ms":1717459200000}}"#, Some(r#""p.time" or "p.seen_ms""#)),
    ] {
        pipeline.check(file, 0.0, 0, hint);
    }
    pipeline.set_rules(&json!({ "time_zone": "Asia/Tokyo" }));
    pipeline.check("date,tz\n2021-01-31 19:30,Asia/Tokyo\n2021-01-31 19:31,UTC+09:00\n", 0.0, 0, None);
    pipeline.check("date,tz\n2021-01-31 19:30,UTC\n", 0.0, 0, Some("is read in Asia/Tokyo"));
}

#[test]
fn a_small_table_with_long_column_names_is_accepted() {
    let questions: String = (0..40).map(|number| format!(",{number:q>200}")).collect();
    let rows: String = (0..200).map(|second| format!("1,{second}{}\n", ",y".repeat(40))).collect();
    Pipeline::start().check(&format!("amount,ts{questions}\n{rows}"), 200.0, 0, None);
}
