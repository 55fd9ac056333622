//! Exports traces by OpenTelemetry (OTLP over gRPC) to `otlp.endpoint`.
//!
//! Only spans with the target [`SPANS`] are exported. Libraries create their own spans, even while they
//! export traces, and those stay here. Without an endpoint nothing subscribes to that target, and a span
//! costs one atomic load.
//!
//! The log never shows that target. Span links could tie a broker's span to the HTTP requests in its batch, but they
//! would have to travel with each record.

use crate::exit::Failure;
use axum::http::HeaderMap;
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{TraceContextExt, TracerProvider};
use opentelemetry::{Context, Key, KeyValue};
use opentelemetry_otlp::tonic_types::transport::ClientTlsConfig;
use opentelemetry_otlp::{SpanExporter, WithExportConfig, WithTonicConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::{EnvResourceDetector, ResourceDetector, SdkProvidedResourceDetector};
use opentelemetry_sdk::trace::{BatchSpanProcessor, Sampler, SdkTracer, SdkTracerProvider, SpanData};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_node::config::NodeConfig;
use strandline_node::env::RealEnv;
use strandline_node::public_authorities;
use tracing::Span;
use tracing_opentelemetry::{OpenTelemetryLayer, OpenTelemetrySpanExt};

/// Target of the spans that are exported.
pub const SPANS: &str = "strandline_spans";
/// Time limit for one export, and for the last one when the process ends.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The exporter. Dropping it exports the remaining spans.
#[derive(Debug)]
pub struct Traces(SdkTracerProvider);

impl Drop for Traces {
    fn drop(&mut self) {
        if let Err(error) = self.0.shutdown_with_timeout(EXPORT_TIMEOUT) {
            tracing::warn!(%error, "the last traces could not be sent");
        }
    }
}

impl Traces {
    /// Starts the exporter, or returns `None` if `config` has no endpoint. `instance` distinguishes this
    /// process from others of the same service. Must be called on a Tokio runtime, which carries the
    /// connection. The connection is opened when there is something to export.
    pub fn start(config: &NodeConfig, instance: String) -> Result<Option<Traces>, Failure> {
        let endpoint = match config.otlp_endpoint.as_str() {
            "none" => return Ok(None),
            endpoint => endpoint,
        };
        let exporter = exporter(config, endpoint)
            .map_err(|error| Failure::usage(format_args!("invalid otlp.endpoint {endpoint}: {error}")))?;
        // A caller's sampling decision applies; other requests are sampled at this ratio.
        let ratio = Sampler::TraceIdRatioBased(1.0 / f64::from(config.otlp_sample_one_in.max(1)));
        let exporter =
            LoggedExporter { exporter, endpoint: endpoint.to_owned(), failing: AtomicBool::new(false) };
        let provider = SdkTracerProvider::builder()
            .with_span_processor(BatchSpanProcessor::builder(exporter).build())
            .with_sampler(Sampler::ParentBased(Box::new(ratio)))
            .with_resource(resource(instance))
            .build();
        Ok(Some(Traces(provider)))
    }

    /// The `tracing` layer that exports spans, without source locations and threads, which do not help
    /// operators.
    pub fn layer<S>(&self) -> OpenTelemetryLayer<S, SdkTracer>
    where
        S: tracing::Subscriber + for<'a> tracing_subscriber::registry::LookupSpan<'a>,
    {
        let layer = tracing_opentelemetry::layer().with_tracer(self.0.tracer("strandline"));
        layer.with_location(false).with_threads(false).with_target(false)
    }
}

/// Builds an exporter that trusts the system's CAs and `tls.ca.file`. By itself, the library trusts no CA.
fn exporter(config: &NodeConfig, endpoint: &str) -> Result<SpanExporter, String> {
    let mut builder =
        SpanExporter::builder().with_tonic().with_endpoint(endpoint).with_timeout(EXPORT_TIMEOUT);
    let scheme = endpoint.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
    if scheme.as_deref().is_none_or(|scheme| scheme == "https") {
        match public_authorities(&RealEnv::new(), config.tls_ca_file.as_deref()) {
            Ok(trusted) => {
                builder = builder.with_tls_config(ClientTlsConfig::new().trust_anchors(trusted.roots))
            }
            Err(why) if scheme.is_some() => return Err(why),
            // With `OTEL_EXPORTER_OTLP_INSECURE`, an endpoint without a scheme needs no CA.
            Err(_) => {}
        }
    }
    builder.build().map_err(|error| error.to_string())
}

/// Attributes of this process. The standard variables `OTEL_SERVICE_NAME` and `OTEL_RESOURCE_ATTRIBUTES`
/// override them.
fn resource(instance: String) -> Resource {
    const SERVICE_NAME: &str = "service.name";
    let own = Resource::builder_empty()
        .with_service_name("strandline")
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_attribute(KeyValue::new("service.instance.id", instance))
        .with_detector(Box::new(EnvResourceDetector::new()));
    // If the environment has no name, the library makes one up.
    let named =
        SdkProvidedResourceDetector.detect().get(&Key::new(SERVICE_NAME)).map(|name| name.to_string());
    match named.filter(|name| !name.starts_with("unknown_service")) {
        Some(name) => own.with_service_name(name).build(),
        None => own.build(),
    }
}

/// An exporter that logs when exports begin to fail and when they succeed again.
#[derive(Debug)]
struct LoggedExporter<E> {
    exporter: E,
    endpoint: String,
    failing: AtomicBool,
}

impl<E: opentelemetry_sdk::trace::SpanExporter> opentelemetry_sdk::trace::SpanExporter for LoggedExporter<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let sent = self.exporter.export(batch).await;
        let failed_before = self.failing.swap(sent.is_err(), Ordering::Relaxed);
        match &sent {
            Err(error) if !failed_before => tracing::warn!(
                endpoint = self.endpoint, %error, "traces cannot be sent and are dropped; check otlp.endpoint"
            ),
            Ok(()) if failed_before => tracing::info!(endpoint = self.endpoint, "traces are sent again"),
            _ => {}
        }
        sent
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.exporter.shutdown_with_timeout(timeout)
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.exporter.force_flush()
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

/// Makes a span the child of the span in the request's `traceparent` header (W3C Trace Context).
pub fn adopt(span: &Span, headers: &HeaderMap) {
    let parent = TraceContextPropagator::new().extract_with_context(&Context::new(), &Headers(headers));
    if parent.span().span_context().is_valid() {
        // Fails if the span is not exported.
        let _ = span.set_parent(parent);
    }
}

struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).and_then(|value| value.to_str().ok())
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(|name| name.as_str()).collect()
    }
}
