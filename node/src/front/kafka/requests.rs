//! The supported requests, one row each. The table defines what a connection accepts, the ApiVersions
//! response, the dispatch, and the table in `ops/docs/develop/kafka.md`.
//!
//! | Column | Meaning |
//! |---|---|
//! | `Name(Type)` | the `ApiKey` and the request's type in `kafka-protocol`, or our own of that name |
//! | `versions` | the versions that are decoded and served |
//! | `flexible` | the first version with a flexible header and body (KIP-482) |
//! | `needs` | the permissions that the handler may check, as in Kafka; `Caller::may` accepts no others |
//! | `note` | optional, for the manual: when which of those permissions is needed |
//! | `shape` | the fields, in the notation of `shape::fields!`, so that counts are checked before decoding |
//! | `=>` | the call of the handler, which returns the response |
//!
//! Other requests are neither advertised nor served.

use super::api::{
    acls, admin, cluster, commits, config_changes, configs, consumer_group, groups, links, offsets, quorum,
    quotas, replicas, scram, share, transaction_admin, transactions,
};
use super::call::{Call, Decode, IntoResponse, Refusal};
use super::encoded_response::EncodedResponse;
use super::shape::{self, Field, Kind, Shape, ShapeError, Tag, fields};
use super::versions;
use bytes::Bytes;
use futures::future::BoxFuture;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::VersionRange;
use strandline_limits::RequestCost;
use strandline_metadata::{AclOperation, ResourceType};

/// The types of requests. Ours replace those of `kafka-protocol` with the same name.
mod messages {
    pub(super) use crate::front::kafka::api::share::request::{
        DescribeShareGroupOffsetsRequest, ShareAcknowledgeRequest, ShareFetchRequest,
    };
    pub(super) use kafka_protocol::messages::*;
}

/// A supported request: one row of the table.
#[derive(Debug)]
pub struct SupportedApi {
    pub key: ApiKey,
    pub name: &'static str,
    pub min: i16,
    pub max: i16,
    flexible: i16,
    pub permissions: &'static [(AclOperation, ResourceType)],
    note: &'static str,
    pub shape: &'static Shape,
    /// Runs the decoder on a body of the given version and returns whether it succeeded. For fuzzing and tests.
    pub decodes: fn(&mut Bytes, i16) -> bool,
}

impl SupportedApi {
    pub fn has(&self, version: i16) -> bool {
        (self.min..=self.max).contains(&version)
    }

    pub fn is_flexible(&self, version: i16) -> bool {
        version >= self.flexible
    }

    /// Checks the counts in a body. Only a body that passes may be decoded.
    pub fn check(&self, version: i16, body: &[u8]) -> Result<RequestCost, ShapeError> {
        shape::check(self.shape, version, self.is_flexible(version), body)
    }

    /// Versions in the ApiVersions response. Produce is advertised from version 0, because older librdkafka
    /// derives from the lowest version whether it may send compressed batches (KAFKA-18659).
    pub fn advertised(&self) -> VersionRange {
        let min = if self.key == ApiKey::Produce { 0 } else { self.min };
        VersionRange { min, max: self.max }
    }
}

/// Defines [`SUPPORTED_APIS`] and [`respond`] from the rows.
macro_rules! requests {
    (|$call:ident| $(
        $key:ident($request:ident), versions $min:literal..=$max:literal, flexible $flexible:expr,
        needs [$($operation:ident $resource:ident),*], $(note $note:literal,)?
        shape $shape:tt $(=> $handler:expr)?;
    )*) => {
        /// The supported requests, ordered by key.
        pub static SUPPORTED_APIS: &[SupportedApi] = &[$(SupportedApi {
            key: ApiKey::$key,
            name: stringify!($key),
            min: $min,
            max: $max,
            flexible: $flexible,
            permissions: &[$((AclOperation::$operation, ResourceType::$resource)),*],
            note: concat!($($note)?),
            shape: &fields!($shape),
            decodes: |body, version| messages::$request::from_body(body, version).is_ok(),
        }),*];

        /// Calls the handler in the row of `key` and encodes its response. Each handler has its own future, so that a
        /// heartbeat does not allocate and move the state of the largest request.
        pub fn respond($call: &Call, key: ApiKey) -> BoxFuture<'_, Result<EncodedResponse, Refusal>> {
            match key {
                $($(ApiKey::$key => Box::pin(async move { $handler.into_response($call) }),)?)*
                key => Box::pin(async move { Err(Refusal::NotServed { key: key as i16, version: $call.version }) }),
            }
        }
    };
}

