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

/// Links the clusters with a topic that is tiered only here.
async fn tier_the_copy(here: &Side, there: &Side) {
    there.create_topic("t", 1, FOR_EVER).await;
    here.start_link(there.as_source()).await;
    here.await_partitions("t", |it| it.joined).await;
    here.alter("t", &[("remote.storage.enable", "true"), ("local.retention.ms", "1")]).await.unwrap();
}

#[test]
fn a_copy_gets_remote_records_uploads_its_own_and_follows_only_the_log_start() {
    with_buckets(async |here, there| {
        there.create_topic("t", 1, TIERED).await;
        let mut records = there.fill("t", 0, 20).await;
        there.await_offset("t", 0, LOCAL_START, 20).await;
        here.start_link(there.as_source()).await;
        here.await_offset("t", 0, LOCAL_START, 20).await;
        // The next join compares records that both sides have only in their buckets.
        pause(here, true).await;
        records.extend(there.fill("t", 0, 10).await);
        there.await_offset("t", 0, LOCAL_START, 30).await;
        pause(here, false).await;
        here.await_offset("t", 0, LOCAL_START, 30).await;
        assert_eq!(here.verify("t", 0).await, (30, None));
        there.node().bucket().set_outage(true);
        assert_eq!(here.records("t", 0).await, records);

        delete_before(there, 12).await;
        assert_eq!(here.await_offset("t", 0, LOG_START, 12).await, 12);
        assert_eq!(here.records("t", 0).await, records[12..]);
        let counters = here.await_status(|_| true).await.counters.unwrap();
        assert_eq!((counters.missed_records, counters.cut_records), (0, 0));
    });
}

#[test]
fn a_copy_without_a_bucket_is_not_tiered_and_waits_for_the_bucket_there() {
    with_buckets(async |here, there| {
        here.nodes[0].kill();
        (here.nodes[0].bucket, here.nodes[0].config.remote_log_location) = (None, None);
        here.nodes[0].start();
        there.create_topic("t", 1, TIERED).await;
        let records = there.fill("t", 0, 10).await;
        there.await_offset("t", 0, LOCAL_START, 10).await;
        there.node().bucket().set_outage(true);
        here.start_link(there.as_source()).await;
        sleep(10 * SECOND).await;
        assert_eq!(here.offset("t", 0, LOG_END).await, 0);
        there.node().bucket().set_outage(false);
        here.await_offset("t", 0, LOG_END, 10).await;
        assert_eq!(here.records("t", 0).await, records);
        assert_eq!(setting(here, "remote.storage.enable").await, None);
    });
}

#[test]
fn a_copy_keeps_its_own_tiering_when_it_follows_other_settings() {
    with_buckets(async |here, there| {
        tier_the_copy(here, there).await;
        there.alter("t", &[("remote.log.copy.disable", "true"), ("segment.ms", "77777")]).await.unwrap();
        eventually(async || setting(here, "segment.ms").await.ok_or("not copied")).await;
        assert_eq!(setting(here, "remote.storage.enable").await.as_deref(), Some("true"));
        assert_eq!(setting(here, "local.retention.ms").await.as_deref(), Some("1"));
        assert_eq!(setting(here, "remote.log.copy.disable").await, None);
    });
}

