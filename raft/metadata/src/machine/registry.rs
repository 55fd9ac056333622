//! RegisterSchema, DeleteSchemas, AlterRegistryScope.
//!
//! Each command carries `seen`, the index of the image by which its proposer judged. It is `Outdated` if its subject
//! or the settings in force have changed since. Its own effect is such a change, so a second copy does nothing.

use super::store::CommandResult;
use crate::command::{Rejection, Response};
use crate::image::{Delta, Image};
use crate::registry::{
    ContextState, GLOBAL_CONTEXT, MAX_NUMBER, Mode, NewVersion, Refusal, Registry, RegistryDelta, SchemaKey,
    Scope, ScopeChange, Subject, SubjectState, Version, Versions,
};
use std::sync::Arc;

impl From<Refusal> for Rejection {
    fn from(refusal: Refusal) -> Self {
        Rejection::Registry(refusal)
    }
}

/// A copy of the registry on which a command works, so that a refusal leaves the image as it is.
pub(super) struct Draft {
    pub registry: Registry,
    pub changed: RegistryDelta,
    index: u64,
}

/// Adds a version to a subject, with the id of an equal schema or the next one.
pub(super) fn register(
    image: &mut Image,
    subject: &Subject,
    new: &NewVersion,
    seen: u64,
    max_bytes: u64,
    delta: &mut Delta,
) -> CommandResult {
    subject.check().map_err(Refusal::InvalidSubject)?;
    let registry = &image.registry;
    check_unchanged(registry.changed_at(subject), seen)?;
    check_mode(registry, subject, new.id.is_some())?;
    for reference in &new.schema.references {
        let target = reference.target(&subject.context);
        let Some(state) = registry.subjects().get(&target) else {
            return Err(Refusal::MissingReference(target, reference.version).into());
        };
        // The version may have been removed, and its number given to another schema.
        check_unchanged(state.changed_at, seen)?;
        // An import also brings deleted versions, which may refer to each other.
        if state.versions.get(&reference.version).is_none_or(|version| version.deleted && new.id.is_none()) {
            return Err(Refusal::MissingReference(target, reference.version).into());
        }
    }
    let mut draft = Draft::of(image);
    let mut state = draft.subject(subject);
    let id = choose_id(registry, subject, new)?;
    let number = choose_version(&state, subject, new, id)?;
    let key = SchemaKey::new(subject.context.clone(), id);
    if !registry.schemas().contains_key(&key) {
        draft.changed.schemas.insert(key.clone());
        draft.registry.put_schema(key, Some(new.schema.clone()));
    }
    draft.alter_context(&subject.context, |context| {
        context.max_id = context.max_id.max(id);
        context.listed = true;
    });
    let registered_at_ms = state.versions.get(&number).map_or(new.now_ms, |version| version.registered_at_ms);
    state.versions.insert_mut(number, Version { id, deleted: false, registered_at_ms });
    draft.put_subject(subject, state);
    draft.finish(image, max_bytes, delta)?;
    Ok(Response::SchemaRegistered { id, version: number })
}

fn choose_id(registry: &Registry, subject: &Subject, new: &NewVersion) -> Result<u32, Refusal> {
    let context = &subject.context;
    let Some(id) = new.id else {
        let next = registry.contexts().get(context).map_or(0, |context| context.max_id) + 1;
        let id = registry.ids_of_digest(context, new.schema.digest).last().unwrap_or(next);
        let exhausted =
            || Refusal::NotPermitted(format!("context '{context}' has no ids left; use another context"));
        return (id <= MAX_NUMBER).then_some(id).ok_or_else(exhausted);
    };
    if !(1..=MAX_NUMBER).contains(&id) {
        return Err(Refusal::InvalidSchema(format!("an id is 1 to {MAX_NUMBER}, not {id}")));
    }
    match registry.schema(context, id) {
        Some(other) if other.digest != new.schema.digest => Err(Refusal::NotPermitted(format!(
            "id {id} of context '{context}' belongs to another schema; import into another context"
        ))),
        _ => Ok(id),
    }
}

fn choose_version(
    state: &SubjectState,
    subject: &Subject,
    new: &NewVersion,
    id: u32,
) -> Result<u32, Refusal> {
    let next = state.next_version();
    let number = new.version.unwrap_or(next);
    if !(1..=MAX_NUMBER).contains(&number) {
        return Err(Refusal::InvalidVersion(format!("a version is 1 to {MAX_NUMBER}, not {number}")));
    }
    if new.id.is_none() && number != next {
        return Err(Refusal::InvalidSchema(format!(
            "the next version of subject '{subject}' is {next}, not {number}"
        )));
    }
    match state.versions.get(&number) {
        Some(other) if other.id != id => Err(Refusal::NotPermitted(format!(
            "version {number} of subject '{subject}' has id {}, not {id}; delete it permanently first, or import into \
             another context",
            other.id
        ))),
        _ => Ok(number),
    }
}

