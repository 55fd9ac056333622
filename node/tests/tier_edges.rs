//! Tiered topics where several rare conditions meet. The tests use the topic `t`.

use crate::common::Node;
use crate::common::linked::{LINK, on_two_clusters_with};
use crate::common::tiered::*;
use crate::common::wire::batch;
use crate::link_pull::{FOR_EVER, delete_before, pause};
use crate::secured::{ADMIN, admin, log_in, set_password};
use kafka_protocol::error::ResponseError;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use strandline_bucket::{Entry, PartitionDir};
use strandline_client::{NewTopic, TopicPartition};
use strandline_kafka::requests::fetch;
use strandline_metadata::MetadataVersion;
use strandline_node::config::{ClientAuthentication, Principals};
use strandline_record::{BatchBuilder, TIME_UNKNOWN};
use strandline_storage::disk::Disk;
use strandline_testbed::wall_clock_ms;
use strandline_wire::v1;
use tokio::time::sleep;

/// Time for many uploads and retention passes.
const A_WHILE: Duration = Duration::from_secs(3);
const HOUR_MS: i64 = 3_600_000;
const ENABLED: (&str, &str) = ("remote.storage.enable", "true");

/// Waits until the problems that `cluster doctor` shows contain a text, or no longer do.
async fn await_problem(side: &Side, text: &str, is_shown: bool) {
    eventually(async || {
        let nodes = side.sdk().admin().describe_nodes().await.unwrap();
        let all: String = nodes.into_iter().filter_map(|it| it.report).flat_map(|it| it.problems).collect();
        (all.contains(text) == is_shown).then_some(()).ok_or(all)
    })
    .await;
}

#[test]
fn retention_by_size_does_not_guess_the_rest_of_a_partly_uploaded_segment() {
    on_tiered_cluster(1, async |side, bucket| {
        let configs = [ENABLED, FOR_EVER[0], ("segment.bytes", "60000"), ("retention.bytes", "76000")];
        side.create_topic("t", 1, &configs).await;
        for _ in 0..4 {
            side.write("t", 0, &[&"x".repeat(10_000)]).await;
        }
        side.await_offset("t", 0, LAST_UPLOADED, 3).await;
        bucket.set_outage(true);
        // The rest of the segment has most of its offsets, and few of its bytes.
        side.write("t", 0, &["x"; 200]).await;
        side.write("t", 0, &[&"x".repeat(30_000)]).await;
        sleep(A_WHILE).await;
        assert_eq!(side.offset("t", 0, LOG_START).await, 0);
    });
}

#[test]
fn retention_by_size_does_not_count_the_uploaded_part_of_the_active_segment_again() {
    on_tiered_cluster(1, async |side, bucket| {
        side.create_topic("t", 1, &[ENABLED, FOR_EVER[0], ("retention.bytes", "4000")]).await;
        // The segment's index has no entry for any of these.
        for offset in 0..3 {
            side.fill("t", 0, 1).await;
            side.await_offset("t", 0, LAST_UPLOADED, offset).await;
        }
        side.alter("t", &[("remote.log.copy.disable", "true")]).await.unwrap();
        side.write("t", 0, &["x"]).await;
        sleep(A_WHILE).await;
        assert_eq!((side.offset("t", 0, LOG_START).await, bucket.record_paths().len()), (0, 3));
    });
}

#[test]
fn uploads_keep_to_the_nodes_rate() {
    let limit = |node: &mut Node| node.config.remote_log_copy_bytes_per_second = Some(2_000);
    on_tiered_cluster_with(1, limit, async |side, _| {
        side.create_topic("t", 1, FOR_EVER).await;
        side.fill("t", 0, 30).await;
        side.alter("t", &[ENABLED]).await.unwrap();
        sleep(A_WHILE).await;
        assert!(side.offset("t", 0, LAST_UPLOADED).await < 15);
        sleep(5 * A_WHILE).await;
        side.await_offset("t", 0, LAST_UPLOADED, 29).await;
    });
}

#[test]
fn remote_records_need_the_permission_to_read_their_topic() {
    on_tiered_cluster(1, async |side, _| {
        side.create_topic("t", 1, TIERED).await;
        side.fill("t", 0, 4).await;
        side.await_offset("t", 0, LOCAL_START, 4).await;
        sleep(A_WHILE).await;
        let node = &mut side.nodes[0];
        node.disk.write_file_atomically(Path::new("/admin.password"), ADMIN.as_bytes()).unwrap();
        node.kill();
        node.config.client_authentication = ClientAuthentication::Required;
        node.config.authorizer_enable = true;
        node.config.super_users = Principals(vec!["User:admin".into()]);
        node.config.super_user_password_file = Some("/admin.password".to_owned());
        node.start();
        let mut allowed = admin(node).await;
        set_password(&mut allowed, "guest", "the guest's password").await;
        let denied = log_in(node, "guest", "the guest's password").await;
        sleep(A_WHILE).await;
        for (mut wire, code) in [(allowed, 0), (denied, ResponseError::TopicAuthorizationFailed.code())] {
            let read = wire.ask(12, &fetch("t", 0, 0)).await.responses.remove(0).partitions.remove(0);
            assert_eq!((read.error_code, read.records.unwrap_or_default().is_empty()), (code, code != 0));
        }
    });
}

