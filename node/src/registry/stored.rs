//! Stored schemas: their texts, the schemas that they need, and a cache of parsed ones.

use super::Job;
use super::contract::Contract;
use super::error::{Code, RegistryError, invalid_schema};
use aws_lc_rs::digest;
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use strandline_metadata::registry::{
    Digest, Refusal, Registry, SchemaKey, SchemaKind, SchemaReference, StoredSchema, Subject,
};
use strandline_record::Compression;
use strandline_schema::{Import, Schema, SchemaType};

/// Largest schema with its references' names, metadata and rules, in bytes.
pub const MAX_SCHEMA_BYTES: usize = 1 << 20;
/// Most schemas that one needs, directly or not.
pub const MAX_REFERENCES: usize = 1000;
/// Longest chain of references.
const MAX_REFERENCE_DEPTH: usize = 100;
/// Most bytes of all schemas that one needs. A response with them stays below gRPC's usual limit of 4 MiB.
const MAX_REFERENCED_BYTES: usize = 2 << 20;
/// Most bytes of text behind the cached schemas. Parsed, they take about twenty times as much.
const CACHE_BYTES: usize = 4 << 20;
/// Least share of [`CACHE_BYTES`] that a schema takes.
const CACHE_ENTRY_BYTES: usize = 1 << 10;
/// Most digests of comparison keys in the cache. Each takes about 150 bytes.
const CACHE_DIGESTS: usize = 100_000;

pub fn schema_type(kind: SchemaKind) -> SchemaType {
    match kind {
        SchemaKind::Avro => SchemaType::Avro,
        SchemaKind::Protobuf => SchemaType::Protobuf,
        SchemaKind::Json => SchemaType::Json,
    }
}

pub fn kind(schema_type: SchemaType) -> SchemaKind {
    match schema_type {
        SchemaType::Avro => SchemaKind::Avro,
        SchemaType::Protobuf => SchemaKind::Protobuf,
        SchemaType::Json => SchemaKind::Json,
    }
}

/// Compresses a text for [`StoredSchema::text`], as one zstd frame.
pub fn compress(text: &str) -> Arc<[u8]> {
    let mut compressed = BytesMut::new();
    Compression::Zstd.compress(None, text.as_bytes(), &mut compressed);
    compressed[..].into()
}

pub fn text(schema: &StoredSchema) -> Result<String, RegistryError> {
    let bytes = Compression::Zstd.decompress(&Bytes::from_owner(schema.text.clone()), MAX_SCHEMA_BYTES);
    let text = bytes.ok().and_then(|bytes| String::from_utf8(bytes.into()).ok());
    text.ok_or_else(|| {
        Code::Store.because(format!("the stored text of schema {} cannot be read", schema.guid))
    })
}

pub fn contract(schema: &StoredSchema) -> Result<Contract, RegistryError> {
    Contract::parse(schema.metadata.as_deref(), schema.rule_set.as_deref())
}

/// The digests of [`Schema::comparison_keys`].
pub fn comparison_digests(schema: &Schema) -> Vec<Digest> {
    let sum = |key: &String| {
        digest::digest(&digest::SHA256, key.as_bytes()).as_ref().try_into().expect("SHA-256 has 32 bytes")
    };
    schema.comparison_keys().iter().map(sum).collect()
}

/// Size of a schema with this text, in bytes.
pub fn size(schema: &StoredSchema, text: &str) -> usize {
    let references = schema.references.iter().map(|reference| reference.name.len() + reference.subject.len());
    let contract = [&schema.metadata, &schema.rule_set].into_iter().flatten().map(|text| text.len());
    text.len() + references.chain(contract).sum::<usize>()
}

/// The schema of a version, also of a deleted one.
pub fn at<'a>(
    registry: &'a Registry,
    subject: &Subject,
    number: u32,
) -> Result<(SchemaKey, &'a Arc<StoredSchema>), Refusal> {
    let key =
        registry.version(subject, number).map(|version| SchemaKey::new(subject.context.clone(), version.id));
    let found = key.and_then(|key| registry.schemas().get(&key).map(|schema| (key, schema)));
    found.ok_or_else(|| Refusal::UnknownVersion(subject.clone(), number))
}

/// A version that a schema needs.
pub struct Dependency {
    pub import: Import,
    pub subject: Subject,
    pub number: u32,
}

/// Lists what a schema in `context` with these references needs, dependencies first. Of several references with one
/// name, the first counts.
pub fn needed(
    registry: &Registry,
    context: &Arc<str>,
    references: &[SchemaReference],
) -> Result<Vec<Dependency>, RegistryError> {
    let mut walk = DependencyWalk { registry, names: BTreeSet::new(), bytes: 0, found: Vec::new() };
    walk.visit(context, references, 1)?;
    Ok(walk.found)
}

