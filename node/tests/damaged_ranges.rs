//! Damage in front of a log's end is repaired from any copy, and given up only by an operator. The tests use the
//! topic `t`, with one record in each batch.

use crate::common::Node;
use crate::common::linked::on_two_clusters_with;
use crate::common::tiered::*;
use crate::common::wire::{Wire, batch};
use kafka_protocol::error::ResponseError::KafkaStorageError;
use std::path::PathBuf;
use std::time::Duration;
use strandline_client::queue::{Outcome, ReceiveOptions};
use strandline_client::{ErrorCode, Finding, OffsetSpec, ReadOptions, TopicPartition};
use strandline_kafka::requests::{fetch, produce};
use strandline_metadata::MetadataVersion;
use strandline_storage::disk::Disk;
use tokio::time::sleep;

const KEPT: &[(&str, &str)] = &[("segment.bytes", "4096"), ("retention.ms", "-1")];
const ENABLED: (&str, &str) = ("remote.storage.enable", "true");
const A_WHILE: Duration = Duration::from_secs(3);

/// Lets reads, and only reads, find damage.
fn uncached(node: &mut Node) {
    (node.config.tail_cache_bytes, node.config.scrub_bytes_per_second) = (0, 0);
    node.config.auto_leader_rebalance_enable = false;
}

fn tp() -> TopicPartition {
    TopicPartition::new("t", 0)
}

fn value(offset: i64) -> String {
    format!("record {offset:.<500}")
}

fn all_but(end: i64, lost: &[i64]) -> Vec<(i64, String)> {
    (0..end).filter(|offset| !lost.contains(offset)).map(|offset| (offset, value(offset))).collect()
}

async fn write(side: &Side, offsets: std::ops::Range<i64>) {
    for offset in offsets {
        assert_eq!(side.write("t", 0, &[&value(offset)]).await, offset);
    }
}

/// Creates the topic with 20 records, and returns the indexes of the leader and of the nodes after it.
async fn prepare(side: &Side) -> [usize; 3] {
    side.create_topic("t", 1, KEPT).await;
    write(side, 0..20).await;
    let leader = side.leader("t", 0).await;
    [0, 1, 2].map(|step| (leader + step) % side.nodes.len())
}

/// Returns the places in segments that have the intact value of an offset.
fn places(node: &Node, offset: i64) -> Vec<(PathBuf, u64)> {
    let value = value(offset);
    let paths = node.disk.files().into_iter().map(|(path, _)| path);
    let segments = paths.filter(|it| it.starts_with("/data/logs") && it.extension() == Some("log".as_ref()));
    let place = |path: PathBuf| {
        let content = node.disk.read_file(&path, 1 << 20).unwrap();
        Some((path, content.windows(value.len()).position(|bytes| bytes == value.as_bytes())? as u64))
    };
    segments.filter_map(place).collect()
}

fn damage(node: &Node, offsets: &[i64]) {
    for offset in offsets {
        let (path, at) = places(node, *offset).pop().expect("the node has the record");
        node.disk.flip_bit(&path, at, 0).unwrap();
    }
}

async fn assert_unreadable(node: &Node, offset: i64) {
    let response = Wire::introduced(node).await.ask(11, &fetch("t", 0, offset)).await;
    assert_eq!(response.responses[0].partitions[0].error_code, KafkaStorageError.code());
}

async fn await_finding(side: &Side, kind: &str, text: &str) -> Finding {
    eventually(async || {
        let findings = side.sdk().admin().diagnose().await.unwrap().findings;
        findings.iter().find(|it| it.kind.name == kind && it.what.contains(text)).cloned().ok_or(findings)
    })
    .await
}

/// Waits until the partition has this many replicas, all in sync and without known damage. Returns its leader epoch.
async fn await_healthy(side: &Side, replicas: usize) -> i32 {
    eventually(async || {
        let admin = side.sdk().admin();
        let partition = admin.describe_topic("t").await.unwrap().partitions.remove(0);
        let reports = admin.describe_nodes().await.unwrap().into_iter().filter_map(|node| node.report);
        let ranges: Vec<_> = reports.flat_map(|report| report.damaged_ranges).collect();
        let is_healthy =
            ranges.is_empty() && [partition.replicas.len(), partition.isr.len()] == [replicas; 2];
        is_healthy.then_some(partition.leader_epoch).ok_or((partition, ranges))
    })
    .await
}

