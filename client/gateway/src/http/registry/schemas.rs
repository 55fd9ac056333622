//! Requests about one schema: registering, checking, reading and deleting it.

use super::Call;
use super::documents::{self, Audience};
use super::error::{RegistryError, Result};
use super::id_cache::SchemaIdCache;
use super::parameters::{MAX_NUMBER, split_subject};
use super::routes::Operation;
use serde_json::{Value, json};
use strandline_client::schemas::{
    FoundSchema, RegisterOptions, RegisteredSchema, SchemaQuery, Version, code,
};

/// The parameter `normalize`. Clients always send it, so `false` does not override the settings.
fn normalize(call: &Call) -> Result<Option<bool>> {
    Ok(call.parameters.flag("normalize")?.then_some(true))
}

/// Takes an id or a version out of the body. The values in `unset` leave the choice to the registry.
fn number(call: &mut Call, name: &str, unset: &[i64], code: u32) -> Result<Option<u32>> {
    let Some(value) = documents::take(&mut call.body, name) else { return Ok(None) };
    let number = value.as_i64().or_else(|| value.as_str()?.parse().ok());
    if number.is_some_and(|number| unset.contains(&number)) {
        return Ok(None);
    }
    match number.map(u32::try_from) {
        Some(Ok(number @ 1..=MAX_NUMBER)) => Ok(Some(number)),
        _ => Err(RegistryError::new(code, format!("{name} must be a number from 1 to {MAX_NUMBER}"))),
    }
}

/// Refuses a request to change tags. Rules select fields by their tags, so ignoring it could leave a field in clear.
fn refuse_tags(call: &mut Call) -> Result<()> {
    for name in ["schemaTagsToAdd", "schemaTagsToRemove", "propagateSchemaTags"] {
        if documents::take(&mut call.body, name)
            .is_some_and(|value| ![json!(false), json!([])].contains(&value))
        {
            let message =
                format!("{name} is not supported; write the tags into the schema or into metadata.tags");
            return Err(RegistryError::new(code::INVALID_SCHEMA, message));
        }
    }
    Ok(())
}

pub(super) async fn register(mut call: Call) -> Result<Value> {
    refuse_tags(&mut call)?;
    let subject = call.parameters.subject()?;
    let content = documents::content(&mut call.body)?;
    let mut options = RegisterOptions::default();
    options.normalize = normalize(&call)?;
    options.id = number(&mut call, "id", &[-1], code::INVALID_SCHEMA)?;
    options.version = number(&mut call, "version", &[-1, 0], code::INVALID_VERSION)?;
    options.format = call.parameters.text("format").map(str::to_owned);
    let schema = call.registry.register_with(&subject, &content, &options).await?.schema;
    Ok(match call.audience {
        Audience::Strict => json!({"id": schema.id}),
        Audience::Tolerant => documents::version(schema, call.audience),
    })
}

pub(super) async fn check(mut call: Call) -> Result<Value> {
    let subject = call.parameters.subject()?;
    let version = call.parameters.version()?;
    let is_verbose = call.parameters.flag("verbose")?;
    let content = documents::content(&mut call.body)?;
    let problems = match call.registry.check(&subject, &content, version, normalize(&call)?).await {
        Ok(check) => check.problems,
        // As in Confluent's registry.
        Err(error) if is_verbose && error.registry_code() == Some(code::INVALID_SCHEMA) => {
            vec![error.message().to_owned()]
        }
        Err(error) => return Err(error.into()),
    };
    let mut document = json!({"is_compatible": problems.is_empty()});
    if is_verbose {
        document["messages"] = problems.into();
    }
    Ok(document)
}

pub(super) async fn read(mut call: Call, operation: Operation) -> Result<Value> {
    let found = find(&mut call, operation).await?;
    Ok(document_of(found, &call, operation))
}

/// Returns the body of the response, and caches it if the schema is in the subject or context that the caller has
/// named. Any other response could change with a registration that this node has not applied yet.
pub(super) async fn read_id(mut call: Call, cache: &SchemaIdCache) -> Result<String> {
    let found = find(&mut call, Operation::ById).await?;
    let is_as_named = is_in_scope(&found.schema.subject, &call.parameters.scope_of_id());
    let body = document_of(found, &call, Operation::ById).to_string();
    if let Some((index, cache_key)) = call.repeatable.filter(|_| is_as_named) {
        cache.insert(index, cache_key, &body);
    }
    Ok(body)
}

/// Whether `scope` is this subject or its context.
fn is_in_scope(subject: &str, scope: &str) -> bool {
    let (context, name) = split_subject(subject);
    let (scope_context, scope_name) = split_subject(scope);
    context == scope_context && (scope_name.is_empty() || scope_name == name)
}

fn document_of(found: FoundSchema, call: &Call, operation: Operation) -> Value {
    let FoundSchema { mut schema, max_id, .. } = found;
    if call.parameters.text("referenceFormat") == Some("qualified") {
        qualify_references(&mut schema);
    }
    let mut document = match operation {
        Operation::ById | Operation::ByGuid => documents::schema(schema, call.audience),
        _ => documents::version(schema, call.audience),
    };
    if let Some(max_id) = max_id {
        document["maxId"] = max_id.into();
    }
    document
}

pub(super) async fn read_text(mut call: Call, operation: Operation) -> Result<String> {
    Ok(find(&mut call, operation).await?.schema.content.text)
}

async fn find(call: &mut Call, operation: Operation) -> Result<FoundSchema> {
    let parameters = &call.parameters;
    let query = match operation {
        Operation::ById | Operation::TextById => {
            SchemaQuery::id_in(&parameters.scope_of_id(), parameters.id()?)
                .with_max_id(parameters.flag("fetchMaxId")?)
        }
        Operation::ByGuid => SchemaQuery::guid(parameters.guid().parse().map_err(|_| {
            let message = format!("schema {:?} not found: a guid is a UUID", parameters.guid());
            RegistryError::new(code::SCHEMA_NOT_FOUND, message)
        })?),
        Operation::Find => {
            let content = documents::content(&mut call.body)?;
            SchemaQuery::content(&parameters.subject()?, &content).normalize(normalize(call)?)
        }
        Operation::WithMetadata => {
            let keys = parameters.all("key");
            let values = parameters.all("value");
            if keys.len() != values.len() {
                return Err(RegistryError::invalid("each parameter key needs one parameter value"));
            }
            let properties =
                keys.into_iter().zip(values).map(|(key, value)| (key.to_owned(), value.to_owned()));
            SchemaQuery::metadata(&parameters.subject()?, properties.collect())
        }
        _ => SchemaQuery::version(&parameters.subject()?, parameters.version()?.unwrap_or(Version::Latest)),
    };
    let format = parameters.text("format").unwrap_or_default();
    Ok(call.registry.get(query.deleted(parameters.flag("deleted")?).format(format)).await?)
}

/// Writes the schema's context in front of the subjects of its references.
fn qualify_references(schema: &mut RegisteredSchema) {
    let (context, _) = split_subject(&schema.subject);
    for reference in &mut schema.content.references {
        if context != "." && !reference.subject.starts_with(":.") {
            reference.subject = format!(":{context}:{}", reference.subject);
        }
    }
}

pub(super) async fn delete(call: Call) -> Result<Value> {
    let subject = call.parameters.subject()?;
    let version = call.parameters.version()?;
    let versions = call.registry.delete(&subject, version, call.parameters.flag("permanent")?).await?;
    Ok(if version.is_some() { json!(versions.first()) } else { json!(versions) })
}
