//! `POST /produce` and `POST /v1/topics/{topic}/records`: writes events and returns their offsets once the
//! records are on disk on every in-sync replica.
//!
//! ```text
//! body ─▶ events (JSON, NDJSON, CSV, CloudEvents), or bare values ─▶ topics, partitions exist? ─▶ encoded ─▶ screened ─▶ written ─▶ 200, or a problem
//! ```
//!
//! If any event of a request is invalid, the whole request is refused before anything is written. Later
//! failures, and rejections by an extension, affect single records; the response is then a problem whose `results`
//! has the outcome of each record. With `?atomic=true` they fail the whole request ([`atomic`]).

use super::access;
use super::atomic;
use super::cloudevents::{self, essence};
use super::extract::{PathParams, QueryParams, Upload, WriteRequest, text_of};
use super::idempotency::{CachedResponse, Key, Outcome, digest_of, key_of, once};
use super::logs::{LogsExported, in_any_encoding};
use super::problem::Problem;
use super::sender_id;
use super::typed;
use super::values::{self, Values};
use crate::app::{App, AppState, check_topic_name};
use crate::extension::Rejections;
use crate::input::otlp;
use crate::private_producers::topics_of;
use crate::writing::{self, WriteFailure, WriteResult};
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_client::schemas::codec::Part;
use strandline_client::{Delivery, Error, ErrorCode, TopicDescription};
use strandline_limits::offload;
use strandline_operations::RecordDraft;
use strandline_operations::event::{self, Event, EventBody, UnencodedPart};
use tokio::time::Instant;
use utoipa::{IntoParams, ToSchema};

/// Query parameters of `POST /produce`.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProduceParams {
    /// Topic of events that do not name one.
    topic: Option<String>,
    /// Meaning of the body.
    #[serde(default)]
    #[param(inline)]
    body: Content,
    /// Name of the sheet, if the body is a workbook with several.
    #[allow(dead_code, reason = "`Upload` reads it")]
    sheet: Option<String>,
    /// Write all events or none, in a transaction.
    #[serde(default)]
    atomic: bool,
}

/// Query parameters of `POST /v1/topics/{topic}/records`.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct RecordsParams {
    /// Meaning of the body.
    #[serde(default)]
    #[param(inline)]
    body: Content,
    /// Name of the sheet, if the body is a workbook with several.
    #[allow(dead_code, reason = "`Upload` reads it")]
    sheet: Option<String>,
    /// Write all events or none, in a transaction.
    #[serde(default)]
    atomic: bool,
}

/// Meaning of a body.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Content {
    /// Events of this API, or CloudEvents.
    #[default]
    Events,
    /// Any JSON or text: each value, or each line, is stored as the value of a record.
    Value,
    /// An export of OpenTelemetry logs: each log record is stored as the value of a record.
    #[serde(skip)]
    Logs,
}

/// The topic of a request, and how to read its body.
#[derive(Clone, Debug)]
struct Target {
    topic: Arc<str>,
    /// Whether events may not name another topic.
    is_fixed: bool,
    /// Whether the request names the topic. Exported records then go there, and not back to their origin.
    is_named: bool,
    content: Content,
    is_atomic: bool,
    in_query: MisplacedMembers,
}

/// The members of an event that the query names, where they have no effect. Others, such as `timestamp`, are common in
/// signed addresses.
#[derive(Clone, Copy, Debug, Default)]
struct MisplacedMembers {
    key: bool,
    partition: bool,
}

impl MisplacedMembers {
    /// Refuses an event that relies on the query.
    fn check(self, event: &Event<'_>) -> Result<(), String> {
        let member = if self.key && !event.has_key() {
            "key"
        } else if self.partition && event.partition.is_none() {
            "partition"
        } else {
            return Ok(());
        };
        Err(format!("the parameter `{member}` is not read; put {member} into the event"))
    }
}

