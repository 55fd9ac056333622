//! Comparison with Apache Kafka: the same requests to both brokers. Kafka's responses are stored in
//! `kafka_answers.txt`, so that the test needs no Java. Every difference is listed in [`DIFFERENCES`] with
//! its reason.
//!
//! After a change to the requests, store the responses again from a fresh broker with one node and default
//! settings:
//!
//! ```text
//! KAFKA_ANSWERS_FROM=127.0.0.1:9092 cargo test --workspace --test node kafka_answers
//! ```
//!
//! The test compares whole responses, except for identifiers, addresses, times and the wording of messages.
#![allow(clippy::disallowed_methods, reason = "tests use sockets, files and wait")]

use crate::common::wire::{Wire, batch};
use crate::common::{Node, cluster};
use bytes::Bytes;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use regex::Regex;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::PathBuf;
use std::time::Duration;
use strandline_kafka::requests::{create_topic, fetch, produce, text, topic_name};
use strandline_record::{BatchBuilder, Compression, ProducerEpoch, ProducerId, ProducerStamp};
use strandline_testbed::{block_on, wall_clock_ms};

/// Deliberate differences from Kafka: the label of the request, and the reason.
const DIFFERENCES: &[(&str, &str)] = &[
    ("produce fewer records than promised", NAMED),
    ("produce more records than promised", NAMED),
    ("produce no records where two billion are promised", NAMED),
    ("idempotent: the first batch again", "Kafka tells the time of the batch as that of its append"),
    ("fetch beyond the end", START),
    ("fetch before the start", START),
    (
        "names of a topic's configuration",
        "some keys are Strandline's own, some belong to what it does not have",
    ),
];

const NAMED: &str = "the first record that is missing or in excess is named";
const START: &str = "the log start is told with the error, so that a client need not ask for it";

/// Fields that differ between any two clusters.
const IGNORED: &[&str] = &[
    "unknown_tagged_fields: \\{\\}",
    "throttle_time_ms: -?\\d+",
    "topic_id: [0-9a-f-]+",
    "cluster_id: (None|Some\\([^)]*\\))",
    "(error_message|batch_index_error_message): (None|Some\\(\"(\\\\.|[^\"\\\\])*\"\\)|\"(\\\\.|[^\"\\\\])*\")",
    "(host|rack): (None|Some\\([^)]*\\)|\"[^\"]*\")",
    "port: \\d+",
    "aborted_transactions: (None|Some\\(\\[\\]\\))",
    "(leader_epoch|current_leader_epoch|partition_leader_epoch): -?\\d+",
    "leader_recovery_state: \\d+",
];

enum Broker {
    /// The address of a real broker.
    Kafka(String),
    Strandline(Box<Node>),
}

impl Broker {
    async fn connect(&self) -> Wire {
        match self {
            Broker::Kafka(address) => {
                Wire::introduced_on(Box::new(tokio::net::TcpStream::connect(address).await.unwrap())).await
            }
            Broker::Strandline(node) => Wire::introduced(node).await,
        }
    }

    fn now_ms(&self) -> i64 {
        match self {
            Broker::Kafka(_) => std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64,
            Broker::Strandline(_) => wall_clock_ms(),
        }
    }
}

/// Requests of one client with their responses.
struct Conversation {
    broker: Broker,
    wire: Wire,
    ignored: Regex,
    /// Matches current times, in milliseconds since the Unix epoch.
    times: Regex,
    /// Remains of the ignored fields in a printed response.
    gaps: Regex,
    responses: Vec<(String, String)>,
}

impl Conversation {
    async fn with(broker: Broker) -> Conversation {
        let ignored = Regex::new(&format!("({})(, )?", IGNORED.join("|"))).unwrap();
        let times = Regex::new("\\b\\d{13}\\b").unwrap();
        let gaps = Regex::new(",? +\\}").unwrap();
        let wire = broker.connect().await;
        Conversation { broker, wire, ignored, times, gaps, responses: Vec::new() }
    }

    fn note(&mut self, label: &str, response: &impl Debug) {
        assert!(self.responses.iter().all(|(known, _)| known != label), "{label} is asked twice");
        let response = format!("{response:?}");
        let response = self.ignored.replace_all(&response, "");
        let response = self.times.replace_all(&response, "TIME");
        let response = self.gaps.replace_all(&response, " }").replace(" { }", "");
        self.responses.push((label.to_owned(), response));
    }

