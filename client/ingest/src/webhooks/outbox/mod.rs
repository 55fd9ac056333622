//! The outbox: the durable state of all webhooks, in a compacted topic with one partition.
//!
//! Every gateway and the command line read the topic into memory, so all show the same. Memory changes only by
//! reading: a write returns when its records were read back.

mod operations;
mod state;

pub use operations::{MessageDocument, MessageState, Selection, WebhookDocument, WebhookStatus};
pub(super) use state::{
    Alarm, Cursor, Gone, Key, MAX_ALARMS, MAX_DEAD, MAX_PENDING, Progress, Registration, Undelivered,
    WebhookState, add_message, remove_message,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use state::State;
use std::time::Duration;
use strandline_client::{
    Client, Error, ErrorCode, ErrorKind, NewTopic, OffsetSpec, Producer, ReadOptions, Record, TopicPartition,
};

/// Name of the topic. It is created with the first webhook.
pub const TOPIC: &str = "ingest.webhooks";
/// Small segments, because the last one is not compacted and every gateway reads it when it starts.
const TOPIC_CONFIG: [(&str, &str); 3] =
    [("cleanup.policy", "compact"), ("segment.bytes", "8388608"), ("segment.ms", "86400000")];
/// Timeout for writing a record.
const WRITE_TIMEOUT: Duration = Duration::from_secs(12);
/// Size of a batch. Reading one body fetches its whole batch.
const BATCH_BYTES: usize = 64 << 10;

/// A copy of the topic [`TOPIC`] in memory, and the operations on it.
pub struct Outbox {
    client: Client,
    state: Mutex<State>,
    /// Held while the topic is read.
    reading: tokio::sync::Mutex<()>,
    producer: Mutex<Option<Producer>>,
}

impl Outbox {
    /// Creates an empty copy. [`refresh`](Self::refresh) fills it.
    pub fn new(client: Client) -> Outbox {
        Outbox { client, state: Mutex::default(), reading: Default::default(), producer: Mutex::default() }
    }

    /// Reads the topic to its end. A topic that does not exist is empty.
    ///
    /// # Errors
    /// If the cluster cannot be reached.
    #[inline(never)]
    pub fn refresh(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.read_past(None).await })
    }

    /// Reads the topic to its end, unless the record at `offset` was read already.
    async fn read_past(&self, offset: Option<i64>) -> Result<(), Error> {
        let _alone = self.reading.lock().await;
        if offset.is_some() && self.state.lock().next > offset {
            return Ok(());
        }
        loop {
            match self.read_page().await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                    *self.state.lock() = State::default();
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads the next records, and returns whether they were the last.
    async fn read_page(&self) -> Result<bool, Error> {
        if !self.exists() {
            let topic = self.client.admin().describe_topic(TOPIC).await?;
            self.state.lock().topic_id = Some(*topic.id.0.as_bytes());
        }
        let next = self.state.lock().next;
        let options = ReadOptions { max_records: usize::MAX, ..ReadOptions::default() };
        let from = next.map_or(OffsetSpec::Earliest, OffsetSpec::Offset);
        let page = self.client.read(&TopicPartition::new(TOPIC, 0), from, options).await;
        let read_id = self.client.known_topic(TOPIC).map(|topic| *topic.id.0.as_bytes());
        let mut state = self.state.lock();
        let is_cut = matches!(page.as_ref().map_err(Error::kind), Err(ErrorKind::OffsetOutOfRange { .. }));
        if next.is_some() && (is_cut || read_id.is_some_and(|id| Some(id) != state.topic_id)) {
            // The topic was truncated, or deleted and created again.
            *state = State::default();
            return Ok(false);
        }
        let page = page?;
        page.records.iter().for_each(|record| state.apply(record));
        (state.topic_id, state.next) = (read_id.or(state.topic_id), Some(page.next_offset));
        Ok(page.records.is_empty() || page.next_offset >= page.high_watermark)
    }

    /// Whether the last read found the topic.
    pub(super) fn exists(&self) -> bool {
        self.state.lock().topic_id.is_some()
    }

    /// Creates the topic, unless it exists.
    pub(super) async fn create(&self) -> Result<(), Error> {
        let topic = NewTopic::new(TOPIC).partitions(1);
        let topic = TOPIC_CONFIG.into_iter().fold(topic, |topic, (key, value)| topic.config(key, value));
        match self.client.admin().create_topic(topic).await {
            Err(error) if error.code() != Some(ErrorCode::TopicExists) => Err(error),
            _ => Ok(()),
        }
    }

    /// Writes records in order, and returns when they are durable and in memory.
    pub(super) async fn write(&self, records: impl IntoIterator<Item = Record>) -> Result<(), Error> {
        let producer = self.producer()?;
        let mut sent = Vec::new();
        let mut last = None;
        for record in records {
            sent.push(producer.send(record).await?);
        }
        if sent.is_empty() {
            return Ok(());
        }
        for delivery in sent {
            last = delivery.await?.offset;
        }
        self.read_past(last).await
    }

    fn producer(&self) -> Result<Producer, Error> {
        let mut slot = self.producer.lock();
        if let Some(producer) = &*slot {
            return Ok(producer.clone());
        }
        let builder = self.client.producer().auto_create_topics(false).batch_bytes(BATCH_BYTES);
        Ok(slot.insert(builder.delivery_timeout(WRITE_TIMEOUT).build()?).clone())
    }

    /// Looks at the state of a webhook. Other tasks wait meanwhile.
    pub(super) fn inspect<T>(&self, webhook: &str, look: impl FnOnce(&WebhookState) -> T) -> T {
        look(self.state.lock().webhooks.get(webhook).unwrap_or(&WebhookState::EMPTY))
    }

    /// Names of the webhooks that have a state.
    pub(super) fn names(&self) -> Vec<String> {
        self.state.lock().webhooks.keys().cloned().collect()
    }

    /// Reads the body of a message; `None` if the topic does not have it.
    pub(super) async fn body(&self, webhook: &str, id: &str) -> Result<Option<Bytes>, Error> {
        let key = Key::Body(id).text(webhook);
        let mut tried = None;
        // If the body was written again, compaction may have removed the record that is known here.
        while let Some(offset) = self.inspect(webhook, |state| state.bodies.get(id).copied())
            && tried.replace(offset) != Some(offset)
        {
            let options = ReadOptions { max_records: 1, max_bytes: 1, ..ReadOptions::default() };
            let page =
                self.client.read(&TopicPartition::new(TOPIC, 0), OffsetSpec::Offset(offset), options).await?;
            match page.records.into_iter().next() {
                Some(record) if record.key.as_deref() == Some(key.as_bytes()) => return Ok(record.value),
                _ => self.refresh().await?,
            }
        }
        Ok(None)
    }
}
