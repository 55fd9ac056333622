//! Events and batches for the tests.

use std::sync::Arc;
use strandline_ingest::normalise::{Amount, Event, EventId};
use strandline_ingest::store::*;
use strandline_ingest::tenant::Tenant;

pub fn event(client: &str, metric: &str, amount: &str, time_ms: i64) -> Event {
    Event {
        client: client.into(),
        metric: metric.into(),
        amount: Amount::from_event(amount).unwrap(),
        time_ms,
    }
}

pub fn write(offset: i64, event: Event) -> Write {
    let id = event.id();
    Write {
        tenant: Default::default(),
        offset,
        id,
        received_ms: 1000 + offset,
        redriven: false,
        upload: None,
        undated: false,
        rules: None,
        verdict: Verdict::Processed(event),
        original: None,
    }
}

pub fn failed(offset: i64, event: Event) -> Write {
    let verdict = Verdict::Failed { event: event.clone(), error: "disk full".into(), attempts: 5 };
    Write { verdict, original: Some("{}".into()), ..write(offset, event) }
}

/// The same rejected event at each offset.
pub fn rejected(offset: i64) -> Write {
    let verdict = Verdict::Rejected { client: Some("a".into()), reason: "not_an_object".into() };
    Write {
        id: EventId::of(b"[]"),
        verdict,
        original: Some("[]".into()),
        ..write(offset, event("-", "-", "0", 0))
    }
}

pub fn tenant(name: &str) -> Tenant {
    Tenant::parse(name).unwrap()
}

pub fn sought(event: &Event) -> EventLookup {
    EventLookup { tenant: Default::default(), id: event.id(), time_ms: Some(event.time_ms) }
}

pub fn source(partition: i32) -> Source {
    Source { topic_id: [7; 16], partition }
}

pub fn batch(partition: i32, from: i64, next: i64, writes: Vec<Write>) -> Arc<[Batch]> {
    let topic = "ingest.events".into();
    Arc::new([Batch { source: source(partition), topic, from, next, epoch: 4, writes }])
}

pub async fn all(store: &Arc<dyn Store>) -> Bucket {
    let mut groups = store.aggregate(AggregateQuery::default()).await.unwrap();
    groups.remove(&(None, None)).unwrap_or_default()
}
