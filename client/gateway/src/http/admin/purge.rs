//! `DELETE /v1/topics/{topic}/records`: deletes the records of a topic, and keeps its settings and offsets.

use crate::app::{AppState, check_topic_name};
use crate::http::access;
use crate::http::extract::{PathParams, QueryParams, WriteRequest};
use crate::http::option_checks::no_body;
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use strandline_client::{OffsetSpec, TopicPartition};
use strandline_operations::preview::Purge;
use strandline_operations::preview::usage::partitions;
use utoipa::{IntoParams, ToSchema};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(rename_all = "camelCase")]
pub(super) struct PurgeParams {
    /// Only this partition.
    #[param(minimum = 0)]
    partition: Option<i32>,
    /// Only show the consequences, and change nothing.
    #[serde(default)]
    dry_run: bool,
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
    responses((status = 200, description = "The number of deleted records. A dry run adds the other members of a Preview", body = PurgedTopic))
)]
pub(super) async fn purge(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    QueryParams(params): QueryParams<PurgeParams>,
    request: WriteRequest,
) -> Result<Response, Problem> {
    no_body(&request)?;
    check_topic_name(&name)?;
    let admin = app.client().admin();
    let chosen = match params.partition {
        None => partitions(&admin.describe_topic(&name).await?),
        Some(partition) => {
            app.check_partition(&name, partition).await?;
            vec![TopicPartition::new(name.as_str(), partition)]
        }
    };
    let purge = Purge::plan(&admin, &chosen, OffsetSpec::Latest).await?;
    if params.dry_run {
        let preview = purge.preview(access::PREVIEW_CHECKS, &name).await?;
        return Ok(Json(preview).into_response());
    }
    match purge.run().await {
        (deleted, None) => Ok(Json(PurgedTopic { deleted }).into_response()),
        (0, Some(error)) => Err(error.into()),
        (deleted, Some(error)) => {
            let hint = format!("{deleted} records of other partitions were deleted; repeat the request");
            Err(Problem::from(error).may_have_happened(true).hint(hint))
        }
    }
}
