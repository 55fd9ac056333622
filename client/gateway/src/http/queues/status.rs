//! `GET /v1/queues` and `GET /v1/queues/{topic}/{group}`: the unfinished records of queues.

use super::QueueName;
use crate::app::{App, AppState};
use crate::http::access;
use crate::http::extract::{PathParams, QueryParams, ReadRequest};
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use strandline_client::queue::{
    QueueDescription, QueueHold, QueueJob, QueueListing, QueuePartition, QueueStatus,
};
use strandline_client::{AccessQuestion, AclOperation, AclResource};
use strandline_operations::queues::without_redrives;
use utoipa::{IntoParams, ToSchema};

/// Queues in a list.
const MAX_QUEUES: usize = 1_000;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct ListParams {
    /// Text that the name of the topic or the group must contain.
    #[serde(default)]
    search: String,
    /// `false` leaves out the groups `GROUP.redrive`, which only remember the redrives of another group.
    redrives: Option<bool>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct QueueList {
    /// Matching queues whose group and topic the caller may describe.
    pub(crate) total: usize,
    /// The first 1000, by group and topic.
    pub(crate) queues: Vec<QueueSummary>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct QueueSummary {
    topic: String,
    pub(crate) group: String,
    #[schema(required = true)]
    pub(crate) status: Option<QueueFigures>,
    /// Null if a leader has not reported them, or if the caller may not describe the dead-letter topic.
    #[schema(required = true)]
    dead_jobs: Option<DeadJobs>,
}

/// The jobs that a group has given up on, and that no redrive has sent again.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct DeadJobs {
    /// Number of jobs in all topics of the group.
    count: u64,
    /// The dead-letter topic. Without one, dead jobs are dropped, and each leader counts from its election on.
    #[schema(required = true)]
    topic: Option<String>,
    /// Whether `count` may include letters of other groups with the same dead-letter topic.
    upper_bound: bool,
}

/// Numbers of unfinished records. Null in their place means that a leader has not reported them.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct QueueFigures {
    available: u64,
    locked: u64,
    backoff: u64,
    delayed: u64,
    /// Dead records whose letters are not written yet. `deadJobs` counts all failed jobs.
    dying: u64,
    /// The former name of `dying`, with the same value.
    dead: u64,
    /// All of them.
    pub(crate) lag: u64,
    #[schema(required = true)]
    oldest_age_ms: Option<u64>,
    /// A partition has reached its limit of open records, and none of them is available.
    blocked: bool,
    /// The reason why dead letters cannot be written.
    #[schema(required = true)]
    letters_problem: Option<String>,
    /// The figures come from saved progress alone, as in a mirror, and `delayed` is unknown.
    estimate: bool,
    /// Records that were deleted while unfinished, since the election of their leaders.
    missed: u64,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct QueueDetail {
    /// Sums of all partitions; null if a leader has not reported.
    #[schema(required = true)]
    status: Option<QueueFigures>,
    /// Null if a leader has not reported them, or if the caller may not describe the dead-letter topic.
    #[schema(required = true)]
    dead_jobs: Option<DeadJobs>,
    partitions: Vec<PartitionOfQueue>,
    /// Kafka's share consumers. Workers that use the SDK or HTTP are not members.
    members: Vec<MemberOfQueue>,
    /// Settings of the group; null without the permission DescribeConfigs on it.
    #[schema(required = true)]
    configs: Option<Vec<SettingOfQueue>>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct PartitionOfQueue {
    partition: i32,
    #[schema(required = true)]
    leader: Option<u64>,
    /// All records below this offset are finished.
    start_offset: i64,
    /// The record for which a blocked partition waits.
    #[schema(required = true)]
    blocking_offset: Option<i64>,
    #[schema(required = true)]
    status: Option<QueueFigures>,
    /// The reasons why a waiting worker does not get some records.
    holds: Vec<HoldOfQueue>,
    /// Up to ten records that are locked, dead, in backoff or delayed.
    jobs: Vec<JobOfQueue>,
}

#[derive(Serialize, ToSchema)]
struct HoldOfQueue {
    /// Such as `key`, `transaction` or `unreadable`.
    cause: String,
    records: u64,
    /// The record for which they wait, or else the first of them.
    offset: i64,
    explanation: String,
    /// Whether an operator should act.
    fault: bool,
}

impl From<&QueueHold> for HoldOfQueue {
    fn from(hold: &QueueHold) -> Self {
        let QueueHold { cause, records, offset, explanation, is_fault, .. } = hold.clone();
        HoldOfQueue { cause, records, offset, explanation, fault: is_fault }
    }
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct JobOfQueue {
    offset: i64,
    /// `available`, `locked`, `backoff`, `delayed` or `dead`.
    state: String,
    deliveries: u32,
    /// Time until its lock, backoff or delay ends.
    #[schema(required = true)]
    remaining_ms: Option<u64>,
    /// The Kafka client that holds it.
    #[schema(required = true)]
    member: Option<String>,
    /// The record with the same key for which it waits.
    #[schema(required = true)]
    behind_offset: Option<i64>,
}

impl From<&QueueJob> for JobOfQueue {
    fn from(job: &QueueJob) -> Self {
        let QueueJob { offset, state, deliveries, remaining_ms, member, behind_offset, .. } = job.clone();
        JobOfQueue { offset, state, deliveries, remaining_ms, member, behind_offset }
    }
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct MemberOfQueue {
    member_id: String,
    client_id: String,
    client_host: String,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct SettingOfQueue {
    name: String,
    value: String,
    is_default: bool,
    documentation: String,
}

/// List work queues with their unfinished records
#[utoipa::path(
    get,
    path = "/v1/queues",
    operation_id = "list_queues",
    tag = "queues",
    params(ListParams),
    responses((status = 200, description = "One queue for each topic of each share group", body = QueueList))
)]
pub(super) async fn list(
    State(app): State<AppState>,
    QueryParams(ListParams { search, redrives }): QueryParams<ListParams>,
    _request: ReadRequest,
) -> Result<Json<QueueList>, Problem> {
    let admin = app.client().admin();
    let mut listings = admin.list_queues().await?;
    if redrives == Some(false) {
        listings = without_redrives(listings);
    }
    find(&app, listings, &|topic, group| topic.contains(&search) || group.contains(&search)).await.map(Json)
}

/// Returns the queues that the caller may see, and whose topic and group are `wanted`.
async fn find(
    app: &App,
    listings: Vec<QueueListing>,
    wanted: &(dyn Fn(&str, &str) -> bool + Sync),
) -> Result<QueueList, Problem> {
    let admin = app.client().admin();
    let mut queues = Vec::new();
    for listed in listings {
        let topics = listed.topics.into_iter().filter(|topic| wanted(topic, &listed.group));
        queues.extend(topics.map(|topic| QueueSummary {
            topic,
            group: listed.group.clone(),
            status: None,
            dead_jobs: None,
        }));
    }
    let queues = access::visible(AclResource::Group, queues, |queue| queue.group.clone()).await?;
    let mut queues = access::visible(AclResource::Topic, queues, |queue| queue.topic.clone()).await?;
    let total = queues.len();
    queues.truncate(MAX_QUEUES);
    let mut groups: Vec<_> = queues.iter().map(|queue| queue.group.clone()).collect();
    groups.dedup();
    let described = admin.describe_queues(&groups).await?;
    let described: BTreeMap<_, _> = described.iter().flatten().map(|one| (&one.group, one)).collect();
    for queue in &mut queues {
        let Some(group) = described.get(&queue.group) else { continue };
        queue.status = figures(&partitions(group, &queue.topic));
        queue.dead_jobs = dead_jobs(group).await?;
    }
    Ok(QueueList { total, queues })
}

/// Show the partitions, members and settings of a work queue
#[utoipa::path(
    get,
    path = "/v1/queues/{topic}/{group}",
    operation_id = "describe_queue",
    tag = "queues",
    params(QueueName),
    responses((status = 200, description = "The queue", body = QueueDetail))
)]
pub(super) async fn describe(
    State(app): State<AppState>,
    PathParams(queue): PathParams<QueueName>,
    _request: ReadRequest,
) -> Result<Json<QueueDetail>, Problem> {
    queue.check(&app).await?;
    let configs = settings(&app, &queue.group).await?;
    let mut group = app.client().admin().describe_queue(&queue.group).await?;
    let dead_jobs = dead_jobs(&group).await?;
    group.members.retain(|member| member.topics.contains(&queue.topic));
    let read = partitions(&group, &queue.topic);
    if read.is_empty() && group.members.is_empty() {
        let detail = format!("group {} does not read topic {}", queue.group, queue.topic);
        return Err(Problem::new(StatusCode::NOT_FOUND, "unknown-group", detail));
    }
    let partitions = read.iter().map(|one| PartitionOfQueue {
        partition: one.partition.partition,
        leader: one.leader,
        start_offset: one.start_offset,
        blocking_offset: one.status.as_ref().and_then(|status| status.blocking_offset),
        status: figures(&[*one]),
        holds: one.status.iter().flat_map(|status| &status.holds).map(HoldOfQueue::from).collect(),
        jobs: one.status.iter().flat_map(|status| &status.jobs).map(JobOfQueue::from).collect(),
    });
    let status = figures(&read);
    let partitions = partitions.collect();
    let members = group.members.into_iter().map(|member| MemberOfQueue {
        member_id: member.member_id,
        client_id: member.client_id,
        client_host: member.client_host,
    });
    Ok(Json(QueueDetail { status, dead_jobs, partitions, members: members.collect(), configs }))
}

async fn dead_jobs(group: &QueueDescription) -> Result<Option<DeadJobs>, Problem> {
    let Some(dead) = &group.dead_jobs else { return Ok(None) };
    if let Some(topic) = &dead.topic
        && access::visible(AclResource::Topic, vec![topic.clone()], String::clone).await?.is_empty()
    {
        return Ok(None);
    }
    Ok(Some(DeadJobs { count: dead.count, topic: dead.topic.clone(), upper_bound: dead.is_upper_bound }))
}

async fn settings(app: &App, group: &str) -> Result<Option<Vec<SettingOfQueue>>, Problem> {
    let operation = AclOperation::DescribeConfigs;
    let resource = AclResource::Group;
    if access::allowed(vec![AccessQuestion { operation, resource, name: group.to_owned() }]).await?.is_empty()
    {
        return Ok(None);
    }
    let configs = app.client().admin().group_configs(group).await?.into_iter().map(|config| SettingOfQueue {
        name: config.name,
        value: config.value.unwrap_or_default(),
        is_default: config.is_default,
        documentation: config.documentation,
    });
    Ok(Some(configs.collect()))
}

fn partitions<'a>(group: &'a QueueDescription, topic: &str) -> Vec<&'a QueuePartition> {
    group.partitions.iter().filter(|one| *one.partition.topic == *topic).collect()
}

/// Adds up the figures of partitions, if all have some. A partial sum would look like a shorter queue.
fn figures(partitions: &[&QueuePartition]) -> Option<QueueFigures> {
    let all: Vec<&QueueStatus> = partitions.iter().map(|one| one.status.as_ref()).collect::<Option<_>>()?;
    let sum = |of: fn(&QueueStatus) -> u64| all.iter().copied().map(of).fold(0, u64::saturating_add);
    Some(QueueFigures {
        available: sum(|status| status.available),
        locked: sum(|status| status.locked),
        backoff: sum(|status| status.backoff),
        delayed: sum(|status| status.delayed),
        dying: sum(|status| status.dead),
        dead: sum(|status| status.dead),
        lag: sum(|status| status.lag),
        oldest_age_ms: all.iter().filter_map(|status| status.oldest_age_ms).max(),
        blocked: all.iter().any(|status| status.blocking_offset.is_some()),
        letters_problem: all.iter().find_map(|status| status.letters_problem.clone()),
        estimate: all.iter().any(|status| status.is_estimate),
        missed: sum(|status| status.missed),
    })
}
