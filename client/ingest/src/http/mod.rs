//! The routes of the pipeline. `ops/docs/develop/ingest.md` documents the formats with examples.

mod aggregations;
mod archive;
mod body;
mod concurrency;
mod dead_letters;
mod events;
mod parameters;
mod queries;
mod redact;
mod removals;
mod resubmit;
mod rules;
mod scope;
mod status;
mod stream;
mod tenants;
mod webhooks;

use super::cluster_rules::RULES;
use super::pipeline::{Ingest, Stage};
use super::record::EVENTS;
use super::schemas::SchemaCheckError;
use super::store::{Store, StoreError};
use super::submit::SubmitError;
use super::tenant::Tenant;
use super::topics::TopicsError;
use axum::Extension;
use axum::http::StatusCode;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::AclOperation::{Delete, Read, Write};
use strandline_gateway::extension::{Route, Rule, Usage};
use strandline_gateway::http::problem::Problem;
use strandline_gateway::route;
use tokio::time::{Instant, sleep};

/// Interval between looks at a store that a query waits for.
const STORE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The routes of the pipeline. Without one, they respond with 503.
///
/// Handlers with [`Rule::LoggedIn`] call [`scope::scope`], which checks the permission for the caller's tenant.
pub(super) fn routes(ingest: Option<Arc<Ingest>>) -> Vec<Route> {
    let all = vec![
        route!(events::post, Rule::LoggedIn, Usage::Produce),
        route!(events::export_logs, Rule::LoggedIn, Usage::Produce),
        route!(events::register, Rule::LoggedIn, Usage::Produce),
        route!(queries::events, Rule::LoggedIn, Usage::Consume),
        route!(stream::follow, Rule::LoggedIn, Usage::Consume),
        route!(aggregations::aggregations, Rule::LoggedIn, Usage::Administration),
        route!(status::get, Rule::LoggedIn, Usage::Administration),
        route!(resubmit::resubmit, Rule::LoggedIn, Usage::Administration),
        route!(removals::uploads, Rule::LoggedIn, Usage::Administration),
        route!(removals::take_back, Rule::LoggedIn, Usage::Administration),
        route!(removals::erase, Rule::Topic(Delete, EVENTS), Usage::Administration),
        route!(tenants::list, Rule::Topic(Read, EVENTS), Usage::Administration),
        route!(dead_letters::list, Rule::LoggedIn, Usage::Consume),
        route!(dead_letters::show, Rule::LoggedIn, Usage::Consume),
        route!(dead_letters::redrive_one, Rule::LoggedIn, Usage::Administration),
        route!(dead_letters::redrive_all, Rule::LoggedIn, Usage::Administration),
        route!(rules::current, Rule::Topic(Read, RULES), Usage::Administration),
        route!(rules::change, Rule::Topic(Write, RULES), Usage::Administration),
        route!(rules::history, Rule::Topic(Read, RULES), Usage::Administration),
        route!(rules::revision, Rule::Topic(Read, RULES), Usage::Administration),
        route!(rules::try_out, Rule::Topic(Read, RULES), Usage::Administration),
        route!(archive::status, Rule::LoggedIn, Usage::Administration),
        route!(archive::files, Rule::LoggedIn, Usage::Administration),
        route!(archive::events, Rule::LoggedIn, Usage::Consume),
        route!(archive::restore, Rule::LoggedIn, Usage::Administration),
        route!(webhooks::list, Rule::LoggedIn, Usage::Administration),
        route!(webhooks::messages, Rule::LoggedIn, Usage::Administration),
        route!(webhooks::message, Rule::LoggedIn, Usage::Consume),
        route!(webhooks::retry, Rule::LoggedIn, Usage::Administration),
        route!(webhooks::discard, Rule::LoggedIn, Usage::Administration),
        route!(webhooks::resume, Rule::LoggedIn, Usage::Administration),
        route!(webhooks::send_test, Rule::LoggedIn, Usage::Administration),
    ];
    let mount = |route: Route| {
        route.wrapped(|handler| {
            handler
                .route_layer(axum::middleware::from_fn(redact::layer))
                .route_layer(Extension(ingest.clone()))
        })
    };
    all.into_iter().map(mount).collect()
}

