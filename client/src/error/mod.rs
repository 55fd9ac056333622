//! Errors, and the two questions that callers have: may I retry, and may it have happened?

mod code;
pub(crate) mod login;
mod transactions;

use crate::types::TopicPartition;
pub use code::{ErrorCode, Reason};
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use strandline_wire::v1;

/// The failure of a call, whose first cause is the source of an [`Error`]. Nothing changes it, so an error stays safe to
/// pass through `catch_unwind`.
type Source = Arc<AssertUnwindSafe<tonic::Status>>;

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error of the client or of the cluster. It is cheap to clone; all records of a failed batch share one.
///
/// The message says what failed and what to do. [`is_retriable`](Error::is_retriable) and
/// [`may_have_happened`](Error::may_have_happened) tell how to react, and [`kind`](Error::kind) distinguishes
/// the causes.
#[derive(Clone)]
pub struct Error(Arc<Inner>);

#[derive(Clone, Debug)]
struct Inner {
    kind: ErrorKind,
    message: String,
    may_have_happened: bool,
    retriable: bool,
    leader: Option<LeaderHint>,
    last_broker_error: Option<ErrorCode>,
    /// A reason that is more exact than the code.
    reason: Option<Reason>,
    /// 0 for none.
    registry_code: u32,
    source: Option<Source>,
    abort_cause: Option<Error>,
    is_advertised_address_unreachable: bool,
}

/// The broker to ask instead, as named by the broker that refused a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    /// Id of the leader or coordinator.
    pub id: u64,
    /// Leader epoch, if the request was about a partition.
    pub epoch: Option<i32>,
    /// gRPC address, if the refusing broker knew it.
    pub endpoint: Option<String>,
}

