//! Topics and cluster status over HTTP.

use super::access;
use super::extract::{PathParams, QueryParams, ReadRequest, WriteRequest};
use super::option_checks::{DryRunParams, no_body};
use super::problem::Problem;
use crate::app::{AppState, check_topic_name};
use crate::live::Shortfall;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use strandline_client::{
    AclResource, Broker, Isolation, NewTopic, NodeFault, NodeState, OffsetSpec, PartitionDescription,
    StopCheck, TopicDescription, TopicPartition,
};
use strandline_operations::preview::{self, Preview};
use utoipa::{IntoParams, ToSchema};

#[derive(Serialize, ToSchema)]
pub(crate) struct Topics {
    topics: Vec<TopicEntry>,
}

#[derive(Serialize, ToSchema)]
struct TopicEntry {
    name: String,
    partitions: usize,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Topic {
    name: String,
    id: String,
    partitions: Vec<Partition>,
    /// Configuration that was set explicitly for the topic.
    configs: BTreeMap<String, String>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Partition {
    partition: i32,
    #[schema(required = true)]
    leader: Option<u64>,
    leader_epoch: i32,
    replicas: Vec<u64>,
    isr: Vec<u64>,
}

impl From<&TopicDescription> for Topic {
    fn from(topic: &TopicDescription) -> Topic {
        let partition = |p: &PartitionDescription| Partition {
            partition: p.partition,
            leader: p.leader,
            leader_epoch: p.leader_epoch,
            replicas: p.replicas.clone(),
            isr: p.isr.clone(),
        };
        Topic {
            name: topic.name.to_string(),
            id: topic.id.0.to_string(),
            partitions: topic.partitions.iter().map(partition).collect(),
            configs: topic.configs.clone(),
        }
    }
}

/// Request body for creating a topic. Absent members take the cluster's defaults.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct CreateTopic {
    name: String,
    partitions: Option<i32>,
    replication_factor: Option<i32>,
    #[serde(default)]
    configs: BTreeMap<String, String>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopicOffsets {
    topic: String,
    partitions: Vec<PartitionEnds>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct PartitionEnds {
    partition: i32,
    #[schema(required = true)]
    log_start_offset: Option<i64>,
    #[schema(required = true)]
    high_watermark: Option<i64>,
    /// Offset at which the oldest open transaction begins; the high watermark if there is none.
    #[schema(required = true)]
    stable_end: Option<i64>,
    /// Offset of the first record at or after the requested timestamp.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    offset: Option<i64>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct OffsetsParams {
    /// Also return the offset of the first record with this timestamp or a later one, in milliseconds since
    /// 1970.
    #[param(minimum = 0)]
    timestamp: Option<i64>,
}

/// List topics
#[utoipa::path(
    get,
    path = "/v1/topics",
    tag = "topics",
    responses((status = 200, description = "All topics", body = Topics))
)]
pub(crate) async fn list(State(app): State<AppState>, _: ReadRequest) -> Result<Json<Topics>, Problem> {
    let topics = app.client().admin().list_topics().await?;
    let topics = access::visible(AclResource::Topic, topics, |topic| topic.name.to_string()).await?;
    let entry =
        |t: &TopicDescription| TopicEntry { name: t.name.to_string(), partitions: t.partitions.len() };
    Ok(Json(Topics { topics: topics.iter().map(entry).collect() }))
}

/// Create a topic
#[utoipa::path(
    post,
    path = "/v1/topics",
    tag = "topics",
    request_body(content = CreateTopic),
    responses((status = 201, description = "Created", body = Topic))
)]
pub(crate) async fn create(
    State(app): State<AppState>,
    request: WriteRequest,
) -> Result<(StatusCode, Json<Topic>), Problem> {
    let create: CreateTopic = request.json()?;
    check_topic_name(&create.name)?;
    access::may_create(&create.name).await?;
    let mut topic = NewTopic::new(create.name.as_str());
    if let Some(partitions) = create.partitions {
        topic = topic.partitions(positive("partitions", partitions)?);
    }
    if let Some(replicas) = create.replication_factor {
        topic = topic.replication_factor(positive("replicationFactor", replicas)?);
    }
    for (key, value) in create.configs {
        topic = topic.config(key, value);
    }
    app.client().admin().create_topic(topic).await?;
    // The topic exists now, even if its description cannot be fetched.
    let described = app.client().topic(&create.name).await;
    let described = described.map_err(|error| Problem::from(error).may_have_happened(true))?;
    Ok((StatusCode::CREATED, Json(Topic::from(&*described))))
}

