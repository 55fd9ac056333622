//! Errors of calls that were not sent, or whose login was refused.

use super::{Error, ErrorCode, ErrorKind, Reason};
use std::fmt;
use std::sync::Arc;
use tonic::{Code, Status};

/// Response header with which the channel tells [`refusal`] that the next attempt will use a new token.
pub(crate) const RENEWED: &str = "strandline-token-renewed";

/// Reason why a call was not sent. It is the source of the [`Status`] that the call returns.
#[derive(Debug)]
pub(crate) struct NotSent {
    message: String,
    /// [`ErrorKind::Connection`] if a later attempt may succeed without a change.
    kind: ErrorKind,
}

impl NotSent {
    pub(crate) fn status(message: String, kind: ErrorKind) -> Status {
        let mut status = Status::unavailable(message.clone());
        status.set_source(Arc::new(NotSent { message, kind }));
        status
    }
}

impl fmt::Display for NotSent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for NotSent {}

/// Returns the error for a call that was not sent or whose login was refused, and `None` for others.
pub(crate) fn refusal(status: &Status, endpoint: &str) -> Option<Error> {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if let Some(NotSent { message, kind }) = error.downcast_ref() {
            return Some(match kind {
                ErrorKind::Connection => {
                    Error::connection(format!("cannot authenticate to {endpoint}: {message}"))
                }
                kind => Error::new(kind.clone(), format!("cannot connect to {endpoint}: {message}")),
            });
        }
        source = error.source();
    }
    if status.metadata().contains_key(strandline_wire::CLUSTER_HEADER) {
        // Another address may lead to the right cluster, and addresses of containers are reused.
        return Some(Error::connection(format!("cannot use {endpoint}: {}", status.message())));
    }
    if status.metadata().get_bin(strandline_wire::CALLER_HEADER).is_some() {
        let refusal = |code| Error::new(ErrorKind::Broker(code), status.message());
        return Some(match status.code() {
            Code::PermissionDenied => refusal(ErrorCode::AccessDenied).with_reason(Reason::CallerDenied),
            _ => refusal(ErrorCode::ClusterNotReady),
        });
    }
    if status.code() != Code::Unauthenticated {
        return None;
    }
    let message = format!("{endpoint} refused the credentials: {}", status.message());
    Some(match status.metadata().contains_key(RENEWED) {
        true => Error::connection(message),
        false => Error::authentication(message),
    })
}
