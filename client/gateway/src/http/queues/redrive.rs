//! `POST /v1/queues/{topic}/{group}/redrive`: sends dead jobs again, as `strandline queue redrive` does.

use super::QueueName;
use crate::app::AppState;
use crate::http::access;
use crate::http::extract::{PathParams, WriteRequest};
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use strandline_client::AclOperation::{AlterConfigs, Read};
use strandline_client::AclResource;
use strandline_client::letters::redrive_group;
use strandline_operations::queues::redrive::{RedrivePlan, run};
use strandline_operations::queues::{DEAD_LETTER_TOPIC, dead_letter_topic, own_settings};
use tokio::time::Instant;
use utoipa::ToSchema;

/// Time after which a request takes no further letters, and the time limit for sending one.
const RUN_TIME: Duration = Duration::from_secs(10);

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct RedriveRequest {
    /// Name of a header that gets the letter's id, so that a topic with `dedup.key=header:NAME` keeps the job.
    id_header: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct RedriveResponse {
    /// Jobs that are in the topic again.
    sent: u64,
    /// Letters that stay. The next request tries them again.
    not_sent: Vec<UnsentLetter>,
    /// Letters of the group's other topics. They stay for a redrive of those topics.
    of_other_topics: usize,
    /// Letters that were not tried, because the time was over or another redrive holds them.
    not_reached: u64,
}

#[derive(Serialize, ToSchema)]
struct UnsentLetter {
    /// Partition of the dead-letter topic.
    partition: i32,
    offset: i64,
    reason: String,
}

/// Send the dead jobs of a queue to its topic again
///
/// Every group of the topic gets them as new records. A request stops after about 10 seconds; repeat it while
/// `sent` and `notReached` are above 0.
#[utoipa::path(
    post,
    path = "/v1/queues/{topic}/{group}/redrive",
    operation_id = "redrive_queue",
    tag = "queues",
    params(QueueName),
    request_body(content = RedriveRequest),
    responses((status = 200, description = "The jobs that were sent, and those that stay", body = RedriveResponse))
)]
pub(super) async fn redrive(
    State(app): State<AppState>,
    PathParams(queue): PathParams<QueueName>,
    request: WriteRequest,
) -> Result<Json<RedriveResponse>, Problem> {
    queue.check(&app).await?;
    let RedriveRequest { id_header } = request.json()?;
    let QueueName { topic, group } = queue;
    let client = app.client();
    let admin = client.admin();
    let Some(dead_letter_topic) = dead_letter_topic(&own_settings(&admin, &group).await?) else {
        let detail = format!("group {group} does not exist, or has no {DEAD_LETTER_TOPIC}");
        return Err(Problem::new(StatusCode::NOT_FOUND, "no-dead-letter-topic", detail));
    };
    access::may(&[Read], AclResource::Topic, &dead_letter_topic).await?;
    access::may(&[Read, AlterConfigs], AclResource::Group, &redrive_group(&group)).await?;
    let targets = vec![admin.describe_topic(&topic).await?];
    let plan = RedrivePlan { group, dead_letter_topic, targets, id_header, timeout: RUN_TIME };
    // A caller that hangs up must not leave letters locked, or sent but not remembered.
    let task = tokio::spawn(async move {
        let _admitted = request;
        let deadline = Instant::now() + RUN_TIME;
        run(&client, &plan, &mut || Instant::now() >= deadline).await
    });
    let report = task.await.map_err(|error| {
        Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "unexpected", error.to_string())
            .may_have_happened(true)
    })??;
    let sent: u64 = report.sent.values().sum();
    if let Some(error) = report.error {
        return Err(Problem::from(error).may_have_happened(true).with("sent", sent));
    }
    let others = report.of_other_topics;
    let failed = report.not_sent.into_iter().filter(|(position, _)| !others.contains(position));
    let not_sent = failed.map(|((partition, offset), reason)| UnsentLetter { partition, offset, reason });
    Ok(Json(RedriveResponse {
        sent,
        not_sent: not_sent.collect(),
        of_other_topics: others.len(),
        not_reached: report.not_reached,
    }))
}
