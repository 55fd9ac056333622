//! Keys and values that name their schema, as Confluent's serializers write and read them. Needs the feature
//! `schemas`.
//!
//! [`Serializer`] and [`Deserializer`] work with Rust types. [`Codec`], which they share, works with JSON.

mod cache;
mod finite;
mod typed;

pub use strandline_schema::{Schema, SchemaType};
pub use typed::{Deserializer, Serializer, SubjectNameStrategy};

use super::{FoundSchema, SchemaContent, SchemaQuery, Schemas, Version, code};
use crate::error::Error;
use crate::types::Header;
use cache::{Cache, Key};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use strandline_schema::{Import, payload};
use tokio::time::Instant;
use uuid::Uuid;

/// Fetches schemas with their references, and turns keys and values into JSON and back.
///
/// Clones share a cache of at most 1 000 schemas and 32 MiB of their texts, each kept for a minute. It holds what one
/// login may read, so use one codec for each login.
///
/// ```no_run
/// use strandline_client::schemas::codec::{Codec, CodecError, Part};
/// # async fn run(client: strandline_client::Client) -> Result<(), CodecError> {
/// let codec = Codec::new(client.schemas());
/// let payload = codec.by_subject("orders-value", None).await?.encode(r#"{"id": 7}"#, None)?;
/// assert_eq!(codec.decode(Part::Value, &payload, &[]).await?.json, r#"{"id":7}"#);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Codec {
    schemas: Schemas,
    /// The context of ids as `:.name:`, or empty for the default one.
    context: String,
    cache: Arc<Mutex<Cache>>,
}

/// The key or the value of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Part {
    /// The key.
    Key,
    /// The value.
    Value,
}

/// A schema of the registry, parsed with all its references.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ResolvedSchema {
    /// Its id in its context.
    pub id: u32,
    /// Its id in all contexts and registries.
    pub guid: Uuid,
    /// Whether `id` is one of the default context, where readers look unless they are told otherwise.
    pub in_default_context: bool,
    /// The parsed schema.
    pub schema: Schema,
}

/// A key or a value as JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DecodedPayload {
    /// Id of the schema with which it was written.
    pub id: u32,
    /// The schema's guid, if a header named the schema by it.
    pub guid: Option<Uuid>,
    /// The type of that schema.
    pub kind: SchemaType,
    /// Compact JSON, which [`ResolvedSchema::encode`] accepts.
    pub json: String,
    /// The full name of the Protobuf message, unless it is the first of its file.
    pub message: Option<String>,
}

/// Why a key or a value cannot be encoded or decoded. Only [`Registry`](CodecError::Registry) may be temporary.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    /// Neither the payload nor a header names a schema.
    #[error("no schema id: the data does not begin with the byte 0 and an id, and no header names a schema")]
    NoSchemaId,
    /// The id, guid, subject or version does not exist, or this login may not see it.
    #[error("{0}")]
    UnknownSchema(String),
    /// The cluster did not respond, or refused the call.
    #[error(transparent)]
    Registry(#[from] Error),
    /// The schema cannot be used.
    #[error("{0}")]
    Schema(String),
    /// The data does not match the schema or the Rust type.
    #[error("{0}")]
    Data(String),
}

impl Codec {
    /// Creates a codec with an empty cache.
    pub fn new(schemas: Schemas) -> Self {
        Codec { schemas, context: String::new(), cache: Arc::default() }
    }

    /// Creates a codec for the ids and subjects of another context, whose name is given with or without its dot.
    pub fn in_context(schemas: Schemas, context: &str) -> Self {
        let name = context.trim_matches(':');
        Codec { context: format!(":.{}:", name.strip_prefix('.').unwrap_or(name)), ..Codec::new(schemas) }
    }

    /// Decodes a record's key or value. A schema that `headers` name counts before an id in the payload.
    ///
    /// # Errors
    /// Every [`CodecError`].
    pub async fn decode(
        &self,
        part: Part,
        payload: &[u8],
        headers: &[Header],
    ) -> Result<DecodedPayload, CodecError> {
        let (writer, guid, body) = self.writer_of(part, payload, headers).await?;
        let decoded = writer.schema.decode(&body).map_err(|error| writer.mismatch(error))?;
        let id = writer.id;
        let kind = writer.schema.kind();
        Ok(DecodedPayload { id, guid, kind, json: decoded.json, message: decoded.message })
    }

