//! Copies of access rules, quotas and users. The link notes each item that it adds, and changes or removes no other.

use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::links::{Link, LinkKind, LinkNote};
use strandline_metadata::{Acl, AclOperation, AclPermission, Image, PatternType, ResourceType};

/// The steps that make the copies equal to the items there, in the order in which to take them.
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
    there: &BTreeMap<K, V>,
    here: impl Fn(&K) -> Option<V>,
    noted: &BTreeSet<K>,
    adopts: bool,
) -> Changes<K, V> {
    let remove = noted.iter().filter(|key| !there.contains_key(key)).cloned().collect();
    let mut changes = Changes { note: Vec::new(), put: Vec::new(), remove };
    for (key, value) in there {
        let (own, is_noted) = (here(key), noted.contains(key));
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

/// Compares the items of a mirror's primary, and changes only their notes. An item that the mirror has got is noted, so
/// that it follows the other side when the roles are swapped, even if it has changed there by then.
pub fn adopt<K: Ord + Clone, V: PartialEq>(
    there: &BTreeMap<K, V>,
    here: impl Fn(&K) -> Option<V>,
    noted: &BTreeSet<K>,
) -> Changes<K, V> {
    let equal =
        there.iter().filter(|&(key, value)| !noted.contains(key) && here(key).as_ref() == Some(value));
    let gone = noted.iter().filter(|&key| !there.contains_key(key) && here(key).is_none());
    Changes {
        note: equal.map(|(key, _)| key.clone()).collect(),
        put: Vec::new(),
        remove: gone.cloned().collect(),
    }
}

/// Whether this cluster is the primary of a mirror: most topics of the link have their origin here.
pub fn is_primary(image: &Image, link: &Link) -> bool {
    let count = |pulls: bool| {
        image.links.topics_of(&link.name).filter(|(_, topic)| topic.state.pulls() == pulls).count()
    };
    link.kind == LinkKind::Strandline && count(false) > count(true)
}

/// Whether this cluster was the primary of a mirror before. Its items are then the origins of those there, and must
/// follow them now: otherwise a right that is revoked after a switch would return with the next one.
pub fn was_primary(image: &Image, link: &Link) -> bool {
    let is_older = |id| image.topics.get(&id).is_some_and(|topic| topic.created_at_ms < link.created_at_ms);
    link.kind == LinkKind::Strandline && image.links.topics_of(&link.name).any(|(id, _)| is_older(id))
}

/// Whether a rule there is copied. Rules for single topics and groups that the link leaves out are not, and neither is
/// the link's own fence.
pub fn is_copied(image: &Image, link: &Link, rule: &Acl) -> bool {
    if rule.pattern != PatternType::Literal || &*rule.name == "*" {
        return true;
    }
    let is_fence = || {
        (rule.permission, rule.operation, &*rule.principal)
            == (AclPermission::Deny, AclOperation::Write, "User:*")
            && image.links.has_note(&link.name, &LinkNote::Fence { topic: rule.name.clone() })
    };
    match rule.resource {
        ResourceType::Topic => link.topics.matches(&rule.name) && !is_fence(),
        ResourceType::Group => link.groups.matches(&rule.name),
        _ => true,
    }
}

/// Whether `rule` may grant a right that `denial`, a rule there that this cluster cannot have, takes away. This errs
/// towards yes: a principal that is no user may contain any user, and a range of hosts any host.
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
    // Other rights imply those to describe.
    let shares_operations = rule.operation == denial.operation
        || rule.operation == All
        || matches!(denial.operation, All | Describe | DescribeConfigs);
    rule.permission == AclPermission::Allow
        && rule.resource == denial.resource
        && (covers(rule, denial) || covers(denial, rule))
        && shares_users
        && shares_operations
}
