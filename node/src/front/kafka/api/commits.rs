//! OffsetCommit, OffsetFetch, OffsetDelete. Committed offsets are part of the cluster's metadata, so both
//! protocols and all brokers see the same ones.

use super::repeats::{bounded, bounded_partitions, widen};
use super::{Code, NONE, epoch_of, partition_of, text, topic_name};
use crate::access::Resource;
use crate::error::ServeError;
use crate::front::kafka::call::Call;
use crate::front::kafka::codes::{code, group_code};
use crate::front::kafka::late_requests::Committer;
use crate::service::{OffsetChange, OffsetToCommit, TopicRef};
use kafka_protocol::error::ResponseError::{
    GroupIdNotFound, GroupSubscribedToTopic, IllegalGeneration, InvalidGroupId, InvalidRequest,
    OffsetMetadataTooLarge, UnstableOffsetCommit,
};
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{
    GroupId, OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    OffsetFetchRequest, OffsetFetchResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_core::group::GroupError;
use strandline_metadata::AclOperation::Describe;
use strandline_metadata::version::NEGATIVE_COMMITS_SINCE;
use strandline_metadata::{CommittedOffset, Image, Rejection, Subscription, subscription};
use strandline_record::{LeaderEpoch, TopicId};

/// Kafka's `offset.metadata.max.bytes`.
const MAX_METADATA: usize = 4096;
/// From this version on, a commit may be refused because the group does not exist.
const NAMES_MISSING_GROUP: i16 = 9;
/// From this version on, a request may name several groups.
const SEVERAL_GROUPS: i16 = 8;

fn no_group() -> ServeError {
    ServeError::Rejected(Rejection::InvalidName("a group id must not be empty".to_owned()))
}

/// A partition of a commit, with an error code if it was refused.
type CheckedPartition = (i32, Option<Code>);

/// A partition of OffsetCommit or TxnOffsetCommit.
#[derive(Clone, Copy)]
pub struct OffsetInRequest<'a> {
    pub partition: i32,
    pub offset: i64,
    pub leader_epoch: i32,
    pub metadata: Option<&'a str>,
}

/// Checks one offset of a topic, which is either allowed or has an error code.
pub fn check_offset<'a>(
    topic: Result<(&OffsetChange<'_>, TopicId), Code>,
    offset: OffsetInRequest<'a>,
) -> Result<OffsetToCommit<'a>, Code> {
    let (change, topic) = topic?;
    let tp = change.partition(topic, offset.partition).map_err(|error| code(&error))?;
    let metadata = offset.metadata.unwrap_or_default();
    if metadata.len() > MAX_METADATA {
        return Err(OffsetMetadataTooLarge.code());
    }
    // Nodes of earlier releases reject the whole commit.
    if offset.offset < 0 && change.image.metadata_version < NEGATIVE_COMMITS_SINCE {
        return Err(InvalidRequest.code());
    }
    Ok((tp, offset.offset, epoch_of(offset.leader_epoch), metadata))
}

