//! Consumer groups over HTTP: descriptions, committed offsets, and members that the gateway runs on behalf of
//! HTTP clients ([`super::instances`]).

use super::access;
use super::consume::{IsolationLevel, Records, max_records, wait};
use super::decompression;
use super::extract::{PathParams, QueryParams, ReadRequest, WriteRequest};
use super::instances::Instance;
use super::option_checks::{DryRunParams, no_body};
use super::problem::Problem;
use super::records_body::{json, records_response};
use super::typed::{DecodedRecord, Decoder};
use crate::app::{AppState, check_topic_name};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use strandline_client::{
    AclResource, AutoOffsetReset, Consumer, ConsumerRecord, ErrorKind, OffsetAndMetadata, OffsetSpec,
    TopicPartition,
};
use strandline_limits::Position;
use strandline_operations::preview::{self, Preview};
use tokio::time::Instant;
use utoipa::{IntoParams, ToSchema};

/// A poll returns as soon as its records reach this size.
const POLL_BYTES: usize = 1 << 20;
/// Prefetch buffer of one consumer.
const PREFETCH_BYTES: usize = 1 << 20;
const FETCH_BYTES: u32 = 256 << 10;
const MAX_TOPICS: usize = 100;
const MAX_NAME: usize = 249;

#[derive(Serialize, ToSchema)]
pub(crate) struct Groups {
    groups: Vec<GroupEntry>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct GroupEntry {
    group: String,
    state: String,
    protocol_type: String,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Group {
    group: String,
    state: String,
    generation: i32,
    protocol_type: String,
    /// Name of the partition assignment protocol.
    protocol: String,
    /// Id of the node that coordinates the group.
    coordinator: u64,
    members: Vec<Member>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Member {
    member_id: String,
    #[schema(required = true)]
    instance_id: Option<String>,
    client_id: String,
    client_host: String,
    partitions: Vec<AssignedPartition>,
}

#[derive(Serialize, ToSchema)]
struct AssignedPartition {
    topic: String,
    partition: i32,
}

impl From<&TopicPartition> for AssignedPartition {
    fn from(tp: &TopicPartition) -> AssignedPartition {
        AssignedPartition { topic: tp.topic.to_string(), partition: tp.partition }
    }
}

/// Offsets of partitions. Each is the offset of the next record to read.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Offsets {
    #[serde(default)]
    offsets: Vec<PartitionOffset>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct PartitionOffset {
    topic: String,
    partition: i32,
    offset: i64,
}

impl Offsets {
    fn of<'a>(all: impl IntoIterator<Item = (&'a TopicPartition, i64)>) -> Offsets {
        let offset = |(tp, offset): (&TopicPartition, i64)| PartitionOffset {
            topic: tp.topic.to_string(),
            partition: tp.partition,
            offset,
        };
        Offsets { offsets: all.into_iter().map(offset).collect() }
    }

    fn checked(self) -> Result<BTreeMap<TopicPartition, OffsetAndMetadata>, Problem> {
        let mut checked = BTreeMap::new();
        for PartitionOffset { topic, partition, offset } in self.offsets {
            check_topic_name(&topic)?;
            if partition < 0 || offset < 0 {
                return Err(Problem::invalid("partition and offset must not be negative"));
            }
            checked.insert(TopicPartition::new(topic, partition), OffsetAndMetadata::new(offset));
        }
        Ok(checked)
    }
}

/// Request body for joining a group.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct JoinRequest {
    topics: Vec<String>,
    #[serde(default)]
    auto_offset_reset: OffsetReset,
    #[serde(default)]
    #[schema(inline)]
    isolation: IsolationLevel,
}

