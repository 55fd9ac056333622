//! One attempt to join a group: JoinGroup, the assignment if this member leads, and SyncGroup.

use super::group_state::Member;
use super::heartbeat::expire_session;
use super::membership::{Cause, Partitions};
use super::progress::AutoOffsetReset;
use super::shared::SharedState;
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::types::{TopicPartition, millis};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_wire::assign;
use strandline_wire::v1;
use tokio::time::Instant;

const PROTOCOL_TYPE: &str = "consumer";

/// The reason why an attempt to join failed.
pub(super) enum JoinFailure {
    /// Join again, at once or after a delay.
    Retry {
        cause: Cause,
        at_once: bool,
    },
    Refused(Error),
    Closing,
}

/// The result of a successful attempt.
pub(super) struct JoinResult {
    pub(super) assignment: Partitions,
    /// Whether this member leads the group and makes its assignments.
    pub(super) leads: bool,
    /// Number of partitions of each topic at the time of the assignment, as far as known (0: the topic did
    /// not exist).
    pub(super) known: BTreeMap<String, i32>,
}

/// Joins and syncs once. `known` is the number of partitions of each topic at the last assignment.
pub(super) async fn join_and_sync(
    shared: &Arc<SharedState>,
    topics: &BTreeSet<String>,
    owned: &Partitions,
    known: &BTreeMap<String, i32>,
) -> Result<JoinResult, JoinFailure> {
    let inner = &shared.client.inner;
    let options = &shared.options;
    let group = options.group.as_deref().expect("a subscription has a group");
    let instance = options.instance_id.clone().unwrap_or_default();
    let address = match inner.coordinator(group).await {
        Ok(address) => address,
        Err(error) => return Err(join_failure(shared, group, &error)),
    };
    let member = shared.group.member();
    let protocols = options
        .assignors
        .iter()
        .map(|assignor| {
            let generation = (member.generation >= 0).then_some(member.generation);
            let subscription = assign::Subscription {
                topics: topics.iter().cloned().collect(),
                user_data: assignor.rules().subscription_user_data(generation),
                owned_partitions: owned.iter().map(|tp| (tp.topic.to_string(), tp.partition)).collect(),
                generation,
                rack: None,
                instance_id: None,
            };
            let metadata =
                subscription.encode().map_err(|e| JoinFailure::Refused(Error::invalid(e.to_string())))?;
            Ok(v1::GroupProtocol { name: assignor.rules().name().to_owned(), metadata: metadata.into() })
        })
        .collect::<Result<Vec<_>, JoinFailure>>()?;
    let request = v1::JoinGroupRequest {
        group: group.to_owned(),
        member_id: member.id.clone(),
        instance_id: instance.clone(),
        client_id: inner.options.client_id.clone(),
        session_timeout_ms: millis(options.session_timeout),
        rebalance_timeout_ms: millis(options.max_poll_interval),
        protocol_type: PROTOCOL_TYPE.to_owned(),
        protocols,
        can_skip_assignment: true,
    };
    // The coordinator responds when all members have joined, or after the rebalance time-out.
    let patience = options.max_poll_interval + inner.options.request_timeout;
    let mut wire = inner.wire(&address).map_err(JoinFailure::Refused)?;
    let outcome = tokio::select! {
        biased;
        outcome = tokio::time::timeout(patience, wire.join_group(request)) => outcome,
        error = inner.until_given_up(&address) => return Err(join_failure(shared, group, &error)),
    };
    let joined = match outcome {
        Ok(Ok(response)) => {
            inner.health.addresses.note_reached(&address);
            response.into_inner()
        }
        Ok(Err(status)) => {
            let error = Error::from_status(&status, &address);
            if *error.kind() == ErrorKind::Connection {
                inner.suspect_address(&address);
            }
            return Err(join_failure(shared, group, &inner.explain_address(&address, error)));
        }
        Err(_) => {
            let error =
                Error::indeterminate(format!("{address} did not respond to a join within {patience:?}"));
            return Err(join_failure(shared, group, &error));
        }
    };
    if let Some(error) = Error::from_wire(joined.error.as_ref()) {
        if error.code() == Some(ErrorCode::MemberIdRequired) && !joined.member_id.is_empty() {
            shared.group.state.lock().member.id = joined.member_id;
            return Err(JoinFailure::Retry { cause: Cause::Rebalance, at_once: true });
        }
        return Err(join_failure(shared, group, &error));
    }
    {
        let mut state = shared.group.state.lock();
        state.member.id.clone_from(&joined.member_id);
        state.member.generation = joined.generation;
        state.renewed = Some(Instant::now());
    }
    tracing::info!(
        group,
        member = joined.member_id,
        generation = joined.generation,
        leads = joined.leader == joined.member_id,
        "joined"
    );
    let leads = joined.leader == joined.member_id;
    // A static leader that returns takes over the existing assignment (KIP-814).
    let assigns = leads && !joined.skip_assignment;
    let (assignments, mut known) = if assigns {
        share_out(shared, &joined, known).await.map_err(|error| join_failure(shared, group, &error))?
    } else {
        (Vec::new(), BTreeMap::new())
    };
    let request = v1::SyncGroupRequest {
        group: group.to_owned(),
        generation: joined.generation,
        member_id: joined.member_id.clone(),
        instance_id: instance,
        assignments,
    };
    let sync = inner.call_once(&address, patience, |mut wire| wire.sync_group(request));
    let synced = if leads || !reads_from_the_end(shared) {
        sync.await
    } else {
        // This member may lead the group later, and must then know which partitions are new to the group.
        let names: Vec<String> = topics.iter().cloned().collect();
        let (synced, refreshed) = tokio::join!(sync, inner.refresh(&names));
        if refreshed.is_ok() {
            known = names.into_iter().map(|name| (name.clone(), inner.partitions_of(&name))).collect();
        }
        synced
    };
    let synced = synced.map_err(|error| join_failure(shared, group, &error))?;
    shared.group.renew(Instant::now());
    if leads && !assigns {
        known = assigned_partitions(shared, group, &joined).await;
    }
    let assignment = assign::Assignment::decode(&synced.assignment).map_err(|error| {
        JoinFailure::Refused(Error::protocol(format!(
            "the leader of group {group} sent an assignment that cannot be decoded: {error}"
        )))
    })?;
    let assignment =
        assignment.partitions.into_iter().map(|(topic, p)| TopicPartition::new(topic, p)).collect();
    Ok(JoinResult { assignment, leads, known })
}

