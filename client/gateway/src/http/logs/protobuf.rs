//! OTLP's messages for logs: an export from Protobuf to OTLP's JSON, and the responses the other way. Pure.
//!
//! The JSON is written straight from the bytes, so its limit is also that of the memory. Generated types would take
//! about a hundred bytes for each byte of an export of empty log records.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::encoding::{self, DecodeContext, WireType, decode_key, decode_varint, skip_field};
use serde_json::Value;
use std::error::Error;
use strandline_schema::json::write_string;

/// Deepest nesting of messages. Their JSON stays within the 128 levels that its readers accept.
const MAX_DEPTH: usize = 80;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone, Copy)]
enum Message {
    Export,
    ResourceLogs,
    Resource,
    EntityRef,
    ScopeLogs,
    Scope,
    LogRecord,
    KeyValue,
    AnyValue,
    ArrayValue,
    KeyValueList,
}

/// The type of a field.
#[derive(Clone, Copy)]
enum Kind {
    One(Message),
    Many(Message),
    Text,
    Texts,
    Bytes,
    /// The id of a trace or span, which OTLP writes in hexadecimal digits.
    Id,
    Bool,
    /// A count or an enum.
    Number,
    Int64,
    Fixed32,
    Fixed64,
    Double,
}

impl Message {
    /// Numbers, JSON names and types of the fields.
    fn fields(self) -> &'static [(u32, &'static str, Kind)] {
        use Kind::{Bool, Bytes, Double, Fixed32, Fixed64, Id, Int64, Many, Number, One, Text, Texts};
        const DROPPED: &str = "droppedAttributesCount";
        match self {
            Self::Export => &[(1, "resourceLogs", Many(Self::ResourceLogs))],
            Self::ResourceLogs => {
                &[(1, "resource", One(Self::Resource)), (2, "scopeLogs", Many(Self::ScopeLogs))]
            }
            Self::Resource => &[
                (1, "attributes", Many(Self::KeyValue)),
                (2, DROPPED, Number),
                (3, "entityRefs", Many(Self::EntityRef)),
            ],
            Self::EntityRef => &[
                (1, "schemaUrl", Text),
                (2, "type", Text),
                (3, "idKeys", Texts),
                (4, "descriptionKeys", Texts),
            ],
            Self::ScopeLogs => &[(1, "scope", One(Self::Scope)), (2, "logRecords", Many(Self::LogRecord))],
            Self::Scope => &[
                (1, "name", Text),
                (2, "version", Text),
                (3, "attributes", Many(Self::KeyValue)),
                (4, DROPPED, Number),
            ],
            Self::LogRecord => &[
                (1, "timeUnixNano", Fixed64),
                (11, "observedTimeUnixNano", Fixed64),
                (2, "severityNumber", Number),
                (3, "severityText", Text),
                (5, "body", One(Self::AnyValue)),
                (6, "attributes", Many(Self::KeyValue)),
                (7, DROPPED, Number),
                (8, "flags", Fixed32),
                (9, "traceId", Id),
                (10, "spanId", Id),
                (12, "eventName", Text),
            ],
            Self::KeyValue => &[(1, "key", Text), (2, "value", One(Self::AnyValue))],
            Self::AnyValue => &[
                (1, "stringValue", Text),
                (2, "boolValue", Bool),
                (3, "intValue", Int64),
                (4, "doubleValue", Double),
                (5, "arrayValue", One(Self::ArrayValue)),
                (6, "kvlistValue", One(Self::KeyValueList)),
                (7, "bytesValue", Bytes),
            ],
            Self::ArrayValue => &[(1, "values", Many(Self::AnyValue))],
            Self::KeyValueList => &[(1, "values", Many(Self::KeyValue))],
        }
    }
}

impl Kind {
    fn wire_type(self) -> WireType {
        match self {
            Kind::Bool | Kind::Number | Kind::Int64 => WireType::Varint,
            Kind::Fixed32 => WireType::ThirtyTwoBit,
            Kind::Fixed64 | Kind::Double => WireType::SixtyFourBit,
            _ => WireType::LengthDelimited,
        }
    }
}