/// Position at which to start in partitions without a committed offset.
#[derive(Clone, Copy, Default, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum OffsetReset {
    #[default]
    Earliest,
    Latest,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct JoinResponse {
    group: String,
    consumer: String,
    /// Path of the consumer. Valid only on this gateway.
    path: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct PollParams {
    /// Maximum number of events to return; 100 by default.
    #[param(minimum = 1, maximum = 10000)]
    max: Option<usize>,
    /// Milliseconds to wait for an event if there is none yet; 0 by default.
    #[param(maximum = 30000)]
    wait_ms: Option<u64>,
    /// Returns keys and values that name a schema of the registry as JSON.
    #[serde(default)]
    decode: bool,
}

#[derive(Serialize, ToSchema)]
struct PollResponse<'a> {
    #[schema(value_type = Vec<super::document::RecordDocument>)]
    events: Records<'a>,
    /// Events of earlier responses that were not committed in time, and that the group may read again.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    uncommitted: Option<Vec<UncommittedEvents>>,
    /// Events that `autoOffsetReset` has skipped, because events were deleted before they were read.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    skipped: Option<Vec<SkippedEvents>>,
}

#[derive(Serialize, ToSchema)]
struct UncommittedEvents {
    topic: String,
    partition: i32,
    /// Offset of the first event.
    from: i64,
    /// Offset after the last event.
    to: i64,
    cause: String,
}

#[derive(Serialize, ToSchema)]
struct SkippedEvents {
    topic: String,
    partition: i32,
    /// Offset of the first event.
    from: i64,
    /// Offset after the last event.
    to: i64,
    cause: String,
}

impl<'a> PollResponse<'a> {
    /// Adds the events that the consumer has lost since the last response.
    fn new(events: Records<'a>, consumer: &Consumer) -> Self {
        let mut response = PollResponse { events, uncommitted: None, skipped: None };
        for lost in consumer.take_lost_progress().into_iter().filter(|lost| !lost.offsets.is_empty()) {
            let topic = lost.partition.topic.to_string();
            let partition = lost.partition.partition;
            let Range { start: from, end: to } = lost.offsets;
            let cause = lost.cause.to_string();
            if matches!(lost.cause.kind(), ErrorKind::OffsetOutOfRange { .. }) {
                response.skipped.get_or_insert_default().push(SkippedEvents {
                    topic,
                    partition,
                    from,
                    to,
                    cause,
                });
            } else {
                let events = UncommittedEvents { topic, partition, from, to, cause };
                response.uncommitted.get_or_insert_default().push(events);
            }
        }
        response
    }
}

pub(super) fn check_group(group: &str) -> Result<(), Problem> {
    match group.is_empty() || group.len() > MAX_NAME || group.chars().any(char::is_control) {
        true => Err(Problem::invalid(format!(
            "a group name must have 1 to {MAX_NAME} characters, without control characters"
        ))),
        false => Ok(()),
    }
}

/// List consumer groups
#[utoipa::path(
    get,
    path = "/v1/groups",
    tag = "groups",
    responses((status = 200, description = "All groups", body = Groups))
)]
pub(crate) async fn list(State(app): State<AppState>, _: ReadRequest) -> Result<Json<Groups>, Problem> {
    let groups = app.client().admin().list_groups().await?;
    let groups = access::visible(AclResource::Group, groups, |group| group.group.clone()).await?;
    let groups = groups.into_iter().map(|g| GroupEntry {
        group: g.group,
        state: g.state,
        protocol_type: g.protocol_type,
    });
    Ok(Json(Groups { groups: groups.collect() }))
}

/// Show a group, its members and their partitions
#[utoipa::path(
    get,
    path = "/v1/groups/{group}",
    tag = "groups",
    params(("group" = String, Path, description = "Name of the group")),
    responses((status = 200, description = "The group", body = Group))
)]
pub(crate) async fn describe(
    State(app): State<AppState>,
    PathParams(group): PathParams<String>,
    _: ReadRequest,
) -> Result<Json<Group>, Problem> {
    check_group(&group)?;
    let group = app.client().admin().describe_group(&group).await?;
    let members = group.members.into_iter().map(|member| Member {
        member_id: member.member_id,
        instance_id: member.instance_id,
        client_id: member.client_id,
        client_host: member.client_host,
        partitions: member.partitions.iter().map(AssignedPartition::from).collect(),
    });
    Ok(Json(Group {
        members: members.collect(),
        group: group.group,
        state: group.state,
        generation: group.generation,
        protocol_type: group.protocol_type,
        protocol: group.protocol,
        coordinator: group.coordinator,
    }))
}

