//! The shared parts of the routes for OpenTelemetry's exporters (OTLP/HTTP). An exporter appends `/v1/logs` to the
//! address that it is given.

mod protobuf;

use super::cloudevents::essence;
use super::extract::WriteRequest;
use super::problem::Problem;
use crate::app::AppState;
use crate::input::otlp::MAX_SPLIT_BYTES;
use axum::body::{Body, to_bytes};
use axum::http::HeaderValue;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::Value;
use strandline_limits::offload;
use utoipa::ToSchema;

/// An export as JSON may have this many times `http.max.body.bytes`. Usual ones grow to three times their size.
const MAX_GROWTH: usize = 8;

/// Serves an export in either encoding with a handler for JSON, and responds in the encoding of the request.
pub async fn in_any_encoding<F>(
    app: &AppState,
    mut request: WriteRequest,
    handle: impl FnOnce(WriteRequest) -> F,
) -> Response
where
    F: Future<Output: IntoResponse>,
{
    let is_protobuf = essence(&request.headers).contains("protobuf");
    if is_protobuf
        && let Err(problem) =
            offload::run_if(request.is_large(), async { convert_request(app, &mut request) }).await
    {
        return convert_response(problem.into_response()).await;
    }
    let response = handle(request).await.into_response();
    if is_protobuf { convert_response(response).await } else { response }
}

fn convert_request(app: &AppState, request: &mut WriteRequest) -> Result<(), Problem> {
    let most = app.config.max_body_bytes.saturating_mul(MAX_GROWTH).min(MAX_SPLIT_BYTES);
    let json = protobuf::to_json(&request.body, most).map_err(|why| {
        Problem::invalid(format!("cannot read the export of logs in Protobuf: {why}"))
            .hint("nothing was written")
    })?;
    app.count_expansion(request, json.len())?;
    request.body = json.into();
    request.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(())
}

/// Encodes a [`LogsExported`] or a problem in Protobuf. The status and headers such as `Retry-After` stay.
async fn convert_response(response: Response) -> Response {
    let (mut parts, body) = response.into_parts();
    let body = to_bytes(body, MAX_SPLIT_BYTES).await.unwrap_or_default();
    let document: Value = serde_json::from_slice(&body).unwrap_or_default();
    let body =
        if parts.status.is_success() { protobuf::response(&document) } else { protobuf::status(&document) };
    parts.headers.remove(CONTENT_LENGTH);
    parts.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
    Response::from_parts(parts, Body::from(body))
}

/// The response to an export of logs. It is empty if all log records were accepted.
#[derive(Debug, Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct LogsExported {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(inline, nullable = false)]
    partial_success: Option<PartialSuccess>,
}

#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct PartialSuccess {
    rejected_log_records: usize,
    /// The reason of the first rejection.
    error_message: String,
}

impl LogsExported {
    /// The response for the reasons of the rejected log records. The exporter reports them and does not retry.
    pub fn rejecting(mut reasons: impl Iterator<Item = String>) -> LogsExported {
        let first = reasons.next();
        let rejected_log_records = 1 + reasons.count();
        LogsExported {
            partial_success: first
                .map(|error_message| PartialSuccess { rejected_log_records, error_message }),
        }
    }
}
