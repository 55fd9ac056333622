//! Settings and modes of subjects, of contexts and of the whole registry.

use super::types::spelled;
use super::{Schemas, code};
use crate::call::Effect;
use crate::error::{Error, Result};
use futures::future::BoxFuture;
use strandline_wire::v1;
use strandline_wire::v1::registry_scope_request::Change;

/// Name of the scope that all contexts inherit from.
pub const GLOBAL_SCOPE: &str = ":.__GLOBAL:";

spelled! {
    /// The condition that a new version of a subject must meet.
    Compatibility, "compatibility level", code::INVALID_COMPATIBILITY, {
        /// Every schema is accepted.
        None = "NONE",
        /// It reads data of the latest version.
        #[default]
        Backward = "BACKWARD",
        /// It reads data of all versions.
        BackwardTransitive = "BACKWARD_TRANSITIVE",
        /// The latest version reads its data.
        Forward = "FORWARD",
        /// All versions read its data.
        ForwardTransitive = "FORWARD_TRANSITIVE",
        /// Both `Backward` and `Forward`.
        Full = "FULL",
        /// Both `BackwardTransitive` and `ForwardTransitive`.
        FullTransitive = "FULL_TRANSITIVE",
    }
}

spelled! {
    /// How JSON Schemas are compared.
    CompatibilityPolicy, "compatibility policy", code::INVALID_COMPATIBILITY, {
        /// An optional property must not be added to an open object.
        #[default]
        Strict = "STRICT",
        /// Optional properties may be added to open objects.
        Lenient = "LENIENT",
    }
}

spelled! {
    /// The changes that a scope accepts.
    Mode, "mode", code::INVALID_MODE, {
        /// All, except for given ids.
        #[default]
        ReadWrite = "READWRITE",
        /// None.
        ReadOnly = "READONLY",
        /// None, whatever the modes of the subjects in it are.
        ReadOnlyOverride = "READONLY_OVERRIDE",
        /// Schemas with given ids and versions, without a check of compatibility.
        Import = "IMPORT",
        /// Confluent's mode for forwarding to another registry. Only the whole registry can have it.
        Forward = "FORWARD",
    }
}

/// Settings of a scope. `None` is not set. Begin with `default()` and set fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScopeSettings {
    /// The condition for new versions.
    pub compatibility: Option<Compatibility>,
    /// How JSON Schemas are compared.
    pub compatibility_policy: Option<CompatibilityPolicy>,
    /// A property of the metadata. Only versions with the same value are compared.
    pub compatibility_group: Option<String>,
    /// Whether schemas are normalized when they are registered or looked up.
    pub normalize: Option<bool>,
    /// The subject that this one stands for.
    pub alias: Option<String>,
    /// Confluent's `validateFields`.
    pub validate_fields: Option<bool>,
    /// Confluent's `validateRules`.
    pub validate_rules: Option<bool>,
    /// Whether new versions must pass the checks that imported ones are spared. Unless it is set, they must.
    pub validate_new_schemas: Option<bool>,
    /// Metadata, as JSON, to which that of a new version is added.
    pub default_metadata: Option<String>,
    /// Metadata, as JSON, that is added to that of a new version.
    pub override_metadata: Option<String>,
    /// A rule set, as JSON, to which that of a new version is added.
    pub default_rule_set: Option<String>,
    /// A rule set, as JSON, that is added to that of a new version.
    pub override_rule_set: Option<String>,
}

impl ScopeSettings {
    fn wire(self) -> v1::RegistrySettings {
        v1::RegistrySettings {
            compatibility: self.compatibility.map(|level| level.to_string()),
            compatibility_policy: self.compatibility_policy.map(|policy| policy.to_string()),
            compatibility_group: self.compatibility_group,
            normalize: self.normalize,
            alias: self.alias,
            validate_fields: self.validate_fields,
            validate_rules: self.validate_rules,
            validate_new_schemas: self.validate_new_schemas,
            default_metadata: self.default_metadata,
            override_metadata: self.override_metadata,
            default_rule_set: self.default_rule_set,
            override_rule_set: self.override_rule_set,
        }
    }

    fn from_wire(wire: v1::RegistrySettings) -> Result<Self> {
        let policy = wire.compatibility_policy.as_deref();
        Ok(ScopeSettings {
            compatibility: wire.compatibility.as_deref().map(Compatibility::from_wire).transpose()?,
            compatibility_policy: policy.map(CompatibilityPolicy::from_wire).transpose()?,
            compatibility_group: wire.compatibility_group,
            normalize: wire.normalize,
            alias: wire.alias,
            validate_fields: wire.validate_fields,
            validate_rules: wire.validate_rules,
            validate_new_schemas: wire.validate_new_schemas,
            default_metadata: wire.default_metadata,
            override_metadata: wire.override_metadata,
            default_rule_set: wire.default_rule_set,
            override_rule_set: wire.override_rule_set,
        })
    }
}

