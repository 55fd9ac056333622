//! ConsumerGroupHeartbeat and ConsumerGroupDescribe, for groups of the consumer protocol (KIP-848).

use super::repeats::bounded_names;
use super::{NO_OPERATIONS, NONE, operations, text, topic_name};
use crate::access::Resource;
use crate::error::ServeError;
use crate::front::kafka::call::Call;
use crate::front::kafka::codes::group_code;
use kafka_protocol::error::ResponseError::{GroupIdNotFound, InvalidGroupId, TopicAuthorizationFailed};
use kafka_protocol::messages::consumer_group_describe_response::{
    Assignment as DescribedAssignment, DescribedGroup, Member, TopicPartitions as DescribedPartitions,
};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions as Owned;
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, GroupId,
};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;
use strandline_core::group::GroupPhase;
use strandline_core::group::consumer::{
    ConsumerGroupDescription, ConsumerGroupLimits, HeartbeatRequest, JOIN_EPOCH, LEAVE_TEMPORARILY_EPOCH,
    matching,
};
use strandline_metadata::AclOperation::{Describe, Read};
use strandline_metadata::{ConsumerMember, Image, Partitions};
use strandline_record::{PartitionId, TopicId, TopicPartition};

/// Up to this version, the broker may choose the id of a new member.
const MAY_HAVE_NO_ID: i16 = 0;
/// From this version on, a description names the protocol of each member.
const MEMBER_TYPE: i16 = 1;
/// Types of members.
const CLASSIC: i8 = 0;
const CONSUMER: i8 = 1;

fn shared(text: &Option<StrBytes>) -> Option<Arc<str>> {
    text.as_ref().map(|text| Arc::from(&**text))
}

fn partitions(owned: &[Owned]) -> Partitions {
    let of = |topic: &Owned| {
        let id = TopicId(topic.topic_id);
        topic
            .partitions
            .iter()
            .map(move |n| TopicPartition { topic: id, partition: PartitionId(*n) })
            .collect::<Vec<_>>()
    };
    owned.iter().flat_map(of).collect()
}

pub async fn heartbeat(
    call: &Call,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let mut member_id: Arc<str> = Arc::from(&*request.member_id);
    if member_id.is_empty() && request.member_epoch == JOIN_EPOCH && call.version <= MAY_HAVE_NO_ID {
        member_id = call.context().fresh_uuid().to_string().into();
    }
    let refused = |code, message: &str| {
        ConsumerGroupHeartbeatResponse::default()
            .with_error_code(code)
            .with_error_message(Some(text(message)))
            .with_member_epoch(request.member_epoch)
    };
    if request.group_id.is_empty() {
        return refused(InvalidGroupId.code(), "a group id must not be empty");
    }
    let subscribed = request.subscribed_topic_names.iter().flatten();
    let mut allowed = call.may(Read, Resource::Group(&request.group_id));
    for topic in subscribed {
        allowed = allowed.and_then(|()| call.may(Describe, Resource::Topic(topic)));
    }
    if allowed.is_ok() && request.member_epoch == JOIN_EPOCH {
        allowed = call.admit_member(&request.group_id).await;
    } else if allowed.is_ok() && request.member_epoch > JOIN_EPOCH {
        call.service.links.note_heartbeat(&request.group_id);
    }
    if let Err(error) = allowed {
        return refused(group_code(&error), &error.to_string());
    }
    let mut beat = HeartbeatRequest {
        member_id,
        epoch: request.member_epoch,
        instance_id: shared(&request.instance_id),
        rack: shared(&request.rack_id),
        client_id: call.client_id.clone(),
        client_host: call.connection.host.clone(),
        rebalance_timeout_ms: u32::try_from(request.rebalance_timeout_ms).ok(),
        topics: request
            .subscribed_topic_names
            .as_ref()
            .map(|names| names.iter().map(|name| Arc::from(&***name)).collect()),
        regex: shared(&request.subscribed_topic_regex),
        assignor: shared(&request.server_assignor),
        is_classic: false,
        owned: request.topic_partitions.as_deref().map(partitions),
    };
    hide_topics(call, &mut beat);
    match call.service.groups.consumer_heartbeat(&request.group_id, beat).await {
        Ok(response) => ConsumerGroupHeartbeatResponse::default()
            .with_error_code(NONE)
            .with_member_id(Some(text(&response.member_id)))
            .with_member_epoch(response.epoch)
            .with_heartbeat_interval_ms(i32::try_from(response.heartbeat_interval_ms).unwrap_or(i32::MAX))
            .with_assignment(response.assignment.map(|assigned| {
                let topics = assigned.by_topic().map(|(topic, of)| {
                    TopicPartitions::default()
                        .with_topic_id(topic.0)
                        .with_partitions(of.iter().map(|p| p.0).collect())
                });
                Assignment::default().with_topic_partitions(topics.collect())
            })),
        Err(error) => refused(group_code(&error), &error.to_string()),
    }
}

