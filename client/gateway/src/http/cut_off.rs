//! Refuses callers while the node of this gateway is cut off from the cluster. Their requests would wait until their
//! timeout, although another node could serve them. Reads of this node's own data still succeed, with a header that
//! says that their topics and partitions may be out of date.

use super::problem::Problem;
use super::registry;
use crate::app::AppState;
use axum::extract::Request;
use axum::http::header::CONNECTION;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::Response;
use std::time::Duration;

/// Intervals at which a waiting change, and a waiting read of records, look at the node. A read may first have to give up
/// on other nodes.
const CHANGE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const READ_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const DETAIL: &str = "this node is cut off from the majority of the cluster";
/// Header of a response that may lack topics or partitions.
const UNCONFIRMED: &str = "strandline-unconfirmed-metadata";

pub(super) async fn sent_away<F: Future<Output = Response>>(
    app: &AppState,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let is_cut_off = || app.host.node.as_ref().is_some_and(|node| node.is_cut_off());
    let uri = request.uri().clone();
    let path = uri.path();
    let changes = !(request.method().is_safe()
        || matches!(path, "/login" | "/logout" | super::access::CALLBACK_ROUTE)
        || path.ends_with("/search"));
    if !(changes || path == "/consume" || path.ends_with("/records")) {
        return mark_if_unconfirmed(app, next(request).await);
    }
    if changes && is_cut_off() {
        return refusal(false, path, request.headers());
    }
    let becomes_cut_off = async {
        loop {
            tokio::time::sleep(if changes { CHANGE_CHECK_INTERVAL } else { READ_CHECK_INTERVAL }).await;
            if is_cut_off() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        response = next(request) => if changes { response } else { mark_if_unconfirmed(app, response) },
        () = becomes_cut_off => refusal(changes, path, &HeaderMap::new()),
    }
}

/// Marks a response if the gateway's metadata is from a node that is cut off. That need not be the gateway's own node.
fn mark_if_unconfirmed(app: &AppState, mut response: Response) -> Response {
    if app.own_client.unconfirmed_metadata().is_some() {
        response.headers_mut().insert(UNCONFIRMED, HeaderValue::from_static("true"));
    }
    response
}

fn refusal(may_have_happened: bool, path: &str, headers: &HeaderMap) -> Response {
    let problem = match may_have_happened {
        true => Problem::new(StatusCode::GATEWAY_TIMEOUT, "outcome-unknown", DETAIL)
            .may_have_happened(true)
            .hint("check at another node whether the request took effect"),
        false => Problem::new(StatusCode::SERVICE_UNAVAILABLE, "not-ready", DETAIL)
            .retry_after(Duration::from_secs(1))
            .hint("use another node"),
    };
    let mut response = registry::refusal(problem, path, headers);
    // A load balancer can choose another node for the next connection.
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response
}