fn positive(name: &str, number: i32) -> Result<i32, Problem> {
    match number {
        1.. => Ok(number),
        _ => Err(Problem::invalid(format!("{name} must be at least 1"))),
    }
}

/// Show a topic with its partitions, leaders and configuration
#[utoipa::path(
    get,
    path = "/v1/topics/{topic}",
    tag = "topics",
    params(("topic" = String, Path, description = "Name of the topic")),
    responses((status = 200, description = "The topic", body = Topic))
)]
pub(crate) async fn describe(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    _: ReadRequest,
) -> Result<Json<Topic>, Problem> {
    check_topic_name(&name)?;
    Ok(Json(Topic::from(&app.client().admin().describe_topic(&name).await?)))
}

/// Delete a topic and its records
#[utoipa::path(
    delete,
    path = "/v1/topics/{topic}",
    tag = "topics",
    params(("topic" = String, Path, description = "Name of the topic"), DryRunParams),
    responses(
        (status = 204, description = "Deleted"),
        (status = 200, description = "The result of a dry run", body = Preview)
    )
)]
pub(crate) async fn delete(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    QueryParams(params): QueryParams<DryRunParams>,
    request: WriteRequest,
) -> Result<Response, Problem> {
    check_topic_name(&name)?;
    no_body(&request)?;
    if params.dry_run {
        let admin = app.client().admin();
        let preview = preview::delete_topic(&admin, access::PREVIEW_CHECKS, &name).await?;
        return Ok(Json(preview).into_response());
    }
    app.client().admin().delete_topic(&name).await?;
    app.topic_is_gone(&name);
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Show the log start offset and high watermark of each partition
#[utoipa::path(
    get,
    path = "/v1/topics/{topic}/offsets",
    tag = "topics",
    params(("topic" = String, Path, description = "Name of the topic"), OffsetsParams),
    responses(
        (status = 200, description = "Log start offset and high watermark of each partition", body = TopicOffsets)
    )
)]
pub(crate) async fn offsets(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    QueryParams(params): QueryParams<OffsetsParams>,
    _: ReadRequest,
) -> Result<Json<TopicOffsets>, Problem> {
    if params.timestamp.is_some_and(|timestamp| timestamp < 0) {
        return Err(Problem::invalid("timestamp must not be negative"));
    }
    app.topic(&name).await?;
    // The cached topic may lack partitions.
    let topic = app.client().admin().describe_topic(&name).await?;
    let all = |spec| -> Vec<_> {
        let place = |p: &PartitionDescription| (TopicPartition::new(topic.name.clone(), p.partition), spec);
        topic.partitions.iter().map(place).collect()
    };
    let admin = app.client().admin().with_isolation(Isolation::Uncommitted);
    let starts = admin.list_offsets(all(OffsetSpec::Earliest)).await?;
    let ends = admin.list_offsets(all(OffsetSpec::Latest)).await?;
    // Asked later, so that it is lower only because of a transaction.
    let stable_ends =
        admin.with_isolation(Isolation::Committed).list_offsets(all(OffsetSpec::Latest)).await?;
    let found = match params.timestamp {
        Some(timestamp) => admin.list_offsets(all(OffsetSpec::Timestamp(timestamp))).await?,
        None => BTreeMap::new(),
    };
    let partitions = starts.iter().map(|(tp, start)| PartitionEnds {
        partition: tp.partition,
        log_start_offset: start.offset,
        high_watermark: ends.get(tp).and_then(|end| end.offset),
        stable_end: [&stable_ends, &ends].iter().map(|ends| ends.get(tp)?.offset).min().flatten(),
        offset: found.get(tp).and_then(|found| found.offset),
    });
    Ok(Json(TopicOffsets { partitions: partitions.collect(), topic: name }))
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Cluster {
    cluster_id: String,
    /// Node that leads the metadata Raft group.
    #[schema(required = true)]
    metadata_leader: Option<u64>,
    voters: Vec<u64>,
    nodes: Vec<Node>,
    topics: u32,
    partitions: u32,
    under_replicated: u32,
    leaderless: u32,
    /// Whether a majority of the voters confirmed this status.
    confirmed: bool,
    /// Whether every node works, every client is served, every partition has all its replicas whole, and the doctor has
    /// no critical finding.
    healthy: bool,
    /// Reasons why the cluster is not healthy, in words.
    reasons: Vec<String>,
    /// Reasons for which the cluster falls short on purpose. They do not make it unhealthy.
    shortfalls: Vec<Shortfall>,
    racks: Vec<Rack>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Rack {
    name: String,
    /// The effects of losing all its nodes now, in words.
    loss_would_stop: Vec<String>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Node {
    id: u64,
    grpc: String,
    #[schema(required = true)]
    kafka: Option<String>,
    #[schema(required = true)]
    http: Option<String>,
    #[schema(required = true)]
    rack: Option<String>,
    /// Whether the node is excluded from service: it is down, or has not caught up since its start.
    fenced: bool,
    /// `up`, `nearly-full`, `full`, `away`, `awaited`, `lost` or `replaced`; null if it is not known.
    #[schema(required = true)]
    node_state: Option<&'static str>,
    /// Number of partitions that the node leads, and number of replicas that it holds.
    leads: u32,
    replicas: u32,
    /// Reason why the node does not serve all its clients, such as `down`, `cut-off` or `no-kafka-listener`.
    #[schema(required = true)]
    fault: Option<&'static str>,
    /// The effects of losing the node now, in words; null if the nodes could not be asked.
    #[schema(required = true)]
    loss_would_stop: Option<Vec<String>>,
}

/// Show the cluster and its nodes
#[utoipa::path(
    get,
    path = "/v1/cluster",
    tag = "cluster",
    responses((status = 200, description = "The cluster", body = Cluster))
)]
pub(crate) async fn cluster(State(app): State<AppState>, _: ReadRequest) -> Result<Json<Cluster>, Problem> {
    let verdict = app.client().admin().verdict().await?;
    let status = &verdict.status;
    let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let node = |broker: &Broker| {
        let broker = super::access::as_seen_by_caller(broker);
        let share = status.leaders.iter().find(|share| share.broker_id == broker.id);
        Node {
            id: broker.id,
            grpc: broker.grpc.clone(),
            kafka: some(&broker.kafka),
            http: some(&broker.http),
            rack: some(&broker.rack),
            fenced: broker.fenced,
            node_state: verdict.state(broker.id).map(NodeState::name),
            leads: share.map_or(0, |share| share.leads),
            replicas: share.map_or(0, |share| share.replicas),
            fault: verdict.fault(broker.id).map(NodeFault::name),
            loss_would_stop: verdict.node_losses.get(&broker.id).map(StopCheck::reasons),
        }
    };
    let racks = verdict.rack_losses.iter();
    let racks = racks.map(|(name, check)| Rack { name: name.clone(), loss_would_stop: check.reasons() });
    Ok(Json(Cluster {
        nodes: status.brokers.iter().map(node).collect(),
        cluster_id: status.cluster_id.clone(),
        metadata_leader: status.raft_leader,
        voters: status.voters.clone(),
        topics: status.topics,
        partitions: status.partitions,
        under_replicated: verdict.under_replicated_count() as u32,
        leaderless: verdict.leaderless_count() as u32,
        confirmed: status.confirmed,
        healthy: verdict.is_healthy(),
        reasons: verdict.reasons(),
        shortfalls: verdict.shortfalls.iter().map(Shortfall::from).collect(),
        racks: racks.collect(),
    }))
}
