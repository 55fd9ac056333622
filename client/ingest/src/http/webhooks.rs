//! `/api/webhooks`: the state of the webhooks, and their undelivered messages.
//!
//! An operator sees everything, or one tenant's part with the parameter `tenant`. A tenant sees its own webhooks. Of
//! a webhook for all tenants it sees, and may retry, only the messages about its own events.

use super::parameters::Parameters;
use super::scope::scope;
use super::{MountedPipeline, complete_pipeline};
use crate::pipeline::Ingest;
use crate::tenant::Tenant;
use crate::webhooks::{
    MessageDocument, MessageState, Outbox, Selection, WebhookDocument, WebhookRule, WebhookStatus,
};
use axum::Json;
use axum::http::{StatusCode, Uri};
use serde::Serialize;
use std::time::Duration;
use strandline_client::AclOperation::{self, Delete, Read, Write};
use strandline_gateway::http::extract::{PathParams, ReadRequest, WriteRequest};
use strandline_gateway::http::problem::Problem;
use utoipa::ToSchema;

/// Maximum number of messages in a response.
const MAX_LIMIT: u32 = 1_000;
/// Time after which a response is given without the backlog, because a partition may have no leader.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(2);

/// The webhooks of the rules.
#[derive(Serialize, ToSchema)]
#[schema(as = Webhooks)]
pub(super) struct ListAnswer {
    webhooks: Vec<WebhookDocument>,
}

/// Undelivered messages, the newest first.
#[derive(Serialize, ToSchema)]
#[schema(as = WebhookMessages)]
pub(super) struct MessagesAnswer {
    /// Number of messages on all pages.
    total: usize,
    messages: Vec<MessageDocument>,
}

/// The result of a retry or a discard.
#[derive(Serialize, ToSchema)]
#[schema(as = WebhookMessagesChanged)]
pub(super) struct CountAnswer {
    /// Number of messages that have left the dead end.
    count: usize,
    /// True if they were only counted.
    #[serde(rename = "dryRun", skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

/// The result of resuming a webhook.
#[derive(Serialize, ToSchema)]
#[schema(as = WebhookResumed)]
pub(super) struct ResumeAnswer {
    /// Whether it was stopped.
    resumed: bool,
}

/// A test message.
#[derive(Serialize, ToSchema)]
#[schema(as = WebhookTest)]
pub(super) struct TestAnswer {
    /// Its `webhook-id`.
    id: String,
}

/// The webhooks as one caller may see them.
struct View<'a> {
    ingest: &'a Ingest,
    parameters: Parameters,
    rules: Vec<WebhookRule>,
    /// The tenant whose messages count; `None` for all.
    tenant: Option<Tenant>,
    is_operator: bool,
}

impl<'a> View<'a> {
    /// Checks the caller's permission, and reads the outbox to its end.
    async fn open(
        mounted: &'a MountedPipeline,
        operation: AclOperation,
        uri: &Uri,
        known: &[&str],
    ) -> Result<View<'a>, Problem> {
        let ingest = complete_pipeline(mounted)?;
        let parameters = Parameters::parse(uri, &[known, &["tenant"]].concat())?;
        let requested = parameters.text("tenant")?;
        let scope = scope(ingest, operation, requested.as_deref()).await?;
        let tenant = (!scope.is_operator || requested.is_some()).then_some(scope.tenant);
        let mut rules = ingest.in_force().await?.document.webhooks.clone();
        rules.retain(|rule| tenant.as_ref().is_none_or(|tenant| rule.covers(tenant)));
        if !rules.is_empty() {
            ingest.webhooks.outbox.refresh().await?;
        }
        Ok(View { ingest, parameters, rules, tenant, is_operator: scope.is_operator })
    }

    fn outbox(&self) -> &Outbox {
        &self.ingest.webhooks.outbox
    }

    fn rule(&self, name: &str) -> Result<&WebhookRule, Problem> {
        self.rules.iter().find(|rule| rule.name == name).ok_or_else(|| {
            Problem::new(StatusCode::NOT_FOUND, "no-such-webhook", format!("there is no webhook {name:?}"))
                .hint("GET /api/webhooks lists the webhooks")
        })
    }

    fn owns(&self, rule: &WebhookRule) -> bool {
        self.is_operator || rule.tenant.is_some()
    }

    /// Finds a webhook that the caller may change.
    fn own_rule(&self, name: &str) -> Result<&WebhookRule, Problem> {
        Some(self.rule(name)?).filter(|rule| self.owns(rule)).ok_or_else(|| {
            let detail =
                format!("the webhook '{name}' reports on all tenants, so only an operator may do this");
            Problem::new(StatusCode::FORBIDDEN, "shared-webhook", detail)
        })
    }

    fn select<'s>(&'s self, rule: &'s WebhookRule, id: Option<&'s str>) -> Selection<'s> {
        Selection { webhook: &rule.name, tenant: self.tenant.as_ref(), id }
    }

    /// The id of the chosen message; `None` for all.
    fn choice(&self) -> Result<Option<String>, Problem> {
        match (self.parameters.text("id")?, self.parameters.flag("all")?) {
            (id @ Some(_), false) | (id @ None, true) => Ok(id),
            _ => Err(Problem::invalid("give either id or all=true")),
        }
    }

    async fn describe(&self, rule: &WebhookRule) -> WebhookDocument {
        let mut document = self.outbox().describe(rule, self.tenant.as_ref());
        if !self.owns(rule) {
            // These would tell about the events of other tenants.
            let (receiver, status, error, delivered, delivered_at) = Default::default();
            return WebhookDocument { receiver, status, error, delivered, delivered_at, ..document };
        }
        if document.status == Some(WebhookStatus::Idle) {
            document.error = self.ingest.webhooks.obstacle(&rule.name);
        }
        if self.is_operator {
            let backlog = tokio::time::timeout(BACKLOG_TIMEOUT, self.outbox().backlog(&rule.name));
            document.backlog = backlog.await.ok().flatten();
        }
        document
    }
}

