//! Metadata and rule sets of schemas, which Confluent calls a data contract. The registry checks their form, merges
//! them with those of the settings and stores them; serializers carry them out.
//!
//! Equal values are written as equal texts. Members that this release does not know are kept.

use super::error::{Code, RegistryError, excerpt, invalid_schema};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The property in which a schema may carry its own version.
const VERSION_PROPERTY: &str = "confluent:version";
/// Longest name of a rule, in characters.
const MAX_RULE_NAME: usize = 64;
/// Most opening brackets in new metadata or a new rule set. An object takes kilobytes while it is merged and compared.
const MAX_BRACKETS: usize = 20_000;

type Members = BTreeMap<String, Value>;

/// The metadata and the rule set of a schema. In a request, an empty one keeps that of the latest version from being
/// inherited.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contract {
    pub metadata: Option<Metadata>,
    pub rule_set: Option<RuleSet>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Metadata {
    #[serde(deserialize_with = "or_default", skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<String, BTreeSet<String>>,
    #[serde(deserialize_with = "texts", skip_serializing_if = "BTreeMap::is_empty")]
    pub properties: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_default", skip_serializing_if = "BTreeSet::is_empty")]
    sensitive: BTreeSet<String>,
    #[serde(flatten, deserialize_with = "without_nulls")]
    others: Members,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RuleSet {
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    migration_rules: Vec<Rule>,
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    domain_rules: Vec<Rule>,
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    encoding_rules: Vec<Rule>,
    #[serde(flatten, deserialize_with = "without_nulls")]
    others: Members,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Rule {
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    doc: Option<String>,
    #[serde(deserialize_with = "or_default")]
    kind: RuleKind,
    #[serde(deserialize_with = "or_default")]
    mode: RuleMode,
    r#type: Option<String>,
    #[serde(deserialize_with = "or_default", skip_serializing_if = "BTreeSet::is_empty")]
    tags: BTreeSet<String>,
    #[serde(deserialize_with = "texts", skip_serializing_if = "BTreeMap::is_empty")]
    params: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expr: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_success: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_failure: Option<String>,
    #[serde(deserialize_with = "or_default")]
    disabled: bool,
    #[serde(flatten, deserialize_with = "without_nulls")]
    others: Members,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum RuleKind {
    #[default]
    Transform,
    Condition,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum RuleMode {
    Upgrade,
    Downgrade,
    UpDown,
    Write,
    Read,
    #[default]
    WriteRead,
}

/// Checks the metadata of a schema, and returns it as the registry would store it.
pub fn stored_metadata(json: &str) -> Result<Arc<str>, String> {
    let contract = Contract::parse_new(Some(json), None).map_err(|error| error.to_string())?;
    Ok(contract.metadata_text().unwrap_or_default())
}

/// Checks the rule set of a schema, and returns it as the registry would store it.
pub fn stored_rule_set(json: &str) -> Result<Arc<str>, String> {
    let contract = Contract::parse_new(None, Some(json)).map_err(|error| error.to_string())?;
    Ok(contract.rule_set_text().unwrap_or_default())
}

fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(from: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

fn without_nulls<'de, D: Deserializer<'de>>(from: D) -> Result<Members, D::Error> {
    Ok(Members::deserialize(from)?.into_iter().filter(|(_, value)| !value.is_null()).collect())
}

/// Reads a map of strings. Integers and booleans count as their text, as in the Java client.
fn texts<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, String>, D::Error> {
    let text = |(key, value): (String, Value)| match value {
        Value::String(text) => Ok((key, text)),
        value if value.is_boolean() || value.is_i64() || value.is_u64() => Ok((key, value.to_string())),
        _ => Err(serde::de::Error::custom(format!("the value of '{}' must be a string", excerpt(&key)))),
    };
    or_default::<_, Members>(from)?.into_iter().map(text).collect()
}

impl Contract {
    /// Like [`parse`](Self::parse), with a limit that stored contracts may exceed.
    pub fn parse_new(metadata: Option<&str>, rule_set: Option<&str>) -> Result<Self, RegistryError> {
        if [metadata, rule_set]
            .into_iter()
            .flatten()
            .any(|json| json.matches(['{', '[']).count() > MAX_BRACKETS)
        {
            return Err(invalid_schema(format!(
                "metadata and rule sets may have {MAX_BRACKETS} objects and arrays each"
            )));
        }
        Self::parse(metadata, rule_set)
    }

    /// Reads and checks the two JSON objects.
    pub fn parse(metadata: Option<&str>, rule_set: Option<&str>) -> Result<Self, RegistryError> {
        let metadata = metadata.map(serde_json::from_str).transpose();
        let metadata =
            metadata.map_err(|error| invalid_schema(format!("its metadata is not valid: {error}")))?;
        let invalid = |why: String| Code::InvalidRules.because(format!("invalid rule set: {why}"));
        let rule_set: Option<RuleSet> =
            rule_set.map(serde_json::from_str).transpose().map_err(|error| invalid(error.to_string()))?;
        rule_set.as_ref().map_or(Ok(()), RuleSet::check).map_err(invalid)?;
        Ok(Contract { metadata, rule_set })
    }

    pub fn metadata_text(&self) -> Option<Arc<str>> {
        self.metadata.as_ref().map(text_of)
    }

    pub fn rule_set_text(&self) -> Option<Arc<str>> {
        self.rule_set.as_ref().map(text_of)
    }

    pub fn property(&self, name: &str) -> Option<&str> {
        self.metadata.as_ref()?.properties.get(name).map(String::as_str)
    }

    /// Takes the metadata or the rule set of `previous` where this has none.
    pub fn or(self, previous: Contract) -> Self {
        Contract {
            metadata: self.metadata.or(previous.metadata),
            rule_set: self.rule_set.or(previous.rule_set),
        }
    }

    /// Merges two contracts. Tags, properties and rules of `over` replace those with the same name.
    pub fn overlaid(self, over: Contract) -> Self {
        fn merge<T>(under: Option<T>, over: Option<T>, both: fn(T, T) -> T) -> Option<T> {
            match (under, over) {
                (Some(under), Some(over)) => Some(both(under, over)),
                (under, over) => under.or(over),
            }
        }
        Contract {
            metadata: merge(self.metadata, over.metadata, Metadata::overlaid),
            rule_set: merge(self.rule_set, over.rule_set, RuleSet::overlaid),
        }
    }

    /// The version that the metadata names.
    pub fn version(&self) -> Option<&str> {
        self.property(VERSION_PROPERTY)
    }

    pub fn set_version(&mut self, version: u32) {
        self.metadata
            .get_or_insert_default()
            .properties
            .insert(VERSION_PROPERTY.to_owned(), version.to_string());
    }

    /// The contract without the version that its metadata names, and without empty parts.
    pub fn essence(mut self) -> Self {
        if let Some(metadata) = &mut self.metadata {
            metadata.properties.remove(VERSION_PROPERTY);
        }
        self.without_empty_parts()
    }

    pub fn without_empty_parts(mut self) -> Self {
        self.metadata.take_if(|metadata| *metadata == Metadata::default());
        self.rule_set.take_if(|rule_set| *rule_set == RuleSet::default());
        self
    }
}

fn text_of<T: Serialize>(value: &T) -> Arc<str> {
    serde_json::to_string(value).expect("all keys are strings").into()
}

impl Metadata {
    fn overlaid(mut self, over: Metadata) -> Self {
        self.tags.extend(over.tags);
        self.properties.extend(over.properties);
        self.sensitive.extend(over.sensitive);
        self.others.extend(over.others);
        self
    }
}

impl RuleSet {
    fn overlaid(mut self, over: RuleSet) -> Self {
        for (rules, over) in [
            (&mut self.migration_rules, over.migration_rules),
            (&mut self.domain_rules, over.domain_rules),
            (&mut self.encoding_rules, over.encoding_rules),
        ] {
            let replaced: BTreeSet<&str> = over.iter().map(|rule| &*rule.name).collect();
            rules.retain(|rule| !replaced.contains(&*rule.name));
            rules.extend(over);
        }
        self.others.extend(over.others);
        self
    }

    pub fn check(&self) -> Result<(), String> {
        let migrating = self.migration_rules.iter().map(|rule| (rule, true));
        let others = self.domain_rules.iter().chain(&self.encoding_rules).map(|rule| (rule, false));
        let mut names = BTreeSet::new();
        for (rule, migrates) in migrating.chain(others) {
            let checked = match names.insert(&rule.name) {
                true => rule.check(migrates),
                false => Err("has the name of another rule"),
            };
            checked.map_err(|why| format!("rule '{}' {why}", excerpt(&rule.name)))?;
        }
        Ok(())
    }
}

impl Rule {
    fn check(&self, migrates: bool) -> Result<(), &'static str> {
        let name = &self.name;
        let is_named = name.starts_with(|c: char| c.is_alphabetic() || c == '_')
            && name.chars().all(|c| c.is_alphanumeric() || c == '_' || c == '-')
            && name.chars().count() <= MAX_RULE_NAME;
        let has_two_actions =
            [&self.on_success, &self.on_failure].into_iter().flatten().any(|a| a.contains(','));
        if !is_named {
            Err("needs a name of up to 64 letters, digits, _ and -, which begins with a letter or _")
        } else if self.r#type.is_none() {
            Err("has no type")
        } else if migrates != matches!(self.mode, RuleMode::Upgrade | RuleMode::Downgrade | RuleMode::UpDown)
        {
            Err(
                "has the wrong mode: UPGRADE, DOWNGRADE or UPDOWN for migration rules, WRITE, READ or WRITEREAD for others",
            )
        } else if has_two_actions && !matches!(self.mode, RuleMode::UpDown | RuleMode::WriteRead) {
            Err("has two actions, which only the modes WRITEREAD and UPDOWN allow")
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_metadata(text: &str) -> Contract {
        Contract::parse(Some(text), None).unwrap()
    }

    #[test]
    fn equal_metadata_has_one_text_and_keeps_unknown_members() {
        let contract =
            of_metadata(r#"{"new":[1],"gone":null,"properties":{"b":2,"a":"x"},"tags":null,"sensitive":[]}"#);
        assert_eq!(&*contract.metadata_text().unwrap(), r#"{"properties":{"a":"x","b":"2"},"new":[1]}"#);
        for wrong in
            ["7", "{", r#"{"properties":{"a":{}}}"#, r#"{"properties":{"a":1.10}}"#, r#"{"tags":[]}"#]
        {
            assert!(Contract::parse(Some(wrong), None).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_overlay_replaces_properties_and_rules_of_the_same_name() {
        let contract = |properties: &str, rules: &[(&str, &str)]| {
            let rules = rules.iter().map(|(name, kind)| format!(r#"{{"name":"{name}","type":"{kind}"}}"#));
            let rules = format!(r#"{{"domainRules":[{}]}}"#, rules.collect::<Vec<_>>().join(","));
            Contract::parse(Some(&format!(r#"{{"properties":{properties}}}"#)), Some(&rules)).unwrap()
        };
        let under = contract(r#"{"a":"1","b":"1"}"#, &[("x", "OLD"), ("y", "OLD")]);
        let merged = under.overlaid(contract(r#"{"b":"2"}"#, &[("x", "NEW")]));
        assert_eq!(merged, contract(r#"{"a":"1","b":"2"}"#, &[("y", "OLD"), ("x", "NEW")]));
    }

    #[test]
    fn rules_that_no_serializer_could_carry_out_are_refused() {
        for (rules, why) in [
            (r#"{"domainRules":[{"type":"CEL"}]}"#, "needs a name"),
            (r#"{"domainRules":[{"name":"a"}]}"#, "has no type"),
            (r#"{"migrationRules":[{"name":"a","type":"CEL"}]}"#, "wrong mode"),
            (r#"{"domainRules":[{"name":"a","type":"CEL","mode":"SOON"}]}"#, "unknown variant"),
            (
                r#"{"domainRules":[{"name":"a","type":"T","mode":"READ","onFailure":"DLQ,NONE"}]}"#,
                "two actions",
            ),
            (
                r#"{"domainRules":[{"name":"a","type":"T"}],"encodingRules":[{"name":"a","type":"T"}]}"#,
                "another rule",
            ),
        ] {
            let error = Contract::parse(None, Some(rules)).unwrap_err();
            assert!(
                matches!(&error, RegistryError::Refused(Code::InvalidRules, text) if text.contains(why)),
                "{error}"
            );
        }
    }
}
