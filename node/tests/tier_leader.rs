//! The rules of a tiered partition's leader, as clients and the bucket see them. The tests use the topic `t`.

use crate::common::tiered::*;
use crate::common::transactional::Transactional;
use crate::common::wire::built;
use crate::common::{Node, client};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_bucket::{BucketLog, PartitionDir};
use strandline_client::{NewTopic, OffsetSpec, ReadOptions, TopicPartition};
use strandline_metadata::transactions::TransactionFlow;
use strandline_record::{BatchBuilder, Compression};
use strandline_testbed::bucket::Faults;
use strandline_testbed::wall_clock_ms;
use tokio::time::sleep;

/// Time for many uploads and retention passes.
const A_WHILE: Duration = Duration::from_secs(3);
const HOUR: Duration = Duration::from_secs(3_600);
const HOUR_MS: i64 = 3_600_000;
const ENABLED: (&str, &str) = ("remote.storage.enable", "true");
const DISABLED: (&str, &str) = ("remote.storage.enable", "false");
const UNCLEAN: &[(&str, &str)] = &[("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")];

type Records = Vec<(i64, String)>;

fn tp() -> TopicPartition {
    TopicPartition::new("t", 0)
}

/// Creates the topic with [`TIERED`] and these changes.
async fn create(side: &Side, replicas: i32, changes: &[(&str, &str)]) {
    let topic = NewTopic::new("t").partitions(1).replication_factor(replicas);
    let topic = TIERED.iter().chain(changes).fold(topic, |topic, (key, value)| topic.config(*key, *value));
    side.sdk().admin().create_topic(topic).await.unwrap();
}

/// Writes records, and waits until they are only in the bucket.
async fn fill_remote(side: &Side, count: usize) -> Records {
    let records = side.fill("t", 0, count).await;
    side.await_offset("t", 0, LOCAL_START, records[count - 1].0 + 1).await;
    records
}

/// Writes a record of 1 KiB.
async fn write(side: &Side, key: &str, timestamp_ms: i64) -> (i64, String) {
    let mut builder = BatchBuilder::default();
    let value = format!("{key:.<1024}");
    builder.append(timestamp_ms, Some(key.as_bytes()), Some(value.as_bytes()), &[]);
    (produce(side, &builder.build()).await, value)
}

async fn produce(side: &Side, batch: &Bytes) -> i64 {
    eventually(async || side.try_produce("t", 0, batch).await).await
}

/// All committed records. Unlike [`Side::records`], it reads on after offsets without one.
async fn read_all(side: &Side) -> Records {
    let client = side.sdk();
    let mut records = Vec::new();
    let mut next = side.offset("t", 0, LOG_START).await;
    let end = side.offset("t", 0, LOG_END).await;
    while next < end {
        let page = client.read(&tp(), OffsetSpec::Offset(next), ReadOptions::default()).await.unwrap();
        let text = |value: Option<Bytes>| String::from_utf8(value.unwrap().to_vec()).unwrap();
        records.extend(page.records.into_iter().map(|record| (record.offset, text(record.value))));
        next = page.next_offset;
    }
    records
}

/// The log start, the local start and the last uploaded offset, once they had time to move.
async fn settled(side: &Side) -> [i64; 3] {
    sleep(A_WHILE).await;
    let mut offsets = [LOG_START, LOCAL_START, LAST_UPLOADED];
    for offset in &mut offsets {
        *offset = side.offset("t", 0, *offset).await;
    }
    offsets
}

async fn delete_before(side: &Side, offset: i64) {
    assert_eq!(side.sdk().admin().delete_records(&tp(), Some(offset)).await.unwrap(), offset);
}

/// Returns the index of the node.
async fn kill_leader(side: &mut Side) -> usize {
    let leader = side.leader("t", 0).await;
    side.nodes[leader].kill();
    leader
}

/// Waits until the node with this index is the only replica.
async fn move_to(side: &Side, index: usize) {
    side.sdk().admin().reassign(&tp(), vec![index as u64 + 1]).await.unwrap();
    eventually(async || (side.leader("t", 0).await == index).then_some(()).ok_or("it has not moved")).await;
}

/// The indexes of the leader and the follower of a topic with two replicas.
async fn pair(side: &Side) -> (usize, usize) {
    let leader = side.leader("t", 0).await;
    let topic = side.sdk().admin().describe_topic("t").await.unwrap();
    let mut replicas = topic.partitions[0].replicas.iter().map(|id| *id as usize - 1);
    (leader, replicas.find(|index| *index != leader).unwrap())
}

