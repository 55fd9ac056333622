//! The comparison of both clusters, the commands that rest on it, and the losses that a link stores.

use crate::common::linked::{LINK, Side, eventually, on_two_clusters};
use crate::common::wire::Wire;
use crate::link_pull::{FOR_EVER, delete_before, pause};
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::{AlterClientQuotasRequest, CreatePartitionsRequest, DeleteTopicsRequest};
use std::time::Duration;
use strandline_kafka::requests::{text, topic_name};
use strandline_record::{BatchBuilder, Compression};
use strandline_wire::v1::link_lack::Kind;
use strandline_wire::v1::{self, LinkTopicState};

/// Copies topic `t` with the record "a".
async fn link(local: &Side, remote: &Side, configs: &[(&str, &str)]) {
    remote.create_topic("t", 1, configs).await;
    remote.write("t", 0, &["a"]).await;
    local.start_link(remote.as_source()).await;
    local.await_partitions("t", |it| it.joined && it.high_watermark == 1).await;
}

async fn cut_over(local: &Side, no_way_back: bool) {
    let request =
        v1::CutoverRequest { topics: vec!["t".into()], quiet_ms: Some(0), no_way_back, ..Default::default() };
    assert_eq!(local.links().await.cutover(request).await.unwrap().into_inner().error, None);
    local.await_partitions("t", |it| it.opened_at.is_some() && it.settled).await;
}

/// Waits until exactly these are lacking: the kind, the topic, and whether the other cluster lacks it.
pub async fn await_lacks(local: &Side, expected: &[(Kind, &str, bool)]) {
    eventually(async || {
        let found =
            local.links().await.compare_link(v1::CompareLinkRequest::default()).await.unwrap().into_inner();
        let is_equal =
            found.lacks.iter().map(|it| (it.kind(), &*it.topic, it.there)).eq(expected.iter().copied());
        if is_equal && found.error.is_none() { Ok(()) } else { Err(found) }
    })
    .await;
}

/// The reason why the link cannot be finished; empty if it was.
async fn finish(local: &Side) -> String {
    let finished = local.links().await.finish_link(v1::FinishLinkRequest::default()).await;
    finished.unwrap().into_inner().error.unwrap_or_default().message
}

async fn add_partition(side: &Side) {
    let grown =
        CreatePartitionsTopic::default().with_name(topic_name("t")).with_count(2).with_assignments(None);
    let request = CreatePartitionsRequest::default().with_topics(vec![grown]).with_timeout_ms(10_000);
    assert_eq!(Wire::introduced(side.node()).await.ask(3, &request).await.results[0].error_code, 0);
}

#[test]
fn a_short_copy_is_a_difference_in_either_direction() {
    on_two_clusters(1, 1, async |local, remote| {
        link(local, remote, FOR_EVER).await;
        pause(local, true).await;
        remote.write("t", 0, &["b"]).await;
        await_lacks(local, &[(Kind::Records, "t", false)]).await;
        assert_eq!(local.verify("t", 0).await, (1, Some(1)));
        pause(local, false).await;
        cut_over(local, false).await;
        await_lacks(local, &[]).await;

        let request = v1::ChangeLinkRequest { paused: Some(true), ..Default::default() };
        local.links().await.change_link(request).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        local.write("t", 0, &["c"]).await;
        await_lacks(local, &[(Kind::Records, "t", true)]).await;
        assert_eq!(local.verify("t", 0).await, (2, Some(2)));
    });
}

#[test]
fn a_move_cannot_finish_without_a_selected_topic_but_with_one_that_was_deleted_remotely() {
    on_two_clusters(1, 1, async |local, remote| {
        for (side, topic) in [(&*local, "taken"), (remote, "taken"), (remote, "gone")] {
            side.create_topic(topic, 1, &[]).await;
        }
        link(local, remote, FOR_EVER).await;
        local.await_state("gone", LinkTopicState::Copying).await;
        let delete = async |name: &str| {
            let request = DeleteTopicsRequest::default().with_topic_names(vec![topic_name(name)]);
            assert_eq!(
                Wire::introduced(remote.node()).await.ask(5, &request).await.responses[0].error_code,
                0
            );
        };
        delete("gone").await;
        local.await_status(|status| status.topics.iter().any(|topic| !topic.stopped.is_empty())).await;
        cut_over(local, false).await;
        await_lacks(local, &[(Kind::Topic, "taken", false), (Kind::Deleted, "gone", true)]).await;
        assert!(finish(local).await.contains("'taken' is not copied"));
        delete("taken").await;
        assert_eq!(finish(local).await, "");
    });
}

