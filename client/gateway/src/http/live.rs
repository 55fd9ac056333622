//! `GET /v1/live`, the server-sent events behind the dashboard, and the paginated lists of topics, partitions
//! and groups, which come from [`crate::live`]. The nodes' figures are fetched for each request.

use super::access;
use super::extract::{QueryParams, ReadRequest};
use super::problem::Problem;
use super::sorting::{self, GroupSort, TopicSort};
use crate::app::AppState;
use crate::live::{ClusterView, GroupSummary, PartitionFilter, PartitionRow, TopicSummary};
use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use strandline_client::AclOperation;
use utoipa::{IntoParams, ToSchema};

/// Default and maximum number of entries per page.
const DEFAULT_SIZE: usize = 50;
const MOST: usize = 1000;
/// Maximum number of prefixes that a list of topics leaves out.
const MAX_EXCLUDED: usize = 20;
/// Sent once per stream: a browser that loses the connection reconnects after this many milliseconds.
const RECONNECT_DELAY: &[u8] = b"retry: 1000\n\n";
const SOON: Duration = Duration::from_secs(1);

/// Follow the cluster live
///
/// Server-sent events: first a `snapshot`, then a `tick` every second and a `cluster` message whenever the
/// cluster changes. A client that reconnects with `Last-Event-ID` receives the messages that it missed, or a
/// new snapshot if they are no longer kept.
#[utoipa::path(
    get,
    path = "/v1/live",
    tag = "cluster",
    params(("Last-Event-ID" = Option<String>, Header, description = "Id of the last message received")),
    responses(
        (status = 200, description = "An endless stream of events with the schemas LiveSnapshot, Tick and LiveChange", body = String, content_type = "text/event-stream")
    )
)]
pub(crate) async fn stream(
    State(app): State<AppState>,
    headers: HeaderMap,
    _: ReadRequest,
) -> Result<Response, Problem> {
    let last_id = headers.get("last-event-id").and_then(|id| id.to_str().ok());
    let viewer = app.live.view(last_id).ok_or_else(|| {
        Problem::new(
            StatusCode::TOO_MANY_REQUESTS,
            "too-many-viewers",
            "this gateway already serves the maximum number of live streams",
        )
        .hint("close another dashboard of this gateway, or use another gateway")
        .retry_after(SOON)
    })?;
    let messages = stream::unfold(viewer, |mut viewer| async move {
        let messages = viewer.next().await?;
        Some((Ok::<Bytes, Infallible>(messages), viewer))
    });
    let messages = messages.take_until(access::until_refused(app, headers, AclOperation::Describe));
    let body = stream::iter([Ok(Bytes::from_static(RECONNECT_DELAY))]).chain(messages);
    let headers = [(CONTENT_TYPE, "text/event-stream"), (CACHE_CONTROL, "no-store")];
    // Tells proxies such as nginx not to buffer the stream.
    Ok((headers, [("x-accel-buffering", "no")], Body::from_stream(body)).into_response())
}

/// Defines the query parameters and the page of a list. It is a macro because each list has its own name for the
/// entries in JSON and OpenAPI, and because serde cannot flatten parameters and also refuse unknown ones.
macro_rules! list {
    ($page:ident { $entries:ident: $entry:ident }, $params:ident { $($filters:tt)* }) => {
        #[derive(Debug, Deserialize, IntoParams)]
        #[into_params(parameter_in = Query)]
        #[serde(deny_unknown_fields)]
        pub(crate) struct $params {
            /// Page number, from 0.
            #[serde(default)]
            page: usize,
            /// Entries per page; 50 by default.
            #[param(minimum = 1, maximum = 1000)]
            size: Option<usize>,
            $($filters)*
        }

        #[derive(Serialize, ToSchema)]
        pub(crate) struct $page {
            total: usize,
            page: usize,
            $entries: Vec<$entry>,
        }
    };
}

list!(
    TopicsPage { topics: TopicSummary },
    TopicsParams {
        /// Only topics whose name contains this text.
        #[serde(default)]
        search: String,
        /// Leaves out the topics whose name begins with one of these prefixes, which are separated by commas.
        #[serde(default)]
        exclude: String,
        /// The member by which to sort; the name by default.
        #[serde(default)]
        #[param(inline)]
        sort: TopicSort,
        /// Puts the largest first.
        #[serde(default)]
        descending: bool,
    }
);

/// List topics with their sizes and rates, one page at a time
#[utoipa::path(
    get,
    path = "/v1/cluster/topics",
    tag = "cluster",
    params(TopicsParams),
    responses((status = 200, description = "A page of topics", body = TopicsPage))
)]
pub(crate) async fn topics(
    State(app): State<AppState>,
    QueryParams(params): QueryParams<TopicsParams>,
    _: ReadRequest,
) -> Result<Json<TopicsPage>, Problem> {
    let size = size(params.size)?;
    let excluded: Vec<&str> =
        params.exclude.split(',').map(str::trim).filter(|prefix| !prefix.is_empty()).collect();
    if excluded.len() > MAX_EXCLUDED {
        return Err(Problem::invalid(format!("exclude may have at most {MAX_EXCLUDED} prefixes")));
    }
    let (mut topics, _) = query(&app, |cluster| cluster.topics(&params.search, 0, usize::MAX)).await?;
    topics.retain(|topic| !excluded.iter().any(|prefix| topic.name.starts_with(*prefix)));
    let total = topics.len();
    let topics =
        sorting::page(topics, |a, b| params.sort.compare(a, b), params.descending, params.page, size);
    Ok(Json(TopicsPage { total, page: params.page, topics }))
}

