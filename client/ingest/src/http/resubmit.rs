//! `POST /api/events/resubmit`. The store finds the rejected events, and the log has their records.

use super::concurrency::ConcurrencyLimit;
use super::parameters::Parameters;
use super::queries::{cursor_of, parse_cursor};
use super::scope::scope;
use super::{MountedPipeline, complete_store, of_store, pipeline};
use crate::normalise::EventId;
use crate::pipeline::Ingest;
use crate::record::{EVENTS, REJECTED, rejection_id};
use crate::resubmit::{Counts, Outcome, Outcomes, RejectedRecords, STEP};
use crate::store::{EventFilter, EventLookup, Status, StoredEvent};
use crate::tenant::Tenant;
use axum::Json;
use axum::http::{StatusCode, Uri};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use strandline_client::{AclOperation, ErrorCode, OffsetSpec, ReadOptions, TopicPartition};
use strandline_gateway::extension::Requester;
use strandline_gateway::http::extract::WriteRequest;
use strandline_gateway::http::problem::Problem;
use tokio::time::timeout;
use utoipa::ToSchema;

/// Timeout of a step, including the wait for a permit.
const STEP_TIMEOUT: Duration = Duration::from_secs(45);
/// Bytes of the log that are fetched at once. A record keeps its page in memory.
const PAGE_BYTES: u32 = 64 << 10;
/// Requests of this process that may hold rejected events in memory at the same time.
static CONCURRENCY: ConcurrencyLimit = ConcurrencyLimit::new(2);
/// The parameters that select among all rejected events.
const FILTERS: [&str; 4] = ["clientId", "startDate", "endDate", "before"];

/// The rejected events to resubmit: `ids` or `all`.
#[derive(Default, Deserialize, ToSchema)]
#[schema(as = ResubmitRequest)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Choice {
    /// Ids of rejected events, at most 500.
    ids: Vec<String>,
    /// The newest 500 rejected events that the parameters select.
    all: bool,
}

/// The outcomes of one step.
#[derive(Serialize, ToSchema)]
#[schema(as = Resubmitted)]
pub(super) struct Answer {
    #[serde(flatten)]
    counts: Counts,
    /// Empty unless the caller may read the events.
    results: Vec<ResultDocument>,
    /// The value of `before` for the next step; absent after the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    next: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = ResubmitResult)]
#[serde(rename_all = "camelCase")]
struct ResultDocument {
    /// Id of the rejected event.
    id: String,
    /// `resubmitted`, `already`, `rejected` or `failed`.
    #[schema(value_type = String)]
    status: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    reason: Option<String>,
    /// Id of the event that it has become.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    event_id: Option<String>,
}

/// Send rejected events and records through the current rules again
///
/// Each counts or is written once, however often it is resubmitted. A record of a topic also needs the right to
/// write to that topic.
///
/// The caller needs Write on the tenant's events. The outcome `already` means that the event was resubmitted before,
/// or that its sender has sent it again within a day. After `failed`, another attempt is harmless. If a writer fails
/// after it has claimed a record, other attempts get `failed` for a minute.
///
/// The rejection stays in the list and in the count of rejections, marked as `resubmitted`. An event stays with its
/// tenant, and a record with an invalid header `ingest-tenant` stays rejected. An event with neither a time nor an id
/// counts again if its sender also resends it.
#[utoipa::path(
    post,
    path = "/api/events/resubmit",
    tag = "ingest",
    params(
        ("tenant" = Option<String>, Query, description = "The tenant; by default the caller's own"),
        ("clientId" = Option<String>, Query, description = "With `all`: only events of this client"),
        ("startDate" = Option<String>, Query, description = "With `all`: start of the period of arrival, inclusive"),
        ("endDate" = Option<String>, Query, description = "With `all`: end of the period of arrival, inclusive"),
        ("before" = Option<String>, Query, description = "With `all`: the `next` of the previous step"),
    ),
    request_body = Choice,
    responses((status = 200, description = "The outcome of each rejected event", body = Answer))
)]
pub(super) async fn resubmit(
    mounted: MountedPipeline,
    uri: Uri,
    request: WriteRequest,
) -> Result<Json<Answer>, Problem> {
    let ingest = pipeline(&mounted)?;
    let parameters = Parameters::parse(&uri, &[&FILTERS[..], &["tenant"]].concat())?;
    let scope = scope(ingest, AclOperation::Write, parameters.text("tenant")?.as_deref()).await?;
    let caller = Requester::current()?;
    let may_read = scope.may_read().await?;
    let ids = chosen_ids(&request.json()?, &parameters)?;
    let step = async {
        let _permit = CONCURRENCY.acquire(&scope).await;
        let (rows, next) = find(ingest, &scope.tenant, &ids, &parameters).await?;
        let failed = |id: EventId, why: &str| (id, Outcome::Failed(why.to_owned()));
        let mut outcomes: Outcomes =
            ids.iter().map(|id| failed(*id, "the tenant has no such rejected event")).collect();
        outcomes.extend(
            rows.iter().map(|row| failed(row.id, "its record is no longer in the log; send it again")),
        );
        let rejects = fetch(ingest, rows).await?;
        let tried = ingest.resubmit(&scope.tenant, &rejects, Some(&caller)).await;
        outcomes.extend(tried.map_err(|error| repeatable(error.into()))?);
        Ok::<_, Problem>((outcomes, next))
    };
    let (outcomes, next) = timeout(STEP_TIMEOUT, step).await.unwrap_or_else(|_| {
        let detail = format!("the events were not resubmitted within {STEP_TIMEOUT:?}");
        Err(repeatable(Problem::new(StatusCode::GATEWAY_TIMEOUT, "outcome-unknown", detail)))
    })?;
    if outcomes.values().any(|outcome| matches!(outcome, Outcome::Resubmitted(Some(_)))) {
        // The events are durable. As after sending them, this gateway's store should have them.
        let _ = timeout(ingest.config.wait(), ingest.store_at_end()).await;
    }
    let mut counts = Counts::default();
    outcomes.values().for_each(|outcome| counts.add(outcome));
    let results = outcomes.iter().filter(|_| may_read).map(|(id, outcome)| ResultDocument {
        id: id.to_string(),
        status: outcome.name(),
        reason: outcome.reason().map(str::to_owned),
        event_id: if let Outcome::Resubmitted(event) = outcome {
            event.map(|id| id.to_string())
        } else {
            None
        },
    });
    Ok(Json(Answer { counts, results: results.collect(), next }))
}