/// Position of a record that was written.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ProduceResult {
    #[schema(value_type = String)]
    topic: Arc<str>,
    partition: i32,
    /// Missing only if a retry found the record written earlier, too long ago to know its offset.
    #[schema(required = true)]
    offset: Option<i64>,
    /// True if the topic has a `dedup.key` and already contains a record with the same key. Nothing was
    /// written; `offset` is that of the existing record.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    duplicate: bool,
}

impl From<Delivery> for ProduceResult {
    fn from(delivery: Delivery) -> ProduceResult {
        let duplicate = delivery.key_deduplicated();
        let Delivery { topic, partition, offset, .. } = delivery;
        ProduceResult { topic, partition, offset, duplicate }
    }
}

/// Positions of the records of a batch, in the order of the events.
#[derive(Debug, Serialize)]
pub(crate) struct BatchProduceResult {
    results: Vec<ProduceResult>,
}

/// Write events to the topic that they name, or the default one
///
/// Accepts one event, an array, NDJSON, CSV with a header, or CloudEvents (structured, batch, or binary with
/// `ce-` headers). Events without a topic go to the topic of the query, or else to the default topic.
///
/// In CSV (`text/csv`) or a workbook with a column `value`, columns such as `key` are the members of an event, and
/// the value is stored as text unless a column `valueEncoding` says `base64`. In other tables, each row becomes a
/// value, as a JSON object. Text may be in UTF-16, and may begin with a byte order mark.
///
/// `key` and `partition` belong in the event, and have no effect in the query. If the query has one of them and an
/// event lacks that member, the response is 400, except with CloudEvents and with `body=value`.
///
/// Each user has its own values of `Idempotency-Key`. A retry also gets the first response if it arrives while the
/// first request is running. A gateway keeps at most `http.idempotency.max.keys` responses and 32 MiB, and evicts
/// the oldest ones of the user that has most. An error of more than 64 KiB is kept without its `results`.
#[utoipa::path(
    post,
    path = "/produce",
    tag = "events",
    params(ProduceParams, ("Idempotency-Key" = Option<String>, Header, description = "A retry with the same key and body gets the response to the first attempt", min_length = 1, max_length = 255)),
    request_body(content((Event = "application/json"), (String = "application/x-ndjson"), (String = "text/csv"), (Vec<u8> = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"), (Vec<u8> = "application/gzip"), (serde_json::Value = "application/cloudevents+json"), (Vec<serde_json::Value> = "application/cloudevents-batch+json"))),
    responses(
        (status = 200, description = "Written, and on disk on every in-sync replica. The response to a batch has `results`, in the order of the events", body = ProduceResult)
    )
)]
pub(crate) async fn produce(
    State(app): State<AppState>,
    QueryParams(params): QueryParams<ProduceParams>,
    Upload(request): Upload,
) -> Response {
    let is_named = params.topic.is_some();
    let topic = match params.topic {
        Some(topic) => topic.into(),
        None => app.default_topic().clone(),
    };
    respond(
        app,
        Target {
            topic,
            is_fixed: false,
            is_named,
            content: params.body,
            is_atomic: params.atomic,
            in_query: MisplacedMembers::default(),
        },
        request,
    )
    .await
}

/// Write events to a topic
///
/// Like `POST /produce`. An event may name this topic, but no other.
#[utoipa::path(
    post,
    path = "/v1/topics/{topic}/records",
    tag = "events",
    params(("topic" = String, Path, description = "Name of the topic"), RecordsParams, ("Idempotency-Key" = Option<String>, Header, description = "A retry with the same key and body gets the response to the first attempt", min_length = 1, max_length = 255)),
    request_body(content((Event = "application/json"), (String = "application/x-ndjson"), (String = "text/csv"), (Vec<u8> = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"), (Vec<u8> = "application/gzip"), (serde_json::Value = "application/cloudevents+json"), (Vec<serde_json::Value> = "application/cloudevents-batch+json"))),
    responses(
        (status = 200, description = "Written, and on disk on every in-sync replica. The response to a batch has `results`, in the order of the events", body = ProduceResult)
    )
)]
pub(crate) async fn produce_to(
    State(app): State<AppState>,
    PathParams(topic): PathParams<String>,
    QueryParams(params): QueryParams<RecordsParams>,
    QueryParams(pairs): QueryParams<Vec<(String, String)>>,
    Upload(request): Upload,
) -> Response {
    let names = |member: &str| pairs.iter().any(|(name, _)| name.eq_ignore_ascii_case(member));
    let in_query = MisplacedMembers { key: names("key"), partition: names("partition") };
    let target = Target {
        topic: topic.into(),
        is_fixed: true,
        is_named: true,
        content: params.body,
        is_atomic: params.atomic,
        in_query,
    };
    respond(app, target, request).await
}

/// Write logs of OpenTelemetry to a topic
///
/// OTLP/HTTP with Protobuf or JSON. Each log record becomes a record in JSON, together with its resource and scope.
/// Give the exporter the address without `/v1/logs`.
#[utoipa::path(
    post,
    path = "/v1/topics/{topic}/v1/logs",
    tag = "events",
    params(("topic" = String, Path, description = "Name of the topic")),
    request_body(content = serde_json::Value, description = "An export with `resourceLogs`"),
    responses((status = 200, description = "Each log record was written, or was rejected by a schema", body = LogsExported))
)]
pub(crate) async fn export_logs(
    State(app): State<AppState>,
    PathParams(topic): PathParams<String>,
    Upload(request): Upload,
) -> Response {
    let target = Target {
        topic: topic.into(),
        is_fixed: true,
        is_named: true,
        content: Content::Logs,
        is_atomic: false,
        in_query: MisplacedMembers::default(),
    };
    in_any_encoding(&app, request, |request| respond(app.clone(), target, request)).await
}

