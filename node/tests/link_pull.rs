//! Copying from another cluster: equal offsets, the log start, remote losses, and what the status says meanwhile.

use crate::common::linked::{LINK, Side, eventually, on_two_clusters};
use crate::common::transactional::Transactional;
use crate::common::wire::{Wire, built};
use kafka_protocol::messages::DeleteRecordsRequest;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use std::time::Duration;
use strandline_kafka::requests::{produce, topic_name};
use strandline_metadata::transactions::TransactionFlow;
use strandline_record::{BatchBuilder, Compression, ProducerEpoch, ProducerId, ProducerStamp};
use strandline_wire::v1::{self, LinkTopicState};
use tokio::time::Instant;

/// Records of the tests are from 1970.
pub const FOR_EVER: &[(&str, &str)] = &[("retention.ms", "-1")];

pub async fn pause(local: &Side, paused: bool) {
    let request =
        v1::ChangeLinkRequest { link: LINK.to_owned(), paused: Some(paused), bytes_per_second: None };
    assert_eq!(local.links().await.change_link(request).await.unwrap().into_inner().error, None);
    local.await_partitions("t", |partition| partition.joined != paused).await;
}

pub async fn delete_before(remote: &Side, offset: i64) {
    let partition = DeleteRecordsPartition::default().with_offset(offset);
    let topic = DeleteRecordsTopic::default().with_name(topic_name("t")).with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default().with_topics(vec![topic]);
    let response = Wire::introduced(remote.node()).await.ask(2, &request).await;
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
}

async fn counters(local: &Side) -> v1::LinkCounters {
    local.await_status(|_| true).await.counters.unwrap_or_default()
}

/// Gives topic `t` of a mirror another state, without the checks of the SDK.
async fn force(side: &Side, state: LinkTopicState) {
    eventually(async || {
        let version = side.await_partitions("t", |_| true).await.version;
        let step =
            v1::MirrorStep { topic: "t".to_owned(), version, state: state.into(), ..Default::default() };
        let request = v1::StepMirrorRequest { link: LINK.to_owned(), steps: vec![step] };
        side.links().await.step_mirror(request).await.unwrap().into_inner().error.map_or(Ok(()), Err)
    })
    .await;
}

#[test]
fn committed_records_arrive_at_their_offsets_and_the_log_start_follows() {
    on_two_clusters(1, 1, async |local, remote| {
        remote.create_topic("t", 1, FOR_EVER).await;
        remote.write("t", 0, &["gone", "a"]).await;
        delete_before(remote, 1).await;
        let mut producer = Transactional::new(remote.node(), "id", TransactionFlow::Implicit).await;
        for (value, commits) in [("aborted", false), ("b", true)] {
            producer.write(0, value).await;
            producer.end(commits).await;
        }
        remote.await_records("t", 0, &[(1, "a"), (4, "b")]).await;
        remote.try_produce("t", 0, &built(Compression::Zstd, None, &["c"])).await.unwrap();
        producer.write(0, "open").await;
        local.start_link(remote.as_source()).await;
        local.await_records("t", 0, &[(1, "a"), (4, "b"), (6, "c")]).await;
        let producer_id = format!("producer {}", producer.id.0);
        local
            .await_partitions("t", |it| it.waiting.contains(&producer_id) && it.records_behind == Some(1))
            .await;

        producer.end(true).await;
        local
            .await_partitions("t", |it| (it.log_start, it.high_watermark) == (1, 9) && it.waiting.is_empty())
            .await;
        assert_eq!(local.verify("t", 0).await, (4, None));
        delete_before(remote, 6).await;
        local.await_records("t", 0, &[(6, "c"), (7, "open")]).await;
        assert_eq!(counters(local).await.missed_records, 0);

        pause(local, true).await;
        remote.write("t", 0, &["missed", "missed", "d"]).await;
        delete_before(remote, 11).await;
        local.await_partitions("t", |it| it.records_behind == Some(3)).await;
        pause(local, false).await;
        local.await_records("t", 0, &[(11, "d")]).await;
        assert_eq!(counters(local).await.missed_records, 2);
    });
}

#[test]
fn since_leaves_out_older_records_and_begins_at_the_end_if_all_are() {
    on_two_clusters(1, 1, async |local, remote| {
        remote.create_topic("t", 2, FOR_EVER).await;
        for partition in [0, 1] {
            remote.write("t", partition, &["old", "old"]).await;
        }
        let mut young = BatchBuilder::default();
        young.append(1_500, None, Some(b"old"), &[]);
        young.append(9_000, None, Some(b"young"), &[]);
        remote.try_produce("t", 0, &young.build()).await.unwrap();
        local.start_link(v1::LinkSettings { since_ms: Some(5_000), ..remote.as_source() }).await;
        local.await_partitions("t", |it| it.log_start == [3, 2][it.partition as usize]).await;
        remote.write("t", 1, &["late"]).await;
        local.await_records("t", 0, &[(3, "young")]).await;
        local.await_records("t", 1, &[(2, "late")]).await;
        assert_eq!((local.verify("t", 0).await, counters(local).await.missed_records), ((1, None), 0));
    });
}