/// Checks that the mode allows a registration with a given id (`imports`) or without one.
fn check_mode(registry: &Registry, subject: &Subject, imports: bool) -> Result<(), Refusal> {
    check_writable(registry, subject)?;
    let mode = registry.mode(subject);
    let why = match (imports, mode.imports()) {
        (true, false) => "an id can only be given in the mode IMPORT",
        (false, true) => "give an id, or set the mode READWRITE",
        _ => return Ok(()),
    };
    Err(Refusal::NotPermitted(format!("{} is in the mode {}; {why}", describe(subject), mode.name())))
}

fn check_writable(registry: &Registry, scope: &Subject) -> Result<(), Refusal> {
    match registry.mode(scope).is_read_only() {
        true => Err(Refusal::NotPermitted(format!(
            "{} is in read-only mode; set the mode READWRITE to change it",
            describe(scope)
        ))),
        false => Ok(()),
    }
}

fn describe(scope: &Subject) -> String {
    if scope.is_context() { format!("context '{}'", scope.context) } else { format!("subject '{scope}'") }
}

fn check_unchanged(changed: u64, seen: u64) -> Result<(), Rejection> {
    if changed > seen { Err(Rejection::Outdated { seen, changed }) } else { Ok(()) }
}

/// Marks versions as deleted, or removes marked ones with the schemas that no other version has.
pub(super) fn delete(
    image: &mut Image,
    subject: &Subject,
    versions: Versions,
    permanent: bool,
    seen: u64,
    delta: &mut Delta,
) -> CommandResult {
    let registry = &image.registry;
    check_unchanged(registry.changed_at(subject), seen)?;
    let mut draft = Draft::of(image);
    let mut state = draft.subject(subject);
    let chosen = choose_deleted(&state, subject, versions, permanent)?;
    check_writable(registry, subject)?;
    for (number, version) in &chosen {
        match permanent {
            true => drop(state.versions.remove_mut(number)),
            false => state.versions.insert_mut(*number, Version { deleted: true, ..*version }),
        }
    }
    if state.versions.is_empty() {
        state.scope = Scope::default();
    }
    draft.put_subject(subject, state);
    // Judged after the change, so that versions that go together may refer to each other.
    for (number, version) in &chosen {
        let is_needed =
            |key: &SchemaKey| draft.registry.holders(key).any(|(.., holder)| permanent || !holder.deleted);
        if registry.referrers(subject, *number).any(is_needed) {
            return Err(Refusal::Referenced(subject.clone(), *number).into());
        }
        let key = SchemaKey::new(subject.context.clone(), version.id);
        if draft.registry.holders(&key).next().is_none() {
            draft.changed.schemas.insert(key.clone());
            draft.registry.put_schema(key, None);
        }
    }
    draft.finish(image, u64::MAX, delta)?;
    Ok(Response::SchemasDeleted(chosen.into_iter().map(|(number, _)| number).collect()))
}

fn choose_deleted(
    state: &SubjectState,
    subject: &Subject,
    versions: Versions,
    permanent: bool,
) -> Result<Vec<(u32, Version)>, Refusal> {
    let subject = subject.clone();
    if state.versions.is_empty() {
        return Err(Refusal::UnknownSubject(subject));
    }
    match versions {
        Versions::One(number) => match (state.versions.get(&number), permanent) {
            (None, _) => Err(Refusal::UnknownVersion(subject, number)),
            (Some(version), false) if version.deleted => Err(Refusal::VersionDeleted(subject, number)),
            (Some(version), true) if !version.deleted => Err(Refusal::VersionNotDeleted(subject, number)),
            (Some(version), _) => Ok(vec![(number, *version)]),
        },
        Versions::All => match (state.living().next(), permanent) {
            (None, false) => Err(Refusal::SubjectDeleted(subject)),
            (Some(_), true) => Err(Refusal::SubjectNotDeleted(subject)),
            (Some(_), false) => Ok(state.living().collect()),
            (None, true) => Ok(state.versions.iter().map(|(number, version)| (*number, *version)).collect()),
        },
    }
}

