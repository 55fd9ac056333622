//! `POST /v1/queues/{topic}/{group}/acknowledge`: ends or renews deliveries, each by its receipt.

use super::{MAX_RECORDS, QueueName};
use crate::app::AppState;
use crate::http::consume::at_most;
use crate::http::extract::{PathParams, WriteRequest};
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;
use strandline_client::queue::{Outcome, Receipt};
use utoipa::ToSchema;

/// Longest delay of a release. Leaders check it too, but only for their own part of a request.
const MAX_DELAY_MS: u64 = 7 * 86_400_000;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AcknowledgeRequest {
    /// `outcome` is `accept` (default), `release` (with `delayMs`), `reject` (with `reason`) or `renew`.
    #[schema(min_items = 1, max_items = 1000)]
    acknowledgements: Vec<Acknowledgement>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Acknowledgement {
    receipt: String,
    #[serde(default)]
    #[schema(inline)]
    outcome: OutcomeName,
    /// Milliseconds until a released event is delivered again; the group's backoff if absent.
    delay_ms: Option<u64>,
    /// Text for the dead letter of a rejected event, which keeps 256 bytes of it.
    reason: Option<String>,
}

#[derive(Clone, Copy, Default, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum OutcomeName {
    #[default]
    Accept,
    Release,
    Reject,
    Renew,
}

#[derive(Serialize, ToSchema)]
pub(super) struct AcknowledgeResponse {
    /// Number of acknowledgements in the request.
    acknowledged: usize,
}

/// Accept, release or reject received events, or renew their locks
///
/// A malformed acknowledgement refuses the whole request. Otherwise each is judged alone. If any fails, the
/// response is its problem, and `results` has the outcome of each. Repeating an accept is safe.
///
/// An accept after the lock has expired still finishes the job, unless the job is locked again, its dead letter is
/// about to be written, or the group was reset. It does not remove a dead letter that is already written.
#[utoipa::path(
    post,
    path = "/v1/queues/{topic}/{group}/acknowledge",
    tag = "queues",
    params(QueueName),
    request_body(content = AcknowledgeRequest),
    responses((status = 200, description = "All acknowledgements have counted", body = AcknowledgeResponse))
)]
pub(super) async fn acknowledge(
    State(app): State<AppState>,
    PathParams(queue): PathParams<QueueName>,
    request: WriteRequest,
) -> Result<Json<AcknowledgeResponse>, Problem> {
    queue.check(&app).await?;
    let AcknowledgeRequest { acknowledgements } = request.json()?;
    let acknowledged = at_most("the number of acknowledgements", acknowledgements.len(), MAX_RECORDS)?;
    let mut outcomes = Vec::with_capacity(acknowledged);
    for (index, acknowledgement) in acknowledgements.into_iter().enumerate() {
        let refusal = |problem: Problem| problem.with("index", index).hint("nothing was acknowledged");
        outcomes.push(acknowledgement.parse().map_err(refusal)?);
    }
    let results = app.client().acknowledge(&queue.topic, &queue.group, outcomes).await;
    let problems: Vec<_> = results.into_iter().map(|result| result.err().map(Problem::from)).collect();
    // A failure that a retry can mend comes first, for callers that look only at the status.
    let Some(first) = problems.iter().flatten().min_by_key(|problem| !problem.status().is_server_error())
    else {
        return Ok(Json(AcknowledgeResponse { acknowledged }));
    };
    let results = problems.iter().map(|problem| match problem {
        Some(problem) => json!({ "problem": problem }),
        None => json!({ "acknowledged": true }),
    });
    let has_effect = problems.iter().any(|problem| problem.as_ref().is_none_or(Problem::is_in_doubt));
    Err(first.clone().with("results", results.collect::<Value>()).may_have_happened(has_effect))
}

impl Acknowledgement {
    fn parse(self) -> Result<(Receipt, Outcome), Problem> {
        if let Some(delay_ms) = self.delay_ms.filter(|delay_ms| *delay_ms > MAX_DELAY_MS) {
            return Err(Problem::invalid(format!("delayMs is {delay_ms}; use at most 7 days")));
        }
        let outcome = match (self.outcome, self.delay_ms.map(Duration::from_millis), self.reason) {
            (OutcomeName::Accept, None, None) => Outcome::Accept,
            (OutcomeName::Renew, None, None) => Outcome::Renew,
            (OutcomeName::Release, delay, None) => delay.map_or(Outcome::Release, Outcome::ReleaseAfter),
            (OutcomeName::Reject, None, reason) => {
                Outcome::Reject(reason.unwrap_or_else(|| "rejected".into()))
            }
            _ => {
                return Err(Problem::invalid(
                    "delayMs needs the outcome release, and reason the outcome reject",
                ));
            }
        };
        Ok((self.receipt.parse()?, outcome))
    }
}
