//! Reads and writes the entries of the section.

use super::ScopeConfig;
use super::registry::{Registry, StoredVersion, target};
use crate::commands::apply::declaration::{Prefixes, declare, read_named_file};
use crate::commands::apply::document::{Fields, Location, Node, TableBuilder};
use crate::commands::apply::settings::Settings;
use crate::commands::apply::state::ClusterState;
use crate::commands::schema::file::guess_type;
use crate::exit::Failure;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use strandline_backup::schemas::scopes;
use strandline_client::ResourceType;
use strandline_client::schemas::{SchemaContent, SchemaReference, SchemaType, Version};
use strandline_metadata::registry::Subject;
use strandline_node::{stored_metadata, stored_rule_set};

const VERSION_KEYS: [&str; 8] =
    ["file", "text", "type", "references", "version", "unchecked", "metadata", "rule_set"];

/// Checks metadata or a rule set, and returns the text that the registry would store.
type Normalizer = fn(&str) -> Result<Arc<str>, String>;

/// A subject of the file, or a context, which has only settings.
pub struct DeclaredSubject {
    pub location: Location,
    pub settings: ScopeConfig,
    /// Whether the file leaves the settings as they are, because its author could not read them.
    pub keeps_settings: bool,
    /// The oldest first.
    pub versions: Vec<DeclaredVersion>,
}

impl AsRef<Location> for DeclaredSubject {
    fn as_ref(&self) -> &Location {
        &self.location
    }
}

/// A schema that a subject must have.
pub struct DeclaredVersion {
    pub location: Location,
    /// The number by which references in the file name it. The registry may give it another.
    pub label: Option<u32>,
    pub content: SchemaContent,
    /// Whether it is registered without the checks of new versions.
    pub is_unchecked: bool,
}

/// Adds the subjects and contexts of a section. Their files are relative to `directory`.
pub fn read(
    section: &Node,
    directory: &Path,
    subjects: &mut BTreeMap<String, DeclaredSubject>,
) -> Result<(), Failure> {
    let mut keys = vec!["subject", "context", "versions", "keep_settings"];
    keys.extend(VERSION_KEYS);
    keys.extend(scopes::KEYS.map(|(_, key)| key));
    for fields in Fields::of_named(section, &keys)? {
        let location = &fields.location;
        let name = read_name(&fields)?;
        let subject = DeclaredSubject {
            location: location.clone(),
            settings: read_settings(&fields)?,
            keeps_settings: fields.flag("keep_settings")?,
            versions: read_versions(&fields, directory)?,
        };
        if subject.keeps_settings && !subject.settings.is_empty() {
            return Err(location.mistake("give settings or `keep_settings`, not both"));
        }
        if name.is_context() && !subject.versions.is_empty() {
            return Err(
                location.mistake("a context has only settings; name its subjects as :.CONTEXT:SUBJECT")
            );
        }
        declare(subjects, &name.to_string(), subject, location)
            .map_err(|failure| failure.hint("list the schemas of one subject under `versions`"))?;
    }
    Ok(())
}

fn read_name(fields: &Fields) -> Result<Subject, Failure> {
    fields.refuse_both("subject", "context")?;
    if let Some(node) = fields.get("context") {
        let context = Subject::new(node.text()?, "");
        context.check_scope().map_err(|why| node.location.mistake(why))?;
        return Ok(context);
    }
    let node = fields.require("subject")?;
    let subject = Subject::parse(node.text()?);
    subject.check().map_err(|why| node.location.mistake(why))?;
    Ok(subject)
}

fn read_settings(fields: &Fields) -> Result<ScopeConfig, Failure> {
    let mut members = ScopeConfig::new();
    for (name, key) in scopes::KEYS {
        let Some(node) = fields.get(key) else { continue };
        let value = match key {
            "normalize" | "validate_fields" | "validate_rules" | "validate_new_schemas" => {
                Value::Bool(node.flag()?)
            }
            "default_metadata" | "override_metadata" => read_contract_value(node, stored_metadata)?,
            "default_rule_set" | "override_rule_set" => read_contract_value(node, stored_rule_set)?,
            _ => Value::from(node.text()?),
        };
        let settings =
            scopes::with_one(scopes::shown_as(name), &value).map_err(|why| node.location.mistake(why))?;
        members.extend(scopes::to_members(&settings));
    }
    Ok(members)
}

/// Reads metadata or a rule set in its stored form, so that it can be compared with the registry's.
fn read_contract(node: &Node, stored: Normalizer) -> Result<String, Failure> {
    let text = stored(json_text(node)?).map_err(|why| node.location.mistake(why))?;
    Ok(text.to_string())
}

fn read_contract_value(node: &Node, stored: Normalizer) -> Result<Value, Failure> {
    read_contract(node, stored)?.parse::<Value>().map_err(|error| node.location.mistake(error))
}

/// Returns a text that may be JSON. Without quotes, YAML takes that for its own syntax, and the types are lost.
fn json_text(node: &Node) -> Result<&str, Failure> {
    node.text().map_err(|failure| failure.hint("put JSON in single quotes, or in a block that begins with |"))
}

