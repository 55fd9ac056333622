//! `GET /api/uploads`, `DELETE /api/events` and `POST /api/tenants/erase`.

use super::concurrency::ConcurrencyLimit;
use super::parameters::Parameters;
use super::scope::scope;
use super::{MountedPipeline, complete_store, of_store, pipeline, unavailable};
use crate::normalise::{Amount, EventId, format_time};
use crate::pipeline::Ingest;
use crate::removal::{Removal, RemovalError};
use crate::store::{EventFilter, Selection, Store, StoreError};
use crate::tenant::Tenant;
use axum::Json;
use axum::http::{StatusCode, Uri};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use strandline_client::AclOperation::{Delete, Read};
use strandline_gateway::extension::Requester;
use strandline_gateway::http::extract::{ReadRequest, WriteRequest};
use strandline_gateway::http::problem::Problem;
use tokio::time::{Instant, timeout};
use utoipa::ToSchema;

/// Most events that one request takes back.
const MAX_EVENTS: u32 = 100_000;
/// Timeout for a permit, and for the store to reach the end of the log.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between looks at a store that is removing events.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The parameters that select events in place of `upload`.
const FILTERS: [&str; 4] = ["clientId", "metric", "startDate", "endDate"];
/// Requests of this process that may hold selected events in memory at the same time.
static CONCURRENCY: ConcurrencyLimit = ConcurrencyLimit::new(2);

/// Uploads, the newest first.
#[derive(Serialize, ToSchema)]
#[schema(as = Uploads)]
pub(super) struct UploadsAnswer {
    uploads: Vec<UploadDocument>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = IngestUpload)]
#[serde(rename_all = "camelCase")]
struct UploadDocument {
    id: String,
    received_at: String,
    /// Number of its events, without duplicates and those that were taken back.
    events: u64,
}

/// The events that a request removes.
#[derive(Serialize, ToSchema)]
#[schema(as = RemovedEvents)]
#[serde(rename_all = "camelCase")]
pub(super) struct Answer {
    tenant: String,
    /// Number of processed, rejected and failed events.
    events: u64,
    /// Sum of the processed events that are taken back, for callers who may read them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<f64>, nullable = false)]
    sum: Option<Amount>,
    dry_run: bool,
    /// Whether more events match; then repeat the request.
    more: bool,
}

/// The tenant to erase.
#[derive(Deserialize, ToSchema)]
#[schema(as = EraseRequest)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Erasure {
    #[schema(value_type = String)]
    tenant: Tenant,
}

/// List the uploads that can be taken back, newest first
#[utoipa::path(
    get,
    path = "/api/uploads",
    operation_id = "list_uploads",
    tag = "ingest",
    params(
        ("tenant" = Option<String>, Query, description = "The tenant; by default the caller's own"),
        ("limit" = Option<u32>, Query, description = "Maximum number of uploads; 100 by default", maximum = 10000),
    ),
    responses((status = 200, description = "Uploads", body = UploadsAnswer))
)]
pub(super) async fn uploads(
    mounted: MountedPipeline,
    uri: Uri,
    _: ReadRequest,
) -> Result<Json<UploadsAnswer>, Problem> {
    let ingest = pipeline(&mounted)?;
    let parameters = Parameters::parse(&uri, &["tenant", "limit"])?;
    let tenant = scope(ingest, Read, parameters.text("tenant")?.as_deref()).await?.tenant;
    let limit = parameters.number("limit", 100, 10_000)?;
    let found = match complete_store(ingest, Some(&tenant)).await? {
        Some(store) => store.uploads(tenant, limit).await.map_err(of_store)?,
        None => Vec::new(),
    };
    let uploads = found.into_iter().map(|upload| UploadDocument {
        id: upload.id,
        received_at: format_time(upload.received_ms),
        events: upload.events,
    });
    Ok(Json(UploadsAnswer { uploads: uploads.collect() }))
}

