//! `GET /consume` and `GET /v1/topics/{topic}/records`: reads the records of one partition from an offset on.
//! The gateway keeps no state between requests; the response contains the next offset.

use super::access;
use super::admission::Permit;
use super::decompression;
use super::document::RecordDocument;
use super::extract::{PathParams, QueryParams, ReadRequest};
use super::problem::Problem;
use super::records_body::{EncodedJson, json, records_response};
use super::typed::{DecodedRecord, Decoder};
use crate::app::{App, AppState};
use axum::extract::State;
use axum::response::Response;
use serde::{Deserialize, Serialize, Serializer};
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{ConsumerRecord, Isolation, OffsetSpec, Page, ReadOptions, TopicPartition};
use strandline_limits::{Position, Reservation};
use strandline_operations::decoder::{PartDecoder, PartDecoders};
use utoipa::{IntoParams, ToSchema};

/// Default and maximum number of records in a response.
const DEFAULT_MAX: usize = 100;
const MOST: usize = 10_000;
/// Bytes of record batches to fetch for one response. A single larger batch exceeds it.
const PAGE_BYTES: usize = 512 << 10;
/// Longest time that a request may wait for records.
pub(crate) const MAX_WAIT_MS: u64 = 30_000;

/// Query parameters of the read routes.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConsumeParams {
    /// Topic to read; the default topic if absent. Not allowed where the path contains the topic.
    topic: Option<String>,
    /// Partition number, from 0.
    #[serde(default)]
    #[param(minimum = 0)]
    partition: i32,
    /// Offset of the first record to return; the log start offset if absent.
    #[param(minimum = 0)]
    offset: Option<i64>,
    /// Alternative to `offset`: start at the first record with this timestamp or a later one, in milliseconds
    /// since 1970.
    #[param(minimum = 0)]
    timestamp: Option<i64>,
    /// Maximum number of events to return; 100 by default.
    #[param(minimum = 1, maximum = 10000)]
    max: Option<usize>,
    /// Milliseconds to wait for an event if there is none yet; 0 by default.
    #[param(maximum = 30000)]
    wait_ms: Option<u64>,
    /// Returns keys and values that name a schema of the registry as JSON.
    #[serde(default)]
    decode: bool,
    /// Returns keys as JSON by this decoder, or else as they are stored, with the reason in `keyError`. Such an event
    /// cannot be sent again.
    #[param(inline)]
    key_decoder: Option<PartDecoder>,
    /// The same for values.
    #[param(inline)]
    value_decoder: Option<PartDecoder>,
    /// `committed` (default) returns no records of open or aborted transactions; `uncommitted` returns all.
    #[serde(default)]
    #[param(inline)]
    isolation: IsolationLevel,
}

/// `committed` (default) returns no records of open or aborted transactions; `uncommitted` returns all.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum IsolationLevel {
    #[default]
    Committed,
    Uncommitted,
}

impl From<IsolationLevel> for Isolation {
    fn from(level: IsolationLevel) -> Isolation {
        match level {
            IsolationLevel::Committed => Isolation::Committed,
            IsolationLevel::Uncommitted => Isolation::Uncommitted,
        }
    }
}

/// Response body of `GET /consume`.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Events<'a> {
    #[schema(value_type = Vec<RecordDocument>)]
    events: Records<'a>,
    next_offset: i64,
}

/// Response body of `GET /v1/topics/{topic}/records`.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct TopicEvents<'a> {
    topic: &'a str,
    partition: i32,
    #[schema(value_type = Vec<RecordDocument>)]
    events: Records<'a>,
    next_offset: i64,
    /// Offset up to which this request could read. With `isolation=committed` it is the last stable offset, where the
    /// oldest open transaction begins. Otherwise it is the high watermark.
    end_offset: i64,
    /// The former name of `endOffset`, with the same value. `/v1/topics/{topic}/offsets` has the high watermark.
    high_watermark: i64,
    log_start_offset: i64,
}

/// Serializes records as a JSON array of events.
pub(crate) struct Records<'a> {
    pub(crate) records: &'a [ConsumerRecord],
    /// One for each record if the request asks for decoding, and otherwise none.
    pub(crate) decoded: &'a [DecodedRecord],
    pub(crate) place: bool,
}

impl Serialize for Records<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.records.iter().enumerate().map(|(index, record)| RecordDocument {
            record,
            decoded: self.decoded.get(index),
            place: self.place,
        }))
    }
}

/// Read events of one partition
///
/// Starts at the beginning of the log if no offset is given. To continue, pass `nextOffset` as `offset`.
///
/// With `decode=true`, here and on the other routes that read, numbers keep their exact value, and a decoded event
/// can be sent again unless it violates its JSON Schema. A key or value is returned as it is stored if it names no
/// schema. So is one that cannot be decoded, has a schema that the caller may not read, or would exceed 4 MiB of
/// JSON; `keyError` or `valueError` then has the reason. The response ends early after 2 MiB of JSON, 2 s of
/// decoding, or 64 unknown schemas. It is 503 `schemas-unavailable` while the cluster cannot look up a schema, or
/// if the schemas of other requests keep the gateway busy for 5 s.
#[utoipa::path(
    get,
    path = "/consume",
    tag = "events",
    params(ConsumeParams),
    responses((status = 200, description = "Events and the next offset", body = Events))
)]
pub(crate) async fn consume(
    State(app): State<AppState>,
    QueryParams(mut params): QueryParams<ConsumeParams>,
    ReadRequest(permit): ReadRequest,
) -> Result<Response, Problem> {
    let topic = params.topic.take().map_or_else(|| app.default_topic().clone(), Arc::from);
    read(&app, topic, &params, permit, &|page, events| {
        json(&Events { events, next_offset: page.next_offset })
    })
    .await
}

