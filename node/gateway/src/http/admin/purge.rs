//! `DELETE /v1/topics/{topic}/records`: deletes the records of a topic, and keeps its settings and offsets.

use super::usage::partitions;
use crate::app::{AppState, check_topic_name};
use crate::http::extract::{PathParams, QueryParams, WriteRequest};
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use strandline_client::{Isolation, OffsetSpec, TopicPartition};
use utoipa::{IntoParams, ToSchema};

/// Partitions that are purged at once.
const CONCURRENCY: usize = 32;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct PurgeParams {
    /// Only this partition.
    #[param(minimum = 0)]
    partition: Option<i32>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct PurgedTopic {
    /// Offsets that were deleted. Compaction may have removed some of their records before.
    deleted: i64,
}

/// Delete all records of a topic
///
/// Records that are written during the request stay. Offsets continue where they were.
#[utoipa::path(
    delete,
    path = "/v1/topics/{topic}/records",
    operation_id = "purge_topic",
    tag = "topics",
    params(("topic" = String, Path, description = "Name of the topic"), PurgeParams),
    responses((status = 200, description = "The number of deleted records", body = PurgedTopic))
)]
pub(super) async fn purge(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    QueryParams(params): QueryParams<PurgeParams>,
    _request: WriteRequest,
) -> Result<Json<PurgedTopic>, Problem> {
    check_topic_name(&name)?;
    let admin = app.client.admin().with_isolation(Isolation::Uncommitted);
    let chosen = match params.partition {
        None => partitions(&admin.describe_topic(&name).await?),
        Some(partition) => {
            app.check_partition(&name, partition).await?;
            vec![TopicPartition::new(name.as_str(), partition)]
        }
    };
    let starts = admin.reset_targets(&chosen, OffsetSpec::Earliest).await?;
    let ends = admin.reset_targets(&chosen, OffsetSpec::Latest).await?;
    let mut deleted = 0;
    for some in chosen.chunks(CONCURRENCY) {
        let requests: Vec<_> = some.iter().map(|tp| admin.delete_records(tp, Some(ends[tp]))).collect();
        let mut failure = None;
        for (tp, answer) in some.iter().zip(join_all(requests).await) {
            match answer {
                Ok(start) => deleted += start - starts[tp],
                Err(error) => failure = failure.or(Some(Problem::from(error))),
            }
        }
        match failure {
            Some(problem) if deleted > 0 => {
                let hint = format!("{deleted} records of other partitions were deleted; repeat the request");
                return Err(problem.may_have_happened(true).hint(hint));
            }
            Some(problem) => return Err(problem),
            None => {}
        }
    }
    Ok(Json(PurgedTopic { deleted }))
}
