//! Files and requests as people and programs send them: each gives the events that are in it, or a message
//! that names the cause.

use crate::common::http::{get, post, request};
use crate::common::{Cli, Gateway, SingleNode, wait_for};
use serde_json::{Value, json};
use std::fs::File;
use std::process::Output;

/// Runs `strandline produce ARGS < FILE`.
fn produce_file(cli: &Cli, args: &[&str], content: &[u8]) -> Output {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), content).expect("it is written");
    let input = File::open(file.path()).expect("it can be read");
    cli.command(&[&["produce"], args].concat()).stdin(input).output().expect("strandline runs")
}

/// Count and sum of the events of a client.
fn totals(gateway: &Gateway, client: &str) -> (Value, Value) {
    let found = get(&gateway.address, &format!("/api/aggregations?clientId={client}")).expect(200);
    let all = &found["aggregations"][0];
    (all["count"].clone(), all["sum"].clone())
}

fn wait_for_totals(gateway: &Gateway, client: &str, expected: (u64, f64)) {
    let expected = (json!(expected.0), expected.1);
    wait_for("the events to count", || {
        let (count, sum) = totals(gateway, client);
        count == expected.0 && sum.as_f64() == Some(expected.1)
    });
}

#[test]
fn a_file_of_events_is_written_as_a_whole_or_not_at_all() {
    let single = SingleNode::start(&["--auto-create-topics-enable", "true"]);
    let cli = &single.cli;
    let gateway = Gateway::start(&cli.bootstrap);
    let header = "client;type;amount;date\n";
    let written = |args: &[&str], content: &[u8]| {
        let output = produce_file(cli, args, content);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    // Excel on Windows, with decimal commas that only a later row shows.
    let excel =
        [header.as_bytes(), b"M\xfcller;buy;1.200;2024-01-15\nM\xfcller;buy;12,50;2024-01-16\n"].concat();
    written(&["ingest.events", "--encoding", "windows-1252"], &excel);
    wait_for_totals(&gateway, "M%C3%BCller", (2, 1212.5));
    // Only the second date shows that the day comes first.
    written(&["ingest.events"], b"client,amount,date\nd,1,02.01.2024\nd,2,15.01.2024\n");
    post(&gateway.address, "/api/events", "client,amount,date\nd,4,1/3/2024\nd,8,1/16/2024\n").expect(200);
    wait_for_totals(&gateway, "d&endDate=2024-01-31", (4, 15.0));
    // With both orders, only the ambiguous row is rejected.
    let mixed = "client,amount,date\nm,1,15/1/2024\nm,2,2/1/2024\nm,4,1/16/2024\n";
    cli.refuses(&["produce", "ingest.events"], mixed, 8, &["reject 1 event", "event 2: invalid_time"]);
    wait_for_totals(&gateway, "m", (2, 5.0));
    // Events over several lines, after one that has its own line.
    let json = "{\"client\":\"j\",\"amount\":1,\"ts\":1}\n{\n  \"client\": \"j\",\n  \"amount\": 2,\n  \"ts\": 2\n}\n";
    written(&["ingest.events"], json.as_bytes());
    wait_for_totals(&gateway, "j", (2, 3.0));

    let damaged = produce_file(cli, &["ingest.events"], b"{\"client\":\"k\"}\nnonsense\n");
    assert!(
        String::from_utf8_lossy(&damaged.stderr).contains("1 lines are not JSON, the first is line 2"),
        "{damaged:?}"
    );

    let end = cli.read("ingest.events").lines().count();
    let good = "G;buy;1;2024-01-15\n".repeat(3);
    for (rows, says) in [
        (&b"M\xfcller;buy;1;2024-01-15\n"[..], "--encoding windows-1252"),
        (b"G;buy;1\n", "line 5 has 3 cells"),
        (b"G;buy;1,5;2024-01-15\nG;buy;1.5;2024-01-15\n", "write all amounts in one way"),
    ] {
        let output =
            produce_file(cli, &["ingest.events"], &[header.as_bytes(), good.as_bytes(), rows].concat());
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(says), "{says}: {error}");
    }
    let workbook = produce_file(cli, &["ingest.events"], b"PK\x03\x04\x14\0\x06\0\x08\0[Content_Types].xml");
    assert!(String::from_utf8_lossy(&workbook.stderr).contains("workbook is damaged"), "{workbook:?}");
    assert_eq!(cli.read("ingest.events").lines().count(), end, "nothing of these files was written");

    // For other topics every column is known, so a title looks like a header.
    let title =
        produce_file(cli, &["sales", "--input", "events"], b"Sales,,\nclient,type,amount\nAnn,buy,12.50\n");
    assert!(String::from_utf8_lossy(&title.stderr).contains("line 2 has the value \"type\" in column 2"));
    assert_eq!(cli.read("sales"), "");
}

