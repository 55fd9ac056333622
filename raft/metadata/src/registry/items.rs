//! Schemas, subjects and contexts, as they are agreed on and stored.

use super::names::Subject;
use rpds::RedBlackTreeMapSync as Map;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use uuid::Uuid;

/// A SHA-256 sum, computed by the proposer.
pub type Digest = [u8; 32];

/// Settings of a scope under the names of Confluent's API. Nodes interpret them; `apply` only stores them.
pub type Settings = BTreeMap<Arc<str>, Arc<str>>;

/// Approximate memory of an entry with its indexes, without its texts, in bytes.
const ENTRY_BYTES: u64 = 512;
/// Approximate memory of a version, a reference or a setting with its indexes, without its texts, in bytes.
const PART_BYTES: u64 = 192;

/// Language of a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SchemaKind {
    Avro,
    Protobuf,
    Json,
}

/// A schema. It never changes, and exists as long as some version has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSchema {
    pub kind: SchemaKind,
    /// The canonical text, compressed by the proposer. `apply` never looks inside.
    pub text: Arc<[u8]>,
    pub references: Vec<SchemaReference>,
    /// A JSON object.
    pub metadata: Option<Arc<str>>,
    /// A JSON object.
    pub rule_set: Option<Arc<str>>,
    /// Of everything above. Schemas with equal digests are equal.
    pub digest: Digest,
    /// Of kind, text and references alone.
    pub text_digest: Digest,
    /// The `text_digest` of this schema with its references written out, if its language has such a form.
    pub resolved_digest: Option<Digest>,
    pub guid: Uuid,
    /// Full name of the record or first message, or the title of a JSON Schema.
    pub record_name: Option<Arc<str>>,
}

/// A schema's use of a version of a subject.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaReference {
    /// The name by which the schema's text refers to it.
    pub name: Arc<str>,
    /// As it was written: without a context, it is in that of the schema.
    pub subject: Arc<str>,
    pub version: u32,
}

impl SchemaReference {
    /// The subject that is meant, for a schema in `context`.
    pub fn target(&self, context: &Arc<str>) -> Subject {
        Subject::parse_in(context, &self.subject)
    }
}

/// One version of a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub id: u32,
    /// Marked as deleted. Its schema can still be read by id.
    pub deleted: bool,
    pub registered_at_ms: i64,
}

/// The changes that a scope accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    ReadWrite,
    ReadOnly,
    /// Read-only. In a context, or for everything, it wins over the modes within.
    ReadOnlyOverride,
    /// Clients give ids and versions, and compatibility is not checked.
    Import,
    /// Like `Import`; only for everything.
    Forward,
}

impl Mode {
    pub const ALL: [Self; 5] =
        [Mode::ReadWrite, Mode::ReadOnly, Mode::ReadOnlyOverride, Mode::Import, Mode::Forward];

    /// The name in Confluent's API.
    pub fn name(self) -> &'static str {
        match self {
            Mode::ReadWrite => "READWRITE",
            Mode::ReadOnly => "READONLY",
            Mode::ReadOnlyOverride => "READONLY_OVERRIDE",
            Mode::Import => "IMPORT",
            Mode::Forward => "FORWARD",
        }
    }

    pub fn is_read_only(self) -> bool {
        matches!(self, Mode::ReadOnly | Mode::ReadOnlyOverride)
    }

    /// Whether clients give the ids.
    pub fn imports(self) -> bool {
        matches!(self, Mode::Import | Mode::Forward)
    }
}

/// The own settings and mode of a subject or context.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    pub settings: Settings,
    pub mode: Option<Mode>,
}

/// A subject. It exists as long as it has a version, a setting or a mode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubjectState {
    pub versions: Map<u32, Version>,
    pub scope: Scope,
    /// Raft index of the last change.
    pub changed_at: u64,
}

impl SubjectState {
    /// The versions that are not marked as deleted, in rising order.
    pub fn living(&self) -> impl DoubleEndedIterator<Item = (u32, Version)> + '_ {
        self.versions
            .iter()
            .filter(|(_, version)| !version.deleted)
            .map(|(number, version)| (*number, *version))
    }

    /// The number of the next version. Deleted versions count until they are removed.
    pub fn next_version(&self) -> u32 {
        self.versions.last().map_or(1, |(number, _)| number.saturating_add(1))
    }

    pub(super) fn cost(&self, subject: &Subject) -> u64 {
        let name = (subject.context.len() + subject.name.len()) as u64;
        ENTRY_BYTES + name + self.versions.size() as u64 * PART_BYTES + self.scope.cost()
    }
}

/// A context. It is never removed, so that its ids are never given again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContextState {
    /// The largest id that was given or imported; 0 before the first.
    pub max_id: u32,
    /// Whether lists show it: from its first schema until it is deleted.
    pub listed: bool,
    pub scope: Scope,
    /// Raft index of the last change of `scope`, or of its deletion.
    pub changed_at: u64,
    /// Raft index at which a subject last ceased to exist. It stands for the last change of every missing subject.
    pub subject_removed_at: u64,
}

impl ContextState {
    pub(super) fn cost(&self, name: &str) -> u64 {
        ENTRY_BYTES + name.len() as u64 + self.scope.cost()
    }
}

impl Scope {
    fn cost(&self) -> u64 {
        self.settings.iter().map(|(key, value)| PART_BYTES + (key.len() + value.len()) as u64).sum()
    }
}

impl StoredSchema {
    pub(super) fn cost(&self) -> u64 {
        let texts = [&self.metadata, &self.rule_set, &self.record_name].into_iter().flatten();
        let texts = self.text.len() + texts.map(|text| text.len()).sum::<usize>();
        let references =
            self.references.iter().map(|r| PART_BYTES + (r.name.len() + 2 * r.subject.len()) as u64);
        ENTRY_BYTES + texts as u64 + references.sum::<u64>()
    }
}