/// The value of `flexible` for a request without flexible versions.
const NEVER: i16 = i16::MAX;

requests! { |call|
    // Produce and Fetch have their own paths in `connection`.
    Produce(ProduceRequest), versions 3..=13, flexible 9, needs [Write Topic, Write TransactionalId],
        note "the transactional id if the request names one",
        shape { string, int16, int32, [{ string(0-12), uuid(13+), [{ int32, bytes }] }] };
    Fetch(FetchRequest), versions 4..=18, flexible 12, needs [Read Topic],
        shape {
            int32(0-14), int32, int32, int32, int8, int32(7+), int32(7+),
            [{ string(0-12), uuid(13+), [{
                int32, int32(9+), int64, int32(12+), int64(5+), int32; tag 0 uuid(17+), tag 1 int64(18+)
            }] }],
            [{ string(0-12), uuid(13+), [int32] }](7+), string(11+);
            tag 0 string(0+), tag 1 { int32, int64 }(15+)
        };
    ListOffsets(ListOffsetsRequest), versions 1..=10, flexible 6, needs [Describe Topic],
        shape { int32, int8(2+), [{ string, [{ int32, int32(4+), int64 }] }], int32(10+) }
        => offsets::list_offsets(call, call.decode()?).await;
    Metadata(MetadataRequest), versions 0..=13, flexible 9,
        needs [Describe Topic, Create Cluster, Create Topic, Describe Cluster],
        note "Create (one of them) for a topic that is created on first use, Describe on the cluster for its \
              authorized operations",
        shape { [{ uuid(10+), string }], bool(4+), bool(8-10), bool(8+) }
        => cluster::metadata(call, call.decode()?).await;
    OffsetCommit(OffsetCommitRequest), versions 2..=9, flexible 8, needs [Read Group, Read Topic],
        shape {
            string, int32, string, string(7+), int64(0-4),
            [{ string, [{ int32, int64, int32(6+), string }] }]
        }
        => commits::commit(call, call.decode()?).await;
    OffsetFetch(OffsetFetchRequest), versions 1..=9, flexible 6, needs [Describe Group, Describe Topic],
        shape {
            string(0-7), [{ string, [int32] }](0-7),
            [{ string, string(9+), int32(9+), [{ string, [int32] }] }](8+), bool(7+)
        }
        => commits::fetch(call, call.decode()?).await;
    FindCoordinator(FindCoordinatorRequest), versions 0..=6, flexible 3,
        needs [Describe Group, Describe TransactionalId],
        note "by the type of the key",
        shape { string(0-3), int8(1+), [string](4+) }
        => groups::find_coordinator(call, &call.decode()?).await;
    JoinGroup(JoinGroupRequest), versions 0..=9, flexible 6, needs [Read Group],
        shape { string, int32, int32(1+), string, string(5+), string, [{ string, bytes }], string(8+) }
        => groups::join(call, call.decode()?).await;
    Heartbeat(HeartbeatRequest), versions 0..=4, flexible 4, needs [Read Group],
        shape { string, int32, string, string(3+) }
        => groups::heartbeat(call, &call.decode()?);
    LeaveGroup(LeaveGroupRequest), versions 0..=5, flexible 4, needs [Read Group],
        shape { string, string(0-2), [{ string, string, string(5+) }](3+) }
        => groups::leave(call, call.decode()?);
    SyncGroup(SyncGroupRequest), versions 0..=5, flexible 4, needs [Read Group],
        shape { string, int32, string, string(3+), string(5+), string(5+), [{ string, bytes }] }
        => groups::sync(call, call.decode()?).await;
    DescribeGroups(DescribeGroupsRequest), versions 0..=6, flexible 5, needs [Describe Group],
        shape { [string], bool(3+) }
        => groups::describe(call, call.decode()?).await;
    ListGroups(ListGroupsRequest), versions 0..=5, flexible 3, needs [Describe Cluster, Describe Group],
        note "one of them; others are not listed",
        shape { [string](4+), [string](5+) }
        => groups::list(call, &call.decode()?).await;
    // Handled by `sasl::Login`.
    SaslHandshake(SaslHandshakeRequest), versions 0..=1, flexible NEVER, needs [],
        note "before and during authentication",
        shape { string };
    ApiVersions(ApiVersionsRequest), versions 0..=4, flexible 3, needs [],
        note "before and during authentication",
        shape { string(3+), string(3+) }
        => versions::respond(call, &call.decode()?);
    CreateTopics(CreateTopicsRequest), versions 2..=7, flexible 5,
        needs [Create Cluster, Create Topic, DescribeConfigs Topic],
        note "one Create is enough; DescribeConfigs for the configuration in the response",
        shape { [{ string, int32, int16, [{ int32, [int32] }], [{ string, string }] }], int32, bool }
        => admin::create_topics(call, call.decode()?).await;
    DeleteTopics(DeleteTopicsRequest), versions 1..=6, flexible 4, needs [Delete Topic, Describe Topic],
        note "Describe for the name of a topic id",
        shape { [{ string, uuid }](6+), [string](0-5), int32 }
        => admin::delete_topics(call, call.decode()?).await;
    DeleteRecords(DeleteRecordsRequest), versions 0..=2, flexible 2, needs [Delete Topic],
        shape { [{ string, [{ int32, int64 }] }], int32 }
        => offsets::delete_records(call, call.decode()?).await;
    InitProducerId(InitProducerIdRequest), versions 0..=5, flexible 2,
        needs [IdempotentWrite Cluster, Write Topic, Write TransactionalId],
        note "the last with a transactional id; otherwise one of the others, on any topic",
        shape { string, int32, int64(3+), int16(3+) }
        => transactions::init_producer_id(call, &call.decode()?).await?;
    OffsetForLeaderEpoch(OffsetForLeaderEpochRequest), versions 2..=4, flexible 4, needs [Describe Topic],
        shape { int32(3+), [{ string, [{ int32, int32, int32 }] }] }
        => offsets::offset_for_leader_epoch(call, call.decode()?);
    // Versions 4 and 5 are for requests between Kafka's brokers.
    AddPartitionsToTxn(AddPartitionsToTxnRequest), versions 0..=3, flexible 3,
        needs [Write TransactionalId, Write Topic],
        shape { string, int64, int16, [{ string, [int32] }] }
        => transactions::add_partitions(call, call.decode()?).await?;
    AddOffsetsToTxn(AddOffsetsToTxnRequest), versions 0..=4, flexible 3,
        needs [Write TransactionalId, Read Group],
        shape { string, int64, int16, string }
        => transactions::add_offsets(call, &call.decode()?).await?;
    EndTxn(EndTxnRequest), versions 0..=5, flexible 3, needs [Write TransactionalId],
        shape { string, int64, int16, bool }
        => transactions::end(call, &call.decode()?).await?;
    WriteTxnMarkers(WriteTxnMarkersRequest), versions 1..=1, flexible 1, needs [Alter Cluster],
        note "aborts only",
        shape { [{ int64, int16, bool, [{ string, [int32] }], int32 }] }
        => transaction_admin::write_markers(call, call.decode()?).await;
    TxnOffsetCommit(TxnOffsetCommitRequest), versions 0..=5, flexible 3,
        needs [Write TransactionalId, Read Group, Read Topic],
        shape {
            string, string, int64, int16, int32(3+), string(3+), string(3+),
            [{ string, [{ int32, int64, int32(2+), string }] }]
        }
        => transactions::commit_offsets(call, &call.decode()?).await;
    DescribeAcls(DescribeAclsRequest), versions 1..=3, flexible 2, needs [Describe Cluster],
        shape { int8, string, int8, string, string, int8, int8 }
        => acls::describe(call, &call.decode()?);
    CreateAcls(CreateAclsRequest), versions 1..=3, flexible 2, needs [Alter Cluster],
        shape { [{ int8, string, int8, string, string, int8, int8 }] }
        => acls::create(call, &call.decode()?).await;
    DeleteAcls(DeleteAclsRequest), versions 1..=3, flexible 2, needs [Alter Cluster],
        shape { [{ int8, string, int8, string, string, int8, int8 }] }
        => acls::delete(call, &call.decode()?).await;
    DescribeConfigs(DescribeConfigsRequest), versions 1..=4, flexible 4,
        needs [DescribeConfigs Topic, DescribeConfigs Group, DescribeConfigs Cluster, Alter Cluster],
        note "the cluster for brokers; Alter only for a mirror that asks for users and schemas",
        shape { [{ int8, string, [string] }], bool, bool(3+) }
        => links::describe_configs(call, call.decode()?).await;
    AlterConfigs(AlterConfigsRequest), versions 0..=2, flexible 2,
        needs [AlterConfigs Topic, AlterConfigs Group, AlterConfigs Cluster],
        note "the cluster for brokers",
        shape { [{ int8, string, [{ string, string }] }], bool }
        => config_changes::alter(call, call.decode()?).await;
    DescribeLogDirs(DescribeLogDirsRequest), versions 1..=4, flexible 2, needs [Describe Cluster],
        shape { [{ string, [int32] }] }
        => replicas::describe_log_dirs(call, &call.decode()?);
    // Handled by `sasl::Login`.
    SaslAuthenticate(SaslAuthenticateRequest), versions 0..=2, flexible 2, needs [],
        note "before and during authentication",
        shape { bytes };
    CreatePartitions(CreatePartitionsRequest), versions 0..=3, flexible 2, needs [Alter Topic],
        shape { [{ string, int32, [{ [int32] }] }], int32, bool }
        => admin::create_partitions(call, call.decode()?).await;
    DeleteGroups(DeleteGroupsRequest), versions 0..=2, flexible 2, needs [Delete Group],
        shape { [string] }
        => groups::delete(call, call.decode()?).await;
    ElectLeaders(ElectLeadersRequest), versions 0..=2, flexible 2, needs [Alter Cluster],
        shape { int8(1+), [{ string, [int32] }], int32 }
        => replicas::elect_leaders(call, call.decode()?).await;
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest), versions 0..=1, flexible 1,
        needs [AlterConfigs Topic, AlterConfigs Group, AlterConfigs Cluster],
        note "the cluster for brokers",
        shape { [{ int8, string, [{ string, int8, string }] }], bool }
        => config_changes::incremental_alter(call, call.decode()?).await;
    AlterPartitionReassignments(AlterPartitionReassignmentsRequest), versions 0..=1, flexible 0,
        needs [Alter Cluster],
        shape { int32, bool(1+), [{ string, [{ int32, [int32] }] }] }
        => replicas::alter_reassignments(call, call.decode()?).await;
    ListPartitionReassignments(ListPartitionReassignmentsRequest), versions 0..=0, flexible 0,
        needs [Describe Cluster],
        shape { int32, [{ string, [int32] }] }
        => replicas::list_reassignments(call, &call.decode()?);
    OffsetDelete(OffsetDeleteRequest), versions 0..=0, flexible NEVER, needs [Delete Group, Read Topic],
        shape { string, [{ string, [{ int32 }] }] }
        => commits::delete(call, call.decode()?).await;
    DescribeClientQuotas(DescribeClientQuotasRequest), versions 0..=1, flexible 1,
        needs [DescribeConfigs Cluster],
        shape { [{ string, int8, string }], bool }
        => quotas::describe(call, &call.decode()?);
    AlterClientQuotas(AlterClientQuotasRequest), versions 0..=1, flexible 1, needs [AlterConfigs Cluster],
        shape { [{ [{ string, string }], [{ string, float64, bool }] }], bool }
        => quotas::alter(call, call.decode()?).await;
    DescribeUserScramCredentials(DescribeUserScramCredentialsRequest), versions 0..=0, flexible 0,
        needs [Describe Cluster, Alter Cluster], note "Alter only for a mirror that asks for the keys",
        shape { [{ string }] }
        => scram::describe(call, &call.decode()?);
    AlterUserScramCredentials(AlterUserScramCredentialsRequest), versions 0..=0, flexible 0,
        needs [Alter Cluster],
        shape { [{ string, int8 }], [{ string, int8, int32, bytes, bytes }] }
        => scram::alter(call, &call.decode()?).await;
    DescribeQuorum(DescribeQuorumRequest), versions 0..=2, flexible 0, needs [Describe Cluster],
        shape { [{ string, [{ int32 }] }] }
        => quorum::describe(call, &call.decode()?).await;
    UpdateFeatures(UpdateFeaturesRequest), versions 0..=2, flexible 0, needs [Alter Cluster],
        shape { int32, [{ string, int16, bool(0-0), int8(1+) }], bool(1+) }
        => quorum::update_features(call, &call.decode()?);
    DescribeCluster(DescribeClusterRequest), versions 0..=2, flexible 0, needs [Describe Cluster],
        note "only for its authorized operations",
        shape { bool, int8(1+), bool(2+) }
        => cluster::describe_cluster(call, &call.decode()?);
    DescribeProducers(DescribeProducersRequest), versions 0..=0, flexible 0, needs [Read Topic],
        shape { [{ string, [int32] }] }
        => replicas::describe_producers(call, call.decode()?).await;
    UnregisterBroker(UnregisterBrokerRequest), versions 0..=0, flexible 0, needs [Alter Cluster],
        shape { int32 }
        => quorum::unregister(call, &call.decode()?).await;
    DescribeTransactions(DescribeTransactionsRequest), versions 0..=0, flexible 0,
        needs [Describe TransactionalId, Describe Topic, Describe Group],
        note "only the first is required; other topics are not listed",
        shape { [string] }
        => transaction_admin::describe(call, call.decode()?).await;
    ListTransactions(ListTransactionsRequest), versions 0..=2, flexible 0, needs [Describe TransactionalId],
        note "others are not listed",
        shape { [string], [int64], int64(1+), string(2+) }
        => transaction_admin::list(call, &call.decode()?).await;
    ConsumerGroupHeartbeat(ConsumerGroupHeartbeatRequest), versions 0..=1, flexible 0,
        needs [Read Group, Describe Topic],
        shape {
            string, string, int32, string, string, int32, [string], string(1+), string,
            [{ uuid, [int32] }]
        }
        => consumer_group::heartbeat(call, call.decode()?).await;
    ConsumerGroupDescribe(ConsumerGroupDescribeRequest), versions 0..=1, flexible 0,
        needs [Describe Group, Describe Topic],
        shape { [string], bool }
        => consumer_group::describe(call, call.decode()?).await;
    ListConfigResources(ListConfigResourcesRequest), versions 0..=1, flexible 0,
        needs [DescribeConfigs Cluster],
        shape { [int8](1+) }
        => configs::list_resources(call, &call.decode()?);
    DescribeTopicPartitions(DescribeTopicPartitionsRequest), versions 0..=0, flexible 0,
        needs [Describe Topic],
        note "others are not listed",
        shape { [{ string }], int32, (nullable { string, int32 }) }
        => cluster::describe_topic_partitions(call, &call.decode()?);
    ShareGroupHeartbeat(ShareGroupHeartbeatRequest), versions 1..=1, flexible 0,
        needs [Read Group, Describe Topic],
        shape { string, string, int32, string, [string] }
        => share::members::heartbeat(call, &call.decode()?).await?;
    ShareGroupDescribe(ShareGroupDescribeRequest), versions 1..=1, flexible 0,
        needs [Describe Group, Describe Topic],
        shape { [string], bool }
        => share::members::describe(call, call.decode()?).await;
    ShareFetch(ShareFetchRequest), versions 1..=2, flexible 0, needs [Read Group, Read Topic],
        shape {
            string, string, int32, int32, int32, int32, int32, int32, int8(2+), bool(2+),
            [{ uuid, [{ int32, [{ int64, int64, [int8] }] }] }], [{ uuid, [int32] }]
        }
        => share::records::fetch(call, call.decode()?).await;
    ShareAcknowledge(ShareAcknowledgeRequest), versions 1..=2, flexible 0, needs [Read Group, Read Topic],
        shape { string, string, int32, bool(2+), [{ uuid, [{ int32, [{ int64, int64, [int8] }] }] }] }
        => share::records::acknowledge(call, call.decode()?).await;
    // Keys 83 to 87 are for requests between Kafka's brokers.
    DescribeShareGroupOffsets(DescribeShareGroupOffsetsRequest), versions 0..=1, flexible 0,
        needs [Describe Group, Describe Topic],
        shape { [{ string, [{ string, [int32] }] }] }
        => share::offsets::describe(call, call.decode()?).await;
    AlterShareGroupOffsets(AlterShareGroupOffsetsRequest), versions 0..=0, flexible 0,
        needs [Read Group, Read Topic],
        shape { string, [{ string, [{ int32, int64 }] }] }
        => share::offsets::alter(call, &call.decode()?).await;
    DeleteShareGroupOffsets(DeleteShareGroupOffsetsRequest), versions 0..=0, flexible 0,
        needs [Delete Group, Read Topic],
        shape { string, [{ string }] }
        => share::offsets::delete(call, &call.decode()?).await;
}

