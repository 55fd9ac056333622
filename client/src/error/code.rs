//! The error codes of brokers, as programs match them.
//!
//! Programs match all variants of [`ErrorCode`], so it gets no more of them. A new cause is a variant of [`Reason`], and
//! travels with the nearest existing code.

use prost::UnknownEnumValue;
use std::fmt;
use strandline_wire::v1;

macro_rules! codes {
    ($($(#[$documentation:meta])* $variant:ident = $number:literal, $name:literal;)*) => {
        /// Error code from a broker.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
        #[repr(i32)]
        pub enum ErrorCode {
            $($(#[$documentation])* $variant = $number,)*
        }

        impl ErrorCode {
            /// Returns the name in the protocol, such as `TOPIC_EXISTS`.
            pub fn as_str_name(&self) -> &'static str {
                match self {
                    $(ErrorCode::$variant => $name,)*
                }
            }

            /// Returns the code with this name in the protocol.
            pub fn from_str_name(value: &str) -> Option<Self> {
                match value {
                    $($name => Some(ErrorCode::$variant),)*
                    _ => None,
                }
            }

            fn variant_name(self) -> &'static str {
                match self {
                    ErrorCode::AccessDenied => "AccessDenied",
                    $(#[allow(unreachable_patterns, reason = "one has its name above")] ErrorCode::$variant => stringify!($variant),)*
                }
            }
        }

        impl TryFrom<i32> for ErrorCode {
            type Error = UnknownEnumValue;

            fn try_from(number: i32) -> Result<Self, UnknownEnumValue> {
                match number {
                    ACCESS_DENIED => Ok(ErrorCode::AccessDenied),
                    $($number => Ok(ErrorCode::$variant),)*
                    _ => Err(UnknownEnumValue(number)),
                }
            }
        }
    };
}

/// Defines the codes, and a reason for each.
macro_rules! reasons {
    ($($(#[$documentation:meta])* $variant:ident = $number:literal, $name:literal;)*) => {
        codes! {
            /// Success.
            #[default]
            None = 0, "NONE";
            $($(#[$documentation])* $variant = $number, $name;)*
            /// The user may not do this: see [`AccessDenied`](ErrorCode::AccessDenied). No broker has ever sent the code that
            /// gave this variant its name.
            InvalidProducerEpoch = 44, "ACCESS_DENIED";
        }

        /// The reason why the cluster refused a call. Returned by [`Error::reason`](crate::Error::reason). Unlike
        /// [`ErrorCode`], it gets further variants.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum Reason {
            $($(#[$documentation])* $variant,)*
            /// The user may not do this. The message names the operation and the resource.
            AccessDenied,
            /// The topic is a read-only copy of another cluster's.
            CopiedTopic,
            /// The topic exists, and has no partition of this number.
            UnknownPartition,
            /// The broker runs a release without this operation, or the cluster's upgrade is not finished.
            Unsupported,
            /// The delivery that a receipt names has ended. The message says why.
            StaleReceipt,
            /// The receipt is malformed, or belongs to another topic or group.
            InvalidReceipt,
            /// A partition delivers no further records until some of its unfinished ones are done. Retriable.
            QueueFull,
            /// The delivery time of a record in the batch is malformed, or later than the topic allows.
            InvalidTimestamp,
            /// The user for whom a gateway has made the call may not do this.
            CallerDenied,
            /// Other reads of a gateway hold the memory for large batches. Retriable.
            ReadMemoryInUse,
        }

        impl ErrorCode {
            pub(super) fn reason(self) -> Option<Reason> {
                match self {
                    ErrorCode::None => None,
                    ErrorCode::AccessDenied => Some(Reason::AccessDenied),
                    $(ErrorCode::$variant => Some(Reason::$variant),)*
                }
            }
        }
    };
}

reasons! {
    /// The broker failed unexpectedly. The operation may have taken effect.
    Unknown = 1, "UNKNOWN";
    /// The topic or partition does not exist. Retriable after a metadata refresh, as it may have been
    /// created a moment ago.
    UnknownTopicOrPartition = 2, "UNKNOWN_TOPIC_OR_PARTITION";
    /// The broker does not lead the partition. Retriable at the leader, which the error may name.
    NotLeader = 3, "NOT_LEADER";
    /// The client's leader epoch is older than the broker's. Retriable after a metadata refresh.
    FencedLeaderEpoch = 4, "FENCED_LEADER_EPOCH";
    /// The client's leader epoch is newer than the broker's. Retriable.
    UnknownLeaderEpoch = 5, "UNKNOWN_LEADER_EPOCH";
    /// The partition has no leader now. Retriable.
    LeaderNotAvailable = 6, "LEADER_NOT_AVAILABLE";
    /// There are fewer in-sync replicas than `min.insync.replicas`. Nothing was appended. Retriable.
    NotEnoughReplicas = 7, "NOT_ENOUGH_REPLICAS";
    /// The offset is not in the log. The response has the log start offset and the high watermark.
    OffsetOutOfRange = 8, "OFFSET_OUT_OF_RANGE";
    /// The new leader has not reached the start of its epoch yet (KIP-207). Retriable.
    OffsetNotAvailable = 9, "OFFSET_NOT_AVAILABLE";
    /// The batch is larger than the topic's `max.message.bytes`.
    RecordTooLarge = 10, "RECORD_TOO_LARGE";
    /// The batch has a wrong checksum or cannot be decoded.
    CorruptRecord = 11, "CORRUPT_RECORD";
    /// The broker refuses the batch because of its content.
    InvalidRecord = 12, "INVALID_RECORD";
    /// An earlier batch of this producer is missing in the log.
    OutOfOrderSequence = 13, "OUT_OF_ORDER_SEQUENCE";
    /// The batch was appended before, but the broker no longer remembers its offset: it is older than the
    /// last five batches.
    DuplicateSequence = 14, "DUPLICATE_SEQUENCE";
    /// Another producer has taken over the producer id.
    ProducerFenced = 15, "PRODUCER_FENCED";
    /// The log no longer has a record of this producer id.
    UnknownProducerId = 16, "UNKNOWN_PRODUCER_ID";
    /// The broker did not finish in time. The outcome of a change is unknown. Retriable.
    RequestTimedOut = 17, "REQUEST_TIMED_OUT";
    /// The leader was replaced or stopped before the batch was on disk on all in-sync replicas. The outcome
    /// is unknown.
    OutcomeUnknown = 18, "OUTCOME_UNKNOWN";
    /// The disk is full, and the broker accepts only reads. Nothing was appended. Retriable.
    StorageFull = 19, "STORAGE_FULL";
    /// The broker's replica is damaged or offline. Retriable at another replica.
    StorageError = 20, "STORAGE_ERROR";
    /// The broker is shutting down. Retriable.
    ShuttingDown = 21, "SHUTTING_DOWN";
    /// A topic of this name exists.
    TopicExists = 22, "TOPIC_EXISTS";
    /// The topic name is not allowed.
    InvalidTopic = 23, "INVALID_TOPIC";
    /// The number of partitions is not allowed.
    InvalidPartitions = 24, "INVALID_PARTITIONS";
    /// The replication factor is not allowed, or larger than the number of brokers.
    InvalidReplicationFactor = 25, "INVALID_REPLICATION_FACTOR";
    /// A configuration key or value is invalid.
    InvalidConfig = 26, "INVALID_CONFIG";
    /// The request is invalid.
    InvalidRequest = 27, "INVALID_REQUEST";
    /// The broker does not coordinate the group. Retriable at the coordinator, which the error may name.
    NotCoordinator = 28, "NOT_COORDINATOR";
    /// The coordinator is still loading the group. Retriable.
    CoordinatorLoading = 29, "COORDINATOR_LOADING";
    /// The group has moved on to another generation.
    IllegalGeneration = 30, "ILLEGAL_GENERATION";
    /// The group does not have this member.
    UnknownMemberId = 31, "UNKNOWN_MEMBER_ID";
    /// The member has to join again with the id in the response.
    MemberIdRequired = 32, "MEMBER_ID_REQUIRED";
    /// Another member with the same group instance id has replaced this one.
    FencedInstanceId = 33, "FENCED_INSTANCE_ID";
    /// The group is rebalancing. Retriable.
    RebalanceInProgress = 34, "REBALANCE_IN_PROGRESS";
    /// The members of the group have no assignor in common.
    InconsistentGroupProtocol = 35, "INCONSISTENT_GROUP_PROTOCOL";
    /// The group has members.
    GroupNotEmpty = 36, "GROUP_NOT_EMPTY";
    /// The group does not exist.
    GroupNotFound = 37, "GROUP_NOT_FOUND";
    /// The session time-out is outside of the broker's limits.
    InvalidSessionTimeout = 38, "INVALID_SESSION_TIMEOUT";
    /// The cluster has no metadata leader now. Retriable.
    ClusterNotReady = 39, "CLUSTER_NOT_READY";
    /// The node does not exist.
    NodeNotFound = 40, "NODE_NOT_FOUND";
    /// A precondition is not met. The message says which.
    Rejected = 41, "REJECTED";
    /// Too many bytes or requests are in flight. Retriable.
    Throttled = 42, "THROTTLED";
    /// A transaction on these offsets is not finished. Retriable.
    UnstableOffsets = 43, "UNSTABLE_OFFSETS";
}

/// Number of [`ErrorCode::AccessDenied`] in the protocol.
const ACCESS_DENIED: i32 = v1::ErrorCode::AccessDenied as i32;

impl ErrorCode {
    /// The user may not do this. The message names the operation and the resource.
    #[allow(non_upper_case_globals, reason = "programs use it like a variant")]
    pub const AccessDenied: ErrorCode = ErrorCode::InvalidProducerEpoch;

    /// The former way to convert a number.
    #[deprecated(note = "use `TryFrom<i32>`")]
    pub fn from_i32(value: i32) -> Option<Self> {
        ErrorCode::try_from(value).ok()
    }

    /// Whether this is the number of a code.
    pub fn is_valid(value: i32) -> bool {
        ErrorCode::try_from(value).is_ok()
    }
}

impl From<ErrorCode> for i32 {
    fn from(code: ErrorCode) -> i32 {
        match code {
            ErrorCode::AccessDenied => ACCESS_DENIED,
            code => code as i32,
        }
    }
}

impl fmt::Debug for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.variant_name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_that_brokers_send_has_a_counterpart() {
        for number in (0..=45).filter(|number| *number != v1::ErrorCode::InvalidProducerEpoch as i32) {
            let ours = ErrorCode::try_from(number).unwrap();
            let wire = v1::ErrorCode::try_from(number).unwrap();
            assert_eq!(format!("{ours:?}"), format!("{wire:?}"));
            assert_eq!((ours.as_str_name(), i32::from(ours)), (wire.as_str_name(), number));
            assert_eq!(ErrorCode::from_str_name(wire.as_str_name()), Some(ours));
        }
        assert!(v1::ErrorCode::try_from(46).is_err(), "a new code needs a place here, without a new variant");
    }
}
