//! Request metrics by route.

use super::table::*;
use axum::http::{Method, StatusCode};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_metrics::{Counter, Histogram, LATENCY, Labels, Page};

/// Status classes. 429 is separate because it tells clients to slow down.
const STATUSES: [&str; 5] = ["2xx", "3xx", "4xx", "429", "5xx"];

#[derive(Debug)]
struct Route {
    took: Histogram,
    responses: [Counter; STATUSES.len()],
}

impl Default for Route {
    fn default() -> Self {
        Route { took: Histogram::new(LATENCY), responses: Default::default() }
    }
}

/// A request whose response headers are ready.
pub(crate) struct CompletedRequest<'a> {
    pub(crate) method: &'a Method,
    /// Template of the route; `None` if no route matches.
    pub(crate) route: Option<&'a str>,
    pub(crate) status: StatusCode,
    /// Time until the response headers were ready.
    pub(crate) took: Duration,
    /// Sizes of the request and response bodies, 0 if unknown.
    pub(crate) bytes: (u64, u64),
}

/// Method and route template.
type Key = (&'static str, Box<str>);

/// Metrics of all routes. Their number is bounded by that of the router.
#[derive(Debug, Default)]
pub(crate) struct HttpMeters {
    routes: RwLock<BTreeMap<Key, Arc<Route>>>,
    received: Counter,
    sent: Counter,
}

fn name_of(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::HEAD => "HEAD",
        Method::POST => "POST",
        Method::PUT => "PUT",
        Method::DELETE => "DELETE",
        _ => "other",
    }
}

fn status_of(status: StatusCode) -> usize {
    match status.as_u16() {
        429 => 3,
        500.. => 4,
        400.. => 2,
        300.. => 1,
        _ => 0,
    }
}

impl HttpMeters {
    pub(crate) fn count(&self, request: &CompletedRequest<'_>) {
        let route = self.route(name_of(request.method), request.route.unwrap_or("none"));
        route.took.record(request.took);
        route.responses[status_of(request.status)].inc();
        self.received.add(request.bytes.0);
        self.sent.add(request.bytes.1);
    }

    fn route(&self, method: &'static str, template: &str) -> Arc<Route> {
        let key = (method, Box::from(template));
        if let Some(route) = self.routes.read().get(&key) {
            return route.clone();
        }
        self.routes.write().entry(key).or_default().clone()
    }

    pub(super) fn gather(&self, page: &mut Page) {
        for ((method, template), route) in &*self.routes.read() {
            page.family(&HTTP_DURATION).add(Labels::new(&[method, template]), route.took.reading());
            for (status, count) in STATUSES.iter().zip(&route.responses).filter(|(_, count)| count.get() > 0)
            {
                page.add(&HTTP_REQUESTS, &[method, template, status], count.get());
            }
        }
        page.add(&HTTP_RECEIVED, &[], self.received.get());
        page.add(&HTTP_SENT, &[], self.sent.get());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_metrics::Format;

    fn request(method: &Method, route: Option<&'static str>, status: u16) -> String {
        let meters = HttpMeters::default();
        let status = StatusCode::from_u16(status).unwrap();
        meters.count(&CompletedRequest {
            method,
            route,
            status,
            took: Duration::from_millis(3),
            bytes: (7, 11),
        });
        let mut page = Page::default();
        meters.gather(&mut page);
        page.render(Format::Text)
    }

    #[test]
    fn requests_are_counted_by_route_and_status() {
        let text = request(&Method::POST, Some("/produce"), 429);
        for line in [
            "strandline_http_requests_total{method=\"POST\",route=\"/produce\",status=\"429\"} 1\n",
            "strandline_http_request_duration_seconds_count{method=\"POST\",route=\"/produce\"} 1\n",
            "strandline_http_received_bytes_total 7\n",
            "strandline_http_sent_bytes_total 11\n",
        ] {
            assert!(text.contains(line), "{line}{text}");
        }
    }

    #[test]
    fn values_chosen_by_clients_do_not_become_labels() {
        let method = Method::from_bytes(b"NOVEL").unwrap();
        let text = request(&method, None, 404);
        assert!(text.contains("{method=\"other\",route=\"none\",status=\"4xx\"} 1\n"), "{text}");
    }

    #[test]
    fn every_status_code_has_a_class() {
        let classes = [200, 204, 304, 400, 404, 429, 431, 500, 503]
            .map(|status| STATUSES[status_of(StatusCode::from_u16(status).unwrap())]);
        assert_eq!(classes, ["2xx", "2xx", "3xx", "4xx", "4xx", "429", "4xx", "5xx", "5xx"]);
    }
}