#[test]
fn an_object_that_is_put_back_is_no_longer_reported_as_missing() {
    on_tiered_cluster(1, async |side, bucket| {
        side.create_topic("t", 1, TIERED).await;
        let records = side.fill("t", 0, 12).await;
        side.await_offset("t", 0, LOCAL_START, 12).await;
        let path = bucket.record_paths().pop().unwrap();
        let content = bucket.remove(&path).unwrap();
        delete_before(side, 1).await;
        await_problem(side, "records are missing", true).await;
        bucket.insert(&path, content);
        await_problem(side, "records are missing", false).await;
        assert_eq!(side.records("t", 0).await, records[1..]);
    });
}

#[test]
fn a_log_of_an_older_history_that_starts_above_the_remote_end_does_not_lead() {
    on_tiered_cluster(3, async |side, _| {
        let topic = NewTopic::new("t").partitions(1).replication_factor(2).config("retention.ms", "-1");
        let topic = topic.config("min.insync.replicas", "1").config("unclean.leader.election.enable", "true");
        side.sdk().admin().create_topic(topic).await.unwrap();
        let first = side.leader("t", 0).await;
        let topic = side.sdk().admin().describe_topic("t").await.unwrap();
        let second = topic.partitions[0].replicas.iter().map(|id| *id as usize - 1).find(|it| *it != first);
        let second = second.unwrap();
        side.nodes[second].kill();
        side.fill("t", 0, 10).await;
        let tp = TopicPartition::new("t", 0);
        side.sdk().admin().delete_records(&tp, Some(8)).await.unwrap();
        sleep(A_WHILE).await;
        side.nodes[first].kill();
        side.nodes[second].start();
        let mut records = side.fill("t", 0, 3).await;
        side.alter("t", &[ENABLED]).await.unwrap();
        side.await_offset("t", 0, LAST_UPLOADED, 2).await;
        side.nodes[second].kill();
        side.nodes[first].start();
        records.extend(side.fill("t", 0, 1).await);
        assert_eq!((records[3].0, &side.records("t", 0).await), (3, &records));
    });
}

#[test]
fn a_backlog_leaves_the_headroom_to_other_topics_and_is_uploaded_from_a_full_disk() {
    on_tiered_cluster(1, async |side, bucket| {
        side.create_topic("t", 1, TIERED).await;
        side.create_topic("other", 1, FOR_EVER).await;
        bucket.set_outage(true);
        let records = side.fill("t", 0, 12).await;
        let disk = &side.node().disk;
        let reserved = side.node().config.disk_reserved_bytes;
        disk.set_capacity(Some(disk.used_bytes() + reserved + (1 << 20)));
        sleep(4 * A_WHILE).await;
        let write = async |topic| side.try_produce(topic, 0, &batch(&["x"])).await;
        assert_eq!((write("t").await, write("other").await), (Err(ResponseError::KafkaStorageError), Ok(0)));
        disk.set_capacity(Some(disk.used_bytes() + reserved / 2));
        sleep(4 * A_WHILE).await;
        assert_eq!(write("other").await, Err(ResponseError::KafkaStorageError));
        bucket.set_outage(false);
        side.await_offset("t", 0, LOCAL_START, 12).await;
        assert_eq!(side.records("t", 0).await, records);
    });
}

#[test]
fn a_rewind_into_a_remote_batch_survives_a_power_loss_between_its_steps() {
    // The remote end before and after it is lowered.
    for remote_end in [12, 4] {
        let change = |node: &mut Node| node.use_bucket(&SimBucket::default());
        on_two_clusters_with(1, 1, change, async |local, remote| {
            local.nodes[0].kill();
            let node = local.nodes[0].start_observed();
            crate::common::client(&local.nodes[0], 1).await;
            remote.create_topic("t", 1, FOR_EVER).await;
            local.start_link(remote.as_source()).await;
            local.await_partitions("t", |it| it.joined).await;
            local.alter("t", &[ENABLED, ("local.retention.ms", "1")]).await.unwrap();
            remote.fill("t", 0, 4).await;
            let earlier = remote.nodes[0].disk.fork(1);
            remote.write("t", 0, &["a", "b", "lost"]).await;
            remote.fill("t", 0, 5).await;
            local.await_offset("t", 0, LOCAL_START, 12).await;

            pause(local, true).await;
            remote.nodes[0].kill();
            remote.nodes[0].disk = earlier;
            remote.nodes[0].start();
            remote.write("t", 0, &["a", "b", "new"]).await;
            remote.fill("t", 0, 7).await;
            local.node().bucket().set_delay(Duration::from_millis(50));
            let has_reached_step = || {
                let image = node.get().unwrap().image();
                let (tp, log) = image.tiers.logs.iter().next().unwrap();
                image.links.rewind(*tp).is_some() && log.end().get() == remote_end
            };
            let step = async {
                while !has_reached_step() {
                    sleep(Duration::from_millis(1)).await;
                }
            };
            tokio::select! {
                biased;
                () = step => {}
                () = pause(local, false) => panic!("the rewind has passed the remote end {remote_end}"),
            }
            local.nodes[0].power_loss();
            local.nodes[0].start();
            local.await_offset("t", 0, LAST_UPLOADED, 13).await;
            assert_eq!(local.records("t", 0).await, remote.records("t", 0).await, "at {remote_end}");
            let request = v1::ListLostRequest { link: LINK.to_owned() };
            let lost = local.links().await.list_lost(request).await.unwrap().into_inner().ranges;
            let lost: Vec<i64> = lost.iter().flat_map(|range| range.first_offset..range.end_offset).collect();
            assert_eq!(lost, Vec::from_iter(6..12), "at {remote_end}");
            local.nodes[0].kill();
            remote.nodes[0].kill();
        });
    }
}

