//! Deletion of versions and contexts, and the settings and modes of scopes.

use super::candidate::{self, version_number};
use super::error::{Code, RegistryError, excerpt};
use super::permissions::named;
use super::settings::{self, EffectiveSettings};
use super::{Call, rehearse, unexpected};
use std::sync::Arc;
use strandline_metadata::registry::{
    Mode, Refusal, Registry, Scope, ScopeChange, Settings, Subject, Versions,
};
use strandline_metadata::version::VALIDATE_NEW_SCHEMAS_SINCE;
use strandline_metadata::{AclOperation, Command, Response};

/// A change of a scope, as a client asks for it.
#[derive(Debug)]
pub enum ScopeEdit {
    /// Sets settings by their names, and keeps the others. `None` removes a setting.
    Settings(Vec<(&'static str, Option<String>)>),
    RemoveSettings,
    Mode {
        name: String,
        force: bool,
    },
    RemoveMode,
    DeleteContext,
}

/// The settings and the mode of a subject or context.
#[derive(Debug)]
pub struct ScopeView {
    pub name: Subject,
    pub own: Scope,
    pub settings_in_force: Settings,
    pub mode_in_force: Mode,
}

impl ScopeView {
    pub(super) fn of(registry: &Registry, name: Subject) -> Self {
        ScopeView {
            own: registry.scope(&name).cloned().unwrap_or_default(),
            settings_in_force: EffectiveSettings::of(registry, &name).0,
            mode_in_force: registry.mode(&name),
            name,
        }
    }
}

impl Call<'_> {
    /// Deletes one version of a subject (-1: the latest) or all (0), and returns their numbers. The name of a context
    /// deletes that context. An alias is refused: the caller may mean its target, its own versions or the alias.
    pub async fn delete(&self, name: &str, version: i32, permanent: bool) -> Result<Vec<u32>, RegistryError> {
        if !name.is_empty() && Subject::parse(name).is_context() && version == 0 {
            return self.alter_scope(name, ScopeEdit::DeleteContext).await.map(|_| Vec::new());
        }
        let mut attempts = self.attempts();
        loop {
            let image = self.current().await?;
            let subject = named(Subject::parse(name))?;
            let which = if version == 0 { "all versions".to_owned() } else { format!("version {version}") };
            self.may(
                AclOperation::Delete,
                &subject,
                &format!("{which}{}", if permanent { ", permanently" } else { "" }),
            )?;
            if let Some(target) = settings::alias_target(&image.registry, &subject) {
                return Err(Code::NotPermitted.because(format!(
                    "subject '{subject}' is an alias of '{target}', so nothing was deleted; name '{target}' to delete \
                     its versions, or remove the alias from the settings of '{subject}'"
                )));
            }
            let versions = match version {
                0 => Versions::All,
                version => Versions::One(match version_number(version)? {
                    Some(number) => number,
                    None => latest_to_delete(&image.registry, &subject, permanent)?,
                }),
            };
            let command =
                Command::DeleteSchemas { subject: subject.clone(), versions, permanent, seen: image.index };
            rehearse(&image, &command)?;
            match attempts.propose(&subject, command).await? {
                Some(Response::SchemasDeleted(numbers)) => {
                    // Reads by id do not catch up, and this node should not show what it has just removed.
                    if permanent && let Err(error) = self.current().await {
                        tracing::debug!(%error, "this node may still show the schemas that it has deleted");
                    }
                    return Ok(numbers);
                }
                Some(other) => return Err(unexpected(&other)),
                None => {}
            }
        }
    }

    /// Returns the settings and the mode of a subject or context.
    pub async fn scope(&self, name: &str) -> Result<ScopeView, RegistryError> {
        let scope = scope_named(name)?;
        let image = self.current().await?;
        self.may_read_scope(&scope)?;
        Ok(ScopeView::of(&image.registry, scope))
    }

    /// Changes a scope. Returns it as it was before a removal, and as it is after any other change.
    pub async fn alter_scope(&self, name: &str, edit: ScopeEdit) -> Result<ScopeView, RegistryError> {
        let scope = scope_named(name)?;
        let mut attempts = self.attempts();
        loop {
            let image = self.current().await?;
            match &edit {
                ScopeEdit::Mode { name: mode, .. } if mode.eq_ignore_ascii_case(Mode::Import.name()) => {
                    self.may_alter_cluster(&format!("'{scope}': {}", edit.describe()))?;
                }
                _ => self.may_alter_scope(&scope, &edit.describe())?,
            }
            let before = ScopeView::of(&image.registry, scope.clone());
            let change = edit.change(&before)?;
            let max_bytes = self.registry.config.registry_max_bytes;
            let command =
                Command::AlterRegistryScope { scope: scope.clone(), change, seen: image.index, max_bytes };
            let rehearsed = rehearse(&image, &command)?;
            if let Some(target) = settings::alias_target(&rehearsed.registry, &scope)
                && settings::alias_target(&image.registry, &scope).as_ref() != Some(&target)
            {
                // An alias leads other users' registrations into its target, and a topic that checks ids reveals
                // which ones the target has.
                self.may_read(&image.registry, &target, None)?;
                self.may_alter_scope(&target, &format!("target of the alias '{scope}'"))?;
            }
            let after = ScopeView::of(&rehearsed.registry, scope.clone());
            // Nodes of earlier releases would neither apply this setting nor show it to a backup.
            if image.metadata_version < VALIDATE_NEW_SCHEMAS_SINCE
                && after.own.settings.contains_key(settings::key::VALIDATE_NEW_SCHEMAS)
            {
                return Err(Code::NotPermitted.because(format!(
                    "validateNewSchemas needs metadata version {}: run `strandline cluster upgrade` when all nodes \
                     run this release",
                    VALIDATE_NEW_SCHEMAS_SINCE
                )));
            }
            let is_needed = after.own != before.own || matches!(edit, ScopeEdit::DeleteContext);
            if !is_needed || attempts.propose(&scope, command).await?.is_some() {
                let removes = matches!(edit, ScopeEdit::RemoveSettings | ScopeEdit::RemoveMode);
                return Ok(if removes { before } else { after });
            }
        }
    }
}

fn scope_named(name: &str) -> Result<Subject, Refusal> {
    let scope = Subject::parse(name);
    scope.check_scope().map_err(Refusal::InvalidSubject)?;
    Ok(scope)
}

/// The version that "latest" means: the last living one, or the last of all in a permanent deletion.
fn latest_to_delete(registry: &Registry, subject: &Subject, permanent: bool) -> Result<u32, Refusal> {
    let living = candidate::latest(registry, subject).filter(|_| !permanent);
    let any = || candidate::versions(registry, subject, true).first().copied();
    living.or_else(any).ok_or_else(|| Refusal::UnknownSubject(subject.clone()))
}

impl ScopeEdit {
    /// The change for the audit log.
    fn describe(&self) -> String {
        match self {
            ScopeEdit::Settings(values) => {
                let describe = |(name, value): &(&str, Option<String>)| match value {
                    Some(value) => format!("set {name}={}", excerpt(value)),
                    None => format!("unset {name}"),
                };
                values.iter().map(describe).collect::<Vec<_>>().join(", ")
            }
            ScopeEdit::RemoveSettings => "removed the settings".to_owned(),
            ScopeEdit::Mode { name, .. } => format!("set the mode {}", excerpt(name)),
            ScopeEdit::RemoveMode => "removed the mode".to_owned(),
            ScopeEdit::DeleteContext => "deleted".to_owned(),
        }
    }

