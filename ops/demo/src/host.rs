//! A demonstration outside of the gateways that control it, so that it continues when their nodes are killed.
//!
//! ```text
//!  dashboard ─► /v1/demo of any gateway ─► Forwarder ─► DemoHost ─► Control
//!               logins, permissions, admission
//! ```

use crate::control::{Control, DemoRequest, Status};
use crate::http::{apply, stop_local};
use axum::extract::State;
use axum::http::Method;
use axum::response::Response;
use axum::routing::get;
use axum::{Json, Router};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::fmt::Debug;
use std::sync::Arc;
use strandline_client::Client;
use strandline_gateway::http::problem::Problem;

/// Forwards a gateway's requests to a [`DemoHost`].
pub trait Forwarder: Debug + Send + Sync {
    /// Sends a request to [`DemoHost::router`], and returns its response. Fails if there is none.
    fn forward(&self, method: Method, body: Bytes) -> BoxFuture<'_, Result<Response, Problem>>;
}

/// Runs the demonstration for the gateways that forward their requests to it.
#[derive(Clone, Debug)]
pub struct DemoHost {
    control: Arc<Control>,
    client: Client,
}

impl DemoHost {
    /// `by` is the name of this process for others.
    pub fn new(by: &str, client: Client) -> DemoHost {
        DemoHost { control: Arc::new(Control::new(by, true)), client }
    }

    /// Returns the methods of `/v1/demo` at `path`. They check no permissions.
    pub fn router(&self, path: &str) -> Router {
        Router::new().route(path, get(show).put(put).delete(stop)).with_state(self.clone())
    }

    /// Stops the demonstration for good, and waits for its end.
    pub async fn close(&self) {
        self.control.close().await;
    }
}

async fn show(State(host): State<DemoHost>) -> Result<Json<Status>, Problem> {
    Ok(Json(host.control.status(&host.client).await?))
}

async fn put(State(host): State<DemoHost>, body: Bytes) -> Result<Json<Status>, Problem> {
    let request: DemoRequest =
        serde_json::from_slice(&body).map_err(|error| Problem::invalid(format!("the body: {error}")))?;
    apply(&host.control, &host.client, &request).await
}

async fn stop(State(host): State<DemoHost>) -> Result<Json<Status>, Problem> {
    stop_local(&host.control, &host.client).await
}
