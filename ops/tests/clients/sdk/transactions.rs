//! Transactional producers, one call at a time.

use crate::{Result, number, ok, text};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{Client, Consumer, OffsetAndMetadata, Producer, Record, TopicPartition, Transaction};

/// The producers by their names in the requests.
#[derive(Default)]
pub struct Producers(BTreeMap<String, Session>);

struct Session {
    producer: Producer,
    open: Option<Transaction>,
    /// The consumer whose offsets the open transaction has.
    consumer: Option<Consumer>,
}

impl Producers {
    pub async fn init(&mut self, client: &Client, request: &Value) -> Result {
        let timeout = Duration::from_millis(number(request, "timeout_ms").try_into()?);
        let producer =
            client.producer().transactional_id(text(request, "id")).transaction_timeout(timeout).build()?;
        producer.init_transactions().await?;
        self.0.insert(text(request, "producer").into(), Session { producer, open: None, consumer: None });
        ok()
    }

    pub async fn call(&mut self, client: &Client, request: &Value) -> Result {
        const CLOSED: &str = "no transaction is open";
        let Session { producer, open, consumer } =
            self.0.get_mut(text(request, "producer")).ok_or("no such producer")?;
        match text(request, "call") {
            "begin" => *open = Some(producer.begin().await?),
            "send" => send(open.as_ref().ok_or(CLOSED)?, request).await?,
            "offsets" => *consumer = Some(add_offset(client, open.as_ref().ok_or(CLOSED)?, request)?),
            "commit" => open.take().ok_or(CLOSED)?.commit().await?,
            "abort" => open.take().ok_or(CLOSED)?.abort().await?,
            other => return Err(format!("no such call: {other}").into()),
        }
        ok()
    }
}

async fn send(transaction: &Transaction, request: &Value) -> Result<()> {
    let mut deliveries = Vec::new();
    for record in request["records"].as_array().into_iter().flatten() {
        let record = Record::to(text(request, "topic"))
            .partition(number(record, "partition").try_into()?)
            .key(text(record, "key").to_owned())
            .value(text(record, "value").to_owned());
        deliveries.push(transaction.send_with_handle(record).await?);
    }
    for delivery in deliveries {
        delivery.await?;
    }
    Ok(())
}

fn add_offset(client: &Client, transaction: &Transaction, request: &Value) -> Result<Consumer> {
    let consumer = client.consumer().group(text(request, "group")).auto_commit(false).build()?;
    let partition = TopicPartition::new(text(request, "topic"), 0);
    consumer.assign([partition.clone()])?;
    let offsets = [(partition, OffsetAndMetadata::new(number(request, "offset")))].into();
    transaction.commit_chosen_offsets(&consumer, &offsets)?;
    Ok(consumer)
}
