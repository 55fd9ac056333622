//! Tiered topics on real nodes with a directory as their bucket: settings, backups and restores.

use crate::common::{Cli, Dev, GUARD, NodeFlags, SingleNode, assert_says, partitions, wait_for};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline_bucket::{Bucket, BucketConfig, BucketLog, PartitionDir, Store};
use strandline_client::{Client, NewTopic, OffsetAndMetadata, Record, TopicPartition};

const QUICK: [&str; 3] = ["--", "--remote-log-upload-interval-ms=10", "--log-retention-check-interval-ms=50"];

/// `strandline dev` with its own bucket, and the tiered topic `t`, whose second partition stays empty.
struct Source {
    dev: Dev,
    client: Client,
    bucket: String,
}

fn client(cli: &Cli) -> Client {
    crate::common::client_builder().bootstrap(&cli.bootstrap).build().unwrap()
}

fn tp() -> TopicPartition {
    TopicPartition::new("t", 0)
}

fn records(cli: &Cli, format: &str) -> String {
    cli.ok(&["consume", "t", "--exit-at-end", "--format", format]).replace('\n', " ")
}

impl Source {
    async fn start() -> Source {
        let dev = Dev::start_with(1, &QUICK);
        let bucket = dev.data_dir().join("bucket").display().to_string();
        let source = Source { client: client(&dev.cli()), dev, bucket };
        source.create().await;
        source
    }

    async fn create(&self) {
        let topic = NewTopic::new("t").partitions(2).config("remote.storage.enable", "true");
        let topic = topic.config("local.retention.ms", "1").config("retention.ms", "-1");
        self.client.admin().create_topic(topic).await.unwrap();
    }

