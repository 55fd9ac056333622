//! Conversion of events in JSON to records. Pure.
//!
//! ```text
//! {"topic":"orders","partition":3,"key":"c-7","value":{…},"headers":{"source":"web"},"timestamp":1767225600000}
//! ```
//!
//! On writing, a value is stored as the JSON text that was sent, byte for byte, so numbers keep all their
//! digits. `null` is stored as a record without a value, which is a tombstone in a compacted topic.
//! `valueEncoding` changes this: `text` stores the characters of a string, `base64` the bytes that it
//! encodes.
//!
//! Keys are strings (numbers and booleans are stored as their text), or base64 with `"keyEncoding":"base64"`.
//! With `keySchema` or `valueSchema`, the part is any JSON, which is encoded later ([`UnencodedPart`]).
//! The output of `strandline consume --json` is read too ([`ExportedRecord`]).

mod choice;
mod exported;
mod headers;
mod typed;

pub use choice::SchemaLookup;
pub use exported::ExportedRecord;
pub use typed::{UnencodedPart, header_name, naming_header, part_name, with_part};

use crate::RecordDraft;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use choice::SchemaChoice;
use exported::Hex;
use headers::Headers;
use serde::de::{self, DeserializeSeed, IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use strandline_client::Header;
use strandline_client::schemas::codec::Part;
use strandline_input::Rows;
use utoipa::ToSchema;

/// Maximum number of events in one request.
pub const MAX_EVENTS: usize = 10_000;

/// Representation of a key or value in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Encoding {
    /// The JSON text itself.
    #[default]
    Json,
    /// The characters of a string.
    Text,
    /// Bytes in a string, standard alphabet with padding (RFC 4648).
    Base64,
}

/// An event as clients send it. Borrows from the body where possible.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Event<'a> {
    #[serde(borrow, default)]
    #[schema(value_type = Option<String>)]
    #[allow(missing_docs, reason = "a comment would change the OpenAPI document")]
    pub topic: Option<Cow<'a, str>>,
    /// By default the key decides. Events without a key go to the partitions in turn, and those that arrive together
    /// may go to the same one.
    #[serde(default)]
    #[schema(minimum = 0)]
    pub partition: Option<i32>,
    /// A string; with `keySchema`, any JSON.
    #[serde(borrow, default, deserialize_with = "present")]
    #[schema(value_type = Option<serde_json::Value>)]
    key: Option<&'a RawValue>,
    #[serde(default)]
    key_encoding: Encoding,
    /// Encodes the key with a schema of the registry.
    #[serde(default, alias = "key_schema")]
    #[schema(value_type = Option<SchemaChoice>)]
    key_schema: Option<Box<SchemaChoice>>,
    /// Any JSON. It may also be named `payload`.
    #[serde(borrow, alias = "payload", deserialize_with = "present")]
    #[schema(value_type = serde_json::Value, required = true)]
    value: Option<&'a RawValue>,
    #[serde(default)]
    #[schema(value_type = Encoding)]
    value_encoding: Option<Encoding>,
    /// Encodes the value with a schema of the registry, such as `{"id":7}` or `{"version":"latest"}`. An `id` is one
    /// of the default context. A `guid` may be of any context, and is stored in the header `__value_schema_id`. Even
    /// `null` is encoded, so leave this member out for a tombstone. If a value does not match its schema (400) or the
    /// schema is unknown (404), nothing of the batch is written.
    #[serde(default, alias = "value_schema")]
    #[schema(value_type = Option<SchemaChoice>)]
    value_schema: Option<Box<SchemaChoice>>,
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, String>)]
    headers: Headers,
    /// Milliseconds since 1970; the time of arrival if absent.
    #[serde(default)]
    #[schema(minimum = 0)]
    timestamp: Option<i64>,
    /// Accepted and ignored, so that an event that was read can be sent again. The new record gets its own
    /// offset.
    #[serde(default, rename = "offset")]
    #[schema(ignore)]
    _offset: IgnoredAny,
    /// Likewise.
    #[serde(default, rename = "keyError", alias = "key_error")]
    #[schema(ignore)]
    _key_error: IgnoredAny,
    /// Likewise.
    #[serde(default, rename = "valueError", alias = "value_error")]
    #[schema(ignore)]
    _value_error: IgnoredAny,
    /// Likewise.
    #[serde(default, rename = "delivery_count")]
    #[schema(ignore)]
    _delivery_count: IgnoredAny,
    /// Marks a key that a chosen decoder has made, and whose bytes are therefore unknown.
    #[serde(default, alias = "key_decoder")]
    #[schema(ignore)]
    key_decoder: Option<IgnoredAny>,
    /// Likewise.
    #[serde(default, alias = "value_decoder")]
    #[schema(ignore)]
    value_decoder: Option<IgnoredAny>,
    /// This member and the next two belong to the form of the command line.
    #[serde(default, rename = "timestamp_ms")]
    #[schema(ignore)]
    timestamp_ms: Option<i64>,
    #[serde(default, rename = "key_hex")]
    #[schema(ignore)]
    key_hex: Option<Hex>,
    #[serde(default, rename = "value_hex")]
    #[schema(ignore)]
    value_hex: Option<Hex>,
}

