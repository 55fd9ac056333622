//! Kafka's error codes for the broker's errors, chosen only here. Clients care whether a code
//! is retriable, and whether it makes them look for another broker.

use super::api::Code;
use crate::error::ServeError;
use kafka_protocol::error::ResponseError::{self, *};
use strandline_core::group::GroupError;
use strandline_metadata::{Rejection, ResourceType};

/// Returns the error code on the wire.
pub fn code(error: &ServeError) -> Code {
    response_error(error).code()
}

fn response_error(error: &ServeError) -> ResponseError {
    match error {
        ServeError::UnknownTopic(_) | ServeError::UnknownPartition => UnknownTopicOrPartition,
        ServeError::NotLeader { .. } => NotLeaderOrFollower,
        ServeError::FencedLeaderEpoch { .. } => FencedLeaderEpoch,
        ServeError::UnknownLeaderEpoch { .. } => UnknownLeaderEpoch,
        ServeError::NotEnoughReplicas { .. } => NotEnoughReplicas,
        ServeError::OffsetOutOfRange { .. } => OffsetOutOfRange,
        ServeError::OffsetNotAvailable => OffsetNotAvailable,
        ServeError::RecordTooLarge { .. } => MessageTooLarge,
        ServeError::CorruptRecord(_) => CorruptMessage,
        ServeError::InvalidRecord(_) | ServeError::InvalidRecords(_) => InvalidRecord,
        ServeError::OutOfOrderSequence(_) => OutOfOrderSequenceNumber,
        ServeError::DuplicateSequence => DuplicateSequenceNumber,
        ServeError::ProducerFenced(_) => InvalidProducerEpoch,
        ServeError::UnknownProducerId(_) => UnknownProducerId,
        ServeError::TimedOut => RequestTimedOut,
        // The batch may be in the log: a producer sends it again, and an idempotent one does so without a
        // duplicate.
        ServeError::Deposed => NotLeaderOrFollower,
        ServeError::ProposalUnknown(_) | ServeError::ClusterNotReady(_) => RequestTimedOut,
        ServeError::WriteFailed(_) => KafkaStorageError,
        // Retriable, and nothing was appended; another leader may have room.
        ServeError::StorageFull => KafkaStorageError,
        ServeError::KeysNotRead => LeaderNotAvailable,
        ServeError::Damaged(_) | ServeError::Storage(_) | ServeError::NotOpened(_) => KafkaStorageError,
        ServeError::ShuttingDown => NotLeaderOrFollower,
        ServeError::Throttled => ThrottlingQuotaExceeded,
        ServeError::Denied { resource, .. } => denied(*resource),
        ServeError::InvalidRequest(_) => InvalidRequest,
        ServeError::InvalidPartitions(_) => InvalidPartitions,
        ServeError::InvalidReplication(_) => InvalidReplicationFactor,
        ServeError::Rejected(rejection) => of_rejection(rejection),
        ServeError::NotCoordinator(_) => NotCoordinator,
        ServeError::NotController(_) => NotController,
        ServeError::Group(error) => of_group(error),
        ServeError::TransactionsUnavailable => TransactionalIdAuthorizationFailed,
        ServeError::NotInTransaction(_) => InvalidTxnState,
        // Every client repeats a batch after this code, and none looks for a coordinator.
        ServeError::TransactionUnverified(_) => NotEnoughReplicas,
        ServeError::WrongProducerId { .. } => InvalidProducerIdMapping,
        ServeError::UnknownTransactionalId(_) => TransactionalIdNotFound,
        ServeError::ConcurrentTransactions => ConcurrentTransactions,
        ServeError::InvalidTransactionTimeout { .. } => InvalidTransactionTimeout,
        ServeError::TransactionWithDedup => PolicyViolation,
        ServeError::UnstableOffsets => UnstableOffsetCommit,
    }
}

/// Returns the error code for a missing right on a resource.
pub fn denied(resource: ResourceType) -> ResponseError {
    match resource {
        ResourceType::Topic => TopicAuthorizationFailed,
        ResourceType::Group => GroupAuthorizationFailed,
        ResourceType::TransactionalId => TransactionalIdAuthorizationFailed,
        ResourceType::Cluster | ResourceType::User | ResourceType::Subject => ClusterAuthorizationFailed,
    }
}

/// Returns the error code for a request about a group. Temporary failures have their own codes there.
pub fn group_code(error: &ServeError) -> Code {
    match error {
        ServeError::ClusterNotReady(_) => CoordinatorLoadInProgress.code(),
        ServeError::ProposalUnknown(_) | ServeError::ShuttingDown | ServeError::Throttled => {
            CoordinatorNotAvailable.code()
        }
        // The coordinator uses this rejection only for invalid group ids.
        ServeError::Rejected(Rejection::InvalidName(_)) => InvalidGroupId.code(),
        error => code(error),
    }
}

/// Returns the error code for InitProducerId. Every retriable error becomes "load in progress": with any
/// other code a producer would look for the coordinator of its transactions, and it has none.
pub fn producer_id_code(error: &ServeError) -> Code {
    match ResponseError::try_from_code(group_code(error)) {
        Some(retriable) if retriable.is_retriable() => CoordinatorLoadInProgress.code(),
        _ => group_code(error),
    }
}

