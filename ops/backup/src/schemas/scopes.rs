//! Settings under the names of Confluent's HTTP API.

use serde_json::{Map, Value, json};
use strandline_client::schemas::ScopeSettings;

/// The settings, by their names in the HTTP API and in the SDK.
pub const KEYS: [(&str, &str); 12] = [
    ("compatibility", "compatibility"),
    ("compatibilityPolicy", "compatibility_policy"),
    ("compatibilityGroup", "compatibility_group"),
    ("normalize", "normalize"),
    ("alias", "alias"),
    ("validateFields", "validate_fields"),
    ("validateRules", "validate_rules"),
    ("validateNewSchemas", "validate_new_schemas"),
    ("defaultMetadata", "default_metadata"),
    ("overrideMetadata", "override_metadata"),
    ("defaultRuleSet", "default_rule_set"),
    ("overrideRuleSet", "override_rule_set"),
];

/// Returns the settings that are set, in the order of [`KEYS`].
pub fn values(settings: &ScopeSettings) -> Vec<(&'static str, Value)> {
    let object = |json: &Option<String>| json!(json.as_deref().and_then(|json| json.parse::<Value>().ok()));
    let values = [
        json!(settings.compatibility.map(|level| level.as_str())),
        json!(settings.compatibility_policy.map(|policy| policy.as_str())),
        json!(settings.compatibility_group),
        json!(settings.normalize),
        json!(settings.alias),
        json!(settings.validate_fields),
        json!(settings.validate_rules),
        json!(settings.validate_new_schemas),
        object(&settings.default_metadata),
        object(&settings.override_metadata),
        object(&settings.default_rule_set),
        object(&settings.override_rule_set),
    ];
    KEYS.iter().map(|(name, _)| *name).zip(values).filter(|(_, value)| !value.is_null()).collect()
}

/// Returns the name under which the API shows a setting.
pub fn shown_as(key: &str) -> &str {
    if key == "compatibility" { "compatibilityLevel" } else { key }
}

/// Returns the SDK's name of a setting.
pub fn field(name: &str) -> Option<&'static str> {
    KEYS.iter().find(|(key, _)| shown_as(key) == name).map(|(_, field)| *field)
}

/// Returns the members of another registry's settings that are set and have a meaning here.
pub fn known(mut members: Map<String, Value>) -> Map<String, Value> {
    if let Some(level) = members.remove("compatibility") {
        members.entry("compatibilityLevel").or_insert(level);
    }
    members.retain(|name, value| !value.is_null() && field(name).is_some());
    members
}

pub fn to_members(settings: &ScopeSettings) -> Map<String, Value> {
    values(settings).into_iter().map(|(key, value)| (shown_as(key).to_owned(), value)).collect()
}

/// Returns settings of which only `name` is set.
pub fn with_one(name: &str, value: &Value) -> Result<ScopeSettings, String> {
    let text = || value.as_str().ok_or_else(|| format!("{value} is not a text"));
    let flag = || value.as_bool().map(Some).ok_or_else(|| format!("{value} is neither true nor false"));
    let invalid = |error: strandline_client::Error| error.to_string();
    let mut settings = ScopeSettings::default();
    match name {
        "compatibilityLevel" => settings.compatibility = Some(text()?.parse().map_err(invalid)?),
        "compatibilityPolicy" => settings.compatibility_policy = Some(text()?.parse().map_err(invalid)?),
        "compatibilityGroup" => settings.compatibility_group = Some(text()?.to_owned()),
        "normalize" => settings.normalize = flag()?,
        "alias" => settings.alias = Some(text()?.to_owned()),
        "validateFields" => settings.validate_fields = flag()?,
        "validateRules" => settings.validate_rules = flag()?,
        "validateNewSchemas" => settings.validate_new_schemas = flag()?,
        "defaultMetadata" => settings.default_metadata = Some(value.to_string()),
        "overrideMetadata" => settings.override_metadata = Some(value.to_string()),
        "defaultRuleSet" => settings.default_rule_set = Some(value.to_string()),
        "overrideRuleSet" => settings.override_rule_set = Some(value.to_string()),
        _ => return Err("there is no such setting".to_owned()),
    }
    Ok(settings)
}

/// Whether two values of a setting mean the same. Registries differ in whether they write empty members.
pub fn is_same(a: Option<&Value>, b: Option<&Value>) -> bool {
    a.and_then(essence) == b.and_then(essence)
}

fn essence(value: &Value) -> Option<Value> {
    match value {
        Value::Null => None,
        Value::Array(items) => {
            (!items.is_empty()).then(|| items.iter().map(|item| essence(item).unwrap_or_default()).collect())
        }
        Value::Object(members) => {
            let members = members.iter().filter(|(name, value)| *name != "disabled" || **value != false);
            let kept: Map<_, _> =
                members.filter_map(|(name, value)| Some((name.clone(), essence(value)?))).collect();
            (!kept.is_empty()).then_some(Value::Object(kept))
        }
        other => Some(other.clone()),
    }
}