/// Changes the own settings or mode of a subject or context, or deletes a context.
pub(super) fn alter_scope(
    image: &mut Image,
    scope: &Subject,
    change: &ScopeChange,
    seen: u64,
    max_bytes: u64,
    delta: &mut Delta,
) -> CommandResult {
    scope.check_scope().map_err(Refusal::InvalidSubject)?;
    let registry = &image.registry;
    check_unchanged(registry.changed_at(scope), seen)?;
    let mut own = registry.scope(scope).cloned().unwrap_or_default();
    match change {
        ScopeChange::Settings(settings) => {
            check_writable(registry, scope)?;
            own.settings = settings.clone();
        }
        ScopeChange::Mode { mode, force } => {
            mode.map_or(Ok(()), |mode| check_new_mode(registry, scope, mode, *force))?;
            own.mode = *mode;
        }
        ScopeChange::DeleteContext if !scope.is_context() => {
            return Err(Refusal::InvalidSubject(format!("'{scope}' is not a context")).into());
        }
        ScopeChange::DeleteContext
            if registry.subjects_from(scope).any(|(_, state)| !state.versions.is_empty()) =>
        {
            return Err(Refusal::ContextNotEmpty(scope.context.clone()).into());
        }
        ScopeChange::DeleteContext => {}
    }
    let mut draft = Draft::of(image);
    if scope.is_context() {
        draft.alter_context(&scope.context, |context| {
            context.scope = own;
            context.listed &= *change != ScopeChange::DeleteContext;
            context.changed_at = image.index;
        });
    } else {
        draft.put_subject(scope, SubjectState { scope: own, ..draft.subject(scope) });
    }
    draft.finish(image, max_bytes, delta)?;
    Ok(Response::Done)
}

fn check_new_mode(registry: &Registry, scope: &Subject, mode: Mode, force: bool) -> Result<(), Refusal> {
    let is_global = &*scope.context == GLOBAL_CONTEXT;
    if mode == Mode::Forward && !is_global {
        return Err(Refusal::InvalidMode(format!("FORWARD can only be set for :{GLOBAL_CONTEXT}:")));
    }
    if mode != Mode::Import || force || registry.mode(scope) == Mode::Import {
        return Ok(());
    }
    let is_living = |state: &Arc<SubjectState>| state.living().next().is_some();
    let has_versions = match (is_global, scope.is_context()) {
        (true, _) => registry.subjects().values().any(is_living),
        (false, true) => registry.subjects_from(scope).any(|(_, state)| is_living(state)),
        (false, false) => registry.subjects().get(scope).is_some_and(is_living),
    };
    match has_versions {
        true => Err(Refusal::NotPermitted(format!(
            "{} has schemas, whose ids may clash with imported ones; import into an empty context, or force the mode",
            describe(scope)
        ))),
        false => Ok(()),
    }
}

impl Draft {
    pub fn of(image: &Image) -> Self {
        Draft { registry: image.registry.clone(), changed: RegistryDelta::default(), index: image.index }
    }

    pub fn subject(&self, subject: &Subject) -> SubjectState {
        self.registry.subjects().get(subject).map(|state| (**state).clone()).unwrap_or_default()
    }

    /// Stores a subject, or removes it if it has nothing.
    pub fn put_subject(&mut self, subject: &Subject, state: SubjectState) {
        let index = self.index;
        let is_empty = state.versions.is_empty() && state.scope == Scope::default();
        self.alter_context(&subject.context, |context| {
            if is_empty {
                context.subject_removed_at = index;
            }
        });
        let state = (!is_empty).then(|| Arc::new(SubjectState { changed_at: index, ..state }));
        self.registry.put_subject(subject.clone(), state);
        self.changed.subjects.insert(subject.clone());
    }

    pub fn alter_context(&mut self, name: &Arc<str>, change: impl FnOnce(&mut ContextState)) {
        let mut state = self.registry.contexts().get(name).map(|state| (**state).clone()).unwrap_or_default();
        change(&mut state);
        self.registry.put_context(name.clone(), Arc::new(state));
        self.changed.contexts.insert(name.clone());
    }

    /// Makes the draft the image's registry, unless it has grown beyond `max_bytes`.
    pub fn finish(self, image: &mut Image, max_bytes: u64, delta: &mut Delta) -> Result<(), Refusal> {
        let bytes = self.registry.bytes();
        if bytes > max_bytes.max(image.registry.bytes()) {
            return Err(Refusal::Full { bytes, max_bytes });
        }
        image.registry = self.registry;
        delta.registry.merge(self.changed);
        Ok(())
    }
}
