//! The ingest pipeline with real processes: the page's examples as they are written, two gateways at once, dead letters,
//! and PostgreSQL shared by gateways of which one is killed.

use crate::common::{Dev, Gateway, SingleNode, http, wait_for};
use crate::postgres;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use strandline_ingest::dead_letters::MAX_LETTERS;

const PAGE: &str = include_str!("../../docs/develop/ingest.md");

/// Returns the page's commands, each with the response that is printed below it.
fn examples() -> Vec<(String, Value)> {
    let blocks: Vec<&str> = PAGE.split("```").skip(1).step_by(2).collect();
    let pairs = blocks.windows(2).filter(|pair| pair[0].starts_with("sh\n"));
    pairs
        .map(|pair| {
            let response = pair[1].strip_prefix("json\n").expect("an answer follows each command");
            (pair[0][3..].trim().to_owned(), serde_json::from_str(response).expect("the page has JSON"))
        })
        .collect()
}

/// Runs `curl -s URL [-d BODY]` as a shell would read it, against the gateways of `dev`.
fn run(command: &str, dev: &Dev) -> http::Response {
    let mut words = Vec::new();
    let mut rest = command.strip_prefix("curl -s ").expect("every command is curl -s").trim();
    while !rest.is_empty() {
        let (word, after) = match rest.strip_prefix('\'') {
            Some(quoted) => quoted.split_once('\'').expect("quotes are closed"),
            None => rest.split_once(' ').unwrap_or((rest, "")),
        };
        words.push(word.to_owned());
        rest = after.trim_start();
    }
    let (host, path) = words[0].split_once('/').expect("a path");
    let node = match host {
        "localhost:8080" => 1,
        "localhost:8081" => 2,
        other => panic!("no gateway of dev is at {other}"),
    };
    match &words[1..] {
        [] => http::get(&dev.http(node), &format!("/{path}")),
        [flag, body] if flag == "-d" => http::post(&dev.http(node), &format!("/{path}"), body),
        other => panic!("unexpected: {other:?}"),
    }
}

/// Whether `found` has everything that is in `expected`.
fn contains(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(found), Value::Object(expected)) => {
            expected.iter().all(|(name, value)| found.get(name).is_some_and(|found| contains(found, value)))
        }
        (Value::Array(found), Value::Array(expected)) => {
            found.len() == expected.len() && found.iter().zip(expected).all(|(f, e)| contains(f, e))
        }
        _ => found == expected,
    }
}

/// Returns the result of a query. A gateway that is behind the archive refuses queries until it has caught up.
fn query(address: &str, path: &str) -> Value {
    let mut response = http::get(address, path);
    wait_for("the store to be complete", || {
        if response.status == 503 {
            response = http::get(address, path);
        }
        response.status != 503
    });
    response.expect(200)
}

fn totals(address: &str) -> Value {
    query(address, "/api/aggregations")["aggregations"][0].clone()
}

fn event(number: u32) -> String {
    json!({ "client": format!("c{}", number % 7), "metric": "m", "amount": number, "ts": 1_705_000_000 + number })
        .to_string()
}

