//! A producer and a consumer that make one call at a time, and report all that a history needs.
//! `ops/tests/host-faults.md` has the protocol.

use crate::{Result, number, ok, text};
use serde_json::{Map, Value, json};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;
use strandline_client::{
    Assignor, AutoOffsetReset, Client, Consumer, ConsumerHandle, Error, ErrorKind, OffsetSpec, Producer,
    RebalanceListener, Record, TopicPartition, Transaction, async_trait,
};

/// Empty fetches would otherwise be most of the nodes' work.
const FETCH_WAIT: Duration = Duration::from_secs(4);

pub struct Session {
    producer: Option<Producer>,
    transaction: Option<Transaction>,
    consumer: Option<Consumer>,
    rebalances: Receiver<Value>,
}

impl Session {
    pub async fn open(client: &Client, request: &Value) -> Result<Self> {
        let (listener, rebalances) = channel();
        let mut session = Session { producer: None, transaction: None, consumer: None, rebalances };
        if request["produce"] == true {
            session.producer = Some(producer(client, request).await?);
        }
        if request["group"].is_string() {
            session.consumer = Some(member(client, request, Listener(listener))?);
        } else if let Some(offsets) = request["assign"].as_object() {
            session.consumer = Some(reader(client, offsets)?);
        }
        Ok(session)
    }

    pub async fn call(&mut self, request: &Value) -> Result {
        match text(request, "call") {
            "send" => self.send(request).await,
            "poll" => self.poll(request).await,
            "begin" => {
                self.transaction = Some(self.producer()?.begin().await?);
                ok()
            }
            "end" => self.end(request["commit"] == true).await,
            "commit" => Ok(self.consumer()?.commit().await.map_or_else(|error| failure(&error), success)),
            "rewind" => Ok(self.consumer()?.rewind().map(success)?),
            "committed" => self.committed(request).await,
            "leave" => Ok(self.consumer.take().ok_or("no consumer")?.close().await.map(success)?),
            other => Err(format!("no such call: {other}").into()),
        }
    }

    async fn send(&mut self, request: &Value) -> Result {
        let mut handles = Vec::new();
        for record in request["sends"].as_array().into_iter().flatten() {
            let to = partition(text(record, "partition"))?;
            let record = Record::to(to.topic).partition(to.partition).value(text(record, "value").to_owned());
            handles.push(match &self.transaction {
                Some(transaction) => transaction.send_with_handle(record).await,
                None => self.producer.as_ref().ok_or("no producer")?.send(record).await,
            });
            tokio::time::sleep(duration(request, "gap_ms")?).await;
        }
        let mut results = Vec::new();
        for handle in handles {
            results.push(match async { handle?.await }.await {
                Ok(delivery) => json!({ "outcome": "ok", "offset": delivery.offset }),
                Err(error) => failure(&error),
            });
        }
        Ok(json!({ "results": results }))
    }

    async fn poll(&mut self, request: &Value) -> Result {
        let consumer = self.consumer.as_mut().ok_or("no consumer")?;
        let records =
            consumer.poll(number(request, "max").try_into()?, duration(request, "wait_ms")?).await?;
        // The listener runs only before the first record of a poll.
        let mut events: Vec<_> = self.rebalances.try_iter().collect();
        events.extend(records.iter().map(|record| {
            let value = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
            let partition = format!("{}-{}", record.topic, record.partition);
            json!({ "partition": partition, "offset": record.offset, "value": value })
        }));
        Ok(json!({ "events": events }))
    }

    /// Ends the transaction as the manual's loop does: with the consumer's own positions.
    async fn end(&mut self, commit: bool) -> Result {
        let transaction = self.transaction.take().ok_or("no transaction is open")?;
        let added = self.consumer.as_ref().map_or(Ok(()), |consumer| transaction.commit_offsets(consumer));
        let ended = match added {
            Ok(()) if commit => transaction.commit().await,
            Ok(()) => transaction.abort().await,
            Err(error) => Err(error),
        };
        match ended {
            Ok(()) => ok(),
            Err(error) if *error.kind() == ErrorKind::Fenced => Err(error.into()),
            Err(error) => Ok(failure(&error)),
        }
    }

