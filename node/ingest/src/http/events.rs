//! `POST /api/events` and `POST /register_event`.

use super::parameters::Parameters;
use super::scope::{Scope, scope};
use super::{Mounted, hints, pipeline};
use crate::normalise::{Rules, RulesVersion, Sender, format_time};
use crate::otlp;
use crate::pipeline::Ingest;
use crate::store::{Status, StoredEvent};
use crate::submit::{Options, Outcome, Submitted};
use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Serialize;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;
use strandline_client::{AclOperation, Error};
use strandline_gateway::AppState;
use strandline_gateway::extension::{is_readable, once_per_key};
use strandline_gateway::http::extract::{Upload, WriteRequest};
use strandline_gateway::http::logs::{LogsExported, require_json};
use strandline_gateway::http::problem::Problem;
use strandline_gateway::input::{Decimals, Rows};
use utoipa::ToSchema;

/// An event in an answer.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = IngestedEvent)]
#[serde(rename_all = "camelCase")]
pub(super) struct EventDocument {
    id: String,
    /// Absent for the tenant `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<String>,
    /// `processed`, `rejected` or `failed`.
    #[schema(value_type = String)]
    status: &'static str,
    client_id: Option<String>,
    metric: Option<String>,
    #[schema(value_type = Option<f64>)]
    amount: Option<Box<RawValue>>,
    timestamp: String,
    received_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    attempts: Option<u32>,
    /// The event as it was sent, unless it was processed. It is JSON, or text if common parsers would reject
    /// the JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    original: Option<Box<RawValue>>,
    /// True if the event was rejected, and has been resubmitted since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) resubmitted: bool,
    /// Topic of the event's first record, or of the redrive that counted it. Only operators get the position.
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    /// Partition of that record. An event that was counted by a redrive has the redrive's position.
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<i32>,
    /// Offset of that record. An event that was counted by a redrive has the redrive's position.
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<i64>,
}

/// The text as JSON, or as a string if common parsers would reject the JSON.
pub(super) fn json_or_text(text: String) -> Box<RawValue> {
    let json = RawValue::from_string(text.clone()).ok().filter(|json| is_readable(json.get().as_bytes()));
    json.unwrap_or_else(|| serde_json::value::to_raw_value(&text).expect("text is JSON when it is quoted"))
}

impl EventDocument {
    /// The event as a caller in `scope` may see it.
    pub(super) fn new(event: StoredEvent, scope: &Scope) -> Self {
        EventDocument {
            id: event.id.to_string(),
            tenant: (!event.tenant.is_default()).then(|| event.tenant.to_string()),
            status: event.status.name(),
            client_id: event.client,
            metric: event.metric,
            amount: event.amount.map(|amount| amount.to_json()),
            timestamp: format_time(event.time_ms),
            received_at: format_time(event.received_ms),
            reason: event.reason,
            attempts: event.attempts,
            original: event.original.map(json_or_text),
            resubmitted: false,
            topic: scope.is_operator.then_some(event.topic),
            partition: scope.is_operator.then_some(event.partition),
            offset: scope.is_operator.then_some(event.offset),
        }
    }
}

/// The outcome of one event of a request.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = IngestResult)]
#[serde(rename_all = "camelCase")]
struct ResultDocument {
    index: usize,
    id: String,
    /// `processed`, `rejected` or `failed`; `accepted` if the event is still being processed, `error` if it
    /// was not written.
    #[schema(value_type = String)]
    status: &'static str,
    /// `null` if that is not known yet.
    is_duplicate: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// The stored event. For a duplicate, this is the first one.
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<EventDocument>,
    #[serde(skip_serializing_if = "Option::is_none")]
    may_have_happened: Option<bool>,
}

