//! ACLs in JSON, and their conversion from and to the SDK's rules.

use serde::{Deserialize, Serialize};
use std::fmt;
use strandline_client::{self as sdk, AclOperation, AclResource, Error, ResourceType};
use utoipa::ToSchema;

const SUBJECT: &str = "subject";

/// An access rule for any kind of resource, as HTTP and `strandline acl --json` show it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AccessRule {
    /// `User:NAME`; `User:*` stands for everybody.
    pub principal: String,
    /// IP address of the client; `*`, the default, stands for all.
    #[serde(default = "every_host")]
    pub host: String,
    /// `allow` or `deny`.
    pub permission: String,
    /// Such as `read`, `write`, `describe-configs` or `all`.
    pub operation: String,
    /// `topic`, `group`, `subject`, `transactional-id`, `user` or `cluster`.
    pub resource: String,
    /// Name of the resource; `*` stands for all. The cluster's is `kafka-cluster`, and may be left out.
    #[serde(default)]
    pub name: String,
    /// Whether the rule applies to all names that begin with `name`.
    #[serde(default)]
    pub prefixed: bool,
}

fn every_host() -> String {
    "*".to_owned()
}

impl From<sdk::AccessRule> for AccessRule {
    fn from(rule: sdk::AccessRule) -> Self {
        AccessRule {
            principal: rule.principal,
            host: rule.host,
            permission: if rule.allow { "allow" } else { "deny" }.to_owned(),
            operation: rule.operation.to_string(),
            resource: rule.resource.to_string(),
            name: rule.name,
            prefixed: rule.prefixed,
        }
    }
}

impl AccessRule {
    /// Returns the name as the command line writes it: with `*` behind a prefix, and `-` for the cluster.
    pub fn pattern(&self) -> String {
        match self.resource == AclResource::Cluster.to_string() {
            true => "-".to_owned(),
            false => format!("{}{}", self.name, if self.prefixed { "*" } else { "" }),
        }
    }

    /// Converts the rule for the SDK. The nodes check names, users and hosts.
    ///
    /// # Errors
    /// A message that names the rule and its invalid member.
    pub fn parse(&self) -> Result<sdk::AccessRule, String> {
        let invalid = |why: &str| format!("rule '{self}': {why}");
        let operation: AclOperation = self.operation.parse().map_err(|e: Error| invalid(e.message()))?;
        let mut rule = sdk::AccessRule::allow_cluster("", operation);
        rule.allow = match &*self.permission.to_ascii_lowercase() {
            "allow" => true,
            "deny" => false,
            _ => return Err(invalid("the permission must be allow or deny")),
        };
        rule.resource = match self.resource.parse::<AclResource>() {
            Ok(resource) => resource.into(),
            Err(_) if self.resource.eq_ignore_ascii_case(SUBJECT) => ResourceType::Subject,
            Err(error) => return Err(invalid(&format!("{}, {SUBJECT}", error.message()))),
        };
        // The cluster's name may be left out.
        if rule.resource != ResourceType::Cluster || !self.name.is_empty() {
            rule.name.clone_from(&self.name);
        }
        rule.prefixed = self.prefixed;
        rule.principal.clone_from(&self.principal);
        rule.host.clone_from(&self.host);
        Ok(rule)
    }
}

impl fmt::Display for AccessRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AccessRule { principal, host, permission, operation, resource, .. } = self;
        write!(f, "{permission} {principal} {operation} on {resource} {} from {host}", self.pattern())
    }
}
