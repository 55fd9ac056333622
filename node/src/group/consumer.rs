//! Groups of the consumer protocol (KIP-848): heartbeats and descriptions.

use super::Groups;
use super::cell::{Effects, ProtocolState, Waiter};
use crate::config::NodeConfig;
use crate::error::ServeError;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_core::group::classic::{GroupDescription, MemberDescription};
use strandline_core::group::consumer::{
    ConsumerGroupDescription, HeartbeatRequest, HeartbeatResponse, HeartbeatResult, JOIN_EPOCH,
};
use strandline_core::group::{GroupError, GroupPhase, ReplyId};
use strandline_metadata::share::ConsumerTimeouts;
use strandline_metadata::{ConsumerMember, Image, Partitions};
use strandline_record::Generation;
use strandline_wire::assign::{Assignment, Subscription};
use tokio::sync::oneshot;

/// Time limit for a heartbeat. Clients give up after 30 s (Kafka's `request.timeout.ms`), so they get a response before
/// that.
pub(super) const HEARTBEAT_WAIT: Duration = Duration::from_secs(10);

impl NodeConfig {
    /// The times of members whose group has no settings of its own.
    pub(crate) fn consumer_timeouts(&self) -> ConsumerTimeouts {
        let ms = |duration: Duration| u32::try_from(duration.as_millis()).unwrap_or(u32::MAX);
        ConsumerTimeouts {
            session_ms: ms(self.group_consumer_session_timeout),
            heartbeat_ms: ms(self.group_consumer_heartbeat_interval),
        }
    }
}

impl Groups {
    /// Handles ConsumerGroupHeartbeat. The first member that joins with the consumer protocol converts a
    /// classic group; that fails with [`GroupError::OtherProtocol`] if the group distributes anything
    /// other than partitions.
    pub async fn consumer_heartbeat(
        self: &Arc<Self>,
        group: &str,
        request: HeartbeatRequest,
    ) -> Result<HeartbeatResponse, ServeError> {
        if request.epoch == JOIN_EPOCH {
            self.check_not_share_group(group).await?;
            self.migrate(group).await?;
        }
        let response = self.ask_consumer_group(group, request)?;
        // The change may be committed, now or later: the member repeats its full heartbeat.
        let timed_out =
            || ServeError::ClusterNotReady("the change of the group is not committed yet".to_owned());
        self.await_response(group, response, HEARTBEAT_WAIT, timed_out).await
    }

    fn ask_consumer_group(
        self: &Arc<Self>,
        group: &str,
        request: HeartbeatRequest,
    ) -> Result<oneshot::Receiver<HeartbeatResult>, ServeError> {
        let reply = ReplyId(self.next_reply.fetch_add(1, Ordering::Relaxed));
        let (tx, rx) = oneshot::channel();
        self.on_cell(group, |cell, state, now| {
            let image = self.applied_image()?;
            if let Some(ProtocolState::Classic(classic)) = &state.group {
                match (classic.is_idle(), request.epoch) {
                    (true, _) => {}
                    (false, JOIN_EPOCH) => return Err(protocol_changing()),
                    // The member was absent for so long that the group has changed its protocol since.
                    (false, _) => return Err(ServeError::Group(GroupError::UnknownMemberId)),
                }
                let next = ProtocolState::consumer(&group.into(), &image, &self.limits, now);
                self.replace(cell, state, next);
            }
            let Some(ProtocolState::Consumer(consumers)) = state.group.as_mut() else {
                unreachable!("just made one, and a cell in use has a group")
            };
            let effects = consumers.heartbeat(request, reply, &image, now);
            state.waiting.insert(reply, Waiter::Consumer(tx));
            self.carry_out(cell, state, Effects::Consumer(effects));
            Ok(())
        })??;
        Ok(rx)
    }

    /// Describes a group that this node coordinates, or returns `None` if it does not use the consumer
    /// protocol.
    pub fn describe_consumers(
        self: &Arc<Self>,
        group: &str,
    ) -> Result<Option<ConsumerGroupDescription>, ServeError> {
        self.on_cell(group, |_, state, _| match &state.group {
            Some(ProtocolState::Consumer(state)) => {
                Some(state.describe()).filter(|d| d.phase != GroupPhase::Dead)
            }
            _ => None,
        })
    }

    /// Whether the committed group uses the consumer protocol.
    pub fn is_consumer_protocol(&self, group: &str) -> bool {
        self.context.image().consumer_groups.get(group).is_some()
    }
}

/// The group is changing its protocol (the last member has left, or the first is about to join), and that is
/// not committed yet.
pub(super) fn protocol_changing() -> ServeError {
    ServeError::ClusterNotReady("the last change of the group is not committed yet".to_owned())
}

/// Describes the group in the terms of a classic group, for clients that know no others: the group epoch as
/// its generation, the assignor as its protocol, and members in Kafka's consumer protocol encoding.
pub(super) fn as_classic(description: ConsumerGroupDescription, image: &Image) -> GroupDescription {
    let member = |(id, member): (Arc<str>, Arc<ConsumerMember>)| MemberDescription {
        member_id: id,
        instance_id: member.instance_id.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        metadata: subscription_bytes(&member),
        assignment: assignment_bytes(&member.assigned, image),
    };
    GroupDescription {
        phase: description.phase,
        generation: Generation(description.epoch.0),
        protocol_type: "consumer".into(),
        protocol: if description.members.is_empty() { "".into() } else { description.assignor.name().into() },
        leader: None,
        members: description.members.into_iter().map(member).collect(),
    }
}

fn subscription_bytes(member: &ConsumerMember) -> Arc<[u8]> {
    let topics = member.topics.iter().map(|name| name.to_string()).collect();
    // A description omits what does not fit into that encoding.
    Subscription { topics, ..Subscription::default() }.encode().unwrap_or_default().into()
}

pub(super) fn assignment_bytes(assigned: &Partitions, image: &Image) -> Arc<[u8]> {
    let partitions = assigned
        .iter()
        .filter_map(|tp| Some((image.topics.get(&tp.topic)?.name.to_string(), tp.partition.0)))
        .collect();
    Assignment { partitions, user_data: None }.encode().unwrap_or_default().into()
}

/// Error of a classic request to a group that uses the consumer protocol.
pub(super) fn not_classic(joins: bool) -> ServeError {
    // A member that joins a group with members has got its response before.
    if joins { protocol_changing() } else { ServeError::Group(GroupError::UnknownMemberId) }
}
