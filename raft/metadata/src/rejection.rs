//! Reasons for which `apply` rejects a command.

use crate::consumer_group::GroupEpoch;
use crate::links::LinkRejection;
use crate::registry::Refusal;
use crate::transactions::TransactionRejection;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use strandline_record::{BrokerEpoch, BrokerId, Generation, LeaderEpoch, PartitionEpoch};
use uuid::Uuid;

/// Reason why a command had no effect. (A rejected AlterPartition ends nothing for its sender: an earlier
/// copy may still be applied.)
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    #[error("the cluster has been formed already")]
    AlreadyFormed,
    #[error("the cluster has not been formed yet")]
    NotFormed,
    #[error("this broker belongs to cluster {0}")]
    WrongCluster(Uuid),
    #[error("broker {id} is registered with another data directory ({registered})")]
    WrongDirectory { id: BrokerId, registered: Uuid },
    #[error("broker {0} is not registered")]
    UnknownBroker(BrokerId),
    #[error("the broker epoch is stale (current: {current})")]
    StaleBrokerEpoch { current: BrokerEpoch },
    #[error("broker {0} is fenced")]
    BrokerFenced(BrokerId),
    #[error("broker {0} must be fenced first")]
    BrokerNotFenced(BrokerId),
    #[error("broker {id} still holds {replicas} replicas")]
    BrokerHoldsReplicas { id: BrokerId, replicas: u32 },
    #[error("topic {0} exists already")]
    TopicExists(Arc<str>),
    #[error("no such topic")]
    UnknownTopic,
    #[error("no such partition")]
    UnknownPartition,
    #[error(
        "the partition changed meanwhile (leader epoch {leader_epoch}, partition epoch {partition_epoch})"
    )]
    StalePartition { leader_epoch: LeaderEpoch, partition_epoch: PartitionEpoch },
    #[error("only the partition's leader may propose this")]
    NotLeader,
    #[error("broker {0} is not a replica of the partition")]
    NotReplica(BrokerId),
    #[error("no eligible replica is alive")]
    NoEligibleReplica,
    #[error("the partition count changed meanwhile (now {0})")]
    PartitionCountChanged(i32),
    #[error("invalid replica list: {0}")]
    InvalidReplicas(String),
    #[error("configuration {key}: {reason}")]
    InvalidConfig { key: String, reason: String },
    #[error("invalid name: {0}")]
    InvalidName(String),
    #[error("no such group")]
    UnknownGroup,
    #[error("the group changed meanwhile (generation {0:?})")]
    StaleGeneration(Option<Generation>),
    #[error("generation {current} is current")]
    IllegalGeneration { current: Generation },
    #[error("no such member in the current generation")]
    UnknownMember,
    #[error("the group has members")]
    GroupNotEmpty,
    #[error("invalid command: {0}")]
    Invalid(String),
    /// A commit, or the replacement of a member, in a generation that has no assignments yet.
    #[error("the group is rebalancing")]
    RebalanceInProgress,
    #[error("the generation already has its assignments")]
    AlreadyAssigned,
    #[error("the group changed meanwhile (version {0:?})")]
    StaleGroupVersion(Option<u64>),
    #[error("the group has members of the other protocol")]
    OtherGroupProtocol,
    #[error("member epoch {current} is current")]
    StaleMemberEpoch { current: GroupEpoch },
    #[error(
        "the state changed at metadata index {changed}, after index {seen} on which this request was based; check \
         it and retry"
    )]
    Outdated { seen: u64, changed: u64 },
    #[error("{0}; delete unused groups, or lower offsets.retention.minutes")]
    TooManyGroups(String),
    #[error("{0}")]
    Registry(Refusal),
    #[error("{0}")]
    Transaction(TransactionRejection),
    #[error("{0}")]
    Link(LinkRejection),
    /// `is_share` is the type that the group has.
    #[error(
        "group '{group}' is a {} group, and an id has only one type; use another id, or delete the group",
        if *is_share { "share" } else { "consumer" }
    )]
    OtherGroupType { group: Arc<str>, is_share: bool },
}

impl From<LinkRejection> for Rejection {
    fn from(rejection: LinkRejection) -> Self {
        Rejection::Link(rejection)
    }
}

impl From<TransactionRejection> for Rejection {
    fn from(rejection: TransactionRejection) -> Self {
        Rejection::Transaction(rejection)
    }
}
