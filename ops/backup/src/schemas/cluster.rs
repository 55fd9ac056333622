//! Reads the registry of this cluster.

use super::scopes;
use super::snapshot::{Entry, OwnScope, Reference, Snapshot, plain};
use futures::future::LocalBoxFuture;
use serde_json::Value;
use strandline_client::Error;
use strandline_client::schemas::{Deleted, RegisteredSchema, SchemaFilter, Schemas, code};

/// The subject of the schema with which an import uses up an id for a moment.
pub(super) const PLACEHOLDER: &str = "strandline-import-placeholder";

/// Returns everything that the user may see.
#[inline(never)]
pub fn read(schemas: &Schemas) -> LocalBoxFuture<'_, Result<Snapshot, Error>> {
    Box::pin(async move {
        let listed = schemas.list(SchemaFilter::all().deleted(Deleted::With)).await?;
        let mut snapshot =
            Snapshot { versions: listed.into_iter().map(entry).collect(), ..Snapshot::default() };
        for scope in schemas.scopes(":*:").await? {
            let settings = scope.settings.as_ref().map(scopes::to_members).unwrap_or_default();
            snapshot
                .scopes
                .insert(scope.name, OwnScope { settings, mode: scope.mode.map(|mode| mode.to_string()) });
        }
        // After the versions, so that none of them has a larger id.
        for (context, id) in schemas.max_ids().await? {
            snapshot.note_id(&plain(&format!(":{context}:")), id);
        }
        Ok(snapshot)
    })
}

/// Returns a warning if access rules may hide subjects from the user, because lists leave those out silently.
pub async fn warn_of_hidden(schemas: &Schemas) -> Result<Option<String>, Error> {
    // Only a rule for all subjects covers this name.
    match schemas.versions(SchemaFilter::subject(PLACEHOLDER)).await {
        Err(error) if error.is_access_denied() => Ok(Some(
            "only the schemas that this user may describe are included; for all, run `strandline acl add --user USER \
             --subject '*' --allow describe,describe-configs`"
                .to_owned(),
        )),
        Err(error) if error.registry_code() != Some(code::SUBJECT_NOT_FOUND) => Err(error),
        _ => Ok(None),
    }
}

fn entry(schema: RegisteredSchema) -> Entry {
    let content = schema.content;
    let references = content.references.into_iter().map(|reference| Reference {
        version: reference.version.number().map_or(-1, u32::cast_signed),
        name: reference.name,
        subject: reference.subject,
    });
    let references: Vec<Reference> = references.collect();
    let object = |text: String| text.parse().unwrap_or(Value::String(text));
    Entry {
        subject: schema.subject,
        version: schema.version,
        id: schema.id,
        guid: Some(schema.guid.to_string()),
        schema_type: Some(content.kind.to_string()),
        schema: content.text,
        references: (!references.is_empty()).then_some(references),
        metadata: content.metadata.map(object),
        rule_set: content.rule_set.map(object),
        deleted: schema.deleted,
    }
}
