//! A record that a request or a command asks to write. Unlike the SDK's [`Record`] it can be read, so that
//! the gateway's extensions can check it.

use bytes::Bytes;
use std::sync::Arc;
use strandline_client::{Header, Record};

/// A record before it is handed to a producer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordDraft {
    /// Name of the topic.
    pub topic: Arc<str>,
    /// The partition, unless the producer chooses it.
    pub partition: Option<i32>,
    /// The key.
    pub key: Option<Bytes>,
    /// The value; `None` is a tombstone.
    pub value: Option<Bytes>,
    /// The JSON from which the value was encoded with a schema of the registry.
    pub decoded: Option<Bytes>,
    /// The headers.
    pub headers: Vec<Header>,
    /// Milliseconds since the Unix epoch, unless the time of sending counts.
    pub timestamp_ms: Option<i64>,
}

impl RecordDraft {
    /// Creates an empty record for a topic.
    pub fn to(topic: impl Into<Arc<str>>) -> Self {
        let topic = topic.into();
        RecordDraft {
            topic,
            partition: None,
            key: None,
            value: None,
            decoded: None,
            headers: Vec::new(),
            timestamp_ms: None,
        }
    }

    /// Bytes of the key, the value and the headers.
    pub fn bytes(&self) -> usize {
        let length = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
        let headers =
            self.headers.iter().map(|header| size_of::<Header>() + header.key.len() + length(&header.value));
        length(&self.key) + length(&self.value) + headers.sum::<usize>()
    }

    /// Sets the key.
    pub fn key(self, key: impl Into<Bytes>) -> Self {
        RecordDraft { key: Some(key.into()), ..self }
    }

    /// Sets the value.
    pub fn value(self, value: impl Into<Bytes>) -> Self {
        RecordDraft { value: Some(value.into()), ..self }
    }

    /// Adds a header with a value.
    pub fn header(self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.with_header(Header::new(key, Some(value.into())))
    }

    /// Adds a header.
    pub fn with_header(mut self, header: Header) -> Self {
        self.headers.push(header);
        self
    }

    /// Sets the partition.
    pub fn partition(self, partition: i32) -> Self {
        RecordDraft { partition: Some(partition), ..self }
    }

    /// Sets the timestamp.
    pub fn timestamp_ms(self, timestamp_ms: i64) -> Self {
        RecordDraft { timestamp_ms: Some(timestamp_ms), ..self }
    }
}

impl From<RecordDraft> for Record {
    fn from(draft: RecordDraft) -> Record {
        let record = Record::to(draft.topic);
        let record = draft.partition.into_iter().fold(record, Record::partition);
        let record = draft.key.into_iter().fold(record, |record, key| record.key(key));
        let record = draft.value.into_iter().fold(record, |record, value| record.value(value));
        let record = draft.timestamp_ms.into_iter().fold(record, Record::timestamp_ms);
        draft.headers.into_iter().fold(record, Record::with_header)
    }
}
