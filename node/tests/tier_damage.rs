//! Buckets that lack objects, or have objects of another history. The tests use the topic `t`.

use crate::common::tiered::*;
use crate::common::wire::Wire;
use std::ops::Range;
use std::time::Duration;
use strandline_bucket::{BucketLog, Entry, PartitionDir};
use strandline_client::TopicPartition;
use strandline_kafka::requests::fetch;
use tokio::time::sleep;

const ENABLED: (&str, &str) = ("remote.storage.enable", "true");
const A_WHILE: Duration = Duration::from_secs(3);

fn offsets(path: &str) -> Range<i64> {
    let Some(Entry::Object(_, name)) = PartitionDir::of(path).unwrap().parse(path) else { panic!("{path}") };
    name.base.get()..name.end.get()
}

/// Creates the topic with 20 records in both tiers, several in each object.
async fn prepare(side: &Side, segment_bytes: &str) -> Vec<(i64, String)> {
    side.create_topic("t", 1, &[("segment.bytes", segment_bytes), ("retention.ms", "-1")]).await;
    let records = side.fill("t", 0, 20).await;
    side.alter("t", &[ENABLED]).await.unwrap();
    side.await_offset("t", 0, LAST_UPLOADED, 19).await;
    sleep(A_WHILE).await;
    records
}

async fn empty_disks(side: &Side) {
    side.alter("t", TIERED).await.unwrap();
    side.await_offset("t", 0, LOCAL_START, 20).await;
}

async fn accept_loss(side: &Side, dry_run: bool) -> Vec<i64> {
    let loss = side.sdk().admin().accept_loss(&TopicPartition::new("t", 0), dry_run).await;
    loss.unwrap().lost.into_iter().flatten().collect()
}

#[test]
fn lost_and_damaged_objects_are_written_again_before_the_disks_give_up_their_records() {
    on_tiered_cluster(1, async |side, bucket| {
        let records = prepare(side, "4096").await;
        let paths = bucket.record_paths();
        let cut = bucket.object(&paths[3]).unwrap();
        bucket.remove(&paths[0]);
        bucket.remove(&paths[1]);
        bucket.flip_bit(&paths[2], 20);
        bucket.insert(&paths[3], cut.slice(..cut.len() - 1));
        bucket.insert(&paths[4], Default::default());
        bucket.remove(paths.last().unwrap());
        empty_disks(side).await;
        assert_eq!(side.records("t", 0).await, records);
    });
}

#[test]
fn an_accepted_loss_costs_only_the_missing_object_and_the_damaged_block() {
    on_tiered_cluster(3, async |side, bucket| {
        let mut records = prepare(side, "4096").await;
        let paths = bucket.record_paths();
        empty_disks(side).await;
        bucket.remove(&paths[1]);
        bucket.flip_bit(&paths[3], bucket.object(&paths[3]).unwrap().len() - 9);
        let flipped = offsets(&paths[3]).end - 1;
        let leader = side.leader("t", 0).await;
        Wire::introduced(&side.nodes[leader]).await.ask(11, &fetch("t", 0, flipped)).await;
        sleep(A_WHILE).await;
        let lost: Vec<i64> = offsets(&paths[1]).chain([flipped]).collect();
        assert_eq!(accept_loss(side, true).await, lost);
        let findings = side.sdk().admin().diagnose().await.unwrap().findings;
        assert!(
            findings.iter().any(|it| it.what.contains("missing or damaged in the bucket")),
            "{findings:?}"
        );

        bucket.redirect(Some(&SimBucket::default()));
        side.sdk().admin().accept_loss(&TopicPartition::new("t", 0), false).await.unwrap_err();
        bucket.redirect(None);
        assert_eq!(accept_loss(side, false).await, lost);
        records.retain(|(offset, _)| !lost.contains(offset));
        assert_eq!(side.records("t", 0).await, records);
        assert!(accept_loss(side, true).await.is_empty());
        side.nodes[leader].kill();
        assert_eq!(side.records("t", 0).await, records);
    });
}