#[test]
fn a_pull_rests_while_uploads_are_behind() {
    with_buckets(async |here, there| {
        tier_the_copy(here, there).await;
        here.node().bucket().set_delay(2 * SECOND);
        let large = "x".repeat(10_000);
        for _ in 0..60 {
            there.write("t", 0, &[&large]).await;
            sleep(SECOND / 50).await;
        }
        here.await_partitions("t", |it| it.waiting.contains("uploads") && it.high_watermark < 40).await;
        here.node().bucket().set_delay(Duration::ZERO);
        here.await_offset("t", 0, LOCAL_START, 60).await;
        assert_eq!(here.verify("t", 0).await, (60, None));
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
    with_buckets(async |here, there| {
        tier_the_copy(here, there).await;
        let mut records = there.fill("t", 0, 10).await;
        let earlier = there.nodes[0].disk.fork(1);
        there.fill("t", 0, 15).await;
        here.await_offset("t", 0, LOCAL_START, 25).await;
        // The cache gets the records that will be cut.
        assert_eq!(here.records("t", 0).await.len(), 25);

        pause(here, true).await;
        there.nodes[0].kill();
        there.nodes[0].disk = earlier;
        there.nodes[0].start();
        records.extend(there.fill("t", 0, 20).await);
        pause(here, false).await;
        here.await_offset("t", 0, LOCAL_START, 30).await;
        assert_eq!(here.records("t", 0).await, records);
        let request = v1::ListLostRequest { link: LINK.to_owned() };
        let lost = here.links().await.list_lost(request).await.unwrap().into_inner().ranges;
        let lost: Vec<i64> = lost.iter().flat_map(|range| range.first_offset..range.end_offset).collect();
        assert_eq!(lost, Vec::from_iter(10..25));
    });
}

#[test]
fn a_rewind_that_cuts_a_marker_leaves_the_outcome_to_the_bucket() {
    for commits in [true, false] {
        with_buckets(async |here, there| {
            there.create_topic("t", 1, &[FOR_EVER[0], ("remote.storage.enable", "true")]).await;
            for (side, other, is_primary) in [(&*there, &*here, true), (&*here, &*there, false)] {
                let kind = v1::LinkKind::Strandline.into();
                let settings = Some(v1::LinkSettings { kind, ..other.as_source() });
                let request = v1::StartLinkRequest { settings, is_primary, ..Default::default() };
                assert_eq!(side.links().await.start_link(request).await.unwrap().into_inner().error, None);
            }
            // The second transaction keeps the marker of the first one from the mirror.
            let mut first = Transactional::new(there.node(), "first", Implicit).await;
            let mut second = Transactional::new(there.node(), "second", Implicit).await;
            first.write(0, "first").await;
            second.write(0, "lost").await;
            first.end(commits).await;
            here.await_partitions("t", |it| it.joined && it.high_watermark == 1).await;
            let new = here.sdk().admin().links();
            let old = there.sdk().admin().links();
            new.promote(LINK, &[]).await.unwrap();
            second.end(true).await;
            there.await_offset("t", 0, LAST_UPLOADED, 3).await;

            here.write("t", 0, &["new"]).await;
            old.rejoin(&new, LINK, &[]).await.unwrap();
            let all = [(0, "first"), (1, "new")];
            there.await_records("t", 0, &all[usize::from(!commits)..]).await;
            assert_eq!(there.offset("t", 0, LOG_START).await, 0);
            assert_eq!(there.offset("t", 0, LOCAL_START).await, 1, "the local log has no open transaction");
            here.nodes[0].kill();
            there.nodes[0].kill();
        });
    }
}

#[test]
fn retention_by_size_counts_no_bytes_that_a_rewind_has_cut() {
    with_buckets(async |here, there| {
        tier_the_copy(here, there).await;
        there.write("t", 0, &["in an object that stays whole"]).await;
        here.await_offset("t", 0, LAST_UPLOADED, 0).await;
        // The next two batches arrive together, and so share an object.
        pause(here, true).await;
        there.write("t", 0, &["kept"]).await;
        let earlier = there.nodes[0].disk.fork(1);
        there.write("t", 0, &[&"x".repeat(3_000)]).await;
        pause(here, false).await;
        here.await_offset("t", 0, LOCAL_START, 3).await;

        pause(here, true).await;
        there.nodes[0].kill();
        there.nodes[0].disk = earlier;
        there.nodes[0].start();
        there.write("t", 0, &["new", "newer"]).await;
        pause(here, false).await;
        here.await_offset("t", 0, LOCAL_START, 4).await;
        // A topic has no retention of its own while it pulls.
        let cutover = v1::CutoverRequest { quiet_ms: Some(300), ..Default::default() };
        assert_eq!(here.links().await.cutover(cutover).await.unwrap().into_inner().error, None);
        here.await_state("t", v1::LinkTopicState::Open).await;
        here.alter("t", &[("retention.bytes", "3000")]).await.unwrap();
        sleep(10 * SECOND).await;
        assert_eq!(here.offset("t", 0, LOG_START).await, 0);
        here.alter("t", &[("retention.bytes", "1")]).await.unwrap();
        here.await_offset("t", 0, LOG_START, 2).await;
    });
}

#[test]
fn a_tiered_topic_goes_back_with_all_records() {
    with_buckets(async |here, there| {
        tier_the_copy(here, there).await;
        let mut records = there.fill("t", 0, 5).await;
        let cutover = v1::CutoverRequest { quiet_ms: Some(300), ..Default::default() };
        assert_eq!(here.links().await.cutover(cutover).await.unwrap().into_inner().error, None);
        here.await_state("t", v1::LinkTopicState::Open).await;
        there.nodes[0].kill();
        records.extend(here.fill("t", 0, 20).await);
        here.await_offset("t", 0, LAST_UPLOADED, 24).await;
        here.nodes[0].kill();
        here.nodes[0].start();
        there.nodes[0].start();
        there.await_offset("t", 0, LOG_END, 25).await;
        assert_eq!(there.records("t", 0).await, records);
    });
}