#[test]
fn the_pages_examples_work_as_written_and_dead_letters_are_redriven() {
    let directory = crate::common::tempdir().expect("a directory");
    let config = directory.path().join("ingest.toml");
    let archive = format!(
        "[ingest]\nwait_ms = 30000\n[ingest.archive]\nlocation = {:?}",
        directory.path().join("archive")
    );
    std::fs::write(&config, archive).expect("a file");
    let dev = Dev::start_with(3, &["--", "--ingest-config", config.to_str().expect("UTF-8")]);
    let examples = examples();
    assert!(examples.len() >= 9, "{}", examples.len());
    for (command, expected) in examples {
        let mut response = run(&command, &dev);
        // Retention and other gateways follow after a moment, so a query may be repeated.
        for _ in 0..1_200 {
            if command.contains(" -d ") || contains(&response.json(), &expected) {
                break;
            }
            std::thread::sleep(Duration::from_millis(100));
            response = run(&command, &dev);
        }
        assert!([200, 202].contains(&response.status), "{command}: {response:?}");
        assert!(
            contains(&response.json(), &expected),
            "{command}:\nexpected {expected}\nfound    {}",
            response.body
        );
    }

    // Every gateway has the complete view after a while.
    for node in 1..=3 {
        wait_for("every view to have all events", || totals(&dev.http(node))["count"] == 5);
        wait_for("every view to have seen the failure", || {
            query(&dev.http(node), "/api/events?status=failed")["count"] == 1
        });
    }
    let letters = || {
        let text = dev.ok(&["--json", "dlq", "list"]);
        serde_json::from_str::<Value>(&text).expect("JSON")["letters"].as_array().expect("a list").clone()
    };
    let found = letters();
    assert_eq!(found.len(), 1, "one letter, though three views failed: {found:?}");
    assert_eq!((&found[0]["attempts"], &found[0]["redrives"]), (&json!(5), &json!(0)));
    let key = found[0]["key"].as_str().expect("a key");
    let shown: Value = serde_json::from_str(&dev.ok(&["--json", "dlq", "show", &key[..12]])).expect("JSON");
    assert_eq!(shown["event"]["original"]["payload"]["amount"], 7);
    assert!(dev.ok(&["dlq", "list"]).contains(&key[..12]));
    let (code, error) = dev.fails(&["dlq", "show", "0000"], "");
    assert!(code == 3 && error.contains("no dead letter 0000"), "{code}: {error}");

    assert!(dev.ok(&["dlq", "redrive", "--all"]).contains("redrove 1 event"));
    assert_eq!(letters(), [] as [Value; 0]);
    dev.ok(&["dlq", "redrive", key]);
    for node in 1..=3 {
        wait_for("the redriven event to count", || totals(&dev.http(node))["count"] == 6);
        assert_eq!(totals(&dev.http(node))["sum"], 1723.5);
        assert_eq!(query(&dev.http(node), "/api/events?status=failed")["count"], 0);
        // An event that was sent again has an offset in the log, but no record.
        wait_for("nothing to be left to bring in", || {
            http::get(&dev.http(node), "/get_status").expect(200)["lag"] == 0
        });
    }

    // Files as spreadsheets save them, over HTTP and from the command line.
    let table = "\u{feff}Client ID;Metric;Amount;Timestamp\r\nfile;buy;1,200.50;2024-02-01\r\n\r\nfile;buy;1;2024-02-02\r\n";
    for duplicates in [0, 2] {
        let response = http::post(&dev.http(1), "/api/events", table).expect(200);
        assert_eq!(
            (&response["processed"], &response["duplicates"]),
            (&json!(2), &json!(duplicates)),
            "{response}"
        );
    }
    dev.cli().produce_ok(
        &["ingest.events"],
        "[{\"client\":\"file\",\"amount\":2,\"ts\":0},\n{\"client\":\"file\"}]",
    );
    dev.cli().produce_ok(&["ingest.events"], "client,amount\nfile,3\nfile,3\n");
    wait_for("all events of the files to count", || {
        let sums = query(&dev.http(1), "/api/aggregations?clientId=file");
        sums["aggregations"][0]["count"] == 6 && sums["aggregations"][0]["sum"] == 1209.5
    });
    // Events with little content are no duplicates of each other.
    let response =
        http::post(&dev.http(2), "/api/events", "{\"type\":\"signup\"}\n{\"type\":\"signup\"}").expect(200);
    assert_eq!((&response["processed"], &response["duplicates"]), (&json!(2), &json!(0)), "{response}");
    assert_eq!(response["results"][0]["event"]["clientId"], "unknown");

    // Deleted topics are created again, and the totals remain.
    let is_well = |node| {
        let status = http::get(&dev.http(node), "/get_status").expect(200);
        status["status"] == "ok" && status["lag"] == 0
    };
    wait_for("all events to count", || is_well(2));
    let counted = totals(&dev.http(2))["count"].as_u64().expect("a number");
    dev.ok(&["topic", "delete", "ingest.dlq"]);
    http::post(&dev.http(1), "/api/events?simulateFailure=true", &event(1));
    dev.ok(&["topic", "delete", "ingest.events"]);
    let response = http::post(&dev.http(2), "/api/events", &event(2));
    assert!([200, 202].contains(&response.status), "{response:?}");
    for node in 1..=3 {
        wait_for("counting to continue in the new topics", || {
            totals(&dev.http(node))["count"] == counted + 1
        });
        wait_for("the status to say that all is well", || is_well(node));
    }
}

