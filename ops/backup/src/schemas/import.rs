//! Adds what the cluster lacks of a [`Snapshot`], and reports what differs.
//!
//! ```text
//!   mode IMPORT ─▶ versions, references first ─▶ largest ids ─▶ deletions, referrers first ─▶ settings ─▶ modes
//! ```
//!
//! Each step compares first, so an interrupted import is completed by the next. The mode IMPORT marks a scope whose
//! import is not complete.

use super::cluster::{self, PLACEHOLDER};
use super::scopes;
use super::snapshot::{Entry, OwnScope, Snapshot, split};
use crate::failure::{Cause, Failure};
use futures::future::LocalBoxFuture;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::schemas::{
    GLOBAL_SCOPE, Mode, RegisterOptions, SchemaContent, SchemaQuery, SchemaType, Schemas, ScopeSettings,
    Version, code,
};
use strandline_client::{Error, ErrorCode};

/// The result of an import.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// Versions that were added.
    pub versions: usize,
    /// Versions that were marked as deleted.
    pub deletions: usize,
    /// Settings that were changed.
    pub settings: usize,
    /// Versions that the cluster had.
    pub unchanged: usize,
    /// A sentence for each mode that has changed for good.
    pub modes: Vec<String>,
    /// A sentence for each thing that is not as in the source.
    pub differences: Vec<String>,
    /// A sentence for each added version that only clients can use, because the cluster cannot parse it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unparsed: Vec<String>,
    /// Those of the differences that are versions which the cluster lacks, or changes that it has refused. In the
    /// others, the cluster has kept its own setting, mode, guid or deletion.
    #[serde(skip)]
    pub refused: usize,
}

