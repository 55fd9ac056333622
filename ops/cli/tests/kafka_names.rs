//! Kafka's names and values in a node's configuration, and messages that must say what the user has given.

use crate::common::{BIN, SingleNode, assert_says, wait_for};
use crate::secure::certificate_flags;
use serde_json::Value;
use std::collections::BTreeMap;
use std::process::Command;

const WEEK: &str = "604800000";

/// Runs `config check` with a file, variables and flags. Returns the values, or the message.
fn check(file: &str, env: &[(&str, &str)], flags: &str) -> Result<BTreeMap<String, String>, String> {
    let directory = crate::common::tempdir().unwrap();
    let path = directory.path().join("node.toml");
    std::fs::write(&path, format!("broker.id = 1\nlog.dir = \"d\"\n{file}")).unwrap();
    let mut command = Command::new(BIN);
    command.args(["--json", "config", "check", "--config"]).arg(&path).args(flags.split_whitespace());
    let output = command.envs(env.iter().copied()).output().unwrap();
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).replace("\\\"", "\""));
    }
    let keys: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    Ok(keys.iter().map(|key| (text(&key["name"]), text(&key["value"]))).collect())
}

#[test]
fn kafkas_names_have_their_units_in_the_file_in_variables_and_in_flags() {
    for (name, value, key, expected) in [
        ("log.retention.hours", "48", "log.retention.ms", "172800000"),
        ("log.retention.hours", "-1", "log.retention.ms", "-1"),
        ("log.retention.minutes", "90", "log.retention.ms", "5400000"),
        ("log.retention.bytes", "-2", "log.retention.bytes", "-1"),
        ("log.roll.hours", "24", "log.roll.ms", "86400000"),
        ("broker.id", "7", "node.id", "7"),
        ("log.dirs", "/srv/a,", "data.dir", "/srv/a"),
        ("max.connections.per.ip", "2147483647", "connections.max.per.ip", "1000000"),
        ("socket.request.max.bytes", "2000000", "kafka.max.request.bytes", "2000000"),
        ("controller.quorum.voters", "1@a:9093,2@b:9093", "form.cluster", "1=a:9093,2=b:9093"),
        ("authorizer.class.name", "kafka.security.authorizer.AclAuthorizer", "authorizer.enable", "true"),
        ("connections.max.idle.ms", "-1", "connections.max.idle.ms", "315360000000"),
        ("auto.create.topics.enable", "TRUE", "auto.create.topics.enable", "true"),
    ] {
        let variable = format!("STRANDLINE_{}", name.to_uppercase().replace('.', "_"));
        let mut results = vec![
            check("", &[(&variable, value)], ""),
            check("", &[(&variable, &format!("\"{value}\"\r"))], ""),
            check("", &[], &format!("--{} {value}", name.replace('.', "-"))),
        ];
        results.extend((name != "broker.id").then(|| check(&format!("{name} = \"{value}\""), &[], "")));
        for result in results {
            assert_eq!(result.unwrap()[key], expected, "{name}={value}");
        }
    }
}

#[test]
fn the_finer_unit_counts_within_a_source_and_the_last_flag_wins() {
    let retention = |file, env, flags| check(file, env, flags).unwrap()["log.retention.ms"].clone();
    assert_eq!(retention("log.retention.ms = 5\nlog.retention.hours = 1", &[], ""), "5");
    assert_eq!(retention("log.retention.hours = 1\nlog.retention.minutes = 2", &[], ""), "120000");
    assert_eq!(retention("", &[], "--log-retention-ms 5 --log-retention-hours 1"), "5");
    assert_eq!(retention("log.retention.ms = 5", &[("STRANDLINE_LOG_RETENTION_HOURS", "168")], ""), WEEK);
    assert_eq!(retention("", &[], "--log-retention-ms 5 --log-retention-ms=6"), "6");
    assert_eq!(check("", &[], "--broker-id 2 --node-id 3 --broker-id 4").unwrap()["node.id"], "4");
    assert_eq!(check("", &[], "--broker-id 2 --node-id 3").unwrap()["node.id"], "3");
    assert_eq!(check("", &[], "--broker-id -1").unwrap()["node.id"], "1");
}

