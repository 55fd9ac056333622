//! Traces of real processes, received by a real OTLP receiver.

use crate::common;
use crate::common::{Dev, http};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use std::sync::{Arc, Mutex};
use tonic::transport::{Identity, Server, ServerTlsConfig};
use tonic::{Request, Response, Status};

/// Stores every span, with the instance that sent it.
#[derive(Clone, Default)]
struct Receiver(Arc<Mutex<Vec<(String, Span)>>>);

#[tonic::async_trait]
impl TraceService for Receiver {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for of_resource in request.into_inner().resource_spans {
            let resource = of_resource.resource.unwrap_or_default();
            let instance =
                text(&resource.attributes, "service.instance.id").expect("the resource has an instance id");
            assert_eq!(text(&resource.attributes, "service.name").as_deref(), Some("shop"));
            assert_eq!(text(&resource.attributes, "deployment.environment").as_deref(), Some("test"));
            let spans = of_resource.scope_spans.into_iter().flat_map(|scope| scope.spans);
            self.0.lock().unwrap().extend(spans.map(|span| (instance.clone(), span)));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Receiver {
    fn start(&self, mut server: Server, port: u16) -> tokio::runtime::Runtime {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let service = TraceServiceServer::new(self.clone());
        let address = ([127, 0, 0, 1], port).into();
        runtime.spawn(server.add_service(service).serve(address));
        runtime
    }

    /// Waits for a span that `fits` accepts, and returns it.
    fn wait_for(&self, what: &str, fits: impl Fn(&Span) -> bool) -> Span {
        let found =
            || self.0.lock().unwrap().iter().find(|(_, span)| fits(span)).map(|(_, span)| span.clone());
        common::wait_for(what, || found().is_some());
        found().expect("it was there")
    }
}

fn text(attributes: &[opentelemetry_proto::tonic::common::v1::KeyValue], key: &str) -> Option<String> {
    let found = attributes.iter().find(|attribute| attribute.key == key)?;
    Some(match found.value.as_ref()?.value.as_ref()? {
        Value::StringValue(text) => text.clone(),
        Value::IntValue(number) => number.to_string(),
        other => format!("{other:?}"),
    })
}

fn says(span: &Span, key: &str, value: &str) -> bool {
    text(&span.attributes, key).as_deref() == Some(value)
}

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex")).collect()
}

#[test]
fn requests_are_exported_as_children_of_the_callers_span() {
    let receiver = Receiver::default();
    let port = common::free_ports(1);
    let _running = receiver.start(Server::builder(), port);
    let endpoint = format!("http://127.0.0.1:{port}");
    let flags = ["--", "--otlp-endpoint", &endpoint, "--otlp-sample-one-in", "1"];
    let names = [("OTEL_SERVICE_NAME", "shop"), ("OTEL_RESOURCE_ATTRIBUTES", "deployment.environment=test")];
    let dev = Dev::start_with_env(1, &flags, &names);
    let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
    let parent = "00f067aa0ba902b7";
    let sampled = format!("traceparent: 00-{trace}-{parent}-01");
    let unsampled = "traceparent: 00-11111111111111111111111111111111-2222222222222222-00";
    let post = |header: &str| {
        let headers = ["content-type: application/json", header];
        http::request(&dev.http(1), "POST", "/produce", &headers, r#"{"value":1}"#).expect(200);
    };
    post(unsampled);
    post(&sampled);
    http::get(&dev.http(1), "/consume?partition=0&offset=0").expect(200);
    http::get(&dev.http(1), "/v1/topics/nowhere/offsets").expect(404);

    let request = receiver.wait_for("the request", |span| span.name == "POST /produce");
    assert_eq!(request.trace_id, bytes(trace));
    assert_eq!(request.parent_span_id, bytes(parent));
    assert!(says(&request, "http.response.status_code", "200"), "{request:?}");
    assert!(request.end_time_unix_nano > request.start_time_unix_nano);
    let produce = receiver.wait_for("the append", |span| span.name == "produce");
    for (key, value) in [("protocol", "grpc"), ("topic", "events"), ("partitions", "1"), ("outcome", "ok")] {
        assert!(says(&produce, key, value), "{key} is not {value}: {produce:?}");
    }
    let fetch = receiver.wait_for("the read", |span| span.name == "fetch" && says(span, "topic", "events"));
    assert!(says(&fetch, "outcome", "ok"), "{fetch:?}");
    receiver.wait_for("a call", |span| span.name == "CreateTopic" && says(span, "protocol", "grpc"));
    receiver.wait_for("a failed request", |span| {
        span.name == "GET /v1/topics/{topic}/offsets" && says(span, "http.response.status_code", "404")
    });

    let all = receiver.0.lock().unwrap();
    assert!(all.iter().all(|(instance, _)| instance == "node-1"));
    assert!(
        all.iter().all(|(_, span)| span.trace_id != bytes("11111111111111111111111111111111")),
        "the caller decides what is traced"
    );
}

#[test]
fn traces_arrive_over_tls_with_a_ca_of_the_system_or_of_the_node() {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let ca_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&ca_file, made.cert.pem()).unwrap();
    let ca_file = ca_file.path().to_str().unwrap();
    let tls = ServerTlsConfig::new()
        .identity(Identity::from_pem(made.cert.pem(), made.signing_key.serialize_pem()));
    for (scheme, of_system, of_node) in [("https://", ca_file, None), ("", "/dev/null", Some(ca_file))] {
        let receiver = Receiver::default();
        let port = common::free_ports(1);
        let _running = receiver.start(Server::builder().tls_config(tls.clone()).unwrap(), port);
        let endpoint = format!("{scheme}127.0.0.1:{port}");
        let mut flags = vec!["--", "--otlp-endpoint", &endpoint, "--otlp-sample-one-in", "1"];
        if let Some(file) = of_node {
            flags.extend(["--tls-ca-file", file]);
        }
        let env = [
            ("OTEL_SERVICE_NAME", "shop"),
            ("OTEL_RESOURCE_ATTRIBUTES", "deployment.environment=test"),
            ("OTEL_BSP_SCHEDULE_DELAY", "100"),
            ("SSL_CERT_FILE", of_system),
        ];
        let dev = Dev::start_with_env(1, &flags, &env);
        http::post(&dev.http(1), "/produce", r#"{"value":1}"#).expect(200);
        receiver.wait_for("the request", |span| span.name == "POST /produce");
    }
}

#[test]
fn a_missing_receiver_delays_nothing_and_is_named_in_the_log() {
    let nobody = format!("http://127.0.0.1:{}", common::free_ports(1));
    let dev = Dev::start_with(1, &["--", "--otlp-endpoint", &nobody, "--otlp-sample-one-in", "1"]);
    http::post(&dev.http(1), "/produce", r#"{"value":1}"#).expect(200);
    assert_eq!(dev.cli().read("events"), "1\n");
    let log = dev.data_dir().join("node-1/log.txt");
    common::wait_for("the log to say so", || {
        let log = std::fs::read_to_string(&log).unwrap_or_default();
        log.lines().any(|line| line.contains("traces cannot be sent") && line.contains(&nobody))
    });
}
