//! Sends four mails through a work queue: one succeeds, one needs a retry, one is rejected, and one is for
//! later. Any number of such workers can share the topic, whatever its number of partitions.
//!
//! Run it against `strandline dev` with `cargo run -p strandline-client --example work_queue`.

use std::time::Duration;
use strandline_client::{Client, ErrorCode, NewTopic, Record, Result};

const TOPIC: &str = "example-mail";

#[tokio::main]
async fn main() -> Result<()> {
    let client = Client::builder().from_env()?.client_id("example-mailer").connect().await?;
    let topic = NewTopic::new(TOPIC).partitions(1).config("delivery.delay.max.ms", "86400000");
    match client.admin().create_topic(topic).await {
        Err(error) if error.code() == Some(ErrorCode::TopicExists) => {}
        created => {
            created?;
        }
    }

    let producer = client.producer().build()?;
    let reminder = Record::to(TOPIC).value("later@example.com").deliver_at_ms(client.now_ms() + 1000);
    producer.send_and_wait(reminder).await?;
    for address in ["ada@example.com", "busy@example.com", "nobody"] {
        producer.send_and_wait(Record::to(TOPIC).value(address)).await?;
    }
    producer.close().await?;

    let mut queue = client.queue(TOPIC, "example-senders").await?;
    let mut unfinished = 4;
    while let Some(job) = queue.next().await? {
        let address = job.record().value_str().and_then(Result::ok).unwrap_or_default();
        if address.starts_with("busy") && job.deliveries() == 1 {
            println!("{address}: trying again in 200 ms");
            job.release_after(Duration::from_millis(200)).await?;
            continue;
        }
        if address.contains('@') {
            println!("{address}: sent in delivery {}", job.deliveries());
            job.accept().await?;
        } else {
            println!("{address}: rejected");
            job.reject("the address has no domain").await?;
        }
        unfinished -= 1;
        if unfinished == 0 {
            queue.close().await;
        }
    }
    Ok(())
}
