//! Settings of subjects and contexts: their values, and how they are inherited.

use super::compatibility::Level;
use super::contract::Contract;
use super::error::{Code, RegistryError, excerpt};
use std::sync::Arc;
use strandline_metadata::registry::{Refusal, Registry, Settings, Subject};
use strandline_schema::Policy;

/// Names of the settings in the metadata.
pub mod key {
    pub const LEVEL: &str = "compatibilityLevel";
    pub const POLICY: &str = "compatibilityPolicy";
    pub const GROUP: &str = "compatibilityGroup";
    pub const NORMALIZE: &str = "normalize";
    pub const ALIAS: &str = "alias";
    pub const VALIDATE_FIELDS: &str = "validateFields";
    pub const VALIDATE_RULES: &str = "validateRules";
    pub const VALIDATE_NEW_SCHEMAS: &str = "validateNewSchemas";
    pub const DEFAULT_METADATA: &str = "defaultMetadata";
    pub const OVERRIDE_METADATA: &str = "overrideMetadata";
    pub const DEFAULT_RULE_SET: &str = "defaultRuleSet";
    pub const OVERRIDE_RULE_SET: &str = "overrideRuleSet";
}

/// Longest value of a setting, in bytes.
const MAX_VALUE_BYTES: usize = 64 << 10;

/// The effective settings of a subject or context. Each comes from the narrowest scope that has it, but an alias is not
/// inherited.
#[derive(Debug)]
pub struct EffectiveSettings(pub Settings);

impl EffectiveSettings {
    pub fn of(registry: &Registry, scope: &Subject) -> Self {
        let mut settings = registry.scope(scope).map(|own| own.settings.clone()).unwrap_or_default();
        let all = registry.scopes_in_force(scope).flat_map(|scope| &scope.settings);
        for (name, value) in all.filter(|(name, _)| &***name != key::ALIAS) {
            settings.entry(name.clone()).or_insert_with(|| value.clone());
        }
        settings.entry(key::LEVEL.into()).or_insert_with(|| Level::DEFAULT.name.into());
        EffectiveSettings(settings)
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|value| &**value)
    }

    pub fn level(&self) -> Level {
        self.get(key::LEVEL).and_then(Level::named).unwrap_or(Level::DEFAULT)
    }

    pub fn policy(&self) -> Policy {
        if self.get(key::POLICY) == Some("LENIENT") { Policy::Lenient } else { Policy::Strict }
    }

    pub fn normalizes(&self) -> bool {
        self.get(key::NORMALIZE) == Some("true")
    }

    pub fn validates_new_schemas(&self) -> bool {
        self.get(key::VALIDATE_NEW_SCHEMAS) != Some("false")
    }

    /// The metadata and rules that go under and over those of a new schema.
    pub fn contracts(&self) -> Result<(Contract, Contract), RegistryError> {
        Ok((
            Contract::parse(self.get(key::DEFAULT_METADATA), self.get(key::DEFAULT_RULE_SET))?,
            Contract::parse(self.get(key::OVERRIDE_METADATA), self.get(key::OVERRIDE_RULE_SET))?,
        ))
    }
}

/// Reads the name of a subject in a request, and follows its alias by one step.
pub fn resolve(registry: &Registry, name: &str) -> Subject {
    let subject = Subject::parse(name);
    alias_target(registry, &subject).unwrap_or(subject)
}

/// The other subject for which this one stands.
pub fn alias_target(registry: &Registry, subject: &Subject) -> Option<Subject> {
    let alias = registry.subjects().get(subject)?.scope.settings.get(key::ALIAS)?;
    Some(Subject::parse_in(&subject.context, alias)).filter(|target| target != subject)
}

/// Checks the value of a setting of `scope`, and returns it as it is stored.
pub fn checked(scope: &Subject, name: &str, value: &str) -> Result<Arc<str>, RegistryError> {
    if value.len() > MAX_VALUE_BYTES {
        let why = format!("{name} has {} bytes, a setting at most {MAX_VALUE_BYTES}", value.len());
        return Err(Code::TooLarge.because(why));
    }
    let invalid = |allowed: &str| {
        Code::InvalidLevel.because(format!("invalid {name} '{}'; use {allowed}", excerpt(value)))
    };
    match name {
        key::LEVEL => match Level::named(value) {
            Some(level) => Ok(level.name.into()),
            None => Err(invalid(&format!("one of {}", Level::ALL.map(|level| level.name).join(", ")))),
        },
        key::POLICY => match &*value.to_ascii_uppercase() {
            known @ ("STRICT" | "LENIENT") => Ok(known.into()),
            _ => Err(invalid("STRICT or LENIENT")),
        },
        key::ALIAS => {
            Subject::parse_in(&scope.context, value).check().map_err(Refusal::InvalidSubject)?;
            Ok(value.into())
        }
        key::DEFAULT_METADATA | key::OVERRIDE_METADATA => {
            Ok(Contract::parse_new(Some(value), None)?.metadata_text().unwrap_or_default())
        }
        key::DEFAULT_RULE_SET | key::OVERRIDE_RULE_SET => {
            Ok(Contract::parse_new(None, Some(value))?.rule_set_text().unwrap_or_default())
        }
        _ => Ok(value.into()),
    }
}
