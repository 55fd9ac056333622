//! The error of an operation that a command and a route share. Each turns it into its own kind of response.

use strandline_client::Error;

/// The failure of an operation, with the remedy if there is one.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct OperationError {
    /// Selects the exit code or the status.
    pub cause: OperationCause,
    /// The failure in words.
    pub message: String,
    /// The next step.
    pub hint: Option<String>,
}

/// The kind of an [`OperationError`].
#[derive(Debug)]
pub enum OperationCause {
    /// A call to the cluster has failed.
    Cluster(Error),
    /// The request is wrong; nothing was done.
    Invalid,
    /// The state of the cluster does not allow it; nothing was done.
    Refused,
    /// It has begun, and did not end in time.
    Unfinished,
}

impl OperationError {
    pub(crate) fn new(cause: OperationCause, message: String) -> Self {
        OperationError { cause, message, hint: None }
    }

    pub(crate) fn hint(self, hint: impl Into<String>) -> Self {
        OperationError { hint: Some(hint.into()), ..self }
    }
}

impl From<Error> for OperationError {
    fn from(error: Error) -> Self {
        let message = error.to_string();
        OperationError::new(OperationCause::Cluster(error), message)
    }
}
