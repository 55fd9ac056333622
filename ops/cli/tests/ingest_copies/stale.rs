//! Stores that were built with other rules than the cluster has.

use super::unfinished::{assert_refuses, original};
use super::*;
use crate::common::{assert_says, client_builder, installed, tempdir};
use crate::ingest_archive::{set_rules, wait_until_trimmed};
use crate::ingest_webhooks::receiver::{Receiver, SECRET};
use crate::postgres::Postgres;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use std::collections::VecDeque;
use std::process::Command;
use strandline_client::{ConsumerRecord, OffsetSpec, ReadOptions, Record, TopicPartition};
use tokio::runtime::Runtime;

const EVENTS: &str = "ingest.events";
const RULES: &str = "ingest.rules";

/// A cluster without a store of its own, whose events have two partitions.
fn bare_cluster() -> Dev {
    let cluster = Dev::start_with(1, &["--", "--ingest-store", "none"]);
    cluster.ok(&["topic", "create", EVENTS, "--partitions", "2"]);
    cluster.ok(&["topic", "create", RULES, "--partitions", "1"]);
    cluster
}

fn wait_until_read(address: &str) {
    wait_for("the store to read the log", || {
        let status = query(address, "/get_status");
        status["lag"] == 0 && status["store"]["state"] == "open"
    });
}

