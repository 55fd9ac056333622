//! Selection of access rules, for lists and removals (KIP-290).

use super::authorize::ANY;
use strandline_metadata::{Acl, AclOperation, AclPermission, PatternType, ResourceType};

/// Conditions on access rules. `None` matches everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AclFilter<'a> {
    /// `None` leaves out rules for subjects: Kafka's tools and older SDKs cannot show them, so they must not remove
    /// them.
    pub resource: Option<ResourceType>,
    pub name: Option<&'a str>,
    pub pattern: PatternFilter,
    pub principal: Option<&'a str>,
    pub host: Option<&'a str>,
    pub operation: Option<AclOperation>,
    pub permission: Option<AclPermission>,
}

/// The way in which the name of an [`AclFilter`] is compared with that of a rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PatternFilter {
    /// Rules of this name, whether literal or prefixed.
    #[default]
    Any,
    /// Rules that apply to the resource of this name.
    Applies,
    /// Rules of this name and pattern type.
    Exact(PatternType),
}

/// Whether a rule applies to the resource of this name, if it is of the right type.
fn applies(acl: &Acl, name: &str) -> bool {
    match acl.pattern {
        PatternType::Literal => *acl.name == *name || *acl.name == *ANY,
        PatternType::Prefixed => name.starts_with(&*acl.name),
    }
}

impl AclFilter<'_> {
    pub fn matches(&self, acl: &Acl) -> bool {
        let same = |wanted: Option<&str>, value: &str| wanted.is_none_or(|wanted| wanted == value);
        let on_resource = match (self.pattern, self.name) {
            (PatternFilter::Applies, Some(name)) => applies(acl, name),
            (PatternFilter::Exact(pattern), name) => acl.pattern == pattern && same(name, &acl.name),
            (PatternFilter::Any | PatternFilter::Applies, name) => same(name, &acl.name),
        };
        on_resource
            && self
                .resource
                .map_or(acl.resource != ResourceType::Subject, |resource| resource == acl.resource)
            && same(self.principal, &acl.principal)
            && same(self.host, &acl.host)
            && self.operation.is_none_or(|operation| operation == acl.operation)
            && self.permission.is_none_or(|permission| permission == acl.permission)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acl(name: &str, pattern: PatternType) -> Acl {
        Acl {
            resource: ResourceType::Topic,
            pattern,
            name: name.into(),
            principal: "User:alice".into(),
            host: "*".into(),
            operation: AclOperation::Read,
            permission: AclPermission::Allow,
        }
    }

    #[test]
    fn a_name_selects_equal_names_or_every_rule_that_applies_to_it() {
        let rules = [
            acl("orders.eu", PatternType::Literal),
            acl("*", PatternType::Literal),
            acl("orders.", PatternType::Prefixed),
        ];
        let selected = |pattern, name| {
            let filter = AclFilter { pattern, name: Some(name), ..AclFilter::default() };
            rules.each_ref().map(|rule| filter.matches(rule))
        };
        assert_eq!(selected(PatternFilter::Applies, "orders.eu"), [true, true, true]);
        assert_eq!(selected(PatternFilter::Applies, "other"), [false, true, false]);
        assert_eq!(selected(PatternFilter::Any, "orders."), [false, false, true]);
        assert_eq!(selected(PatternFilter::Exact(PatternType::Literal), "orders."), [false, false, false]);
        assert_eq!(selected(PatternFilter::Exact(PatternType::Prefixed), "orders."), [false, false, true]);
    }

    #[test]
    fn rules_for_subjects_are_selected_only_by_their_type() {
        let rule = Acl { resource: ResourceType::Subject, ..acl("orders", PatternType::Literal) };
        assert!(!AclFilter::default().matches(&rule));
        assert!(AclFilter { resource: Some(ResourceType::Subject), ..AclFilter::default() }.matches(&rule));
    }

    #[test]
    fn every_condition_must_hold() {
        let rule = acl("orders", PatternType::Literal);
        assert!(AclFilter::default().matches(&rule));
        let topic = Some(ResourceType::Topic);
        let read = Some(AclOperation::Read);
        let filter = AclFilter { resource: topic, operation: read, ..AclFilter::default() };
        assert!(filter.matches(&rule));
        for other in [
            AclFilter { resource: Some(ResourceType::Group), ..filter },
            AclFilter { operation: Some(AclOperation::Write), ..filter },
            AclFilter { principal: Some("User:bob"), ..filter },
            AclFilter { host: Some("10.0.0.1"), ..filter },
            AclFilter { permission: Some(AclPermission::Deny), ..filter },
        ] {
            assert!(!other.matches(&rule), "{other:?}");
        }
    }
}
