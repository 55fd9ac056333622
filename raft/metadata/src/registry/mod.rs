//! The agreed state of the schema registry, from metadata version 5 on.
//!
//! Three maps are stored: schemas, subjects and contexts. The indexes follow from them, and only the `put_` methods
//! change either. [`Registry::check`] lists the invariants.
//!
//! Every node has all schemas in memory. The proposer compresses each text with zstd, and `apply` never reads it.
//! `registry.max.bytes` limits the sum. That limit travels in the command, because nodes may be configured differently
//! and must decide alike.
//!
//! A context is never removed, only taken off the list, so its largest id stays known and no id is given twice. An
//! import is the exception: it may bring a schema with the id of one that was deleted permanently, because a cluster
//! must be able to replace its trial schemas with the real ones. Clients that have cached the old id must be restarted
//! then.
//!
//! Two schemas are equal if type, canonical text, references, metadata and rules are. `apply` compares SHA-256 sums of
//! these. The guid is Confluent's MD5 sum; it is only stored and looked up, so an imported one is kept.

mod changes;
mod invariants;
mod items;
mod names;

pub use changes::{NewVersion, Refusal, ScopeChange, Versions};
pub use items::{
    ContextState, Digest, Mode, SchemaKind, SchemaReference, Scope, Settings, StoredSchema, SubjectState,
    Version,
};
pub use names::{DEFAULT_CONTEXT, GLOBAL_CONTEXT, MAX_SUBJECT_BYTES, SchemaKey, Subject};

use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeSet;
use std::sync::Arc;
use uuid::Uuid;

/// Largest id and largest version: clients keep both in signed 32-bit numbers.
pub const MAX_NUMBER: u32 = i32::MAX as u32;

/// Schemas, subjects and contexts. Cloning is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registry {
    schemas: Map<SchemaKey, Arc<StoredSchema>>,
    subjects: Map<Subject, Arc<SubjectState>>,
    contexts: Map<Arc<str>, Arc<ContextState>>,
    by_digest: Set<(Digest, SchemaKey)>,
    by_guid: Set<(Uuid, SchemaKey)>,
    /// The versions that have a schema, each as the name of its subject and its number.
    holders: Set<(SchemaKey, Arc<str>, u32)>,
    /// The schemas that refer to a version of a subject.
    referrers: Set<(Subject, u32, SchemaKey)>,
    bytes: u64,
}

/// Keys of the items that have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegistryDelta {
    pub schemas: BTreeSet<SchemaKey>,
    pub subjects: BTreeSet<Subject>,
    pub contexts: BTreeSet<Arc<str>>,
}

impl RegistryDelta {
    /// Adds the changes of a later delta.
    pub fn merge(&mut self, other: RegistryDelta) {
        self.schemas.extend(other.schemas);
        self.subjects.extend(other.subjects);
        self.contexts.extend(other.contexts);
    }
}

impl Registry {
    pub fn schemas(&self) -> &Map<SchemaKey, Arc<StoredSchema>> {
        &self.schemas
    }

    pub fn subjects(&self) -> &Map<Subject, Arc<SubjectState>> {
        &self.subjects
    }

    pub fn contexts(&self) -> &Map<Arc<str>, Arc<ContextState>> {
        &self.contexts
    }

    /// Approximate memory of the registry, in bytes, which `registry.max.bytes` limits.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The schema with this id, even if all its versions are marked as deleted.
    pub fn schema(&self, context: &str, id: u32) -> Option<&Arc<StoredSchema>> {
        self.schemas.get(&SchemaKey::new(context, id))
    }

    pub fn version(&self, subject: &Subject, number: u32) -> Option<Version> {
        self.subjects.get(subject)?.versions.get(&number).copied()
    }