async fn respond(app: AppState, target: Target, request: WriteRequest) -> Response {
    let arrived = Instant::now();
    let meters = app.clone();
    let outcome = match key_of(&request.headers) {
        Err(problem) => Err(problem),
        Ok(None) => carry_out(&app, &target, request).await,
        Ok(Some(key)) => {
            let named = ["content-type", "ce-id", "ce-source", "ce-type", "ce-specversion"]
                .map(|name| request.headers.get(name).map_or(&b""[..], HeaderValue::as_bytes));
            let kind = [u8::from(target.is_fixed), target.content as u8, u8::from(target.is_atomic)];
            let digest = digest_of(named.into_iter().chain([&kind[..], &request.body]));
            let key = Key { caller: access::principal(), scope: target.topic.clone(), key };
            let may_repeat = may_write_all(target.clone(), request.headers.clone(), request.body.clone());
            let own = app.clone();
            let work = async move { carry_out(&own, &target, request).await };
            once(app.idempotency.clone(), key, digest, may_repeat, access::for_caller(work)).await
        }
    };
    if outcome.is_ok() {
        meters.meters.produce.record(arrived.elapsed());
    }
    outcome.into_response()
}

/// Checks that the caller may write to the topics that the events name.
async fn may_write_all(target: Target, headers: HeaderMap, body: Bytes) -> Result<(), Problem> {
    // The rule of the route has checked a fixed topic.
    if target.is_fixed || !access::requirements().acls {
        return Ok(());
    }
    let parsed = offload::run(async { parse(&target, &headers, &body) }).await?;
    let topics = topics_of(&parsed.records);
    let names: Vec<&str> = topics.iter().map(|topic| &**topic).collect();
    access::topics(names).await
}