/// The outcomes of the events of a request, in their order.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = IngestAnswer)]
pub(super) struct Answer {
    success: bool,
    processed: usize,
    /// Number of events that existed already. They count once.
    duplicates: usize,
    failed: usize,
    #[serde(skip_serializing_if = "is_zero")]
    pending: usize,
    /// Hint for when events of the request count as one, or without their amount.
    #[serde(skip_serializing_if = "Option::is_none")]
    hint: Option<String>,
    results: Vec<ResultDocument>,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

fn document(index: usize, submitted: Submitted, scope: &Scope) -> ResultDocument {
    let Submitted { id, rejection, outcome } = submitted;
    let of = |status| ResultDocument {
        index,
        id: id.to_string(),
        status,
        is_duplicate: None,
        reason: rejection.as_ref().map(ToString::to_string),
        event: None,
        may_have_happened: None,
    };
    match outcome {
        Outcome::Settled { event, duplicate } => {
            let settled = of(event.status.name());
            let (is_duplicate, reason) = (Some(duplicate), event.reason.clone());
            ResultDocument { is_duplicate, reason, event: Some(EventDocument::new(*event, scope)), ..settled }
        }
        // A rejection is final even before the store has the event, and so is a duplicate that the broker
        // recognised.
        Outcome::Accepted(delivery) => {
            let status = if rejection.is_some() { Status::Rejected.name() } else { "accepted" };
            // Only the store recognises duplicates whose key the broker has forgotten.
            ResultDocument { is_duplicate: delivery.key_deduplicated().then_some(true), ..of(status) }
        }
        Outcome::Unwritten(error) => ResultDocument {
            reason: Some(error.to_string()),
            may_have_happened: Some(error.may_have_happened()),
            ..of("error")
        },
    }
}

/// Ingest events of any shape: one, an array, JSON Lines, CSV with a header, or a workbook
///
/// The body may be compressed with gzip. Returns the outcome of each event. The status is 200 if all outcomes are known, and 202 if some events are
/// durable but still being processed.
#[utoipa::path(
    post,
    path = "/api/events",
    tag = "ingest",
    params(
        ("tenant" = Option<String>, Query, description = "The tenant; by default the caller's own, or for operators the one that each event names"),
        ("sheet" = Option<String>, Query, description = "Name of the sheet, if the body is a workbook with several"),
        ("simulateFailure" = Option<bool>, Query, description = "Simulate a failure of the store for these events; only in development mode"),
        ("Idempotency-Key" = Option<String>, Header, description = "A retry with the same key and body gets the answer to the first attempt", min_length = 1, max_length = 255)
    ),
    request_body(content((serde_json::Value = "application/json"), (String = "application/x-ndjson"), (String = "text/csv"), (Vec<u8> = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"), (Vec<u8> = "application/gzip")), description = "One JSON object, an array of them, JSON Lines, CSV with a header, or a workbook"),
    responses(
        (status = 200, description = "The outcome of each event", body = Answer),
        (status = 202, description = "All events are durable; some are still being processed", body = Answer)
    )
)]
pub(super) async fn post(
    State(app): State<AppState>,
    mounted: Mounted,
    uri: Uri,
    Upload(request): Upload,
) -> Response {
    let submission = match Submission::check(&mounted, &uri).await {
        Ok(submission) => submission,
        Err(problem) => return problem.into_response(),
    };
    let tenant = submission.scope.tenant.clone();
    once_per_key(&app, tenant.as_str(), uri, request, |_, request| {
        ingest_and_wait(mounted, submission, request, app.config.max_inflight_bytes)
    })
    .await
}

async fn ingest_and_wait(
    mounted: Mounted,
    Submission { scope, sender, simulate_failure }: Submission,
    request: WriteRequest,
    max_inflight_bytes: usize,
) -> Result<(StatusCode, Json<Answer>), Problem> {
    let ingest = pipeline(&mounted)?;
    let rules = &ingest.rules().await?;
    let body = text_of_events(&request, rules)?;
    let events = parse(&body, ingest.config.max_events, rules)?;
    let events: Vec<&RawValue> = events.iter().map(Cow::as_ref).collect();
    let bytes: usize = events.iter().map(|event| event.get().len()).sum();
    let _held = ingest.expansion.hold(bytes.saturating_sub(request.body.len()), max_inflight_bytes)?;
    let options = Options { sender, simulate_failure, wait: true, delivery: delivery(&request, rules) };
    let submitted = ingest.submit(&events, options).await.map_err(|error| scope.shown(error))?;
    let hint = hints::of(&events, &submitted, rules.version(), rules.in_force.rules_of(RulesVersion::LATEST));
    let error = submitted.iter().find_map(|one| match &one.outcome {
        Outcome::Unwritten(error) => Some(error.clone()),
        _ => None,
    });
    let any_written = submitted.iter().any(|one| !matches!(one.outcome, Outcome::Unwritten(_)));
    let results: Vec<_> =
        submitted.into_iter().enumerate().map(|(index, one)| document(index, one, &scope)).collect();
    if let Some(error) = error {
        return Err(partly_written(error, any_written, &results));
    }
    let count = |wanted: &[&str]| results.iter().filter(|result| wanted.contains(&result.status)).count();
    let (processed, pending) = (count(&["processed"]), count(&["accepted"]));
    let duplicates = results.iter().filter(|result| result.is_duplicate == Some(true)).count();
    let failed = results.len() - processed - pending;
    let status = if pending == 0 { StatusCode::OK } else { StatusCode::ACCEPTED };
    Ok((status, Json(Answer { success: failed == 0, processed, duplicates, failed, pending, hint, results })))
}

/// Ingest logs of OpenTelemetry
///
/// OTLP/HTTP with JSON. The events are those that `POST /api/events` makes of the same body. Give the exporter the
/// address without `/v1/logs`.
#[utoipa::path(
    post,
    path = "/v1/logs",
    operation_id = "ingest_logs",
    tag = "ingest",
    params(("tenant" = Option<String>, Query, description = "The tenant; by default the caller's own")),
    request_body(content = serde_json::Value, description = "An export with `resourceLogs`"),
    responses((status = 200, description = "All log records are durable, as events or as rejected events", body = LogsExported))
)]
pub(super) async fn export_logs(
    State(app): State<AppState>,
    mounted: Mounted,
    uri: Uri,
    Upload(request): Upload,
) -> Result<Json<LogsExported>, Problem> {
    let submission = Submission::check(&mounted, &uri).await?;
    require_json(&request.headers)?;
    let text = request.text()?;
    let text = String::from_utf8_lossy(&text);
    match otlp::split(text.trim(), 1, &mut { otlp::MAX_SPLIT_BYTES }).map_err(Problem::invalid)? {
        Some(first) if !first.is_empty() => {}
        None if !otlp::is_empty(&text) => {
            return Err(Problem::invalid(
                "expected an export of OpenTelemetry logs, which begins with \"resourceLogs\"",
            ));
        }
        _ => return Ok(Json(LogsExported::default())),
    }
    let (_, Json(answer)) =
        ingest_and_wait(mounted, submission, request, app.config.max_inflight_bytes).await?;
    let rejected = answer.results.into_iter().filter(|result| result.status == Status::Rejected.name());
    Ok(Json(LogsExported::rejecting(rejected.filter_map(|result| result.reason))))
}

