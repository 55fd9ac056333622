//! Purges, sorted lists, the configuration of a node, and open transactions.

use super::Deployment;
use crate::common::wait_for;
use serde_json::{Value, json};
use strandline_client::Record;

#[test]
fn a_purge_deletes_the_records_and_keeps_the_offsets() {
    let deployment = Deployment::start(&[]);
    deployment.create("t", 3);
    deployment.write("t", (0..9).map(|n| json!({ "partition": n % 3, "timestamp": n, "value": n })));
    let purge = |query: &str| deployment.send("DELETE", &format!("/v1/topics/t/records{query}"), &json!({}));
    assert_eq!(purge("?partition=1").expect(200)["deleted"], 3);
    assert_eq!(deployment.times("t", json!({})), [8, 6, 5, 3, 2, 0]);
    purge("?partition=3").expect(404);
    assert_eq!(purge("").expect(200)["deleted"], 6);
    assert_eq!(deployment.dev.cli().read("t"), "");
    deployment.write("t", [json!({ "partition": 0, "value": 1 })]);
    assert_eq!(deployment.search("t", &json!({})).expect(200)["records"][0]["offset"], 3);
}

#[test]
fn lists_are_sorted_before_they_are_cut_into_pages() {
    let deployment = Deployment::start(&[]);
    for (name, partitions, records) in [("s-a", 2, 5), ("s-b", 3, 1), ("s-c", 1, 9)] {
        deployment.create(name, partitions);
        deployment.write(name, (0..records).map(|n| json!({ "value": n })));
        deployment.send(
            "POST",
            &format!("/v1/groups/{name}/reset"),
            &json!({ "topic": name, "to": "earliest" }),
        );
    }
    let names = |list: &str, member: &str, query: &str| -> Value {
        let page = deployment.get(&format!("/v1/cluster/{list}?search=s-&{query}")).json();
        page[list].as_array().into_iter().flatten().map(|entry| entry[member].clone()).collect()
    };
    wait_for("the lags", || {
        names("groups", "group", "sort=lag&descending=true") == json!(["s-c", "s-a", "s-b"])
    });
    assert_eq!(names("topics", "name", ""), json!(["s-a", "s-b", "s-c"]));
    assert_eq!(names("topics", "name", "sort=partitions&size=2"), json!(["s-c", "s-a"]));
    assert_eq!(names("topics", "name", "sort=end&descending=true&size=2&page=1"), json!(["s-b"]));
    deployment.get("/v1/cluster/topics?sort=colour").expect(400);
    assert_eq!(names("topics", "name", "sort=diskBytes&size=1"), json!(["s-b"]));
    assert_eq!(names("topics", "name", "sort=records&exclude=s-a,other."), json!(["s-b", "s-c"]));

    deployment.send("DELETE", "/v1/topics/s-c/records", &json!({})).expect(200);
    wait_for("the purge to end the lag", || {
        let history = deployment.get("/v1/cluster/groups/s-c/history").expect(200);
        history["points"].as_array().and_then(|points| points.last()).is_some_and(|point| point["lag"] == 0)
    });
    assert_eq!(names("groups", "missed", ""), json!([0, 0, 9]));
    wait_for("the traffic in bytes", || {
        deployment.write("s-a", [json!({ "value": 1 })]);
        names("topics", "bytesIn", "")[0].as_f64() > Some(0.0)
    });
}

#[test]
fn a_node_shows_its_configuration_and_where_each_value_comes_from() {
    let deployment = Deployment::start(&["--", "--http-max-consumers", "77"]);
    deployment.dev.ok(&["cluster", "settings", "set", "replica.copy.bytes.per.second=2MiB"]);
    let shown = deployment.get("/v1/cluster/nodes/1/configs").expect(200);
    let configs = shown["configs"].as_array().expect("a list");
    let find = |name: &str| configs.iter().find(|config| config["name"] == name).expect(name);
    assert_eq!(find("http.max.consumers")["value"], "77");
    let sources = ["http.max.consumers", "replica.copy.bytes.per.second", "http.default.topic"];
    assert_eq!(sources.map(|name| find(name)["source"].clone()), ["static", "cluster", "default"]);
    assert_ne!(find("http.default.topic")["documentation"], "");
    deployment.get("/v1/cluster/nodes/9/configs").expect(404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_transaction_is_listed_with_the_groups_that_wait_for_it() {
    let deployment = Deployment::start(&[]);
    deployment.create("t", 1);
    deployment.write("t", [json!({ "timestamp": 1, "value": 1 })]);
    deployment.send("POST", "/v1/groups/billing/reset", &json!({ "topic": "t", "to": "latest" })).expect(200);
    let client = crate::common::client_builder().bootstrap(deployment.dev.bootstrap()).build().unwrap();
    let producer = client.producer().transactional_id("copier").build().unwrap();
    let transaction = producer.begin().await.unwrap();
    let record = Record::to("t").timestamp_ms(2).value("open");
    transaction.send_with_handle(record).await.unwrap().await.unwrap();

    let waiting =
        json!([{ "topic": "t", "partition": 0, "stableEnd": 1, "highWatermark": 2, "groups": ["billing"] }]);
    wait_for("the transaction", || {
        let open = &deployment.get("/v1/transactions").json()["transactions"][0];
        open["transactionalId"] == "copier" && open["partitions"] == waiting
    });
    assert_eq!(deployment.times("t", json!({})), [1]);
    assert_eq!(deployment.times("t", json!({ "isolation": "uncommitted" })), [2, 1]);
    let held_back = |request: Value| deployment.search("t", &request).expect(200)["heldBack"].clone();
    assert_eq!(held_back(json!({ "filter": "open" })), 1);
    assert_eq!(held_back(json!({ "isolation": "uncommitted" })), 0);

    transaction.abort().await.unwrap();
    wait_for("its end", || deployment.get("/v1/transactions").json()["total"] == 0);
    assert_eq!(deployment.times("t", json!({})), [1], "an aborted record and a marker are passed");
}