fn repeatable(problem: Problem) -> Problem {
    problem.may_have_happened(true).hint("repeat the request; each event counts once")
}

/// The ids that the request names; none if it asks for all events.
fn chosen_ids(choice: &Choice, parameters: &Parameters) -> Result<Vec<EventId>, Problem> {
    if choice.all != choice.ids.is_empty() || choice.ids.len() > STEP {
        return Err(Problem::invalid(format!(
            "the body must have either 1 to {STEP} \"ids\", or \"all\": true"
        )));
    }
    for name in FILTERS {
        if !choice.all && parameters.text(name)?.is_some() {
            return Err(Problem::invalid(format!("the parameter {name} cannot be combined with \"ids\"")));
        }
    }
    let invalid = || Problem::invalid("the id of an event has 64 hexadecimal digits");
    choice.ids.iter().map(|id| EventId::parse(id).ok_or_else(invalid)).collect()
}

/// The rows of the rejected events, and the cursor of the next step.
async fn find(
    ingest: &Ingest,
    tenant: &Tenant,
    ids: &[EventId],
    parameters: &Parameters,
) -> Result<(Vec<StoredEvent>, Option<String>), Problem> {
    let (from_ms, to_ms) = parameters.range(ingest).await?;
    let filter = EventFilter {
        tenant: tenant.clone(),
        client: parameters.text("clientId")?,
        metric: None,
        status: Some(Status::Rejected),
        before: parameters.text("before")?.as_deref().map(parse_cursor).transpose()?,
        from_ms,
        to_ms,
        limit: STEP as u32,
        skip: 0,
    };
    // The events may have been rejected a moment ago, by another gateway or for another topic.
    let _ = timeout(ingest.config.wait(), ingest.store_at_end()).await;
    let Some(store) = complete_store(ingest, Some(tenant)).await? else { return Ok((Vec::new(), None)) };
    if ids.is_empty() {
        let rows = store.list(filter).await.map_err(of_store)?;
        let next = rows.last().filter(|_| rows.len() == STEP).map(cursor_of);
        return Ok((rows, next));
    }
    let lookups =
        ids.iter().map(|id| EventLookup { tenant: tenant.clone(), id: *id, time_ms: None }).collect();
    let rows = store.get(lookups).await.map_err(of_store)?.into_values();
    Ok((rows.filter(|row| row.status == Status::Rejected).collect(), None))
}

/// Reads the records of these rows. Those that the log no longer has are left out.
async fn fetch(ingest: &Ingest, mut rows: Vec<StoredEvent>) -> Result<RejectedRecords, Problem> {
    rows.retain(|row| [EVENTS, REJECTED].contains(&row.topic.as_str()));
    rows.sort_by(|one, other| {
        (&one.topic, one.partition, one.offset).cmp(&(&other.topic, other.partition, other.offset))
    });
    let mut rejects = RejectedRecords::new();
    let mut page = Vec::new();
    for row in rows {
        let is_it = |record: &&strandline_client::ConsumerRecord| {
            (&*record.topic, record.partition, record.offset)
                == (row.topic.as_str(), row.partition, row.offset)
        };
        if !page.iter().any(|record| is_it(&record)) {
            let partition = TopicPartition::new(row.topic.as_str(), row.partition);
            let options = ReadOptions { max_bytes: PAGE_BYTES, ..ReadOptions::default() };
            page = match ingest.client.read(&partition, OffsetSpec::Offset(row.offset), options).await {
                Ok(page) => page.records,
                Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => continue,
                Err(error) => return Err(Problem::from(error).may_have_happened(false)),
            };
        }
        // After a truncation or a deletion, another record may have this offset.
        let found = page.iter().find(is_it);
        if let Some(record) = found.filter(|record| {
            rejection_id(record.value.as_deref().unwrap_or_default(), &record.headers, &row.tenant) == row.id
        }) {
            rejects.insert(row.id, record.clone());
        }
    }
    Ok(rejects)
}
