//! Decodes the records of one response, within limits of size and time.

use super::{YieldTimer, call_codec};
use crate::app::App;
use crate::http::access;
use crate::http::nesting::is_readable;
use crate::http::problem::Problem;
use serde::Serialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::schemas::codec::{Codec, CodecError, Part};
use strandline_client::{ConsumerRecord, Header};
use strandline_limits::offload;
use strandline_operations::decoder::{PartDecoder, PartDecoders};
use strandline_operations::event::naming_header;
use strandline_schema::payload;
use tokio::time::Instant;
use utoipa::ToSchema;
use uuid::Uuid;

/// A key or value with more JSON is returned as it is stored.
const MAX_JSON_BYTES: usize = 4 << 20;
/// A larger key or value is not tried.
const MAX_STORED_BYTES: usize = 8 * MAX_JSON_BYTES;
/// A response ends with the record that brings its decoded JSON to this size.
const RESPONSE_BYTES: usize = 2 << 20;
/// A response ends with the record that brings the time for decoding to this. A few bytes can take long.
const RESPONSE_TIME: Duration = Duration::from_secs(2);
/// A response ends with the record that names this many unknown schemas. Each is a request to the cluster.
const MAX_UNKNOWN: usize = 64;
/// Characters of the reason why a part was not decoded. It may quote the record or the schema.
const MAX_REASON: usize = 400;
/// A chosen decoder may take milliseconds for a larger key or value.
const LARGE_BYTES: usize = 64 << 10;
/// The cluster does not tell these two apart.
const UNKNOWN: &str = "does not exist, or you may not read it";

/// The schema with which a key or value was decoded.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct UsedSchema {
    id: u32,
    /// Present if a header of the record names the schema. That header is left out of `headers`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, nullable = false)]
    guid: Option<Uuid>,
    /// Full name of the Protobuf message, unless it is the first of its file.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    message: Option<String>,
    /// A header names the schema, by guid or by id.
    #[serde(skip)]
    in_header: bool,
}

/// The outcome for a key or a value.
#[derive(Debug)]
pub(crate) enum DecodedPart {
    /// It is absent, or names no schema.
    Plain,
    Json(Box<RawValue>, UsedSchema),
    /// The reader has chosen this decoder.
    Chosen(Box<RawValue>, PartDecoder),
    /// It names a schema or has a chosen decoder, and was not decoded for this reason.
    Failed(String),
}

impl DecodedPart {
    /// Whether the schema stands for a header of the record.
    pub(crate) fn replaces_header(&self) -> bool {
        matches!(self, DecodedPart::Json(_, UsedSchema { in_header: true, .. }))
    }
}

/// The outcome for a record.
#[derive(Debug)]
pub(crate) struct DecodedRecord {
    pub(crate) key: DecodedPart,
    pub(crate) value: DecodedPart,
}

/// How a record names a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    Id(u32),
    Guid(Uuid),
}

/// Decodes records for the caller of a request.
#[derive(Debug)]
pub(crate) struct Decoder {
    /// `None` if the caller has not asked for schemas.
    codec: Option<Codec>,
    chosen: PartDecoders,
    /// Schemas that could not be had, with the reason. Binary keys often look like ids.
    unknown: BTreeMap<Name, String>,
    bytes: usize,
    spent: Duration,
    yield_timer: YieldTimer,
}

impl Decoder {
    /// Creates a decoder for the parts that name a schema.
    pub(crate) fn new(app: &App) -> Decoder {
        Decoder::with_choice(Some(access::codec(app)), PartDecoders::default())
    }

    /// Creates a decoder that uses the `chosen` ones, and `codec` for the other parts.
    pub(crate) fn with_choice(codec: Option<Codec>, chosen: PartDecoders) -> Decoder {
        Decoder {
            codec,
            chosen,
            unknown: BTreeMap::new(),
            bytes: 0,
            spent: Duration::ZERO,
            yield_timer: YieldTimer::new(),
        }
    }