async fn carry_out(app: &AppState, target: &Target, mut request: WriteRequest) -> Outcome {
    let CheckedRequest { records, single, mut rejections } = check(app, target, &mut request).await?;
    let topic = &target.topic;
    if single {
        if let Some((_, rejection)) = rejections.pop_first() {
            return Err(rejection);
        }
        let mut written = writing::write(app, request.permit, records).await?;
        let written = written.pop().ok_or_else(|| Problem::invalid("the body contains no event"))?;
        let written = written.map_err(|failure| match failure {
            WriteFailure::Cluster(error) => failed(app, topic, error),
            WriteFailure::NoProducer(problem) => problem,
        })?;
        app.meters.wrote(1);
        return Ok(CachedResponse::new(StatusCode::OK, &ProduceResult::from(written)));
    }
    if target.is_atomic {
        let written = atomic::write(app, topic, records, rejections).await?;
        app.meters.wrote(written.len());
        let results = written.into_iter().map(ProduceResult::from).collect();
        return Ok(CachedResponse::new(StatusCode::OK, &BatchProduceResult { results }));
    }
    let mut accepted = Vec::with_capacity(records.len());
    for (index, record) in records.into_iter().enumerate() {
        if !rejections.contains_key(&index) {
            accepted.push(record);
        }
    }
    let written = writing::write(app, request.permit, accepted).await?;
    batch_outcome(app, target, written, rejections)
}

/// The records of a request that may be written.
struct CheckedRequest {
    records: Vec<RecordDraft>,
    /// The request has a single event, whose response has no `results`.
    single: bool,
    rejections: Rejections,
}

/// Parses, admits, encodes and screens the records of a request.
async fn check(app: &App, target: &Target, request: &mut WriteRequest) -> Result<CheckedRequest, Problem> {
    let ParsedRequest { mut records, single, partitions, unencoded } =
        offload::run_if(request.is_large(), async { parse(target, &request.headers, &request.body) }).await?;
    // Records repeat the resource of an export, the header of a table, or the name of a header.
    app.count_expansion(request, records.iter().map(RecordDraft::bytes).sum())?;
    app.admission.redirect(&mut request.permit, topics_of(&records))?;
    // Consecutive records nearly always have the same topic, which is then looked up once.
    let mut looked = None;
    let mut wants_ids = false;
    for record in &records {
        if looked != Some(&record.topic) {
            let found = app.topic(&record.topic).await?;
            if let Some(partition) = partitions.get(&record.topic) {
                check_partition(app, &found, *partition).await?;
            }
            wants_ids |= sender_id::is_wanted(&found);
            looked = Some(&record.topic);
        }
    }
    // Events of this API name their headers themselves.
    if wants_ids && (target.content != Content::Events || cloudevents::mode(&request.headers) != Ok(None)) {
        let assign = async { sender_id::assign(&request.headers, &request.body, &mut records) };
        offload::run_if(request.is_large(), assign).await;
    }
    let records = typed::encode(app, records, unencoded, single).await?;
    let mut rejections = Rejections::new();
    for extension in &app.host.extensions {
        rejections.append(&mut extension.screen(&records).await?);
    }
    Ok(CheckedRequest { records, single, rejections })
}

/// Refuses a partition that the topic does not have.
async fn check_partition(app: &App, topic: &TopicDescription, partition: i32) -> Result<(), Problem> {
    if (partition as usize) < topic.partitions.len() {
        return Ok(());
    }
    // The topic may have been extended since the gateway looked it up.
    let count = app.client().admin().describe_topic(&topic.name).await?.partitions.len();
    if (partition as usize) < count {
        return Ok(());
    }
    let detail = format!("topic {} has {count} partitions, and no partition {partition}", topic.name);
    Err(Problem::invalid(detail).hint("nothing was written; partitions are numbered from 0"))
}

/// The records of a request.
struct ParsedRequest {
    records: Vec<RecordDraft>,
    /// The request has a single event, whose response has no `results`.
    single: bool,
    /// The highest partition that events name, by topic.
    partitions: BTreeMap<Arc<str>, i32>,
    /// Keys and values with a schema, which their records still lack, with the index of the record.
    unencoded: Vec<(usize, UnencodedPart)>,
}

