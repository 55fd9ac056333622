//! Conversion of records to events in JSON. Pure.
//!
//! A value that is JSON which every reader accepts is returned as JSON, other UTF-8 with
//! `"valueEncoding":"text"`, and anything else with `"valueEncoding":"base64"`. A decoded key or value is JSON with
//! `keySchema` or `valueSchema`. An event that was read can therefore be sent again unchanged
//! ([`strandline_operations::event`]) and produces the same record. One with `keyDecoder` or `valueDecoder` is refused.

use super::nesting::is_readable;
use super::records_body::{Base64, Field, Form, has_controls};
use super::typed::{DecodedPart, DecodedRecord};
use bytes::Bytes;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;
use strandline_client::schemas::codec::Part;
use strandline_client::{ConsumerRecord, Header};
use strandline_operations::event::{Encoding, header_name};
use utoipa::ToSchema;
use utoipa::openapi::schema::{KnownFormat, ObjectBuilder, SchemaFormat, SchemaType, Type};
use utoipa::openapi::{Ref, RefOr, Schema};

/// Most control characters in a text. Each takes six bytes in JSON.
const MAX_ESCAPES: usize = 1 << 20;

/// Returns the bytes as text, unless they are not UTF-8 or would grow too much as a JSON string.
pub(crate) fn as_text(bytes: &[u8]) -> Option<&str> {
    let mut escaped = bytes.iter().filter(|byte| **byte < b' ' && !byte.is_ascii_whitespace());
    std::str::from_utf8(bytes)
        .ok()
        .filter(|_| bytes.len() <= MAX_ESCAPES || !has_controls(bytes) || escaped.nth(MAX_ESCAPES).is_none())
}

/// Returns the bytes as JSON, if a response can have them unchanged.
fn as_json(bytes: &[u8]) -> Option<&RawValue> {
    // The parser takes memory for each level, so the depth is checked first.
    let is_nested = matches!(bytes.trim_ascii_start().first(), Some(b'[' | b'{'));
    if is_nested && !is_readable(bytes) {
        return None;
    }
    let json = serde_json::from_slice::<&RawValue>(bytes).ok()?;
    // The four bytes `null` are returned as text, because JSON `null` means that there is no value.
    (json.get() != "null" && json.get().len() == bytes.len() && (is_nested || is_readable(bytes)))
        .then_some(json)
}

/// A record as it is returned to clients.
#[derive(Debug)]
pub(crate) struct RecordDocument<'a> {
    pub(crate) record: &'a ConsumerRecord,
    /// Present with `decode=true`.
    pub(crate) decoded: Option<&'a DecodedRecord>,
    /// Includes topic and partition, for responses with records of several partitions.
    pub(crate) place: bool,
}

impl utoipa::PartialSchema for RecordDocument<'_> {
    fn schema() -> RefOr<Schema> {
        let of = |kind| ObjectBuilder::new().schema_type(kind);
        let int64 = || of(Type::Integer).format(Some(SchemaFormat::KnownFormat(KnownFormat::Int64)));
        let any = || ObjectBuilder::new().schema_type(SchemaType::AnyValue);
        let reason = || of(Type::String).description(Some("Why a part was not decoded"));
        let encoding = || of(Type::String).enum_values(Some(["text", "base64"]));
        of(Type::Object)
            .description(Some("A record"))
            .property("topic", of(Type::String))
            .property("partition", of(Type::Integer))
            .property("offset", int64())
            .required("offset")
            .property("timestamp", int64())
            .required("timestamp")
            .property(
                "key",
                any().description(Some("A string or null; with `keySchema` or `keyDecoder`, any JSON")),
            )
            .required("key")
            .property("keyEncoding", encoding())
            .property("keySchema", Ref::from_schema_name("UsedSchema"))
            .property("keyDecoder", Ref::from_schema_name("PartDecoder"))
            .property("keyError", reason())
            .property("value", any())
            .required("value")
            .property("valueEncoding", encoding())
            .property("valueSchema", Ref::from_schema_name("UsedSchema"))
            .property("valueDecoder", Ref::from_schema_name("PartDecoder"))
            .property("valueError", reason())
            .property("headers", of(Type::Object))
            .required("headers")
            .into()
    }
}

impl ToSchema for RecordDocument<'_> {}

