//! Walks through clap's tree and the OpenAPI document, so that new commands, options and routes are covered.

use super::words;
use crate::common::http::{get, post, request};
use crate::common::{Dev, run_with_input, wait_for};
use serde_json::Value;
use strandline_effort::is_whole;

/// A command or a route that ends in one of these words must have a dry run.
const DESTRUCTIVE: [&str; 11] = [
    "abort",
    "accept-loss",
    "delete",
    "discard",
    "erase",
    "finish",
    "promote",
    "purge",
    "rejoin",
    "reset",
    "skip",
];
/// Deletions that touch no record.
const WITHOUT_RECORDS: [&str; 5] = [
    "/v1/demo",
    "/v1/groups/{group}/consumers/{consumer}",
    "/v1/quotas",
    "/v1/roles/{role}",
    "/v1/users/{user}",
];

/// Arguments with which a command changes the cluster of [`start`]. Other commands get samples for required ones.
const ARGUMENTS: &[(&str, &str)] = &[
    ("acl remove", "--user alice"),
    ("apply", "declared.yaml --prune"),
    ("cluster restore", "backup"),
    ("cluster settings set", "log.retention.ms=1"),
    ("cluster settings unset", "log.retention.ms"),
    ("group reset", "g --topic t --to latest"),
    ("ingest rules revert", "0"),
    ("ingest rules set", "-"),
    ("queue accept", "t workers --partition 1 --offset 0"),
    ("queue delete", "workers"),
    ("queue reject", "t workers --partition 1 --offset 0"),
    ("queue redrive", "workers"),
    ("queue reset", "workers --topic t --to latest"),
    ("topic create", "new"),
];
/// Commands that fail in this cluster, which lacks their object. The tests of their subjects have successful dry runs.
const WITHOUT_OBJECT: &[&str] =
    &["cluster replace-node", "config import", "ingest webhooks", "migrate", "mirror", "queue run", "txn"];
const LETTERS: &str = "/v1/queues/t/workers/dead-letters";

