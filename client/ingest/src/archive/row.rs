//! One row of an archived file: plain columns for queries, and the rest of the record, from which it is rebuilt byte
//! for byte.
//!
//! An id has two rows with the status `processed` if its event was redriven, if a producer wrote it directly to two
//! partitions, or until the files of an interrupted attempt are removed.

use crate::normalise::format_time;
use crate::removal::RecordPosition;
use crate::store::{Source, Status, StoredEvent, Verdict, Write};
use crate::tenant::Tenant;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeSet;
use strandline_client::{ConsumerRecord, Header};

/// Status of a record of an event that an earlier record stands for.
const DUPLICATE: &str = "duplicate";
/// Status of a record that was taken back or erased before it was archived.
pub(super) const REMOVED: &str = "removed";
/// Times that every tool can show: the years 1 to 9999. Other programs may give a record any timestamp.
const MIN_TIME_MS: i64 = -62_135_596_800_000;
const MAX_TIME_MS: i64 = 253_402_128_000_000;

/// The columns that describe an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedEvent {
    /// Owner.
    pub tenant: Tenant,
    /// Identity, as 64 hexadecimal digits.
    pub id: String,
    /// `processed`, `rejected`, `failed`, `duplicate` or `removed`, at the time of archiving.
    pub status: String,
    /// Client, if known.
    pub client: Option<String>,
    /// Metric, unless rejected.
    pub metric: Option<String>,
    /// Exact amount as a plain decimal, unless rejected.
    pub amount: Option<String>,
    /// Time of the event, or of its arrival if it was rejected, in milliseconds since the Unix epoch.
    #[serde(rename = "timestamp", serialize_with = "write_time", deserialize_with = "read_time")]
    pub time_ms: i64,
    /// Time of its arrival, in milliseconds since the Unix epoch.
    #[serde(rename = "received", serialize_with = "write_time", deserialize_with = "read_time")]
    pub received_ms: i64,
    /// Reason of a rejection or failure.
    pub reason: Option<String>,
    /// Number of attempts, if it failed.
    pub attempts: Option<i64>,
    /// The event as it was sent.
    pub original: String,
}

fn write_time<S: Serializer>(ms: &i64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&format_time(*ms))
}

fn read_time<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
    let time: jiff::Timestamp =
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)?;
    Ok(time.as_millisecond())
}

/// One record of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Row {
    #[serde(flatten)]
    pub(super) event: ArchivedEvent,
    pub(super) topic: String,
    pub(super) partition: i64,
    pub(super) offset: i64,
    /// An [`Envelope`] as JSON. It is text, so that tools find the same type in every row.
    pub(super) record: String,
}

/// The parts of a record that the other columns lack.
#[derive(Serialize, Deserialize)]
struct Envelope {
    timestamp_ms: i64,
    epoch: i32,
    key: Option<Blob>,
    headers: Vec<(Blob, Option<Blob>)>,
    /// The value is these parts with the column `original` between them; none for a record without a value.
    value: Option<Vec<Blob>>,
}

/// Bytes, as text if they are UTF-8.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Blob {
    Text(String),
    Binary { base64: String },
}

impl Blob {
    fn of(bytes: &[u8]) -> Blob {
        match std::str::from_utf8(bytes) {
            Ok(text) => Blob::Text(text.to_owned()),
            Err(_) => Blob::Binary { base64: STANDARD.encode(bytes) },
        }
    }

    fn into_bytes(self) -> Result<Bytes, String> {
        match self {
            Blob::Text(text) => Ok(text.into()),
            Blob::Binary { base64 } => {
                STANDARD.decode(base64).map(Bytes::from).map_err(|why| why.to_string())
            }
        }
    }
}