/// A subject, a context (`:.name:`; empty for the default one) or [everything](GLOBAL_SCOPE), with its settings and
/// its mode.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Scope {
    /// Its name.
    pub name: String,
    /// Its own settings, if it has any.
    pub settings: Option<ScopeSettings>,
    /// Its own mode, if it has one.
    pub mode: Option<Mode>,
    /// Its settings with those that it inherits. They always have a compatibility level.
    pub settings_in_force: ScopeSettings,
    /// Its own or its inherited mode.
    pub mode_in_force: Mode,
}

impl Scope {
    pub(super) fn from_wire(wire: v1::RegistryScope) -> Result<Self> {
        let mode = |name: &str| (!name.is_empty()).then(|| Mode::from_wire(name)).transpose();
        Ok(Scope {
            name: wire.name,
            settings: wire.settings.map(ScopeSettings::from_wire).transpose()?,
            mode: mode(&wire.mode)?,
            settings_in_force: ScopeSettings::from_wire(wire.settings_in_force.unwrap_or_default())?,
            mode_in_force: mode(&wire.mode_in_force)?.unwrap_or_default(),
        })
    }
}

impl Schemas {
    /// Returns the settings and the mode of a [`Scope`]. A subject need not exist.
    pub async fn scope(&self, name: &str) -> Result<Scope> {
        self.call_scope("read the settings", Effect::ReadOnly, request(name, None)).await
    }

    /// Changes the settings that are set in `settings`, and removes those whose field names are in `unset`, such as
    /// `compatibility_group`. The others keep their values. Returns the changed scope.
    pub async fn set_settings(&self, name: &str, settings: &ScopeSettings, unset: &[&str]) -> Result<Scope> {
        let mut request = request(name, Some(Change::SetSettings(settings.clone().wire())));
        request.unset = unset.iter().map(ToString::to_string).collect();
        let scope = self.call_scope("change the settings", Effect::Idempotent, request).await?;
        // A node of an earlier release skips the field.
        if settings.validate_new_schemas.is_some() && scope.settings_in_force.validate_new_schemas.is_none() {
            return Err(Error::protocol(
                "the node has ignored validateNewSchemas; upgrade all nodes and set it again",
            ));
        }
        Ok(scope)
    }

    /// Removes all own settings of a scope, and returns the scope as it was before.
    ///
    /// # Errors
    /// [`code::SUBJECT_NOT_FOUND`] for a subject without settings.
    pub async fn remove_settings(&self, name: &str) -> Result<Scope> {
        let request = request(name, Some(Change::RemoveSettings(true)));
        self.call_scope("remove the settings", Effect::NotIdempotent, request).await
    }

    /// Sets the mode of a scope, and returns the changed scope.
    ///
    /// # Errors
    /// [`code::NOT_PERMITTED`] for [`Mode::Import`] if the scope has schemas, unless `force` is set.
    pub async fn set_mode(&self, name: &str, mode: Mode, force: bool) -> Result<Scope> {
        let mut request = request(name, Some(Change::SetMode(mode.to_string())));
        request.force = force;
        self.call_scope("set the mode", Effect::Idempotent, request).await
    }

    /// Removes the own mode of a scope, and returns the scope as it was before.
    ///
    /// # Errors
    /// [`code::SUBJECT_NOT_FOUND`] for a subject without a mode.
    pub async fn remove_mode(&self, name: &str) -> Result<Scope> {
        let request = request(name, Some(Change::RemoveMode(true)));
        self.call_scope("remove the mode", Effect::NotIdempotent, request).await
    }

    fn call_scope<'a>(
        &'a self,
        what: &'a str,
        effect: Effect,
        mut request: v1::RegistryScopeRequest,
    ) -> BoxFuture<'a, Result<Scope>> {
        Box::pin(async move {
            let what = match request.name.as_str() {
                "" => format!("{what} of the default context"),
                name => format!("{what} of {name}"),
            };
            request.caller = self.caller();
            let response = self.call(what, effect, |mut wire| wire.scope(request.clone()));
            let scope = response.await?.scope;
            Scope::from_wire(
                scope.ok_or_else(|| Error::protocol("the response of the registry has no scope"))?,
            )
        })
    }
}

fn request(name: &str, change: Option<Change>) -> v1::RegistryScopeRequest {
    v1::RegistryScopeRequest { name: name.to_owned(), change, ..Default::default() }
}
