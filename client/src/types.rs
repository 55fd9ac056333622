//! Records, partitions and offsets in the public API.

use bytes::Bytes;
use std::fmt;
use std::str::Utf8Error;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use strandline_record::{DELIVER_AT, DecodeLimits};
pub use strandline_record::{RecordHeader as Header, TopicId};

/// A partition of a topic, identified by the topic's name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    /// Topic name.
    pub topic: Arc<str>,
    /// Partition number, from 0.
    pub partition: i32,
}

impl TopicPartition {
    /// Creates the identifier of a partition.
    pub fn new(topic: impl Into<Arc<str>>, partition: i32) -> Self {
        TopicPartition { topic: topic.into(), partition }
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

impl fmt::Debug for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl<T: Into<Arc<str>>> From<(T, i32)> for TopicPartition {
    fn from((topic, partition): (T, i32)) -> Self {
        TopicPartition::new(topic, partition)
    }
}

/// A record to produce. Cloning shares the bytes.
///
/// A record owns its parts. For borrowed keys and values, use a [`RecordRef`](crate::RecordRef).
///
/// ```
/// use strandline_client::Record;
/// let record = Record::to("orders").key("customer-7").value(r#"{"total":12}"#).header("source", "web");
/// assert_eq!(record.topic(), "orders");
/// assert_eq!(record.get_key().unwrap(), "customer-7");
/// assert_eq!(record.header("source", "app").get_header("source").unwrap(), "app");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub(crate) topic: Arc<str>,
    pub(crate) partition: Option<i32>,
    pub(crate) key: Option<Bytes>,
    pub(crate) value: Option<Bytes>,
    pub(crate) headers: Vec<Header>,
    pub(crate) timestamp_ms: Option<i64>,
}

impl Record {
    /// Creates a record without key, value or headers for `topic`.
    pub fn to(topic: impl Into<Arc<str>>) -> Self {
        Record {
            topic: topic.into(),
            partition: None,
            key: None,
            value: None,
            headers: Vec::new(),
            timestamp_ms: None,
        }
    }

    /// Sets the key. Records with equal keys go to the same partition and keep their order.
    pub fn key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Sets the payload. In a compacted topic, a record without one is a tombstone, which deletes its key.
    pub fn value(mut self, value: impl Into<Bytes>) -> Self {
        self.value = Some(value.into());
        self
    }

    /// Appends a header.
    pub fn header(mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.headers.push(Header::new(key, Some(value.into())));
        self
    }

    /// Appends a header that may have no value.
    pub fn with_header(mut self, header: Header) -> Self {
        self.headers.push(header);
        self
    }

    /// Sets the partition, which the producer chooses otherwise.
    pub fn partition(mut self, partition: i32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Sets the timestamp in milliseconds since the Unix epoch. Default: the time of the call to `send`.
    pub fn timestamp_ms(mut self, timestamp_ms: i64) -> Self {
        self.timestamp_ms = Some(timestamp_ms);
        self
    }

    /// Sets the time before which [queues](crate::queue) do not deliver the record. Other consumers see it at
    /// once.
    ///
    /// **Only a topic that was created with `delivery.delay.max.ms` honours this.** It refuses the batch of a
    /// record beyond that limit with [`Reason::InvalidTimestamp`](crate::Reason::InvalidTimestamp).
    pub fn deliver_at(self, time: SystemTime) -> Self {
        let nanos = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos();
        self.deliver_at_ms(i64::try_from(nanos.div_ceil(1_000_000)).unwrap_or(i64::MAX))
    }

    /// Like [`deliver_at`](Self::deliver_at), in milliseconds since the Unix epoch. A time before September
    /// 2001 is refused, because it is likely to be a duration or in seconds.
    pub fn deliver_at_ms(mut self, time_ms: i64) -> Self {
        self.headers.retain(|header| header.key != DELIVER_AT);
        self.header(DELIVER_AT, time_ms.to_string())
    }

    /// Returns the topic of the record.
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// Returns the key, if the record has one.
    pub fn get_key(&self) -> Option<&Bytes> {
        self.key.as_ref()
    }

    /// Returns the payload, or `None` for a tombstone.
    pub fn get_value(&self) -> Option<&Bytes> {
        self.value.as_ref()
    }

    /// Returns the partition, or `None` if the producer chooses it.
    pub fn get_partition(&self) -> Option<i32> {
        self.partition
    }

    /// Returns the timestamp in milliseconds since the Unix epoch, or `None` if the producer sets it.
    pub fn get_timestamp_ms(&self) -> Option<i64> {
        self.timestamp_ms
    }

    /// Returns the headers in their order.
    pub fn get_headers(&self) -> &[Header] {
        &self.headers
    }

    /// Returns the value of the last header with this name, or `None` if there is none or it has no value.
    pub fn get_header(&self, name: impl AsRef<[u8]>) -> Option<&Bytes> {
        last_header(&self.headers, name.as_ref())
    }
}

/// Returns the value of the last header with this name, as Kafka's `lastHeader` does.
pub(crate) fn last_header<'a>(headers: &'a [Header], name: &[u8]) -> Option<&'a Bytes> {
    headers.iter().rfind(|header| header.key == name)?.value.as_ref()
}