/// The cause of an [`Error`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A broker returned this error code.
    Broker(ErrorCode),
    /// No response arrived, or none that tells the outcome. The operation may have taken effect.
    Indeterminate,
    /// No broker could be reached. Nothing was sent.
    Connection,
    /// A broker refused the login, or TLS found a certificate that is not valid. Nothing was done, and trying
    /// again does not help. The message names the cause.
    Authentication,
    /// The time-out was reached, and the operation certainly had no effect.
    TimedOut,
    /// The record does not fit into the producer's buffer or into a batch.
    RecordTooLarge,
    /// An argument or an option is unusable, or the call is not possible in this state.
    Invalid,
    /// The log was truncated below the consumer's position (KIP-320). This happens after an unclean leader
    /// election; records that the consumer has read are gone.
    Truncated {
        /// The partition.
        partition: TopicPartition,
        /// The consumer's position, which is past the last record that it shares with the log.
        position: i64,
        /// Last leader epoch that the consumer and the log have in common; -1 if there is none.
        epoch: i32,
        /// End offset of that epoch in the log, from which reading can continue.
        end_offset: i64,
    },
    /// The position is not in the log: retention removed it, or it is past the end.
    OffsetOutOfRange {
        /// The partition.
        partition: TopicPartition,
        /// The requested position.
        position: i64,
        /// First offset that can be read.
        log_start_offset: i64,
        /// Offset after the last record that can be read.
        high_watermark: i64,
    },
    /// The group has no committed offset for the partition, and the consumer uses
    /// [`AutoOffsetReset::Error`](crate::AutoOffsetReset::Error).
    NoOffset(TopicPartition),
    /// A batch from a broker has a wrong checksum or cannot be decoded.
    Corrupt(TopicPartition),
    /// The group removed this member or assigned its partitions to others, so its offsets cannot be
    /// committed.
    Rebalanced,
    /// A broker belongs to another cluster, or its response violates the protocol.
    Protocol,
    /// The producer or consumer was closed.
    Closed,
    /// Nothing of the transaction counts, and the producer can begin the next one. [`Error::abort_cause`] has the
    /// reason, and [`Error::is_retriable`] tells whether the same transaction may succeed then.
    TransactionAborted,
    /// Another producer has taken over the transactional id. This one can only be closed.
    Fenced,
    /// [`Producer::try_send`](crate::Producer::try_send) would have had to wait. Nothing was done.
    WouldBlock,
    /// A seek has moved past a record that is not acknowledged, so no commit can pass it. See
    /// [`ConsumerHandle::acknowledge_offset`](crate::ConsumerHandle::acknowledge_offset).
    Unacknowledged {
        /// The partition.
        partition: TopicPartition,
        /// Offset of the record.
        offset: i64,
    },
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        let (retriable, may_have_happened) = match &kind {
            ErrorKind::Broker(code) => (code_is_retriable(*code), code_may_have_happened(*code)),
            ErrorKind::Indeterminate => (false, true),
            ErrorKind::Connection | ErrorKind::TimedOut | ErrorKind::WouldBlock => (true, false),
            _ => (false, false),
        };
        Error(Arc::new(Inner {
            kind,
            message: message.into(),
            may_have_happened,
            retriable,
            leader: None,
            last_broker_error: None,
            reason: None,
            registry_code: 0,
            source: None,
            abort_cause: None,
            is_advertised_address_unreachable: false,
        }))
    }

    pub(crate) fn indeterminate(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Indeterminate, message)
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    pub(crate) fn connection(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Connection, message)
    }

    pub(crate) fn authentication(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Authentication, message)
    }

    pub(crate) fn timed_out(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::TimedOut, message)
    }

    pub(crate) fn closed(what: &str) -> Self {
        Self::new(ErrorKind::Closed, format!("the {what} has been closed; build a new one"))
    }

    pub(crate) fn protocol(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Protocol, message)
    }

    /// Converts the error in a response. Both `None` and the code `NONE` mean success.
    pub(crate) fn from_wire(error: Option<&v1::Error>) -> Option<Error> {
        let error = error?;
        let code = match ErrorCode::try_from(error.code) {
            Ok(ErrorCode::None) => return None,
            Ok(code) => code,
            // An unknown code comes from a newer broker, and is treated as an unexpected error.
            Err(_) => ErrorCode::Unknown,
        };
        let mut result = Self::new(ErrorKind::Broker(code), describe(code, &error.message));
        let reason = match error.cause() {
            v1::error::Cause::Unspecified => error.copied_topic.then_some(Reason::CopiedTopic),
            v1::error::Cause::StaleReceipt => Some(Reason::StaleReceipt),
            v1::error::Cause::QueueFull => Some(Reason::QueueFull),
            v1::error::Cause::InvalidTimestamp => Some(Reason::InvalidTimestamp),
            v1::error::Cause::CallerDenied => Some(Reason::CallerDenied),
            v1::error::Cause::Unsupported => Some(Reason::Unsupported),
        };
        if let Some(reason) = reason {
            result = result.with_reason(reason);
        }
        if let Some(id) = error.leader_id {
            let endpoint = (!error.leader_endpoint.is_empty()).then(|| error.leader_endpoint.clone());
            result = result
                .modify(|inner| inner.leader = Some(LeaderHint { id, epoch: error.leader_epoch, endpoint }));
        }
        Some(result)
    }

    /// Converts a gRPC failure. If the connection was never established, nothing was sent. In all other cases
    /// the request may have reached the broker.
    pub(crate) fn from_status(status: &tonic::Status, endpoint: &str) -> Error {
        if let Some(refusal) = login::refusal(status, endpoint) {
            return refusal;
        }
        let mut source = std::error::Error::source(status);
        while let Some(error) = source {
            if error.is::<tonic::ConnectError>() {
                return Error::connection(format!("cannot connect to {endpoint}: {}", root_cause(error)))
                    .modify(|inner| inner.source = Some(Arc::new(AssertUnwindSafe(status.clone()))));
            }
            source = error.source();
        }
        match status.code() {
            tonic::Code::PermissionDenied => {
                Error::new(ErrorKind::Broker(ErrorCode::AccessDenied), status.message())
            }
            tonic::Code::OutOfRange if status.metadata().contains_key(strandline_wire::TOO_LARGE_HEADER) => Error::invalid(status.message()),
            tonic::Code::Unimplemented => Error::protocol(format!(
                "{endpoint} does not have this operation: it runs an older release, or is not the gRPC address of a \
                 Strandline node; upgrade the node, or correct the address",
            ))
            .with_reason(Reason::Unsupported),
            code => {
                Error::indeterminate(format!("the call to {endpoint} failed ({code}: {})", status.message()))
                    .modify(|inner| {
                        inner.retriable = true;
                        inner.source = Some(Arc::new(AssertUnwindSafe(status.clone())));
                    })
            }
        }
    }

    pub(crate) fn context(self, what: impl fmt::Display) -> Error {
        self.modify(|inner| inner.message = format!("{what}: {}", inner.message))
    }

    /// Adds that the client stopped retrying.
    pub(crate) fn give_up(self, message: impl fmt::Display) -> Error {
        self.modify(|inner| inner.message = format!("{message}; last error: {}", inner.message))
    }

    pub(crate) fn caused_by(self, cause: &Error) -> Error {
        self.modify(|inner| {
            inner.message = format!("{}; last error: {}", inner.message, cause.message());
            inner.last_broker_error = cause.code();
            inner.is_advertised_address_unreachable = cause.is_advertised_address_unreachable();
        })
    }

    /// Marks the error as one of a call that changes nothing, whose outcome cannot be in doubt.
    pub(crate) fn without_effect(self) -> Error {
        self.modify(|inner| {
            inner.may_have_happened = false;
            if inner.kind == ErrorKind::Indeterminate {
                inner.kind = ErrorKind::Connection;
            }
        })
    }

    /// Rewords the refusal of a commit without membership. Groups with members refuse it with errors that are
    /// meant for members.
    pub(crate) fn explain_non_member(self, group: &str) -> Error {
        match self.code() {
            Some(
                ErrorCode::UnknownMemberId | ErrorCode::IllegalGeneration | ErrorCode::RebalanceInProgress,
            ) => self.modify(|inner| {
                inner.kind = ErrorKind::Broker(ErrorCode::GroupNotEmpty);
                inner.retriable = false;
                inner.message = format!("group {group} has members, and only they may commit its offsets");
            }),
            _ => self,
        }
    }

    pub(crate) fn with_possible_effect(self) -> Error {
        self.modify(|inner| inner.may_have_happened = true)
    }

    pub(crate) fn into_retriable(self) -> Error {
        self.modify(|inner| inner.retriable = true)
    }

    pub(crate) fn with_unknown_outcome(self) -> Error {
        self.modify(|inner| {
            inner.kind = ErrorKind::Indeterminate;
            inner.may_have_happened = true;
            inner.retriable = false;
        })
    }

    /// Adds the explanation that the failed address is one that a node advertises.
    pub(crate) fn with_unreachable_address(self, explanation: &str) -> Error {
        self.modify(|inner| {
            inner.message = format!("{}; {explanation}", inner.message);
            inner.is_advertised_address_unreachable = true;
        })
    }

    pub(crate) fn with_reason(self, reason: Reason) -> Error {
        self.modify(|inner| inner.reason = Some(reason))
    }

    pub(crate) fn with_registry_code(self, code: u32) -> Error {
        self.modify(|inner| inner.registry_code = code)
    }

    /// Names the feature that is missing, if no broker has the called operation.
    pub(crate) fn lacking(self, feature: &str) -> Error {
        match self.reason() == Some(Reason::Unsupported) {
            true => self.context(format_args!("the cluster has no {feature}")),
            false => self,
        }
    }

    fn modify(self, change: impl FnOnce(&mut Inner)) -> Error {
        let mut inner = Arc::unwrap_or_clone(self.0);
        change(&mut inner);
        Error(Arc::new(inner))
    }

    /// Returns the cause, for pattern matching.
    pub fn kind(&self) -> &ErrorKind {
        &self.0.kind
    }

    /// Returns the last error code from a broker, if this error is a time-out after retries.
    pub fn last_broker_error(&self) -> Option<ErrorCode> {
        self.0.last_broker_error
    }

    /// The former name of [`last_broker_error`](Self::last_broker_error).
    #[deprecated(note = "renamed to `last_broker_error`")]
    pub fn obstacle(&self) -> Option<ErrorCode> {
        self.last_broker_error()
    }

    /// Returns the broker's error code, if a broker responded.
    pub fn code(&self) -> Option<ErrorCode> {
        match self.0.kind {
            ErrorKind::Broker(code) => Some(code),
            ErrorKind::OffsetOutOfRange { .. } => Some(ErrorCode::OffsetOutOfRange),
            _ => None,
        }
    }

    /// Returns why the cluster refused the call, if it did. This tells more causes apart than [`code`](Self::code).
    pub fn reason(&self) -> Option<Reason> {
        self.0.reason.or_else(|| self.code()?.reason())
    }

    /// Returns the schema registry's number for this error, which is one of [`schemas::code`](crate::schemas::code).
    pub fn registry_code(&self) -> Option<u32> {
        Some(self.0.registry_code).filter(|code| *code != 0)
    }

    /// Whether the cluster refused this because of its access rules. The message has the command that allows it.
    pub fn is_access_denied(&self) -> bool {
        matches!(self.reason(), Some(Reason::AccessDenied | Reason::CallerDenied))
    }

    /// Whether the cluster refused a write because the topic is a read-only copy of another cluster's.
    pub fn is_copied_topic(&self) -> bool {
        self.reason() == Some(Reason::CopiedTopic)
    }

    /// Whether a node runs, but cannot be reached from here at the address that it advertises. The message names the
    /// node, the address and the remedy. See
    /// [`Client::unreachable_advertised_address`](crate::Client::unreachable_advertised_address).
    pub fn is_advertised_address_unreachable(&self) -> bool {
        self.0.is_advertised_address_unreachable
    }

    /// Whether the same call may succeed later without any change. The client has already retried until its
    /// time-out. If [`may_have_happened`](Self::may_have_happened) is also true, calling again may do it
    /// twice.
    pub fn is_retriable(&self) -> bool {
        self.0.retriable
    }

    /// Whether the operation may have taken effect in spite of this error. `false` guarantees that it did
    /// not.
    pub fn may_have_happened(&self) -> bool {
        self.0.may_have_happened
    }

    /// Whether the cluster refuses the login or this operation, so that trying again does not help.
    pub(crate) fn is_denied(&self) -> bool {
        self.is_access_denied() || self.0.kind == ErrorKind::Authentication
    }

    /// Whether another broker may serve the call that this one refused, because of a certificate or its release.
    pub(crate) fn is_of_one_broker(&self) -> bool {
        self.reason() == Some(Reason::Unsupported) || self.0.kind == ErrorKind::Authentication
    }

    /// Turns the failure of an operation that no broker has into a refusal by the cluster.
    pub(crate) fn reject_unsupported(self) -> Error {
        match self.reason() == Some(Reason::Unsupported) {
            true => self.modify(|inner| inner.kind = ErrorKind::Broker(ErrorCode::Rejected)),
            false => self,
        }
    }

    /// Returns the leader or coordinator to ask instead, if the broker named one.
    pub fn leader(&self) -> Option<&LeaderHint> {
        self.0.leader.as_ref()
    }

    /// Returns the message without the kind.
    pub fn message(&self) -> &str {
        &self.0.message
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Error")
            .field("kind", &self.0.kind)
            .field("message", &self.0.message)
            .field("retriable", &self.0.retriable)
            .field("may_have_happened", &self.0.may_have_happened)
            .finish()
    }
}