    /// Sends a request, and records its response or that the connection was closed.
    async fn ask<Q: Request>(&mut self, label: &str, version: i16, request: &Q) -> Option<Q::Response>
    where
        Q::Response: Debug,
    {
        let response = self.quietly(version, request).await;
        match &response {
            Some(response) => self.note(label, response),
            None => self.note(label, &"the connection is closed"),
        }
        response
    }

    /// Like [`Conversation::ask`] for a produce request. Ignores the log start offset, which Kafka includes
    /// only with some errors.
    async fn produce(&mut self, label: &str, request: &ProduceRequest) {
        let mut response = self.quietly(9, request).await.expect("an answer");
        for partition in response.responses.iter_mut().flat_map(|topic| &mut topic.partition_responses) {
            if partition.error_code != 0 {
                partition.log_start_offset = -1;
            }
        }
        self.note(label, &response);
    }

    async fn quietly<Q: Request>(&mut self, version: i16, request: &Q) -> Option<Q::Response> {
        let response = self.wire.try_ask(version, request).await;
        if response.is_none() {
            self.wire = self.broker.connect().await;
        }
        response
    }

    /// Creates a topic, and waits until its first partition has a leader.
    async fn topic(&mut self, name: &str, partitions: i32, configs: &[(&str, &str)]) {
        let created = self.quietly(7, &create_topic(name, partitions, 1, configs)).await.unwrap();
        assert_eq!(created.topics[0].error_code, 0, "{created:?}");
        for _ in 0..300 {
            let end = self.quietly(7, &offsets(name, 0, -1)).await.unwrap();
            if end.topics[0].partitions[0].error_code == 0 {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        panic!("{name} never got a leader");
    }
}

fn offsets(name: &str, partition: i32, timestamp: i64) -> ListOffsetsRequest {
    let place = ListOffsetsPartition::default()
        .with_partition_index(partition)
        .with_timestamp(timestamp)
        .with_current_leader_epoch(-1);
    let place = ListOffsetsTopic::default().with_name(topic_name(name)).with_partitions(vec![place]);
    ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![place])
}

fn deletes(name: &str, partition: i32, offset: i64) -> DeleteRecordsRequest {
    let place = DeleteRecordsPartition::default().with_partition_index(partition).with_offset(offset);
    let place = DeleteRecordsTopic::default().with_name(topic_name(name)).with_partitions(vec![place]);
    DeleteRecordsRequest::default().with_topics(vec![place]).with_timeout_ms(10_000)
}

/// Operations: 0 sets, 1 deletes, 2 appends, 3 subtracts.
fn alters(name: &str, key: &str, operation: i8, value: Option<&str>) -> IncrementalAlterConfigsRequest {
    let config = AlterableConfig::default()
        .with_name(text(key))
        .with_config_operation(operation)
        .with_value(value.map(text));
    let resource = AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text(name))
        .with_configs(vec![config]);
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

fn commits(group: &str, member: &str, generation: i32, name: &str, offset: i64) -> OffsetCommitRequest {
    let place = OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let place = OffsetCommitRequestTopic::default().with_name(topic_name(name)).with_partitions(vec![place]);
    OffsetCommitRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_member_id(text(member))
        .with_generation_id_or_member_epoch(generation)
        .with_topics(vec![place])
}

fn committed(group: &str, name: &str) -> OffsetFetchRequest {
    let place =
        OffsetFetchRequestTopics::default().with_name(topic_name(name)).with_partition_indexes(vec![0]);
    let group = OffsetFetchRequestGroup::default()
        .with_group_id(GroupId(text(group)))
        .with_member_epoch(-1)
        .with_topics(Some(vec![place]));
    OffsetFetchRequest::default().with_groups(vec![group])
}

fn joins(group: &str, member: &str, session_ms: i32, protocol: &str) -> JoinGroupRequest {
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(text(protocol))
        .with_metadata(Bytes::from_static(&[0, 0, 0, 0, 0, 1, 0, 1, b'r', 0xff, 0xff, 0xff, 0xff]));
    JoinGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_member_id(text(member))
        .with_session_timeout_ms(session_ms)
        .with_rebalance_timeout_ms(session_ms)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol])
}

/// Changes a batch header at an offset, and corrects the checksum.
fn lying(batch: &Bytes, changes: &[(usize, &[u8])]) -> Bytes {
    let mut bytes = batch.to_vec();
    for (at, value) in changes {
        bytes[*at..at + value.len()].copy_from_slice(value);
    }
    let crc = strandline_record::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    bytes.into()
}