    /// Returns the schema of a payload, the guid if that named it, and the bytes that the schema decodes.
    async fn writer_of<'a>(
        &self,
        part: Part,
        payload: &'a [u8],
        headers: &[Header],
    ) -> Result<(ResolvedSchema, Option<Uuid>, Cow<'a, [u8]>), CodecError> {
        let name = match part {
            Part::Key => payload::KEY_HEADER,
            Part::Value => payload::VALUE_HEADER,
        };
        let header = headers.iter().rfind(|header| header.key == name.as_bytes());
        let Some(header) = header.and_then(|header| header.value.as_deref()) else {
            let (id, body) = payload::split(payload).ok_or(CodecError::NoSchemaId)?;
            return Ok((self.by_id(id).await?, None, body.into()));
        };
        // The rest of the header is Protobuf's message path.
        let (writer, guid, path) = match (payload::guid_of_header(header), payload::split(header)) {
            (Some((guid, path)), _) => (self.by_guid(guid).await?, Some(guid), path),
            (None, Some((id, path))) => (self.by_id(id).await?, None, path),
            (None, None) => return Err(CodecError::Data(format!("the header {name} holds no schema id"))),
        };
        Ok((writer, guid, if path.is_empty() { payload.into() } else { [path, payload].concat().into() }))
    }

    /// Returns the schema with this id.
    ///
    /// # Errors
    /// [`CodecError::UnknownSchema`], which is repeated for a second without asking again, or
    /// [`CodecError::Registry`].
    pub async fn by_id(&self, id: u32) -> Result<ResolvedSchema, CodecError> {
        // Data without a schema can begin with the byte 0 too, and then has any number as its id.
        if id == 0 || i32::try_from(id).is_err() {
            return Err(CodecError::UnknownSchema(format!("no schema has the id {id}")));
        }
        self.cached(Key::Id(id), || SchemaQuery::id_in(&self.context, id)).await
    }

    /// Returns the schema with this guid.
    ///
    /// # Errors
    /// Those of [`Codec::by_id`].
    pub async fn by_guid(&self, guid: Uuid) -> Result<ResolvedSchema, CodecError> {
        self.cached(Key::Guid(guid), || SchemaQuery::guid(guid)).await
    }

    /// Returns a version of a subject or, without `version`, the latest one. Always asks the cluster.
    ///
    /// # Errors
    /// [`CodecError::UnknownSchema`] or [`CodecError::Registry`].
    pub async fn by_subject(
        &self,
        subject: &str,
        version: Option<u32>,
    ) -> Result<ResolvedSchema, CodecError> {
        let version = version.map_or(Version::Latest, Version::Number);
        self.by_query(SchemaQuery::version(&self.qualified(subject), version)).await
    }

    /// Parses a schema that need not be registered, with the references that it names.
    ///
    /// # Errors
    /// [`CodecError::Schema`], and those of [`Codec::by_subject`] for the references.
    pub async fn parse(&self, content: &SchemaContent) -> Result<Schema, CodecError> {
        let mut imports: Vec<Import> = Vec::new();
        for reference in &content.references {
            let query = SchemaQuery::version(&self.qualified(&reference.subject), reference.version);
            let found = self.fetch(query).await?;
            let direct = Import { name: reference.name.clone(), text: found.schema.content.text.clone() };
            for import in imports_of(&found).chain([direct]) {
                if !imports.contains(&import) {
                    imports.push(import);
                }
            }
        }
        parse(content, &imports).map_err(CodecError::Schema)
    }

    fn qualified(&self, subject: &str) -> String {
        if subject.starts_with(":.") { subject.to_owned() } else { format!("{}{subject}", self.context) }
    }

    /// Asks the cluster, and parses the response unless that was done before.
    async fn by_query(&self, query: SchemaQuery) -> Result<ResolvedSchema, CodecError> {
        let found = self.fetch(query).await?;
        let key = Key::InSubject(found.schema.subject.clone(), found.schema.id, found.schema.guid);
        let known = self.cache.lock().get(&key, Instant::now());
        known.unwrap_or_else(|| self.remember(key, &found))
    }

    async fn cached(
        &self,
        key: Key,
        query: impl FnOnce() -> SchemaQuery,
    ) -> Result<ResolvedSchema, CodecError> {
        let known = self.cache.lock().get(&key, Instant::now());
        if let Some(known) = known {
            return known;
        }
        match self.fetch(query()).await {
            Ok(found) => self.remember(key, &found),
            Err(error) => {
                if let CodecError::UnknownSchema(_) = error {
                    self.cache.lock().insert(key, Err(error.clone()), 0, Instant::now());
                }
                Err(error)
            }
        }
    }

    fn fetch(&self, query: SchemaQuery) -> BoxFuture<'_, Result<FoundSchema, CodecError>> {
        Box::pin(async move {
            self.schemas.get(query.with_references(true)).await.map_err(|error| match error.registry_code() {
                Some(code::SUBJECT_NOT_FOUND | code::VERSION_NOT_FOUND | code::SCHEMA_NOT_FOUND) => {
                    CodecError::UnknownSchema(error.to_string())
                }
                _ => CodecError::Registry(error),
            })
        })
    }

    fn remember(&self, key: Key, found: &FoundSchema) -> Result<ResolvedSchema, CodecError> {
        let imports: Vec<Import> = imports_of(found).collect();
        let id = found.schema.id;
        let guid = found.schema.guid;
        let content = &found.schema.content;
        let in_default_context = !found.schema.subject.starts_with(":.");
        let resolved = match parse(content, &imports) {
            Ok(schema) => Ok(ResolvedSchema { id, guid, in_default_context, schema }),
            Err(cause) => Err(CodecError::Schema(format!("cannot use schema {id}: {cause}"))),
        };
        let text_bytes = content.text.len() + imports.iter().map(|import| import.text.len()).sum::<usize>();
        self.cache.lock().insert(key, resolved.clone(), text_bytes, Instant::now());
        resolved
    }
}

