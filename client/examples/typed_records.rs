//! Writes orders with an Avro schema, and reads them as a newer program does whose schema has one more field.
//!
//! Run it against `strandline dev` with `cargo run -p strandline-client --features schemas --example typed_records`.

use serde::{Deserialize, Serialize};
use strandline_client::schemas::codec::{Codec, Deserializer, Serializer};
use strandline_client::schemas::{SchemaContent, SchemaType};
use strandline_client::{Client, NewTopic, OffsetSpec, ReadOptions, Record, TopicPartition};

const WRITER: &str = r#"{"type": "record", "name": "Order", "fields": [
    {"name": "id", "type": "long"},
    {"name": "item", "type": "string"}]}"#;

const READER: &str = r#"{"type": "record", "name": "Order", "fields": [
    {"name": "id", "type": "long"},
    {"name": "item", "type": "string"},
    {"name": "quantity", "type": "int", "default": 1}]}"#;

#[derive(Serialize)]
struct Order {
    id: i64,
    item: String,
}

#[derive(Deserialize)]
struct NewerOrder {
    id: i64,
    item: String,
    quantity: i32,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::builder().from_env()?.client_id("example-typed").connect().await?;
    let topic = format!("example-typed-{}", client.now_ms());
    client.admin().create_topic(NewTopic::new(topic.as_str()).partitions(1)).await?;
    let codec = Codec::new(client.schemas());

    // The first record registers the schema as version 1 of the subject TOPIC-value.
    let serializer = Serializer::register(&codec, SchemaContent::new(SchemaType::Avro, WRITER));
    let payload = serializer.serialize(&topic, &Order { id: 7, item: "tea".into() }).await?;
    println!("the order takes {} bytes", payload.len());
    let producer = client.producer().build()?;
    producer.send_and_wait(Record::to(topic.as_str()).value(payload)).await?;
    producer.close().await?;

    let reader = SchemaContent::new(SchemaType::Avro, READER);
    let deserializer = Deserializer::<NewerOrder>::with_reader(&codec, &reader).await?;
    let partition = TopicPartition::new(topic, 0);
    for record in client.read(&partition, OffsetSpec::Earliest, ReadOptions::default()).await?.records {
        if let Some(order) = deserializer.value(&record).await? {
            println!("order {}: {} x {}", order.id, order.quantity, order.item);
        }
    }
    Ok(())
}