/// Delete a group and its committed offsets. The group must have no members
#[utoipa::path(
    delete,
    path = "/v1/groups/{group}",
    tag = "groups",
    params(("group" = String, Path, description = "Name of the group"), DryRunParams),
    responses(
        (status = 204, description = "Deleted"),
        (status = 200, description = "The result of a dry run", body = Preview)
    )
)]
pub(crate) async fn delete(
    State(app): State<AppState>,
    PathParams(group): PathParams<String>,
    QueryParams(params): QueryParams<DryRunParams>,
    request: WriteRequest,
) -> Result<Response, Problem> {
    check_group(&group)?;
    no_body(&request)?;
    if params.dry_run {
        let admin = app.client().admin();
        let preview = preview::delete_group(&admin, access::PREVIEW_CHECKS, &group).await?;
        return Ok(Json(preview).into_response());
    }
    app.client().admin().delete_group(&group).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Show the committed offsets of a group
#[utoipa::path(
    get,
    path = "/v1/groups/{group}/offsets",
    tag = "groups",
    params(("group" = String, Path, description = "Name of the group")),
    responses((status = 200, description = "The next offset to read, for each partition", body = Offsets))
)]
pub(crate) async fn offsets(
    State(app): State<AppState>,
    PathParams(group): PathParams<String>,
    _: ReadRequest,
) -> Result<Json<Offsets>, Problem> {
    check_group(&group)?;
    let committed = app.client().admin().group_offsets(&group).await?.into_iter().collect();
    let seen = access::visible(AclResource::Topic, committed, |(tp, _)| tp.topic.to_string()).await?;
    Ok(Json(Offsets::of(seen.iter().map(|(tp, committed)| (tp, committed.position.offset)))))
}

/// Set the committed offsets of a group that has no members
#[utoipa::path(
    put,
    path = "/v1/groups/{group}/offsets",
    tag = "groups",
    params(("group" = String, Path, description = "Name of the group"), DryRunParams),
    request_body(content = Offsets),
    responses((status = 200, description = "The new committed offsets. A dry run has the response of a reset", body = Offsets))
)]
pub(crate) async fn set_offsets(
    State(app): State<AppState>,
    PathParams(group): PathParams<String>,
    QueryParams(params): QueryParams<DryRunParams>,
    request: WriteRequest,
) -> Result<Response, Problem> {
    check_group(&group)?;
    let offsets = request.json::<Offsets>()?.checked()?;
    for tp in offsets.keys() {
        app.check_partition(&tp.topic, tp.partition).await?;
    }
    if params.dry_run {
        let targets: preview::Offsets =
            offsets.into_iter().map(|(tp, position)| (tp, position.offset)).collect();
        return Ok(Json(preview::move_group(&app.client().admin(), &group, &targets).await?).into_response());
    }
    let response = Offsets::of(offsets.iter().map(|(tp, position)| (tp, position.offset)));
    if !offsets.is_empty() {
        app.client().admin().set_group_offsets(&group, offsets).await?;
    }
    Ok(Json(response).into_response())
}

/// Join a group. The gateway runs a consumer for the client
#[utoipa::path(
    post,
    path = "/v1/groups/{group}/consumers",
    tag = "groups",
    params(("group" = String, Path, description = "Name of the group")),
    request_body(content = JoinRequest),
    responses((status = 201, description = "Joined. Poll the returned path, on this gateway", body = JoinResponse))
)]
pub(crate) async fn join(
    State(app): State<AppState>,
    PathParams(group): PathParams<String>,
    request: WriteRequest,
) -> Result<Response, Problem> {
    check_group(&group)?;
    let join: JoinRequest = request.json()?;
    if join.topics.is_empty() || join.topics.len() > MAX_TOPICS {
        return Err(Problem::invalid(format!("topics must contain 1 to {MAX_TOPICS} names")));
    }
    for topic in &join.topics {
        app.topic(topic).await?;
    }
    let consumer = access::lasting_client(&app)
        .with_read_limits(app.decompression.limits.clone())
        .consumer()
        .group(group.as_str())
        .auto_commit(false)
        .isolation(join.isolation.into())
        .auto_offset_reset(match join.auto_offset_reset {
            OffsetReset::Earliest => AutoOffsetReset::Earliest,
            OffsetReset::Latest => AutoOffsetReset::Latest,
        })
        .prefetch_bytes(PREFETCH_BYTES)
        .fetch_max_bytes(FETCH_BYTES)
        .partition_fetch_bytes(FETCH_BYTES)
        .build()?;
    consumer.subscribe(join.topics.iter().map(String::as_str))?;
    let id = app.instances.keep(&group, consumer, join.topics, app.own_client.now_ms())?;
    let path = format!("/v1/groups/{}/consumers/{id}", encoded(&group));
    let location = path.clone();
    Ok((StatusCode::CREATED, [("location", location)], Json(JoinResponse { group, consumer: id, path }))
        .into_response())
}

