//! Kafka's error codes for the broker's errors, chosen only here. Clients care whether a code
//! is retriable, and whether it makes them look for another broker.

use super::api::Code;
use crate::error::ServeError;
use kafka_protocol::error::ResponseError::{self, *};
use kafka_protocol::messages::ApiKey;
use strandline_core::group::GroupError;
use strandline_metadata::links::LinkRejection;
use strandline_metadata::transactions::TransactionRejection;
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
        ServeError::TimedOut | ServeError::LossUnconfirmed(_) => RequestTimedOut,
        // The batch may be in the log: a producer sends it again, and an idempotent one does so without a
        // duplicate.
        ServeError::Deposed | ServeError::CutOff => NotLeaderOrFollower,
        ServeError::ProposalUnknown(_) | ServeError::ClusterNotReady(_) => RequestTimedOut,
        ServeError::WriteFailed(_) => KafkaStorageError,
        // Retriable, and nothing was appended; another leader may have room.
        ServeError::StorageFull => KafkaStorageError,
        ServeError::KeysNotRead => LeaderNotAvailable,
        ServeError::Damaged(_)
        | ServeError::DamagedRange(_)
        | ServeError::Storage(_)
        | ServeError::Bucket(_)
        | ServeError::NotOpened(_) => KafkaStorageError,
        ServeError::ShuttingDown => NotLeaderOrFollower,
        ServeError::Throttled => ThrottlingQuotaExceeded,
        // Producers of every library repeat a request after this code, but not all after the one above.
        ServeError::OverQuota(_)
        | ServeError::JournalFull
        | ServeError::TooManyUnanswered
        | ServeError::TooManyProducers(_) => RequestTimedOut,
        ServeError::Denied { resource, .. } => denied(*resource),
        ServeError::InvalidRequest(_) => InvalidRequest,
        ServeError::InvalidPartitions(_) => InvalidPartitions,
        ServeError::InvalidReplication(_) => InvalidReplicationFactor,
        ServeError::Rejected(rejection) => of_rejection(rejection),
        ServeError::NotCoordinator(_) => NotCoordinator,
        ServeError::NotController(_) => NotController,
        ServeError::Group(error) => of_group(error),
        // This code makes a client fail at once; after others it would retry forever.
        ServeError::TransactionsUnavailable => TransactionalIdAuthorizationFailed,
        ServeError::NotInTransaction(_) => InvalidTxnState,
        // Every client repeats a batch after this code, and none looks for a coordinator.
        ServeError::TransactionUnverified(_) | ServeError::SequenceUnconfirmed { .. } => NotEnoughReplicas,
        ServeError::WrongProducerId { .. } => InvalidProducerIdMapping,
        ServeError::UnknownTransactionalId(_) => TransactionalIdNotFound,
        ServeError::ConcurrentTransactions => ConcurrentTransactions,
        ServeError::InvalidTransactionTimeout { .. } => InvalidTransactionTimeout,
        ServeError::TransactionWithDedup => PolicyViolation,
        ServeError::UnstableOffsets => UnstableOffsetCommit,
        ServeError::LinksUnavailable | ServeError::LinkRefused(_) => PolicyViolation,
        ServeError::OtherCluster(_) => RequestTimedOut,
        ServeError::QueuesUnavailable => UnsupportedVersion,
        ServeError::InvalidRecordState(_) => InvalidRecordState,
        ServeError::QueueFull(_) => OffsetNotAvailable,
        ServeError::InvalidTimestamp(_) => InvalidTimestamp,
    }
}

/// Returns the error code for a missing permission on a resource.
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

/// Returns the error code for InitProducerId without a transactional id. Every retriable error becomes "load in
/// progress": with any other code a producer would look for the coordinator of its transactions, and it has none.
pub fn producer_id_code(error: &ServeError) -> Code {
    match ResponseError::try_from_code(group_code(error)) {
        Some(retriable) if retriable.is_retriable() => CoordinatorLoadInProgress.code(),
        _ => group_code(error),
    }
}

/// Returns the error code for a request about a transaction. A client ends at a code that its version does not know.
pub fn transaction_code(error: &ServeError, key: ApiKey, version: i16) -> Code {
    // KIP-588. TxnOffsetCommit has no such version, and librdkafka would not take the newer code for final there.
    let knows_fenced = match key {
        ApiKey::InitProducerId => version >= 4,
        ApiKey::AddPartitionsToTxn | ApiKey::AddOffsetsToTxn | ApiKey::EndTxn => version >= 2,
        _ => false,
    };
    match response_error(error) {
        InvalidProducerEpoch if knows_fenced => ProducerFenced.code(),
        InvalidTxnState if key == ApiKey::TxnOffsetCommit && version >= 4 => TransactionAbortable.code(),
        // A topic that changes its direction. After this code the client adds the partition again.
        NotEnoughReplicas if key == ApiKey::AddPartitionsToTxn => ConcurrentTransactions.code(),
        // The client then looks for its coordinator again, and so leaves a node that is cut off.
        RequestTimedOut => CoordinatorNotAvailable.code(),
        _ => group_code(error),
    }
}

