//! Keys and values with a schema of the registry: read as JSON with `?decode=true`, and written from JSON with
//! `keySchema` and `valueSchema`.
//!
//! ```text
//! byte 0, id, body             ◀─▶  "value":{…},"valueSchema":{"id":7}
//! body, and a guid in a header ◀─▶  "value":{…},"valueSchema":{"id":7,"guid":"…"}
//! ```
//!
//! Schemas are looked up with the rights of the caller.

mod choice;
mod decode;
mod encode;

pub(super) use choice::SchemaChoice;
pub(super) use decode::{DecodedPart, DecodedRecord, Decoder, UsedSchema};
pub(super) use encode::{Unencoded, encode};

use super::problem::Problem;
use axum::http::StatusCode;
use std::time::Duration;
use strandline_client::Header;
use strandline_client::schemas::code;
use strandline_client::schemas::codec::{CodecError, Part};
use strandline_limits::aside;
use strandline_schema::payload;
use tokio::time::Instant;

/// Time for which a request waits for one schema, and for its turn to use it.
const LOOKUP_WITHIN: Duration = Duration::from_secs(5);
/// Longest time between two chances for other requests to use the thread.
const TURN: Duration = Duration::from_millis(2);

/// Name of the part in an event.
pub(super) fn member(part: Part) -> &'static str {
    match part {
        Part::Key => "key",
        Part::Value => "value",
    }
}

/// Name of the header that can hold the guid of the part's schema.
pub(super) fn header_name(part: Part) -> &'static str {
    match part {
        Part::Key => payload::KEY_HEADER,
        Part::Value => payload::VALUE_HEADER,
    }
}

/// The header that names the schema of a part, in place of an id in the part itself. The last of that name counts.
pub(super) fn naming_header(headers: &[Header], part: Part) -> Option<&[u8]> {
    headers.iter().rfind(|header| header.key == header_name(part).as_bytes())?.value.as_deref()
}

/// Runs a call that may ask the registry, parse a schema and decode. The outer error ends the request: the cluster has
/// failed or refuses the caller, or the gateway is busy. The inner one is an answer about this schema or record.
pub(super) async fn asking<T>(
    call: impl Future<Output = Result<T, CodecError>>,
) -> Result<Result<T, CodecError>, Problem> {
    let why = match tokio::time::timeout(LOOKUP_WITHIN, aside::run(call)).await {
        Err(_) => format!("no response within {LOOKUP_WITHIN:?}, from the cluster or from a busy gateway"),
        Ok(Err(CodecError::Registry(error))) => match error.registry_code() {
            Some(code::NOT_LOGGED_IN) => {
                return Err(Problem::new(StatusCode::UNAUTHORIZED, "not-logged-in", error.message()));
            }
            Some(code::ACCESS_DENIED) => {
                return Err(Problem::new(StatusCode::FORBIDDEN, "access-denied", error.message())
                    .hint("an administrator can allow it with `strandline acl add`"));
            }
            _ if is_temporary(&error) => error.message().to_owned(),
            _ => return Ok(Err(CodecError::Registry(error))),
        },
        Ok(answer) => return Ok(answer),
    };
    let detail = format!("a schema cannot be looked up: {why}");
    Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "schemas-unavailable", detail)
        .hint("try again in a moment; records can be read without decode=true meanwhile")
        .retry_after(Duration::from_secs(1)))
}

fn is_temporary(error: &strandline_client::Error) -> bool {
    let status = Problem::from(error.clone()).status();
    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
}

/// Lets other requests run during a long series of records, whose cached schemas never make it wait.
#[derive(Debug)]
struct Turns(Instant);

impl Turns {
    fn new() -> Turns {
        Turns(Instant::now())
    }

    async fn share(&mut self) {
        if self.0.elapsed() >= TURN {
            tokio::task::yield_now().await;
            self.0 = Instant::now();
        }
    }
}