/// Take back the events of an upload, or those of a client, metric or period
///
/// They leave the lists and aggregates of every gateway. An event that is sent again afterwards counts again.
///
/// An event belongs to the first upload that contained it, even if a later upload contained it too. Taking an upload
/// back also removes its rejected, failed and resubmitted events. The response is 404 `no-such-events` if nothing
/// matches, for example because the upload had only duplicates.
#[utoipa::path(
    delete,
    path = "/api/events",
    operation_id = "take_back_events",
    tag = "ingest",
    params(
        ("tenant" = Option<String>, Query, description = "The tenant; by default the caller's own"),
        ("upload" = Option<String>, Query, description = "The events of this upload; excludes the filters"),
        ("clientId" = Option<String>, Query, description = "Only events of this client"),
        ("metric" = Option<String>, Query, description = "Only events with this metric"),
        ("startDate" = Option<String>, Query, description = "Start of the period: a date or a time, inclusive"),
        ("endDate" = Option<String>, Query, description = "End of the period: a date or a time, inclusive"),
        ("timeZone" = Option<String>, Query, description = "Zone of dates without an offset; by default that of the rules"),
        ("dryRun" = Option<bool>, Query, description = "Only count the events"),
    ),
    responses(
        (status = 200, description = "This gateway no longer has the events; the others follow", body = Answer),
        (status = 202, description = "The request is durable, and the gateways follow", body = Answer),
    )
)]
pub(super) async fn take_back(
    mounted: MountedPipeline,
    uri: Uri,
    request: WriteRequest,
) -> Result<(StatusCode, Json<Answer>), Problem> {
    let ingest = pipeline(&mounted)?;
    let parameters =
        Parameters::filled(&uri, &[&FILTERS[..], &["tenant", "upload", "timeZone", "dryRun"]].concat())?;
    let scope = scope(ingest, Delete, parameters.text("tenant")?.as_deref()).await?;
    let upload = parameters.text("upload")?;
    let dry_run = parameters.flag("dryRun")?;
    let (from_ms, to_ms) = parameters.range(ingest).await?;
    let tenant = &scope.tenant;
    let client = parameters.text("clientId")?;
    let metric = parameters.text("metric")?;
    let is_filtered = client.is_some() || metric.is_some() || from_ms.or(to_ms).is_some();
    if upload.is_some() == is_filtered || !request.body.is_empty() {
        return Err(Problem::invalid(format!(
            "name the events in the URL: by upload, or by {}",
            FILTERS.join(", ")
        )));
    }
    let filter = EventFilter {
        tenant: tenant.clone(),
        client,
        metric,
        from_ms,
        to_ms,
        limit: MAX_EVENTS + 1,
        ..EventFilter::default()
    };
    let permit = timeout(TIMEOUT, CONCURRENCY.acquire(&scope)).await;
    let _permit = permit.map_err(|_| unavailable("other requests are taking events back".into()))?;
    let store = current_store(ingest, tenant).await?;
    let mut found = store.select(Selection { upload, filter }).await.map_err(|error| match error {
        StoreError::Expired { minute_ms } => {
            let detail = format!(
                "events of the minute from {} have expired; nothing was taken back",
                format_time(minute_ms)
            );
            Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "details-expired", detail)
                .hint("restore the period first (POST /api/archive/restores), or name a later startDate")
        }
        error => of_store(error),
    })?;
    if found.is_empty() {
        return Err(no_events(tenant));
    }
    let more = found.len() > MAX_EVENTS as usize;
    found.truncate(MAX_EVENTS as usize);
    // Each minute is then counted again as few times as possible.
    found.sort_unstable_by_key(|event| event.time_ms);
    let mut sum = Amount::zero();
    found.iter().filter_map(|event| event.amount.as_ref()).for_each(|amount| sum.add(amount));
    let sum = scope.may_read().await?.then_some(sum);
    let events: Vec<_> = found.into_iter().map(|event| (event.id, event.time_ms)).collect();
    let status = if dry_run {
        StatusCode::OK
    } else {
        remove(ingest, &*store, tenant, Some(&events), scope.is_operator).await?
    };
    Ok((status, Json(Answer { tenant: tenant.to_string(), events: events.len() as u64, sum, dry_run, more })))
}

