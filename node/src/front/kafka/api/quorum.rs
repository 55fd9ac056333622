//! DescribeQuorum, UnregisterBroker, UpdateFeatures: the cluster's metadata for Kafka's tools.

use super::cluster::refused;
use super::{NONE, listener_name, live_nodes, text, topic_name, wire_id};
use crate::access::Resource;
use crate::context::Context;
use crate::front::kafka::call::Call;
use crate::front::kafka::codes::code;
use crate::front::kafka::versions::{Feature, finalized_features};
use crate::health::report;
use crate::membership::session::peer_address;
use kafka_protocol::error::ResponseError::{
    BrokerIdNotRegistered, InvalidUpdateVersion, NotLeaderOrFollower, UnknownTopicOrPartition,
};
use kafka_protocol::messages::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use kafka_protocol::messages::update_features_response::UpdatableFeatureResult;
use kafka_protocol::messages::{
    DescribeQuorumRequest, DescribeQuorumResponse, UnregisterBrokerRequest, UnregisterBrokerResponse,
    UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use prost::Message;
use std::time::Duration;
use strandline_metadata::AclOperation::{Alter, Describe};
use strandline_record::BrokerId;
use strandline_wire::peer::ReportRequest;
use strandline_wire::v1::{MetadataMember, NodeReport};
use uuid::Uuid;

/// Kafka's name for the metadata log.
const METADATA_TOPIC: &str = "__cluster_metadata";
/// Timeout of a request to the metadata's leader.
const LEADER_DEADLINE: Duration = Duration::from_secs(2);
/// Entries by which a member that responds may lag and still count as caught up: these entries are in flight.
const ON_THEIR_WAY: u64 = 100;

/// Describes the members of the metadata's cluster. Only the leader knows how far each of them is, so other nodes ask
/// it.
pub async fn describe(call: &Call, request: &DescribeQuorumRequest) -> DescribeQuorumResponse {
    if let Err(error) = call.may(Describe, Resource::Cluster) {
        let message = (call.version >= 2).then(|| text(&error.to_string()));
        return DescribeQuorumResponse::default().with_error_code(code(&error)).with_error_message(message);
    }
    let asks_for_metadata = match request.topics.as_slice() {
        [topic] if **topic.topic_name == *METADATA_TOPIC => {
            matches!(topic.partitions.as_slice(), [partition] if partition.partition_index == 0)
        }
        _ => false,
    };
    if !asks_for_metadata {
        let unknown = PartitionData::default().with_error_code(UnknownTopicOrPartition.code());
        let topics = request.topics.iter().map(|topic| {
            let partitions =
                topic.partitions.iter().map(|it| unknown.clone().with_partition_index(it.partition_index));
            TopicData::default()
                .with_topic_name(topic.topic_name.clone())
                .with_partitions(partitions.collect())
        });
        return DescribeQuorumResponse::default().with_topics(topics.collect());
    }
    let context = call.context();
    let image = context.image();
    let metrics = context.raft.metrics();
    let members = members(context, metrics.leader).await;
    let Some(end) = members.iter().find(|member| metrics.leader == Some(member.node_id)).map(|m| m.log_end)
    else {
        // Retriable: a new leader is elected, or it runs an earlier release.
        let why = text("the leader of the metadata does not respond; try again");
        let response = DescribeQuorumResponse::default().with_error_code(NotLeaderOrFollower.code());
        return if call.version >= 2 { response.with_error_message(Some(why)) } else { response };
    };
    let wall_ms = context.clock.wall_ms();
    let state = |id: &u64| {
        let known = members.iter().find(|member| member.node_id == *id);
        let log_end = known.and_then(|member| member.log_end);
        let last_response_ms =
            known.and_then(|member| member.silent_ms).map(|silent| wall_ms - silent as i64);
        // A member that is silent was up to date when it last responded, as far as is known.
        let is_behind = log_end.unwrap_or(0) + ON_THEIR_WAY < end.unwrap_or(0);
        let is_copying =
            is_behind && known.and_then(|member| member.silent_ms).is_some_and(|silent| silent < 1_000);
        let state = ReplicaState::default()
            .with_replica_id(wire_id(BrokerId(*id)))
            .with_log_end_offset(log_end.map_or(-1, |end| end as i64));
        let state = match call.version {
            0 => state.with_last_fetch_timestamp(-1).with_last_caught_up_timestamp(-1),
            _ => state
                .with_last_fetch_timestamp(last_response_ms.unwrap_or(-1))
                .with_last_caught_up_timestamp(last_response_ms.filter(|_| !is_copying).unwrap_or(-1)),
        };
        let directory = image.broker(BrokerId(*id)).map_or(Uuid::nil(), |broker| broker.directory);
        if call.version >= 2 { state.with_replica_directory_id(directory) } else { state }
    };
    let partition = PartitionData::default()
        .with_partition_index(0)
        .with_error_code(NONE)
        .with_error_message(None)
        .with_leader_id(
            metrics.leader.map_or(kafka_protocol::messages::BrokerId(-1), |id| wire_id(BrokerId(id))),
        )
        .with_leader_epoch(i32::try_from(metrics.term).unwrap_or(i32::MAX))
        .with_high_watermark(metrics.committed.map_or(0, |last| last as i64 + 1))
        .with_current_voters(context.raft.voters().keys().map(state).collect())
        .with_observers(context.raft.learners().keys().map(state).collect());
    let topic =
        TopicData::default().with_topic_name(topic_name(METADATA_TOPIC)).with_partitions(vec![partition]);
    let response = DescribeQuorumResponse::default().with_error_message(None).with_topics(vec![topic]);
    if call.version < 2 {
        return response;
    }
    let nodes = live_nodes(call, &image).map(|node| {
        let port = u16::try_from(node.port).unwrap_or(0);
        let listener = Listener::default()
            .with_name(text(listener_name(&call.service.listener)))
            .with_host(node.host)
            .with_port(port);
        Node::default().with_node_id(node.id).with_listeners(vec![listener])
    });
    response.with_nodes(nodes.collect())
}

/// Returns the progress of all members; nothing if the leader does not respond.
async fn members(context: &Context, leader: Option<u64>) -> Vec<MetadataMember> {
    let own = report::metadata_members(context);
    let Some(leader) = leader.filter(|_| own.is_empty()) else { return own };
    let Some(address) = peer_address(context, leader) else { return Vec::new() };
    let asked =
        async { context.peers.client(BrokerId(leader), &address)?.report(ReportRequest::default()).await };
    let Ok(Ok(reply)) = tokio::time::timeout(LEADER_DEADLINE, asked).await else { return Vec::new() };
    NodeReport::decode(reply.into_inner().report)
        .map_or_else(|_| Vec::new(), |report| report.metadata_members)
}

pub async fn unregister(call: &Call, request: &UnregisterBrokerRequest) -> UnregisterBrokerResponse {
    let response = UnregisterBrokerResponse::default();
    if let Err(error) = call.may(Alter, Resource::Cluster) {
        let (code, why) = refused(&error);
        return response.with_error_code(code).with_error_message(why);
    }
    let Ok(id) = u64::try_from(request.broker_id.0) else {
        return response.with_error_code(BrokerIdNotRegistered.code()).with_error_message(None);
    };
    match call.service.controller.unregister(BrokerId(id)).await {
        Ok(()) => response.with_error_code(NONE).with_error_message(None),
        Err(error) => {
            let (code, why) = refused(&error);
            response.with_error_code(code).with_error_message(why)
        }
    }
}

/// Each feature has only one level, so "setting" that level succeeds and changes nothing.
pub fn update_features(call: &Call, request: &UpdateFeaturesRequest) -> UpdateFeaturesResponse {
    if let Err(error) = call.may(Alter, Resource::Cluster) {
        let (code, why) = refused(&error);
        return UpdateFeaturesResponse::default().with_error_code(code).with_error_message(why);
    }
    let version = call.context().image().metadata_version;
    let wrong =
        |name: &str, level: i16| match finalized_features(version).find(|feature| feature.name == name) {
            Some(Feature { level: only, .. }) if *only == level => None,
            Some(Feature { level: only, .. }) => Some(format!("feature {name} supports only level {only}")),
            None => Some(format!("feature {name} does not exist")),
        };
    let updates = request.feature_updates.iter();
    let results: Vec<_> =
        updates.map(|update| (&update.feature, wrong(&update.feature, update.max_version_level))).collect();
    let why = results.iter().find_map(|(_, wrong)| wrong.as_deref()).map(text);
    let code = if why.is_some() { InvalidUpdateVersion.code() } else { NONE };
    let response = UpdateFeaturesResponse::default().with_error_code(code).with_error_message(why);
    // From version 2 on, there is only the response for all of them.
    if call.version >= 2 {
        return response;
    }
    let results = results.into_iter().map(|(name, wrong)| {
        let code = if wrong.is_some() { InvalidUpdateVersion.code() } else { NONE };
        UpdatableFeatureResult::default()
            .with_feature(name.clone())
            .with_error_code(code)
            .with_error_message(wrong.as_deref().map(text))
    });
    response.with_results(results.collect())
}