impl Report {
    /// Returns whether a change succeeded. A refusal is a difference; any other error ends the import.
    fn attempt<T>(
        &mut self,
        what: impl std::fmt::Display,
        result: Result<T, Error>,
    ) -> Result<bool, Failure> {
        match result {
            Ok(_) => Ok(true),
            Err(error) if is_refusal(&error) => {
                self.differences.push(format!("{what}: {error}"));
                self.refused += 1;
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Whether the registry refuses this one change, and may accept others.
fn is_refusal(error: &Error) -> bool {
    error.registry_code().is_some_and(|code| (code::SUBJECT_NOT_FOUND..code::STORE_FAILED).contains(&code))
        || error.code() == Some(ErrorCode::InvalidRequest)
}

/// Imports one snapshot, or successive ones of the same source.
pub struct Importer {
    schemas: Schemas,
    /// The scopes that this import has set to IMPORT, with their own modes before.
    opened: BTreeMap<String, Option<Mode>>,
    /// The context whose mode ends `--follow`.
    followed: Option<String>,
    /// The source's scopes in the previous round. A setting that is still as it was then follows the source.
    previous: BTreeMap<String, OwnScope>,
    /// For a context and an id, a spelling in the source that is known to be the schema here.
    verified: BTreeMap<(String, u32), Entry>,
}

impl Importer {
    pub fn new(schemas: Schemas) -> Self {
        Importer {
            schemas,
            opened: BTreeMap::new(),
            followed: None,
            previous: BTreeMap::new(),
            verified: BTreeMap::new(),
        }
    }

    /// Fails if an id of the source belongs to another schema here: the source's records would be misread. Changes
    /// nothing.
    #[inline(never)]
    pub fn check_ids<'a>(&'a mut self, source: &'a Snapshot) -> LocalBoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let local = cluster::read(&self.schemas).await?;
            let by_id = by_id(&local);
            let in_source = by_key(source);
            let in_cluster = by_key(&local);
            let mut compared = BTreeSet::new();
            for entry in &source.versions {
                let Some(&other) = by_id.get(&(entry.context(), entry.id)) else { continue };
                // Equal references may name other schemas here than in the source.
                let mut pairs = vec![(entry, other)];
                while let Some((theirs, ours)) = pairs.pop() {
                    if !compared.insert((theirs.key(), ours.key())) {
                        continue;
                    }
                    if !self.is_same(theirs, ours).await? {
                        let message = format!("{}: {}; nothing was imported", name(entry), clash(other));
                        return Err(Failure::new(Cause::Refused, message).hint(
                            "import into a separate context: `strandline schema import --context .NAME`",
                        ));
                    }
                    let key = |(subject, version): (String, i32)| (subject, version.cast_unsigned());
                    let targets = theirs.targets().map(key).zip(ours.targets().map(key));
                    pairs.extend(
                        targets.filter_map(|(a, b)| Some((*in_source.get(&a)?, *in_cluster.get(&b)?))),
                    );
                }
            }
            Ok(())
        })
    }

    /// Imports everything. The followed context keeps the mode that the user has set.
    pub async fn import(&mut self, source: &Snapshot) -> Result<Report, Failure> {
        let mut report = self.copy(source).await?;
        self.copy_modes(source, &mut report).await?;
        Ok(report)
    }

    /// Sets a context to IMPORT, where it stays until the user ends that.
    pub async fn begin_following(&mut self, context: &str) -> Result<(), Failure> {
        let mode = self.schemas.scope(context).await?.mode_in_force;
        if matches!(mode, Mode::ReadOnly | Mode::ReadOnlyOverride) {
            let message = format!("{} is in the mode {mode}", describe(context));
            return Err(Failure::new(Cause::Refused, message)
                .hint("set the mode import with `strandline schema mode`"));
        }
        self.schemas.set_mode(context, Mode::Import, true).await?;
        self.followed = Some(context.to_owned());
        Ok(())
    }

    /// Whether the followed context is still in the mode IMPORT.
    pub async fn is_followed(&self) -> Result<bool, Error> {
        let context = self.followed.as_deref().unwrap_or_default();
        Ok(self.schemas.scope(context).await?.mode_in_force == Mode::Import)
    }

    /// Imports everything but the modes, which could forbid later rounds.
    #[inline(never)]
    pub fn copy<'a>(&'a mut self, source: &'a Snapshot) -> LocalBoxFuture<'a, Result<Report, Failure>> {
        Box::pin(async move {
            let local = cluster::read(&self.schemas).await?;
            let mut report = Report::default();
            let to_delete = self.copy_versions(source, &local, &mut report).await?;
            self.reserve_ids(source, &local, &mut report).await?;
            for entry in to_delete.into_iter().rev() {
                let deleted =
                    self.schemas.delete(&entry.subject, Some(Version::Number(entry.version)), false).await;
                report.deletions +=
                    usize::from(report.attempt(format_args!("the deletion of {}", name(entry)), deleted)?);
            }
            self.copy_settings(source, &local, &mut report).await?;
            self.previous = source.scopes.clone();
            Ok(report)
        })
    }

    /// Returns the versions that are still to be marked as deleted.
    async fn copy_versions<'a>(
        &mut self,
        source: &'a Snapshot,
        local: &Snapshot,
        report: &mut Report,
    ) -> Result<Vec<&'a Entry>, Failure> {
        let by_key = by_key(local);
        let mut different = BTreeSet::new();
        let mut to_delete = Vec::new();
        for entry in source.in_order() {
            let present = by_key.get(&entry.key());
            let is_lost = |(subject, version): &(String, i32)| {
                different.contains(&(subject.clone(), version.cast_unsigned()))
            };
            let has_alias =
                local.scopes.get(&entry.subject).is_some_and(|own| own.settings.contains_key("alias"));
            let difference = match (present, entry.targets().find(is_lost)) {
                (Some(other), _) if other.id != entry.id => Some(format!("it has the id {} here", other.id)),
                (Some(other), _) => (!self.is_same(entry, other).await?).then(|| clash(other)),
                // It would refer to another schema than in the source.
                (None, Some((subject, version))) => {
                    Some(format!("it refers to version {version} of {subject}, which differs"))
                }
                (None, None) if has_alias => Some("the subject is an alias here".to_owned()),
                (None, None) => match self.register(entry, local).await {
                    Ok(()) => None,
                    Err(error) if is_refusal(&error) => Some(error.to_string()),
                    Err(error) => return Err(error.into()),
                },
            };
            if let Some(difference) = difference {
                report.differences.push(format!("{}: {difference}", name(entry)));
                report.refused += 1;
                different.insert(entry.key());
                continue;
            }
            match present {
                None => {
                    report.versions += 1;
                    report.unparsed.extend(self.parse_error(entry).await);
                }
                Some(other) if other.deleted && !entry.deleted => {
                    report.differences.push(format!("{}: it is deleted here", name(entry)));
                }
                Some(Entry { guid: Some(guid), .. })
                    if entry.guid.as_ref().is_some_and(|own| !own.eq_ignore_ascii_case(guid)) =>
                {
                    report.differences.push(format!("{}: it has the guid {guid} here", name(entry)));
                }
                Some(_) => report.unchanged += 1,
            }
            if entry.deleted && present.is_none_or(|other| !other.deleted) {
                match has_alias {
                    true => report
                        .differences
                        .push(format!("the deletion of {}: the subject is an alias here", name(entry))),
                    false => to_delete.push(entry),
                }
            }
        }
        Ok(to_delete)
    }

    async fn register(&mut self, entry: &Entry, local: &Snapshot) -> Result<(), Error> {
        self.open(entry.context()).await?;
        if local.scopes.get(&entry.subject).is_some_and(|own| own.mode.is_some()) && self.followed.is_none() {
            self.open(&entry.subject).await?;
        }
        let mut options = RegisterOptions::default();
        (options.id, options.version) = (Some(entry.id), Some(entry.version));
        options.guid = entry.guid.as_deref().and_then(|guid| guid.parse().ok());
        self.schemas.register_with(&entry.subject, &entry.content()?, &options).await.map(drop)
    }

    /// Returns why the cluster cannot parse an imported version. It parses a schema for any named format.
    async fn parse_error(&self, entry: &Entry) -> Option<String> {
        let error =
            self.schemas.get(SchemaQuery::id_in(&entry.subject, entry.id).format("canonical")).await.err()?;
        (error.registry_code() == Some(code::INVALID_SCHEMA)).then(|| format!("{}: {error}", name(entry)))
    }

    /// Sets a scope to IMPORT if it is READWRITE. A read-only scope stays so, and refuses what is missing.
    async fn open(&mut self, name: &str) -> Result<(), Error> {
        if self.opened.contains_key(name) || self.followed.as_deref() == Some(name) {
            return Ok(());
        }
        let scope = self.schemas.scope(name).await?;
        if scope.mode_in_force == Mode::ReadWrite {
            self.schemas.set_mode(name, Mode::Import, true).await?;
        }
        self.opened.insert(name.to_owned(), scope.mode);
        Ok(())
    }

    /// Whether a version of the source has the same schema as one here. The node compares texts that are spelled
    /// differently. Its lookup alone is too lenient: it fills in metadata and rules, and writes references out.
    async fn is_same(&mut self, entry: &Entry, other: &Entry) -> Result<bool, Failure> {
        let key = (other.context().to_owned(), other.id);
        if entry.is_spelled_like(other)
            || self.verified.get(&key).is_some_and(|known| known.is_spelled_like(entry))
        {
            return Ok(true);
        }
        if !entry.is_alike_but_for_text(other) {
            return Ok(false);
        }
        let found = async {
            self.schemas.get(SchemaQuery::content(&other.subject, &entry.content()?).deleted(true)).await
        };
        let is_same = match found.await {
            // Old registries have given one schema several ids.
            Ok(found) => found.schema.content.text == other.schema,
            Err(error) if is_refusal(&error) => false,
            Err(error) => return Err(error.into()),
        };
        if is_same {
            self.verified.insert(key, entry.clone());
        }
        Ok(is_same)
    }

    /// Makes sure that no id of the source is given to another schema, even if its own is gone or was refused. The
    /// registry counts on from the largest id that it has ever had, so a placeholder takes that id for a moment.
    async fn reserve_ids(
        &mut self,
        source: &Snapshot,
        local: &Snapshot,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let now = if report.versions > 0 { &cluster::read(&self.schemas).await? } else { local };
        for (context, &id) in &source.max_ids {
            let subject = format!("{context}{PLACEHOLDER}");
            let is_left_over = now.versions.iter().any(|entry| entry.subject == subject);
            let is_needed = id > now.max_ids.get(context).copied().unwrap_or(0);
            if !is_needed && !is_left_over {
                continue;
            }
            let reserved = async {
                self.open(context).await?;
                if is_needed {
                    let mut options = RegisterOptions::default();
                    options.id = Some(id);
                    let content =
                        SchemaContent::new(SchemaType::Json, format!(r#"{{"title":"{PLACEHOLDER} {id}"}}"#));
                    self.schemas.register_with(&subject, &content, &options).await?;
                }
                match self.schemas.delete(&subject, None, false).await {
                    Err(error) if error.registry_code() != Some(code::SUBJECT_DELETED) => Err(error),
                    _ => self.schemas.delete(&subject, None, true).await,
                }
            };
            report.attempt(format_args!("the largest id of {}, {id}", describe(context)), reserved.await)?;
        }
        Ok(())
    }

    async fn copy_settings(
        &self,
        source: &Snapshot,
        local: &Snapshot,
        report: &mut Report,
    ) -> Result<(), Failure> {
        for scope in source.scopes.keys().chain(self.previous.keys()).collect::<BTreeSet<_>>() {
            let [wanted, before, present] = [&source.scopes, &self.previous, &local.scopes]
                .map(|scopes| scopes.get(scope).map(|own| &own.settings));
            for key in
                wanted.into_iter().chain(before).flat_map(|settings| settings.keys()).collect::<BTreeSet<_>>()
            {
                let [wanted, before, present] = [wanted, before, present].map(|settings| settings?.get(key));
                if scopes::is_same(wanted, present) {
                    continue;
                }
                let what = format!("{key} of {}", describe(scope));
                if let Some(present) = present.filter(|_| !scopes::is_same(present, before)) {
                    let wanted = wanted.map_or("not set".to_owned(), ToString::to_string);
                    report.differences.push(format!("{what} is {wanted} in the source and {present} here"));
                    continue;
                }
                let changed = match wanted.map(|value| scopes::with_one(key, value)) {
                    Some(Ok(settings)) => self.schemas.set_settings(scope, &settings, &[]).await,
                    None => {
                        self.schemas
                            .set_settings(scope, &ScopeSettings::default(), scopes::field(key).as_slice())
                            .await
                    }
                    Some(Err(cause)) => {
                        report.differences.push(format!("{what}: {cause}"));
                        continue;
                    }
                };
                report.settings += usize::from(report.attempt(what, changed)?);
            }
        }
        Ok(())
    }

    /// Gives each scope the source's mode unless it already has one, and ends the mode IMPORT.
    async fn copy_modes(&self, source: &Snapshot, report: &mut Report) -> Result<(), Failure> {
        let local: BTreeMap<_, _> =
            self.schemas.scopes(":*:").await?.into_iter().map(|scope| (scope.name, scope.mode)).collect();
        let used = source.versions.iter().flat_map(|entry| [entry.subject.as_str(), entry.context()]);
        let named = source.scopes.keys().chain(source.max_ids.keys()).chain(self.opened.keys());
        for scope in used.chain(named.map(String::as_str)).collect::<BTreeSet<_>>() {
            // The user has just chosen the mode for these.
            if self.followed.as_deref().is_some_and(|followed| scope == followed || scope == GLOBAL_SCOPE) {
                continue;
            }
            let what = format!("the mode of {}", describe(scope));
            let wanted = source
                .scopes
                .get(scope)
                .and_then(|own| own.mode.as_deref())
                .map(str::parse::<Mode>)
                .transpose();
            let wanted = wanted.unwrap_or_else(|error| {
                report.differences.push(format!("{what}: {error}"));
                None
            });
            let present = local.get(scope).copied().flatten();
            let before = self.opened.get(scope).copied().unwrap_or(present);
            let mode = match (before.filter(|mode| *mode != Mode::Import), wanted) {
                (Some(own), Some(wanted)) if own != wanted => {
                    report.differences.push(format!("{what} is {wanted} in the source and {own} here"));
                    Some(own)
                }
                (own, wanted) => own.or(wanted),
            };
            let changed = match mode {
                _ if mode == present => None,
                Some(mode) => Some(self.schemas.set_mode(scope, mode, true).await),
                None => Some(self.schemas.remove_mode(scope).await),
            };
            if changed.map_or(Ok(true), |changed| report.attempt(&what, changed))? && mode != before {
                report.modes.push(format!("{what} is now {}", mode.map_or("inherited", Mode::as_str)));
            }
        }
        Ok(())
    }
}

fn by_key(snapshot: &Snapshot) -> BTreeMap<(String, u32), &Entry> {
    snapshot.versions.iter().map(|entry| (entry.key(), entry)).collect()
}

fn by_id(snapshot: &Snapshot) -> BTreeMap<(&str, u32), &Entry> {
    let own = snapshot.versions.iter().filter(|entry| split(&entry.subject).1 != PLACEHOLDER);
    own.map(|entry| ((entry.context(), entry.id), entry)).collect()
}

fn name(entry: &Entry) -> String {
    format!("version {} of {}", entry.version, entry.subject)
}

fn clash(other: &Entry) -> String {
    format!("its id {} belongs to another schema here, that of {}", other.id, name(other))
}

fn describe(scope: &str) -> String {
    match split(scope) {
        _ if scope == GLOBAL_SCOPE => "the registry".to_owned(),
        ("", "") => "the default context".to_owned(),
        (context, "") => format!("context {}", context.trim_matches(':')),
        _ => format!("subject {scope}"),
    }
}