/// Returns an `ExportLogsServiceRequest` as JSON of about `most` bytes at most. Unknown fields are skipped.
pub(super) fn to_json(export: &[u8], most: usize) -> Result<String> {
    let mut writer = Writer { json: String::new(), most };
    writer.message(Message::Export, export, 0)?;
    if writer.json == "{}" && !export.is_empty() {
        return Err("it has no resourceLogs".into());
    }
    Ok(writer.json)
}

/// Returns the `ExportLogsServiceResponse` for the same response in JSON.
pub(super) fn response(document: &Value) -> Vec<u8> {
    let partial = &document["partialSuccess"];
    let mut inner = Vec::new();
    let mut out = Vec::new();
    if let Some(rejected) = partial["rejectedLogRecords"].as_i64() {
        encoding::int64::encode(1, &rejected, &mut inner);
        encoding::string::encode(
            2,
            &partial["errorMessage"].as_str().unwrap_or_default().to_owned(),
            &mut inner,
        );
        encoding::bytes::encode(1, &inner, &mut out);
    }
    out
}

/// Returns the `google.rpc.Status` for a problem document. OTLP uses only its message.
pub(super) fn status(problem: &Value) -> Vec<u8> {
    let parts: Vec<&str> = ["detail", "hint"].into_iter().filter_map(|name| problem[name].as_str()).collect();
    let mut out = Vec::new();
    encoding::string::encode(2, &parts.join("; "), &mut out);
    out
}

struct Writer {
    json: String,
    most: usize,
}

impl Writer {
    fn message(&mut self, message: Message, bytes: &[u8], depth: usize) -> Result<()> {
        if depth > MAX_DEPTH {
            return Err(format!("its messages are nested more than {MAX_DEPTH} deep").into());
        }
        self.json.push('{');
        // One pass for each field, because the items of a list need not follow each other.
        for &(number, name, kind) in message.fields() {
            let is_list = matches!(kind, Kind::Many(_) | Kind::Texts);
            let mut rest = bytes;
            let mut is_present = false;
            while let Some((wire_type, value)) = next_value(&mut rest, number)? {
                if wire_type != kind.wire_type() || (is_present && !is_list) {
                    return Err(format!("{name} has another type, or is repeated").into());
                }
                // A collector passes on lines that are not UTF-8, and would drop the whole batch after a refusal.
                let is_binary = name == "stringValue" && std::str::from_utf8(value).is_err();
                let (name, kind) = if is_binary { ("bytesValue", Kind::Bytes) } else { (name, kind) };
                if !self.json.ends_with('{') {
                    self.json.push(',');
                }
                if !is_present {
                    self.json.extend(["\"", name, if is_list { "\":[" } else { "\":" }]);
                }
                is_present = true;
                self.value(kind, value, depth)?;
                if self.json.len() > self.most {
                    return Err(format!(
                        "it has more than {} bytes as JSON; send smaller batches",
                        self.most
                    )
                    .into());
                }
            }
            if is_list && is_present {
                self.json.push(']');
            }
        }
        self.json.push('}');
        Ok(())
    }

    fn value(&mut self, kind: Kind, mut bytes: &[u8], depth: usize) -> Result<()> {
        let json = &mut self.json;
        match kind {
            Kind::One(message) | Kind::Many(message) => self.message(message, bytes, depth + 1)?,
            Kind::Text | Kind::Texts => write_string(std::str::from_utf8(bytes)?, json),
            Kind::Bytes => write_string(&BASE64_STANDARD.encode(bytes), json),
            Kind::Id => {
                let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
                write_string(
                    &digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect::<String>(),
                    json,
                );
            }
            Kind::Bool => json.push_str(if decode_varint(&mut bytes)? == 0 { "false" } else { "true" }),
            Kind::Number => json.push_str(&decode_varint(&mut bytes)?.cast_signed().to_string()),
            Kind::Int64 => write_string(&decode_varint(&mut bytes)?.cast_signed().to_string(), json),
            Kind::Fixed32 => json.push_str(&u32::from_le_bytes(bytes.try_into()?).to_string()),
            Kind::Fixed64 => write_string(&u64::from_le_bytes(bytes.try_into()?).to_string(), json),
            Kind::Double => match f64::from_le_bytes(bytes.try_into()?) {
                f64::INFINITY => write_string("Infinity", json),
                f64::NEG_INFINITY => write_string("-Infinity", json),
                number if number.is_nan() => write_string("NaN", json),
                number => json.push_str(&Value::from(number).to_string()),
            },
        }
        Ok(())
    }
}

