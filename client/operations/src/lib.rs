//! Operations that the command line and the HTTP gateway share. They use a cluster only through the SDK, and leave
//! exit codes and HTTP statuses to their callers.
#![warn(missing_docs)]

mod access_rule;
pub mod decoder;
mod draft;
mod error;
pub mod event;
pub mod filter;
pub mod preview;
pub mod queues;

pub use access_rule::AccessRule;
pub use draft::RecordDraft;
pub use error::{OperationCause, OperationError};
