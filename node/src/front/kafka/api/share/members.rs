//! ShareGroupHeartbeat and ShareGroupDescribe.

use super::{Status, group_status, status};
use crate::access::Resource;
use crate::error::ServeError;
use crate::front::kafka::api::{Node, node_of, operations, text, topic_name};
use crate::front::kafka::call::{Call, Refusal};
use crate::group::{Membership, ShareHeartbeat, share_assignment};
use kafka_protocol::error::ResponseError::{GroupIdNotFound, TopicAuthorizationFailed};
use kafka_protocol::messages::share_group_describe_response::{self as described, DescribedGroup, Member};
use kafka_protocol::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{
    ShareGroupDescribeRequest, ShareGroupDescribeResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_core::group::GroupPhase;
use strandline_core::group::consumer::JOIN_EPOCH;
use strandline_metadata::AclOperation::{Describe, Read};
use strandline_metadata::Image;
use strandline_metadata::share::{ShareGroup, ShareMember};

/// The name of Kafka's only assignor for share groups.
const ASSIGNOR: &str = "simple";

/// The state of a share group.
pub fn phase(group: &ShareGroup) -> GroupPhase {
    if group.members.is_empty() { GroupPhase::Empty } else { GroupPhase::Stable }
}

pub async fn heartbeat(
    call: &Call,
    request: &ShareGroupHeartbeatRequest,
) -> Result<ShareGroupHeartbeatResponse, Refusal> {
    let response = ShareGroupHeartbeatResponse::default()
        .with_member_id(Some(request.member_id.clone()))
        .with_member_epoch(request.member_epoch);
    Ok(match beat(call, request).await {
        Ok(None) => response,
        Ok(Some(Membership { needs_metadata: true, .. })) => return Err(Refusal::LeaderReturned),
        Ok(Some(Membership { epoch, heartbeat_interval_ms, assignment, .. })) => {
            let topics = assignment.by_topic().map(|(topic, numbers)| {
                let numbers = numbers.iter().map(|number| number.0).collect();
                TopicPartitions::default().with_topic_id(topic.0).with_partitions(numbers)
            });
            response
                .with_member_epoch(epoch.0)
                .with_heartbeat_interval_ms(heartbeat_interval_ms.cast_signed())
                .with_assignment(Some(Assignment::default().with_topic_partitions(topics.collect())))
        }
        Err(error) => {
            let (code, message) = group_status(&error);
            response.with_error_code(code).with_error_message(message)
        }
    })
}

/// The brokers that are out of service, and from which a member with the caller's client id and host holds
/// records. Metadata lists them, because librdkafka and franz-go drop the acknowledgements for a broker that
/// it has left out even once.
pub fn awaited_brokers(call: &Call, image: &Image) -> Vec<Node> {
    let mut origins = BTreeSet::new();
    if image.counted_brokers().any(|broker| broker.fenced) {
        for (id, group) in &image.share_groups {
            for (name, member) in &group.members {
                if member.client_id == call.client_id && member.client_host == call.connection.host {
                    origins.extend(image.inherited_locks(id, name).into_iter().map(|(_, node)| node));
                }
            }
        }
    }
    let awaited = image.counted_brokers().filter(|broker| broker.fenced && origins.contains(&broker.id));
    awaited.filter_map(|broker| node_of(call, image, broker)).collect()
}

async fn beat(call: &Call, request: &ShareGroupHeartbeatRequest) -> Result<Option<Membership>, ServeError> {
    call.may(Read, Resource::Group(&request.group_id))?;
    let topics = request.subscribed_topic_names.as_ref();
    topics.into_iter().flatten().try_for_each(|topic| call.may(Describe, Resource::Topic(topic)))?;
    call.service.queues_ready()?;
    if request.member_epoch == JOIN_EPOCH {
        call.service.groups.admit_group(&call.name(), &request.group_id)?;
        call.service.links.admit_worker(&call.context().image(), &request.group_id).await?;
    }
    let beat = ShareHeartbeat {
        group: Arc::from(request.group_id.as_str()),
        member: Arc::from(request.member_id.as_str()),
        epoch: request.member_epoch,
        client_id: call.client_id.clone(),
        client_host: call.connection.host.clone(),
        rack: request.rack_id.as_deref().map(Arc::from),
        topics: topics.map(|names| names.iter().map(|name| Arc::from(name.as_str())).collect()),
    };
    call.service.groups.share_members.heartbeat(&beat).await
}

/// Describes each group once. Every node can, because the image has it all.
pub async fn describe(call: &Call, request: ShareGroupDescribeRequest) -> ShareGroupDescribeResponse {
    let image = call.service.newest_image().await;
    let groups = BTreeSet::from_iter(request.group_ids).into_iter().map(|id| {
        let resource = Resource::Group(&id);
        let image = call.may(Describe, resource).and(image.clone()).map_err(|error| group_status(&error));
        let operations = operations(call, request.include_authorized_operations, resource);
        let group = match image.and_then(|image| described_group(call, &image, &id)) {
            Ok(group) => group.with_authorized_operations(operations),
            Err((code, message)) => {
                DescribedGroup::default().with_error_code(code).with_error_message(message)
            }
        };
        group.with_group_id(id)
    });
    ShareGroupDescribeResponse::default().with_groups(groups.collect())
}

fn described_group(call: &Call, image: &Image, id: &str) -> Result<DescribedGroup, Status> {
    let Some(group) = image.share_group(id) else {
        return Err(status(GroupIdNotFound, &format!("there is no share group {id}")));
    };
    let mut topics = group.members.values().flat_map(|member| &member.topics);
    if !topics.all(|name| call.sees(Describe, Resource::Topic(name))) {
        return Err(status(
            TopicAuthorizationFailed,
            "the group uses topics that the client may not describe",
        ));
    }
    let members = group
        .members
        .iter()
        .map(|(name, member)| described_member(image, id, member).with_member_id(text(name)));
    Ok(DescribedGroup::default()
        .with_group_state(text(phase(group).as_str()))
        .with_group_epoch(group.epoch.0)
        .with_assignment_epoch(group.epoch.0)
        .with_assignor_name(text(ASSIGNOR))
        .with_members(members.collect()))
}

fn described_member(image: &Image, group: &str, member: &ShareMember) -> Member {
    let assignment = share_assignment(image, group, member);
    let topics = assignment.by_topic().filter_map(|(id, numbers)| {
        let topic = described::TopicPartitions::default()
            .with_topic_id(id.0)
            .with_topic_name(topic_name(&image.topics.get(&id)?.name));
        Some(topic.with_partitions(numbers.iter().map(|number| number.0).collect()))
    });
    Member::default()
        .with_rack_id(member.rack.as_deref().map(text))
        .with_member_epoch(member.epoch.0)
        .with_client_id(text(&member.client_id))
        .with_client_host(text(&member.client_host))
        .with_subscribed_topic_names(member.topics.iter().map(|name| topic_name(name)).collect())
        .with_assignment(described::Assignment::default().with_topic_partitions(topics.collect()))
}
