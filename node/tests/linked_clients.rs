//! Producers and groups on both sides of a link. The old cluster is a Strandline node that knows nothing of the link.

use crate::common::wire::{Wire, batch, built};
use crate::common::{Node, channel, client, cluster};
use kafka_protocol::error::ResponseError::*;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::*;
use std::time::Duration;
use strandline_kafka::requests::{fetch, produce, text, topic_name};
use strandline_record::Compression;
use strandline_testbed::block_on;
use strandline_wire::v1::{self, links_client::LinksClient};
use tokio::time::Instant;
use tonic::transport::Channel;

const LINK: &str = "old";

/// Two clusters, of which the new one has copied the five records of topic `t`.
struct Sides {
    old: Wire,
    new: Wire,
    links: LinksClient<Channel>,
}

fn on_both_sides(test: impl AsyncFnOnce(&mut Sides, &Node)) {
    let mut nodes = [cluster(1, 7).remove(0), cluster(1, 8).remove(0)];
    nodes.iter_mut().for_each(Node::start);
    let [old, new] = &nodes;
    block_on(async {
        client(old, 1).await;
        client(new, 1).await;
        let links = LinksClient::new(channel(&new.grpc()));
        let mut sides = Sides { old: Wire::introduced(old).await, new: Wire::introduced(new).await, links };
        sides.old.create_topic("t", 1, &[]).await;
        sides.old.produce_until_taken(9, &produce("t", 0, -1, batch(&["a", "b", "c", "d", "e"]))).await;
        let settings =
            v1::LinkSettings { name: LINK.into(), bootstrap: vec![old.kafka()], ..Default::default() };
        let start = v1::StartLinkRequest { settings: Some(settings), ..Default::default() };
        assert_eq!(sides.links.start_link(start).await.unwrap().into_inner().error, None);
        until("the records are copied", async || end(&mut sides.new).await == 5).await;
        test(&mut sides, new).await;
    });
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !holds().await {
        assert!(Instant::now() < deadline, "not within 30 s: {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn end(wire: &mut Wire) -> i64 {
    wire.ask(11, &fetch("t", 0, 0)).await.responses[0].partitions[0].high_watermark
}

async fn write(wire: &mut Wire, sequence: i32) -> (i16, i64) {
    let request = produce("t", 0, -1, built(Compression::None, Some((7, 0, sequence)), &["x"]));
    let response = &wire.ask(9, &request).await.responses[0].partition_responses[0];
    (response.error_code, response.base_offset)
}

pub async fn commit(wire: &mut Wire, offset: i64) {
    let place = OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default().with_name(topic_name("t")).with_partitions(vec![place]);
    let request = OffsetCommitRequest::default().with_group_id(GroupId(text("g"))).with_topics(vec![topic]);
    // On the old cluster, this connection may be older than the link's, which has committed since.
    until("the commit is accepted", async || {
        wire.ask(7, &request).await.topics[0].partitions[0].error_code == 0
    })
    .await;
}

pub async fn committed(wire: &mut Wire) -> Option<i64> {
    let request = OffsetFetchRequest::default().with_group_id(GroupId(text("g"))).with_topics(None);
    Some(wire.ask(7, &request).await.topics.first()?.partitions[0].committed_offset)
}

pub async fn beat(wire: &mut Wire, epoch: i32) -> i16 {
    let beat = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text("g")))
        .with_member_id(text("member"))
        .with_member_epoch(epoch);
    let beat = match epoch {
        0 => beat
            .with_rebalance_timeout_ms(10_000)
            .with_subscribed_topic_names(Some(vec![topic_name("t")]))
            .with_topic_partitions(Some(Vec::new())),
        _ => beat,
    };
    wire.ask(1, &beat).await.error_code
}

impl Sides {
    async fn cut_over(&mut self, quiet_ms: u64) {
        let cutover =
            v1::CutoverRequest { link: LINK.into(), quiet_ms: Some(quiet_ms), ..Default::default() };
        assert_eq!(self.links.cutover(cutover).await.unwrap().into_inner().error, None);
    }

    async fn return_group(&mut self) -> Option<v1::Error> {
        let request = v1::ReturnGroupRequest { link: LINK.into(), group: "g".into() };
        self.links.return_group(request).await.unwrap().into_inner().error
    }

