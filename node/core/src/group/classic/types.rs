//! Input and output of a group's coordinator.

use std::sync::Arc;
use strandline_metadata::{Command, Rejection};
use strandline_record::Generation;

/// Identifies the request that an answer belongs to. The caller chooses it; it is unique among unanswered
/// requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplyId(pub u64);

/// Identifies a proposal of one [`super::GroupState`], so that its failure can be reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId(pub u64);

/// The time of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time; all time-outs are measured with it.
    pub mono_ms: u64,
    /// Wall-clock time, for display only (`Group::changed_at_ms`).
    pub wall_ms: i64,
}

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
    /// that lost answers leave no members without a client. The SDK always does this.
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

/// Answer to a successful JoinGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinAnswer {
    pub generation: Generation,
    pub protocol_type: Arc<str>,
    pub protocol: Arc<str>,
    pub leader: Arc<str>,
    pub member_id: Arc<str>,
    /// All members, in the leader's answer only.
    pub members: Vec<JoinedMember>,
    /// The leader must use the existing assignment (KIP-814).
    pub skip_assignment: bool,
}

/// A member in the JoinGroup answer for the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    pub member_id: Arc<str>,
    pub instance_id: Option<Arc<str>>,
    /// The member's metadata for the chosen protocol.
    pub metadata: Arc<[u8]>,
}

/// Answer to a successful SyncGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncAnswer {
    pub protocol_type: Arc<str>,
    pub protocol: Arc<str>,
    pub assignment: Arc<[u8]>,
}

/// Answer to a request that may have waited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Join(JoinAnswer),
    Sync(SyncAnswer),
    Error(GroupError),
}

/// Work for the coordinator's task after an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    Reply {
        id: ReplyId,
        answer: Answer,
    },
    /// Propose the command to Raft. Success shows in the image; report any other outcome with
    /// [`super::GroupState::proposal_failed`].
    Propose {
        id: ProposalId,
        command: Command,
    },
}

/// Outcome of a proposal that did not succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposalFailure {
    /// `apply` refused it.
    Rejected(Rejection),
    /// There was no answer or no leader: the command may have been applied, or may still be.
    Unknown,
}

/// Reason for refusing a group request; the protocol front ends choose the wire codes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// Retriable: find the coordinator and ask again.
    #[error("this broker is not the group's coordinator; find the coordinator and retry")]
    NotCoordinator,
    #[error("join again with member id {member_id}")]
    MemberIdRequired { member_id: Arc<str> },
    #[error("unknown member; join again")]
    UnknownMemberId,
    #[error("the generation is not current; join again")]
    IllegalGeneration,
    #[error("another member now uses this group.instance.id")]
    FencedInstanceId,
    #[error("the group is rebalancing; join again")]
    RebalanceInProgress,
    #[error("the member supports no protocol that all other members support")]
    InconsistentGroupProtocol,
    #[error("the session timeout must be between {min_ms} and {max_ms} ms")]
    InvalidSessionTimeout { min_ms: u32, max_ms: u32 },
    #[error("the group has reached its maximum size")]
    GroupMaxSizeReached,
    #[error("invalid request: {0}")]
    InvalidRequest(&'static str),
    /// `apply` rejected the command for a reason that a retry does not change.
    #[error("refused: {0}")]
    Refused(Rejection),
}

/// State of a group, under Kafka's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupPhase {
    Empty,
    PreparingRebalance,
    CompletingRebalance,
    /// Only in groups of the consumer protocol (KIP-848): some member has not reached its target assignment.
    Reconciling,
    Stable,
    /// The group does not exist: it was never agreed, or was deleted.
    Dead,
}

impl GroupPhase {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Reconciling => "Reconciling",
            Self::Stable => "Stable",
            Self::Dead => "Dead",
        }
    }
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
