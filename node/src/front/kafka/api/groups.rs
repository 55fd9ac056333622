//! Consumer groups of the classic protocol, and requests that apply to both protocols. gRPC uses the same
//! coordinator. Subscriptions and assignments, which members exchange, are passed on unchanged: the SDK
//! writes Kafka's own format, so Kafka clients and SDK clients can share a group.

use super::repeats::{bounded_names, once};
use super::{NO_OPERATIONS, NONE, Node, node_of, operations, share, text};
use crate::access::Resource;
use crate::error::ServeError;
use crate::front::kafka::call::Call;
use crate::front::kafka::codes::group_code;
use bytes::Bytes;
use futures::StreamExt;
use kafka_protocol::error::ResponseError::{
    CoordinatorNotAvailable, GroupIdNotFound, InconsistentGroupProtocol, InvalidGroupId, InvalidRequest,
};
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{
    BrokerId, DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    FindCoordinatorRequest, FindCoordinatorResponse, GroupId, HeartbeatRequest, HeartbeatResponse,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, ListGroupsRequest,
    ListGroupsResponse, SyncGroupRequest, SyncGroupResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;
use strandline_core::group::classic::{GroupDescription, JoinRequest, SyncRequest};
use strandline_core::group::{GroupError, GroupPhase};
use strandline_metadata::AclOperation::Describe;
use strandline_metadata::Rejection;
use strandline_record::Generation;

/// From this version on, a request may name several groups.
const SEVERAL_KEYS: i16 = 4;
/// From this version on, a new member first receives its id (KIP-394).
const MEMBER_ID_FIRST: i16 = 4;
/// From this version on, a static leader may be told to skip the assignment (KIP-814).
const MAY_SKIP_ASSIGNMENT: i16 = 9;
/// From this version on, protocol names in responses may be null.
const NULL_PROTOCOL: i16 = 7;
/// From this version on, several members may leave at once.
const SEVERAL_MEMBERS: i16 = 3;
/// From this version on, describing a group that does not exist is an error.
const GROUP_NOT_FOUND: i16 = 6;
const CLASSIC: &str = "classic";
const CONSUMER: &str = "consumer";
const SHARE: &str = "share";

fn shared(text: &StrBytes) -> Arc<str> {
    Arc::from(&**text)
}

fn instance_of(text: &Option<StrBytes>) -> Option<Arc<str>> {
    text.as_ref().map(shared)
}

fn bytes_of(bytes: &Arc<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

pub async fn find_coordinator(call: &Call, request: &FindCoordinatorRequest) -> FindCoordinatorResponse {
    call.context().await_failovers().await;
    let mut unavailable = None;
    if call.version >= SEVERAL_KEYS {
        let mut coordinators = Vec::with_capacity(request.coordinator_keys.len());
        for key in &request.coordinator_keys {
            coordinators.push(coordinator_of(call, key, request.key_type, &mut unavailable).await);
        }
        return FindCoordinatorResponse::default().with_coordinators(coordinators);
    }
    let found = coordinator_of(call, &request.key, request.key_type, &mut unavailable).await;
    FindCoordinatorResponse::default()
        .with_error_code(found.error_code)
        .with_error_message(found.error_message)
        .with_node_id(found.node_id)
        .with_host(found.host)
        .with_port(found.port)
}

/// `unavailable` keeps the reason why the cluster has no transactions for the request's other keys, because finding it
/// takes a round of Raft.
async fn coordinator_of(
    call: &Call,
    key: &StrBytes,
    kind: i8,
    unavailable: &mut Option<ServeError>,
) -> Coordinator {
    const GROUP: i8 = 0;
    const TRANSACTION: i8 = 1;
    let refused = |code, why: &str| {
        Coordinator::default()
            .with_key(key.clone())
            .with_node_id(BrokerId(-1))
            .with_port(-1)
            .with_error_code(code)
            .with_error_message(Some(text(why)))
    };
    let found = match kind {
        GROUP if key.is_empty() => return refused(InvalidGroupId.code(), "a group id must not be empty"),
        GROUP => call.find_coordinator(key),
        TRANSACTION => match unavailable.clone() {
            Some(error) => Err(error),
            None => call.transaction_coordinator(key).await,
        },
        _ => return refused(InvalidRequest.code(), "only groups and transactions have coordinators"),
    };
    if let Err(error @ (ServeError::TransactionsUnavailable | ServeError::ClusterNotReady(_))) = &found {
        *unavailable = Some(error.clone());
    }
    match found.map(|broker| broker.and_then(|broker| node_of(call, &call.context().image(), &broker))) {
        Ok(Some(Node { id, host, port, .. })) => Coordinator::default()
            .with_error_message(None)
            .with_key(key.clone())
            .with_node_id(id)
            .with_host(host)
            .with_port(port),
        Ok(None) => refused(CoordinatorNotAvailable.code(), "no broker is ready to be a coordinator"),
        Err(error) => refused(group_code(&error), &error.to_string()),
    }
}

fn millis(wire: i32) -> u32 {
    u32::try_from(wire).unwrap_or(0)
}

pub async fn join(call: &Call, request: JoinGroupRequest) -> JoinGroupResponse {
    let instance_id = instance_of(&request.group_instance_id);
    let stem = instance_id.as_ref().unwrap_or(&call.client_id);
    let new_member_id: Arc<str> = format!("{stem}-{}", call.context().fresh_uuid()).into();
    let asked = request.member_id.clone();
    let join = JoinRequest {
        member_id: shared(&request.member_id),
        instance_id,
        client_id: call.client_id.clone(),
        client_host: call.connection.host.clone(),
        session_timeout_ms: millis(request.session_timeout_ms),
        rebalance_timeout_ms: millis(request.rebalance_timeout_ms),
        protocol_type: shared(&request.protocol_type),
        protocols: request.protocols.iter().map(|p| (shared(&p.name), p.metadata[..].into())).collect(),
        require_known_member_id: call.version >= MEMBER_ID_FIRST,
        can_skip_assignment: call.version >= MAY_SKIP_ASSIGNMENT,
        new_member_id,
    };
    let joined = match request.group_id.is_empty() {
        true => Err(ServeError::Rejected(Rejection::InvalidName(String::new()))),
        false => call.join_group(&request.group_id, join).await,
    };
    match joined {
        Ok(response) => JoinGroupResponse::default()
            .with_error_code(NONE)
            .with_generation_id(response.generation.0)
            .with_protocol_type((call.version >= NULL_PROTOCOL).then(|| text(&response.protocol_type)))
            .with_protocol_name(Some(text(&response.protocol)))
            .with_leader(text(&response.leader))
            .with_skip_assignment(response.skip_assignment)
            .with_member_id(text(&response.member_id))
            .with_members(
                response
                    .members
                    .into_iter()
                    .map(|member| {
                        JoinGroupResponseMember::default()
                            .with_member_id(text(&member.member_id))
                            .with_group_instance_id(member.instance_id.as_deref().map(text))
                            .with_metadata(bytes_of(&member.metadata))
                    })
                    .collect(),
            ),
        Err(error) => {
            let member_id = match &error {
                ServeError::Group(GroupError::MemberIdRequired { member_id }) => text(member_id),
                _ => asked,
            };
            let code = match &error {
                ServeError::Rejected(Rejection::OtherGroupType { .. }) => InconsistentGroupProtocol.code(),
                error => group_code(error),
            };
            JoinGroupResponse::default()
                .with_error_code(code)
                .with_generation_id(-1)
                .with_protocol_name((call.version < NULL_PROTOCOL).then(StrBytes::default))
                .with_member_id(member_id)
        }
    }
}

pub async fn sync(call: &Call, request: SyncGroupRequest) -> SyncGroupResponse {
    let sync = SyncRequest {
        member_id: shared(&request.member_id),
        instance_id: instance_of(&request.group_instance_id),
        generation: Generation(request.generation_id),
        protocol_type: instance_of(&request.protocol_type),
        protocol: instance_of(&request.protocol_name),
        assignments: request
            .assignments
            .iter()
            .map(|a| (shared(&a.member_id), a.assignment[..].into()))
            .collect(),
    };
    match call.sync_group(&request.group_id, sync).await {
        Ok(response) => SyncGroupResponse::default()
            .with_error_code(NONE)
            .with_protocol_type(Some(text(&response.protocol_type)))
            .with_protocol_name(Some(text(&response.protocol)))
            .with_assignment(bytes_of(&response.assignment)),
        Err(error) => SyncGroupResponse::default().with_error_code(group_code(&error)),
    }
}

pub fn heartbeat(call: &Call, request: &HeartbeatRequest) -> HeartbeatResponse {
    let instance = request.group_instance_id.as_deref();
    let beat = call.heartbeat(&request.group_id, &request.member_id, instance, request.generation_id);
    HeartbeatResponse::default().with_error_code(beat.err().map_or(NONE, |error| group_code(&error)))
}

pub fn leave(call: &Call, request: LeaveGroupRequest) -> LeaveGroupResponse {
    let code = |left: Result<(), ServeError>| left.err().map_or(NONE, |error| group_code(&error));
    let response = LeaveGroupResponse::default();
    if call.version < SEVERAL_MEMBERS {
        let left = call.leave_group(&request.group_id, [(&*request.member_id, None)]);
        return response.with_error_code(code(left.and_then(|mut left| left.remove(0))));
    }
    let named =
        request.members.iter().map(|member| (&*member.member_id, member.group_instance_id.as_deref()));
    let left = match call.leave_group(&request.group_id, named) {
        Ok(left) => left,
        Err(error) => return response.with_error_code(group_code(&error)),
    };
    let members = request.members.into_iter().zip(left).map(|(member, left)| {
        MemberResponse::default()
            .with_member_id(member.member_id)
            .with_group_instance_id(member.group_instance_id)
            .with_error_code(code(left))
    });
    response.with_members(members.collect())
}

pub async fn describe(call: &Call, mut request: DescribeGroupsRequest) -> DescribeGroupsResponse {
    request.groups = bounded_names(request.groups);
    let names: Vec<&str> = request.groups.iter().map(|group| &***group).collect();
    let descriptions = call.describe_groups(&names).await;
    let groups = request.groups.into_iter().zip(descriptions).map(|(group, description)| {
        let operations = operations(call, request.include_authorized_operations, Resource::Group(&group));
        let described = match description {
            Ok(description) => described(call, group, description),
            Err(ServeError::Rejected(Rejection::UnknownGroup)) if call.version >= GROUP_NOT_FOUND => {
                let message = format!("there is no group {}", &**group);
                described_error(group, GroupIdNotFound.code(), Some(text(&message)))
            }
            Err(ServeError::Rejected(Rejection::UnknownGroup)) => described_error(group, NONE, None),
            Err(error @ (ServeError::Denied { .. } | ServeError::ClusterNotReady(_))) => {
                return described_error(group, group_code(&error), None);
            }
            Err(error) => described_error(group, group_code(&error), None),
        };
        described.with_authorized_operations(operations)
    });
    DescribeGroupsResponse::default().with_groups(groups.collect())
}

fn described_error(group: GroupId, code: i16, message: Option<StrBytes>) -> DescribedGroup {
    DescribedGroup::default()
        .with_group_id(group)
        .with_error_code(code)
        .with_error_message(message)
        .with_group_state(text(GroupPhase::Dead.as_str()))
        .with_authorized_operations(NO_OPERATIONS)
}

fn described(call: &Call, group: GroupId, description: GroupDescription) -> DescribedGroup {
    let members = description.members.into_iter().map(|member| {
        DescribedGroupMember::default()
            .with_member_id(text(&member.member_id))
            .with_group_instance_id(member.instance_id.as_deref().filter(|_| call.version >= 4).map(text))
            .with_client_id(text(&member.client_id))
            .with_client_host(text(&member.client_host))
            .with_member_metadata(bytes_of(&member.metadata))
            .with_member_assignment(bytes_of(&member.assignment))
    });
    // The previous protocol means nothing for a group without an assignment.
    let protocol = if description.phase.as_str() == "Stable" { &*description.protocol } else { "" };
    DescribedGroup::default()
        .with_error_code(NONE)
        .with_group_id(group)
        .with_group_state(text(description.phase.as_str()))
        .with_protocol_type(text(&description.protocol_type))
        .with_protocol_data(text(protocol))
        .with_members(members.collect())
}

/// Lists the groups that this node coordinates. Clients ask every broker and merge the responses.
pub async fn list(call: &Call, request: &ListGroupsRequest) -> ListGroupsResponse {
    let visible = match call.list_groups().await {
        Ok(visible) => visible,
        Err(error) => return ListGroupsResponse::default().with_error_code(group_code(&error)),
    };
    let wanted = |filter: &[StrBytes], value: &str| {
        filter.is_empty() || filter.iter().any(|name| name.eq_ignore_ascii_case(value))
    };
    let groups = &call.service.groups;
    let is_mine = |name: &str| groups.coordinator(name) == Some(call.context().id);
    let consumers =
        visible.into_iter().filter(|(name, ..)| is_mine(name)).map(|(name, agreed, protocol_type)| {
            // Only the coordinator knows about a rebalance in progress.
            let phase = groups.describe(&name).map_or(agreed, |described| described.phase);
            let kind = if groups.is_consumer_protocol(&name) { CONSUMER } else { CLASSIC };
            (name, phase, protocol_type, kind)
        });
    let image = call.context().image();
    let sees =
        |name: &str| call.sees(Describe, Resource::Cluster) || call.sees(Describe, Resource::Group(name));
    let shares = image.share_groups.iter().filter(|&(name, _)| is_mine(name) && sees(name));
    let shares =
        shares.map(|(name, group)| (name.clone(), share::members::phase(group), SHARE.into(), SHARE));
    let listed = consumers.chain(shares).filter_map(|(name, phase, protocol_type, kind)| {
        if !wanted(&request.states_filter, phase.as_str()) || !wanted(&request.types_filter, kind) {
            return None;
        }
        let group = ListedGroup::default().with_group_id(GroupId(text(&name)));
        let group = group.with_protocol_type(text(&protocol_type));
        let group = if call.version >= 4 { group.with_group_state(text(phase.as_str())) } else { group };
        Some(if call.version >= 5 { group.with_group_type(text(kind)) } else { group })
    });
    ListGroupsResponse::default().with_error_code(NONE).with_groups(listed.collect())
}

pub async fn delete(call: &Call, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    /// Deletions that share the writes of the metadata log.
    const AT_ONCE: usize = 32;
    /// Further groups get an error that clients retry.
    const MOST: usize = 10_000;
    let groups = once(request.groups_names, Clone::clone).into_iter().enumerate();
    let deletions = futures::stream::iter(groups).map(|(index, group)| async move {
        let code = match index < MOST {
            true => call.delete_group(&group).await.err().map_or(NONE, |error| group_code(&error)),
            false => kafka_protocol::error::ResponseError::CoordinatorLoadInProgress.code(),
        };
        DeletableGroupResult::default().with_group_id(group).with_error_code(code)
    });
    let results = deletions.buffered(AT_ONCE).collect().await;
    DeleteGroupsResponse::default().with_results(results)
}
