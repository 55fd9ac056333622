//! Copies and compares the registry of another Strandline cluster. Schemas travel as they are stored and are not parsed,
//! so the mirror accepts all that the primary has. Kafka keeps its schemas in a topic.
//!
//! The mirror fetches the registry without texts, compares it, and fetches the texts that it lacks. It follows a
//! context if it has no other schemas in it, and then refuses clients' changes of it. A primary refuses them while a
//! topic is returning.
//!
//! Each fetch response to a mirror carries a mark of the registry. When the mark changes, the mirror copies the schemas
//! before it appends the records. A source leader whose metadata lags can still send a record ahead of its schema, and
//! producers remember ids. So a promotion skips 10 000 ids in each context: such an id is unknown, and never means
//! another schema.

use super::peer::{self, PeerRequest, TEXTS_MAX};
use super::walk::{DifferingNames, Walk, WalkMode};
use super::{Failure, Round, some_of};
use crate::error::ServeError;
use crate::link::Links;
use crate::link::remote::RemoteError;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;
use strandline_core::link::catalog::schemas::{RegistrySide, describe, plan};
use strandline_metadata::links::{LinkChange, LinkNote, LinkRole, MAX_LINK_CHANGES, SchemaStep};
use strandline_metadata::registry::{Registry, SchemaKey, StoredSchema};
use strandline_metadata::version::MIRRORED_SCHEMAS_SINCE;

/// A command ends with the step that passes this size.
const COMMAND_BYTES: usize = 1 << 20;

pub(super) async fn visit(walk: &Walk<'_>) -> DifferingNames {
    let Some(remote) = &walk.remote else { return Ok(Vec::new()) };
    let round = &walk.round;
    let image = &*walk.round.image;
    let follows = walk.follows();
    let can_copy = image.metadata_version >= MIRRORED_SCHEMAS_SINCE;
    if !follows && walk.mode != WalkMode::Compare {
        // With these notes, the local registry is read-only from the moment in which the roles are swapped.
        let new =
            remote.notes.difference(&walk.local.notes).filter(|note| matches!(note, LinkNote::Context(_)));
        let add: Vec<_> = new.take(MAX_LINK_CHANGES).cloned().collect();
        if can_copy && !add.is_empty() {
            round.follow(vec![LinkChange::Notes { add, remove: Vec::new() }]).await?;
        }
        return Ok(Vec::new());
    }
    if !follows && walk.mirror().is_none() {
        return Ok(Vec::new());
    }
    let registry: Registry = peer::ask(round, PeerRequest::Registry).await?.ok_or_else(changed)?;
    let invalid = |why: String| format!("the other cluster's registry is not valid: {}", why.escape_debug());
    registry.check(u64::MAX).map_err(|why| Failure::Lasting(invalid(why)))?;
    if follows && !can_copy {
        let lacks = |(key, schema): (&SchemaKey, &Arc<StoredSchema>)| {
            image.registry.schemas().get(key).is_none_or(|own| own.digest != schema.digest)
        };
        let cure = "schemas are copied from metadata version 8 on; upgrade all nodes, or run `strandline schema import`";
        return if registry.schemas().iter().any(lacks) {
            Err(Failure::Lasting(cure.to_owned()))
        } else {
            Ok(Vec::new())
        };
    }
    let local = RegistrySide { registry: &image.registry, notes: &walk.local.notes };
    let remote = RegistrySide { registry: &registry, notes: &remote.notes };
    let is_taken = |note: &LinkNote| {
        let mut noting = image.links.iter().filter(|link| image.links.has_note(&link.name, note));
        noting.any(|link| image.links.role(&link.name) == Some(LinkRole::Mirror))
    };
    let planned = if follows { plan(remote, local, &is_taken) } else { plan(local, remote, &|_| false) };
    // Reserving a context that the primary has never used makes no difference to a client.
    let primary = if follows { &registry } else { &image.registry };
    let matters = |step: &&SchemaStep| !matches!(step, SchemaStep::Context { name, .. } if !primary.contexts().contains_key(name));
    let differing: Vec<String> = planned.steps.iter().filter(matters).map(describe).collect();
    if walk.mode != WalkMode::Compare {
        for steps in planned.steps.chunks(TEXTS_MAX) {
            apply(round, steps.to_vec()).await?;
        }
        if !differing.is_empty() {
            tracing::info!(link = %round.link.name, changes = differing.len(), "copied schemas from the other cluster");
        }
    }
    if planned.conflicts.is_empty() {
        return Ok(differing);
    }
    let names: Vec<String> = planned.conflicts.iter().map(|name| format!("context '{name}'")).collect();
    Err(Failure::Lasting(format!(
        "schemas are not copied ({}): the mirror has other schemas there, so copied records may be decoded wrongly; \
         export those and delete them permanently in the mirror",
        some_of(&names)
    )))
}

