//! CloudEvents 1.0: converts the three modes of the HTTP protocol binding to records as the Kafka protocol
//! binding defines them. Pure.
//!
//! ```text
//! binary      ce-id, ce-source, … headers, data as body      →  ce_id, ce_source, … record headers, data as value
//! structured  application/cloudevents+json                   →  the event as value, its media type in `content-type`
//! batch       application/cloudevents-batch+json, an array   →  one structured record for each
//! ```
//!
//! The attribute `partitionkey`, an extension that both bindings define, becomes the key of the record.

use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use bytes::Bytes;
use serde::de::{self, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use strandline_operations::RecordDraft;
use strandline_operations::event::MAX_EVENTS;

const STRUCTURED: &str = "application/cloudevents+json";
const BATCH: &str = "application/cloudevents-batch+json";
/// Prefix of attribute names in HTTP headers.
const PREFIX: &str = "ce-";

/// Content mode of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Binary,
    Structured,
    Batch,
}

/// Determines the mode of a request; `None` if it does not carry CloudEvents.
///
/// # Errors
/// If the format is not JSON.
pub(crate) fn mode(headers: &HeaderMap) -> Result<Option<Mode>, String> {
    let essence = essence(headers);
    match &*essence {
        STRUCTURED => Ok(Some(Mode::Structured)),
        BATCH => Ok(Some(Mode::Batch)),
        other if other.starts_with("application/cloudevents") => Err(format!(
            "{other} is not supported; send CloudEvents as {STRUCTURED}, {BATCH} or in binary mode"
        )),
        _ => Ok(headers.contains_key("ce-specversion").then_some(Mode::Binary)),
    }
}

/// The media type without its parameters, in lower case.
pub(crate) fn essence(headers: &HeaderMap) -> Cow<'_, str> {
    let value = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let essence = value.split(';').next().unwrap_or_default().trim();
    match essence.bytes().any(|byte| byte.is_ascii_uppercase()) {
        true => essence.to_ascii_lowercase().into(),
        false => essence.into(),
    }
}

/// The required attributes, and the one that becomes the record key.
#[derive(Debug, Deserialize)]
struct Attributes<'a> {
    #[serde(borrow)]
    specversion: Cow<'a, str>,
    #[serde(borrow)]
    id: Cow<'a, str>,
    #[serde(borrow)]
    source: Cow<'a, str>,
    #[serde(borrow, rename = "type")]
    kind: Cow<'a, str>,
    #[serde(borrow, default)]
    partitionkey: Option<Cow<'a, str>>,
}

impl Attributes<'_> {
    fn check(&self) -> Result<(), String> {
        if self.specversion != "1.0" {
            return Err(format!("specversion {:?} is not supported, only 1.0", self.specversion));
        }
        for (name, value) in [("id", &self.id), ("source", &self.source), ("type", &self.kind)] {
            if value.is_empty() {
                return Err(format!("the attribute {name:?} is empty"));
            }
        }
        Ok(())
    }
}

/// A visitor that checks the members of a JSON event as the specification requires: attribute names consist of
/// lower-case letters and digits, and there is at most one data member.
struct Members;

impl<'de> Deserialize<'de> for Members {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Members)
    }
}

impl<'de> Visitor<'de> for Members {
    type Value = Members;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a CloudEvent")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Members, A::Error> {
        let mut data = false;
        let mut data_base64 = false;
        while let Some(name) = members.next_key::<String>()? {
            let _: IgnoredAny = members.next_value()?;
            match name.as_str() {
                "data" => data = true,
                "data_base64" => data_base64 = true,
                _ if !is_attribute(&name) => return Err(de::Error::custom(not_attribute(&name))),
                _ => {}
            }
        }
        match data && data_base64 {
            true => Err(de::Error::custom("an event can have \"data\" or \"data_base64\", not both")),
            false => Ok(Members),
        }
    }
}

fn is_attribute(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9'))
}

fn not_attribute(name: &str) -> String {
    format!("invalid attribute name {name:?}: use lower-case letters and digits")
}

/// Converts the events of a request to records.
///
/// # Errors
/// The error in an event, with the event's index in its batch.
pub(crate) fn records(
    mode: Mode,
    headers: &HeaderMap,
    body: &Bytes,
    topic: &Arc<str>,
) -> Result<Vec<RecordDraft>, String> {
    match mode {
        Mode::Binary => Ok(vec![binary(headers, body, topic)?]),
        Mode::Structured => {
            let raw: &RawValue = serde_json::from_slice(body).map_err(|error| error.to_string())?;
            Ok(vec![structured(raw, body, topic)?])
        }
        Mode::Batch => {
            let all: Vec<&RawValue> = serde_json::from_slice(body).map_err(|error| error.to_string())?;
            if all.len() > MAX_EVENTS {
                return Err(format!("a request can contain at most {MAX_EVENTS} events; split the batch"));
            }
            let one = |(i, raw)| structured(raw, body, topic).map_err(|why| format!("event {i}: {why}"));
            all.into_iter().enumerate().map(one).collect()
        }
    }
}

