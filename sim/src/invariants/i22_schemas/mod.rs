//! I22: the rules of the schema registry. Source: hazard 50 in hazards.md.
//!
//! 1. An id means one schema forever, and equal schemas have one id in a context.
//! 2. An acknowledged registration is found by every later read, at any node, until somebody deletes it.
//! 3. Each version was compatible with those that counted, under the level of that moment.
//! 4. Versions rise by one, and references never dangle.
//!
//! This file checks what clients are told, `agreed` checks each change of the newest metadata. The checks begin with
//! the first request in the history, so an application's own use of the registry is not judged.
//!
//! Exceptions: an import chooses its version and skips the comparison, and it may take the id of a schema that was
//! deleted permanently. A deletion counts from its start, and forever unless it has failed; so one with an unknown
//! outcome excuses every version that it names.

mod agreed;
#[cfg(test)]
mod tests;

use super::{Check, Invariant, Observation, named};
use crate::history::registry::{Entry, Import, Lookup, RegistryResponse, Request, Subject, TinySchema};
use crate::history::{Event, EventKind, Outcome};
use crate::observe::RegistryView;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

named!("I22-schemas");

/// A context and an id in it.
type SchemaKey = (Arc<str>, u32);

/// A deletion that has happened, or still may.
#[derive(Debug)]
struct Deletion {
    subject: Subject,
    /// `None`: any.
    versions: Option<Vec<u32>>,
    permanent: bool,
}

#[derive(Debug, Default)]
pub struct Schemas {
    is_used: bool,
    /// Requests without a response, each with the length of `registered` at its start.
    open: BTreeMap<u64, (Request, usize)>,
    /// Acknowledged registrations with their requests' numbers, in the order of the responses.
    registered: Vec<(u64, Entry)>,
    /// By the number of the request.
    deletions: BTreeMap<u64, Deletion>,
    /// Subject, version and id of every import that was tried.
    imported_versions: BTreeSet<(Subject, u32, u32)>,
    /// The schema that imports have tried to give each id.
    imported_ids: BTreeMap<SchemaKey, TinySchema>,
    /// The schema to which the registry itself gave each id, and where that was first seen.
    given_ids: BTreeMap<SchemaKey, (TinySchema, String)>,
    /// The newest registry that any node has shown, with its Raft index.
    newest: (u64, Arc<RegistryView>),
}

impl Schemas {
    /// Whether some deletion may have hit a version; with `permanent`, some permanent one.
    fn may_be_deleted(&self, subject: &Subject, version: u32, permanent: bool) -> bool {
        self.deletions.values().any(|deletion| {
            deletion.subject == *subject
                && (deletion.permanent || !permanent)
                && deletion.versions.as_ref().is_none_or(|versions| versions.contains(&version))
        })
    }

    /// Rule 1: notes that an id stands for a schema, as seen at `place`.
    fn means(&mut self, key: SchemaKey, schema: Option<TinySchema>, place: &dyn Fn() -> String) -> Check {
        let (context, id) = key.clone();
        let Some(schema) = schema else {
            return violated(format!(
                "id {id} of context {context} has a text that nobody sent, {}",
                place()
            ));
        };
        if self.imported_ids.get(&key) == Some(&schema) {
            return Ok(());
        }
        match self.given_ids.entry(key).or_insert_with(|| (schema, place())) {
            (first, _) if *first == schema => Ok(()),
            (first, seen) => violated(format!(
                "id {id} of context {context} is {first:?} {seen}, and {schema:?} {}",
                place()
            )),
        }
    }

    fn begun(&mut self, call: u64, request: &Request) {
        self.is_used = true;
        match request {
            Request::Register { subject, schema, import: Some(Import { id, version }) } => {
                self.imported_versions.insert((subject.clone(), *version, *id));
                self.imported_ids.insert((subject.context.clone(), *id), *schema);
            }
            Request::Delete { subject, version, permanent } => {
                let versions = version.map(|version| vec![version]);
                self.deletions
                    .insert(call, Deletion { subject: subject.clone(), versions, permanent: *permanent });
            }
            _ => {}
        }
        self.open.insert(call, (request.clone(), self.registered.len()));
    }

