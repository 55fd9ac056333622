//! When two registered schemas are the same: the digest that the registry compares, and the guid that clients see.

use md5::Md5;
use sha2::{Digest, Sha256};
use uuid::Uuid;

use crate::SchemaType;
use crate::json::Json;

/// Everything that distinguishes one registered schema from another.
#[derive(Debug, Clone, Copy)]
pub struct Identity<'a> {
    /// The format.
    pub kind: SchemaType,
    /// The canonical or normalized text.
    pub text: &'a str,
    /// The direct references, in the order in which they are stored.
    pub references: &'a [Reference<'a>],
    /// The object `metadata` of the registry's API. An empty object differs from none.
    pub metadata: Option<&'a Json>,
    /// The object `ruleSet` of the registry's API. An empty object differs from none.
    pub rule_set: Option<&'a Json>,
}

/// A reference to a version of a subject.
#[derive(Debug, Clone, Copy)]
pub struct Reference<'a> {
    /// The name by which the schema's text refers to it.
    pub name: &'a str,
    /// The subject.
    pub subject: &'a str,
    /// The version, from 1.
    pub version: u32,
}

impl Identity<'_> {
    /// Returns a SHA-256 sum that is equal exactly for equal schemas. Metadata and rules count by their meaning:
    /// the order of members, `null`, empty collections, default values and unknown members make no difference.
    ///
    /// Nodes store this sum, so its definition must never change.
    pub fn digest(&self) -> [u8; 32] {
        let mut hash = Sha256::new();
        let mut add = |label: &str, bytes: &[u8]| {
            hash.update(label);
            hash.update([0]);
            hash.update((bytes.len() as u64).to_be_bytes());
            hash.update(bytes);
        };
        add("type", self.kind.as_str().as_bytes());
        self.visit(&mut add);
        hash.finalize().into()
    }

    /// Returns the guid that Confluent's registry gives the same schema: the MD5 sum of all parts but the type,
    /// without separators. Different schemas can have the same guid, so it must not decide equality.
    pub fn guid(&self) -> Uuid {
        let mut hash = Md5::new();
        self.visit(&mut |_, bytes| hash.update(bytes));
        Uuid::from_bytes(hash.finalize().into())
    }

    /// Passes each part to `add` with a label, in the order of Confluent's guid.
    fn visit(&self, add: &mut Sink<'_>) {
        add("text", self.text.as_bytes());
        for reference in self.references {
            add("reference", reference.name.as_bytes());
            add("subject", reference.subject.as_bytes());
            add("version", &reference.version.to_be_bytes());
        }
        if let Some(metadata) = self.metadata.filter(|metadata| **metadata != Json::Null) {
            add("metadata", &[1]);
            for (path, tags) in sorted_members(metadata.get("tags")) {
                add("path", path.as_bytes());
                visit_set("tag", Some(tags), add);
            }
            visit_map("property", metadata.get("properties"), add);
            visit_set("sensitive", metadata.get("sensitive"), add);
        }
        if let Some(rule_set) = self.rule_set.filter(|rule_set| **rule_set != Json::Null) {
            add("ruleSet", &[1]);
            for phase in ["migrationRules", "domainRules", "encodingRules"] {
                for rule in rule_set.get(phase).and_then(Json::as_array).unwrap_or_default() {
                    add(phase, &[]);
                    visit_rule(rule, add);
                }
            }
            visit_member(rule_set, "enableAt", None, add);
        }
    }
}

type Sink<'a> = dyn FnMut(&str, &[u8]) + 'a;

fn visit_rule(rule: &Json, add: &mut Sink<'_>) {
    visit_member(rule, "name", None, add);
    visit_member(rule, "doc", None, add);
    visit_member(rule, "kind", Some("TRANSFORM"), add);
    visit_member(rule, "mode", Some("WRITEREAD"), add);
    visit_member(rule, "type", None, add);
    visit_set("tag", rule.get("tags"), add);
    visit_map("param", rule.get("params"), add);
    visit_member(rule, "expr", None, add);
    visit_member(rule, "onSuccess", None, add);
    visit_member(rule, "onFailure", None, add);
    if rule.get("disabled") == Some(&Json::Bool(true)) {
        add("disabled", &[1]);
    }
}

fn visit_member(object: &Json, name: &str, default: Option<&str>, add: &mut Sink<'_>) {
    match (object.get(name), default) {
        (None | Some(Json::Null), None) => {}
        (None | Some(Json::Null), Some(default)) => add(name, default.as_bytes()),
        (Some(value), _) => add(name, text_of(value).as_bytes()),
    }
}

fn visit_set(label: &str, set: Option<&Json>, add: &mut Sink<'_>) {
    let mut items: Vec<_> = set.and_then(Json::as_array).unwrap_or_default().iter().map(text_of).collect();
    items.sort_by(|a, b| crate::json::java_order(a, b));
    items.dedup();
    for item in items {
        add(label, item.as_bytes());
    }
}

fn visit_map(label: &str, map: Option<&Json>, add: &mut Sink<'_>) {
    for (key, value) in sorted_members(map) {
        add(label, key.as_bytes());
        add("value", text_of(value).as_bytes());
    }
}

fn sorted_members(object: Option<&Json>) -> Vec<&(String, Json)> {
    let mut members: Vec<_> = object.and_then(Json::as_object).unwrap_or_default().iter().collect();
    members.sort_by(|a, b| crate::json::java_order(&a.0, &b.0));
    members
}

/// Returns a string's content, and the JSON text of any other value.
fn text_of(value: &Json) -> String {
    value.as_str().map_or_else(|| value.compact(), str::to_owned)
}
