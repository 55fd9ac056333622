//! During an incident, the command line, the HTTP API and the metrics report the same facts.

use crate::common::{Dev, assert_says, http, wait_for};
use serde_json::{Value, json};

const HOUR_MS: i64 = 3_600_000;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Returns the values of a series on the nodes that have it.
fn values(dev: &Dev, series: &str) -> Vec<f64> {
    let mut values = Vec::new();
    for node in [1, 2] {
        let page = http::get(&dev.http(node), "/metrics").body;
        values.extend(page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse::<f64>().ok()));
    }
    values
}

fn sum(dev: &Dev, series: &str) -> f64 {
    values(dev, series).iter().sum()
}

fn findings(dev: &Dev) -> String {
    String::from_utf8_lossy(&dev.run(&words("cluster doctor --json")).stdout).into_owned()
}

#[test]
fn all_views_report_the_same_facts() {
    // With two nodes, the figures are sums over leaders.
    let dev = Dev::start(2);
    a_group_is_behind_passes_a_record_and_misses_others(&dev);
    dead_jobs_count_until_they_are_sent_again(&dev);
    all_commands_take_the_same_names(&dev);
    letters_of_other_groups_and_topics_stay_apart(&dev);
    the_largest_topic_comes_first(&dev);
}

/// Waits until all views show these figures for the group `billing`.
fn wait_for_backlog(dev: &Dev, lag: i64, hours: i64, missed: i64) {
    let in_hours = |ms: &Value| ms.as_i64().map(|ms| ms / HOUR_MS);
    wait_for("the command's figures", || {
        let shown = dev.cli().json(&words("group list --lag"))[0].take();
        shown["total_lag"] == lag
            && shown["total_missed"] == missed
            && in_hours(&shown["lag_ms"]) == Some(hours)
    });
    wait_for("the route's figures", || {
        let shown = http::get(&dev.http(1), "/v1/groups/billing/lag").expect(200);
        shown["lag"] == lag && shown["missed"] == missed && in_hours(&shown["lagMs"]) == Some(hours)
    });
    let series = |name: &str| format!(r#"strandline_group_{name}{{group="billing",topic="shop"}}"#);
    wait_for("the metrics", || {
        let oldest = values(dev, &series("lag_seconds")).into_iter().map(|age| age as i64 / 3600).max();
        oldest == Some(hours)
            && sum(dev, &series("lag_records")) == lag as f64
            && sum(dev, &series("missed_records")) == missed as f64
    });
}

fn a_group_is_behind_passes_a_record_and_misses_others(dev: &Dev) {
    let cli = dev.cli();
    cli.ok(&words("topic create shop --partitions 2 --replication 1"));
    let wall_ms = jiff::Timestamp::now().as_millisecond();
    let records = [(0, 9), (0, 8), (0, 7), (0, 6), (0, 5), (1, 2)].map(|(partition, hours)| {
        json!({ "value": hours, "partition": partition, "timestamp": wall_ms - hours * HOUR_MS })
    });
    http::post(&dev.http(1), "/v1/topics/shop/records", &json!(records).to_string()).expect(200);
    cli.refuses(&words("group reset billing --topic shop --by 1 --create"), "", 6, &["no committed offset"]);
    cli.ok(&words("group reset billing --topic shop --to earliest --create"));
    wait_for_backlog(dev, 6, 9, 0);

    cli.refuses(&words("group reset billing --topic shop --by 1"), "", 2, &["several partitions"]);
    let shift = r#"{"topic":"shop","partitions":[0],"to":{"shift":2}}"#;
    assert_eq!(http::post(&dev.http(1), "/v1/groups/billing/reset", shift).expect(200)["skipped"], 2);
    let passed = cli.json(&words("group reset billing --topic shop --partition 0 --by 1"));
    assert_eq!(passed["partitions"][0]["offset"], 3);
    for (signed, offset) in [("+1", 4), ("-2", 1)] {
        let line = format!("group reset billing --topic shop --partition 0 --to {signed} --dry-run");
        assert_eq!(cli.json(&words(&line))["partitions"][0]["offset"], offset, "a sign in --to still moves");
    }
    assert_eq!(cli.json(&words("group reset billing --topic shop --by -2"))["read_again"], 2);
    wait_for_backlog(dev, 5, 8, 0);

    cli.ok(&words("topic purge shop --partition 0 --before 4"));
    wait_for_backlog(dev, 2, 5, 3);
    wait_for("the finding", || findings(dev).contains("group billing may have missed up to 3 records"));
    assert_says(&cli.ok(&words("group list --lag")), &["up to 3"]);
    let fetched = || sum(dev, r#"strandline_topic_fetched_bytes_total{topic="shop"}"#);
    wait_for("a diagnosis that counts as no consumer", || {
        let before = fetched();
        findings(dev).contains("billing has no members") && fetched() == before
    });
    cli.ok(&words("group reset billing --topic shop --to latest"));
    wait_for_backlog(dev, 0, 0, 0);
}

fn wait_for_dead_jobs(dev: &Dev, group: &str, count: u32) {
    wait_for("all views to count the dead jobs", || {
        let described = http::get(&dev.http(2), &format!("/v1/queues/mail/{group}")).expect(200);
        let listed = dev.ok(&words("queue list"));
        described["status"]["dying"] == 0
            && described["status"]["dead"] == 0
            && described["deadJobs"]["count"] == count
            && listed.lines().any(|row| row.starts_with(group) && row.ends_with(&format!(" {count}")))
            && sum(dev, &format!(r#"strandline_queue_dead_jobs{{group="{group}"}}"#)) == f64::from(count)
    });
}

fn dead_jobs_count_until_they_are_sent_again(dev: &Dev) {
    let cli = dev.cli();
    let post = |path: &str, body: &str| http::post(&dev.http(1), path, body);
    let queue = r#"{"topic":"mail","group":"senders","partitions":2,"replicationFactor":1}"#;
    assert_eq!(post("/v1/queues", queue).expect(201)["createdTopics"], json!(["dlq.senders", "mail"]));
    post("/v1/queues", queue).expect(409);
    cli.ok(&words("queue create mail sharing --config errors.deadletterqueue.topic.name=dlq.senders"));
    cli.ok(&words("queue create mail dropping --config errors.deadletterqueue.topic.name="));
    let jobs = [0, 0, 1].map(|partition| json!({ "value": "job", "partition": partition }));
    post("/v1/topics/mail/records", &json!(jobs).to_string()).expect(200);
    for (group, count) in [("senders", 3), ("sharing", 1), ("dropping", 2)] {
        cli.ok(&words(&format!("queue receive {group} --max-messages {count} --then reject --wait 60s")));
        wait_for_dead_jobs(dev, group, count);
    }
    wait_for("the finding", || findings(dev).contains("group senders has 3 dead jobs"));
    let listed = cli.run(&words("dlq list"));
    assert_says(&String::from_utf8_lossy(&listed.stderr), &["strandline queue redrive senders"]);

    post("/v1/queues/mail/dropping/redrive", "").expect(404);
    let mut sent = 0;
    wait_for("the redrive", || {
        let response = post("/v1/queues/mail/senders/redrive", "").expect(200);
        sent += response["sent"].as_u64().unwrap();
        response["notReached"] == 0
    });
    assert_eq!(sent, 3);
    assert_eq!(cli.read("mail").lines().count(), 6);
    wait_for_dead_jobs(dev, "senders", 0);
    wait_for_dead_jobs(dev, "sharing", 1);
    assert!(!cli.ok(&words("queue list")).contains("redrive"));
    assert_says(&cli.ok(&words("queue list --json")), &["senders.redrive"]);
    assert_eq!(http::get(&dev.http(1), "/v1/queues").expect(200)["total"], 4);
    assert_eq!(http::get(&dev.http(1), "/v1/queues?redrives=false").expect(200)["total"], 3);
}

fn all_commands_take_the_same_names(dev: &Dev) {
    let cli = dev.cli();
    for name in ["senders", "mail senders", "senders --topic mail"] {
        assert_eq!(cli.json(&words(&format!("queue describe {name}")))["group"], "senders");
        assert_eq!(cli.json(&words(&format!("queue reset {name} --to 0 --dry-run")))["topic"], "mail");
    }
    let reset = cli.run(&words("queue reset sharing --to +1 --dry-run"));
    assert_says(&String::from_utf8_lossy(&reset.stdout), &["mail-0 to offset 1"]);
    assert_says(&String::from_utf8_lossy(&reset.stderr), &["+1 means offset 1"]);
    cli.ok(&words("queue create senders --topic shop"));
    for (line, code, says) in [
        ("queue receive senders", 2, "several topics"),
        ("queue describe mail senders --topic shop", 2, "two topics"),
        ("queue describe shop sharing", 3, "does not read topic shop"),
        ("queue reset sharing --to -1", 2, "no single position"),
        ("queue describe billing", 3, "strandline group describe billing"),
        ("group describe senders", 3, "strandline queue describe senders"),
    ] {
        cli.refuses(&words(line), "", code, &[says]);
    }
}

fn letters_of_other_groups_and_topics_stay_apart(dev: &Dev) {
    dev.ok(&words("queue delete senders"));
    wait_for_dead_jobs(dev, "sharing", 1);
    dev.ok(&words("queue create sharing --topic shop"));
    wait_for("a redrive of the other topic", || {
        let response = http::post(&dev.http(1), "/v1/queues/shop/sharing/redrive", "").expect(200);
        assert_eq!(response["notSent"], json!([]));
        response["ofOtherTopics"] == 1
    });
}

fn the_largest_topic_comes_first(dev: &Dev) {
    let cli = dev.cli();
    cli.ok(&words("topic create videos --partitions 1 --replication 2"));
    cli.produce_ok(&words("videos --compression none"), &("x".repeat(100_000) + "\n"));
    wait_for("the size of both replicas", || {
        let largest = cli.json(&words("topic list --sizes"))[0].take();
        let bytes = sum(dev, r#"strandline_topic_size_bytes{topic="videos"}"#);
        largest["name"] == "videos" && largest["disk_bytes"] == bytes && bytes > 200_000.0
    });
}