/// Fetches the texts that the steps lack, and takes the steps.
async fn apply(round: &Round<'_>, mut steps: Vec<SchemaStep>) -> Result<(), Failure> {
    let mut lacking = Vec::new();
    for step in &mut steps {
        if let SchemaStep::Put { subject, version, schema, .. } = step
            && schema.text.is_empty()
        {
            lacking.push((SchemaKey::new(subject.context.clone(), version.id), schema));
        }
    }
    while !lacking.is_empty() {
        let peer_request =
            PeerRequest::Texts(lacking.iter().map(|(key, schema)| (key.clone(), schema.digest)).collect());
        let texts: Vec<Arc<[u8]>> = peer::ask(round, peer_request).await?.unwrap_or_default();
        if texts.is_empty() || texts.len() > lacking.len() {
            return Err(changed());
        }
        for ((_, schema), text) in lacking.drain(..texts.len()).zip(texts) {
            Arc::make_mut(schema).text = text;
        }
    }
    drop(lacking);
    while !steps.is_empty() {
        let mut bytes = 0;
        let last = steps.iter().position(|step| {
            bytes += postcard::to_vec(step).map_or(0, |encoded| encoded.len());
            bytes >= COMMAND_BYTES
        });
        let rest = steps.split_off(last.map_or(steps.len(), |last| last + 1));
        round
            .follow(vec![LinkChange::Schemas { steps, max_bytes: round.context.config.registry_max_bytes }])
            .await?;
        steps = rest;
    }
    Ok(())
}

fn changed() -> Failure {
    ServeError::ClusterNotReady("the other cluster's registry changed while it was read".to_owned()).into()
}

/// Holds fetched records back until their schemas have been copied, so that a promoted mirror can decode all that it
/// has.
#[derive(Default)]
pub struct SchemaGate {
    /// The mark of the remote registry, and the version of the link, before the last copy.
    copied: tokio::sync::Mutex<Option<(Vec<u8>, u64)>>,
}

impl SchemaGate {
    /// Copies the schemas if the mark of a fetch response is new. After an error, the response must be dropped. A lasting
    /// obstacle is no error: records without schemas are better than none, and the status shows it.
    pub fn pass<'a>(
        &'a self,
        links: &'a Links,
        link: &'a str,
        mark: &'a Bytes,
    ) -> BoxFuture<'a, Result<(), RemoteError>> {
        Box::pin(async move {
            let current = links.context.image().links.get(link).map(|link| (mark.to_vec(), link.changed));
            let mut copied = self.copied.lock().await;
            if *copied == current {
                return Ok(());
            }
            let outcome = async { visit(&Walk::begin(links, link, WalkMode::CopySchemas, &[]).await?).await };
            if let Some(failure) = outcome.await.err().filter(Failure::is_passing) {
                return Err(RemoteError::unreachable("the schemas of the other cluster", failure));
            }
            *copied = current;
            Ok(())
        })
    }
}
