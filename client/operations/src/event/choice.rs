//! The members `keySchema` and `valueSchema` of an event that is written. Pure.

use serde::Deserialize;
use serde_json::Value;
use utoipa::ToSchema;
use uuid::Uuid;

/// The schema with which to encode: by `id`, by `guid`, or by `subject` and `version`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, expecting = "a schema such as {\"id\":7} or {\"version\":\"latest\"}")]
pub struct SchemaChoice {
    #[schema(minimum = 1)]
    id: Option<u32>,
    /// Names the schema in a header of the record, and not by an id in front of the data.
    #[schema(value_type = Option<String>)]
    guid: Option<Uuid>,
    /// By default the name of the topic with `-key` or `-value`.
    subject: Option<String>,
    /// A number from 1, or `"latest"`, which is the default.
    version: Option<Value>,
    /// Full name of a Protobuf message; by default the first of its file.
    pub(super) message: Option<String>,
    /// Accepted and ignored: `strandline consume --decode --json` writes it.
    #[serde(default, rename = "type")]
    #[schema(ignore)]
    _kind: serde::de::IgnoredAny,
}

/// A way to look up a schema.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SchemaLookup {
    /// By its id in the default context.
    Id(u32),
    /// By its guid, with the id that the schema must have, if one is given.
    Guid(Uuid, Option<u32>),
    /// By subject and version. `None` is the latest version.
    Subject(String, Option<u32>),
}

impl SchemaChoice {
    /// Checks the members. `own_subject` returns the subject that is named after the topic.
    pub(super) fn lookup(&self, own_subject: impl FnOnce() -> String) -> Result<SchemaLookup, String> {
        let by_subject = self.subject.is_some() || self.version.is_some();
        match (self.guid, self.id, by_subject) {
            (Some(guid), id, false) => Ok(SchemaLookup::Guid(guid, id)),
            (None, Some(id), false) => Ok(SchemaLookup::Id(id)),
            (None, None, true) => {
                let subject = self.subject.clone().unwrap_or_else(own_subject);
                // Readers look up the id of a record in the default context, where it is another schema.
                if subject.starts_with(":.") && !subject.starts_with(":.:") {
                    return Err(format!(
                        "subject {subject:?} is in another context, whose ids mean other schemas to readers; \
                         name the schema by its \"guid\""
                    ));
                }
                Ok(SchemaLookup::Subject(subject, version(self.version.as_ref())?))
            }
            (None, None, false) => {
                Err("give an \"id\", a \"guid\", a \"subject\" or a \"version\"".to_owned())
            }
            (.., true) => Err("give an id or a guid, or a subject and a version, not both".to_owned()),
        }
    }
}

fn version(given: Option<&Value>) -> Result<Option<u32>, String> {
    // The registry's API also writes -1 for the latest version.
    let Some(given) = given.filter(|given| **given != "latest" && **given != -1) else { return Ok(None) };
    let number = given.as_i64().filter(|number| (1..=i64::from(i32::MAX)).contains(number));
    match number.and_then(|number| u32::try_from(number).ok()) {
        Some(number) => Ok(Some(number)),
        None => Err("\"version\" must be a number from 1, or \"latest\"".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lookup(json: &str) -> Result<SchemaLookup, String> {
        let choice: SchemaChoice = serde_json::from_str(json).map_err(|error| error.to_string())?;
        choice.lookup(|| "t-value".to_owned())
    }

    #[test]
    fn a_schema_is_chosen_by_id_guid_or_subject() {
        let subject = |name: &str, version| SchemaLookup::Subject(name.to_owned(), version);
        for (json, expected) in [
            (r#"{"id":7,"message":"a.B"}"#, SchemaLookup::Id(7)),
            (
                r#"{"id":7,"guid":"00000000-0000-0000-0000-000000000009"}"#,
                SchemaLookup::Guid(Uuid::from_u128(9), Some(7)),
            ),
            (r#"{"subject":"s"}"#, subject("s", None)),
            (r#"{"subject":"s","version":3}"#, subject("s", Some(3))),
            (r#"{"version":"latest"}"#, subject("t-value", None)),
            (r#"{"version":-1}"#, subject("t-value", None)),
        ] {
            assert_eq!(lookup(json), Ok(expected), "{json}");
        }
    }

    #[test]
    fn an_unclear_choice_is_refused_with_the_reason() {
        for (json, says) in [
            ("{}", "give an \"id\""),
            ("7", "a schema such as"),
            (r#"{"id":7,"version":1}"#, "not both"),
            (r#"{"id":4294967303}"#, "u32"),
            (r#"{"ID":7}"#, "unknown field"),
            (r#"{"guid":"7"}"#, "UUID"),
            (r#"{"version":0}"#, "from 1"),
            (r#"{"version":1.5}"#, "from 1"),
            (r#"{"version":4294967297}"#, "from 1"),
            (r#"{"subject":":.old:s"}"#, "another context"),
        ] {
            let why = lookup(json).expect_err(json);
            assert!(why.contains(says), "{json}: {why}");
        }
    }
}