fn read_versions(fields: &Fields, directory: &Path) -> Result<Vec<DeclaredVersion>, Failure> {
    if let Some(key) = VERSION_KEYS.iter().find(|key| fields.get(key).is_some()) {
        fields.refuse_both("versions", key)?;
        return Ok(vec![read_version(fields, directory)?]);
    }
    let Some(list) = fields.get("versions") else { return Ok(Vec::new()) };
    let mut versions = Vec::new();
    let mut last_label = 0;
    for fields in Fields::of_named(list, &VERSION_KEYS)? {
        let version = read_version(&fields, directory)?;
        if let Some(label) = version.label {
            if label <= last_label {
                return Err(fields.location.mistake(format_args!(
                    "version {label} follows version {last_label}; list the oldest first"
                )));
            }
            last_label = label;
        }
        versions.push(version);
    }
    Ok(versions)
}

fn read_version(fields: &Fields, directory: &Path) -> Result<DeclaredVersion, Failure> {
    fields.refuse_both("file", "text")?;
    let text = match (fields.get("text"), fields.get("file")) {
        (Some(text), _) => json_text(text)?.to_owned(),
        (None, Some(file)) => read_named_file(file, directory)?,
        (None, None) => return Err(fields.location.mistake("this schema needs `file` or `text`")),
    };
    let kind = match (fields.get("type"), fields.get("file")) {
        (None, Some(file)) => guess_type(Path::new(file.text()?), &text).map_err(|failure| {
            file.location.locate(failure).hint("add `type` with avro, protobuf or json")
        })?,
        _ => fields.require("type")?.parse(str::parse::<SchemaType>)?,
    };
    let mut content = SchemaContent::new(kind, text);
    for reference in fields.items("references") {
        content.references.push(read_reference(reference)?);
    }
    content.metadata = fields.get("metadata").map(|node| read_contract(node, stored_metadata)).transpose()?;
    content.rule_set = fields.get("rule_set").map(|node| read_contract(node, stored_rule_set)).transpose()?;
    Ok(DeclaredVersion {
        location: fields.location.clone(),
        label: fields.number("version", i32::MAX as usize)?,
        content,
        is_unchecked: fields.flag("unchecked")?,
    })
}

fn read_reference(node: &Node) -> Result<SchemaReference, Failure> {
    let fields = Fields::of(node, &["name", "subject", "version"])?;
    let name = fields.require("name")?.text()?;
    let subject = fields.require("subject")?.text()?;
    let version =
        fields.get("version").map_or(Ok(Version::Latest), |node| node.parse(str::parse::<Version>))?;
    Ok(SchemaReference::new(name, subject, version))
}

/// Returns settings as a file writes them.
pub fn written_settings(members: &ScopeConfig) -> Settings {
    let mut settings = Settings::new();
    for (name, value) in members {
        let key = scopes::field(name).unwrap_or(name);
        settings.insert(key.to_owned(), value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    }
    settings
}

/// Returns the subjects that need a selected subject which the user may not see. A file with them could not be applied.
pub fn with_hidden_references(registry: &Registry, selected: &Prefixes) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    loop {
        let before = found.len();
        for name in registry.versions.keys().filter(|name| selected.cover(name)) {
            for reference in registry.living(name).into_iter().flat_map(|version| &version.content.references)
            {
                let used = target(name, reference);
                if found.contains(&used) || (selected.cover(&used) && !registry.versions.contains_key(&used))
                {
                    found.insert(name.clone());
                }
            }
        }
        if found.len() == before {
            return found;
        }
    }
}

/// Returns the entries of the selected subjects and contexts.
pub fn export(cluster: &ClusterState, selected: &Prefixes) -> Vec<Node> {
    let registry = &cluster.registry;
    let left_out = with_hidden_references(registry, selected);
    let names: BTreeSet<&String> = registry.versions.keys().chain(registry.settings.keys()).collect();
    let mut entries = Vec::new();
    for name in names.into_iter().filter(|name| selected.cover(name) && !left_out.contains(*name)) {
        let settings = registry.settings.get(name).map(written_settings).unwrap_or_default();
        let living = registry.living(name);
        if settings.is_empty() && living.is_empty() {
            continue;
        }
        let mut entry = TableBuilder::default();
        let subject = Subject::parse(name);
        if subject.is_context() {
            entry.text("context", &subject.context);
        } else {
            entry.text("subject", name);
        }
        if cluster.hides_settings(ResourceType::Subject, name) {
            entry.text("keep_settings", true);
        }
        for (key, value) in &settings {
            entry.text(key, value);
        }
        let mut versions = Vec::new();
        for (index, version) in living.iter().enumerate() {
            // It may have been registered under other settings, or after a version that is now deleted.
            let problems = registry.problems(name, &version.content, &living[..index]);
            versions.push(export_version(version, problems.is_ok_and(|problems| problems.is_empty())));
        }
        entry.list("versions", versions);
        entries.push(entry.build());
    }
    entries
}

fn export_version(version: &StoredVersion, passes_checks: bool) -> Node {
    let content = &version.content;
    let mut entry = TableBuilder::default();
    entry.text("version", version.number);
    entry.text("type", content.kind.as_str().to_ascii_lowercase());
    if !passes_checks {
        entry.text("unchecked", true);
    }
    entry.text("text", &content.text);
    if let Some(metadata) = &content.metadata {
        entry.text("metadata", metadata);
    }
    if let Some(rule_set) = &content.rule_set {
        entry.text("rule_set", rule_set);
    }
    entry.list("references", content.references.iter().map(export_reference).collect());
    entry.build()
}

fn export_reference(reference: &SchemaReference) -> Node {
    let mut entry = TableBuilder::default();
    entry.text("name", &reference.name);
    entry.text("subject", &reference.subject);
    entry.text("version", reference.version);
    entry.build()
}