#[test]
fn all_dead_letters_are_redriven_however_many_there_are() {
    let single = SingleNode::start(&[]);
    for topic in ["ingest.dlq", "ingest.events"] {
        single.cli.ok(&["topic", "create", topic, "--partitions", "1"]);
    }
    let count = MAX_LETTERS + 5;
    let letters: String = (0..count).map(|n| format!("{n:064x}:{{}}\n")).collect();
    single.cli.produce_ok(&["ingest.dlq", "--key-separator", ":"], &letters);
    let said = single.cli.json(&["--timeout", "2m", "dlq", "redrive", "--all"]);
    let redriven = said["redriven"].as_array().expect("a list").len();
    assert_eq!((redriven, &said["more"]), (count, &json!(false)));
    assert_eq!(single.cli.json(&["--timeout", "2m", "dlq", "list"]), json!({ "letters": [], "more": false }));
    assert_eq!(single.cli.read("ingest.events").lines().count(), count);
}

#[test]
fn two_gateways_that_get_one_event_at_once_agree_which_was_the_first() {
    let dev = Dev::start(1);
    let directory = crate::common::tempdir().expect("a directory");
    let file = directory.path().join("ingest.sqlite");
    let own =
        Gateway::start_with(&dev.bootstrap(), &["--ingest-store", &format!("sqlite:{}", file.display())]);
    let send = |address: &str, number: u32| {
        let response = http::post(address, "/api/events", &event(number)).expect(200);
        response["results"][0].clone()
    };
    for number in 0..25 {
        let (one, other) = std::thread::scope(|scope| {
            let one = scope.spawn(|| send(&dev.http(1), number));
            let other = scope.spawn(|| send(&own.address, number));
            (one.join().expect("an answer"), other.join().expect("an answer"))
        });
        let duplicates = [&one, &other].map(|result| result["isDuplicate"].as_bool().expect("known"));
        assert_eq!(duplicates.iter().filter(|duplicate| **duplicate).count(), 1, "{one} {other}");
        assert_eq!(one["event"], other["event"]);
    }
    for address in [&dev.http(1), &own.address] {
        wait_for("both views to have all", || totals(address)["count"] == 25);
    }
    // Forbidden and invalid requests.
    let refused = http::post(&own.address, "/api/events?simulateFailure=true", &event(1)).expect(403);
    assert_eq!(refused["type"], "/docs#development-only");
    for (method, path, body, status) in [
        ("POST", "/api/events", "{\"client\":", 400),
        ("POST", "/api/events", "[]", 400),
        ("POST", "/api/events", "", 400),
        ("POST", "/api/events?simulate=true", "{}", 400),
        ("POST", "/register_event", "{\"client\":[\"a\"]}", 422),
        ("POST", "/register_event", "[{},{}]", 413),
        ("GET", "/api/events?status=lost", "", 400),
        ("GET", "/api/events?limit=1001", "", 400),
        ("GET", "/api/aggregations?groupBy=day", "", 400),
        ("GET", "/api/aggregations?startDate=soon", "", 400),
        ("GET", "/api/aggregations?startDate=2024-01-02&endDate=2024-01-01", "", 400),
    ] {
        let problem = http::request(&own.address, method, path, &[], body).expect(status);
        assert_eq!(problem["status"], status, "{method} {path}");
    }
    // A deleted view is rebuilt from the topics.
    assert_eq!(own.stop(), Some(0));
    remove(&file);
    let again =
        Gateway::start_with(&dev.bootstrap(), &["--ingest-store", &format!("sqlite:{}", file.display())]);
    wait_for("the view to be made again", || {
        http::get(&again.address, "/api/aggregations").status == 200 && totals(&again.address)["count"] == 25
    });
    // By default, each gateway has its own view.
    let plain = Gateway::start(&dev.bootstrap());
    wait_for("a view in a file that nobody named", || {
        http::get(&plain.address, "/api/aggregations").status == 200 && totals(&plain.address)["count"] == 25
    });
    let none = Gateway::start_with(&dev.bootstrap(), &["--ingest-store", "none"]);
    assert_eq!(http::get(&none.address, "/api/events").expect(503)["type"], "/docs#no-ingestion");
}