/// The position of an acknowledged record in its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// Topic name.
    pub topic: Arc<str>,
    /// Partition number.
    pub partition: i32,
    /// Offset of the record. `None` if the broker did not report one: with [`Acks::None`](crate::Acks::None),
    /// or when a retry found the batch already in the log, but older than the five batches whose offsets the
    /// broker remembers.
    pub offset: Option<i64>,
    /// Timestamp of the record in the log, in milliseconds since the Unix epoch. After a
    /// [deduplicated retry](Self::retry_deduplicated) it is the producer's timestamp, even if the topic has
    /// `message.timestamp.type=LogAppendTime`.
    pub timestamp_ms: i64,
    /// The value of [`retry_deduplicated`](Self::retry_deduplicated).
    #[deprecated(note = "use the method `retry_deduplicated`")]
    pub duplicate: bool,
    /// The value of [`key_deduplicated`](Self::key_deduplicated).
    #[deprecated(note = "use the method `key_deduplicated`")]
    pub repeated: bool,
}

// The fields stay public, and no field is added: programs build and destructure this type.
#[allow(deprecated)]
impl Delivery {
    /// Whether a retry by this producer found its batch already appended by an earlier attempt. The log holds
    /// the record once.
    pub fn retry_deduplicated(&self) -> bool {
        self.duplicate
    }

    /// Whether the topic's `dedup.key` matched an earlier record. This record was not appended, and
    /// [`offset`](Self::offset) is that of the earlier one. The HTTP API reports this as `"duplicate": true`.
    pub fn key_deduplicated(&self) -> bool {
        self.repeated
    }
}

/// A record that was read. Its key, value and headers share memory with the whole response to a fetch, which
/// stays allocated as long as any of them is kept. [`detached`](Self::detached) copies them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerRecord {
    /// Topic name.
    pub topic: Arc<str>,
    /// Partition number.
    pub partition: i32,
    /// Offset in the partition.
    pub offset: i64,
    /// Timestamp in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// Leader epoch in which the record was appended.
    pub leader_epoch: i32,
    /// Key, if the record has one.
    pub key: Option<Bytes>,
    /// Payload. `None` marks a tombstone.
    pub value: Option<Bytes>,
    /// Headers, in their original order. Names may repeat.
    pub headers: Vec<Header>,
}

impl ConsumerRecord {
    pub(crate) fn new(tp: &TopicPartition, leader_epoch: i32, record: strandline_record::Record) -> Self {
        ConsumerRecord {
            topic: tp.topic.clone(),
            partition: tp.partition,
            offset: record.offset.get(),
            timestamp_ms: record.timestamp_ms,
            leader_epoch,
            key: record.key,
            value: record.value,
            headers: record.headers,
        }
    }

    /// Returns a copy that shares no memory with other records, for records and keys that are kept for long.
    #[must_use]
    pub fn detached(&self) -> ConsumerRecord {
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        let header = |header: &Header| Header::new(copy(&header.key), header.value.as_ref().map(copy));
        ConsumerRecord {
            topic: self.topic.clone(),
            key: self.key.as_ref().map(copy),
            value: self.value.as_ref().map(copy),
            headers: self.headers.iter().map(header).collect(),
            ..*self
        }
    }

    /// Returns the key as text, or `None` if the record has no key.
    pub fn key_str(&self) -> Option<Result<&str, Utf8Error>> {
        self.key.as_deref().map(std::str::from_utf8)
    }

    /// Returns the payload as text, or `None` for a tombstone.
    pub fn value_str(&self) -> Option<Result<&str, Utf8Error>> {
        self.value.as_deref().map(std::str::from_utf8)
    }