/// Gives each node another time, so that no majority agrees on one.
fn set_clock_wrong(node: &mut Node) {
    node.clock_ahead_ms = node.config.node_id.0 as i64 * HOUR_MS;
}

async fn write_at(side: &Side, timestamp_ms: i64) {
    let mut builder = BatchBuilder::default();
    builder.append(timestamp_ms, None, Some(b"undated"), &[]);
    let undated = builder.build();
    eventually(async || side.try_produce("t", 0, &undated).await).await;
}

#[test]
fn records_of_unknown_age_are_uploaded_and_expire_only_after_the_clocks_agree() {
    const RETENTION: Duration = Duration::from_secs(300);
    on_tiered_cluster_with(3, set_clock_wrong, async |side, _| {
        let retention_ms = RETENTION.as_millis().to_string();
        side.create_topic("t", 1, &[ENABLED, ("retention.ms", &retention_ms)]).await;
        write_at(side, -1).await;
        write_at(side, wall_clock_ms() + 1_000 * HOUR_MS).await;
        side.await_offset("t", 0, LAST_UPLOADED, 1).await;

        // The clocks were ahead, so a time that they had given to the objects would keep them for hours.
        for node in &mut side.nodes {
            node.kill();
            node.clock_ahead_ms = 0;
            node.start();
        }
        sleep(RETENTION).await;
        assert_eq!(side.offset("t", 0, LOG_START).await, 0);
        // The nodes doubt the time for a minute after this start.
        sleep(Duration::from_secs(60)).await;
        side.await_offset("t", 0, LOG_START, 2).await;
    });
}

#[test]
fn later_uploads_do_not_keep_an_object_that_was_undated() {
    on_tiered_cluster(1, async |side, bucket| {
        side.create_topic("t", 1, &[ENABLED, ("retention.ms", "20000")]).await;
        side.fill("t", 0, 1).await;
        sleep(A_WHILE).await;
        // After a long absence, the node doubts the time for a minute.
        side.nodes[0].kill();
        side.nodes[0].clock_ahead_ms = 2 * HOUR_MS;
        side.nodes[0].tier_sizes.run_objects = 500;
        side.nodes[0].start();
        write_at(side, -1).await;
        side.await_offset("t", 0, LAST_UPLOADED, 1).await;
        let undated = format!("-n1-{TIME_UNKNOWN}");
        assert!(bucket.record_paths().iter().any(|path| path.ends_with(&undated)));

        for _ in 0..20 {
            sleep(Duration::from_secs(5)).await;
            write_at(side, wall_clock_ms() + 2 * HOUR_MS).await;
        }
        assert!(side.offset("t", 0, LOG_START).await >= 2);
    });
}

#[test]
fn an_undated_object_does_not_join_the_run_of_dated_ones() {
    on_tiered_cluster(1, async |side, bucket| {
        side.create_topic("t", 1, &[ENABLED, FOR_EVER[0]]).await;
        side.fill("t", 0, 1).await;
        sleep(A_WHILE).await;
        // The node doubts a time that does not fit the records on its disk.
        side.nodes[0].kill();
        side.nodes[0].clock_ahead_ms = -HOUR_MS;
        side.nodes[0].start();
        for (offset, timestamp_ms) in [(1, 5), (2, -1), (3, -1)] {
            write_at(side, timestamp_ms).await;
            side.await_offset("t", 0, LAST_UPLOADED, offset).await;
        }
        let mut objects = BTreeMap::new();
        for path in bucket.record_paths() {
            if let Some(Entry::Object(run, name)) = PartitionDir::of(&path).unwrap().parse(&path) {
                objects.insert(name.base.get(), (run.base.get(), name.is_undated()));
            }
        }
        assert_eq!([objects[&1], objects[&2], objects[&3]], [(1, false), (2, true), (2, true)]);
    });
}

#[test]
fn uploads_that_wait_for_the_clocks_before_the_upgrade_name_the_cause() {
    let change = |node: &mut Node| {
        set_clock_wrong(node);
        node.metadata_version_max = MetadataVersion::V14;
    };
    on_tiered_cluster_with(3, change, async |side, _| {
        side.create_topic("t", 1, TIERED).await;
        write_at(side, -1).await;
        await_problem(side, "records without a past timestamp wait", true).await;
    });
}