fn reads_from_the_end(shared: &SharedState) -> bool {
    shared.state.lock().positions.reset_policy() == AutoOffsetReset::Latest
}

/// Returns the number of partitions that each topic had when the existing assignment was made. A returning
/// leader needs it, because the topics may have been extended since.
async fn assigned_partitions(
    shared: &Arc<SharedState>,
    group: &str,
    joined: &v1::JoinGroupResponse,
) -> BTreeMap<String, i32> {
    let inner = &shared.client.inner;
    let subscriptions = joined.members.iter().filter_map(|m| assign::Subscription::decode(&m.metadata).ok());
    let topics: BTreeSet<String> = subscriptions.flat_map(|subscription| subscription.topics).collect();
    let names: Vec<String> = topics.iter().cloned().collect();
    let admin = shared.client.admin();
    let look = async { tokio::join!(admin.describe_group(group), inner.refresh(&names)) };
    let described = match tokio::time::timeout(inner.options.request_timeout, look).await {
        Ok((Ok(described), _)) => described,
        _ => {
            tracing::debug!(
                group,
                "could not read the group's assignment; using the current partitions of its topics"
            );
            return topics.into_iter().map(|topic| (topic.clone(), inner.partitions_of(&topic))).collect();
        }
    };
    let mut known: BTreeMap<String, i32> = topics.into_iter().map(|topic| (topic, 0)).collect();
    for tp in described.members.iter().flat_map(|member| &member.partitions) {
        if let Some(partitions) = known.get_mut(&*tp.topic) {
            *partitions = tp.partition.saturating_add(1).max(*partitions);
        }
    }
    known
}