/// The body as text. Since version 2 of the rules, a CloudEvent in binary mode becomes a structured one.
fn text_of_events(request: &WriteRequest, rules: &Rules) -> Result<Bytes, Problem> {
    match rules.version() {
        RulesVersion::V1 => request.text(),
        _ => request.structured_text(),
    }
}

/// The id of the delivery, which a webhook repeats when it sends its event again.
fn delivery(request: &WriteRequest, rules: &Rules) -> Option<String> {
    let mut named = rules.id_headers().iter().filter_map(|name| Some((name, request.headers.get(name)?)));
    let (name, value) = named.find(|(_, value)| !value.is_empty())?;
    // Senders choose their ids independently.
    Some(format!("{}:{}", name.to_lowercase(), String::from_utf8_lossy(value.as_bytes())))
}

/// The problem for a request of which at least one event could not be written.
fn partly_written(error: Error, any_written: bool, results: &[ResultDocument]) -> Problem {
    let doubtful = any_written || results.iter().any(|result| result.may_have_happened == Some(true));
    Problem::from(error)
        .may_have_happened(doubtful)
        .hint("send the same request again; events with a timestamp that were already written count once")
        .with("results", serde_json::to_value(results).unwrap_or_default())
}

/// Answer to an event that is durable.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Registered {
    id: String,
    #[schema(value_type = String)]
    status: &'static str,
    /// Only for operators.
    #[serde(flatten)]
    position: Option<Position>,
}

/// The place of a record in the log.
#[derive(Serialize, ToSchema)]
#[schema(as = IngestPosition)]
struct Position {
    topic: String,
    partition: i32,
    offset: Option<i64>,
}

