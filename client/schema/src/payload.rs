//! How a key or value names its schema, as Confluent's serializers write it.
//!
//! Either the payload begins with the byte 0 and the id in four bytes, most significant first, or a record header
//! holds the byte 1 and the schema's guid. For Protobuf, the path to the message follows the id or the guid.

use uuid::Uuid;

/// The record header that names the schema of the key.
pub const KEY_HEADER: &str = "__key_schema_id";
/// The record header that names the schema of the value.
pub const VALUE_HEADER: &str = "__value_schema_id";

const ID_MAGIC: u8 = 0;
const GUID_MAGIC: u8 = 1;

/// Splits a payload into the schema id and the body, or returns `None` if it does not begin with an id.
pub fn split(payload: &[u8]) -> Option<(u32, &[u8])> {
    let (id, body) = payload.strip_prefix(&[ID_MAGIC])?.split_first_chunk()?;
    Some((u32::from_be_bytes(*id), body))
}

/// Returns the payload for a body that was encoded with the schema `id`.
pub fn frame(id: u32, body: &[u8]) -> Vec<u8> {
    [&[ID_MAGIC][..], &id.to_be_bytes(), body].concat()
}

/// Splits the value of [`KEY_HEADER`] or [`VALUE_HEADER`] into the guid and the rest, or returns `None` if it does
/// not begin with a guid. The rest is Protobuf's message path; it belongs in front of the payload for decoding.
pub fn guid_of_header(header: &[u8]) -> Option<(Uuid, &[u8])> {
    let (guid, rest) = header.strip_prefix(&[GUID_MAGIC])?.split_first_chunk()?;
    Some((Uuid::from_bytes(*guid), rest))
}
