//! Requests through the SDK. A request sends `--batch` records and waits until all of them are acknowledged.
//!
//! All slots share one producer, as in an application with many users. It does not linger, so a record waits
//! only while earlier ones are in flight to the leader of its partition.

use super::engine::Slot;
use super::events::Events;
use super::stats::Outcome;
use super::{LoadArgs, topic_args};
use crate::cli::Global;
use crate::commands::connect;
use crate::exit::Failure;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Error, ErrorCode, Producer, Record};

/// One request in flight.
pub struct GrpcSlot {
    producer: Producer,
    topic: Arc<str>,
    events: Arc<Events>,
    batch: u64,
}

/// Creates the topic if it does not exist, and the producer.
///
/// # Errors
/// No node responds, or the topic cannot be created.
pub async fn prepare(args: &LoadArgs, events: Events, global: &Global) -> Result<Vec<GrpcSlot>, Failure> {
    let client = connect(global).await?;
    let topic = topic_args(args);
    super::super::Target::prepare(&client.admin(), &topic).await?;
    let producer =
        client.producer().acks(args.acks).linger(Duration::ZERO).delivery_timeout(global.timeout).build()?;
    let topic: Arc<str> = topic.topic.into();
    let events = Arc::new(events);
    let slot = |_| GrpcSlot {
        producer: producer.clone(),
        topic: topic.clone(),
        events: events.clone(),
        batch: args.batch,
    };
    Ok((0..args.concurrency).map(slot).collect())
}

impl GrpcSlot {
    async fn write(&self, n: u64) -> Result<(), Error> {
        let key = self.events.key(n);
        let mut handles = Vec::with_capacity(self.batch as usize);
        for i in 0..self.batch {
            let mut value = Vec::with_capacity(self.events.size());
            self.events.document(n * self.batch + i, &mut value);
            let mut record = Record::to(self.topic.clone()).value(value);
            if let Some(key) = &key {
                record = record.key(key.clone());
            }
            handles.push(self.producer.send(record).await?);
        }
        for handle in handles {
            handle.await?;
        }
        Ok(())
    }
}

impl Slot for GrpcSlot {
    async fn send(&mut self, n: u64) -> Outcome {
        match self.write(n).await {
            Ok(()) => Outcome::Acknowledged,
            Err(error) if error.code() == Some(ErrorCode::Throttled) => Outcome::Refused(None),
            Err(error) => Outcome::Failed(match error.code().or(error.last_broker_error()) {
                Some(code) => format!("{code:?}"),
                None => format!("{:?}", error.kind()),
            }),
        }
    }
}
