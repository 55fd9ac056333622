//! Links between clusters with tiered topics. Each cluster has its own bucket.

use crate::common::linked::{LINK, on_two_clusters_with};
use crate::common::tiered::*;
use crate::common::transactional::Transactional;
use crate::common::wire::batch;
use crate::link_pull::{FOR_EVER, delete_before, pause};
use std::time::Duration;
use strandline_client::TopicPartition;
use strandline_metadata::transactions::TransactionFlow::Implicit;
use strandline_record::{Offset, write_base_offset};
use strandline_wire::v1;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

fn with_buckets(test: impl AsyncFnOnce(&mut Side, &mut Side)) {
    on_two_clusters_with(1, 1, |node| node.use_bucket(&SimBucket::default()), test);
}

async fn setting(side: &Side, key: &str) -> Option<String> {
    side.sdk().admin().describe_topic("t").await.unwrap().configs.get(key).cloned()
}

/// Links the clusters with a topic that is tiered only locally.
async fn tier_the_copy(local: &Side, remote: &Side) {
    remote.create_topic("t", 1, FOR_EVER).await;
    local.start_link(remote.as_source()).await;
    local.await_partitions("t", |it| it.joined).await;
    local.alter("t", &[("remote.storage.enable", "true"), ("local.retention.ms", "1")]).await.unwrap();
}

#[test]
fn a_copy_gets_remote_records_uploads_its_own_and_follows_only_the_log_start() {
    with_buckets(async |local, remote| {
        remote.create_topic("t", 1, TIERED).await;
        let mut records = remote.fill("t", 0, 20).await;
        remote.await_offset("t", 0, LOCAL_START, 20).await;
        local.start_link(remote.as_source()).await;
        local.await_offset("t", 0, LOCAL_START, 20).await;
        // The next join compares records that both sides have only in their buckets.
        pause(local, true).await;
        records.extend(remote.fill("t", 0, 10).await);
        remote.await_offset("t", 0, LOCAL_START, 30).await;
        pause(local, false).await;
        local.await_offset("t", 0, LOCAL_START, 30).await;
        assert_eq!(local.verify("t", 0).await, (30, None));
        remote.node().bucket().set_outage(true);
        assert_eq!(local.records("t", 0).await, records);

        delete_before(remote, 12).await;
        assert_eq!(local.await_offset("t", 0, LOG_START, 12).await, 12);
        assert_eq!(local.records("t", 0).await, records[12..]);
        let counters = local.await_status(|_| true).await.counters.unwrap();
        assert_eq!((counters.missed_records, counters.cut_records), (0, 0));
    });
}

#[test]
fn a_copy_without_a_bucket_is_not_tiered_and_waits_for_the_remote_clusters_bucket() {
    with_buckets(async |local, remote| {
        local.nodes[0].kill();
        (local.nodes[0].bucket, local.nodes[0].config.remote_log_location) = (None, None);
        local.nodes[0].start();
        remote.create_topic("t", 1, TIERED).await;
        let records = remote.fill("t", 0, 10).await;
        remote.await_offset("t", 0, LOCAL_START, 10).await;
        remote.node().bucket().set_outage(true);
        local.start_link(remote.as_source()).await;
        sleep(10 * SECOND).await;
        assert_eq!(local.offset("t", 0, LOG_END).await, 0);
        remote.node().bucket().set_outage(false);
        local.await_offset("t", 0, LOG_END, 10).await;
        assert_eq!(local.records("t", 0).await, records);
        assert_eq!(setting(local, "remote.storage.enable").await, None);
    });
}

#[test]
fn a_copy_keeps_its_own_tiering_when_it_follows_other_settings() {
    with_buckets(async |local, remote| {
        tier_the_copy(local, remote).await;
        remote.alter("t", &[("remote.log.copy.disable", "true"), ("segment.ms", "77777")]).await.unwrap();
        eventually(async || setting(local, "segment.ms").await.ok_or("not copied")).await;
        assert_eq!(setting(local, "remote.storage.enable").await.as_deref(), Some("true"));
        assert_eq!(setting(local, "local.retention.ms").await.as_deref(), Some("1"));
        assert_eq!(setting(local, "remote.log.copy.disable").await, None);
    });
}

#[test]
fn a_pull_rests_while_uploads_are_behind() {
    with_buckets(async |local, remote| {
        tier_the_copy(local, remote).await;
        local.node().bucket().set_delay(2 * SECOND);
        let large = "x".repeat(10_000);
        for _ in 0..60 {
            remote.write("t", 0, &[&large]).await;
            sleep(SECOND / 50).await;
        }
        local.await_partitions("t", |it| it.waiting.contains("uploads") && it.high_watermark < 40).await;
        local.node().bucket().set_delay(Duration::ZERO);
        local.await_offset("t", 0, LOCAL_START, 60).await;
        assert_eq!(local.verify("t", 0).await, (60, None));
    });
}

#[test]
fn a_restore_keeps_the_pace_of_the_uploads() {
    on_tiered_cluster(1, async |side, bucket| {
        side.create_topic("t", 1, TIERED).await;
        bucket.set_delay(SECOND / 2);
        let restore = side.sdk().admin().begin_restore().await.unwrap();
        for offset in 0..60 {
            let mut record = batch(&[&"x".repeat(10_000)]).to_vec();
            write_base_offset(&mut record, Offset(offset));
            restore.append(&TopicPartition::new("t", 0), offset, offset + 1, record.into()).await.unwrap();
            sleep(SECOND / 50).await;
        }
        assert!(side.offset("t", 0, LAST_UPLOADED).await >= 20);
    });
}

