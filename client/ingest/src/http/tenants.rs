//! `GET /api/tenants`, and the responses to requests that exceed a tenant's limits.

use super::parameters::Parameters;
use super::scope::scope;
use super::status::Counts;
use super::{MountedPipeline, complete_store, of_store, pipeline};
use crate::tenant::{Period, Refusal, Tenant, arrivals};
use axum::Json;
use axum::http::{StatusCode, Uri};
use serde::Serialize;
use std::collections::BTreeSet;
use strandline_client::AclOperation;
use strandline_gateway::http::extract::ReadRequest;
use strandline_gateway::http::problem::Problem;
use utoipa::ToSchema;

/// Maximum number of tenants in a response.
const MAX_LIMIT: u32 = 1_000;

/// Tenants by name, after `default`.
#[derive(Serialize, ToSchema)]
#[schema(as = Tenants)]
pub(super) struct Answer {
    /// Whether the rules give events other tenants than `default`.
    enabled: bool,
    /// The tenant of the caller's requests that name none.
    own: String,
    /// Number of tenants on all pages.
    total: usize,
    tenants: Vec<TenantDocument>,
    /// The value of `after` for the next page; absent on the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    next: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Tenant)]
#[serde(rename_all = "camelCase")]
struct TenantDocument {
    name: String,
    counts: Counts,
    /// In the current minute.
    per_minute: Usage,
    /// In the current day of UTC.
    per_day: Usage,
}

/// The use of a quota.
#[derive(Serialize, ToSchema)]
#[schema(as = QuotaUsage)]
struct Usage {
    /// Events that have arrived, without duplicates.
    used: u64,
    /// `null` if there is no limit.
    #[schema(required = true)]
    limit: Option<u64>,
}

/// List the tenants with their totals and the use of their quotas
///
/// These are the tenants that have events, and those that the rules name.
#[utoipa::path(
    get,
    path = "/api/tenants",
    operation_id = "list_tenants",
    tag = "ingest",
    params(
        ("after" = Option<String>, Query, description = "Only tenants after this one: `next` of the previous page"),
        ("limit" = Option<u32>, Query, description = "Maximum number of tenants; 1,000 by default", maximum = 1000),
    ),
    responses((status = 200, description = "Tenants", body = Answer))
)]
pub(super) async fn list(
    mounted: MountedPipeline,
    uri: Uri,
    _: ReadRequest,
) -> Result<Json<Answer>, Problem> {
    let ingest = pipeline(&mounted)?;
    let parameters = Parameters::parse(&uri, &["after", "limit"])?;
    let after =
        parameters.text("after")?.map(|name| Tenant::parse(&name)).transpose().map_err(Problem::invalid)?;
    let limit = parameters.number("limit", MAX_LIMIT, MAX_LIMIT)? as usize;
    // The policy of the route admits operators only.
    let own = scope(ingest, AclOperation::Read, None).await?.tenant;
    let in_force = ingest.in_force().await?;
    let rules = &in_force.document.tenants;
    let wall_ms = ingest.client.now_ms();
    let (totals, minute, day) = match complete_store(ingest, None).await? {
        Some(store) => tokio::try_join!(
            store.tenant_totals(None),
            arrivals(&*store, Period::Minute.around(wall_ms)),
            arrivals(&*store, Period::Day.around(wall_ms)),
        )
        .map_err(of_store)?,
        None => Default::default(),
    };
    let default = Tenant::default();
    let all: BTreeSet<&Tenant> = totals.keys().chain(rules.named.keys()).chain([&default]).collect();
    let mut rest = all.iter().copied().filter(|tenant| Some(*tenant) > after.as_ref());
    let document = |tenant: &Tenant| {
        let quota = rules.quota_of(tenant);
        TenantDocument {
            name: tenant.to_string(),
            counts: Counts::new(
                totals.get(tenant).copied().unwrap_or_default(),
                ingest.quotas.resent(Some(tenant)),
            ),
            per_minute: Usage { used: minute.get(tenant).copied().unwrap_or(0), limit: quota.per_minute },
            per_day: Usage { used: day.get(tenant).copied().unwrap_or(0), limit: quota.per_day },
        }
    };
    let tenants: Vec<TenantDocument> = rest.by_ref().take(limit).map(document).collect();
    let next = rest.next().and(tenants.last()).map(|last| last.name.clone());
    Ok(Json(Answer { enabled: rules.are_on(), own: own.to_string(), total: all.len(), tenants, next }))
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Problem {
        let detail = refusal.to_string();
        match refusal {
            Refusal::NoTenants(_) => Problem::invalid(detail).hint(
                "leave out the parameter tenant, or set tenants.from_login, tenants.field or tenants.named",
            ),
            Refusal::TooManyTenants { .. } => Problem::new(StatusCode::FORBIDDEN, "too-many-tenants", detail)
                .hint("nothing was written; an administrator can raise tenants.max in the rules"),
            Refusal::NeverFits { .. } => {
                Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too-many-events", detail)
                    .hint("nothing was written; send the events in several requests")
            }
            Refusal::Exceeded { wait, .. } => {
                Problem::new(StatusCode::TOO_MANY_REQUESTS, "tenant-quota", detail)
                    .hint("nothing was written; send the request again after the time in Retry-After")
                    .retry_after(wait)
            }
        }
    }
}
