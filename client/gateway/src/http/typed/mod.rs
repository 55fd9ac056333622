//! Keys and values with a schema of the registry: read as JSON with `?decode=true`, and written from JSON with
//! `keySchema` and `valueSchema`.
//!
//! ```text
//! byte 0, id, body             ◀─▶  "value":{…},"valueSchema":{"id":7}
//! body, and a guid in a header ◀─▶  "value":{…},"valueSchema":{"id":7,"guid":"…"}
//! ```
//!
//! Schemas are looked up with the permissions of the caller.

mod decode;
mod encode;

pub(super) use decode::{DecodedPart, DecodedRecord, Decoder, UsedSchema};
pub(super) use encode::encode;

use super::problem::Problem;
use axum::http::StatusCode;
use std::time::Duration;
use strandline_client::schemas::code;
use strandline_client::schemas::codec::CodecError;
use strandline_limits::offload;
use tokio::time::Instant;

/// Time for which a request waits for one schema, and for its turn to use it.
const LOOKUP_WITHIN: Duration = Duration::from_secs(5);
/// Longest time between two chances for other requests to use the thread.
const YIELD_INTERVAL: Duration = Duration::from_millis(2);

/// Runs a call that may ask the registry, parse a schema and decode. The outer error ends the request: the cluster has
/// failed or refuses the caller, or the gateway is busy. The inner one concerns only this schema or record.
pub(super) async fn call_codec<T>(
    call: impl Future<Output = Result<T, CodecError>>,
) -> Result<Result<T, CodecError>, Problem> {
    let why = match tokio::time::timeout(LOOKUP_WITHIN, offload::run(call)).await {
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
        Ok(response) => return Ok(response),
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
struct YieldTimer(Instant);

impl YieldTimer {
    fn new() -> YieldTimer {
        YieldTimer(Instant::now())
    }

    async fn yield_if_due(&mut self) {
        if self.0.elapsed() >= YIELD_INTERVAL {
            tokio::task::yield_now().await;
            self.0 = Instant::now();
        }
    }
}