/// Kills one node and starts another.
async fn swap(side: &mut Side, from: usize, to: usize) {
    side.nodes[from].kill();
    side.nodes[to].start();
    assert_eq!(side.leader("t", 0).await, to);
}

/// The ends of all objects with records, from their names.
fn object_ends(bucket: &SimBucket) -> Vec<i64> {
    let end = |path: &String| path.rsplit('/').next()?.split('-').nth(1)?.parse().ok();
    bucket.record_paths().iter().map(|path| end(path).unwrap()).collect()
}

/// Waits until the next put has begun.
async fn await_put(bucket: &SimBucket) {
    let before = bucket.counts().puts;
    eventually(async || (bucket.counts().puts > before).then_some(()).ok_or("nothing is put")).await;
}

async fn await_deletion(bucket: &SimBucket, start: i64) {
    eventually(async || object_ends(bucket).into_iter().find(|end| *end <= start).map_or(Ok(()), Err)).await;
}

// ---- uploads ----

#[test]
fn a_few_records_are_uploaded_after_the_interval_and_full_objects_at_once() {
    let change = |node: &mut Node| node.config.remote_log_upload_interval = 4 * A_WHILE;
    on_tiered_cluster_with(1, change, async |side, bucket| {
        create(side, 1, &[("segment.bytes", "1000000"), ("local.retention.ms", "-2")]).await;
        side.fill("t", 0, 2).await;
        assert_eq!(settled(side).await, [0, 0, -1]);
        side.await_offset("t", 0, LAST_UPLOADED, 1).await;
        assert_eq!(object_ends(bucket), [2]);
        sleep(A_WHILE).await;
        let idle = bucket.counts();
        assert_eq!((settled(side).await, bucket.counts()), ([0, 0, 1], idle));
        side.fill("t", 0, 9).await;
        assert!(settled(side).await[2] >= 7);
    });
}

#[test]
fn an_outage_deletes_nothing_and_stops_neither_writes_nor_failover_nor_starts() {
    on_tiered_cluster(3, async |side, bucket| {
        create(side, 3, &[]).await;
        let mut records = fill_remote(side, 6).await;
        bucket.set_outage(true);
        records.extend(side.fill("t", 0, 9).await);
        let old = kill_leader(side).await;
        records.extend(side.fill("t", 0, 9).await);
        side.nodes[old].start();
        client(&side.nodes[old], 3).await;
        assert_eq!(settled(side).await, [0, 6, 5]);
        bucket.set_outage(false);
        side.await_offset("t", 0, LOCAL_START, 24).await;
        assert_eq!(read_all(side).await, records);
    });
}

#[test]
fn partitions_share_four_uploads_and_a_retry_sends_the_same_bytes() {
    on_tiered_cluster(1, async |side, bucket| {
        side.create_topic("t", 6, TIERED).await;
        // Slow puts overlap, whichever calls fail.
        let delay = Duration::from_millis(200);
        let upload_delay = Duration::from_secs(2);
        bucket.set_faults(Faults { errors: 0.4, delay, upload_delay, ..Faults::default() });
        let mut records = Vec::new();
        for partition in 0..6 {
            records.push(side.fill("t", partition, 10).await);
        }
        // The header of an object has the topic's settings.
        side.alter("t", &[("retention.bytes", "1000000")]).await.unwrap();
        sleep(5 * A_WHILE).await;
        bucket.set_faults(Faults { upload_delay, ..Faults::default() });
        for (partition, records) in (0..).zip(records) {
            side.await_offset("t", partition, LOCAL_START, 10).await;
            bucket.land_late_writes(1.0);
            assert_eq!(side.records("t", partition).await, records);
        }
        assert_eq!(bucket.uploads_max(), 4);
        let mut contents = BTreeMap::new();
        let mut repeats = 0;
        for write in bucket.take_writes() {
            if let Some(first) = contents.insert(write.path.clone(), write.content.clone()) {
                assert!(first == write.content, "{} has two contents", write.path);
                repeats += 1;
            }
        }
        assert!(repeats > 0);
    });
}

#[test]
fn uploads_into_a_wrong_bucket_do_not_count_and_are_repeated() {
    on_tiered_cluster(1, async |side, bucket| {
        create(side, 1, &[]).await;
        let mut records = fill_remote(side, 3).await;
        bucket.redirect(Some(&SimBucket::default()));
        records.extend(side.fill("t", 0, 9).await);
        assert_eq!(settled(side).await, [0, 3, 2]);
        bucket.redirect(None);
        side.await_offset("t", 0, LOCAL_START, 12).await;
        assert_eq!(read_all(side).await, records);
    });
}

