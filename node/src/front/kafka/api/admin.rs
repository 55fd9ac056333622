//! CreateTopics, DeleteTopics, CreatePartitions.

use super::cluster::{refused, topic_ref, twice};
use super::configs::source_of;
use super::repeats::once;
use super::{Code, NONE, broker_ids, text, topic_name};
use crate::access::Resource;
use crate::controller::{CreatedTopic, NewTopic};
use crate::error::ServeError;
use crate::front::kafka::call::Call;
use kafka_protocol::error::ResponseError::{TopicAuthorizationFailed, UnknownTopicId};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::AclOperation::DescribeConfigs;
use strandline_metadata::Rejection;
use strandline_record::BrokerId;
use uuid::Uuid;

/// From this version on, the response contains the configuration of a created topic.
const TELLS_CONFIGS: i16 = 5;
/// Maximum topics in one request, because they are created one after another.
const MAX_TOPICS: usize = 1_000;

/// Returns the names that occur more than once in a request.
fn repeated<'a>(names: impl Iterator<Item = &'a str>) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    names.filter(|name| !seen.insert(*name)).map(str::to_owned).collect()
}

fn too_many(count: usize) -> Option<ServeError> {
    let why = || format!("a request may name at most {MAX_TOPICS} topics");
    (count > MAX_TOPICS).then(|| ServeError::InvalidRequest(why()))
}

pub async fn create_topics(call: &Call, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let repeated = repeated(request.topics.iter().map(|topic| &**topic.name));
    let too_many = too_many(request.topics.len());
    let mut response = CreateTopicsResponse::default();
    for topic in once(request.topics, |topic| topic.name.clone()) {
        let result = CreatableTopicResult::default()
            .with_error_message(None)
            .with_name(topic.name.clone())
            .with_num_partitions(-1)
            .with_replication_factor(-1);
        let fail = |(code, message): (Code, Option<StrBytes>)| {
            result.clone().with_error_code(code).with_error_message(message)
        };
        if repeated.contains(&**topic.name) {
            response.topics.push(fail(twice("the topic")));
            continue;
        }
        let created = match (&too_many, new_topic(&topic, request.validate_only)) {
            (Some(error), _) => Err(error.clone()),
            (None, Err(error)) => call.may_create(&topic.name).and(Err(error)),
            (None, Ok(new)) => call.create_topic(new, false).await,
        };
        response.topics.push(match created {
            Ok(created) => with_details(call, result, &created),
            Err(error) => fail(refused(&error)),
        });
    }
    response
}

fn new_topic(topic: &CreatableTopic, validate_only: bool) -> Result<NewTopic, ServeError> {
    const DEFAULT: i32 = -1;
    let mut settings = BTreeMap::new();
    for config in &topic.configs {
        let Some(value) = &config.value else {
            return Err(ServeError::Rejected(Rejection::InvalidConfig {
                key: config.name.to_string(),
                reason: "it has no value".to_owned(),
            }));
        };
        settings.insert(config.name.to_string(), value.to_string());
    }
    let assignments = assignments(&topic.assignments)?;
    let partitions = topic.num_partitions;
    let replication = i32::from(topic.replication_factor);
    if assignments.is_some() && (partitions != DEFAULT || replication != DEFAULT) {
        return Err(ServeError::InvalidRequest(
            "give either an assignment or the numbers of partitions and replicas, not both".to_owned(),
        ));
    }
    Ok(NewTopic {
        name: topic.name.to_string(),
        partitions: (partitions != DEFAULT).then_some(partitions),
        replication: (replication != DEFAULT).then_some(replication),
        assignments,
        configs: settings,
        validate_only,
    })
}

/// Returns the replicas of partitions 0, 1, …; none may be missing.
fn assignments(wire: &[CreatableReplicaAssignment]) -> Result<Option<Vec<Vec<BrokerId>>>, ServeError> {
    let mut by_number = BTreeMap::new();
    for assignment in wire {
        by_number.insert(assignment.partition_index, broker_ids(&assignment.broker_ids)?);
    }
    let consecutive = by_number.keys().copied().eq(0..wire.len() as i32);
    match (wire.is_empty(), consecutive) {
        (true, _) => Ok(None),
        (false, true) => Ok(Some(by_number.into_values().collect())),
        (false, false) => {
            let why = "the assignment must name partitions 0, 1, … once each".to_owned();
            Err(ServeError::Rejected(Rejection::InvalidReplicas(why)))
        }
    }
}

