//! A view of the access rules for subjects of the schema registry.

use super::{AccessFilter, AccessRule, AclOperation, NameMatching, ResourceType};
use crate::admin::Admin;
use crate::error::Result;

/// An access rule for subjects of the schema registry. Its fields are those of an [`AccessRule`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct SubjectRule {
    /// Name of the subject, with its context unless that is the default one; `*` stands for every name.
    pub name: String,
    /// The rule applies to all names that begin with `name`.
    pub prefixed: bool,
    /// `User:NAME` or `Role:NAME`; `User:*` stands for everybody.
    pub principal: String,
    /// IP address of the client; `*` stands for every one.
    pub host: String,
    /// `Describe` reads schemas, `Write` registers and `Delete` deletes them. `DescribeConfigs` and `AlterConfigs`
    /// are for settings and modes.
    pub operation: AclOperation,
    /// Whether the operation is allowed or denied.
    pub allow: bool,
}

impl SubjectRule {
    /// Creates a rule that allows `user` an operation from every host. A `*` at the end of `name` makes it a prefix.
    pub fn allow(user: &str, operation: AclOperation, name: &str) -> Self {
        Self::like(AccessRule::allow(user, operation, ResourceType::Subject, name))
    }

    /// Returns the name as it is written in [`SubjectRule::allow`].
    pub fn pattern(&self) -> String {
        self.general().pattern()
    }

    fn like(rule: AccessRule) -> Self {
        let AccessRule { resource: _, name, prefixed, principal, host, operation, allow } = rule;
        SubjectRule { name, prefixed, principal, host, operation, allow }
    }

    fn general(&self) -> AccessRule {
        let SubjectRule { name, prefixed, principal, host, operation, allow } = self.clone();
        AccessRule { resource: ResourceType::Subject, name, prefixed, principal, host, operation, allow }
    }
}

/// Selects access rules for subjects. `None` matches everything. Begin with `default()` and set fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubjectRuleFilter {
    /// Name of the subject.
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

impl SubjectRuleFilter {
    fn general(&self) -> AccessFilter {
        let SubjectRuleFilter { name, matching, principal, host, operation, allow } = self.clone();
        AccessFilter {
            resource: Some(ResourceType::Subject),
            name,
            matching,
            principal,
            host,
            operation,
            allow,
        }
    }
}

impl From<&SubjectRule> for SubjectRuleFilter {
    /// Selects exactly this rule.
    fn from(rule: &SubjectRule) -> Self {
        let AccessFilter { resource: _, name, matching, principal, host, operation, allow } =
            AccessFilter::from(&rule.general());
        SubjectRuleFilter { name, matching, principal, host, operation, allow }
    }
}

impl Admin {
    /// Returns the rules for subjects that a filter selects, in a stable order. [`Admin::list_acls`] has none of
    /// them. A cluster of a release without a schema registry has no such rules.
    pub async fn list_subject_acls(&self, filter: &SubjectRuleFilter) -> Result<Vec<SubjectRule>> {
        Ok(self.list_access_rules(&filter.general()).await?.into_iter().map(SubjectRule::like).collect())
    }

    /// Adds rules for subjects. Rules that exist already have no effect.
    ///
    /// # Errors
    /// `REJECTED` if the cluster has no schema registry yet.
    pub async fn add_subject_acls(&self, rules: &[SubjectRule]) -> Result<()> {
        let rules: Vec<_> = rules.iter().map(SubjectRule::general).collect();
        self.add_access_rules(&rules).await
    }

    /// Removes the rules for subjects that any of the filters selects, and returns them. With `dry_run` they stay.
    /// [`Admin::remove_acls`] removes none of them.
    pub async fn remove_subject_acls(
        &self,
        filters: &[SubjectRuleFilter],
        dry_run: bool,
    ) -> Result<Vec<SubjectRule>> {
        let filters: Vec<_> = filters.iter().map(SubjectRuleFilter::general).collect();
        Ok(self.remove_access_rules(&filters, dry_run).await?.into_iter().map(SubjectRule::like).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_for_subjects_and_for_topics_are_not_taken_for_each_other() {
        let rule = SubjectRule::allow("a", AclOperation::Write, "orders-*");
        assert_eq!(rule.pattern(), "orders-*");
        let wire = rule.general().wire();
        assert_eq!(AccessRule::parse(wire.clone()).map(SubjectRule::like), Some(rule.clone()));
        assert_eq!(crate::AclRule::of(rule.general()), None);
        assert_eq!(SubjectRuleFilter::from(&rule).general().wire(), wire);
        assert_eq!(SubjectRuleFilter::default().general().resource, Some(ResourceType::Subject));
    }
}
