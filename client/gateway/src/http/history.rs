//! The last minutes of one topic or group, for its charts. They come from [`crate::live`].

use super::extract::{PathParams, ReadRequest};
use super::groups::check_group;
use super::live::query;
use super::problem::Problem;
use crate::app::{AppState, check_topic_name};
use crate::live::{GroupPoint, TopicPoint};
use axum::Json;
use axum::extract::State;
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Serialize, ToSchema)]
pub(crate) struct TopicHistory {
    /// Oldest first; the last point has the current figures. Empty if this gateway has not seen the topic.
    points: Vec<TopicPoint>,
}

/// Show the traffic of a topic in the last five minutes
#[utoipa::path(
    get,
    path = "/v1/cluster/topics/{topic}/history",
    operation_id = "show_topic_history",
    tag = "cluster",
    params(("topic" = String, Path, description = "Name of the topic")),
    responses((status = 200, description = "Records and bytes per second", body = TopicHistory))
)]
pub(crate) async fn topic(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    _: ReadRequest,
) -> Result<Json<TopicHistory>, Problem> {
    check_topic_name(&name)?;
    let points = query(&app, |cluster| cluster.traffic.topic_history(&name, app.own_client.now_ms())).await?;
    Ok(Json(TopicHistory { points }))
}

#[derive(Serialize, ToSchema)]
pub(crate) struct GroupHistory {
    /// Oldest first; the last point has the current figures. Empty if this gateway has not seen the group.
    points: Vec<GroupPoint>,
}

/// Show the rate and the lag of a group in the last five minutes
#[utoipa::path(
    get,
    path = "/v1/cluster/groups/{group}/history",
    operation_id = "show_group_history",
    tag = "cluster",
    params(("group" = String, Path, description = "Name of the group")),
    responses((status = 200, description = "Records per second, and lag", body = GroupHistory))
)]
pub(crate) async fn group(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    _: ReadRequest,
) -> Result<Json<GroupHistory>, Problem> {
    check_group(&name)?;
    let points = query(&app, |cluster| cluster.traffic.group_history(&name, app.own_client.now_ms())).await?;
    Ok(Json(GroupHistory { points }))
}
