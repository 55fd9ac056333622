//! Schemas in the bodies of requests and responses.

use super::error::{RegistryError, Result};
use super::parameters::Parameters;
use super::routes::Operation;
use axum::http::HeaderMap;
use axum::http::header::USER_AGENT;
use serde_json::{Map, Value, json};
use strandline_client::schemas::code::{INVALID_RULE_SET, INVALID_SCHEMA};
use strandline_client::schemas::{RegisteredSchema, SchemaContent, SchemaReference, SchemaType, Version};

/// Parameters that no Java client before 6.2 sends. From 7.1 on, each registration and lookup has `normalize`.
const LATER_PARAMETERS: [&str; 3] = ["normalize", "subject", "format"];

/// The members that a client can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Audience {
    /// It may refuse unknown members, as Java clients before 6.2 do.
    Strict,
    /// Any other client. Serializers take the guid and the rules from the response to their registration.
    Tolerant,
}

impl Audience {
    /// The only decision by a client's name. Confluent's Java clients have the `User-Agent` of the JDK, and only the
    /// newest ones say that they accept unknown members. The others show their age by their requests.
    pub fn of(headers: &HeaderMap, operation: Operation, parameters: &Parameters) -> Audience {
        let is_strict = match headers.get("confluent-accept-unknown-properties") {
            Some(value) => value.as_bytes().eq_ignore_ascii_case(b"false"),
            None => {
                headers.get(USER_AGENT).is_some_and(|name| name.as_bytes().starts_with(b"Java/"))
                    && !matches!(operation, Operation::ByGuid | Operation::WithMetadata)
                    && LATER_PARAMETERS.iter().all(|name| parameters.all(name).is_empty())
            }
        };
        if is_strict { Audience::Strict } else { Audience::Tolerant }
    }
}

/// Removes a member from a body. `null` counts as absent.
pub(super) fn take(body: &mut Map<String, Value>, name: &str) -> Option<Value> {
    body.remove(name).filter(|value| !value.is_null())
}

/// Returns the value of the member `name` if it is a string, and otherwise an error with `code`.
pub(super) fn string(value: Value, name: &str, code: u32) -> Result<String> {
    match value {
        Value::String(text) => Ok(text),
        _ => Err(RegistryError::new(code, format!("{name} must be a string"))),
    }
}

/// Like [`string`], for an object, which is returned as compact JSON.
pub(super) fn object(value: Value, name: &str, code: u32) -> Result<String> {
    match value.is_object() {
        true => Ok(value.to_string()),
        false => Err(RegistryError::new(code, format!("{name} must be an object"))),
    }
}

/// JSON that a node has stored.
pub(super) fn stored(json: &str) -> Value {
    serde_json::from_str(json).unwrap_or_default()
}

/// Takes the schema out of a request's body. Its text is empty if the body has none.
pub(super) fn content(body: &mut Map<String, Value>) -> Result<SchemaContent> {
    let mut text =
        |name| take(body, name).map_or(Ok(String::new()), |value| string(value, name, INVALID_SCHEMA));
    let kind = match text("schemaType")?.as_str() {
        "" => SchemaType::Avro,
        name => name.parse()?,
    };
    let mut content = SchemaContent::new(kind, text("schema")?);
    let mut json = |name, code| take(body, name).map(|value| object(value, name, code)).transpose();
    content.metadata = json("metadata", INVALID_SCHEMA)?;
    content.rule_set = json("ruleSet", INVALID_RULE_SET)?;
    if let Some(references) = take(body, "references") {
        let references = references.as_array().and_then(|all| all.iter().map(reference).collect());
        content.references = references.ok_or_else(|| {
            let message =
                "references must be an array of objects with name, subject and version (from 1 on, or -1)";
            RegistryError::new(INVALID_SCHEMA, message)
        })?;
    }
    Ok(content)
}

fn reference(value: &Value) -> Option<SchemaReference> {
    let version: Version = match &value["version"] {
        Value::String(text) => text.parse().ok()?,
        number => number.to_string().parse().ok()?,
    };
    Some(SchemaReference::new(value["name"].as_str()?, value["subject"].as_str()?, version))
}

/// The document of a schema that was asked for by its id or guid.
pub(super) fn schema(schema: RegisteredSchema, audience: Audience) -> Value {
    let SchemaContent { kind, text, references, metadata, rule_set, .. } = schema.content;
    let mut document = json!({});
    document["schema"] = text.into();
    if kind != SchemaType::Avro || audience == Audience::Tolerant {
        document["schemaType"] = kind.as_str().into();
    }
    if !references.is_empty() {
        let document_of = |SchemaReference { name, subject, version, .. }| json!({"name": name, "subject": subject, "version": version.number()});
        document["references"] = references.into_iter().map(document_of).collect();
    }
    for (name, json) in [("metadata", metadata), ("ruleSet", rule_set)] {
        if let Some(json) = json {
            document[name] = stored(&json);
        }
    }
    if audience == Audience::Tolerant {
        document["subject"] = schema.subject.into();
        document["version"] = schema.version.into();
        document["guid"] = schema.guid.to_string().into();
        document["deleted"] = schema.deleted.into();
        if let Some(ms) = schema.registered_at_ms {
            document["ts"] = ms.into();
        }
    }
    document
}

/// The document of a subject's version.
pub(super) fn version(version: RegisteredSchema, audience: Audience) -> Value {
    let subject = version.subject.clone();
    let number = version.version;
    let id = version.id;
    let mut document = schema(version, audience);
    document["subject"] = subject.into();
    document["version"] = number.into();
    document["id"] = id.into();
    document
}
