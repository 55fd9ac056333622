//! Input and output of the coordinator of a classic group.

use crate::group::GroupPhase;
use std::sync::Arc;
use strandline_record::Generation;

/// Limits and time-outs for classic groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupLimits {
    /// `group.min.session.timeout.ms`
    pub session_timeout_min_ms: u32,
    /// `group.max.session.timeout.ms`
    pub session_timeout_max_ms: u32,
    /// Longer rebalance time-outs are reduced to this.
    pub rebalance_timeout_max_ms: u32,
    /// `group.initial.rebalance.delay.ms`: how long an empty group waits for more members.
    pub initial_rebalance_delay_ms: u32,
    /// `group.max.size`: most members, including member ids that were given out but have not joined yet.
    pub max_members: usize,
    /// Most protocols that one member may name.
    pub max_protocols: usize,
    /// Most bytes of one member's identifiers and protocol metadata together.
    pub max_member_bytes: usize,
    /// Most bytes of all members together: a generation must fit into one Raft entry.
    pub max_group_bytes: usize,
    /// Most bytes of all assignments of a generation together.
    pub max_assignment_bytes: usize,
    /// Pause before a failed proposal is sent again.
    pub propose_retry_ms: u32,
}

impl Default for GroupLimits {
    fn default() -> Self {
        Self {
            session_timeout_min_ms: 6_000,
            session_timeout_max_ms: 1_800_000,
            rebalance_timeout_max_ms: 3_600_000,
            initial_rebalance_delay_ms: 250,
            max_members: 1_000,
            max_protocols: 16,
            max_member_bytes: 1 << 20,
            max_group_bytes: 4 << 20,
            max_assignment_bytes: 4 << 20,
            propose_retry_ms: 500,
        }
    }
}

/// A JoinGroup request.
#[derive(Clone, Debug)]
pub struct JoinRequest {
    /// Empty in the first request, then the id given by the coordinator.
    pub member_id: Arc<str>,
    /// `group.instance.id` of a static member (KIP-345).
    pub instance_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub session_timeout_ms: u32,
    /// How long a rebalance waits for this member (Kafka's `max.poll.interval.ms`). 0 stands for the session
    /// time-out.
    pub rebalance_timeout_ms: u32,
    pub protocol_type: Arc<str>,
    /// Name and metadata, in order of preference.
    pub protocols: Vec<(Arc<str>, Arc<[u8]>)>,
    /// JoinGroup 4 and later (KIP-394): a dynamic member first gets an id and must join again with it, so
    /// that lost responses leave no members without a client. The SDK always does this.
    pub require_known_member_id: bool,
    /// JoinGroup 9 and later (KIP-814): a returning static leader can be told to skip the assignment.
    pub can_skip_assignment: bool,
    /// A new, unique id for a member that has none.
    pub new_member_id: Arc<str>,
}

/// A SyncGroup request.
#[derive(Clone, Debug)]
pub struct SyncRequest {
    pub member_id: Arc<str>,
    pub instance_id: Option<Arc<str>>,
    pub generation: Generation,
    /// SyncGroup 5 and later; checked when present.
    pub protocol_type: Option<Arc<str>>,
    pub protocol: Option<Arc<str>>,
    /// Member ids and assignments from the leader; ignored from other members.
    pub assignments: Vec<(Arc<str>, Arc<[u8]>)>,
}

/// Response to a successful JoinGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinResponse {
    pub generation: Generation,
    pub protocol_type: Arc<str>,
    pub protocol: Arc<str>,
    pub leader: Arc<str>,
    pub member_id: Arc<str>,
    /// All members, in the leader's response only.
    pub members: Vec<JoinedMember>,
    /// The leader must use the existing assignment (KIP-814).
    pub skip_assignment: bool,
}

/// A member in the JoinGroup response for the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    pub member_id: Arc<str>,
    pub instance_id: Option<Arc<str>>,
    /// The member's metadata for the chosen protocol.
    pub metadata: Arc<[u8]>,
}

/// Response to a successful SyncGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncResponse {
    pub protocol_type: Arc<str>,
    pub protocol: Arc<str>,
    pub assignment: Arc<[u8]>,
}

/// Response to a request that may have waited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClassicResponse {
    Join(JoinResponse),
    Sync(SyncResponse),
}

/// State of a group for DescribeGroups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupDescription {
    pub phase: GroupPhase,
    /// The agreed generation; 0 before the first.
    pub generation: Generation,
    pub protocol_type: Arc<str>,
    pub protocol: Arc<str>,
    pub leader: Option<Arc<str>>,
    pub members: Vec<MemberDescription>,
}

/// A member in a [`GroupDescription`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberDescription {
    pub member_id: Arc<str>,
    pub instance_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    /// Metadata for the agreed protocol; empty while the member is not part of the agreed generation.
    pub metadata: Arc<[u8]>,
    pub assignment: Arc<[u8]>,
}
