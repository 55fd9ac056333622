//! Decoders that a reader chooses for keys and values that name no schema. Pure.
//!
//! The result is JSON text, in which integers keep all their digits. Numbers and UUIDs have the formats of Kafka's
//! serializers (`org.apache.kafka.common.serialization`).
//!
//! Invariant: a decoder uses every byte, or fails with the reason. It never returns a part as if it were the whole.

mod json;
mod msgpack;
mod protobuf;

use json::JsonWriter;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use strandline_client::schemas::codec::Part;
use utoipa::ToSchema;
use uuid::Uuid;

/// A larger key or value is not decoded.
const MAX_BYTES: usize = 2 << 20;
/// Levels of arrays, maps and messages.
const MAX_DEPTH: usize = 32;
/// Length of a UUID with hyphens, as Java writes it.
const UUID_TEXT_BYTES: usize = 36;

/// The format of a key or value that names no schema. Numbers are big-endian, as Kafka's serializers write them.
/// `uuid` reads 36 characters or 16 bytes. `protobuf` needs no schema, and shows fields by their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs, reason = "comments would change the OpenAPI document")]
pub enum PartDecoder {
    Int16,
    Int32,
    Int64,
    Uint32,
    Uint64,
    Float32,
    Float64,
    Uuid,
    Msgpack,
    Protobuf,
}

/// The decoders that a reader has chosen. One takes precedence over a schema that the bytes seem to name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartDecoders {
    /// The decoder of keys.
    pub key: Option<PartDecoder>,
    /// The decoder of values.
    pub value: Option<PartDecoder>,
}

impl PartDecoders {
    /// Returns the decoder of a part.
    pub fn of(self, part: Part) -> Option<PartDecoder> {
        match part {
            Part::Key => self.key,
            Part::Value => self.value,
        }
    }

    /// Whether no decoder is chosen.
    pub fn is_empty(self) -> bool {
        self.key.is_none() && self.value.is_none()
    }
}

impl PartDecoder {
    const ALL: [PartDecoder; 10] = [
        Self::Int16,
        Self::Int32,
        Self::Int64,
        Self::Uint32,
        Self::Uint64,
        Self::Float32,
        Self::Float64,
        Self::Uuid,
        Self::Msgpack,
        Self::Protobuf,
    ];

    /// Returns the name in flags and in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Int16 => "int16",
            Self::Int32 => "int32",
            Self::Int64 => "int64",
            Self::Uint32 => "uint32",
            Self::Uint64 => "uint64",
            Self::Float32 => "float32",
            Self::Float64 => "float64",
            Self::Uuid => "uuid",
            Self::Msgpack => "msgpack",
            Self::Protobuf => "protobuf",
        }
    }

    /// Converts bytes to JSON text.
    ///
    /// # Errors
    /// The reason why the bytes do not fit this decoder, or exceed its limits.
    pub fn decode(self, bytes: &[u8]) -> Result<String, String> {
        let mut json = JsonWriter::default();
        self.write(bytes, &mut json).map_err(|why| format!("cannot be read as {self}: {why}"))?;
        Ok(json.finish())
    }

    fn write(self, bytes: &[u8], json: &mut JsonWriter) -> Result<(), String> {
        if bytes.len() > MAX_BYTES {
            return Err(format!("it has {} bytes, and at most {MAX_BYTES} are decoded", bytes.len()));
        }
        match self {
            Self::Int16 => json.value(&i16::from_be_bytes(exactly(bytes)?)),
            Self::Int32 => json.value(&i32::from_be_bytes(exactly(bytes)?)),
            Self::Int64 => json.value(&i64::from_be_bytes(exactly(bytes)?)),
            Self::Uint32 => json.value(&u32::from_be_bytes(exactly(bytes)?)),
            Self::Uint64 => json.value(&u64::from_be_bytes(exactly(bytes)?)),
            Self::Float32 => json.float(f32::from_be_bytes(exactly(bytes)?)),
            Self::Float64 => json.float(f64::from_be_bytes(exactly(bytes)?)),
            Self::Uuid => json.value(&uuid(bytes)?),
            Self::Msgpack => msgpack::write(bytes, json),
            Self::Protobuf => protobuf::write(bytes, json),
        }
    }
}

fn exactly<const N: usize>(bytes: &[u8]) -> Result<[u8; N], String> {
    bytes.try_into().map_err(|_| format!("its length is {}, not {N} bytes", bytes.len()))
}

fn uuid(bytes: &[u8]) -> Result<Uuid, String> {
    if bytes.len() == UUID_TEXT_BYTES {
        return Uuid::try_parse_ascii(bytes)
            .map_err(|_| "its characters are not hexadecimal digits in groups of 8-4-4-4-12".to_owned());
    }
    Uuid::from_slice(bytes)
        .map_err(|_| format!("its length is {}, not 16 bytes or {UUID_TEXT_BYTES} characters", bytes.len()))
}

impl fmt::Display for PartDecoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for PartDecoder {
    type Err = String;

    /// Reads a name in any letter case. The names of Java's types are accepted too.
    fn from_str(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "short" => Ok(Self::Int16),
            "int" | "integer" => Ok(Self::Int32),
            "long" => Ok(Self::Int64),
            "float" => Ok(Self::Float32),
            "double" => Ok(Self::Float64),
            "messagepack" => Ok(Self::Msgpack),
            name => {
                let found = Self::ALL.into_iter().find(|decoder| decoder.name() == name);
                found.ok_or_else(|| format!("expected one of {}", Self::ALL.map(Self::name).join(", ")))
            }
        }
    }
}

#[cfg(test)]
mod tests;
