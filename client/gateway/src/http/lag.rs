//! `GET /v1/groups/{group}/lag`: how far a group is behind, and the records that it has missed.

use super::access;
use super::extract::{PathParams, ReadRequest};
use super::problem::Problem;
use crate::app::AppState;
use axum::Json;
use axum::extract::State;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{AclResource, TopicPartition};
use utoipa::ToSchema;

/// Time for the leaders to respond.
const LEADERS_TIMEOUT: Duration = Duration::from_secs(2);

/// Committed offsets of a group, and its lag.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupLag {
    group: String,
    /// Total lag of the partitions whose high watermark is known.
    lag: i64,
    /// Age of the oldest unread record, or 0 without one; null if it is unknown for a partition.
    #[schema(required = true)]
    lag_ms: Option<u64>,
    /// Sum of the partitions for which it is known.
    missed: i64,
    partitions: Vec<PartitionLag>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct PartitionLag {
    topic: String,
    partition: i32,
    committed: i64,
    #[schema(required = true)]
    high_watermark: Option<i64>,
    /// Unread records that are still in the log.
    #[schema(required = true)]
    lag: Option<i64>,
    /// Age of the first unread record, or 0 without one.
    #[schema(required = true)]
    lag_ms: Option<u64>,
    /// Records after the committed offset that were deleted.
    #[schema(required = true)]
    missed: Option<i64>,
    /// Time of the commit, in milliseconds since 1970.
    #[schema(required = true)]
    committed_at: Option<i64>,
}

/// Show the lag of a group, by partition
#[utoipa::path(
    get,
    path = "/v1/groups/{group}/lag",
    tag = "groups",
    params(("group" = String, Path, description = "Name of the group")),
    responses((status = 200, description = "Committed offsets, high watermarks and lag", body = GroupLag))
)]
pub(crate) async fn lag(
    State(app): State<AppState>,
    PathParams(group): PathParams<String>,
    _: ReadRequest,
) -> Result<Json<GroupLag>, Problem> {
    super::groups::check_group(&group)?;
    let admin = app.client().admin();
    let committed: Vec<_> = admin.group_offsets(&group).await?.into_iter().collect();
    let committed = access::visible(AclResource::Topic, committed, |(tp, _)| tp.topic.to_string()).await?;
    let next_offsets: BTreeMap<TopicPartition, i64> =
        committed.iter().map(|(tp, at)| (tp.clone(), at.position.offset)).collect();
    let backlogs = admin.backlogs(&next_offsets, LEADERS_TIMEOUT).await;
    let mut partitions = Vec::new();
    for (tp, at) in &committed {
        let backlog = backlogs.get(tp);
        partitions.push(PartitionLag {
            topic: tp.topic.to_string(),
            partition: tp.partition,
            committed: at.position.offset,
            high_watermark: backlog.map(|backlog| backlog.high_watermark),
            lag: backlog.map(|backlog| backlog.lag),
            lag_ms: backlog.and_then(|backlog| backlog.lag_ms),
            missed: backlog.and_then(|backlog| backlog.missed),
            committed_at: (at.commit_time_ms >= 0).then_some(at.commit_time_ms),
        });
    }
    Ok(Json(GroupLag {
        group,
        lag: partitions.iter().filter_map(|partition| partition.lag).sum(),
        lag_ms: partitions.iter().try_fold(0, |oldest: u64, partition| Some(oldest.max(partition.lag_ms?))),
        missed: partitions.iter().filter_map(|partition| partition.missed).sum(),
        partitions,
    }))
}
