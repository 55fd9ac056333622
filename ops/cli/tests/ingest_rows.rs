//! No row of an upload vanishes, and the columns that are not read are named. HTTP and the command line agree.

use crate::common::http::{get, post};
use crate::common::{Gateway, SingleNode, assert_says, wait_for};
use serde_json::{Value, json};

const FIRST_CARD: &str = "Date,Description,Amount,Balance\n2024-03-15,Parking,-4.50,95.50\n";
const SECOND_CARD: &str =
    "Date,Description,Amount,Balance\n2024-03-15,Coffee,-4.50,310.00\n2024-03-16,Grocer,-20.00,290.00\n";

struct Pipeline {
    gateway: Gateway,
    node: SingleNode,
}

impl Pipeline {
    fn start(version: u32) -> Self {
        let node = SingleNode::start(&[]);
        let key = format!("dedup.key=header:ingest-id-{version}");
        for topic in ["ingest.events", "ingest.rejected", "ingest.dlq"] {
            node.cli.ok(&["topic", "create", topic, "--partitions=1", "--config", &key]);
        }
        let pipeline = Pipeline { gateway: Gateway::start(&node.cli.bootstrap), node };
        pipeline.wait_for_sum(0.0);
        pipeline
    }

    fn post(&self, file: &str) -> Value {
        post(&self.gateway.address, "/api/events", file).expect(200)
    }

    fn produce(&self, file: &str) -> Value {
        let output = self.node.cli.produce(&["ingest.events", "--json"], file);
        assert!(output.status.success(), "{file}: {output:?}");
        serde_json::from_slice(&output.stdout).expect("a summary")
    }

    /// Waits until the store has read all records, and has this sum.
    fn wait_for_sum(&self, sum: f64) {
        wait_for(&format!("the sum {sum}"), || {
            let is_current = get(&self.gateway.address, "/get_status").json()["lag"] == 0;
            let found = get(&self.gateway.address, "/api/aggregations").json();
            let Some(groups) = found["aggregations"].as_array() else { return false };
            is_current && groups.iter().filter_map(|group| group["sum"].as_f64()).sum::<f64>() == sum
        });
    }
}

