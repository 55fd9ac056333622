//! ElectLeaders, AlterPartitionReassignments, ListPartitionReassignments, DescribeLogDirs, DescribeProducers.

use super::cluster::refused;
use super::repeats::bounded_partitions;
use super::{Code, NONE, broker_ids, partition_of, text, topic_name, wire_ids};
use crate::access::Resource;
use crate::controller::preferred_leader;
use crate::error::ServeError;
use crate::front::kafka::call::Call;
use crate::front::kafka::codes::code;
use crate::service::cluster::{LIST_MOVES, MOVE_PARTITIONS};
use kafka_protocol::error::ResponseError::{
    ElectionNotNeeded, EligibleLeadersNotAvailable, InvalidReplicationFactor, InvalidRequest,
    NoReassignmentInProgress, PreferredLeaderNotAvailable,
};
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, DescribeLogDirsRequest,
    DescribeLogDirsResponse, DescribeProducersRequest, DescribeProducersResponse, ElectLeadersRequest,
    ElectLeadersResponse, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, ProducerId,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet};
use strandline_limits::RepeatLimit;
use strandline_metadata::AclOperation::{Describe, Read};
use strandline_metadata::{Election, Image, Partition, Rejection};
use strandline_record::{BrokerId, TopicPartition};

/// Returns all partitions, by the names of their topics.
fn everything(image: &Image) -> Vec<(String, Vec<i32>)> {
    let topics = image.topic_ids.values().filter_map(|id| image.topics.get(id));
    topics.map(|topic| (topic.name.to_string(), (0..topic.partitions).collect())).collect()
}

pub async fn elect_leaders(call: &Call, request: ElectLeadersRequest) -> ElectLeadersResponse {
    const PREFERRED: i8 = 0;
    const UNCLEAN: i8 = 1;
    if let Err(error) = call.may(MOVE_PARTITIONS, Resource::Cluster) {
        return ElectLeadersResponse::default().with_error_code(code(&error));
    }
    // Version 0 supports only this type.
    let kind = match if call.version == 0 { PREFERRED } else { request.election_type } {
        PREFERRED => Election::Preferred,
        UNCLEAN => Election::Unclean,
        _ => return ElectLeadersResponse::default().with_error_code(InvalidRequest.code()),
    };
    let named = request.topic_partitions.is_some();
    let wanted = match request.topic_partitions {
        Some(topics) => topics.into_iter().map(|t| (t.topic.to_string(), t.partitions)).collect(),
        None => everything(&call.context().image()),
    };
    let mut response = ElectLeadersResponse::default();
    let mut mentions = RepeatLimit::default();
    for (topic, partitions) in wanted {
        let mut result = ReplicaElectionResult::default().with_topic(topic_name(&topic));
        for number in partitions {
            let (code, message) = elect(call, &topic, number, kind, &mut mentions).await;
            // If the request names no partitions, those that need no election are omitted.
            if named || code != ElectionNotNeeded.code() {
                let election = PartitionResult::default().with_partition_id(number).with_error_code(code);
                result.partition_result.push(election.with_error_message(message));
            }
        }
        response.replica_election_results.push(result);
    }
    response
}

async fn elect(
    call: &Call,
    topic: &str,
    number: i32,
    kind: Election,
    mentions: &mut RepeatLimit<TopicPartition>,
) -> (Code, Option<StrBytes>) {
    let image = call.context().image();
    let tp = match partition_of(&image, topic, number) {
        Ok(tp) => tp,
        Err(error) => return refused(&error),
    };
    let agreed = image.partition(tp).expect("looked up above");
    let needed = match kind {
        Election::Preferred => agreed.leader != Some(preferred_leader(&image, agreed)),
        _ => agreed.leader.is_none(),
    };
    if !needed {
        return (ElectionNotNeeded.code(), Some(text("the partition has this leader already")));
    }
    if let Err(why) = mentions.count(tp) {
        return refused(&ServeError::InvalidRequest(why));
    }
    let elected = match kind {
        Election::Preferred => call.service.controller.elect_preferred(tp).await,
        // As in Kafka, the request itself permits the unclean election.
        _ => call.service.controller.force_election(tp).await,
    };
    match elected {
        Ok(()) => (NONE, None),
        Err(ServeError::Rejected(Rejection::NoEligibleReplica)) => {
            let (code, why) = match kind {
                Election::Preferred => (
                    PreferredLeaderNotAvailable,
                    "the preferred leader is down, out of sync or must not lead now",
                ),
                _ => (EligibleLeadersNotAvailable, "no replica that could lead is alive and in sync"),
            };
            (code.code(), Some(text(why)))
        }
        Err(error) => refused(&error),
    }
}

