//! A copy of the registry, in which a plan rehearses its changes. The cluster cannot judge a schema that refers to,
//! or follows, a version that is only planned.

use super::ScopeConfig;
use crate::commands::schema::check::compare;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use strandline_backup::schemas::scopes;
use strandline_client::Error;
use strandline_client::schemas::{
    Compatibility, Deleted, GLOBAL_SCOPE, Mode, SchemaContent, SchemaFilter, SchemaReference, Schemas,
};
use strandline_metadata::registry::Subject;
use strandline_schema::{Import, Policy, Schema};

/// Longest chain of references.
const REFERENCE_DEPTH_MAX: usize = 256;

/// The subjects and contexts that the user may see, by their qualified names.
#[derive(Clone, Default)]
pub struct Registry {
    /// Versions in ascending order, including those that are marked as deleted.
    pub(super) versions: BTreeMap<String, Vec<StoredVersion>>,
    pub(super) settings: BTreeMap<String, ScopeConfig>,
    modes: BTreeMap<String, Mode>,
}

/// A version of a subject.
#[derive(Clone)]
pub struct StoredVersion {
    pub number: u32,
    pub content: SchemaContent,
    pub is_deleted: bool,
}

/// Returns the qualified name of the subject that a reference in `subject` names.
pub fn target(subject: &str, reference: &SchemaReference) -> String {
    Subject::parse_in(&Subject::parse(subject).context, &reference.subject).to_string()
}

/// Returns a subject and the scopes from which it inherits, the nearest first.
pub fn lineage(subject: &str) -> [String; 3] {
    let context = Subject::new(Subject::parse(subject).context, "");
    [subject.to_owned(), context.to_string(), GLOBAL_SCOPE.to_owned()]
}

impl Registry {
    /// Reads the cluster's registry.
    pub async fn read(schemas: &Schemas) -> Result<Registry, Error> {
        let mut registry = Registry::default();
        for schema in schemas.list(SchemaFilter::all().deleted(Deleted::With)).await? {
            let version =
                StoredVersion { number: schema.version, content: schema.content, is_deleted: schema.deleted };
            registry.versions.entry(schema.subject).or_default().push(version);
        }
        for scope in schemas.scopes(":*:").await? {
            let name = Subject::parse(&scope.name).to_string();
            if let Some(mode) = scope.mode {
                registry.modes.insert(name.clone(), mode);
            }
            if let Some(settings) = &scope.settings {
                registry.settings.insert(name, scopes::to_members(settings));
            }
        }
        Ok(registry)
    }

    /// Returns the names of the subjects that have versions.
    pub fn subjects(&self) -> impl Iterator<Item = &String> {
        self.versions.keys()
    }

    /// Returns the contexts with settings from which a subject inherits.
    pub fn configured_contexts(&self, subject: &str) -> Vec<String> {
        let contexts = lineage(subject).into_iter().skip(1);
        contexts
            .filter(|context| self.settings.get(context).is_some_and(|settings| !settings.is_empty()))
            .collect()
    }

    /// Returns the versions of a subject that are not deleted.
    pub fn living(&self, subject: &str) -> Vec<&StoredVersion> {
        self.versions.get(subject).into_iter().flatten().filter(|version| !version.is_deleted).collect()
    }

    /// Returns the version that a reference in `subject` names by its number.
    pub fn referenced(&self, subject: &str, reference: &SchemaReference) -> Option<&StoredVersion> {
        let versions = self.versions.get(&target(subject, reference))?;
        versions.iter().find(|version| Some(version.number) == reference.version.number())
    }

    /// Adds a version, and returns its number.
    pub fn add(&mut self, subject: &str, content: SchemaContent) -> u32 {
        let versions = self.versions.entry(subject.to_owned()).or_default();
        let number = versions.last().map_or(1, |last| last.number + 1);
        versions.push(StoredVersion { number, content, is_deleted: false });
        number
    }

