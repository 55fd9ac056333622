//! `/healthz` tells that the process responds. `/readyz` tells that it can reach the cluster and that a majority of the
//! voters agree.

use super::extract::QueryParams;
use super::problem::Problem;
use super::readiness::{NotReady, RESULT_TTL};
use crate::app::AppState;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
pub(crate) struct Health {
    status: &'static str,
}

/// Check that the process is alive
#[utoipa::path(
    get,
    path = "/healthz",
    tag = "health",
    responses((status = 200, description = "The process is alive", body = Health))
)]
pub(crate) async fn alive() -> Json<Health> {
    Json(Health { status: "ok" })
}

/// Query parameters of the readiness check.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ReadyParams {
    /// Also require that the node in this process has caught up: another node can then be restarted.
    #[serde(default)]
    in_sync: bool,
}

/// Check that the cluster is reachable and has a majority
#[utoipa::path(
    get,
    path = "/readyz",
    tag = "health",
    params(ReadyParams),
    responses((status = 200, description = "The cluster can serve requests", body = Health))
)]
pub(crate) async fn ready(
    State(app): State<AppState>,
    QueryParams(params): QueryParams<ReadyParams>,
) -> Result<Json<Health>, Problem> {
    let not_ready = |why: String, hint| {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "not-ready", why)
            .hint(hint)
            .retry_after(RESULT_TTL)
            .may_have_happened(false)
    };
    if let Err(NotReady { why, hint }) = app.readiness.check(&app.own_client).await {
        return Err(not_ready(why, hint));
    }
    if params.in_sync && app.host.node.as_ref().is_some_and(|node| !node.in_sync()) {
        let why = "replicas on this node are not in sync".to_owned();
        return Err(not_ready(why, "they catch up automatically; try again in a moment"));
    }
    Ok(Json(Health { status: "ready" }))
}