/// Two nodes with a topic `t`, and one of everything that can be deleted.
fn start() -> Dev {
    let dev = Dev::start(2);
    let cli = dev.cli();
    cli.ok(&words("topic create t --partitions 2 --replication 1 --config retention.ms=30d"));
    cli.produce_ok(&["t", "--partition", "1"], "a\nb\nc\n");
    cli.ok(&words("topic create new"));
    cli.ok(&["cluster", "backup", &dev.dir.path().join("backup").display().to_string(), "--topic", "new"]);
    cli.ok(&words("topic delete new"));
    for line in [
        "group reset g --topic t --to earliest --create",
        "topic create dlq.workers --partitions 1 --config errors.deadletterqueue.group.enable=true",
        "queue create t workers",
        "queue reject t workers --partition 1 --offset 2",
        "cluster settings set log.retention.ms=30d",
        "acl add --user alice --topic other --allow read",
    ] {
        cli.ok(&words(line));
    }
    std::fs::write(dev.dir.path().join("declared.yaml"), "prefixes: '*'\ntopics: [new]").unwrap();
    post(&dev.http(1), "/subjects/t/versions", r#"{"schema":"\"long\""}"#).expect(200);
    let event = r#"{"client":"1","metric":"1","amount":1,"date":"2024-01-01"}"#;
    wait_for("an event", || post(&dev.http(1), "/api/events", event).status == 200);
    wait_for("a dead letter", || get(&dev.http(1), LETTERS).json()["letters"][0]["offset"] == 0);
    dev
}

/// Everything that the operations could change.
fn state(dev: &Dev) -> Vec<String> {
    let paths = "/v1/topics/t/configs /v1/topics/t/offsets /v1/topics/new /v1/groups/g/offsets /v1/acls /v1/users \
                 /subjects /config /mode /api/rules/history /v1/topics/ingest.events/offsets \
                 /v1/topics/ingest.rules/offsets";
    let cli = dev.cli();
    let http = dev.http(1);
    let mut state: Vec<String> = words(paths).into_iter().map(|path| get(&http, path).body).collect();
    let mut add = |list: &Value, member: &str| state.extend(items(list).map(|item| item[member].to_string()));
    add(&get(&http, "/v1/topics/t").json()["partitions"], "replicas");
    add(&get(&http, "/v1/queues/t/workers").json()["partitions"], "startOffset");
    add(&get(&http, LETTERS).json()["letters"], "offset");
    add(&cli.json(&words("cluster settings list")), "value");
    let status = cli.json(&words("cluster status"));
    add(&status["brokers"], "draining");
    add(&status["brokers"], "cordoned");
    state
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Writes an argument with a value that suits its placeholder. Addresses are those of the test's cluster.
fn sample(dev: &Dev, argument: &Value) -> String {
    let value = argument["value"].as_str().map(|placeholder| match placeholder {
        "NAME" | "TOPIC" | "TOPIC[:PARTITION]" | "SUBJECT" => "t".to_owned(),
        "TOPIC:PARTITION" => "t:1".to_owned(),
        "GROUP" => "g".to_owned(),
        "KEY" => "retention.ms".to_owned(),
        "KEY=VALUE" => "retention.ms=1".to_owned(),
        "R" | "NODE" => "2".to_owned(),
        "FILE" | "DIR" | "PATH" => dev.dir.path().join("sample").display().to_string(),
        address if address.contains("HOST") => format!("127.0.0.1:{}", dev.grpc_port),
        address if address.contains("URL") => format!("http://{}", dev.http(1)),
        _ => "1".to_owned(),
    });
    let flag = argument["flag"].as_str().map(|flag| format!("--{flag}"));
    flag.into_iter().chain(value).collect::<Vec<_>>().join("=")
}

#[test]
fn no_dry_run_changes_the_cluster_with_any_other_option() {
    let dev = start();
    let mut faults = walk_commands(&dev);
    faults.extend(walk_routes(&dev));
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    let before = state(&dev);
    dev.ok(&words("topic purge t"));
    assert_ne!(state(&dev), before, "the comparison sees a real change");
}

fn walk_commands(dev: &Dev) -> Vec<String> {
    let commands = dev.cli().json(&["config", "commands"]);
    let before = state(dev);
    let mut faults = Vec::new();
    let is_dry_run = |it: &Value| it["flag"] == "dry-run" || it["aliases"][0] == "dry-run";
    for command in items(&commands) {
        let name = command["name"].as_str().unwrap();
        let arguments = || items(&command["arguments"]);
        if !arguments().any(is_dry_run) {
            faults.extend(
                DESTRUCTIVE.iter().any(|word| name.ends_with(word)).then(|| format!("{name} has no dry run")),
            );
            continue;
        }
        let base = match ARGUMENTS.iter().find(|(of, _)| *of == name) {
            Some((_, given)) => (*given).to_owned(),
            None => arguments().filter(|it| it["required"] == true).map(|it| sample(dev, it) + " ").collect(),
        };
        let options =
            arguments().filter(|it| it["required"] == false && !is_dry_run(it)).map(|it| sample(dev, it));
        let is_excused = WITHOUT_OBJECT.iter().any(|prefix| name.starts_with(prefix));
        let mut has_run = is_excused;
        let mut refusal = String::new();
        for (number, option) in std::iter::once(String::new()).chain(options).enumerate() {
            // Without its object a command fails, often only at the timeout.
            if is_excused && number > 0 && !is_whole() {
                break;
            }
            let limit = if is_excused { "--timeout 1s" } else { "" };
            let mut process = dev.command(&words(&format!("{name} {base} {option} --dry-run {limit}")));
            process.current_dir(dev.dir.path());
            let output = run_with_input(process, "[rules]\ndecimal_comma = true\n");
            has_run |= output.status.success();
            if number == 0 {
                refusal = String::from_utf8_lossy(&output.stderr).into_owned();
            }
        }
        assert_eq!(state(dev), before, "after the dry runs of {name}");
        faults.extend((!has_run).then(|| format!("{name} never succeeded; add it to ARGUMENTS: {refusal}")));
    }
    faults
}

fn walk_routes(dev: &Dev) -> Vec<String> {
    let http = dev.http(1);
    let before = state(dev);
    let mut faults = Vec::new();
    let api = get(&http, "/openapi.json").json();
    for (route, operations) in api["paths"].as_object().unwrap() {
        let parts = route.split('/').map(|part| match part {
            "{topic}" | "{subject}" => "t",
            "{group}" if route.starts_with("/v1/queues") => "workers",
            "{group}" => "g",
            "{partition}" | "{offset}" if route.contains("/dead-letters/") => "0",
            _ if part.starts_with('{') => "1",
            _ => part,
        });
        let path = parts.collect::<Vec<_>>().join("/");
        for (method, operation) in
            operations.as_object().unwrap().iter().filter(|(method, _)| *method != "get")
        {
            let body = match route.rsplit('/').next().unwrap() {
                _ if operation["requestBody"].is_null() => "",
                "configs" => r#"{"set":{"retention.ms":"1"}}"#,
                "reset" => r#"{"topic":"t","to":"latest"}"#,
                "offsets" => r#"{"offsets":[{"topic":"t","partition":1,"offset":3}]}"#,
                "settle" => r#"{"partition":1,"offset":0,"action":"accept"}"#,
                "erase" => r#"{"tenant":"default"}"#,
                _ => r#"{"value":1}"#,
            };
            let send = |query: &str, body: &str| {
                request(&http, &method.to_uppercase(), &format!("{path}?{query}"), &[], body)
            };
            let mut check = |holds: bool, what: &str| {
                faults.extend((!holds).then(|| format!("{method} {route}: {what}")))
            };
            let parameters: Vec<&Value> =
                items(&operation["parameters"]).filter(|it| it["in"] == "query").collect();
            for query in
                ["dry_run=true", "dry-run", "DryRun=1", "validateOnly=true", "dryRun", "dryRun=maybe"]
            {
                check(matches!(send(query, body).status, 400 | 404), query);
            }
            if !parameters.iter().any(|it| it["name"] == "dryRun") {
                check(send("dryRun=true", body).body.contains("nothing was done"), "ignores dryRun");
                let is_own = route.starts_with("/v1/") || route.starts_with("/api/");
                let deletes = method == "delete" || DESTRUCTIVE.iter().any(|word| route.ends_with(word));
                check(!(is_own && deletes) || WITHOUT_RECORDS.contains(&route.as_str()), "has no dry run");
                continue;
            }
            // This cluster has no webhook. Their own tests have successful dry runs.
            let mut has_run = route.starts_with("/api/webhooks");
            for parameter in parameters {
                let is_flag = parameter["schema"]["type"].to_string().contains("boolean");
                let other = match parameter["name"].as_str().unwrap() {
                    "dryRun" => String::new(),
                    name => format!("&{name}={}", if is_flag { "true" } else { "1" }),
                };
                has_run |= send(&format!("dryRun=true{other}"), body).body.contains(r#""dryRun":true"#);
            }
            check(has_run, "no dry run succeeded");
            check(send("dryRnu=true", body).status == 400, "ignores an unknown parameter");
            if body.is_empty() {
                check(send("", r#"{"dryRun":true}"#).status == 400, "ignores a body");
            }
            assert_eq!(state(dev), before, "after the dry runs of {method} {route}");
        }
    }
    assert_eq!(state(dev), before, "after the refused requests");
    faults
}
