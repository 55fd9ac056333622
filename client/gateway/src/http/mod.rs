//! The HTTP routes and their shared middleware.

pub(crate) mod access;
mod admin;
pub mod admission;
mod atomic;
mod bottlenecks;
pub(crate) mod cloudevents;
mod consume;
mod cut_off;
mod dashboard;
pub(crate) mod declaration;
pub(crate) mod decompression;
mod docs;
mod document;
pub(crate) mod dot_segments;
pub mod extract;
mod groups;
mod health;
mod history;
pub(crate) mod idempotency;
pub(crate) mod instances;
mod lag;
mod live;
pub mod logs;
mod metrics;
pub(crate) mod nesting;
mod option_checks;
pub mod problem;
mod produce;
mod queues;
mod quota;
pub(crate) mod readiness;
mod records_body;
pub(crate) mod registry;
mod search;
mod sender_id;
mod sorting;
mod topics;
mod typed;
mod upload;
mod values;

pub use option_checks::no_body;

use crate::app::AppState;
use crate::extension::GatewayExtension;
use crate::route;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::Response;
use axum::routing::get;
use declaration::{Policies, Route, Rule, Usage};
use problem::Problem;
use std::sync::Arc;
use strandline_client::AclOperation::{Delete, Describe, Read, Write};

/// Every route of a gateway with these extensions.
fn table(extensions: &[Arc<dyn GatewayExtension>]) -> Vec<Route> {
    let mut all = vec![
        route!(produce::produce, Rule::Topics(Write), Usage::Produce),
        route!(produce::produce_to, Rule::Topics(Write), Usage::Produce),
        route!(produce::export_logs, Rule::Topics(Write), Usage::Produce),
        route!(consume::consume, Rule::Topics(Read), Usage::Consume),
        route!(consume::consume_from, Rule::Topics(Read), Usage::Consume),
        route!(search::search, Rule::Topics(Read), Usage::Consume).wrapped(search::with_turns),
        route!(topics::list, Rule::LoggedIn, Usage::Administration),
        route!(topics::create, Rule::LoggedIn, Usage::Administration),
        route!(topics::describe, Rule::Topics(Describe), Usage::Administration),
        route!(topics::delete, Rule::Topics(Delete), Usage::Administration),
        route!(topics::offsets, Rule::Topics(Describe), Usage::Administration),
        route!(bottlenecks::topic_bottlenecks, Rule::Topics(Describe), Usage::Administration),
        route!(groups::list, Rule::LoggedIn, Usage::Administration),
        route!(groups::describe, Rule::Group(Describe, Describe), Usage::Administration),
        route!(groups::delete, Rule::Group(Delete, Describe), Usage::Administration),
        route!(groups::offsets, Rule::Group(Describe, Describe), Usage::Administration),
        route!(bottlenecks::group_bottlenecks, Rule::Group(Describe, Describe), Usage::Administration),
        route!(groups::set_offsets, Rule::Group(Read, Read), Usage::Administration),
        route!(groups::join, Rule::Group(Read, Read), Usage::Application),
        route!(groups::poll, Rule::Group(Read, Read), Usage::Deliver),
        route!(groups::commit, Rule::Group(Read, Read), Usage::Application),
        route!(groups::leave, Rule::Group(Read, Read), Usage::Application),
        route!(lag::lag, Rule::Group(Describe, Describe), Usage::Administration),
        route!(topics::cluster, Rule::Cluster(Describe), Usage::Administration),
        route!(live::topics, Rule::Cluster(Describe), Usage::Administration),
        route!(live::partitions, Rule::Cluster(Describe), Usage::Administration),
        route!(live::groups, Rule::Cluster(Describe), Usage::Administration),
        route!(history::topic, Rule::Cluster(Describe), Usage::Administration),
        route!(history::group, Rule::Cluster(Describe), Usage::Administration),
        route!(live::figures, Rule::Cluster(Describe), Usage::Administration),
        route!(live::stream, Rule::Cluster(Describe), Usage::Administration),
        route!(metrics::metrics, Rule::Cluster(Describe), Usage::Administration),
        route!(health::alive, Rule::Open, Usage::Administration),
        route!(health::ready, Rule::Open, Usage::Administration),
        Route::plain("/", get(registry::root), Rule::Page, Usage::Administration),
        Route::plain("/assets/{file}", get(dashboard::asset), Rule::Open, Usage::Administration),
    ];
    all.extend(docs::routes(extensions.to_vec()));
    all.extend(access::routes());
    all.extend(admin::routes());
    all.extend(queues::routes());
    all.extend(registry::routes());
    all.extend(extensions.iter().flat_map(|extension| extension.routes()));
    all
}

/// Builds the router with every route of the gateway and its extensions.
pub fn routes(app: AppState) -> Router {
    let table = table(&app.host.extensions);
    app.policies.get_or_init(|| Policies::of(&table));
    table
        .into_iter()
        .fold(Router::<AppState>::new(), |router, route| router.route(&route.path, route.handler))
        .fallback(no_such_path)
        .method_not_allowed_fallback(no_such_method)
        .layer(axum::middleware::from_fn_with_state(
            option_checks::DeclaredInputs::new(app.host.extensions.clone()),
            option_checks::checked,
        ))
        .layer(axum::middleware::from_fn_with_state(quota::Quotas::new(app.clone()), quota::throttled))
        .layer(axum::middleware::from_fn_with_state(app.clone(), admitted))
        .with_state(app)
}

/// The three outer steps of a request. They share a layer, because each layer clones all inner ones for each request.
async fn admitted(State(app): State<AppState>, request: Request, next: Next) -> Response {
    let app = &app;
    let checked = move |request: Request| Box::pin(access::checked(app.clone(), request, next));
    metrics::counted(app, request, move |request| cut_off::sent_away(app, request, checked)).await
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