/// Percent-encodes one segment of a path.
pub(super) fn encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Read the next events of a consumer
///
/// Each poll continues after the previous one, even if its response was lost. If the consumer has given up a
/// partition with events that were not committed, `uncommitted` lists them. If events were deleted before the consumer
/// read them, `skipped` lists the offsets that it has left out.
///
/// While an error keeps a partition from being read, each poll without events fails with that error. The consumer
/// continues by itself when a missing permission is granted. After other errors, leave the group and join it again.
/// After 503 `schemas-unavailable`, just poll again: no event is skipped.
#[utoipa::path(
    get,
    path = "/v1/groups/{group}/consumers/{consumer}/records",
    tag = "groups",
    params(("group" = String, Path, description = "Name of the group"), ("consumer" = String, Path, description = "Id from the response to the join request"), PollParams),
    responses(
        (status = 200, description = "Events of the partitions assigned to the consumer", body = PollResponse)
    )
)]
pub(crate) async fn poll(
    State(app): State<AppState>,
    PathParams((group, id)): PathParams<(String, String)>,
    QueryParams(params): QueryParams<PollParams>,
    ReadRequest(permit): ReadRequest,
) -> Result<Response, Problem> {
    let max = max_records(params.max)?;
    let wait = wait(params.wait_ms)?;
    let instance = app.instances.get(&group, &id)?;
    // The consumer has fetched ahead, perhaps before the caller lost a permission.
    access::topics(instance.topics()).await?;
    let decoder = params.decode.then(|| Decoder::new(&app));
    let memory = app.admission.reservation(&permit);
    let most = (max, memory.room().clamp(1, POLL_BYTES));
    let body = app
        .instances
        .run((&group, &id), &instance, async |consumer| {
            let (records, decoded) = gather(&instance, consumer, most, wait, decoder).await?;
            decompression::offload_if_large(&records).await;
            let events = Records { records: &records, decoded: &decoded, place: true };
            let body = json(&PollResponse::new(events, consumer));
            if !records.is_empty() {
                let is_full = records.len() == max || body.len() >= most.1;
                let position = if is_full { Position::Behind } else { Position::Tail };
                drop((records, decoded));
                // The consumer has moved past these records, so they must be sent. It serves no other request
                // meanwhile, which bounds the responses that wait here.
                let is_kept = memory.take(body.len(), position).await.keep(body.len());
                debug_assert!(is_kept, "a part need not grow to its own size");
            }
            Ok(body)
        })
        .await?;
    Ok(records_response(body, memory, permit))
}