#[test]
fn each_row_counts_once_on_every_route() {
    let pipeline = Pipeline::start(4);
    assert_eq!(pipeline.produce(FIRST_CARD)["hints"], json!([]));
    assert_eq!(pipeline.produce(SECOND_CARD)["hints"], json!([]));
    pipeline.wait_for_sum(-29.0);
    let resaved =
        "BALANCE;amount;description;date\r\n290;-20;Grocer;16.03.2024\r\n310;-4,5;Coffee;15.03.2024\r\n";
    let again = pipeline.post(resaved);
    assert_eq!(
        (&again["duplicates"], &again["sum"], &again["hint"]),
        (&json!(2), &json!(-24.5), &json!(null))
    );

    let fares = "Date,Text,Amount\n2024-03-17,Bus,-2\n2024-03-17,Bus,-2\n";
    assert_eq!(pipeline.post(fares)["sum"], -4);
    pipeline.produce(&format!("{fares}2024-03-17,Bus,-2\n"));
    pipeline.wait_for_sum(-35.0);

    let order = "Order ID,Date,Item,Amount\n7,2024-03-18,Cap,5\n7,2024-03-18,Mug,5\n7,2024-03-18,Cap,5\n";
    let response = pipeline.post(order);
    assert_eq!(response["sum"], 10);
    assert_says(&response["hint"].to_string(), &["1 rows repeat an earlier row and its id"]);
    pipeline.produce(order);

    // A retry of JSON may differ in fields that the rules do not read.
    pipeline.post(r#"{"amount":1,"ts":0,"attempt":1}"#);
    assert_eq!(pipeline.post(r#"{"amount":1,"ts":0,"attempt":2}"#)["duplicates"], 1);
    pipeline.produce(r#"{"amount":1,"ts":0,"attempt":3}"#);
    assert_eq!(pipeline.produce(FIRST_CARD)["hints"], json!([]));
    pipeline.wait_for_sum(-24.0);
}

#[test]
fn a_file_from_before_the_switch_to_version_4_does_not_count_twice_in_silence() {
    let mut pipeline = Pipeline::start(3);
    assert_says(&pipeline.produce(FIRST_CARD)["hints"].to_string(), &["also across files", "ingest-id-4"]);
    pipeline.wait_for_sum(-4.5);
    assert_eq!(pipeline.post(SECOND_CARD)["duplicates"], 1);
    pipeline.produce(SECOND_CARD);
    pipeline.wait_for_sum(-24.5);

    pipeline.node.cli.ok(&["topic", "alter", "ingest.events", "--config", "dedup.key=header:ingest-id-4"]);
    // The new gateway builds its store from the topics.
    pipeline.gateway = Gateway::start(&pipeline.node.cli.bootstrap);
    pipeline.wait_for_sum(-24.5);
    assert_eq!(get(&pipeline.gateway.address, "/get_status").json()["rulesVersion"], 4);
    assert_says(&pipeline.post(SECOND_CARD)["hint"].to_string(), &["2 rows", "count twice"]);
    assert_says(&pipeline.produce(FIRST_CARD)["hints"].to_string(), &["count twice"]);
    assert_eq!(pipeline.post("Date,Amount\n2024-04-01,1\n")["hint"], json!(null));
    assert_eq!(pipeline.produce("Date,Amount\n2199-01-01,1\n")["hints"], json!([]));
}

#[test]
fn resubmitted_rows_stay_apart_and_are_the_rows_of_their_file() {
    let pipeline = Pipeline::start(4);
    let address = &pipeline.gateway.address;
    let file = "Date,Text,Amount\n01/15/24,Tea,3\n01/15/24,Bun,3\n";
    assert_eq!(pipeline.post(file)["failed"], 2);
    let change = json!({ "merge": true, "document": { "rules": { "time_formats": ["%m/%d/%y"] } } });
    post(address, "/api/rules", &change.to_string()).expect(200);
    post(address, "/api/events/resubmit", r#"{"all":true}"#).expect(200);
    pipeline.wait_for_sum(6.0);
    assert_eq!(pipeline.post(file)["duplicates"], 2);
}

#[test]
fn rejected_rows_count_after_a_resubmission_as_if_they_had_been_accepted() {
    let fares = "Date,Text,Amount\n01/15/24,Bus,1\n01/15/24,Bus,1\n01/15/24,BUS,1.0\n";
    // The third row is a copy, and the fourth has an identity of its own.
    let order = "Order ID,Date,Item,Amount\n7,01/15/24,Cap,10\n7,01/15/24,Mug,10\n7,01/15/24,Cap,10\n7,01/15/24,Pen,100\n";
    let of_other_schema = "Date,Type,Amount\n2024-01-15,toll,1000\n2024-01-15,toll,1000\n";
    for is_produced in [false, true] {
        let pipeline = Pipeline::start(4);
        let address = &pipeline.gateway.address;
        let set_rules = |document: Value| {
            post(address, "/api/rules", &json!({ "merge": true, "document": document }).to_string())
                .expect(200);
        };
        set_rules(json!({ "schemas": [{ "metric": "toll", "schema": { "required": ["road"] } }] }));
        assert_eq!(pipeline.post(of_other_schema)["failed"], 2);
        // The second upload must add nothing.
        for file in [fares, order, fares, order] {
            if is_produced {
                assert_eq!(pipeline.node.cli.produce(&["ingest.events"], file).status.code(), Some(8));
            } else {
                assert_eq!(pipeline.post(file)["processed"], 0);
            }
        }
        // The store has read the rejected rows once it has this one, because each topic has one partition.
        pipeline.produce("Date,Amount\n2024-01-15,0.5\n");
        pipeline.wait_for_sum(0.5);

        set_rules(json!({ "schemas": [], "rules": { "time_formats": ["%m/%d/%y"] } }));
        let counts = post(address, "/api/events/resubmit", r#"{"all":true}"#).expect(200);
        assert_eq!(counts["resubmitted"], 8, "produced: {is_produced}, {counts}");
        pipeline.wait_for_sum(2123.5);
        for (file, rows) in [(fares, 3), (order, 4), (of_other_schema, 2)] {
            assert_eq!(pipeline.post(file)["duplicates"], rows, "{file}");
        }
    }
}

#[test]
fn columns_that_are_not_read_are_named_with_their_values_if_there_are_few() {
    let pipeline = Pipeline::start(4);
    let rows: String = ["usd", "jpy", "usd", "eur", "usd", "usd"]
        .iter()
        .enumerate()
        .map(|(at, currency)| format!("{at},2024-01-15,10:30,49,{currency},note {at},\n"))
        .collect();
    let file = format!("id,Date,Time,Amount,Currency,Note,Empty\n{rows}");
    let expected = json!([{ "name": "Currency", "values": ["usd", "jpy", "eur"] }, { "name": "Note" }]);
    assert_eq!(pipeline.post(&file)["unreadColumns"], expected);
    assert_eq!(pipeline.produce(&file)["unread_columns"], expected);
    let output = pipeline.node.cli.produce(&["ingest.events"], &file);
    assert_says(
        &String::from_utf8_lossy(&output.stderr),
        &[r#"not read: "Currency" ("usd", "jpy", "eur"), "Note""#],
    );
}