#[test]
fn a_value_that_cannot_mean_the_same_is_refused_with_the_cause() {
    for (file, says) in [
        ("node.id = 2", "node.id and broker.id are the same key"),
        ("log.dirs = \"/a,/b\"", "2 directories"),
        ("log.retention.hours = 0", "log.retention.hours: 0 is too small"),
        ("log.retention.hours = 1.5", "not a whole number"),
        ("log.retention.hours = 9999999999999", "too large"),
        ("authorizer.class.name = \"com.example.Own\"", "cannot load Java classes"),
        ("log.cleanup.policy = \"compact\"", "set cleanup.policy on each topic"),
        ("max.connections = 9\nmax.connections.per.ip = 5", "TOML needs quotes"),
        ("log.dirs=/var/lib/kafka", "strandline config import"),
    ] {
        assert_says(&check(file, &[], "").unwrap_err(), &[says]);
    }
}

#[test]
fn advice_keeps_the_meaning_when_it_is_followed() {
    let advised =
        |message: String| message.split("write `").nth(1).unwrap().split('`').next().unwrap().to_owned();
    for line in ["log.retention.days = 7", "log.retention.seconds = 604800", "retention.ms = 604800000"] {
        let line = advised(check(line, &[], "").unwrap_err());
        assert_eq!(check(&line, &[], "").unwrap()["log.retention.ms"], WEEK, "{line}");
    }
    assert_eq!(advised(check("", &[], "--log-retention-days 7").unwrap_err()), "--log-retention-ms 7d");
    let variable = [("STRANDLINE_LOG_ROLL_DAYS", "2")];
    assert_eq!(advised(check("", &variable, "").unwrap_err()), "STRANDLINE_LOG_ROLL_MS=2d");
    for name in [
        "log.retention.mb",
        "log.retention.s",
        "log.retention",
        "offsets.retention.ms",
        "log.local.retention.ms",
    ] {
        let message = check(&format!("\"{name}\" = 100"), &[], "").unwrap_err();
        assert!(!message.contains("did you mean"), "{message}");
    }
    assert_says(&check("log.retension.hours = 1", &[], "").unwrap_err(), &["`log.retention.hours`?"]);
}

#[test]
fn a_large_batch_needs_no_larger_journal() {
    check("", &[], "--message-max-bytes 52428800").unwrap();
}

#[test]
fn a_mount_point_needs_no_repair_and_other_entries_are_named() {
    let mut node = SingleNode::start(&[]);
    node.stop();
    for name in ["lost+found", "stray"] {
        std::fs::create_dir_all(node.flags.dir.join("logs").join(name)).unwrap();
    }
    node.start_again();
    let log = || std::fs::read_to_string(node.flags.dir.with_extension("log")).unwrap();
    wait_for("the warning", || log().contains("stray"));
    assert!(!log().contains("repair") && !log().contains("lost+found"), "{}", log());
}

#[test]
fn whoami_names_the_user_of_a_certificate_before_logins_are_required() {
    let directory = crate::common::tempdir().unwrap();
    let mut flags = certificate_flags(directory.path());
    flags.extend(
        ["--tls-listeners=grpc", "--tls-optional-listeners=grpc", "--tls-client-auth=requested"]
            .map(String::from),
    );
    let node = SingleNode::start(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    let file = |name: &str| directory.path().join(name).display().to_string();
    node.cli.ok(&["cert", "client", "billing", "--dir", &file("")]);
    let ca = file("ca.pem");
    let certificate = file("billing.pem");
    let key = file("billing.key");
    let whoami =
        ["user", "whoami", "--ca-file", &ca, "--client-certificate", &certificate, "--client-key", &key];
    assert_says(&node.cli.ok(&whoami), &["billing"]);
}
