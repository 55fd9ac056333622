//! Keys and values with a schema of the registry, on their way from an event into a record.

use super::choice::{SchemaChoice, SchemaLookup};
use crate::RecordDraft;
use bytes::Bytes;
use strandline_client::Header;
use strandline_client::schemas::codec::{Codec, Part, ResolvedSchema, SchemaType};
use strandline_schema::payload;
use uuid::Uuid;

/// First byte of a header that holds a guid.
const GUID_MAGIC: u8 = 1;

/// A key or value that is still JSON.
#[derive(Debug)]
pub struct UnencodedPart {
    /// Whether it is the key or the value.
    pub part: Part,
    /// Its content.
    pub json: Bytes,
    /// The schema with which to encode it.
    pub lookup: SchemaLookup,
    /// Full name of a Protobuf message.
    pub message: Option<String>,
}

impl UnencodedPart {
    /// Checks the choice of a schema for a part of a record of `topic`.
    ///
    /// # Errors
    /// The error in the choice.
    pub(super) fn new(part: Part, json: Bytes, choice: SchemaChoice, topic: &str) -> Result<Self, String> {
        let name = part_name(part);
        let lookup = choice.lookup(|| format!("{topic}-{name}"));
        let lookup = lookup.map_err(|why| format!("\"{name}Schema\": {why}"))?;
        Ok(UnencodedPart { part, json, lookup, message: choice.message })
    }

    /// Takes the schema from a header of the record. Returns `None` unless the choice is an id that may be the header's.
    pub(super) fn named_by(self, header: &[u8]) -> Option<Self> {
        let SchemaLookup::Id(id) = self.lookup else { return None };
        match payload::guid_of_header(header) {
            Some((guid, _)) => Some(UnencodedPart { lookup: SchemaLookup::Guid(guid, Some(id)), ..self }),
            None => payload::split(header).is_some_and(|(named, _)| named == id).then_some(self),
        }
    }

    /// Completes an exported record, outside of a request and its limits.
    pub(super) async fn add_to(self, record: RecordDraft, codec: &Codec) -> Result<RecordDraft, String> {
        let UnencodedPart { part, json, lookup, message } = self;
        let wrong = |why: String| format!("cannot encode the {}: {why}", part_name(part));
        let found = match &lookup {
            SchemaLookup::Id(id) => codec.by_id(*id).await,
            SchemaLookup::Guid(guid, _) => codec.by_guid(*guid).await,
            SchemaLookup::Subject(..) => {
                return Err(wrong("name its schema by \"id\" or \"guid\"".to_owned()));
            }
        };
        let schema = found.map_err(|error| wrong(error.to_string()))?;
        let framed = schema
            .encode(&String::from_utf8_lossy(&json), message.as_deref())
            .map_err(|error| wrong(error.to_string()))?;
        Ok(with_part(record, part, &lookup, &schema, framed, json))
    }
}

/// Name of the part in an event.
pub fn part_name(part: Part) -> &'static str {
    match part {
        Part::Key => "key",
        Part::Value => "value",
    }
}

/// Name of the header that can hold the guid of the part's schema.
pub fn header_name(part: Part) -> &'static str {
    match part {
        Part::Key => payload::KEY_HEADER,
        Part::Value => payload::VALUE_HEADER,
    }
}

/// The header that names the schema of a part, in place of an id in the part itself. The last of that name counts.
pub fn naming_header(headers: &[Header], part: Part) -> Option<&[u8]> {
    headers.iter().rfind(|header| header.key == header_name(part).as_bytes())?.value.as_deref()
}

/// Puts a part into its record. `framed` is the encoded form of `json`. A header that names the schema
/// already keeps its place among the others.
pub fn with_part(
    mut record: RecordDraft,
    part: Part,
    lookup: &SchemaLookup,
    schema: &ResolvedSchema,
    framed: Vec<u8>,
    json: Bytes,
) -> RecordDraft {
    let place = record.headers.iter().rposition(|header| header.key == header_name(part).as_bytes());
    let place = place.filter(|place| record.headers[*place].value.is_some());
    let guid = if let SchemaLookup::Guid(guid, _) = lookup { Some(*guid) } else { None };
    let bytes = if guid.is_some() || place.is_some() {
        let (header, bytes) = split_header(guid, schema.schema.kind(), &framed);
        match place {
            Some(place) => record.headers[place].value = Some(header.into()),
            None => record = record.header(header_name(part), header),
        }
        bytes
    } else {
        framed
    };
    match part {
        Part::Key => record.key(bytes),
        Part::Value => RecordDraft { decoded: Some(json), ..record.value(bytes) },
    }
}

/// Converts a payload that begins with an id to the value of a header and the payload that goes with it. The
/// header has the guid, or without one the id.
fn split_header(guid: Option<Uuid>, kind: SchemaType, framed: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let (id, body) = payload::split(framed).expect("an encoded payload begins with an id");
    let (path, data) = body.split_at(if kind == SchemaType::Protobuf { path_len(body) } else { 0 });
    let header = match guid {
        Some(guid) => [&[GUID_MAGIC][..], guid.as_bytes(), path].concat(),
        None => payload::frame(id, path),
    };
    (header, data.to_vec())
}

/// Length of Protobuf's message path: a count and that many indexes, each a zigzag varint.
fn path_len(body: &[u8]) -> usize {
    let mut varints = body.split_inclusive(|byte| *byte < 0x80);
    let first = varints.next().unwrap_or_default();
    let count = first.iter().rev().fold(0usize, |count, byte| count << 7 | usize::from(byte & 0x7f)) / 2;
    first.len() + varints.take(count).map(<[u8]>::len).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_path_of_protobuf_follows_the_guid_in_the_header() {
        let guid = Uuid::from_u128(9);
        for (kind, path) in [
            (SchemaType::Avro, &[][..]),
            (SchemaType::Protobuf, &[0]),
            (SchemaType::Protobuf, &[4, 2, 0x80, 1]),
        ] {
            let (header, data) =
                split_header(Some(guid), kind, &payload::frame(7, &[path, &[8, 1]].concat()));
            assert_eq!(payload::guid_of_header(&header), Some((guid, path)));
            assert_eq!(data, [8, 1]);
        }
    }
}
