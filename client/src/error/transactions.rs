//! The errors with which transactions end.

use super::{Error, ErrorCode, ErrorKind};

impl Error {
    pub(crate) fn fenced(transactional_id: &str) -> Error {
        let message = format!(
            "another producer has taken over transactional id {transactional_id}; close this one, and give each \
             running producer its own id"
        );
        Error::new(ErrorKind::Fenced, message)
    }

    pub(crate) fn aborted(transactional_id: &str, cause: &Error) -> Error {
        let message = format!("the transaction of {transactional_id} is aborted: {cause}");
        // Nothing of an aborted transaction counts, so even a record with an unknown outcome may be sent again.
        let may_pass = cause.is_retriable()
            || cause.may_have_happened()
            || *cause.kind() == ErrorKind::Rebalanced
            || matches!(
                cause.code(),
                Some(
                    ErrorCode::ProducerFenced
                        | ErrorCode::UnknownProducerId
                        | ErrorCode::OutOfOrderSequence
                        | ErrorCode::Rejected
                )
            );
        Error::new(ErrorKind::TransactionAborted, message).modify(|inner| {
            inner.retriable = may_pass && !cause.is_copied_topic();
            inner.abort_cause = Some(cause.clone());
        })
    }

    /// Returns the failure because of which a transaction was aborted, if the kind is
    /// [`ErrorKind::TransactionAborted`].
    pub fn abort_cause(&self) -> Option<&Error> {
        self.0.abort_cause.as_ref()
    }
}
