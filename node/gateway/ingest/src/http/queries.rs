//! `GET /api/events` and `GET /api/aggregations`.

use super::events::EventDocument;
use super::parameters::Parameters;
use super::scope::{Scope, scope};
use super::{Mounted, complete_store, of_store, pipeline};
use crate::normalise::{Amount, EventId};
use crate::pipeline::Ingest;
use crate::store::{AggregateQuery, Bucket, EventFilter, Status};
use axum::Json;
use axum::http::Uri;
use serde::Serialize;
use strandline_client::AclOperation::Read;
use strandline_gateway::http::extract::ReadRequest;
use strandline_gateway::http::problem::Problem;
use utoipa::ToSchema;

/// Maximum number of events in an answer.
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
    next: Option<String>,
}

/// List ingested events, newest first
#[utoipa::path(
    get,
    path = "/api/events",
    tag = "ingest",
    params(
        ("tenant" = Option<String>, Query, description = "The tenant; by default the caller's own"),
        ("clientId" = Option<String>, Query, description = "Only events of this client"),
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
    mounted: Mounted,
    uri: Uri,
    _: ReadRequest,
) -> Result<Json<EventsAnswer>, Problem> {
    let known = ["clientId", "status", "startDate", "endDate", "limit", "skip", "before", "tenant"];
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
    let (from_ms, to_ms) = parameters.range()?;
    let filter = EventFilter {
        client: parameters.text("clientId")?,
        status,
        from_ms,
        to_ms,
        limit: parameters.number("limit", 100, MAX_LIMIT)?,
        skip: parameters.number("skip", 0, MAX_SKIP)?,
        ..EventFilter::default()
    };
    let (limit, skip) = (filter.limit, filter.skip);
    let (events, next) = page(ingest, &scope, filter, parameters.text("before")?).await?;
    Ok(Json(EventsAnswer { count: events.len(), events, limit, skip, next }))
}

/// The events of the scope's tenant that follow the cursor `before`, and the cursor of the next page if there is one.
/// A cursor is `TIME_ID` of the last event of a page.
pub(super) async fn page(
    ingest: &Ingest,
    scope: &Scope,
    filter: EventFilter,
    before: Option<String>,
) -> Result<(Vec<EventDocument>, Option<String>), Problem> {
    let parse = |text: &str| {
        let (time_ms, id) = text.split_once('_')?;
        Some((time_ms.parse().ok()?, EventId::parse(id)?))
    };
    let invalid =
        || Problem::invalid("before is not a cursor").hint("use the member `next` of the previous page");
    let before = before.map(|text| parse(&text).ok_or_else(invalid)).transpose()?;
    let limit = filter.limit as usize;
    // One more event shows whether there is another page.
    let filter = EventFilter { tenant: scope.tenant.clone(), before, limit: filter.limit + 1, ..filter };
    let mut found = match complete_store(ingest).await? {
        Some(store) => store.list(filter).await.map_err(of_store)?,
        None => Vec::new(),
    };
    let has_more = found.len() > limit;
    found.truncate(limit);
    let next = found.last().filter(|_| has_more).map(|last| format!("{}_{}", last.time_ms, last.id));
    Ok((found.into_iter().map(|event| EventDocument::new(event, scope)).collect(), next))
}

/// Aggregate of the processed events of one group.
#[derive(Serialize, ToSchema)]
#[schema(as = Aggregation)]
#[serde(rename_all = "camelCase")]
struct Group {
    #[serde(skip_serializing_if = "Option::is_none")]
    client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metric: Option<String>,
    count: u64,
    #[schema(value_type = f64)]
    sum: Amount,
    #[schema(value_type = Option<f64>)]
    mean: Option<Amount>,
    #[schema(value_type = Option<f64>)]
    min: Option<Amount>,
    #[schema(value_type = Option<f64>)]
    max: Option<Amount>,
}

/// Aggregates of processed events.
#[derive(Serialize, ToSchema)]
#[schema(as = Aggregations)]
#[serde(rename_all = "camelCase")]
pub(super) struct SumsAnswer {
    #[schema(value_type = String)]
    group_by: &'static str,
    aggregations: Vec<Group>,
}

/// Aggregate processed events
#[utoipa::path(
    get,
    path = "/api/aggregations",
    tag = "ingest",
    params(
        ("tenant" = Option<String>, Query, description = "The tenant; by default the caller's own"),
        ("clientId" = Option<String>, Query, description = "Only events of this client"),
        ("metric" = Option<String>, Query, description = "Only events with this metric"),
        ("startDate" = Option<String>, Query, description = "Start of the period: a date or a time, inclusive"),
        ("endDate" = Option<String>, Query, description = "End of the period: a date or a time, inclusive"),
        ("groupBy" = Option<String>, Query, description = "`none`, `clientId`, `metric` or `both`"),
    ),
    responses(
        (status = 200, description = "Count, sum, mean, minimum and maximum of each group", body = SumsAnswer)
    )
)]
pub(super) async fn aggregations(
    mounted: Mounted,
    uri: Uri,
    _: ReadRequest,
) -> Result<Json<SumsAnswer>, Problem> {
    let known = ["clientId", "metric", "startDate", "endDate", "groupBy", "tenant"];
    let parameters = Parameters::parse(&uri, &known)?;
    let ingest = pipeline(&mounted)?;
    let scope = scope(ingest, Read, parameters.text("tenant")?.as_deref()).await?;
    let (group_by, by_client, by_metric) = match parameters.text("groupBy")?.as_deref() {
        None | Some("none") => ("none", false, false),
        Some("clientId") => ("clientId", true, false),
        Some("metric") => ("metric", false, true),
        Some("both") => ("both", true, true),
        Some(other) => {
            return Err(Problem::invalid(format!("events cannot be grouped by {other:?}"))
                .hint("groupBy must be none, clientId, metric or both"));
        }
    };
    let (from_ms, to_ms) = parameters.range()?;
    let query = AggregateQuery {
        tenant: scope.tenant,
        client: parameters.text("clientId")?,
        metric: parameters.text("metric")?,
        from_ms,
        to_ms,
        by_client,
        by_metric,
    };
    let mut groups = match complete_store(ingest).await? {
        Some(store) => store.aggregate(query).await.map_err(of_store)?,
        None => Default::default(),
    };
    if !by_client && !by_metric {
        // Without grouping there is always one group, even if it is empty.
        groups.entry((None, None)).or_insert_with(Bucket::default);
    }
    let aggregations = groups
        .into_iter()
        .map(|((client_id, metric), bucket)| Group {
            client_id,
            metric,
            count: bucket.count,
            mean: bucket.sum.mean(bucket.count),
            sum: bucket.sum,
            min: bucket.min,
            max: bucket.max,
        })
        .collect();
    Ok(Json(SumsAnswer { group_by, aggregations }))
}