async fn accept_loss(side: &Side, dry_run: bool) -> Vec<i64> {
    side.sdk().admin().accept_loss(&tp(), dry_run).await.unwrap().lost.into_iter().flatten().collect()
}

async fn assert_each_replica_serves(side: &Side, expected: &[(i64, String)]) {
    await_healthy(side, side.nodes.len()).await;
    for id in 1..=side.nodes.len() as u64 {
        side.sdk().admin().move_leadership(&tp(), Some(id)).await.unwrap();
        sleep(A_WHILE).await;
        assert_eq!(side.records("t", 0).await, expected, "node {id}");
    }
}

#[test]
fn replicas_with_overlapping_damage_repair_each_other_and_keep_their_roles() {
    on_tiered_cluster_with(3, uncached, async |side, _| {
        let nodes = prepare(side).await;
        let epoch = await_healthy(side, 3).await;
        for (node, offsets) in nodes.into_iter().zip([[2, 3, 4, 19], [2, 4, 5, 12], [1, 3, 5, 19]]) {
            damage(&side.nodes[node], &offsets);
        }
        assert_eq!(side.records("t", 0).await, all_but(20, &[]));
        write(side, 20..21).await;
        assert_eq!(await_healthy(side, 3).await, epoch);
        assert_each_replica_serves(side, &all_but(21, &[])).await;
    });
}

#[test]
fn a_replica_without_its_segments_does_not_lead_until_it_has_copied_them() {
    on_tiered_cluster_with(3, uncached, async |side, _| {
        let [empty, whole @ ..] = prepare(side).await;
        write(side, 20..200).await;
        // Its journal must not have the records any more.
        sleep(Duration::from_secs(200)).await;
        let node = &mut side.nodes[empty];
        node.kill();
        for (path, _) in node.disk.files() {
            if path.starts_with("/data/logs") && path.extension() == Some("log".as_ref()) {
                node.disk.remove_file(&path).unwrap();
            }
        }
        node.start();
        // The repair must outlast the first diagnosis, which may wait 2 s for the node that starts.
        for source in whole.map(|at| &side.nodes[at]) {
            source.pace().set_read(Duration::from_millis(1_500), &source.disk);
        }
        await_finding(side, "records-damaged", "t-0").await;
        let admin = side.sdk().admin();
        let id = empty as u64 + 1;
        eventually(async || admin.move_leadership(&tp(), Some(id)).await).await;
        sleep(Duration::from_secs(2)).await;
        assert!(places(&side.nodes[empty], 150).is_empty(), "the repair is still under way");
        assert_ne!(admin.describe_topic("t").await.unwrap().partitions[0].leader, Some(id));
        for source in whole.map(|at| &side.nodes[at]) {
            source.pace().set_read(Duration::ZERO, &source.disk);
        }
        await_healthy(side, 3).await;
        assert_each_replica_serves(side, &all_but(200, &[])).await;
    });
}

#[test]
fn a_follower_repairs_what_its_scrub_finds() {
    on_tiered_cluster(3, async |side, _| {
        let follower = &side.nodes[prepare(side).await[1]];
        damage(follower, &[3]);
        eventually(async || places(follower, 3).pop().ok_or("still damaged")).await;
        await_healthy(side, 3).await;
    });
}

#[test]
fn a_replica_that_is_down_with_the_only_copy_is_neither_given_up_nor_removed() {
    on_tiered_cluster_with(3, uncached, async |side, _| {
        let [leader, follower, good] = prepare(side).await;
        side.nodes[good].kill();
        write(side, 20..22).await;
        [leader, follower].into_iter().for_each(|node| damage(&side.nodes[node], &[3]));
        assert_unreadable(&side.nodes[leader], 3).await;
        await_finding(side, "records-damaged", &format!("3 to 3 of t-0 (waiting for node {}", good + 1))
            .await;
        let admin = side.sdk().admin();
        let refusal = admin.accept_loss(&tp(), false).await.unwrap_err();
        assert_eq!(refusal.code(), Some(ErrorCode::Rejected));
        assert!(
            refusal.to_string().contains(&format!("node {} may have a good copy", good + 1)),
            "{refusal}"
        );
        admin.reassign(&tp(), vec![leader as u64 + 1, follower as u64 + 1]).await.unwrap();
        sleep(A_WHILE).await;
        side.nodes[good].start();
        await_healthy(side, 2).await;
        assert_eq!(side.records("t", 0).await, all_but(22, &[]));
    });
}