    async fn status(&mut self) -> v1::LinkInfo {
        self.links.link_status(v1::LinkStatusRequest::default()).await.unwrap().into_inner().links.remove(0)
    }
}

#[test]
fn a_copy_refuses_every_change_by_clients() {
    on_both_sides(async |sides, node| {
        assert_eq!(write(&mut sides.new, 0).await.0, PolicyViolation.code());
        let below = DeleteRecordsPartition::default().with_offset(2);
        let topic = DeleteRecordsTopic::default().with_name(topic_name("t")).with_partitions(vec![below]);
        let deleted = sides.new.ask(2, &DeleteRecordsRequest::default().with_topics(vec![topic])).await;
        assert_eq!(deleted.topics[0].partitions[0].error_code, PolicyViolation.code());
        let more =
            CreatePartitionsTopic::default().with_name(topic_name("t")).with_count(2).with_assignments(None);
        let grown = sides.new.ask(3, &CreatePartitionsRequest::default().with_topics(vec![more])).await;
        assert_eq!(grown.results[0].error_code, PolicyViolation.code());

        let topic_id = sides.status().await.topics.remove(0).topic_id;
        let partitions =
            vec![v1::ProducePartition { topic_id, partition: 0, leader_epoch: -1, batches: batch(&["x"]) }];
        let requests = futures::stream::iter([v1::ProduceRequest {
            timeout_ms: 5000,
            partitions,
            ..Default::default()
        }]);
        let mut responses = client(node, 1).await.produce(requests).await.unwrap().into_inner();
        let error = responses.message().await.unwrap().unwrap().partitions.remove(0).error.unwrap();
        assert!(error.copied_topic && error.message.contains("link 'old'"), "{error:?}");
        assert_eq!(end(&mut sides.new).await, 5);
    });
}

#[test]
fn batches_that_waited_for_the_cutover_keep_their_order() {
    on_both_sides(async |sides, _| {
        sides.cut_over(60_000).await;
        until("the topic is closing", async || write(&mut sides.new, 0).await.0 == NotEnoughReplicas.code())
            .await;
        sides.cut_over(0).await;
        let is_open = async || write(&mut sides.new, 1).await.0 == OutOfOrderSequenceNumber.code();
        until("the second batch is refused by the open topic", is_open).await;
        assert_eq!((write(&mut sides.new, 0).await, write(&mut sides.new, 1).await), ((0, 5), (0, 6)));
    });
}

#[test]
fn a_group_migrates_with_its_newest_offset_and_returns_with_its_last() {
    on_both_sides(async |sides, _| {
        for (remote, local) in [(3, 3), (99, 5), (1, 1)] {
            commit(&mut sides.old, remote).await;
            until("the offset is copied", async || committed(&mut sides.new).await == Some(local)).await;
        }
        commit(&mut sides.old, 2).await;
        assert_eq!(beat(&mut sides.new, 0).await, 0);
        assert_eq!(committed(&mut sides.new).await, Some(2), "the join has fetched it");
        assert!(sides.return_group().await.is_some_and(|error| error.message.contains("has members")));
        assert_eq!(beat(&mut sides.new, -1).await, 0);

        commit(&mut sides.new, 4).await;
        until("the offset is sent", async || committed(&mut sides.old).await == Some(4)).await;
        assert_eq!(beat(&mut sides.new, 0).await, 0);
        commit(&mut sides.old, 0).await;
        assert_eq!(beat(&mut sides.old, 0).await, 0);
        let is_shown =
            async || sides.status().await.groups.iter().any(|g| g.runs_here && !g.problem.is_empty());
        until("the members there are shown", is_shown).await;
        assert_eq!(committed(&mut sides.new).await, Some(4), "nothing comes from there any more");
        assert_eq!(beat(&mut sides.old, -1).await, 0);
        assert_eq!(beat(&mut sides.new, -1).await, 0);

        commit(&mut sides.new, 5).await;
        assert_eq!(sides.return_group().await, None);
        assert_eq!(committed(&mut sides.old).await, Some(5));
        // A round that began before the return may still send its offset there.
        until("offsets are copied again", async || {
            commit(&mut sides.old, 1).await;
            committed(&mut sides.new).await == Some(1)
        })
        .await;
    });
}
