//! Responses of a node to invalid requests. None of them may leave records in the log.

use crate::common::{client, cluster};
use bytes::{Bytes, BytesMut};
use strandline_record::{BatchBuilder, Compression};
use strandline_testbed::block_on;
use strandline_wire::v1::strandline_client::StrandlineClient;
use strandline_wire::v1::*;
use tonic::Code;
use tonic::transport::Channel;

/// More partitions or topics than a request may name.
const TOO_MANY: usize = 100_001;

fn batch(value: &str) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.append(1_700_000_000_000, None, Some(value.as_bytes()), &[]);
    builder.build()
}

async fn produce(
    client: &mut StrandlineClient<Channel>,
    topic_id: &Bytes,
    batches: Bytes,
) -> ProducePartitionResult {
    let partitions =
        vec![ProducePartition { topic_id: topic_id.clone(), partition: 0, leader_epoch: -1, batches }];
    let request = ProduceRequest {
        request_id: 7,
        acks: Acks::All as i32,
        timeout_ms: 5000,
        partitions,
        ..Default::default()
    };
    // The request stream must stay open until the response arrives.
    let (tx, rx) = tokio::sync::mpsc::channel(1);
    tx.send(request).await.unwrap();
    let stream = tokio_stream::wrappers::ReceiverStream::new(rx);
    let mut responses = client.produce(stream).await.unwrap().into_inner();
    let mut response = responses.message().await.unwrap().unwrap();
    assert_eq!(response.request_id, 7);
    response.partitions.remove(0)
}

fn code(result: &ProducePartitionResult) -> ErrorCode {
    result.error.as_ref().map_or(ErrorCode::None, |error| error.code())
}

#[test]
fn invalid_batches_are_refused_and_not_appended() {
    let mut nodes = cluster(1, 5);
    nodes[0].start();
    block_on(async {
        let mut client = client(&nodes[0], 1).await;
        let request = CreateTopicRequest { name: "t".to_owned(), partitions: 1, ..Default::default() };
        let created = client.create_topic(request).await.unwrap().into_inner();
        assert!(created.error.is_none(), "{created:?}");
        let id = created.topic_id;

        let first = produce(&mut client, &id, batch("right")).await;
        assert_eq!((code(&first), first.base_offset), (ErrorCode::None, 0), "{first:?}");

        let mut flipped = BytesMut::from(&batch("flipped")[..]);
        let last = flipped.len() - 1;
        flipped[last] ^= 1;
        assert_eq!(code(&produce(&mut client, &id, flipped.freeze()).await), ErrorCode::CorruptRecord);

        let cut = batch("cut");
        assert_eq!(
            code(&produce(&mut client, &id, cut.slice(..cut.len() - 3)).await),
            ErrorCode::CorruptRecord
        );

        let two = [batch("one"), batch("two")].concat();
        assert_eq!(code(&produce(&mut client, &id, two.into()).await), ErrorCode::InvalidRecord);

        let unknown = Bytes::from_static(&[9; 16]);
        assert_eq!(
            code(&produce(&mut client, &unknown, batch("lost")).await),
            ErrorCode::UnknownTopicOrPartition
        );

        let next = produce(&mut client, &id, batch("right again")).await;
        assert_eq!((code(&next), next.base_offset), (ErrorCode::None, 1), "{next:?}");
    });
    nodes[0].stop();
}

#[test]
fn every_partition_of_a_request_has_a_result_however_many_there_are() {
    let mut nodes = cluster(1, 6);
    nodes[0].start();
    block_on(async {
        let mut client = client(&nodes[0], 1).await.max_decoding_message_size(128 << 20);
        let request = CreateTopicRequest { name: "t".to_owned(), partitions: 1, ..Default::default() };
        let topic_id = client.create_topic(request).await.unwrap().into_inner().topic_id;
        // The first number is what a client sends that fills 1 MiB with small batches.
        for (count, expected) in [(10_000, ErrorCode::None), (TOO_MANY, ErrorCode::InvalidRequest)] {
            let batches = if expected == ErrorCode::None { batch("x") } else { Bytes::new() };
            let partition =
                ProducePartition { topic_id: topic_id.clone(), partition: 0, leader_epoch: -1, batches };
            let request = ProduceRequest { partitions: vec![partition; count], ..Default::default() };
            let (requests, stream) = tokio::sync::mpsc::channel(1);
            requests.send(request).await.unwrap();
            let stream = tokio_stream::wrappers::ReceiverStream::new(stream);
            let mut responses = client.produce(stream).await.unwrap().into_inner();
            let results = responses.message().await.unwrap().unwrap().partitions;
            assert_eq!(results.len(), count);
            let right =
                |result: &ProducePartitionResult| code(result) == expected && result.topic_id == topic_id;
            assert!(results.iter().all(right), "{:?}", results.iter().find(|result| !right(result)));

            let partition = FetchPartition {
                topic_id: topic_id.clone(),
                leader_epoch: -1,
                last_fetched_epoch: -1,
                ..Default::default()
            };
            let request = FetchRequest { partitions: vec![partition; 2 * count], ..Default::default() };
            let (requests, stream) = tokio::sync::mpsc::channel(1);
            requests.send(request).await.unwrap();
            let stream = tokio_stream::wrappers::ReceiverStream::new(stream);
            let mut responses = client.fetch(stream).await.unwrap().into_inner();
            let results = responses.message().await.unwrap().unwrap().partitions;
            assert_eq!(results.len(), 2 * count);
            let right = |result: &FetchPartitionResult| {
                let code = result.error.as_ref().map_or(ErrorCode::None, |error| error.code());
                code == expected && result.topic_id == topic_id
            };
            assert!(results.iter().all(right), "{:?}", results.iter().find(|result| !right(result)));
        }
    });
    nodes[0].stop();
}

