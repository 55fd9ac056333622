//! The routes under `/api/archive`: state, files, their events, and restores. Each is about one tenant.

use super::concurrency::{ConcurrencyLimit, Permit};
use super::parameters::Parameters;
use super::scope::{Scope, scope};
use super::{MountedPipeline, complete_pipeline};
use crate::archive::{Archive, ArchiveError, Format, ListedFile, Period, Restore};
use crate::normalise::format_time;
use crate::pipeline::Ingest;
use axum::Json;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Serialize;
use std::ops::Range;
use std::time::Duration;
use strandline_client::AclOperation::{self, Read, Write};
use strandline_gateway::http::extract::{ReadRequest, WriteRequest};
use strandline_gateway::http::problem::Problem;
use utoipa::ToSchema;

/// Maximum number of files in a response.
const MAX_LIMIT: u32 = 200;
/// Number of downloads that the process holds in memory.
const MAX_DOWNLOADS: usize = 4;
/// Time for which a download waits for a permit.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Deadline for reading the ledger and the files for one request.
const TIMEOUT: Duration = Duration::from_secs(25);
/// The text that a tenant sees in place of an error, which may have offsets and the names of other tenants.
const HIDDEN: &str = "the archive has a problem; an operator sees it in GET /api/archive";

/// Retention and restores of a tenant, and the state of the archive on this gateway.
#[derive(Serialize, ToSchema)]
#[schema(as = ArchiveStatus)]
#[serde(rename_all = "camelCase")]
pub(super) struct StatusAnswer {
    /// `ok`; `off` if this gateway has no archive; `failing`.
    #[schema(value_type = String)]
    state: &'static str,
    tenant: String,
    /// Time for which the stores keep the tenant's details, such as `90d`, or `forever`.
    retention: String,
    /// Why nothing, or not everything, is dropped.
    reasons: Vec<String>,
    restores: Vec<RestoreDocument>,
    /// The whole archive; only for operators.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    archive: Option<Whole>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = ArchiveTotals)]
struct Whole {
    #[schema(required = true)]
    location: Option<String>,
    #[schema(value_type = Option<String>, required = true)]
    format: Option<Format>,
    files: usize,
    records: u64,
    bytes: u64,
}

/// A request to bring events back.
#[derive(Serialize, ToSchema)]
#[schema(as = ArchiveRestore)]
#[serde(rename_all = "camelCase")]
pub(super) struct RestoreDocument {
    id: String,
    /// `restored` once this gateway lists the events; `pending` before; `requested` if it has no archive.
    #[schema(value_type = String)]
    state: &'static str,
    /// Number of archived events in the period, once they are restored.
    #[schema(required = true)]
    events: Option<u64>,
    #[schema(required = true)]
    start_date: Option<String>,
    #[schema(required = true)]
    end_date: Option<String>,
    kept_until: String,
}

impl RestoreDocument {
    fn new(restore: Restore, archive: &Archive) -> Self {
        let events = archive.report.borrow().restored.get(&restore.id).copied();
        RestoreDocument {
            state: match (events, archive.location_and_format()) {
                (Some(_), _) => "restored",
                (None, Some(_)) => "pending",
                (None, None) => "requested",
            },
            events,
            start_date: restore.from_ms.map(format_time),
            end_date: restore.to_ms.map(|ms| format_time(ms.saturating_sub(1))),
            kept_until: format_time(restore.until_ms),
            id: restore.id,
        }
    }
}

/// Show the retention of events and the state of the archive
#[utoipa::path(
    get,
    path = "/api/archive",
    operation_id = "show_archive",
    tag = "ingest",
    params(("tenant" = Option<String>, Query, description = "For operators: the tenant")),
    responses((status = 200, description = "Retention, restores and problems", body = StatusAnswer))
)]
pub(super) async fn status(
    mounted: MountedPipeline,
    uri: Uri,
    _: ReadRequest,
) -> Result<Json<StatusAnswer>, Problem> {
    let (ingest, _, scope) = begin(&mounted, &uri, Read, &["tenant"]).await?;
    let archive = &ingest.archive;
    let retention = ingest.in_force().await?.document.retention.of(&scope.tenant);
    let mut restores = within(&scope, archive.restores()).await?;
    restores.retain(|restore| restore.tenant == scope.tenant);
    let (problems, notes) = {
        let report = archive.report.borrow();
        (report.problems.clone(), report.notes.clone())
    };
    let storage = archive.location_and_format();
    let state = match (storage, problems.is_empty()) {
        (None, _) => "off",
        (Some(_), true) => "ok",
        (Some(_), false) => "failing",
    };
    let reasons = match state {
        "off" => vec!["this gateway has no archive ([ingest.archive]), so it drops nothing".to_owned()],
        _ if scope.is_operator => [problems, notes].concat(),
        "failing" => vec![HIDDEN.to_owned()],
        _ => Vec::new(),
    };
    let size = archive.size();
    Ok(Json(StatusAnswer {
        state,
        tenant: scope.tenant.to_string(),
        retention: retention.to_string(),
        reasons,
        restores: restores.into_iter().map(|restore| RestoreDocument::new(restore, archive)).collect(),
        archive: scope.is_operator.then(|| Whole {
            location: storage.map(|(location, _)| location.to_owned()),
            format: storage.map(|(_, format)| format),
            files: size.files,
            records: size.records,
            bytes: size.bytes,
        }),
    }))
}