pub async fn alter_reassignments(
    call: &Call,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let may_resize = call.version == 0 || request.allow_replication_factor_change;
    let mut response = AlterPartitionReassignmentsResponse::default()
        .with_error_message(None)
        .with_allow_replication_factor_change(may_resize);
    if let Err(error) = call.may(MOVE_PARTITIONS, Resource::Cluster) {
        let (code, why) = refused(&error);
        return response.with_error_code(code).with_error_message(why);
    }
    let mut mentions = RepeatLimit::default();
    for topic in request.topics {
        let mut result = ReassignableTopicResponse::default().with_name(topic.name.clone());
        for partition in topic.partitions {
            let number = partition.partition_index;
            let target = partition.replicas.as_deref();
            let (code, message) =
                reassign(call, &topic.name, number, target, may_resize, &mut mentions).await;
            result.partitions.push(
                ReassignablePartitionResponse::default()
                    .with_partition_index(number)
                    .with_error_code(code)
                    .with_error_message(message),
            );
        }
        response.responses.push(result);
    }
    response
}

async fn reassign(
    call: &Call,
    topic: &str,
    number: i32,
    target: Option<&[kafka_protocol::messages::BrokerId]>,
    may_resize: bool,
    mentions: &mut RepeatLimit<TopicPartition>,
) -> (Code, Option<StrBytes>) {
    let image = call.context().image();
    let tp = match partition_of(&image, topic, number) {
        Ok(tp) => tp,
        Err(error) => return refused(&error),
    };
    let agreed = image.partition(tp).expect("looked up above");
    let target = match target.map(broker_ids).transpose() {
        Ok(target) => target,
        Err(error) => return refused(&error),
    };
    match &target {
        None if agreed.reassignment.is_none() => {
            return (NoReassignmentInProgress.code(), Some(text("no reassignment is under way")));
        }
        Some(target) if !may_resize && target.len() != image.intended_replicas(tp) => {
            let why = "the number of replicas would change, which the request does not allow";
            return (InvalidReplicationFactor.code(), Some(text(why)));
        }
        _ => {}
    }
    if let Err(why) = mentions.count(tp) {
        return refused(&ServeError::InvalidRequest(why));
    }
    let changed = call.service.controller.reassign(tp, target).await;
    changed.err().map_or((NONE, None), |error| refused(&error))
}

pub fn list_reassignments(
    call: &Call,
    request: &ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    if let Err(error) = call.may(LIST_MOVES, Resource::Cluster) {
        let (code, why) = refused(&error);
        return ListPartitionReassignmentsResponse::default().with_error_code(code).with_error_message(why);
    }
    let image = call.context().image();
    let wanted = match &request.topics {
        Some(topics) => {
            bounded_partitions(topics.iter().map(|t| (t.name.to_string(), t.partition_indexes.clone())))
        }
        None => everything(&image),
    };
    let mut response = ListPartitionReassignmentsResponse::default().with_error_message(None);
    for (topic, partitions) in wanted {
        let ongoing: Vec<_> = partitions
            .into_iter()
            .filter_map(|number| {
                let tp = partition_of(&image, &topic, number).ok()?;
                ongoing(number, image.partition(tp)?, image.new_replicas(tp).collect())
            })
            .collect();
        if !ongoing.is_empty() {
            let name = topic_name(&topic);
            response
                .topics
                .push(OngoingTopicReassignment::default().with_name(name).with_partitions(ongoing));
        }
    }
    response
}

/// Describes a reassignment. `new`: replicas that still copy the partition, even where the cluster restores them
/// automatically.
fn ongoing(
    number: i32,
    partition: &Partition,
    new: BTreeSet<BrokerId>,
) -> Option<OngoingPartitionReassignment> {
    let now: BTreeSet<BrokerId> = partition.replicas.iter().copied().collect();
    let Some(target) = &partition.reassignment else {
        let restored = OngoingPartitionReassignment::default()
            .with_partition_index(number)
            .with_replicas(wire_ids(&partition.replicas))
            .with_adding_replicas(wire_ids(&new));
        return (!new.is_empty()).then_some(restored);
    };
    let target: BTreeSet<BrokerId> = target.iter().copied().collect();
    // Added replicas soon become regular replicas, but stay listed as added until they are in sync.
    let caught_up = |id: &&BrokerId| !partition.isr.contains(id);
    let adding: BTreeSet<BrokerId> =
        target.difference(&now).copied().chain(target.iter().filter(caught_up).copied()).collect();
    let all: Vec<BrokerId> =
        partition.replicas.iter().copied().chain(target.difference(&now).copied()).collect();
    Some(
        OngoingPartitionReassignment::default()
            .with_partition_index(number)
            .with_replicas(wire_ids(&all))
            .with_adding_replicas(wire_ids(&adding))
            .with_removing_replicas(wire_ids(now.difference(&target))),
    )
}

