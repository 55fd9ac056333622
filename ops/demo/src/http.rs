//! `/v1/demo`: the demonstration over HTTP, for the dashboard's button.

use crate::control::{Control, ControlError, DemoRequest, Status};
use crate::{Forwarder, Holder, StartError, lease};
use axum::extract::State;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::AclOperation::{Alter, Describe};
use strandline_client::{Client, Error};
use strandline_gateway::AppState;
use strandline_gateway::extension::{GatewayExtension, Route, Rule, Usage};
use strandline_gateway::http::extract::{ReadRequest, WriteRequest};
use strandline_gateway::http::problem::Problem;
use strandline_gateway::route;

const SOON: Duration = Duration::from_secs(1);

/// The routes of `/v1/demo`, to be mounted in a gateway ([`strandline_gateway::Host::extensions`]).
#[derive(Clone, Debug)]
pub struct Demonstration {
    control: Arc<Control>,
    /// The connection to the process that runs the demonstration in place of this gateway.
    forwarder: Option<Arc<dyn Forwarder>>,
}

impl Demonstration {
    /// `by` is the name of this gateway for others. Unless `allowed` is true, requests to start or stop a
    /// demonstration get a 403.
    pub fn new(by: &str, allowed: bool) -> Demonstration {
        Demonstration { control: Arc::new(Control::new(by, allowed)), forwarder: None }
    }

    /// Lets a [`DemoHost`](crate::DemoHost) run the demonstration, if this gateway may start one.
    pub fn forward_to(&mut self, forwarder: Arc<dyn Forwarder>) {
        if self.control.is_allowed() {
            self.forwarder = Some(forwarder);
        }
    }
}

impl GatewayExtension for Demonstration {
    fn routes(&self) -> Vec<Route> {
        let all = [
            route!(show, Rule::Cluster(Describe), Usage::Administration),
            route!(put, Rule::Cluster(Alter), Usage::Administration),
            route!(stop, Rule::Cluster(Alter), Usage::Administration),
        ];
        all.map(|route| route.wrapped(|handler| handler.route_layer(Extension(self.clone())))).into()
    }

    fn problems(&self) -> &'static [(&'static str, &'static str)] {
        &[(
            "demo-elsewhere",
            "409: another gateway or program runs the demonstration; `elsewhere` says which",
        )]
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.control.close())
    }
}

/// Show the demonstration
///
/// Its state, rate and latencies, and the progress of its groups. A cluster has at most one; if it runs on
/// another gateway, `elsewhere` describes it. If the cluster does not answer within two seconds,
/// `elsewhereUnknown` is true.
#[utoipa::path(
    get,
    path = "/v1/demo",
    tag = "demonstration",
    responses((status = 200, description = "The state of the demonstration", body = Status))
)]
async fn show(
    State(app): State<AppState>,
    Extension(demonstration): Extension<Demonstration>,
    _: ReadRequest,
) -> Result<Response, Problem> {
    if let Some(forwarder) = &demonstration.forwarder {
        return forwarder.forward(Method::GET, Bytes::new()).await;
    }
    let status = demonstration.control.status(&app.own_client).await?;
    Ok(Json(status).into_response())
}

/// Start the demonstration, or change its rate
///
/// Needs the key `http.demo.enable`. It stops automatically after `minutes`, 15 by default. It runs in the process
/// of `strandline dev` if that has started this node, and otherwise in this gateway.
#[utoipa::path(
    put,
    path = "/v1/demo",
    tag = "demonstration",
    request_body(content = DemoRequest),
    responses(
        (status = 200, description = "The state of the demonstration", body = Status),
        (status = 403, description = "This gateway lacks `http.demo.enable`", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "Another gateway runs one", body = Problem, content_type = "application/problem+json")
    )
)]
async fn put(
    State(app): State<AppState>,
    Extension(demonstration): Extension<Demonstration>,
    request: WriteRequest,
) -> Result<Response, Problem> {
    check_allowed(&demonstration.control)?;
    let body: DemoRequest = request.json()?;
    if let Some(forwarder) = &demonstration.forwarder {
        let json = serde_json::to_vec(&body).expect("a flag and numbers are JSON");
        return forwarder.forward(Method::PUT, json.into()).await;
    }
    let status = apply(&demonstration.control, &app.own_client, &body).await?;
    Ok(status.into_response())
}

/// Stop the demonstration
///
/// Returns after it has ended. Does nothing if none is running.
#[utoipa::path(
    delete,
    path = "/v1/demo",
    tag = "demonstration",
    responses(
        (status = 200, description = "The state of the demonstration", body = Status),
        (status = 403, description = "This gateway lacks `http.demo.enable`", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "Another gateway runs it", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "None runs here, and the cluster does not say whether one runs elsewhere", body = Problem, content_type = "application/problem+json")
    )
)]
async fn stop(
    State(app): State<AppState>,
    Extension(demonstration): Extension<Demonstration>,
    _: WriteRequest,
) -> Result<Response, Problem> {
    check_allowed(&demonstration.control)?;
    if let Some(forwarder) = &demonstration.forwarder {
        return forwarder.forward(Method::DELETE, Bytes::new()).await;
    }
    let status = stop_local(&demonstration.control, &app.own_client).await?;
    Ok(status.into_response())
}