/// Ingest one event without waiting until it is processed
#[utoipa::path(
    post,
    path = "/register_event",
    tag = "ingest",
    params(
        ("tenant" = Option<String>, Query, description = "The tenant; by default the caller's own, or for operators the one that each event names"),
        ("simulateFailure" = Option<bool>, Query, description = "Simulate a failure of the store for this event; only in development mode"),
        ("Idempotency-Key" = Option<String>, Header, description = "A retry with the same key and body gets the answer to the first attempt", min_length = 1, max_length = 255)
    ),
    request_body(content = serde_json::Value, description = "One JSON object"),
    responses(
        (status = 202, description = "The event is durable", body = Registered),
        (status = 422, description = "The event cannot be normalised. It is kept for audit", body = Problem, content_type = "application/problem+json")
    )
)]
pub(super) async fn register(
    State(app): State<AppState>,
    mounted: Mounted,
    uri: Uri,
    Upload(request): Upload,
) -> Response {
    let submission = match Submission::check(&mounted, &uri).await {
        Ok(submission) => submission,
        Err(problem) => return problem.into_response(),
    };
    let tenant = submission.scope.tenant.clone();
    once_per_key(&app, tenant.as_str(), uri, request, |_, request| register_one(mounted, submission, request))
        .await
}

async fn register_one(
    mounted: Mounted,
    Submission { scope, sender, simulate_failure }: Submission,
    request: WriteRequest,
) -> Result<(StatusCode, Json<Registered>), Problem> {
    let ingest = pipeline(&mounted)?;
    let rules = &ingest.rules().await?;
    let body = text_of_events(&request, rules)?;
    let events = parse(&body, 1, rules)?;
    let events: Vec<&RawValue> = events.iter().map(Cow::as_ref).collect();
    let options = Options { sender, simulate_failure, wait: false, delivery: delivery(&request, rules) };
    let Some(one) = ingest.submit(&events, options).await.map_err(|error| scope.shown(error))?.pop() else {
        return Err(no_events());
    };
    let Submitted { id, rejection, outcome } = one;
    let (status, topic, partition, offset) = match (outcome, rejection) {
        (Outcome::Unwritten(error), _) => return Err(error.into()),
        (_, Some(rejection)) => {
            return Err(Problem::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                "event-rejected",
                rejection.to_string(),
            )
            .hint("the event is kept for audit: GET /api/events?status=rejected")
            .with("id", id.to_string()));
        }
        (Outcome::Accepted(delivery), None) => {
            ("accepted", delivery.topic.to_string(), delivery.partition, delivery.offset)
        }
        (Outcome::Settled { event, .. }, None) => {
            (event.status.name(), event.topic, event.partition, Some(event.offset))
        }
    };
    let position = scope.is_operator.then_some(Position { topic, partition, offset });
    Ok((StatusCode::ACCEPTED, Json(Registered { id: id.to_string(), status, position })))
}

/// The parameters of a request that sends events.
struct Submission {
    scope: Scope,
    sender: Sender,
    simulate_failure: bool,
}

impl Submission {
    /// Checks the caller's right. That must happen before it gets the answer to an earlier request.
    async fn check(mounted: &Mounted, uri: &Uri) -> Result<Submission, Problem> {
        let ingest = pipeline(mounted)?;
        let parameters = Parameters::parse(uri, &["simulateFailure", "tenant", "sheet"])?;
        let requested = parameters.text("tenant")?;
        let scope = scope(ingest, AclOperation::Write, requested.as_deref()).await?;
        let may_name_tenant = scope.is_operator && requested.is_none();
        let sender = Sender { tenant: scope.tenant.clone(), may_name_tenant };
        Ok(Submission { scope, sender, simulate_failure: simulate_failure(ingest, &parameters)? })
    }
}

fn simulate_failure(ingest: &Ingest, parameters: &Parameters) -> Result<bool, Problem> {
    let asked = parameters.flag("simulateFailure")?;
    if asked && !ingest.config.development {
        return Err(Problem::new(
            StatusCode::FORBIDDEN,
            "development-only",
            "simulateFailure is allowed only in development mode",
        )
        .hint("start the gateway with --ingest-development true"));
    }
    Ok(asked)
}

fn no_events() -> Problem {
    Problem::invalid("the body contains no event")
        .hint("send one JSON object, an array of them, JSON Lines, or CSV with a header")
}

