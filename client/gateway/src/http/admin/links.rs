//! The links to other clusters with their progress, for the dashboard and for scripts.

use crate::app::AppState;
use crate::http::extract::{QueryParams, ReadRequest};
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use strandline_client::links;
use utoipa::{IntoParams, ToSchema};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct LinkParams {
    /// List all partitions of this topic. Of other topics, only those that have stopped are listed.
    topic: Option<String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct LinkList {
    links: Vec<Link>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Link {
    name: String,
    /// `kafka` for a move, `strandline` for a mirror or its primary.
    kind: String,
    /// Kafka addresses of the other cluster.
    bootstrap: Vec<String>,
    cluster_id_there: String,
    /// Description of the login there, without secrets.
    login: String,
    paused: bool,
    /// Whether a topic or a partition needs an operator.
    stopped: bool,
    /// Limit of the whole link; null for none.
    #[schema(required = true)]
    bytes_per_second: Option<u64>,
    /// Offsets that the copies lack, as last seen.
    records_behind: u64,
    /// The copies have all records that are older than this. Null if that is not known for a partition.
    #[schema(required = true)]
    behind_ms: Option<u64>,
    /// Bytes copied from there. Like the other counters, a sum over the nodes since the start of each.
    bytes_in: u64,
    /// Bytes copied back.
    bytes_out: u64,
    /// Offsets that were cut here because the other cluster does not have them, including markers and aborted records.
    cut_records: u64,
    /// Offsets that were deleted before they were copied, in either direction. Not each of them had a record.
    missed_records: u64,
    /// Records that others wrote there after the cutover.
    stray_writes: u64,
    problems: Vec<String>,
    /// Nodes that did not answer. The partitions that they lead have no progress.
    silent_nodes: Vec<u64>,
    topics: Vec<LinkTopic>,
    groups: Vec<LinkGroup>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct LinkTopic {
    topic: String,
    /// `copying`, `closing`, `open` or `returning`.
    state: String,
    partition_count: usize,
    /// Null if it is not known for any partition.
    #[schema(required = true)]
    records_behind: Option<u64>,
    #[schema(required = true)]
    behind_ms: Option<u64>,
    /// The part of its offsets that `verify` has compared, from 0 to 1. Null if it is empty.
    #[schema(required = true)]
    verified_share: Option<f64>,
    /// Reason why none of its partitions is copied.
    #[schema(required = true)]
    stopped: Option<String>,
    /// Reason why the first of its waiting partitions makes no progress for now.
    #[schema(required = true)]
    waiting: Option<String>,
    #[schema(required = true)]
    note: Option<String>,
    partitions: Vec<LinkPartition>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct LinkPartition {
    partition: i32,
    /// Null if no leader has reported.
    #[schema(required = true)]
    leader: Option<u64>,
    /// The high watermark here.
    #[schema(required = true)]
    end_here: Option<i64>,
    /// The high watermark there, as last seen.
    #[schema(required = true)]
    end_there: Option<i64>,
    /// Both clusters have the records below this offset.
    #[schema(required = true)]
    safe_offset: Option<i64>,
    #[schema(required = true)]
    behind_ms: Option<u64>,
    #[schema(required = true)]
    stopped: Option<String>,
    #[schema(required = true)]
    waiting: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct LinkGroup {
    group: String,
    /// Whether it has moved here. Its offsets are copied from the side on which it runs.
    runs_here: bool,
    members_here: u32,
    #[schema(required = true)]
    members_there: Option<u32>,
    /// Time since its offsets were last copied.
    #[schema(required = true)]
    synced_ms_ago: Option<u64>,
    #[schema(required = true)]
    problem: Option<String>,
}

/// Show the links to other clusters
///
/// Moves from Kafka and mirrors, as `strandline migrate status` and `strandline mirror status` show them.
#[utoipa::path(
    get,
    path = "/v1/links",
    operation_id = "list_links",
    tag = "cluster",
    params(LinkParams),
    responses((status = 200, description = "Links, ordered by name", body = LinkList))
)]
pub(super) async fn list(
    State(app): State<AppState>,
    QueryParams(params): QueryParams<LinkParams>,
    _request: ReadRequest,
) -> Result<Json<LinkList>, Problem> {
    let all = app.client().admin().links().list().await?;
    Ok(Json(LinkList {
        links: all.into_iter().map(|status| link(status, params.topic.as_deref())).collect(),
    }))
}

fn link(status: links::LinkStatus, detailed: Option<&str>) -> Link {
    let group = |group: links::LinkGroup| LinkGroup {
        group: group.name,
        runs_here: group.runs_here,
        members_here: group.members_here,
        members_there: group.members_there,
        synced_ms_ago: group.synced_ago.map(millis),
        problem: group.problem,
    };
    Link {
        stopped: status.is_stopped(),
        records_behind: status.records_behind(),
        behind_ms: status.behind().map(millis),
        name: status.settings.name,
        kind: status.settings.kind.to_string(),
        bootstrap: status.settings.bootstrap,
        cluster_id_there: status.cluster_id_there,
        login: status.login,
        paused: status.paused,
        bytes_per_second: Some(status.settings.bytes_per_second).filter(|rate| *rate > 0),
        bytes_in: status.counters.bytes_in,
        bytes_out: status.counters.bytes_out,
        cut_records: status.counters.cut_records,
        missed_records: status.counters.missed_records,
        stray_writes: status.counters.stray_writes,
        problems: status.problems,
        silent_nodes: status.silent_nodes,
        topics: status.topics.into_iter().map(|found| topic(found, detailed)).collect(),
        groups: status.groups.into_iter().map(group).collect(),
    }
}

fn topic(topic: links::LinkTopic, detailed: Option<&str>) -> LinkTopic {
    let partition = |partition: links::LinkPartition| LinkPartition {
        partition: partition.partition,
        leader: partition.leader,
        end_here: partition.leader.map(|_| partition.high_watermark),
        end_there: partition.end_there,
        safe_offset: partition.safe_offset,
        behind_ms: partition.behind.map(millis),
        stopped: partition.stopped,
        waiting: partition.waiting,
    };
    let is_detailed = detailed == Some(&topic.name);
    let is_known = topic.partitions.iter().any(|partition| partition.records_behind.is_some());
    LinkTopic {
        partition_count: topic.partitions.len(),
        records_behind: is_known.then(|| topic.records_behind()),
        behind_ms: topic.behind().map(millis),
        verified_share: topic.verified_share(),
        waiting: topic.partitions.iter().find_map(|partition| partition.waiting.clone()),
        topic: topic.name,
        state: topic.state.to_string(),
        stopped: topic.stopped,
        note: topic.note,
        partitions: topic
            .partitions
            .into_iter()
            .filter(|p| is_detailed || p.stopped.is_some())
            .map(partition)
            .collect(),
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