/// Advances behind the next field with this number, and returns its value without key and length.
fn next_value<'a>(rest: &mut &'a [u8], number: u32) -> Result<Option<(WireType, &'a [u8])>> {
    while !rest.is_empty() {
        let (found, wire_type) = decode_key(rest)?;
        let start = *rest;
        skip_field(wire_type, found, rest, DecodeContext::default())?;
        if found == number {
            let mut value = &start[..start.len() - rest.len()];
            if wire_type == WireType::LengthDelimited {
                decode_varint(&mut value)?;
            }
            return Ok(Some((wire_type, value)));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Wraps bytes in fields with these numbers, outermost first.
    fn within(numbers: &[u32], bytes: &[u8]) -> Vec<u8> {
        numbers.iter().rfold(bytes.to_vec(), |inner, number| {
            let mut outer = Vec::new();
            encoding::bytes::encode(*number, &inner, &mut outer);
            outer
        })
    }

    fn export() -> Vec<u8> {
        let mut log = within(&[6, 2], b"\x18\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01");
        encoding::fixed64::encode(1, &u64::MAX, &mut log);
        log.extend(b"\x10\x09\x45\x01\0\0\0\x52\x02\x0a\xf0\xf8\x01\x07");
        log.extend(within(&[5, 1], "\"ä{".as_bytes()));
        log.extend(within(&[6, 2, 5, 1], b"\x10\0"));
        for number in [0.5, f64::NAN] {
            log.extend(within(&[6, 2], &[&[0x21][..], &number.to_le_bytes()].concat()));
        }
        within(&[1, 2, 2], &log)
    }

    #[test]
    fn an_export_becomes_the_json_that_otlp_defines() {
        let values = [
            json!({"intValue": "-1"}),
            json!({"arrayValue": {"values": [{"boolValue": false}]}}),
            json!({"doubleValue": 0.5}),
            json!({"doubleValue": "NaN"}),
        ];
        let log = json!({
            "timeUnixNano": "18446744073709551615", "severityNumber": 9, "flags": 1, "spanId": "0af0",
            "body": {"stringValue": "\"ä{"}, "attributes": values.map(|value| json!({"value": value})),
        });
        let found: Value = to_json(&export(), 1000).unwrap().parse().unwrap();
        assert_eq!(found, json!({"resourceLogs": [{"scopeLogs": [{"logRecords": [log]}]}]}));
        assert!(
            to_json(&within(&[1, 2, 2, 5, 1], b"\xff"), 1000).unwrap().contains(r#"{"bytesValue":"/w=="}"#)
        );
        assert_eq!(to_json(b"", 1000).unwrap(), "{}");
    }

    #[test]
    fn a_damaged_deep_or_large_export_is_refused() {
        let export = export();
        for at in 1..export.len() {
            assert!(to_json(&export[..at], 1000).is_err());
            for bit in 0..8 {
                let mut changed = export.clone();
                changed[at] ^= 1 << bit;
                assert!(to_json(&changed, 1000).ok().is_none_or(|json| json.parse::<Value>().is_ok()));
            }
        }
        let refusal = |export: &[u8], most| to_json(export, most).unwrap_err().to_string();
        assert!(refusal(&export, 100).contains("smaller batches"));
        let deep = within(&[1, 2, 2, 5], &within(&[5, 1].repeat(MAX_DEPTH), b""));
        assert!(refusal(&deep, 1 << 20).contains("nested"));
        assert!(refusal(b"\x10\x01", 100).contains("no resourceLogs"));
    }

    #[test]
    fn responses_have_the_rejections_and_the_cause() {
        assert_eq!(response(&json!({})), b"");
        let partial = json!({"partialSuccess": {"rejectedLogRecords": 2, "errorMessage": "no"}});
        assert_eq!(response(&partial), b"\x0a\x06\x08\x02\x12\x02no");
        assert_eq!(status(&json!({"detail": "a", "hint": "b"})), b"\x12\x04a; b");
    }
}
