//! Consumer group requests of the SDK.

use super::{check_listed, convert};
use crate::error::ServeError;
use crate::service::{Caller, OffsetChange, OffsetToCommit, TopicRef};
use bytes::Bytes;
use std::sync::Arc;
use strandline_core::group::classic::{JoinRequest, SyncRequest};
use strandline_metadata::AclOperation;
use strandline_record::{Generation, LeaderEpoch, PartitionId, TopicPartition};
use strandline_wire::v1::*;

/// Reads an instance id, which is empty for a dynamic member.
pub fn instance(wire: &str) -> Option<&str> {
    (!wire.is_empty()).then_some(wire)
}

/// Returns the partitions that a request names, unless they are too many.
fn partitions(topics: &[TopicPartitions]) -> Result<Vec<TopicPartition>, ServeError> {
    check_listed(topics.len(), "topics")?;
    check_listed(topics.iter().map(|topic| topic.partitions.len()).sum(), "partitions")?;
    let mut list = Vec::new();
    for topic in topics {
        let id = convert::topic_id_of(&topic.topic_id)?;
        list.extend(
            topic.partitions.iter().map(|n| TopicPartition { topic: id, partition: PartitionId(*n) }),
        );
    }
    // Each partition once, because its offset may have kilobytes of metadata.
    let mut seen = std::collections::BTreeSet::new();
    list.retain(|tp| seen.insert(*tp));
    Ok(list)
}

/// Turns an unknown topic or partition into `None`: it has no offset to return or to delete.
fn if_known<T>(found: Result<T, ServeError>) -> Result<Option<T>, ServeError> {
    match found {
        Err(ServeError::UnknownPartition) => Ok(None),
        found => found.map(Some),
    }
}

pub fn find_coordinator(caller: &Caller, group: &str) -> Result<FindCoordinatorResponse, ServeError> {
    let none = || ServeError::ClusterNotReady("no broker is ready to coordinate groups".to_owned());
    let broker = caller.find_coordinator(group)?.ok_or_else(none)?;
    let endpoint = caller.service.address_of(&caller.context().image(), &broker).ok_or_else(|| {
        let id = broker.id;
        let listener = &caller.service.listener.name;
        ServeError::ClusterNotReady(format!(
            "node {id} coordinates the group, but has no listener {listener}"
        ))
    })?;
    Ok(FindCoordinatorResponse { error: None, broker_id: broker.id.0, endpoint: endpoint.to_string() })
}

pub async fn join(
    caller: &Caller,
    request: &JoinGroupRequest,
    client_host: Arc<str>,
) -> Result<JoinGroupResponse, ServeError> {
    let join = JoinRequest {
        member_id: request.member_id.as_str().into(),
        instance_id: instance(&request.instance_id).map(Arc::from),
        client_id: request.client_id.as_str().into(),
        client_host,
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        protocol_type: request.protocol_type.as_str().into(),
        protocols: request
            .protocols
            .iter()
            .map(|p| (p.name.as_str().into(), p.metadata[..].into()))
            .collect(),
        require_known_member_id: true,
        can_skip_assignment: request.can_skip_assignment,
        new_member_id: format!("{}-{}", request.client_id, caller.context().fresh_uuid()).into(),
    };
    let response = caller.join_group(&request.group, join).await?;
    let members = response.members.into_iter().map(|member| JoinedMember {
        member_id: member.member_id.to_string(),
        instance_id: member.instance_id.as_deref().unwrap_or_default().to_owned(),
        metadata: Bytes::copy_from_slice(&member.metadata),
    });
    Ok(JoinGroupResponse {
        error: None,
        generation: response.generation.0,
        skip_assignment: response.skip_assignment,
        protocol: response.protocol.to_string(),
        leader: response.leader.to_string(),
        member_id: response.member_id.to_string(),
        members: members.collect(),
    })
}

pub async fn sync(caller: &Caller, request: SyncGroupRequest) -> Result<SyncGroupResponse, ServeError> {
    let sync = SyncRequest {
        member_id: request.member_id.as_str().into(),
        instance_id: instance(&request.instance_id).map(Arc::from),
        generation: Generation(request.generation),
        protocol_type: None,
        protocol: None,
        assignments: request
            .assignments
            .iter()
            .map(|a| (a.member_id.as_str().into(), a.assignment[..].into()))
            .collect(),
    };
    let response = caller.sync_group(&request.group, sync).await?;
    let assignment = Bytes::copy_from_slice(&response.assignment);
    Ok(SyncGroupResponse { error: None, assignment, protocol: response.protocol.to_string() })
}

/// Finds the partition of an offset, and checks the offset and the permission on its topic.
pub fn offset_to_commit<'a>(
    change: &OffsetChange<'_>,
    wanted: &'a OffsetCommitPartition,
) -> Result<OffsetToCommit<'a>, ServeError> {
    let tp = change.partition(change.topic(convert::topic_ref(&wanted.topic_id)?)?, wanted.partition)?;
    if wanted.offset < 0 {
        return Err(ServeError::InvalidRequest(format!("{} is not an offset to commit", wanted.offset)));
    }
    Ok((tp, wanted.offset, convert::epoch_of(wanted.leader_epoch), &wanted.metadata))
}