    fn change(&self, before: &ScopeView) -> Result<ScopeChange, RegistryError> {
        let ScopeView { name: scope, own, .. } = before;
        let missing = |what: &str| {
            Code::UnknownSubject.because(format!("subject '{scope}' does not set its own {what}"))
        };
        match self {
            ScopeEdit::Settings(values) => {
                let mut all = own.settings.clone();
                for (name, value) in values {
                    match value {
                        None => all.remove(*name),
                        Some(value) => all.insert(Arc::from(*name), settings::checked(scope, name, value)?),
                    };
                }
                Ok(ScopeChange::Settings(all))
            }
            ScopeEdit::RemoveSettings if own.settings.is_empty() && !scope.is_context() => {
                Err(missing("settings"))
            }
            ScopeEdit::RemoveSettings => Ok(ScopeChange::Settings(Settings::new())),
            ScopeEdit::Mode { name, force } => {
                match Mode::ALL.into_iter().find(|m| m.name().eq_ignore_ascii_case(name)) {
                    Some(mode) => Ok(ScopeChange::Mode { mode: Some(mode), force: *force }),
                    None => Err(Code::InvalidMode.because(format!(
                        "invalid mode '{}'; use one of {}",
                        excerpt(name),
                        Mode::ALL.map(Mode::name).join(", ")
                    ))),
                }
            }
            ScopeEdit::RemoveMode if own.mode.is_none() && !scope.is_context() => Err(missing("mode")),
            ScopeEdit::RemoveMode => Ok(ScopeChange::Mode { mode: None, force: false }),
            ScopeEdit::DeleteContext => Ok(ScopeChange::DeleteContext),
        }
    }
}