pub fn find(key: i16) -> Option<&'static SupportedApi> {
    SUPPORTED_APIS.iter().find(|supported| supported.key as i16 == key)
}

/// The table of versions and permissions in `ops/docs/develop/kafka.md`. A test compares the page with it;
/// `cargo xtask fix` rewrites it.
pub fn kafka_tables() -> String {
    let mut table = String::from("| request | key | versions | permissions | |\n|---|---|---|---|---|\n");
    for supported in SUPPORTED_APIS {
        let needed: Vec<String> =
            supported.permissions.iter().map(|(what, on)| format!("{what:?} {on:?}")).collect();
        let needed = if needed.is_empty() { "none".to_owned() } else { needed.join(", ") };
        let VersionRange { min, max } = supported.advertised();
        let range = if min == max { min.to_string() } else { format!("{min}–{max}") };
        let note =
            if min < supported.min { format!(" (served from {})", supported.min) } else { String::new() };
        let name = supported.name;
        let key = supported.key as i16;
        table += &format!("| {name} | {key} | {range}{note} | {needed} | {} |\n", supported.note);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_sorted_and_supported_by_the_decoders() {
        assert!(SUPPORTED_APIS.is_sorted_by_key(|supported| supported.key as i16));
        for supported in SUPPORTED_APIS {
            let known = supported.key.valid_versions();
            assert!(known.min <= supported.min && supported.max <= known.max, "{} {known:?}", supported.name);
            for version in supported.min..=supported.max {
                let flexible = supported.key.request_header_version(version) == 2;
                assert_eq!(supported.is_flexible(version), flexible, "{} {version}", supported.name);
            }
        }
        assert_eq!(find(ApiKey::Produce as i16).unwrap().advertised().min, 0);
        assert!(find(ApiKey::ReadShareGroupState as i16).is_none());
    }

    #[test]
    fn only_the_requests_of_a_login_need_no_permission() {
        let free = SUPPORTED_APIS
            .iter()
            .filter(|supported| supported.permissions.is_empty())
            .map(|supported| supported.name);
        assert_eq!(free.collect::<Vec<_>>(), ["SaslHandshake", "ApiVersions", "SaslAuthenticate"]);
    }

    #[test]
    fn the_kafka_page_is_up_to_date() {
        let page = include_str!("../../../../ops/docs/develop/kafka.md");
        let is_current = page.split("\n\n").any(|paragraph| paragraph == kafka_tables().trim_end());
        assert!(is_current, "ops/docs/develop/kafka.md is out of date: run `cargo xtask fix`");
    }
}
