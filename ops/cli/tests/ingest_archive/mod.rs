//! Archive and retention with real processes: details expire, the log is trimmed, and every store can still be deleted.

mod uploads;

use crate::common::{Cli, Gateway, SingleNode, assert_says, http, partitions, wait_for};
use crate::postgres;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

const SUMS: &str = "/api/aggregations?groupBy=both";

/// Writes the file of a gateway whose archive is the directory `name`, and returns its path.
pub fn config(directory: &Path, name: &str, format: &str) -> String {
    let path = directory.join(format!("{name}-{format}.toml"));
    let location = directory.join(name).display().to_string();
    let text = format!(
        "[ingest]\npartitions = 2\nwait_ms = 30000\ndevelopment = true\n\
         [ingest.archive]\nlocation = {location:?}\nformat = {format:?}"
    );
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// Waits until a request has this status and its response fits, and returns the response.
fn until(gateway: &Gateway, path: &str, status: u16, fits: impl Fn(&Value) -> bool) -> Value {
    let mut found = Value::Null;
    wait_for(&format!("the expected answer to {path}"), || {
        let response = http::get(&gateway.address, path);
        found = response.json();
        response.status == status && fits(&found)
    });
    found
}

/// Waits until the gateway lists this number of events of a tenant, and returns them.
fn listed(gateway: &Gateway, tenant: &str, count: usize) -> Value {
    until(gateway, &format!("/api/events?tenant={tenant}"), 200, |list| list["count"] == count)["events"]
        .take()
}

/// Checks that the first response with sums has the expected ones.
fn assert_sums(gateway: &Gateway, tenant: &str, expected: &Value) {
    assert_eq!(&until(gateway, &format!("{SUMS}&tenant={tenant}"), 200, |_| true), expected);
}

fn send(gateway: &Gateway, query: &str, body: &str) -> Value {
    let mut found = Value::Null;
    wait_for("the results of events", || {
        let response = http::post(&gateway.address, &format!("/api/events?{query}"), body);
        found = response.json();
        response.status == 200
    });
    found
}

/// Events on the days from 10 January on, one a day.
fn events(days: u32) -> String {
    let event = |day: u32| {
        let time = format!("2024-01-{}T10:00:00Z", 10 + day);
        json!({ "client": format!("c{}", day % 3), "metric": "m", "amount": format!("{day}.25"), "time": time })
    };
    Value::from_iter((0..days).map(event)).to_string()
}

pub fn set_rules(cli: &Cli, rules: &str) {
    let output =
        crate::common::run_with_input(cli.command(&["ingest", "rules", "set", "-", "--merge"]), rules);
    assert!(output.status.success(), "{output:?}");
}

fn is_empty(cli: &Cli, topic: &str) -> bool {
    partitions(cli, topic)
        .iter()
        .all(|partition| partition["log_start_offset"] == partition["high_watermark"])
}

pub fn wait_until_trimmed(cli: &Cli) {
    for topic in ["ingest.events", "ingest.rejected"] {
        wait_for("the log to be trimmed", || is_empty(cli, topic));
    }
}

#[test]
fn details_expire_sums_stay_and_events_come_back() {
    let node = SingleNode::start(&["--ingest-store", "none"]);
    let cli = &node.cli;
    let directory = node.dir.path();
    let start = |config: &str| Gateway::start_with(&cli.bootstrap, &["--ingest-config", config]);
    let lines = config(directory, "archive", "jsonl");
    let parquet = config(directory, "archive", "parquet");
    set_rules(cli, "[tenants.named.acme]");
    let one = start(&lines);
    let two = start(&parquet);
    send(&one, "", &events(12));
    send(&one, "", r#"{"client":"c0","amount":"many"}"#);
    send(&one, "tenant=acme", &events(5));
    // Another program writes an event that the store already has.
    cli.produce_ok(&["ingest.events"], &events(1));
    let before = listed(&one, "default", 13);
    let acme = listed(&two, "acme", 5);
    let sums = until(&one, SUMS, 200, |_| true);
    let acme_sums = until(&two, &format!("{SUMS}&tenant=acme"), 200, |_| true);
    assert!(
        !directory.join("archive/archive.json").exists()
            && !cli.ok(&["topic", "list"]).contains("ingest.archive")
    );

    // One tenant keeps its details, and with them the log.
    set_rules(cli, "[retention]\ndetails = '1s'\ntenants.acme = 'forever'");
    for gateway in [&one, &two] {
        listed(gateway, "default", 0);
        assert_eq!(listed(gateway, "acme", 5), acme);
        assert_sums(gateway, "default", &sums);
    }
    assert!(!is_empty(cli, "ingest.events"));

    // So does a group that has not read it.
    cli.ok(&["group", "reset", "slow", "--topic", "ingest.events", "--to", "earliest", "--create"]);
    set_rules(cli, "[retention]\ndetails = '1s'\ntenants.acme = '1s'");
    listed(&one, "acme", 0);
    until(&one, "/api/archive", 200, |status| status["reasons"].to_string().contains("the group 'slow'"));
    // And a webhook, here one that no gateway may call.
    let port = crate::common::free_ports(1);
    let webhook = format!(
        "[[webhooks]]\nname = 'late'\nurl = 'http://127.0.0.1:{port}/'\nsecret = 'none'\non = ['rejected']"
    );
    set_rules(cli, &webhook);
    until(&two, "/api/webhooks", 200, |list| list.to_string().contains("late"));
    until(&one, "/api/webhooks", 200, |list| list.to_string().contains("late"));
    cli.ok(&["group", "delete", "slow"]);
    until(&one, "/api/archive", 200, |status| status["reasons"].to_string().contains("the webhook 'late'"));
    set_rules(cli, "webhooks = []");
    wait_until_trimmed(cli);
    assert_eq!(send(&two, "", &events(12))["duplicates"], 12);
    assert_sums(&two, "default", &sums);

    // Each tenant has its own files.
    let mut after = String::new();
    let mut archived = Vec::new();
    loop {
        let page = http::get(&two.address, &format!("/api/archive/files?tenant=acme&limit=1&after={after}"));
        let page = page.expect(200);
        let file = format!("/api/archive/events?file={}", page["files"][0]["id"].as_str().unwrap());
        let body = http::get(&one.address, &format!("{file}&tenant=acme")).body;
        archived.extend(body.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
        http::get(&one.address, &format!("{file}&tenant=other")).expect(404);
        let Some(next) = page["next"].as_str() else { break };
        after = next.to_owned();
    }
    assert_eq!(archived.len(), 5);
    for event in archived {
        assert_eq!((&event["tenant"], &event["status"]), (&json!("acme"), &json!("processed")));
        assert!(events(5).contains(event["original"].as_str().unwrap()), "{event}");
    }
    let exported = cli.ok(&["ingest", "archive", "export", "--ingest-config", &lines]);
    assert_eq!(exported.matches(r#""status":"processed""#).count(), 12, "{exported}");
    assert!(cli.ok(&["ingest", "archive", "list"]).contains("ingest.rejected-"));

    // A period comes back on every gateway, and goes again.
    let path = "/api/archive/restores?tenant=acme&startDate=2024-01-11&endDate=2024-01-12&keep=1h";
    assert!([200, 202].contains(&http::post(&one.address, path, "").status));
    cli.ok(&["ingest", "archive", "restore", "--keep", "1h"]);
    for gateway in [&one, &two] {
        assert_eq!(listed(gateway, "acme", 2).as_array().unwrap()[..], acme.as_array().unwrap()[2..4]);
        assert_eq!(listed(gateway, "default", 13), before);
        assert_sums(gateway, "default", &sums);
        assert_sums(gateway, "acme", &acme_sums);
    }
    // On a busy machine, the restore may be over before the gateway has carried it out.
    wait_for("a short restore to show", || {
        cli.ok(&["ingest", "archive", "restore", "--tenant", "acme", "--keep", "4s"]);
        (0..30).any(|_| {
            std::thread::sleep(Duration::from_millis(100));
            http::get(&two.address, "/api/events?tenant=acme").json()["count"] == 5
        })
    });
    listed(&two, "acme", 2);
    cli.refuses(&["ingest", "archive", "restore", "--tenant", "nobody"], "", 3, &["no archived events"]);
    cli.refuses(&["ingest", "archive", "restore", "--keep", "forever"], "", 6, &["at most 365d"]);
    let metrics = http::get(&one.address, "/metrics").body;
    assert_says(&metrics, &["strandline_ingest_archive_up 1", "strandline_ingest_archive_records "]);
}

#[test]
fn a_new_store_has_equal_sums_or_says_why_it_has_none() {
    let node = SingleNode::start(&["--ingest-store", "none"]);
    let cli = &node.cli;
    let directory = node.dir.path();
    let start = |config: &str| Gateway::start_with(&cli.bootstrap, &["--ingest-config", config]);
    let file = config(directory, "archive", "parquet");
    let first = start(&file);
    send(&first, "", &events(9));
    set_rules(cli, "[retention]\ndetails = '1s'");
    wait_until_trimmed(cli);
    // Without its topic, the cluster learns from the files what is archived.
    let chunks = || cli.run(&["--json", "ingest", "archive", "list"]).stdout.len();
    let before = chunks();
    set_rules(cli, "[retention]\ndetails = 'forever'");
    cli.ok(&["topic", "delete", "ingest.archive"]);
    wait_for("the chunks to be found again", || chunks() == before);
    set_rules(cli, "[retention]\ndetails = '1s'");
    // An older copy of the archive has the right id, but is not written to.
    let manifests = directory.join("archive/manifests");
    let aside = directory.join("aside");
    std::fs::rename(&manifests, &aside).unwrap();
    until(&first, "/api/archive", 200, |status| status["reasons"].to_string().contains("is missing"));
    std::fs::rename(&aside, &manifests).unwrap();
    // The archive also has the events of topics that were deleted.
    cli.ok(&["topic", "delete", "ingest.events"]);
    send(&first, "", &events(15));
    wait_until_trimmed(cli);
    let sums = until(&first, SUMS, 200, |_| true);
    first.stop();

    let refuses = |gateway: &Gateway, why: &str| {
        let status = || http::get(&gateway.address, "/get_status").body;
        wait_for(why, || {
            http::get(&gateway.address, SUMS).expect(503);
            status().contains(why)
        });
    };
    refuses(&Gateway::start(&cli.bootstrap), "this gateway has no archive");
    refuses(&start(&config(directory, "elsewhere", "jsonl")), "there is no archive at");
    assert!(!directory.join("elsewhere").exists());

    let verify = ["ingest", "archive", "verify", "--ingest-config", &file];
    cli.ok(&verify);
    let data = directory.join("archive/tenant=default");
    let moved = directory.join("moved");
    std::fs::rename(&data, &moved).unwrap();
    cli.refuses(&verify, "", 1, &["the archive is damaged"]);
    let gateway = start(&file);
    refuses(&gateway, "is missing");
    std::fs::rename(&moved, &data).unwrap();
    assert_sums(&gateway, "default", &sums);
    gateway.stop();

    if let Some(server) = postgres::Postgres::start() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let url = runtime.block_on(server.database("events"));
        let flags = ["--ingest-config", &file, "--ingest-store", &url];
        let shared = [(); 2].map(|()| Gateway::start_with(&cli.bootstrap, &flags));
        for gateway in &shared {
            assert_sums(gateway, "default", &sums);
            listed(gateway, "default", 0);
        }
        cli.ok(&["ingest", "archive", "restore"]);
        listed(&shared[1], "default", 15);
        // The store is emptied while its gateways run.
        runtime.block_on(server.run_in("events", "DROP SCHEMA strandline_ingest CASCADE"));
        assert_sums(&shared[0], "default", &sums);
    }
}
