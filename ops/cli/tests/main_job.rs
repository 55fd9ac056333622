//! The main job with real processes: records go into a replicated topic, nodes are killed, and everything
//! acknowledged comes out, once, in order.

use crate::common;
use crate::common::Dev;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::Write;
use std::process::Stdio;
use std::time::{Duration, Instant};
use strandline_client::{AutoOffsetReset, Record, TopicPartition};
use strandline_effort::quick_or_whole;

/// Generates unique lines with repeated keys.
fn text(lines: usize, keys: usize) -> String {
    (0..lines)
        .map(|n| {
            format!("key-{}:line {n} of a text that is long enough to fill a few batches\n", n * 7 % keys)
        })
        .collect()
}

/// Checks that no line is lost or duplicated, and that the lines of each key are in order.
fn check(sent: &str, received: &str) {
    let mut wanted: HashMap<&str, Vec<&str>> = HashMap::new();
    for line in sent.lines() {
        let (key, value) = line.split_once(':').unwrap();
        wanted.entry(key).or_default().push(value);
    }
    let mut found: HashMap<&str, Vec<&str>> = HashMap::new();
    for line in received.lines() {
        let (key, value) = line.split_once(':').unwrap();
        found.entry(key).or_default().push(value);
    }
    let sent_lines = sent.lines().count();
    let got_lines = received.lines().count();
    assert_eq!(sent_lines, got_lines, "lines sent and lines read back");
    for (key, wanted) in wanted {
        let found = found.remove(key).unwrap_or_default();
        assert!(wanted == found, "the lines of {key} differ: {} sent, {} read", wanted.len(), found.len());
    }
    assert!(found.is_empty(), "keys that were never sent");
}

fn read_back(dev: &Dev, topic: &str) -> String {
    dev.ok(&["consume", topic, "--from", "earliest", "--exit-at-end", "--format", "%k:%v"])
}

/// Sends `text` to the topic `text` through one producer, and more lines for as long as `faults` runs. Returns
/// all lines, which must be acknowledged.
fn produce_during(dev: &Dev, text: &str, faults: impl FnOnce() + Send) -> String {
    let mut command = dev.command(&["produce", "text", "--key-separator", ":"]);
    let mut producer = common::Process(command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap());
    let mut input = producer.0.stdin.take().unwrap();
    let written = || -> u64 {
        common::partitions(&dev.cli(), "text").iter().filter_map(|one| one["high_watermark"].as_u64()).sum()
    };
    let more = (0..).map(|n| format!("more-{}:{n}\n", n % 50));
    let mut lines = text.split_inclusive('\n').map(str::to_owned).chain(more);
    let before = written();
    let mut sent = String::new();
    let mut send = || {
        let piece: String = lines.by_ref().take(quick_or_whole(200, 1000)).collect();
        input.write_all(piece.as_bytes()).unwrap();
        sent += &piece;
        sent.len()
    };
    std::thread::scope(|scope| {
        let faults = scope.spawn(|| {
            common::wait_for("the producer to write", || written() > before);
            faults();
        });
        while !faults.is_finished() {
            send();
            std::thread::sleep(Duration::from_millis(100));
        }
    });
    while send() < text.len() {}
    drop(input);
    assert!(producer.0.wait().unwrap().success(), "every line was acknowledged");
    sent
}

#[test]
fn a_text_survives_nodes_killed_one_after_another_once_and_in_order() {
    let dev = Dev::start(3);
    dev.ok(&["topic", "create", "text", "--partitions", "12", "--replication", "3"]);
    let text = text(quick_or_whole(15_000, 120_000), 1000);
    let text = produce_during(&dev, &text, || {
        for node in 1..=3 {
            let old = dev.kill(node);
            dev.wait_fenced(node);
            dev.wait_restarted(node, old);
            dev.wait_in_sync();
        }
    });
    check(&text, &read_back(&dev, "text"));
}

#[test]
fn all_nodes_killed_at_once_lose_nothing_acknowledged() {
    let dev = Dev::start(3);
    dev.ok(&["topic", "create", "text", "--partitions", "6", "--replication", "3"]);
    let lines = quick_or_whole(4_000, 20_000);
    let before = text(lines, 100);
    assert!(dev.produce(&["text", "--key-separator", ":"], &before).status.success());
    // Under load: this producer's lines continue while everything dies and comes back.
    let during: String = (0..lines).map(|n| format!("during-{}:{n}\n", n % 50)).collect();
    let during = produce_during(&dev, &during, || {
        let old: Vec<i32> = (1..=3).map(|node| dev.kill(node)).collect();
        for (node, old) in (1..=3).zip(old) {
            dev.wait_restarted(node, old);
        }
        dev.wait_in_sync();
    });
    check(&(before + &during), &read_back(&dev, "text"));
}

