//! Writes 1000 records with keys, and reports what the cluster acknowledged.
//!
//! Run it against `strandline dev` with `cargo run -p strandline-client --example producer`.

use strandline_client::{Client, Compression, ErrorCode, NewTopic, Record, Result};

const TOPIC: &str = "example-orders";

#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::builder().from_env()?.client_id("example-producer").connect().await?;
    match client.admin().create_topic(NewTopic::new(TOPIC).partitions(3)).await {
        Err(error) if error.code() == Some(ErrorCode::TopicExists) => {}
        created => {
            created?;
        }
    }

    // `send` puts the record into a batch, and waits only while the producer's buffer is full. The handle
    // resolves when the record is on disk on every in-sync replica.
    let producer = client.producer().compression(Compression::Lz4).build()?;
    let mut handles = Vec::new();
    for n in 0..1000 {
        let record = Record::to(TOPIC).key(format!("customer-{}", n % 10)).value(format!("order {n}"));
        handles.push(producer.send(record).await?);
    }

    let mut written = 0;
    let mut unknown = 0;
    let mut failed = 0;
    for handle in handles {
        match handle.await {
            Ok(_) => written += 1,
            // The record may be in the log. Sending it again could write it twice.
            Err(error) if error.may_have_happened() => {
                eprintln!("unknown: {error}");
                unknown += 1;
            }
            Err(error) => {
                eprintln!("not written: {error}");
                failed += 1;
            }
        }
    }
    println!("{written} records written, {failed} failed, {unknown} unknown");

    let last = producer.send_and_wait(Record::to(TOPIC).key("customer-7").value("one more order")).await?;
    println!("one more is in partition {} at offset {}", last.partition, last.offset.unwrap_or(-1));
    producer.close().await
}
