//! `GET /api/events`.

use super::events::EventDocument;
use super::parameters::Parameters;
use super::scope::{Scope, scope};
use super::{MountedPipeline, complete_store, of_store, pipeline};
use crate::normalise::EventId;
use crate::pipeline::Ingest;
use crate::store::{EventFilter, Status, StoredEvent};
use axum::Json;
use axum::http::Uri;
use serde::Serialize;
use strandline_client::AclOperation::Read;
use strandline_gateway::http::extract::ReadRequest;
use strandline_gateway::http::problem::Problem;
use utoipa::ToSchema;

/// Maximum number of events in a response.
const MAX_LIMIT: u32 = 1_000;
/// Maximum number of events to skip, because each is read all the same. To go further back, clients use
/// `before`.
const MAX_SKIP: u32 = 100_000;

/// Events, the newest first.
#[derive(Serialize, ToSchema)]
#[schema(as = IngestedEvents)]
pub(super) struct EventsAnswer {
    events: Vec<EventDocument>,
    count: usize,
    limit: u32,
    skip: u32,
    /// The value of `before` for the next page; absent on the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    next: Option<String>,
}

/// List ingested events, newest first
///
/// Rejected events are listed by their time of arrival. Events whose details have expired are not listed.
#[utoipa::path(
    get,
    path = "/api/events",
    tag = "ingest",
    params(
        ("tenant" = Option<String>, Query, description = "The tenant; by default the caller's own"),
        ("clientId" = Option<String>, Query, description = "Only events of this client"),
        ("metric" = Option<String>, Query, description = "Only events with this metric"),
        ("timeZone" = Option<String>, Query, description = "Zone of dates without an offset; by default that of the rules"),
        ("status" = Option<String>, Query, description = "`processed`, `rejected` or `failed`"),
        ("startDate" = Option<String>, Query, description = "Start of the period: a date or a time, inclusive"),
        ("endDate" = Option<String>, Query, description = "End of the period: a date or a time, inclusive"),
        ("limit" = Option<u32>, Query, description = "Maximum number of events; 100 by default", maximum = 1000),
        ("before" = Option<String>, Query, description = "Only events after the previous page: its `next`. Unlike `skip`, it is fast at any depth"),
        ("skip" = Option<u32>, Query, description = "Number of events to skip", maximum = 100_000),
    ),
    responses((status = 200, description = "Events", body = EventsAnswer))
)]
pub(super) async fn events(
    mounted: MountedPipeline,
    uri: Uri,
    _: ReadRequest,
) -> Result<Json<EventsAnswer>, Problem> {
    let known = [
        "clientId",
        "metric",
        "timeZone",
        "status",
        "startDate",
        "endDate",
        "limit",
        "skip",
        "before",
        "tenant",
    ];
    let parameters = Parameters::parse(&uri, &known)?;
    let ingest = pipeline(&mounted)?;
    let scope = scope(ingest, Read, parameters.text("tenant")?.as_deref()).await?;
    let status = match parameters.text("status")? {
        None => None,
        Some(name) => Some(Status::parse(&name).ok_or_else(|| {
            Problem::invalid(format!("unknown status {name:?}"))
                .hint(format!("use one of {}", Status::ALL.map(Status::name).join(", ")))
        })?),
    };
    let (from_ms, to_ms) = parameters.range(ingest).await?;
    let filter = EventFilter {
        client: parameters.text("clientId")?,
        metric: parameters.text("metric")?,
        status,
        from_ms,
        to_ms,
        limit: parameters.number("limit", 100, MAX_LIMIT)?,
        skip: parameters.number("skip", 0, MAX_SKIP)?,
        ..EventFilter::default()
    };
    let limit = filter.limit;
    let skip = filter.skip;
    let (events, next) = page(ingest, &scope, filter, parameters.text("before")?).await?;
    Ok(Json(EventsAnswer { count: events.len(), events, limit, skip, next }))
}

/// The events of the scope's tenant that follow the cursor `before`, and the cursor of the next page if there is one.
pub(super) async fn page(
    ingest: &Ingest,
    scope: &Scope,
    filter: EventFilter,
    before: Option<String>,
) -> Result<(Vec<EventDocument>, Option<String>), Problem> {
    let before = before.as_deref().map(parse_cursor).transpose()?;
    let limit = filter.limit as usize;
    // One more event shows whether there is another page.
    let filter = EventFilter { tenant: scope.tenant.clone(), before, limit: filter.limit + 1, ..filter };
    let mut found = match complete_store(ingest, Some(&scope.tenant)).await? {
        Some(store) => store.list(filter).await.map_err(of_store)?,
        None => Vec::new(),
    };
    let has_more = found.len() > limit;
    found.truncate(limit);
    let next = found.last().filter(|_| has_more).map(cursor_of);
    let rejected = found.iter().filter(|event| event.status == Status::Rejected).map(|event| event.id);
    let resubmitted = ingest.marks.done(&ingest.client, &rejected.collect::<Vec<_>>()).await;
    let document = |event: StoredEvent| {
        let is_resubmitted = resubmitted.contains(&event.id);
        let mut document = EventDocument::new(event, scope);
        document.resubmitted = is_resubmitted;
        document
    };
    Ok((found.into_iter().map(document).collect(), next))
}

/// The cursor of the page that follows this event: `TIME_ID`.
pub(super) fn cursor_of(last: &StoredEvent) -> String {
    format!("{}_{}", last.time_ms, last.id)
}

pub(super) fn parse_cursor(text: &str) -> Result<(i64, EventId), Problem> {
    let parsed =
        text.split_once('_').and_then(|(time_ms, id)| Some((time_ms.parse().ok()?, EventId::parse(id)?)));
    parsed.ok_or_else(|| {
        Problem::invalid("before is not a cursor").hint("use the member `next` of the previous page")
    })
}
