//! Protobuf without its schema, as `protoc --decode_raw` reads it (<https://protobuf.dev/programming-guides/encoding>).
//!
//! A message is an object with the numbers of its fields, and a field that occurs several times is an array. The bytes
//! do not say which type a field has:
//!
//! | Wire type | JSON |
//! |---|---|
//! | varint | the number; both readings if it is negative as an `int64`. A `sint` stays in its zigzag form |
//! | 32 or 64 bits | both readings, such as `{"fixed32":1069547520,"float":1.5}` |
//! | with a length | a printable text, or else a message, or else a text with line ends, or else `{"$base64":"…"}` |

use super::MAX_DEPTH;
use super::json::JsonWriter;
use prost::encoding::{WireType, decode_key, decode_varint};
use std::collections::BTreeMap;

const TRUNCATED: &str = "it ends within a field";

enum FieldValue<'a> {
    Varint(u64),
    Fixed32(u32),
    Fixed64(u64),
    Delimited(&'a [u8]),
}

/// The values of each field number. Nested messages are not read yet.
type Message<'a> = BTreeMap<u32, Vec<FieldValue<'a>>>;

pub(super) fn write(bytes: &[u8], json: &mut JsonWriter) -> Result<(), String> {
    if bytes.first() == Some(&0) {
        return Err("it begins with a zero byte, as data with a schema of the registry does".to_owned());
    }
    write_message(&parse(bytes)?, json, 0)
}

fn parse(mut rest: &[u8]) -> Result<Message<'_>, &'static str> {
    let mut message = Message::new();
    while !rest.is_empty() {
        let (number, wire_type) = decode_key(&mut rest).map_err(|_| "it has an invalid field tag")?;
        let value = match wire_type {
            WireType::Varint => FieldValue::Varint(varint(&mut rest)?),
            WireType::ThirtyTwoBit => FieldValue::Fixed32(u32::from_le_bytes(fixed(&mut rest)?)),
            WireType::SixtyFourBit => FieldValue::Fixed64(u64::from_le_bytes(fixed(&mut rest)?)),
            WireType::LengthDelimited => {
                let length = usize::try_from(varint(&mut rest)?).map_err(|_| TRUNCATED)?;
                FieldValue::Delimited(rest.split_off(..length).ok_or(TRUNCATED)?)
            }
            WireType::StartGroup | WireType::EndGroup => {
                return Err("it has the tag of a proto2 group, which this decoder does not read");
            }
        };
        message.entry(number).or_default().push(value);
    }
    Ok(message)
}

fn varint(rest: &mut &[u8]) -> Result<u64, &'static str> {
    decode_varint(rest).map_err(|_| "it has a varint that is cut off or too long")
}

fn fixed<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], &'static str> {
    let (bytes, after) = rest.split_first_chunk().ok_or(TRUNCATED)?;
    *rest = after;
    Ok(*bytes)
}

fn write_message(message: &Message<'_>, json: &mut JsonWriter, depth: usize) -> Result<(), String> {
    json.raw("{")?;
    for (index, (number, values)) in message.iter().enumerate() {
        json.separate(index)?;
        json.raw(&format!("\"{number}\":"))?;
        if let [value] = values.as_slice() {
            write_value(value, json, depth)?;
            continue;
        }
        json.raw("[")?;
        for (index, value) in values.iter().enumerate() {
            json.separate(index)?;
            write_value(value, json, depth)?;
        }
        json.raw("]")?;
    }
    json.raw("}")
}

fn write_value(value: &FieldValue<'_>, json: &mut JsonWriter, depth: usize) -> Result<(), String> {
    match *value {
        FieldValue::Varint(number) if number.cast_signed() < 0 => {
            json.raw(&format!(r#"{{"int64":{},"uint64":{number}}}"#, number.cast_signed()))
        }
        FieldValue::Varint(number) => json.value(&number),
        FieldValue::Fixed32(bits) => {
            json.raw(&format!(r#"{{"fixed32":{bits},"float":"#))?;
            json.float(f32::from_bits(bits))?;
            json.raw("}")
        }
        FieldValue::Fixed64(bits) => {
            json.raw(&format!(r#"{{"fixed64":{bits},"double":"#))?;
            json.float(f64::from_bits(bits))?;
            json.raw("}")
        }
        FieldValue::Delimited(bytes) => write_delimited(bytes, json, depth),
    }
}

fn write_delimited(bytes: &[u8], json: &mut JsonWriter, depth: usize) -> Result<(), String> {
    let text = std::str::from_utf8(bytes).ok();
    // Many short words are valid messages too, whereas few messages lack a control character.
    if let Some(text) = text.filter(|text| !text.contains(char::is_control)) {
        return json.value(text);
    }
    if depth < MAX_DEPTH
        && let Ok(message) = parse(bytes)
    {
        return write_message(&message, json, depth + 1);
    }
    match text.filter(|text| !text.contains(|it: char| it.is_control() && !it.is_ascii_whitespace())) {
        Some(text) => json.value(text),
        None => json.bytes(bytes),
    }
}