fn no_message(id: &str, place: &str) -> Problem {
    Problem::new(StatusCode::NOT_FOUND, "no-such-message", format!("there is no message {id:?} {place}"))
        .hint("it may have been delivered or discarded")
}

fn counted(count: usize, id: Option<&str>, dry_run: bool) -> Result<Json<CountAnswer>, Problem> {
    match id {
        Some(id) if count == 0 => Err(no_message(id, "in the dead-letter queue")),
        _ => Ok(Json(CountAnswer { count, dry_run })),
    }
}

/// The problem of a write of several records, of which some may be in the log.
fn partly_written(error: strandline_client::Error) -> Problem {
    Problem::from(error).may_have_happened(true).hint("repeat the request")
}

/// List the webhooks with the state of their deliveries
///
/// A tenant gets null for `receiver`, `status`, `error` and the deliveries of a webhook that reports on all tenants.
///
/// Of such a webhook, a tenant can see and retry only the messages about its own events.
#[utoipa::path(
    get,
    path = "/api/webhooks",
    operation_id = "list_webhooks",
    tag = "ingest",
    params(("tenant" = Option<String>, Query, description = "Only this tenant's part; by default operators see all")),
    responses((status = 200, description = "The webhooks", body = ListAnswer))
)]
pub(super) async fn list(
    mounted: MountedPipeline,
    uri: Uri,
    _request: ReadRequest,
) -> Result<Json<ListAnswer>, Problem> {
    let view = View::open(&mounted, Read, &uri, &[]).await?;
    let described: Vec<_> = view.rules.iter().map(|rule| view.describe(rule)).collect();
    Ok(Json(ListAnswer { webhooks: futures::future::join_all(described).await }))
}

/// List the undelivered messages of a webhook, newest first
#[utoipa::path(
    get,
    path = "/api/webhooks/{name}/messages",
    operation_id = "list_webhook_messages",
    tag = "ingest",
    params(
        ("name" = String, Path, description = "Name of the webhook"),
        ("state" = Option<String>, Query, description = "`dead` (the default) or `pending`"),
        ("limit" = Option<u32>, Query, description = "Maximum number of messages; 100 by default", maximum = 1000),
        ("skip" = Option<u32>, Query, description = "Number of messages to skip"),
        ("tenant" = Option<String>, Query, description = "Only this tenant's messages"),
    ),
    responses((status = 200, description = "Messages without their bodies", body = MessagesAnswer))
)]
pub(super) async fn messages(
    mounted: MountedPipeline,
    PathParams(name): PathParams<String>,
    uri: Uri,
    _request: ReadRequest,
) -> Result<Json<MessagesAnswer>, Problem> {
    let view = View::open(&mounted, Read, &uri, &["state", "limit", "skip"]).await?;
    let state = match view.parameters.text("state")?.as_deref() {
        None | Some("dead") => MessageState::Dead,
        Some("pending") => MessageState::Pending,
        Some(other) => return Err(Problem::invalid(format!("state must be dead or pending, not {other:?}"))),
    };
    let skip = view.parameters.number("skip", 0, u32::MAX)? as usize;
    let limit = view.parameters.number("limit", 100, MAX_LIMIT)? as usize;
    let (total, messages) = view.outbox().list(view.select(view.rule(&name)?, None), state, skip, limit);
    Ok(Json(MessagesAnswer { total, messages }))
}