/// Archived files of a tenant, the last archived first.
#[derive(Serialize, ToSchema)]
#[schema(as = ArchivedFiles)]
pub(super) struct FilesAnswer {
    files: Vec<FileDocument>,
    /// The value of `after` for the next page; `null` on the last.
    #[schema(required = true)]
    next: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = ArchivedFile)]
#[serde(rename_all = "camelCase")]
struct FileDocument {
    id: String,
    archived_at: String,
    /// Earliest and latest time of an event.
    first_event: String,
    last_event: String,
    /// Number of rows, with duplicates.
    records: usize,
    bytes: u64,
    #[schema(value_type = String)]
    format: Format,
    /// Path in the archive; only for operators.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    path: Option<String>,
}

/// List the archived files of a tenant
#[utoipa::path(
    get,
    path = "/api/archive/files",
    operation_id = "list_archived_files",
    tag = "ingest",
    params(
        ("tenant" = Option<String>, Query, description = "For operators: the tenant"),
        ("startDate" = Option<String>, Query, description = "Only files with events from this time on"),
        ("endDate" = Option<String>, Query, description = "Only files with events up to this time, inclusive"),
        ("after" = Option<String>, Query, description = "`next` of the page before"),
        ("limit" = Option<u32>, Query, description = "Maximum number of files; 50 by default", maximum = 200),
    ),
    responses((status = 200, description = "Files", body = FilesAnswer))
)]
pub(super) async fn files(
    mounted: MountedPipeline,
    uri: Uri,
    _: ReadRequest,
) -> Result<Json<FilesAnswer>, Problem> {
    let known = ["tenant", "startDate", "endDate", "after", "limit"];
    let (ingest, parameters, scope) = begin(&mounted, &uri, Read, &known).await?;
    let range = range(ingest, &parameters).await?;
    let after = parameters.text("after")?;
    let limit = match parameters.number("limit", 50, MAX_LIMIT)? {
        0 => return Err(Problem::invalid("limit must be at least 1")),
        limit => limit as usize,
    };
    let page = within(&scope, ingest.archive.list(&scope.tenant, &range, after.as_deref(), limit)).await?;
    let document = |ListedFile { id, chunk, entry }| FileDocument {
        id,
        archived_at: format_time(chunk.archived_ms),
        first_event: format_time(entry.times.first_ms),
        last_event: format_time(entry.times.last_ms),
        records: entry.records,
        bytes: entry.bytes,
        format: entry.format,
        path: scope.is_operator.then_some(entry.path),
    };
    Ok(Json(FilesAnswer { files: page.files.into_iter().map(document).collect(), next: page.next }))
}

/// A body that counts as a download until it is sent.
struct Download {
    lines: Bytes,
    _permit: Permit,
}

impl AsRef<[u8]> for Download {
    fn as_ref(&self) -> &[u8] {
        &self.lines
    }
}

/// Download the events of an archived file, with their originals
///
/// A gateway serves 4 downloads at once, and 2 of them for the users of one tenant.
#[utoipa::path(
    get,
    path = "/api/archive/events",
    operation_id = "download_archived_events",
    tag = "ingest",
    params(
        ("file" = String, Query, description = "`id` of the file"),
        ("tenant" = Option<String>, Query, description = "For operators: the tenant"),
        ("startDate" = Option<String>, Query, description = "Start of the period: a date or a time, inclusive"),
        ("endDate" = Option<String>, Query, description = "End of the period: a date or a time, inclusive"),
    ),
    responses((status = 200, description = "One event a line", content_type = "application/x-ndjson"))
)]
pub(super) async fn events(mounted: MountedPipeline, uri: Uri, _: ReadRequest) -> Result<Response, Problem> {
    static DOWNLOADS: ConcurrencyLimit = ConcurrencyLimit::new(MAX_DOWNLOADS);
    let (ingest, parameters, scope) =
        begin(&mounted, &uri, Read, &["file", "tenant", "startDate", "endDate"]).await?;
    let id = parameters.text("file")?.filter(|id| id.bytes().all(|b| b.is_ascii_hexdigit()));
    let id = id.ok_or_else(|| Problem::invalid("file must be an id from GET /api/archive/files"))?;
    let permit = tokio::time::timeout(PERMIT_TIMEOUT, DOWNLOADS.acquire(&scope)).await.map_err(|_| {
        unavailable(format!(
            "a gateway serves {MAX_DOWNLOADS} downloads at once, and half as many of one tenant"
        ))
    })?;
    let lines =
        within(&scope, ingest.archive.events(&scope.tenant, &id, range(ingest, &parameters).await?)).await?;
    let headers = [
        (CONTENT_TYPE, "application/x-ndjson".to_owned()),
        (CONTENT_DISPOSITION, format!("attachment; filename=\"events-{id}.jsonl\"")),
    ];
    Ok((headers, Bytes::from_owner(Download { lines, _permit: permit })).into_response())
}

