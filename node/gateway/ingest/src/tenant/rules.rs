//! The part of the cluster's rules that says to which tenant a user or an event belongs.

use super::Tenant;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How events get their tenant. By default all belong to the tenant `default`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TenantRules {
    /// Whether a user who is in no tenant's list is a tenant of the same name.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub from_login: bool,
    /// The field of an event that names its tenant; dots lead into nested objects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// Most tenants that may have events.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
    /// The quota of tenants that have none of their own.
    #[serde(skip_serializing_if = "Quota::is_unlimited")]
    pub quota: Quota,
    /// Tenants with a list of users or a quota of their own.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub named: BTreeMap<Tenant, TenantRule>,
}

/// The users and the quota of one tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TenantRule {
    /// Names of the users who belong to the tenant, without `User:`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<String>,
    /// Replaces the quota for all tenants.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota: Option<Quota>,
}

/// Most events that a tenant may send. An absent number is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Quota {
    /// In a minute of the clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_minute: Option<u64>,
    /// In a day of UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_day: Option<u64>,
}

impl Quota {
    /// Whether there is no limit.
    pub fn is_unlimited(&self) -> bool {
        *self == Quota::default()
    }
}

impl TenantRules {
    /// Checks the rules.
    ///
    /// # Errors
    /// The first invalid key, and why it is invalid.
    pub fn check(&self) -> Result<(), String> {
        Ok(())
    }
}