fn structured(raw: &RawValue, body: &Bytes, topic: &Arc<str>) -> Result<RecordDraft, String> {
    if !raw.get().starts_with('{') {
        return Err("a CloudEvent must be a JSON object".to_owned());
    }
    let attributes: Attributes<'_> = serde_json::from_str(raw.get()).map_err(|error| error.to_string())?;
    attributes.check()?;
    let _: Members = serde_json::from_str(raw.get()).map_err(|error| error.to_string())?;
    let record = RecordDraft::to(topic.clone())
        .value(body.slice_ref(raw.get().as_bytes()))
        .header("content-type", Bytes::from_static(STRUCTURED.as_bytes()));
    Ok(match attributes.partitionkey {
        Some(key) => record.key(key.into_owned()),
        None => record,
    })
}

fn binary(headers: &HeaderMap, body: &Bytes, topic: &Arc<str>) -> Result<RecordDraft, String> {
    let mut record = RecordDraft::to(topic.clone()).value(body.clone());
    for (name, value) in attributes(headers)? {
        if name == "partitionkey" {
            record = record.key(value.clone());
        }
        record = record.header(format!("ce_{name}"), value);
    }
    if let Some(value) = headers.get(CONTENT_TYPE) {
        record = record.header("content-type", Bytes::copy_from_slice(value.as_bytes()));
    }
    Ok(record)
}

/// The attributes of an event in binary mode, in the order of the headers.
fn attributes(headers: &HeaderMap) -> Result<Vec<(&str, String)>, String> {
    let mut found = Vec::new();
    for (name, value) in headers {
        let Some(attribute) = name.as_str().strip_prefix(PREFIX) else { continue };
        if !is_attribute(attribute) {
            return Err(not_attribute(attribute));
        }
        let value = value
            .to_str()
            .map_err(|_| format!("{name} contains non-ASCII characters; percent-encode them"))?;
        found.push((attribute, percent_decode(value).map_err(|why| format!("{name}: {why}"))?));
    }
    let needed = |name| {
        let value = found.iter().find(|(found, _)| *found == name);
        value.map(|(_, value)| value.as_str().into()).ok_or(format!("the header ce-{name} is missing"))
    };
    Attributes {
        specversion: needed("specversion")?,
        id: needed("id")?,
        source: needed("source")?,
        kind: needed("type")?,
        partitionkey: None,
    }
    .check()?;
    Ok(found)
}

/// Converts an event in binary mode to the structured one, so that both modes mean the same. `text` is its data.
///
/// # Errors
/// The error in a header.
pub(crate) fn to_structured(headers: &HeaderMap, text: &str) -> Result<String, String> {
    let mut event = serde_json::Map::new();
    for (name, value) in attributes(headers)? {
        event.insert(name.to_owned(), value.into());
    }
    let mut event = serde_json::to_string(&event).map_err(|error| error.to_string())?;
    if !text.trim().is_empty() {
        // The text of JSON is kept, so that numbers keep all their digits.
        let data = match serde_json::from_str::<&RawValue>(text) {
            Ok(json) => json.get().to_owned(),
            Err(_) => serde_json::Value::from(text).to_string(),
        };
        event.pop();
        event.push_str(&format!(",\"data\":{data}}}"));
    }
    Ok(event)
}

/// Decodes a header value as the HTTP binding defines it: `%xx` is a byte of UTF-8, and a value in double
/// quotes is unquoted.
pub(super) fn percent_decode(value: &str) -> Result<String, String> {
    let quoted = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    let value = quoted.unwrap_or(value).as_bytes();
    let mut bytes = Vec::with_capacity(value.len());
    let mut at = 0;
    while at < value.len() {
        let byte = value[at];
        at += 1;
        match byte {
            b'%' => {
                let hex = value.get(at..at + 2).and_then(|hex| std::str::from_utf8(hex).ok());
                let decoded = hex.filter(|hex| hex.bytes().all(|digit| digit.is_ascii_hexdigit()));
                let decoded = decoded.and_then(|hex| u8::from_str_radix(hex, 16).ok());
                bytes.push(decoded.ok_or("'%' must be followed by two hexadecimal digits")?);
                at += 2;
            }
            b'\\' if quoted.is_some() && at < value.len() => {
                bytes.push(value[at]);
                at += 1;
            }
            byte => bytes.push(byte),
        }
    }
    String::from_utf8(bytes).map_err(|_| "the decoded value is not UTF-8".to_owned())
}

#[cfg(test)]
mod tests;