/// Members of an event, by which the columns of a table are known.
const MEMBERS: [&str; 9] =
    ["topic", "partition", "key", "keyEncoding", "value", "valueEncoding", "headers", "timestamp", "offset"];

/// The member of an event that a column is named after, in any letter case.
fn member(column: &str) -> Option<&'static str> {
    MEMBERS.into_iter().find(|member| member.eq_ignore_ascii_case(column))
}

/// Converts a CSV table with a header to events, as JSON Lines. If there is a column `value`, columns are the
/// fields of an event, and the value is stored as text unless `valueEncoding` is `base64`. Otherwise the whole
/// row becomes the value: an object with a member per column.
///
/// # Errors
/// The error in the table, with its line number.
pub fn of_table(text: &[u8], is_table: bool) -> Result<Bytes, String> {
    let is_value = |name: &str| member(name) == Some("value");
    let mut rows = Rows::open(text, |name| is_table || is_value(name))?.bounded(text.len());
    let names = rows.names();
    // Many tables have a column "Value" and are not tables of events, such as a series of "Timestamp,Value".
    let has_value = names.iter().any(|name| name == "value")
        || !is_table
            && names.iter().any(|name| is_value(name))
            && names.iter().all(|name| name.is_empty() || member(name).is_some());
    if !has_value && !is_table {
        return Err(
            "expected a JSON object, a JSON array, or CSV with a column \"value\"; to store each row of \
                    another table, send it as content-type text/csv"
                .to_owned(),
        );
    }
    let members: Vec<&str> = names.iter().filter_map(|name| member(name)).collect();
    if has_value
        && let Some(twice) = members.iter().enumerate().find(|(at, name)| members[..*at].contains(name))
    {
        return Err(format!("two columns are named {:?}", twice.1));
    }
    let mut events = Vec::new();
    for _ in 0..MAX_EVENTS {
        let Some(row) = rows.next_event()? else { return Ok(events.into()) };
        if has_value {
            let event: BTreeMap<String, Value> =
                serde_json::from_str(&row).map_err(|error| error.to_string())?;
            let named =
                event.into_iter().map(|(name, value)| (member(&name).map_or(name, str::to_owned), value));
            let mut event: BTreeMap<String, Value> = named.collect();
            for name in ["partition", "timestamp", "offset"] {
                if let Some(value) = event.get_mut(name)
                    && let Some(number) = value.as_str().and_then(|text| text.trim().parse::<i64>().ok())
                {
                    *value = number.into();
                }
            }
            event.entry("value".into()).or_insert("".into());
            let encoding = event.entry("valueEncoding".into()).or_insert("text".into());
            // The cell has the JSON itself, not a JSON string.
            if *encoding == "json" {
                *encoding = "text".into();
            }
            serde_json::to_writer(&mut events, &event).map_err(|error| error.to_string())?;
        } else {
            events.extend_from_slice(b"{\"value\":");
            events.extend_from_slice(row.as_bytes());
            events.push(b'}');
        }
        events.push(b'\n');
    }
    match rows.next_event()? {
        None => Ok(events.into()),
        Some(_) => Err(too_many()),
    }
}

