//! Every feature of ingestion through backup, restore, mirror and switch.

use super::*;
use crate::common::assert_says;
use crate::ingest_archive::{set_rules, wait_until_trimmed};
use crate::ingest_webhooks::receiver::{Receiver, SECRET};
use crate::postgres::Postgres;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;

/// Queries, each with the part of its response that a copy must repeat.
const QUERIES: [(&str, &str); 12] = [
    ("/api/aggregations?groupBy=both", ""),
    ("/api/aggregations?interval=month&startDate=2024-01-01&endDate=2024-03-31", ""),
    ("/api/aggregations?tenant=acme", ""),
    ("/api/aggregations?tenant=erased", ""),
    ("/api/events", ""),
    ("/api/events?tenant=acme", ""),
    ("/api/uploads", ""),
    ("/api/dead-letters", ""),
    ("/api/rules/history", ""),
    ("/api/archive/files", ""),
    ("/api/webhooks/refusing/messages", ""),
    ("/get_status", "/counts"),
];

/// A cluster with a separate gateway.
struct Deployment {
    gateway: Gateway,
    cli: Cli,
    _cluster: Dev,
}

impl Deployment {
    fn start(file: &str, store: &str) -> Deployment {
        let cluster = Dev::start_with(1, &["--", "--ingest-store", "none"]);
        let cli = cluster.cli();
        let gateway =
            Gateway::start_with(&cli.bootstrap, &["--ingest-config", file, "--ingest-store", store]);
        Deployment { gateway, cli, _cluster: cluster }
    }

    fn get(&self, path: &str) -> Value {
        query(&self.gateway.address, path)
    }

    fn post(&self, path: &str, body: &str) -> Value {
        send(&self.gateway.address, "POST", path, body)
    }

    fn send(&self, parameters: &str, client: &str, amount: &str) -> Value {
        let event = json!({ "client": client, "metric": client, "amount": amount, "date": "2024-01-15" });
        self.post(&format!("/api/events?{parameters}"), &event.to_string())
    }

    fn set_rules(&self, rules: &str) {
        set_rules(&self.cli, rules);
        // This makes the gateway read the topic to its end.
        self.get("/api/rules");
    }

    fn responses(&self) -> BTreeMap<&'static str, Value> {
        let mut responses = BTreeMap::<_, Value>::new();
        // The list leaves these marks out if it cannot read them within half a second.
        wait_for("the marks of resubmitted events", || {
            responses =
                QUERIES.map(|(path, part)| (path, self.get(path).pointer(part).unwrap().clone())).into();
            responses["/api/events"].to_string().contains(r#""resubmitted":true"#)
        });
        responses
    }

    #[track_caller]
    fn assert_repeats(&self, original: &BTreeMap<&'static str, Value>) {
        for (path, found) in self.responses() {
            assert_eq!(found.to_string(), original[path].to_string(), "{path}");
        }
    }

    fn calls_webhooks(&self) -> bool {
        http::get(&self.gateway.address, "/metrics").body.contains("strandline_ingest_webhook_up{")
    }

    fn warns_of_archive(&self, args: &[&str]) {
        assert_says(&warnings(&self.cli, args), &["the files of the ingest archive are not copied"]);
    }
}

#[test]
fn copies_respond_like_the_original_with_sqlite() {
    copy_every_feature(&|name| format!("sqlite:{name}.db"));
}

#[test]
fn copies_respond_like_the_original_with_postgresql() {
    let Some(server) = Postgres::start() else { return };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    copy_every_feature(&|name| runtime.block_on(server.database(name)));
}

fn copy_every_feature(new_store: &dyn Fn(&str) -> String) {
    let directory = crate::common::tempdir().unwrap();
    let receiver = Receiver::start(|body| Some(if body["type"] == "event.failed" { 500 } else { 200 }));
    let file = gateway_file(directory.path(), &receiver);
    let east = Deployment::start(&file, &new_store("east"));
    archive_events(&east);
    use_other_features(&east, &receiver);
    let original = east.responses();
    assert_eq!(sum(&east.gateway.address), 1 + 2 + 4 + 8 + 16 + 32 + 64 + 128);

    let backup = directory.path().join("backup").display().to_string();
    east.warns_of_archive(&["cluster", "backup", &backup]);
    let restored = Deployment::start(&file, &new_store("restored"));
    restored.warns_of_archive(&["cluster", "restore", &backup]);
    restored.assert_repeats(&original);
    assert_continues(&restored, &receiver, "restored");
    drop(restored);

    let west = Deployment::start(&file, &new_store("west"));
    west.warns_of_archive(&["mirror", "start", "--from", &east.cli.bootstrap]);
    west.assert_repeats(&original);
    west.warns_of_archive(&["mirror", "verify"]);
    assert!(east.calls_webhooks());
    west.warns_of_archive(&["mirror", "switch", "--from", &east.cli.bootstrap]);
    west.assert_repeats(&original);
    east.assert_repeats(&original);
    // Until its gateway has noticed the switch, the old primary delivers the new one's messages too.
    wait_for("the old primary to stop its webhooks", || !east.calls_webhooks());
    assert_continues(&west, &receiver, "switched");
    wait_for("the old primary to follow", || east.get("/api/events") == west.get("/api/events"));
}

