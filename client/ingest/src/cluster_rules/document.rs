//! The document that a revision consists of.

use crate::archive::RetentionRules;
use crate::config::IngestConfig;
use crate::normalise::{Rules, RulesConfig, RulesVersion};
use crate::schemas::SchemaRule;
use crate::tenant::TenantRules;
use crate::webhooks::WebhookRule;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// Maximum size of a document as JSON, in bytes.
pub(super) const MAX_DOCUMENT_BYTES: usize = 256 << 10;
/// Maximum number of entries in `schemas` and in each list of `rules`. Each is tried on every event.
const MAX_ENTRIES: usize = 1_000;

/// The settings that all gateways of a cluster share. Missing keys have their default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterRules {
    /// Rules for normalising events.
    pub rules: RulesConfig,
    /// Schemas that events must match.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub schemas: Vec<SchemaRule>,
    /// How events get their tenant, and the quotas of tenants.
    pub tenants: TenantRules,
    /// Receivers that are told about rejected and failed events.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub webhooks: Vec<WebhookRule>,
    /// How long stores keep the details of events.
    pub retention: RetentionRules,
}

impl ClusterRules {
    /// The rules in a gateway's file.
    pub fn of_file(config: &IngestConfig) -> Self {
        ClusterRules {
            rules: config.rules.clone(),
            schemas: config.schemas.clone(),
            ..ClusterRules::default()
        }
    }

    /// The document for editing: TOML, or JSON if a schema has a value that TOML lacks, such as `null`.
    pub fn to_text(&self) -> String {
        // As values, these defaults would no longer follow the version of the rules.
        let defaults = self.rules.versioned_defaults().into_iter();
        let comments: String = defaults.map(|(key, names)| format!("# {key} = {names:?}\n")).collect();
        let toml = toml::to_string(self)
            .ok()
            .map(|text| text.replacen("\ntime_formats = ", &format!("\n{comments}time_formats = "), 1))
            .filter(|text| toml::from_str::<Self>(text).is_ok_and(|read| read == *self));
        toml.unwrap_or_else(|| format!("{:#}\n", self.to_json()))
    }

    pub(super) fn to_json(&self) -> serde_json::Value {
        serde_json::to_value(self).expect("all keys are strings")
    }

    /// A digest of the keys that decide how a record is read. Stores keep it, so it must be the same in every release:
    /// keys with their default are left out, and a new key changes nothing.
    pub(super) fn reading_digest(&self) -> [u8; 16] {
        let json = self.to_json();
        let defaults = ClusterRules::default().to_json();
        let mut keys = BTreeMap::new();
        for (key, value) in json["rules"].as_object().into_iter().flatten() {
            if defaults["rules"].get(key) != Some(value) {
                keys.insert(key, value);
            }
        }
        let text = serde_json::to_vec(&(keys, &self.tenants.field)).expect("all keys are strings");
        let digest = Sha256::digest(text);
        std::array::from_fn(|at| digest[at])
    }

    /// Checks that the document may be a revision. The error is as that of [`compile`](Self::compile).
    pub(super) fn check(&self) -> Result<(), String> {
        let json = self.to_json();
        let bytes = json.to_string().len();
        if bytes > MAX_DOCUMENT_BYTES {
            return Err(too_large(bytes));
        }
        let of_rules = json["rules"].as_object().into_iter().flatten();
        let lists = of_rules.filter_map(|(key, list)| Some((format!("rules.{key}"), list.as_array()?.len())));
        for (key, count) in lists.chain([("schemas".to_owned(), self.schemas.len())]) {
            if count > MAX_ENTRIES {
                return Err(format!("ingest.{key} has {count} entries, the maximum is {MAX_ENTRIES}"));
            }
        }
        self.compile().map(drop)
    }

    /// Checks every key and compiles the rules in every version.
    ///
    /// # Errors
    /// The first invalid key, and why it is invalid.
    pub fn compile(&self) -> Result<[Rules; RulesVersion::ALL.len()], String> {
        SchemaRule::check_all(&self.schemas)?;
        self.tenants.check()?;
        WebhookRule::check_all(&self.webhooks)?;
        self.retention.check()?;
        let compile = |version| {
            Rules::of_version(self.rules.clone(), version)
                .map(|rules| rules.with_tenant_field(self.tenants.field.clone()))
        };
        Ok([
            compile(RulesVersion::V1)?,
            compile(RulesVersion::V2)?,
            compile(RulesVersion::V3)?,
            compile(RulesVersion::V4)?,
        ])
    }
}

pub(super) fn too_large(bytes: usize) -> String {
    format!(
        "the rules have {bytes} bytes, the maximum is {MAX_DOCUMENT_BYTES}; keep large schemas in the registry"
    )
}

/// The parts of the rules that a gateway's file can have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct FileRules {
    pub(super) rules: RulesConfig,
    pub(super) schemas: Vec<SchemaRule>,
}

impl FileRules {
    pub(super) fn of(document: &ClusterRules) -> Self {
        FileRules { rules: document.rules.clone(), schemas: document.schemas.clone() }
    }
}