#[test]
fn the_copy_goes_on_when_leaders_die_on_both_sides() {
    on_two_clusters(3, 3, async |local, remote| {
        remote.create_topic("t", 3, FOR_EVER).await;
        local.start_link(remote.as_source()).await;
        for round in 0..4 {
            for partition in 0..3 {
                remote.write("t", partition, &[&format!("{round}"), "more"]).await;
            }
            match round {
                0 => drop(local.await_partitions("t", |it| it.high_watermark == 2).await),
                1 => remote.nodes[0].kill(),
                2 => local.nodes[0].power_loss(),
                _ => {}
            }
        }
        for partition in 0..3 {
            let written = remote.records("t", partition).await;
            let expected: Vec<_> = written.iter().map(|(offset, value)| (*offset, &**value)).collect();
            local.await_records("t", partition, &expected).await;
            assert_eq!(local.verify("t", partition).await, (written.len() as u64, None));
        }
        assert_eq!(counters(local).await.cut_records, 0);
    });
}

#[test]
fn records_that_the_remote_cluster_has_lost_are_cut_and_kept() {
    on_two_clusters(1, 1, async |local, remote| {
        remote.create_topic("t", 2, FOR_EVER).await;
        local.start_link(remote.as_source()).await;
        let write_both = async |remote: &Side, value: &str, batches: usize| {
            for partition in (0..2 * batches).map(|n| n as i32 % 2) {
                remote.write("t", partition, &[value]).await;
            }
        };
        write_both(remote, "kept", 20).await;
        let earlier = remote.nodes[0].disk.fork(1);
        write_both(remote, "lost", 20).await;
        local
            .await_partitions("t", |it| it.high_watermark == 40 && it.behind_ms.is_some_and(|ms| ms < 1_000))
            .await;

        // The lag grows from the last contact on, and is not forgotten.
        remote.nodes[0].kill();
        let lost_at = Instant::now();
        tokio::time::sleep(Duration::from_millis(500)).await;
        let silence_ms = lost_at.elapsed().as_millis() as u64;
        let status = local.await_partitions("t", |it| !it.joined && !it.waiting.is_empty()).await;
        assert!(
            status
                .partitions
                .iter()
                .all(|it| it.behind_ms.is_some_and(|ms| (silence_ms..60_000).contains(&ms)))
        );

        // Partition 0 stays shorter than its copy; partition 1 grows past it with other records.
        pause(local, true).await;
        remote.nodes[0].disk = earlier;
        remote.nodes[0].start();
        for _ in 0..25 {
            remote.write("t", 1, &["new"]).await;
        }
        assert_eq!([local.verify("t", 0).await.1, local.verify("t", 1).await.1], [Some(20); 2]);
        pause(local, false).await;
        local.await_partitions("t", |it| it.high_watermark == [20, 45][it.partition as usize]).await;
        assert_eq!([local.verify("t", 0).await, local.verify("t", 1).await], [(20, None), (45, None)]);
        assert_eq!(counters(local).await.cut_records, 40);
        let request = v1::ListLostRequest { link: LINK.to_owned() };
        let lost = local.links().await.list_lost(request).await.unwrap().into_inner().ranges;
        assert_eq!(lost.iter().map(|it| (it.first_offset, it.end_offset)).collect::<Vec<_>>(), [(20, 40); 2]);
    });
}

#[test]
fn a_mirror_cuts_nothing_while_the_other_side_is_closed_too() {
    on_two_clusters(1, 1, async |local, remote| {
        let mirror_of =
            |side: &Side| v1::LinkSettings { kind: v1::LinkKind::Strandline.into(), ..side.as_source() };
        remote.create_topic("t", 1, FOR_EVER).await;
        remote.write("t", 0, &["a"]).await;
        let request =
            v1::StartLinkRequest { settings: Some(mirror_of(local)), is_primary: true, ..Default::default() };
        assert_eq!(remote.links().await.start_link(request).await.unwrap().into_inner().error, None);
        local.start_link(mirror_of(remote)).await;
        local.await_records("t", 0, &[(0, "a")]).await;
        force(local, LinkTopicState::Open).await;
        remote.write("t", 0, &["only there"]).await;

        force(local, LinkTopicState::Returning).await;
        force(remote, LinkTopicState::Copying).await;
        remote.await_partitions("t", |it| it.stopped.contains("closed there too")).await;
        remote.await_records("t", 0, &[(0, "a"), (1, "only there")]).await;

        force(local, LinkTopicState::Open).await;
        local.write("t", 0, &["b"]).await;
        remote.await_records("t", 0, &[(0, "a"), (1, "b")]).await;
    });
}