fn gateway_file(directory: &Path, receiver: &Receiver) -> String {
    let text = format!(
        "[ingest]\ndevelopment = true\npartitions = 2\nwait_ms = 30000\nretry_backoff_ms = 1\n\
         [ingest.archive]\nlocation = {:?}\n\
         [ingest.webhooks]\nallow = [{:?}]\nattempts = 1\ntimeout_ms = 120000\nsecrets.s = '{SECRET}'",
        directory.join("archive"),
        receiver.address
    );
    let path = directory.join("gateway.toml");
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// Leaves one event only in the archive, and one in both the archive and the log.
fn archive_events(deployment: &Deployment) {
    deployment.send("", "trimmed", "1");
    deployment.set_rules("[retention]\ndetails = '1s'");
    wait_until_trimmed(&deployment.cli);
    deployment.cli.ok(&[
        "group",
        "reset",
        "slow",
        "--topic",
        "ingest.events",
        "--to",
        "earliest",
        "--create",
    ]);
    deployment.send("", "archived", "2");
    wait_for("the details to expire", || deployment.get("/api/events")["count"] == 0);
    deployment.set_rules("[retention]\ndetails = 'forever'");
    deployment.cli.ok(&["ingest", "archive", "restore", "--keep", "1h"]);
    wait_for("the details to come back", || deployment.get("/api/events")["count"] == 2);
}

fn use_other_features(deployment: &Deployment, receiver: &Receiver) {
    let target = format!("url = 'http://{}/'\nsecret = 's'", receiver.address);
    produce_raw(&deployment.cli, "before", r#""amount":4,"net":1000"#);
    deployment.set_rules(&format!(
        "[rules]\namount_fields = ['net', 'amount']\n[tenants.named.acme]\n[tenants.named.erased]\n\
         [[schemas]]\nmetric = 'checked'\nschema = {{ required = ['currency'] }}\n\
         [[webhooks]]\nname = 'accepting'\non = ['rejected']\n{target}\n\
         [[webhooks]]\nname = 'refusing'\non = ['failed']\n{target}"
    ));
    produce_raw(&deployment.cli, "after", r#""amount":1000,"net":8"#);
    deployment.post("/api/events", "Date,Client,Amount\n2024-02-01,table,16\n2024-02-02,table,32\n");
    deployment.send("", "rejected", "many");
    deployment.send("", "checked", "64");
    deployment.set_rules("schemas = []");
    deployment.post("/api/events/resubmit", r#"{"all":true}"#);

    deployment.send("simulateFailure=true", "redriven", "128");
    deployment.cli.ok(&["dlq", "redrive", "--all"]);
    deployment.send("simulateFailure=true", "failed", "1000");
    deployment.send("", "typo", "1000");
    send(&deployment.gateway.address, "DELETE", "/api/events?clientId=typo", "");
    deployment.send("tenant=acme", "shop", "5");
    deployment.send("tenant=erased", "shop", "7");
    deployment.post("/api/tenants/erase", r#"{"tenant":"erased"}"#);

    wait_for("the store", || deployment.get("/get_status")["lag"] == 0);
    wait_for_deliveries(deployment, 2);
    wait_for("the refused messages", || {
        deployment.get("/api/webhooks/refusing/messages")["messages"][1].is_object()
    });
}

/// Waits until the position after this number of delivered messages is saved.
fn wait_for_deliveries(deployment: &Deployment, count: u64) {
    wait_for("the webhook's position", || {
        deployment.get("/api/webhooks")["webhooks"][0]["delivered"].as_u64() >= Some(count)
    });
}

/// Checks that a copy takes new events, and neither counts nor reports an old one again.
fn assert_continues(deployment: &Deployment, receiver: &Receiver, name: &str) {
    assert_eq!(deployment.send("", "trimmed", "1")["duplicates"], 1);
    assert_eq!(deployment.post("/api/events/resubmit", r#"{"all":true}"#)["resubmitted"], 0);
    deployment.send("", name, "many");
    produce_raw(&deployment.cli, name, r#""amount":1000,"net":256"#);
    wait_for("the new event", || sum(&deployment.gateway.address) == 511);
    wait_for("the new message", || receiver.clients().contains(name));
    wait_for_deliveries(deployment, 3);
    assert_eq!(receiver.accepted("event.rejected").len(), receiver.clients().len());
}