/// Builds a record with the current time, because Kafka forgets producers by the timestamps of their records.
fn idempotent(broker: &Broker, producer: i64, epoch: i16, sequence: i32) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.set_producer(Some(ProducerStamp {
        id: ProducerId(producer),
        epoch: ProducerEpoch(epoch),
        base_sequence: sequence,
    }));
    builder.append(broker.now_ms(), Some(b"key"), Some(b"value"), &[]);
    builder.build()
}

async fn topics(client: &mut Conversation) {
    for (label, request) in [
        ("create without partitions", create_topic("bad", 0, 1, &[])),
        ("create with too many replicas", create_topic("bad", 1, 9, &[])),
        ("create with a slash in the name", create_topic("a/b", 1, 1, &[])),
        ("create with an unknown configuration", create_topic("bad", 1, 1, &[("no.such.key", "1")])),
        ("create with a value that is no number", create_topic("bad", 1, 1, &[("retention.ms", "soon")])),
        ("create with a negative segment size", create_topic("bad", 1, 1, &[("segment.bytes", "-5")])),
        ("create with compression", create_topic("lz4", 1, 1, &[("compression.type", "lz4")])),
        ("create with jitter", create_topic("jitter", 1, 1, &[("segment.jitter.ms", "100")])),
        ("create with flush.messages", create_topic("flushing", 1, 1, &[("flush.messages", "5")])),
        (
            "create with more in-sync replicas than replicas",
            create_topic("isr", 1, 1, &[("min.insync.replicas", "3")]),
        ),
        ("create with a limit of 200 bytes", create_topic("tiny", 1, 1, &[("max.message.bytes", "200")])),
        (
            "create with compact and delete",
            create_topic("both", 1, 1, &[("cleanup.policy", "compact,delete")]),
        ),
    ] {
        let response = client.quietly(7, &request).await.unwrap();
        let created = &response.topics[0];
        client.note(label, &(created.error_code, created.num_partitions, created.replication_factor));
    }
    let again = client.quietly(7, &create_topic("lz4", 1, 1, &[])).await.unwrap();
    client.note("create what exists", &again.topics[0].error_code);
    let only_tried = create_topic("tried", 1, 1, &[]).with_validate_only(true);
    let tried = client.quietly(7, &only_tried).await.unwrap();
    client.note("create, only to validate", &tried.topics[0].error_code);
    let invalid = create_topic("a/b", 1, 1, &[]).with_validate_only(true);
    let refused = client.quietly(7, &invalid).await.unwrap();
    client.note("create with a slash in the name, only to validate", &refused.topics[0].error_code);

    client.topic("t", 2, &[]).await;
    for (label, key, operation, value) in [
        ("alter to a new value", "retention.ms", 0, Some("1000")),
        ("alter: delete what is set", "retention.ms", 1, None),
        ("alter: delete what is not set", "retention.bytes", 1, None),
        ("alter an unknown configuration", "no.such.key", 0, Some("1")),
        ("alter: delete an unknown configuration", "no.such.key", 1, None),
        ("alter: append to a list", "cleanup.policy", 2, Some("compact")),
        ("alter: append to what is no list", "retention.ms", 2, Some("1")),
        ("alter without a value", "retention.ms", 0, None),
        ("alter to jitter", "segment.jitter.ms", 0, Some("5")),
    ] {
        client.ask(label, 1, &alters("t", key, operation, value)).await;
    }
    client.ask("alter a topic that does not exist", 1, &alters("none", "retention.ms", 0, Some("1"))).await;
    client.quietly(1, &alters("t", "cleanup.policy", 1, None)).await;
    for (label, name, count) in [
        ("add no partitions", "t", 2),
        ("take partitions away", "t", 1),
        ("add partitions to a topic that does not exist", "none", 3),
        ("add a partition", "t", 3),
    ] {
        let grown = CreatePartitionsTopic::default()
            .with_name(topic_name(name))
            .with_count(count)
            .with_assignments(None);
        let request = CreatePartitionsRequest::default().with_topics(vec![grown]).with_timeout_ms(10_000);
        client.ask(label, 3, &request).await;
    }
    let request =
        DeleteTopicsRequest::default().with_topic_names(vec![topic_name("none")]).with_timeout_ms(10_000);
    client.ask("delete a topic that does not exist", 5, &request).await;
}