#[test]
fn events_that_differ_count_and_repeated_ones_do_not() {
    let single = SingleNode::start(&[]);
    let gateway = Gateway::start(&single.cli.bootstrap);
    let send = |headers: &[&str], body: &str| {
        let response = request(&gateway.address, "POST", "/api/events", headers, body).expect(200);
        (response["processed"].clone(), response["duplicates"].clone(), response)
    };
    let orders = "order_id;client;type;amount;date\n1001;X;buy;20;2024-06-01\n1002;X;buy;20;2024-06-01\n";
    for duplicates in [0, 2] {
        let found = send(&[], orders);
        assert_eq!((&found.0, &found.1), (&json!(2), &json!(duplicates)), "{}", found.2);
    }
    assert_eq!(totals(&gateway, "X"), (json!(2), json!(40)));
    // Without numbers, their other cells tell them apart.
    let found = send(&[], "place;client;type;amount;date\n1;Y;buy;20;2024-06-01\n2;Y;buy;20;2024-06-01\n");
    assert_eq!((&found.1, &found.2["hint"]), (&json!(0), &json!(null)), "{}", found.2);

    // Lines of a log, also as OpenTelemetry exports them.
    let found =
        send(&[], r#"[{"date":1767225600.5,"log":"one"},{"date":1767225600.5,"log":"two","total":"5 ms"}]"#);
    assert_eq!((found.0, found.1), (json!(2), json!(0)));
    let logs = r#"{"resourceLogs":[{"scopeLogs":[{"logRecords":[{"timeUnixNano":"1767225600000000001","body":{}},
        {"timeUnixNano":"1767225600000000002","body":{}}]}]}]}"#;
    assert_eq!(send(&[], logs).0, 2);

    // A webhook without a time that is delivered twice, and a CloudEvent in two modes.
    let hook = ["x-github-delivery: 72d3162e"];
    for duplicates in [0, 1] {
        let found = send(&hook, r#"{"action":"opened","source":"hook","amount":1}"#);
        assert_eq!(found.1, duplicates, "{}", found.2);
        assert_eq!(found.2["results"][0]["status"], "processed", "{}", found.2);
    }
    let binary = [
        "ce-specversion: 1.0",
        "ce-id: 7",
        "ce-source: shop",
        "ce-type: sale",
        "content-type: application/json",
    ];
    let structured = r#"{"specversion":"1.0","id":"7","source":"shop","type":"sale","data":{"amount":5}}"#;
    assert_eq!(send(&binary, r#"{"amount":5}"#).1, 0);
    assert_eq!(send(&["content-type: application/cloudevents+json"], structured).1, 1);
    assert_eq!(totals(&gateway, "shop"), (json!(1), json!(5)));
    // JSON in text.
    send(&[], r#"{"source":"text","payload":"{\"metric\":\"sale\",\"amount\":7}"}"#);
    assert_eq!(totals(&gateway, "text"), (json!(1), json!(7)));
}

#[test]
fn an_existing_installation_keeps_its_rules_until_it_is_told_otherwise() {
    let single = SingleNode::start(&[]);
    // As the first release made its topics.
    for topic in ["ingest.events", "ingest.rejected", "ingest.dlq"] {
        single.cli.ok(&["topic", "create", topic, "--config", "dedup.key=header:ingest-id"]);
    }
    let gateway = Gateway::start(&single.cli.bootstrap);
    let status = || get(&gateway.address, "/get_status").expect(200);
    let orders = r#"[{"id":1,"client":"a","amount":20,"ts":0},{"id":2,"client":"a","amount":20,"ts":0}]"#;
    let duplicates = || post(&gateway.address, "/api/events", orders).expect(200)["duplicates"].clone();
    assert_eq!((duplicates(), duplicates()), (json!(1), json!(2)));
    let in_text =
        post(&gateway.address, "/api/events", r#"{"source":"b","payload":"{\"amount\":7}"}"#).expect(200);
    assert!(in_text["hint"].as_str().is_some_and(|hint| hint.contains("count as 0")), "{in_text}");
    assert_eq!(status()["rulesVersion"], 1);
    let hint = status()["hint"].as_str().expect("a hint").to_owned();
    let command = hint.split('`').nth(1).expect("a command").to_owned();
    let words: Vec<&str> = command.split(' ').skip(1).collect();
    single.cli.ok(&words);
    wait_for("the gateway to use the new rules", || status()["rulesVersion"] == 4);
    assert_eq!((duplicates(), duplicates()), (json!(0), json!(2)));
    assert_eq!(totals(&gateway, "a"), (json!(3), json!(60)));
    wait_for("the other topics to follow", || {
        let rejected = get(&gateway.address, "/v1/topics/ingest.rejected").expect(200);
        rejected["configs"]["dedup.key"] == "header:ingest-id-4"
    });
}

#[test]
fn any_json_or_text_can_be_stored_as_it_is() {
    let single = SingleNode::start(&[]);
    let gateway = Gateway::start(&single.cli.bootstrap);
    single.cli.ok(&["topic", "create", "logs", "--partitions", "1"]);
    let send = |path: &str, kind: &str, body: &str| {
        request(&gateway.address, "POST", path, &[&format!("content-type: {kind}")], body)
    };
    let refused =
        send("/v1/topics/logs/records", "application/json", r#"[{"date":1,"log":"a"}]"#).expect(400);
    assert!(refused["hint"].as_str().is_some_and(|hint| hint.contains("?body=value")), "{refused}");
    let path = "/v1/topics/logs/records?body=value";
    let stored = send(path, "application/json", r#"[{"date":1,"log":"a"},{"value":2}]"#).expect(200);
    assert_eq!(stored["results"][1]["offset"], 1);
    assert_eq!(send(path, "application/json", r#"{"action":"opened"}"#).expect(200)["offset"], 2);
    send("/produce?topic=logs&body=value", "text/plain", "[12:00] one\n[12:01] two\n").expect(200);
    let expected =
        "{\"date\":1,\"log\":\"a\"}\n{\"value\":2}\n{\"action\":\"opened\"}\n[12:00] one\n[12:01] two\n";
    assert_eq!(single.cli.read("logs"), expected);
    send("/produce?topic=logs&body=lines", "text/plain", "x").expect(400);
}

#[test]
fn refused_requests_say_what_to_send_instead() {
    let single = SingleNode::start(&[]);
    let gateway = Gateway::start(&single.cli.bootstrap);
    let form = ["content-type: multipart/form-data; boundary=b"];
    let upload =
        request(&gateway.address, "POST", "/api/events", &form, "--b\r\n\r\nclient\r\na\r\n--b--\r\n");
    let problem = upload.expect(400);
    assert!(problem["hint"].as_str().is_some_and(|hint| hint.contains("--data-binary")), "{problem}");

    single.cli.ok(&["topic", "create", "t", "--partitions", "2", "--config", "max.message.bytes=2048"]);
    let events = json!([{"partition": 0, "value": "small"}, {"partition": 1, "value": "x".repeat(10_000)}]);
    let problem = post(&gateway.address, "/v1/topics/t/records", &events.to_string()).expect(413);
    assert_eq!(problem["results"][1]["problem"]["may_have_happened"], false, "{problem}");
}