fn remove(file: &Path) {
    for ending in ["", "-wal", "-shm"] {
        let _ = std::fs::remove_file(format!("{}{ending}", file.display()));
    }
}

#[test]
fn gateways_share_a_postgresql_and_count_once_though_one_is_killed_and_connections_break() {
    let Some(server) = postgres::Postgres::start() else { return };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let url = runtime.block_on(server.database("events"));
    let dev = Dev::start_with(1, &["--", "--ingest-store", "none"]);
    let start =
        || Gateway::start_with(&dev.bootstrap(), &["--ingest-store", &url, "--ingest-development", "true"]);
    let mut gateways = vec![start(), start(), start()];
    let mut expected = BTreeSet::new();
    for round in 0..30u32 {
        if round == 12 {
            // Killed, not stopped: its partitions go to the others when its session ends.
            drop(gateways.pop());
        }
        if round % 4 == 1 {
            // From time to time the store breaks every connection.
            runtime.block_on(
                server.run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'events'"),
            );
        }
        // Ten events, of which some were sent before.
        let numbers = (round * 8).saturating_sub(2)..round * 8 + 8;
        expected.extend(numbers.clone());
        let body = format!("[{}]", numbers.map(event).collect::<Vec<_>>().join(","));
        let address = &gateways[round as usize % gateways.len()].address;
        let response = http::post(address, "/api/events", &body);
        assert!([200, 202].contains(&response.status), "{response:?}");
        assert_eq!(response.json()["failed"], 0, "{response:?}");
    }
    let sum: u64 = expected.iter().map(|number| u64::from(*number)).sum();
    for gateway in &gateways {
        wait_for("all events to be counted", || totals(&gateway.address)["count"] == expected.len());
        assert_eq!(totals(&gateway.address)["sum"], sum);
    }
    // A simulated failure is one letter, and one row that all see.
    let failed = http::post(&gateways[0].address, "/api/events?simulateFailure=true", &event(10_000));
    let listed = || http::get(&gateways[1].address, "/api/events?status=failed").expect(200)["count"].clone();
    if failed.status == 202 {
        // The view was behind for longer than a request waits, so the result shows later.
        wait_for("the event to be judged", || listed() == 1);
    } else {
        let failed = failed.expect(200);
        assert_eq!(failed["results"][0]["status"], "failed", "{failed}");
    }
    assert_eq!(listed(), 1);
    let letters: Value = serde_json::from_str(&dev.ok(&["--json", "dlq", "list"])).expect("JSON");
    assert_eq!(letters["letters"][0]["records"], 1);
    assert_eq!(totals(&gateways[0].address)["count"], expected.len());

    // Dropped tables are rebuilt with all events, and no gateway responds with partial totals meanwhile.
    runtime.block_on(server.run_in("events", "DROP SCHEMA strandline_ingest CASCADE"));
    for gateway in &gateways {
        wait_for("the past to be counted again", || {
            let response = http::get(&gateway.address, "/api/aggregations");
            let is_whole = response.status == 200;
            assert!(!is_whole || response.json()["aggregations"][0]["sum"] == sum, "{response:?}");
            is_whole
        });
    }
}