#[test]
fn the_late_upload_of_a_dead_leader_changes_no_record_and_goes_with_the_log_start() {
    on_tiered_cluster(3, async |side, bucket| {
        create(side, 3, &[]).await;
        let mut records = fill_remote(side, 3).await;
        side.nodes[side.leader("t", 0).await].bucket().set_delay(A_WHILE);
        records.extend(side.fill("t", 0, 2).await);
        await_put(bucket).await;
        kill_leader(side).await;
        records.extend(fill_remote(side, 4).await);
        let agreed = bucket.record_paths().len();
        bucket.land_late_writes(1.0);
        assert!(bucket.record_paths().len() > agreed);
        assert_eq!(read_all(side).await, records);
        delete_before(side, 9).await;
        await_deletion(bucket, 9).await;
    });
}

// ---- local retention ----

#[test]
fn local_retention_keeps_its_size_on_every_replica() {
    on_tiered_cluster(3, async |side, _| {
        side.nodes[2].kill();
        let node = side.nodes[2].start_observed();
        client(&side.nodes[2], 3).await;
        create(side, 3, &[("local.retention.ms", "-2"), ("local.retention.bytes", "6000")]).await;
        let records = side.fill("t", 0, 30).await;
        assert_eq!(settled(side).await, [0, 24, 29]);
        assert_eq!(node.get().unwrap().partitions()[0].local_start.get(), 24);
        kill_leader(side).await;
        assert_eq!(side.offset("t", 0, LOCAL_START).await, 24);
        assert_eq!(read_all(side).await, records);
    });
}

#[test]
fn idempotency_keys_stay_local_for_their_window() {
    on_tiered_cluster(3, async |side, _| {
        create(side, 1, &[("dedup.key", "key"), ("dedup.window.ms", "20000")]).await;
        for number in 0..9 {
            write(side, &number.to_string(), 1_000).await;
        }
        assert_eq!(settled(side).await, [0, 0, 8]);
        move_to(side, (side.leader("t", 0).await + 1) % 3).await;
        assert_eq!(write(side, "1", 1_000).await.0, 1);
        assert_eq!(side.await_offset("t", 0, LOCAL_START, 9).await, 9);
    });
}

#[test]
fn a_new_replica_copies_only_the_tail_without_the_bucket_and_knows_its_producers() {
    on_tiered_cluster(3, async |side, bucket| {
        create(side, 1, &[]).await;
        let mut records = fill_remote(side, 30).await;
        let batch = built(Compression::None, Some((7, 0, 0)), &["once"]);
        records.push((produce(side, &batch).await, "once".to_owned()));
        records.extend(side.fill("t", 0, 9).await);
        assert_eq!(settled(side).await, [0, 30, 39]);
        bucket.set_outage(true);
        move_to(side, (side.leader("t", 0).await + 1) % 3).await;
        assert_eq!(settled(side).await, [0, 30, 39]);
        assert_eq!(produce(side, &batch).await, 30);
        bucket.set_outage(false);
        assert_eq!(read_all(side).await, records);
    });
}

#[test]
fn an_open_transaction_holds_uploads_back_and_its_abort_holds_in_the_bucket() {
    on_tiered_cluster(1, async |side, _| {
        create(side, 1, &[]).await;
        let mut records = fill_remote(side, 3).await;
        let mut producer = Transactional::new(side.node(), "id", TransactionFlow::Implicit).await;
        producer.write(0, "aborted").await;
        records.extend(side.fill("t", 0, 12).await);
        assert_eq!(settled(side).await, [0, 3, 2]);
        producer.end(false).await;
        side.await_offset("t", 0, LAST_UPLOADED, 16).await;
        side.await_offset("t", 0, LOCAL_START, 4).await;
        assert_eq!(read_all(side).await, records);
    });
}

// ---- retention and DeleteRecords ----

#[test]
fn retention_by_time_deletes_the_old_objects_and_keeps_the_new_ones() {
    on_tiered_cluster(1, async |side, bucket| {
        create(side, 1, &[]).await;
        fill_remote(side, 12).await;
        let new = [write(side, "new", wall_clock_ms()).await];
        side.await_offset("t", 0, LOCAL_START, 13).await;
        side.alter("t", &[("retention.ms", "15000")]).await.unwrap();
        assert_eq!(settled(side).await, [12, 13, 12]);
        await_deletion(bucket, 12).await;
        assert_eq!(read_all(side).await, new);
        side.await_offset("t", 0, LOG_START, 13).await;
        await_deletion(bucket, 13).await;
    });
}