#[test]
fn the_loss_can_be_accepted_once_a_lost_node_is_replaced() {
    on_tiered_cluster_with(3, uncached, async |side, _| {
        let [leader, follower, lost] = prepare(side).await;
        side.nodes[lost].kill();
        write(side, 20..22).await;
        [leader, follower].into_iter().for_each(|node| damage(&side.nodes[node], &[3]));
        assert_unreadable(&side.nodes[leader], 3).await;
        side.sdk().admin().replace_lost_nodes(&[lost as u64 + 1], false).await.unwrap();
        assert_eq!(accept_loss(side, false).await, [3]);
        assert_eq!(side.records("t", 0).await, all_but(22, &[3]));
    });
}

#[test]
fn only_offsets_without_any_copy_are_given_up_and_all_readers_pass_them() {
    on_tiered_cluster_with(3, uncached, async |side, _| {
        let nodes = prepare(side).await;
        for (node, offsets) in nodes.into_iter().zip([&[2, 3, 4][..], &[2, 3], &[3, 4]]) {
            damage(&side.nodes[node], offsets);
        }
        assert_unreadable(&side.nodes[nodes[0]], 3).await;
        let finding = await_finding(side, "records-lost", "offsets 3 to 3 of topic t, partition 0").await;
        assert!(finding.cure.contains("`strandline topic accept-loss --yes t:0`"), "{finding:?}");
        write(side, 20..21).await;
        assert_eq!(accept_loss(side, true).await, [3]);

        let client = side.sdk();
        let read =
            async |offset| client.read(&tp(), OffsetSpec::Offset(offset), ReadOptions::default()).await;
        assert_eq!(read(4).await.unwrap().records[0].offset, 4);
        let error = read(3).await.unwrap_err();
        assert!(error.is_retriable() && error.to_string().contains("accept-loss --yes t:0"), "{error}");
        let mut jobs = Vec::new();
        let mut work = async || {
            for _ in 0..5 {
                let locked = client.receive("t", "g", ReceiveOptions::default().max_records(30)).await;
                for job in locked.unwrap_or_default() {
                    jobs.push(job.record.offset);
                    client.acknowledge("t", "g", vec![(job.receipt, Outcome::Accept)]).await;
                }
            }
            jobs.clone()
        };
        assert_eq!(work().await, [0, 1, 2]);

        assert_eq!(accept_loss(side, false).await, [3]);
        assert_eq!(read(3).await.unwrap().records[0].offset, 4);
        assert_eq!(work().await, Vec::from_iter((0..3).chain(4..21)));
        assert_eq!(accept_loss(side, false).await, [0; 0]);
        assert_each_replica_serves(side, &all_but(21, &[3])).await;
    });
}

#[test]
fn a_follower_that_needs_a_lost_range_waits_and_then_copies_the_gap() {
    on_tiered_cluster_with(3, uncached, async |side, _| {
        let [leader, follower, behind] = prepare(side).await;
        side.nodes[behind].kill();
        write(side, 20..30).await;
        [leader, follower].into_iter().for_each(|node| damage(&side.nodes[node], &[23]));
        side.nodes[behind].start();
        await_finding(side, "records-lost", "offsets 23 to 23").await;
        assert_eq!(accept_loss(side, false).await, [23]);
        assert_each_replica_serves(side, &all_but(30, &[23])).await;
    });
}