/// Problem types of these routes with status and meaning, for the documentation page.
pub(super) const PROBLEMS: &[(&str, &str)] = &[
    ("too-many-events", "413: the request has too many events; split it"),
    ("details-expired", "422: the period cuts a minute whose events have expired; use whole minutes"),
    ("too-many-groups", "422: the response would be too large; restrict the period, client or metric"),
    ("too-many-points", "422: the series would be too long; `interval` names an interval that fits"),
    ("too-many-streams", "429: the gateway or the tenant has the maximum number of event streams"),
    ("no-tenant", "403: the caller may use its own tenant's events, and the rules give it no tenant"),
    ("other-tenant", "403: the caller has named a tenant that is not its own"),
    ("too-many-tenants", "403: the events belong to a new tenant, and the rules allow no more (tenants.max)"),
    ("tenant-quota", "429: the tenant has used its events for this minute or day; nothing was written"),
    ("no-such-events", "404: there are no such events to take back; nothing was changed"),
    ("too-many-removals", "422: the limit of events that can be taken back is reached"),
    ("no-such-dead-letter", "404: the tenant has no dead letter of this event"),
    ("dead-letters-busy", "503: the dead letters could not be read in time"),
    ("no-such-webhook", "404: the rules have no such webhook, or it belongs to another tenant"),
    ("no-such-message", "404: the webhook has no such message; it may have been delivered"),
    ("shared-webhook", "403: the webhook reports on all tenants, so only an operator may do this"),
    ("webhook-not-ready", "503: the webhook is not set up yet, or too many of its messages are pending"),
    ("event-rejected", "422: the event cannot be normalised; it is kept for audit"),
    ("record-rejected", "422: the value does not match the schema of its topic; it is kept for audit"),
    ("unknown-revision", "404: the rules have no revision with this number"),
    ("rules-changed", "409: the change of the rules is not based on the newest revision"),
    ("invalid-rules", "422: the new rules are invalid; nothing was changed"),
    ("rules-unavailable", "503: the gateway cannot be sure of the current rules; nothing was written"),
    ("not-archived", "404: the tenant has no such archived file, or no archived events"),
    ("restore-refused", "422: the restore would last too long, or the tenant has too many"),
    ("archive-unavailable", "503: this gateway cannot read the archive, or is busy with downloads"),
    ("no-ingestion", "503: this gateway has no event store (ingest.store)"),
    ("schema-unavailable", "503: a schema that events must match cannot be read; nothing was written"),
    ("store-unavailable", "503: the event store is unavailable; accepted events are safe in the log"),
];

/// Extractor of the pipeline, which is absent if ingestion is disabled.
type MountedPipeline = Extension<Option<Arc<Ingest>>>;

/// The pipeline, or a problem if this gateway has none.
fn pipeline(mounted: &MountedPipeline) -> Result<&Arc<Ingest>, Problem> {
    mounted.0.as_ref().ok_or_else(|| {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "no-ingestion", "this gateway does not ingest events")
            .hint("start it with --ingest-store sqlite:PATH or postgres://…, or use a gateway that does")
    })
}

/// Like [`pipeline`], for routes that read the topics themselves: a copy of them must be complete.
fn complete_pipeline(mounted: &MountedPipeline) -> Result<&Arc<Ingest>, Problem> {
    let ingest = pipeline(mounted)?;
    match ingest.stage() {
        Stage::Waiting(why) => Err(unavailable(why)),
        _ => Ok(ingest),
    }
}

