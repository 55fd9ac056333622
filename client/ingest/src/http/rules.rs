//! `/api/rules`: the rules of the cluster, their history, changes and dry runs.

use super::{MountedPipeline, pipeline};
use crate::cluster_rules::{
    ClusterRules, Draft, History, Proposal, RULES, Revision, RulesError, changes, dry_run,
};
use crate::normalise::format_time;
use crate::pipeline::Ingest;
use crate::record::EVENTS;
use axum::Json;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::time::Duration;
use strandline_client::AclOperation;
use strandline_gateway::extension::{Permission, Requester, run_schema_work};
use strandline_gateway::http::extract::{PathParams, QueryParams, ReadRequest, WriteRequest};
use strandline_gateway::http::problem::Problem;
use tokio::sync::Semaphore;
use utoipa::{IntoParams, ToSchema};

/// Default and maximum number of revisions in a response.
const PAGE: usize = 20;
const MAX_PAGE: usize = 100;
/// Number of dry runs at once. Each holds its events in memory.
static DRY_RUNS: Semaphore = Semaphore::const_new(2);
/// Time that a dry run waits for a permit.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A revision without its rules.
#[derive(Serialize, ToSchema)]
#[schema(as = IngestRulesSummary)]
pub(super) struct Summary {
    /// Its number; 0 while the cluster has no rules.
    revision: u64,
    #[schema(required = true)]
    author: Option<String>,
    #[schema(required = true)]
    comment: Option<String>,
    #[schema(required = true)]
    time: Option<String>,
    /// Whether it comes from the file of a gateway.
    imported: bool,
    /// The keys that differ from the revision before.
    changed: Vec<String>,
}

/// A revision with its rules.
#[derive(Serialize, ToSchema)]
#[schema(as = IngestRulesRevision)]
pub(super) struct Answer {
    #[serde(flatten)]
    summary: Summary,
    /// The rules.
    #[schema(value_type = Object)]
    document: ClusterRules,
    /// The same for editing: TOML, or JSON if a schema has a value that TOML lacks.
    text: String,
    /// Why this gateway takes no events, or does not use the rules of its file.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    warning: Option<String>,
}

impl Summary {
    fn new(revision: Option<&Revision>, before: &ClusterRules, document: &ClusterRules) -> Self {
        Summary {
            revision: revision.map_or(0, |revision| revision.number),
            author: revision.map(|revision| revision.author.clone()),
            comment: revision.map(|revision| revision.comment.clone()),
            time: revision.map(|revision| format_time(revision.time_ms)),
            imported: revision.is_some_and(|revision| revision.is_import),
            changed: changes(before, document).into_iter().map(|change| change.key).collect(),
        }
    }
}

impl Answer {
    fn new(revision: Option<&Revision>, before: &ClusterRules, document: ClusterRules) -> Self {
        Answer {
            summary: Summary::new(revision, before, &document),
            text: document.to_text(),
            document,
            warning: None,
        }
    }

    fn of(history: &History, number: u64) -> Self {
        Answer::new(
            history.get(number),
            &history.document(number.saturating_sub(1)),
            history.document(number),
        )
    }
}

