//! Resets of a group's offsets, as by `strandline group reset`, with the records that are skipped or read again.

use crate::app::{AppState, check_topic_name};
use crate::http::access;
use crate::http::extract::{PathParams, QueryParams, WriteRequest};
use crate::http::groups::check_group;
use crate::http::option_checks::DryRunParams;
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::Deserialize;
use strandline_client::OffsetSpec;
use strandline_operations::preview::usage::partitions;
use strandline_operations::preview::{Reset, reset_group, shift_group};
use utoipa::ToSchema;

/// Request body for resetting the offsets of a group in one topic.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ResetRequest {
    topic: String,
    /// All partitions by default.
    partitions: Option<Vec<i32>>,
    to: ResetTarget,
    /// Only shows the new offsets. The group may have members.
    #[serde(default)]
    dry_run: bool,
}

/// The new position: `"earliest"`, `"latest"`, `{"timestamp":MILLISECONDS}`, `{"offset":NUMBER}` or
/// `{"shift":RECORDS}`.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum ResetTarget {
    Earliest,
    Latest,
    /// The first record with this timestamp or a later one; the end if there is none.
    Timestamp(i64),
    /// This offset; the nearer end of a partition that does not have it.
    Offset(i64),
    /// So many records after the committed offset, or before it if negative. To skip records in several partitions,
    /// name them in `partitions`.
    Shift(i64),
}

/// Reset the offsets of a group that has no members
#[utoipa::path(
    post,
    path = "/v1/groups/{group}/reset",
    operation_id = "reset_group",
    tag = "groups",
    params(("group" = String, Path, description = "Name of the group"), DryRunParams),
    request_body(content = ResetRequest),
    responses((status = 200, description = "The new offsets, and what they skip or repeat", body = Reset))
)]
pub(super) async fn reset(
    State(app): State<AppState>,
    PathParams(group): PathParams<String>,
    QueryParams(params): QueryParams<DryRunParams>,
    request: WriteRequest,
) -> Result<Json<Reset>, Problem> {
    check_group(&group)?;
    let ResetRequest { topic, partitions: wanted, to, dry_run } = request.json()?;
    if matches!(to, ResetTarget::Timestamp(..0) | ResetTarget::Offset(..0)) {
        return Err(Problem::invalid("a timestamp or an offset must not be negative"));
    }
    let named = wanted.is_some();
    check_topic_name(&topic)?;
    access::topic(&topic).await?;
    let admin = app.client().admin();
    let mut chosen = partitions(&admin.describe_topic(&topic).await?);
    if let Some(mut wanted) = wanted {
        if wanted.is_empty() {
            return Err(Problem::invalid("partitions is empty").hint("leave it out for all partitions"));
        }
        if let Some(wrong) = wanted.iter().find(|p| !usize::try_from(**p).is_ok_and(|p| p < chosen.len())) {
            let detail = format!("topic {topic} has no partition {wrong}");
            return Err(Problem::new(StatusCode::NOT_FOUND, "unknown-partition", detail));
        }
        wanted.sort_unstable();
        chosen.retain(|tp| wanted.binary_search(&tp.partition).is_ok());
    }
    let mut reset = match to {
        ResetTarget::Earliest => reset_group(&admin, &group, &chosen, OffsetSpec::Earliest).await?,
        ResetTarget::Latest => reset_group(&admin, &group, &chosen, OffsetSpec::Latest).await?,
        ResetTarget::Timestamp(ms) => reset_group(&admin, &group, &chosen, OffsetSpec::Timestamp(ms)).await?,
        ResetTarget::Offset(offset) => {
            reset_group(&admin, &group, &chosen, OffsetSpec::Offset(offset)).await?
        }
        ResetTarget::Shift(records) => {
            let client = app.client().with_read_limits(app.decompression.limits.clone());
            shift_group(&client, &group, &chosen, named, records).await?
        }
    };
    if !(dry_run || params.dry_run) {
        reset.commit(&admin).await?;
    }
    Ok(Json(reset))
}