impl std::error::Error for Error {
    /// Returns the first cause of a failed connection or call, such as an [`io::Error`](std::io::Error).
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        // The errors in between only show the path through the layers of the transport.
        let status: &tonic::Status = self.0.source.as_ref()?;
        std::error::Error::source(status).map(root_cause)
    }
}

fn root_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a (dyn std::error::Error + 'static) {
    let mut last = error;
    while let Some(source) = last.source() {
        last = source;
    }
    last
}

pub(crate) fn code_is_retriable(code: ErrorCode) -> bool {
    use ErrorCode::*;
    matches!(
        code,
        UnknownTopicOrPartition
            | NotLeader
            | FencedLeaderEpoch
            | UnknownLeaderEpoch
            | LeaderNotAvailable
            | NotEnoughReplicas
            | OffsetNotAvailable
            | RequestTimedOut
            | OutcomeUnknown
            | StorageFull
            | StorageError
            | ShuttingDown
            | NotCoordinator
            | CoordinatorLoading
            | RebalanceInProgress
            | ClusterNotReady
            | Throttled
            | UnstableOffsets
    )
}

pub(crate) fn code_may_have_happened(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::Unknown | ErrorCode::RequestTimedOut | ErrorCode::OutcomeUnknown)
}

/// Returns the broker's message or, if it sent none, a description of the code with advice.
fn describe(code: ErrorCode, message: &str) -> String {
    use ErrorCode::*;
    let (what, advice) = match code {
        None => ("success", ""),
        Unknown => ("the broker failed unexpectedly", "see its log"),
        UnknownTopicOrPartition => ("unknown topic or partition", "create the topic, or check its name"),
        NotLeader => ("this broker does not lead the partition", ""),
        FencedLeaderEpoch => ("the client's leader epoch is out of date", ""),
        UnknownLeaderEpoch => ("the broker has not yet learnt of the client's leader epoch", ""),
        LeaderNotAvailable => {
            ("the partition has no leader now", "it gets one when an in-sync replica is back")
        }
        NotEnoughReplicas => (
            "fewer in-sync replicas than min.insync.replicas",
            "nothing was written; start the missing brokers",
        ),
        OffsetOutOfRange => ("the offset is not in the log", "seek to an offset that is"),
        OffsetNotAvailable => ("the new leader does not know its high watermark yet", ""),
        RecordTooLarge => (
            "the batch is larger than the topic's max.message.bytes",
            "lower batch_bytes, or raise that limit",
        ),
        CorruptRecord => ("the batch fails its checksum", "it was damaged on the way"),
        InvalidRecord => ("the broker refuses the record", ""),
        OutOfOrderSequence => ("an earlier batch of this producer is missing in the log", ""),
        DuplicateSequence => ("an earlier attempt had written the batch", ""),
        ErrorCode::AccessDenied => {
            ("the user may not do this", "an administrator can allow it with `strandline acl add`")
        }
        ProducerFenced => ("another producer took over this producer id", "close this producer"),
        UnknownProducerId => ("the log no longer knows this producer id", ""),
        RequestTimedOut => ("the broker did not finish in time", "the outcome is unknown"),
        OutcomeUnknown => ("the leader stopped before it could confirm the write", "the outcome is unknown"),
        StorageFull => ("the broker's disk is full", "nothing was written; free space or lower retention"),
        StorageError => (
            "the broker's replica or bucket is damaged or offline",
            "try again; if it lasts, run `strandline cluster doctor`",
        ),
        ShuttingDown => ("the broker is shutting down", ""),
        TopicExists => ("the topic exists already", ""),
        InvalidTopic => {
            ("the topic name is not allowed", "use letters, digits, '.', '_' and '-', at most 249")
        }
        InvalidPartitions => {
            ("the number of partitions is not allowed", "it must be positive, and may only grow")
        }
        InvalidReplicationFactor => (
            "the replication factor is not possible",
            "it must be positive and at most the number of brokers",
        ),
        InvalidConfig => ("a configuration key or value is not valid", ""),
        InvalidRequest => ("the request is not valid", ""),
        NotCoordinator => ("this broker does not coordinate the group", ""),
        CoordinatorLoading => ("the group's coordinator is still loading", ""),
        IllegalGeneration => ("the group has moved to another generation", "rejoin"),
        UnknownMemberId => ("the group does not know this member", "rejoin"),
        MemberIdRequired => ("join again with the member id given", ""),
        FencedInstanceId => {
            ("another member joined with the same group_instance_id", "give each member its own")
        }
        RebalanceInProgress => ("the group is rebalancing", "poll, then try again"),
        InconsistentGroupProtocol => {
            ("the group's members have no assignor in common", "configure one that all of them support")
        }
        GroupNotEmpty => ("the group has members", "stop them first"),
        GroupNotFound => ("there is no such group", ""),
        InvalidSessionTimeout => ("the session timeout is outside the broker's limits", ""),
        ClusterNotReady => ("the cluster has no metadata leader now", "a majority of the voters must run"),
        NodeNotFound => ("there is no such node", ""),
        Rejected => ("a precondition is not met", ""),
        Throttled => ("too many bytes or requests are in flight", ""),
        UnstableOffsets => ("a transaction on these offsets is not finished", ""),
    };
    let mut text = if message.is_empty() { what.to_owned() } else { message.to_owned() };
    if message.is_empty() && !advice.is_empty() {
        text.push_str(": ");
        text.push_str(advice);
    }
    text
}

#[cfg(test)]
mod tests;