/// Show the rules
///
/// The newest revision. While the cluster has none, revision 0 has the rules that this gateway uses.
#[utoipa::path(
    get,
    path = "/api/rules",
    operation_id = "show_ingest_rules",
    tag = "ingest",
    responses((status = 200, description = "The newest revision", body = Answer))
)]
pub(super) async fn current(
    mounted: MountedPipeline,
    _request: ReadRequest,
) -> Result<Json<Answer>, Problem> {
    let follower = &pipeline(&mounted)?.cluster_rules;
    let history = follower.history().await?;
    let before = history.document(history.newest().saturating_sub(1));
    let response = Answer::new(history.get(history.newest()), &before, follower.newest_of(&history));
    let state = follower.state();
    Ok(Json(Answer { warning: state.error.or(state.warning), ..response }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Range {
    /// Lists the revisions before this one.
    before: Option<u64>,
    /// Number of revisions, from 1 to 100; 20 by default.
    limit: Option<usize>,
}

/// Some revisions, newest first.
#[derive(Serialize, ToSchema)]
#[schema(as = IngestRulesHistory)]
pub(super) struct Page {
    revisions: Vec<Summary>,
    /// Whether there are older ones.
    more: bool,
}

/// List the revisions of the rules
#[utoipa::path(
    get,
    path = "/api/rules/history",
    operation_id = "list_ingest_rules",
    tag = "ingest",
    params(Range),
    responses((status = 200, description = "Revisions, newest first", body = Page))
)]
pub(super) async fn history(
    mounted: MountedPipeline,
    QueryParams(range): QueryParams<Range>,
    _request: ReadRequest,
) -> Result<Json<Page>, Problem> {
    let limit = range.limit.unwrap_or(PAGE);
    if !(1..=MAX_PAGE).contains(&limit) {
        return Err(Problem::invalid(format!("limit = {limit} must be from 1 to {MAX_PAGE}")));
    }
    let history = pipeline(&mounted)?.cluster_rules.history().await?;
    let older = history.revisions().iter().rev();
    let older = older.filter(|revision| range.before.is_none_or(|before| revision.number < before));
    let summary =
        |one: &Revision| Summary::new(Some(one), &history.document(one.number - 1), &one.document());
    let chosen: Vec<&Revision> = older.take(limit).collect();
    let revisions: Vec<Summary> =
        run_schema_work(async { chosen.iter().copied().map(summary).collect() }).await;
    Ok(Json(Page { more: revisions.last().is_some_and(|oldest| oldest.revision > 1), revisions }))
}

/// Show a revision of the rules
#[utoipa::path(
    get,
    path = "/api/rules/history/{revision}",
    operation_id = "show_ingest_rules_revision",
    tag = "ingest",
    params(("revision" = u64, Path, description = "Its number; 0 for the defaults")),
    responses((status = 200, description = "The revision", body = Answer))
)]
pub(super) async fn revision(
    mounted: MountedPipeline,
    PathParams(number): PathParams<u64>,
    _request: ReadRequest,
) -> Result<Json<Answer>, Problem> {
    let history = pipeline(&mounted)?.cluster_rules.history().await?;
    if number > history.newest() {
        let detail = format!("the rules have no revision {number}; the newest is {}", history.newest());
        return Err(Problem::new(StatusCode::NOT_FOUND, "unknown-revision", detail));
    }
    Ok(Json(Answer::of(&history, number)))
}

/// New rules, as `document` or as `text`.
#[derive(Deserialize, ToSchema)]
#[schema(as = IngestRulesChange)]
#[serde(deny_unknown_fields)]
pub(super) struct Request {
    /// The revision that the change builds on. A change needs it unless `merge` is set.
    base: Option<u64>,
    /// The reason for the change, in one line of up to 1 024 bytes.
    #[serde(default)]
    comment: String,
    /// Keeps the keys that the new rules lack, as a JSON merge patch does. Otherwise they get their defaults.
    #[serde(default)]
    merge: bool,
    /// The rules as an object.
    #[schema(value_type = Option<Object>)]
    document: Option<Box<RawValue>>,
    /// The rules as TOML or JSON.
    text: Option<String>,
}

impl Request {
    async fn draft(&self) -> Result<Draft, Problem> {
        let text = match (&self.document, &self.text) {
            (Some(document), None) if document.get().starts_with('{') => document.get(),
            (None, Some(text)) => text.as_str(),
            _ => return Err(Problem::invalid("the body needs either document, an object, or text")),
        };
        let draft = run_schema_work(async { Draft::parse(text, self.merge) }).await;
        Ok(draft.map_err(RulesError::Invalid)?)
    }
}

