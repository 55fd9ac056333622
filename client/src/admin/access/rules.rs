//! Access rules for all kinds of resources. The types can grow; `AclRule` and `SubjectRule` are views of them.

use super::{AclFilter, AclOperation, AclRule, CLUSTER_NAME, NameMatching, ResourceType, roles};
use crate::admin::Admin;
use crate::call::Effect;
use crate::error::{Error, ErrorCode, ErrorKind, Reason, Result};
use strandline_wire::v1;

/// An access rule. Rules that deny win over rules that allow, and without a rule nothing is allowed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct AccessRule {
    /// Kind of the protected thing.
    pub resource: ResourceType,
    /// Its name; `*` stands for every name.
    pub name: String,
    /// The rule applies to all names that begin with `name`.
    pub prefixed: bool,
    /// `User:NAME` or `Role:NAME`; `User:*` stands for everybody.
    pub principal: String,
    /// IP address of the client; `*` stands for every one.
    pub host: String,
    /// The operation.
    pub operation: AclOperation,
    /// Whether the operation is allowed or denied.
    pub allow: bool,
}

impl AccessRule {
    /// Creates a rule that allows `user` an operation from every host. A `*` at the end of `name` makes it a
    /// prefix: `orders.*` stands for all names that begin with `orders.`.
    pub fn allow(user: &str, operation: AclOperation, resource: ResourceType, name: &str) -> Self {
        let prefix = name.strip_suffix('*').filter(|prefix| !prefix.is_empty());
        AccessRule {
            resource,
            name: prefix.unwrap_or(name).to_owned(),
            prefixed: prefix.is_some(),
            principal: format!("User:{user}"),
            host: "*".to_owned(),
            operation,
            allow: true,
        }
    }

    /// Like [`AccessRule::allow`], for the members of a [`Role`](crate::Role). No rule can deny something to a role.
    pub fn allow_role(role: &str, operation: AclOperation, resource: ResourceType, name: &str) -> Self {
        Self::allow("", operation, resource, name).for_role(role)
    }

    /// Returns the same rule for the members of a [`Role`](crate::Role), in place of its user.
    #[must_use]
    pub fn for_role(self, role: &str) -> Self {
        AccessRule { principal: roles::principal_of(role), ..self }
    }

    /// Returns the name of the rule's role, or `None` if the rule is for users.
    pub fn role(&self) -> Option<&str> {
        self.principal.strip_prefix("Role:")
    }

    /// Creates a rule for the cluster as a whole.
    pub fn allow_cluster(user: &str, operation: AclOperation) -> Self {
        Self::allow(user, operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    /// Returns the name as it is written in [`AccessRule::allow`].
    pub fn pattern(&self) -> String {
        format!("{}{}", self.name, if self.prefixed { "*" } else { "" })
    }

    pub(super) fn wire(&self) -> v1::AclRule {
        let pattern = if self.prefixed { v1::AclPattern::Prefixed } else { v1::AclPattern::Literal };
        let permission = if self.allow { v1::AclPermission::Allow } else { v1::AclPermission::Deny };
        v1::AclRule {
            resource: self.resource.wire(),
            pattern: pattern as i32,
            name: Some(self.name.clone()),
            principal: Some(self.principal.clone()),
            host: Some(self.host.clone()),
            operation: self.operation.wire(),
            permission: permission as i32,
        }
    }

    /// Returns `None` for a rule of a newer version.
    pub(super) fn parse(wire: v1::AclRule) -> Option<Self> {
        Some(AccessRule {
            resource: ResourceType::parse(wire.resource)?,
            prefixed: wire.pattern() == v1::AclPattern::Prefixed,
            operation: AclOperation::parse(wire.operation)?,
            allow: wire.permission() == v1::AclPermission::Allow,
            name: wire.name.unwrap_or_default(),
            principal: wire.principal.unwrap_or_default(),
            host: wire.host.unwrap_or_default(),
        })
    }
}

/// Selects access rules. `None` matches everything. Begin with `default()` and set fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessFilter {
    /// Kind of the protected thing.
    pub resource: Option<ResourceType>,
    /// Name of the protected thing.
    pub name: Option<String>,
    /// How to compare `name`.
    pub matching: NameMatching,
    /// `User:NAME` or `Role:NAME`.
    pub principal: Option<String>,
    /// Host of the rule.
    pub host: Option<String>,
    /// Operation of the rule.
    pub operation: Option<AclOperation>,
    /// `true` for rules that allow, `false` for those that deny.
    pub allow: Option<bool>,
}

impl AccessFilter {
    /// Returns the same filter for the rules of a [`Role`](crate::Role).
    #[must_use]
    pub fn for_role(self, role: &str) -> Self {
        AccessFilter { principal: Some(roles::principal_of(role)), ..self }
    }

    pub(super) fn of(filter: &AclFilter) -> Self {
        let AclFilter { resource, name, matching, principal, host, operation, allow } = filter.clone();
        AccessFilter { resource: resource.map(Into::into), name, matching, principal, host, operation, allow }
    }

    /// Returns the filters of a request. Nodes select rules for subjects only with a filter that names this resource.
    fn wires(&self) -> Vec<v1::AclRule> {
        let subjects = || v1::AclRule { resource: ResourceType::Subject.wire(), ..self.wire() };
        std::iter::once(self.wire()).chain(self.resource.is_none().then(subjects)).collect()
    }