pub async fn commit(call: &Call, request: OffsetCommitRequest) -> OffsetCommitResponse {
    let change = call.begin_commit(&request.group_id);
    let image = call.context().image();
    let mut known = Vec::new();
    let mut checked: Vec<(TopicName, Vec<CheckedPartition>)> = Vec::new();
    for topic in request.topics.iter().filter(|topic| !topic.partitions.is_empty()) {
        // Once for each topic, and as a code, because the error holds a name of any length.
        let allowed = change.as_ref().map_err(code).and_then(|change| {
            Ok((change, change.topic(TopicRef::Name(&topic.name)).map_err(|error| code(&error))?))
        });
        let partitions = topic.partitions.iter().map(|partition| {
            let offset = OffsetInRequest {
                partition: partition.partition_index,
                offset: partition.committed_offset,
                leader_epoch: partition.committed_leader_epoch,
                metadata: partition.committed_metadata.as_deref(),
            };
            (partition.partition_index, check_offset(allowed, offset).map(|offset| known.push(offset)).err())
        });
        checked.push((topic.name.clone(), partitions.collect()));
    }
    let member = &*request.member_id;
    let instance = request.group_instance_id.as_deref();
    let is_late = || {
        !member.is_empty()
            && call.front.late_commits.is_late(
                &request.group_id,
                Committer::Member(member),
                call.connection.number,
            )
    };
    let committed = match &change {
        // Each partition has the error already.
        Err(_) => Ok(()),
        Ok(_) if request.group_id.is_empty() => Err(no_group()),
        // The client no longer waits for this response.
        Ok(_) if is_late() => Err(ServeError::NotCoordinator(None)),
        Ok(change) => {
            change.commit(member, instance, request.generation_id_or_member_epoch, None, known).await
        }
    };
    // Kafka's codes for a member of a group that does not exist.
    let group: Arc<str> = Arc::from(&**request.group_id);
    let is_known = image.groups.get(&group).is_some()
        || image.consumer_groups.get(&group).is_some()
        || image.group_offsets(&group).next().is_some();
    let rest = committed.err().map_or(NONE, |error| match error {
        ServeError::Group(GroupError::UnknownMemberId) if !is_known => match call.version {
            ..NAMES_MISSING_GROUP => IllegalGeneration.code(),
            _ => GroupIdNotFound.code(),
        },
        error => group_code(&error),
    });
    let topics = checked.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().map(|(number, refused)| {
            OffsetCommitResponsePartition::default()
                .with_partition_index(number)
                .with_error_code(refused.unwrap_or(rest))
        });
        OffsetCommitResponseTopic::default().with_name(name).with_partitions(partitions.collect())
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

/// The committed offset of a partition, if any, or an error code.
type OffsetLookup = Result<Option<CommittedOffset>, Code>;
/// Topic name → partition → result.
type OffsetsByTopic = Vec<(String, Vec<(i32, OffsetLookup)>)>;

/// `wanted` holds names and partitions; `None` stands for all partitions of the group. With `require_stable`, a
/// partition for which an open transaction holds an offset gets an error, and the client asks again (KIP-447).
async fn committed(
    call: &Call,
    group: &str,
    wanted: Option<Vec<(String, Vec<i32>)>>,
    require_stable: bool,
    newest: &mut Option<Arc<Image>>,
) -> Result<OffsetsByTopic, ServeError> {
    let (image, all) = call.committed_offsets(group, newest).await?;
    let unstable = if require_stable { call.unstable_offsets(&image, group) } else { BTreeSet::new() };
    let find = |tp| {
        if unstable.contains(&tp) { Err(UnstableOffsetCommit.code()) } else { Ok(all.get(&tp).cloned()) }
    };
    let Some(wanted) = wanted else {
        if group.is_empty() {
            return Err(no_group());
        }
        let mut by_topic: BTreeMap<String, Vec<(i32, OffsetLookup)>> = BTreeMap::new();
        for tp in all.keys().chain(unstable.iter().filter(|tp| !all.contains_key(tp))) {
            if let Some(topic) = image.topics.get(&tp.topic) {
                by_topic.entry(topic.name.to_string()).or_default().push((tp.partition.0, find(*tp)));
            }
        }
        return Ok(by_topic.into_iter().collect());
    };
    let fetched = bounded_partitions(wanted).into_iter().map(|(name, partitions)| {
        let find = |number| partition_of(&image, &name, number).map_or(Ok(None), find);
        let offsets = partitions.into_iter().map(|number| (number, find(number))).collect();
        (name, offsets)
    });
    Ok(fetched.collect())
}

/// Returns offset, leader epoch, metadata and error code in wire format. `code` is that of the topic.
fn wire(found: &OffsetLookup, code: Code) -> (i64, i32, String, Code) {
    match found {
        Ok(Some(committed)) => (
            committed.offset.0,
            committed.leader_epoch.map_or(-1, LeaderEpoch::get),
            committed.metadata.as_deref().unwrap_or_default().to_owned(),
            code,
        ),
        Err(own) if code == NONE => (-1, -1, String::new(), *own),
        _ => (-1, -1, String::new(), code),
    }
}

pub async fn fetch(call: &Call, request: OffsetFetchRequest) -> OffsetFetchResponse {
    let mut newest = None;
    if call.version >= SEVERAL_GROUPS {
        let mut response = OffsetFetchResponse::default();
        let groups = bounded(
            request.groups,
            |group| group.group_id.clone(),
            |first, later| widen(&mut first.topics, later.topics),
        );
        for group in groups {
            let wanted = group.topics.map(|topics| {
                topics.into_iter().map(|t| (t.name.to_string(), t.partition_indexes)).collect()
            });
            // Administrators and older clients name no member.
            let asks = (group.member_id.is_some() || group.member_epoch >= 0)
                .then(|| (group.member_id.unwrap_or_default(), group.member_epoch));
            response.groups.push(
                of_group(call, group.group_id, wanted, asks, request.require_stable, &mut newest).await,
            );
        }
        return response;
    }
    let wanted: Option<Vec<(String, Vec<i32>)>> = request
        .topics
        .map(|topics| topics.into_iter().map(|t| (t.name.to_string(), t.partition_indexes)).collect());
    let asked = wanted.clone();
    match committed(call, &request.group_id, wanted, request.require_stable, &mut newest).await {
        Ok(fetched) => OffsetFetchResponse::default().with_topics(single(call, fetched, NONE)),
        // Version 1 can report an error only per partition.
        Err(error) if call.version < 2 => {
            let blank = asked.unwrap_or_default().into_iter();
            let blank = blank.map(|(name, all)| (name, all.into_iter().map(|n| (n, Ok(None))).collect()));
            OffsetFetchResponse::default().with_topics(single(call, blank.collect(), group_code(&error)))
        }
        Err(error) => OffsetFetchResponse::default().with_error_code(group_code(&error)),
    }
}

/// Error code of a topic in the response to OffsetFetch.
fn authorization_code(call: &Call, topic: &str) -> Code {
    call.may(Describe, Resource::Topic(topic)).err().map_or(NONE, |error| code(&error))
}

fn single(call: &Call, fetched: OffsetsByTopic, code: i16) -> Vec<OffsetFetchResponseTopic> {
    let topics = fetched.into_iter().map(|(name, partitions)| {
        let code = if code == NONE { authorization_code(call, &name) } else { code };
        let partitions = partitions.iter().map(|(number, found)| {
            let (offset, epoch, metadata, code) = wire(found, code);
            OffsetFetchResponsePartition::default()
                .with_partition_index(*number)
                .with_committed_offset(offset)
                .with_committed_leader_epoch(if call.version >= 5 { epoch } else { -1 })
                .with_metadata(Some(text(&metadata)))
                .with_error_code(code)
        });
        OffsetFetchResponseTopic::default().with_name(topic_name(&name)).with_partitions(partitions.collect())
    });
    topics.collect()
}

async fn of_group(
    call: &Call,
    group: GroupId,
    wanted: Option<Vec<(String, Vec<i32>)>>,
    asks: Option<(StrBytes, i32)>,
    require_stable: bool,
    newest: &mut Option<Arc<Image>>,
) -> OffsetFetchResponseGroup {
    let fetched = committed(call, &group, wanted, require_stable, newest).await.and_then(|fetched| {
        if let Some((member, epoch)) = &asks {
            call.service.groups.fetch_check(&group, member, *epoch)?;
        }
        Ok(fetched)
    });
    let response = OffsetFetchResponseGroup::default().with_group_id(group);
    match fetched {
        Ok(fetched) => {
            let topics = fetched.into_iter().map(|(name, partitions)| {
                let code = authorization_code(call, &name);
                let partitions = partitions.iter().map(|(number, found)| {
                    let (offset, epoch, metadata, code) = wire(found, code);
                    OffsetFetchResponsePartitions::default()
                        .with_error_code(code)
                        .with_partition_index(*number)
                        .with_committed_offset(offset)
                        .with_committed_leader_epoch(epoch)
                        .with_metadata(Some(text(&metadata)))
                });
                OffsetFetchResponseTopics::default()
                    .with_name(topic_name(&name))
                    .with_partitions(partitions.collect())
            });
            response.with_topics(topics.collect())
        }
        Err(error) => response.with_error_code(group_code(&error)),
    }
}

pub async fn delete(call: &Call, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    if request.group_id.is_empty() {
        return OffsetDeleteResponse::default().with_error_code(InvalidGroupId.code());
    }
    let group: &str = &request.group_id;
    let change = match call.begin_offset_deletion(group).await {
        Ok(change) => change,
        Err(error) => return OffsetDeleteResponse::default().with_error_code(group_code(&error)),
    };
    let image = &change.image;
    let subscription = subscription(image, &group.into());
    // As in Kafka, consumers with an unknown subscription count as subscribed to every topic.
    let are_consumers = image.groups.get(group).is_some_and(|group| &*group.protocol_type == "consumer");
    let is_subscribed = |topic| match &subscription {
        Subscription::NoMembers => false,
        Subscription::Topics(topics) => topics.contains(&topic),
        Subscription::Unknown => are_consumers,
    };
    let mut known = Vec::new();
    let mut topics = Vec::new();
    for topic in request.topics.into_iter().filter(|topic| !topic.partitions.is_empty()) {
        let allowed = change.topic(TopicRef::Name(&topic.name)).map_err(|error| code(&error));
        let partitions = topic.partitions.iter().map(|partition| {
            let found = allowed
                .and_then(|id| change.partition(id, partition.partition_index).map_err(|error| code(&error)));
            let refused = match found {
                Ok(tp) if is_subscribed(tp.topic) => GroupSubscribedToTopic.code(),
                Ok(tp) => {
                    known.push(tp);
                    NONE
                }
                Err(code) => code,
            };
            OffsetDeleteResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(refused)
        });
        let partitions = partitions.collect();
        topics.push(OffsetDeleteResponseTopic::default().with_name(topic.name).with_partitions(partitions));
    }
    match change.delete(known).await {
        Ok(()) => OffsetDeleteResponse::default().with_topics(topics),
        Err(error) => OffsetDeleteResponse::default().with_error_code(group_code(&error)),
    }
}