/// Change the rules
///
/// Makes a new revision, unless the rules stay the same. 409 if `base` is not the newest revision.
///
/// Comments in the text are not kept. With `merge`, tables are merged key by key, a list is replaced, and `null` in
/// JSON removes a key (RFC 7396).
#[utoipa::path(
    post,
    path = "/api/rules",
    operation_id = "change_ingest_rules",
    tag = "ingest",
    request_body = Request,
    responses((status = 200, description = "The revision that has the new rules", body = Answer))
)]
pub(super) async fn change(mounted: MountedPipeline, request: WriteRequest) -> Result<Json<Answer>, Problem> {
    let ingest = pipeline(&mounted)?;
    let caller = Requester::current()?;
    // The response has the whole document.
    caller.require(Permission::Topic(AclOperation::Read, RULES)).await?;
    let body: Request = request.json()?;
    if body.base.is_none() && !body.merge {
        return Err(Problem::invalid("the body needs base, so that the change cannot undo another one")
            .hint("take it from revision of GET /api/rules, or set merge to change only some keys"));
    }
    let author = caller.user().unwrap_or("anonymous").to_owned();
    let proposal = Proposal { draft: body.draft().await?, base: body.base, author, comment: body.comment };
    let (history, number) = ingest.cluster_rules.change(&proposal).await?;
    Ok(Json(Answer::of(&history, number)))
}

/// The result of a dry run.
#[derive(Serialize, utoipa::ToSchema)]
#[schema(as = IngestRulesDryRun)]
pub(super) struct Tried {
    /// The revision with which the new rules were compared.
    base: u64,
    #[serde(flatten)]
    report: dry_run::Report,
}

/// Try rules on the newest events
///
/// Compares what the current and the new rules make of the newest 1 000 accepted and 1 000 rejected events, and
/// changes nothing. The caller also needs the right to read `ingest.events`.
///
/// The sample is from all tenants, and has at most 16 MiB of each kind. `partial` means that a topic could not be
/// read within 5 s. A stored record has neither the headers nor the user of its request, so the effect of
/// `id_headers`, of a tenant's `users` and of quotas is not shown. Schemas are not tried on the records of other
/// topics.
#[utoipa::path(
    post,
    path = "/api/rules/dry-run",
    operation_id = "try_ingest_rules",
    tag = "ingest",
    request_body = Request,
    responses((status = 200, description = "The number of events by effect, with examples", body = Tried))
)]
pub(super) async fn try_out(mounted: MountedPipeline, request: WriteRequest) -> Result<Json<Tried>, Problem> {
    let ingest: &Ingest = pipeline(&mounted)?;
    Requester::current()?.require(Permission::Topic(AclOperation::Read, EVENTS)).await?;
    let body: Request = request.json()?;
    let draft = body.draft().await?;
    let history = ingest.cluster_rules.history().await?;
    let newest = history.newest();
    if let Some(base) = body.base.filter(|base| *base != newest) {
        return Err(RulesError::Conflict { base, newest }.into());
    }
    let current = ingest.cluster_rules.newest_of(&history);
    let new = run_schema_work(async { draft.apply(&current) }).await.map_err(RulesError::Invalid)?;
    let busy = |_| RulesError::Unavailable("the gateway is busy with other dry runs".into());
    let _permit = tokio::time::timeout(PERMIT_TIMEOUT, DRY_RUNS.acquire()).await.map_err(busy)?;
    Ok(Json(Tried { base: newest, report: dry_run::run(&ingest.client, current, new).await? }))
}

impl From<RulesError> for Problem {
    fn from(error: RulesError) -> Problem {
        let detail = error.to_string();
        match error {
            RulesError::Cluster(error) if error.is_access_denied() || error.may_have_happened() => {
                error.into()
            }
            RulesError::Invalid(_) => Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid-rules", detail),
            RulesError::Conflict { newest, .. } => {
                Problem::new(StatusCode::CONFLICT, "rules-changed", detail)
                    .hint("look at the newest rules, and make the change again")
                    .with("revision", newest)
            }
            RulesError::Unconfirmed(_) => {
                Problem::new(StatusCode::GATEWAY_TIMEOUT, "outcome-unknown", detail)
                    .hint("GET /api/rules/history shows whether it does")
                    .may_have_happened(true)
            }
            RulesError::Cluster(_) | RulesError::Unavailable(_) => {
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, "rules-unavailable", detail)
                    .hint("nothing was written; GET /get_status shows the state of the rules")
                    .retry_after(Duration::from_secs(1))
            }
        }
    }
}
