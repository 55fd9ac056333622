//! Assignment of requests to the functions that handle them.

use super::api::{
    self, acls, admin, cluster, configs, consumer_group, fetch, groups, offsets, produce, quorum, quotas,
    replicas, scram,
};
use super::call::{Call, Pending, Refusal};
use super::frame::Answer;
use super::versions;
use crate::front::spans;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ApiKey, ApiVersionsResponse};
use std::time::Duration;
use tokio::time::Instant;
use tracing::Instrument;

/// Handles Produce: appends the batches and answers when they are durable. The second value is the time for
/// which the client is throttled.
pub async fn produce(call: Call) -> Result<(Pending, Duration), Refusal> {
    produce::start(call).await
}

/// Handles every request except Produce. The second value is the time for which the client is throttled after
/// the response.
pub async fn handle(call: Call) -> Result<(Answer, Duration), Refusal> {
    let Some(key) = call.key() else {
        // Every client understands version 0 (KIP-511).
        let unsupported = ResponseError::UnsupportedVersion.code();
        let answer = versions::api_versions().with_error_code(unsupported);
        return Ok((call.encode_as(&answer, 0)?, Duration::ZERO));
    };
    if key == ApiKey::Fetch {
        let began = Instant::now();
        let (answer, throttled) = fetch::fetch(&call).await?;
        let meters = &call.context().meters.kafka.fetch;
        meters.took.record(began.elapsed());
        meters.throttle(throttled);
        return Ok((answer, throttled));
    }
    call.context().meters.kafka.called(key);
    let span = spans::call("kafka", || format!("{key:?}"));
    Ok((answer(&call, key).instrument(span).await?, Duration::ZERO))
}

async fn answer(call: &Call, key: ApiKey) -> Result<Answer, Refusal> {
    match key {
        ApiKey::ApiVersions => call.encode(&api_versions(call)?),
        ApiKey::Metadata => call.encode(&cluster::metadata(call, call.decode()?).await),
        ApiKey::DescribeCluster => call.encode(&cluster::describe_cluster(call, &call.decode()?)),
        ApiKey::DescribeTopicPartitions => {
            call.encode(&cluster::describe_topic_partitions(call, &call.decode()?))
        }
        ApiKey::ListOffsets => call.encode(&offsets::list_offsets(call, call.decode()?).await),
        ApiKey::OffsetForLeaderEpoch => call.encode(&offsets::offset_for_leader_epoch(call, call.decode()?)),
        ApiKey::InitProducerId => call.encode(&offsets::init_producer_id(call, &call.decode()?).await),
        ApiKey::DeleteRecords => call.encode(&offsets::delete_records(call, call.decode()?).await),
        ApiKey::FindCoordinator => call.encode(&groups::find_coordinator(call, &call.decode()?)),
        ApiKey::JoinGroup => call.encode(&groups::join(call, call.decode()?).await),
        ApiKey::SyncGroup => call.encode(&groups::sync(call, call.decode()?).await),
        ApiKey::Heartbeat => call.encode(&groups::heartbeat(call, &call.decode()?)),
        ApiKey::LeaveGroup => call.encode(&groups::leave(call, call.decode()?)),
        ApiKey::DescribeGroups => call.encode(&groups::describe(call, call.decode()?).await),
        ApiKey::ListGroups => call.encode(&groups::list(call, &call.decode()?).await),
        ApiKey::DeleteGroups => call.encode(&groups::delete(call, call.decode()?).await),
        ApiKey::ConsumerGroupHeartbeat => call.encode(&consumer_group::heartbeat(call, call.decode()?).await),
        ApiKey::ConsumerGroupDescribe => call.encode(&consumer_group::describe(call, call.decode()?).await),
        ApiKey::OffsetCommit => call.encode(&api::commits::commit(call, call.decode()?).await),
        ApiKey::OffsetFetch => call.encode(&api::commits::fetch(call, call.decode()?).await),
        ApiKey::OffsetDelete => call.encode(&api::commits::delete(call, call.decode()?).await),
        ApiKey::CreateTopics => call.encode(&admin::create_topics(call, call.decode()?).await),
        ApiKey::DeleteTopics => call.encode(&admin::delete_topics(call, call.decode()?).await),
        ApiKey::CreatePartitions => call.encode(&admin::create_partitions(call, call.decode()?).await),
        ApiKey::DescribeConfigs => call.encode(&configs::describe(call, call.decode()?)),
        ApiKey::AlterConfigs => call.encode(&configs::alter(call, call.decode()?).await),
        ApiKey::IncrementalAlterConfigs => {
            call.encode(&configs::incremental_alter(call, call.decode()?).await)
        }
        ApiKey::DescribeLogDirs => call.encode(&replicas::describe_log_dirs(call, &call.decode()?)),
        ApiKey::DescribeProducers => call.encode(&replicas::describe_producers(call, call.decode()?).await),
        ApiKey::ElectLeaders => call.encode(&replicas::elect_leaders(call, call.decode()?).await),
        ApiKey::AlterPartitionReassignments => {
            call.encode(&replicas::alter_reassignments(call, call.decode()?).await)
        }
        ApiKey::ListPartitionReassignments => {
            call.encode(&replicas::list_reassignments(call, &call.decode()?))
        }
        ApiKey::ListConfigResources => call.encode(&configs::list_resources(call, &call.decode()?)),
        ApiKey::DescribeQuorum => call.encode(&quorum::describe(call, &call.decode()?).await),
        ApiKey::UnregisterBroker => call.encode(&quorum::unregister(call, &call.decode()?).await),
        ApiKey::UpdateFeatures => call.encode(&quorum::update_features(call, &call.decode()?)),
        ApiKey::DescribeAcls => call.encode(&acls::describe(call, &call.decode()?)),
        ApiKey::CreateAcls => call.encode(&acls::create(call, &call.decode()?).await),
        ApiKey::DeleteAcls => call.encode(&acls::delete(call, &call.decode()?).await),
        ApiKey::DescribeUserScramCredentials => call.encode(&scram::describe(call, &call.decode()?)),
        ApiKey::AlterUserScramCredentials => call.encode(&scram::alter(call, &call.decode()?).await),
        ApiKey::DescribeClientQuotas => call.encode(&quotas::describe(call, &call.decode()?)),
        ApiKey::AlterClientQuotas => call.encode(&quotas::alter(call, call.decode()?).await),
        key => Err(Refusal::NotServed { key: key as i16, version: call.version }),
    }
}

fn api_versions(call: &Call) -> Result<ApiVersionsResponse, Refusal> {
    let request: kafka_protocol::messages::ApiVersionsRequest = call.decode()?;
    // KIP-511 allows letters, digits, '-' and '.', with a letter or digit at both ends.
    let valid = |name: &str| {
        let bytes = name.as_bytes();
        bytes.iter().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.'))
            && bytes.first().is_some_and(u8::is_ascii_alphanumeric)
            && bytes.last().is_some_and(u8::is_ascii_alphanumeric)
    };
    if call.version >= 3 && !(valid(&request.client_software_name) && valid(&request.client_software_version))
    {
        let invalid = ResponseError::InvalidRequest.code();
        return Ok(versions::api_versions().with_error_code(invalid));
    }
    tracing::debug!(
        software = %request.client_software_name,
        version = %request.client_software_version,
        client = %call.client_id,
        "a Kafka client connected"
    );
    Ok(versions::api_versions())
}
