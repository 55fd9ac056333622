//! Spans by OpenTelemetry's conventions for messaging, and W3C Trace Context in the headers of records.
//!
//! The spans are those of `tracing`, and the layer of `tracing-opentelemetry` exports them. The headers are read and
//! written here, because OpenTelemetry's global propagator does nothing unless the application sets one.

use crate::consumer::ConsumerHandle;
use crate::error::{Error, ErrorKind, Result};
use crate::inner::Inner;
use crate::producer::DeliveryHandle;
use crate::queue::Job;
use crate::record_ref::RecordRef;
use crate::types::{ConsumerRecord, Header, last_header};
use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId};
use tracing::Span;
use tracing::field::Empty;
use tracing_opentelemetry::OpenTelemetrySpanExt;

const TRACEPARENT: &str = "traceparent";
const TRACESTATE: &str = "tracestate";
/// Tools show the spans of this SDK and of Kafka's clients as one system only if they agree on this.
const SYSTEM: &str = "kafka";
/// The longest `tracestate` that is passed on.
const TRACESTATE_BYTES_MAX: usize = 512;

/// The span of a record that is being sent, and the record's headers with the trace context.
pub(crate) struct TracedSend {
    span: Span,
    headers: Vec<Header>,
}

impl TracedSend {
    /// Returns `None` if the record belongs to no trace.
    pub(crate) fn start(client_id: &str, record: &RecordRef<'_>) -> Option<TracedSend> {
        let span = tracing::info_span!(
            "send",
            otel.name = format!("send {}", record.topic),
            otel.kind = "producer",
            otel.status_code = Empty,
            messaging.system = SYSTEM,
            messaging.operation.name = "send",
            "messaging.operation.type" = "send",
            messaging.client.id = client_id,
            messaging.destination.name = record.topic,
            messaging.destination.partition.id = Empty,
            messaging.kafka.offset = Empty,
            messaging.kafka.message.tombstone = record.value.is_none().then_some(true),
            server.address = Empty,
            server.port = Empty,
            "error.type" = Empty,
        );
        let mut headers = record.headers.to_vec();
        if let Some(given) = creation_context(record.headers) {
            // The application passes on a context, which stays the record's own.
            span.add_link(given);
            return Some(TracedSend { span, headers });
        }
        // A filter may have disabled this span, and the trace must go on.
        let context = if span.is_disabled() { Span::current().context() } else { span.context() };
        let context = context.span().span_context().clone();
        if !context.is_valid() {
            return None;
        }
        headers.retain(|header| header.key != TRACEPARENT && header.key != TRACESTATE);
        let flags = context.trace_flags() & TraceFlags::SAMPLED;
        let parent = format!("00-{}-{}-{:02x}", context.trace_id(), context.span_id(), flags.to_u8());
        headers.push(Header::new(TRACEPARENT, Some(parent.into())));
        let state = context.trace_state().header();
        if !state.is_empty() {
            headers.push(Header::new(TRACESTATE, Some(state.into())));
        }
        Some(TracedSend { span, headers })
    }

    pub(crate) fn headers(&self) -> &[Header] {
        &self.headers
    }

    /// Keeps the span open until the record is settled, if it was added to a batch.
    pub(crate) fn finish(self, inner: &Inner, added: &Result<DeliveryHandle>) {
        match added {
            Ok(handle) => self.keep_open(inner, handle),
            Err(error) => record_outcome(&self.span, Err(error)),
        }
    }

    /// Keeps the span open until the record of `handle` is settled.
    pub(crate) fn keep_open(self, inner: &Inner, handle: &DeliveryHandle) {
        record_server(&self.span, inner.leader_address(handle.topic(), handle.partition()).as_deref());
        self.span.record("messaging.destination.partition.id", handle.partition().to_string());
        handle.keep_open(self.span);
    }
}

/// Notes the `host:port` of the partition's leader, if it is known.
fn record_server(span: &Span, leader: Option<&str>) {
    let Some((host, port)) = leader.and_then(|address| address.rsplit_once(':')) else { return };
    span.record("server.address", host.trim_matches(['[', ']']));
    span.record("server.port", port.parse::<i64>().ok());
}