/// Read events of one partition of a topic
#[utoipa::path(
    get,
    path = "/v1/topics/{topic}/records",
    tag = "events",
    params(("topic" = String, Path, description = "Name of the topic"), ConsumeParams),
    responses(
        (status = 200, description = "Events, the next offset, and the current start and end of the log", body = TopicEvents)
    )
)]
pub(crate) async fn consume_from(
    State(app): State<AppState>,
    PathParams(topic): PathParams<String>,
    QueryParams(params): QueryParams<ConsumeParams>,
    ReadRequest(permit): ReadRequest,
) -> Result<Response, Problem> {
    if params.topic.is_some() {
        return Err(Problem::invalid("the topic is given twice: remove it from the query"));
    }
    let encode = |page: &Page, events: Records<'_>| {
        json(&TopicEvents {
            topic: &topic,
            partition: params.partition,
            events,
            next_offset: page.next_offset,
            end_offset: page.high_watermark,
            high_watermark: page.high_watermark,
            log_start_offset: page.log_start_offset,
        })
    };
    read(&app, topic.as_str().into(), &params, permit, &encode).await
}

/// Reads a page and encodes it within the memory for responses.
///
/// The first attempt holds none of that memory: it may wait long for records or for a node, and the size of its result
/// is unknown. If there is no room for the result, it is dropped and read again when there is.
async fn read(
    app: &App,
    topic: Arc<str>,
    params: &ConsumeParams,
    permit: Permit,
    encode: &(dyn Fn(&Page, Records<'_>) -> EncodedJson + Sync),
) -> Result<Response, Problem> {
    let from = match (params.offset, params.timestamp) {
        (None, None) => OffsetSpec::Earliest,
        (Some(offset), None) if offset >= 0 => OffsetSpec::Offset(offset),
        (None, Some(timestamp)) if timestamp >= 0 => OffsetSpec::Timestamp(timestamp),
        (Some(_), Some(_)) => return Err(Problem::invalid("give an offset or a timestamp, not both")),
        _ => return Err(Problem::invalid("offset and timestamp must not be negative")),
    };
    let memory = app.admission.reservation(&permit);
    let mut options = ReadOptions {
        max_records: max_records(params.max)?,
        max_bytes: page_bytes(app, &memory),
        max_wait: wait(params.wait_ms)?,
    };
    app.check_partition(&topic, params.partition).await?;
    let partition = &TopicPartition { topic, partition: params.partition };
    let client = app.client().with_isolation(params.isolation.into());
    let mut taken = None;
    let body = loop {
        let reader = app.decompression.reader(&client);
        let read = reader.read(move |client| async move { client.read(partition, from, options).await });
        let mut page = read.await.map_err(decompression::problem)?;
        decompression::offload_if_large(&page.records).await;
        let decoded = decode(app, params, &mut page).await?;
        let body = encode(&page, Records { records: &page.records, decoded: &decoded, place: false });
        if page.records.is_empty() {
            break body;
        }
        let position =
            if page.next_offset >= page.high_watermark { Position::Tail } else { Position::Behind };
        let bytes = body.len();
        if taken.take().or_else(|| memory.try_take(bytes, position)).is_some_and(|part| part.keep(bytes)) {
            app.meters.read(page.records.len());
            break body;
        }
        (options.max_records, options.max_wait) = (page.records.len(), Duration::ZERO);
        drop((page, decoded, body));
        let part = tokio::time::timeout(app.config.request_timeout, memory.take(bytes, position)).await;
        taken = Some(part.map_err(|_| app.admission.no_memory())?);
    };
    drop(taken);
    Ok(records_response(body, memory, permit))
}

/// Bytes of record batches to fetch for a response with this `memory`.
pub(super) fn page_bytes(app: &App, memory: &Reservation) -> u32 {
    // Pages that wait to be encoded are outside the budget, so they get smaller as reads get more.
    let share = app.config.max_response_bytes / app.admission.in_use().reads.max(1);
    memory.room().min(share).clamp(1, PAGE_BYTES) as u32
}

/// Decodes the records of a page, if the request asks for that. Those that do not fit into the response are left for
/// the next one.
async fn decode(app: &App, params: &ConsumeParams, page: &mut Page) -> Result<Vec<DecodedRecord>, Problem> {
    let chosen = PartDecoders { key: params.key_decoder, value: params.value_decoder };
    if !params.decode && chosen.is_empty() {
        return Ok(Vec::new());
    }
    let mut decoder = Decoder::with_choice(params.decode.then(|| access::codec(app)), chosen);
    let mut decoded = Vec::with_capacity(page.records.len());
    for record in &page.records {
        if decoder.is_full() {
            page.next_offset = record.offset;
            break;
        }
        decoded.push(decoder.record(record).await?);
    }
    page.records.truncate(decoded.len());
    Ok(decoded)
}

/// Checks `max` and applies its default.
pub(crate) fn max_records(max: Option<usize>) -> Result<usize, Problem> {
    at_most("max", max.unwrap_or(DEFAULT_MAX), MOST)
}

/// Checks `wait_ms` and converts it to a duration.
pub(crate) fn wait(wait_ms: Option<u64>) -> Result<Duration, Problem> {
    let wait_ms = wait_ms.unwrap_or(0);
    if wait_ms > MAX_WAIT_MS {
        return Err(Problem::invalid(format!("wait_ms must be at most {MAX_WAIT_MS}")));
    }
    Ok(Duration::from_millis(wait_ms))
}

/// Checks that a number is between 1 and `most`.
pub(crate) fn at_most(name: &str, number: usize, most: usize) -> Result<usize, Problem> {
    match (1..=most).contains(&number) {
        true => Ok(number),
        false => Err(Problem::invalid(format!("{name} must be from 1 to {most}"))),
    }
}