async fn producing(client: &mut Conversation) {
    client.topic("p", 1, &[]).await;
    client.topic("compacted", 1, &[("cleanup.policy", "compact")]).await;
    client.topic("small", 1, &[("max.message.bytes", "1024")]).await;
    let honest = batch(&["a", "b", "c"]);
    let count = |count: i32| lying(&honest, &[(23, &(count - 1).to_be_bytes()), (57, &count.to_be_bytes())]);
    let mut keyless = BatchBuilder::new(Compression::None);
    for n in 0..6 {
        keyless.append(1000, (n % 2 == 0).then_some(b"key"), Some(b"value"), &[]);
    }
    let mut flipped = honest.to_vec();
    flipped[70] ^= 1;
    for (label, name, records) in [
        ("produce", "p", honest.clone()),
        ("produce with a wrong checksum", "p", flipped.into()),
        ("produce fewer records than promised", "p", count(5)),
        ("produce more records than promised", "p", count(2)),
        ("produce no records where two billion are promised", "p", count(i32::MAX)),
        (
            "produce with offsets that do not match the count",
            "p",
            lying(&honest, &[(23, &9i32.to_be_bytes())]),
        ),
        (
            "produce with a forged max timestamp",
            "p",
            lying(&honest, &[(35, &i64::from(i32::MAX).to_be_bytes())]),
        ),
        ("produce a control batch", "p", lying(&honest, &[(21, &0x20i16.to_be_bytes())])),
        ("produce two batches", "p", [honest.clone(), honest.clone()].concat().into()),
        ("produce without a batch", "p", Bytes::new()),
        ("produce records without keys to a compacted topic", "compacted", keyless.build()),
        ("produce a batch that is too large", "small", batch(&["x".repeat(2000).as_str()])),
        ("produce to a topic that does not exist", "none", honest.clone()),
    ] {
        client.produce(label, &produce(name, 0, -1, records)).await;
    }
    client.produce("produce to a partition that does not exist", &produce("p", 7, -1, honest.clone())).await;
    client.produce("produce with acks=2", &produce("p", 0, 2, honest.clone())).await;
    client.ask("the latest timestamp after a forged one", 9, &offsets("p", 0, -3)).await;

    let id = loop {
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        let init = client.quietly(4, &request).await.unwrap();
        match init.error_code {
            0 => break init.producer_id.0,
            // Kafka has to allocate its first block of ids.
            14 => tokio::time::sleep(Duration::from_millis(50)).await,
            code => panic!("no producer id: {code}"),
        }
    };
    for (label, epoch, sequence) in [
        ("idempotent: the first batch", 0, 0),
        ("idempotent: the second batch", 0, 1),
        ("idempotent: the first batch again", 0, 0),
        ("idempotent: a batch after a gap", 0, 7),
        ("idempotent: a newer epoch that does not begin with 0", 1, 3),
        ("idempotent: a newer epoch", 1, 0),
        ("idempotent: the older epoch", 0, 2),
    ] {
        let records = idempotent(&client.broker, id, epoch, sequence);
        client.produce(label, &produce("p", 0, -1, records)).await;
    }
    let unknown = idempotent(&client.broker, id + 1000, 0, 5);
    client.produce("idempotent: an unknown producer in the middle", &produce("p", 0, -1, unknown)).await;
}

async fn reading(client: &mut Conversation) {
    client.topic("r", 1, &[]).await;
    client.quietly(9, &produce("r", 0, -1, batch(&["a", "b", "c"]))).await;
    for (label, name, partition, offset) in [
        ("fetch at the end", "r", 0, 3),
        ("fetch beyond the end", "r", 0, 4),
        ("fetch before the start", "r", 0, -1),
        ("fetch a partition that does not exist", "r", 5, 0),
        ("fetch a topic that does not exist", "none", 0, 0),
    ] {
        client.ask(label, 11, &fetch(name, partition, offset)).await;
    }
    for (label, timestamp) in [
        ("list the end", -1),
        ("list the start", -2),
        ("list the latest timestamp", -3),
        ("list the local start", -4),
        ("list the tiered end", -5),
        ("list by time", 1001),
        ("list by a time to come", 5000),
        ("list by an unknown name", -99),
    ] {
        client.ask(label, 9, &offsets("r", 0, timestamp)).await;
    }
    client.ask("list a partition that does not exist", 9, &offsets("r", 5, -1)).await;
    for (label, name, offset) in [
        ("delete records beyond the end", "r", 9),
        ("delete records", "r", 2),
        ("delete records that are gone", "r", 1),
        ("delete all records", "r", -1),
        ("delete records of a compacted topic", "compacted", -1),
        ("delete records of a topic that does not exist", "none", 0),
    ] {
        client.ask(label, 2, &deletes(name, 0, offset)).await;
    }
}

