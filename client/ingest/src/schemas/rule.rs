//! An entry of `schemas` in the rules: a schema, and the events or records that must match it. Pure.

use crate::normalise::{NormalisedEvent, composed};
use crate::tenant::Tenant;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use strandline_input::trimmed;
use strandline_schema::{Schema, SchemaType};

/// Beginning of the names of the pipeline's own topics.
pub(super) const OWN_TOPICS: &str = "ingest.";
/// Maximum number of rules with their own schema. Every gateway keeps all of these compiled.
const MAX_INLINE: usize = 100;

/// An entry of `[[ingest.schemas]]`. It has either a `subject` or a `schema`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SchemaRule {
    /// The subject in the registry; empty if the rule has its own schema.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subject: String,
    /// Its version. `None` is the latest one at the event's arrival.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// Restricts the rule to events of this client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// Restricts the rule to events with this metric.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metric: Option<String>,
    /// Restricts the rule to the events or records of this tenant.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<Tenant>,
    /// Applies the rule to the values that are written to this topic over HTTP, and not to events.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// A JSON Schema, or a string with its text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema: Option<Value>,
}

impl SchemaRule {
    /// Like [`check`](Self::check), for all rules of a document.
    pub(crate) fn check_all(rules: &[SchemaRule]) -> Result<(), String> {
        let inline: Vec<&Value> = rules.iter().filter_map(|rule| rule.schema.as_ref()).collect();
        if inline.len() > MAX_INLINE {
            return Err(format!(
                "ingest.schemas has {} rules with a schema, the maximum is {MAX_INLINE}; keep others in the registry",
                inline.len()
            ));
        }
        check_patterns(&inline)?;
        rules.iter().try_for_each(SchemaRule::check)
    }

    /// Returns the first invalid key, and why it is invalid.
    pub(crate) fn check(&self) -> Result<(), String> {
        let subject = Some(&self.subject).filter(|subject| !subject.is_empty());
        let names =
            [("subject", subject), ("client", self.client.as_ref()), ("metric", self.metric.as_ref())];
        for (key, name) in names {
            // Such a name would match no event, and the rule would silently check none.
            if name.is_some_and(|name| name.is_empty() || trimmed(name) != name) {
                return Err(format!(
                    "ingest.schemas.{key} must not be empty, nor begin or end with white space"
                ));
            }
        }
        if subject.is_some() == self.schema.is_some() {
            return Err("each of ingest.schemas needs either a subject of the registry or a schema".into());
        }
        if let Some(topic) = &self.topic {
            self.check_topic(topic)?;
        }
        match self.version {
            Some(_) if subject.is_none() => Err("ingest.schemas.version needs a subject".into()),
            Some(version) if version == 0 || i32::try_from(version).is_err() => Err(format!(
                "ingest.schemas.version = {version} must be from 1 to {}; leave it out for the latest",
                i32::MAX
            )),
            _ => self.inline().map(drop),
        }
    }

    fn check_topic(&self, topic: &str) -> Result<(), String> {
        let why = if !strandline_gateway::extension::is_topic_name(topic) {
            "is not the name of a topic"
        } else if topic.starts_with(OWN_TOPICS) {
            "belongs to the pipeline; a rule without a topic applies to its events"
        } else if self.client.is_some() || self.metric.is_some() {
            "cannot be combined with client or metric, which only events have"
        } else {
            return Ok(());
        };
        Err(format!("ingest.schemas.topic = {topic:?} {why}"))
    }

    /// Compiles the rule's own schema. It can refer only to itself.
    pub(super) fn inline(&self) -> Result<Option<Schema>, String> {
        let Some(schema) = &self.schema else { return Ok(None) };
        let text = schema.as_str().map_or_else(|| schema.to_string(), str::to_owned);
        let unusable =
            |why: String| format!("ingest.schemas.schema for {} is not usable: {why}", self.selection());
        let schema =
            Schema::parse(SchemaType::Json, &text, &[]).map_err(|error| unusable(error.to_string()))?;
        match schema.encoding_obstacle() {
            Some(obstacle) => Err(unusable(obstacle.to_owned())),
            None => Ok(Some(schema)),
        }
    }

    /// Names the events or records that the rule selects.
    pub(super) fn selection(&self) -> String {
        let tenant = self.tenant.as_ref().map(Tenant::to_string);
        let keys =
            [("topic", &self.topic), ("tenant", &tenant), ("client", &self.client), ("metric", &self.metric)];
        let named = keys.into_iter().filter_map(|(key, name)| Some(format!("{key} {}", name.as_ref()?)));
        named.reduce(|all, one| format!("{all}, {one}")).unwrap_or_else(|| "all events".into())
    }

