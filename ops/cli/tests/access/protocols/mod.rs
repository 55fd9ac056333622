//! The listeners through which a client may try an operation: gRPC, Kafka and HTTP.

use super::SecuredNode;
use super::table::Operation;
use crate::common::http;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{
    AclFilter, Admin, Client, ErrorCode, NewTopic, OffsetSpec, Quota, QuotaName, ReadOptions, Record, Result,
    TopicPartition,
};
use strandline_kafka::Connection;
use strandline_kafka::requests::{create_topic, fetch, metadata_of, produce, text, topic_name};
use strandline_kafka::sasl::Login;
use strandline_record::{BatchBuilder, Compression};

mod administration;
mod http_permissions;
mod ingest;

/// Longer than any Kafka request takes.
pub const DEADLINE: Duration = Duration::from_secs(30);

/// Topic and group that exist, and names of which nothing exists.
pub const TOPIC: &str = "table";
pub const GROUP: &str = "table-group";
const NOTHING: &str = "nothing-of-this-name";

/// Result of an attempt. `Served` only says that the client had the permission; the operation itself may be
/// refused for another reason, such as a missing topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Served,
    Denied,
    /// Clients cannot ask for this here.
    Absent,
}

fn judged<T>(result: Result<T>) -> Outcome {
    let is_denied = |error: strandline_client::Error| {
        error.code().or(error.last_broker_error()) == Some(ErrorCode::AccessDenied)
    };
    match result {
        Err(error) if is_denied(error.clone()) => Outcome::Denied,
        _ => Outcome::Served,
    }
}

/// Tries an operation with the SDK.
pub async fn grpc(client: &Client, operation: Operation) -> Outcome {
    use Operation::*;
    let admin: Admin = client.admin();
    let partition = TopicPartition::new(TOPIC, 0);
    match operation {
        Produce => {
            let sent = async {
                let producer = client.producer().build()?;
                producer.send_and_wait(Record::to(TOPIC).value("x")).await
            };
            judged(sent.await)
        }
        Fetch => judged(client.read(&partition, OffsetSpec::Earliest, ReadOptions::default()).await),
        ListOffsets => {
            let listed = admin.list_offsets([(partition, OffsetSpec::Latest)]).await;
            judged(listed)
        }
        DeleteRecords => judged(admin.delete_records(&partition, Some(0)).await),
        DescribeTopic => judged(admin.describe_topic(TOPIC).await),
        CreateTopic => judged(admin.create_topic(NewTopic::new(NOTHING).validate_only()).await),
        DeleteTopic => judged(admin.delete_topic(NOTHING).await),
        AddPartitions => judged(admin.add_partitions(TOPIC, 1).await),
        AlterTopicConfigs => {
            let set = [("retention.ms".to_owned(), "86400000".to_owned())];
            judged(admin.alter_topic(TOPIC, set, []).await)
        }
        DescribeTopicConfigs => judged(admin.topic_configs(TOPIC).await),
        DescribeGroup => judged(admin.describe_group(GROUP).await),
        DeleteGroup => judged(admin.delete_group(NOTHING).await),
        CommitOffsets => {
            judged(admin.set_group_offsets(GROUP, BTreeMap::from([(partition, 0.into())])).await)
        }
        ElectLeader => judged(admin.elect_leader(&partition, false).await),
        Reassign => judged(admin.cancel_reassignment(&partition).await),
        DescribeQuotas => judged(admin.quotas().await),
        AlterQuotas => {
            let limits = BTreeMap::from([("producer_byte_rate".to_owned(), 1 << 30)]);
            let user = Some(QuotaName::Named("nobody".to_owned()));
            judged(admin.set_quota(&Quota { user, client_id: None, limits }).await)
        }
        ListUsers => judged(admin.list_users().await),
        AlterUsers => judged(admin.set_password(NOTHING, "x").await),
        ListAcls => judged(admin.list_acls(&AclFilter::default()).await),
        AlterAcls => judged(admin.add_acls(&[]).await),
        NodeFigures => judged(admin.node_figures().await),
        ListLinks => judged(admin.links().list().await),
    }
}