impl Serialize for RecordDocument<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let record = self.record;
        let mut map = serializer.serialize_map(None)?;
        if self.place {
            map.serialize_entry("topic", &record.topic)?;
            map.serialize_entry("partition", &record.partition)?;
        }
        map.serialize_entry("offset", &record.offset)?;
        map.serialize_entry("timestamp", &record.timestamp_ms)?;
        let (key, value) = match self.decoded {
            Some(decoded) => (&decoded.key, &decoded.value),
            None => (&DecodedPart::Plain, &DecodedPart::Plain),
        };
        part(&mut map, ["key", "keySchema", "keyDecoder", "keyError"], key, |map| {
            stored_key(map, record.key.as_ref())
        })?;
        part(&mut map, ["value", "valueSchema", "valueDecoder", "valueError"], value, |map| {
            stored_value(map, record.value.as_ref())
        })?;
        let hidden = [(Part::Key, key), (Part::Value, value)]
            .map(|(part, decoded)| decoded.replaces_header().then(|| header_name(part)));
        map.serialize_entry("headers", &HeadersDocument { headers: &record.headers, hidden })?;
        map.end()
    }
}

/// Adds the members of a key or value. `stored` adds those of a part that was not decoded.
fn part<M: SerializeMap>(
    map: &mut M,
    [name, schema_name, decoder_name, error_name]: [&str; 4],
    decoded: &DecodedPart,
    stored: impl FnOnce(&mut M) -> Result<(), M::Error>,
) -> Result<(), M::Error> {
    match decoded {
        DecodedPart::Plain => stored(map),
        DecodedPart::Json(json, schema) => {
            map.serialize_entry(name, json)?;
            map.serialize_entry(schema_name, schema)
        }
        DecodedPart::Chosen(json, decoder) => {
            map.serialize_entry(name, json)?;
            map.serialize_entry(decoder_name, decoder)
        }
        DecodedPart::Failed(why) => {
            stored(map)?;
            map.serialize_entry(error_name, why)
        }
    }
}

fn stored_key<M: SerializeMap>(map: &mut M, key: Option<&Bytes>) -> Result<(), M::Error> {
    match key.map(|key| (key, as_text(key))) {
        None => map.serialize_entry("key", &())?,
        Some((bytes, Some(text))) => map.serialize_entry("key", &Field(bytes, Form::Text, text))?,
        Some((bytes, None)) => {
            map.serialize_entry("key", &Base64(bytes))?;
            map.serialize_entry("keyEncoding", &Encoding::Base64)?;
        }
    }
    Ok(())
}

fn stored_value<M: SerializeMap>(map: &mut M, value: Option<&Bytes>) -> Result<(), M::Error> {
    match value {
        None => map.serialize_entry("value", &())?,
        Some(bytes) => match as_json(bytes) {
            Some(json) => map.serialize_entry("value", &Field(bytes, Form::Json, json))?,
            None => match as_text(bytes) {
                Some(text) => {
                    map.serialize_entry("value", &Field(bytes, Form::Text, text))?;
                    map.serialize_entry("valueEncoding", &Encoding::Text)?;
                }
                None => {
                    map.serialize_entry("value", &Base64(bytes))?;
                    map.serialize_entry("valueEncoding", &Encoding::Base64)?;
                }
            },
        },
    }
    Ok(())
}

struct HeadersDocument<'a> {
    headers: &'a [Header],
    /// Names of headers that are left out.
    hidden: [Option<&'static str>; 2],
}

impl Serialize for HeadersDocument<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut by_name: BTreeMap<Cow<'_, str>, Vec<HeaderDocument<'_>>> = BTreeMap::new();
        for header in self.headers {
            let name = String::from_utf8_lossy(&header.key);
            if self.hidden.contains(&Some(&*name)) {
                continue;
            }
            by_name.entry(name).or_default().push(HeaderDocument(header.value.as_ref()));
        }
        let mut map = serializer.serialize_map(Some(by_name.len()))?;
        for (name, values) in &by_name {
            match values.as_slice() {
                [one] => map.serialize_entry(name, one)?,
                many => map.serialize_entry(name, many)?,
            }
        }
        map.end()
    }
}

struct HeaderDocument<'a>(Option<&'a Bytes>);

impl Serialize for HeaderDocument<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.map(|bytes| (bytes, as_text(bytes))) {
            None => serializer.serialize_unit(),
            Some((bytes, Some(text))) => Field(bytes, Form::Text, text).serialize(serializer),
            Some((bytes, None)) => {
                let mut map = serializer.serialize_map(Some(1))?;
                map.serialize_entry("base64", &Base64(bytes))?;
                map.end()
            }
        }
    }
}

#[cfg(test)]
mod tests;
