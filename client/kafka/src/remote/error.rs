//! Failures of calls to another cluster.

use crate::RequestError;
use kafka_protocol::error::ResponseError;

/// Maximum characters of a message that may quote the other cluster.
const MESSAGE_CHARS_MAX: usize = 400;

/// The reason why a call to another cluster failed. The text never contains a password or a token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoteError {
    /// No connection could be opened. The request was not sent.
    #[error("cannot reach {address}: {why}")]
    Unreachable { address: String, why: String },
    /// TLS or the login failed, the address is not allowed, or it belongs to the wrong cluster. The request was
    /// not sent, and an operator has to act.
    #[error("cannot use {address}: {why}")]
    Refused { address: String, why: String },
    /// The response is missing or invalid. The broker may have executed the request.
    #[error("no usable response from {address}: {why}")]
    NoResponse { address: String, why: String },
    /// The broker has none of the wanted versions of the named request, which was not sent.
    #[error("the other cluster does not support {0} in a usable version")]
    Unsupported(String),
    /// The broker responded with an error code.
    #[error("the other cluster responded with {0} (code {code})", code = .0.code())]
    Code(ResponseError),
}

impl RemoteError {
    /// Turns the error code of a response into a result.
    ///
    /// # Errors
    /// [`RemoteError::Code`] unless the code is 0.
    pub fn check(code: i16) -> Result<(), RemoteError> {
        ResponseError::try_from_code(code).map_or(Ok(()), |error| Err(RemoteError::Code(error)))
    }

    /// Whether a later attempt may succeed without any action of an operator.
    pub fn is_transient(&self) -> bool {
        match self {
            RemoteError::Unreachable { .. } | RemoteError::NoResponse { .. } => true,
            RemoteError::Refused { .. } | RemoteError::Unsupported(_) => false,
            RemoteError::Code(code) => code.is_retriable() || *code == ResponseError::BrokerNotAvailable,
        }
    }

    /// Whether the user of the login lacks a permission.
    pub fn is_denied(&self) -> bool {
        use ResponseError::*;
        matches!(
            self,
            RemoteError::Code(
                ClusterAuthorizationFailed
                    | TopicAuthorizationFailed
                    | GroupAuthorizationFailed
                    | TransactionalIdAuthorizationFailed
            )
        )
    }

    /// Builds [`RemoteError::Unreachable`].
    pub fn unreachable(address: &str, why: impl ToString) -> RemoteError {
        RemoteError::Unreachable { address: address.to_owned(), why: printable(&why.to_string()) }
    }

    /// Builds [`RemoteError::Refused`].
    pub fn refused(address: &str, why: impl ToString) -> RemoteError {
        RemoteError::Refused { address: address.to_owned(), why: printable(&why.to_string()) }
    }

    pub(super) fn no_broker() -> RemoteError {
        RemoteError::Code(ResponseError::BrokerNotAvailable)
    }

    pub(super) fn of(address: &str, error: RequestError) -> RemoteError {
        match error {
            RequestError::NotSent(why) => RemoteError::unreachable(address, why),
            RequestError::LoginRefused(_) => RemoteError::refused(address, error),
            RequestError::NoResponse(why) | RequestError::Malformed(why) => {
                RemoteError::NoResponse { address: address.to_owned(), why: printable(&why) }
            }
        }
    }
}

/// Shortens a text and replaces its control characters, since it ends up in logs and terminals.
fn printable(text: &str) -> String {
    text.chars().take(MESSAGE_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
