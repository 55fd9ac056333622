//! `POST /api/events` and `POST /register_event`.

use super::body::{Body, no_events, parse};
use super::parameters::Parameters;
use super::scope::{Scope, scope};
use super::{MountedPipeline, complete_store, pipeline};
use crate::normalise::{
    Amount, ColumnChoice, Review, Rules, RulesVersion, Sender, UnreadColumn, format_time,
};
use crate::otlp;
use crate::pipeline::Ingest;
use crate::record::upload_id;
use crate::store::{Status, StoredEvent};
use crate::submit::{Options, Outcome, SubmittedEvent, WaitBudget};
use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::{AclOperation, Error};
use strandline_gateway::AppState;
use strandline_gateway::extension::{is_readable, offload, once_per_key};
use strandline_gateway::http::extract::{Upload, WriteRequest};
use strandline_gateway::http::logs::{LogsExported, in_any_encoding};
use strandline_gateway::http::problem::Problem;
use utoipa::ToSchema;

/// An event in an answer.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = IngestedEvent)]
#[serde(rename_all = "camelCase")]
pub(super) struct EventDocument {
    id: String,
    /// Absent for the tenant `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    tenant: Option<String>,
    /// `processed`, `rejected` or `failed`.
    #[schema(value_type = String)]
    status: &'static str,
    #[schema(required = true)]
    client_id: Option<String>,
    #[schema(required = true)]
    metric: Option<String>,
    #[schema(value_type = Option<f64>, required = true)]
    amount: Option<Box<RawValue>>,
    timestamp: String,
    received_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    attempts: Option<u32>,
    /// The event as it was sent, unless it was processed. It is JSON, or text if common parsers would reject
    /// the JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>, nullable = false)]
    original: Option<Box<RawValue>>,
    /// True if the event was rejected, and has been resubmitted since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) resubmitted: bool,
    /// Topic of the event's first record, or of the redrive that counted it. Only operators get the position.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    topic: Option<String>,
    /// Partition of that record. An event that was counted by a redrive has the redrive's position.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    partition: Option<i32>,
    /// Offset of that record. An event that was counted by a redrive has the redrive's position.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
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
    #[schema(required = true)]
    is_duplicate: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    reason: Option<String>,
    /// The stored event. For a duplicate, this is the first one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    event: Option<EventDocument>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    may_have_happened: Option<bool>,
}

