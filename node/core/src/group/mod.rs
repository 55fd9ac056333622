//! Consumer groups: the decisions of their coordinator, as one state machine for each protocol.
//!
//! * [`classic`]: Kafka's classic protocol, in which a member assigns the partitions;
//! * [`consumer`]: the consumer protocol (KIP-848), in which the coordinator assigns them.
//!
//! The state of a group lives at the broker that [`coordinator_for`] returns. Events go in (requests, the
//! agreed image, time), and [`Effect`]s come out (responses, commands to propose). There is no clock: each
//! event carries its time as [`Now`].

pub mod classic;
pub mod consumer;

use std::sync::Arc;
pub use strandline_metadata::coordinators::coordinator_for;
use strandline_metadata::{Command, Rejection};

/// Work for the coordinator's task after an event. `A` is the protocol's response to a successful request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect<A> {
    Reply {
        id: ReplyId,
        response: Result<A, GroupError>,
    },
    /// Propose the command to Raft. Success shows in the image; report any other outcome with
    /// `proposal_failed`.
    Propose {
        id: ProposalId,
        command: Command,
    },
}

/// Identifies the request that a response belongs to. The caller chooses it; it is unique among pending
/// requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplyId(pub u64);

/// Identifies a proposal of one coordinator, so that its failure can be reported.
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

/// Outcome of a proposal that did not succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposalFailure {
    /// `apply` refused it.
    Rejected(Rejection),
    /// There was no response or no leader: the command may have been applied, or may still be.
    Unknown,
}

/// Reason for refusing a group request; the protocol front ends choose the wire codes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// Retriable: find the coordinator and ask again.
    #[error("this broker is not the group's coordinator; find the coordinator and retry")]
    NotCoordinator,
    #[error("unknown member; join again")]
    UnknownMemberId,
    #[error("another member now uses this group.instance.id")]
    FencedInstanceId,
    #[error("the group has reached its maximum size")]
    GroupMaxSizeReached,
    #[error("invalid request: {0}")]
    InvalidRequest(&'static str),
    /// `apply` rejected the command for a reason that a retry does not change.
    #[error("refused: {0}")]
    Refused(Rejection),

    // Only in the classic protocol.
    #[error("join again with member id {member_id}")]
    MemberIdRequired { member_id: Arc<str> },
    #[error("the generation is not current; join again")]
    IllegalGeneration,
    #[error("the group is rebalancing; join again")]
    RebalanceInProgress,
    #[error("the member supports no protocol that all other members support")]
    InconsistentGroupProtocol,
    #[error("the session timeout must be between {min_ms} and {max_ms} ms")]
    InvalidSessionTimeout { min_ms: u32, max_ms: u32 },

    // Only in the consumer protocol.
    /// The member must give up all its partitions and join again.
    #[error("the member epoch is not current; join again without partitions")]
    FencedMemberEpoch,
    /// Only for commits: retry with the epoch from the next heartbeat.
    #[error("the member epoch is not current")]
    StaleMemberEpoch,
    #[error("the member with this group.instance.id has not left")]
    UnreleasedInstanceId,
    #[error("unsupported assignor; supported are: {0}")]
    UnsupportedAssignor(String),
    #[error("invalid regular expression: {0}")]
    InvalidRegularExpression(String),
    #[error(
        "the group has members of the classic protocol, and cannot switch while they are there: they are not consumers, \
         or their assignor keeps its own data in the assignments, as cooperative-sticky of librdkafka does"
    )]
    OtherProtocol,
}

/// State of a group, under Kafka's names. (Kafka's `Assigning` does not occur: a target assignment is agreed
/// together with the group epoch that requires it.)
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

/// The effects of the event in progress.
struct Outbox<A> {
    effects: Vec<Effect<A>>,
    next_proposal: u64,
}

impl<A> Outbox<A> {
    fn new() -> Self {
        Self { effects: Vec::new(), next_proposal: 0 }
    }

    fn reply(&mut self, id: ReplyId, response: A) {
        self.effects.push(Effect::Reply { id, response: Ok(response) });
    }

    fn refuse(&mut self, id: ReplyId, error: GroupError) {
        self.effects.push(Effect::Reply { id, response: Err(error) });
    }

    fn propose(&mut self, command: Command) -> ProposalId {
        let id = ProposalId(self.next_proposal);
        self.next_proposal += 1;
        self.effects.push(Effect::Propose { id, command });
        id
    }

    fn take(&mut self) -> Vec<Effect<A>> {
        std::mem::take(&mut self.effects)
    }
}