    /// The subjects of a context whose names begin with that of `prefix`, in order.
    pub fn subjects_from<'a>(
        &'a self,
        prefix: &Subject,
    ) -> impl Iterator<Item = (&'a Subject, &'a Arc<SubjectState>)> + use<'a> {
        let prefix = prefix.clone();
        self.subjects.range(prefix.clone()..).take_while(move |(subject, _)| {
            subject.context == prefix.context && subject.name.starts_with(&*prefix.name)
        })
    }

    /// The ids of equal schemas in a context, in rising order. Only imports make more than one.
    pub fn ids_of_digest<'a>(
        &'a self,
        context: &Arc<str>,
        digest: Digest,
    ) -> impl Iterator<Item = u32> + use<'a> {
        let key = |id| (digest, SchemaKey::new(context.clone(), id));
        self.by_digest.range(key(0)..=key(u32::MAX)).map(|(_, key)| key.id)
    }

    /// The schemas with this guid, those of the default context first.
    pub fn schemas_of_guid(&self, guid: Uuid) -> impl Iterator<Item = &SchemaKey> {
        let all = self.by_guid.range((guid, SchemaKey::new("", 0))..);
        all.take_while(move |(found, _)| *found == guid).map(|(_, key)| key)
    }

    /// The versions that have a schema, also deleted ones, in the order of subject and number.
    pub fn holders<'a>(&'a self, key: &SchemaKey) -> impl Iterator<Item = (Subject, u32, Version)> + use<'a> {
        let key = key.clone();
        let all = self.holders.range((key.clone(), Arc::from(""), 0)..);
        all.take_while(move |(found, ..)| *found == key).map(|(key, name, number)| {
            let subject = Subject::new(key.context.clone(), name.clone());
            let version = self.version(&subject, *number).expect("the index follows the subjects");
            (subject, *number, version)
        })
    }

    /// The versions of one subject that have a schema, also deleted ones, in rising order.
    pub fn versions_with<'a>(
        &'a self,
        subject: &Subject,
        id: u32,
    ) -> impl DoubleEndedIterator<Item = (u32, Version)> + use<'a> {
        let key = |number| (SchemaKey::new(subject.context.clone(), id), subject.name.clone(), number);
        let state = self.subjects.get(subject);
        let numbers = self.holders.range(key(0)..=key(u32::MAX));
        numbers.filter_map(move |(_, _, number)| Some((*number, *state?.versions.get(number)?)))
    }

    /// The schemas that refer to a version directly.
    pub fn referrers<'a>(
        &'a self,
        subject: &Subject,
        number: u32,
    ) -> impl Iterator<Item = &'a SchemaKey> + use<'a> {
        let first = |number| (subject.clone(), number, SchemaKey::new("", 0));
        self.referrers.range(first(number)..first(number.saturating_add(1))).map(|(.., key)| key)
    }

    /// The own settings and mode of a subject or context.
    pub fn scope(&self, scope: &Subject) -> Option<&Scope> {
        match scope.is_context() {
            true => self.contexts.get(&scope.context).map(|context| &context.scope),
            false => self.subjects.get(scope).map(|subject| &subject.scope),
        }
    }

    /// The scopes that count for a subject or context, the narrowest first.
    pub fn scopes_in_force(&self, scope: &Subject) -> impl Iterator<Item = &Scope> + Clone {
        let of_context = |name: &str| self.contexts.get(name).map(|context| &context.scope);
        let own = self.subjects.get(scope).map(|subject| &subject.scope);
        [own, of_context(&scope.context), of_context(GLOBAL_CONTEXT)].into_iter().flatten()
    }

    /// The mode in force for a subject or context.
    pub fn mode(&self, scope: &Subject) -> Mode {
        let mut modes = self.scopes_in_force(scope).filter_map(|scope| scope.mode);
        let overriding = modes.clone().find(|mode| *mode == Mode::ReadOnlyOverride);
        overriding.or(modes.next()).unwrap_or(Mode::ReadWrite)
    }

    /// Raft index of the last change of a subject's versions, or of the settings and modes in force for a subject or
    /// context. It may be later than that for a subject that does not exist.
    pub fn changed_at(&self, scope: &Subject) -> u64 {
        let context = self.contexts.get(&scope.context);
        let own = match self.subjects.get(scope) {
            Some(subject) => subject.changed_at,
            None if scope.is_context() => 0,
            None => context.map_or(0, |context| context.subject_removed_at),
        };
        let wider = context.into_iter().chain(self.contexts.get(GLOBAL_CONTEXT));
        wider.map(|context| context.changed_at).fold(own, u64::max)
    }

    /// Adds (`Some`) or removes a schema. Only `apply` and the stores of the image call the `put_` methods.
    pub fn put_schema(&mut self, key: SchemaKey, schema: Option<Arc<StoredSchema>>) {
        let referred =
            |reference: &SchemaReference| (reference.target(&key.context), reference.version, key.clone());
        if let Some(old) = self.schemas.get(&key).cloned() {
            self.bytes -= old.cost();
            self.by_digest.remove_mut(&(old.digest, key.clone()));
            self.by_guid.remove_mut(&(old.guid, key.clone()));
            for reference in &old.references {
                self.referrers.remove_mut(&referred(reference));
            }
            self.schemas.remove_mut(&key);
        }
        if let Some(new) = schema {
            self.bytes += new.cost();
            self.by_digest.insert_mut((new.digest, key.clone()));
            self.by_guid.insert_mut((new.guid, key.clone()));
            for reference in &new.references {
                self.referrers.insert_mut(referred(reference));
            }
            self.schemas.insert_mut(key, new);
        }
    }

    /// Sets (`Some`) or removes a subject.
    pub fn put_subject(&mut self, subject: Subject, state: Option<Arc<SubjectState>>) {
        let old = self.subjects.get(&subject).cloned();
        let holder =
            |number: u32, id| (SchemaKey::new(subject.context.clone(), id), subject.name.clone(), number);
        let only_in =
            |one: &Option<Arc<SubjectState>>, other: &Option<Arc<SubjectState>>| -> Vec<(u32, u32)> {
                let id_in_other = |number| Some(other.as_ref()?.versions.get(number)?.id);
                let versions = one.iter().flat_map(|state| state.versions.iter());
                let missing = versions.filter(|(number, version)| id_in_other(*number) != Some(version.id));
                missing.map(|(number, version)| (*number, version.id)).collect()
            };
        for (number, id) in only_in(&old, &state) {
            self.holders.remove_mut(&holder(number, id));
        }
        for (number, id) in only_in(&state, &old) {
            self.holders.insert_mut(holder(number, id));
        }
        self.bytes -= old.map_or(0, |old| old.cost(&subject));
        self.bytes += state.as_ref().map_or(0, |state| state.cost(&subject));
        match state {
            Some(state) => self.subjects.insert_mut(subject, state),
            None => drop(self.subjects.remove_mut(&subject)),
        }
    }

    /// Sets a context.
    pub fn put_context(&mut self, name: Arc<str>, state: Arc<ContextState>) {
        self.bytes -= self.contexts.get(&name).map_or(0, |old| old.cost(&name));
        self.bytes += state.cost(&name);
        self.contexts.insert_mut(name, state);
    }
}

impl Serialize for Registry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.schemas, &self.subjects, &self.contexts).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Registry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        type Stored = (
            Map<SchemaKey, Arc<StoredSchema>>,
            Map<Subject, Arc<SubjectState>>,
            Map<Arc<str>, Arc<ContextState>>,
        );
        let (schemas, subjects, contexts) = Stored::deserialize(deserializer)?;
        let mut registry = Registry::default();
        schemas.iter().for_each(|(key, schema)| registry.put_schema(key.clone(), Some(schema.clone())));
        subjects.iter().for_each(|(name, state)| registry.put_subject(name.clone(), Some(state.clone())));
        contexts.iter().for_each(|(name, state)| registry.put_context(name.clone(), state.clone()));
        Ok(registry)
    }
}
