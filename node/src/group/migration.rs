//! Migration of groups from the classic protocol to the consumer protocol (KIP-848), one client at a time.
//!
//! The first member that joins with the consumer protocol converts the whole group. The other members
//! continue with the classic protocol, and further classic members may join. Classic members encode
//! subscriptions and assignments in bytes that only clients normally read and write; here the broker does.
//! The group keeps the consumer protocol until it is empty.
//!
//! One batch of commands empties the classic group and creates a consumer group of the same members and partitions. So
//! nothing extra is stored, and older nodes can apply the changes. User data in assignments would be lost, so it
//! prevents the conversion.

use super::cell::{Effects, ProtocolState, Waiter};
use super::consumer::{HEARTBEAT_WAIT, assignment_bytes, protocol_changing};
use super::{Groups, coordinates};
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_core::group::classic::{JoinRequest, JoinResponse, SyncRequest, SyncResponse};
use strandline_core::group::consumer::{
    ClassicJoin, ClassicMember, ConsumerGroupState, HeartbeatResponse, migration,
};
use strandline_core::group::{Effect, GroupError, GroupPhase, Now, ReplyId};
use strandline_metadata::{Group, GroupMember, Image, Partitions, Response};
use strandline_record::{Generation, PartitionId, TopicPartition};
use strandline_wire::assign::{Assignment, Subscription};
use tokio::sync::oneshot;