#[test]
fn retention_by_size_counts_a_record_in_both_tiers_once() {
    for local_retention_ms in ["1", "-2"] {
        on_tiered_cluster(1, async |side, bucket| {
            create(side, 1, &[("retention.bytes", "20000"), ("local.retention.ms", local_retention_ms)])
                .await;
            let records = side.fill("t", 0, 45).await;
            let [start, local_start, _] = settled(side).await;
            // The limit is 18 records, and an object has up to three.
            assert!((24..=28).contains(&start) && local_start >= start, "{start}, {local_start}");
            await_deletion(bucket, start).await;
            assert_eq!(read_all(side).await, records[start as usize..]);
        });
    }
}

#[test]
fn timestamps_in_the_future_hold_back_neither_tier() {
    on_tiered_cluster(1, async |side, bucket| {
        create(side, 1, &[("retention.ms", "8000")]).await;
        for _ in 0..7 {
            write(side, "early", wall_clock_ms() + HOUR_MS).await;
        }
        assert_eq!(settled(side).await, [0, 7, 6]);
        side.await_offset("t", 0, LOG_START, 7).await;
        await_deletion(bucket, 7).await;
    });
}

#[test]
fn retention_and_delete_records_pass_the_remote_end_during_an_outage() {
    on_tiered_cluster(1, async |side, bucket| {
        create(side, 1, &[]).await;
        let mut records = fill_remote(side, 6).await;
        bucket.set_outage(true);
        records.extend(side.fill("t", 0, 24).await);
        side.alter("t", &[("retention.bytes", "12000")]).await.unwrap();
        assert_eq!(settled(side).await[..2], [18, 18]);
        delete_before(side, 20).await;
        assert_eq!(read_all(side).await, records[20..]);
        bucket.set_outage(false);
        side.await_offset("t", 0, LOCAL_START, 30).await;
        await_deletion(bucket, 20).await;
        assert_eq!(read_all(side).await, records[20..]);
    });
}

#[test]
fn a_failover_keeps_deleted_records_deleted_and_the_next_leader_removes_their_objects() {
    on_tiered_cluster(3, async |side, bucket| {
        create(side, 3, &[]).await;
        let records = fill_remote(side, 20).await;
        let dir = PartitionDir::of(&bucket.record_paths()[0]).unwrap();
        let foreign = format!("{}/notes.txt", dir.path());
        bucket.insert(&foreign, Bytes::from_static(b"of the operator"));
        side.nodes[side.leader("t", 0).await].bucket().set_outage(true);
        delete_before(side, 10).await;
        kill_leader(side).await;
        assert_eq!(side.offset("t", 0, LOG_START).await, 10);
        await_deletion(bucket, 10).await;
        assert_eq!(settled(side).await, [10, 20, 19]);
        assert_eq!(read_all(side).await, records[10..]);
        assert_eq!(BucketLog::of(&dir, &bucket.listing("")).start.unwrap().1.get(), 10);
        assert_eq!(bucket.paths().iter().filter(|path| path.ends_with(".start")).count(), 1);
        assert!(bucket.object(&foreign).is_some());
    });
}

#[test]
fn delete_records_inside_a_batch_that_is_being_uploaded_keeps_the_rest_of_it() {
    on_tiered_cluster(1, async |side, bucket| {
        create(side, 1, &[]).await;
        fill_remote(side, 2).await;
        bucket.set_delay(A_WHILE);
        side.write("t", 0, &["a", "b", "c"]).await;
        await_put(bucket).await;
        delete_before(side, 4).await;
        bucket.set_delay(Duration::ZERO);
        let records = [vec![(4, "c".to_owned())], fill_remote(side, 4).await].concat();
        bucket.land_late_writes(1.0);
        assert_eq!(read_all(side).await, records);
    });
}

// ---- unclean elections and gaps ----

#[test]
fn a_leader_that_lacks_remote_records_continues_at_the_remote_end() {
    on_tiered_cluster(3, async |side, _| {
        create(side, 2, UNCLEAN).await;
        let mut records = side.fill("t", 0, 2).await;
        let (first, second) = pair(side).await;
        side.nodes[second].kill();
        records.extend(fill_remote(side, 10).await);
        swap(side, first, second).await;
        records.extend(fill_remote(side, 2).await);
        assert_eq!(records[12].0, 12);
        assert_eq!(read_all(side).await, records);
    });
}

#[test]
fn the_bucket_wins_over_a_longer_log_of_another_history() {
    on_tiered_cluster(3, async |side, bucket| {
        create(side, 2, UNCLEAN).await;
        let mut records = fill_remote(side, 2).await;
        let (first, second) = pair(side).await;
        bucket.set_outage(true);
        side.nodes[second].kill();
        side.fill("t", 0, 10).await;
        swap(side, first, second).await;
        bucket.set_outage(false);
        records.extend(fill_remote(side, 4).await);
        swap(side, second, first).await;
        assert_eq!(read_all(side).await, records);
        assert_eq!(side.write("t", 0, &["next"]).await, 6);
    });
}