/// Notes the offset of a record that was sent, or its error.
pub(crate) fn record_outcome(span: &Span, outcome: Result<Option<i64>, &Error>) {
    match outcome {
        Ok(offset) => span.record("messaging.kafka.offset", offset),
        Err(error) => span.record("otel.status_code", "error").record("error.type", error_type(error)),
    };
}

/// Returns the name of an error's kind without its values, of which there would be too many.
fn error_type(error: &Error) -> String {
    match error.kind() {
        ErrorKind::Broker(code) => format!("{code:?}"),
        kind => format!("{kind:?}").chars().take_while(char::is_ascii_alphanumeric).collect(),
    }
}

/// Returns the context in which a record was sent. A header that is not valid counts as missing.
fn creation_context(headers: &[Header]) -> Option<SpanContext> {
    let text = |name: &str| std::str::from_utf8(last_header(headers, name.as_bytes())?).ok();
    let mut parts = text(TRACEPARENT)?.trim().split('-');
    let is_hex = |part: &&str| part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let mut digits = |count: usize| parts.next().filter(|part| part.len() == count).filter(is_hex);
    let version = digits(2).filter(|version| *version != "ff")?;
    let trace = TraceId::from_hex(digits(32)?).ok()?;
    let span = SpanId::from_hex(digits(16)?).ok()?;
    let flags = TraceFlags::new(u8::from_str_radix(digits(2)?, 16).ok()?) & TraceFlags::SAMPLED;
    // Later versions may have further parts.
    if version == "00" && parts.next().is_some() {
        return None;
    }
    let state = text(TRACESTATE).filter(|state| state.len() <= TRACESTATE_BYTES_MAX);
    let state = state.and_then(|state| state.parse().ok()).unwrap_or_default();
    Some(SpanContext::new(trace, span, flags, true, state)).filter(SpanContext::is_valid)
}

fn process_span(client_id: &str, group: Option<&str>, leader: Option<&str>, record: &ConsumerRecord) -> Span {
    let span = tracing::info_span!(
        "process",
        otel.name = format!("process {}", record.topic),
        otel.kind = "consumer",
        otel.status_code = Empty,
        messaging.system = SYSTEM,
        messaging.operation.name = "process",
        "messaging.operation.type" = "process",
        messaging.client.id = client_id,
        messaging.consumer.group.name = group,
        messaging.destination.name = &*record.topic,
        messaging.destination.partition.id = record.partition.to_string(),
        messaging.kafka.offset = record.offset,
        messaging.kafka.message.tombstone = record.value.is_none().then_some(true),
        server.address = Empty,
        server.port = Empty,
        "error.type" = Empty,
    );
    record_server(&span, leader);
    if let Some(creation) = creation_context(&record.headers) {
        // This fails only if the span is not exported.
        let _ = span.set_parent(Context::new().with_remote_span_context(creation.clone()));
        span.add_link(creation);
    }
    span
}

impl ConsumerHandle {
    /// Returns a span for the processing of a record. If the record has a `traceparent`, the span continues that trace.
    /// Needs the feature `opentelemetry`.
    ///
    /// Run the work in the span with `tracing::Instrument`. To mark a failure, record `"error"` in its field
    /// `otel.status_code`, and a short name in `error.type`.
    pub fn process_span(&self, record: &ConsumerRecord) -> Span {
        let inner = &self.shared.client.inner;
        let leader = inner.leader_address(&record.topic, record.partition);
        process_span(
            &inner.options.client_id,
            self.shared.options.group.as_deref(),
            leader.as_deref(),
            record,
        )
    }
}

impl Job {
    /// Returns a span for the processing of this job, as [`ConsumerHandle::process_span`] does. Needs the feature
    /// `opentelemetry`.
    pub fn process_span(&self) -> Span {
        process_span(&self.client_id, Some(&self.group), self.leader.as_deref(), self.record())
    }
}

#[cfg(test)]
mod tests;