#[test]
fn a_rewind_below_the_local_start_keeps_the_lost_records_and_replaces_them() {
    with_buckets(async |local, remote| {
        tier_the_copy(local, remote).await;
        let mut records = remote.fill("t", 0, 10).await;
        let earlier = remote.nodes[0].disk.fork(1);
        remote.fill("t", 0, 15).await;
        local.await_offset("t", 0, LOCAL_START, 25).await;
        // The cache gets the records that will be cut.
        assert_eq!(local.records("t", 0).await.len(), 25);

        pause(local, true).await;
        remote.nodes[0].kill();
        remote.nodes[0].disk = earlier;
        remote.nodes[0].start();
        records.extend(remote.fill("t", 0, 20).await);
        pause(local, false).await;
        local.await_offset("t", 0, LOCAL_START, 30).await;
        assert_eq!(local.records("t", 0).await, records);
        let request = v1::ListLostRequest { link: LINK.to_owned() };
        let lost = local.links().await.list_lost(request).await.unwrap().into_inner().ranges;
        let lost: Vec<i64> = lost.iter().flat_map(|range| range.first_offset..range.end_offset).collect();
        assert_eq!(lost, Vec::from_iter(10..25));
    });
}

#[test]
fn a_rewind_that_cuts_a_marker_leaves_the_outcome_to_the_bucket() {
    for commits in [true, false] {
        with_buckets(async |local, remote| {
            remote.create_topic("t", 1, &[FOR_EVER[0], ("remote.storage.enable", "true")]).await;
            for (side, other, is_primary) in [(&*remote, &*local, true), (&*local, &*remote, false)] {
                let kind = v1::LinkKind::Strandline.into();
                let settings = Some(v1::LinkSettings { kind, ..other.as_source() });
                let request = v1::StartLinkRequest { settings, is_primary, ..Default::default() };
                assert_eq!(side.links().await.start_link(request).await.unwrap().into_inner().error, None);
            }
            // The second transaction keeps the marker of the first one from the mirror.
            let mut first = Transactional::new(remote.node(), "first", Implicit).await;
            let mut second = Transactional::new(remote.node(), "second", Implicit).await;
            first.write(0, "first").await;
            second.write(0, "lost").await;
            first.end(commits).await;
            local.await_partitions("t", |it| it.joined && it.high_watermark == 1).await;
            let new = local.sdk().admin().links();
            let old = remote.sdk().admin().links();
            new.promote(LINK, &[]).await.unwrap();
            second.end(true).await;
            remote.await_offset("t", 0, LAST_UPLOADED, 3).await;

            local.write("t", 0, &["new"]).await;
            old.rejoin(&new, LINK, &[]).await.unwrap();
            let all = [(0, "first"), (1, "new")];
            remote.await_records("t", 0, &all[usize::from(!commits)..]).await;
            assert_eq!(remote.offset("t", 0, LOG_START).await, 0);
            assert_eq!(remote.offset("t", 0, LOCAL_START).await, 1, "the local log has no open transaction");
            local.nodes[0].kill();
            remote.nodes[0].kill();
        });
    }
}

#[test]
fn retention_by_size_counts_no_bytes_that_a_rewind_has_cut() {
    with_buckets(async |local, remote| {
        tier_the_copy(local, remote).await;
        remote.write("t", 0, &["in an object that stays whole"]).await;
        local.await_offset("t", 0, LAST_UPLOADED, 0).await;
        // The next two batches arrive together, and so share an object.
        pause(local, true).await;
        remote.write("t", 0, &["kept"]).await;
        let earlier = remote.nodes[0].disk.fork(1);
        remote.write("t", 0, &[&"x".repeat(3_000)]).await;
        pause(local, false).await;
        local.await_offset("t", 0, LOCAL_START, 3).await;

        pause(local, true).await;
        remote.nodes[0].kill();
        remote.nodes[0].disk = earlier;
        remote.nodes[0].start();
        remote.write("t", 0, &["new", "newer"]).await;
        pause(local, false).await;
        local.await_offset("t", 0, LOCAL_START, 4).await;
        // A topic has no retention of its own while it pulls.
        let cutover = v1::CutoverRequest { quiet_ms: Some(300), ..Default::default() };
        assert_eq!(local.links().await.cutover(cutover).await.unwrap().into_inner().error, None);
        local.await_state("t", v1::LinkTopicState::Open).await;
        local.alter("t", &[("retention.bytes", "3000")]).await.unwrap();
        sleep(10 * SECOND).await;
        assert_eq!(local.offset("t", 0, LOG_START).await, 0);
        local.alter("t", &[("retention.bytes", "1")]).await.unwrap();
        local.await_offset("t", 0, LOG_START, 2).await;
    });
}

#[test]
fn a_tiered_topic_goes_back_with_all_records() {
    with_buckets(async |local, remote| {
        tier_the_copy(local, remote).await;
        let mut records = remote.fill("t", 0, 5).await;
        let cutover = v1::CutoverRequest { quiet_ms: Some(300), ..Default::default() };
        assert_eq!(local.links().await.cutover(cutover).await.unwrap().into_inner().error, None);
        local.await_state("t", v1::LinkTopicState::Open).await;
        remote.nodes[0].kill();
        records.extend(local.fill("t", 0, 20).await);
        local.await_offset("t", 0, LAST_UPLOADED, 24).await;
        local.nodes[0].kill();
        local.nodes[0].start();
        remote.nodes[0].start();
        remote.await_offset("t", 0, LOG_END, 25).await;
        assert_eq!(remote.records("t", 0).await, records);
    });
}
