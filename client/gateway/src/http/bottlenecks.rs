//! The limits that hold back the clients of a topic or a group.
//!
//! They have routes of their own, because they come from all nodes, and the description of a topic must not wait for a
//! node that hangs. The node that responds hides the names that the caller may not see.

use super::extract::{PathParams, ReadRequest};
use super::problem::Problem;
use crate::app::AppState;
use axum::Json;
use axum::extract::State;
use serde::Serialize;
use strandline_client::{Bottleneck, BottleneckOwner, BottleneckReport};
use utoipa::ToSchema;

/// The limits that have delayed or refused requests within the last minute.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BottleneckList {
    /// At most 1000, the worst first.
    bottlenecks: Vec<BottleneckEntry>,
    /// Nodes that have not responded, so that their bottlenecks are missing.
    silent_nodes: Vec<u64>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct BottleneckEntry {
    /// Name of the limit, such as `request-memory`.
    limit: String,
    /// The node on which requests were held back.
    node: u64,
    owner: BottleneckCause,
    /// Without a topic and a group, any client of the node may be affected.
    #[schema(required = true)]
    topic: Option<String>,
    #[schema(required = true)]
    partition: Option<i32>,
    #[schema(required = true)]
    group: Option<String>,
    /// Number of requests that have waited.
    delayed: u64,
    /// Number of requests or connections that were refused.
    refused: u64,
    longest_wait_ms: u64,
    /// Time since a request was last held back.
    quiet_ms: u64,
    /// The same in words.
    what: String,
}

/// The party that has used the limit up, or for which the requests wait.
#[derive(Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct BottleneckCause {
    /// `client`, `node`, `transaction`, `unknown`, or `hidden` for a client whose names the caller may not see.
    kind: String,
    #[schema(required = true)]
    principal: Option<String>,
    #[schema(required = true)]
    client_id: Option<String>,
    #[schema(required = true)]
    address: Option<String>,
    #[schema(required = true)]
    node: Option<u64>,
    #[schema(required = true)]
    transactional_id: Option<String>,
}

/// Show the limits that hold back the clients of a topic, and who has used them up
#[utoipa::path(
    get,
    path = "/v1/topics/{topic}/bottlenecks",
    tag = "topics",
    params(("topic" = String, Path, description = "Name of the topic")),
    responses((status = 200, description = "The bottlenecks of the last minute", body = BottleneckList))
)]
pub(crate) async fn topic_bottlenecks(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    _: ReadRequest,
) -> Result<Json<BottleneckList>, Problem> {
    app.topic(&name).await?;
    Ok(Json(app.client().admin().topic_bottlenecks(&name).await?.into()))
}

/// Show the limits that hold back the members of a group, and who has used them up
#[utoipa::path(
    get,
    path = "/v1/groups/{group}/bottlenecks",
    tag = "groups",
    params(("group" = String, Path, description = "Name of the group")),
    responses((status = 200, description = "The bottlenecks of the last minute", body = BottleneckList))
)]
pub(crate) async fn group_bottlenecks(
    State(app): State<AppState>,
    PathParams(group): PathParams<String>,
    _: ReadRequest,
) -> Result<Json<BottleneckList>, Problem> {
    super::groups::check_group(&group)?;
    let admin = app.client().admin();
    let group = admin.describe_group(&group).await?;
    Ok(Json(admin.group_bottlenecks(&group).await?.into()))
}

impl From<BottleneckReport> for BottleneckList {
    fn from(report: BottleneckReport) -> Self {
        let bottlenecks = report.bottlenecks.into_iter().map(BottleneckEntry::from).collect();
        BottleneckList { bottlenecks, silent_nodes: report.silent_nodes }
    }
}

impl From<Bottleneck> for BottleneckEntry {
    fn from(bottleneck: Bottleneck) -> Self {
        BottleneckEntry {
            what: bottleneck.to_string(),
            limit: bottleneck.limit,
            node: bottleneck.node,
            owner: bottleneck.owner.into(),
            topic: bottleneck.topic,
            partition: bottleneck.partition,
            group: bottleneck.group,
            delayed: bottleneck.delayed,
            refused: bottleneck.refused,
            longest_wait_ms: bottleneck.longest_wait.as_millis() as u64,
            quiet_ms: bottleneck.quiet_for.as_millis() as u64,
        }
    }
}

impl From<BottleneckOwner> for BottleneckCause {
    fn from(owner: BottleneckOwner) -> Self {
        let unnamed = BottleneckCause { kind: owner.kind().to_owned(), ..BottleneckCause::default() };
        match owner {
            BottleneckOwner::Client { principal, client_id, address, .. } => {
                BottleneckCause { principal, client_id, address, ..unnamed }
            }
            BottleneckOwner::Node(node) => BottleneckCause { node: Some(node), ..unnamed },
            BottleneckOwner::Transaction(id) => BottleneckCause { transactional_id: Some(id), ..unnamed },
            _ => unnamed,
        }
    }
}
