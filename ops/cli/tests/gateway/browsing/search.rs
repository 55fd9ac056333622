//! The order, the budget and the cursors of a search.

use super::{Deployment, times};
use crate::common::{Dev, http, wait_for};
use serde_json::{Value, json};
use std::io::{Read, Write};
use strandline_client::TopicPartition;

#[test]
fn records_of_all_partitions_come_in_the_order_of_their_timestamps() {
    let deployment = Deployment::start(&[]);
    deployment.create("t", 12);
    // Partition 0 stays empty, and partition 11 has all of the newest records.
    let partition = |n: i64| if n >= 250 { 11 } else { 1 + n * n % 10 };
    deployment.write("t", (0..300).map(|n| json!({ "partition": partition(n), "timestamp": n, "value": n })));

    let first = deployment.search("t", &json!({})).expect(200);
    assert_eq!(times(&first), (250..300).rev().collect::<Vec<_>>());
    assert_eq!((&first["stoppedBy"], &first["remaining"]), (&json!("matches"), &json!(250)));
    assert_eq!(deployment.times("t", json!({ "max": 37 })), (0..300).rev().collect::<Vec<_>>());
    assert_eq!(deployment.times("t", json!({ "max": 37, "order": "oldest" })), (0..300).collect::<Vec<_>>());
    assert_eq!(deployment.times("t", json!({ "timestamp": 3 })), [3, 2, 1, 0]);
    assert_eq!(deployment.times("t", json!({ "timestamp": 298, "order": "oldest" })), [298, 299]);
    assert_eq!(deployment.times("t", json!({ "partition": 11, "offset": 1 })), [251, 250]);
    assert_eq!(deployment.times("t", json!({ "partition": 11, "offset": 49, "order": "oldest" })), [299]);

    // Later records are not part of a search that has begun; `since` finds them, also in a new partition.
    deployment.send("POST", "/v1/topics/t/partitions", &json!({ "partitions": 13 }));
    deployment.write("t", [0, 11, 12].map(|p| json!({ "partition": p, "timestamp": 1000 + p, "value": 0 })));
    assert_eq!(
        deployment.times("t", json!({ "cursor": first["cursor"] })),
        (0..250).rev().collect::<Vec<_>>()
    );
    let later = deployment.search("t", &json!({ "since": first["ends"] })).expect(200);
    assert_eq!(times(&later), [1012, 1011, 1000]);
    assert!(deployment.times("t", json!({ "since": later["ends"] })).is_empty());

    for wrong in [json!({ "offset": 1 }), json!({ "cursor": "x" }), json!({ "max": 0 }), json!({ "from": 1 })]
    {
        deployment.search("t", &wrong).expect(400);
    }
    deployment.search("t", &json!({ "partition": 13 })).expect(404);
    deployment.search("none", &json!({})).expect(404);

    // Records that are deleted meanwhile end the search, and a new topic of the same name is not mistaken for it.
    deployment.send("DELETE", "/v1/topics/t/records", &json!({})).expect(200);
    let rest = deployment.search("t", &json!({ "cursor": first["cursor"] })).expect(200);
    assert_eq!((&rest["records"], &rest["searched"], &rest["deleted"]), (&json!([]), &json!(0), &json!(250)));
    deployment.dev.ok(&["topic", "delete", "t"]);
    deployment.create("t", 13);
    assert_eq!(
        deployment.search("t", &json!({ "cursor": first["cursor"] })).expect(409)["type"],
        "/docs#topic-replaced"
    );
}