fn parse(target: &Target, headers: &HeaderMap, body: &Bytes) -> Result<ParsedRequest, Problem> {
    let topic = &target.topic;
    let mut partitions = BTreeMap::new();
    let mut unencoded = Vec::new();
    let wrong = |why: String| {
        Problem::invalid(why).hint(
            "nothing was written; GET /docs describes the format of events, and ?body=value stores any other JSON \
             or text as it is",
        )
    };
    if target.content == Content::Value {
        let Values { values, is_single } = values::split(headers, &text_of(headers, body)?).map_err(wrong)?;
        let records = values.into_iter().map(|value| RecordDraft::to(topic.clone()).value(value));
        return Ok(ParsedRequest { records: records.collect(), single: is_single, partitions, unencoded });
    }
    if target.content == Content::Logs {
        let logs = log_records(&text_of(headers, body)?)
            .map_err(|why| Problem::invalid(why).hint("nothing was written"))?;
        let records = logs.into_iter().map(|log| RecordDraft::to(topic.clone()).value(log));
        return Ok(ParsedRequest { records: records.collect(), single: false, partitions, unencoded });
    }
    let mode = cloudevents::mode(headers)
        .map_err(|why| Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported-media-type", why))?;
    if mode == Some(cloudevents::Mode::Binary) {
        // The body is opaque data, so it is not decoded as text.
        let records = cloudevents::records(cloudevents::Mode::Binary, headers, body, topic).map_err(wrong)?;
        return Ok(ParsedRequest { records, single: true, partitions, unencoded });
    }
    let body = &text_of(headers, body)?;
    if let Some(mode) = mode {
        let records = cloudevents::records(mode, headers, body, topic).map_err(wrong)?;
        return Ok(ParsedRequest {
            records,
            single: mode != cloudevents::Mode::Batch,
            partitions,
            unencoded,
        });
    }
    let kind = essence(headers);
    let mut lines = matches!(&*kind, "application/x-ndjson" | "application/ndjson" | "application/jsonl");
    let is_table = matches!(&*kind, "text/csv" | "text/tab-separated-values");
    let is_json = matches!(body.trim_ascii_start().first(), None | Some(b'{' | b'['));
    let table =
        if is_table || !is_json { Some(event::of_table(body, is_table).map_err(wrong)?) } else { None };
    lines |= table.is_some();
    let body = table.as_ref().unwrap_or(body);
    let mut header_room = event::header_room(body.len());
    let mut one = |index: usize, mut event: Event<'_>| {
        target.in_query.check(&event)?;
        event.count_headers(&mut header_room)?;
        let topic = match &event.topic {
            _ if target.is_named && event.is_exported() => topic.clone(),
            Some(named) if target.is_fixed && **named != **topic => {
                return Err(format!("the event names topic {named}, but the request is for topic {topic}"));
            }
            Some(named) if **named != **topic => {
                check_topic_name(named).map_err(|_| format!("invalid topic name {named:?}"))?;
                Arc::from(&**named)
            }
            _ => topic.clone(),
        };
        if let Some(partition) = event.partition {
            let highest = partitions.entry(topic.clone()).or_insert(partition);
            *highest = partition.max(*highest);
        }
        for part in [Part::Key, Part::Value] {
            unencoded.extend(event.take_typed(part, &topic, body)?.map(|part| (index, part)));
        }
        event.record(&topic, body)
    };
    let (records, single) = match event::parse(body, lines).map_err(wrong)? {
        EventBody::One(event) => (vec![one(0, event).map_err(wrong)?], true),
        EventBody::Batch(events) => {
            let numbered = events.into_iter().enumerate();
            let records =
                numbered.map(|(i, event)| one(i, event).map_err(|why| wrong(format!("event {i}: {why}"))));
            (records.collect::<Result<_, _>>()?, false)
        }
    };
    Ok(ParsedRequest { records, single, partitions, unencoded })
}

/// The log records of an export, as JSON.
fn log_records(body: &[u8]) -> Result<Vec<String>, String> {
    let text = String::from_utf8_lossy(body);
    match otlp::split(text.trim(), event::MAX_EVENTS + 1, &mut { otlp::MAX_SPLIT_BYTES })? {
        Some(logs) if logs.len() <= event::MAX_EVENTS => {
            Ok(logs.iter().map(|log| log.get().to_owned()).collect())
        }
        Some(_) => Err(format!(
            "an export can contain at most {} log records; send smaller batches",
            event::MAX_EVENTS
        )),
        None if otlp::is_empty(&text) => Ok(Vec::new()),
        None => {
            Err("expected an export of OpenTelemetry logs, which begins with \"resourceLogs\"".to_owned())
        }
    }
}

