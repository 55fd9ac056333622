//! The dead letters of a tenant: `/api/dead-letters`.
//!
//! The list comes from the store, which has an index for it. The other routes need the letters themselves, and find
//! them by reading the dead-letter topic.

use super::concurrency::{ConcurrencyLimit, Permit};
use super::events::{EventDocument, json_or_text};
use super::parameters::Parameters;
use super::queries::page;
use super::scope::{Scope, scope};
use super::{MountedPipeline, complete_pipeline};
use crate::dead_letters::{FoundLetter, Letters, Selection, read_without, redrive};
use crate::normalise::{EventId, format_time};
use crate::pipeline::Ingest;
use crate::record::DeadLetter;
use crate::store::{EventFilter, Status};
use axum::Json;
use axum::http::{StatusCode, Uri};
use serde::Serialize;
use serde_json::value::RawValue;
use std::time::Duration;
use strandline_client::AclOperation::{self, Read, Write};
use strandline_gateway::http::extract::{PathParams, ReadRequest, WriteRequest};
use strandline_gateway::http::problem::Problem;
use utoipa::ToSchema;

/// Maximum number of letters on a page.
const MAX_LIMIT: u32 = 1_000;
/// Time for which a request waits for a permit.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for which a request reads the topic.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Requests of this process that may hold letters in memory at the same time.
static CONCURRENCY: ConcurrencyLimit = ConcurrencyLimit::new(2);

/// Failed events, the newest first.
#[derive(Serialize, ToSchema)]
#[schema(as = DeadLetters)]
pub(super) struct ListAnswer {
    letters: Vec<EventDocument>,
    /// The value of `before` for the next page; absent on the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    next: Option<String>,
}

/// The latest failure of an event.
#[derive(Serialize, ToSchema)]
#[schema(as = DeadLetter)]
#[serde(rename_all = "camelCase")]
pub(super) struct LetterDocument {
    /// Id of the event.
    id: String,
    tenant: String,
    failed_at: String,
    /// The last error of the store.
    reason: String,
    attempts: u32,
    /// Number of redrives before this failure.
    redrives: u32,
    /// Whether the event was redriven after this failure.
    redriven: bool,
    /// Position of the failed record, as `TOPIC-PARTITION@OFFSET`; only for operators.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    origin: Option<String>,
    /// The event as it was sent.
    #[schema(value_type = serde_json::Value)]
    original: Box<RawValue>,
}

/// The result of a redrive.
#[derive(Serialize, ToSchema)]
#[schema(as = Redriven)]
pub(super) struct RedriveAnswer {
    /// Number of events that are in the log again. They are processed shortly.
    redriven: usize,
    /// Whether letters may be left; then repeat the request.
    more: bool,
}

/// List the events that wait for a redrive, newest first
#[utoipa::path(
    get,
    path = "/api/dead-letters",
    operation_id = "list_dead_letters",
    tag = "ingest",
    params(
        ("tenant" = Option<String>, Query, description = "The tenant; by default the caller's own"),
        ("clientId" = Option<String>, Query, description = "Only events of this client"),
        ("before" = Option<String>, Query, description = "Only events after the previous page: its `next`"),
        ("limit" = Option<u32>, Query, description = "Maximum number of events; 100 by default", maximum = 1000),
    ),
    responses((status = 200, description = "Failed events", body = ListAnswer))
)]
pub(super) async fn list(
    mounted: MountedPipeline,
    uri: Uri,
    _: ReadRequest,
) -> Result<Json<ListAnswer>, Problem> {
    let ingest = complete_pipeline(&mounted)?;
    let parameters = Parameters::parse(&uri, &["tenant", "clientId", "before", "limit"])?;
    let scope = scope(ingest, Read, parameters.text("tenant")?.as_deref()).await?;
    let filter = EventFilter {
        client: parameters.text("clientId")?,
        status: Some(Status::Failed),
        limit: parameters.number("limit", 100, MAX_LIMIT)?,
        ..EventFilter::default()
    };
    let (letters, next) = page(ingest, &scope, filter, parameters.text("before")?).await?;
    Ok(Json(ListAnswer { letters, next }))
}

/// Show the latest dead letter of an event
#[utoipa::path(
    get,
    path = "/api/dead-letters/{id}",
    operation_id = "show_dead_letter",
    tag = "ingest",
    params(
        ("id" = String, Path, description = "Id of the event"),
        ("tenant" = Option<String>, Query, description = "The tenant; by default the caller's own"),
    ),
    responses((status = 200, description = "The dead letter", body = LetterDocument))
)]
pub(super) async fn show(
    mounted: MountedPipeline,
    PathParams(id): PathParams<String>,
    uri: Uri,
    _: ReadRequest,
) -> Result<Json<LetterDocument>, Problem> {
    let (scope, letters, _permit) = read(complete_pipeline(&mounted)?, Read, &uri, Some(&id)).await?;
    let FoundLetter { letter, failed_ms, redriven, .. } = latest(&letters, &id)?;
    Ok(Json(LetterDocument {
        id: letter.id.to_string(),
        tenant: letter.tenant.to_string(),
        failed_at: format_time(*failed_ms),
        reason: letter.error.clone(),
        attempts: letter.attempts,
        redrives: letter.redrives,
        redriven: *redriven,
        origin: scope.is_operator.then(|| letter.origin.clone()),
        original: json_or_text(letter.original()),
    }))
}

