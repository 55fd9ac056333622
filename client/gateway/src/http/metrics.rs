//! `GET /metrics`: metrics of the gateway, of the node that it is mounted in, and of the process, for
//! Prometheus.

use crate::app::AppState;
use crate::metrics::CompletedRequest;
use axum::extract::{MatchedPath, Request, State};
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, Method};
use axum::response::{IntoResponse, Response};
use http_body::Body as _;
use strandline_metrics::{Format, Page, Source};
use tokio::time::Instant;
use tracing::field::Empty;
use tracing::{Instrument, Span};

/// Show metrics
///
/// Uses Prometheus's text format, or OpenMetrics if `Accept` names it.
#[utoipa::path(
    get,
    path = "/metrics",
    tag = "health",
    responses(
        (status = 200, description = "All metrics; the manual's page reference/metrics documents them", content((String = "text/plain"), (String = "application/openmetrics-text")))
    )
)]
pub(crate) async fn metrics(State(app): State<AppState>, headers: HeaderMap) -> impl IntoResponse {
    // Serializes scrapes, so that frequent ones occupy at most one thread.
    let _alone = app.scraping.lock().await;
    let accepts = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
    let format = Format::accepted(accepts);
    let own: &dyn Source = &*app;
    let mut page = Page::of(app.host.sources.iter().map(|source| &**source).chain([own]));
    for source in &app.host.sources {
        source.gather_from_logs(&mut page).await;
    }
    ([(CONTENT_TYPE, format.content_type()), (CACHE_CONTROL, "no-store")], page.render(format))
}

/// Target of request spans. It is not part of the log output; without a trace exporter a span costs one
/// atomic load.
const SPANS: &str = "strandline_spans";

/// Creates the span of a request, with attribute names from OpenTelemetry's semantic conventions.
fn span_of(app: &AppState, request: &Request, route: Option<&MatchedPath>) -> Span {
    let span = tracing::info_span!(
        target: SPANS, "request", otel.kind = "server", otel.name = Empty, http.request.method = %request.method(),
        http.route = Empty, http.response.status_code = Empty, otel.status_code = Empty
    );
    if span.is_disabled() {
        return span;
    }
    let route = route.map_or("none", MatchedPath::as_str);
    span.record("otel.name", format!("{} {route}", request.method()).as_str()).record("http.route", route);
    if let Some(adopt) = app.host.adopt {
        adopt(&span, request.headers());
    }
    span
}

/// Middleware around every route: records metrics and the span of a request, up to the response headers.
pub(super) async fn counted<F: Future<Output = Response>>(
    app: &AppState,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let began = Instant::now();
    let method: Method = request.method().clone();
    let route = request.extensions().get::<MatchedPath>().cloned();
    let received = request.body().size_hint().exact().unwrap_or(0);
    let span = span_of(app, &request, route.as_ref());
    let response = next(request).instrument(span.clone()).await;
    span.record("http.response.status_code", response.status().as_u16());
    if response.status().is_server_error() {
        span.record("otel.status_code", "ERROR");
    }
    let sent = response.body().size_hint().exact().unwrap_or(0);
    app.meters.count_request(&CompletedRequest {
        method: &method,
        route: route.as_ref().map(MatchedPath::as_str),
        status: response.status(),
        took: began.elapsed(),
        bytes: (received, sent),
    });
    response
}