    /// Whether the response must end here. Never true before the first record.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= RESPONSE_BYTES || self.spent >= RESPONSE_TIME || self.unknown.len() >= MAX_UNKNOWN
    }

    /// Leaves the parts that name a schema as they are from here on.
    pub(crate) fn stop_using_schemas(&mut self) {
        self.codec = None;
    }

    /// Decodes the key and the value of a record.
    ///
    /// # Errors
    /// 503 if the cluster cannot say which schema the record has.
    pub(crate) async fn record(&mut self, record: &ConsumerRecord) -> Result<DecodedRecord, Problem> {
        self.yield_timer.yield_if_due().await;
        let began = Instant::now();
        let key = self.part(Part::Key, record.key.as_deref(), &record.headers).await?;
        let value = self.part(Part::Value, record.value.as_deref(), &record.headers).await?;
        self.spent += began.elapsed();
        Ok(DecodedRecord { key, value })
    }

    async fn part(
        &mut self,
        part: Part,
        bytes: Option<&[u8]>,
        headers: &[Header],
    ) -> Result<DecodedPart, Problem> {
        let Some(bytes) = bytes else { return Ok(DecodedPart::Plain) };
        if let Some(decoder) = self.chosen.of(part) {
            if bytes.len() > LARGE_BYTES {
                offload::begin().await;
            }
            return Ok(self.decode_with(decoder, bytes));
        }
        let Some(codec) = &self.codec else { return Ok(DecodedPart::Plain) };
        let header = naming_header(headers, part);
        let name = match (header.and_then(payload::guid_of_header), payload::split(header.unwrap_or(bytes))) {
            (Some((guid, _)), _) => Name::Guid(guid),
            // No schema has the id 0, with which small numbers of eight bytes begin.
            (None, Some((id @ 1.., _))) => Name::Id(id),
            (None, _) => return Ok(DecodedPart::Plain),
        };
        if bytes.len() > MAX_STORED_BYTES {
            return Ok(self.failed(format!(
                "it has {} bytes, and at most {MAX_STORED_BYTES} are decoded",
                bytes.len()
            )));
        }
        if let Some(why) = self.unknown.get(&name) {
            return Ok(self.failed(why.clone()));
        }
        let decoded = match call_codec(codec.decode(part, bytes, headers)).await? {
            Ok(decoded) => decoded,
            Err(error) => {
                let why = match (&error, name) {
                    (CodecError::UnknownSchema(_), Name::Id(id)) => format!("schema {id} {UNKNOWN}"),
                    (CodecError::UnknownSchema(_), Name::Guid(guid)) => format!("schema {guid} {UNKNOWN}"),
                    _ => shortened(error.to_string()),
                };
                if !matches!(error, CodecError::Data(_)) {
                    self.unknown.insert(name, why.clone());
                }
                return Ok(self.failed(why));
            }
        };
        Ok(match embeddable(decoded.json) {
            Ok(json) => {
                self.bytes += json.get().len() + decoded.message.as_ref().map_or(0, String::len);
                let id = decoded.id;
                let guid = decoded.guid;
                let message = decoded.message;
                DecodedPart::Json(json, UsedSchema { id, guid, message, in_header: header.is_some() })
            }
            Err(why) => self.failed(why),
        })
    }

    fn decode_with(&mut self, decoder: PartDecoder, bytes: &[u8]) -> DecodedPart {
        match decoder.decode(bytes).and_then(embeddable) {
            Ok(json) => {
                self.bytes += json.get().len();
                DecodedPart::Chosen(json, decoder)
            }
            Err(why) => self.failed(why),
        }
    }

    fn failed(&mut self, why: String) -> DecodedPart {
        self.bytes += why.len();
        DecodedPart::Failed(why)
    }
}

/// Checks that decoded JSON can be part of a response.
fn embeddable(json: String) -> Result<Box<RawValue>, String> {
    if json.len() > MAX_JSON_BYTES {
        return Err(format!("the JSON has {} bytes, and at most {MAX_JSON_BYTES} are returned", json.len()));
    }
    if !is_readable(json.as_bytes()) {
        return Err("the JSON is nested too deeply for common parsers, or is not valid Unicode".to_owned());
    }
    RawValue::from_string(json).map_err(|error| error.to_string())
}

fn shortened(mut why: String) -> String {
    if let Some((end, _)) = why.char_indices().nth(MAX_REASON) {
        why.truncate(end);
        why.push('…');
    }
    why
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_that_would_spoil_the_response_is_not_embedded() {
        let exact = r#"{"b":12345678901234567890123,"a":1.50}"#;
        assert_eq!(embeddable(exact.to_owned()).unwrap().get(), exact);
        for (json, says) in [
            (format!("\"{}\"", "x".repeat(MAX_JSON_BYTES)), "at most"),
            ("[".repeat(120) + &"]".repeat(120), "nested"),
            (r#""\ud800""#.to_owned(), "Unicode"),
            ("1},{".to_owned(), "trailing"),
        ] {
            let why = embeddable(json).unwrap_err();
            assert!(why.contains(says), "{why}");
        }
    }

    #[test]
    fn a_long_reason_is_cut_between_characters() {
        assert_eq!(shortened("é".repeat(MAX_REASON + 1)), "é".repeat(MAX_REASON) + "…");
        assert_eq!(shortened("short".to_owned()), "short");
    }
}