    fn check_response(&mut self, call: u64, outcome: &Outcome<RegistryResponse>) -> Check {
        let Some((request, registered_before)) = self.open.remove(&call) else { return Ok(()) };
        let response = match outcome {
            Outcome::Acknowledged(response) => response,
            Outcome::Failed(_) => {
                self.deletions.remove(&call);
                return Ok(());
            }
            Outcome::Unknown(_) => return Ok(()),
        };
        if let RegistryResponse::Registered(entry) | RegistryResponse::Found(entry) = response {
            let place = || format!("in the answer to request {call}");
            self.means((entry.subject.context.clone(), entry.id), entry.schema, &place)?;
        }
        match (&request, response) {
            (Request::Register { subject, schema, import }, RegistryResponse::Registered(entry)) => {
                let is_as_imported =
                    import.is_none_or(|import| (import.id, import.version) == (entry.id, entry.version));
                if entry.subject != *subject || entry.schema != Some(*schema) || !is_as_imported {
                    return violated(format!("request {call}, {request:?}, was answered with {entry:?}"));
                }
                self.registered.push((call, entry.clone()));
            }
            (Request::Delete { .. }, RegistryResponse::Deleted(versions)) => {
                self.deletions.entry(call).and_modify(|deletion| deletion.versions = Some(versions.clone()));
            }
            (Request::Read { subject, by }, _) => {
                let mut earlier = self.registered[..registered_before].iter();
                if let Some((other, missed)) =
                    earlier.find(|(_, entry)| self.misses(subject, *by, response, entry))
                {
                    return violated(format!(
                        "request {call}, {request:?}, was answered with {response:?}; but request {other} had registered \
                         {missed:?} before, and nobody has deleted it"
                    ));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Rule 2: whether the response to a read contradicts a registration that was acknowledged before the read began.
    fn misses(&self, subject: &Subject, by: Lookup, response: &RegistryResponse, registered: &Entry) -> bool {
        let found = if let RegistryResponse::Found(entry) = response { Some(entry) } else { None };
        let in_subject = found.filter(|found| found.subject == *subject);
        let is_same_subject = registered.subject == *subject;
        let (is_meant, is_found) = match by {
            Lookup::Id(id) => {
                let is_in_scope = is_same_subject
                    || subject.name.is_empty() && subject.context == registered.subject.context;
                let is_found =
                    found.is_some_and(|found| found.id == id && found.subject.context == subject.context);
                (is_in_scope && registered.id == id, is_found)
            }
            Lookup::Version(version) => {
                (is_same_subject && registered.version == version, in_subject == Some(registered))
            }
            Lookup::Latest => {
                (is_same_subject, in_subject.is_some_and(|found| found.version >= registered.version))
            }
            Lookup::Schema(schema) => (
                is_same_subject && registered.schema == Some(schema),
                in_subject.is_some_and(|found| found.id == registered.id),
            ),
        };
        // An id stays readable while its version is only marked as deleted.
        let needs_removal = matches!(by, Lookup::Id(_));
        is_meant && !is_found && !self.may_be_deleted(&registered.subject, registered.version, needs_removal)
    }
}

impl Invariant for Schemas {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::RegistryRequest { call, request, .. } => self.begun(*call, request),
            EventKind::RegistryAnswer { call, outcome, .. } => return self.check_response(*call, outcome),
            _ => {}
        }
        Ok(())
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        if !self.is_used {
            return Ok(());
        }
        // In the order of their indexes, since a node that lags may show a state that the leader has skipped.
        let images = seen.nodes.values().map(|view| &view.image).filter(|image| image.index > self.newest.0);
        let newer: BTreeMap<u64, &Arc<RegistryView>> =
            images.map(|image| (image.index, &image.registry)).collect();
        for (index, registry) in newer {
            let (index_before, before) = std::mem::replace(&mut self.newest, (index, registry.clone()));
            if before != *registry {
                self.check_change(&agreed::Change { before: &before, after: registry, index_before, index })?;
            }
        }
        Ok(())
    }
}
