//! `strandline queue` against real nodes, with the metrics, permissions and audit lines of queues.

use crate::access::SecuredNode;
use crate::common::{Cli, Dev, SingleNode, assert_says, http, wait_for};
use serde_json::{Value, json};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn total(cli: &Cli, group: &str) -> Value {
    cli.json(&["queue", "describe", group])["total"].take()
}

/// Takes `count` records of the topic `mail` that must be there, and returns their keys and values.
fn receive(cli: &Cli, group: &str, count: usize, then: &str) -> String {
    let flags = format!("--max-messages {count} --then {then} --wait 60s --format %k:%v");
    cli.ok(&words(&format!("queue receive mail {group} {flags}")))
}

#[test]
fn a_queue_is_created_worked_on_reset_and_deleted() {
    let dev = Dev::start(1);
    let cli = &dev.cli();
    cli.refuses(&words("queue create mail g --config share.ordring=key"), "", 2, &["share.ordering"]);
    cli.refuses(&words("topic describe mail"), "", 3, &[]);
    let created = cli.json(&words("queue create mail g --partitions 1 --max-delay 2d"));
    assert_eq!(created["created_topics"], json!(["dlq.g", "mail"]));
    cli.refuses(&words("queue create mail g"), "", 6, &["already"]);
    assert_eq!(cli.json(&words("queue create mail g --if-not-exists"))["created"], false);
    cli.ok(&words("queue create mail g --if-not-exists --max-delay 2d --config share.ordering=none"));
    cli.refuses(&words("queue create mail g --if-not-exists --max-delay 3d"), "", 6, &["delay.max.ms"]);
    cli.refuses(&words("queue create mail g --if-not-exists --ordered"), "", 6, &["share.ordering"]);
    for typo in ["describe h", "receive mail h", "redrive h", "delete h", "reset h --topic mail --to 0"] {
        cli.refuses(&words(&format!("queue {typo}")), "", 3, &["strandline queue list"]);
    }

    cli.refuses(&words("produce dlq.g --delay 1h"), "x\n", 6, &["delivery.delay.max.ms=0"]);
    cli.produce_ok(&words("mail --delay 1d"), "later\n");
    cli.produce_ok(&["mail"], "a\nb\nc\n");
    cli.ok(&words("queue alter g --config share.retry.backoff.ms=900000"));
    assert_eq!(receive(cli, "g", 1, "return"), ":a\n");
    let first = cli.json(&words("queue receive mail g --wait 60s"));
    assert_eq!((&first["value"], &first["delivery_count"]), (&json!("a"), &json!(1)));
    assert_eq!(receive(cli, "g", 1, "release"), ":b\n");
    let expected =
        json!({ "available": 1, "locked": 0, "backoff": 1, "delayed": 1, "dying": 0, "dead": 0, "lag": 3 });
    assert_eq!(total(cli, "g"), expected);
    let dead = json!({ "count": 0, "topic": "dlq.g", "upper_bound": false });
    let listed =
        json!([{ "group": "g", "topics": ["mail"], "members": 0, "total": expected, "dead_jobs": dead }]);
    assert_eq!(cli.json(&words("queue list")), listed);
    let series = [
        "strandline_queue_records{group=\"g\",topic=\"mail\",state=\"delayed\"} 1\n",
        "strandline_queue_events_total{group=\"g\",topic=\"mail\",partition=\"0\",event=\"accepted\"} 1\n",
    ];
    for line in series {
        wait_for(line, || http::get(&dev.http(1), "/metrics").body.contains(line));
    }

    for (line, says) in [
        ("reset g --topic mail --to latest", "skip 2 unfinished records and up to 1 delayed"),
        ("delete g", "3 unfinished records"),
        ("reject mail g --partition 0 --offset 2", "state is backoff"),
    ] {
        assert_says(&cli.ok(&words(&format!("queue {line} --dry-run"))), &["would", says]);
    }
    assert_says(&cli.ok(&words("group delete g --dry-run")), &["is a queue", "3 records unfinished"]);
    assert_eq!(total(cli, "g"), expected);
    cli.ok(&words("queue run mail g --partition 0 --offset 0"));
    assert_eq!(receive(cli, "g", 1, "accept"), ":later\n");
    cli.refuses(&words("queue accept mail g --partition 0 --offset 0"), "", 6, &["finished"]);
    cli.refuses(&words("queue accept mail g --partition 1 --offset 0"), "", 3, &["mail-1"]);
    cli.ok(&words("queue reject mail g --partition 0 --offset 2"));
    wait_for("the letter", || cli.json(&words("queue describe g"))["dead_letters"] == 1);

    cli.ok(&words("queue reset g --topic mail --to earliest"));
    assert_eq!(receive(cli, "g", 3, "accept"), ":a\n:b\n:c\n");
    cli.ok(&words("queue delete g"));
    assert_eq!(cli.json(&words("queue list")), json!([]));
    cli.ok(&words("queue create mail g"));
    let configs = cli.json(&words("queue describe g"))["configs"].take();
    let backoff = json!({ "name": "share.retry.backoff.ms", "value": "1000", "default": false });
    assert!(configs.as_array().unwrap().contains(&backoff), "{configs}");
}