/// A connection of a Kafka client that has logged in with SASL PLAIN.
pub async fn kafka_login(cluster: &SecuredNode, user: &str, password: &str) -> Connection {
    let connect = async {
        loop {
            match strandline_client::tcp_connector()(format!("127.0.0.1:{}", cluster.kafka)).await {
                Ok(io) => return io,
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let io = tokio::time::timeout(DEADLINE, connect).await.expect("the node listens");
    let wire = Connection::new(io, "a-test", tokio::spawn);
    wire.log_in(&Login::Plain { user, password }, DEADLINE).await.expect(user);
    wire
}

/// Error codes of refused permissions on topics, groups and the cluster.
const DENIED: [&str; 3] = ["error_code: 29", "error_code: 30", "error_code: 31"];

/// Sends a request. Each kind of response has its error codes elsewhere, so they are looked for in its text.
async fn ask<Q: Request>(wire: &Connection, version: i16, request: &Q) -> Outcome
where
    Q::Response: std::fmt::Debug,
{
    let response = format!("{:?}", wire.call(version, request, DEADLINE).await.expect("an answer"));
    let has = |code: &&str| [",", " "].iter().any(|end| response.contains(&format!("{code}{end}")));
    if DENIED.iter().any(has) { Outcome::Denied } else { Outcome::Served }
}

/// Tries an operation with a request of Kafka's protocol.
pub async fn kafka(wire: &Connection, operation: Operation) -> Outcome {
    use Operation::*;
    match operation {
        Produce => {
            let mut batch = BatchBuilder::new(Compression::None);
            batch.append(1_000, None, Some(b"x"), &[]);
            ask(wire, 9, &produce(TOPIC, 0, -1, batch.build())).await
        }
        Fetch => ask(wire, 11, &fetch(TOPIC, 0, 0)).await,
        ListOffsets => {
            let partition = ListOffsetsPartition::default().with_timestamp(-1);
            let named =
                ListOffsetsTopic::default().with_name(topic_name(TOPIC)).with_partitions(vec![partition]);
            ask(
                wire,
                5,
                &ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![named]),
            )
            .await
        }
        DeleteRecords => {
            let partitions = vec![DeleteRecordsPartition::default()];
            let named =
                DeleteRecordsTopic::default().with_name(topic_name(TOPIC)).with_partitions(partitions);
            ask(wire, 2, &DeleteRecordsRequest::default().with_topics(vec![named])).await
        }
        DescribeTopic => ask(wire, 9, &metadata_of(TOPIC)).await,
        CreateTopic => {
            let request = create_topic(NOTHING, 1, 1, &[]).with_validate_only(true);
            // From version 5 on the response has the configuration, which needs another permission.
            ask(wire, 4, &request.with_timeout_ms(5_000)).await
        }
        DeleteTopic => {
            let named = DeleteTopicState::default().with_name(Some(topic_name(NOTHING)));
            ask(wire, 6, &DeleteTopicsRequest::default().with_topics(vec![named]).with_timeout_ms(5_000))
                .await
        }
        AddPartitions => {
            let named = CreatePartitionsTopic::default().with_name(topic_name(TOPIC)).with_count(1);
            let request = CreatePartitionsRequest::default().with_topics(vec![named]).with_timeout_ms(5_000);
            ask(wire, 2, &request.with_validate_only(true)).await
        }
        AlterTopicConfigs => {
            let config = AlterableConfig::default().with_name(text("retention.ms"));
            let config = config.with_value(Some(text("86400000")));
            let named = AlterConfigsResource::default().with_resource_type(2).with_resource_name(text(TOPIC));
            let request = IncrementalAlterConfigsRequest::default().with_validate_only(true);
            ask(wire, 1, &request.with_resources(vec![named.with_configs(vec![config])])).await
        }
        DescribeTopicConfigs => {
            let named =
                DescribeConfigsResource::default().with_resource_type(2).with_resource_name(text(TOPIC));
            ask(wire, 4, &DescribeConfigsRequest::default().with_resources(vec![named])).await
        }
        DescribeGroup => {
            ask(wire, 5, &DescribeGroupsRequest::default().with_groups(vec![GroupId(text(GROUP))])).await
        }
        DeleteGroup => {
            let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(NOTHING))]);
            ask(wire, 2, &request).await
        }
        CommitOffsets => {
            let partitions = vec![OffsetCommitRequestPartition::default()];
            let named =
                OffsetCommitRequestTopic::default().with_name(topic_name(TOPIC)).with_partitions(partitions);
            let request = OffsetCommitRequest::default().with_group_id(GroupId(text(GROUP)));
            ask(wire, 8, &request.with_generation_id_or_member_epoch(-1).with_topics(vec![named])).await
        }
        ElectLeader => {
            let named = TopicPartitions::default().with_topic(topic_name(TOPIC)).with_partitions(vec![0]);
            let request = ElectLeadersRequest::default().with_topic_partitions(Some(vec![named]));
            ask(wire, 2, &request.with_timeout_ms(5_000)).await
        }
        Reassign => {
            let partition = ReassignablePartition::default().with_replicas(None);
            let named =
                ReassignableTopic::default().with_name(topic_name(TOPIC)).with_partitions(vec![partition]);
            ask(wire, 0, &AlterPartitionReassignmentsRequest::default().with_topics(vec![named])).await
        }
        DescribeQuotas => ask(wire, 1, &DescribeClientQuotasRequest::default()).await,
        AlterQuotas => {
            let entity = EntityData::default().with_entity_type(text("user"));
            let entity = entity.with_entity_name(Some(text("nobody")));
            let limit = OpData::default().with_key(text("producer_byte_rate")).with_value(1e9);
            let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![limit]);
            let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
            ask(wire, 1, &request.with_validate_only(true)).await
        }
        ListUsers => ask(wire, 0, &DescribeUserScramCredentialsRequest::default().with_users(None)).await,
        AlterUsers => {
            let deletion = alter_user_scram_credentials_request::ScramCredentialDeletion::default();
            let deletion = deletion.with_name(text(NOTHING)).with_mechanism(1);
            ask(wire, 0, &AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion])).await
        }
        ListAcls => {
            let any = DescribeAclsRequest::default().with_resource_type_filter(1).with_pattern_type_filter(1);
            ask(wire, 2, &any.with_operation(1).with_permission_type(1)).await
        }
        AlterAcls => {
            let rule = create_acls_request::AclCreation::default()
                .with_resource_type(2)
                .with_resource_name(text(NOTHING))
                .with_resource_pattern_type(3)
                .with_principal(text("User:nobody"))
                .with_host(text("*"))
                .with_operation(3)
                .with_permission_type(3);
            ask(wire, 2, &CreateAclsRequest::default().with_creations(vec![rule])).await
        }
        NodeFigures | ListLinks => Outcome::Absent,
    }
}