/// The outcomes of the events of a request, in their order.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = IngestAnswer)]
#[serde(rename_all = "camelCase")]
pub(super) struct Answer {
    success: bool,
    processed: usize,
    /// Number of events that existed already. They count once.
    duplicates: usize,
    failed: usize,
    #[serde(skip_serializing_if = "is_zero")]
    pending: usize,
    /// Doubts about how accepted events were read, each with the first event that raised it. A hint is given if
    /// another field may be the amount or the time, if one of them is blank, or if `"1.200"` may have a thousands
    /// separator. It is also given if the zone, the time of day or `PM` is in a field that is not read, if the event
    /// contains a list of events, or if different events have one identity. For a table, it also reports that no
    /// column is the time, that the last row is the sum of the others, or that rows may count twice. Of the events that
    /// have the same fields, filled in the same way, the first 20 are examined.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    hint: Option<String>,
    results: Vec<ResultDocument>,
    /// True if nothing was written. The other members say what would happen.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
    /// Id of the upload, with which `DELETE /api/events` takes its events back.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    upload: Option<String>,
    /// For a table: the columns of `client`, `metric`, `amount`, `time` and `timeOfDay`; `null` for a default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>, nullable = false)]
    columns: Option<BTreeMap<&'static str, Option<String>>>,
    /// For a table: the columns that are not read. Check that none of them has a sign, a currency or a quantity.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unread_columns: Vec<UnreadColumn>,
    /// For an upload or a dry run: the sum that its events count as. Each event is in it once, even if the request
    /// repeats it or an earlier request has brought it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<f64>, nullable = false)]
    sum: Option<Amount>,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

fn document(index: usize, submitted: SubmittedEvent, scope: &Scope) -> ResultDocument {
    let SubmittedEvent { id, rejection, outcome, .. } = submitted;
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
            let is_duplicate = Some(duplicate);
            let reason = event.reason.clone();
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
/// The body may be compressed with gzip. Returns the outcome of each event. After 5xx, `may_have_happened` says
/// whether some events may have been written, and `results` shows which. A body that cannot be read gets 400 with the
/// line number, and one that exceeds `http.max.body.bytes` or `max_events` gets 413. In both cases nothing is
/// written.
///
/// An object that only wraps an array of events is rejected. If it has its own id, client, metric, amount or time, it
/// counts as one event and gets a `hint`. A whole number in `count` or `total` is no amount of its own if it is not
/// the sum of the items, and either equals their number or stands beside items that name clients.
#[utoipa::path(
    post,
    path = "/api/events",
    tag = "ingest",
    params(
        ("tenant" = Option<String>, Query, description = "The tenant; by default the caller's own, or for operators the one that each event names"),
        ("sheet" = Option<String>, Query, description = "Name of the sheet, if the body is a workbook with several"),
        ("clientColumn" = Option<String>, Query, description = "The column of a table that has the client, or `none`"),
        ("metricColumn" = Option<String>, Query, description = "The column of a table that has the metric, or `none`"),
        ("amountColumn" = Option<String>, Query,
            description = "The column of a table that has the amount, or `none` for the default amount. Blank cells of a named \
                column get the default"),
        ("timeColumn" = Option<String>, Query, description = "The column of a table that has the time, or `none`"),
        ("noTotals" = Option<bool>, Query, description = "Every row of the table is an event, even one that looks like a total"),
        ("dryRun" = Option<bool>, Query,
            description = "Show the outcome, write nothing, and check no quota"),
        ("upload" = Option<bool>, Query, description = "Make JSON an upload that can be taken back; a table always is one"),
        ("simulateFailure" = Option<bool>, Query, description = "Simulate a failure of the store for these events; only in development mode"),
        ("Idempotency-Key" = Option<String>, Header, description = "A retry with the same key and body gets the response to the first attempt", min_length = 1, max_length = 255)
    ),
    request_body(content((serde_json::Value = "application/json"), (String = "application/x-ndjson"), (String = "text/csv"), (Vec<u8> = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"), (Vec<u8> = "application/gzip")), description = "One JSON object, an array of them, JSON Lines, CSV with a header, or a workbook"),
    responses(
        (status = 200, description = "The outcome of each event", body = Answer),
        (status = 202, description = "All events are durable; some are still being processed", body = Answer)
    )
)]
pub(super) async fn post(
    State(app): State<AppState>,
    mounted: MountedPipeline,
    uri: Uri,
    Upload(request): Upload,
) -> Response {
    let submission = match Submission::check(&app, &mounted, &uri).await {
        Ok(submission) => submission,
        Err(problem) => return problem.into_response(),
    };
    if submission.dry_run {
        // Its key stays free for the real request.
        return ingest_and_wait(app.clone(), mounted, submission, request).await.into_response();
    }
    let owner = submission.scope.owner_of_keys();
    once_per_key(&app, &owner, uri, request, |_, request| {
        ingest_and_wait(app.clone(), mounted, submission, request)
    })
    .await
}

/// More events than this are processed off the workers, even if their body is small.
const QUICK_BYTES: usize = 1 << 20;
const QUICK_EVENTS: usize = 1_000;
/// So is a larger table, whose events may have a hundred times its size.
const QUICK_TABLE_BYTES: usize = 16 << 10;

async fn ingest_and_wait(
    app: AppState,
    mounted: MountedPipeline,
    submission: Submission,
    request: WriteRequest,
) -> Result<(StatusCode, Json<Answer>), Problem> {
    let is_large = request.is_large();
    let work = Box::pin(carry_out(app, mounted, submission, request));
    if is_large { offload::run(work).await } else { offload::on_demand(work).await }
}

async fn carry_out(
    app: AppState,
    mounted: MountedPipeline,
    Submission { mut scope, sender, simulate_failure, choice, dry_run, is_upload, mut budget }: Submission,
    mut request: WriteRequest,
) -> Result<(StatusCode, Json<Answer>), Problem> {
    let ingest = pipeline(&mounted)?;
    let rules = &budget.wait(ingest.rules()).await??;
    let body = text_of_events(&request, rules)?;
    if body.len() > QUICK_TABLE_BYTES && !matches!(body.trim_ascii_start(), [b'{' | b'[', ..]) {
        offload::begin().await;
    }
    // Each log record of an export repeats its resource, and each row of a table its header.
    let most = app.config.max_inflight_bytes.max(8 * body.len() + (1 << 20));
    let Body { events, columns, unread_columns, mut warnings } =
        parse(&body, ingest.config.max_events, Some(most), rules, &choice)?;
    let events: Vec<&RawValue> = events.iter().map(Cow::as_ref).collect();
    let bytes: usize = events.iter().map(|event| event.get().len()).sum();
    if bytes > most {
        let detail = format!("the events of the request have {bytes} bytes, and this gateway takes {most}");
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body-too-large", detail)
            .hint("nothing was ingested; send smaller batches, or raise http.max.inflight.bytes"));
    }
    app.count_expansion(&mut request, bytes)?;
    if bytes > QUICK_BYTES || events.len() > QUICK_EVENTS {
        offload::begin().await;
    }
    let upload = (!dry_run && (is_upload || columns.is_some())).then(|| upload_id(&ingest.client));
    let options = Options {
        budget,
        sender,
        simulate_failure,
        wait: true,
        delivery: delivery(&request, rules),
        upload: upload.clone(),
        is_table: columns.is_some(),
    };
    let submitted = if dry_run {
        // The events have no positions to show.
        scope.is_operator = false;
        ingest
            .try_out(&events, &options, complete_store(ingest, Some(&scope.tenant)).await?.as_deref())
            .await?
    } else {
        ingest.submit(&events, options).await?
    };
    let mut review = Review::new(rules, rules.in_force.rules_of(RulesVersion::LATEST));
    for (index, (event, one)) in (0..).zip(events.iter().zip(&submitted)) {
        review.add(index, event.get(), one.found.as_ref());
    }
    warnings.extend(review.hints(columns.is_some()));
    warnings.extend(double_count_hint(ingest.rows_stored_otherwise(rules, &events, &submitted).await));
    let hint = (!warnings.is_empty()).then(|| warnings.join("; "));
    let sum = (dry_run || upload.is_some()).then(|| counted_sum(&submitted));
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
    let processed = count(&["processed"]);
    let pending = count(&["accepted"]);
    let duplicates = results.iter().filter(|result| result.is_duplicate == Some(true)).count();
    let failed = results.len() - processed - pending;
    let status = if pending == 0 { StatusCode::OK } else { StatusCode::ACCEPTED };
    Ok((
        status,
        Json(Answer {
            success: failed == 0,
            processed,
            duplicates,
            failed,
            pending,
            hint,
            results,
            dry_run,
            upload,
            columns,
            unread_columns,
            sum,
        }),
    ))
}

/// The sum of the accepted events, with each identity once.
fn counted_sum(submitted: &[SubmittedEvent]) -> Amount {
    let mut counted = BTreeSet::new();
    let mut sum = Amount::zero();
    for one in submitted {
        if let Some(found) = &one.found
            && counted.insert(one.id)
        {
            sum.add(&found.event.amount);
        }
    }
    sum
}

/// The hint for the result of [`Ingest::rows_stored_otherwise`].
fn double_count_hint(rows: Option<usize>) -> Option<String> {
    let earlier = "sent as JSON or before version 4 of the rules";
    match rows {
        Some(0) => None,
        Some(count) => Some(format!(
            "{count} rows have the client, metric, amount and time of an event that was {earlier}; if they are the \
             same events, they count twice, so delete one of the uploads (DELETE /api/events?upload=ID)"
        )),
        None => Some(format!("the store could not compare the rows with events that were {earlier}")),
    }
}

/// Ingest logs of OpenTelemetry
///
/// OTLP/HTTP with Protobuf or JSON. The events are those that `POST /api/events` makes of the export in JSON. Give
/// the exporter the address without `/v1/logs`.
///
/// If log records were rejected, the response contains `partialSuccess`. It has no hints. An export in Protobuf gets
/// a response in Protobuf.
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
    mounted: MountedPipeline,
    uri: Uri,
    Upload(request): Upload,
) -> Response {
    in_any_encoding(&app, request, |request| ingest_logs(app.clone(), mounted, uri, request)).await
}

async fn ingest_logs(
    app: AppState,
    mounted: MountedPipeline,
    uri: Uri,
    request: WriteRequest,
) -> Result<Json<LogsExported>, Problem> {
    let submission = Submission::check(&app, &mounted, &uri).await?;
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
    let (_, Json(response)) = ingest_and_wait(app.clone(), mounted, submission, request).await?;
    let rejected = response.results.into_iter().filter(|result| result.status == Status::Rejected.name());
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
    #[schema(required = true)]
    offset: Option<i64>,
}

/// Ingest one event without waiting until it is processed
///
/// The response has no hints.
#[utoipa::path(
    post,
    path = "/register_event",
    tag = "ingest",
    params(
        ("tenant" = Option<String>, Query, description = "The tenant; by default the caller's own, or for operators the one that each event names"),
        ("simulateFailure" = Option<bool>, Query, description = "Simulate a failure of the store for this event; only in development mode"),
        ("Idempotency-Key" = Option<String>, Header, description = "A retry with the same key and body gets the response to the first attempt", min_length = 1, max_length = 255)
    ),
    request_body(content = serde_json::Value, description = "One JSON object"),
    responses(
        (status = 202, description = "The event is durable", body = Registered),
        (status = 422, description = "The event cannot be normalised. It is kept for audit", body = Problem, content_type = "application/problem+json")
    )
)]
pub(super) async fn register(
    State(app): State<AppState>,
    mounted: MountedPipeline,
    uri: Uri,
    Upload(request): Upload,
) -> Response {
    let submission = match Submission::check(&app, &mounted, &uri).await {
        Ok(submission) => submission,
        Err(problem) => return problem.into_response(),
    };
    let owner = submission.scope.owner_of_keys();
    once_per_key(&app, &owner, uri, request, |_, request| {
        offload::run_if(request.is_large(), Box::pin(register_one(mounted, submission, request)))
    })
    .await
}

