//! The calls of the SDK's `Serializer` and `Deserializer`. `record-releases` replaces this file for older releases.

use serde::de::DeserializeOwned;
use strandline_schema::{Schema, TypedOptions};

pub fn write(schema: &Schema, json: &str) -> Result<Vec<u8>, String> {
    schema.encode_typed(json, None, TypedOptions::default()).map_err(|error| error.to_string())
}

pub fn read<T: DeserializeOwned>(schema: &Schema, body: &[u8]) -> Result<T, String> {
    schema.decode_typed(body).map_err(|error| error.to_string())
}