list!(PartitionsPage { partitions: PartitionRow }, PartitionsParams {
    /// Only partitions of this topic.
    topic: Option<String>,
    /// Only partitions with a replica on this node.
    node: Option<u64>,
    /// Only partitions in this state.
    state: Option<PartitionState>,
});

/// Unhealthy states of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum PartitionState {
    UnderReplicated,
    Leaderless,
}

/// List partitions with leaders, replicas and queues, one page at a time
#[utoipa::path(
    get,
    path = "/v1/cluster/partitions",
    tag = "cluster",
    params(PartitionsParams),
    responses((status = 200, description = "Partitions, ordered by topic and number", body = PartitionsPage))
)]
pub(crate) async fn partitions(
    State(app): State<AppState>,
    QueryParams(params): QueryParams<PartitionsParams>,
    _: ReadRequest,
) -> Result<Json<PartitionsPage>, Problem> {
    let size = size(params.size)?;
    let filter = PartitionFilter {
        topic: params.topic,
        node: params.node,
        under_replicated: params.state == Some(PartitionState::UnderReplicated),
        leaderless: params.state == Some(PartitionState::Leaderless),
    };
    let (partitions, total) = query(&app, |cluster| cluster.partitions(&filter, params.page, size)).await?;
    Ok(Json(PartitionsPage { total, page: params.page, partitions }))
}

list!(
    GroupsPage { groups: GroupSummary },
    GroupsParams {
        /// Only groups whose name contains this text.
        #[serde(default)]
        search: String,
        /// The member by which to sort; the name by default.
        #[serde(default)]
        #[param(inline)]
        sort: GroupSort,
        /// Puts the largest first.
        #[serde(default)]
        descending: bool,
    }
);

/// List consumer groups with their lag, one page at a time
///
/// Contains the first 20 000 groups by name, and the event store of this gateway's ingest pipeline.
#[utoipa::path(
    get,
    path = "/v1/cluster/groups",
    tag = "cluster",
    params(GroupsParams),
    responses((status = 200, description = "A page of groups", body = GroupsPage))
)]
pub(crate) async fn groups(
    State(app): State<AppState>,
    QueryParams(params): QueryParams<GroupsParams>,
    _: ReadRequest,
) -> Result<Json<GroupsPage>, Problem> {
    let size = size(params.size)?;
    let (groups, total) =
        query(&app, |cluster| cluster.traffic.groups(&params.search, 0, usize::MAX)).await?;
    let groups =
        sorting::page(groups, |a, b| params.sort.compare(a, b), params.descending, params.page, size);
    app.live.prioritize(&groups);
    Ok(Json(GroupsPage { total, page: params.page, groups }))
}

#[derive(Serialize, ToSchema)]
pub(crate) struct ClusterFigures {
    nodes: Vec<NodeFigures>,
}

#[derive(Serialize, ToSchema)]
struct NodeFigures {
    id: u64,
    /// By the name of the metric. Empty if the node does not respond or runs an older release.
    figures: BTreeMap<String, Figure>,
}

#[derive(Serialize, ToSchema)]
struct Figure {
    value: f64,
    help: String,
}

/// Show the metrics of every node
///
/// Returns the counters and gauges without labels from each node's `/metrics`.
#[utoipa::path(
    get,
    path = "/v1/cluster/figures",
    tag = "cluster",
    responses((status = 200, description = "Nodes, ordered by id", body = ClusterFigures))
)]
pub(crate) async fn figures(
    State(app): State<AppState>,
    _: ReadRequest,
) -> Result<Json<ClusterFigures>, Problem> {
    let nodes = app.client().admin().node_figures().await?.into_iter().map(|(id, figures)| {
        let figures = figures.into_iter().map(|(name, f)| (name, Figure { value: f.value, help: f.help }));
        NodeFigures { id, figures: figures.collect() }
    });
    Ok(Json(ClusterFigures { nodes: nodes.collect() }))
}

fn size(size: Option<usize>) -> Result<usize, Problem> {
    super::consume::at_most("size", size.unwrap_or(DEFAULT_SIZE), MOST)
}

/// Reads the live view, or fails if no node has responded yet.
pub(super) async fn query<T>(app: &AppState, read: impl Fn(&ClusterView) -> T) -> Result<T, Problem> {
    app.live.query(read).await.ok_or_else(|| {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "cluster-unreachable", "no node has responded yet")
            .hint("try again in a moment")
            .retry_after(SOON)
    })
}