#[test]
fn strays_are_noticed_in_new_partitions_and_without_reverse_replication() {
    for no_way_back in [false, true] {
        on_two_clusters(1, 1, async |local, remote| {
            link(local, remote, FOR_EVER).await;
            cut_over(local, no_way_back).await;
            add_partition(remote).await;
            remote.write("t", 1, &["stray"]).await;
            assert!(finish(local).await.contains("1 here and 2 there"));
            local.await_status(|status| status.problems.concat().contains("1 here and 2 there")).await;
            add_partition(local).await;
            local.await_status(|status| format!("{status:?}").contains("another producer")).await;
            assert!(finish(local).await.contains("has written to t:1"));
            let request = v1::AddStraysRequest { link: LINK.to_owned(), topic: "t".to_owned(), partition: 1 };
            assert_eq!(local.links().await.add_strays(request).await.unwrap().into_inner().records, 1);
            assert_eq!(finish(local).await, "");
        });
    }
}

#[test]
fn a_topic_that_is_created_locally_goes_back_while_another_one_copies() {
    on_two_clusters(1, 1, async |local, remote| {
        remote.create_topic("later", 1, &[]).await;
        link(local, remote, FOR_EVER).await;
        cut_over(local, false).await;
        local.create_topic("new", 1, FOR_EVER).await;
        local.write("new", 0, &["n"]).await;
        remote.await_records("new", 0, &[(0, "n")]).await;
        await_lacks(local, &[]).await;
    });
}

#[test]
fn missed_offsets_outlast_a_restart_until_they_are_accepted() {
    on_two_clusters(1, 1, async |local, remote| {
        link(local, remote, FOR_EVER).await;
        pause(local, true).await;
        remote.write("t", 0, &["missed", "missed", "b"]).await;
        delete_before(remote, 3).await;
        pause(local, false).await;
        local.await_records("t", 0, &[(3, "b")]).await;
        local.nodes[0].kill();
        local.nodes[0].start();
        let note = local.await_partitions("t", |it| it.joined).await.note;
        assert!(note.contains("between 1 and 2 of partition 0"), "{note}");
        await_lacks(local, &[(Kind::Missed, "t", false)]).await;
        local.links().await.accept_losses(v1::AcceptLossesRequest::default()).await.unwrap();
        await_lacks(local, &[]).await;
    });
}

#[test]
fn a_key_that_is_deleted_during_a_long_pause_marks_the_topic_and_is_found() {
    on_two_clusters(1, 1, async |local, remote| {
        let configs = [
            ("cleanup.policy", "compact"),
            ("segment.ms", "200"),
            ("delete.retention.ms", "2000"),
            ("min.cleanable.dirty.ratio", "0"),
        ];
        link(local, remote, &configs).await;
        let mut time_ms = 1_000;
        let mut put = async |key: &str, value: Option<&str>| {
            let mut builder = BatchBuilder::new(Compression::None);
            time_ms += 5_000;
            builder.append(time_ms, Some(key.as_bytes()), value.map(str::as_bytes), &[]);
            remote.try_produce("t", 0, &builder.build()).await.unwrap();
            tokio::time::sleep(Duration::from_secs(5)).await;
        };
        for _ in 0..5 {
            put("other", Some("x")).await;
            assert_eq!(local.verify("t", 0).await.1, None);
        }
        await_lacks(local, &[]).await;
        pause(local, true).await;
        put("key", None).await;
        for _ in 0..12 {
            put("other", Some("x")).await;
        }
        assert!(remote.records("t", 0).await.iter().all(|(_, value)| value == "x"));
        pause(local, false).await;
        await_lacks(local, &[(Kind::StaleKeys, "t", false)]).await;
        assert_eq!(local.verify("t", 0).await.1, Some(0));
    });
}

#[test]
fn each_step_of_a_verification_ends_in_time_under_a_quota() {
    on_two_clusters(1, 1, async |local, remote| {
        link(local, remote, FOR_EVER).await;
        for _ in 0..12 {
            remote.write("t", 0, &[&"x".repeat(400_000)]).await;
        }
        await_lacks(local, &[]).await;
        let entity = EntityData::default().with_entity_type(text("client-id")).with_entity_name(None);
        let limit = OpData::default().with_key(text("consumer_byte_rate")).with_value(150_000.0);
        let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![limit]);
        let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
        assert_eq!(Wire::introduced(remote.node()).await.ask(1, &request).await.entries[0].error_code, 0);
        let mut request = v1::VerifyLinkRequest { topic: "t".to_owned(), all: true, ..Default::default() };
        let mut records = 0;
        while records < 13 {
            let began = tokio::time::Instant::now();
            let step = local.links().await.verify_link(request.clone()).await.unwrap().into_inner();
            assert!(step.error.is_none() && began.elapsed() < Duration::from_secs(10), "{step:?}");
            (records, request.cursor) = (records + step.records, step.cursor);
        }
    });
}