#[test]
fn an_object_that_is_put_back_while_its_loss_is_accepted_is_not_overwritten() {
    on_tiered_cluster(1, async |side, bucket| {
        let records = prepare(side, "4096").await;
        let paths = bucket.record_paths();
        empty_disks(side).await;
        let good = bucket.object(&paths[3]).unwrap();
        bucket.flip_bit(&paths[3], good.len() - 9);
        Wire::introduced(&side.nodes[0]).await.ask(11, &fetch("t", 0, offsets(&paths[3]).end - 1)).await;
        sleep(A_WHILE).await;
        bucket.set_delay(Duration::from_millis(20));
        let put_back = tokio::time::timeout(10 * A_WHILE, async {
            while !bucket.paths().iter().any(|path| path.ends_with(".damaged")) {
                sleep(Duration::from_millis(1)).await;
            }
            bucket.insert(&paths[3], good.clone());
        });
        let admin = side.sdk().admin();
        let tp = TopicPartition::new("t", 0);
        let (loss, put_back) = tokio::join!(admin.accept_loss(&tp, false), put_back);
        assert!(put_back.is_ok() && loss.is_err(), "{loss:?}");
        assert_eq!(bucket.object(&paths[3]), Some(good));
        assert_eq!(side.records("t", 0).await, records);
    });
}

#[test]
fn an_object_that_is_partly_local_loses_only_the_rest_and_may_come_back() {
    for comes_back in [false, true] {
        on_tiered_cluster(1, async |side, bucket| {
            let mut records = prepare(side, "4700").await;
            side.alter("t", &[("local.retention.bytes", "16000")]).await.unwrap();
            let start = side.await_offset("t", 0, LOCAL_START, 1).await;
            let path = bucket.record_paths().into_iter().find(|it| offsets(it).contains(&start)).unwrap();
            let content = bucket.remove(&path).unwrap();
            let lost = Vec::from_iter(offsets(&path).start..start);
            assert!(!lost.is_empty(), "{path} begins at the local start");
            empty_disks(side).await;
            if comes_back {
                bucket.insert(&path, content);
            } else {
                assert_eq!(accept_loss(side, false).await, lost);
                records.retain(|(offset, _)| !lost.contains(offset));
            }
            assert_eq!(side.records("t", 0).await, records);
            side.nodes[0].kill();
        });
    }
}

#[test]
fn neither_readers_nor_restores_get_the_history_that_an_older_copy_has_replaced() {
    on_tiered_cluster(1, async |side, bucket| {
        let mut records = prepare(side, "4096").await;
        empty_disks(side).await;
        side.nodes[0].kill();
        let copy = side.nodes[0].disk.fork(1);
        let shared = bucket.record_paths();
        for end in [21, 22] {
            side.nodes[0].start();
            side.fill("t", 0, 1).await;
            side.await_offset("t", 0, LOCAL_START, end).await;
            side.nodes[0].kill();
        }
        let mut abandoned = bucket.record_paths();
        abandoned.retain(|path| !shared.contains(path));
        side.nodes[0].disk = copy;
        side.nodes[0].start();
        records.extend(side.fill("t", 0, 5).await);
        side.await_offset("t", 0, LOCAL_START, 25).await;
        assert_eq!(side.records("t", 0).await, records);
        let dir = PartitionDir::of(&shared[0]).unwrap();
        let spans = BucketLog::of(&dir, &bucket.listing("")).spans;
        assert_eq!(spans.last().unwrap().end.get(), 25);
        assert!(spans.iter().all(|span| !abandoned.contains(&dir.object(span.run, &span.name))));
        assert!(abandoned.iter().all(|path| bucket.object(path).is_some()));
    });
}

#[test]
fn a_node_that_may_not_list_refuses_tiering_and_keeps_its_records() {
    on_tiered_cluster(1, async |side, _| {
        prepare(side, "4096").await;
        side.node().bucket().refuse_listings(true);
        side.create_topic("other", 1, &[]).await;
        assert!(side.alter("other", &[ENABLED]).await.unwrap_err().contains("permission to list"));
        side.alter("t", TIERED).await.unwrap();
        sleep(A_WHILE).await;
        assert_eq!(side.offset("t", 0, LOCAL_START).await, 0);
        let findings = side.sdk().admin().diagnose().await.unwrap().findings;
        assert!(findings.iter().any(|it| it.what.contains("AccessDenied")), "{findings:?}");
    });
}
