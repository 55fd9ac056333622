//! A program written against the first public version of this crate. Its purpose is to keep compiling: it
//! uses the old names, and builds and destructures public structs field by field, as existing programs do.

#![allow(deprecated)]

use crate as strandline_client;
use crate::mock::Broker;
use futures::StreamExt;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{
    Acks, Admin, AutoOffsetReset, Client, ClientBuilder, Compression, ConsumerHandle, Delivery, Error,
    ErrorCode, ErrorKind, Header, Lag, LeaderHint, NewTopic, OffsetAndMetadata, OffsetSpec, Page, Producer,
    ReadOptions, RebalanceListener, Record, TopicPartition, async_trait,
};

struct Listener;

#[async_trait]
impl RebalanceListener for Listener {
    async fn on_revoked(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        let _ = consumer.commit().await;
        let _ = partitions.len();
    }
}

async fn produce(client: &Client, acks: &str) -> strandline_client::Result<Delivery> {
    let producer: Producer = client
        .producer()
        .acks(acks.parse::<Acks>()?)
        .compression(Compression::Lz4)
        .linger(Duration::ZERO)
        .delivery_timeout(Duration::from_secs(10))
        .build()?;
    let record =
        Record::to("orders").key("k").value("v").header("a", "b").with_header(Header::new("c", None));
    let delivery = producer.send(record.partition(0).timestamp_ms(7)).await?.await?;
    producer.flush().await?;
    producer.close().await?;
    Ok(delivery)
}

async fn consume(client: &Client) -> strandline_client::Result<Option<OffsetAndMetadata>> {
    let mut consumer = client
        .consumer()
        .group("billing")
        .auto_commit(false)
        .auto_offset_reset(AutoOffsetReset::Earliest)
        .rebalance_listener(Listener)
        .build()?;
    consumer.subscribe(["orders"])?;
    let record = consumer.next().await.expect("the stream continues")?;
    let partition = record.topic_partition();
    if let Some(Lag { position, high_watermark, log_start_offset }) = consumer.lag(&partition) {
        assert!(log_start_offset <= position && position <= high_watermark);
    }
    let place = consumer.place(&partition);
    consumer.commit().await?;
    consumer.close().await?;
    Ok(place)
}

/// Compiled only: the broker in memory does not serve these calls.
#[allow(dead_code)]
async fn administer(admin: Admin) -> strandline_client::Result<()> {
    admin.create_topic(NewTopic::new("orders").partitions(3).config("retention.ms", "1000")).await?;
    admin.alter_topic("orders", [("flush".to_owned(), "os".to_owned())], []).await?;
    let offsets = BTreeMap::from([(TopicPartition::new("orders", 0), OffsetAndMetadata::from(5))]);
    admin.set_group_offsets("billing", offsets).await?;
    admin.reset_group_offsets("billing", "orders", OffsetSpec::Earliest).await?;
    let status = admin.cluster_status().await?;
    assert!(status.leaderless == 0 && status.under_replicated == 0);
    Ok(())
}

fn advice(error: &Error) -> &'static str {
    match error.kind() {
        ErrorKind::Broker(ErrorCode::StorageFull) => "free some space",
        ErrorKind::TimedOut if error.obstacle() == Some(ErrorCode::NotEnoughReplicas) => "start more brokers",
        _ if error.leader().is_some_and(|LeaderHint { id, epoch: _, endpoint: _ }| *id == 1) => {
            "ask broker 1"
        }
        _ if error.may_have_happened() => "look before trying again",
        _ => "try again",
    }
}

