//! `POST /v1/topics/{topic}/search`: the records of all partitions in the order of their timestamps, with a filter.
//!
//! ```text
//! request ─▶ ranges of offsets ─▶ a scan for each partition ─▶ merge ─▶ records, and the ranges that remain
//!            (or its cursor)      (a few read at once)
//! ```
//!
//! A long search is a series of requests, each with a budget. The gateway keeps nothing between them, so each is
//! checked against the caller's permissions and quota, any gateway can continue, and a search ends when its client
//! does.
//!
//! Invariant: `complete` is true only if every offset of the ranges was read, or is counted as deleted.

mod merge;
mod ranges;
mod scan;
mod slots;
mod stored;

use super::consume::{IsolationLevel, at_most};
use super::extract::{PathParams, ReadRequest, text_of};
use super::problem::Problem;
use super::quota::{HasQuota, ScannedBytes};
use super::records_body::{json, records_response};
use crate::app::{App, AppState, check_topic_name};
use axum::Extension;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::MethodRouter;
use merge::{Budget, Stop};
use ranges::Ranges;
use scan::{Query, Scan};
use serde::{Deserialize, Serialize};
use slots::SearchSlots;
use std::sync::Arc;
use std::time::Duration;
use stored::{RecordWriter, StoredRecord};
use strandline_client::TopicPartition;
use strandline_limits::Position;
use strandline_operations::decoder::{PartDecoder, PartDecoders};
use strandline_operations::filter::Filter;
use tokio::time::{Instant, timeout};
use utoipa::ToSchema;

/// Searches that a gateway runs at once, which bounds their memory. Others wait for [`QUEUE_TIMEOUT`].
const MAX_SEARCHES: usize = 4;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// Room for a filter, and for two cursors of a topic with 20 000 partitions.
const MAX_BODY_BYTES: usize = 1 << 20;
const DEFAULT_MATCHES: usize = 50;
const MAX_MATCHES: usize = 1_000;
const DEFAULT_TIME_MS: usize = 2_000;
const MAX_TIME_MS: usize = 5_000;
/// Bytes that one request reads for a caller with a quota, who pays for them before its next request.
const QUOTA_BYTES: u64 = 1 << 20;

/// The records that a search returns first; `newest` by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum Order {
    #[default]
    Newest,
    Oldest,
}

/// Request body of a search. An empty one returns the newest records.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SearchRequest {
    /// Terms that must all match, such as `acme key:user- header.source=web value.total>=12.5`.
    #[serde(default)]
    filter: String,
    /// Decodes keys for the filter and the answer, in place of a schema.
    key_decoder: Option<PartDecoder>,
    /// The same for values.
    value_decoder: Option<PartDecoder>,
    #[serde(default)]
    #[schema(inline)]
    order: Order,
    /// Only this partition.
    partition: Option<i32>,
    /// Begin with this offset. Needs `partition`.
    offset: Option<i64>,
    /// Begin where each partition first passes this time, in milliseconds since 1970. Records are not filtered by
    /// their timestamps: one that was written later with an earlier timestamp counts as later.
    timestamp: Option<i64>,
    /// The `ends` of an earlier answer: only records that were written after it.
    since: Option<String>,
    /// The `cursor` of the previous answer, to continue. The other members must be the same as before.
    cursor: Option<String>,
    /// Records to return, from 1 to 1000; 50 by default.
    max: Option<usize>,
    /// Milliseconds after which no further read begins, from 1 to 5000; 2000 by default. Up to 5000 are
    /// taken to read each partition once.
    time_ms: Option<usize>,
    /// Bytes of records after which no further read begins.
    max_bytes: Option<u64>,
    #[serde(default)]
    #[schema(inline)]
    isolation: IsolationLevel,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct SearchAnswer {
    records: Vec<StoredRecord>,
    /// Whether everything was read. If not, further records may match.
    complete: bool,
    #[schema(inline)]
    stopped_by: Stop,
    /// Continues the search; null if it is complete.
    #[schema(required = true)]
    cursor: Option<String>,
    /// The ends of the partitions, for `since`; null if the request had a cursor.
    #[schema(required = true)]
    ends: Option<String>,
    /// Offsets that this request has searched.
    searched: i64,
    /// Offsets that retention or a purge has removed before the search could read them, also those after `since`.
    deleted: i64,
    /// Offsets that remain, as far as their partitions have answered.
    remaining: i64,
    /// Offsets from the start of an open transaction on, which the search leaves out with `isolation=committed`. They
    /// include records of other producers. Later answers of a search do not count them again.
    held_back: i64,
    /// Bytes of records that were read. They count against the caller's quota.
    bytes: u64,
    /// Records that could not be decoded, and did not match as they are stored.
    undecoded: u64,
    /// Why some of the returned records were not decoded, if the cluster cannot look up schemas.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    schema_error: Option<String>,
    /// Partitions that could not be read. The cursor tries them again.
    unavailable: Vec<UnavailablePartition>,
}

