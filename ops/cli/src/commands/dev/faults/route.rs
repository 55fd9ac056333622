//! The HTTP route for faults, on a port of `dev` itself: POST injects one, GET lists those in effect.

use super::api::{PATH, Problem, Request};
use super::inject::Injector;
use super::network::Network;
use super::proxy;
use crate::commands::dev::plan::Plan;
use crate::commands::dev::security::Security;
use crate::commands::dev::supervisor::Event;
use crate::exit::{Exit, Failure};
use axum::extract::{DefaultBodyLimit, State};
use axum::http::header::{AUTHORIZATION, ORIGIN};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use bytes::Bytes;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};

const BODY_BYTES_MAX: usize = 16 << 10;
/// Maximum faults in progress. Further requests wait.
const REQUESTS_MAX: usize = 64;
const EXAMPLE: &str = r#"POST a document such as {"fault": "kill", "target": "leader of orders-3"}"#;

pub struct Route {
    listener: TcpListener,
    shared: Arc<RouteState>,
}

struct RouteState {
    injector: Injector,
    /// The token that callers of a secured cluster need.
    token: Option<String>,
    slots: Arc<Semaphore>,
}

impl Route {
    /// Binds the port of the route, if the plan has one. Requests wait until [`Route::serve`].
    pub fn bind(
        plan: &Plan,
        network: &Network,
        supervisor: &mpsc::UnboundedSender<Event>,
    ) -> Result<Option<Route>, Failure> {
        let Some(endpoint) = &plan.faults else { return Ok(None) };
        // The proxies need two descriptors for each connection. If this fails, fewer connections are possible.
        let _ = crate::descriptors::raise_limit();
        let shared = RouteState {
            injector: Injector::new(plan.clone(), network.clone(), supervisor.clone()),
            token: plan.security.as_ref().map(Security::new_faults_token).transpose()?,
            slots: Arc::new(Semaphore::new(REQUESTS_MAX)),
        };
        Ok(Some(Route { listener: proxy::bind(&endpoint.listen)?, shared: Arc::new(shared) }))
    }

    pub async fn serve(self) {
        let unknown =
            || async { refusal(Failure::new(Exit::NotFound, format_args!("the only route here is {PATH}"))) };
        let router = Router::new()
            .route(PATH, get(list).post(inject))
            .fallback(unknown)
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .layer(from_fn_with_state(self.shared.clone(), guard))
            .with_state(self.shared);
        // Never returns: it pauses after a failure to accept.
        let _ = axum::serve(self.listener, router).await;
    }
}

async fn guard(
    State(shared): State<Arc<RouteState>>,
    request: axum::extract::Request,
    next: Next,
) -> Response {
    let refuse = |status: StatusCode, error: &str, hint: &str| {
        (status, Json(Problem { error: error.to_owned(), hint: Some(hint.to_owned()) })).into_response()
    };
    if is_from_web_page(request.headers()) {
        return refuse(
            StatusCode::FORBIDDEN,
            "web pages may not use this route",
            "call it from the test's process",
        );
    }
    let given = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    let has = |token: &str| {
        given.is_some_and(|(scheme, given)| scheme.eq_ignore_ascii_case("bearer") && equal(given, token))
    };
    if shared.token.as_deref().is_some_and(|token| !has(token)) {
        let hint = "send the content of DATA_DIR/client/faults.token as `Authorization: Bearer …`, or name that file \
                    with --token-file";
        return refuse(StatusCode::UNAUTHORIZED, "this cluster is secured, and faults need its token", hint);
    }
    next.run(request).await
}

/// Any page that the developer has open can send requests to this machine. A browser adds `Origin` to each POST, also
/// if the page has made its own name point here, and other programs send neither header.
fn is_from_web_page(headers: &HeaderMap) -> bool {
    headers.contains_key(ORIGIN) || headers.get("sec-fetch-site").is_some_and(|site| site != "none")
}

/// Compares in a time that does not depend on the place of a difference.
fn equal(a: &str, b: &str) -> bool {
    a.len() == b.len() && a.bytes().zip(b.bytes()).fold(0, |differs, (a, b)| differs | (a ^ b)) == 0
}

async fn list(State(shared): State<Arc<RouteState>>) -> Json<Value> {
    let state = shared.injector.network.state().clone();
    let describe = |(id, faults)| {
        let mut node = json!(faults);
        node["node"] = json!(id);
        node
    };
    let nodes: Vec<Value> = state.nodes.into_iter().map(describe).collect();
    Json(
        json!({ "nodes": nodes, "drop_response": state.next_write, "responses_dropped": state.responses_dropped }),
    )
}

/// Accepts every media type, because `curl -d` names that of a form.
async fn inject(State(shared): State<Arc<RouteState>>, body: Bytes) -> Response {
    let request: Request = match serde_json::from_slice(body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&body)) {
        Ok(request) => request,
        Err(error) => return refusal(Failure::usage(format_args!("invalid request: {error}")).hint(EXAMPLE)),
    };
    let slot = shared.slots.clone().acquire_owned().await;
    // A task of its own, so that a caller that hangs up leaves no fault half-done.
    let injected = tokio::spawn(async move {
        let _slot = slot;
        shared.injector.inject(&request).await
    });
    match injected.await.unwrap_or_else(|error| Err(Failure::new(Exit::Failure, error))) {
        Ok(outcome) => Json(outcome).into_response(),
        Err(failure) => refusal(failure),
    }
}

fn refusal(failure: Failure) -> Response {
    let (status, problem) = Problem::of(failure);
    (status, Json(problem)).into_response()
}