    /// Waits until the partition's newest directory is `done`. Returns the file of its last object.
    async fn wait(&self, done: impl Fn(&BucketLog) -> bool) -> PathBuf {
        let store =
            Store::open(&BucketConfig { location: self.bucket.clone(), ..Default::default() }).unwrap();
        let reached = async {
            loop {
                let listing = store.list("").await.unwrap();
                let dirs = listing.iter().filter_map(|object| PartitionDir::of(&object.path));
                if let Some(dir) = dirs.filter(|dir| dir.tp.partition.get() == 0).max_by_key(|dir| dir.tier)
                    && let Some(last) =
                        Some(BucketLog::of(&dir, &listing)).filter(&done).and_then(|mut it| it.spans.pop())
                {
                    return Path::new(&self.bucket).join(dir.object(last.run, &last.name));
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(GUARD, reached).await.expect("the upload")
    }

    /// Writes a record, and returns the file of its object.
    async fn upload(&self, value: &str, timestamp_ms: i64) -> PathBuf {
        let record = Record::to("t").partition(0).key("k").value(value.to_owned()).header("h", "v");
        let producer = self.client.producer().build().unwrap();
        let offset = producer.send_and_wait(record.timestamp_ms(timestamp_ms)).await.unwrap().offset.unwrap();
        // The object appears before the metadata has it, and callers go on to delete it or its topic.
        wait_for("the upload to be committed", || {
            partitions(&self.dev.cli(), "t")[0]["tier"]["remote_end_offset"] == offset + 1
        });
        self.wait(|bucket_log| bucket_log.spans.last().is_some_and(|last| last.end.get() == offset + 1)).await
    }

    fn restore<'a>(&'a self, more: &[&'a str]) -> Vec<&'a str> {
        [&["cluster", "restore", "--from-bucket", self.bucket.as_str()][..], more].concat()
    }

    /// Restores a backup with the bucket, and checks that `t` gets this `retention.bytes` in place of the backup's.
    async fn expect_raised_retention(&self, backup: &str, limit: &str) {
        let target = SingleNode::start(&[]);
        let report = target.cli.json(&self.restore(&[backup])).to_string();
        let topic = client(&target.cli).admin().describe_topic("t").await.unwrap();
        assert_eq!(topic.configs["retention.bytes"], limit);
        assert_says(&report, &[&format!("retention.bytes={limit}, which it had after the backup")]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bucket_alone_restores_the_committed_records_from_the_log_start_on() {
    let source = Source::start().await;
    source.upload("deleted", 1).await;
    source.upload("old", 2).await;
    let producer = source.client.producer().transactional_id("x").build().unwrap();
    for value in ["aborted", "committed"] {
        let transaction = producer.begin().await.unwrap();
        for timestamp_ms in [3, 4] {
            let record = Record::to("t").partition(0).value(value).timestamp_ms(timestamp_ms);
            transaction.send_with_handle(record).await.unwrap().await.unwrap();
        }
        if value == "aborted" {
            transaction.abort().await.unwrap()
        } else {
            transaction.commit().await.unwrap()
        }
    }
    source.wait(|bucket_log| bucket_log.spans.last().is_some_and(|last| last.end.get() == 8)).await;
    source.upload("late", 1).await;
    source.client.admin().delete_records(&tp(), Some(1)).await.unwrap();
    source.wait(|bucket_log| bucket_log.start.is_some_and(|(_, start)| start.get() == 1)).await;

    let target = SingleNode::start(&["--log-retention-bytes=1GiB"]);
    let report = target.cli.json(&source.restore(&[]));
    assert_eq!((&report["records"], &report["partitions"]), (&json!(4), &json!(2)));
    assert_says(&report["warnings"].to_string(), &["without remote.storage.enable", "retention.bytes=-1"]);
    assert_eq!(records(&target.cli, "%o %T %k %h %v"), records(&source.dev.cli(), "%o %T %k %h %v"));
    target.cli.refuses(&source.restore(&[]), "", 6, &["topic t exists"]);
    target.cli.refuses(&source.restore(&["--topic", "u"]), "", 3, &["no readable records of topic u"]);

    for (since, expected) in [("@4", "6:committed 8:late "), ("2200-01-01", "")] {
        client(&target.cli).admin().delete_topic("t").await.unwrap();
        target.cli.ok(&source.restore(&["--since", since]));
        assert_eq!(records(&target.cli, "%o:%v"), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_and_damaged_objects_are_listed_and_the_rest_is_restored() {
    let source = Source::start().await;
    let mut files = Vec::new();
    for value in ["lost", "a", "flipped", "cut", "b", "emptied"] {
        files.push(source.upload(value, 1).await);
    }
    let change = |file: &Path, change: fn(&mut Vec<u8>)| {
        let mut bytes = std::fs::read(file).unwrap();
        change(&mut bytes);
        std::fs::write(file, bytes).unwrap();
    };
    std::fs::remove_file(&files[0]).unwrap();
    change(&files[2], |bytes| *bytes.last_mut().unwrap() ^= 1);
    change(&files[3], |bytes| bytes.truncate(bytes.len() - 1));
    change(&files[5], Vec::clear);

    let target = SingleNode::start(&[]);
    let output = target.cli.run(&source.restore(&["--json"]));
    assert_eq!(output.status.code(), Some(8), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let missing = report["missing"].as_array().unwrap().iter().map(|gap| json!([gap["start"], gap["end"]]));
    assert_eq!(missing.collect::<Value>(), json!([[0, 1], [2, 4], [5, 6]]));
    assert_eq!(records(&target.cli, "%o:%v"), "1:a 4:b ");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_topic_comes_back_and_a_name_with_two_directories_needs_a_choice() {
    let source = Source::start().await;
    source.upload("a", 1).await;
    let file = source.upload("b", 1).await;
    let first = file.strip_prefix(&source.bucket).unwrap().ancestors().nth(3).unwrap().to_str().unwrap();
    source.client.admin().delete_topic("t").await.unwrap();
    source.create().await;
    source.upload("other", 1).await;
    source.client.admin().delete_topic("t").await.unwrap();

    let cli = source.dev.cli();
    cli.refuses(&source.restore(&["--topic", "t"]), "", 2, &["several topics t", first]);
    cli.ok(&source.restore(&["--topic", first]));
    assert_eq!(records(&cli, "%v"), "a b ");
    let copy =
        source.wait(|bucket_log| bucket_log.spans.last().is_some_and(|last| last.end.get() == 2)).await;
    assert!(copy != file && file.exists(), "the new topic has its own objects");
}

#[tokio::test(flavor = "multi_thread")]
async fn schemas_come_from_a_backup_after_the_restore_from_the_bucket() {
    let source = Source::start().await;
    let cli = source.dev.cli();
    let [schema, backup] =
        ["t.avsc", "backup"].map(|name| source.dev.dir.path().join(name).display().to_string());
    std::fs::write(&schema, "\"string\"").unwrap();
    cli.ok(&["schema", "register", "t-value", &schema]);
    source.upload("a", 1).await;
    cli.ok(&["cluster", "backup", &backup, "--no-remote"]);

    let target = SingleNode::start(&[]);
    target.cli.ok(&source.restore(&[]));
    assert_eq!(target.cli.json(&["schema", "list"]), json!([]));
    target.cli.ok(&["cluster", "restore", &backup]);
    assert_eq!(target.cli.json(&["schema", "list"])[0]["versions"], json!([1]));
    assert_eq!(records(&target.cli, "%v"), "a ");

    for flags in [&["--as", "alone"][..], &["--as", "both", "--topic", "t", backup.as_str()][..]] {
        target.cli.ok(&source.restore(&[flags, &["--dry-run"][..]].concat()));
        target.cli.ok(&source.restore(flags));
        assert_eq!(target.cli.read(flags[1]), "a\n");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_both_tiers_or_only_what_the_bucket_lacks() {
    let source = Source::start().await;
    let cli = source.dev.cli();
    let admin = source.client.admin();
    // Without idempotence, which would keep the batches on the disk.
    cli.produce_ok(&["t", "--partition", "0", "--acks", "leader"], "a\nb\n");
    wait_for("local retention", || partitions(&cli, "t")[0]["tier"]["local_start_offset"] == 2);
    let tail = source.upload("c", 1).await;
    admin.set_group_offsets("g", [(tp(), OffsetAndMetadata::new(3))].into()).await.unwrap();
    let [whole, rest] = ["whole", "rest"].map(|name| source.dev.dir.path().join(name).display().to_string());
    assert_eq!(cli.json(&["cluster", "backup", &whole, "--topic", "t"])["records"], 3);
    assert_eq!(cli.json(&["cluster", "backup", &rest, "--topic", "t", "--no-remote"])["records"], 0);
    let other = Dev::start(1);
    other.ok(&["topic", "create", "t", "--config=local.retention.ms=1", "--config=retention.ms=-1"]);
    other.cli().refuses(&["cluster", "restore", &rest], "", 6, &["without the backup's settings"]);
    let stop = [("remote.log.copy.disable".to_owned(), "true".to_owned())];
    admin.alter_topic("t", stop, ["local.retention.ms".to_owned()]).await.unwrap();
    let stopped = format!("{rest}-stopped");
    assert_eq!(cli.json(&["cluster", "backup", &stopped, "--topic", "t", "--no-remote"])["records"], 3);

    let target = SingleNode::start(&[]);
    let cli = &target.cli;
    let admin = client(&target.cli).admin();
    assert_says(&cli.json(&["cluster", "restore", &whole]).to_string(), &["without remote.storage.enable"]);
    assert_eq!(records(cli, "%v"), "a b c ");
    admin.delete_topic("t").await.unwrap();
    cli.refuses(&["cluster", "restore", &rest], "", 8, &["without records", "--from-bucket"]);
    admin.delete_topic("t").await.unwrap();

    std::fs::remove_file(tail).unwrap();
    cli.ok(&source.restore(&[]));
    cli.refuses(&["cluster", "restore", &rest], "", 8, &["lacks the offsets 2 to 2"]);
    assert_eq!(records(cli, "%v"), "a b ");
    assert_eq!(
        admin.group_offsets("g").await.unwrap()[&tp()].position.offset,
        2,
        "or it skips the next record"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_and_its_bucket_restore_by_identity_with_one_command_or_two() {
    let source = Source::start().await;
    let cli = source.dev.cli();
    let admin = source.client.admin();
    let file = source.upload("deleted", 1).await;
    let deleted = file.strip_prefix(&source.bucket).unwrap().ancestors().nth(3).unwrap().to_str().unwrap();
    admin.delete_topic("t").await.unwrap();
    wait_for("the mark", || Path::new(&source.bucket).join(deleted).join("0/ended").exists());
    source.create().await;
    cli.ok(&["topic", "alter", "t", "--config=retention.bytes=1000000"]);
    let first = source.upload("a", 1).await;
    let empty = first.ancestors().nth(3).unwrap().join("1");
    wait_for("the log start of the empty partition", || empty.join("1-0.start").exists());
    cli.ok(&["topic", "alter", "t", "--config=retention.bytes=2000000"]);
    let [early, late] = ["early", "late"].map(|name| source.dev.dir.path().join(name).display().to_string());
    cli.ok(&["cluster", "backup", &early, "--no-remote"]);
    source.upload("b", 1).await;
    // Uploads stop without the cluster's id.
    let files = std::fs::read_dir(first.ancestors().nth(4).unwrap()).unwrap().map(|it| it.unwrap().path());
    files.filter(|path| path.is_file()).for_each(|id| std::fs::remove_file(id).unwrap());
    cli.produce_ok(&["t", "--partition", "0"], "c\n");
    cli.ok(&["topic", "alter", "t", "--config=retention.bytes=3000000"]);
    assert_eq!(cli.json(&["cluster", "backup", &late, "--no-remote"])["records"], 1);

    let target = SingleNode::start(&[]);
    let cli = &target.cli;
    let admin = client(&target.cli).admin();
    let expect = async |values: &str, limit: &str| {
        assert_eq!(records(cli, "%v"), values);
        assert_eq!(admin.describe_topic("t").await.unwrap().configs["retention.bytes"], limit);
        admin.delete_topic("t").await.unwrap();
    };
    assert_eq!(cli.json(&source.restore(&[&late]))["records"], 3);
    expect("a b c ", "3000000").await;
    cli.ok(&source.restore(&[&early]));
    expect("a b ", "2000000").await;
    // As older releases wrote it: the topic is known only by its name.
    let path = Path::new(&early).join("manifest.json");
    let manifest = std::fs::read_to_string(&path).unwrap();
    std::fs::write(path, manifest.replace("\"id\":", "\"x\":").replace("\"remote\":", "\"y\":")).unwrap();
    cli.refuses(&source.restore(&[&early]), "", 2, &["several topics t"]);
    cli.ok(&source.restore(&[]));
    cli.ok(&["cluster", "restore", &early]);
    assert_eq!(admin.describe_topic("t").await.unwrap().configs["retention.bytes"], "-1");
    // A default that keeps more stays in force too.
    cli.ok(&["topic", "alter", "t", "--unset", "retention.bytes"]);
    cli.ok(&["cluster", "restore", &early]);
    expect("a b ", "-1").await;
    cli.ok(&source.restore(&[]));
    cli.ok(&["cluster", "restore", &late]);
    expect("a b c ", "3000000").await;
    // As if the bucket's records had outgrown both limits since the backup.
    let path = Path::new(&late).join("manifest.json");
    let saved = std::fs::read(&path).unwrap();
    let mut manifest: Value = serde_json::from_slice(&saved).unwrap();
    manifest["topics"][0]["configs"]["retention.ms"] = json!("3600000");
    manifest["topics"][0]["configs"]["retention.bytes"] = json!("200");
    std::fs::write(&path, manifest.to_string()).unwrap();
    let withheld = ["--config retention.ms=3600000 t", "--config retention.bytes=200 t"];
    assert_says(&cli.json(&source.restore(&[&late])).to_string(), &withheld);
    admin.delete_topic("t").await.unwrap();
    cli.ok(&source.restore(&[]));
    assert_says(&cli.json(&["cluster", "restore", &late]).to_string(), &withheld);
    expect("a b c ", "-1").await;
    std::fs::write(path, saved).unwrap();
    cli.run(&source.restore(&["--topic", deleted]));
    cli.refuses(&["cluster", "restore", &late], "", 6, &["other records than the backup's"]);
    expect("deleted ", "-1").await;
    cli.refuses(&["cluster", "restore", &late, "--from-bucket", &early], "", 3, &["backup's cluster"]);

    std::fs::remove_dir_all(empty).unwrap();
    cli.refuses(&source.restore(&[]), "", 8, &["the bucket lacks its directory"]);
    expect("a b ", "-1").await;
    std::fs::remove_file(first).unwrap();
    cli.refuses(&source.restore(&[&late]), "", 8, &["lacks the offsets 0 to 0"]);
    expect("b c ", "3000000").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_finds_a_raised_retention_in_a_later_upload_of_the_backups_own_records() {
    let source = Source::start().await;
    let cli = source.dev.cli();
    cli.ok(&["topic", "alter", "t", "--config=retention.bytes=1000000"]);
    source.upload("a", 1).await;
    cli.ok(&["topic", "alter", "t", "--config=remote.log.copy.disable=true", "--unset=local.retention.ms"]);
    cli.produce_ok(&["t", "--partition", "0"], "b\n");
    let backup = source.dev.dir.path().join("backup").display().to_string();
    assert_eq!(cli.json(&["cluster", "backup", &backup])["records"], 2);
    cli.ok(&["topic", "alter", "t", "--config=retention.bytes=2000000", "--unset=remote.log.copy.disable"]);
    wait_for("the upload", || partitions(&cli, "t")[0]["tier"]["remote_end_offset"] == 2);

    source.expect_raised_retention(&backup, "2000000").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_undated_object_from_before_a_backup_does_not_decide_the_retention() {
    let source = Source::start().await;
    let cli = source.dev.cli();
    cli.ok(&["topic", "alter", "t", "--config=retention.bytes=3000000"]);
    let in_the_year_2200 = 7_258_118_400_000;
    let file = source.upload("a", in_the_year_2200).await;
    cli.ok(&["topic", "alter", "t", "--config=retention.bytes=1000000"]);
    let backup = source.dev.dir.path().join("backup").display().to_string();
    cli.ok(&["cluster", "backup", &backup]);
    cli.ok(&["topic", "alter", "t", "--config=retention.bytes=2000000"]);
    cli.produce_ok(&["t", "--partition", "1"], "b\n");
    wait_for("the upload", || partitions(&cli, "t")[1]["tier"]["remote_end_offset"] == 1);
    // As if the clocks had been in doubt at the first upload.
    let (without_time, _) = file.to_str().unwrap().rsplit_once('-').unwrap();
    std::fs::rename(&file, format!("{without_time}-{}", i64::MAX)).unwrap();

    source.expect_raised_retention(&backup, "2000000").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_warns_of_deleted_offsets_between_a_backup_and_its_bucket() {
    let source = Source::start().await;
    let cli = source.dev.cli();
    let admin = source.client.admin();
    let first = source.upload("a", 1).await;
    let backup = source.dev.dir.path().join("backup").display().to_string();
    cli.ok(&["cluster", "backup", &backup]);
    source.upload("b", 1).await;
    source.upload("c", 1).await;
    admin.delete_records(&tp(), Some(2)).await.unwrap();
    wait_for("the new log start", || first.ancestors().nth(2).unwrap().join("1-2.start").exists());

    let target = SingleNode::start(&[]);
    let report = target.cli.json(&source.restore(&[&backup])).to_string();
    assert_eq!(records(&target.cli, "%o:%v"), "0:a 2:c ");
    assert_says(&report, &["has deleted the offsets 1 to 1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_object_costs_a_backup_only_its_own_records() {
    let source = Source::start().await;
    let mut files = Vec::new();
    let cli = source.dev.cli();
    for end in 1..=3_i64 {
        cli.produce_ok(&["t", "--partition", "0", "--acks", "leader"], "x\n");
        wait_for("local retention", || partitions(&cli, "t")[0]["tier"]["local_start_offset"] == end);
        files.push(source.wait(|_| true).await);
    }
    std::fs::remove_file(&files[1]).unwrap();
    let [whole, rest, last] =
        ["1", "2", "3"].map(|name| source.dev.dir.path().join(name).display().to_string());
    cli.refuses(&["cluster", "backup", &rest, "--no-remote"], "", 8, &["offsets 1 to 1", "cluster doctor"]);
    cli.refuses(&["cluster", "backup", &whole], "", 8, &["offsets 1 to 1"]);
    cli.ok(&["topic", "accept-loss", "t", "--yes"]);
    assert_eq!(cli.json(&["cluster", "backup", &last])["records"], 2);
    source.client.admin().delete_topic("t").await.unwrap();
    cli.refuses(&["cluster", "restore", &whole], "", 8, &["offsets 1 to 1"]);
    assert_eq!(records(&cli, "%o"), "0 2 ");
}

#[test]
fn wrong_settings_stop_a_node_and_the_secret_is_never_shown() {
    let directory = crate::common::tempdir().unwrap();
    let [node] = NodeFlags::cluster(directory.path(), &["--remote-log-endpoint=http://127.0.0.1:0"]);
    node.refused(2, &["remote.log.location", "must be given"]);
    node.with(&["--remote-log-location=ftp://b"]).refused(2, &["must be a directory, s3://"]);
    node.with(&["--remote-log-location=s3:/b"]).refused(2, &["needs ://"]);
    node.with(&["--remote-log-location=s3://b"]).refused(2, &["needs remote.log.access.key.id"]);
    let line = "config check --node-id=1 --data-dir=d --remote-log-location=s3://b \
                --remote-log-endpoint=http://127.0.0.1:0 --remote-log-access-key-id=i \
                --remote-log-secret-access-key=sesame";
    let shown = Cli::of(&[node]).ok(&line.split(' ').collect::<Vec<_>>());
    assert!(shown.contains("remote.log.secret.access.key") && !shown.contains("sesame"), "{shown}");
}

#[test]
fn a_restore_says_at_once_why_it_cannot_read_the_bucket() {
    // It accepts connections and closes them.
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", server.local_addr().unwrap());
    std::thread::spawn(move || server.incoming().for_each(drop));
    let target = SingleNode::start(&[]);
    let mut restore = target.cli.command(&["--timeout=10s", "cluster", "restore", "--from-bucket", "s3://b"]);
    for (key, value) in [("ENDPOINT", &*endpoint), ("ACCESS_KEY_ID", "i"), ("SECRET_ACCESS_KEY", "sesame")] {
        restore.env(format!("STRANDLINE_REMOTE_LOG_{key}"), value);
    }
    let output = restore.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_says(&said, &["warning: retrying for", "cannot list"]);
    assert!(!output.status.success() && !said.contains("sesame"), "{said}");
}