#[test]
fn a_compacted_copy_does_not_keep_fillers_where_the_other_side_has_records_now() {
    on_two_clusters(1, 1, async |local, remote| {
        remote.create_topic("t", 1, &[("cleanup.policy", "compact")]).await;
        remote.write("t", 0, &["a"]).await;
        let earlier = remote.nodes[0].disk.fork(1);
        let mut producer = Transactional::new(remote.node(), "id", TransactionFlow::Implicit).await;
        let mut aborted = BatchBuilder::default();
        let id = ProducerId(producer.id.0);
        let epoch = ProducerEpoch(producer.epoch);
        aborted.set_producer(Some(ProducerStamp { id, epoch, base_sequence: 0 })).set_transactional(true);
        aborted.append(1_000, Some(b"key"), None, &[]);
        let request = produce("t", 0, -1, aborted.build()).with_transactional_id(Some(producer.name.clone()));
        assert_eq!(producer.wire.produce_until_taken(12, &request).await.error_code, 0);
        producer.end(false).await;
        local.start_link(remote.as_source()).await;
        local.await_partitions("t", |it| it.high_watermark == 3).await;

        pause(local, true).await;
        remote.nodes[0].kill();
        remote.nodes[0].disk = earlier;
        remote.nodes[0].start();
        remote.write("t", 0, &["b", "c", "d"]).await;
        pause(local, false).await;
        local.await_records("t", 0, &[(0, "a"), (1, "b"), (2, "c"), (3, "d")]).await;
    });
}

#[test]
fn records_below_a_cut_are_listed_if_the_topic_opens_before_they_are_back() {
    on_two_clusters(1, 1, async |local, remote| {
        remote.create_topic("t", 1, &[("cleanup.policy", "compact")]).await;
        let large = "x".repeat(20_000);
        for offset in 0..40 {
            remote.write("t", 0, &[if offset < 20 { large.as_str() } else { "small" }]).await;
        }
        let earlier = remote.nodes[0].disk.fork(1);
        remote.write("t", 0, &["lost"]).await;
        local.start_link(remote.as_source()).await;
        local.await_partitions("t", |it| it.high_watermark == 41).await;

        pause(local, true).await;
        remote.nodes[0].kill();
        remote.nodes[0].disk = earlier;
        remote.nodes[0].start();
        remote.write("t", 0, &["new"]).await;
        // The compacted log begins again, and takes seconds to get its records back.
        let link = LINK.to_owned();
        let bytes_per_second = Some(100_000);
        let request = v1::ChangeLinkRequest { link, paused: Some(false), bytes_per_second };
        assert_eq!(local.links().await.change_link(request).await.unwrap().into_inner().error, None);
        local.await_status(|status| status.counters.as_ref().is_some_and(|it| it.cut_records > 0)).await;
        local.await_partitions("t", |it| it.leader.is_some()).await;
        remote.nodes[0].kill();
        let lost = async |local: &Side| -> Vec<(i64, i64)> {
            let listed = local.links().await.list_lost(v1::ListLostRequest::default()).await.unwrap();
            listed.into_inner().ranges.iter().map(|it| (it.first_offset, it.end_offset)).collect()
        };
        assert_eq!(lost(local).await, [(40, 41)]);
        let status = local.await_partitions("t", |it| it.leader.is_some()).await;
        assert!(status.partitions.iter().all(|it| it.high_watermark >= 40 || it.behind_ms.is_none()));

        let request = v1::FinishLinkRequest { link: LINK.to_owned(), force: true };
        assert_eq!(local.links().await.finish_link(request).await.unwrap().into_inner().error, None);
        let end = local.write("t", 0, &["here"]).await;
        let ranges = lost(local).await;
        let is_listed = |offset: i64| ranges.iter().any(|(first, end)| (*first..*end).contains(&offset));
        assert!((end..41).all(is_listed), "the log ended at {end}, but only {ranges:?} are listed");
    });
}

#[test]
fn a_rate_slows_the_copy_down() {
    on_two_clusters(1, 1, async |local, remote| {
        remote.create_topic("t", 1, FOR_EVER).await;
        let value = "x".repeat(20_000);
        for _ in 0..20 {
            remote.write("t", 0, &[&value]).await;
        }
        let began = Instant::now();
        local.start_link(v1::LinkSettings { bytes_per_second: 200_000, ..remote.as_source() }).await;
        local.await_partitions("t", |it| it.high_watermark == 20).await;
        assert!(began.elapsed() > Duration::from_millis(1_500), "{:?}", began.elapsed());
        assert!(counters(local).await.bytes_in >= 400_000);
    });
}