pub async fn commit(
    caller: &Caller,
    request: OffsetCommitRequest,
) -> Result<OffsetCommitResponse, ServeError> {
    let change = caller.begin_commit(&request.group)?;
    check_listed(request.partitions.len(), "partitions")?;
    let wire = |error: ServeError| convert::redirect(&caller.service, &error);
    let mut offsets = Vec::new();
    let mut partitions = Vec::new();
    for wanted in &request.partitions {
        let error = offset_to_commit(&change, wanted).map(|offset| offsets.push(offset)).err();
        partitions.push(PartitionError {
            topic_id: wanted.topic_id.clone(),
            partition: wanted.partition,
            error: error.map(wire),
        });
    }
    let instance = instance(&request.instance_id);
    let sequence = Some(request.sequence).filter(|n| *n > 0);
    let committed = change.commit(&request.member_id, instance, request.generation, sequence, offsets).await;
    Ok(OffsetCommitResponse { error: committed.err().map(wire), partitions })
}

pub async fn committed(
    caller: &Caller,
    request: OffsetFetchRequest,
) -> Result<OffsetFetchResponse, ServeError> {
    let (image, mut all) = caller.committed_offsets(&request.group, &mut None).await?;
    all.retain(|_, committed| committed.is_position() || request.with_resets);
    let mut wanted: Vec<_> =
        if request.all { all.keys().copied().collect() } else { partitions(&request.topics)? };
    if !request.all {
        for topic in &request.topics {
            if_known(caller.topic(&image, AclOperation::Describe, convert::topic_ref(&topic.topic_id)?))?;
        }
    }
    let mut unstable = Vec::new();
    if request.require_stable {
        let pending = caller.unstable_offsets(&image, &request.group);
        if request.all {
            // A partition's first offset may be pending.
            wanted.extend(pending.iter().copied().filter(|tp| !all.contains_key(tp)));
        }
        let pending = wanted.extract_if(.., |tp| pending.contains(tp));
        unstable.extend(pending.map(|tp| TopicPartitions {
            topic_id: convert::topic_id_bytes(tp.topic),
            partitions: vec![tp.partition.0],
        }));
    }
    let offsets =
        wanted.iter().filter_map(|tp| all.get_key_value(tp)).map(|(tp, committed)| CommittedOffset {
            topic_id: convert::topic_id_bytes(tp.topic),
            partition: tp.partition.0,
            offset: committed.offset.0,
            leader_epoch: committed.leader_epoch.map_or(-1, LeaderEpoch::get),
            metadata: committed.metadata.as_deref().unwrap_or_default().to_owned(),
            commit_time_ms: committed.commit_time_ms,
        });
    Ok(OffsetFetchResponse { error: None, offsets: offsets.collect(), unstable })
}

pub async fn delete_offsets(caller: &Caller, request: DeleteOffsetsRequest) -> Result<(), ServeError> {
    let change = caller.begin_offset_deletion(&request.group).await?;
    let mut known = Vec::new();
    for tp in partitions(&request.topics)? {
        let topic = change.topic(TopicRef::Id(tp.topic));
        known.extend(if_known(topic.and_then(|id| change.partition(id, tp.partition.0)))?);
    }
    change.delete(known).await
}

pub async fn list(caller: &Caller) -> Result<ListGroupsResponse, ServeError> {
    let groups = caller.list_groups().await?.into_iter().map(|(name, phase, protocol_type)| GroupListing {
        group: name.to_string(),
        state: phase.as_str().to_owned(),
        protocol_type: protocol_type.to_string(),
    });
    Ok(ListGroupsResponse { error: None, groups: groups.collect() })
}

/// Describes a group. The caller adds its name.
pub async fn describe(caller: &Caller, group: &str) -> Result<DescribeGroupResponse, ServeError> {
    let description = caller.describe_groups(&[group]).await.remove(0)?;
    let members = description.members.into_iter().map(|member| GroupMemberInfo {
        member_id: member.member_id.to_string(),
        instance_id: member.instance_id.as_deref().unwrap_or_default().to_owned(),
        client_id: member.client_id.to_string(),
        client_host: member.client_host.to_string(),
        metadata: Bytes::copy_from_slice(&member.metadata),
        assignment: Bytes::copy_from_slice(&member.assignment),
    });
    Ok(DescribeGroupResponse {
        state: description.phase.as_str().to_owned(),
        generation: description.generation.0,
        protocol_type: description.protocol_type.to_string(),
        protocol: description.protocol.to_string(),
        coordinator: caller.context().id.0,
        members: members.collect(),
        ..Default::default()
    })
}