/// Builds the response to a batch from the outcomes of the records that were not rejected. It is a success only if every
/// record was written, or, for an export of logs, written or rejected.
fn batch_outcome(
    app: &App,
    target: &Target,
    outcomes: Vec<WriteResult>,
    mut rejections: Rejections,
) -> Outcome {
    let count = outcomes.len() + rejections.len();
    let reasons = rejections.values().map(Problem::message).collect::<Vec<_>>();
    let mut outcomes = outcomes.into_iter();
    let mut results = Vec::with_capacity(count);
    let mut first_failure = None;
    for index in 0..count {
        if let Some(rejection) = rejections.remove(&index) {
            results.push(Err(rejection.may_have_happened(false)));
            continue;
        }
        let problem = match outcomes.next().expect("each record is rejected or has an outcome") {
            Ok(delivery) => {
                results.push(Ok(ProduceResult::from(delivery)));
                continue;
            }
            Err(WriteFailure::Cluster(error)) => {
                let in_doubt = error.may_have_happened();
                failed(app, &target.topic, error).may_have_happened(in_doubt)
            }
            Err(WriteFailure::NoProducer(problem)) => problem,
        };
        first_failure.get_or_insert(problem.status());
        results.push(Err(problem));
    }
    let written = results.iter().filter(|result| result.is_ok()).count();
    app.meters.wrote(written);
    if target.content == Content::Logs && first_failure.is_none() {
        return Ok(CachedResponse::new(StatusCode::OK, &LogsExported::rejecting(reasons.into_iter())));
    }
    if written == count {
        let results = results.into_iter().flatten().collect();
        return Ok(CachedResponse::new(StatusCode::OK, &BatchProduceResult { results }));
    }
    let doubt = results.iter().any(|result| result.as_ref().map_or_else(Problem::is_in_doubt, |_| true));
    let all: Vec<Value> = results
        .into_iter()
        .map(|result| match result {
            Ok(written) => serde_json::to_value(written).unwrap_or_default(),
            Err(problem) => serde_json::json!({ "problem": problem.to_value() }),
        })
        .collect();
    let detail = format!("{written} of {count} records were written; see results");
    // `may_have_happened` is set for every status: with an Idempotency-Key it decides whether a retry is
    // carried out.
    Err(Problem::new(first_failure.unwrap_or(StatusCode::UNPROCESSABLE_ENTITY), "partly-written", detail)
        .hint(
            "resend the events whose problem has may_have_happened = false, as its hint says, with a new \
             Idempotency-Key",
        )
        .with("results", all)
        .may_have_happened(doubt))
}

pub(super) fn failed(app: &App, topic: &str, error: Error) -> Problem {
    if error.code() == Some(ErrorCode::UnknownTopicOrPartition) {
        app.topic_is_gone(topic);
    }
    Problem::from(error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::extract::{FromRequest, Request};

    #[tokio::test]
    async fn the_records_of_an_export_count_among_the_bytes_in_flight() {
        let app = App::without_cluster();
        let export = format!(
            r#"{{"resourceLogs":[{{"resource":{{"name":"{}"}},"scopeLogs":[{{"logRecords":[{}]}}]}}]}}"#,
            "x".repeat(1_000),
            ["{}"; 100].join(",")
        );
        let request = Request::new(axum::body::Body::from(export));
        let mut request = WriteRequest::from_request(request, &app).await.unwrap();
        let target = Target {
            topic: "no topic".into(),
            is_fixed: true,
            is_named: true,
            content: Content::Logs,
            is_atomic: false,
            in_query: MisplacedMembers::default(),
        };
        assert!(check(&app, &target, &mut request).await.is_err());
        assert!(app.admission.in_use().bytes > 100_000);
    }
}
