//! Compares the registries of a primary and its mirror. A context is followed as a whole, or not at all.

use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_metadata::links::{LinkNote, SchemaStep};
use strandline_metadata::registry::{
    DEFAULT_CONTEXT, Registry, SchemaKey, SchemaReference, StoredSchema, Subject, Version,
};

/// The subject that keeps the schemas which only a replaced primary had. Their ids are its version numbers.
pub const LOST_SUBJECT: &str = "strandline-lost";

/// A subject and the number of one of its versions.
type VersionKey = (Subject, u32);

/// One cluster's registry, with the notes of its link.
#[derive(Clone, Copy, Debug)]
pub struct RegistrySide<'a> {
    /// The schemas need no texts.
    pub registry: &'a Registry,
    /// Those about contexts and ids are enough.
    pub notes: &'a BTreeSet<LinkNote>,
}

/// The result of a comparison.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SchemaPlan {
    /// The changes of the mirror. Its registry is valid after each of them.
    pub steps: Vec<SchemaStep>,
    /// Contexts that cannot be followed, because both clusters have their own schemas in them.
    pub conflicts: Vec<Arc<str>>,
}

/// Plans the copy. `is_taken` says whether another link of the mirror follows a context.
pub fn plan(
    primary: RegistrySide<'_>,
    mirror: RegistrySide<'_>,
    is_taken: &dyn Fn(&LinkNote) -> bool,
) -> SchemaPlan {
    let mut plan = SchemaPlan::default();
    let mut followed = BTreeSet::new();
    let own = mirror.registry;
    // The default context is reserved before the primary uses it.
    let names: BTreeSet<Arc<str>> =
        primary.registry.contexts().keys().cloned().chain([DEFAULT_CONTEXT.into()]).collect();
    for name in names {
        let note = LinkNote::Context(name.clone());
        let is_noted = mirror.notes.contains(&note);
        let is_free =
            || !is_taken(&note) && (primary.notes.contains(&note) || is_part(own, primary.registry, &name));
        if !is_noted && !is_free() {
            plan.conflicts.extend(versions(primary.registry, &name).next().map(|_| name.clone()));
            continue;
        }
        let [has, wanted] =
            [own, primary.registry].map(|side| side.contexts().get(&name).cloned().unwrap_or_default());
        if !is_noted
            || has.max_id < wanted.max_id
            || (has.listed, &has.scope) != (wanted.listed, &wanted.scope)
        {
            let max_id = wanted.max_id;
            let listed = wanted.listed;
            let scope = wanted.scope.clone();
            plan.steps.push(SchemaStep::Context { name: name.clone(), max_id, listed, scope });
        }
        followed.insert(name);
    }
    let present = in_order(own, &followed);
    let mut wanted = primary.registry.clone();
    for key in &present {
        keep_if_lost(&mut wanted, primary.notes, own, key);
    }
    for key in in_order(&wanted, &followed) {
        let Some((version, schema)) = entry(&wanted, &key) else { continue };
        if entry(own, &key).is_none_or(|(has, stored)| has != version || !is_same(stored, schema)) {
            plan.steps.push(SchemaStep::Put {
                subject: key.0,
                number: key.1,
                version,
                schema: schema.clone(),
            });
        }
    }
    let subjects: BTreeSet<&Subject> = own.subjects().keys().chain(wanted.subjects().keys()).collect();
    for subject in subjects.into_iter().filter(|subject| followed.contains(&subject.context)) {
        let [has, scope] = [own, &wanted].map(|side| side.scope(subject).cloned().unwrap_or_default());
        plan.steps.extend((has != scope).then(|| SchemaStep::Scope { subject: subject.clone(), scope }));
    }
    let gone = present.into_iter().rev().filter(|key| entry(&wanted, key).is_none());
    plan.steps.extend(gone.map(|(subject, number)| SchemaStep::Remove { subject, number }));
    plan
}

/// Names the item that a step changes.
pub fn describe(step: &SchemaStep) -> String {
    match step {
        SchemaStep::Context { name, .. } => format!("context '{}'", name.escape_debug()),
        SchemaStep::Put { subject, number, .. } | SchemaStep::Remove { subject, number } => {
            format!("version {number} of subject '{subject}'")
        }
        SchemaStep::Scope { subject, .. } => format!("the settings of subject '{subject}'"),
    }
}

