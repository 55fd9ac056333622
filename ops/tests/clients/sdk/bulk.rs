//! Writes and reads as fast as possible, for the measure `sdk`.

use crate::{Result, number, ok, text};
use serde_json::{Value, json};
use std::time::Duration;
use strandline_client::{AutoOffsetReset, Client, RecordRef, TopicPartition};

pub async fn flood(client: &Client, request: &Value) -> Result {
    let producer = client.producer().linger(Duration::from_millis(5)).build()?;
    let topic = text(request, "topic");
    let value = vec![b'x'; number(request, "bytes").try_into()?];
    for n in 0..number(request, "count") {
        // `close` reports records that were refused.
        drop(producer.send_ref(RecordRef::to(topic).key(&n.to_be_bytes()).value(&value)).await?);
    }
    producer.close().await?;
    ok()
}

pub async fn drain(client: &Client, request: &Value) -> Result {
    let mut consumer = client.consumer().auto_offset_reset(AutoOffsetReset::Earliest).build()?;
    let partitions = 0..i32::try_from(number(request, "partitions"))?;
    consumer.assign(partitions.map(|partition| TopicPartition::new(text(request, "topic"), partition)))?;
    let mut bytes = 0;
    for _ in 0..number(request, "count") {
        bytes += consumer.recv().await.ok_or("the consumer has ended")??.value.map_or(0, |value| value.len());
    }
    Ok(json!({ "bytes": bytes }))
}
