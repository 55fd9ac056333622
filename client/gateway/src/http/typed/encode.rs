//! Encodes the keys and values of one request, before any of its records is written.

use super::choice::{Lookup, SchemaChoice};
use super::{Turns, asking, header_name, member};
use crate::app::App;
use crate::draft::Draft;
use crate::http::access;
use crate::http::problem::Problem;
use axum::http::StatusCode;
use bytes::Bytes;
use std::collections::BTreeMap;
use strandline_client::schemas::codec::{Codec, CodecError, Part, ResolvedSchema, SchemaType};
use strandline_limits::aside;
use strandline_schema::payload;
use tokio::time::Instant;
use uuid::Uuid;

/// Different schemas in one request. Each may be a request to the cluster.
const MAX_SCHEMAS: usize = 1_000;
/// First byte of a header that holds a guid.
const GUID_MAGIC: u8 = 1;

/// A key or value that is still JSON.
#[derive(Debug)]
pub(crate) struct Unencoded {
    part: Part,
    json: Bytes,
    lookup: Lookup,
    message: Option<String>,
}

impl Unencoded {
    /// Checks the choice of a schema for a part of a record of `topic`.
    ///
    /// # Errors
    /// The error in the choice.
    pub(crate) fn new(part: Part, json: Bytes, choice: SchemaChoice, topic: &str) -> Result<Self, String> {
        let name = member(part);
        let lookup = choice.lookup(|| format!("{topic}-{name}"));
        let lookup = lookup.map_err(|why| format!("\"{name}Schema\": {why}"))?;
        Ok(Unencoded { part, json, lookup, message: choice.message })
    }

    /// Takes the schema from a header of the record. Returns `None` unless the choice is an id that may be the header's.
    pub(crate) fn named_by(self, header: &[u8]) -> Option<Self> {
        let Lookup::Id(id) = self.lookup else { return None };
        match payload::guid_of_header(header) {
            Some((guid, _)) => Some(Unencoded { lookup: Lookup::Guid(guid, Some(id)), ..self }),
            None => payload::split(header).is_some_and(|(named, _)| named == id).then_some(self),
        }
    }

    /// Completes an exported record, outside of a request and its limits.
    pub(crate) async fn add_to(self, record: Draft, codec: &Codec) -> Result<Draft, String> {
        let Unencoded { part, json, lookup, message } = self;
        let wrong = |why: String| format!("cannot encode the {}: {why}", member(part));
        let found = match &lookup {
            Lookup::Id(id) => codec.by_id(*id).await,
            Lookup::Guid(guid, _) => codec.by_guid(*guid).await,
            Lookup::Subject(..) => return Err(wrong("name its schema by \"id\" or \"guid\"".to_owned())),
        };
        let schema = found.map_err(|error| wrong(error.to_string()))?;
        let framed = schema
            .encode(&String::from_utf8_lossy(&json), message.as_deref())
            .map_err(|error| wrong(error.to_string()))?;
        Ok(with_part(record, part, &lookup, &schema, framed, json))
    }
}

/// Completes records with their encoded parts. `parts` has the index of each part's record, in ascending
/// order. Errors name that index, unless the request has a `single` event.
///
/// # Errors
/// 400 if a part does not match its schema, 403 or 404 for a schema that cannot be read, 413 if the parts become too large, 503
/// if the cluster fails. Nothing was written.
pub(crate) async fn encode(
    app: &App,
    records: Vec<Draft>,
    parts: Vec<(usize, Unencoded)>,
    single: bool,
) -> Result<Vec<Draft>, Problem> {
    if parts.is_empty() {
        return Ok(records);
    }
    let mut encoder = Encoder {
        app,
        codec: access::codec(app),
        schemas: BTreeMap::new(),
        bytes: 0,
        deadline: Instant::now() + app.config.request_timeout,
        turns: Turns::new(),
    };
    let mut parts = parts.into_iter().peekable();
    let mut complete = Vec::with_capacity(records.len());
    for (index, mut record) in records.into_iter().enumerate() {
        while let Some((_, part)) = parts.next_if(|(of, _)| *of == index) {
            record = encoder.add(record, part, (!single).then_some(index)).await?;
        }
        complete.push(record);
    }
    Ok(complete)
}

struct Encoder<'a> {
    app: &'a App,
    codec: Codec,
    /// All events of a request get the same latest version.
    schemas: BTreeMap<Lookup, ResolvedSchema>,
    bytes: usize,
    deadline: Instant,
    turns: Turns,
}