/// Adds a schema of `own` to `wanted` if the primary has never given out its id. Records that were cut, and topics that
/// are not mirrored, still need it. Returns `None` if it is not added.
fn keep_if_lost(
    wanted: &mut Registry,
    notes: &BTreeSet<LinkNote>,
    own: &Registry,
    key: &VersionKey,
) -> Option<()> {
    let name = &key.0.context;
    let (version, schema) = entry(own, key)?;
    let skips_it = |note: &LinkNote| matches!(note, LinkNote::SkippedIds { context, first, last } if context == name && (*first..=*last).contains(&version.id));
    let is_beyond = wanted.contexts().get(name).is_none_or(|context| context.max_id < version.id);
    if wanted.schema(name, version.id).is_some() || !(is_beyond || notes.iter().any(skips_it)) {
        return None;
    }
    // The primary may have given the number of a version to another schema.
    let redirect = |reference: &SchemaReference| {
        let target = reference.target(name);
        let id = own.version(&target, reference.version)?.id;
        if wanted.version(&target, reference.version).is_some_and(|version| version.id == id) {
            return Some(reference.clone());
        }
        let (holder, version, _) = wanted.holders(&SchemaKey::new(target.context, id)).next()?;
        let subject = match holder.context == *name {
            true => holder.name,
            false => format!(":{}:{}", holder.context, holder.name).into(),
        };
        Some(SchemaReference { name: reference.name.clone(), subject, version })
    };
    let references = schema.references.iter().map(redirect).collect::<Option<_>>()?;
    let subject = Subject::new(name.clone(), LOST_SUBJECT);
    let mut state = wanted.subjects().get(&subject).cloned().unwrap_or_default();
    if state.versions.contains_key(&version.id) {
        return None;
    }
    Arc::make_mut(&mut state).versions.insert_mut(version.id, Version { deleted: false, ..version });
    let schema = StoredSchema { references, ..StoredSchema::clone(schema) };
    wanted.put_schema(SchemaKey::new(name.clone(), version.id), Some(Arc::new(schema)));
    wanted.put_subject(subject, Some(state));
    Some(())
}

/// Whether `whole` has every version of a context of `part`, with the same id and schema.
fn is_part(part: &Registry, whole: &Registry, context: &Arc<str>) -> bool {
    versions(part, context).all(|key| {
        let [one, other] =
            [part, whole].map(|side| entry(side, &key).map(|(version, schema)| (version.id, schema.digest)));
        one == other
    })
}

fn is_same(one: &StoredSchema, other: &StoredSchema) -> bool {
    (one.digest, one.guid, &one.references) == (other.digest, other.guid, &other.references)
}

fn entry<'a>(
    registry: &'a Registry,
    (subject, number): &VersionKey,
) -> Option<(Version, &'a Arc<StoredSchema>)> {
    let version = registry.version(subject, *number)?;
    Some((version, registry.schema(&subject.context, version.id)?))
}

fn versions<'a>(registry: &'a Registry, context: &Arc<str>) -> impl Iterator<Item = VersionKey> + use<'a> {
    let subjects = registry.subjects_from(&Subject::new(context.clone(), ""));
    subjects.flat_map(|(subject, state)| state.versions.keys().map(move |number| (subject.clone(), *number)))
}

/// Lists the versions of some contexts, each after those to which it refers. Lost schemas come first, so that they have
/// their new versions before they lose the old ones.
fn in_order(registry: &Registry, contexts: &BTreeSet<Arc<str>>) -> Vec<VersionKey> {
    let all = contexts.iter().flat_map(|context| versions(registry, context));
    let mut stack: Vec<(VersionKey, bool)> = all.map(|key| (key, false)).collect();
    stack.reverse();
    stack.sort_by_key(|((subject, _), _)| &*subject.name == LOST_SUBJECT);
    let mut visited = BTreeSet::new();
    let mut order = Vec::new();
    while let Some((key, is_ready)) = stack.pop() {
        if is_ready {
            order.push(key);
        } else if contexts.contains(&key.0.context) && visited.insert(key.clone()) {
            stack.push((key.clone(), true));
            let references = entry(registry, &key).into_iter().flat_map(|(_, schema)| &schema.references);
            stack.extend(references.map(|one| ((one.target(&key.0.context), one.version), false)));
        }
    }
    order
}

#[cfg(test)]
mod tests;