/// Returns the error code for a batch.
pub fn produce_code(error: &ServeError, version: i16) -> Code {
    match response_error(error) {
        // KIP-890: the producer can go on after an abort.
        InvalidTxnState if version >= 11 => TransactionAbortable,
        // Not every client repeats a batch after the codes of a coordinator.
        ConcurrentTransactions | CoordinatorLoadInProgress => NotEnoughReplicas,
        other => other,
    }
    .code()
}

/// Returns the error code for a partition of ShareFetch. Java's client throws at most retriable codes there.
pub fn share_fetch_code(error: &ServeError) -> Code {
    match response_error(error) {
        known @ (UnknownTopicOrPartition | KafkaStorageError | CorruptMessage) => known,
        // The group or its progress is missing here. The next heartbeat corrects the assignment.
        GroupIdNotFound | InvalidRecordState => NotLeaderOrFollower,
        other if other.is_retriable() => NotLeaderOrFollower,
        other => other,
    }
    .code()
}

fn of_rejection(rejection: &Rejection) -> ResponseError {
    match rejection {
        Rejection::TopicExists(_) => TopicAlreadyExists,
        Rejection::UnknownTopic | Rejection::UnknownPartition => UnknownTopicOrPartition,
        Rejection::InvalidConfig { .. } => InvalidConfig,
        Rejection::InvalidName(_) => InvalidTopicException,
        Rejection::InvalidReplicas(_) => InvalidReplicaAssignment,
        Rejection::PartitionCountChanged(_) => InvalidPartitions,
        Rejection::UnknownGroup | Rejection::OtherGroupType { .. } => GroupIdNotFound,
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
        Rejection::Transaction(rejection) => of_transaction(*rejection),
        // Every client repeats a batch after this code.
        Rejection::Link(LinkRejection::Switching { .. }) => NotEnoughReplicas,
        Rejection::Link(_) => PolicyViolation,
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
        | Rejection::Invalid(_) => InvalidRequest,
    }
}

fn of_transaction(rejection: TransactionRejection) -> ResponseError {
    match rejection {
        TransactionRejection::UnknownProducer => InvalidProducerIdMapping,
        TransactionRejection::Fenced | TransactionRejection::Aborted(_) => InvalidProducerEpoch,
        TransactionRejection::OtherOutcome(_) | TransactionRejection::NotOpen => InvalidTxnState,
        TransactionRejection::MarkersPending { .. } => ConcurrentTransactions,
        TransactionRejection::LateRequest { .. } => NotCoordinator,
        TransactionRejection::Full => CoordinatorLoadInProgress,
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

    #[test]
    fn a_producer_gets_only_codes_that_its_version_knows() {
        let fenced = ServeError::Rejected(TransactionRejection::Fenced.into());
        for (key, first) in [
            (ApiKey::InitProducerId, 4),
            (ApiKey::AddPartitionsToTxn, 2),
            (ApiKey::AddOffsetsToTxn, 2),
            (ApiKey::EndTxn, 2),
        ] {
            assert_eq!(transaction_code(&fenced, key, first - 1), InvalidProducerEpoch.code(), "{key:?}");
            assert_eq!(transaction_code(&fenced, key, first), ProducerFenced.code(), "{key:?}");
            for error in [
                ServeError::ClusterNotReady(String::new()),
                ServeError::ProposalUnknown(String::new()),
                ServeError::ShuttingDown,
            ] {
                assert_eq!(transaction_code(&error, key, first), CoordinatorNotAvailable.code(), "{error:?}");
            }
        }
        assert_eq!(transaction_code(&fenced, ApiKey::TxnOffsetCommit, 5), InvalidProducerEpoch.code());
        assert_eq!(produce_code(&fenced, 13), InvalidProducerEpoch.code());
        assert_eq!(produce_code(&ServeError::ConcurrentTransactions, 13), NotEnoughReplicas.code());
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
            ServeError::SequenceUnconfirmed { producer: 1, sequence: 1 },
            ServeError::TooManyProducers(String::new()),
            ServeError::Damaged(Offset(1)),
            ServeError::DamagedRange(String::new()),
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