#[test]
fn a_search_that_ends_with_its_budget_is_not_complete_and_can_be_continued() {
    let deployment = Deployment::start(&[]);
    deployment.create("t", 20);
    for part in 0..4 {
        let event = |n: i64| {
            let value = json!({ "n": n, "rare": n % 1000 == 7, "text": "x".repeat(200) });
            json!({ "partition": n % 20, "timestamp": n, "value": value })
        };
        deployment.write("t", (part * 1000..(part + 1) * 1000).map(event));
    }
    for (order, budget) in [("newest", "maxBytes"), ("oldest", "maxBytes"), ("newest", "timeMs")] {
        let responses =
            deployment.search_all("t", json!({ "filter": "value.rare=true", "order": order, budget: 1 }));
        let mut found: Vec<i64> = responses.iter().flat_map(times).collect();
        found.sort_unstable();
        assert_eq!(found, [7, 1007, 2007, 3007], "{order} {budget}");
        assert_eq!(responses[0]["stoppedBy"], if budget == "timeMs" { "time" } else { "bytes" });
        assert_eq!(total(&responses, "searched"), 4000);
    }
    let nothing = deployment.search("t", &json!({ "filter": "absent", "maxBytes": 1 })).expect(200);
    assert_eq!((times(&nothing).len(), &nothing["complete"]), (0, &json!(false)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_that_are_deleted_during_a_search_are_counted_once() {
    let deployment = Deployment::start(&[]);
    let client =
        crate::common::client_builder().bootstrap(deployment.dev.bootstrap()).connect().await.unwrap();
    for (order, left, deleted) in [("newest", 60..90, 60), ("oldest", 60..100, 50)] {
        deployment.create(order, 1);
        deployment.write(order, (0..100).map(|n| json!({ "timestamp": n, "value": n })));
        let first = deployment.search(order, &json!({ "order": order, "max": 10 })).expect(200);
        client.admin().delete_records(&TopicPartition::new(order, 0), Some(60)).await.unwrap();
        let responses =
            deployment.search_all(order, json!({ "order": order, "max": 10, "cursor": first["cursor"] }));
        let mut found: Vec<i64> = responses.iter().flat_map(times).collect();
        found.sort_unstable();
        assert_eq!(found, left.collect::<Vec<_>>());
        assert_eq!(total(&responses, "deleted"), deleted);
        assert_eq!(total(&responses, "searched"), 90 - deleted);

        deployment.write(order, (100..130).map(|n| json!({ "timestamp": n, "value": n })));
        client.admin().delete_records(&TopicPartition::new(order, 0), Some(120)).await.unwrap();
        let later = deployment.search_all(order, json!({ "order": order, "max": 4, "since": first["ends"] }));
        assert_eq!((total(&later, "searched"), total(&later, "deleted")), (10, 20));
    }
}

#[test]
fn a_small_budget_of_bytes_does_not_multiply_what_is_read() {
    let deployment = Deployment::start(&[]);
    deployment.create("t", 2);
    let lines = format!("{}\n", "x".repeat(1000)).repeat(1600);
    for partition in ["0", "1"] {
        assert!(deployment.dev.produce(&["t", "--partition", partition], &lines).status.success());
    }
    for order in ["newest", "oldest"] {
        let request = json!({ "order": order, "max": 1000, "maxBytes": 1 << 20, "timeMs": 5000 });
        let responses = deployment.search_all("t", request);
        assert_eq!(responses.iter().flat_map(times).count(), 3200);
        assert!(total(&responses, "bytes") < 2 * 3200 * 1000, "{order}: {}", total(&responses, "bytes"));
    }
}

fn total(responses: &[Value], member: &str) -> i64 {
    responses.iter().map(|response| response[member].as_i64().expect("a number")).sum()
}

#[test]
fn large_records_among_small_ones_are_all_returned_in_responses_of_bounded_size() {
    let deployment = Deployment::start(&[]);
    deployment.create("t", 8);
    let small = |n: i64| json!({ "partition": 0, "timestamp": n, "value": 1 });
    deployment.write("t", (0..100).map(small));
    for n in 100..120 {
        let partition = if n < 112 { 0 } else { n % 8 };
        deployment
            .write("t", [json!({ "partition": partition, "timestamp": n, "value": "x".repeat(700_000) })]);
    }
    deployment.write("t", (120..200).map(small));
    let responses = deployment.search_all("t", json!({ "max": 1000, "timeMs": 5000 }));
    assert_eq!(responses.iter().flat_map(times).collect::<Vec<_>>(), (0..200).rev().collect::<Vec<_>>());
    let bytes = |response: &Value| -> usize {
        let records = response["records"].as_array().expect("records");
        records.iter().filter_map(|record| record["value"]["text"].as_str()).map(str::len).sum()
    };
    assert!(responses.iter().all(|response| bytes(response) < 3 << 20));
}

#[test]
fn a_record_keeps_its_exact_bytes() {
    let deployment = Deployment::start(&[]);
    deployment.create("t", 1);
    let text = "\u{feff}{ \"b\": 12.50, \"1\": 1e3 }";
    let headers = json!({ "h": ["a", null] });
    deployment.write(
        "t",
        [json!({ "timestamp": 5, "key": "/wA=", "keyEncoding": "base64", "value": text, "valueEncoding": "text", "headers": headers })],
    );
    assert_eq!(
        deployment.search("t", &json!({})).expect(200)["records"],
        json!([{ "partition": 0, "offset": 0, "timestamp": 5, "key": { "base64": "/wA=" }, "value": { "text": text },
                 "headers": [{ "name": "h", "value": { "text": "a" } }, { "name": "h", "value": null }] }])
    );
}

#[test]
fn a_partition_without_a_leader_is_named_and_searched_when_it_is_back() {
    let dev = Dev::start(3);
    dev.ok(&["topic", "create", "t", "--partitions", "3", "--replication", "1"]);
    let events: Value = (0..3).map(|partition| json!({ "partition": partition, "value": 1 })).collect();
    http::post(&dev.http(1), "/v1/topics/t/records", &events.to_string()).expect(200);
    let search = |request: &Value| http::post(&dev.http(1), "/v1/topics/t/search", &request.to_string());
    let node = dev.pid(3).expect("it runs");
    crate::common::signal(node, libc::SIGSTOP);
    let mut response = Value::Null;
    wait_for("the other two partitions", || {
        response = search(&json!({})).json();
        response["records"].as_array().is_some_and(|records| records.len() == 2)
    });
    crate::common::signal(node, libc::SIGCONT);
    assert_eq!(
        (&response["complete"], response["unavailable"].as_array().map(Vec::len)),
        (&json!(false), Some(1))
    );
    let rest = json!({ "cursor": response["cursor"] });
    wait_for("the third partition", || {
        let last = search(&rest).json();
        last["complete"] == true && last["records"][0]["partition"] == response["unavailable"][0]["partition"]
    });
}

/// A node with 8 MiB for large records, and a topic `t` with two partitions that compresses them.
fn site_with_little_memory() -> Deployment {
    let deployment = Deployment::start(&["--", "--http-max-decompressed-bytes", "8MiB"]);
    let configs = json!({ "max.message.bytes": "9000000", "compression.type": "lz4" });
    deployment
        .send("POST", "/v1/topics", &json!({ "name": "t", "partitions": 2, "configs": configs }))
        .expect(201);
    deployment
}

#[test]
fn a_search_does_not_wait_for_the_memory_of_its_own_records() {
    let deployment = site_with_little_memory();
    let lines = format!("{}\n", "x".repeat(2_200_000)).repeat(2);
    for partition in ["0", "1"] {
        assert!(deployment.dev.produce(&["t", "--partition", partition], &lines).status.success());
    }
    for order in ["newest", "oldest"] {
        assert_eq!(deployment.times("t", json!({ "filter": "xxx", "order": order })).len(), 4);
    }
}

#[test]
fn a_client_that_stops_reading_gives_up_the_memory_of_its_large_record() {
    const PATH: &str = "/consume?topic=t&partition=0";
    let deployment = site_with_little_memory();
    // Its JSON exceeds the buffers of a socket.
    let line = format!("{}\n", "\"".repeat(5_000_000));
    assert!(deployment.dev.produce(&["t", "--partition", "0"], &line).status.success());
    let mut stalled = std::net::TcpStream::connect(deployment.dev.http(1)).unwrap();
    write!(stalled, "GET {PATH} HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    stalled.read_exact(&mut [0]).unwrap();
    assert_eq!(deployment.get(PATH).expect(200)["nextOffset"], 1);
}