#[test]
fn a_leader_that_starts_above_the_last_run_leaves_a_gap_and_keeps_the_log_start() {
    // Only the followers apply retention before tiering begins.
    let change = |node: &mut Node| {
        if node.config.node_id.0 == 1 {
            node.config.log_retention_check_interval = HOUR;
        }
    };
    on_tiered_cluster_with(3, change, async |side, bucket| {
        create(side, 1, &[DISABLED, ("retention.bytes", "6000")]).await;
        move_to(side, 0).await;
        side.sdk().admin().reassign(&tp(), vec![1, 2, 3]).await.unwrap();
        sleep(A_WHILE).await;
        let records = side.fill("t", 0, 60).await;
        sleep(A_WHILE).await;
        bucket.set_delay(Duration::from_millis(300));
        side.alter("t", &[ENABLED, ("retention.bytes", "-1")]).await.unwrap();
        side.await_offset("t", 0, LAST_UPLOADED, 0).await;
        side.nodes[0].bucket().set_outage(true);
        let [.., last] = settled(side).await;
        assert_eq!((kill_leader(side).await, last < 50), (0, true));
        bucket.set_delay(Duration::ZERO);
        side.await_offset("t", 0, LOCAL_START, 60).await;
        assert_eq!(read_all(side).await, [&records[..=last as usize], &records[54..]].concat());
    });
}

// ---- changes of the settings ----

#[test]
fn copy_disable_stops_uploads_but_neither_reads_nor_retention() {
    on_tiered_cluster(1, async |side, bucket| {
        create(side, 1, &[]).await;
        let mut records = fill_remote(side, 6).await;
        side.alter("t", &[("remote.log.copy.disable", "true")]).await.unwrap();
        for _ in 0..9 {
            records.push(write(side, "new", wall_clock_ms()).await);
        }
        assert_eq!(settled(side).await, [0, 6, 5]);
        assert_eq!(read_all(side).await, records);
        side.alter("t", &[("retention.ms", &HOUR_MS.to_string())]).await.unwrap();
        await_deletion(bucket, i64::MAX).await;
        side.alter("t", &[("remote.log.copy.disable", "false")]).await.unwrap();
        side.await_offset("t", 0, LOCAL_START, 15).await;
        assert_eq!(read_all(side).await, records[6..]);
    });
}

#[test]
fn disabling_needs_consent_and_enabling_again_begins_at_the_local_start() {
    on_tiered_cluster(3, async |side, bucket| {
        create(side, 3, &[]).await;
        fill_remote(side, 9).await;
        let refusal = side.alter("t", &[DISABLED]).await.unwrap_err();
        assert!(refusal.contains("remote.log.delete.on.disable"), "{refusal}");
        let old = bucket.record_paths();
        side.alter("t", &[DISABLED, ("remote.log.delete.on.disable", "true")]).await.unwrap();
        let records = side.fill("t", 0, 9).await;
        assert_eq!((settled(side).await, bucket.record_paths()), ([9, 9, -1], old));
        side.alter("t", &[ENABLED]).await.unwrap();
        await_deletion(bucket, 9).await;
        assert_eq!(settled(side).await, [9, 18, 17]);
        assert_eq!(read_all(side).await, records);
    });
}

#[test]
fn a_formerly_compacted_topic_is_uploaded_with_its_gaps() {
    let change = |node: &mut Node| node.config.log_cleaner_backoff = Duration::from_millis(200);
    on_tiered_cluster_with(1, change, async |side, _| {
        create(side, 1, &[DISABLED, ("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0")]).await;
        for number in 0..40 {
            write(side, &(if number % 9 == 4 { number } else { 0 }).to_string(), 1_000).await;
        }
        sleep(A_WHILE).await;
        assert!(side.alter("t", &[ENABLED]).await.unwrap_err().contains("compact"));
        side.alter("t", &[("cleanup.policy", "delete")]).await.unwrap();
        let records = read_all(side).await;
        assert!((5..10).contains(&records.len()), "{} records are left", records.len());
        side.alter("t", &[ENABLED]).await.unwrap();
        side.await_offset("t", 0, LOCAL_START, 40).await;
        assert_eq!(read_all(side).await, records);
        assert!(side.alter("t", &[("cleanup.policy", "compact")]).await.unwrap_err().contains("compact"));
    });
}
