//! A record to produce that borrows its parts.

use crate::types::{Header, Record};
use bytes::Bytes;

/// A record that borrows its topic, key, value and headers.
/// [`Producer::send_ref`](crate::Producer::send_ref) encodes it straight into its batch, so it needs no allocation.
///
/// ```
/// use strandline_client::{Producer, RecordRef};
///
/// async fn write(producer: &Producer, customer: &str, order: &[u8]) -> strandline_client::Result<()> {
///     producer.send_ref(RecordRef::to("orders").key(customer).value(order)).await?.await?;
///     Ok(())
/// }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct RecordRef<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: Option<i32>,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) headers: &'a [Header],
    pub(crate) timestamp_ms: Option<i64>,
}

impl<'a> RecordRef<'a> {
    /// Creates a record without key, value or headers for `topic`.
    pub fn to(topic: &'a str) -> Self {
        RecordRef { topic, partition: None, key: None, value: None, headers: &[], timestamp_ms: None }
    }

    /// Sets the key. Records with equal keys go to the same partition and keep their order.
    pub fn key(self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        RecordRef { key: Some(key.as_ref()), ..self }
    }

    /// Sets the payload. In a compacted topic, a record without one is a tombstone, which deletes its key.
    pub fn value(self, value: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        RecordRef { value: Some(value.as_ref()), ..self }
    }

    /// Sets all headers.
    pub fn headers(self, headers: &'a [Header]) -> Self {
        RecordRef { headers, ..self }
    }

    /// Sets the partition, which the producer chooses otherwise.
    pub fn partition(self, partition: i32) -> Self {
        RecordRef { partition: Some(partition), ..self }
    }

    /// Sets the timestamp in milliseconds since the Unix epoch. Default: the time at which it is sent.
    pub fn timestamp_ms(self, timestamp_ms: i64) -> Self {
        RecordRef { timestamp_ms: Some(timestamp_ms), ..self }
    }

    /// Returns how much of the producer's `buffer_bytes` the record occupies: payload, key, headers and their
    /// framing.
    pub(crate) fn weight(&self) -> usize {
        let headers: usize =
            self.headers.iter().map(|h| h.key.len() + h.value.as_ref().map_or(0, Bytes::len) + 10).sum();
        self.key.map_or(0, <[u8]>::len) + self.value.map_or(0, <[u8]>::len) + headers + 32
    }
}

impl<'a> From<&'a Record> for RecordRef<'a> {
    #[inline]
    fn from(record: &'a Record) -> Self {
        RecordRef {
            topic: &record.topic,
            partition: record.partition,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &record.headers,
            timestamp_ms: record.timestamp_ms,
        }
    }
}

impl From<RecordRef<'_>> for Record {
    /// Copies the topic, the key and the value.
    fn from(record: RecordRef<'_>) -> Self {
        Record {
            topic: record.topic.into(),
            partition: record.partition,
            key: record.key.map(Bytes::copy_from_slice),
            value: record.value.map(Bytes::copy_from_slice),
            headers: record.headers.to_vec(),
            timestamp_ms: record.timestamp_ms,
        }
    }
}
