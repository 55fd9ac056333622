//! DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets. Every node serves them.

use super::request::DescribeShareGroupOffsetsRequest;
use super::{Status, group_status};
use crate::access::Resource;
use crate::error::ServeError;
use crate::front::kafka::api::NONE;
use crate::front::kafka::api::fetch_response::Pieces;
use crate::front::kafka::api::repeats::{once, partitions_once};
use crate::front::kafka::call::Call;
use crate::front::kafka::codes::group_code;
use crate::front::kafka::encoded_response::EncodedResponse;
use crate::link::catalog::tags;
use crate::service::TopicRef;
use crate::service::share_admin::SharePartition;
use bytes::BufMut;
use kafka_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition as AlteredPartition,
    AlterShareGroupOffsetsResponseTopic as AlteredTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse,
};
use std::collections::BTreeMap;
use strandline_metadata::AclOperation::Describe;
use strandline_metadata::Rejection;
use strandline_record::{Offset, PartitionId, TopicId, TopicPartition};
use uuid::Uuid;

/// From this version on, a description has the lag (KIP-1226).
const LAG: i16 = 1;

/// Describes each group once. As in Kafka, a partition without progress has the offset -1 and no error, even
/// if it or the group does not exist.
pub async fn describe(call: &Call, request: DescribeShareGroupOffsetsRequest) -> EncodedResponse {
    let asked: BTreeMap<&str, _> =
        request.0.groups.iter().map(|group| (group.group_id.as_str(), group.topics.as_deref())).collect();
    let described = call.describe_share_groups(&asked.keys().copied().collect::<Vec<_>>()).await;
    let mut out = Pieces::flexible(call);
    out.structures(asked.into_iter().zip(described), |out, ((group, topics), described)| {
        let (topics, partitions, status) = match described {
            Ok(described) => (topics, described.partitions, Status::default()),
            Err(ServeError::Rejected(Rejection::UnknownGroup)) => (topics, Vec::new(), Status::default()),
            Err(error) => (None, Vec::new(), group_status(&error)),
        };
        out.text(Some(group));
        encode_topics(call, out, topics, &partitions);
        out.status(&status);
    });
    out.no_tags();
    out.finish()
}

/// Writes the partitions that are asked for, or else all with progress.
fn encode_topics(
    call: &Call,
    out: &mut Pieces,
    asked: Option<&[DescribeShareGroupOffsetsRequestTopic]>,
    partitions: &[SharePartition],
) {
    let mut known: BTreeMap<&str, BTreeMap<i32, &SharePartition>> = BTreeMap::new();
    for found in partitions {
        known.entry(&found.topic).or_default().insert(found.partition.partition.0, found);
    }
    let topics: Vec<(&str, Vec<i32>)> = match asked {
        Some(asked) => {
            partitions_once(asked.iter().map(|topic| (topic.topic_name.as_str(), topic.partitions.clone())))
        }
        None => {
            known.iter().map(|(name, partitions)| (*name, partitions.keys().copied().collect())).collect()
        }
    };
    let image = call.context().image();
    out.structures(topics, |out, (name, numbers)| {
        let code =
            call.may(Describe, Resource::Topic(name)).map_or_else(|error| group_code(&error), |()| NONE);
        let topic = image.topic_by_name(name).filter(|_| code == NONE);
        out.text(Some(name));
        out.open.put_slice(topic.map_or(Uuid::nil(), |topic| topic.id.0).as_bytes());
        out.structures(numbers, |out, number| {
            let found = known.get(name).and_then(|partitions| partitions.get(&number));
            out.open.put_i32(number);
            out.open.put_i64(found.map_or(-1, |found| found.start_offset.0));
            out.open.put_i32(found.map_or(-1, |found| found.leader_epoch.0));
            if call.version >= LAG {
                let status = found.and_then(|found| found.status.as_ref());
                out.open.put_i64(status.map_or(-1, |status| status.lag.cast_signed()));
            }
            out.status(&(code, None));
        });
    });
}

/// Sets start offsets, and creates a missing group. A link's request only raises them.
pub async fn alter(call: &Call, request: &AlterShareGroupOffsetsRequest) -> AlterShareGroupOffsetsResponse {
    let altered = async {
        let change = call.begin_share_reset(&request.group_id).await?;
        let mut offsets = BTreeMap::new();
        let mut topics = Vec::new();
        for topic in &request.topics {
            // Without messages, which would repeat a name of any length for each partition.
            let id = change.topic(TopicRef::Name(&topic.topic_name)).map_err(|error| group_code(&error));
            let mut altered = AlteredTopic::default().with_topic_name(topic.topic_name.clone());
            for partition in &topic.partitions {
                let number = partition.partition_index;
                let tp = id.and_then(|id| change.partition(id, number).map_err(|error| group_code(&error)));
                offsets.extend(tp.map(|tp| (tp, Offset(partition.start_offset))));
                let result = AlteredPartition::default().with_partition_index(number);
                altered.partitions.push(result.with_error_code(tp.err().unwrap_or(NONE)));
            }
            topics.push(altered.with_topic_id(id.map_or(Uuid::nil(), |id| id.0)));
        }
        if request.unknown_tagged_fields.contains_key(&tags::TAG) {
            let failures = change.raise(offsets).await?;
            add_failures(&mut topics, &failures);
        } else {
            change.reset(offsets.into_iter().collect()).await?;
        }
        Ok::<_, ServeError>(topics)
    };
    let ((code, message), topics) = split(altered.await);
    let response = AlterShareGroupOffsetsResponse::default();
    response.with_error_code(code).with_error_message(message).with_responses(topics)
}

fn add_failures(topics: &mut [AlteredTopic], failures: &BTreeMap<TopicPartition, ServeError>) {
    for topic in topics {
        for result in &mut topic.partitions {
            let tp = TopicPartition {
                topic: TopicId(topic.topic_id),
                partition: PartitionId(result.partition_index),
            };
            if let Some(error) = failures.get(&tp) {
                result.error_code = group_code(error);
            }
        }
    }
}

/// Removes the progress in whole topics.
pub async fn delete(
    call: &Call,
    request: &DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let deleted = async {
        let change = call.begin_share_deletion(&request.group_id).await?;
        let mut ids = Vec::new();
        let mut topics = Vec::new();
        for topic in once(request.topics.clone(), |topic| topic.topic_name.clone()) {
            let ((code, message), id) = split(change.topic(TopicRef::Name(&topic.topic_name)).map(Some));
            ids.extend(id);
            let deleted = DeleteShareGroupOffsetsResponseTopic::default()
                .with_topic_name(topic.topic_name.clone())
                .with_topic_id(id.map_or(Uuid::nil(), |id| id.0));
            topics.push(deleted.with_error_code(code).with_error_message(message));
        }
        change.delete(ids).await.map(|()| topics)
    };
    let ((code, message), topics) = split(deleted.await);
    let response = DeleteShareGroupOffsetsResponse::default();
    response.with_error_code(code).with_error_message(message).with_responses(topics)
}

fn split<T: Default>(result: Result<T, ServeError>) -> (Status, T) {
    result.map_or_else(|error| (group_status(&error), T::default()), |value| (Status::default(), value))
}
