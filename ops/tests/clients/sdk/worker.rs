//! A worker of a queue. `ops/tests/README.md` describes workers.

use crate::Result;
use std::time::{Duration, UNIX_EPOCH};
use strandline_client::Client;

fn now_micros() -> u128 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_micros()
}

/// Works until the process is killed.
pub async fn run(client: &Client, topic: &str, group: &str, records_max: usize) -> Result<()> {
    let mut queue = client.queue(topic, group).await?;
    loop {
        println!("asks {}", now_micros());
        for job in queue.next_batch(records_max).await? {
            let record = job.record();
            let value = String::from_utf8(record.value.as_deref().unwrap_or_default().to_vec())?;
            let [plan, work_ms, ..] = value.split(':').collect::<Vec<_>>()[..] else {
                return Err(format!("invalid job '{value}'").into());
            };
            let about = format!("{} {} {} {value}", record.partition, record.offset, job.deliveries());
            println!("received {} {about}", now_micros());
            tokio::time::sleep(Duration::from_millis(work_ms.parse()?)).await;
            println!("acknowledges {} {about}", now_micros());
            let result = match plan.chars().take(job.deliveries() as usize).last() {
                Some('a') => job.accept().await,
                Some('r') => job.release().await,
                _ => job.reject("as planned").await,
            };
            match result {
                Ok(()) => println!("confirmed {} {about}", now_micros()),
                Err(error) => println!("continues: {:?}\n  {error}", error.reason()),
            }
        }
    }
}
