//! Trace spans of client requests: one for each produce and fetch request, and one for each other call.
//!
//! Their target is [`SPANS`], which the log ignores. Unless a subscriber asks for it, a span costs one atomic
//! load, and its fields are not computed.

use crate::error::ServeError;
use crate::partition::ProduceResult;
use crate::partition::broker::Broker;
use strandline_record::TopicPartition;
use tonic::codegen::http;
use tracing::Span;
use tracing::field::Empty;

/// Target of all spans.
pub const SPANS: &str = "strandline_spans";

/// Span of a produce or fetch request. It ends when this is dropped.
#[derive(Debug)]
pub struct Request(Span);

impl Request {
    pub fn produce(protocol: &'static str, partitions: usize, bytes: usize) -> Self {
        Request(tracing::info_span!(
            target: SPANS, "produce", otel.kind = "server", protocol, partitions, bytes,
            topic = Empty, outcome = Empty, otel.status_code = Empty
        ))
    }

    pub fn fetch(protocol: &'static str, partitions: usize) -> Self {
        Request(tracing::info_span!(
            target: SPANS, "fetch", otel.kind = "server", protocol, partitions,
            bytes = Empty, topic = Empty, outcome = Empty, otel.status_code = Empty
        ))
    }

    /// Records the topic of the first partition in the request.
    pub fn record_topic(&self, broker: &Broker, first: impl FnOnce() -> Option<TopicPartition>) {
        if !self.0.is_disabled()
            && let Some(partition) = first().and_then(|tp| broker.partition(tp))
        {
            self.0.record("topic", &**partition.topic());
        }
    }

    /// Records the outcome of a produce request: the first error, if there is one.
    pub fn produced<'a>(&self, results: impl IntoIterator<Item = &'a ProduceResult>) {
        if !self.0.is_disabled() {
            self.ends(
                results.into_iter().find_map(|result| result.as_ref().err()).map(ServeError::to_string),
            );
        }
    }

    /// Records the size of a fetch response and its first error.
    pub fn fetched(&self, bytes: usize, error: Option<String>) {
        self.0.record("bytes", bytes);
        self.ends(error);
    }

    pub fn is_traced(&self) -> bool {
        !self.0.is_disabled()
    }

    fn ends(&self, error: Option<String>) {
        match error {
            None => self.0.record("outcome", "ok"),
            Some(error) => self.0.record("outcome", error.as_str()).record("otel.status_code", "ERROR"),
        };
    }
}

/// Span of a unary call of the SDK's service. The streams have spans for their requests instead.
pub fn call_span(request: &http::Request<()>) -> Span {
    match request.uri().path().rsplit('/').next() {
        Some("Produce" | "Fetch") | None => Span::none(),
        Some(method) => call("grpc", || method.to_owned()),
    }
}

/// Span of any other request, with its name in the protocol.
pub fn call(protocol: &'static str, method: impl FnOnce() -> String) -> Span {
    let span = tracing::info_span!(target: SPANS, "call", otel.kind = "server", otel.name = Empty, protocol);
    if !span.is_disabled() {
        span.record("otel.name", method().as_str());
    }
    span
}