#[test]
fn a_leader_cuts_a_range_that_it_has_never_replicated() {
    on_tiered_cluster_with(3, uncached, async |side, _| {
        let [leader, followers @ ..] = prepare(side).await;
        let mut wire = Wire::introduced(&side.nodes[leader]).await;
        followers.into_iter().for_each(|node| side.nodes[node].hang(Duration::from_secs(1)));
        for offset in 20..24 {
            wire.ask(9, &produce("t", 0, 1, batch(&[&value(offset)]))).await;
        }
        damage(&side.nodes[leader], &[22]);
        sleep(A_WHILE).await;
        write(side, 22..25).await;
        assert!(side.nodes[leader].disk.files().iter().any(|(path, _)| path.starts_with("/data/orphaned")));
        assert_each_replica_serves(side, &all_but(25, &[])).await;
    });
}

#[test]
fn a_single_replica_is_repaired_from_the_bucket_and_waits_during_its_outage() {
    on_tiered_cluster_with(1, uncached, async |side, bucket| {
        prepare(side).await;
        side.alter("t", &[ENABLED]).await.unwrap();
        side.await_offset("t", 0, LAST_UPLOADED, 19).await;
        bucket.set_outage(true);
        damage(side.node(), &[3, 4, 12]);
        assert_unreadable(side.node(), 3).await;
        let refusal = side.sdk().admin().accept_loss(&tp(), false).await.unwrap_err();
        assert!(refusal.to_string().contains("waiting for the bucket"), "{refusal}");
        bucket.set_outage(false);
        assert_eq!(side.records("t", 0).await, all_but(20, &[]));
    });
}

#[test]
fn uploads_wait_at_a_lost_range_until_it_is_given_up() {
    on_tiered_cluster_with(1, uncached, async |side, _| {
        prepare(side).await;
        damage(side.node(), &[12]);
        side.alter("t", TIERED).await.unwrap();
        await_finding(side, "records-lost", "offsets 12 to 12").await;
        assert!(side.offset("t", 0, LAST_UPLOADED).await < 12);
        assert_eq!(accept_loss(side, false).await, [12]);
        side.await_offset("t", 0, LOCAL_START, 20).await;
        assert_eq!(side.records("t", 0).await, all_but(20, &[12]));
    });
}

#[test]
fn a_link_waits_at_a_lost_range_until_it_is_given_up() {
    on_two_clusters_with(1, 1, uncached, async |local, remote| {
        prepare(remote).await;
        damage(remote.node(), &[12]);
        local.start_link(remote.as_source()).await;
        await_finding(remote, "records-lost", "offsets 12 to 12").await;
        sleep(A_WHILE).await;
        assert_eq!(local.records("t", 0).await, all_but(12, &[]));
        assert_eq!(accept_loss(remote, false).await, [12]);
        local.await_offset("t", 0, LOG_END, 20).await;
        assert_eq!(local.records("t", 0).await, all_but(20, &[12]));
    });
}

#[test]
fn no_loss_is_accepted_before_the_upgrade() {
    let not_upgraded = |node: &mut Node| node.metadata_version_max = MetadataVersion::V11;
    on_tiered_cluster_with(1, not_upgraded, async |side, _| {
        prepare(side).await;
        let refusal = side.sdk().admin().accept_loss(&tp(), false).await.unwrap_err();
        assert!(refusal.to_string().contains("strandline cluster upgrade"), "{refusal}");
    });
}

#[test]
fn local_retention_keeps_the_records_that_the_bucket_lacks() {
    on_tiered_cluster(1, async |side, bucket| {
        prepare(side).await;
        side.alter("t", &[ENABLED]).await.unwrap();
        side.await_offset("t", 0, LAST_UPLOADED, 19).await;
        let path = bucket.record_paths().remove(0);
        bucket.remove(&path).unwrap();
        side.nodes[0].kill();
        bucket.set_outage(true);
        side.nodes[0].start();
        side.alter("t", TIERED).await.unwrap();
        sleep(A_WHILE).await;
        assert_eq!(side.offset("t", 0, LOCAL_START).await, 0, "the new leader has not listed the bucket");
        bucket.set_outage(false);
        side.await_offset("t", 0, LOCAL_START, 20).await;
        assert_eq!(side.records("t", 0).await, all_but(20, &[]));
    });
}
