//! Shows, sets and removes quotas. `http::quota` enforces them for the gateway's callers.

use crate::app::AppState;
use crate::http::access;
use crate::http::extract::{QueryParams, ReadRequest, WriteRequest};
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use strandline_client::{Quota, QuotaName};
use utoipa::{IntoParams, ToSchema};

/// Longest user or client id that the cluster accepts.
const MAX_NAME_BYTES: usize = 1024;

#[derive(Serialize, ToSchema)]
pub(super) struct Quotas {
    quotas: Vec<QuotaEntry>,
}

/// The limits of a user, a client id, or both. A request may leave out the members that are null or false.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct QuotaEntry {
    #[schema(required = true)]
    user: Option<String>,
    /// Whether the quota applies to each user without its own.
    #[serde(default)]
    #[schema(required = true)]
    default_user: bool,
    #[schema(required = true)]
    client_id: Option<String>,
    /// Whether the quota applies to each client id without its own.
    #[serde(default)]
    #[schema(required = true)]
    default_client_id: bool,
    /// Bytes per second that may be written at each node.
    #[schema(required = true)]
    producer_byte_rate: Option<u64>,
    /// Bytes per second that may be read at each node.
    #[schema(required = true)]
    consumer_byte_rate: Option<u64>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct QuotaOwner {
    /// Name of the user.
    user: Option<String>,
    /// Selects the quota for each user without its own.
    #[serde(default)]
    default_user: bool,
    /// The client id.
    client_id: Option<String>,
    /// Selects the quota for each client id without its own.
    #[serde(default)]
    default_client_id: bool,
}

/// List the quotas of users and client ids
#[utoipa::path(
    get,
    path = "/v1/quotas",
    operation_id = "list_quotas",
    tag = "access",
    responses((status = 200, description = "Quotas, ordered by user and client id", body = Quotas))
)]
pub(super) async fn list(
    State(app): State<AppState>,
    _request: ReadRequest,
) -> Result<Json<Quotas>, Problem> {
    let quotas = app.client().admin().quotas().await?;
    Ok(Json(Quotas { quotas: quotas.into_iter().map(QuotaEntry::new).collect() }))
}

/// Set the quota of a user, a client id, or both
///
/// Replaces both rates: a rate that is null or left out is removed.
#[utoipa::path(
    put,
    path = "/v1/quotas",
    operation_id = "set_quota",
    tag = "access",
    request_body(content = QuotaEntry),
    responses((status = 204, description = "Set"))
)]
pub(super) async fn set(State(app): State<AppState>, request: WriteRequest) -> Result<StatusCode, Problem> {
    let quota = request.json::<QuotaEntry>()?.into_quota()?;
    let limits: Vec<String> = quota.limits.iter().map(|(key, rate)| format!("{key}={rate}")).collect();
    access::alter_cluster_configs(format!("set the quota {} for {}", limits.join(","), quota.owner()))
        .await?;
    app.client().admin().replace_quota(&quota).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove the quota of a user, a client id, or both
#[utoipa::path(
    delete,
    path = "/v1/quotas",
    operation_id = "remove_quota",
    tag = "access",
    params(QuotaOwner),
    responses((status = 204, description = "Removed"))
)]
pub(super) async fn remove(
    State(app): State<AppState>,
    QueryParams(owner): QueryParams<QuotaOwner>,
    _request: WriteRequest,
) -> Result<StatusCode, Problem> {
    let quota = owner.without_limits()?;
    let admin = app.client().admin();
    let known = admin.quotas().await?;
    if !known.iter().any(|other| other.has_same_owner(&quota)) {
        let detail = format!("there is no quota for {}", quota.owner());
        return Err(Problem::new(StatusCode::NOT_FOUND, "unknown-quota", detail));
    }
    access::alter_cluster_configs(format!("remove the quota for {}", quota.owner())).await?;
    admin.replace_quota(&quota).await?;
    Ok(StatusCode::NO_CONTENT)
}

impl QuotaEntry {
    fn new(quota: Quota) -> Self {
        QuotaEntry {
            default_user: quota.user == Some(QuotaName::Default),
            default_client_id: quota.client_id == Some(QuotaName::Default),
            user: quota.user.and_then(exact_name),
            client_id: quota.client_id.and_then(exact_name),
            producer_byte_rate: quota.limits.get(Quota::PRODUCER_BYTE_RATE).copied(),
            consumer_byte_rate: quota.limits.get(Quota::CONSUMER_BYTE_RATE).copied(),
        }
    }

    fn into_quota(self) -> Result<Quota, Problem> {
        let QuotaEntry { user, default_user, client_id, default_client_id, .. } = self;
        let mut quota = QuotaOwner { user, default_user, client_id, default_client_id }.without_limits()?;
        quota.check_names().map_err(|error| Problem::invalid(error.to_string()))?;
        for (key, rate) in [
            (Quota::PRODUCER_BYTE_RATE, self.producer_byte_rate),
            (Quota::CONSUMER_BYTE_RATE, self.consumer_byte_rate),
        ] {
            let Some(rate) = rate else { continue };
            if rate == 0 {
                return Err(Problem::invalid("a rate must be at least 1; null removes it"));
            }
            quota.limits.insert(key.to_owned(), rate);
        }
        if quota.limits.is_empty() {
            return Err(Problem::invalid(
                "give producerByteRate or consumerByteRate; DELETE removes a quota",
            ));
        }
        Ok(quota)
    }
}

impl QuotaOwner {
    fn without_limits(self) -> Result<Quota, Problem> {
        let user = parse_name("user", self.user, self.default_user)?;
        let client_id = parse_name("client id", self.client_id, self.default_client_id)?;
        if user.is_none() && client_id.is_none() {
            return Err(Problem::invalid("give user, defaultUser, clientId or defaultClientId"));
        }
        Ok(Quota { user, client_id, limits: BTreeMap::new() })
    }
}

fn exact_name(name: QuotaName) -> Option<String> {
    match name {
        QuotaName::Named(name) => Some(name),
        QuotaName::Default => None,
    }
}

fn parse_name(kind: &str, name: Option<String>, is_default: bool) -> Result<Option<QuotaName>, Problem> {
    let Some(name) = name else { return Ok(is_default.then_some(QuotaName::Default)) };
    if is_default {
        return Err(Problem::invalid(format!("a quota is either for one {kind} or for the default {kind}")));
    }
    if name.len() > MAX_NAME_BYTES {
        return Err(Problem::invalid(format!("a {kind} has at most {MAX_NAME_BYTES} bytes")));
    }
    Ok(Some(QuotaName::Named(name)))
}