/// Describes this node's own replicas. Clients ask every broker for its own.
pub fn describe_log_dirs(call: &Call, request: &DescribeLogDirsRequest) -> DescribeLogDirsResponse {
    if let Err(error) = call.may(Describe, Resource::Cluster) {
        // Versions before 3 have no error code; Kafka returns an empty response there.
        let code = if call.version >= 3 { code(&error) } else { NONE };
        return DescribeLogDirsResponse::default().with_error_code(code);
    }
    let image = call.context().image();
    let wanted: Option<BTreeSet<TopicPartition>> = request.topics.as_ref().map(|topics| {
        let named = topics.iter().flat_map(|topic| topic.partitions.iter().map(|n| (&topic.topic, *n)));
        named.filter_map(|(topic, number)| partition_of(&image, topic, number).ok()).collect()
    });
    let mut by_topic: BTreeMap<String, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    for partition in call.service.broker.partitions() {
        let tp = partition.tp();
        if wanted.as_ref().is_some_and(|wanted| !wanted.contains(&tp)) {
            continue;
        }
        let (size, lag) = partition.size_and_lag();
        by_topic.entry(partition.topic().to_string()).or_default().push(
            DescribeLogDirsPartition::default()
                .with_partition_index(tp.partition.0)
                .with_partition_size(i64::try_from(size).unwrap_or(i64::MAX))
                .with_offset_lag(lag),
        );
    }
    let topics = by_topic.into_iter().map(|(name, partitions)| {
        DescribeLogDirsTopic::default().with_name(topic_name(&name)).with_partitions(partitions)
    });
    let dir = DescribeLogDirsResult::default()
        .with_log_dir(text(&call.context().config.data_dir.display().to_string()))
        .with_topics(topics.collect());
    // Disk space is not reported; -1 means "unknown".
    let dir = if call.version >= 4 { dir.with_total_bytes(-1).with_usable_bytes(-1) } else { dir };
    DescribeLogDirsResponse::default().with_results(vec![dir])
}

/// Producers in one response after which further partitions get an error. A partition's list is never cut.
const MAX_DESCRIBED_PRODUCERS: usize = 1_000_000;

pub async fn describe_producers(call: &Call, request: DescribeProducersRequest) -> DescribeProducersResponse {
    let mut described = 0;
    let image = call.context().image();
    let mut topics = Vec::with_capacity(request.topics.len());
    for (name, numbers) in
        bounded_partitions(request.topics.into_iter().map(|it| (it.name, it.partition_indexes)))
    {
        let mut partitions = Vec::with_capacity(numbers.len());
        let allowed = call.may(Read, Resource::Topic(&name));
        for number in &numbers {
            let known = async {
                allowed.clone()?;
                let tp = partition_of(&image, &name, *number)?;
                if described >= MAX_DESCRIBED_PRODUCERS {
                    let why =
                        format!("the response has {described} producers already; ask for fewer partitions");
                    return Err(ServeError::InvalidRequest(why));
                }
                let producers = call.service.broker.partition_or_error(tp)?.producers().await?;
                described += producers.len();
                Ok(producers)
            };
            let response = PartitionResponse::default().with_partition_index(*number);
            partitions.push(match known.await {
                Ok(producers) => response.with_error_code(NONE).with_active_producers(
                    producers
                        .into_iter()
                        .map(|producer| {
                            ProducerState::default()
                                .with_producer_id(ProducerId(producer.id.0))
                                .with_producer_epoch(i32::from(producer.epoch.0))
                                .with_last_sequence(producer.last_sequence.unwrap_or(-1))
                                .with_last_timestamp(producer.last_seen_ms)
                                .with_coordinator_epoch(
                                    producer.last_number.map_or(-1, |number| number.0.cast_signed()),
                                )
                                .with_current_txn_start_offset(
                                    producer.first_open_offset.map_or(-1, |offset| offset.0),
                                )
                        })
                        .collect(),
                ),
                // The message would repeat the name, of any length, for each partition.
                Err(error @ ServeError::Denied { .. }) if Some(number) != numbers.first() => {
                    response.with_error_code(code(&error))
                }
                Err(error) => {
                    response.with_error_code(code(&error)).with_error_message(Some(text(&error.to_string())))
                }
            });
        }
        topics.push(TopicResponse::default().with_name(name).with_partitions(partitions));
    }
    DescribeProducersResponse::default().with_topics(topics)
}