struct DependencyWalk<'a> {
    registry: &'a Registry,
    names: BTreeSet<Arc<str>>,
    bytes: usize,
    found: Vec<Dependency>,
}

impl DependencyWalk<'_> {
    fn visit(
        &mut self,
        context: &Arc<str>,
        references: &[SchemaReference],
        depth: usize,
    ) -> Result<(), RegistryError> {
        for reference in references {
            if !self.names.insert(reference.name.clone()) {
                continue;
            }
            let subject = reference.target(context);
            let number = reference.version;
            let (_, schema) = at(self.registry, &subject, number)
                .map_err(|_| Refusal::MissingReference(subject.clone(), number))?;
            let text = text(schema)?;
            self.bytes += size(schema, &text);
            if depth > MAX_REFERENCE_DEPTH
                || self.names.len() > MAX_REFERENCES
                || self.bytes > MAX_REFERENCED_BYTES
            {
                return Err(Code::TooLarge.because(format!(
                    "a schema may refer to at most {MAX_REFERENCES} others, directly or not, with \
                     {MAX_REFERENCED_BYTES} bytes in all and in chains of at most {MAX_REFERENCE_DEPTH}"
                )));
            }
            self.visit(&subject.context, &schema.references, depth + 1)?;
            self.found.push(Dependency {
                import: Import { name: reference.name.to_string(), text },
                subject,
                number,
            });
        }
        Ok(())
    }
}

/// Parsed schemas. The oldest entry goes first.
#[derive(Debug, Default)]
pub struct Cache(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    /// An import can give a removed schema's id to another one, so a hit must be the same allocation.
    parsed: BTreeMap<SchemaKey, (Arc<StoredSchema>, Schema)>,
    /// Results of [`Job::comparison_digest`], by the id and the digest of the stored schema.
    digests: BTreeMap<(SchemaKey, Digest), Option<Digest>>,
    order: VecDeque<(SchemaKey, usize)>,
    bytes: usize,
}

impl Cache {
    fn get(&self, key: &SchemaKey, stored: &Arc<StoredSchema>) -> Option<Schema> {
        let entries = self.0.lock();
        entries
            .parsed
            .get(key)
            .filter(|(source, _)| Arc::ptr_eq(source, stored))
            .map(|(_, schema)| schema.clone())
    }

    fn put(&self, key: &SchemaKey, stored: &Arc<StoredSchema>, schema: &Schema, bytes: usize) {
        let bytes = bytes.max(CACHE_ENTRY_BYTES);
        let mut entries = self.0.lock();
        entries.parsed.insert(key.clone(), (stored.clone(), schema.clone()));
        entries.order.push_back((key.clone(), bytes));
        entries.bytes += bytes;
        while entries.bytes > CACHE_BYTES
            && let Some((oldest, bytes)) = entries.order.pop_front()
        {
            entries.parsed.remove(&oldest);
            entries.bytes -= bytes;
        }
    }
}

impl Job {
    /// Parses a text with the schemas that it refers to. Returns it with the bytes of all texts.
    pub(super) fn parse(
        &self,
        context: &Arc<str>,
        kind: SchemaType,
        text: &str,
        references: &[SchemaReference],
    ) -> Result<(Schema, usize), RegistryError> {
        let imports: Vec<Import> = needed(&self.image.registry, context, references)?
            .into_iter()
            .map(|needed| needed.import)
            .collect();
        let bytes = text.len() + imports.iter().map(|import| import.text.len()).sum::<usize>();
        Ok((Schema::parse(kind, text, &imports).map_err(invalid_schema)?, bytes))
    }

    /// Returns the first of a stored schema's [`comparison_digests`], or `None` if its text cannot be parsed.
    pub(super) fn comparison_digest(&self, key: &SchemaKey, stored: &Arc<StoredSchema>) -> Option<Digest> {
        let entry = (key.clone(), stored.digest);
        if let Some(known) = self.parsed.0.lock().digests.get(&entry) {
            return *known;
        }
        let digest =
            self.parsed(key, stored).ok().and_then(|schema| comparison_digests(&schema).first().copied());
        let mut entries = self.parsed.0.lock();
        if entries.digests.len() >= CACHE_DIGESTS {
            entries.digests.clear();
        }
        entries.digests.insert(entry, digest);
        digest
    }

    /// Returns a stored schema, parsed. An import may have stored a text for which this fails.
    pub(super) fn parsed(
        &self,
        key: &SchemaKey,
        stored: &Arc<StoredSchema>,
    ) -> Result<Schema, RegistryError> {
        if let Some(schema) = self.parsed.get(key, stored) {
            return Ok(schema);
        }
        let (schema, bytes) =
            self.parse(&key.context, schema_type(stored.kind), &text(stored)?, &stored.references)?;
        self.parsed.put(key, stored, &schema, bytes);
        Ok(schema)
    }
}
