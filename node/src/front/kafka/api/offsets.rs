//! ListOffsets, OffsetForLeaderEpoch, DeleteRecords.
//!
//! Every sender is treated as a consumer. Followers use another protocol, and many programs leave the replica id at 0.

use super::fetch::isolation_of;
use super::repeats::merged;
use super::{Code, NONE, epoch_of};
use crate::error::ServeError;
use crate::front::kafka::call::Call;
use crate::front::kafka::codes::code;
use crate::link::pull::rewind::{CONFIRM_TAG, confirm};
use crate::service::{Replicas, TopicRef};
use futures::{StreamExt, stream};
use kafka_protocol::error::ResponseError::{
    InvalidRequest, LeaderNotAvailable, PolicyViolation, UnsupportedVersion,
};
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{
    DeleteRecordsRequest, DeleteRecordsResponse, ListOffsetsRequest, ListOffsetsResponse,
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
};
use strandline_limits::RepeatLimit;
use strandline_metadata::AclOperation::{Delete, Describe};
use strandline_metadata::configs;
use strandline_record::{Isolation, Offset};

/// The lowest special timestamp that is known.
const LATEST_TIERED: i64 = -5;

pub async fn list_offsets(call: &Call, request: ListOffsetsRequest) -> ListOffsetsResponse {
    // The other cluster of a link asks with this field before it cuts its copy.
    let tag = request.unknown_tagged_fields.get(&CONFIRM_TAG);
    let mut newest = None;
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut named = RepeatLimit::default();
    for topic in request.topics.into_iter().filter(|topic| !topic.partitions.is_empty()) {
        let replicas = call.replicas(Describe, TopicRef::Name(&topic.name));
        let tag = tag.filter(|_| replicas.is_ok());
        if tag.is_some() && newest.is_none() {
            newest = Some(Box::pin(call.service.newest_image()).await);
        }
        let replicas = &replicas;
        let name = &topic.name;
        let newest = newest.as_ref();
        let all = &topic.partitions;
        let isolation = isolation_of(request.isolation_level);
        let is_surplus: &Vec<bool> = &all
            .iter()
            .map(|asked| replicas.is_ok() && named.count((asked.partition_index, name.clone())).is_err())
            .collect();
        let look_up = |index: usize| async move {
            let asked = &all[index];
            let refusal = match tag.zip(newest) {
                _ if is_surplus[index] => Some(InvalidRequest.code()),
                None => None,
                Some((_, Err(error))) => Some(code(error)),
                Some((tag, Ok(image))) => {
                    let number = asked.partition_index;
                    let epoch = asked.current_leader_epoch;
                    confirm(image, tag, name, number, epoch).err().map(|error| error.code())
                }
            };
            match refusal {
                Some(code) => unknown_offset(asked).with_error_code(code),
                None => list_offset(call, replicas, asked, isolation).await,
            }
        };
        let lookups = stream::iter(0..all.len()).map(look_up);
        let partitions = lookups.buffered(call.service.lookups_at_once()).collect().await;
        topics.push(ListOffsetsTopicResponse::default().with_name(topic.name).with_partitions(partitions));
    }
    ListOffsetsResponse::default().with_topics(topics)
}

fn unknown_offset(asked: &ListOffsetsPartition) -> ListOffsetsPartitionResponse {
    ListOffsetsPartitionResponse::default()
        .with_partition_index(asked.partition_index)
        .with_timestamp(-1)
        .with_offset(-1)
        .with_leader_epoch(-1)
}

async fn list_offset(
    call: &Call,
    replicas: &Result<Replicas<'_>, ServeError>,
    asked: &ListOffsetsPartition,
    isolation: Isolation,
) -> ListOffsetsPartitionResponse {
    let blank = unknown_offset(asked);
    let timestamp = asked.timestamp;
    if timestamp < LATEST_TIERED && !matches!(replicas, Err(ServeError::Denied { .. })) {
        return blank.with_error_code(UnsupportedVersion.code());
    }
    let replicas = match replicas {
        Ok(replicas) => replicas,
        Err(error) => return blank.with_error_code(code(error)),
    };
    // Epochs begin at 1 here and at 0 in Kafka, which therefore serves a sender that has left the field at 0.
    let epoch = epoch_of(asked.current_leader_epoch).filter(|epoch| epoch.0 > 0);
    match replicas.list_offset(asked.partition_index, timestamp, epoch, isolation).await {
        Ok(found) => {
            let epoch_at = |offset| found.partition.epoch_at(offset).unwrap_or(found.leader_epoch).0;
            blank
                .with_offset(found.offset.map_or(-1, Offset::get))
                .with_timestamp(found.timestamp_ms)
                .with_leader_epoch(found.offset.filter(|_| call.version >= 4).map_or(-1, epoch_at))
        }
        Err(error) => blank.with_error_code(list_offsets_code(&error, call.version)),
    }
}