    /// Returns the mode in force.
    pub fn mode(&self, scope: &str) -> Mode {
        let modes: Vec<Mode> =
            lineage(scope).iter().filter_map(|name| self.modes.get(name).copied()).collect();
        if modes.contains(&Mode::ReadOnlyOverride) {
            return Mode::ReadOnlyOverride;
        }
        modes.first().copied().unwrap_or_default()
    }

    fn setting(&self, subject: &str, key: &str) -> Option<&Value> {
        lineage(subject).iter().find_map(|scope| self.settings.get(scope)?.get(key))
    }

    /// Returns the reasons why a schema may not follow the `earlier` versions. Fails if it is invalid.
    pub fn problems(
        &self,
        subject: &str,
        content: &SchemaContent,
        earlier: &[&StoredVersion],
    ) -> Result<Vec<String>, String> {
        let schema = self.parse(subject, content)?;
        if self.setting(subject, "validateNewSchemas") != Some(&Value::Bool(false)) {
            schema.check_new().map_err(|error| error.to_string())?;
        }
        let word = |key: &str| self.setting(subject, key).and_then(Value::as_str);
        let level: Compatibility =
            word("compatibilityLevel").and_then(|name| name.parse().ok()).unwrap_or_default();
        let policy =
            if word("compatibilityPolicy") == Some("LENIENT") { Policy::Lenient } else { Policy::Strict };
        let compared_max = match level {
            Compatibility::None => 0,
            Compatibility::Backward | Compatibility::Forward | Compatibility::Full => 1,
            _ => usize::MAX,
        };
        let group = word("compatibilityGroup");
        let comparable = earlier
            .iter()
            .rev()
            .filter(|old| group.is_none_or(|key| property(&old.content, key) == property(content, key)));
        let mut compared = Vec::new();
        for old in comparable.take(compared_max) {
            compared.push((format!("version {}", old.number), self.parse(subject, &old.content)?));
        }
        Ok(compare("the new schema", &schema, &compared, level, policy).problems)
    }

    /// Parses a schema with all that it refers to.
    pub fn parse(&self, subject: &str, content: &SchemaContent) -> Result<Schema, String> {
        let mut imports = Vec::new();
        self.add_imports(subject, content, &mut imports, 0)?;
        let parsed =
            content.kind.as_str().parse().and_then(|kind| Schema::parse(kind, &content.text, &imports));
        parsed.map_err(|error| error.to_string())
    }

    fn add_imports(
        &self,
        subject: &str,
        content: &SchemaContent,
        imports: &mut Vec<Import>,
        depth: usize,
    ) -> Result<(), String> {
        if depth > REFERENCE_DEPTH_MAX {
            return Err(format!("its references are nested more than {REFERENCE_DEPTH_MAX} deep"));
        }
        for reference in &content.references {
            if imports.iter().any(|import| import.name == reference.name) {
                continue;
            }
            let Some(used) = self.referenced(subject, reference) else {
                return Err(format!("subject {} has no version {}", reference.subject, reference.version));
            };
            self.add_imports(&target(subject, reference), &used.content, imports, depth + 1)?;
            imports.push(Import { name: reference.name.clone(), text: used.content.text.clone() });
        }
        Ok(())
    }

    /// Returns the subjects to which living versions of other subjects refer.
    pub fn referenced_subjects(&self) -> BTreeSet<String> {
        let mut targets = BTreeSet::new();
        for subject in self.versions.keys() {
            let references = self.living(subject).into_iter().flat_map(|version| &version.content.references);
            targets.extend(
                references.map(|reference| target(subject, reference)).filter(|name| name != subject),
            );
        }
        targets
    }
}

fn property(content: &SchemaContent, key: &str) -> Option<Value> {
    let metadata: Value = content.metadata.as_deref()?.parse().ok()?;
    metadata.get("properties")?.get(key).cloned()
}
