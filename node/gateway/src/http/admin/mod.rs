//! Administration over HTTP, for the dashboard and for scripts: settings, partitions and purges of topics, resets of
//! groups, users and access rules, and the status of nodes, transactions and links.
//!
//! The gateway makes each change with its own login, after [`super::access`] has asked the cluster whether the caller
//! has the right that the same Kafka request needs. The nodes' other checks do not depend on who asks.

mod acls;
mod links;
mod me;
mod node_config;
mod purge;
mod reset;
mod topics;
mod transactions;
mod usage;
mod users;

pub use acls::AccessRule;

use crate::app::AppState;
use axum::Router;
use axum::routing::{delete, get, post, put};
use utoipa::OpenApi;

#[derive(OpenApi)]
#[openapi(paths(
    me::show,
    topics::configs,
    topics::alter,
    topics::add_partitions,
    usage::show,
    reset::reset,
    users::list,
    users::add,
    users::set_password,
    users::remove,
    acls::list,
    acls::add,
    acls::remove,
    links::list,
    purge::purge,
    node_config::show,
    transactions::list,
))]
struct Api;

/// Adds the description of the routes.
pub(super) fn document(api: &mut utoipa::openapi::OpenApi) {
    api.merge(Api::openapi());
}

pub(super) fn routes() -> Router<AppState> {
    Router::new()
        .route("/v1/me", get(me::show))
        .route("/v1/topics/{topic}/configs", get(topics::configs).post(topics::alter))
        .route("/v1/topics/{topic}/partitions", post(topics::add_partitions))
        .route("/v1/topics/{topic}/usage", get(usage::show))
        .route("/v1/groups/{group}/reset", post(reset::reset))
        .route("/v1/users", get(users::list).post(users::add))
        .route("/v1/users/{user}", delete(users::remove))
        .route("/v1/users/{user}/password", put(users::set_password))
        .route("/v1/acls", get(acls::list).post(acls::add))
        .route("/v1/acls/remove", post(acls::remove))
        .route("/v1/links", get(links::list))
        .route("/v1/topics/{topic}/records", delete(purge::purge))
        .route("/v1/cluster/nodes/{node}/configs", get(node_config::show))
        .route("/v1/transactions", get(transactions::list))
}