impl Row {
    /// The row of a record. `stored` is the store's row of its event. `counted` has the ids of the earlier rows of the
    /// chunk with the status `processed`.
    pub(super) fn new(
        record: &ConsumerRecord,
        write: &Write,
        stored: Option<&StoredEvent>,
        counted: &mut BTreeSet<String>,
    ) -> Row {
        let id = write.id.to_string();
        // A topic that was created again has the same offsets once more.
        let is_this = |stored: &StoredEvent| {
            (&*stored.topic, stored.partition, stored.offset, stored.received_ms)
                == (&*record.topic, record.partition, record.offset, write.received_ms)
        };
        // Stores read the partitions in any order, and different ones archive them. If each called the record of its
        // partition the duplicate, the files would lack the event.
        let is_first_elsewhere = |stored: &StoredEvent| match &write.verdict {
            Verdict::Processed(event) => {
                stored.status == Status::Processed
                    && stored.partition != record.partition
                    && (write.received_ms, record.partition) < (stored.received_ms, stored.partition)
                    && stored.amount.as_ref().is_none_or(|amount| *amount == event.amount)
            }
            _ => false,
        };
        let status = match stored {
            Some(stored) if is_this(stored) => Some(stored.status),
            // The first record may be in the archive as failed.
            Some(stored) if write.redriven && stored.status == Status::Processed => Some(Status::Processed),
            Some(stored) if is_first_elsewhere(stored) => Some(Status::Processed),
            Some(_) => None,
            // The store has refused even the report of the failure.
            None if write.verdict.status() == Status::Processed => Some(Status::Failed),
            None => Some(write.verdict.status()),
        };
        let status = status.filter(|status| *status != Status::Processed || counted.insert(id.clone()));
        let failure = stored.filter(|_| status == Some(Status::Failed));
        let (event, client, reason) = match &write.verdict {
            Verdict::Processed(event) | Verdict::Failed { event, .. } => {
                (Some(event), Some(event.client.clone()), failure.and_then(|stored| stored.reason.clone()))
            }
            Verdict::Rejected { client, reason } => (None, client.clone(), Some(reason.clone())),
        };
        let original = write.original.clone().unwrap_or_default();
        let header = |header: &Header| (Blob::of(&header.key), header.value.as_deref().map(Blob::of));
        let envelope = Envelope {
            timestamp_ms: record.timestamp_ms,
            epoch: record.leader_epoch,
            key: record.key.as_deref().map(Blob::of),
            headers: record.headers.iter().map(header).collect(),
            value: record.value.as_deref().map(|value| around(value, &original)),
        };
        Row {
            event: ArchivedEvent {
                tenant: write.tenant.clone(),
                id,
                status: status.map_or(DUPLICATE, Status::name).to_owned(),
                client,
                metric: event.map(|event| event.metric.clone()),
                amount: event.map(|event| event.amount.to_string()),
                time_ms: event
                    .map_or(write.received_ms, |event| event.time_ms)
                    .clamp(MIN_TIME_MS, MAX_TIME_MS),
                received_ms: write.received_ms.clamp(MIN_TIME_MS, MAX_TIME_MS),
                reason,
                attempts: failure.and_then(|stored| stored.attempts).map(i64::from),
                original,
            },
            topic: record.topic.to_string(),
            partition: record.partition.into(),
            offset: record.offset,
            record: serde_json::to_string(&envelope).expect("strings and numbers are JSON"),
        }
    }

    pub(super) fn position(&self, source: Source) -> RecordPosition<'_> {
        RecordPosition {
            topic: &self.topic,
            source,
            offset: self.offset,
            timestamp_ms: self.event.received_ms,
        }
    }

    /// The record as it was in the log.
    pub(super) fn to_record(&self) -> Result<ConsumerRecord, String> {
        let envelope: Envelope = serde_json::from_str(&self.record).map_err(|why| why.to_string())?;
        let joined = |parts: Vec<Blob>| -> Result<Bytes, String> {
            if parts.len() > 2 {
                return Err("a value has more than two parts".into());
            }
            let parts = parts.into_iter().map(Blob::into_bytes).collect::<Result<Vec<_>, _>>()?;
            Ok(parts.join(self.event.original.as_bytes()).into())
        };
        let header = |(key, value): (Blob, Option<Blob>)| -> Result<Header, String> {
            Ok(Header::new(key.into_bytes()?, value.map(Blob::into_bytes).transpose()?))
        };
        Ok(ConsumerRecord {
            topic: self.topic.as_str().into(),
            partition: self.partition.try_into().map_err(|_| "a partition is out of range")?,
            offset: self.offset,
            timestamp_ms: envelope.timestamp_ms,
            leader_epoch: envelope.epoch,
            key: envelope.key.map(Blob::into_bytes).transpose()?,
            value: envelope.value.map(joined).transpose()?,
            headers: envelope.headers.into_iter().map(header).collect::<Result<_, _>>()?,
        })
    }
}

/// The parts of `value` before and after `original`, or the whole value if it does not contain that.
fn around(value: &[u8], original: &str) -> Vec<Blob> {
    match std::str::from_utf8(value).ok().and_then(|value| value.rsplit_once(original)) {
        Some((before, after)) => vec![Blob::Text(before.into()), Blob::Text(after.into())],
        None => vec![Blob::of(value)],
    }
}