/// Kafka's protocol type of consumers. Connect and others distribute other things than partitions.
const CONSUMER: &str = "consumer";
/// Time within which a committed change must show in this node's groups. After it, the client has to retry.
const APPLY_DEADLINE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Groups {
    /// Converts a classic group with members to the consumer protocol, if that is possible.
    pub(super) async fn migrate(self: &Arc<Self>, group: &str) -> Result<(), ServeError> {
        let image = self.applied_image()?;
        let Some(classic) = image.groups.get(group).filter(|classic| !classic.members.is_empty()) else {
            return Ok(());
        };
        if !coordinates(&self.context, &image, group) {
            return Ok(()); // The request itself is referred to the coordinator.
        }
        let members = read_members(classic, &image).ok_or(ServeError::Group(GroupError::OtherProtocol))?;
        let is_stable = self.on_cell(group, |_, state, _| match &state.group {
            Some(ProtocolState::Classic(state)) => state.kafka_phase() == GroupPhase::Stable,
            _ => true,
        })?;
        if !classic.assigned || !is_stable {
            return Err(protocol_changing()); // The group's members are about to receive their assignments.
        }
        let name = group.into();
        let command = migration(&name, classic, members, self.now().wall_ms)
            .ok_or(ServeError::Group(GroupError::OtherProtocol))?;
        let command = image.coordinated(self.context.id, &name, command);
        match self.context.metadata.propose(command, PROPOSE_DEADLINE).await? {
            Response::Batch(responses) if !responses.iter().any(|a| matches!(a, Response::Rejected(_))) => {}
            _ => return Err(protocol_changing()), // The group has changed in the meantime.
        }
        tracing::info!(group, "the group switched to the consumer protocol and keeps its classic members");
        let seen = async {
            while self
                .on_cell(group, |_, state, _| matches!(&state.group, Some(ProtocolState::Classic(_))))?
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        tokio::time::timeout(APPLY_DEADLINE, seen).await.unwrap_or_else(|_| Err(protocol_changing()))
    }

    /// Lets `decide` change a group with members that uses the consumer protocol. Returns `None` for any
    /// other group.
    fn with_consumers<T>(
        self: &Arc<Self>,
        group: &str,
        decide: impl FnOnce(&mut ConsumerGroupState, &Image, Now) -> (T, Vec<Effect<HeartbeatResponse>>),
    ) -> Result<Option<T>, ServeError> {
        self.on_cell(group, |cell, state, now| {
            let image = self.applied_image()?;
            let Some(ProtocolState::Consumer(consumers)) = state.group.as_mut() else { return Ok(None) };
            if consumers.is_idle() {
                return Ok(None);
            }
            let (value, effects) = decide(consumers, &image, now);
            self.carry_out(cell, state, Effects::Consumer(effects));
            Ok(Some(value))
        })?
    }

    /// Handles JoinGroup in a group of the consumer protocol. Returns the request for any other group.
    pub(super) async fn join_consumers(
        self: &Arc<Self>,
        group: &str,
        request: JoinRequest,
    ) -> Result<Result<JoinResponse, JoinRequest>, ServeError> {
        if self.with_consumers(group, |_, _, _| ((), Vec::new()))?.is_none() {
            return Ok(Err(request));
        }
        let refused = |error| Err(ServeError::Group(error));
        let readable = request.protocols.iter().find_map(|(name, metadata)| {
            Some((name.clone(), Subscription::decode(metadata).ok().filter(|_| !metadata.is_empty())?))
        });
        let Some((protocol, subscription)) = readable.filter(|_| *request.protocol_type == *CONSUMER) else {
            return refused(GroupError::InconsistentGroupProtocol);
        };
        let is_new = request.member_id.is_empty();
        if is_new && request.instance_id.is_none() && request.require_known_member_id {
            return refused(GroupError::MemberIdRequired { member_id: request.new_member_id });
        }
        let reply = ReplyId(self.next_reply.fetch_add(1, Ordering::Relaxed));
        let (tx, rx) = oneshot::channel();
        let asked = self.on_cell(group, |cell, state, now| {
            let image = self.applied_image()?;
            let Some(ProtocolState::Consumer(consumers)) = state.group.as_mut() else {
                return Err(protocol_changing());
            };
            let join = ClassicJoin {
                member_id: if is_new { request.new_member_id.clone() } else { request.member_id.clone() },
                is_new,
                instance_id: request.instance_id.clone(),
                rack: subscription.rack.as_deref().filter(|rack| !rack.is_empty()).map(Arc::from),
                client_id: request.client_id.clone(),
                client_host: request.client_host.clone(),
                rebalance_timeout_ms: match request.rebalance_timeout_ms {
                    0 => request.session_timeout_ms,
                    timeout => timeout,
                },
                topics: subscription.topics.iter().map(|topic| Arc::from(&**topic)).collect(),
                owned: partitions_of(&subscription.owned_partitions, &image),
            };
            state.waiting.insert(reply, Waiter::Consumer(tx));
            let effects = consumers.classic_join(join, reply, &image, now);
            self.carry_out(cell, state, Effects::Consumer(effects));
            Ok(())
        })?;
        asked?;
        let timed_out = || ServeError::Group(GroupError::RebalanceInProgress);
        let response =
            self.await_response(group, rx, HEARTBEAT_WAIT, timed_out).await.map_err(as_classic_error)?;
        Ok(Ok(JoinResponse {
            generation: Generation(response.epoch),
            protocol_type: request.protocol_type,
            protocol,
            // The broker assigns the partitions, so no member leads.
            leader: "".into(),
            member_id: response.member_id,
            members: Vec::new(),
            skip_assignment: false,
        }))
    }

    /// Handles SyncGroup in a group of the consumer protocol. Returns `None` for any other group.
    pub(super) fn sync_consumers(
        self: &Arc<Self>,
        group: &str,
        request: &SyncRequest,
    ) -> Result<Option<SyncResponse>, ServeError> {
        let instance = request.instance_id.as_deref();
        let synced = self.with_consumers(group, |consumers, image, now| {
            let assigned = consumers.classic_sync(&request.member_id, instance, request.generation, now);
            let assigned = assigned.map(|assigned| assignment_bytes(&assigned, image));
            (assigned, Vec::new())
        })?;
        let Some(synced) = synced else { return Ok(None) };
        let assignment = synced.map_err(|error| self.refused(group, error))?;
        Ok(Some(SyncResponse {
            protocol_type: request.protocol_type.clone().unwrap_or_else(|| CONSUMER.into()),
            protocol: request.protocol.clone().unwrap_or_default(),
            assignment,
        }))
    }

    /// Handles Heartbeat in a group of the consumer protocol. Returns `None` for any other group.
    pub(super) fn beat_consumers(
        self: &Arc<Self>,
        group: &str,
        member: &str,
        instance: Option<&str>,
        generation: Generation,
    ) -> Result<Option<()>, ServeError> {
        let beat = self.with_consumers(group, |consumers, _, now| {
            (consumers.classic_heartbeat(member, instance, generation, now), Vec::new())
        })?;
        beat.transpose().map_err(|error| self.refused(group, error))
    }

    /// Handles LeaveGroup in a group of the consumer protocol. Returns `None` for any other group.
    pub(super) fn leave_consumers(
        self: &Arc<Self>,
        group: &str,
        member: &Arc<str>,
        instance: Option<&str>,
    ) -> Result<Option<()>, ServeError> {
        let left = self.with_consumers(group, |consumers, image, now| {
            match consumers.classic_leave(member, instance, image, now) {
                Ok(effects) => (Ok(()), effects),
                Err(error) => (Err(error), Vec::new()),
            }
        })?;
        left.transpose().map_err(|error| self.refused(group, error))
    }
}

/// Translates an error for a client of the classic protocol.
fn as_classic_error(error: ServeError) -> ServeError {
    let ServeError::Group(error) = error else { return error };
    ServeError::Group(match error {
        // The group changed while the member joined, so it has to join again.
        GroupError::FencedMemberEpoch | GroupError::StaleMemberEpoch => GroupError::RebalanceInProgress,
        GroupError::UnreleasedInstanceId => GroupError::FencedInstanceId,
        GroupError::UnsupportedAssignor(_)
        | GroupError::InvalidRegularExpression(_)
        | GroupError::OtherProtocol => GroupError::InconsistentGroupProtocol,
        error => error,
    })
}

/// Reads every member's subscription and assignment. Returns `None` if one of them is unreadable, or if an
/// assignor added data besides partitions, which the migration would lose.
fn read_members(classic: &Group, image: &Image) -> Option<BTreeMap<Arc<str>, ClassicMember>> {
    let read = |member: &GroupMember| {
        let (_, metadata) = member.protocols.iter().find(|(name, _)| *name == classic.protocol)?;
        let subscription = Subscription::decode(metadata).ok().filter(|_| !metadata.is_empty())?;
        let assignment = Assignment::decode(&member.assignment).ok()?;
        if assignment.user_data.is_some_and(|data| !data.is_empty()) {
            return None;
        }
        Some(ClassicMember {
            rack: subscription.rack.as_deref().filter(|rack| !rack.is_empty()).map(Arc::from),
            topics: subscription.topics.iter().map(|topic| Arc::from(&**topic)).collect(),
            assigned: partitions_of(&assignment.partitions, image),
        })
    };
    let members = classic.members.iter().map(|(id, member)| Some((id.clone(), read(member)?)));
    members.collect::<Option<_>>().filter(|_| *classic.protocol_type == *CONSUMER)
}

/// Returns the named partitions that exist.
fn partitions_of(named: &[(String, i32)], image: &Image) -> Partitions {
    let known = named.iter().filter_map(|(topic, number)| {
        let tp = TopicPartition { topic: *image.topic_ids.get(&**topic)?, partition: PartitionId(*number) };
        image.partition(tp).map(|_| tp)
    });
    known.collect()
}
