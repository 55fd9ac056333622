//! Input and output of the coordinator of a group of the consumer protocol.

use super::assignor::Assignor;
use crate::group::{GroupError, GroupPhase};
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_metadata::{GroupEpoch, Partitions};

/// Member epoch in `ConsumerGroupHeartbeat` of a member that joins, or joins again without any partitions.
pub const JOIN_EPOCH: i32 = 0;
/// Member epoch of a member that leaves for good.
pub const LEAVE_EPOCH: i32 = -1;
/// Member epoch of a static member that leaves temporarily.
pub const LEAVE_TEMPORARILY_EPOCH: i32 = -2;

/// Limits and time-outs for groups of the consumer protocol.
#[derive(Clone, Debug)]
pub struct ConsumerGroupLimits {
    /// `group.consumer.session.timeout.ms`: silence after which a member is removed.
    pub session_timeout_ms: u32,
    /// `group.consumer.heartbeat.interval.ms`: interval at which members are told to send heartbeats.
    pub heartbeat_interval_ms: u32,
    /// `group.consumer.max.size`
    pub max_members: usize,
    /// `group.consumer.assignors`: assignors that members may choose. The first one is used if no member
    /// chooses.
    pub assignors: Vec<Assignor>,
    /// Longer rebalance time-outs are reduced to this.
    pub rebalance_timeout_max_ms: u32,
    /// Most bytes of one regular expression.
    pub max_regex_bytes: usize,
    /// Most bytes of one member's identifiers and subscription together.
    pub max_member_bytes: usize,
    /// Most bytes of all members together: a change of all of them must fit into one Raft entry.
    pub max_group_bytes: usize,
    /// Pause before a failed proposal is sent again.
    pub propose_retry_ms: u32,
}

impl Default for ConsumerGroupLimits {
    fn default() -> Self {
        Self {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            max_members: 1_000,
            assignors: Assignor::ALL.to_vec(),
            rebalance_timeout_max_ms: 3_600_000,
            max_regex_bytes: 4 << 10,
            max_member_bytes: 1 << 20,
            max_group_bytes: 4 << 20,
            propose_retry_ms: 500,
        }
    }
}

/// A ConsumerGroupHeartbeat request. Fields that are `None` have not changed since the member's last request.
#[derive(Clone, Debug)]
pub struct HeartbeatRequest {
    /// Chosen by the client (version 1), or else by the broker that received its first request.
    pub member_id: Arc<str>,
    /// The member's epoch, or [`JOIN_EPOCH`], [`LEAVE_EPOCH`], [`LEAVE_TEMPORARILY_EPOCH`].
    pub epoch: i32,
    pub instance_id: Option<Arc<str>>,
    pub rack: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub rebalance_timeout_ms: Option<u32>,
    pub topics: Option<BTreeSet<Arc<str>>>,
    /// Since version 1. An empty value removes the regular expression.
    pub regex: Option<Arc<str>>,
    pub assignor: Option<Arc<str>>,
    /// Whether the member speaks the classic protocol. It then asks for no assignor.
    pub is_classic: bool,
    /// Partitions that the member owns; after a revocation, without those that it gave up.
    pub owned: Option<Partitions>,
}

impl HeartbeatRequest {
    /// Whether the request contains the member's full state, in which case the response contains its
    /// assignment.
    pub fn is_full(&self) -> bool {
        let subscription = self.topics.is_some() || self.regex.is_some();
        self.epoch == JOIN_EPOCH
            || (self.rebalance_timeout_ms.is_some() && subscription && self.owned.is_some())
    }
}

/// Response to a ConsumerGroupHeartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatResponse {
    pub member_id: Arc<str>,
    /// The member's new epoch, or [`LEAVE_EPOCH`] or [`LEAVE_TEMPORARILY_EPOCH`] for a member that left.
    pub epoch: i32,
    pub heartbeat_interval_ms: u32,
    /// Partitions that the member may consume, if they changed since the last response or the request was a
    /// full one.
    pub assignment: Option<Partitions>,
}

pub type HeartbeatResult = Result<HeartbeatResponse, GroupError>;

/// The agreed state of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerGroupDescription {
    pub phase: GroupPhase,
    pub epoch: GroupEpoch,
    /// The group epoch for which the target assignment was computed.
    pub target_epoch: GroupEpoch,
    pub assignor: Assignor,
    /// By member id.
    pub members: Vec<(Arc<str>, Arc<strandline_metadata::ConsumerMember>)>,
}