fn of_rejection(rejection: &Rejection) -> ResponseError {
    match rejection {
        Rejection::TopicExists(_) => TopicAlreadyExists,
        Rejection::UnknownTopic | Rejection::UnknownPartition => UnknownTopicOrPartition,
        Rejection::InvalidConfig { .. } => InvalidConfig,
        Rejection::InvalidName(_) => InvalidTopicException,
        Rejection::InvalidReplicas(_) => InvalidReplicaAssignment,
        Rejection::PartitionCountChanged(_) => InvalidPartitions,
        Rejection::UnknownGroup => GroupIdNotFound,
        Rejection::GroupNotEmpty => NonEmptyGroup,
        Rejection::IllegalGeneration { .. } | Rejection::StaleGeneration(_) => IllegalGeneration,
        Rejection::StaleMemberEpoch { .. } => StaleMemberEpoch,
        Rejection::OtherGroupProtocol => InconsistentGroupProtocol,
        Rejection::UnknownMember => UnknownMemberId,
        Rejection::RebalanceInProgress => RebalanceInProgress,
        // Only requests about groups get this error. The client then looks for the coordinator and asks
        // again.
        Rejection::Outdated { .. } => NotCoordinator,
        Rejection::TooManyGroups(_) => PolicyViolation,
        Rejection::UnknownBroker(_) => BrokerIdNotRegistered,
        Rejection::NoEligibleReplica => EligibleLeadersNotAvailable,
        Rejection::NotReplica(_) => InvalidReplicaAssignment,
        Rejection::NotLeader | Rejection::StalePartition { .. } => NotLeaderOrFollower,
        Rejection::StaleBrokerEpoch { .. } => StaleBrokerEpoch,
        Rejection::AlreadyFormed
        | Rejection::NotFormed
        | Rejection::WrongCluster(_)
        | Rejection::WrongDirectory { .. }
        | Rejection::BrokerFenced(_)
        | Rejection::BrokerNotFenced(_)
        | Rejection::BrokerHoldsReplicas { .. }
        | Rejection::AlreadyAssigned
        | Rejection::StaleGroupVersion(_)
        | Rejection::Registry(_)
        | Rejection::Transaction(_)
        | Rejection::Invalid(_) => InvalidRequest,
    }
}

fn of_group(error: &GroupError) -> ResponseError {
    match error {
        GroupError::NotCoordinator => NotCoordinator,
        GroupError::MemberIdRequired { .. } => MemberIdRequired,
        GroupError::UnknownMemberId => UnknownMemberId,
        GroupError::IllegalGeneration => IllegalGeneration,
        GroupError::FencedInstanceId => FencedInstanceId,
        GroupError::RebalanceInProgress => RebalanceInProgress,
        GroupError::InconsistentGroupProtocol => InconsistentGroupProtocol,
        GroupError::InvalidSessionTimeout { .. } => InvalidSessionTimeout,
        GroupError::GroupMaxSizeReached => GroupMaxSizeReached,
        GroupError::InvalidRequest(_) => InvalidRequest,
        GroupError::Refused(rejection) => of_rejection(rejection),
        GroupError::FencedMemberEpoch => FencedMemberEpoch,
        GroupError::StaleMemberEpoch => StaleMemberEpoch,
        GroupError::UnreleasedInstanceId => UnreleasedInstanceId,
        GroupError::UnsupportedAssignor(_) => UnsupportedAssignor,
        GroupError::InvalidRegularExpression(_) => InvalidRegularExpression,
        // The group distributes other things than partitions and cannot migrate.
        GroupError::OtherProtocol => GroupIdNotFound,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::{LeaderEpoch, Offset};

    #[test]
    fn a_producer_without_an_id_retries_at_the_same_node() {
        for error in [
            ServeError::ProposalUnknown(String::new()),
            ServeError::ClusterNotReady(String::new()),
            ServeError::ShuttingDown,
        ] {
            assert_eq!(producer_id_code(&error), CoordinatorLoadInProgress.code(), "{error:?}");
        }
        let final_one = ServeError::InvalidRequest(String::new());
        assert_eq!(producer_id_code(&final_one), InvalidRequest.code());
    }

    /// Clients retry after a retriable code, perhaps at another broker.
    #[test]
    fn retriable_errors_have_retriable_codes() {
        let epoch = LeaderEpoch(1);
        for error in [
            ServeError::UnknownPartition,
            ServeError::NotLeader { leader: None, epoch },
            ServeError::FencedLeaderEpoch { asked: epoch, current: epoch },
            ServeError::UnknownLeaderEpoch { asked: epoch, current: epoch },
            ServeError::NotEnoughReplicas { isr: 1, min_isr: 2 },
            ServeError::OffsetNotAvailable,
            ServeError::TimedOut,
            ServeError::Deposed,
            ServeError::WriteFailed(String::new()),
            ServeError::StorageFull,
            ServeError::Damaged(Offset(1)),
            ServeError::ShuttingDown,
            ServeError::ClusterNotReady(String::new()),
            ServeError::NotCoordinator(None),
        ] {
            assert!(response_error(&error).is_retriable(), "{error:?}");
        }
        for error in [
            ServeError::OffsetOutOfRange { log_start: Offset(0), end: Offset(0) },
            ServeError::RecordTooLarge { size: 2, max: 1 },
            ServeError::InvalidRecord(String::new()),
            ServeError::InvalidRecords(Vec::new()),
            ServeError::InvalidRequest(String::new()),
            ServeError::Rejected(Rejection::GroupNotEmpty),
            ServeError::Group(GroupError::FencedInstanceId),
            ServeError::Group(GroupError::InconsistentGroupProtocol),
        ] {
            assert!(!response_error(&error).is_retriable(), "{error:?}");
        }
    }
}