/// Bring archived events back into the lists of all gateways
///
/// They are not counted again. Without dates, all events of the tenant are restored.
///
/// The restore also applies to gateways that start later. A tenant may have 100 restores that are still in force or
/// less than a day old.
#[utoipa::path(
    post,
    path = "/api/archive/restores",
    operation_id = "restore_archived_events",
    tag = "ingest",
    params(
        ("tenant" = Option<String>, Query, description = "For operators: the tenant"),
        ("startDate" = Option<String>, Query, description = "Start of the period: a date or a time, inclusive"),
        ("endDate" = Option<String>, Query, description = "End of the period: a date or a time, inclusive"),
        ("keep" = Option<String>, Query, description = "Time for which they stay; `7d` by default, at most `365d`"),
    ),
    responses(
        (status = 200, description = "This gateway lists the events; the others follow", body = RestoreDocument),
        (status = 202, description = "The request is durable, and the gateways follow", body = RestoreDocument),
    )
)]
pub(super) async fn restore(
    mounted: MountedPipeline,
    uri: Uri,
    request: WriteRequest,
) -> Result<(StatusCode, Json<RestoreDocument>), Problem> {
    let (ingest, parameters, scope) =
        begin(&mounted, &uri, Write, &["tenant", "startDate", "endDate", "keep"]).await?;
    // A period in the body would be ignored, and everything restored.
    if !matches!(request.body.trim_ascii(), b"" | b"{}") {
        return Err(
            Problem::invalid("the request has a body").hint("give startDate, endDate and keep in the URL")
        );
    }
    let keep = parameters.text("keep")?.map(|text| text.parse::<Period>()).transpose();
    let keep = keep.map_err(|why| Problem::invalid(format!("keep: {why}")))?.unwrap_or(Archive::DEFAULT_KEEP);
    let archive = &ingest.archive;
    let restore =
        within(&scope, archive.restore(scope.tenant.clone(), parameters.range(ingest).await?, keep)).await?;
    if archive.location_and_format().is_some() {
        let mut report = archive.report.subscribe();
        let done = report.wait_for(|report| report.restored.contains_key(&restore.id));
        let _ = tokio::time::timeout(ingest.config.wait(), done).await;
    }
    let document = RestoreDocument::new(restore, archive);
    Ok((if document.events.is_some() { StatusCode::OK } else { StatusCode::ACCEPTED }, Json(document)))
}

async fn begin<'a>(
    mounted: &'a MountedPipeline,
    uri: &Uri,
    operation: AclOperation,
    known: &[&str],
) -> Result<(&'a Ingest, Parameters, Scope), Problem> {
    let ingest = complete_pipeline(mounted)?;
    let parameters = Parameters::parse(uri, known)?;
    let scope = scope(ingest, operation, parameters.text("tenant")?.as_deref()).await?;
    Ok((ingest, parameters, scope))
}

async fn range(ingest: &Ingest, parameters: &Parameters) -> Result<Range<i64>, Problem> {
    let (from_ms, to_ms) = parameters.range(ingest).await?;
    Ok(from_ms.unwrap_or(i64::MIN)..to_ms.unwrap_or(i64::MAX))
}

/// Runs a call to the archive with a deadline, and converts its error.
async fn within<T>(scope: &Scope, call: impl Future<Output = Result<T, ArchiveError>>) -> Result<T, Problem> {
    let late = |_| unavailable(format!("the archive did not respond within {TIMEOUT:?}"));
    tokio::time::timeout(TIMEOUT, call).await.map_err(late)?.map_err(|error| match error {
        ArchiveError::NotFound(why) => Problem::new(StatusCode::NOT_FOUND, "not-archived", why),
        ArchiveError::Refused(why) => Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "restore-refused", why),
        ArchiveError::Cluster(error) => error.into(),
        error if scope.is_operator => unavailable(error.to_string()),
        error => {
            tracing::warn!(%error, "a request for archived events has failed");
            unavailable("the archive cannot be read; the gateway's log says why".into())
        }
    })
}

fn unavailable(detail: String) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "archive-unavailable", detail)
        .retry_after(Duration::from_secs(5))
}
