//! The requests of share groups (KIP-932).

pub mod members;
pub mod offsets;
pub mod records;
pub mod request;
mod response;
pub mod sessions;

use super::Code;
use crate::error::ServeError;
use crate::front::kafka::codes::group_code;
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::StrBytes;

/// An error code and its message. The default is success.
type Status = (Code, Option<StrBytes>);

fn status(error: ResponseError, why: &str) -> Status {
    (error.code(), Some(super::text(why)))
}

/// The status of a failed request to a coordinator.
fn group_status(error: &ServeError) -> Status {
    (group_code(error), Some(StrBytes::from_string(error.to_string())))
}