/// Splits a body into events: one object, the elements of an array, JSON Lines, or the rows of a CSV table.
/// JSON keeps its original text.
fn parse<'a>(body: &'a [u8], most: usize, rules: &Rules) -> Result<Vec<Cow<'a, RawValue>>, Problem> {
    let text = std::str::from_utf8(body)
        .map_err(|error| Problem::invalid(format!("the body is not UTF-8: {error}")))?;
    let malformed = |error: serde_json::Error| {
        Problem::invalid(format!("the body is not well-formed JSON: {error}")).hint("nothing was ingested")
    };
    // White space at the beginning of a table may be an empty name of its first column.
    let (table, text) = (text, text.trim());
    let events: Vec<Cow<'a, RawValue>> = match text.as_bytes().first() {
        None => return Err(no_events()),
        Some(b'[') => {
            let mut array = serde_json::Deserializer::from_str(text);
            let events = FirstEvents(most + 1).deserialize(&mut array).map_err(malformed)?;
            array.end().map_err(malformed)?;
            events
        }
        Some(b'{') => {
            let lines = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
            lines
                .take(most + 1)
                .map(|event| event.map(Cow::Borrowed))
                .collect::<Result<_, _>>()
                .map_err(malformed)?
        }
        // JSON that is not an object is passed on, and will be rejected and kept for audit.
        Some(_) => match serde_json::from_str::<&RawValue>(text) {
            Ok(value) => vec![Cow::Borrowed(value)],
            Err(_) => rows(table, most, rules)?,
        },
    };
    let events = match rules.version() {
        RulesVersion::V1 => events,
        _ => without_exports(events, most)?,
    };
    match events.len() {
        0 => Err(no_events()),
        count if count > most => Err(Problem::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "too-many-events",
            format!("the request has more than {most} events"),
        )
        .hint("send them in several requests")),
        _ => Ok(events),
    }
}

/// Replaces exports of OpenTelemetry by the events in them, up to one more than allowed.
fn without_exports(events: Vec<Cow<'_, RawValue>>, most: usize) -> Result<Vec<Cow<'_, RawValue>>, Problem> {
    let (mut all, mut room) = (Vec::with_capacity(events.len()), otlp::MAX_SPLIT_BYTES);
    for event in events {
        if all.len() > most {
            break;
        }
        match otlp::split(event.get(), most + 1 - all.len(), &mut room).map_err(Problem::invalid)? {
            Some(logs) => all.extend(logs.into_iter().map(Cow::Owned)),
            None => all.push(event),
        }
    }
    Ok(all)
}

/// A deserializer for an array of events that keeps only so many of them, and checks the syntax of the others.
struct FirstEvents(usize);

impl<'de> DeserializeSeed<'de> for FirstEvents {
    type Value = Vec<Cow<'de, RawValue>>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for FirstEvents {
    type Value = Vec<Cow<'de, RawValue>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of events")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
        let mut events = Vec::new();
        while events.len() < self.0
            && let Some(event) = sequence.next_element::<&RawValue>()?
        {
            events.push(Cow::Borrowed(event));
        }
        while sequence.next_element::<IgnoredAny>()?.is_some() {}
        Ok(events)
    }
}

/// Converts the rows of a CSV table, up to one more than allowed.
fn rows<'a>(text: &str, most: usize, rules: &Rules) -> Result<Vec<Cow<'a, RawValue>>, Problem> {
    let wrong = |why: String| Problem::invalid(format!("the body: {why}")).hint("nothing was ingested");
    let open = |decimals| {
        let found = Rows::open(text.as_bytes(), |name| rules.knows_field(name)).map_err(wrong)?;
        let is_amount = |name: &str| rules.is_amount(name);
        Ok::<_, Problem>(found.bounded(text.len()).with_amounts(is_amount, decimals))
    };
    let mut rows = open(match rules.has_decimal_comma() {
        true => Decimals::Configured,
        // Later rows may show how the amounts of the first ones are written.
        false => Decimals::Known(open(Decimals::Known(None))?.decimal_sign().map_err(wrong)?),
    })?;
    let mut events = Vec::new();
    while events.len() <= most
        && let Some(event) = rows.next_event().map_err(wrong)?
    {
        events.push(Cow::Owned(RawValue::from_string(event).map_err(|error| wrong(error.to_string()))?));
    }
    Ok(events)
}