    pub(super) fn wire(&self) -> v1::AclRule {
        let pattern = match (&self.name, self.matching) {
            (None, NameMatching::Applying) => v1::AclPattern::Any,
            (Some(_), NameMatching::Applying) => v1::AclPattern::Match,
            (_, NameMatching::Literal) => v1::AclPattern::Literal,
            (_, NameMatching::Prefixed) => v1::AclPattern::Prefixed,
        };
        let permission = match self.allow {
            None => v1::AclPermission::Any,
            Some(true) => v1::AclPermission::Allow,
            Some(false) => v1::AclPermission::Deny,
        };
        v1::AclRule {
            resource: self.resource.map_or(0, ResourceType::wire),
            pattern: pattern as i32,
            name: self.name.clone(),
            principal: self.principal.clone(),
            host: self.host.clone(),
            operation: self.operation.map_or(0, AclOperation::wire),
            permission: permission as i32,
        }
    }
}

impl From<&AccessRule> for AccessFilter {
    /// Selects exactly this rule.
    fn from(rule: &AccessRule) -> Self {
        AccessFilter {
            resource: Some(rule.resource),
            name: Some(rule.name.clone()),
            matching: if rule.prefixed { NameMatching::Prefixed } else { NameMatching::Literal },
            principal: Some(rule.principal.clone()),
            host: Some(rule.host.clone()),
            operation: Some(rule.operation),
            allow: Some(rule.allow),
        }
    }
}

impl From<AclRule> for AccessRule {
    fn from(rule: AclRule) -> Self {
        let AclRule { resource, name, prefixed, principal, host, operation, allow } = rule;
        AccessRule { resource: resource.into(), name, prefixed, principal, host, operation, allow }
    }
}

impl Admin {
    /// Returns the access rules that a filter selects, in a stable order.
    pub async fn list_access_rules(&self, filter: &AccessFilter) -> Result<Vec<AccessRule>> {
        let lists = filter.wires().into_iter().map(|filter| self.list_rules(filter));
        Ok(futures::future::try_join_all(lists).await?.concat())
    }

    /// Adds access rules. Rules that exist already have no effect.
    ///
    /// # Errors
    /// `REJECTED` for a subject if the cluster has no schema registry yet. Likewise for a role before metadata version
    /// 15, and for a rule that denies something to a role.
    pub async fn add_access_rules(&self, rules: &[AccessRule]) -> Result<()> {
        let response = self.access("add ACLs".to_owned(), Effect::Idempotent, |mut wire| {
            wire.add_acls(v1::AddAclsRequest { rules: rules.iter().map(AccessRule::wire).collect() })
        });
        match response.await {
            Err(error) if knows_no_subjects(&error) => Err(Error::new(
                ErrorKind::Broker(ErrorCode::Rejected),
                "add ACLs: the node runs a release without a schema registry, and has no rules for subjects; \
                 upgrade all nodes, then run `strandline cluster upgrade`",
            )
            .with_reason(Reason::Unsupported)),
            added => added.map(drop),
        }
    }

    /// Removes the access rules that any of the filters selects, and returns them. With `dry_run` they stay.
    pub async fn remove_access_rules(
        &self,
        filters: &[AccessFilter],
        dry_run: bool,
    ) -> Result<Vec<AccessRule>> {
        let mut filters: Vec<_> = filters.iter().flat_map(AccessFilter::wires).collect();
        match self.remove_rules(filters.clone(), dry_run).await {
            Err(error) if knows_no_subjects(&error) => {
                filters.retain(|filter| filter.resource != ResourceType::Subject.wire());
                if filters.is_empty() { Ok(Vec::new()) } else { self.remove_rules(filters, dry_run).await }
            }
            removed => removed,
        }
    }

    pub(super) async fn list_rules(&self, filter: v1::AclRule) -> Result<Vec<AccessRule>> {
        let response = self.access("list ACLs".to_owned(), Effect::ReadOnly, |mut wire| {
            wire.list_acls(v1::ListAclsRequest { filter: Some(filter.clone()) })
        });
        selected(response.await.map(|response| response.rules))
    }

    pub(super) async fn remove_rules(
        &self,
        filters: Vec<v1::AclRule>,
        dry_run: bool,
    ) -> Result<Vec<AccessRule>> {
        let response = self.access("remove ACLs".to_owned(), Effect::Idempotent, |mut wire| {
            wire.remove_acls(v1::RemoveAclsRequest { filters: filters.clone(), dry_run })
        });
        Ok(response.await?.removed.into_iter().filter_map(AccessRule::parse).collect())
    }
}

fn selected(rules: Result<Vec<v1::AclRule>>) -> Result<Vec<AccessRule>> {
    match rules {
        Ok(rules) => Ok(rules.into_iter().filter_map(AccessRule::parse).collect()),
        // No such rule can exist while a node of that release is a member.
        Err(error) if knows_no_subjects(&error) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Whether this is the refusal of a filter or a rule by a node of a release without a schema registry.
fn knows_no_subjects(error: &Error) -> bool {
    let refusals = ["does not know the resource type", "needs a kind of resource"];
    error.code() == Some(ErrorCode::InvalidRequest)
        && refusals.iter().any(|text| error.message().contains(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_of_an_older_release_has_no_rules_for_subjects() {
        let refused = |message| Err(Error::new(ErrorKind::Broker(ErrorCode::InvalidRequest), message));
        let old = "this node does not know the resource type 6 in a filter; upgrade the node";
        assert_eq!(selected(refused(old)).unwrap(), []);
        assert!(selected(refused("this node does not know the operation 12 in a filter")).is_err());
    }
}
