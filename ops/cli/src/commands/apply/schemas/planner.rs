//! Plans the changes of the registry.

use super::ScopeConfig;
use super::entries::{DeclaredSubject, DeclaredVersion, written_settings};
use super::registry::{Registry, lineage, target};
use crate::commands::apply::document::Location;
use crate::commands::apply::execute::Operation;
use crate::commands::apply::plan::{Action, Change, Comparison, Plan};
use crate::commands::apply::settings;
use crate::commands::apply::state::ClusterState;
use crate::exit::{Exit, Failure};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use strandline_backup::schemas::scopes;
use strandline_client::ResourceType;
use strandline_client::schemas::{Mode, SchemaContent, SchemaQuery, SchemaReference, Schemas, Version, code};
use strandline_metadata::registry::Subject;

/// Plans the settings and the missing versions. Returns the registry as it will be.
pub async fn plan(comparison: &Comparison<'_>, plan: &mut Plan) -> Result<Registry, Failure> {
    let subjects = &comparison.file.subjects;
    for (name, subject) in subjects {
        if subject.keeps_settings || !comparison.cluster.hides_settings(ResourceType::Subject, name) {
            continue;
        }
        if subject.settings.is_empty() {
            // Registering schemas needs no permission for settings.
            plan.warnings.push(format!("subject {name} keeps its settings, which you may not read"));
        } else {
            plan.cannot_compare("subject", name, &subject.location);
        }
    }
    let mut planner = Planner {
        cluster: comparison.cluster,
        schemas: comparison.client.schemas(),
        subjects,
        current: &comparison.cluster.registry,
        planned: comparison.cluster.registry.clone(),
        numbers: subjects.keys().map(|name| (name.clone(), Vec::new())).collect(),
        changed: BTreeSet::new(),
        plan,
    };
    // Subjects inherit from contexts, so those come first.
    for (name, context) in subjects.iter().filter(|(name, _)| Subject::parse(name).is_context()) {
        planner.configure(name, planner.wanted_settings(name), &context.location)?;
    }
    planner.place_versions().await?;
    for (name, subject) in subjects {
        planner.configure(name, planner.wanted_settings(name), &subject.location)?;
        planner.warn_of_later_version(name);
    }
    Ok(planner.planned)
}

struct Planner<'a> {
    cluster: &'a ClusterState,
    schemas: Schemas,
    subjects: &'a BTreeMap<String, DeclaredSubject>,
    current: &'a Registry,
    /// The registry after the changes so far.
    planned: Registry,
    /// For each subject of the file, the registry's numbers of the versions that are placed so far.
    numbers: BTreeMap<String, Vec<u32>>,
    /// The subjects and contexts that the plan changes.
    changed: BTreeSet<String>,
    plan: &'a mut Plan,
}