/// Assigns partitions to the members according to their subscriptions. Also returns the number of partitions
/// of each topic that the assignment is based on.
async fn share_out(
    shared: &Arc<SharedState>,
    joined: &v1::JoinGroupResponse,
    known: &BTreeMap<String, i32>,
) -> Result<(Vec<v1::MemberAssignment>, BTreeMap<String, i32>)> {
    let inner = &shared.client.inner;
    let assignor = assign::assignor(&joined.protocol).ok_or_else(|| {
        Error::protocol(format!(
            "the coordinator chose the assignor {:?}, which this client does not support",
            joined.protocol
        ))
    })?;
    let mut members = BTreeMap::new();
    for member in &joined.members {
        let mut subscription = assign::Subscription::decode(&member.metadata).map_err(|error| {
            Error::protocol(format!(
                "the subscription of member {} cannot be decoded: {error}",
                member.member_id
            ))
        })?;
        subscription.instance_id = (!member.instance_id.is_empty()).then(|| member.instance_id.clone());
        members.insert(member.member_id.clone(), subscription);
    }
    let topics: BTreeSet<String> = members.values().flat_map(|s| s.topics.iter().cloned()).collect();
    let names: Vec<String> = topics.iter().cloned().collect();
    inner.refresh(&names).await?;
    let capped = reads_from_the_end(shared);
    let partitions_of = |topic: &String| match known.get(topic) {
        // New partitions are left out until the group has an offset for them
        // (`Driver::begin_new_partitions`).
        Some(known) if capped => inner.partitions_of(topic).min(*known),
        // A member that has subscribed since cannot know that the topic is new to the group.
        None if capped && shared.group.is_new_match(topic) => 0,
        _ => inner.partitions_of(topic),
    };
    let found: BTreeMap<String, i32> =
        topics.iter().map(|topic| (topic.clone(), partitions_of(topic))).collect();
    let existing = found.iter().filter(|(_, n)| **n > 0).map(|(topic, n)| (topic.clone(), *n)).collect();
    let mut assignments = Vec::with_capacity(members.len());
    for (member_id, partitions) in assignor.assign(&existing, &members) {
        let assignment = assign::Assignment { partitions, user_data: None };
        let bytes = assignment.encode().map_err(|error| Error::invalid(error.to_string()))?;
        assignments.push(v1::MemberAssignment { member_id, assignment: Bytes::from(bytes) });
    }
    Ok((assignments, found))
}

/// Updates the membership after a failed join or sync, and decides whether to try again.
fn join_failure(shared: &SharedState, group: &str, error: &Error) -> JoinFailure {
    tracing::debug!(group, %error, "joining the group failed");
    match error.code() {
        Some(ErrorCode::UnknownMemberId) => {
            let mut state = shared.group.state.lock();
            state.member = Member::none();
            JoinFailure::Retry { cause: Cause::Lost, at_once: true }
        }
        Some(ErrorCode::IllegalGeneration) => {
            shared.group.state.lock().member.generation = -1;
            JoinFailure::Retry { cause: Cause::Lost, at_once: true }
        }
        Some(ErrorCode::RebalanceInProgress) => JoinFailure::Retry { cause: Cause::Rebalance, at_once: true },
        Some(ErrorCode::MemberIdRequired) => JoinFailure::Retry { cause: Cause::Rebalance, at_once: false },
        _ if error.is_retriable() || error.may_have_happened() => {
            shared.report(error.clone().context(format_args!("join group {group}")));
            shared.client.inner.coordinator_failed(group, error);
            let cause =
                if expire_session(shared, &shared.group.member()) { Cause::Lost } else { Cause::Rebalance };
            JoinFailure::Retry { cause, at_once: false }
        }
        _ => JoinFailure::Refused(error.clone().context(format_args!("join group {group}"))),
    }
}
