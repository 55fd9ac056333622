//! The metadata that Raft agrees on, and the pure state machine that changes it.
//!
//! * `access`: users and access rules;
//! * `balancing`: whether the cluster balances itself, and why partitions are where they are;
//! * `broker_state`: whether each broker works, is away or has been replaced;
//! * `command`: everything that may be proposed;
//! * `image`: the agreed state;
//! * `machine`: the only code that turns one image into the next;
//! * `configs`: the table of topic configurations;
//! * `consumer_group`: the agreed state of groups of the new consumer protocol;
//! * `group_bytes`: how much memory consumer groups take;
//! * `inventory`: the kinds of state that backups and links carry;
//! * `links`: links to other clusters, with their topics and groups;
//! * `node_configs`: configuration of nodes that changes while they run;
//! * `offsets`: the committed offsets of all groups;
//! * `registry`: schemas, subjects and contexts of the schema registry;
//! * `roles`: named sets of users and of an identity provider's groups;
//! * `sessions`: the sessions of single sign-on;
//! * `share`: settings, members and progress of share groups;
//! * `snapshot`: the encoding of a whole image;
//! * `tier`: the records of tiered topics that are in the bucket;
//! * `transactions`: transactional ids, their open transactions and unconfirmed markers;
//! * `version`: the metadata version that all nodes of a cluster support.

pub mod access;
pub mod balancing;
pub mod broker_state;
pub mod command;
pub mod configs;
pub mod consumer_group;
pub mod coordinators;
mod group_bytes;
pub mod image;
mod invariants;
pub mod inventory;
pub mod links;
pub mod machine;
pub mod node_configs;
pub mod offset_clock;
pub mod offsets;
mod positions;
pub mod quotas;
pub mod registry;
pub mod rejection;
pub mod roles;
pub mod sessions;
pub mod share;
pub mod slow;
pub mod snapshot;
pub mod subscription;
pub mod tier;
pub mod transactions;
pub mod version;

pub use access::{
    Acl, AclOperation, AclPermission, CredentialChange, PatternType, ResourceType, ScramCredential,
    ScramMechanism, UserCredentials,
};
pub use broker_state::{BrokerState, RecordedState};
pub use command::{Command, CommitMember, Election, ProposalOrder, Response};
pub use configs::TopicSettings;
pub use consumer_group::{ConsumerGroup, ConsumerGroupChange, ConsumerMember, GroupEpoch, Partitions};
pub use image::*;
pub use links::{Link, LinkKind, LinkState, LinkedTopic};
pub use node_configs::NodeConfigs;
pub use offset_clock::OffsetClock;
pub use offsets::offset_cost;
pub use rejection::Rejection;
pub use subscription::{Subscription, subscription};
pub use version::MetadataVersion;