impl Encoder<'_> {
    async fn add(&mut self, record: Draft, part: Unencoded, index: Option<usize>) -> Result<Draft, Problem> {
        self.turns.share().await;
        if Instant::now() >= self.deadline {
            return Err(self.timed_out());
        }
        let Unencoded { part, json, lookup, message } = part;
        let place = |suffix: &str| {
            let event = index.map(|index| format!("event {index}: ")).unwrap_or_default();
            format!("{event}\"{}{suffix}\"", member(part))
        };
        let schema = self.schema(&lookup, || place("Schema")).await?;
        let decoded = json.clone();
        let json = String::from_utf8_lossy(&json);
        let encoding = aside::run(async { schema.encode(&json, message.as_deref()) });
        let encoded = tokio::time::timeout_at(self.deadline, encoding).await.map_err(|_| self.timed_out())?;
        let framed = encoded.map_err(|error| {
            Problem::invalid(format!("{}: {error}", place(""))).hint(match &*json {
                "null" => "nothing was written; to write a record without this part, leave out its schema",
                _ => "nothing was written",
            })
        })?;
        // Defaults of a schema can make a record much larger than its JSON.
        self.bytes += framed.len();
        let limit = self.app.config.max_body_bytes;
        if self.bytes > limit {
            let detail = format!("the encoded keys and values exceed {limit} bytes (http.max.body.bytes)");
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body-too-large", detail)
                .hint("nothing was written; split the batch"));
        }
        Ok(with_part(record, part, &lookup, &schema, framed, decoded))
    }

    fn timed_out(&self) -> Problem {
        let detail = format!("the events were not encoded within {:?}", self.app.config.request_timeout);
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "timed-out", detail)
            .hint("nothing was written; split the batch")
    }

    async fn schema(
        &mut self,
        lookup: &Lookup,
        place: impl Fn() -> String,
    ) -> Result<ResolvedSchema, Problem> {
        if let Some(schema) = self.schemas.get(lookup) {
            return Ok(schema.clone());
        }
        if self.schemas.len() == MAX_SCHEMAS {
            return Err(Problem::invalid(format!("a request can use at most {MAX_SCHEMAS} schemas"))
                .hint("nothing was written; split the batch"));
        }
        let found = match lookup {
            Lookup::Id(id) => asking(self.codec.by_id(*id)).await?,
            Lookup::Guid(guid, _) => asking(self.codec.by_guid(*guid)).await?,
            Lookup::Subject(subject, version) => asking(self.codec.by_subject(subject, *version)).await?,
        };
        let schema = found.map_err(|error| {
            let detail = format!("{}: {error}", place());
            match error {
                CodecError::UnknownSchema(_) => Problem::new(StatusCode::NOT_FOUND, "unknown-schema", detail)
                    .hint("nothing was written; GET /subjects lists the subjects that you may read"),
                _ => Problem::invalid(detail).hint("nothing was written"),
            }
        })?;
        if let Lookup::Guid(guid, Some(id)) = lookup
            && *id != schema.id
        {
            let detail = format!("{}: the schema {guid} has the id {}, not {id}", place(), schema.id);
            return Err(Problem::invalid(detail).hint("nothing was written; leave out one of the two"));
        }
        if let Lookup::Subject(subject, _) = lookup
            && !schema.in_default_context
        {
            let why = "is an alias into another context, whose ids mean other schemas to readers";
            return Err(Problem::invalid(format!("{}: subject {subject:?} {why}", place()))
                .hint("nothing was written; name the schema by its \"guid\""));
        }
        self.schemas.insert(lookup.clone(), schema.clone());
        Ok(schema)
    }
}

/// Puts a part into its record. `framed` is the encoded form of `json`. A header that names the schema
/// already keeps its place among the others.
fn with_part(
    mut record: Draft,
    part: Part,
    lookup: &Lookup,
    schema: &ResolvedSchema,
    framed: Vec<u8>,
    json: Bytes,
) -> Draft {
    let place = record.headers.iter().rposition(|header| header.key == header_name(part).as_bytes());
    let place = place.filter(|place| record.headers[*place].value.is_some());
    let guid = if let Lookup::Guid(guid, _) = lookup { Some(*guid) } else { None };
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
        Part::Value => Draft { decoded: Some(json), ..record.value(bytes) },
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
