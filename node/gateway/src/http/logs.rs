//! What the routes for OpenTelemetry's exporters share (OTLP/HTTP with JSON). An exporter appends `/v1/logs` to the
//! address that it is given.

use super::cloudevents::essence;
use super::problem::Problem;
use axum::http::{HeaderMap, StatusCode};
use serde::Serialize;
use utoipa::ToSchema;

/// Refuses an export in Protobuf, which many exporters send unless they are told otherwise.
///
/// # Errors
/// 415, with the setting to change.
pub fn require_json(headers: &HeaderMap) -> Result<(), Problem> {
    if !essence(headers).contains("protobuf") {
        return Ok(());
    }
    let detail = "logs of OpenTelemetry are read only as JSON";
    Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported-media-type", detail)
        .hint("set `encoding: json` in the collector's exporter, or OTEL_EXPORTER_OTLP_PROTOCOL=http/json"))
}

/// The answer to an export of logs. It is empty if all log records were accepted.
#[derive(Debug, Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct LogsExported {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(inline)]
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
    /// The answer for the reasons of the rejected log records. The exporter reports them and does not retry.
    pub fn rejecting(mut reasons: impl Iterator<Item = String>) -> LogsExported {
        let first = reasons.next();
        let rejected_log_records = 1 + reasons.count();
        LogsExported {
            partial_success: first
                .map(|error_message| PartialSuccess { rejected_log_records, error_message }),
        }
    }
}