/// Matches every code, as programs may.
fn number(code: ErrorCode) -> i32 {
    match code {
        ErrorCode::None => 0,
        ErrorCode::Unknown => 1,
        ErrorCode::UnknownTopicOrPartition => 2,
        ErrorCode::NotLeader => 3,
        ErrorCode::FencedLeaderEpoch => 4,
        ErrorCode::UnknownLeaderEpoch => 5,
        ErrorCode::LeaderNotAvailable => 6,
        ErrorCode::NotEnoughReplicas => 7,
        ErrorCode::OffsetOutOfRange => 8,
        ErrorCode::OffsetNotAvailable => 9,
        ErrorCode::RecordTooLarge => 10,
        ErrorCode::CorruptRecord => 11,
        ErrorCode::InvalidRecord => 12,
        ErrorCode::OutOfOrderSequence => 13,
        ErrorCode::DuplicateSequence => 14,
        ErrorCode::ProducerFenced => 15,
        ErrorCode::UnknownProducerId => 16,
        ErrorCode::RequestTimedOut => 17,
        ErrorCode::OutcomeUnknown => 18,
        ErrorCode::StorageFull => 19,
        ErrorCode::StorageError => 20,
        ErrorCode::ShuttingDown => 21,
        ErrorCode::TopicExists => 22,
        ErrorCode::InvalidTopic => 23,
        ErrorCode::InvalidPartitions => 24,
        ErrorCode::InvalidReplicationFactor => 25,
        ErrorCode::InvalidConfig => 26,
        ErrorCode::InvalidRequest => 27,
        ErrorCode::NotCoordinator => 28,
        ErrorCode::CoordinatorLoading => 29,
        ErrorCode::IllegalGeneration => 30,
        ErrorCode::UnknownMemberId => 31,
        ErrorCode::MemberIdRequired => 32,
        ErrorCode::FencedInstanceId => 33,
        ErrorCode::RebalanceInProgress => 34,
        ErrorCode::InconsistentGroupProtocol => 35,
        ErrorCode::GroupNotEmpty => 36,
        ErrorCode::GroupNotFound => 37,
        ErrorCode::InvalidSessionTimeout => 38,
        ErrorCode::ClusterNotReady => 39,
        ErrorCode::NodeNotFound => 40,
        ErrorCode::Rejected => 41,
        ErrorCode::Throttled => 42,
        ErrorCode::UnstableOffsets => 43,
        ErrorCode::InvalidProducerEpoch => 44,
    }
}

#[tokio::test(start_paused = true)]
async fn a_program_that_uses_the_old_names_compiles_and_runs() {
    let (broker, _server, builder): (_, _, ClientBuilder) = Broker::start();
    broker.create("orders", &[0]);
    let client = builder.client_id("old").build().unwrap();

    let delivery = produce(&client, "all").await.unwrap();
    let Delivery { topic, partition, offset, timestamp_ms, duplicate, repeated } = delivery.clone();
    assert_eq!((offset, duplicate, repeated), (Some(0), false, false));
    let same = Delivery { topic, partition, offset, timestamp_ms, duplicate: true, repeated: true };
    assert!(same.retry_deduplicated() && same.key_deduplicated() && same != delivery);
    let error = produce(&client, "sometimes").await.unwrap_err();
    assert_eq!((error.kind(), advice(&error)), (&ErrorKind::Invalid, "try again"));

    assert_eq!(number(ErrorCode::UnstableOffsets), ErrorCode::UnstableOffsets as i32);
    // A later release had a variant of this name, which only refusals by access rules have.
    assert!(!matches!(ErrorCode::Rejected, ErrorCode::AccessDenied));

    let partition = TopicPartition { topic: "orders".into(), partition: 0 };
    let options = ReadOptions { max_records: 10, max_bytes: 1 << 20, max_wait: Duration::ZERO };
    let Page { records, next_offset, high_watermark: _, log_start_offset: _ } =
        client.read(&partition, OffsetSpec::Offset(0), options).await.unwrap();
    assert_eq!((records.len(), next_offset), (1, 1));

    let OffsetAndMetadata { offset, leader_epoch: _, metadata: _ } = consume(&client).await.unwrap().unwrap();
    assert_eq!(offset, 1);
    assert_eq!(broker.committed("orders", 0), Some(1));
}