    async fn committed(&mut self, request: &Value) -> Result {
        let names = request["of"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let partitions = names.map(partition).collect::<Result<Vec<_>>>()?;
        let offsets = match self.consumer()?.handle().committed(&partitions).await {
            Ok(offsets) => offsets,
            Err(error) => return Ok(failure(&error)),
        };
        let offset = |at| offsets.get(at).map_or(0, |committed| committed.offset);
        let offsets: Map<_, _> = partitions.iter().map(|at| (name(at), offset(at).into())).collect();
        Ok(json!({ "offsets": offsets }))
    }

    fn producer(&self) -> Result<&Producer> {
        Ok(self.producer.as_ref().ok_or("no producer")?)
    }

    fn consumer(&self) -> Result<&Consumer> {
        Ok(self.consumer.as_ref().ok_or("no consumer")?)
    }
}

async fn producer(client: &Client, request: &Value) -> Result<Producer> {
    let timeout = duration(request, "timeout_ms")?;
    let builder = client.producer().delivery_timeout(timeout);
    let Some(id) = request["id"].as_str() else { return Ok(builder.build()?) };
    let producer = builder.transactional_id(id).transaction_timeout(timeout).build()?;
    producer.init_transactions().await?;
    Ok(producer)
}

fn member(client: &Client, request: &Value, listener: Listener) -> Result<Consumer> {
    let is_eager = text(request, "protocol") == "classic";
    let consumer = client
        .consumer()
        .group(text(request, "group"))
        .assignors([if is_eager { Assignor::Range } else { Assignor::CooperativeSticky }])
        .auto_offset_reset(AutoOffsetReset::Earliest)
        .auto_commit(false)
        .fetch_max_wait(FETCH_WAIT)
        .rebalance_listener(listener)
        .build()?;
    consumer.subscribe([text(request, "topic")])?;
    Ok(consumer)
}

fn reader(client: &Client, offsets: &Map<String, Value>) -> Result<Consumer> {
    let consumer =
        client.consumer().auto_offset_reset(AutoOffsetReset::Earliest).fetch_max_wait(FETCH_WAIT).build()?;
    let partitions = offsets.keys().map(|name| partition(name)).collect::<Result<Vec<_>>>()?;
    consumer.assign(partitions.clone())?;
    for (at, offset) in partitions.iter().zip(offsets.values()) {
        consumer.seek(at, OffsetSpec::Offset(offset.as_i64().ok_or("an offset is no number")?))?;
    }
    Ok(consumer)
}

struct Listener(Sender<Value>);

impl Listener {
    fn report(&self, change: &str, partitions: &[TopicPartition]) {
        // Nobody listens after the session has ended.
        self.0.send(json!({ change: partitions.iter().map(name).collect::<Vec<_>>() })).ok();
    }
}

#[async_trait]
impl RebalanceListener for Listener {
    async fn on_assigned(&self, _: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.report("assigned", partitions);
    }

    async fn on_revoked(&self, _: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.report("revoked", partitions);
    }
}

fn success((): ()) -> Value {
    json!({ "ok": true })
}

/// The checker holds the SDK to its word: a call that cannot have happened must leave no trace.
fn failure(error: &Error) -> Value {
    json!({ "outcome": if error.may_have_happened() { "unknown" } else { "fail" }, "why": error.to_string() })
}

fn duration(request: &Value, field: &str) -> Result<Duration> {
    Ok(Duration::from_millis(number(request, field).try_into()?))
}

fn name(at: &TopicPartition) -> String {
    format!("{}-{}", at.topic, at.partition)
}

fn partition(name: &str) -> Result<TopicPartition> {
    let (topic, number) = name.rsplit_once('-').ok_or("a partition is written as TOPIC-NUMBER")?;
    Ok(TopicPartition::new(topic, number.parse()?))
}