/// Tries an operation over HTTP at the gateway with this address.
pub fn http(gateway: &str, user: &str, password: &str, operation: Operation) -> Outcome {
    use Operation::*;
    let topic = format!("/v1/topics/{TOPIC}");
    let group = format!("/v1/groups/{GROUP}");
    let nobody = format!("/v1/users/{NOTHING}");
    let rule = r#"{"rules":[{"principal":"User:nobody","permission":"allow","operation":"read","resource":"group",
                            "name":"nothing-of-this-name"}]}"#;
    let first = match operation {
        Produce => ("POST", format!("{topic}/records"), r#"{"value":"x"}"#),
        Fetch => ("GET", format!("{topic}/records?partition=0&offset=0"), ""),
        ListOffsets => ("GET", format!("{topic}/offsets"), ""),
        DeleteRecords => ("DELETE", format!("/v1/topics/{NOTHING}/records"), ""),
        DescribeTopic => ("GET", topic.clone(), ""),
        // More replicas than there are nodes, so that nothing is created.
        CreateTopic => {
            ("POST", "/v1/topics".to_owned(), r#"{"name":"nothing-of-this-name","replicationFactor":9}"#)
        }
        DeleteTopic => ("DELETE", format!("/v1/topics/{NOTHING}"), ""),
        DescribeGroup => ("GET", group.clone(), ""),
        DeleteGroup => ("DELETE", format!("/v1/groups/{NOTHING}"), ""),
        CommitOffsets => {
            ("PUT", format!("{group}/offsets"), r#"{"offsets":[{"topic":"table","partition":0,"offset":0}]}"#)
        }
        NodeFigures => ("GET", "/v1/cluster/figures".to_owned(), ""),
        ListLinks => ("GET", "/v1/links".to_owned(), ""),
        AddPartitions => ("POST", format!("{topic}/partitions"), r#"{"partitions":1}"#),
        AlterTopicConfigs => ("POST", format!("{topic}/configs"), r#"{"set":{"retention.ms":"86400000"}}"#),
        DescribeTopicConfigs => ("GET", format!("{topic}/configs"), ""),
        DescribeQuotas => ("GET", "/v1/quotas".to_owned(), ""),
        AlterQuotas => ("PUT", "/v1/quotas".to_owned(), r#"{"user":"nobody","producerByteRate":1000000000}"#),
        ListUsers => ("GET", "/v1/users".to_owned(), ""),
        AlterUsers => ("PUT", format!("{nobody}/password"), r#"{"password":"x"}"#),
        ListAcls => ("GET", "/v1/acls".to_owned(), ""),
        AlterAcls => ("POST", "/v1/acls".to_owned(), rule),
        _ => return Outcome::Absent,
    };
    // Other routes that need the same permission.
    let others = match operation {
        Fetch => vec![("POST", format!("{topic}/search"), "{}")],
        ListOffsets => vec![("GET", format!("{topic}/usage"), "")],
        CommitOffsets => vec![("POST", format!("{group}/reset"), r#"{"topic":"table","to":"earliest"}"#)],
        AlterUsers => {
            vec![
                ("POST", "/v1/users".to_owned(), r#"{"name":"no:user","password":"x"}"#),
                ("DELETE", nobody, ""),
            ]
        }
        AlterQuotas => vec![("DELETE", "/v1/quotas?user=none".to_owned(), "")],
        AlterAcls => vec![("POST", "/v1/acls/remove".to_owned(), rule)],
        _ => Vec::new(),
    };
    let attempt = |(method, path, body): &(&str, String, &str)| {
        let response = http_at(gateway, user, password, method, path, body);
        match response.status {
            403 => Outcome::Denied,
            401 => panic!("{user}: {method} {path}: {response:?}"),
            _ => Outcome::Served,
        }
    };
    let outcome = attempt(&first);
    for other in others {
        assert_eq!(attempt(&other), outcome, "{user}: {other:?} differs from {first:?}");
    }
    outcome
}

/// Sends an HTTP request to the node as this user.
pub fn http_as(
    cluster: &SecuredNode,
    user: &str,
    password: &str,
    method: &str,
    path: &str,
    body: &str,
) -> http::Response {
    http_at(&cluster.http(), user, password, method, path, body)
}

pub fn http_at(
    gateway: &str,
    user: &str,
    password: &str,
    method: &str,
    path: &str,
    body: &str,
) -> http::Response {
    let login = format!("authorization: Basic {}", STANDARD.encode(format!("{user}:{password}")));
    let headers = [login.as_str(), "content-type: application/json"];
    http::request(gateway, method, path, &headers, body)
}
