//! Conversion between wire values and the broker's own. Error codes of the SDK's protocol are chosen only
//! here.

use crate::context::Context;
use crate::error::ServeError;
use crate::service::{Service, TopicRef};
use strandline_core::group::GroupError;
use strandline_metadata::Rejection;
use strandline_metadata::links::LinkRejection;
use strandline_metadata::transactions::TransactionRejection;
use strandline_record::{BrokerId, Isolation, LeaderEpoch, PartitionId, TopicId, TopicPartition};
use strandline_wire::v1::{self, ErrorCode, error::Cause};
use uuid::Uuid;

/// Returns the partition with this topic id (16 bytes) and number.
pub fn topic_partition(topic_id: &[u8], partition: i32) -> Result<TopicPartition, ServeError> {
    Ok(TopicPartition { topic: topic_id_of(topic_id)?, partition: PartitionId(partition) })
}

pub fn topic_id_of(bytes: &[u8]) -> Result<TopicId, ServeError> {
    Uuid::from_slice(bytes)
        .map(TopicId)
        .map_err(|_| ServeError::InvalidRequest(format!("a topic id has 16 bytes, not {}", bytes.len())))
}

pub fn topic_ref(id: &[u8]) -> Result<TopicRef<'static>, ServeError> {
    topic_id_of(id).map(TopicRef::Id)
}

pub fn topic_id_bytes(id: TopicId) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(id.0.as_bytes())
}

/// Converts a leader epoch; `-1` means "unknown" on the wire.
pub fn epoch_of(wire: i32) -> Option<LeaderEpoch> {
    (wire >= 0).then_some(LeaderEpoch(wire))
}

/// Converts an isolation. An unknown one is read as the strictest that this node has.
pub fn isolation(wire: i32) -> Isolation {
    match v1::Isolation::try_from(wire) {
        Ok(v1::Isolation::ReadUncommitted) => Isolation::Uncommitted,
        Ok(v1::Isolation::ReadCommitted) | Err(_) => Isolation::Committed,
    }
}

/// Converts an error. "Not leader" contains the leader; [`redirect`] adds its address.
pub fn error(context: &Context, error: &ServeError) -> v1::Error {
    let code = code(error);
    context.meters.grpc.failed(code);
    let mut wire = v1::Error { code: code as i32, message: error.to_string(), ..Default::default() };
    wire.copied_topic =
        matches!(error, ServeError::Rejected(Rejection::Link(LinkRejection::CopiedTopic { .. })));
    wire.set_cause(match error {
        ServeError::InvalidRecordState(_) => Cause::StaleReceipt,
        ServeError::QueueFull(_) => Cause::QueueFull,
        ServeError::InvalidTimestamp(_) => Cause::InvalidTimestamp,
        ServeError::QueuesUnavailable => Cause::Unsupported,
        ServeError::Denied { is_forwarded: true, .. } => Cause::CallerDenied,
        _ => Cause::Unspecified,
    });
    if let ServeError::NotLeader { leader, epoch } = error {
        wire.leader_epoch = Some(epoch.0);
        wire.leader_id = leader.map(|leader| leader.0);
    }
    if let ServeError::NotCoordinator(Some(broker)) | ServeError::NotController(Some(broker)) = error {
        wire.leader_id = Some(broker.0);
    }
    wire
}

/// Like [`error`], with the address of the node that the error names.
pub fn redirect(service: &Service, cause: &ServeError) -> v1::Error {
    let mut wire = error(service.context(), cause);
    add_address(service, &mut wire);
    wire
}

/// Adds the address at which the clients of a listener reach the node that an error names.
pub fn add_address(service: &Service, wire: &mut v1::Error) {
    let Some(id) = wire.leader_id else { return };
    let image = service.context().image();
    let address = image.broker(BrokerId(id)).and_then(|broker| service.address_of(&image, broker));
    wire.leader_endpoint = address.as_deref().unwrap_or_default().to_owned();
}