/// Distinguishes a member that is `null` from one that is absent.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}

/// The events of a request body.
#[derive(Debug)]
pub enum EventBody<'a> {
    /// A single event.
    One(Event<'a>),
    /// An array of events, or one event in each line.
    Batch(Vec<Event<'a>>),
}

/// Parses one event, an array of events, or several events separated by white space (NDJSON). With `lines`,
/// the content type is NDJSON, and a single event is a batch of one.
///
/// # Errors
/// The error in the body, and its place.
pub fn parse(body: &[u8], lines: bool) -> Result<EventBody<'_>, String> {
    let array = body.trim_ascii_start().first() == Some(&b'[');
    if array && !lines {
        let mut deserializer = serde_json::Deserializer::from_slice(body);
        let events = BoundedEvents.deserialize(&mut deserializer).map_err(|error| error.to_string())?;
        deserializer.end().map_err(|error| error.to_string())?;
        return Ok(EventBody::Batch(events));
    }
    let mut events = serde_json::Deserializer::from_slice(body).into_iter::<Event<'_>>();
    let first = match events.next() {
        None => return Err("the body is empty: an event needs at least a \"value\"".to_owned()),
        Some(first) => first.map_err(|error| error.to_string())?,
    };
    let mut all = match events.next() {
        None if !lines => return Ok(EventBody::One(first)),
        None => return Ok(EventBody::Batch(vec![first])),
        Some(second) => vec![first, second.map_err(|error| error.to_string())?],
    };
    for event in events {
        if all.len() == MAX_EVENTS {
            return Err(too_many());
        }
        all.push(event.map_err(|error| format!("event {}: {error}", all.len()))?);
    }
    Ok(EventBody::Batch(all))
}

fn too_many() -> String {
    format!("a request can contain at most {MAX_EVENTS} events; split the batch")
}

/// A deserializer for an array of events that stops at [`MAX_EVENTS`].
struct BoundedEvents;

impl<'de> DeserializeSeed<'de> for BoundedEvents {
    type Value = Vec<Event<'de>>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for BoundedEvents {
    type Value = Vec<Event<'de>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of events")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
        let mut events = Vec::new();
        while let Some(event) = sequence.next_element()? {
            if events.len() == MAX_EVENTS {
                return Err(de::Error::custom(too_many()));
            }
            events.push(event);
        }
        Ok(events)
    }
}

/// Memory that the headers of all events in a body of this size may take.
pub fn header_room(body_bytes: usize) -> usize {
    8 * body_bytes + (4 << 20)
}