/// Starts, changes or stops the demonstration of this process.
pub(crate) async fn apply(
    control: &Control,
    client: &Client,
    request: &DemoRequest,
) -> Result<Json<Status>, Problem> {
    if !request.running {
        return stop_local(control, client).await;
    }
    control.run(client, request).await?;
    Ok(Json(control.status(client).await?))
}

pub(crate) async fn stop_local(control: &Control, client: &Client) -> Result<Json<Status>, Problem> {
    let was_local = control.stop().await;
    if !was_local {
        check_none_runs_elsewhere(client).await?;
    }
    Ok(Json(control.status(client).await?))
}

/// Waits longer than the status does, because a stop must not succeed while a demonstration may continue.
async fn check_none_runs_elsewhere(client: &Client) -> Result<(), Problem> {
    match lease::holder(client).await {
        Ok(None) => Ok(()),
        Ok(Some(holder)) => Err(elsewhere(&holder)),
        Err(error) if error.is_retriable() => Err(elsewhere_unknown(&error)),
        Err(error) => Err(error.into()),
    }
}

fn check_allowed(control: &Control) -> Result<(), Problem> {
    if control.is_allowed() {
        return Ok(());
    }
    let detail = "http.demo.enable is false on this gateway, so it starts and stops no demonstration";
    Err(Problem::new(StatusCode::FORBIDDEN, "development-only", detail)
        .hint("start the gateway with --http-demo-enable true, or run `strandline demo`"))
}

fn elsewhere(holder: &Holder) -> Problem {
    let detail = format!("a demonstration is already running in this cluster: {}", holder.by);
    let hint = format!("stop it there ({}), or wait until it ends", holder.by);
    Problem::new(StatusCode::CONFLICT, "demo-elsewhere", detail)
        .hint(hint)
        .with("elsewhere", serde_json::to_value(holder).unwrap_or_default())
}

fn elsewhere_unknown(error: &Error) -> Problem {
    let detail = format!(
        "no demonstration runs on this gateway, and the cluster did not say whether one runs on another: {}",
        error.message()
    );
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "timed-out", detail)
        .hint("try again when the cluster is available")
        .retry_after(SOON)
}

impl From<ControlError> for Problem {
    fn from(refused: ControlError) -> Problem {
        match refused {
            ControlError::Invalid(detail) => Problem::invalid(detail),
            ControlError::Start(StartError::Cluster(error)) => error.into(),
            ControlError::Start(error @ StartError::Rate(_)) => {
                Problem::invalid(format!("ratePerMinute: {error}"))
            }
            ControlError::Start(StartError::Elsewhere(holder)) => elsewhere(&holder),
            ControlError::Closed => {
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, "stopping", "this gateway is shutting down")
                    .hint("use another gateway")
                    .retry_after(SOON)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;
    use serde_json::Value;
    use strandline_gateway::{App, GatewayConfig, Host};
    use tower::ServiceExt;

    async fn get(router: &axum::Router, path: &str) -> String {
        let request = axum::http::Request::get(path).body(axum::body::Body::empty()).unwrap();
        let body = router.clone().oneshot(request).await.unwrap().into_body().collect().await.unwrap();
        String::from_utf8(body.to_bytes().to_vec()).unwrap()
    }

    #[tokio::test]
    async fn the_documentation_of_a_gateway_includes_the_demonstration() {
        let refuse = Arc::new(|_| {
            futures::FutureExt::boxed(async { Err(std::io::ErrorKind::ConnectionRefused.into()) })
        });
        let client = Client::builder().bootstrap("node:7070").connector(refuse).build().unwrap();
        let host = Host { extensions: vec![Arc::new(Demonstration::new("here", true))], ..Host::default() };
        let router =
            strandline_gateway::http::routes(App::new(GatewayConfig::default(), client, host).unwrap());
        let api: Value = serde_json::from_str(&get(&router, "/openapi.json").await).unwrap();
        assert!(["get", "put", "delete"].iter().all(|method| api["paths"]["/v1/demo"][method].is_object()));
        // Two types with one schema name would overwrite each other.
        for (schema, field) in [("Group", "coordinator"), ("DemoGroup", "phase")] {
            assert!(
                api["components"]["schemas"][schema]["properties"][field].is_object(),
                "{schema}.{field}"
            );
        }
        assert!(get(&router, "/docs").await.contains("<code>demo-elsewhere</code>"));
    }
}
