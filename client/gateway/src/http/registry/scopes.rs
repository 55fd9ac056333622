//! `/config` and `/mode`: settings and modes of subjects, of contexts and of the whole registry.

use super::Call;
use super::documents::{object, stored, string};
use super::error::{RegistryError, Result};
use super::parameters::split_subject;
use serde_json::{Map, Value, json};
use strandline_client::schemas::code::{
    INVALID_COMPATIBILITY, INVALID_MODE, INVALID_RULE_SET, INVALID_SCHEMA, SUBJECT_NOT_FOUND,
};
use strandline_client::schemas::{Mode, Scope, ScopeSettings};

const NO_SETTINGS: u32 = 40408;
const NO_MODE: u32 = 40409;

/// Names of the settings in requests, and in the SDK.
const SETTINGS: [(&str, &str); 12] = [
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

/// The default context always has settings and a mode, if only inherited ones.
fn is_default_context(name: &str) -> bool {
    split_subject(name) == (".", "")
}

fn lacks(code: u32, name: &str, what: &str) -> RegistryError {
    let message =
        format!("{name:?} does not set its own {what}; add ?defaultToGlobal=true for what it inherits");
    RegistryError::new(code, message)
}

pub(super) async fn settings(call: Call) -> Result<Value> {
    let name = call.parameters.scope();
    let inherited = call.parameters.flag("defaultToGlobal")?;
    let mut scope = call.registry.scope(&name).await?;
    if inherited {
        scope.settings = None;
    } else if scope.settings.is_none() && !is_default_context(&name) {
        return Err(lacks(NO_SETTINGS, &name, "settings"));
    }
    Ok(document_of(scope))
}

pub(super) async fn remove_settings(call: Call) -> Result<Value> {
    Ok(document_of(call.registry.remove_settings(&call.parameters.scope()).await?))
}

/// The scope's own settings, or else the inherited ones. Clients expect a level in both.
fn document_of(scope: Scope) -> Value {
    let inherited_level = scope.settings_in_force.compatibility;
    let mut settings = scope.settings.unwrap_or(scope.settings_in_force);
    settings.compatibility = settings.compatibility.or(inherited_level);
    Value::Object(members_of(settings, "compatibilityLevel"))
}

/// The settings that are set. The level has one name in responses to `PUT`, and another in the rest.
fn members_of(settings: ScopeSettings, level_name: &str) -> Map<String, Value> {
    let json = |text: Option<String>| text.as_deref().map(stored);
    let members = [
        (level_name, settings.compatibility.map(|level| level.as_str().into())),
        ("compatibilityPolicy", settings.compatibility_policy.map(|policy| policy.as_str().into())),
        ("compatibilityGroup", settings.compatibility_group.map(Value::from)),
        ("normalize", settings.normalize.map(Value::from)),
        ("alias", settings.alias.map(Value::from)),
        ("validateFields", settings.validate_fields.map(Value::from)),
        ("validateRules", settings.validate_rules.map(Value::from)),
        ("validateNewSchemas", settings.validate_new_schemas.map(Value::from)),
        ("defaultMetadata", json(settings.default_metadata)),
        ("overrideMetadata", json(settings.override_metadata)),
        ("defaultRuleSet", json(settings.default_rule_set)),
        ("overrideRuleSet", json(settings.override_rule_set)),
    ];
    members.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

/// Responds with the scope's own settings and the removed ones. `null` or an empty string removes a setting.
pub(super) async fn set_settings(mut call: Call) -> Result<Value> {
    let mut settings = ScopeSettings::default();
    let mut unset = Vec::new();
    let mut changed = Map::new();
    for (name, field) in SETTINGS {
        let Some(value) = call.body.remove(name) else { continue };
        changed.insert(name.to_owned(), value.clone());
        if value.is_null() || (value == "" && matches!(name, "alias" | "compatibilityGroup")) {
            unset.push(field);
        } else {
            set(&mut settings, name, value)?;
        }
    }
    // Unknown members are ignored next to known ones. Alone they are a mistake, often `compatibilityLevel`.
    if changed.is_empty() {
        let names = SETTINGS.map(|(name, _)| name).join(", ");
        return Err(RegistryError::new(
            INVALID_COMPATIBILITY,
            format!("the body has none of the settings {names}"),
        ));
    }
    let scope = call.registry.set_settings(&call.parameters.scope(), &settings, &unset).await?;
    changed.extend(members_of(scope.settings.unwrap_or_default(), "compatibility"));
    Ok(Value::Object(changed))
}

fn set(settings: &mut ScopeSettings, name: &str, value: Value) -> Result<()> {
    let flag = |value: Value| {
        let flag = value.as_bool().or_else(|| value.as_str()?.parse().ok());
        flag.map(Some).ok_or_else(|| RegistryError::invalid(format!("{name} must be true or false")))
    };
    match name {
        "compatibility" => {
            settings.compatibility = Some(string(value, name, INVALID_COMPATIBILITY)?.parse()?)
        }
        "compatibilityPolicy" => {
            settings.compatibility_policy = Some(string(value, name, INVALID_COMPATIBILITY)?.parse()?);
        }
        "compatibilityGroup" => settings.compatibility_group = Some(string(value, name, 400)?),
        "normalize" => settings.normalize = flag(value)?,
        "alias" => settings.alias = Some(string(value, name, 400)?),
        "validateFields" => settings.validate_fields = flag(value)?,
        "validateRules" => settings.validate_rules = flag(value)?,
        "validateNewSchemas" => settings.validate_new_schemas = flag(value)?,
        "defaultMetadata" => settings.default_metadata = Some(object(value, name, INVALID_SCHEMA)?),
        "overrideMetadata" => settings.override_metadata = Some(object(value, name, INVALID_SCHEMA)?),
        "defaultRuleSet" => settings.default_rule_set = Some(object(value, name, INVALID_RULE_SET)?),
        "overrideRuleSet" => settings.override_rule_set = Some(object(value, name, INVALID_RULE_SET)?),
        _ => unreachable!("{name} is not in SETTINGS"),
    }
    Ok(())
}

pub(super) async fn mode(call: Call) -> Result<Value> {
    let name = call.parameters.scope();
    let inherited = call.parameters.flag("defaultToGlobal")?;
    let scope = call.registry.scope(&name).await?;
    let mode = if inherited || is_default_context(&name) { Some(scope.mode_in_force) } else { scope.mode };
    Ok(json!({"mode": mode.ok_or_else(|| lacks(NO_MODE, &name, "mode"))?.as_str()}))
}

/// `"mode":null` removes the mode.
pub(super) async fn set_mode(mut call: Call) -> Result<Value> {
    let name = call.parameters.scope();
    let force = call.parameters.flag("force")?;
    match call.body.remove("mode") {
        None => Err(RegistryError::new(INVALID_MODE, "the body has no member mode")),
        Some(Value::Null) => remove_any_mode(&call, &name).await.map(|_| json!({"mode": null})),
        Some(value) => {
            let mode: Mode = string(value, "mode", INVALID_MODE)?.parse()?;
            call.registry.set_mode(&name, mode, force).await?;
            Ok(json!({"mode": mode.as_str()}))
        }
    }
}

/// With `recursive`, removes the modes of a context's subjects one by one. After a failure it can be repeated.
pub(super) async fn remove_mode(call: Call) -> Result<Value> {
    let name = call.parameters.scope();
    let (context, subject) = split_subject(&name);
    let before = if call.parameters.flag("recursive")? && subject.is_empty() {
        let before = remove_any_mode(&call, &name).await?;
        for scope in call.registry.scopes(&format!(":{context}:")).await? {
            if scope.mode.is_some() && split_subject(&scope.name).0 == context {
                remove_any_mode(&call, &scope.name).await?;
            }
        }
        before
    } else {
        Some(call.registry.remove_mode(&name).await?)
    };
    let mode =
        before.and_then(|scope| scope.mode.or(is_default_context(&name).then_some(scope.mode_in_force)));
    Ok(mode.map_or_else(|| json!({}), |mode| json!({"mode": mode.as_str()})))
}

/// Removes the mode of a scope that need not have one, and returns the scope as it was.
async fn remove_any_mode(call: &Call, name: &str) -> Result<Option<Scope>> {
    match call.registry.remove_mode(name).await {
        Err(error) if error.registry_code() == Some(SUBJECT_NOT_FOUND) => Ok(None),
        before => Ok(Some(before?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_is_read_into_its_own_field() {
        let values = [json!("FULL"), json!("LENIENT"), json!(true), json!({})];
        for (name, field) in SETTINGS {
            let mut settings = ScopeSettings::default();
            assert!(values.iter().any(|value| set(&mut settings, name, value.clone()).is_ok()), "{name}");
            assert!(format!("{settings:?}").contains(&format!(" {field}: Some(")), "{name}: {settings:?}");
        }
    }
}