async fn register_one(
    mounted: MountedPipeline,
    Submission { scope, sender, simulate_failure, choice, mut budget, .. }: Submission,
    request: WriteRequest,
) -> Result<(StatusCode, Json<Registered>), Problem> {
    let ingest = pipeline(&mounted)?;
    let rules = &budget.wait(ingest.rules()).await??;
    let body = text_of_events(&request, rules)?;
    let body = parse(&body, 1, None, rules, &choice)?;
    let events: Vec<&RawValue> = body.events.iter().map(Cow::as_ref).collect();
    let options = Options {
        budget,
        sender,
        simulate_failure,
        wait: false,
        upload: None,
        is_table: body.columns.is_some(),
        delivery: delivery(&request, rules),
    };
    let Some(one) = ingest.submit(&events, options).await?.pop() else {
        return Err(no_events());
    };
    let SubmittedEvent { id, rejection, outcome, .. } = one;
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
    choice: ColumnChoice,
    dry_run: bool,
    is_upload: bool,
    budget: WaitBudget,
}

impl Submission {
    /// Checks the caller's permission. That must happen before it gets the response to an earlier request.
    async fn check(app: &AppState, mounted: &MountedPipeline, uri: &Uri) -> Result<Submission, Problem> {
        let ingest = pipeline(mounted)?;
        let columns = ["clientColumn", "metricColumn", "amountColumn", "timeColumn"];
        let mut known = vec!["simulateFailure", "tenant", "sheet"];
        if uri.path() == "/api/events" {
            known.extend(columns.into_iter().chain(["noTotals", "dryRun", "upload"]));
        }
        let parameters = Parameters::parse(uri, &known)?;
        let [client, metric, amount, time] = columns.map(|name| parameters.text(name));
        let requested = parameters.text("tenant")?;
        let mut budget = WaitBudget(app.config.request_timeout);
        let scope = budget.wait(scope(ingest, AclOperation::Write, requested.as_deref())).await??;
        let may_name_tenant = scope.is_operator && requested.is_none();
        let sender = Sender { tenant: scope.tenant.clone(), may_name_tenant };
        Ok(Submission {
            scope,
            sender,
            simulate_failure: simulate_failure(ingest, &parameters)?,
            choice: ColumnChoice {
                names: [client?, metric?, amount?, time?],
                no_totals: parameters.flag("noTotals")?,
            },
            dry_run: parameters.flag("dryRun")?,
            is_upload: parameters.flag("upload")?,
            budget,
        })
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