/// Uses a cluster, and returns the records of its rules and of each partition of its events.
fn recorded_logs(runtime: &Runtime) -> Vec<VecDeque<ConsumerRecord>> {
    let cluster = bare_cluster();
    let cli = cluster.cli();
    let gateway = Gateway::start(&cli.bootstrap);
    send(&gateway.address, "POST", "/api/events", r#"{"client":"http","amount":7,"date":"2024-03-01"}"#);
    let changes = [
        "[rules]\namount_fields = ['net', 'amount']",
        "[tenants]\nfield = 'org'\n[tenants.named.acme]",
        "[rules]\namount_fields = ['gross', 'amount']",
    ];
    for round in 0..=changes.len() {
        let mut rows = String::new();
        for (at, org) in ["default", "acme"].into_iter().cycle().take(6).enumerate() {
            let id = format!("{round}-{at}");
            let client = format!("c{}", at % 3);
            let date = format!("2024-03-0{}T00:00:0{at}Z", round + 1);
            let row = json!({ "id": id, "client": client, "org": org, "date": date, "amount": 1, "net": 10, "gross": 100 });
            rows.push_str(&format!("{row}\n"));
        }
        cli.produce_ok(&[EVENTS, "--input", "lines", "--partition", &(round % 2).to_string()], &rows);
        wait_until_read(&gateway.address);
        match round {
            1 => _ = send(&gateway.address, "DELETE", "/api/events?clientId=c1", ""),
            2 => _ = send(&gateway.address, "POST", "/api/tenants/erase", r#"{"tenant":"acme"}"#),
            _ => {}
        }
        if let Some(change) = changes.get(round) {
            set_rules(&cli, change);
        }
    }
    runtime.block_on(async {
        let client = client_builder().bootstrap(cluster.bootstrap()).build().unwrap();
        let mut logs = Vec::new();
        for (topic, partition) in [(RULES, 0), (EVENTS, 0), (EVENTS, 1)] {
            let partition = TopicPartition::new(topic, partition);
            let page = client.read(&partition, OffsetSpec::Earliest, ReadOptions::default()).await.unwrap();
            assert_eq!(page.records.len() as i64, page.high_watermark);
            logs.push(page.records.into_iter().collect());
        }
        logs
    })
}

/// Appends copies of records, as a restore or a link does.
async fn append(cluster: &Dev, records: Vec<ConsumerRecord>) {
    let client = client_builder().bootstrap(cluster.bootstrap()).build().unwrap();
    let producer = client.producer().build().unwrap();
    let mut sent = Vec::new();
    for record in records {
        let mut copy = Record::to(record.topic).partition(record.partition).timestamp_ms(record.timestamp_ms);
        if let Some(key) = record.key {
            copy = copy.key(key);
        }
        copy = copy.value(record.value.unwrap());
        copy = record.headers.into_iter().fold(copy, Record::with_header);
        sent.push(producer.send(copy).await.unwrap());
    }
    for delivery in sent {
        delivery.await.unwrap();
    }
}

/// The responses in which equal stores agree.
fn responses(address: &str) -> Vec<Value> {
    let paths = ["/api/aggregations?groupBy=both", "/api/aggregations?tenant=acme", "/api/events"];
    let mut responses = Vec::from(paths.map(|path| query(address, path)));
    responses.push(query(address, "/get_status")["contents"].take());
    responses
}

/// Fills the topics in a random order while `count` gateways share a store, and restarts them at random.
fn fill_in_any_order(runtime: &Runtime, count: usize, new_store: &dyn Fn(&str) -> String) {
    let recorded = recorded_logs(runtime);
    for seed in 0..strandline_effort::quick_or_whole(1, 12) {
        println!("seed {seed}");
        let mut rng = StdRng::seed_from_u64(seed);
        let cluster = bare_cluster();
        let start = |store: &str| Gateway::start_with(&cluster.bootstrap(), &["--ingest-store", store]);
        let store = new_store(&format!("used{seed}"));
        let mut gateways: Vec<Gateway> = (0..count).map(|_| start(&store)).collect();
        let mut logs = recorded.clone();
        while !logs.is_empty() {
            let stops = rng.random_bool(0.25);
            if stops {
                assert_eq!(gateways.remove(rng.random_range(0..count)).stop(), Some(0));
            }
            let at = rng.random_range(0..logs.len());
            let length = rng.random_range(1..=6).min(logs[at].len());
            runtime.block_on(append(&cluster, logs[at].drain(..length).collect()));
            logs.retain(|log| !log.is_empty());
            if stops {
                gateways.push(start(&store));
            }
            if rng.random_bool(0.75) {
                wait_until_read(&gateways[0].address);
            }
        }
        // A second shared store would compete for the partitions in the consumer group.
        let new = Gateway::start(&cluster.bootstrap());
        wait_until_read(&new.address);
        let mut shown = Vec::new();
        for gateway in &gateways {
            wait_for("the store to equal a new one", || {
                let found = responses(&gateway.address);
                let expected = responses(&new.address);
                if found != expected && found != shown {
                    println!("the store has {}, a new one {}", found[0], expected[0]);
                    shown = found.clone();
                }
                found == expected
            });
        }
        wait_for("the digest", || query(&new.address, "/get_status")["contents"]["digest"].is_string());
    }
}

#[test]
fn after_any_order_of_arrival_a_store_equals_a_new_one_with_sqlite() {
    let directory = tempdir().unwrap();
    let new_store = |name: &str| format!("sqlite:{}", directory.path().join(name).display());
    fill_in_any_order(&Runtime::new().unwrap(), 1, &new_store);
}

#[test]
fn after_any_order_of_arrival_a_store_equals_a_new_one_with_postgresql() {
    let Some(server) = Postgres::start() else { return };
    let runtime = Runtime::new().unwrap();
    fill_in_any_order(&runtime, 2, &|name| runtime.block_on(server.database(name)));
}

/// Writes a revision that counts `gross` from the first record on, as if it had arrived after its events.
fn append_late_rules(cli: &Cli, number: u64, webhooks: &[Value]) {
    append_rules(cli, number, webhooks, &[]);
}

/// Writes a revision that counts `gross` from these offsets on.
pub(super) fn append_rules(cli: &Cli, number: u64, webhooks: &[Value], offsets: &[i64]) {
    let document = json!({ "rules": { "amount_fields": ["gross", "amount"] }, "webhooks": webhooks });
    let revision =
        json!({ "number": number, "author": "a", "comment": "", "time_ms": 1, "document": document });
    let start =
        json!({ "revision": number, "topic_id": vec![0; 16], "time_ms": i64::MAX, "offsets": offsets });
    let records = [
        json!({ "strandline_rules": 1, "revision": revision }),
        json!({ "strandline_rules": 1, "start": start }),
    ];
    cli.produce_ok(&[RULES, "--input", "lines"], &format!("{}\n{}\n", records[0], records[1]));
}

#[test]
fn a_store_whose_records_are_lost_survives_new_rules_and_is_never_emptied() {
    let cluster = original();
    let address = cluster.http(1);
    cluster.ok(&["topic", "purge", EVENTS]);
    set_rules(&cluster.cli(), "[rules]\namount_fields = ['price', 'amount']");
    produce_raw(&cluster.cli(), "second", r#""price":100"#);
    wait_for("the second event", || sum(&address) == 110);
    let cluster = cluster.restart_with(1);
    assert_eq!(sum(&cluster.http(1)), 110);

    let backup = cluster.dir.path().join("backup").display().to_string();
    cluster.ok(&["cluster", "backup", &backup, "--topic", RULES]);
    append_late_rules(&cluster.cli(), 3, &[]);
    let why = "neither the log nor the archive has all its records";
    wait_for(why, || query(&cluster.http(1), "/get_status")["store"].to_string().contains(why));
    let cluster = cluster.restart_with(1);
    assert_refuses(&cluster.http(1), why);

    cluster.ok(&["topic", "create", "ingest.restoring"]);
    cluster.ok(&["topic", "delete", RULES]);
    wait_for("the rules to go", || query(&cluster.http(1), "/get_status")["rules"]["revision"] == 0);
    cluster.ok(&["cluster", "restore", &backup]);
    cluster.ok(&["topic", "delete", "ingest.restoring"]);
    assert_eq!(sum(&cluster.http(1)), 110);
}

#[test]
fn a_rebuild_reads_the_archive_and_repeats_neither_letters_nor_messages() {
    let cluster = bare_cluster();
    let cli = cluster.cli();
    let receiver = Receiver::start(|_| Some(200));
    let archive = cluster.dir.path().join("archive");
    let file = cluster.dir.path().join("gateway.toml").display().to_string();
    let config = format!(
        "[ingest]\ndevelopment = true\nwait_ms = 30000\nretry_backoff_ms = 1\n[ingest.archive]\nlocation = {archive:?}\n\
         [ingest.webhooks]\nallow = [{:?}]\ntimeout_ms = 120000\nsecrets.s = '{SECRET}'",
        receiver.address
    );
    std::fs::write(&file, config).unwrap();
    let store = format!("sqlite:{}", cluster.dir.path().join("store").display());
    let start = || Gateway::start_with(&cli.bootstrap, &["--ingest-config", &file, "--ingest-store", &store]);
    let gateway = start();
    produce_raw(&cli, "archived", r#""amount":1,"gross":100"#);
    wait_until_read(&gateway.address);
    set_rules(&cli, "[retention]\ndetails = '1s'");
    wait_until_trimmed(&cli);
    let url = format!("http://{}/", receiver.address);
    let webhooks = [json!({ "name": "w", "on": ["failed", "rejected"], "url": url, "secret": "s" })];
    set_rules(&cli, &json!({ "retention": { "details": "forever" }, "webhooks": webhooks }).to_string());
    query(&gateway.address, "/api/rules");
    send(&gateway.address, "POST", "/api/events?simulateFailure=true", r#"{"client":"failed","amount":5}"#);
    let delivered =
        |gateway: &Gateway| query(&gateway.address, "/api/webhooks")["webhooks"][0]["delivered"].take();
    wait_for("the message", || delivered(&gateway) == 1);
    assert_eq!(gateway.stop(), Some(0));

    append_late_rules(&cli, 3, &webhooks);
    let moved = archive.with_extension("moved");
    std::fs::rename(&archive, &moved).unwrap();
    let gateway = start();
    assert_refuses(&gateway.address, "cannot be rebuilt yet");
    assert_eq!(gateway.stop(), Some(0));
    let _ = std::fs::remove_dir_all(&archive);
    std::fs::rename(&moved, &archive).unwrap();
    let gateway = start();
    assert_eq!(sum(&gateway.address), 100);
    assert_eq!(query(&gateway.address, "/get_status")["counts"]["failed"], 1);
    assert_says(&http::get(&gateway.address, "/metrics").body, &["strandline_ingest_dead_letters_total 0"]);
    produce_raw(&cli, "rejected", r#""gross":"many""#);
    wait_for("the next message", || delivered(&gateway).as_u64() >= Some(2));
    assert_eq!(receiver.accepted("event.failed").len(), 1);
}

#[test]
fn a_rejoin_undoes_the_rules_and_removals_that_it_cuts() {
    let east = original();
    let west = Dev::start(1);
    west.ok(&["mirror", "start", "--from", &east.bootstrap()]);
    assert_eq!(sum(&west.http(1)), 10);
    west.ok(&["mirror", "promote", "--yes"]);
    set_rules(&east.cli(), "[rules]\namount_fields = ['amount']");
    send(&east.http(1), "DELETE", "/api/events?clientId=raw", "");
    // The new primary has more records at the same offsets of the rules.
    set_rules(&west.cli(), "[rules]\namount_fields = ['price', 'amount']");
    set_rules(&west.cli(), "[rules]\namount_fields = ['gross', 'amount']");
    produce_raw(&west.cli(), "second", r#""amount":1,"gross":100"#);
    east.ok(&["mirror", "rejoin", "--from", &west.bootstrap()]);
    wait_for("the sum of the new primary", || sum(&east.http(1)) == 110);
    wait_for("equal stores", || {
        let [old, new] =
            [&east, &west].map(|cluster| query(&cluster.http(1), "/get_status")["contents"].take());
        old["total"] == "110" && old == new
    });
}

#[test]
fn the_first_import_of_a_file_leaves_the_sums_of_a_running_cluster() {
    let cluster = Dev::start(1);
    produce_raw(&cluster.cli(), "first", r#""amount":1,"net":10"#);
    wait_for("the first event", || sum(&cluster.http(1)) == 1);
    let file = cluster.dir.path().join("gateway.toml").display().to_string();
    std::fs::write(&file, "[ingest.rules]\namount_fields = ['net', 'amount']").unwrap();
    let _gateway = Gateway::start_with(&cluster.bootstrap(), &["--ingest-config", &file]);
    wait_for("the import", || query(&cluster.http(1), "/get_status")["rules"]["revision"] == 1);
    // A store compares its rules before it opens.
    let cluster = cluster.restart_with(1);
    assert_eq!(sum(&cluster.http(1)), 1);
}

#[test]
fn the_loss_of_the_rules_changes_no_sum_and_brings_no_erased_event_back() {
    let cluster = bare_cluster();
    let cli = cluster.cli();
    let store = format!("sqlite:{}", cluster.dir.path().join("store").display());
    let start = || Gateway::start_with(&cli.bootstrap, &["--ingest-store", &store]);
    let rules = "[rules]\namount_fields = ['net', 'amount']";
    set_rules(&cli, rules);
    let gateway = start();
    produce_raw(&cli, "erased", r#""amount":1000,"net":1000"#);
    wait_for("the first event", || sum(&gateway.address) == 1000);
    send(&gateway.address, "POST", "/api/tenants/erase", r#"{"tenant":"default"}"#);
    produce_raw(&cli, "kept", r#""amount":1,"net":10"#);
    wait_for("the second event", || sum(&gateway.address) == 10);
    assert_eq!(gateway.stop(), Some(0));

    cluster.ok(&["topic", "delete", RULES]);
    assert_eq!(sum(&start().address), 10);
    set_rules(&cli, rules);
    assert_eq!(sum(&start().address), 10);
}

/// Waits until the store of node 1 is closed for good, and runs the statements that its error recommends.
fn keep_sums(cluster: &Dev) {
    let mut statements = None;
    wait_for("the remedy", || {
        let status = query(&cluster.http(1), "/get_status");
        let error = status["store"]["error"].as_str().unwrap_or_default();
        statements = error.split_once("in its database: ").map(|(_, statements)| statements.to_owned());
        statements.is_some()
    });
    let file = cluster.data_dir().join("node-1/ingest.sqlite");
    let ran = Command::new("sqlite3").arg(file).arg(".timeout 60000").args(statements).output().unwrap();
    assert!(ran.status.success(), "{ran:?}");
}

#[test]
fn a_store_that_cannot_undo_a_cut_removal_opens_after_the_remedy_in_its_error() {
    if !installed(&["sqlite3"]) {
        return;
    }
    let east = original();
    send(&east.http(1), "POST", "/api/events", r#"{"client":"typo","amount":5,"date":"2024-03-01"}"#);
    let west = Dev::start(1);
    west.ok(&["mirror", "start", "--from", &east.bootstrap()]);
    assert_eq!(sum(&west.http(1)), 15);
    west.ok(&["mirror", "promote", "--yes"]);
    east.ok(&["topic", "purge", EVENTS]);
    send(&east.http(1), "DELETE", "/api/events?clientId=typo", "");
    east.ok(&["mirror", "rejoin", "--from", &west.bootstrap()]);
    keep_sums(&east);
    assert_eq!(sum(&east.http(1)), 10);
}

/// `released/ingest/make` has written the data.
#[test]
fn a_released_store_with_a_trimmed_log_keeps_its_sums() {
    if !installed(&["tar", "gzip", "sqlite3"]) {
        return;
    }
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/ingest/e06956c7.tar.gz");
    let directory = tempdir().unwrap();
    let unpacked = Command::new("tar").args(["-xzf", archive, "-C"]).arg(directory.path()).status();
    assert!(unpacked.unwrap().success());
    let cluster = Dev::start_on(directory, 1, &[]);
    assert_eq!(sum(&cluster.http(1)), 11);
    set_rules(&cluster.cli(), "[rules]\namount_fields = ['price', 'amount']");
    produce_raw(&cluster.cli(), "third", r#""price":100"#);
    wait_for("the new event", || sum(&cluster.http(1)) == 111);
    let cluster = cluster.restart_with(1);
    assert_eq!(sum(&cluster.http(1)), 111);

    append_late_rules(&cluster.cli(), 3, &[]);
    keep_sums(&cluster);
    assert_eq!(sum(&cluster.http(1)), 111);
}
