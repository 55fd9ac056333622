//! Starts the handler of a request, with its meters and span.

use super::api;
use super::call::{Call, Pause, Refusal};
use super::encoded_response::EncodedResponse;
use super::quiet::QuietPoll;
use super::{requests, versions};
use crate::front::spans;
use futures::future::BoxFuture;
use kafka_protocol::error::ResponseError;
use tokio::time::Instant;
use tracing::Instrument;

/// Handles Fetch. A long poll ends early when `memory_wanted` completes. `last_poll` is the connection's previous
/// request, if that was a quiet one.
pub async fn fetch(
    call: Call,
    last_poll: Option<QuietPoll>,
    memory_wanted: BoxFuture<'_, ()>,
) -> Result<(EncodedResponse, Pause), Refusal> {
    let began = Instant::now();
    let meters = &call.context().meters.kafka.fetch;
    if let Some(mut poll) = last_poll
        && let Some(response) = poll.repeat(&call).await
    {
        meters.took.record(began.elapsed());
        return Ok((response, Pause::Quiet(poll)));
    }
    // Boxed, so that a repeated poll needs no memory for it.
    let (response, pause) = Box::pin(api::fetch::fetch(&call, began, memory_wanted)).await?;
    meters.took.record(began.elapsed());
    if let Pause::Throttled(throttled) = pause {
        meters.throttle(throttled);
    }
    Ok((response, pause))
}

/// Handles every request except Produce and Fetch. No pause follows them.
pub async fn handle(call: Call) -> Result<(EncodedResponse, Pause), Refusal> {
    let Some(key) = call.key() else {
        // Every client understands version 0 (KIP-511).
        let unsupported = ResponseError::UnsupportedVersion.code();
        let response = versions::api_versions(&call).with_error_code(unsupported);
        return Ok((call.encode_as(&response, 0)?, Pause::None));
    };
    call.context().meters.kafka.called(key);
    let span = spans::call("kafka", || format!("{key:?}"));
    Ok((requests::respond(&call, key).instrument(span).await?, Pause::None))
}