fn code(error: &ServeError) -> ErrorCode {
    match error {
        ServeError::UnknownTopic(_) | ServeError::UnknownPartition => ErrorCode::UnknownTopicOrPartition,
        ServeError::NotLeader { leader: Some(_), .. } => ErrorCode::NotLeader,
        ServeError::NotLeader { leader: None, .. } | ServeError::CutOff => ErrorCode::LeaderNotAvailable,
        ServeError::FencedLeaderEpoch { .. } => ErrorCode::FencedLeaderEpoch,
        ServeError::UnknownLeaderEpoch { .. } => ErrorCode::UnknownLeaderEpoch,
        ServeError::NotEnoughReplicas { .. } => ErrorCode::NotEnoughReplicas,
        ServeError::OffsetOutOfRange { .. } => ErrorCode::OffsetOutOfRange,
        ServeError::OffsetNotAvailable => ErrorCode::OffsetNotAvailable,
        ServeError::RecordTooLarge { .. } => ErrorCode::RecordTooLarge,
        ServeError::CorruptRecord(_) => ErrorCode::CorruptRecord,
        ServeError::InvalidRecord(_) | ServeError::InvalidRecords(_) => ErrorCode::InvalidRecord,
        ServeError::OutOfOrderSequence(_) => ErrorCode::OutOfOrderSequence,
        ServeError::DuplicateSequence => ErrorCode::DuplicateSequence,
        ServeError::ProducerFenced(_) => ErrorCode::ProducerFenced,
        ServeError::UnknownProducerId(_) => ErrorCode::UnknownProducerId,
        ServeError::TimedOut => ErrorCode::RequestTimedOut,
        ServeError::Deposed
        | ServeError::WriteFailed(_)
        | ServeError::LossUnconfirmed(_)
        | ServeError::ProposalUnknown(_) => ErrorCode::OutcomeUnknown,
        ServeError::StorageFull => ErrorCode::StorageFull,
        ServeError::KeysNotRead => ErrorCode::LeaderNotAvailable,
        ServeError::Damaged(_)
        | ServeError::DamagedRange(_)
        | ServeError::Storage(_)
        | ServeError::Bucket(_)
        | ServeError::NotOpened(_) => ErrorCode::StorageError,
        ServeError::ShuttingDown => ErrorCode::ShuttingDown,
        ServeError::Throttled | ServeError::OverQuota(_) | ServeError::TooManyProducers(_) => {
            ErrorCode::Throttled
        }
        ServeError::Denied { .. } => ErrorCode::AccessDenied,
        ServeError::InvalidRequest(_) => ErrorCode::InvalidRequest,
        ServeError::InvalidPartitions(_) => ErrorCode::InvalidPartitions,
        ServeError::InvalidReplication(_) => ErrorCode::InvalidReplicationFactor,
        ServeError::ClusterNotReady(_) => ErrorCode::ClusterNotReady,
        ServeError::Rejected(rejection) => rejection_code(rejection),
        ServeError::NotCoordinator(_) | ServeError::NotController(_) => ErrorCode::NotCoordinator,
        ServeError::Group(error) => group_code(error),
        ServeError::TransactionsUnavailable | ServeError::NotInTransaction(_) => ErrorCode::Rejected,
        ServeError::TransactionUnverified(_) | ServeError::SequenceUnconfirmed { .. } => {
            ErrorCode::NotEnoughReplicas
        }
        ServeError::WrongProducerId { .. } | ServeError::UnknownTransactionalId(_) => {
            ErrorCode::UnknownProducerId
        }
        ServeError::ConcurrentTransactions | ServeError::UnstableOffsets => ErrorCode::UnstableOffsets,
        ServeError::InvalidTransactionTimeout { .. } | ServeError::TransactionWithDedup => {
            ErrorCode::InvalidRequest
        }
        ServeError::LinksUnavailable | ServeError::LinkRefused(_) => ErrorCode::Rejected,
        ServeError::QueuesUnavailable | ServeError::InvalidRecordState(_) => ErrorCode::Rejected,
        ServeError::JournalFull | ServeError::TooManyUnanswered => ErrorCode::Throttled,
        ServeError::QueueFull(_) => ErrorCode::Throttled,
        ServeError::InvalidTimestamp(_) => ErrorCode::InvalidRecord,
        ServeError::OtherCluster(_) => ErrorCode::RequestTimedOut,
    }
}