/// Returns the error code. Before version 5, clients do not know OFFSET_NOT_AVAILABLE and would treat it as a
/// failure.
fn list_offsets_code(error: &ServeError, version: i16) -> Code {
    match error {
        ServeError::OffsetNotAvailable if version < 5 => LeaderNotAvailable.code(),
        error => code(error),
    }
}

/// Returns the end offset of a leader epoch (KIP-320), with which a consumer notices that the log was
/// truncated below its position.
pub fn offset_for_leader_epoch(
    call: &Call,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let topics = request.topics.into_iter().map(|topic| {
        let replicas = call.replicas(Describe, TopicRef::Name(&topic.topic)).map_err(|error| code(&error));
        let partitions = topic.partitions.iter().map(|asked| {
            let blank = EpochEndOffset::default()
                .with_partition(asked.partition)
                .with_leader_epoch(-1)
                .with_end_offset(-1);
            let replicas = match replicas {
                Ok(replicas) => replicas,
                Err(code) => return blank.with_error_code(code),
            };
            let end = replicas.get(asked.partition).and_then(|partition| {
                let epoch = strandline_record::LeaderEpoch(asked.leader_epoch);
                partition.end_of_epoch(epoch, epoch_of(asked.current_leader_epoch))
            });
            match end {
                Ok(Some((epoch, end))) => {
                    blank.with_error_code(NONE).with_leader_epoch(epoch.0).with_end_offset(end.0)
                }
                Ok(None) => blank.with_error_code(NONE),
                Err(error) => blank.with_error_code(code(&error)),
            }
        });
        let partitions = partitions.collect();
        OffsetForLeaderTopicResult::default().with_topic(topic.topic).with_partitions(partitions)
    });
    OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
}

pub async fn delete_records(call: &Call, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let image = call.context().image();
    let mut topics = Vec::with_capacity(request.topics.len());
    let wanted = merged(
        request.topics,
        |topic| topic.name.clone(),
        |first, later| first.partitions.extend(later.partitions),
    );
    for topic in wanted.into_iter().filter(|topic| !topic.partitions.is_empty()) {
        // Topics with compaction only hold state, such as schemas, whose beginning must not be deleted by
        // accident. gRPC allows it, because restoring a backup needs it.
        let is_kept = image.topic_by_name(&topic.name).is_some_and(|topic| {
            configs::effective(&topic.configs, configs::CLEANUP_POLICY) == Some("compact")
        });
        let replicas = match call.replicas(Delete, TopicRef::Name(&topic.name)) {
            Ok(_) if is_kept => Err(PolicyViolation.code()),
            found => found.map_err(|error| code(&error)),
        };
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        // As in Kafka, only the last offset for a partition counts.
        for asked in &merged(topic.partitions, |asked| asked.partition_index, |first, later| *first = later) {
            let result = DeleteRecordsPartitionResult::default()
                .with_partition_index(asked.partition_index)
                .with_low_watermark(-1);
            let deleted = async {
                replicas?
                    .delete_records(asked.partition_index, asked.offset)
                    .await
                    .map_err(|error| code(&error))
            };
            partitions.push(match deleted.await {
                Ok(log_start) => result.with_low_watermark(log_start.0).with_error_code(NONE),
                Err(code) => result.with_error_code(code),
            });
        }
        topics.push(DeleteRecordsTopicResult::default().with_name(topic.name).with_partitions(partitions));
    }
    DeleteRecordsResponse::default().with_topics(topics)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kafka_protocol::error::ResponseError::OffsetNotAvailable;

    #[test]
    fn clients_get_a_code_for_unavailable_offsets_that_their_version_knows() {
        let told = |version| list_offsets_code(&ServeError::OffsetNotAvailable, version);
        assert_eq!([4, 5].map(told), [LeaderNotAvailable.code(), OffsetNotAvailable.code()]);
    }
}
