//! Decides which problems the users of tenants may see. An error of the store or the cluster may have addresses,
//! offsets, or the event of another tenant.

use super::PROBLEMS;
use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::HeaderValue;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::middleware::Next;
use axum::response::Response;
use serde_json::{Map, Value};
use std::cell::Cell;

const DETAIL: &str = "the store or the cluster is unavailable or being rebuilt; operators can see why";
/// Statuses of problems that are about the request itself.
const ABOUT_REQUEST: [u16; 8] = [400, 401, 403, 409, 413, 415, 422, 429];
/// Members of other problems that a tenant needs.
const KEPT: [&str; 6] = ["type", "title", "status", "may_have_happened", "retry_after_ms", "results"];

tokio::task_local! {
    static IS_TENANT: Cell<bool>;
}

/// Notes that the caller of the current request is no operator.
pub(super) fn note_tenant() {
    let _ = IS_TENANT.try_with(|is_tenant| is_tenant.set(true));
}

/// The layer around all routes of the pipeline.
pub(super) async fn layer(request: Request, next: Next) -> Response {
    let handled = async { (next.run(request).await, IS_TENANT.with(Cell::get)) };
    let (response, is_tenant) = IS_TENANT.scope(Cell::new(false), handled).await;
    let status = response.status().as_u16();
    if !is_tenant || status < 400 || ABOUT_REQUEST.contains(&status) {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    // The body is this gateway's own, and is in memory.
    let problem = serde_json::from_slice(&to_bytes(body, usize::MAX).await.unwrap_or_default());
    parts.headers.remove(CONTENT_LENGTH);
    // An export of logs may have had its problem in Protobuf.
    parts.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    Response::from_parts(parts, redacted(problem.unwrap_or_default()).to_string().into())
}

fn redacted(mut problem: Map<String, Value>) -> Value {
    let kind = problem.get("type").and_then(|kind| kind.as_str()?.rsplit('#').next()).unwrap_or_default();
    if kind != "store-unavailable" && PROBLEMS.iter().any(|(own, _)| *own == kind) {
        return problem.into();
    }
    tracing::debug!(detail = ?problem.get("detail"), "hiding a problem from a tenant");
    problem.retain(|name, _| KEPT.contains(&name.as_str()));
    problem.insert("detail".into(), DETAIL.into());
    let results = problem.get_mut("results").and_then(Value::as_array_mut).into_iter().flatten();
    results.filter(|result| result["status"] == "error").for_each(|result| result["reason"] = DETAIL.into());
    problem.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::Body;
    use axum::http::StatusCode;
    use strandline_gateway::http::problem::Problem;
    use tower::ServiceExt;

    #[tokio::test]
    async fn only_operators_see_the_errors_of_the_store_and_the_cluster() {
        for (is_tenant, status, kind, is_shown) in [
            (false, 503, "store-unavailable", true),
            (true, 503, "store-unavailable", false),
            (true, 416, "offset-out-of-range", false),
            (true, 404, "no-such-webhook", true),
            (true, 400, "invalid-request", true),
        ] {
            let handler = move || async move {
                if is_tenant {
                    note_tenant();
                }
                Problem::new(StatusCode::from_u16(status).unwrap(), kind, "offset 77")
                    .with("highWatermark", 77)
            };
            let router = axum::Router::new().fallback(handler).layer(axum::middleware::from_fn(layer));
            let response = router.oneshot(Request::new(Body::empty())).await.unwrap();
            let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
            assert_eq!(String::from_utf8_lossy(&body).contains("77"), is_shown, "{body:?}");
        }
    }
}