#[derive(Serialize, ToSchema)]
struct UnavailablePartition {
    partition: i32,
    error: String,
}

/// Limits the searches that a handler runs at once.
pub(super) fn with_turns(handler: MethodRouter<AppState>) -> MethodRouter<AppState> {
    handler.route_layer(Extension(Arc::new(SearchSlots::new(MAX_SEARCHES))))
}

/// Search the records of a topic
///
/// Returns the matching records of all partitions with their exact bytes, ordered by timestamp. A request ends with its
/// budget of matches, time or bytes. Repeat it with `cursor` until `complete` is true.
///
/// The budget is checked between reads, so a request may exceed it by one read of up to eight partitions. A
/// response also ends after 2 MiB of records. For a caller with a quota, a request reads about 1 MiB, and the next
/// one waits for up to 8 s. All counts are offsets, so they include transaction markers and gaps.
#[utoipa::path(
    post,
    path = "/v1/topics/{topic}/search",
    operation_id = "search_topic",
    tag = "events",
    params(("topic" = String, Path, description = "Name of the topic")),
    request_body(content = SearchRequest),
    responses((status = 200, description = "Matches, progress and the cursor", body = SearchAnswer))
)]
pub(super) async fn search(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    Extension(slots): Extension<Arc<SearchSlots>>,
    ReadRequest(permit): ReadRequest,
    request: Request,
) -> Result<Response, Problem> {
    check_topic_name(&name)?;
    let has_quota = request.extensions().get::<HasQuota>().is_some();
    let request = parse(&app, request).await?;
    let _slot = timeout(QUEUE_TIMEOUT, slots.take(super::access::principal())).await.map_err(|_| {
        let detail =
            format!("this gateway runs {MAX_SEARCHES} searches at once, and keeps one turn for other users");
        Problem::new(StatusCode::TOO_MANY_REQUESTS, "too-many-in-flight", detail)
            .hint("try again in a moment, or use another gateway")
            .retry_after(Duration::from_secs(1))
    })?;
    let page = run(&app, &name, &request, has_quota).await?;
    app.meters.read(page.records.len());
    let body = json(&page);
    let scanned = ScannedBytes(page.bytes);
    drop(page);
    let memory = app.admission.reservation(&permit);
    let part = timeout(app.config.request_timeout, memory.take(body.len(), Position::Behind)).await;
    if !part.is_ok_and(|part| part.keep(body.len())) {
        return Err(app.admission.no_memory());
    }
    let mut response = records_response(body, memory, permit);
    response.extensions_mut().insert(scanned);
    Ok(response)
}