fn with_details(call: &Call, result: CreatableTopicResult, created: &CreatedTopic) -> CreatableTopicResult {
    if call.version < TELLS_CONFIGS {
        return result;
    }
    let settings = created.configs.iter().map(|value| {
        CreatableTopicConfigs::default()
            .with_name(text(value.key.name))
            .with_value(Some(text(&value.value)))
            .with_config_source(source_of(value))
    });
    let id = if call.version >= 7 { created.id.0 } else { Uuid::nil() };
    let result = result.with_topic_id(id);
    if !call.sees(DescribeConfigs, Resource::Topic(&result.name)) {
        return result.with_configs(None).with_topic_config_error_code(TopicAuthorizationFailed.code());
    }
    result
        .with_num_partitions(created.partitions)
        .with_replication_factor(i16::try_from(created.replication).unwrap_or(i16::MAX))
        .with_configs(Some(settings.collect()))
}

pub async fn delete_topics(call: &Call, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let by_name = request.topic_names.into_iter().map(|name| (Some(name.to_string()), Uuid::nil()));
    let by_state = request.topics.into_iter().map(|t| (t.name.map(|name| name.to_string()), t.topic_id));
    let wanted: Vec<(Option<String>, Uuid)> = by_name.chain(by_state).collect();
    let too_many = too_many(wanted.len());
    let mut response = DeleteTopicsResponse::default();
    for (name, id) in once(wanted, Clone::clone) {
        let deleted = match &too_many {
            Some(error) => Err(error.clone()),
            None if name.is_some() != id.is_nil() => {
                Err(ServeError::InvalidRequest("each topic needs either a name or an id".to_owned()))
            }
            None => call.delete_topic(topic_ref(name.as_deref().unwrap_or_default(), id)).await,
        };
        let result = DeletableTopicResult::default();
        response.responses.push(match deleted {
            Ok(topic) => {
                let id = if call.version >= 6 { topic.id.0 } else { Uuid::nil() };
                result.with_name(Some(topic_name(&topic.name))).with_topic_id(id)
            }
            Err(error) => {
                let (code, message) = match &error {
                    ServeError::UnknownPartition => (UnknownTopicId.code(), None),
                    // The message would reveal the name that belongs to the id.
                    ServeError::Denied { name, .. } if !id.is_nil() && !call.sees_topic(name) => {
                        (TopicAuthorizationFailed.code(), None)
                    }
                    error => refused(error),
                };
                let result = result.with_name(name.as_deref().map(topic_name)).with_topic_id(id);
                result.with_error_code(code).with_error_message(message.filter(|_| call.version >= 5))
            }
        });
    }
    response
}

pub async fn create_partitions(call: &Call, request: CreatePartitionsRequest) -> CreatePartitionsResponse {
    let repeated = repeated(request.topics.iter().map(|topic| &**topic.name));
    let too_many = too_many(request.topics.len());
    let mut response = CreatePartitionsResponse::default();
    for topic in once(request.topics, |topic| topic.name.clone()) {
        let (code, message) = if repeated.contains(&**topic.name) {
            twice("the topic")
        } else {
            let added = match &too_many {
                Some(error) => Err(error.clone()),
                None => add_partitions(call, &topic, request.validate_only).await,
            };
            added.err().map_or((NONE, None), |error| refused(&error))
        };
        response.results.push(
            CreatePartitionsTopicResult::default()
                .with_name(topic.name)
                .with_error_code(code)
                .with_error_message(message),
        );
    }
    response
}

async fn add_partitions(
    call: &Call,
    topic: &CreatePartitionsTopic,
    validate_only: bool,
) -> Result<(), ServeError> {
    let assignments = match &topic.assignments {
        None => None,
        Some(all) => Some(all.iter().map(|one| broker_ids(&one.broker_ids)).collect::<Result<_, _>>()?),
    };
    call.add_partitions(&topic.name, topic.count, assignments, validate_only).await
}
