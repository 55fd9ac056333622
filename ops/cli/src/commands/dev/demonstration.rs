//! The demonstration of the dashboards. It runs in the process of `dev`, so that the user can kill any node meanwhile.
//!
//! `dev` serves it on a loopback port, and the nodes forward `/v1/demo` to that port after they have checked the
//! caller. The path is a secret that only the nodes get, so that no other program can avoid these checks.

use super::plan::Plan;
use super::ready;
use crate::commands::serve::runtime;
use crate::commands::user::generate_password;
use crate::exit::{Exit, Failure};
use axum::BoxError;
use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::Full;
use hyper_util::rt::TokioExecutor;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Client, tcp_connector};
use strandline_demo::{DemoHost, Forwarder};
use strandline_gateway::http::problem::Problem;

/// The variable in which a node gets the URL. Other users of the machine could read a flag.
pub const URL_VARIABLE: &str = "STRANDLINE_DEV_DEMO_URL";
/// The demonstration has threads of its own, so that a high rate delays neither restarts nor the proxies for faults.
const THREADS: usize = 2;
/// First and maximum delay between retries, as in an application with the SDK's defaults.
const RETRY_FIRST: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_millis(250);
/// Time limit for a call of the SDK with its retries.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for the demonstration to release its lease when `dev` stops. Without a working cluster, it cannot.
const STOP_WITHIN: Duration = Duration::from_secs(3);
/// Time limit for a forwarded request. A start may wait for its topics, and then for the lease.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The side of `dev`. Its threads end with the process.
pub struct DemoServer {
    host: DemoHost,
    url: String,
}

impl DemoServer {
    /// Serves requests from now on. Returns `None` if the user has secured the nodes with settings of their own: `dev`
    /// may lack the permissions then, so each node runs the demonstration itself.
    pub fn start(plan: &Plan) -> Result<Option<DemoServer>, Failure> {
        if plan.has_security_of_user() {
            return Ok(None);
        }
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(cannot_listen)?;
        listener.set_nonblocking(true).map_err(cannot_listen)?;
        let address = listener.local_addr().map_err(cannot_listen)?;
        let path = format!("/{}", generate_password());
        let host = DemoHost::new(&format!("strandline dev, process {}", std::process::id()), client(plan)?);
        let router = host.router(&path);
        let runtime = runtime(THREADS)?;
        std::thread::spawn(move || {
            runtime.block_on(async {
                let listener = tokio::net::TcpListener::from_std(listener)?;
                // Never returns: it pauses after a failure to accept.
                axum::serve(listener, router).await
            })
        });
        Ok(Some(DemoServer { host, url: format!("http://{address}{path}") }))
    }

    /// The value of [`URL_VARIABLE`].
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Ends a demonstration that runs, so that its lease does not delay one after the next start.
    pub async fn stop(&self) {
        let _ = tokio::time::timeout(STOP_WITHIN, self.host.close()).await;
    }
}

fn cannot_listen(error: std::io::Error) -> Failure {
    Failure::new(Exit::Failure, format_args!("cannot listen on a free port of 127.0.0.1: {error}"))
}

/// Returns a client that reaches the nodes of the plan directly, and nodes that join later at their advertised addresses.
fn client(plan: &Plan) -> Result<Client, Failure> {
    let direct = ready::direct_addresses(&plan.nodes);
    let connect = tcp_connector();
    let client = ready::client(&plan.nodes, plan.security.as_ref())
        .connector(Arc::new(move |address: String| match direct.get(&address) {
            Some(direct) => connect(direct.clone()),
            None => connect(address),
        }))
        .client_id("strandline-demo")
        .operation_timeout(OPERATION_TIMEOUT)
        .retry_backoff(RETRY_FIRST, RETRY_MAX);
    Ok(client.build()?)
}

/// The side of a node.
pub struct DevForwarder {
    url: String,
}

impl std::fmt::Debug for DevForwarder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DevForwarder")
    }
}

impl DevForwarder {
    /// Returns `None` unless `dev` has started this process and runs the demonstration for it.
    pub fn of_this_process() -> Option<DevForwarder> {
        let url = std::env::var(URL_VARIABLE).ok()?;
        Some(DevForwarder { url })
    }

    async fn exchange(&self, method: Method, body: Bytes) -> Result<Response, BoxError> {
        let request = Request::builder().method(method).uri(self.url.as_str()).body(Full::new(body))?;
        let client = hyper_util::client::legacy::Client::builder(TokioExecutor::new()).build_http();
        let (head, body) = client.request(request).await?.into_parts();
        let body = to_bytes(Body::new(body), RESPONSE_BYTES_MAX).await?;
        Ok(Response::from_parts(head, Body::from(body)))
    }
}

impl Forwarder for DevForwarder {
    fn forward(&self, method: Method, body: Bytes) -> BoxFuture<'_, Result<Response, Problem>> {
        Box::pin(async move {
            let is_change = method != Method::GET;
            let why = match tokio::time::timeout(FORWARD_TIMEOUT, self.exchange(method, body)).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => error.to_string(),
                Err(elapsed) => elapsed.to_string(),
            };
            let detail = format!("`strandline dev`, which runs the demonstration, does not respond: {why}");
            let problem = if is_change {
                Problem::new(StatusCode::GATEWAY_TIMEOUT, "outcome-unknown", detail).may_have_happened(true)
            } else {
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, "timed-out", detail)
            };
            Err(problem.hint("if it is suspended, let it continue in its terminal"))
        })
    }
}
