//! Sends the dead jobs of a queue again, as `strandline queue redrive` does, and redrives or discards single ones.

use super::QueueName;
use crate::app::{App, AppState};
use crate::http::access;
use crate::http::extract::{PathParams, QueryParams, WriteRequest};
use crate::http::option_checks::{DryRunParams, no_body};
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use strandline_client::AclOperation::{AlterConfigs, Read};
use strandline_client::AclResource;
use strandline_client::letters::redrive_group;
use strandline_operations::OperationError;
use strandline_operations::queues::redrive::{LetterAction, RedrivePlan, check_letter, run, settle_letter};
use strandline_operations::queues::{DEAD_LETTER_TOPIC, dead_letter_topic, own_settings};
use tokio::time::Instant;
use utoipa::{IntoParams, ToSchema};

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

/// One dead letter of a queue.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct LetterName {
    /// Name of the topic.
    topic: String,
    /// Name of the share group.
    group: String,
    /// Partition of the letter in the dead-letter topic.
    partition: i32,
    /// Offset of the letter.
    offset: i64,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct DiscardedLetter {
    dry_run: bool,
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
    let RedriveRequest { id_header } = request.json()?;
    let plan = plan(&app, queue, id_header).await?;
    let client = app.client();
    let running = async move {
        let deadline = Instant::now() + RUN_TIME;
        run(&client, &plan, &mut || Instant::now() >= deadline).await
    };
    let report = run_to_the_end(request, running).await?;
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

/// Send one dead job to its topic again
///
/// No later redrive sends it. The response is 409 if the letter does not wait, so of several requests for one letter
/// only one sends it.
#[utoipa::path(
    post,
    path = "/v1/queues/{topic}/{group}/dead-letters/{partition}/{offset}/redrive",
    operation_id = "redrive_queue_dead_letter",
    tag = "queues",
    params(LetterName),
    request_body(content = RedriveRequest),
    responses((status = 204, description = "The job is in its topic again"))
)]
pub(super) async fn redrive_letter(
    State(app): State<AppState>,
    PathParams(LetterName { topic, group, partition, offset }): PathParams<LetterName>,
    request: WriteRequest,
) -> Result<StatusCode, Problem> {
    let RedriveRequest { id_header } = request.json()?;
    let plan = plan(&app, QueueName { topic, group }, id_header).await?;
    let client = app.client();
    let running =
        async move { settle_letter(&client, &plan, (partition, offset), LetterAction::Redrive).await };
    run_to_the_end(request, running).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Give up one dead job
///
/// It stops counting as dead, and no redrive sends it. Its letter stays in the dead-letter topic. The response is 409
/// if the letter does not wait.
#[utoipa::path(
    post,
    path = "/v1/queues/{topic}/{group}/dead-letters/{partition}/{offset}/discard",
    operation_id = "discard_queue_dead_letter",
    tag = "queues",
    params(LetterName, DryRunParams),
    responses((status = 200, description = "The letter is discarded, or would be", body = DiscardedLetter))
)]
pub(super) async fn discard_letter(
    State(app): State<AppState>,
    PathParams(LetterName { topic, group, partition, offset }): PathParams<LetterName>,
    QueryParams(DryRunParams { dry_run }): QueryParams<DryRunParams>,
    request: WriteRequest,
) -> Result<Json<DiscardedLetter>, Problem> {
    no_body(&request)?;
    let plan = plan(&app, QueueName { topic, group }, None).await?;
    let client = app.client();
    if dry_run {
        check_letter(&client, &plan, (partition, offset)).await?;
    } else {
        let running =
            async move { settle_letter(&client, &plan, (partition, offset), LetterAction::Discard).await };
        run_to_the_end(request, running).await?;
    }
    Ok(Json(DiscardedLetter { dry_run }))
}

/// Returns the dead-letter topic of a queue, if the caller may read it.
pub(super) async fn letter_topic(app: &App, queue: &QueueName) -> Result<String, Problem> {
    queue.check(app).await?;
    let group = &queue.group;
    let Some(topic) = dead_letter_topic(&own_settings(&app.client().admin(), group).await?) else {
        let detail = format!("group {group} does not exist, or has no {DEAD_LETTER_TOPIC}");
        return Err(Problem::new(StatusCode::NOT_FOUND, "no-dead-letter-topic", detail));
    };
    access::may(&[Read], AclResource::Topic, &topic).await?;
    Ok(topic)
}

/// Checks that the caller may change the progress of a queue's redrives, and plans a run.
async fn plan(app: &App, queue: QueueName, id_header: Option<String>) -> Result<RedrivePlan, Problem> {
    let dead_letter_topic = letter_topic(app, &queue).await?;
    let QueueName { topic, group } = queue;
    access::may(&[Read, AlterConfigs], AclResource::Group, &redrive_group(&group)).await?;
    let targets = vec![app.client().admin().describe_topic(&topic).await?];
    Ok(RedrivePlan { group, dead_letter_topic, targets, id_header, timeout: RUN_TIME })
}

/// Runs in a task of its own. A caller that hangs up must not leave letters locked, or sent but not remembered.
async fn run_to_the_end<T: Send + 'static>(
    request: WriteRequest,
    running: impl Future<Output = Result<T, OperationError>> + Send + 'static,
) -> Result<T, Problem> {
    let task = tokio::spawn(async move {
        let _admitted = request;
        running.await
    });
    let outcome = task.await.map_err(|error| {
        Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "unexpected", error.to_string())
            .may_have_happened(true)
    })?;
    Ok(outcome?)
}