#[test]
fn redrive_sends_each_letter_once_and_keeps_those_that_it_cannot_send() {
    let single = SingleNode::start(&[]);
    let cli = &single.cli;
    cli.ok(&words("topic create mail --partitions 1 --config dedup.key=key"));
    cli.ok(&words("queue create mail g"));
    let bare = "--config errors.deadletterqueue.topic.name=dlq.g \
                --config errors.deadletterqueue.copy.record.enable=false";
    cli.ok(&words(&format!("queue create mail bare {bare}")));
    cli.produce_ok(&words("mail --key-separator :"), "a\nknown:b\nc\n");
    for (group, count) in [("g", 3), ("bare", 1)] {
        receive(cli, group, count, "reject");
        wait_for("the letters", || total(cli, group)["dead"] == 0);
    }
    let redrive = |group: &str, code: i32, sent: u64| {
        let output = cli.run(&["queue", "redrive", group, "--json"]);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let mut document: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!((&document["sent"], &document["not_reached"]), (&json!(sent), &json!(0)), "{document}");
        document["not_sent"].take()
    };
    let not_sent = redrive("g", 8, 2);
    assert_eq!(not_sent[0]["offset"], 1);
    assert_says(not_sent[0]["reason"].as_str().unwrap(), &["as a duplicate"]);
    assert_eq!(redrive("g", 8, 0), not_sent);
    cli.ok(&words("topic alter mail --unset dedup.key"));
    wait_for("the last letter", || cli.run(&words("queue redrive g")).status.success());
    redrive("g", 0, 0);
    redrive("bare", 0, 1);
    let records = cli.ok(&words("consume mail --exit-at-end --format %k:%v%h"));
    assert_eq!(records, ":a\nknown:b\n:c\n:a\n:c\nknown:b\n:a\n");
}

#[test]
fn redrive_finds_restored_records_and_reports_duplicates_and_foreign_topics() {
    let dev = Dev::start(1);
    let cli = &dev.cli();
    let backup = dev.dir.path().join("backup").display().to_string();
    cli.ok(&words(
        "queue create mail g --partitions 1 --config errors.deadletterqueue.copy.record.enable=false",
    ));
    cli.produce_ok(&words("mail --key-separator :"), "k:a\n");
    receive(cli, "g", 1, "reject");
    wait_for("the letter", || total(cli, "g")["lag"] == 0);
    cli.ok(&["cluster", "backup", &backup]);
    cli.ok(&words("topic delete mail"));
    cli.ok(&["cluster", "restore", &backup, "--topic", "mail"]);
    assert_eq!(cli.json(&words("queue redrive g --dry-run"))["topics"], json!({ "mail": 1 }));
    assert_eq!(cli.json(&words("queue redrive g"))["topics"], json!({ "mail": 1 }));

    cli.ok(&words("topic create other --partitions 1 --config dedup.key=key"));
    cli.produce_ok(&["other"], "first\n");
    let headers = json!({
        "__dlq.errors.topic": "other", "__dlq.errors.partition": "0", "__dlq.errors.offset": "0",
        "__dlq.errors.group": "g",
    });
    let letters = json!([1, 2].map(|value| json!({ "key": "k", "value": value, "headers": headers })));
    http::post(&dev.http(1), "/v1/topics/dlq.g/records", &letters.to_string()).expect(200);
    for (line, says, records) in [
        ("queue redrive g", "group's topics", "first\n"),
        ("queue redrive g --topic other", "duplicate", "first\n1\n"),
    ] {
        let output = cli.run(&words(line));
        assert_eq!(output.status.code(), Some(8), "{output:?}");
        assert_says(&String::from_utf8_lossy(&output.stdout), &[says]);
        assert_eq!(cli.read("other"), records);
    }
}