fn rejection_code(rejection: &Rejection) -> ErrorCode {
    match rejection {
        Rejection::TopicExists(_) => ErrorCode::TopicExists,
        Rejection::UnknownTopic | Rejection::UnknownPartition => ErrorCode::UnknownTopicOrPartition,
        Rejection::InvalidConfig { .. } => ErrorCode::InvalidConfig,
        Rejection::InvalidName(_) => ErrorCode::InvalidTopic,
        Rejection::InvalidReplicas(_) => ErrorCode::InvalidReplicationFactor,
        Rejection::PartitionCountChanged(_) => ErrorCode::InvalidPartitions,
        Rejection::UnknownGroup => ErrorCode::GroupNotFound,
        Rejection::GroupNotEmpty => ErrorCode::GroupNotEmpty,
        Rejection::IllegalGeneration { .. }
        | Rejection::StaleGeneration(_)
        | Rejection::StaleMemberEpoch { .. } => ErrorCode::IllegalGeneration,
        Rejection::OtherGroupProtocol | Rejection::OtherGroupType { .. } => {
            ErrorCode::InconsistentGroupProtocol
        }
        Rejection::UnknownMember => ErrorCode::UnknownMemberId,
        Rejection::RebalanceInProgress => ErrorCode::RebalanceInProgress,
        Rejection::Outdated { .. } => ErrorCode::NotCoordinator,
        Rejection::UnknownBroker(_) => ErrorCode::NodeNotFound,
        Rejection::NoEligibleReplica => ErrorCode::LeaderNotAvailable,
        Rejection::Transaction(rejection) => transaction_code(*rejection),
        Rejection::Link(LinkRejection::Switching { .. }) => ErrorCode::NotEnoughReplicas,
        Rejection::Link(_)
        | Rejection::TooManyGroups(_)
        | Rejection::AlreadyFormed
        | Rejection::NotFormed
        | Rejection::WrongCluster(_)
        | Rejection::WrongDirectory { .. }
        | Rejection::StaleBrokerEpoch { .. }
        | Rejection::BrokerFenced(_)
        | Rejection::BrokerNotFenced(_)
        | Rejection::BrokerHoldsReplicas { .. }
        | Rejection::StalePartition { .. }
        | Rejection::NotLeader
        | Rejection::NotReplica(_)
        | Rejection::AlreadyAssigned
        | Rejection::StaleGroupVersion(_)
        | Rejection::Registry(_)
        | Rejection::Invalid(_) => ErrorCode::Rejected,
    }
}

/// The SDK's released enum of codes cannot grow, so transactions use existing ones (`transactions.proto`).
fn transaction_code(rejection: TransactionRejection) -> ErrorCode {
    match rejection {
        TransactionRejection::UnknownProducer => ErrorCode::UnknownProducerId,
        TransactionRejection::Fenced => ErrorCode::ProducerFenced,
        TransactionRejection::MarkersPending { .. } => ErrorCode::UnstableOffsets,
        TransactionRejection::Full => ErrorCode::Throttled,
        TransactionRejection::Aborted(_)
        | TransactionRejection::OtherOutcome(_)
        | TransactionRejection::NotOpen
        | TransactionRejection::LateRequest { .. } => ErrorCode::Rejected,
    }
}

/// The SDK does not create groups of the consumer protocol, but may commit for a member of one, or name one by
/// mistake.
fn group_code(error: &GroupError) -> ErrorCode {
    match error {
        GroupError::NotCoordinator => ErrorCode::NotCoordinator,
        GroupError::MemberIdRequired { .. } => ErrorCode::MemberIdRequired,
        GroupError::UnknownMemberId => ErrorCode::UnknownMemberId,
        GroupError::IllegalGeneration | GroupError::FencedMemberEpoch | GroupError::StaleMemberEpoch => {
            ErrorCode::IllegalGeneration
        }
        GroupError::FencedInstanceId | GroupError::UnreleasedInstanceId => ErrorCode::FencedInstanceId,
        GroupError::RebalanceInProgress => ErrorCode::RebalanceInProgress,
        GroupError::InconsistentGroupProtocol | GroupError::OtherProtocol => {
            ErrorCode::InconsistentGroupProtocol
        }
        GroupError::InvalidSessionTimeout { .. } => ErrorCode::InvalidSessionTimeout,
        GroupError::GroupMaxSizeReached => ErrorCode::Throttled,
        GroupError::InvalidRequest(_)
        | GroupError::UnsupportedAssignor(_)
        | GroupError::InvalidRegularExpression(_) => ErrorCode::InvalidRequest,
        GroupError::Refused(rejection) => rejection_code(rejection),
    }
}
