//! Definitions of the gateway's metrics, in the order of the documentation page.

use strandline_metrics::Metric;

macro_rules! table {
    ($($name:ident = $kind:ident($($argument:tt)*);)*) => {
        $(pub(super) const $name: Metric = Metric::$kind($($argument)*);)*
        /// All metrics of the gateway.
        pub const METRICS: &[&Metric] = &[$(&$name),*];
    };
}

table! {
    HTTP_REQUESTS = counter("strandline_http_requests_total", &["method", "route", "status"],
        "Requests served, by route template (none: no matching route) and status class");
    HTTP_DURATION = histogram("strandline_http_request_duration_seconds", &["method", "route"],
        "Time until the response headers were ready, including the time that a read waits for records");
    HTTP_RECEIVED = counter("strandline_http_received_bytes_total", &[],
        "Declared sizes of request bodies, whether accepted or not");
    HTTP_SENT = counter("strandline_http_sent_bytes_total", &[], "Sizes of response bodies, without streams");
    RECORDS = counter("strandline_http_records_total", &["direction"],
        "Records written (in) and read (out) over HTTP");
    REFUSED = counter("strandline_http_refused_total", &["reason"],
        "Requests refused with 429, by the limit that they exceeded");
    KEYS_FORGOTTEN = counter("strandline_http_idempotency_keys_forgotten_total", &[],
        "Responses for an Idempotency-Key dropped within their window, beyond http.idempotency.max.keys or 32 MiB");
    IN_FLIGHT = gauge("strandline_http_in_flight_requests", &["class"], "Requests in flight");
    IN_FLIGHT_MAX = gauge("strandline_http_in_flight_requests_max", &["class"],
        "Maximum number of requests in flight (http.max.inflight.requests, http.max.inflight.reads)");
    IN_FLIGHT_BYTES = gauge("strandline_http_in_flight_bytes", &[], "Bytes of request bodies in memory");
    IN_FLIGHT_BYTES_MAX = gauge("strandline_http_in_flight_bytes_max", &[],
        "Maximum bytes of request bodies in memory (http.max.inflight.bytes)");
    RESPONSE_BYTES = gauge("strandline_http_response_bytes", &[], "Bytes of responses with records in memory");
    RESPONSE_BYTES_MAX = gauge("strandline_http_response_bytes_max", &[],
        "Memory for responses with records (the gateway's part of fetch.inflight.max.bytes)");
    MEMORY_WAITS = counter("strandline_http_memory_waits_total", &[],
        "Times that a read waited for the memory of its response");
    MEMORY_WAIT_SECONDS = counter("strandline_http_memory_wait_seconds_total", &[],
        "Time for which reads waited for the memory of their responses");
    CONNECTIONS_CLOSED = counter("strandline_http_connections_closed_total", &["reason"],
        "Connections of silent or slow clients that the gateway closed, with the reasons of strandline_connections_closed_total");
    CONNECTIONS = gauge("strandline_http_connections", &[], "Open HTTP connections");
    CONNECTIONS_MAX = gauge("strandline_http_connections_max", &[],
        "Maximum number of open HTTP connections (max.connections)");
    STREAMS = gauge("strandline_http_event_streams", &[],
        "Open streams of server-sent events, one per dashboard");
    STREAMS_MAX = gauge("strandline_http_event_streams_max", &[],
        "Maximum number of open streams of server-sent events");
}
