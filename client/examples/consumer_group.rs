//! Processes records as a member of a consumer group, and commits offsets only after processing them.
//!
//! Run it against `strandline dev` with `cargo run -p strandline-client --example consumer_group`. Start it
//! several times at once to see the partitions move between the members.

use std::time::Duration;
use strandline_client::{
    AutoOffsetReset, Client, ConsumerHandle, ErrorCode, NewTopic, RebalanceListener, Record, Result,
    TopicPartition, async_trait,
};

const TOPIC: &str = "example-payments";
const RECORDS: usize = 200;

/// Prints which partitions this member gets and loses.
struct PrintPartitions;

#[async_trait]
impl RebalanceListener for PrintPartitions {
    async fn on_assigned(&self, _: &ConsumerHandle, partitions: &[TopicPartition]) {
        println!("assigned: {partitions:?}");
    }

    async fn on_revoked(&self, _: &ConsumerHandle, partitions: &[TopicPartition]) {
        println!("revoked: {partitions:?}");
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::builder().from_env()?.client_id("example-billing").connect().await?;
    match client.admin().create_topic(NewTopic::new(TOPIC).partitions(4)).await {
        Err(error) if error.code() == Some(ErrorCode::TopicExists) => {}
        created => {
            created?;
        }
    }
    let producer = client.producer().build()?;
    let mut handles = Vec::new();
    for n in 0..RECORDS {
        let record = Record::to(TOPIC).key(format!("customer-{n}")).value(format!("{n} EUR"));
        handles.push(producer.send(record).await?);
    }
    for handle in handles {
        handle.await?;
    }
    producer.close().await?;

    let mut consumer = client
        .consumer()
        .group("example-billing")
        .auto_offset_reset(AutoOffsetReset::Earliest)
        .auto_commit(false)
        .rebalance_listener(PrintPartitions)
        .build()?;
    consumer.subscribe([TOPIC])?;

    // Ends when nothing new has arrived for five seconds. A real application polls until it is told to stop.
    let mut processed = 0;
    let mut idle = 0;
    while processed < RECORDS && idle < 5 {
        let records = consumer.poll(100, Duration::from_secs(1)).await?;
        idle = if records.is_empty() { idle + 1 } else { 0 };
        // Process the records here. If the program stops before the commit, the group reads them again.
        processed += records.len();
        if !records.is_empty()
            && let Err(error) = consumer.commit().await
        {
            eprintln!("not committed, so these records may be read again: {error}");
        }
    }
    println!("{processed} records processed and committed");
    consumer.close().await
}
