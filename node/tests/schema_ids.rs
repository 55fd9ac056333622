//! Topics that refuse records whose schema id is wrong.

use crate::common::wire::Wire;
use crate::common::{self, Node, channel, cluster};
use bytes::Bytes;
use kafka_protocol::error::ResponseError::{
    InvalidConfig, InvalidRecord, OutOfOrderSequenceNumber, RequestTimedOut,
};
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use std::time::Duration;
use strandline_kafka::requests::{metadata_of, produce, text};
use strandline_record::{BatchBuilder, Compression, ProducerEpoch, ProducerId, ProducerStamp, RecordHeader};
use strandline_testbed::block_on;
use strandline_wire::v1;
use strandline_wire::v1::registry_client::RegistryClient;
use tokio::time::Instant;
use tonic::transport::Channel;
use uuid::Uuid;

const VALUES: (&str, &str) = ("confluent.value.schema.validation", "true");
const KEYS: (&str, &str) = ("confluent.key.schema.validation", "true");
const STRATEGY: &str = "confluent.value.subject.name.strategy";
const UNKNOWN_ID: u32 = 999;

/// Key and value, each with this id or null.
type Ids = (Option<u32>, Option<u32>);

fn framed(id: u32) -> Vec<u8> {
    [&[0][..], &id.to_be_bytes(), b"body"].concat()
}

/// A batch, with a `sequence` that of an idempotent producer.
fn batch(codec: Compression, sequence: Option<i32>, records: &[Ids]) -> Bytes {
    batch_of(ProducerId(7), codec, sequence, records)
}

fn batch_of(id: ProducerId, codec: Compression, sequence: Option<i32>, records: &[Ids]) -> Bytes {
    let mut builder = BatchBuilder::new(codec);
    let stamp = |base_sequence| ProducerStamp { id, epoch: ProducerEpoch(0), base_sequence };
    builder.set_producer(sequence.map(stamp));
    for (key, value) in records {
        builder.append(1_000, key.map(framed).as_deref(), value.map(framed).as_deref(), &[]);
    }
    builder.build()
}

fn with_value(id: u32) -> Bytes {
    batch(Compression::None, None, &[(None, Some(id))])
}

fn with_guid(guid: Uuid) -> Bytes {
    let header = RecordHeader::new("__value_schema_id", Some([&[1][..], guid.as_bytes()].concat().into()));
    let mut builder = BatchBuilder::new(Compression::None);
    builder.append(1_000, None, Some(b"body"), &[header]);
    builder.build()
}

/// A client of one node's registry and Kafka listener.
struct User {
    registry: RegistryClient<Channel>,
    wire: Wire,
}

impl User {
    async fn of(node: &Node, brokers: usize) -> User {
        common::client(node, brokers).await;
        let registry = RegistryClient::new(channel(&node.grpc()));
        User { registry, wire: Wire::introduced(node).await }
    }

