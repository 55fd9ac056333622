//! Copies of access rules, quotas and users. The link notes each item that it adds, and changes or removes no other.
//!
//! A rule that denies, and that Strandline cannot represent, is shown as a problem, and the rules that may allow the
//! same are not copied. A wider denial would leave an operator no way to grant the permission locally. With
//! `allow.everyone.if.no.acl.found` they are copied all the same, because a resource without rules would be open to
//! everybody.

use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::links::{Link, LinkNote, LinkedTopic, TopicMark};
use strandline_metadata::{Acl, AclOperation, AclPermission, Image, PatternType, ResourceType};

/// The steps that make the copies equal to the remote items, in the order in which to take them.
#[derive(Debug, PartialEq, Eq)]
pub struct Changes<K, V> {
    /// Items to note as copies.
    pub note: Vec<K>,
    /// Items to add or replace.
    pub put: Vec<(K, V)>,
    /// Items to remove, and then their notes.
    pub remove: Vec<K>,
}

/// Compares the items of one kind. With `adopts`, an item that is equal on both sides counts as a copy from now on.
pub fn compare<K: Ord + Clone, V: PartialEq + Clone>(
    remote: &BTreeMap<K, V>,
    local: impl Fn(&K) -> Option<V>,
    noted: &BTreeSet<K>,
    adopts: bool,
) -> Changes<K, V> {
    let remove = noted.iter().filter(|key| !remote.contains_key(key)).cloned().collect();
    let mut changes = Changes { note: Vec::new(), put: Vec::new(), remove };
    for (key, value) in remote {
        let own = local(key);
        let is_noted = noted.contains(key);
        let is_equal = own.as_ref() == Some(value);
        if !is_noted && (own.is_none() || adopts && is_equal) {
            changes.note.push(key.clone());
        }
        if own.is_none() || is_noted && !is_equal {
            changes.put.push((key.clone(), value.clone()));
        }
    }
    changes
}

/// Whether a remote rule is copied. The link's own fence is not, and neither are new rules for single topics and groups
/// that the link leaves out. A rule that was copied stays when the filters change, because nobody has revoked it.
pub fn is_copied(image: &Image, link: &Link, rule: &Acl) -> bool {
    if rule.pattern != PatternType::Literal || &*rule.name == "*" {
        return true;
    }
    let is_fence = || {
        (rule.permission, rule.operation, &*rule.principal)
            == (AclPermission::Deny, AclOperation::Write, "User:*")
            && image.links.has_note(&link.name, &LinkNote::Fence { topic: rule.name.clone() })
    };
    let is_noted = || image.links.has_note(&link.name, &LinkNote::Rule(rule.clone()));
    match rule.resource {
        ResourceType::Topic => {
            (link.topics.matches(&rule.name) || topic_of(image, link, rule).is_some() || is_noted())
                && !is_fence()
        }
        ResourceType::Group => link.groups.matches(&rule.name) || is_noted(),
        _ => true,
    }
}

/// Whether a rule is for a topic that has moved to this cluster and was deleted in Kafka. It stays when Kafka loses the
/// rule too.
pub fn has_moved(image: &Image, link: &Link, rule: &Acl) -> bool {
    topic_of(image, link, rule)
        .is_some_and(|topic| !topic.state.pulls() && topic.mark == Some(TopicMark::Deleted))
}

/// The topic of the link that a rule names literally.
fn topic_of<'a>(image: &'a Image, link: &Link, rule: &Acl) -> Option<&'a LinkedTopic> {
    let linked = &**image.links.topic(image.topic_by_name(&rule.name)?.id)?;
    let is_literal = (rule.resource, rule.pattern) == (ResourceType::Topic, PatternType::Literal);
    (is_literal && linked.link == link.name).then_some(linked)
}

/// Whether `rule` may grant a permission that `denial`, a remote rule that this cluster cannot have, takes away. This
/// errs towards yes: a principal that is no user may contain any user, and a range of hosts any host.
pub fn is_limited_by(rule: &Acl, denial: &Acl) -> bool {
    use AclOperation::{All, Describe, DescribeConfigs};
    let covers = |wide: &Acl, narrow: &Acl| match wide.pattern {
        PatternType::Literal => {
            &*wide.name == "*" || narrow.pattern == PatternType::Literal && wide.name == narrow.name
        }
        PatternType::Prefixed => narrow.name.starts_with(&*wide.name),
    };
    let is_one_user = |acl: &Acl| acl.principal.strip_prefix("User:").is_some_and(|user| user != "*");
    let shares_users = rule.principal == denial.principal || !is_one_user(rule) || !is_one_user(denial);
    // Other permissions imply those to describe.
    let shares_operations = rule.operation == denial.operation
        || rule.operation == All
        || matches!(denial.operation, All | Describe | DescribeConfigs);
    rule.permission == AclPermission::Allow
        && rule.resource == denial.resource
        && (covers(rule, denial) || covers(denial, rule))
        && shares_users
        && shares_operations
}