/// Takes the records of one response from a consumer, and decodes them if there is a decoder.
async fn gather(
    instance: &Instance,
    consumer: &mut Consumer,
    (max, max_bytes): (usize, usize),
    wait: Duration,
    mut decoder: Option<Decoder>,
) -> Result<(Vec<ConsumerRecord>, Vec<DecodedRecord>), Problem> {
    if let Some(error) = instance.next_error.lock().take() {
        return Err(error.into());
    }
    let deadline = Instant::now() + wait;
    let mut records = Vec::new();
    let mut decoded = Vec::new();
    let mut bytes = 0;
    while records.len() < max && bytes < max_bytes && !decoder.as_ref().is_some_and(Decoder::is_full) {
        // Once there is a record, only those that have already been fetched are added.
        let left = match records.is_empty() {
            true => deadline.saturating_duration_since(Instant::now()),
            false => Duration::ZERO,
        };
        let record = match consumer.poll(1, left).await.map(|mut polled| polled.pop()) {
            Ok(Some(record)) => record,
            Ok(None) => break,
            // The consumer fetches the batch again.
            Err(error) if decompression::is_busy(&error) => continue,
            Err(error) if records.is_empty() => return Err(decompression::problem(error)),
            Err(error) => {
                *instance.next_error.lock() = Some(error);
                break;
            }
        };
        match decode_record(consumer, &record, decoder.as_mut()).await {
            Ok(parts) => {
                let size = |part: &Option<bytes::Bytes>| part.as_ref().map_or(0, bytes::Bytes::len);
                bytes += record.headers.iter().map(|one| one.key.len() + size(&one.value) + 8).sum::<usize>();
                bytes += size(&record.key) + size(&record.value) + 64;
                records.push(record);
                decoded.extend(parts);
            }
            // Return the records that precede the error. If the error persists, the next poll reports it.
            Err(problem) if !records.is_empty() => {
                tracing::debug!(?problem, "a poll returned early after an error");
                break;
            }
            Err(problem) => return Err(problem),
        }
    }
    // The consumer reports a stopped partition once. Later polls must not look as if it had no records.
    if records.is_empty()
        && let Some(error) = consumer.stopped().into_values().next()
    {
        return Err(error.into());
    }
    Ok((records, decoded))
}

/// Decodes a record if there is a decoder. If its schema cannot be looked up, the consumer goes back to it.
async fn decode_record(
    consumer: &mut Consumer,
    record: &ConsumerRecord,
    decoder: Option<&mut Decoder>,
) -> Result<Option<DecodedRecord>, Problem> {
    let Some(decoder) = decoder else { return Ok(None) };
    match decoder.record(record).await {
        Ok(decoded) => Ok(Some(decoded)),
        Err(problem) => {
            // This fails only for a partition that was revoked, whose next owner starts at the committed offset.
            let _ = consumer.seek(&record.topic_partition(), OffsetSpec::Offset(record.offset));
            Err(problem)
        }
    }
}

/// Commit the offsets of the events that were read, or the given offsets
///
/// Without offsets, this also commits the events of a poll whose response was lost.
#[utoipa::path(
    post,
    path = "/v1/groups/{group}/consumers/{consumer}/offsets",
    tag = "groups",
    params(("group" = String, Path, description = "Name of the group"), ("consumer" = String, Path, description = "Id from the response to the join request")),
    request_body(content = Offsets),
    responses((status = 200, description = "The committed offsets", body = Offsets))
)]
pub(crate) async fn commit(
    State(app): State<AppState>,
    PathParams((group, id)): PathParams<(String, String)>,
    request: WriteRequest,
) -> Result<Json<Offsets>, Problem> {
    let given = request.json::<Offsets>()?.checked()?;
    let instance = app.instances.get(&group, &id)?;
    match given.is_empty() {
        true => access::topics(instance.topics()).await?,
        false => access::topics(given.keys().map(|tp| &*tp.topic)).await?,
    }
    let committed = app
        .instances
        .run((&group, &id), &instance, async |consumer| {
            if given.is_empty() {
                consumer.commit().await?;
                let assigned = consumer.assignment();
                Ok(Offsets::of(assigned.iter().filter_map(|tp| Some((tp, consumer.position(tp)?)))))
            } else {
                consumer.commit_offsets(&given).await?;
                Ok(Offsets::of(given.iter().map(|(tp, position)| (tp, position.offset))))
            }
        })
        .await?;
    Ok(Json(committed))
}

/// Leave the group and delete the consumer
#[utoipa::path(
    delete,
    path = "/v1/groups/{group}/consumers/{consumer}",
    tag = "groups",
    params(("group" = String, Path, description = "Name of the group"), ("consumer" = String, Path, description = "Id from the response to the join request")),
    responses((status = 204, description = "Left"))
)]
pub(crate) async fn leave(
    State(app): State<AppState>,
    PathParams((group, id)): PathParams<(String, String)>,
    _request: WriteRequest,
) -> Result<StatusCode, Problem> {
    app.instances.remove(&group, &id).await?;
    Ok(StatusCode::NO_CONTENT)
}