/// Restricts a regular expression to topics that the client may describe. The coordinator does not know the
/// client's permissions, so an expression that matches other topics too is replaced by the names of the permitted
/// ones.
fn hide_topics(call: &Call, beat: &mut HeartbeatRequest) {
    let longest = ConsumerGroupLimits::default().max_regex_bytes;
    let Some(pattern) = beat.regex.as_deref().filter(|p| !p.is_empty() && p.len() <= longest) else { return };
    let sees = |name: &Arc<str>| call.sees(Describe, Resource::Topic(name));
    let image = call.context().image();
    if image.topic_ids.iter().all(|(name, _)| sees(name)) {
        return;
    }
    // Clients send names and expression together. Without names, those that replaced an earlier expression
    // must go.
    let names = beat.topics.get_or_insert_default();
    let matches = matching(pattern, &image);
    let visible: Vec<_> = matches.iter().filter(|(name, _)| sees(name)).collect();
    if visible.len() < matches.len() {
        names.extend(visible.into_iter().map(|(name, _)| (*name).clone()));
        beat.regex = Some("".into());
    }
}

pub async fn describe(call: &Call, request: ConsumerGroupDescribeRequest) -> ConsumerGroupDescribeResponse {
    let current = call.context().metadata.linearize().await;
    let image = call.context().image();
    let asked = request.include_authorized_operations;
    let groups = bounded_names(request.group_ids).into_iter().map(|group| {
        let allowed = current.clone().and_then(|()| call.may(Describe, Resource::Group(&group)));
        let described = allowed.and_then(|()| call.service.groups.describe_consumers(&group));
        match described {
            Ok(Some(description)) if !sees_topics(call, &image, &description) => {
                let why = "the group uses topics that the client may not describe";
                not_described(group, TopicAuthorizationFailed.code(), why)
            }
            Ok(Some(description)) => {
                let operations = operations(call, asked, Resource::Group(&group));
                described_group(call, &image, group, description).with_authorized_operations(operations)
            }
            Ok(None) => {
                // Kafka's tools show this message if the request for classic groups finds nothing either.
                let name = image.intern_group_id(&group);
                let message =
                    if image.groups.contains_key(&name) || image.group_offsets(&name).next().is_some() {
                        format!("group {name} does not use the consumer protocol")
                    } else {
                        format!("group {name} does not exist")
                    };
                not_described(group, GroupIdNotFound.code(), &message)
            }
            Err(error) => not_described_for(group, &error),
        }
    });
    ConsumerGroupDescribeResponse::default().with_groups(groups.collect())
}

/// Whether the client may describe every topic that members subscribe to or have partitions of.
fn sees_topics(call: &Call, image: &Image, description: &ConsumerGroupDescription) -> bool {
    let sees = |name: &str| call.sees(Describe, Resource::Topic(name));
    description.members.iter().all(|(_, member)| {
        let partitions = member.assigned.by_topic().chain(member.target.by_topic());
        let mut assigned = partitions.filter_map(|(id, _)| image.topics.get(&id));
        member.topics.iter().all(|name| sees(name)) && assigned.all(|topic| sees(&topic.name))
    })
}

fn not_described_for(group: GroupId, error: &ServeError) -> DescribedGroup {
    not_described(group, group_code(error), &error.to_string())
}

fn not_described(group: GroupId, code: i16, message: &str) -> DescribedGroup {
    DescribedGroup::default()
        .with_group_id(group)
        .with_error_code(code)
        .with_error_message(Some(text(message)))
        .with_group_state(text(GroupPhase::Dead.as_str()))
        .with_authorized_operations(NO_OPERATIONS)
}

fn described_group(
    call: &Call,
    image: &Image,
    group: GroupId,
    description: ConsumerGroupDescription,
) -> DescribedGroup {
    let members = description.members.iter().map(|(id, member)| described_member(call, image, id, member));
    DescribedGroup::default()
        .with_error_code(NONE)
        .with_group_id(group)
        .with_group_state(text(description.phase.as_str()))
        .with_group_epoch(description.epoch.0)
        .with_assignment_epoch(description.target_epoch.0)
        .with_assignor_name(text(description.assignor.name()))
        .with_members(members.collect())
}

fn described_member(call: &Call, image: &Image, id: &str, member: &ConsumerMember) -> Member {
    let described = Member::default()
        .with_member_id(text(id))
        .with_instance_id(member.instance_id.as_deref().map(text))
        .with_rack_id(member.rack.as_deref().map(text))
        .with_member_epoch(if member.away { LEAVE_TEMPORARILY_EPOCH } else { member.epoch.0 })
        .with_client_id(text(&member.client_id))
        .with_client_host(text(&member.client_host))
        .with_subscribed_topic_names(member.topics.iter().map(|name| topic_name(name)).collect())
        .with_subscribed_topic_regex(member.regex.as_deref().map(text))
        .with_assignment(described_partitions(image, &member.assigned))
        .with_target_assignment(described_partitions(image, &member.target));
    let member_type = if member.is_classic() { CLASSIC } else { CONSUMER };
    if call.version >= MEMBER_TYPE { described.with_member_type(member_type) } else { described }
}

/// Describes partitions. Those of deleted topics have no name and are omitted.
fn described_partitions(image: &Image, partitions: &Partitions) -> DescribedAssignment {
    let topics = partitions.by_topic().filter_map(|(id, of)| {
        let topic = image.topics.get(&id)?;
        Some(
            DescribedPartitions::default()
                .with_topic_id(id.0)
                .with_topic_name(topic_name(&topic.name))
                .with_partitions(of.iter().map(|p| p.0).collect()),
        )
    });
    DescribedAssignment::default().with_topic_partitions(topics.collect())
}