#[test]
fn a_group_processes_everything_while_members_are_killed_and_added() {
    let dev = Dev::start(1);
    dev.ok(&["topic", "create", "work", "--partitions", "6"]);
    let text = text(quick_or_whole(5_000, 30_000), 300);
    assert!(dev.produce(&["work", "--key-separator", ":"], &text).status.success());
    let out = |n: usize| dev.dir.path().join(format!("member-{n}.txt"));
    let member = |n: usize| {
        let file = std::fs::File::create(out(n)).unwrap();
        dev.command(&["consume", "work", "--group", "g", "--from", "earliest", "--format", "%p %o %k:%v"])
            .stdin(Stdio::null())
            .stdout(file)
            .stderr(Stdio::null())
            .spawn()
            .unwrap()
    };
    let mut members: Vec<_> = (0..3).map(member).collect();
    let mut committed: BTreeMap<(String, i64), i64> = BTreeMap::new();
    let mut look = |dev: &Dev| {
        let output = dev.run(&["--json", "group", "describe", "g"]);
        // While its coordinator or members change, a group may be unknown for a moment.
        if !output.status.success() {
            return 0;
        }
        let group: serde_json::Value = serde_json::from_slice(&output.stdout).expect("it is JSON");
        for partition in group["partitions"].as_array().expect("a described group lists its partitions") {
            let at =
                (partition["topic"].as_str().unwrap().to_owned(), partition["partition"].as_i64().unwrap());
            let now = partition.get("committed").expect("each has its committed offset, or null");
            let Some(now) = now.as_i64() else { continue };
            let before = committed.entry(at.clone()).or_insert(now);
            assert!(now >= *before, "the committed offset of {at:?} went back from {before} to {now}");
            *before = now;
        }
        committed.values().sum::<i64>()
    };
    common::wait_for("the members to join", || {
        let output = dev.run(&["--json", "group", "describe", "g"]);
        let group: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        group["state"] == "Stable" && group["members"].as_array().is_some_and(|all| all.len() == 3)
    });
    look(&dev);
    members[0].kill().unwrap();
    members[0].wait().unwrap();
    members.push(member(3));
    std::thread::sleep(Duration::from_secs(2));
    look(&dev);
    members[1].kill().unwrap();
    members[1].wait().unwrap();
    let more: String = (0..2_000).map(|n| format!("late-{}:{n}\n", n % 20)).collect();
    assert!(dev.produce(&["work", "--key-separator", ":"], &more).status.success());
    let wanted: std::collections::BTreeSet<&str> = text.lines().chain(more.lines()).collect();
    common::wait_for("the group to have processed every record", || {
        look(&dev);
        let mut seen = std::collections::BTreeSet::new();
        let files: Vec<String> =
            (0..4).map(|n| std::fs::read_to_string(out(n)).unwrap_or_default()).collect();
        for line in files.iter().flat_map(|file| file.lines()) {
            if let Some(record) = line.splitn(3, ' ').nth(2) {
                seen.insert(record);
            }
        }
        wanted.iter().all(|line| seen.contains(line))
    });
    // Members commit at intervals, so the last offsets follow a little later.
    let all = (text.lines().count() + more.lines().count()) as i64;
    common::wait_for("the group to have committed every record", || look(&dev) >= all);
    for mut member in members {
        let _ = member.kill();
        let _ = member.wait();
    }
}

/// Guards against a consumer whose few requests to a broker all wait on empty partitions, while others have
/// records.
#[test]
fn scattered_records_in_many_partitions_are_read_without_delay() {
    const PARTITIONS: i32 = 24;
    const RECORDS: i32 = 150;
    let dev = Dev::start(1);
    dev.ok(&["topic", "create", "wide", "--partitions", &PARTITIONS.to_string()]);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        // A fetch that waited on empty partitions alone would outlast the test.
        let fetch_max_wait = 2 * common::GUARD;
        let client = common::client_builder().bootstrap(dev.bootstrap()).request_timeout(2 * fetch_max_wait);
        let client = client.build().unwrap();
        let consumer = client.consumer().auto_offset_reset(AutoOffsetReset::Earliest);
        let mut consumer = consumer.fetch_max_wait(fetch_max_wait).build().unwrap();
        consumer.assign((0..PARTITIONS).map(|partition| TopicPartition::new("wide", partition))).unwrap();
        let producer = client.producer().build().unwrap();
        let written_at = std::cell::Cell::new(None::<Instant>);
        let writing = async {
            for n in 0..RECORDS {
                let record = Record::to("wide").partition(n * n % 37 * 7 % PARTITIONS).value(n.to_string());
                producer.send_and_wait(record).await.unwrap();
                tokio::time::sleep(Duration::from_millis(15)).await;
            }
            written_at.set(Some(Instant::now()));
        };
        let reading = async {
            let mut missing: BTreeSet<String> = (0..RECORDS).map(|n| n.to_string()).collect();
            while !missing.is_empty() {
                let is_late = written_at.get().is_some_and(|at| at.elapsed() > common::GUARD);
                assert!(!is_late, "written, and not read: {missing:?}");
                for record in consumer.poll(100, Duration::from_millis(200)).await.unwrap() {
                    missing.remove(&*String::from_utf8_lossy(&record.value.unwrap()));
                }
            }
        };
        tokio::join!(writing, reading);
    });
}