fn describes(kind: i8, name: &str, keys: Option<&[&str]>) -> DescribeConfigsRequest {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configuration_keys(keys.map(|keys| keys.iter().map(|key| text(key)).collect()));
    DescribeConfigsRequest::default().with_resources(vec![resource])
}

async fn descriptions(client: &mut Conversation) {
    client.topic("d", 1, &[("retention.ms", "5000")]).await;
    client.ask("describe a value that is set", 4, &describes(2, "d", Some(&["retention.ms"]))).await;
    client.ask("describe a default", 4, &describes(2, "d", Some(&["retention.bytes"]))).await;
    client.ask("describe an unknown configuration", 4, &describes(2, "d", Some(&["no.such.key"]))).await;
    client.ask("describe a topic that does not exist", 4, &describes(2, "none", None)).await;
    client.ask("describe the configuration of an unknown node", 4, &describes(4, "99", None)).await;
    // Only the names are compared, because the values differ between clusters.
    let all = client.quietly(4, &describes(2, "d", None)).await.unwrap();
    let mut names: Vec<String> =
        all.results[0].configs.iter().map(|config| config.name.to_string()).collect();
    names.sort();
    client.note("names of a topic's configuration", &names);
    let acls = DescribeAclsRequest::default()
        .with_resource_type_filter(1)
        .with_pattern_type_filter(1)
        .with_operation(1)
        .with_permission_type(1);
    client.ask("describe access rules without an authorizer", 3, &acls).await;
    let named = |name: &str| {
        let named = metadata_request::MetadataRequestTopic::default().with_name(Some(topic_name(name)));
        MetadataRequest::default().with_topics(Some(vec![named])).with_allow_auto_topic_creation(false)
    };
    for (label, name) in [("metadata of a topic", "d"), ("metadata of a topic that does not exist", "none")] {
        let response = client.quietly(12, &named(name)).await.unwrap();
        client.note(label, &response.topics);
    }
    let operations = named("d").with_include_topic_authorized_operations(true);
    let response = client.quietly(12, &operations).await.unwrap();
    client.note("authorized operations of a topic", &response.topics[0].topic_authorized_operations);
    let cluster = DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let response = client.quietly(1, &cluster).await.unwrap();
    client.note("authorized operations of the cluster", &response.cluster_authorized_operations);
}