/// Show an undelivered message with its body
#[utoipa::path(
    get,
    path = "/api/webhooks/{name}/messages/{id}",
    operation_id = "show_webhook_message",
    tag = "ingest",
    params(
        ("name" = String, Path, description = "Name of the webhook"),
        ("id" = String, Path, description = "The `webhook-id` of the message"),
        ("tenant" = Option<String>, Query, description = "Only if the message is this tenant's"),
    ),
    responses((status = 200, description = "The message", body = MessageDocument))
)]
pub(super) async fn message(
    mounted: MountedPipeline,
    PathParams((name, id)): PathParams<(String, String)>,
    uri: Uri,
    _request: ReadRequest,
) -> Result<Json<MessageDocument>, Problem> {
    let view = View::open(&mounted, Read, &uri, &[]).await?;
    let found = view.outbox().show(view.select(view.rule(&name)?, Some(&id))).await?;
    found.map(Json).ok_or_else(|| no_message(&id, "that is undelivered"))
}

/// Send messages of the dead end again
///
/// They keep their `webhook-id`, and get all their attempts again.
#[utoipa::path(
    post,
    path = "/api/webhooks/{name}/retry",
    operation_id = "retry_webhook_messages",
    tag = "ingest",
    params(
        ("name" = String, Path, description = "Name of the webhook"),
        ("id" = Option<String>, Query, description = "The id of one message"),
        ("all" = Option<bool>, Query, description = "`true` for all messages"),
        ("tenant" = Option<String>, Query, description = "Only this tenant's messages"),
    ),
    responses((status = 200, description = "The messages are pending", body = CountAnswer))
)]
pub(super) async fn retry(
    mounted: MountedPipeline,
    PathParams(name): PathParams<String>,
    uri: Uri,
    _request: WriteRequest,
) -> Result<Json<CountAnswer>, Problem> {
    let view = View::open(&mounted, Write, &uri, &["id", "all"]).await?;
    let rule = view.rule(&name)?;
    let id = view.choice()?;
    let count = view.outbox().retry(view.select(rule, id.as_deref())).await.map_err(partly_written)?;
    counted(count, id.as_deref(), false)
}

/// Remove messages from the dead end without sending them
#[utoipa::path(
    post,
    path = "/api/webhooks/{name}/discard",
    operation_id = "discard_webhook_messages",
    tag = "ingest",
    params(
        ("name" = String, Path, description = "Name of the webhook"),
        ("id" = Option<String>, Query, description = "The id of one message"),
        ("all" = Option<bool>, Query, description = "`true` for all messages"),
        ("tenant" = Option<String>, Query, description = "Only this tenant's messages"),
        ("dryRun" = Option<bool>, Query, description = "Only count the messages"),
    ),
    responses((status = 200, description = "The messages were removed", body = CountAnswer))
)]
pub(super) async fn discard(
    mounted: MountedPipeline,
    PathParams(name): PathParams<String>,
    uri: Uri,
    request: WriteRequest,
) -> Result<Json<CountAnswer>, Problem> {
    strandline_gateway::http::no_body(&request)?;
    let view = View::open(&mounted, Delete, &uri, &["id", "all", "dryRun"]).await?;
    let rule = view.own_rule(&name)?;
    let id = view.choice()?;
    let selection = view.select(rule, id.as_deref());
    let dry_run = view.parameters.flag("dryRun")?;
    let count = match dry_run {
        true => view.outbox().list(selection, MessageState::Dead, 0, 0).0,
        false => view.outbox().discard(selection).await.map_err(partly_written)?,
    };
    counted(count, id.as_deref(), dry_run)
}

/// Let a webhook send again after its receiver has answered 410
#[utoipa::path(
    post,
    path = "/api/webhooks/{name}/resume",
    operation_id = "resume_webhook",
    tag = "ingest",
    params(("name" = String, Path, description = "Name of the webhook")),
    responses((status = 200, description = "The webhook is not stopped", body = ResumeAnswer))
)]
pub(super) async fn resume(
    mounted: MountedPipeline,
    PathParams(name): PathParams<String>,
    uri: Uri,
    _request: WriteRequest,
) -> Result<Json<ResumeAnswer>, Problem> {
    let view = View::open(&mounted, Write, &uri, &[]).await?;
    Ok(Json(ResumeAnswer { resumed: view.outbox().resume(view.own_rule(&name)?).await? }))
}

/// Send a message of the type `webhook.test`
#[utoipa::path(
    post,
    path = "/api/webhooks/{name}/test",
    operation_id = "test_webhook",
    tag = "ingest",
    params(("name" = String, Path, description = "Name of the webhook")),
    responses((status = 202, description = "The message is pending", body = TestAnswer))
)]
pub(super) async fn send_test(
    mounted: MountedPipeline,
    PathParams(name): PathParams<String>,
    uri: Uri,
    _request: WriteRequest,
) -> Result<(StatusCode, Json<TestAnswer>), Problem> {
    let view = View::open(&mounted, Write, &uri, &[]).await?;
    let id = view.outbox().send_test(view.own_rule(&name)?).await?.map_err(|why| {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "webhook-not-ready", why)
            .retry_after(Duration::from_secs(1))
    })?;
    Ok((StatusCode::ACCEPTED, Json(TestAnswer { id })))
}