impl Planner<'_> {
    /// Returns the settings that a subject or a context of the file has after the run.
    fn wanted_settings(&self, name: &str) -> ScopeConfig {
        let declared = &self.subjects[name];
        if declared.keeps_settings || self.cluster.hides_settings(ResourceType::Subject, name) {
            return self.current.settings.get(name).cloned().unwrap_or_default();
        }
        declared.settings.clone()
    }

    /// Finds or plans each version, after the earlier ones of its subject and after those that it refers to.
    async fn place_versions(&mut self) -> Result<(), Failure> {
        let subjects = self.subjects;
        loop {
            let mut has_advanced = false;
            let mut obstacle = None;
            for (name, subject) in subjects {
                for version in &subject.versions[self.numbers[name].len()..] {
                    match self.resolved(name, version) {
                        Ok(content) => self.place(name, version, content).await?,
                        Err(failure) => {
                            obstacle = Some(failure);
                            break;
                        }
                    }
                    has_advanced = true;
                }
            }
            match obstacle {
                None => return Ok(()),
                Some(failure) if !has_advanced => return Err(failure),
                Some(_) => {}
            }
        }
    }

    /// Returns a schema with the registry's numbers in its references. Fails if one of them is not placed yet.
    fn resolved(&self, name: &str, version: &DeclaredVersion) -> Result<SchemaContent, Failure> {
        let mut content = version.content.clone();
        for reference in &mut content.references {
            let Some(number) = self.number_of(name, reference) else {
                return Err(version.location.mistake(format_args!(
                    "cannot resolve the reference to subject {}, version {}: it is missing, or references form a cycle",
                    reference.subject, reference.version
                )));
            };
            reference.version = Version::Number(number);
        }
        Ok(content)
    }

    /// Looks for the target of a reference in the file, and otherwise in the registry.
    fn number_of(&self, name: &str, reference: &SchemaReference) -> Option<u32> {
        let target = target(name, reference);
        let declared =
            self.subjects.get(&target).map(|subject| subject.versions.as_slice()).unwrap_or_default();
        let wanted = reference.version.number();
        if let Some(index) = declared.iter().rposition(|version| wanted.is_none() || version.label == wanted)
        {
            return self.numbers[&target].get(index).copied();
        }
        let mut numbers = self.planned.living(&target).into_iter().map(|version| version.number);
        numbers.rfind(|number| wanted.is_none_or(|wanted| wanted == *number))
    }

    async fn place(
        &mut self,
        name: &str,
        version: &DeclaredVersion,
        content: SchemaContent,
    ) -> Result<(), Failure> {
        let location = &version.location;
        let found = self.find(name, &content).await.map_err(|failure| location.locate(failure))?;
        let number = match found {
            Some(number) if self.changed.contains(name) && self.exists(name, number) => {
                let message = format!(
                    "subject {name} has this schema, but lacks an earlier one of the file, which would become its latest"
                );
                return Err(location
                    .locate(Failure::new(Exit::Refused, message))
                    .hint("remove that version from the file, or list it last"));
            }
            Some(number) => number,
            None => self.register(name, version, content).await?,
        };
        self.numbers.entry(name.to_owned()).or_default().push(number);
        Ok(())
    }

    fn exists(&self, name: &str, number: u32) -> bool {
        self.current.living(name).iter().any(|version| version.number == number)
    }

    fn references_exist(&self, name: &str, content: &SchemaContent) -> bool {
        content.references.iter().all(|reference| self.current.referenced(name, reference).is_some())
    }

    /// Returns the number of the version that has this schema. The cluster compares texts that are spelled differently.
    async fn find(&self, name: &str, content: &SchemaContent) -> Result<Option<u32>, Failure> {
        if let Some(equal) =
            self.planned.living(name).into_iter().rfind(|version| version.content == *content)
        {
            return Ok(Some(equal.number));
        }
        if self.current.living(name).is_empty() || !self.references_exist(name, content) {
            return Ok(None);
        }
        match self.schemas.get(SchemaQuery::content(name, content)).await {
            // The registry also searches other contexts.
            Ok(found) => Ok((found.schema.subject == name).then_some(found.schema.version)),
            Err(error)
                if matches!(
                    error.registry_code(),
                    Some(code::SCHEMA_NOT_FOUND | code::SUBJECT_NOT_FOUND)
                ) =>
            {
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn register(
        &mut self,
        name: &str,
        version: &DeclaredVersion,
        content: SchemaContent,
    ) -> Result<u32, Failure> {
        let location = &version.location;
        self.check_mode(name, &[Mode::ReadWrite], location)?;
        let mut settings = self.wanted_settings(name);
        // With an alias, another subject would get the version.
        settings.remove("alias");
        if version.is_unchecked {
            settings.insert("compatibilityLevel".to_owned(), Value::from("NONE"));
            settings.insert("validateNewSchemas".to_owned(), Value::Bool(false));
        }
        self.configure(name, settings, location)?;

        let problems = self.problems(name, &content).await.map_err(|failure| location.locate(failure))?;
        if !problems.is_empty() {
            let message =
                format!("the schema is not compatible with subject {name}:\n{}", problems.join("\n"));
            return Err(location.locate(Failure::new(Exit::Refused, message)));
        }
        let number = self.planned.add(name, content.clone());
        self.changed.insert(name.to_owned());
        let details = vec![format!("version {number}, {}", content.kind)];
        let change = Change::new(Action::Create, "schema", name, Operation::RegisterSchema(content));
        self.plan.changes.push(change.at(location).with_details(details));
        Ok(number)
    }

    /// Lets the cluster judge a new version, unless the verdict depends on changes that are only planned.
    async fn problems(&self, name: &str, content: &SchemaContent) -> Result<Vec<String>, Failure> {
        let is_changed = lineage(name).iter().any(|scope| self.changed.contains(scope));
        if !is_changed && self.references_exist(name, content) {
            match self.schemas.check(name, content, None, None).await {
                // The plan names the missing permission.
                Err(error) if error.is_access_denied() => {}
                checked => return Ok(checked?.problems),
            }
        }
        let problems = self.planned.problems(name, content, &self.planned.living(name));
        problems.map_err(|why| Failure::usage(format_args!("subject {name}: {why}")))
    }

    /// Gives a subject or a context exactly these settings.
    fn configure(&mut self, scope: &str, wanted: ScopeConfig, location: &Location) -> Result<(), Failure> {
        let current = self.planned.settings.get(scope).cloned().unwrap_or_default();
        if current.keys().chain(wanted.keys()).all(|key| scopes::is_same(current.get(key), wanted.get(key))) {
            return Ok(());
        }
        self.check_mode(scope, &[Mode::ReadWrite, Mode::Import], location)?;
        self.planned.settings.insert(scope.to_owned(), wanted.clone());
        self.changed.insert(scope.to_owned());
        self.plan.changes.push(configuration(scope, current, wanted).at(location));
        Ok(())
    }

    fn check_mode(&self, scope: &str, allowed: &[Mode], location: &Location) -> Result<(), Failure> {
        let mode = self.current.mode(scope);
        if allowed.contains(&mode) {
            return Ok(());
        }
        let failure =
            Failure::new(Exit::Refused, format_args!("the registry's mode {mode} forbids this change"));
        Err(location.locate(failure).hint("`strandline schema mode` shows and changes the mode"))
    }

    fn warn_of_later_version(&mut self, name: &str) {
        let latest = self.planned.living(name).last().map(|version| version.number);
        if let (Some(&declared), Some(latest)) = (self.numbers[name].last(), latest)
            && declared < latest
        {
            self.plan.warnings.push(format!("the file ends with version {declared} of subject {name}, but version {latest} stays the latest"));
        }
    }
}

fn configuration(scope: &str, current: ScopeConfig, wanted: ScopeConfig) -> Change {
    let details = settings::describe(&written_settings(&current), &written_settings(&wanted));
    let operation = Operation::ConfigureScope { scope: scope.to_owned(), current, wanted };
    let subject = Subject::parse(scope);
    let (kind, name) = if subject.is_context() { ("context", &*subject.context) } else { ("subject", scope) };
    Change::new(Action::Alter, kind, name, operation).with_details(details)
}

/// Plans the deletion of the subjects that the file lacks, each before those that it refers to. `planned` is the
/// result of [`plan`].
pub fn prune(comparison: &Comparison<'_>, mut planned: Registry, plan: &mut Plan) {
    let &Comparison { file, cluster, options, .. } = comparison;
    let registry = &cluster.registry;
    let mut surplus: BTreeSet<&String> = registry.versions.keys().chain(registry.settings.keys()).collect();
    surplus.retain(|name| {
        options.pruned.cover(name) && !file.subjects.contains_key(*name) && !Subject::parse(name).is_context()
    });
    if !options.is_confirmed {
        spare_subjects_of_topics(comparison, &mut surplus, plan);
    }
    loop {
        let referenced = planned.referenced_subjects();
        let is_free = |name: &&String| !referenced.contains(*name) && registry.mode(name) == Mode::ReadWrite;
        let free: Vec<&String> = surplus.iter().copied().filter(is_free).collect();
        if free.is_empty() {
            break;
        }
        for name in free {
            surplus.remove(name);
            planned.versions.remove(name);
            // The settings go first: with an alias, the deletion would hit another subject.
            if let Some(current) = registry.settings.get(name).filter(|settings| !settings.is_empty()) {
                plan.changes.push(configuration(name, current.clone(), ScopeConfig::new()));
            }
            if !registry.living(name).is_empty() {
                let details =
                    vec!["Marks its versions as deleted. Records that use them stay readable.".to_owned()];
                plan.changes.push(
                    Change::new(Action::Delete, "subject", name, Operation::DeleteSubject)
                        .with_details(details),
                );
            }
        }
    }
    for name in surplus {
        let reason = match registry.mode(name) {
            Mode::ReadWrite => "another subject refers to it".to_owned(),
            mode => format!("its mode is {mode}"),
        };
        plan.warnings.push(format!("subject {name} is not pruned, because {reason}"));
    }
}

/// Keeps the subjects that serializers register and look up for the topics that exist after the run.
fn spare_subjects_of_topics(comparison: &Comparison<'_>, surplus: &mut BTreeSet<&String>, plan: &mut Plan) {
    let mut topics: BTreeSet<String> = comparison.cluster.topics.keys().cloned().collect();
    for change in plan.changes.iter().filter(|change| change.kind == "topic") {
        if change.action == Action::Delete {
            topics.remove(&change.name);
        } else {
            topics.insert(change.name.clone());
        }
    }
    for name in surplus.clone() {
        let topic = name.strip_suffix("-value").or(name.strip_suffix("-key"));
        if let Some(topic) = topic.filter(|topic| topics.contains(*topic))
            && !comparison.cluster.registry.living(name).is_empty()
        {
            plan.spare("subject", name, format_args!("it belongs to topic {topic}"));
            surplus.remove(name);
        }
    }
}