impl Event<'_> {
    /// Takes the memory for the event's headers from `room`.
    ///
    /// # Errors
    /// If there is not enough.
    pub fn count_headers(&self, room: &mut usize) -> Result<(), String> {
        let bytes: usize = self.headers.0.iter().map(|header| size_of::<Header>() + header.key.len()).sum();
        *room = room.checked_sub(bytes).ok_or(
            "the headers are too large in records, which repeat the name for each value; send fewer at once",
        )?;
        Ok(())
    }

    /// Whether the event has the member `key`, even a null one.
    pub fn has_key(&self) -> bool {
        self.key.is_some()
    }

    /// Takes a part out of the event if it has a schema. [`Event::record`] then leaves that part empty.
    ///
    /// # Errors
    /// The error in the event.
    pub fn take_typed(
        &mut self,
        part: Part,
        topic: &str,
        body: &Bytes,
    ) -> Result<Option<UnencodedPart>, String> {
        let is_exported = self.is_exported();
        let (choice, json, encoding) = match part {
            Part::Key => (self.key_schema.take(), &mut self.key, self.key_encoding),
            Part::Value => {
                (self.value_schema.take(), &mut self.value, self.value_encoding.unwrap_or_default())
            }
        };
        let Some(choice) = choice else { return Ok(None) };
        let name = part_name(part);
        if encoding != Encoding::Json {
            return Err(format!("with \"{name}Schema\" the {name} is JSON; leave out \"{name}Encoding\""));
        }
        let json = json.replace(RawValue::NULL).ok_or_else(|| format!("\"{name}\" is missing"))?;
        let unencoded = UnencodedPart::new(part, body.slice_ref(json.get().as_bytes()), *choice, topic)?;
        let Some(header) = naming_header(&self.headers.0, part) else { return Ok(Some(unencoded)) };
        // Readers follow the header. Only the command line exports it together with the id of its schema.
        unencoded.named_by(header).filter(|_| is_exported).map(Some).ok_or_else(|| {
            let header = header_name(part);
            format!("both \"{name}Schema\" and the header {header} name a schema; leave out one")
        })
    }

    /// Converts the event to a record for `topic`. `body` is the buffer that the event was parsed from; the
    /// value shares its memory.
    ///
    /// # Errors
    /// The error in the event.
    pub fn record(self, topic: &Arc<str>, body: &Bytes) -> Result<RecordDraft, String> {
        if self.key_decoder.is_some() || self.value_decoder.is_some() {
            return Err(
                "the record was read with a decoder, and lacks its stored bytes; read it again without one"
                    .to_owned(),
            );
        }
        let mut record = RecordDraft::to(topic.clone());
        if let Some(partition) = self.partition {
            if partition < 0 {
                return Err(format!("\"partition\" is {partition}; it must not be negative"));
            }
            record = record.partition(partition);
        }
        if self.timestamp.is_some() && self.timestamp_ms.is_some() {
            return Err("both \"timestamp\" and \"timestamp_ms\" are given; leave out one".to_owned());
        }
        // A record without a timestamp is exported with -1.
        if let Some(timestamp) = self.timestamp.or(self.timestamp_ms.filter(|ms| *ms != -1)) {
            if timestamp < 0 {
                return Err(format!("\"timestamp\" is {timestamp}; it must be milliseconds since 1970"));
            }
            record = record.timestamp_ms(timestamp);
        }
        let raw = self.value.ok_or("\"value\" is missing")?;
        let is_text = self.is_exported() && raw.get().starts_with('"');
        let encoding = self.value_encoding.unwrap_or(if is_text { Encoding::Text } else { Encoding::Json });
        let plain_key = self.key.map(|raw| key(raw, self.key_encoding)).transpose()?.flatten();
        record.key = Hex::or(self.key_hex, plain_key, "key")?;
        record.value = Hex::or(self.value_hex, value(raw, encoding, body)?, "value")?;
        Ok(self.headers.0.into_iter().fold(record, RecordDraft::with_header))
    }
}

fn key(raw: &RawValue, encoding: Encoding) -> Result<Option<Bytes>, String> {
    let text = raw.get();
    match (text.as_bytes()[0], encoding) {
        (b'n', _) => Ok(None),
        (b'{' | b'[', _) => Err("\"key\" must be a string".to_owned()),
        (b'"', Encoding::Base64) => decode(&string(raw)?).map(Some).map_err(|why| format!("\"key\": {why}")),
        (b'"', _) => Ok(Some(string(raw)?.into_bytes().into())),
        (_, Encoding::Base64) => Err("\"key\" must be a string if \"keyEncoding\" is \"base64\"".to_owned()),
        _ => Ok(Some(Bytes::copy_from_slice(text.as_bytes()))),
    }
}

fn value(raw: &RawValue, encoding: Encoding, body: &Bytes) -> Result<Option<Bytes>, String> {
    let text = raw.get();
    if text == "null" {
        return Ok(None);
    }
    match encoding {
        Encoding::Json => Ok(Some(body.slice_ref(text.as_bytes()))),
        _ if !text.starts_with('"') => {
            Err("\"value\" must be a string if \"valueEncoding\" is \"text\" or \"base64\"".to_owned())
        }
        Encoding::Text => Ok(Some(string(raw)?.into_bytes().into())),
        Encoding::Base64 => decode(&string(raw)?).map(Some).map_err(|why| format!("\"value\": {why}")),
    }
}

fn string(raw: &RawValue) -> Result<String, String> {
    serde_json::from_str(raw.get()).map_err(|error| error.to_string())
}

fn decode(text: &str) -> Result<Bytes, String> {
    BASE64.decode(text).map(Bytes::from).map_err(|error| format!("not base64: {error}"))
}

#[cfg(test)]
mod tests;
