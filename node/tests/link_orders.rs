//! An operator's orders to a link, and the changes of direction that follow from them.

use crate::common::linked::{LINK, Side, eventually, on_two_clusters, topic_in};
use crate::common::wire::{batch, built};
use kafka_protocol::error::ResponseError;
use strandline_record::Compression;
use strandline_wire::v1::LinkTopicState::{Closing, Copying, Open};
use strandline_wire::v1::{self, ErrorCode};

async fn cut_over(local: &Side, request: v1::CutoverRequest) -> v1::MovedTopicsResponse {
    local.links().await.cutover(request).await.unwrap().into_inner()
}

async fn go_back(local: &Side) -> v1::MovedTopicsResponse {
    local.links().await.go_back(v1::GoBackRequest::default()).await.unwrap().into_inner()
}

async fn finish(local: &Side) -> Option<v1::Error> {
    local.links().await.finish_link(v1::FinishLinkRequest::default()).await.unwrap().into_inner().error
}

#[track_caller]
fn assert_refused(error: Option<v1::Error>, says: &str) {
    let error = error.expect("a refusal");
    assert!(error.code() == ErrorCode::Rejected && error.message.contains(says), "{error:?}");
}

/// Links the clusters, with one record in the topic `orders`.
async fn link(local: &Side, remote: &Side) {
    remote.create_topic("orders", 2, &[]).await;
    remote.write("orders", 0, &["a"]).await;
    local.start_link(remote.as_source()).await;
    local.await_records("orders", 0, &[(0, "a")]).await;
}

#[test]
fn a_topic_opens_only_after_the_last_remote_write_and_goes_back_with_all_records() {
    on_two_clusters(3, 1, async |local, remote| {
        link(local, remote).await;
        assert_refused(finish(local).await, "'orders' is copying");
        let patient = v1::CutoverRequest { quiet_ms: Some(60_000), ..Default::default() };
        assert_eq!(cut_over(local, patient).await.topics, ["orders"]);
        let written = eventually(async || {
            let offset = remote.write("orders", 1, &["late"]).await;
            let status = local.await_status(|_| true).await;
            let topic = topic_in(&status, "orders").unwrap();
            assert_eq!(topic.state(), Closing);
            if topic.partitions[1].writers_there.is_empty() {
                Err("no writer is shown")
            } else {
                Ok(offset + 1)
            }
        });
        let end = written.await;

        let repeated =
            cut_over(local, v1::CutoverRequest { quiet_ms: Some(300), ..Default::default() }).await;
        assert_eq!((repeated.error, repeated.topics.len()), (None, 0));
        local.await_state("orders", Open).await;
        let topic = local.await_partitions("orders", |partition| partition.leader.is_some()).await;
        assert_eq!(topic.partitions.iter().map(|it| it.opened_at).collect::<Vec<_>>(), [Some(1), Some(end)]);
        assert_eq!(local.write("orders", 0, &["b"]).await, 1);

        assert_eq!(go_back(local).await.topics, ["orders"]);
        local.await_state("orders", Copying).await;
        assert_eq!(remote.write("orders", 0, &["c"]).await, 2);
        local.await_records("orders", 0, &[(0, "a"), (1, "b"), (2, "c")]).await;
        assert_eq!(local.try_produce("orders", 0, &batch(&["d"])).await, Err(ResponseError::PolicyViolation));
    });
}

#[test]
fn a_topic_without_reverse_replication_stays_open_and_outlives_its_link() {
    on_two_clusters(1, 1, async |local, remote| {
        link(local, remote).await;
        cut_over(local, v1::CutoverRequest { quiet_ms: Some(0), no_way_back: true, ..Default::default() })
            .await;
        local.await_state("orders", Open).await;
        assert_refused(go_back(local).await.error, "has no reverse replication");
        assert_eq!(finish(local).await, None);
        assert_refused(finish(local).await, "has no link");
        assert_eq!(local.write("orders", 0, &["b"]).await, 1);
    });
}

#[test]
fn a_link_needs_another_cluster_and_its_status_outlasts_that() {
    on_two_clusters(1, 1, async |local, remote| {
        let request = v1::StartLinkRequest { settings: Some(local.as_source()), ..Default::default() };
        assert_refused(
            local.links().await.start_link(request).await.unwrap().into_inner().error,
            "this cluster",
        );
        link(local, remote).await;
        let unknown =
            v1::CutoverRequest { link: LINK.to_owned(), topics: vec!["x".into()], ..Default::default() };
        assert_refused(cut_over(local, unknown).await.error, "'x' does not belong");
        local.await_partitions("orders", |partition| partition.behind_ms.is_some()).await;

        remote.nodes[0].kill();
        let topic = local.await_partitions("orders", |partition| partition.behind_ms > Some(1500)).await;
        assert_eq!(topic.partitions[0].safe_offset, Some(1));
    });
}

#[test]
fn a_former_primary_recognises_the_batches_that_it_has_handed_over() {
    on_two_clusters(1, 1, async |local, remote| {
        local.create_topic("orders", 1, &[]).await;
        let batches = [0, 1].map(|sequence| built(Compression::None, Some((7, 0, sequence)), &["x"]));
        for batch in &batches {
            eventually(async || local.try_produce("orders", 0, batch).await).await;
        }
        let settings = v1::LinkSettings { kind: v1::LinkKind::Strandline.into(), ..remote.as_source() };
        let start = v1::StartLinkRequest { settings: Some(settings), is_primary: true, ..Default::default() };
        assert_eq!(local.links().await.start_link(start).await.unwrap().into_inner().error, None);
        let version = local.await_partitions("orders", |_| true).await.version;
        let topic = "orders".to_owned();
        let state = Copying.into();
        let step = v1::MirrorStep { topic, version, state, ends: vec![1], ..Default::default() };
        let request = v1::StepMirrorRequest { link: LINK.to_owned(), steps: vec![step] };
        assert_eq!(local.links().await.step_mirror(request).await.unwrap().into_inner().error, None);

        eventually(async || match local.try_produce("orders", 0, &batches[1]).await {
            Err(ResponseError::PolicyViolation) => Ok(()),
            other => Err(other),
        })
        .await;
        assert_eq!(eventually(async || local.try_produce("orders", 0, &batches[0]).await).await, 0);
    });
}
