use super::*;
use crate::mock::Broker;
use crate::types::Record;
use opentelemetry::trace::{SpanKind, Status, TracerProvider};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use parking_lot::Mutex;
use std::sync::Arc;
use tracing::Instrument;
use tracing_subscriber::layer::SubscriberExt;

const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

#[derive(Clone, Debug, Default)]
struct Exported(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for Exported {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.0.lock().extend(batch);
        Ok(())
    }
}

impl Exported {
    fn install(&self) -> tracing::subscriber::DefaultGuard {
        let provider = SdkTracerProvider::builder().with_simple_exporter(self.clone()).build();
        let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("test"));
        tracing::subscriber::set_default(tracing_subscriber::registry().with(layer))
    }

    fn span(&self, name: &str) -> SpanData {
        self.0
            .lock()
            .iter()
            .find(|span| span.name == name)
            .unwrap_or_else(|| panic!("no span {name}"))
            .clone()
    }
}

fn attribute(span: &SpanData, key: &str) -> Option<String> {
    span.attributes
        .iter()
        .find(|attribute| attribute.key.as_str() == key)
        .map(|found| found.value.to_string())
}

fn read(headers: &[Header]) -> ConsumerRecord {
    ConsumerRecord {
        topic: "t".into(),
        partition: 0,
        offset: 5,
        timestamp_ms: 0,
        leader_epoch: 0,
        key: None,
        value: None,
        headers: headers.to_vec(),
    }
}

fn header(name: &'static str, value: &str) -> Header {
    Header::new(name, Some(value.to_owned().into()))
}

#[tokio::test(start_paused = true)]
async fn one_trace_leads_from_a_handler_to_the_processing_of_its_record() {
    let exported = Exported::default();
    let _subscriber = exported.install();
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[7]);
    let client = client.build().unwrap();
    let producer = client.producer().build().unwrap();
    let handler = async {
        drop(producer.send(Record::to("t").value("v")).await.unwrap());
        producer.send(Record::to("missing")).await.unwrap_err();
        TracedSend::start("", &RecordRef::to("other")).unwrap().headers
    };
    let headers = handler.instrument(tracing::info_span!("handler")).await;
    producer.close().await.unwrap();
    drop(client.consumer().group("g").build().unwrap().process_span(&read(&headers)));

    let send = exported.span("send t");
    assert_eq!(send.parent_span_id, exported.span("handler").span_context.span_id());
    assert_eq!(send.span_kind, SpanKind::Producer);
    assert_eq!(attribute(&send, "messaging.kafka.offset").as_deref(), Some("7"));
    assert_eq!(attribute(&send, "messaging.destination.partition.id").as_deref(), Some("0"));
    let failed = exported.span("send missing");
    assert!(matches!(failed.status, Status::Error { .. }));
    assert_eq!(attribute(&failed, "error.type").as_deref(), Some("UnknownTopicOrPartition"));
    let process = exported.span("process t");
    assert_eq!(process.span_context.trace_id(), send.span_context.trace_id());
    assert_eq!(process.parent_span_id, exported.span("send other").span_context.span_id());
    assert_eq!(attribute(&process, "messaging.consumer.group.name").as_deref(), Some("g"));
    for span in [&send, &process] {
        assert_eq!(attribute(span, "server.address").as_deref(), Some("broker-1"));
        assert_eq!(attribute(span, "server.port").as_deref(), Some("7070"));
    }

    let given = [header(TRACEPARENT, PARENT)];
    assert_eq!(TracedSend::start("", &RecordRef::to("t").headers(&given)).unwrap().headers, given);
}

#[test]
fn only_a_valid_traceparent_is_a_context() {
    let context = |parent: &str| creation_context(&[header(TRACEPARENT, parent), header(TRACESTATE, "a=1")]);
    let valid = context(PARENT).unwrap();
    assert!(valid.is_sampled() && valid.trace_state().get("a") == Some("1"));
    assert!(context(&format!("01{}-more", &PARENT[2..])).is_some());
    let zeros = PARENT.replace("b7ad6b7169203331", "0000000000000000");
    for invalid in ["", &PARENT[1..], &PARENT.to_uppercase(), &format!("{PARENT}-more"), &zeros] {
        assert!(context(invalid).is_none(), "{invalid}");
    }
}