    pub(super) fn applies_to(&self, found: &NormalisedEvent) -> bool {
        self.topic.is_none()
            && self.covers(&found.tenant)
            && self.client.as_ref().is_none_or(|client| composed(client) == found.event.client)
            && self.metric.as_ref().is_none_or(|metric| composed(metric) == found.event.metric)
    }

    pub(super) fn covers(&self, tenant: &Tenant) -> bool {
        self.tenant.as_ref().is_none_or(|own| own == tenant)
    }
}

/// Applies the limits for the patterns of one schema to those of all schemas together. A pattern of a few bytes may
/// take megabytes when it is compiled.
fn check_patterns(schemas: &[&Value]) -> Result<(), String> {
    let of_schema = |schema: &&Value| {
        let parsed = schema.as_str().map(serde_json::from_str::<Value>).transpose();
        let parsed = parsed.map_err(|error| format!("ingest.schemas.schema is not usable: {error}"))?;
        let mut found = BTreeSet::new();
        find_patterns(parsed.as_ref().unwrap_or(*schema), &mut found);
        Ok(found)
    };
    let mut each = schemas.iter().map(of_schema).collect::<Result<Vec<BTreeSet<String>>, String>>()?;
    each.retain(|found| !found.is_empty());
    if each.len() < 2 {
        return Ok(());
    }
    let mut all = BTreeSet::new();
    for (number, pattern) in each.into_iter().flatten().enumerate() {
        // Each schema compiles its own copy, so a repeated pattern takes another share of the memory.
        if !all.insert(pattern) {
            all.insert(format!("repeated {number}"));
        }
    }
    let all: Vec<Value> = all.iter().map(|pattern| json!({ "type": "string", "pattern": pattern })).collect();
    let text = json!({ "anyOf": all }).to_string();
    let unusable = |why: &str| {
        format!(
            "the patterns of ingest.schemas are not usable together: {why}; keep large schemas in the registry"
        )
    };
    let joined = Schema::parse(SchemaType::Json, &text, &[]).map_err(|error| unusable(&error.to_string()))?;
    joined.encoding_obstacle().map_or(Ok(()), |obstacle| Err(unusable(obstacle)))
}

/// Collects patterns at any place, because a `$ref` can make a subschema of any. The parsers limit the depth.
fn find_patterns(value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| find_patterns(item, found)),
        Value::Object(members) => {
            found.extend(members.get("pattern").and_then(Value::as_str).map(str::to_owned));
            if let Some(Value::Object(patterns)) = members.get("patternProperties") {
                found.extend(patterns.keys().cloned());
            }
            members.values().for_each(|member| find_patterns(member, found));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str) -> Result<(), String> {
        toml::from_str::<SchemaRule>(text).map_err(|error| error.to_string())?.check()
    }

    #[test]
    fn a_rule_that_could_check_nothing_is_refused() {
        for text in [
            "subject = 's'\ntopic = 'orders'\ntenant = 'acme'",
            "schema = { type = 'object', required = ['id'] }",
            r#"schema = '{"properties":{"a":{"const":null}}}'"#,
        ] {
            assert_eq!(check(text), Ok(()), "{text}");
        }
        for (text, why) in [
            ("metric = 'a'", "either a subject"),
            ("subject = 's'\nschema = {}", "either a subject"),
            ("schema = {}\nversion = 1", "needs a subject"),
            ("schema = {}\ntopic = 'a b'", "not the name of a topic"),
            ("schema = {}\ntopic = 'ingest.events'", "belongs to the pipeline"),
            ("schema = {}\ntopic = 'a'\nmetric = 'b'", "cannot be combined"),
            ("schema = { type = 'numbr' }\nmetric = 'a'", "schema for metric a is not usable"),
            ("schema = '{'", "not usable"),
            ("schema = { pattern = '(?=a)' }", "not usable"),
            ("schema = { '$ref' = 'http://schemas.invalid/order.json' }", "not usable"),
            ("schema = { '$ref' = 'file:///no/such/order.json' }", "not usable"),
        ] {
            let found = check(text).expect_err(text);
            assert!(found.contains(why), "{text}: {found}");
        }
    }

    #[test]
    fn the_schemas_of_a_document_share_their_limits() {
        let check = |schema: Value, count: usize| {
            SchemaRule::check_all(&vec![SchemaRule { schema: Some(schema), ..SchemaRule::default() }; count])
        };
        assert_eq!(check(json!({ "properties": { "a": { "pattern": "^[A-Z]{3}$" } } }), 3), Ok(()));
        let large = json!({ "items": [{ "patternProperties": { "a{90000}": true } }] });
        for (schema, count, why) in [
            (json!(true), MAX_INLINE + 1, "the maximum is 100"),
            (json!(large.to_string()), MAX_INLINE, "not usable together"),
            (large, MAX_INLINE, "not usable together"),
        ] {
            let found = check(schema, count).expect_err(why);
            assert!(found.contains(why), "{found}");
        }
    }
}