    /// Returns the value of the last header with this name, or `None` if there is none or it has no value.
    pub fn header(&self, name: impl AsRef<[u8]>) -> Option<&Bytes> {
        last_header(&self.headers, name.as_ref())
    }

    /// Like [`header`](Self::header), as text.
    pub fn header_str(&self, name: impl AsRef<[u8]>) -> Option<Result<&str, Utf8Error>> {
        self.header(name).map(|value| std::str::from_utf8(value))
    }

    /// Returns the partition from which the record was read.
    pub fn topic_partition(&self) -> TopicPartition {
        TopicPartition { topic: self.topic.clone(), partition: self.partition }
    }
}

/// An offset as groups commit it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetAndMetadata {
    /// Next offset to read, which is one past the last processed record.
    pub offset: i64,
    /// Leader epoch of the record before `offset`, if known. It allows the detection of truncated logs
    /// (KIP-320).
    pub leader_epoch: Option<i32>,
    /// Free text that is stored with the offset.
    pub metadata: String,
}

impl OffsetAndMetadata {
    /// Creates a position without leader epoch and metadata. `offset` is one past the last processed record.
    pub fn new(offset: i64) -> Self {
        OffsetAndMetadata { offset, leader_epoch: None, metadata: String::new() }
    }
}

impl From<i64> for OffsetAndMetadata {
    fn from(offset: i64) -> Self {
        Self::new(offset)
    }
}

/// A position in a partition, given as an offset or by its meaning.
///
/// A reader looks up `Earliest` or a timestamp in one request, and fetches in another. If records are deleted
/// before it has fetched its first one, it begins at the new log start, whatever its `auto_offset_reset`. After the
/// first record, and for an offset that the application has named, `auto_offset_reset` decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The log start offset, which is the first offset that can be read. If it moves before a reader has fetched its
    /// first record, the reader begins at the new one.
    Earliest,
    /// The offset at which the next record becomes readable: the stable end or, with
    /// [`Isolation::Uncommitted`](crate::Isolation::Uncommitted), the high watermark. They differ only while a
    /// transaction is open in the partition.
    Latest,
    /// The first record with this timestamp or a later one, in milliseconds since the Unix epoch; the end of
    /// the log if there is none.
    Timestamp(i64),
    /// The record with the largest timestamp.
    MaxTimestamp,
    /// This offset.
    Offset(i64),
}

impl OffsetSpec {
    /// Whether a reader begins at `log_start` in place of `offset`, which was looked up for this specification. Records
    /// may be deleted between the lookup and the first fetch, and a reader that has asked for the first existing record
    /// misses nothing then. Only for readers that have not fetched a record yet.
    pub(crate) fn begins_at_log_start(self, offset: i64, log_start: i64) -> bool {
        matches!(self, OffsetSpec::Earliest | OffsetSpec::Timestamp(_)) && offset < log_start
    }

    pub(crate) fn wire(self) -> i64 {
        match self {
            OffsetSpec::Latest => -1,
            OffsetSpec::Earliest => -2,
            OffsetSpec::MaxTimestamp => -3,
            OffsetSpec::Timestamp(ms) => ms,
            OffsetSpec::Offset(_) => unreachable!("an offset needs no lookup"),
        }
    }
}

/// Limit for a decompressed batch. Without one, a small batch could expand until memory is full (hazard 46).
pub(crate) const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;
pub(crate) const DECODE_LIMITS: DecodeLimits =
    DecodeLimits { max_decompressed_bytes: MAX_DECOMPRESSED_BYTES };

/// Longest duration that options accept.
const DURATION_MAX: Duration = Duration::from_secs(30 * 365 * 86_400);

/// Limits a duration that an application has set. Many pass `Duration::MAX` to wait without a limit, which cannot
/// be added to the current time.
pub(crate) fn bounded(duration: Duration) -> Duration {
    duration.min(DURATION_MAX)
}

/// A duration as requests carry it: whole milliseconds, at most `u32::MAX`.
pub(crate) fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

pub(crate) fn id_bytes(id: TopicId) -> Bytes {
    Bytes::copy_from_slice(id.0.as_bytes())
}

pub(crate) fn id_from(bytes: &[u8]) -> Option<TopicId> {
    uuid::Uuid::from_slice(bytes).ok().map(TopicId)
}