#[test]
fn mistaken_names_and_unfit_dead_letter_topics_are_reported() {
    let single = SingleNode::start(&[]);
    let cli = &single.cli;
    let refuses = |line: &str, code, text: &str| cli.refuses(&words(line), "", code, &[text]);
    refuses("queue create dlq.g g", 2, "its own dead letters");
    cli.ok(&words("queue create mail g --partitions 1"));
    refuses("queue receive dlq.g g", 3, "does not read topic dlq.g");
    refuses("queue alter h --unset share.ordering", 3, "strandline queue list");

    cli.ok(&words("topic alter dlq.g --config dedup.key=key"));
    refuses("queue create other g", 6, "dedup.key is key");
    cli.produce_ok(&["mail"], "a\n");
    receive(cli, "g", 1, "reject");
    wait_for("the problem", || cli.ok(&words("queue describe g")).contains("dead letters wait"));
    let redriven = cli.run(&words("queue redrive g"));
    assert_eq!(redriven.status.code(), Some(8), "{redriven:?}");

    cli.ok(&words("queue alter g --unset errors.deadletterqueue.topic.name"));
    assert_says(&cli.ok(&words("queue create mail g --if-not-exists")), &["only counted"]);
}

#[test]
fn letters_outlast_the_defaults_of_nodes_and_a_compressed_record_is_sent_again() {
    let single = SingleNode::start(&words("--message-max-bytes 100000 --log-retention-bytes 100000000"));
    let cli = &single.cli;
    cli.ok(&words("queue create mail g --partitions 1"));
    assert_says(&cli.ok(&words("topic list")), &["max.message.bytes=104096", "retention.bytes=-1"]);
    let large = "x".repeat(200_000) + "\n";
    cli.produce_ok(&words("mail --compression gzip"), &large);
    cli.ok(&words("queue receive mail g --then reject --wait 60s --format %o"));
    wait_for("the letter", || total(cli, "g")["dead"] == 0);
    assert_eq!(cli.json(&words("queue redrive g"))["sent"], 1);
    assert!(receive(cli, "g", 1, "accept") == format!(":{large}"), "the record has changed");
}

#[test]
fn administration_needs_the_permissions_of_kafka_and_changes_are_audited() {
    let cluster = SecuredNode::start();
    cluster.add_user("alice", "x");
    cluster.admin(&words("queue create mail g --partitions 1"));
    let allow = |rule: &str| cluster.admin(&words(&format!("acl add --user alice {rule}")));
    let needs = |line: &str, rule: &str| {
        cluster.refuses("alice", "x", &words(line), 6, &["alice"]);
        allow(rule);
        cluster.ok_as("alice", "x", &words(line))
    };
    assert_eq!(cluster.ok_as("alice", "x", &words("queue list --json")), "[]\n");
    let described = needs("queue describe g", "--group g --allow describe");
    assert!(!described.contains("mail") && !described.contains("dlq.g"), "{described}");
    allow("--topic mail --allow read");
    needs("queue reset g --topic mail --to latest", "--group g --allow read");
    let redirect = "errors.deadletterqueue.topic.name=dlq.alice";
    needs(&format!("queue alter g --config {redirect}"), "--group g --allow alter-configs");
    needs("queue delete g --topic mail", "--group g --allow delete");
    for (who, change) in [("admin", "topic.name=dlq.g"), ("alice", redirect), ("alice", "reset the progress")]
    {
        let is_it = |line: &str| ["audit", who, "Group", change].iter().all(|part| line.contains(part));
        wait_for(change, || cluster.log().lines().any(is_it));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redrive_fails_if_the_group_cannot_be_described() {
    let single = SingleNode::start(&[]);
    single.cli.ok(&words("queue create mail g --partitions 1"));
    let client = crate::common::client_builder().bootstrap(&single.cli.bootstrap).build().unwrap();
    let letters = ("errors.deadletterqueue.topic.name".to_owned(), "dlq.g".to_owned());
    client.admin().alter_group_configs("missing", [letters].into(), Vec::new()).await.unwrap();
    let output = single.cli.run(&words("queue redrive missing"));
    assert_eq!(output.status.code(), Some(8), "{output:?}");
    assert_says(&String::from_utf8_lossy(&output.stderr), &["cannot check whether dead records wait"]);
}

#[test]
fn redrive_succeeds_without_the_permission_to_describe_the_group_and_says_so() {
    let cluster = SecuredNode::start();
    cluster.add_user("alice", "x");
    cluster.admin(&words("queue create mail g --partitions 1"));
    for rule in [
        "--group g --allow describe-configs",
        "--group g.redrive --allow read,alter-configs",
        "--topic dlq.g --allow read",
    ] {
        cluster.admin(&words(&format!("acl add --user alice {rule}")));
    }
    cluster.refuses("alice", "x", &words("queue redrive g --json"), 0, &["cannot check whether", "alice"]);
}
