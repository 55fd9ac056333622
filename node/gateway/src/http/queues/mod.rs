//! Work queues over HTTP. The gateway keeps no state for them, so every gateway takes every receipt.

mod acknowledge;
mod receive;
pub(super) mod status;

use super::groups::check_group;
use super::problem::Problem;
use crate::app::{App, AppState};
use axum::Router;
use axum::routing::{get, post};
use serde::Deserialize;
use utoipa::{IntoParams, OpenApi};

/// Most records in a response, and most acknowledgements in a request.
const MAX_RECORDS: usize = 1_000;

#[derive(OpenApi)]
#[openapi(paths(receive::receive, acknowledge::acknowledge, status::list, status::describe))]
struct Api;

/// Adds the description of the routes.
pub(super) fn document(api: &mut utoipa::openapi::OpenApi) {
    api.merge(Api::openapi());
}

pub(super) fn routes() -> Router<AppState> {
    Router::new()
        .route("/v1/queues", get(status::list))
        .route("/v1/queues/{topic}/{group}", get(status::describe))
        .route("/v1/queues/{topic}/{group}/receive", post(receive::receive))
        .route("/v1/queues/{topic}/{group}/acknowledge", post(acknowledge::acknowledge))
}

/// A queue: one topic, as one share group reads it.
#[derive(Clone, Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct QueueName {
    /// Name of the topic.
    topic: String,
    /// Name of the share group.
    group: String,
}

impl QueueName {
    /// Checks both names, and the caller's right on the topic. The route's rule has checked the group.
    async fn check(&self, app: &App) -> Result<(), Problem> {
        check_group(&self.group)?;
        app.topic(&self.topic).await.map(drop)
    }
}