async fn groups(client: &mut Conversation) {
    for (label, kind) in [("find a coordinator", 0), ("find a coordinator of an unknown kind", 9)] {
        let key =
            FindCoordinatorRequest::default().with_key_type(kind).with_coordinator_keys(vec![text("g")]);
        // Kafka has to create its offsets topic.
        for _ in 0..100 {
            let found = client.quietly(4, &key).await;
            if found.is_none_or(|found| found.coordinators.first().is_none_or(|first| first.error_code != 15))
            {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        client.ask(label, 4, &key).await;
    }
    for _ in 0..100 {
        let response = client.quietly(8, &commits("warm-up", "", -1, "r", 1)).await.unwrap();
        if response.topics[0].partitions[0].error_code == 0 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    client.ask("commit without a group", 8, &commits("g", "", -1, "r", 1)).await;
    client.ask("commit for a topic that does not exist", 8, &commits("g", "", -1, "none", 1)).await;
    client.ask("commit as an unknown member", 8, &commits("g", "stranger", 3, "r", 1)).await;
    client.ask("read a committed offset", 8, &committed("g", "r")).await;
    client.ask("read an offset that was never committed", 8, &committed("g", "p")).await;
    client.ask("read an offset of an unknown group", 8, &committed("unknown", "r")).await;
    client.ask("join with a session of 1 ms", 9, &joins("j", "", 1, "range")).await;
    client.ask("join without a name", 9, &joins("", "", 10_000, "range")).await;
    client.ask("join as an unknown member", 9, &joins("j", "stranger", 10_000, "range")).await;
    let group = GroupId(text("j"));
    let heartbeat = HeartbeatRequest::default().with_group_id(group.clone()).with_member_id(text("stranger"));
    client.ask("heartbeat of an unknown member", 4, &heartbeat).await;
    let sync = SyncGroupRequest::default().with_group_id(group.clone()).with_member_id(text("stranger"));
    client.ask("sync as an unknown member", 4, &sync).await;

    // A member joins in two steps (KIP-394).
    let told = client.quietly(9, &joins("j", "", 10_000, "range")).await.unwrap();
    client.note("join: the member id is required", &told.error_code);
    let member = told.member_id.to_string();
    let joined = client.quietly(9, &joins("j", &member, 10_000, "range")).await.unwrap();
    client.note("join", &(joined.error_code, joined.generation_id, joined.members.len()));
    client
        .ask("commit while the group rebalances", 8, &commits("j", &member, joined.generation_id, "r", 1))
        .await;
    let sync = SyncGroupRequest::default()
        .with_group_id(group.clone())
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone())
        .with_protocol_type(Some(text("consumer")))
        .with_protocol_name(Some(text("range")));
    client.ask("sync", 5, &sync).await;
    client.ask("commit as a member", 8, &commits("j", &member, joined.generation_id, "r", 2)).await;
    client
        .ask("commit of an older generation", 8, &commits("j", &member, joined.generation_id - 1, "r", 1))
        .await;
    client.ask("commit without a member id to a group with members", 8, &commits("j", "", -1, "r", 1)).await;
    let place = OffsetDeleteRequestTopic::default()
        .with_name(topic_name("r"))
        .with_partitions(vec![OffsetDeleteRequestPartition::default()]);
    let forget = OffsetDeleteRequest::default().with_group_id(group.clone()).with_topics(vec![place]);
    client.ask("delete an offset of a group with members", 0, &forget).await;
    let delete =
        DeleteGroupsRequest::default().with_groups_names(vec![group.clone(), GroupId(text("unknown"))]);
    client.ask("delete a group with members, and one that does not exist", 2, &delete).await;
    let leave = LeaveGroupRequest::default().with_group_id(group.clone()).with_member_id(joined.member_id);
    client.ask("leave", 2, &leave).await;
    let describe = DescribeGroupsRequest::default().with_groups(vec![group, GroupId(text("unknown"))]);
    client.ask("describe an empty group and an unknown one", 5, &describe).await;
    let describe = DescribeGroupsRequest::default().with_groups(vec![GroupId(text("unknown"))]);
    client.ask("describe an unknown group with version 6", 6, &describe).await;
}

fn file() -> PathBuf {
    PathBuf::from("tests/kafka_answers.txt")
}

async fn converse(broker: Broker) -> Vec<(String, String)> {
    let mut client = Conversation::with(broker).await;
    topics(&mut client).await;
    producing(&mut client).await;
    reading(&mut client).await;
    groups(&mut client).await;
    descriptions(&mut client).await;
    client.responses
}

#[test]
fn responses_match_apache_kafka_except_for_listed_differences() {
    if let Ok(address) = std::env::var("KAFKA_ANSWERS_FROM") {
        let real_time = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let responses = real_time.block_on(converse(Broker::Kafka(address)));
        let lines = responses.iter().map(|(label, response)| format!("{label}\n    {response}\n"));
        std::fs::write(file(), lines.collect::<String>()).unwrap();
    }
    let stored = std::fs::read_to_string(file()).expect("Kafka's answers are stored");
    let lines: Vec<&str> = stored.lines().collect();
    let kafka: BTreeMap<&str, &str> = lines.chunks(2).map(|pair| (pair[0], pair[1].trim_start())).collect();
    let mut node = Box::new(cluster(1, 12).remove(0));
    node.start();
    let ours = block_on(converse(Broker::Strandline(node)));
    let mut wrong = String::new();
    for (label, response) in &ours {
        let theirs = kafka.get(label.as_str()).copied().unwrap_or("no answer of Kafka is stored");
        let listed = DIFFERENCES.iter().any(|(known, _)| known == label);
        if (theirs == response) == listed {
            let why = if listed { "is listed as a difference and is none" } else { "differs" };
            wrong += &format!("{label}: {why}\n  Kafka:      {theirs}\n  Strandline: {response}\n");
        }
    }
    assert!(wrong.is_empty(), "\n{wrong}");
    assert_eq!(ours.len(), kafka.len(), "some stored answers belong to no request");
}
