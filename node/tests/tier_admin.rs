//! The administration of tiered topics: enabling, describing, deleting, and recovering their metadata.

use crate::common::tiered::*;
use crate::link_pull::delete_before;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline_bucket::{Entry, PartitionDir};
use strandline_client::{NewTopic, TierDescription, TopicPartition};
use strandline_metadata::tier::RemoteLog;
use strandline_metadata::{Image, MetadataVersion};
use strandline_node::inspect::Inspect;
use strandline_node::recover::add_uploads;
use tokio::time::{sleep, timeout};

const ON: (&str, &str) = ("remote.storage.enable", "true");
const OFF: (&str, &str) = ("remote.storage.enable", "false");

#[track_caller]
fn assert_refused(outcome: Result<(), String>, cause: &str) {
    let error = outcome.unwrap_err();
    assert!(error.contains(cause), "{error}");
}

/// Writes 12 records, and waits until they are only in the bucket.
async fn upload(side: &Side, topic: &str) -> Vec<(i64, String)> {
    let records = side.fill(topic, 0, 12).await;
    side.await_offset(topic, 0, LOCAL_START, records[11].0 + 1).await;
    records
}

async fn problems(side: &Side) -> String {
    let nodes = side.sdk().admin().describe_nodes().await.unwrap();
    nodes.into_iter().filter_map(|node| node.report).flat_map(|report| report.problems).collect()
}

/// Waits until the problems that `cluster doctor` shows contain a text, or no longer do.
async fn await_problem(side: &Side, text: &str, is_shown: bool) {
    eventually(async || match problems(side).await {
        all if all.contains(text) == is_shown => Ok(()),
        all => Err(all),
    })
    .await;
}

async fn describe(side: &Side) -> TierDescription {
    let admin = side.sdk().admin();
    let brokers = admin.cluster_status().await.unwrap().brokers;
    let topics = admin.list_topics().await.unwrap();
    let within = Duration::from_secs(5);
    let (tp, tier) = admin.describe_tiers(&brokers, &topics, within).await.pop_first().unwrap();
    // Placement uses this size.
    assert_eq!(admin.log_sizes(&brokers, &topics, within).await[&tp], tier.local_bytes);
    tier
}

async fn restart(side: &mut Side) -> Arc<OnceLock<Inspect>> {
    side.nodes[0].kill();
    let node = side.nodes[0].start_observed();
    crate::common::client(&side.nodes[0], 1).await;
    node
}

#[test]
fn enabling_is_refused_with_the_cause_until_every_node_reads_the_bucket() {
    on_tiered_cluster(3, async |side, bucket| {
        side.create_topic("t", 1, &[]).await;
        bucket.set_outage(true);
        assert_refused(side.alter("t", &[ON]).await, "cannot write to the bucket");
        bucket.set_outage(false);
        side.nodes[2].bucket().redirect(Some(&SimBucket::default()));
        assert_refused(side.alter("t", &[ON]).await, "that all nodes share");
        side.nodes[2].bucket().redirect(None);
        side.sdk().admin().create_topic(NewTopic::new("v").config(ON.0, ON.1).validate_only()).await.unwrap();
        assert_eq!(bucket.paths(), [""; 0]);
        side.alter("t", &[ON]).await.unwrap();

        // Now the bucket is agreed, and another one does not replace it.
        let other = SimBucket::default();
        side.nodes.iter().for_each(|node| node.bucket().redirect(Some(&other)));
        side.create_topic("u", 1, &[]).await;
        assert_refused(side.alter("u", &[ON]).await, "does not exist in the bucket");
        side.alter("t", &[ON, ("retention.ms", "1000")]).await.unwrap();
        side.alter("t", &[OFF]).await.unwrap();
        side.alter("u", &[ON]).await.unwrap();
    });
}

#[test]
fn enabling_needs_a_bucket_and_the_upgrade() {
    let refused = |change: fn(&mut crate::common::Node), cause: &str| {
        on_tiered_cluster_with(1, change, async |side, bucket| {
            side.create_topic("t", 1, &[OFF, ("local.retention.ms", "1")]).await;
            assert_refused(side.alter("t", &[ON]).await, cause);
            assert_eq!(bucket.paths(), [""; 0]);
            side.nodes[0].kill();
        });
    };
    refused(
        |node| (node.bucket, node.config.remote_log_location) = (None, None),
        "remote.log.location is not set",
    );
    refused(|node| node.metadata_version_max = MetadataVersion::V10, "strandline cluster upgrade");
}

#[test]
fn operators_see_both_sizes_and_the_backlog_of_an_outage() {
    on_tiered_cluster(1, async |side, bucket| {
        side.create_topic("t", 1, TIERED).await;
        upload(side, "t").await;
        let tier = describe(side).await;
        let stored =
            bucket.record_paths().iter().map(|path| bucket.object(path).unwrap().len() as u64).sum::<u64>();
        assert_eq!((tier.remote_bytes, tier.remote_end, tier.remote_only_records()), (stored, 12, 12));
        assert!(tier.local_bytes <= 4096 && tier.backlog_bytes == 0, "{tier:?}");
        bucket.set_outage(true);
        side.fill("t", 0, 8).await;
        await_problem(side, "uploads fail for partition t:0", true).await;
        let tier = describe(side).await;
        assert!(tier.backlog_bytes > 4096 && tier.upload_error.is_some(), "{tier:?}");
        bucket.set_outage(false);
        await_problem(side, "uploads fail", false).await;

        for path in bucket.record_paths() {
            bucket.remove(&path);
        }
        restart(side).await;
        await_problem(side, "records are missing in partition t:0", true).await;
        // A lookup by time reads the first object, and is repeated while it fails.
        assert!(timeout(Duration::from_secs(3), side.offset("t", 0, 0)).await.is_err());
        await_problem(side, "reads from the bucket fail", true).await;
        // No reader waits for deleted records, so the problem ends before its minute is over.
        delete_before(side, 12).await;
        sleep(Duration::from_secs(5)).await;
        let remaining = problems(side).await;
        assert!(!remaining.contains("reads from the bucket fail"), "{remaining}");
    });
}

