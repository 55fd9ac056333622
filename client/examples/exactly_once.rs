//! Copies a topic exactly once: each transaction has the copies of some records and the group's offsets after them.
//!
//! Run it against `strandline dev` with `cargo run -p strandline-client --example exactly_once`. Kill it or a node at
//! any moment and start it again: the copy has every record once.

use std::time::Duration;
use strandline_client::{
    AutoOffsetReset, Client, Consumer, ConsumerRecord, ErrorCode, ErrorKind, NewTopic, Producer, Record,
    Result,
};

const FROM: &str = "example-originals";
const TO: &str = "example-copies";

#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::builder().from_env()?.client_id("example-copier").connect().await?;
    for topic in [FROM, TO] {
        match client.admin().create_topic(NewTopic::new(topic).partitions(3)).await {
            Err(error) if error.code() == Some(ErrorCode::TopicExists) => {}
            created => {
                created?;
            }
        }
    }
    let producer = client.producer().transactional_id("example-writer").build()?;
    let transaction = producer.begin().await?;
    for n in 0..1000 {
        transaction.send(Record::to(FROM).key(format!("customer-{n}")).value(format!("{n} EUR"))).await?;
    }
    transaction.commit().await?;
    producer.close().await?;

    let copied = copy(&client, "example-copier-1", FROM, TO, Duration::from_secs(5)).await?;
    println!("{copied} records copied exactly once");
    Ok(())
}

/// Copies until no record has arrived for `idle`, and returns how many were copied. Each running instance has its
/// own `name`, and keeps it when it restarts.
pub async fn copy(client: &Client, name: &str, from: &str, to: &str, idle: Duration) -> Result<usize> {
    // The producer fences an earlier instance of this name, and aborts its open transaction.
    let producer = client.producer().transactional_id(name).build()?;
    let mut consumer = client
        .consumer()
        .group(format!("{from}-to-{to}"))
        // A restarted instance gets its partitions back at once.
        .group_instance_id(name)
        .auto_offset_reset(AutoOffsetReset::Earliest)
        .auto_commit(false)
        .build()?;
    consumer.subscribe([from])?;

    let mut copied = 0;
    loop {
        let records = consumer.poll(100, idle).await?;
        let count = records.len();
        if count == 0 {
            break;
        }
        match copy_records(&producer, &consumer, records, to).await {
            Ok(()) => copied += count,
            // The group's offsets tell which records are copied, even if the outcome is unknown here.
            Err(error) if error.is_retriable() || *error.kind() == ErrorKind::Indeterminate => {
                eprintln!("continuing at the committed offsets: {error}");
                consumer.rewind()?;
            }
            Err(error) => return Err(error),
        }
    }
    producer.close().await?;
    consumer.close().await?;
    Ok(copied)
}

/// Any `?` drops the transaction, which aborts it.
async fn copy_records(
    producer: &Producer,
    consumer: &Consumer,
    records: Vec<ConsumerRecord>,
    to: &str,
) -> Result<()> {
    let transaction = producer.begin().await?;
    for record in records {
        let mut copy = Record::to(to).timestamp_ms(record.timestamp_ms);
        if let Some(key) = record.key {
            copy = copy.key(key);
        }
        if let Some(value) = record.value {
            copy = copy.value(value);
        }
        transaction.send(record.headers.into_iter().fold(copy, Record::with_header)).await?;
    }
    transaction.commit_offsets(consumer)?;
    transaction.commit().await
}
