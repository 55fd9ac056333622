//! The content of a registry, and the file `schemas.json` that holds it. Members have the names of Confluent's HTTP API.

use super::scopes;
use crate::directory::Directory;
use crate::failure::{Cause, Failure};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::schemas::{GLOBAL_SCOPE, SchemaContent, SchemaReference, Version};
use strandline_schema::SchemaType;
use strandline_schema::identity::Identity;
use strandline_schema::json::Json;

pub const FILE: &str = "schemas.json";
const FORMAT: &str = "strandline-schemas";
/// Newest version of the format that this program reads; it writes this one.
const VERSION: u32 = 1;

/// Everything that an import keeps.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Snapshot {
    pub versions: Vec<Entry>,
    /// By the name of a subject, of a context (`:.name:`, or empty), or [`GLOBAL_SCOPE`].
    pub scopes: BTreeMap<String, OwnScope>,
    /// The largest id that each context has given. Its schema may have been removed, while records still carry it.
    pub max_ids: BTreeMap<String, u32>,
}

/// A version of a subject.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    pub subject: String,
    pub version: u32,
    pub id: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub guid: Option<String>,
    /// `None` is Avro.
    pub schema_type: Option<String>,
    pub schema: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub references: Option<Vec<Reference>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule_set: Option<Value>,
    #[serde(default)]
    pub deleted: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Reference {
    pub name: String,
    pub subject: String,
    /// -1 is the latest.
    pub version: i32,
}

/// The settings and the mode that a scope does not inherit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnScope {
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub settings: Map<String, Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
}

/// Beginning of the file, whatever its version.
#[derive(Serialize, Deserialize)]
struct Head {
    format: String,
    version: u32,
}

/// Splits a subject or scope into its context (`:.name:`, or empty for the default one) and the rest.
pub fn split(name: &str) -> (&str, &str) {
    match name.strip_prefix(":.").and_then(|rest| rest.find(':')) {
        Some(0) => ("", &name[3..]),
        Some(end) => name.split_at(end + 3),
        None => ("", name),
    }
}

/// Returns a name as this cluster lists it: without the prefix `:.:` of the default context.
pub fn plain(name: &str) -> String {
    let (context, rest) = split(name);
    format!("{context}{rest}")
}

impl Entry {
    pub fn key(&self) -> (String, u32) {
        (self.subject.clone(), self.version)
    }

    pub fn context(&self) -> &str {
        split(&self.subject).0
    }

    /// Returns the subjects, with their contexts, and the versions that this version refers to.
    pub fn targets(&self) -> impl Iterator<Item = (String, i32)> {
        self.references.iter().flatten().map(|reference| match reference.subject.starts_with(":.") {
            true => (plain(&reference.subject), reference.version),
            false => (format!("{}{}", self.context(), reference.subject), reference.version),
        })
    }

    /// Whether both have the same schema, spelled in the same way.
    pub fn is_spelled_like(&self, other: &Entry) -> bool {
        let kind = |entry: &Entry| entry.schema_type.as_deref().unwrap_or("AVRO").to_ascii_uppercase();
        (&self.schema, &self.metadata, &self.rule_set) == (&other.schema, &other.metadata, &other.rule_set)
            && kind(self) == kind(other)
            && self.references.iter().flatten().eq(other.references.iter().flatten())
    }

    /// Whether both have the same type, references, metadata and rules, however these are spelled.
    pub fn is_alike_but_for_text(&self, other: &Entry) -> bool {
        let [own, others] = [self, other].map(|entry| entry.references.as_deref().unwrap_or_default());
        let is_same = |(a, b): (&Reference, &Reference)| {
            (&a.name, &a.subject) == (&b.name, &b.subject) && (a.version == b.version || a.version == -1)
        };
        own.len() == others.len()
            && own.iter().zip(others).all(is_same)
            && self.contract_digest().is_some_and(|digest| other.contract_digest() == Some(digest))
    }

    /// Returns a sum of type, metadata and rules, unless one of them is invalid. Empty objects count as none.
    fn contract_digest(&self) -> Option<[u8; 32]> {
        let tree = |value: &Option<Value>| {
            let value = value.as_ref().filter(|value| !scopes::is_same(Some(value), None));
            value.map(|value| Json::parse(&value.to_string())).transpose().ok()
        };
        let metadata = tree(&self.metadata)?;
        let rule_set = tree(&self.rule_set)?;
        let kind: SchemaType = self.schema_type.as_deref().unwrap_or("AVRO").parse().ok()?;
        let metadata = metadata.as_ref();
        let rule_set = rule_set.as_ref();
        Some(Identity { kind, text: "", references: &[], metadata, rule_set }.digest())
    }

    pub fn content(&self) -> strandline_client::Result<SchemaContent> {
        let mut content =
            SchemaContent::new(self.schema_type.as_deref().unwrap_or("AVRO").parse()?, &self.schema);
        for Reference { name, subject, version } in self.references.iter().flatten() {
            let version: Version = version.to_string().parse()?;
            content.references.push(SchemaReference::new(name, subject, version));
        }
        content.metadata = self.metadata.as_ref().map(Value::to_string);
        content.rule_set = self.rule_set.as_ref().map(Value::to_string);
        Ok(content)
    }
}

