#![warn(missing_docs)]
#![doc = include_str!("lib.md")]

mod admin;
mod advertised;
#[doc(hidden)]
pub mod backoff;
mod call;
mod client;
mod commits;
mod connection;
mod consumer;
mod deadline;
mod decoding;
mod doctor;
mod error;
mod files;
#[doc(hidden)]
pub mod gateway;
mod health;
mod inner;
mod isolation;
pub mod links;
mod login;
mod metadata;
#[cfg(test)]
mod mock;
mod offsets;
mod pacer;
mod producer;
pub mod queue;
mod read;
mod record_ref;
mod resolve;
pub mod schemas;
#[doc(hidden)]
pub mod scram;
mod settings;
mod silence;
mod stream;
#[cfg(feature = "opentelemetry")]
mod telemetry;
#[cfg(test)]
mod tests;
mod tls;
mod types;
mod unconfirmed;
mod verdict;
mod watchdog;

pub use admin::Admin;
pub use admin::access::{
    AccessAnswer, AccessFilter, AccessQuestion, AccessRule, AclFilter, AclOperation, AclResource, AclRule,
    CallerCheck, HiddenKinds, NameMatching, Permission, ResourceType, Role, SubjectRule, SubjectRuleFilter,
    User, WhoAmI,
};
pub use admin::access::{LoginOutcome, LoginRefusal, LoginStart, Session, SignOnAttempt};
pub use admin::backlog::{Backlog, LogExtent};
pub use admin::backup::{Quota, QuotaName, Restore, StoredBatches};
pub use admin::bottlenecks::{Bottleneck, BottleneckOwner, BottleneckReport};
pub use admin::cluster::{ClusterStatus, LeaderCount, MetadataVersions, RemovalProgress};
pub use admin::damage::{AcceptedLoss, DamagedRange};
pub use admin::groups::{GroupDescription, GroupListing, GroupMember};
pub use admin::node_settings::NodeSetting;
pub use admin::nodes::{
    CertificateReport, DiskHealth, DiskReport, DrainProgress, Figure, ListenerReport, NodeReport, NodeState,
    NodeStatus, TopicFigures,
};
pub use admin::observe::NodeView;
pub use admin::preview::TopicChange;
pub use admin::replicas::{Balancing, MoveProgress, ReplicaMove, TopicReplication, UncleanChoice, Wait};
pub use admin::stop::StopCheck;
pub use admin::tiers::TierDescription;
pub use admin::topics::{CreatedTopic, NewTopic, TopicConfig};
pub use admin::transactions::{PendingOffset, TransactionDescription};
pub use admin::users::{StoredCredential, StoredUser};
pub use async_trait::async_trait;
pub use client::{Client, ClientBuilder};
pub use commits::CommittedOffset;
pub use connection::{Connector, Io, tcp_connector};
pub use consumer::{
    Assignor, AutoOffsetReset, Consumer, ConsumerBuilder, ConsumerHandle, ConsumerStatistics, Lag,
    LostProgress, PartitionStream, RebalanceListener,
};
#[doc(hidden)]
pub use decoding::ReadLimits;
pub use doctor::{Diagnosis, FINDING_KINDS, Finding, FindingCause, FindingGroup, FindingKind, Urgency};
pub use error::{Error, ErrorCode, ErrorKind, LeaderHint, Reason, Result};
#[doc(hidden)]
pub use files::read_bytes as read_small_file;
pub use health::ConnectionState;
pub use inner::Clock;
pub use isolation::Isolation;
pub use login::{Credentials, Token};
pub use metadata::{Broker, PartitionDescription, TopicDescription};
pub use offsets::ListedOffset;
pub use producer::{
    Acks, Compression, DeliveryHandle, Producer, ProducerBuilder, ProducerSink, ProducerStatistics,
    Transaction, TransactionOutcome, TrySendError,
};
pub use queue::{Job, Queue};
pub use read::{Page, ReadOptions};
pub use record_ref::RecordRef;
pub use settings::{SETTINGS, Settings};
#[doc(hidden)]
pub use strandline_wire::{letters, pem, shell, sign_on::is_session_token};
pub use tls::Tls;
pub use types::{
    ConsumerRecord, Delivery, Header, OffsetAndMetadata, OffsetSpec, Record, TopicId, TopicPartition,
};
pub use verdict::{NodeFault, Shortfall, Unserved, Verdict};

/// Compiles the examples of the manual.
#[cfg(all(doctest, feature = "schemas"))]
#[doc = include_str!("../../ops/docs/develop/sdk.md")]
struct Manual;

/// Compiles the examples of the manual's page on transactions.
#[cfg(doctest)]
#[doc = include_str!("../../ops/docs/develop/transactions.md")]
struct TransactionsManual;

/// Compiles the example of the manual's page on queues.
#[cfg(doctest)]
#[doc = include_str!("../../ops/docs/develop/queues.md")]
struct QueuesManual;
