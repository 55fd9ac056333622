//! Access rules for subjects of the schema registry. They have their own types, because programs match
//! [`AclResource`] completely.

use super::{AclFilter, AclOperation, AclResource, AclRule, NameMatching};
use crate::admin::Admin;
use crate::call::Effect;
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use strandline_wire::v1;

const SUBJECT: i32 = v1::AclResource::Subject as i32;

/// An access rule for subjects of the schema registry. Its fields are those of an [`AclRule`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct SubjectRule {
    /// Name of the subject, with its context unless that is the default one; `*` stands for every name.
    pub name: String,
    /// The rule applies to all names that begin with `name`.
    pub prefixed: bool,
    /// `User:NAME`; `User:*` stands for everybody.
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
        Self::like(AclRule::allow(user, operation, AclResource::Topic, name))
    }

    /// Returns the name as it is written in [`SubjectRule::allow`].
    pub fn pattern(&self) -> String {
        self.for_topics().pattern()
    }

    fn like(rule: AclRule) -> Self {
        let AclRule { resource: _, name, prefixed, principal, host, operation, allow } = rule;
        SubjectRule { name, prefixed, principal, host, operation, allow }
    }

    fn for_topics(&self) -> AclRule {
        let SubjectRule { name, prefixed, principal, host, operation, allow } = self.clone();
        AclRule { resource: AclResource::Topic, name, prefixed, principal, host, operation, allow }
    }

    fn wire(&self) -> v1::AclRule {
        v1::AclRule { resource: SUBJECT, ..self.for_topics().wire() }
    }

    /// Returns `None` for any other rule.
    fn parse(wire: v1::AclRule) -> Option<Self> {
        let is_for_subjects = wire.resource == SUBJECT;
        let rule = AclRule::parse(v1::AclRule { resource: AclResource::Topic.wire(), ..wire });
        rule.filter(|_| is_for_subjects).map(Self::like)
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
    /// `User:NAME`.
    pub principal: Option<String>,
    /// Host of the rule.
    pub host: Option<String>,
    /// Operation of the rule.
    pub operation: Option<AclOperation>,
    /// `true` for rules that allow, `false` for those that deny.
    pub allow: Option<bool>,
}

impl SubjectRuleFilter {
    fn wire(&self) -> v1::AclRule {
        let SubjectRuleFilter { name, matching, principal, host, operation, allow } = self.clone();
        let filter = AclFilter { resource: None, name, matching, principal, host, operation, allow };
        v1::AclRule { resource: SUBJECT, ..filter.wire() }
    }
}

impl From<&SubjectRule> for SubjectRuleFilter {
    /// Selects exactly this rule.
    fn from(rule: &SubjectRule) -> Self {
        let AclFilter { resource: _, name, matching, principal, host, operation, allow } =
            AclFilter::from(&rule.for_topics());
        SubjectRuleFilter { name, matching, principal, host, operation, allow }
    }
}

impl Admin {
    /// Returns the rules for subjects that a filter selects, in a stable order. [`Admin::list_acls`] has none of
    /// them. A cluster of a release without a schema registry has no such rules.
    pub async fn list_subject_acls(&self, filter: &SubjectRuleFilter) -> Result<Vec<SubjectRule>> {
        let answer = self.access("list access rules".to_owned(), Effect::ReadOnly, |mut wire| {
            wire.list_acls(v1::ListAclsRequest { filter: Some(filter.wire()) })
        });
        selected(answer.await.map(|answer| answer.rules))
    }

    /// Adds rules for subjects. Rules that exist already have no effect.
    ///
    /// # Errors
    /// `REJECTED` if the cluster has no schema registry yet.
    pub async fn add_subject_acls(&self, rules: &[SubjectRule]) -> Result<()> {
        let answer = self.access("add access rules".to_owned(), Effect::Idempotent, |mut wire| {
            wire.add_acls(v1::AddAclsRequest { rules: rules.iter().map(SubjectRule::wire).collect() })
        });
        answer.await.map(drop).map_err(|error| match knows_no_subjects(&error) {
            true => Error::new(
                ErrorKind::Broker(ErrorCode::Rejected),
                "add access rules: the node runs a release without a schema registry, and has no rules for subjects; \
                 upgrade all nodes, then run `strandline cluster upgrade`",
            ),
            false => error,
        })
    }

    /// Removes the rules for subjects that any of the filters selects, and returns them. With `dry_run` they stay.
    /// [`Admin::remove_acls`] removes none of them.
    pub async fn remove_subject_acls(
        &self,
        filters: &[SubjectRuleFilter],
        dry_run: bool,
    ) -> Result<Vec<SubjectRule>> {
        let answer = self.access("remove access rules".to_owned(), Effect::Idempotent, |mut wire| {
            let filters = filters.iter().map(SubjectRuleFilter::wire).collect();
            let request = v1::RemoveAclsRequest { filters, dry_run };
            wire.remove_acls(request)
        });
        selected(answer.await.map(|answer| answer.removed))
    }
}

fn selected(rules: Result<Vec<v1::AclRule>>) -> Result<Vec<SubjectRule>> {
    match rules {
        Ok(rules) => Ok(rules.into_iter().filter_map(SubjectRule::parse).collect()),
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
    fn rules_for_subjects_and_for_topics_are_not_taken_for_each_other() {
        let rule = SubjectRule::allow("a", AclOperation::Write, "orders-*");
        assert_eq!(rule.pattern(), "orders-*");
        assert_eq!(SubjectRule::parse(rule.wire()), Some(rule.clone()));
        assert_eq!(AclRule::parse(rule.wire()), None);
        assert_eq!(SubjectRule::parse(rule.for_topics().wire()), None);
        assert_eq!(SubjectRuleFilter::from(&rule).wire(), rule.wire());
        assert_eq!(SubjectRuleFilter::default().wire().resource, SUBJECT);
    }

    #[test]
    fn a_node_of_an_older_release_has_no_rules_for_subjects() {
        let refused = |message| Err(Error::new(ErrorKind::Broker(ErrorCode::InvalidRequest), message));
        let old = "this node does not know the resource type 6 in a filter; upgrade the node";
        assert_eq!(selected(refused(old)).unwrap(), []);
        assert!(selected(refused("this node does not know the operation 12 in a filter")).is_err());
    }
}
