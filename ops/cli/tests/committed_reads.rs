//! Every reader of a real node on the records of transactions: SDK, command line, HTTP, backup and ingest pipeline.

use crate::common::http::{get, post};
use crate::common::{Dev, Gateway, SingleNode, assert_says, partitions, wait_for};
use crate::ingest_archive::{config, set_rules};
use serde_json::{Value, json};
use std::time::Duration;
use strandline_backup::{MemoryDirectory, Options, Progress};
use strandline_client::{
    AutoOffsetReset, Client, Isolation, NewTopic, OffsetAndMetadata, OffsetSpec, ReadOptions, Record,
    TopicPartition, Transaction,
};

const LIMIT: Duration = Duration::from_secs(60);
/// Time in which a reader that wrongly does not wait would have got a record.
const QUIET: Duration = Duration::from_millis(500);

fn client(bootstrap: &str) -> Client {
    crate::common::client_builder().bootstrap(bootstrap).build().unwrap()
}

fn tp() -> TopicPartition {
    TopicPartition::new("t", 0)
}

/// Begins a transaction, and waits until the log has these values of it. The id is the first value.
async fn open(client: &Client, tp: &TopicPartition, values: &[&str]) -> Transaction {
    let producer = client.producer().transactional_id(values[0]).build().unwrap();
    let transaction = producer.begin().await.unwrap();
    for value in values {
        let record = Record::to(tp.topic.clone()).partition(tp.partition).value(value.to_string());
        transaction.send_with_handle(record).await.unwrap().await.unwrap();
    }
    transaction
}

async fn latest(client: &Client, tp: &TopicPartition) -> i64 {
    client.admin().list_offsets([(tp.clone(), OffsetSpec::Latest)]).await.unwrap()[tp].offset.unwrap()
}

