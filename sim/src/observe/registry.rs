//! The schema registry in a node's metadata.

use crate::history::registry::{Subject, TinySchema};
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::registry::{self, Registry, Scope, StoredSchema};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RegistryView {
    /// By context and id.
    pub schemas: BTreeMap<(Arc<str>, u32), SchemaView>,
    /// The versions of each subject, by number.
    pub subjects: BTreeMap<Subject, BTreeMap<u32, VersionView>>,
    /// The compatibility levels that are set on subjects and contexts.
    pub levels: BTreeMap<Subject, Arc<str>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SchemaView {
    pub digest: [u8; 32],
    /// `None` for the schema of an application.
    pub tiny: Option<TinySchema>,
    /// The subjects and versions that it refers to.
    pub references: Vec<(Subject, u32)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct VersionView {
    pub id: u32,
    /// It is marked as deleted.
    pub deleted: bool,
}

/// Builds the view of a registry. `before`: an earlier registry of the node, with its view.
pub(super) fn view_of(
    registry: &Registry,
    before: Option<(&Registry, &Arc<RegistryView>)>,
) -> Arc<RegistryView> {
    if let Some((seen, view)) = before
        && (seen.subjects(), seen.contexts(), seen.schemas())
            == (registry.subjects(), registry.contexts(), registry.schemas())
    {
        return view.clone();
    }
    let schemas = registry.schemas().iter().map(|(key, stored)| {
        let key = (key.context.clone(), key.id);
        let known =
            before.and_then(|(_, view)| view.schemas.get(&key)).filter(|known| known.digest == stored.digest);
        let view = known.cloned().unwrap_or_else(|| schema(&key.0, stored));
        (key, view)
    });
    let named = |subject: &registry::Subject| Subject {
        context: subject.context.clone(),
        name: subject.name.clone(),
    };
    let subjects = registry.subjects().iter().map(|(subject, state)| {
        let versions =
            state.versions.iter().map(|(n, one)| (*n, VersionView { id: one.id, deleted: one.deleted }));
        (named(subject), versions.collect())
    });
    let level = |scope: &Scope| scope.settings.get("compatibilityLevel").cloned();
    let of_subjects =
        registry.subjects().iter().filter_map(|(name, state)| Some((named(name), level(&state.scope)?)));
    let of_contexts = registry
        .contexts()
        .iter()
        .filter_map(|(name, state)| Some((Subject::new(name, ""), level(&state.scope)?)));
    let levels = of_subjects.chain(of_contexts).collect();
    Arc::new(RegistryView { schemas: schemas.collect(), subjects: subjects.collect(), levels })
}

fn schema(context: &str, stored: &StoredSchema) -> SchemaView {
    let references: Vec<(Subject, u32)> =
        stored.references.iter().map(|to| (Subject::parse_in(context, &to.subject), to.version)).collect();
    let text = zstd::decode_all(&*stored.text).ok().and_then(|text| String::from_utf8(text).ok());
    let tiny =
        text.and_then(|text| TinySchema::parse(&text, references.first().map(|(_, version)| *version)));
    SchemaView { digest: stored.digest, tiny, references }
}