#[test]
fn lists_are_limited_before_they_are_served() {
    let mut nodes = cluster(1, 7);
    nodes[0].start();
    block_on(async {
        let mut client = client(&nodes[0], 1).await;
        let request = CreateTopicRequest { name: "t".to_owned(), partitions: 2, ..Default::default() };
        let topic_id = client.create_topic(request).await.unwrap().into_inner().topic_id;

        let named = |name: &str, count| MetadataRequest {
            topics: vec![name.to_owned(); count],
            ..Default::default()
        };
        let described = client.metadata(named("t", 1000)).await.unwrap().into_inner();
        assert_eq!(described.topics.len(), 1, "a topic is described once");
        assert_eq!(client.metadata(named("", TOO_MANY)).await.unwrap_err().code(), Code::InvalidArgument);
        // These are not even decoded: in memory, a name has ten times its size on the wire.
        assert_eq!(client.metadata(named("", 2 << 20)).await.unwrap_err().code(), Code::OutOfRange);

        let partitions = vec![ListOffsetsPartition::default(); TOO_MANY];
        let refused =
            client.list_offsets(ListOffsetsRequest { partitions, ..Default::default() }).await.unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument);

        let topics = vec![TopicPartitions { topic_id, partitions: vec![0; TOO_MANY] }];
        let request = OffsetFetchRequest { group: "g".to_owned(), topics, ..Default::default() };
        let refused = client.offset_fetch(request).await.unwrap().into_inner().error;
        assert_eq!(refused.map(|error| error.code()), Some(ErrorCode::InvalidRequest));
        // This is not even decoded, because the numbers would take sixteen times their size.
        let topics = vec![TopicPartitions { partitions: vec![0; 5 << 20], ..Default::default() }];
        let request = OffsetFetchRequest { topics, ..Default::default() };
        assert_eq!(client.offset_fetch(request).await.unwrap_err().code(), Code::OutOfRange);
        let partitions = vec![OffsetCommitPartition::default(); TOO_MANY];
        let request =
            OffsetCommitRequest { group: "g".to_owned(), generation: -1, partitions, ..Default::default() };
        let refused = client.offset_commit(request).await.unwrap().into_inner().error;
        assert_eq!(refused.map(|error| error.code()), Some(ErrorCode::InvalidRequest));
    });
    nodes[0].stop();
}

#[test]
fn a_late_commit_of_a_member_does_not_replace_its_newer_one() {
    let mut nodes = cluster(1, 23);
    nodes[0].start();
    block_on(async {
        let mut client = client(&nodes[0], 1).await;
        let request = CreateTopicRequest { name: "t".to_owned(), partitions: 1, ..Default::default() };
        let topic_id = client.create_topic(request).await.unwrap().into_inner().topic_id;
        let group = || "g".to_owned();
        let mut join = JoinGroupRequest {
            group: group(),
            session_timeout_ms: 60_000,
            rebalance_timeout_ms: 60_000,
            protocol_type: "consumer".to_owned(),
            protocols: vec![GroupProtocol { name: "range".to_owned(), metadata: Bytes::new() }],
            ..Default::default()
        };
        join.member_id = client.join_group(join.clone()).await.unwrap().into_inner().member_id;
        let JoinGroupResponse { generation, member_id, .. } =
            client.join_group(join).await.unwrap().into_inner();
        let sync = SyncGroupRequest {
            group: group(),
            generation,
            member_id: member_id.clone(),
            ..Default::default()
        };
        assert_eq!(client.sync_group(sync).await.unwrap().into_inner().error, None);

        // The last two commits are those of a client that does not number them.
        for (sequence, offset, expected) in [(2, 20, 20), (1, 10, 20), (3, 5, 5), (0, 8, 8), (0, 7, 7)] {
            let partitions =
                vec![OffsetCommitPartition { topic_id: topic_id.clone(), offset, ..Default::default() }];
            let member_id = member_id.clone();
            let commit = OffsetCommitRequest {
                group: group(),
                generation,
                member_id,
                partitions,
                sequence,
                ..Default::default()
            };
            assert_eq!(client.offset_commit(commit).await.unwrap().into_inner().error, None);
            let fetch = OffsetFetchRequest { group: group(), all: true, ..Default::default() };
            let offsets = client.offset_fetch(fetch).await.unwrap().into_inner().offsets;
            assert_eq!(offsets[0].offset, expected, "after commit {sequence}");
        }
    });
    nodes[0].stop();
}
