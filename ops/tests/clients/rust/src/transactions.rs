//! Transactional producers, one call at a time.

use std::collections::BTreeMap;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::{Value, json};

use crate::{Answer, DEADLINE, Failure, settings, text};

/// The producers by their names in the requests.
#[derive(Default)]
pub struct Producers(BTreeMap<String, BaseProducer>);

impl Producers {
    pub fn init(&mut self, bootstrap: &str, request: &Value) -> Answer {
        let producer: BaseProducer = settings(bootstrap)
            .set("transactional.id", text(request, "id"))
            .set("transaction.timeout.ms", request["timeout_ms"].to_string())
            .create()?;
        producer.init_transactions(DEADLINE)?;
        self.0.insert(text(request, "producer").into(), producer);
        Ok(json!({ "ok": true }))
    }

    pub fn call(&self, request: &Value) -> Answer {
        let producer = self.0.get(text(request, "producer")).ok_or("no such producer")?;
        match text(request, "call") {
            "begin" => producer.begin_transaction()?,
            "send" => send(producer, request)?,
            "offsets" => offsets(producer, request)?,
            "commit" => producer.commit_transaction(DEADLINE)?,
            "abort" => producer.abort_transaction(DEADLINE)?,
            other => return Err(format!("no such call: {other}").into()),
        }
        Ok(json!({ "ok": true }))
    }
}

/// A record that was refused makes the commit fail.
fn send(producer: &BaseProducer, request: &Value) -> Result<(), Failure> {
    for record in request["records"].as_array().into_iter().flatten() {
        let record = BaseRecord::to(text(request, "topic"))
            .partition(record["partition"].as_i64().unwrap_or(0) as i32)
            .key(text(record, "key"))
            .payload(text(record, "value"));
        producer.send(record).map_err(|(error, _)| error)?;
    }
    Ok(producer.flush(DEADLINE)?)
}

fn offsets(producer: &BaseProducer, request: &Value) -> Result<(), Failure> {
    let outsider: BaseConsumer = ClientConfig::new().set("group.id", text(request, "group")).create()?;
    let group = outsider.group_metadata().ok_or("the consumer has no group")?;
    let mut offsets = TopicPartitionList::new();
    let offset = Offset::Offset(request["offset"].as_i64().unwrap_or(0));
    offsets.add_partition_offset(text(request, "topic"), 0, offset)?;
    Ok(producer.send_offsets_to_transaction(&offsets, &group, DEADLINE)?)
}
