//! The HTTP routes, and what they share.

pub(crate) mod access;
mod admin;
pub mod admission;
mod atomic;
pub(crate) mod cloudevents;
mod consume;
mod dashboard;
mod declared;
pub(crate) mod decompression;
mod docs;
mod document;
mod event;
pub mod extract;
mod groups;
mod health;
pub(crate) mod idempotency;
pub(crate) mod instances;
mod live;
pub mod logs;
mod metrics;
pub(crate) mod nesting;
pub mod preview;
pub mod problem;
mod produce;
mod queues;
mod quota;
pub(crate) mod readiness;
pub(crate) mod registry;
mod search;
mod sender_id;
mod sorting;
mod topics;
mod typed;
mod upload;
mod values;

pub use admin::AccessRule;

use crate::app::AppState;
use axum::Router;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::Response;
use axum::routing::{get, post};
use problem::Problem;

/// Builds the router with every route of the gateway and its extensions.
pub fn routes(app: AppState) -> Router {
    let extensions = app.host.extensions.iter().map(|extension| extension.routes());
    Router::new()
        .route("/produce", post(produce::produce))
        .route("/consume", get(consume::consume))
        .route("/v1/topics", get(topics::list).post(topics::create))
        .route("/v1/topics/{topic}", get(topics::describe).delete(topics::delete))
        .route("/v1/topics/{topic}/records", post(produce::produce_to).get(consume::consume_from))
        .route("/v1/topics/{topic}/v1/logs", post(produce::export_logs))
        .route("/v1/topics/{topic}/search", search::route())
        .route("/v1/topics/{topic}/offsets", get(topics::offsets))
        .route("/v1/groups", get(groups::list))
        .route("/v1/groups/{group}", get(groups::describe).delete(groups::delete))
        .route("/v1/groups/{group}/offsets", get(groups::offsets).put(groups::set_offsets))
        .route("/v1/groups/{group}/consumers", post(groups::join))
        .route("/v1/groups/{group}/consumers/{consumer}", axum::routing::delete(groups::leave))
        .route("/v1/groups/{group}/consumers/{consumer}/records", get(groups::poll))
        .route("/v1/groups/{group}/consumers/{consumer}/offsets", post(groups::commit))
        .route("/v1/groups/{group}/lag", get(live::lag))
        .route("/v1/cluster", get(topics::cluster))
        .route("/v1/cluster/topics", get(live::topics))
        .route("/v1/cluster/partitions", get(live::partitions))
        .route("/v1/cluster/groups", get(live::groups))
        .route("/v1/cluster/figures", get(live::figures))
        .route("/v1/live", get(live::stream))
        .route("/healthz", get(health::alive))
        .route("/readyz", get(health::ready))
        .route("/metrics", get(metrics::metrics))
        .route("/", get(registry::root))
        .route("/assets/{file}", get(dashboard::asset))
        .merge(docs::routes(app.host.extensions.clone()))
        .merge(admin::routes())
        .merge(queues::routes())
        .merge(registry::routes())
        .merge(extensions.fold(Router::new(), Router::merge))
        .merge(access::routes())
        .fallback(no_such_path)
        .method_not_allowed_fallback(no_such_method)
        .layer(axum::middleware::from_fn_with_state(
            declared::Declared::new(app.host.extensions.clone()),
            declared::checked,
        ))
        .layer(axum::middleware::from_fn_with_state(quota::Quotas::new(app.clone()), quota::throttled))
        .layer(axum::middleware::from_fn_with_state(app.clone(), access::checked))
        .layer(axum::middleware::from_fn_with_state(app.clone(), metrics::counted))
        .with_state(app)
}

async fn no_such_path(uri: Uri, headers: HeaderMap) -> Response {
    let problem =
        Problem::new(StatusCode::NOT_FOUND, "no-such-path", format!("there is no path {}", uri.path()));
    registry::refusal(problem.hint("GET /docs lists every path"), uri.path(), &headers)
}

async fn no_such_method(method: Method, uri: Uri) -> Problem {
    let detail = format!("{} does not support {method}", uri.path());
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed", detail)
        .hint("GET /docs lists the methods of every path")
}