async fn wait_for_stable_end(client: &Client, tp: &TopicPartition, end: i64) {
    let reached = async {
        while latest(client, tp).await < end {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(LIMIT, reached).await.expect("the marker is written");
}

/// Creates the topic `t` with 0 `a`, 1 `b`, 2 commit, 3 `x`, 4 `y`, 5 abort, 6 `c`, 7 commit, 8 `z`, 9 abort.
async fn fill(client: &Client) {
    client.admin().create_topic(NewTopic::new("t").partitions(1)).await.unwrap();
    let all: [(&[&str], _, _); 4] =
        [(&["a", "b"], true, 3), (&["x", "y"], false, 6), (&["c"], true, 8), (&["z"], false, 10)];
    for (values, commits, end) in all {
        let transaction = open(client, &tp(), values).await;
        if commits {
            transaction.commit().await.unwrap()
        } else {
            transaction.abort().await.unwrap()
        }
        wait_for_stable_end(client, &tp(), end).await;
    }
}

/// Adds 10 `open`, and 11 `plain` outside of its transaction.
async fn hold(client: &Client) -> Transaction {
    let transaction = open(client, &tp(), &["open"]).await;
    let producer = client.producer().build().unwrap();
    producer.send_and_wait(Record::to("t").value("plain")).await.unwrap();
    transaction
}

/// Returns the offsets of the records of `t`, and the offset at which to continue.
async fn read(client: &Client, from: i64) -> (Vec<i64>, i64) {
    let page = client.read(&tp(), OffsetSpec::Offset(from), ReadOptions::default()).await.unwrap();
    assert!(page.next_offset >= page.high_watermark, "{page:?}");
    (page.records.iter().map(|record| record.offset).collect(), page.next_offset)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sdk_reads_committed_records_and_its_commits_pass_the_rest() {
    let single = SingleNode::start(&[]);
    let client = client(&single.cli.bootstrap);
    fill(&client).await;
    let held = hold(&client).await;
    let all = client.with_isolation(Isolation::Uncommitted);
    assert_eq!(read(&client, 0).await, (vec![0, 1, 6], 10));
    assert_eq!(read(&client, 4).await, (vec![6], 10), "from the middle of an aborted transaction");
    assert_eq!(read(&client, 11).await, (vec![], 11));
    assert_eq!(read(&all, 0).await, (vec![0, 1, 3, 4, 6, 8, 10, 11], 12));
    assert_eq!((latest(&client, &tp()).await, latest(&all, &tp()).await), (10, 12));
    let future = OffsetSpec::Timestamp(i64::MAX);
    assert_eq!(
        client.admin().reset_targets(&[tp()], future).await.unwrap()[&tp()],
        12,
        "a time is not held back"
    );
    assert_eq!(client.read(&tp(), future, ReadOptions::default()).await.unwrap().next_offset, 12);
    let one_batch = ReadOptions { max_bytes: 1, ..ReadOptions::default() };
    assert_eq!(client.read(&tp(), OffsetSpec::Offset(2), one_batch).await.unwrap().records[0].offset, 6);

    let builder = client.consumer().group("g").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = builder.auto_commit_interval(Duration::from_millis(20)).build().unwrap();
    consumer.assign([tp()]).unwrap();
    for offset in [0, 1, 6] {
        assert_eq!(consumer.recv().await.unwrap().unwrap().offset, offset);
    }
    let handle = consumer.handle();
    let committed = async {
        while handle.committed(&[tp()]).await.unwrap().get(&tp()).is_none_or(|at| at.offset < 10) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        record = consumer.recv() => panic!("{record:?}"),
        passed = tokio::time::timeout(LIMIT, committed) => passed.expect("the commit passes the last marker"),
    }
    assert_eq!(consumer.lag(&tp()).map(|lag| (lag.position, lag.high_watermark)), Some((10, 10)));
    held.abort().await.unwrap();
    assert_eq!(consumer.poll(1, LIMIT).await.unwrap()[0].offset, 11);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_starts_only_when_the_pending_offsets_of_its_partition_are_decided() {
    use kafka_protocol::messages::txn_offset_commit_request::*;
    use kafka_protocol::messages::{EndTxnRequest, GroupId, InitProducerIdRequest, TransactionalId};
    use strandline_kafka::requests::{text, topic_name};

    // The SDK sends offsets only together with the end of their transaction.
    let kafka = format!("127.0.0.1:{}", crate::common::free_ports(1));
    let single = SingleNode::start(&["--listen-kafka", &kafka]);
    wait_for("the Kafka listener", || std::net::TcpStream::connect(&kafka).is_ok());
    let client = client(&single.cli.bootstrap);
    client.admin().create_topic(NewTopic::new("t").partitions(2)).await.unwrap();
    let producer = client.producer().build().unwrap();
    for partition in [0, 0, 0, 1] {
        producer.send_and_wait(Record::to("t").partition(partition).value("v")).await.unwrap();
    }
    let stream = tokio::net::TcpStream::connect(&kafka).await.unwrap();
    let wire = strandline_kafka::Connection::new(stream, "a-test", tokio::spawn);
    let id = TransactionalId(text("pending"));
    let init = InitProducerIdRequest::default().with_transactional_id(Some(id.clone()));
    let init = wire.call(4, &init.with_transaction_timeout_ms(60_000), LIMIT).await.unwrap();
    let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(2);
    let topic =
        TxnOffsetCommitRequestTopic::default().with_name(topic_name("t")).with_partitions(vec![partition]);
    let commit = TxnOffsetCommitRequest::default()
        .with_transactional_id(id.clone())
        .with_group_id(GroupId(text("g")))
        .with_producer_id(init.producer_id)
        .with_producer_epoch(init.producer_epoch)
        .with_topics(vec![topic]);
    assert_eq!(wire.call(5, &commit, LIMIT).await.unwrap().topics[0].partitions[0].error_code, 0);
    let pending = json!([{ "topic": "t", "partition": 0, "offset": 2, "transactional_id": "pending" }]);
    assert_eq!(single.cli.json(&["group", "describe", "g"])["pending_offsets"], pending);

    let builder = client.consumer().group("g").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = builder.auto_commit(false).build().unwrap();
    consumer.assign([tp(), TopicPartition::new("t", 1)]).unwrap();
    assert_eq!(consumer.poll(9, LIMIT).await.unwrap()[0].partition, 1, "other partitions do not wait");
    assert_eq!((consumer.poll(9, QUIET).await.unwrap(), consumer.position(&tp())), (vec![], None));
    let end = EndTxnRequest::default()
        .with_transactional_id(id)
        .with_producer_id(init.producer_id)
        .with_producer_epoch(init.producer_epoch);
    assert_eq!(wire.call(5, &end.with_committed(true), LIMIT).await.unwrap().error_code, 0);
    let first = consumer.poll(9, LIMIT).await.unwrap().remove(0);
    assert_eq!((first.partition, first.offset), (0, 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_end_at_the_stable_end_and_count_lag_to_the_high_watermark() {
    let single = SingleNode::start(&[]);
    let cli = &single.cli;
    let client = client(&single.cli.bootstrap);
    fill(&client).await;
    assert_eq!(cli.read("t"), "a\nb\nc\n");
    assert_eq!(cli.ok(&["consume", "t", "--group", "g", "--exit-at-end"]), "a\nb\nc\n");
    assert_eq!(cli.json(&["group", "describe", "g"])["total_lag"], 0);

    // A group that stands after its last record is not behind, although markers and aborted records follow.
    let abandoned = async |offset| {
        let offsets = [(tp(), OffsetAndMetadata::new(offset))].into();
        client.admin().set_group_offsets("g", offsets).await.unwrap();
        let diagnosis = client.admin().diagnose().await.unwrap();
        assert_eq!(diagnosis.skipped, [] as [String; 0]);
        diagnosis.findings.iter().any(|finding| finding.kind.name == "group-without-members")
    };
    assert!(abandoned(6).await);
    // The doctor also reports the group if its read takes more than a second.
    let passed = async { while abandoned(7).await {} };
    tokio::time::timeout(LIMIT, passed).await.expect("the group is not behind");
    crate::common::wait_for("no time lag", || cli.json(&["group", "describe", "g"])["lag_ms"] == 0);
    // After the marker at offset 2, a consumer may be stuck on the aborted `x`. It must not lose `y` and `c`.
    let after_b = [(tp(), OffsetAndMetadata::new(2))].into();
    client.admin().set_group_offsets("g", after_b).await.unwrap();
    let passed = cli.json(&["group", "reset", "g", "--topic", "t", "--to", "+1"]);
    assert_eq!(passed["partitions"][0]["offset"], 4);
    assert_says(&passed["notes"].to_string(), &["read_committed, move it to offset 7"]);
    assert_eq!(passed["skipped"], 1);
    for (to, offset, figure, records) in [
        ("+2", 7, "skipped", 2),
        ("-2", 1, "read_again", 2),
        ("-5", 0, "read_again", 1),
        ("+3", 4, "skipped", 3),
    ] {
        let moved = cli.json(&["group", "reset", "g", "--topic", "t", "--to", to]);
        assert_eq!(moved["partitions"][0]["offset"], offset, "{to}");
        assert_eq!(moved[figure], records, "{to}");
    }

    let held = hold(&client).await;
    assert!(abandoned(10).await);
    let output = cli.run(&["consume", "t", "--exit-at-end"]);
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b"a\nb\nc\n"[..]));
    assert_says(&String::from_utf8_lossy(&output.stderr), &["open transaction", "offset 10 on of t-0"]);
    assert_eq!(cli.ok(&["consume", "t", "--exit-at-end", "--from", "11"]), "");
    cli.refuses(&["consume", "t", "--exit-at-end", "--from", "13"], "", 3, &["ends before 12"]);
    let all = cli.ok(&["consume", "t", "--exit-at-end", "--isolation", "uncommitted"]);
    assert_eq!(all, "a\nb\nx\ny\nc\nz\nopen\nplain\n");
    assert_eq!(cli.json(&["topic", "describe", "t"])["partitions"][0]["high_watermark"], 12);
    let reset = |to| {
        cli.json(&["group", "reset", "g", "--topic", "t", "--to", to])["partitions"][0]["offset"].clone()
    };
    assert_eq!((reset("11"), reset("latest")), (json!(11), json!(10)));
    assert_eq!(cli.json(&["group", "describe", "g"])["total_lag"], 2);
    held.commit().await.unwrap();
    assert_eq!(cli.ok(&["consume", "t", "--group", "g", "--max-messages", "2"]), "open\nplain\n");
}

fn values(response: &Value) -> Vec<&str> {
    response["events"].as_array().unwrap().iter().map(|event| event["value"].as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_returns_committed_records_unless_all_are_asked_for() {
    let dev = Dev::start(1);
    let http = &dev.http(1);
    let client = client(&dev.bootstrap());
    fill(&client).await;
    let _held = hold(&client).await;
    let (committed, all) = (vec!["a", "b", "c"], vec!["a", "b", "x", "y", "c", "z", "open", "plain"]);
    for (isolation, expected, end) in [("committed", &committed, 10), ("uncommitted", &all, 12)] {
        let page = get(http, &format!("/v1/topics/t/records?isolation={isolation}")).expect(200);
        assert_eq!(
            (&values(&page), &page["nextOffset"], &page["highWatermark"]),
            (expected, &json!(end), &json!(end))
        );
        assert_eq!(page["endOffset"], end);

        let join = json!({ "topics": ["t"], "isolation": isolation }).to_string();
        let joined = post(http, &format!("/v1/groups/{isolation}/consumers"), &join).expect(201);
        let path = joined["path"].as_str().unwrap();
        let polled = get(http, &format!("{path}/records?wait_ms=30000")).expect(200);
        assert_eq!(&values(&polled), expected);
        assert_eq!(post(http, &format!("{path}/offsets"), "").expect(200)["offsets"][0]["offset"], end);
    }
    assert_eq!(values(&get(http, "/consume?topic=t").expect(200)), committed);
    assert_eq!(get(http, "/consume?topic=t&offset=7").expect(200), json!({ "events": [], "nextOffset": 10 }));
    get(http, "/consume?topic=t&isolation=some").expect(400);
    let ends = &get(http, "/v1/topics/t/offsets").expect(200)["partitions"][0];
    assert_eq!((&ends["stableEnd"], &ends["highWatermark"]), (&json!(10), &json!(12)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_has_the_committed_records_at_their_offsets_and_waits_for_open_transactions() {
    let single = SingleNode::start(&[]);
    let cli = &single.cli;
    let client = client(&single.cli.bootstrap);
    fill(&client).await;
    let held = hold(&client).await;
    client.admin().set_group_offsets("ahead", [(tp(), OffsetAndMetadata::new(12))].into()).await.unwrap();
    let directory = crate::common::tempdir().unwrap();
    let path = directory.path().join("backup").to_str().unwrap().to_owned();
    let backup = tokio::task::spawn_blocking({
        let cli = cli.clone();
        let path = path.clone();
        move || cli.json(&["--timeout", "10s", "cluster", "backup", &path])
    });
    // The wait outlasts `--timeout`, which also limits each request and so must outlast a stall of the node.
    tokio::time::sleep(Duration::from_secs(12)).await;
    held.commit().await.unwrap();
    assert_eq!(backup.await.unwrap()["warnings"], json!([]));

    let new = SingleNode::start(&[]);
    new.cli.ok(&["cluster", "restore", &path]);
    let all = self::client(&new.cli.bootstrap).with_isolation(Isolation::Uncommitted);
    assert_eq!(read(&all, 0).await, (vec![0, 1, 6, 10, 11], 13));
    assert_eq!(latest(&all.with_isolation(Isolation::Committed), &tp()).await, 13);
    assert_eq!(all.admin().group_offsets("ahead").await.unwrap()[&tp()].position.offset, 12);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_does_not_wait_for_transactions_that_begin_after_it() {
    const PARTITIONS: i32 = 20;
    let single = SingleNode::start(&[]);
    let client = client(&single.cli.bootstrap);
    client.admin().create_topic(NewTopic::new("t").partitions(PARTITIONS)).await.unwrap();
    let earlier = open(&client, &tp(), &["earlier"]).await;
    for partition in 1..PARTITIONS {
        earlier
            .send_with_handle(Record::to("t").partition(partition).value("x"))
            .await
            .unwrap()
            .await
            .unwrap();
    }
    let directory = MemoryDirectory::default();
    let options = Options::default();
    let waits = tokio::sync::Notify::new();
    let progress = |_: Progress<'_>| waits.notify_one();
    let backup = strandline_backup::create(&client, &directory, &options, Duration::from_secs(2), &progress);
    let (report, later) = tokio::join!(backup, async {
        waits.notified().await;
        let later = open(&client, &TopicPartition::new("t", PARTITIONS - 1), &["later"]).await;
        earlier.commit().await.unwrap();
        later
    });
    let manifest = report.unwrap().manifest;
    let topic = manifest.topics.iter().find(|topic| topic.name == "t").unwrap();
    assert!(topic.partitions.iter().all(|partition| partition.records == 1 && partition.missing.is_none()));
    later.commit().await.expect("it has not timed out");
}

/// The pipeline's topics refuse transactions as long as they have their `dedup.key`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_ingest_pipeline_counts_streams_and_archives_only_committed_events() {
    let single = SingleNode::start(&["--ingest-store", "none"]);
    let cli = &single.cli;
    let client = client(&single.cli.bootstrap);
    let config = config(single.dir.path(), "archive", "jsonl");
    let start_gateway = || Gateway::start_with(&cli.bootstrap, &["--ingest-config", &config]);
    let gateway = start_gateway();
    let http = &gateway.address;
    let event = |amount: i64| {
        json!({ "client": "c", "metric": "m", "amount": amount, "ts": 1_705_000_000 }).to_string()
    };
    wait_for("the pipeline", || post(http, "/api/events", &event(1)).status == 200);
    let [events, letters, rules] =
        ["ingest.events", "ingest.dlq", "ingest.rules"].map(|topic| TopicPartition::new(topic, 0));
    for tp in [&events, &letters] {
        cli.ok(&["topic", "alter", &tp.topic, "--unset", "dedup.key"]);
    }
    let settles_at = |http: &str, count: i64| {
        wait_for("the store to reach the end", || get(http, "/get_status").json()["lag"] == 0);
        assert_eq!(get(http, "/api/aggregations").expect(200)["aggregations"][0]["count"], count);
    };
    let start = latest(&client, &events).await;
    let undecided = open(&client, &events, &[&event(2), &event(3)]).await;
    tokio::time::sleep(QUIET).await;
    settles_at(http, 1);
    undecided.abort().await.unwrap();
    wait_for_stable_end(&client, &events, start + 3).await;
    settles_at(http, 1);
    open(&client, &events, &[&event(4), &event(5)]).await.commit().await.unwrap();
    wait_for_stable_end(&client, &events, start + 6).await;
    settles_at(http, 3);
    let stream = get(http, "/api/events/stream?from=start&limit=3").body;
    let messages = stream.lines().filter_map(|line| line.strip_prefix("data: "));
    let amount = |data| serde_json::from_str::<Value>(data).unwrap().get("amount").map(Value::to_string);
    let mut amounts: Vec<_> = messages.filter_map(amount).map(|text| text.replace('"', "")).collect();
    amounts.sort();
    assert_eq!(amounts, ["1", "4", "5"], "{stream}");

    open(&client, &letters, &["letter"]).await.abort().await.unwrap();
    wait_for_stable_end(&client, &letters, 2).await;
    assert_eq!(cli.json(&["dlq", "list"]), json!({ "letters": [], "more": false }));

    set_rules(cli, "[retention]\ndetails = '1s'");
    let end = latest(&client, &rules).await;
    open(&client, &rules, &["no revision"]).await.abort().await.unwrap();
    wait_for_stable_end(&client, &rules, end + 2).await;
    wait_for("the log to be trimmed up to its last marker", || {
        partitions(cli, "ingest.events")[0]["log_start_offset"] == start + 5
    });
    // A new store has only the archive.
    let rebuilt = start_gateway();
    wait_for("the store to be rebuilt", || get(&rebuilt.address, "/api/aggregations").status == 200);
    settles_at(&rebuilt.address, 3);
}
