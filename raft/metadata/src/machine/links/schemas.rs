//! The registry of a mirror. Only the primary gives out ids, so an id means the same schema in both clusters.

use super::{check_count, check_seen, set_note};
use crate::command::{Rejection, Response};
use crate::image::{Delta, Image};
use crate::links::{LinkKind, LinkNote, LinkRole, LinkState, SKIPPED_SCHEMA_IDS, SchemaStep};
use crate::machine::registry::Draft;
use crate::machine::store::CommandResult;
use crate::registry::{
    ContextState, GLOBAL_CONTEXT, MAX_NUMBER, Refusal, SchemaKey, Subject, SubjectState, Version,
};
use crate::version::MIRRORED_SCHEMAS_SINCE;
use std::sync::Arc;

pub(super) fn copy(
    image: &mut Image,
    link: &Arc<str>,
    steps: &[SchemaStep],
    seen: u64,
    max_bytes: u64,
    delta: &mut Delta,
) -> CommandResult {
    check_count(steps.len())?;
    let mut draft = Draft::of(image);
    let mut notes = Vec::new();
    for step in steps {
        match step {
            SchemaStep::Context { name, max_id, listed, scope } => {
                let whole = Subject::new(name.clone(), "");
                let note = LinkNote::Context(name.clone());
                whole.check_scope().map_err(Refusal::InvalidSubject)?;
                if !image.links.has_note(link, &note) {
                    // The proposer has found no schema of this cluster's own in it.
                    let mut own = image.registry.subjects_from(&whole);
                    own.try_for_each(|(_, state)| check_seen(state.changed_at, seen))?;
                    notes.push(note);
                }
                draft.alter_context(name, |context| {
                    context.max_id = context.max_id.max(*max_id);
                    (context.listed, context.scope, context.changed_at) =
                        (*listed, scope.clone(), image.index);
                });
            }
            SchemaStep::Put { subject, number, version, schema } => {
                let key = SchemaKey::new(subject.context.clone(), version.id);
                draft.changed.schemas.insert(key.clone());
                draft.registry.put_schema(key, Some(schema.clone()));
                set_version(&mut draft, subject, *number, Some(*version));
            }
            SchemaStep::Remove { subject, number } => set_version(&mut draft, subject, *number, None),
            SchemaStep::Scope { subject, scope } => {
                draft.put_subject(subject, SubjectState { scope: scope.clone(), ..draft.subject(subject) });
            }
        }
    }
    draft.registry.check(image.index).map_err(Rejection::Invalid)?;
    draft.finish(image, max_bytes, delta)?;
    notes.into_iter().for_each(|note| set_note(image, link, note, true, delta));
    Ok(Response::Done)
}

/// Sets or removes a version, and removes its former schema unless another version has it.
fn set_version(draft: &mut Draft, subject: &Subject, number: u32, version: Option<Version>) {
    let mut state = draft.subject(subject);
    let former = state.versions.get(&number).map(|former| SchemaKey::new(subject.context.clone(), former.id));
    match version {
        Some(version) => state.versions.insert_mut(number, version),
        None => drop(state.versions.remove_mut(&number)),
    }
    draft.put_subject(subject, state);
    if let Some(key) = former.filter(|key| draft.registry.holders(key).next().is_none()) {
        draft.changed.schemas.insert(key.clone());
        draft.registry.put_schema(key, None);
    }
}

/// Skips the ids that a lost primary may have given out. Producers remember them, and go on using them here.
pub(super) fn skip_ids(image: &mut Image, link: &Arc<str>, delta: &mut Delta) {
    for (name, state) in image.registry.contexts().clone().iter() {
        let is_followed = image.links.has_note(link, &LinkNote::Context(name.clone()));
        if !is_followed || &**name == GLOBAL_CONTEXT {
            continue;
        }
        let max_id = state.max_id + SKIPPED_SCHEMA_IDS.min((MAX_NUMBER - state.max_id) / 2);
        image
            .registry
            .put_context(name.clone(), Arc::new(ContextState { max_id, ..ContextState::clone(state) }));
        delta.registry.contexts.insert(name.clone());
        let skipped = LinkNote::SkippedIds { context: name.clone(), first: state.max_id + 1, last: max_id };
        set_note(image, link, skipped, true, delta);
    }
}

/// Refuses a client's change of the registry that the other cluster of a mirror would never get.
pub(in crate::machine) fn check_own_registry(image: &Image, scope: &Subject) -> Result<(), Rejection> {
    if image.metadata_version < MIRRORED_SCHEMAS_SINCE {
        return Ok(());
    }
    for link in image.links.iter().filter(|link| link.kind == LinkKind::Strandline) {
        let name = &link.name;
        let context = &scope.context;
        if image.links.role(name) != Some(LinkRole::Mirror) {
            // A switch reads the registry for the last time after it has closed the topics.
            let closed = image.links.topics_of(name).find(|(_, topic)| topic.state == LinkState::Returning);
            closed.map_or(Ok(()), |(id, _)| image.check_writable(id))?;
        } else if image.links.has_note(name, &LinkNote::Context(context.clone())) {
            return Err(Refusal::NotPermitted(format!(
                "the schemas of context '{context}' are a read-only copy that link '{name}' keeps; change them in the \
                 primary, or use a context that the primary does not have"
            ))
            .into());
        }
    }
    Ok(())
}