/// Reads the body. A search is admitted as a read, so that it works while writes are refused.
async fn parse(app: &App, request: Request) -> Result<SearchRequest, Problem> {
    let (head, body) = request.into_parts();
    let body = timeout(app.config.request_timeout, axum::body::to_bytes(body, MAX_BODY_BYTES))
        .await
        .map_err(|_| Problem::new(StatusCode::REQUEST_TIMEOUT, "body-too-slow", "the body did not arrive"))?
        .map_err(|error| Problem::invalid(format!("the body cannot be read: {error}")))?;
    let text = text_of(&head.headers, &body)?;
    let json: &[u8] = if text.trim_ascii().is_empty() { b"{}" } else { &text };
    let request: SearchRequest =
        serde_json::from_slice(json).map_err(|error| Problem::invalid(format!("the body: {error}")))?;
    match (request.offset, request.timestamp) {
        (Some(_), Some(_)) => Err(Problem::invalid("give an offset or a timestamp, not both")),
        (Some(..0), _) | (_, Some(..0)) => Err(Problem::invalid("offset and timestamp must not be negative")),
        (Some(_), _) if request.partition.is_none() => Err(Problem::invalid("an offset needs a partition")),
        _ => Ok(request),
    }
}

async fn run(
    app: &App,
    name: &str,
    request: &SearchRequest,
    has_quota: bool,
) -> Result<SearchAnswer, Problem> {
    let filter = request.filter.parse::<Filter>().map_err(|error| Problem::invalid(error.to_string()))?;
    let matches = at_most("max", request.max.unwrap_or(DEFAULT_MATCHES), MAX_MATCHES)?;
    let time_ms = at_most("timeMs", request.time_ms.unwrap_or(DEFAULT_TIME_MS), MAX_TIME_MS)?;
    let bytes = request.max_bytes.unwrap_or(u64::MAX).min(if has_quota { QUOTA_BYTES } else { u64::MAX });
    if let Some(partition) = request.partition {
        app.check_partition(name, partition).await?;
    }
    let client = app.client().with_isolation(request.isolation.into());
    let topic = client.admin().describe_topic(name).await?;
    let located = ranges::locate(&client, &topic, request).await?;

    let reader = app.decompression.reader(&client);
    // A filter compares JSON without its escapes.
    let reader = if filter.is_empty() { reader } else { reader.with_copy() };
    let decoders = PartDecoders { key: request.key_decoder, value: request.value_decoder };
    let query = Query { reader, codec: super::access::codec(app), decoders, filter };
    let after = |ms: usize| Instant::now() + Duration::from_millis(ms as u64);
    let budget = Budget {
        matches,
        bytes,
        deadline: after(time_ms),
        last_deadline: after(MAX_TIME_MS),
        reads_ahead: request.cursor.is_some() && bytes > QUOTA_BYTES,
    };
    let scans = located.ranges.into_iter().map(|(partition, range)| {
        Scan::new(TopicPartition::new(topic.name.clone(), partition), range, request.order)
    });
    let mut scans: Vec<Scan> = scans.collect();
    let before = scans.iter().map(Scan::remaining).fold(0, i64::saturating_add);
    let mut writer = RecordWriter::new(app, decoders);
    let (records, stopped_by) = merge::merge(&mut writer, &query, &budget, &mut scans).await?;

    let remaining = scans.iter().map(Scan::remaining).fold(0, i64::saturating_add);
    let deleted = scans.iter().map(|scan| scan.deleted).fold(0, i64::saturating_add);
    let unfinished = scans.iter().filter(|scan| scan.remaining() > 0);
    let mut left: Ranges = unfinished.map(|scan| (scan.partition(), Some(scan.unreturned()))).collect();
    left.extend(located.unavailable.keys().map(|partition| (*partition, None)));
    let failed = scans.iter().filter_map(|scan| Some((scan.partition(), scan.failure.clone()?)));
    let unavailable = located.unavailable.into_iter().chain(failed);
    Ok(SearchAnswer {
        records,
        complete: left.is_empty(),
        stopped_by,
        cursor: (!left.is_empty()).then(|| ranges::token(&topic, &left)),
        ends: request.cursor.is_none().then(|| ranges::token(&topic, &located.ends)),
        searched: before - remaining - deleted,
        deleted: deleted.saturating_add(located.deleted),
        remaining,
        held_back: located.held_back,
        bytes: scans.iter().map(|scan| scan.bytes_read).sum(),
        undecoded: scans.iter().map(Scan::undecoded).sum(),
        schema_error: writer.schema_error,
        unavailable: unavailable
            .map(|(partition, error)| UnavailablePartition { partition, error })
            .collect(),
    })
}
