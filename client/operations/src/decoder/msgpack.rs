//! MessagePack as JSON (<https://github.com/msgpack/msgpack/blob/master/spec.md>).
//!
//! | MessagePack | JSON |
//! |---|---|
//! | binary | `{"$base64":"…"}` |
//! | timestamp | a string in the format of RFC 3339 |
//! | other extension | `{"$extension":TYPE,"data":{"$base64":"…"}}` |
//! | key that is no string | its JSON, as a string |
//!
//! No tree is built, so a length that the bytes only claim takes no memory.

use super::MAX_DEPTH;
use super::json::JsonWriter;
use jiff::Timestamp;
use rmp::{Marker, decode};

const TIMESTAMP_TYPE: i8 = -1;
const NANOSECONDS_PER_SECOND: i32 = 1_000_000_000;

pub(super) fn write(mut bytes: &[u8], json: &mut JsonWriter) -> Result<(), String> {
    let length = bytes.len();
    write_value(&mut bytes, json, 0)?;
    if !bytes.is_empty() {
        return Err(format!("its first value ends after {} of {length} bytes", length - bytes.len()));
    }
    Ok(())
}

fn write_value(rest: &mut &[u8], json: &mut JsonWriter, depth: usize) -> Result<(), String> {
    if depth > MAX_DEPTH {
        return Err(format!("it has more than {MAX_DEPTH} levels"));
    }
    let first = *rest.first().ok_or(()).map_err(truncated)?;
    match Marker::from_u8(first) {
        Marker::Reserved => Err("it has the marker 0xc1, which no value begins with".to_owned()),
        Marker::Null => {
            decode::read_nil(rest).map_err(truncated)?;
            json.raw("null")
        }
        Marker::True | Marker::False => json.value(&decode::read_bool(rest).map_err(truncated)?),
        Marker::FixPos(_) | Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => {
            json.value(&decode::read_int::<u64, _>(rest).map_err(truncated)?)
        }
        Marker::FixNeg(_) | Marker::I8 | Marker::I16 | Marker::I32 | Marker::I64 => {
            json.value(&decode::read_int::<i64, _>(rest).map_err(truncated)?)
        }
        Marker::F32 => json.float(decode::read_f32(rest).map_err(truncated)?),
        Marker::F64 => json.float(decode::read_f64(rest).map_err(truncated)?),
        Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
            let length = decode::read_str_len(rest).map_err(truncated)?;
            let text = std::str::from_utf8(take(rest, length)?);
            json.value(text.map_err(|_| "it has a string that is not UTF-8")?)
        }
        Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => {
            let length = decode::read_bin_len(rest).map_err(truncated)?;
            json.bytes(take(rest, length)?)
        }
        Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => write_array(rest, json, depth),
        Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => write_map(rest, json, depth),
        Marker::FixExt1
        | Marker::FixExt2
        | Marker::FixExt4
        | Marker::FixExt8
        | Marker::FixExt16
        | Marker::Ext8
        | Marker::Ext16
        | Marker::Ext32 => write_extension(rest, json),
    }
}

fn write_array(rest: &mut &[u8], json: &mut JsonWriter, depth: usize) -> Result<(), String> {
    let length = decode::read_array_len(rest).map_err(truncated)?;
    json.raw("[")?;
    for index in 0..length as usize {
        json.separate(index)?;
        write_value(rest, json, depth + 1)?;
    }
    json.raw("]")
}

fn write_map(rest: &mut &[u8], json: &mut JsonWriter, depth: usize) -> Result<(), String> {
    let length = decode::read_map_len(rest).map_err(truncated)?;
    json.raw("{")?;
    for index in 0..length as usize {
        json.separate(index)?;
        let mut key = JsonWriter::default();
        write_value(rest, &mut key, depth + 1)?;
        let key = key.finish();
        if key.starts_with('"') {
            json.raw(&key)?;
        } else {
            json.value(&key)?;
        }
        json.raw(":")?;
        write_value(rest, json, depth + 1)?;
    }
    json.raw("}")
}

fn write_extension(rest: &mut &[u8], json: &mut JsonWriter) -> Result<(), String> {
    let meta = decode::read_ext_meta(rest).map_err(truncated)?;
    let data = take(rest, meta.size)?;
    if meta.typeid == TIMESTAMP_TYPE
        && let Some(time) = timestamp(data)
    {
        return json.value(&time.to_string());
    }
    json.raw(&format!(r#"{{"$extension":{},"data":"#, meta.typeid))?;
    json.bytes(data)?;
    json.raw("}")
}

/// Returns `None` for data that is no timestamp, or one beyond the year 9999.
fn timestamp(data: &[u8]) -> Option<Timestamp> {
    let (seconds, nanoseconds) = match data.len() {
        4 => (i64::from(u32::from_be_bytes(data.try_into().ok()?)), 0),
        // 30 bits of nanoseconds, then 34 bits of seconds.
        8 => {
            let both = u64::from_be_bytes(data.try_into().ok()?);
            ((both & ((1 << 34) - 1)) as i64, (both >> 34) as i32)
        }
        _ => {
            let (nanoseconds, seconds) = data.split_first_chunk()?;
            (i64::from_be_bytes(seconds.try_into().ok()?), i32::from_be_bytes(*nanoseconds))
        }
    };
    if !(0..NANOSECONDS_PER_SECOND).contains(&nanoseconds) {
        return None;
    }
    Timestamp::new(seconds, nanoseconds).ok()
}

fn take<'a>(rest: &mut &'a [u8], length: u32) -> Result<&'a [u8], String> {
    rest.split_off(..length as usize).ok_or(()).map_err(truncated)
}

/// The marker is known before each read, so a read fails only at the end of the bytes.
fn truncated<E>(_: E) -> String {
    "it ends before its value does".to_owned()
}