/// Send a failed event through the pipeline again
///
/// It counts once, however often it is redriven. Only operators can redrive the same failure twice; others get
/// `redriven: 0`.
#[utoipa::path(
    post,
    path = "/api/dead-letters/{id}/redrive",
    operation_id = "redrive_dead_letter",
    tag = "ingest",
    params(
        ("id" = String, Path, description = "Id of the event"),
        ("tenant" = Option<String>, Query, description = "The tenant; by default the caller's own"),
    ),
    responses((status = 200, description = "The event is in the log again", body = RedriveAnswer))
)]
pub(super) async fn redrive_one(
    mounted: MountedPipeline,
    PathParams(id): PathParams<String>,
    uri: Uri,
    _request: WriteRequest,
) -> Result<Json<RedriveAnswer>, Problem> {
    let ingest = complete_pipeline(&mounted)?;
    let (scope, letters, _permit) = read(ingest, Write, &uri, Some(&id)).await?;
    let found = latest(&letters, &id)?;
    // Redrives count for no quota, so repeating one would fill the log of all tenants.
    if found.redriven && !scope.is_operator {
        return Ok(Json(RedriveAnswer { redriven: 0, more: false }));
    }
    redrive(&ingest.client, &[&found.letter]).await?;
    Ok(Json(RedriveAnswer { redriven: 1, more: false }))
}

/// Send the failed events of a tenant through the pipeline again
///
/// One request redrives up to 10,000 events. Each counts once, however often it is redriven.
///
/// A request holds at most 64 MiB of events, and reads `ingest.dlq` from its beginning for at most 10 s. A gateway
/// serves two requests that read this topic at a time, and one for the users of a tenant. A request that exceeds
/// these limits gets 503 `dead-letters-busy`, or a partial response with `more`.
#[utoipa::path(
    post,
    path = "/api/dead-letters/redrive",
    operation_id = "redrive_dead_letters",
    tag = "ingest",
    params(("tenant" = Option<String>, Query, description = "The tenant; by default the caller's own")),
    responses((status = 200, description = "The events are in the log again", body = RedriveAnswer))
)]
pub(super) async fn redrive_all(
    mounted: MountedPipeline,
    uri: Uri,
    _request: WriteRequest,
) -> Result<Json<RedriveAnswer>, Problem> {
    let ingest = complete_pipeline(&mounted)?;
    let (_, letters, _permit) = read(ingest, Write, &uri, None).await?;
    let open = letters.found.values().filter(|found| !found.redriven);
    let open: Vec<&DeadLetter> = open.map(|found| &found.letter).collect();
    redrive(&ingest.client, &open).await.map_err(|error| {
        // Some of the events may be in the log.
        Problem::from(error).may_have_happened(true).hint("repeat the request; each event counts once")
    })?;
    Ok(Json(RedriveAnswer { redriven: open.len(), more: letters.more }))
}

/// Checks the caller's permission, and reads the letters of its tenant: all, or those of one event. The permit must be
/// held as long as the letters.
async fn read(
    ingest: &Ingest,
    operation: AclOperation,
    uri: &Uri,
    id: Option<&str>,
) -> Result<(Scope, Letters, Permit), Problem> {
    let requested = Parameters::parse(uri, &["tenant"])?.text("tenant")?;
    let scope = scope(ingest, operation, requested.as_deref()).await?;
    let invalid = || Problem::invalid("the id of an event has 64 hexadecimal digits");
    let event = id.map(|id| EventId::parse(id).ok_or_else(invalid)).transpose()?;
    let Ok(permit) = tokio::time::timeout(PERMIT_TIMEOUT, CONCURRENCY.acquire(&scope)).await else {
        return Err(busy("other requests are reading the dead letters"));
    };
    let selection = Selection { tenant: Some(scope.tenant.clone()), event };
    let removals = ingest.cluster_rules.removals().await?;
    Ok((scope, read_without(&ingest.client, &removals, selection, READ_TIMEOUT).await?, permit))
}

fn latest<'a>(letters: &'a Letters, id: &str) -> Result<&'a FoundLetter, Problem> {
    if letters.more {
        return Err(busy("the dead letters could not be read to their end in time"));
    }
    letters.found.values().max_by_key(|found| found.letter.redrives).ok_or_else(|| {
        Problem::new(
            StatusCode::NOT_FOUND,
            "no-such-dead-letter",
            format!("the tenant has no dead letter {id}"),
        )
        .hint("GET /api/dead-letters lists them")
    })
}

fn busy(detail: &str) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "dead-letters-busy", detail)
        .hint("try again in a moment, or use `strandline dlq` with a longer --timeout")
        .retry_after(Duration::from_secs(1))
}
