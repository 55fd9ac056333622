//! Produces numbered records, at a rate if there is one, and times the slowest acknowledgement.

use crate::{Result, number, text};
use serde_json::{Value, json};
use std::time::Duration;
use strandline_client::{Client, ErrorKind, Record};
use tokio::task::JoinSet;
use tokio::time::Instant;

pub async fn run(client: &Client, request: &Value) -> Result {
    let mut builder = client.producer().compression(text(request, "codec").parse()?).auto_create_topics(true);
    let resends = request["idempotent"] == false;
    if resends {
        builder = builder.idempotent(false).max_in_flight(1);
    }
    let producer = builder.linger(Duration::from_millis(5)).build()?;
    let began = Instant::now();
    let topic = text(request, "topic");
    let tag = text(request, "tag");
    let mut deliveries = JoinSet::new();
    for n in 0..number(request, "count") {
        if let Some(rate) = request["rate"].as_f64() {
            tokio::time::sleep_until(began + Duration::from_secs_f64(n as f64 / rate)).await;
        }
        let record = Record::to(topic).key(format!("k{}", n % 1000)).value(format!("{tag}-{n}"));
        let sent = Instant::now();
        let delivery = producer.send(record.clone()).await?;
        let producer = producer.clone();
        deliveries.spawn(async move {
            let result = match delivery.await {
                // Without idempotence the SDK leaves it to the application to risk a duplicate.
                Err(error) if resends && *error.kind() == ErrorKind::Indeterminate => {
                    producer.send_and_wait(record).await
                }
                result => result,
            };
            (result, sent.elapsed())
        });
    }
    let results = deliveries.join_all().await;
    let errors: Vec<_> = results.iter().filter_map(|(result, _)| result.as_ref().err()).collect();
    let stall_ms = results.iter().map(|(_, waited)| waited.as_millis()).max();
    Ok(
        json!({ "failed": errors.len(), "why": errors.first().map(ToString::to_string), "stall_ms": stall_ms }),
    )
}