    /// Registers a schema, as soon as the cluster has a registry.
    async fn register_text(&mut self, subject: &str, kind: &str, text: &str) -> v1::SchemaEntry {
        let content =
            v1::SchemaContent { schema_type: kind.to_owned(), text: text.to_owned(), ..Default::default() };
        let request = v1::RegisterSchemaRequest {
            subject: subject.to_owned(),
            content: Some(content),
            ..Default::default()
        };
        let until = Instant::now() + Duration::from_secs(30);
        loop {
            let response = self.registry.register_schema(request.clone()).await.unwrap().into_inner();
            match response.schema {
                Some(entry) => return entry,
                None => assert!(Instant::now() < until, "{:?}", response.error),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Registers an Avro record of this name.
    async fn register(&mut self, subject: &str, name: &str) -> v1::SchemaEntry {
        self.register_text(subject, "AVRO", &format!(r#"{{"type":"record","name":"{name}","fields":[]}}"#))
            .await
    }

    async fn delete(&mut self, subject: &str, permanent: bool) {
        let request =
            v1::DeleteSchemasRequest { subject: subject.to_owned(), permanent, ..Default::default() };
        assert_eq!(self.registry.delete_schemas(request).await.unwrap().into_inner().error, None);
    }

    async fn create(&mut self, topic: &str, configs: &[(&str, &str)]) {
        assert_eq!(self.wire.create_topic(topic, 1, configs).await, 0);
    }

    async fn write(&mut self, topic: &str, batch: Bytes) -> PartitionProduceResponse {
        self.wire.produce_until_taken(9, &produce(topic, 0, 1, batch)).await
    }

    async fn accepts(&mut self, topic: &str, batch: Bytes) -> bool {
        let response = self.write(topic, batch).await;
        assert!([0, InvalidRecord.code()].contains(&response.error_code), "{response:?}");
        response.error_code == 0
    }
}

#[test]
fn a_topic_accepts_only_the_ids_of_its_subjects() {
    let mut nodes = cluster(1, 61);
    nodes[0].start();
    block_on(async {
        let mut user = User::of(&nodes[0], 1).await;
        wrong_records_are_named_and_nothing_of_their_batch_is_stored(&mut user).await;
        the_grpc_front_refuses_them_too(&mut user, &nodes[0]).await;
        strategies_and_aliases_choose_the_subject(&mut user).await;
        a_retry_gets_the_response_of_its_first_copy_after_the_rules_have_changed(&mut user).await;
    });
}

async fn wrong_records_are_named_and_nothing_of_their_batch_is_stored(user: &mut User) {
    let elsewhere = user.register(":.other:t-value", "Elsewhere").await;
    let foreign = user.register("other-value", "Foreign").await;
    assert_eq!(elsewhere.id, foreign.id, "each context has its own ids");
    let key = user.register("t-key", "Key").await.id;
    let value = user.register("t-value", "Value").await;
    user.create("t", &[KEYS, VALUES]).await;
    let right = [(Some(key), Some(value.id)), (None, Some(value.id)), (Some(key), None)];
    let wrong = [(Some(key), Some(UNKNOWN_ID)), (Some(value.id), None), (None, Some(foreign.id))];
    for (codec, offset) in Compression::ALL.into_iter().zip((0..).step_by(right.len())) {
        let refused = user.write("t", batch(codec, None, &[right, wrong].concat())).await;
        let named: Vec<i32> = refused.record_errors.iter().map(|error| error.batch_index).collect();
        assert_eq!((refused.error_code, named), (InvalidRecord.code(), vec![3, 4, 5]), "{codec}");
        let reason = refused.record_errors[0].batch_index_error_message.as_deref();
        let expected =
            "the record has a value with schema id 999, which is not registered under subject 't-value'";
        assert_eq!(reason, Some(expected));
        assert_eq!(user.write("t", batch(codec, None, &right)).await.base_offset, offset, "{codec}");
    }
    assert!(!user.accepts("t", common::wire::batch(&["plain text"])).await);
    assert!(user.accepts("t", with_guid(value.guid.parse().unwrap())).await);
    for guid in [foreign.guid, elsewhere.guid] {
        assert!(!user.accepts("t", with_guid(guid.parse().unwrap())).await);
    }
}

async fn the_grpc_front_refuses_them_too(user: &mut User, node: &Node) {
    let id = user.register("t-value", "Value").await.id;
    let topic_id = user.wire.ask(12, &metadata_of("t")).await.topics[0].topic_id;
    let topic_id = Bytes::copy_from_slice(topic_id.as_bytes());
    let partitions = [UNKNOWN_ID, id].map(|id| v1::ProducePartition {
        topic_id: topic_id.clone(),
        partition: 0,
        leader_epoch: -1,
        batches: with_value(id),
    });
    let request = v1::ProduceRequest { partitions: partitions.into(), ..Default::default() };
    let responses = common::client(node, 1).await.produce(tokio_stream::once(request)).await;
    let results = responses.unwrap().into_inner().message().await.unwrap().unwrap().partitions;
    let codes: Vec<_> = results.iter().map(|result| result.error.as_ref().map(v1::Error::code)).collect();
    assert_eq!(codes, [Some(v1::ErrorCode::InvalidRecord), None]);
}

async fn strategies_and_aliases_choose_the_subject(user: &mut User) {
    let class = |name: &str| format!("io.confluent.kafka.serializers.subject.{name}");
    assert_eq!(user.wire.create_topic("x", 1, &[(STRATEGY, &class("Other"))]).await, InvalidConfig.code());
    user.create("by-record", &[VALUES, (STRATEGY, &class("RecordNameStrategy"))]).await;
    user.create("by-both", &[VALUES, (STRATEGY, &class("TopicRecordNameStrategy"))]).await;
    user.create("by-topic", &[VALUES]).await;
    let change = v1::registry_scope_request::Change::SetSettings(v1::RegistrySettings {
        alias: Some("shared".to_owned()),
        ..Default::default()
    });
    let alias = v1::RegistryScopeRequest {
        name: "by-topic-value".to_owned(),
        change: Some(change),
        ..Default::default()
    };
    assert_eq!(user.registry.scope(alias).await.unwrap().into_inner().error, None);
    let file = |package: &str| {
        format!("syntax = \"proto3\"; package {package}; message First {{}} message Second {{}}")
    };
    for (entry, accepting) in [
        (user.register("shop.A", "shop.A").await, "by-record"),
        (user.register("by-both-shop.B", "shop.B").await, "by-both"),
        (user.register("shared", "shop.C").await, "by-topic"),
        (user.register("shop.Other", "shop.D").await, "none"),
        (user.register_text("p.Second", "PROTOBUF", &file("p")).await, "by-record"),
        (user.register_text("by-both-q.Second", "PROTOBUF", &file("q")).await, "by-both"),
        (user.register_text("other.Second", "PROTOBUF", &file("r")).await, "none"),
    ] {
        for topic in ["by-record", "by-both", "by-topic"] {
            assert_eq!(
                user.accepts(topic, with_value(entry.id)).await,
                topic == accepting,
                "{topic}: {entry:?}"
            );
        }
    }
}

async fn a_retry_gets_the_response_of_its_first_copy_after_the_rules_have_changed(user: &mut User) {
    let numbered = |sequence, id| batch(Compression::None, Some(sequence), &[(None, Some(id))]);
    user.create("late", &[]).await;
    assert_eq!(user.write("late", numbered(0, UNKNOWN_ID)).await.base_offset, 0);
    let config = AlterableConfig::default().with_name(text(VALUES.0)).with_value(Some(text(VALUES.1)));
    let resource = AlterConfigsResource::default().with_resource_type(2).with_resource_name(text("late"));
    let request =
        IncrementalAlterConfigsRequest::default().with_resources(vec![resource.with_configs(vec![config])]);
    assert_eq!(user.wire.ask(1, &request).await.responses[0].error_code, 0);
    let until = Instant::now() + Duration::from_secs(30);
    while user.accepts("late", with_value(UNKNOWN_ID)).await {
        assert!(Instant::now() < until, "the topic does not begin to check");
    }
    assert_eq!(user.write("late", numbered(0, UNKNOWN_ID)).await.base_offset, 0);
    assert!(!user.accepts("late", numbered(1, UNKNOWN_ID)).await);

    // The same with an idempotency key, after the schema is gone.
    let id = user.register("keyed-value", "Keyed").await.id;
    let keyed = |keys: &[u32]| {
        batch(Compression::None, None, &keys.iter().map(|key| (Some(*key), Some(id))).collect::<Vec<_>>())
    };
    user.create("keyed", &[VALUES, ("dedup.key", "key")]).await;
    user.delete("keyed-value", false).await;
    assert_eq!(user.write("keyed", keyed(&[1, 2])).await.base_offset, 0, "a marked version still counts");
    user.delete("keyed-value", true).await;
    assert_eq!(user.write("keyed", keyed(&[1, 2])).await.base_offset, 0);
    assert!(!user.accepts("keyed", keyed(&[2, 3])).await);
}

#[test]
fn without_a_majority_an_unknown_id_is_postponed_and_later_batches_do_not_overtake_it() {
    let mut nodes = cluster(3, 62);
    nodes.iter_mut().for_each(Node::start);
    let earlier =
        |sequence, id| batch_of(ProducerId(8), Compression::None, Some(sequence), &[(None, Some(id))]);
    let (mut user, leader, gone, id) = block_on(async {
        let mut user = User::of(&nodes[0], 3).await;
        let gone = user.register("t-value", "Gone").await.id;
        user.create("t", &[VALUES]).await;
        let leader =
            user.wire.ask(12, &metadata_of("t")).await.topics[0].partitions[0].leader_id.0 as usize - 1;
        let mut user = User::of(&nodes[leader], 3).await;
        assert!(user.accepts("t", earlier(0, gone)).await);
        user.delete("t-value", false).await;
        user.delete("t-value", true).await;
        let id = user.register("t-value", "Value").await.id;
        assert!(user.accepts("t", earlier(1, id)).await);
        (user, leader, gone, id)
    });
    nodes.iter_mut().enumerate().filter(|(at, _)| *at != leader).for_each(|(_, node)| node.kill());
    block_on(async {
        let numbered = |sequence, id| batch(Compression::None, Some(sequence), &[(None, Some(id))]);
        assert_eq!(user.write("t", numbered(0, UNKNOWN_ID)).await.error_code, RequestTimedOut.code());
        // The connection holds the next batch back once, and after that the partition does.
        assert_eq!(user.write("t", numbered(1, id)).await.error_code, RequestTimedOut.code());
        assert_eq!(user.write("t", numbered(1, id)).await.error_code, OutOfOrderSequenceNumber.code());
        assert_eq!(user.write("t", with_value(id)).await.base_offset, 2, "known ids need no majority");

        // A late copy of a batch that the log has is not postponed, so it does not block its producer.
        for (sequence, id, offset) in [(0, gone, 0), (2, id, 3)] {
            let response = user.write("t", earlier(sequence, id)).await;
            assert_eq!((response.error_code, response.base_offset), (0, offset), "{sequence}");
        }
    });
}
