//! `POST /v1/queues/{topic}/{group}/settle`: an operator's decision about one job, by its offset.

use super::QueueName;
use super::status::JobOfQueue;
use crate::app::AppState;
use crate::http::extract::{PathParams, QueryParams, WriteRequest};
use crate::http::option_checks::DryRunParams;
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use strandline_client::queue::JobAction;
use strandline_client::{Reason, TopicPartition};
use utoipa::ToSchema;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SettleRequest {
    partition: i32,
    offset: i64,
    #[schema(inline)]
    action: ActionName,
    /// Text for the dead letter of a rejected job, which keeps 256 bytes of it.
    reason: Option<String>,
}

/// `accept` finishes the job, `reject` makes it a dead letter, and `run` ends its lock, backoff or delay.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum ActionName {
    Accept,
    Reject,
    Run,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct SettleResponse {
    /// The job before the decision.
    before: JobOfQueue,
    dry_run: bool,
}

/// Accept, reject or run one job by its offset
///
/// The job may be in any unfinished state. A worker that holds it loses its lock, but is not stopped.
#[utoipa::path(
    post,
    path = "/v1/queues/{topic}/{group}/settle",
    operation_id = "settle_job",
    tag = "queues",
    params(QueueName, DryRunParams),
    request_body(content = SettleRequest),
    responses((status = 200, description = "The decision is stored, or would be", body = SettleResponse))
)]
pub(super) async fn settle(
    State(app): State<AppState>,
    PathParams(queue): PathParams<QueueName>,
    QueryParams(DryRunParams { dry_run }): QueryParams<DryRunParams>,
    request: WriteRequest,
) -> Result<Json<SettleResponse>, Problem> {
    queue.check(&app).await?;
    let SettleRequest { partition, offset, action, reason } = request.json()?;
    if partition < 0 || offset < 0 {
        return Err(Problem::invalid("partition and offset must not be negative"));
    }
    let action = match (action, reason) {
        (ActionName::Reject, reason) => {
            JobAction::Reject(reason.unwrap_or_else(|| "rejected by an operator".into()))
        }
        (_, Some(_)) => return Err(Problem::invalid("reason needs the action reject")),
        (ActionName::Accept, None) => JobAction::Accept,
        (ActionName::Run, None) => JobAction::Run,
    };
    let admin = app.client().admin();
    let tp = TopicPartition::new(queue.topic.as_str(), partition);
    let before = if dry_run {
        admin.preview_settle_job(&queue.group, &tp, offset, action).await
    } else {
        admin.settle_job(&queue.group, &tp, offset, action).await
    };
    match before {
        Err(error) if error.reason() == Some(Reason::StaleReceipt) => {
            Err(Problem::new(StatusCode::CONFLICT, "job-state", error.message()))
        }
        before => Ok(Json(SettleResponse { before: JobOfQueue::from(&before?), dry_run })),
    }
}