/// Erase all events that a tenant has sent so far
///
/// They leave the store of every gateway and the archive. The topics keep their records until these are archived and
/// trimmed.
#[utoipa::path(
    post,
    path = "/api/tenants/erase",
    operation_id = "erase_tenant",
    tag = "ingest",
    params(("dryRun" = Option<bool>, Query, description = "Only count the events")),
    request_body = Erasure,
    responses(
        (status = 200, description = "This gateway no longer has the events; the others follow", body = Answer),
        (status = 202, description = "The request is durable, and the gateways follow", body = Answer),
    )
)]
pub(super) async fn erase(
    mounted: MountedPipeline,
    uri: Uri,
    request: WriteRequest,
) -> Result<(StatusCode, Json<Answer>), Problem> {
    let ingest = pipeline(&mounted)?;
    let dry_run = Parameters::filled(&uri, &["dryRun"])?.flag("dryRun")?;
    let Erasure { tenant } = request.json()?;
    let store = current_store(ingest, &tenant).await?;
    let totals = store.tenant_totals(None).await.map_err(of_store)?.remove(&tenant);
    // The archive may still have events that were taken back.
    let has_taken_back =
        ingest.cluster_rules.known_removals().of(&tenant).last().is_some_and(|last| !last.is_erasure());
    let totals = totals.or(has_taken_back.then(Default::default)).ok_or_else(|| no_events(&tenant))?;
    let events = totals.processed + totals.rejected + totals.failed;
    let status = if dry_run { StatusCode::OK } else { remove(ingest, &*store, &tenant, None, true).await? };
    Ok((status, Json(Answer { tenant: tenant.to_string(), events, sum: None, dry_run, more: false })))
}

fn no_events(tenant: &Tenant) -> Problem {
    Problem::new(StatusCode::NOT_FOUND, "no-such-events", format!("the tenant '{tenant}' has no such events"))
        .hint("they may have been removed already, or were duplicates of earlier events")
}

/// The store, once it has every event that was acknowledged before.
async fn current_store(ingest: &Ingest, tenant: &Tenant) -> Result<Arc<dyn Store>, Problem> {
    if ingest.topics.get().await?.is_some() {
        let late = |_| Err("the store has not reached the end of the log".to_owned());
        timeout(TIMEOUT, ingest.store_at_end()).await.unwrap_or_else(late).map_err(unavailable)?;
    }
    ingest.cluster_rules.newest_removals().await;
    complete_store(ingest, Some(tenant)).await?.ok_or_else(|| no_events(tenant))
}

/// Writes a removal, and waits for the store.
async fn remove(
    ingest: &Ingest,
    store: &dyn Store,
    tenant: &Tenant,
    events: Option<&[(EventId, i64)]>,
    is_operator: bool,
) -> Result<StatusCode, Problem> {
    if ingest.topics.are_copies().await.map_err(unavailable)? {
        return Err(Problem::invalid("the events are copies of another cluster's; remove them there"));
    }
    let topics = ingest.topics.ensure().await?;
    let sources =
        store.offsets().await.map_err(of_store)?.into_keys().map(|source| source.topic_id).collect();
    let author = Requester::current()?.user().unwrap_or("anonymous").to_owned();
    let removal = Removal {
        author,
        tenant: tenant.clone(),
        cut: ingest.cut(&topics, sources).await?,
        ..Removal::default()
    };
    ingest.remove(removal, events, is_operator).await.map_err(|error| match error {
        RemovalError::Rules(error) => Problem::from(error).may_have_happened(true).hint("repeat the request"),
        RemovalError::Limit { .. } => {
            Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "too-many-removals", error.to_string())
        }
    })?;
    Ok(if finished(ingest, store, tenant).await == Ok(true) { StatusCode::OK } else { StatusCode::ACCEPTED })
}

/// Waits for a while until the store has finished the removals of a tenant, and has read the log behind them again.
pub(super) async fn finished(
    ingest: &Ingest,
    store: &dyn Store,
    tenant: &Tenant,
) -> Result<bool, StoreError> {
    let deadline = Instant::now() + ingest.config.wait();
    loop {
        let is_removed = ingest.pending_removals(store, Some(tenant)).await?.is_empty();
        ingest.progress.refresh(store).await?;
        if (is_removed && ingest.progress.missing_records() == 0) || Instant::now() >= deadline {
            return Ok(is_removed);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