#[test]
fn the_objects_of_a_deleted_topic_go_after_a_delay_that_outlasts_restarts() {
    let change =
        |node: &mut crate::common::Node| node.config.remote_log_delete_delay = Duration::from_secs(48);
    on_tiered_cluster_with(1, change, async |side, bucket| {
        side.create_topic("kept", 1, TIERED).await;
        let records = upload(side, "kept").await;
        let kept = bucket.record_paths();
        side.create_topic("t", 2, TIERED).await;
        upload(side, "t").await;
        let all = bucket.record_paths();
        side.sdk().admin().delete_topic("t").await.unwrap();
        sleep(Duration::from_secs(40)).await;
        assert_eq!(bucket.record_paths(), all);
        let node = restart(side).await;
        sleep(Duration::from_secs(20)).await;
        assert_eq!(bucket.record_paths(), kept);
        assert!(node.get().unwrap().image().tiers.deleted.is_empty());
        assert_eq!(side.records("kept", 0).await, records);
    });
}

#[test]
fn the_objects_of_an_ended_tier_wait_for_the_right_bucket_and_the_next_tier_stays() {
    on_tiered_cluster(1, async |side, bucket| {
        side.create_topic("t", 1, TIERED).await;
        upload(side, "t").await;
        let old = bucket.record_paths();
        assert_refused(side.alter("t", &[OFF]).await, "remote.log.delete.on.disable=true");
        side.alter("t", &[OFF, ("remote.log.delete.on.disable", "true")]).await.unwrap();
        side.alter("t", &[ON]).await.unwrap();
        let records = upload(side, "t").await;
        side.nodes[0].bucket().redirect(Some(&SimBucket::default()));
        await_problem(side, "cannot delete the old objects of topic t", true).await;
        side.nodes[0].bucket().redirect(None);
        await_problem(side, "cannot delete the old objects", false).await;
        assert!(old.iter().all(|path| bucket.object(path).is_none()));
        assert_eq!(side.offset("t", 0, LOG_START).await, 12);
        assert_eq!(side.records("t", 0).await, records);
    });
}

#[test]
fn the_objects_of_a_deleted_topic_are_forgotten_once_the_nodes_have_no_bucket() {
    on_tiered_cluster(1, async |side, bucket| {
        side.create_topic("t", 1, TIERED).await;
        upload(side, "t").await;
        bucket.set_outage(true);
        side.sdk().admin().delete_topic("t").await.unwrap();
        await_problem(side, "remove remote.log.location", true).await;
        side.nodes[0].bucket = None;
        side.nodes[0].config.remote_log_location = None;
        let node = restart(side).await;
        sleep(Duration::from_secs(20)).await;
        assert!(node.get().unwrap().image().tiers.deleted.is_empty());
        await_problem(side, "old objects", false).await;
    });
}

#[test]
fn recovered_metadata_learns_later_uploads_and_trims_from_the_bucket() {
    on_tiered_cluster(1, async |side, bucket| {
        let log_of = |image: &Image| RemoteLog::clone(image.tiers.logs.values().next().unwrap());
        let outline = |image: &Image| {
            let log = log_of(image);
            let epochs = (log.log_start.0..log.end().0).map(|offset| log.epoch_at(offset.into()));
            let runs: Vec<_> = log.runs.iter().map(|run| (run.name, run.end)).collect();
            (log.log_start, runs, epochs.collect::<Vec<_>>())
        };
        side.create_topic("t", 1, TIERED).await;
        let mut copies = Vec::new();
        for round in 0..2 {
            let node = restart(side).await;
            for _ in 0..2 {
                copies.push(Image::clone(&node.get().unwrap().image()));
                upload(side, "t").await;
            }
            side.sdk()
                .admin()
                .delete_records(&TopicPartition::new("t", 0), Some(7 + 7 * round))
                .await
                .unwrap();
            sleep(Duration::from_secs(10)).await;
            copies.push(Image::clone(&node.get().unwrap().image()));
        }
        let newest = outline(&copies[5]);
        for mut copy in copies.clone() {
            let is_behind = log_of(&copy).end().0 < 48;
            assert_eq!(add_uploads(&mut copy, bucket).await.unwrap() > 0, is_behind);
            assert_eq!((outline(&copy), copy.check()), (newest.clone(), Ok(())));
        }
        assert_refused(add_uploads(&mut copies[1], &SimBucket::default()).await.map(drop), "does not exist");

        // The last object has overtaken one that never arrived.
        let base = |path: &String| match PartitionDir::of(path).unwrap().parse(path) {
            Some(Entry::Object(_, name)) => name.base,
            other => panic!("{other:?}"),
        };
        let mut paths = bucket.record_paths();
        paths.sort_by_key(base);
        let missing = &paths[paths.len() - 2];
        bucket.remove(missing);
        add_uploads(&mut copies[1], bucket).await.unwrap();
        assert_eq!(log_of(&copies[1]).end(), base(missing));
    });
}
