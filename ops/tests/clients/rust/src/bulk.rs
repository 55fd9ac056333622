//! Writes and reads as fast as possible, for the measure `sdk`. The base clients cost less than those with futures.

use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Message, Offset, TopicPartitionList};
use serde_json::{Value, json};

use crate::{Answer, DEADLINE, settings, text};

fn number(request: &Value, field: &str) -> u64 {
    request[field].as_u64().unwrap_or_default()
}

pub fn flood(bootstrap: &str, request: &Value) -> Answer {
    let producer: BaseProducer = settings(bootstrap)
        .set("enable.idempotence", "true")
        .set("linger.ms", "5")
        .set("delivery.report.only.error", "true")
        .create()?;
    let topic = text(request, "topic");
    let value = vec![b'x'; number(request, "bytes") as usize];
    for n in 0..number(request, "count") {
        while let Err((error, _)) = producer.send(BaseRecord::to(topic).key(&n.to_be_bytes()).payload(&value))
        {
            if !matches!(error, KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull)) {
                return Err(error.into());
            }
            // `poll` would spin during its last millisecond.
            std::thread::sleep(Duration::from_millis(10));
        }
    }
    producer.flush(DEADLINE)?;
    Ok(json!({ "ok": true }))
}

pub fn drain(bootstrap: &str, request: &Value) -> Answer {
    let consumer: BaseConsumer = settings(bootstrap)
        .set("group.id", "drain")
        .set("enable.auto.commit", "false")
        .set("fetch.queue.backoff.ms", "10")
        .create()?;
    let mut partitions = TopicPartitionList::new();
    for partition in 0..number(request, "partitions") as i32 {
        partitions.add_partition_offset(text(request, "topic"), partition, Offset::Beginning)?;
    }
    consumer.assign(&partitions)?;
    let mut bytes = 0;
    for _ in 0..number(request, "count") {
        bytes += consumer.poll(DEADLINE).ok_or("no record came")??.payload().map_or(0, <[u8]>::len);
    }
    Ok(json!({ "bytes": bytes }))
}