impl fmt::Debug for Codec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Codec").field("context", &self.context).finish_non_exhaustive()
    }
}

impl ResolvedSchema {
    /// Encodes JSON as a key or a value: the byte 0, the id, and the data. `message` selects a Protobuf message other
    /// than the first.
    ///
    /// # Errors
    /// [`CodecError::Data`], which names the place that does not match the schema.
    pub fn encode(&self, json: &str, message: Option<&str>) -> Result<Vec<u8>, CodecError> {
        let body = self.schema.encode(json, message).map_err(|error| self.mismatch(error))?;
        Ok(payload::frame(self.id, &body))
    }

    fn mismatch(&self, cause: impl fmt::Display) -> CodecError {
        CodecError::Data(format!("the data does not match schema {}: {cause}", self.id))
    }
}

fn imports_of(found: &FoundSchema) -> impl Iterator<Item = Import> {
    found
        .references
        .iter()
        .map(|used| Import { name: used.name.clone(), text: used.schema.content.text.clone() })
}

fn parse(content: &SchemaContent, imports: &[Import]) -> Result<Schema, String> {
    Schema::parse(content.kind.into(), &content.text, imports).map_err(|error| error.to_string())
}

// The registry's type exists without the feature `schemas`, so it cannot be the codec's.
impl From<super::SchemaType> for SchemaType {
    fn from(kind: super::SchemaType) -> Self {
        match kind {
            super::SchemaType::Avro => SchemaType::Avro,
            super::SchemaType::Protobuf => SchemaType::Protobuf,
            super::SchemaType::Json => SchemaType::Json,
        }
    }
}

impl From<SchemaType> for super::SchemaType {
    fn from(kind: SchemaType) -> Self {
        match kind {
            SchemaType::Avro => super::SchemaType::Avro,
            SchemaType::Protobuf => super::SchemaType::Protobuf,
            SchemaType::Json => super::SchemaType::Json,
        }
    }
}