impl Snapshot {
    pub fn subjects(&self) -> usize {
        self.versions.iter().map(|entry| &entry.subject).collect::<BTreeSet<_>>().len()
    }

    /// Notes that a context has given an id.
    pub fn note_id(&mut self, context: &str, id: u32) {
        let max = self.max_ids.entry(context.to_owned()).or_default();
        *max = id.max(*max);
    }

    /// Returns the versions so that each follows those that it refers to. Versions in a cycle come last.
    pub fn in_order(&self) -> Vec<&Entry> {
        let indexes: BTreeMap<_, _> =
            self.versions.iter().enumerate().map(|(at, entry)| (entry.key(), at)).collect();
        let mut waiting = vec![0; self.versions.len()];
        let mut referrers = vec![Vec::new(); self.versions.len()];
        for (at, entry) in self.versions.iter().enumerate() {
            for (subject, version) in entry.targets() {
                let (low, high) = u32::try_from(version).map_or((0, u32::MAX), |version| (version, version));
                if let Some((_, target)) = indexes.range((subject.clone(), low)..=(subject, high)).next_back()
                {
                    waiting[at] += 1;
                    referrers[*target].push(at);
                }
            }
        }
        let mut order: Vec<usize> = (0..waiting.len()).filter(|at| waiting[*at] == 0).collect();
        let mut next = 0;
        while let Some(&done) = order.get(next) {
            next += 1;
            for &at in &referrers[done] {
                waiting[at] -= 1;
                order.extend((waiting[at] == 0).then_some(at));
            }
        }
        order.extend((0..waiting.len()).filter(|at| waiting[*at] > 0));
        order.into_iter().map(|at| &self.versions[at]).collect()
    }

    /// Moves the default context to `.target`, and each other context `.name` to `.target.name`.
    pub fn into_context(mut self, target: &str) -> Snapshot {
        let moved = |name: &str| match split(name) {
            ("", rest) => format!(":.{target}:{rest}"),
            (context, rest) => format!(":.{target}{}{rest}", &context[1..]),
        };
        // Names without a context stay relative to that of their subject.
        let move_qualified = |name: &mut String| {
            if name.starts_with(":.") {
                *name = moved(name);
            }
        };
        // The source's global scope must not govern this cluster's other contexts.
        if let Some(global) = self.scopes.remove(GLOBAL_SCOPE) {
            for context in self.versions.iter().map(Entry::context).chain([""]).collect::<BTreeSet<_>>() {
                let own = self.scopes.entry(context.to_owned()).or_default();
                own.settings =
                    global.settings.clone().into_iter().chain(std::mem::take(&mut own.settings)).collect();
                own.mode = own.mode.take().or(global.mode.clone());
            }
        }
        for entry in &mut self.versions {
            entry.subject = moved(&entry.subject);
            entry
                .references
                .iter_mut()
                .flatten()
                .for_each(|reference| move_qualified(&mut reference.subject));
        }
        for own in self.scopes.values_mut() {
            if let Some(Value::String(alias)) = own.settings.get_mut("alias") {
                move_qualified(alias);
            }
        }
        Snapshot {
            versions: self.versions,
            scopes: self.scopes.into_iter().map(|(name, own)| (moved(&name), own)).collect(),
            max_ids: self.max_ids.into_iter().map(|(name, id)| (moved(&name), id)).collect(),
        }
    }

    /// Writes the file durably, and returns its SHA-256.
    pub async fn write(&self, directory: &dyn Directory) -> Result<[u8; 32], Failure> {
        #[derive(Serialize)]
        struct Document<'a> {
            #[serde(flatten)]
            head: Head,
            #[serde(flatten)]
            snapshot: &'a Snapshot,
        }
        let document =
            Document { head: Head { format: FORMAT.to_owned(), version: VERSION }, snapshot: self };
        let mut text = serde_json::to_vec_pretty(&document).expect("our own types serialise");
        text.push(b'\n');
        directory.write_atomically(FILE, &text).await?;
        Ok(Sha256::digest(&text).into())
    }

    /// Reads the file, and returns its content and its SHA-256.
    pub fn read(directory: &dyn Directory) -> Result<(Snapshot, [u8; 32]), Failure> {
        let path = directory.path().join(FILE);
        let bytes = directory.read(FILE).map_err(|error| {
            Failure::file("read", &path, &error)
                .hint("`strandline schema export` writes this file; the URL of a registry begins with http:// or https://")
        })?;
        let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
        let damaged = |error: &dyn std::fmt::Display| {
            Failure::new(Cause::Other, format_args!("{} is damaged: {error}", path.display()))
        };
        let head: Head = serde_json::from_slice(text).map_err(|error| damaged(&error))?;
        if head.format != FORMAT {
            return Err(damaged(&format_args!("its format is {:?}, not {FORMAT:?}", head.format)));
        }
        if head.version > VERSION {
            let path = path.display();
            let version = head.version;
            let message = format!(
                "{path} has format version {version}, and this program reads versions up to {VERSION}"
            );
            return Err(Failure::new(Cause::Other, message).hint("import it with a newer program"));
        }
        let snapshot = serde_json::from_slice(text).map_err(|error| damaged(&error))?;
        Ok((snapshot, Sha256::digest(&bytes).into()))
    }
}
