//! The error of a backup, a restore or an import.

use std::fmt::Display;
use std::path::Path;
use strandline_bucket::BucketError;
use strandline_client::{Error, ErrorCode, ErrorKind};

/// What failed and, where possible, what to do.
#[derive(Clone, Debug)]
pub struct Failure {
    pub cause: Cause,
    pub message: String,
    pub hint: Option<String>,
}

#[derive(Clone, Debug)]
pub enum Cause {
    /// A call of the SDK failed.
    Cluster(Box<Error>),
    /// The arguments are wrong.
    Usage,
    NotFound,
    /// Records cannot be read now.
    Unreachable,
    /// The state of the cluster forbids the operation.
    Refused,
    /// A file is damaged or cannot be accessed.
    Other,
}

impl Failure {
    pub(crate) fn new(cause: Cause, message: impl Display) -> Self {
        Failure { cause, message: message.to_string(), hint: None }
    }

    /// A failed operation on a file or directory: "cannot `verb` `path`: `error`".
    pub fn file(verb: &str, path: &Path, error: &std::io::Error) -> Self {
        Failure::new(Cause::Other, format_args!("cannot {verb} {}: {error}", path.display()))
    }

    /// Puts what could not be done before the message.
    pub(crate) fn context(self, what: impl Display) -> Self {
        Failure { message: format!("{what}: {}", self.message), ..self }
    }

    pub(crate) fn hint(self, hint: impl Display) -> Self {
        Failure { hint: Some(hint.to_string()), ..self }
    }

    /// Whether a read failed because its partition is unavailable or gone.
    pub(crate) fn is_unavailable(&self) -> bool {
        use ErrorCode::*;
        let Cause::Cluster(error) = &self.cause else { return matches!(self.cause, Cause::Unreachable) };
        match error.kind() {
            ErrorKind::Broker(UnknownTopicOrPartition | OffsetOutOfRange | OffsetNotAvailable)
            | ErrorKind::Broker(
                LeaderNotAvailable | NotLeader | ClusterNotReady | ShuttingDown | StorageError,
            )
            | ErrorKind::Broker(Throttled | RequestTimedOut | OutcomeUnknown) => true,
            ErrorKind::Indeterminate | ErrorKind::Connection | ErrorKind::TimedOut => true,
            kind => matches!(kind, ErrorKind::OffsetOutOfRange { .. }),
        }
    }
}

impl From<BucketError> for Failure {
    fn from(error: BucketError) -> Self {
        Failure::new(Cause::Unreachable, error).hint("check the bucket's location, endpoint and credentials")
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Failure { message: error.to_string(), cause: Cause::Cluster(Box::new(error)), hint: None }
    }
}