/// The store, once it has all past events. While it is being rebuilt from the log, aggregates would be too
/// small. `None` if nothing was ever ingested. The removals of `tenant` must be finished too.
async fn complete_store(ingest: &Ingest, tenant: Option<&Tenant>) -> Result<Option<Arc<dyn Store>>, Problem> {
    let not_yet = |why: &str| Err(unavailable(format!("the store is not open yet: {why}")));
    if matches!(ingest.stage(), Stage::Idle) && !ingest.topics.have_appeared().await? {
        return Ok(None);
    }
    let asked = Instant::now();
    while matches!(ingest.stage(), Stage::Idle) && asked.elapsed() < ingest.config.wait() {
        sleep(STORE_POLL_INTERVAL).await;
    }
    let store = match ingest.stage() {
        Stage::Open(store) => store,
        Stage::Starting | Stage::Idle => return not_yet("the gateway has not found the ingest topics yet"),
        Stage::Waiting(why) | Stage::Opening(why) => return not_yet(&why),
    };
    // The first events of a cluster are read in a moment, and their sender expects no refusal.
    let until = *ingest.opened_at.lock() + ingest.config.wait();
    while Instant::now() < until
        && ingest.progress.missing_records() > 0
        && ingest.store_is_up() == Some(true)
    {
        sleep(STORE_POLL_INTERVAL).await;
        if store.shared() {
            ingest.progress.refresh(&*store).await.map_err(of_store)?;
        }
    }
    let removals = ingest.cluster_rules.removals().await?;
    if let Some(tenant) = tenant.filter(|tenant| !removals.of(tenant).is_empty()) {
        if !removals::finished(ingest, &*store, tenant).await.map_err(of_store)? {
            return Err(unavailable(
                "the store is removing events of the tenant, or is being rebuilt".into(),
            ));
        }
    } else if store.shared() {
        ingest.progress.refresh(&*store).await.map_err(of_store)?;
    }
    if let Some(why) = ingest.archive.incomplete(&ingest.progress) {
        return Err(unavailable(why.into()));
    }
    if ingest.progress.missing_records() > 0
        && let Some(topics) = ingest.topics.get().await?
        && let Some(ends) = ingest.topics.ends(&topics).await
    {
        // The log may have become shorter than the store once was.
        ingest.progress.cap_required(&ends);
    }
    match ingest.progress.missing_records() {
        0 => Ok(Some(store)),
        // The number of missing records would tell a tenant about the events of others.
        _ => Err(unavailable("the store is being rebuilt from the log".into())),
    }
}

fn unavailable(detail: String) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "store-unavailable", detail)
        .hint("try again in a moment; GET /get_status shows the state of the store")
        .retry_after(Duration::from_secs(1))
}

impl From<TopicsError> for Problem {
    fn from(error: TopicsError) -> Problem {
        match error {
            TopicsError::Cluster(error) => error.into(),
            TopicsError::Rules(error) => error.into(),
            TopicsError::NotSeen => {
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, "cluster-not-ready", error.to_string())
                    .hint("try again in a moment")
                    .retry_after(Duration::from_secs(1))
            }
            TopicsError::Restoring => unavailable(error.to_string()),
            TopicsError::Later(why) => {
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, "store-unavailable", why)
            }
        }
    }
}

impl From<SubmitError> for Problem {
    fn from(error: SubmitError) -> Problem {
        match error {
            SubmitError::Topics(error) => error.into(),
            SubmitError::Cluster(error) => error.into(),
            SubmitError::Store(error) => of_store(error),
            SubmitError::TimedOut { may_be_written } => {
                let (status, kind) = if may_be_written {
                    (StatusCode::GATEWAY_TIMEOUT, "outcome-unknown")
                } else {
                    (StatusCode::SERVICE_UNAVAILABLE, "timed-out")
                };
                Problem::new(status, kind, error.to_string())
                    .may_have_happened(may_be_written)
                    .hint("send the same request again; events with a timestamp that were already written count once")
                    .retry_after(Duration::from_secs(1))
            }
SubmitError::Refused(refusal) => refusal.into(),
            SubmitError::Unchecked(error @ SchemaCheckError::Store(_)) => unavailable(error.to_string()),
            SubmitError::Unchecked(error @ SchemaCheckError::Schema { .. }) => {
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, "schema-unavailable", error.to_string())
                    .hint("send the events again later; `strandline schema describe SUBJECT` shows whether the schema exists")
                    .retry_after(Duration::from_secs(1))
            }
        }
    }
}

fn of_store(error: StoreError) -> Problem {
    match error {
        StoreError::TooManyGroups => {
            Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "too-many-groups", error.to_string())
                .hint("restrict clientId, metric, startDate or endDate, or group by fewer fields")
        }
        StoreError::TooManyPoints => {
            Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "too-many-groups", error.to_string())
                .hint("use a longer interval or a shorter period, or ask for the top groups only")
        }
        StoreError::Expired { .. } => {
            Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "details-expired", error.to_string())
                .hint("use dates, or a startDate such as 10:30:00Z with an endDate such as 10:44:59.999Z")
        }
        StoreError::Unavailable(_)
        | StoreError::OutOfOrder(_)
        | StoreError::Late(_)
        | StoreError::Behind { .. } => unavailable(error.to_string()),
    }
}
